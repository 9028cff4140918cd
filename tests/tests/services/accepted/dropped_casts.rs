//! A cast that is dropped although its server runs fires its sender's monitors, before the reply to a later call.

use partisan_proto::config::{ChannelOptions, Channels};
use partisan_proto::endpoint::Network;
use partisan_proto::interface::SpawnOptions as CoreSpawnOptions;
use partisan_proto::processes::Input as CoreInput;
use partisan_proto::{ChannelId, Contact, ExitReason, ProcessName, Signal};
use partisan_sim::services::{Simulation, Sweep};
use partisan_tokio::behaviour::{
    AsyncContext, AsyncServer, AsyncServerProcess, Info, Messages, Protocol, ServerRef,
    StartOptions,
};
use partisan_tokio::messaging::Lane;
use partisan_tokio::operations::LossCause;
use partisan_tokio::process::{Input, SpawnOptions};
use partisan_tokio::settings::Config;
use partisan_tokio::testing::LocalCluster;
use partisan_tokio::{CallOptions, Node, ProcessId};
use serde::{Deserialize, Serialize};

use crate::support::{Outcome, SECOND, cluster_with, pass};

const MAX_FRAME: u32 = 64 << 10;

#[derive(Debug, Serialize, Deserialize)]
struct Row {
    text: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    note: Option<String>,
}

#[derive(Debug, Serialize, Deserialize)]
enum Old {
    Add(Row),
}

#[derive(Debug, Serialize, Deserialize)]
enum New {
    Add(Row),
    Delete,
}

/// The protocol of a sender that knows one more cast than the server.
type Newer = Messages<(), u32, New>;

/// Counts its casts, and the unknown ones too if it takes those.
#[derive(Debug, Default)]
struct Archive {
    count: u32,
    takes_unknown: bool,
}

impl Protocol for Archive {
    type Call = ();
    type Reply = u32;
    type Cast = Old;
}

impl AsyncServer for Archive {
    async fn handle_call(&mut self, (): (), _: &AsyncContext) -> u32 {
        self.count
    }

    async fn handle_cast(&mut self, _: Old, _: &AsyncContext) {
        self.count += 1;
    }

    async fn handle_info(&mut self, info: Info, cx: &AsyncContext) {
        if self.takes_unknown { self.count += 1 } else { cx.unexpected(&info) }
    }
}

fn add(length: usize) -> New {
    New::Add(Row { text: "x".repeat(length), note: Some(String::new()) })
}

fn name() -> ProcessName {
    "archive".parse().unwrap()
}

/// Three nodes, with the archive on the first. The second channel has several lanes.
async fn start(
    simulation: &Simulation,
    archive: Archive,
) -> Outcome<(LocalCluster, ServerRef<Archive>)> {
    let channels = Channels::new([("bulk".parse()?, ChannelOptions::lanes(4))])?;
    let mut config = Config { channels, ..Config::default() };
    config.connections.max_frame = MAX_FRAME;
    let cluster = cluster_with(simulation, 3, config).await?;
    let options = StartOptions::default().name(name());
    let server =
        cluster.node(0).start_server_with(options, AsyncServerProcess::of_async(archive)).await?;
    pass(SECOND).await;
    let reference = server.reference().clone();
    Ok((cluster, reference))
}

/// The manual's recipe. Returns how many casts the server has handled, or `None` if they are not confirmed.
async fn confirm(node: &Node, server: &ServerRef<Newer>, cast: &New) -> Outcome<Option<u32>> {
    let mut monitor = node.monitor(server.target().clone()).await?;
    let server = node.server::<Newer>(server.clone());
    server.cast(cast).await;
    let count = server.call(&()).await?;
    let down = monitor.try_down().inspect(|down| assert_eq!(down.reason, ExitReason::NoConnection));
    Ok(down.is_none().then_some(count))
}

#[test]
fn the_recipe_confirms_only_casts_that_were_handled() {
    Sweep::new(0..8).run(async |simulation| -> Outcome {
        let (cluster, archive) = start(&simulation, Archive::default()).await?;
        let seed = simulation.seed();
        let sender = cluster.node((seed % 2) as usize);
        let server = match seed / 2 % 2 {
            0 => ServerRef::<Newer>::named(cluster.node(0).id(), name()),
            _ => ServerRef::new(archive.process().unwrap()),
        };

        let mut bad_casts = vec![New::Delete, New::Add(Row { text: String::new(), note: None })];
        bad_casts.extend((seed % 2 == 1).then(|| add(MAX_FRAME as usize)));
        // The monitor takes the default lane, and so may arrive after the cast.
        for key in 0..8 {
            let lane = Lane { channel: ChannelId(2), key: Some(key) };
            let server = server.clone().on(if seed < 4 { Lane::default() } else { lane });
            for cast in &bad_casts {
                assert_eq!(confirm(sender, &server, cast).await?, None, "{cast:?}");
            }
            // The notices on the other lanes would fire the next monitor too.
            pass(SECOND).await;
            assert_eq!(confirm(sender, &server, &add(1)).await?, Some(key as u32 + 1));
        }

        let unknown = cluster.node(0).counters().losses.of(LossCause::NotUnderstood);
        let unsendable = sender.counters().losses.of(LossCause::Unsendable);
        assert_eq!((unknown, unsendable), (8, 8 * (bad_casts.len() as u64 - 1)));
        Ok(())
    });
}

