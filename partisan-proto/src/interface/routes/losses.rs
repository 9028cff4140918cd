//! The destinations that have lost a message while their node is awaited.
//!
//! Calls, monitors and links to them do not wait, because their success would seem to confirm that
//! message. The records last until nothing of the node is awaited.

use super::Routes;
use crate::types::NodeId;
use crate::types::shared_map::SharedMap;
use crate::wire::{Destination, ReceiverId};

/// How many losses are recorded for one node.
const MAX_LOSSES: usize = 1 << 16;

/// The parts of a connecting member's queue. Each has its own bound, so none displaces another.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum Quota {
    /// Casts to servers, and the messages of actors.
    Casts,
    /// The plain messages of tasks.
    Tasks,
    /// The plain messages of processes, behind their monitors and links.
    Processes,
}

impl Quota {
    pub(crate) const ALL: [Self; 3] = [Self::Casts, Self::Tasks, Self::Processes];
}

/// The losses at one node. Each change is published, so it must not copy all of them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct NodeLosses {
    all: SharedMap<(ReceiverId, Quota), ()>,
    len: usize,
}

impl Routes {
    /// Whether a message to this destination was dropped during the current wait for its node.
    #[must_use]
    pub fn has_loss(&self, node: NodeId, destination: &Destination) -> bool {
        Quota::ALL.into_iter().any(|quota| self.has_loss_in(node, destination, quota))
    }

    pub(crate) fn has_loss_in(
        &self,
        node: NodeId,
        destination: &Destination,
        quota: Quota,
    ) -> bool {
        self.losses
            .get(node)
            .is_some_and(|it| it.all.contains((ReceiverId::of(destination), quota)))
    }

    pub(crate) fn loss_count(&self, node: NodeId) -> usize {
        self.losses.get(node).map_or(0, |it| it.len)
    }

    /// Returns `false` if the node has too many records.
    pub(crate) fn add_loss(
        &mut self,
        node: NodeId,
        destination: &Destination,
        quota: Quota,
    ) -> bool {
        if self.has_loss_in(node, destination, quota) {
            return true;
        }
        if !self.losses.contains(node) {
            self.losses.insert(node, NodeLosses::default());
        }
        let Some(losses) = self.losses.get_mut(node).filter(|it| it.len < MAX_LOSSES) else {
            return false;
        };
        losses.all.insert((ReceiverId::of(destination), quota), ());
        losses.len += 1;
        self.version += 1;
        true
    }

    pub(crate) fn forget_losses_unless_awaited(&mut self, node: NodeId) {
        if self.losses.contains(node) && !self.awaited.keys().any(|(other, ..)| *other == node) {
            self.losses.remove(node);
            self.version += 1;
        }
    }
}
