//! The output queue of one actor: effects that are blocked by slow receivers.
//!
//! A send never blocks the actor, because a blocked actor would handle no timers and no signals.
//! Its effects are queued instead. Two limits bound the memory: at the first the actor is paused,
//! and at the second it is terminated.

use alloc::boxed::Box;
use alloc::collections::VecDeque;

use super::Sender;
use super::queue::{EffectQueues, Load, Place, QueueId, Receiver, is_message};
use super::retries::Retries;
use crate::interface::{ProcessAct, ReachNews, Send, Signal};
use crate::processes::report::Report;
use crate::processes::{Effect, Input, envelope};
use crate::types::{
    CallError, CommandError, Duration, ExitReason, Instant, LossCause, LossLedger, NodeId,
    ProcessId, ProcessName, Serial,
};

/// An actor receives no messages or requests while this many of its effects are queued.
#[doc(hidden)]
pub const OUTPUT_PAUSE: usize = 1_024;
/// Like [`OUTPUT_PAUSE`], in bytes of payloads.
#[doc(hidden)]
pub const OUTPUT_BYTES_PAUSE: usize = 4 << 20;
/// An actor exits with [`ExitReason::SystemLimit`] if a step queues more while this many of its
/// effects are already queued. The same limit applies to its messages to itself that exceed the
/// capacity of its mailbox.
#[doc(alias = "output queue limit")]
pub const OUTPUT_MAX: usize = 1 << 18;
/// Like [`OUTPUT_MAX`], in bytes of payloads.
#[doc(hidden)]
pub const OUTPUT_BYTES_MAX: usize = 256 << 20;

/// How long an actor's queued output waits for its receivers after a crash, that is, an exit that is
/// not [graceful](ExitReason::is_orderly). The rest is then *flushed* past their backpressure, and
/// the actor exits.
#[doc(hidden)]
pub const CRASH_GRACE: Duration = Duration::from_secs(1);

const MAX_TOTAL: Load = Load { count: OUTPUT_MAX, bytes: OUTPUT_BYTES_MAX };
/// A library server drops output for a destination that has this much queued, and for all blocked
/// destinations once the total reaches [`MAX_TOTAL`]. Its protocol repairs the loss.
const MAX_SERVICE_QUEUE: Load = Load { count: 1 << 17, bytes: 16 << 20 };

/// The output queue of one actor: effects that are blocked by slow receivers.
///
/// Each destination has its own FIFO queue. The actor keeps running, and its output for other
/// destinations is not delayed. The exit of an actor takes effect after its output has drained, or
/// at most [`CRASH_GRACE`] after a crash.
///
/// A driver uses it through the [`Dispatcher`](super::Dispatcher).
#[derive(Debug)]
#[doc(hidden)]
pub struct Output {
    local_node: NodeId,
    me: Serial,
    is_service: bool,
    /// The position of the last effect that was queued. It outlives `state`, so that no position is
    /// reused.
    last_position: u64,
    /// `None` while nothing is queued, to save memory: there may be a million actors.
    state: Option<Box<State>>,
}

#[derive(Debug, Default)]
struct State {
    queues: EffectQueues,
    retries: Retries,
    /// The actor's messages to itself that went into a full mailbox, minus the messages handled
    /// since.
    self_sends: Load,
    /// Whether a hard limit had been reached before the current step.
    is_at_limit: bool,
    /// Whether a loss was reported. Further losses are not reported until the output is empty.
    has_lost: bool,
    due: VecDeque<Due>,
    end: Option<ExitReason>,
    /// When the output is flushed after a crash.
    flush_at: Option<Instant>,
    is_flushing: bool,
}

/// What a driver must do for the output of an actor.
#[derive(Debug)]
#[doc(hidden)]
pub enum Due {
    /// This effect is at the head of its queue. Wait until its destination has capacity, then
    /// remove it with [`Output::take`] and perform it. Until then, [`Output::get`] returns it.
    Head(Place),
    /// Give the actor this signal, for example about a call that was never sent.
    Signal(Signal),
    /// Log and count this.
    Report(Report),
    /// Record that this many messages were dropped.
    Lost(LossCause, u64),
    /// Terminate the process.
    End(ExitReason),
}

impl Output {
    /// Creates the output of a process that starts under this name.
    #[must_use]
    pub fn new(me: ProcessId, name: Option<&ProcessName>) -> Self {
        let is_service = name.is_some_and(|name| super::is_service(name.as_str()));
        Self { local_node: me.node, me: me.serial, is_service, last_position: 0, state: None }
    }

    /// Whether nothing is queued and the driver has nothing to do.
    #[inline]
    #[must_use]
    pub const fn is_idle(&self) -> bool {
        self.state.is_none()
    }

