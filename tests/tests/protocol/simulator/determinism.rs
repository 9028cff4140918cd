//! A seed determines the whole run.

use partisan_proto::Duration;
use partisan_sim::run::fault::FaultClass;
use partisan_sim::run::workload::Load;
use partisan_sim::{Scenario, Wire, tier};

fn scenario(seed: u64) -> Scenario {
    Scenario {
        seed,
        nodes: 4,
        span: Duration::from_secs(20),
        faults: FaultClass::ALL.to_vec(),
        load: Load::Churn,
        bootstrap: None,
        ..Scenario::default()
    }
}

#[test]
#[ignore = "long tier"]
fn equal_seeds_give_equal_runs_and_different_seeds_different_ones() {
    let hashes: Vec<_> = tier::seeds(0..5).map(|seed| scenario(seed).run().hash).collect();
    let again: Vec<_> = tier::seeds(0..5).map(|seed| scenario(seed).run().hash).collect();
    assert_eq!(hashes, again);
    assert!(hashes.windows(2).all(|pair| pair[0] != pair[1]));
}

#[test]
fn leaving_out_a_fault_class_does_not_change_the_rest_of_the_plan() {
    let whole = scenario(3).plan();
    let part = Scenario { faults: vec![FaultClass::Crash], ..scenario(3) }.plan();
    assert_eq!(whole.work, part.work);
    assert!(part.faults.iter().all(|fault| whole.faults.contains(fault)));
}

/// Faults that slow or stall a link are left out, because there a frame's exact length matters.
#[test]
#[ignore = "long tier"]
fn encoding_frames_does_not_change_a_run() {
    let size_independent =
        [FaultClass::Crash, FaultClass::Pause, FaultClass::Partition, FaultClass::Cut];
    for seed in tier::seeds(0..5) {
        let run = |wire| {
            let report =
                Scenario { faults: size_independent.to_vec(), wire, ..scenario(seed) }.run();
            (report.hash, report.events, report.frames)
        };
        assert_eq!(run(Wire::Encoded), run(Wire::Typed));
    }
}
