//! Performs the effects of an actor, for every driver.
//!
//! **A step is atomic.** Its effects apply in order. Its spawns, names, links, flags and aliases
//! take effect before another process handles its messages, and before its children run. A
//! single-threaded driver guarantees this by running no other step in between. A multi-threaded
//! driver uses [`Scope::of`].

use alloc::boxed::Box;

use super::queue::is_message;
use super::{Due, Output, Place, caught};
use crate::interface::{Broadcast, ProcessAct, Send, Signal, SpawnOptions};
use crate::processes::process::NodeRequest;
use crate::processes::report::Report;
use crate::processes::{Actor, Effect};
use crate::types::{
    CommandError, ExitReason, Instant, LossCause, LossLedger, NodeId, ProcessName, Serial,
};
use crate::wire::TargetAt;

/// Performs the effects of one process through its driver. For drivers.
///
/// The driver passes each effect of a step to [`Dispatcher::perform`]. While the [`Output`] is not
/// idle, it calls [`Dispatcher::retry`] until that returns `false`, and [`Dispatcher::poll`] after
/// each step and at [`Output::wake_at`]. At [`Output::flush_at`], it calls [`Dispatcher::flush`].
#[derive(Debug)]
#[doc(hidden)]
pub struct Dispatcher<D>(pub D);

/// What a [`Dispatcher`] needs from a driver, for one process. No method blocks.
#[doc(hidden)]
pub trait EffectDriver {
    /// The current time.
    fn now(&self) -> Instant;
    /// The output queue of the process. `None` once the process has exited.
    fn output(&mut self) -> Option<&mut Output>;
    /// The local process that has a name or an alias.
    fn whereis(&self, name: &str) -> Option<Serial>;
    /// Tries to send a message.
    fn send(&mut self, send: &Send) -> Attempt;
    /// Passes a message to the node, as a [`Sender::Detached`](super::Sender::Detached).
    fn send_detached(&mut self, send: &Send) -> Attempt;
    /// Puts a message from the process into its own mailbox, even beyond the limit.
    fn send_to_itself(&mut self, send: Send);
    /// Tries to broadcast a message.
    fn broadcast(&mut self, broadcast: &Broadcast) -> Attempt;
    /// Tries to give the process a name.
    fn register(&mut self, name: &ProcessName) -> Attempt;
    /// Stores an attempt that has returned [`Attempt::Asked`], for [`Dispatcher::on_reply`].
    fn on_asked(&mut self, asked: Asked) {
        _ = asked;
    }
    /// Whether the send queue to a node has capacity for monitors, links and exit signals.
    #[doc(alias = "has_signal_capacity")]
    fn has_signal_room(&mut self, node: NodeId) -> bool;
    /// Passes a process operation to the node.
    fn act(&mut self, act: ProcessAct);
    /// Adds a child, which runs after the current step. If that fails, the parent gets the signals
    /// of [`SpawnOptions::refused`].
    fn spawn(&mut self, serial: Serial, actor: Box<dyn Actor>, options: SpawnOptions);
    /// Removes the signals with this number from the mailbox of the process.
    fn revoke(&mut self, number: u64);
    /// Puts a signal into the mailbox of the process.
    fn signal(&mut self, signal: Signal);
    /// Logs and counts a report.
    fn report(&mut self, report: Box<Report>);
    /// The ledger of the node.
    fn losses(&self) -> &LossLedger;
    /// Logs a message that was dropped because its node cannot be reached.
    fn on_unreachable(&mut self, to: NodeId, error: &CommandError) {
        _ = (to, error);
    }
    /// Terminates the process.
    fn end(&mut self, reason: ExitReason);
    /// Starts to wait for capacity for a queued effect. The driver then calls
    /// [`Dispatcher::on_room`], or [`Dispatcher::on_waited`] if the effect must keep its position
    /// among other senders.
    fn wait(&mut self, place: Place, obstacle: Obstacle);
    /// Tells the driver to call [`Dispatcher::retry`] again. That also follows the first effect that is queued, before
    /// any other is performed.
    fn on_retry_due(&mut self) {}
}

