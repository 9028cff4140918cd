//! The protocol that adds and removes neighbors.
//!
//! One node sends a `Neighbor` request, and the other replies with `Accept` or `Decline`. If both
//! send a request at the same time, both accept. Either node may send `Disconnect` at any time,
//! which always takes effect. All these messages travel in FIFO order within one session, and the
//! link ends with that session.
//!
//! A request or an `Accept` can cross a `Disconnect` in flight, and must then be ignored. To detect
//! this race, each carries the number of disconnects that its sender has received in the session.
//! The receiver compares it with the number that it has sent. These counters correspond to the
//! disconnect IDs of Erlang's Partisan, but do not outlive the session.

use alloc::vec;
use alloc::vec::Vec;

use super::check::is_inconclusive;
use super::passive::KnownNode;
use super::peers::{Peer, Purpose, State};
use super::shuffle::introductions;
use super::{HyParView, reasons};
use crate::interface::{Change, Context, DialError, Notification, Step, Timer};
use crate::types::log::{Variant, debug};
use crate::types::planted::Bug;
use crate::types::{CloseReason, Duration, NodeId, NodeSpec, Refusal};
use crate::wire::{
    ControlMessage, Declined, DisconnectReason, HyParViewMessage, Introduction, NeighborAccept,
    NeighborDecline, NeighborEnd, NeighborRequest, Priority,
};

impl HyParView {
    /// Whether the active view has a free slot for a peer with this spec. Slots that are held for
    /// pending requests or reserved for other tags are not free.
    pub(super) fn has_free_slot(&self, spec: &NodeSpec) -> bool {
        self.peers.fits(spec, self.held_slots())
    }

    /// How many slots are held for pending requests and for an X-BOT candidate.
    pub(super) fn held_slots(&self) -> usize {
        self.peers.pending_fills().count() + self.xbot.slots_for_candidate()
    }

    /// Picks a random neighbor to evict. Skips reserved slots and partners in an X-BOT exchange.
    pub(super) fn pick_victim(&mut self, except: NodeId) -> Option<NodeId> {
        let free = |peer: &&Peer| {
            peer.node != except
                && !self.peers.is_reserved(peer)
                && !self.xbot.is_committed(peer.node)
        };
        let victims: Vec<NodeId> = self.peers.active().filter(free).map(|peer| peer.node).collect();
        victims.get(self.random.below(victims.len())).copied()
    }

    /// Contacts a node for `purpose`, and dials it first if there is no session.
    pub(super) fn connect_for(&mut self, cx: &mut Context<'_>, known: KnownNode, purpose: Purpose) {
        let instance = known.instance();
        let node = instance.node;

        match self.peers.state(node) {
            Some(State::Idle | State::Draining) => self.on_session_ready(cx, node, purpose),
            // Reuse the dial of a liveness check, because any other purpose takes precedence.
            Some(State::Dialing(Purpose::Check)) => {
                if let Some(peer) = self.peers.get_mut(node) {
                    peer.state = State::Dialing(purpose);
                }
            }
            Some(State::Dialing(_) | State::Requested(_) | State::Active) => {}
            None if node == cx.me.instance.node => {}
            None => {
                let spec = known.spec;
                cx.change(Change::Probe { instance, spec: spec.clone() });
                debug!(cx, "dialing", peer = node, reason = reasons::of_purpose(purpose));
                let state = State::Dialing(purpose);
                self.peers.insert(Peer::new(instance, spec, Default::default(), state));
                // Long enough to try every address, and for a handshake.
                cx.set_timer(Timer::Peer(node), self.config.answer_timeout.saturating_mul(4));
            }
        }
    }

