//! The paper's `missing` set: messages that were announced by IHAVE and have not arrived yet.

use alloc::boxed::Box;
use alloc::vec::Vec;
use core::hash::{Hash, Hasher};

use super::links::Links;
use crate::types::ordered::{OrderedMap, OrderedSet};
use crate::types::{Duration, Instant, MessageId, NodeId};
use crate::wire::Subject;

/// The maximum number of GRAFTs for one message to one announcer.
const MAX_REQUESTS: u8 = 6;

/// The missing messages, each with the deadline of its next GRAFT.
#[derive(Debug, Default)]
pub(super) struct Missing {
    messages: OrderedMap<MessageId, MissingMessage>,
    due: OrderedSet<(Instant, MessageId)>,
    /// The number of outstanding requests per neighbor.
    awaited: OrderedMap<NodeId, usize>,
}

/// One missing message.
#[derive(Debug)]
pub(super) struct MissingMessage {
    /// When it was first announced.
    pub(super) since: Instant,
    due: Instant,
    /// Whether it uses its origin's own tree.
    pub(super) own: bool,
    /// Whether the GRAFT for it makes the link eager. This is `false` for old messages that
    /// anti-entropy discovered.
    pub(super) promote: bool,
    /// The message's handler and key, if the application stores it.
    pub(super) subject: Option<Box<Subject>>,
    /// Whether the handler was asked if the message is stale.
    pub(super) is_staleness_checked: bool,
    /// The neighbor that got the latest GRAFT and has not replied.
    awaited: Option<NodeId>,
    pub(super) announcers: Vec<Announcer>,
}

/// A neighbor that has a missing message.
#[derive(Clone, Copy, Debug)]
pub(super) struct Announcer {
    pub(super) node: NodeId,
    /// The length of the path from the origin through this neighbor, in hops.
    pub(super) hops: u8,
    /// How many GRAFTs for the message were sent to this neighbor.
    asked: u8,
    /// The time of the last GRAFT to this neighbor, or of its IHAVE if there was no GRAFT.
    at: Instant,
}

/// What an IHAVE or a cache exchange says about one message. See [`MissingMessage`] for the fields.
#[derive(Debug)]
pub(super) struct IHaveEntry {
    pub(super) id: MessageId,
    pub(super) hops: u8,
    pub(super) own: bool,
    pub(super) promote: bool,
    pub(super) subject: Option<Box<Subject>>,
}

/// With this many outstanding requests to a neighbor, other announcers are preferred.
const SMALL_LOAD: usize = 256;

/// The outstanding requests per neighbor, used to balance GRAFTs across announcers.
pub(super) type Loads = OrderedMap<NodeId, Load>;

/// The requests to one neighbor.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Load {
    /// How many requested messages it has not sent yet.
    outstanding: usize,
    /// Whether the batch of GRAFTs that is being built already includes this neighbor.
    asked: bool,
}

impl Load {
    /// Counts a request in the batch that is being built.
    pub(super) const fn add(&mut self) {
        self.outstanding += 1;
        self.asked = true;
    }
}

/// The neighbor to ask for a message.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Choice {
    /// Send a GRAFT to this neighbor. The number is the attempt with this neighbor, starting at 1.
    Ask(NodeId, u8),
    /// No announcer is left, or each has reached [`MAX_REQUESTS`].
    GiveUp,
}

impl MissingMessage {
    fn announcer(&self, node: NodeId) -> Option<&Announcer> {
        self.announcers.iter().find(|announcer| announcer.node == node)
    }

    /// Whether this neighbor announced it.
    pub(super) fn has(&self, node: NodeId) -> bool {
        self.announcer(node).is_some()
    }

    /// Whether this neighbor was asked for it.
    pub(super) fn was_requested_from(&self, node: NodeId) -> bool {
        self.announcer(node).is_some_and(|announcer| announcer.asked > 0)
    }

