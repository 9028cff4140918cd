//! The addresses that this node had before it moved.
//!
//! When two nodes exchange their addresses, each of them dials only itself. So a node stores its own
//! addresses, and looks there for the other one after a move. They are stored as the last entry of
//! the snapshot, an entry of the node itself. Earlier releases skip it.

use alloc::sync::Arc;
use alloc::vec::Vec;

use crate::interface::{Me, Snapshot};
use crate::types::{Address, Incarnation, NodeSpec};
use crate::wire::{Entry, Presence};

/// The spec by which the members know this node, while it has other addresses than the present one.
#[derive(Clone, Debug, Default, Hash)]
pub(crate) struct Former(Option<Arc<NodeSpec>>);

impl Former {
    /// Takes the entry out of a snapshot.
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

    /// Appends the entry, if the other entries name a node that may know this one.
    pub(crate) fn store(&self, me: &Me, entries: &mut Vec<Entry>) {
        let node = me.instance.node;
        let incarnation = me.instance.incarnation;
        if entries.iter().any(|entry| entry.node != node && entry.presence.is_some()) {
            let spec = self.0.as_ref().unwrap_or(&me.spec).clone();
            let presence = Some(Presence { incarnation, joined: incarnation, spec });
            entries.push(Entry { node, removed: Incarnation::NONE, presence });
        }
    }

    /// The former addresses, if the node has moved and has met no member since.
    pub(crate) fn addresses(&self) -> Option<&[Address]> {
        self.0.as_ref().map(|spec| spec.addresses())
    }

    /// Forgets the former addresses. Returns whether that is a change to store.
    pub(crate) fn forget(&mut self) -> bool {
        self.0.take().is_some()
    }
}
