//! When copies enter and leave the [relay buffers](crate::services::topics::buffers).

use alloc::vec::Vec;

use bytes::Bytes;

use super::TopicServer;
use crate::processes::ActorContext;
use crate::processes::host::Notice;
use crate::services::topics::audiences::Receiver;
use crate::services::topics::peer::Peer;
use crate::services::topics::{CopyWay, TopicName, WaitingCopy, WhenFull};
use crate::types::{Instant, ProcessId};

impl TopicServer {
    /// Takes over a copy that [`TopicServer::way_of`] has delayed or skipped, if it waits for the
    /// late reply of a relayed node and there is room. Returns whether it has. `parts` are the copy.
    #[doc(hidden)]
    pub fn try_buffer(&mut self, now: Instant, copy: &WaitingCopy<'_>, parts: &[Bytes; 2]) -> bool {
        let length = parts.iter().map(Bytes::len).sum();
        let mut receivers = self.audiences.receivers(copy.topic).iter();
        let receiver = receivers
            .find(|it| it.process() == copy.forwarder)
            .filter(|it| self.can_buffer(now, it, length));
        receiver
            .map(|to| self.buffers.push(now, copy.topic, to, copy.lane, parts.clone()))
            .is_some()
    }

    /// The forwarders whose copies a driver must not send at once, because they could overtake others. They
    /// are sorted.
    #[inline]
    pub(super) fn delayed_copies(&self, topic: &TopicName) -> Vec<ProcessId> {
        if self.buffers.is_empty() { Vec::new() } else { self.buffered_forwarders(topic) }
    }

    #[cold]
    fn buffered_forwarders(&self, topic: &TopicName) -> Vec<ProcessId> {
        let receivers = self.audiences.receivers(topic).iter();
        let buffered = receivers.filter(|it| self.buffers.contains(it.server));
        let mut forwarders = Vec::from_iter(buffered.map(Receiver::process));
        forwarders.sort_unstable();
        forwarders
    }

    /// Whether a copy of this length can wait in a buffer, if it cannot be sent.
    pub(super) fn can_buffer(&self, now: Instant, to: &Receiver, length: usize) -> bool {
        let peer = self.peers.get(&to.server);
        let is_late = peer.is_some_and(|peer| peer.progress.is_reply_late(now, self.rtt));
        self.buffers.accepts(to, length, is_late)
    }

    /// Handles the node's answer to a report.
    pub(super) fn on_report_answered(&mut self, payload: &[u8]) {
        if let Some(grace) = Notice::read_grace(payload) {
            self.buffers.on_grace(grace, self.rtt);
        }
    }

    /// Sends the copies for the nodes that have replied, and drops the old ones for silent nodes.
    /// Makes a leave or a shutdown wait for as long as publishers would wait without a buffer.
    pub(super) fn poll_buffers(&mut self, cx: &mut ActorContext<'_>) {
        let now = cx.now();
        self.buffers.prune(now, |server| self.peers.contains_key(&server));

        let mut has_released = false;
        let mut awaits_reply = false;
        for (server, Peer { progress, .. }) in &mut self.peers {
            let has_copies = self.buffers.has_copies(*server);
            if has_copies && (progress.has_replied() || self.discovery.is_connected(server.node)) {
                self.buffers.release(cx, *server);
                has_released = true;
            } else if has_copies || progress.is_held() {
                match progress.way_by_silence(now, self.rtt, Some(WhenFull::Miss)) {
                    CopyWay::PassedOver => self.buffers.drop_old(now, *server),
                    _ => awaits_reply = true,
                }
            }
        }

        if let Some(has_unsent) = self.buffers.due_report(awaits_reply) {
            Notice::report_unsent(cx, has_unsent);
        }
        if has_released {
            self.publish_all_queued(cx);
        }
    }
}
