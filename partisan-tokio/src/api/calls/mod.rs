//! Calls to processes and functions, from processes and from any other code.
//!
//! See [`partisan_proto::driver::call`] for the guarantees.

pub(crate) mod collection;
pub(crate) mod error;
pub(crate) mod request;

pub use collection::{RequestCollection, RequestKey};
pub use error::RequestError;
pub use request::RequestHandle;

pub(crate) use request::{as_bytes, decoded, reply_of};

use std::time::Duration;

use bytes::Bytes;
use partisan_proto::driver::host::Sender;
use partisan_proto::interface::{Lane, Server};
use partisan_proto::internals::host::on_unsendable_cast;
use partisan_proto::types::{LossCause, Serial, Target, write_checked};
use partisan_proto::{ChannelId, NodeId};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::api::Node;
use crate::api::sending::SendOptions;
use crate::driver::calls::{ClientSpan, ErrorOf};
use crate::types::boxed::Boxed;
use crate::types::error::SendError;

/// Options for a call. By default the timeout is five seconds, as for `gen_server:call/2`, and the
/// request uses the channel and the ordering key of the server's handle. Without a handle, it uses
/// the default channel and no key. A [`Duration`] converts to options with that timeout.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CallOptions {
    pub(crate) timeout: Option<Duration>,
    pub(crate) channel: Option<ChannelId>,
    pub(crate) key: Option<u64>,
}

impl Default for CallOptions {
    fn default() -> Self {
        Self { timeout: Some(Duration::from_secs(5)), channel: None, key: None }
    }
}

impl From<Duration> for CallOptions {
    fn from(timeout: Duration) -> Self {
        Self::default().timeout(timeout)
    }
}

impl CallOptions {
    /// Sets the timeout. With zero, the call succeeds only if the reply is available immediately.
    /// For local calls, a timeout of one second or more may fire up to 100 ms late.
    #[must_use]
    pub const fn timeout(mut self, timeout: Duration) -> Self {
        self.timeout = Some(timeout);
        self
    }

    /// Disables the timeout: waits as long as the server and its connection exist (`infinity`).
    #[must_use]
    pub const fn no_timeout(mut self) -> Self {
        self.timeout = None;
        self
    }

    /// Sends the request and the reply on this channel.
    #[must_use]
    pub const fn channel(mut self, channel: ChannelId) -> Self {
        self.channel = Some(channel);
        self
    }

    /// Sets the ordering key: the request follows all earlier messages to that node with this key.
    #[must_use]
    pub const fn key(mut self, key: u64) -> Self {
        self.key = Some(key);
        self
    }

    /// Lets concurrent calls to a process spread over all lanes of the channel, as function calls
    /// without an ordering key do. The call may then overtake earlier casts and calls. This
    /// replaces the ordering key, and a later [`key`](Self::key) replaces this.
    #[must_use]
    pub const fn unordered(mut self) -> Self {
        self.key = Lane::unordered(ChannelId::DEFAULT).key;
        self
    }

    /// Takes from `lane` what these options do not set.
    pub(crate) fn or_lane(self, lane: Lane) -> Self {
        Self { channel: self.channel.or(Some(lane.channel)), key: self.key.or(lane.key), ..self }
    }

    pub(crate) fn lane(self) -> Lane {
        Lane { channel: self.channel.unwrap_or(ChannelId::DEFAULT), key: self.key }
    }
}

/// Tracing information about a method of a typed interface, whose reply type is `R`.
pub(crate) struct Method<R> {
    pub(crate) name: &'static str,
    pub(crate) error: ErrorOf<R>,
}

/// The result of a call to several nodes.
#[derive(Debug)]
pub struct MultiReply<R> {
    /// The nodes that replied, with their replies, in the order in which they were called.
    pub replies: Vec<(NodeId, R)>,
    /// The nodes whose calls failed, with the errors, in the same order.
    pub bad_nodes: Vec<(NodeId, RequestError)>,
}

