//! Passes a [`Signal::FlushAndExit`](partisan_proto::Signal::FlushAndExit) from the event loop to the task of an actor,
//! which owns its buffered output.

use std::task::Waker;

use partisan_proto::ExitReason;

use crate::types::sync::Mutex;

/// What the event loop knows about the output of an actor. `None` while nothing is buffered.
#[derive(Debug, Default)]
pub(crate) struct Flush(Mutex<Option<Box<Buffering>>>);

#[derive(Debug, Default)]
struct Buffering {
    /// Whether the core waits for the flush. Its reason follows in the same step.
    is_awaited: bool,
    reason: Option<ExitReason>,
    task: Option<Waker>,
}

/// What the task of an actor that has buffered output must do.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum FlushPoll {
    /// Flush the output, and exit with this reason.
    Due(ExitReason),
    /// Poll again after the next wakeup or step.
    Pending,
    /// Nothing, until it buffers output again.
    Drained,
}

impl Flush {
    /// Records that the actor has begun to buffer output.
    pub(crate) fn on_buffering(&self) {
        self.0.lock().get_or_insert_default();
    }

    /// Whether the exit must wait for a flush. If not, calls `end` before the actor can begin to buffer.
    pub(super) fn defer_exit(&self, end: impl FnOnce()) -> bool {
        let mut state = self.0.lock();
        match &mut *state {
            Some(buffering) => buffering.is_awaited = true,
            None => end(),
        }
        state.is_some()
    }

    pub(super) fn request(&self, reason: ExitReason) {
        let mut state = self.0.lock();
        let buffering = state.get_or_insert_default();
        buffering.reason = Some(reason);
        let task = buffering.task.take();
        drop(state);
        task.into_iter().for_each(Waker::wake);
    }

    pub(crate) fn poll(&self, is_buffering: bool, task: &Waker) -> FlushPoll {
        let mut state = self.0.lock();
        let Some(buffering) = state.as_mut().filter(|it| is_buffering || it.is_awaited) else {
            *state = None;
            return FlushPoll::Drained;
        };
        if buffering.task.as_ref().is_none_or(|known| !known.will_wake(task)) {
            buffering.task = Some(task.clone());
        }
        buffering.reason.take().map_or(FlushPoll::Pending, FlushPoll::Due)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_actor_whose_output_drains_after_the_core_has_asked_still_exits() {
        let flush = Flush::default();
        flush.on_buffering();
        assert_eq!(flush.poll(false, Waker::noop()), FlushPoll::Drained);
        let mut has_ended = false;
        assert!(!flush.defer_exit(|| has_ended = true) && has_ended);

        flush.on_buffering();
        assert!(flush.defer_exit(|| unreachable!()));
        assert_eq!(flush.poll(false, Waker::noop()), FlushPoll::Pending);
        flush.request(ExitReason::Shutdown);
        assert_eq!(flush.poll(false, Waker::noop()), FlushPoll::Due(ExitReason::Shutdown));
    }
}
