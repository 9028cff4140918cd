//! Calls: requests with exactly one outcome each.
//!
//! ```text
//! caller                            server's node
//! | Request ----------------------> |  on the lane that the caller chose: after what it sent there
//! | <------------------------ Reply |  on the same connection
//! ```
//!
//! A call takes one round trip and no monitor. The server's node keeps a list of the requests that
//! a process has not answered, and answers them with the exit reason when the process ends.
//!
//! A request that finds its lane full waits there for room, in order, until its timeout.
//!
//! A request is bound to the connection that it was sent on. When that connection is lost, both
//! nodes know it, and the call ends with [`CallError::NoConnection`]. When a caller times out or
//! gives up, its node withdraws the request (`Abandon`). An answer that arrives after that is
//! dropped and counted.
//!
//! Answers are addressed to requests, not to processes. So no caller takes an answer for that of
//! another call, and any process on any node that holds the [`ReplyTo`] may answer.
//!
//! A request is for a process or for a *function*: code that the application registers under a
//! name. A function runs once for each request, and its runs are concurrent (`partisan_rpc`,
//! `erpc`).
//!
//! Modeled on Partisan's `partisan_gen`, `partisan_rpc` and `partisan_erpc`. There, a caller can
//! take a late answer for that of its next call.

mod asked;
mod served;
#[cfg(test)]
mod tests;
mod unsent;
mod waiting;

use alloc::boxed::Box;
use alloc::vec::Vec;
use core::hash::Hash;

use bytes::Bytes;

use self::asked::{Asked, CallRoute};
use self::served::{Served, ServedBy};
use self::unsent::Unsent;
use self::waiting::WaitingRequests;
use crate::interface::{
    Action, Call, Change, Context, Lane, Request, Servant, Signal, Timer, Transport,
};
use crate::processes::Processes;
use crate::types::ordered::{OrderedMap, OrderedSet};
use crate::types::{
    CallError, CommandError, ConnectionId, Failure, Incarnation, Instance, NodeId, ProcessId,
    ReplyTo, RequestId,
};
use crate::wire::{Frame, ProcessMessage, ReplyHeader, RequestHeader, ServerAt, StableHasher};

/// Counts the events of calls on a node since its start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub struct CallCounters {
    /// Calls that processes of this node made.
    pub asked: u64,
    /// Requests that this node received and passed to a process or a function.
    pub served: u64,
    /// Requests refused because too many were being served.
    pub overloaded: u64,
    /// Calls that timed out.
    pub timeouts: u64,
    /// Answers that arrived after the call had ended.
    pub late: u64,
    /// Answers not sent, because there was no connection to the caller or no room.
    pub unsent: u64,
}

/// The calls of a node: those that it makes, and those that it serves.
#[derive(Debug)]
pub(crate) struct Calls {
    /// The incarnation of this node when it started. Process identifiers keep it.
    incarnation: Incarnation,
    asked: Asked,
    served: Served,
    /// The requests to withdraw as soon as their connection has room.
    pending_abandons: OrderedMap<ConnectionId, Vec<RequestId>>,
    unsent: Unsent,
    waiting: WaitingRequests,
    counters: CallCounters,
}

impl Calls {
    pub(crate) fn new(incarnation: Incarnation) -> Self {
        Self {
            incarnation,
            asked: Asked::default(),
            served: Served::default(),
            pending_abandons: OrderedMap::new(),
            unsent: Unsent::default(),
            waiting: WaitingRequests::default(),
            counters: CallCounters::default(),
        }
    }

    /// Makes a call for a process of this node.
    pub(crate) fn ask(
        &mut self,
        cx: &mut Context<'_>,
        transport: &mut impl Transport,
        processes: &Processes,
        call: Call,
    ) {
        let Call { request, server, payload, timeout, lane } = call;
        if self.asked.contains(request) {
            return;
        }
        self.counters.asked += 1;
        let limit = cx.config.calls.max_asked;
        let me = cx.me.instance.node;
        let caller = ProcessId { node: me, birth: self.incarnation, serial: request.owner };
        let (node, to) = (server.node(), server.address());
        let itself = node == me && processes.find(&to) == Some(caller.serial);
        let by = if itself {
            Err(CallError::CallingItself)
        } else if self.asked.len() >= limit {
            Err(CallError::TooManyCalls { limit })
        } else if node == me {
            Ok(None)
        } else {
            let header = RequestHeader { birth: caller.birth, request, to: to.clone() };
            let sent = self.send_request(cx, transport, (node, lane), header, payload.clone());
            sent.map(Some).map_err(CallError::NotSent)
        };
        match by {
            Err(error) => answer(cx, request, Err(error)),
            Ok(by) => {
                self.asked.add(request, CallRoute { node, by });
                if let Some(timeout) = timeout {
                    cx.set_timer(Timer::Request(request), timeout);
                }
                if node == me {
                    let reply_to = ReplyTo { node, birth: caller.birth, request };
                    self.serve(cx, transport, processes, (reply_to, None), to, payload);
                }
            }
        }
    }

