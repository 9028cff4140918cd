//! Messages between nodes.

use std::sync::Arc;

use bytes::Bytes;
use partisan_proto::ChannelOptions;
use partisan_proto::config::Secret;
use partisan_tokio::settings::{ChannelName, Channels, Config};
use partisan_tokio::{Contact, Mailbox, Node, NodeId, SendOptions};

use crate::harness::{TIMEOUT, start_node};
use crate::link::{Link, PINGERS, Ping, pinger};
use crate::peer::count;

/// The channel with four lanes.
pub(crate) const WIDE: &str = "wide";
/// Channels with one lane each, in addition to the default one.
pub(crate) const OTHER: &str = "other";
pub(crate) const STALLED: [&str; 2] = ["stalled-1", "stalled-2"];
/// The mailbox whose messages are echoed.
const ECHO: &str = "echo";

/// Starts a node with the channels that the measurements need. With a secret, nodes encrypt.
pub(crate) async fn start(name: &str, tls: bool) -> Node {
    let channel = |name, parallelism| {
        let name = ChannelName::new(name).expect("a legal name");
        (name, ChannelOptions::lanes(parallelism))
    };
    let [small, large] = STALLED;
    let list = [(WIDE, 4), (OTHER, 1), (small, 1), (large, 1)];
    let config = Config {
        channels: Channels::new(list.map(|(name, lanes)| channel(name, lanes))).expect("legal"),
        secret: tls.then(|| Secret("shared by both processes".into())),
        ..Config::default()
    };
    start_node(name, config).await
}

/// Joins `contact` and waits until every lane is open.
pub(crate) async fn join(node: &Node, contact: Contact) -> NodeId {
    node.sync_join(contact, TIMEOUT).await.expect("the peer is there");
    let peer = node.peers()[0];
    let full = node.wait_until(TIMEOUT, |view| view.is_fully_connected(peer));
    full.await.expect("every lane is dialled");
    peer
}

/// A channel to the peer.
#[derive(Clone, Debug)]
pub(crate) struct Lanes {
    node: Arc<Node>,
    peer: NodeId,
    options: SendOptions,
}

impl Lanes {
    pub(crate) fn new(node: &Arc<Node>, peer: NodeId, channel: Option<&str>) -> Self {
        let mut options = SendOptions::default();
        if let Some(name) = channel {
            options = options.channel(node.channel(name).expect("one of ours"));
        }
        let node = Arc::clone(node);
        Self { node, peer, options }
    }

    /// Sends to a mailbox of the peer instead of its inbox.
    pub(crate) fn to(mut self, mailbox: &str) -> Self {
        self.options = self.options.destination(mailbox).expect("a legal name");
        self
    }

    /// Tries to send without waiting. Returns `false` if the queue is full.
    pub(crate) fn try_send(&self, payload: &Bytes) -> bool {
        match self.node.try_send_bytes(self.peer, payload, &self.options) {
            Ok(()) => true,
            Err(error) if error.is_full() => false,
            Err(error) => panic!("{error}"),
        }
    }

    pub(crate) fn pinger(&self, number: usize) -> NodePing {
        let pongs = self.node.register(&pong(number)).expect("one pinger a number");
        let lanes = self.clone().to(ECHO);
        NodePing { lanes, pongs }
    }
}

impl Link for Lanes {
    fn number(&mut self, _number: usize) {}

    async fn send(&mut self, payload: Bytes) {
        let sent = self.node.send_bytes(self.peer, payload, &self.options);
        sent.await.expect("the peer is there");
    }
}

/// Sends pings between nodes.
#[derive(Debug)]
pub(crate) struct NodePing {
    lanes: Lanes,
    pongs: Mailbox,
}

impl Ping for NodePing {
    async fn ping(&mut self, payload: Bytes) {
        self.lanes.send(payload).await;
        self.pongs.recv().await.expect("the node runs");
    }
}

fn pong(number: usize) -> String {
    format!("pong-{number}")
}

/// Counts the messages that arrive in the inbox.
pub(crate) async fn sink(mut inbox: Mailbox) {
    while inbox.recv().await.is_some() {
        count(1);
    }
}

/// Echoes pings on the channel on which they arrived.
pub(crate) async fn echo(node: Arc<Node>) {
    let mut pings = node.register(ECHO).expect("registered once");
    let back = |number| SendOptions::default().destination(&pong(number)).expect("legal");
    let back: Vec<_> = (0..PINGERS).map(back).collect();
    while let Some(ping) = pings.recv().await {
        let options = back[pinger(&ping.payload)].clone().channel(ping.channel);
        // The pinger may have exited.
        let _ = node.send_bytes(ping.from, ping.payload, &options).await;
    }
}
