//! Calls: requests with exactly one outcome each.
//!
//! ```text
//! caller                            server's node
//! | Request ----------------------> |  on the lane that the caller chose: after what it sent there
//! | <------------------------ Reply |  on the same connection
//! ```
//!
//! A call takes one round trip and no monitor. The server's node knows which requests a process has
//! not answered, and answers them with the exit reason when the process ends.
//!
//! A request, an answer or a withdrawal that finds its lane full waits there for room, in order. A
//! request waits until its timeout. The driver holds back its own senders on that lane meanwhile.
//!
//! A request is bound to the connection that it was sent on. When that connection is lost, both
//! nodes know it, and the call ends with [`CallError::NoConnection`]. So no call waits forever. When
//! a caller times out or gives up, its node withdraws the request (`Abandon`). The withdrawal takes
//! the same connection, so it cannot overtake the request. An answer that arrives after that is
//! dropped and counted.
//!
//! **Work that no caller waits for is not done.** A request carries its remaining time. A server does
//! not begin a request that has expired or was withdrawn, and its node does not send such an answer.
//! Requests without a timeout are always begun. After calls have expired in the queue of a server or of
//! a connection, that queue refuses those that it cannot pass in time, with [`Failure::Overloaded`].
//!
//! Answers are addressed to requests, not to processes. So no caller takes an answer for that of
//! another call, and any process on any node that holds the [`ReplyTo`] may answer.
//!
//! A call may carry a [`TraceParent`]. The calls that an actor makes while it handles the request inherit it.
//!
//! A request is for a process or for a *function*: code that the application registers under a
//! name. A function runs once for each request, and its runs are concurrent (`partisan_rpc`,
//! `erpc`).
//!
//! Modeled on Partisan's `partisan_gen`, `partisan_rpc` and `partisan_erpc`. There, a caller can
//! take a late answer for that of its next call.
//!
//! # For drivers
//!
//! | type | role |
//! |---|---|
//! | `CallTable` | the state: one entry and one deadline for each open call, and the limits |
//! | `Calls` | the rules: one method for each thing that can happen to a call |
//! | `CallDriver` | what the rules need: the table, connections, servers, callers |
//!
//! A [`Node`](crate::Node) uses them itself, so most drivers never see them. A driver with several
//! threads can keep a table behind a lock instead, and use `Calls` on the thread of a caller, a
//! server or a connection. Calls then pass no event loop. Such a driver gives its `Node` no calls.
//!
//! The rules never hold the table while they send, serve or wake, so compression and interposers run
//! outside the driver's lock. The price: another thread may end a call while its request is being
//! sent, so the rules look at the table once more afterwards.
//!
//! [`CallError::NoConnection`]: crate::types::CallError::NoConnection

mod backlog;
mod callers;
mod class;
mod counters;
mod ended;
mod followers;
mod missed;
mod open;
mod pace;
mod parked;
mod queue;
mod rules;
mod standing;
mod table;
#[cfg(test)]
mod tests;
mod trace;
mod wait;

use core::ops::DerefMut;

use bytes::Bytes;

pub(crate) use self::callers::Callers;
pub use self::callers::SharedCallers;
pub(crate) use self::ended::{ask_which_ended, read_ended};
pub use self::followers::follower_bytes;
pub(crate) use self::queue::Take;
pub use self::queue::{Serving, Turn};
pub use self::rules::Calls;
pub use self::table::CallTable;
pub use self::trace::HandlerObserver;
pub use crate::interface::call_counters::{CallCounters, ServerKind};
use crate::interface::{Lane, Request};
use crate::types::{
    CallError, CommandError, ConnectionId, Duration, Failure, Instance, Instant, NodeId, ReplyTo,
    Serial, TraceParent,
};
use crate::wire::{Frame, ServerAt};
pub(crate) use class::CallClass;

/// What `Calls` needs of a node. The methods carry and look up; they decide nothing.
#[cfg_attr(not(api_check), doc(hidden))]
pub trait CallDriver {
    /// The handle through which a caller gets its outcome.
    type Caller;

    /// This node, in the incarnation in which it was started.
    fn instance(&self) -> Instance;

    /// The current time.
    fn now(&self) -> Instant;

    /// Locks the table.
    fn table(&mut self) -> impl DerefMut<Target = CallTable<Self::Caller>>;

    /// Whether a request that this node serves still waits for its answer. A driver with several tables looks
    /// into the one of that request.
    fn is_open(&mut self, request: &ReplyTo) -> bool {
        self.table().contains(request)
    }

    /// The process of this node with this address.
    fn find(&mut self, address: &ServerAt) -> Option<Serial>;

    /// Passes a request to its process or function.
    ///
    /// # Errors
    /// The answer, if the request is refused at once.
    fn serve(&mut self, request: Request) -> Result<(), Failure>;

    /// Gives a caller the outcome of its call.
    fn complete(&mut self, caller: Self::Caller, call: ReplyTo, outcome: Result<Bytes, CallError>);

    /// Whether the calls of this caller end with its process. Otherwise the driver abandons them.
    fn ends_with_process(_caller: &Self::Caller) -> bool {
        true
    }

    /// The connection for a frame of this length.
    ///
    /// # Errors
    /// As [`Routes::lane`](crate::Routes::lane).
    fn lane(&self, to: NodeId, lane: Lane, bytes: usize) -> Result<ConnectionId, CommandError>;

    /// Whether requests to this peer carry their remaining time: see
    /// [`Routes::reads_timeouts`](crate::Routes::reads_timeouts).
    fn reads_timeouts(&self, _peer: NodeId) -> bool {
        false
    }

    /// Whether requests to this peer carry their trace context: see
    /// [`Routes::reads_traces`](crate::Routes::reads_traces).
    fn reads_traces(&self, _peer: NodeId) -> bool {
        false
    }

    /// The trace context of the call that is being made.
    fn trace(&self) -> Option<TraceParent> {
        None
    }

    /// See [`Routes::awaits_session`](crate::Routes::awaits_session).
    fn awaits_session(&self, _peer: NodeId) -> bool {
        false
    }

    /// A request or an answer has begun to wait for a session on demand: see [`Calls::resume_next`].
    fn on_parked(&mut self, _peer: NodeId) {}

    /// Sends a frame.
    ///
    /// # Errors
    /// After [`CommandError::QueueFull`] and [`CommandError::Partitioned`] the frame waits for
    /// [`Calls::flush`]. All other errors are final.
    fn send(&mut self, route: CallRoute, frame: Frame) -> Result<(), CommandError>;

    /// A frame has begun to wait, or those that wait may go on: see [`CallTable::blocked_routes`].
    fn on_blocked(&mut self, _route: CallRoute) {}

    /// A call with this deadline has begun: see [`CallTable::next_deadline`].
    fn on_deadline(&mut self, _deadline: Deadline) {}
}

/// The connection that carries a call between two nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[cfg_attr(not(api_check), doc(hidden))]
pub struct CallRoute {
    /// The node at the other end.
    pub peer: NodeId,
    /// The connection.
    pub connection: ConnectionId,
}

/// When a call times out.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[cfg_attr(not(api_check), doc(hidden))]
pub enum Deadline {
    /// This long after the next [`CallTable::next_deadline`], which the driver must call soon. This
    /// saves a look at the clock, which takes a tenth of a call within a node.
    // The first variant, so that these deadlines sort before all others.
    After(Duration),
    /// At this time.
    At(Instant),
}
