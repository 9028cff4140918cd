//! Backpressure on lanes: decides which frames the node may send.
//!
//! The driver reports which traffic classes ([`Share`]) are full, but only between steps of the
//! node. In one step the node could flush its whole backlog, up to 64 MiB of acknowledged messages,
//! and all other classes would queue behind it. So a flush pauses after one class's quota, and a
//! timer resumes it.

use super::Table;
use crate::interface::{Context, Room, Share, Timer};
use crate::types::planted::Bug;
use crate::types::{ConnectionId, Duration};
use crate::wire::Frame;

impl Table {
    /// Applies the driver's capacity report. Returns whether any traffic class has capacity again.
    pub(crate) fn set_room(&mut self, id: ConnectionId, room: Room) -> bool {
        let Some(connection) = self.connections.get_mut(&id) else { return false };
        let before = connection.full | connection.paused;
        connection.full = if Bug::IgnoresFullQueue.is_planted() { 0 } else { room.full };
        connection.paused = 0;
        connection.share_kib = room.share_kib;
        room == Room::ALL || before & !room.full != 0
    }

    /// Resumes a paused flush. Returns whether one was paused.
    pub(crate) fn resume_flush(&mut self, id: ConnectionId) -> bool {
        self.connections.get_mut(&id).is_some_and(|lane| core::mem::take(&mut lane.paused) != 0)
    }

    /// Marks the start or end of a flush, which sends frames that were under backpressure.
    pub(crate) fn set_flushing(&mut self, is_flushing: bool) {
        self.flushed = is_flushing.then_some(0);
    }

    /// Whether any traffic class is under backpressure on this lane.
    pub(crate) fn is_congested(&self, id: ConnectionId) -> bool {
        self.connections.get(&id).is_none_or(|lane| lane.full | lane.paused != 0)
    }

    /// Returns the lane's recent message count for load balancing, or `usize::MAX` if `share` is
    /// under backpressure there.
    pub(crate) fn load(&self, id: ConnectionId, share: Share) -> usize {
        let lane =
            self.connections.get(&id).filter(|lane| (lane.full | lane.paused) & share.bit() == 0);
        lane.map_or(usize::MAX, |lane| lane.sent as usize)
    }

    /// The application messages sent on a lane since [`Table::reset_load`].
    pub(crate) fn sent(&self, id: ConnectionId) -> u32 {
        self.connections.get(&id).map_or(0, |lane| lane.sent)
    }

    pub(crate) fn reset_load(&mut self, id: ConnectionId) {
        if let Some(lane) = self.connections.get_mut(&id) {
            lane.sent = 0;
        }
    }

    /// Admits a frame to a lane and counts it. Returns `false` if its traffic class is under
    /// backpressure or the lane is not open.
    pub(crate) fn admit_frame(
        &mut self,
        cx: &mut Context<'_>,
        id: ConnectionId,
        frame: &Frame,
    ) -> bool {
        let share = Share::of(frame).bit();
        let lane =
            self.connections.get_mut(&id).filter(|lane| (lane.full | lane.paused) & share == 0);
        let Some(lane) = lane else { return false };
        lane.sent = lane.sent.saturating_add(1);

        if let Some(flushed) = self.flushed.as_mut().filter(|_| lane.share_kib > 0) {
            *flushed = flushed.saturating_add(frame.payload_frame_len() as u32);
            if *flushed >= u32::from(lane.share_kib) << 10 {
                lane.paused |= share;
                // With a zero delay, the timer would fire before the driver could report its
                // capacity.
                cx.set_timer(Timer::Flush(id), Duration::from_nanos(1));
            }
        }
        true
    }
}
