//! Keyed servers whose calls travel on a channel of their own.

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use partisan_sim::services::{Simulation, Sweep};
use partisan_sim::tier;
use partisan_tokio::behaviour::{AsyncContext, AsyncServer, Never, Protocol};
use partisan_tokio::leases::LeaseOptions;
use partisan_tokio::messaging::ChannelId;
use partisan_tokio::testing::LocalCluster;
use partisan_tokio::{Keyed, KeyedError, KeyedOptions, Settings};
use tokio::time::Instant;

use crate::support::{Outcome, SECOND, cluster_with, ms, pass};

#[derive(Debug)]
struct Echo;

impl Protocol for Echo {
    type Call = Bytes;
    type Reply = Bytes;
    type Cast = Never;
}

impl AsyncServer for Echo {
    async fn handle_call(&mut self, bytes: Bytes, _: &AsyncContext) -> Bytes {
        bytes
    }
}

/// Starts a mesh with a channel of two lanes.
async fn start(simulation: &Simulation, nodes: usize) -> Outcome<(LocalCluster, ChannelId)> {
    let config = Settings::from_toml("name = 'x'\nconfig.channels.bulk.parallelism = 2")?.config;
    let cluster = cluster_with(simulation, nodes, config).await?;
    let bulk = cluster.node(0).channel("bulk").ok_or("the channel is configured")?;
    Ok((cluster, bulk))
}

/// Node 0 votes and calls, and these nodes host the kind.
async fn kind(cluster: &LocalCluster, hosts: &[usize], kind: KeyedOptions) -> Outcome<Keyed<Echo>> {
    let voters = LeaseOptions::new(&[cluster.node(0).name()]).length(2 * SECOND);
    cluster.node(0).leases(voters.clone()).await?;
    for host in hosts {
        let leases = cluster.node(*host).leases(voters.clone()).await?;
        Keyed::start(&leases, kind.clone(), |_| Echo).await?;
    }
    let client = Keyed::client(cluster.node(0), kind).await?;
    pass(3 * SECOND).await;
    Ok(client)
}

/// The longest of some small calls to new and known keys, while four large ones are in flight.
async fn delay_beside_uploads(files: &Keyed<Echo>, rooms: &Keyed<Echo>) -> Outcome<Duration> {
    let file = Bytes::from(vec![7; 100_000]);
    let uploads = join_all(["a", "b", "c", "d"].map(|key| files.call(key, &file)));
    let small_calls = async {
        let mut longest = Duration::ZERO;
        for key in ["lobby", "lobby", "hall", "hall", "attic", "attic"] {
            pass(ms(60)).await;
            let began = Instant::now();
            rooms.call(key, &Bytes::new()).await?;
            longest = longest.max(began.elapsed());
        }
        Outcome::Ok(longest)
    };
    let (uploads, longest) = tokio::join!(uploads, small_calls);
    assert!(uploads.into_iter().all(|reply| reply.as_ref() == Ok(&file)));
    longest
}

#[test]
fn large_calls_and_replies_delay_no_other_kind_whether_routed_direct_or_on_a_detour() {
    Sweep::new(0..tier::pick(1, 10)).once().run(async |simulation: Simulation| -> Outcome {
        let (cluster, bulk) = start(&simulation, 3).await?;
        let kinds = [KeyedOptions::new("files")?.channel(bulk), KeyedOptions::new("rooms")?];
        let [caller, host, relay] = [0, 1, 2].map(|it| cluster.node(it));
        let leases = host.leases(LeaseOptions::single_node(&host.name())).await?;
        let mut clients = Vec::new();
        for kind in kinds {
            Keyed::start(&leases, kind.clone(), |_| Echo).await?;
            Keyed::<Echo>::client(relay, kind.clone()).await?;
            clients.push(Keyed::client(caller, kind).await?);
        }
        pass(SECOND).await;
        let network = simulation.network();
        for (one, other) in [(caller, host), (caller, relay), (relay, host)] {
            network.slow(one.id(), other.id(), Some(500_000));
            network.slow(other.id(), one.id(), Some(500_000));
        }

        for path in ["routed", "direct", "detour"] {
            if path == "detour" {
                network.cut(caller.id(), host.id());
                pass(30 * SECOND).await;
            }
            let delay = delay_beside_uploads(&clients[0], &clients[1]).await?;
            assert!(delay < ms(120), "{path}: {delay:?}");
        }
        Ok(())
    });
}

#[test]
fn a_graceful_shutdown_fails_no_call_that_is_queued_on_the_channel() {
    Sweep::new(0..tier::pick(1, 10)).once().run(async |simulation: Simulation| -> Outcome {
        let (cluster, bulk) = start(&simulation, 3).await?;
        let files = kind(&cluster, &[1, 2], KeyedOptions::new("files")?.channel(bulk)).await?;
        simulation.network().slow(cluster.node(0).id(), cluster.node(1).id(), Some(200_000));

        let file = Bytes::from(vec![7; 30_000]);
        let uploads = join_all((0..12).map(async |key| {
            files.call_with(&key.to_string(), &file, 20 * SECOND).await.map(|reply| reply.len())
        }));
        let (outcomes, ()) = tokio::join!(uploads, async {
            pass(ms(100 + 20 * simulation.seed())).await;
            cluster.node(1).shutdown().await;
        });
        assert_eq!(outcomes, vec![Ok(file.len()); 12]);
        Ok(())
    });
}

#[test]
fn a_call_on_an_unusable_channel_fails_at_once_and_says_why() {
    Sweep::new(0..1).once().run(async |simulation: Simulation| -> Outcome {
        let (cluster, _) = start(&simulation, 2).await?;
        let options = KeyedOptions::new("files")?.channel(ChannelId::MEMBERSHIP);
        let files = kind(&cluster, &[1], options).await?;
        let began = Instant::now();
        for _ in 0..2 {
            let error = files.call("a", &Bytes::new()).await.unwrap_err();
            assert!(
                matches!(&error, KeyedError::NotSent(why) if why.contains("reserved")),
                "{error}"
            );
        }
        assert!(began.elapsed() < SECOND);
        Ok(())
    });
}
