//! Injected network partitions, for testing applications. This corresponds to `inject_partition`,
//! `resolve_partition` and `partitions` in the HyParView manager of Erlang's Partisan, but works
//! with every manager.
//!
//! A partition is injected at one node and flooded to the nodes up to `ttl` hops away. Each of them
//! records its current neighbors and stops sending them application messages, whether direct or
//! relayed: sending fails with [`CommandError::Partitioned`]. Connections, membership and
//! broadcasts keep working, so only the application sees a partition.
//!
//! `Resolve` heals a partition. It is flooded to all peers, affected or not, because the overlay
//! may have changed in the meantime. An affected node also sends its active partitions to each new
//! peer, which replies with `Resolve` for those that it knows to be resolved. Nodes remember
//! resolved partitions, so a delayed `Inject` cannot start one again.
//!
//! Limitation: a node that is disconnected during the resolution may later meet only nodes that
//! have restarted and do not remember it. It then stays partitioned until the partition is resolved
//! again.

use alloc::vec::Vec;
use core::hash::Hash;

use crate::interface::{Change, Context, Notification};
use crate::messaging::relay::known::{Bounds, Class, Known};
use crate::types::ordered::OrderedMap;
use crate::types::{Bounded, CommandError, Instance, NodeId};
use crate::wire::{ControlMessage, PartitionId, PartitionMessage, RelayId, StableHasher};

/// How many recent partitions of each origin are tracked individually. Older ones count as
/// resolved.
const WINDOW: usize = 64;
/// The TTL of a `Resolve` message, which is enough to cross any overlay.
const RESOLVE_TTL: u8 = u8::MAX;

/// The injected partitions that a node is in.
#[derive(Debug, Default)]
pub(crate) struct Partitions {
    /// How many partitions were injected at this node.
    injected: u32,
    active: OrderedMap<PartitionId, Active>,
    /// The partitions that have ended.
    resolved: Known,
    /// How many partitions this node did not join because of `max_active`.
    refused: u64,
}

#[derive(Debug, Hash)]
struct Active {
    /// The highest ttl with which the partition arrived.
    ttl: u8,
    /// The nodes to which no application messages are sent.
    nodes: Vec<NodeId>,
}

impl Partitions {
    /// Injects a partition at this node.
    pub(crate) fn inject(
        &mut self,
        cx: &mut Context<'_>,
        ttl: u8,
    ) -> Result<PartitionId, CommandError> {
        let limit = cx.config.partitions.max_active;
        if self.active.len() >= limit {
            return Err(CommandError::TooManyPartitions { limit });
        }

        let Instance { node: origin, incarnation } = cx.me.instance;
        self.injected += 1;
        let id = PartitionId { origin, incarnation, number: self.injected };
        self.on_inject(cx, None, id, ttl);
        Ok(id)
    }

    /// Ends a partition, wherever it was injected.
    pub(crate) fn resolve(&mut self, cx: &mut Context<'_>, id: PartitionId) {
        self.on_resolve(cx, None, id, RESOLVE_TTL);
    }

    /// The partitions that this node is in, with the nodes to which it sends nothing.
    pub(crate) fn list(&self) -> Vec<(PartitionId, NodeId)> {
        let each = |(id, active): (&PartitionId, &Active)| {
            let id = *id;
            active.nodes.clone().into_iter().map(move |node| (id, node))
        };
        self.active.iter().flat_map(each).collect()
    }

    /// Handles a partition message from a peer with a session.
    pub(crate) fn receive(
        &mut self,
        cx: &mut Context<'_>,
        from: Instance,
        message: PartitionMessage,
    ) {
        let from = from.node;
        match message {
            PartitionMessage::Inject { id, ttl } => {
                if self.is_resolved(id) {
                    return send_resolve(cx, from, id);
                }
                self.on_inject(cx, Some(from), id, ttl);
            }
            PartitionMessage::Resolve { id, ttl } => self.on_resolve(cx, Some(from), id, ttl),
            PartitionMessage::Active(ids) => {
                for id in ids.iter().filter(|id| self.is_resolved(**id)) {
                    send_resolve(cx, from, *id);
                }
            }
        }
    }

