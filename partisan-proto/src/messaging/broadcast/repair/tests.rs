//! Repair alone, and what the tests of several nodes need of its state.

use super::*;
use crate::messaging::broadcast::tests::net::message;
use crate::messaging::broadcast::tests::solo::Solo;
use crate::messaging::broadcast::trees::announcement;

impl Repair {
    pub(crate) fn check(&self, links: &[NodeId]) {
        assert!(self.sources.keys().eq(links));
    }

    pub(crate) fn count_gaps(&self) -> usize {
        self.missing.len()
    }

    pub(crate) fn set_eager_timeout(&mut self, timeout: Duration) {
        self.eager_delays = [DelayEstimator::new(timeout); 2];
    }

    pub(crate) fn forget_request(&mut self, origin: Instance) {
        let gap = self.missing.get_mut(origin).unwrap();
        gap.fetch = None;
        gap.wait = None;
    }
}

fn origin() -> Instance {
    message(7, 1).id.origin
}

fn path(trees: &Trees) -> Path<'_> {
    Path {
        origin: origin(),
        trees,
        supplier: None,
        is_busy: false,
        is_loaded: false,
        is_paced: false,
    }
}

/// A node that misses messages of origin 7.
struct Receiver {
    solo: Solo,
    repair: Repair,
    seen: Seen,
    trees: Trees,
}

impl Receiver {
    fn new() -> (Self, [NodeId; 3]) {
        let (mut solo, neighbors) = Solo::new();
        let mut repair = Repair::new(&BroadcastConfig::default());
        neighbors.iter().for_each(|node| repair.add_link(&solo.cx(), *node));
        (Self { solo, repair, seen: Seen::default(), trees: Trees::default() }, neighbors)
    }

    fn announce(&mut self, from: NodeId, sequence: u64) {
        let ihave = announcement(&message(7, sequence));
        self.repair.on_ihave(&self.solo.cx(), &mut self.seen, path(&self.trees), from, ihave);
    }

    fn arrive(&mut self, from: NodeId, sequence: u64) {
        let cx = &mut self.solo.cx();
        let message = message(7, sequence);
        _ = self.seen.insert(cx, message.id, sequence, None);
        self.repair.expect_up_to(cx, &mut self.seen, from, message.id);
        let run = [message.into()];
        self.repair.on_payloads(cx, &self.seen, from, &run, run[0].frame_len() as u64);
        self.repair.on_arrived(cx, &self.seen, path(&self.trees), from, &run);
    }

    /// Lets the timer expire until there is a decision.
    fn decide(&mut self) -> Option<Decision> {
        loop {
            let wait = self.repair.next_due()?.since(self.solo.cx().now);
            self.solo.pass(wait);
            if let Some(decision) = self.on_timer() {
                return Some(decision);
            }
        }
    }

    fn on_timer(&mut self) -> Option<Decision> {
        let cx = &mut self.solo.cx();
        let path = path(&self.trees);
        self.repair.pop_due(cx.now)?;

        let first = self.repair.first_overdue(cx, &self.seen, path);
        first
            .and_then(|first| self.repair.on_overdue(cx, &mut self.seen, path, first))
            .or_else(|| self.repair.check_for_loss(cx, &mut self.seen, origin()))
    }
}

#[test]
fn an_announced_message_that_arrives_in_time_is_not_requested() {
    let (mut receiver, [lazy, eager, _]) = Receiver::new();
    receiver.announce(lazy, 1);
    receiver.arrive(eager, 1);
    assert_eq!((receiver.decide(), receiver.repair.count_gaps()), (None, 0));
}

#[test]
fn the_neighbors_that_announced_an_overdue_message_are_asked_in_turn() {
    let (mut receiver, [one, other, _]) = Receiver::new();
    receiver.announce(one, 1);
    receiver.announce(other, 1);
    for node in [one.min(other), one.max(other), one.min(other)] {
        assert_eq!(receiver.decide(), graft(node, 1..=1));
    }
}

