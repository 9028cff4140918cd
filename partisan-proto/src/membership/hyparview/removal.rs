//! Leaving the cluster, and removing other nodes.
//!
//! A *stay* is the time from joining a cluster until leaving it or being removed. It can span
//! several incarnations, because a restarted node continues its stay.
//!
//! A node that leaves tells its neighbors. A node that removes another one tells its neighbors of
//! the removal. The news floods the overlay: each node passes it on once. Every node remembers for
//! a while which incarnations of the removed node are over, so stale views and shuffles cannot
//! bring it back. The removed node may join again at any time, as a later incarnation. It learns of
//! its removal from any node that it meets, and goes on alone.
//!
//! If the clock of the removed node went back, reserves may hold a greater incarnation that is in
//! fact an earlier one. So a removal takes the node out of the reserves whatever its incarnation
//! there, and other nodes cannot put it back for a while. A node that has joined again keeps its
//! neighbors, and returns to the reserves with later shuffles.
//!
//! A removal is remembered for `removal_memory` only. Only its neighbors know the present
//! incarnation of a node, so a removal names none until it reaches one of them.

use alloc::vec::Vec;
use core::hash::Hash;

use super::HyParView;
use super::passive::Known;
use super::peers::State;
use crate::interface::{Change, Context, Notification, Timer};
use crate::membership::outdated::{Reaction, Stay};
use crate::types::ordered::OrderedMap;
use crate::types::{
    Bounded, CloseReason, Duration, Incarnation, Instance, Instant, NodeId, Refusal,
};
use crate::wire::{ControlMessage, DisconnectReason, HyParViewMessage, NeighborEnd};

/// A new neighbor is told of removals that are younger than this.
const NEWS: Duration = Duration::from_secs(300);
/// The most removals that a new neighbor is told of.
const MAX_NEWS: usize = 64;

/// A node passes on a removal that names no incarnation at most this often, so that its flood ends.
pub(super) const REPEAT_PAUSE: Duration = Duration::from_secs(10);

/// The incarnations that are over, by node.
#[derive(Clone, Debug, Hash)]
pub(super) struct Removals {
    by_node: OrderedMap<NodeId, Removal>,
    max_len: usize,
    memory: Duration,
    /// How many removals were forgotten early, to make room.
    pub(super) crowded_out: u64,
}

#[derive(Clone, Copy, Debug, Hash)]
struct Removal {
    /// The last incarnation that is over; `NONE` while this node knows no incarnation of the
    /// removed one.
    upto: Incarnation,
    at: Instant,
    /// When this node last passed on a removal that named no incarnation.
    unnamed_at: Option<Instant>,
}

impl Removals {
    pub(super) const fn new(max_len: usize, memory: Duration) -> Self {
        Self { by_node: OrderedMap::new(), max_len, memory, crowded_out: 0 }
    }

    /// Whether this incarnation is over.
    pub(super) fn covers(&self, instance: Instance) -> bool {
        let removal = self.by_node.get(&instance.node);
        removal.is_some_and(|removal| instance.incarnation <= removal.upto)
    }

    /// Whether a removal of this node was recorded lately.
    pub(super) fn is_recent(&self, node: NodeId, now: Instant) -> bool {
        self.by_node.get(&node).is_some_and(|removal| now.since(removal.at) < REPEAT_PAUSE)
    }

    pub(super) fn upto(&self, node: NodeId) -> Option<Incarnation> {
        self.by_node.get(&node).map(|removal| removal.upto)
    }

    /// Records a removal. Returns whether it is new, and so must be passed on.
    pub(super) fn note(&mut self, node: NodeId, upto: Incarnation, at: Instant) -> bool {
        let is_new = self.upto(node).is_none_or(|known| upto > known);
        if is_new {
            let unnamed_at = self.by_node.get(&node).and_then(|known| known.unnamed_at);
            self.insert(node, Removal { upto, at, unnamed_at });
        }
        is_new
    }

    /// Whether a removal that names no incarnation is a copy of one that this node has passed on.
    /// A removal that named one does not count: the node may have joined again since.
    fn is_repeated(&self, node: NodeId, now: Instant) -> bool {
        let unnamed_at = self.by_node.get(&node).and_then(|known| known.unnamed_at);
        unnamed_at.is_some_and(|at| now.since(at) < REPEAT_PAUSE)
    }

