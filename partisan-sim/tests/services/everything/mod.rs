//! One workload on real nodes that uses everything at once, and checks the promises of the manual.
//!
//! A run passes through a rolling upgrade or other changes, load, a rush, all faults together and
//! recovery. Each promise is a named check, so one sweep counts the violations of all.
//! `../main.rs` lists the variables of the environment that select seeds and sizes.

mod changes;
mod keys;
mod leases;
mod ledger;
mod member;
mod messages;
mod names;
mod plan;
mod rushes;
mod scenes;
mod servers;
mod streams;

use std::collections::BTreeMap;
use std::error::Error;
use std::fmt::Debug;
use std::ops::Range;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::OptionFuture;
use partisan_sim::draw::{Label, Stream};
use partisan_sim::services::{ServiceFault, Simulation, Sweep};
use partisan_sim::tier;
use partisan_tokio::{Node, View};
use tokio::time::Instant;

use self::changes::Operator;
use self::ledger::{Ledger, Phase, Tally};
use self::plan::{EXPIRY, Overlay, Plan};
use crate::{MINUTE, pass, range};

type Outcome<T = ()> = Result<T, Box<dyn Error + Send + Sync>>;

const SECOND: Duration = Duration::from_secs(1);

/// Checks that an operation did not give up at a full queue before its deadline.
fn check_waited(
    ledger: &Ledger,
    promise: &'static str,
    error: Option<&impl Debug>,
    deadline: Instant,
) {
    let error = format!("{error:?}");
    ledger.check(promise, !error.contains("QueueFull") || Instant::now() >= deadline, || {
        error.clone()
    });
}

/// Runs the workload. Returns how each promise fared.
async fn run(simulation: Simulation, plan: Plan) -> BTreeMap<&'static str, Tally> {
    let ledger = Arc::new(Ledger::new(simulation.clone(), plan));
    for (number, name) in ledger.plan.names.iter().enumerate() {
        // The simulation keeps the program, and the ledger keeps the simulation.
        let ledger = Arc::downgrade(&ledger);
        let program = move |settings| member::program(ledger.upgrade().unwrap(), number, settings);
        simulation.start(name.as_str(), program);
    }
    let outcome = story(&ledger).await;
    ledger.enter(Phase::Over);
    ledger
        .check("cluster: works again after its faults", outcome.is_ok(), || format!("{outcome:?}"));
    ledger.nodes().iter().for_each(|node| member::audit(&ledger, node));
    // The requests hold the ledger.
    ledger.records().keys.rushes.clear();
    ledger.promises()
}

async fn story(ledger: &Ledger) -> Outcome {
    let (simulation, plan) = (&ledger.simulation, &ledger.plan);
    let mut random = Stream::new(simulation.seed(), Label::Story, 0);
    let mut operator = Operator::draw(ledger, Stream::new(simulation.seed(), Label::Story, 1));
    settle(ledger, plan.lease_length + 3 * SECOND).await?;
    if random.one_in(2) && !operator.restarts_all() {
        ledger.enter(Phase::Upgrade);
        match random.one_in(2) {
            true => simulation.restart_in_turn().await,
            false => upgrade_holder_last(ledger).await,
        }
        pass(3 * SECOND).await;
        settle(ledger, plan.lease_length).await?;
    }
    if random.one_in(2) {
        ledger.enter(Phase::Load);
        for _ in 0..2 {
            simulation
                .trouble_with(10 * SECOND, &[], &[ServiceFault::Bulk, ServiceFault::Receiver])
                .await;
        }
        // Keyed calls that have waited behind bulk data end.
        pass(6 * SECOND).await;
    }
    rushes::play(ledger, &mut Stream::new(simulation.seed(), Label::Story, 2)).await?;
    operator.before_faults().await?;
    ledger.begin_faults();
    let faults = simulation.trouble_with(30 * SECOND, &Simulation::FAULTS, ServiceFault::ALL);
    tokio::join!(faults, isolate_holder(ledger, &mut random), operator.during_faults());
    operator.after_faults().await?;
    // Causal messages wait for expired ones for twice their expiry.
    settle(ledger, 2 * EXPIRY + 2 * SECOND).await?;

    ledger.enter(Phase::Healed);
    let healed = Instant::now();
    tokio::join!(bursts(ledger, &mut random), pass(8 * SECOND)).0?;
    if plan.reaches_all() {
        leases::check_in_use(ledger, healed);
    }
    ledger.enter(Phase::Over);
    pass(EXPIRY + SECOND).await;
    names::check_agreement(ledger).await?;
    messages::check_arrivals(ledger);
    servers::check_casts(ledger);

    let (node, peers) = neighborhood(ledger, &mut random)?;
    let has_limit = !plan.scene.is_rush_of_calls();
    if let ([greedy, modest, ..], true) = (&peers[..], has_limit && random.one_in(2)) {
        scenes::greedy_peer(ledger, &node, greedy, modest).await;
    }
    scenes::farewell(ledger, &node, &peers[0]).await
}

