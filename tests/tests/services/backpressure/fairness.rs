//! Fairness: while one kind of traffic saturates a slow link, no other kind is starved.

use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::{LocalBoxFuture, join_all};
use partisan_proto::config::{ManagerConfig, StaticConfig};
use partisan_proto::processes::{self, Actor, ActorContext};
use partisan_proto::wire::Destination;
use partisan_sim::services::Simulation;
use partisan_tokio::leases::LeaseOptions;
use partisan_tokio::messaging::{Broadcast, Overflow, SendReliable};
use partisan_tokio::process::{Input, SpawnOptions};
use partisan_tokio::settings::{Config, DriverConfig};
use partisan_tokio::testing::LocalCluster;
use partisan_tokio::{Keyed, KeyedOptions, Node, ProcessId, ProcessName, SendOptions};
use tokio::io::AsyncWriteExt;
use tokio::time::{Instant, timeout};

use super::{QUEUE, pair, run};
use crate::support::{Constant, MINUTE, Outcome, pass};

/// The bandwidth of the link, in bytes per second.
const SPEED: u64 = 1_000_000;
static LONG: Bytes = Bytes::from_static(&[7; 20_000]);
/// The latency bound for a probe. The queue and the simulated link buffer a third of a second.
const MAX_LATENCY: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, Debug)]
enum Load {
    Messages,
    Publications,
    Requests,
    Answers,
    Output,
    Stream,
    Broadcasts,
    Acknowledged,
}

/// Sends to a process forever.
#[derive(Debug)]
struct Flood(ProcessId);

impl Actor for Flood {
    fn start(&mut self, cx: &mut ActorContext<'_>) {
        cx.send(&self.0.into(), LONG.clone());
        cx.send(&cx.me().into(), Bytes::new());
    }

    fn handle(&mut self, cx: &mut ActorContext<'_>, _: processes::Input) {
        self.start(cx);
    }
}

/// Discards all messages. Sends a long reply to an empty request, and an empty reply to any other.
async fn sink(node: &Node) -> Outcome<ProcessId> {
    let spawned = node.spawn(|mut process| async move {
        while let Some(input) = process.receive().await {
            if let Input::Request(request) = input {
                let answer = if request.payload.is_empty() { LONG.clone() } else { Bytes::new() };
                _ = request.reply_bytes(answer).await;
            }
        }
    });
    Ok(spawned.await?)
}

/// Saturates the link from `a` to `b` forever, with this many senders.
async fn fill(load: Load, senders: usize, a: &Node, b: &Node) -> Outcome {
    let here = sink(a).await?;
    let there = sink(b).await?;
    let options = SendOptions::default();

    let mut viewer = b.topic::<String>("video").await?.subscribe().await?;
    tokio::spawn(async move { while viewer.recv().await.is_some() {} });
    let video = a.topic::<String>("video").await?;
    let text = "x".repeat(LONG.len());

    let name = ProcessName::new("streams")?;
    let mut listener = b.listen_for_streams(name.clone()).await?;
    tokio::spawn(async move {
        while let Some(mut stream) = listener.accept().await {
            tokio::spawn(async move { while let Ok(Some(_)) = stream.next().await {} });
        }
    });

    let send = async |_| -> Outcome {
        loop {
            match load {
                Load::Messages => a.send_bytes_to(there, LONG.clone(), &options).await?,
                Load::Publications => video.publish(&text).await?,
                Load::Requests => drop(a.call_bytes(there, LONG.clone(), 10 * MINUTE).await?),
                Load::Answers => drop(b.call_bytes(here, Bytes::new(), 10 * MINUTE).await?),
                Load::Output => {
                    a.spawn_actor(Flood(there)).await?;
                    std::future::pending::<()>().await;
                }
                Load::Stream => {
                    let mut stream = a.open_stream((b.id(), name.clone()), &(), MINUTE).await?;
                    while stream.write_all(&LONG).await.is_ok() {}
                }
                Load::Broadcasts => {
                    a.broadcast_bytes("default", Bytes::new(), LONG.clone()).await?;
                }
                Load::Acknowledged => {
                    let destination = Destination::of(&there.into());
                    let message = SendReliable::new(b.id(), LONG.clone());
                    a.send_reliable(SendReliable { destination, ..message }).await?;
                }
            }
        }
    };
    futures_util::future::try_join_all((0..senders).map(send)).await.map(drop)
}

type Probe<'a> = (&'static str, LocalBoxFuture<'a, Outcome>);