    /// Records a removal that names no incarnation. It ends `latest`, the one that this node knows.
    fn note_unnamed(&mut self, node: NodeId, latest: Incarnation, at: Instant) {
        let upto = self.upto(node).map_or(latest, |known| known.max(latest));
        self.insert(node, Removal { upto, at, unnamed_at: Some(at) });
    }

    fn insert(&mut self, node: NodeId, removal: Removal) {
        if self.by_node.len() >= self.max_len && !self.by_node.contains_key(&node) {
            let oldest = self.by_node.iter().min_by_key(|(_, removal)| removal.at);
            if let Some(oldest) = oldest.map(|(node, _)| *node) {
                self.by_node.remove(&oldest);
                self.crowded_out += 1;
            }
        }
        self.by_node.insert(node, removal);
    }

    /// Counts the removals from the snapshot as recorded now.
    pub(super) fn begin(&mut self, now: Instant) {
        self.by_node.values_mut().for_each(|removal| removal.at = now);
    }

    pub(super) fn expire(&mut self, now: Instant) {
        if !self.by_node.is_empty() {
            self.by_node.retain(|_, removal| now.since(removal.at) < self.memory);
        }
    }

    /// The recent removals, to tell a new neighbor of. A removal that names no incarnation counts
    /// only when it is made: later it would also end the stay of a node that has joined since.
    fn news(&self, now: Instant) -> Vec<(NodeId, Incarnation)> {
        let is_news =
            |removal: &Removal| removal.upto != Incarnation::NONE && now.since(removal.at) < NEWS;
        let fresh = self.by_node.iter().filter(|(_, removal)| is_news(removal));
        fresh.map(|(node, removal)| (*node, removal.upto)).take(MAX_NEWS).collect()
    }

    /// All removals: the node, and its last incarnation that is over.
    pub(super) fn iter(&self) -> impl Iterator<Item = (NodeId, Incarnation)> {
        self.by_node.iter().map(|(node, removal)| (*node, removal.upto))
    }

    pub(super) fn clear(&mut self) {
        self.by_node.clear();
    }
}

impl HyParView {
    /// If the incarnation that `from` named is over, tells `from` so and returns true.
    pub(super) fn report_if_removed(
        &self,
        cx: &mut Context<'_>,
        from: NodeId,
        known: &Known,
    ) -> bool {
        let over = self.removals.covers(known.instance());
        if over && let Some(upto) = self.removals.upto(known.node) {
            send_removal(cx, from, (known.node, upto));
        }
        over
    }

    /// Tells a new neighbor of the recent removals, which it may have missed while it was out of
    /// reach.
    pub(super) fn tell_removals(&self, cx: &mut Context<'_>, node: NodeId) {
        for removal in self.removals.news(cx.now) {
            send_removal(cx, node, removal);
        }
    }

    /// Tells a peer whose session has begun which of its incarnations are over. If the current one
    /// is among them, the peer does not know that yet.
    pub(super) fn notify_removed_peer(&self, cx: &mut Context<'_>, node: NodeId) {
        if let Some(upto) = self.removals.upto(node).filter(|upto| *upto != Incarnation::NONE) {
            send_removal(cx, node, (node, upto));
        }
    }

    /// A peer reports that incarnations of a node are over.
    pub(super) fn on_removal(
        &mut self,
        cx: &mut Context<'_>,
        from: NodeId,
        node: NodeId,
        upto: Incarnation,
    ) {
        if node == self.me {
            let named = upto != Incarnation::NONE;
            if !named || (upto >= self.joined && !self.is_alone(cx)) {
                self.on_removed(cx, upto);
            }
            return;
        }
        self.record_removal(cx, node, upto.min(Incarnation::MAX), Some(from));
    }

