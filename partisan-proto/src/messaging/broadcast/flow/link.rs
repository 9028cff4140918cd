//! The flow control state of one link: a cursor for each origin, and what it has carried.

use super::fetch_window::FetchWindow;
use super::holds::Hold;
use super::slow_links::Meter;
use super::windows::{Flow, INITIAL_WINDOW};
use crate::interface::Routes;
use crate::messaging::broadcast::env::Env;
use crate::messaging::broadcast::links::is_origin;
use crate::messaging::broadcast::log::Cache;
use crate::types::ordered::OrderedMap;
use crate::types::ranges::Ranges;
use crate::types::{Duration, Instance, Instant, MessageId, NodeId};
use crate::wire::{Announcement, Progress};

/// The usual size of the IHAVE for a stored message without its key, in bytes.
const IHAVE_HEADER: u64 = 32;

/// The link to one neighbor.
#[derive(Debug, Hash)]
pub(crate) struct Link {
    pub(super) node: NodeId,
    /// The round-trip time, or zero until it is known.
    pub(super) round_trip: Duration,
    /// The bytes of application broadcasts that have arrived from it.
    pub(super) arrived: u64,
    /// The bytes of its IHAVEs for stored messages. Small messages take hardly more than these.
    pub(super) announced: u64,
    /// Its progress with each origin for which this node has a [`Flow`].
    pub(super) cursors: OrderedMap<Instance, Cursor>,
    /// The cursors of quiet origins for which nothing waits. They are not in `cursors`.
    pub(super) parked: OrderedMap<Instance, Parked>,
    /// The origin that was served last from `cursors`, so that they take turns.
    pub(super) last_served: Option<Instance>,
    /// When more of the unsent messages may be sent, after a whole dose has been.
    pub(super) next_dose_at: Option<Instant>,
    /// Limits the requested messages in flight.
    pub(super) fetch_window: FetchWindow,
    /// The backlogs that must not expire while it fetches them.
    pub(super) holds: OrderedMap<Instance, Hold>,
    /// Whether it receives fast enough to be waited for.
    pub(super) meter: Meter,
    /// Whether it was told that this node is shutting down.
    pub(super) knows_of_shutdown: bool,
}

/// The progress of one neighbor with the messages of one origin.
#[derive(Debug, Default, Hash)]
pub(super) struct Cursor {
    /// Its cumulative acknowledgment.
    pub(super) received: u64,
    /// The offset of the first message after `received`.
    pub(super) offset: u64,
    /// How much weight it accepts after `offset`.
    pub(super) credit: u64,
    /// The node that it waits for, if that is why its credit is low. It may be the neighbor itself.
    pub(super) waits_for: Option<NodeId>,
    /// Whether it wants the payloads, if it has overridden the tree.
    pub(super) push: Option<bool>,
    /// The messages that wait for credit, for the lane or for the fetch window.
    pub(super) unsent: Ranges,
    /// The last message that it has requested. Those up to here are sent within the fetch window.
    pub(super) requested: u64,
    /// The messages that count as in flight. This node polls for them, and offers them even after their
    /// eviction.
    pub(super) sent: Ranges,
    /// Unacknowledged messages that were pushed at once: those of the library, and those of a quiet
    /// origin. They cause no polls, and have most likely arrived. They move to `sent` if the neighbor is
    /// skipped, because nothing pins them for it then.
    pub(super) sent_unwatched: Ranges,
    /// Whether this node has pushed messages to it while the origin was busy.
    pub(super) is_served: bool,
    /// Whether the last run from `unsent` was history.
    pub(super) has_sent_history: bool,
}

/// A [`Cursor`] in a sixth of the memory. A server has one for each pair of its clients.
#[derive(Clone, Copy, Debug, Hash)]
pub(super) struct Parked {
    received: u64,
    pub(super) offset: u64,
    credit: u32,
    /// The only range of `sent_unwatched`, which may be empty. Its start counts from `received`.
    first_sent: u16,
    pub(super) count_sent: u16,
}

impl From<Parked> for Cursor {
    fn from(Parked { received, offset, credit, first_sent, count_sent }: Parked) -> Self {
        let first_sent = received + u64::from(first_sent);
        let sent =
            count_sent.checked_sub(1).map(|later| (first_sent, first_sent + u64::from(later)));
        let sent_unwatched = sent.into_iter().collect();
        Self { received, offset, credit: credit.into(), sent_unwatched, ..Self::default() }
    }
}

impl Cursor {
    /// The cursor of a neighbor that has acknowledged none of the pinned messages.
    fn new(flow: &Flow) -> Self {
        Self {
            offset: flow.pins.end() - flow.pins.weight(),
            credit: INITIAL_WINDOW,
            ..Self::default()
        }
    }