    /// The time of the GRAFT to this neighbor, if there was exactly one. After a retry it is
    /// ambiguous which GRAFT a reply belongs to (Karn's algorithm).
    pub(super) fn sole_request_time(&self, node: NodeId) -> Option<Instant> {
        let once = self.announcer(node).filter(|announcer| announcer.asked == 1);
        once.map(|announcer| announcer.at)
    }

    pub(super) fn was_requested(&self) -> bool {
        self.announcers.iter().any(|announcer| announcer.asked > 0)
    }

    /// The announcer with the fewest hops to the origin.
    pub(super) fn shortest(&self) -> Option<Announcer> {
        self.announcers.iter().copied().min_by_key(|announcer| announcer.hops)
    }

    /// Chooses the announcer for the next GRAFT. The criteria, in order of priority: fewest
    /// attempts for this message, few outstanding requests, already in the current batch, fewest
    /// hops to the origin, and shortest round trip.
    fn choose(&mut self, links: &Links, now: Instant, loads: &Loads) -> Choice {
        let unknown = Duration::MAX;
        let best = self.announcers.iter_mut().min_by_key(|announcer| {
            let node = announcer.node;
            let round_trip = links.round_trip(node).unwrap_or(unknown);
            let Load { outstanding, asked } = loads.get(&node).copied().unwrap_or_default();
            (announcer.asked, outstanding / SMALL_LOAD, !asked, announcer.hops, round_trip, node)
        });
        match best {
            Some(announcer) if announcer.asked < MAX_REQUESTS => {
                announcer.asked += 1;
                announcer.at = now;
                self.awaited = Some(announcer.node);
                Choice::Ask(announcer.node, announcer.asked)
            }
            Some(_) | None => Choice::GiveUp,
        }
    }
}

impl Missing {
    pub(super) fn len(&self) -> usize {
        self.messages.len()
    }

    pub(super) fn get_mut(&mut self, id: MessageId) -> Option<&mut MissingMessage> {
        self.messages.get_mut(&id)
    }

    /// The first missing message from `first` to `last`.
    pub(super) fn first_within(&self, first: MessageId, last: MessageId) -> Option<MessageId> {
        self.messages.range(first..=last).next().map(|(id, _)| *id)
    }

    /// Reconstructs a neighbor's IHAVE for a missing message, without the handler and key.
    pub(super) fn ihave_from(&self, id: MessageId, from: NodeId) -> Option<IHaveEntry> {
        let entry = self.messages.get(&id)?;
        let hops = entry.announcer(from)?.hops;
        let MissingMessage { own, promote, .. } = entry;
        Some(IHaveEntry { id, hops, own: *own, promote: *promote, subject: None })
    }

    /// Records that a neighbor has a message. If it is the first announcer, the GRAFT is scheduled
    /// for `due`. Returns whether this neighbor is a new announcer of the message.
    pub(super) fn note(
        &mut self,
        ihave: IHaveEntry,
        from: NodeId,
        now: Instant,
        due: Instant,
    ) -> bool {
        let IHaveEntry { id, hops, own, promote, subject } = ihave;
        let entry = self.messages.entry(id).or_insert_with(|| {
            self.due.insert((due, id));
            MissingMessage {
                since: now,
                due,
                own,
                promote: false,
                subject: None,
                is_staleness_checked: false,
                awaited: None,
                announcers: Vec::new(),
            }
        });
        entry.promote |= promote;
        entry.own |= own;
        entry.subject = entry.subject.take().or(subject);
        let known = entry.announcers.iter_mut().find(|announcer| announcer.node == from);
        match known {
            Some(announcer) => {
                announcer.hops = announcer.hops.min(hops);
                false
            }
            None => {
                entry.announcers.push(Announcer { node: from, hops, asked: 0, at: now });
                true
            }
        }
    }

    /// Chooses the neighbor to ask for a message that is due.
    pub(super) fn choose(
        &mut self,
        id: MessageId,
        links: &Links,
        now: Instant,
        loads: &Loads,
    ) -> Choice {
        let Some(entry) = self.messages.get_mut(&id) else { return Choice::GiveUp };
        let previously_asked = entry.awaited;
        let choice = entry.choose(links, now, loads);
        if let Choice::Ask(node, _) = choice {
            self.end_wait(previously_asked);
            *self.awaited.entry(node).or_default() += 1;
        }
        choice
    }

