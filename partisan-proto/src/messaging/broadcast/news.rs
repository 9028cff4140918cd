//! News: the broadcasts of the library's own servers.
//!
//! Every node sends news now and then, and the servers repair what they miss. Two minutes of heartbeats
//! and exchanges would cost twenty times as much as the message. So news keep no tree in shape and start
//! no regular exchanges. Three rules take their place:
//!
//! - News also cross each link that is younger than the last heartbeat. Such a link usually joins what
//!   the loss of another one has divided.
//! - A sender that sees such wear sends one heartbeat, unless the tree has a live root.
//! - A node that loses a neighbor or a lane starts one exchange.
//!
//! In a full mesh the origin sends news straight to each peer, and no node announces them. The key of the
//! message then lists the nodes that were left out, and the others pass it on to those alone.

use alloc::sync::Arc;
use alloc::vec;

use super::engine::Engine;
use crate::interface::{Context, Share, Spread};
use crate::types::{HandlerId, NodeId};
use crate::wire::{BroadcastMessage, FEATURE_DIRECT_NEWS, MAX_KEY};

/// The first byte of the key of a direct message. Identifiers of eight bytes follow, and then one
/// more byte if the message is fleeting.
const DIRECT: u8 = 3;
/// The most bytes that the origin sends for one direct message, to all peers together.
const DIRECT_BYTES_MAX: usize = 1 << 20;

/// Whether the messages of a handler are news.
pub(super) fn is_news(handler: HandlerId) -> bool {
    Share::of_broadcast(handler, 0) == Share::Library
}

/// Whether the origin has sent a message straight to its peers.
pub(super) fn is_direct(message: &BroadcastMessage) -> bool {
    is_news(message.handler) && message.key.first() == Some(&DIRECT)
}

/// Whether the origin has sent a message straight to this node.
pub(super) fn has_reached(message: &BroadcastMessage, node: NodeId) -> bool {
    let node = node.as_u64().to_be_bytes();
    is_direct(message) && message.key[1..].chunks(node.len()).all(|other| other != node)
}

/// Whether lazy links get an announcement of a message.
pub(super) fn is_announced(message: &BroadcastMessage) -> bool {
    !is_news(message.handler) || Spread::of(&message.key) != Spread::Unannounced
}

/// Whether lazy links get the message itself. A graft takes a second, and a fleeting message is of little
/// use by then.
pub(super) fn is_flooded(message: &BroadcastMessage) -> bool {
    is_fleeting(message) && message.hops != STALE && Spread::of(&message.key) == Spread::Thorough
}

/// The hops of a fleeting message that has come out of a cache. Nodes still
/// pass it on, or others would count it as missed.
pub(super) const STALE: u8 = u8::MAX;

/// Whether a message is of no use to a node that gets it only from a neighbor's cache.
pub(super) fn is_fleeting(message: &BroadcastMessage) -> bool {
    match is_direct(message) {
        true => !message.key[1..].len().is_multiple_of(size_of::<u64>()),
        false => is_news(message.handler) && Spread::is_fleeting(&message.key),
    }
}

/// A cached message, as it is sent to a neighbor that asks for it.
pub(super) fn replayed(message: BroadcastMessage) -> BroadcastMessage {
    let hops = if is_fleeting(&message) { STALE } else { message.hops };
    BroadcastMessage { hops, ..message }
}

impl Engine {
    /// Sends news of this node straight to its peers, if that suits them. Returns the message with the key
    /// that says so.
    pub(super) fn send_directly(
        &mut self,
        cx: &mut Context<'_>,
        message: BroadcastMessage,
    ) -> BroadcastMessage {
        if !is_news(message.handler)
            || !cx.config.manager.is_full_mesh()
            || Spread::of(&message.key) == Spread::Thorough
            || message.payload.len().saturating_mul(cx.neighbors.len()) > DIRECT_BYTES_MAX
        {
            return message;
        }
        let subject = (message.id, message.handler);
        let longest = message.frame_len() + MAX_KEY;
        let mut key = vec![DIRECT];
        let mut reached = vec![];
        for node in cx.routes.nodes() {
            if cx.neighbors.contains(node)
                && cx.routes.has_feature(node, FEATURE_DIRECT_NEWS)
                && self.lane(cx.routes, node, subject, 1, longest).is_ok()
            {
                reached.push(node);
            } else {
                key.extend(node.as_u64().to_be_bytes());
            }
        }
        key.extend(is_fleeting(&message).then_some(0));
        if key.len() > MAX_KEY {
            return message;
        }
        let message = BroadcastMessage { key: key.into(), ..message };
        let onward = [Arc::new(BroadcastMessage { hops: 1, ..message.clone() })];
        reached.into_iter().for_each(|node| _ = self.push(cx, node, &onward));
        message
    }

    /// Called after this node has sent news. Thorough ones come from several nodes at once, which would all
    /// become the root.
    pub(super) fn shape_after_news(&mut self, cx: &mut Context<'_>, message: &BroadcastMessage) {
        let may_shape = !is_direct(message) && Spread::of(&message.key) != Spread::Thorough;
        if may_shape && self.shared.is_worn(cx.me.instance) {
            self.ensure_root(cx);
        }
    }
}
