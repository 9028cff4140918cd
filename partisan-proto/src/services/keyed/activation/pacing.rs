//! When a server may run a handler: its side of [admission control](crate::services::keyed::admission).
//!
//! Usually nothing is limited, and the server only reports the handlers that await something or
//! block their thread. Under a limit, the behavior defers its inputs. The first of them, the *due*
//! input, waits for a *ticket* (a slot under the concurrency limit), and then for a turn in the
//! *time slice* (the thread time that all servers of the kind share).

use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::vec;
use core::mem;

use super::{CHECK_INTERVAL, KeyedProcess, Phase, SHORT_CHECK_INTERVAL};
use crate::interface::Signal;
use crate::processes::call::CallClass;
use crate::processes::{ActorContext, Input};
use crate::services::keyed::admission::{
    Limit, MIN_CHARGE, Outcome, Place, Priority, Stage, Ticket,
};
use crate::services::keyed::work::Queued;
use crate::types::{Duration, Failure, Instant, ReplyTo};

/// While steps are short, only one in this many is timed, because reading the clocks costs as much
/// as a short step. It is a prime, so that the sampling does not always miss the same step of a
/// handler.
const SAMPLING: u8 = 7;

/// The admission state of one server. Its parts are boxed, because an idle server has neither.
#[derive(Debug)]
pub(super) struct Pacing {
    job: Option<Box<Job>>,
    wait: Option<Box<Wait>>,
    /// Whether the next poll of the handler belongs to a turn that the server has got already.
    pub(super) has_turn: bool,
    /// The steps until the next one that is timed.
    countdown: u8,
}

/// A running handler that counts toward the concurrency limit.
#[derive(Debug)]
struct Job {
    ticket: Ticket,
    /// The handler's sequence number within its server.
    handler: u64,
    /// The request that it serves, to tell at its end whether the caller still waits.
    request: Option<ReplyTo>,
    /// The timeout of that request.
    timeout: Duration,
}

/// A wait for admission: of the due input, or of a handler that was preempted at an await.
#[derive(Debug, Default)]
struct Wait {
    since: Instant,
    /// The timeout of the due request, as last seen while its caller waited.
    timeout: Duration,
    ticket: Option<Ticket>,
    /// The place in the queue of the time slice.
    place: Option<Place>,
    /// The signals that the preempted handler awaits, buffered until its turn.
    signals: VecDeque<Input>,
}

impl Pacing {
    /// Servers with different seeds time different steps.
    pub(super) const fn new(seed: u64) -> Self {
        Self { job: None, wait: None, has_turn: false, countdown: (seed % SAMPLING as u64) as u8 }
    }

    /// Returns the current wait, and begins one if there is none.
    fn wait(&mut self, now: Instant) -> &mut Wait {
        self.wait.get_or_insert_with(|| Box::new(Wait { since: now, ..Wait::default() }))
    }
}

impl Wait {
    /// The stage in whose queue the due input waits. `None` if it waits for a thread.
    fn stage(&self) -> Option<Stage> {
        self.ticket.as_ref().filter(|_| self.place.is_none()).map(|ticket| ticket.stage)
    }
}

impl KeyedProcess {
    /// Whether inputs must pass [`KeyedProcess::try_begin`].
    #[inline]
    pub(super) fn is_paced(&self) -> bool {
        self.kind.admission.is_active()
            || self.pacing.wait.is_some()
            || self.activity().is_overdue()
    }

    /// Whether a handler that has begun waits for the next time slice.
    #[inline]
    pub(super) const fn is_preempted(&self) -> bool {
        self.pacing.wait.is_some() && self.work.handler.is_some()
    }

    /// Gives the behavior an input without running a handler that is not admitted.
    #[cold]
    pub(super) fn take_paced(&mut self, cx: &mut ActorContext<'_>, input: Input) {
        let number = if let Input::Signal(signal) = &input { signal.number() } else { None };
        let is_awaited = self.server.as_ref().zip(number).is_some_and(|(it, n)| it.awaits(n));
        if is_awaited && !self.try_continue(cx) {
            self.pacing.wait(cx.now()).signals.push_back(input);
        } else {
            self.step(cx, |server, cx| server.handle_later(cx, input));
        }
    }