/// Waits until the cluster is connected, and then for this time.
async fn settle(ledger: &Ledger, span: Duration) -> Outcome {
    ledger.enter(Phase::Unsettled);
    pass(SECOND).await;
    let (plan, nodes) = (&ledger.plan, ledger.nodes());
    if nodes.len() < plan.names.len() {
        return Err("a node has stopped".into());
    }
    for node in nodes {
        let is_connected = |view: &View| match plan.overlay {
            Overlay::Mesh => plan.ids().all(|id| id == node.id() || view.is_fully_connected(id)),
            _ => !view.neighbors.is_empty(),
        };
        let connected = node.wait_until(3 * MINUTE, is_connected).await;
        connected.map_err(|error| format!("{} is not connected: {error}", node.name()))?;
    }
    pass(span).await;
    Ok(())
}

/// Restarts the voters in turn, and the node of a holder only when it has outlived them.
async fn upgrade_holder_last(ledger: &Ledger) {
    let (simulation, plan) = (&ledger.simulation, &ledger.plan);
    let holder = ledger.records().leases.holding_node();
    for voter in plan.ids().take(plan.voters).filter(|voter| Some(*voter) != holder) {
        simulation.restart_in_order(voter).await;
    }
    pass(2 * plan.lease_length + SECOND).await;
    let holder = ledger.records().leases.holding_node();
    if let Some(holder) = holder {
        simulation.restart_in_order(holder).await;
    }
}

/// Cuts off the node of a holder, which may be sending bulk data. Random faults seldom hit it so.
async fn isolate_holder(ledger: &Ledger, random: &mut Stream) {
    pass(random.span(Duration::ZERO, 10 * SECOND)).await;
    let holder = ledger.records().leases.holding_node();
    let Some(holder) = holder.filter(|_| random.one_in(2)) else { return };
    let (simulation, span) = (&ledger.simulation, ledger.plan.lease_length + 5 * SECOND);
    let others: Vec<_> = ledger.plan.ids().filter(|id| *id != holder).collect();
    let mut links: Vec<_> = others.iter().map(|other| (*other, holder)).collect();
    let sends_bulk = random.one_in(2);
    if sends_bulk {
        links.extend(others.iter().map(|other| (holder, *other)));
    }
    links.iter().for_each(|(from, to)| simulation.network().cut_one_way(*from, *to));
    let flood = sends_bulk.then(|| simulation.flood(holder, &others[..2], 256_000, span));
    tokio::join!(OptionFuture::from(flood), pass(span));
    links.iter().for_each(|(from, to)| simulation.network().heal_one_way(*from, *to));
}

/// Takes some features to their limits, while all other work goes on.
async fn bursts(ledger: &Ledger, random: &mut Stream) -> Outcome {
    let (node, peers) = neighborhood(ledger, random)?;
    if ledger.plan.reaches_all() {
        leases::race(ledger).await?;
    }
    match random.below(5) {
        0 => streams::pool(ledger, &node, peers[0].id()).await,
        1 => messages::crowd(ledger, &node).await,
        2 => scenes::busy_async_server(ledger, &node, &peers[0]).await?,
        _ => scenes::casts_to_itself(ledger, &node).await?,
    }
    Ok(())
}

