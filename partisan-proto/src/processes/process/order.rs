//! Signals to processes of peers, in order with the messages of a lane.
//!
//! ```text
//! sender                                      receiver
//! | Series, Monitor, Exit, .. ------------->   on the lane
//! | <----------------------------- Handled     from time to time
//!
//! | Repeat, Exit, .. Settle --------------->   on the membership channel, while the lane is closed
//! | <----------------------------- Settled
//!
//! | Series, Repeat, Exit, .. -------------->   on the new lane, if it opens before that answer
//! ```
//!
//! A signal must take effect after the messages that its process sent before, and before those that it
//! sends afterwards. So it travels with them. A lane can close while the session goes on. So this node
//! keeps each signal until the peer has handled it. If the lane closes first, the signal makes a detour
//! over the membership channel, and so do those that follow before the lane is open again. Messages wait
//! for no answer. So the new lane also carries the signals that may still be on their detour, before any
//! message.
//!
//! The peer handles each signal once: each is one of a series, and the peer counts how many of a series it
//! has handled.
//!
//! Peers without [`FEATURE_ORDER`](crate::wire::FEATURE_ORDER) get all signals on the membership channel.

use alloc::boxed::Box;
use alloc::collections::VecDeque;
use core::hash::{Hash, Hasher};

use super::{Processes, send};
use crate::interface::{Context, Lane, Step, Transport};
use crate::types::ordered::OrderedMap;
use crate::types::{ConnectionId, Instance, NodeId};
use crate::wire::{Frame, ProcessMessage};

/// The receiver confirms this many signals at a time.
const CONFIRM_EVERY: u64 = 32;

/// The signals that travel between this node and its peers, on lanes.
#[derive(Debug, Default, Hash)]
pub(super) struct SignalOrder {
    /// The series that this node sends. Each connection to a peer has its own.
    sent: OrderedMap<(NodeId, ConnectionId), Series>,
    /// The signals to each peer that were sent on the membership channel, until the peer has handled them.
    detours: OrderedMap<NodeId, Detour>,
    /// The series that arrives on each connection, and how many of its signals have arrived there.
    received: OrderedMap<(NodeId, ConnectionId), (u64, u64)>,
    /// How many signals of each series this node has handled.
    handled: OrderedMap<(NodeId, u64), u64>,
    /// No peer repeats a signal of a series before this one.
    oldest: OrderedMap<NodeId, u64>,
    /// The series of the next signal from a peer, and its place there, if the peer has named them. The
    /// connection is `None` for the membership channel.
    named: OrderedMap<(NodeId, Option<ConnectionId>), (u64, u64)>,
    /// The last number that was given to a series or to a `Settle`.
    last: u64,
}

#[derive(Debug)]
struct Series {
    number: u64,
    /// How many signals the peer has confirmed.
    confirmed: u64,
    unconfirmed: VecDeque<ProcessMessage>,
}

/// The signals that were sent to a peer on the membership channel.
#[derive(Debug)]
struct Detour {
    /// The series of the signals that were sent on no lane before, and their number.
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
        (self.number, self.confirmed, self.unconfirmed.len()).hash(state);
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
        let series = Series { number, confirmed: 0, unconfirmed: VecDeque::new() };
        self.sent.insert((node, lane), series);
    }

    /// Notes that a peer begins a series on a connection.
    fn expect_series(&mut self, node: NodeId, connection: ConnectionId, number: u64, oldest: u64) {
        let before = self.received.insert((node, connection), (number, 0));
        let known = self.oldest.entry(node).or_default();
        *known = oldest.max(*known);
        let Self { received, handled, .. } = self;
        // An older connection may still bring signals that were repeated meanwhile.
        let arrives =
            |series| received.iter().any(|((other, _), (of, _))| *other == node && *of == series);
        handled.retain(|(other, series), _| {
            let replaced = before.is_some_and(|(old, _)| old == *series);
            *other != node || arrives(*series) || (*series >= oldest && !replaced)
        });
    }

    /// Forgets a peer whose session ended.
    pub(super) fn forget(&mut self, node: NodeId) {
        self.sent.retain(|(other, _), _| *other != node);
        self.received.retain(|(other, _), _| *other != node);
        self.handled.retain(|(other, _), _| *other != node);
        self.named.retain(|(other, _), _| *other != node);
        self.detours.remove(&node);
        self.oldest.remove(&node);
    }

    /// Notes that this node handles the signal at this place of a series. Returns `false` if it did so
    /// before.
    fn begin(&mut self, node: NodeId, series: u64, place: u64) -> bool {
        let handled = self.handled.entry((node, series)).or_default();
        let new = place > *handled;
        *handled = place.max(*handled);
        new
    }

    /// Whether this node has not handled the next signal from a peer yet, if the peer has named its place.
    fn is_named_new(&mut self, node: NodeId, lane: Option<ConnectionId>) -> Option<bool> {
        let (series, place) = self.named.remove(&(node, lane))?;
        // The peer knows that older ones are handled. They may come late, on a slow lane.
        let is_old = self.oldest.get(&node).is_some_and(|oldest| series < *oldest);
        Some(!is_old && self.begin(node, series, place))
    }

    /// Whether to handle the next signal of a peer on the membership channel.
    pub(super) fn is_new(&mut self, node: NodeId) -> bool {
        self.is_named_new(node, None).unwrap_or(true)
    }
}

