//! The paths that are counted. Each builds a backlog of the given size, and then does [`ITEMS`]
//! items.

use std::cell::Cell;
use std::cmp::Ordering;
use std::error::Error;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::LocalBoxFuture;
use partisan_proto::endpoint::Network;
use partisan_proto::interface;
use partisan_tokio::behaviour::gen_event::{Ask, Bus, EventManager, Handled, Handler, HandlerId};
use partisan_tokio::behaviour::{ActorContext, AsyncServerProcess, ServerRef};
use partisan_tokio::leases::LeaseOptions;
use partisan_tokio::process::{Input, NodeFilter, Process, Signal, SpawnOptions};
use partisan_tokio::settings::DriverConfig;
use partisan_tokio::testing::{LocalCluster, SimulatedNetwork};
use partisan_tokio::{Keyed, KeyedOptions, Node, SendOptions};
use tokio::time::sleep;

use crate::callgrind::start_counting;
use crate::worker::{Await, Store, Worker};
use crate::{ITEMS, on_item};

pub(crate) type Outcome<T = ()> = Result<T, Box<dyn Error>>;
pub(crate) type Run = fn(usize) -> LocalBoxFuture<'static, Outcome>;

pub(crate) const PATHS: [(&str, Run); 14] = [
    ("call", |backlog| casts(backlog, Await::Call).boxed_local()),
    ("sleep", |backlog| casts(backlog, |_| Await::Sleep).boxed_local()),
    ("keyed-call", |backlog| keyed_calls(backlog).boxed_local()),
    ("endpoint-call", |backlog| async move { endpoint_casts(backlog, Await::Call) }.boxed_local()),
    ("endpoint-sleep", |backlog| {
        async move { endpoint_casts(backlog, |_| Await::Sleep) }.boxed_local()
    }),
    ("endpoint-keyed-call", |backlog| async move { endpoint_keyed_calls(backlog) }.boxed_local()),
    ("one-down", |backlog| casts(backlog, |_| Await::YieldBesideDowns(1)).boxed_local()),
    ("many-downs", |backlog| {
        casts(backlog, move |_| Await::YieldBesideDowns(backlog / 10)).boxed_local()
    }),
    ("exit-subscribers", |backlog| exits(backlog, subscribe).boxed_local()),
    ("exit-node-monitors", |backlog| exits(backlog, monitor_nodes).boxed_local()),
    ("exit-member-waiters", |backlog| exits(backlog, await_members).boxed_local()),
    ("event", |backlog| event(backlog, || Handled::Keep).boxed_local()),
    ("event-removal", |backlog| event(backlog, || Handled::Remove).boxed_local()),
    ("receive-match", |backlog| receive_match(backlog).boxed_local()),
];

/// Longer than any path takes.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(600);

async fn casts(backlog: usize, awaits: impl FnOnce(ServerRef<Store>) -> Await) -> Outcome {
    let node = start_node(1).await?;
    let store = node.start_async_server(Store).await?;
    let worker = node.start_async_server(Worker::new(awaits(store.reference().clone()))).await?;
    for _ in 0..backlog + ITEMS {
        worker.cast(&()).await;
    }
    sleep(TIMEOUT).await;
    Ok(())
}

async fn keyed_calls(backlog: usize) -> Outcome {
    let node = start_node(1).await?;
    let awaits = Await::Call(node.start_async_server(Store).await?.reference().clone());
    let leases = node.leases(LeaseOptions::single_node(&node.name())).await?;
    let workers =
        Keyed::start(&leases, KeyedOptions::new("workers")?, move |_| Worker::new(awaits.clone()))
            .await?;
    for _ in 0..backlog + ITEMS {
        let workers = workers.with_timeout(TIMEOUT);
        tokio::spawn(async move { workers.call("one", &()).await.expect("the call waits") });
    }
    sleep(TIMEOUT).await;
    Ok(())
}

fn endpoint_casts(backlog: usize, awaits: impl FnOnce(ServerRef<Store>) -> Await) -> Outcome {
    let (mut network, store) = start_endpoint()?;
    let now = network.now();
    let worker = AsyncServerProcess::of_async(Worker::new(awaits(store)));
    let worker = ServerRef::<Worker>::new(network[0].spawn(
        now,
        worker,
        interface::SpawnOptions::default(),
    )?);
    let sender = network[0].attach(now, interface::SpawnOptions::default())?;
    for _ in 0..backlog + ITEMS {
        network[0].act(now, sender, |cx| worker.cast(cx, &()))??;
    }
    network.run_for(TIMEOUT);
    Ok(())
}

