//! Runs: consecutive messages with the same origin, handler, hop count and tree.
//!
//! A node deduplicates and routes a whole run at once, caches it in shared buffers, and announces it
//! as a range. A single message is a run of one, and no message is delayed to form a run.
//!
//! A burst becomes a [batch](BroadcastMessage::is_batch): a run in one frame, one allocation and one
//! entry in each subscriber's queue. A node unbatches it for peers and drivers that have not enabled
//! batches, and whenever its messages need individual decisions.

use alloc::sync::Arc;
use alloc::vec::Vec;

use super::control::is_control;
use crate::interface::Routes;
use crate::types::ranges::Ranges;
use crate::types::{MessageId, NodeId};
use crate::wire::{BatchCursor, BroadcastMessage, FEATURE_BROADCAST_BATCHES, RangeList};

/// Either one valid batch, or single messages of which each [`follows`] the one before it.
pub(super) type Run = [Arc<BroadcastMessage>];

/// The number of messages in a run.
pub(super) fn message_count(run: &Run) -> usize {
    if let [one] = run { one.message_count() } else { run.len() }
}

/// The identifier of the last message in a run.
pub(super) fn last_id(run: &Run) -> MessageId {
    id_after(run[0].id, message_count(run) - 1)
}

/// The last message of a run, if the run is a batch.
pub(super) fn last_in_batch(run: &Run) -> Option<BroadcastMessage> {
    let batch = run.first().filter(|first| first.is_batch())?;
    batch.read_next(&mut batch.skip(BatchCursor::default(), batch.message_count() - 1))
}

/// The messages of a batch, as a run of single ones.
pub(super) fn unbatched(batch: &BroadcastMessage) -> Vec<Arc<BroadcastMessage>> {
    batch.unbatch().map(Arc::new).collect()
}

/// Whether `message` belongs `distance` positions after `first` in a run. Messages of application
/// stores form no runs, because the store validates each one. Neither do control broadcasts,
/// because each is routed individually.
pub(super) fn follows(
    first: &BroadcastMessage,
    distance: usize,
    message: &BroadcastMessage,
) -> bool {
    first.id.origin == message.id.origin
        && first.id.sequence.checked_add(distance as u64) == Some(message.id.sequence)
        && (first.handler, first.hops, first.own) == (message.handler, message.hops, message.own)
        && !(first.stored || message.stored || is_control(first.handler))
}

/// The length of the run with which these messages begin.
pub(super) fn run_len(messages: &[Arc<BroadcastMessage>]) -> usize {
    let belongs = |index: &usize| follows(&messages[0], *index, &messages[*index]);
    (1..messages.len()).take_while(belongs).count() + usize::from(!messages.is_empty())
}

/// The identifier `distance` positions after `first` in a run.
pub(super) const fn id_after(first: MessageId, distance: usize) -> MessageId {
    MessageId { origin: first.origin, sequence: first.sequence + distance as u64 }
}

/// The copies of a run for the next hop. Each form is built on first use, and shared by all peers.
pub(super) struct Onward<'a> {
    run: &'a Run,
    frames: Option<Vec<Arc<BroadcastMessage>>>,
    /// For peers that cannot take the batch in `frames`.
    singles: Option<Vec<Arc<BroadcastMessage>>>,
}

impl<'a> Onward<'a> {
    pub(super) const fn new(run: &'a Run) -> Self {
        Self { run, frames: None, singles: None }
    }

    pub(super) fn for_peer(&mut self, routes: &Routes, node: NodeId) -> &Run {
        let frames =
            self.frames.get_or_insert_with(|| self.run.iter().map(with_next_hop).collect());
        let accepts = |batch: &BroadcastMessage| {
            routes.has_feature(node, FEATURE_BROADCAST_BATCHES)
                && routes
                    .peer(node)
                    .is_some_and(|peer| batch.frame_len() <= peer.max_frame as usize)
        };
        if frames[0].is_batch() && !accepts(&frames[0]) {
            return self.singles.get_or_insert_with(|| unbatched(&frames[0]));
        }
        frames
    }
}

/// Copies a message for forwarding, with its hop count incremented.
pub(super) fn with_next_hop(message: &Arc<BroadcastMessage>) -> Arc<BroadcastMessage> {
    let hops = message.hops.saturating_add(1);
    Arc::new(BroadcastMessage { hops, ..BroadcastMessage::clone(message) })
}

/// The numbers in a neighbor's list, whose ranges may be reversed or overlap.
pub(super) fn numbers_in(list: &RangeList) -> Ranges {
    list.iter().copied().filter(|(first, last)| first <= last).collect()
}
