//! Delivers signals to remote processes exactly once, in FIFO order with the messages of a lane.
//!
//! ```text
//! sender                                      receiver
//! | Series, Monitor, Exit, .. ------------->   on the lane
//! | <----------------------------- Handled     from time to time
//!
//! | Repeat, Exit, .. Settle --------------->   on the membership channel, while the lane is closed
//! | <----------------------------- Settled
//!
//! | Series, Repeat, Exit, .. -------------->   on the new lane, if it opens before `Settled`
//! ```
//!
//! A signal must take effect after the messages that its process sent before it, and before those
//! that it sends afterwards, so it travels on the same lane. A lane can close while the session
//! stays open, so the sender keeps each signal until the peer acknowledges it. If the lane closes
//! first, the signal is retransmitted on the membership channel (a *detour*), as are later signals
//! until the lane reopens. Messages do not wait for the detour to be acknowledged, so the new lane
//! first repeats the signals that may still be on it.
//!
//! The receiver drops duplicates. Each signal has a sequence number (its *place*) within a
//! *series*, and the receiver tracks the highest number that it has handled in each series.

use alloc::boxed::Box;
use alloc::collections::VecDeque;
use core::hash::{Hash, Hasher};

use super::{Processes, Registry, send};
use crate::interface::{Context, Lane, Step, Transport};
use crate::types::ordered::{OrderedMap, OrderedSet};
use crate::types::{ConnectionId, Instance, NodeId};
use crate::wire::{Frame, ProcessMessage};

/// The receiver sends one cumulative acknowledgment for this many signals.
const ACK_EVERY: u64 = 32;
/// A series keeps the capacity for this many signals once the peer has caught up.
const MAX_IDLE_CAPACITY: usize = 8_192;

/// A series with this many unacknowledged signals has a backlog: the peer has not read its newer half.
const BACKLOG: usize = 1_024;

/// The sequencing and retransmission state of the signals exchanged with peers.
#[derive(Debug, Default, Hash)]
pub(super) struct SignalOrder {
    /// The series that this node sends. Each connection to a peer has its own.
    sent: OrderedMap<(NodeId, ConnectionId), Series>,
    /// The signals to each peer that were sent on the membership channel, until the peer has
    /// handled them.
    detours: OrderedMap<NodeId, Detour>,
    /// The series that arrives on each connection, and how many of its signals have arrived there.
    received: OrderedMap<(NodeId, ConnectionId), (u64, u64)>,
    /// How many signals of each series this node has handled.
    handled: OrderedMap<(NodeId, u64), u64>,
    /// For each peer, the oldest series from which it may still retransmit a signal.
    oldest: OrderedMap<NodeId, u64>,
    /// The series and sequence number of a peer's next signal, if a `Repeat` has announced them.
    /// The connection is `None` for the membership channel.
    announced: OrderedMap<(NodeId, Option<ConnectionId>), (u64, u64)>,
    /// The peers for which calls, casts or signals are queued until a lane opens.
    queued_for: OrderedSet<NodeId>,
    /// The last number that was given to a series or to a `Settle`.
    last: u64,
}

#[derive(Debug)]
struct Series {
    number: u64,
    /// How many signals the peer has acknowledged.
    acked: u64,
    unacked: VecDeque<ProcessMessage>,
}

/// The signals that were sent to a peer on the membership channel.
#[derive(Debug)]
struct Detour {
    /// The series for signals that were never sent on a lane, and its last sequence number.
    series: (u64, u64),
    signals: VecDeque<Detoured>,
}

#[derive(Debug)]
struct Detoured {
    /// The number of the [`ProcessMessage::Settle`] that follows the signal.
    settle: u64,
    series: u64,
    place: u64,
    message: ProcessMessage,
}

impl Hash for Detour {
    fn hash<H: Hasher>(&self, state: &mut H) {
        let last = self.signals.back().map(|last| (last.settle, last.series, last.place));
        (self.series, self.signals.len(), last).hash(state);
    }
}

impl Hash for Series {
    fn hash<H: Hasher>(&self, state: &mut H) {
        (self.number, self.acked, self.unacked.len()).hash(state);
    }
}

impl SignalOrder {
    fn next(&mut self) -> u64 {
        self.last += 1;
        self.last
    }