    /// The compact form, unless that would lose anything.
    fn to_parked(&self) -> Option<Parked> {
        let is_plain = self.waits_for.is_none()
            && self.push.is_none()
            && !self.is_served
            && self.unsent.is_empty()
            && self.sent.is_empty()
            && self.sent_unwatched.len() <= 1;
        let first_sent = self.sent_unwatched.first_from(0).unwrap_or(self.received);
        is_plain.then_some(Parked {
            received: self.received,
            offset: self.offset,
            credit: self.credit.min(INITIAL_WINDOW) as u32,
            first_sent: first_sent.checked_sub(self.received)?.try_into().ok()?,
            count_sent: self.sent_unwatched.count().try_into().ok()?,
        })
    }

    /// Applies the neighbor's acknowledgment and credit. `offset` is that of the next message.
    pub(super) fn on_progress(&mut self, progress: &Progress, offset: u64) {
        let Progress { received, credit, waits_for, push, .. } = *progress;
        // Earlier messages stay queued, because the neighbor has requested them as history.
        if received > self.received && self.received > 0 {
            self.unsent.remove_range(self.received + 1, received);
        }
        self.sent.remove_range(0, received);
        self.sent_unwatched.remove_range(0, received);
        // Another neighbor has taken over.
        if push == Some(false) && self.push != push {
            self.unsent.remove_range(0, u64::MAX);
            self.is_served = false;
        }

        self.received = received;
        self.offset = offset;
        self.credit = credit;
        self.waits_for = waits_for;
        self.push = push;
    }

    /// The range of `unsent` to continue with. A new neighbor requests *history*, which lies below its
    /// acknowledgment. That takes turns with the live messages, because those must not wait for a whole
    /// cache, and it would be evicted if it waited for them. Requested messages need `has_capacity`.
    pub(super) fn next_unsent(
        &self,
        has_capacity: bool,
        has_credit_for: impl Fn(u64) -> bool,
    ) -> Option<(u64, u64)> {
        let oldest = self.unsent.iter().next();
        // A shutdown flushes everything, by this acknowledgment.
        let Some(first_live) = self.received.checked_add(1) else { return oldest };
        let live = self.unsent.iter().find(|(_, last)| *last >= first_live);
        let live = live.map(|(first, last)| (first.max(first_live), last));

        let is_live_next =
            self.has_sent_history && live.is_some_and(|(first, _)| has_credit_for(first));
        let next = if is_live_next || !has_capacity { live } else { oldest };
        next.filter(|(first, _)| has_capacity || *first > self.requested)
    }

    /// The first requested message that waits to be sent.
    pub(super) fn first_requested(&self) -> Option<u64> {
        self.unsent.first_from(0).filter(|first| *first <= self.requested)
    }

    /// Drops the credit that the neighbor gave while the origin was busy.
    pub(super) fn reset_credit(&mut self) {
        self.credit = self.credit.min(INITIAL_WINDOW);
    }

    /// How much weight may be sent from a message on. `share` is this node's own window, which falls
    /// sooner than the credit when many origins start at once.
    pub(super) fn allowance(&self, (sequence, offset): (u64, u64), share: u64) -> u64 {
        if sequence <= self.received {
            return share;
        }
        let allowance = (self.offset + self.credit.min(share)).saturating_sub(offset);
        // Offsets follow the order of arrival, so the next message can lie beyond any credit.
        allowance.max(u64::from(sequence - 1 == self.received && self.credit > 0))
    }
}

impl Link {
    pub(super) fn new(node: NodeId) -> Self {
        Self {
            node,
            round_trip: Duration::ZERO,
            arrived: 0,
            announced: 0,
            cursors: OrderedMap::new(),
            parked: OrderedMap::new(),
            last_served: None,
            next_dose_at: None,
            fetch_window: FetchWindow::default(),
            holds: OrderedMap::new(),
            meter: Meter::default(),
            knows_of_shutdown: false,
        }
    }

    /// The cursor for an origin. It is created or unparked if necessary.
    pub(super) fn cursor(&mut self, origin: Instance, flow: &Flow) -> &mut Cursor {
        let new = || self.parked.remove(&origin).map_or_else(|| Cursor::new(flow), Cursor::from);
        self.cursors.entry(origin).or_insert_with(new)
    }

    /// Parks the cursor of a quiet origin, if it can.
    pub(super) fn park(&mut self, origin: Instance, flow: &Flow) {
        if flow.busy_at.is_none()
            && let Some(parked) = self.cursors.get(&origin).and_then(Cursor::to_parked)
        {
            self.cursors.remove(&origin);
            self.parked.insert(origin, parked);
        }
    }

    /// Counts all unacknowledged messages that were pushed as in flight.
    pub(super) fn watch_all(&mut self) {
        while let Some((origin, parked)) = self.parked.pop_first() {
            self.cursors.insert(origin, parked.into());
        }
        for cursor in self.cursors.values_mut() {
            while let Some((first, last)) = cursor.sent_unwatched.pop_first() {
                cursor.sent.insert_range(first, last);
            }
        }
    }

