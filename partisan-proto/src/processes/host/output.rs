//! The effects of one actor that wait for slow receivers.
//!
//! **The output of an actor waits, not the actor**, since an actor that waits in a send handles no timer
//! and no signal. The price is memory, which two bounds limit.

use alloc::boxed::Box;
use alloc::collections::VecDeque;

use super::line::{Line, Lines, Load, Place, Receiver};
use super::retries::Retries;
use crate::interface::{ProcessAct, ReachNews, Send, Signal};
use crate::processes::report::Report;
use crate::processes::{Effect, Input};
use crate::types::{
    CallError, CommandError, Duration, ExitReason, Instant, NodeId, ProcessId, ProcessName, Serial,
};

/// An actor takes no new work while this many of its effects wait.
#[cfg_attr(not(api_check), doc(hidden))]
pub const OUTPUT_PAUSE: usize = 1_024;
/// As [`OUTPUT_PAUSE`], in bytes of payloads.
#[cfg_attr(not(api_check), doc(hidden))]
pub const OUTPUT_BYTES_PAUSE: usize = 4 << 20;
/// An actor ends with [`ExitReason::SystemLimit`] when one of its steps adds to this many effects
/// that wait. The same bound holds for its messages to itself beyond the limit of its mailbox.
pub const OUTPUT_MAX: usize = 1 << 18;
/// As [`OUTPUT_MAX`], in bytes of payloads.
#[cfg_attr(not(api_check), doc(hidden))]
pub const OUTPUT_BYTES_MAX: usize = 256 << 20;

/// How long the output of an actor may wait after its crash: after an end that is not
/// [orderly](ExitReason::is_orderly). The rest is dropped and reported, and the actor ends.
#[cfg_attr(not(api_check), doc(hidden))]
pub const CRASH_GRACE: Duration = Duration::from_secs(1);

const MAX: Load = Load { count: OUTPUT_MAX, bytes: OUTPUT_BYTES_MAX };
/// A server of the library drops its output for a destination beyond this load, and for all that are
/// slow beyond [`MAX`]. Its protocol repairs the loss.
const SERVICE_LINE_MAX: Load = Load { count: 1 << 17, bytes: 16 << 20 };

/// The effects of one actor that wait for slow receivers.
///
/// Effects wait for each destination, in order. The actor goes on meanwhile, and so does its output
/// for other destinations. An actor that ends does so after its output has left, or [`CRASH_GRACE`] after a
/// crash.
///
/// A driver uses it through the [`Dispatcher`](super::Dispatcher).
#[derive(Debug)]
#[cfg_attr(not(api_check), doc(hidden))]
pub struct Output {
    here: NodeId,
    me: Serial,
    is_service: bool,
    /// The position of the last effect that has waited. No place is used twice.
    last_position: u64,
    /// `None` while nothing waits: there may be a million actors.
    state: Option<Box<State>>,
}

#[derive(Debug, Default)]
struct State {
    lines: Lines,
    retries: Retries,
    /// The messages to itself that a full mailbox took, less the messages handled since.
    own: Load,
    /// Whether a bound was reached before the present step.
    is_at_limit: bool,
    /// Whether a loss was reported. One report stands for all until nothing waits.
    has_lost: bool,
    due: VecDeque<Due>,
    end: Option<ExitReason>,
    /// When the output is dropped after a crash.
    grace_until: Option<Instant>,
}

/// What a driver must do for the output of an actor.
#[derive(Debug)]
#[cfg_attr(not(api_check), doc(hidden))]
pub enum Due {
    /// This effect is the first of its line. Wait until its destination has room, then remove it
    /// with [`Output::take`] and perform it. [`Output::get`] shows it meanwhile.
    Head(Place),
    /// Give the actor this signal, about a call that never left.
    Signal(Signal),
    /// Log and count this.
    Report(Report),
    /// End the process.
    End(ExitReason),
}

impl Output {
    /// Creates the output of a process that starts under this name.
    #[must_use]
    pub fn new(me: ProcessId, name: Option<&ProcessName>) -> Self {
        let is_service = name.is_some_and(|name| super::is_service(name.as_str()));
        Self { here: me.node, me: me.serial, is_service, last_position: 0, state: None }
    }

    /// Whether nothing waits and nothing is due.
    #[inline]
    #[must_use]
    pub const fn is_idle(&self) -> bool {
        self.state.is_none()
    }

    /// Whether so much waits that the actor takes no messages and no requests. It still gets
    /// [urgent signals](super::urgent_signal).
    #[must_use]
    pub fn is_congested(&self) -> bool {
        let Some(state) = self.state.as_ref().filter(|_| !self.is_service) else { return false };
        reaches(state.lines.total, Load { count: OUTPUT_PAUSE, bytes: OUTPUT_BYTES_PAUSE })
    }

    /// Whether the actor has ended, and only its output is left. It takes no input.
    #[must_use]
    pub fn is_ending(&self) -> bool {
        self.state.as_ref().is_some_and(|state| state.end.is_some())
    }

