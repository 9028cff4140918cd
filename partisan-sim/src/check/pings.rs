//! Checks that nodes close their connections to unresponsive peers.

use partisan_proto::internals::types::ordered::OrderedMap;
use partisan_proto::types::ConnectionId;
use partisan_proto::wire::{ControlMessage, Frame};
use partisan_proto::{Action, Instant};

use super::{Checker, Violation, ViolationKind};
use crate::world::{Happened, Step, World};

/// How many pings a node may send beyond `max_attempts`: lanes get at least four attempts, and some
/// pings only measure the round trip.
const SPARE_PINGS: usize = 5;

/// A node that receives nothing from a peer sends only a few more pings on each connection to it.
///
/// The checker counts pings instead of seconds, because a paused node cannot detect a failure. The
/// check at the end of a run is no substitute: by then TCP has timed out every dead connection.
#[derive(Debug, Default)]
pub(crate) struct Pings {
    /// The pings counted since the node last received anything from the peer, by node and peer.
    unanswered: OrderedMap<(usize, usize), Vec<(ConnectionId, Instant)>>,
}

impl Checker for Pings {
    fn on_step(&mut self, step: &Step<'_>, world: &World, found: &mut Vec<Violation>) {
        let peer_of = |connection| world.network().peer_of(step.node, connection);
        // Any frame from a peer answers all pings to it.
        if let Happened::Received(connection) = step.happened
            && let Some(peer) = peer_of(connection)
        {
            self.unanswered.remove(&(step.node, peer));
        }

        for action in step.actions {
            if let Action::Send { connection, frame } = action
                && let Frame::Control(ControlMessage::Ping { .. }) = frame
                && let Some(peer) = peer_of(*connection)
            {
                let config = &world.hosts()[step.node].env.config.connections.keep_alive;
                let pings = self.unanswered.entry((step.node, peer)).or_default();
                // X-BOT may ping at any time to measure latency, so count one per idle timeout.
                let is_recent = |at| at + config.idle_timeout > step.now;
                if !pings.iter().any(|(by, at)| by == connection && is_recent(*at)) {
                    pings.push((*connection, step.now));
                }

                let count = pings.iter().filter(|(by, _)| by == connection).count();
                if config.enabled && count > usize::from(config.max_attempts) + SPARE_PINGS {
                    let text = format!("keeps pinging the silent node {peer} on {connection:?}");
                    let kind = ViolationKind::Connections;
                    found.push(Violation::new(kind, step.now, Some(step.node), text));
                }
            }
        }
    }

    fn on_crash(&mut self, _: &World, node: usize) {
        self.unanswered.retain(|(of, _), _| *of != node);
    }
}
