//! Leaving the cluster, and removing other nodes.
//!
//! A *membership period* lasts from joining a cluster until leaving it or being removed. It can
//! span several incarnations, because a restart does not end it.
//!
//! A node that leaves sends `Disconnect` to its neighbors, and a node that removes another one
//! sends them `Removal`. The removal then floods the overlay: each node forwards it once. Each node
//! also keeps a tombstone for `removal_memory`, which records the last removed incarnation, so that
//! stale views and shuffles cannot reintroduce the node. The removed node learns of its removal
//! from any node that it connects to, and continues alone. It may join again at any time as a later
//! incarnation.
//!
//! Only its neighbors know a node's current incarnation. A removal therefore travels as a
//! *wildcard*, with `Incarnation::NONE`, until it reaches one of them.
//!
//! If the removed node's clock was set back, passive views may hold an incarnation that is
//! numerically greater but actually older. A removal therefore deletes the node from the passive
//! view and the address book regardless of its incarnation, and briefly ignores other nodes that
//! advertise it. A node that has already joined again keeps its neighbors, and later shuffles
//! return it to the passive views.
//!
//! Removing the same node twice within 10 s may count as one removal, unless the two nodes were in
//! contact in between.

use alloc::vec::Vec;
use core::hash::Hash;

use super::HyParView;
use super::passive::KnownNode;
use super::peers::State;
use crate::interface::{Change, Context, Notification, Timer};
use crate::membership::outdated::{MembershipStatus, Reaction, prepare_for_removal};
use crate::types::log::debug;
use crate::types::ordered::OrderedMap;
use crate::types::{
    Bounded, CloseReason, Duration, Incarnation, Instance, Instant, NodeId, Refusal,
};
use crate::wire::{ControlMessage, DisconnectReason, HyParViewMessage, NeighborEnd};

/// The maximum age of the removals that are sent to a new neighbor.
const MAX_SYNC_AGE: Duration = Duration::from_secs(300);
/// The maximum number of removals that are sent to a new neighbor.
const MAX_SYNC_REMOVALS: usize = 64;

/// A node forwards a wildcard removal at most once in this interval, so that the flood terminates.
pub(super) const WILDCARD_DEDUP_WINDOW: Duration = Duration::from_secs(10);

/// The tombstones of nodes that have left or were removed.
#[derive(Clone, Debug, Hash)]
pub(super) struct Removals {
    by_node: OrderedMap<NodeId, Removal>,
    max_len: usize,
    memory: Duration,
    /// How many tombstones were evicted before they expired, because the table was full.
    pub(super) crowded_out: u64,
}

#[derive(Clone, Copy, Debug, Hash)]
struct Removal {
    /// The last removed incarnation; `NONE` while this node knows no incarnation of that node.
    upto: Incarnation,
    at: Instant,
    /// When this node last forwarded a wildcard removal of that node.
    wildcard_at: Option<Instant>,
}

impl Removals {
    pub(super) const fn new(max_len: usize, memory: Duration) -> Self {
        Self { by_node: OrderedMap::new(), max_len, memory, crowded_out: 0 }
    }

    /// Whether this incarnation has been removed.
    pub(super) fn covers(&self, instance: Instance) -> bool {
        let removal = self.by_node.get(&instance.node);
        removal.is_some_and(|removal| instance.incarnation <= removal.upto)
    }

    /// Whether a removal of `node` was recorded within the last [`WILDCARD_DEDUP_WINDOW`].
    pub(super) fn is_recent(&self, node: NodeId, now: Instant) -> bool {
        self.by_node.get(&node).is_some_and(|removal| now.since(removal.at) < WILDCARD_DEDUP_WINDOW)
    }

    pub(super) fn upto(&self, node: NodeId) -> Option<Incarnation> {
        self.by_node.get(&node).map(|removal| removal.upto)
    }

    /// Records a removal. Returns whether it is new, in which case it must be forwarded.
    pub(super) fn record(&mut self, node: NodeId, upto: Incarnation, at: Instant) -> bool {
        let is_new = self.upto(node).is_none_or(|known| upto > known);
        if is_new {
            let wildcard_at = self.by_node.get(&node).and_then(|known| known.wildcard_at);
            self.insert(node, Removal { upto, at, wildcard_at });
        }
        is_new
    }

    /// Whether a wildcard removal duplicates one that this node recently forwarded. Removals of a
    /// specific incarnation do not count, because the node may have joined again since.
    fn is_duplicate_wildcard(&self, node: NodeId, now: Instant) -> bool {
        let wildcard_at = self.by_node.get(&node).and_then(|known| known.wildcard_at);
        wildcard_at.is_some_and(|at| now.since(at) < WILDCARD_DEDUP_WINDOW)
    }

