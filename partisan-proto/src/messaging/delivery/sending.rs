//! The sender side: keeps messages until they are acknowledged, retransmits them, and fails them
//! when they expire.
//!
//! A message waits while its lane is congested or closed, or while its receiver applies
//! backpressure. Only the event that ends such a state retries all waiting messages. Other events
//! retry just the messages that they affect, because scanning tens of thousands on every send would
//! stall the node.

use alloc::vec::Vec;
use core::ops::{ControlFlow, RangeInclusive};

use super::Deliveries;
use super::budget::Account;
use super::outgoing::{Outgoing, Outstanding};
use super::stamp::Stamp;
use crate::interface::{
    Action, Answer, Context, Delivery, Lane, RelayTransport, SendReliable, Step, Timer, Transport,
};
use crate::types::ordered::OrderedSet;
use crate::types::{
    ChannelId, CommandError, ConnectionId, Duration, Instance, LabelId, LossCause, NodeId,
    ReachError, Ticket,
};
use crate::wire::Acknowledgement;

impl Deliveries {
    /// Keeps room in the budget for a message that must wait before [`Deliveries::send`].
    pub(crate) fn reserve(
        &mut self,
        cx: &Context<'_>,
        send: &SendReliable,
    ) -> Result<(), CommandError> {
        let account = Account::new(send.to, &send.destination);
        self.budget.check(&cx.config.delivery, account, send.payload.len())?;
        self.budget.add(account, send.payload.len());
        Ok(())
    }

    /// Sends an application message. The command gets its reply when the message is acknowledged or
    /// fails.
    pub(crate) fn send(
        &mut self,
        cx: &mut Context<'_>,
        transport: &mut impl RelayTransport,
        ticket: Ticket,
        send: SendReliable,
        is_reserved: bool,
    ) {
        let to = send.to;
        if is_reserved {
            self.budget.remove(Account::new(to, &send.destination), 1, send.payload.len());
        }
        let may_relay = send.relay;
        if let Err(error) = self.check(cx, &send) {
            return cx.reply(ticket, Err(error));
        }
        if to == cx.me.instance.node {
            return self.deliver_locally(cx, ticket, send);
        }

        let sequence = match self.enqueue(cx, ticket, send, is_reserved) {
            Ok(sequence) => sequence,
            Err(error) => return cx.reply(ticket, Err(error)),
        };
        if !may_relay {
            want_session(cx, to);
        }

        // The result only says whether to try further messages, and there is just this one.
        _ = self.transmit(cx, transport, to, sequence, &mut OrderedSet::new());
        let Some(outgoing) = self.outgoing.get_mut(&to) else { return };
        outgoing.queue_unless_sent(sequence);
        if outgoing.may_be_due_first(sequence) {
            self.set_timer(cx, to);
        }
    }

    /// Checks whether the options of a message can be combined.
    fn check(&self, cx: &Context<'_>, send: &SendReliable) -> Result<(), CommandError> {
        let SendReliable { channel, relay, label, ordered, .. } = *send;
        if cx.config.channels.name(channel).is_none() {
            return Err(CommandError::UnknownChannel(channel.0));
        }
        if channel == ChannelId::MEMBERSHIP {
            return Err(CommandError::ReservedChannel);
        }

        let not_supported = |what| Err(CommandError::NotSupported(what));
        if cx.config.channels.is_monotonic(channel) {
            return not_supported("acknowledgements on monotonic channels; use another channel");
        }
        if relay && label.is_some() {
            return not_supported("relays of causal messages; leave out the label or the relay");
        }
        if ordered && label.is_some() {
            return not_supported("two orders of one message; leave out the label or `ordered`");
        }

        match label.filter(|label| !self.labels.contains_key(label)) {
            Some(label) => Err(CommandError::UnknownLabel(label)),
            None => Ok(()),
        }
    }

    /// Delivers a message from this node to itself. It never waits, because its causal predecessors
    /// for this node have already been delivered.
    fn deliver_locally(&mut self, cx: &mut Context<'_>, ticket: Ticket, send: SendReliable) {
        let SendReliable { to: from, channel, destination, payload, id, .. } = send;
        if !cx.has_receiver(&destination) {
            return cx.reply(ticket, Err(CommandError::NoReceiver(from)));
        }
        if id.is_some() {
            self.incoming_of(cx, cx.me.instance);
        }
        let delivery = Delivery { from, channel, relayed: false, destination, payload };
        if id.is_none_or(|id| self.record_id(cx, &delivery, id)) {
            cx.act(Action::Deliver(delivery));
        }
        cx.reply(ticket, Ok(Answer::Acknowledged));
    }

