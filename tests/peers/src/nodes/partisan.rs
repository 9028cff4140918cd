//! Partisan: a full mesh of five nodes with the default settings. Each receiver is a task behind a
//! mailbox, and a full mailbox applies backpressure to the sender.

use std::time::Duration;

use bytes::Bytes;
use partisan_tokio::messaging::{Broadcast, Overflow};
use partisan_tokio::partisan_proto::config::HandlerOptions;
use partisan_tokio::process::{Input, Process, SpawnOptions};
use partisan_tokio::{
    CallOptions, Contact, Node, NodeName, ProcessName, SendOptions, Settings, TopicEvent, WhenFull,
};

use super::flow::round_robin;
use super::load::{Bursts, Counter, Load};
use super::{ECHO, Flow, PAYLOAD, RECEIVERS, Receivers, Row, Work, keep};

const TIMEOUT: Duration = Duration::from_secs(10);
const HANDLER: &str = "default";
/// The handler for which all nodes send. As in the other systems, a node skips its own messages.
const ALL_SEND: &str = "all-send";

/// Topics are typed, so they also encode and decode. This type takes 64 bytes on the wire.
type Publication = [f64; 8];

/// Starts the sender and its receivers.
pub(super) async fn start() -> (Receivers, Vec<Row>) {
    let sender = start_node(name("sender")).await;
    let receivers = Receivers::start("partisan", &sender.spec().addresses()[0].to_string());
    let meshed = sender.wait_until(TIMEOUT, |view| view.routes().peers().count() == RECEIVERS);
    meshed.await.expect("a full mesh forms");
    let mut rows = vec![Row { work: Work::Calls, name: "partisan", load: calls(sender) }];
    // The last announcements of a broadcast leave late, so no row of another system follows it.
    for flow in Flow::ALL.into_iter().rev() {
        let counters = receivers.counters(flow);
        let (name, load) = match flow {
            Flow::OneWay => ("partisan", sends(sender, flow, counters).await),
            Flow::Sends => ("partisan, four sends", sends(sender, flow, counters).await),
            Flow::Broadcasts => ("partisan, broadcast", broadcasts(sender, counters).await),
            Flow::AllSend => {
                count_broadcasts(sender, ALL_SEND, receivers.counter_of_sender());
                ("partisan, broadcast", receivers.all_send(bursts(sender)).await)
            }
            Flow::OneTopic => ("partisan, topic", publications(sender, flow, counters).await),
            _ => ("partisan", publications(sender, flow, counters).await),
        };
        rows.push(Row { work: flow.into(), name, load });
    }
    (receivers, rows)
}

/// Starts a receiver, which joins the sender at `address`.
pub(super) async fn receive(
    address: &str,
    index: usize,
    flows: Vec<(Flow, &'static Counter)>,
) -> Bursts {
    let node = start_node(receiver_name(index)).await;
    let contact = Contact::at(address.parse().expect("an address"));
    node.sync_join(contact, TIMEOUT).await.expect("it is there");
    let server = node.spawn(echo).await.expect("the node runs");
    node.register_process(echo_name(), server).await.expect("a free name");
    for (flow, counter) in flows {
        for name in flow.subscriptions('+') {
            match flow {
                Flow::OneWay | Flow::Sends => count_messages(node, &name, counter),
                Flow::Broadcasts => count_broadcasts(node, HANDLER, counter),
                Flow::AllSend => count_broadcasts(node, ALL_SEND, counter),
                _ if flow.has_patterns() => count_matches(node, &name, counter).await,
                _ => count_publications(node, &name, counter).await,
            }
        }
    }
    bursts(node)
}

fn name(local_part: &str) -> NodeName {
    NodeName::new(&format!("{local_part}@127.0.0.1")).expect("a valid name")
}

fn receiver_name(index: usize) -> NodeName {
    name(&format!("receiver{index}"))
}

fn echo_name() -> ProcessName {
    ProcessName::new(ECHO).expect("a valid name")
}

async fn start_node(name: NodeName) -> &'static Node {
    let mut settings = Settings::new(name);
    let options = HandlerOptions { deliver_to_sender: false, ..HandlerOptions::default() };
    settings.config.broadcast.handlers.insert(ALL_SEND.parse().expect("a valid name"), options);
    keep(Node::start(settings).await.expect("a free port"))
}

