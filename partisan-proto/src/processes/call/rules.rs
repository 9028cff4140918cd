//! The life cycle of a call: it is made, served, replied to, withdrawn, lost or timed out.

use alloc::vec::Vec;

use bytes::Bytes;

use super::backlog::{CallMessage, Next, Outgoing};
use super::chunks::is_of_stream;
use super::followers::Purpose;
use super::open::OpenCall;
use super::ordering::{JobKey, key_for};
use super::pacer::{PROBE_OWNER, PROBE_TARGET, Pacer};
use super::parked::Path;
use super::selection::{Closed, Peers};
use super::spread::can_spread;
use super::table::{Ended, Refused};
use super::wait::{Limit, Stage, Wait};
use super::{CallDriver, CallRoute, Deadline, callers, ended};
use crate::interface::{Call, Lane, Request, Servant};
use crate::processes::envelope::{RequestKind, request_kind};
use crate::types::{
    CallError, CommandError, ConnectionId, ExitReason, Failure, Incarnation, Instance, NodeId,
    ProcessId, ReplyTo, RequestId, Serial,
};
use crate::wire::{Frame, ReplyHeader, RequestHeader, ServerAt};

/// The call protocol, applied to the table of a driver.
#[derive(Debug)]
#[doc(hidden)]
pub struct Calls<D>(pub D);

impl<D: CallDriver> Calls<D> {
    /// Makes a call. The caller gets exactly one outcome, unless the call is abandoned. A call with
    /// the identifier of an open one is ignored.
    pub fn call(&mut self, call: Call, caller: D::Caller) {
        let limit = call.timeout.into();
        let can_spread = can_spread(&call);
        self.make(call, limit, can_spread, caller);
    }

    /// Like [`Calls::call`], for a caller that ignores the reply. A request that reaches its server
    /// is handled, however late it is. Its identifier comes from [`RequestId::of_cast`].
    pub fn cast(&mut self, call: Call, caller: D::Caller) {
        // A lone sender has many casts open at once, and they stay on its lane.
        let can_spread = false;
        self.make(call, Limit::Exempt, can_spread, caller);
    }

    /// Like [`Calls::call`], for a local server that the driver has already resolved.
    #[inline]
    pub fn call_local(
        &mut self,
        request: RequestId,
        servant: Servant,
        payload: Bytes,
        deadline: Option<Deadline>,
        caller: D::Caller,
    ) {
        let wait = match deadline {
            None => Wait::EXEMPT,
            Some(Deadline::After(timeout)) => Wait::new(None, Limit::Timeout(timeout)),
            Some(Deadline::At(at)) => {
                let now = self.0.now();
                Wait::new(Some(now), Limit::Timeout(at.since(now)))
            }
        };
        let key = None;
        self.make_local((request, servant, payload), (deadline, wait), key, caller);
    }

