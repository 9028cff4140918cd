//! A workload that uses all features at once, and checks the guarantees of the manual.
//!
//! A run passes through a rolling upgrade or other changes, bulk load, a load spike, all faults
//! together, and recovery. Each guarantee is a named check, so one sweep counts the violations of
//! all of them. `../main.rs` lists the environment variables that select seeds and sizes.

mod changes;
mod keys;
mod leases;
mod load_spikes;
mod member;
mod messages;
mod names;
mod plan;
mod run;
mod scenes;
mod servers;
mod streams;

use std::fmt::Debug;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::OptionFuture;
use partisan_sim::draw::{Label, Stream};
use partisan_sim::services::{ServiceFault, Simulation, Sweep};
use partisan_sim::tier;
use partisan_tokio::Node;
use partisan_tokio::membership::View;
use tokio::time::Instant;

use self::changes::Operator;
use self::plan::{EXPIRY, Overlay, Plan};
use self::run::{Phase, Run};
use crate::ledger::{self, Ledger};
use crate::support::{MINUTE, Outcome, SECOND, pass, range};

/// Checks that an operation did not fail with `QueueFull` before its deadline.
fn check_waited(run: &Run, guarantee: &'static str, error: Option<&impl Debug>, deadline: Instant) {
    let error = format!("{error:?}");
    run.check(guarantee, !error.contains("QueueFull") || Instant::now() >= deadline, || {
        error.clone()
    });
}

/// Runs the workload.
async fn play(simulation: Simulation, plan: Plan, ledger: Ledger) {
    let run = Arc::new(Run::new(simulation.clone(), plan, ledger));
    for (number, name) in run.plan.names.iter().enumerate() {
        // Use a weak reference to avoid a cycle: the run owns the simulation, which owns the
        // program.
        let run = Arc::downgrade(&run);
        let program = move |settings| member::program(run.upgrade().unwrap(), number, settings);
        simulation.start(name.as_str(), program);
    }

    let outcome = run_phases(&run).await;
    run.enter(Phase::Over);
    run.check("cluster: works again after its faults", outcome.is_ok(), || format!("{outcome:?}"));
    run.nodes().iter().for_each(|node| member::audit(&run, node));
    // The load generators hold references to the run, which would form a cycle.
    run.records().keys.rushes.clear();
}

async fn run_phases(run: &Run) -> Outcome {
    let simulation = &run.simulation;
    let plan = &run.plan;
    let mut random = Stream::new(simulation.seed(), Label::Story, 0);
    let mut operator = Operator::draw(run, Stream::new(simulation.seed(), Label::Story, 1));
    settle(run, plan.lease_length + 3 * SECOND).await?;
    if random.one_in(2) && !operator.restarts_all() {
        run.enter(Phase::Upgrade);
        match random.one_in(2) {
            true => simulation.restart_in_turn().await,
            false => upgrade_holder_last(run).await,
        }
        pass(3 * SECOND).await;
        settle(run, plan.lease_length).await?;
    }
    if random.one_in(2) {
        run.enter(Phase::Load);
        for _ in 0..2 {
            simulation
                .trouble_with(10 * SECOND, &[], &[ServiceFault::Bulk, ServiceFault::Receiver])
                .await;
        }
        // Let the keyed calls that were queued behind the bulk data complete.
        pass(6 * SECOND).await;
    }
    load_spikes::play(run, &mut Stream::new(simulation.seed(), Label::Story, 2)).await?;
    operator.before_faults().await?;
    run.begin_faults();
    let faults = simulation.trouble_with(30 * SECOND, &Simulation::FAULTS, ServiceFault::ALL);
    tokio::join!(faults, isolate_holder(run, &mut random), operator.during_faults());
    operator.after_faults().await?;
    // A causal message waits up to twice the expiry time for an expired predecessor.
    settle(run, 2 * EXPIRY + 2 * SECOND).await?;

    run.enter(Phase::Healed);
    let healed = Instant::now();
    tokio::join!(bursts(run, &mut random), pass(8 * SECOND)).0?;
    if plan.reaches_all() {
        leases::check_in_use(run, healed);
    }
    run.enter(Phase::Over);
    pass(EXPIRY + SECOND).await;
    names::check_agreement(run).await?;
    messages::check_arrivals(run);
    servers::check_casts(run);

    let (node, peers) = neighborhood(run, &mut random)?;
    let has_limit = !plan.scene.is_call_spike();
    if let ([greedy, modest, ..], true) = (&peers[..], has_limit && random.one_in(2)) {
        scenes::greedy_peer(run, &node, greedy, modest).await;
    }
    scenes::shut_down_with_queued_work(run, &node, &peers[0]).await
}

