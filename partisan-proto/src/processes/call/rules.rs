//! What happens to a call: it is made, served, answered, withdrawn, lost or timed out.

use alloc::vec::Vec;

use bytes::Bytes;

use super::backlog::CallMessage;
use super::open::OpenCall;
use super::table::{Ended, Refused};
use super::{CallDriver, CallRoute, Deadline, ended};
use crate::interface::{Call, Lane, Request, Servant};
use crate::types::{
    CallError, CommandError, ConnectionId, ExitReason, Failure, Incarnation, Instance, NodeId,
    ProcessId, ReplyTo, RequestId, Serial,
};
use crate::wire::{ReplyHeader, RequestHeader, ServerAt};

/// The rules of calls, applied to the table of a driver.
#[derive(Debug)]
pub struct Calls<D>(pub D);

impl<D: CallDriver> Calls<D> {
    /// Makes a call. The caller gets exactly one outcome, unless the call is abandoned. A call with
    /// the identifier of an open one is ignored.
    pub fn call(&mut self, call: Call, caller: D::Caller) {
        let Call { request, server, payload, timeout, lane } = call;
        let deadline = timeout.map(|timeout| Deadline::At(self.0.now() + timeout));
        let (address, node, to) = (self.address(request), server.node(), server.address());
        if node == address.node {
            return match self.find(to) {
                Some(Servant::Function(name)) if name.as_str() == ended::FUNCTION => {
                    let answer = ended::answer(&payload, |request| self.0.is_open(request));
                    self.0.complete(caller, address, Ok(answer));
                }
                Some(servant) => self.call_local(request, servant, payload, deadline, caller),
                None => self.reject(address, caller, CallError::Failed(Failure::NoProcess)),
            };
        }
        let message = CallMessage::Request(to, payload);
        let frame = message.to_frame(address);
        let route = match self.route(node, lane, frame.payload_frame_len()) {
            Ok(route) => route,
            Err(error) => return self.reject(address, caller, CallError::NotSent(error)),
        };
        let call = OpenCall { caller: Some(caller), route: Some(route), server: None, deadline };
        let Some(is_blocked) = self.begin(address, call, None) else { return };
        if is_blocked {
            return self.defer(route, address, message);
        }
        match self.0.send(route, frame) {
            Ok(()) => self.on_request_sent(route, address),
            Err(error) if is_temporary(&error) => self.defer(route, address, message),
            Err(CommandError::NoSuchConnection(_)) => self.fail(address, CallError::NoConnection),
            Err(error) => self.fail(address, CallError::NotSent(error)),
        }
    }

    /// As [`Calls::call`], for a server of this node that the driver has found already.
    #[inline]
    pub fn call_local(
        &mut self,
        request: RequestId,
        servant: Servant,
        payload: Bytes,
        deadline: Option<Deadline>,
        caller: D::Caller,
    ) {
        let (reply_to, server) = (self.address(request), process_of(&servant));
        let fault = (server == Some(request.owner)).then_some(CallError::CallingItself);
        let call = OpenCall { caller: Some(caller), route: None, server, deadline };
        if self.begin(reply_to, call, fault).is_some() {
            self.serve(Request { reply_to, servant, payload });
        }
    }

    /// Handles a request of a peer. Of two open requests with one identifier, only the first is
    /// served.
    pub fn on_request(&mut self, route: CallRoute, header: RequestHeader, payload: Bytes) {
        let RequestHeader { birth, request, to } = header;
        let reply_to = ReplyTo { node: route.peer, birth, request };
        let servant = self.find(to);
        let server = servant.as_ref().and_then(process_of);
        let fault = servant.is_none().then_some(CallError::Failed(Failure::NoProcess));
        let call = OpenCall { caller: None, route: Some(route), server, deadline: None };
        let begun = self.0.table().begin(reply_to, call, fault);
        match (begun, servant) {
            (Ok(()), Some(servant)) => self.serve(Request { reply_to, servant, payload }),
            (Err(Refused::Failed(_, CallError::Failed(failure))), _) => {
                self.send(route, reply_to, CallMessage::Reply(Err(failure)));
            }
            _ => {}
        }
    }

    /// Answers a request, which any node may have received. Only the first answer counts.
    #[inline]
    pub fn reply(&mut self, reply_to: ReplyTo, result: Result<Bytes, Failure>) {
        self.reply_on(None, reply_to, result);
    }

