//! What a mailbox knows about a frame that arrives: its receiver and its sender.

use crate::interface::Routes;
use crate::types::{Epoch, HandlerId, NodeId};
use crate::wire::{Destination, Frame, ReceiverId};

/// A frame that needs room at a receiver of this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Arrival<'a> {
    /// A plain message. A full mailbox asks its sender to wait only if the receiver has paused.
    Plain(&'a Destination),
    /// A message that the node delivers later: acknowledged, monotonic or relayed. A full mailbox
    /// asks its sender to wait at once.
    Indirect(&'a Destination),
    /// A broadcast, which needs room in each [`Subscription`](super::Subscription) to its handler.
    Broadcast(HandlerId),
}

impl<'a> Arrival<'a> {
    /// Where a frame needs room on the node `me`. `None` for frames that never wait for a receiver.
    /// Calls are among them: the caller learns from the answer that a mailbox is full.
    #[must_use]
    pub fn of(frame: &'a Frame, me: NodeId) -> Option<Self> {
        match frame {
            Frame::App { destination, .. } => Some(Self::Plain(destination)),
            Frame::Broadcast(message) => Some(Self::Broadcast(message.handler)),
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

/// The peer whose connection brings a frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Sender {
    /// The peer.
    pub node: NodeId,
    /// The session, if the peer supports flow control. A request to wait ends with its session.
    pub session: Option<Epoch>,
}

impl Sender {
    /// A peer in its present session.
    #[must_use]
    pub fn of(routes: &Routes, node: NodeId) -> Self {
        let session = routes.session(node).filter(|_| routes.controls_flow(node));
        Self { node, session: session.map(|session| session.epoch) }
    }
}
