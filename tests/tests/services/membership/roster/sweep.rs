//! The sweep of the roster: random operations and faults, after which all rosters must agree.
//!
//! The tables list the named plans with their tiers. The long and nightly tiers add random seeds,
//! which decide the manager, the size, the latency and which nodes have the roster.
//!
//! ```sh
//! PARTISAN_SIM_SEEDS=0..1000 \
//!   cargo test --profile sim -p partisan-tests --test services -- --include-ignored --nocapture roster::sweep
//! ```

use std::time::Duration;

use futures_util::future::join_all;
use partisan_sim::draw::{Label, Stream};
use partisan_sim::services::Simulation;
use partisan_sim::tier;

use super::deployment::Deployment;
use crate::ledger::Ledger;
use crate::plans::Tier::{Long, Nightly, Quick};
use crate::plans::{Named, Workload};
use crate::support::managers::{MANAGERS, Manager, SERVERS};
use crate::support::{HOUR, MINUTE, Outcome, SECOND, id, ms, pass};

/// An overlay can take minutes to merge after a network partition.
const MAX_SETTLE_TIME: Duration = MINUTE.saturating_mul(5);

const PLANS_WITHOUT_FAULTS: &[Named<Plan>] = &[
    Named::new("up to 6 nodes, 4 steps", Quick, &[0, 1], |seed| Plan::without_faults(seed).small()),
    Named::new("star, 12 nodes, a server without the roster", Long, &[300], |seed| {
        Plan::without_faults(seed).star_with_plain_server()
    }),
    Named::new("HyParView, 40 nodes, 40 ms", Nightly, &[301], |seed| {
        Plan::without_faults(seed).large(Manager::HyParView, 40)
    }),
];

/// The plans that are named after a rule have the seeds that have once violated it.
const PLANS_WITH_FAULTS: &[Named<Plan>] = &[
    Named::new("up to 6 nodes, 4 steps", Quick, SMALL_SEEDS, |seed| {
        Plan::with_faults(seed).small()
    }),
    Named::new("star, 12 nodes, a server without the roster", Long, &[300], |seed| {
        Plan::with_faults(seed).star_with_plain_server()
    }),
    Named::new("SCAMP, 60 nodes, 40 ms", Nightly, &[301], |seed| {
        Plan::with_faults(seed).large(Manager::Scamp, 60)
    }),
    Named::new("a node without the roster delays no other", Long, &[4081, 4106], Plan::with_faults),
    Named::new("HyParView soon merges a second time", Long, &[7066, 7136], Plan::with_faults),
    Named::new("a node that wakes revives no dead neighbor", Long, &[7001], Plan::with_faults),
    Named::new(
        "clients soon notice a second partition",
        Long,
        &[10033, 10043, 11038],
        Plan::with_faults,
    ),
    Named::new("two isolated nodes soon drop all others", Long, &[13779], Plan::with_faults),
    Named::new("partitions in quick succession", Nightly, SUCCESSION_SEEDS, Plan::with_faults),
];
const SMALL_SEEDS: &[u64] = &[0, 1, 4081, 4106, 7001, 7066, 7136, 10033, 10043, 11038, 13779];
/// In these runs, a partition heals just before a verdict or another partition.
const SUCCESSION_SEEDS: &[u64] = &[
    1066, 2001, 2008, 2043, 2073, 2098, 3088, 13186, 13207, 13291, 15407, 16297, 16356, 17451,
    18011, 13211, 19051, 19211,
];

/// The last one applies only without faults.
const GUARANTEES: [&str; 5] = [
    "each roster and its events lead to the live nodes",
    "no node fails a healthy one",
    "no node lists one that is gone",
    "the rosters agree after the start",
    "nobody fails without a fault",
];

struct Plan {
    manager: Manager,
    size: usize,
    latency: Duration,
    /// The machine that has the roster off.
    without_roster: Option<usize>,
    /// The number of operations and faults.
    steps: usize,
    has_faults: bool,
    /// The source of the run's further choices.
    random: Stream,
    seed: u64,
}

impl Plan {
    fn without_faults(seed: u64) -> Self {
        let has_faults = false;
        Self::draw(seed, has_faults, None)
    }

    fn with_faults(seed: u64) -> Self {
        let has_faults = true;
        Self::draw(seed, has_faults, None)
    }

    /// `spread` is the number of possible sizes, from five nodes up.
    fn draw(seed: u64, has_faults: bool, spread: Option<usize>) -> Self {
        let mut random = Stream::new(seed, Label::Bootstrap, 0);
        let drawn_spread = if has_faults && random.one_in(5) { 56 } else { 10 };
        let size = 5 + random.below(spread.unwrap_or(drawn_spread));
        Self {
            manager: MANAGERS[seed as usize % MANAGERS.len()],
            size,
            latency: ms([1, 1, 40][random.below(3)]),
            without_roster: random.one_in(3).then(|| random.below(size)),
            steps: 12,
            has_faults,
            random,
            seed,
        }
    }

    fn small(self) -> Self {
        Self { steps: 4, ..Self::draw(self.seed, self.has_faults, Some(2)) }
    }

