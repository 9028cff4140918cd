//! The receiver side: deduplicates messages, restores causal or FIFO order, and acknowledges them.

use alloc::boxed::Box;
use alloc::vec::Vec;

use bytes::Bytes;

use super::Deliveries;
use super::causal::Pending;
use super::incoming::{Arrival, ArrivalClass, Incoming};
use super::receivers::is_permanently_missing;
use super::relay_path::is_relayed_probe;
use super::reused_numbers::hash_content;
use crate::interface::{Action, Change, Context, Delivery, Parcel, RelayTransport, Step, Timer};
use crate::messaging::relay::known::OLD_INCARNATION_TIMEOUT;
use crate::types::planted::Bug;
use crate::types::{ChannelId, Duration, Instance, LabelId, LossCause, NodeId};
use crate::wire::{
    Acknowledgement, CausalHeader, ControlMessage, Dependency, Destination, InOrder, RelayedFrame,
    ReliableHeader,
};

impl Deliveries {
    /// The receiver state for this incarnation of a sender, or `None` if a later incarnation is
    /// known. Relayed messages of a restarted node can arrive before its old session has closed.
    pub(super) fn incoming_of(
        &mut self,
        cx: &mut Context<'_>,
        from: Instance,
    ) -> Option<&mut Incoming> {
        let known = self.incoming.get(&from.node);
        let peer = cx.routes.session(from.node);
        let session = peer.map(|routes| (routes.instance, routes.epoch));
        if is_outdated(cx, from, known, session.map(|(instance, _)| instance)) {
            self.counters.refused += 1;
            let is_peer = session.is_some_and(|(instance, _)| instance == from);
            // The peer's current incarnation is lower than one seen before, so notify the peer.
            if let Some(known) = known
                && is_peer
                && cx.config.on_demand.enabled
            {
                cx.on_demand(Step::Outdated(known.from()));
            }
            return None;
        }

        if known.is_none() {
            self.evict_sender_if_full(cx);
        }
        let incoming = self.incoming.entry(from.node).or_insert_with(|| Incoming::new(from));
        incoming.begin(from, cx.now);
        if let Some((_, epoch)) = session {
            incoming.set_session(epoch);
        }
        Some(incoming)
    }

    /// Handles a message that arrived.
    pub(crate) fn receive(
        &mut self,
        cx: &mut Context<'_>,
        (from, channel, relayed): (Instance, ChannelId, bool),
        header: ReliableHeader,
        payload: Bytes,
    ) {
        let max_ahead = cx.config.delivery.max_ahead;
        let Some(incoming) = self.incoming_of(cx, from) else { return };
        let sequence = header.sequence;
        let mut terms = header.terms;

        // The sender has abandoned all missing messages below the floor, so first deliver the
        // buffered messages that were waiting for them.
        incoming.advance_floor(header.floor.min(sequence));
        let has_buffered = incoming.held() > 0;
        if has_buffered {
            self.deliver_released(cx, from);
        }

        let Some(incoming) = self.incoming.get_mut(&from.node) else { return };
        let content_hash = hash_content(&header.destination, &payload);
        if Bug::ComparesContents.is_planted() {
            terms.id.get_or_insert_with(|| content_hash.into());
        }
        let class = match incoming.classify(sequence, max_ahead) {
            // Different content under a known sequence number is a new message, not a duplicate.
            ArrivalClass::Known if incoming.check_reuse(sequence, content_hash) => {
                ArrivalClass::New
            }
            class => class,
        };

        match class {
            ArrivalClass::New => {
                incoming.note_content_hash(sequence, content_hash);
                let destination = header.destination;
                let delivery = Delivery { from: from.node, channel, relayed, destination, payload };
                let arrival = Arrival { delivery, terms };
                match header.causal {
                    Some(causal) => self.take_causal(cx, from, sequence, (causal, arrival)),
                    None => self.take(cx, from, sequence, arrival),
                }
            }
            ArrivalClass::Known => {
                incoming.on_duplicate(sequence);
                self.counters.duplicates += 1;
                self.acknowledge_soon(cx, from.node);
            }
            // Do not acknowledge it yet, because it has not been delivered.
            ArrivalClass::Buffered => {
                self.counters.duplicates += 1;
                if let Some(causal) = header.causal {
                    self.update_causal(cx, from, causal);
                }
            }
            ArrivalClass::TooFarAhead => self.counters.refused += 1,
        }

        if has_buffered {
            self.deliver_released(cx, from);
        }
    }

