//! Each way to send, in a plain awaited loop, far beyond the bound of each queue on its path. In a healthy
//! cluster, all messages that a send has accepted must arrive, once and in order.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use partisan_proto::driver::mailbox::Load;
use partisan_proto::endpoint::Network;
use partisan_proto::interface::SpawnOptions as CoreSpawnOptions;
use partisan_proto::processes::behaviour::SystemRequest;
use partisan_proto::processes::{Actor, ActorContext, Input};
use partisan_proto::types::write_whole;
use partisan_proto::wire::Destination;
use partisan_proto::{CommandError, Contact, ExitReason, ProcessId};
use partisan_sim::services::{Simulation, Sweep};
use partisan_sim::tier;
use partisan_tokio::behaviour::{
    AsyncContext, AsyncServer, AsyncServerProcess, Info, Protocol, ServerRef,
};
use partisan_tokio::messaging::SendReliable;
use partisan_tokio::process::SpawnOptions;
use partisan_tokio::settings::DriverConfig;
use partisan_tokio::testing::LocalCluster;
use partisan_tokio::{CallOptions, Node, ProcessName, SendOptions};
use rand_core::{Rng, SeedableRng};
use rand_pcg::Pcg32;

use crate::support::{MINUTE, Outcome, SECOND, ms, pass};

/// More than twice what a server buffers and its mailbox holds, and 2.4 times the queue for a member.
const COUNT: u32 = 2_500;
const MAILBOX: Load = Load { messages: 50, bytes: 1 << 20 };
/// Longer than the wait of a crashed actor for its receivers.
const STALL: Duration = Duration::from_secs(3);

