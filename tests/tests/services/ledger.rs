//! Named guarantees, and a sweep that reports their violations.
//!
//! A large workload does not stop at a violation, because [`Sweep`] would skip the later seeds and
//! replay the failed one for minutes. It records each check in a [`Ledger`] instead, so one sweep
//! counts the violations of all guarantees. It also counts the uses of each *allowance*, a case that
//! a checker excuses, so that an excuse which hides most of a check does not go unnoticed.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use partisan_sim::services::{Simulation, Sweep};
use partisan_sim::tier;
use tokio::time::Instant;

use crate::plans::PLAN_VARIABLE;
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
    allowances: BTreeMap<&'static str, usize>,
}

/// The results for one guarantee in a run.
#[derive(Debug, Default)]
struct Tally {
    checks: u64,
    violations: Vec<(Duration, String)>,
}

/// The results of one or more sweeps.
#[derive(Default)]
pub(crate) struct Summary {
    /// The guarantees that were checked at least once.
    pub(crate) checked: BTreeSet<&'static str>,
    /// The violated guarantees, each with its seeds and the command that repeats the first.
    violated: Vec<String>,
}

/// The results of all runs of a sweep.
#[derive(Default)]
struct Totals {
    guarantees: BTreeMap<&'static str, Total>,
    allowances: BTreeMap<&'static str, usize>,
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

    /// Counts the cases that a checker has just excused. Zero lists the allowance as unused.
    pub(crate) fn allow(&self, allowance: &'static str, uses: usize) {
        *self.entries().allowances.entry(allowance).or_default() += uses;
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

impl Summary {
    /// Runs each seed once, with its own ledger, and prints the results for each guarantee and
    /// allowance. `plan` is the name of the plan that the seeds run, if there is one.
    pub(crate) fn sweep(
        &mut self,
        plan: Option<&str>,
        seeds: Sweep,
        workload: impl AsyncFn(Simulation, Ledger) -> Outcome + Sync,
    ) {
        let variable = plan.map(|name| format!("{PLAN_VARIABLE}='{name}' ")).unwrap_or_default();
        let again = |seed| format!("again: {variable}{}", tier::command_to_repeat(seed));
        let totals = Mutex::new(Totals::default());
        let run = async |simulation: Simulation| -> Outcome {
            let seed = simulation.seed();
            let ledger = Ledger::new();
            workload(simulation, ledger.clone()).await?;
            totals.lock().unwrap().add(seed, &ledger.entries());
            Ok(())
        };
        // The command that `Sweep::run` prints would not select the plan.
        if plan.is_none() {
            seeds.once().run(run);
        } else if let Some(failure) = seeds.once().first_failure(run) {
            panic!("{failure}{}", again(failure.seed));
        }

        let totals = totals.into_inner().unwrap();
        totals.print();
        for (guarantee, Total { failed_seeds, .. }) in totals.guarantees {
            self.checked.insert(guarantee);
            if let Some(first) = failed_seeds.keys().next() {
                let seeds = failed_seeds.keys();
                let again = again(*first);
                self.violated.push(format!("{guarantee}, with the seeds {seeds:?}\n{again}"));
            }
        }
    }

    pub(crate) fn assert_no_violation(&self) {
        assert!(self.violated.is_empty(), "violated guarantees:\n{}", self.violated.join("\n"));
    }
}

impl Totals {
    fn add(&mut self, seed: u64, entries: &Entries) {
        for (guarantee, tally) in &entries.guarantees {
            let total = self.guarantees.entry(guarantee).or_default();
            total.checks += tally.checks;
            if !tally.violations.is_empty() {
                total.failed_seeds.insert(seed, entries.describe(tally));
            }
        }
        for (allowance, uses) in &entries.allowances {
            *self.allowances.entry(allowance).or_default() += uses;
        }
    }

    fn print(&self) {
        if !self.guarantees.is_empty() {
            println!("  checks failed seeds");
        }
        for (guarantee, Total { checks, failed_seeds }) in &self.guarantees {
            println!("{checks:>8} {:>6}       {guarantee}", failed_seeds.len());
            for (seed, lines) in failed_seeds.iter().take(MAX_DESCRIBED_SEEDS) {
                lines.iter().for_each(|line| println!("{:>22}seed {seed}: {line}", ""));
            }
        }
        for (allowance, uses) in &self.allowances {
            println!("{uses:>8} {:<12} {allowance}", "excused");
        }
    }
}

/// Runs each seed once, with its own ledger. Prints the results for each guarantee, and panics if
/// any was violated, or if none was checked.
pub(crate) fn sweep(seeds: Sweep, workload: impl AsyncFn(Simulation, Ledger) -> Outcome + Sync) {
    let mut summary = Summary::default();
    summary.sweep(None, seeds, workload);
    summary.assert_no_violation();
    assert!(!summary.checked.is_empty(), "the sweep has checked no guarantee");
}

#[test]
#[should_panic(expected = "the sweep has checked no guarantee")]
fn a_sweep_without_any_check_fails() {
    sweep(Sweep::new(0..1), async |_, ledger| {
        ledger.allow("everything", 1);
        Ok(())
    });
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
