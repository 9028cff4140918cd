//! Per-node gates, which pause or fail senders while a session on demand is opening or closing.

use alloc::boxed::Box;
use alloc::sync::Arc;

use super::{PeerRoutes, Route, Routes};
use crate::config::OnDemandConfig;
use crate::types::shared_map::SharedMap;
use crate::types::{CommandError, ConnectionId, NodeId, ReachError};
use crate::wire::FEATURE_ON_DEMAND;

/// The nodes to which sending is currently restricted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Gates {
    /// In a full mesh, a member without a session is down.
    is_full_mesh: bool,
    pub(super) nodes: SharedMap<NodeId, Gate>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Gate {
    /// Senders wait, so that they cannot overtake messages that are already queued.
    Closed,
    /// As `Closed`, for a node with which the last attempt to open a session failed.
    Retrying,
    /// Senders fail, because the last attempt to open a session failed.
    Failed(ReachError),
    /// One of the two nodes is at its session limit. Publications are relayed, and other senders
    /// wait.
    AtCapacity,
}

impl Routes {
    /// The lanes to a peer, in the overlay or [on demand](crate::config::OnDemandConfig).
    #[must_use]
    pub fn session(&self, node: NodeId) -> Option<&Arc<PeerRoutes>> {
        self.reachable(node).ok()
    }

    /// The lanes of all sessions, in the overlay or on demand, sorted by identifier.
    pub fn sessions(&self) -> impl Iterator<Item = &Arc<PeerRoutes>> {
        self.peers.values().filter_map(|route| match route {
            Route::Up { routes, .. } => Some(routes),
            Route::Awaited | Route::Lost => None,
        })
    }

    /// The lanes of the sessions on demand, sorted by identifier.
    pub fn on_demand(&self) -> impl Iterator<Item = &Arc<PeerRoutes>> {
        self.sessions().filter(|routes| self.peer(routes.instance.node).is_none())
    }

    /// Whether a message to `node` must wait for a session on demand. If so, a sender on the fast
    /// path reports [`Event::SessionWanted`](crate::Event::SessionWanted) and waits for new routes.
    #[inline]
    #[must_use]
    pub fn awaits_session(&self, node: NodeId) -> bool {
        let Some(gates) = &self.gates else { return false };
        let awaits = match (gates.nodes.get(node), self.peers.get(node)) {
            (Some(gate), _) => !matches!(gate, Gate::Failed(_)),
            // The node is unknown, so only a session on demand can reach it.
            (None, None) => true,
            // A full mesh connects to all of its members anyway.
            (None, Some(Route::Awaited | Route::Lost)) => !gates.is_full_mesh,
            // The session is up, but has not yet had all of its lanes open.
            (None, Some(Route::Up { features, was_full, .. })) => {
                !was_full && u64::from(*features) & FEATURE_ON_DEMAND != 0
            }
        };
        awaits && !self.is_partitioned(node)
    }

    /// Replaces a "not connected" error with the reason why the session failed to open. For
    /// drivers.
    #[doc(hidden)]
    #[must_use]
    pub fn explain(&self, error: CommandError) -> CommandError {
        use CommandError::{Disconnected, NotYetConnected, UnknownNode};
        let (UnknownNode(node) | NotYetConnected(node) | Disconnected(node)) = error else {
            return error;
        };
        match self.gate(node) {
            Some(Gate::Failed(reason)) => CommandError::Unreachable { node, reason },
            _ => error,
        }
    }

    pub(crate) fn enable_on_demand(&mut self, is_full_mesh: bool) {
        self.gates = Some(Box::new(Gates { is_full_mesh, nodes: SharedMap::new() }));
    }

    /// Like [`Routes::membership_connection`], but includes sessions on demand.
    pub(crate) fn control_connection(&self, node: NodeId) -> Option<ConnectionId> {
        match self.peers.get(node)? {
            Route::Up { anchor, .. } => Some(*anchor),
            Route::Awaited | Route::Lost => None,
        }
    }

    #[inline]
    pub(crate) fn gate(&self, node: NodeId) -> Option<Gate> {
        self.gates.as_ref()?.nodes.get(node).copied()
    }

    /// Whether a session with `node` is opening or closing. For drivers.
    #[doc(hidden)]
    #[inline]
    #[must_use]
    pub fn is_paused(&self, node: NodeId) -> bool {
        matches!(self.gate(node), Some(Gate::Closed | Gate::Retrying))
    }

    /// Whether a sender that could relay should wait for a session with `node` instead, because
    /// nothing suggests that it will fail to open.
    pub(crate) fn expects_session(&self, node: NodeId) -> bool {
        self.awaits_session(node) && matches!(self.gate(node), None | Some(Gate::Closed))
    }

    /// Whether the sender of a cast to `node` should wait, because no more sessions can be dialed at
    /// once. Further requests would spend their timeouts behind the others. For drivers.
    #[doc(hidden)]
    #[must_use]
    pub fn must_delay_cast(&self, node: NodeId, config: &OnDemandConfig) -> bool {
        let Some(gates) = &self.gates else { return false };
        let opening = gates.nodes.keys().filter(|it| self.is_paused(**it) && !self.was_full(**it));
        self.awaits_session(node) && !self.is_paused(node) && opening.count() >= config.max_dials()
    }

    pub(crate) fn is_at_session_limit(&self, node: NodeId) -> bool {
        self.gate(node) == Some(Gate::AtCapacity)
    }

    pub(crate) fn set_gate(&mut self, node: NodeId, gate: Option<Gate>) {
        let has_changed = self.gate(node) != gate;
        let Some(gates) = self.gates.as_mut().filter(|_| has_changed) else { return };
        self.version += 1;
        match gate {
            Some(gate) => gates.nodes.insert(node, gate),
            None => gates.nodes.remove(node),
        }
    }

    /// Lets senders use the session with a node, even if some of its lanes are not open.
    pub(crate) fn open_gate(&mut self, node: NodeId) {
        self.set_gate(node, None);
        if let Some(Route::Up { was_full: was_full @ false, .. }) = self.peers.get_mut(node) {
            *was_full = true;
            self.version += 1;
        }
    }

    /// Whether there is a session whose lanes have all been open.
    pub(crate) fn was_full(&self, node: NodeId) -> bool {
        matches!(self.peers.get(node), Some(Route::Up { was_full: true, .. }))
    }

    pub(crate) fn set_overlay(&mut self, node: NodeId, is_in_overlay: bool) {
        if let Some(Route::Up { is_overlay, .. }) = self.peers.get_mut(node) {
            *is_overlay = is_in_overlay;
            self.version += 1;
        }
    }
}
