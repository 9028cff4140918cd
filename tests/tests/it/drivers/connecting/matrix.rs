//! Each moment at which a peer looks reachable, crossed with each way to talk to it.
//!
//! A cluster has a contact and a third node, and another node joins it. At the moment, one node talks
//! to another in all ways at once. Only a task's plain send without a session may fail, and whatever
//! goes to a node that the overlay is not about to connect.

use std::error::Error;
use std::sync::Arc;

use futures_util::future::join_all;
use partisan_proto::config::ClientServerConfig;
use partisan_proto::endpoint::{EndpointOptions, Network};
use partisan_proto::interface::Lane;
use partisan_proto::processes::behaviour::ServerRef;
use partisan_proto::types::Tag;
use partisan_proto::{Config, Contact, Duration, ExitReason, NodeId, ProcessId, Signal};
use partisan_sim::services::{Simulation, Sweep};
use partisan_sim::{Latency, NetworkOptions, Restart, World, WorldOptions, check, tier};
use partisan_tokio::membership::View;
use partisan_tokio::messaging::{Overflow, SendReliable};
use partisan_tokio::process::{Input, Process, SpawnOptions};
use partisan_tokio::{CallOptions, Node, SendOptions, Service, Settings};
use tokio::time::{Instant, sleep_until, timeout};

use super::super::overlays::Overlay;
use super::super::scripted::{Log, Scripted, name};
use super::idioms::{Upload, Way};
use super::{BULK, Numbers, SECOND, STOP, TIMEOUT, call, cast, client, config, ms, server};

const CONTACT: usize = 0;
const THIRD: usize = 1;
const JOINER: usize = 2;
const MANAGERS: [Overlay; 5] =
    [Overlay::Mesh, Overlay::HyParView, Overlay::Scamp, Overlay::ClientServer, Overlay::Static];

/// The moments that a node's state shows, and the nodes that then talk.
const OF_THE_CORE: [(Moment, usize, usize); 9] = [
    (Moment::Up, JOINER, CONTACT),
    (Moment::Up, CONTACT, JOINER),
    (Moment::Up, THIRD, JOINER),
    (Moment::UpAfterRestart, CONTACT, JOINER),
    (Moment::UpAfterRestart, THIRD, JOINER),
    (Moment::Member, JOINER, CONTACT),
    (Moment::Member, JOINER, THIRD),
    (Moment::Member, CONTACT, JOINER),
    (Moment::Member, THIRD, JOINER),
];
/// The moments that an application learns of in other ways.
const OF_THE_API: [(Moment, usize, usize); 8] = [
    (Moment::Joined, JOINER, CONTACT),
    (Moment::Joined, JOINER, THIRD),
    (Moment::Ready, JOINER, CONTACT),
    (Moment::Ready, JOINER, THIRD),
    (Moment::FirstMessage, CONTACT, JOINER),
    (Moment::FirstBroadcast, THIRD, JOINER),
    (Moment::InGroup, JOINER, THIRD),
    (Moment::InGroup, THIRD, JOINER),
];
const WAYS: [&str; 13] = [
    "send",
    "acknowledged",
    "rpc",
    "rpc on bulk",
    "rpc_cast",
    "multicall",
    "call",
    "cast",
    "abcast",
    "monitor",
    "link",
    "spawn",
    "stream",
];

type Outcome<T = ()> = Result<T, Box<dyn Error + Send + Sync>>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Moment {
    Up,
    UpAfterRestart,
    Member,
    Joined,
    Ready,
    FirstMessage,
    FirstBroadcast,
    InGroup,
}

#[derive(Clone, Copy, Debug)]
struct Row {
    overlay: Overlay,
    latency: Duration,
    moment: Moment,
    from: usize,
    to: usize,
}

/// The logs of an actor that talks in all ways, and of the servers that it talks to.
#[derive(Debug, Default)]
struct Conversation {
    client: Log,
    server: Log,
    bulk_server: Log,
    /// If set, this replaces the conversation.
    upload: Option<Upload>,
}