    /// Begins a series on a lane. The signals that may still be on their detour come first.
    fn begin_series(&mut self, cx: &mut Context<'_>, node: NodeId, lane: ConnectionId) {
        let number = self.next();
        let detour = self.detours.get(&node);
        let repeated = || detour.into_iter().flat_map(|detour| &detour.signals);

        // Tell the peer the oldest series that may still be retransmitted, so that it can drop the
        // state of older ones.
        let others = self.sent.iter().filter(|((other, _), _)| *other == node);
        let numbers = others.map(|(_, series)| series.number);
        let numbers = numbers.chain(detour.map(|detour| detour.series.0));
        let oldest = numbers.chain(repeated().map(|signal| signal.series)).min();
        let begin = ProcessMessage::Series { number, oldest: oldest.unwrap_or(number) };
        cx.send_on(lane, Frame::Signal(Box::new(begin)));

        for Detoured { series, place, message, .. } in repeated() {
            let repeat = ProcessMessage::Repeat { series: *series, place: *place };
            cx.send_on(lane, Frame::Signal(Box::new(repeat)));
            cx.send_on(lane, Frame::Signal(Box::new(message.clone())));
        }

        let series = Series { number, acked: 0, unacked: VecDeque::new() };
        self.sent.insert((node, lane), series);
    }

    /// Records that a peer begins a series on a connection, and drops the state of obsolete series.
    fn expect_series(&mut self, node: NodeId, connection: ConnectionId, number: u64, oldest: u64) {
        let before = self.received.insert((node, connection), (number, 0));
        let known = self.oldest.entry(node).or_default();
        *known = oldest.max(*known);

        let Self { received, handled, .. } = self;
        // Keep a series while its connection is open, because that connection may still deliver
        // originals of signals that were retransmitted.
        let arrives =
            |series| received.iter().any(|((other, _), (of, _))| *other == node && *of == series);
        handled.retain(|(other, series), _| {
            let replaced = before.is_some_and(|(old, _)| old == *series);
            *other != node || arrives(*series) || (*series >= oldest && !replaced)
        });
    }

    /// Removes the state of a peer whose session has closed.
    pub(super) fn forget(&mut self, node: NodeId) {
        self.sent.retain(|(other, _), _| *other != node);
        self.received.retain(|(other, _), _| *other != node);
        self.handled.retain(|(other, _), _| *other != node);
        self.announced.retain(|(other, _), _| *other != node);
        self.detours.remove(&node);
        self.oldest.remove(&node);
    }

    /// Records that this node handles the signal with this sequence number. Returns `false` if it
    /// is a duplicate.
    fn begin(&mut self, node: NodeId, series: u64, place: u64) -> bool {
        let handled = self.handled.entry((node, series)).or_default();
        let new = place > *handled;
        *handled = place.max(*handled);
        new
    }

    /// Whether a peer's next signal is new rather than a duplicate. `None` if no `Repeat` has
    /// announced it.
    fn record_announced(&mut self, node: NodeId, lane: Option<ConnectionId>) -> Option<bool> {
        let (series, place) = self.announced.remove(&(node, lane))?;
        // Signals of older series are already handled, but their copies may arrive late on a slow
        // lane.
        let is_old = self.oldest.get(&node).is_some_and(|oldest| series < *oldest);
        Some(!is_old && self.begin(node, series, place))
    }

    /// Whether a peer's next signal on the membership channel is new rather than a duplicate.
    pub(super) fn record_signal(&mut self, node: NodeId) -> bool {
        self.record_announced(node, None).unwrap_or(true)
    }

    /// Whether a signal waits for a session, for a member to connect, or behind others for its lane.
    pub(super) fn must_wait(
        &self,
        cx: &Context<'_>,
        registry: &Registry,
        node: NodeId,
        lane: Lane,
        message: &ProcessMessage,
    ) -> bool {
        if cx.routes.awaits_session(node) {
            // Only these signals open a session. All others concern an existing monitor or link,
            // which already has a session or is waiting for one.
            let opens_session = matches!(
                message,
                ProcessMessage::Monitor { .. }
                    | ProcessMessage::Link { .. }
                    | ProcessMessage::Exit { .. }
            );
            return opens_session || cx.routes.is_paused(node);
        }

        // The library's signals never wait here, because its services choose another node or retry.
        let is_of_library = || match message {
            ProcessMessage::Monitor { monitor, .. } | ProcessMessage::Demonitor { monitor } => {
                registry.is_of_library(monitor.owner)
            }
            ProcessMessage::Link { from, .. }
            | ProcessMessage::Unlink { from, .. }
            | ProcessMessage::Exit { from, .. } => registry.is_of_library(from.serial),
            _ => false,
        };
        (cx.routes.is_connecting(node) || self.is_behind_queue(cx, node, lane.of_signals()))
            && !is_of_library()
    }

