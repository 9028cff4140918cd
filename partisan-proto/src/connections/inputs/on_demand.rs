//! The inputs of [sessions on demand](crate::connections::on_demand).

use alloc::sync::Arc;

use crate::connections::Connections;
use crate::connections::on_demand::{
    self, Demands, Need, RETRY_DELAY, Slots, Usage, Users, has_users,
};
use crate::interface::{Change, Context, Step, Timer};
use crate::types::{
    ConnectionId, Instance, Instant, Misbehaviour, NodeId, NodeSpec, ReachError, Refusal,
};
use crate::wire::{AddressAnnouncement, OnDemandMessage};

/// Senders.
impl Connections {
    /// Records a demand for a session with a node, unless one exists or no session is needed.
    pub(crate) fn demand(&mut self, cx: &mut Context<'_>, node: NodeId, need: Need) {
        let Some(demands) = &mut self.engine.demands else { return };
        if demands.insert(cx, node, need) {
            self.engine.cancel_close(cx, node);
            cx.on_demand(Step::Poll(node));
        }
    }

    /// Returns `true` for the first failure since the node's last sign of life.
    pub(crate) fn complete_demand(
        &mut self,
        cx: &mut Context<'_>,
        node: NodeId,
        failure: Option<ReachError>,
    ) -> bool {
        // The senders have already waited for whatever is still missing.
        if !cx.routes.was_full(node) {
            self.end_waits(cx, node);
        }
        self.engine.demands.as_mut().is_some_and(|demands| demands.complete(cx, node, failure))
    }

    /// Returns `false` if a sender has since made the session required, or it has opened.
    pub(crate) fn abandon_preferred_demand(&mut self, cx: &mut Context<'_>, node: NodeId) -> bool {
        self.engine.demands.as_mut().is_some_and(|demands| demands.abandon_preferred(cx, node))
    }

    /// Advances all on-demand state for a node, and sets the timer for the next poll.
    pub(crate) fn poll(&mut self, cx: &mut Context<'_>, users: &impl Users, node: NodeId) {
        let backlog = self.poll_backlog(cx, users, node);
        let failure =
            self.engine.demands.as_mut().and_then(|demands| demands.poll_backoff(cx, node));
        let session = self.engine.poll_usage(cx, users, node);
        let demand = self.engine.poll_demand(cx, users, node);

        let next = [backlog, failure, session, demand].into_iter().flatten().min();
        match next.filter(|_| !cx.me.stopping) {
            Some(at) => cx.timers.set(Timer::OnDemand(node), at),
            None => _ = cx.timers.cancel(Timer::OnDemand(node)),
        }
    }
}

/// Incoming handshakes.
impl Connections {
    /// Admits or refuses a peer's request for a session on demand, or adds it to the backlog.
    pub(crate) fn on_demand_request(
        &mut self,
        cx: &mut Context<'_>,
        users: &impl Users,
        id: ConnectionId,
        is_for_leases: bool,
        can_relay: bool,
    ) {
        let engine = &mut self.engine;
        if engine.demands.as_deref().is_none_or(Demands::has_left) {
            return self.refuse(cx, id, Refusal::NotWanted);
        }

        let is_admitted = match can_relay {
            // Sessions for leases are exempt from the limit.
            _ if is_for_leases => true,
            // The peer can relay instead, so no session is evicted for it.
            true => Slots::of(&engine.peers, cx.config).has_spare(),
            // A required session may evict another, but must not overtake the backlog.
            false => engine.limit.first().is_none() && engine.try_free_slot(cx, users),
        };
        if is_admitted {
            return self.admit(cx, id);
        }

        let slots = Slots::of(&engine.peers, cx.config);
        if !can_relay
            && let Some(node) = engine.admissible_peer(cx, id)
            && engine.limit.enqueue(cx, slots, self.rtt.get(), node, id)
        {
            return;
        }
        self.refuse_as_full(cx, id);
    }

    /// Admits or refuses the first handshake in the backlog, if it comes from `node`. Returns when
    /// to poll again.
    fn poll_backlog(
        &mut self,
        cx: &mut Context<'_>,
        users: &impl Users,
        node: NodeId,
    ) -> Option<Instant> {
        let first = self.engine.limit.first().filter(|first| first.node == node)?;
        let is_valid = first.local_incarnation == cx.me.instance.incarnation
            && self.engine.admissible_peer(cx, first.connection).is_some()
            && !self.engine.demands.as_ref()?.has_left();

        if !is_valid {
            // The peer dials again if it still needs a session.
            self.refuse(cx, first.connection, Refusal::NoSession);
        } else if self.engine.try_free_slot(cx, users) {
            self.admit(cx, first.connection);
        } else if cx.now < first.deadline {
            return Some(cx.now + RETRY_DELAY);
        } else {
            self.refuse_as_full(cx, first.connection);
        }

        self.engine.limit.dequeue(cx);
        None
    }

    fn refuse_as_full(&mut self, cx: &mut Context<'_>, id: ConnectionId) {
        if let Some(demands) = &mut self.engine.demands {
            demands.counters.refused += 1;
        }
        self.refuse(cx, id, Refusal::TooMany);
    }
}

