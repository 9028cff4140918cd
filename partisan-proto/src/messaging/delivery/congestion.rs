//! The congestion window of a [path of relays](super::relay_path).
//!
//! Relays apply no backpressure, and `relay_window` large messages can overflow their send queues.
//! So once a message is missing, a window limits the bytes of each channel on the path, as in TCP:
//!
//! | [`Phase`] | Begins when | Limits | Growth per round trip |
//! |---|---|---|---|
//! | `Unlimited` | the path is new | nothing | |
//! | `SlowStart` | a message is missing, and again at each further one | retransmissions | doubles |
//! | `AfterOverflow` | a message is missing after a relay has reported drops | all messages | a quarter |
//!
//! - **Slow start** begins small. Relays drop flooded messages without a report, and a flooded probe can
//!   overtake them on another path. Repeating them all at once would overflow a slow path. Only
//!   retransmissions count, because a message for an unregistered name is missing too, and says nothing
//!   about the path.
//! - **An overflow** halves the window for each drop that a relay has reported. A relay also reports a
//!   message that it had to flood, so the reports count only when a message of more than
//!   [`MAX_SMALL_BYTES`] turns out to be missing. The first one counts only if a channel has more than
//!   [`SEND_QUEUE_BYTES`] in flight.
//!
//! A long path needs a window beyond one send queue, but on a slow path that would overflow the queue.
//! Acknowledgements are late on both. So the window grows that far only while little of it waits in
//! queues, which the sender estimates from the [`BaseDelay`], as in TCP Vegas.

use core::cmp::Reverse;

use crate::interface::SEND_QUEUE_BYTES;
use crate::types::ordered::OrderedMap;
use crate::types::{ChannelId, Duration};

/// The window exceeds one send queue only while fewer of its bytes wait in queues. The rest of the queue
/// takes what the window grows by until the sender sees the delay.
const MAX_WAITING_BYTES: usize = SEND_QUEUE_BYTES / 2;
/// A message of at most this size need not wait for the window, so that a large one does not delay
/// other lanes.
pub(super) const MAX_SMALL_BYTES: usize = 4 << 10;
/// The smallest window, in bytes.
const MIN_WINDOW_BYTES: usize = SEND_QUEUE_BYTES / 8;
/// After an overflow, the window grows by one byte for this many that leave the path.
const WINDOW_GROWTH_RATIO: usize = 4;

/// The bytes in flight on one path, and their limit.
#[derive(Debug, Default, Hash)]
pub(super) struct CongestionWindow {
    phase: Phase,
    /// What the window becomes if the reported drops are real.
    max_bytes_after_drops: Option<usize>,
    /// `None` until a message is acknowledged, and again after each overflow.
    base_delay: Option<BaseDelay>,
    in_flight: OrderedMap<ChannelId, InFlight>,
}

#[derive(Clone, Copy, Debug, Default, Hash)]
enum Phase {
    #[default]
    Unlimited,
    SlowStart {
        max_bytes: usize,
    },
    AfterOverflow {
        max_bytes: usize,
    },
}

/// What one message adds to the bytes in flight.
#[derive(Clone, Copy, Debug, Hash)]
pub(super) struct Load {
    pub(super) channel: ChannelId,
    pub(super) bytes: usize,
    pub(super) is_retransmission: bool,
}

/// The bytes of one channel that may be queued on the path.
#[derive(Clone, Copy, Debug, Default, Hash)]
struct InFlight {
    all: usize,
    retransmitted: usize,
}

/// The time from a message to its acknowledgement if it waits in no queue.
///
/// Of two samples, the greater is the better. Size comes first, because each relay receives a whole
/// message before it forwards it, so large messages would seem to wait if small ones set the standard.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
struct BaseDelay {
    /// The binary logarithm of the message's size.
    size_class: Option<u32>,
    delay: Reverse<Duration>,
}

impl CongestionWindow {
    /// The limit for each channel, if there is one.
    #[cfg(test)]
    pub(super) const fn max_bytes(&self) -> Option<usize> {
        match self.phase {
            Phase::Unlimited => None,
            Phase::SlowStart { max_bytes } | Phase::AfterOverflow { max_bytes } => Some(max_bytes),
        }
    }

    /// Whether the window applies to a message.
    pub(super) const fn limits(&self, is_retransmission: bool) -> bool {
        is_retransmission || matches!(self.phase, Phase::AfterOverflow { .. })
    }

