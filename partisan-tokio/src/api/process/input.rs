//! What a process receives.

use std::any::type_name;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use partisan_proto::Signal;
use partisan_proto::internals::call::SharedCallers;
use partisan_proto::types::{Failure, ReadError, ReplyTo, TraceParent, read_whole, write_checked};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::api::Node;
use crate::api::calls::RequestError;
use crate::driver::Driver;
use crate::driver::messaging::mailbox::Message;
use crate::driver::processes::order::Sender;

/// What a process receives, in the order of arrival.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum Input {
    /// A message.
    Message(Message),
    /// A request. This process or another one replies to it, now or later.
    Request(Request),
    /// A signal from a monitor, a link, a node monitor or a timer that the process has set up.
    Signal(Signal),
}

impl Input {
    /// The payload of a message or a request.
    #[must_use]
    pub const fn payload(&self) -> Option<&Bytes> {
        match self {
            Self::Message(message) => Some(&message.payload),
            Self::Request(request) => Some(&request.payload),
            Self::Signal(_) => None,
        }
    }
}

/// A request whose caller is waiting for a reply.
///
/// Only the first reply reaches the caller. Dropping the request sends no reply, so the caller
/// waits until this process exits or the call times out. To delegate the reply, pass
/// [`Request::reply_to`] to another process, on any node, which then calls
/// [`Node::reply`](crate::Node::reply).
#[derive(Clone)]
pub struct Request {
    /// Where to send the reply.
    pub reply_to: ReplyTo,
    /// The content of the request.
    pub payload: Bytes,
    driver: Arc<Driver>,
    /// The process that received the request.
    receiver: Sender,
}

impl Request {
    /// `receiver` is the handle of the process that received the request.
    pub(crate) fn new(reply_to: ReplyTo, payload: Bytes, receiver: &Node) -> Self {
        let driver = Arc::clone(&receiver.driver);
        let receiver = receiver.order.sender().clone();
        Self { reply_to, payload, driver, receiver }
    }

    /// Decodes a request that [`Node::call`](crate::Node::call) sent.
    ///
    /// # Errors
    /// When the payload is not a valid `T` in the postcard format, or was written as another type.
    pub fn decode<T: DeserializeOwned>(&self) -> Result<T, ReadError> {
        read_whole(&self.payload).map_err(ReadError::from).inspect_err(|error| {
            self.driver.counters.refused_types.log(
                "a request does not decode",
                error,
                type_name::<T>(),
            );
        })
    }

    /// The time until the caller's timeout, or zero if it no longer waits. `None` for a call
    /// without a timeout.
    #[must_use]
    pub fn time_left(&self) -> Option<Duration> {
        self.driver.time_left(&self.reply_to)
    }

    /// The caller's trace context, available until the call completes. A plain process has no
    /// handlers, so it must create the span for a request itself: see [`Node::trace_calls`].
    #[must_use]
    pub fn trace(&self) -> Option<TraceParent> {
        self.driver.trace_of(&self.reply_to)
    }

    /// Sends the reply, serialized with postcard.
    ///
    /// # Errors
    /// [`RequestError::Encode`]; [`RequestError::Stopped`] when the node has stopped. It is not an
    /// error when the caller does not exist any more.
    pub async fn reply<R: Serialize + ?Sized>(self, answer: &R) -> Result<(), RequestError> {
        let payload = write_checked(answer).map_err(RequestError::Encode)?;
        self.reply_bytes(payload).await
    }

    /// Sends raw bytes as the reply.
    ///
    /// # Errors
    /// [`RequestError::Stopped`] when the node has stopped.
    pub async fn reply_bytes(self, answer: Bytes) -> Result<(), RequestError> {
        Ok(self.driver.reply(&self.receiver, self.reply_to, Ok(answer)).await?)
    }

    /// Replies with a failure.
    ///
    /// # Errors
    /// [`RequestError::Stopped`] when the node has stopped.
    pub async fn refuse(self, failure: Failure) -> Result<(), RequestError> {
        Ok(self.driver.reply(&self.receiver, self.reply_to, Err(failure)).await?)
    }
}

impl fmt::Debug for Request {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut request = f.debug_struct("Request");
        request.field("reply_to", &self.reply_to).field("payload", &self.payload);
        request.finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::CallOptions;
    use crate::process::SpawnOptions;
    use crate::testing::LocalCluster;

    /// Otherwise another thread could unblock the fast path once the signal is processed, and the
    /// process's next message would overtake the reply.
    #[tokio::test]
    async fn a_reply_queued_behind_a_signal_blocks_later_messages_of_the_process() {
        let cluster = LocalCluster::builder(1).start().await.unwrap();
        let node = cluster.node(0);
        let mut server = node.attach(SpawnOptions::default()).await.unwrap();
        let asked = node.send_request::<_, ()>(server.id(), &(), CallOptions::default());
        let asked = asked.await.unwrap();
        let Some(Input::Request(request)) = server.receive().await else { panic!("no request") };

        // The monitor is the signal that the reply must follow.
        server.monitor(server.id()).await;
        assert!(!server.node().order.is_behind());

        request.reply(&()).await.unwrap();
        assert!(server.node().order.is_behind());
        asked.answer().await.unwrap();
    }
}
