//! Selects the signals that an actor still receives while it is under backpressure.

use super::caught;
use crate::interface::Signal;
use crate::processes::{Actor, Input};
use crate::types::ordered::OrderedSet;
use crate::types::{NodeId, Serial};

/// An entry of a mailbox.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
#[doc(hidden)]
pub enum Queued<'a> {
    /// A message or a request, with the node that sent it.
    Work(NodeId),
    /// A signal.
    Signal(&'a Signal),
}

impl<'a> From<&'a Input> for Queued<'a> {
    fn from(input: &'a Input) -> Self {
        match input {
            Input::Message { from, .. } => Self::Work(*from),
            Input::Request { reply_to, .. } => Self::Work(reply_to.node),
            Input::Signal(signal) => Self::Signal(signal),
        }
    }
}

/// Returns the position of the first signal that may overtake the queued messages and requests.
/// An actor gets only such signals while [`Output::is_congested`](super::Output::is_congested) or
/// [`Actor::is_full`] is true. This searches the whole mailbox, so the drivers use a `SignalIndex`.
///
/// A signal that reports an exit or a closed session stays behind the messages and requests from
/// the same node, because it promises that nothing more arrives from there. It overtakes them only
/// if the actor cannot make progress without it ([`Actor::awaits`]).
#[doc(hidden)]
pub fn urgent_signal<'a>(
    actor: &(impl Actor + ?Sized),
    mailbox: impl IntoIterator<Item = Queued<'a>>,
) -> Option<usize> {
    let mut senders = OrderedSet::new();
    let mut last = None;
    mailbox.into_iter().position(|entry| match entry {
        Queued::Work(from) => {
            // Skip the set lookup for consecutive entries from the same node.
            if last.replace(from) != Some(from) {
                senders.insert(from);
            }
            false
        }
        Queued::Signal(signal) => {
            // A signal about an exit or a session must not overtake earlier messages from that
            // node, unless the actor is waiting for this very signal.
            ended_on(signal).is_none_or(|node| !senders.contains(&node))
                || signal.number().is_some_and(|number| is_awaited(actor, number))
        }
    })
}

/// If the actor panics here, it gets the signal, because it might otherwise wait forever.
pub(super) fn is_awaited(actor: &(impl Actor + ?Sized), number: u64) -> bool {
    caught(|| actor.awaits(number)).unwrap_or(true)
}

/// If a signal reports an exit or a change of session, returns the node that it concerns.
pub(super) fn ended_on(signal: &Signal) -> Option<NodeId> {
    match signal {
        Signal::Down { target, .. } => Some(target.node()),
        Signal::Exit { from, .. } if from.serial != Serial::NODE => Some(from.node),
        Signal::NodeLost { node, .. } => Some(*node),
        Signal::NodeDown { instance, .. } | Signal::NodeUp { instance, .. } => Some(instance.node),
        _ => None,
    }
}