    /// Carries out `purpose` now that there is a session with the node.
    pub(super) fn on_session_ready(
        &mut self,
        cx: &mut Context<'_>,
        node: NodeId,
        purpose: Purpose,
    ) {
        let Some(peer) = self.peers.get(node) else {
            return;
        };

        match purpose {
            // The slot was filled while the dial was in progress.
            Purpose::Fill if !self.has_free_slot(&peer.spec) => self.peers.drain(cx, node),
            // With a free slot, a merge needs no eviction and is an ordinary request.
            Purpose::Merge if self.has_free_slot(&peer.spec) => {
                self.request(cx, node, Purpose::Fill)
            }
            // Merges that evict a neighbor are rate-limited.
            Purpose::Merge if !self.can_merge(cx.now) => {
                let known = peer.to_known();
                self.address_book.insert(known);
                self.peers.drain(cx, node);
            }
            Purpose::Fill | Purpose::Join | Purpose::SplitLink | Purpose::Merge => {
                self.request(cx, node, purpose);
            }
            Purpose::Candidate | Purpose::Exchange => {
                let step = self.xbot.on_connected(cx, &mut self.peers, node, purpose);
                self.apply_xbot_step(cx, step);
            }
            Purpose::Check => self.on_found_alive(cx, node),
        }
    }

    fn request(&mut self, cx: &mut Context<'_>, node: NodeId, purpose: Purpose) {
        let wish = match purpose {
            Purpose::Join => Priority::Join,
            Purpose::Merge => Priority::Merge,
            _ if self.can_split_link(cx) => Priority::High,
            _ => Priority::Low,
        };

        // If a join or merge finds this node without a free slot, it offers the peer a neighbor
        // that it will give up.
        let may_swap = matches!(wish, Priority::Join | Priority::Merge);
        let lacks_slot = self.peers.get(node).is_some_and(|peer| !self.has_free_slot(&peer.spec));
        self.offered = if may_swap && lacks_slot { self.pick_victim(node) } else { None };
        let offer = self.offered.and_then(|node| self.peers.get(node)).map(Peer::introduction);

        let exchange = self.sample(node);
        let Some(peer) = self.peers.get_mut(node) else {
            return;
        };
        peer.state = State::Requested(purpose);
        debug!(cx, "neighbor chosen", peer = node, reason = reasons::of_purpose(purpose));
        let request = NeighborRequest { wish, seen: peer.seen, offer, exchange };
        let message = HyParViewMessage::Neighbor(request.into());
        cx.send(node, ControlMessage::HyParView(message));
        cx.set_timer(Timer::Peer(node), self.config.answer_timeout);
    }

    /// Handles a `Neighbor` request.
    pub(super) fn on_neighbor(
        &mut self,
        cx: &mut Context<'_>,
        node: NodeId,
        request: NeighborRequest,
    ) {
        let NeighborRequest { wish, seen, offer, exchange } = request;
        // The peer has missed this node's leave, and must not pull it back into the cluster.
        if wish != Priority::Join && self.has_left() {
            return self.leave_again(cx, node);
        }

        self.learn(cx, node, exchange);
        self.abort_crossed_exchange(cx, node);

        // Ignore a request that crossed a `Disconnect` from this node.
        let Some(peer) = self.peers.get(node).filter(|peer| peer.sent == seen) else {
            return;
        };
        let has_slot = self.has_free_slot(&peer.spec);
        let requester = peer.introduction();

        match (peer.state, wish) {
            (State::Dialing(_), _) => {}
            (State::Active, _) => self.send_accept(cx, node),
            // Both nodes sent a request at the same time, so both accept. A `Fill` request already
            // holds a slot. For any other, this node evicts a neighbor if necessary.
            (State::Requested(Purpose::Fill), _) => self.accept(cx, node),
            (State::Requested(_), _) if has_slot => self.accept(cx, node),
            (State::Requested(_), _) => self.evict_and_accept(cx, node, vec![requester]),
            (State::Idle | State::Draining, Priority::Join) => {
                self.on_join(cx, node, has_slot, offer)
            }
            (State::Idle | State::Draining, _) if has_slot => self.accept(cx, node),
            (State::Idle | State::Draining, Priority::Low) => {
                self.send_decline(cx, node, Declined::Full);
            }
            (State::Idle | State::Draining, Priority::High) => {
                self.evict_and_accept(cx, node, vec![requester]);
            }
            (State::Idle | State::Draining, Priority::Merge) => {
                let hints = offer.into_iter().chain([requester]).collect();
                match self.can_evict(cx.now) {
                    true => self.evict_and_accept(cx, node, hints),
                    false => self.send_decline(cx, node, Declined::Full),
                }
            }
        }
    }

