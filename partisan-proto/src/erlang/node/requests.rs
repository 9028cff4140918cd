//! Outgoing requests: calls, RPCs, monitor requests and acknowledged messages.
//!
//! Each request has a local ID, from which the node derives the caller's pid and the reply tag. A
//! request completes on its reply or its timeout. Except for acknowledged messages, it also fails
//! when the peer goes down. A call usually monitors its server, to fail fast if the server exits.

use alloc::format;
use alloc::vec::Vec;

use bytes::Bytes;

use crate::erlang::interface::{Answer, Command, CommandError, MonitorId, RPC_NAME};
use crate::erlang::message::{self, MONITOR, elements, forward_acknowledged, gen_call};
use crate::erlang::reference::{RefKind, RemoteRef};
use crate::erlang::rpc::FunctionCall;
use crate::erlang::term::{Term, TermError};
use crate::types::{Duration, Instant, NodeName, Ticket};

use super::monitors::Owner;
use super::peers::{Origin, Outgoing};
use super::watchers::Check;
use super::{Node, Timer};

/// The maximum number of buffered `DOWN` messages that overtook their monitor reply.
const MAX_EARLY_DOWNS: usize = 256;
/// The timeout of a watcher liveness check. After it expires, the check can be retried.
const CHECK_TIMEOUT: Duration = Duration::from_secs(30);

/// A request that awaits its reply. Its ID is also the ID of the calling pid.
#[derive(Debug)]
pub(super) struct PendingRequest {
    /// `None` for a watcher liveness check.
    ticket: Option<Ticket>,
    node: NodeName,
    deadline: Instant,
    kind: Kind,
}

#[derive(Debug)]
enum Kind {
    /// The server, and this node's monitor on it, once there is one.
    Call(RemoteRef, Option<RemoteRef>),
    Rpc,
    Monitor(Owner),
    /// The encoded frame, and the time of its next retransmission.
    Acknowledged(Bytes, Instant),
}

impl Node {
    pub(super) fn send(&mut self, to: &RemoteRef, message: Term) -> Result<Answer, CommandError> {
        if matches!(to.kind, RefKind::Reference(_)) {
            return Err(CommandError::NoProcess(to.clone()));
        }

        let is_relayed = self.membership.is_partial()
            && to.node != *self.spec.name()
            && self.peers.get(&to.node).is_none_or(|peer| !peer.can_send());
        if !is_relayed {
            self.send_to(&to.node, to.kind.clone(), message, Origin::Application)?;
        } else {
            self.relay(&to.node, message::forward(&to.kind, message)?)?;
        }
        Ok(Answer::Done)
    }

    /// Starts a request. On error, no request is left pending.
    pub(super) fn request(&mut self, ticket: Ticket, command: Command) -> Result<(), CommandError> {
        if self.requests.len() - self.checks >= self.config.max_requests {
            return Err(CommandError::TooMany);
        }

        let number = self.next_id();
        match command {
            Command::Call { to, request, timeout } => {
                self.ensure_can_reply(&to)?;
                if self.config.monitor_calls && self.supports_monitors(&to.node) {
                    // Pipeline the monitor request with the call, to avoid an extra round trip.
                    let (server, monitor) = self.monitor_request(number, &to);
                    self.send_to(&server.node, server.kind, monitor, Origin::Application)?;
                }

                let content = gen_call(&self.pid(number), self.alias(number), request);
                let kind = Kind::Call(to.clone(), None);
                self.send_request(ticket, number, to, content, kind, timeout)
            }
            Command::Monitor { target, timeout } => {
                self.ensure_can_reply(&target)?;
                if !self.supports_monitors(&target.node) {
                    return Err(CommandError::NotInHyParView("monitor processes of Erlang nodes"));
                }

                let (to, request) = self.monitor_request(number, &target);
                let kind = Kind::Monitor(Owner::Application(MonitorId(number)));
                self.send_request(ticket, number, to, request, kind, timeout)
            }
            Command::Rpc { node, module, function, arguments, timeout } => {
                let call = FunctionCall { module, function, arguments };
                let milliseconds = i64::try_from(timeout.as_millis()).unwrap_or(i64::MAX);
                let content = call.into_request(&self.pid(number), milliseconds)?;
                let to = RemoteRef::name(node, RPC_NAME);
                self.send_request(ticket, number, to, content, Kind::Rpc, timeout)
            }
            Command::SendAcknowledged { to, message, timeout } => {
                self.send_acknowledged(ticket, number, to, message, timeout)
            }
            // Unreachable: `on_command` handles all other commands.
            _ => Err(CommandError::Left),
        }
    }

