//! The events of a node, and the streams in which subscribers receive them.

use futures_util::stream::{self, Stream};
use partisan_proto::Notification;
use tokio::sync::broadcast;
use tokio::sync::broadcast::error::RecvError;

use crate::io::files::store::Recovered;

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
    receiver: Option<broadcast::Receiver<NodeEvent>>,
    first: Option<NodeEvent>,
}

impl EventStream {
    pub(crate) const fn new(receiver: Option<broadcast::Receiver<NodeEvent>>) -> Self {
        Self { receiver, first: None }
    }

    pub(crate) fn starting_with(mut self, first: Option<NodeEvent>) -> Self {
        self.first = first;
        self
    }

    /// The events as a [`Stream`]. It ends when [`EventStream::next`] returns `None`.
    pub fn into_stream(self) -> impl Stream<Item = NodeEvent> + Send {
        stream::unfold(self, async |mut events| {
            let event = events.next().await?;
            Some((event, events))
        })
    }

    /// The next event, or `None` once the node has stopped. Cancel safe: no event is lost.
    pub async fn next(&mut self) -> Option<NodeEvent> {
        if let Some(first) = self.first.take() {
            return Some(first);
        }
        match self.receiver.as_mut()?.recv().await {
            Ok(event) => Some(event),
            Err(RecvError::Lagged(count)) => Some(NodeEvent::Missed(count)),
            Err(RecvError::Closed) => None,
        }
    }
}
