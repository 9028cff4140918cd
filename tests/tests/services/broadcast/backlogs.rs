//! A node that lacks a backlog gets it about once, and soon if any of its neighbors is fast.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use partisan_proto::Config;
use partisan_sim::services::{Simulation, Sweep};
use partisan_sim::tier;
use partisan_tokio::Node;
use partisan_tokio::process::{Process, SpawnOptions};
use partisan_tokio::testing::LocalCluster;
use tokio::time::{Instant, timeout};

use crate::support::{HOUR, MINUTE, Outcome, SECOND, ms, pass, start_unjoined};

const STATIC: &str = r#"{"manager": {"static": {}}}"#;
const HOLDERS: usize = 4;
const COUNT: u64 = 100;
const LATENCY: Duration = ms(30);
const ROUND_TRIP: Duration = ms(60);
/// How long a request waits for its reply at most, before the neighbor has ever replied.
const TIMEOUT: Duration = ms(250);
/// The holder that the joiner asks first.
const FIRST_ASKED: usize = 1;
/// The round trips in which the fetch window grows to the whole of [`BACKLOG`].
const FLIGHTS: u32 = 3;
/// From about this age on, a second request comes too late for caches that keep a backlog for 20 s.
const LAST_CHANCE: Duration = ms(23_120);

#[derive(Clone, Copy)]
struct Backlog {
    count: u64,
    size: usize,
    /// It is sent at an even pace over one second, and is this much older when the last node joins.
    age: Duration,
    /// For how long the caches keep it.
    max_age: Duration,
    /// One way, between any two nodes.
    latency: Duration,
    /// How many members the sender adds to a group first. Their news is a part of its backlog.
    members: usize,
}

const BACKLOG: Backlog = Backlog {
    count: COUNT,
    size: 1_000,
    age: ms(20_000),
    max_age: ms(120_000),
    latency: LATENCY,
    members: 0,
};

/// The holders of a backlog, and a node that has just connected to all of them.
struct Scene {
    cluster: LocalCluster,
    _users: Vec<Process>,
}

impl Scene {
    async fn start(simulation: &Simulation, backlog: Backlog) -> Outcome<Self> {
        let Backlog { count, size, age, max_age, latency, members } = backlog;
        let mut config: Config = serde_json::from_str(STATIC)?;
        config.broadcast.cache.age = max_age;
        _ = simulation.network().clone().latency(latency, latency);
        let cluster = start_unjoined(simulation, HOLDERS + 3, config).await?;
        for holder in 1..HOLDERS {
            cluster.node(holder).sync_join(cluster.contact(0), MINUTE).await?;
        }
        // With a neighbor of its own, the joiner does not take the backlog for history.
        cluster.node(HOLDERS).sync_join(cluster.contact(HOLDERS + 1), MINUTE).await?;
        let mut users = Vec::new();
        for _ in 0..members {
            let user = cluster.node(0).attach(SpawnOptions::default()).await?;
            cluster.node(0).group("users").await?.join(user.id()).await?;
            users.push(user);
            pass(ms(100)).await;
        }
        for _ in 0..count {
            cluster.node(0).broadcast("default", &"x".repeat(size)).await?;
            pass(SECOND / count as u32).await;
        }
        pass(age).await;

        for holder in 0..HOLDERS {
            cluster.node(HOLDERS).join(cluster.contact(holder)).await?;
        }
        Ok(Self { cluster, _users: users })
    }

    fn joiner(&self) -> &Node {
        self.cluster.node(HOLDERS)
    }

    /// Gives the link from each holder a bandwidth of its own.
    fn limit_links(&self, simulation: &Simulation, speed: impl Fn(usize) -> u64) {
        for holder in 0..HOLDERS {
            let from = self.cluster.node(holder).id();
            simulation.network().slow(from, self.joiner().id(), Some(speed(holder)));
        }
    }

    fn received(&self) -> u64 {
        self.joiner().counters().protocol.broadcast.received
    }

    /// Waits until the joiner has sent its first request, which has not arrived yet.
    async fn until_requested(&self) -> Instant {
        while self.joiner().counters().protocol.broadcast.grafts == 0 {
            pass(ms(1)).await;
        }
        Instant::now()
    }

    async fn until_received(&self, count: u64) {
        while self.received() < count {
            pass(ms(5)).await;
        }
    }
}

