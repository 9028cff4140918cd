//! Requests of the application that wait for an answer, and the monitors that come with calls.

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

/// How many ends of processes are kept until the answers to their monitor requests arrive.
const MAX_EARLY_DOWNS: usize = 256;
/// How long the check of a watcher waits for its answer. The next one may follow then.
const CHECK_TIMEOUT: Duration = Duration::from_secs(30);

/// A request that waits for its answer. Its number is that of the pid that calls.
#[derive(Debug)]
pub(super) struct PendingRequest {
    /// `None` for the check of a watcher.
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
    /// The message, and when it is sent again.
    Acknowledged(Bytes, Instant),
}

impl Node {
    pub(super) fn send(&mut self, to: &RemoteRef, message: Term) -> Result<Answer, CommandError> {
        if matches!(to.kind, RefKind::Reference(_)) {
            return Err(CommandError::NoProcess(to.clone()));
        }
        let is_relayed = self.membership.is_partial()
            && to.node != *self.spec.name()
            && self.peers.get(&to.node).is_none_or(|peer| !peer.takes_frames());
        if !is_relayed {
            self.send_to(&to.node, to.kind.clone(), message, Origin::Application)?;
        } else {
            self.relay(&to.node, message::forward(&to.kind, message)?)?;
        }
        Ok(Answer::Done)
    }

    /// Starts a request. After an error, there is none.
    pub(super) fn request(&mut self, ticket: Ticket, command: Command) -> Result<(), CommandError> {
        if self.requests.len() - self.checks >= self.config.max_requests {
            return Err(CommandError::TooMany);
        }
        let number = self.next_number();
        match command {
            Command::Call { to, request, timeout } => {
                self.check_answerable(&to)?;
                if self.config.monitor_calls && self.has_monitors(&to.node) {
                    // Its answer comes later, so this takes no time.
                    let (monitor, request) = self.monitor_request(number, &to);
                    self.send_to(&monitor.node, monitor.kind, request, Origin::Application)?;
                }
                let content = gen_call(&self.pid(number), self.alias(number), request);
                let kind = Kind::Call(to.clone(), None);
                self.ask(ticket, number, to, content, kind, timeout)
            }
            Command::Monitor { target, timeout } => {
                self.check_answerable(&target)?;
                if !self.has_monitors(&target.node) {
                    return Err(CommandError::NotInHyParView("monitor processes of Erlang nodes"));
                }
                let (to, request) = self.monitor_request(number, &target);
                let kind = Kind::Monitor(Owner::Application(MonitorId(number)));
                self.ask(ticket, number, to, request, kind, timeout)
            }
            Command::Rpc { node, module, function, arguments, timeout } => {
                let call = FunctionCall { module, function, arguments };
                let milliseconds = i64::try_from(timeout.as_millis()).unwrap_or(i64::MAX);
                let content = call.into_request(&self.pid(number), milliseconds)?;
                self.ask(
                    ticket,
                    number,
                    RemoteRef::name(node, RPC_NAME),
                    content,
                    Kind::Rpc,
                    timeout,
                )
            }
            Command::SendAcknowledged { to, message, timeout } => {
                self.send_acknowledged(ticket, number, to, message, timeout)
            }
            // All other commands were carried out before.
            _ => Err(CommandError::Left),
        }
    }

    /// Asks for a monitor on the process that has the monitor with this number.
    pub(super) fn monitor_watcher(&mut self, watcher: u64, caller: &RemoteRef) {
        let number = self.next_number();
        let (to, request) = self.monitor_request(number, caller);
        // A request that cannot be sent ends as one that is lost.
        let _ = self.send_to(&to.node, to.kind, request, Origin::Protocol);
        let deadline = self.now + CHECK_TIMEOUT;
        let kind = Kind::Monitor(Owner::Watcher(watcher));
        self.checks += 1;
        self.wait(number, PendingRequest { ticket: None, node: to.node, deadline, kind });
    }

    /// What the answer to a call must contain.
    fn alias(&self, number: u64) -> Term {
        Term::improper([Term::atom("alias")], self.reference(number).to_term())
    }

    /// Whether a node tells others when its processes end. With the manager of HyParView, Erlang nodes
    /// answer every request about monitors with the same reference, and tell nothing.
    fn has_monitors(&self, node: &NodeName) -> bool {
        !self.membership.is_partial() || node == self.spec.name() || self.is_kin(node)
    }

    /// What the answer to a monitor request must contain. The same pid may have made a call.
    pub(super) fn monitor_alias(&self, number: u64) -> Term {
        self.numbered_alias(number, 1)
    }

    /// What the answer to the end of a monitor contains. Nothing waits for it.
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

