//! Lets an actor that was asked to stop send its buffered output before it exits.
//!
//! A send never blocks an actor, so a healthy one may buffer messages for a slow receiver when its supervisor stops it.
//! In Erlang, they would have been delivered. So the signal that would end it becomes a [`Signal::FlushAndExit`]
//! instead. Its output then passes backpressure as after a crash, and its exit follows that.
//!
//! This holds for the exit signal `shutdown`, and for a `kill` after it, with which a supervisor ends the wait for a
//! child that traps exits. A link, a lost lease and any other `kill` end the actor at once.

use super::Processes;
use crate::interface::{Action, Context, Signal, Timer, Transport};
use crate::types::{Duration, ExitReason, ProcessId, Serial, TimerId};

/// How long the exit waits for an actor that blocks its thread.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);
/// The number of that timer. Processes number their own timers from 1.
const FLUSH_TIMER: u64 = u64::MAX;

/// The state of a process that was asked to stop.
#[derive(Debug, Hash)]
pub(super) enum Stopping {
    Asked,
    /// It exits with this reason once its output is sent.
    Flushing(ExitReason),
}

impl Processes {
    /// Records an exit signal that no link has caused, if it asks a process to stop.
    pub(super) fn record_stop(
        &mut self,
        cx: &Context<'_>,
        process: Serial,
        from: ProcessId,
        reason: &ExitReason,
    ) {
        // A shard may stop a keyed server because it has lost its lease.
        let is_exempt = from.node == cx.me.instance.node
            && (from.serial == process || self.is_of_library(from.serial));
        if *reason == ExitReason::Shutdown && !is_exempt {
            self.stopping.entry(process).or_insert(Stopping::Asked);
        }
    }

    /// Decides whether such a signal ends its process only after a flush, and begins that.
    pub(super) fn exits_after_flush(
        &mut self,
        cx: &mut Context<'_>,
        process: Serial,
        reason: &ExitReason,
    ) -> bool {
        let is_buffering = || cx.receivers.as_ref().is_some_and(|it| it.defer_exit(process));
        match self.stopping.get(&process) {
            Some(Stopping::Flushing(_)) => *reason == ExitReason::Shutdown,
            Some(Stopping::Asked) if is_buffering() => {
                self.stopping.insert(process, Stopping::Flushing(reason.clone()));
                cx.set_timer(timer_of(process), FLUSH_TIMEOUT);
                cx.act(Action::Signal { process, signal: Signal::FlushAndExit(reason.clone()) });
                true
            }
            _ => false,
        }
    }

    /// Ends a process whose flush has taken too long. Returns `false` for any other timer.
    pub(crate) fn on_flush_timer(
        &mut self,
        cx: &mut Context<'_>,
        transport: &mut impl Transport,
        TimerId { owner, number }: TimerId,
    ) -> bool {
        let Some(Stopping::Flushing(reason)) = self.stopping.get(&owner) else { return false };
        if number == FLUSH_TIMER {
            self.kill(cx, transport, owner, reason.clone());
        }
        number == FLUSH_TIMER
    }

    pub(super) fn forget_stop(&mut self, cx: &mut Context<'_>, process: Serial) {
        if let Some(Stopping::Flushing(_)) = self.stopping.remove(&process) {
            cx.timers.cancel(timer_of(process));
        }
    }
}

const fn timer_of(owner: Serial) -> Timer {
    Timer::Process(TimerId { owner, number: FLUSH_TIMER })
}