/// Lets the link from each holder in turn fail, so that one run hits the holder that is asked first.
/// Returns the shortest and the longest time of the repair.
fn repair_times(
    backlog: Backlog,
    fault: impl Fn(&Simulation, &Node, &Node) + Sync,
) -> (Duration, Duration) {
    let times = std::sync::Mutex::new(Vec::new());
    for holder in 0..HOLDERS {
        Sweep::new(0..1).once().run(async |simulation: Simulation| -> Outcome {
            let scene = Scene::start(&simulation, backlog).await?;
            let sent = scene.cluster.node(0).counters().protocol.broadcast.sent;
            let began = scene.until_requested().await;
            fault(&simulation, scene.cluster.node(holder), scene.joiner());
            scene.until_received(sent).await;
            times.lock().unwrap().push(began.elapsed());
            Ok(())
        });
    }
    let mut times = times.into_inner().unwrap();
    times.sort();
    (times[0], times[HOLDERS - 1])
}

#[test]
fn a_dead_first_neighbor_costs_one_timeout() {
    let (healthy, dead) =
        repair_times(BACKLOG, |simulation, holder, _| simulation.network().crash(holder.id()));
    assert!(healthy <= FLIGHTS * ROUND_TRIP + ms(10), "{healthy:?}");
    assert!(dead > healthy + ROUND_TRIP && dead <= healthy + TIMEOUT + ms(10), "{dead:?}");
}

/// So far away, the first requests arrive before the lanes are open. That takes one more round trip.
#[test]
fn a_late_lane_delays_a_backlog_only_until_it_opens() {
    let latency = ms(200);
    for members in [0, 20] {
        let backlog = Backlog { latency, members, ..BACKLOG };
        let (healthy, dead) =
            repair_times(backlog, |simulation, holder, _| simulation.network().crash(holder.id()));
        let transfer = FLIGHTS * 2 * latency;
        assert!(healthy > transfer + ms(10) && healthy <= transfer + 2 * latency, "{healthy:?}");
        assert!(dead <= healthy + TIMEOUT + 2 * latency, "{healthy:?}, {dead:?}");
    }
}

/// The second holder says that such messages are in transit.
#[test]
fn a_dead_first_neighbor_costs_no_more_if_the_messages_are_large() {
    let backlog = Backlog { count: 20, size: 33_000, ..BACKLOG };
    let (healthy, dead) =
        repair_times(backlog, |simulation, holder, _| simulation.network().crash(holder.id()));
    assert!(dead > healthy && dead <= healthy + TIMEOUT + ms(10), "{healthy:?}, {dead:?}");
}

/// The backlog is large enough to make the origin look busy.
#[test]
fn a_slow_neighbor_does_not_take_the_backlog_back() {
    Sweep::new(0..1).once().run(async |simulation: Simulation| -> Outcome {
        let backlog = Backlog { count: 2_000, ..BACKLOG };
        let scene = Scene::start(&simulation, backlog).await?;
        let began = scene.until_requested().await;
        scene.limit_links(
            &simulation,
            |holder| if holder == FIRST_ASKED { 20_000 } else { 1_000_000 },
        );
        scene.until_received(backlog.count).await;
        assert!(began.elapsed() < 3 * SECOND, "{:?}", began.elapsed());
        Ok(())
    });
}

#[test]
fn a_slow_neighbor_replaces_a_dead_one_before_its_cache_expires() {
    Sweep::new(0..1).once().run(async |simulation: Simulation| -> Outcome {
        let backlog = Backlog { count: 2_000, age: 110 * SECOND, ..BACKLOG };
        let scene = Scene::start(&simulation, backlog).await?;
        scene.until_requested().await;
        scene.limit_links(&simulation, |_| 12_000);
        simulation.network().crash(scene.cluster.node(FIRST_ASKED).id());
        pass(4 * MINUTE).await;
        assert_eq!(scene.received(), backlog.count);
        Ok(())
    });
}

#[test]
fn a_fast_neighbor_takes_over_from_a_slow_one() {
    for speed in tier::pick(&[200_000][..], &[2_000, 12_000, 25_000, 100_000, 200_000]) {
        let (healthy, slow) = repair_times(BACKLOG, |simulation, holder, joiner| {
            let limit = Some(*speed);
            simulation.network().limit_region_bandwidth(&[holder.id()], &[joiner.id()], limit);
        });
        // The node checks at intervals of 500 ms whether the tenure of 1 s has ended.
        let max = healthy + ms(1_500);
        assert!(slow > healthy && slow <= max, "{slow:?} at {speed} bytes/s");
    }
}

