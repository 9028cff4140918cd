//! Partisan: a full mesh of five nodes with the default settings. Each receiver is a task behind a
//! mailbox, and a full mailbox slows the sender.

use std::time::Duration;

use bytes::Bytes;
use partisan_tokio::{
    Broadcast, CallOptions, Contact, Input, Node, NodeName, Overflow, Process, SendOptions,
    Settings, SpawnOptions, TopicEvent, WhenFull,
};

use super::apart::{Shape, rotation};
use super::load::{Counter, Load};
use super::{PAYLOAD, RECEIVERS, Row, Work, keep};

const PATIENCE: Duration = Duration::from_secs(10);
const HANDLER: &str = "default";

/// Topics are typed, so they also encode and decode. This type takes 64 bytes on the wire.
type Publication = [f64; 8];

pub(super) async fn rows() -> Vec<Row> {
    let (sender, receivers) = cluster().await;
    let row = |work, name, load| Row { work, name, load };
    vec![
        row(Work::OneWay, "partisan", sends(sender, &receivers[..1], "one").await),
        row(Work::Calls, "partisan", calls(sender, &receivers[0]).await),
        // The last announcements of a broadcast leave late, so no row of a peer follows it.
        row(Work::FanOut, "partisan, broadcast", broadcast(sender, receivers).await),
        row(Work::FanOut, "partisan, four sends", sends(sender, receivers, "all").await),
        row(Work::FanOut, "partisan, topic", topic(sender, receivers).await),
    ]
}

async fn start(name: &str) -> Node {
    let name = NodeName::new(&format!("{name}@127.0.0.1")).expect("a good name");
    Node::start(Settings::new(name)).await.expect("a free port")
}

async fn cluster() -> (&'static Node, &'static [Node]) {
    let mut nodes: Vec<Node> = Vec::new();
    for number in 0..=RECEIVERS {
        let node = start(&format!("node{number}")).await;
        if let Some(first) = nodes.first() {
            node.sync_join(Contact::from(&*first.spec()), PATIENCE).await.expect("it is there");
        }
        nodes.push(node);
    }
    for node in &nodes {
        let meshed = node.wait_until(PATIENCE, |view| view.routes().peers().count() == RECEIVERS);
        meshed.await.expect("a full mesh forms");
    }
    keep(nodes).split_first().expect("five nodes")
}

async fn sends(sender: &'static Node, receivers: &'static [Node], name: &str) -> Load {
    let counters = Counter::many(receivers.len());
    for (node, counter) in receivers.iter().zip(counters) {
        let mut mailbox = node.register(name).expect("a free name");
        tokio::spawn(async move {
            while let Some(message) = mailbox.recv().await {
                counter.on_message(message.payload.len());
            }
        });
    }
    let options = keep(SendOptions::default().destination(name).expect("a good name"));
    let send = move || async move {
        for to in receivers {
            sender.send_bytes(to.id(), Bytes::from_static(PAYLOAD), options).await.expect("sent");
        }
    };
    Load::messages(counters, send).await
}

async fn calls(sender: &'static Node, receiver: &Node) -> Load {
    let server = receiver.spawn(echo).await.expect("room for it");
    Load::calls(move || async move {
        let call = sender.call_bytes(server, Bytes::from_static(PAYLOAD), CallOptions::default());
        call.await.expect("an answer").len()
    })
}

async fn echo(mut process: Process) {
    while let Some(Input::Request(request)) = process.receive().await {
        let payload = request.payload.clone();
        request.reply_bytes(payload).await.expect("the node runs");
    }
}

async fn topic(sender: &Node, receivers: &[Node]) -> Load {
    let counters = Counter::many(receivers.len());
    for (node, counter) in receivers.iter().zip(counters) {
        count(node, "all", counter).await;
    }
    let topic = keep(sender.topic::<Publication>("all").await.expect("a topic"));
    let publish = move || async move { topic.publish(&[7.0; 8]).await.expect("sent") };
    Load::messages(counters, publish).await
}

async fn count(node: &Node, name: &str, counter: &'static Counter) {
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

/// A node, and the address at which receivers join it.
pub(super) async fn publisher() -> (&'static Node, String) {
    let node = keep(start("publisher").await);
    (node, node.spec().addresses()[0].to_string())
}

pub(super) async fn subscribe(
    address: &str,
    number: &str,
    subscriptions: Vec<(String, &'static Counter)>,
) {
    let node = keep(start(&format!("receiver{number}")).await);
    let contact = Contact::at(address.parse().expect("an address"));
    node.sync_join(contact, PATIENCE).await.expect("it is there");
    for (name, counter) in subscriptions {
        count(node, &name, counter).await;
    }
}

pub(super) async fn in_turn(
    sender: &'static Node,
    shape: Shape,
    counters: &'static [Counter],
) -> Load {
    let mut topics = Vec::new();
    for name in shape.names() {
        topics.push(sender.topic::<Publication>(&name).await.expect("a topic"));
    }
    let next = rotation(topics);
    let publish = move || async move { next().publish(&[7.0; 8]).await.expect("sent") };
    Load::copies(counters, shape.subscribers, publish).await
}

async fn broadcast(sender: &'static Node, receivers: &[Node]) -> Load {
    let counters = Counter::many(receivers.len());
    for (node, counter) in receivers.iter().zip(counters) {
        let mut broadcasts = node.broadcasts(HANDLER, Overflow::Wait).expect("configured");
        tokio::spawn(async move {
            while let Some(Broadcast::Message(message)) = broadcasts.recv().await {
                counter.on_message(message.payload().len());
            }
        });
    }
    let send = move || async move {
        sender
            .broadcast_bytes(HANDLER, Bytes::new(), Bytes::from_static(PAYLOAD))
            .await
            .expect("sent");
    };
    Load::messages(counters, send).await
}