    /// Starts a liveness check: monitors `caller`, which owns the inbound monitor `watcher`.
    pub(super) fn monitor_watcher(&mut self, watcher: u64, caller: &RemoteRef) {
        let number = self.next_id();
        let (to, request) = self.monitor_request(number, caller);
        // If the send fails, the request times out as if it had been lost.
        let _ = self.send_to(&to.node, to.kind, request, Origin::Protocol);
        let deadline = self.now + CHECK_TIMEOUT;
        let kind = Kind::Monitor(Owner::Watcher(watcher));
        self.checks += 1;
        self.add_pending(number, PendingRequest { ticket: None, node: to.node, deadline, kind });
    }

    /// The tag that the reply to a call must carry.
    fn alias(&self, number: u64) -> Term {
        Term::improper([Term::atom("alias")], self.reference(number).to_term())
    }

    /// Whether monitors work on a node. Erlang nodes that run HyParView reply to every monitor
    /// request with the same reference, and never send `DOWN`.
    fn supports_monitors(&self, node: &NodeName) -> bool {
        !self.membership.is_partial() || node == self.spec.name() || self.is_rust_peer(node)
    }

    /// The reply tag of a monitor request. It differs from that of a call by the same pid.
    pub(super) fn monitor_alias(&self, number: u64) -> Term {
        self.numbered_alias(number, 1)
    }

    /// The reply tag of a demonitor request. The reply is ignored.
    pub(super) fn demonitor_alias(&self, number: u64) -> Term {
        self.numbered_alias(number, 2)
    }

    fn numbered_alias(&self, number: u64, kind: u8) -> Term {
        let kind = RefKind::Reference(format!("<0.{}.{number}.{kind}>", self.incarnation));
        let reference = RemoteRef { node: self.spec.name().clone(), kind };
        Term::improper([Term::atom("alias")], reference.to_term())
    }

    /// The request to monitor a process, and its destination.
    fn monitor_request(&self, number: u64, target: &RemoteRef) -> (RemoteRef, Term) {
        let request = Term::tuple([Term::atom("monitor"), target.to_term(), Term::list([])]);
        let request = gen_call(&self.pid(number), self.monitor_alias(number), request);
        (RemoteRef { node: target.node.clone(), kind: message::name(MONITOR) }, request)
    }

    /// Fails unless the target can reply, which requires an inbound connection from its node.
    /// Erlang's RPC server even crashes if it cannot send its reply.
    fn ensure_can_reply(&self, to: &RemoteRef) -> Result<(), CommandError> {
        let is_up = self.peers.get(&to.node).is_some_and(|peer| peer.up);
        if !is_up && to.node != *self.spec.name() {
            return Err(CommandError::NotConnected(to.node.clone()));
        }
        if matches!(to.kind, RefKind::Reference(_)) {
            return Err(CommandError::NoProcess(to.clone()));
        }
        Ok(())
    }

    fn send_request(
        &mut self,
        ticket: Ticket,
        number: u64,
        to: RemoteRef,
        content: Term,
        kind: Kind,
        timeout: Duration,
    ) -> Result<(), CommandError> {
        self.ensure_can_reply(&to)?;
        self.send_to(&to.node, to.kind, content, Origin::Application)?;
        self.add_pending(
            number,
            PendingRequest {
                ticket: Some(ticket),
                node: to.node,
                deadline: self.now + timeout,
                kind,
            },
        );
        Ok(())
    }

