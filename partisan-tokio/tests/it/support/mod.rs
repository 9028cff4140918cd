//! Shared by the tests of the driver.
#![allow(dead_code, unreachable_pub, missing_docs)]

pub mod authority;
pub mod counter;
#[cfg(feature = "dns")]
pub mod dns;
pub mod hung_client;
mod isolation;
pub mod log;
pub mod own_process;
pub mod program;
pub mod proxy;

use std::time::Duration;

use partisan_proto::types::Epoch;
use partisan_proto::wire::{self, Confirm, ControlMessage, Decoded, Frame, Hello};
use partisan_tokio::calls::{Failure, RequestError};
use partisan_tokio::membership::{Address, NodeSpec, Notification};
use partisan_tokio::messaging::{Broadcast, Broadcasts, ReceivedBroadcast};
use partisan_tokio::process::{Input, Process, Signal, SpawnOptions};
use partisan_tokio::settings::{Channels, Config, DriverConfig};
use partisan_tokio::testing::{LocalCluster, SimulatedNetwork};
use partisan_tokio::{CallError, Contact, ExitReason, Node, NodeName, ProcessName, Settings};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::{Instant, advance, sleep_until};

pub use self::isolation::*;
use self::proxy::Proxy;

/// Long enough for any machine. A test that passes does not wait this long.
pub const DEADLINE: Duration = Duration::from_secs(30);

pub fn name(text: &str) -> NodeName {
    NodeName::new(text).unwrap()
}

pub fn named(text: &str) -> ProcessName {
    ProcessName::new(text).unwrap()
}

pub fn exit_reason(text: &str) -> ExitReason {
    ExitReason::other(text.as_bytes()).unwrap()
}

pub fn failed(failure: Failure) -> RequestError {
    CallError::Failed(failure).into()
}

pub fn address(text: &str) -> Address {
    text.parse().unwrap()
}

pub fn settings(text: &str) -> Settings {
    Settings::new(name(text)).config(config()).driver(driver())
}

/// As [`tcp_config`], with quick retries, so that tests need not wait for them, and a channel with
/// four lanes.
pub fn config() -> Config {
    let options = partisan_proto::ChannelOptions::lanes(4);
    let bulk = partisan_tokio::settings::ChannelName::new("bulk").unwrap();
    let mut config = Config { channels: Channels::new([(bulk, options)]).unwrap(), ..tcp_config() };
    config.connections.retry_least = Duration::from_millis(50);
    config.connections.retry_most = Duration::from_millis(200);
    config
}

pub async fn start(text: &str) -> Node {
    Node::start(settings(text)).await.unwrap()
}

pub fn contact(node: &Node) -> Contact {
    Contact::from(&*node.spec())
}

/// Two connected nodes, with every lane open on both sides.
pub async fn pair() -> (Node, Node) {
    pair_of(settings("a@127.0.0.1"), settings("b@127.0.0.1")).await
}

/// As [`pair`], with these limits on both nodes.
pub async fn pair_with(driver: DriverConfig) -> (Node, Node) {
    let a = settings("a@127.0.0.1").driver(driver.clone());
    pair_of(a, settings("b@127.0.0.1").driver(driver)).await
}

pub async fn pair_of(a: Settings, b: Settings) -> (Node, Node) {
    let a = Node::start(a).await.unwrap();
    let b = Node::start(b).await.unwrap();
    b.sync_join(contact(&a), DEADLINE).await.unwrap();
    fully_connected(&a, &b).await;
    fully_connected(&b, &a).await;
    (a, b)
}

pub async fn fully_connected(here: &Node, there: &Node) {
    let id = there.id();
    here.wait_until(DEADLINE, |view| view.is_fully_connected(id)).await.unwrap();
}

/// A node that others reach only through a proxy.
pub(crate) async fn behind_proxy(settings: Settings) -> (Node, Proxy) {
    let (tell, target) = watch::channel(None);
    let proxy = Proxy::start(target).await;
    // The node listens at the address to which the proxy connects.
    let address = Address::from(reserved_address());
    tell.send_replace(Some(address.clone()));
    let settings = settings.listen([address]).advertise([proxy.address.clone()]);
    (Node::start(settings).await.unwrap(), proxy)
}

/// The default driver in a simulated network.
pub fn simulated_driver(network: &SimulatedNetwork) -> DriverConfig {
    DriverConfig { network: Some(network.clone()), ..DriverConfig::default() }
}

/// Moves a node into a simulated network. Its cluster name is fixed, so that every run is the same.
pub fn in_network(network: &SimulatedNetwork, mut settings: Settings) -> Settings {
    settings.driver.network = Some(network.clone());
    settings.config.cluster = Config::default().cluster;
    settings
}

/// As [`start`], for a test in virtual time.
pub async fn start_simulated(text: &str) -> Node {
    Node::start(in_network(&SimulatedNetwork::new(1), settings(text))).await.unwrap()
}

/// As [`pair`], for a test in virtual time.
pub async fn simulated_pair() -> (Node, Node) {
    simulated_pair_of(settings("a@127.0.0.1"), settings("b@127.0.0.1")).await
}

/// As [`pair_of`], for a test in virtual time.
pub async fn simulated_pair_of(a: Settings, b: Settings) -> (Node, Node) {
    let network = SimulatedNetwork::new(1);
    pair_of(in_network(&network, a), in_network(&network, b)).await
}

