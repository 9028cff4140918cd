//! Flow control alone, and what the tests of several nodes need of its state.

use alloc::sync::Arc;

use super::*;
use crate::config::CacheConfig;
use crate::interface::Room;
use crate::interface::testing::lane;
use crate::messaging::broadcast::tests::net::message;
use crate::messaging::broadcast::tests::solo::Solo;
use crate::wire::{BroadcastMessage, FetchMessage, Progress};

impl FlowControl {
    pub(crate) fn check(&self, links: &[NodeId]) {
        assert!(self.links.keys().eq(links));
        let busy = self.windows.all.values().filter(|flow| flow.busy_at.is_some());
        assert_eq!(self.windows.busy, busy.count() as u64);
    }

    pub(crate) fn pinned(&self, origin: Instance) -> Option<u64> {
        self.windows.all.get(&origin).map(|flow| flow.pins.weight())
    }

    pub(crate) fn skip(&mut self, node: NodeId) {
        self.link_mut(node).unwrap().meter.is_skipped = true;
    }

    pub(crate) fn drop_queue(&mut self, node: NodeId, origin: Instance) {
        self.cursor(node, origin).unwrap().unsent.remove_range(0, u64::MAX);
    }
}

/// The weight of each message. Four fill the initial window.
const WEIGHT: u64 = INITIAL_WINDOW / 4;

fn origin() -> Instance {
    message(7, 1).id.origin
}

/// A node that forwards origin 7 from its parent to one child.
struct Relay {
    solo: Solo,
    flow: FlowControl,
    log: Log,
    parent: NodeId,
    child: NodeId,
}

impl Relay {
    fn new() -> Self {
        let (solo, [parent, child, _]) = Solo::new();
        let mut flow = FlowControl::new(Lanes::default());
        flow.add_link(parent);
        flow.add_link(child);
        Self { solo, flow, log: Log::default(), parent, child }
    }

    fn forward(&mut self, sequence: u64) {
        self.forward_weight(sequence, WEIGHT);
    }

    fn forward_weight(&mut self, sequence: u64, weight: u64) {
        let cx = &mut self.solo.cx();
        let payload = alloc::vec![0; (weight - CacheConfig::MESSAGE_OVERHEAD) as usize].into();
        let run = [Arc::new(BroadcastMessage { payload, ..message(7, sequence) })];
        _ = self.log.record(cx, &run);
        let cached = self.flow.windows.cache_run(cx, self.log.cache_mut(), &run, Some(self.parent));
        let (offset, _) = cached.unwrap();
        self.flow.push_or_queue(cx, &self.log, self.child, &run, offset);
    }

    /// The child requests these messages.
    fn request(&mut self, first: u64, last: u64) {
        let Self { solo, flow, log, child, .. } = self;
        let cx = &mut solo.cx();
        flow.hold(cx.now, log.cache_mut(), *child, message(7, first).id);
        flow.on_range_request(cx, log, *child, origin(), [(first, last)].into_iter().collect());
        flow.answer_request(cx, log, *child);
    }

    fn on_fetch(&mut self, message: FetchMessage) {
        self.flow.on_fetch(&mut self.solo.cx(), &mut self.log, self.child, message);
    }

    fn acknowledge(&mut self, from: NodeId, received: u64, credit: u64) {
        self.report(from, received, credit, None);
    }

    fn report(&mut self, from: NodeId, received: u64, credit: u64, waits_for: Option<NodeId>) {
        let cx = &mut self.solo.cx();
        let progress = Progress {
            origin: origin(),
            received,
            oldest: None,
            credit,
            waits_for,
            push: None,
            is_busy: true,
            traffic: None,
        };
        self.flow.on_progress(cx, &mut self.log, from, &progress);
        self.flow.release_acknowledged(cx, &mut self.log, origin());
        self.flow.send_unsent(cx, &mut self.log, from);
    }
}

#[test]
fn a_new_link_that_is_held_back_pins_released_messages_again() {
    let mut relay = Relay::new();
    (1..=4).for_each(|sequence| relay.forward(sequence));
    relay.flow.remove_link(relay.child);
    relay.acknowledge(relay.parent, 4, INITIAL_WINDOW);
    assert_eq!(relay.flow.pinned(origin()), Some(0));

    relay.flow.add_link(relay.child);
    relay.report(relay.child, 1, 0, Some(relay.child));
    assert_eq!(relay.flow.pinned(origin()), Some(3 * WEIGHT));
    relay.acknowledge(relay.child, 4, INITIAL_WINDOW);
    assert_eq!(relay.flow.pinned(origin()), Some(0));
}