    /// An answer needs a connection from there. Erlang's process for function calls even crashes
    /// when it cannot answer.
    fn check_answerable(&self, to: &RemoteRef) -> Result<(), CommandError> {
        let is_up = self.peers.get(&to.node).is_some_and(|peer| peer.up);
        if !is_up && to.node != *self.spec.name() {
            return Err(CommandError::NotConnected(to.node.clone()));
        }
        if matches!(to.kind, RefKind::Reference(_)) {
            return Err(CommandError::NoProcess(to.clone()));
        }
        Ok(())
    }

    fn ask(
        &mut self,
        ticket: Ticket,
        number: u64,
        to: RemoteRef,
        content: Term,
        kind: Kind,
        timeout: Duration,
    ) -> Result<(), CommandError> {
        self.check_answerable(&to)?;
        self.send_to(&to.node, to.kind, content, Origin::Application)?;
        self.wait(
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

    fn wait(&mut self, number: u64, request: PendingRequest) {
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
            self.send(&to, content)?;
            self.reply(ticket, Ok(Answer::Done));
            return Ok(());
        }
        let me = self.spec.name();
        let frame = forward_acknowledged(me, self.clock(number), &to.kind, content)?;
        let frame = message::frame(&frame, self.config.max_frame)?;
        let again = self.now + self.config.retransmit_interval;
        let kind = Kind::Acknowledged(frame.clone(), again);
        self.timers.set(again, Timer::Retransmit(number));
        self.send_if_ready(&to.node, frame);
        self.wait(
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

    /// Identifies an acknowledged message, also after a restart.
    fn clock(&self, number: u64) -> Term {
        Term::tuple([Term::from(u64::from(self.incarnation)), Term::from(number)])
    }

    pub(super) fn retransmit(&mut self, number: u64) {
        let Some(request) = self.requests.get_mut(&number) else {
            return;
        };
        if let Kind::Acknowledged(frame, again) = &mut request.kind {
            *again = self.now + self.config.retransmit_interval;
            self.timers.set(*again, Timer::Retransmit(number));
            let node = request.node.clone();
            let frame = frame.clone();
            self.send_if_ready(&node, frame);
        }
    }

    /// Sends an acknowledged message, unless it would have to wait: it is sent again anyway, and
    /// Erlang nodes deliver each copy.
    fn send_if_ready(&mut self, node: &NodeName, frame: Bytes) {
        if self.peers.get(node).is_some_and(|peer| matches!(peer.outgoing, Outgoing::Ready(_))) {
            let _ = self.transmit(node, frame, Origin::Application);
        }
    }

    pub(super) fn on_acknowledged(&mut self, clock: &Term) {
        let number = match clock.as_tuple() {
            Some([_, Term::Integer(number)]) => u64::try_from(*number).unwrap_or_default(),
            _ => 0,
        };
        let waits = |request: &PendingRequest| matches!(request.kind, Kind::Acknowledged(..));
        if *clock == self.clock(number) && self.requests.get(&number).is_some_and(waits) {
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
        if let Kind::Acknowledged(_, again) = request.kind {
            self.timers.cancel(again, Timer::Retransmit(number));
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
            self.end_monitor(&request.node, &monitor);
        }
        // Servers may monitor their callers.
        let pid = self.pid(number).kind;
        self.on_process_end(&pid, &Term::atom("normal"));
    }

    pub(super) fn on_request_deadline(&mut self, number: u64) {
        self.finish(number, Err(CommandError::Timeout));
    }

    /// A message arrived for the pid of a request.
    pub(super) fn on_answer(&mut self, number: u64, from: Option<NodeName>, answer: Term) {
        if !matches!(answer.as_tuple(), Some([_, _])) {
            // Partisan 6 sends the end of a process to the pid that asked for the monitor.
            if !self.on_signal(from.clone(), &answer) {
                self.on_unknown(from, "the pid of a request", &answer);
            }
            return;
        }
        let Some([tag, value]) = elements(answer) else {
            return;
        };
        let is_monitor = tag == self.monitor_alias(number);
        let Some(request) = self.requests.get(&number) else {
            return match monitor_in(&value) {
                // The request ended before its monitor began.
                Some(monitor) if is_monitor => {
                    self.end_monitor(from.as_ref().unwrap_or(&monitor.node), &monitor);
                }
                _ if is_monitor || tag == self.demonitor_alias(number) => {}
                _ => self.counters.ignored += 1,
            };
        };
        let node = request.node.clone();
        let fits = from.is_none_or(|from| from == node);
        match request.kind {
            Kind::Monitor(owner) if fits && is_monitor => {
                self.on_monitor_answer(number, owner, node, value);
            }
            Kind::Call(_, None) if fits && is_monitor => self.on_call_monitored(number, &value),
            _ if fits && self.is_result(number, &tag) => {
                self.finish(number, Ok(Answer::Value(value)));
            }
            _ => self.counters.ignored += 1,
        }
    }

    /// A message for the pid of a request cannot be read beyond its front.
    pub(super) fn on_unreadable_answer(
        &mut self,
        number: u64,
        from: Option<NodeName>,
        front: &Term,
        error: TermError,
    ) {
        let asked = self.requests.get(&number).map(|request| &request.node);
        match front.as_tuple() {
            Some([tag, _]) if asked == from.as_ref() && self.is_result(number, tag) => {
                self.finish(number, Err(CommandError::Unreadable(error)));
            }
            _ => {
                self.on_signal(from, front);
            }
        }
    }

    /// Whether an answer with this tag has the result of a call or function call.
    fn is_result(&self, number: u64, tag: &Term) -> bool {
        match self.requests.get(&number).map(|request| &request.kind) {
            Some(Kind::Call(..)) => *tag == self.alias(number),
            Some(Kind::Rpc) => tag.as_atom() == Some("rpc_response"),
            _ => false,
        }
    }

    fn on_monitor_answer(&mut self, number: u64, owner: Owner, node: NodeName, answer: Term) {
        let monitor = monitor_in(&answer);
        // Erlang nodes refuse to monitor a name that they have never heard.
        let is_unknown = answer == Term::tuple([Term::atom("error"), Term::atom("badarg")]);
        if monitor.is_none() && !is_unknown {
            return self.finish(number, Err(CommandError::Refused(answer)));
        }
        self.finish(number, Ok(Answer::Monitoring(MonitorId(number))));
        match monitor.map(|monitor| (self.take_early_down(&monitor), monitor)) {
            Some((None, monitor)) => self.keep_monitor(monitor, owner, node.clone()),
            Some((Some(reason), _)) => self.on_monitor_end(owner, reason),
            None => self.on_monitor_end(owner, Term::atom("noproc")),
        }
        self.check_watchers(&node);
    }

    /// The node of a server answers the monitor request that came with a call.
    fn on_call_monitored(&mut self, number: u64, answer: &Term) {
        let Some(monitor) = monitor_in(answer) else {
            // Erlang nodes refuse to monitor a name that they have never heard.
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

    /// The server of a call has ended. Its monitor has ended, too.
    fn end_call(&mut self, number: u64, reason: Term) {
        let Some(request) = self.requests.get_mut(&number) else {
            return;
        };
        if let Kind::Call(server, monitor) = &mut request.kind {
            *monitor = None;
            // The server may answer all the same: its node only has too many monitors.
            if reason.as_atom() != Some("system_limit") {
                let server = server.clone();
                self.finish(number, Err(CommandError::Ended { server, reason }));
            }
        }
    }

    fn take_early_down(&mut self, monitor: &RemoteRef) -> Option<Term> {
        let place = self.early_downs.iter().position(|(ended, _)| ended == monitor)?;
        self.early_downs.remove(place).map(|(_, reason)| reason)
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

    /// A monitored process ended. The news may overtake the answer to the monitor request.
    fn on_down(&mut self, from: Option<NodeName>, monitor: RemoteRef, reason: Term) {
        let is_from = |node: &NodeName| from.as_ref().is_none_or(|from| from == node);
        if let Some(number) = self.calls.get(&monitor).copied()
            && self.requests.get(&number).is_some_and(|request| is_from(&request.node))
        {
            self.calls.remove(&monitor);
            return self.end_call(number, reason);
        }
        match self.monitors.get(&monitor) {
            Some(&(owner, ref node)) if is_from(node) => {
                self.monitors.remove(&monitor);
                self.on_monitor_end(owner, reason);
            }
            None if self.requests.values().any(|request| {
                let awaits = matches!(request.kind, Kind::Monitor(_) | Kind::Call(_, None));
                awaits && is_from(&request.node)
            }) =>
            {
                self.early_downs.push_back((monitor, reason));
                if self.early_downs.len() > MAX_EARLY_DOWNS {
                    self.early_downs.pop_front();
                }
            }
            _ => self.counters.ignored += 1,
        }
    }

    /// Ends the requests to a node that went down. Acknowledged messages are sent again later.
    pub(super) fn fail_requests(&mut self, node: &NodeName) {
        let waits = |(number, request): (&u64, &PendingRequest)| {
            let lost = request.node == *node && !matches!(request.kind, Kind::Acknowledged(..));
            lost.then_some(*number)
        };
        let lost: Vec<u64> = self.requests.iter().filter_map(waits).collect();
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

/// The reference in the answer `{ok, Ref}` to a monitor request.
fn monitor_in(answer: &Term) -> Option<RemoteRef> {
    match answer.as_tuple()? {
        [tag, monitor] if tag.as_atom() == Some("ok") => RemoteRef::from_term(monitor),
        _ => None,
    }
}
