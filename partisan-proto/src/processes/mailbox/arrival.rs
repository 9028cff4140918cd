//! What a mailbox knows about a frame that arrives: its receiver and its sender.

use crate::interface::Routes;
use crate::types::{Epoch, HandlerId, NodeId};
use crate::wire::{Destination, Frame, ReceiverId};

/// An incoming frame that needs capacity in a local mailbox.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Arrival<'a> {
    /// A plain message. A full mailbox pauses its sender only if the receiver has stalled.
    Plain(&'a Destination),
    /// A message that the node delivers later: acknowledged, monotonic or relayed. A full mailbox
    /// pauses its sender immediately.
    Indirect(&'a Destination),
    /// A broadcast, which needs capacity in each [`Subscription`](super::Subscription) to its
    /// handler.
    Broadcast(HandlerId),
}

impl<'a> Arrival<'a> {
    /// Classifies a frame that arrives at the node `me`. `None` for frames that never wait for a
    /// receiver. These include calls, because the caller gets an error if the mailbox is full.
    #[must_use]
    pub fn of(frame: &'a Frame, me: NodeId) -> Option<Self> {
        match frame {
            Frame::App { destination, .. } => Some(Self::Plain(destination)),
            Frame::Broadcast(message) => Some(Self::Broadcast(message.target_handler())),
            _ => frame.mailbox(me).map(Self::Indirect),
        }
    }

    /// The destination of a message; `None` for a broadcast.
    #[must_use]
    pub const fn destination(self) -> Option<&'a Destination> {
        match self {
            Self::Plain(destination) | Self::Indirect(destination) => Some(destination),
            Self::Broadcast(_) => None,
        }
    }

    pub(super) fn receiver(self) -> ReceiverId {
        match self {
            Self::Plain(destination) | Self::Indirect(destination) => ReceiverId::of(destination),
            Self::Broadcast(handler) => ReceiverId::of_handler(handler),
        }
    }
}

/// The peer that has sent a frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Sender {
    /// The peer.
    pub node: NodeId,
    /// Its session, unless that has ended. A pause lasts only as long as its session.
    pub session: Option<Epoch>,
}

impl Sender {
    /// A peer in its present session.
    #[must_use]
    pub fn of(routes: &Routes, node: NodeId) -> Self {
        Self { node, session: routes.session(node).map(|session| session.epoch) }
    }
}
