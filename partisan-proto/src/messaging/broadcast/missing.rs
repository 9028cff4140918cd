//! Messages that neighbors announced and that have not arrived.

use alloc::boxed::Box;
use alloc::vec::Vec;
use core::hash::{Hash, Hasher};

use super::links::Links;
use crate::types::ordered::{OrderedMap, OrderedSet};
use crate::types::{Duration, Instant, MessageId, NodeId};
use crate::wire::Subject;

/// How often one announcer is asked for one message, at most.
const MAX_REQUESTS: u8 = 6;

/// The missing messages, each with the time of the next action for it.
#[derive(Debug, Default)]
pub(super) struct Missing {
    messages: OrderedMap<MessageId, Noted>,
    due: OrderedSet<(Instant, MessageId)>,
    /// How many messages await an answer of each neighbor.
    awaited: OrderedMap<NodeId, usize>,
}

/// One missing message.
#[derive(Debug)]
pub(super) struct Noted {
    /// When it was first announced.
    pub(super) since: Instant,
    due: Instant,
    /// Whether it uses its origin's own tree.
    pub(super) own: bool,
    /// Whether the neighbor that is asked for it becomes an eager link. This is `false` for old
    /// messages that a comparison of caches found.
    pub(super) promote: bool,
    /// The handler and its key of the message.
    pub(super) subject: Option<Box<Subject>>,
    /// Whether the handler was asked if the message is stale.
    pub(super) judged: bool,
    /// The neighbor that was asked last and has not answered.
    awaited: Option<NodeId>,
    pub(super) announcers: Vec<Announcer>,
}

/// A neighbor that has a missing message.
#[derive(Clone, Copy, Debug)]
pub(super) struct Announcer {
    pub(super) node: NodeId,
    /// The number of hops on the way through this neighbor.
    pub(super) hops: u8,
    /// How often this neighbor was asked for it.
    asked: u8,
    /// When this neighbor was asked last; before that, when it announced the message.
    at: Instant,
}

/// An announcement.
#[derive(Debug)]
pub(super) struct News {
    pub(super) id: MessageId,
    pub(super) hops: u8,
    pub(super) own: bool,
    pub(super) promote: bool,
    pub(super) subject: Option<Box<Subject>>,
}

/// How many messages a neighbor may owe before other neighbors are preferred.
const SMALL_LOAD: usize = 256;

/// The requests to each neighbor.
pub(super) type Loads = OrderedMap<NodeId, Load>;

/// The requests to one neighbor.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Load {
    /// How many requested messages it has not sent yet.
    owed: usize,
    /// Whether the batch in preparation has requests for it.
    asked: bool,
}

impl Load {
    /// Adds a request to the batch in preparation.
    pub(super) const fn add(&mut self) {
        (self.owed, self.asked) = (self.owed + 1, true);
    }
}

/// The neighbor to ask for a message.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Choice {
    /// Ask this neighbor. The number counts the requests for this message to it, from 1.
    Ask(NodeId, u8),
    /// No neighbor has it, or each was asked as often as allowed.
    GiveUp,
}

impl Noted {
    fn announcer(&self, node: NodeId) -> Option<&Announcer> {
        self.announcers.iter().find(|announcer| announcer.node == node)
    }

    /// Whether this neighbor announced it.
    pub(super) fn has(&self, node: NodeId) -> bool {
        self.announcer(node).is_some()
    }

    /// Whether this neighbor was asked for it.
    pub(super) fn was_asked(&self, node: NodeId) -> bool {
        self.announcer(node).is_some_and(|announcer| announcer.asked > 0)
    }

    /// When this neighbor was asked for it, if it was asked exactly once. After several requests,
    /// it is unclear which one an answer belongs to (Karn 1987).
    pub(super) fn asked_once(&self, node: NodeId) -> Option<Instant> {
        let once = self.announcer(node).filter(|announcer| announcer.asked == 1);
        once.map(|announcer| announcer.at)
    }

    pub(super) fn was_any_asked(&self) -> bool {
        self.announcers.iter().any(|announcer| announcer.asked > 0)
    }

    /// The announcer with the fewest hops to the origin.
    pub(super) fn shortest(&self) -> Option<Announcer> {
        self.announcers.iter().copied().min_by_key(|announcer| announcer.hops)
    }

