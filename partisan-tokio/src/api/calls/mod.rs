//! Calls to processes and functions, from processes and from any other code.
//!
//! See [`partisan_proto::processes::call`] for the guarantees.

pub(crate) mod collection;
pub(crate) mod error;
pub(crate) mod request;

pub use collection::{RequestCollection, RequestKey};
pub use error::RequestError;
pub use request::RequestHandle;

pub(crate) use request::{answer_of, as_bytes, decoded};

use std::time::Duration;

use bytes::Bytes;
use partisan_proto::interface::{Lane, Server};
use partisan_proto::types::write_whole;
use partisan_proto::{ChannelId, NodeId, ProcessName, Target};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::api::Node;
use crate::api::sending::SendOptions;
use crate::driver::calls::{ClientSpan, ErrorOf};

/// How a call is made. By default the timeout is five seconds, as for `gen_server:call/2`, and the
/// request goes on the default channel without a key. A [`Duration`] can be used as options with
/// that timeout.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CallOptions {
    pub(crate) timeout: Option<Duration>,
    pub(crate) lane: Lane,
}

impl Default for CallOptions {
    fn default() -> Self {
        Self { timeout: Some(Duration::from_secs(5)), lane: Lane::default() }
    }
}

impl From<Duration> for CallOptions {
    fn from(timeout: Duration) -> Self {
        Self::default().timeout(timeout)
    }
}

impl CallOptions {
    /// Limits the wait for the answer. With zero, only an answer that is available at once counts. A call
    /// within a node may end up to a tenth of a second after a limit of a second or more.
    #[must_use]
    pub const fn timeout(mut self, timeout: Duration) -> Self {
        self.timeout = Some(timeout);
        self
    }

    /// Waits as long as the server and the connection to it exist (`infinity`).
    #[must_use]
    pub const fn no_timeout(mut self) -> Self {
        self.timeout = None;
        self
    }

    /// Sends the request and the answer on this channel.
    #[must_use]
    pub const fn channel(mut self, channel: ChannelId) -> Self {
        self.lane.channel = channel;
        self
    }

    /// Sends the request after all earlier messages to the same node with this key.
    #[must_use]
    pub const fn key(mut self, key: u64) -> Self {
        self.lane.key = Some(key);
        self
    }
}

/// What the span of a call says about a method of a typed interface, whose reply is an `R`.
pub(crate) struct Method<R> {
    pub(crate) name: &'static str,
    pub(crate) error: ErrorOf<R>,
}

/// The result of a call to several nodes.
#[derive(Debug)]
pub struct MultiReply<R> {
    /// The nodes that answered, with their answers, in the order in which they were called.
    pub replies: Vec<(NodeId, R)>,
    /// The nodes that did not answer, with the reasons, in the same order.
    pub bad_nodes: Vec<(NodeId, RequestError)>,
}

/// # Calls to processes
impl Node {
    /// Makes a call to a process on this node or another one, and waits for the answer
    /// (`gen_server:call/3`). This takes one round trip and has exactly one outcome. Request and
    /// answer are serialized with postcard.
    ///
    /// While the lane is full, the call waits for room, within the timeout. When the wait is
    /// canceled, the call is abandoned. A server does not begin a request that has timed out or was
    /// abandoned, unless it has no timeout.
    ///
    /// See [which way to call](Node#choose-a-way-to-call).
    ///
    /// # Errors
    /// [`RequestError`].
    pub async fn call<T: Serialize + ?Sized, R: DeserializeOwned>(
        &self,
        server: impl Into<Server>,
        request: &T,
        options: impl Into<CallOptions>,
    ) -> Result<R, RequestError> {
        let server = server.into();
        if let Some(span) = self.client_span(&server) {
            let call = async { self.send_request(server, request, options).await?.answer().await };
            return span.run(call, RequestError::class, None).await;
        }
        self.send_request(server, request, options).await?.answer().await
    }

    /// As [`Node::call`], with bytes that are not serialized.
    ///
    /// See [which way to call](Node#choose-a-way-to-call).
    ///
    /// # Errors
    /// [`RequestError`].
    pub async fn call_bytes(
        &self,
        server: impl Into<Server>,
        request: Bytes,
        options: impl Into<CallOptions>,
    ) -> Result<Bytes, RequestError> {
        let server = server.into();
        if let Some(span) = self.client_span(&server) {
            let call = self.call_untraced(server, request, options.into());
            return span.run(call, RequestError::class, None).await;
        }
        self.call_untraced(server, request, options.into()).await
    }

    /// As [`Node::call_bytes`], without a span of its own; for the library's calls.
    pub(crate) async fn call_untraced(
        &self,
        server: Server,
        request: Bytes,
        options: CallOptions,
    ) -> Result<Bytes, RequestError> {
        self.send_request_bytes(server, request, options).await?.answer().await
    }