    fn take_causal(
        &mut self,
        cx: &mut Context<'_>,
        from: Instance,
        sequence: u64,
        (header, mut arrival): (CausalHeader, Arrival),
    ) {
        let config = &cx.config.delivery;
        let timeout = config.causal_patience;
        let limit = config.max_waiting;
        let label = header.label;
        let since = cx.now;
        let Some(causal) = self.labels.get_mut(&label) else {
            return self.counters.unknown_label += 1;
        };

        // Treat one sender's messages with this label as an ordered stream, so that a failed
        // message is dropped if it arrives late.
        arrival.terms.order = Some(InOrder { order: label.as_u64(), after: None });

        // The label's first message must take the slow path, which sets the cleanup timer.
        let is_ready = !causal.is_empty() && causal.can_deliver_now(cx, &header);
        let waiting = Pending { from, sequence, header, arrival, since, header_received_at: since };
        if is_ready {
            return self.deliver_in_causal_order(cx, waiting);
        }

        let is_buffered = causal.take(cx, waiting, limit);
        if is_buffered {
            if let Some(incoming) = self.incoming.get_mut(&from.node) {
                incoming.wait(sequence);
            }
            self.deliver_causal(cx, label, timeout);
        } else {
            self.counters.refused += 1;
        }
    }

    /// Handles a retransmission of a buffered causal message.
    fn update_causal(&mut self, cx: &mut Context<'_>, from: Instance, header: CausalHeader) {
        let label = header.label;
        if self.labels.get_mut(&label).is_some_and(|causal| causal.update(cx.now, from, header)) {
            self.deliver_causal(cx, label, cx.config.delivery.causal_patience);
        }
    }

    /// Delivers a message, or buffers it if its predecessor is missing. If that predecessor fails,
    /// the sender retransmits the buffered message with a different one.
    fn take(&mut self, cx: &mut Context<'_>, from: Instance, sequence: u64, arrival: Arrival) {
        let Some(incoming) = self.incoming.get_mut(&from.node) else { return };
        let after = arrival.terms.order.and_then(|order| order.after);
        // If this is a retransmission of a buffered message, replace it but keep its arrival time.
        let held_since = incoming.take_held(sequence).map(|(since, _)| since);
        self.counters.duplicates += u64::from(held_since.is_some());

        let timer = Timer::Ordered(from.node);
        let Some(after) = after.filter(|after| !incoming.has(*after)) else {
            // The predecessor is not missing. Stop the timer if this emptied the buffer.
            if held_since.is_some() && incoming.held() == 0 {
                cx.timers.cancel(timer);
            }
            self.deliver(cx, from, sequence, arrival);
            return;
        };

        let limit = cx.config.delivery.max_waiting;
        let timeout = cx.config.delivery.causal_patience;
        if incoming.held() >= limit
            || incoming.held_bytes >= cx.config.delivery.max_outstanding_bytes
        {
            return self.counters.refused += 1;
        }

        let since = held_since.unwrap_or(cx.now);
        incoming.hold(sequence, after, since, arrival);
        if cx.timers.due(timer).is_none() {
            cx.timers.set(timer, since + timeout);
        }
    }

    /// Delivers the ordered messages whose predecessors have been delivered.
    fn deliver_released(&mut self, cx: &mut Context<'_>, from: Instance) {
        while let Some(incoming) = self.incoming.get_mut(&from.node)
            && let Some((sequence, arrival)) = incoming.next_released()
        {
            if incoming.held() == 0 {
                cx.timers.cancel(Timer::Ordered(from.node));
            }
            self.deliver(cx, from, sequence, arrival);
        }
    }

    /// Delivers the ordered messages of a node that have waited for `causal_patience`. Their
    /// predecessors have failed by now, or the sender has stopped.
    pub(super) fn deliver_overdue_ordered(&mut self, cx: &mut Context<'_>, node: NodeId) {
        let timeout = cx.config.delivery.causal_patience;
        while let Some(incoming) = self.incoming.get_mut(&node)
            && let Some((since, sequence)) = incoming.longest_held()
        {
            if since + timeout > cx.now {
                return cx.timers.set(Timer::Ordered(node), since + timeout);
            }
            let from = incoming.from();
            if let Some((_, arrival)) = incoming.take_held(sequence) {
                self.counters.out_of_order += 1;
                self.deliver(cx, from, sequence, arrival);
            }
            self.deliver_released(cx, from);
        }
    }

    /// Handles a relayed message or acknowledgement.
    pub(super) fn receive_relayed(
        &mut self,
        cx: &mut Context<'_>,
        transport: &mut impl RelayTransport,
        from: Instance,
        parcel: &Parcel,
    ) {
        match parcel.cargo {
            RelayedFrame::Message => {}
            RelayedFrame::Reliable { sequence, floor, terms } => {
                let Some(incoming) = self.incoming_of(cx, from) else { return };
                incoming.note_relayed(parcel.channel);
                let causal = None;
                let destination = parcel.destination.clone();
                let header = ReliableHeader { sequence, floor, causal, terms, destination };
                let relayed = true;
                self.receive(cx, (from, parcel.channel, relayed), header, parcel.payload.clone());
            }
            RelayedFrame::Acknowledgement { life } => {
                // Ignore an acknowledgement that is meant for another incarnation of this node.
                if life == cx.me.instance.incarnation
                    && let Some(acknowledgement) = Acknowledgement::decode(&parcel.payload)
                {
                    self.acknowledged(cx, transport, from, &acknowledgement);
                }
            }
        }
    }

