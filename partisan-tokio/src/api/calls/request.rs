//! Handles to in-flight requests.

use std::borrow::Cow;
use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use partisan_proto::interface::{Call, Server};
use partisan_proto::types::{CallError, RequestId};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::{CallOptions, RequestError};
use crate::api::Node;
use crate::driver::calls::{Outcome, PendingCall};
use crate::driver::messaging::mailbox::MailboxQueue;
use crate::driver::processes::ProcessState;

/// An in-flight request. Dropping it cancels the request: a server that has not started on it skips
/// it, unless the request has no timeout. A late reply is never mistaken for the reply to another
/// request.
#[derive(Debug)]
#[must_use = "dropping it cancels the request"]
pub struct RequestHandle<R> {
    call: PendingCall<'static>,
    read: fn(Bytes) -> Result<R, RequestError>,
}

impl<R: DeserializeOwned> RequestHandle<R> {
    /// Like [`RequestHandle::send`], but serializes the request and the reply with postcard.
    pub(crate) async fn send_typed<T: Serialize + ?Sized>(
        from: (&Node, &Arc<ProcessState>),
        server: impl Into<Server>,
        request: &T,
        options: impl Into<CallOptions>,
    ) -> Result<Self, RequestError> {
        let server = server.into();
        let options = options.into();
        from.0.budget.spend().await;
        let payload = server.write_request(request).map_err(RequestError::Encode)?;
        Self::send(from, server, payload, options, decoded).await
    }
}

impl<R> RequestHandle<R> {
    /// Sends a request on behalf of a process.
    pub(crate) async fn send(
        (node, caller): (&Node, &Arc<ProcessState>),
        server: Server,
        payload: Bytes,
        options: CallOptions,
        read: fn(Bytes) -> Result<R, RequestError>,
    ) -> Result<Self, RequestError> {
        let mailbox = match &server {
            Server::Process(target) if target.node() == node.id => {
                node.driver.mailboxes.of_process(target)
            }
            _ => None,
        };
        let to = (|| server, mailbox.as_ref());
        Self::send_resolved((node, caller), to, payload, options, read).await
    }

    /// Like [`RequestHandle::send`], for a caller that has already looked up a local server's
    /// mailbox.
    pub(crate) async fn send_resolved(
        (node, caller): (&Node, &Arc<ProcessState>),
        (server, mailbox): (impl FnOnce() -> Server, Option<&Arc<MailboxQueue>>),
        payload: Bytes,
        options: CallOptions,
        read: fn(Bytes) -> Result<R, RequestError>,
    ) -> Result<Self, RequestError> {
        node.budget.spend().await;
        // Wait for queued operations, so that the call does not overtake them.
        if node.is_behind() {
            Box::pin(node.in_order()).await;
        }
        if caller.is_gone() {
            return Err(caller.gone().map_or(RequestError::Ended, RequestError::from));
        }

        let (timeout, lane) = (options.timeout, options.lane());
        let driver = Arc::clone(&node.driver);
        let owner = caller.id.serial;
        let call = match mailbox.and_then(|mailbox| Some((mailbox.owner?, mailbox))) {
            Some(server) => PendingCall::local(Cow::Owned(driver), owner, server, payload, timeout),
            None => {
                let request = RequestId { owner, number: caller.number() };
                let call = Call { request, server: server(), payload, timeout, lane };
                let is_cast = false;
                PendingCall::any(driver, &node.order, call, is_cast).await
            }
        };
        Ok(Self { call, read })
    }

    /// Waits for the reply.
    ///
    /// # Cancel safety
    /// Dropping the future cancels the request. To keep it, use [`RequestHandle::wait`].
    ///
    /// # Errors
    /// [`RequestError`].
    pub async fn answer(mut self) -> Result<R, RequestError> {
        self.outcome().await
    }

    /// Waits up to `timeout` for the reply. Returns `None` if it has not arrived, and the request
    /// stays in flight (`gen_server:wait_response/2`).
    ///
    /// # Cancel safety
    /// This method is cancel safe. If the future is dropped, the request stays in flight.
    pub async fn wait(&mut self, timeout: Duration) -> Option<Result<R, RequestError>> {
        tokio::time::timeout(timeout, self.outcome()).await.ok()
    }

    /// Waits up to `timeout` for the reply, and then cancels the request
    /// (`gen_server:receive_response/2`).
    ///
    /// # Errors
    /// [`RequestError`]; [`CallError::Timeout`] if the request was canceled.
    pub async fn receive(mut self, timeout: Duration) -> Result<R, RequestError> {
        self.wait(timeout).await.unwrap_or(Err(CallError::Timeout.into()))
    }

    /// Returns the reply if it has arrived, without waiting (`gen_server:check_response/2`).
    pub fn check(&mut self) -> Option<Result<R, RequestError>> {
        let Poll::Ready(outcome) = self.call.check() else { return None };
        Some(reply_of(outcome).and_then(self.read))
    }

    /// Waits for the outcome, which is returned only once. This method is cancel safe.
    pub(crate) async fn outcome(&mut self) -> Result<R, RequestError> {
        let outcome = poll_fn(|cx| self.call.poll(cx)).await;
        if outcome.is_none() {
            tokio::task::coop::consume_budget().await;
        }
        reply_of(outcome).and_then(self.read)
    }
}

/// Extracts the reply from a call's outcome. `outcome` is `None` if it was already returned.
#[inline]
pub(crate) fn reply_of(outcome: Option<Outcome>) -> Result<Bytes, RequestError> {
    Ok(outcome.ok_or(RequestError::Taken)???)
}

pub(crate) fn decoded<R: DeserializeOwned>(bytes: Bytes) -> Result<R, RequestError> {
    partisan_proto::types::read_whole(&bytes).map_err(RequestError::Decode)
}

pub(crate) const fn as_bytes(bytes: Bytes) -> Result<Bytes, RequestError> {
    Ok(bytes)
}
