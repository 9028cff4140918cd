//! Tells a relayed message that is still queued on its path from one that was dropped.
//!
//! The sender sees only the first of the queues on the path. So a message that has timed out is not
//! retransmitted until a *probe* has followed it to the receiver. Each lane is FIFO on each hop, so
//! the probe's answer proves that nothing before it is queued any more, and it acknowledges all that
//! has arrived. If the path stays silent for `retransmit_most`, the message is retransmitted anyway.
//!
//! A probe is an empty acknowledged message for a process that does not exist, and takes a sequence
//! number. The receiver answers by rejecting it.
//!
//! Once a message is missing, a [congestion window](super::congestion) limits the bytes on the path.

use alloc::vec::Vec;
use core::ops::Range;

use bytes::Bytes;

use super::congestion::{CongestionWindow, Load};
use super::progress::{PROBE_OWNER, probe_after};
use super::receivers::NO_RECEIVER;
use crate::channels::routing::select_lane;
use crate::config::{Config, DeliveryConfig};
use crate::interface::{Lane, Parcel};
use crate::types::ordered::OrderedMap;
use crate::types::{ChannelId, Duration, Incarnation, Instant, NodeId};
use crate::wire::{Acknowledgement, Destination, ProcessAt, RelayedFrame, Terms};

const PROBE_RECEIVER: ProcessAt = ProcessAt { birth: Incarnation::NONE, serial: PROBE_OWNER };
/// Beyond this many unanswered probes, the oldest is forgotten.
const MAX_PROBES: usize = 1 << 10;

/// A channel and the index of one of its lanes.
type LaneIndex = (ChannelId, usize);

/// What the sender knows about the relays that lead to one receiver.
#[derive(Debug, Default, Hash)]
pub(super) struct RelayPath {
    /// The messages that may still be queued on the path, by sequence number.
    queued: OrderedMap<u64, Queued>,
    /// Counts the bytes of `queued`.
    pub(super) window: CongestionWindow,
    lanes: OrderedMap<LaneIndex, LaneProbing>,
    /// The lane and the send time of each unanswered probe, by sequence number.
    probes: OrderedMap<u64, (LaneIndex, Instant)>,
    /// When the last acknowledgement arrived.
    heard_at: Instant,
    /// When the last message was sent.
    pub(super) used_at: Instant,
}

#[derive(Debug, Hash)]
struct Queued {
    load: Load,
    /// The lanes that it may take. Without an ordering key, each hop chooses any.
    lanes: Range<usize>,
    sent_at: Instant,
    /// When it is old enough for a probe.
    probe_at: Instant,
}

#[derive(Debug, Default, Hash)]
struct LaneProbing {
    /// All that was sent before this time has left the path.
    passed_before: Instant,
    probed_at: Instant,
    /// How many probes were sent since the receiver was last heard.
    attempts: u32,
}

impl RelayPath {
    pub(super) fn may_be_queued(&self, sequence: u64) -> bool {
        self.queued.contains_key(&sequence)
    }

    /// The messages that may still be queued, in ascending order.
    pub(super) fn queued(&self) -> impl Iterator<Item = u64> {
        self.queued.keys().copied()
    }

    pub(super) const fn queued_count(&self) -> usize {
        self.queued.len()
    }

    pub(super) fn on_sent(
        &mut self,
        now: Instant,
        config: &Config,
        sequence: u64,
        Lane { channel, key }: Lane,
        bytes: usize,
        is_retransmission: bool,
    ) {
        let count = lane_count(config, channel);
        let lanes = key.map(|key| select_lane(key, count)).map_or(0..count, |lane| lane..lane + 1);
        let probe_at = now + probe_after(&config.delivery);
        let load = Load { channel, bytes, is_retransmission };
        self.remove(sequence);
        self.queued.insert(sequence, Queued { load, lanes, sent_at: now, probe_at });
        self.window.add(load);
        self.used_at = now;
    }

    /// Handles a message that was acknowledged or has failed.
    pub(super) fn on_completed(&mut self, sequence: u64) {
        let Some(Queued { load, sent_at, probe_at, .. }) = self.remove(sequence) else { return };
        let is_prompt = (sent_at..probe_at).contains(&self.heard_at);
        self.window.grow(load.bytes, self.heard_at.since(sent_at), is_prompt);
    }