impl Row {
    /// The quick tier takes every `step`th row.
    fn all(moments: &[(Moment, usize, usize)], step: usize) -> impl Iterator<Item = Self> {
        let setups = MANAGERS.into_iter().flat_map(|it| [(it, ms(1)), (it, ms(40))]);
        let rows = setups.flat_map(move |(overlay, latency)| {
            moments.iter().map(move |&(moment, from, to)| Self {
                overlay,
                latency,
                moment,
                from,
                to,
            })
        });
        rows.step_by(tier::pick(step, 1))
    }

    fn config(self) -> Config {
        config(self.overlay.config().manager)
    }

    /// Whether the moment must come. Under SCAMP, chance decides who is in whose view. Under the
    /// static manager, only the joiner lists its contact.
    fn must_connect(self) -> bool {
        match self.overlay {
            Overlay::Scamp | Overlay::Static => (self.from, self.to) == (JOINER, CONTACT),
            _ => true,
        }
    }

    /// Whether calls must work, by what the caller's node knows at the moment.
    fn is_promised(self, has_session: bool, is_member: bool) -> bool {
        let is_to_client = self.overlay == Overlay::ClientServer && self.to == JOINER;
        // A node is ready once it has a peer, which may be before it has that peer's members.
        let may_be_unknown = self.overlay != Overlay::Mesh || self.moment == Moment::Ready;
        assert!(is_member || has_session || may_be_unknown, "{self:?}");
        has_session || (is_member && !is_to_client)
    }

    fn has_come(self, node: &partisan_proto::Node, peer: NodeId) -> bool {
        match self.moment {
            Moment::Member => node.member(peer).is_some(),
            _ => node.routes().peer(peer).is_some(),
        }
    }

    fn is_promised_at(self, node: &partisan_proto::Node, peer: NodeId) -> bool {
        self.is_promised(node.routes().peer(peer).is_some(), node.member(peer).is_some())
    }
}

impl Conversation {
    /// The uploads for each row. The quick tier takes every `step`th.
    fn uploads(
        moments: &[(Moment, usize, usize)],
        ways: &[Way],
        step: usize,
    ) -> impl Iterator<Item = (Row, Self)> {
        let rows = Row::all(moments, 1).filter(|row| row.latency == ms(1));
        let all = rows.flat_map(|row| Upload::all(ways).map(move |upload| (row, Some(upload))));
        all.step_by(tier::pick(step, 1))
            .map(|(row, upload)| (row, Self { upload, ..Self::default() }))
    }

    fn servers(&self) -> [Scripted; 2] {
        [
            self.upload.as_ref().map_or_else(|| server(&self.server), Upload::store),
            server(&self.bulk_server),
        ]
    }

    fn client(&self, [server, bulk_server]: [ProcessId; 2]) -> Scripted {
        if let Some(upload) = &self.upload {
            return upload.actor(server);
        }
        client(&self.client, move |cx| {
            cx.monitor_node(server.node);
            cast(cx, server, 1);
            cx.monitor(server);
            cx.send(&server.into(), vec![9].into());
            call(cx, server, Lane::default(), TIMEOUT);
            call(cx, bulk_server, BULK, TIMEOUT);
            cx.link(server);
            cast(cx, server, 2);
            cast(cx, server, STOP);
        })
    }

    #[track_caller]
    fn assert_complete(&self, row: Row) {
        if let Some(upload) = &self.upload {
            return assert!(upload.is_right(), "{row:?}: {upload:?}");
        }
        let mut inputs = self.client.lines();
        inputs.sort();
        let expected = ["answer nothing", "answer nothing", "down shutdown", "exit shutdown"];
        assert_eq!(inputs, expected, "{row:?}");
        assert_eq!(self.server.lines(), ["cast 1", "cast 9", "request", "cast 2"], "{row:?}");
    }
}

#[test]
fn an_actor_calls_at_each_moment_in_a_world() {
    for seed in tier::seeds(0..4) {
        Row::all(&OF_THE_CORE, 4).for_each(|row| in_a_world(row, seed, &Conversation::default()));
    }
}

/// The network of endpoints has no latency, so the moment is found by single steps.
#[test]
fn an_actor_calls_at_each_moment_on_an_endpoint() {
    let rows = Row::all(&OF_THE_CORE, 4).filter(|row| row.latency == ms(1));
    rows.for_each(|row| on_endpoints(row, &Conversation::default()));
}

#[test]
fn tasks_and_actors_call_at_each_moment_on_a_node() {
    let is_service = false;
    on_tokio(is_service, 24);
}

