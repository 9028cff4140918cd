//! The test harness for scenarios: a cluster that runs in the simulator or over real TCP.
//!
//! A scenario is one function of a [`Cluster`]. [`simulated`] runs it with many seeds in virtual
//! time, and [`over_tcp`] runs it with real nodes on this machine. Scenarios wait for conditions
//! ([`Cluster::wait`]), and never sleep for a fixed time.

mod probe;
mod simulated;
mod tcp;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use partisan_proto::connections::{ConnectionInfo, Counters};
use partisan_proto::interface::{Delivery, Routes};
use partisan_proto::messaging::broadcast::BroadcastTree;
use partisan_proto::messaging::interposition::Interposer;
use partisan_proto::processes::Actor;
use partisan_proto::types::{HandlerId, HandlerName, LabelId, MessageId, Tag};
use partisan_proto::wire::{Destination, PartitionId};
use partisan_proto::{
    Answer, Broadcast, ChannelId, ChannelName, ChannelOptions, Channels, Command, CommandError,
    Config, Contact, Duration, Member, NodeId, NodeSpec, Notification, ProcessId, Send,
    SendReliable,
};

pub use partisan_sim::Restart;
pub use probe::{Notice, Probe};
pub use simulated::{Simulated, simulated, simulated_with_faults};
pub use tcp::{Tcp, over_tcp, tcp_config, unique_cluster_name};

/// A timeout or delay that load on the machine does not make expire. See [`Cluster::skip`].
pub const LONG_TIMEOUT: Duration = Duration::from_secs(20);

/// A handle to a command that was submitted to a node. Its result may arrive later.
#[doc(alias = "ticket")]
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Asked {
    node: usize,
    number: u64,
}

/// A broadcast that was delivered to a node.
#[doc(alias = "DeliveredBroadcast")]
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Told {
    /// The identifier of the message.
    pub id: MessageId,
    /// Its payload.
    pub payload: Bytes,
}

/// The result of a command.
#[doc(alias = "CommandResult")]
pub type Answered = Result<Answer, CommandError>;

/// Nodes, numbered from 0, that a scenario starts, commands and observes.
///
/// For a dead node, the methods return its last state or nothing.
pub trait Cluster: Sized {
    /// Whether nodes with a secret use TLS.
    const ENCRYPTS: bool = false;

    /// Starts another node, not joined to any cluster. Returns its number.
    fn add(&mut self, config: Config) -> usize;

    /// As [`Cluster::add`], for a node with these tags.
    fn add_tagged(&mut self, config: Config, tags: Vec<Tag>) -> usize;

    /// The number of nodes, including dead ones.
    fn size(&self) -> usize;

    /// Submits a command to a node, without waiting for its result.
    #[doc(alias = "submit")]
    fn ask(&mut self, node: usize, command: Command) -> Asked;

    /// The result of a command, if it has completed.
    fn answer(&self, asked: Asked) -> Option<Answered>;

    /// The current or last specification of a node.
    fn spec(&self, node: usize) -> Arc<NodeSpec>;

    /// All members that a node knows.
    fn members(&self, node: usize) -> Vec<Member>;

    /// A node's open connections.
    fn connections(&self, node: usize) -> Vec<ConnectionInfo>;

    /// A node's sessions.
    fn routes(&self, node: usize) -> Routes;

    /// The injected partitions that affect a node, each with a peer to which it blocks messages.
    fn partitions(&self, node: usize) -> Vec<(PartitionId, NodeId)>;

    /// The counters of a node in its current incarnation.
    fn counters(&self, node: usize) -> Counters;

    /// The messages that a node has received in its current incarnation.
    fn deliveries(&self, node: usize) -> Vec<Delivery>;

    /// The broadcasts that were delivered to a node in its current incarnation. Handlers that store
    /// their messages are not included.
    fn broadcasts(&self, node: usize) -> Vec<Told>;

    /// The tree for broadcasts of `root`, as a live node sees it.
    fn tree(&self, node: usize, root: usize) -> BroadcastTree;

