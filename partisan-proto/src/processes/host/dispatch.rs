//! Performs the effects of an actor, for every driver.
//!
//! **A step is one unit.** Its effects apply in their order. Its spawns, names, links, flags and aliases
//! have applied before another process acts on its messages, and before its children run. A driver with
//! one thread gets this by running no step in between. A driver with several asks [`Scope::of`].

use alloc::boxed::Box;

use super::{Due, Output, Place, caught};
use crate::interface::{Broadcast, ProcessAct, Send, Signal, SpawnOptions};
use crate::processes::report::Report;
use crate::processes::{Actor, Effect};
use crate::types::{CommandError, ExitReason, Instant, NodeId, ProcessName, Serial};

/// Performs the effects of one process through its driver. For drivers.
///
/// The driver passes each effect of a step to [`Dispatcher::perform`]. While the [`Output`] is not idle,
/// it calls [`Dispatcher::retry`] until that returns `false`, and [`Dispatcher::poll`] after each step and at
/// [`Output::wake_at`].
#[derive(Debug)]
#[cfg_attr(not(api_check), doc(hidden))]
pub struct Dispatcher<D>(pub D);

/// What a [`Dispatcher`] uses of a driver, for one process. No method waits.
#[cfg_attr(not(api_check), doc(hidden))]
pub trait EffectDriver {
    /// The current time.
    fn now(&self) -> Instant;
    /// The output of the process. `None` once it has ended.
    fn output(&mut self) -> Option<&mut Output>;
    /// The process of this node that has a name or an alias.
    fn whereis(&self, name: &str) -> Option<Serial>;
    /// Tries to send a message.
    fn send(&mut self, send: &Send) -> Attempt;
    /// Puts a message of the process into its own mailbox, beyond the limit.
    fn send_to_itself(&mut self, send: Send);
    /// Tries to broadcast a message.
    fn broadcast(&mut self, broadcast: &Broadcast) -> Attempt;
    /// Tries to give the process a name.
    fn register(&mut self, name: &ProcessName) -> Attempt;
    /// Keeps an attempt that has returned [`Attempt::Asked`], for [`Dispatcher::on_reply`].
    fn on_asked(&mut self, asked: Asked) {
        _ = asked;
    }
    /// Whether the queue to a node has room for monitors, links and exit signals.
    fn has_signal_room(&mut self, node: NodeId) -> bool;
    /// Gives an act to the node.
    fn act(&mut self, act: ProcessAct);
    /// Adds a child, which runs after the present step. A refusal is told by [`SpawnOptions::refused`].
    fn spawn(&mut self, serial: Serial, actor: Box<dyn Actor>, options: SpawnOptions);
    /// Removes the signals with this number from the mailbox of the process.
    fn revoke(&mut self, number: u64);
    /// Puts a signal into the mailbox of the process.
    fn signal(&mut self, signal: Signal);
    /// Logs and counts a report.
    fn report(&mut self, report: Box<Report>);
    /// Counts a message that was dropped because its node cannot be reached. Its sender gets no error.
    fn on_cast_lost(&mut self, to: NodeId, error: &CommandError);
    /// Ends the process.
    fn end(&mut self, reason: ExitReason);
    /// Waits for room for the effect at a place. The driver then calls [`Dispatcher::on_room`], or
    /// [`Dispatcher::on_waited`] if the effect must keep its turn among other senders.
    fn wait(&mut self, place: Place, obstacle: Obstacle);
    /// One more call of [`Dispatcher::retry`] is due.
    fn on_retry_due(&mut self) {}
}

/// The result of an attempt to perform an effect. For drivers.
#[derive(Debug)]
#[non_exhaustive]
#[cfg_attr(not(api_check), doc(hidden))]
pub enum Attempt {
    /// The effect is performed.
    Done,
    /// A later attempt may succeed.
    Blocked(Obstacle),
    /// No later attempt succeeds.
    Refused(CommandError),
    /// The driver has asked its node. It calls [`Dispatcher::on_reply`] before it performs anything else.
    Asked,
}

/// What an effect waits for. For drivers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
#[cfg_attr(not(api_check), doc(hidden))]
pub enum Obstacle {
    /// The mailbox of its receiver is full.
    Receiver,
    /// Its connection is full or down.
    Connection,
}

/// An attempt whose result is open. For drivers.
#[derive(Debug)]
#[cfg_attr(not(api_check), doc(hidden))]
pub struct Asked(Tried);

