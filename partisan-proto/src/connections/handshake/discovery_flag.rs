//! Tells discovery which peers have none.
//!
//! Under HyParView and SCAMP, [discovery](crate::membership::discovery) joins the contacts only up to
//! its successor, and relies on that node to join the next one. A node without discovery would not,
//! so it says so in its hello.

use alloc::vec::Vec;

use crate::interface::{Context, Notification};
use crate::types::NodeId;

/// The hello bit of a node that has not begun a discovery. Nodes before 0.1.8 ignore it and never set it.
const HAS_NO_DISCOVERY: u64 = 1 << 20;

/// Whether this node has begun a discovery. That still counts after it has ended, because the
/// discovery has joined its successor by then.
#[derive(Debug, Default)]
pub(crate) struct DiscoveryFlag {
    is_set: bool,
}

impl DiscoveryFlag {
    pub(crate) const fn is_set(&self) -> bool {
        self.is_set
    }

    /// Records that a discovery has begun, and tells it about the present peers.
    pub(crate) fn set(&mut self, cx: &mut Context<'_>) {
        self.is_set = true;
        for node in Vec::from_iter(cx.routes.peers().map(|routes| routes.instance.node)) {
            self.on_peer_up(cx, node);
        }
    }

    pub(crate) fn on_peer_up(&self, cx: &mut Context<'_>, node: NodeId) {
        if self.is_set && cx.routes.has_feature(node, HAS_NO_DISCOVERY) {
            cx.notify(Notification::PeerWithoutDiscovery { node });
        }
    }

    /// The feature bits for this node's hello.
    pub(super) fn features(&self, cx: &Context<'_>) -> u64 {
        let is_announced = !self.is_set && cx.config.manager.joins_only_successor();
        if is_announced { HAS_NO_DISCOVERY } else { 0 }
    }
}
