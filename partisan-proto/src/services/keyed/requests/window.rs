//! Limits the calls that take a detour to a host that is still connected.
//!
//! A router cannot tell a stalled lane from one that its own calls have congested. Without a limit, those
//! calls would congest the relay's links too, and the keys on the relay would fail with them.

use crate::types::ordered::OrderedMap;

/// No further call is admitted while this many bytes are in flight.
const MAX_BYTES: usize = 32 << 10;
/// The size to expect of a reply, before any has arrived.
const INITIAL_REPLY_BYTES: usize = MAX_BYTES / 8;

/// The bytes in flight on such detours: the requests, and the replies that they will probably get.
#[derive(Debug)]
pub(super) struct Window {
    /// The size of each request, by the number of its entry.
    requests: OrderedMap<u64, usize>,
    request_bytes: usize,
    /// The size to expect of each reply. It rises at once, and falls gradually.
    reply_bytes: usize,
}

impl Window {
    pub(super) const fn new() -> Self {
        Self { requests: OrderedMap::new(), request_bytes: 0, reply_bytes: INITIAL_REPLY_BYTES }
    }

    /// Counts the call of an entry. Returns `false` if the window is full.
    pub(super) fn admit(&mut self, id: u64, bytes: usize) -> bool {
        let has_capacity = !self.is_full();
        if has_capacity {
            self.requests.insert(id, bytes);
            self.request_bytes += bytes;
        }
        has_capacity
    }

    pub(super) fn is_full(&self) -> bool {
        let replies = self.reply_bytes.saturating_mul(self.requests.len());
        self.request_bytes.saturating_add(replies) >= MAX_BYTES
    }

    /// Stops counting the call of an entry, if it was counted.
    pub(super) fn release(&mut self, id: u64) {
        self.request_bytes -= self.requests.remove(&id).unwrap_or(0);
    }

    /// Learns from a reply that has come by a detour.
    pub(super) fn on_reply(&mut self, bytes: usize) {
        self.reply_bytes = bytes.max(self.reply_bytes - self.reply_bytes / 8);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_requests_and_large_replies_both_fill_the_window() {
        // The bytes of a request and of a reply, and how many such calls fill the 32 KiB.
        for (request, reply, calls) in
            [(16, 16, 1_024), (12_000, 16, 3), (16, 12_000, 3), (1 << 20, 16, 1)]
        {
            let mut window = Window::new();
            (0..100).for_each(|_| window.on_reply(reply));
            assert_eq!((0..2_000).find(|id| !window.admit(*id, request)), Some(calls));

            window.release(0);
            assert!(window.admit(calls, request));
        }
    }
}
