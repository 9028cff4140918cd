//! The errors of requests to groups, topics, leases and keyed servers.

use alloc::string::String;

use crate::services::groups::{MAX_VALUE_BYTES, ValueError};
use crate::services::keyed::KeyedError;
use crate::services::topics::TopicRefusal;
use crate::types::{CallError, CommandError, NameError, NodeId, NotRead, NotWritten, ProcessId};

/// Why a [`Request`](super::Request) failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ServiceError {
    /// The name is not valid.
    #[error(transparent)]
    Name(#[from] NameError),
    /// The node is stopping, has no room for a process or cannot use the channel, or the message is too large.
    #[error(transparent)]
    Node(#[from] CommandError),
    /// The server of this node did not answer, or a call to [any member](super::AnyMember) of a group
    /// has failed.
    #[error("the server does not answer: {0}")]
    Call(#[from] CallError),
    /// The message does not serialize.
    #[error("the message is not written: {}", NotWritten(.0))]
    Encode(postcard::Error),
    /// A reply, a message or a member's value does not decode as the expected type.
    #[error("the value does not decode: {}", NotRead(.0))]
    Decode(postcard::Error),
    /// The process runs on another node.
    #[error("{0:?} runs on another node; make this request there")]
    NotHere(ProcessId),
    /// This process has the cluster name, or holds the lease.
    #[error("{0:?} has this name; use that process, or try again when it has ended")]
    Taken(ProcessId),
    /// The node has too many leases, group memberships or pending requests.
    #[error("this node has too many leases, group members or waiting requests; end some first")]
    Full,
    /// The value of a member is too long, or does not serialize.
    #[error(transparent)]
    Value(#[from] ValueError),
    /// The values of the local members would exceed their total size limit.
    #[error("the members on this node may have values of {MAX_VALUE_BYTES} bytes; shorten some")]
    ValuesFull,
    /// The node has [`Config::roster`](crate::Config::roster) off.
    #[error("the roster is off; set `config.roster = true` on each node that it should list")]
    RosterOff,
    /// A request about a topic was refused.
    #[error(transparent)]
    Topic(#[from] TopicRefusal),
    /// A call to a keyed server has failed.
    #[error(transparent)]
    Keyed(#[from] KeyedError),
    /// There is no quorum: too few voters answer, or they have only just started.
    #[error(
        "too few voters can vote: more than half of them must be connected, and have run for the \
         length of a lease"
    )]
    Unavailable,
    /// The given node has different lease options. It is the local node if its lease server was
    /// started with other options than this request's.
    #[error("the `LeaseOptions` differ between this request and {0:?}; give all nodes the same")]
    OtherOptions(NodeId),
    /// The machine was suspended, and the lease has not been renewed since.
    #[error("the machine was suspended; wait until the lease is renewed")]
    Suspended,
    /// The process has ended, or no longer holds its lease.
    #[error("{0:?} has ended or holds its lease no more; do no more work in its name")]
    Ended(ProcessId),
    /// The method of a typed interface ran, but its return value is incompatible with the caller's
    /// version of the interface.
    #[error("the answer is of another type: {0}")]
    IncompatibleReply(String),
}
