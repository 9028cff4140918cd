//! The paths on which many wait at once. Each gathers a crowd of the given size, and then does the
//! work for some of its members.

use std::iter::from_fn;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use partisan_proto::NodeId;
use partisan_proto::config::{ClientServerConfig, ManagerConfig};
use partisan_proto::driver::host::Service;
use partisan_proto::driver::mailbox::{Admission, Arrival, FlowControl, Load, Sender};
use partisan_proto::endpoint::Network;
use partisan_proto::interface::{self, Server};
use partisan_proto::processes::topics::{TopicCall, TopicName, TopicServer};
use partisan_proto::processes::{self, client};
use partisan_proto::types::Epoch;
use partisan_proto::wire::Destination;
use partisan_tokio::membership::Tag;
use partisan_tokio::process::{Input, Process, Signal, SpawnOptions};
use partisan_tokio::testing::SimulatedNetwork;
use partisan_tokio::{Contact, Node, NodeName, ProcessId, SendOptions, Settings, Topic, WhenFull};
use tokio::time::sleep;

use crate::callgrind::start_counting;
use crate::finish;
use crate::paths::{Outcome, Run, TIMEOUT, start_node};

/// A path, and its large crowd. That is as small as shows a search through the crowd, because
/// gathering it takes most of the time.
pub(crate) struct Crowd {
    pub(crate) name: &'static str,
    pub(crate) size: usize,
    /// For how many members the path works. `None` for all.
    pub(crate) items: Option<usize>,
    pub(crate) run: Run,
}

pub(crate) const CROWDS: [Crowd; 10] = [
    crowd("slow-clients", 100, Some(ITEMS), |size| slow_clients(size).boxed_local()),
    crowd("endpoint-slow-clients", 60, Some(ITEMS), |size| {
        async move { endpoint_slow_clients(size) }.boxed_local()
    }),
    crowd("lost-client", 40, Some(1), |size| lost_client(size).boxed_local()),
    crowd("blocked-topics", 3_000, None, |size| blocked_topics(size).boxed_local()),
    crowd("feeding-topics", 400, Some(ITEMS), |size| feeding_topics(size).boxed_local()),
    crowd("endpoint-feeding-topics", 200, Some(ITEMS), |size| {
        async move { endpoint_feeding_topics(size) }.boxed_local()
    }),
    crowd("full-subscribers", 400, Some(ITEMS), |size| full_subscribers(size).boxed_local()),
    crowd("full-members", 400, Some(ITEMS), |size| full_members(size).boxed_local()),
    crowd("paused-senders", 1_000, None, |size| async move { paused_senders(size) }.boxed_local()),
    crowd("endpoint-readable", 2_000, None, |size| {
        async move { endpoint_readable(size) }.boxed_local()
    }),
];

const ITEMS: usize = 10;
/// Longer than the network's latency, and shorter than any timeout.
const MOMENT: Duration = Duration::from_millis(50);
const LANE_BYTES: usize = 1 << 10;
const CALLS_PER_CLIENT: usize = 200;

const fn crowd(name: &'static str, size: usize, items: Option<usize>, run: Run) -> Crowd {
    Crowd { name, size, items, run }
}

/// Each item is a turn of the event loop, while replies wait for clients that do not read.
async fn slow_clients(size: usize) -> Outcome {
    let mut star = Star::start().await?;
    for _ in 0..size {
        star.add_client(2).await?;
    }
    star.clients.iter().for_each(|client| star.network.pause(client.id()));
    // The first reply exceeds the buffers of its connection, so the second one waits.
    let reply = Bytes::from(vec![0; 300 << 10]);
    for input in star.requests.drain(..) {
        let Input::Request(request) = input else { return Err("not a request".into()) };
        request.reply_bytes(reply.clone()).await?;
    }
    sleep(MOMENT).await;

    start_counting();
    for _ in 0..ITEMS {
        star.server.attach(SpawnOptions::default()).await?;
    }
    finish()
}

