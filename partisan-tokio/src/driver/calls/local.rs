//! Calls between processes of one node, and the caller's side of all calls that go past the event loop.

use std::cell::Cell;
use std::future::poll_fn;
use std::mem;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use bytes::Bytes;
use partisan_proto::ProcessId;
use partisan_proto::types::{CallError, Failure, ReplyTo, RequestId};
use tokio::time::Sleep;

use super::open::{OpenCall, Outcome};
use crate::api::Node;
use crate::driver::event_loop::EventLoop;
use crate::driver::messaging::mailbox::{CallRefused, MailboxQueue};
use crate::driver::processes::{Operation, ProcessState};

/// The numbers of calls that the core does not know begin here. Those of other calls, of monitors and of
/// timers begin at 1.
const FIRST: u64 = 1 << 63;

/// Whether this answers a call that the core does not know.
pub(crate) const fn is_direct(request: RequestId) -> bool {
    request.number >= FIRST
}

/// A number that no other call has that the core does not know. Each thread takes many at a time, so that
/// callers do not hinder each other.
#[inline]
fn next_number() -> u64 {
    const BLOCK: u64 = 1 << 16;
    static BLOCKS: AtomicU64 = AtomicU64::new(FIRST);
    thread_local! {
        static NEXT: Cell<u64> = const { Cell::new(0) };
    }
    let mut number = NEXT.get();
    if number.is_multiple_of(BLOCK) {
        number = BLOCKS.fetch_add(BLOCK, Ordering::Relaxed) + 1;
    }
    NEXT.set(number + 1);
    number
}

impl Node {
    /// Whether a message or a call that goes straight to a process could overtake something that the event
    /// loop has not performed yet.
    #[inline]
    pub(crate) fn is_behind(&self) -> bool {
        self.order.is_behind() || self.shared.operations.has_signals()
    }

    /// Waits until nothing can be overtaken.
    pub(crate) async fn in_order(&self) {
        if self.is_behind() {
            // This fails when the node has stopped; then there is no order to keep.
            let _ = self.shared.operations.ask(Operation::Barrier).await;
        }
    }

    /// The address for the answer to a new call of this process.
    #[inline]
    pub(crate) fn new_reply_to(&self, caller: &ProcessState) -> ReplyTo {
        let ProcessId { node, birth, serial: owner } = caller.id;
        // The number may travel, so in a simulation it must not depend on other runs.
        let is_simulated = self.shared.is_simulated;
        let number = if is_simulated { FIRST + caller.number() } else { next_number() };
        ReplyTo { node, birth, request: RequestId { owner, number } }
    }

    /// Sends a call to a process of this node. Returns the request if the process has ended or is the
    /// caller itself: then the core knows what the caller must be told. `waker` wakes the task that waits
    /// for the answer, if it is known.
    #[inline]
    pub(crate) fn call_here(
        &self,
        (caller, waker): (&ProcessState, Option<Waker>),
        server: &Arc<MailboxQueue>,
        request: Bytes,
        timeout: Option<Duration>,
    ) -> Result<OpenRequest, Bytes> {
        if server.owner == Some(caller.id.serial) || caller.is_gone() {
            return Err(request);
        }
        let call = Arc::new(OpenCall::local(self.new_reply_to(caller), timeout, waker));
        match server.push_call(&call, request) {
            Ok(()) => {}
            Err(CallRefused::Full) => call.answer(Err(Failure::Overloaded)),
            Err(CallRefused::Closed(request)) => return Err(request),
        }
        Ok(OpenRequest::new(call))
    }
}

impl EventLoop {
    /// How many calls of this node wait for answers, and how many requests it has not answered yet.
    pub(crate) fn calls(&self) -> (usize, usize) {
        let (made, served) = self.core.calls();
        let (local, _) = self.shared.mailboxes.calls();
        let (outgoing, incoming) = self.shared.operations.open_calls().len();
        (made + local + outgoing, served + local + incoming)
    }
}

/// The caller's side of an open call. Dropping it gives the call up.
#[derive(Debug)]
pub(crate) struct OpenRequest {
    call: Arc<OpenCall>,
    /// Set once [`OpenRequest::poll`] has to watch the time.
    timer: Option<Pin<Box<Sleep>>>,
    is_over: bool,
}

impl OpenRequest {
    pub(crate) const fn new(call: Arc<OpenCall>) -> Self {
        Self { call, timer: None, is_over: false }
    }

    /// Waits for the outcome of a call that was sent just now with the waker of this task.
    #[inline]
    pub(crate) fn answer(&mut self) -> impl Future<Output = Outcome> {
        // The first look at the call would only leave the waker there.
        let mut has_waker = !self.call.is_short();
        poll_fn(move |cx| if mem::take(&mut has_waker) { Poll::Pending } else { self.poll(cx) })
    }

    /// The outcome, which is returned once.
    #[inline]
    pub(crate) fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Outcome> {
        match self.call.poll(cx) {
            Ok(outcome) => {
                self.is_over = true;
                Poll::Ready(outcome)
            }
            Err(false) => Poll::Pending,
            Err(true) => self.poll_time_limit(cx),
        }
    }

    fn poll_time_limit(&mut self, cx: &mut Context<'_>) -> Poll<Outcome> {
        let Some(until) = self.call.until() else { return Poll::Pending };
        // A timer of tokio would wait up to a millisecond longer.
        if !self.call.is_late() {
            let sleep = || Box::pin(tokio::time::sleep_until(until));
            ready!(self.timer.get_or_insert_with(sleep).as_mut().poll(cx));
        }
        Poll::Ready(self.time_out())
    }

    /// The outcome, if there is one.
    pub(crate) fn check(&mut self) -> Option<Outcome> {
        match self.poll(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(outcome) => Some(outcome),
            Poll::Pending => self.call.is_late().then(|| self.time_out()),
        }
    }

    /// Lets the call go on and ignores its answer.
    pub(crate) fn forget(&mut self) {
        self.is_over = true;
    }

    fn time_out(&mut self) -> Outcome {
        self.is_over = true;
        self.call.time_out();
        Err(CallError::Timeout.into())
    }
}

impl Drop for OpenRequest {
    fn drop(&mut self) {
        if !self.is_over {
            self.call.give_up();
        }
    }
}