    fn client_span(&self, server: &Server) -> Option<ClientSpan> {
        let names = || match server {
            Server::Function(_, name) | Server::Process(Target::Name(_, name)) => {
                (name.as_str(), None)
            }
            Server::Process(Target::Process(_)) => ("process", None),
        };
        self.driver.spans.of_client(names, None)
    }

    /// Sends a request. The answer can be awaited later (`gen_server:send_request/2`).
    ///
    /// See [which way to call](Node#choose-a-way-to-call).
    ///
    /// # Errors
    /// [`RequestError`] when the request could not be sent.
    pub async fn send_request<T: Serialize + ?Sized, R: DeserializeOwned>(
        &self,
        server: impl Into<Server>,
        request: &T,
        options: impl Into<CallOptions>,
    ) -> Result<RequestHandle<R>, RequestError> {
        RequestHandle::ask_typed((self, &self.driver.own), server, request, options).await
    }

    /// As [`Node::send_request`], with bytes that are not serialized.
    ///
    /// See [which way to call](Node#choose-a-way-to-call).
    ///
    /// # Errors
    /// [`RequestError`] when the request could not be sent.
    #[cfg_attr(not(api_check), doc(hidden))]
    pub async fn send_request_bytes(
        &self,
        server: impl Into<Server>,
        request: Bytes,
        options: impl Into<CallOptions>,
    ) -> Result<RequestHandle<Bytes>, RequestError> {
        let from = (self, &self.driver.own);
        RequestHandle::ask(from, server.into(), request, options.into(), as_bytes).await
    }

    /// Calls the processes with this name on several nodes at the same time, with one timeout for
    /// all (`gen_server:multi_call/4`).
    ///
    /// See [which way to call](Node#choose-a-way-to-call).
    #[doc(alias = "scatter gather")]
    #[cfg_attr(not(api_check), doc(hidden))]
    pub async fn multi_call<T: Serialize + ?Sized, R: DeserializeOwned>(
        &self,
        nodes: impl IntoIterator<Item = NodeId>,
        name: &ProcessName,
        request: &T,
        options: impl Into<CallOptions>,
    ) -> MultiReply<R> {
        let servers = nodes.into_iter().map(|node| Server::from((node, name.clone())));
        let mut replies = Vec::new();
        let mut bad_nodes = Vec::new();
        for (node, outcome) in self.ask_all(servers.collect(), request, options.into()).await {
            match outcome {
                Ok(reply) => replies.push((node, reply)),
                Err(error) => bad_nodes.push((node, error)),
            }
        }
        MultiReply { replies, bad_nodes }
    }

    /// Sends all requests, then waits for each answer. Returns the results in the order of
    /// `servers`.
    pub(crate) async fn ask_all<T: Serialize + ?Sized, R: DeserializeOwned>(
        &self,
        servers: Vec<Server>,
        request: &T,
        options: CallOptions,
    ) -> Vec<(NodeId, Result<R, RequestError>)> {
        let payload = write_whole(request);
        let mut pending = Vec::with_capacity(servers.len());
        for server in servers {
            let node = server.node();
            let from = (self, &self.driver.own);
            let handle = match &payload {
                Ok(payload) => {
                    RequestHandle::ask(from, server, payload.clone(), options, decoded).await
                }
                Err(error) => Err(RequestError::Encode(error.clone())),
            };
            pending.push((node, handle));
        }
        let mut outcomes = Vec::with_capacity(pending.len());
        for (node, handle) in pending {
            let outcome = match handle {
                Ok(handle) => handle.answer().await,
                Err(error) => Err(error),
            };
            outcomes.push((node, outcome));
        }
        outcomes
    }

    /// Sends a message without waiting for its effect (`gen_server:cast/2`). This waits only while
    /// the queue or the mailbox is full. Errors are logged.
    ///
    /// See [which way to send](Node#choose-a-way-to-send).
    #[cfg_attr(not(api_check), doc(hidden))]
    pub async fn cast<T: Serialize + ?Sized + Sync>(&self, target: impl Into<Target>, message: &T) {
        let target = target.into();
        if let Err(error) = self.send_to(target.clone(), message, &SendOptions::default()).await {
            self.driver.on_cast_lost(target.node(), &error);
        }
    }

    /// As [`Node::cast`], to the processes with this name on several nodes (`gen_server:abcast/3`).
    ///
    /// See [which way to send](Node#choose-a-way-to-send).
    #[cfg_attr(not(api_check), doc(hidden))]
    pub async fn abcast<T: Serialize + ?Sized + Sync>(
        &self,
        nodes: impl IntoIterator<Item = NodeId, IntoIter: Send>,
        name: &ProcessName,
        message: &T,
    ) {
        for node in nodes {
            self.cast((node, name.clone()), message).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_call_waits_five_seconds_unless_it_says_otherwise() {
        let seconds = Duration::from_secs;
        assert_eq!(CallOptions::default().timeout, Some(seconds(5)));
        assert_eq!(CallOptions::from(seconds(7)).timeout, Some(seconds(7)));
        assert_eq!(CallOptions::default().no_timeout().timeout, None);
    }
}
