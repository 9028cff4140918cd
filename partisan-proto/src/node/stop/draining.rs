//! Waits for the running handlers and the queued casts, while all processes still run.
//!
//! A handler may cast to the next server, so the wait has several *passes*. Each waits for the servers that were
//! busy when it began, but only while their backlogs shrink. A backlog counts as growing while senders wait
//! for room. So an endless sender holds nobody up.

use alloc::vec::Vec;

use super::POLL_INTERVAL;
use crate::processes::host::{Activity, ProcessKind};
use crate::types::ordered::OrderedSet;
use crate::types::{Duration, Instant, Serial};

/// How many passes may find no progress. It bounds the wait for casts in a cycle, and for steady casts to many servers.
const MAX_REPEATS: u8 = 4;
/// The search for casts from outside visits all processes. It waits one poll interval longer for every this many,
/// so that it takes only a small part of the driver's time.
const PROCESSES_PER_POLL: usize = 4_096;

#[derive(Debug)]
pub(super) struct Draining {
    /// How long a process may make no progress.
    timeout: Duration,
    has_begun: bool,
    repeats: u8,
    /// The servers that earlier passes have waited for, and the fewest casts with which one began, and when.
    seen: OrderedSet<Serial>,
    fewest_casts: (u64, Instant),
    /// Whether more casts than those were seen after the timeout, so that they come from outside.
    is_fed: bool,
    /// When the next search for those may begin.
    search_at: Instant,
    awaited: Vec<Awaited>,
    /// Whether work has finished in this pass, which may have caused new work.
    has_finished_work: bool,
    stalled: OrderedSet<Serial>,
}

#[derive(Debug)]
struct Awaited {
    process: Serial,
    at_start: Activity,
    /// Its shortest backlog so far, and when that was first seen.
    shortest: (u32, Instant),
}

impl Draining {
    pub(super) const fn new(timeout: Duration) -> Self {
        Self {
            timeout,
            has_begun: false,
            repeats: 0,
            seen: OrderedSet::new(),
            fewest_casts: (u64::MAX, Instant::ZERO),
            is_fed: false,
            search_at: Instant::ZERO,
            awaited: Vec::new(),
            has_finished_work: true,
            stalled: OrderedSet::new(),
        }
    }

    /// Returns whether the shutdown must keep waiting. Functions may cast too, so a pass waits for them.
    pub(super) fn poll(
        &mut self,
        now: Instant,
        has_functions: bool,
        processes: impl Iterator<Item = Serial> + Clone,
        activity: impl Fn(Serial) -> Option<Activity>,
    ) -> bool {
        self.has_finished_work |= has_functions;
        self.check_awaited(now, &activity);
        let (fewest, since) = self.fewest_casts;
        if self.has_begun
            && !self.is_fed
            && now.since(since) >= self.timeout
            && now >= self.search_at
        {
            let polls = processes.clone().count() / PROCESSES_PER_POLL;
            self.search_at = now + POLL_INTERVAL * polls as u32;
            let others = processes.clone().filter(|it| !self.stalled.contains(it));
            let servers = others.filter_map(&activity).filter(|it| it.kind == ProcessKind::Server);
            self.is_fed = servers.map(|it| u64::from(it.workload.casts)).sum::<u64>() > fewest;
        }

        if self.awaited.is_empty()
            && (!has_functions || !self.has_begun)
            && self.repeats < MAX_REPEATS
            && core::mem::replace(&mut self.has_finished_work, has_functions)
        {
            // On threads, a cast can move to a server that the search has already passed.
            for _ in 0..2 {
                if self.awaited.is_empty() {
                    let all = processes.clone().filter_map(|it| Some((it, activity(it)?)));
                    self.begin_pass(now, all);
                }
            }
            self.count_pass(now);
        }
        has_functions || !self.awaited.is_empty()
    }

    fn begin_pass(&mut self, now: Instant, processes: impl Iterator<Item = (Serial, Activity)>) {
        for (process, mut at_start) in processes {
            // Later calls and timers are new work, which the shutdown does not wait for.
            at_start.handler = at_start.handler.filter(|_| !self.has_begun);
            let has_casts = at_start.kind == ProcessKind::Server && at_start.workload.casts > 0;
            if (has_casts || at_start.handler.is_some()) && !self.stalled.contains(&process) {
                let shortest = (at_start.workload.backlog(), now);
                self.awaited.push(Awaited { process, at_start, shortest });
            }
        }
    }

    fn count_pass(&mut self, now: Instant) {
        let seen = self.seen.len();
        self.seen.extend(self.awaited.iter().map(|it| it.process));
        let casts = self.awaited.iter().map(|it| u64::from(it.at_start.workload.casts)).sum();
        if casts < self.fewest_casts.0 {
            self.fewest_casts = (casts, now);
            self.is_fed = false;
        } else if self.seen.len() == seen || self.is_fed {
            self.repeats += 1;
        }
        self.has_begun = true;
    }

    fn check_awaited(&mut self, now: Instant, activity: impl Fn(Serial) -> Option<Activity>) {
        self.awaited.retain_mut(|Awaited { process, at_start, shortest }| {
            let Activity { handler, workload, has_waiting_senders, .. } =
                activity(*process).unwrap_or_default();
            if workload.backlog() < shortest.0 {
                *shortest = (workload.backlog(), now);
            }

            let before = at_start.workload;
            let handled = workload.handled.wrapping_sub(before.handled);
            let shrunk = before.backlog().saturating_sub(workload.backlog());
            let is_draining = before.casts > 0
                && !has_waiting_senders
                && workload.casts > 0
                && handled < before.backlog()
                && shrunk >= handled.div_ceil(2);
            if !is_draining && (handler.is_none() || handler != at_start.handler) {
                self.has_finished_work |= shrunk > 0 && !has_waiting_senders || before.casts == 0;
                return false;
            }

            let is_stalled = now.since(shortest.1) >= self.timeout;
            self.stalled.extend(is_stalled.then_some(*process));
            !is_stalled
        });
    }
}