    /// Extends the wait for a requested message to `deadline`, because `from` reports that it is in
    /// transit. Returns `false` if the message is not missing or was not requested from `from`.
    pub(super) fn on_in_transit(&mut self, id: MessageId, from: NodeId, deadline: Instant) -> bool {
        let Some(entry) = self.messages.get_mut(&id).filter(|entry| entry.was_requested_from(from))
        else {
            return false;
        };
        let before = entry.awaited.replace(from);
        self.end_wait(before);
        *self.awaited.entry(from).or_default() += 1;
        self.set_due(id, deadline);
        true
    }

    /// Shortens the wait for this neighbor's replies to `soon`, because they may have been lost
    /// when the lane closed.
    pub(super) fn on_lane_closed(&mut self, node: NodeId, soon: Instant) {
        let is_lost =
            |(_, entry): &(_, &MissingMessage)| entry.awaited == Some(node) && entry.due > soon;
        let ids: Vec<_> = self.messages.iter().filter(is_lost).map(|(id, _)| *id).collect();
        ids.into_iter().for_each(|id| self.set_due(id, soon));
    }

    /// Decrements the count of outstanding requests to the neighbor `awaited`, if there is one.
    fn end_wait(&mut self, awaited: Option<NodeId>) {
        if let Some(node) = awaited
            && let Some(count) = self.awaited.get_mut(&node)
        {
            *count -= 1;
            if *count == 0 {
                self.awaited.remove(&node);
            }
        }
    }

    /// Counts the outstanding requests per neighbor, excluding the timed-out ones in `due`.
    pub(super) fn loads(&self, due: &[MessageId]) -> Loads {
        // With few missing messages, the load of the neighbors makes no difference.
        if self.len() <= SMALL_LOAD {
            return Loads::new();
        }
        let load = |(node, outstanding): (&NodeId, &usize)| {
            (*node, Load { outstanding: *outstanding, asked: false })
        };
        let mut loads = Loads::from_iter(self.awaited.iter().map(load));
        let timed_out = due.iter().filter_map(|id| self.messages.get(id)?.awaited);
        for node in timed_out {
            if let Some(load) = loads.get_mut(&node) {
                load.outstanding -= 1;
            }
        }
        loads
    }

    /// Whether a neighbor has a message that is missing here.
    pub(super) fn has(&self, id: MessageId, node: NodeId) -> bool {
        self.messages.get(&id).is_some_and(|entry| entry.has(node))
    }

    /// For a message that is due, the neighbor that has not replied, and the time of the GRAFT.
    pub(super) fn overdue(&self, id: MessageId) -> Option<(NodeId, Instant)> {
        let entry = self.messages.get(&id)?;
        let node = entry.awaited?;
        Some((node, entry.announcer(node)?.at))
    }

    /// Reschedules the GRAFT timer of a message.
    pub(super) fn set_due(&mut self, id: MessageId, due: Instant) {
        if let Some(entry) = self.messages.get_mut(&id) {
            self.due.remove(&(entry.due, id));
            self.due.insert((due, id));
            entry.due = due;
        }
    }

    /// Removes a message that has arrived or is abandoned.
    pub(super) fn remove(&mut self, id: MessageId) -> Option<MissingMessage> {
        let entry = self.messages.remove(&id)?;
        self.due.remove(&(entry.due, id));
        self.end_wait(entry.awaited);
        Some(entry)
    }

    /// The earliest GRAFT deadline of all messages.
    pub(super) fn next_due(&self) -> Option<Instant> {
        self.due.first().map(|(due, _)| *due)
    }

    /// The messages whose timers have expired, earliest first.
    pub(super) fn due(&self, now: Instant) -> Vec<MessageId> {
        self.due.iter().take_while(|(due, _)| *due <= now).map(|(_, id)| *id).collect()
    }