    /// Stores a message for transmission and returns its sequence number.
    fn enqueue(
        &mut self,
        cx: &mut Context<'_>,
        ticket: Ticket,
        send: SendReliable,
        is_reserved: bool,
    ) -> Result<u64, CommandError> {
        let config = &cx.config.delivery;
        let account = Account::new(send.to, &send.destination);
        if !is_reserved {
            self.budget.check(config, account, send.payload.len())?;
        }

        let lifetime = send.expires.unwrap_or(config.expire_after).min(config.expire_after);
        let order = match send.label {
            Some(label) => Some((label, self.causal_receiver(cx, label, send.to)?)),
            None => None,
        };

        // Nothing can fail from here on.
        self.budget.add(account, send.payload.len());
        self.counters.sent += 1;
        let causal = order.map(|(label, peer)| self.stamp(cx, label, peer));
        let outgoing = self.outgoing.entry(send.to).or_insert_with(|| Outgoing::after(self.used));
        Ok(outgoing.add(Outstanding {
            ticket,
            lane: Lane { channel: send.channel, key: send.key },
            destination: send.destination,
            payload: send.payload,
            relay: send.relay,
            causal,
            ordered: send.ordered,
            id: send.id,
            expires: cx.now + lifetime,
            sent: None,
            transmitted: false,
        }))
    }

    /// The receiver incarnation to which a causal message is bound. Fails if the receiver is not
    /// connected, or if the message would have too many dependencies.
    fn causal_receiver(
        &mut self,
        cx: &Context<'_>,
        label: LabelId,
        to: NodeId,
    ) -> Result<Instance, CommandError> {
        let peer = cx.routes.check(to).map_err(|error| cx.routes.explain(error))?.instance;
        let config = &cx.config.delivery;
        let limit = config.max_dependencies;
        let causal = self.labels.entry(label).or_default();
        match causal.fits(cx.now, config.causal_patience, limit) {
            true => Ok(peer),
            false => Err(CommandError::TooManyDependencies { limit }),
        }
    }

    /// Creates the causal stamp for the next message to `to` with this label.
    fn stamp(&mut self, cx: &mut Context<'_>, label: LabelId, to: Instance) -> Stamp {
        let barrier = self.labels.entry(label).or_default();
        let was_empty = barrier.is_empty();
        let stamp = barrier.stamp(cx.now, label, cx.me.instance, to);
        if was_empty {
            self.set_causal_timer(cx);
        }
        stamp
    }

    /// Transmits as many waiting messages as the lanes accept, and sets the retransmission timer.
    pub(super) fn flush(
        &mut self,
        cx: &mut Context<'_>,
        transport: &mut impl RelayTransport,
        to: NodeId,
    ) {
        let mut congested = OrderedSet::new();
        self.flush_messages(cx, transport, to, 0..=u64::MAX, &mut congested);
        let places = self.outgoing.get(&to).map(|outgoing| outgoing.newest.unsent());
        self.flush_newest(cx, transport.direct(), to, &places.unwrap_or_default(), &mut congested);
        self.set_timer(cx, to);
    }

    /// Transmits the unsent messages in this range. Adds blocked lanes to `congested`.
    fn flush_messages(
        &mut self,
        cx: &mut Context<'_>,
        transport: &mut impl RelayTransport,
        to: NodeId,
        mut numbers: RangeInclusive<u64>,
        congested: &mut OrderedSet<Lane>,
    ) {
        while let Some(sequence) =
            self.outgoing.get(&to).and_then(|outgoing| outgoing.first_unsent(&numbers))
            && self.transmit(cx, transport, to, sequence, congested).is_continue()
        {
            numbers = sequence + 1..=*numbers.end();
        }
    }