    /// Handles a message of this size that will be retransmitted.
    pub(super) fn on_abandoned(&mut self, sequence: u64, bytes: usize) {
        self.remove(sequence);
        self.window.on_missing(bytes);
    }

    /// Handles an acknowledgement. Returns whether it answers a probe.
    pub(super) fn on_acknowledgement(&mut self, now: Instant, ack: &Acknowledgement) -> bool {
        self.heard_at = now;

        let rejected = ack.newest.iter().filter(|(place, _)| *place == NO_RECEIVER);
        let rejected = rejected.map(|(_, sequence)| (*sequence, *sequence));
        let ranges = ack.also.iter().copied().chain([(0, ack.upto)]).chain(rejected);
        let mut is_answer = false;
        for (first, last) in ranges.filter(|(first, last)| first <= last) {
            for (_, message) in self.queued.range(first..=last) {
                self.window.on_acknowledged(message.load, now.since(message.sent_at));
            }

            for (_, (lane, sent_at)) in self.probes.range(first..=last) {
                let lane = self.lanes.entry(*lane).or_default();
                lane.passed_before = lane.passed_before.max(*sent_at);
                is_answer = true;
            }
        }

        if is_answer {
            let lanes = core::mem::take(&mut self.lanes);
            let passed_before =
                |lane| lanes.get(&lane).map_or(Instant::ZERO, |it| it.passed_before);
            self.probes.retain(|_, (lane, sent_at)| passed_before(*lane) < *sent_at);
            self.retain(|it| it.lanes().any(|lane| passed_before(lane) <= it.sent_at));
            self.lanes = lanes;
        }
        is_answer
    }

    /// Returns the probes to send, each with its lane and its sequence number. `last` is the last
    /// sequence number that was assigned.
    pub(super) fn poll(
        &mut self,
        now: Instant,
        config: &Config,
        last: &mut u64,
    ) -> Vec<(Lane, u64)> {
        let delivery = &config.delivery;
        let heard_at = self.heard_at;
        self.retain(|it| now < it.sent_at.max(heard_at) + delivery.retransmit_most);

        let mut probes = Vec::new();
        for queued in self.queued.values().filter(|it| it.probe_at <= now) {
            for index in queued.lanes() {
                let lane = self.lanes.entry(index).or_default();
                if lane.passed_before <= queued.sent_at && lane.take_turn(now, heard_at, delivery) {
                    *last += 1;
                    self.probes.insert(*last, (index, now));
                    probes.push((lane_at(config, index), *last));
                }
            }
        }

        while self.probes.len() > MAX_PROBES {
            self.probes.pop_first();
        }
        probes
    }

    fn remove(&mut self, sequence: u64) -> Option<Queued> {
        self.queued.remove(&sequence).inspect(|message| self.window.remove(message.load))
    }

    fn retain(&mut self, may_be_queued: impl Fn(&Queued) -> bool) {
        self.queued.retain(|_, message| {
            let is_kept = may_be_queued(message);
            if !is_kept {
                self.window.remove(message.load);
            }
            is_kept
        });
    }
}

impl Queued {
    fn lanes(&self) -> impl Iterator<Item = LaneIndex> {
        self.lanes.clone().map(|lane| (self.load.channel, lane))
    }
}

impl LaneProbing {
    /// Whether the next probe is due, in which case it counts as sent.
    ///
    /// A probe for a dead node floods the cluster, so the interval doubles after every second one.
    /// Half of the probes then go exactly when a message to a connected node would be retransmitted.
    fn take_turn(&mut self, now: Instant, heard_at: Instant, config: &DeliveryConfig) -> bool {
        let attempts = if heard_at > self.probed_at { 0 } else { self.attempts };
        let backoff = probe_after(config).saturating_mul(1 << (attempts / 2).min(16));
        let interval = backoff.clamp(Duration::from_nanos(1), config.retransmit_most);
        let is_due = self.attempts == 0 || self.probed_at + interval <= now;
        if is_due {
            self.probed_at = now;
            self.attempts = attempts.saturating_add(1);
        }
        is_due
    }
}

