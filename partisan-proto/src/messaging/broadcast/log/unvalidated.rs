//! The messages that wait for their store's validation, before they are cached and forwarded.
//!
//! A message is forwarded only after the store's first response, because invalid messages must not
//! spread. To bound the delay for other nodes, it is forwarded anyway after `question_timeout`, when
//! more than `max_questions` messages or a quarter of a cache wait, and while the store is skipped.
//! A node that stops also forwards it if it may hold the last copy.

use alloc::sync::Arc;
use alloc::vec::Vec;

use crate::config::{BroadcastConfig, CacheConfig};
use crate::types::ordered::{OrderedMap, OrderedSet};
use crate::types::{Instance, Instant, MessageId, NodeId};
use crate::wire::BroadcastMessage;

/// The queue of messages that are not validated yet.
#[derive(Debug, Default)]
pub(crate) struct Unvalidated {
    /// By serial number, which is also the order of their deadlines.
    all: OrderedMap<u64, Unforwarded>,
    /// The identifiers of `all`, and the length of their frames.
    ids: OrderedSet<MessageId>,
    bytes: usize,
}

/// A message, with what is needed to forward it.
#[derive(Debug)]
pub(crate) struct Unforwarded {
    pub(crate) message: Arc<BroadcastMessage>,
    /// The neighbor that sent it.
    pub(crate) via: NodeId,
    /// Other neighbors that have it.
    pub(crate) holders: Vec<NodeId>,
    pub(crate) deadline: Instant,
}

impl Unvalidated {
    pub(crate) fn insert(&mut self, serial: u64, entry: Unforwarded) {
        self.ids.insert(entry.message.id);
        self.bytes += entry.message.frame_len();
        self.all.insert(serial, entry);
    }

    pub(crate) fn remove(&mut self, serial: u64) -> Option<Unforwarded> {
        let entry = self.all.remove(&serial)?;
        self.ids.remove(&entry.message.id);
        self.bytes -= entry.message.frame_len();
        Some(entry)
    }

    /// The serial number of the oldest message, if it cannot wait any longer.
    pub(crate) fn overdue(&self, now: Instant, config: &BroadcastConfig) -> Option<u64> {
        let (serial, oldest) = self.all.first_key_value()?;
        let count = self.all.len();
        let is_large = count > 1 && self.bytes > config.cache.bytes / 4;
        (oldest.deadline <= now || count > config.max_questions || is_large).then_some(*serial)
    }

    /// The serial numbers of the messages from some neighbors.
    pub(crate) fn sent_by(&self, is_selected: impl Fn(NodeId) -> bool) -> Vec<u64> {
        self.all.iter().filter(|(_, it)| is_selected(it.via)).map(|(serial, _)| *serial).collect()
    }

    pub(crate) fn next_due(&self) -> Option<Instant> {
        self.all.first_key_value().map(|(_, oldest)| oldest.deadline)
    }

    /// The lowest sequence number of an origin.
    pub(crate) fn first_of(&self, origin: Instance) -> Option<u64> {
        let first = self.ids.range(MessageId { origin, sequence: 0 }..).next()?;
        (first.origin == origin).then_some(first.sequence)
    }

    /// The weight that all messages will have in the cache.
    pub(crate) const fn weight(&self) -> u64 {
        self.bytes as u64 + self.all.len() as u64 * CacheConfig::MESSAGE_OVERHEAD
    }
}