    /// Tries to transmit one message. Returns `Break` if no other message to `to` can be sent
    /// either.
    fn transmit(
        &mut self,
        cx: &mut Context<'_>,
        transport: &mut impl RelayTransport,
        to: NodeId,
        sequence: u64,
        congested: &mut OrderedSet<Lane>,
    ) -> ControlFlow<()> {
        let window = cx.config.delivery.relay_window;
        let Some(outgoing) = self.outgoing.get_mut(&to) else { return ControlFlow::Break(()) };
        let Some((lane, frame)) = outgoing.frame(cx, to, sequence, congested) else {
            return ControlFlow::Continue(());
        };

        // The destination mailbox applies backpressure. Messages for other mailboxes continue.
        if cx.routes.holds(to, &frame) {
            return ControlFlow::Continue(());
        }

        match transport.direct().transmit(cx, to, lane, frame) {
            Ok(connection) => {
                let is_retransmission = outgoing.sent(cx, sequence, Some(connection));
                self.counters.retransmitted += u64::from(is_retransmission);
            }
            // The direct path is unavailable, so relay the message if its options and the
            // relay window allow that.
            Err(error)
                if (may_help_to_relay(&error) || cx.routes.is_paused(to))
                    && outgoing.may_relay(sequence, window) =>
            {
                if !self.relay(cx, transport, to, sequence) {
                    congested.insert(lane);
                    self.blocked.insert(to);
                }
            }
            Err(CommandError::QueueFull(_) | CommandError::LaneDown(_)) => {
                congested.insert(lane);
            }
            Err(error) if error.is_permanent() => self.complete(cx, to, &[sequence], Some(&error)),
            Err(CommandError::Partitioned(_)) => return ControlFlow::Break(()),
            // The node is not connected, so continue only if other messages could be relayed.
            Err(_) if outgoing.can_relay_another(window) => {}
            Err(_) => return ControlFlow::Break(()),
        }
        ControlFlow::Continue(())
    }

    /// Relays one message. Returns `false` if it must wait for the lane to its first relay.
    fn relay(
        &mut self,
        cx: &mut Context<'_>,
        transport: &mut impl RelayTransport,
        to: NodeId,
        sequence: u64,
    ) -> bool {
        let Some(outgoing) = self.outgoing.get_mut(&to) else { return true };
        let Some(parcel) = outgoing.parcel(to, sequence) else { return true };
        match transport.relay(cx, parcel) {
            Err(CommandError::QueueFull(_) | CommandError::LaneDown(_)) => return false,
            Err(CommandError::PayloadTooLarge { .. }) => {
                self.complete(cx, to, &[sequence], Some(&CommandError::RelayTooLarge(to)));
            }
            // Any other error counts as a loss on the path, and probes find out when there is a path again.
            _ => self.counters.retransmitted += u64::from(outgoing.sent(cx, sequence, None)),
        }
        true
    }

    /// Retries the messages that wait for a lane to their first relay. The receivers may share that
    /// lane, so the one that has waited longest goes first.
    pub(super) fn flush_blocked(
        &mut self,
        cx: &mut Context<'_>,
        transport: &mut impl RelayTransport,
    ) {
        if self.blocked.is_empty() {
            return;
        }
        let blocked = core::mem::take(&mut self.blocked);
        let with_time = |to: &NodeId| Some((self.outgoing.get(to)?.relayed_at(), *to));
        let in_turn = OrderedSet::from_iter(blocked.iter().filter_map(with_time));
        in_turn.iter().for_each(|(_, to)| self.flush(cx, transport, *to));
    }

    pub(super) fn set_timer(&self, cx: &mut Context<'_>, to: NodeId) {
        let config = &cx.config.delivery;
        let outgoing = self.outgoing.get(&to);

        // Monotonic messages wait for a disconnected node while it is known, so poll for that. If
        // no session on demand opens, they are dropped `expire_after` after the last one was
        // accepted.
        let waiting = outgoing.filter(|outgoing| outgoing.newest.len() > 0);
        let waiting = waiting.filter(|_| cx.routes.session(to).is_none());
        let next_poll = waiting.map(|outgoing| {
            // Every attempt to open a session on demand runs this, and must not postpone the poll.
            // `age` and `elapsed` align the poll to multiples of `expire_after` since `newest_at`.
            let age = match outgoing.unreachable {
                Some(_) => cx.now.since(outgoing.newest_at).as_nanos(),
                None => 0,
            };
            let elapsed = age.checked_rem(config.expire_after.as_nanos()).unwrap_or(0);
            let next =
                cx.now + config.expire_after.saturating_sub(Duration::from_nanos(elapsed as u64));
            let planned = outgoing.unreachable.and_then(|_| cx.timers.due(Timer::Retransmit(to)));
            planned.map_or(next, |planned| planned.min(next))
        });

        let due = outgoing.and_then(|outgoing| outgoing.due(config));
        match due.into_iter().chain(next_poll).min() {
            Some(due) => cx.timers.set(Timer::Retransmit(to), due),
            None => _ = cx.timers.cancel(Timer::Retransmit(to)),
        }
    }