/// Open sessions.
impl Connections {
    /// Handles a message of a peer.
    pub(crate) fn on_demand_message(
        &mut self,
        cx: &mut Context<'_>,
        users: &impl Users,
        node: NodeId,
        message: OnDemandMessage,
    ) {
        let engine = &mut self.engine;
        let Some(session) = engine.peers.live_session(node) else { return };
        let Some(connection) = session.membership_connection() else { return };
        if !engine.supports_on_demand(cx, node) {
            return;
        }

        match message {
            // A future round is a protocol violation, because only `Busy` advances the round and
            // both nodes see it. With different rounds, they could never agree on a close.
            OnDemandMessage::Ending { round, .. }
            | OnDemandMessage::Drained { round }
            | OnDemandMessage::Busy { round }
                if round > session.usage().map_or(0, Usage::round) =>
            {
                return self.misbehaved(cx, connection, Misbehaviour::OutOfTurn);
            }
            OnDemandMessage::Knock { known } => engine.on_admission_request(cx, node, known),
            OnDemandMessage::Admitted => engine.on_admitted(cx, node),
            OnDemandMessage::Refused(refusal) => engine.on_admission_refused(cx, node, refusal),
            OnDemandMessage::Released => engine.leave_overlay(cx, node),
            OnDemandMessage::Lanes => engine.open_lanes(cx, node),
            OnDemandMessage::Ending { round, lanes, is_urgent } => {
                engine.on_ending(cx, users, node, round, lanes, is_urgent);
            }
            OnDemandMessage::Drained { round } => {
                if let Some(usage) = engine.peers.usage_mut(node) {
                    usage.on_drained(round);
                }
            }
            OnDemandMessage::Busy { round } => engine.on_busy(cx, node, round),
            OnDemandMessage::Outdated(known) => {
                cx.change(Change::Outdated { refusal: Refusal::StaleIncarnation(known) });
            }
        }

        self.poll(cx, users, node);
    }

    pub(crate) fn on_end_marker(&mut self, cx: &mut Context<'_>, node: NodeId, round: u64) {
        if self.engine.demands.is_some()
            && let Some(session) = self.engine.peers.session_mut(node)
        {
            // The marker may overtake `Released`, so the session may still be in the overlay.
            session.track_usage(cx.now).on_end_marker(round);
            cx.on_demand(Step::Poll(node));
        }
    }

    /// Exempts a session that carries lease messages from the limit, if either node is a voter.
    /// Lease servers that are not voters exchange only introductions.
    pub(crate) fn on_lease_traffic(
        &mut self,
        cx: &Context<'_>,
        users: &impl Users,
        node: NodeId,
        is_answer: bool,
    ) {
        // Replies do not count, because a node that holds no leases also replies to a voter's
        // introduction, but never sends it a request.
        if self.engine.demands.is_some()
            && let Some(session) = self.engine.peers.session_mut(node)
            && (users.is_voter(node) || (!is_answer && users.is_voter(cx.me.instance.node)))
        {
            session.exempt_for_leases();
        }
    }

    /// Releases a peer from the overlay if its session can continue on demand and is unused. A
    /// session in use would stay open anyway, and would count toward the peer's `max_sessions`.
    pub(crate) fn release_unless_used(
        &mut self,
        cx: &mut Context<'_>,
        users: &impl Users,
        node: NodeId,
    ) {
        if self.engine.supports_on_demand(cx, node) && !has_users(cx, users, node) {
            self.engine.release_from_overlay(cx, node);
        }
    }

    /// Notifies a peer that this node has seen a newer incarnation with the peer's name.
    pub(crate) fn notify_outdated(&self, cx: &mut Context<'_>, known: Instance) {
        if self.engine.supports_on_demand(cx, known.node) {
            on_demand::send(cx, known.node, OnDemandMessage::Outdated(known.incarnation));
        }
    }
}

/// Addresses.
impl Connections {
    /// Stores a node's address, and returns whether the entry changed.
    pub(crate) fn cache_address(
        &mut self,
        cx: &mut Context<'_>,
        instance: Instance,
        spec: &Arc<NodeSpec>,
    ) -> bool {
        let Some(demands) = &mut self.engine.demands else { return false };
        let before = demands.cached_spec(instance.node);
        let has_moved = before.is_some_and(|before| before.addresses() != spec.addresses());
        if !demands.cache_address(cx.config, instance, spec) {
            return false;
        }

        if has_moved {
            self.engine.abandon_dial(cx, instance.node);
        }
        if let Some(demands) = &mut self.engine.demands {
            demands.on_sign_of_life(cx, instance.node);
        }
        true
    }

    /// Handles another node's address broadcast: caches its address, and replies if it looks up
    /// this node.
    pub(crate) fn on_address_broadcast(
        &mut self,
        cx: &mut Context<'_>,
        from: Instance,
        announcement: &AddressAnnouncement,
    ) {
        let is_new = self.cache_address(cx, from, &announcement.spec);
        let Some(demands) = &mut self.engine.demands else { return };

        // The broadcast is a sign of life. `cache_address` records that only for a new entry.
        if !is_new {
            demands.on_sign_of_life(cx, from.node);
        }
        demands.on_lookups(cx, from.node, &announcement.sought);
    }

    pub(crate) fn broadcast_address(
        &mut self,
        cx: &mut Context<'_>,
        broadcast: impl FnOnce(&mut Context<'_>, &AddressAnnouncement) -> bool,
    ) {
        let Some(demands) = &mut self.engine.demands else { return };
        demands.broadcast_address(cx, broadcast);
    }

    pub(crate) fn on_declared_dead(&mut self, cx: &mut Context<'_>, dead: Instance) {
        let Some(demands) = &mut self.engine.demands else { return };
        demands.on_declared_dead(cx, dead);
    }
}
