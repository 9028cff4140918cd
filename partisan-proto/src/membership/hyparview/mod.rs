//! The HyParView manager: membership for large clusters, based on partial views (Leitão, Pereira,
//! Rodrigues: HyParView, DSN 2007). In Erlang it is `partisan_hyparview_peer_service_manager`.
//!
//! # Algorithm
//!
//! Each node has a small *active view* of neighbors that it stays connected to, and a larger
//! *passive view* of backup nodes from which it replaces them. Both views are bounded, they are
//! disjoint, and neither contains the node itself.
//!
//! - Two nodes become neighbors by a `Neighbor` request and an `Accept`, and either one ends the
//!   link with a `Disconnect`. The active views are therefore symmetric (module `neighbor`).
//! - A joining node gets its neighbors through random walks that split existing links (`join`).
//! - A node replaces a lost neighbor immediately, from its passive view (`repair`).
//! - Periodic shuffles exchange samples of the views to keep the passive view fresh (`shuffle`).
//!   After a failure, liveness checks remove dead nodes from it (`check`).
//! - Leaves and removals are flooded and kept as tombstones, so that stale views cannot
//!   reintroduce the node (`removal`).
//! - With X-BOT, nodes swap expensive links for cheaper ones (`xbot`).
//!
//! No node knows the whole cluster. [`Manager::members`] and the membership notifications cover
//! only this node and its neighbors. [`Manager::views`] also returns the passive view.
//!
//! # Differences from the paper
//!
//! - A join splits links, whereas in the paper it leaves other nodes short of a neighbor.
//! - A shuffle reply retraces the walk, so that it needs no new connection.
//! - Nodes check their passive views after a failure, because shuffles remove dead nodes slowly.
//!
//! # Differences from Erlang's Partisan
//!
//! - The views do not include the node itself.
//! - A node enters an active view only if there is a session and both sides agree.
//! - The active view is refilled to its full size, normally with low priority unless it is empty.
//! - A forwarded shuffle keeps its origin.
//! - The manager never blocks: it waits only by setting timers and handling replies.

mod address_book;
mod anonymous_dial;
mod check;
mod commands;
mod counting;
mod join;
mod neighbor;
mod passive;
mod peers;
mod reasons;
mod removal;
mod repair;
mod shuffle;
mod store;
#[cfg(test)]
mod tests;
mod xbot;

use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::hash::{Hash, Hasher};

use super::commands::MembershipCommands;
use super::former::PreviousAddresses;
use super::joining::{Joining, is_self_connection};
use super::{JoinInfo, Manager, Member, MembershipCounters, Views};
use crate::config::HyParViewConfig;
use crate::interface::{
    Change, Command, Contact, ContactId, Context, Me, Notification, QuestionId, Response, Snapshot,
    Timer,
};
use crate::types::log::debug;
use crate::types::{
    Address, CloseReason, CommandError, ConfigError, ConnectionId, Epoch, Incarnation, Instance,
    Instant, NodeId, NodeSpec, Random, Refusal, Seed, Ticket,
};
use crate::wire::{ControlMessage, HyParViewMessage, StableHasher};
use address_book::AddressBook;
use anonymous_dial::AnonymousDials;
use check::Checks;
use counting::ViewStats;
use join::JoinBurst;
use passive::{KnownNode, PassiveView};
use peers::{Peer, Peers, State};
use removal::Removals;
use repair::Search;
use xbot::Exchanges;

/// With fewer neighbors, parts of the overlay can close into cycles, which no repair detects.
const MIN_SAFE_ACTIVE_SIZE: usize = 4;