#[test]
fn a_gap_is_lost_only_after_the_neighbor_that_revealed_it_has_gone() {
    let (mut receiver, [source, ..]) = Receiver::new();
    receiver.arrive(source, 1);
    receiver.arrive(source, 4);
    (0..10).for_each(|_| assert_eq!(receiver.decide(), Some(Decision::Poll(4))));

    receiver.repair.remove_link(&receiver.solo.cx(), &mut receiver.seen, source);
    let verdict = (0..10).filter_map(|_| receiver.decide()).find(|it| *it != Decision::Poll(4));
    assert!(matches!(verdict, Some(Decision::Lost(Loss { count: 2, .. }))), "{verdict:?}");
}

#[test]
fn an_eviction_at_the_neighbor_is_no_progress() {
    let (mut receiver, [node, ..]) = Receiver::new();
    (1..=3).for_each(|sequence| receiver.announce(node, sequence));
    receiver.arrive(node, 4);
    let deadline = receiver.solo.cx().now + BroadcastConfig::default().graft_timeout;
    receiver.repair.withdraw_offer(&receiver.solo.cx(), &mut receiver.seen, node, origin(), (1, 1));
    assert!(matches!(receiver.decide(), Some(Decision::Graft { named, .. }) if named == [2, 3]));
    assert_eq!(receiver.solo.cx().now, deadline);
}

#[test]
fn a_silent_holder_of_the_oldest_message_does_not_block_the_later_ones() {
    let (mut receiver, [silent, other, _]) = Receiver::new();
    receiver.announce(silent, 1);
    receiver.solo.pass(Duration::from_millis(100));
    receiver.announce(other, 2);
    for (node, sequence) in [(silent, 1), (other, 2)] {
        assert_eq!(receiver.decide(), graft(node, sequence..=sequence));
    }
}

#[test]
fn a_message_in_transit_does_not_block_an_earlier_one() {
    let (mut receiver, [slow, other, _]) = Receiver::new();
    receiver.announce(slow, 2);
    assert!(matches!(receiver.decide(), Some(Decision::Graft { node, .. }) if node == slow));
    assert!(receiver.repair.on_in_transit(&receiver.solo.cx(), slow, message(7, 2).id));

    let deadline = receiver.solo.cx().now + Duration::from_secs(1);
    receiver.announce(other, 1);
    assert!(matches!(receiver.decide(), Some(Decision::Graft { node, .. }) if node == other));
    assert!(receiver.solo.cx().now <= deadline);
}

#[test]
fn a_notice_covers_the_rest_of_its_request() {
    let (mut receiver, [slow, other, _]) = Receiver::new();
    (1..=3).for_each(|sequence| receiver.announce(slow, sequence));
    assert!(matches!(receiver.decide(), Some(Decision::Graft { node, .. }) if node == slow));
    for sequence in [1, 3] {
        receiver.repair.on_in_transit(&receiver.solo.cx(), slow, message(7, sequence).id);
    }

    let expiry = receiver.solo.cx().now + BroadcastConfig::default().cache.age / 4;
    receiver.arrive(other, 1);
    receiver.announce(other, 2);
    assert!(matches!(receiver.decide(), Some(Decision::Graft { node, .. }) if node == other));
    assert!(receiver.solo.cx().now >= expiry);
}

#[test]
fn a_node_depends_on_a_former_neighbor_until_a_current_one_offers_as_much() {
    let (mut receiver, [former, current, _]) = Receiver::new();
    receiver.solo.cx().neighbor_down(former);
    (1..=2).for_each(|sequence| receiver.announce(former, sequence));
    receiver.repair.missing.get_mut(origin()).unwrap().offer(former).unwrap().received = 2;

    for (offered, is_dependent) in [(2, true), (1, false)] {
        receiver.announce(current, offered);
        assert_eq!(
            receiver.repair.depends_on(&receiver.solo.cx(), &receiver.seen, former),
            is_dependent
        );
    }
}