    pub(super) fn accept(&mut self, cx: &mut Context<'_>, node: NodeId) {
        self.send_accept(cx, node);
        self.activate(cx, node);
    }

    /// Evicts a neighbor to accept `node`, and sends `hints` to the evicted neighbor as possible
    /// replacements. Declines the request if no neighbor can be evicted.
    pub(super) fn evict_and_accept(
        &mut self,
        cx: &mut Context<'_>,
        node: NodeId,
        hints: Vec<Introduction>,
    ) {
        let Some(victim) = self.pick_victim(node) else {
            return self.send_decline(cx, node, Declined::Full);
        };

        self.last_eviction = Some(cx.now);
        self.drop_neighbor(cx, victim, DisconnectReason::Evicted, hints);
        self.accept(cx, node);
    }

    fn send_accept(&mut self, cx: &mut Context<'_>, node: NodeId) {
        let exchange = self.sample(node);
        let seen = self.peers.get(node).map_or(0, |peer| peer.seen);
        let accept = NeighborAccept { seen, exchange };
        let message = HyParViewMessage::Accept(accept.into());
        cx.send(node, ControlMessage::HyParView(message));
    }

    pub(super) fn send_decline(&mut self, cx: &mut Context<'_>, node: NodeId, why: Declined) {
        let exchange = match why {
            Declined::Crowded => introductions(self.join_burst.sample(node, &mut self.random)),
            Declined::Full | Declined::Placed => self.sample_of_both(node),
        };
        debug!(cx, "neighbor request declined", peer = node, reason = Variant(&why));
        self.stats.counters.declined += 1;
        let message = HyParViewMessage::Decline(NeighborDecline { why, exchange }.into());
        cx.send(node, ControlMessage::HyParView(message));
    }

    /// Handles a peer's `Accept` of a request from this node.
    pub(super) fn on_accept(&mut self, cx: &mut Context<'_>, node: NodeId, accept: NeighborAccept) {
        self.learn(cx, node, accept.exchange);

        // Ignore an `Accept` that crossed a `Disconnect` from this node.
        let Some(peer) = self.peers.get(node).filter(|peer| peer.sent == accept.seen) else {
            return;
        };
        let State::Requested(purpose) = peer.state else { return };
        let offered = self.offered.take();

        // The slot that was held for this peer is available to it. Without a slot, this node
        // evicts a neighbor or withdraws its request.
        let held = self.peers.pending_fills().filter(|peer| peer.node != node).count();
        let held = held + self.xbot.slots_for_candidate();
        let has_slot = self.peers.fits(&peer.spec, held);
        if !has_slot
            && !Bug::FullViewAccepts.is_planted()
            && !self.try_evict_for(cx, node, purpose, offered)
        {
            return self.drop_neighbor(cx, node, DisconnectReason::Withdrawn, Vec::new());
        }

        if purpose == Purpose::Merge {
            self.last_merge = Some(cx.now);
        }
        self.activate(cx, node);
    }

    /// Evicts a neighbor for a peer that has accepted a request, if the request's purpose justifies
    /// that. `offered` is the neighbor that this node offered to give up. Returns whether it evicted.
    fn try_evict_for(
        &mut self,
        cx: &mut Context<'_>,
        node: NodeId,
        purpose: Purpose,
        offered: Option<NodeId>,
    ) -> bool {
        match purpose {
            Purpose::SplitLink => {
                let Some(victim) = self.pick_victim(node) else { return false };
                let hints = self.peers.get(node).map(Peer::introduction).into_iter().collect();
                self.drop_neighbor(cx, victim, DisconnectReason::Evicted, hints);
                true
            }
            Purpose::Join | Purpose::Merge => {
                let is_evictable =
                    |node: &NodeId| self.peers.is_active(*node) && !self.xbot.is_committed(*node);
                let offered = offered.filter(is_evictable);
                let Some(victim) = offered.or_else(|| self.pick_victim(node)) else { return false };
                self.drop_neighbor(cx, victim, DisconnectReason::Replaced, Vec::new());
                true
            }
            Purpose::Fill | Purpose::Candidate | Purpose::Exchange | Purpose::Check => false,
        }
    }

