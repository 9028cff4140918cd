//! The destinations that have lost a message while their node is awaited.
//!
//! Calls, monitors and links to them do not wait, because their success would seem to confirm that
//! message. The records last until nothing of the node is awaited.

use super::Routes;
use crate::types::NodeId;
use crate::wire::{Destination, ReceiverId};

/// How many losses are recorded for one node.
const MAX_LOSSES: usize = 1_024;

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
        self.losses.get(node).is_some_and(|it| it.contains(&(ReceiverId::of(destination), quota)))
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
        let earlier = self.losses.get(node).map_or(&[][..], |it| it);
        if earlier.len() >= MAX_LOSSES {
            return false;
        }
        let all = earlier.iter().copied().chain([(ReceiverId::of(destination), quota)]).collect();
        self.losses.insert(node, all);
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
