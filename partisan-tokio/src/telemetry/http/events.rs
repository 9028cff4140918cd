//! The recent events of a node, in words.

use std::collections::VecDeque;
use std::time::Duration;

use partisan_proto::Notification;
use tokio::time::Instant;

use crate::node::Node;
use crate::node::events::{EventStream, NodeEvent};
use crate::types::sync::Mutex;

/// How many events are kept.
const MAX_EVENTS: usize = 100;

/// The recent events.
#[derive(Debug, Default)]
pub(super) struct Recent(Mutex<VecDeque<(Instant, String)>>);

impl Recent {
    /// Records events until the node has stopped.
    pub(super) async fn record(&self, node: &Node, mut events: EventStream) {
        while let Some(event) = events.next().await {
            if let Some(text) = describe(node, &event) {
                let mut recent = self.0.lock();
                recent.truncate(MAX_EVENTS - 1);
                recent.push_front((Instant::now(), text));
            }
        }
    }

    /// Every event and how long ago it was, the newest first.
    pub(super) fn list(&self) -> Vec<(Duration, String)> {
        self.0.lock().iter().map(|(at, text)| (at.elapsed(), text.clone())).collect()
    }
}

/// Describes an event. Channels, lanes and neighbors have tables of their own on the page.
fn describe(node: &Node, event: &NodeEvent) -> Option<String> {
    Some(match event {
        NodeEvent::Notification(
            Notification::ChannelUp { .. }
            | Notification::ChannelDown { .. }
            | Notification::FullyConnected { .. }
            | Notification::NeighborUp { .. }
            | Notification::NeighborDown { .. }
            | Notification::ExchangeEnded { .. },
        ) => return None,
        NodeEvent::Notification(notification) if notification.is_repetition() => return None,
        NodeEvent::Notification(notification) => node.shared.describe(notification).to_string(),
        NodeEvent::Recovered(recovered) => format!(
            "the stored membership is unusable ({}); it is kept as {}: join again",
            recovered.error,
            recovered.kept_as.display()
        ),
        NodeEvent::PersistFailed { error } => format!("the membership cannot be stored: {error}"),
        NodeEvent::DiscoveryFailed { provider, error } => {
            format!("{provider} found no nodes: {error}")
        }
        NodeEvent::CertificateWarning { text } => text.clone(),
        NodeEvent::TooManyHttpConnections { source } => {
            format!("this port has too many connections, the most from {source}")
        }
        NodeEvent::Missed(count) => format!("{count} events were not recorded"),
    })
}