/// The result of an attempt to perform an effect. For drivers.
#[derive(Debug)]
#[non_exhaustive]
#[doc(hidden)]
pub enum Attempt {
    /// The effect is performed.
    Done,
    /// A later attempt may succeed.
    Blocked(Obstacle),
    /// The effect has failed permanently.
    Refused(CommandError),
    /// The result is pending, because the driver has passed the effect to its node. The driver
    /// calls [`Dispatcher::on_reply`] before it performs anything else.
    #[doc(alias = "pending")]
    Asked,
}

/// What an effect waits for. For drivers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
#[doc(hidden)]
pub enum Obstacle {
    /// The mailbox of its receiver is full.
    Receiver,
    /// Its connection is full or down.
    Connection,
}

/// An attempt whose result is pending. For drivers.
#[derive(Debug)]
#[doc(hidden)]
#[doc(alias = "pending attempt")]
pub struct Asked(Tried);

#[derive(Debug)]
enum Tried {
    First(Effect),
    Again(Place),
    Flushed(Place),
}

impl Asked {
    /// Whether [`EffectDriver::send_detached`] has made the attempt.
    pub(crate) const fn is_detached(&self) -> bool {
        matches!(self.0, Tried::Flushed(_))
    }
}

/// What a multi-threaded driver must do to keep a step atomic. For drivers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
#[doc(hidden)]
pub enum Scope {
    /// The step has only timers, calls and reports. The actor's thread passes them to the node in
    /// order.
    Acts,
    /// The step also has messages or replies. The actor's thread sends them, unless a
    /// [`Fence`](crate::messaging::fast_path::Fence) stops it. In that case the node's thread does.
    Messages,
    /// The thread of the node performs the whole step at once, behind a fence for all senders. The
    /// actor waits for that.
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
    /// Performs a new effect, or queues it in the output. Drops it if the process has exited.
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
            // The effect may own an actor, whose `Drop` may panic.
            _ => _ = caught(|| drop(effect)),
        }
    }

    /// Retries the oldest queued effect that has been woken. Returns `false` if there is none.
    pub fn retry(&mut self) -> bool {
        let Some(output) = self.0.output() else { return false };
        let is_flushing = output.is_flushing();
        let Some((place, effect)) = output.next_retry() else { return false };
        if is_flushing {
            let attempt = match effect {
                Effect::Send(send) if !send.relay => {
                    let send = send.clone();
                    self.0.send_detached(&send)
                }
                Effect::Act(_) => Attempt::Done,
                // Broadcasts and relays have no way past backpressure.
                _ => Attempt::Blocked(Obstacle::Connection),
            };
            self.on_attempt(Tried::Flushed(place), attempt);
            return true;
        }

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

    /// Ends the wait of a crashed actor for its receivers, if [that is due](Output::flush_at). The
    /// retries then pass backpressure, and the exit follows them. The driver must first cancel the waits
    /// that would send a message themselves.
    pub fn flush(&mut self) {
        let now = self.0.now();
        if let Some(output) = self.0.output() {
            output.begin_flush(now);
        }
        self.poll();
    }

    /// Handles a [`Signal::FlushAndExit`]. The [flush](Dispatcher::flush) is then due.
    pub fn flush_and_exit(&mut self, reason: ExitReason) {
        let now = self.0.now();
        if let Some(output) = self.0.output() {
            output.end_after_flush(now, reason);
        }
        self.poll();
    }

    /// Handles the node's reply to an attempt.
    pub fn on_reply(&mut self, Asked(tried): Asked, result: Result<(), CommandError>) {
        self.on_attempt(tried, result.into());
    }

    /// Schedules a retry for a queued effect, because its destination may have capacity now.
    #[doc(alias = "on_capacity")]
    pub fn on_room(&mut self, place: Place) {
        if self.0.output().is_some_and(|output| output.wake(place)) {
            self.0.on_retry_due();
        }
    }

    /// Records that a queued effect now waits for its receiver instead of its connection, so it no
    /// longer blocks other destinations on the same lane.
    #[doc(alias = "on_receiver_backpressure")]
    pub fn on_held(&mut self, place: Place) {
        if let Some(next) = self.0.output().and_then(|output| output.leave_lane(place)) {
            self.on_room(next);
        }
    }

    /// Completes a queued effect whose wait has ended. For a message or a broadcast, the driver has
    /// already sent it, with this result. The dispatcher performs any other effect.
    pub fn on_waited(&mut self, place: Place, result: Result<(), CommandError>) {
        self.on_held(place);
        let now = self.0.now();
        let Some(output) = self.0.output() else { return };
        match (output.take(now, place), result) {
            (Some(Effect::Act(act)), _) => self.0.act(act),
            (Some(effect), Err(error)) => {
                output.on_failed(error.clone());
                self.on_dropped(&effect, &error);
            }
            _ => {}
        }
        self.poll();
    }

    /// Performs all pending work of the output, except retries.
    pub fn poll(&mut self) {
        let now = self.0.now();
        while let Some(due) = self.0.output().and_then(|output| output.poll(now)) {
            match due {
                Due::Head(place) => self.on_room(place),
                Due::Signal(signal) => self.0.signal(signal),
                Due::Report(report) => self.0.report(Box::new(report)),
                Due::Lost(cause, count) => self.0.losses().record(cause, count),
                Due::End(reason) => self.0.end(reason),
            }
        }
    }

    /// Performs an effect, or queues it if it must not overtake earlier ones.
    fn perform_in_order(&mut self, effect: Effect) {
        let now = self.0.now();
        let local_receiver = self.local_receiver(&effect);
        let Some(output) = self.0.output() else { return };
        match output.admit(|| now, effect, |_| local_receiver) {
            Some(effect) if output.is_behind_lane(&effect) => {
                self.block(effect, Obstacle::Connection);
            }
            Some(effect) => self.attempt(effect),
            None => {}
        }
        self.poll();
    }

    /// Tries a new effect for the first time. Spawns, reports and exits are never blocked.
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

    /// Acts on the result of an effect's first attempt or of a retry.
    fn on_attempt(&mut self, tried: Tried, attempt: Attempt) {
        match (tried, attempt) {
            (tried, Attempt::Asked) => self.0.on_asked(Asked(tried)),
            (Tried::First(_), Attempt::Done) => {}
            (Tried::First(effect), Attempt::Blocked(obstacle)) => self.block(effect, obstacle),
            (Tried::First(Effect::Register(_)), Attempt::Refused(error)) => {
                self.perform(Effect::name_refused(&error));
            }
            (Tried::First(effect), Attempt::Refused(error)) => {
                self.on_dropped(&effect, &error);
                let Some(output) = self.0.output() else { return };
                output.on_refused(error);
                self.poll();
            }

            (Tried::Again(place) | Tried::Flushed(place), Attempt::Done) => {
                self.on_waited(place, Ok(()));
            }
            (Tried::Again(place) | Tried::Flushed(place), Attempt::Refused(error)) => {
                self.on_waited(place, Err(error));
            }
            (Tried::Flushed(place), Attempt::Blocked(_)) => self.discard(place),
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
    fn discard(&mut self, place: Place) {
        let now = self.0.now();
        if let Some(output) = self.0.output() {
            output.discard(now, place);
        }
        self.poll();
    }

    /// Records a message that cannot be sent. Unless its node is unreachable, nothing else would fire the sender's monitors.
    #[cold]
    fn on_dropped(&mut self, effect: &Effect, error: &CommandError) {
        let Some(me) = self.0.output().map(|it| it.local_node()).filter(|_| is_message(effect))
        else {
            return;
        };
        let cause = LossCause::of_send(error);
        self.0.losses().record(cause, 1);

        let Effect::Send(Send { to, destination, .. }) = effect else { return };
        match (cause, TargetAt::of_destination(destination)) {
            (LossCause::Unreachable, _) => self.0.on_unreachable(*to, error),
            (LossCause::Unsendable, Some(address)) => {
                self.0.act(NodeRequest::Unsendable(*to, address).into_act(me));
            }
            _ => {}
        }
    }

    /// Queues a blocked effect in the output.
    fn block(&mut self, effect: Effect, obstacle: Obstacle) {
        let now = self.0.now();
        let local_receiver = self.local_receiver(&effect);
        let Some(output) = self.0.output() else { return };
        match output.on_blocked(now, effect, |_| local_receiver) {
            Some(to_self) => self.0.send_to_itself(to_self),
            None if obstacle == Obstacle::Connection => output.join_lane(),
            None => {}
        }
        self.poll();
    }

    /// The local process to which an effect is addressed, with names resolved.
    fn local_receiver(&mut self, effect: &Effect) -> Option<Serial> {
        let local_node = self.0.output()?.local_node();
        super::queue::QueueId::of(effect, local_node, |name| self.0.whereis(name))?.process()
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