/// Waits until the cluster is connected, and then for another `span`.
async fn settle(run: &Run, span: Duration) -> Outcome {
    run.enter(Phase::Unsettled);
    pass(SECOND).await;
    let plan = &run.plan;
    let nodes = run.nodes();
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

/// Restarts the voters one by one, and the lease holder's node last, so that the holder must
/// survive the other restarts.
async fn upgrade_holder_last(run: &Run) {
    let simulation = &run.simulation;
    let plan = &run.plan;
    let holder = run.records().leases.holding_node();
    for voter in plan.ids().take(plan.voters).filter(|voter| Some(*voter) != holder) {
        simulation.restart_in_order(voter).await;
    }
    pass(2 * plan.lease_length + SECOND).await;
    let holder = run.records().leases.holding_node();
    if let Some(holder) = holder {
        simulation.restart_in_order(holder).await;
    }
}

/// Partitions the node of a lease holder, which may be sending bulk data. Random faults rarely
/// produce this case.
async fn isolate_holder(run: &Run, random: &mut Stream) {
    pass(random.span(Duration::ZERO, 10 * SECOND)).await;
    let holder = run.records().leases.holding_node();
    let Some(holder) = holder.filter(|_| random.one_in(2)) else { return };
    let simulation = &run.simulation;
    let span = run.plan.lease_length + 5 * SECOND;

    let others: Vec<_> = run.plan.ids().filter(|id| *id != holder).collect();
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

/// Pushes some features to their limits while the rest of the workload continues.
async fn bursts(run: &Run, random: &mut Stream) -> Outcome {
    let (node, peers) = neighborhood(run, random)?;
    if run.plan.reaches_all() {
        leases::race(run).await?;
    }
    match random.below(5) {
        0 => streams::pool(run, &node, peers[0].id()).await,
        1 => messages::crowd(run, &node).await,
        2 => scenes::busy_async_server(run, &node, &peers[0]).await?,
        _ => scenes::casts_to_itself(run, &node).await?,
    }
    Ok(())
}

/// Picks a random node, and returns it with at least one peer. Without sessions on demand the peers
/// are its neighbors, because any other session is about to close.
fn neighborhood(run: &Run, random: &mut Stream) -> Outcome<(Node, Vec<Node>)> {
    let mut nodes = run.nodes();
    let node = nodes.remove(random.below(nodes.len()));
    let neighbors = node.neighbors();
    let is_neighbor = |other: &Node| neighbors.iter().any(|neighbor| neighbor.node == other.id());
    nodes.retain(|other| run.plan.reaches_all() || is_neighbor(other));
    // Put non-neighbors first: most scenarios use the first peer, and should need a session on
    // demand.
    nodes.sort_by_key(is_neighbor);
    if nodes.is_empty() {
        Err(format!("{} is alone", node.name()).into())
    } else {
        Ok((node, nodes))
    }
}

/// Runs all seeds, and prints the results for each guarantee.
fn sweep(overlay: Overlay, seeds: Range<u64>, sizes: Range<u64>) {
    let seeds = range("PARTISAN_SIM_SEEDS", seeds);
    let sizes = range("PARTISAN_SIM_NODES", sizes);
    assert!(sizes.start >= 3, "PARTISAN_SIM_NODES: the workload needs three nodes");
    println!("seeds {seeds:?}, nodes {sizes:?}");
    ledger::sweep(Sweep::new(seeds).deadline(60 * MINUTE), async |simulation, ledger| {
        let plan = Plan::draw(simulation.seed(), &sizes, overlay);
        play(simulation, plan, ledger.clone()).await;
        // When replaying a single seed, return the failure so that the sweep prints a full report.
        if std::env::var_os("PARTISAN_SIM_SEED").is_some() { ledger.verdict() } else { Ok(()) }
    });
}

#[test]
#[ignore = "long tier"]
fn the_guarantees_hold_in_a_mesh() {
    sweep(Overlay::Mesh, 0..tier::pick_with_nightly(1, 2, 6), tier::pick(3..5, 3..7));
}

#[test]
#[ignore = "long tier"]
fn the_guarantees_hold_over_relays() {
    sweep(Overlay::Relays, tier::pick(0..1, 0..2), tier::pick(3..5, 3..9));
}

#[test]
#[ignore = "long tier"]
fn the_guarantees_hold_under_hyparview() {
    sweep(Overlay::HyParView, 0..1, tier::pick(5..6, 5..9));
}

#[test]
#[ignore = "long tier"]
fn the_guarantees_hold_under_scamp() {
    sweep(Overlay::Scamp, 0..1, tier::pick(4..5, 5..9));
}

#[test]
#[ignore = "long tier"]
fn the_guarantees_hold_under_client_server() {
    sweep(Overlay::ClientServer, 0..1, tier::pick(5..6, 5..9));
}

#[test]
#[ignore = "long tier"]
fn the_workload_is_deterministic() {
    Sweep::new(tier::pick_with_nightly(2..3, 2..3, 2..4)).deadline(60 * MINUTE).run(
        async |simulation: Simulation| {
            let plan = Plan::draw(
                simulation.seed(),
                &tier::pick(3..4, 3..7),
                [Overlay::Mesh, Overlay::HyParView][simulation.seed() as usize % 2],
            );
            play(simulation, plan, Ledger::new()).await;
            Outcome::Ok(())
        },
    );
}
