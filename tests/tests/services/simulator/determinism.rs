//! Determinism: two runs of one seed are identical, whatever the application calls.
//!
//! Several tasks of each node call the whole API at once, while nodes stop and connections break.
//! Each task reports every outcome to a witness node, so the order in which tasks wake shows in the
//! traffic that the sweep compares. A test in `house_rules` checks that this file calls each public
//! method of `Node`.

use std::fmt::Debug;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use bytes::Bytes;
use partisan_proto::config::{HandlerOptions, HyParViewConfig, StoreConfig};
use partisan_proto::interface::{ExchangeSelector, Fetched};
use partisan_proto::types::{HandlerName, MessageId};
use partisan_proto::wire::BroadcastMessage;
use partisan_sim::services::{ServiceFault, Simulation, Sweep};
use partisan_sim::showcase::applications::kv::{Kv, Limits};
use partisan_sim::tier;
use partisan_tokio::behaviour::gen_event::{Bus, EventManager};
use partisan_tokio::behaviour::gen_statem::{Event, GenStatem, Initial, Transition};
use partisan_tokio::behaviour::supervisor::Strategy;
use partisan_tokio::behaviour::{
    ActorContext, AsyncContext, AsyncServer, CallResult, Caller, GenServer, Next, Protocol,
    ServerProcess, StartOptions, Supervisor,
};
use partisan_tokio::leases::LeaseOptions;
use partisan_tokio::membership::{CostOracle, NodeSpec};
use partisan_tokio::messaging::{
    BroadcastHandler, HandlerError, LabelName, Overflow, SendReliable, StreamError,
};
use partisan_tokio::operations::HealthError;
use partisan_tokio::process::{Input, NodeFilter, Process, SpawnOptions};
use partisan_tokio::settings::DiscoveryConfig;
use partisan_tokio::testing::interposition::{Passing, Verdict};
use partisan_tokio::*;
use tokio::io::AsyncWriteExt;
use tokio::time::timeout;

use crate::support::{MINUTE, Outcome, SECOND, pass};

const MACHINES: [&str; 3] = ["a@one", "b@two", "c@three"];

/// One of the tasks of a node.
struct Task {
    node: Node,
    peer: NodeId,
    number: u8,
    /// A node outside the cluster, and its peer, to which it sends each outcome.
    witness: (Node, NodeId),
}

impl Task {
    fn report(&self, outcome: impl Debug) {
        let report = (self.node.id(), self.number, format!("{outcome:?}"));
        let _ = self.witness.0.try_send(self.witness.1, &report, &SendOptions::default());
    }

    fn name(&self, prefix: &str) -> ProcessName {
        ProcessName::new(&format!("{prefix}{}", self.number)).unwrap()
    }
}

/// Reports the value of each expression.
macro_rules! report {
    ($task:expr; $($outcome:expr;)*) => {$({
        let outcome = $outcome;
        $task.report(outcome);
    })*};
}

/// A server of every kind, a store of broadcasts and an oracle.
#[derive(Debug)]
struct Echo;

impl Protocol for Echo {
    type Call = u8;
    type Reply = u8;
    type Cast = ();
}

impl GenServer for Echo {
    type Continue = ();

    fn handle_call(
        &mut self,
        call: u8,
        _: Caller<u8>,
        _: &mut ActorContext<'_>,
    ) -> CallResult<Self> {
        CallResult::reply(call)
    }

    fn handle_cast(&mut self, (): (), _: &mut ActorContext<'_>) -> Next<Self> {
        Next::Wait
    }
}

impl AsyncServer for Echo {
    async fn handle_call(&mut self, call: u8, cx: &AsyncContext) -> u8 {
        cx.sleep(SECOND / 100).await;
        call
    }
}

impl GenStatem for Echo {
    type State = ();
    type Content = ();
    type Timer = ();

    fn init(&mut self, _: &mut ActorContext<'_>) -> Initial<Self> {
        Initial::state(())
    }

    fn handle_event(
        &mut self,
        (): &(),
        event: &Event<Self>,
        _: &mut ActorContext<'_>,
    ) -> Transition<Self> {
        match event {
            Event::Call(caller, call) => Transition::keep().reply(*caller, *call),
            _ => Transition::keep(),
        }
    }
}

