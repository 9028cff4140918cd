//! The inputs that an actor gets while it takes no new work.

use super::caught;
use crate::interface::Signal;
use crate::processes::{Actor, Input};
use crate::types::ordered::OrderedSet;
use crate::types::{NodeId, Serial};

/// An entry of a mailbox.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
#[cfg_attr(not(api_check), doc(hidden))]
pub enum Queued<'a> {
    /// A message or a request from this node.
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

/// Returns the position of the first signal that passes the messages and requests in a mailbox.
/// Drivers ask this while [`Output::is_congested`](super::Output::is_congested) or
/// [`Actor::is_full`] is true.
///
/// The news of an end stays behind the work from the same node, since it promises that nothing more
/// comes from there. It passes only if the actor cannot go on without it ([`Actor::awaits`]).
#[cfg_attr(not(api_check), doc(hidden))]
pub fn urgent_signal<'a>(
    actor: &(impl Actor + ?Sized),
    mailbox: impl IntoIterator<Item = Queued<'a>>,
) -> Option<usize> {
    let mut senders = OrderedSet::new();
    let mut last = None;
    mailbox.into_iter().position(|entry| match entry {
        Queued::Work(from) => {
            if last.replace(from) != Some(from) {
                senders.insert(from);
            }
            false
        }
        Queued::Signal(signal) => {
            ended_on(signal).is_none_or(|node| !senders.contains(&node))
                || signal.number().is_some_and(|it| caught(|| actor.awaits(it)).unwrap_or(true))
        }
    })
}

/// The node of the process or of the session whose end a signal tells.
fn ended_on(signal: &Signal) -> Option<NodeId> {
    match signal {
        Signal::Down { target, .. } => Some(target.node()),
        Signal::Exit { from, .. } if from.serial != Serial::NODE => Some(from.node),
        Signal::NodeLost { node, .. } => Some(*node),
        Signal::NodeDown { instance, .. } | Signal::NodeUp { instance, .. } => Some(instance.node),
        _ => None,
    }
}