    /// Whether the behavior may take its due input now. If not, something wakes the server later.
    #[cold]
    pub(super) fn try_begin(&mut self, cx: &mut ActorContext<'_>) -> bool {
        // Starts and stops have been admitted as a whole.
        if self.phase != Phase::Running || self.activity().stop_cause().is_some() {
            self.end_wait(cx);
            return true;
        }

        let request = match self.server.as_ref().and_then(|server| server.due_input()) {
            Some(Input::Request { reply_to, .. }) => Some(*reply_to),
            // The shard is about to stop the server as idle.
            Some(Input::Signal(Signal::Timer { .. }))
                if self.activity().is_overdue() && !self.work.has_requests() =>
            {
                self.end_wait(cx);
                return false;
            }
            _ => None,
        };

        let now = cx.now();
        let held_back = now.since(self.pacing.wait(now).since);
        let arrived = self.work.queued_since().filter(|_| request.is_some()).unwrap_or(now);
        let waited = now.since(arrived);
        let sheddable = request.filter(|_| !cx.carries_out_late_requests());
        let time_left = sheddable.and_then(|request| cx.time_left_of(&request));

        if time_left == Some(Duration::ZERO) {
            let wait = self.pacing.wait(now);
            // A caller that hangs up before its turn wastes nothing of a limit. The margin is for
            // a remote caller, whose timeout began earlier.
            let has_hung_up = wait.stage().is_some() && waited < wait.timeout - wait.timeout / 16;
            // Time in the key's own queue is no sign that the whole kind is overloaded.
            if held_back > waited / 4 {
                let limit = match has_hung_up {
                    true => self.kind.admission.limit_in_overload(wait.stage()),
                    false => Some(self.kind.admission.on_expired(wait.stage(), waited)),
                };
                if let Some(limit) = limit {
                    self.kind.counts.note_shed(limit);
                }
            }
            // The behavior skips the request.
            self.end_wait(cx);
            return true;
        }

        if self.try_admit(cx, request.is_some(), arrived) {
            return true;
        }

        // The input has to wait. Shed it if it has waited too long, and otherwise check again
        // later.
        if request.is_some() {
            self.activity().set_used(now);
        }
        let timeout = time_left.map_or(Duration::MAX, |left| left.saturating_add(waited));
        self.pacing.wait(now).timeout = timeout;
        let (max_wait, limit) =
            self.kind.admission.max_wait(self.pacing.wait(now).stage(), timeout);
        match sheddable.zip(limit) {
            Some((request, limit)) if waited >= max_wait => self.shed(cx, request, limit),
            // No message reaches a server that is full, so it has to poll.
            _ if self.server.as_ref().is_some_and(|server| server.is_full()) => {
                self.check_within(cx, super::STEP_TIME);
            }
            _ => {
                let delay = max_wait.checked_sub(waited).unwrap_or(timeout / 8);
                self.check_within(cx, delay.clamp(SHORT_CHECK_INTERVAL, CHECK_INTERVAL));
            }
        }
        false
    }

    /// Gets a ticket for the due input if it needs one, and then a turn in the time slice.
    fn try_admit(&mut self, cx: &mut ActorContext<'_>, is_request: bool, arrived: Instant) -> bool {
        let admission = &self.kind.admission;
        let wait = self.pacing.wait(cx.now());

        // A nested request passes its exemption on to the inputs that are ahead of it.
        let is_nested = self.work.has_nested();
        let mut priority = if is_request { Priority::Normal } else { Priority::High };
        if is_nested {
            wait.ticket.take_if(|ticket| !ticket.stage.is_nested() && !ticket.is_admitted());
        }

        if wait.ticket.is_none()
            && admission.is_limited()
            && let Some(class) = self.server.as_ref().and_then(|server| server.class_of_due_input())
            && let stage = (Stage::Handler { class, is_nested })
            && admission.limits(stage)
        {
            wait.ticket = Some(admission.request(cx, stage, priority, arrived));
        }
        if wait.ticket.as_ref().is_some_and(|ticket| !ticket.is_admitted()) {
            return false;
        }

        // A ticket, or that of a caller, must not sit unused behind requests that have none.
        if wait.ticket.is_some() || is_nested {
            priority = Priority::High;
        }
        self.pacing.has_turn = admission.try_run(cx, priority, &mut wait.place);
        self.pacing.has_turn
    }

    /// Fails the due request with `Overloaded` without running it, and moves on to the next input.
    fn shed(&mut self, cx: &mut ActorContext<'_>, request: ReplyTo, limit: Limit) {
        self.end_wait(cx);
        self.server.iter_mut().for_each(|server| _ = server.take_held_requests(cx, vec![request]));
        self.work.close(request);
        self.kind.counts.note_shed(limit);
        cx.refuse_request(request, Failure::Overloaded);
        if self.has_due_input() {
            self.check_within(cx, Duration::ZERO);
        }
    }

    /// Whether a handler that has begun may use the thread now.
    #[inline]
    pub(super) fn try_continue(&mut self, cx: &mut ActorContext<'_>) -> bool {
        if self.is_preempted() {
            return false;
        }
        let admission = &self.kind.admission;
        let is_free = mem::take(&mut self.pacing.has_turn) || !admission.is_slice_in_use();
        let mut place = None;
        if is_free
            || self.work.handler.is_none()
            || admission.try_run(cx, Priority::High, &mut place)
        {
            return true;
        }
        self.pacing.wait(cx.now()).place = place;
        false
    }

