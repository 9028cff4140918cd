//! The inputs that a driver passes to a node.

use alloc::boxed::Box;
use core::net::IpAddr;

use crate::interface::{Command, ProcessAct, QuestionId, Response, Room};
use crate::types::{CloseReason, ConnectionId, NodeId, OpenError, Seed, Serial, Ticket};
use crate::wire::{Frame, ReceiverId};

/// Identifies a TLS session: the channel binding `tls-exporter` of RFC 9266. Both ends have the
/// same one, and no other session has it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "arbitrary", derive(arbitrary::Arbitrary))]
pub struct TlsBinding(pub [u8; 32]);

/// Something that happened. The driver passes it to [`Node::handle`](crate::Node::handle).
///
/// Every sequence of events is allowed. The node ignores events about connections that have ended.
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "arbitrary", derive(arbitrary::Arbitrary))]
#[non_exhaustive]
pub enum Event {
    /// A peer opened a connection. The driver numbers it with [`ConnectionId::accepted`].
    Accepted {
        /// The new connection.
        connection: ConnectionId,
    },
    /// The driver opened a connection for an [`Action::Open`](crate::Action::Open).
    Opened {
        /// The connection.
        connection: ConnectionId,
    },
    /// The driver could not open a connection for an [`Action::Open`](crate::Action::Open).
    OpenFailed {
        /// The connection. Its identifier is not used again.
        connection: ConnectionId,
        /// The error for the last address.
        error: OpenError,
    },
    /// The connection was upgraded to TLS. This happens only after [`Node::encrypt`].
    ///
    /// The acceptor's hello decides whether to upgrade ([`Hello::begins_tls`]). The acceptor
    /// upgrades after sending such a hello. The connector upgrades when it receives one, and
    /// reports this event before the hello.
    ///
    /// [`Node::encrypt`]: crate::Node::encrypt
    /// [`Hello::begins_tls`]: crate::wire::Hello::begins_tls
    Secured {
        /// The connection.
        connection: ConnectionId,
        /// Identifies the TLS session.
        binding: TlsBinding,
    },
    /// A frame arrived.
    ///
    /// A driver may deliver application frames of open lanes to their receivers itself, without
    /// this event. It must stop that before it performs an [`Action::Close`](crate::Action::Close)
    /// of that lane.
    Received {
        /// The connection.
        connection: ConnectionId,
        /// The frame.
        frame: Frame,
    },
    /// Bytes arrived that the core would not see otherwise: a message that the driver delivers
    /// itself, or part of a large frame. This tells the failure detector that the peer is alive.
    /// One event per second and connection is enough.
    Heard {
        /// The connection.
        connection: ConnectionId,
    },
    /// A connection ended for another reason than an [`Action::Close`](crate::Action::Close).
    Closed {
        /// The connection.
        connection: ConnectionId,
        /// The reason, as far as the driver knows it.
        reason: CloseReason,
    },
    /// The send queue of the connection is full. Until [`Event::Drained`], the node sends no
    /// application messages on it. Control messages still go out. A node that leaves or stops also
    /// hands over a bounded backlog of broadcasts, in the step in which it closes the connection.
    Congested {
        /// The connection.
        connection: ConnectionId,
    },
    /// The send queue of the connection is no longer congested.
    Drained {
        /// The connection.
        connection: ConnectionId,
    },
    /// A local mailbox that this peer sends to is full. The core applies backpressure by asking the
    /// peer to pause. Report it again for each new session, and for each peer that keeps sending.
    ReceiverFull {
        /// The peer.
        node: NodeId,
        /// The receiver.
        receiver: ReceiverId,
    },
    /// The mailbox accepts messages again. The core asks the paused peer to resume.
    ReceiverReady {
        /// The peer.
        node: NodeId,
        /// The receiver.
        receiver: ReceiverId,
    },
    /// The driver read fresh randomness from the operating system.
    ///
    /// If a virtual machine is restored from a snapshot, it repeats everything that follows from
    /// the seed of the node. That includes numbers that must never repeat. To prevent that, a
    /// driver can send this event before each event about a new connection. The event is optional.
    Reseeded {
        /// The fresh randomness.
        seed: Seed,
    },
    /// The application gives a command.
    Command {
        /// The ticket that the reply will contain.
        ticket: Ticket,
        /// The command.
        command: Command,
    },
    /// A process performed an operation.
    Process {
        /// The process.
        process: Serial,
        /// The operation.
        act: Box<ProcessAct>,
    },
    /// The driver responds to the query of an [`Action::Ask`](crate::Action::Ask).
    Answered {
        /// The identifier of the query.
        id: QuestionId,
        /// The response.
        response: Response,
    },
    /// The clock reached [`Outbox::wake_at`](crate::Outbox::wake_at). An early event does no harm.
    Wake,
    /// Like [`Event::Accepted`], with the peer's address. It lets the node keep idle connections
    /// from one address from locking out other peers ([`Pending`](crate::driver::queues::Pending)).
    AcceptedFrom {
        /// The new connection.
        connection: ConnectionId,
        /// The address of the peer.
        source: IpAddr,
    },
    /// Reports which traffic classes have used up their share of the send queue
    /// ([`LaneShares`](crate::connections::LaneShares)). A driver that reports this instead of
    /// [`Event::Congested`] and [`Event::Drained`] gets fair queuing between the classes.
    Room {
        /// The connection.
        connection: ConnectionId,
        /// Which shares are full.
        room: Room,
    },
    /// A sender on the driver's fast path is waiting for a session on demand. See
    /// [`Routes::awaits_session`](crate::interface::Routes::awaits_session).
    SessionWanted {
        /// The node that it sends to.
        node: NodeId,
    },
    /// Like `SessionWanted`, but for a publication that can be relayed instead if the session limit
    /// has been reached. See `TopicServer::prefers_session`.
    SessionPreferred {
        /// The node of the subscriber.
        node: NodeId,
    },
}
