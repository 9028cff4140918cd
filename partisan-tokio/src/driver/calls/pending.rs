//! A call made by a task, from sending the request to receiving the outcome.

use std::borrow::Cow;
use std::fmt;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use partisan_proto::driver::call::{CallDriver, Deadline};
use partisan_proto::interface::{Call, Lane, Request, Servant, Server};
use partisan_proto::internals::call::Calls;
use partisan_proto::types::{CallError, Failure, ReplyTo, RequestId, Serial, Target};
use tokio::sync::oneshot;
use tokio::sync::oneshot::error::TryRecvError;

use super::{CallAdapter, Caller};
use crate::driver::Driver;
use crate::driver::messaging::mailbox::MailboxQueue;
use crate::driver::processes::{Operation, Order, Stopped};

/// A local call with at least this timeout skips reading the clock. In exchange, it may time out
/// up to 100 ms late.
const MIN_COARSE_TIMEOUT: Duration = Duration::from_secs(1);

/// The reply or error of a call, or `Stopped` if the node stopped first.
pub(crate) type Outcome = Result<Result<Bytes, CallError>, Stopped>;

/// A call that a task has made. Dropping it abandons the call.
pub(crate) struct PendingCall<'a> {
    driver: Cow<'a, Arc<Driver>>,
    request: RequestId,
    /// `None` once the outcome is taken, or is not wanted.
    outcome: Option<oneshot::Receiver<Result<Bytes, CallError>>>,
    /// The timeout is zero, so polling checks it instead of waiting for the event loop's timer.
    has_zero_timeout: bool,
}

impl<'a> PendingCall<'a> {
    /// Makes a call to the local process that owns this mailbox.
    pub(crate) fn local(
        driver: Cow<'a, Arc<Driver>>,
        owner: Serial,
        (server, mailbox): (Serial, &Arc<MailboxQueue>),
        payload: Bytes,
        timeout: Option<Duration>,
    ) -> Self {
        let shard = driver.calls.of_server(server);
        let request = RequestId { owner, number: shard.number() };
        let deadline = timeout.map(|timeout| match timeout >= MIN_COARSE_TIMEOUT {
            true => Deadline::After(timeout),
            false => Deadline::At(driver.clock() + timeout),
        });
        let (caller, outcome) = oneshot::channel();

        let trace = driver.spans.current();
        let mut adapter = CallAdapter::new(&driver).on(shard).traced(trace);
        adapter.mailbox = Some(Cow::Borrowed(mailbox));
        let servant = Servant::Process(server);

        // Try a slot first, which bypasses the call table. `Err` returns the caller for the table.
        let opened = match shard.allows_slots() {
            true => shard.open_slot(request, |slot| {
                slot.open(request, server, &payload, deadline, trace, caller)
            }),
            false => Err(caller),
        };
        match opened {
            Ok(()) => {
                if let Some(deadline) = deadline {
                    adapter.on_deadline(deadline);
                }
                let reply_to = ReplyTo { node: driver.me, birth: driver.own.id.birth, request };
                if let Err(failure) = adapter.serve(Request { reply_to, servant, payload }) {
                    driver.reply_now(reply_to, Err(failure));
                }
            }
            Err(caller) => {
                Calls(adapter).call_local(request, servant, payload, deadline, caller.into())
            }
        }

        Self::new(driver, request, outcome, timeout)
    }

    /// Makes a call on behalf of the node, to a process whose mailbox the caller does not have.
    /// That process is usually remote.
    pub(crate) fn remote(
        driver: &'a Arc<Driver>,
        server: &Target,
        payload: Bytes,
        timeout: Option<Duration>,
        lane: Lane,
    ) -> Self {
        let request = RequestId { owner: driver.own.id.serial, number: driver.own.number() };
        let call = Call { request, server: server.clone().into(), payload, timeout, lane };
        let (caller, outcome) = oneshot::channel();
        Calls(CallAdapter::new(driver).traced(driver.spans.current()))
            .call(call, Caller::Task(caller));
        Self::new(Cow::Borrowed(driver), request, outcome, timeout)
    }

