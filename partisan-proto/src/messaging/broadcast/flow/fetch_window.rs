//! The congestion window within which a node sends requested messages on a link.
//!
//! What is in flight cannot be canceled, and delays all other traffic on a slow link. So the window starts
//! small, and follows the queueing delay, as in TCP Vegas: it grows while the round trip does not, and
//! settles where the link queues for [`TARGET_DELAY`]. All origins share it.

use alloc::collections::VecDeque;

use crate::config::BroadcastConfig;
use crate::messaging::broadcast::run::Run;
use crate::types::{Duration, Instant, MessageId};
use crate::wire::FETCH_ACK_INTERVAL;

/// The first and the smallest size of the window, in bytes.
const MIN_SIZE: u64 = 4 * FETCH_ACK_INTERVAL;
/// The factor by which the window grows in a round trip without queueing.
const MAX_GROWTH: u64 = 4;
const TARGET_DELAY: Duration = Duration::from_millis(250);

#[derive(Debug, Default, Hash)]
pub(super) struct FetchWindow {
    /// In bytes, unless that is below [`MIN_SIZE`].
    size: u64,
    /// The frames that are not acknowledged, the oldest first.
    frames: VecDeque<SentFrame>,
    /// The bytes that were sent, and those of them that were acknowledged or written off.
    sent: u64,
    arrived: u64,
    min_round_trip: Option<Duration>,
    /// When a frame was last sent or acknowledged, and how much later a full window is written off.
    active_at: Instant,
    timeout: Duration,
}

#[derive(Clone, Copy, Debug, Hash)]
struct SentFrame {
    first: MessageId,
    count: u64,
    /// [`FetchWindow::sent`] after this frame.
    end: u64,
    sent_at: Instant,
}

impl FetchWindow {
    pub(super) const fn in_flight(&self) -> u64 {
        self.sent - self.arrived
    }

    /// The bytes that may be sent now. Any capacity admits one message.
    pub(super) fn capacity(&self) -> u64 {
        self.size.max(MIN_SIZE).saturating_sub(self.in_flight())
    }

    pub(super) fn contains(&self, id: MessageId) -> bool {
        self.frames.iter().any(|frame| frame.contains(id))
    }

    pub(super) fn on_sent(&mut self, now: Instant, run: &Run) {
        for frame in run {
            self.sent += frame.frame_len() as u64;
            let count = frame.message_count() as u64;
            self.frames.push_back(SentFrame {
                first: frame.id,
                count,
                end: self.sent,
                sent_at: now,
            });
        }
        self.active_at = now;
    }

    /// Handles the acknowledgment of a frame. The earlier ones have arrived too, or are lost.
    pub(super) fn on_arrived(&mut self, now: Instant, id: MessageId) {
        let Some(index) = self.frames.iter().position(|frame| frame.contains(id)) else { return };
        let SentFrame { end, sent_at, .. } = self.frames[index];
        self.frames.drain(..=index);
        let round_trip = now.since(sent_at);
        let min_round_trip = self.on_round_trip(round_trip);

        // Each acknowledged byte is replaced by as many as would have met the target.
        let acknowledged = end.saturating_sub(self.arrived);
        let growth = if round_trip - min_round_trip < TARGET_DELAY / MAX_GROWTH as u32 {
            MAX_GROWTH as f64
        } else {
            (min_round_trip + TARGET_DELAY).div_duration_f64(round_trip)
        };
        let replacement = (acknowledged as f64 * growth) as u64;
        let size = (self.size.max(MIN_SIZE) + replacement).saturating_sub(acknowledged);
        // A window that is not used says nothing about the link.
        self.size = size.min(MAX_GROWTH * self.in_flight());

        self.arrived += acknowledged;
        self.active_at = now;
        self.timeout = round_trip * 2;
    }

    /// Returns the shortest round trip so far.
    pub(super) fn on_round_trip(&mut self, span: Duration) -> Duration {
        *self.min_round_trip.insert(self.min_round_trip.map_or(span, |min| min.min(span)))
    }