/// Each item is a write that makes room for the next reply to one of many slow clients.
fn endpoint_slow_clients(size: usize) -> Outcome {
    let mut network = Network::default();
    for index in 0..=size {
        let tag = Tag::new(if index == 0 { "server" } else { "client" })?;
        network.start(|options| {
            options.config.manager = star_manager();
            options.tags.push(tag);
            options.limits.queue.payload_bytes = LANE_BYTES;
        })?;
    }
    let now = network.now();
    for index in 1..=size {
        network[index].join(now, Contact::at(Network::address(0)))?;
    }
    network.run_for(MOMENT);

    let now = network.now();
    let server = network[0].attach(now, interface::SpawnOptions::default())?;
    for index in 1..=size {
        let caller = network[index].attach(now, interface::SpawnOptions::default())?;
        for _ in 0..ITEMS + 2 {
            let server = Server::Process(server.into());
            network[index].act(now, caller, |cx| cx.call(server, Bytes::new(), None))?;
        }
    }
    network.run_for(Duration::ZERO);

    let endpoint = &mut network[0];
    while let Some(processes::Input::Request { reply_to, .. }) = endpoint.receive(server) {
        endpoint.act(now, server, |cx| cx.reply(reply_to, Ok(vec![0; LANE_BYTES].into())))?;
    }
    let lanes = Vec::from_iter(endpoint.node().lanes_with_waiting_calls());
    assert_eq!(lanes.len(), size);

    start_counting();
    for _ in 0..ITEMS {
        let count = endpoint.write_buffer(lanes[0]).ok_or("no reply has followed")?.len();
        endpoint.on_written(now, lanes[0], count);
    }
    finish()
}

/// The item is the loss of a client with one open call, among clients with many.
async fn lost_client(size: usize) -> Outcome {
    let mut star = Star::start().await?;
    star.add_client(1).await?;
    for _ in 0..size {
        star.add_client(CALLS_PER_CLIENT).await?;
    }
    // The exit of a process makes the server index its latest calls, which it does only once.
    drop(star.server.attach(SpawnOptions::default()).await?);
    sleep(MOMENT).await;
    star.process.monitor_node(star.clients[0].id()).await;
    settle().await;

    start_counting();
    star.clients[0].abort().await;
    let Some(Input::Signal(Signal::NodeLost { .. })) = star.process.receive().await else {
        return Err("the client was not lost".into());
    };
    finish()
}

/// Each item is a topic that waits for a full mailbox for a tenth of a second.
async fn blocked_topics(size: usize) -> Outcome {
    let (_process, topics) = fed_process(size).await?;
    for topic in &topics {
        topic.publish(&()).await?;
    }

    start_counting();
    sleep(Duration::from_millis(101)).await;
    finish()
}

/// Each item is a delivery to a process for which many topics wait.
async fn feeding_topics(size: usize) -> Outcome {
    let (mut process, topics) = fed_process(size).await?;
    for topic in &topics {
        topic.publish(&()).await?;
    }
    settle().await;

    start_counting();
    for _ in 0..ITEMS {
        process.try_receive().ok_or("no topic has delivered")?;
        settle().await;
    }
    process.try_receive().ok_or("no topic has delivered")?;
    finish()
}

/// As [`feeding_topics`], in an `Endpoint`.
fn endpoint_feeding_topics(size: usize) -> Outcome {
    const MAILBOX: usize = 8;
    let mut network = Network::default();
    network.start(|options| options.host.mailbox.messages = MAILBOX)?;
    let now = network.now();
    network[0].start_service(now, Service::Topics)?;
    let process = network[0].attach(now, interface::SpawnOptions::default())?;
    let caller = network[0].attach(now, interface::SpawnOptions::default())?;
    // The first topics fill the mailbox.
    for number in 0..MAILBOX + ITEMS + size {
        let name = format!("topic{number}");
        let subscribe = TopicCall::Subscribe(TopicName::new(&name)?, process, WhenFull::Wait);
        let server = TopicServer::on(process.node);
        network[0].act(now, caller, |cx| server.call(cx, &subscribe, None))??;
        network.run_for(Duration::ZERO);
        let _published = network[0].request(now, client::Topic::new(&name)?.publish(&()));
        network.run_for(Duration::ZERO);
    }

    start_counting();
    for _ in 0..ITEMS {
        network[0].receive(process).ok_or("no topic has delivered")?;
        network.run_for(Duration::ZERO);
    }
    assert_eq!(from_fn(|| network[0].receive(process)).count(), MAILBOX);
    finish()
}

/// Each item is a subscriber that makes room, while a publication waits for all of them.
async fn full_subscribers(size: usize) -> Outcome {
    let node = start_node(1).await?;
    let topic = node.topic::<()>("topic").await?;
    let subscribe = async |process| Ok(topic.feed(process, WhenFull::Wait).await?);
    make_room(node, size, subscribe, async { Ok(topic.publish(&()).await?) }).await
}

/// Each item is a member that makes room, while a group's message waits for all of them.
async fn full_members(size: usize) -> Outcome {
    let node = start_node(1).await?;
    let group = node.group("group").await?;
    let join = async |process| Ok(group.join(process).await?);
    make_room(node, size, join, async { Ok(group.send(&()).await.map(drop)?) }).await
}