    /// Removes these messages and replies to their commands: with `error` if it is set, and
    /// otherwise with `Acknowledged`.
    pub(super) fn complete(
        &mut self,
        cx: &mut Context<'_>,
        to: NodeId,
        numbers: &[u64],
        error: Option<&CommandError>,
    ) {
        let Some(outgoing) = self.outgoing.get_mut(&to) else { return };
        for sequence in numbers {
            if error.is_some() {
                outgoing.skip(*sequence, cx.now, &cx.config.delivery);
            }

            outgoing.remove(*sequence, |message| {
                let account = Account::new(to, &message.destination);
                self.budget.remove(account, 1, message.payload.len());
                if let Some(stamp) = &message.causal
                    && let Some(causal) = self.labels.get_mut(&stamp.label)
                {
                    match error {
                        None => causal.delivered_to(stamp.to, stamp.from, stamp.number),
                        Some(_) => causal.failed(cx.now, &cx.config.delivery, stamp),
                    }
                }

                let result = match error {
                    None => Ok(Answer::Acknowledged),
                    Some(error) => Err(error.clone()),
                };
                cx.reply(message.ticket, result);
            });
        }
    }

    /// Handles an acknowledgement.
    pub(crate) fn acknowledged(
        &mut self,
        cx: &mut Context<'_>,
        transport: &mut impl RelayTransport,
        from: Instance,
        acknowledgement: &Acknowledgement,
    ) {
        let could_relay_more = self.has_room_in_all_windows(cx, from.node);
        let Some(outgoing) = self.outgoing.get_mut(&from.node) else { return };
        let places_before = outgoing.newest.len();
        outgoing.seen(acknowledgement, cx.now);
        self.places -= places_before - outgoing.newest.len();
        if outgoing.renumber(acknowledgement) {
            return self.flush(cx, transport, from.node);
        }

        let acked = outgoing.acknowledged(acknowledgement, cx.now);
        let rejected = outgoing.rejected(acknowledgement);
        let answers_probe = outgoing.probed(acknowledgement, cx.now);
        self.counters.acknowledged += acked.len() as u64;
        self.complete(cx, from.node, &acked, None);
        self.complete(cx, from.node, &rejected, Some(&CommandError::NoReceiver(from.node)));

        // Lost messages go before new ones, which may be ordered after them.
        if answers_probe {
            self.retransmit(cx, transport, from.node, could_relay_more);
        }

        // The acknowledgement may have freed space in the relay window or in a monotonic window.
        if !could_relay_more && self.can_relay_more(cx, from.node) {
            return self.flush(cx, transport, from.node);
        }
        let places: Vec<u64> = acknowledgement.newest.iter().map(|(place, _)| *place).collect();
        self.flush_newest(cx, transport.direct(), from.node, &places, &mut OrderedSet::new());
        self.set_timer(cx, from.node);
    }

    /// Handles a peer's report that data is arriving on a lane.
    pub(crate) fn on_arriving(&mut self, cx: &mut Context<'_>, node: NodeId, lane: ConnectionId) {
        if let Some(outgoing) = self.outgoing.get_mut(&node).filter(|it| !it.is_empty()) {
            outgoing.progress.on_advance(lane, cx.now);
            self.set_timer(cx, node);
        }
    }

    pub(crate) fn on_probe_confirmed(&mut self, node: NodeId, lane: ConnectionId) {
        if let Some(outgoing) = self.outgoing.get_mut(&node) {
            outgoing.progress.on_probe_confirmed(lane);
        }
    }

    /// Whether `to` has no session, and another of its messages fits in the relay window.
    fn can_relay_more(&self, cx: &Context<'_>, to: NodeId) -> bool {
        let window = cx.config.delivery.relay_window;
        self.outgoing.get(&to).is_some_and(|outgoing| outgoing.can_relay_another(window))
            && cx.routes.session(to).is_none()
    }

    /// Like [`Self::can_relay_more`], and no message can be waiting for a congestion window either.
    fn has_room_in_all_windows(&self, cx: &Context<'_>, to: NodeId) -> bool {
        self.can_relay_more(cx, to) && !self.outgoing.get(&to).is_some_and(Outgoing::is_path_full)
    }