/// The HyParView manager.
#[derive(Debug)]
pub struct HyParView {
    me: NodeId,
    local_member: Member,
    config: Arc<HyParViewConfig>,
    peers: Peers,
    passive: PassiveView,
    address_book: AddressBook,
    /// The liveness checks of the passive view; `None` while none are scheduled.
    checks: Option<Box<Checks>>,
    removals: Removals,
    search: Search,
    /// The sequence number of the last shuffle that this node sent.
    last_shuffle_number: u32,
    /// The nodes in the sample of that shuffle.
    last_shuffle_sample: Vec<NodeId>,
    joining: Joining,
    /// The contacts of earlier joins, dialed as a fallback when no other node is reachable.
    contacts: Vec<Contact>,
    /// Whether these contacts are being dialed.
    is_dialing_fallback_contacts: bool,
    anonymous_dials: AnonymousDials,
    former: PreviousAddresses,
    /// The nodes that recently joined through this node, if there are any.
    join_burst: Option<Box<JoinBurst>>,
    /// The neighbor that this node offered to give up in its last `Neighbor` request.
    offered: Option<NodeId>,
    last_eviction: Option<Instant>,
    last_merge: Option<Instant>,
    /// When a shuffle last arrived whose origin is not a neighbor.
    last_non_neighbor_shuffle: Instant,
    exchanges: Exchanges,
    random: Random,
    /// The incarnation in which the current membership period began: see `removal`.
    joined: Incarnation,
    /// The last incarnation of the earlier membership periods, which ended because this node left
    /// or was removed. `NONE` if this node knows of no such period.
    ended: Incarnation,
    /// The incarnation in the snapshot that the node started with.
    stored: Incarnation,
    /// Whether the state has changed since it was last persisted.
    unsaved: bool,
    /// Whether the persisted state lists no other node, so that this node could not find its
    /// cluster after a crash.
    stored_alone: bool,
    /// When this node last learned of another live node with its name. `Some` also means that the
    /// application has been notified.
    duplicate: Option<Instant>,
    refused: u64,
    stats: ViewStats,
}

impl HyParView {
    /// Creates the manager of a node.
    ///
    /// # Errors
    /// [`ConfigError::Snapshot`] when the snapshot belongs to another node.
    pub fn new(
        me: &Me,
        config: impl Into<Arc<HyParViewConfig>>,
        seed: &Seed,
        snapshot: Option<Snapshot>,
    ) -> Result<Self, ConfigError> {
        let config = config.into();
        let incarnation = me.instance.incarnation;
        let opens_all_lanes = false;
        let mut manager = Self {
            me: me.instance.node,
            local_member: Member { incarnation, spec: me.spec.clone() },
            peers: Peers::default(),
            passive: PassiveView::new(config.passive_size),
            address_book: AddressBook::new(config.remembered),
            checks: None,
            removals: Removals::new(config.max_removals, config.removal_memory),
            search: Search::default(),
            last_shuffle_number: 0,
            last_shuffle_sample: Vec::new(),
            joining: Joining::new(config.max_joins, opens_all_lanes),
            contacts: Vec::new(),
            is_dialing_fallback_contacts: false,
            anonymous_dials: AnonymousDials::default(),
            former: PreviousAddresses::default(),
            join_burst: None,
            offered: None,
            last_eviction: None,
            last_merge: None,
            last_non_neighbor_shuffle: Instant::ZERO,
            exchanges: Exchanges::default(),
            random: Random::fork(seed, "hyparview manager"),
            joined: incarnation,
            ended: Incarnation::NONE,
            stored: Incarnation::NONE,
            unsaved: true,
            stored_alone: true,
            duplicate: None,
            refused: 0,
            stats: ViewStats::default(),
            config,
        };
        if let Some(snapshot) = snapshot {
            manager.restore(me, snapshot)?;
        }
        Ok(manager)
    }

    /// Accepts or rejects a peer's handshake.
    fn on_handshake(
        &mut self,
        cx: &mut Context<'_>,
        connection: ConnectionId,
        (instance, spec, known): (Instance, &NodeSpec, Option<Incarnation>),
    ) {
        let too_many_non_neighbors = self.peers.get(instance.node).is_none()
            && self.peers.count_non_neighbors() >= self.config.max_strangers;
        let incarnation = cx.me.instance.incarnation;
        // The peer came across this node after it had left, and wrongly considers it a member.
        let peer_missed_leave = known
            .is_some_and(|known| known > self.ended && known <= incarnation)
            && self.has_left();
        let verdict = if cx.me.stopping {
            Err(Refusal::Stopping)
        } else if instance.node == self.me {
            Err(match spec.name() == cx.me.spec.name() {
                true => Refusal::DuplicateName,
                false => Refusal::IdentifierCollision,
            })
        } else if self.removals.covers(instance) {
            Err(Refusal::Removed(self.removals.upto(instance.node).unwrap_or_default()))
        } else if known.is_some_and(|known| known != Incarnation::NONE && known <= self.ended) {
            // The peer refers to a membership period that has ended. An earlier incarnation alone
            // is no reason to reject it, because peers must be able to reconnect to a node that
            // restarted without persisted state.
            Err(Refusal::NotMember(self.ended))
        } else if peer_missed_leave {
            Err(Refusal::NotMember(incarnation))
        } else if too_many_non_neighbors {
            self.refused += 1;
            Err(Refusal::TooMany)
        } else {
            Ok(())
        };
        cx.change(match verdict {
            Ok(()) => Change::Admit { connection },
            Err(refusal) => Change::TurnAway { connection, refusal },
        });
        if verdict == Err(Refusal::NotMember(incarnation)) && peer_missed_leave {
            // The peer now treats this incarnation as removed. Start a new one, so that this node
            // can join again later.
            self.start_alone(cx, incarnation, CloseReason::Left);
        }
    }

