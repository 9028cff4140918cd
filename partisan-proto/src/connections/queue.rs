//! The limits of a connection's send queue, and when to report congestion to the node.
//!
//! The driver stores the frames, and tracks them with a [`QueueGauge`]. It writes control frames
//! first.
//!
//! Control frames are exempt from backpressure, so a connection whose peer does not read them is
//! closed as [`CloseReason::Stalled`]. A frame count alone cannot detect this, because one step of
//! a node can produce a short frame for each member or mailbox before the driver writes any. So
//! short frames are counted by their total size.
//!
//! The driver never rejects the node's payload frames. Instead, [`LaneShares`](super::LaneShares)
//! tells the node which traffic classes must wait. A simpler driver can use the gauge for this too:
//! it reports [`Event::Congested`] when only an eighth of the queue is free, and later
//! [`Event::Drained`]. One traffic class can then starve the others.
//!
//! [`Event::Congested`]: crate::Event::Congested
//! [`Event::Drained`]: crate::Event::Drained
//! [`CloseReason::Stalled`]: crate::types::CloseReason::Stalled

use crate::interface::SEND_QUEUE_BYTES;
use crate::types::Duration;
use crate::wire::{ControlMessage, Frame};

/// The default timeout for a graceful close: the connection must flush its queue, and see the peer
/// close its side.
pub const FLUSH_DEADLINE: Duration = Duration::from_secs(5);

/// The minimum interval between two [`Event::Heard`](crate::Event::Heard) reports for one
/// connection.
pub const HEARD_EVERY: Duration = Duration::from_millis(500);

/// Short control frames count as one frame per this many bytes in total.
const CONTROL_UNIT: usize = 4 << 10;

/// The capacity of one connection's send queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct QueueLimits {
    /// The maximum total size of payload frames, in bytes. Default 1 MiB.
    pub payload_bytes: usize,
    /// The maximum number of control frames. Short ones count as one frame per 4 KiB in total.
    /// Default 1,024.
    pub control_frames: usize,
    /// The maximum total size of process signals on the membership connection, in bytes.
    /// Backpressure on processes starts at half of it. The other half is reserved for signals that
    /// the node sends on their behalf. Default 32 MiB.
    pub signal_bytes: usize,
}

impl Default for QueueLimits {
    fn default() -> Self {
        Self { payload_bytes: SEND_QUEUE_BYTES, control_frames: 1024, signal_bytes: 32 << 20 }
    }
}

/// Tracks the control frames in a connection's send queue, and whether the queue is congested.
///
/// The driver itself tracks the *load*: the bytes of payload frames that are not yet written.
#[derive(Clone, Debug)]
pub struct QueueGauge {
    limits: QueueLimits,
    is_congested: bool,
    /// The bytes of the control frames, but at most [`CONTROL_UNIT`] for each.
    control_bytes: usize,
    signal_bytes: usize,
}

impl QueueGauge {
    /// Creates a gauge for an empty queue.
    #[must_use]
    pub const fn new(limits: QueueLimits) -> Self {
        Self { limits, is_congested: false, control_bytes: 0, signal_bytes: 0 }
    }

    /// Admits a control frame if the queue has capacity, and calls `enqueue`, which must queue the
    /// frame and return its length. Returns `false` if the connection is stalled.
    pub fn admit_control(&mut self, frame: &Frame, enqueue: impl FnOnce() -> usize) -> bool {
        match frame {
            Frame::Control(ControlMessage::Process(_)) => {
                if self.signal_bytes >= self.limits.signal_bytes {
                    return false;
                }
                self.signal_bytes += enqueue();
            }
            _ if self.control_bytes / CONTROL_UNIT >= self.limits.control_frames => return false,
            _ => self.control_bytes += enqueue().min(CONTROL_UNIT),
        }
        true
    }

    /// Records that the writer has taken all control frames from the queue.
    pub const fn on_control_taken(&mut self) {
        self.control_bytes = 0;
        self.signal_bytes = 0;
    }

    /// Whether processes may send signals.
    #[must_use]
    pub const fn has_signal_room(&self) -> bool {
        self.signal_bytes < self.limits.signal_bytes / 2
    }

    /// Whether congestion has been reported to the node, and not yet cleared.
    #[must_use]
    pub const fn is_congested(&self) -> bool {
        self.is_congested
    }

    /// Whether frames with payloads must wait at this load.
    #[must_use]
    #[inline]
    pub const fn is_almost_full(&self, load: usize) -> bool {
        load >= self.limits.payload_bytes - self.limits.payload_bytes / 8
    }

    /// Whether this load is at or below the low watermark, at which waiting frames are sent.
    #[must_use]
    pub const fn is_low(&self, load: usize) -> bool {
        load <= self.limits.payload_bytes / 2
    }

    /// Records an increased load. Returns whether to report
    /// [`Event::Congested`](crate::Event::Congested).
    #[inline]
    pub const fn congests(&mut self, load: usize) -> bool {
        let congests = self.is_almost_full(load) && !self.is_congested;
        if congests {
            self.is_congested = true;
        }
        congests
    }

    /// Records that the congestion report was lost, so that the next frame triggers another.
    pub const fn on_report_lost(&mut self) {
        self.is_congested = false;
    }

    /// Whether the queue is marked as congested, but this load is at or below the low watermark.
    #[must_use]
    pub const fn has_drained(&self, load: usize) -> bool {
        self.is_congested && self.is_low(load)
    }

    /// Records a decreased load. Returns whether to report
    /// [`Event::Drained`](crate::Event::Drained).
    pub const fn drains(&mut self, load: usize) -> bool {
        let drains = self.has_drained(load);
        self.is_congested &= !drains;
        drains
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::{MonitorId, Serial};
    use crate::wire::ProcessMessage;

    const LIMITS: QueueLimits =
        QueueLimits { payload_bytes: 800, control_frames: 2, signal_bytes: 100 };
    const PING: Frame = Frame::Control(ControlMessage::Ping { id: 1 });

    #[test]
    fn congestion_is_reported_once_and_ends_at_half_of_the_limit() {
        let mut gauge = QueueGauge::new(LIMITS);
        // Congestion begins at 7/8 of the 800 bytes.
        assert_eq!([699, 700, 800].map(|load| gauge.congests(load)), [false, true, false]);
        assert_eq!([401, 400, 0].map(|load| gauge.drains(load)), [false, true, false]);
        assert!(gauge.congests(700));
    }

    #[test]
    fn control_frames_beyond_the_limit_stall_the_connection() {
        let mut gauge = QueueGauge::new(LIMITS);
        assert_eq!([(); 3].map(|()| gauge.admit_control(&PING, || 60_000)), [true, true, false]);

        gauge.on_control_taken();
        let admitted = (0..10_000).take_while(|_| gauge.admit_control(&PING, || 8)).count();
        assert_eq!(admitted, 2 * CONTROL_UNIT / 8, "short frames count together");
    }

    #[test]
    fn signals_have_their_own_limit_and_processes_wait_at_half_of_it() {
        let monitor = MonitorId { owner: Serial(1), number: 1 };
        let seen = ProcessMessage::DownSeen { monitor };
        let seen = Frame::Control(ControlMessage::Process(seen.into()));
        let mut gauge = QueueGauge::new(LIMITS);

        for count in 1..=10 {
            assert!(gauge.admit_control(&seen, || 10));
            assert_eq!(gauge.has_signal_room(), count < 5);
        }
        assert!(!gauge.admit_control(&seen, || 10) && gauge.admit_control(&PING, || 9));

        gauge.on_control_taken();
        assert!(gauge.has_signal_room());
    }
}
