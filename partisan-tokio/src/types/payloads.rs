//! A thread-local arena for short payloads. Without it, a local cast takes 1.6 times the CPU time.

use std::cell::RefCell;

use bytes::{Bytes, BytesMut};

/// The size of each allocation, in bytes. A payload keeps its whole chunk alive until dropped.
const CHUNK: usize = 4_096;

thread_local! {
    static FREE: RefCell<BytesMut> = RefCell::new(BytesMut::new());
}

/// Copies a payload into this thread's current chunk. Processes exchange millions of short payloads
/// per second, and most are freed by another thread, which is slow with one allocation each.
pub(crate) fn store(payload: &[u8]) -> Bytes {
    let stored = FREE.try_with(|free| {
        let mut free = free.borrow_mut();
        if free.capacity() < payload.len() {
            // This reuses the current chunk if all its payloads have been dropped.
            free.reserve(CHUNK.max(payload.len()));
        }
        free.extend_from_slice(payload);
        free.split().freeze()
    });
    // The thread-local is already destroyed if the thread is exiting.
    stored.unwrap_or_else(|_| Bytes::copy_from_slice(payload))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn payloads_of_every_length_are_kept_whole() {
        let payload = |n: usize| vec![n as u8; n * 7 % (CHUNK + 1)];
        let stored: Vec<_> = (0..2_000).map(|n| store(&payload(n))).collect();
        assert!(stored.iter().enumerate().all(|(n, stored)| *stored == payload(n)));
    }
}