    fn on_peer_up(
        &mut self,
        cx: &mut Context<'_>,
        (instance, spec): (Instance, &Arc<NodeSpec>),
        epoch: Epoch,
        contact: Option<ContactId>,
    ) {
        let node = instance.node;
        let before = self.peers.get(node).map(|peer| (peer.state, peer.epoch));
        // A new epoch is a new session. It starts idle, and closes if no request follows in time.
        if before.is_none_or(|(_, old)| old != epoch) {
            self.peers.insert(Peer::new(instance, spec.clone(), epoch, State::Idle));
            cx.set_timer(Timer::Peer(node), self.config.answer_timeout);
            self.notify_removed_peer(cx, node);
        }
        if let Some(contact) = contact {
            self.on_contact_reached(cx, contact, node);
        } else if self.joining.is_through(node) {
            // A pending join has reached this node before, so send the join request again.
            self.join_at(cx, node);
        }
        // If this node was dialing the peer and the session is still unused, resume that purpose.
        if self.peers.state(node) == Some(State::Idle)
            && let Some((State::Dialing(purpose), _)) = before
        {
            self.on_session_ready(cx, node, purpose);
        }
    }

    fn on_peer_down(
        &mut self,
        cx: &mut Context<'_>,
        instance: Instance,
        epoch: Epoch,
        reason: CloseReason,
    ) {
        let node = instance.node;
        let Some(peer) = self.peers.get(node).filter(|peer| {
            // The epoch is zero if this node redialed while the old session was closing.
            peer.epoch == epoch || peer.epoch == Epoch::default()
        }) else {
            return self.joining.lost(cx, node, reason);
        };
        let (state, known): (_, KnownNode) = (peer.state, peer.introduction().into());
        let released = self.has_released(node);
        let has_lasted = self.has_lasted(cx.now, peer);
        if state == State::Active {
            debug!(cx, "neighbor lost", peer = node, reason = reason);
            self.count_loss(cx.now);
        }
        self.deactivate(cx, node);
        self.peers.remove(node);
        cx.timers.cancel(Timer::Peer(node));
        // A newer session has replaced this one, and must stay open.
        if reason != CloseReason::Replaced {
            cx.change(Change::Release { node, reason: CloseReason::NotWanted });
        }
        self.joining.lost(cx, node, reason);
        self.on_exchange_peer_lost(cx, node);
        let is_manager_mismatch = reason == CloseReason::OTHER_MANAGER;
        if is_manager_mismatch {
            self.passive.remove(node);
            self.address_book.remove(node);
        }
        match state {
            State::Active => {
                if !is_manager_mismatch {
                    self.add_to_passive(known);
                }
                // Suspect a failure, unless the peer dropped this node in an X-BOT exchange.
                if !released {
                    self.passive.suspect(node);
                    self.on_link_failed(cx.now, has_lasted);
                    // The lost node's other neighbors now have free slots too.
                    self.search.joined_in_burst = false;
                }
                self.search_after_loss(cx, node, reason);
            }
            State::Dialing(purpose) | State::Requested(purpose) => {
                self.on_attempt_failed(cx, purpose, node)
            }
            // The peer connected only briefly, perhaps for a liveness check, so it is alive.
            State::Idle if !self.passive.is_full() && !is_manager_mismatch && !self.has_left() => {
                self.add_to_passive(known);
                self.search_after_brief_session(cx, node);
            }
            State::Idle | State::Draining => {}
        }
    }

    fn notify_duplicate(&mut self, cx: &mut Context<'_>, spec: Option<&NodeSpec>) {
        if self.duplicate.replace(cx.now).is_none() {
            let at = spec.map(|spec| Box::new(spec.clone()));
            cx.notify(Notification::DuplicateName { at });
        }
    }

