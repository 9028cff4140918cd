//! One turn of the driver's loop: which actors take a step in it, and on which time.
//!
//! A keyed server or the holder of a lease must not begin a step after its lease has ended. Any step may take
//! long, so the time is *stale* after each. With the driver's clocks the endpoint reads it again. Without
//! them these actors wait until the driver tells a new time, and all others go on.

use alloc::collections::VecDeque;
use alloc::sync::Arc;
use alloc::task::Wake;
use core::mem;
use core::sync::atomic::{AtomicBool, Ordering};
use core::task::Waker;

use super::{Endpoint, Io};
use crate::interface::Event;
use crate::types::{Instant, Serial};

/// The steps that wait, and what the present turn has used.
#[derive(Debug, Default)]
pub(super) struct Turns {
    ready: VecDeque<Step>,
    /// The steps that wait for a new time.
    deferred: VecDeque<Step>,
    /// How many of all these steps are a [`Step::Resume`].
    resumes: usize,
    wakeup: Option<Arc<Wakeup>>,
    /// `None` between two turns.
    present: Option<Turn>,
}

#[derive(Clone, Copy, Debug)]
struct Turn {
    began: Instant,
    steps: usize,
    /// The time on which the last step ran.
    stepped_at: Instant,
}

#[derive(Clone, Copy, Debug)]
enum Step {
    /// The actor starts, or takes an input.
    Run(Serial),
    /// The actor waits for something outside its context, and is asked whether that is ready.
    Resume(Serial),
}

/// Remembers a wake that comes while the waiting actors are asked. That may take several turns.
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

    /// An actor has a step to take.
    pub(super) fn on_ready(&mut self, process: Serial, is_urgent: bool) {
        match is_urgent {
            true => self.ready.push_front(Step::Run(process)),
            false => self.ready.push_back(Step::Run(process)),
        }
    }

    fn ask_waiting_soon(&self) {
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
    /// The next task for the driver. Call it until it returns `None`, once in each turn of the loop. Timers
    /// fire and actors run in these calls, within the [`Limits`](super::Limits) of a turn.
    ///
    /// Read the clock for each call. Keyed servers and the holders of leases rely on `now`.
    pub fn poll_io(&mut self, now: Instant) -> Option<Io> {
        self.set_time(now);
        match self.turns.present {
            None => self.begin_turn(),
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
            None => self.turns.present = None,
        }
        io
    }

    /// Sets the time to that of the driver's clock, if the endpoint can read it.
    pub(super) fn read_clock(&mut self) {
        if let Some(clocks) = &self.clocks {
            self.set_time(clocks.now());
        }
    }

    /// Fires the timers of the node that are due. One of them kills the holders whose leases end.
    pub(super) fn fire_timers(&mut self) {
        if self.out.wake_at.is_some_and(|(at, _)| at <= self.now) {
            self.handle(Event::Wake);
        }
    }

    /// Does a bounded part of the work that waits.
    fn begin_turn(&mut self) {
        self.has_made_room = false;
        // These are the application's, and so take turns with the actors at a lane that has room again.
        self.continue_sends();
        self.resume_held();
        self.continue_actors();
        self.feedback.extend(self.store.confirmations());
        self.end_dropped();
        self.fire_timers();
        self.expire_connections();
        self.end_delays();
        self.poll_discoveries();
        self.settle();
        if self.turns.resumes == 0 {
            self.turns.ask_waiting_soon();
        }
        self.run_steps(Turn { began: self.now, steps: 0, stepped_at: self.now });
        for id in self.blocked.clone() {
            self.take_frames(id);
        }
        self.settle();
        self.io.extend(mem::take(&mut self.next_reads).into_iter().map(Io::Read));
    }

    /// Runs steps until none is left that may run, or the turn has reached a limit. The driver has just
    /// told the time.
    fn run_steps(&mut self, mut turn: Turn) {
        let mut is_stale = false;
        let mut has_asked = false;
        loop {
            if self.clocks.is_some() {
                self.read_clock();
                is_stale = false;
            }
            let is_late = turn.steps > 0 && self.now.since(turn.began) >= self.limits.turn_time;
            if is_late || turn.steps >= self.limits.turn_steps {
                break;
            }
            let deferred = if is_stale { None } else { self.turns.deferred.pop_front() };
            let Some(step) = deferred.or_else(|| self.turns.ready.pop_front()) else {
                if mem::replace(&mut has_asked, true) {
                    break;
                }
                self.ask_waiting();
                continue;
            };
            let (Step::Run(process) | Step::Resume(process)) = step;
            if is_stale && (self.host.is_keyed_server(process) || self.node.is_holder(process)) {
                self.turns.deferred.push_back(step);
                continue;
            }
            if self.now > turn.stepped_at {
                self.fire_timers();
            }
            (turn.steps, turn.stepped_at, is_stale) = (turn.steps + 1, self.now, true);
            self.take_step(step);
        }
        self.ask_waiting();
        self.take_answers();
        self.turns.present = Some(turn);
    }

    fn take_step(&mut self, step: Step) {
        match step {
            Step::Run(process) => {
                self.host.run(self.now, process);
                self.turns.ask_waiting_soon();
                self.senders.on_room();
            }
            Step::Resume(process) => {
                self.turns.resumes -= 1;
                if let Some(wakeup) = self.turns.wakeup.clone() {
                    self.host.resume_one(self.now, process, &wakeup.into());
                }
            }
        }
        self.settle();
    }

    /// Queues a step for each actor that waits, unless none can have news or some are queued already.
    fn ask_waiting(&mut self) {
        let Turns { ready, resumes, wakeup: Some(wakeup), .. } = &mut self.turns else { return };
        if *resumes == 0 && wakeup.is_due.swap(false, Ordering::Acquire) {
            ready.extend(self.host.resumable().inspect(|_| *resumes += 1).map(Step::Resume));
        }
    }
}
