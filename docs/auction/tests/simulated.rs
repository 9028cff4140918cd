//! The servers of three nodes and their database, in virtual time and under faults that follow from a seed.

use std::time::Duration;

use auction::messages::{Auctions, Bid, Refusal, Stage};
use auction::{House, Result, Store};
use partisan_sim::services::{ServiceFault, Simulation, Sweep};
use partisan_tokio::prelude::*;
use tokio::time::Instant;

const SECOND: Duration = Duration::from_secs(1);
const TIMEOUT: Duration = Duration::from_secs(20);
const NODES: [&str; 3] = ["a@one", "b@two", "c@three"];
const JOIN: &str = "join = ['one:9000', 'two:9000', 'three:9000']";
const LEASES: &str = "leases = { voters = ['a@one', 'b@two', 'c@three'], length = '5s' }";

/// Lets virtual time pass.
async fn pass(span: Duration) {
    tokio::time::sleep_until(Instant::now() + span).await;
}

/// Starts the nodes and a client. The database outlasts all of them.
async fn start(simulation: &Simulation, store: &Store) -> Result<(Service, Auctions)> {
    for name in NODES {
        let store = store.clone();
        simulation.start(name, move |settings| run_node(settings, store.clone()));
    }
    let settings = Settings::new(NodeName::new("client@four")?).driver(simulation.driver());
    let client = Service::start(ServiceOptions::from(settings).toml(JOIN)).await?;
    let auctions = Auctions::client(client.node(), KeyedOptions::new("auctions")?).await?;
    Ok((client, auctions))
}

async fn run_node(settings: Settings, store: Store) -> Result<()> {
    let service = Service::start(ServiceOptions::from(settings).toml(JOIN).toml(LEASES)).await?;
    House::open(&service, store).await?;
    service.run().await;
    Ok(())
}

fn bid(bidder: &str, amount: u32) -> Bid {
    Bid { bidder: bidder.into(), amount }
}

#[test]
fn a_deadline_fires_although_its_node_has_died_and_no_client_asks() {
    Sweep::new(0..3).fail_on_panics().run(async |simulation| -> Result<()> {
        let (_client, auctions) = start(&simulation, &Store::open(":memory:")?).await?;
        let vase = auctions.client_for("vase").with_timeout(TIMEOUT);
        vase.open(15).await??;
        vase.bid(bid("ada", 900)).await??;

        // One of the three runs the auction. All lose their timers, and one stays down.
        let ids = NODES.map(|name| NodeName::new(name).unwrap().id());
        ids.iter().for_each(|id| simulation.crash(*id));
        let others = ids.iter().cycle().skip(simulation.seed() as usize).take(2);
        others.for_each(|id| simulation.restart(*id));
        pass(30 * SECOND).await;

        // A call to the vase would start its server. So another lot shows that Ada has her bill.
        let lamp = auctions.client_for("lamp").with_timeout(TIMEOUT);
        lamp.open(60).await??;
        assert_eq!(lamp.bid(bid("ada", 101)).await?, Err(Refusal::NoCredit));
        assert_eq!(lamp.bid(bid("ada", 100)).await??.price(), 100);
        Ok(())
    });
}

#[test]
fn no_accepted_bid_is_lost_under_faults() {
    Sweep::new(0..2).fail_on_panics().run(async |simulation| -> Result<()> {
        let (_client, auctions) = start(&simulation, &Store::open(":memory:")?).await?;
        let vase = auctions.client_for("vase").with_timeout(TIMEOUT);
        vase.open(25).await??;
        let mut accepted = vase.bid(bid("ada", 1)).await??.price();

        let bids = async {
            for amount in 2..30 {
                // An accepted amount is never accepted again, also not by the next server.
                let again = vase.bid(bid("eve", accepted)).await;
                assert!(!matches!(again, Ok(Ok(_))), "the bid of {accepted} is lost");
                match vase.bid(bid("ada", amount)).await {
                    Ok(Ok(lot)) => accepted = lot.price(),
                    Ok(Err(Refusal::Closed)) => break,
                    _ => {}
                }
                pass(SECOND).await;
            }
        };
        let faults = [ServiceFault::Pause, ServiceFault::Stop, ServiceFault::RollingRestart];
        tokio::join!(bids, simulation.trouble_with(30 * SECOND, &Simulation::FAULTS, &faults));

        pass(30 * SECOND).await;
        let lot = vase.show().await??;
        assert!(lot.stage == Stage::Settled && lot.price() >= accepted, "{lot:?} after {accepted}");
        Ok(())
    });
}