#[derive(Debug)]
enum Tried {
    First(Effect),
    Again(Place),
}

/// What a driver with several threads must do, so that a step stays one unit. For drivers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
#[cfg_attr(not(api_check), doc(hidden))]
pub enum Scope {
    /// The step has only timers, calls and reports. The actor's thread passes them to the node in order.
    Acts,
    /// The step has messages or answers too. The actor's thread sends them, unless a
    /// [`Fence`](crate::messaging::fast_path::Fence) stops it; the thread of the node does so then.
    Messages,
    /// The thread of the node performs the whole step at once, behind a fence for all senders. The actor
    /// waits for that.
    Node,
}

impl Scope {
    /// The scope of a step with these effects.
    #[inline]
    #[must_use]
    pub fn of(effects: &[Effect]) -> Self {
        let mut scope = Self::Acts;
        let mut has_call = false;
        for (position, effect) in effects.iter().enumerate() {
            match effect {
                Effect::Send(_) | Effect::Act(ProcessAct::Reply { .. }) if !has_call => {
                    scope = Self::Messages;
                }
                Effect::Act(ProcessAct::Call { .. }) => has_call = true,
                // This timer could fire before the next effect is performed.
                Effect::Act(ProcessAct::SendAfter { after, .. })
                    if after.is_zero() && position + 1 < effects.len() =>
                {
                    return Self::Node;
                }
                Effect::Report(_)
                | Effect::Act(
                    ProcessAct::SendAfter { .. }
                    | ProcessAct::SendAt { .. }
                    | ProcessAct::CancelTimer { .. }
                    | ProcessAct::Abandon { .. },
                ) => {}
                _ => return Self::Node,
            }
        }
        scope
    }
}

impl<D: EffectDriver> Dispatcher<D> {
    /// Performs a new effect, or leaves it to the output. Drops it if the process has ended.
    #[inline]
    pub fn perform(&mut self, effect: Effect) {
        if let Effect::Act(act) = &effect
            && let Some(number) = act.revokes()
        {
            self.0.revoke(number);
        }
        match self.0.output() {
            Some(output) if output.is_idle() => self.attempt(effect),
            Some(output) if !output.is_ending() => self.perform_in_order(effect),
            // The effect may own an actor.
            _ => _ = caught(|| drop(effect)),
        }
    }

    /// Tries the oldest effect again that may find room now. Returns `false` if there is none.
    pub fn retry(&mut self) -> bool {
        let Some((place, effect)) = self.0.output().and_then(Output::next_retry) else {
            return false;
        };
        let attempt = match effect {
            Effect::Send(send) => {
                let send = send.clone();
                self.0.send(&send)
            }
            Effect::Broadcast(broadcast) => {
                let broadcast = broadcast.clone();
                self.0.broadcast(&broadcast)
            }
            Effect::Act(act) => {
                let node = act.needs_room_at();
                self.signal_room(node)
            }
            _ => Attempt::Done,
        };
        self.on_attempt(Tried::Again(place), attempt);
        true
    }

    /// Handles the node's reply to an attempt.
    pub fn on_reply(&mut self, Asked(tried): Asked, result: Result<(), CommandError>) {
        self.on_attempt(tried, result.into());
    }

    /// The effect at a place may find room now.
    pub fn on_room(&mut self, place: Place) {
        if self.0.output().is_some_and(|output| output.wake(place)) {
            self.0.on_retry_due();
        }
    }

    /// A wait for the connection has become a wait for the receiver, which holds up no other destination.
    pub fn on_held(&mut self, place: Place) {
        if let Some(next) = self.0.output().and_then(|output| output.leave_lane(place)) {
            self.on_room(next);
        }
    }

    /// The turn of the effect at a place has come. The driver has sent a message or a broadcast itself,
    /// with this result. The dispatcher performs any other effect.
    pub fn on_waited(&mut self, place: Place, result: Result<(), CommandError>) {
        self.on_held(place);
        _ = result.as_ref().inspect_err(|error| self.count_if_lost(error));
        let now = self.0.now();
        let Some(output) = self.0.output() else { return };
        match (output.take(now, place), result) {
            (Some(Effect::Act(act)), _) => self.0.act(act),
            (Some(_), Err(error)) => output.on_failed(error),
            _ => {}
        }
        self.poll();
    }

    /// Does what is due for the output, except retries.
    pub fn poll(&mut self) {
        let now = self.0.now();
        while let Some(due) = self.0.output().and_then(|output| output.poll(now)) {
            match due {
                Due::Head(place) => self.on_room(place),
                Due::Signal(signal) => self.0.signal(signal),
                Due::Report(report) => self.0.report(Box::new(report)),
                Due::End(reason) => self.0.end(reason),
            }
        }
    }