    /// The notifications of a node in its current incarnation.
    fn notifications(&self, node: usize) -> Vec<Notification>;

    /// Kills a node without a graceful shutdown. Its peers see their connections close at once.
    fn crash(&mut self, node: usize);

    /// Restarts a dead node.
    fn restart(&mut self, node: usize, how: Restart);

    /// Changes the configuration of a dead node for its next start.
    fn reconfigure(&mut self, node: usize, config: Config);

    /// Spawns a process on a live node.
    fn spawn(&mut self, node: usize, actor: impl Actor + 'static, trap_exit: bool) -> ProcessId;

    /// A callback that wakes [`Cluster::wait`]. A process must call it after each change that a
    /// condition could depend on.
    fn notice(&self) -> Notice;

    /// Adds an interposer to a live node, until the node stops. It sees every message that the node
    /// sends or receives.
    fn interpose(&mut self, node: usize, name: &str, interposer: impl Interposer + 'static);

    /// Removes an interposer. Returns whether there was one with this name.
    fn remove_interposer(&mut self, node: usize, name: &str) -> bool;

    /// Waits until the condition holds.
    ///
    /// # Panics
    /// If the condition does not hold within the deadline.
    fn wait(&mut self, what: &str, done: impl Fn(&Self) -> bool);

    /// Lets the cluster settle, so that unwanted events have time to happen. In the simulator, this
    /// takes two minutes of virtual time. Over TCP, it takes until a message has crossed every
    /// application channel of every session in both directions.
    #[doc(alias = "settle")]
    fn rest(&mut self);

    /// Moves the clock forward without a real wait. A scenario that needs a timeout to fire makes it
    /// [`LONG_TIMEOUT`], waits for what must happen first, and then calls this.
    fn skip(&mut self, span: Duration);

    /// Starts `count` nodes with the same configuration, not joined to each other.
    fn start(&mut self, count: usize, config: &Config) {
        for _ in 0..count {
            self.add(config.clone());
        }
    }

    /// Starts `count` nodes, joins them through the first one, and waits until they form a full
    /// mesh.
    fn form(&mut self, count: usize, config: &Config) {
        self.start(count, config);
        for node in 1..count {
            self.join(node, 0);
        }
        self.wait_for_mesh(&Vec::from_iter(0..count));
    }

    /// A node's identifier.
    fn id(&self, node: usize) -> NodeId {
        self.spec(node).id()
    }

    /// A contact for joining a node by its address alone.
    fn contact(&self, node: usize) -> Contact {
        let addresses = self.spec(node).addresses().to_vec();
        Contact { name: None, addresses }
    }

    /// Joins one node to another, by the other's address.
    fn join(&mut self, node: usize, contact: usize) -> Asked {
        let contact = self.contact(contact);
        self.ask(node, Command::Join(contact))
    }

    /// As [`Cluster::join`], but completes only when the node is connected and knows the members.
    fn sync_join(&mut self, node: usize, contact: usize, deadline: Duration) -> Asked {
        let contact = self.contact(contact);
        self.ask(node, Command::SyncJoin { contact, deadline })
    }

    /// Commands `node` to remove `other` from the cluster.
    fn remove(&mut self, node: usize, other: usize) -> Asked {
        let other = self.id(other);
        self.ask(node, Command::Remove(other))
    }

    /// Sends a message to the inbox of another node. `how` is the channel and the ordering key.
    fn send(&mut self, from: usize, to: usize, how: (ChannelId, Option<u64>), text: &str) -> Asked {
        let (channel, key) = how;
        let send = Send {
            to: self.id(to),
            channel,
            key,
            destination: Destination::Inbox,
            relay: false,
            payload: text.to_owned().into_bytes().into(),
        };
        self.ask(from, Command::Send(send))
    }

    /// Sends an acknowledged message to the inbox of another node.
    fn send_reliable(
        &mut self,
        from: usize,
        to: usize,
        label: Option<LabelId>,
        text: &str,
    ) -> Asked {
        let send = SendReliable { label, ..reliable(self.id(to), text) };
        self.ask(from, Command::SendReliable(Box::new(send)))
    }

    /// As [`Cluster::send_reliable`], without a label. With `relay`, the message may go through
    /// other nodes.
    fn send_reliable_by(&mut self, from: usize, to: usize, relay: bool, text: &str) -> Asked {
        let send = SendReliable { relay, ..reliable(self.id(to), text) };
        self.ask(from, Command::SendReliable(Box::new(send)))
    }

    /// Broadcasts to a handler. Returns the identifier of the message.
    ///
    /// # Panics
    /// If the node refuses the broadcast.
    fn broadcast(&mut self, node: usize, handler: &str, text: &str) -> MessageId {
        let name = HandlerName::new(handler).expect("a valid name");
        let payload = text.to_owned().into_bytes().into();
        let broadcast = Broadcast { handler: HandlerId::of(&name), key: Bytes::new(), payload };
        let asked = self.ask(node, Command::Broadcast(broadcast));
        match self.wait_for_answer(asked) {
            Ok(Answer::Broadcast(id)) => id,
            other => panic!("{other:?}"),
        }
    }

    /// The texts of one node's broadcasts that were delivered to another in its current
    /// incarnation, in order of arrival.
    fn heard(&self, node: usize, from: usize) -> Vec<String> {
        let from = self.id(from);
        let broadcasts = self.broadcasts(node);
        let of_peer = broadcasts.iter().filter(|message| message.id.origin.node == from);
        of_peer.map(|message| String::from_utf8_lossy(&message.payload).into_owned()).collect()
    }

    /// Waits for the result of a command.
    fn wait_for_answer(&mut self, asked: Asked) -> Answered {
        self.wait("the answer", |cluster| cluster.answer(asked).is_some());
        self.answer(asked).expect("just waited for")
    }

    /// Waits until a node has emitted a notification that matches.
    fn wait_for_note(&mut self, node: usize, what: &str, matches: impl Fn(&Notification) -> bool) {
        self.wait(what, |cluster| cluster.notifications(node).iter().any(&matches));
    }

    /// Waits until a dial of this node has failed.
    fn wait_for_failed_dial(&mut self, node: usize) {
        self.wait_for_note(node, "a failed dial", |note| {
            matches!(note, Notification::DialFailed { .. })
        });
    }

    /// Waits until these nodes form a full mesh ([`Cluster::is_mesh`]).
    fn wait_for_mesh(&mut self, nodes: &[usize]) {
        self.wait(&format!("a mesh of {nodes:?}"), |cluster| cluster.is_mesh(nodes));
    }

    /// Whether these nodes form a full mesh: they are the members of one cluster, and each is
    /// connected to all others by every lane. There must be no other members or sessions.
    fn is_mesh(&self, nodes: &[usize]) -> bool {
        let ids = Vec::from_iter(nodes.iter().map(|node| self.id(*node)));
        let connected = |node: &usize| {
            let routes = self.routes(*node);
            let full = |id: &NodeId| routes.peer(*id).is_some_and(|peer| peer.is_full());
            let others = ids.iter().filter(|id| **id != self.id(*node));
            routes.peers().count() == others.clone().count() && others.into_iter().all(full)
        };
        self.agree(nodes) && nodes.iter().all(connected)
    }

    /// Whether each of these nodes knows exactly these nodes as members.
    fn agree(&self, nodes: &[usize]) -> bool {
        let expected = BTreeSet::from_iter(nodes.iter().map(|node| self.id(*node)));
        let known = |node: &usize| {
            let members = self.members(*node);
            members.len() == expected.len()
                && members.iter().all(|member| expected.contains(&member.spec.id()))
        };
        nodes.iter().all(known)
    }

    /// The identifiers of the members that a node knows.
    fn member_ids(&self, node: usize) -> BTreeSet<NodeId> {
        let members = self.members(node);
        members.iter().map(|member| member.spec.id()).collect()
    }

    /// Whether a node knows another as a member.
    fn knows(&self, node: usize, other: usize) -> bool {
        self.member_ids(node).contains(&self.id(other))
    }

    /// Whether every lane from a node to another is open.
    fn is_connected(&self, node: usize, other: usize) -> bool {
        let routes = self.routes(node);
        routes.peer(self.id(other)).is_some_and(|routes| routes.is_full())
    }

    /// The number of connections from a node to another for a channel.
    fn lanes(&self, node: usize, other: usize, channel: ChannelId) -> usize {
        let other = self.id(other);
        let connections = self.connections(node);
        let of_channel = |info: &&ConnectionInfo| info.peer == other && info.channel == channel;
        connections.iter().filter(of_channel).count()
    }

    /// The messages that a node has received from another in its current incarnation, in order.
    fn texts(&self, node: usize, from: usize) -> Vec<String> {
        let from = self.id(from);
        let deliveries = self.deliveries(node);
        let of_peer = deliveries.iter().filter(|delivery| delivery.from == from);
        let text = |delivery: &Delivery| String::from_utf8_lossy(&delivery.payload).into_owned();
        of_peer.map(text).collect()
    }

    /// Sends one message from each of these nodes to each other one on a channel. Each must arrive
    /// exactly once, and no other messages from these nodes.
    fn exchange(&mut self, nodes: &[usize], how: (ChannelId, Option<u64>)) {
        let mut expected = BTreeMap::new();
        for from in nodes.iter().copied() {
            for to in nodes.iter().copied().filter(|to| *to != from) {
                let mut texts = self.texts(to, from);
                let text = format!("{from}->{to} #{}", texts.len());
                let asked = self.send(from, to, how, &text);
                assert_eq!(self.wait_for_answer(asked), Ok(Answer::Done), "{text}");
                texts.push(text);
                expected.insert((to, from), texts);
            }
        }
        let arrived = |cluster: &Self, (to, from): (usize, usize)| cluster.texts(to, from);
        let count = |cluster: &Self| {
            let mut pairs = expected.iter();
            pairs.all(|(pair, texts)| arrived(cluster, *pair).len() >= texts.len())
        };
        self.wait("every message", count);
        for (pair, texts) in &expected {
            let mut found = arrived(self, *pair);
            found.sort_unstable();
            let mut texts = texts.clone();
            texts.sort_unstable();
            assert_eq!(found, texts, "(to, from) = {pair:?}");
        }
    }

    /// Panics unless up and down notifications alternate on every node, for each peer and each
    /// channel.
    fn check_alternation(&self) {
        for node in 0..self.size() {
            let mut up = BTreeSet::new();
            for note in self.notifications(node) {
                let (what, begins) = match &note {
                    Notification::NodeUp { instance, .. } => ((instance.node, None), true),
                    Notification::NodeDown { instance, .. } => ((instance.node, None), false),
                    Notification::ChannelUp { node, channel } => ((*node, Some(*channel)), true),
                    Notification::ChannelDown { node, channel } => ((*node, Some(*channel)), false),
                    _ => continue,
                };
                let fine = match begins {
                    true => up.insert(what),
                    false => up.remove(&what),
                };
                assert!(fine, "on node {node} twice in a row: {note:?}");
            }
        }
    }

    /// The state of the cluster, for the report of a failed wait.
    fn summary(&self) -> String {
        let number = |id: NodeId| (0..self.size()).find(|node| self.id(*node) == id);
        let line = |node: usize| {
            let members = Vec::from_iter(self.member_ids(node).into_iter().map(number));
            let routes = self.routes(node);
            let peers = routes.peers();
            let peers =
                Vec::from_iter(peers.map(|peer| (number(peer.instance.node), peer.is_full())));
            format!("\n  node {node} knows {members:?}, is connected to {peers:?}")
        };
        (0..self.size()).map(line).collect()
    }
}

/// An acknowledged message to an inbox.
fn reliable(to: NodeId, text: &str) -> SendReliable {
    SendReliable::new(to, text.to_owned().into_bytes())
}

/// The default configuration with these channels and numbers of lanes.
///
/// # Panics
/// If they are not valid.
#[must_use]
pub fn with_channels(channels: &[(&str, u8)]) -> Config {
    let named = channels.iter().map(|(name, parallelism)| {
        let name = ChannelName::new(name).expect("a valid name");
        let parallelism = *parallelism;
        (name, ChannelOptions::lanes(parallelism))
    });
    Config { channels: Channels::new(named).expect("valid channels"), ..Config::default() }
}

/// Whether a notification reports that the session with this node has closed.
#[must_use]
pub fn is_down(note: &Notification, node: NodeId) -> bool {
    matches!(note, Notification::NodeDown { instance, .. } if instance.node == node)
}

/// Whether a notification reports that this node has become a member.
#[must_use]
pub fn is_joined(note: &Notification, node: NodeId) -> bool {
    matches!(note, Notification::MemberJoined { spec, .. } if spec.id() == node)
}

/// The examples in all documentation of the last release, which `.ci/released` extracts. One that
/// fails means that a user's program breaks.
#[cfg(all(doctest, feature = "released-programs"))]
#[doc = include_str!("../released/programs/snippets.md")]
pub struct Released;

/// The examples of the README compile and run.
#[cfg(doctest)]
#[doc = include_str!("../../README.md")]
pub struct Readme;

#[cfg(doctest)]
#[doc = include_str!("../../partisan-tokio/README.md")]
pub struct ReadmeOfTheDriver;

#[cfg(doctest)]
#[doc = include_str!("../../partisan-proto/README.md")]
pub struct ReadmeOfTheCore;

/// The examples of the manual compile and run too, with one item for each page.
#[cfg(doctest)]
#[doc = include_str!("../../docs/configuration.md")]
pub struct Configuration;

#[cfg(doctest)]
#[doc = include_str!("../../docs/deployment.md")]
pub struct Deployment;

#[cfg(doctest)]
#[doc = include_str!("../../docs/operations.md")]
pub struct Operations;

#[cfg(doctest)]
#[doc = include_str!("../../docs/security.md")]
pub struct Security;

#[cfg(doctest)]
#[doc = include_str!("../../docs/embedding.md")]
pub struct Embedding;

#[cfg(doctest)]
#[doc = include_str!("../../docs/erlang-clusters.md")]
pub struct ErlangClusters;

#[cfg(doctest)]
#[doc = include_str!("../../docs/membership.md")]
pub struct Membership;

#[cfg(doctest)]
#[doc = include_str!("../../docs/messages-and-upgrades.md")]
pub struct MessagesAndUpgrades;

#[cfg(doctest)]
#[doc = include_str!("../../docs/messaging.md")]
pub struct Messaging;

#[cfg(doctest)]
#[doc = include_str!("../../docs/processes.md")]
pub struct Processes;

#[cfg(doctest)]
#[doc = include_str!("../../docs/shutdown.md")]
pub struct Shutdown;

#[cfg(doctest)]
#[doc = include_str!("../../docs/leases.md")]
pub struct Leases;

#[cfg(doctest)]
#[doc = include_str!("../../docs/keyed-servers.md")]
pub struct KeyedServers;

#[cfg(doctest)]
#[doc = include_str!("../../docs/interfaces.md")]
pub struct Interfaces;

#[cfg(doctest)]
#[doc = include_str!("../../docs/topics.md")]
pub struct Topics;

#[cfg(doctest)]
#[doc = include_str!("../../docs/regions.md")]
pub struct Regions;

#[cfg(doctest)]
#[doc = include_str!("../../docs/replicated-store.md")]
pub struct ReplicatedStore;

#[cfg(doctest)]
#[doc = include_str!("../../docs/simulator.md")]
pub struct Simulator;

#[cfg(doctest)]
#[doc = include_str!("../../docs/testing-services.md")]
pub struct TestingServices;