#[test]
fn tasks_and_actors_call_at_each_moment_in_a_service() {
    let is_service = true;
    on_tokio(is_service, 27);
}

#[test]
fn no_loss_is_silent_at_any_moment_in_a_world_or_on_an_endpoint() {
    for (row, talk) in Conversation::uploads(&OF_THE_CORE, &Way::OF_ACTORS, 73) {
        in_a_world(row, 0, &talk);
    }
    for (row, talk) in Conversation::uploads(&OF_THE_CORE, &Way::OF_ACTORS, 73) {
        on_endpoints(row, &talk);
    }
}

#[test]
fn no_loss_is_silent_at_any_moment_on_tokio() {
    let moments = [&OF_THE_CORE[..], &OF_THE_API].concat();
    for is_service in [false, true] {
        let all = Conversation::uploads(&moments, &Way::ALL, 431);
        for (row, talk) in all.step_by(tier::pick_with_nightly(1, 3, 1)) {
            Sweep::new(0..1).once().run(async |simulation: Simulation| -> Outcome {
                _ = simulation.network().clone().latency(row.latency, row.latency);
                run_row(&simulation, row, is_service, &talk).await
            });
        }
    }
}

fn tags(node: usize) -> Vec<Tag> {
    let ClientServerConfig { server_tag, client_tag, .. } = ClientServerConfig::default();
    vec![if node == JOINER { client_tag } else { server_tag }]
}

fn in_a_world(row: Row, seed: u64, talk: &Conversation) {
    let config = Arc::new(row.config());
    let network = NetworkOptions { latency: Latency::fixed(row.latency), ..Default::default() };
    let options = WorldOptions { seed, config: config.clone(), network, ..Default::default() };
    let mut world = World::new(options);
    check::watch(&mut world);
    (0..3).for_each(|node| _ = world.add_tagged(config.clone(), tags(node)));
    world.join(THIRD, CONTACT);
    world.run_for(TIMEOUT);
    if row.moment == Moment::UpAfterRestart {
        world.join(JOINER, CONTACT);
        world.run_for(TIMEOUT);
        world.crash(JOINER);
        world.run_for(20 * SECOND);
        world.restart(JOINER, Restart { keep_state: false, new_address: false });
    }

    let servers = talk.servers().map(|server| world.spawn(row.to, server).unwrap());
    let peer = servers[0].node;
    world.join(JOINER, CONTACT);
    let has_come = |world: &World| row.has_come(world.hosts()[row.from].node().unwrap(), peer);
    if !world.run_until(has_come, 2 * TIMEOUT) {
        return assert!(!row.must_connect(), "{row:?}");
    }

    if row.is_promised_at(world.hosts()[row.from].node().unwrap(), peer) {
        world.spawn(row.from, talk.client(servers)).unwrap();
        world.run_for(TIMEOUT);
        talk.assert_complete(row);
        assert_eq!(world.violations(), [], "{row:?}");
    }
}

fn on_endpoints(row: Row, talk: &Conversation) {
    let mut network = Network::default();
    let options = |node| {
        move |options: &mut EndpointOptions| {
            options.config = row.config();
            options.tags = tags(node);
            options.stored = None;
        }
    };
    let join = |network: &mut Network, node: usize| {
        let now = network.now();
        network[node].join(now, Contact::at(Network::address(CONTACT))).unwrap();
    };
    (0..3).for_each(|node| _ = network.start(options(node)).unwrap());
    join(&mut network, THIRD);
    network.run_for(TIMEOUT);
    if row.moment == Moment::UpAfterRestart {
        join(&mut network, JOINER);
        network.run_for(TIMEOUT);
        network.restart(JOINER, options(JOINER)).unwrap();
        while network[row.from].node().routes().peer(network[JOINER].id()).is_some() {
            assert!(network.step(), "{row:?}");
        }
    }

    let now = network.now();
    let servers =
        talk.servers().map(|it| network[row.to].spawn(now, it, Default::default()).unwrap());
    let peer = servers[0].node;
    join(&mut network, JOINER);
    while !row.has_come(network[row.from].node(), peer) {
        if network.now() > now + 2 * TIMEOUT {
            return assert!(!row.must_connect(), "{row:?}");
        }
        if !network.step() {
            network.run_for(ms(10));
        }
    }

    if row.is_promised_at(network[row.from].node(), peer) {
        let now = network.now();
        network[row.from].spawn(now, talk.client(servers), Default::default()).unwrap();
        network.run_for(TIMEOUT);
        talk.assert_complete(row);
    }
}

