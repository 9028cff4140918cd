//! Broadcasts after the recovery: earlier and new messages reach all nodes, the links of a
//! broadcast form a tree, and in the end the nodes keep no state of broadcasts.

use std::sync::Arc;

use partisan_proto::Duration;
use partisan_proto::config::BroadcastConfig;
use partisan_proto::wire::{ControlMessage, Frame, HyParViewMessage};

use super::{LARGE, Scenario, reach};
use crate::check::broadcast::{self, Ledger};
use crate::check::{Violation, ViolationKind};
use crate::measure::broadcast::sum;
use crate::network::rules::Verdict;
use crate::run::workload::Work;
use crate::world::World;

/// How long earlier messages may take to reach all nodes. A lost lane is dialed again after 30 s,
/// and neighbors compare their messages every 15 s.
const OLD: Duration = Duration::from_secs(180);
/// How long a new message may take in a healthy cluster.
const NEW: Duration = Duration::from_secs(60);
/// The pause between two messages of one sender. Its tree is renewed in between.
const PAUSE: Duration = Duration::from_secs(12);
/// How often, with this pause in between, a tree is checked where it may change: after X-BOT has
/// exchanged neighbors, or in networks in which a packet takes longer than [`SLOW`].
const MOMENTS: u32 = 4;
const SLOW: Duration = Duration::from_millis(5);
/// How often the wait for the nodes to forget all messages may start again.
const LATE: usize = 5;
/// How many nodes broadcast in a large cluster.
const SENDERS: usize = 10;

/// Performs these checks, if the scenario has broadcasts.
pub(super) fn settle(scenario: &Scenario, world: &mut World, ledger: &Ledger) {
    if !scenario.load.broadcasts() || !world.violations().is_empty() {
        return;
    }
    await_delivery(world, ledger, OLD);
    let live: Vec<usize> = world.live().collect();
    let stride = if live.len() > LARGE { live.len() / SENDERS } else { 1 };
    for node in live.into_iter().step_by(stride) {
        Work::Broadcast { node, count: 1 }.perform(world);
        Work::Write { node, key: 0 }.perform(world);
    }
    await_delivery(world, ledger, NEW);
    check_tree(world, ledger);
    let config = &scenario.config().broadcast;
    rest(world, config);
}

fn await_delivery(world: &mut World, ledger: &Ledger, within: Duration) {
    reach(world, within, |world| broadcast::problem(world, ledger).is_none());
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
/// A tree is whole only from a heartbeat to the next change of neighbors, and X-BOT may exchange
/// neighbors many times a second for ever. So no exchange begins during the check. Places that the
/// last exchanges left free are still filled, and in a slow network a message may meet a heartbeat
/// that changes the tree. In both cases one good check among a few is enough.
fn check_tree(world: &mut World, ledger: &Ledger) {
    let Some(part) = broadcast::components(world).into_iter().max_by_key(Vec::len) else {
        return;
    };
    let root = part[0];
    let exchanges = broadcast::exchanges_neighbors(world);
    let _suspended = exchanges.then(|| suspend_exchanges(world));
    for _ in 0..4 {
        Work::Broadcast { node: root, count: 1 }.perform(world);
        world.run_for(PAUSE);
    }
    let is_slow = part.iter().any(|node| world.network().longest(root, *node) > SLOW);
    let moments = if exchanges || is_slow { MOMENTS } else { 1 };
    let mut problem = tree_problem(world, ledger, root);
    for _ in 1..moments {
        if problem.is_some() && world.violations().is_empty() {
            world.run_for(PAUSE);
            problem = tree_problem(world, ledger, root);
        }
    }
    report(world, problem);
}

/// Drops every proposal of an X-BOT exchange, until the returned value is dropped.
fn suspend_exchanges(world: &mut World) -> Arc<()> {
    let guard = Arc::new(());
    let held = Arc::downgrade(&guard);
    world.rule(move |sent| match sent.frame {
        Frame::Control(ControlMessage::HyParView(HyParViewMessage::Optimize(_)))
            if held.strong_count() > 0 =>
        {
            Verdict::Drop
        }
        _ => Verdict::Pass,
    });
    guard
}

/// Sends one more message. Returns what is wrong with the sender's tree, or with the number of
/// copies.
fn tree_problem(world: &mut World, ledger: &Ledger, root: usize) -> Option<Violation> {
    // Nodes may have connected again since the first message.
    let parts = broadcast::components(world);
    let nodes = parts.iter().find(|part| part.contains(&root)).map_or(1, Vec::len);
    let crooked = broadcast::crooked(world, root);
    let cost = |world: &World| sum(world, |counters| counters.payloads);
    let before = cost(world);
    Work::Broadcast { node: root, count: 1 }.perform(world);
    await_delivery(world, ledger, NEW);
    let copies = cost(world) - before;
    let most = nodes as u64 - 1;
    crooked.or_else(|| {
        let text = format!("{copies} copies of one message for {most} nodes");
        let dear = Violation::new(ViolationKind::Tree, world.now(), Some(root), text);
        (copies != most).then_some(dear)
    })
}

/// Checks that no state of broadcasts is left in the end. A message that a store got in an exchange
/// is sent as a broadcast when a new neighbor asks for it, and is then kept from that moment on. In
/// that case the wait starts again.
fn rest(world: &mut World, config: &BroadcastConfig) {
    let received = |world: &World| sum(world, |counters| counters.received);
    for _ in 0..LATE {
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