    /// Handles a peer's `Decline` of a request from this node.
    pub(super) fn on_decline(
        &mut self,
        cx: &mut Context<'_>,
        node: NodeId,
        decline: NeighborDecline,
    ) {
        self.learn(cx, node, decline.exchange);
        let Some(State::Requested(purpose)) = self.peers.state(node) else {
            return;
        };
        self.on_declined(cx, node, purpose, decline.why);
    }

    /// Handles a declined request: the peer goes to the passive view. If a join was waiting
    /// behind this request, it is sent instead.
    fn on_declined(&mut self, cx: &mut Context<'_>, node: NodeId, purpose: Purpose, why: Declined) {
        debug!(cx, "declined by the peer", peer = node, reason = Variant(&why));
        self.stats.counters.declined_by_peer += 1;

        if purpose == Purpose::Join {
            self.on_join_declined(cx, node, why);
        } else if self.joining.is_through(node) {
            // A pending join has reached this peer and was waiting for the other request to end.
            return self.request(cx, node, Purpose::Join);
        }

        if let Some(peer) = self.peers.get(node) {
            let known = peer.to_known();
            self.add_to_passive(known);
        }
        self.release_or_drain(cx, node);
        if purpose == Purpose::Fill || why == Declined::Crowded {
            self.refill(cx);
        }
    }

    /// Adds a connected peer to the active view.
    pub(super) fn activate(&mut self, cx: &mut Context<'_>, node: NodeId) {
        self.activate_for(cx, node, None);
    }

    /// Gives `node` the slot of the neighbor `replaced`, whose session stays open for
    /// `drain_timeout`.
    pub(super) fn swap(
        &mut self,
        cx: &mut Context<'_>,
        replaced: NodeId,
        node: NodeId,
        drain_timeout: Duration,
    ) {
        let known = self.peers.get(replaced).map(Peer::to_known);
        debug!(cx, "neighbor dropped", peer = replaced, reason = reasons::EXCHANGED);
        self.leave_active_view(cx, replaced);
        cx.set_timer(Timer::Peer(replaced), drain_timeout);
        self.activate_for(cx, node, Some(replaced));
        if let Some(known) = known {
            self.add_to_passive(known);
        }
    }

    fn activate_for(&mut self, cx: &mut Context<'_>, node: NodeId, replaced: Option<NodeId>) {
        let was_isolated = self.peers.is_isolated();
        let Some(peer) = self.peers.get_mut(node) else {
            return;
        };

        debug!(cx, "neighbor added", peer = node, reason = reasons::of_activation(peer.state));
        peer.state = State::Active;
        peer.linked_at = cx.now;
        let instance = peer.instance();
        let spec = peer.spec.clone();
        self.stats.count_gain(cx.now, self.peers.active().count());
        cx.timers.cancel(Timer::Peer(node));
        self.passive.remove(node);
        self.address_book.remove(node);

        cx.change(Change::Keep { instance, spec: spec.clone(), patient: false });
        let incarnation = instance.incarnation;
        cx.notify(Notification::MemberJoined { spec, incarnation });
        match replaced {
            Some(replaced) => cx.neighbor_swapped(replaced, instance),
            None => cx.neighbor_up(instance),
        }
        cx.change(Change::MembersChanged);

        self.unsaved = true;
        self.search.reset_backoff();
        self.tombstones.send_recent(cx, node);

        // After a join burst no shuffle is needed, because the contact has just sent a sample.
        if was_isolated && !self.search.has_joined_in_burst() {
            self.send_shuffle(cx);
        }
        self.contacts.stop_dialing(cx);
        if was_isolated {
            self.search.start_fast(cx, &self.config);
        }
        self.finish_joins(cx, node);
    }

