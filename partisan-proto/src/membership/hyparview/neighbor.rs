//! Becoming neighbors, and ending that.
//!
//! Two nodes agree to be neighbors within one session, whose messages arrive in order. The
//! agreement ends with the session. One node asks, the other accepts or declines; if both ask, both
//! accept. Either node may disconnect at any time, and that always takes effect.
//!
//! A message that crossed a disconnect is void. Each request and each acceptance carries the number
//! of disconnects that its sender has received within the session, and the receiver compares it
//! with the number that it has sent. These are the disconnect ids of Partisan in Erlang, without
//! their memory across sessions and incarnations.

use alloc::vec;
use alloc::vec::Vec;

use super::HyParView;
use super::check::is_inconclusive;
use super::passive::Known;
use super::peers::{Peer, Purpose, State};
use crate::interface::{Change, Context, DialError, Notification, Timer};
use crate::types::planted::Bug;
use crate::types::{CloseReason, Duration, NodeId, NodeSpec, Refusal};
use crate::wire::{
    ControlMessage, Declined, DisconnectReason, HyParViewMessage, Introduction, NeighborAccept,
    NeighborDecline, NeighborEnd, NeighborRequest, Priority,
};

impl HyParView {
    /// Whether there is room for a peer with this spec. Places that are kept for other nodes are
    /// not free.
    pub(super) fn has_room(&self, spec: &NodeSpec) -> bool {
        self.fits(spec, self.places_kept())
    }

    /// How many places are kept, for nodes that were asked or for the candidate of an exchange.
    pub(super) fn places_kept(&self) -> usize {
        self.peers.asked().count() + self.places_for_candidate()
    }

    /// Like [`HyParView::has_room`], with `pledged` as the number of places that are kept.
    pub(super) fn fits(&self, spec: &NodeSpec, pledged: usize) -> bool {
        let taken = self.peers.active().count() + pledged;
        if taken >= self.config.active_size || self.config.reservations.is_empty() {
            return taken < self.config.active_size;
        }
        let open = self.config.reservations.iter().map(|(tag, places)| {
            let holders = self.peers.active().filter(|peer| peer.has(tag)).count();
            let kept = places.saturating_sub(holders);
            if spec.tags().contains(tag) { 0 } else { kept }
        });
        taken + open.sum::<usize>() < self.config.active_size
    }

    /// Whether a neighbor has a place that is reserved for its tag.
    pub(super) fn is_reserved(&self, peer: &Peer) -> bool {
        self.config.reservations.iter().any(|(tag, places)| {
            peer.has(tag) && self.peers.active().filter(|other| other.has(tag)).count() <= *places
        })
    }

    /// A random neighbor that may be dropped.
    pub(super) fn pick_victim(&mut self, except: NodeId) -> Option<NodeId> {
        let free = |peer: &&Peer| {
            peer.node != except && !self.is_reserved(peer) && !self.is_committed(peer.node)
        };
        let victims: Vec<NodeId> = self.peers.active().filter(free).map(|peer| peer.node).collect();
        victims.get(self.random.below(victims.len())).copied()
    }

    /// Asks a node for `purpose`. Without a session, dials the node first.
    pub(super) fn seek(&mut self, cx: &mut Context<'_>, known: Known, purpose: Purpose) {
        let instance = known.instance();
        let node = instance.node;
        match self.peers.state(node) {
            Some(State::Stranger | State::Draining) => self.pursue(cx, node, purpose),
            // The new purpose takes precedence over a mere check.
            Some(State::Dialled(Purpose::Check)) => {
                if let Some(peer) = self.peers.get_mut(node) {
                    peer.state = State::Dialled(purpose);
                }
            }
            Some(State::Dialled(_) | State::Asked(_) | State::Active) => {}
            None if node == cx.me.instance.node => {}
            None => {
                let spec = known.spec;
                cx.change(Change::Probe { instance, spec: spec.clone() });
                let state = State::Dialled(purpose);
                self.peers.insert(Peer::new(instance, spec, Default::default(), state));
                // Long enough to try every address, and for a handshake.
                cx.set_timer(Timer::Peer(node), self.config.answer_timeout.saturating_mul(4));
            }
        }
    }

