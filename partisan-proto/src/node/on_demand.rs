//! Queues traffic while a [session on demand](crate::config::OnDemandConfig) opens, and reports
//! which sessions are in use.
//!
//! Messages, signals and calls for one node share one FIFO queue. The node flushes that queue in
//! the same step in which it opens the session to other senders, so nothing can overtake it.
//! `connecting.rs` uses the same queue for the overlay's own sessions and lanes.

mod connecting;
mod detached;
mod unresolved;

use alloc::collections::VecDeque;
use alloc::vec::Vec;
use core::hash::{Hash, Hasher};

use bytes::Bytes;

use self::detached::Overdrafts;
use super::Node;
use super::optional::{Optional, OptionalComponents};
use super::parts::Parts;
use crate::connections::{Need, Users};
use crate::interface::declaration::{is_between_servers, is_publication};
use crate::interface::{
    Action, Answer, Broadcast, Change, Context, Lane, Notification, ReachNews, Routes, Send,
    SendReliable, Signal, Step, Timer,
};
use crate::processes::Losses;
use crate::processes::envelope::as_cast;
use crate::processes::host::Sender;
use crate::types::ordered::OrderedMap;
use crate::types::{
    ChannelId, CloseReason, CommandError, Duration, Instance, Instant, LossCause, NodeId,
    ProcessId, ReachError, Serial, Ticket, TimerId, read_whole, write_whole,
};
use crate::wire::{ADDRESS_HANDLER_ID, AddressAnnouncement, ProcessMessage};

/// The maximum bytes queued for one node. Further messages fail with `QueueFull`.
const MAX_BYTES_PER_NODE: usize = 256 << 10;
/// The maximum bytes queued for all nodes together.
const MAX_TOTAL_BYTES: usize = 16 << 20;
/// The overhead that each entry counts in addition to its payload.
const ENTRY_BYTES: usize = 64;
/// How often the node retries the sessions that leases and acknowledged messages need.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// The traffic that is waiting for sessions to open.
#[derive(Debug, Default)]
pub(super) struct Waiting {
    /// The queue of each node, and its bytes.
    queues: OrderedMap<NodeId, (VecDeque<Entry>, usize)>,
    bytes: usize,
    /// The bytes of [`Entry::Cast`] in each queue. They have a bound of their own.
    cast_bytes: OrderedMap<NodeId, usize>,
    /// Causal messages, each with the time of its command. They share one queue, because each
    /// depends on the earlier ones and cannot be stamped until its receiver's incarnation is known.
    /// So one receiver without a session blocks all later messages.
    causal: VecDeque<(Instant, Ticket, SendReliable)>,
    overdrafts: Overdrafts,
}

#[derive(Debug)]
enum Entry {
    Message(Send),
    /// A message to a member that is about to connect, or one that has passed backpressure.
    Cast(Send, Sender),
    Signal(Lane, ProcessMessage),
    /// A placeholder for the request or reply that the call table has parked under this number.
    Call(u64, Option<Lane>),
    /// The same for the call table of a driver: see [`Node::hold_place`].
    Place(Ticket, Option<Lane>),
    /// How many messages newer ones have replaced. They are lost unless the channel is monotonic.
    Superseded(ChannelId, u64),
}

impl Node {
    /// Whether the application's casts wait for a session that is being opened, or its publications
    /// for the reply of a relayed node. A graceful shutdown counts them as work in flight, because
    /// their senders have not waited.
    #[doc(hidden)]
    #[must_use]
    pub fn has_waiting_casts(&self) -> bool {
        self.optional.has_waiting_casts(&self.routes)
    }

    /// Holds a place among the messages and signals that wait for `peer`, for a driver that has
    /// parked a call for `lane` in its own table. When the wait ends, a reply with `ticket` marks
    /// that place in the actions. Returns `false` if the call need not wait.
    #[doc(hidden)]
    pub fn hold_place(&mut self, peer: NodeId, lane: Option<Lane>, ticket: Ticket) -> bool {
        let place = Entry::Place(ticket, lane);
        let must_wait = self.routes.is_paused(peer) || place.awaits_lane(&self.routes, peer);
        let Some(parts) = self.optional.get_mut().filter(|_| must_wait) else { return false };
        parts.waiting.push(peer, place);
        parts.processes.set_has_queue(peer, true);
        true
    }
}

