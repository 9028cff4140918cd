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
//!
//! If only the connection *from* the Rust node is down, an Erlang watcher may miss the exit of a
//! Rust process.
//!
//! # Channels
//!
//! The Rust node always sends on one connection. If it declares no channels, Erlang nodes also send
//! to it on one connection, provided that `channel_fallback` is `true` (the default).
//!
//! The Rust node cannot match an Erlang channel that sets `parallelism` and `monotonic` but omits
//! `compression`. Add `compression => false` on the Erlang side.
//!
//! # Declined names
//!
//! By default, `Config::declined` has `plum_db_partition_*_hashtree`, so plum_db's exchange with a
//! Rust node ends normally, without data. According to plum_db's source, that empty exchange also
//! satisfies `wait_for_aae_exchange`, so a starting node may stop waiting before it has any data.
//!
//! # Calls that fail
//!
//! | What happens to a call on the Rust node | The caller exits with |
//! |---|---|
//! | The task that owns the `Mailbox` or the `Call` panics. | `{panic, Text}`, which monitors get too |
//! | The `Call` is dropped without a reply. | `no_reply` |
//! | The reply cannot be encoded, such as NaN or one above `max_frame`. `Call::reply` fails too. | `{badarg, Text}` |
//! | The call is dropped at a full mailbox. | `{system_limit, mailbox_full}` |
//!
//! A caller learns this through its monitor, so under HyParView it times out instead. A reply to a
//! caller that has gone is no error. A Rust caller gets `Unreadable` for a reply of over 1,048,576
//! terms, such as a long `Vec<u8>`.
//!
//! # Terms that need care
//!
//! | Erlang term | Rust representation |
//! |---|---|
//! | `undefined`, `nil` | `None`. A `String` refuses both, except as a map key. Under `tag`, `untagged` and `flatten`, so does an enum with a variant of that name: make the field an `Option`. `None` is written as `undefined`, which is true in Elixir, so set `Settings::dialect` to `Dialect::Elixir` there to write `nil`. |
//! | Binary | `String`, `Bytes`, or outside `flatten` and `untagged` a `Vec<u8>`. That is written as a list, so reply with `Bytes` or `Term::Binary`. |
//! | Map, Elixir struct | A struct, which ignores the keys that it does not declare |
//! | Pid, also a plain one (`pid_encoding` off, as in Bondy and plum_db) | `RemoteRef::from_term_of(&term, &sender)`, with the sender from `Received::from` |
//! | Fun, port, plain reference, native record of OTP 29 | `Term::Opaque`, which you can store, compare and send back, but not inspect |
//! | Integer | A Rust integer up to 128 bits, and `Term::BigInteger` up to 65,536 bits. A message with a larger one is dropped. |
//!
//! # A full mailbox
//!
//! A mailbox holds 262,144 messages or 256 MiB (`Settings::mailbox`, `mailbox_bytes`). Beyond that,
//! the node stops reading the sender's connection until the mailbox takes a message. That holds up
//! all other names too, so the mailbox must take 512 messages or half of its own, or admit 16 MiB
//! of new ones, every 5 seconds (`mailbox_patience`). Otherwise the node drops what does not fit,
//! without further pauses, until the mailbox is half empty. Each dropped retransmission counts
//! again. Senders on the node itself wait as long as the mailbox takes anything, unless it has
//! remote senders too; the first message that waits decides which rule applies.
//!
//! # What the node drops
//!
//! The Rust node counts dropped input in `View::counters`, and reports it in the log and through
//! `Node::events`:
//!
//! | Input | Notification | Effect |
//! |---|---|---|
//! | A frame that is malformed, or exceeds `Config::max_frame` (`--max-frame`) | `FrameRefused`, every time | The connection stays open. A call fails with `{badarg, Text}`. An acknowledged message from Erlang is still acknowledged, to stop its retransmission. |
//! | Such a frame with the reply to a call | `FrameRefused` | The local call fails with `Unreadable`. The sender is not told. |
//! | A message for a mailbox that stays full | `MailboxOverflow`, with the count | A call fails. The message is not acknowledged. |
//! | A message for an unregistered name | `Undeliverable`, once per peer and name | A call fails with `noproc`. As in Erlang, the message is acknowledged. |
//! | A frame or request of an unknown form | `NotUnderstood`, once per peer and form | The sender is not told. |
//!
//! `max_frame` is 64 MiB by default, like `max_message_size` in Partisan 6, which closes the
//! connection on a larger frame. Partisan 5 has no limit.
//!
//! # Limits
//!
//! Input is bounded: 64 MiB per frame, 1,048,576 elements and 256 levels per term, and 4,096 members. The node never
//! forwards a node spec that would crash Erlang nodes. It rejects Erlang nodes with an unsupported manager, and
//! explains why. Under HyParView it has up to 5 neighbors and a passive view of 30 nodes. These sizes are fixed, but
//! need not match those of Erlang nodes. TLS uses the algorithms of native nodes.
//!
//! # Erlang counterparts
//!
//! `Node::send` and `Node::send_acknowledged` correspond to `partisan:forward_message`, and `Call::reject` to `exit/1`
//! in the server. `remote_ref_format` may be `improper_list` (the default) or `uri`.
//!
//! # Authentication
//!
//! - Each key file of `partisan erlang` contains one key. If it is text, the trailing newline is
//!   stripped.
//! - If the methods or keys do not match, `sync_join` fails at once, and the node reports
//!   `Notification::AuthenticationFailed`.
//! - A node without keys can join only where `anonymous` is allowed. A node with keys cannot
//!   connect to Partisan before 6.4.
//! - With TLS, the proofs are bound to the TLS session. Without it, nothing protects the frames
//!   after the handshake.
//!
//! # Differences under HyParView
//!
//! | Feature | Full mesh | HyParView |
//! |---|---|---|
//! | `members` | Lists all nodes | Lists the node and its neighbors, as in Erlang |
//! | Calls and RPC | Reach all nodes | Reach only neighbors, and otherwise fail with `NotConnected` |
//! | Monitors | Work for all processes | Work only for processes on Rust nodes, because Erlang's monitors do nothing with this manager. A call to a missing Erlang process therefore ends with `Timeout`. |
//! | `send`, `cast` | Sent directly | Relayed to nodes that are not neighbors, with possible loss or duplication |
//! | `send_acknowledged`, `remove` | Supported | Fail with `NotInHyParView`, because Erlang's manager lacks both |
//! | Broadcasts from other nodes | Not forwarded | Forwarded to all neighbors |
//! | `leave` | Notifies all members | Closes all connections, and the neighbors find replacements |
//!
//! # Matching the channels of Erlang nodes
//!
//! | Erlang's `channels` | `--channels`, or `text.parse()` for `Settings::channels` |
//! |---|---|
//! | The default channel, `undefined` | It always exists. List it only to change its options. |
//! | `partisan_membership`, which every Erlang node has | `partisan_membership:compressed` |
//! | `data => #{parallelism => 2, monotonic => true, compression => 6}` | `data:2:monotonic:compressed=6` |
//!
//! If the Rust node is removed because its channels differ, it prints the `--channels` value that
//! would match (`Notification::OtherChannels`).
//!
//! # Setting up HyParView
//!
//! - Relaying across several Erlang nodes requires `broadcast` to be `true` on them.
//! - Neighbors are not stored, so a restarted node must rejoin through any member.
//! - An Erlang node that joins **through** a Rust node must give the Rust node's exact node spec.
//!   Otherwise it keeps the Rust node as a neighbor after that node is gone:
//!
//! ```erlang
//! partisan_peer_service:join(#{
//!     name => 'rust@127.0.0.1', listen_addrs => [#{ip => {127,0,0,1}, port => 7200}],
//!     channels => #{undefined => #{parallelism => 1, monotonic => false, compression => false}}}).
//! ```
//!
//! # The limit on monitors
//!
//! The node accepts 65,536 monitors from all peers (`Config::max_monitors`). Beyond that, an old
//! monitor is evicted, and fires with the reason `system_limit`.
//!
//! # In a simulated network
//!
//! To test the node under faults in virtual time, set `Settings::network` to a `SimulatedNetwork`.
//! Its peers must then be Rust nodes too, and connections are not encrypted.
//!
//! # Duplicates and missing processes
//!
//! The Rust node drops the duplicates of another Rust node. It delivers those that an Erlang node
//! sends on another connection, because it cannot tell them from new messages after a restart.
//! Erlang nodes deliver all duplicates.
//!
//! For a missing process, `call` fails at once with `Ended` and the reason `noproc`, which
//! `monitor` also reports. If you turn off `Config::monitor_calls` to save messages, the call ends
//! with `Timeout`.
//!
//! # Setting the keys
//!
//! | Erlang's `peer_auth_methods` | `Config::authentication` | `partisan erlang` |
//! |---|---|---|
//! | `hmac_secret` | `Authentication::secret(key)` | `--secret-file FILE` |
//! | `gossip_keyring` | `Authentication::keyring(keys)` | One `--keyring-file FILE` per key, in keyring order |
//! | `anonymous` as a fallback | `.or_anonymous()` | `--allow-anonymous` |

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
