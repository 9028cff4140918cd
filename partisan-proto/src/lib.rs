//! The sans-IO core of Partisan: cluster membership, channels and monitors as a deterministic state
//! machine, with actors and cluster services on top. It has no I/O, clock, threads or randomness of
//! its own. On tokio, use `partisan-tokio`.
//!
//! The state machine is [`Node`]. A [driver] runs it by repeating this step:
//!
//! ```
//! use partisan_proto::{Action, Event, Instant, Node, Outbox};
//!
//! fn step(
//!     node: &mut Node,
//!     now: Instant,
//!     event: Event,
//!     out: &mut Outbox,
//!     io: impl FnMut(Action),
//! ) -> Option<Instant> {
//!     node.handle(now, event, out); // Pass in a frame, a command or a timer.
//!     out.actions.drain(..).for_each(io); // Dial, send and deliver as the node asks.
//!     out.wake_at.map(|(deadline, _)| deadline) // Sleep until then, or until the next event.
//! }
//! ```
//!
//! For your own event loop, start with an [`Endpoint`], which adds framing, mailboxes and actors to
//! a `Node`. You feed it bytes and the current time, and it produces bytes, messages and events. In
//! this example, an in-memory [`Network`](endpoint::Network) replaces your loop and its sockets:
//!
//! ```
//! use partisan_proto::Duration;
//! use partisan_proto::endpoint::Network;
//! use partisan_proto::processes::client::Topic;
//! use partisan_proto::processes::topics::{TopicEvent, WhenFull};
//!
//! let mut network = Network::default();
//! let node = network.start(|_| {})?;
//! let now = network.now();
//! let prices = Topic::<u32>::new("prices")?;
//! let mut listener = network[node].listen(now, prices.events(WhenFull::Miss))?;
//! network.run_for(Duration::from_secs(1));
//!
//! let now = network.now();
//! network[node].request(now, prices.publish(&42));
//! network.run_for(Duration::from_secs(1));
//! assert_eq!(network[node].take_event(&mut listener), Some(Ok(TopicEvent::Message(42))));
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! # Where to start
//!
//! | Task | Module |
//! |---|---|
//! | run a node in your own event loop, in a test or under a fuzzer | [`endpoint`] |
//! | use topics, groups, leases and keyed servers on an `Endpoint` | [`processes::client`] |
//! | write servers, state machines and supervisors | [`processes::behaviour`] |
//! | configure a node | [`Config`], [`config`] |
//! | read about the guarantees | [`processes`], [`messaging`], [`membership`], [`connections`] |
//! | write a membership manager, or a strategy for the built-in one | [`membership`] |
//! | run only a membership manager and Plumtree, on your own transport | [`overlay`] |
//! | keep the channels and lanes to a peer, on your own transport | [`channels`] |
//! | run only monitors and links, on your own transport | [`monitors`] |
//! | join a cluster of Erlang nodes | `erlang`, with the feature `erlang` |
//! | write a driver around the bare state machine, [`Node`] | [`driver`] |
//!
//! [`types`] has the identifiers and errors, [`interface`] a node's inputs and outputs, and
//! [`wire`] the wire format. The manual is the `manual` module of `partisan-tokio`.
#![no_std]
#![cfg_attr(docsrs, feature(doc_cfg))]
#![forbid(unsafe_code)]

extern crate alloc;
// Only fuzzing, async servers, catching panics and TLS need more than `alloc`.
#[cfg(any(test, feature = "arbitrary", feature = "std"))]
extern crate std;

pub mod channels;
pub mod config;
pub mod connections;
pub mod driver;
pub mod endpoint;
#[cfg(feature = "erlang")]
pub mod erlang;
pub mod interface;
#[doc(hidden)]
pub mod internals;
pub mod membership;
pub mod messaging;
pub mod monitors;
pub mod overlay;
pub mod processes;
pub mod types;
pub mod wire;

mod node;
mod services;

// The crate root re-exports the items that most embedders use.
#[doc(inline)]
pub use config::{ChannelOptions, Channels, Config};
#[doc(no_inline)]
pub use endpoint::Endpoint;
#[doc(inline)]
pub use interface::{
    Action, Answer, Broadcast, Command, Contact, Event, Notification, Outbox, Send, SendReliable,
    Signal,
};
pub use node::{Node, NodeOptions};
#[cfg(feature = "cbor")]
#[doc(inline)]
pub use types::SelfDescribing;
#[doc(inline)]
pub use types::{
    Address, ChannelId, ChannelName, CommandError, Duration, ExitReason, Incarnation, Instant,
    Member, NodeId, NodeName, NodeSpec, ProcessId, ProcessName,
};
