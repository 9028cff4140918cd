//! A reference model of the call table: two lists with linear search.

use std::collections::BTreeSet;

use bytes::Bytes;
use partisan_proto::driver::call::{CallCounters, CallRoute, Deadline};
use partisan_proto::types::{CallError, Duration, Failure, ReplyTo, RequestId, Serial};
use partisan_proto::wire::{Frame, ProcessMessage, ReplyHeader};
use partisan_proto::{CommandError, ExitReason, NodeId};

use super::{BUSY, Effect, INCARNATION, LIMITS, ME, Outside, Step, default_route, header};

#[derive(Default)]
pub(super) struct Model {
    pub(super) outside: Outside,
    pub(super) counters: CallCounters,
    /// Sorted by address.
    open: Vec<Open>,
    waiting: Vec<(CallRoute, Frame)>,
}

#[derive(Clone, Copy)]
struct Open {
    address: ReplyTo,
    route: Option<CallRoute>,
    /// `None` if a peer serves the call.
    server: Option<Serial>,
    deadline: Option<Deadline>,
}

impl Model {
    pub(super) fn counts(&self) -> (usize, usize) {
        let served = self.calls_where(|call| call.server.is_some());
        (self.calls_where(|call| call.address.node == ME).len(), served.len())
    }

    pub(super) fn blocked_routes(&self) -> BTreeSet<CallRoute> {
        self.waiting.iter().map(|(route, _)| *route).collect()
    }

    pub(super) fn perform(&mut self, step: Step) {
        match step {
            Step::Call(id, route, server, timeout) => self.call(id, route, server, timeout),
            Step::Request(route, id, server) => self.request(route, id, server),
            Step::Reply(reply_to, result) => self.reply(reply_to, result),
            Step::PeerReply(route, id) => match self.take(address(ME, id)) {
                Some(call) => self.finish(call, Some(route), Some(Ok(Bytes::new()))),
                None => self.counters.late += 1,
            },
            Step::Abandon(id) => {
                if let Some(call) = self.take(address(ME, id)) {
                    self.finish(call, None, None);
                }
            }
            Step::PeerAbandon(peer, id) => _ = self.take(address(peer, id)),
            Step::Pass(_) => self.expire(),
            Step::End(process) => {
                let is_from_process = |to: ReplyTo| (to.node, to.request.owner) == (ME, process);
                for call in self.calls_where(|call| is_from_process(call.address)) {
                    self.perform(Step::Abandon(call.address.request));
                }
                for call in self.calls_where(|call| call.server == Some(process)) {
                    self.reply(call.address, Err(Failure::Exited(ExitReason::Killed)));
                }
            }
            Step::Change(..) => {}
            Step::Closed(route) => {
                for call in self.calls_where(|call| call.route == Some(route)) {
                    self.lose(call.address, CallError::NoConnection);
                }
            }
            Step::Flush => self.flush(),
        }
    }

    fn call(
        &mut self,
        id: RequestId,
        route: Option<CallRoute>,
        server: Serial,
        timeout: Option<Duration>,
    ) {
        let address = address(ME, id);
        if !self.calls_where(|call| call.address == address).is_empty() {
            return;
        }
        self.counters.asked += 1;
        let error = match route {
            None if server > BUSY => Some(CallError::Failed(Failure::NoProcess)),
            None if server == id.owner => Some(CallError::CallingItself),
            _ if self.counts().0 == LIMITS.max_asked => {
                Some(CallError::TooManyCalls { limit: LIMITS.max_asked })
            }
            None => self.is_overloaded(ME).then_some(CallError::Failed(Failure::Overloaded)),
            Some(_) => None,
        };
        if let Some(error) = error {
            return self.outside.effects.push(Effect::Outcome(id, Err(error)));
        }
        let Some(by) = route else {
            let deadline = timeout.map(Deadline::After);
            return self.serve(Open { address, route, server: Some(server), deadline });
        };
        let deadline = timeout.map(|timeout| Deadline::At(self.outside.now + timeout));
        self.add(Open { address, route, server: None, deadline });
        self.send(by, Frame::Request { header: header(id, server).into(), payload: Bytes::new() });
    }

    fn request(&mut self, route: CallRoute, id: RequestId, server: Serial) {
        let address = address(route.peer, id);
        if !self.calls_where(|call| call.address == address).is_empty() {
            return;
        }
        if server > BUSY {
            self.send(route, reply(id, Err(Failure::NoProcess)));
        } else if self.is_overloaded(route.peer) {
            self.send(route, reply(id, Err(Failure::Overloaded)));
        } else {
            self.serve(Open { address, route: Some(route), server: Some(server), deadline: None });
        }
    }

    /// Whether another request from `node` would exceed `max_served`. If so, counts the rejection.
    fn is_overloaded(&mut self, node: NodeId) -> bool {
        let served = self.calls_where(|call| call.address.node == node && call.server.is_some());
        self.counters.overloaded += u64::from(served.len() == LIMITS.max_served);
        served.len() == LIMITS.max_served
    }