    /// Makes a call to any server. This waits only for a call to a local built-in function, which
    /// needs capacity in the event loop. A cast has an outcome only if it is rejected; otherwise
    /// dropping the returned value does not cancel it.
    pub(crate) async fn any(driver: Arc<Driver>, order: &Order, call: Call, is_cast: bool) -> Self {
        let request = call.request;
        let timeout = call.timeout;
        let cast_to = is_cast.then(|| call.server.clone());
        let (caller, outcome) = oneshot::channel();

        let adapter = || CallAdapter::new(&driver).traced(driver.spans.current());
        match &call.server {
            Server::Function(node, name) if *node == driver.me && name.is_reserved() => {
                let permit = Box::pin(driver.operations.room(call.payload.len())).await;
                let call = Operation::Call(Box::new(call), Caller::Task(caller));
                // If the node has stopped, this drops the sender, which reports `Stopped`.
                _ = permit.in_order(order.sender(), call);
            }
            server if is_cast => {
                let caller = Caller::Cast(Box::new((caller, server.clone())));
                Calls(adapter()).cast(call, caller);
            }
            _ => Calls(adapter()).call(call, Caller::Task(caller)),
        }

        // Detach an accepted cast, so that dropping `pending` does not cancel it.
        let address = ReplyTo { node: driver.me, birth: driver.own.id.birth, request };
        let is_detached = is_cast && !driver.table_of(&address).table().is_refused(&address);
        let mut pending = Self::new(Cow::Owned(driver), request, outcome, timeout);
        if let Some(mut receiver) = pending.outcome.take_if(|_| is_detached) {
            // An outcome that comes after this is counted by the thread that has it.
            receiver.close();
            match cast_to.zip(receiver.try_recv().ok()) {
                Some((_, Err(error))) if is_overload(&error) => {
                    let (sender, refusal) = oneshot::channel();
                    _ = sender.send(Err(error));
                    pending.outcome = Some(refusal);
                }
                Some((server, outcome)) => pending.driver.on_cast_outcome(&server, &outcome),
                None => {}
            }
        }
        pending
    }

    #[inline]
    fn new(
        driver: Cow<'a, Arc<Driver>>,
        request: RequestId,
        outcome: oneshot::Receiver<Result<Bytes, CallError>>,
        timeout: Option<Duration>,
    ) -> Self {
        let has_zero_timeout = timeout.is_some_and(|timeout| timeout.is_zero());
        Self { driver, request, outcome: Some(outcome), has_zero_timeout }
    }

    /// Polls for the outcome. Returns `None` if it was already taken.
    #[inline]
    pub(crate) fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Option<Outcome>> {
        if self.has_zero_timeout {
            self.calls().on_timer();
        }
        let Some(receiver) = &mut self.outcome else { return Poll::Ready(None) };
        let outcome = ready!(Pin::new(receiver).poll(cx));
        self.outcome = None;
        Poll::Ready(Some(outcome.map_err(|_| Stopped)))
    }

    /// Like [`PendingCall::poll`], but registers no waker.
    pub(crate) fn check(&mut self) -> Poll<Option<Outcome>> {
        self.calls().on_timer();
        let Some(receiver) = &mut self.outcome else { return Poll::Ready(None) };
        let outcome = match receiver.try_recv() {
            Err(TryRecvError::Empty) => return Poll::Pending,
            outcome => outcome.map_err(|_| Stopped),
        };
        self.outcome = None;
        Poll::Ready(Some(outcome))
    }

    fn calls(&self) -> Calls<CallAdapter<'_>> {
        Calls(CallAdapter::new(&self.driver).of(self.request))
    }
}

impl Drop for PendingCall<'_> {
    #[inline]
    fn drop(&mut self) {
        if self.outcome.is_some() {
            self.calls().abandon(self.request);
        }
    }
}

impl fmt::Debug for PendingCall<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PendingCall").field("request", &self.request).finish_non_exhaustive()
    }
}

const fn is_overload(error: &CallError) -> bool {
    matches!(error, CallError::TooManyCalls { .. } | CallError::Failed(Failure::Overloaded))
}