    /// Records a wildcard removal. It covers `latest`, the latest incarnation known here.
    fn record_wildcard(&mut self, node: NodeId, latest: Incarnation, at: Instant) {
        let upto = self.upto(node).map_or(latest, |known| known.max(latest));
        self.insert(node, Removal { upto, at, wildcard_at: Some(at) });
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

    /// Restarts the expiry of all tombstones, because those from a snapshot have no timestamp.
    pub(super) fn restart_expiry(&mut self, now: Instant) {
        self.by_node.values_mut().for_each(|removal| removal.at = now);
    }

    pub(super) fn expire(&mut self, now: Instant) {
        if !self.by_node.is_empty() {
            self.by_node.retain(|_, removal| now.since(removal.at) < self.memory);
        }
    }

    /// The recent removals, to send to a new neighbor. Wildcards are left out, because a delayed
    /// wildcard would also remove a node that has joined again since.
    fn recent(&self, now: Instant) -> Vec<(NodeId, Incarnation)> {
        let should_sync = |removal: &Removal| {
            removal.upto != Incarnation::NONE && now.since(removal.at) < MAX_SYNC_AGE
        };
        let fresh = self.by_node.iter().filter(|(_, removal)| should_sync(removal));
        fresh.map(|(node, removal)| (*node, removal.upto)).take(MAX_SYNC_REMOVALS).collect()
    }

    /// All tombstones, as pairs of a node and its last removed incarnation.
    pub(super) fn iter(&self) -> impl Iterator<Item = (NodeId, Incarnation)> {
        self.by_node.iter().map(|(node, removal)| (*node, removal.upto))
    }

    pub(super) fn clear(&mut self) {
        self.by_node.clear();
    }
}

impl HyParView {
    /// If `from` advertised a removed incarnation, sends it the removal and returns true.
    pub(super) fn report_if_removed(
        &self,
        cx: &mut Context<'_>,
        from: NodeId,
        known: &KnownNode,
    ) -> bool {
        let is_removed = self.removals.covers(known.instance());
        if is_removed && let Some(upto) = self.removals.upto(known.node) {
            send_removal(cx, from, (known.node, upto));
        }
        is_removed
    }

    /// Sends the recent removals to a new neighbor, which may have missed them while disconnected.
    pub(super) fn send_recent_removals(&self, cx: &mut Context<'_>, node: NodeId) {
        for removal in self.removals.recent(cx.now) {
            send_removal(cx, node, removal);
        }
    }

    /// Sends a newly connected peer its own tombstone, if there is one, because the peer may not
    /// know yet that it was removed.
    pub(super) fn notify_removed_peer(&self, cx: &mut Context<'_>, node: NodeId) {
        if let Some(upto) = self.removals.upto(node).filter(|upto| *upto != Incarnation::NONE) {
            send_removal(cx, node, (node, upto));
        }
    }

    /// Handles a peer's report that `node` was removed, up to the incarnation `upto`.
    pub(super) fn on_removal(
        &mut self,
        cx: &mut Context<'_>,
        from: NodeId,
        node: NodeId,
        upto: Incarnation,
    ) {
        if node == self.me {
            let is_specific = upto != Incarnation::NONE;
            // A wildcard always applies. A specific removal must concern the current period.
            if !is_specific || (upto >= self.joined && !self.is_alone(cx)) {
                self.on_removed(cx, upto);
            }
            return;
        }
        self.record_removal(cx, node, upto.min(Incarnation::MAX), Some(from));
    }