/// Any node and its peers, of which there is at least one. Where there are only relays these are its
/// neighbors, since any other session is about to end.
fn neighborhood(ledger: &Ledger, random: &mut Stream) -> Outcome<(Node, Vec<Node>)> {
    let mut nodes = ledger.nodes();
    let node = nodes.remove(random.below(nodes.len()));
    let neighbors = node.neighbors();
    let is_neighbor = |other: &Node| neighbors.iter().any(|neighbor| neighbor.node == other.id());
    nodes.retain(|other| ledger.plan.reaches_all() || is_neighbor(other));
    // Most scenes take the first peer, which should need a session on demand.
    nodes.sort_by_key(is_neighbor);
    if nodes.is_empty() {
        Err(format!("{} is alone", node.name()).into())
    } else {
        Ok((node, nodes))
    }
}

/// Runs all seeds, and prints how each promise fared.
fn sweep(overlay: Overlay, seeds: Range<u64>, sizes: Range<u64>) {
    let (seeds, sizes) = (range("PARTISAN_SIM_SEEDS", seeds), range("PARTISAN_SIM_NODES", sizes));
    assert!(sizes.start >= 3, "PARTISAN_SIM_NODES: the workload needs three nodes");
    // For each promise: its checks, and its violations by seed.
    let table = Mutex::new(BTreeMap::<_, (u64, BTreeMap<u64, String>)>::new());
    Sweep::new(seeds.clone()).deadline(60 * MINUTE).once().run(async |simulation: Simulation| {
        let (seed, plan) = (simulation.seed(), Plan::draw(simulation.seed(), &sizes, overlay));
        for (promise, tally) in run(simulation, plan).await {
            // A single seed fails, so that it gets a report.
            if let Some(violation) = &tally.violation
                && std::env::var_os("PARTISAN_SIM_SEED").is_some()
            {
                return Err(format!("{promise}: {violation}").into());
            }
            let mut table = table.lock().unwrap();
            let (checks, violations) = table.entry(promise).or_default();
            *checks += tally.checks;
            violations.extend(tally.violation.map(|violation| (seed, violation)));
        }
        Outcome::Ok(())
    });
    let table = table.into_inner().unwrap();
    println!("seeds {seeds:?}, nodes {sizes:?}\n  checks failed seeds");
    for (promise, (checks, violations)) in &table {
        println!("{checks:>8} {:>6}       {promise}", violations.len());
        violations.iter().take(3).for_each(|(seed, text)| println!("{:>22}seed {seed} {text}", ""));
    }
    let broken: Vec<_> =
        table.iter().filter(|(_, row)| !row.1.is_empty()).map(|(name, _)| name).collect();
    assert!(broken.is_empty(), "broken promises: {broken:?}");
}

#[test]
fn the_promises_hold_in_a_mesh() {
    sweep(Overlay::Mesh, 0..tier::pick_with_nightly(1, 3, 6), tier::pick(3..5, 3..7));
}

#[test]
fn the_promises_hold_over_relays() {
    sweep(Overlay::Relays, tier::pick(0..1, 0..2), tier::pick(3..5, 3..9));
}

#[test]
fn the_promises_hold_under_hyparview() {
    sweep(Overlay::HyParView, 0..1, tier::pick(5..6, 5..9));
}

#[test]
fn the_promises_hold_under_scamp() {
    sweep(Overlay::Scamp, 0..1, tier::pick(4..5, 5..9));
}

#[test]
fn the_promises_hold_under_client_server() {
    sweep(Overlay::ClientServer, 0..1, tier::pick(5..6, 5..9));
}

#[test]
fn the_workload_repeats() {
    Sweep::new(tier::pick(2..3, 2..4)).deadline(60 * MINUTE).run(async |simulation: Simulation| {
        let plan = Plan::draw(
            simulation.seed(),
            &tier::pick(3..4, 3..7),
            [Overlay::Mesh, Overlay::HyParView][simulation.seed() as usize % 2],
        );
        run(simulation, plan).await;
        Outcome::Ok(())
    });
}