    /// Removes a neighbor from the active view, and notifies the application and the broadcast
    /// layer.
    pub(super) fn deactivate(&mut self, cx: &mut Context<'_>, node: NodeId) {
        self.leave_active_view(cx, node);
        cx.neighbor_down(node);
    }

    /// Like [`HyParView::deactivate`], but does not notify the broadcast layer.
    pub(super) fn leave_active_view(&mut self, cx: &mut Context<'_>, node: NodeId) {
        let Some(peer) = self.peers.get_mut(node).filter(|peer| peer.state == State::Active) else {
            return;
        };

        peer.state = State::Draining;
        cx.notify(Notification::MemberLeft { node });
        cx.change(Change::MembersChanged);
        self.unsaved = true;
        self.joining.settle(cx, node);
        self.on_exchange_peer_lost(cx, node);
    }

    /// Sends `Disconnect` to a neighbor and moves it to the passive view. The session drains.
    pub(super) fn drop_neighbor(
        &mut self,
        cx: &mut Context<'_>,
        node: NodeId,
        why: DisconnectReason,
        hints: Vec<Introduction>,
    ) {
        let Some(known) = self.peers.get(node).map(Peer::to_known) else {
            return;
        };

        debug!(cx, "neighbor dropped", peer = node, reason = reasons::of_disconnect(why));
        self.send_disconnect(cx, node, why, hints);
        self.deactivate(cx, node);
        self.peers.drain(cx, node);
        self.add_to_passive(known);
    }

    /// Sends `Disconnect` and counts it, so that messages that cross it can be detected.
    pub(super) fn send_disconnect(
        &mut self,
        cx: &mut Context<'_>,
        node: NodeId,
        why: DisconnectReason,
        hints: Vec<Introduction>,
    ) {
        if let Some(peer) = self.peers.get_mut(node) {
            peer.sent = peer.sent.wrapping_add(1);
            self.stats.counters.parted += u64::from(peer.state == State::Active);
            let hints = self.hints(node, hints);
            let message = HyParViewMessage::Disconnect(NeighborEnd { why, hints }.into());
            cx.send(node, ControlMessage::HyParView(message));
            cx.on_demand(Step::Dropped(node));
        }
    }

    /// Handles a `Disconnect`: the peer evicts this node, leaves, or withdraws a request.
    pub(super) fn on_disconnect(&mut self, cx: &mut Context<'_>, node: NodeId, end: NeighborEnd) {
        let Some(peer) = self.peers.get_mut(node) else {
            return;
        };
        peer.seen = peer.seen.wrapping_add(1);
        let state = peer.state;
        let instance = peer.instance();
        let known = peer.to_known();

        if end.why == DisconnectReason::Leaving {
            return self.on_removal(cx, node, instance.node, instance.incarnation);
        }

        self.stats.counters.parted_by_peer += u64::from(state == State::Active);
        match state {
            State::Active => self.on_dropped(cx, known, end),
            State::Requested(purpose) => self.on_declined(cx, node, purpose, Declined::Full),
            // The peer may have aborted an X-BOT exchange.
            State::Idle | State::Draining => self.on_exchange_peer_lost(cx, node),
            State::Dialing(_) => {}
        }
    }

    /// Handles the `Disconnect` of a neighbor that stays in the cluster.
    fn on_dropped(&mut self, cx: &mut Context<'_>, known: KnownNode, end: NeighborEnd) {
        let node = known.node;
        debug!(cx, "dropped by a neighbor", peer = node, reason = reasons::of_disconnect(end.why));
        if let DisconnectReason::Exchanged(round) = end.why
            && self.xbot.expects_disconnect(&self.peers, node, round)
        {
            let step = self.xbot.on_expected_disconnect(cx, &self.peers);
            self.apply_xbot_step(cx, step);
            return self.add_to_passive(known);
        }

        self.deactivate(cx, node);
        // The peer normally closes the session. This timer is a fallback in case it fails.
        cx.set_timer(Timer::Peer(node), self.config.draining.saturating_mul(2));
        self.add_to_passive(known);

        self.learn_hints(cx, node, end.hints.into());
        match end.why {
            // Another node is about to send this one a neighbor request.
            DisconnectReason::Replaced => self.search.postpone(cx, &self.config),
            _ => self.search_after_disconnect(cx, node),
        }
    }