    /// Removes a neighbor from the announcers of a message, because it lacks the message or has
    /// disconnected. If a GRAFT to it was outstanding, the message becomes due now. Returns whether
    /// the neighbor was an announcer.
    pub(super) fn retract(&mut self, id: MessageId, node: NodeId, now: Instant) -> bool {
        let Some(entry) = self.messages.get_mut(&id) else {
            return false;
        };
        let Some(index) = entry.announcers.iter().position(|announcer| announcer.node == node)
        else {
            return false;
        };
        entry.announcers.remove(index);
        let awaited = entry.awaited.take_if(|awaited| *awaited == node);
        let is_due = awaited.is_some() || entry.announcers.is_empty();
        self.end_wait(awaited);
        if is_due {
            self.set_due(id, now);
        }
        true
    }

    /// Removes a disconnected neighbor from the announcers of all messages.
    pub(super) fn retract_all(&mut self, node: NodeId, now: Instant) {
        let ids: Vec<_> = self.messages.keys().copied().collect();
        for id in ids {
            self.retract(id, node, now);
        }
    }

    /// Makes the messages that match `is_lost` due now, unless they were already requested.
    pub(super) fn make_due(
        &mut self,
        now: Instant,
        is_lost: impl Fn(MessageId, &MissingMessage) -> bool,
    ) {
        let should_make_due = |(id, entry): &(&MessageId, &MissingMessage)| {
            entry.due > now && !entry.was_requested() && is_lost(**id, entry)
        };
        let ids: Vec<_> = self.messages.iter().filter(should_make_due).map(|(id, _)| *id).collect();
        for id in ids {
            self.set_due(id, now);
        }
    }

    #[cfg(test)]
    pub(super) fn check(&self) {
        // Each message has exactly one entry in `due`.
        assert_eq!(self.due.len(), self.messages.len());
        assert!(self.messages.iter().all(|(id, entry)| self.due.contains(&(entry.due, *id))));
        let mut awaited = OrderedMap::new();
        for node in self.messages.values().filter_map(|entry| entry.awaited) {
            *awaited.entry(node).or_default() += 1;
        }
        assert_eq!(self.awaited, awaited);
    }
}

impl Hash for Missing {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.due.hash(state);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::{Incarnation, Instance};

    fn node(number: u64) -> NodeId {
        NodeId::from_u64(number)
    }

    fn id(sequence: u64) -> MessageId {
        let origin = Instance { node: node(99), incarnation: Incarnation(1) };
        MessageId { origin, sequence }
    }

    fn at(milliseconds: u64) -> Instant {
        Instant::from_millis(milliseconds)
    }

    fn announced(by: &[(u64, u8)]) -> Missing {
        let mut missing = Missing::default();
        for (from, hops) in by {
            let ihave =
                IHaveEntry { id: id(1), hops: *hops, own: false, promote: true, subject: None };
            missing.note(ihave, node(*from), at(0), at(100));
        }
        missing
    }

    #[test]
    fn announcers_are_asked_by_hops_then_round_trip_then_in_turn() {
        let mut missing = announced(&[(1, 5), (2, 3), (3, 3), (3, 9)]);
        let mut links = Links::default();
        (1..=3).for_each(|n| _ = links.insert(node(n)));
        links.get_mut(node(3)).unwrap().round_trip = Some(Duration::from_millis(5));
        let mut ask = |preferred: u64| {
            let loads = Loads::from_iter([(node(preferred), Load { outstanding: 1, asked: true })]);
            missing.choose(id(1), &links, at(0), &loads)
        };
        assert_eq!(ask(9), Choice::Ask(node(3), 1));
        assert_eq!(ask(1), Choice::Ask(node(1), 1), "it has other requests in the batch");
        assert_eq!(ask(1), Choice::Ask(node(2), 1));
        assert_eq!(ask(9), Choice::Ask(node(3), 2));
        (0..14).for_each(|_| assert_ne!(ask(9), Choice::GiveUp));
        assert_eq!(ask(9), Choice::GiveUp);
    }

