//! A member of an Erlang cluster: the protocol of Partisan 5.0 and 6 for Erlang.
//!
//! A [`Node`] of this module joins a cluster of Erlang nodes as one of them. It is a state machine
//! beside the native [`crate::Node`] and works in the same way: a driver passes [`Event`]s to
//! [`Node::handle`] and performs the [`Action`]s. The two kinds of nodes cannot be mixed in one
//! cluster, except that all of them speak the protocol of this module.
//!
//! | to | use |
//! |---|---|
//! | drive a node | [`Node`], [`Event`], [`Action`], [`Outbox`], [`FrameReader`] |
//! | ask something of it, and learn what happens | [`Command`], [`Answer`], [`Notification`] |
//! | read and write terms | [`term`] |
//!
//! The node is a member of a full mesh (`partisan_pluggable_peer_service_manager` with
//! `partisan_full_membership_strategy`, the defaults) or of a HyParView cluster
//! (`partisan_hyparview_peer_service_manager`): see [`Manager`]. It sends and receives messages,
//! makes and answers calls and function calls, and monitors in both directions. It receives
//! broadcasts and sends its own ones, and passes on those of others in a HyParView cluster only.
//!
//! No frame names the version of a peer. So the node reads the forms of Partisan 5 and 6, answers
//! in the form of the request, and sends those of 5, which 6 accepts.
//!
//! | | Partisan 5 | Partisan 6 |
//! |---|---|---|
//! | end of a monitored process | the cast `{'DOWN', Ref, process, Target, Reason}` to `partisan_monitor` | that tuple to the watcher's pid, and the cast `{gc_proc_mon_out, Ref}` to `partisan_monitor` |
//! | loss of one channel | monitors stay | from 6.1, its monitors end in both directions, without a message |
//! | broadcasts | to `partisan_plumtree_broadcast` | to `partisan_bcast_HANDLER`, with a tree and a channel for each group. The old name hands them on |
//! | function call, to `partisan_rpc_backend` | `{call, M, F, A, Timeout, {origin, Pid}}`, answered by `{rpc_response, Value}`. Partisan 7 is to drop it | a monitor on that name, then `{'$partisan_erpc_req', Id, Alias, M, F, A}`. The answer goes to `{encoded_ref, "#Ref<...>"}`: `{'$partisan_erpc_res', Id, {Id, return, Value}}`, or with `{Id, error, Reason, Stack}` |
//! | `block_call` | none | `{'$partisan_rpc_block_call', Id, Pid, M, F, A}`, answered by `{'$partisan_rpc_block_reply', Id, Value}` |
//! | function cast | none | `{'$partisan_erpc_cast', M, F, A}`. It arrives as `Content::Rpc`, and its answer goes nowhere |
//! | an unknown frame | stops its connection | is ignored from 6.2 |
//! | peer discovery | adds and removes | only adds, from 6.3 |
//! | authentication | none | optional from 6.4: three frames that begin with `PAUTH1`, in place of the acceptor's hello |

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
pub use message::take_frame;
pub use node::Node;
pub use notification::{Counters, Notification};
pub use reference::{RefKind, RemoteRef};
pub use spec::{NodeSpec, SpecError};
