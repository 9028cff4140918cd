//! The call of a task, from the request to the outcome.

use std::borrow::Cow;
use std::fmt;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use partisan_proto::interface::{Call, Lane, Servant, Server};
use partisan_proto::processes::call::{Calls, Deadline};
use partisan_proto::types::{CallError, ReplyTo, RequestId};
use partisan_proto::{Serial, Target};
use tokio::sync::oneshot;
use tokio::sync::oneshot::error::TryRecvError;

use super::{Caller, Port};
use crate::driver::Driver;
use crate::driver::messaging::mailbox::MailboxQueue;
use crate::driver::processes::{Operation, Order, Stopped};

/// A call to a local process with a timeout this long saves the look at the clock, and may end a
/// tenth of a second late.
const LONG: Duration = Duration::from_secs(1);

/// What a call ends with.
pub(crate) type Outcome = Result<Result<Bytes, CallError>, Stopped>;

/// A call that a task has made. Dropping it abandons the call.
pub(crate) struct PendingCall<'a> {
    driver: Cow<'a, Arc<Driver>>,
    request: RequestId,
    /// `None` once the outcome is taken, or is not wanted.
    outcome: Option<oneshot::Receiver<Result<Bytes, CallError>>>,
    /// The timeout is zero, so the caller does not wait for the event loop's timer.
    is_instant: bool,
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
        let deadline = timeout.map(|timeout| match timeout >= LONG {
            true => Deadline::After(timeout),
            false => Deadline::At(driver.clock() + timeout),
        });
        let (caller, outcome) = oneshot::channel();
        let mut port = Port::new(&driver).on(shard).traced(driver.spans.current());
        port.mailbox = Some(Cow::Borrowed(mailbox));
        let servant = Servant::Process(server);
        let caller = Caller::Task(caller);
        Calls(port).call_local(request, servant, payload, deadline, caller);
        Self::new(driver, request, outcome, timeout)
    }

    /// Makes a call of the node itself to a process whose mailbox is unknown, usually on another node.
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
        Calls(Port::new(driver).traced(driver.spans.current())).call(call, Caller::Task(caller));
        Self::new(Cow::Borrowed(driver), request, outcome, timeout)
    }

    /// Makes a call to any server. Only a call to a built-in function of this node waits, for room in
    /// the event loop. A cast has an outcome only if it is refused. Otherwise it goes on without this value.
    pub(crate) async fn any(driver: Arc<Driver>, order: &Order, call: Call, is_cast: bool) -> Self {
        let request = call.request;
        let timeout = call.timeout;
        let (caller, outcome) = oneshot::channel();
        let port = || Port::new(&driver).traced(driver.spans.current());
        match &call.server {
            Server::Function(node, name) if *node == driver.me && name.is_reserved() => {
                let permit = Box::pin(driver.operations.room(call.payload.len())).await;
                let call = Operation::Call(Box::new(call), Caller::Task(caller));
                // This fails when the node has stopped. It drops the caller, which is the outcome.
                _ = permit.in_order(order.sender(), call);
            }
            _ if is_cast => Calls(port()).cast(call, Caller::Task(caller)),
            _ => Calls(port()).call(call, Caller::Task(caller)),
        }
        let address = ReplyTo { node: driver.me, birth: driver.own.id.birth, request };
        let goes_on = is_cast && !driver.table_of(&address).table.lock().is_refused(&address);
        let mut pending = Self::new(Cow::Owned(driver), request, outcome, timeout);
        pending.outcome.take_if(|_| goes_on);
        pending
    }

    #[inline]
    fn new(
        driver: Cow<'a, Arc<Driver>>,
        request: RequestId,
        outcome: oneshot::Receiver<Result<Bytes, CallError>>,
        timeout: Option<Duration>,
    ) -> Self {
        let is_instant = timeout.is_some_and(|timeout| timeout.is_zero());
        Self { driver, request, outcome: Some(outcome), is_instant }
    }

    /// The outcome. `None` if it was taken before.
    #[inline]
    pub(crate) fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Option<Outcome>> {
        if self.is_instant {
            self.calls().on_timer();
        }
        let Some(receiver) = &mut self.outcome else { return Poll::Ready(None) };
        let outcome = ready!(Pin::new(receiver).poll(cx));
        self.outcome = None;
        Poll::Ready(Some(outcome.map_err(|_| Stopped)))
    }

    /// As [`PendingCall::poll`], without a wake.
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

    fn calls(&self) -> Calls<Port<'_>> {
        Calls(Port::new(&self.driver).of(self.request))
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