    /// If the neighbor that was asked lacks the message, the next announcer is asked at once.
    #[test]
    fn the_next_announcer_is_asked_at_once_after_not_found() {
        let mut missing = announced(&[(1, 1), (2, 2)]);
        assert!(missing.retract(id(1), node(2), at(10)) && missing.due(at(50)).is_empty());
        let mut missing = announced(&[(1, 1), (2, 2)]);
        let choose = |missing: &mut Missing, now| {
            missing.choose(id(1), &Links::default(), at(now), &Loads::new())
        };
        assert_eq!(missing.overdue(id(1)), None);
        assert_eq!(choose(&mut missing, 100), Choice::Ask(node(1), 1));
        missing.set_due(id(1), at(200));
        assert_eq!(missing.overdue(id(1)), Some((node(1), at(100))));
        assert!(missing.retract(id(1), node(1), at(10)));
        assert_eq!(missing.due(at(10)), [id(1)]);
        assert_eq!(missing.overdue(id(1)), None, "it has answered");
        missing.check();
        missing.retract_all(node(2), at(11));
        assert_eq!(choose(&mut missing, 12), Choice::GiveUp);
        assert!(missing.remove(id(1)).is_some() && missing.next_due().is_none());
        assert!(!missing.retract(id(1), node(2), at(10)));
    }

    #[test]
    fn losing_an_earlier_announcer_does_not_end_the_wait_for_another() {
        let mut missing = announced(&[(1, 1), (2, 2)]);
        let loads = Loads::new();
        for (asked, now) in [(1, 100), (2, 200)] {
            let choice = missing.choose(id(1), &Links::default(), at(now), &loads);
            assert_eq!(choice, Choice::Ask(node(asked), 1));
        }
        missing.set_due(id(1), at(300));
        assert!(missing.retract(id(1), node(1), at(250)));
        assert_eq!(
            (missing.due(at(299)).len(), missing.overdue(id(1))),
            (0, Some((node(2), at(200))))
        );
    }

    #[test]
    fn a_neighbor_with_many_outstanding_requests_is_asked_last() {
        let mut missing = announced(&[(1, 1), (2, 9)]);
        let load = Load { outstanding: SMALL_LOAD, asked: true };
        let loads = Loads::from_iter([(node(1), load)]);
        let choice = missing.choose(id(1), &Links::default(), at(100), &loads);
        assert_eq!(choice, Choice::Ask(node(2), 1));
    }

    #[test]
    fn load_counts_outstanding_requests_that_have_not_timed_out() {
        let mut missing = Missing::default();
        for number in 1..=300 {
            let ihave =
                IHaveEntry { id: id(number), hops: 1, own: false, promote: true, subject: None };
            missing.note(ihave, node(number % 2), at(0), at(100));
        }
        for number in 1..=200 {
            let asked = missing.choose(id(number), &Links::default(), at(100), &Loads::new());
            assert_eq!(asked, Choice::Ask(node(number % 2), 1));
            missing.set_due(id(number), at(if number <= 50 { 200 } else { 300 }));
        }
        let outstanding = |missing: &Missing, now| {
            let loads = missing.loads(&missing.due(at(now)));
            [0, 1].map(|number| loads.get(&node(number)).map_or(0, |load| load.outstanding))
        };
        assert_eq!(outstanding(&missing, 199), [100, 100]);
        assert_eq!(outstanding(&missing, 200), [75, 75]);
        missing.remove(id(200));
        assert_eq!(outstanding(&missing, 200), [74, 75]);
        assert_eq!(outstanding(&missing, 300), [0, 0]);
        missing.check();
    }

    #[test]
    fn messages_on_a_lost_path_are_requested_at_once() {
        let mut missing = announced(&[(1, 1)]);
        missing.make_due(at(5), |_, entry| entry.own);
        assert_eq!(missing.next_due(), Some(at(100)));
        missing.make_due(at(5), |_, _| true);
        assert_eq!(missing.next_due(), Some(at(5)));
        missing.check();
    }
}