fn graft(node: NodeId, numbers: core::ops::RangeInclusive<u64>) -> Option<Decision> {
    let tree = Some(TreeId::Shared);
    Some(Decision::Graft { node, tree, named: numbers.collect(), rest: Ranges::EMPTY })
}

/// A receiver that has asked the first of three holders for 96 messages.
fn fetching() -> (Receiver, [NodeId; 3]) {
    let (mut receiver, mut holders) = Receiver::new();
    holders.sort();
    for holder in holders {
        (1..=96).for_each(|sequence| receiver.announce(holder, sequence));
    }
    assert_eq!(receiver.decide(), graft(holders[0], 1..=96));
    (receiver, holders)
}

impl Receiver {
    /// Lets a neighbor send one message in each interval, until there is a decision. Returns the time until then.
    fn trickle(&mut self, from: NodeId, interval: Duration) -> (Duration, Option<Decision>) {
        let began = self.solo.cx().now;
        for sequence in self.seen.received(origin()) + 1..=96 {
            self.solo.pass(interval);
            self.arrive(from, sequence);
            if let Some(decision) = self.on_timer() {
                return (self.solo.cx().now.since(began), Some(decision));
            }
        }
        (self.solo.cx().now.since(began), None)
    }
}

#[test]
fn a_silent_source_is_replaced_after_a_timeout_that_doubles() {
    let (mut receiver, [first, second, third]) = fetching();
    for (node, timeout) in [(second, 250), (third, 500), (first, 1_000)] {
        let asked_at = receiver.solo.cx().now;
        assert_eq!(receiver.decide(), graft(node, 1..=96));
        assert_eq!(receiver.solo.cx().now.since(asked_at).as_millis(), timeout);
    }
}

#[test]
fn a_slow_source_is_replaced_after_a_tenure_that_doubles() {
    let (mut receiver, [first, second, third]) = fetching();
    let interval = Duration::from_millis(125);
    for (source, next, tenure) in [(first, second, 1), (second, third, 2), (third, first, 4)] {
        let (elapsed, decision) = receiver.trickle(source, interval);
        assert!(matches!(decision, Some(Decision::Graft { node, .. }) if node == next));
        assert_eq!(elapsed.as_secs(), tenure);
    }
}

#[test]
fn a_tenure_lasts_for_eight_replies_however_long_they_take() {
    let (mut receiver, [first, second, _]) = fetching();
    let interval = Duration::from_secs(3);
    assert_eq!(receiver.trickle(first, interval), (8 * interval, graft(second, 9..=96)));
}

#[test]
fn the_only_holder_is_not_asked_again_while_it_is_sending() {
    let (mut receiver, [holder, ..]) = Receiver::new();
    (1..=96).for_each(|sequence| receiver.announce(holder, sequence));
    assert_eq!(receiver.decide(), graft(holder, 1..=96));
    assert_eq!(receiver.trickle(holder, Duration::from_millis(400)).1, None);
}

#[test]
fn a_live_message_does_not_hide_that_a_request_was_dropped() {
    let (mut receiver, [first, second, _]) = fetching();
    let asked_at = receiver.solo.cx().now;
    receiver.solo.pass(Duration::from_millis(200));
    receiver.arrive(first, 97);
    assert_eq!(receiver.decide(), graft(second, 1..=96));
    assert_eq!(receiver.solo.cx().now.since(asked_at).as_millis(), 250);
}

#[test]
fn the_notice_of_a_former_source_does_not_delay_the_backlog() {
    let (mut receiver, [first, second, third]) = fetching();
    assert_eq!(receiver.decide(), graft(second, 1..=96));
    let noticed_at = receiver.solo.cx().now;
    assert!(receiver.repair.on_in_transit(&receiver.solo.cx(), first, message(7, 1).id));
    assert_eq!(receiver.decide(), graft(third, 1..=96));
    assert!(receiver.solo.cx().now.since(noticed_at) < Duration::from_secs(1));
}
