//! The limits of the queue of one connection, and when the node is told that it is full.
//!
//! A driver keeps the frames, and a [`QueueGauge`] beside them. It writes control frames first.
//!
//! Control frames cannot wait, so a connection whose peer does not read them is closed as
//! [`CloseReason::Stalled`]. Their number alone does not show that: one turn of a node can produce a short
//! frame for each of its members or mailboxes before the driver writes any. So short frames are counted
//! together, by their bytes.
//!
//! The node's frames with payloads are never refused. [`LaneShares`](super::LaneShares) tells it which
//! kinds must wait. A simpler driver uses the gauge for that too: it reports [`Event::Congested`] while
//! an eighth of the queue is free, and then [`Event::Drained`]. One kind can then starve the others.
//!
//! [`Event::Congested`]: crate::Event::Congested
//! [`Event::Drained`]: crate::Event::Drained
//! [`CloseReason::Stalled`]: crate::CloseReason::Stalled

use crate::types::Duration;
use crate::wire::{ControlMessage, Frame};

/// The default time in which a connection that is closed on purpose must write its queue, and see
/// the peer close its side.
pub const FLUSH_DEADLINE: Duration = Duration::from_secs(5);

/// A driver reports [`Event::Heard`](crate::Event::Heard) at most this often for one connection.
pub const HEARD_EVERY: Duration = Duration::from_millis(500);

/// Shorter control frames count as one for each this many bytes.
const CONTROL_UNIT: usize = 4 << 10;

/// How much may wait to be written on one connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct QueueLimits {
    /// The bytes of frames with payloads. Default 1 MiB.
    pub payload_bytes: usize,
    /// The number of control frames. Short ones count together, as one for each 4 KiB. Default 1,024.
    pub control_frames: usize,
    /// The bytes of signals between processes on the membership connection. Processes wait at half
    /// of it. The other half is for signals that the node sends on their behalf. Default 32 MiB.
    pub signal_bytes: usize,
}

impl Default for QueueLimits {
    fn default() -> Self {
        Self { payload_bytes: 1 << 20, control_frames: 1024, signal_bytes: 32 << 20 }
    }
}

/// Counts the control frames in the queue of a connection, and knows whether it is congested.
///
/// The driver counts the bytes of frames with payloads that are not written yet: the *load*.
#[derive(Clone, Debug)]
pub struct QueueGauge {
    limits: QueueLimits,
    is_congested: bool,
    /// The bytes of the control frames, but at most [`CONTROL_UNIT`] for each.
    control_bytes: usize,
    signal_bytes: usize,
}

impl QueueGauge {
    /// For an empty queue.
    #[must_use]
    pub const fn new(limits: QueueLimits) -> Self {
        Self { limits, is_congested: false, control_bytes: 0, signal_bytes: 0 }
    }

    /// Counts a frame without a payload, if there is room for it. `enqueue` then adds it to the queue
    /// and returns its length. If this returns `false`, the connection is stalled.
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

    /// The writer has taken all control frames.
    pub const fn on_control_taken(&mut self) {
        (self.control_bytes, self.signal_bytes) = (0, 0);
    }

    /// Whether processes may send signals.
    #[must_use]
    pub const fn has_signal_room(&self) -> bool {
        self.signal_bytes < self.limits.signal_bytes / 2
    }

    /// Whether the node was told that the queue is full, and not yet that it has drained.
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

    /// Whether frames that have waited are sent at this load.
    #[must_use]
    pub const fn is_low(&self, load: usize) -> bool {
        load <= self.limits.payload_bytes / 2
    }

    /// The load has grown. Returns whether to report [`Event::Congested`](crate::Event::Congested).
    #[inline]
    pub const fn congests(&mut self, load: usize) -> bool {
        let congests = self.is_almost_full(load) && !self.is_congested;
        if congests {
            self.is_congested = true;
        }
        congests
    }

    /// The report of congestion was lost. The next frame causes another one.
    pub const fn on_report_lost(&mut self) {
        self.is_congested = false;
    }

    /// Whether the queue was congested, and has room again at this load.
    #[must_use]
    pub const fn has_drained(&self, load: usize) -> bool {
        self.is_congested && self.is_low(load)
    }

    /// The load has shrunk. Returns whether to report [`Event::Drained`](crate::Event::Drained).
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
