//! Requests in progress.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use partisan_proto::interface::Server;
use partisan_proto::types::{CallError, write_whole};
use partisan_proto::{ProcessAct, Signal};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::{CallOptions, RequestError};
use crate::api::Node;
use crate::driver::calls::local::OpenRequest;
use crate::driver::messaging::mailbox::MailboxQueue;
use crate::driver::processes::{Gone, ProcessState, Stopped};

/// A request in progress. Dropping it cancels the request, if it is not answered yet. A late answer
/// is never mistaken for the answer to another request.
#[derive(Debug)]
#[must_use = "dropping it cancels the request"]
pub struct RequestHandle<R> {
    phase: Phase,
    read: fn(Bytes) -> Result<R, RequestError>,
}

#[derive(Debug)]
enum Phase {
    /// The request went straight to its server, or to the server's node.
    Open(OpenRequest),
    Asked(Box<Asked>),
    Over,
}

/// A request that the event loop has. Dropping it gives the request up.
#[derive(Debug)]
struct Asked {
    node: Node,
    caller: Arc<ProcessState>,
    number: u64,
    answer: oneshot::Receiver<Signal>,
    /// Whether the caller still wants the answer and does not have it.
    open: bool,
}

impl Asked {
    /// Passes a request to the event loop, in order with what the sender does next.
    async fn new(
        (node, caller): (&Node, &Arc<ProcessState>),
        server: Server,
        payload: Bytes,
        CallOptions { timeout, lane }: CallOptions,
    ) -> Result<Box<Self>, RequestError> {
        let room = node.shared.operations.room(payload.len()).await;
        let number = caller.number();
        let answer = caller.expect_here(number)?;
        // A timeout beyond the range of the clock means no time limit.
        let timeout = timeout.filter(|timeout| Instant::now().checked_add(*timeout).is_some());
        let act = ProcessAct::Call { number, server, payload, timeout, lane };
        let sent = room.act(node.order.sender(), caller.id.serial, act);
        sent.map_err(|Stopped| RequestError::Stopped)?;
        let (node, caller) = (node.clone(), Arc::clone(caller));
        Ok(Box::new(Self { node, caller, number, answer, open: true }))
    }

    /// Converts the signal that ends the request into its outcome.
    fn outcome(&mut self, signal: Option<Signal>) -> Result<Bytes, RequestError> {
        self.open = false;
        match signal {
            Some(Signal::Answer { result, .. }) => result.map_err(RequestError::Call),
            _ => Err(self.caller.gone().unwrap_or(Gone::Stopped).into()),
        }
    }
}

impl Drop for Asked {
    fn drop(&mut self) {
        let Self { node, caller, number, open, .. } = self;
        if *open && caller.forget(*number) {
            node.shared.operations.end(caller.id.serial, ProcessAct::Abandon { number: *number });
        }
    }
}

impl<R: DeserializeOwned> RequestHandle<R> {
    /// As [`RequestHandle::ask`], with request and answer serialized with postcard.
    pub(crate) async fn ask_typed<T: Serialize + ?Sized>(
        from: (&Node, &Arc<ProcessState>),
        server: impl Into<Server>,
        request: &T,
        options: impl Into<CallOptions>,
    ) -> Result<Self, RequestError> {
        let (server, options) = (server.into(), options.into());
        let payload = write_whole(request).map_err(RequestError::Encode)?;
        Self::ask(from, server, payload, options, decoded).await
    }
}

impl<R> RequestHandle<R> {
    /// Sends a request on behalf of a process.
    pub(crate) async fn ask(
        (node, asker): (&Node, &Arc<ProcessState>),
        server: Server,
        payload: Bytes,
        CallOptions { timeout, lane }: CallOptions,
        read: fn(Bytes) -> Result<R, RequestError>,
    ) -> Result<Self, RequestError> {
        let mailbox = match &server {
            Server::Process(target) if target.node() == node.id => {
                node.shared.mailboxes.of_process(target)
            }
            _ => None,
        };
        let to = (|| server, mailbox.as_ref());
        Self::ask_known((node, asker), to, payload, CallOptions { timeout, lane }, read).await
    }