    /// Handles a change from another component.
    pub(crate) fn on_change(&mut self, cx: &mut Context<'_>, change: &Change) {
        match change {
            // This node may have missed a `Resolve` while it was disconnected, so ask the peer.
            Change::PeerUp { instance, .. }
            | Change::NeighborUp { instance }
            | Change::NeighborSwapped { instance, .. }
                if !self.active.is_empty() =>
            {
                let ids = Bounded::from_first(self.active.keys().copied());
                send(cx, instance.node, PartitionMessage::Active(ids));
            }
            Change::Reborn { .. } if !self.active.is_empty() => {
                for id in core::mem::take(&mut self.active).into_keys() {
                    cx.notify(Notification::PartitionResolved { id });
                }
                self.publish(cx);
            }
            _ => {}
        }
    }

    fn on_inject(&mut self, cx: &mut Context<'_>, from: Option<NodeId>, id: PartitionId, ttl: u8) {
        let is_at_capacity = self.active.len() >= cx.config.partitions.max_active;
        match self.active.get_mut(&id) {
            // The copy on a longer path arrived first. This one has more hops left, so forward it
            // too.
            Some(active) if active.ttl < ttl => active.ttl = ttl,
            Some(_) => return,
            None if is_at_capacity => {
                self.refused += 1;
                return;
            }
            None => {
                let nodes = cx.neighbors.iter().map(|neighbor| neighbor.node).collect();
                self.active.insert(id, Active { ttl, nodes });
                self.publish(cx);
                cx.notify(Notification::PartitionInjected { id });
            }
        }

        if let Some(ttl) = ttl.checked_sub(1) {
            let neighbors: Vec<NodeId> = cx.neighbors.iter().map(|peer| peer.node).collect();
            flood(cx, from, neighbors, &PartitionMessage::Inject { id, ttl });
        }
    }

    fn on_resolve(&mut self, cx: &mut Context<'_>, from: Option<NodeId>, id: PartitionId, ttl: u8) {
        let was_resolved = self.resolved.has_seen(number(id), WINDOW);
        let bounds = Bounds { nodes: cx.config.partitions.max_resolved, window: WINDOW };
        self.resolved.record(cx.now, number(id), Class::Flood, cx.me.instance.node, bounds);

        if self.active.remove(&id).is_some() {
            self.publish(cx);
            cx.notify(Notification::PartitionResolved { id });
        } else if was_resolved && from.is_some() {
            // Stop only duplicates from peers. A repeated local command is flooded again, to reach
            // the nodes that missed the first one.
            return;
        }

        // If the cache is too small to recognize a duplicate, the TTL still ends the flood.
        if let Some(ttl) = ttl.checked_sub(1) {
            // Send to all peers, not just neighbors, because the neighbor relation can be
            // asymmetric.
            let peers = cx.routes.peers().map(|peer| peer.instance.node).collect();
            flood(cx, from, peers, &PartitionMessage::Resolve { id, ttl });
        }
    }

    /// Whether a partition has ended, or is so old that it counts as ended.
    fn is_resolved(&self, id: PartitionId) -> bool {
        !self.active.contains_key(&id) && self.resolved.has_seen(number(id), WINDOW)
    }

    /// Publishes the blocked nodes in the routing table, which all senders consult.
    fn publish(&self, cx: &mut Context<'_>) {
        let mut nodes: Vec<NodeId> =
            self.active.values().flat_map(|active| active.nodes.iter().copied()).collect();
        nodes.sort_unstable();
        nodes.dedup();
        cx.routes.partition(nodes);
        cx.change(Change::Partitioned);
    }

    /// How many partitions this node did not join because of `max_active`.
    pub(crate) const fn refused(&self) -> u64 {
        self.refused
    }

    pub(crate) fn fingerprint(&self, hasher: &mut StableHasher) {
        self.active.hash(hasher);
        self.resolved.hash(hasher);
        (self.injected, self.refused).hash(hasher);
    }
}

/// The identifier of a partition in the form that [`Known`] records.
fn number(PartitionId { origin, incarnation, number }: PartitionId) -> RelayId {
    RelayId { origin, incarnation, sequence: u64::from(number) }
}

fn send_resolve(cx: &mut Context<'_>, node: NodeId, id: PartitionId) {
    send(cx, node, PartitionMessage::Resolve { id, ttl: RESOLVE_TTL });
}

fn flood(
    cx: &mut Context<'_>,
    from: Option<NodeId>,
    nodes: Vec<NodeId>,
    message: &PartitionMessage,
) {
    for node in nodes.into_iter().filter(|node| Some(*node) != from) {
        send(cx, node, message.clone());
    }
}

fn send(cx: &mut Context<'_>, node: NodeId, message: PartitionMessage) {
    // Ignore failure: a disconnected node asks about its partitions when it reconnects.
    cx.send(node, ControlMessage::Partition(message));
}

#[cfg(test)]
mod tests;
