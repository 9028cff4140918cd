//! A call that goes straight from its caller to its server, and its answer straight back. The event loops
//! and the core know nothing of it.

use std::mem;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::task::{Context, Waker};
use std::time::Duration;

use bytes::Bytes;
use partisan_proto::ConnectionId;
use partisan_proto::types::{CallError, Failure, ReplyTo};
use tokio::time::Instant;

use super::list::OpenCalls;
use super::remote::CallRoute;
use crate::api::calls::RequestError;
use crate::driver::messaging::mailbox::SOON;
use crate::types::sync::Mutex;

/// The time limit of a call within a node may end up to 100 ms later than asked for if it is this long.
const LONG: Duration = Duration::from_secs(1);

pub(crate) type Outcome = Result<Bytes, RequestError>;

/// A call to a process. Its caller and its server share it if they run on the same node; otherwise each
/// node has one of its own.
#[derive(Debug)]
pub(crate) struct OpenCall {
    pub(crate) reply_to: ReplyTo,
    /// `None` for no time limit, and at the server's node.
    timeout: Option<Duration>,
    /// When the time limit ends. For a long one within a node this is set at the next look at all calls:
    /// reading the clock for each call would take a tenth of its time.
    until: OnceLock<Instant>,
    timed_out: AtomicBool,
    /// The way to the other node, if the call is between two.
    way: Option<CallRoute>,
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    answer: Answer,
    /// Where this call is listed, if it is.
    list: Option<Arc<OpenCalls>>,
    /// The caller must watch the time itself.
    is_due: bool,
}

#[derive(Debug)]
enum Answer {
    /// The call has no answer yet. Contains the task that waits for it.
    Awaited(Option<Waker>),
    Given(Outcome),
    /// The caller has the answer, or does not want it any more.
    Over,
}

impl OpenCall {
    /// A call within this node.
    #[inline]
    pub(crate) fn local(
        reply_to: ReplyTo,
        timeout: Option<Duration>,
        caller: Option<Waker>,
    ) -> Self {
        let mut until = OnceLock::new();
        if let Some(timeout) = timeout.filter(|timeout| *timeout < LONG) {
            until = OnceLock::from(Instant::now() + timeout);
        }
        let is_due = timeout.is_some_and(|timeout| timeout <= SOON);
        let state = State { answer: Answer::Awaited(caller), list: None, is_due };
        let (timed_out, state) = (AtomicBool::new(false), Mutex::new(state));
        Self { reply_to, timeout, until, timed_out, way: None, state }
    }

    /// A call of this node to another one.
    pub(crate) fn outgoing(reply_to: ReplyTo, timeout: Option<Duration>, way: CallRoute) -> Self {
        let call = Self::local(reply_to, timeout, None);
        if let Some(until) = timeout.and_then(|timeout| Instant::now().checked_add(timeout)) {
            call.until.get_or_init(|| until);
        }
        Self { way: Some(way), ..call }
    }

    /// A call of another node to this one.
    pub(crate) fn incoming(reply_to: ReplyTo, way: CallRoute) -> Self {
        Self { way: Some(way), ..Self::local(reply_to, None, None) }
    }

    pub(crate) const fn way(&self) -> Option<&CallRoute> {
        self.way.as_ref()
    }

    /// Whether another node made the call.
    pub(crate) fn is_incoming(&self) -> bool {
        self.way().is_some_and(|way| way.me() != self.reply_to.node)
    }

    /// Whether this node made the call to another one.
    pub(crate) fn is_outgoing(&self) -> bool {
        self.way.is_some() && !self.is_incoming()
    }

    /// Whether the call has no answer yet, and its caller wants one.
    pub(crate) fn is_open(&self) -> bool {
        matches!(self.state.lock().answer, Answer::Awaited(_))
    }

    /// Notes where the call is listed. Returns `false` if it has ended, or is listed already.
    pub(crate) fn list_in(&self, list: &Arc<OpenCalls>) -> bool {
        let mut state = self.state.lock();
        let fresh = matches!(state.answer, Answer::Awaited(_)) && state.list.is_none();
        if fresh {
            state.list = Some(Arc::clone(list));
        }
        fresh
    }

    pub(crate) const fn has_limit(&self) -> bool {
        self.timeout.is_some()
    }

    pub(crate) fn has_timed_out(&self) -> bool {
        self.timed_out.load(Ordering::Relaxed)
    }

