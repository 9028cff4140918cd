//! Received messages: each is delivered once, causal and ordered ones in their order, and
//! acknowledged.

use alloc::boxed::Box;
use alloc::vec::Vec;

use bytes::Bytes;

use super::Deliveries;
use super::causal::Waiting;
use super::incoming::{Arrival, Incoming, Novelty};
use super::receivers::is_missing_for_good;
use super::reused_numbers::hash_content;
use crate::interface::{Action, Change, Context, Delivery, Parcel, Step, Timer, Transport};
use crate::messaging::relay::known::OLD_INCARNATION_TIMEOUT;
use crate::types::planted::Bug;
use crate::types::{ChannelId, Duration, Instance, LabelId, NodeId};
use crate::wire::{
    Acknowledgement, CausalHeader, ControlMessage, Dependency, Destination, InOrder, RelayedFrame,
    ReliableHeader,
};

impl Deliveries {
    /// The record of messages from this incarnation of a node. `None` if a later one is known: its
    /// relayed messages can arrive before the session with the earlier one ends.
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
            if let Some(known) = known.filter(|_| is_peer && cx.config.on_demand.enabled) {
                cx.on_demand(Step::Outdated(known.from()));
            }
            return None;
        }
        if known.is_none() {
            self.make_room(cx);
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
        let ahead = cx.config.delivery.max_ahead;
        let Some(incoming) = self.incoming_of(cx, from) else { return };
        let sequence = header.sequence;
        let mut terms = header.terms;
        // The sender has given up the messages below the floor. Messages that waited for them are
        // delivered first.
        incoming.give_up_below(header.floor.min(sequence));
        let holds = incoming.held() > 0;
        if holds {
            self.deliver_released(cx, from);
        }
        let Some(incoming) = self.incoming.get_mut(&from.node) else { return };
        let content_hash = hash_content(&header.destination, &payload);
        if Bug::ComparesContents.is_planted() {
            terms.id.get_or_insert_with(|| content_hash.into());
        }
        let novelty = match incoming.judge(sequence, ahead) {
            Novelty::Known if incoming.is_repeated(sequence, content_hash) => Novelty::New,
            novelty => novelty,
        };
        match novelty {
            Novelty::New => {
                incoming.note_content_hash(sequence, content_hash);
                let from_node = from.node;
                let destination = header.destination;
                let delivery = Delivery { from: from_node, channel, relayed, destination, payload };
                let arrival = Arrival { delivery, terms };
                match header.causal {
                    Some(causal) => self.take_causal(cx, from, sequence, (causal, arrival)),
                    None => self.take(cx, from, sequence, arrival),
                }
            }
            Novelty::Known => {
                incoming.on_duplicate(sequence);
                self.counters.duplicates += 1;
                self.acknowledge_soon(cx, from.node);
            }
            // It is acknowledged when it is delivered.
            Novelty::Waits => {
                self.counters.duplicates += 1;
                header.causal.into_iter().for_each(|causal| self.update_causal(cx, from, causal));
            }
            Novelty::TooFar => self.counters.refused += 1,
        }
        if holds {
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
        let patience = config.causal_patience;
        let most = config.max_waiting;
        let label = header.label;
        let since = cx.now;
        let Some(barrier) = self.labels.get_mut(&label) else {
            return self.counters.unknown_label += 1;
        };
        // One sender's messages with a label are an order, so a late one that failed is dropped.
        arrival.terms.order = Some(InOrder { order: label.as_u64(), after: None });
        // The first message takes the long way, which sets the timer.
        let passes = !barrier.is_empty() && barrier.can_pass(cx, &header);
        let waiting = Waiting { from, sequence, header, arrival, since, dated: since };
        if passes {
            return self.deliver_in_causal_order(cx, waiting);
        }
        if barrier.take(cx, waiting, most) {
            if let Some(incoming) = self.incoming.get_mut(&from.node) {
                incoming.wait(sequence);
            }
            self.deliver_causal(cx, label, patience);
        } else {
            self.counters.refused += 1;
        }
    }

    /// Handles a waiting causal message that arrived again.
    fn update_causal(&mut self, cx: &mut Context<'_>, from: Instance, header: CausalHeader) {
        let label = header.label;
        if self.labels.get_mut(&label).is_some_and(|causal| causal.update(cx.now, from, header)) {
            self.deliver_causal(cx, label, cx.config.delivery.causal_patience);
        }
    }

    /// Delivers a message, or holds it if its predecessor is missing. A held message can arrive
    /// again with another predecessor, if the first one has failed.
    fn take(&mut self, cx: &mut Context<'_>, from: Instance, sequence: u64, arrival: Arrival) {
        let Some(incoming) = self.incoming.get_mut(&from.node) else { return };
        let after = arrival.terms.order.and_then(|order| order.after);
        let since = incoming.take_held(sequence).map(|(since, _)| since);
        self.counters.duplicates += u64::from(since.is_some());
        let timer = Timer::Ordered(from.node);
        let Some(after) = after.filter(|after| !incoming.has(*after)) else {
            if since.is_some() && incoming.held() == 0 {
                cx.timers.cancel(timer);
            }
            self.deliver(cx, from, sequence, arrival);
            return;
        };
        let most = cx.config.delivery.max_waiting;
        let patience = cx.config.delivery.causal_patience;
        if incoming.held() >= most
            || incoming.held_bytes >= cx.config.delivery.max_outstanding_bytes
        {
            return self.counters.refused += 1;
        }
        let since = since.unwrap_or(cx.now);
        incoming.hold(sequence, after, since, arrival);
        if cx.timers.due(timer).is_none() {
            cx.timers.set(timer, since + patience);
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
    /// predecessors have failed by now, or the sender has ended.
    pub(super) fn deliver_overdue_ordered(&mut self, cx: &mut Context<'_>, node: NodeId) {
        let patience = cx.config.delivery.causal_patience;
        while let Some(incoming) = self.incoming.get_mut(&node)
            && let Some((since, sequence)) = incoming.longest_held()
        {
            if since + patience > cx.now {
                return cx.timers.set(Timer::Ordered(node), since + patience);
            }
            let from = incoming.from();
            if let Some((_, arrival)) = incoming.take_held(sequence) {
                self.counters.out_of_order += 1;
                self.deliver(cx, from, sequence, arrival);
            }
            self.deliver_released(cx, from);
        }
    }

    /// Records the application's identifier of a message. Returns whether no earlier message had
    /// it.
    pub(super) fn is_new_id(
        &mut self,
        cx: &mut Context<'_>,
        from: Instance,
        id: Option<u128>,
    ) -> bool {
        let most = cx.config.delivery.max_ids;
        id.is_none()
            || self.incoming_of(cx, from).is_none_or(|incoming| incoming.is_new_id(id, most))
    }

    /// Handles a message or an acknowledgement that came through other nodes.
    pub(super) fn receive_relayed(
        &mut self,
        cx: &mut Context<'_>,
        transport: &mut impl Transport,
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
                self.receive(cx, (from, parcel.channel, true), header, parcel.payload.clone());
            }
            RelayedFrame::Acknowledgement { life } => {
                if life == cx.me.instance.incarnation
                    && let Some(acknowledgement) = Acknowledgement::decode(&parcel.payload)
                {
                    self.acknowledged(cx, transport, from, &acknowledgement);
                }
            }
        }
    }

    /// Delivers a message whose turn has come. Returns whether later messages may follow it.
    fn deliver(
        &mut self,
        cx: &mut Context<'_>,
        from: Instance,
        sequence: u64,
        arrival: Arrival,
    ) -> bool {
        let Arrival { delivery, terms } = arrival;
        if !cx.has_receiver(&delivery.destination) {
            let for_good = is_missing_for_good(&delivery.destination);
            self.refuse(cx, from, sequence, for_good);
            return for_good;
        }
        let most = cx.config.delivery.max_ids;
        // A causal message may have waited until its sender was forgotten or was restarted.
        let incoming = self.incoming.get_mut(&from.node);
        let mut incoming = incoming.filter(|incoming| incoming.from() == from);
        if incoming.as_ref().is_some_and(|known| known.is_overtaken(sequence, terms.order)) {
            // It is not acknowledged, because its sender has given it up.
            self.counters.overtaken += 1;
            return false;
        }
        if incoming.as_mut().is_none_or(|known| known.is_new_id(terms.id, most)) {
            self.counters.delivered += 1;
            cx.act(Action::Deliver(delivery));
        } else {
            self.counters.duplicates += 1;
        }
        // Messages of an earlier incarnation are not acknowledged.
        if let Some(incoming) = incoming
            && incoming.delivered(from, sequence)
        {
            incoming.keeps(sequence, terms.order);
            self.acknowledge_soon(cx, from.node);
        }
        true
    }

    /// Drops a message that has no receiver, without acknowledging it. Its sender retransmits it,
    /// unless it is told that the receiver is missing for good.
    fn refuse(&mut self, cx: &mut Context<'_>, from: Instance, sequence: u64, for_good: bool) {
        self.counters.refused += 1;
        let incoming = self.incoming.get_mut(&from.node);
        let Some(incoming) = incoming.filter(|incoming| incoming.from() == from) else { return };
        incoming.dropped(sequence);
        if for_good {
            incoming.reject(sequence);
            self.acknowledge_soon(cx, from.node);
        }
    }

    fn deliver_in_causal_order(&mut self, cx: &mut Context<'_>, waiting: Waiting) {
        let label = waiting.header.label;
        let number = waiting.header.number;
        let message = Dependency { origin: waiting.from, number };
        if self.labels.get(&label).is_some_and(|causal| causal.has_passed(message)) {
            return self.drop_overtaken(&waiting);
        }
        while let Some(causal) = self.labels.get_mut(&label)
            && let Some(overtaken) = causal.next_overtaken(cx, &waiting)
        {
            self.drop_overtaken(&overtaken);
        }
        let Waiting { from, sequence, header, arrival, dated, .. } = waiting;
        if self.deliver(cx, from, sequence, arrival)
            && let Some(causal) = self.labels.get_mut(&label)
        {
            causal.deliver(cx, from, &header, dated);
        }
    }

    /// Drops a causal message that has lost its place in the order, without acknowledging it.
    fn drop_overtaken(&mut self, waiting: &Waiting) {
        self.counters.overtaken += 1;
        let incoming = self.incoming.get_mut(&waiting.from.node);
        if let Some(incoming) = incoming.filter(|incoming| incoming.from() == waiting.from) {
            incoming.dropped(waiting.sequence);
        }
    }

    /// Delivers the causal messages that need not wait, and those that have waited too long.
    fn deliver_causal(&mut self, cx: &mut Context<'_>, label: LabelId, patience: Duration) {
        while let Some(causal) = self.labels.get_mut(&label)
            && let Some((waiting, patient)) = causal.next(cx, patience)
        {
            self.counters.out_of_patience += u64::from(!patient);
            self.deliver_in_causal_order(cx, waiting);
        }
        self.set_causal_timer(cx);
    }

    /// Delivers the causal messages of all labels that need not wait.
    pub(super) fn deliver_all_causal(&mut self, cx: &mut Context<'_>) {
        let patience = cx.config.delivery.causal_patience;
        let waits = self.labels.iter().filter(|(_, causal)| causal.is_waiting());
        let labels: Vec<LabelId> = waits.map(|(label, _)| *label).collect();
        for label in labels {
            self.deliver_causal(cx, label, patience);
        }
    }

    /// Delivers causal messages that have waited long enough, and removes old dependencies.
    pub(super) fn deliver_overdue_causal(&mut self, cx: &mut Context<'_>) {
        let patience = cx.config.delivery.causal_patience;
        self.labels.values_mut().for_each(|causal| causal.forget_old(cx.now, patience));
        self.deliver_all_causal(cx);
        self.set_causal_timer(cx);
    }

    pub(super) fn set_causal_timer(&self, cx: &mut Context<'_>) {
        let config = &cx.config.delivery;
        let patience = config.causal_patience;
        let expiry = config.expire_after;
        let due = self.labels.values().filter_map(|causal| causal.due(patience, expiry)).min();
        match due {
            Some(due) => cx.timers.set(Timer::Causal, due),
            None => _ = cx.timers.cancel(Timer::Causal),
        }
    }

    pub(super) fn acknowledge_soon(&mut self, cx: &mut Context<'_>, node: NodeId) {
        if let Some(incoming) = self.incoming.get_mut(&node)
            && incoming.owe()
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
                    cx.send_in_session(
                        node,
                        ControlMessage::Acknowledge(Box::new(acknowledgement)),
                    );
                }
                (None, Some(channel)) => {
                    let cargo = RelayedFrame::Acknowledgement { life: from.incarnation };
                    let key = None;
                    let destination = Destination::Inbox;
                    let payload = acknowledgement.encode();
                    let parcel = Parcel { to: node, channel, key, cargo, destination, payload };
                    cx.change(Change::Relay(Box::new(parcel)));
                }
                // A later incarnation has numbers of its own. Without a session, the sender
                // retransmits after the next one begins, and the messages are acknowledged then.
                _ => {}
            }
        }
    }

    /// Sends all acknowledgements that are due, without waiting for their timers.
    pub(crate) fn acknowledge_all(&mut self, cx: &mut Context<'_>) {
        let mut owed: Vec<NodeId> = self.incoming.keys().copied().collect();
        owed.retain(|node| cx.timers.cancel(Timer::Acknowledge(*node)));
        owed.into_iter().for_each(|node| self.acknowledge(cx, node));
    }

    /// If there are `max_senders` records, removes the one that was silent for longest. Connected
    /// senders are removed last.
    fn make_room(&mut self, cx: &mut Context<'_>) {
        if self.incoming.len() < cx.config.delivery.max_senders {
            return;
        }
        let age = |(node, incoming): &(&NodeId, &Incoming)| {
            (cx.routes.session(**node).is_some(), incoming.heard(), **node)
        };
        if let Some(oldest) = self.incoming.iter().min_by_key(age).map(|(node, _)| *node) {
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
