//! What a failing sweep says before its report is ready, and the limit of its shrinking.

use std::env;
use std::process::{self, Command};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use partisan_proto::Instant;
use partisan_sim::check::{Violation, ViolationKind};
use partisan_sim::run::workload::Load;
use partisan_sim::services::{Simulation, Sweep};
use partisan_sim::{Scenario, run};

use crate::support::{MINUTE, Outcome, SECOND, cluster};

/// Tells a test that it runs in a child process, whose standard error its parent reads.
const IS_CHILD: &str = "IS_THE_SWEEP";

/// Fails after a minute of faults, none of which it needs.
async fn fails(simulation: Simulation) -> Outcome {
    let _cluster = cluster(&simulation, 2).await?;
    simulation.trouble(MINUTE, &Simulation::FAULTS).await;
    Err("an order is \x1b[1mlost".into())
}

/// Runs `sweep` in a child process whose harness captures its output. Returns its standard error.
fn stderr_of(sweep: impl FnOnce()) -> String {
    if env::var_os(IS_CHILD).is_some() {
        sweep();
        process::exit(0);
    }
    let test = std::thread::current().name().unwrap().to_owned();
    let mut command = Command::new(env::current_exe().unwrap());
    command.args(["--exact", &test]).env(IS_CHILD, "1");
    let output = command.env_remove("RUST_TEST_NOCAPTURE").output().unwrap();
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stderr).unwrap()
}

#[test]
fn a_failure_is_announced_before_its_seed_runs_again() {
    let runs = AtomicU64::new(0);
    let exits_in_its_second_run = |simulation| match runs.fetch_add(1, Relaxed) {
        0 => fails(simulation),
        _ => process::exit(0),
    };
    let said = stderr_of(|| Sweep::new(3..4).run(exits_in_its_second_run));

    let (failure, again) = said.split_once('\n').unwrap();
    assert!(failure.starts_with("seed 3 fails after "), "{said}");
    assert!(failure.ends_with(": an order is \\u{1b}[1mlost"), "{said}");
    assert!(again.contains("PARTISAN_SIM_SEED=3 cargo test simulator::progress::a_"), "{said}");
}

#[test]
fn a_pipe_gets_the_failure_once_and_no_progress() {
    let sweep = || _ = std::panic::catch_unwind(|| Sweep::new(3..4).run(fails));
    let said = stderr_of(sweep);
    assert_eq!(said.lines().count(), 2, "{said}");
    assert!(!said.contains("shrinking"), "{said}");
}

#[test]
fn first_failure_is_quiet() {
    assert_eq!(stderr_of(|| assert!(Sweep::new(3..4).first_failure(fails).is_some())), "");
}

#[test]
fn shrinking_can_be_skipped() {
    let faults = |sweep: Sweep| sweep.once().first_failure(fails).unwrap().faults.len();
    assert_eq!(faults(Sweep::new(3..4).max_shrink_runs(1)), 0);
    assert!(faults(Sweep::new(3..4).max_shrink_runs(0)) > 0);
}

#[test]
fn a_sweep_of_the_protocol_simulator_announces_its_first_failure_before_it_ends() {
    let scenario = Scenario { nodes: 2, span: SECOND, load: Load::None, ..Scenario::default() };
    let exits_at_the_third_seed = |seed| {
        if seed == 2 {
            process::exit(0);
        }
        let mut report = Scenario { seed, ..scenario.clone() }.run();
        let kind = ViolationKind::Views;
        let at = Instant::ZERO;
        report.violations.push(Violation { kind, at, node: None, explanation: "wrong".into() });
        report
    };
    let said = stderr_of(|| _ = run::sweep(0..3, 1, exits_at_the_third_seed));
    assert_eq!(said, format!("seed 0 fails: Views at {}: wrong\n", Instant::ZERO));
}
