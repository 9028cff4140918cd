//! One kind of traffic keeps a slow link full, and each other kind still gets its turn.

use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::{LocalBoxFuture, join_all};
use partisan_proto::config::{ManagerConfig, StaticConfig};
use partisan_proto::processes::{self, Actor, ActorContext};
use partisan_proto::wire::Destination;
use partisan_sim::services::Simulation;
use partisan_tokio::{
    Config, DriverConfig, Input, Keyed, KeyedOptions, LeaseOptions, LocalCluster, Node, Overflow,
    ProcessId, ProcessName, SendOptions, SendReliable, SpawnOptions,
};
use tokio::io::AsyncWriteExt;
use tokio::time::{Instant, timeout};

use super::{QUEUE, pair, run};
use crate::support::{Constant, MINUTE, Outcome, pass};

/// The speed of the link, in bytes a second.
const SPEED: u64 = 1_000_000;
static LONG: Bytes = Bytes::from_static(&[7; 20_000]);
/// The queue and the simulated link hold a third of a second.
const PATIENCE: Duration = Duration::from_secs(2);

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

/// Sends to a process for ever.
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

/// Takes all messages. Answers an empty request with a long answer, and any other with an empty one.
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

/// Fills the link from `a` to `b` for ever, with this many senders.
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

/// One small thing of each kind that an application sends.
fn of_application<'a>(a: &'a Node, b: &'a Node) -> Vec<Probe<'a>> {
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
        while heard.next().await.is_some_and(|it| it.decode::<()>().is_err()) {}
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

/// Work for which the servers of the library talk to each other.
fn of_library<'a>(a: &'a Node, b: &'a Node) -> Vec<Probe<'a>> {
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

async fn beside(
    simulation: &Simulation,
    (load, senders): (Load, usize),
    probes: impl for<'a> Fn(&'a Node, &'a Node) -> Vec<Probe<'a>>,
) -> Outcome {
    let (a, b) = pair(simulation).await?;
    simulation.network().slow(a.id(), b.id(), Some(SPEED));
    let time = async |(name, probe)| {
        let began = Instant::now();
        let outcome: Result<Outcome, _> = timeout(3 * PATIENCE, probe).await;
        let is_late = !matches!(outcome, Ok(Ok(()))) || began.elapsed() > PATIENCE;
        is_late.then(|| format!("{name}: {outcome:?} after {:?}", began.elapsed()))
    };
    let probe = async {
        pass(2 * PATIENCE).await;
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

fn all_get_their_turn(load: Load, senders: usize) {
    fn probes<'a>(a: &'a Node, b: &'a Node) -> Vec<Probe<'a>> {
        of_application(a, b).into_iter().chain(of_library(a, b)).collect()
    }
    run(async |simulation| beside(&simulation, (load, senders), probes).await);
}

#[test]
#[ignore = "long tier"]
fn all_kinds_get_their_turn_beside_messages_publications_and_actors() {
    all_get_their_turn(Load::Messages, 8);
    all_get_their_turn(Load::Publications, 1);
    all_get_their_turn(Load::Output, 2);
}

#[test]
#[ignore = "long tier"]
fn all_kinds_get_their_turn_beside_calls_and_streams() {
    all_get_their_turn(Load::Requests, 32);
    all_get_their_turn(Load::Answers, 32);
    all_get_their_turn(Load::Stream, 1);
}

#[test]
#[ignore = "long tier"]
fn all_kinds_get_their_turn_beside_broadcasts_and_acknowledged_messages() {
    all_get_their_turn(Load::Broadcasts, 8);
    all_get_their_turn(Load::Acknowledged, 32);
}

/// The senders that wait have ten seconds of work for the link.
#[test]
#[ignore = "long tier"]
fn the_library_passes_any_number_of_waiting_senders() {
    for load in
        [Load::Messages, Load::Requests, Load::Answers, Load::Broadcasts, Load::Acknowledged]
    {
        run(async |simulation| beside(&simulation, (load, 500), of_library).await);
    }
}

#[test]
#[ignore = "long tier"]
fn a_key_finds_its_owner_beside_any_number_of_waiting_calls() {
    for load in [Load::Requests, Load::Answers] {
        run(async |simulation| {
            let (a, b) = pair(&simulation).await?;
            // The answers of the load go from `a` to `b`, so `a` is then the host.
            let (client, owner) = if matches!(load, Load::Answers) { (&b, &a) } else { (&a, &b) };
            let voters = LeaseOptions::new(&[owner.name()]).length(2 * PATIENCE);
            let options = KeyedOptions::new("echo")?;
            let host = owner.leases(voters).await?;
            let _host = Keyed::start(&host, options.clone(), |_| Constant(())).await?;
            let keys = Keyed::<Constant<()>>::client(client, options).await?;
            pass(5 * PATIENCE).await;
            keys.call_with("first", &(), MINUTE).await?;
            simulation.network().slow(a.id(), b.id(), Some(SPEED));
            // The call itself waits four seconds for its turn, and the questions before it do not.
            let call = async {
                pass(PATIENCE).await;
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
fn a_shutdown_sends_the_messages_that_follow_calls() {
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
        assert!(timeout(PATIENCE, named.recv()).await?.is_some());
        Ok(())
    });
}

#[test]
fn a_message_stays_between_the_requests_that_wait_for_the_lane() {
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
fn relayed_messages_get_their_turn_on_both_hops() {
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
            pass(PATIENCE).await;
            for _ in 0..5 {
                let sent = a.send(b.id(), &(), &SendOptions::default().relay()).await;
                timeout(PATIENCE, inbox.recv()).await.map_err(|_| format!("lost: {sent:?}"))?;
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
