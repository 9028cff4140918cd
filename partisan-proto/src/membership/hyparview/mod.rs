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
//!
//! These four modules are the paper's algorithm. The following ones extend it:
//!
//! - Liveness checks remove dead nodes from the passive view, and merges reconnect the overlay after
//!   a network partition (`healing`).
//! - Leaves and removals are flooded and kept as tombstones, so that stale views cannot
//!   reintroduce the node (`removal`).
//! - With X-BOT, nodes swap expensive links for cheaper ones (`optimization`).
//! - A restarted node finds its cluster in its persisted views (`store`).
//!
//! No node knows the whole cluster. [`Manager::members`] and the membership notifications cover
//! only this node and its neighbors. [`Manager::views`] also returns the passive view.
//!
//! # The shuffle interval
//!
//! Shuffles make up most of the idle traffic, so a longer `shuffle_interval` saves bandwidth. In return, the nodes in
//! the passive view are more often dead when they are needed. A few nodes that have split off also take longer to
//! search for the rest: six times as long with 60 s as with the default 10 s.
//!
//! # The machines
//!
//! The modules above are the handlers of [`HyParView`]. They connect these machines, none of which
//! knows the manager:
//!
//! | Module | Owns |
//! |---|---|
//! | `peers` | The active view with its slots, and the state of each other session |
//! | `passive`, `address_book` | The passive view, and the nodes that have dropped out of it |
//! | `search` | The budget and the backoff of the search for missing neighbors |
//! | `join_burst` | The rate limit of join walks, and a sample of the joining nodes |
//! | `check` | The progress of the liveness checks |
//! | `contacts`, `anonymous_dial` | The dials by address with which a node finds its cluster again |
//! | `tombstones` | The removals of other nodes |
//! | `period` | Which of this node's incarnations are members |
//! | `xbot` | The costs of links, and the exchange in progress |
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
mod contacts;
mod counting;
mod healing;
mod join;
mod join_burst;
mod neighbor;
mod optimization;
mod passive;
mod peers;
mod period;
mod reasons;
mod removal;
mod repair;
mod search;
mod shuffle;
mod store;
#[cfg(test)]
mod testing;
#[cfg(test)]
mod tests;
mod tombstones;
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
    Change, Command, ContactId, Context, DialError, Me, Notification, QuestionId, Response,
    Snapshot, Timer,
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
use contacts::FallbackContacts;
use counting::ViewStats;
use join_burst::JoinBurst;
use passive::PassiveView;
use peers::{Peer, Peers, State};
use period::Period;
use search::Search;
use tombstones::Tombstones;
use xbot::XBot;

/// With fewer neighbors, parts of the overlay can close into cycles, which no repair detects.
const MIN_SAFE_ACTIVE_SIZE: usize = 4;

/// The HyParView manager.
#[derive(Debug)]
pub struct HyParView {
    me: NodeId,
    local_member: Member,
    config: Arc<HyParViewConfig>,
    random: Random,

    // The views.
    peers: Peers,
    passive: PassiveView,
    address_book: AddressBook,
    /// The sequence number of the last shuffle that this node sent.
    last_shuffle_number: u32,
    /// The nodes in the sample of that shuffle.
    last_shuffle_sample: Vec<NodeId>,

    // Finding neighbors.
    joining: Joining,
    join_burst: JoinBurst,
    search: Search,
    /// The neighbor that this node offered to give up in its last `Neighbor` request.
    offered: Option<NodeId>,
    last_eviction: Option<Instant>,
    xbot: XBot,

    // Recovery from failures and network partitions.
    checks: Checks,
    contacts: FallbackContacts,
    anonymous_dials: AnonymousDials,
    former: PreviousAddresses,
    /// When this node last merged, unless a neighbor has failed since.
    last_merge: Option<Instant>,
    /// When a shuffle last arrived whose origin is not a neighbor.
    last_non_neighbor_shuffle: Instant,

