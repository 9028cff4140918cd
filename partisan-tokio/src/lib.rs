//! Cluster membership, messaging and virtual actors on tokio: the async API and TCP driver of
//! Partisan.
//!
//! This example runs one virtual actor (a *keyed server*) per chat room. A call by key reaches the
//! room's server on whichever node hosts it. The room publishes each line to a pub/sub topic, which
//! subscribers on any node receive.
//!
//! ```
//! use partisan_tokio::behaviour::interface;
//! use partisan_tokio::prelude::*;
//!
//! #[interface]
//! trait Chat {
//!     async fn say(&mut self, line: String) -> usize;
//! }
//!
//! /// The server of one chat room. The cluster runs at most one for each key.
//! #[derive(Debug)]
//! struct Room {
//!     news: Topic<String>,
//!     lines: usize,
//! }
//!
//! #[interface]
//! impl Chat for Room {
//!     async fn say(&mut self, line: String) -> usize {
//!         self.news.publish(&line).await.expect("the line is published");
//!         self.lines += 1;
//!         self.lines
//!     }
//! }
//!
//! #[tokio::main(flavor = "current_thread")]
//! async fn main() -> Result<(), Box<dyn std::error::Error>> {
//!     // One node. In a cluster, a file or the environment names the peers and the voters.
//!     let options = ServiceOptions::from_env().toml("name = 'ada'\nleases.single_node = true");
//!     let service = Service::start(options).await?;
//!     let news = service.node().topic("news").await?;
//!     let mut subscriber = news.subscribe().await?;
//!     let create = move |_| Room { news: news.clone(), lines: 0 };
//!     let rooms = Keyed::start(service.leases()?, KeyedOptions::new("rooms")?, create).await?;
//!
//!     let work = async {
//!         assert_eq!(rooms.client_for("lobby").say("hello".into()).await?, 1);
//!         assert_eq!(subscriber.recv().await, Some(TopicEvent::Message("hello".into())));
//!         Ok(())
//!     };
//!     service.run_with(work).await
//! }
//! ```
//!
//! The [guide](guide::newcomers) builds a whole chat backend on several nodes, and tests it under
//! faults. There is also [one for Erlang programmers](guide::erlang). The [`manual`] has the
//! guarantees and limits of each feature, the settings, and how to deploy and operate a cluster.
//!
//! # Where to find what
//!
//! | To | Use |
//! |---|---|
//! | start and stop a service | [`Service`](struct.Service.html), with the feature `service` |
//! | run a node without a service | [`Node`], [`Settings`]; details in [`settings`] |
//! | run one server for each room, user or device | [`Keyed`], [`AsyncServer`](behaviour::AsyncServer) |
//! | call a server by its methods | [`interface`](behaviour::interface) |
//! | publish to subscribers anywhere | [`Topic`], and [`Pattern`] for wildcards |
//! | list all live nodes | [`Node::roster`] |
//! | track presence | [`Group`] |
//! | call any worker of a pool, with failover | [`Group::any`] |
//! | take a distributed lock or elect a leader | [`leases`] |
//! | evolve message types across versions | [`self_describing!`] |
//! | send or call in another way | [ways to send](Node#choose-a-way-to-send), [ways to call](Node#choose-a-way-to-call); [`messaging`], [`calls`] |
//! | write other servers, supervisors and processes | [`behaviour`], [`process`] |
//! | discover nodes and track membership | [`discovery`], [`membership`] |
//! | monitor health, metrics and traces | [`operations`] |
//! | test | [`testing`] |
//! | join a cluster of Erlang nodes | `erlang`, with the feature `erlang` |
//!
//! The default features and `service` include the features `dns` and `erlang`. Without `dns`, a node
//! still dials host names, but it cannot [discover](discovery) its peers through DNS.
//!
//! Types that come from [`partisan_proto`] may be marked as needing its features `std` and `cbor`.
//! This crate always enables those.
//!
//! # How it works
//!
//! The protocol logic is in the sans-IO core, [`partisan_proto`], and this crate drives it. One
//! task, the event loop, owns the [`partisan_proto::Node`]. It never waits for a peer. Membership,
//! broadcasts, acknowledged messages, monitors, links and exit signals pass through it.
//!
//! To read the loop, start at `src/driver/event_loop.rs`. The repository's `ARCHITECTURE.md` lists
//! its other files.
//!
//! The rest of the crate is the async API, the I/O on sockets and files, the locks and wakers that
//! let many threads use the core's structs, and tools such as settings files and metrics.
//!
//! Plain messages and calls bypass the event loop on a fast path. The sender looks up the lane in a
//! snapshot of the routes, and encodes its frame into that connection's send queue. The connection's
//! task writes frames in batches. On the receiving side, the connection's task puts messages and
//! requests into their mailboxes, and passes replies to their callers. The fast path never
//! overtakes earlier operations of the same process: see [`process`]. A call goes through the event
//! loop only if that order requires it, if an actor makes it, or if it is to a built-in function.
//!
//! A full send queue or mailbox applies backpressure: `send` waits and `try_send` fails.
//! [`DriverConfig`](settings::DriverConfig) sets the limits of the queues. Three queues have no limit in bytes, because they
//! hold only data from your own code: timer payloads, the latest messages of monotonic channels,
//! and the messages of tasks that wait in `send`.
//!
//! No message from a connection is delivered after the protocol has closed that connection.
//!
//! # What this crate decides itself
//!
//! It adds three rules to those of the core:
//!
//! - It decides which certificates to accept, presents a renewed one on open connections, and closes
//!   a connection when the peer's certificate expires or is revoked.
//! - It keeps a call that waits for a session in order with the other traffic to that peer.
//! - While the runtime lags, a helper thread keeps renewing [leases](Node::leases). It stops once the
//!   runtime has made no progress for one lease length, so that a blocked node fails over.
//!
//! Its other decisions concern only its own machine, such as which addresses to advertise and when
//! to retry a failed write. `ARCHITECTURE.md` in the repository lists them.

