//! The effects of one actor that wait for slow receivers.
//!
//! **The output of an actor waits, not the actor**, since an actor that waits in a send handles no timer
//! and no signal. The price is memory, which two bounds limit.

use alloc::boxed::Box;
use alloc::collections::VecDeque;

use super::line::{Line, Lines, Load, Place, Receiver};
use crate::interface::{ProcessAct, Send, Signal};
use crate::processes::behaviour::Report;
use crate::processes::{Effect, Input};
use crate::types::{
    CallError, CommandError, ExitReason, Instant, NodeId, ProcessId, ProcessName, Serial,
};

/// An actor takes no new work while this many of its effects wait.
pub const OUTPUT_PAUSE: usize = 1_024;
/// As [`OUTPUT_PAUSE`], in bytes of payloads.
pub const OUTPUT_BYTES_PAUSE: usize = 4 << 20;
/// An actor ends with [`ExitReason::SystemLimit`] when one of its steps adds to this many effects
/// that wait. The same bound holds for its messages to itself beyond the limit of its mailbox.
pub const OUTPUT_MAX: usize = 1 << 18;
/// As [`OUTPUT_MAX`], in bytes of payloads.
pub const OUTPUT_BYTES_MAX: usize = 256 << 20;

/// A server of the library drops its output for a destination beyond this load. Its protocol
/// repairs the loss.
const SERVICE_LINE_MAX: Load = Load { count: 1 << 17, bytes: 16 << 20 };

/// The effects of one actor that wait for slow receivers.
///
/// Effects wait for each destination, in order. The actor goes on meanwhile, and so does its output
/// for other destinations. An actor that ends does so after its output has left.
///
/// The driver calls [`Output::on_step`] before each step of the actor. It passes each effect through
/// [`Output::admit`], and one that finds no room to [`Output::on_blocked`]. Until
/// [`Output::is_idle`], it handles what [`Output::poll`] returns.
#[derive(Debug)]
pub struct Output {
    here: NodeId,
    me: Serial,
    is_service: bool,
    /// `None` while nothing waits: there may be a million actors.
    state: Option<Box<State>>,
}

#[derive(Debug, Default)]
struct State {
    lines: Lines,
    /// The messages to itself that a full mailbox took, less the messages handled since.
    own: Load,
    /// Whether a bound was reached before the present step.
    is_at_limit: bool,
    /// Whether a loss was reported. One report stands for all until nothing waits.
    has_lost: bool,
    due: VecDeque<Due>,
    end: Option<ExitReason>,
}

/// What a driver must do for the output of an actor.
#[derive(Debug)]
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
        Self { here: me.node, me: me.serial, is_service, state: None }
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
        let max = Load { count: OUTPUT_MAX, bytes: OUTPUT_BYTES_MAX };
        state.is_at_limit =
            reaches(state.own, max) || (!self.is_service && reaches(state.lines.total, max));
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
            state.end = Some(reason);
            return None;
        }
        if let Effect::Act(act) = &effect
            && let Some(number) = act.revokes()
        {
            state.revoke(now(), number);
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
        if !self.is_service || !reaches(state.lines.load(line), SERVICE_LINE_MAX) {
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
        ) {
            self.on_failed(error);
        }
    }

    /// Notes that an effect that has waited cannot be sent at all.
    pub fn on_failed(&mut self, error: CommandError) {
        let state = self.state.get_or_insert_default();
        if !core::mem::replace(&mut state.has_lost, true) {
            state.due.push_back(Due::Report(Report::OutputFailed { error }));
        }
    }

    /// Returns the next thing that the driver must do.
    pub fn poll(&mut self, now: Instant) -> Option<Due> {
        let state = self.state.as_mut()?;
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
            return self.state.take()?.end.map(Due::End);
        }
        None
    }

    /// When [`Output::poll`] must be called at the latest.
    #[must_use]
    pub fn wake_at(&self) -> Option<Instant> {
        self.state.as_ref()?.lines.first_deadline().map(|(at, ..)| at)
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
        let effects = self.state.as_ref()?.lines.total.count;
        (effects > 0).then_some(Report::OutputLost { effects })
    }
}

impl State {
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
        *self = Self { end: Some(ExitReason::SystemLimit), ..Self::default() };
        self.due.push_back(Due::Report(Report::OutputLimit { effects }));
    }
}

const fn reaches(load: Load, max: Load) -> bool {
    load.count >= max.count || load.bytes >= max.bytes
}
