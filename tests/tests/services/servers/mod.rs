//! What the author of a server relies on: startup, timers, the wall clock, and blocking work.

mod auction;
mod quorum;
mod receivers;
mod unit;

use std::time::{Duration, UNIX_EPOCH};

use futures_util::future::join_all;
use partisan_sim::services::{Simulation, Sweep};
use partisan_tokio::behaviour::{
    AsyncContext, AsyncServer, Never, Protocol, ServerStartError, spawn_blocking,
};
use partisan_tokio::leases::{LeaseOptions, Leases};
use partisan_tokio::testing::LocalCluster;
use partisan_tokio::{Activation, ExitReason, Keyed, KeyedError, KeyedOptions, Node};

use self::auction::{Ask, Auction, Auctions, Database, Wallets, bid};
use crate::support::{MINUTE, Outcome, SECOND, cluster, pass, set_clock_back};

const IDLE: Duration = Duration::from_secs(6);

/// Node 0 hosts the auctions. Node 1 calls them, and knows only their messages.
struct House {
    cluster: LocalCluster,
    leases: Leases,
    database: Database,
    host: Auctions,
    client: Auctions,
}

impl House {
    async fn start(simulation: &Simulation) -> Outcome<Self> {
        let cluster = cluster(simulation, 2).await?;
        let voters = LeaseOptions::new(&[cluster.node(0).name()]).length(3 * SECOND);
        let leases = cluster.node(0).leases(voters).await?;
        let database = Database::default();
        let options = KeyedOptions::new("auctions")?.idle(IDLE);
        let shared = database.clone();
        let wallets = Wallets::fake(|_, _| Ok(true));
        let create = move |activation| Auction::new(activation, &shared, &wallets);
        let host = Keyed::start(&leases, options.clone(), create).await?.by_messages();
        let client = Auctions::client(cluster.node(1), options).await?;
        pass(5 * SECOND).await;
        Ok(Self { cluster, leases, database, host, client })
    }

    async fn closed_at(&self, key: &str) -> Option<Duration> {
        self.database.lock().await[key].closed_at
    }
}

fn time_of_day(simulation: &Simulation, node: &Node) -> Duration {
    simulation.network().wall_clock(node.id()).duration_since(UNIX_EPOCH).unwrap()
}

#[test]
fn a_timer_keeps_its_server_alive_and_never_fires_early_by_the_wall_clock() {
    Sweep::new(0..2).run(async |simulation: Simulation| -> Outcome {
        let house = House::start(&simulation).await?;
        let node = house.cluster.node(0);
        let network = simulation.network();
        network.set_wall_clock(node.id(), network.wall_clock(node.id()) + 600 * MINUTE);
        let closes_at = time_of_day(&simulation, node) + 20 * SECOND;
        house.client.call("vase", &Ask::Open { closes_at }).await??;

        // This puts the closing time 30 s away.
        set_clock_back(&simulation, node.id(), 10 * SECOND);
        pass(29 * SECOND).await;
        assert_eq!((house.closed_at("vase").await, house.host.counts().servers()), (None, 1));

        pass(IDLE).await;
        let late = house.closed_at("vase").await.ok_or("open")? - closes_at;
        assert!(late < SECOND / 100, "{late:?}");
        assert_eq!(house.host.counts().servers(), 1, "the idle time begins with the timer");

        pass(2 * SECOND).await;
        assert_eq!(house.host.counts().servers(), 0);
        Ok(())
    });
}

#[test]
fn a_timer_does_not_keep_a_shard_from_moving() {
    Sweep::new(0..1).run(async |simulation: Simulation| -> Outcome {
        let house = House::start(&simulation).await?;
        house.client.call("vase", &Ask::Open { closes_at: Duration::MAX }).await??;

        let before = simulation.elapsed();
        house.cluster.node(0).shutdown().await;
        assert!(simulation.elapsed() - before < 2 * SECOND);
        assert_eq!(house.database.lock().await["vase"].stop.as_deref(), Some("Shutdown"));
        Ok(())
    });
}