impl Waiting {
    pub(super) fn has_room(&self, node: NodeId) -> bool {
        self.queues.get(&node).is_none_or(|(_, bytes)| *bytes < MAX_BYTES_PER_NODE)
    }

    fn is_full(&self, node: NodeId) -> bool {
        !self.has_room(node) || self.bytes >= MAX_TOTAL_BYTES
    }

    fn has_room_for_cast(&self, node: NodeId) -> bool {
        self.cast_bytes.get(&node).is_none_or(|bytes| *bytes < MAX_BYTES_PER_NODE)
            && self.cast_bytes.values().sum::<usize>() < MAX_TOTAL_BYTES
    }

    /// Whether messages wait for a member or a lane.
    pub(super) fn has_casts(&self) -> bool {
        !self.cast_bytes.is_empty()
    }

    pub(super) fn fingerprint(&self, hasher: &mut impl Hasher) {
        self.queues.iter().for_each(|(node, (_, bytes))| (node, bytes).hash(hasher));
        self.cast_bytes.iter().for_each(|load| load.hash(hasher));
        self.overdrafts.fingerprint(hasher);
        self.causal.iter().for_each(|(_, ticket, _)| ticket.hash(hasher));
    }

    fn push(&mut self, node: NodeId, entry: Entry) {
        let size = match &entry {
            Entry::Message(send) => ENTRY_BYTES + send.payload.len(),
            Entry::Cast(send, _) => {
                *self.cast_bytes.entry(node).or_default() += ENTRY_BYTES + send.payload.len();
                0
            }
            Entry::Signal(..) | Entry::Call(..) => ENTRY_BYTES,
            // The driver's call table bounds these.
            Entry::Place(..) => 0,
            // There is at most one for each channel.
            Entry::Superseded(..) => 0,
        };
        let (queue, bytes) = self.queues.entry(node).or_default();
        queue.push_back(entry);
        *bytes += size;
        self.bytes += size;
    }

    fn take(&mut self, node: NodeId) -> VecDeque<Entry> {
        let (queue, bytes) = self.queues.remove(&node).unwrap_or_default();
        self.bytes -= bytes;
        self.cast_bytes.remove(&node);
        queue
    }

    /// The links whose signals are queued for a node.
    fn links(&self, node: NodeId) -> Vec<(Serial, ProcessId)> {
        let entries = self.queues.get(&node).into_iter().flat_map(|(queue, _)| queue);
        let links = entries.filter_map(|entry| match entry {
            Entry::Signal(_, ProcessMessage::Link { from, to }) => {
                Some((from.serial, ProcessId { node, birth: to.birth, serial: to.serial }))
            }
            _ => None,
        });
        links.collect()
    }

    /// Drops the signals of the monitors and links that have ended with a session.
    fn drop_signals(&mut self, node: NodeId) {
        if let Some((queue, _)) = self.queues.get_mut(&node) {
            queue.retain(|entry| match entry {
                Entry::Signal(_, signal) => {
                    matches!(signal, ProcessMessage::Exit { linked: false, .. })
                }
                _ => true,
            });
        }
    }
}

impl Optional {
    pub(super) fn has_waiting_casts(&self, routes: &Routes) -> bool {
        let is_cast = |entry: &Entry| match entry {
            Entry::Message(Send { destination, payload, .. })
            | Entry::Cast(Send { destination, payload, .. }, _) => {
                as_cast(payload).is_some() && !is_between_servers(destination, payload)
            }
            _ => false,
        };
        let Some(parts) = self.get() else { return false };
        let mut queues = parts.waiting.queues.iter();
        queues.any(|(node, (queue, _))| routes.awaits_session(*node) && queue.iter().any(is_cast))
            || parts.departure.publisher.is_some_and(|server| parts.processes.is_alive(server))
    }

    /// Counts what is waiting for a session on demand or a lane, and the call frames and monotonic values
    /// under backpressure. A member that has not connected may be dead, so the signals for it do not count.
    pub(super) fn unsent(&self, routes: &Routes) -> usize {
        self.get().map_or(0, |OptionalComponents { waiting, calls, deliveries, .. }| {
            let queues = waiting.queues.iter().filter(|(node, _)| !routes.is_connecting(**node));
            queues.map(|(_, (queue, _))| queue.len().max(1)).sum::<usize>()
                + waiting.cast_bytes.len()
                + calls.table.unsent_frames()
                + usize::from(deliveries.has_unsent_values())
        })
    }
}