#[derive(Debug)]
struct News;

impl Bus for News {
    type Event = ();
    type Query = ();
    type Answer = ();
}

impl BroadcastHandler for Echo {
    async fn merge(&mut self, _: Arc<BroadcastMessage>) -> Result<bool, HandlerError> {
        Ok(false)
    }

    async fn is_stale(&mut self, _: MessageId, _: Bytes) -> bool {
        true
    }

    async fn fetch(&mut self, _: MessageId, _: Bytes) -> Fetched {
        Fetched::Missing
    }
}

impl messaging::BroadcastStore for Echo {
    type Key = u8;
    type Value = ();

    async fn merge(&self, _: u8, (): ()) -> Result<bool, HandlerError> {
        Ok(true)
    }

    async fn is_stale(&self, _: u8) -> bool {
        false
    }

    async fn fetch(&self, _: u8) -> Option<()> {
        None
    }

    async fn exchange(&self, _: NodeId) -> Result<(), HandlerError> {
        Ok(())
    }
}

impl CostOracle for Echo {
    async fn cost(&mut self, _: Arc<NodeSpec>) -> Option<u32> {
        Some(1)
    }
}

fn contact(host: &str) -> Contact {
    Contact::at(format!("{host}:9000").parse().unwrap())
}

async fn membership(task: &Task) -> Outcome {
    let node = &task.node;
    let peer = task.peer;
    node.channel("default").ok_or("no channel")?;
    let _discoveries = node.discover_all(&DiscoveryConfig::default())?;
    let mut events = node.events();
    report! { task;
        node.join(contact("one")).await;
        node.try_join(contact("two"), SECOND).await;
        node.sync_join(contact("three"), SECOND).await;
        node.wait_until(SECOND, |view| view.is_connected(peer)).await;
        timeout(SECOND, events.next()).await;
        (node.name(), node.spec(), node.instance(), &node.config().calls, node.recovered());
        (node.view().members, node.members(), node.name_of(peer), node.connections());
        (node.is_connected(peer), node.peers(), node.neighbors(), node.partitions(), node.counters());
        node.peer(peer).await;
        node.disk().read("missing").await;
        node.joins().await;
        node.cancel_join("nowhere:1".parse().unwrap()).await;
        node.views().await;
        (node.set_tags([]), node.tags());
        node.member_tags(SECOND).await;
        node.roster().await;
        match node.roster_events().await {
            Ok(mut events) => Ok(events.recv().await),
            Err(error) => Err(error),
        };
        node.health().await;
        node.live().await;
        (node.delay_ready(), node.ready().await).1;
        node.ready().await;
        node.wait_until_ready(SECOND).await;
        node.metrics_text().await.is_empty();
        node.trace_calls(|_| None, |_, _| {});
    }
    Ok(())
}