#![cfg_attr(docsrs, feature(doc_cfg))]

mod api;
mod config;
pub mod discovery;
mod driver;
#[cfg(feature = "erlang")]
pub mod erlang;
pub mod guide;
mod io;
pub mod prelude;
#[cfg(feature = "service")]
mod service;
mod subjects;
mod telemetry;
mod types;

/// The manual of Partisan. Begin with [`concepts`](manual::concepts).
///
/// The examples and the deployment files that its pages name are in the repository.
#[cfg(all(doc, not(doctest)))]
#[allow(rustdoc::all)]
// Some pages link to items that need this feature.
#[cfg_attr(feature = "service", warn(rustdoc::broken_intra_doc_links))]
pub mod manual {
    include!(concat!(env!("OUT_DIR"), "/manual.rs"));
}

// The root exports only what nearly every service uses. Everything else belongs in `subjects`.
pub use api::Node;
pub use api::calls::CallOptions;
pub use api::groups::{AnyMember, Group, GroupError, MemberChanges};
pub use api::keyed::Keyed;
pub use api::pubsub::PubSub;
pub use api::sending::SendOptions;
pub use api::topics::{Pattern, PatternSubscriber, Subscriber, Topic, TopicError};
pub use api::{behaviour, process};
pub use config::file::SettingsFile;
pub use config::settings::Settings;
pub use driver::events::NodeEvent;
pub use driver::messaging::mailbox::{Mailbox, Message};
pub use io::files::disk::Disk;
#[cfg(feature = "service")]
#[doc(hidden)]
pub use service::program;
#[cfg(feature = "service")]
pub use service::{Service, ServiceError, ServiceOptions};
pub use subjects::*;
pub use types::error::{NodeError, SendError, StartError};

/// The sans-IO core. It exports the types in this crate's signatures that are not re-exported here.
pub use partisan_proto;
pub use partisan_proto::interface::Contact;
pub use partisan_proto::processes::groups::MemberChange;
pub use partisan_proto::processes::keyed::{Activation, KeyedError, KeyedOptions, StopCause};
pub use partisan_proto::processes::topics::{TopicEvent, TopicMessage, WhenFull};
pub use partisan_proto::self_describing;
pub use partisan_proto::types::{
    CallError, ExitReason, NodeId, NodeName, ProcessId, ProcessName, SelfDescribing,
};
