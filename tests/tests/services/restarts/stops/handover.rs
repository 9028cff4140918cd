//! Keyed servers move without loss.

use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use partisan_sim::services::{Simulation, Sweep};
use partisan_tokio::behaviour::{AsyncContext, AsyncServer, Never, Protocol, ServerHandle};
use partisan_tokio::leases::LeaseOptions;
use partisan_tokio::testing::LocalCluster;
use partisan_tokio::{ExitReason, Keyed, KeyedOptions};
use tokio::sync::Semaphore;
use tokio::time::Instant;

use crate::support::{MINUTE, Outcome, SECOND, cluster, ms, pass};

#[derive(Debug)]
struct Database {
    connections: Semaphore,
    saved: AtomicU32,
    /// When the first host has stopped its [`Pool`].
    pool_closed_at: OnceLock<Instant>,
}

/// The local server without which a final write fails.
#[derive(Debug)]
struct Pool(Arc<Database>);

impl Protocol for Pool {
    type Call = ();
    type Reply = ();
    type Cast = Never;
}

impl AsyncServer for Pool {
    async fn handle_call(&mut self, (): (), _: &AsyncContext) {}

    async fn terminate(&mut self, _: &ExitReason, _: &AsyncContext) {
        _ = self.0.pool_closed_at.set(Instant::now());
    }
}

/// A call has the time of its handler, and that of the final write from then on. It adds one to the cart.
#[derive(Debug)]
struct Cart {
    database: Arc<Database>,
    pool: ServerHandle<Pool>,
    write: Duration,
    items: u32,
}

impl Protocol for Cart {
    type Call = (Duration, Duration);
    type Reply = ();
    type Cast = Never;
}

impl AsyncServer for Cart {
    async fn handle_call(&mut self, (work, write): Self::Call, cx: &AsyncContext) {
        cx.sleep(work).await;
        self.write = write;
        self.items += 1;
    }

    async fn terminate(&mut self, _: &ExitReason, cx: &AsyncContext) {
        if self.pool.call(&()).await.is_err() {
            return;
        }
        let _connection = self.database.connections.acquire().await;
        cx.sleep(self.write).await;
        self.database.saved.fetch_add(self.items, Relaxed);
    }
}

fn kind() -> KeyedOptions {
    KeyedOptions::new("carts").unwrap()
}

/// Two hosts. The first is the voter, and makes the calls.
async fn start(
    simulation: &Simulation,
    connections: usize,
) -> Outcome<(LocalCluster, Keyed<Cart>, Arc<Database>)> {
    let cluster = cluster(simulation, 2).await?;
    let database = Arc::new(Database {
        connections: Semaphore::new(connections),
        saved: 0.into(),
        pool_closed_at: OnceLock::new(),
    });
    let mut hosts = Vec::new();
    for index in 0..2 {
        let leases =
            cluster.node(index).leases(LeaseOptions::new(&[cluster.node(0).name()])).await?;
        let database = Arc::clone(&database);
        let pool = cluster.node(index).start_async_server(Pool(Arc::clone(&database))).await?;
        let create = move |_| Cart {
            database: Arc::clone(&database),
            pool: pool.clone(),
            write: Duration::ZERO,
            items: 0,
        };
        hosts.push(Keyed::start(&leases, kind(), create).await?);
    }
    pass(20 * SECOND).await;
    Ok((cluster, hosts.swap_remove(0), database))
}

/// Calls 200 keys in turn until the time is over, and returns how often. No call may take 4 s.
async fn call_steadily(carts: &Keyed<Cart>, span: Duration) -> Outcome<u32> {
    let began = Instant::now();
    let mut calls = 0;
    while began.elapsed() < span {
        let key = format!("busy {}", calls % 200);
        tokio::time::timeout(4 * SECOND, carts.call(&key, &(ms(1), ms(5)))).await??;
        calls += 1;
    }
    Ok(calls)
}

#[test]
fn a_shutdown_saves_all_servers_on_a_healthy_database() {
    Sweep::new(0..1).once().run(async |simulation| -> Outcome {
        let (cluster, carts, database) = start(&simulation, 10).await?;
        for number in 0..2_000 {
            carts.call(&number.to_string(), &(Duration::ZERO, ms(50))).await?;
        }
        cluster.node(1).shutdown().await;
        cluster.node(0).shutdown().await;
        assert_eq!(database.saved.load(Relaxed), 2_000);
        Ok(())
    });
}

