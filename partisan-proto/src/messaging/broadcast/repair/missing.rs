//! The paper's `missing` set: messages that neighbors have offered, and that have not arrived yet.
//!
//! They are tracked as ranges, with one timer for each origin. So a backlog costs the same whatever its
//! length.

use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use core::hash::{Hash, Hasher};

use super::fetch::Fetch;
use crate::types::ordered::{OrderedMap, OrderedSet};
use crate::types::ranges::Ranges;
use crate::types::{Duration, Instance, Instant, MessageId, NodeId};
use crate::wire::Subject;

/// How many messages [`Recent`] holds.
const MAX_RECENT: usize = 64;

/// The origins of which messages are missing.
#[derive(Debug, Default)]
pub(super) struct Missing {
    gaps: OrderedMap<Instance, Gap>,
    due: OrderedSet<(Instant, Instance)>,
    /// The handlers and keys of missing messages that the application stores.
    pub(super) subjects: OrderedMap<MessageId, (Box<Subject>, Staleness)>,
}

/// The messages that recently arrived in reply to a GRAFT, so that a second copy can reveal a spurious
/// one. Each has the start of its wait, and the neighbor that sent it.
#[derive(Debug, Default)]
pub(super) struct Recent(VecDeque<(MessageId, Instant, NodeId)>);

/// Whether the store was asked if it needs a missing message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Staleness {
    Unchecked,
    Checking,
    Needed,
}

/// The missing messages of one origin.
#[derive(Debug, Default)]
pub(super) struct Gap {
    pub(super) offers: Vec<Offer>,
    /// The wait for the offered messages. `None` if none is offered.
    pub(super) wait: Option<Wait>,
    pub(super) fetch: Option<Fetch>,
    /// The neighbor whose queue may still have requested messages, even if the fetch has ended.
    pub(super) queued_at: Option<NodeId>,
    /// The neighbor from which the last message came.
    pub(super) last_sender: Option<NodeId>,
    /// The first missing message if it has lacked an offer, and when it first did.
    pub(super) unoffered: Option<(u64, Instant)>,
    /// When the neighbors may be asked about it again.
    pub(super) next_poll_at: Instant,
    due: Option<Instant>,
}

/// What one neighbor has of an origin's missing messages.
#[derive(Debug)]
pub(super) struct Offer {
    pub(super) node: NodeId,
    pub(super) numbers: Ranges,
    /// The hop count and the tree of its last IHAVE. Without one the messages are old, or it pushes
    /// them already, and requesting them changes no tree.
    pub(super) route: Option<(u8, bool)>,
    /// Whether it has reported the origin as busy.
    pub(super) is_busy: bool,
    /// The acknowledgment in its last status. It will never get an earlier message that it lacks.
    pub(super) received: u64,
    /// How many requests in a row it has not answered.
    pub(super) attempts: u8,
    pub(super) asked_at: Option<Instant>,
}

/// The time that offered messages get to arrive, by eager push or after a request.
#[derive(Clone, Copy, Debug)]
pub(super) struct Wait {
    /// The last message that is awaited.
    pub(super) last: u64,
    pub(super) since: Instant,
    pub(super) deadline: Instant,
    /// The first missing message when the deadline was set, to recognize progress.
    pub(super) first: u64,
    /// This node's acknowledgment at that time.
    pub(super) received: u64,
    /// The bytes that the supplier had sent at that time.
    pub(super) arrived: u64,
}

impl Gap {
    pub(super) fn offer(&mut self, node: NodeId) -> Option<&mut Offer> {
        self.offers.iter_mut().find(|offer| offer.node == node)
    }

    /// A neighbor's offer, if it includes this message.
    pub(super) fn offer_of(&self, node: NodeId, sequence: u64) -> Option<&Offer> {
        self.offers.iter().find(|offer| offer.node == node && offer.numbers.contains(sequence))
    }

    /// The first offered message that is not in `seen`.
    pub(super) fn first_offered(&mut self, seen: &Ranges) -> Option<u64> {
        self.offers.iter_mut().filter_map(|offer| offer.numbers.skip_all_in(seen)).min()
    }