    /// Whether an equal signal still waits in the backlog of a lane. A peer that does not read then cannot make this
    /// node queue ever more copies.
    pub(super) fn is_in_backlog(
        &self,
        cx: &Context<'_>,
        node: NodeId,
        lane: Lane,
        message: &ProcessMessage,
    ) -> bool {
        let connection = cx.routes.keyed_lane(node, lane.channel, lane.key.unwrap_or(0));
        let series = connection.and_then(|connection| self.sent.get(&(node, connection)));
        series.is_some_and(|Series { unacked, .. }| {
            unacked.len() >= BACKLOG
                && unacked.iter().rev().take(BACKLOG / 2).any(|it| it == message)
        })
    }

    /// Whether a detour around this lane could overtake what is queued for it.
    pub(super) fn is_behind_queue(&self, cx: &Context<'_>, node: NodeId, lane: Lane) -> bool {
        self.queued_for.contains(&node) && cx.routes.awaits_lane(node, lane)
    }
}

impl Processes {
    /// Sends a signal to a peer, in order with the messages of this lane. Drops it if there is no
    /// session, and it may not wait for one.
    pub(crate) fn signal(
        &mut self,
        cx: &mut Context<'_>,
        node: NodeId,
        lane: Lane,
        message: ProcessMessage,
    ) {
        if self.order.must_wait(cx, &self.registry, node, lane, &message) {
            return cx.on_demand(Step::Signal(node, lane, message));
        }
        if !cx.routes.has_session(node) {
            return;
        }

        // Messages without an ordering key are unordered across lanes. Signals must stay ordered,
        // so they default to key 0.
        let Some(lane) = cx.routes.keyed_lane(node, lane.channel, lane.key.unwrap_or(0)) else {
            // The lane is not open, so the signal takes the detour over the membership channel.
            let settle = self.order.next();
            if self.send_detour(cx, node, (None, message), settle) {
                send(cx, node, ProcessMessage::Settle { number: settle });
            }
            return;
        };

        // Keep a copy until the peer acknowledges it, because the lane may close.
        if !self.order.sent.contains_key(&(node, lane)) {
            self.order.begin_series(cx, node, lane);
        }
        if let Some(series) = self.order.sent.get_mut(&(node, lane)) {
            series.unacked.push_back(message.clone());
        }
        cx.send_on(lane, Frame::Signal(Box::new(message)));
    }

    /// Records whether calls, casts or signals for a peer are queued until a lane opens.
    pub(crate) fn set_has_queue(&mut self, node: NodeId, has_queue: bool) {
        match has_queue {
            true => self.order.queued_for.insert(node),
            false => self.order.queued_for.remove(&node),
        };
    }

    /// Sends a signal on the membership channel, because its lane is closed. For a retransmission,
    /// `sent` is its series and sequence number. The caller must then send a
    /// [`ProcessMessage::Settle`] with the number `settle`. Returns whether there is a session with
    /// the peer.
    fn send_detour(
        &mut self,
        cx: &mut Context<'_>,
        node: NodeId,
        (sent, message): (Option<(u64, u64)>, ProcessMessage),
        settle: u64,
    ) -> bool {
        if cx.routes.control_connection(node).is_none() {
            return false;
        }

        if !self.order.detours.contains_key(&node) {
            let series = (self.order.next(), 0);
            self.order.detours.insert(node, Detour { series, signals: VecDeque::new() });
        }
        let Some(detour) = self.order.detours.get_mut(&node) else { return false };

        // A retransmission keeps its number. A new signal takes the next one of the detour's
        // series.
        let (series, place) = sent.unwrap_or_else(|| {
            let (_, last_place) = &mut detour.series;
            *last_place += 1;
            detour.series
        });
        detour.signals.push_back(Detoured { settle, series, place, message: message.clone() });
        send(cx, node, ProcessMessage::Repeat { series, place }) && send(cx, node, message)
    }

