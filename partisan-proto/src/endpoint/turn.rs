//! Schedules actor steps within one turn (iteration) of the driver's loop.
//!
//! A keyed server or a lease holder must not start a step after its lease has expired. Any step may
//! take long, so the current time is *stale* after each one. If the endpoint has the driver's
//! clocks, it reads the time again. Otherwise it defers these actors until the driver passes a
//! newer time, while all other actors keep running.
//!
//! The inputs that a server has buffered while a handler was pending take one step each, like those
//! in its mailbox.

use alloc::collections::VecDeque;
use alloc::sync::Arc;
use alloc::task::Wake;
use core::mem;
use core::sync::atomic::{AtomicBool, Ordering};
use core::task::Waker;

use super::{Endpoint, Io};
use crate::interface::Event;
use crate::processes::host::Pacing;
use crate::types::{Instant, Serial};

/// The run queue, and the budget that the current turn has used.
#[derive(Debug, Default)]
pub(super) struct Turns {
    ready: VecDeque<Step>,
    /// Steps that are deferred until the time is fresh again.
    deferred: VecDeque<Step>,
    /// How many steps in both queues are a [`Step::Resume`].
    resumes: usize,
    wakeup: Option<Arc<Wakeup>>,
    /// `None` between two turns.
    current: Option<Turn>,
}

#[derive(Clone, Copy, Debug)]
struct Turn {
    began: Instant,
    steps: usize,
    /// The time at which the last step started.
    stepped_at: Instant,
}

#[derive(Clone, Copy, Debug)]
enum Step {
    /// Starts the actor, or passes it an input.
    Run(Serial),
    /// Polls an actor that awaits an external future.
    Resume(Serial),
}

/// Records a wake, so that it is not lost during a round of polling, which can span several turns.
#[derive(Debug)]
struct Wakeup {
    is_due: AtomicBool,
    driver: Waker,
}

impl Turns {
    pub(super) fn new(waker: Option<Waker>) -> Self {
        let wakeup = waker.map(|driver| Arc::new(Wakeup { is_due: false.into(), driver }));
        Self { wakeup, ..Self::default() }
    }

    pub(super) fn has_steps(&self) -> bool {
        !self.ready.is_empty() || !self.deferred.is_empty()
    }

    /// Schedules a step of an actor.
    pub(super) fn on_ready(&mut self, process: Serial, is_urgent: bool) {
        match is_urgent {
            true => self.ready.push_front(Step::Run(process)),
            false => self.ready.push_back(Step::Run(process)),
        }
    }

    fn request_poll(&self) {
        self.wakeup.iter().for_each(|it| it.is_due.store(true, Ordering::Release));
    }
}

impl Wake for Wakeup {
    fn wake(self: Arc<Self>) {
        self.is_due.store(true, Ordering::Release);
        self.driver.wake_by_ref();
    }
}

/// The turn.
impl Endpoint {
    /// Returns the next task for the driver. In each turn, call this until it returns `None`.
    /// Timers fire and actors run inside these calls, within the turn's [`Limits`](super::Limits).
    ///
    /// Read the clock before each call, because keyed servers and lease holders rely on `now`.
    pub fn poll_io(&mut self, now: Instant) -> Option<Io> {
        self.set_time(now);
        match self.turns.current {
            None => self.begin_turn(),
            // Deferred steps can run once the driver has passed a later time.
            Some(turn) if self.io.is_empty() && !self.turns.deferred.is_empty() => {
                if now > turn.stepped_at {
                    self.run_steps(turn);
                }
            }
            Some(_) => {}
        }

        let io = self.io.pop_front();
        match io {
            Some(Io::Store(_)) => self.store.on_taken(),
            Some(_) => {}
            // The turn ends when no task is left.
            None => {
                self.turns.current = None;
                self.complete_if_ready();
            }
        }
        io
    }

    /// Sets the time to that of the driver's clock, if the endpoint can read it.
    pub(super) fn read_clock(&mut self) {
        if let Some(clocks) = &self.clocks {
            self.set_time(clocks.now());
        }
    }

    /// Fires the node's due timers, including the one that kills holders of expiring leases.
    pub(super) fn fire_timers(&mut self) {
        if self.out.wake_at.is_some_and(|(at, _)| at <= self.now) {
            self.handle(Event::Wake);
        }
    }

