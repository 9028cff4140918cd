//! A member of an Erlang cluster: the protocol of Partisan 5.0 and 6 for Erlang.
//!
//! This module's [`Node`] joins a cluster of Erlang nodes as a regular member. It is a separate
//! state machine from the native [`crate::Node`], but is driven in the same way: a driver passes
//! [`Event`]s to [`Node::handle`] and performs the [`Action`]s. The two use different wire
//! protocols, so a native node cannot be a member of an Erlang cluster.
//!
//! | Task | Types |
//! |---|---|
//! | Drive a node | [`Node`], [`Event`], [`Action`], [`Outbox`], [`FrameReader`] |
//! | Issue commands and observe the cluster | [`Command`], [`Answer`], [`Notification`] |
//! | Encode and decode Erlang terms | [`term`] |
//!
//! The node can join a full mesh (`partisan_pluggable_peer_service_manager` with
//! `partisan_full_membership_strategy`, the defaults) or a HyParView cluster
//! (`partisan_hyparview_peer_service_manager`): see [`Manager`]. It supports messages, `gen_server`
//! calls, RPCs, monitors and broadcasts, all in both directions. It forwards other nodes'
//! broadcasts only in a HyParView cluster.
//! The protocol has no version negotiation. The node therefore accepts the formats of both Partisan
//! 5 and 6, and replies in the format of the request. Its own requests use the format of Partisan
//! 5, which Partisan 6 also accepts.
//!
//! | Feature | Partisan 5 | Partisan 6 |
//! |---|---|---|
//! | exit of a monitored process | the cast `{'DOWN', Ref, process, Target, Reason}` to `partisan_monitor` | that tuple to the watcher's pid, and the cast `{gc_proc_mon_out, Ref}` to `partisan_monitor` |
//! | loss of one channel | monitors are kept | from 6.1, the channel's monitors are silently dropped in both directions |
//! | broadcasts | sent to `partisan_plumtree_broadcast` | sent to `partisan_bcast_HANDLER`, with a tree and a channel for each group. The old name forwards to the group |
//! | function call, to `partisan_rpc_backend` | `{call, M, F, A, Timeout, {origin, Pid}}`, answered by `{rpc_response, Value}`. Partisan 7 is to drop it | a monitor on that name, then `{'$partisan_erpc_req', Id, Alias, M, F, A}`. The answer goes to `{encoded_ref, "#Ref<...>"}`: `{'$partisan_erpc_res', Id, {Id, return, Value}}`, or with `{Id, error, Reason, Stack}` |
//! | `block_call` | none | `{'$partisan_rpc_block_call', Id, Pid, M, F, A}`, answered by `{'$partisan_rpc_block_reply', Id, Value}` |
//! | function cast | none | `{'$partisan_erpc_cast', M, F, A}`. It is delivered as `Content::Rpc`, and its reply is discarded |
//! | an unknown frame | stops the connection | ignored from 6.2 |
//! | peer discovery | adds and removes members | from 6.3, only adds members |
//! | authentication | none | optional from 6.4: three frames that begin with `PAUTH1` replace the acceptor's hello |

mod authentication;
mod channel;
mod config;
mod frames;
mod interface;
mod members;
mod message;
mod node;
mod notification;
mod reference;
mod rpc;
mod spec;
pub mod term;
#[cfg(test)]
pub(crate) mod testing;

pub use authentication::{Authentication, AuthenticationError};
pub use channel::{Channel, Compression};
pub use config::{Config, Manager};
pub use frames::FrameReader;
pub use interface::{
    Action, Answer, BROADCAST_NAME, Command, CommandError, Delivery, Event, Message, MonitorId,
    Outbox, RPC_NAME, ReplyTo,
};
pub use members::MembershipError;
pub use node::{MailboxLoad, Node, Pause};
pub use notification::{Counters, Notification};
pub use reference::{RefKind, RemoteRef};
pub use spec::{NodeSpec, SpecError};
