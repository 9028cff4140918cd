//! The stored state of an endpoint: the membership, and the highest fencing number of a voter.
//!
//! A driver stores one value. So the number stands in the last entry of the [`Snapshot`], in the form of a
//! removed node, and the manager never sees it. A release that does not know the entry still reads the state.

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

/// Mixed with the identifier of the node, so that no node takes the number of another for its own.
const MARK: u64 = u64::from_be_bytes(*b"#fences#");

#[derive(Debug, Default)]
pub(super) struct Store {
    /// What the manager has stored last.
    membership: Option<Bytes>,
    pub(super) fence: Option<u64>,
    /// The calls of the lease server whose numbers wait for the driver, and those whose numbers it has taken.
    waiting: Vec<ReplyTo>,
    taken: Vec<ReplyTo>,
}

impl Store {
    /// Takes the fencing number out of the state of the last run.
    pub(super) fn open(stored: &mut Option<Snapshot>, manager: &ManagerConfig) -> Self {
        let mut fence = None;
        if let Some(Snapshot { name, entries, .. }) = stored {
            let numbers = entries.extract_if(.., |entry| entry.node == mark_of(name.id()));
            fence = numbers.map(|entry| entry.removed.0).max();
        }
        // Only the number was stored.
        let is_custom = matches!(manager, ManagerConfig::Custom);
        stored.take_if(|stored| fence.is_some() && is_custom && stored.entries.is_empty());
        Self { membership: stored.as_ref().map(Snapshot::encode), fence, ..Self::default() }
    }

    /// The driver has taken an [`Io::Store`]. It performs that before its next turn.
    pub(super) fn on_taken(&mut self) {
        self.taken.append(&mut self.waiting);
    }

    pub(super) const fn has_confirmations(&self) -> bool {
        !self.taken.is_empty()
    }

    /// The answers for the lease server, at the beginning of a turn.
    pub(super) fn confirmations(&mut self) -> impl Iterator<Item = Event> + use<> {
        mem::take(&mut self.taken).into_iter().map(|call| built_in::reply(call, Ok(Bytes::new())))
    }
}

impl Endpoint {
    pub(super) fn store_membership(&mut self, membership: Bytes) {
        self.store.membership = Some(membership);
        self.store();
    }

    /// Whether this is a request of the lease server to store its number.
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

    fn store(&mut self) {
        let name = self.node.spec().name();
        let incarnation = self.node.instance().incarnation;
        let empty = || Snapshot {
            name: name.clone(),
            incarnation,
            joined: incarnation,
            entries: Vec::new(),
        };
        let with_fence = self.store.fence.and_then(|fence| {
            let membership = self.store.membership.as_deref();
            let mut snapshot = membership.map_or_else(|| Ok(empty()), Snapshot::decode).ok()?;
            let node = mark_of(name.id());
            let removed = Incarnation(fence);
            snapshot.entries.push(Entry { node, removed, presence: None });
            Some(snapshot.encode())
        });
        // Only the newest state matters.
        self.io.retain(|io| !matches!(io, Io::Store(_)));
        self.io.extend(with_fence.or_else(|| self.store.membership.clone()).map(Io::Store));
    }
}

const fn mark_of(node: NodeId) -> NodeId {
    NodeId::from_u64(node.as_u64() ^ MARK)
}
