//! Service during a gray failure: one bad link or host, for two minutes.
//!
//! Five hosts and a client run with the default settings. Each caller calls each key once a second.
//! A run prints one row: the failed calls of the healthy callers, the longest time that a key was
//! away for one of them, the calls that failed after the repair, and what the healthy nodes dialed
//! and sent. The row of a power loss is the yardstick for the others. `plan.rs` lists the rows as
//! named plans, with their tiers.
//!
//! ```sh
//! PARTISAN_SIM_PLAN=all \
//!   cargo test --profile sim -p partisan-tests --test services -- --include-ignored --nocapture gray::
//! ```
//!
//! Where a row of `docs/performance.md` covers two faults, it shows the higher figures.

mod detours;
mod plan;
mod service;

use std::ops::Range;
use std::time::Duration;

use partisan_sim::services::{LastingFault, Simulation, Sweep};
use partisan_sim::tier;
use partisan_tokio::NodeId;
use partisan_tokio::settings::Config;
use tokio::time::{Instant, sleep_until};

use self::service::{CLIENT, Call, HOSTS, Service};
use crate::ledger::{self, Ledger};
use crate::plans::Workload;
use crate::support::{MINUTE, SECOND, ms, name, partial_view, pass, range};

/// The host that has the fault. It does not vote.
const SICK: usize = 4;
/// The other end of a bad link.
const PEER: usize = 3;
/// How long a silent link takes to be detected and avoided.
const DETECTION_TIME: Duration = Duration::from_secs(15);

#[derive(Clone, Copy, Debug, PartialEq)]
enum Fault {
    PowerLoss,
    Link(LastingFault),
    Host(LastingFault),
}

/// What one run has measured.
struct Report {
    calls: Vec<Call>,
    fault: Range<Instant>,
    /// How long after the repair all links were back, if the overlay is a full mesh.
    reconnected_after: Duration,
    /// The concerns of [`PEER`] just before the repair.
    concerns: Vec<String>,
}

#[test]
#[ignore = "long tier"]
fn keys_answer_across_a_dead_link() {
    sweep(async |simulation, ledger| {
        let faults = [LastingFault::Cut, LastingFault::CutOneWay, LastingFault::Resets(ms(200))];
        for_seed(simulation, ledger, &faults, Config::default()).await;
    });
}

#[test]
#[ignore = "long tier"]
fn keys_answer_across_a_dead_link_of_a_partial_view() {
    sweep(async |simulation, ledger| {
        for_seed(simulation, ledger, &[LastingFault::Cut], partial_view(MINUTE)).await;
    });
}

#[test]
#[ignore = "long tier"]
fn a_sick_host_sheds_its_shards() {
    sweep(async |simulation, ledger| {
        let fault = Fault::Host(LastingFault::Jitter(3 * SECOND));
        let report = run(simulation, ledger, fault, Config::default()).await;
        let away = report.longest_outage();
        ledger.check("failover takes at most 21 s", away <= 21 * SECOND, || format!("{away:?}"));
        report.check_no_failure(ledger, "the shards stay away", report.fault.start + MINUTE);
    });
}

#[test]
#[ignore = "long tier"]
fn a_healed_partition_causes_no_second_outage() {
    sweep(async |simulation, ledger| {
        let report =
            run(simulation, ledger, Fault::Host(LastingFault::Cut), Config::default()).await;
        let delay = report.reconnected_after;
        ledger.check("links are back after 5 s and a dial", delay <= ms(6_500), || {
            format!("{delay:?}")
        });
        report.check_no_failure(ledger, "no call fails after the repair", report.fault.end);
    });
}

#[test]
#[ignore = "long tier"]
fn no_lasting_fault_breaks_a_guarantee_or_outlasts_its_repair() {
    let workload = Workload {
        plans: plan::PLANS,
        guarantees: &[
            "a call runs at most once, as its outcome says",
            "a key has one server",
            "calls succeed 15 s after the repair",
            "each call ends",
            "fencing tokens increase",
        ],
        random_seeds: 0..0,
        draw: plan::draw,
        deadline: 10 * MINUTE,
    };
    workload.run(async |simulation, ledger, fault| {
        let report = run(&simulation, &ledger, fault, Config::default()).await;
        let recovered = report.fault.end + DETECTION_TIME;
        report.check_no_failure(&ledger, "calls succeed 15 s after the repair", recovered);
        Ok(())
    });
}

#[test]
#[ignore = "long tier"]
fn a_restart_of_all_voters_begins_no_probation() {
    sweep(async |simulation, ledger| {
        let service = Service::start(simulation, ledger, &Config::default()).await;
        // The hosts hold shards, which they lose in the outage.
        let load_ends = Instant::now() + 30 * SECOND;
        tokio::spawn(service.clone().load(CLIENT, 50, load_ends));
        pass(5 * SECOND).await;

        let voters = [0, 1, 2].map(|number| name(number).id());
        voters.iter().for_each(|voter| simulation.kill(*voter));
        for voter in voters {
            pass(ms(700 * (simulation.seed() % 8))).await;
            simulation.restart(voter);
        }

        check_no_probation(&service, ledger, 40).await;
        service.finish();
    });
}

