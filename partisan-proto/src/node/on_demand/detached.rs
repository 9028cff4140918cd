//! Sends the messages of a [`Sender::Detached`], which pass backpressure because nobody is left to wait.
//!
//! They take the same lanes and queues as other messages, so they stay ahead of their sender's `Down`.
//! What a receiver gets beyond its backpressure is its *overdraft*. That is bounded, and it is cleared
//! when the backpressure ends.

use core::hash::{Hash, Hasher};

use super::{ENTRY_BYTES, Entry, Parts};
use crate::connections::Need;
use crate::interface::{Answer, Context, Lane, Send, Share};
use crate::processes::host::{OUTPUT_BYTES_MAX, Sender};
use crate::processes::mailbox::MAX_DETACHED_BYTES;
use crate::types::ordered::OrderedMap;
use crate::types::{CommandError, NodeId};
use crate::wire::{Destination, ReceiverId};

/// The overdraft of each remote receiver.
#[derive(Debug, Default)]
pub(super) struct Overdrafts {
    all: OrderedMap<(NodeId, ReceiverId), Overdraft>,
    bytes: usize,
}

#[derive(Debug)]
pub(super) struct Overdraft {
    bytes: usize,
    destination: Destination,
    /// The lane and the traffic class of the first message.
    lane: Lane,
    share: Share,
}

impl Overdrafts {
    /// Counts a message. Returns `false` if a bound has been reached.
    fn add(&mut self, send: &Send) -> bool {
        let Send { to, channel, key, ref destination, ref payload, .. } = *send;
        if self.bytes >= OUTPUT_BYTES_MAX {
            return false;
        }

        let overdraft = self.all.entry((to, ReceiverId::of(destination))).or_insert_with(|| {
            let lane = Lane { channel, key };
            let share = Share::of_message(destination, payload);
            Overdraft { bytes: 0, destination: destination.clone(), lane, share }
        });
        if overdraft.bytes >= MAX_DETACHED_BYTES {
            return false;
        }
        overdraft.bytes += ENTRY_BYTES + payload.len();
        self.bytes += ENTRY_BYTES + payload.len();
        true
    }

    /// Clears the overdrafts for which `lasts` is false.
    pub(super) fn retain(&mut self, lasts: impl Fn(NodeId, &Overdraft) -> bool) {
        self.all.retain(|(node, _), overdraft| lasts(*node, overdraft));
        self.bytes = self.all.values().map(|overdraft| overdraft.bytes).sum();
    }

    pub(super) fn fingerprint(&self, hasher: &mut impl Hasher) {
        self.all.iter().for_each(|(receiver, overdraft)| (receiver, overdraft.bytes).hash(hasher));
    }
}

impl Parts<'_> {
    /// Sends a message even if its receiver, its lane or its queue is full.
    pub(in crate::node) fn send_detached(
        &mut self,
        cx: &mut Context<'_>,
        send: Send,
    ) -> Result<Answer, CommandError> {
        let to = send.to;
        if to == cx.me.instance.node
            && cx.receivers.as_ref().is_some_and(|it| !it.admits_detached(&send.destination))
        {
            return Err(CommandError::QueueFull(to));
        }

        let error = match self.send_from(cx, Sender::Detached, send.clone()) {
            Err(error @ (CommandError::QueueFull(_) | CommandError::LaneDown(_))) => error,
            result => return result,
        };

        let lane = Lane { channel: send.channel, key: send.key };
        let is_awaited = cx.routes.awaits_session(to) || cx.routes.awaits_lane(to, lane);
        let has_route = is_awaited || error != CommandError::LaneDown(to);
        if !has_route || !self.optional.get_or_create(cx).waiting.overdrafts.add(&send) {
            return Err(error);
        }

        if is_awaited {
            self.wait(cx, to, Entry::Cast(send, Sender::Detached), Need::Required);
        } else if !self.transport.send_accepted(cx, &send) {
            return Err(CommandError::LaneDown(to));
        }
        Ok(Answer::Done)
    }

    /// Clears the overdrafts at a node whose backpressure has ended.
    pub(in crate::node) fn clear_overdrafts(&mut self, cx: &Context<'_>, node: NodeId) {
        let Some(waiting) = self.optional.get_mut().map(|parts| &mut parts.waiting) else { return };
        if waiting.overdrafts.all.is_empty() || waiting.queues.contains_key(&node) {
            return;
        }

        let connections = &*self.transport.connections;
        waiting.overdrafts.retain(|other, Overdraft { destination, lane, share, .. }| {
            let load = |connection| connections.load(connection, *share);
            let is_full = |connection| load(connection) == usize::MAX;
            other != node
                || cx.routes.is_held(node, destination)
                || cx.routes.lane(node, lane.channel, lane.key, 0, load).is_ok_and(is_full)
        });
    }
}