    /// Records that incarnations of a node are over. If that is new, tells all neighbors and drops
    /// the node.
    pub(super) fn record_removal(
        &mut self,
        cx: &mut Context<'_>,
        node: NodeId,
        upto: Incarnation,
        from: Option<NodeId>,
    ) {
        // Only a neighbor knows the current incarnation. All other nodes pass the removal on
        // without one, and drop the incarnation that they know.
        let present = self.peers.get(node).filter(|peer| peer.state == State::Active);
        let latest = self.latest_incarnation(node);
        let named = match (upto, present) {
            (Incarnation::NONE, Some(peer)) => peer.incarnation,
            (Incarnation::NONE, None) if self.removals.is_repeated(node, cx.now) => {
                // Other nodes would drop the application's second removal, unless it names more.
                let Some(latest) = latest.filter(|_| from.is_none()) else { return };
                latest
            }
            (upto, _) => upto,
        };
        let upto = if named == Incarnation::NONE { latest.unwrap_or(named) } else { named };
        if named == Incarnation::NONE {
            self.removals.note_unnamed(node, upto, cx.now);
        } else if !self.removals.note(node, upto, cx.now) {
            return;
        }
        self.unsaved = true;
        let neighbors: Vec<NodeId> = self.peers.active().map(|peer| peer.node).collect();
        for neighbor in neighbors.into_iter().filter(|neighbor| Some(*neighbor) != from) {
            send_removal(cx, neighbor, (node, named));
        }
        self.forget_removed(cx, node, upto, from);
    }

    /// Forgets the incarnations of a node that are over.
    fn forget_removed(
        &mut self,
        cx: &mut Context<'_>,
        node: NodeId,
        upto: Incarnation,
        from: Option<NodeId>,
    ) {
        let over = |incarnation: Incarnation| incarnation <= upto;
        self.passive.remove(node);
        self.book.forget(node);
        let Some(peer) = self.peers.get(node).filter(|peer| over(peer.incarnation)) else {
            return;
        };
        let was_active = peer.state == State::Active;
        let state = peer.state;
        if !was_active && from != Some(node) {
            send_removal(cx, node, (node, upto));
        }
        self.deactivate(cx, node);
        self.peers.remove(node);
        cx.timers.cancel(Timer::Peer(node));
        self.on_lost_in_round(cx, node);
        // The peer has been told. `connections` lets it close the session after its last messages.
        let reason = if from == Some(node) { CloseReason::Left } else { CloseReason::Removed };
        cx.change(Change::Release { node, reason });
        self.joining.retry(cx, node);
        match state {
            State::Active => self.restart_search(cx),
            State::Dialled(purpose) | State::Asked(purpose) => {
                self.on_attempt_failed(cx, purpose, node)
            }
            State::Stranger | State::Draining => {}
        }
    }

    /// The latest known incarnation of a node.
    fn latest_incarnation(&self, node: NodeId) -> Option<Incarnation> {
        let peer = self.peers.get(node).map(|peer| peer.incarnation);
        let passive = self.passive.get(node).map(|known| known.incarnation);
        let remembered = self.book.get(node).map(|known| known.incarnation);
        peer.max(passive).max(remembered).filter(|known| *known != Incarnation::NONE)
    }

    /// A node reports that its own incarnations up to `upto` are over.
    pub(super) fn on_not_member(&mut self, cx: &mut Context<'_>, node: NodeId, upto: Incarnation) {
        self.removals.note(node, upto, cx.now);
        self.forget_removed(cx, node, upto, Some(node));
    }

    pub(super) fn is_alone(&self, cx: &Context<'_>) -> bool {
        let no_nodes = self.peers.iter().next().is_none() && cx.routes.peers().next().is_none();
        no_nodes && self.passive.is_empty() && self.book.len() == 0 && self.contacts.is_empty()
    }

    /// Whether this node has left its cluster, or was removed, and has not joined one since. A node
    /// that meets it by chance must not bring it back.
    pub(super) fn has_left(&self) -> bool {
        let no_nodes = self.is_isolated() && self.passive.is_empty() && self.book.len() == 0;
        let joins = !self.joining.is_empty() || !self.contacts.is_empty();
        self.ended != Incarnation::NONE && no_nodes && !joins
    }

    /// A peer met this node by chance and takes it for a member, although it has left. Ends this
    /// incarnation for the whole cluster of the peer. As a new one, this node can join again.
    pub(super) fn leave_again(&mut self, cx: &mut Context<'_>, node: NodeId) {
        let own = cx.me.instance.incarnation;
        let end = NeighborEnd { why: DisconnectReason::Leaving, hints: Bounded::default() };
        cx.send(node, ControlMessage::HyParView(HyParViewMessage::Disconnect(end.into())));
        self.start_alone(cx, own, CloseReason::Left);
    }