fn endpoint_keyed_calls(backlog: usize) -> Outcome {
    let (mut network, store) = start_endpoint()?;
    let now = network.now();
    let endpoint = &mut network[0];
    endpoint.leases(now, LeaseOptions::single_node(endpoint.node().spec().name()))?;
    let create = move |_| Worker::new(Await::Call(store.clone()));
    let workers = endpoint.start_keyed(now, KeyedOptions::new("workers")?, create)?;
    let call = |_| endpoint.request(now, workers.call_with("one", &(), TIMEOUT));
    let _calls = Vec::from_iter((0..backlog + ITEMS).map(call));
    network.run_for(TIMEOUT);
    Ok(())
}

/// Each item is the exit of one process among many that have done `prepare`.
async fn exits(backlog: usize, prepare: impl AsyncFn(&mut Process) -> Outcome) -> Outcome {
    let node = start_node(2).await?;
    let mut processes = Vec::new();
    for _ in 0..backlog + ITEMS {
        let mut process = node.attach(SpawnOptions::default()).await?;
        prepare(&mut process).await?;
        processes.push(process);
    }

    start_counting();
    for process in processes {
        let mut monitor = node.monitor(process.id()).await?;
        drop(process);
        monitor.down().await;
        on_item();
    }
    Ok(())
}

async fn subscribe(process: &mut Process) -> Outcome {
    Ok(process.subscribe("default").await?)
}

async fn monitor_nodes(process: &mut Process) -> Outcome {
    process.monitor_nodes(NodeFilter::default()).await;
    Ok(())
}

async fn await_members(process: &mut Process) -> Outcome {
    process.await_members(None).await;
    let Some(Input::Signal(Signal::Members { version, .. })) = process.receive().await else {
        return Err("no members".into());
    };
    process.await_members(Some(version)).await;
    Ok(())
}

/// An event handler that returns what its function does.
#[derive(Debug)]
struct Client(fn() -> Handled);

impl Bus for Client {
    type Event = ();
    type Query = ();
    type Answer = ();
}

impl Handler<Self> for Client {
    fn handle_event(&mut self, (): &(), _: &mut ActorContext<'_>) -> Handled {
        SEEN.set(SEEN.get() + 1);
        // The handlers in the middle are the farthest from both ends of a list.
        match SEEN.get().cmp(&SKIPPED.get()) {
            Ordering::Less => return Handled::Keep,
            Ordering::Equal => start_counting(),
            Ordering::Greater => on_item(),
        }
        self.0()
    }

    fn handle_call(&mut self, (): (), _: &mut ActorContext<'_>) -> ((), Handled) {
        ((), Handled::Keep)
    }
}

thread_local! {
    /// How many handlers have received the event, and how many of the first are not counted.
    static SEEN: Cell<usize> = const { Cell::new(0) };
    static SKIPPED: Cell<usize> = const { Cell::new(0) };
}

/// Each item is one handler's share of an event.
async fn event(backlog: usize, handled: fn() -> Handled) -> Outcome {
    let mut manager = EventManager::<Client>::new().kind("client", move |_, _| Ok(Client(handled)));
    for number in 0..backlog + ITEMS {
        let id = HandlerId { kind: "client".into(), instance: Some(number.to_string()) };
        manager = manager.with(id, []);
    }
    SKIPPED.set(backlog / 2);
    start_node(1).await?.start_event_manager(manager).await?.call(&Ask::Notify(())).await?;
    Ok(())
}

/// Each item is a message that a waiting selective receive tests and skips.
async fn receive_match(backlog: usize) -> Outcome {
    let node = start_node(1).await?;
    let mut process = node.attach(SpawnOptions::default()).await?;
    let receiver = process.id();
    tokio::spawn(async move { process.receive_match(|_| false).await });
    let options = SendOptions::default();
    for _ in 0..backlog {
        node.send_to(receiver, &(), &options).await?;
    }
    sleep(Duration::from_millis(1)).await;

    start_counting();
    for _ in 0..ITEMS {
        node.send_to(receiver, &(), &options).await?;
        tokio::task::yield_now().await;
        on_item();
    }
    Ok(())
}

/// Starts a cluster that runs until the program ends, and returns its first node.
pub(crate) async fn start_node(size: usize) -> Outcome<&'static Node> {
    let driver =
        DriverConfig { network: Some(SimulatedNetwork::new(1)), ..DriverConfig::default() };
    let cluster = Box::leak(Box::new(LocalCluster::builder(size).driver(driver).start().await?));
    cluster.join_all(TIMEOUT).await?;
    Ok(cluster.node(0))
}

/// Starts an endpoint with a store.
fn start_endpoint() -> Outcome<(Network, ServerRef<Store>)> {
    let mut network = Network::default();
    network.start(|_| {})?;
    let now = network.now();
    let store = network[0].spawn(
        now,
        AsyncServerProcess::of_async(Store),
        interface::SpawnOptions::default(),
    )?;
    Ok((network, ServerRef::new(store)))
}