type Row = (u32, String);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Way {
    Cast,
    CastToServers,
    NodeSend,
    /// Behind a monitor, so that it is queued for a connecting member.
    ProcessSend,
    /// With dropped handles.
    Acknowledged,
    RpcCast,
    Actor,
    ActorThatCrashes,
    Timers,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Receiver {
    Connecting,
    BehindSlowLink,
    Busy,
    Starting,
    Suspended,
}

const ACTORS: [Way; 3] = [Way::Actor, Way::ActorThatCrashes, Way::Timers];

/// The numbers of the rows that have arrived.
#[derive(Clone, Debug, Default)]
struct Arrived(Arc<Mutex<Vec<u32>>>);

impl Arrived {
    fn push(&self, (number, _): Row) {
        self.0.lock().unwrap().push(number);
    }

    fn list(&self) -> Vec<u32> {
        self.0.lock().unwrap().clone()
    }
}

/// Stores casts and plain messages. A call keeps it busy.
#[derive(Debug)]
struct Store(Arrived);

impl Protocol for Store {
    type Call = ();
    type Reply = ();
    type Cast = Row;
}

impl AsyncServer for Store {
    async fn handle_call(&mut self, (): (), cx: &AsyncContext) {
        cx.sleep(STALL).await;
    }

    async fn handle_cast(&mut self, row: Row, _: &AsyncContext) {
        self.0.push(row);
    }

    async fn handle_info(&mut self, info: Info, _: &AsyncContext) {
        if let Info::Message { payload, .. } = info {
            self.0.push(postcard::from_bytes(&payload).unwrap());
        }
    }
}

/// Sends all rows in its first step.
#[derive(Debug)]
struct Flood(Way, ProcessId);

impl Actor for Flood {
    fn start(&mut self, cx: &mut ActorContext<'_>) {
        let Self(way, store) = *self;
        for number in 0..COUNT {
            match way {
                Way::Timers => _ = cx.send_after(ms(1), store, write_whole(&row(number)).unwrap()),
                _ => ServerRef::<Store>::new(store).cast(cx, &row(number)).unwrap(),
            }
        }
        if way == Way::ActorThatCrashes {
            cx.end(ExitReason::from_text("a bug"));
        }
    }

    fn handle(&mut self, _: &mut ActorContext<'_>, _: Input) {}
}

fn row(number: u32) -> Row {
    (number, "x".repeat(180))
}

fn store_name() -> ProcessName {
    "store".parse().unwrap()
}

/// Sends all rows. Returns the numbers of those whose send has not failed.
async fn flood(node: &Node, way: Way, store: ProcessId) -> Outcome<Vec<u32>> {
    if ACTORS.contains(&way) {
        node.spawn_actor(Flood(way, store)).await?;
        return Ok(Vec::from_iter(0..COUNT));
    }

    let process = node.attach(SpawnOptions::default()).await?;
    process.monitor(store).await;
    let server = node.server::<Store>(store);
    let servers = node.servers::<Store>([store.node], store_name());
    let mut accepted = Vec::new();
    for number in 0..COUNT {
        let row = row(number);
        let is_accepted = match way {
            Way::NodeSend => node.send_to(store, &row, &SendOptions::default()).await.is_ok(),
            Way::ProcessSend => process.send(store, &row).await.is_ok(),
            Way::Acknowledged => {
                let destination = Destination::of(&store.into());
                let message = SendReliable::of(store.node, &row)?;
                node.begin_reliable(SendReliable { destination, ordered: true, ..message })
                    .await
                    .is_ok()
            }
            Way::RpcCast => {
                node.rpc_cast(store.node, "store", &row, CallOptions::default()).await.is_ok()
            }
            Way::CastToServers => {
                servers.cast(&row).await;
                true
            }
            _ => {
                server.cast(&row).await;
                true
            }
        };
        accepted.extend(is_accepted.then_some(number));
    }
    Ok(accepted)
}

/// Starts a store with a small mailbox, and a slow function that stores too.
async fn start_store(host: &Node, receiver: Receiver, arrived: &Arrived) -> Outcome<ProcessId> {
    let log = arrived.clone();
    host.register_function("store", move |row: Row| {
        log.push(row);
        async {
            pass(ms(100)).await;
            Ok::<_, ()>(())
        }
    })?;

    let mut store = AsyncServerProcess::of_async(Store(arrived.clone()));
    if receiver == Receiver::Starting {
        store = store.awaiting_start();
    }
    let options =
        SpawnOptions::default().name(store_name()).mailbox(MAILBOX.messages, MAILBOX.bytes);
    Ok(host.spawn_actor_with(options, store).await?)
}

async fn check(simulation: &Simulation, way: Way, receiver: Receiver, is_local: bool) -> Outcome {
    let mut random = Pcg32::seed_from_u64(simulation.seed());
    let latency = ms(1 + random.next_u64() % 40);
    _ = simulation.network().clone().latency(latency, latency);
    let driver =
        DriverConfig { lane_queue_bytes: 64 << 10, running_functions: 500, ..simulation.driver() };
    let cluster = LocalCluster::builder(3).driver(driver).start().await?;
    let host = cluster.node(1);
    let sender = if is_local { host } else { cluster.node(2) };
    let arrived = Arrived::default();
    let store = start_store(host, receiver, &arrived).await?;
    let server = sender.server::<Store>(store);

    host.sync_join(cluster.contact(0), MINUTE).await?;
    cluster.node(2).join(cluster.contact(0)).await?;
    cluster.node(2).wait_until(MINUTE, |view| view.is_member(host.id())).await?;
    if receiver != Receiver::Connecting {
        pass(SECOND).await;
    }
    match receiver {
        Receiver::BehindSlowLink => simulation.network().slow(sender.id(), host.id(), Some(50_000)),
        Receiver::Busy => drop(tokio::spawn({
            let server = host.server::<Store>(store);
            async move { server.call(&()).await }
        })),
        Receiver::Suspended => server.suspend().await?,
        Receiver::Connecting | Receiver::Starting => {}
    }

    // System requests must pass the full mailbox, however many they are.
    let release = async {
        pass(STALL).await;
        let request = match receiver {
            Receiver::Starting => SystemRequest::Start,
            Receiver::Suspended => SystemRequest::Resume,
            _ => return Ok(()),
        };
        for _ in 0..20 {
            server.status().await?;
        }
        match request {
            SystemRequest::Start => server.system::<u8>(request).await.map(drop),
            _ => server.resume().await,
        }
    };
    let (accepted, released) = tokio::join!(flood(sender, way, store), release);
    released?;
    pass(MINUTE).await;

    let accepted = accepted?;
    let arrived = arrived.list();
    let scene = format!("{way:?} to {receiver:?}, local: {is_local}");
    assert_eq!(arrived.len(), accepted.len(), "{scene}");
    assert!(arrived == accepted, "{scene}: out of order");
    // Only a plain `send` refuses a member that is connecting.
    let may_fail = (way, receiver) == (Way::NodeSend, Receiver::Connecting);
    assert!(may_fail || accepted.len() == COUNT as usize, "{scene}");
    assert_eq!(sender.counters().casts_lost, 0, "{scene}");
    Ok(())
}

fn sweep(way: Way) {
    let remote = [Receiver::Connecting, Receiver::BehindSlowLink].map(|it| (it, false));
    let stalled = [Receiver::Busy, Receiver::Starting, Receiver::Suspended];
    let stalled = stalled.into_iter().flat_map(|it| [(it, false), (it, true)]);
    for (receiver, is_local) in remote.into_iter().chain(stalled) {
        Sweep::new(0..tier::pick(1, 10))
            .once()
            .run(async |simulation| check(&simulation, way, receiver, is_local).await);
    }
}

macro_rules! sweeps {
    ($($(#[$attribute:meta])? $name:ident: $way:ident,)*) => {$(
        #[test]
        $(#[$attribute])?
        fn $name() {
            sweep(Way::$way);
        }
    )*};
}

sweeps! {
    all_casts_arrive: Cast,
    all_casts_of_an_actor_that_crashes_arrive: ActorThatCrashes,
    #[ignore = "long tier"] all_casts_to_several_servers_arrive: CastToServers,
    #[ignore = "long tier"] all_messages_of_a_node_arrive: NodeSend,
    #[ignore = "long tier"] all_messages_of_a_process_arrive: ProcessSend,
    #[ignore = "long tier"] all_acknowledged_messages_arrive: Acknowledged,
    #[ignore = "long tier"] all_casts_to_a_function_arrive: RpcCast,
    #[ignore = "long tier"] all_casts_of_an_actor_arrive: Actor,
    #[ignore = "long tier"] all_delayed_messages_arrive: Timers,
}

/// Three endpoints with small queues. The third has just learned of the second.
fn endpoints() -> Network {
    let mut network = Network::default();
    for _ in 0..3 {
        let started = network.start(|options| {
            options.host.mailbox = MAILBOX;
            options.limits.queue.payload_bytes = 64 << 10;
        });
        started.unwrap();
    }
    for node in [1, 2] {
        network.run_for(SECOND);
        let now = network.now();
        network[node].join(now, Contact::at(Network::address(0))).unwrap();
    }
    let host = network[1].id();
    while !network[2].node().routes().is_connecting(host) {
        assert!(network.step());
    }
    network
}

fn check_endpoints(way: Way, receiver: Receiver, sender: usize) {
    let mut network = endpoints();
    let arrived = Arrived::default();
    let mut store = AsyncServerProcess::of_async(Store(arrived.clone()));
    if receiver == Receiver::Starting {
        store = store.awaiting_start();
    }
    let now = network.now();
    let store = network[1].spawn(now, store, CoreSpawnOptions::default()).unwrap();
    let operator = network[sender].attach(now, CoreSpawnOptions::default()).unwrap();
    let server = ServerRef::<Store>::new(store);
    let ask = |network: &mut Network, request: Option<SystemRequest>| -> Result<_, CommandError> {
        let now = network.now();
        network[sender].act(now, operator, |cx| match request {
            Some(request) => _ = server.system::<()>(cx, &request, None),
            None => _ = server.call(cx, &(), None),
        })?;
        network.run_for(ms(10));
        Ok(())
    };

    match receiver {
        Receiver::Busy => ask(&mut network, None).unwrap(),
        Receiver::Suspended => ask(&mut network, Some(SystemRequest::Suspend)).unwrap(),
        _ => {}
    }
    let now = network.now();
    network[sender].spawn(now, Flood(way, store), CoreSpawnOptions::default()).unwrap();
    network.run_for(STALL);
    (0..20).for_each(|_| ask(&mut network, Some(SystemRequest::Status)).unwrap());
    for request in [SystemRequest::Start, SystemRequest::Resume] {
        ask(&mut network, Some(request)).unwrap();
    }
    network.run_for(STALL);

    let scene = format!("{way:?} to {receiver:?}, from node {sender}");
    assert_eq!(arrived.list().len(), COUNT as usize, "{scene}");
    assert!(arrived.list().is_sorted(), "{scene}");
}

#[test]
fn all_messages_of_an_endpoint_arrive() {
    for way in tier::pick(vec![Way::ActorThatCrashes], ACTORS.to_vec()) {
        check_endpoints(way, Receiver::Connecting, 2);
        for receiver in [Receiver::Busy, Receiver::Starting, Receiver::Suspended] {
            [1, 2].into_iter().for_each(|sender| check_endpoints(way, receiver, sender));
        }
    }
}