    // Leaves and removals.
    period: Period,
    tombstones: Tombstones,

    /// Whether the state has changed since it was last persisted.
    unsaved: bool,
    /// Whether the persisted state lists no other node, so that this node could not find its
    /// cluster after a crash.
    stored_alone: bool,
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
            random: Random::fork(seed, "hyparview manager"),
            peers: Peers::new(config.clone()),
            passive: PassiveView::new(config.passive_size),
            address_book: AddressBook::new(config.remembered),
            last_shuffle_number: 0,
            last_shuffle_sample: Vec::new(),
            joining: Joining::new(config.max_joins, opens_all_lanes),
            join_burst: JoinBurst::default(),
            search: Search::default(),
            offered: None,
            last_eviction: None,
            xbot: XBot::new(config.clone()),
            checks: Checks::default(),
            contacts: FallbackContacts::default(),
            anonymous_dials: AnonymousDials::default(),
            former: PreviousAddresses::default(),
            last_merge: None,
            last_non_neighbor_shuffle: Instant::ZERO,
            period: Period::new(incarnation),
            tombstones: Tombstones::new(config.max_removals, config.removal_memory),
            unsaved: true,
            stored_alone: true,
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
        let ended = self.period.ended();
        // The peer came across this node after it had left, and wrongly considers it a member.
        let peer_missed_leave =
            known.is_some_and(|known| known > ended && known <= incarnation) && self.has_left();