    fn add_pending(&mut self, number: u64, request: PendingRequest) {
        self.timers.set(request.deadline, Timer::Request(number));
        self.requests.insert(number, request);
    }

    fn send_acknowledged(
        &mut self,
        ticket: Ticket,
        number: u64,
        to: RemoteRef,
        content: Term,
        timeout: Duration,
    ) -> Result<(), CommandError> {
        if self.membership.is_partial() {
            // The message would crash the manager of Erlang nodes.
            let text = "have messages acknowledged; send a call, and wait for its answer";
            return Err(CommandError::NotInHyParView(text));
        }

        if to.node == *self.spec.name() {
            if self.is_full(&to.kind, &content) {
                return Err(CommandError::Busy(to.node));
            }
            self.send(&to, content)?;
            self.reply(ticket, Ok(Answer::Done));
            return Ok(());
        }

        let me = self.spec.name();
        let frame = forward_acknowledged(me, self.clock(number), &to.kind, content)?;
        let frame = message::frame(&frame, self.config.max_frame)?;

        let retransmit_at = self.now + self.config.retransmit_interval;
        let kind = Kind::Acknowledged(frame.clone(), retransmit_at);
        self.timers.set(retransmit_at, Timer::Retransmit(number));
        self.send_if_ready(&to.node, frame);
        let deadline = self.now + timeout;
        let request = PendingRequest { ticket: Some(ticket), node: to.node, deadline, kind };
        self.add_pending(number, request);
        Ok(())
    }

    /// Returns the ID of an acknowledged message, which is unique across restarts.
    fn clock(&self, number: u64) -> Term {
        Term::tuple([Term::from(u64::from(self.incarnation)), Term::from(number)])
    }

    pub(super) fn retransmit(&mut self, number: u64) {
        let Some(request) = self.requests.get_mut(&number) else {
            return;
        };
        if let Kind::Acknowledged(frame, retransmit_at) = &mut request.kind {
            *retransmit_at = self.now + self.config.retransmit_interval;
            self.timers.set(*retransmit_at, Timer::Retransmit(number));
            let node = request.node.clone();
            let frame = frame.clone();
            self.send_if_ready(&node, frame);
        }
    }

    /// Sends an acknowledged message only if the connection is ready. Queuing it would cause
    /// duplicates, because it is retransmitted anyway and Erlang nodes deliver every copy.
    fn send_if_ready(&mut self, node: &NodeName, frame: Bytes) {
        if self.peers.get(node).is_some_and(|peer| matches!(peer.outgoing, Outgoing::Ready(_))) {
            let _ = self.transmit(node, frame, Origin::Application);
        }
    }

    /// Completes the acknowledged message that was sent with this clock, if it is still pending.
    pub(super) fn on_acknowledged(&mut self, clock: &Term) {
        let number = match clock.as_tuple() {
            Some([_, Term::Integer(number)]) => u64::try_from(*number).unwrap_or_default(),
            _ => 0,
        };
        let is_pending = |request: &PendingRequest| matches!(request.kind, Kind::Acknowledged(..));
        if *clock == self.clock(number) && self.requests.get(&number).is_some_and(is_pending) {
            self.finish(number, Ok(Answer::Done));
        } else {
            self.counters.ignored += 1;
        }
    }

    fn finish(&mut self, number: u64, result: Result<Answer, CommandError>) {
        let Some(request) = self.requests.remove(&number) else {
            return;
        };

        self.timers.cancel(request.deadline, Timer::Request(number));
        if let Kind::Acknowledged(_, retransmit_at) = request.kind {
            self.timers.cancel(retransmit_at, Timer::Retransmit(number));
        }
        if let Kind::Monitor(Owner::Watcher(watcher)) = request.kind {
            self.checks -= 1;
            if result.is_err() {
                self.watchers.set_check(watcher, Check::Due);
            }
        }

        if let Some(ticket) = request.ticket {
            self.reply(ticket, result);
        }
        if let Kind::Call(_, Some(monitor)) = request.kind {
            self.calls.remove(&monitor);
            self.send_demonitor(&request.node, &monitor);
        }

        // The request's pid exits now, and the server may be monitoring it.
        let pid = self.pid(number).kind;
        self.on_process_exit(&pid, &Term::atom("normal"));
    }

