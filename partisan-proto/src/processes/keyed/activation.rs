//! The process of one keyed server: the behavior of the application, and the rules around it.

use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::sync::Arc;
use core::mem;
use core::task::Context;

use bytes::Bytes;

use super::Activation;
use super::messages::{IDLE, STOP, unserved};
use super::shared::{Hosted, Kind, Permit, Tenure};
use crate::interface::{ProcessAct, Signal};
use crate::processes::{Actor, ActorContext, Effect, Input};
use crate::types::{
    Duration, ExitReason, Failure, Instant, ProcessId, ReplyTo, Serial, write_behind,
};

/// The most unanswered requests that a process keeps track of.
pub(super) const MAX_OPEN: usize = 2_048;

/// Runs a behavior while the lease of its shard lasts, and until it is idle.
///
/// Callers reach the process directly, so some requests are in its mailbox when it ends. The process answers
/// those that the behavior has got, and then ends with the reason [`unserved`]. The callers that get that
/// reason repeat their requests at the next server.
#[derive(Debug)]
pub(super) struct KeyedProcess {
    /// Taken at the start, so that a panic of the application ends only this process.
    to_create: Option<(Arc<Kind>, Activation)>,
    server: Option<Box<dyn Hosted>>,
    shard: ProcessId,
    /// The monitor of the shard.
    monitor: u64,
    tenure: Arc<Tenure>,
    /// `None` for a key that is kept running.
    idle: Option<Duration>,
    idle_timer: Option<u64>,
    last_used: Instant,
    /// The requests that the behavior has got and not answered itself.
    open: VecDeque<ReplyTo>,
    /// Whether `open` has had no room for a request.
    has_lost_track: bool,
    /// Whether the behavior has answered the shard, which it does after its start.
    has_started: bool,
    is_stopping: bool,
    _permit: Permit,
}

impl KeyedProcess {
    pub(super) fn new(
        kind: Arc<Kind>,
        activation: Activation,
        (shard, tenure): (ProcessId, Arc<Tenure>),
        permit: Permit,
    ) -> Self {
        Self {
            idle: (!kind.options.kept.contains(&activation.key)).then_some(kind.options.idle),
            to_create: Some((kind, activation)),
            server: None,
            shard,
            monitor: 0,
            tenure,
            idle_timer: None,
            last_used: Instant::ZERO,
            open: VecDeque::new(),
            has_lost_track: false,
            has_started: false,
            is_stopping: false,
            _permit: permit,
        }
    }

    /// Ends the process without another step of the behavior if the lease is over.
    fn check_tenure(&mut self, cx: &mut ActorContext<'_>) -> bool {
        let is_valid = self.tenure.is_valid(cx.now());
        if !is_valid {
            let reason = self.answer_open(cx, ExitReason::Killed);
            cx.end(reason);
        }
        is_valid
    }

    /// Lets the behavior take a step, and looks at its answers and at its end.
    fn step(
        &mut self,
        cx: &mut ActorContext<'_>,
        run: impl FnOnce(&mut dyn Hosted, &mut ActorContext<'_>),
    ) {
        let (Some(server), mark) = (&mut self.server, cx.mark()) else { return };
        run(&mut **server, cx);
        let mut end = None;
        for (place, effect) in cx.effects_since(mark).iter().enumerate() {
            match effect {
                Effect::Act(ProcessAct::Reply { reply_to, .. }) => self.on_answered(*reply_to),
                Effect::End(reason) => {
                    end = Some((mark + place, reason.clone()));
                    break;
                }
                _ => {}
            }
        }
        // Any other reason must reach the shard, or the links and monitors of the application.
        if let Some((place, reason)) = end.filter(|(_, it)| self.has_started && it.is_orderly()) {
            let before = cx.mark();
            let reason = self.answer_open(cx, reason);
            cx.end(reason);
            // Effects behind the first end are ignored.
            cx.effects_since(place).rotate_left(before - place);
        }
    }

    fn on_answered(&mut self, reply_to: ReplyTo) {
        match self.open.iter().position(|open| *open == reply_to) {
            Some(place) => _ = self.open.remove(place),
            None => self.has_started |= reply_to.caller() == self.shard,
        }
    }

    /// Fails the requests that may have been carried out. Returns the reason for all others.
    fn answer_open(&mut self, cx: &mut ActorContext<'_>, reason: ExitReason) -> ExitReason {
        for reply_to in mem::take(&mut self.open) {
            cx.reply(reply_to, Err(Failure::Exited(reason.clone())));
        }
        if self.has_lost_track { reason } else { unserved(cx.me()) }
    }

    fn on_idle_timer(&mut self, cx: &mut ActorContext<'_>) {
        let Some(idle) = self.idle else { return };
        if self.server.as_ref().is_some_and(|server| server.is_busy()) {
            self.last_used = cx.now();
        }
        if cx.now() < self.last_used + idle {
            self.idle_timer = Some(cx.send_at(self.last_used + idle, cx.me(), Bytes::new()));
        } else {
            // The shard decides, so that it never names a server that stops.
            cx.send(&self.shard.into(), write_behind(IDLE, &cx.me().serial).unwrap_or_default());
        }
    }
}

impl Actor for KeyedProcess {
    fn start(&mut self, cx: &mut ActorContext<'_>) {
        if self.check_tenure(cx) {
            (self.monitor, self.last_used) = (cx.monitor(self.shard), cx.now());
            self.on_idle_timer(cx);
            self.server = self.to_create.take().map(|(kind, activation)| (kind.create)(activation));
            self.step(cx, |server, cx| server.start(cx));
        }
    }

    fn handle(&mut self, cx: &mut ActorContext<'_>, mut input: Input) {
        if !self.check_tenure(cx) {
            return;
        }
        match &input {
            Input::Request { reply_to, .. } if self.is_stopping => {
                return cx.reply(*reply_to, Err(Failure::NoProcess));
            }
            Input::Request { reply_to, .. } if reply_to.caller() == self.shard => {}
            Input::Request { reply_to, .. } => {
                self.last_used = cx.now();
                match self.open.len() < MAX_OPEN {
                    true => self.open.push_back(*reply_to),
                    false => self.has_lost_track = true,
                }
            }
            Input::Message { payload, .. } if payload == STOP => {
                // A behavior ends in order when its node asks, behind the inputs that it holds.
                let from = ProcessId { serial: Serial::NODE, ..cx.me() };
                input = Input::Signal(Signal::Exit { from, reason: ExitReason::Shutdown });
                self.is_stopping = true;
            }
            Input::Message { .. } => self.last_used = cx.now(),
            Input::Signal(Signal::Down { number, reason, .. }) if *number == self.monitor => {
                let reason = match reason {
                    // The node has no room for the monitor.
                    ExitReason::SystemLimit => ExitReason::SystemLimit,
                    _ => self.answer_open(cx, ExitReason::Killed),
                };
                return cx.end(reason);
            }
            Input::Signal(Signal::Timer { number, .. }) if Some(*number) == self.idle_timer => {
                return self.on_idle_timer(cx);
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
            let was_busy = self.server.as_ref().is_some_and(|server| server.is_busy());
            self.last_used = if was_busy { cx.now() } else { self.last_used };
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

    fn panicked(&mut self, cx: &mut ActorContext<'_>, reason: ExitReason) {
        match self.server {
            Some(_) => self.step(cx, |server, cx| server.panicked(cx, reason)),
            None => cx.end(reason),
        }
    }
}
