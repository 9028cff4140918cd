//! The named plans of a large workload, and which of them a test runs.
//!
//! A *plan* holds the parameters of a run, such as its overlay and its size. The tier selects the
//! plans that run, but a plan and a seed give the same run in every tier. The tier can add *random
//! seeds*, each of which draws a whole plan.
//!
//! | Variables | What runs |
//! |---|---|
//! | None | The plans and the random seeds of the tier |
//! | `PARTISAN_SIM_PLAN='star, 60 nodes, 50 ms'` | That plan. An unknown name lists the plans. |
//! | `PARTISAN_SIM_PLAN=all` | Every plan |
//! | `PARTISAN_SIM_SEEDS=0..50` or `PARTISAN_SIM_SEED=7` | Those random seeds |
//! | A plan and seeds | That plan with those seeds, instead of its own |
//!
//! If every plan runs, as in the nightly tier, they must together check each guarantee that the
//! workload names.

use std::collections::BTreeSet;
use std::env;
use std::ops::Range;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use partisan_sim::services::{Simulation, Sweep};
use partisan_sim::tier;

use crate::ledger::{Ledger, Summary};
use crate::support::{MINUTE, Outcome, range};

/// The environment variable that selects a plan by its name.
pub(crate) const PLAN_VARIABLE: &str = "PARTISAN_SIM_PLAN";

/// A workload whose runs have parameters of the type `P`.
pub(crate) struct Workload<P: 'static> {
    pub(crate) plans: &'static [Named<P>],
    /// All guarantees that the runs check.
    pub(crate) guarantees: &'static [&'static str],
    /// The random seeds of the current tier.
    pub(crate) random_seeds: Range<u64>,
    /// Draws the plan of a random seed.
    pub(crate) draw: fn(u64) -> P,
    /// How much virtual time a run may take.
    pub(crate) deadline: Duration,
}

/// A row in the table of a workload's plans.
pub(crate) struct Named<P> {
    name: &'static str,
    tier: Tier,
    seeds: &'static [u64],
    /// Fixes the parameters that the name states, and draws the others from the seed.
    pub(crate) plan: fn(u64) -> P,
}

/// The first tier that runs a plan. The later tiers run it too.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Tier {
    Quick,
    Long,
    Nightly,
}

/// What the environment asks for.
struct Selection {
    tier: Tier,
    name: Option<String>,
    seeds: Option<Range<u64>>,
}

impl<P> Workload<P> {
    /// Plays the selected plans and seeds, and prints how often each guarantee was checked.
    ///
    /// # Panics
    /// If a guarantee is violated, is not in [`Workload::guarantees`], or is checked by no plan.
    pub(crate) fn run(&self, play: impl AsyncFn(Simulation, Ledger, P) -> Outcome + Sync) {
        self.run_selected(&Selection::from_environment(), play);
    }

    fn run_selected(
        &self,
        selection: &Selection,
        play: impl AsyncFn(Simulation, Ledger, P) -> Outcome + Sync,
    ) {
        let mut summary = Summary::default();
        let sweep = |summary: &mut Summary, name, seeds, plan: fn(u64) -> P| {
            let began = Instant::now();
            let seeds = Sweep::new(seeds).deadline(self.deadline);
            summary.sweep(name, seeds, async |simulation, ledger| {
                let plan = plan(simulation.seed());
                play(simulation, ledger, plan).await
            });
            println!("that took {:.1?}", began.elapsed());
        };

        let plans = self.selected_plans(selection);
        for named in &plans {
            let own_seeds = Vec::from_iter(named.seeds.iter().map(|seed| *seed..seed + 1));
            for seeds in selection.seeds.clone().map_or(own_seeds, |seeds| vec![seeds]) {
                println!("\nthe plan \"{}\" with the seeds {seeds:?}", named.name);
                sweep(&mut summary, Some(named.name), seeds, named.plan);
            }
        }
        // The random seeds do not count, because they change whenever a plan gains a parameter.
        let is_whole = plans.len() == self.plans.len() && selection.seeds.is_none();
        let is_unchecked = |it: &&&str| is_whole && !summary.checked.contains(*it);
        let unchecked = Vec::from_iter(self.guarantees.iter().filter(is_unchecked));

        let seeds = selection.seeds.clone().unwrap_or_else(|| self.random_seeds.clone());
        if selection.name.is_none() && !seeds.is_empty() {
            println!("\nthe random seeds {seeds:?}");
            sweep(&mut summary, None, seeds, self.draw);
        }

        summary.assert_no_violation();
        assert!(unchecked.is_empty(), "no plan checks these guarantees: {unchecked:?}");
        let unnamed = &summary.checked - &BTreeSet::from_iter(self.guarantees.iter().copied());
        assert!(unnamed.is_empty(), "add these guarantees to the workload's list: {unnamed:?}");
    }