    /// Shuts the manager down without leaving the cluster.
    fn stop(&mut self, cx: &mut Context<'_>) {
        self.save(cx);
        for timer in [
            Timer::Shuffle,
            Timer::Promote,
            Timer::Reconcile,
            Timer::Store,
            Timer::Optimize,
            Timer::EndRound,
        ] {
            cx.timers.cancel(timer);
        }
        self.joining.cancel_all(cx, &CommandError::Stopping);
        self.reset_exchanges(cx);
        // A connected peer is removed by its `PeerDown` event. A peer that is still being dialed
        // produces no such event, so remove it here.
        let dialed = |peer: &&Peer| matches!(peer.state, State::Dialing(_));
        let dialed: Vec<NodeId> = self.peers.iter().filter(dialed).map(|peer| peer.node).collect();
        for node in dialed {
            self.peers.remove(node);
            cx.timers.cancel(Timer::Peer(node));
        }
    }

    /// Updates the timers and persists changes. Runs after each event.
    fn after_event(&mut self, cx: &mut Context<'_>) {
        self.local_member.incarnation = cx.me.instance.incarnation;
        self.unsaved |= !self.is_isolated() && self.former.forget();
        if !cx.me.stopping {
            self.set_timers(cx);
            self.save_later(cx);
        }
    }

    fn on_message(&mut self, cx: &mut Context<'_>, from: NodeId, message: HyParViewMessage) {
        match message {
            HyParViewMessage::Neighbor(request) => self.on_neighbor(cx, from, *request),
            HyParViewMessage::Accept(accept) => self.on_accept(cx, from, *accept),
            HyParViewMessage::Decline(decline) => self.on_decline(cx, from, *decline),
            HyParViewMessage::Disconnect(end) => self.on_disconnect(cx, from, *end),
            HyParViewMessage::Walk(walk) => self.on_walk(cx, from, walk),
            HyParViewMessage::Shuffle(shuffle) => self.on_shuffle(cx, from, shuffle),
            HyParViewMessage::ShuffleReply(reply) => self.on_shuffle_reply(cx, reply),
            HyParViewMessage::Removal { node, upto } => self.on_removal(cx, from, node, upto),
            message => self.on_exchange(cx, from, message),
        }
    }
}

impl Manager for HyParView {
    fn start(&mut self, cx: &mut Context<'_>) {
        // The incarnation must exceed the one in the snapshot, even if the clock went backward.
        if cx.me.instance.incarnation <= self.stored {
            cx.reincarnate(self.stored);
        }
        self.removals.restart_expiry(cx.now);
        self.last_non_neighbor_shuffle = cx.now;
        // Without a snapshot, this start begins a new membership period.
        if self.stored == Incarnation::NONE {
            self.joined = cx.me.instance.incarnation;
        }
        if self.config.active_size < MIN_SAFE_ACTIVE_SIZE {
            cx.notify(Notification::SmallActiveView);
        }

        let first = self.random.up_to(self.config.shuffle_interval);
        cx.set_timer(Timer::Shuffle, first);
        self.start_exchanges(cx);
        self.restart_search(cx);
        self.dial_former_address(cx);
        self.save(cx);
        self.after_event(cx);
    }

    fn command(&mut self, cx: &mut Context<'_>, ticket: Ticket, command: Command) {
        self.run_command(cx, ticket, command);
        self.after_event(cx);
    }

    fn join_seed(&mut self, cx: &mut Context<'_>, ticket: Ticket, command: Command) {
        self.run_seed_command(cx, ticket, command);
        self.after_event(cx);
    }

    fn cancel_join(&mut self, cx: &mut Context<'_>, address: &Address) -> bool {
        let was_joining = self.joining.cancel_at(cx, address);
        let was_fallback = self.forget_contact(cx, address);
        self.after_event(cx);
        was_joining || was_fallback
    }

    fn change(&mut self, cx: &mut Context<'_>, change: &Change) {
        match change {
            Change::Knock { connection, instance, spec, known } => {
                return self.on_handshake(cx, *connection, (*instance, spec, *known));
            }
            Change::PeerUp { instance, spec, epoch, contact } => {
                self.on_peer_up(cx, (*instance, spec), *epoch, *contact);
            }
            Change::PeerDown { instance, epoch, reason, .. } => {
                self.on_peer_down(cx, *instance, *epoch, *reason);
            }
            Change::FullyConnected { node } => return self.joining.fully_connected(cx, *node),
            Change::ContactFailed { contact, error } => {
                if AnonymousDials::is_anonymous(*contact) {
                    self.on_anonymous_dial_failed(cx, *contact);
                } else if !Self::is_fallback_contact(*contact) {
                    self.joining.failed(cx, *contact, *error);
                    if is_self_connection(*error) {
                        self.on_own_contact(cx, *contact);
                    }
                }
            }
            Change::ContactReached { contact, node } => {
                self.on_contact_reached(cx, *contact, *node)
            }
            Change::ProbeFailed { node, error } => self.on_probe_failed(cx, *node, *error),
            Change::NotMember { node, upto } => self.on_not_member(cx, *node, *upto),
            Change::Outdated { refusal } => self.on_outdated(cx, *refusal),
            Change::RoundTrip { node, span } => return self.on_measured(cx, *node, *span),
            Change::Stopping => return self.stop(cx),
            // Other changes do not concern this manager.
            _ => return,
        }
        self.after_event(cx);
    }

