//! Runs: consecutive messages of one origin that are alike, and so take the same way.
//!
//! A node decides once for a whole run whether it is new and where it goes. It keeps the run in one
//! buffer, and announces it as a range. A lone message is a run of one, and no message waits for
//! others to join it. On the wire each message keeps its own frame, so nodes of all versions forward
//! them.

use alloc::sync::Arc;

use super::news::is_news;
use crate::types::MessageId;
use crate::wire::BroadcastMessage;

/// One message or more, each of which [`follows`] the one before it.
pub(super) type Run = [Arc<BroadcastMessage>];

/// Whether `message` belongs `distance` places after `first` in a run. Messages that handlers store
/// form no runs, because the handler judges each of them. Nor do news: each has a way of its own.
pub(super) fn follows(
    first: &BroadcastMessage,
    distance: usize,
    message: &BroadcastMessage,
) -> bool {
    first.id.origin == message.id.origin
        && first.id.sequence.checked_add(distance as u64) == Some(message.id.sequence)
        && (first.handler, first.hops, first.own) == (message.handler, message.hops, message.own)
        && !(first.stored || message.stored || is_news(first.handler))
}

/// The length of the run with which these messages begin.
pub(super) fn run_len(messages: &[Arc<BroadcastMessage>]) -> usize {
    let belongs = |place: &usize| follows(&messages[0], *place, &messages[*place]);
    (1..messages.len()).take_while(belongs).count() + usize::from(!messages.is_empty())
}

/// The identifier `distance` places after `first` in a run.
pub(super) const fn id_after(first: MessageId, distance: usize) -> MessageId {
    MessageId { origin: first.origin, sequence: first.sequence + distance as u64 }
}
