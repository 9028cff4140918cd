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

use super::engine::Engine;
use super::run::Run;
use crate::interface::{Change, Context};
use crate::messaging::delivery::hash_payload;
use crate::types::{Bounded, Instance, MessageId, NodeId, Refusal};
use crate::wire::{BroadcastMessage, ControlMessage, Holdings, PlumtreeMessage, Range};

/// Sequence numbers from here on must be forged, because no node can send so many messages.
const MAX_SEQUENCE: u64 = 1 << 62;
/// How far the heartbeat counter jumps after a restore. It must be a guess, because other nodes
/// ignore heartbeats with old numbers and do not report which numbers they have seen.
const SKIPPED_HEARTBEATS: u64 = 1 << 20;

impl Engine {
    /// Sends a new link the highest sequence number that this node has received from it. This is
    /// unnecessary if that message is cached, because the cache's ranges then include it.
    pub(super) fn send_last_number(&self, cx: &mut Context<'_>, node: NodeId) {
        let origin = cx.neighbors.iter().find(|neighbor| neighbor.node == node);
        let last = origin.and_then(|origin| Some((origin, self.seen.numbers(origin).last()?)));
        let Some((origin, last)) = last else { return };
        let id = MessageId { origin, sequence: last };
        if !self.cache.contains(id) {
            let ranges = Bounded::from_first([Range { origin, first: last, last }]);
            let holdings = Holdings { answer: false, ranges };
            cx.send(node, ControlMessage::Plumtree(PlumtreeMessage::Holdings(holdings)));
        }
    }

    /// Recovers if a neighbor reports a message of this node with a higher incarnation or sequence
    /// number than this node has used.
    pub(super) fn check_own_number(&mut self, cx: &mut Context<'_>, origin: Instance, last: u64) {
        if origin.node == cx.me.instance.node && origin > cx.me.instance {
            // This node lost its state and its clock was set back, so its incarnation is lower than
            // the previous one, whose broadcasts other nodes still know.
            let refusal = Refusal::StaleIncarnation(origin.incarnation);
            return cx.change(Change::Outdated { refusal });
        }
        if origin != cx.me.instance || last <= self.sequence || last >= MAX_SEQUENCE {
            return;
        }
        // Neighbors already know these sequence numbers and drop them as duplicates, so resend
        // the cached messages under new ones.
        let lost = self.take_own(MessageId { origin, sequence: last });
        self.sequence = last;
        self.seen.fill(origin, last);
        self.skip_heartbeats(SKIPPED_HEARTBEATS);
        self.resend(cx, lost);
    }

    /// Rebroadcasts after a neighbor reports that it has a different message with the ID `id`.
    pub(super) fn on_number_conflict(&mut self, cx: &mut Context<'_>, id: MessageId) {
        let lost = self.take_own(id);
        if !lost.is_empty() {
            self.skip_heartbeats(SKIPPED_HEARTBEATS);
        }
        self.resend(cx, lost);
    }

    /// Removes this node's messages up to `last` from the cache, and ends flow control for the others.
    fn take_own(&mut self, last: MessageId) -> Vec<BroadcastMessage> {
        let first = self.cache.first_from(MessageId { sequence: 0, ..last });
        if first.is_none_or(|(first, _)| first > last.sequence) {
            return Vec::new();
        }
        let mut pins = self.remove_flow(last.origin).map(|flow| flow.pins).unwrap_or_default();
        self.cache.take_own(last, &mut pins)
    }

    fn resend(&mut self, cx: &mut Context<'_>, messages: Vec<BroadcastMessage>) {
        for message in messages {
            self.sequence += 1;
            let id = MessageId { origin: cx.me.instance, sequence: self.sequence };
            let run = [Arc::new(BroadcastMessage { id, hops: 0, ..message })];
            self.record_run(cx, &run, None);
            self.forward_own_run(cx, &run);
        }
    }

    /// Notifies the origin if a duplicate that it sent differs from the known message with that ID.
    /// Messages of application stores are not checked, because their content may change and
    /// anti-entropy recovers them anyway.
    pub(super) fn check_repeated(&self, cx: &mut Context<'_>, from: NodeId, run: &Run) {
        if from != run[0].id.origin.node || run[0].stored {
            return;
        }
        let differs = |message: &BroadcastMessage| {
            let cached = self.cache.get(message.id).map(|cached| hash_content(&cached));
            let known = cached.or_else(|| self.seen.content_hash(message.id));
            known.is_some_and(|known| known != hash_content(message))
        };
        if let Some(last) = run.iter().flat_map(|frame| frame.unbatch()).filter(differs).last() {
            let list = Bounded::from_first([last.id]);
            cx.send(from, ControlMessage::Plumtree(PlumtreeMessage::NotFound(list)));
        }
    }
}

/// A hash that distinguishes messages with the same sequence number.
pub(super) fn hash_content(message: &BroadcastMessage) -> u64 {
    hash_payload(hash_payload(message.handler.as_u64(), &message.key), &message.payload)
}
