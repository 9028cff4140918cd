//! Calls: request/reply between processes, with exactly one outcome per call.
//!
//! ```text
//! caller                            server's node
//! | Request ----------------------> |  on the caller's lane, after its earlier messages
//! | <------------------------ Reply |  on the same connection
//! ```
//!
//! A call takes one round trip and needs no monitor. The server's node tracks the requests that a
//! process has not replied to, and fails them with the exit reason when the process exits.
//!
//! If its lane is congested, a request, reply or withdrawal waits in a FIFO backlog. A request
//! waits there until its timeout. Meanwhile the driver applies backpressure to its other senders on
//! that lane.
//!
//! A request also waits for a lane that is being dialed, and for a member that is about to connect.
//! If the dial fails or the call times out first, the call fails with [`CallError::NotSent`].
//!
//! A request is bound to the connection that it was sent on. If that connection is lost, both nodes
//! notice, and the call fails with [`CallError::NoConnection`], so no call waits forever. When a
//! caller times out or cancels, its node *withdraws* the request with an `Abandon` message. The
//! withdrawal uses the same connection, so it cannot overtake the request. A reply that arrives
//! later is dropped and counted.
//!
//! A node that shuts down gracefully ends each lane with a list of its unanswered requests, like the
//! `GOAWAY` of HTTP/2. The other calls on that lane were never begun, so they fail with
//! [`CallError::NotSent`]. Streams and the library's services keep their usual errors.
//!
//! **Deadline propagation and load shedding.** A request carries its remaining time. A server skips
//! a request that has expired or was withdrawn, and its node does not send a reply to such a
//! request. Requests without a timeout are always handled. Once calls have timed out in the queue
//! of a server or a connection, that queue sheds the calls that would miss their deadline, with
//! [`Failure::Overloaded`].
//!
//! Replies are addressed to requests, not to processes. So a caller cannot mistake a reply for that
//! of another call, and any process on any node that holds the [`ReplyTo`] may reply.
//!
//! A call may carry a [`TraceParent`]. The calls that an actor makes while it handles the request
//! inherit it.
//!
//! A request is for a process or for a *function*: code that the application registers under a
//! name. A function runs once for each request, and its runs are concurrent (`partisan_rpc`,
//! `erpc`).
//!
//! The design follows `partisan_gen`, `partisan_rpc` and `partisan_erpc` of Erlang's Partisan,
//! except that a caller there can mistake a late reply for the reply to its next call.
//!
//! # Thresholds of load shedding
//!
//! - An overloaded server refuses a new request that it would not answer within 2/3 of its timeout,
//!   and a queued one that it would not answer within 3/4. The overload ends half a timeout after
//!   the last refusal.
//! - As in CoDel, a server that keeps refusing also refuses requests that have waited for 1/16 of
//!   the timeout plus the time of one or two requests. The low latency leaves time for round trips
//!   and chains of calls. This rule ends after half a timeout, and applies again if the queue
//!   refills.
//! - An overloaded lane refuses a new call while its delay exceeds 1/4 of the timeout, and limits
//!   the bytes in flight to what the measured throughput needs. The overload ends one timeout after
//!   the last refusal.
//!
//! A call is exempt from the last two rules if its timeout is more than 25% longer than that of the
//! calls that are timing out.
//!
//! If callers keep canceling requests shortly before they would be served, the queue uses the age
//! of those requests as the effective timeout. Occasional cancellations have no such effect. A
//! refusal by the caller's own node is delayed by up to 100 ms, so that a tight retry loop does not
//! starve the server.
//!
//! # For drivers
//!
//! | type | role |
//! |---|---|
//! | `CallTable` | the state: one entry and one deadline for each open call, and the limits |
//! | `Calls` | the logic: one method for each event in the life of a call |
//! | `CallDriver` | what `Calls` needs from a driver: the table, connections, servers, callers |
//! | `FunctionLimit` | for a driver whose functions run concurrently: which requests run, wait or are refused |
//! | `CallSlot` | optional: holds one local call outside the table, so that threads share no lock |
//!
//! A [`Node`](crate::Node) uses these types itself, so most drivers never see them. A
//! multi-threaded driver can instead keep a table behind a lock, and use `Calls` on the thread of a
//! caller, a server or a connection. Calls then bypass the event loop, and the driver passes none
//! to its `Node`.
//!
//! `Calls` never holds the table's lock while it sends, serves or wakes, so compression and
//! interposers run outside that lock. As a result, another thread may complete a call while its
//! request is being sent, so `Calls` checks the table again after sending.
//!
//! # What is never skipped or shed
//!
//! A server never skips a call without a timeout, an `rpc_cast`, or a system request such as
//! `stop`, once that request has reached it. Supervisors and the servers of groups, topics and
//! leases skip nothing.
//!
//! Frames in the send queue or the socket buffers cannot be dropped. So on a slow link, expect one
//! latency spike at the start of an overload.
//!
//! # Deadlines in a handler
//!
//! | In | Read the remaining time with | Handle late requests too, as Erlang does, with |
//! |---|---|---|
//! | a behavior or an actor | `cx.time_left()`; `caller.time_left(cx)` for a later answer | `cx.carry_out_late_requests()` at its start |
//! | a `Process` | `request.time_left()` | `process.carry_out_late_requests()` |
//! | a function on tokio | `node.time_left()` | call it without a timeout |
//!
//! A handler's own calls do not inherit the deadline, so pass the remaining time as their timeout. For a keyed server,
//! write `keys.call_with(key, &request, cx.time_left().unwrap_or(fallback))`.
//!
//! [`CallError::NoConnection`]: crate::types::CallError::NoConnection

