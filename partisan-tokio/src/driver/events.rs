//! The events of a node, and the streams in which subscribers receive them.

use std::fmt;
use std::future::ready;
use std::pin::Pin;
use std::task::{Context, Poll};

use futures_util::stream::{self, BoxStream, Stream, StreamExt};
use partisan_proto::Notification;
use tokio::sync::broadcast;
use tokio::sync::broadcast::error::RecvError;
use tokio::task::coop::cooperative;

use crate::io::files::store::Recovered;
use crate::types::sync::Mutex;

/// An event of a running node, as [`Node::events`](crate::Node::events) reports it.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum NodeEvent {
    /// A notification of the protocol: members, peers and channels that come and go, joins,
    /// failures.
    Notification(Notification),
    /// The stored membership was unusable, and the node started without it.
    Recovered(Recovered),
    /// The membership could not be stored. The node tries again.
    PersistFailed {
        /// The error of the operating system, or another cause with its advice.
        error: String,
    },
    /// A [`discovery`](crate::discovery) provider failed. The node keeps the provider's previous
    /// results and retries. A repeated failure is reported only once.
    DiscoveryFailed {
        /// The name of the provider, such as `dns:store.example:9000`.
        provider: String,
        /// What went wrong.
        error: String,
    },
    /// This subscriber was too slow and missed this many events. The current state is available
    /// from [`Node::members`](crate::Node::members) and similar methods.
    Missed(u64),
    /// This node's certificate needs attention: it expires soon, has expired or is revoked, or its
    /// files cannot be reloaded.
    CertificateWarning {
        /// What is wrong, and what to do.
        text: String,
    },
    /// The HTTP port has too many connections, so the node is closing idle ones. This is reported
    /// again only after a minute in which the limit was not hit.
    TooManyHttpConnections {
        /// The address with the most connections.
        source: std::net::IpAddr,
    },
    /// Discovery has ended, because the node left its cluster or was removed.
    DiscoveryEnded {
        /// What has happened, and what to do.
        text: String,
    },
    /// The node derived an address to advertise, and its machine no longer has that address.
    AddressLost {
        /// Which address it is, and what to do.
        text: String,
    },
    /// The HTTP server has refused a request for an unknown host name. Only the first is reported.
    #[non_exhaustive]
    HttpHostRefused {
        /// The name, and the setting that allows it.
        text: String,
    },
}

/// A stream of a node's events, from the time of subscribing. It applies no backpressure: a slow
/// subscriber misses the oldest events and is notified of how many ([`NodeEvent::Missed`]).
#[derive(Debug)]
pub struct EventStream {
    events: Events<NodeEvent>,
    first: Option<NodeEvent>,
}

/// A pollable receiver for a broadcast channel of events. After the last event it keeps returning
/// `None`, and still yields cooperatively so that a busy loop cannot starve other tasks.
pub(crate) struct Events<T>(Mutex<BoxStream<'static, Option<T>>>);

impl EventStream {
    pub(crate) fn new(receiver: Option<broadcast::Receiver<NodeEvent>>) -> Self {
        Self { events: Events::new(receiver, NodeEvent::Missed), first: None }
    }

    pub(crate) fn starting_with(mut self, first: Option<NodeEvent>) -> Self {
        self.first = first;
        self
    }

    /// Returns this value, which is a [`Stream`] itself.
    pub fn into_stream(self) -> impl Stream<Item = NodeEvent> + Send {
        self
    }

    /// The next event, or `None` once the node has stopped.
    ///
    /// # Cancel safety
    /// This method is cancel safe. If the future is dropped, no event is lost.
    pub async fn recv(&mut self) -> Option<NodeEvent> {
        StreamExt::next(self).await
    }

    /// As [`EventStream::recv`].
    pub async fn next(&mut self) -> Option<NodeEvent> {
        self.recv().await
    }
}

impl Stream for EventStream {
    type Item = NodeEvent;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<NodeEvent>> {
        match self.first.take() {
            Some(first) => Poll::Ready(Some(first)),
            None => self.events.poll(cx),
        }
    }
}

impl<T: Clone + Send + 'static> Events<T> {
    /// `missed` builds the event that tells a slow receiver how many events it has missed.
    pub(crate) fn new(receiver: Option<broadcast::Receiver<T>>, missed: fn(u64) -> T) -> Self {
        let events = stream::unfold(receiver, move |mut receiver| async move {
            let received = match &mut receiver {
                Some(receiver) => receiver.recv().await,
                // Without a receiver the stream is closed. Spend coop budget, so that a loop
                // yields.
                None => cooperative(ready(Err(RecvError::Closed))).await,
            };
            let event = match received {
                Ok(event) => Some(event),
                Err(RecvError::Lagged(count)) => Some(missed(count)),
                Err(RecvError::Closed) => None,
            };
            Some((event, receiver))
        });
        Self(Mutex::new(events.boxed()))
    }

    pub(crate) fn poll(&self, cx: &mut Context<'_>) -> Poll<Option<T>> {
        // The lock only makes the type `Sync`.
        self.0.lock().poll_next_unpin(cx).map(Option::flatten)
    }
}

impl<T> fmt::Debug for Events<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Events").finish_non_exhaustive()
    }
}