    /// Records a removal. If it is new, forwards it to the neighbors and drops the removed node.
    /// `from` is the peer that reported it, or `None` for the local application.
    pub(super) fn record_removal(
        &mut self,
        cx: &mut Context<'_>,
        node: NodeId,
        upto: Incarnation,
        from: Option<NodeId>,
    ) {
        // Only a neighbor knows the current incarnation. Any other node forwards the wildcard, and
        // removes the latest incarnation that it knows.
        let present = self.peers.get(node).filter(|peer| peer.state == State::Active);
        let latest = self.latest_incarnation(node);
        let to_forward = match (upto, present) {
            (Incarnation::NONE, Some(peer)) => peer.incarnation,
            (Incarnation::NONE, None) if self.removals.is_duplicate_wildcard(node, cx.now) => {
                // Other nodes would discard a second wildcard as a duplicate. So if the application
                // removes the node again, send the latest known incarnation instead.
                let Some(latest) = latest.filter(|_| from.is_none()) else { return };
                latest
            }
            (upto, _) => upto,
        };
        // A wildcard (`NONE`) is recorded with the latest incarnation known here.
        let upto =
            if to_forward == Incarnation::NONE { latest.unwrap_or(to_forward) } else { to_forward };
        if to_forward == Incarnation::NONE {
            self.removals.record_wildcard(node, upto, cx.now);
        } else if !self.removals.record(node, upto, cx.now) {
            return;
        }
        self.unsaved = true;
        let neighbors: Vec<NodeId> = self.peers.active().map(|peer| peer.node).collect();
        for neighbor in neighbors.into_iter().filter(|neighbor| Some(*neighbor) != from) {
            send_removal(cx, neighbor, (node, to_forward));
        }
        self.purge_removed(cx, node, upto, from);
    }

    /// Deletes a removed node from the views and the address book, and closes its session.
    fn purge_removed(
        &mut self,
        cx: &mut Context<'_>,
        node: NodeId,
        upto: Incarnation,
        from: Option<NodeId>,
    ) {
        let is_removed = |incarnation: Incarnation| incarnation <= upto;
        self.passive.remove(node);
        self.address_book.remove(node);
        let Some(peer) = self.peers.get(node).filter(|peer| is_removed(peer.incarnation)) else {
            return;
        };
        let was_active = peer.state == State::Active;
        let state = peer.state;
        // `record_removal` notifies only neighbors, so notify any other connected peer here.
        if !was_active && from != Some(node) {
            send_removal(cx, node, (node, upto));
        }
        if was_active {
            debug!(cx, "neighbor dropped", peer = node, reason = "it left or was removed");
        }
        self.deactivate(cx, node);
        self.peers.remove(node);
        cx.timers.cancel(Timer::Peer(node));
        self.on_exchange_peer_lost(cx, node);
        // The peer has been notified. `connections` lets it send its last messages before closing.
        let reason = if from == Some(node) { CloseReason::Left } else { CloseReason::Removed };
        cx.change(Change::Release { node, reason });
        self.joining.retry(cx, node);
        match state {
            State::Active => self.restart_search(cx),
            State::Dialing(purpose) | State::Requested(purpose) => {
                self.on_attempt_failed(cx, purpose, node)
            }
            State::Idle | State::Draining => {}
        }
    }

    /// The latest known incarnation of a node.
    fn latest_incarnation(&self, node: NodeId) -> Option<Incarnation> {
        let peer = self.peers.get(node).map(|peer| peer.incarnation);
        let passive = self.passive.get(node).map(|known| known.incarnation);
        let remembered = self.address_book.get(node).map(|known| known.incarnation);
        peer.max(passive).max(remembered).filter(|known| *known != Incarnation::NONE)
    }

    /// Handles a node's own report that its incarnations up to `upto` are no longer members.
    pub(super) fn on_not_member(&mut self, cx: &mut Context<'_>, node: NodeId, upto: Incarnation) {
        self.removals.record(node, upto, cx.now);
        self.purge_removed(cx, node, upto, Some(node));
    }

    /// Whether this node has no sessions and knows no other node or contact.
    pub(super) fn is_alone(&self, cx: &Context<'_>) -> bool {
        let no_nodes = self.peers.iter().next().is_none() && cx.routes.peers().next().is_none();
        no_nodes
            && self.passive.is_empty()
            && self.address_book.len() == 0
            && self.contacts.is_empty()
    }

    /// Whether this node has left its cluster or was removed, and has not started a join since. A
    /// peer that happens to connect to it must not pull it back into the cluster.
    pub(super) fn has_left(&self) -> bool {
        let no_nodes =
            self.is_isolated() && self.passive.is_empty() && self.address_book.len() == 0;
        let joins = !self.joining.is_empty() || !self.contacts.is_empty();
        self.ended != Incarnation::NONE && no_nodes && !joins
    }

    /// Repeats the leave for a peer that came across this node and considers it a member. That
    /// removes this incarnation from the peer's cluster, so this node starts a new one.
    pub(super) fn leave_again(&mut self, cx: &mut Context<'_>, node: NodeId) {
        let local = cx.me.instance.incarnation;
        let end = NeighborEnd { why: DisconnectReason::Leaving, hints: Bounded::default() };
        cx.send(node, ControlMessage::HyParView(HyParViewMessage::Disconnect(end.into())));
        self.start_alone(cx, local, CloseReason::Left);
    }