    pub(crate) fn on_round_trip(&mut self, span: Duration) {
        self.round_trip = span;
        self.fetch_window.on_round_trip(span);
    }

    pub(crate) const fn on_payloads(&mut self, bytes: u64) {
        self.arrived += bytes;
    }

    pub(crate) fn on_ihaves(&mut self, list: &[Announcement]) {
        let subjects = list.iter().filter_map(|it| it.subject.as_ref());
        let bytes = subjects.map(|it| IHAVE_HEADER + it.key.len() as u64).sum::<u64>();
        self.announced += bytes;
        self.meter.on_ihaves(bytes);
    }

    /// Whether the neighbor wants an origin's payloads, if it has overridden the tree.
    pub(crate) fn wants_push(&self, origin: Instance) -> Option<bool> {
        self.cursors.get(&origin)?.push
    }

    /// Whether the neighbor gets an origin's payloads from this node, by its own choice or by the tree.
    pub(super) fn is_child(&self, origin: Instance, is_eager: impl Fn(NodeId) -> bool) -> bool {
        self.wants_push(origin).unwrap_or_else(|| is_eager(self.node))
    }

    /// Whether the neighbor has requested messages that nothing pins, and is fast enough to get them.
    pub(super) fn awaits_released(&self, cache: &Cache) -> bool {
        let is_released = |(&origin, cursor): (&Instance, &Cursor)| {
            let first = cursor.first_requested().map(|sequence| MessageId { origin, sequence });
            first.is_some_and(|first| cache.is_released(first) || !cache.contains(first))
        };
        !self.meter.is_skipped && self.cursors.iter().any(is_released)
    }

    /// The bytes of requested messages that may be sent now.
    pub(super) fn fetch_capacity(&self, routes: &Routes) -> u64 {
        if !routes.has_session(self.node) {
            return u64::MAX;
        }
        if self.knows_of_shutdown {
            return self.fetch_window.capacity();
        }
        // Live messages do not yield to a queue, so the window would starve beside them. It gets as many bytes
        // as they have in flight, less those that may have arrived without a report.
        let requested = self.fetch_window.in_flight();
        let live = self.meter.in_flight().saturating_sub(requested + INITIAL_WINDOW / 4);
        self.fetch_window.capacity().max(live.saturating_sub(requested))
    }

    /// Whether messages of this origin wait because the neighbor is behind. Up to an initial window of the weight
    /// that it `lacks` may wait for the fetch window instead.
    pub(super) fn has_queue(&self, origin: Instance, lacks: u64) -> bool {
        self.cursors.get(&origin).filter(|it| !it.unsent.is_empty()).is_some_and(|cursor| {
            let is_fetching =
                cursor.first_requested().is_some() && self.fetch_window.capacity() == 0;
            !is_fetching || lacks > INITIAL_WINDOW
        })
    }

    /// Whether messages of this origin wait to be sent to the neighbor.
    pub(super) fn has_unsent(&self, origin: Instance) -> bool {
        self.cursors.get(&origin).is_some_and(|cursor| !cursor.unsent.is_empty())
    }

    /// The sequence number up to which the neighbor needs no message of an origin.
    pub(super) fn acknowledged(&self, routes: &Routes, origin: Instance) -> u64 {
        if is_origin(routes, self.node, origin) {
            return u64::MAX;
        }
        let parked = || self.parked.get(&origin).map_or(0, |parked| parked.received);
        self.cursors.get(&origin).map_or_else(parked, |cursor| cursor.received)
    }

    /// Whether the neighbor itself waits for a consumer or for another node.
    pub(super) fn is_held_back(&self, origin: Instance) -> bool {
        self.cursors.get(&origin).is_some_and(|cursor| cursor.waits_for.is_some())
    }

    /// The node that slows an origin's messages on this link: the neighbor, or one that it waits for.
    pub(super) fn bottleneck(&self, origin: Instance) -> NodeId {
        self.cursors.get(&origin).and_then(|cursor| cursor.waits_for).unwrap_or(self.node)
    }

    /// Whether the neighbor's progress with an origin matters even if none of its messages is pinned:
    /// messages wait for it, its credit is used up, or it is skipped and must learn what it lacks.
    pub(super) fn needs_poll(&self, routes: &Routes, origin: Instance, received: u64) -> bool {
        let cursor = self.cursors.get(&origin);
        cursor.is_some_and(|cursor| !cursor.unsent.is_empty() || cursor.waits_for.is_some())
            || (self.meter.is_skipped && self.acknowledged(routes, origin) < received)
    }

    /// Whether messages of an origin are on their way to the neighbor, for all that this node knows.
    pub(super) fn has_in_flight(&self, cx: &Env<'_>, origin: Instance) -> bool {
        self.cursors.get(&origin).is_some_and(|cursor| !cursor.sent.is_empty())
            && self.meter.has_in_flight(cx.now, &cx.config.broadcast)
    }
}
