//! Control broadcasts: the broadcasts of the library's own servers.
//!
//! Every node sends one occasionally, and the servers recover from losses themselves. Two minutes
//! of heartbeats and anti-entropy would cost twenty times as much as the message, so control
//! broadcasts start neither periodic heartbeats nor periodic exchanges. Three rules replace them:
//!
//! - A control broadcast is also pushed on each link that is newer than the last heartbeat, because
//!   such a link usually reconnects a subtree that a lost link has cut off.
//! - A sender that sees damage to the tree floods one heartbeat, unless the tree has a live root.
//!   A mere graft does not count for a message that nodes cannot recover: see [`rebuilds_tree`].
//! - A node that loses a neighbor or a lane starts one exchange.
//!
//! In a full mesh the origin sends a control broadcast *directly* to each peer, without IHAVEs. The
//! message's key then lists the peers that the origin skipped, and receivers forward only to those.

use alloc::vec;
use alloc::vec::Vec;

use super::trees::Damage;
use crate::interface::{Context, Dissemination, Share};
use crate::types::{HandlerId, NodeId};
use crate::wire::{BroadcastMessage, MAX_KEY};

/// The first byte of the key of a direct broadcast. The eight-byte IDs of the skipped peers follow,
/// and then one more byte if the message is ephemeral.
const DIRECT: u8 = 3;
/// The maximum total payload bytes that the origin sends to all peers for one direct broadcast.
const MAX_DIRECT_BYTES: usize = 1 << 20;

/// Whether the messages of a handler are control broadcasts.
pub(super) fn is_control(handler: HandlerId) -> bool {
    Share::of_broadcast(handler, 0) == Share::Library
}

/// Whether the origin has sent a message directly to its peers.
pub(super) fn is_direct(message: &BroadcastMessage) -> bool {
    is_control(message.handler) && message.key.first() == Some(&DIRECT)
}

/// Whether the origin has sent a message directly to `node`.
pub(super) fn has_reached(message: &BroadcastMessage, node: NodeId) -> bool {
    let node = node.as_u64().to_be_bytes();
    is_direct(message) && message.key[1..].chunks(node.len()).all(|other| other != node)
}

/// Whether lazy links get an IHAVE for a message.
pub(super) fn is_announced(message: &BroadcastMessage) -> bool {
    !is_control(message.handler) || Dissemination::of(&message.key) != Dissemination::Unannounced
}

/// Whether even lazy links get the payload. Recovery by GRAFT takes about a second, and an
/// ephemeral message is of little use by then.
pub(super) fn is_flooded(message: &BroadcastMessage) -> bool {
    is_ephemeral(message)
        && message.hops != STALE
        && Dissemination::of(&message.key) == Dissemination::Thorough
}

/// The hop count that marks an ephemeral message as replayed from a cache. Nodes still forward it,
/// because others would otherwise report it as missed.
pub(super) const STALE: u8 = u8::MAX;

/// Whether a message is ephemeral: useless to a node that gets it late, from a neighbor's cache.
pub(super) fn is_ephemeral(message: &BroadcastMessage) -> bool {
    match is_direct(message) {
        true => !message.key[1..].len().is_multiple_of(size_of::<u64>()),
        false => is_control(message.handler) && Dissemination::is_ephemeral(&message.key),
    }
}

/// Prepares a cached message to be sent again, marking it [`STALE`] if it is ephemeral.
pub(super) fn replayed(message: BroadcastMessage) -> BroadcastMessage {
    let hops = if is_ephemeral(&message) { STALE } else { message.hops };
    BroadcastMessage { hops, ..message }
}

/// Whether the sender of a control broadcast rebuilds the shared tree, given the damage that it sees.
pub(super) fn rebuilds_tree(message: &BroadcastMessage, damage: Damage) -> bool {
    match Dissemination::of(&message.key) {
        _ if is_direct(message) => false,
        // Several nodes send these at once, and all would become root.
        Dissemination::Thorough => false,
        // The heartbeat changes the tree under the message, and no node could recover this one.
        Dissemination::Unannounced if is_ephemeral(message) => damage == Damage::MayBeCut,
        Dissemination::Unannounced | Dissemination::Usual => true,
    }
}

/// Turns a message of this node into a direct broadcast, if it is eligible. Returns the peers to which
/// the caller must send it.
pub(super) fn make_direct(
    cx: &Context<'_>,
    message: &mut BroadcastMessage,
    has_lane: impl Fn(NodeId) -> bool,
) -> Vec<NodeId> {
    if !is_control(message.handler)
        || !cx.config.manager.is_full_mesh()
        || Dissemination::of(&message.key) == Dissemination::Thorough
        || message.payload.len().saturating_mul(cx.neighbors.len()) > MAX_DIRECT_BYTES
    {
        return Vec::new();
    }

    let mut key = vec![DIRECT];
    let mut reached = vec![];
    for node in cx.routes.nodes() {
        if cx.neighbors.contains(node) && has_lane(node) {
            reached.push(node);
        } else {
            key.extend(node.as_u64().to_be_bytes());
        }
    }
    // One trailing byte marks the message as ephemeral.
    key.extend(is_ephemeral(message).then_some(0));

    // The skipped peers do not fit in the key, so fall back to the tree.
    if key.len() > MAX_KEY {
        return Vec::new();
    }
    message.key = key.into();
    reached
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::messaging::broadcast::tests::net::message;
    use crate::services::groups::NEWS_HANDLER;

    #[test]
    fn an_unannounced_ephemeral_message_rebuilds_only_a_tree_that_may_be_cut() {
        let rebuilds = |key| {
            let handler = HandlerId::of_library(NEWS_HANDLER);
            let message = BroadcastMessage { handler, key, ..message(1, 1) };
            [Damage::MayBeCut, Damage::Grafted].map(|damage| rebuilds_tree(&message, damage))
        };
        assert_eq!(rebuilds(Dissemination::Unannounced.ephemeral_key()), [true, false]);
        assert_eq!(rebuilds(Dissemination::Unannounced.key()), [true, true]);
        assert_eq!(rebuilds(Dissemination::Usual.key()), [true, true]);
        assert_eq!(rebuilds(Dissemination::Thorough.key()), [false, false]);
    }
}
