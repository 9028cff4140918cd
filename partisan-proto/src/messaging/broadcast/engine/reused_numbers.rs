//! Recovery from reused sequence numbers.
//!
//! A virtual machine that is restored from a snapshot resumes with an old sequence counter. Its
//! next broadcasts reuse the numbers of broadcasts that it sent after the snapshot, so other nodes
//! drop them as duplicates. Two checks detect this:
//!
//! - On a new link, each node reports the highest sequence number that it has received from the
//!   other. If that is ahead of the origin's counter, the origin advances its counter.
//! - A neighbor that receives a known sequence number with different content replies `NotFound`.
//!
//! In both cases the origin rebroadcasts its cached messages up to that number, with new sequence
//! numbers. Messages from before the snapshot may therefore arrive twice.

use alloc::sync::Arc;
use alloc::vec::Vec;

use super::Engine;
use crate::interface::Change;
use crate::messaging::broadcast::env::Env;
use crate::messaging::broadcast::log::Log;
use crate::messaging::broadcast::run::Run;
use crate::types::{Bounded, Instance, MessageId, NodeId, Refusal};
use crate::wire::{BroadcastMessage, Holdings, PlumtreeMessage, Range};

/// Sequence numbers from here on must be forged, because no node can send so many messages.
const MAX_SEQUENCE: u64 = 1 << 62;
/// How far the heartbeat counter jumps after a restore. It must be a guess, because other nodes
/// ignore heartbeats with old numbers and do not report which numbers they have seen.
const SKIPPED_HEARTBEATS: u64 = 1 << 20;

impl Engine {
    /// Recovers if a neighbor reports a message of this node with a higher incarnation or sequence
    /// number than this node has used.
    pub(super) fn check_own_number(&mut self, cx: &mut Env<'_>, origin: Instance, last: u64) {
        if origin.node == cx.me.instance.node && origin > cx.me.instance {
            // This node lost its state and its clock was set back, so its incarnation is lower than
            // the previous one, whose broadcasts other nodes still know.
            let refusal = Refusal::StaleIncarnation(origin.incarnation);
            return cx.change(Change::Outdated { refusal });
        }
        if origin != cx.me.instance || last <= self.log.sequence() || last >= MAX_SEQUENCE {
            return;
        }

        // Neighbors already know these sequence numbers and drop them as duplicates, so resend
        // the cached messages under new ones.
        let lost = self.take_own(MessageId { origin, sequence: last });
        self.log.skip_own_numbers(MessageId { origin, sequence: last });
        self.trees.skip_heartbeats(SKIPPED_HEARTBEATS);
        self.resend(cx, lost);
    }

    /// Rebroadcasts after a neighbor reports that it has a different message with the ID `id`.
    pub(super) fn on_number_conflict(&mut self, cx: &mut Env<'_>, id: MessageId) {
        let lost = self.take_own(id);
        if !lost.is_empty() {
            self.trees.skip_heartbeats(SKIPPED_HEARTBEATS);
        }
        self.resend(cx, lost);
    }

    /// Removes this node's messages up to `last` from the cache, and ends flow control for the others.
    fn take_own(&mut self, last: MessageId) -> Vec<BroadcastMessage> {
        let first = self.log.cache().first_from(MessageId { sequence: 0, ..last });
        if first.is_none_or(|(first, _)| first > last.sequence) {
            return Vec::new();
        }
        let mut pins = self.flow.remove_flow(last.origin).unwrap_or_default();
        self.log.cache_mut().take_own(last, &mut pins)
    }

    fn resend(&mut self, cx: &mut Env<'_>, messages: Vec<BroadcastMessage>) {
        for message in messages {
            let id = self.log.next_id(cx.me.instance);
            let run = [Arc::new(BroadcastMessage { id, hops: 0, ..message })];
            let overflow = self.log.record(cx, &run);
            self.on_overflow(cx, id.origin, overflow);
            self.forward(cx, &run, None, &[]);
        }
    }
}

/// Sends a new link the highest sequence number that this node has received from it. This is
/// unnecessary if that message is cached, because the cache's ranges then include it.
pub(super) fn send_last_number(cx: &mut Env<'_>, log: &Log, node: NodeId) {
    let origin = cx.neighbors.iter().find(|neighbor| neighbor.node == node);
    let last = origin.and_then(|origin| Some((origin, log.seen().numbers(origin).last()?)));
    let Some((origin, last)) = last else { return };
    let id = MessageId { origin, sequence: last };
    if !log.cache().contains(id) {
        let ranges = Bounded::from_first([Range { origin, first: last, last }]);
        let holdings = Holdings { answer: false, ranges };
        cx.send_plumtree(node, PlumtreeMessage::Holdings(holdings));
    }
}

/// Notifies the origin if a duplicate that it sent differs from the known message with that ID.
/// Messages of application stores are not checked, because their content may change and
/// anti-entropy recovers them anyway.
pub(super) fn check_repeated(cx: &mut Env<'_>, log: &Log, from: NodeId, run: &Run) {
    if from == run[0].id.origin.node
        && !run[0].stored
        && let Some(id) = log.last_conflict(run)
    {
        cx.send_plumtree(from, PlumtreeMessage::NotFound(Bounded::of_one(id)));
    }
}
