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
        /// The error of the operating system.
        error: String,
    },
    /// A provider of [`discovery`](crate::discovery) found no nodes. The node keeps what it found
    /// before and asks again. The same failure is told once.
    DiscoveryFailed {
        /// The name of the provider, such as `dns:store.example:9000`.
        provider: String,
        /// What went wrong.
        error: String,
    },
    /// This subscriber was too slow and missed this many events. The current state is available
    /// from [`Node::members`](crate::Node::members) and similar methods.
    Missed(u64),
    /// The certificate of this node needs attention: it expires soon, has expired or is revoked, or its
    /// files cannot be read again.
    CertificateWarning {
        /// What is wrong, and what to do.
        text: String,
    },
    /// The HTTP port has too many connections, so the node closes idle ones. Told again only after a
    /// minute in which that did not happen.
    TooManyHttpConnections {
        /// The address with the most connections.
        source: std::net::IpAddr,
    },
}

/// The events of a node since the subscription. A slow subscriber misses the oldest events and is
/// told how many ([`NodeEvent::Missed`]). It never slows the node down.
#[derive(Debug)]
pub struct EventStream {
    events: Events<NodeEvent>,
    first: Option<NodeEvent>,
}

/// The receiver of a channel of events, which can be polled. After the last event it gives `None` again and
/// again, and still lets other tasks run.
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

    /// The next event, or `None` once the node has stopped. Cancel safe: no event is lost.
    pub async fn next(&mut self) -> Option<NodeEvent> {
        StreamExt::next(self).await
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
    /// `missed` makes the event that stands for those that a slow receiver has missed.
    pub(crate) fn new(receiver: Option<broadcast::Receiver<T>>, missed: fn(u64) -> T) -> Self {
        let events = stream::unfold(receiver, move |mut receiver| async move {
            let received = match &mut receiver {
                Some(receiver) => receiver.recv().await,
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