    /// Sends a request, or lets it wait for room. Returns its connection.
    fn send_request(
        &mut self,
        cx: &mut Context<'_>,
        transport: &mut impl Transport,
        (node, lane): (NodeId, Lane),
        header: RequestHeader,
        payload: Bytes,
    ) -> Result<ConnectionId, CommandError> {
        let frame = Frame::Request { header: header.clone().into(), payload: payload.clone() };
        match transport.transmit(cx, node, lane, frame) {
            Err(CommandError::QueueFull(_)) => {
                let by = cx.routes.lane(node, lane.channel, lane.key, 0, |_| 0)?;
                self.waiting.push(by, header, payload);
                Ok(by)
            }
            sent => sent,
        }
    }

    /// Handles a request from a peer.
    pub(crate) fn requested(
        &mut self,
        cx: &mut Context<'_>,
        transport: &mut impl Transport,
        processes: &Processes,
        (from, by): (Instance, ConnectionId),
        (header, payload): (RequestHeader, Bytes),
    ) {
        let RequestHeader { birth, request, to } = header;
        let reply_to = ReplyTo { node: from.node, birth, request };
        self.serve(cx, transport, processes, (reply_to, Some(by)), to, payload);
    }

    fn serve(
        &mut self,
        cx: &mut Context<'_>,
        transport: &mut impl Transport,
        processes: &Processes,
        (reply_to, by): (ReplyTo, Option<ConnectionId>),
        to: ServerAt,
        payload: Bytes,
    ) {
        let servant = match (processes.find(&to), to) {
            (Some(serial), _) => Ok(Servant::Process(serial)),
            (None, ServerAt::Function(name)) => Ok(Servant::Function(name)),
            (None, _) => Err(Failure::NoProcess),
        };
        let failure = match servant {
            Err(failure) => failure,
            Ok(servant) => {
                let process = match &servant {
                    Servant::Process(serial) => Some(*serial),
                    Servant::Function(_) => None,
                };
                let limit = cx.config.calls.max_served;
                match self.served.add(reply_to, ServedBy { process, by }, limit) {
                    Some(true) => {
                        self.counters.served += 1;
                        let request = Request { reply_to, servant, payload };
                        return cx.act(Action::Serve(request));
                    }
                    // The peer used one number for two requests: only the first is served.
                    Some(false) => return,
                    None => {
                        self.counters.overloaded += 1;
                        Failure::Overloaded
                    }
                }
            }
        };
        self.send_reply(cx, transport, reply_to, by, Err(failure));
    }

    /// Sends the answer to a request, for a process or function of this node. Only the first answer
    /// counts.
    pub(crate) fn reply(
        &mut self,
        cx: &mut Context<'_>,
        transport: &mut impl Transport,
        reply_to: ReplyTo,
        result: Result<Bytes, Failure>,
    ) {
        let by = self.served.take(reply_to).and_then(|served| served.by);
        self.send_reply(cx, transport, reply_to, by, result);
    }

    /// Sends the answer to a request that the driver has served, on the connection on which the request
    /// arrived.
    pub(crate) fn reply_back(
        &mut self,
        cx: &mut Context<'_>,
        transport: &mut impl Transport,
        (reply_to, by): (ReplyTo, ConnectionId),
        result: Result<Bytes, Failure>,
    ) {
        self.served.take(reply_to);
        self.send_reply(cx, transport, reply_to, Some(by), result);
    }

    fn send_reply(
        &mut self,
        cx: &mut Context<'_>,
        transport: &mut impl Transport,
        reply_to: ReplyTo,
        by: Option<ConnectionId>,
        result: Result<Bytes, Failure>,
    ) {
        if reply_to.node == cx.me.instance.node {
            let ReplyTo { birth, request, .. } = reply_to;
            let result = result.map_err(CallError::Failed);
            return self.outcome(cx, transport, birth, request, None, result);
        }
        let mut sent = transmit(cx, transport, reply_to, by, result.clone());
        if let Err(CommandError::PayloadTooLarge { .. }) = sent {
            sent = transmit(cx, transport, reply_to, by, Err(Failure::AnswerTooLarge));
        }
        if let (Some(by), Err(error)) = (by, &sent)
            && is_temporary(error)
            && self.unsent.add(by, (reply_to, result), cx.config.calls.max_served)
        {
            return;
        }
        self.counters.unsent += u64::from(sent.is_err());
    }