#[test]
fn neighbors_behind_one_slow_link_send_a_backlog_about_once() {
    Sweep::new(tier::seeds(0..5)).once().run(async |simulation: Simulation| -> Outcome {
        let scene = Scene::start(&simulation, BACKLOG).await?;
        let holders = Vec::from_iter(scene.cluster.nodes()[..HOLDERS].iter().map(Node::id));
        simulation.network().limit_region_bandwidth(&holders, &[scene.joiner().id()], Some(20_000));
        scene.until_received(COUNT).await;
        pass(30 * SECOND).await;
        let duplicates = scene.joiner().counters().protocol.broadcast.duplicates;
        assert!(duplicates <= COUNT / 2, "{duplicates} duplicates");
        Ok(())
    });
}

/// The transfer takes longer than the backlog has left in the caches.
#[test]
fn a_slow_link_loses_nothing_of_a_backlog_that_is_about_to_expire() {
    Sweep::new(tier::seeds(0..5)).once().run(async |simulation: Simulation| -> Outcome {
        let scene = Scene::start(&simulation, Backlog { age: 115 * SECOND, ..BACKLOG }).await?;
        let holders = Vec::from_iter(scene.cluster.nodes()[..HOLDERS].iter().map(Node::id));
        scene.until_requested().await;
        simulation.network().limit_region_bandwidth(&holders, &[scene.joiner().id()], Some(2_500));
        pass(3 * MINUTE).await;
        assert_eq!(scene.received(), COUNT);
        Ok(())
    });
}

/// Only a part of it fits into the first window, and the transfer takes five minutes.
#[test]
fn a_neighbor_keeps_a_backlog_until_it_has_sent_it() {
    Sweep::new(tier::seeds(0..2)).deadline(HOUR).once().run(
        async |simulation: Simulation| -> Outcome {
            let backlog = Backlog { count: 400, size: 10_000, ..BACKLOG };
            let scene = Scene::start(&simulation, backlog).await?;
            scene.limit_links(&simulation, |_| 12_000);
            pass(10 * MINUTE).await;
            assert_eq!(scene.received(), backlog.count);

            // Then it expires, so a node that joins later gets nothing of it.
            let late = scene.cluster.node(HOLDERS + 2);
            for holder in 0..HOLDERS {
                late.sync_join(scene.cluster.contact(holder), MINUTE).await?;
            }
            pass(10 * SECOND).await;
            assert_eq!(late.counters().protocol.broadcast.received, 0);
            Ok(())
        },
    );
}

/// The joiner gets fewer messages per second than are added, but far more bytes.
#[test]
fn small_broadcasts_during_the_transfer_do_not_let_the_backlog_expire() {
    Sweep::new(tier::seeds(0..2)).deadline(HOUR).once().run(
        async |simulation: Simulation| -> Outcome {
            let backlog = Backlog { count: 400, size: 10_000, ..BACKLOG };
            let scene = Scene::start(&simulation, backlog).await?;
            scene.limit_links(&simulation, |_| 12_000);
            let added = 600;
            for _ in 0..added {
                scene.cluster.node(0).broadcast("default", &"small").await?;
                pass(ms(500)).await;
            }
            pass(20 * MINUTE).await;
            assert_eq!(scene.received(), backlog.count + added);
            Ok(())
        },
    );
}

/// Cuts a sender off from its only neighbor for a minute, and then gives them a slow link. Returns how many
/// duplicates the neighbor gets of a stream of 4 kB messages.
async fn count_duplicates(simulation: &Simulation, count: u64, interval: Duration) -> Outcome<u64> {
    let cluster = start_unjoined(simulation, 2, serde_json::from_str(STATIC)?).await?;
    let (sender, receiver) = (cluster.node(0), cluster.node(1));
    receiver.sync_join(cluster.contact(0), MINUTE).await?;
    sender.broadcast("default", &"first").await?;
    pass(5 * SECOND).await;

    let network = simulation.network();
    network.cut(sender.id(), receiver.id());
    let heal = async {
        pass(MINUTE).await;
        network.heal();
        network.slow(sender.id(), receiver.id(), Some(4_000));
    };
    let send = async {
        for _ in 0..count {
            sender.broadcast("default", &"x".repeat(4_000)).await?;
            pass(interval).await;
        }
        Outcome::Ok(())
    };
    tokio::join!(heal, send).1?;

    pass(10 * MINUTE).await;
    let counters = receiver.counters().protocol.broadcast;
    assert_eq!(counters.received, count + 1);
    Ok(counters.duplicates)
}