    fn large(self, manager: Manager, size: usize) -> Self {
        Self { manager, size, latency: ms(40), without_roster: None, ..self }
    }

    fn star_with_plain_server(self) -> Self {
        Self { manager: Manager::Star, size: 12, without_roster: Some(0), ..self }
    }
}

#[test]
fn after_ordinary_operations_all_rosters_agree_and_nobody_has_failed() {
    sweep(PLANS_WITHOUT_FAULTS, &GUARANTEES, Plan::without_faults);
}

#[test]
#[ignore = "long tier"]
fn after_faults_all_rosters_agree() {
    let [guarantees @ .., _] = &GUARANTEES;
    sweep(PLANS_WITH_FAULTS, guarantees, Plan::with_faults);
}

fn sweep(plans: &'static [Named<Plan>], guarantees: &'static [&str], draw: fn(u64) -> Plan) {
    let random_seeds = 0..tier::pick_with_nightly(0, 15, 300);
    Workload { plans, guarantees, random_seeds, draw, deadline: HOUR }.run(play);
}

async fn play(simulation: Simulation, ledger: Ledger, plan: Plan) -> Outcome {
    let Plan { manager, size, latency, without_roster, has_faults, .. } = plan;
    ledger.note(format!(
        "{size} nodes, {manager:?}, {latency:?}, without a roster: {without_roster:?}"
    ));

    _ = simulation.network().clone().latency(latency, latency * 5 / 4);
    let has_roster = move |number| Some(number) != without_roster;
    let nodes = Deployment::start(&simulation, manager, size, has_roster).await;
    ledger.check_ok("the rosters agree after the start", nodes.settle(MINUTE).await.map(drop));
    tokio::select! {
        biased;
        () = nodes.watch(&ledger) => {}
        () = act_and_settle(&simulation, &nodes, &ledger, plan) => {}
    }

    if !has_faults {
        let mut failed = nodes.take_departures();
        failed.retain(|(_, _, how)| *how == "failed");
        ledger.check("nobody fails without a fault", failed.is_empty(), || format!("{failed:?}"));
    }
    Ok(())
}

async fn act_and_settle(simulation: &Simulation, nodes: &Deployment, ledger: &Ledger, plan: Plan) {
    let Plan { steps, has_faults, mut random, .. } = plan;
    for _ in 0..steps {
        act(simulation, nodes, ledger, &mut random, has_faults).await;
        pass(ms([0, 300, 3_000, 12_000, 35_000][random.below(4 + usize::from(has_faults))])).await;
    }

    let settled = nodes.settle(if has_faults { MAX_SETTLE_TIME } else { MINUTE }).await;
    ledger.check_ok("each roster and its events lead to the live nodes", settled.map(drop));
    pass(15 * SECOND).await;
}

/// Performs one operation or fault. The servers always come back, because they are the contacts.
async fn act(
    simulation: &Simulation,
    nodes: &Deployment,
    ledger: &Ledger,
    random: &mut Stream,
    has_faults: bool,
) {
    let live = nodes.live();
    let number = live[random.below(live.len())];
    let may_go = number >= SERVERS && live.len() > SERVERS + 2;
    let note = |what| ledger.note(format!("{what}: {number}"));

    match random.below(if has_faults { 12 } else { 6 }) {
        0 => {
            note("a node is added");
            nodes.add().await;
            _ = nodes.node(nodes.len() - 1).wait_until(MINUTE, |view| view.members.len() > 1).await;
        }
        1 => {
            note("graceful restart");
            simulation.restart_in_order(id(number)).await;
        }
        2 if may_go => {
            note("graceful shutdown");
            simulation.stop(id(number)).await;
        }
        3 if may_go && nodes.manager().can_leave() => {
            note("leave");
            nodes.leave(number).await;
        }
        6 => {
            note("crash");
            [Simulation::crash, Simulation::kill][random.below(2)](simulation, id(number));
            if !may_go || random.one_in(2) {
                pass(SECOND * random.below(15) as u32).await;
                simulation.restart(id(number));
                pass(SECOND).await;
            }
        }
        7 => {
            note("pause");
            nodes.pause(number, SECOND * random.below(30) as u32).await;
        }
        8 | 9 => {
            let share = [2, 5][random.below(2)];
            let side = Vec::from_iter(live.into_iter().filter(|_| random.one_in(share)));
            ledger.note(format!("partition of {side:?}, and new tags: {number}"));
            nodes.change_tags(number);
            nodes.partition(&side, SECOND * random.below(50) as u32).await;
        }
        10 => {
            note("outage");
            nodes.partition(&[number], SECOND * (7 + random.below(8) as u32)).await;
        }
        11 if may_go => {
            let lost =
                Vec::from_iter(live.into_iter().skip(SERVERS + 2).filter(|_| random.one_in(2)));
            ledger.note(format!("mass loss: {lost:?}"));
            match random.below(3) {
                0 => lost.iter().for_each(|it| simulation.crash(id(*it))),
                1 => lost.iter().for_each(|it| simulation.kill(id(*it))),
                _ => _ = join_all(lost.iter().map(|it| simulation.stop(id(*it)))).await,
            }
        }
        _ => {
            note("new tags");
            nodes.change_tags(number);
        }
    }
}
