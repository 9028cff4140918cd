//! Checks that nodes respect the backpressure of their connections.

use partisan_proto::types::ordered::OrderedSet;
use partisan_proto::wire::Frame;
use partisan_proto::{Action, ConnectionId};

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
    /// are exempt, because they must never be dropped.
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
        step.actions.iter().find_map(|action| match action {
            Action::Send { frame: Frame::Signal(_), .. } => None,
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
