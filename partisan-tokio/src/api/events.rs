//! Callbacks for the events of a node.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use partisan_proto::{ChannelId, NodeId, Notification};

use crate::driver::Driver;
pub use crate::driver::events::{EventStream, NodeEvent};
use crate::io::CallbackTask;
use crate::types::panics::caught;

/// Keeps a callback registered until it is dropped.
#[derive(Debug)]
#[must_use = "the callback is removed when this is dropped"]
#[cfg_attr(not(api_check), doc(hidden))]
pub struct Subscription {
    _task: CallbackTask,
}

/// The change that a callback waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Edge {
    Up,
    Down,
}

/// The changes for which a callback is called. `node: None` means any node; `channel: None` means
/// the session itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Watched {
    pub(crate) edge: Edge,
    pub(crate) node: Option<NodeId>,
    pub(crate) channel: Option<ChannelId>,
}

impl Watched {
    /// Returns the node that `event` is about, if it is the watched change.
    fn matches(self, event: &NodeEvent) -> Option<NodeId> {
        let NodeEvent::Notification(notification) = event else {
            return None;
        };

        let (edge, node, channel) = match notification {
            Notification::NodeUp { instance, .. } => (Edge::Up, instance.node, None),
            Notification::NodeDown { instance, .. } => (Edge::Down, instance.node, None),
            Notification::ChannelUp { node, channel } => (Edge::Up, *node, Some(*channel)),
            Notification::ChannelDown { node, channel } => (Edge::Down, *node, Some(*channel)),
            _ => return None,
        };

        let fits = edge == self.edge
            && channel == self.channel
            && self.node.is_none_or(|wanted| wanted == node);
        fits.then_some(node)
    }
}

/// Calls `callback` with the node at each matching event. A panic of the callback is caught and
/// logged.
pub(crate) fn watch(
    driver: &Arc<Driver>,
    watched: Watched,
    mut callback: impl FnMut(NodeId) + Send + 'static,
) -> Subscription {
    let mut events = driver.subscribe();
    let task = Box::pin(async move {
        while let Some(event) = events.next().await {
            if let NodeEvent::Missed(count) = event {
                caught(|| tracing::warn!(count, "a callback was too slow and missed events"));
            }
            let Some(node) = watched.matches(&event) else {
                continue;
            };
            if catch_unwind(AssertUnwindSafe(|| callback(node))).is_err() {
                caught(|| tracing::error!(%node, "a callback panicked; it stays registered"));
            }
        }
    });
    Subscription { _task: driver.runtime.spawn_callback(task) }
}
