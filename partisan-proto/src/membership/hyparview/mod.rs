//! The HyParView manager (`partisan_hyparview_peer_service_manager`): membership for large clusters
//! with partial views (Leitão, Pereira, Rodrigues: HyParView, DSN 2007).
//!
//! Each node has a small *active view*, the neighbors that it is connected to, and a larger
//! *passive view* of nodes in reserve.
//!
//! - Two nodes become neighbors when both agree (`neighbor`), so the active view is symmetric.
//! - A lost neighbor is replaced at once (`repair`).
//! - Shuffles exchange samples of the views and keep the passive view fresh (`shuffle`). Checks
//!   after a loss remove dead nodes from it (`check`).
//! - Newcomers split existing links to find their neighbors (`join`).
//! - Stale views do not bring back a node that left or was removed (`removal`).
//! - With X-BOT, nodes exchange neighbors for cheaper ones (`xbot`).
//!
//! [`Manager::members`] returns this node and its neighbors, and the notifications of members cover
//! the same nodes: no node knows the whole cluster. [`Manager::views`] also returns the passive
//! view.
//!
//! Differences from Partisan in Erlang: the node itself is in no view. A node enters an active view
//! only with a session and the consent of both sides. Views are refilled up to their size, with low
//! priority unless they are empty. A shuffle keeps its origin. The manager waits only for timers
//! and answers.

mod book;
mod check;
mod commands;
mod counting;
mod join;
mod neighbor;
mod passive;
mod peers;
mod removal;
mod repair;
mod shuffle;
mod store;
mod stray;
#[cfg(test)]
mod tests;
mod xbot;

use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::hash::{Hash, Hasher};

use super::commands::MembershipCommands;
use super::former::Former;
use super::joining::{Joining, met_itself};
use super::{JoinInfo, Manager, Member, MembershipCounters, Views};
use crate::config::HyParViewConfig;
use crate::interface::{
    Change, Command, Contact, ContactId, Context, Me, Notification, QuestionId, Response, Snapshot,
    Timer,
};
use crate::types::{
    CloseReason, CommandError, ConfigError, ConnectionId, Epoch, Incarnation, Instance, Instant,
    NodeId, NodeSpec, Random, Refusal, Seed, Ticket,
};
use crate::wire::{ControlMessage, HyParViewMessage, StableHasher};
use book::Book;
use check::Checks;
use counting::Tally;
use join::Crowd;
use passive::{Known, Passive};
use peers::{Peer, Peers, State};
use removal::Removals;
use repair::Search;
use stray::Strays;
use xbot::Exchanges;

