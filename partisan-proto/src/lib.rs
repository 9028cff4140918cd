//! The Partisan protocol as one pure state machine: membership, connections and channels, with no
//! I/O, clock, threads or randomness of its own.
//!
//! For an event loop of your own, use an [`Endpoint`]: a whole node that takes bytes and time, and
//! gives bytes, messages and events.
//!
//! Inside it, a [`Node`] consumes [`Event`]s and returns [`Action`]s. `partisan-tokio` drives nodes
//! over TCP, and `partisan-sim` in a simulation of thousands of them. Every driver does this:
//!
//! 1. Call [`Node::start`], and then [`Node::handle`] for each event, with the current time of a
//!    clock that never goes back.
//! 2. After each call, perform the actions in [`Outbox::actions`], in their order.
//! 3. At the time [`Outbox::wake_at`], call [`Node::handle`] with [`Event::Wake`], unless another
//!    event came before.
//!
//! # Driving a node
//!
//! Two nodes, and the simplest thing that can carry frames between them:
//!
//! ```
//! use std::collections::VecDeque;
//! use std::sync::Arc;
//! use partisan_proto::*;
//!
//! let config = Arc::new(Config::default());
//! let mut queue = VecDeque::new(); // (to which node, what)
//! let mut outboxes = [Outbox::default(), Outbox::default()];
//! let mut nodes = Vec::new();
//! for (port, name) in [(9000, "alice@host"), (9001, "bob@host")] {
//!     let address: Address = format!("127.0.0.1:{port}").parse()?;
//!     let spec = NodeSpec::new(name.parse()?, vec![address], &config.channels, vec![])?;
//!     let incarnation = Incarnation(1); // greater at each start
//!     let seed = [port as u8; 32]; // in production: random bytes
//!     let birth = NodeOptions { spec, incarnation, seed, snapshot: None, manager: None };
//!     let outbox = &mut outboxes[nodes.len()];
//!     nodes.push(Node::start(Instant::ZERO, birth, config.clone(), outbox)?);
//! }
//!
//! let contact = Contact::at("127.0.0.1:9001".parse()?);
//! queue.push_back((0, Event::Command { ticket: Ticket(1), command: Command::Join(contact) }));
//!
//! // Connection n of one end is connection n of the other: dialed here, accepted there.
//! let other_end = |id: ConnectionId| ConnectionId::from_u64(id.as_u64() ^ 1);
//! while let Some((index, event)) = queue.pop_front() {
//!     nodes[index].handle(Instant::from_secs(1), event, &mut outboxes[index]);
//!     for action in outboxes[index].actions.drain(..) {
//!         match action {
//!             Action::Open { connection, .. } => {
//!                 queue.push_back((1 - index, Event::Accepted { connection: other_end(connection) }));
//!                 queue.push_back((index, Event::Opened { connection }));
//!             }
//!             Action::Send { connection, frame } => {
//!                 let connection = other_end(connection);
//!                 queue.push_back((1 - index, Event::Received { connection, frame }));
//!             }
//!             Action::Close { connection, reason, .. } => {
//!                 let connection = other_end(connection);
//!                 queue.push_back((1 - index, Event::Closed { connection, reason }));
//!             }
//!             Action::Notify(notification) => println!("{index}: {notification}"),
//!             Action::Deliver(_) | Action::DeliverBroadcast(_) | Action::Reply { .. } => {}
//!             Action::Persist(_) | Action::Ask { .. } => {}
//!             // No process lives here.
//!             Action::Signal { .. } | Action::Serve(_) | Action::End { .. } => {}
//!         }
//!     }
//! }
//! assert_eq!(nodes[0].members().len(), 2);
//! assert_eq!(nodes[1].members().len(), 2);
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! A driver on real sockets has many more duties. `docs/embedding.md` lists them.
//!
//! # What is where
//!
//! | to | use |
//! |---|---|
//! | run a node in your own event loop | [`endpoint`] |
//! | drive a node | [`Node`], [`NodeOptions`], [`Event`], [`Outbox`], [`Action`] |
//! | ask something of it, and learn what happens | [`Command`], [`Answer`], [`Notification`] |
//! | configure it | [`Config`], [`Channels`], [`config`] |
//! | learn whether it has met its cluster | [`readiness`] |
//! | restart it where it was | [`Snapshot`], [`Incarnation`] |
//! | write a membership manager, or a strategy for the built-in one | [`Manager`], [`Context`], [`membership`] |
//! | write servers, state machines, supervisors | [`processes::behaviour`] |
//! | run them, and answer the [`built_in`] functions | [`process_host`] |
//! | join a cluster of Erlang nodes | [`erlang`] |
//!
//! The modules are ten wings, each of which uses only those below it: [`endpoint`], the node itself,
//! [`connections`], [`messaging`], [`processes`], [`membership`], [`interface`], [`config`], [`wire`]
//! and [`types`]. Beside the node stands [`erlang`], a second state machine with a protocol of its
//! own. `ARCHITECTURE.md` has the map and the invariants.
#![no_std]
#![forbid(unsafe_code)]

extern crate alloc;
// Only fuzzers, servers that wait, the catching of panics and TLS need more than `alloc`.
#[cfg(any(test, feature = "arbitrary", feature = "std"))]
extern crate std;

pub mod config;
pub mod connections;
pub mod endpoint;
pub mod erlang;
pub mod interface;
pub mod membership;
pub mod messaging;
pub mod processes;
pub mod types;
pub mod wire;

mod node;
mod old_paths;

#[allow(deprecated)]
pub use old_paths::*;

#[doc(inline)]
pub use config::{ChannelOptions, Channels, Config};
#[doc(inline)]
pub use connections::{ConnectionInfo, Counters, PeerInfo, RoundTrips};
#[doc(no_inline)]
pub use endpoint::Endpoint;
#[doc(inline)]
pub use interface::{
    Action, Answer, Broadcast, BroadcastTimer, Change, Command, Contact, ContactId, Context,
    Delivery, DialError, Event, ExchangeId, ExchangeInfo, ExchangeOutcome, ExchangeResult,
    ExchangeSelector, Fetched, Lanes, Me, Merged, Neighbors, Notification, Outbox, Parcel,
    PeerRoutes, ProcessAct, Question, QuestionId, Response, Routes, Send, SendReliable, Signal,
    Snapshot, Timer,
};
#[doc(inline)]
pub use membership::{JoinInfo, Manager, MembershipCounters, ViewCounters, Views};
#[doc(inline)]
pub use messaging::broadcast::{BroadcastCounters, BroadcastTree};
#[deprecated(note = "it is called `NodeOptions`")]
#[doc(hidden)]
pub use node::NodeOptions as Birth;
pub use node::{Node, NodeOptions, built_in, process_host, readiness};
#[cfg(feature = "cbor")]
#[doc(inline)]
pub use types::SelfDescribing;
#[doc(inline)]
pub use types::{
    Address, ChannelId, ChannelName, CloseReason, ClusterName, CommandError, ConfigError,
    ConnectionId, Duration, Epoch, ExitReason, HandlerId, HandlerName, Host, Incarnation, Instance,
    Instant, JoinError, LabelId, LabelName, Member, MessageId, Misbehaviour, NodeId, NodeName,
    NodeSpec, OpenError, ProcessId, ProcessName, Random, Reference, Refusal, Seed, Serial, Tag,
    Target, Ticket,
};
