//! The interface between a node and its driver: events and commands in, actions out.

use alloc::string::String;
use alloc::vec;
use alloc::vec::Vec;
use core::net::SocketAddr;

use bytes::Bytes;

use super::authentication::AuthenticationError;
use super::notification::Notification;
use super::reference::RemoteRef;
use super::rpc::Form;
use super::term::{Term, TermError};
use crate::types::{CloseReason, ConnectionId, Duration, Instant, NodeName, OpenError, Ticket};

/// What each part of a term counts, besides its content.
const TERM_OVERHEAD: usize = 40;

/// An input to the node. The node accepts events in any order.
#[derive(Clone, Debug)]
pub enum Event {
    /// A peer opened a connection. The driver numbers it with [`ConnectionId::accepted`].
    Accepted {
        /// The new connection.
        connection: ConnectionId,
    },
    /// The driver opened a connection for an [`Action::Open`].
    Opened {
        /// The connection.
        connection: ConnectionId,
    },
    /// The driver could not open a connection for an [`Action::Open`].
    OpenFailed {
        /// The connection.
        connection: ConnectionId,
        /// The reason.
        error: OpenError,
    },
    /// A frame arrived.
    Received {
        /// The connection.
        connection: ConnectionId,
        /// The frame without its length prefix. See [`FrameReader`](super::FrameReader).
        frame: Bytes,
    },
    /// A connection closed for a reason other than an [`Action::Close`].
    Closed {
        /// The connection.
        connection: ConnectionId,
        /// The reason, as far as the driver knows it.
        reason: CloseReason,
    },
    /// The send queue of the connection is full. Until [`Event::Drained`], requests of the
    /// application for that peer fail with [`CommandError::Busy`].
    Congested {
        /// The connection.
        connection: ConnectionId,
    },
    /// The connection's send queue is no longer congested.
    Drained {
        /// The connection.
        connection: ConnectionId,
    },
    /// The application issued a command.
    Command {
        /// Correlates the command with its [`Action::Reply`].
        ticket: Ticket,
        /// The command.
        command: Command,
    },
    /// The clock reached [`Outbox::wake_at`]. Spurious wakeups are harmless.
    Wake,
    /// A frame is longer than [`Node::max_frame`](super::Node::max_frame), and the driver's
    /// [`FrameReader`](super::FrameReader) skips it.
    Skipped {
        /// The connection.
        connection: ConnectionId,
        /// The length of the frame, in bytes.
        length: u32,
        /// Its first bytes.
        front: Bytes,
    },
    /// The connection uses TLS. The driver reports this before the first received frame.
    Encrypted {
        /// The connection.
        connection: ConnectionId,
        /// The channel binding of the session (`tls-exporter` of RFC 9266), which the proofs of the
        /// [`Authentication`](super::Authentication) cover.
        binding: [u8; 32],
    },
}

/// A command from the application. The node replies exactly once, with [`Action::Reply`].
#[derive(Clone, Debug)]
pub enum Command {
    /// Join the cluster of the node at this address. Replies immediately with [`Answer::Done`]. The
    /// node keeps dialing until it succeeds, leaves or stops.
    Join(SocketAddr),
    /// Like [`Command::Join`], but replies with [`Answer::Joined`] once the contact node is
    /// connected in both directions.
    SyncJoin {
        /// The address of a member.
        address: SocketAddr,
        /// The timeout. When it expires, the reply is [`CommandError::Timeout`], and the join
        /// continues in the background.
        deadline: Duration,
    },
    /// Leave the cluster. The node notifies all members, closes all connections and runs alone.
    Leave,
    /// Remove another node from the cluster, whether or not it is running.
    Remove(NodeName),
    /// Close all connections without leaving the cluster. The members keep dialing this node.
    Stop,
    /// Register a name, so that messages to it are delivered and others can monitor it.
    Register(String),
    /// Unregister a name. Remote monitors on it fire with the given reason.
    Unregister {
        /// The name.
        name: String,
        /// The reason, for example the atom `normal`.
        reason: Term,
    },
    /// Send a message to a process. Replies with [`Answer::Done`] once the message is queued.
    Send {
        /// The process.
        to: RemoteRef,
        /// The message.
        message: Term,
    },
    /// Retransmit a message until the destination node acknowledges it, then reply with
    /// [`Answer::Done`].
    SendAcknowledged {
        /// The process.
        to: RemoteRef,
        /// The message.
        message: Term,
        /// How long to keep retransmitting.
        timeout: Duration,
    },
    /// Send a message to a server as `gen_server:cast/2` does.
    Cast {
        /// The server.
        to: RemoteRef,
        /// The message.
        message: Term,
    },
    /// Call a server as `gen_server:call/3` does. Replies with [`Answer::Value`].
    Call {
        /// The server.
        to: RemoteRef,
        /// The request.
        request: Term,
        /// How long to wait for the answer.
        timeout: Duration,
    },
    /// Call a function on another node, as `partisan_rpc:call/5` does. Replies with
    /// [`Answer::Value`]. If the function fails, the value is `{badrpc, Reason}`, as in Erlang.
    Rpc {
        /// The node.
        node: NodeName,
        /// The module.
        module: String,
        /// The function.
        function: String,
        /// The arguments.
        arguments: Vec<Term>,
        /// How long to wait for the answer.
        timeout: Duration,
    },
    /// Monitor a process, as `partisan:monitor/2` does. Replies with [`Answer::Monitoring`]. When
    /// the process exits, the node emits [`Action::Down`].
    Monitor {
        /// The process.
        target: RemoteRef,
        /// How long to wait for the answer.
        timeout: Duration,
    },
    /// Remove a monitor.
    Demonitor(MonitorId),
    /// Reply to a delivered request. It is no error if the caller has gone. If the reply cannot be
    /// encoded, the command fails, and so does the call.
    Respond {
        /// The caller, as in the request.
        to: ReplyTo,
        /// The reply.
        reply: Term,
    },
    /// Reject a delivered request. A caller that monitors the server, as Erlang callers do, fails
    /// immediately with this reason, as if the server had exited. Other callers time out. An RPC
    /// returns `{badrpc, Reason}`; a Partisan 6 caller sees the function raise this error.
    Reject {
        /// The caller, as in the request.
        to: ReplyTo,
        /// The reason.
        reason: Term,
    },
    /// Broadcast to all members, as `partisan:broadcast/2` does. A member may miss the broadcast if
    /// a connection fails.
    Broadcast {
        /// The handler: the module that receives the broadcast on Erlang nodes.
        handler: String,
        /// The message ID, in a form that the handler understands. Nodes use it to drop duplicates.
        id: Term,
        /// The content.
        payload: Term,
    },
}