    /// As [`Calls::reply`]. `connection` is that of the request, if the table may not know it.
    #[inline]
    pub(crate) fn reply_on(
        &mut self,
        connection: Option<ConnectionId>,
        reply_to: ReplyTo,
        result: Result<Bytes, Failure>,
    ) {
        if reply_to.node == self.0.instance().node {
            return self.finish(reply_to, None, result);
        }
        let mut table = self.0.table();
        let served = table.end(&reply_to).and_then(|call| call.route);
        table.counters.overloaded += u64::from(served.is_some() && is_overload(&result));
        let route = connection.map(|connection| CallRoute { peer: reply_to.node, connection });
        let route = route.or(served).map(|route| (route, table.backlog.has(route)));
        drop(table);
        let message = CallMessage::Reply(result);
        match route {
            Some((route, true)) => self.defer(route, reply_to, message),
            Some((route, false)) => self.send_unblocked(route, reply_to, message),
            // Another node has received the request, or the caller has withdrawn it.
            None => match self.route(reply_to.node, Lane::default(), 0) {
                Ok(route) => self.send(route, reply_to, message),
                Err(_) => self.0.table().counters.unsent += 1,
            },
        }
    }

    /// Handles an answer from a peer.
    pub fn on_reply(&mut self, route: CallRoute, header: ReplyHeader, payload: Bytes) {
        let ReplyHeader { birth, request, failure } = header;
        let address = ReplyTo { node: self.0.instance().node, birth, request };
        self.finish(address, Some(route), failure.map_or(Ok(payload), Err));
    }

    /// Ends a call whose caller gave up. The caller gets no outcome.
    pub fn abandon(&mut self, request: RequestId) {
        let address = self.address(request);
        let ended = self.0.table().end(&address);
        if let Some(route) = ended.and_then(|call| call.route) {
            self.send(route, address, CallMessage::Abandon);
        }
    }

    /// Handles the withdrawal of a request by a peer.
    pub fn on_abandon(&mut self, peer: NodeId, birth: Incarnation, request: RequestId) {
        self.0.table().end(&ReplyTo { node: peer, birth, request });
    }

    /// Ends the calls whose deadline has come.
    pub fn on_timer(&mut self) {
        let now = self.0.now();
        loop {
            let mut table = self.0.table();
            let due = table.open.first_deadline().filter(|(at, _)| *at <= now);
            let Some((_, address)) = due else { return };
            let Some(call) = table.end(&address) else { return };
            table.counters.timeouts += 1;
            drop(table);
            self.complete(address, call, None, Err(CallError::Timeout));
        }
    }

    /// Abandons the calls that a process has made, and answers those that it has not answered.
    pub fn on_process_ended(&mut self, process: Serial, reason: &ExitReason) {
        let Instance { node, incarnation: birth } = self.0.instance();
        let mut table = self.0.table();
        let made = table.open.made_by(ProcessId { node, birth, serial: process });
        let made = made.filter(|(_, caller)| D::ends_with_process(caller));
        let made: Vec<RequestId> = made.map(|(address, _)| address.request).collect();
        let served = table.open.served_by(process);
        drop(table);
        made.into_iter().for_each(|request| self.abandon(request));
        for reply_to in served {
            self.reply(reply_to, Err(Failure::Exited(reason.clone())));
        }
    }

    /// Ends the calls on connections that have closed. The next [`Calls::flush`] drops the answers
    /// that wait for them.
    pub fn on_closed(&mut self, is_closed: impl Fn(CallRoute) -> bool) {
        let lost = self.0.table().open.filter(|call| call.route.is_some_and(&is_closed));
        lost.into_iter().for_each(|address| self.fail(address, CallError::NoConnection));
    }

    /// Sends the frames that wait, as far as their connections take them. The driver calls this when
    /// a connection has room again or has closed, and when a partition ends. Only one thread may
    /// flush at a time.
    pub fn flush(&mut self) {
        let blocked: Vec<CallRoute> = self.0.table().blocked_routes().collect();
        for route in blocked {
            loop {
                // The message stays in the backlog until it is sent, so that no later one passes it.
                let first = self.0.table().backlog.first(route);
                let Some((position, address, message)) = first else { break };
                if !self.try_send(route, address, &message) {
                    break;
                }
                self.0.table().backlog.remove(route, position);
                if matches!(message, CallMessage::Request(..)) {
                    self.on_request_sent(route, address);
                }
            }
        }
    }

    fn address(&self, request: RequestId) -> ReplyTo {
        let Instance { node, incarnation: birth } = self.0.instance();
        ReplyTo { node, birth, request }
    }

    fn find(&mut self, address: ServerAt) -> Option<Servant> {
        match address {
            ServerAt::Function(name) => Some(Servant::Function(name)),
            address => self.0.find(&address).map(Servant::Process),
        }
    }

    fn route(&self, peer: NodeId, lane: Lane, bytes: usize) -> Result<CallRoute, CommandError> {
        Ok(CallRoute { peer, connection: self.0.lane(peer, lane, bytes)? })
    }