    /// Closes a session that the overlay does not need, unless it still carries a backlog of broadcasts.
    fn release_or_drain(&mut self, cx: &mut Context<'_>, node: NodeId) {
        if !cx.neighbors.draining.contains(&node) {
            return self.release(cx, node);
        }
        self.peers.drain(cx, node);
        self.joining.retry(cx, node);
        self.on_exchange_peer_lost(cx, node);
    }

    /// Immediately closes a session that is no longer needed.
    pub(super) fn release(&mut self, cx: &mut Context<'_>, node: NodeId) {
        if self.peers.remove(node).is_some() {
            cx.timers.cancel(Timer::Peer(node));
            cx.change(Change::Release { node, reason: CloseReason::NotWanted });
            self.joining.retry(cx, node);
            self.on_exchange_peer_lost(cx, node);
        }
    }

    /// Handles [`Timer::Peer`]: a dial or request timed out, or an unused session has expired.
    pub(super) fn on_peer_timeout(&mut self, cx: &mut Context<'_>, node: NodeId) {
        let Some(peer) = self.peers.get(node) else {
            return;
        };
        let state = peer.state;
        let known = peer.to_known();

        match state {
            State::Dialing(purpose) => {
                cx.change(Change::Release { node, reason: CloseReason::NotWanted });
                self.peers.remove(node);
                self.on_unreachable(cx, known, purpose);
            }
            State::Requested(purpose) => {
                debug!(cx, "neighbor request timed out", peer = node);
                self.release(cx, node);
                self.add_to_passive(known);
                self.passive.suspect(node);
                self.on_attempt_failed(cx, purpose, node);
            }
            State::Idle | State::Draining => self.release_or_drain(cx, node),
            State::Active => {}
        }
    }

    /// Handles a failed dial of a known node.
    pub(super) fn on_probe_failed(&mut self, cx: &mut Context<'_>, node: NodeId, error: DialError) {
        let Some(State::Dialing(purpose)) = self.peers.state(node) else {
            return;
        };

        // Both nodes dialed at the same time. The peer's connection will establish the session.
        if let DialError::Closed(CloseReason::Refused(
            Refusal::SimultaneousDial | Refusal::AlreadyConnected,
        )) = error
        {
            return;
        }

        cx.timers.cancel(Timer::Peer(node));
        let Some(peer) = self.peers.remove(node) else {
            return;
        };
        let known = peer.to_known();
        self.anonymous_dials.on_probe_failed(cx, &known, error);

        // A liveness check keeps the node if the error does not show that it is dead.
        if !(purpose == Purpose::Check && is_inconclusive(error)) {
            self.on_unreachable(cx, known, purpose);
        }
    }

    /// Moves an unreachable node from the passive view to the address book.
    fn on_unreachable(&mut self, cx: &mut Context<'_>, known: KnownNode, purpose: Purpose) {
        let node = known.node;
        debug!(cx, "kept out of the passive view", peer = node, reason = "unreachable");
        self.passive.remove(node);
        if !self.tombstones.covers(known.instance()) {
            self.address_book.mark_unreachable(known);
        }

        self.joining.retry(cx, node);
        // `Merge` keeps redialing nodes that are known to be unreachable, so its failures do not
        // suggest that more nodes have died.
        if purpose != Purpose::Merge {
            self.checks.schedule(&self.config);
        }
        self.on_attempt_failed(cx, purpose, node);
    }

    /// Handles a failed dial or request, and tries another node if the purpose calls for it.
    pub(super) fn on_attempt_failed(
        &mut self,
        cx: &mut Context<'_>,
        purpose: Purpose,
        node: NodeId,
    ) {
        match purpose {
            Purpose::Fill => self.refill(cx),
            Purpose::Candidate | Purpose::Exchange => self.on_exchange_peer_lost(cx, node),
            Purpose::Check => self.check(cx),
            Purpose::Join | Purpose::SplitLink | Purpose::Merge => {}
        }
    }
}
