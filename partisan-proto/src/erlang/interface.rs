//! What a driver tells a node of an Erlang cluster, and what the node asks of it.

use alloc::string::String;
use alloc::vec::Vec;
use core::net::SocketAddr;

use bytes::Bytes;

use super::authentication::AuthenticationError;
use super::notification::Notification;
use super::reference::RemoteRef;
use super::rpc::Form;
use super::term::{Term, TermError};
use crate::types::{CloseReason, ConnectionId, Duration, Instant, NodeName, OpenError, Ticket};

/// Something that happened. Every sequence of events is allowed.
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
        /// The frame without its length. A [`FrameReader`](super::FrameReader) cuts frames off.
        frame: Bytes,
    },
    /// A connection ended for another reason than an [`Action::Close`].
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
    /// The send queue of the connection has room again.
    Drained {
        /// The connection.
        connection: ConnectionId,
    },
    /// The application gives a command.
    Command {
        /// The ticket that the answer will contain.
        ticket: Ticket,
        /// The command.
        command: Command,
    },
    /// The clock reached [`Outbox::wake_at`]. An early event does no harm.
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
    /// TLS protects a connection. The driver says so before the first frame that arrives on it.
    Encrypted {
        /// The connection.
        connection: ConnectionId,
        /// The channel binding of the session (`tls-exporter` of RFC 9266), which the proofs of the
        /// [`Authentication`](super::Authentication) cover.
        binding: [u8; 32],
    },
}

/// A command of the application. The node answers it exactly once, with [`Action::Reply`].
#[derive(Clone, Debug)]
pub enum Command {
    /// Join the cluster of the node at this address. The answer is [`Answer::Done`], at once. The
    /// node dials until it succeeds, leaves or stops.
    Join(SocketAddr),
    /// Like [`Command::Join`], but the answer is [`Answer::Joined`]. It comes when messages can
    /// travel in both directions.
    SyncJoin {
        /// The address of a member.
        address: SocketAddr,
        /// How long to wait. After that, the answer is [`CommandError::Timeout`], and the join
        /// continues in the background.
        deadline: Duration,
    },
    /// Leave the cluster. The node tells all members, closes all connections and continues alone.
    Leave,
    /// Remove another node from the cluster, whether it runs or not.
    Remove(NodeName),
    /// Close all connections without leaving the cluster. The members go on dialing this node.
    Stop,
    /// Register a name, so that messages to it are delivered and others can monitor it.
    Register(String),
    /// Remove the registration of a name. Nodes that monitor it learn the reason.
    Unregister {
        /// The name.
        name: String,
        /// The reason, for example the atom `normal`.
        reason: Term,
    },
    /// Send a message to a process. The answer is [`Answer::Done`] when the message is on its way.
    Send {
        /// The process.
        to: RemoteRef,
        /// The message.
        message: Term,
    },
    /// Send a message again and again until the node of the process acknowledges it. The answer is
    /// [`Answer::Done`] then.
    SendAcknowledged {
        /// The process.
        to: RemoteRef,
        /// The message.
        message: Term,
        /// When to give up.
        timeout: Duration,
    },
    /// Send a message to a server as `gen_server:cast/2` does.
    Cast {
        /// The server.
        to: RemoteRef,
        /// The message.
        message: Term,
    },
    /// Send a request to a server as `gen_server:call/3` does. The answer is [`Answer::Value`].
    Call {
        /// The server.
        to: RemoteRef,
        /// The request.
        request: Term,
        /// How long to wait for the answer.
        timeout: Duration,
    },
    /// Call a function on another node, as `partisan_rpc:call/5` does. The answer is
    /// [`Answer::Value`]; failures of the function are `{badrpc, Reason}`, as in Erlang.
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
    /// Monitor a process, as `partisan:monitor/2` does. The answer is [`Answer::Monitoring`]. When
    /// the process ends, [`Action::Down`] follows.
    Monitor {
        /// The process.
        target: RemoteRef,
        /// How long to wait for the answer.
        timeout: Duration,
    },
    /// End a monitor.
    Demonitor(MonitorId),
    /// Answer a request that was delivered.
    Respond {
        /// The caller, as in the request.
        to: ReplyTo,
        /// The answer.
        reply: Term,
    },
    /// Refuse a request that was delivered. A caller that monitors the server, as Erlang's callers
    /// do, fails at once with this reason, as if the server had ended. Others wait in vain. The
    /// result of a function call is `{badrpc, Reason}`; for a caller with Partisan 6, the function
    /// fails with this error.
    Reject {
        /// The caller, as in the request.
        to: ReplyTo,
        /// The reason.
        reason: Term,
    },
    /// Send a broadcast to all members, as `partisan:broadcast/2` does. It may be lost where a
    /// connection is lost.
    Broadcast {
        /// The handler: the module that receives the broadcast on Erlang nodes.
        handler: String,
        /// The identifier, which that module understands. Nodes drop broadcasts whose identifier
        /// they know.
        id: Term,
        /// The content.
        payload: Term,
    },
}