    pub(super) fn on_request_deadline(&mut self, number: u64) {
        self.finish(number, Err(CommandError::Timeout));
    }

    /// Handles a message addressed to the pid of a request.
    pub(super) fn on_reply(&mut self, number: u64, from: Option<NodeName>, response: Term) {
        if !matches!(response.as_tuple(), Some([_, _])) {
            // Partisan 6 sends `DOWN` directly to the pid that requested the monitor.
            if !self.on_signal(from.clone(), &response) {
                self.on_unknown(from, "the pid of a request", &response);
            }
            return;
        }
        let Some([tag, value]) = elements(response) else {
            return;
        };

        let is_monitor = tag == self.monitor_alias(number);
        let Some(request) = self.requests.get(&number) else {
            return match monitor_in(&value) {
                // The request completed before the monitor reply arrived, so remove the monitor.
                Some(monitor) if is_monitor => {
                    self.send_demonitor(from.as_ref().unwrap_or(&monitor.node), &monitor);
                }
                _ if is_monitor || tag == self.demonitor_alias(number) => {}
                _ => self.counters.ignored += 1,
            };
        };

        let node = request.node.clone();
        let is_expected_sender = from.is_none_or(|from| from == node);
        match request.kind {
            Kind::Monitor(owner) if is_expected_sender && is_monitor => {
                self.on_monitor_reply(number, owner, node, value);
            }
            Kind::Call(_, None) if is_expected_sender && is_monitor => {
                self.on_call_monitored(number, &value)
            }
            _ if is_expected_sender && self.is_result(number, &tag) => {
                self.finish(number, Ok(Answer::Value(value)));
            }
            _ => self.counters.ignored += 1,
        }
    }

    /// Handles a message to a request's pid of which only the prefix `front` could be decoded.
    pub(super) fn on_unreadable_reply(
        &mut self,
        number: u64,
        from: Option<NodeName>,
        front: &Term,
        error: TermError,
    ) {
        let callee = self.requests.get(&number).map(|request| &request.node);
        match front.as_tuple() {
            Some([tag, _]) if callee == from.as_ref() && self.is_result(number, tag) => {
                self.finish(number, Err(CommandError::Unreadable(error)));
            }
            _ => {
                self.on_signal(from, front);
            }
        }
    }

    /// Whether a reply with this tag carries the result of the call or RPC.
    fn is_result(&self, number: u64, tag: &Term) -> bool {
        match self.requests.get(&number).map(|request| &request.kind) {
            Some(Kind::Call(..)) => *tag == self.alias(number),
            Some(Kind::Rpc) => tag.as_atom() == Some("rpc_response"),
            _ => false,
        }
    }

    fn on_monitor_reply(&mut self, number: u64, owner: Owner, node: NodeName, response: Term) {
        let monitor = monitor_in(&response);
        // Erlang nodes reply `badarg` to a monitor request for a name that they have never seen.
        let is_unknown = response == Term::tuple([Term::atom("error"), Term::atom("badarg")]);
        if monitor.is_none() && !is_unknown {
            return self.finish(number, Err(CommandError::Refused(response)));
        }

        self.finish(number, Ok(Answer::Monitoring(MonitorId(number))));

        // The `DOWN` may have overtaken this reply.
        match monitor.map(|monitor| (self.take_early_down(&monitor), monitor)) {
            Some((None, monitor)) => self.add_monitor(monitor, owner, node.clone()),
            Some((Some(reason), _)) => self.on_monitor_down(owner, reason),
            None => self.on_monitor_down(owner, Term::atom("noproc")),
        }
        self.check_watchers(&node);
    }