    /// There is a session with a node that this node looked for: asks it.
    pub(super) fn pursue(&mut self, cx: &mut Context<'_>, node: NodeId, purpose: Purpose) {
        let Some(peer) = self.peers.get(node) else {
            return;
        };
        match purpose {
            Purpose::Fill if !self.has_room(&peer.spec) => self.drain(cx, node),
            Purpose::Merge if self.has_room(&peer.spec) => self.request(cx, node, Purpose::Fill),
            Purpose::Merge if !self.may_merge(cx.now) => {
                let known = peer.introduction().into();
                self.book.remember(known);
                self.drain(cx, node);
            }
            Purpose::Fill | Purpose::Join | Purpose::Place | Purpose::Merge => {
                self.request(cx, node, purpose);
            }
            Purpose::Candidate | Purpose::Exchange => self.measure(cx, node, purpose),
            Purpose::Check => self.on_found_alive(cx, node),
        }
    }

    fn request(&mut self, cx: &mut Context<'_>, node: NodeId, purpose: Purpose) {
        let wish = match purpose {
            Purpose::Join => Priority::Join,
            Purpose::Merge => Priority::Merge,
            _ if self.may_split(cx) => Priority::High,
            _ => Priority::Low,
        };
        let trades = matches!(wish, Priority::Join | Priority::Merge);
        let full = self.peers.get(node).is_some_and(|peer| !self.has_room(&peer.spec));
        self.offered = if trades && full { self.pick_victim(node) } else { None };
        let offer = self.offered.and_then(|node| self.peers.get(node)).map(Peer::introduction);
        let exchange = self.sample(node);
        let Some(peer) = self.peers.get_mut(node) else {
            return;
        };
        peer.state = State::Asked(purpose);
        let request = NeighborRequest { wish, seen: peer.seen, offer, exchange };
        let message = HyParViewMessage::Neighbor(request.into());
        cx.send(node, ControlMessage::HyParView(message));
        cx.set_timer(Timer::Peer(node), self.config.answer_timeout);
    }

    /// A peer asks to become a neighbor.
    pub(super) fn on_neighbor(
        &mut self,
        cx: &mut Context<'_>,
        node: NodeId,
        request: NeighborRequest,
    ) {
        let NeighborRequest { wish, seen, offer, exchange } = request;
        if wish != Priority::Join && self.has_left() {
            return self.leave_again(cx, node);
        }
        self.learn(cx, node, exchange);
        if let Some(State::Asked(Purpose::Candidate | Purpose::Exchange)) = self.peers.state(node) {
            // The peer has not seen the request of this node yet, and will refuse it.
            self.end_exchange_with(cx, node);
        }
        let Some(peer) = self.peers.get(node).filter(|peer| peer.sent == seen) else {
            return;
        };
        let room = self.has_room(&peer.spec);
        let newcomer = peer.introduction();
        match (peer.state, wish) {
            (State::Dialled(_), _) => {}
            (State::Active, _) => self.send_accept(cx, node),
            // Places are kept for nodes that were asked to fill one. For other nodes that were
            // asked, this node makes room.
            (State::Asked(Purpose::Fill), _) => self.accept(cx, node),
            (State::Asked(_), _) if room => self.accept(cx, node),
            (State::Asked(_), _) => self.accept_instead(cx, node, vec![newcomer]),
            (State::Stranger | State::Draining, Priority::Join) => {
                self.on_join(cx, node, room, offer)
            }
            (State::Stranger | State::Draining, _) if room => self.accept(cx, node),
            (State::Stranger | State::Draining, Priority::Low) => {
                self.send_decline(cx, node, Declined::Full);
            }
            (State::Stranger | State::Draining, Priority::High) => {
                self.accept_instead(cx, node, vec![newcomer]);
            }
            (State::Stranger | State::Draining, Priority::Merge) => {
                let hints = offer.into_iter().chain([newcomer]).collect();
                match self.may_evict(cx.now) {
                    true => self.accept_instead(cx, node, hints),
                    false => self.send_decline(cx, node, Declined::Full),
                }
            }
        }
    }

    pub(super) fn accept(&mut self, cx: &mut Context<'_>, node: NodeId) {
        self.send_accept(cx, node);
        self.activate(cx, node);
    }

