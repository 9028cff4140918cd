//! A member of an Erlang cluster with Partisan 5.0 or 6, on TCP or in a simulated network.
//!
//! [`Node`] joins a cluster of Erlang nodes as a regular member: their processes can call it, and
//! it can call theirs. It is separate from [`crate::Node`] and speaks a different protocol. One
//! program can run both.
//!
//! ```
//! use std::time::Duration;
//! use partisan_tokio::erlang::{Content, Node, RemoteRef, Settings};
//!
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let server = Node::start(Settings::new("calc@127.0.0.1")).await?;
//! let client = Node::start(Settings::new("client@127.0.0.1")).await?;
//! client.sync_join(server.address(), Duration::from_secs(10)).await?;
//!
//! let mut mailbox = server.register("calc").await?;
//! tokio::spawn(async move {
//!     while let Some(message) = mailbox.recv().await {
//!         if let Content::Call(call) = message.content {
//!             // Dropping a call fails it, so a malformed request harms only its caller.
//!             let Ok((_, a, b)) = call.request::<(String, i64, i64)>() else { continue };
//!             call.reply(&(i128::from(a) + i128::from(b))).await?;
//!         }
//!     }
//!     Ok::<(), partisan_tokio::erlang::NodeError>(())
//! });
//!
//! let calc = RemoteRef::name(server.name().clone(), "calc");
//! let sum: i64 = client.call(&calc, &("add", 2, 3), Duration::from_secs(5)).await?;
//! assert_eq!(sum, 5);
//! # client.shutdown().await;
//! # server.shutdown().await;
//! # Ok(())
//! # }
//! ```
//!
//! Messages are Erlang terms. The methods convert them from and to serde types; use [`Term`] for
//! untyped data. [`partisan_proto::erlang::term`] documents the conversions.
//!
//! # Broadcasts
//!
//! In a full mesh, the node is a leaf of every Plumtree broadcast tree: it sends and receives, but
//! does not forward. Until you register [`BROADCAST_NAME`], it answers each broadcast from an
//! Erlang peer with a *prune*, so that the peer stops pushing. Under HyParView, it forwards each
//! broadcast once to all neighbors.
//!
//! The node prunes peers that send redundant copies, so it gets each broadcast about once. To drop
//! duplicates, it remembers the handler and identifier of the last 16,384. If a broadcast is
//! announced but does not arrive, the node requests it up to three times per peer. The peer gets
//! the payload from its handler's `graft/1`.
//!
//! # Monitors of Erlang processes on this node
//!
//! An Erlang process that exits does not cancel its monitors. To avoid leaking them, the node in
//! turn monitors each Erlang process that watches one of its own. It starts once the watcher's
//! monitor is 5 seconds old, at the next gossip interval at the latest. When the watcher exits, the
//! monitor is removed on both nodes. At the limit [`Config::max_monitors`], the node evicts
//! monitors and reports [`Notification::TooManyMonitors`].
//!
//! A monitor is bound to the channel in its `{channel, C}` option, or to the default channel. It
//! fires with `noconnection` when the Erlang node loses a connection of that channel.

mod connection;
mod error;
mod event_loop;
mod inbox;
mod mailbox;
mod node;
mod serving;
mod settings;
mod start;
#[cfg(test)]
mod tests;

pub use error::{NodeError, StartError};
pub use mailbox::{Call, Content, Mailbox, Received};
pub use node::{EventStream, Monitor, Node, NodeEvent, View};
pub use settings::{Settings, TlsFiles};

// Re-export the other types that appear in this module's signatures.
#[doc(no_inline)]
pub use crate::api::behaviour::ServerHandle;
#[doc(no_inline)]
pub use partisan_proto::{erlang::term::ConvertError, processes::behaviour::Protocol};

pub use partisan_proto::erlang::term::{Atom, Dialect, Map, Term, from_term, to_term};
pub use partisan_proto::erlang::{
    Authentication, AuthenticationError, BROADCAST_NAME, Channel, CommandError, Compression,
    Config, Counters, Manager, NodeSpec, Notification, RPC_NAME, RefKind, RemoteRef,
};