    /// Lets a preempted handler go on if its turn has come. Ends a wait whose input was refused.
    #[inline]
    pub(super) fn update_wait(&mut self, cx: &mut ActorContext<'_>) {
        let Some(wait) = &mut self.pacing.wait else { return };
        if self.work.handler.is_none() {
            if !self.has_due_input() {
                self.end_wait(cx);
            }
        } else if self.kind.admission.try_run(cx, Priority::High, &mut wait.place) {
            let signals = mem::take(&mut wait.signals);
            self.pacing.wait = None;
            self.pacing.has_turn = true;
            self.replay(cx, signals, |process, cx, signal| {
                process.step(cx, |server, cx| server.handle_later(cx, signal));
            });
        } else if self.server.as_ref().is_some_and(|server| server.is_full()) {
            self.check_within(cx, super::STEP_TIME);
        }
    }

    /// Leaves the admission queues, and passes an unused ticket on to the next waiter.
    fn end_wait(&mut self, cx: &mut ActorContext<'_>) {
        let Some(wait) = self.pacing.wait.take() else { return };
        let admission = &self.kind.admission;
        wait.place.into_iter().for_each(|place| admission.cancel_run(place));
        if let Some(ticket) = wait.ticket {
            drop(ticket);
            admission.dispatch(cx);
        }
    }

    /// Lets the behavior take its due input, with the ticket that it has waited for.
    #[inline]
    pub(super) fn begin_due_input(&mut self, cx: &mut ActorContext<'_>) {
        let ticket = self.pacing.wait.take().and_then(|wait| wait.ticket);
        self.step_with(cx, ticket, |server, cx| server.take_due_input(cx));
    }

    /// Reads the steady clock if the next step is to be timed.
    #[inline]
    pub(super) fn start_stopwatch(&mut self) -> Option<Duration> {
        let is_sampled = self.pacing.countdown == 0;
        self.pacing.countdown = if is_sampled { SAMPLING } else { self.pacing.countdown } - 1;
        let is_timed = is_sampled || self.kind.admission.is_slice_in_use();
        is_timed.then(|| self.kind.options.clocks.read())?.map(|(steady, _)| steady)
    }

    /// Charges the time slice for a step that began at this reading of the steady clock.
    pub(super) fn stop_stopwatch(&mut self, cx: &mut ActorContext<'_>, began: Duration) {
        let Some((steady, _)) = self.kind.options.clocks.read() else { return };
        if steady.saturating_sub(began) >= MIN_CHARGE {
            self.pacing.countdown = 0;
            self.kind.admission.charge(cx, began..steady);
        }
    }

    /// Tells admission control which handler a step has ended or begun. `begun` is the request that
    /// the step has begun and not answered.
    #[inline]
    pub(super) fn track_handler(
        &mut self,
        cx: &mut ActorContext<'_>,
        ticket: Option<Ticket>,
        is_new: bool,
        begun: Option<Queued>,
    ) {
        let handler = self.work.handler.map(|handler| handler.number);
        let call_class = cx.call_class.take();

        if let Some(job) = self.pacing.job.take_if(|job| Some(job.handler) != handler) {
            let is_late = job.request.is_some_and(|request| cx.is_abandoned(&request));
            let outcome =
                if is_late { Outcome::Late { timeout: job.timeout } } else { Outcome::InTime };
            job.ticket.finish(cx, outcome);
        }

        let is_job = is_new && self.phase == Phase::Running;
        if let Some(ticket) = &ticket {
            ticket.on_first_step(is_job && handler.is_some());
        }
        if is_job && let Some(handler) = handler {
            let class = call_class.unwrap_or(CallClass::NO_CALL);
            let is_nested = begun.is_some_and(|begun| begun.is_nested) || self.work.has_nested();
            let stage = Stage::Handler { class, is_nested };
            let since = begun.map_or_else(|| cx.now(), |begun| begun.arrived);
            let ticket =
                ticket.unwrap_or_else(|| self.kind.admission.register_handler(cx, stage, since));

            let request = begun.map(|begun| begun.request);
            let time_left =
                request.and_then(|request| cx.time_left_of(&request)).unwrap_or(Duration::MAX);
            let timeout = time_left.saturating_add(cx.now().since(since));
            self.pacing.job = Some(Box::new(Job { ticket, handler, request, timeout }));
        } else if let Some(ticket) = ticket {
            ticket.finish(cx, Outcome::Unknown);
        }
    }
}
