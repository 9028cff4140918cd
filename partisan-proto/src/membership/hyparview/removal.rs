//! Leaving the cluster, and removing other nodes.
//!
//! A node that leaves sends `Disconnect` to its neighbors, and a node that removes another one
//! sends them `Removal`. The removal then floods the overlay: each node forwards it once. Each node
//! also keeps a tombstone for `removal_memory`, which records the last removed incarnation, so that
//! stale views and shuffles cannot reintroduce the node. The removed node learns of its removal
//! from any node that it connects to, and continues alone. It may join again at any time as a later
//! incarnation.
//!
//! If the removed node's clock was set back, passive views may hold an incarnation that is
//! numerically greater but actually older. A removal therefore deletes the node from the passive
//! view and the address book regardless of its incarnation, and briefly ignores other nodes that
//! advertise it. A node that has already joined again keeps its neighbors, and later shuffles
//! return it to the passive views.

use alloc::vec::Vec;

use super::HyParView;
use super::peers::{Peer, State};
use super::tombstones::send_removal;
use crate::interface::{Change, Context, Notification, Timer};
use crate::membership::outdated::{Reaction, prepare_for_removal};
use crate::types::log::debug;
use crate::types::{Bounded, CloseReason, Incarnation, NodeId, Refusal};
use crate::wire::{ControlMessage, DisconnectReason, HyParViewMessage, NeighborEnd};

impl HyParView {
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
            if !is_specific || (upto >= self.period.joined() && !self.is_alone(cx)) {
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
        let latest = self.latest_incarnation(node);
        if let Some(upto) = self.tombstones.flood(cx, &self.peers, node, upto, latest, from) {
            self.unsaved = true;
            self.purge_removed(cx, node, upto, from);
        }
    }

    /// Deletes a removed node from the views and the address book, and closes its session.
    fn purge_removed(
        &mut self,
        cx: &mut Context<'_>,
        node: NodeId,
        upto: Incarnation,
        from: Option<NodeId>,
    ) {
        self.passive.remove(node);
        self.address_book.remove(node);
        let Some(peer) = self.peers.get(node).filter(|peer| peer.incarnation <= upto) else {
            return;
        };

        let state = peer.state;
        if state == State::Active {
            debug!(cx, "neighbor dropped", peer = node, reason = "it left or was removed");
        } else if from != Some(node) {
            // The flood reaches only neighbors, so notify any other connected peer here.
            send_removal(cx, node, node, upto);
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
        self.tombstones.record(node, upto, cx.now);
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
            self.peers.is_isolated() && self.passive.is_empty() && self.address_book.len() == 0;
        let is_joining = !self.joining.is_empty() || !self.contacts.is_empty();
        self.period.ended() != Incarnation::NONE && no_nodes && !is_joining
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
        let contacts = self.contacts.take();
        self.start_alone(cx, upto, CloseReason::Removed);
        let incarnation = cx.me.instance.incarnation;
        cx.notify(Notification::Removed { incarnation });

        // Pending joins continue under the new incarnation.
        if !self.joining.is_empty() {
            self.contacts.put_back(contacts);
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
        self.period.end(cx, upto);
        self.contacts.stop_dialing(cx);
        cx.change(Change::Reborn { reason });
        self.xbot.reset(cx);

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
        self.tombstones.clear();
        self.checks = Default::default();
        self.contacts.clear();
        self.anonymous_dials = Default::default();
        self.former.forget();
        self.join_burst = Default::default();
        self.search = Default::default();
        self.last_shuffle_sample.clear();

        // Persist immediately, so that a restart after a crash does not restore the old views.
        self.unsaved = true;
        self.save(cx);
    }

    /// Handles a peer's rejection of this node's incarnation.
    pub(super) fn on_outdated(&mut self, cx: &mut Context<'_>, refusal: Refusal) {
        let has_members = !self.peers.is_isolated() || !self.passive.is_empty();
        let status = self.period.status(self.has_left(), has_members);
        match status.on_refusal(cx, refusal) {
            Some(Reaction::CatchUp(known)) => self.catch_up(cx, known),
            Some(Reaction::SkipOldRemoval(upto)) => {
                self.catch_up(cx, upto);
                self.period.skip_old_removal(cx);
            }
            Some(Reaction::RetireUpTo(known)) => self.start_alone(cx, known, CloseReason::Left),
            Some(Reaction::Removed(upto)) => self.on_removed(cx, upto),
            Some(Reaction::Duplicate) => self.period.on_duplicate(cx),
            None => {}
        }
    }

    /// Takes an incarnation greater than `known`, the one that peers have, without leaving the
    /// cluster. The sessions belong to the old incarnation, so this node reconnects.
    fn catch_up(&mut self, cx: &mut Context<'_>, known: Incarnation) {
        self.period.catch_up(cx, known);
        self.unsaved = true;
        self.xbot.reset(cx);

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
                let known = self.peers.get(node).map(Peer::to_known);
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