/// Packages a probe for the relay component. `floor` is the lowest unacknowledged sequence number.
pub(super) fn probe(to: NodeId, Lane { channel, key }: Lane, sequence: u64, floor: u64) -> Parcel {
    let cargo = RelayedFrame::Reliable { sequence, floor, terms: Terms::default() };
    let destination = Destination::Process(PROBE_RECEIVER);
    Parcel { to, channel, key, cargo, destination, payload: Bytes::new() }
}

#[inline]
pub(crate) fn is_relayed_probe(destination: &Destination, payload: &[u8]) -> bool {
    payload.is_empty() && *destination == Destination::Process(PROBE_RECEIVER)
}

fn lane_count(config: &Config, channel: ChannelId) -> usize {
    config.channels.options(channel).map_or(1, |options| options.parallelism.into())
}

/// Finds an ordering key that selects this lane on each hop.
fn lane_at(config: &Config, (channel, index): LaneIndex) -> Lane {
    let count = lane_count(config, channel);
    let key = (0..=u64::MAX).find(|key| select_lane(*key, count) == index);
    Lane { channel, key: key.filter(|_| count > 1) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::connections::tests::net::channels;
    use crate::interface::SEND_QUEUE_BYTES;
    use crate::messaging::delivery::congestion::MAX_SMALL_BYTES;
    use crate::types::Bounded;

    const NARROW: Lane = Lane { channel: ChannelId::DEFAULT, key: None };
    const WIDE: Lane = Lane { channel: ChannelId(2), key: None };

    /// A path, and the last sequence number.
    struct Sender {
        config: Config,
        path: RelayPath,
        last: u64,
    }

    impl Sender {
        fn new() -> Self {
            let config = Config { channels: channels(&[("wide", 4)]), ..Config::default() };
            Self { config, path: RelayPath::default(), last: 0 }
        }

        fn send(&mut self, millis: u64, lane: Lane, bytes: usize) -> u64 {
            self.last += 1;
            let is_retransmission = false;
            self.path.on_sent(at(millis), &self.config, self.last, lane, bytes, is_retransmission);
            self.last
        }

        fn poll(&mut self, millis: u64) -> Vec<(Lane, u64)> {
            self.path.poll(at(millis), &self.config, &mut self.last)
        }

        fn reject(&mut self, millis: u64, probe: u64) -> bool {
            let newest = Bounded::from_first([(NO_RECEIVER, probe)]);
            let ack = Acknowledgement { upto: 0, also: Bounded::default(), newest };
            self.path.on_acknowledgement(at(millis), &ack)
        }

        /// Acknowledges one message. Returns by how much the window grows.
        fn acknowledge(&mut self, millis: u64, message: u64) -> usize {
            let before = self.path.window.max_bytes().unwrap_or(0);
            let also = Bounded::from_first([(message, message)]);
            let ack = Acknowledgement { upto: 0, also, newest: Bounded::default() };
            self.path.on_acknowledgement(at(millis), &ack);
            self.path.on_completed(message);
            self.path.window.max_bytes().unwrap_or(0) - before
        }

        /// Sends a message that is acknowledged at the end of a span of milliseconds. Returns by how
        /// much the window grows.
        fn round_trip(&mut self, span: Range<u64>, bytes: usize) -> usize {
            let message = self.send(span.start, NARROW, bytes);
            self.acknowledge(span.end, message)
        }

        fn has_overflowed(&self) -> bool {
            let is_retransmission = false;
            self.path.window.limits(is_retransmission)
        }

        /// The times of the probes in a span of milliseconds.
        fn probe_times(&mut self, span: Range<u64>) -> Vec<u64> {
            span.step_by(250).filter(|millis| !self.poll(*millis).is_empty()).collect()
        }
    }

    fn at(millis: u64) -> Instant {
        Instant::ZERO + Duration::from_millis(millis)
    }

    #[test]
    fn an_answer_covers_only_the_messages_before_its_probe() {
        let mut sender = Sender::new();
        sender.send(0, NARROW, 1);
        let [(_, probe)] = sender.poll(500)[..] else { panic!() };
        let later = sender.send(500, NARROW, 1);
        sender.poll(1_000);

        assert!(!sender.reject(1_100, later));
        assert!(sender.reject(1_200, probe));
        assert_eq!(Vec::from_iter(sender.path.queued()), [later]);
    }

    #[test]
    fn the_acknowledgement_of_a_probe_answers_it_too() {
        let mut sender = Sender::new();
        let message = sender.send(0, NARROW, 1);
        let [(_, probe)] = sender.poll(500)[..] else { panic!() };

        let also = Bounded::from_first([(probe, probe)]);
        let ack = Acknowledgement { upto: 0, also, newest: Bounded::default() };
        assert!(sender.path.on_acknowledgement(at(600), &ack));
        assert!(!sender.path.may_be_queued(message));
    }

    #[test]
    fn a_message_waits_for_the_probes_of_all_lanes_that_it_may_have_taken() {
        let mut sender = Sender::new();
        let unkeyed = sender.send(0, WIDE, 1);
        let keyed = sender.send(0, Lane { key: Some(77), ..WIDE }, 1);

        let mut probes = sender.poll(500);
        assert_eq!(probes.len(), 4);
        probes.sort_by_key(|(lane, _)| select_lane(lane.key.unwrap(), 4) != select_lane(77, 4));
        for (_, probe) in probes {
            assert!(sender.path.may_be_queued(unkeyed));
            sender.reject(600, probe);
            assert!(!sender.path.may_be_queued(keyed));
        }
        assert!(!sender.path.may_be_queued(unkeyed));
    }

    #[test]
    fn probes_slow_down_only_while_the_receiver_is_silent() {
        let mut sender = Sender::new();
        sender.send(0, NARROW, 1);
        let times = [500, 1_000, 2_000, 3_000, 5_000, 7_000, 11_000, 15_000];
        assert_eq!(sender.probe_times(0..16_000), times);

        sender.reject(15_900, u64::MAX);
        assert_eq!(sender.probe_times(16_000..17_000), [16_000, 16_500]);
    }

    #[test]
    fn a_message_counts_as_lost_after_the_longest_timeout_of_silence() {
        let mut sender = Sender::new();
        let message = sender.send(0, NARROW, 1);
        sender.reject(10_000, u64::MAX);
        for (millis, may_be_queued) in [(39_999, true), (40_000, false)] {
            sender.poll(millis);
            assert_eq!(sender.path.may_be_queued(message), may_be_queued);
        }
    }

    #[test]
    fn unanswered_probes_are_bounded() {
        let mut sender = Sender::new();
        sender.send(0, NARROW, 1);
        for second in 1..=2 * MAX_PROBES as u64 {
            sender.reject(1_000 * second, u64::MAX);
            sender.poll(1_000 * second + 1);
        }
        assert_eq!(sender.path.probes.len(), MAX_PROBES);
    }

    /// A sender whose relay has dropped some of four messages of 1 MiB, the first among them.
    fn overflowed(drops: usize) -> (Sender, [u64; 4]) {
        let mut sender = Sender::new();
        let messages = [(); 4].map(|()| sender.send(0, NARROW, 1 << 20));
        (0..drops).for_each(|_| sender.path.window.on_dropped());
        assert!(sender.path.window.has_room_for_all(), "the relay may have flooded them");
        sender.path.on_abandoned(messages[0], 1 << 20);
        (sender, messages)
    }

    #[test]
    fn each_drop_halves_the_window_once_a_message_is_missing() {
        let windows = [0, 1, 2, 9].map(|drops| overflowed(drops).0.path.window.max_bytes());
        assert_eq!(windows, [Some(128 << 10), Some(2 << 20), Some(1 << 20), Some(128 << 10)]);
    }

    #[test]
    fn a_drop_is_no_overflow_if_the_messages_fit_in_a_send_queue() {
        let mut sender = Sender::new();
        let [first, ..] = [(); 4].map(|()| sender.send(0, NARROW, SEND_QUEUE_BYTES / 4));
        sender.path.window.on_dropped();
        sender.path.on_abandoned(first, SEND_QUEUE_BYTES / 4);
        assert!(!sender.has_overflowed() && sender.path.window.has_room_for_all());
    }

    #[test]
    fn a_drop_is_no_overflow_if_only_small_messages_are_missing() {
        for (bytes, is_overflow) in [(MAX_SMALL_BYTES, false), (MAX_SMALL_BYTES + 1, true)] {
            let mut sender = Sender::new();
            sender.send(0, NARROW, 2 * SEND_QUEUE_BYTES);
            let missing = sender.send(0, NARROW, bytes);
            sender.path.window.on_dropped();
            sender.path.on_abandoned(missing, bytes);
            assert_eq!(sender.has_overflowed(), is_overflow);
        }
    }

    #[test]
    fn slow_start_limits_only_retransmissions() {
        let (Sender { mut path, config, .. }, [missing, ..]) = overflowed(0);
        assert!(path.window.has_room_for_all());

        let is_retransmission = true;
        path.on_sent(at(1_000), &config, missing, NARROW, 1 << 20, is_retransmission);
        assert!(!path.window.has_room(NARROW.channel) && !path.window.has_room_for_all());
        assert!(path.window.limits(is_retransmission) && !path.window.limits(!is_retransmission));
    }

    #[test]
    fn slow_start_exceeds_one_send_queue_only_while_little_of_it_waits() {
        // The first acknowledgement raises the window to 1,152 KiB.
        for (millis, growth) in [(8_999, 1 << 20), (9_000, 0)] {
            let (mut sender, messages) = overflowed(0);
            sender.acknowledge(5_000, messages[1]);
            assert_eq!(sender.acknowledge(millis, messages[2]), growth);
        }
    }

    #[test]
    fn a_full_window_blocks_no_other_channel() {
        let (Sender { path, .. }, _) = overflowed(2);
        assert!(!path.window.has_room(NARROW.channel) && !path.window.has_room_for_all());
        assert!(path.window.has_room(WIDE.channel));
    }

    #[test]
    fn prompt_answers_raise_the_window_beyond_one_send_queue() {
        for (millis, growth) in [(1_499, 256 << 10), (1_500, 0)] {
            let (mut sender, _) = overflowed(2);
            sender.round_trip(0..10, 1 << 20);
            assert_eq!(sender.round_trip(1_000..millis, 1 << 20), growth);
        }
    }

    #[test]
    fn late_answers_raise_the_window_beyond_one_send_queue_only_while_little_of_it_waits() {
        // The first acknowledgement raises the window to 1,280 KiB.
        for (millis, growth) in [(1_999, 256 << 10), (2_000, 0)] {
            let (mut sender, _) = overflowed(2);
            assert_eq!(sender.round_trip(0..600, 1 << 20), 256 << 10);
            assert_eq!(sender.round_trip(1_000..millis, 1 << 20), growth);
        }
    }

    #[test]
    fn an_overflow_forgets_the_delay_of_the_former_path() {
        let (mut sender, messages) = overflowed(1);
        sender.acknowledge(10, messages[1]);
        sender.path.window.on_dropped();
        sender.path.on_abandoned(messages[2], 1 << 20);
        assert_eq!(sender.round_trip(1_000..2_000, 1 << 20), 256 << 10);
    }

    #[test]
    fn small_messages_do_not_make_large_ones_seem_to_wait() {
        let (mut sender, _) = overflowed(2);
        for millis in [0, 2_000] {
            sender.round_trip(millis..millis + 500, 100);
            assert_eq!(sender.round_trip(millis..millis + 1_500, 1 << 20), 256 << 10);
        }
    }

    #[test]
    fn retransmitted_and_expired_messages_do_not_make_others_seem_to_wait() {
        let (mut sender, [missing, expired, ..]) = overflowed(2);
        let is_retransmission = true;
        sender.path.on_sent(at(0), &sender.config, missing, NARROW, 1 << 20, is_retransmission);
        sender.acknowledge(10, missing);
        sender.path.on_completed(expired);
        assert_eq!(sender.round_trip(1_000..2_000, 1 << 20), 256 << 10);
    }

    #[test]
    fn a_refused_message_frees_the_window_once_it_has_left_the_path() {
        let (mut sender, _) = overflowed(2);
        let [(_, probe)] = sender.poll(500)[..] else { panic!() };
        sender.reject(600, probe);
        assert!(sender.path.window.has_room_for_all());
    }
}