    /// Enters a call of this node into the table. Returns whether frames wait on its route, or `None`
    /// if the call was refused.
    #[inline]
    fn begin(
        &mut self,
        address: ReplyTo,
        call: OpenCall<D::Caller>,
        fault: Option<CallError>,
    ) -> Option<bool> {
        let (mut table, deadline) = (self.0.table(), call.deadline);
        let is_blocked = call.route.is_some_and(|route| table.backlog.has(route));
        let begun = table.begin(address, call, fault);
        drop(table);
        match begun {
            Ok(()) => {
                deadline.into_iter().for_each(|deadline| self.0.on_deadline(deadline));
                return Some(is_blocked);
            }
            Err(Refused::Failed(Some(caller), error)) => {
                self.0.complete(caller, address, Err(error));
            }
            Err(_) => {}
        }
        None
    }

    /// Counts a call that cannot be made, and tells its caller.
    fn reject(&mut self, address: ReplyTo, caller: D::Caller, error: CallError) {
        let call = OpenCall { caller: Some(caller), route: None, server: None, deadline: None };
        self.begin(address, call, Some(error));
    }

    #[inline]
    fn serve(&mut self, request: Request) {
        let reply_to = request.reply_to;
        if let Err(failure) = self.0.serve(request) {
            self.reply(reply_to, Err(failure));
        }
    }

    /// Ends a call of this node with its answer, which came by this route or from this node.
    #[inline]
    fn finish(
        &mut self,
        mut address: ReplyTo,
        by: Option<CallRoute>,
        result: Result<Bytes, Failure>,
    ) {
        let mut table = self.0.table();
        let Some(call) = table.end_by_answer(&mut address) else { return };
        table.counters.overloaded += u64::from(by.is_none() && is_overload(&result));
        drop(table);
        self.complete(address, call, by, result.map_err(CallError::Failed));
    }

    /// Ends a call whose route carries nothing any more.
    fn fail(&mut self, address: ReplyTo, error: CallError) {
        let ended = self.0.table().end(&address);
        if let Some(caller) = ended.and_then(|call| call.caller) {
            self.0.complete(caller, address, Err(error));
        }
    }

    /// Gives a caller its outcome. Withdraws the request, unless the outcome came by its route.
    #[inline]
    fn complete(
        &mut self,
        address: ReplyTo,
        Ended { caller, route }: Ended<D::Caller>,
        by: Option<CallRoute>,
        outcome: Result<Bytes, CallError>,
    ) {
        if let Some(route) = route.filter(|route| Some(*route) != by) {
            self.send(route, address, CallMessage::Abandon);
        }
        if let Some(caller) = caller {
            self.0.complete(caller, address, outcome);
        }
    }

    /// Sends a message behind those that wait on its route.
    fn send(&mut self, route: CallRoute, address: ReplyTo, message: CallMessage) {
        if self.0.table().backlog.has(route) {
            return self.defer(route, address, message);
        }
        self.send_unblocked(route, address, message);
    }

    fn send_unblocked(&mut self, route: CallRoute, address: ReplyTo, message: CallMessage) {
        if !self.try_send(route, address, &message) {
            self.defer(route, address, message);
        }
    }

    /// Returns `false` if the message must wait. Otherwise it is sent, or can never be sent.
    fn try_send(&mut self, route: CallRoute, address: ReplyTo, message: &CallMessage) -> bool {
        let mut sent = self.0.send(route, message.to_frame(address));
        let is_reply = matches!(message, CallMessage::Reply(_));
        if is_reply && matches!(sent, Err(CommandError::PayloadTooLarge { .. })) {
            let failure = CallMessage::Reply(Err(Failure::AnswerTooLarge));
            sent = self.0.send(route, failure.to_frame(address));
        }
        match sent {
            Err(error) if is_temporary(&error) => return false,
            Err(_) if is_reply => self.0.table().counters.unsent += 1,
            // The call may have begun after `on_closed`.
            Err(CommandError::NoSuchConnection(_))
                if matches!(message, CallMessage::Request(..)) =>
            {
                self.fail(address, CallError::NoConnection);
            }
            // After another error the connection closes, which ends its calls on both nodes.
            _ => {}
        }
        true
    }

    /// Another thread may have ended the call while its request was being sent. Its withdrawal then
    /// came too early, or not at all.
    fn on_request_sent(&mut self, route: CallRoute, address: ReplyTo) {
        if !self.0.table().open.contains(&address) {
            self.send(route, address, CallMessage::Abandon);
        }
    }

    fn defer(&mut self, route: CallRoute, address: ReplyTo, message: CallMessage) {
        if self.0.table().defer(route, address, message) {
            self.0.on_blocked(route);
        }
    }
}

const fn process_of(servant: &Servant) -> Option<Serial> {
    match servant {
        Servant::Process(process) => Some(*process),
        Servant::Function(_) => None,
    }
}

const fn is_overload(result: &Result<Bytes, Failure>) -> bool {
    matches!(result, Err(Failure::Overloaded))
}

/// Whether a frame that failed with this error can be sent later on the same connection.
const fn is_temporary(error: &CommandError) -> bool {
    matches!(error, CommandError::QueueFull(_) | CommandError::Partitioned(_))
}