/// Each message takes a second to arrive.
#[test]
fn a_slow_neighbor_is_not_asked_again_for_the_backlog_that_it_is_sending() {
    Sweep::new(tier::seeds(0..3)).deadline(HOUR).once().run(
        async |simulation: Simulation| -> Outcome {
            let duplicates = count_duplicates(&simulation, 240, ms(200)).await?;
            assert!(duplicates <= 8, "{duplicates} duplicates");
            Ok(())
        },
    );
}

/// The link carries half of the stream.
#[test]
fn duplicates_on_a_slow_link_do_not_cause_more_of_them() {
    Sweep::new(tier::seeds(0..10)).deadline(3 * HOUR).once().run(
        async |simulation: Simulation| -> Outcome {
            let duplicates = count_duplicates(&simulation, 1_200, ms(500)).await?;
            assert!(duplicates <= 1_200, "{duplicates} duplicates");
            Ok(())
        },
    );
}

#[test]
fn a_sender_whose_only_neighbor_is_slow_does_not_wait_for_the_whole_transfer() {
    Sweep::new(0..1).deadline(HOUR).once().run(async |simulation: Simulation| -> Outcome {
        let cluster = start_unjoined(&simulation, 3, serde_json::from_str(STATIC)?).await?;
        let (sender, joiner) = (cluster.node(0), cluster.node(1));
        joiner.sync_join(cluster.contact(2), MINUTE).await?;
        for _ in 0..400 {
            sender.broadcast("default", &"x".repeat(10_000)).await?;
            pass(ms(20)).await;
        }

        simulation.network().slow(sender.id(), joiner.id(), Some(4_000));
        joiner.sync_join(cluster.contact(0), MINUTE).await?;
        for _ in 0..300 {
            timeout(4 * MINUTE, sender.broadcast("default", &"small")).await??;
            pass(SECOND).await;
        }
        Ok(())
    });
}

/// The links carry a quarter of the stream, so the backlog never ends.
#[test]
fn a_stream_that_is_too_fast_for_its_link_still_expires() {
    Sweep::new(tier::seeds(0..2)).deadline(HOUR).once().run(
        async |simulation: Simulation| -> Outcome {
            let backlog = Backlog { size: 10_000, ..BACKLOG };
            let scene = Scene::start(&simulation, backlog).await?;
            scene.limit_links(&simulation, |_| 12_000);
            let began = Instant::now();
            while scene.joiner().counters().protocol.broadcast.missed == 0 {
                assert!(began.elapsed() < 3 * backlog.max_age, "no loss is reported");
                scene.cluster.node(0).broadcast("default", &"x".repeat(backlog.size)).await?;
                pass(ms(200)).await;
            }
            Ok(())
        },
    );
}

/// One of the runs has the caches expire between the first window and the rest.
#[test]
fn a_backlog_does_not_expire_after_its_request() {
    let served_runs = AtomicUsize::new(0);
    for delay in (0..4).map(|step| ms(40 * step)) {
        Sweep::new(0..1).once().run(async |simulation: Simulation| -> Outcome {
            let backlog = Backlog { age: LAST_CHANCE + delay, max_age: 20 * SECOND, ..BACKLOG };
            let scene = Scene::start(&simulation, backlog).await?;
            scene.until_requested().await;
            simulation.network().crash(scene.cluster.node(FIRST_ASKED).id());
            pass(5 * SECOND).await;

            // The oldest message has expired one cleanup earlier.
            let received = scene.received();
            assert!(received == 0 || received == COUNT - 1, "{received} after {delay:?}");
            served_runs.fetch_add(usize::from(received > 0), Ordering::Relaxed);
            Ok(())
        });
    }
    assert!((1..4).contains(&served_runs.into_inner()), "the runs must span the expiry");
}