    /// Chooses the neighbor to ask next. In this order: the fewest requests for this message, few
    /// owed messages, other requests in the same batch, the fewest hops to the origin, the shortest
    /// round trip.
    fn choose(&mut self, links: &Links, now: Instant, loads: &Loads) -> Choice {
        let unknown = Duration::MAX;
        let best = self.announcers.iter_mut().min_by_key(|announcer| {
            let node = announcer.node;
            let span = links.round_trip(node).unwrap_or(unknown);
            let Load { owed, asked } = loads.get(&node).copied().unwrap_or_default();
            (announcer.asked, owed / SMALL_LOAD, !asked, announcer.hops, span, node)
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

    pub(super) fn get_mut(&mut self, id: MessageId) -> Option<&mut Noted> {
        self.messages.get_mut(&id)
    }

    /// The first missing message from `first` to `last`.
    pub(super) fn first_within(&self, first: MessageId, last: MessageId) -> Option<MessageId> {
        self.messages.range(first..=last).next().map(|(id, _)| *id)
    }

    /// What a neighbor has announced of a missing message, without the handler's key.
    pub(super) fn news(&self, id: MessageId, from: NodeId) -> Option<News> {
        let noted = self.messages.get(&id)?;
        let hops = noted.announcer(from)?.hops;
        let Noted { own, promote, .. } = noted;
        Some(News { id, hops, own: *own, promote: *promote, subject: None })
    }

    /// Notes that a neighbor has a message. For the first announcer, `due` is the time of the next
    /// action. Returns whether this neighbor had not announced it before.
    pub(super) fn note(&mut self, news: News, from: NodeId, now: Instant, due: Instant) -> bool {
        let News { id, hops, own, promote, subject } = news;
        let noted = self.messages.entry(id).or_insert_with(|| {
            self.due.insert((due, id));
            let promote = false;
            let subject = None;
            let judged = false;
            let awaited = None;
            let announcers = Vec::new();
            Noted { since: now, due, own, promote, subject, judged, awaited, announcers }
        });
        noted.promote |= promote;
        noted.own |= own;
        noted.subject = noted.subject.take().or(subject);
        let known = noted.announcers.iter_mut().find(|announcer| announcer.node == from);
        match known {
            Some(announcer) => {
                announcer.hops = announcer.hops.min(hops);
                false
            }
            None => {
                noted.announcers.push(Announcer { node: from, hops, asked: 0, at: now });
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
        let Some(noted) = self.messages.get_mut(&id) else { return Choice::GiveUp };
        let before = noted.awaited;
        let choice = noted.choose(links, now, loads);
        if let Choice::Ask(node, _) = choice {
            self.end_wait(before);
            *self.awaited.entry(node).or_default() += 1;
        }
        choice
    }

    /// A neighbor that was asked for a message is sending it: waits for it until `deadline`. Returns `false` if
    /// the message is not missing, or this neighbor was not asked.
    pub(super) fn on_in_transit(&mut self, id: MessageId, from: NodeId, deadline: Instant) -> bool {
        let Some(noted) = self.messages.get_mut(&id).filter(|noted| noted.was_asked(from)) else {
            return false;
        };
        let before = noted.awaited.replace(from);
        self.end_wait(before);
        *self.awaited.entry(from).or_default() += 1;
        self.set_due(id, deadline);
        true
    }

    /// Waits for this neighbor's answers only until `soon`, because they may have been lost with a lane.
    pub(super) fn on_lane_closed(&mut self, node: NodeId, soon: Instant) {
        let is_lost = |(_, noted): &(_, &Noted)| noted.awaited == Some(node) && noted.due > soon;
        let ids: Vec<_> = self.messages.iter().filter(is_lost).map(|(id, _)| *id).collect();
        ids.into_iter().for_each(|id| self.set_due(id, soon));
    }

    /// Counts an answer that is no longer awaited, if one was.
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

    /// The requests to neighbors that are still within their time. `due` are the other messages.
    pub(super) fn loads(&self, due: &[MessageId]) -> Loads {
        // With few missing messages, the load of the neighbors makes no difference.
        if self.len() <= SMALL_LOAD {
            return Loads::new();
        }
        let load = |(node, owed): (&NodeId, &usize)| (*node, Load { owed: *owed, asked: false });
        let mut loads = Loads::from_iter(self.awaited.iter().map(load));
        let late = due.iter().filter_map(|id| self.messages.get(id)?.awaited);
        for node in late {
            if let Some(load) = loads.get_mut(&node) {
                load.owed -= 1;
            }
        }
        loads
    }

    /// Whether a neighbor has a message that is missing here.
    pub(super) fn has(&self, id: MessageId, node: NodeId) -> bool {
        self.messages.get(&id).is_some_and(|noted| noted.has(node))
    }

    /// The neighbor whose answer is awaited for a message that is due, and when it was asked.
    pub(super) fn overdue(&self, id: MessageId) -> Option<(NodeId, Instant)> {
        let noted = self.messages.get(&id)?;
        let node = noted.awaited?;
        Some((node, noted.announcer(node)?.at))
    }

    /// Sets the time of the next action for a message.
    pub(super) fn set_due(&mut self, id: MessageId, due: Instant) {
        if let Some(noted) = self.messages.get_mut(&id) {
            self.due.remove(&(noted.due, id));
            self.due.insert((due, id));
            noted.due = due;
        }
    }

    /// Removes a message that has arrived or is given up.
    pub(super) fn remove(&mut self, id: MessageId) -> Option<Noted> {
        let noted = self.messages.remove(&id)?;
        self.due.remove(&(noted.due, id));
        self.end_wait(noted.awaited);
        Some(noted)
    }

    /// The time of the next action for any message.
    pub(super) fn next_due(&self) -> Option<Instant> {
        self.due.first().map(|(due, _)| *due)
    }

    /// The messages whose time has come, in the order of their times.
    pub(super) fn due(&self, now: Instant) -> Vec<MessageId> {
        self.due.iter().take_while(|(due, _)| *due <= now).map(|(_, id)| *id).collect()
    }

    /// Removes a neighbor from the announcers of a message, because it lacks the message or is
    /// gone. If its answer was awaited, another announcer is asked now. Returns whether it was an
    /// announcer.
    pub(super) fn retract(&mut self, id: MessageId, node: NodeId, now: Instant) -> bool {
        let Some(noted) = self.messages.get_mut(&id) else {
            return false;
        };
        let Some(place) = noted.announcers.iter().position(|announcer| announcer.node == node)
        else {
            return false;
        };
        noted.announcers.remove(place);
        let awaited = noted.awaited.take_if(|awaited| *awaited == node);
        let is_due = awaited.is_some() || noted.announcers.is_empty();
        self.end_wait(awaited);
        if is_due {
            self.set_due(id, now);
        }
        true
    }

    /// Removes a neighbor that is gone from all announcers.
    pub(super) fn retract_all(&mut self, node: NodeId, now: Instant) {
        let ids: Vec<_> = self.messages.keys().copied().collect();
        for id in ids {
            self.retract(id, node, now);
        }
    }

    /// Makes messages due now that wait for a path that is lost.
    pub(super) fn make_due(&mut self, now: Instant, is_lost: impl Fn(MessageId, &Noted) -> bool) {
        let waits = |(id, noted): &(&MessageId, &Noted)| {
            noted.due > now && !noted.was_any_asked() && is_lost(**id, noted)
        };
        let ids: Vec<_> = self.messages.iter().filter(waits).map(|(id, _)| *id).collect();
        for id in ids {
            self.set_due(id, now);
        }
    }

    #[cfg(test)]
    pub(super) fn check(&self) {
        // Each message has exactly one entry in `due`.
        assert_eq!(self.due.len(), self.messages.len());
        assert!(self.messages.iter().all(|(id, noted)| self.due.contains(&(noted.due, *id))));
        let mut awaited = OrderedMap::new();
        for node in self.messages.values().filter_map(|noted| noted.awaited) {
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
            let news = News { id: id(1), hops: *hops, own: false, promote: true, subject: None };
            missing.note(news, node(*from), at(0), at(100));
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
            let loads = Loads::from_iter([(node(preferred), Load { owed: 1, asked: true })]);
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
    fn the_next_announcer_is_asked_at_once_after_a_refusal() {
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
    fn a_neighbor_that_owes_many_messages_is_asked_after_others() {
        let mut missing = announced(&[(1, 1), (2, 9)]);
        let load = Load { owed: SMALL_LOAD, asked: true };
        let loads = Loads::from_iter([(node(1), load)]);
        let choice = missing.choose(id(1), &Links::default(), at(100), &loads);
        assert_eq!(choice, Choice::Ask(node(2), 1));
    }

    #[test]
    fn a_neighbor_owes_what_it_was_asked_for_and_still_has_time_to_send() {
        let mut missing = Missing::default();
        for number in 1..=300 {
            let news = News { id: id(number), hops: 1, own: false, promote: true, subject: None };
            missing.note(news, node(number % 2), at(0), at(100));
        }
        for number in 1..=200 {
            let asked = missing.choose(id(number), &Links::default(), at(100), &Loads::new());
            assert_eq!(asked, Choice::Ask(node(number % 2), 1));
            missing.set_due(id(number), at(if number <= 50 { 200 } else { 300 }));
        }
        let owed = |missing: &Missing, now| {
            let loads = missing.loads(&missing.due(at(now)));
            [0, 1].map(|number| loads.get(&node(number)).map_or(0, |load| load.owed))
        };
        assert_eq!(owed(&missing, 199), [100, 100]);
        assert_eq!(owed(&missing, 200), [75, 75]);
        missing.remove(id(200));
        assert_eq!(owed(&missing, 200), [74, 75]);
        assert_eq!(owed(&missing, 300), [0, 0]);
        missing.check();
    }

    #[test]
    fn messages_on_a_lost_path_are_requested_at_once() {
        let mut missing = announced(&[(1, 1)]);
        missing.make_due(at(5), |_, noted| noted.own);
        assert_eq!(missing.next_due(), Some(at(100)));
        missing.make_due(at(5), |_, _| true);
        assert_eq!(missing.next_due(), Some(at(5)));
        missing.check();
    }
}