    /// Accepts a neighbor in the place of another one, and tells the dropped one which nodes to
    /// ask.
    pub(super) fn accept_instead(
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
            Declined::Crowded => self.crowd_sample(node),
            Declined::Full | Declined::Placed => self.sample_of_both(node),
        };
        self.tally.counters.declined += 1;
        let message = HyParViewMessage::Decline(NeighborDecline { why, exchange }.into());
        cx.send(node, ControlMessage::HyParView(message));
    }

    /// A peer accepts a request of this node.
    pub(super) fn on_accept(&mut self, cx: &mut Context<'_>, node: NodeId, accept: NeighborAccept) {
        self.learn(cx, node, accept.exchange);
        let peer = self.peers.get(node).filter(|peer| peer.sent == accept.seen);
        let Some(State::Asked(purpose)) = peer.map(|peer| peer.state) else {
            return;
        };
        let offered = self.offered.take();
        let free = |node: &NodeId| self.peers.is_active(*node) && !self.is_committed(*node);
        let offered = offered.filter(free);
        // The place that was kept for this peer does not count against it.
        let pledged = self.peers.asked().filter(|peer| peer.node != node).count();
        let pledged = pledged + self.places_for_candidate();
        let room = peer.is_some_and(|peer| self.fits(&peer.spec, pledged));
        if !room && !Bug::FullViewAccepts.is_planted() {
            let (victim, why, hints) = match purpose {
                Purpose::Place => {
                    let newcomer = peer.map(Peer::introduction).into_iter().collect();
                    (self.pick_victim(node), DisconnectReason::Evicted, newcomer)
                }
                Purpose::Join | Purpose::Merge => {
                    let victim = offered.or_else(|| self.pick_victim(node));
                    (victim, DisconnectReason::Replaced, Vec::new())
                }
                Purpose::Fill | Purpose::Candidate | Purpose::Exchange | Purpose::Check => {
                    (None, DisconnectReason::Evicted, Vec::new())
                }
            };
            let Some(victim) = victim else {
                return self.drop_neighbor(cx, node, DisconnectReason::Withdrawn, Vec::new());
            };
            self.drop_neighbor(cx, victim, why, hints);
        }
        if purpose == Purpose::Merge {
            self.last_merge = Some(cx.now);
        }
        self.activate(cx, node);
    }

    /// A peer declines a request of this node.
    pub(super) fn on_decline(
        &mut self,
        cx: &mut Context<'_>,
        node: NodeId,
        decline: NeighborDecline,
    ) {
        self.learn(cx, node, decline.exchange);
        let Some(State::Asked(purpose)) = self.peers.state(node) else {
            return;
        };
        self.on_declined(cx, node, purpose, decline.why);
    }

    fn on_declined(&mut self, cx: &mut Context<'_>, node: NodeId, purpose: Purpose, why: Declined) {
        self.tally.counters.declined_by_peer += 1;
        if purpose == Purpose::Join {
            self.on_join_declined(cx, node, why);
        } else if self.joining.is_through(node) {
            return self.request(cx, node, Purpose::Join);
        }
        if let Some(peer) = self.peers.get(node) {
            let known = peer.introduction().into();
            self.reserve(known);
        }
        self.release(cx, node);
        if purpose == Purpose::Fill || why == Declined::Crowded {
            self.refill(cx);
        }
    }

    /// Makes a peer a neighbor.
    pub(super) fn activate(&mut self, cx: &mut Context<'_>, node: NodeId) {
        self.activate_for(cx, node, None);
    }

    /// Makes `node` a neighbor in the place of `gone`. The session with `gone` goes on for
    /// `lasting`.
    pub(super) fn swap(
        &mut self,
        cx: &mut Context<'_>,
        gone: NodeId,
        node: NodeId,
        lasting: Duration,
    ) {
        let known = self.peers.get(gone).map(|peer| peer.introduction().into());
        self.leave_active_view(cx, gone);
        cx.set_timer(Timer::Peer(gone), lasting);
        self.activate_for(cx, node, Some(gone));
        if let Some(known) = known {
            self.reserve(known);
        }
    }

    fn activate_for(&mut self, cx: &mut Context<'_>, node: NodeId, gone: Option<NodeId>) {
        let alone = self.is_isolated();
        let Some(peer) = self.peers.get_mut(node) else {
            return;
        };
        peer.state = State::Active;
        let instance = peer.instance();
        let spec = peer.spec.clone();
        self.count_gain(cx.now);
        cx.timers.cancel(Timer::Peer(node));
        self.passive.remove(node);
        self.book.forget(node);
        cx.change(Change::Keep { instance, spec: spec.clone(), patient: false });
        let incarnation = instance.incarnation;
        cx.notify(Notification::MemberJoined { spec, incarnation });
        match gone {
            Some(gone) => cx.neighbor_swapped(gone, instance),
            None => cx.neighbor_up(instance),
        }
        cx.change(Change::MembersChanged);
        self.unsaved = true;
        self.search.failed_searches = 0;
        self.tell_removals(cx, node);
        // A node that joined in a crowd was told of other nodes a moment ago.
        if alone && !self.search.crowded {
            self.send_sample(cx);
        }
        self.stop_old_contacts(cx);
        if alone {
            self.start_hurry(cx);
        }
        self.finish_joins(cx, node);
    }

    /// A neighbor stops being one: updates the view, and tells the application and the broadcast
    /// overlay.
    pub(super) fn deactivate(&mut self, cx: &mut Context<'_>, node: NodeId) {
        self.leave_active_view(cx, node);
        cx.neighbor_down(node);
    }

    /// Like [`HyParView::deactivate`], but does not tell the broadcast overlay.
    pub(super) fn leave_active_view(&mut self, cx: &mut Context<'_>, node: NodeId) {
        let Some(peer) = self.peers.get_mut(node).filter(|peer| peer.state == State::Active) else {
            return;
        };
        peer.state = State::Draining;
        cx.notify(Notification::MemberLeft { node });
        cx.change(Change::MembersChanged);
        self.unsaved = true;
        self.joining.settle(cx, node);
        self.on_lost_in_round(cx, node);
    }

    /// Drops a neighbor. The session goes on for a while.
    pub(super) fn drop_neighbor(
        &mut self,
        cx: &mut Context<'_>,
        node: NodeId,
        why: DisconnectReason,
        hints: Vec<Introduction>,
    ) {
        let Some(known) = self.peers.get(node).map(|peer| peer.introduction().into()) else {
            return;
        };
        self.send_disconnect(cx, node, why, hints);
        self.deactivate(cx, node);
        self.drain(cx, node);
        self.reserve(known);
    }

    /// Tells a peer that this node drops it.
    pub(super) fn send_disconnect(
        &mut self,
        cx: &mut Context<'_>,
        node: NodeId,
        why: DisconnectReason,
        hints: Vec<Introduction>,
    ) {
        if let Some(peer) = self.peers.get_mut(node) {
            peer.sent = peer.sent.wrapping_add(1);
            self.tally.counters.parted += u64::from(peer.state == State::Active);
            let hints = self.hints(node, hints);
            let message = HyParViewMessage::Disconnect(NeighborEnd { why, hints }.into());
            cx.send(node, ControlMessage::HyParView(message));
        }
    }

    /// A peer that was asked to take part in an exchange asks for something else. Its request takes
    /// precedence, so this node ends the exchange.
    fn end_exchange_with(&mut self, cx: &mut Context<'_>, node: NodeId) {
        self.drain(cx, node);
        self.on_lost_in_round(cx, node);
    }

    /// Keeps the session with a former neighbor for `draining`, so that messages in flight arrive.
    pub(super) fn drain(&mut self, cx: &mut Context<'_>, node: NodeId) {
        if let Some(peer) = self.peers.get_mut(node) {
            peer.state = State::Draining;
            cx.set_timer(Timer::Peer(node), self.config.draining);
        }
    }

    /// A peer disconnects: it drops this node as a neighbor, or withdraws a request.
    pub(super) fn on_disconnect(&mut self, cx: &mut Context<'_>, node: NodeId, end: NeighborEnd) {
        let Some(peer) = self.peers.get_mut(node) else {
            return;
        };
        peer.seen = peer.seen.wrapping_add(1);
        let state = peer.state;
        let instance = peer.instance();
        let known: Known = peer.introduction().into();
        if end.why == DisconnectReason::Leaving {
            return self.on_removal(cx, node, instance.node, instance.incarnation);
        }
        let hints: Vec<Introduction> = end.hints.into();
        self.tally.counters.parted_by_peer += u64::from(state == State::Active);
        match state {
            State::Active => {
                let exchanged = match end.why {
                    DisconnectReason::Exchanged(round) => self.on_exchanged(cx, node, round),
                    _ => false,
                };
                if exchanged {
                    return self.reserve(known);
                }
                self.deactivate(cx, node);
                // The peer ends the session first, unless it fails.
                cx.set_timer(Timer::Peer(node), self.config.draining.saturating_mul(2));
                self.reserve(known);
                self.learn_hints(cx, node, hints);
                match end.why {
                    // Another node is about to ask this one.
                    DisconnectReason::Replaced => self.postpone_search(cx),
                    _ => self.search_after_parting(cx, node),
                }
            }
            State::Asked(purpose) => self.on_declined(cx, node, purpose, Declined::Full),
            // The peer may have given up an exchange.
            State::Stranger | State::Draining => self.on_lost_in_round(cx, node),
            State::Dialled(_) => {}
        }
    }

    /// Ends a session that has no further use, at once.
    pub(super) fn release(&mut self, cx: &mut Context<'_>, node: NodeId) {
        if self.peers.remove(node).is_some() {
            cx.timers.cancel(Timer::Peer(node));
            cx.change(Change::Release { node, reason: CloseReason::NotWanted });
            self.joining.retry(cx, node);
            self.on_lost_in_round(cx, node);
        }
    }

    /// [`Timer::Peer`]: the answer of a peer is overdue, or its session has outlived its use.
    pub(super) fn on_peer_timeout(&mut self, cx: &mut Context<'_>, node: NodeId) {
        let Some(peer) = self.peers.get(node) else {
            return;
        };
        let (state, known): (_, Known) = (peer.state, peer.introduction().into());
        match state {
            State::Dialled(purpose) => {
                cx.change(Change::Release { node, reason: CloseReason::NotWanted });
                self.peers.remove(node);
                self.on_unreachable(cx, known, purpose);
            }
            State::Asked(purpose) => {
                self.release(cx, node);
                self.reserve(known);
                self.passive.suspect(node);
                self.on_attempt_failed(cx, purpose, node);
            }
            State::Stranger | State::Draining => self.release(cx, node),
            State::Active => {}
        }
    }

    /// A dial failed.
    pub(super) fn on_probe_failed(&mut self, cx: &mut Context<'_>, node: NodeId, error: DialError) {
        let Some(State::Dialled(purpose)) = self.peers.state(node) else {
            return;
        };
        // The peer's own dial is under way.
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
        let known = peer.introduction().into();
        self.dial_stray(cx, &known, error);
        if !(purpose == Purpose::Check && is_inconclusive(error)) {
            self.on_unreachable(cx, known, purpose);
        }
    }

    /// A node that this node looked for cannot be reached.
    fn on_unreachable(&mut self, cx: &mut Context<'_>, known: Known, purpose: Purpose) {
        let node = known.node;
        self.passive.remove(node);
        if !self.removals.covers(known.instance()) {
            self.book.lose(known);
        }
        self.joining.retry(cx, node);
        // Nodes that had been lost are dialed again and again, so one more failure is no news.
        if purpose != Purpose::Merge {
            self.schedule_checks();
        }
        self.on_attempt_failed(cx, purpose, node);
    }

    /// An attempt to reach or to ask a node failed: tries another node if the purpose needs one.
    pub(super) fn on_attempt_failed(
        &mut self,
        cx: &mut Context<'_>,
        purpose: Purpose,
        node: NodeId,
    ) {
        match purpose {
            Purpose::Fill => self.refill(cx),
            Purpose::Candidate | Purpose::Exchange => self.on_lost_in_round(cx, node),
            Purpose::Check => self.check(cx),
            Purpose::Join | Purpose::Place | Purpose::Merge => {}
        }
    }
}