    /// Delivers a message that is next in order. Returns whether its successors may be delivered.
    fn deliver(
        &mut self,
        cx: &mut Context<'_>,
        from: Instance,
        sequence: u64,
        arrival: Arrival,
    ) -> bool {
        let Arrival { delivery, terms } = arrival;
        let is_probe = is_relayed_probe(&delivery.destination, &delivery.payload);
        if is_probe || !cx.has_receiver(&delivery.destination) {
            let is_permanent = is_permanently_missing(&delivery.destination);
            self.counters.refused += u64::from(!is_probe);
            self.refuse(cx, from, sequence, is_permanent);
            return is_permanent;
        }

        // While a causal message was buffered, its sender may have been evicted or have restarted.
        let incoming = self.incoming.get(&from.node).filter(|incoming| incoming.from() == from);
        if incoming.is_some_and(|known| known.is_overtaken(sequence, terms.order)) {
            // Do not acknowledge it, because its sender has abandoned it.
            self.counters.overtaken += 1;
            return false;
        }

        if terms.id.is_none_or(|id| self.record_id(cx, &delivery, id)) {
            self.counters.delivered += 1;
            cx.act(Action::Deliver(delivery));
        } else {
            self.counters.duplicates += 1;
            cx.losses.record(LossCause::Duplicate, 1);
        }

        // Messages of an earlier incarnation are not acknowledged.
        if let Some(incoming) = self.incoming.get_mut(&from.node).filter(|it| it.from() == from)
            && incoming.delivered(from, sequence)
        {
            incoming.record_in_stream(sequence, terms.order);
            self.acknowledge_soon(cx, from.node);
        }
        true
    }

    /// Drops a message that has no receiver, without acknowledging it. The sender retransmits it,
    /// unless `is_permanent` is set: then the next acknowledgement rejects the message.
    fn refuse(&mut self, cx: &mut Context<'_>, from: Instance, sequence: u64, is_permanent: bool) {
        let incoming = self.incoming.get_mut(&from.node);
        let Some(incoming) = incoming.filter(|incoming| incoming.from() == from) else { return };
        incoming.dropped(sequence);
        if is_permanent {
            incoming.reject(sequence);
            self.acknowledge_soon(cx, from.node);
        }
    }

    /// Delivers a causal message whose wait has ended, unless a successor was delivered first.
    fn deliver_in_causal_order(&mut self, cx: &mut Context<'_>, waiting: Pending) {
        let label = waiting.header.label;
        let number = waiting.header.number;
        let message = Dependency { origin: waiting.from, number };
        // A causal successor was already delivered, so this message is too late.
        if self.labels.get(&label).is_some_and(|causal| causal.is_skipped(message)) {
            return self.drop_overtaken(&waiting);
        }

        // Drop the buffered messages that this one may overtake, to preserve causal order.
        while let Some(causal) = self.labels.get_mut(&label)
            && let Some(overtaken) = causal.next_overtaken(cx, &waiting)
        {
            self.drop_overtaken(&overtaken);
        }

        let Pending { from, sequence, header, arrival, header_received_at, .. } = waiting;
        if self.deliver(cx, from, sequence, arrival)
            && let Some(causal) = self.labels.get_mut(&label)
        {
            causal.deliver(cx, from, &header, header_received_at);
        }
    }

    /// Drops a causal message that can no longer be delivered in order, without acknowledging it.
    fn drop_overtaken(&mut self, waiting: &Pending) {
        self.counters.overtaken += 1;
        let incoming = self.incoming.get_mut(&waiting.from.node);
        if let Some(incoming) = incoming.filter(|incoming| incoming.from() == waiting.from) {
            incoming.dropped(waiting.sequence);
        }
    }

    /// Delivers the causal messages whose dependencies are met, and those whose wait timed out.
    fn deliver_causal(&mut self, cx: &mut Context<'_>, label: LabelId, timeout: Duration) {
        while let Some(causal) = self.labels.get_mut(&label)
            && let Some((waiting, is_in_time)) = causal.next(cx, timeout)
        {
            self.counters.out_of_patience += u64::from(!is_in_time);
            self.deliver_in_causal_order(cx, waiting);
        }
        self.set_causal_timer(cx);
    }