/// Each item is a message in flight from one of many peers that a full mailbox has paused.
fn paused_senders(size: usize) -> Outcome {
    let mut flow = FlowControl::default();
    let mut mailbox = Admission::new(Load { messages: 1, bytes: 1 });
    mailbox.add(0, &mut flow);
    let mut admit_from_all = || {
        (0..size as u64).map(NodeId::from_u64).all(|node| {
            let sender = Sender { node, session: Some(Epoch(1)) };
            mailbox.admits(Arrival::Indirect(&Destination::Inbox), sender, &mut flow)
        })
    };
    assert!(admit_from_all());

    start_counting();
    assert!(admit_from_all());
    finish()
}

/// Each item is a process that gets a message, while the events for many wait for the application.
/// That takes one event for every two items.
fn endpoint_readable(size: usize) -> Outcome {
    let mut network = Network::default();
    network.start(|options| options.limits.events = 1)?;
    let now = network.now();
    let endpoint = &mut network[0];
    let attached = (0..size).map(|_| endpoint.attach(now, interface::SpawnOptions::default()));
    let processes: Vec<ProcessId> = attached.collect::<Result<_, _>>()?;

    start_counting();
    for pair in processes.chunks(2) {
        for &process in pair {
            endpoint.act(now, process, |cx| cx.send(&process.into(), Bytes::new()))?;
        }
        endpoint.poll_event().ok_or("no event waits")?;
    }
    finish()
}

async fn make_room(
    node: &Node,
    size: usize,
    join: impl AsyncFn(ProcessId) -> Outcome,
    send: impl Future<Output = Outcome>,
) -> Outcome {
    let mut processes = Vec::new();
    for _ in 0..size {
        let process = full_process(node).await?;
        join(process.id()).await?;
        processes.push(process);
    }
    send.await?;
    settle().await;

    start_counting();
    for process in &mut processes[..ITEMS] {
        process.try_receive().ok_or("the mailbox was not full")?;
        settle().await;
        process.try_receive().ok_or("the copy has not arrived")?;
    }
    finish()
}

/// A process with a full mailbox, and `count` topics that wait for it once they publish.
async fn fed_process(count: usize) -> Outcome<(Process, Vec<Topic<()>>)> {
    let node = start_node(1).await?;
    let process = full_process(node).await?;
    let mut topics = Vec::new();
    for number in 0..count {
        let topic = node.topic(&format!("topic{number}")).await?;
        topic.feed(process.id(), WhenFull::Wait).await?;
        topics.push(topic);
    }
    Ok((process, topics))
}

async fn full_process(node: &Node) -> Outcome<Process> {
    let process = node.attach(SpawnOptions::default().mailbox(1, 1 << 20)).await?;
    node.send_to(process.id(), &(), &SendOptions::default()).await?;
    Ok(process)
}

/// Lets the tasks that are ready run, and those that they wake. No timer fires meanwhile.
async fn settle() {
    for _ in 0..4 {
        tokio::task::yield_now().await;
    }
}

/// A server that answers no call by itself, and its clients.
struct Star {
    network: SimulatedNetwork,
    server: Node,
    process: Process,
    clients: Vec<Node>,
    requests: Vec<Input>,
}

impl Star {
    async fn start() -> Outcome<Self> {
        let network = SimulatedNetwork::new(1).latency(Duration::ZERO, Duration::ZERO);
        let server = start_in_star(&network, "server", 0).await?;
        let process = server.attach(SpawnOptions::default()).await?;
        Ok(Self { network, server, process, clients: Vec::new(), requests: Vec::new() })
    }

    /// Adds a client that has this many open calls.
    async fn add_client(&mut self, calls: usize) -> Outcome {
        let client = start_in_star(&self.network, "client", self.clients.len()).await?;
        client.sync_join(Contact::from(&*self.server.spec()), TIMEOUT).await?;
        for _ in 0..calls {
            let call = client.send_request_bytes(self.process.id(), Bytes::new(), TIMEOUT).await?;
            std::mem::forget(call);
        }
        for _ in 0..calls {
            self.requests.extend(self.process.receive().await);
        }
        self.clients.push(client);
        Ok(())
    }
}

async fn start_in_star(network: &SimulatedNetwork, role: &str, number: usize) -> Outcome<Node> {
    let name = NodeName::new(&format!("{role}@{role}{number}"))?;
    let mut settings = Settings::new(name).tags([Tag::new(role)?]);
    settings.config.manager = star_manager();
    settings.driver.lane_queue_bytes = LANE_BYTES;
    settings.driver.network = Some(network.clone());
    Ok(Node::start(settings).await?)
}

fn star_manager() -> ManagerConfig {
    ManagerConfig::ClientServer(ClientServerConfig { servers: 1, ..Default::default() })
}
