//! Checks broadcasts after recovery: earlier and new messages reach all nodes, the eager links form
//! a spanning tree, and all broadcast state eventually expires.

use std::sync::Arc;

use partisan_proto::config::BroadcastConfig;
use partisan_proto::internals::wire::HyParViewMessage;
use partisan_proto::wire::{ControlMessage, Frame};
use partisan_proto::{Duration, NodeId};

use super::{LARGE, Scenario, wait_until};
use crate::check::broadcast::{self, Ledger};
use crate::check::{Violation, ViolationKind};
use crate::measure::broadcast::sum;
use crate::network::rules::Verdict;
use crate::run::workload::Work;
use crate::world::World;

/// How long earlier messages may take to reach all nodes. A lost lane is dialed again after 30 s,
/// and neighbors compare their messages every 15 s.
const BACKLOG_TIMEOUT: Duration = Duration::from_secs(180);
/// How long a new message may take in a healthy cluster.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(60);
/// The interval between two broadcasts of one sender. Its tree is refreshed in between.
const BROADCAST_INTERVAL: Duration = Duration::from_secs(12);
/// How many attempts the tree check gets if the tree may still be changing: with X-BOT, or if the
/// latency exceeds [`HIGH_LATENCY`].
const MAX_ATTEMPTS: u32 = 4;
const HIGH_LATENCY: Duration = Duration::from_millis(5);
/// How many broadcasts shape the sender's tree before it is checked.
const WARM_UP_BROADCASTS: u32 = 4;
/// The maximum number of waits for all broadcast state to expire.
const MAX_EXPIRY_WAITS: usize = 5;
/// How many nodes broadcast in a large cluster.
const SENDERS: usize = 10;

/// Runs the broadcast checks, if the scenario has broadcasts.
pub(super) fn settle(scenario: &Scenario, world: &mut World, ledger: &Ledger) {
    if !scenario.load.broadcasts() || !world.violations().is_empty() {
        return;
    }
    await_delivery(world, ledger, BACKLOG_TIMEOUT);

    let live: Vec<usize> = world.live().collect();
    let stride = if live.len() > LARGE { live.len() / SENDERS } else { 1 };
    for node in live.into_iter().step_by(stride) {
        Work::Broadcast { node, count: 1 }.perform(world);
        Work::Write { node, key: 0 }.perform(world);
    }
    await_delivery(world, ledger, DELIVERY_TIMEOUT);

    check_tree(world, ledger);
    let config = &scenario.config().broadcast;
    check_idle(world, config);
}

fn await_delivery(world: &mut World, ledger: &Ledger, within: Duration) {
    wait_until(world, within, |world| broadcast::problem(world, ledger).is_none());
    report(world, broadcast::problem(world, ledger));
}

fn report(world: &mut World, problem: Option<Violation>) {
    if let Some(problem) = problem.filter(|_| world.violations().is_empty()) {
        world.report(problem);
    }
}

/// Checks that the links form a tree after a few messages from one sender, and that the next
/// message needs just one copy per node.
///
/// A tree is intact only from a heartbeat until the next change of neighbors, and X-BOT may swap
/// neighbors many times a second indefinitely. So new swaps are suspended during the check. Two
/// races remain: a periodic search may still fill a free view slot, and in a slow network a message
/// may cross a heartbeat that changes the tree. In both cases one passing attempt suffices.
fn check_tree(world: &mut World, ledger: &Ledger) {
    let Some(component) = broadcast::components(world).into_iter().max_by_key(Vec::len) else {
        return;
    };
    let root = component[0];
    let exchanges = broadcast::exchanges_neighbors(world);
    let _suspended = exchanges.then(|| suspend_exchanges(world));

    let links = neighbors(world);
    for _ in 0..WARM_UP_BROADCASTS {
        Work::Broadcast { node: root, count: 1 }.perform(world);
        world.run_for(BROADCAST_INTERVAL);
    }

    let is_slow = component.iter().any(|node| world.network().longest(root, *node) > HIGH_LATENCY);
    let has_changed = neighbors(world) != links;
    let attempts = if exchanges || is_slow || has_changed { MAX_ATTEMPTS } else { 1 };
    let mut problem = tree_problem(world, ledger, root);
    for _ in 1..attempts {
        if problem.is_some() && world.violations().is_empty() {
            world.run_for(BROADCAST_INTERVAL);
            problem = tree_problem(world, ledger, root);
        }
    }
    report(world, problem);
}

/// Lists the neighbors of each node that runs.
fn neighbors(world: &World) -> Vec<Vec<NodeId>> {
    let nodes = world.hosts().iter().filter_map(|host| host.node());
    nodes.map(|node| node.neighbors().iter().map(|it| it.node).collect()).collect()
}

/// Drops every proposal of an X-BOT exchange, until the returned value is dropped.
fn suspend_exchanges(world: &mut World) -> Arc<()> {
    let guard = Arc::new(());
    // The world keeps the rule, so the rule checks whether the caller still holds the guard.
    let weak_guard = Arc::downgrade(&guard);
    world.rule(move |sent| match sent.frame {
        Frame::Control(ControlMessage::HyParView(HyParViewMessage::Optimize(_)))
            if weak_guard.strong_count() > 0 =>
        {
            Verdict::Drop
        }
        _ => Verdict::Pass,
    });
    guard
}

/// Broadcasts one more message, and checks the sender's tree and the number of copies.
fn tree_problem(world: &mut World, ledger: &Ledger, root: usize) -> Option<Violation> {
    // Nodes may have connected again since the first message.
    let components = broadcast::components(world);
    let nodes = components.iter().find(|component| component.contains(&root)).map_or(1, Vec::len);
    let malformed_tree = broadcast::crooked(world, root);
    let cost = |world: &World| sum(world, |counters| counters.payloads);
    let before = cost(world);
    Work::Broadcast { node: root, count: 1 }.perform(world);
    await_delivery(world, ledger, DELIVERY_TIMEOUT);
    let copies = cost(world) - before;
    let expected = nodes as u64 - 1;
    malformed_tree.or_else(|| {
        let text = format!("{copies} copies of one message for {expected} nodes");
        let violation = Violation::new(ViolationKind::Tree, world.now(), Some(root), text);
        (copies != expected).then_some(violation)
    })
}

/// Checks that all broadcast state eventually expires.
///
/// A message that a store obtained through anti-entropy is sent as a broadcast when a new neighbor
/// requests it, and its cache lifetime starts only then. In that case the wait restarts.
fn check_idle(world: &mut World, config: &BroadcastConfig) {
    let received = |world: &World| sum(world, |counters| counters.received);
    for _ in 0..MAX_EXPIRY_WAITS {
        let before = received(world);
        if world.violations().is_empty() {
            world.run_for(broadcast::forgotten_after(config));
        }
        if received(world) == before {
            break;
        }
    }
    report(world, broadcast::leak(world));
}