mod backlog;
pub(crate) mod callers;
mod chunks;
mod class;
mod counters;
mod ended;
pub(crate) mod followers;
pub(crate) mod functions;
mod go_away;
mod missed;
mod open;
pub(crate) mod ordering;
pub(crate) mod oversize;
mod pacer;
mod parked;
pub(crate) mod queue;
pub(crate) mod rules;
mod selection;
pub(crate) mod slot;
mod spread;
mod standing;
pub(crate) mod table;
#[cfg(test)]
mod tests;
pub(crate) mod trace;
mod wait;

use self::ordering::JobKey;
use alloc::vec::Vec;
use core::ops::DerefMut;

use bytes::Bytes;

pub(crate) use self::callers::{Callers, SharedCallers};
pub(crate) use self::ended::{ask_which_ended, read_ended};
pub(crate) use self::queue::{Serving, Take, Turn};
pub(crate) use self::rules::Calls;
pub(crate) use self::table::CallTable;
pub(crate) use self::trace::HandlerObserver;
pub use crate::interface::call_counters::{CallCounters, ServerKind};
use crate::interface::{Lane, Request};
use crate::types::{
    CallError, ChannelId, CommandError, ConnectionId, Duration, Failure, Instance, Instant, NodeId,
    ReplyTo, Serial, TraceParent,
};
use crate::wire::{CallFrame, Frame, ServerAt};
pub(crate) use class::CallClass;

/// What `Calls` needs from a node. The methods only do I/O and lookups; `Calls` makes all
/// decisions.
#[doc(hidden)]
pub trait CallDriver {
    /// The handle through which a caller gets its outcome.
    type Caller;

    /// This node, in the incarnation in which it was started.
    fn instance(&self) -> Instance;

    /// The current time.
    fn now(&self) -> Instant;

    /// Locks the table.
    fn table(&mut self) -> impl DerefMut<Target = CallTable<Self::Caller>>;

    /// Locks the table of the calls between nodes. Only a driver with several tables implements this.
    fn remote_table(&mut self) -> impl DerefMut<Target = CallTable<Self::Caller>> {
        self.table()
    }

    /// Whether a request is known to wait in a queue that the table does not track: see
    /// [`Receivers::is_queued`](crate::driver::queues::Receivers::is_queued).
    fn is_queued(&self, _request: &ReplyTo) -> bool {
        false
    }

    /// Whether a request that this node serves still awaits its reply. A driver with several tables
    /// checks the one that holds the request.
    fn is_open(&mut self, request: &ReplyTo) -> bool {
        self.table().contains(request)
    }

    /// Resolves an address to a local process.
    fn find(&mut self, address: &ServerAt) -> Option<Serial>;