#[test]
fn a_slow_write_or_a_long_poll_is_not_killed_and_holds_up_no_other_key() {
    let slow_calls = [(Duration::ZERO, 5 * SECOND), (6 * SECOND, Duration::ZERO)];
    for (slow, drains) in slow_calls.into_iter().flat_map(|it| [(it, false), (it, true)]) {
        Sweep::new(0..2).once().run(async |simulation| -> Outcome {
            let (cluster, carts, database) = start(&simulation, 1_000).await?;
            let patient = carts.clone().with_timeout(MINUTE);
            let slow_keys =
                (0..20).map(async |number| patient.call(&format!("slow {number}"), &slow).await);
            let stop = async {
                pass(SECOND).await;
                if drains {
                    assert!(
                        cluster.node(0).drain(cluster.node(1).id(), &kind(), MINUTE).await.unwrap()
                    );
                }
                cluster.node(1).shutdown().await;
            };
            let (replies, calls, ()) = tokio::join!(
                futures_util::future::try_join_all(slow_keys),
                call_steadily(&carts, 20 * SECOND),
                stop
            );
            replies?;

            cluster.node(0).shutdown().await;
            assert_eq!(database.saved.load(Relaxed), 20 + calls?);
            Ok(())
        });
    }
}

#[test]
fn a_hang_under_load_fails_no_call_and_delays_no_save_beyond_ten_seconds() {
    for hang in [(Duration::ZERO, 60 * MINUTE), (60 * MINUTE, Duration::ZERO)] {
        Sweep::new(0..2).once().run(async |simulation| -> Outcome {
            let (cluster, carts, database) = start(&simulation, 1_000).await?;
            let patient = carts.clone().with_timeout(15 * SECOND);
            let hung =
                (0..20).map(async |number| patient.call(&format!("hung {number}"), &hang).await);
            let stop = async {
                pass(SECOND).await;
                let began = Instant::now();
                cluster.node(1).shutdown().await;
                began
            };
            let (_, calls, began) = tokio::join!(
                futures_util::future::join_all(hung),
                call_steadily(&carts, 20 * SECOND),
                stop
            );
            assert!(*database.pool_closed_at.get().unwrap() - began < 10 * SECOND);
            assert!(cluster.node(1).shutdown_report().unwrap().killed_keyed_servers > 0);

            cluster.node(0).shutdown().await;
            assert_eq!(database.saved.load(Relaxed), calls?);
            Ok(())
        });
    }
}

#[test]
fn a_caller_that_has_given_up_gets_no_final_write_killed() {
    Sweep::new(0..2).once().run(async |simulation| -> Outcome {
        let (cluster, carts, database) = start(&simulation, 1_000).await?;
        for number in 0..20 {
            carts.call(&number.to_string(), &(Duration::ZERO, 8 * SECOND)).await?;
        }

        let hurried = carts.clone().with_timeout(ms(100));
        let ask = async |number: u32| {
            pass(ms(3_500)).await;
            hurried.call(&number.to_string(), &(Duration::ZERO, Duration::ZERO)).await
        };
        tokio::join!(cluster.node(1).shutdown(), futures_util::future::join_all((0..20).map(ask)));
        assert_eq!(cluster.node(1).shutdown_report().unwrap().killed_keyed_servers, 0);
        assert!(database.saved.load(Relaxed) > 0);
        Ok(())
    });
}

#[test]
fn a_drain_fails_if_it_has_killed_a_server() {
    Sweep::new(0..1).once().run(async |simulation| -> Outcome {
        let (cluster, carts, _) = start(&simulation, 1_000).await?;
        for number in 0..10 {
            carts.call(&number.to_string(), &(Duration::ZERO, 60 * MINUTE)).await?;
        }
        let error =
            cluster.node(0).drain(cluster.node(1).id(), &kind(), 5 * MINUTE).await.unwrap_err();
        assert!(error.to_string().contains("has killed"), "{error}");
        Ok(())
    });
}
