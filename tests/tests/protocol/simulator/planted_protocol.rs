//! Mutation tests: an ordinary sweep over seeds must find each bug that is planted in the protocol
//! or its driver, and shrink the failing run. With `--nocapture`, each test prints what it found.

use std::time::Instant;

use partisan_proto::config::HyParViewConfig;
use partisan_proto::internals::types::planted::Bug;
use partisan_sim::check::ViolationKind;
use partisan_sim::run::fault::FaultClass::{
    self, Clog, Crash, Cut, HalfStep, LongMessage, Partition, Refuse, TurnedClock,
};
use partisan_sim::run::shrink::shrink;
use partisan_sim::run::workload::Load;
use partisan_sim::world::DriverError;
use partisan_sim::{Scenario, World, tier};

/// The maximum number of seeds that a sweep may take to find a bug.
const SEEDS: u64 = 500;

/// The full-mesh scenario that `partisan-sim sweep` runs with these arguments.
fn mesh(nodes: usize, load: Load, faults: &[FaultClass]) -> Scenario {
    Scenario { nodes, load, faults: faults.to_vec(), bootstrap: None, ..Scenario::default() }
}

/// Like [`mesh`], with HyParView and more nodes than a view holds.
fn overlay(faults: &[FaultClass]) -> Scenario {
    let manager = HyParViewConfig { active_size: 3, ..HyParViewConfig::default() }.into();
    Scenario { manager, ..mesh(8, Load::None, faults) }
}

/// Tries seeds until one fails, and returns that run. The long tier starts at seed 0, and checks
/// that the run shrinks to the `needed` faults. The quick tier starts at the seed of `runs`, to
/// skip a long search.
fn sweep(bug: &str, runs: &Scenario, expected: ViolationKind, needed: &[&str]) -> Scenario {
    let twice = expected == ViolationKind::Nondeterminism;
    let run = if twice { Scenario::run_twice } else { Scenario::run };
    let began = Instant::now();
    let seeds = (tier::pick(runs.seed, 0)..SEEDS).map(|seed| Scenario { seed, ..runs.clone() });
    let mut results = seeds.map(|one| (run(&one).violations, one));
    let (violations, failing) =
        results.find(|(violations, _)| !violations.is_empty()).expect("a seed shows the bug");
    assert!(violations.iter().any(|violation| violation.kind == expected), "{violations:?}");
    if tier::pick(true, false) {
        return failing;
    }
    let seconds = began.elapsed().as_secs_f64();

    let (small, kind) = shrink(&failing, || ()).expect("the run fails again");
    let faults = small.plan().faults.into_iter().enumerate();
    let faults = faults.filter(|(number, _)| !small.without_faults.contains(number));
    let faults: Vec<_> = faults.map(|(_, (_, fault))| fault.name()).collect();
    let classes = &runs.faults;
    let seeds = failing.seed + 1;
    println!("| {bug} | {classes:?} | {kind:?} | {seeds} | {faults:?} | {seconds:.1} s |");
    assert_eq!(kind, expected);
    assert_eq!(faults, needed);
    failing
}

fn find(bug: Bug, runs: &Scenario, expected: ViolationKind, needed: &[&str]) {
    let failing = bug.plant(|| sweep(&format!("{bug:?}"), runs, expected, needed));
    assert_eq!(failing.run_twice().violations, [], "without the bug");
}

fn find_in_driver(
    bug: &str,
    plant: fn(&mut World),
    runs: Scenario,
    expected: ViolationKind,
    needed: &[&str],
) {
    let failing = sweep(bug, &Scenario { prepare: Some(plant), ..runs }, expected, needed);
    assert_eq!(Scenario { prepare: None, ..failing }.run().violations, [], "without the bug");
}

#[test]
fn a_merge_that_ignores_removals_is_found() {
    let runs = Scenario { seed: 119, ..mesh(4, Load::Churn, &[Crash, Partition, Clog]) };
    find(Bug::MergeIgnoresRemovals, &runs, ViolationKind::Resurrection, &["crash", "crash"]);
}

#[test]
#[ignore = "long tier"]
fn a_removal_that_misses_absent_members_is_found() {
    let runs = mesh(5, Load::Churn, &[Crash]);
    find(Bug::RemovalMissesAbsentMembers, &runs, ViolationKind::Membership, &["crash"]);
}

#[test]
#[ignore = "long tier"]
fn a_full_view_that_accepts_a_neighbor_is_found() {
    let runs = overlay(&[]);
    find(Bug::FullViewAccepts, &runs, ViolationKind::Views, &[]);
}

#[test]
#[ignore = "long tier"]
fn an_overlay_that_does_not_replace_neighbors_is_found() {
    let runs = overlay(&[Crash]);
    find(Bug::NoPromotion, &runs, ViolationKind::Membership, &["crash", "crash", "crash"]);
}

#[test]
#[ignore = "long tier"]
fn a_missing_broadcast_that_is_requested_once_is_found() {
    let runs = mesh(4, Load::Broadcast, &[Crash]);
    find(Bug::GraftsOnce, &runs, ViolationKind::Undelivered, &["crash"]);
}

