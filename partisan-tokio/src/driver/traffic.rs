//! Bytes and frames in and out, by channel.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use partisan_proto::internals::types::ordered::OrderedMap;
use partisan_proto::types::ConnectionId;
use partisan_proto::{ChannelId, NodeId};

use crate::driver::connections::Connection;
use crate::types::id_hasher::BuildIdHasher;
use crate::types::sync::Mutex;

/// The bytes and frames that one connection has sent, or received. Aligned to avoid false sharing,
/// because the connection's task updates them while senders use its queue.
#[derive(Debug, Default)]
#[repr(align(64))]
pub(crate) struct TrafficCounter {
    bytes: AtomicU64,
    frames: AtomicU64,
}

impl TrafficCounter {
    /// Only the task of the connection may call this. So a load and a store are enough, which cost
    /// less than an atomic addition.
    pub(crate) fn add(&self, bytes: usize, frames: usize) {
        let add = |counter: &AtomicU64, more: usize| {
            counter.store(counter.load(Ordering::Relaxed) + more as u64, Ordering::Relaxed);
        };
        add(&self.bytes, bytes);
        add(&self.frames, frames);
    }

    /// As [`Self::add`], for bytes that are not yet decoded into frames.
    pub(crate) fn add_bytes(&self, bytes: usize) {
        self.add(bytes, 0);
    }

    /// As [`Self::add`], for frames whose bytes are already counted.
    pub(crate) fn add_frames(&self, frames: usize) {
        self.add(0, frames);
    }
}

/// The traffic totals and the current state of all connections of one channel.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct ChannelTraffic {
    pub(crate) connections: usize,
    /// Bytes that are not written yet.
    pub(crate) queued: usize,
    pub(crate) sent_bytes: u64,
    pub(crate) sent_frames: u64,
    pub(crate) received_bytes: u64,
    pub(crate) received_frames: u64,
}

impl ChannelTraffic {
    fn add(&mut self, connection: &Connection) {
        let read = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        self.sent_bytes += read(&connection.sent.bytes);
        self.sent_frames += read(&connection.sent.frames);
        self.received_bytes += read(&connection.received.bytes);
        self.received_frames += read(&connection.received.frames);
    }
}

/// The traffic of all connections of a node. Connections that never got a channel, because their
/// handshake failed, do not count.
#[derive(Debug, Default)]
pub(crate) struct Traffic(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    open: HashMap<ConnectionId, Arc<Connection>, BuildIdHasher>,
    /// The totals of the connections that have closed.
    ended: OrderedMap<ChannelId, ChannelTraffic>,
}

impl Traffic {
    /// Tracks a connection until the returned guard is dropped. Its traffic stays in the totals.
    pub(crate) fn count(self: &Arc<Self>, connection: &Arc<Connection>) -> Counted {
        self.0.lock().open.insert(connection.id, Arc::clone(connection));
        Counted { traffic: Arc::clone(self), connection: connection.id }
    }

    /// The traffic of each channel, and the bytes queued for each peer.
    pub(crate) fn read(
        &self,
    ) -> (OrderedMap<ChannelId, ChannelTraffic>, OrderedMap<NodeId, usize>) {
        let state = self.0.lock();
        let mut channels = state.ended.clone();
        let mut queued = OrderedMap::new();
        for connection in state.open.values() {
            let Some(lane) = connection.lane() else { continue };
            let channel = channels.entry(lane.channel).or_default();
            let waiting = connection.queue.load();
            channel.add(connection);
            channel.connections += 1;
            channel.queued += waiting;
            *queued.entry(lane.peer).or_default() += waiting;
        }
        (channels, queued)
    }
}

/// Counts a connection as open until this guard is dropped.
#[derive(Debug)]
pub(crate) struct Counted {
    traffic: Arc<Traffic>,
    connection: ConnectionId,
}

impl Drop for Counted {
    fn drop(&mut self) {
        let mut state = self.traffic.0.lock();
        if let Some(connection) = state.open.remove(&self.connection)
            && let Some(lane) = connection.lane()
        {
            state.ended.entry(lane.channel).or_default().add(&connection);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::driver::DriverConfig;
    use crate::driver::connections::{LaneParams, PeerLane};

    #[test]
    fn a_closed_connection_stays_in_the_traffic_totals() {
        let traffic = Arc::<Traffic>::default();
        let config = DriverConfig::default();
        let connection = Arc::new(Connection::new(ConnectionId::accepted(1), &config, None));
        let counted = traffic.count(&connection);
        connection.sent.add(100, 2);
        assert!(traffic.read().0.is_empty(), "it has no channel yet");

        let lane = PeerLane::local(NodeId::from_u64(7), ChannelId::DEFAULT);
        connection.assign(lane, LaneParams { max_frame: 1024, compressed: false });
        connection.received.add(30, 1);
        let open = traffic.read().0[&ChannelId::DEFAULT];
        assert_eq!((open.connections, open.sent_bytes, open.received_frames), (1, 100, 1));

        drop(counted);
        let ended = traffic.read().0[&ChannelId::DEFAULT];
        assert_eq!(ended, ChannelTraffic { connections: 0, ..open });
    }
}