    /// Handles the reply to the monitor request that accompanied a call.
    fn on_call_monitored(&mut self, number: u64, response: &Term) {
        let Some(monitor) = monitor_in(response) else {
            // Erlang nodes refuse to monitor a name that they have never seen.
            return self.end_call(number, Term::atom("noproc"));
        };
        if let Some(reason) = self.take_early_down(&monitor) {
            return self.end_call(number, reason);
        }
        if let Some(PendingRequest { kind: Kind::Call(_, known), .. }) =
            self.requests.get_mut(&number)
        {
            *known = Some(monitor.clone());
            self.calls.insert(monitor, number);
        }
    }

    /// Handles a `DOWN` for the server of a call. The monitor has fired, so needs no demonitor.
    fn end_call(&mut self, number: u64, reason: Term) {
        let Some(request) = self.requests.get_mut(&number) else {
            return;
        };
        if let Kind::Call(server, monitor) = &mut request.kind {
            *monitor = None;
            // `system_limit` means the monitor was evicted, so the server may still reply.
            if reason.as_atom() != Some("system_limit") {
                let server = server.clone();
                self.finish(number, Err(CommandError::Ended { server, reason }));
            }
        }
    }

    fn take_early_down(&mut self, monitor: &RemoteRef) -> Option<Term> {
        let index = self.early_downs.iter().position(|(ended, _)| ended == monitor)?;
        self.early_downs.remove(index).map(|(_, reason)| reason)
    }

    /// Handles the message `{'DOWN', Ref, process, Target, Reason}`. Returns false for any other.
    pub(super) fn on_signal(&mut self, from: Option<NodeName>, message: &Term) -> bool {
        let down = match message.as_tuple() {
            Some([tag, monitor, _, _, reason]) if tag.as_atom() == Some("DOWN") => {
                RemoteRef::from_term(monitor).zip(Some(reason))
            }
            _ => None,
        };
        down.map(|(monitor, reason)| self.on_down(from, monitor, reason.clone())).is_some()
    }

    /// Handles a `DOWN`. Buffers it if it may have overtaken the reply to its monitor request.
    fn on_down(&mut self, from: Option<NodeName>, monitor: RemoteRef, reason: Term) {
        let is_from = |node: &NodeName| from.as_ref().is_none_or(|from| from == node);
        if let Some(number) = self.calls.get(&monitor).copied()
            && self.requests.get(&number).is_some_and(|request| is_from(&request.node))
        {
            self.calls.remove(&monitor);
            return self.end_call(number, reason);
        }

        let awaits_monitor = |request: &PendingRequest| {
            matches!(request.kind, Kind::Monitor(_) | Kind::Call(_, None)) && is_from(&request.node)
        };
        match self.monitors.get(&monitor) {
            Some(&(owner, ref node)) if is_from(node) => {
                self.monitors.remove(&monitor);
                self.on_monitor_down(owner, reason);
            }
            None if self.requests.values().any(awaits_monitor) => {
                self.early_downs.push_back((monitor, reason));
                if self.early_downs.len() > MAX_EARLY_DOWNS {
                    self.early_downs.pop_front();
                }
            }
            _ => self.counters.ignored += 1,
        }
    }

    /// Fails the requests to a node that went down. Acknowledged messages keep retransmitting.
    pub(super) fn fail_requests(&mut self, node: &NodeName) {
        let is_pending = |(number, request): (&u64, &PendingRequest)| {
            let lost = request.node == *node && !matches!(request.kind, Kind::Acknowledged(..));
            lost.then_some(*number)
        };
        let lost: Vec<u64> = self.requests.iter().filter_map(is_pending).collect();
        for number in lost {
            self.finish(number, Err(CommandError::ConnectionLost(node.clone())));
        }
    }

    pub(super) fn fail_all_requests(&mut self) {
        let numbers: Vec<u64> = self.requests.keys().copied().collect();
        for number in numbers {
            self.finish(number, Err(CommandError::Left));
        }
    }
}

/// Extracts the reference from the reply `{ok, Ref}` to a monitor request.
fn monitor_in(response: &Term) -> Option<RemoteRef> {
    match response.as_tuple()? {
        [tag, monitor] if tag.as_atom() == Some("ok") => RemoteRef::from_term(monitor),
        _ => None,
    }
}