#[test]
#[ignore = "long tier"]
fn a_pruned_parent_is_found() {
    let runs = mesh(4, Load::Broadcast, &[]);
    find(Bug::PrunesParent, &runs, ViolationKind::Tree, &[]);
}

#[test]
#[ignore = "long tier"]
fn an_acknowledgement_before_the_delivery_is_found() {
    let runs = mesh(3, Load::Processes, &[HalfStep]);
    let plant = |world: &mut World| world.plant(DriverError::LateInbox);
    find_in_driver("LateInbox", plant, runs, ViolationKind::Acknowledgement, &["half a step"]);
}

#[test]
fn a_mailbox_that_never_resumes_its_senders_is_found() {
    let runs = mesh(3, Load::None, &[FaultClass::Receiver]);
    find(Bug::NeverResumes, &runs, ViolationKind::Undelivered, &[]);
}

#[test]
fn deduplication_by_payload_is_found() {
    let runs = mesh(3, Load::Processes, &[]);
    find(Bug::ComparesContents, &runs, ViolationKind::Acknowledgement, &[]);
}

#[test]
#[ignore = "long tier"]
fn a_receiver_that_ignores_incarnations_is_found() {
    let runs = mesh(3, Load::Processes, &[Crash]);
    find(Bug::IgnoresIncarnations, &runs, ViolationKind::Acknowledgement, &["crash", "crash"]);
}

#[test]
#[ignore = "long tier"]
fn a_forgotten_causal_past_is_found() {
    let runs = mesh(3, Load::Processes, &[Clog]);
    find(Bug::ForgetsCausalPast, &runs, ViolationKind::Causality, &["clog"]);
}

#[test]
#[ignore = "long tier"]
fn an_ordering_key_that_moves_to_another_lane_is_found() {
    let runs = mesh(3, Load::Traffic, &[Cut, Refuse]);
    find(Bug::KeyAmongOpenLanes, &runs, ViolationKind::Order, &["cut lane"]);
}

#[test]
#[ignore = "long tier"]
fn a_fallback_to_the_default_channel_is_found() {
    let runs = mesh(3, Load::Traffic, &[Cut, Refuse]);
    find(Bug::FallsBackToDefault, &runs, ViolationKind::Misdelivered, &["cut lane"]);
}

#[test]
fn a_dead_connection_that_is_pinged_forever_is_found() {
    let runs = mesh(3, Load::Traffic, &[Cut]);
    find(Bug::PingsForever, &runs, ViolationKind::Connections, &["cut"]);
}

#[test]
#[ignore = "long tier"]
fn monitors_that_are_forgotten_early_are_found() {
    let runs = Scenario { seed: 34, ..mesh(3, Load::Processes, &[Cut]) };
    find(Bug::ForgetsMonitorEarly, &runs, ViolationKind::Untold, &["cut", "cut lane"]);
}

#[test]
#[ignore = "long tier"]
fn a_late_reply_that_completes_another_call_is_found() {
    let runs = Scenario { seed: 37, ..mesh(3, Load::Processes, &[]) };
    find(Bug::LateAnswerEndsNextCall, &runs, ViolationKind::Call, &[]);
}

#[test]
#[ignore = "long tier"]
fn a_missing_dial_backoff_is_found() {
    let runs = mesh(3, Load::Traffic, &[Crash]);
    find(Bug::NoBackOff, &runs, ViolationKind::Impatient, &["crash"]);
}

#[test]
fn a_send_queue_without_a_bound_is_found() {
    let runs = mesh(3, Load::Traffic, &[LongMessage]);
    find(Bug::IgnoresFullQueue, &runs, ViolationKind::Flooded, &["long message"]);
}

/// Timers and crashed actors may overfill a queue, which must not hide a flood of other messages.
#[test]
#[ignore = "long tier"]
fn a_send_queue_without_a_bound_is_found_among_processes() {
    let runs = mesh(3, Load::Processes, &[LongMessage]);
    find(Bug::IgnoresFullQueue, &runs, ViolationKind::Flooded, &["long message"]);
}

#[test]
#[ignore = "long tier"]
fn a_timer_that_outlives_its_connection_is_found() {
    let runs = mesh(3, Load::Churn, &[]);
    find(Bug::KeepsTimers, &runs, ViolationKind::Leak, &[]);
}

#[test]
#[ignore = "long tier"]
fn a_driver_that_uses_the_wall_clock_is_found() {
    let runs = mesh(5, Load::Churn, &[TurnedClock]);
    let plant = |world: &mut World| world.plant(DriverError::WallClock);
    find_in_driver("WallClock", plant, runs, ViolationKind::Leak, &["turned clock"]);
}

#[test]
#[ignore = "long tier"]
fn an_order_that_depends_on_a_hash_table_is_found() {
    let runs = mesh(5, Load::Churn, &[]);
    find(Bug::HashOrder, &runs, ViolationKind::Nondeterminism, &[]);
}
