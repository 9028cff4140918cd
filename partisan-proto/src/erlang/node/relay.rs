//! Relays messages through neighbors to nodes that are not directly connected. Relayed messages may
//! be lost or duplicated.

use alloc::vec::Vec;

use crate::erlang::interface::CommandError;
use crate::erlang::message::{self, Incoming, Relayed};
use crate::erlang::term::Term;
use crate::types::{ConnectionId, NodeName};

use super::Node;
use super::peers::Origin;

/// The maximum number of relay hops: Partisan's `relay_ttl`, minus the first hop.
const MAX_HOPS: i64 = 4;

impl Node {
    /// Sends a frame for `node` to all neighbors. Succeeds if at least one send succeeds.
    pub(super) fn relay(&mut self, node: &NodeName, frame: Term) -> Result<(), CommandError> {
        let relayed = Relayed { node: node.clone(), frame, hops: MAX_HOPS };
        let frame = message::frame(&relayed.to_term(), self.config.max_frame)?;
        let neighbors: Vec<NodeName> = self.connected().cloned().collect();
        let mut result = Err(CommandError::NotConnected(node.clone()));
        for neighbor in neighbors {
            let sent = self.transmit(&neighbor, frame.clone(), Origin::Application);
            result = result.or(sent);
        }
        result
    }

    /// Delivers or forwards a relayed message. Erlang nodes forward it to many neighbors. This node
    /// picks only one, because otherwise the copies would multiply and flood the network.
    pub(super) fn on_relayed(
        &mut self,
        connection: ConnectionId,
        from: Option<NodeName>,
        relayed: Relayed,
    ) {
        let frame = Incoming::from_term(relayed.frame.clone());
        let Ok(Incoming::Forward { to, acknowledge: None, message }) = frame else {
            return self.on_unknown(from, "the relay", &relayed.frame);
        };

        if relayed.node == *self.spec.name() {
            // `from` is only the last hop. The frame does not name the original sender.
            let sender = None;
            let acknowledge = None;
            let message = message::unwrap_envelopes(message);
            return self.on_forwarded(connection, sender, to, acknowledge, message);
        }

        let limit = self.config.max_frame;
        if self.peers.get(&relayed.node).is_some_and(|peer| peer.up) {
            if let Ok(frame) = message::frame(&relayed.frame, limit) {
                let _ = self.transmit(&relayed.node, frame, Origin::Application);
            }
            return;
        }

        // The target is not connected, so try a random neighbor.
        let others = self.connected().filter(|name| Some(*name) != from.as_ref());
        let others: Vec<NodeName> = others.cloned().collect();
        if relayed.hops > 0 && !others.is_empty() {
            let next = &others[self.random.below(others.len())];
            let relayed = Relayed { hops: relayed.hops.min(MAX_HOPS) - 1, ..relayed };
            if let Ok(frame) = message::frame(&relayed.to_term(), limit) {
                let _ = self.transmit(next, frame, Origin::Application);
            }
        }
    }
}