    /// Whether so much is queued that the actor receives no messages or requests. It still gets
    /// [urgent signals](super::urgent_signal).
    #[must_use]
    pub fn is_congested(&self) -> bool {
        let Some(state) = self.state.as_ref().filter(|_| !self.is_service) else { return false };
        has_reached(state.queues.total, Load { count: OUTPUT_PAUSE, bytes: OUTPUT_BYTES_PAUSE })
    }

    /// Whether the actor has exited, and only its output is still draining. It receives no input.
    #[must_use]
    pub fn is_ending(&self) -> bool {
        self.state.as_ref().is_some_and(|state| state.end.is_some())
    }

    /// Records that the actor begins a step, with or without an input.
    #[inline]
    pub fn on_step(&mut self, input: Option<&Input>) {
        let Some(state) = &mut self.state else { return };
        if let Some(Input::Message { payload, .. }) = input {
            state.self_sends.remove(payload.len());
        }
        state.is_at_limit = has_reached(state.self_sends, MAX_TOTAL)
            || (!self.is_service && has_reached(state.queues.total, MAX_TOTAL));
        if state.is_idle() {
            self.take_state();
        }
    }

    /// Returns the effect if the driver may attempt it now, and queues it otherwise. `whereis`
    /// resolves a name to a local process.
    #[inline]
    pub fn admit(
        &mut self,
        now: impl Fn() -> Instant,
        effect: Effect,
        whereis: impl Fn(&str) -> Option<Serial>,
    ) -> Option<Effect> {
        let Some(state) = &mut self.state else { return Some(effect) };
        // The actor has already exited, so its later effects are dropped.
        if state.end.is_some() {
            return None;
        }

        // The exit is deferred until the queued output has drained.
        if let Effect::End(reason) = effect {
            state.flush_at = (!reason.is_orderly()).then(|| now() + CRASH_GRACE);
            state.end = Some(reason);
            return None;
        }

        if let Effect::Act(act) = &effect
            && let Some(number) = act.revokes()
        {
            state.revoke(now(), number);
        }

        // A library server's local replies skip the queue. The caller may be a forwarder with a
        // full mailbox that needs this reply to continue.
        if self.is_service
            && let Effect::Act(ProcessAct::Reply { reply_to, .. }) = &effect
            && reply_to.node == self.local_node
        {
            return Some(effect);
        }

        // The queued casts may wait for this very request. It must not overtake its `Suspend`.
        if request_of(&effect).is_some_and(envelope::is_resume)
            && !state.queues.calls().filter_map(request_of).any(envelope::is_system)
        {
            return Some(effect);
        }

        let queue = QueueId::of(&effect, self.local_node, whereis);
        match queue.and_then(|queue| state.queues.queue_to_join(queue, &effect, self.local_node)) {
            Some(queue) => self.enqueue(now(), queue, effect),
            None => return Some(effect),
        }
        None
    }

    /// Queues an effect that was blocked. Returns it instead if it is a message from the actor to
    /// itself, which the driver must put into the mailbox even beyond its limit.
    pub fn on_blocked(
        &mut self,
        now: Instant,
        effect: Effect,
        whereis: impl Fn(&str) -> Option<Serial>,
    ) -> Option<Send> {
        let queue = QueueId::of(&effect, self.local_node, whereis)?;
        match effect {
            Effect::Send(send) if queue == QueueId(self.local_node, Receiver::Process(self.me)) => {
                let state = self.state.get_or_insert_default();
                if state.is_at_limit {
                    state.overflow(1);
                    return None;
                }
                state.self_sends.add(send.payload.len());
                return Some(send);
            }
            effect => self.enqueue(now, queue, effect),
        }
        None
    }

    /// Queues an effect. At a limit, terminates the actor or, for a library server, drops the
    /// effect instead.
    fn enqueue(&mut self, now: Instant, queue: QueueId, effect: Effect) {
        let state = self.state.get_or_insert_default();
        if state.is_at_limit {
            return state.overflow(is_message(&effect).into());
        }
        // A library server is not paused or terminated for its queued effects, so it drops new
        // ones instead. Its protocol repairs the loss.
        let must_drop = self.is_service
            && (has_reached(state.queues.load(queue), MAX_SERVICE_QUEUE)
                || has_reached(state.queues.total, MAX_TOTAL));
        if !must_drop {
            // A new `state` counts positions from 0. Continue after those of the previous one,
            // because the driver may still hold a `Place` from it.
            state.queues.last_position = state.queues.last_position.max(self.last_position);
            return state.queues.push(now, queue, effect);
        }
        let error = CommandError::QueueFull(queue.0);
        // A dropped call fails at once, because it can never get a reply.
        if let Effect::Act(ProcessAct::Call { number, .. }) = effect {
            let result = Err(CallError::NotSent(error.clone()));
            state.due.push_back(Due::Signal(Signal::Answer { number, result }));
        } else if let Some(Due::Lost(LossCause::ServiceOverflow, count)) = state.due.front_mut() {
            *count += 1;
        } else {
            state.due.push_front(Due::Lost(LossCause::ServiceOverflow, 1));
        }
        self.on_failed(error);
    }