#[test]
fn no_link_and_no_monitor_of_another_node_or_process_fires() {
    Sweep::new(0..2).run(async |simulation| -> Outcome {
        let (cluster, archive) = start(&simulation, Archive::default()).await?;
        let sender = cluster.node(simulation.seed() as usize);
        let server = archive.process().unwrap();
        let other = cluster.node(0).attach(SpawnOptions::default()).await?;
        let mut linked = sender.attach(SpawnOptions::default().trap_exit()).await?;
        linked.link(server).await;
        linked.monitor(other.id()).await;
        let mut elsewhere = cluster.node(2).monitor(server).await?;

        let unencodable = New::Add(Row { text: String::new(), note: None });
        for cast in [New::Delete, unencodable] {
            assert_eq!(confirm(sender, &ServerRef::new(server), &cast).await?, None);
        }
        pass(SECOND).await;
        assert!(linked.try_receive().is_none() && elsewhere.try_down().is_none());

        cluster.node(0).exit(server, ExitReason::Kill).await?;
        assert!(matches!(linked.recv().await, Some(Input::Signal(Signal::Exit { .. }))));
        Ok(())
    });
}

#[test]
fn a_cast_that_handle_info_takes_is_handled() {
    Sweep::new(0..1).run(async |simulation| -> Outcome {
        let (cluster, archive) =
            start(&simulation, Archive { count: 0, takes_unknown: true }).await?;
        let server = ServerRef::new(archive.process().unwrap());
        assert_eq!(confirm(cluster.node(1), &server, &New::Delete).await?, Some(1));
        assert_eq!(cluster.node(0).counters().losses.faults(), 0);
        Ok(())
    });
}

#[test]
fn in_an_endpoint_the_monitor_fires_before_the_reply() -> Outcome {
    let mut network = Network::default();
    for _ in 0..2 {
        network.start(|options| options.config.connections.max_frame = MAX_FRAME)?;
    }
    let now = network.now();
    network[1].join(now, Contact::at(Network::address(0)))?;
    let archive = AsyncServerProcess::of_async(Archive::default());
    let server =
        ServerRef::<Newer>::new(network[0].spawn(now, archive, CoreSpawnOptions::default())?);
    network.run_for(SECOND);

    // A node knows which of its actors has sent a cast that is too large, so no bystander's monitor fires.
    for (node, cast, tells_all) in
        [(0, New::Delete, true), (1, New::Delete, true), (1, add(MAX_FRAME as usize), false)]
    {
        let now = network.now();
        let endpoint = &mut network[node];
        let [sender, bystander] =
            [(); 2].map(|()| endpoint.attach(now, CoreSpawnOptions::default()).unwrap());
        endpoint.act(now, bystander, |cx| cx.monitor(server.target().clone()))?;
        endpoint.act(now, sender, |cx| {
            cx.monitor(server.target().clone());
            server.cast(cx, &cast)?;
            server.call(cx, &(), Some(SECOND)).map(drop)
        })??;
        network.run_for(SECOND);

        let inputs = Vec::from_iter(std::iter::from_fn(|| network[node].receive(sender)));
        let is_in_order = matches!(
            inputs[..],
            [
                CoreInput::Signal(Signal::Down { .. }),
                CoreInput::Signal(Signal::Answer { result: Ok(_), .. })
            ]
        );
        assert!(is_in_order, "{inputs:?}");
        assert_eq!(network[node].receive(bystander).is_some(), tells_all);
    }
    Ok(())
}

/// Replies to a call once the process in it has exited.
#[derive(Debug)]
struct Standby;

impl Protocol for Standby {
    type Call = ProcessId;
    type Reply = ExitReason;
    type Cast = ();
}

impl AsyncServer for Standby {
    async fn handle_call(&mut self, primary: ProcessId, cx: &AsyncContext) -> ExitReason {
        cx.ended(primary).await
    }
}

#[test]
fn a_server_that_awaits_an_exit_goes_on_waiting() {
    Sweep::new(0..2).run(async |simulation| -> Outcome {
        let (cluster, archive) = start(&simulation, Archive::default()).await?;
        let sender = cluster.node(simulation.seed() as usize);
        let server = archive.process().unwrap();
        let standby = sender
            .start_server_with(StartOptions::default(), AsyncServerProcess::of_async(Standby))
            .await?;
        let reason = standby.send_request(&server, CallOptions::default()).await?;
        pass(SECOND).await;

        assert_eq!(confirm(sender, &ServerRef::new(server), &New::Delete).await?, None);
        cluster.node(0).exit(server, ExitReason::Kill).await?;
        assert_eq!(reason.answer().await?, ExitReason::Killed);
        Ok(())
    });
}
