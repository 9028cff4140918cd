//! Remembers this node's previous addresses after they have changed.
//!
//! If two nodes swap addresses across a restart, each one reaches only itself when it dials the
//! other. A node therefore persists its own addresses, and after a change looks for other members
//! at its previous ones. They are stored in the last entry of the snapshot, under the node's own
//! ID.

use alloc::sync::Arc;
use alloc::vec::Vec;

use crate::interface::{Me, Snapshot};
use crate::types::{Address, Incarnation, NodeSpec};
use crate::wire::{Entry, Presence};

/// The spec under which other members know this node, if its addresses have changed since.
#[derive(Clone, Debug, Default, Hash)]
pub(crate) struct PreviousAddresses(Option<Arc<NodeSpec>>);

impl PreviousAddresses {
    /// Removes the node's own entry from a snapshot, and keeps it if the addresses have changed.
    pub(crate) fn restore(me: &Me, snapshot: &mut Snapshot) -> Self {
        let is_own = |entry: &mut Entry| {
            let incarnation = entry.presence.as_ref().map(|presence| presence.incarnation);
            entry.node == me.instance.node && incarnation == Some(snapshot.incarnation)
        };
        let spec = snapshot.entries.pop_if(is_own).and_then(|entry| Some(entry.presence?.spec));
        let differs = |spec: &Arc<NodeSpec>| {
            !spec.addresses().is_empty() && spec.addresses() != me.spec.addresses()
        };
        Self(spec.filter(differs))
    }

    /// Appends the node's own entry, unless `entries` lists no other node that could know this one.
    pub(crate) fn store(&self, me: &Me, entries: &mut Vec<Entry>) {
        let node = me.instance.node;
        let incarnation = me.instance.incarnation;
        if entries.iter().any(|entry| entry.node != node && entry.presence.is_some()) {
            let spec = self.0.as_ref().unwrap_or(&me.spec).clone();
            let presence = Some(Presence { incarnation, joined: incarnation, spec });
            entries.push(Entry { node, removed: Incarnation::NONE, presence });
        }
    }

    /// The previous addresses, if they have changed and the node has not reached a member since.
    pub(crate) fn addresses(&self) -> Option<&[Address]> {
        self.0.as_ref().map(|spec| spec.addresses())
    }

    /// Clears the previous addresses. Returns whether that is a change that must be persisted.
    pub(crate) fn forget(&mut self) -> bool {
        self.0.take().is_some()
    }
}
