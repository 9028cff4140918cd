//! The sessions and lanes that are about to open, for which calls, casts and signals wait.
//!
//! Only `connections` decides when such a wait begins and ends: see its module `awaited`.

use super::{Route, Routes};
use crate::channels::routing::select_lane;
use crate::interface::Lane;
use crate::types::{ChannelId, Instant, NodeId};

/// A peer, a channel and the number of a lane. The membership lane stands for the whole session.
pub(crate) type AwaitedLane = (NodeId, ChannelId, u8);

impl Routes {
    /// Whether this node has no session with `node`, but is about to open one for the overlay.
    /// For drivers.
    #[doc(hidden)]
    #[must_use]
    pub fn is_connecting(&self, node: NodeId) -> bool {
        // Behind a gate, the session on demand decides how long senders wait.
        self.awaited.contains((node, ChannelId::MEMBERSHIP, 0)) && self.gate(node).is_none()
    }

    /// Whether a lane to `node` is not open, but is about to be, alone or with its session. Ignores
    /// injected partitions. For drivers.
    #[doc(hidden)]
    #[must_use]
    pub fn awaits_lane(&self, node: NodeId, Lane { channel, key }: Lane) -> bool {
        if !self.has_awaited() {
            return false;
        }
        let Some(Route::Up { routes, .. }) = self.peers.get(node) else {
            return self.is_connecting(node);
        };
        let Ok((channel, lanes)) = self.negotiated(routes, channel) else { return false };

        let is_awaited = |number: usize| self.awaited.contains((node, channel, number as u8));
        match key {
            Some(key) => is_awaited(select_lane(key, lanes.len())),
            None => lanes.iter().all(Option::is_none) && (0..lanes.len()).any(is_awaited),
        }
    }

    /// Whether a call on the default lane would wait for a dial other than one on demand. A sender
    /// that has another path, such as a router, takes that instead. For drivers.
    #[doc(hidden)]
    #[inline]
    #[must_use]
    pub fn delays_calls(&self, node: NodeId) -> bool {
        self.awaits_lane(node, Lane::default()) && !self.awaits_session(node)
    }

    /// The awaited lanes, each with the time at which its wait ends.
    pub(crate) fn awaited(&self) -> impl Iterator<Item = (AwaitedLane, Instant)> {
        self.awaited.iter().copied()
    }

    pub(crate) fn is_awaited(&self, lane: AwaitedLane) -> bool {
        self.awaited.contains(lane)
    }

    pub(crate) fn has_awaited(&self) -> bool {
        !self.awaited.is_empty()
    }

    pub(crate) fn begin_wait(&mut self, lane: AwaitedLane, deadline: Instant) {
        self.awaited.insert(lane, deadline);
        self.version += 1;
    }

    /// Returns `false` if the lane was not awaited.
    pub(crate) fn end_wait(&mut self, lane: AwaitedLane) -> bool {
        let was_awaited = self.awaited.contains(lane);
        self.awaited.remove(lane);
        self.version += u64::from(was_awaited);
        was_awaited
    }
}
