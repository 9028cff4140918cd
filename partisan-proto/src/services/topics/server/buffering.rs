//! When copies enter and leave the [relay buffers](crate::services::topics::buffers).

use bytes::Bytes;

use super::TopicServer;
use crate::processes::ActorContext;
use crate::services::topics::audiences::Receiver;
use crate::services::topics::buffers::RelayBuffers;
use crate::services::topics::peer::Peer;
use crate::services::topics::{CopyWay, Draft, TopicName, WaitingCopy};
use crate::types::ordered::OrderedMap;
use crate::types::{Instant, ProcessId};

impl TopicServer {
    /// Takes over a copy that [`TopicServer::way_of`] has delayed or skipped, if it waits for the
    /// reply of a relayed node and there is room. Returns whether it has. `parts` are the copy.
    #[doc(hidden)]
    pub fn try_buffer(&mut self, now: Instant, copy: &WaitingCopy<'_>, parts: &[Bytes; 2]) -> bool {
        let length = parts.iter().map(Bytes::len).sum();
        let mut receivers = self.audiences.receivers(copy.topic).iter();
        let receiver = receivers
            .find(|it| it.process() == copy.forwarder)
            .filter(|it| can_buffer(&self.buffers, &self.peers, it.server, length));
        receiver.map(|to| self.buffers.push(now, to, copy.lane, parts.clone())).is_some()
    }

    /// Keeps a driver from sending those copies of a draft at once that could overtake others.
    #[cold]
    pub(super) fn delay_copies(&self, topic: &TopicName, draft: &mut Draft) {
        let receivers = self.audiences.receivers(topic).iter();
        let delayed = receivers.filter(|it| self.buffers.contains(it.server));
        draft.delayed = delayed.map(Receiver::process).collect();
        draft.delayed.sort_unstable();
    }

    /// Sends the copies for the nodes that have replied, and drops the old ones for silent nodes.
    pub(super) fn poll_buffers(&mut self, cx: &mut ActorContext<'_>) {
        let now = cx.now();
        let mut has_released = false;
        self.buffers.retain(now, |server, buffer| {
            let Some(Peer { progress, .. }) = self.peers.get_mut(&server) else { return false };
            if progress.has_replied() || self.discovery.is_connected(server.node) {
                has_released |= buffer.release(cx);
            } else if progress.way_by_silence(now, self.rtt, buffer.when_full())
                == CopyWay::PassedOver
            {
                buffer.drop_old(now);
            }
            true
        });
        if has_released {
            self.publish_all_queued(cx);
        }
    }

    /// Sends the copies for which publishers would still wait, and drops the others. A server that
    /// stops cannot wait for a reply, so a node that has just died costs one flood of its buffer.
    pub(super) fn flush_buffers(&mut self, cx: &mut ActorContext<'_>) {
        let now = cx.now();
        self.buffers.retain(now, |server, buffer| {
            if let Some(Peer { progress, .. }) = self.peers.get_mut(&server)
                && progress.way_by_silence(now, self.rtt, buffer.when_full()) != CopyWay::PassedOver
            {
                buffer.release(cx);
            }
            false
        });
    }
}

/// Whether a copy of this length can wait in the buffer of a server, if it cannot be sent.
pub(super) fn can_buffer(
    buffers: &RelayBuffers,
    peers: &OrderedMap<ProcessId, Peer>,
    server: ProcessId,
    length: usize,
) -> bool {
    let is_held = peers.get(&server).is_some_and(|peer| peer.progress.is_held());
    (is_held || buffers.has_copies(server)) && buffers.has_room(server, length)
}
