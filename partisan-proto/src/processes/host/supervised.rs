//! Follows how supervisors stop their children during the shutdown of a node.

use alloc::string::String;
use alloc::vec::Vec;

use crate::types::ordered::{OrderedMap, OrderedSet};
use crate::types::{Duration, Instant, Serial};

/// The children that their supervisors are stopping.
#[derive(Debug, Default)]
pub(super) struct SupervisedStops {
    /// The children that do not trap exits, and may still finish their handlers and their output.
    finishing: OrderedSet<Serial>,
    /// The start of the wait for those children that [`Self::take_wait`] has not returned yet.
    waits_since: Option<Instant>,
    /// The sum of what it has returned.
    waited: Duration,
    /// For each nested supervisor that is stopping, the total wait when its parent asked it to.
    waited_before: OrderedMap<Serial, Duration>,
    /// The nested supervisors whose shutdown timeout has expired only because of that wait. Each is
    /// killed at its time plus `waited`.
    overdue: OrderedSet<(Instant, Serial)>,
    /// The children for which their earlier siblings wait, and since when.
    turns: OrderedMap<Serial, (Turn, Instant)>,
    /// The turns whose children have exited since the last [`Self::end_turns`].
    ended: Vec<(Turn, Instant)>,
    /// The top supervisor of each nested one.
    tops: OrderedMap<Serial, Serial>,
    /// For each tree, by its top supervisor, the longest such wait that has ended.
    longest: OrderedMap<Serial, Turn>,
}

/// The stop of one child.
#[derive(Debug)]
pub(super) struct Turn {
    /// The top supervisor of the child's tree.
    pub(super) top: Serial,
    pub(super) child: String,
    pub(super) took: Duration,
}

impl SupervisedStops {
    pub(super) fn add_finishing(&mut self, now: Instant, child: Serial) {
        self.finishing.insert(child);
        self.waits_since.get_or_insert(now);
    }

    pub(super) fn first_finishing(&self) -> Option<Serial> {
        self.finishing.first().copied()
    }

    pub(super) fn is_finishing(&self, child: Serial) -> bool {
        self.finishing.contains(&child)
    }

    pub(super) const fn is_waiting(&self) -> bool {
        self.waits_since.is_some()
    }

    pub(super) fn on_ended(&mut self, process: Serial) {
        self.finishing.remove(&process);
        self.ended.extend(self.turns.remove(&process));
    }

    /// How long supervisors have waited for finishing children since the last call.
    pub(super) fn take_wait(&mut self, now: Instant) -> Duration {
        let since = self.waits_since.take();
        self.waits_since = (!self.finishing.is_empty()).then_some(now);
        let wait = since.map_or(Duration::ZERO, |since| now.since(since));
        self.waited += wait;
        wait
    }

    /// Records that a nested supervisor's shutdown timeout begins.
    pub(super) fn begin_timeout(&mut self, now: Instant, supervisor: Serial) {
        self.waited_before.insert(supervisor, self.total_wait(now));
    }

    /// Extends that timeout, which has just expired, by the wait for handlers. Returns `false` if
    /// there was no such wait.
    pub(super) fn extend_timeout(&mut self, now: Instant, supervisor: Serial) -> bool {
        let before = self.waited_before.remove(&supervisor);
        let Some(before) = before.filter(|before| *before < self.total_wait(now)) else {
            return false;
        };
        self.overdue.insert((Instant::ZERO + now.since(Instant::ZERO + before), supervisor));
        true
    }

    /// When the next extended timeout expires.
    pub(super) fn next_timeout(&self) -> Option<Instant> {
        self.overdue.first().filter(|_| !self.is_waiting()).map(|(at, _)| *at + self.waited)
    }

    pub(super) fn pop_overdue(&mut self, now: Instant) -> Option<Serial> {
        self.next_timeout().filter(|at| *at <= now)?;
        self.overdue.pop_first().map(|(_, supervisor)| supervisor)
    }

    pub(super) fn total_wait(&self, now: Instant) -> Duration {
        self.waited + self.waits_since.map_or(Duration::ZERO, |since| now.since(since))
    }

    /// Records that `supervisor` has begun to stop the child `child`, which runs as `process`.
    pub(super) fn begin_turn(
        &mut self,
        now: Instant,
        supervisor: Serial,
        child: String,
        process: Serial,
    ) {
        // A supervisor is only as slow as its children, so its own turn does not count.
        if let Some((turn, _)) = self.turns.remove(&supervisor) {
            self.tops.insert(supervisor, turn.top);
        }
        let top = self.tops.get(&supervisor).copied().unwrap_or(supervisor);
        self.turns.insert(process, (Turn { top, child, took: Duration::ZERO }, now));
    }

    /// Ends the turns of the children that no longer run.
    pub(super) fn end_turns(&mut self, now: Instant) {
        for (turn, since) in self.ended.drain(..) {
            let took = now.since(since);
            if self.longest.get(&turn.top).is_none_or(|longest| took > longest.took) {
                self.longest.insert(turn.top, Turn { took, ..turn });
            }
        }
    }

    /// Ends all turns, and returns the longest of each tree.
    pub(super) fn take_longest(&mut self, now: Instant) -> impl Iterator<Item = Turn> + use<> {
        self.ended.extend(core::mem::take(&mut self.turns).into_iter().map(|(_, turn)| turn));
        self.end_turns(now);
        core::mem::take(&mut self.longest).into_iter().map(|(_, turn)| turn)
    }
}