    /// Performs an effect unless earlier ones are in its way.
    fn perform_in_order(&mut self, effect: Effect) {
        let now = self.0.now();
        let holder = self.holder(&effect);
        let Some(output) = self.0.output() else { return };
        match output.admit(|| now, effect, |_| holder) {
            Some(effect) if output.is_behind_lane(&effect) => {
                self.block(effect, Obstacle::Connection);
            }
            Some(effect) => self.attempt(effect),
            None => {}
        }
        self.poll();
    }

    #[inline]
    fn attempt(&mut self, effect: Effect) {
        let attempt = match effect {
            Effect::Send(ref send) => self.0.send(send),
            Effect::Broadcast(ref broadcast) => self.0.broadcast(broadcast),
            Effect::Register(ref name) => self.0.register(name),
            Effect::Act(act) => match self.signal_room(act.needs_room_at()) {
                Attempt::Done => return self.0.act(act),
                blocked => return self.on_attempt(Tried::First(Effect::Act(act)), blocked),
            },
            Effect::Spawn { serial, actor, options } => {
                return self.0.spawn(serial, actor, options);
            }
            Effect::Report(report) => return self.0.report(report),
            Effect::End(reason) => return self.0.end(reason),
        };
        if !matches!(attempt, Attempt::Done) {
            self.on_attempt(Tried::First(effect), attempt);
        }
    }

    #[inline]
    fn signal_room(&mut self, node: Option<NodeId>) -> Attempt {
        match node.is_none_or(|node| self.0.has_signal_room(node)) {
            true => Attempt::Done,
            false => Attempt::Blocked(Obstacle::Connection),
        }
    }

    fn on_attempt(&mut self, tried: Tried, attempt: Attempt) {
        match (tried, attempt) {
            (tried, Attempt::Asked) => self.0.on_asked(Asked(tried)),
            (Tried::First(_), Attempt::Done) => {}
            (Tried::First(effect), Attempt::Blocked(obstacle)) => self.block(effect, obstacle),
            (Tried::First(Effect::Register(_)), Attempt::Refused(error)) => {
                self.perform(Effect::name_refused(&error));
            }
            (Tried::First(_), Attempt::Refused(error)) => {
                self.count_if_lost(&error);
                let Some(output) = self.0.output() else { return };
                output.on_refused(error);
                self.poll();
            }
            (Tried::Again(place), Attempt::Done) => self.on_waited(place, Ok(())),
            (Tried::Again(place), Attempt::Refused(error)) => self.on_waited(place, Err(error)),
            (Tried::Again(place), Attempt::Blocked(obstacle)) => {
                match (obstacle, self.0.output()) {
                    (Obstacle::Connection, Some(output)) => output.wait_for_lane(place),
                    _ => self.on_held(place),
                }
                self.0.wait(place, obstacle);
            }
        }
    }

    #[cold]
    fn count_if_lost(&mut self, error: &CommandError) {
        if let CommandError::Unreachable { node, .. }
        | CommandError::UnknownNode(node)
        | CommandError::Disconnected(node)
        | CommandError::NotYetConnected(node) = error
        {
            self.0.on_cast_lost(*node, error);
        }
    }

    /// Leaves an effect that found no room to the output.
    fn block(&mut self, effect: Effect, obstacle: Obstacle) {
        let now = self.0.now();
        let holder = self.holder(&effect);
        let Some(output) = self.0.output() else { return };
        match output.on_blocked(now, effect, |_| holder) {
            Some(own) => self.0.send_to_itself(own),
            None if obstacle == Obstacle::Connection => output.join_lane(),
            None => {}
        }
        self.poll();
    }

    /// The process of this node whose name is the destination of an effect.
    fn holder(&mut self, effect: &Effect) -> Option<Serial> {
        let here = self.0.output()?.here();
        super::line::Line::of(effect, here, |name| self.0.whereis(name))?.process()
    }
}

impl From<Result<(), CommandError>> for Attempt {
    fn from(result: Result<(), CommandError>) -> Self {
        match result {
            Ok(()) => Self::Done,
            Err(CommandError::QueueFull(_) | CommandError::LaneDown(_)) => {
                Self::Blocked(Obstacle::Connection)
            }
            Err(error) => Self::Refused(error),
        }
    }
}