impl Processes {
    /// Sends a signal to a peer, in order with the messages of this lane. Returns whether there is a
    /// session with the peer, or the signal waits for one.
    pub(crate) fn signal(
        &mut self,
        cx: &mut Context<'_>,
        node: NodeId,
        Lane { channel, key }: Lane,
        message: ProcessMessage,
    ) -> bool {
        // All other signals concern a monitor or a link, which has a session or waits for one.
        let opens_session = matches!(
            message,
            ProcessMessage::Monitor { .. }
                | ProcessMessage::Link { .. }
                | ProcessMessage::Exit { .. }
        );
        if cx.routes.awaits_session(node) && (opens_session || cx.routes.is_paused(node)) {
            cx.on_demand(Step::Signal(node, Lane { channel, key }, message));
            return true;
        }
        if !cx.routes.orders_signals(node) {
            return send(cx, node, message);
        }
        // Messages without a key have no order if there are several lanes. Signals always have one, since
        // they take the same lane.
        let Some(lane) = cx.routes.keyed_lane(node, channel, key.unwrap_or(0)) else {
            let settle = self.order.next();
            return self.send_around(cx, node, (None, message), settle)
                && send(cx, node, ProcessMessage::Settle { number: settle });
        };
        if !self.order.sent.contains_key(&(node, lane)) {
            self.order.begin_series(cx, node, lane);
        }
        if let Some(series) = self.order.sent.get_mut(&(node, lane)) {
            series.unconfirmed.push_back(message.clone());
        }
        cx.send_on(lane, Frame::Signal(Box::new(message)));
        true
    }

    /// Sends a signal on the membership channel, since its lane is closed. `sent` is its series and its
    /// place there, if it was sent before. The caller sends the [`ProcessMessage::Settle`] with this
    /// number. Returns whether there is a session with the peer.
    fn send_around(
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
        let (series, place) = sent.unwrap_or_else(|| {
            detour.series.1 += 1;
            detour.series
        });
        detour.signals.push_back(Detoured { settle, series, place, message: message.clone() });
        send(cx, node, ProcessMessage::Repeat { series, place }) && send(cx, node, message)
    }

    /// A lane to a peer has opened. Messages may follow at once, so the signals that may still be on their
    /// detour go first.
    pub(super) fn lane_opened(&mut self, cx: &mut Context<'_>, node: NodeId) {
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

    /// Repeats the signals that may have been lost with a connection.
    pub(super) fn repeat_signals(
        &mut self,
        cx: &mut Context<'_>,
        node: NodeId,
        connection: ConnectionId,
    ) {
        self.order.received.remove(&(node, connection));
        self.order.named.remove(&(node, Some(connection)));
        let Some(lost) = self.order.sent.remove(&(node, connection)) else { return };
        if lost.unconfirmed.is_empty() {
            return;
        }
        let settle = self.order.next();
        for (place, message) in (lost.confirmed + 1..).zip(lost.unconfirmed) {
            self.send_around(cx, node, (Some((lost.number, place)), message), settle);
        }
        send(cx, node, ProcessMessage::Settle { number: settle });
        // The lane that replaces this one may be open already.
        self.lane_opened(cx, node);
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
                self.order.named.insert((node, Some(connection)), (series, place));
                return;
            }
            _ => {}
        }
        if let Some(is_new) = self.order.is_named_new(node, Some(connection)) {
            if !is_new {
                return;
            }
        } else if let Some((series, place)) = self.order.received.get_mut(&(node, connection)) {
            *place += 1;
            let series = *series;
            let place = *place;
            if place % CONFIRM_EVERY == 0 {
                send(cx, node, ProcessMessage::Handled { series, place });
            }
            if !self.order.begin(node, series, place) {
                return;
            }
        }
        self.handle(cx, transport, from, message);
    }

    /// Handles the messages that keep signals in order.
    pub(super) fn receive_about_order(
        &mut self,
        cx: &mut Context<'_>,
        node: NodeId,
        message: &ProcessMessage,
    ) {
        match *message {
            ProcessMessage::Repeat { series, place } => {
                self.order.named.insert((node, None), (series, place));
            }
            ProcessMessage::Handled { series, place } => {
                let mut sent = self.order.sent.iter_mut();
                let found = sent.find(|((to, _), sent)| *to == node && sent.number == series);
                if let Some((_, sent)) = found {
                    let confirmed = place.saturating_sub(sent.confirmed) as usize;
                    let confirmed = confirmed.min(sent.unconfirmed.len());
                    sent.unconfirmed.drain(..confirmed);
                    sent.confirmed += confirmed as u64;
                }
            }
            ProcessMessage::Settle { number } => {
                send(cx, node, ProcessMessage::Settled { number });
            }
            ProcessMessage::Settled { number } => {
                let Some(detour) = self.order.detours.get_mut(&node) else { return };
                detour.signals.retain(|signal| signal.settle > number);
                if detour.signals.is_empty() {
                    self.order.detours.remove(&node);
                }
            }
            _ => {}
        }
    }
}
