//! Requests that wait for room on their connection.

use alloc::vec::Vec;

use bytes::Bytes;

use crate::types::ordered::OrderedMap;
use crate::types::{ConnectionId, RequestId};
use crate::wire::{Frame, RequestHeader, ServerAt};

/// The requests that wait, in order for each connection. Each is also an open call, so
/// `calls.max_asked` bounds their number.
#[derive(Debug, Default)]
pub(super) struct WaitingRequests {
    queues: OrderedMap<ConnectionId, OrderedMap<u64, (RequestHeader, Bytes)>>,
    positions: OrderedMap<RequestId, u64>,
    last_position: u64,
}

impl WaitingRequests {
    pub(super) fn push(&mut self, by: ConnectionId, header: RequestHeader, payload: Bytes) {
        self.last_position += 1;
        self.positions.insert(header.request, self.last_position);
        self.queues.entry(by).or_default().insert(self.last_position, (header, payload));
    }

    /// The request that has waited longest for a connection, and its frame.
    pub(super) fn first(&self, by: ConnectionId) -> Option<(RequestId, Frame)> {
        let (header, payload) = self.queues.get(&by)?.values().next()?.clone();
        Some((header.request, Frame::Request { header: header.into(), payload }))
    }

    /// Removes a request. Returns whether it was waiting.
    pub(super) fn remove(&mut self, by: ConnectionId, request: RequestId) -> bool {
        let Some(position) = self.positions.remove(&request) else { return false };
        let queue = self.queues.entry(by).or_default();
        queue.remove(&position);
        if queue.is_empty() {
            self.queues.remove(&by);
        }
        true
    }

    pub(super) fn connections(&self) -> impl Iterator<Item = ConnectionId> {
        self.queues.keys().copied()
    }

    /// What waits, in order, for a fingerprint.
    pub(super) fn contents(&self) -> Vec<(RequestId, &ServerAt, &Bytes)> {
        let requests = self.queues.values().flat_map(|queue| queue.values());
        requests.map(|(header, payload)| (header.request, &header.to, payload)).collect()
    }
}
