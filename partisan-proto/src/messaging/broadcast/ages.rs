//! The ages of messages that come from a neighbor's cache.
//!
//! A cache counts from a message's arrival, so new nodes that fetch each other's caches would keep it forever.
//! A node that lacks what a neighbor holds therefore asks for its age. The answer consists of *marks*: lower
//! bounds for the age of a message and of all earlier ones of its origin. The node forwards the messages to
//! its other links, so it passes the marks on too.
//!
//! A marked message expires at 1.5 times `cache.age`, so that one that is fetched at the last moment still
//! reaches the nodes further on. The spacing of marks and the cleanup timer each add up to a quarter. Only a
//! message that a slow neighbor is fetching stays longer, and it is offered to no other.

use alloc::vec::Vec;

use super::env::Env;
use super::log::{Cache, Log};
use crate::types::ordered::{OrderedMap, OrderedSet};
use crate::types::{Bounded, Duration, Instance, Instant, MessageId, NodeId};
use crate::wire::{AgeMessage, MAX_HOLDINGS, Range};

/// The maximum number of marks. Beyond it, messages count from their arrival.
const MAX_MARKS: usize = 1 << 14;
/// A mark is not passed on unasked if it adds less than `cache.age` divided by this. Live messages have none.
const TOLERANCE_DIVISOR: u32 = 32;

type Mark = (MessageId, Duration);

#[derive(Debug, Default, Hash)]
pub(super) struct Ages {
    marks: OrderedMap<MessageId, Age>,
}

/// Not an `Instant`, because a message may be older than this node's clock.
#[derive(Clone, Copy, Debug, Hash)]
struct Age {
    age: Duration,
    heard_at: Instant,
}

impl Ages {
    pub(super) const fn is_empty(&self) -> bool {
        self.marks.is_empty()
    }

    /// Asks a neighbor for the ages of the messages that it holds and this node lacks.
    pub(super) fn on_holdings(
        &mut self,
        cx: &mut Env<'_>,
        log: &Log,
        from: NodeId,
        held: &[Range],
    ) {
        if !cx.routes.has_session(from) {
            return;
        }
        let mut origins = Vec::new();
        for &Range { origin, first, last } in held {
            // A mark of zero says nothing, but saves the same request to the other neighbors.
            if let Some(sequence) = log.seen().numbers(origin).missing(first, last).next()
                && self.insert(cx.now, (MessageId { origin, sequence }, Duration::ZERO))
            {
                origins.push(origin);
            }
        }
        if !origins.is_empty() {
            cx.send_custom_message(from, &AgeMessage::Request(Bounded::from_first(origins)));
        }
    }

    /// Tells a new link the ages of the messages that this node is about to fetch and forward.
    pub(super) fn on_link(&self, cx: &mut Env<'_>, log: &Log, node: NodeId) {
        let awaited =
            self.marks.iter().filter(|(id, it)| !it.age.is_zero() && !log.seen().contains(**id));
        let marks = Vec::from_iter(awaited.map(|(id, age)| (*id, age.at(cx.now))));
        send_marks(cx, node, &marks);
    }

    pub(super) fn on_message(
        &mut self,
        cx: &mut Env<'_>,
        log: &Log,
        links: impl Iterator<Item = NodeId>,
        from: NodeId,
        message: AgeMessage,
    ) {
        let max_age = cx.config.broadcast.cache.age;
        let now = cx.now;
        let mut marks = Vec::new();
        match message {
            AgeMessage::Request(origins) => {
                for origin in OrderedSet::from_iter(origins).iter() {
                    marks.extend(self.marks_of(now, log.cache(), *origin, max_age / 4));
                }
                send_marks(cx, from, &marks);
            }
            AgeMessage::Ages(ages) => {
                for (id, age) in ages {
                    let age = Duration::from_millis(age);
                    let known = match log.cache().arrived_at(id) {
                        None if log.seen().contains(id) => Duration::MAX,
                        at => self.age(now, id).max(now.since(at.unwrap_or(now))),
                    };
                    if self.insert(now, (id, age))
                        && age.saturating_sub(known) > max_age / TOLERANCE_DIVISOR
                    {
                        marks.push((id, age));
                    }
                }
                links.filter(|node| *node != from).for_each(|node| send_marks(cx, node, &marks));
            }
        }
    }

    /// Evicts the messages that are too old. Their marks stay longer, for those that are still in flight.
    pub(super) fn expire(&mut self, now: Instant, cache: &mut Cache, max_age: Duration) {
        if !self.is_empty() {
            cache.evict_if(|_, last| self.age(now, last) >= max_age.saturating_add(max_age / 2));
            self.marks.retain(|_, age| age.at(now) < max_age.saturating_mul(2));
        }
    }

    /// Returns whether the mark was kept.
    fn insert(&mut self, now: Instant, (id, age): Mark) -> bool {
        let is_kept =
            self.marks.get(&id).map_or(self.marks.len() < MAX_MARKS, |it| it.at(now) < age);
        if is_kept {
            self.marks.insert(id, Age { age, heard_at: now });
        }
        is_kept
    }

    fn marks_from(&self, now: Instant, id: MessageId) -> impl Iterator<Item = Mark> {
        let marks = self.marks.range(id..=MessageId { sequence: u64::MAX, ..id });
        marks.map(move |(id, age)| (*id, age.at(now)))
    }

    fn age(&self, now: Instant, id: MessageId) -> Duration {
        self.marks_from(now, id).map(|(_, age)| age).max().unwrap_or_default()
    }

    /// The marks for an origin: one per `spacing` of this node's arrivals, and those that it was told. The
    /// latter are not rounded again, because the errors would add up from node to node.
    fn marks_of(
        &self,
        now: Instant,
        cache: &Cache,
        origin: Instance,
        spacing: Duration,
    ) -> Vec<Mark> {
        let mut marks = Vec::from_iter(cache.arrivals(origin).map(|(id, at)| (id, now.since(at))));
        thin_out(&mut marks, spacing);
        marks.extend(self.marks_from(now, MessageId { origin, sequence: 0 }));
        thin_out(&mut marks, Duration::ZERO);
        marks
    }
}

impl Age {
    fn at(self, now: Instant) -> Duration {
        self.age.saturating_add(now.since(self.heard_at))
    }
}

/// Drops each mark that adds no more than `spacing` to that of a later message.
fn thin_out(marks: &mut Vec<Mark>, spacing: Duration) {
    marks.sort_unstable_by(|one, other| other.cmp(one));
    marks.dedup_by(|(_, age), (_, later)| age.saturating_sub(*later) <= spacing);
}

fn send_marks(cx: &mut Env<'_>, node: NodeId, marks: &[Mark]) {
    let to_wire = |(id, age): &Mark| (*id, u64::try_from(age.as_millis()).unwrap_or(u64::MAX));
    for chunk in marks.chunks(MAX_HOLDINGS) {
        cx.send_custom_message(
            node,
            &AgeMessage::Ages(Bounded::from_first(chunk.iter().map(to_wire))),
        );
    }
}