    /// Handles a newly opened lane to a peer. Messages may follow immediately, so it first repeats
    /// the signals that may still be on their detour.
    pub(super) fn on_lane_opened(&mut self, cx: &mut Context<'_>, node: NodeId) {
        if !self.order.detours.contains_key(&node) {
            return;
        }
        let Some(routes) = cx.routes.session(node).cloned() else { return };
        for lane in routes.connections().filter(|lane| *lane != routes.anchor) {
            if !self.order.sent.contains_key(&(node, lane)) {
                self.order.begin_series(cx, node, lane);
            }
        }
    }

    /// Retransmits the unacknowledged signals of a connection that has closed.
    pub(super) fn retransmit_signals(
        &mut self,
        cx: &mut Context<'_>,
        node: NodeId,
        connection: ConnectionId,
    ) {
        self.order.received.remove(&(node, connection));
        self.order.announced.remove(&(node, Some(connection)));
        let Some(lost) = self.order.sent.remove(&(node, connection)) else { return };
        if lost.unacked.is_empty() {
            return;
        }
        let settle = self.order.next();
        for (place, message) in (lost.acked + 1..).zip(lost.unacked) {
            self.send_detour(cx, node, (Some((lost.number, place)), message), settle);
        }
        send(cx, node, ProcessMessage::Settle { number: settle });
        // The lane that replaces this one may be open already.
        self.on_lane_opened(cx, node);
    }

    /// Handles a signal that arrived on a lane.
    pub(crate) fn receive_in_order(
        &mut self,
        cx: &mut Context<'_>,
        transport: &mut impl Transport,
        (from, connection): (Instance, ConnectionId),
        message: ProcessMessage,
    ) {
        let node = from.node;
        match message {
            ProcessMessage::Series { number, oldest } => {
                return self.order.expect_series(node, connection, number, oldest);
            }
            ProcessMessage::Repeat { series, place } => {
                self.order.announced.insert((node, Some(connection)), (series, place));
                return;
            }
            _ => {}
        }

        // Drop duplicates. A retransmitted signal was numbered by the preceding `Repeat`; any other
        // signal takes the next sequence number of the connection's series.
        if let Some(is_new) = self.order.record_announced(node, Some(connection)) {
            if !is_new {
                return;
            }
        } else if let Some((series, place)) = self.order.received.get_mut(&(node, connection)) {
            *place += 1;
            let series = *series;
            let place = *place;
            if place % ACK_EVERY == 0 {
                send(cx, node, ProcessMessage::Handled { series, place });
            }
            if !self.order.begin(node, series, place) {
                return;
            }
        }

        self.handle_or_hold(cx, transport, from, message);
    }

    /// Handles the control messages of the signal ordering protocol.
    pub(super) fn on_ordering_message(
        &mut self,
        cx: &mut Context<'_>,
        node: NodeId,
        message: &ProcessMessage,
    ) {
        match *message {
            ProcessMessage::Repeat { series, place } => {
                self.order.announced.insert((node, None), (series, place));
            }
            // A cumulative acknowledgment: drop the signals up to this sequence number.
            ProcessMessage::Handled { series, place } => {
                let [first, last] = [0, u64::MAX].map(|id| (node, ConnectionId::from_u64(id)));
                let mut lanes = self.order.sent.range_mut(first..=last);
                let found = lanes.find(|(_, sent)| sent.number == series);
                if let Some((_, sent)) = found {
                    let acked = place.saturating_sub(sent.acked).min(sent.unacked.len() as u64);
                    sent.unacked.drain(..acked as usize);
                    sent.acked += acked;
                    if sent.unacked.len() < ACK_EVERY as usize {
                        sent.unacked.shrink_to(MAX_IDLE_CAPACITY);
                    }
                }
            }

            ProcessMessage::Settle { number } => {
                send(cx, node, ProcessMessage::Settled { number });
            }
            ProcessMessage::Settled { number } => {
                let Some(detour) = self.order.detours.get_mut(&node) else { return };
                let settled = detour.signals.partition_point(|signal| signal.settle <= number);
                detour.signals.drain(..settled);
                if detour.signals.is_empty() {
                    self.order.detours.remove(&node);
                }
            }
            _ => {}
        }
    }
}