/// Counts the seconds for which it has run.
#[derive(Debug)]
struct Ticking(u32);

impl Protocol for Ticking {
    type Call = ();
    type Reply = u32;
    type Cast = Never;
}

impl AsyncServer for Ticking {
    async fn started(&mut self, cx: &AsyncContext) {
        cx.set_background_timer("tick", SECOND);
    }

    async fn handle_call(&mut self, (): (), _: &AsyncContext) -> u32 {
        self.0
    }

    async fn handle_named_timer(&mut self, name: &str, cx: &AsyncContext) {
        self.0 += 1;
        cx.set_background_timer(name, SECOND);
    }
}

#[test]
fn a_background_timer_does_not_prevent_the_idle_timeout() {
    Sweep::new(0..1).run(async |simulation: Simulation| -> Outcome {
        let house = House::start(&simulation).await?;
        let options = KeyedOptions::new("ticking")?.idle(IDLE);
        let ticking = Keyed::start(&house.leases, options, |_| Ticking(0)).await?;

        ticking.call("a", &()).await?;
        pass(SECOND * 7 / 2).await;
        assert_eq!(ticking.call("a", &()).await?, 3);

        pass(IDLE + SECOND).await;
        assert_eq!(ticking.counts().servers(), 0);
        Ok(())
    });
}

#[test]
fn a_startup_error_reaches_the_callers_and_the_code_that_starts_the_server() {
    Sweep::new(0..2).run(async |simulation: Simulation| -> Outcome {
        let house = House::start(&simulation).await?;
        let reason = ExitReason::from_text("the disk is full");
        for auctions in [&house.client, &house.host] {
            assert_eq!(
                auctions.call("broken", &bid("ada", 1)).await,
                Err(KeyedError::Start(reason.clone()))
            );
        }

        let node = house.cluster.node(1);
        let wallets = Wallets::fake(|_, _| Ok(true));
        let auction = |key| Auction::new(Activation::new(key, 1), &house.database, &wallets);
        let failed = node.start_async_server(auction("broken")).await;
        assert_eq!(failed.unwrap_err(), ServerStartError::Init(reason));
        assert!(house.database.lock().await.is_empty(), "`terminate` has run");

        let plain = node.start_async_server(auction("vase")).await?.by_messages();
        assert_eq!(plain.call(&bid("ada", 5)).await??.best, 5);
        Ok(())
    });
}

/// The sweep compares two runs of each seed.
#[test]
fn blocking_work_is_deterministic() {
    Sweep::new(0..3).run(async |simulation: Simulation| -> Outcome {
        let house = House::start(&simulation).await?;
        let keys: Vec<_> = (0..8).map(|number| format!("lot {number}")).collect();
        let bids: Vec<_> = (1..=40).map(|amount| bid("ada", amount)).collect();
        let calls = keys.iter().cycle().zip(&bids).map(|(key, bid)| house.client.call(key, bid));
        assert!(join_all(calls).await.iter().all(|outcome| matches!(outcome, Ok(Ok(_)))));
        // The 40th bid goes to the last of the eight lots.
        assert_eq!(house.database.lock().await["lot 7"].best, 40);

        // Blocking work also runs in order outside a node's tasks, although the first job is the
        // longest.
        let (tell, order) = std::sync::mpsc::channel();
        let works = [300_000_u32, 10_000, 0].map(|steps| {
            let tell = tell.clone();
            spawn_blocking(move || tell.send((0..steps).map(std::hint::black_box).count()))
        });
        join_all(works).await;
        assert_eq!(order.try_iter().collect::<Vec<_>>(), [300_000, 10_000, 0]);

        let panicked = spawn_blocking(|| std::panic::resume_unwind(Box::new(()))).await;
        assert!(panicked.is_err_and(|error| error.is_panic()));
        Ok(())
    });
}