    /// Records that a new message or broadcast has failed permanently. Both are best effort, so an
    /// unreachable peer is not reported. Errors that no retry could fix are reported.
    #[cold]
    pub fn on_refused(&mut self, error: CommandError) {
        let is_unfixable = LossCause::of_send(&error) == LossCause::Unsendable;
        // `on_failed` notifies a library server of an unreachable peer with a signal.
        if is_unfixable || (self.is_service && matches!(error, CommandError::Unreachable { .. })) {
            self.on_failed(error);
        }
    }

    /// Records that a queued effect has failed permanently.
    pub fn on_failed(&mut self, error: CommandError) {
        let state = self.state.get_or_insert_default();
        if let (CommandError::Unreachable { node, .. }, true) = (&error, self.is_service) {
            return state.due.push_back(Due::Signal(Signal::Reach(ReachNews::Lost(*node))));
        }
        if !core::mem::replace(&mut state.has_lost, true) {
            state.due.push_back(Due::Report(Report::OutputFailed { error }));
        }
    }

    /// The actor as the sender of its messages.
    #[must_use]
    pub const fn sender(&self) -> Sender {
        if self.is_service { Sender::Library } else { Sender::Actor(self.me) }
    }

    /// Returns the next thing that the driver must do.
    pub fn poll(&mut self, now: Instant) -> Option<Due> {
        let state = self.state.as_mut()?;

        // A call has timed out while it was still queued.
        if let Some((at, number, place)) = state.queues.first_deadline()
            && at <= now
        {
            state.queues.remove(now, place);
            let result = Err(CallError::Timeout);
            state.due.push_back(Due::Signal(Signal::Answer { number, result }));
        }

        while let Some(due) = state.due.pop_front() {
            // An actor that has exited receives no more signals.
            if state.end.is_none() || !matches!(due, Due::Signal(_)) {
                return Some(due);
            }
        }
        if let Some(place) = state.queues.heads.pop_front() {
            return Some(Due::Head(place));
        }

        // The output has drained: free the state, and perform the deferred exit, if any.
        if state.queues.total.count == 0 && (state.self_sends.count == 0 || state.end.is_some()) {
            return self.take_state()?.end.map(Due::End);
        }
        None
    }

    /// When the driver must call [`Dispatcher::flush`](super::Dispatcher::flush), because the actor
    /// has crashed.
    #[must_use]
    pub fn flush_at(&self) -> Option<Instant> {
        self.state.as_ref()?.flush_at
    }

    /// When [`Output::poll`] must be called at the latest, or the output flushed.
    #[must_use]
    pub fn wake_at(&self) -> Option<Instant> {
        let state = self.state.as_ref()?;
        state.queues.first_deadline().map(|(at, ..)| at).into_iter().chain(state.flush_at).min()
    }

    /// Whether [`Dispatcher::retry`](super::Dispatcher::retry) may have something to do.
    #[must_use]
    pub fn has_retries(&self) -> bool {
        self.state.as_ref().is_some_and(|state| state.retries.is_due())
    }

    /// The queued effect at a position. `None` if the actor has canceled it.
    #[must_use]
    pub fn get(&self, place: Place) -> Option<&Effect> {
        self.state.as_ref()?.queues.get(place)
    }

    /// Removes the queued effect at a position. `None` if the actor has canceled it.
    pub fn take(&mut self, now: Instant, place: Place) -> Option<Effect> {
        self.state.as_mut()?.queues.remove(now, place)
    }

    /// Whether effects are queued for a slow receiver.
    #[must_use]
    pub fn is_buffering(&self) -> bool {
        self.state.as_ref().is_some_and(|state| state.queues.total.count > 0)
    }

    /// Records the output that is lost, because the process has exited. Returns the report to log, if there is any.
    #[must_use]
    pub fn on_exit(&self, losses: &LossLedger) -> Option<Report> {
        let queues = &self.state.as_ref()?.queues;
        losses.record(LossCause::SenderKilled, queues.messages());
        (queues.total.count > 0).then_some(Report::OutputLost { effects: queues.total.count })
    }

    /// Makes the actor exit after a flush that is due now. One that has exited by itself keeps its reason.
    pub(super) fn end_after_flush(&mut self, now: Instant, reason: ExitReason) {
        let state = self.state.get_or_insert_default();
        state.end.get_or_insert(reason);
        state.flush_at = (!state.is_flushing).then_some(now);
    }

