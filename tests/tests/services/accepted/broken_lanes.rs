//! With one connection reset, all casts and messages arrive, or the sender's monitor fires.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use partisan_proto::config::{ChannelOptions, Channels};
use partisan_proto::processes::{self, Actor, ActorContext};
use partisan_proto::types::{Compression, Target};
use partisan_proto::{ChannelId, ExitReason, NodeId, ProcessId, ProcessName, Signal};
use partisan_sim::services::{Simulation, Sweep};
use partisan_sim::tier;
use partisan_tokio::behaviour::supervisor::Strategy;
use partisan_tokio::behaviour::{
    AsyncContext, AsyncServer, ChildSpec, Protocol, Supervisor, spawn_place,
};
use partisan_tokio::messaging::Lane;
use partisan_tokio::operations::LossCause;
use partisan_tokio::process::{Input, Process, SpawnOptions};
use partisan_tokio::settings::Config;
use partisan_tokio::testing::{LocalCluster, NetworkEvent};
use partisan_tokio::{Node, SendOptions};

use crate::support::{Outcome, SECOND, cluster_with, idle, ms, pass};

const MESSAGES: u64 = 60;
/// Long enough to detect a silent lane, and to replace it.
const SETTLE_TIME: Duration = Duration::from_secs(120);
const LANES: [Lane; 3] = [
    Lane { channel: ChannelId::DEFAULT, key: None },
    Lane { channel: ChannelId(2), key: Some(5) },
    Lane { channel: ChannelId(3), key: None },
];

/// Counts its casts.
#[derive(Debug)]
struct Counter(u64);

impl Protocol for Counter {
    type Call = ();
    type Reply = u64;
    type Cast = String;
}

impl AsyncServer for Counter {
    async fn handle_call(&mut self, (): (), _: &AsyncContext) -> u64 {
        self.0
    }

    async fn handle_cast(&mut self, _: String, _: &AsyncContext) {
        self.0 += 1;
    }
}

/// Sends a message for each one that it gets.
#[derive(Debug)]
struct Forwarder(ProcessId, Lane);

impl Actor for Forwarder {
    fn handle(&mut self, cx: &mut ActorContext<'_>, _: processes::Input) {
        cx.send_on(&Target::Process(self.0), self.1, text().into());
    }
}

/// Two nodes, and the connection on which the first has last sent a [`text`].
struct Pair {
    cluster: LocalCluster,
    from: usize,
    simulation: Simulation,
    direction: Arc<Mutex<Option<u64>>>,
}

impl Pair {
    /// The seed decides whether the sender has dialed its lanes or accepted them.
    async fn start(simulation: Simulation) -> Outcome<Self> {
        let packed = ChannelOptions { compression: Compression::Lz4, ..ChannelOptions::default() };
        let channels = Channels::new([
            ("bulk".parse()?, ChannelOptions::lanes(3)),
            ("packed".parse()?, packed),
        ])?;
        let cluster =
            cluster_with(&simulation, 2, Config { channels, ..Config::default() }).await?;
        pass(SECOND).await;

        let from = (simulation.seed() % 2) as usize;
        let sender: NodeId = cluster.node(from).id();
        let direction = Arc::new(Mutex::new(None));
        let last = Arc::clone(&direction);
        simulation.network().observe(move |_, event| {
            if let NetworkEvent::Sent { direction, from, data, .. } = event
                && from == sender
                && data.windows(7).any(|it| it == b"watched")
            {
                *last.lock().unwrap() = Some(direction);
            }
        });
        Ok(Self { cluster, from, simulation, direction })
    }

    fn sender(&self) -> &Node {
        self.cluster.node(self.from)
    }

    fn receiver(&self) -> &Node {
        self.cluster.node(1 - self.from)
    }

    fn lane(&self) -> Lane {
        LANES[(self.simulation.seed() / 2 % 3) as usize]
    }

    /// Resets that connection. By the seed, both nodes notice, or only one of them.
    fn reset(&self) {
        let direction = self.direction.lock().unwrap().unwrap();
        let network = self.simulation.network();
        match self.simulation.seed() / 6 % 3 {
            0 => network.reset_connection(direction, true),
            1 => network.reset_connection(direction, false),
            _ => network.reset_connection(direction ^ 1, false),
        }
    }

    /// Paces a loop, and resets the connection after one of its rounds.
    async fn after_round(&self, round: u64) {
        pass(ms(1)).await;
        if round == 1 + self.simulation.seed() * 7 % (MESSAGES - 1) {
            self.reset();
        }
    }
}

fn text() -> String {
    format!("watched{}", "x".repeat(2_000))
}

async fn trapping(node: &Node) -> Outcome<Process> {
    Ok(node.attach(SpawnOptions::default().trap_exit()).await?)
}

/// Empties a mailbox. Returns its messages, `Down` signals and exit signals.
fn tally(process: &mut Process) -> [u64; 3] {
    let mut counts = [0; 3];
    while let Some(input) = process.try_receive() {
        match input {
            Input::Message { .. } => counts[0] += 1,
            Input::Signal(Signal::Down { reason: ExitReason::NoConnection, .. }) => counts[1] += 1,
            Input::Signal(Signal::Exit { reason: ExitReason::NoConnection, .. }) => counts[2] += 1,
            other => panic!("{other:?}"),
        }
    }
    counts
}

