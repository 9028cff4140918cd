//! What a node asks its driver to do.

use alloc::collections::VecDeque;
use alloc::sync::Arc;
use alloc::vec::Vec;

use bytes::Bytes;

use crate::interface::{Change, Notification, Question, QuestionId, Request, Signal, Timer};
use crate::types::{
    Address, ChannelId, CloseReason, CommandError, ConnectionId, Duration, ExitReason, Instant,
    MessageId, NodeId, Serial, Ticket,
};
use crate::wire::{BroadcastMessage, Destination, Frame, PartitionId};

/// An output of the node, for its driver to perform. The driver must perform actions in order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Open a connection. Answer with [`Event::Opened`](crate::Event::Opened) or
    /// [`Event::OpenFailed`](crate::Event::OpenFailed).
    Open {
        /// The identifier of the new connection.
        connection: ConnectionId,
        /// The addresses to try, in this order.
        addresses: Arc<[Address]>,
        /// The time limit for each address.
        timeout: Duration,
    },
    /// Send a frame. Control frames must overtake application frames that are still in the queue.
    ///
    /// If the queue is too full for a control frame, close the connection and report
    /// [`CloseReason::Stalled`]. For application frames, the driver must report
    /// [`Event::Congested`](crate::Event::Congested) before the queue is full.
    Send {
        /// The connection.
        connection: ConnectionId,
        /// The frame.
        frame: Frame,
    },
    /// Close a connection. Do not send events about it after this.
    Close {
        /// The connection.
        connection: ConnectionId,
        /// The reason, for logs and statistics.
        reason: CloseReason,
        /// Whether to send the queued frames first. The driver sets a deadline for that.
        flush: bool,
    },
    /// Deliver a message to the application.
    Deliver(Delivery),
    /// Deliver a broadcast message to its handler, and to the processes that subscribed to it
    /// ([`Node::broadcast_deliveries`](crate::Node::broadcast_deliveries)). In one incarnation of
    /// this node, each message is delivered once. [`BroadcastMessage::hops`] is the number of hops
    /// that the message took.
    DeliverBroadcast(Arc<BroadcastMessage>),
    /// Deliver a signal to a process. The driver must not drop it. The number of signals is bounded
    /// by what the process requested.
    Signal {
        /// The process.
        process: Serial,
        /// The signal.
        signal: Signal,
    },
    /// Deliver a request to a process, or run a function for it. Reply with
    /// [`ProcessAct::Reply`](crate::interface::ProcessAct::Reply). If the server is at capacity or
    /// the function does not exist, reply with the matching [`Failure`](crate::types::Failure).
    Serve(Request),
    /// Terminate a process, because it was killed or received an exit signal that it does not trap.
    /// The node has already removed the process.
    End {
        /// The process.
        process: Serial,
        /// The reason.
        reason: ExitReason,
    },
    /// Return the result of a command to the application.
    Reply {
        /// The ticket of the command.
        ticket: Ticket,
        /// The result of the command.
        result: Result<Answer, CommandError>,
    },
    /// Store these bytes, which are a [`Snapshot`](crate::interface::Snapshot), and replace the previous ones.
    /// Replace them atomically: after a crash, either the old or the new bytes must be complete.
    Persist(Bytes),
    /// A query that only the driver or the application can answer. Respond with
    /// [`Event::Answered`](crate::Event::Answered).
    Ask {
        /// The identifier of the query, which the response must contain.
        id: QuestionId,
        /// The query.
        question: Question,
    },
    /// Report a cluster or node event to the application.
    Notify(Notification),
}

/// A message for the application.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Delivery {
    /// The node that sent the message. For a direct message, the handshake has authenticated it.
    /// For a relayed message, this node trusts the relays.
    pub from: NodeId,
    /// The channel on which the message came.
    pub channel: ChannelId,
    /// Whether other nodes relayed the message. See [`relay`](crate::messaging::relay).
    pub relayed: bool,
    /// The receiver on this node.
    pub destination: Destination,
    /// The content.
    pub payload: Bytes,
}

/// The result of a successful command.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Answer {
    /// The command is complete, or the node has accepted it. See each command.
    Done,
    /// The node joined the cluster of this contact.
    Joined(NodeId),
    /// The message is being relayed, because its target is not connected. If it fails,
    /// [`Notification::RelayFailed`] contains this sequence number.
    Relayed(u64),
    /// The partition is active and has this identifier.
    Partition(PartitionId),
    /// The broadcast has started and has this identifier.
    Broadcast(MessageId),
    /// The number of exchanges that were canceled.
    Cancelled(usize),
    /// The receiver has the message and acknowledged it.
    Acknowledged,
    /// The messages that precede all later messages of this node with the label.
    CausalPast(Bytes),
    /// The time until the timer would have fired. `None` if it had already fired or did not exist.
    TimeLeft(Option<Duration>),
    /// Whether [`Event::CancelJoin`](crate::Event::CancelJoin) has found a join to cancel.
    WasJoining(bool),
}

/// Collects the actions of a node. The driver owns it and reuses it for each event.
#[derive(Clone, Debug, Default)]
pub struct Outbox {
    /// The actions to perform now, in this order. The driver removes them.
    pub actions: Vec<Action>,
    /// The deadline for the next [`Event::Wake`](crate::Event::Wake), and the timer that is due
    /// then.
    pub wake_at: Option<(Instant, Timer)>,
    /// Messages between the node's components while it handles one event, and empty between events.
    /// The queue lives here so that all nodes of a driver can share one allocation.
    pub(crate) changes: VecDeque<Change>,
}

impl Outbox {
    /// Frees the spare capacity.
    #[doc(hidden)]
    pub fn shrink_to_fit(&mut self) {
        self.actions.shrink_to_fit();
        self.changes.shrink_to_fit();
    }
}
