//! The process of one keyed server: the behavior of the application, and the rules around it.

use alloc::borrow::Cow;
use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::format;
use alloc::sync::Arc;
use core::task::Context;

use super::Activation;
use super::messages::{STARTED, STOP, unserved};
use super::shared::{Activity, Hosted, Kind, Permit};
use crate::interface::{ProcessAct, Send, Signal};
use crate::processes::behaviour::SystemRequest;
use crate::processes::description::Description;
use crate::processes::{Actor, ActorContext, Effect, Input};
use crate::types::{
    ChannelId, ExitReason, Failure, Instant, ProcessId, ReplyTo, RequestId, Serial,
};
use crate::wire::Destination;

/// The most unanswered requests that a process keeps track of.
pub(super) const MAX_OPEN: usize = 2_048;

/// Runs a behavior while the lease of its shard lasts, and until the shard stops it.
///
/// Callers reach the process directly, so some requests are in its mailbox when it ends. The process answers
/// those that the behavior has begun, and then ends with the reason [`unserved`]. The callers that get that
/// reason repeat their requests at the next server.
///
/// A server that is asked to stop begins no further request. So a hand-over takes as long as one handler,
/// however many requests wait.
#[derive(Debug)]
pub(super) struct KeyedProcess {
    /// Taken at the start, so that a panic of the application ends only this process.
    to_create: Option<(Arc<Kind>, Activation)>,
    server: Option<Box<dyn Hosted>>,
    shard: ProcessId,
    /// The monitor of the shard.
    monitor: u64,
    activity: Arc<Activity>,
    last_used: Instant,
    /// The requests that the behavior has got and not answered itself. `None` once they were too many.
    open: Option<VecDeque<ReplyTo>>,
    has_started: bool,
    _permit: Permit,
}

impl KeyedProcess {
    pub(super) fn new(
        kind: Arc<Kind>,
        activation: Activation,
        (shard, activity): (ProcessId, Arc<Activity>),
        permit: Permit,
    ) -> Self {
        Self {
            to_create: Some((kind, activation)),
            server: None,
            shard,
            monitor: 0,
            activity,
            last_used: Instant::ZERO,
            open: Some(VecDeque::new()),
            has_started: false,
            _permit: permit,
        }
    }

    /// Returns whether the behavior may take a step. Ends the process if the lease is over.
    fn check_tenure(&mut self, cx: &mut ActorContext<'_>) -> bool {
        let is_valid = self.activity.tenure.is_valid(cx.now());
        if !is_valid {
            let reason = self.answer_open(cx, ExitReason::Killed);
            cx.end(reason);
        } else if self.activity.is_stopping() {
            self.refuse_held(cx);
        }
        is_valid
    }

    /// Lets the behavior take a step, and looks at its answers and at its end.
    fn step(
        &mut self,
        cx: &mut ActorContext<'_>,
        run: impl FnOnce(&mut dyn Hosted, &mut ActorContext<'_>),
    ) {
        let (Some(server), mark, me) = (&mut self.server, cx.mark(), cx.me()) else { return };
        run(&mut **server, cx);
        let (is_busy, now, mut end) = (server.is_busy(), cx.now(), None);
        for (place, effect) in cx.effects_since(mark).iter_mut().enumerate() {
            match effect {
                Effect::Act(ProcessAct::Reply { reply_to, .. })
                    if reply_to.caller() == self.shard =>
                {
                    *effect = started(me, self.shard);
                    (self.has_started, self.last_used) = (true, now);
                }
                Effect::Act(ProcessAct::Reply { reply_to, .. }) => {
                    self.close(*reply_to);
                    self.last_used = now;
                }
                Effect::End(reason) => {
                    end = Some((mark + place, reason.clone()));
                    break;
                }
                _ => {}
            }
        }
        self.activity.set_idle_since((!is_busy).then_some(self.last_used));
        // Any other reason must reach the shard, or the links and monitors of the application.
        if let Some((place, reason)) = end.filter(|(_, it)| self.has_started && it.is_orderly()) {
            let before = cx.mark();
            let reason = self.answer_open(cx, reason);
            cx.end(reason);
            // Effects behind the first end are ignored.
            cx.effects_since(place).rotate_left(before - place);
        }
    }

    fn close(&mut self, reply_to: ReplyTo) {
        if let Some(open) = &mut self.open
            && let Some(place) = open.iter().position(|other| *other == reply_to)
        {
            open.remove(place);
        }
    }

    /// Tells the callers of the requests that wait behind a handler to repeat them at the next server.
    fn refuse_held(&mut self, cx: &mut ActorContext<'_>) {
        let held = self.server.as_mut().map(|server| server.take_held_requests());
        for reply_to in held.into_iter().flatten() {
            if reply_to.caller() != self.shard {
                self.close(reply_to);
                cx.reply(reply_to, Err(Failure::NoProcess));
            }
        }
    }

    /// Fails the requests that may have been carried out. Returns the reason for all others.
    fn answer_open(&mut self, cx: &mut ActorContext<'_>, reason: ExitReason) -> ExitReason {
        self.refuse_held(cx);
        let Some(open) = &mut self.open else { return reason };
        for reply_to in open.drain(..) {
            cx.reply(reply_to, Err(Failure::Exited(reason.clone())));
        }
        unserved(cx.me())
    }
}

impl Actor for KeyedProcess {
    fn start(&mut self, cx: &mut ActorContext<'_>) {
        if !self.check_tenure(cx) {
            return;
        }
        self.monitor = cx.monitor(self.shard);
        self.server = self.to_create.take().map(|(kind, activation)| (kind.create)(activation));
        // A behavior answers this when its `init` or `started` has returned. The request is no call of the
        // node, so the limits of calls cannot fail a start.
        let ProcessId { node, birth, serial: owner } = self.shard;
        let reply_to = ReplyTo { node, birth, request: RequestId { owner, number: 0 } };
        let payload = SystemRequest::Start.write().unwrap_or_default();
        self.step(cx, |server, cx| {
            server.start(cx);
            server.handle(cx, Input::Request { reply_to, payload });
        });
    }

