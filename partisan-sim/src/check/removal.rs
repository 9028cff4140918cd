//! A removed node stays removed.

use partisan_proto::config::{ManagerConfig, StrategyConfig};
use partisan_proto::internals::types::ordered::OrderedMap;
use partisan_proto::{Action, Duration, Incarnation, Instant, Node, NodeId, Notification};

use super::{Checker, Violation, ViolationKind};
use crate::world::node_host::NodeHost;
use crate::world::{Step, World};

/// An incarnation that left or was removed never becomes a member again while its tombstone lasts.
/// This is checked separately for each observing node, until that node restarts or rejoins.
#[derive(Debug, Default)]
pub(crate) struct NoResurrection {
    /// For each observer and member: the newest incarnation that was a member.
    known: OrderedMap<(usize, NodeId), Incarnation>,
    gone: OrderedMap<(usize, NodeId), Tombstone>,
    /// For each observer: its own incarnation.
    observers: OrderedMap<usize, Incarnation>,
}

/// An observer's tombstone for a former member.
#[derive(Debug)]
struct Tombstone {
    /// The newest incarnation that left or was removed.
    last: Incarnation,
    /// The member's start count at that time.
    starts: u32,
    at: Instant,
}

impl Checker for NoResurrection {
    fn on_step(&mut self, step: &Step<'_>, world: &World, found: &mut Vec<Violation>) {
        let observer = step.node;
        if !has_permanent_removals(world, observer) {
            return;
        }

        for action in step.actions {
            match action {
                Action::Notify(Notification::MemberJoined { spec, incarnation }) => {
                    let key = (observer, spec.id());
                    self.known.insert(key, *incarnation);

                    let tombstone_lifetime = tombstone_lifetime(world, observer);
                    if let Some(Tombstone { last, at, starts }) = self.gone.get(&key)
                        && incarnation <= last
                        && step.now.since(*at) < tombstone_lifetime
                        && !has_restarted(world, spec.id(), *incarnation, *starts)
                    {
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
                        let gone = Tombstone { last, starts: starts(world, *node), at: step.now };
                        self.gone.insert((observer, *node), gone);
                    }
                }
                // A member that was evicted as unreachable may return with the same incarnation.
                Action::Notify(Notification::MemberForgotten { node }) => {
                    self.gone.remove(&(observer, *node));
                }
                _ => {}
            }
        }

        // An observer whose own incarnation has changed has rejoined, so it starts afresh.
        let node = world.hosts().get(observer).and_then(NodeHost::node);
        if let Some(instance) = node.map(Node::instance)
            && let Some(before) = self.observers.insert(observer, instance.incarnation)
            && before != instance.incarnation
        {
            self.reset_observer(observer);
        }
    }

    fn on_crash(&mut self, _: &World, node: usize) {
        self.reset_observer(node);
        self.observers.remove(&node);
    }
}

/// Whether a node has restarted since it left, and now has this incarnation or a later one.
///
/// Such a node may legitimately join with an old incarnation, in two ways. Its clock may have
/// jumped back, and a member whose tombstone has expired admits it. Or one of its earlier
/// incarnations is announced before the current one.
fn has_restarted(world: &World, node: NodeId, incarnation: Incarnation, starts_then: u32) -> bool {
    let host = world.number(node).and_then(|number| world.hosts().get(number));
    let present = host.and_then(NodeHost::node).map(|node| node.instance().incarnation);
    present.is_some_and(|present| present >= incarnation) && starts(world, node) > starts_then
}

fn starts(world: &World, node: NodeId) -> u32 {
    let host = world.number(node).and_then(|number| world.hosts().get(number));
    host.map_or(0, NodeHost::starts)
}

/// How long a node keeps the tombstone of a removed member.
fn tombstone_lifetime(world: &World, observer: usize) -> Duration {
    match world.hosts().get(observer).map(|host| &host.env.config.manager) {
        Some(ManagerConfig::Pluggable(config)) => config.removal_memory,
        Some(ManagerConfig::ClientServer(config)) => config.removal_memory,
        _ => Duration::MAX,
    }
}

/// Whether the node's manager makes removals permanent. A static list may add a member again, and a
/// partial view drops members that nobody removed.
fn has_permanent_removals(world: &World, observer: usize) -> bool {
    match world.hosts().get(observer).map(|host| &host.env.config.manager) {
        Some(ManagerConfig::Static(_) | ManagerConfig::HyParView(_) | ManagerConfig::Custom) => {
            false
        }
        Some(ManagerConfig::Pluggable(config)) => config.strategy == StrategyConfig::Full,
        _ => true,
    }
}

impl NoResurrection {
    /// Clears the state of an observer that restarted or rejoined.
    fn reset_observer(&mut self, observer: usize) {
        self.gone.retain(|(other, _), _| *other != observer);
        self.known.retain(|(other, _), _| *other != observer);
    }
}
