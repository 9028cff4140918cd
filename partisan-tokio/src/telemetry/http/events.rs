//! A node's recent events as text, for the live page.

use std::collections::VecDeque;
use std::time::Duration;

use partisan_proto::internals::types::ordered::OrderedSet;
use partisan_proto::types::CloseReason;
use partisan_proto::{NodeId, Notification};
use tokio::time::Instant;

use crate::api::Node;
use crate::driver::events::{EventStream, NodeEvent};
use crate::types::sync::Mutex;

/// How many events are kept.
const MAX_EVENTS: usize = 100;
/// How long a disconnected peer is listed as recently lost.
const RECENT_LOSS_WINDOW: Duration = Duration::from_secs(300);

/// The recent events.
#[derive(Debug, Default)]
pub(super) struct Recent(Mutex<VecDeque<Entry>>);

#[derive(Debug)]
struct Entry {
    at: Instant,
    text: String,
    /// The peer whose session broke, or that stopped.
    lost: Option<NodeId>,
}

impl Recent {
    /// Records events until the node has stopped.
    pub(super) async fn record(&self, node: &Node, mut events: EventStream) {
        while let Some(event) = events.next().await {
            if let Some(text) = describe(node, &event) {
                let mut recent = self.0.lock();
                recent.truncate(MAX_EVENTS - 1);
                recent.push_front(Entry { at: Instant::now(), text, lost: lost_peer(&event) });
            }
        }
    }

    /// Every event and how long ago it was, the newest first.
    pub(super) fn list(&self) -> Vec<(Duration, String)> {
        self.0.lock().iter().map(|entry| (entry.at.elapsed(), entry.text.clone())).collect()
    }

    /// The sorted names of the peers that were lost recently.
    pub(super) fn lost(&self, node: &Node) -> Vec<String> {
        let recent = self.0.lock();
        let in_window = recent.iter().filter(|entry| entry.at.elapsed() < RECENT_LOSS_WINDOW);
        let names: OrderedSet<_> =
            in_window.filter_map(|entry| node.name_of(entry.lost?)).collect();
        names.iter().map(ToString::to_string).collect()
    }
}

fn lost_peer(event: &NodeEvent) -> Option<NodeId> {
    let NodeEvent::Notification(Notification::NodeDown { instance, reason, .. }) = event else {
        return None;
    };
    (*reason == CloseReason::Stopped || !reason.is_on_purpose()).then_some(instance.node)
}

/// Describes an event. Channel and neighbor events are skipped, because the page has tables for
/// them.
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
        // Skip the routine session churn of a partial view, which would crowd out all other events.
        NodeEvent::Notification(
            Notification::NodeUp { .. }
            | Notification::NodeDown { reason: CloseReason::NotWanted, .. },
        ) if node.config().manager.has_partial_view() => return None,
        NodeEvent::Notification(notification) if notification.is_repetition() => return None,
        NodeEvent::Notification(notification) => node.driver.describe(notification).to_string(),
        NodeEvent::Recovered(recovered) => format!(
            "the stored membership is unusable ({}); it is kept as {}: join again",
            recovered.error,
            recovered.kept_as.display()
        ),
        NodeEvent::PersistFailed { error } => format!("the membership cannot be stored: {error}"),
        NodeEvent::DiscoveryFailed { provider, error } => {
            format!("{provider} found no nodes: {error}")
        }
        NodeEvent::CertificateWarning { text }
        | NodeEvent::DiscoveryEnded { text }
        | NodeEvent::HttpHostRefused { text }
        | NodeEvent::AddressLost { text } => text.clone(),
        NodeEvent::TooManyHttpConnections { source } => {
            format!("this port has too many connections, the most from {source}")
        }
        NodeEvent::Missed(count) => format!("{count} events were not recorded"),
    })
}