async fn messages(task: &Task) -> Outcome {
    let node = &task.node;
    let peer = task.peer;
    let name = task.name("box");
    let mut mailbox = node.register(name.as_str())?;
    let _inbox = node.inbox();
    let options = SendOptions::default().destination(name.as_str())?;
    let label = node.label("room")?;
    let bytes = Bytes::from(vec![task.number; 600]);
    let mut heard = node.broadcasts("default", Overflow::Wait)?;
    node.interpose("late", |_: &Passing<'_>| Verdict::Delay(SECOND / 100));
    report! { task;
        node.send(peer, &task.number, &options).await;
        (node.interposers(), node.remove_interposer("late"));
    }
    // Send more than the queue can hold, so that the tasks block.
    for _ in 0..4 {
        report! { task; node.send_bytes(peer, bytes.clone(), &options).await; }
    }
    let causal = SendReliable { label: Some(label), ..SendReliable::new(peer, bytes.clone()) };
    report! { task;
        (node.try_send(peer, &(), &options), node.try_send_bytes(peer, &bytes, &options));
        node.send_to((peer, name.clone()), &(), &SendOptions::default().relay()).await;
        node.send_bytes_to((peer, name), bytes.clone(), &SendOptions::default()).await;
        timeout(SECOND, mailbox.recv()).await.map(|message| message.map(|it| it.from));
        timeout(SECOND, node.send_reliable(SendReliable::new(peer, bytes.clone()))).await;
        timeout(SECOND, async { node.begin_reliable(causal).await?.await }).await;
        node.recall_causal_past(label, node.causal_past(label).await?).await;
        node.broadcast("default", &task.number).await;
        node.broadcast_with_key("typed", &task.number, &()).await;
        node.broadcast_bytes("stored", Bytes::from_static(b"key"), bytes).await;
        timeout(SECOND, heard.recv()).await;
        (node.broadcast_handler("default"), node.broadcast_tree(peer).await);
        node.exchanges().await;
        node.cancel_exchanges(ExchangeSelector::All).await;
    }
    Ok(())
}

async fn functions(task: &Task) -> Outcome {
    let node = &task.node;
    let peer = task.peer;
    let number = &task.number;
    let name = task.name("function");
    report! { task;
        node.register_function_bytes(name.as_str(), |bytes| async { Ok(bytes) });
        node.register_spawnable(name.as_str(), |mut process: Process, (): ()| async move { drop(process.receive().await) });
        node.rpc::<_, u8>(peer, "echo", number, SECOND).await;
        node.rpc_bytes(peer, name.as_str(), Bytes::new(), SECOND).await;
        node.rpc_async::<_, u8>(peer, "echo", number, SECOND).await?.answer().await;
        node.rpc_cast(peer, "echo", number, SECOND).await;
        node.rpc_multicall::<_, u8>(node.peers(), "echo", number, SECOND).await;
        node.spawn_on(peer, name.as_str(), &(), SpawnOptions::default()).await;
        node.whereis_on(peer, &name, SECOND).await;
        node.processes_on(peer, SECOND).await;
        assert_eq!(node.time_left(), None);
        (node.unregister_function(name.as_str()), node.unregister_spawnable(name.as_str()));
    }
    Ok(())
}

async fn processes(task: &Task) -> Outcome {
    let node = &task.node;
    let peer = task.peer;
    let name = task.name("process");
    let number = &task.number;
    let answer = |mut process: Process| async move {
        while let Some(Input::Request(request)) = process.receive().await {
            let _ = process.node().reply(request.reply_to, Ok(request.payload)).await;
        }
    };
    let own = node.spawn(answer).await?;
    let mut me = node.attach(SpawnOptions::default().trap_exit()).await?;
    let mut monitor = node.monitor(own).await?;
    let mut nodes = node.monitor_nodes(NodeFilter::default()).await?;
    let there = || (peer, name.clone());
    report! { task;
        node.register_process(name.clone(), own).await;
        (node.whereis(name.as_str()), node.registered(), node.processes());
        node.call::<_, u8>(there(), number, SECOND).await;
        node.call_bytes(own, Bytes::new(), SECOND).await;
        node.send_request::<_, u8>(there(), number, SECOND).await?.answer().await;
        node.send_request_bytes(own, Bytes::new(), SECOND).await?.answer().await;
        node.calls_under_way().await;
        node.is_alive(own).await;
        node.process_info(own).await;
        me.link(node.spawn_with(SpawnOptions::default(), answer).await?).await;
        me.monitor(there()).await;
        me.send_after(SECOND / 10, me.id(), number).await;
        node.cast(there(), number).await;
        node.unregister(name.clone()).await;
        node.exit(own, ExitReason::Kill).await;
        monitor.down().await;
        me.receive().await.map(|input| input.payload().cloned());
        timeout(SECOND / 2, nodes.next()).await;
    }
    Ok(())
}

async fn servers(task: &Task) -> Outcome {
    let node = &task.node;
    let name = task.name("server");
    let number = &task.number;
    let named = node.start_server_with(name.clone(), ServerProcess::new(Echo)).await?;
    let all = [
        node.start_server(Echo).await?,
        node.start_async_server(Echo).await?,
        node.start_server_with(StartOptions::default(), ServerProcess::new(Echo)).await?,
        node.start_statem(Echo).await?,
        node.server(node.spawn_actor(ServerProcess::new(Echo)).await?),
        node.server(
            node.spawn_actor_with(SpawnOptions::default(), ServerProcess::new(Echo)).await?,
        ),
    ];
    report! { task;
        node.start_event_manager(EventManager::<News>::new()).await?.status().await;
        node.start_supervisor(Supervisor::new(Strategy::OneForOne)).await?.stop(ExitReason::Shutdown, SECOND).await;
        node.servers::<Echo>(node.peers(), name).call(number, SECOND).await;
    }
    for server in all.into_iter().chain([named]) {
        report! { task; server.call(number).await; server.stop(ExitReason::Normal, SECOND).await; }
    }
    Ok(())
}

/// Delegates each call to a task, which replies.
#[derive(Debug)]
struct Delegate(Node);

impl Protocol for Delegate {
    type Call = ();
    type Reply = ();
    type Cast = ();
}

impl GenServer for Delegate {
    type Continue = ();

    fn handle_call(
        &mut self,
        (): (),
        caller: Caller<()>,
        _: &mut ActorContext<'_>,
    ) -> CallResult<Self> {
        let node = self.0.clone();
        tokio::spawn(async move { node.answer(caller, &()).await });
        CallResult::NoReply(Next::Wait)
    }

    fn handle_cast(&mut self, (): (), _: &mut ActorContext<'_>) -> Next<Self> {
        Next::Wait
    }
}

async fn services(task: &Task) -> Outcome {
    let node = &task.node;
    let name = task.name("files");
    let me = node.attach(SpawnOptions::default()).await?;
    let group = node.group("all").await?;
    let voters = MACHINES.map(|name| NodeName::new(name).unwrap());
    let leases = node.leases(LeaseOptions::new(&voters).length(SECOND)).await?;
    let mut followed = group.follow().await?;
    let mut shared = group.follow_shared().await?;

    let mut listener = node.listen_for_streams(name.clone()).await?;
    let read = async {
        let mut stream = listener.accept().await.ok_or(StreamError::Dropped)?;
        while stream.next().await?.is_some() {}
        stream.confirm()
    };
    let write = async {
        let mut stream = node.open_stream((task.peer, name), &(), SECOND).await?;
        stream.write_all(&[7; 3000]).await?;
        Outcome::Ok(stream.finish().await?)
    };

    report! { task;
        node.start_server(Delegate(node.clone())).await?.call(&()).await;
        tokio::join!(timeout(SECOND, read), timeout(SECOND, write));
        group.join(me.id()).await;
        timeout(SECOND, followed.changed()).await;
        timeout(SECOND, shared.changed()).await;
        (group.pick().await, group.send(&()).await, node.groups().await);
        (group.join_with(me.id(), &7).await, group.values::<i32>().await, node.group_counts());
        group.offer(&(), &SendOptions::default().deadline(SECOND)).await;
        async {
            let topic = node.pubsub().topic::<u8>("all").await?;
            let mut subscriber = timeout(SECOND, topic.subscribe()).await??;
            let mut matches = timeout(SECOND, node.pattern("+").await?.subscribe()).await??;
            timeout(SECOND, topic.publish(&7)).await??;
            let matched = (timeout(SECOND, matches.recv()).await, topic.has_subscribers());
            Outcome::Ok((timeout(SECOND, subscriber.recv()).await, matched, node.topic_counts()))
        }.await;
        (node.overview().await.mailboxes.processes, node.overview_on(task.peer, SECOND).await.err());
        node.register_in_cluster("one", me.id()).await;
        node.whereis_in_cluster("one").await;
        node.unregister_in_cluster("one", me.id()).await;
        leases.acquire("one", me.id()).await.err();
        async { leases.hold("one", me.id()).await?.check().await }.await;
        (leases.holder("one").await, leases.release("one", me.id()).await, group.leave(me.id()).await);
    }
    Ok(())
}

/// Changes the membership, and then retires, shuts down or aborts the node.
async fn end(task: &Task) -> Outcome {
    let node = &task.node;
    let peer = task.peer;
    if let Ok(partition) = node.inject_partition(1).await {
        report! { task; node.resolve_partition(partition).await; }
    }
    let kind = KeyedOptions::new("rooms")?;
    report! { task;
        (node.drain(peer, &kind, SECOND).await, node.undrain(peer, &kind, SECOND).await);
        node.disconnect(peer).await;
        node.update_members(node.members().iter().map(|member| NodeSpec::clone(&member.spec)).collect()).await;
        node.remove(peer).await;
        node.leave().await;
    }
    if node.id() < peer && task.number.is_multiple_of(2) {
        report! { task; node.retire().await; }
    } else if node.id() < peer {
        node.shutdown().await;
        report! { task; node.shutdown_report(); }
    } else {
        node.abort().await
    }
    Ok(())
}

async fn work(task: Task, finished: Arc<AtomicUsize>) {
    for _ in 0..2 {
        let outcomes = [
            membership(&task).await,
            messages(&task).await,
            functions(&task).await,
            processes(&task).await,
            servers(&task).await,
            services(&task).await,
        ];
        finished.fetch_add(usize::from(outcomes.iter().all(Result::is_ok)), Relaxed);
        task.report(outcomes);
    }
    report! { task; end(&task).await; node_has_stopped(&task).await; }
}

async fn node_has_stopped(task: &Task) -> Result<(), HealthError> {
    task.node.stopped().await;
    task.node.health().await
}

async fn program(
    mut settings: Settings,
    witness: (Node, NodeId),
    finished: Arc<AtomicUsize>,
) -> Outcome {
    settings.driver.lane_queue_bytes = 1 << 10;
    settings.config.delivery.labels = vec![LabelName::new("room")?];
    for name in ["stored", "served", "typed"] {
        let options =
            HandlerOptions { store: StoreConfig::Application, ..HandlerOptions::default() };
        settings.config.broadcast.handlers.insert(HandlerName::new(name)?, options);
    }
    let place =
        MACHINES.iter().position(|name| *name == settings.name.as_str()).ok_or("unknown")?;
    let peer = NodeName::new(MACHINES[(place + 1) % MACHINES.len()])?.id();
    let (node, _) = Node::start_with_events(settings).await?;
    node.discover(["one", "two", "three"].map(contact).to_vec()).detach();
    node.register_function("echo", |number: u8| async move { Ok::<_, ()>(number) })?;
    node.finish_startup();
    let store = ServerProcess::new(Kv::new(Limits::default()));
    let store = node.start_server_with(StartOptions::default(), store).await?;
    let _kept = (
        node.keep_broadcasts("stored", Echo)?,
        node.keep_broadcasts_by("served", store)?,
        node.keep_broadcasts_in("typed", Arc::new(Echo))?,
        node.tell_costs(Echo)?,
    );
    for number in 0..3 {
        let task = Task { node: node.clone(), peer, number, witness: witness.clone() };
        tokio::spawn(work(task, finished.clone()));
    }
    node.stopped().await;
    Ok(())
}

#[test]
#[ignore = "long tier"]
fn the_whole_api_is_deterministic() {
    let finished = Arc::new(AtomicUsize::new(0));
    Sweep::new(tier::seeds(0..20)).run(async |simulation: Simulation| {
        let settings =
            |name| Settings::new(NodeName::new(name).unwrap()).driver(simulation.driver());
        let witness = Node::start(settings("witness@four")).await?;
        let clerk = Node::start_with(settings("clerk@five"), |options| {
            let me = options.me();
            let config = partisan_proto::config::PluggableConfig::default();
            let manager = partisan_proto::membership::pluggable::Pluggable::new(
                &me,
                config,
                &options.seed,
                None,
            );
            Ok(Box::new(manager?))
        });
        let clerk = clerk.await?;
        let mut reports = clerk.inbox()?;
        tokio::spawn(async move { while reports.recv().await.is_some() {} });
        witness.sync_join(Contact::from(&*clerk.spec()), MINUTE).await?;

        let seed = simulation.seed();
        for name in MACHINES {
            let witness = (witness.clone(), clerk.id());
            let finished = finished.clone();
            simulation.start(name, move |mut settings| {
                settings.config.roster = seed % 3 != 2;
                if seed % 4 == 1 {
                    settings.config.manager = HyParViewConfig::default().into();
                }
                program(settings, witness.clone(), finished.clone())
            });
        }

        if seed > 0 {
            simulation.trouble_with(6 * SECOND, &Simulation::FAULTS, ServiceFault::ALL).await;
        }
        pass(20 * SECOND).await;
        Outcome::Ok(())
    });
    assert!(finished.load(Relaxed) > 0, "some task got through all calls");
}