/// One small probe for each kind of application traffic.
fn application_probes<'a>(a: &'a Node, b: &'a Node) -> Vec<Probe<'a>> {
    let message = async {
        let mut receiver = b.attach(SpawnOptions::default()).await?;
        a.send_to(receiver.id(), &(), &SendOptions::default()).await?;
        receiver.receive().await;
        Ok(())
    };
    let call = async { Ok(a.call::<_, ()>(sink(b).await?, "short", MINUTE).await?) };
    let broadcast = async {
        let mut heard = b.broadcasts("default", Overflow::DropOldest)?;
        a.broadcast("default", &()).await?;
        while let Some(next) = heard.recv().await {
            if matches!(next, Broadcast::Message(it) if it.decode::<()>().is_ok()) {
                break;
            }
        }
        Ok(())
    };
    let acknowledged = async { Ok(a.send_reliable(SendReliable::new(b.id(), vec![0])).await?) };
    let monitor = async {
        let target = b.attach(SpawnOptions::default()).await?.id();
        a.monitor(target).await?.down().await;
        Ok(())
    };
    vec![
        ("a message", message.boxed_local()),
        ("a call", call.boxed_local()),
        ("a broadcast", broadcast.boxed_local()),
        ("an acknowledged message", acknowledged.boxed_local()),
        ("a monitor", monitor.boxed_local()),
    ]
}

/// Probes that need control traffic between the library's own servers.
fn library_probes<'a>(a: &'a Node, b: &'a Node) -> Vec<Probe<'a>> {
    let subscribe = async |node: &Node, topic| {
        node.topic::<u8>(topic).await?.subscribe().await?;
        Ok(())
    };
    let join = async {
        let member = a.attach(SpawnOptions::default()).await?;
        let here = a.group("late").await?;
        let there = b.group("late").await?;
        here.join(member.id()).await?;
        while there.count().await? == 0 {
            pass(Duration::from_millis(50)).await;
        }
        Ok(())
    };
    vec![
        ("a subscription of the sender", subscribe(a, "here").boxed_local()),
        ("a subscription of the receiver", subscribe(b, "there").boxed_local()),
        ("a join", join.boxed_local()),
    ]
}

/// Runs `probes` while `load` saturates the link, and checks that each finishes in time.
async fn probe_under_load(
    simulation: &Simulation,
    (load, senders): (Load, usize),
    probes: impl for<'a> Fn(&'a Node, &'a Node) -> Vec<Probe<'a>>,
) -> Outcome {
    let (a, b) = pair(simulation).await?;
    simulation.network().slow(a.id(), b.id(), Some(SPEED));

    let time = async |(name, probe)| {
        let began = Instant::now();
        let outcome: Result<Outcome, _> = timeout(3 * MAX_LATENCY, probe).await;
        let is_late = !matches!(outcome, Ok(Ok(()))) || began.elapsed() > MAX_LATENCY;
        is_late.then(|| format!("{name}: {outcome:?} after {:?}", began.elapsed()))
    };
    let probe = async {
        pass(2 * MAX_LATENCY).await;
        join_all(probes(&a, &b).into_iter().map(time)).await
    };

    tokio::select! {
        biased;
        ended = fill(load, senders, &a, &b) => Err(format!("{load:?} ended: {ended:?}").into()),
        late = probe => {
            let late: Vec<_> = late.into_iter().flatten().collect();
            assert!(late.is_empty(), "beside {load:?}: {late:#?}");
            Ok(())
        }
    }
}

fn assert_no_starvation(load: Load, senders: usize) {
    fn probes<'a>(a: &'a Node, b: &'a Node) -> Vec<Probe<'a>> {
        application_probes(a, b).into_iter().chain(library_probes(a, b)).collect()
    }
    run(async |simulation| probe_under_load(&simulation, (load, senders), probes).await);
}

#[test]
#[ignore = "long tier"]
fn no_traffic_is_starved_by_messages_publications_or_actor_output() {
    assert_no_starvation(Load::Messages, 8);
    assert_no_starvation(Load::Publications, 1);
    assert_no_starvation(Load::Output, 2);
}

#[test]
#[ignore = "long tier"]
fn no_traffic_is_starved_by_calls_or_streams() {
    assert_no_starvation(Load::Requests, 32);
    assert_no_starvation(Load::Answers, 32);
    assert_no_starvation(Load::Stream, 1);
}

#[test]
#[ignore = "long tier"]
fn no_traffic_is_starved_by_broadcasts_or_acknowledged_messages() {
    assert_no_starvation(Load::Broadcasts, 8);
    assert_no_starvation(Load::Acknowledged, 32);
}

/// The blocked senders have a backlog that takes the link ten seconds to carry.
#[test]
#[ignore = "long tier"]
fn library_traffic_overtakes_any_number_of_blocked_senders() {
    for load in
        [Load::Messages, Load::Requests, Load::Answers, Load::Broadcasts, Load::Acknowledged]
    {
        run(async |simulation| probe_under_load(&simulation, (load, 500), library_probes).await);
    }
}

