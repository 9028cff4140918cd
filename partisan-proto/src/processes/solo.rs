//! A single actor in virtual time, to test actors without a node.

use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use core::task::Context;

use bytes::Bytes;

use super::{Actor, Effect, Input};
use crate::interface::{ProcessAct, Signal};
use crate::processes::host::{Queued, Runner, Step};
use crate::processes::process::time_of_day::TimeOfDay;
use crate::types::ordered::OrderedMap;
use crate::types::{
    ChannelId, Duration, ExitReason, Failure, Incarnation, Instant, NodeId, ProcessId, ReplyTo,
    RequestId, Serial, Target,
};
use crate::wire::{Destination, ProcessAt};

/// A test harness for a single actor, with its mailbox, its timers, and a clock that the test
/// advances. All other effects are recorded for the test to inspect.
///
/// ```
/// use partisan_proto::processes::{Actor, ActorContext, Input, Solo};
///
/// #[derive(Debug)]
/// struct Echo;
///
/// impl Actor for Echo {
///     fn handle(&mut self, cx: &mut ActorContext<'_>, input: Input) {
///         if let Input::Request { reply_to, payload } = input {
///             cx.reply(reply_to, Ok(payload));
///         }
///     }
/// }
///
/// let mut echo = Solo::start(Echo);
/// let request = echo.request("hello");
/// echo.run();
/// assert_eq!(echo.take_reply(request), Some(Ok("hello".into())));
/// ```
#[derive(Debug)]
#[doc(alias = "test harness")]
pub struct Solo<A> {
    runner: Runner<A>,
    me: ProcessId,
    now: Instant,
    serials: u64,
    requests: u64,
    mailbox: VecDeque<Input>,
    timers: OrderedMap<(Instant, u64), (Target, Bytes)>,
    replies: OrderedMap<ReplyTo, Result<Bytes, Failure>>,
    effects: Vec<Effect>,
    /// The effects of the current step. If the actor panics, they are performed with those of the
    /// next step.
    step_effects: Vec<Effect>,
    ended: Option<ExitReason>,
}

impl<A: Actor> Solo<A> {
    /// Starts the actor at time zero.
    pub fn start(actor: A) -> Self {
        Self::start_at(Duration::ZERO, actor)
    }

    /// Like [`Solo::start`], at this [time of day](super::ActorContext::time_of_day).
    pub fn start_at(time_of_day: Duration, actor: A) -> Self {
        let node = NodeId::from_u64(1);
        let birth = Incarnation(1);
        let me = ProcessId { node, birth, serial: Serial(1) };
        let mut solo = Self {
            runner: Runner::new(Box::new(actor), me, None),
            me,
            now: Instant::ZERO,
            serials: 1,
            requests: 0,
            mailbox: VecDeque::new(),
            timers: OrderedMap::new(),
            replies: OrderedMap::new(),
            effects: Vec::new(),
            step_effects: Vec::new(),
            ended: None,
        };
        solo.runner.set_time_of_day(TimeOfDay::counted_from(solo.now, time_of_day));
        solo.run_step(Runner::start);
        solo
    }

    /// Returns the actor.
    pub const fn actor(&self) -> &A {
        self.runner.actor()
    }

    /// Returns the identifier of the actor's process.
    pub const fn me(&self) -> ProcessId {
        self.me
    }

    /// Returns the current time.
    pub const fn now(&self) -> Instant {
        self.now
    }

    /// Returns the simulated local process that sends the requests.
    pub const fn other(&self) -> ProcessId {
        ProcessId { serial: Serial(u64::MAX), ..self.me }
    }

    /// Returns the exit reason, if the actor has exited.
    pub const fn ended(&self) -> Option<&ExitReason> {
        self.ended.as_ref()
    }

    /// Returns when the next timer is due.
    pub fn next_timer(&self) -> Option<Instant> {
        self.timers.keys().next().map(|(due, _)| *due)
    }

    /// Puts an input into the mailbox.
    pub fn put(&mut self, input: Input) {
        self.mailbox.push_back(input);
    }

    /// Puts a message from the actor's own node into the mailbox.
    pub fn message(&mut self, payload: impl Into<Bytes>) {
        let from = self.me.node;
        let channel = ChannelId::DEFAULT;
        self.put(Input::Message { from, channel, payload: payload.into() });
    }

    /// Puts a request from [`Solo::other`] into the mailbox.
    pub fn request(&mut self, payload: impl Into<Bytes>) -> ReplyTo {
        self.requests += 1;
        let request = RequestId { owner: self.other().serial, number: self.requests };
        let reply_to = ReplyTo { node: self.me.node, birth: self.me.birth, request };
        self.put(Input::Request { reply_to, payload: payload.into() });
        reply_to
    }