#[test]
#[ignore = "long tier"]
fn a_rolling_restart_of_the_voters_begins_no_probation() {
    sweep(async |simulation, ledger| {
        let service = Service::start(simulation, ledger, &Config::default()).await;
        tokio::spawn(service.clone().load(CLIENT, 50, Instant::now() + 50 * SECOND));
        pass(5 * SECOND).await;

        for voter in [0, 1, 2].map(|number| name(number).id()) {
            simulation.kill(voter);
            pass(ms(700 * (simulation.seed() % 8))).await;
            simulation.restart(voter);
            // A voter votes again after one lease length.
            check_no_probation(&service, ledger, 12).await;
        }
        check_no_probation(&service, ledger, 10).await;
        service.finish();
    });
}

async fn check_no_probation(service: &Service, ledger: &Ledger, seconds: u32) {
    for _ in 0..seconds {
        pass(SECOND).await;
        let concerns = service.node(PEER).overview().await.concerns();
        let is_calm = !concerns.iter().any(|concern| concern.contains("probation"));
        ledger.check("one outage begins no probation", is_calm, || format!("{concerns:?}"));
    }
}

#[test]
#[ignore = "long tier"]
fn a_node_that_starts_behind_a_dead_link_finds_the_detour_before_any_call() {
    sweep(async |simulation, ledger| {
        let service = Service::start(simulation, ledger, &Config::default()).await;
        let [sick, peer] = [SICK, PEER].map(|number| name(number).id());

        let restart = async {
            simulation.kill(sick);
            pass(10 * SECOND).await;
            simulation.restart(sick);
            pass(10 * SECOND).await;
            service.node(SICK).overview().await.keyed[0].detours.clone()
        };
        let peers = [peer];
        let detours = tokio::select! {
            biased;
            () = simulation.degrade(LastingFault::Cut, sick, &peers, Duration::MAX) => unreachable!(),
            detours = restart => detours,
        };

        let is_found = detours.iter().any(|detour| detour.host == peer);
        ledger.check("the detour is found", is_found, || format!("{detours:?}"));

        // The `select!` has dropped the future of the fault.
        pass(7 * SECOND).await;
        let is_repaired = service.node(SICK).is_connected(peer);
        ledger.check("a fault ends with its future", is_repaired, String::new);
    });
}

#[test]
#[ignore = "long tier"]
fn one_reset_after_a_repair_causes_no_long_backoff() {
    sweep(async |simulation, ledger| {
        let service = Service::start(simulation, ledger, &Config::default()).await;
        let [sick, peer] = [SICK, PEER].map(|number| name(number).id());

        simulation.degrade(LastingFault::Cut, sick, &[peer], MINUTE).await;
        while !service.node(SICK).is_connected(peer) {
            pass(ms(100)).await;
        }

        simulation.network().reset(sick, peer);
        pass(ms(6_500)).await;
        ledger.check("the link is back", service.node(SICK).is_connected(peer), String::new);
    });
}

#[test]
#[ignore = "long tier"]
fn a_client_that_keeps_crashing_is_not_on_probation() {
    sweep(async |simulation, ledger| {
        let service = Service::start(simulation, ledger, &Config::default()).await;

        for _ in 0..4 {
            simulation.kill(name(CLIENT).id());
            pass(SECOND).await;
            simulation.restart(name(CLIENT).id());
            pass(3 * SECOND).await;
        }

        let nodes = service.node(PEER).overview().await.keyed[0].on_probation.clone();
        ledger.check("only hosts are on probation", nodes.is_empty(), || format!("{nodes:?}"));
    });
}

fn sweep(workload: impl AsyncFn(&Simulation, &Ledger) + Sync) {
    let seeds = range("PARTISAN_SIM_SEEDS", tier::pick_with_nightly(0..1, 0..2, 0..30));
    ledger::sweep(Sweep::new(seeds), async |simulation, ledger| {
        workload(&simulation, &ledger).await;
        Ok(())
    });
}

/// Kills the link between [`SICK`] and [`PEER`] with one of the `faults`, and checks the detour.
async fn for_seed(
    simulation: &Simulation,
    ledger: &Ledger,
    faults: &[LastingFault],
    config: Config,
) {
    let fault = faults[simulation.seed() as usize % faults.len()];
    let report = run(simulation, ledger, Fault::Link(fault), config).await;

    // A link that is reset comes back now and then, and loses the calls that are in flight.
    if matches!(fault, LastingFault::Resets(_)) {
        let failed = report.failed().count();
        let is_rare = failed * 100 < report.calls.len();
        return ledger.check("resets fail under 1 % of the calls", is_rare, || failed.to_string());
    }

    report.check_no_failure(
        ledger,
        "no call fails 15 s after a link died",
        report.fault.start + DETECTION_TIME,
    );
    let is_named =
        report.concerns.iter().any(|it| it.contains(&format!("detour: to {}", name(SICK))));
    ledger.check("the overview names the detour", is_named, || format!("{:?}", report.concerns));
}

