//! Checks that an ordering key maps to one lane (invariant 10 in `ARCHITECTURE.md`).

use partisan_proto::internals::types::ordered::OrderedMap;
use partisan_proto::types::ConnectionId;
use partisan_proto::wire::Frame;
use partisan_proto::{Action, ChannelId};

use super::payloads::Stamp;
use super::{Checker, Violation, ViolationKind};
use crate::world::{Step, World};

/// Messages with the same ordering key stay on one connection for as long as it is open.
///
/// [`Order`](super::Order) detects a change of lane only if it causes reordering, which is rare.
/// This checks the messages of the [workload](crate::run::workload).
#[derive(Debug, Default)]
pub(crate) struct Keys {
    /// The connection of the last message, by sender, receiver, channel and key.
    last: OrderedMap<(usize, u32, ChannelId, u64), ConnectionId>,
}

impl Checker for Keys {
    fn on_step(&mut self, step: &Step<'_>, world: &World, found: &mut Vec<Violation>) {
        let is_lane = |connection| {
            let node = world.hosts()[step.node].node();
            let mut peers = node.iter().flat_map(|node| node.routes().peers());
            peers.any(|peer| peer.connections().any(|open| open == connection))
        };
        for action in step.actions {
            // A key may move to another connection only if its previous one is no longer a lane.
            if let Action::Send { connection, frame: Frame::App { payload, .. } } = action
                && let Some(stamp @ Stamp { to, channel, key: Some(key), .. }) =
                    Stamp::read(payload)
                && let Some(last) = self.last.insert((step.node, to, channel, key), *connection)
                && last != *connection
                && is_lane(last)
            {
                let text = format!("sends {stamp:?} on {connection:?}, though {last:?} is open");
                found.push(Violation::new(ViolationKind::Order, step.now, Some(step.node), text));
            }
        }
    }

    fn on_crash(&mut self, _: &World, node: usize) {
        self.last.retain(|(from, ..), _| *from != node);
    }
}