#[test]
fn a_link_gets_only_what_its_credit_allows() {
    let mut relay = Relay::new();
    (1..=8).for_each(|sequence| relay.forward(sequence));
    assert_eq!(relay.solo.take_payloads(), [1, 2, 3, 4]);

    relay.acknowledge(relay.child, 4, 0);
    assert_eq!(relay.solo.take_payloads(), [0; 0]);
    relay.acknowledge(relay.child, 4, 1);
    assert_eq!(relay.solo.take_payloads(), [5], "any credit allows one message");
}

#[test]
fn a_message_stays_pinned_until_each_link_has_acknowledged_it_or_is_skipped() {
    let mut relay = Relay::new();
    (1..=4).for_each(|sequence| relay.forward(sequence));
    relay.acknowledge(relay.parent, 4, INITIAL_WINDOW);
    relay.acknowledge(relay.child, 1, INITIAL_WINDOW);
    assert_eq!(relay.flow.pinned(origin()), Some(3 * WEIGHT));

    relay.flow.skip(relay.child);
    relay.flow.release_all_acknowledged(&relay.solo.cx(), &mut relay.log);
    assert_eq!(relay.flow.pinned(origin()), Some(0));
}

#[test]
fn a_full_window_gives_no_credit_and_names_the_slowest_link() {
    let mut relay = Relay::new();
    let count = CacheConfig::default().memory() / WEIGHT;
    (1..=count).for_each(|sequence| relay.forward(sequence));
    relay.acknowledge(relay.parent, count, INITIAL_WINDOW);
    assert_eq!(relay.flow.credit(&relay.solo.cx(), &relay.log, origin()), (0, Some(relay.child)));
}

#[test]
fn the_cursors_of_a_rare_sender_are_parked_and_lose_nothing() {
    let mut relay = Relay::new();
    (1..=3).for_each(|sequence| relay.forward_weight(sequence, 300));
    relay.acknowledge(relay.parent, 3, INITIAL_WINDOW);
    relay.acknowledge(relay.child, 1, 5_000);
    assert!(relay.flow.links.values().all(|link| link.cursors.is_empty()));

    let cursor = relay.flow.cursor(relay.child, origin()).unwrap();
    assert_eq!((cursor.received, cursor.offset, cursor.credit), (1, 300, 5_000));
    assert!(cursor.sent_unwatched.iter().eq([(2, 3)]));
}

#[test]
fn each_acknowledged_message_of_a_shared_entry_frees_its_weight() {
    let mut relay = Relay::new();
    (1..=5).for_each(|sequence| relay.forward_weight(sequence, 300));
    relay.acknowledge(relay.parent, 5, INITIAL_WINDOW);
    for received in 1..=5 {
        relay.acknowledge(relay.child, received, INITIAL_WINDOW);
        assert_eq!(relay.flow.pinned(origin()), Some((5 - received) * 60));
    }
}

#[test]
fn a_sender_waits_while_all_its_neighbors_have_other_suppliers() {
    let mut relay = Relay::new();
    (1..=8).for_each(|sequence| relay.forward(sequence));
    relay.flow.drop_queue(relay.child, origin());
    let can_senders_wait = true;
    let is_eager = |_| false;

    // The sender waits while each neighbor lacks more than the initial window, which is four messages.
    for (received, must_wait) in [(1, true), (6, false)] {
        relay.acknowledge(relay.parent, received, INITIAL_WINDOW);
        let cx = relay.solo.cx();
        let handler = cx.handlers.get(message(7, 1).handler).unwrap();
        let bottleneck = Admission::new(can_senders_wait).bottleneck(
            &relay.flow,
            origin(),
            cx.config,
            cx.routes,
            handler,
            is_eager,
        );
        assert_eq!(bottleneck.is_some(), must_wait);
    }
}

#[test]
fn history_takes_turns_with_live_messages() {
    let mut relay = Relay::new();
    for sequence in 1..=6 {
        relay.solo.pass(TICK);
        relay.forward_weight(sequence, 300);
    }
    relay.acknowledge(relay.child, 4, INITIAL_WINDOW);
    relay.solo.take_actions();

    relay.flow.queue_unsent(&relay.solo.cx(), &relay.log, relay.child, origin(), (1, 6));
    relay.flow.send_unsent(&mut relay.solo.cx(), &mut relay.log, relay.child);
    assert_eq!(relay.solo.take_payloads(), [1, 5, 2, 6, 3, 4]);
}

