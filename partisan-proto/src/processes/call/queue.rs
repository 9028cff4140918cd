//! Which of its requests one server begins.
//!
//! A server skips the requests whose callers have gone. That alone does not end an overload: the first
//! request of a long queue is always about to expire, so each answer comes too late. A server whose
//! callers have [missed](Missed) their timeout in its queue is therefore *overloaded*, and sheds load. It
//! refuses a request at once if the queue is too long for its timeout, and at its turn if too little time is
//! left. If that goes on, it also keeps the queue [short](Standing). The overload ends soon after the last
//! refusal.
//!
//! Only the time in the queue counts. So a server that begins each request at once and answers late, as for
//! a long poll, refuses nothing.

use alloc::boxed::Box;

use super::ServerKind;
use super::counters::Tally;
use super::missed::{Missed, Withdrawals};
use super::standing::Standing;
use super::wait::{Limit, Stage, Wait};
use crate::types::ordered::OrderedSet;
use crate::types::{Duration, Instant, ReplyTo};

/// The most queued requests of one server that are known to have no caller. It begins further ones.
/// This is four times the default limit of a mailbox.
const UNWANTED_MAX: usize = 1 << 18;

/// How a server treats its requests; for drivers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
#[cfg_attr(not(api_check), doc(hidden))]
pub struct Serving {
    /// The kind under which its requests are counted.
    pub kind: ServerKind,
    /// If true, it begins every request, as in Erlang.
    pub begins_all: bool,
    pub(super) take: Take,
}

/// Why a server takes a request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Take {
    #[default]
    First,
    /// It handles this one request in any case.
    Exempt,
    /// It puts a request back that it has taken, and takes it again later.
    Postponed,
}

/// What a server does with the request that it has taken from its queue; for drivers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(not(api_check), doc(hidden))]
pub enum Turn {
    /// Begin it. Contains how long the caller still waits, if that is known.
    Begin(Option<Duration>),
    /// Drop it without an answer.
    Skip,
    /// Answer it with [`Failure::Overloaded`](crate::types::Failure::Overloaded).
    Refuse,
}

/// What is known about the queue of one server. Usually that is nothing.
#[derive(Debug, Default)]
pub(super) struct ServerQueue {
    /// The queued requests whose callers have gone.
    unwanted: OrderedSet<ReplyTo>,
    withdrawals: Withdrawals,
    overload: Option<Box<Overload>>,
}

#[derive(Debug, Default)]
struct Overload {
    until: Instant,
    missed: Missed,
    standing: Standing,
    /// The requests at [`Stage::Counted`].
    queued: u32,
    /// The mean time from the begin of one request to that of the next, while requests wait.
    interval: Option<Duration>,
    last_begin: Option<Instant>,
    kind: ServerKind,
}

impl Serving {
    /// Creates the description of a server.
    #[must_use]
    pub const fn new(kind: ServerKind, begins_all: bool) -> Self {
        Self { kind, begins_all, take: Take::First }
    }
}

impl ServerQueue {
    #[inline]
    pub(super) const fn is_idle(&self) -> bool {
        self.overload.is_none() && self.unwanted.is_empty() && self.withdrawals.is_empty()
    }

    /// Whether a request that arrives may enter the queue. An empty queue takes each.
    pub(super) fn admits(&mut self, wait: &mut Wait, tally: &Tally) -> bool {
        let Some(now) = wait.since else { return true };
        let Some(overload) = self.overload(now) else { return true };
        // The server first finishes its present request, and then needs time for this one.
        let delay = overload.interval().saturating_mul(overload.queued.saturating_add(2));
        if let Some(timeout) = overload.missed.timeout_of(wait, now)
            && overload.queued > 0
            && !wait.may_be_system
            && delay > timeout - timeout / 3
        {
            overload.standing.on_too_long(now, timeout, overload.interval());
            overload.on_refused(now, tally);
            return false;
        }
        overload.queued = overload.queued.saturating_add(1);
        wait.stage = Stage::Counted;
        true
    }

    /// The server takes a request. `wait` is `None` if the call is not open.
    #[inline]
    pub(super) fn take(
        &mut self,
        (request, wait): (&ReplyTo, Option<&mut Wait>),
        serving: Serving,
        tally: &Tally,
        now: impl FnOnce() -> Instant,
    ) -> Turn {
        match wait {
            wait if serving.take == Take::Postponed => {
                wait.into_iter().for_each(|wait| wait.stage = Stage::Postponed);
                Turn::Begin(None)
            }
            // Most calls within a node come this way, which does not read the clock.
            Some(wait) if wait.since.is_none() && self.is_idle() => {
                wait.stage = Stage::Taken(Duration::ZERO);
                Turn::Begin(wait.left(Instant::ZERO))
            }
            wait => {
                let turn = self.judge(now(), (request, wait), serving, tally);
                if turn == Turn::Skip {
                    tally.on_expired(serving.kind);
                }
                turn
            }
        }
    }