    fn receive(
        &mut self,
        cx: &mut Context<'_>,
        from: Instance,
        message: ControlMessage,
    ) -> Result<(), Box<ControlMessage>> {
        match message {
            ControlMessage::HyParView(message) => {
                // Ignore a message from a session that this manager has already dropped.
                if self.peers.get(from.node).is_some_and(|peer| peer.instance() == from) {
                    self.on_message(cx, from.node, message);
                    self.after_event(cx);
                }
                Ok(())
            }
            other => Err(Box::new(other)),
        }
    }

    fn answered(&mut self, cx: &mut Context<'_>, id: QuestionId, response: &Response) {
        self.on_cost_answered(cx, id, response);
        self.after_event(cx);
    }

    fn fire(&mut self, cx: &mut Context<'_>, timer: Timer) {
        match timer {
            Timer::Shuffle => self.shuffle(cx),
            Timer::Promote => self.on_promote_timer(cx),
            Timer::Reconcile => self.on_reconcile_timer(cx),
            Timer::Store => self.save(cx),
            Timer::Peer(node) => self.on_peer_timeout(cx, node),
            Timer::Optimize => self.optimize(cx),
            Timer::EndRound => self.on_exchange_timeout(cx),
            Timer::EndJoin(ticket) => self.joining.expire(cx, ticket),
            _ => {}
        }
        self.after_event(cx);
    }

    fn members(&self) -> Vec<Member> {
        let member =
            |peer: &Peer| Member { incarnation: peer.incarnation, spec: peer.spec.clone() };
        let mut members: Vec<Member> = self.peers.active().map(member).collect();
        members.push(self.local_member.clone());
        members.sort_unstable_by(|one, other| one.spec.name().cmp(other.spec.name()));
        members
    }

    fn member(&self, node: NodeId) -> Option<Member> {
        if node == self.me {
            return Some(self.local_member.clone());
        }
        let peer = self.peers.get(node).filter(|peer| peer.state == State::Active)?;
        Some(Member { incarnation: peer.incarnation, spec: peer.spec.clone() })
    }

    fn views(&self) -> Views {
        Views {
            active: self.peers.active().map(|peer| peer.node).collect(),
            passive: self.passive.iter().map(|known| known.node).collect(),
        }
    }

    fn joins(&self) -> Vec<JoinInfo> {
        self.joining.list()
    }

    fn counters(&self) -> MembershipCounters {
        MembershipCounters {
            refused: self.refused,
            crowded_out: self.removals.crowded_out,
            views: self.stats.counters,
            ..MembershipCounters::default()
        }
    }

    fn fingerprint(&self) -> u64 {
        let mut hasher = StableHasher::default();
        (self.local_member.incarnation, self.joined, self.ended).hash(&mut hasher);
        (self.is_dialing_fallback_contacts, &self.anonymous_dials, &self.former).hash(&mut hasher);
        (self.unsaved, self.stored_alone).hash(&mut hasher);
        (self.last_eviction, self.last_merge, self.last_non_neighbor_shuffle).hash(&mut hasher);
        self.peers.hash(&mut hasher);
        self.passive.hash(&mut hasher);
        self.address_book.hash(&mut hasher);
        self.checks.hash(&mut hasher);
        self.removals.hash(&mut hasher);
        self.search.hash(&mut hasher);
        (self.last_shuffle_number, &self.last_shuffle_sample).hash(&mut hasher);
        self.join_burst.hash(&mut hasher);
        self.exchanges.hash(&mut hasher);
        self.stats.hash(&mut hasher);
        (self.joining.len(), self.joining.waiting(), self.contacts.len()).hash(&mut hasher);
        hasher.finish()
    }
}
