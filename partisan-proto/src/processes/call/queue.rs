//! Load shedding in the request queue of one server.
//!
//! A server skips requests whose callers have stopped waiting. That alone does not end an overload,
//! because the head of a long queue is always about to expire, so every reply arrives too late. A
//! server therefore becomes *overloaded* when callers [miss](MissedTimeout) their timeout in its
//! queue. It then refuses a request on arrival if the queue is too long for its timeout, and on
//! dequeue if too little time is left. If the overload persists, the server also keeps the queue
//! [short](StandingQueue). The overload ends soon after the last refusal.
//!
//! Only queueing delay counts. So a server that dequeues each request immediately and replies late,
//! as in long polling, sheds nothing.

use alloc::boxed::Box;

use super::ServerKind;
use super::counters::AtomicCounters;
use super::missed::{MissedTimeout, Withdrawals};
use super::standing::StandingQueue;
use super::wait::{Limit, Stage, Wait};
use crate::types::ordered::OrderedSet;
use crate::types::{Duration, Instant, ReplyTo};

/// The maximum number of abandoned requests that are tracked for one server's queue. Further ones
/// are handled instead of skipped. This is four times the default capacity of a mailbox.
const MAX_ABANDONED: usize = 1 << 18;

/// The load shedding policy of a server; for drivers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
#[doc(hidden)]
#[doc(alias = "shedding policy")]
pub struct Serving {
    /// The kind under which its requests are counted.
    pub kind: ServerKind,
    /// If true, the server handles every request, even an expired one, as in Erlang.
    pub begins_all: bool,
    pub(super) take: Take,
}

/// How a server takes a request from its queue.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Take {
    /// The normal case: the request may be skipped or shed.
    #[default]
    First,
    /// The server handles this request even if it has expired.
    Exempt,
    /// The server puts a dequeued request back, and takes it again later.
    Postponed,
    /// An actor that wraps a behavior gets the request. It stays queued, but may have effects from now on.
    Seen,
}

/// The admission decision for a request that a server has dequeued; for drivers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[doc(hidden)]
#[doc(alias = "admission decision")]
pub enum Turn {
    /// Handle the request. Contains the caller's remaining time, if that is known.
    Begin(Option<Duration>),
    /// Drop the request without a reply.
    Skip,
    /// Reply with [`Failure::Overloaded`](crate::types::Failure::Overloaded).
    Refuse,
}

/// The load shedding state of one server's queue. It is usually empty.
#[derive(Debug, Default)]
pub(super) struct ServerQueue {
    /// The queued requests whose callers have stopped waiting.
    abandoned: OrderedSet<ReplyTo>,
    withdrawals: Withdrawals,
    overload: Option<Box<Overload>>,
}

#[derive(Debug, Default)]
struct Overload {
    until: Instant,
    missed: MissedTimeout,
    standing: StandingQueue,
    /// The number of requests at [`Stage::Counted`], which estimates the queue length.
    queued: u32,
    /// The service time: a moving average of the time between the starts of two requests, while
    /// requests are queued.
    service_time: Option<Duration>,
    last_start: Option<Instant>,
    kind: ServerKind,
}

impl Serving {
    /// Creates the policy for a server of this kind.
    #[must_use]
    pub const fn new(kind: ServerKind, begins_all: bool) -> Self {
        Self { kind, begins_all, take: Take::First }
    }
}

impl ServerQueue {
    #[inline]
    pub(super) const fn is_idle(&self) -> bool {
        self.overload.is_none() && self.abandoned.is_empty() && self.withdrawals.is_empty()
    }

    /// Whether an incoming request may enter the queue. An empty queue admits every request.
    pub(super) fn admits(&mut self, wait: &mut Wait, atomic_counters: &AtomicCounters) -> bool {
        let Some(now) = wait.since else { return true };
        let Some(overload) = self.overload(now) else { return true };
        // The 2 accounts for the request that the server is handling now, and for this one.
        let delay = overload.service_time().saturating_mul(overload.queued.saturating_add(2));
        // Shed the request if its expected delay exceeds two thirds of its timeout.
        if let Some(timeout) = overload.missed.timeout_of(wait, now)
            && overload.queued > 0
            && !wait.may_be_system
            && delay > timeout - timeout / 3
        {
            overload.standing.on_too_long(now, timeout, overload.service_time());
            overload.on_refused(now, atomic_counters);
            return false;
        }
        overload.queued = overload.queued.saturating_add(1);
        wait.stage = Stage::Counted;
        true
    }

    /// Decides what the server does with a request that it has dequeued. `wait` is `None` if the
    /// call is no longer open.
    #[inline]
    pub(super) fn take(
        &mut self,
        (request, wait): (&ReplyTo, Option<&mut Wait>),
        serving: Serving,
        atomic_counters: &AtomicCounters,
        now: impl FnOnce() -> Instant,
    ) -> Turn {
        match wait {
            wait if serving.take == Take::Postponed => {
                if let Some(wait) = wait {
                    wait.stage = Stage::Postponed;
                }
                Turn::Begin(None)
            }
            wait if serving.take == Take::Seen => {
                wait.into_iter().for_each(|wait| wait.keeps_error = true);
                Turn::Begin(None)
            }
            // The fast path for most local calls, which avoids reading the clock.
            Some(wait) if wait.since.is_none() && self.is_idle() => {
                wait.stage = Stage::Taken(Duration::ZERO);
                Turn::Begin(wait.left(Instant::ZERO))
            }
            wait => {
                let turn = self.decide(now(), (request, wait), serving, atomic_counters);
                if turn == Turn::Skip {
                    atomic_counters.on_expired(serving.kind);
                }
                turn
            }
        }
    }

