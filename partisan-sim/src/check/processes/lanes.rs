//! Records which connections were lost or overloaded, and when.

use partisan_proto::internals::types::ordered::OrderedMap;
use partisan_proto::types::ConnectionId;
use partisan_proto::{Action, NodeId};

use super::id;
use crate::world::{Happened, Step, World};

/// When each node lost a connection to each other node, as the node itself sees it.
#[derive(Debug, Default)]
pub(super) struct Lanes {
    open: OrderedMap<(usize, ConnectionId), NodeId>,
    /// The last step in which a connection broke, by node and peer. The peer is `None` if it is
    /// unknown.
    broken: OrderedMap<(usize, Option<NodeId>), u64>,
    /// The open connections that have been congested, each with its node's [`expired_calls`] at
    /// the first congestion.
    congested: OrderedMap<(usize, ConnectionId), u64>,
    /// The last step in which a lane could shed load, by node and peer.
    overloaded: OrderedMap<(NodeId, NodeId), u64>,
}

impl Lanes {
    pub(super) fn on_step(&mut self, step: &Step<'_>, world: &World, now: u64) {
        let node = step.node;
        match step.happened {
            Happened::Accepted(connection) | Happened::Opened(connection) => {
                // A node that was paused may learn of a connection that is already gone.
                let link = world.network().links(node).find(|link| link.id == connection);
                let peer = link.map(|link| id(world, link.peer));
                self.open.extend(peer.map(|peer| ((node, connection), peer)));
            }
            Happened::Closed(connection) => self.on_close(node, connection, now),
            Happened::Congested(connection) => {
                self.congested
                    .entry((node, connection))
                    .or_insert_with(|| expired_calls(world, node));
            }
            _ => {}
        }
        for action in step.actions {
            if let Action::Close { connection, .. } = action {
                self.on_close(node, *connection, now);
            }
        }
        self.record_overload(world, node, now);
    }

    /// Records the lanes that may shed load: those that have been congested, if a call has expired
    /// since then and the node still has unsent calls.
    fn record_overload(&mut self, world: &World, node: usize, now: u64) {
        for (lane, before) in self.congested.iter().filter(|((of, _), _)| *of == node) {
            if world.hosts()[node].node().is_some_and(|it| it.has_unsent_calls())
                && expired_calls(world, node) > *before
                && let Some(peer) = self.open.get(lane)
            {
                self.overloaded.insert((id(world, node), *peer), now);
            }
        }
    }

    /// Whether either end of a lane between two nodes could shed load at some time since this step.
    pub(super) fn was_overloaded_since(&self, node: NodeId, peer: NodeId, step: u64) -> bool {
        let ends = [(node, peer), (peer, node)];
        ends.iter().any(|end| self.overloaded.get(end).is_some_and(|last| *last >= step))
    }

    fn on_close(&mut self, node: usize, connection: ConnectionId, now: u64) {
        let peer = self.open.remove(&(node, connection));
        self.congested.remove(&(node, connection));
        self.broken.insert((node, peer), now);
    }

    pub(super) fn on_crash(&mut self, node: usize) {
        self.open.retain(|(of, _), _| *of != node);
        self.congested.retain(|(of, _), _| *of != node);
    }

    /// Whether the node lost a connection to another one since this step.
    pub(super) fn broke_since(&self, node: usize, peer: NodeId, step: u64) -> bool {
        let lost = |peer| self.broken.get(&(node, peer)).is_some_and(|broken| *broken >= step);
        lost(Some(peer)) || lost(None)
    }
}

/// The number of a node's calls that have timed out, plus the replies that it has dropped.
fn expired_calls(world: &World, node: usize) -> u64 {
    let calls = world.hosts()[node].node().map(|node| node.counters().calls);
    calls.map_or(0, |calls| calls.timeouts + calls.unsent)
}