    /// This node was removed: goes on alone, as a new incarnation.
    pub(super) fn on_removed(&mut self, cx: &mut Context<'_>, upto: Incarnation) {
        let contacts = core::mem::take(&mut self.contacts);
        self.start_alone(cx, upto, CloseReason::Removed);
        let incarnation = cx.me.instance.incarnation;
        cx.notify(Notification::Removed { incarnation });
        // Joins under way continue as the new incarnation.
        if !self.joining.is_empty() {
            self.contacts = contacts;
        }
        self.joining.renew(cx);
    }

    /// Becomes a later incarnation that knows no other node.
    pub(super) fn start_alone(
        &mut self,
        cx: &mut Context<'_>,
        upto: Incarnation,
        reason: CloseReason,
    ) {
        // The stay is over with all its incarnations, even if the node that ended it knew only an
        // earlier one.
        self.ended = upto.max(cx.me.instance.incarnation);
        cx.begin_stay_after(self.ended);
        self.joined = cx.me.instance.incarnation;
        self.duplicate = None;
        self.stop_old_contacts(cx);
        cx.change(Change::Reborn { reason });
        self.forget_rounds(cx);
        let active: Vec<NodeId> = self.peers.active().map(|peer| peer.node).collect();
        for node in active {
            self.deactivate(cx, node);
        }
        for peer in self.peers.clear() {
            cx.timers.cancel(Timer::Peer(peer.node));
        }
        self.passive.clear();
        self.book.clear();
        self.removals.clear();
        self.checks = None;
        self.contacts.clear();
        self.strays = Default::default();
        self.former.forget();
        self.crowd = None;
        self.search = Default::default();
        self.shuffled.1.clear();
        // Stored at once, so that a crash does not restore the old membership.
        self.unsaved = true;
        self.save(cx);
    }

    /// A peer refused this incarnation.
    pub(super) fn on_outdated(&mut self, cx: &mut Context<'_>, refusal: Refusal) {
        let stay = Stay {
            has_ended: self.has_left(),
            has_members: !self.is_isolated() || !self.passive.is_empty(),
            stored: self.stored,
            duplicate: self.duplicate,
        };
        match stay.on_refusal(cx, refusal) {
            Some(Reaction::CatchUp(known)) => self.catch_up(cx, known),
            Some(Reaction::Outlast(upto)) => {
                self.catch_up(cx, upto);
                // Neighbors go on telling of that removal.
                self.joined = cx.me.instance.incarnation;
            }
            Some(Reaction::EndToo(known)) => self.start_alone(cx, known, CloseReason::Left),
            Some(Reaction::Removed(upto)) => self.on_removed(cx, upto),
            Some(Reaction::Duplicate) => self.notify_duplicate(cx, None),
            None => {}
        }
    }

    /// Peers know a later incarnation of this node: takes a still later one, in the same stay. The
    /// sessions belong to the old incarnation, so this node ends them and connects again.
    fn catch_up(&mut self, cx: &mut Context<'_>, known: Incarnation) {
        cx.catch_up(known);
        self.duplicate = None;
        self.unsaved = true;
        self.forget_rounds(cx);
        let peers: Vec<NodeId> = self.peers.iter().map(|peer| peer.node).collect();
        for node in peers {
            let state = self.peers.state(node);
            if state == Some(State::Active) {
                let known = self.peers.get(node).map(|peer| peer.introduction().into());
                self.deactivate(cx, node);
                if let Some(known) = known {
                    self.reserve(known);
                }
            }
            if !matches!(state, Some(State::Dialled(_))) {
                self.release(cx, node);
            }
        }
        if cx.config.on_demand.enabled {
            // Sessions outlive their release then.
            cx.change(Change::Verify);
        }
        self.restart_search(cx);
    }
}

fn send_removal(cx: &mut Context<'_>, to: NodeId, (node, upto): (NodeId, Incarnation)) {
    let message = HyParViewMessage::Removal { node, upto };
    cx.send(to, ControlMessage::HyParView(message));
}