    /// Whether the window admits another message of a channel. It may be of any size.
    pub(super) fn has_room(&self, channel: ChannelId) -> bool {
        self.in_flight.get(&channel).is_none_or(|in_flight| self.admits(in_flight))
    }

    /// Whether the window admits another message of every channel.
    pub(super) fn has_room_for_all(&self) -> bool {
        self.in_flight.values().all(|in_flight| self.admits(in_flight))
    }

    pub(super) fn add(&mut self, load: Load) {
        let in_flight = self.in_flight.entry(load.channel).or_default();
        in_flight.all += load.bytes;
        in_flight.retransmitted += load.retransmitted_bytes();
    }

    /// Takes back [`Self::add`], for a message that is no longer on the path.
    pub(super) fn remove(&mut self, load: Load) {
        let in_flight = self.in_flight.entry(load.channel).or_default();
        in_flight.all -= load.bytes;
        in_flight.retransmitted -= load.retransmitted_bytes();
    }

    /// Takes the time until a message's acknowledgement as a sample of the base delay.
    pub(super) fn on_acknowledged(&mut self, load: Load, delay: Duration) {
        // The acknowledgement of a retransmission may be meant for its original (Karn's rule).
        if !load.is_retransmission {
            let size_class = load.bytes.checked_ilog2();
            let sample = BaseDelay { size_class, delay: Reverse(delay) };
            self.base_delay = self.base_delay.max(Some(sample));
        }
    }

    /// Grows the window for a message that has completed after `delay`. It `is_prompt` if that was
    /// before it needed a probe.
    pub(super) fn grow(&mut self, bytes: usize, delay: Duration, is_prompt: bool) {
        let (window, growth) = match &mut self.phase {
            Phase::Unlimited => return,
            Phase::SlowStart { max_bytes } => (max_bytes, bytes),
            Phase::AfterOverflow { max_bytes } => (max_bytes, bytes / WINDOW_GROWTH_RATIO),
        };

        let waiting_bytes = self.base_delay.map_or(0, |base| base.waiting_bytes(*window, delay));
        let can_exceed_queue = is_prompt || waiting_bytes < MAX_WAITING_BYTES;
        let max = if can_exceed_queue { usize::MAX } else { SEND_QUEUE_BYTES.max(*window) };
        *window = window.saturating_add(growth).min(max);
    }

    /// Handles a message of this size that has turned out to be missing.
    pub(super) fn on_missing(&mut self, bytes: usize) {
        // One large message can fill a queue, which then drops small ones. No window prevents that.
        if let Some(max_bytes) = self.max_bytes_after_drops.take_if(|_| bytes > MAX_SMALL_BYTES) {
            self.phase = Phase::AfterOverflow { max_bytes };
            // A relay also drops messages when its path breaks, and the next path may be longer.
            self.base_delay = None;
        } else if !matches!(self.phase, Phase::AfterOverflow { .. }) {
            self.phase = Phase::SlowStart { max_bytes: MIN_WINDOW_BYTES };
        }
    }

    /// Handles a relay's report that it could not forward a message.
    pub(super) fn on_dropped(&mut self) {
        let window = self.max_bytes_after_drops.or_else(|| {
            let bytes = self.in_flight.values().map(|it| it.all).max().unwrap_or(0);
            match self.phase {
                Phase::AfterOverflow { max_bytes } => Some(bytes.min(max_bytes)),
                // A relay sends the same report if a session has broken. So blame this sender only
                // if its messages could fill a send queue of the default size.
                _ => (bytes > SEND_QUEUE_BYTES).then_some(bytes),
            }
        });
        self.max_bytes_after_drops = window.map(|window| MIN_WINDOW_BYTES.max(window / 2));
    }

    const fn admits(&self, in_flight: &InFlight) -> bool {
        match self.phase {
            Phase::Unlimited => true,
            Phase::SlowStart { max_bytes } => in_flight.retransmitted < max_bytes,
            Phase::AfterOverflow { max_bytes } => in_flight.all < max_bytes,
        }
    }
}

impl Load {
    const fn retransmitted_bytes(self) -> usize {
        if self.is_retransmission { self.bytes } else { 0 }
    }
}

impl BaseDelay {
    /// How many bytes of a full window wait in queues, if a message takes `delay`.
    fn waiting_bytes(self, window: usize, delay: Duration) -> usize {
        let waited = delay.saturating_sub(self.delay.0);
        let bytes = (window as u128 * waited.as_nanos()).checked_div(delay.as_nanos());
        bytes.unwrap_or(0) as usize
    }
}