    fn serve(&mut self, call: Open) {
        self.counters.served += 1;
        self.add(call);
        match call.server {
            Some(BUSY) | None => self.reply(call.address, Err(Failure::Overloaded)),
            Some(server) => self.outside.effects.push(Effect::Served(call.address, server)),
        }
    }

    fn reply(&mut self, to: ReplyTo, result: Result<Bytes, Failure>) {
        let call = self.take(to);
        self.counters.overloaded += u64::from(call.is_some() && result == Err(Failure::Overloaded));
        match call {
            _ if to.node != ME => {
                let route = call.and_then(|call| call.route).unwrap_or(default_route(to.node));
                self.send(route, reply(to.request, result));
            }
            Some(call) => self.finish(call, None, Some(result.map_err(CallError::Failed))),
            None => self.counters.late += 1,
        }
    }

    fn expire(&mut self) {
        let now = self.outside.now;
        let mut due =
            self.calls_where(|call| matches!(call.deadline, Some(Deadline::At(at)) if at <= now));
        due.sort_by_key(|call| call.deadline);
        for call in due {
            self.counters.timeouts += 1;
            if let Some(call) = self.take(call.address) {
                self.finish(call, None, Some(Err(CallError::Timeout)));
            }
        }
        for call in &mut self.open {
            if let Some(Deadline::After(timeout)) = call.deadline {
                call.deadline = Some(Deadline::At(now + timeout));
            }
        }
    }

    /// Completes an outgoing call. Sends `Abandon` unless the reply arrived on the call's route.
    fn finish(
        &mut self,
        call: Open,
        by: Option<CallRoute>,
        outcome: Option<Result<Bytes, CallError>>,
    ) {
        let request = call.address.request;
        if let Some(route) = call.route.filter(|_| call.route != by) {
            self.send(
                route,
                Frame::Signal(ProcessMessage::Abandon { birth: INCARNATION, request }.into()),
            );
        }
        self.outside.effects.extend(outcome.map(|outcome| Effect::Outcome(request, outcome)));
    }

    fn lose(&mut self, address: ReplyTo, error: CallError) {
        if self.take(address).is_some() && address.node == ME {
            let lost = Effect::Outcome(address.request, Err(error));
            self.outside.effects.push(lost);
        }
    }

    fn send(&mut self, route: CallRoute, frame: Frame) {
        if self.blocked_routes().contains(&route) {
            return self.wait(route, frame);
        }
        match (self.outside.send(route, frame.clone()), &frame) {
            (Err(CommandError::QueueFull(_)), _) => self.wait(route, frame),
            (Err(CommandError::PayloadTooLarge { .. }), Frame::Reply { header, .. }) => {
                self.send(route, reply(header.request, Err(Failure::AnswerTooLarge)));
            }
            (Err(_), Frame::Reply { .. }) => self.counters.unsent += 1,
            (Err(_), Frame::Request { header, .. }) => {
                let unsent = CallError::NotSent(CommandError::LaneDown(route.peer));
                self.lose(address(ME, header.request), unsent);
            }
            _ => {}
        }
    }

    fn wait(&mut self, route: CallRoute, frame: Frame) {
        let is_reply = |frame: &Frame| matches!(frame, Frame::Reply { .. });
        let replies = self.waiting.iter().filter(|(by, frame)| *by == route && is_reply(frame));
        if is_reply(&frame) && replies.count() == LIMITS.max_served {
            self.counters.unsent += 1;
        } else {
            self.waiting.push((route, frame));
        }
    }

    fn flush(&mut self) {
        let mut waiting = std::mem::take(&mut self.waiting);
        waiting.sort_by_key(|(route, _)| *route);
        waiting.into_iter().for_each(|(route, frame)| self.send(route, frame));
    }

    fn add(&mut self, call: Open) {
        self.open.push(call);
        self.open.sort_by_key(|call| call.address);
    }

    /// Removes a call. If its request is still queued, drops the request and clears the route.
    fn take(&mut self, address: ReplyTo) -> Option<Open> {
        let mut call = self.open.remove(self.open.iter().position(|call| call.address == address)?);
        let is_request = |(_, frame): &(CallRoute, Frame)| matches!(frame, Frame::Request { header, .. } if header.request == address.request);
        if let Some(position) =
            self.waiting.iter().position(is_request).filter(|_| address.node == ME)
        {
            self.waiting.remove(position);
            call.route = None;
        }
        Some(call)
    }

    fn calls_where(&self, wanted: impl Fn(&Open) -> bool) -> Vec<Open> {
        self.open.iter().copied().filter(|call| wanted(call)).collect()
    }
}

const fn address(node: NodeId, request: RequestId) -> ReplyTo {
    ReplyTo { node, birth: INCARNATION, request }
}

fn reply(request: RequestId, result: Result<Bytes, Failure>) -> Frame {
    let header = ReplyHeader { birth: INCARNATION, request, failure: result.clone().err() };
    Frame::Reply { header: header.into(), payload: result.unwrap_or_default() }
}