impl Users for Optional {
    /// Whether a component needs the session with this node.
    fn need(&self, node: NodeId) -> bool {
        self.get().is_some_and(
            |OptionalComponents { processes, calls, deliveries, waiting, .. }| {
                processes.needs_session(node)
                    || deliveries.needs_session(node)
                    || waiting.queues.contains_key(&node)
                    || calls.table.has_calls_with(node)
            },
        )
    }

    fn is_voter(&self, node: NodeId) -> bool {
        self.get().is_some_and(|parts| parts.processes.voters().contains(&node))
    }
}

impl Parts<'_> {
    /// Handles a change that concerns sessions on demand.
    pub(super) fn on_demand(&mut self, cx: &mut Context<'_>, step: &Step) {
        let Self { transport, broadcast, optional, .. } = self;
        match step {
            Step::SessionRequested { connection, is_for_leases, can_relay } => {
                transport.connections.on_demand_request(
                    cx,
                    *optional,
                    *connection,
                    *is_for_leases,
                    *can_relay,
                );
            }
            Step::Up(peer) => {
                transport.connections.fallbacks.on_session(cx, peer.instance.node);
                let Some(parts) = optional.get_mut() else { return };
                parts.processes.on_sessions_changed(cx);
                parts.with_deliveries(transport, |it, via| it.on_change(cx, via, &peer.up()));
            }
            Step::Down(peer, reason) => {
                let down = peer.down(reason.unwrap_or(CloseReason::NotWanted));
                broadcast.on_change(cx, &down);
                let Some(parts) = optional.get_mut() else { return };

                // With a reason, the session was lost. Without one, it was idle and closed by
                // agreement, so no message was lost.
                if reason.is_some() {
                    parts.on_change(cx, transport, &down);
                    parts.processes.notify_possible_loss(cx, peer.instance.node);
                    if *reason != Some(CloseReason::NotWanted) {
                        let news = ReachNews::Unreachable(peer.instance.node);
                        parts.processes.notify_services(cx, news);
                    }
                } else {
                    parts.processes.on_idle_end(cx, transport, peer.instance.node);
                    parts.change_calls(cx, transport.connections, &down);
                    parts.with_deliveries(transport, |it, via| it.on_change(cx, via, &down));
                }
            }
            Step::Dropped(node) => self.on_dropped(cx, *node),
            Step::Silent(node) => self.on_silent(cx, *node),
            // The session stays open, so only the users of the overlay see a disconnect.
            Step::Released(peer) => {
                let down = peer.down(CloseReason::NotWanted);
                transport.manager.change(cx, &down);
                broadcast.on_change(cx, &down);
                let Some(parts) = optional.get_mut() else { return };
                parts.relay.on_change(cx, transport, &down);
                parts.processes.notify_node_down(
                    cx,
                    peer.instance,
                    &peer.spec,
                    CloseReason::NotWanted,
                );
            }

            Step::Replaced(node) => transport.connections.release_unless_used(cx, *optional, *node),
            Step::Outdated(known) => transport.connections.notify_outdated(cx, *known),
            Step::Poll(node) => transport.connections.poll(cx, *optional, *node),
            Step::Opened(node) => self.complete_demand(cx, *node, None),
            Step::Failed(node, reason) => self.complete_demand(cx, *node, Some(*reason)),
            Step::Wanted(node) => self.demand(cx, *node, Need::Required),
            Step::AtCapacity(node) => self.relay_waiting(cx, *node),

            Step::Connecting(node) => transport.connections.await_probe(cx, *node),
            Step::WaitEnded(node, channel) => self.on_wait_ended(cx, *node, *channel),
            Step::Call(node, number, lane) => {
                self.wait(cx, *node, Entry::Call(*number, *lane), Need::Required)
            }
            Step::Signal(node, lane, signal) => {
                self.wait(cx, *node, Entry::Signal(*lane, signal.clone()), Need::Required)
            }
            Step::Address(instance, spec) => {
                _ = transport.connections.cache_address(cx, *instance, spec)
            }
        }
    }

    /// Handles a [`report_death`](crate::processes::host::report_death), which the process encodes
    /// as a timer.
    pub(super) fn on_death_report(&mut self, cx: &mut Context<'_>, timer: TimerId, report: &[u8]) {
        let processes = self.optional.processes(cx);
        // Acknowledge the report by firing its timer immediately.
        if processes.is_alive(timer.owner) {
            let signal = Signal::Timer { number: timer.number, payload: Bytes::new() };
            cx.act(Action::Signal { process: timer.owner, signal });
        }
        // Only the library's own processes may declare a node dead.
        if let Some(dead) = read_whole(report).ok().filter(|_| processes.is_of_library(timer.owner))
        {
            self.transport.connections.on_declared_dead(cx, dead);
        }
    }

    /// Requests a session on demand with a node, if senders to it would otherwise block.
    pub(super) fn demand(&mut self, cx: &mut Context<'_>, node: NodeId, need: Need) {
        if !cx.routes.awaits_session(node) {
            return;
        }
        let connections = &mut *self.transport.connections;
        // A new demand starts from the address that the manager knows, which avoids a lookup.
        if let Some(member) =
            self.transport.manager.member(node).filter(|_| !cx.routes.is_paused(node))
        {
            let instance = Instance { node, incarnation: member.incarnation };
            connections.cache_address(cx, instance, &member.spec);
        }
        connections.demand(cx, node, need);
    }

    /// Returns how much a message needs the missing session, or `None` if it should be relayed
    /// immediately.
    pub(super) fn need_of(&self, cx: &Context<'_>, send: &Send) -> Option<Need> {
        if send.relay {
            // Queue a relayed message behind waiting publications for the same destination, because
            // a topic's watermark must not overtake the publications that it counts.
            let (queue, _) = self.optional.get()?.waiting.queues.get(&send.to)?;
            let is_ahead = |entry: &Entry| {
                matches!(entry, Entry::Message(it)
                    if it.destination == send.destination && is_publication(&it.payload))
            };
            queue.iter().any(is_ahead).then_some(Need::Preferred)
        } else if is_publication(&send.payload) {
            // A publication can be relayed, so it waits only if a session slot may be free.
            (!cx.routes.is_at_session_limit(send.to)).then_some(Need::Preferred)
        } else {
            Some(Need::Required)
        }
    }

    /// Relays the queued publications for a node, because no session slot is free for it.
    fn relay_waiting(&mut self, cx: &mut Context<'_>, node: NodeId) {
        if !self.transport.connections.abandon_preferred_demand(cx, node) {
            return;
        }
        for entry in self.optional.get_or_create(cx).waiting.take(node) {
            // The subscribers learn of a publication that cannot be relayed.
            if let Entry::Message(send) = entry {
                _ = self.send(cx, send);
            }
        }
    }

    /// Queues a message until the session with its target opens.
    pub(super) fn send_later(
        &mut self,
        cx: &mut Context<'_>,
        send: Send,
        need: Need,
    ) -> Result<Answer, CommandError> {
        let waiting = &self.optional.get_or_create(cx).waiting;
        if waiting.is_full(send.to) {
            self.demand(cx, send.to, need);
            return Err(CommandError::QueueFull(send.to));
        }
        self.wait(cx, send.to, Entry::Message(send), need);
        Ok(Answer::Done)
    }

    /// Sends an acknowledged message. A causal one is queued if it lacks a session, or if earlier
    /// causal messages are queued.
    pub(super) fn send_reliable(
        &mut self,
        cx: &mut Context<'_>,
        ticket: Ticket,
        send: SendReliable,
    ) {
        let parts = self.optional.get_or_create(cx);
        if send.label.is_none() || (parts.waiting.causal.is_empty() && !awaits_session(cx, send.to))
        {
            let (transport, is_reserved) = (&mut self.transport, false);
            return parts
                .with_deliveries(transport, |it, via| it.send(cx, via, ticket, send, is_reserved));
        }

        if let Err(error) = parts.deliveries.reserve(cx, &send) {
            return cx.reply(ticket, Err(error));
        }
        if awaits_session(cx, send.to) {
            cx.on_demand(Step::Wanted(send.to));
        }
        parts.waiting.causal.push_back((cx.now, ticket, send));
    }

    fn wait(&mut self, cx: &mut Context<'_>, node: NodeId, entry: Entry, need: Need) {
        let awaits_lane = entry.awaits_lane(cx.routes, node);
        self.optional.get_or_create(cx).waiting.push(node, entry);
        match cx.routes.awaits_session(node) {
            true => self.demand(cx, node, need),
            false if awaits_lane => self.on_queued(cx, node),
            false => self.release(cx, node),
        }
    }

    fn complete_demand(&mut self, cx: &mut Context<'_>, node: NodeId, failure: Option<ReachError>) {
        // Ignore a stale change: since it was recorded, the session may have closed or started to
        // close, or the demand may have completed.
        let is_gone = failure.is_none() && cx.routes.session(node).is_none();
        let is_already_complete = failure.is_some() && !cx.routes.is_paused(node);
        if is_gone || is_already_complete || self.transport.connections.is_closing(node) {
            return;
        }

        self.release_monotonic(cx, node);
        let is_first_failure = self.transport.connections.complete_demand(cx, node, failure);
        // A failure is void if a session has opened in the meantime.
        if let Some(reason) = failure
            && cx.routes.session(node).is_none()
        {
            if is_first_failure && !cx.me.stopping {
                cx.notify(Notification::Unreachable { node, reason });
                self.optional.processes(cx).notify_possible_loss(cx, node);
            }
            // The other reasons, such as a session limit, do not suggest that the node is down.
            if matches!(reason, ReachError::NotFound | ReachError::Open(_) | ReachError::Closed(_))
            {
                self.optional.processes(cx).notify_services(cx, ReachNews::Unreachable(node));
            }
            if let Some(parts) = self.optional.get_mut() {
                parts.processes.on_unreachable(cx, &mut self.transport, node);
                parts.deliveries.on_unreachable(node, reason);
            }
        }

        if self.optional.get().is_some() {
            self.release(cx, node);
            self.want_sessions_soon(cx);
        }
    }

    /// Flushes a node's queue: sends or fails each entry, except those whose lane is still awaited.
    fn release(&mut self, cx: &mut Context<'_>, node: NodeId) {
        let mut dropped = 0;
        let mut lost_casts = 0;
        let mut losses = Losses::default();
        let links = self.optional.get_or_create(cx).waiting.links(node);
        for entry in self.optional.get_or_create(cx).waiting.take(node) {
            match entry {
                entry if entry.awaits_lane(cx.routes, node) => {
                    self.optional.get_or_create(cx).waiting.push(node, entry)
                }
                Entry::Message(send) | Entry::Cast(send, _)
                    if self.transport.send_accepted(cx, &send) => {}
                Entry::Message(send) => {
                    dropped += 1;
                    cx.losses.record_message(
                        LossCause::NoSession,
                        &send.destination,
                        &send.payload,
                    );
                    losses.add_destination(&send.destination);
                }
                Entry::Cast(send, sender) => {
                    lost_casts += 1;
                    cx.losses.record_message(
                        LossCause::Unreachable,
                        &send.destination,
                        &send.payload,
                    );
                    losses.add_destination(&send.destination);
                    losses.add_watcher(sender.watcher(&send));
                }
                Entry::Signal(lane, signal) => {
                    self.optional.processes(cx).signal(cx, node, lane, signal);
                }
                Entry::Call(number, _) => self.calls(cx, |calls| calls.resume(number)),
                Entry::Place(ticket, _) => cx.reply(ticket, Ok(Answer::Done)),
                Entry::Superseded(_, count) => {
                    dropped += count;
                    cx.losses.record(LossCause::NoSession, count);
                }
            }
        }

        let parts = self.optional.get_or_create(cx);
        parts.processes.set_has_queue(node, parts.waiting.queues.contains_key(&node));
        // The session may have opened without a lane, so that the signals have taken a detour.
        if lost_casts + dropped > 0 {
            parts.processes.fail_monitors(cx, &mut self.transport, node, &losses);
            parts.processes.fail_links(cx, &mut self.transport, links, &losses);
        }
        if lost_casts > 0 {
            cx.notify(Notification::MessagesDropped { node, count: lost_casts });
        }
        if dropped > 0 {
            cx.notify(Notification::MessagesDropped { node, count: dropped });
            self.optional.processes(cx).notify_possible_loss(cx, node);
        }

        self.on_drained(cx, node);
        self.release_causal(cx);
    }

    /// Sends the queued causal messages in order, as far as their sessions allow.
    fn release_causal(&mut self, cx: &mut Context<'_>) {
        let parts = self.optional.get_or_create(cx);
        while let Some((since, ticket, mut send)) = parts.waiting.causal.pop_front() {
            // Stop at the first message that lacks a session, because later ones depend on it.
            if awaits_session(cx, send.to) {
                cx.on_demand(Step::Wanted(send.to));
                return parts.waiting.causal.push_front((since, ticket, send));
            }
            // The time in this queue counts toward the message's expiry.
            send.expires = send.expires.map(|expires| expires.saturating_sub(cx.now.since(since)));
            let (transport, is_reserved) = (&mut self.transport, true);
            parts.with_deliveries(transport, |it, via| it.send(cx, via, ticket, send, is_reserved));
        }
    }

    fn want_sessions_soon(&self, cx: &mut Context<'_>) {
        if cx.timers.due(Timer::WantSessions).is_none() && !cx.me.stopping {
            cx.set_timer(Timer::WantSessions, RETRY_INTERVAL);
        }
    }

    /// Requests the sessions that are retried after failures: those with voters, and with the
    /// receivers of acknowledged messages.
    pub(super) fn want_sessions(&mut self, cx: &mut Context<'_>) {
        let Some(parts) = self.optional.get() else { return };
        let wanted = parts.processes.voters().iter().copied().chain(parts.deliveries.wanted());
        // A session counts as missing until all its lanes have opened.
        let is_missing = |node: &NodeId| *node != cx.me.instance.node && !cx.routes.was_full(*node);
        let missing: Vec<NodeId> = wanted.filter(is_missing).collect();
        // Check again while any of these sessions is still opening or in backoff.
        if missing
            .iter()
            .any(|node| cx.routes.gate(*node).is_some() || cx.routes.awaits_session(*node))
        {
            self.want_sessions_soon(cx);
        }
        missing.into_iter().for_each(|node| self.demand(cx, node, Need::Required));
    }

    /// Removes the address broadcasts from `cx.actions[first..]` and handles them, so that the
    /// driver never sees them. Returns whether there were any.
    pub(super) fn take_address_broadcasts(&mut self, cx: &mut Context<'_>, first: usize) -> bool {
        let is_broadcast = |action: &Action| matches!(action, Action::DeliverBroadcast(_));
        if !cx.actions.get(first..).is_some_and(|actions| actions.iter().any(is_broadcast)) {
            return false;
        }

        let is_address = |action: &mut Action| match action {
            Action::DeliverBroadcast(message) => message.handler == ADDRESS_HANDLER_ID,
            _ => false,
        };
        let taken: Vec<Action> = cx.actions.extract_if(first.., is_address).collect();
        // Removing actions has shifted the indices, so reset the start of the ordering check.
        if let Some(parts) = self.optional.get_mut() {
            parts.calls.ordered = cx.actions.len();
        }

        for action in &taken {
            if let Action::DeliverBroadcast(message) = action
                && message.id.origin.node != cx.me.instance.node
                && let Ok(announcement) =
                    postcard::from_bytes::<AddressAnnouncement>(&message.payload)
            {
                self.transport.connections.on_address_broadcast(
                    cx,
                    message.id.origin,
                    &announcement,
                );
            }
        }
        !taken.is_empty()
    }

    pub(super) fn broadcast_address(&mut self, cx: &mut Context<'_>) {
        let broadcasts = &mut *self.broadcast;
        self.transport.connections.broadcast_address(cx, |cx, announcement| {
            let handler = ADDRESS_HANDLER_ID;
            let payload = write_whole(announcement).unwrap_or_default();
            broadcasts.send(cx, Broadcast { handler, key: Bytes::new(), payload }).is_ok()
        });
    }
}

impl OptionalComponents {
    /// When a session is lost, drops the queued signals of its monitors and links, and requests the
    /// sessions that are still needed.
    pub(super) fn change_waiting(&mut self, cx: &mut Context<'_>, change: &Change) {
        let Change::PeerDown { instance, .. } = change else { return };
        self.waiting.drop_signals(instance.node);
        self.waiting.overdrafts.retain(|node, _| node != instance.node);
        if cx.config.on_demand.enabled && !cx.me.stopping {
            cx.set_timer(Timer::WantSessions, Duration::ZERO);
        }
    }
}

fn awaits_session(cx: &Context<'_>, node: NodeId) -> bool {
    node != cx.me.instance.node && cx.routes.awaits_session(node)
}
