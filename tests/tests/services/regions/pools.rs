//! A pool for each region, which falls back to the others.

use std::collections::BTreeSet;
use std::time::Duration;

use partisan_sim::services::Simulation;
use partisan_tokio::behaviour::Protocol;
use partisan_tokio::calls::RequestError;
use partisan_tokio::{Group, NodeId};

use super::{LATENCY, Regions, sweep, timed};
use crate::support::{Constant, MINUTE, Outcome, SECOND, id, ms, pass};

type Worker = Constant<NodeId>;

/// The recipe of the manual.
async fn call_nearby<P: Protocol>(
    home: &Group,
    all: &Group,
    job: &P::Call,
) -> Result<P::Reply, RequestError> {
    if home.count().await.is_ok_and(|count| count > 0) {
        match home.any::<P>().with_timeout(Duration::from_secs(1)).call(job).await {
            Err(error) if !error.may_have_run() => {}
            result => return result,
        }
    }
    all.any::<P>().call(job).await
}

/// Starts three regions, whose first nodes have no worker. Returns the groups of node 0.
async fn start(simulation: &Simulation) -> Outcome<(Regions, Group, Group)> {
    let regions = Regions::mesh(simulation, &[3, 3, 3]).await?;
    for (number, node) in regions.nodes.iter().enumerate().filter(|(number, _)| number % 3 > 0) {
        let worker = node.start_async_server(Constant(node.id())).await?;
        let worker = worker.process().ok_or("a started server has an identifier")?;
        node.group("workers").await?.join(worker).await?;
        node.group(&format!("workers.{}", number / 3)).await?.join(worker).await?;
    }
    let home = regions.nodes[0].group("workers.0").await?;
    let all = regions.nodes[0].group("workers").await?;
    pass(5 * SECOND).await;
    Ok((regions, home, all))
}

#[test]
fn a_pool_for_each_region_keeps_calls_at_home() {
    sweep().run(async |simulation: Simulation| -> Outcome {
        let (regions, home, all) = start(&simulation).await?;
        let mut abroad = 0;
        for _ in 0..60 {
            let (worker, took) = timed(all.any::<Worker>().call(&())).await;
            let is_abroad = regions.region_of(worker?) != 0;
            assert_eq!(is_abroad, took >= 2 * LATENCY);
            abroad += usize::from(is_abroad);
        }

        let mut workers = BTreeSet::new();
        let mut longest = Duration::ZERO;
        for _ in 0..60 {
            let (worker, took) = timed(call_nearby::<Worker>(&home, &all, &())).await;
            workers.insert(worker?);
            longest = longest.max(took);
        }
        println!("one pool: {abroad} of 60 calls go abroad; a pool for each region: {longest:?}");
        assert!(abroad > 30 && longest < ms(5));
        assert_eq!(workers, BTreeSet::from([id(1), id(2)]));
        Ok(())
    });
}

#[test]
fn calls_fall_back_to_other_regions_when_the_workers_at_home_are_gone() {
    for is_silent in [false, true] {
        sweep().run(async |simulation: Simulation| -> Outcome {
            let (regions, home, all) = start(&simulation).await?;
            for node in [id(1), id(2)] {
                if is_silent { regions.network.crash(node) } else { regions.network.kill(node) }
            }

            // Until a silent machine is declared dead, calls time out there and may have run.
            let (_, outage) = timed(async {
                pass(ms(10)).await;
                while let Err(error) = call_nearby::<Worker>(&home, &all, &()).await {
                    assert!(is_silent && error.may_have_run(), "{error}");
                }
            })
            .await;
            println!("the first call succeeds after {outage:?}; silent machines: {is_silent}");
            assert!(outage < if is_silent { MINUTE / 2 } else { 2 * SECOND });
            assert_ne!(regions.region_of(call_nearby::<Worker>(&home, &all, &()).await?), 0);
            Ok(())
        });
    }
}
