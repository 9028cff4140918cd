//! A short-lived cache of the topic publications that this node has forwarded to another relay.
//!
//! A relay that shuts down drops the messages in flight to it, and publications are never
//! retransmitted end to end. So when a relay's session closes, the previous hop floods the
//! publications of the last two round trips again. The target drops any duplicates, at the latest in
//! the topic's forwarder. This helps only if the previous hop has another path to the target,
//! because earlier hops drop duplicates too.
//!
//! No timer frees expired entries: they stay until the next publication or until a session closes.

use alloc::collections::VecDeque;
use alloc::vec::Vec;

use bytes::Bytes;

use super::InTransit;
use crate::types::rtt::Rtt;
use crate::types::{Duration, Instant, NodeId};

/// How long a publication is cached on a low-latency network.
const RETENTION: Duration = Duration::from_millis(100);
/// Beyond either limit, the oldest publications are evicted early.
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
    transit: InTransit,
}

impl InFlight {
    /// Caches a publication that was sent to `hop`, so that it can be resent if `hop` disconnects.
    pub(super) fn keep(&mut self, now: Instant, rtt: Rtt, hop: NodeId, transit: &InTransit) {
        if transit.payload.len() > MAX_BYTES {
            return;
        }

        // A slice would keep the whole read buffer alive.
        let payload = Bytes::copy_from_slice(&transit.payload);
        self.bytes += payload.len();
        let transit = InTransit { payload, ..transit.clone() };
        self.entries.push_back(Entry { hop, expires_at: now + rtt.exchange(RETENTION), transit });

        while let Some(oldest) = self.entries.front()
            && (oldest.expires_at < now
                || self.entries.len() > MAX_MESSAGES
                || self.bytes > MAX_BYTES)
        {
            self.bytes -= oldest.transit.payload.len();
            self.entries.pop_front();
        }
    }

    /// Removes and returns the publications that may have been lost with a relay.
    pub(super) fn take(&mut self, now: Instant, hop: NodeId) -> Vec<InTransit> {
        let recent = self.entries.drain(..).filter(|entry| now <= entry.expires_at);
        let (lost, remaining): (VecDeque<_>, _) = recent.partition(|entry| entry.hop == hop);
        self.bytes = remaining.iter().map(|entry| entry.transit.payload.len()).sum();
        self.entries = remaining;
        lost.into_iter().map(|entry| entry.transit).collect()
    }
}
