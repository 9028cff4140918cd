//! The persistent state of an endpoint: the membership, and a voter's highest fencing token.
//!
//! A driver stores only one value, so the token is appended to the [`Snapshot`] as an entry for a
//! fake removed node, which the manager never sees. Releases that do not know about this entry can
//! still read the snapshot.

use alloc::vec::Vec;
use core::mem;

use bytes::Bytes;

use super::{Endpoint, Io};
use crate::config::ManagerConfig;
use crate::interface::{Event, Request, Servant, Snapshot};
use crate::node::built_in;
use crate::services::leases::FENCE_STORE;
use crate::types::{Failure, Incarnation, NodeId, ReplyTo, read_whole};
use crate::wire::Entry;

/// XORed with the local node's ID to get the ID of the fake entry, so that no node mistakes another
/// node's token for its own.
const FENCE_ENTRY_MASK: u64 = u64::from_be_bytes(*b"#fences#");

#[derive(Debug, Default)]
pub(super) struct Store {
    /// The manager's most recent snapshot.
    membership: Option<Bytes>,
    pub(super) fence: Option<u64>,
    /// The lease server's store calls whose [`Io::Store`] the driver has not taken yet.
    waiting: Vec<ReplyTo>,
    /// The store calls whose [`Io::Store`] the driver has taken. The next turn replies to them.
    in_progress: Vec<ReplyTo>,
}

impl Store {
    /// Removes the fencing token from the previous incarnation's snapshot.
    pub(super) fn open(stored: &mut Option<Snapshot>, manager: &ManagerConfig) -> Self {
        let mut fence = None;
        if let Some(Snapshot { name, entries, .. }) = stored {
            let token_entries =
                entries.extract_if(.., |entry| entry.node == fence_entry_id(name.id()));
            // Such an entry stores the token in place of a removed incarnation.
            fence = token_entries.map(|entry| entry.removed.0).max();
        }
        // If a custom manager stored nothing, the snapshot only carried the token, so discard it.
        let is_custom = matches!(manager, ManagerConfig::Custom);
        stored.take_if(|stored| fence.is_some() && is_custom && stored.entries.is_empty());
        Self { membership: stored.as_ref().map(Snapshot::encode), fence, ..Self::default() }
    }

    /// The driver has taken an [`Io::Store`], which it completes before its next turn.
    pub(super) fn on_taken(&mut self) {
        self.in_progress.append(&mut self.waiting);
    }

    pub(super) const fn has_confirmations(&self) -> bool {
        !self.in_progress.is_empty()
    }

    /// Takes the replies for the lease server. Called at the start of a turn.
    pub(super) fn confirmations(&mut self) -> impl Iterator<Item = Event> + use<> {
        mem::take(&mut self.in_progress)
            .into_iter()
            .map(|call| built_in::reply(call, Ok(Bytes::new())))
    }
}

impl Endpoint {
    pub(super) fn store_membership(&mut self, membership: Bytes) {
        self.store.membership = Some(membership);
        self.store();
    }

    /// Whether this is the lease server's request to persist its fencing token.
    pub(super) fn is_for_store(&self, request: &Request) -> bool {
        matches!(&request.servant, Servant::Function(name) if name.as_str() == FENCE_STORE)
            && request.reply_to.node == self.id()
    }

    pub(super) fn store_fence(&mut self, Request { reply_to, payload, .. }: Request) {
        let Ok(number) = read_whole::<u64>(&payload) else {
            return self.feedback.push_back(built_in::reply(reply_to, Err(Failure::NotUnderstood)));
        };
        self.store.fence = self.store.fence.max(Some(number.min(Incarnation::MAX.0)));
        self.store.waiting.push(reply_to);
        self.store();
    }

    /// Asks the driver to store the membership snapshot together with the fencing token.
    fn store(&mut self) {
        let name = self.node.spec().name();
        let incarnation = self.node.instance().incarnation;
        let empty = || Snapshot {
            name: name.clone(),
            incarnation,
            joined: incarnation,
            entries: Vec::new(),
        };

        // Append the fencing token, if there is one, to the snapshot as a fake removed node.
        let with_fence = self.store.fence.and_then(|fence| {
            let membership = self.store.membership.as_deref();
            let mut snapshot = membership.map_or_else(|| Ok(empty()), Snapshot::decode).ok()?;
            let node = fence_entry_id(name.id());
            let removed = Incarnation(fence);
            snapshot.entries.push(Entry { node, removed, presence: None });
            Some(snapshot.encode())
        });

        // Only the newest state matters.
        self.io.retain(|io| !matches!(io, Io::Store(_)));
        self.io.extend(with_fence.or_else(|| self.store.membership.clone()).map(Io::Store));
    }
}

const fn fence_entry_id(node: NodeId) -> NodeId {
    NodeId::from_u64(node.as_u64() ^ FENCE_ENTRY_MASK)
}