    /// A call has ended. `gone` is the time, if it has ended without an answer.
    pub(super) fn on_end(&mut self, request: ReplyTo, wait: &Wait, gone: Option<Instant>) {
        self.uncount(wait);
        let Some(now) = gone.filter(|_| wait.limit != Limit::Exempt) else { return };
        let is_queued = matches!(wait.stage, Stage::Queued | Stage::Counted | Stage::Postponed);
        if is_queued && self.unwanted.len() < UNWANTED_MAX {
            self.unwanted.insert(request);
        }
        let delay = match wait.stage {
            Stage::Taken(delay) => delay,
            Stage::Refused | Stage::Postponed => return,
            Stage::Queued | Stage::Counted => wait.age(now),
        };
        if let Some(missed) = self.withdrawals.on_gone(now, wait, delay) {
            self.on_missed(now, missed);
        }
    }

    fn judge(
        &mut self,
        now: Instant,
        (request, wait): (&ReplyTo, Option<&mut Wait>),
        Serving { kind, begins_all, take }: Serving,
        tally: &Tally,
    ) -> Turn {
        if begins_all {
            self.overload = None;
            self.withdrawals = Withdrawals::default();
        }
        let is_exempt = take == Take::Exempt || begins_all;
        let has_gone = self.unwanted.remove(request);
        if has_gone && !is_exempt {
            return Turn::Skip;
        }
        let Some(wait) = wait else { return Turn::Begin(has_gone.then_some(Duration::ZERO)) };
        self.uncount(wait);
        let delay = wait.age(now);
        let left = wait.left(now);
        wait.stage = Stage::Taken(delay);
        if is_exempt {
            return Turn::Begin(left);
        }
        if let (Limit::Timeout(timeout), Some(Duration::ZERO)) = (wait.limit, left) {
            self.on_missed(now, Missed::expired(timeout));
            return Turn::Skip;
        }
        self.withdrawals.on_served(now, delay);
        let Some(overload) = self.overload(now) else { return Turn::Begin(left) };
        overload.kind = kind;
        if let Some(timeout) = overload.missed.timeout_of(wait, now)
            && overload.sheds(now, delay, timeout)
        {
            overload.on_refused(now, tally);
            return Turn::Refuse;
        }
        overload.on_begin(now, delay);
        Turn::Begin(left)
    }

    fn overload(&mut self, now: Instant) -> Option<&mut Overload> {
        self.overload.take_if(|overload| overload.until <= now);
        self.overload.as_deref_mut()
    }

    fn on_missed(&mut self, now: Instant, missed: Missed) {
        self.overload(now);
        let overload = self.overload.get_or_insert_default();
        overload.missed.merge(missed);
        overload.prolong(now);
    }

    fn uncount(&mut self, wait: &Wait) {
        if let (Some(overload), Stage::Counted) = (&mut self.overload, wait.stage) {
            overload.queued = overload.queued.saturating_sub(1);
        }
    }
}

impl Overload {
    fn interval(&self) -> Duration {
        self.interval.unwrap_or_default()
    }

    /// Decides whether to refuse the request at the head of the queue.
    fn sheds(&mut self, now: Instant, delay: Duration, timeout: Duration) -> bool {
        let interval = self.interval();
        // A request that has hardly waited is begun, however slow the server seems. So the server
        // notices when it has become faster.
        if delay > timeout / 8 && delay.saturating_add(interval) > timeout - timeout / 4 {
            self.standing.on_too_long(now, timeout, interval);
            return true;
        }
        let Some(target) = self.standing.target(interval) else { return false };
        // Nothing is refused while a trimmed queue fills again, but the overload is not over.
        if delay > target / 2 {
            self.until = self.until.max(now + target.saturating_mul(2));
        }
        self.standing.trims(now, delay, timeout, interval)
    }

    fn prolong(&mut self, now: Instant) {
        self.until = now + self.missed.timeout / 2 + self.interval();
    }

    fn on_refused(&mut self, now: Instant, tally: &Tally) {
        tally.on_refused(self.kind);
        self.prolong(now);
    }

    fn on_begin(&mut self, now: Instant, delay: Duration) {
        let Some(last) = self.last_begin.replace(now) else { return };
        let interval = now.since(last);
        // A request that has not waited tells only that the server is at least this fast.
        if delay >= interval || interval < self.interval() {
            self.interval = Some(self.interval.map_or(interval, |it| it - it / 8 + interval / 8));
        }
    }
}