    /// As [`RequestHandle::ask`]. The mailbox is that of the server, if it runs on this node.
    pub(crate) async fn ask_known(
        (node, asker): (&Node, &Arc<ProcessState>),
        (server, mailbox): (impl FnOnce() -> Server, Option<&Arc<MailboxQueue>>),
        mut payload: Bytes,
        CallOptions { timeout, lane }: CallOptions,
        read: fn(Bytes) -> Result<R, RequestError>,
    ) -> Result<Self, RequestError> {
        if node.is_behind() {
            Box::pin(node.in_order()).await;
        }
        if let Some(mailbox) = mailbox {
            match node.call_here((asker, None), mailbox, payload, timeout) {
                Ok(request) => return Ok(Self { phase: Phase::Open(request), read }),
                Err(request) => payload = request,
            }
        }
        let server = server();
        let options = CallOptions { timeout, lane };
        if let Some(request) = node.call_there(asker, &server, &payload, options) {
            return Ok(Self { phase: Phase::Open(request), read });
        }
        // On the heap, so that local calls do not copy it with their futures.
        let asked = Box::pin(Asked::new((node, asker), server, payload, options)).await?;
        Ok(Self { phase: Phase::Asked(asked), read })
    }

    /// Waits for the answer.
    ///
    /// # Errors
    /// [`RequestError`].
    pub async fn answer(mut self) -> Result<R, RequestError> {
        self.outcome().await
    }

    /// Waits at most this long for the answer. `None` if it has not arrived; the request then goes
    /// on (`gen_server:wait_response/2`).
    pub async fn wait(&mut self, timeout: Duration) -> Option<Result<R, RequestError>> {
        tokio::time::timeout(timeout, self.outcome()).await.ok()
    }

    /// Waits at most this long for the answer, and cancels the request after that
    /// (`gen_server:receive_response/2`).
    ///
    /// # Errors
    /// [`RequestError`]; [`CallError::Timeout`] if the request was canceled.
    pub async fn receive(mut self, timeout: Duration) -> Result<R, RequestError> {
        self.wait(timeout).await.unwrap_or(Err(CallError::Timeout.into()))
    }

    /// The answer, if it has arrived (`gen_server:check_response/2`).
    pub fn check(&mut self) -> Option<Result<R, RequestError>> {
        let outcome = match &mut self.phase {
            Phase::Open(request) => request.check()?,
            Phase::Asked(asked) => match asked.answer.try_recv() {
                Err(oneshot::error::TryRecvError::Empty) => return None,
                signal => asked.outcome(signal.ok()),
            },
            Phase::Over => Err(RequestError::Taken),
        };
        self.phase = Phase::Over;
        Some(outcome.and_then(self.read))
    }

    /// Lets the request go on and ignores its answer.
    pub(crate) fn forget(mut self) {
        match &mut self.phase {
            Phase::Open(request) => request.forget(),
            Phase::Asked(asked) => asked.open = false,
            Phase::Over => {}
        }
    }

    /// The outcome, which is returned once. Cancel safe: nothing is lost.
    async fn outcome(&mut self) -> Result<R, RequestError> {
        poll_fn(|cx| self.poll_outcome(cx)).await
    }

    pub(crate) fn poll_outcome(&mut self, cx: &mut Context<'_>) -> Poll<Result<R, RequestError>> {
        let outcome = match &mut self.phase {
            Phase::Open(request) => ready!(request.poll(cx)),
            Phase::Asked(asked) => {
                let signal = ready!(Pin::new(&mut asked.answer).poll(cx));
                asked.outcome(signal.ok())
            }
            Phase::Over => Err(RequestError::Taken),
        };
        self.phase = Phase::Over;
        Poll::Ready(outcome.and_then(self.read))
    }
}

pub(crate) fn decoded<R: DeserializeOwned>(bytes: Bytes) -> Result<R, RequestError> {
    partisan_proto::types::read_whole(&bytes).map_err(RequestError::Decode)
}

pub(crate) const fn as_bytes(bytes: Bytes) -> Result<Bytes, RequestError> {
    Ok(bytes)
}