    /// Handles this node's own removal: it continues alone, as a new incarnation.
    pub(super) fn on_removed(&mut self, cx: &mut Context<'_>, upto: Incarnation) {
        prepare_for_removal(cx, &mut self.joining, upto);
        let contacts = core::mem::take(&mut self.contacts);
        self.start_alone(cx, upto, CloseReason::Removed);
        let incarnation = cx.me.instance.incarnation;
        cx.notify(Notification::Removed { incarnation });
        // Pending joins continue under the new incarnation.
        if !self.joining.is_empty() {
            self.contacts = contacts;
        }
        self.joining.renew(cx);
    }

    /// Starts a new incarnation and clears all membership state.
    pub(super) fn start_alone(
        &mut self,
        cx: &mut Context<'_>,
        upto: Incarnation,
        reason: CloseReason,
    ) {
        // All incarnations of this membership period end, even if the removal covered only an
        // earlier one.
        self.ended = upto.max(cx.me.instance.incarnation);
        cx.begin_stay_after(self.ended);
        self.joined = cx.me.instance.incarnation;
        self.duplicate = None;
        self.stop_dialing_fallback_contacts(cx);
        cx.change(Change::Reborn { reason });
        self.reset_exchanges(cx);
        let active: Vec<NodeId> = self.peers.active().map(|peer| peer.node).collect();
        for node in active {
            debug!(cx, "neighbor dropped", peer = node, reason = reason);
            self.deactivate(cx, node);
        }
        for peer in self.peers.clear() {
            cx.timers.cancel(Timer::Peer(peer.node));
        }
        self.passive.clear();
        self.address_book.clear();
        self.removals.clear();
        self.checks = None;
        self.contacts.clear();
        self.anonymous_dials = Default::default();
        self.former.forget();
        self.join_burst = None;
        self.search = Default::default();
        self.last_shuffle_sample.clear();
        // Persist immediately, so that a restart after a crash does not restore the old views.
        self.unsaved = true;
        self.save(cx);
    }

    /// Handles a peer's rejection of this node's incarnation.
    pub(super) fn on_outdated(&mut self, cx: &mut Context<'_>, refusal: Refusal) {
        let status = MembershipStatus {
            has_ended: self.has_left(),
            has_members: !self.is_isolated() || !self.passive.is_empty(),
            stored: self.stored,
            duplicate: self.duplicate,
        };
        match status.on_refusal(cx, refusal) {
            Some(Reaction::CatchUp(known)) => self.catch_up(cx, known),
            Some(Reaction::SkipOldRemoval(upto)) => {
                self.catch_up(cx, upto);
                // Neighbors keep reporting that removal. Advance `joined` to ignore it.
                self.joined = cx.me.instance.incarnation;
            }
            Some(Reaction::RetireUpTo(known)) => self.start_alone(cx, known, CloseReason::Left),
            Some(Reaction::Removed(upto)) => self.on_removed(cx, upto),
            Some(Reaction::Duplicate) => self.notify_duplicate(cx, None),
            None => {}
        }
    }

    /// Takes an incarnation greater than `known`, the one that peers have, without leaving the
    /// cluster. The sessions belong to the old incarnation, so this node reconnects.
    fn catch_up(&mut self, cx: &mut Context<'_>, known: Incarnation) {
        cx.catch_up(known);
        self.duplicate = None;
        self.unsaved = true;
        self.reset_exchanges(cx);
        let peers: Vec<NodeId> = self.peers.iter().map(|peer| peer.node).collect();
        for node in peers {
            let state = self.peers.state(node);
            if state == Some(State::Active) {
                debug!(
                    cx,
                    "neighbor dropped",
                    peer = node,
                    reason = "this node has a new incarnation"
                );
                let known = self.peers.get(node).map(|peer| peer.introduction().into());
                self.deactivate(cx, node);
                if let Some(known) = known {
                    self.add_to_passive(known);
                }
            }
            if !matches!(state, Some(State::Dialing(_))) {
                self.release(cx, node);
            }
        }
        if cx.config.on_demand.enabled {
            // With sessions on demand, releasing a session does not close it.
            cx.change(Change::Verify);
        }
        self.restart_search(cx);
    }
}

fn send_removal(cx: &mut Context<'_>, to: NodeId, (node, upto): (NodeId, Incarnation)) {
    let message = HyParViewMessage::Removal { node, upto };
    cx.send(to, ControlMessage::HyParView(message));
}
