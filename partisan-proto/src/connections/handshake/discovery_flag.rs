//! Tells discovery which peers have none.
//!
//! Under HyParView and SCAMP, [discovery](crate::membership::discovery) joins the contacts only up to
//! its successor, and relies on that node to join the next one. A node without discovery would not,
//! so it says so in its hello. If it begins one later, it tells its peers.

use alloc::vec::Vec;
use core::mem;

use crate::interface::{Context, Notification};
use crate::types::{Instant, NodeId};
use crate::wire::{ControlMessage, DiscoveryBegan, HAS_DISCOVERY, HAS_NO_DISCOVERY};

/// Whether this node has begun a discovery. That still counts after it has ended, because the
/// discovery has joined its successor by then.
#[derive(Debug, Default)]
pub(crate) struct DiscoveryFlag {
    is_set: bool,
    /// Until when a session can open with a hello from before the discovery.
    outdated_until: Option<Instant>,
}

impl DiscoveryFlag {
    pub(crate) const fn is_set(&self) -> bool {
        self.is_set
    }

    /// Records that a discovery has begun. Tells it about the present peers, and them about it.
    pub(crate) fn set(&mut self, cx: &mut Context<'_>, has_connections: bool) {
        let is_news = !mem::replace(&mut self.is_set, true);
        if is_news && has_connections {
            self.outdated_until = Some(cx.now + cx.config.connections.handshake_timeout);
        }

        for node in Vec::from_iter(cx.routes.sessions().map(|routes| routes.instance.node)) {
            self.report(cx, node);
            if is_news {
                Self::retract(cx, node);
            }
        }
    }

    pub(crate) fn on_peer_up(&self, cx: &mut Context<'_>, node: NodeId) {
        self.report(cx, node);
        if self.outdated_until.is_some_and(|until| cx.now <= until) {
            Self::retract(cx, node);
        }
    }

    /// Tells this node's discovery if the peer has none.
    fn report(&self, cx: &mut Context<'_>, node: NodeId) {
        if self.is_set && cx.routes.has_feature(node, HAS_NO_DISCOVERY) {
            cx.notify(Notification::PeerDiscovery { node, has_discovery: false });
        }
    }

    /// Tells the peer that this node has a discovery, whatever its hello said.
    fn retract(cx: &mut Context<'_>, node: NodeId) {
        if cx.routes.has_feature(node, HAS_DISCOVERY | HAS_NO_DISCOVERY)
            && let Ok(message) = ControlMessage::custom(&DiscoveryBegan)
        {
            cx.send_in_session(node, message);
        }
    }

    pub(crate) fn on_retraction(&self, cx: &mut Context<'_>, node: NodeId) {
        if self.is_set && cx.routes.has_feature(node, HAS_NO_DISCOVERY) {
            cx.notify(Notification::PeerDiscovery { node, has_discovery: true });
        }
        cx.routes.replace_feature(node, HAS_NO_DISCOVERY, HAS_DISCOVERY);
    }

    /// The feature bits for this node's hello.
    pub(super) fn features(&self, cx: &Context<'_>) -> u64 {
        match cx.config.manager.joins_only_successor() {
            true if self.is_set => HAS_DISCOVERY,
            true => HAS_NO_DISCOVERY,
            false => 0,
        }
    }
}
