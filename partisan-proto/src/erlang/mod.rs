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
