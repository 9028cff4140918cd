//! Which frames the node may send on a lane.
//!
//! The driver reports which shares are full, but only after a step. In one step the node could send all
//! that has waited, up to 64 MiB of acknowledged messages, and all other shares would wait behind that.
//! So a flush pauses after the size of one share, and a timer continues it.

use super::Connections;
use crate::interface::{Context, Room, Share, Timer};
use crate::types::planted::Bug;
use crate::types::{ConnectionId, Duration};
use crate::wire::Frame;

impl Connections {
    /// Takes the report of the driver. Returns whether a share has room again.
    pub(crate) fn set_room(&mut self, id: ConnectionId, room: Room) -> bool {
        let Some(connection) = self.table.get_mut(&id) else { return false };
        let before = connection.full | connection.paused;
        connection.full = if Bug::IgnoresFullQueue.is_planted() { 0 } else { room.full };
        (connection.paused, connection.share_kib) = (0, room.share_kib);
        room == Room::ALL || before & !room.full != 0
    }

    /// Ends the pause of a flush. Returns whether there was one.
    pub(crate) fn end_pause(&mut self, id: ConnectionId) -> bool {
        self.table.get_mut(&id).is_some_and(|lane| core::mem::take(&mut lane.paused) != 0)
    }

    /// Begins or ends a flush: the frames in between have waited for room.
    pub(crate) fn set_flushing(&mut self, is_flushing: bool) {
        self.flushed = is_flushing.then_some(0);
    }

    /// Whether frames of any share may wait for this lane.
    pub(crate) fn is_congested(&self, id: ConnectionId) -> bool {
        self.table.get(&id).is_none_or(|lane| lane.full | lane.paused != 0)
    }

    /// How many messages this lane has carried lately; the greatest number when the share is full.
    pub(crate) fn load(&self, id: ConnectionId, share: Share) -> usize {
        let lane = self.table.get(&id).filter(|lane| (lane.full | lane.paused) & share.bit() == 0);
        lane.map_or(usize::MAX, |lane| lane.sent as usize)
    }

    /// Counts another frame on a lane. Returns `false` if its share is full, or the lane is not open.
    pub(crate) fn admit_frame(
        &mut self,
        cx: &mut Context<'_>,
        id: ConnectionId,
        frame: &Frame,
    ) -> bool {
        let share = Share::of(frame).bit();
        let lane = self.table.get_mut(&id).filter(|lane| (lane.full | lane.paused) & share == 0);
        let Some(lane) = lane else { return false };
        lane.sent = lane.sent.saturating_add(1);
        if let Some(flushed) = self.flushed.as_mut().filter(|_| lane.share_kib > 0) {
            *flushed = flushed.saturating_add(frame.payload_frame_len() as u32);
            if *flushed >= u32::from(lane.share_kib) << 10 {
                lane.paused |= share;
                // A timer that is due at once would fire before the driver could report.
                cx.set_timer(Timer::Flush(id), Duration::from_nanos(1));
            }
        }
        true
    }
}
