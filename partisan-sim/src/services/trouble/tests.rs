//! Requested faults happen.

use std::future::pending;

use super::*;
use crate::services::Sweep;

const SEEDS: u64 = 40;

/// The injected faults of each seed, for machines that only wait.
fn counts(
    machines: usize,
    rounds: u32,
    span: Duration,
    (classes, service_faults): (&[FaultClass], &[ServiceFault]),
) -> Vec<ClassCounts> {
    let all = Mutex::new(Vec::new());
    Sweep::new(0..SEEDS).once().deadline(FOREVER).run(async |simulation| {
        for number in 0..machines {
            simulation.start(&format!("n@host{number}"), |_| pending::<Result<(), String>>());
        }
        for _ in 0..rounds {
            simulation.trouble_with(span, classes, service_faults).await;
        }
        all.lock().unwrap().extend(simulation.0.faults.counts());
        Ok::<_, String>(())
    });
    all.into_inner().unwrap()
}

#[test]
fn each_applicable_class_occurs_and_the_others_count_as_zero() {
    use ServiceFault::{Absence, Lasting, Suspend};
    let service_faults = [ServiceFault::ALL, &[Suspend, Absence, Lasting]].concat();
    let need_a_peer =
        ["Absence", "BlackHole", "Bulk", "Clog", "Cut", "Lasting", "Partition", "Slow"];

    for machines in [1, 2, 5] {
        for (rounds, millis) in [(1, 10), (1, 30_000), (3, 1_000)] {
            let span = Duration::from_millis(millis);
            let all = counts(machines, rounds, span, (&Simulation::FAULTS, &service_faults));
            assert_eq!(all[0].len(), Simulation::FAULTS.len() + service_faults.len());

            for class in all[0].keys() {
                let occurs = all.iter().any(|counts| counts[class] > 0);
                // The test has added no load spike.
                let applies = class != "Rush" && (machines > 1 || !need_a_peer.contains(&&**class));
                assert_eq!(occurs, applies, "{class}: {machines} machines, {rounds} x {span:?}");
            }
        }
    }
}

#[test]
fn each_seed_and_each_round_draws_its_own_classes() {
    let spared = |rounds| {
        let all = counts(3, rounds, Duration::from_secs(30), (&[FaultClass::Crash], &[]));
        all.iter().filter(|counts| counts.values().all(|count| *count == 0)).count()
    };
    assert!((10..=30).contains(&spared(1)));
    assert_eq!(spared(12), 0);
}