/// # Calls to processes
impl Node {
    /// Calls a local or remote process that is not a server, and waits for the reply. This takes
    /// one round trip and has exactly one outcome. Request and reply are serialized with postcard.
    ///
    /// A `GenServer` or any other behavior does not understand this request. For
    /// `gen_server:call/3`, use [`Node::server`] and [`ServerHandle::call`](crate::behaviour::ServerHandle::call).
    ///
    /// The call waits, up to the timeout, for a member that is about to connect, for a lane that is
    /// being dialed, and for capacity if the lane applies backpressure. A server skips a request
    /// that has timed out or was canceled before it started, unless the request has no timeout.
    ///
    /// See [which way to call](Node#choose-a-way-to-call).
    ///
    /// # Cancel safety
    /// Dropping the future cancels the call. A request that the server has begun still runs.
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

    /// Like [`Node::call`], with raw bytes as request and reply.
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

    /// Like [`Node::call_bytes`], but opens no tracing span. The library's own calls use this.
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

    /// Sends a request and returns a handle to await the reply later, for a process that is not a
    /// server.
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
        RequestHandle::send_typed((self, &self.driver.own), server, request, options).await
    }

    /// Like [`Node::send_request`], with raw bytes as request and reply.
    ///
    /// See [which way to call](Node#choose-a-way-to-call).
    ///
    /// # Errors
    /// [`RequestError`] when the request could not be sent.
    #[doc(hidden)]
    pub async fn send_request_bytes(
        &self,
        server: impl Into<Server>,
        request: Bytes,
        options: impl Into<CallOptions>,
    ) -> Result<RequestHandle<Bytes>, RequestError> {
        let from = (self, &self.driver.own);
        RequestHandle::send(from, server.into(), request, options.into(), as_bytes).await
    }

    /// Sends all requests, then waits for each reply. Returns the results in the order of
    /// `servers`.
    pub(crate) async fn call_all<T: Serialize + ?Sized, R: DeserializeOwned>(
        &self,
        servers: Vec<Server>,
        request: &T,
        options: CallOptions,
    ) -> Vec<(NodeId, Result<R, RequestError>)> {
        let payload = write_checked(request);
        let mut pending = Vec::with_capacity(servers.len());
        for server in servers {
            let node = server.node();
            let from = (self, &self.driver.own);
            let handle = match &payload {
                Ok(payload) => {
                    RequestHandle::send(from, server, payload.clone(), options, decoded).await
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

    /// Sends a plain message. A server receives it in `handle_info`; to reach `handle_cast`, use
    /// [`Node::server`]. This method waits only under backpressure from the send queue or the
    /// mailbox. Errors are logged.
    ///
    /// While a member is about to connect, these messages are queued
    /// [like casts](crate::behaviour::ServerHandle::cast).
    ///
    /// See [which way to send](Node#choose-a-way-to-send).
    #[doc(hidden)]
    pub async fn cast<T: Serialize + ?Sized + Sync>(&self, target: impl Into<Target>, message: &T) {
        let target = target.into();
        if let Err(error) =
            self.send_from(Sender::Task, target.clone(), message, &SendOptions::default()).await
        {
            self.on_cast_lost(&target, error).await;
        }
    }

    /// Records and logs a cast that was not sent. If it never could be, the monitors of its target have fired
    /// when this completes. It is boxed to keep the future of a cast small.
    #[cold]
    pub(crate) fn on_cast_lost(&self, target: &Target, error: SendError) -> Boxed<'_, ()> {
        let cause = match &error {
            SendError::Encode(_) => LossCause::Unsendable,
            SendError::Command(error) => LossCause::of_send(error),
            _ => LossCause::Unreachable,
        };
        self.driver.losses.record(cause, 1);
        self.driver.log_lost_cast(target.node(), &error);

        let act = (cause == LossCause::Unsendable).then(|| on_unsendable_cast(self.id, target));
        Boxed::new(async move {
            if let Some(act) = act {
                // This fails only if the node has stopped, which fires all monitors.
                _ = self.driver.operations.act(self.order.sender(), Serial::NODE, act).await;
                self.in_order().await;
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn call_timeout_defaults_to_five_seconds() {
        let seconds = Duration::from_secs;
        assert_eq!(CallOptions::default().timeout, Some(seconds(5)));
        assert_eq!(CallOptions::from(seconds(7)).timeout, Some(seconds(7)));
        assert_eq!(CallOptions::default().no_timeout().timeout, None);
    }
}