    fn selected_plans(&self, selection: &Selection) -> Vec<&Named<P>> {
        let is_selected = |named: &&Named<P>| match selection.name.as_deref() {
            Some(name) => name == "all" || name == named.name,
            None => selection.seeds.is_none() && named.tier <= selection.tier,
        };
        let plans = Vec::from_iter(self.plans.iter().filter(is_selected));

        let names = Vec::from_iter(self.plans.iter().map(|named| named.name));
        let is_unknown = plans.is_empty() && selection.name.is_some();
        assert!(!is_unknown, "set {PLAN_VARIABLE} to `all`, or to one of {names:#?}");
        plans
    }
}

impl<P> Named<P> {
    pub(crate) const fn new(
        name: &'static str,
        tier: Tier,
        seeds: &'static [u64],
        plan: fn(u64) -> P,
    ) -> Self {
        Self { name, tier, seeds, plan }
    }
}

impl Selection {
    fn from_environment() -> Self {
        // `Sweep` reads this variable too, and rejects a value that is not a number.
        let seed = env::var("PARTISAN_SIM_SEED").ok().and_then(|it| it.parse::<u64>().ok());
        let seeds = Some(range("PARTISAN_SIM_SEEDS", 0..0)).filter(|seeds| !seeds.is_empty());
        Self {
            tier: tier::pick_with_nightly(Tier::Quick, Tier::Long, Tier::Nightly),
            name: env::var(PLAN_VARIABLE).ok(),
            seeds: seed.map(|seed| seed..seed + 1).or(seeds),
        }
    }
}

/// Runs a workload with two plans, in which each run checks the guarantee that its plan names.
/// Returns the plan and the seed of each run.
fn example_runs(
    guarantees: &'static [&'static str],
    tier: Tier,
    name: Option<&str>,
    seeds: Option<Range<u64>>,
) -> Vec<(&'static str, u64)> {
    const PLANS: &[Named<&str>] = &[
        Named::new("small", Tier::Quick, &[1], |_| "small"),
        Named::new("large", Tier::Nightly, &[2, 3], |_| "large"),
    ];
    let draw = |_| "small";
    let workload =
        Workload { plans: PLANS, guarantees, random_seeds: 9..10, draw, deadline: MINUTE };

    let runs = Mutex::new(Vec::new());
    let selection = Selection { tier, name: name.map(String::from), seeds };
    workload.run_selected(&selection, async |simulation, ledger, plan| {
        ledger.check(plan, true, String::new);
        runs.lock().unwrap().push((plan, simulation.seed()));
        Ok(())
    });
    runs.into_inner().unwrap()
}

#[test]
fn the_tier_and_the_variables_select_the_runs() {
    let runs = |tier, name, seeds| example_runs(&["small", "large"], tier, name, seeds);
    let all = [("small", 1), ("large", 2), ("large", 3), ("small", 9)];
    assert_eq!(runs(Tier::Nightly, None, None), all);
    assert_eq!(runs(Tier::Long, None, None), [("small", 1), ("small", 9)]);
    assert_eq!(runs(Tier::Quick, Some("all"), None), all[..3]);
    assert_eq!(runs(Tier::Quick, Some("large"), None), all[1..3]);
    assert_eq!(runs(Tier::Quick, Some("large"), Some(5..6)), [("large", 5)]);
    assert_eq!(runs(Tier::Nightly, None, Some(5..6)), [("small", 5)]);
}

#[test]
#[should_panic(expected = "no plan checks these guarantees: [\"forgotten\"]")]
fn the_nightly_tier_fails_if_a_guarantee_is_never_checked() {
    example_runs(&["small", "large", "forgotten"], Tier::Nightly, None, None);
}

#[test]
#[should_panic(expected = "add these guarantees to the workload's list: {\"small\"}")]
fn a_guarantee_that_the_workload_does_not_name_fails_it() {
    example_runs(&["large"], Tier::Quick, None, None);
}

#[test]
#[should_panic(expected = "set PARTISAN_SIM_PLAN to `all`, or to one of")]
fn an_unknown_plan_fails_instead_of_running_nothing() {
    example_runs(&["small", "large"], Tier::Quick, Some("huge"), None);
}
