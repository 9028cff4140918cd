//! What the parts of a node tell each other about sessions on demand.

use alloc::sync::Arc;

use super::{Change, Context, Lane};
use crate::types::{CloseReason, ConnectionId, Epoch, Instance, NodeId, NodeSpec, ReachError};
use crate::wire::ProcessMessage;

/// The content of [`Change::OnDemand`]. No manager gets it.
#[doc(hidden)]
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OnDemandChange(pub(crate) Step);

/// Something that the node must do for a session on demand.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    // From `connections`.
    /// An authenticated peer requests a session on demand.
    Knock {
        connection: ConnectionId,
        is_for_leases: bool,
        can_relay: bool,
    },
    /// A session outside the overlay has begun.
    Up(Peer),
    /// Such a session has ended: by agreement, or for this reason.
    Down(Peer, Option<CloseReason>),
    /// A session has left the overlay, and goes on.
    Released(Peer),
    /// The state of a session or of its dial has changed.
    Poll(NodeId),
    /// The wait for a session is over.
    Opened(NodeId),
    Failed(NodeId, ReachError),

    // From the manager.
    /// It has a better peer than this one, and drops it unless something needs the session.
    Replaced(NodeId),

    // From the parts that send.
    /// A part waits for a session, and keeps what it has to send.
    Wanted(NodeId),
    /// There is no room for a session that is only preferred.
    Crowded(NodeId),
    /// As `Wanted`, for a request or an answer, which keeps its place among the messages.
    Call(NodeId),
    /// A signal must wait for a session.
    Signal(NodeId, Lane, ProcessMessage),
    /// A peer has sent an acknowledged message, but this later incarnation of it has sent some before.
    Outdated(Instance),
    /// A server of the library has learned the address of a node.
    Address(Instance, Arc<NodeSpec>),
}

/// The other end of a session.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Peer {
    pub(crate) instance: Instance,
    pub(crate) spec: Arc<NodeSpec>,
    pub(crate) epoch: Epoch,
}

impl Peer {
    pub(crate) fn up(&self) -> Change {
        let Self { instance, spec, epoch } = self.clone();
        Change::PeerUp { instance, spec, epoch, contact: None }
    }

    pub(crate) fn down(&self, reason: CloseReason) -> Change {
        let Self { instance, spec, epoch } = self.clone();
        Change::PeerDown { instance, spec, epoch, reason }
    }
}

impl Context<'_> {
    pub(crate) fn on_demand(&mut self, step: Step) {
        self.change(Change::OnDemand(OnDemandChange(step).into()));
    }
}
