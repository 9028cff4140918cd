//! A removed node stays removed.

use partisan_proto::config::{ManagerConfig, StrategyConfig};
use partisan_proto::types::ordered::OrderedMap;
use partisan_proto::{Action, Duration, Incarnation, Instant, Node, NodeId, Notification};

use super::{Checker, Violation, ViolationKind};
use crate::world::node_host::NodeHost;
use crate::world::{Step, World};

/// No incarnation of a node becomes a member again after it left or was removed, for as long as
/// members remember that. This is checked for each observing node, for as long as the observer itself
/// stays in the cluster.
#[derive(Debug, Default)]
pub struct NoResurrection {
    /// For each observer and member: the newest incarnation that was a member.
    known: OrderedMap<(usize, NodeId), Incarnation>,
    gone: OrderedMap<(usize, NodeId), Gone>,
    /// For each observer: its own incarnation.
    observers: OrderedMap<usize, Incarnation>,
}

/// What an observer knows of a former member.
#[derive(Debug)]
struct Gone {
    /// The newest incarnation that left or was removed.
    last: Incarnation,
    /// How often the node had been started by then.
    starts: u32,
    at: Instant,
}

impl Checker for NoResurrection {
    fn on_step(&mut self, step: &Step<'_>, world: &World, found: &mut Vec<Violation>) {
        let observer = step.node;
        if !never_returns(world, observer) {
            return;
        }
        for action in step.actions {
            match action {
                Action::Notify(Notification::MemberJoined { spec, incarnation }) => {
                    let key = (observer, spec.id());
                    self.known.insert(key, *incarnation);
                    let memory = memory(world, observer);
                    let gone = self.gone.get(&key).filter(|gone| {
                        *incarnation <= gone.last
                            && step.now.since(gone.at) < memory
                            && !is_back(world, spec.id(), *incarnation, gone.starts)
                    });
                    if let Some(Gone { last, .. }) = gone {
                        let text = format!(
                            "{} joined as incarnation {incarnation} after {last} had left",
                            spec.name()
                        );
                        let kind = ViolationKind::Resurrection;
                        found.push(Violation::new(kind, step.now, Some(observer), text));
                    }
                }
                Action::Notify(Notification::MemberLeft { node }) => {
                    if let Some(last) = self.known.remove(&(observer, *node)) {
                        let gone = Gone { last, starts: starts(world, *node), at: step.now };
                        self.gone.insert((observer, *node), gone);
                    }
                }
                // A forgotten member may come back with the same incarnation.
                Action::Notify(Notification::MemberForgotten { node }) => {
                    self.gone.remove(&(observer, *node));
                }
                _ => {}
            }
        }
        let node = world.hosts().get(observer).and_then(NodeHost::node);
        let own = node.map(Node::instance).map(|instance| instance.incarnation);
        if let Some(own) = own
            && self.observers.insert(observer, own).is_some_and(|before| before != own)
        {
            self.forget(observer);
        }
    }

    fn on_crash(&mut self, _: &World, node: usize) {
        self.forget(node);
        self.observers.remove(&node);
    }
}

/// Whether a node was restarted after it left, in this incarnation or a later one. Such a node may
/// join with an old incarnation. Its clock may have gone back, and a member that has forgotten the
/// removal lets it in. Or an earlier incarnation of it is announced before the current one.
fn is_back(world: &World, node: NodeId, incarnation: Incarnation, starts_then: u32) -> bool {
    let host = world.number(node).and_then(|number| world.hosts().get(number));
    let present = host.and_then(NodeHost::node).map(|node| node.instance().incarnation);
    present.is_some_and(|present| present >= incarnation) && starts(world, node) > starts_then
}

fn starts(world: &World, node: NodeId) -> u32 {
    let host = world.number(node).and_then(|number| world.hosts().get(number));
    host.map_or(0, NodeHost::starts)
}

/// For how long a node remembers removals.
fn memory(world: &World, observer: usize) -> Duration {
    match world.hosts().get(observer).map(|host| &host.rest.config.manager) {
        Some(ManagerConfig::Pluggable(config)) => config.removal_memory,
        Some(ManagerConfig::ClientServer(config)) => config.removal_memory,
        _ => Duration::MAX,
    }
}

/// Whether a departed member never returns under the node's manager. A static list may get it back,
/// and a partial view loses members that nobody removed.
fn never_returns(world: &World, observer: usize) -> bool {
    match world.hosts().get(observer).map(|host| &host.rest.config.manager) {
        Some(ManagerConfig::Static(_) | ManagerConfig::HyParView(_) | ManagerConfig::Custom) => {
            false
        }
        Some(ManagerConfig::Pluggable(config)) => config.strategy == StrategyConfig::Full,
        _ => true,
    }
}

impl NoResurrection {
    /// Clears the memory of an observer that restarted or joined again.
    fn forget(&mut self, observer: usize) {
        self.gone.retain(|(other, _), _| *other != observer);
        self.known.retain(|(other, _), _| *other != observer);
    }
}