    pub(super) const fn local_node(&self) -> NodeId {
        self.local_node
    }

    /// Begins the flush, if it is due. The head of each queue then needs a retry.
    pub(super) fn begin_flush(&mut self, now: Instant) {
        let Some(state) = &mut self.state else { return };
        if state.flush_at.take_if(|at| *at <= now).is_some() {
            state.is_flushing = true;
            state.retries = Retries::default();
            state.queues.renew_heads();
        }
    }

    pub(super) fn is_flushing(&self) -> bool {
        self.state.as_ref().is_some_and(|state| state.is_flushing)
    }

    /// Drops an effect that cannot be flushed, and reports that. The rest of its queue is dropped too,
    /// because a reply would seem to confirm it.
    pub(super) fn discard(&mut self, now: Instant, place: Place) {
        let Some(state) = &mut self.state else { return };
        let mut effects = 0;
        let mut messages = 0;
        while let Some(head) = state.queues.head(place.queue)
            && let Some(effect) = state.queues.remove(now, head)
        {
            effects += 1;
            messages += u64::from(is_message(&effect));
        }
        state.due.push_back(Due::Lost(LossCause::SenderOverflow, messages));
        state.due.push_back(Due::Report(Report::OutputLost { effects }));
    }

    /// Marks a queued effect for a retry. Returns `false` if it is already marked, or no longer
    /// queued.
    pub(super) fn wake(&mut self, place: Place) -> bool {
        self.state
            .as_mut()
            .is_some_and(|it| it.queues.get(place).is_some() && it.retries.wake(place))
    }

    /// The oldest effect that is marked for a retry, and not behind another one on its lane.
    pub(super) fn next_retry(&mut self) -> Option<(Place, &Effect)> {
        let State { queues, retries, .. } = &mut **self.state.as_mut()?;
        loop {
            let place = retries.pop()?;
            if let Some(effect) = queues.get(place).filter(|it| !retries.defer_if_behind(place, it))
            {
                return Some((place, effect));
            }
        }
    }

    /// Whether earlier messages wait for the lane of a new effect.
    pub(super) fn is_behind_lane(&self, effect: &Effect) -> bool {
        self.state.as_ref().is_some_and(|state| state.retries.is_behind(u64::MAX, effect))
    }

    /// Records that the effect that was just queued waits for its lane.
    pub(super) fn join_lane(&mut self) {
        if let Some(state) = &mut self.state
            && let Some(&place) = state.queues.heads.back()
            && let Some(effect) = state.queues.get(place)
        {
            let is_awaited = false;
            state.retries.wait_for_lane(place, effect, is_awaited);
        }
    }

    /// Records that the driver is waiting for capacity on the lane of an effect.
    pub(super) fn wait_for_lane(&mut self, place: Place) {
        if let Some(state) = &mut self.state
            && let Some(effect) = state.queues.get(place)
        {
            let is_awaited = true;
            state.retries.wait_for_lane(place, effect, is_awaited);
        }
    }

    /// Records that an effect no longer waits for its lane. Returns the next one that does.
    pub(super) fn leave_lane(&mut self, place: Place) -> Option<Place> {
        let state = self.state.as_mut()?;
        state.retries.leave_lane(place, state.queues.get(place)?)
    }

    fn take_state(&mut self) -> Option<Box<State>> {
        let state = self.state.take()?;
        self.last_position = self.last_position.max(state.queues.last_position);
        Some(state)
    }
}

impl State {
    fn is_idle(&self) -> bool {
        self.queues.total.count + self.self_sends.count + self.due.len() == 0 && self.end.is_none()
    }

    /// Removes a queued call or monitor that the actor has canceled, and any pending signal about
    /// it.
    fn revoke(&mut self, now: Instant, number: u64) {
        if let Some(place) = self.queues.place_of(number) {
            self.queues.remove(now, place);
        }
        self.due.retain(|due| !matches!(due, Due::Signal(one) if one.number() == Some(number)));
    }

    /// Terminates the actor immediately, and drops its queued effects and this many new messages.
    fn overflow(&mut self, new_messages: u64) {
        let messages = self.queues.messages() + new_messages;
        let effects = self.queues.total.count + self.self_sends.count;
        *self = Self { end: Some(ExitReason::SystemLimit), ..Self::default() };
        self.due.push_back(Due::Lost(LossCause::SenderOverflow, messages));
        self.due.push_back(Due::Report(Report::OutputLimit { effects }));
    }
}

/// The payload of a call.
fn request_of(effect: &Effect) -> Option<&[u8]> {
    match effect {
        Effect::Act(ProcessAct::Call { payload, .. }) => Some(payload),
        _ => None,
    }
}

const fn has_reached(load: Load, max: Load) -> bool {
    load.count >= max.count || load.bytes >= max.bytes
}