    /// The first live message, if it is offered and has not moved during the wait.
    pub(super) fn stalled_live(&self, received: u64) -> Option<u64> {
        let next = received.checked_add(1)?;
        let is_offered = self.offers.iter().any(|offer| offer.numbers.contains(next));
        (is_offered && self.wait?.received == received).then_some(next)
    }

    pub(super) fn last_offered(&self) -> u64 {
        self.offers.iter().filter_map(|offer| offer.numbers.last()).max().unwrap_or_default()
    }

    /// Chooses the neighbor to ask for the messages from `first` on. The criteria, in order of
    /// priority: asked longest ago, lowest `rank`, fewest hops to the origin, and shortest round trip.
    ///
    /// It must offer the first, unless all that do have left a request unanswered. They may have crashed,
    /// and the other neighbors would evict the later messages meanwhile.
    pub(super) fn choose(
        &self,
        first: u64,
        round_trip: impl Fn(NodeId) -> Option<Duration>,
        rank: impl Fn(&Offer) -> u8,
    ) -> Option<NodeId> {
        let is_first_available =
            self.offers.iter().any(|it| it.numbers.contains(first) && it.attempts == 0);
        let last = if is_first_available { first } else { u64::MAX };
        let offers = self
            .offers
            .iter()
            .filter(|offer| offer.numbers.first_from(first).is_some_and(|it| it <= last));
        let best = offers.min_by_key(|offer| {
            let hops = offer.route.map_or(u8::MAX, |(hops, _)| hops);
            let round_trip = round_trip(offer.node).unwrap_or(Duration::MAX);
            (offer.asked_at, rank(offer), hops, round_trip, offer.node)
        });
        best.map(|offer| offer.node)
    }

    /// Ends the current wait at `now`, unless it is for the reply of another neighbor than `node`.
    pub(super) fn expedite(&mut self, node: Option<NodeId>, now: Instant) {
        if self.fetch.as_ref().is_none_or(|fetch| Some(fetch.source) == node) {
            self.wait.iter_mut().for_each(|wait| wait.deadline = wait.deadline.min(now));
        }
    }
}

impl Offer {
    pub(super) const fn new(node: NodeId) -> Self {
        Self {
            node,
            numbers: Ranges::EMPTY,
            route: None,
            is_busy: false,
            received: 0,
            attempts: 0,
            asked_at: None,
        }
    }
}

impl Recent {
    pub(super) fn remember(&mut self, id: MessageId, since: Instant, from: NodeId) {
        if self.0.len() >= MAX_RECENT {
            self.0.pop_front();
        }
        self.0.push_back((id, since, from));
    }

    /// The start of the wait for a message of which another neighbor has now sent a second copy.
    pub(super) fn take(&mut self, id: MessageId, from: NodeId) -> Option<Instant> {
        let index = self.0.iter().position(|(recent, _, first)| *recent == id && *first != from)?;
        self.0.remove(index).map(|(_, since, _)| since)
    }
}

impl Missing {
    pub(super) fn iter(&self) -> impl Iterator<Item = (&Instance, &Gap)> {
        self.gaps.iter()
    }

    pub(super) fn len(&self) -> usize {
        self.gaps.len()
    }

    pub(super) fn contains(&self, origin: Instance) -> bool {
        self.gaps.contains_key(&origin)
    }

    /// Whether each neighbor offers either all or none of the messages from `first` to `last`.
    pub(super) fn is_uniform(&self, first: MessageId, last: u64) -> bool {
        let mut offers = self.gaps.get(&first.origin).into_iter().flat_map(|gap| &gap.offers);
        offers.all(|offer| {
            offer.numbers.first_from(first.sequence).is_none_or(|offered| offered > last)
                || offer.numbers.missing(first.sequence, last).next().is_none()
        })
    }

    pub(super) fn origins(&self) -> Vec<Instance> {
        self.gaps.keys().copied().collect()
    }

    pub(super) fn get(&self, origin: Instance) -> Option<&Gap> {
        self.gaps.get(&origin)
    }

    pub(super) fn get_mut(&mut self, origin: Instance) -> Option<&mut Gap> {
        self.gaps.get_mut(&origin)
    }

    pub(super) fn get_or_insert(&mut self, origin: Instance) -> &mut Gap {
        self.gaps.entry(origin).or_default()
    }