    /// Handles a request from a peer. A request with the ID of an open one is ignored.
    pub fn on_request(&mut self, route: CallRoute, mut header: RequestHeader, mut payload: Bytes) {
        let key = header.ordering_key(&payload);
        let trace = header.take_trace(&mut payload);
        let limit = header.take_timeout().map_or(Limit::Unknown, Limit::from);
        let RequestHeader { birth, request, to } = header;
        let reply_to = ReplyTo { node: route.peer, birth, request };
        if request.owner == PROBE_OWNER && to == PROBE_TARGET {
            return self.on_probe(route, reply_to);
        }

        let is_for_library = is_of_library(&to);
        let mut wait =
            Wait::new(Some(self.0.now()), if is_built_in(&to) { Limit::Exempt } else { limit });
        let purpose = Purpose::of(&to, &payload);
        let may_be_chunk = matches!(to, ServerAt::Process(_));
        let servant = self.find(to);
        let server = servant.as_ref().and_then(process_of);
        let fault = servant.is_none().then_some(CallError::Failed(Failure::NoProcess));

        let mut table = self.0.table();
        let is_refused = table.ledger.is_closed;
        let fault = fault.or_else(|| is_refused.then_some(CallError::Failed(Failure::Overloaded)));
        wait.is_of_library = purpose.is_of_library(&table, server);
        wait.may_be_system = may_be_system(&payload);
        wait.keeps_error =
            wait.is_of_library || is_of_stream(request.owner, may_be_chunk, limit, &payload);
        let call = OpenCall { caller: None, route: Some(route), server, deadline: None, wait };
        let begun = table.begin(reply_to, call, fault, is_for_library);
        drop(table);

        match (begun, servant) {
            (Ok(()), Some(servant)) => {
                self.store_trace(reply_to, trace);
                let key = key.map(|key| JobKey {
                    caller: route.peer,
                    channel: self.0.channel_of(route.connection),
                    key,
                });
                self.serve(Request { reply_to, servant, payload }, key);
            }
            (Err(Refused::Failed(_, CallError::Failed(failure))), _) => {
                let message = CallMessage::Reply(Err(failure));
                let reply = Outgoing { address: reply_to, message, wait };
                match self.must_park_reply(route.peer, &reply) {
                    true => self.park(route.peer, Path::Back(route), reply),
                    false => self.send(route, reply),
                }
            }
            // A duplicate is ignored. The other cases do not occur for a remote caller.
            _ => {}
        }
    }

    /// Replies to a request, which any node may have received. Only the first reply counts.
    #[inline]
    pub fn reply(&mut self, reply_to: ReplyTo, result: Result<Bytes, Failure>) {
        self.reply_on(None, reply_to, result);
    }

    /// Like [`Calls::reply`]. `connection` is the one on which the request arrived, for requests
    /// that may not be in the table.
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

        let now = self.0.now();
        let mut table = self.0.table();
        let served = table.end(&reply_to);
        let is_caller_gone = match &served {
            Some(call) => call.wait.has_expired(now),
            None => table.is_abandoned(&reply_to),
        };
        let request_route = served.as_ref().and_then(|call| call.route);
        let wait = served.map_or(Wait::EXEMPT, |call| call.wait);
        let is_overloaded = request_route.is_some() && is_overload(&result);
        let reply = Outgoing { address: reply_to, message: CallMessage::Reply(result), wait };
        if is_caller_gone {
            table.counters.unsent += 1;
            // The caller's clock may be slower, so it can still be waiting.
            if let Some(route) = request_route {
                table.ledger.on_reply(route, &reply);
                table.ledger.on_withheld(route, &reply);
            }
            return;
        }

        table.counters.overloaded += u64::from(is_overloaded);
        let given_route =
            connection.map(|connection| CallRoute { peer: reply_to.node, connection });
        let route = given_route.or(request_route);
        let has_backlog = route.is_some_and(|route| table.backlog.has(route));
        route.into_iter().for_each(|route| table.ledger.on_reply(route, &reply));
        drop(table);