#[test]
#[ignore = "long tier"]
fn a_key_lookup_overtakes_any_number_of_queued_calls() {
    for load in [Load::Requests, Load::Answers] {
        run(async |simulation| {
            let (a, b) = pair(&simulation).await?;
            // Replies saturate the link from `a` to `b`, so for that load `a` must be the host.
            let (client, owner) = if matches!(load, Load::Answers) { (&b, &a) } else { (&a, &b) };
            let voters = LeaseOptions::new(&[owner.name()]).length(2 * MAX_LATENCY);
            let options = KeyedOptions::new("echo")?;
            let host = owner.leases(voters).await?;
            let _host = Keyed::start(&host, options.clone(), |_| Constant(())).await?;
            let keys = Keyed::<Constant<()>>::client(client, options).await?;
            pass(5 * MAX_LATENCY).await;
            keys.call_with("first", &(), MINUTE).await?;

            simulation.network().slow(a.id(), b.id(), Some(SPEED));
            // The call itself queues for four seconds, but the lookups before it must not.
            let call = async {
                pass(MAX_LATENCY).await;
                let began = Instant::now();
                keys.call_with("second", &(), MINUTE).await?;
                assert!(began.elapsed() < Duration::from_secs(6), "{:?}", began.elapsed());
                Ok(())
            };

            tokio::select! {
                biased;
                ended = fill(load, 200, &a, &b) => Err(format!("{ended:?}").into()),
                outcome = call => outcome,
            }
        });
    }
}

#[test]
fn a_shutdown_flushes_messages_that_are_queued_behind_calls() {
    run(async |simulation| {
        let (a, b) = pair(&simulation).await?;
        simulation.network().slow(a.id(), b.id(), Some(SPEED));
        let server = sink(&b).await?;
        let mut named = b.register("named")?;

        let mut handles = Vec::new();
        for _ in 0..200 {
            handles.push(a.send_request_bytes(server, LONG.clone(), MINUTE).await?);
        }
        a.send(b.id(), "last words", &SendOptions::default().destination("named")?).await?;

        a.shutdown().await;
        assert!(timeout(MAX_LATENCY, named.recv()).await?.is_some());
        Ok(())
    });
}

#[test]
fn messages_and_requests_keep_their_order_while_they_wait_for_a_lane() {
    run(async |simulation| {
        let (a, b) = pair(&simulation).await?;
        simulation.network().slow(a.id(), b.id(), Some(SPEED));
        let mut receiver = b.attach(SpawnOptions::default()).await?;
        let to = receiver.id();

        let mut handles = Vec::new();
        for number in 0..100_u8 {
            let payload = Bytes::from(vec![number; LONG.len()]);
            match number % 3 {
                0 => a.send_bytes_to(to, payload, &SendOptions::default()).await?,
                _ => handles.push(a.send_request_bytes(to, payload, MINUTE).await?),
            }
        }

        for number in 0..100 {
            let input = receiver.receive().await.ok_or("stopped")?;
            assert_eq!(input.payload().map(|payload| payload[0]), Some(number));
        }
        Ok(())
    });
}

#[test]
fn relayed_messages_are_not_starved_on_either_hop() {
    run(async |simulation| {
        let manager = ManagerConfig::Static(StaticConfig::default());
        let driver = DriverConfig { lane_queue_bytes: QUEUE, ..simulation.driver() };
        let builder = LocalCluster::builder(3).config(Config { manager, ..Config::default() });
        let cluster = builder.driver(driver).start().await?;
        let [hub, a, b] = [0, 1, 2].map(|number| cluster.node(number));
        for node in [a, b] {
            node.sync_join(cluster.contact(0), MINUTE).await?;
        }
        assert!(!a.view().is_connected(b.id()));

        simulation.network().slow(a.id(), hub.id(), Some(SPEED));
        simulation.network().slow(hub.id(), b.id(), Some(SPEED));
        let relayed = async {
            let mut inbox = b.inbox()?;
            pass(MAX_LATENCY).await;
            for _ in 0..5 {
                let sent = a.send(b.id(), &(), &SendOptions::default().relay()).await;
                timeout(MAX_LATENCY, inbox.recv()).await.map_err(|_| format!("lost: {sent:?}"))?;
            }
            Ok(())
        };

        tokio::select! {
            biased;
            ended = fill(Load::Messages, 4, a, hub) => Err(format!("{ended:?}").into()),
            ended = fill(Load::Messages, 4, hub, b) => Err(format!("{ended:?}").into()),
            outcome = timeout(MINUTE, relayed) => outcome?,
        }
    });
}
