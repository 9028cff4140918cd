//! Checks that nodes respect the backpressure of their connections.

use partisan_proto::internals::types::ordered::OrderedSet;
use partisan_proto::types::ConnectionId;
use partisan_proto::wire::Frame;
use partisan_proto::{Action, Config};

use super::{Checker, Violation, ViolationKind};
use crate::world::{Happened, Step, World};

/// The bytes that a cached broadcast counts in addition to its payload.
const MESSAGE_OVERHEAD: u64 = 256;

/// A node sends no application messages on a connection whose send queue is full.
#[derive(Debug, Default)]
pub(crate) struct SendQueues {
    /// The connections with a full send queue, by node.
    congested: OrderedSet<(usize, ConnectionId)>,
}

impl SendQueues {
    /// Returns a congested connection on which the node sends in this step, if any. Process signals
    /// are exempt, because they must never be dropped. So are the broadcasts that a node hands over
    /// as it closes the connection, because it cannot wait for the queue to drain, up to
    /// [`max_handover_bytes`].
    fn congested_send(&mut self, step: &Step<'_>, config: &Config) -> Option<ConnectionId> {
        match step.happened {
            Happened::Congested(connection) => _ = self.congested.insert((step.node, connection)),
            Happened::Drained(connection) | Happened::Closed(connection) => {
                self.congested.remove(&(step.node, connection));
            }
            _ => {}
        }
        if self.congested.is_empty() {
            return None;
        }
        let is_closed = |id: &ConnectionId| {
            let closes = |action: &Action| matches!(action, Action::Close { connection, flush: true, .. } if connection == id);
            step.actions.iter().any(closes)
        };
        let mut handed_over = 0;
        step.actions.iter().find_map(|action| match action {
            Action::Send { frame: Frame::Signal(_), .. } => None,
            Action::Send { connection, frame: Frame::Broadcast(message) }
                if is_closed(connection) && handed_over < max_handover_bytes(config) =>
            {
                handed_over += MESSAGE_OVERHEAD + message.payload.len() as u64;
                None
            }
            Action::Send { connection, frame } if frame.has_payload() => {
                self.congested.contains(&(step.node, *connection)).then_some(*connection)
            }
            _ => None,
        })
    }
}

impl Checker for SendQueues {
    fn on_step(&mut self, step: &Step<'_>, world: &World, found: &mut Vec<Violation>) {
        let config = &world.hosts()[step.node].env.config;
        if let Some(connection) = self.congested_send(step, config) {
            let text = format!("sends a message on {connection:?}, whose send queue is full");
            found.push(Violation::new(ViolationKind::Flooded, step.now, Some(step.node), text));
        }
    }

    fn on_crash(&mut self, _: &World, node: usize) {
        self.congested.retain(|(of, _)| *of != node);
    }
}

/// The most that a node hands over in one step: four backlogs of its own messages for its children,
/// and one each for other neighbors, forwarded messages and history. A backlog is a full cache, a
/// window of 1 MiB, and a last message of that size.
const fn max_handover_bytes(config: &Config) -> u64 {
    let cache = &config.broadcast.cache;
    7 * (cache.bytes as u64 + cache.messages as u64 * MESSAGE_OVERHEAD + (2 << 20))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use bytes::Bytes;
    use partisan_proto::types::{CloseReason, HandlerId, Instance, MessageId};
    use partisan_proto::wire::BroadcastMessage;
    use partisan_proto::{Incarnation, Instant, NodeId};

    use super::*;

    fn broadcast() -> Arc<BroadcastMessage> {
        let origin = Instance { node: NodeId::from_u64(1), incarnation: Incarnation(1) };
        Arc::new(BroadcastMessage {
            id: MessageId { origin, sequence: 1 },
            hops: 1,
            own: false,
            stored: false,
            handler: HandlerId::of(&"default".parse().unwrap()),
            key: Bytes::new(),
            payload: Bytes::from_static(&[0; 1 << 20]),
        })
    }

    #[test]
    fn only_a_closing_connection_may_get_a_bounded_handover_beyond_its_queue() {
        let connection = ConnectionId::dialled(0);
        let send = || Action::Send { connection, frame: Frame::Broadcast(broadcast()) };
        let close = || Action::Close { connection, reason: CloseReason::Left, flush: true };
        let congested_send = |actions: &[Action]| {
            let happened = Happened::Congested(connection);
            let now = Instant::ZERO;
            let step = Step { now, node: 0, happened, told: None, actions, wake_at: None };
            SendQueues::default().congested_send(&step, &Config::default())
        };
        assert_eq!(congested_send(&[send()]), Some(connection));
        let handover = |mib| Vec::from_iter((0..mib).map(|_| send()).chain([close()]));
        assert_eq!(congested_send(&handover(140)), None);
        assert_eq!(congested_send(&handover(141)), Some(connection));

        let frame = Frame::App { destination: Default::default(), payload: Bytes::new() };
        assert_eq!(
            congested_send(&[Action::Send { connection, frame }, close()]),
            Some(connection)
        );
    }
}
