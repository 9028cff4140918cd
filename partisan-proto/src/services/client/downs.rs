//! Remembers the remote processes that a local monitor has reported as down.

use alloc::collections::VecDeque;

use crate::interface::{Action, Notification, Signal};
use crate::types::ordered::OrderedMap;
use crate::types::{Duration, ExitReason, Instant, NodeId, ProcessId, Serial, Target};

/// The maximum number of processes that a node remembers. One more replaces the oldest.
const MAX_DOWNS: usize = 1 << 16;
/// How long a process counts as down after a lost connection. Groups remove a dead node's members
/// sooner.
const DISCONNECTED_TIME: Duration = Duration::from_secs(10);

/// The processes of other nodes about which this node has delivered a [`Signal::Down`]; for
/// drivers.
///
/// A monitor fires before the groups learn of the exit. This record closes that race, so
/// [`Group::pick`](super::Group::pick) never returns a process whose `Down` the caller has seen. A
/// process that was only unreachable counts as down until its node reconnects, for at most ten
/// seconds. Monitors of names are ignored, because they identify no process.
#[derive(Debug, Default)]
#[doc(hidden)]
pub struct Downs {
    /// Each process with the time until which it counts as down, or `None` if it has ended.
    until: OrderedMap<ProcessId, Option<Instant>>,
    /// The keys of `until`, oldest first, for eviction.
    order: VecDeque<ProcessId>,
}

impl Downs {
    /// Whether an action of the node `me` matters to [`Downs::on_action`].
    #[inline]
    #[must_use]
    pub fn concerns(me: NodeId, action: &Action) -> bool {
        match action {
            Action::Signal { signal: Signal::Down { target, .. }, .. } => target.node() != me,
            action => matches!(action, Action::Notify(Notification::NodeUp { .. })),
        }
    }

    /// Records an action. Call this before performing it, or a process could see a `Down` that is
    /// not recorded yet.
    pub fn on_action(&mut self, now: Instant, action: &Action) {
        match action {
            Action::Signal {
                signal: Signal::Down { target: Target::Process(process), reason, .. },
                ..
            } => {
                let is_disconnected = *reason == ExitReason::NoConnection;
                self.add(*process, is_disconnected.then(|| now + DISCONNECTED_TIME));
            }
            Action::Notify(Notification::NodeUp { instance, .. }) => {
                let node = instance.node;
                let birth = instance.incarnation;
                let later = self.until.range_mut(ProcessId { node, birth, serial: Serial(0) }..);
                let of_incarnation =
                    later.take_while(|(process, _)| (process.node, process.birth) == (node, birth));
                // Unreachable processes count as alive again. Those that have exited stay down.
                for down_until in of_incarnation.filter_map(|(_, until)| until.as_mut()) {
                    *down_until = now;
                }
            }
            _ => {}
        }
    }

    /// Whether a remote process is down. Calls `now` only for a process that was unreachable.
    pub fn contains(&self, process: ProcessId, now: impl FnOnce() -> Instant) -> bool {
        self.until.get(&process).is_some_and(|until| until.is_none_or(|until| now() < until))
    }

    /// Records a process as down until the given time, or for good with `None`. Evicts the oldest
    /// entry if there is no room.
    fn add(&mut self, process: ProcessId, until: Option<Instant>) {
        if let Some(known) = self.until.get_mut(&process) {
            // An exit is final, in whichever order it and a lost connection are reported.
            if known.is_some() {
                *known = until;
            }
            return;
        }

        if self.order.len() == MAX_DOWNS
            && let Some(oldest) = self.order.pop_front()
        {
            self.until.remove(&oldest);
        }
        self.until.insert(process, until);
        self.order.push_back(process);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::Incarnation;

    fn process(serial: u64) -> ProcessId {
        ProcessId { node: NodeId::from_u64(2), birth: Incarnation(1), serial: Serial(serial) }
    }

    fn down(serial: u64, reason: ExitReason) -> Action {
        let signal = Signal::Down { number: 1, target: process(serial).into(), reason, tag: 0 };
        Action::Signal { process: Serial(1), signal }
    }

    #[test]
    fn an_unreachable_process_is_down_temporarily_and_the_oldest_exit_is_evicted() {
        let mut downs = Downs::default();
        let later = || Instant::ZERO + DISCONNECTED_TIME;

        // Process 1 has exited for good. The others, which fill the table, are only unreachable.
        downs.on_action(Instant::ZERO, &down(1, ExitReason::Normal));
        for serial in 1..=MAX_DOWNS as u64 {
            downs.on_action(Instant::ZERO, &down(serial, ExitReason::NoConnection));
        }
        assert!(downs.contains(process(1), later) && downs.contains(process(2), || Instant::ZERO));
        assert!(!downs.contains(process(2), later));

        // One more entry evicts process 1.
        downs.on_action(Instant::ZERO, &down(u64::MAX, ExitReason::Normal));
        assert!(!downs.contains(process(1), later));
        assert_eq!(downs.until.len(), MAX_DOWNS);
    }
}