    /// Handles the end of a call. `abandoned_at` is when the caller stopped waiting, if it got no
    /// reply.
    pub(super) fn on_end(&mut self, request: ReplyTo, wait: &Wait, abandoned_at: Option<Instant>) {
        self.uncount(wait);
        let Some(now) = abandoned_at.filter(|_| wait.limit != Limit::Exempt) else { return };
        let is_queued = matches!(wait.stage, Stage::Queued | Stage::Counted | Stage::Postponed);
        // Remember the request, so that the server skips it when it dequeues it.
        if is_queued && self.abandoned.len() < MAX_ABANDONED {
            self.abandoned.insert(request);
        }
        let delay = match wait.stage {
            Stage::Taken(delay) => delay,
            Stage::Refused | Stage::Postponed => return,
            Stage::Queued | Stage::Counted => wait.age(now),
        };
        if let Some(missed) = self.withdrawals.on_caller_gone(now, wait, delay) {
            self.on_missed(now, missed);
        }
    }

    fn decide(
        &mut self,
        now: Instant,
        (request, wait): (&ReplyTo, Option<&mut Wait>),
        Serving { kind, begins_all, take }: Serving,
        atomic_counters: &AtomicCounters,
    ) -> Turn {
        // A server that begins every request never sheds, so it needs no overload state.
        if begins_all {
            self.overload = None;
            self.withdrawals = Withdrawals::default();
        }

        let is_exempt = take == Take::Exempt || begins_all;
        let is_abandoned = self.abandoned.remove(request);
        if is_abandoned && !is_exempt {
            return Turn::Skip;
        }

        // Without `wait`, the call is no longer open. If it was abandoned, its handler has no time
        // left.
        let Some(wait) = wait else { return Turn::Begin(is_abandoned.then_some(Duration::ZERO)) };
        self.uncount(wait);
        let delay = wait.age(now);
        let left = wait.left(now);
        wait.stage = Stage::Taken(delay);
        if is_exempt {
            return Turn::Begin(left);
        }

        // The request has expired in the queue.
        if let (Limit::Timeout(timeout), Some(Duration::ZERO)) = (wait.limit, left) {
            self.on_missed(now, MissedTimeout::expired(timeout));
            return Turn::Skip;
        }

        self.withdrawals.on_served(now, delay);
        let Some(overload) = self.overload(now) else { return Turn::Begin(left) };
        overload.kind = kind;
        if let Some(timeout) = overload.missed.timeout_of(wait, now)
            && overload.should_shed(now, delay, timeout)
        {
            overload.on_refused(now, atomic_counters);
            return Turn::Refuse;
        }
        overload.on_begin(now, delay);
        Turn::Begin(left)
    }

    fn overload(&mut self, now: Instant) -> Option<&mut Overload> {
        self.overload.take_if(|overload| overload.until <= now);
        self.overload.as_deref_mut()
    }

    fn on_missed(&mut self, now: Instant, missed: MissedTimeout) {
        self.overload(now);
        let overload = self.overload.get_or_insert_default();
        overload.missed.merge(missed);
        overload.extend_overload(now);
    }

    fn uncount(&mut self, wait: &Wait) {
        if let (Some(overload), Stage::Counted) = (&mut self.overload, wait.stage) {
            overload.queued = overload.queued.saturating_sub(1);
        }
    }
}

impl Overload {
    fn service_time(&self) -> Duration {
        self.service_time.unwrap_or_default()
    }

    /// Decides whether to refuse the request at the head of the queue.
    fn should_shed(&mut self, now: Instant, delay: Duration, timeout: Duration) -> bool {
        let service_time = self.service_time();
        // A request with a short queueing delay is never shed, however slow the server seems.
        // Otherwise the server would not notice that it has become faster.
        if delay > timeout / 8 && delay.saturating_add(service_time) > timeout - timeout / 4 {
            self.standing.on_too_long(now, timeout, service_time);
            return true;
        }
        let Some(target) = self.standing.target(service_time) else { return false };
        // Nothing is refused while a trimmed queue refills, so keep the overload from expiring.
        if delay > target / 2 {
            self.until = self.until.max(now + target.saturating_mul(2));
        }
        self.standing.should_trim(now, delay, timeout, service_time)
    }

    fn extend_overload(&mut self, now: Instant) {
        self.until = now + self.missed.timeout / 2 + self.service_time();
    }

    fn on_refused(&mut self, now: Instant, atomic_counters: &AtomicCounters) {
        atomic_counters.on_refused(self.kind);
        self.extend_overload(now);
    }

    /// Updates the service time when the server begins a request that was queued for `delay`.
    fn on_begin(&mut self, now: Instant, delay: Duration) {
        let Some(last) = self.last_start.replace(now) else { return };
        let interval = now.since(last);
        // If the request was not queued, the interval includes idle time and is only an upper bound
        // on the service time.
        if delay >= interval || interval < self.service_time() {
            self.service_time =
                Some(self.service_time.map_or(interval, |mean| mean - mean / 8 + interval / 8));
        }
    }
}