    /// Passes a request to its process or function.
    ///
    /// # Errors
    /// The failure to reply with, if the request is refused immediately.
    fn serve(&mut self, request: Request) -> Result<(), Failure>;

    /// Gives a caller the outcome of its call.
    fn complete(&mut self, caller: Self::Caller, call: ReplyTo, outcome: Result<Bytes, CallError>);

    /// Like [`CallDriver::serve`], for a function that must begin after the earlier ones with this key. A driver that
    /// runs functions one at a time needs nothing more.
    fn serve_in_order(&mut self, request: Request, _key: JobKey) -> Result<(), Failure> {
        self.serve(request)
    }

    /// The channel of a connection, for [`CallDriver::serve_in_order`].
    fn channel_of(&self, _connection: ConnectionId) -> ChannelId {
        ChannelId::DEFAULT
    }

    /// See [`Routes::reads_ordering_keys`](crate::interface::Routes::reads_ordering_keys).
    fn reads_ordering_keys(&self, _peer: NodeId) -> bool {
        false
    }

    /// Called when a cast fails whose caller already has its timeout.
    fn on_late_cast_failure(&mut self, _peer: NodeId, _failure: Failure) {}

    /// Whether this caller's calls are abandoned when its process exits. If not, the driver must
    /// abandon them itself.
    fn ends_with_process(_caller: &Self::Caller) -> bool {
        true
    }

    /// The connection for a frame of this length.
    ///
    /// # Errors
    /// Like [`Routes::lane`](crate::interface::Routes::lane).
    fn lane(&self, to: NodeId, lane: Lane, bytes: usize) -> Result<ConnectionId, CommandError>;

    /// Each of the [`Routes::parallel_lanes`](crate::interface::Routes::parallel_lanes), with the bytes in its
    /// send queue. Concurrent calls spread over these.
    fn lane_loads(&self, _to: NodeId, _channel: ChannelId) -> Vec<(ConnectionId, usize)> {
        Vec::new()
    }

    /// The trace context of the call that is being made.
    fn trace(&self) -> Option<TraceParent> {
        None
    }

    /// See [`Routes::awaits_session`](crate::interface::Routes::awaits_session).
    fn awaits_session(&self, _peer: NodeId) -> bool {
        false
    }

    /// See `Routes::awaits_lane`. A driver that implements this resumes the parked frames with
    /// `Calls::resume_after`.
    #[doc(hidden)]
    fn awaits_lane(&self, _peer: NodeId, _lane: Lane) -> bool {
        false
    }

    /// Called when a request or reply starts to wait for a session or a lane: see
    /// [`Calls::resume_next`].
    fn on_parked(&mut self, _peer: NodeId) {}

    /// Sends a frame.
    ///
    /// # Errors
    /// After [`CommandError::QueueFull`] and [`CommandError::Partitioned`] the frame waits for
    /// [`Calls::flush`]. All other errors are final.
    fn send(&mut self, route: CallRoute, frame: Frame) -> Result<(), CommandError>;

    /// Like [`CallDriver::send`]. A driver that encodes the frame at once implements this, and
    /// saves two allocations.
    #[doc(hidden)]
    fn send_borrowed(
        &mut self,
        route: CallRoute,
        frame: CallFrame<'_>,
    ) -> Result<(), CommandError> {
        self.send(route, frame.into())
    }

    /// Called when a frame enters the backlog, or when queued frames can be sent again: see
    /// [`CallTable::blocked_routes`].
    fn on_blocked(&mut self, _route: CallRoute) {}

    /// Called when a call with this deadline has started: see [`CallTable::next_deadline`].
    fn on_deadline(&mut self, _deadline: Deadline) {}
}

/// The connection that carries a call between two nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[doc(hidden)]
pub struct CallRoute {
    /// The node at the other end.
    pub peer: NodeId,
    /// The connection.
    pub connection: ConnectionId,
}

/// When a call times out.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[doc(hidden)]
pub enum Deadline {
    /// This long after the next [`CallTable::next_deadline`], which the driver must call soon. This
    /// avoids reading the clock, which costs a tenth of the time of a local call.
    // The first variant, so that these deadlines sort before all others.
    After(Duration),
    /// At this time.
    At(Instant),
}