    /// Notes that the actor begins a step, with an input or without.
    #[inline]
    pub fn on_step(&mut self, input: Option<&Input>) {
        let Some(state) = &mut self.state else { return };
        if let Some(Input::Message { payload, .. }) = input {
            state.own.remove(payload.len());
        }
        state.is_at_limit =
            reaches(state.own, MAX) || (!self.is_service && reaches(state.lines.total, MAX));
        if state.is_idle() {
            self.take_state();
        }
    }

    /// Returns the effect if the driver may try it now, and keeps it otherwise. `whereis` finds the
    /// process of this node that has a name.
    #[inline]
    pub fn admit(
        &mut self,
        now: impl Fn() -> Instant,
        effect: Effect,
        whereis: impl Fn(&str) -> Option<Serial>,
    ) -> Option<Effect> {
        let Some(state) = &mut self.state else { return Some(effect) };
        if state.end.is_some() {
            return None;
        }
        if let Effect::End(reason) = effect {
            state.grace_until = (!reason.is_orderly()).then(|| now() + CRASH_GRACE);
            state.end = Some(reason);
            return None;
        }
        if let Effect::Act(act) = &effect
            && let Some(number) = act.revokes()
        {
            state.revoke(now(), number);
        }
        // A forwarder with a full mailbox asks its server whether it may go on.
        if self.is_service
            && let Effect::Act(ProcessAct::Reply { reply_to, .. }) = &effect
            && reply_to.node == self.here
        {
            return Some(effect);
        }
        let line = Line::of(&effect, self.here, whereis);
        match line.and_then(|line| state.lines.ahead_of(line, &effect, self.here)) {
            Some(line) => self.keep(now(), line, effect),
            None => return Some(effect),
        }
        None
    }

    /// Keeps an effect that found no room. Returns it if it is a message of the actor to itself:
    /// the driver must put that into the mailbox beyond its limit.
    pub fn on_blocked(
        &mut self,
        now: Instant,
        effect: Effect,
        whereis: impl Fn(&str) -> Option<Serial>,
    ) -> Option<Send> {
        let line = Line::of(&effect, self.here, whereis)?;
        match effect {
            Effect::Send(send) if line == Line(self.here, Receiver::Process(self.me)) => {
                let state = self.state.get_or_insert_default();
                if state.is_at_limit {
                    state.overflow();
                    return None;
                }
                state.own.add(send.payload.len());
                return Some(send);
            }
            effect => self.keep(now, line, effect),
        }
        None
    }

    fn keep(&mut self, now: Instant, line: Line, effect: Effect) {
        let state = self.state.get_or_insert_default();
        if state.is_at_limit {
            return state.overflow();
        }
        let total = state.lines.total;
        if !self.is_service
            || !(reaches(state.lines.load(line), SERVICE_LINE_MAX) || reaches(total, MAX))
        {
            state.lines.last_position = state.lines.last_position.max(self.last_position);
            return state.lines.push(now, line, effect);
        }
        let error = CommandError::QueueFull(line.0);
        if let Effect::Act(ProcessAct::Call { number, .. }) = effect {
            let result = Err(CallError::NotSent(error.clone()));
            state.due.push_back(Due::Signal(Signal::Answer { number, result }));
        }
        self.on_failed(error);
    }

    /// Notes that a new message or broadcast was refused for good. Both are best effort, so a peer that
    /// cannot be reached is not reported. An effect that fails however often it is repeated is reported.
    #[cold]
    pub fn on_refused(&mut self, error: CommandError) {
        if matches!(
            error,
            CommandError::PayloadTooLarge { .. }
                | CommandError::BroadcastTooLarge { .. }
                | CommandError::KeyTooLong { .. }
                | CommandError::UnknownChannel(_)
                | CommandError::ReservedChannel
                | CommandError::UnknownHandler(_)
        ) || (self.is_service && matches!(error, CommandError::Unreachable { .. }))
        {
            self.on_failed(error);
        }
    }

    /// Notes that an effect that has waited cannot be sent at all.
    pub fn on_failed(&mut self, error: CommandError) {
        let state = self.state.get_or_insert_default();
        if let (CommandError::Unreachable { node, .. }, true) = (&error, self.is_service) {
            return state.due.push_back(Due::Signal(Signal::Reach(ReachNews::Lost(*node))));
        }
        if !core::mem::replace(&mut state.has_lost, true) {
            state.due.push_back(Due::Report(Report::OutputFailed { error }));
        }
    }

