//! The publications that a node has just passed to another relay.
//!
//! A relay that shuts down drops what is still on its way to it, and nothing retransmits a
//! publication. So the previous hop sends those of the last two round trips around a relay whose
//! session ends. The target drops a copy if the first one has arrived. This needs another way forward,
//! because the earlier hops drop the copy too.
//!
//! No timer frees expired entries: they stay until the next publication or the end of a session.

use alloc::collections::VecDeque;
use alloc::vec::Vec;

use bytes::Bytes;

use super::Passing;
use crate::types::rtt::Rtt;
use crate::types::{Duration, Instant, NodeId};

/// How long a publication is kept on a fast network.
const RETENTION: Duration = Duration::from_millis(100);
/// Beyond either limit, the oldest publications are forgotten early.
const MAX_MESSAGES: usize = 1_024;
const MAX_BYTES: usize = 1 << 20;

#[derive(Debug, Default)]
pub(super) struct InFlight {
    /// The oldest first.
    entries: VecDeque<Entry>,
    bytes: usize,
}

#[derive(Debug)]
struct Entry {
    hop: NodeId,
    expires_at: Instant,
    passing: Passing,
}

impl InFlight {
    pub(super) fn keep(&mut self, now: Instant, rtt: Rtt, hop: NodeId, passing: &Passing) {
        if passing.payload.len() > MAX_BYTES {
            return;
        }
        // A slice would keep the whole read buffer alive.
        let payload = Bytes::copy_from_slice(&passing.payload);
        self.bytes += payload.len();
        let passing = Passing { payload, ..passing.clone() };
        self.entries.push_back(Entry { hop, expires_at: now + rtt.exchange(RETENTION), passing });
        while let Some(oldest) = self.entries.front()
            && (oldest.expires_at < now
                || self.entries.len() > MAX_MESSAGES
                || self.bytes > MAX_BYTES)
        {
            self.bytes -= oldest.passing.payload.len();
            self.entries.pop_front();
        }
    }

    /// Removes and returns the publications that may have been lost with a relay.
    pub(super) fn take(&mut self, now: Instant, hop: NodeId) -> Vec<Passing> {
        let recent = self.entries.drain(..).filter(|entry| now <= entry.expires_at);
        let (lost, kept): (VecDeque<_>, _) = recent.partition(|entry| entry.hop == hop);
        self.bytes = kept.iter().map(|entry| entry.passing.payload.len()).sum();
        self.entries = kept;
        lost.into_iter().map(|entry| entry.passing).collect()
    }
}