#[test]
fn the_recipe_of_the_manual_confirms_no_lost_cast() {
    let losses = AtomicU64::new(0);
    Sweep::new(0..tier::pick(18, 360)).once().run(async |simulation| -> Outcome {
        let pair = Pair::start(simulation).await?;
        let server = pair.receiver().start_async_server(Counter(0)).await?;
        let counter = pair.sender().server(server.reference().clone().on(pair.lane()));

        let mut monitor = pair.sender().monitor(counter.reference().target().clone()).await?;
        for round in 0..MESSAGES {
            counter.cast(&text()).await;
            pair.after_round(round).await;
        }
        tokio::select! {
            biased;
            down = monitor.down() => assert_eq!(down.reason, ExitReason::NoConnection),
            sum = counter.call_with(&(), SETTLE_TIME) => assert_eq!(sum.unwrap_or(MESSAGES), MESSAGES),
        }

        pass(SETTLE_TIME).await;
        losses.fetch_add((server.call(&()).await? < MESSAGES).into(), Relaxed);
        Ok(())
    });
    assert!(losses.into_inner() > 0);
}

#[test]
fn a_lost_message_of_a_task_or_an_actor_fires_monitors_and_breaks_links_at_both_ends() {
    for is_by_actor in [false, true] {
        Sweep::new(0..tier::pick(18, 360)).once().run(async |simulation| -> Outcome {
            let pair = Pair::start(simulation).await?;
            let lane = pair.lane();
            let mut sender = trapping(pair.sender()).await?;
            let mut receiver = trapping(pair.receiver()).await?;
            let actor = pair.sender().spawn_actor(Forwarder(receiver.id(), lane)).await?;

            sender.monitor_on(receiver.id(), lane).await;
            sender.link(receiver.id()).await;
            for round in 0..MESSAGES {
                match is_by_actor {
                    true => sender.send(actor, &()).await?,
                    false => sender.send_on(receiver.id(), &text(), &options(lane)).await?,
                }
                pair.after_round(round).await;
            }

            pass(SETTLE_TIME).await;
            let exits = u64::from(lane.channel == ChannelId::DEFAULT);
            assert_eq!(tally(&mut sender), [0, 1, exits]);
            assert_eq!(tally(&mut receiver)[1..], [0, exits]);
            assert!(pair.sender().view().is_connected(pair.receiver().id()));
            Ok(())
        });
    }
}

#[test]
fn a_lane_with_only_calls_and_publications_since_its_last_probe_fires_nothing() {
    Sweep::new(0..6).once().run(async |simulation| -> Outcome {
        let pair = Pair::start(simulation).await?;
        let lane = pair.lane();
        let mut sender = trapping(pair.sender()).await?;
        let mut receiver = trapping(pair.receiver()).await?;
        let server = pair.receiver().start_async_server(Counter(0)).await?;
        let counter = pair.sender().server(server.reference().clone().on(lane));
        let topic = pair.sender().topic::<String>("news").await?.on(lane.channel)?;
        let _subscriber = pair.receiver().topic::<String>("news").await?.subscribe().await?;

        sender.monitor_on(receiver.id(), lane).await;
        sender.link(receiver.id()).await;
        counter.cast(&text()).await;
        for _ in 0..40 {
            topic.publish(&"y".repeat(2_000)).await?;
            assert_eq!(counter.call(&()).await?, 1);
            pass(SECOND).await;
        }
        pass(3 * SECOND).await;

        pair.reset();
        pass(SETTLE_TIME).await;
        assert_eq!([&mut sender, &mut receiver].map(tally), [[0; 3]; 2]);
        Ok(())
    });
}

fn options(lane: Lane) -> SendOptions {
    let options = SendOptions::default().channel(lane.channel);
    lane.key.into_iter().fold(options, SendOptions::key)
}

#[test]
fn a_supervisor_keeps_its_remote_child_until_the_session_ends() {
    Sweep::new(0..4).run(async |simulation| -> Outcome {
        let pair = Pair::start(simulation).await?;
        let starts = Arc::new(AtomicU64::new(0));
        let counted = Arc::clone(&starts);
        let (owner, host) = (pair.cluster.node(0).clone(), pair.cluster.node(1).clone());
        host.register_spawnable("child", move |process: Process, (): ()| {
            counted.fetch_add(1, Relaxed);
            idle(process)
        })?;
        let place =
            spawn_place(host.id(), "child", &(), SpawnOptions::default().name("child".parse()?))?;
        let child = ChildSpec::remote("child", move |_| vec![place.clone()]);
        owner.start_supervisor(Supervisor::new(Strategy::OneForOne).child(child)).await?;
        pass(SECOND).await;
        let mut monitor = host.monitor((host.id(), "child".parse::<ProcessName>()?)).await?;

        // The seed decides which of the two nodes has a message in doubt.
        pair.sender().send(pair.receiver().id(), &text(), &SendOptions::default()).await?;
        pass(SECOND).await;
        pair.reset();
        pass(SETTLE_TIME).await;
        assert_eq!(pair.sender().counters().losses.of(LossCause::BrokenLane), 1);
        assert_eq!((starts.load(Relaxed), monitor.try_down()), (1, None));

        pair.cluster.kill(0).await;
        assert_eq!(monitor.down().await.reason, ExitReason::NoConnection);
        Ok(())
    });
}