    /// Starts a turn, and does a bounded amount of the pending work.
    fn begin_turn(&mut self) {
        self.has_freed_capacity = false;
        // Group sends come from the application, so they get freed capacity before paused actors.
        self.poll_group_sends();
        self.resume_paused_calls();
        self.expire_requests();
        self.resume_actors();

        self.feedback.extend(self.store.confirmations());
        self.clean_up_dropped();
        self.fire_timers();
        self.expire_connections();
        self.release_delayed_frames();
        self.poll_discoveries();
        if self.usage.must_shrink(self.now) {
            self.out.shrink_to_fit();
            self.events.shrink();
        }
        self.run_to_completion();

        // Start a new round of polling the waiting actors, unless one is still in progress.
        if self.turns.resumes == 0 {
            self.turns.request_poll();
        }
        self.run_steps(Turn { began: self.now, steps: 0, stepped_at: self.now });

        // The steps may have freed capacity at the receivers that blocked these connections.
        for id in self.blocked.clone() {
            self.process_frames(id);
        }
        self.run_to_completion();
        self.io.extend(mem::take(&mut self.next_reads).into_iter().map(Io::Read));
    }

    /// Runs steps until none is runnable or the turn reaches a limit. The caller guarantees that
    /// `self.now` is fresh.
    fn run_steps(&mut self, mut turn: Turn) {
        let mut is_time_stale = false;
        let mut has_polled = false;
        loop {
            if self.clocks.is_some() {
                self.read_clock();
                is_time_stale = false;
            }

            // The time budget never prevents the first step, so that every turn makes progress.
            let is_late = turn.steps > 0 && self.now.since(turn.began) >= self.limits.turn_time;
            if is_late || turn.steps >= self.limits.turn_steps {
                break;
            }

            let deferred = if is_time_stale { None } else { self.turns.deferred.pop_front() };
            let Some(step) = deferred.or_else(|| self.turns.ready.pop_front()) else {
                // Nothing is runnable. Poll the waiting actors once before giving up.
                if has_polled {
                    break;
                }
                has_polled = true;
                self.poll_waiting_actors();
                continue;
            };

            let (Step::Run(process) | Step::Resume(process)) = step;
            // The last step may have outlasted a lease, so these actors wait for a fresh time.
            if is_time_stale && (self.host.is_keyed_server(process) || self.node.is_holder(process))
            {
                self.turns.deferred.push_back(step);
                continue;
            }

            // Time has advanced, so a timer may have to kill a holder before its step.
            if self.now > turn.stepped_at {
                self.fire_timers();
            }

            turn.steps += 1;
            turn.stepped_at = self.now;
            is_time_stale = true;
            self.take_step(step);
        }

        self.poll_waiting_actors();
        self.process_replies();
        self.turns.current = Some(turn);
    }

    fn take_step(&mut self, step: Step) {
        let (Step::Run(process) | Step::Resume(process)) = step;
        let pacing = match self.clocks {
            _ if self.node.is_holder(process) => Pacing::Always,
            Some(_) => Pacing::UnlessStopping,
            None => Pacing::Never,
        };
        self.host.set_pacing(process, pacing);

        match step {
            Step::Run(process) => {
                self.host.run(self.now, process);
                self.turns.request_poll();
                self.senders.on_room();
            }
            Step::Resume(process) => {
                self.turns.resumes -= 1;
                if let Some(wakeup) = self.turns.wakeup.clone() {
                    self.host.resume_one(self.now, process, &wakeup.into());
                }
            }
        }
        // The step may have taken long, and the timers and calls that it has set start now.
        self.read_clock();
        self.run_to_completion();
    }

    /// Queues a poll of each waiting actor, if a poll is due and the previous round has finished.
    fn poll_waiting_actors(&mut self) {
        let Turns { ready, resumes, wakeup: Some(wakeup), .. } = &mut self.turns else { return };
        if *resumes == 0 && wakeup.is_due.swap(false, Ordering::Acquire) {
            ready.extend(self.host.resumable().inspect(|_| *resumes += 1).map(Step::Resume));
        }
    }
}
