//! The inputs that a driver passes to a node.

use alloc::boxed::Box;
use alloc::string::String;
use core::net::IpAddr;

use crate::interface::load::Load;
use crate::interface::sender::Sender;
use crate::interface::{Command, ProcessAct, QuestionId, Response, Room, Send, SubscriberState};
use crate::types::{
    Address, CloseReason, ConnectionId, HandlerId, NodeId, OpenError, Seed, Serial, Ticket,
};
use crate::wire::{Destination, Frame, ReceiverId};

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
    /// Names the address that has answered a dial. Pass it right after [`Event::Opened`]. A session's
    /// lanes then dial that address first, and not a host name that may stand for several nodes.
    DialedAddress {
        /// The connection.
        connection: ConnectionId,
        /// The address, after any host name has been resolved.
        address: Address,
    },
    /// Like a [`Command::Send`], but queues the message for a member that is about to connect, if its
    /// [`Sender`] allows that.
    ///
    /// If that queue is full, the reply is `QueueFull`, and the sender tries again once the member has
    /// connected or failed to. A [`Sender::Process`] cannot wait, so it gets the error of the missing
    /// session, and its own monitors and link fire. If a queued message is dropped, the monitors and
    /// waiting links of its destination fire.
    SendFrom {
        /// The ticket that the reply will contain.
        ticket: Ticket,
        /// Who sends the message.
        sender: Sender,
        /// The message.
        send: Box<Send>,
    },
    /// A [`Sender::WaitingProcess`] has abandoned a message for which the queue was full. That fires
    /// the monitors of the process at that node, and its link to the destination.
    SendAbandoned {
        /// The sender.
        process: Serial,
        /// The target node of the message.
        to: NodeId,
        /// The receiver on the target node.
        destination: Destination,
    },
    /// The driver has opened a mailbox, so the node releases what it holds for that name. The node knows
    /// the names of processes itself. Does nothing unless the node [is starting](crate::Node::is_starting).
    MailboxOpened {
        /// The name of the mailbox.
        name: String,
    },
    /// Like [`Event::MailboxOpened`], for a function.
    FunctionRegistered {
        /// The name of the function.
        name: String,
    },
    /// Like [`Event::MailboxOpened`], for the driver's own subscription to broadcasts.
    Subscribed {
        /// The handler of the broadcasts.
        handler: HandlerId,
    },
    /// The application has registered all its names. What is still held gets the answer for an unknown
    /// name. Does nothing unless the node [is starting](crate::Node::is_starting).
    StartupFinished,
    /// A [shutdown](crate::driver::stop::Stop) has begun to stop the processes. A node that has not used
    /// processes or calls yet ignores it, so pass it again in each turn, as a
    /// [`ProcessHost`](crate::driver::process_host::ProcessHost) does.
    ProcessesStopping,
    /// The driver serves no more requests. The node tells each peer which of its requests it has accepted
    /// and not answered, so that the peer's other calls fail with
    /// [`CallError::NotSent`](crate::types::CallError::NotSent) when the session closes. It refuses all
    /// later requests.
    ///
    /// Pass it just before the final [`Command::Leave`] or [`Command::Stop`], and only if every request
    /// of a peer passes through this node. A [`ProcessHost`](crate::driver::process_host::ProcessHost)
    /// does so by itself.
    #[doc(alias = "GOAWAY")]
    ServingStopped,
    /// Reports whether the local subscribers of a handler apply backpressure to its senders. Pass it after
    /// pushing all delivered broadcasts into the subscriptions, and after each turn until all are
    /// [ready](SubscriberState::Ready) again.
    SubscriberState {
        /// The handler.
        handler: HandlerId,
        /// The greatest [`state`](crate::processes::mailbox::Subscription::state) of its subscriptions.
        state: SubscriberState,
        /// The [`backlog`](crate::processes::mailbox::Subscription::backlog) with the most messages, of
        /// the subscriptions in that state. With it, the senders are paced evenly, by what the subscriber
        /// takes. Without it, a sender that has used up its window pauses until all are ready.
        backlog: Option<Load>,
    },
    /// Like [`Event::Command`], for the join of a *seed*: a contact that the settings or
    /// [discovery](crate::driver::discovery) have listed.
    ///
    /// A client keeps a seed only if it needs that server. A [`Command::TryJoin`] of a seed does not
    /// wait for lanes, does not affect readiness, ends early when a node is removed, and does not
    /// bring back a node that has left.
    JoinSeed {
        /// The ticket that the reply will contain.
        ticket: Ticket,
        /// A `Join`, `SyncJoin` or `TryJoin`. Pass any other command as [`Event::Command`].
        command: Box<Command>,
    },
    /// Stops trying to join the contacts with an address. Commands that wait for such a join fail with
    /// [`JoinError::Cancelled`](crate::types::JoinError::Cancelled). A node that has already been joined
    /// stays a member. The reply is [`Answer::WasJoining`](crate::Answer::WasJoining), immediately.
    CancelJoin {
        /// The ticket that the reply will contain.
        ticket: Ticket,
        /// The address.
        address: Address,
    },
    /// A [discovery](crate::driver::discovery) begins. Pass this as early as you know that, and again for
    /// each new `Discovery`, which needs the notifications that follow.
    ///
    /// Under HyParView and SCAMP, peers then rely on this node to join its successor. Until then, their
    /// discoveries also join the contact after it. See
    /// [`Notification::PeerDiscovery`](crate::Notification::PeerDiscovery).
    DiscoveryStarted,
    /// Says whether the driver is about to pass more contacts, as a discovery does while it
    /// [has untried ones](crate::driver::discovery::Discovery::has_untried_contacts). That begins the
    /// [first join](crate::Node::is_joining), and keeps failed contacts from ending it.
    ContactsExpected {
        /// Whether more contacts will follow.
        is_expecting: bool,
    },
}

// Each event is moved several times on its way to a component, so box the fields of a larger variant.
#[cfg(target_pointer_width = "64")]
const _: () = assert!(size_of::<Event>() <= size_of::<(Ticket, Command)>());