/// Starts nodes in a simulated network. They have not joined each other.
pub async fn simulated(seed: u64, count: usize, config: Config) -> LocalCluster {
    let driver = simulated_driver(&SimulatedNetwork::new(seed));
    LocalCluster::builder(count).config(config).driver(driver).start().await.unwrap()
}

/// Starts nodes that have all joined each other.
pub async fn joined(count: usize, driver: DriverConfig) -> LocalCluster {
    let config = if driver.network.is_some() { Config::default() } else { tcp_config() };
    let cluster = LocalCluster::builder(count).config(config).driver(driver).start().await.unwrap();
    cluster.join_all(DEADLINE).await.unwrap();
    cluster
}

/// Attaches a process whose mailbox the test reads directly.
pub async fn me(node: &Node) -> Process {
    node.attach(SpawnOptions::default()).await.unwrap()
}

/// As [`me`], for a process that traps exits.
pub async fn trapping(node: &Node) -> Process {
    node.attach(SpawnOptions::default().trap_exit()).await.unwrap()
}

/// The next input of a process, which must be a signal.
pub async fn signal(process: &mut Process) -> Signal {
    match soon(process.receive()).await {
        Some(Input::Signal(signal)) => signal,
        other => panic!("{other:?}"),
    }
}

/// Awaits `future`, and panics if it takes longer than [`DEADLINE`].
pub async fn soon<T>(future: impl Future<Output = T>) -> T {
    tokio::time::timeout(DEADLINE, future).await.expect("not within the deadline")
}

/// Sleeps in virtual time. Panics if the test has not paused time, to avoid a real sleep.
pub async fn pass(span: Duration) {
    advance(Duration::ZERO).await;
    sleep_until(Instant::now() + span).await;
}

/// Waits for a matching notification.
pub async fn notified(
    events: &mut partisan_tokio::membership::EventStream,
    wanted: impl Fn(&Notification) -> bool,
) -> Notification {
    soon(async {
        loop {
            match events.next().await.expect("the node has stopped") {
                partisan_tokio::NodeEvent::Notification(found) if wanted(&found) => return found,
                _ => {}
            }
        }
    })
    .await
}

/// Waits until `condition` is true. For conditions whose change causes no event.
pub async fn eventually(condition: impl Fn() -> bool) {
    soon(async {
        while !condition() {
            poll_delay().await;
        }
    })
    .await;
}

/// The delay between two checks of a condition. Unlike a yield, it leaves the CPU to other tests,
/// and lets virtual time pass.
pub async fn poll_delay() {
    sleep_until(Instant::now() + Duration::from_millis(1)).await;
}

/// A TCP client that speaks the wire protocol by hand.
pub struct RawPeer {
    pub stream: TcpStream,
    read: bytes::BytesMut,
}

impl RawPeer {
    pub async fn connect(node: &Node) -> Self {
        let text = node.spec().addresses()[0].to_string();
        let stream = TcpStream::connect(text).await.unwrap();
        Self { stream, read: bytes::BytesMut::new() }
    }

    /// Completes the handshake as a member named raw@h. Returns the session's epoch.
    pub async fn open(node: &Node, channel: &str, epoch: Epoch) -> (Self, Epoch) {
        let mut raw = Self::connect(node).await;
        let cluster = node.config().cluster.clone();
        let mut hello =
            Hello::of_stranger(cluster, name("raw@h"), channel.parse().unwrap(), [7; 32]);
        hello.epoch = epoch;
        raw.send(&Frame::Hello(Box::new(hello))).await;

        let spec = NodeSpec::new(name("raw@h"), vec![], &Channels::default(), vec![]).unwrap();
        let spec = (channel == "membership").then(|| spec.into());
        let confirm = Confirm { proof: None, spec, known: None };
        raw.send(&Frame::Control(ControlMessage::Confirm(Box::new(confirm)))).await;

        loop {
            match raw.next_frame().await {
                Some(Frame::Control(ControlMessage::Accept(accept))) => return (raw, accept.epoch),
                Some(Frame::Hello(_)) => {}
                other => panic!("no end of the handshake: {other:?}"),
            }
        }
    }

    /// The next frame; `None` once the node has closed the connection.
    pub async fn next_frame(&mut self) -> Option<Frame> {
        soon(async {
            loop {
                match wire::decode(&mut self.read, 1 << 20) {
                    Ok(Decoded::Frame(frame)) => return Some(frame),
                    Ok(_) => {}
                    Err(error) => panic!("the node sends what cannot be read: {error}"),
                }
                if !matches!(self.stream.read_buf(&mut self.read).await, Ok(1..)) {
                    return None;
                }
            }
        })
        .await
    }

    pub async fn write(&mut self, bytes: &[u8]) {
        self.stream.write_all(bytes).await.unwrap();
    }

    pub async fn send(&mut self, frame: &Frame) {
        let mut bytes = Vec::new();
        wire::encode(frame, &mut bytes);
        self.write(&bytes).await;
    }

    /// All frames until the node closes the connection.
    pub async fn frames_until_closed(&mut self) -> Vec<Frame> {
        let mut frames = Vec::new();
        while let Some(frame) = self.next_frame().await {
            frames.push(frame);
        }
        frames
    }
}

/// The next broadcast. Panics at a gap, and if none arrives soon.
pub async fn next_broadcast(subscription: &mut Broadcasts) -> ReceivedBroadcast {
    match soon(subscription.recv()).await {
        Some(Broadcast::Message(message)) => message,
        other => panic!("{other:?}"),
    }
}