    /// Sets the time at which a gap is looked at next.
    pub(super) fn set_due(&mut self, origin: Instance, due: Option<Instant>) {
        let Some(gap) = self.gaps.get_mut(&origin).filter(|gap| gap.due != due) else { return };
        if let Some(before) = core::mem::replace(&mut gap.due, due) {
            self.due.remove(&(before, origin));
        }
        self.due.extend(due.map(|due| (due, origin)));
    }

    /// Has a gap looked at by `due` at the latest.
    pub(super) fn set_due_by(&mut self, origin: Instance, due: Instant) {
        let before = self.gaps.get(&origin).and_then(|gap| gap.due);
        self.set_due(origin, Some(before.map_or(due, |before| before.min(due))));
    }

    /// Removes a gap, and returns the neighbors that had an offer in it.
    pub(super) fn remove(&mut self, origin: Instance) -> Vec<NodeId> {
        self.set_due(origin, None);
        self.remove_subjects(origin, (0, u64::MAX));
        let offers = self.gaps.remove(&origin).into_iter().flat_map(|gap| gap.offers);
        offers.map(|offer| offer.node).collect()
    }

    pub(super) fn remove_subjects(&mut self, origin: Instance, (first, last): (u64, u64)) {
        let range = MessageId { origin, sequence: first }..=MessageId { origin, sequence: last };
        while let Some(id) = self.subjects.range(range.clone()).next().map(|(id, _)| *id) {
            self.subjects.remove(&id);
        }
    }

    /// The messages of an origin that a store may supply even if no cache has them, ascending.
    pub(super) fn with_subject(&self, origin: Instance) -> impl Iterator<Item = u64> {
        let all = MessageId { origin, sequence: 0 }..=MessageId { origin, sequence: u64::MAX };
        self.subjects.range(all).map(|(id, _)| id.sequence)
    }

    pub(super) fn next_due(&self) -> Option<Instant> {
        self.due.first().map(|(due, _)| *due)
    }

    /// Takes the origin whose timer has expired first.
    pub(super) fn pop_due(&mut self, now: Instant) -> Option<Instance> {
        let &(_, origin) = self.due.first().filter(|(due, _)| *due <= now)?;
        self.set_due(origin, None);
        Some(origin)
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

    fn node(number: u64) -> NodeId {
        NodeId::from_u64(number)
    }

    /// A gap in which each neighbor offers a range, with a hop count.
    fn gap(offers: &[(u64, (u64, u64), u8)]) -> Gap {
        let offer = |(from, (first, last), hops): &(u64, (u64, u64), u8)| {
            let mut offer = Offer { route: Some((*hops, false)), ..Offer::new(node(*from)) };
            offer.numbers.insert_range(*first, *last);
            offer
        };
        Gap { offers: offers.iter().map(offer).collect(), ..Gap::default() }
    }

    #[test]
    fn neighbors_are_asked_by_hops_then_round_trip_then_in_turn() {
        let mut gap = gap(&[(1, (1, 1), 5), (2, (1, 1), 3), (3, (1, 1), 3), (4, (2, 2), 1)]);
        let round_trip = |other| (other == node(3)).then_some(Duration::from_millis(5));
        assert_eq!(gap.choose(1, round_trip, |it| u8::from(it.node != node(1))), Some(node(1)));
        let asked = [1, 2, 3, 4].map(|second| {
            let chosen = gap.choose(1, round_trip, |_| 0).unwrap();
            gap.offer(chosen).unwrap().asked_at = Some(Instant::from_secs(second));
            chosen
        });
        assert_eq!(asked, [3, 2, 1, 3].map(node));
    }

    #[test]
    fn messages_that_have_arrived_are_no_longer_offered() {
        let mut gap = gap(&[(1, (1, 9), 1), (2, (5, u64::MAX), 1)]);
        let mut seen = Ranges::EMPTY;
        seen.insert_range(1, 3);
        seen.insert_range(5, 20);
        assert_eq!(gap.first_offered(&seen), Some(4));
        seen.insert(4);
        assert_eq!(gap.first_offered(&seen), Some(21));
        assert!(gap.offers[0].numbers.is_empty());
    }
}