    fn handle(&mut self, cx: &mut ActorContext<'_>, mut input: Input) {
        if !self.check_tenure(cx) {
            return;
        }
        match &input {
            Input::Request { reply_to, .. } if self.activity.is_stopping() => {
                return cx.reply(*reply_to, Err(Failure::NoProcess));
            }
            Input::Request { reply_to, .. } => {
                self.last_used = cx.now();
                match &mut self.open {
                    Some(open) if open.len() < MAX_OPEN => open.push_back(*reply_to),
                    open => *open = None,
                }
            }
            Input::Message { payload, .. } if STOP.read(payload) == Some(()) => {
                // A behavior ends in order when its node asks, behind the messages that it holds.
                let from = ProcessId { serial: Serial::NODE, ..cx.me() };
                input = Input::Signal(Signal::Exit { from, reason: ExitReason::Shutdown });
            }
            Input::Message { .. } => self.last_used = cx.now(),
            Input::Signal(Signal::Down { number, .. }) if *number == self.monitor => {
                let reason = self.answer_open(cx, ExitReason::Killed);
                return cx.end(reason);
            }
            Input::Signal(_) => {}
        }
        self.step(cx, |server, cx| server.handle(cx, input));
    }

    fn is_waiting(&self) -> bool {
        self.server.as_ref().is_some_and(|server| server.is_waiting())
    }

    fn resume(&mut self, cx: &mut ActorContext<'_>, task: &mut Context<'_>) {
        if self.check_tenure(cx) {
            self.step(cx, |server, cx| server.resume(cx, task));
        }
    }

    fn is_full(&self) -> bool {
        self.server.as_ref().is_some_and(|server| server.is_full())
    }

    fn awaits(&self, number: u64) -> bool {
        number == self.monitor || self.server.as_ref().is_some_and(|server| server.awaits(number))
    }

    fn stops_its_children(&self) -> bool {
        self.server.as_ref().is_some_and(|server| server.stops_its_children())
    }

    fn label(&self) -> Cow<'static, str> {
        let label = |(kind, activation): &(Arc<Kind>, Activation)| {
            format!("{}/{}", kind.options.kind(), activation.key)
        };
        self.to_create.as_ref().map(label).unwrap_or_default().into()
    }

    fn describe(&self) -> Description {
        let describe = |(kind, activation): &(Arc<Kind>, Activation)| {
            (kind.describe)().with_start(format!("starts with fence {}", activation.fence))
        };
        self.to_create.as_ref().map(describe).unwrap_or_default()
    }

    fn backlog(&self) -> usize {
        self.server.as_ref().map_or(0, |server| server.backlog())
    }

    fn panicked(&mut self, cx: &mut ActorContext<'_>, reason: ExitReason) {
        match self.server {
            Some(_) => self.step(cx, |server, cx| server.panicked(cx, reason)),
            None => cx.end(reason),
        }
    }
}

/// The message that tells a shard that this server has started.
fn started(server: ProcessId, shard: ProcessId) -> Effect {
    let payload = STARTED.write(&server.serial);
    let (to, destination) = (shard.node, Destination::of(&shard.into()));
    let (channel, key, relay) = (ChannelId::DEFAULT, None, false);
    Effect::Send(Send { to, channel, key, destination, relay, payload })
}
