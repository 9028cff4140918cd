//! Checks that nodes respect the backpressure of their connections.

use partisan_proto::Action;
use partisan_proto::types::ConnectionId;
use partisan_proto::types::ordered::OrderedSet;
use partisan_proto::wire::Frame;

use super::{Checker, Violation, ViolationKind};
use crate::world::{Happened, Step, World};

/// A node sends no application messages on a connection whose send queue is full.
#[derive(Debug, Default)]
pub struct SendQueues {
    /// The connections with a full send queue, by node.
    congested: OrderedSet<(usize, ConnectionId)>,
}

impl SendQueues {
    /// Returns a congested connection on which the node sends in this step, if any. Process signals
    /// are exempt, because they must never be dropped. So are the broadcasts that a node hands over
    /// as it closes the connection, because it cannot wait for the queue to drain.
    fn congested_send(&mut self, step: &Step<'_>) -> Option<ConnectionId> {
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
        step.actions.iter().find_map(|action| match action {
            Action::Send { frame: Frame::Signal(_), .. } => None,
            Action::Send { connection, frame: Frame::Broadcast(_) } if is_closed(connection) => {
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
    fn on_step(&mut self, step: &Step<'_>, _: &World, found: &mut Vec<Violation>) {
        if let Some(connection) = self.congested_send(step) {
            let text = format!("sends a message on {connection:?}, whose send queue is full");
            found.push(Violation::new(ViolationKind::Flooded, step.now, Some(step.node), text));
        }
    }

    fn on_crash(&mut self, _: &World, node: usize) {
        self.congested.retain(|(of, _)| *of != node);
    }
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
            payload: Bytes::new(),
        })
    }

    #[test]
    fn only_a_closing_connection_may_get_broadcasts_beyond_its_queue() {
        let connection = ConnectionId::dialled(0);
        let send = || Action::Send { connection, frame: Frame::Broadcast(broadcast()) };
        let close = Action::Close { connection, reason: CloseReason::Left, flush: true };
        let congested_send = |actions: &[Action]| {
            let happened = Happened::Congested(connection);
            let now = Instant::ZERO;
            let step = Step { now, node: 0, happened, told: None, actions, wake_at: None };
            SendQueues::default().congested_send(&step)
        };
        assert_eq!(congested_send(&[send()]), Some(connection));
        assert_eq!(congested_send(&[send(), close]), None);
    }
}