async fn sends(sender: &'static Node, flow: Flow, counters: &'static [Counter]) -> Load {
    let mailbox = flow.names().next().expect("one name");
    let options = keep(SendOptions::default().destination(&mailbox).expect("a valid name"));
    let receivers = keep(Vec::from_iter((0..flow.receivers()).map(|it| receiver_name(it).id())));
    let send = move || async move {
        for to in receivers {
            sender.send_bytes(*to, Bytes::from_static(PAYLOAD), options).await.expect("sent");
        }
    };
    Load::messages(counters, flow, send).await
}

fn count_messages(node: &Node, name: &str, counter: &'static Counter) {
    let mut mailbox = node.register(name).expect("a free name");
    tokio::spawn(async move {
        while let Some(message) = mailbox.recv().await {
            counter.on_message(message.payload.len());
        }
    });
}

fn calls(sender: &'static Node) -> Load {
    let server = keep((receiver_name(0).id(), echo_name()));
    Load::calls(move || async move {
        let payload = Bytes::from_static(PAYLOAD);
        let call = sender.call_bytes(server.clone(), payload, CallOptions::default());
        call.await.expect("a reply").len()
    })
}

async fn echo(mut process: Process) {
    while let Some(Input::Request(request)) = process.receive().await {
        let payload = request.payload.clone();
        request.reply_bytes(payload).await.expect("the node runs");
    }
}

async fn publications(sender: &'static Node, flow: Flow, counters: &'static [Counter]) -> Load {
    let mut topics = Vec::new();
    for name in flow.names() {
        topics.push(sender.topic::<Publication>(&name).await.expect("a topic"));
    }
    let next = round_robin(topics);
    let publish = move || async move { next().publish(&[7.0; 8]).await.expect("sent") };
    Load::messages(counters, flow, publish).await
}

async fn count_publications(node: &Node, name: &str, counter: &'static Counter) {
    let topic = node.topic::<Publication>(name).await.expect("a topic");
    let subscriber = topic.subscribe_with(WhenFull::Wait, SpawnOptions::default());
    let mut subscriber = subscriber.await.expect("confirmed");
    tokio::spawn(async move {
        while let Some(event) = subscriber.recv().await {
            if let TopicEvent::Message(message) = event {
                counter.on_message(size_of_val(&message));
            }
        }
    });
}

async fn count_matches(node: &Node, text: &str, counter: &'static Counter) {
    let pattern = node.pattern(text).await.expect("a pattern");
    let subscriber = pattern.subscribe_with(WhenFull::Wait, SpawnOptions::default());
    let mut subscriber = subscriber.await.expect("confirmed");
    tokio::spawn(async move {
        while let Some(event) = subscriber.recv().await {
            if let TopicEvent::Message(message) = event {
                counter.on_message(message.payload().len());
            }
        }
    });
}

async fn broadcasts(sender: &'static Node, counters: &'static [Counter]) -> Load {
    Load::messages(counters, Flow::Broadcasts, move || broadcast(sender, HANDLER)).await
}

fn bursts(node: &'static Node) -> Bursts {
    Bursts::spawn(move || broadcast(node, ALL_SEND))
}

async fn broadcast(node: &Node, handler: &str) {
    node.broadcast_bytes(handler, Bytes::new(), Bytes::from_static(PAYLOAD)).await.expect("sent");
}

fn count_broadcasts(node: &Node, handler: &str, counter: &'static Counter) {
    let mut broadcasts = node.broadcasts(handler, Overflow::Wait).expect("configured");
    tokio::spawn(async move {
        while let Some(broadcast) = broadcasts.recv().await {
            match broadcast {
                Broadcast::Message(message) => counter.on_message(message.payload().len()),
                Broadcast::Missed(count) => panic!("{count} broadcasts are lost"),
            }
        }
    });
}
