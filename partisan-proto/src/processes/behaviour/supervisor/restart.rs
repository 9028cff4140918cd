//! Restarts: whether one is allowed, when it happens, and which children it covers.

use alloc::vec::Vec;

use super::backoff::with_jitter;
use super::change::{Purpose, Step};
use super::children::{ChildEntry, Key};
use super::{Backoff, Restart, Strategy, Supervisor, SupervisorEngine};
use crate::processes::ActorContext;
use crate::processes::behaviour::{Report, envelope};
use crate::processes::host::HostStatus;
use crate::types::{Duration, ExitReason};

/// What happens when the timer of a delayed restart fires.
#[derive(Debug)]
pub(super) enum Retry {
    /// A start has failed. The next attempt counts toward the restart intensity.
    Counted(Key),
    /// No place was reachable. The next attempt does not count.
    Uncounted(Key),
    /// These children have waited for a backoff, or for the drop of a predecessor. Their restart was
    /// counted when it began.
    Delayed(Vec<Key>),
}

impl SupervisorEngine {
    /// Restarts a child, or shuts down if that would exceed the restart intensity.
    pub(super) fn restart(&mut self, cx: &mut ActorContext<'_>, key: Key) {
        if cx.is_node_stopping() {
            return;
        }
        let Supervisor { intensity, period, backoff, .. } = self.spec;
        let is_per_child = backoff.is_some_and(Backoff::is_per_child);
        // Under `OneForAll` chance decides which child fails first, so the supervisor keeps count.
        let is_shared = self.spec.strategy == Strategy::OneForAll;
        let own = self.children.restarts_mut(key).filter(|_| is_per_child && !is_shared);
        if !own.unwrap_or(&mut self.restarts).add(cx.now(), intensity, period) {
            let child = self.id_of(key);
            self.given_up_on = Some(child.clone());
            cx.report(Report::TooManyRestarts { child, intensity, period });
            return self.shut_down(cx, ExitReason::Shutdown);
        }
        let Some(backoff) = backoff else { return self.restart_uncounted(cx, key) };

        let delay = self.children.next_backoff(key, &backoff);
        if is_per_child && is_shared {
            self.children.share_backoff(delay, cx.now());
        }
        let random = self
            .random
            .get_or_insert_with(|| HostStatus::random(cx.status.as_ref(), cx.me().serial));
        let delay = with_jitter(delay, random);
        // The siblings stop before the delay, because they depend on the child.
        let (stops, starts) = self.plan_restart(key);
        self.begin_change(Purpose::Restart, stops.into_iter().chain([Step::Delay(starts, delay)]));
    }

    /// Restarts a child immediately, whatever the restart intensity.
    pub(super) fn restart_uncounted(&mut self, cx: &ActorContext<'_>, key: Key) {
        if !cx.is_node_stopping() {
            let (stops, starts) = self.plan_restart(key);
            let starts = starts.into_iter().map(Step::Start);
            self.begin_change(Purpose::Restart, stops.into_iter().chain(starts));
        }
    }

    /// The steps that stop the siblings of a child, and the children to start after them.
    fn plan_restart(&self, key: Key) -> (Vec<Step>, Vec<Key>) {
        // The first child to restart. All later children restart with it.
        let first = match self.spec.strategy {
            Strategy::OneForOne | Strategy::SimpleOneForOne => return (Vec::new(), [key].into()),
            Strategy::RestForOne => key,
            Strategy::OneForAll => 0,
        };
        let returns = |(key, child): (Key, &ChildEntry)| {
            (child.spec.restart != Restart::Temporary).then_some(key)
        };
        let stops = self.children.from(first).rev().map(|(key, _)| Step::Stop([key].into()));
        (stops.collect(), self.children.from(first).filter_map(returns).collect())
    }

    /// Marks children as restarting, until a timer fires or they are stopped.
    pub(super) fn schedule(&mut self, cx: &mut ActorContext<'_>, retry: Retry, delay: Duration) {
        let timer = cx.send_after(delay, cx.me(), envelope::timer());
        match &retry {
            Retry::Counted(key) | Retry::Uncounted(key) => {
                self.children.set_restarting(*key, timer)
            }
            Retry::Delayed(keys) => {
                keys.iter().for_each(|key| self.children.set_restarting(*key, timer));
            }
        }
        self.retries.insert(timer, retry);
    }

    /// Handles the timer of a delayed restart, for the children that still wait for it.
    pub(super) fn on_retry(&mut self, cx: &mut ActorContext<'_>, timer: u64, retry: Retry) {
        match retry {
            Retry::Counted(key) if self.children.end_wait(key, timer) => self.restart(cx, key),
            Retry::Uncounted(key) if self.children.end_wait(key, timer) => {
                self.restart_uncounted(cx, key);
            }
            Retry::Counted(_) | Retry::Uncounted(_) => {}
            Retry::Delayed(mut keys) => {
                keys.retain(|key| self.children.end_wait(*key, timer));
                if !cx.is_node_stopping() {
                    self.begin_change(Purpose::Restart, keys.into_iter().map(Step::Start));
                }
            }
        }
    }
}