    /// Puts a signal into the mailbox.
    pub fn signal(&mut self, signal: Signal) {
        self.put(Input::Signal(signal));
    }

    /// Handles one input. Returns `false` if there is none that the actor can accept now.
    pub fn step(&mut self) -> bool {
        if self.ended.is_some() {
            return false;
        }
        let next = self.runner.next_position(self.mailbox.iter().map(Queued::from));
        let Some(input) = next.and_then(|position| self.mailbox.remove(position)) else {
            return false;
        };
        self.run_step(|runner, step| runner.handle(step, input));
        true
    }

    /// Resumes the actor if it [waits](Actor::is_waiting) for something outside its context.
    pub fn resume(&mut self, task: &mut Context<'_>) {
        if self.ended.is_none() && self.runner.is_waiting() {
            self.run_step(|runner, step| runner.resume(step, task));
        }
    }

    /// Handles all inputs, and the timers that are due now.
    pub fn run(&mut self) {
        self.advance(Duration::ZERO);
    }

    /// Moves the clock by `span`. The actor handles its inputs and the timers that become due, in
    /// order.
    pub fn advance(&mut self, span: Duration) {
        let until = self.now + span;
        loop {
            while self.step() {}
            match self.next_timer() {
                Some(due) if due <= until && self.ended.is_none() => self.fire(due),
                _ => break,
            }
        }
        self.now = until;
    }

    /// Tells the actor that it panicked, as drivers do.
    pub fn panicked(&mut self, text: &str) {
        let reason = ExitReason::panicked(text);
        self.run_step(|runner, step| {
            runner.with_context(step, |actor, cx| actor.panicked(cx, reason))
        });
    }

    /// Takes the reply to a request. Returns [`None`] if there is none yet, or if it was taken.
    pub fn take_reply(&mut self, request: ReplyTo) -> Option<Result<Bytes, Failure>> {
        self.replies.remove(&request)
    }

    /// Takes the effects since the last call, except timers, replies and messages to the actor
    /// itself.
    pub fn take_effects(&mut self) -> Vec<Effect> {
        core::mem::take(&mut self.effects)
    }

    /// Fires the earliest timer. A message for another target is only recorded as an effect.
    fn fire(&mut self, due: Instant) {
        self.now = self.now.max(due);
        if let Some(((_, number), (target, payload))) = self.timers.pop_first() {
            match target == Target::Process(self.me) {
                true => self.signal(Signal::Timer { number, payload }),
                false => self.effects.push(Effect::Act(ProcessAct::SendAt {
                    number,
                    at: self.now,
                    target,
                    payload,
                })),
            }
        }
    }

    /// Runs a step and performs its effects. A panic of the actor reaches the test.
    fn run_step(&mut self, run: impl FnOnce(&mut Runner<A>, Step<'_>)) {
        let serials = &mut || {
            self.serials += 1;
            Serial(self.serials)
        };
        let catch = &|code: &mut dyn FnMut()| {
            code();
            Ok(())
        };
        let effects = &mut self.step_effects;
        run(&mut self.runner, Step { now: self.now, serials, effects, mailboxes: None, catch });

        for effect in core::mem::take(&mut self.step_effects) {
            if self.ended.is_none() {
                self.perform(effect);
            }
        }
    }

    fn perform(&mut self, effect: Effect) {
        if let Effect::Act(act) = &effect
            && let Some(number) = act.revokes()
        {
            self.mailbox.retain(|input| !input.is_about(number));
        }

        match effect {
            Effect::Act(ProcessAct::SendAfter { number, after, target, payload }) => {
                self.timers.insert((self.now + after, number), (target, payload));
            }
            Effect::Act(ProcessAct::SendAt { number, at, target, payload }) => {
                self.timers.insert((at.max(self.now), number), (target, payload));
            }
            Effect::Act(ProcessAct::CancelTimer { number: cancelled }) => {
                self.timers.retain(|(_, number), _| *number != cancelled);
            }
            Effect::Act(ProcessAct::Reply { reply_to, result }) => {
                self.replies.entry(reply_to).or_insert(result);
            }
            Effect::Send(send)
                if send.destination == self.own_destination() && send.to == self.me.node =>
            {
                let from = self.me.node;
                let channel = send.channel;
                let payload = send.payload;
                self.put(Input::Message { from, channel, payload });
            }
            Effect::End(reason) => self.ended = Some(reason),
            other => self.effects.push(other),
        }
    }

    fn own_destination(&self) -> Destination {
        Destination::Process(ProcessAt { birth: self.me.birth, serial: self.me.serial })
    }
}
