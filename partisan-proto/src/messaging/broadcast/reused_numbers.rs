//! Broadcast numbers that are used twice.
//!
//! A virtual machine that is restored from a snapshot continues with old memory. Its next
//! broadcasts get the numbers of broadcasts that it sent after the snapshot, so other nodes take
//! them for duplicates.
//!
//! - Each neighbor tells a new link the highest number that it has of it. If that number is higher
//!   than the node's own, the node continues after it.
//! - A neighbor that receives a known number with other content answers that it does not have the
//!   message.
//!
//! In both cases the node sends its cached messages up to that number again, with new numbers.
//! Messages from before the snapshot may arrive twice.

use alloc::sync::Arc;
use alloc::vec::Vec;

use super::engine::Engine;
use crate::interface::{Change, Context};
use crate::messaging::delivery::hash_payload;
use crate::types::{Bounded, Instance, MessageId, NodeId, Refusal};
use crate::wire::{BroadcastMessage, ControlMessage, Holdings, PlumtreeMessage, Range};

/// Higher numbers are forged: no node can send so many messages.
const MAX_NUMBER: u64 = 1 << 62;
/// How many heartbeat numbers are skipped. Other nodes ignore heartbeats with known numbers, and do
/// not report which numbers they know.
const SKIPPED_HEARTBEATS: u64 = 1 << 20;

impl Engine {
    /// Tells a new link the highest number that this node has of it. The list of cached messages
    /// already shows the number if the message is cached.
    pub(super) fn send_last_number(&self, cx: &mut Context<'_>, node: NodeId) {
        let origin = cx.neighbors.iter().find(|neighbor| neighbor.node == node);
        let last = origin.and_then(|origin| Some((origin, self.seen.last(origin)?)));
        let Some((origin, last)) = last else { return };
        let id = MessageId { origin, sequence: last };
        if !self.cache.contains(id) {
            let ranges = Bounded::from_first([Range { origin, first: last, last }]);
            let holdings = Holdings { answer: false, ranges };
            cx.send(node, ControlMessage::Plumtree(PlumtreeMessage::Holdings(holdings)));
        }
    }

    /// Checks a number of `origin` that a neighbor knows. It may be higher than this node's own
    /// last number.
    pub(super) fn check_own_number(&mut self, cx: &mut Context<'_>, origin: Instance, last: u64) {
        if origin.node == cx.me.instance.node && origin > cx.me.instance {
            // This node lost its state and its clock was set back, so its incarnation is lower than
            // the previous one, whose broadcasts other nodes still know.
            let refusal = Refusal::StaleIncarnation(origin.incarnation);
            return cx.change(Change::Outdated { refusal });
        }
        if origin != cx.me.instance || last <= self.sequence || last >= MAX_NUMBER {
            return;
        }
        let lost = self.cache.take_own(MessageId { origin, sequence: last });
        self.sequence = last;
        self.seen.fill(origin, last);
        self.skip_heartbeats(SKIPPED_HEARTBEATS);
        self.resend(cx, lost);
    }

    /// A neighbor has another message under the number of one of this node's messages.
    pub(super) fn on_number_conflict(&mut self, cx: &mut Context<'_>, id: MessageId) {
        let lost = self.cache.take_own(id);
        if !lost.is_empty() {
            self.skip_heartbeats(SKIPPED_HEARTBEATS);
        }
        self.resend(cx, lost);
    }

    fn resend(&mut self, cx: &mut Context<'_>, messages: Vec<BroadcastMessage>) {
        for message in messages {
            self.sequence += 1;
            let id = MessageId { origin: cx.me.instance, sequence: self.sequence };
            self.see(cx, id);
            let message = BroadcastMessage { id, hops: 0, ..message };
            self.pass_on(cx, &[Arc::new(message)], None, &[]);
        }
    }

    /// Checks a message whose number is known. If the content differs from the known one, this
    /// tells the origin. Messages that handlers store are not checked: the content may change, and
    /// exchanges bring it anyway.
    pub(super) fn check_repeated(
        &self,
        cx: &mut Context<'_>,
        from: NodeId,
        message: &BroadcastMessage,
    ) {
        let id = message.id;
        if from != id.origin.node || message.stored {
            return;
        }
        let kept = self.cache.get(id).map(|kept| hash_content(&kept));
        let known = kept.or_else(|| self.seen.content_hash(id));
        if known.is_some_and(|known| known != hash_content(message)) {
            let list = Bounded::from_first([id]);
            cx.send(from, ControlMessage::Plumtree(PlumtreeMessage::NotFound(list)));
        }
    }
}

/// A hash that distinguishes messages with the same number.
pub(super) fn hash_content(message: &BroadcastMessage) -> u64 {
    hash_payload(hash_payload(message.handler.as_u64(), &message.key), &message.payload)
}