        let verdict = if cx.me.stopping {
            Err(Refusal::Stopping)
        } else if instance.node == self.me {
            Err(match spec.name() == cx.me.spec.name() {
                true => Refusal::DuplicateName,
                false => Refusal::IdentifierCollision,
            })
        } else if self.tombstones.covers(instance) {
            Err(Refusal::Removed(self.tombstones.upto(instance.node).unwrap_or_default()))
        } else if known.is_some_and(|known| known != Incarnation::NONE && known <= ended) {
            // The peer refers to a membership period that has ended. An earlier incarnation alone
            // is no reason to reject it, because peers must be able to reconnect to a node that
            // restarted without persisted state.
            Err(Refusal::NotMember(ended))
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
        let previous_state = self.peers.state(node);

        // A new epoch is a new session. It starts idle, and closes if no request follows in time.
        if self.peers.get(node).is_none_or(|peer| peer.epoch != epoch) {
            self.peers.insert(Peer::new(instance, spec.clone(), epoch, State::Idle));
            cx.set_timer(Timer::Peer(node), self.config.answer_timeout);
            self.tombstones.notify_removed_peer(cx, node);
        }

        if let Some(contact) = contact {
            self.on_contact_reached(cx, contact, node);
        } else if self.joining.is_through(node) {
            // A pending join has reached this node before, so send the join request again.
            self.join_at(cx, node);
        }

        // If this node was dialing the peer and the session is still unused, resume that purpose.
        if self.peers.state(node) == Some(State::Idle)
            && let Some(State::Dialing(purpose)) = previous_state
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
        let state = peer.state;
        let known = peer.to_known();
        let was_exchanged = self.xbot.has_released(node);
        let has_lasted = self.has_lasted(cx.now, peer);
        if state == State::Active {
            debug!(cx, "neighbor lost", peer = node, reason = reason);
            self.stats.count_loss(cx.now, self.peers.active().count());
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
                if !was_exchanged {
                    self.passive.suspect(node);
                    self.on_link_failed(cx.now, has_lasted);
                    // This may be a new partition, which no earlier merge has healed.
                    self.last_merge.take_if(|_| !reason.is_on_purpose());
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

    /// Handles a failed dial by address.
    fn on_contact_failed(&mut self, cx: &mut Context<'_>, contact: ContactId, error: DialError) {
        if AnonymousDials::is_anonymous(contact) {
            self.anonymous_dials.on_failed(cx, contact);
        } else if !FallbackContacts::is_fallback(contact) {
            self.joining.failed(cx, contact, error);
            if is_self_connection(error) {
                self.on_own_contact(cx, contact);
            }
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
        self.xbot.reset(cx);

        // A connected peer is removed by its `PeerDown` event. A peer that is still being dialed
        // produces no such event, so remove it here.
        let is_dialing = |peer: &&Peer| matches!(peer.state, State::Dialing(_));
        let dialed: Vec<NodeId> =
            self.peers.iter().filter(is_dialing).map(|peer| peer.node).collect();
        for node in dialed {
            self.peers.remove(node);
            cx.timers.cancel(Timer::Peer(node));
        }
    }

    /// Updates the timers and persists changes. Runs after each event.
    fn after_event(&mut self, cx: &mut Context<'_>) {
        self.local_member.incarnation = cx.me.instance.incarnation;
        self.unsaved |= !self.peers.is_isolated() && self.former.forget();
        if !cx.me.stopping {
            self.update_search_timer(cx);
            self.update_healing_timer(cx);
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
            message => {
                let step =
                    self.xbot.on_message(cx, &mut self.peers, &self.tombstones, from, message);
                self.apply_xbot_step(cx, step);
            }
        }
    }
}

impl Manager for HyParView {
    fn start(&mut self, cx: &mut Context<'_>) {
        self.period.start(cx);
        self.tombstones.restart_expiry(cx.now);
        self.last_non_neighbor_shuffle = cx.now;
        if self.config.active_size < MIN_SAFE_ACTIVE_SIZE {
            cx.notify(Notification::SmallActiveView);
        }

        let first = self.random.up_to(self.config.shuffle_interval);
        cx.set_timer(Timer::Shuffle, first);
        self.xbot.set_timer(cx, &mut self.random);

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
        let was_fallback = self.contacts.remove_address(cx, address);
        if was_fallback {
            self.unsaved = true;
            self.save(cx);
        }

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
                self.on_contact_failed(cx, *contact, *error);
            }
            Change::ContactReached { contact, node } => {
                self.on_contact_reached(cx, *contact, *node)
            }
            Change::ProbeFailed { node, error } => self.on_probe_failed(cx, *node, *error),
            Change::NotMember { node, upto } => self.on_not_member(cx, *node, *upto),
            Change::Outdated { refusal } => self.on_outdated(cx, *refusal),
            Change::RoundTrip { node, span } => {
                let step = self.xbot.on_round_trip(cx, &mut self.peers, *node, *span);
                return self.apply_xbot_step(cx, step);
            }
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
        let step = self.xbot.on_response(cx, &self.peers, &self.passive, id, response);
        self.apply_xbot_step(cx, step);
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
            Timer::EndRound => {
                let step = self.xbot.abort(cx, &self.peers);
                self.apply_xbot_step(cx, step);
            }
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
            crowded_out: self.tombstones.crowded_out(),
            views: self.stats.counters,
            ..MembershipCounters::default()
        }
    }

    fn fingerprint(&self) -> u64 {
        let mut hasher = StableHasher::default();
        (self.local_member.incarnation, &self.period).hash(&mut hasher);
        (&self.contacts, &self.anonymous_dials, &self.former).hash(&mut hasher);
        (self.unsaved, self.stored_alone).hash(&mut hasher);
        (self.last_eviction, self.last_merge, self.last_non_neighbor_shuffle).hash(&mut hasher);
        self.peers.hash(&mut hasher);
        self.passive.hash(&mut hasher);
        self.address_book.hash(&mut hasher);
        self.checks.hash(&mut hasher);
        self.tombstones.hash(&mut hasher);
        self.search.hash(&mut hasher);
        (self.last_shuffle_number, &self.last_shuffle_sample).hash(&mut hasher);
        self.join_burst.hash(&mut hasher);
        self.xbot.hash(&mut hasher);
        self.stats.hash(&mut hasher);
        (self.joining.len(), self.joining.waiting()).hash(&mut hasher);
        hasher.finish()
    }
}
