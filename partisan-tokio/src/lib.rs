//! Cluster membership, messaging and virtual actors on tokio: the async API and TCP driver of Partisan.
//! Call a key, and its one server answers from the node that runs it. Publish to a topic, and
//! subscribers on every node receive it.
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
//! faults. There is also [one for Erlang programmers](guide::erlang). The [`manual`] has the guarantees
//! and limits of each feature, the settings, and how to deploy and operate a cluster.
//!
//! # What is where
//!
//! | to | use |
//! |---|---|
//! | start and stop a service | [`Service`](struct.Service.html), with the feature `service` |
//! | run a bare node | [`Node`], [`Settings`]; their parts: [`settings`] |
//! | run one server for each room, user or device | [`Keyed`], [`AsyncServer`](behaviour::AsyncServer) |
//! | call a server by its methods | [`interface`](behaviour::interface) |
//! | publish to subscribers anywhere | [`Topic`] |
//! | know who is present | [`Group`] |
//! | keep any other work from running twice | [`leases`] |
//! | change messages between versions | [`self_describing!`] |
//! | send or call in another way | [ways to send](Node#choose-a-way-to-send), [ways to call](Node#choose-a-way-to-call); [`messaging`], [`calls`] |
//! | write other servers, supervisors and processes | [`behaviour`], [`process`] |
//! | find the other nodes, and follow who is there | [`discovery`], [`membership`] |
//! | watch health, metrics and traces | [`operations`] |
//! | test | [`testing`] |
//! | join a cluster of Erlang nodes | [`erlang`] |
//!
//! Types that come from [`partisan_proto`] may be marked as needing its features `std` and `cbor`. This crate
//! always enables those.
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

#![cfg_attr(docsrs, feature(doc_cfg))]

mod api;
mod config;
pub mod discovery;
mod driver;
pub mod erlang;
pub mod guide;
mod io;
mod old_paths;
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
pub mod manual {
    include!(concat!(env!("OUT_DIR"), "/manual.rs"));
}

// The root shows what nearly every service names. All else belongs in `subjects`.
pub use api::Node;
pub use api::calls::CallOptions;
pub use api::events::NodeEvent;
pub use api::groups::{Group, GroupError, MemberChanges};
pub use api::keyed::Keyed;
pub use api::pubsub::PubSub;
pub use api::sending::SendOptions;
pub use api::topics::{Subscriber, Topic, TopicError};
pub use api::{behaviour, process};
pub use config::file::SettingsFile;
pub use config::settings::Settings;
pub use driver::messaging::mailbox::{Mailbox, Message};
pub use old_paths::*;
#[cfg(feature = "service")]
#[doc(hidden)]
pub use service::program;
#[cfg(feature = "service")]
pub use service::{Service, ServiceError, ServiceOptions};
pub use subjects::*;
pub use types::error::{NodeError, SendError, StartError};

/// The protocol. Types in signatures of this crate that have no name here have one there.
pub use partisan_proto;
pub use partisan_proto::interface::Contact;
pub use partisan_proto::processes::groups::MemberChange;
pub use partisan_proto::processes::keyed::{Activation, KeyedError, KeyedOptions, StopCause};
pub use partisan_proto::processes::topics::{TopicEvent, WhenFull};
pub use partisan_proto::self_describing;
pub use partisan_proto::types::{
    CallError, ExitReason, NodeId, NodeName, ProcessId, ProcessName, SelfDescribing,
};
