//! Finds the processes that have stalled, so that nobody waits for them.

use alloc::vec::Vec;

use super::StopView;
use crate::processes::host::{Activity, ProcessKind};
use crate::types::ordered::OrderedMap;
use crate::types::{Duration, Instant, Serial};

/// The progress of the busy processes, and the stops for which others wait.
#[derive(Debug, Default)]
pub(super) struct Turns {
    busy: OrderedMap<Serial, Progress>,
    turns: OrderedMap<Serial, Turn>,
}

/// The stop of a process whose supervisor or linked helpers wait for it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Turn {
    /// When it was asked to exit, or last waited for a child of its own.
    pub(super) since: Instant,
    pub(super) supervisor: Option<Serial>,
    /// The timeout that the application has set for it, or zero.
    pub(super) timeout: Duration,
}

#[derive(Clone, Copy, Debug)]
struct Progress {
    activity: Activity,
    handler_since: Instant,
    /// When its casts last became fewer, or it began `terminate`. Calls do not count, since they may be long polls.
    advanced_at: Instant,
}

impl Turns {
    pub(super) fn begin(&mut self, process: Serial, turn: Turn) {
        self.turns.insert(process, turn);
    }

    pub(super) fn has_turn(&self, process: Serial) -> bool {
        self.turns.contains_key(&process)
    }

    pub(super) fn on_ended(&mut self, process: Serial) {
        self.busy.remove(&process);
        self.turns.remove(&process);
    }

    pub(super) fn observe(&mut self, now: Instant, process: Serial, activity: Activity) {
        let Activity { handler, workload, .. } = activity;
        if handler.is_none() && workload.backlog() == 0 {
            self.busy.remove(&process);
            return;
        }

        let new = Progress { activity, handler_since: now, advanced_at: now };
        let progress = self.busy.entry(process).or_insert(new);
        let before = core::mem::replace(&mut progress.activity, activity);
        if handler != before.handler {
            progress.handler_since = now;
        }
        let has_begun_terminate = workload.is_terminating && !before.workload.is_terminating;
        if has_begun_terminate
            || workload.casts < before.workload.casts && !activity.has_waiting_senders
        {
            progress.advanced_at = now;
        }
    }

    /// The processes in a turn of their own.
    pub(super) fn awaited(&self) -> Vec<Serial> {
        self.turns.keys().copied().collect()
    }

    /// A supervisor makes progress for as long as it waits for a child.
    pub(super) fn renew_supervisors(&mut self, now: Instant) {
        for supervisor in Vec::from_iter(self.turns.values().filter_map(|turn| turn.supervisor)) {
            self.turns.entry(supervisor).and_modify(|turn| turn.since = now);
        }
    }

    /// Ends the turn of a process if it has made no progress for `grace`. Once time `is_short`, only those that
    /// trap exits are waited for.
    pub(super) fn end_if_stalled(
        &mut self,
        now: Instant,
        process: Serial,
        (grace, is_short): (Duration, bool),
        view: &impl StopView,
    ) -> Option<Turn> {
        let turn = *self.turns.get(&process)?;
        let activity = view.activity(process)?;
        self.observe(now, process, activity);

        let may_be_saving =
            activity.workload.is_terminating || activity.kind != ProcessKind::Server;
        let timeout = match view.node().shutdown_signal(process) {
            None if is_short || activity.has_waiting_senders && !may_be_saving => Duration::ZERO,
            Some(_) if is_short => grace,
            _ if may_be_saving => grace.max(turn.timeout),
            // A little less, so that its siblings have a whole grace period before the first cut.
            None => grace - grace / 20,
            Some(_) => grace,
        };
        let since = self.busy.get(&process).map_or(turn.since, |it| it.advanced_at);
        (now.since(since) >= timeout).then(|| self.turns.remove(&process))?
    }

    /// The processes that have been in one handler for `grace`, each with whether that is `terminate`.
    pub(super) fn stuck(&self, now: Instant, grace: Duration) -> Vec<(Serial, bool)> {
        let is_stuck =
            |it: &Progress| it.activity.handler.is_some() && now.since(it.handler_since) >= grace;
        let stuck = self.busy.iter().filter(|(_, progress)| is_stuck(progress));
        stuck.map(|(process, it)| (*process, it.activity.workload.is_terminating)).collect()
    }
}