    /// Gives the call its answer. Only the first one counts.
    #[inline]
    pub(crate) fn answer(&self, result: Result<Bytes, Failure>) {
        self.end(result.map_err(|failure| CallError::Failed(failure).into()));
    }

    /// Ends the call with this outcome, unless it has ended.
    #[inline]
    pub(crate) fn end(&self, outcome: Outcome) {
        self.end_by(None, outcome);
    }

    /// As [`OpenCall::end`], for an outcome that the other node knows if it came by this connection.
    pub(crate) fn end_by(&self, by: Option<ConnectionId>, outcome: Outcome) {
        let mut state = self.state.lock();
        let Answer::Awaited(caller) = &mut state.answer else { return };
        let caller = caller.take();
        let (kept, sent) = match self.is_incoming() {
            true => (Answer::Over, Some(outcome)),
            false => (Answer::Given(outcome), None),
        };
        state.answer = kept;
        let list = state.list.take();
        drop(state);
        if let Some(caller) = caller {
            caller.wake();
        }
        self.leave(list);
        match (self.way(), sent) {
            (Some(way), Some(outcome)) => way.answer(self.reply_to, outcome),
            (Some(way), None) if by != Some(way.connection()) => way.abandon(&self.reply_to),
            _ => {}
        }
    }

    /// The caller does not want the answer any more.
    pub(crate) fn give_up(&self) {
        if self.withdraw() && self.is_outgoing() {
            self.way().inspect(|way| way.abandon(&self.reply_to));
        }
    }

    /// Ends the call without telling anyone. Returns whether it was open.
    pub(crate) fn withdraw(&self) -> bool {
        let mut state = self.state.lock();
        let answer = mem::replace(&mut state.answer, Answer::Over);
        let list = state.list.take();
        drop(state);
        self.leave(list);
        matches!(answer, Answer::Awaited(_))
    }

    fn leave(&self, list: Option<Arc<OpenCalls>>) {
        if let Some(list) = list {
            list.remove(self);
        }
    }

    /// When the time limit ends, once that is known.
    pub(crate) fn until(&self) -> Option<Instant> {
        self.until.get().copied()
    }

    /// Whether the time limit has passed.
    pub(crate) fn is_late(&self) -> bool {
        self.until().is_some_and(|until| until <= Instant::now())
    }

    /// Whether the caller watches the time from the beginning.
    #[inline]
    pub(crate) fn is_short(&self) -> bool {
        self.timeout.is_some_and(|timeout| timeout <= SOON)
    }

    /// The caller ends the call because its time limit has passed.
    pub(crate) fn time_out(&self) {
        self.timed_out.store(true, Ordering::Relaxed);
        self.give_up();
    }

    /// Ends the call if its time limit has passed and its caller does not watch the time.
    pub(crate) fn expire(&self) {
        if self.is_late() {
            self.timed_out.store(true, Ordering::Relaxed);
            self.end(Err(CallError::Timeout.into()));
        }
    }

    /// Makes the caller watch the time itself if the time limit comes soon.
    pub(crate) fn remind(&self, now: Instant) {
        // A timeout beyond the range of the clock means no time limit.
        let Some(end) = self.timeout.and_then(|timeout| now.checked_add(timeout)) else { return };
        if *self.until.get_or_init(|| end) > now + SOON {
            return;
        }
        let mut state = self.state.lock();
        if let Answer::Awaited(caller) = &mut state.answer {
            let caller = caller.take();
            state.is_due = true;
            drop(state);
            if let Some(caller) = caller {
                caller.wake();
            }
        }
    }

    /// The outcome; while there is none, whether the caller must watch the time.
    #[inline]
    pub(crate) fn poll(&self, cx: &mut Context<'_>) -> Result<Outcome, bool> {
        let mut state = self.state.lock();
        match &mut state.answer {
            Answer::Awaited(caller) => {
                if !caller.as_ref().is_some_and(|caller| caller.will_wake(cx.waker())) {
                    *caller = Some(cx.waker().clone());
                }
                Err(state.is_due)
            }
            Answer::Given(outcome) => {
                let outcome = mem::replace(outcome, Err(RequestError::Taken));
                state.answer = Answer::Over;
                Ok(outcome)
            }
            Answer::Over => Ok(Err(RequestError::Taken)),
        }
    }
}
