//! Keeps a server from repeating a page for a requester that asks again on a timer.
//!
//! Servers before 0.1.11 repeat a request after 100 ms, even if its answer is still queued. So a request for the last
//! page that its sender got is ignored until a backoff has passed. Later servers send a [barrier](super::fetches)
//! first, and ask again only if the page is missing. A barrier therefore ends the backoff.

use bytes::Bytes;

use crate::services::groups::records::MAX_RECORDS;
use crate::types::ordered::OrderedMap;
use crate::types::{Duration, Instant, NodeId};

/// A smaller answer costs little more than its request, and is always repeated.
const MIN_PAGE_BYTES: usize = 4 << 10;
/// The backoff doubles with each repeat. It holds for the next pages too, until one arrives within this time.
const MIN_BACKOFF: Duration = Duration::from_secs(1);
const MAX_BACKOFF: Duration = Duration::from_secs(32);
/// How long a backoff is remembered after it has passed.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);

/// The last page of changes, or of values, that each requester got.
#[derive(Debug, Default)]
pub(super) struct SentPages(OrderedMap<NodeId, SentPage>);

#[derive(Clone, Copy, Debug)]
struct SentPage {
    /// The node that most of the page is about.
    owner: NodeId,
    /// The version of that node's data that the requester had.
    version: u64,
    sent_at: Instant,
    backoff: Duration,
    is_repeat: bool,
}

impl SentPages {
    /// Whether a request asks for a page that may still be queued. `version_of` gives the version that the request
    /// lists for a node, or `None` if it is not about that node.
    pub(super) fn may_be_queued(
        &self,
        now: Instant,
        requester: NodeId,
        version_of: impl FnOnce(NodeId) -> Option<u64>,
    ) -> bool {
        self.0.get(&requester).is_some_and(|page| {
            now < page.sent_at + page.backoff && version_of(page.owner) == Some(page.version)
        })
    }

    /// Records an answer with the data of a node after a version.
    pub(super) fn on_sent(
        &mut self,
        now: Instant,
        requester: NodeId,
        (owner, version): (NodeId, u64),
        answer: &Bytes,
    ) {
        let last = self.0.get(&requester);
        if answer.len() < MIN_PAGE_BYTES || (last.is_none() && self.0.len() >= MAX_RECORDS) {
            return;
        }

        let is_repeat = last.is_some_and(|last| (last.owner, last.version) == (owner, version));
        let backoff = match last {
            Some(last) if is_repeat => (2 * last.backoff).min(MAX_BACKOFF),
            // After a repeat, a quick request may stem from the first copy.
            Some(last) if last.is_repeat || now.since(last.sent_at) >= MIN_BACKOFF => last.backoff,
            _ => MIN_BACKOFF,
        };
        self.0.insert(requester, SentPage { owner, version, sent_at: now, backoff, is_repeat });
    }

    pub(super) fn forget(&mut self, requester: NodeId) {
        self.0.remove(&requester);
    }

    /// Forgets the requesters that have stopped asking.
    pub(super) fn expire(&mut self, now: Instant) {
        self.0.retain(|_, page| now < page.sent_at + page.backoff + IDLE_TIMEOUT);
    }
}
