//! Properties of injected partitions: see [`partisan_proto::messaging::partitions`].

use partisan_proto::internals::types::ordered::{OrderedMap, OrderedSet};
use partisan_proto::wire::{Frame, PartitionId};
use partisan_proto::{Action, Incarnation, Node, NodeId, Notification};

use super::{Checker, Violation, ViolationKind, relay};
use crate::world::node_host::NodeHost;
use crate::world::{Step, World};

/// While an injected partition is active on a node, the node sends no application messages to the
/// peers that were its neighbors when the partition began. A resolved partition never takes effect
/// again on that node. The node's list of partitions matches its notifications.
#[derive(Debug, Default)]
pub struct Partitions {
    nodes: OrderedMap<usize, Reported>,
}

/// The partitions that a node reported in its current incarnation.
#[derive(Debug, Default)]
struct Reported {
    incarnation: Incarnation,
    active: OrderedMap<PartitionId, OrderedSet<NodeId>>,
    resolved: OrderedSet<PartitionId>,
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

        let mut has_changed = false;
        for action in step.actions {
            match action {
                Action::Notify(Notification::PartitionInjected { id }) => {
                    has_changed = true;
                    if let Some(text) = self.reported(step.node, node).on_injected(*id, node) {
                        report(text);
                    }
                }
                Action::Notify(Notification::PartitionResolved { id }) => {
                    has_changed = true;
                    if let Some(text) = self.reported(step.node, node).on_resolved(*id) {
                        report(text);
                    }
                }
                Action::Send { connection, frame: Frame::App { .. } | Frame::Relayed { .. } } => {
                    if let Some(reported) = self.nodes.get(&step.node)
                        && !reported.active.is_empty()
                        && let Some(peer) = relay::peer(world, step.node, *connection)
                        && let peer = world.hosts()[peer].name().id()
                        && reported.active.values().any(|nodes| nodes.contains(&peer))
                    {
                        report(format!("sends to {peer} across a partition"));
                    }
                }
                _ => {}
            }
        }

        if has_changed
            && let Some(reported) = self.nodes.get(&step.node)
            && let Some(text) = reported.list_mismatch(node)
        {
            report(text);
        }
    }

    fn on_crash(&mut self, _: &World, node: usize) {
        self.nodes.remove(&node);
    }
}

impl Partitions {
    /// The partitions that a node has reported. A new incarnation clears the resolved ones.
    fn reported(&mut self, number: usize, node: &Node) -> &mut Reported {
        let reported = self.nodes.entry(number).or_default();
        let incarnation = node.instance().incarnation;
        if reported.incarnation != incarnation {
            *reported = Reported {
                incarnation,
                active: std::mem::take(&mut reported.active),
                ..Reported::default()
            };
        }
        reported
    }
}

impl Reported {
    fn on_injected(&mut self, id: PartitionId, node: &Node) -> Option<String> {
        let neighbors = node.neighbors().iter().map(|neighbor| neighbor.node).collect();
        let again = self.active.insert(id, neighbors).is_some() || self.resolved.contains(&id);
        again.then(|| format!("partition {id} begins again"))
    }

    fn on_resolved(&mut self, id: PartitionId) -> Option<String> {
        self.resolved.insert(id);
        let known = self.active.remove(&id).is_some();
        (!known).then(|| format!("partition {id} ends but had not begun"))
    }

    fn list_mismatch(&self, node: &Node) -> Option<String> {
        let reported =
            self.active.iter().flat_map(|(id, nodes)| nodes.iter().map(|node| (*id, *node)));
        let (reported, listed): (OrderedSet<_>, OrderedSet<_>) =
            (reported.collect(), node.partitions().into_iter().collect());
        (reported != listed).then(|| format!("lists {listed:?} but notified {reported:?}"))
    }
}
