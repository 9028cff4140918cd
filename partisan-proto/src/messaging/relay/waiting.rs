//! Copies of relayed messages for neighbors whose lanes are still being dialed.

use alloc::collections::VecDeque;
use alloc::vec::Vec;
use core::hash::{Hash, Hasher};

use super::InTransit;
use crate::types::{Duration, Instant, NodeId};

/// The maximum wait for a lane. A much later copy would escape duplicate detection.
pub(super) const MAX_WAIT: Duration = Duration::from_secs(10);
/// The maximum number of queued messages.
pub(super) const MAX_MESSAGES: usize = 256;
/// The maximum total payload size of the queued messages.
pub(super) const MAX_BYTES: usize = 1 << 20;

/// The messages that wait for lanes, oldest first.
#[derive(Debug, Default)]
pub(super) struct Waiting(VecDeque<Queued>);

/// One message, and the connected nodes that get it once their lanes open.
#[derive(Debug)]
pub(super) struct Queued {
    pub(super) transit: InTransit,
    /// The value of the header's `flooded` flag for these copies.
    pub(super) flooded: bool,
    /// Whether this node has not forwarded the message to any neighbor yet.
    pub(super) unsent: bool,
    pub(super) to: Vec<NodeId>,
    pub(super) since: Instant,
}

impl Queued {
    pub(super) fn new(now: Instant, transit: &InTransit, flooded: bool, to: Vec<NodeId>) -> Self {
        Self { transit: transit.clone(), flooded, unsent: true, to, since: now }
    }
}

impl Waiting {
    /// Queues a message. Returns `false` if the queue is full.
    pub(super) fn keep(&mut self, queued: Queued) -> bool {
        let messages = self.0.iter().chain([&queued]);
        let bytes: usize = messages.map(|queued| queued.transit.payload.len()).sum();
        let fits = self.0.len() < MAX_MESSAGES && bytes <= MAX_BYTES;
        if fits {
            self.0.push_back(queued);
        }
        fits
    }

    /// Calls `is_done` for each message queued for `node`, which returns `true` to stop waiting for
    /// that node. Returns the messages that were never sent and have no other node left to wait
    /// for.
    pub(super) fn review(
        &mut self,
        node: NodeId,
        mut is_done: impl FnMut(&mut Queued) -> bool,
    ) -> Vec<Queued> {
        for queued in &mut self.0 {
            let index = queued.to.iter().position(|to| *to == node);
            if let Some(index) = index
                && is_done(queued)
            {
                queued.to.swap_remove(index);
            }
        }
        self.end(|queued| queued.to.is_empty())
    }

    /// Removes the messages that have timed out. Returns those that were never sent.
    pub(super) fn expire(&mut self, now: Instant) -> Vec<Queued> {
        self.end(|queued| now.since(queued.since) > MAX_WAIT)
    }

    fn end(&mut self, is_done: impl Fn(&Queued) -> bool) -> Vec<Queued> {
        let (over, waiting): (VecDeque<_>, _) = self.0.drain(..).partition(is_done);
        self.0 = waiting;
        over.into_iter().filter(|queued| queued.unsent).collect()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

impl Hash for Waiting {
    fn hash<H: Hasher>(&self, state: &mut H) {
        for Queued { transit, flooded, unsent, to, since } in &self.0 {
            (transit.header.id, transit.header.ttl, transit.from).hash(state);
            (flooded, unsent, to, since).hash(state);
        }
    }
}