    /// Delivers the causal messages that are ready, for all labels.
    pub(super) fn deliver_all_causal(&mut self, cx: &mut Context<'_>) {
        let timeout = cx.config.delivery.causal_patience;
        let waits = self.labels.iter().filter(|(_, causal)| causal.is_waiting());
        let labels: Vec<LabelId> = waits.map(|(label, _)| *label).collect();
        for label in labels {
            self.deliver_causal(cx, label, timeout);
        }
    }

    /// Delivers causal messages that have waited long enough, and removes old dependencies.
    pub(super) fn deliver_overdue_causal(&mut self, cx: &mut Context<'_>) {
        let timeout = cx.config.delivery.causal_patience;
        self.labels.values_mut().for_each(|causal| causal.remove_expired(cx.now, timeout));
        self.deliver_all_causal(cx);
        self.set_causal_timer(cx);
    }

    pub(super) fn set_causal_timer(&self, cx: &mut Context<'_>) {
        let config = &cx.config.delivery;
        let timeout = config.causal_patience;
        let expiry = config.expire_after;
        let due = self.labels.values().filter_map(|causal| causal.due(timeout, expiry)).min();
        match due {
            Some(due) => cx.timers.set(Timer::Causal, due),
            None => _ = cx.timers.cancel(Timer::Causal),
        }
    }

    pub(super) fn acknowledge_soon(&mut self, cx: &mut Context<'_>, node: NodeId) {
        if let Some(incoming) = self.incoming.get_mut(&node)
            && incoming.mark_ack_pending()
        {
            cx.set_timer(Timer::Acknowledge(node), cx.config.delivery.acknowledge_after);
        }
    }

    /// Sends an acknowledgement of the delivered messages.
    pub(super) fn acknowledge(&mut self, cx: &mut Context<'_>, node: NodeId) {
        let session = cx.routes.session(node).map(|routes| (routes.instance, routes.epoch));
        let peer = session.map(|(instance, _)| instance);
        let Some(incoming) = self.incoming.get_mut(&node) else { return };
        if let Some((_, epoch)) = session {
            incoming.set_session(epoch);
        }

        let from = incoming.from();
        while let Some(acknowledgement) = incoming.acknowledgement() {
            match (peer, incoming.relayed()) {
                (Some(peer), _) if peer == from => {
                    let message = ControlMessage::Acknowledge(Box::new(acknowledgement));
                    cx.send_in_session(node, message);
                }
                // There is no session, but the sender's messages were relayed, so relay the reply.
                (None, Some(channel)) => {
                    let cargo = RelayedFrame::Acknowledgement { life: from.incarnation };
                    let key = None;
                    let destination = Destination::Inbox;
                    let payload = acknowledgement.encode();
                    let parcel = Parcel { to: node, channel, key, cargo, destination, payload };
                    cx.change(Change::Relay(Box::new(parcel)));
                }
                // A later incarnation has its own sequence numbers and would misread this. Without
                // a session, the sender retransmits in the next one and is acknowledged then.
                _ => {}
            }
        }
    }

    /// Sends all acknowledgements that are due, without waiting for their timers.
    pub(crate) fn acknowledge_all(&mut self, cx: &mut Context<'_>) {
        let mut ack_pending: Vec<NodeId> = self.incoming.keys().copied().collect();
        ack_pending.retain(|node| cx.timers.cancel(Timer::Acknowledge(*node)));
        ack_pending.into_iter().for_each(|node| self.acknowledge(cx, node));
    }

    /// Evicts the least recently heard sender if `max_senders` are tracked. Connected senders are
    /// evicted last.
    fn evict_sender_if_full(&mut self, cx: &mut Context<'_>) {
        if self.incoming.len() < cx.config.delivery.max_senders {
            return;
        }

        let eviction_order = |(node, incoming): &(&NodeId, &Incoming)| {
            (cx.routes.session(**node).is_some(), incoming.last_heard(), **node)
        };
        if let Some(oldest) = self.incoming.iter().min_by_key(eviction_order).map(|(node, _)| *node)
        {
            self.incoming.remove(&oldest);
            cx.timers.cancel(Timer::Acknowledge(oldest));
            cx.timers.cancel(Timer::Ordered(oldest));
        }
    }
}

/// Whether a later incarnation of a node is known, from its messages or from the session with it.
/// Relayed messages can arrive late, and must not look like the start of a new incarnation.
fn is_outdated(
    cx: &Context<'_>,
    from: Instance,
    known: Option<&Incoming>,
    peer: Option<Instance>,
) -> bool {
    let is_later = |instance: Instance| instance.incarnation > from.incarnation;
    let is_recent = |known: &Incoming| known.heard_since(cx.now, OLD_INCARNATION_TIMEOUT);
    peer.is_some_and(is_later) || known.is_some_and(|it| is_later(it.from()) && is_recent(it))
}