async fn run(simulation: &Simulation, ledger: &Ledger, fault: Fault, config: Config) -> Report {
    let is_full_mesh = config.manager.is_full_mesh();
    let service = Service::start(simulation, ledger, &config).await;
    pass(ms(830 * (simulation.seed() % 16))).await;
    let (callers, peers) = match fault {
        Fault::Link(_) => ([PEER, SICK], PEER..PEER + 1),
        Fault::PowerLoss | Fault::Host(_) => ([PEER, CLIENT], 0..CLIENT + 1),
    };
    let peers: Vec<NodeId> = peers.map(|number| name(number).id()).collect();
    let span = 2 * MINUTE;
    let start = Instant::now() + 2 * SECOND;
    let end = start + span;
    let load_ends = end + 20 * SECOND;
    for caller in callers {
        tokio::spawn(service.clone().load(caller, 50, load_ends));
    }
    sleep_until(start).await;

    ledger.note(format!("{fault:?}"));
    let before = costs(&service).await;
    let sick = name(SICK).id();
    let strike = async {
        match fault {
            Fault::Link(fault) | Fault::Host(fault) => {
                simulation.degrade(fault, sick, &peers, span).await
            }
            Fault::PowerLoss => {
                simulation.crash(sick);
                pass(span).await;
                simulation.restart(sick);
            }
        }
    };
    let observe = async {
        pass(span - SECOND).await;
        service.node(PEER).overview().await.with_names(name_of).concerns()
    };
    let ((), concerns) = tokio::join!(biased; strike, observe);
    let after = costs(&service).await;
    let is_back = || healthy().all(|number| service.node(number).is_connected(sick));
    while is_full_mesh && !is_back() && end.elapsed() < MINUTE {
        pass(ms(100)).await;
    }
    let reconnected_after = end.elapsed();
    sleep_until(load_ends + 7 * SECOND).await;

    let report = Report { calls: service.finish(), fault: start..end, reconnected_after, concerns };
    let late = report.failed().filter(|call| call.began >= end).count();
    println!(
        "{:<48} seed {:>3}: {:>4} failed, away {:>5.1?}, {late:>3} after the repair, back in {:>5.1?}, {:>4} dials, {:>6} frames",
        format!("{fault:?}"),
        simulation.seed(),
        report.failed().count() - late,
        report.longest_outage(),
        report.reconnected_after,
        after.dials - before.dials,
        after.frames - before.frames,
    );
    report
}

fn healthy() -> impl Iterator<Item = usize> {
    (0..=CLIENT).filter(|number| *number != SICK)
}

fn name_of(node: NodeId) -> String {
    (0..=HOSTS)
        .map(name)
        .find(|name| name.id() == node)
        .map(|it| it.to_string())
        .unwrap_or_default()
}

/// What the healthy nodes have done since they started.
#[derive(Default)]
struct Costs {
    dials: u64,
    frames: u64,
}

async fn costs(service: &Service) -> Costs {
    let mut costs = Costs::default();
    for number in healthy() {
        let node = service.node(number);
        let metrics = node.metrics_text().await;
        let series = metrics.lines().filter(|line| line.starts_with("partisan_sent_frames_total"));
        costs.frames +=
            series.filter_map(|it| it.rsplit(' ').next()?.parse::<u64>().ok()).sum::<u64>();
        costs.dials += node.counters().protocol.dialled;
    }
    costs
}

impl Report {
    fn failed(&self) -> impl Iterator<Item = &Call> {
        self.calls.iter().filter(|call| !matches!(call.end, Some((_, Ok(())))))
    }

    fn check_no_failure(&self, ledger: &Ledger, guarantee: &'static str, since: Instant) {
        let was_exercised = self.calls.iter().any(|call| call.began >= since);
        assert!(was_exercised, "the load ends too early to check that {guarantee}");

        let failed: Vec<_> = self.failed().filter(|call| call.began >= since).collect();
        ledger.check(guarantee, failed.is_empty(), || {
            let at = failed[0].began - self.fault.start;
            format!("{} calls, first {at:?} into the fault: {:?}", failed.len(), failed[0])
        });
    }

    /// The longest time from the start of a call until its caller next got an answer from that key.
    fn longest_outage(&self) -> Duration {
        let mut calls: Vec<_> = self.calls.iter().collect();
        calls.sort_by_key(|call| (call.caller, call.key));
        let series =
            calls.chunk_by(|one, other| (one.caller, one.key) == (other.caller, other.key));
        let outages = series.flat_map(|series| {
            let answered_at =
                |call: &&Call| call.end.as_ref().filter(|end| end.1.is_ok()).map(|end| end.0);
            let mut answers: Vec<_> = series.iter().filter_map(answered_at).collect();
            answers.sort_unstable();
            series.iter().map(move |call| {
                let next = answers.get(answers.partition_point(|at| *at < call.began));
                next.copied().unwrap_or_else(Instant::now) - call.began
            })
        });
        outages.max().unwrap_or_default()
    }
}
