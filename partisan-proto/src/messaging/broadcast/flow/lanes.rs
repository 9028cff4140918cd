//! Which lane carries a message, and whether it has capacity.

use alloc::vec::Vec;

use crate::interface::{Room, Routes, Share};
use crate::messaging::broadcast::env::Env;
use crate::types::{CommandError, ConnectionId, HandlerId, MessageId, NodeId};
use crate::wire::ADDRESS_HANDLER_ID;

/// The most that a link gets from the cache at a time. The node learns that a lane is full only
/// after its driver has queued them.
const MAX_DOSE: u64 = 512 << 10;

/// What the driver has reported about its send queues.
#[derive(Debug, Default, Hash)]
pub(crate) struct Lanes {
    /// The connections whose send queues are at capacity.
    congested: Vec<(ConnectionId, Room)>,
    /// A fair share of a send queue, in bytes.
    share: Option<u64>,
}

impl Lanes {
    /// Records which traffic classes of a connection's send queue are at capacity.
    pub(crate) fn set_room(&mut self, connection: ConnectionId, room: Room) {
        if room.share_kib > 0 {
            self.share = Some(u64::from(room.share_kib) << 10);
        }
        self.congested.retain(|(other, _)| *other != connection);
        if room.full != 0 {
            self.congested.push((connection, room));
        }
    }

    /// Forgets closed connections, because no event will report them as drained.
    pub(crate) fn remove_closed(&mut self, routes: &Routes) {
        self.congested.retain(|(connection, _)| {
            // A session on demand may enter the overlay while it is congested.
            let mut sessions = routes.peers().chain(routes.on_demand());
            sessions.any(|peer| peer.connections().any(|other| other == *connection))
        });
    }

    /// How many bytes a link gets from the cache at a time. Far more than a fair share of the send queue
    /// would crowd out other traffic.
    pub(super) fn dose(&self) -> u64 {
        self.share.map_or(MAX_DOSE, |share| MAX_DOSE.min(2 * share))
    }

    /// Selects the lane to `node` for a message whose frame has `frame` bytes. All messages of one
    /// origin and handler use the same lane, which keeps them in FIFO order.
    pub(crate) fn select(
        &self,
        cx: &Env<'_>,
        node: NodeId,
        (id, handler): (MessageId, HandlerId),
        hops: u8,
        frame: usize,
    ) -> Result<ConnectionId, CommandError> {
        let routes = &*cx.routes;
        // The neighbor restarted with its clock set back, so its earlier messages have a higher
        // incarnation than it has now, and it would reject them as forged.
        let origin = id.origin;
        if origin.node == node && routes.peer(node).is_some_and(|peer| peer.instance < origin) {
            return Err(CommandError::UnknownNode(node));
        }

        let channel = cx.handlers.channel(handler);
        let lane = match routes.membership_connection(node) {
            // Behind the payloads of a busy lane, a lookup would outlast `on_demand.timeout`.
            Some(connection) if handler == ADDRESS_HANDLER_ID => {
                routes.fits(node, frame).map(|()| connection)?
            }
            _ => routes.lane(node, channel, Some(origin.node.as_u64()), frame, |_| 0)?,
        };

        let is_full = |(other, room): &(_, Room)| {
            *other == lane && room.is_full(Share::of_broadcast(handler, hops))
        };
        match routes.is_handler_held(node, handler) || self.congested.iter().any(is_full) {
            true => Err(CommandError::QueueFull(node)),
            false => Ok(lane),
        }
    }
}

/// Whether a lane that refuses a message now may take it later.
pub(super) const fn is_temporary(error: &CommandError) -> bool {
    use CommandError::{LaneDown, Partitioned, QueueFull};
    matches!(error, QueueFull(_) | LaneDown(_) | Partitioned(_))
}
