//! Messages between a node's components about sessions on demand, and about the traffic that waits
//! for a session or a lane.

use alloc::sync::Arc;

use super::{Change, Context, Lane};
use crate::types::{
    ChannelId, CloseReason, ConnectionId, Epoch, Instance, NodeId, NodeSpec, ReachError,
};
use crate::wire::ProcessMessage;

/// The content of [`Change::OnDemand`]. No manager gets it.
#[doc(hidden)]
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OnDemandChange(pub(crate) Step);

/// Something that the node must do for a session on demand, or for the traffic that waits.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    // From `connections`.
    /// An authenticated peer requests a session on demand.
    SessionRequested {
        connection: ConnectionId,
        is_for_leases: bool,
        can_relay: bool,
    },
    /// A session outside the overlay has begun.
    Up(Peer),
    /// Such a session has closed: by mutual agreement (`None`), or for this reason.
    Down(Peer, Option<CloseReason>),
    /// A session has left the overlay, but stays open as a session on demand.
    Released(Peer),
    /// The state of a session or of its dial has changed.
    Poll(NodeId),
    /// The session that senders were waiting for is open.
    Opened(NodeId),
    Failed(NodeId, ReachError),
    /// A lane of this channel has opened, or is no longer awaited. The membership channel stands
    /// for the session.
    WaitEnded(NodeId, ChannelId),
    /// A neighbor has missed a ping.
    Silent(NodeId),
    /// The manager has told a neighbor that it is dropped, and will soon release its session.
    Dropped(NodeId),

    // From the manager.
    /// The manager found a better peer, and drops this one unless something else needs the session.
    Replaced(NodeId),
    /// The manager has just probed this member, and means to stay connected to it.
    Connecting(NodeId),

    // From the components that send.
    /// A component needs a session, and queues its messages until one opens.
    Wanted(NodeId),
    /// A session that is preferred but not required was refused, because of the session limit.
    AtCapacity(NodeId),
    /// A request or reply was parked under this number, and must stay in order with messages.
    Call(NodeId, u64, Option<Lane>),
    /// A signal must wait for a session or a lane.
    Signal(NodeId, Lane, ProcessMessage),
    /// An acknowledged message came from an old incarnation of a peer. This is the later
    /// incarnation, from which messages have already arrived.
    Outdated(Instance),
    /// A built-in service has learned the address of a node.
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