/// The HyParView manager.
#[derive(Debug)]
pub struct HyParView {
    me: NodeId,
    own: Member,
    config: Arc<HyParViewConfig>,
    peers: Peers,
    passive: Passive,
    book: Book,
    /// The checks of whether nodes in reserve are alive; `None` while none are due.
    checks: Option<Box<Checks>>,
    removals: Removals,
    search: Search,
    /// The number of the last shuffle, and the nodes that it named.
    shuffled: (u32, Vec<NodeId>),
    joining: Joining,
    /// Contacts of earlier joins, to dial when no other node can be reached.
    contacts: Vec<Contact>,
    /// Whether these contacts are being dialed.
    recalling: bool,
    strays: Strays,
    former: Former,
    /// The nodes that recently joined through this node, if there are any.
    crowd: Option<Box<Crowd>>,
    /// The neighbor that the last request offered in exchange.
    offered: Option<NodeId>,
    last_eviction: Option<Instant>,
    last_merge: Option<Instant>,
    /// When a shuffle last arrived whose origin is not a neighbor.
    heard_of_others: Instant,
    exchanges: Exchanges,
    random: Random,
    /// The incarnation in which the current stay in the cluster began: see `removal`.
    joined: Incarnation,
    /// The last incarnation of the earlier stays, which ended because the node left or was removed.
    /// `NONE` if no stay has ended, as far as the node knows.
    ended: Incarnation,
    /// The incarnation in the snapshot that the node started with.
    stored: Incarnation,
    /// Whether there are changes to store.
    unsaved: bool,
    /// Whether the stored state names no other node. After a crash the node would find no other
    /// node.
    stored_alone: bool,
    /// When the node last heard of another live node with its name, if it told the application.
    duplicate: Option<Instant>,
    refused: u64,
    tally: Tally,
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
        let mut manager = Self {
            me: me.instance.node,
            own: Member { incarnation, spec: me.spec.clone() },
            peers: Peers::default(),
            passive: Passive::new(config.passive_size),
            book: Book::new(config.remembered),
            checks: None,
            removals: Removals::new(config.max_removals, config.removal_memory),
            search: Search::default(),
            shuffled: (0, Vec::new()),
            joining: Joining::new(config.max_joins, false),
            contacts: Vec::new(),
            recalling: false,
            strays: Strays::default(),
            former: Former::default(),
            crowd: None,
            offered: None,
            last_eviction: None,
            last_merge: None,
            heard_of_others: Instant::ZERO,
            exchanges: Exchanges::default(),
            random: Random::fork(seed, "hyparview manager"),
            joined: incarnation,
            ended: Incarnation::NONE,
            stored: Incarnation::NONE,
            unsaved: true,
            stored_alone: true,
            duplicate: None,
            refused: 0,
            tally: Tally::default(),
            config,
        };
        if let Some(snapshot) = snapshot {
            manager.restore(me, snapshot)?;
        }
        Ok(manager)
    }

    /// Admits or refuses a peer that asks for a session.
    fn on_knock(
        &mut self,
        cx: &mut Context<'_>,
        connection: ConnectionId,
        (instance, spec, known): (Instance, &NodeSpec, Option<Incarnation>),
    ) {
        let strangers = self.peers.get(instance.node).is_none()
            && self.peers.strangers() >= self.config.max_strangers;
        let own = cx.me.instance.incarnation;
        // The peer met this node by chance after the node had left, and counts it as a member.
        let mistaken =
            known.is_some_and(|known| known > self.ended && known <= own) && self.has_left();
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
            // The peer counts a stay that has ended as the current one. An earlier incarnation that
            // did not end a stay is different: a node that restarts without stored state must be
            // found again.
            Err(Refusal::NotMember(self.ended))
        } else if mistaken {
            Err(Refusal::NotMember(own))
        } else if strangers {
            self.refused += 1;
            Err(Refusal::TooMany)
        } else {
            Ok(())
        };
        cx.change(match verdict {
            Ok(()) => Change::Admit { connection },
            Err(refusal) => Change::TurnAway { connection, refusal },
        });
        if verdict == Err(Refusal::NotMember(own)) && mistaken {
            // The refusal ended this incarnation for the peer. As a new one, this node can join
            // again.
            self.start_alone(cx, own, CloseReason::Left);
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
        if before.is_none_or(|(_, old)| old != epoch) {
            self.peers.insert(Peer::new(instance, spec.clone(), epoch, State::Stranger));
            cx.set_timer(Timer::Peer(node), self.config.answer_timeout);
            self.notify_removed_peer(cx, node);
        }
        if let Some(contact) = contact {
            self.on_reached(cx, contact, node);
        } else if self.joining.is_through(node) {
            self.join_at(cx, node);
        }
        if self.peers.state(node) == Some(State::Stranger)
            && let Some((State::Dialled(purpose), _)) = before
        {
            self.pursue(cx, node, purpose);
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
            // The epoch is zero if this node asked for a new session while the old one was ending.
            peer.epoch == epoch || peer.epoch == Epoch::default()
        }) else {
            return self.joining.lost(cx, node, reason);
        };
        let (state, known): (_, Known) = (peer.state, peer.introduction().into());
        let released = self.has_released(node);
        if state == State::Active {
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
        self.on_lost_in_round(cx, node);
        let foreign = reason == CloseReason::OTHER_MANAGER;
        if foreign {
            self.passive.remove(node);
            self.book.forget(node);
        }
        match state {
            State::Active => {
                if !foreign {
                    self.reserve(known);
                }
                if !released {
                    self.passive.suspect(node);
                    self.schedule_checks();
                    // Other nodes have lost this neighbor too, and have room.
                    self.search.crowded = false;
                }
                self.search_after_loss(cx, node, reason);
            }
            State::Dialled(purpose) | State::Asked(purpose) => {
                self.on_attempt_failed(cx, purpose, node)
            }
            // A peer that connected only for a while, perhaps to check this node, is alive itself.
            State::Stranger if !self.passive.is_full() && !foreign && !self.has_left() => {
                self.reserve(known);
                self.search_after_visit(cx, node);
            }
            State::Stranger | State::Draining => {}
        }
    }

    fn notify_duplicate(&mut self, cx: &mut Context<'_>, spec: Option<&NodeSpec>) {
        if self.duplicate.replace(cx.now).is_none() {
            let at = spec.map(|spec| Box::new(spec.clone()));
            cx.notify(Notification::DuplicateName { at });
        }
    }

    /// The node stops without leaving.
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
        self.forget_rounds(cx);
        // Connected peers are removed when their sessions end. For a dialed peer no such event
        // comes.
        let dialled = |peer: &&Peer| matches!(peer.state, State::Dialled(_));
        let dialled: Vec<NodeId> =
            self.peers.iter().filter(dialled).map(|peer| peer.node).collect();
        for node in dialled {
            self.peers.remove(node);
            cx.timers.cancel(Timer::Peer(node));
        }
    }

    /// Sets the timers and stores changes, after each event.
    fn settle(&mut self, cx: &mut Context<'_>) {
        self.own.incarnation = cx.me.instance.incarnation;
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
        if cx.me.instance.incarnation <= self.stored {
            cx.reincarnate(self.stored);
        }
        self.removals.begin(cx.now);
        self.heard_of_others = cx.now;
        if self.stored == Incarnation::NONE {
            self.joined = cx.me.instance.incarnation;
        }
        let first = self.random.up_to(self.config.shuffle_interval);
        cx.set_timer(Timer::Shuffle, first);
        self.start_exchanges(cx);
        self.restart_search(cx);
        self.dial_former_address(cx);
        self.save(cx);
        self.settle(cx);
    }

    fn command(&mut self, cx: &mut Context<'_>, ticket: Ticket, command: Command) {
        self.run_command(cx, ticket, command);
        self.settle(cx);
    }

    fn change(&mut self, cx: &mut Context<'_>, change: &Change) {
        match change {
            Change::Knock { connection, instance, spec, known } => {
                return self.on_knock(cx, *connection, (*instance, spec, *known));
            }
            Change::PeerUp { instance, spec, epoch, contact } => {
                self.on_peer_up(cx, (*instance, spec), *epoch, *contact);
            }
            Change::PeerDown { instance, epoch, reason, .. } => {
                self.on_peer_down(cx, *instance, *epoch, *reason);
            }
            Change::FullyConnected { node } => return self.joining.fully_connected(cx, *node),
            Change::ContactFailed { contact, error } => {
                if Strays::is_stray(*contact) {
                    self.on_stray_failed(cx, *contact);
                } else if !Self::is_old_contact(*contact) {
                    self.joining.failed(cx, *contact, *error);
                    if met_itself(*error) {
                        self.on_own_contact(cx, *contact);
                    }
                }
            }
            Change::ContactReached { contact, node } => self.on_reached(cx, *contact, *node),
            Change::ProbeFailed { node, error } => self.on_probe_failed(cx, *node, *error),
            Change::NotMember { node, upto } => self.on_not_member(cx, *node, *upto),
            Change::Outdated { refusal } => self.on_outdated(cx, *refusal),
            Change::RoundTrip { node, span } => return self.on_measured(cx, *node, *span),
            Change::Stopping => return self.stop(cx),
            // Other changes do not concern this manager.
            _ => return,
        }
        self.settle(cx);
    }

    fn receive(
        &mut self,
        cx: &mut Context<'_>,
        from: Instance,
        message: ControlMessage,
    ) -> Result<(), Box<ControlMessage>> {
        match message {
            ControlMessage::HyParView(message) => {
                if self.peers.get(from.node).is_some_and(|peer| peer.instance() == from) {
                    self.on_message(cx, from.node, message);
                    self.settle(cx);
                }
                Ok(())
            }
            other => Err(Box::new(other)),
        }
    }

    fn answered(&mut self, cx: &mut Context<'_>, id: QuestionId, response: &Response) {
        self.on_cost_answered(cx, id, response);
        self.settle(cx);
    }

    fn fire(&mut self, cx: &mut Context<'_>, timer: Timer) {
        match timer {
            Timer::Shuffle => self.shuffle(cx),
            Timer::Promote => self.promote(cx),
            Timer::Reconcile => self.reconcile(cx),
            Timer::Store => self.save(cx),
            Timer::Peer(node) => self.on_peer_timeout(cx, node),
            Timer::Optimize => self.optimize(cx),
            Timer::EndRound => self.end_round(cx),
            Timer::EndJoin(ticket) => self.joining.expire(cx, ticket),
            _ => {}
        }
        self.settle(cx);
    }

    fn members(&self) -> Vec<Member> {
        let member =
            |peer: &Peer| Member { incarnation: peer.incarnation, spec: peer.spec.clone() };
        let mut members: Vec<Member> = self.peers.active().map(member).collect();
        members.push(self.own.clone());
        members.sort_unstable_by(|one, other| one.spec.name().cmp(other.spec.name()));
        members
    }

    fn member(&self, node: NodeId) -> Option<Member> {
        if node == self.me {
            return Some(self.own.clone());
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
            views: self.tally.counters,
            ..MembershipCounters::default()
        }
    }

    fn fingerprint(&self) -> u64 {
        let mut hasher = StableHasher::default();
        (self.own.incarnation, self.joined, self.ended).hash(&mut hasher);
        (self.recalling, &self.strays, &self.former).hash(&mut hasher);
        (self.unsaved, self.stored_alone).hash(&mut hasher);
        (self.last_eviction, self.last_merge, self.heard_of_others).hash(&mut hasher);
        self.peers.hash(&mut hasher);
        self.passive.hash(&mut hasher);
        self.book.hash(&mut hasher);
        self.checks.hash(&mut hasher);
        self.removals.hash(&mut hasher);
        self.search.hash(&mut hasher);
        self.shuffled.hash(&mut hasher);
        self.crowd.hash(&mut hasher);
        self.exchanges.hash(&mut hasher);
        self.tally.hash(&mut hasher);
        (self.joining.len(), self.joining.waiting(), self.contacts.len()).hash(&mut hasher);
        hasher.finish()
    }
}
