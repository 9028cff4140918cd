//! Named guarantees, and a sweep that reports their violations.
//!
//! A large workload does not stop at a violation, because [`Sweep`] would skip the later seeds and
//! replay the failed one for minutes. It records each check in a [`Ledger`] instead, so one sweep
//! counts the violations of all guarantees.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use partisan_sim::services::{Simulation, Sweep};
use tokio::time::Instant;

use crate::support::Outcome;

/// For how many seeds the summary describes the violations of one guarantee.
const MAX_DESCRIBED_SEEDS: usize = 3;

/// The checks of one run. Clones share them. Times count from the start of the run.
#[derive(Clone, Debug)]
pub(crate) struct Ledger {
    began: Instant,
    entries: Arc<Mutex<Entries>>,
}

#[derive(Debug, Default)]
struct Entries {
    /// What the workload did, in chronological order.
    events: Vec<(Duration, String)>,
    guarantees: BTreeMap<&'static str, Tally>,
}

/// The results for one guarantee in a run.
#[derive(Debug, Default)]
struct Tally {
    checks: u64,
    violations: Vec<(Duration, String)>,
}

/// The results for one guarantee in a sweep.
#[derive(Default)]
struct Total {
    checks: u64,
    /// The description of the violations of each seed that has any.
    failed_seeds: BTreeMap<u64, Vec<String>>,
}

impl Ledger {
    pub(crate) fn new() -> Self {
        let ledger = Self { began: Instant::now(), entries: Arc::default() };
        ledger.note("the run begins");
        ledger
    }

    pub(crate) fn now(&self) -> Duration {
        self.began.elapsed()
    }

    /// Records an event as the context of the violations that follow it.
    pub(crate) fn note(&self, event: impl Into<String>) {
        self.entries().events.push((self.now(), event.into()));
    }

    /// Checks a guarantee. `violation` describes what happened instead.
    pub(crate) fn check(
        &self,
        guarantee: &'static str,
        holds: bool,
        violation: impl FnOnce() -> String,
    ) {
        self.check_at(self.now(), guarantee, holds, violation);
    }

    /// Checks a guarantee about something that happened at an earlier time.
    pub(crate) fn check_at(
        &self,
        at: Duration,
        guarantee: &'static str,
        holds: bool,
        violation: impl FnOnce() -> String,
    ) {
        let violation = (!holds).then(|| (at, violation()));
        let mut entries = self.entries();
        let tally = entries.guarantees.entry(guarantee).or_default();
        tally.checks += 1;
        tally.violations.extend(violation);
    }

    /// Checks the guarantee that an operation succeeds.
    pub(crate) fn check_ok(&self, guarantee: &'static str, outcome: Result<(), String>) {
        self.check(guarantee, outcome.is_ok(), || outcome.err().unwrap_or_default());
    }

    /// Fails with the first violation of a guarantee, if there is one.
    pub(crate) fn verdict(&self) -> Outcome {
        let entries = self.entries();
        let first = entries.guarantees.iter().find_map(|(guarantee, tally)| {
            Some(format!("{guarantee}: {}", entries.describe(tally).first()?))
        });
        first.map_or(Ok(()), |violation| Err(violation.into()))
    }

    fn entries(&self) -> MutexGuard<'_, Entries> {
        self.entries.lock().unwrap()
    }
}

impl Entries {
    /// Groups the violations by the preceding event. Returns one line per group, with its size and
    /// its first violation.
    fn describe(&self, tally: &Tally) -> Vec<String> {
        let event_before = |at| self.events.iter().rfind(|(began, _)| *began <= at).unwrap();
        let mut violations: Vec<_> = tally.violations.iter().collect();
        violations.sort_by_key(|(at, _)| *at);
        let mut lines = Vec::new();
        for series in violations.chunk_by(|a, b| event_before(a.0) == event_before(b.0)) {
            let count = series.len();
            let (first, detail) = series[0];
            let (last, _) = series[count - 1];
            let (began, event) = event_before(*first);
            lines.push(format!(
                "{count} after \"{event}\" ({began:.3?}), until {last:.1?}; first at {first:.3?}: {detail}"
            ));
        }
        lines
    }
}

/// Runs each seed once, with its own ledger. Prints the results for each guarantee, and panics if
/// any was violated.
pub(crate) fn sweep(seeds: Sweep, workload: impl AsyncFn(Simulation, Ledger) -> Outcome + Sync) {
    let totals = Mutex::new(BTreeMap::<&str, Total>::new());
    seeds.once().run(async |simulation: Simulation| -> Outcome {
        let seed = simulation.seed();
        let ledger = Ledger::new();
        workload(simulation, ledger.clone()).await?;

        let entries = ledger.entries();
        let mut totals = totals.lock().unwrap();
        for (guarantee, tally) in &entries.guarantees {
            let total = totals.entry(guarantee).or_default();
            total.checks += tally.checks;
            if !tally.violations.is_empty() {
                total.failed_seeds.insert(seed, entries.describe(tally));
            }
        }
        Ok(())
    });

    let mut broken = Vec::new();
    println!("  checks failed seeds");
    for (guarantee, Total { checks, failed_seeds }) in totals.into_inner().unwrap() {
        println!("{checks:>8} {:>6}       {guarantee}", failed_seeds.len());
        for (seed, lines) in failed_seeds.iter().take(MAX_DESCRIBED_SEEDS) {
            lines.iter().for_each(|line| println!("{:>22}seed {seed}: {line}", ""));
        }
        if let Some(first) = failed_seeds.keys().next() {
            let again = partisan_sim::tier::command_to_repeat(*first);
            broken.push(format!(
                "{guarantee}, with the seeds {:?}\nagain: {again}",
                failed_seeds.keys()
            ));
        }
    }
    assert!(broken.is_empty(), "violated guarantees:\n{}", broken.join("\n"));
}

#[test]
#[should_panic(expected = "violated guarantees:\nseeds are even, with the seeds [1, 3]")]
fn a_sweep_fails_with_all_seeds_that_violate_a_guarantee() {
    sweep(Sweep::new(0..4), async |simulation, ledger| {
        ledger.check("always holds", true, String::new);
        ledger.check("seeds are even", simulation.seed().is_multiple_of(2), || "odd".into());
        Ok(())
    });
}
