//! Partisan nodes on tokio, with TCP connections, bounded queues and typed messages.
//!
//! Most applications use [`Node`]. It runs the protocol of [`partisan_proto::Node`] on real
//! connections.
//!
//! ```
//! use std::time::Duration;
//! use partisan_tokio::{Contact, Node, NodeName, SendOptions, Settings};
//!
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let alice = Node::start(Settings::new(NodeName::new("alice@127.0.0.1")?)).await?;
//! let bob = Node::start(Settings::new(NodeName::new("bob@127.0.0.1")?)).await?;
//! let mut inbox = alice.inbox()?;
//! bob.sync_join(Contact::from(&*alice.spec()), Duration::from_secs(10)).await?;
//! bob.send(&alice.name(), "hello", &SendOptions::default()).await?;
//! let message = inbox.recv().await.ok_or("stopped")?;
//! assert_eq!(message.decode::<String>()?, "hello");
//! bob.shutdown().await;
//! alice.shutdown().await;
//! # Ok(())
//! # }
//! ```
//!
//! # What is where
//!
//! | to | use |
//! |---|---|
//! | run a node | [`Node`], [`Settings`], [`SettingsFile`], [`DriverConfig`], [`TlsConfig`]; several in one test: [`LocalCluster`] |
//! | find the nodes of a cluster | [`Node::discover`], [`discovery`], [`DiscoveryConfig`] |
//! | send to one node, and receive | [`SendOptions`], [`SendReliable`], [`Mailbox`], [`Message`] |
//! | send to all | [`Node::broadcast`], [`Broadcasts`], [`Overflow`], [`BroadcastHandler`] |
//! | know what happens | [`NodeEvent`], [`EventStream`], [`View`], [`NodeCounters`] |
//! | watch a node | [`Node::metrics_text`], [`Node::health`], `Node::serve_http` (feature `http`) |
//! | send more than fits into one message | [`Node::open_stream`], [`Node::listen_for_streams`] |
//! | run processes, and call them | [`process`], [`Process`], [`CallOptions`], [`RequestCollection`] |
//! | run servers and supervisors | [`behaviour`], [`ServerHandle`], [`StartOptions`] |
//! | join a cluster of Erlang nodes | [`erlang`] |
//! | test a cluster in virtual time, with one seed | [`SimulatedNetwork`], [`Disk`] |
//! | drop, delay or change messages in a test | [`Node::interpose`], [`interposition`] |
//!
//! The [`guide`] teaches how to write applications.
//!
//! # How it works
//!
//! The rules of the protocol are in [`partisan_proto`]. This crate carries bytes, locks and wakes.
//!
//! One task, the event loop, owns the [`partisan_proto::Node`]. It never waits for a peer. Membership,
//! broadcasts, acknowledged messages, monitors, links and exit signals pass through it.
//!
//! Plain messages and calls do not. A sender looks up the lane in the published routes, and encodes
//! its frame into the queue of that connection. The task of the connection writes whole batches. On
//! the receiving side, the task of the connection puts messages and requests into their mailboxes,
//! and gives replies to their callers. Neither overtakes what the same process did before: see
//! [`process`]. The event loop takes a call only to keep that order, for an actor, or for a built-in
//! function.
//!
//! [`DriverConfig`] bounds every queue. When the queue of a connection is full, `send` waits and
//! `try_send` fails. When a mailbox is full, its senders have to wait. No message of a connection
//! is delivered after the protocol has closed that connection.

mod api;
mod config;
pub mod discovery;
mod driver;
pub mod erlang;
pub mod guide;
mod io;
mod telemetry;
mod types;

pub use api::Node;
pub use api::behaviour::{ServerGroup, ServerHandle, ServerStartError, StartOptions, StopError};
pub use api::broadcasts::{
    Broadcast, BroadcastHandler, Broadcasts, CostOracle, Exchange, HandlerError, Overflow,
    ReceivedBroadcast, Registration,
};
pub use api::calls::{
    CallOptions, MultiReply, RequestCollection, RequestError, RequestHandle, RequestKey,
};
pub use api::cluster::{LocalCluster, LocalClusterBuilder};
pub use api::events::{EventStream, NodeEvent, Subscription};
pub use api::groups::{Group, GroupError, MemberChanges};
pub use api::keyed::Keyed;
pub use api::leases::{Lease, LeaseError, Leases};
pub use api::process::{
    Down, Input, IntoExitReason, Monitor, NodeChange, NodeMonitor, Process, Request, SpawnOptions,
};
pub use api::sending::{Recipient, SendOptions};
pub use api::streams::{StreamError, StreamListener, StreamReader, StreamWriter};
pub use api::topics::{Subscriber, Topic, TopicError};
pub use api::{behaviour, process};
pub use config::discovery::DiscoveryConfig;
pub use config::driver::DriverConfig;
pub use config::file::SettingsFile;
pub use config::settings::Settings;
pub use driver::messaging::mailbox::{Mailbox, Message};
pub use driver::reliable::DeliveryHandle;
pub use driver::shared::NodeCounters;
pub use driver::view::View;
pub use io::files::disk::Disk;
pub use io::files::store::Recovered;
pub use io::simulated::{Disturbance, NetworkEvent, NodeActivity, SimulatedNetwork};
pub use io::tls::{CertificateStatus, EncryptionMode, TlsConfig};
#[cfg(feature = "http")]
pub use telemetry::http::{HttpOptions, HttpServer};
pub use telemetry::{HealthError, ReadyGuard};
pub use types::error::{NodeError, SendError, StartError};

/// The protocol. Types in signatures of this crate that have no name here have one there.
pub use partisan_proto;
pub use partisan_proto::interface::{Alias, AliasUntil, Lane, MonitorOptions, NodeFilter, Server};
pub use partisan_proto::messaging::interposition;
pub use partisan_proto::processes::behaviour::ServerRef;
pub use partisan_proto::processes::groups::{MemberChange, SendOutcome};
pub use partisan_proto::processes::keyed::{
    Activation, KeyedCounts, KeyedError, KeyedOptions, StopCause,
};
pub use partisan_proto::processes::leases::{LeaseLoss, LeaseOptions, LeaseStatus};
pub use partisan_proto::processes::overview;
pub use partisan_proto::processes::streams::{InvalidWindow, StreamWindow};
pub use partisan_proto::processes::topics::{TopicEvent, WhenFull};
pub use partisan_proto::types::{CallError, Compression, Failure, ReplyTo};
pub use partisan_proto::wire::{Destination, PartitionId};
pub use partisan_proto::{
    Address, ChannelId, ChannelName, ChannelOptions, Channels, CloseReason, ClusterName,
    CommandError, Config, ConnectionInfo, Contact, ExitReason, Incarnation, Instance, JoinError,
    JoinInfo, LabelId, LabelName, Member, NodeId, NodeName, NodeSpec, Notification, PeerInfo,
    ProcessId, ProcessName, Reference, SelfDescribing, SendReliable, Signal, Tag, Target, Views,
};