    /// Handles an answer from a peer.
    pub(crate) fn replied(
        &mut self,
        cx: &mut Context<'_>,
        transport: &mut impl Transport,
        by: ConnectionId,
        header: ReplyHeader,
        payload: Bytes,
    ) {
        let ReplyHeader { birth, request, failure } = header;
        let result = match failure {
            None => Ok(payload),
            Some(failure) => Err(CallError::Failed(failure)),
        };
        self.outcome(cx, transport, birth, request, Some(by), result);
    }

    /// Passes on the answer to a request, if this incarnation of the node made the request.
    fn outcome(
        &mut self,
        cx: &mut Context<'_>,
        transport: &mut impl Transport,
        birth: Incarnation,
        request: RequestId,
        by: Option<ConnectionId>,
        result: Result<Bytes, CallError>,
    ) {
        if birth == self.incarnation {
            self.finish(cx, transport, request, by, result);
        } else {
            self.counters.late += 1;
        }
    }

    /// Ends a call. If the answer did not come from the server that was asked, that server is
    /// released.
    fn finish(
        &mut self,
        cx: &mut Context<'_>,
        transport: &mut impl Transport,
        request: RequestId,
        by: Option<ConnectionId>,
        result: Result<Bytes, CallError>,
    ) {
        let Some(asked) = self.asked.take(request) else {
            self.counters.late += 1;
            return;
        };
        cx.timers.cancel(Timer::Request(request));
        // A peer may answer a request that it has not received.
        let never_left = asked.by.is_some_and(|lane| self.waiting.remove(lane, request));
        if asked.by != by && !never_left {
            self.release_server(cx, transport, asked, request);
        }
        answer(cx, request, result);
    }

    /// Tells the server that the caller needs no answer.
    fn release_server(
        &mut self,
        cx: &mut Context<'_>,
        transport: &mut impl Transport,
        asked: CallRoute,
        request: RequestId,
    ) {
        match asked.by {
            Some(connection) if self.waiting.remove(connection, request) => {}
            Some(connection) => self.send_abandon(cx, transport, connection, request),
            None => {
                self.served.take(ReplyTo { node: asked.node, birth: self.incarnation, request });
            }
        }
    }

    /// Ends a call that its caller gave up. The caller gets no answer after this.
    pub(crate) fn abandon(
        &mut self,
        cx: &mut Context<'_>,
        transport: &mut impl Transport,
        request: RequestId,
    ) {
        let Some(asked) = self.asked.take(request) else { return };
        cx.timers.cancel(Timer::Request(request));
        self.release_server(cx, transport, asked, request);
    }

    /// Withdraws a request, on the connection that it was sent on and so after it.
    fn send_abandon(
        &mut self,
        cx: &mut Context<'_>,
        transport: &mut impl Transport,
        by: ConnectionId,
        request: RequestId,
    ) {
        let message = ProcessMessage::Abandon { birth: self.incarnation, request };
        let sent = transport.transmit_back(cx, by, Frame::Signal(Box::new(message)));
        if sent.is_err_and(|error| is_temporary(&error)) {
            self.pending_abandons.entry(by).or_default().push(request);
        }
    }

    /// Sends what waited for a connection, because it has room or because the partition from its
    /// peer ended.
    pub(crate) fn drained(
        &mut self,
        cx: &mut Context<'_>,
        transport: &mut impl Transport,
        connection: ConnectionId,
    ) {
        for request in self.pending_abandons.remove(&connection).unwrap_or_default() {
            self.send_abandon(cx, transport, connection, request);
        }
        while let Some((reply_to, result)) = self.unsent.next(connection) {
            let sent = transmit(cx, transport, reply_to, Some(connection), result.clone());
            if sent.as_ref().is_err_and(is_temporary) {
                return self.unsent.put_back(connection, (reply_to, result));
            }
            self.counters.unsent += u64::from(sent.is_err());
        }
        // Any other error means that the connection closes, which ends its calls.
        while let Some((request, frame)) = self.waiting.first(connection)
            && transport.transmit_back(cx, connection, frame).is_ok()
        {
            self.waiting.remove(connection, request);
        }
    }