/// Identifies a monitor of this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct MonitorId(pub(super) u64);

/// The return address of a request: the process that awaits the reply.
#[derive(Clone, Debug, PartialEq)]
pub struct ReplyTo {
    pub(super) caller: RemoteRef,
    pub(super) form: Form,
}

impl ReplyTo {
    /// The node of the caller.
    #[must_use]
    pub const fn node(&self) -> &NodeName {
        &self.caller.node
    }
}

/// The reply to a successful command.
#[doc(alias = "reply")]
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub enum Answer {
    /// The command is complete, or the node has accepted it. See each command.
    Done,
    /// The node joined the cluster of this member.
    Joined(NodeName),
    /// What the server or function returned.
    Value(Term),
    /// The monitor is active.
    Monitoring(MonitorId),
}

/// Why a command failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum CommandError {
    /// The node is not connected in both directions.
    #[error("{0} is not connected; wait for `NodeUp`, and check that it is a member")]
    NotConnected(NodeName),
    /// The connection was lost before the reply arrived. The request may have been executed.
    #[error("the connection to {0} was lost; the request may still have been executed")]
    ConnectionLost(NodeName),
    /// Backpressure: too many bytes are queued for the node, or the mailbox on this node is full.
    #[error("{0} reads too slowly; send again later")]
    Busy(NodeName),
    /// The request timed out. It may have been executed.
    #[error("the request timed out; it may still have been executed")]
    Timeout,
    /// Too many requests are in flight.
    #[error("too many requests are in flight; wait for some of them to complete")]
    TooMany,
    /// The message cannot be encoded.
    #[error("the message cannot be sent: {0}")]
    Term(#[from] TermError),
    /// The name is registered already.
    #[error("the name {0} is registered already; unregister it, or use another one")]
    NameTaken(String),
    /// Nothing is registered under the name.
    #[error("nothing is registered under the name {0}")]
    UnknownName(String),
    /// The name is reserved for the node's built-in services.
    #[error("the name {0} belongs to Partisan; use another one")]
    ReservedName(String),
    /// The reference does not name a process.
    #[error("a message needs a process or a name, and {0} is neither")]
    NoProcess(RemoteRef),
    /// The node refused the monitor.
    #[error("the node refused the monitor: {0}")]
    Refused(Term),
    /// The server exited before it replied, or rejected the request. The reason is `noproc` if
    /// there is no such process.
    #[error(
        "{server} ended or refused the request: {reason}; `noproc` means that it does not exist"
    )]
    Ended {
        /// The server.
        server: RemoteRef,
        /// The reason.
        reason: Term,
    },
    /// The node to remove is not a member.
    #[error("{0} is not a member")]
    NotAMember(NodeName),
    /// Erlang's HyParView manager does not support the operation.
    #[error("a node of a HyParView cluster cannot {0}")]
    NotInHyParView(&'static str),
    /// The node left its cluster, was removed, or is stopping.
    #[error("the node left its cluster or is stopping")]
    Left,
    /// The reply arrived, but is too large or cannot be decoded.
    #[error("the request was carried out, and its answer cannot be read: {0}")]
    Unreadable(TermError),
    /// Authentication between this node and the contact node failed. The join continues in the
    /// background.
    #[error("the authentication failed: {0}")]
    Authentication(#[from] AuthenticationError),
}

/// An instruction for the driver. The driver must perform actions in the order they are emitted.
#[derive(Clone, Debug)]
pub enum Action {
    /// Open a connection. Report the result with [`Event::Opened`] or [`Event::OpenFailed`].
    Open {
        /// The identifier of the new connection.
        connection: ConnectionId,
        /// The address.
        address: SocketAddr,
        /// The connect timeout.
        timeout: Duration,
    },
    /// Send one frame, which already includes its length prefix.
    Send {
        /// The connection.
        connection: ConnectionId,
        /// The bytes.
        frame: Bytes,
    },
    /// Close a connection. Do not send events about it after this.
    Close {
        /// The connection.
        connection: ConnectionId,
        /// The reason, for logs.
        reason: CloseReason,
        /// Whether to send the queued frames first. The driver sets a deadline for that.
        flush: bool,
    },
    /// Deliver a message to a registered process.
    Deliver(Delivery),
    /// Return the result of a command to the application.
    Reply {
        /// The ticket of the command.
        ticket: Ticket,
        /// The result.
        result: Result<Answer, CommandError>,
    },
    /// A monitored process exited, or the connection to its node was lost. In the latter case the
    /// reason is `noconnection`.
    Down {
        /// The monitor that fired. It is no longer active.
        monitor: MonitorId,
        /// The reason.
        reason: Term,
    },
    /// Pass a notification to the application.
    Notify(Notification),
}

/// A message for a registered name.
#[derive(Clone, Debug, PartialEq)]
pub struct Delivery {
    /// The name.
    pub to: String,
    /// The sending node. `None` if it is unknown, because Erlang nodes may send messages before
    /// their hello.
    pub from: Option<NodeName>,
    /// The message.
    pub message: Message,
}

/// What arrived for a registered name.
#[derive(Clone, Debug, PartialEq)]
pub enum Message {
    /// A plain message (`handle_info`).
    Info(Term),
    /// A message that was sent with `gen_server:cast/2` (`handle_cast`).
    Cast(Term),
    /// A request that was sent with `gen_server:call/3` (`handle_call`). Reply with
    /// [`Command::Respond`].
    Call {
        /// The request.
        request: Term,
        /// The caller.
        reply_to: ReplyTo,
    },
    /// A remote procedure call, delivered to [`RPC_NAME`]. Reply with [`Command::Respond`].
    Rpc {
        /// The module.
        module: String,
        /// The function.
        function: String,
        /// The arguments.
        arguments: Vec<Term>,
        /// The caller.
        reply_to: ReplyTo,
    },
    /// A broadcast for [`BROADCAST_NAME`].
    Broadcast {
        /// The handler: the module that receives the broadcast on Erlang nodes.
        handler: String,
        /// The identifier.
        id: Term,
        /// The content.
        payload: Term,
    },
}

impl Message {
    /// Estimates the memory of the message's terms, in bytes. A list takes many times more than its frame.
    #[must_use]
    pub fn heap_size(&self) -> usize {
        let mut pending = match self {
            Self::Info(term) | Self::Cast(term) | Self::Call { request: term, .. } => vec![term],
            Self::Rpc { arguments, .. } => arguments.iter().collect(),
            Self::Broadcast { id, payload, .. } => vec![id, payload],
        };

        let mut size = 0;
        while let Some(term) = pending.pop() {
            size += TERM_OVERHEAD;
            match term {
                Term::Tuple(terms) | Term::List(terms) | Term::ImproperList(terms) => {
                    pending.extend(terms.iter())
                }
                Term::Map(map) => pending.extend(map.iter().flat_map(|(key, value)| [key, value])),
                Term::Binary(bytes) | Term::BitString(bytes, _) => size += bytes.len(),
                Term::Atom(atom) => size += atom.as_str().len(),
                Term::BigInteger(integer) => size += integer.magnitude().len(),
                Term::Opaque(opaque) => size += opaque.as_bytes().len(),
                Term::Integer(_) | Term::Float(_) => {}
            }
        }
        size
    }
}

/// Register this name to receive broadcasts, deduplicated. While it is unregistered, the node
/// delivers no broadcasts.
pub const BROADCAST_NAME: &str = "partisan_plumtree_broadcast";

/// Register this name to receive remote procedure calls. While it is unregistered, the node rejects
/// them with the reason `undef`.
pub const RPC_NAME: &str = "partisan_rpc_backend";

/// Collects a node's actions. The driver owns it and reuses it for every event.
#[derive(Clone, Debug, Default)]
pub struct Outbox {
    /// The actions to perform now, in this order. The driver removes them.
    pub actions: Vec<Action>,
    /// The deadline for the next [`Event::Wake`].
    pub wake_at: Option<Instant>,
}