/// Identifies a monitor of this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct MonitorId(pub(super) u64);

/// The process that waits for the answer to a request.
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

/// The answer to a command that succeeded.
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
    /// There is no connection to the node in both directions.
    #[error("{0} is not connected; wait for `NodeUp`, and check that it is a member")]
    NotConnected(NodeName),
    /// The connection was lost before the answer came. The request may have been carried out.
    #[error("the connection to {0} was lost; the request may have been carried out all the same")]
    ConnectionLost(NodeName),
    /// Too many bytes wait to be sent to the node.
    #[error("{0} reads too slowly; send again later")]
    Busy(NodeName),
    /// There was no answer in time. The request may have been carried out.
    #[error("no answer in time; the request may have been carried out all the same")]
    Timeout,
    /// Too many requests wait for their answers.
    #[error("too many requests wait for their answers; wait for some of them")]
    TooMany,
    /// The message cannot be written.
    #[error("the message cannot be sent: {0}")]
    Term(#[from] TermError),
    /// The name is registered already.
    #[error("the name {0} is registered already; unregister it, or use another one")]
    NameTaken(String),
    /// Nothing is registered under the name.
    #[error("nothing is registered under the name {0}")]
    UnknownName(String),
    /// The name belongs to the node's own services.
    #[error("the name {0} belongs to Partisan; use another one")]
    ReservedName(String),
    /// The reference does not name a process.
    #[error("a message needs a process or a name, and {0} is neither")]
    NoProcess(RemoteRef),
    /// The node refused the monitor.
    #[error("the node refused the monitor: {0}")]
    Refused(Term),
    /// The server has ended before it answered, or refused the request. The reason is `noproc` if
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
    /// Erlang's HyParView manager cannot do it.
    #[error("a node of a HyParView cluster cannot {0}")]
    NotInHyParView(&'static str),
    /// The node left its cluster, was removed, or is stopping.
    #[error("the node left its cluster or is stopping")]
    Left,
    /// The answer arrived, and is too long or does not decode.
    #[error("the request was carried out, and its answer cannot be read: {0}")]
    Unreadable(TermError),
    /// The contact of a join and this node do not authenticate each other. The join continues in the
    /// background.
    #[error("the authentication failed: {0}")]
    Authentication(#[from] AuthenticationError),
}

/// A task for the driver. The driver must perform the actions in this order.
#[derive(Clone, Debug)]
pub enum Action {
    /// Open a connection. Answer with [`Event::Opened`] or [`Event::OpenFailed`].
    Open {
        /// The identifier of the new connection.
        connection: ConnectionId,
        /// The address.
        address: SocketAddr,
        /// The time limit.
        timeout: Duration,
    },
    /// Send these bytes. They are one frame with its length in front.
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
    /// Give a message to the process that is registered under a name.
    Deliver(Delivery),
    /// Pass on the answer to a command.
    Reply {
        /// The ticket of the command.
        ticket: Ticket,
        /// The result.
        result: Result<Answer, CommandError>,
    },
    /// A monitored process ended, or the connection to its node was lost. The reason is
    /// `noconnection` then.
    Down {
        /// The monitor, which is over.
        monitor: MonitorId,
        /// The reason.
        reason: Term,
    },
    /// Tell the application about something that happened.
    Notify(Notification),
}

/// A message for a registered name.
#[derive(Clone, Debug, PartialEq)]
pub struct Delivery {
    /// The name.
    pub to: String,
    /// The node that sent the message. `None` if it has not said its name yet, as Erlang nodes may
    /// send messages first.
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
    /// A request that was sent with `gen_server:call/3` (`handle_call`). Answer with
    /// [`Command::Respond`].
    Call {
        /// The request.
        request: Term,
        /// The caller.
        reply_to: ReplyTo,
    },
    /// A function call for [`RPC_NAME`]. Answer with [`Command::Respond`].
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

/// The name that receives broadcasts, once each. As long as nothing is registered under it, the
/// node drops them.
pub const BROADCAST_NAME: &str = "partisan_plumtree_broadcast";

/// The name that receives function calls. As long as nothing is registered under it, the node
/// refuses them with the reason `undef`.
pub const RPC_NAME: &str = "partisan_rpc_backend";

/// Collects the actions of a node. The driver owns it and uses it again for each event.
#[derive(Clone, Debug, Default)]
pub struct Outbox {
    /// The actions to perform now, in this order. The driver removes them.
    pub actions: Vec<Action>,
    /// The latest moment for the next [`Event::Wake`].
    pub wake_at: Option<Instant>,
}
