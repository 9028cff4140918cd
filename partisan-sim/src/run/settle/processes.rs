//! Checks processes after recovery: links are symmetric, reliable messages arrive, exits reach all
//! monitors and links, and exited processes leak no state.

use std::collections::BTreeSet;

use partisan_proto::types::Ticket;
use partisan_proto::{Answer, ChannelId, Duration, ProcessId};

use crate::check::processes::{Truth, links};
use crate::check::{Violation, ViolationKind};
use crate::draw::Stream;
use crate::run::workload::deed::{Aim, Deed, Ending, Road};
use crate::run::workload::processes::labels;
use crate::world::World;

/// How long the operations in progress may continue: timers, calls, messages that expire, and
/// causal messages that wait for expired ones.
const DRAIN_TIME: Duration = Duration::from_secs(90);
/// How long a signal or a message may take.
const PROPAGATION_TIMEOUT: Duration = Duration::from_secs(10);

/// Waits for all operations in progress to complete, and checks the state. Then makes all processes
/// exit except one survivor per node, and finally the survivors.
pub(super) fn settle(world: &mut World, stream: &mut Stream, truth: &Truth) {
    world.run_for(DRAIN_TIME);
    check_reliable_delivery(world);

    let survivors = choose_survivors(world, stream);
    world.run_for(PROPAGATION_TIMEOUT);
    report_violations(world);
    if !world.violations().is_empty() {
        return;
    }

    let linked = links::all(world);
    let others: Vec<ProcessId> =
        running(world).filter(|other| !survivors.contains(other)).collect();
    for process in others {
        world.perform_on(process, Deed::End(Ending::Own(0)));
    }
    world.run_for(PROPAGATION_TIMEOUT);
    report_violations(world);
    check_exit_signals(world, truth, (&linked, &survivors));

    for process in running(world).collect::<Vec<_>>() {
        world.perform_on(process, Deed::End(Ending::Normal));
    }
    world.run_for(PROPAGATION_TIMEOUT);
    check_no_leaks(world);
}

/// Reports the violations that persist for [`PROPAGATION_TIMEOUT`]. A single check is not enough,
/// because X-BOT closes sessions at any time and the resulting signals may still be in flight.
fn report_violations(world: &mut World) {
    for _ in 0..PROPAGATION_TIMEOUT.as_secs() {
        if problems(world).is_empty() {
            return;
        }
        world.run_for(Duration::from_secs(1));
    }
    problems(world).into_iter().for_each(|problem| world.report(problem));
}

fn problems(world: &mut World) -> Vec<Violation> {
    let mut found = world.violations_at_rest();
    found.extend(links::one_sided(world));
    found
}

/// All running processes.
fn running(world: &World) -> impl Iterator<Item = ProcessId> {
    let nodes: Vec<usize> = world.live().collect();
    nodes.into_iter().flat_map(|node| world.processes(node))
}

/// Each node sends reliable messages to each node that it is connected to, one without a label and
/// one with each label. All must arrive.
fn check_reliable_delivery(world: &mut World) {
    world.record(true);
    let nodes: Vec<usize> = world.live().collect();
    let mut sent: Vec<(usize, usize, Ticket)> = Vec::new();
    for from in &nodes {
        for to in nodes.iter().filter(|to| *to != from) {
            if !world.is_connected(*from, *to) {
                continue;
            }
            for label in [None].into_iter().chain((0..labels().len() as u8).map(Some)) {
                let lane = (ChannelId::DEFAULT, label.map(u64::from));
                let expires = None;
                sent.push((*from, *to, world.send_parcel((*from, *to), lane, label, expires)));
            }
        }
    }
    world.run_for(PROPAGATION_TIMEOUT);
    world.record(false);

    for (from, to, ticket) in sent {
        let answer = world.reply(from, ticket).cloned();
        if answer != Some(Ok(Answer::Acknowledged)) && world.is_connected(from, to) {
            let text = format!(
                "a message from {from} did not arrive in {PROPAGATION_TIMEOUT:?}: {answer:?}"
            );
            let kind = ViolationKind::Undelivered;
            world.report(Violation::new(kind, world.now(), Some(to), text));
        }
    }
}

/// On each node, chooses a process that traps exits, monitors all others, and is linked to some.
fn choose_survivors(world: &mut World, stream: &mut Stream) -> BTreeSet<ProcessId> {
    let nodes: Vec<usize> = world.live().collect();
    let mut survivors = BTreeSet::new();
    for node in &nodes {
        // This spawns processes on nodes that have none.
        let pick = 0;
        world.perform_operation(*node, pick, Deed::Trap(true));
    }
    world.run_for(PROPAGATION_TIMEOUT);

    let key = Some(0);
    let road = Road { channel: ChannelId::DEFAULT.0, key };
    for node in &nodes {
        let Some(survivor) = world.processes(*node).last().copied() else {
            continue;
        };
        survivors.insert(survivor);
        world.perform_on(survivor, Deed::Trap(true));
        for other in &nodes {
            for pick in 0..world.processes(*other).len() {
                let whom = Aim::Process { node: *other, pick, former: false };
                world.perform_on(survivor, Deed::Watch(whom.clone(), road));
                if stream.one_in(2) {
                    world.perform_on(survivor, Deed::Link(whom));
                }
            }
        }
    }
    survivors
}

/// Checks that the survivors still run and got an exit signal from each linked process that exited.
fn check_exit_signals(
    world: &mut World,
    truth: &Truth,
    (linked, survivors): (&BTreeSet<(ProcessId, ProcessId)>, &BTreeSet<ProcessId>),
) {
    let running: BTreeSet<ProcessId> = running(world).collect();
    for (one, other) in linked {
        let is_signal_missing = !survivors.contains(one)
            && survivors.contains(other)
            && !(running.contains(other) && truth.heard_of_exit(*other, *one));
        // It is also a violation if a process that was told to exit is still running.
        if is_signal_missing || running.contains(one) && !survivors.contains(one) {
            let text = format!("{other:?} was linked to {one:?} but got no exit signal");
            let node = world.number(other.node);
            world.report(Violation::new(ViolationKind::Untold, world.now(), node, text));
        }
    }
}

/// Checks that the nodes keep no state of processes, calls and reliable messages.
fn check_no_leaks(world: &mut World) {
    for number in world.live().collect::<Vec<_>>() {
        let Some(node) = world.hosts()[number].node() else {
            continue;
        };
        let counts = node.process_counts();
        let calls = node.calls();
        let in_flight = node.deliveries();
        let clean = counts == Default::default() && calls == (0, 0) && in_flight == (0, 0);
        if !clean {
            let text = format!(
                "all exited, but leaked {counts:?}, calls {calls:?}, messages {in_flight:?}"
            );
            world.report(Violation::new(ViolationKind::Leak, world.now(), Some(number), text));
        }
    }
}