    /// Handles the withdrawal of a request by a peer.
    pub(crate) fn abandoned(&mut self, from: Instance, birth: Incarnation, request: RequestId) {
        self.served.take(ReplyTo { node: from.node, birth, request });
    }

    /// Handles the timeout of a call.
    pub(crate) fn fire(
        &mut self,
        cx: &mut Context<'_>,
        transport: &mut impl Transport,
        request: RequestId,
    ) {
        if self.asked.contains(request) {
            self.counters.timeouts += 1;
            self.abandon(cx, transport, request);
            answer(cx, request, Err(CallError::Timeout));
        }
    }

    pub(crate) fn change(
        &mut self,
        cx: &mut Context<'_>,
        transport: &mut impl Transport,
        change: &Change,
    ) {
        match change {
            Change::ProcessEnded { process, reason } => {
                for request in self.asked.of(*process) {
                    self.abandon(cx, transport, request);
                }
                for reply_to in self.served.of(*process) {
                    let failure = Failure::Exited(reason.clone());
                    self.reply(cx, transport, reply_to, Err(failure));
                }
            }
            Change::Partitioned => {
                let pending_abandons = self.pending_abandons.keys().copied();
                let frames = self.unsent.connections().into_iter().chain(self.waiting_lanes());
                let waiting: OrderedSet<ConnectionId> = pending_abandons.chain(frames).collect();
                for connection in waiting {
                    self.drained(cx, transport, connection);
                }
            }
            Change::LaneClosed { node, connection } => {
                self.pending_abandons.remove(connection);
                self.counters.unsent += self.unsent.retain(|other| other != *connection) as u64;
                self.served.forget_connection(*node, *connection);
                for request in self.asked.by(*node, Some(*connection)) {
                    self.finish(cx, transport, request, None, Err(CallError::NoConnection));
                }
            }
            Change::PeerDown { instance, .. } => {
                // When a session ends, there is no `LaneClosed` for each of its connections.
                self.pending_abandons.retain(|connection, _| transport.is_open(*connection));
                self.counters.unsent += self.unsent.retain(|other| transport.is_open(other)) as u64;
                self.served.forget_node(instance.node);
                for request in self.asked.by(instance.node, None) {
                    self.finish(cx, transport, request, None, Err(CallError::NoConnection));
                }
            }
            _ => {}
        }
    }

    /// Returns the numbers of calls and of requests that wait for an answer.
    pub(crate) fn counts(&self) -> (usize, usize) {
        (self.asked.len(), self.served.len())
    }

    /// The connections for which requests wait.
    pub(crate) fn waiting_lanes(&self) -> impl Iterator<Item = ConnectionId> {
        self.waiting.connections()
    }

    /// Whether requests or answers wait for room.
    pub(crate) fn has_unsent(&self) -> bool {
        self.waiting_lanes().next().is_some() || !self.unsent.connections().is_empty()
    }

    pub(crate) const fn counters(&self) -> CallCounters {
        self.counters
    }

    pub(crate) fn fingerprint(&self, hasher: &mut StableHasher) {
        self.asked.hash(hasher);
        self.served.hash(hasher);
        self.pending_abandons.hash(hasher);
        self.unsent.hash(hasher);
        self.waiting.contents().hash(hasher);
    }
}

/// Whether a frame that failed with this error can be sent later on the same connection.
const fn is_temporary(error: &CommandError) -> bool {
    matches!(error, CommandError::QueueFull(_) | CommandError::Partitioned(_))
}

fn transmit(
    cx: &mut Context<'_>,
    transport: &mut impl Transport,
    ReplyTo { node, birth, request }: ReplyTo,
    by: Option<ConnectionId>,
    result: Result<Bytes, Failure>,
) -> Result<(), CommandError> {
    let (failure, payload) = match result {
        Ok(payload) => (None, payload),
        Err(failure) => (Some(failure), Bytes::new()),
    };
    let header = ReplyHeader { birth, request, failure };
    let frame = Frame::Reply { header: header.into(), payload };
    match by {
        Some(connection) => transport.transmit_back(cx, connection, frame),
        None => transport.transmit(cx, node, Lane::default(), frame).map(|_| ()),
    }
}

/// Tells a caller the outcome of its call.
fn answer(cx: &mut Context<'_>, request: RequestId, result: Result<Bytes, CallError>) {
    let signal = Signal::Answer { number: request.number, result };
    cx.act(Action::Signal { process: request.owner, signal });
}