        match route {
            Some(route) if self.must_park_reply(route.peer, &reply) => {
                self.park(route.peer, Path::Back(route), reply);
            }
            // The reply must not overtake the backlog.
            Some(route) if has_backlog => self.defer(route, reply),
            Some(route) => self.send_unblocked(route, reply),
            // The request was received by another node, so the reply has no connection yet.
            None => match self.route_or_wait(reply_to.node, Lane::default(), 0, &reply) {
                Ok(route) if self.must_wait(route) => {
                    self.park(route.peer, Path::Lane(Lane::default()), reply)
                }
                Ok(route) => self.send_foreign_reply(route, reply),
                Err(_) => self.0.table().counters.unsent += 1,
            },
        }
    }

    /// Sends the reply to a request that another node has received.
    pub(super) fn send_foreign_reply(&mut self, route: CallRoute, reply: Outgoing) {
        self.0.table().ledger.on_reply(route, &reply);
        self.send(route, reply);
    }

    /// Handles a reply from a peer.
    pub fn on_reply(&mut self, route: CallRoute, header: ReplyHeader, payload: Bytes) {
        let me = self.0.instance().node;
        if header == ReplyHeader::GO_AWAY {
            return self.0.remote_table().ledger.on_go_away(me, route, &payload);
        }
        let ReplyHeader { birth, request, failure } = header;
        if (birth, request.owner) == (Incarnation::NONE, PROBE_OWNER) {
            return self.on_probe_reply(route, request.number);
        }

        let address = ReplyTo { node: me, birth, request };
        self.0.remote_table().ledger.on_received(route, address, failure.as_ref());
        self.finish(address, Some(route), failure.map_or(Ok(payload), Err));
    }

    /// Cancels a call. The caller gets no outcome.
    #[doc(alias = "cancel")]
    pub fn abandon(&mut self, request: RequestId) {
        let address = self.address(request);
        let now = self.0.now();
        let ended = self.0.table().on_caller_gone(now, &address);
        if let Some(route) = ended.and_then(|call| call.route) {
            self.withdraw(route, address);
        }
    }

    /// Handles the withdrawal of a request by a peer.
    pub fn on_abandon(&mut self, peer: NodeId, birth: Incarnation, request: RequestId) {
        let now = self.0.now();
        let address = ReplyTo { node: peer, birth, request };
        let mut table = self.0.table();
        // The reply to a cast stays in the backlog, because its sender must learn of a refusal.
        if !request.is_cast() || table.contains(&address) {
            table.on_caller_gone(now, &address);
        }
        table.ledger.on_abandoned(&address);
    }

    /// Fails the calls whose deadline has passed, and discards lost probes.
    pub fn on_timer(&mut self) {
        let now = self.0.now();
        loop {
            let mut table = self.0.table();
            let lost = table.backlog.probe_deadline().filter(|(at, _)| *at <= now);
            let Some((_, route)) = lost else { break };
            table.backlog.update_pacer(route, Pacer::on_probe_lost);
            drop(table);
            self.flush_soon(route);
        }

        loop {
            let mut table = self.0.table();
            let due = table.open.first_deadline().filter(|(at, _)| *at <= now);
            let Some((_, address)) = due else { return };
            let parked_for = table.unsent_to(&address);
            let route = table.open.get(&address).and_then(|call| call.route);
            let Some(call) = table.on_caller_gone(now, &address) else { return };
            // A shed call stays in the table only to delay its error: see `CallTable::refuse`.
            let is_refused = call.wait.stage == Stage::Refused;
            table.counters.timeouts += u64::from(!is_refused && parked_for.is_none());
            drop(table);

            let error = match (parked_for, route) {
                _ if is_refused => CallError::Failed(Failure::Overloaded),
                (Some(peer), _) => CallError::NotSent(self.why_unsent(peer)),
                // A cast that has left runs however late it is, so only one from the backlog is lost.
                (None, Some(route)) if call.route.is_none() && call.wait.limit == Limit::Exempt => {
                    CallError::NotSent(CommandError::QueueFull(route.peer))
                }
                _ => CallError::Timeout,
            };
            self.complete(address, call, None, Err(error));
        }
    }

    /// Handles the exit of a process: abandons the calls that it has made, and fails those that it
    /// has not replied to.
    pub fn on_process_ended(&mut self, process: Serial, reason: &ExitReason) {
        let Instance { node, incarnation: birth } = self.0.instance();
        let mut table = self.0.table();
        if table.open.is_empty() {
            return table.forget_server(process);
        }

        let made = table.open.made_by(ProcessId { node, birth, serial: process });
        let made = made.filter(|(_, caller)| D::ends_with_process(caller));
        let made: Vec<RequestId> = made.map(|(address, _)| address.request).collect();
        let served = table.open.served_by(process);
        drop(table);

        made.into_iter().for_each(|request| self.abandon(request));
        for reply_to in served {
            self.fail_served(reply_to, reason);
        }
        self.0.table().forget_server(process);
    }

    /// Fails a request whose server has exited.
    fn fail_served(&mut self, request: ReplyTo, reason: &ExitReason) {
        let is_queued_in_host = self.0.is_queued(&request);
        let is_refused = self.0.table().refuse_if_queued(&request, is_queued_in_host);
        let failure =
            if is_refused { Failure::Overloaded } else { Failure::Exited(reason.clone()) };
        self.reply(request, Err(failure));
    }

    /// Fails the calls on connections that have closed. The next [`Calls::flush`] drops the replies
    /// that are queued for those connections.
    pub fn on_closed(&mut self, is_closed: impl Fn(CallRoute) -> bool) {
        self.close(Closed { peers: Peers::ALL, is_closed: &is_closed });
    }

    /// Like [`Calls::on_closed`], for connections to one peer. Its cost does not depend on the calls
    /// of other peers.
    #[doc(hidden)]
    pub fn on_closed_to(&mut self, peer: NodeId, is_closed: impl Fn(CallRoute) -> bool) {
        self.close(Closed { peers: Peers::only(peer), is_closed: &is_closed });
    }

    /// Sends as much of the backlog as the connections accept. The driver calls this when a
    /// connection has drained or closed, and when a partition heals. Only one thread may flush at a
    /// time.
    pub fn flush(&mut self) {
        let mut table = self.0.table();
        table.backlog.flush_requests.clear();
        let blocked: Vec<CallRoute> = table.blocked_routes().collect();
        drop(table);
        blocked.into_iter().for_each(|route| self.flush_route(route));
    }

    /// Like [`Calls::flush`], for one connection. A driver that uses this must also flush those of
    /// `CallTable::take_flush_requests`.
    #[doc(hidden)]
    pub fn flush_route(&mut self, route: CallRoute) {
        let is_blocked = self.0.table().is_blocked(route);
        while is_blocked && self.flush_one(route) {}
    }

    fn close(&mut self, closed: Closed<'_>) {
        let is_lost = |route: CallRoute| !route.is_parked() && (closed.is_closed)(route);
        let lost = self.0.table().open.on_routes(closed.peers, is_lost);
        for address in lost {
            let error = self.0.table().error_of_lost(&address);
            self.fail(address, error);
        }

        let mut table = self.0.table();
        table.backlog.on_closed(closed);
        table.ledger.on_closed(closed);
    }

    /// Performs the next step for one backlog. Returns whether the connection may accept more.
    fn flush_one(&mut self, route: CallRoute) -> bool {
        let now = self.0.now();
        // A message stays in the backlog until it is sent, so that another thread cannot send a
        // later one ahead of it.
        let next = self.0.table().backlog.next(now, route);

        match next {
            None => return false,
            Some(Next::Send(position, outgoing)) => {
                // Count a reply first, because a failure to send it clears the count of its lane.
                self.0.table().ledger.on_released(route, &outgoing);
                if !self.try_send(route, &outgoing) {
                    self.0.table().ledger.on_withheld(route, &outgoing);
                    return false;
                }
                self.0.table().backlog.on_sent(now, route, position);
                if matches!(outgoing.message, CallMessage::Request(..)) {
                    self.on_request_sent(route, outgoing.address);
                }
            }
            Some(Next::Probe(number)) => return self.send_probe(route, number),
            Some(Next::Refuse(address)) => {
                self.0.table().counters.overloaded += 1;
                self.fail(address, CallError::Failed(Failure::Overloaded));
            }
            Some(Next::Dropped) => self.0.table().counters.unsent += 1,
        }
        true
    }

    fn make(&mut self, call: Call, limit: Limit, can_spread: bool, caller: D::Caller) {
        let chunk_sender = self.chunk_sender(&call);
        let Call { request, server, payload, timeout, lane } = call;
        let lane = Lane { key: lane.ordering_key(), ..lane };
        let now = self.0.now();
        let deadline = timeout.map(|timeout| Deadline::At(now + timeout));
        let address = self.address(request);
        let node = server.node();
        let to = server.address();
        let key = key_for(&to, lane);

        if node == address.node {
            let wait = Wait::new(Some(now), if is_built_in(&to) { Limit::Exempt } else { limit });
            return match self.find(to) {
                // The node itself replies to this built-in function.
                Some(Servant::Function(name)) if name.as_str() == ended::FUNCTION => {
                    let reply = ended::respond(&payload, |request| self.0.is_open(request));
                    self.0.complete(caller, address, Ok(reply));
                }
                Some(servant) => {
                    let key = key.map(|key| JobKey { caller: node, channel: lane.channel, key });
                    self.make_local((request, servant, payload), (deadline, wait), key, caller);
                }
                None => self.reject(address, caller, CallError::Failed(Failure::NoProcess)),
            };
        }

        let mut wait = Wait { chunk_sender, can_spread, ..Wait::new(Some(now), limit) };
        let is_for_library = is_of_library(&to);
        let purpose = Purpose::of(&to, &payload);
        wait.is_of_library = purpose != Purpose::Other
            && purpose.is_of_library(&self.0.table(), Some(request.owner));
        let may_be_chunk = matches!(to, ServerAt::Process(_)) && lane.key.is_some();
        wait.keeps_error =
            wait.is_of_library || is_of_stream(request.owner, may_be_chunk, limit, &payload);
        let mut outgoing = Outgoing { address, message: CallMessage::Request(to, payload), wait };
        self.add_trace(node, lane, &mut outgoing);
        self.fit_trailer(node, lane, &mut outgoing);

        let frame = outgoing.to_frame(|| now);
        let bytes = frame.payload_frame_len();
        let route = match self.route_or_wait(node, lane, bytes, &outgoing) {
            Ok(route) => route,
            Err(error) => return self.reject(address, caller, CallError::NotSent(error)),
        };

        let call =
            OpenCall { caller: Some(caller), route: Some(route), server: None, deadline, wait };
        let Some(is_blocked) = self.begin(address, call, None, is_for_library) else { return };
        if self.must_wait(route) {
            return self.park(node, Path::Lane(lane), outgoing);
        }
        if (can_spread || lane.key.is_some())
            && let Some(route) = self.spread(address, route, lane).or_else(|| key.map(|_| route))
        {
            if key.is_some() {
                self.add_key(node, lane, &mut outgoing);
            }
            self.send(route, outgoing);
            return self.on_request_sent(route, address);
        }
        if is_blocked {
            return self.defer(route, outgoing);
        }

        match self.0.send_borrowed(route, frame) {
            Ok(()) => self.on_request_sent(route, address),
            Err(error) if is_temporary(&error) => self.defer(route, outgoing),
            Err(CommandError::NoSuchConnection(_)) => self.fail_unsent(route, &outgoing),
            Err(error) => self.fail(address, CallError::NotSent(error)),
        }
    }

    /// Opens a call to a local server, and passes it the request unless the call is refused.
    #[inline]
    fn make_local(
        &mut self,
        (request, servant, payload): (RequestId, Servant, Bytes),
        (deadline, mut wait): (Option<Deadline>, Wait),
        key: Option<JobKey>,
        caller: D::Caller,
    ) {
        wait.may_be_system = may_be_system(&payload);
        let may_be_chunk = true;
        wait.keeps_error = is_of_stream(request.owner, may_be_chunk, wait.limit, &payload);
        let reply_to = self.address(request);
        let server = process_of(&servant);
        let fault = (server == Some(request.owner)).then_some(CallError::CallingItself);
        let call = OpenCall { caller: Some(caller), route: None, server, deadline, wait };
        let is_for_library = false;
        if self.begin(reply_to, call, fault, is_for_library).is_some() {
            self.store_trace(reply_to, self.0.trace());
            self.serve(Request { reply_to, servant, payload }, key);
        }
    }

    /// Sends a probe. Returns `false` if the connection cannot accept it now.
    fn send_probe(&mut self, route: CallRoute, number: u64) -> bool {
        let birth = Incarnation::NONE;
        let request = RequestId { owner: PROBE_OWNER, number };
        let header = RequestHeader { birth, request, to: PROBE_TARGET }.into();
        let sent = self.0.send(route, Frame::Request { header, payload: Bytes::new() });
        let must_wait = sent.is_err_and(|error| is_temporary(&error));

        let deadline = self.0.table().backlog.update_pacer(route, |pacer| {
            if must_wait {
                pacer.on_probe_unsent();
            }
        });
        deadline.into_iter().for_each(|at| self.0.on_deadline(Deadline::At(at)));
        !must_wait
    }

    fn on_probe(&mut self, route: CallRoute, address: ReplyTo) {
        let reply = Outgoing::exempt(address, CallMessage::Reply(Err(Failure::NoProcess)));
        if !self.try_send(route, &reply) {
            let now = self.0.now();
            self.0.table().backlog.push_front(now, route, reply);
            self.0.on_blocked(route);
        }
    }

    fn on_probe_reply(&mut self, route: CallRoute, number: u64) {
        let now = self.0.now();
        self.0.table().backlog.update_pacer(route, |pacer| pacer.on_probe_reply(now, number));
        self.flush_soon(route);
    }

    /// Asks the driver to flush, because only the driver knows which thread may do that.
    fn flush_soon(&mut self, route: CallRoute) {
        self.0.table().request_flush(route);
        self.0.on_blocked(route);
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

    pub(super) fn route(
        &self,
        peer: NodeId,
        lane: Lane,
        bytes: usize,
    ) -> Result<CallRoute, CommandError> {
        Ok(CallRoute { peer, connection: self.0.lane(peer, lane, bytes)? })
    }

    /// Adds a call that this node makes to the table. Returns whether its route has a backlog, or
    /// `None` if the call was refused.
    #[inline]
    fn begin(
        &mut self,
        address: ReplyTo,
        mut call: OpenCall<D::Caller>,
        fault: Option<CallError>,
        is_for_library: bool,
    ) -> Option<bool> {
        let mut table = self.0.table();
        let deadline = call.deadline;
        // Load shedding needs the start time of the call. Read the clock outside the table's lock.
        if call.wait.since.is_none() && table.has_queues() {
            drop(table);
            call.wait.since = Some(self.0.now());
            table = self.0.table();
        }

        let is_blocked = call.route.is_some_and(|route| table.backlog.has(route));
        let begun = table.begin(address, call, fault, is_for_library);
        drop(table);

        match begun {
            Ok(()) => {
                if let Some(deadline) = deadline {
                    self.0.on_deadline(deadline);
                }
                return Some(is_blocked);
            }
            Err(Refused::Failed(Some(caller), error)) => {
                self.0.complete(caller, address, Err(error));
            }
            // The call was shed, and its caller gets the error at this deadline.
            Err(Refused::Later(deadline)) => self.0.on_deadline(deadline),
            Err(_) => {}
        }
        None
    }

    /// Counts a call that cannot be made, and gives its caller the error.
    fn reject(&mut self, address: ReplyTo, caller: D::Caller, error: CallError) {
        let caller = Some(caller);
        let wait = Wait::EXEMPT;
        let call = OpenCall { caller, route: None, server: None, deadline: None, wait };
        let is_for_library = false;
        self.begin(address, call, Some(error), is_for_library);
    }

    #[inline]
    fn serve(&mut self, request: Request, key: Option<JobKey>) {
        let reply_to = request.reply_to;
        let served = match key {
            Some(key) => self.0.serve_in_order(request, key),
            None => self.0.serve(request),
        };
        if let Err(failure) = served {
            self.reply(reply_to, Err(failure));
        }
    }

    /// Completes a call that this node has made. `reply_route` is the route on which the reply
    /// arrived, or `None` for a local reply.
    #[inline]
    fn finish(
        &mut self,
        mut address: ReplyTo,
        reply_route: Option<CallRoute>,
        result: Result<Bytes, Failure>,
    ) {
        let mut table = self.0.table();
        let Some(call) = table.end_by_reply(&mut address) else {
            drop(table);
            if let (true, Err(failure)) = (address.request.is_cast(), result) {
                let peer = reply_route.map_or(address.node, |route| route.peer);
                self.0.on_late_cast_failure(peer, failure);
            }
            return;
        };
        table.counters.overloaded += u64::from(reply_route.is_none() && is_overload(&result));
        drop(table);
        self.complete(address, call, reply_route, result.map_err(CallError::Failed));
    }

    /// Fails a call without notifying the peer.
    pub(super) fn fail(&mut self, address: ReplyTo, error: CallError) {
        let now = self.0.now();
        let ended = self.0.table().on_caller_gone(now, &address);
        if let Some(caller) = ended.and_then(|call| call.caller) {
            self.0.complete(caller, address, Err(error));
        }
    }

    /// Gives a caller its outcome. Unless the reply arrived on the request's own route, the
    /// server's node still has the call open, so this also withdraws the request.
    #[inline]
    fn complete(
        &mut self,
        address: ReplyTo,
        Ended { caller, route, .. }: Ended<D::Caller>,
        reply_route: Option<CallRoute>,
        outcome: Result<Bytes, CallError>,
    ) {
        if let Some(route) = route.filter(|route| Some(*route) != reply_route) {
            self.withdraw(route, address);
        }
        if let Some(caller) = caller {
            self.0.complete(caller, address, outcome);
        }
    }

    fn withdraw(&mut self, route: CallRoute, address: ReplyTo) {
        self.send(route, Outgoing::exempt(address, CallMessage::Abandon));
    }

    /// Sends a message, or queues it if its route has a backlog.
    pub(super) fn send(&mut self, route: CallRoute, outgoing: Outgoing) {
        if self.0.table().backlog.has(route) {
            return self.defer(route, outgoing);
        }
        self.send_unblocked(route, outgoing);
    }

    fn send_unblocked(&mut self, route: CallRoute, outgoing: Outgoing) {
        if !self.try_send(route, &outgoing) {
            self.defer(route, outgoing);
        }
    }

    /// Returns `false` if the message must be queued. `true` means that it was sent or has failed
    /// permanently.
    fn try_send(&mut self, route: CallRoute, outgoing: &Outgoing) -> bool {
        let address = outgoing.address;
        let message = &outgoing.message;
        let frame = outgoing.to_frame(|| self.0.now());
        let mut sent = self.0.send_borrowed(route, frame);

        let is_reply = matches!(message, CallMessage::Reply(_));
        if let (CallMessage::Reply(reply), Err(CommandError::PayloadTooLarge { .. })) =
            (message, &sent)
        {
            sent = self.send_oversize_reply(route, address, reply);
        }

        match sent {
            Err(error) if is_temporary(&error) => return false,
            Err(_) if is_reply => {
                let mut table = self.0.table();
                table.counters.unsent += 1;
                table.ledger.on_send_failed(route);
            }
            // Race: the call may have entered the table after `on_closed` failed the calls of this
            // connection.
            Err(CommandError::NoSuchConnection(_))
                if matches!(message, CallMessage::Request(..)) =>
            {
                self.fail_unsent(route, outgoing);
            }
            // Any other error closes the connection, which fails its calls on both nodes.
            _ => {}
        }
        true
    }

    /// Withdraws a request whose call is no longer open. Another thread may have ended the call
    /// while the request was being sent. Its withdrawal then preceded the request, or was never
    /// sent.
    pub(super) fn on_request_sent(&mut self, route: CallRoute, address: ReplyTo) {
        if !self.0.table().open.contains(&address) {
            self.withdraw(route, address);
        }
    }

    fn defer(&mut self, route: CallRoute, outgoing: Outgoing) {
        let now = self.0.now();
        if self.0.table().defer(now, route, outgoing) {
            self.0.on_blocked(route);
        }
    }
}

/// Whether the address is a library name. Application load never causes requests to those servers
/// to be shed.
fn is_of_library(server: &ServerAt) -> bool {
    matches!(server, ServerAt::Name(name) | ServerAt::Function(name) if callers::is_of_library(name))
}

#[inline]
pub(super) const fn may_be_system(payload: &[u8]) -> bool {
    matches!(request_kind(payload), RequestKind::System(_))
}

fn is_built_in(server: &ServerAt) -> bool {
    matches!(server, ServerAt::Function(name) if name.is_reserved())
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