#[test]
fn history_waits_for_the_fetch_window_and_live_messages_do_not() {
    let mut relay = Relay::new();
    (1..=4).for_each(|sequence| relay.forward_weight(sequence, 20_000));
    relay.acknowledge(relay.child, 4, INITIAL_WINDOW);
    relay.solo.take_actions();

    relay.request(1, 4);
    relay.forward(5);
    assert_eq!(relay.solo.take_payloads(), [1, 5]);
    relay.on_fetch(FetchMessage::Arrived(message(7, 1).id));
    assert_eq!(relay.solo.take_payloads(), [2, 3, 4]);
}

#[test]
fn requested_history_outlasts_another_cache_of_live_messages() {
    let mut relay = Relay::new();
    let cached = CacheConfig::default().bytes as u64 / WEIGHT;
    for sequence in 1..=2 * cached + 1 {
        relay.forward(sequence);
        relay.acknowledge(relay.parent, sequence, INITIAL_WINDOW);
        relay.acknowledge(relay.child, sequence, INITIAL_WINDOW);
        if sequence == cached {
            relay.flow.queue_unsent(&relay.solo.cx(), &relay.log, relay.child, origin(), (1, 1));
            relay.flow.cursor(relay.child, origin()).unwrap().requested = 1;
            relay.solo.pass(TICK);
            relay.flow.lanes.set_room(lane(2), Room::NONE);
            relay.flow.tick(&mut relay.solo.cx(), &mut relay.log);
        }
        assert_eq!(relay.log.cache().contains(message(7, 1).id), sequence <= 2 * cached);
    }
}

#[test]
fn a_store_has_capacity_for_the_windows_of_all_quiet_senders() {
    let config = crate::Config::default();
    let mut windows = Windows::default();
    let mut granted = 0;
    for count in 1..=1_000 {
        windows.open(Log::default().cache(), message(count, 1).id.origin, Instant::ZERO);
        granted += windows.consumer_window(&config, count as usize);
        assert!(granted <= windows.max_in_flight(&config));
    }
    assert!(granted < 100 << 20, "the windows shrink with the number of senders");
}

/// A relay whose child is new, and has requested eight messages, of which two fill the fetch window.
fn serving() -> Relay {
    let mut relay = Relay::new();
    relay.flow.remove_link(relay.child);
    (1..=8).for_each(|sequence| relay.forward_weight(sequence, 10_000));
    relay.acknowledge(relay.parent, 8, INITIAL_WINDOW);
    relay.flow.add_link(relay.child);
    relay.request(1, 8);
    assert_eq!(relay.solo.take_payloads(), [1, 2]);
    relay
}

impl Relay {
    /// The first held message, after some time.
    fn review(&mut self, seconds: u64) -> Option<u64> {
        self.solo.pass(Duration::from_secs(seconds));
        let is_held_back = false;
        self.flow.review_holds(&self.solo.cx(), &self.log, is_held_back).get(&origin()).copied()
    }
}

#[test]
fn a_cancel_drops_the_requested_messages_and_keeps_the_live_ones() {
    let mut relay = serving();
    relay.forward_weight(9, 10_000);
    assert_eq!(relay.solo.take_payloads(), [0; 0]);
    relay.on_fetch(FetchMessage::Cancel(origin()));
    relay.on_fetch(FetchMessage::Arrived(message(7, 2).id));
    assert_eq!(relay.solo.take_payloads(), [9]);
}

#[test]
fn a_hold_survives_a_cancel_and_ends_when_the_neighbor_makes_no_progress() {
    let mut relay = serving();
    assert_eq!(relay.review(100), Some(1));
    relay.acknowledge(relay.child, 1, INITIAL_WINDOW);
    relay.on_fetch(FetchMessage::Cancel(origin()));
    assert_eq!(relay.review(100), Some(2));
    relay.acknowledge(relay.child, 4, INITIAL_WINDOW);
    assert_eq!([100, 20].map(|seconds| relay.review(seconds)), [Some(5), None]);
}

#[test]
fn a_hold_lasts_while_requested_messages_are_queued() {
    let mut relay = serving();
    assert_eq!([100; 3].map(|seconds| relay.review(seconds)), [Some(1); 3]);
}

#[test]
fn a_hold_ends_when_the_backlog_has_grown_by_a_window() {
    let mut relay = serving();
    relay.acknowledge(relay.child, 1, INITIAL_WINDOW);
    for (sequence, held) in [(9, Some(2)), (10, None)] {
        relay.forward_weight(sequence, INITIAL_WINDOW * 2 / 3);
        assert_eq!(relay.review(20), held);
    }
}
