//! Properties of injected partitions: see [`partisan_proto::messaging::partitions`].

use partisan_proto::types::ordered::{OrderedMap, OrderedSet};
use partisan_proto::wire::{Frame, PartitionId};
use partisan_proto::{Action, Incarnation, Node, NodeId, Notification};

use super::{Checker, Violation, ViolationKind, relay};
use crate::world::node_host::NodeHost;
use crate::world::{Step, World};

/// While a node is part of a partition, it sends no application messages to the nodes that were its
/// neighbors when the partition began. A partition that has ended for a node does not begin again
/// there. The node's list of partitions matches its notifications.
#[derive(Debug, Default)]
pub struct Partitions {
    nodes: OrderedMap<usize, Told>,
}

/// The partitions that a node reported in its current incarnation.
#[derive(Debug, Default)]
struct Told {
    incarnation: Incarnation,
    active: OrderedMap<PartitionId, OrderedSet<NodeId>>,
    over: OrderedSet<PartitionId>,
}

impl Checker for Partitions {
    fn on_step(&mut self, step: &Step<'_>, world: &World, found: &mut Vec<Violation>) {
        let Some(node) = world.hosts().get(step.node).and_then(NodeHost::node) else {
            return;
        };
        let mut report = |text| {
            let kind = ViolationKind::Partition;
            found.push(Violation::new(kind, step.now, Some(step.node), text));
        };
        let mut changed = false;
        for action in step.actions {
            match action {
                Action::Notify(Notification::PartitionInjected { id }) => {
                    changed = true;
                    if let Some(text) = self.told(step.node, node).begins(*id, node) {
                        report(text);
                    }
                }
                Action::Notify(Notification::PartitionResolved { id }) => {
                    changed = true;
                    if let Some(text) = self.told(step.node, node).ends(*id) {
                        report(text);
                    }
                }
                Action::Send { connection, frame: Frame::App { .. } | Frame::Relayed { .. } } => {
                    let parted = self.nodes.get(&step.node).filter(|told| !told.active.is_empty());
                    let peer = parted.and_then(|_| relay::peer(world, step.node, *connection));
                    let peer = peer.map(|peer| world.hosts()[peer].name().id());
                    if let (Some(told), Some(peer)) = (parted, peer)
                        && told.active.values().any(|nodes| nodes.contains(&peer))
                    {
                        report(format!("sends to {peer} across a partition"));
                    }
                }
                _ => {}
            }
        }
        if changed && let Some(text) = self.nodes.get(&step.node).and_then(|told| told.lists(node))
        {
            report(text);
        }
    }

    fn on_crash(&mut self, _: &World, node: usize) {
        self.nodes.remove(&node);
    }
}

impl Partitions {
    /// The reports of a node. The ended partitions are forgotten when the node has a new
    /// incarnation.
    fn told(&mut self, number: usize, node: &Node) -> &mut Told {
        let told = self.nodes.entry(number).or_default();
        let incarnation = node.instance().incarnation;
        if told.incarnation != incarnation {
            *told =
                Told { incarnation, active: std::mem::take(&mut told.active), ..Told::default() };
        }
        told
    }
}

impl Told {
    fn begins(&mut self, id: PartitionId, node: &Node) -> Option<String> {
        let neighbors = node.neighbors().iter().map(|neighbor| neighbor.node).collect();
        let again = self.active.insert(id, neighbors).is_some() || self.over.contains(&id);
        again.then(|| format!("partition {id} begins again"))
    }

    fn ends(&mut self, id: PartitionId) -> Option<String> {
        self.over.insert(id);
        let known = self.active.remove(&id).is_some();
        (!known).then(|| format!("partition {id} ends but had not begun"))
    }

    fn lists(&self, node: &Node) -> Option<String> {
        let told = self.active.iter().flat_map(|(id, nodes)| nodes.iter().map(|node| (*id, *node)));
        let (told, listed): (OrderedSet<_>, OrderedSet<_>) =
            (told.collect(), node.partitions().into_iter().collect());
        (told != listed).then(|| format!("lists {listed:?} but reported {told:?}"))
    }
}
