//! Runs: batches of consecutive messages with the same origin, handler, hop count and tree.
//!
//! A node deduplicates and routes a whole run at once, caches it in one buffer, and announces it as
//! a range. A single message is a run of one, and no message is delayed to form a run. On the wire
//! each message still has its own frame, so nodes of all versions can forward it.

use alloc::sync::Arc;

use super::control::is_control;
use crate::types::MessageId;
use crate::wire::BroadcastMessage;

/// One message or more, each of which [`follows`] the one before it.
pub(super) type Run = [Arc<BroadcastMessage>];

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