    /// Fails expired messages and retransmits those that were not acknowledged.
    pub(super) fn on_retransmit_timer(
        &mut self,
        cx: &mut Context<'_>,
        transport: &mut impl RelayTransport,
        to: NodeId,
    ) {
        self.drop_monotonic_if_gone(cx, to);

        let could_relay_more = self.has_room_in_all_windows(cx, to);
        let Some(outgoing) = self.outgoing.get_mut(&to) else { return };
        let mut expired = outgoing.expired(cx.now);
        cx.losses.record(LossCause::Expired, expired.len() as u64);
        if let Some(reason) = outgoing.unreachable {
            // Messages that were never transmitted fail with `Unreachable`, because they
            // certainly did not arrive. For the others the outcome is unknown.
            let is_unsent = |sequence| outgoing.transmitted(sequence, sequence).next().is_none();
            let unsent: Vec<u64> =
                expired.extract_if(.., |sequence| is_unsent(*sequence)).collect();
            self.complete(cx, to, &unsent, Some(&CommandError::Unreachable { node: to, reason }));
        }
        self.complete(cx, to, &expired, Some(&CommandError::NotAcknowledged(to)));

        self.retransmit(cx, transport, to, could_relay_more);
        self.remove_if_idle(cx, to);
    }

    /// Sends the retransmissions and probes that are due. Unless all windows already had room
    /// before this input (`could_relay_more`), the messages that wait for them follow.
    fn retransmit(
        &mut self,
        cx: &mut Context<'_>,
        transport: &mut impl RelayTransport,
        to: NodeId,
        could_relay_more: bool,
    ) {
        let Some(outgoing) = self.outgoing.get_mut(&to) else { return };
        let (messages, places) = outgoing.retransmit(cx, to);
        if !could_relay_more && self.can_relay_more(cx, to) {
            self.flush(cx, transport, to);
        } else {
            let mut congested = OrderedSet::new();
            for sequence in messages {
                self.flush_messages(cx, transport, to, sequence..=sequence, &mut congested);
            }
            self.flush_newest(cx, transport.direct(), to, &places, &mut congested);
            self.set_timer(cx, to);
        }
    }

    /// Removes the sender state for a disconnected node that has no pending messages. Its last
    /// sequence number is merged into `used`, so that none is reused.
    pub(super) fn remove_if_idle(&mut self, cx: &Context<'_>, node: NodeId) {
        let connected = cx.routes.session(node).is_some();
        if let Some(outgoing) = self.outgoing.get(&node).filter(|idle| idle.is_empty())
            && !connected
        {
            self.used = self.used.max(outgoing.last());
            self.outgoing.remove(&node);
            self.blocked.remove(&node);
        }
    }

    /// Whether messages to a node are not acknowledged yet.
    pub(crate) fn needs_session(&self, node: NodeId) -> bool {
        self.outgoing.get(&node).is_some_and(|outgoing| !outgoing.is_empty())
    }

    /// How many messages await their acknowledgments from nodes that may be reachable.
    pub(crate) fn awaited(&self) -> usize {
        self.outgoing
            .values()
            .filter(|it| it.unreachable.is_none())
            .map(Outgoing::message_count)
            .sum()
    }

    /// Whether a value of a monotonic channel is not in flight yet, and its node may be reachable.
    pub(crate) fn has_unsent_values(&self) -> bool {
        self.outgoing.values().any(|it| it.unreachable.is_none() && it.newest.has_unsent())
    }

    /// The nodes that need a direct session, because their pending messages cannot be relayed.
    pub(crate) fn wanted(&self) -> impl Iterator<Item = NodeId> {
        self.outgoing.iter().filter(|(_, outgoing)| outgoing.has_direct()).map(|(node, _)| *node)
    }

    /// Records that a session on demand failed to open. Its messages wait for a retry or expire.
    pub(crate) fn on_unreachable(&mut self, node: NodeId, reason: ReachError) {
        if let Some(outgoing) = self.outgoing.get_mut(&node) {
            outgoing.unreachable = Some(reason);
        }
    }

    /// Resumes sending after a lane to `node` has drained.
    pub(crate) fn on_drained(
        &mut self,
        cx: &mut Context<'_>,
        transport: &mut impl RelayTransport,
        node: NodeId,
    ) {
        if self.outgoing.get(&node).is_some_and(Outgoing::has_unsent) {
            self.flush(cx, transport, node);
        }
        self.flush_blocked(cx, transport);
    }
}

/// Requests a session on demand: immediately, or once the backoff after a failure has elapsed.
pub(super) fn want_session(cx: &mut Context<'_>, to: NodeId) {
    if cx.routes.awaits_session(to) {
        cx.on_demand(Step::Wanted(to));
    } else if cx.routes.gate(to).is_some() && cx.timers.due(Timer::WantSessions).is_none() {
        cx.set_timer(Timer::WantSessions, Duration::ZERO);
    }
}

/// Whether other nodes may be able to forward a message after this error.
const fn may_help_to_relay(error: &CommandError) -> bool {
    matches!(
        error,
        CommandError::UnknownNode(_)
            | CommandError::NotYetConnected(_)
            | CommandError::Disconnected(_)
    )
}