    /// Reopens a window that has been full for so long that its frames may be lost. It then takes later
    /// messages, whose acknowledgment settles the question without a duplicate.
    pub(super) fn write_off_if_stuck(&mut self, now: Instant, config: &BroadcastConfig) {
        // A message that is larger than the window takes that much longer.
        let windows = u32::try_from(self.in_flight() / self.size.max(MIN_SIZE)).unwrap_or(u32::MAX);
        let timeout = self.timeout.max(config.max_graft_timeout.saturating_mul(windows.max(1)));
        if self.capacity() == 0 && now.since(self.active_at) >= timeout {
            self.size = MIN_SIZE;
            self.arrived = self.sent;
            self.timeout = timeout.saturating_mul(2).min(config.cache.age);
            self.frames.retain(|frame| now.since(frame.sent_at) < config.cache.age);
        }
    }

    /// Forgets an earlier transfer, because the path may have changed since.
    pub(super) fn reset_if_idle(&mut self, now: Instant, config: &BroadcastConfig) {
        if self.sent > 0 && self.capacity() > 0 && now.since(self.active_at) > config.cache.age {
            *self = Self::default();
        }
    }
}

impl SentFrame {
    fn contains(&self, id: MessageId) -> bool {
        id.origin == self.first.origin && id.sequence.wrapping_sub(self.first.sequence) < self.count
    }
}

#[cfg(test)]
mod tests {
    use alloc::sync::Arc;

    use super::*;
    use crate::messaging::broadcast::tests::net::message;
    use crate::wire::BroadcastMessage;

    const ROUND_TRIP: Duration = Duration::from_millis(100);

    fn frame(sequence: u64, len: usize) -> [Arc<BroadcastMessage>; 1] {
        [Arc::new(BroadcastMessage { payload: alloc::vec![0; len].into(), ..message(7, sequence) })]
    }

    /// Sends frames of 8 kB on a link of this rate. Returns the bytes in flight at the end.
    fn transfer(bytes_per_second: u32, span: Duration) -> u64 {
        let mut window = FetchWindow::default();
        let mut acknowledgments = VecDeque::new();
        let mut now = Instant::ZERO;
        let mut link_free_at = now;
        let mut sequence = 0;
        loop {
            while window.capacity() > 0 {
                sequence += 1;
                window.on_sent(now, &frame(sequence, 8_000));
                link_free_at =
                    link_free_at.max(now) + Duration::from_secs(8_000) / bytes_per_second;
                acknowledgments.push_back((link_free_at + ROUND_TRIP, sequence));
            }
            let (at, acknowledged) = acknowledgments.pop_front().unwrap();
            if at > Instant::ZERO + span {
                return window.in_flight();
            }
            now = at;
            window.on_arrived(now, message(7, acknowledged).id);
        }
    }

    #[test]
    fn the_window_quadruples_in_each_round_trip_of_a_fast_link() {
        let in_flight = transfer(1_000_000_000, ROUND_TRIP * 7 / 2);
        assert!((64 * MIN_SIZE..128 * MIN_SIZE).contains(&in_flight), "{in_flight}");
    }

    #[test]
    fn the_window_settles_at_the_target_delay() {
        let in_flight = transfer(1_000_000, Duration::from_secs(10));
        assert!((320_000..380_000).contains(&in_flight), "{in_flight}");
    }

    #[test]
    fn the_window_stays_small_on_a_slow_link() {
        assert!(transfer(10_000, Duration::from_secs(60)) < 2 * MIN_SIZE);
    }

    #[test]
    fn a_large_message_gets_the_time_of_its_size() {
        let config = BroadcastConfig::default();
        let mut window = FetchWindow::default();
        window.on_sent(Instant::ZERO, &frame(1, 10 * MIN_SIZE as usize));
        for (factor, is_open) in [(9, false), (10, true)] {
            window.write_off_if_stuck(Instant::ZERO + config.max_graft_timeout * factor, &config);
            assert_eq!(window.capacity() > 0, is_open);
        }
    }

    #[test]
    fn a_stuck_window_reopens_at_doubling_intervals() {
        let config = BroadcastConfig::default();
        let mut window = FetchWindow::default();
        let mut now = Instant::ZERO;
        for factor in [1, 2, 4] {
            window.on_sent(now, &frame(factor.into(), MIN_SIZE as usize));
            for is_open in [false, true] {
                now += config.max_graft_timeout * factor / 2;
                window.write_off_if_stuck(now, &config);
                assert_eq!(window.capacity() > 0, is_open);
            }
        }

        // The acknowledgment of the second frame shows that the first is no longer on its way.
        window.on_arrived(now, message(7, 2).id);
        assert_eq!([1, 4].map(|sequence| window.contains(message(7, sequence).id)), [false, true]);
    }
}