    /// Returns the next thing that the driver must do.
    pub fn poll(&mut self, now: Instant) -> Option<Due> {
        let state = self.state.as_mut()?;
        if state.grace_until.take_if(|until| *until <= now).is_some() {
            let lost = state.lost();
            state.drop_all(lost);
        }
        if let Some((at, number, place)) = state.lines.first_deadline()
            && at <= now
        {
            state.lines.remove(now, place);
            let result = Err(CallError::Timeout);
            state.due.push_back(Due::Signal(Signal::Answer { number, result }));
        }
        while let Some(due) = state.due.pop_front() {
            if state.end.is_none() || !matches!(due, Due::Signal(_)) {
                return Some(due);
            }
        }
        if let Some(place) = state.lines.heads.pop_front() {
            return Some(Due::Head(place));
        }
        if state.lines.total.count == 0 && (state.own.count == 0 || state.end.is_some()) {
            return self.take_state()?.end.map(Due::End);
        }
        None
    }

    /// When [`Output::poll`] must be called at the latest.
    #[must_use]
    pub fn wake_at(&self) -> Option<Instant> {
        let state = self.state.as_ref()?;
        state.lines.first_deadline().map(|(at, ..)| at).into_iter().chain(state.grace_until).min()
    }

    /// Whether [`Dispatcher::retry`](super::Dispatcher::retry) may have something to do.
    #[must_use]
    pub fn has_retries(&self) -> bool {
        self.state.as_ref().is_some_and(|state| state.retries.is_due())
    }

    /// The effect at a place. `None` if the actor has taken it back.
    #[must_use]
    pub fn get(&self, place: Place) -> Option<&Effect> {
        self.state.as_ref()?.lines.get(place)
    }

    /// Removes the effect at a place. `None` if the actor has taken it back.
    pub fn take(&mut self, now: Instant, place: Place) -> Option<Effect> {
        self.state.as_mut()?.lines.remove(now, place)
    }

    /// The report for a process that is ended from outside, if output is lost with it.
    #[must_use]
    pub fn lost(&self) -> Option<Report> {
        self.state.as_ref()?.lost()
    }

    pub(super) const fn here(&self) -> NodeId {
        self.here
    }

    /// Notes that an effect may find room now. Returns `false` if that is known, or if it is gone.
    pub(super) fn wake(&mut self, place: Place) -> bool {
        self.state
            .as_mut()
            .is_some_and(|it| it.lines.get(place).is_some() && it.retries.wake(place))
    }

    /// The oldest effect that may find room now.
    pub(super) fn next_retry(&mut self) -> Option<(Place, &Effect)> {
        let State { lines, retries, .. } = &mut **self.state.as_mut()?;
        loop {
            let place = retries.pop()?;
            if let Some(effect) = lines.get(place).filter(|it| !retries.holds_back(place, it)) {
                return Some((place, effect));
            }
        }
    }

    /// Whether earlier messages wait for the lane of a new effect.
    pub(super) fn is_behind_lane(&self, effect: &Effect) -> bool {
        self.state.as_ref().is_some_and(|state| state.retries.is_behind(u64::MAX, effect))
    }

    /// Notes that the effect that was just blocked waits for its lane.
    pub(super) fn join_lane(&mut self) {
        if let Some(state) = &mut self.state
            && let Some(&place) = state.lines.heads.back()
            && let Some(effect) = state.lines.get(place)
        {
            state.retries.wait_for_lane(place, effect, false);
        }
    }

    /// Notes that the driver waits for the lane of an effect.
    pub(super) fn wait_for_lane(&mut self, place: Place) {
        if let Some(state) = &mut self.state
            && let Some(effect) = state.lines.get(place)
        {
            state.retries.wait_for_lane(place, effect, true);
        }
    }

    /// Notes that an effect does not wait for its lane any more. Returns the next one that does.
    pub(super) fn leave_lane(&mut self, place: Place) -> Option<Place> {
        let state = self.state.as_mut()?;
        state.retries.leave_lane(place, state.lines.get(place)?)
    }

    fn take_state(&mut self) -> Option<Box<State>> {
        let state = self.state.take()?;
        self.last_position = self.last_position.max(state.lines.last_position);
        Some(state)
    }
}

impl State {
    fn is_idle(&self) -> bool {
        self.lines.total.count + self.own.count + self.due.len() == 0 && self.end.is_none()
    }

    fn lost(&self) -> Option<Report> {
        let effects = self.lines.total.count;
        (effects > 0).then_some(Report::OutputLost { effects })
    }

    /// Forgets a call or a monitor that the actor has taken back.
    fn revoke(&mut self, now: Instant, number: u64) {
        if let Some(place) = self.lines.place_of(number) {
            self.lines.remove(now, place);
        }
        self.due.retain(|due| !matches!(due, Due::Signal(one) if one.number() == Some(number)));
    }

    /// Ends the actor at once, and drops what waits.
    fn overflow(&mut self) {
        let effects = self.lines.total.count + self.own.count;
        self.end = Some(ExitReason::SystemLimit);
        self.drop_all(Some(Report::OutputLimit { effects }));
    }

    /// Keeps only the end.
    fn drop_all(&mut self, report: Option<Report>) {
        *self = Self { end: self.end.take(), ..Self::default() };
        self.due.extend(report.map(Due::Report));
    }
}

const fn reaches(load: Load, max: Load) -> bool {
    load.count >= max.count || load.bytes >= max.bytes
}