fn on_tokio(is_service: bool, quick_step: usize) {
    for row in Row::all(&[&OF_THE_CORE[..], &OF_THE_API].concat(), quick_step) {
        // The seed also selects the joiner's name, and so which of two nodes dials first.
        Sweep::new(tier::pick(0..1, 0..3)).once().run(async |simulation: Simulation| -> Outcome {
            _ = simulation.network().clone().latency(row.latency, row.latency);
            run_row(&simulation, row, is_service, &Conversation::default())
                .await
                .map_err(|error| format!("{row:?}: {error}").into())
        });
    }
}

async fn run_row(
    simulation: &Simulation,
    row: Row,
    is_service: bool,
    talk: &Conversation,
) -> Outcome {
    let start = async |node: usize| -> Outcome<Node> {
        let name = format!("n{}@h{node}", simulation.seed()).parse()?;
        let mut settings = Settings::new(name).config(row.config()).driver(simulation.driver());
        settings.tags = tags(node);
        if !is_service {
            return Ok(Node::start(settings).await?);
        }
        let service = Service::start(settings).await?;
        let node = service.node().clone();
        tokio::spawn(service.run());
        Ok(node)
    };
    let mut nodes = [start(CONTACT).await?, start(THIRD).await?, start(JOINER).await?];
    let contact = Contact::from(&*nodes[CONTACT].spec());
    nodes[THIRD].join(contact.clone()).await?;
    sleep_until(Instant::now() + TIMEOUT).await;
    if row.moment == Moment::UpAfterRestart {
        nodes[JOINER].join(contact.clone()).await?;
        sleep_until(Instant::now() + TIMEOUT).await;
        simulation.network().kill(nodes[JOINER].id());
        sleep_until(Instant::now() + 2 * SECOND).await;
        nodes[JOINER] = start(JOINER).await?;
    }

    let [from, to] = [row.from, row.to].map(|node| &nodes[node]);
    let [one, other] = talk.servers();
    let servers = [to.spawn_actor(one).await?, to.spawn_actor(other).await?];
    let arrivals = Log::default();
    let victims = serve(to, &arrivals).await?;
    match timeout(2 * TIMEOUT, await_moment(row.moment, &nodes[JOINER], contact, [from, to])).await
    {
        Ok(result) => result?,
        Err(_) if row.must_connect() => return Err("the moment does not come".into()),
        Err(_) => return Ok(()),
    }

    let view = from.view();
    let has_session = view.is_connected(to.id());
    if !row.is_promised(has_session, view.is_member(to.id())) && !from.config().on_demand.enabled {
        return Ok(());
    }
    if let Some(upload) = &talk.upload {
        upload.start(from, servers[0]);
        sleep_until(Instant::now() + SECOND).await;
        talk.assert_complete(row);
        return Ok(());
    }

    from.spawn_actor(talk.client(servers)).await?;
    let ways = WAYS.iter().filter(|way| has_session || **way != "send");
    let results = join_all(ways.clone().map(|way| try_way(way, from.clone(), victims))).await;
    for (way, result) in ways.zip(results) {
        result.map_err(|error| format!("{way}: {error}"))?;
    }

    sleep_until(Instant::now() + SECOND).await;
    talk.assert_complete(row);
    let arrivals = arrivals.lines();
    let expected = ["rpc_cast", "cast 1", "cast 2", "cast 3", "cast 4"];
    let missing = expected.iter().filter(|line| !arrivals.iter().any(|it| it == *line));
    assert!(missing.eq((!has_session).then_some(&"cast 4")), "{row:?}: {arrivals:?}");
    Ok(())
}

/// Starts what the tasks talk to. Returns a process to monitor, and one to link to.
async fn serve(node: &Node, arrivals: &Log) -> Outcome<[ProcessId; 2]> {
    let log = arrivals.clone();
    node.register_function("note", move |way: String| {
        log.push(way);
        async { Ok::<_, ()>(()) }
    })?;
    node.register_spawnable("job", |_: Process, (): ()| async {})?;
    node.spawn_actor_with(SpawnOptions::default().name(name("server")), server(arrivals)).await?;

    let mut streams = node.listen_for_streams(name("files")).await?;
    tokio::spawn(async move {
        while let Some(mut stream) = streams.accept().await {
            while let Ok(Some(_)) = stream.recv().await {}
            stream.confirm().unwrap();
        }
    });
    Ok([node.spawn_actor(server(arrivals)).await?, node.spawn_actor(server(arrivals)).await?])
}

/// Starts the join, and returns at the moment.
async fn await_moment(
    moment: Moment,
    joiner: &Node,
    contact: Contact,
    [from, to]: [&Node; 2],
) -> Outcome {
    let forever = 10 * TIMEOUT;
    let mut inbox = from.inbox()?;
    let mut broadcasts = from.broadcasts("default", Overflow::Wait)?;
    let member = to.attach(SpawnOptions::default()).await?;
    if moment == Moment::InGroup {
        to.group("all").await?.join(member.id()).await?;
    }
    match moment {
        Moment::Joined => _ = joiner.sync_join(contact, forever).await?,
        _ => joiner.join(contact).await?,
    }

    let has_peer = |view: &View| !view.neighbors.is_empty();
    match moment {
        Moment::Up | Moment::UpAfterRestart => {
            from.wait_until(forever, |view| view.is_connected(to.id())).await?;
        }
        Moment::Member => from.wait_until(forever, |view| view.is_member(to.id())).await?,
        Moment::Joined => {}
        Moment::Ready => {
            while joiner.ready().await.is_err() {
                sleep_until(Instant::now() + ms(1)).await;
            }
        }
        Moment::FirstMessage => {
            to.wait_until(forever, has_peer).await?;
            to.send(from.id(), "hello", &SendOptions::default()).await?;
            inbox.recv().await;
        }
        Moment::FirstBroadcast => {
            to.wait_until(forever, has_peer).await?;
            to.broadcast("default", "hello").await?;
            broadcasts.recv().await;
        }
        Moment::InGroup => {
            let mut members = from.group("all").await?.follow().await?;
            members.wait_for(|members| members.contains(&member.id())).await?;
        }
    }
    Ok(())
}

async fn try_way(way: &str, node: Node, [monitored, linked]: [ProcessId; 2]) -> Outcome {
    let to = monitored.node;
    let server = node.server(ServerRef::<Numbers>::named(to, name("server")));
    let stop = async |process| node.server(ServerRef::<Numbers>::new(process)).cast(&STOP).await;
    match way {
        "send" => node.send_to((to, name("server")), &4_u8, &SendOptions::default()).await?,
        "acknowledged" => {
            let destination = partisan_proto::wire::Destination::name("server").unwrap();
            node.send_reliable(SendReliable { destination, ..SendReliable::of(to, &3_u8)? })
                .await?;
        }
        "rpc" => node.rpc(to, "note", way, TIMEOUT).await?,
        "rpc on bulk" => {
            node.rpc(to, "note", way, CallOptions::from(TIMEOUT).channel(BULK.channel)).await?
        }
        "rpc_cast" => node.rpc_cast(to, "note", way, TIMEOUT).await?,
        "multicall" => node.rpc_multicall([to], "note", way, TIMEOUT).await.remove(0).1?,
        "call" => server.call(&()).await?,
        "cast" => server.cast(&1).await,
        "abcast" => node.servers::<Numbers>([to], name("server")).cast(&2).await,
        "monitor" => {
            let mut monitor = node.monitor(monitored).await?;
            stop(monitored).await;
            assert_eq!(monitor.down().await.reason, ExitReason::Shutdown);
        }
        "link" => {
            let mut process = node.attach(SpawnOptions::default().trap_exit()).await?;
            process.link(linked).await;
            stop(linked).await;
            let input = process.receive().await;
            let Some(Input::Signal(Signal::Exit { reason: ExitReason::Shutdown, .. })) = input
            else {
                return Err(format!("{input:?}").into());
            };
        }
        "spawn" => _ = node.spawn_on(to, "job", &(), SpawnOptions::default()).await?,
        "stream" => node.open_stream((to, name("files")), &(), TIMEOUT).await?.finish().await?,
        _ => unreachable!("{way}"),
    }
    Ok(())
}
