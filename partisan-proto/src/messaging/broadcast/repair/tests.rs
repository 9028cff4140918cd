//! Repair alone, and what the tests of several nodes need of its state.

use alloc::vec;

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
        gap.request = None;
        gap.wait = None;
    }
}

fn origin() -> Instance {
    message(7, 1).id.origin
}

fn path(trees: &Trees) -> Path<'_> {
    Path { origin: origin(), trees, supplier: None, is_busy: false, is_paced: false }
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
        self.repair.on_arrived(cx, &self.seen, path(&self.trees), from, &[message.into()]);
    }

    /// Lets the timer expire until there is a decision.
    fn decide(&mut self) -> Option<Decision> {
        loop {
            let wait = self.repair.next_due()?.since(self.solo.cx().now);
            self.solo.pass(wait);
            let cx = &mut self.solo.cx();
            let path = path(&self.trees);
            self.repair.pop_due(cx.now);

            let first = self.repair.first_overdue(cx, &self.seen, path);
            let decision = first
                .and_then(|first| self.repair.on_overdue(cx, &mut self.seen, path, first))
                .or_else(|| self.repair.check_for_loss(cx, &mut self.seen, origin()));
            if decision.is_some() {
                return decision;
            }
        }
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
        let graft = Decision::Graft { node, tree: Some(TreeId::Shared), named: vec![1] };
        assert_eq!(receiver.decide(), Some(graft));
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
        let graft = Decision::Graft { node, tree: Some(TreeId::Shared), named: vec![sequence] };
        assert_eq!(receiver.decide(), Some(graft));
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

/// A receiver that has asked the first of three holders for 96 messages, and then probed the second.
fn probing() -> (Receiver, [NodeId; 3]) {
    let (mut receiver, mut holders) = Receiver::new();
    holders.sort();
    for holder in holders {
        (1..=96).for_each(|sequence| receiver.announce(holder, sequence));
    }
    assert_eq!(receiver.decide(), graft(holders[0], 1..=96));
    assert_eq!(receiver.decide(), graft(holders[1], 1..=6));
    (receiver, holders)
}

fn graft(node: NodeId, numbers: core::ops::RangeInclusive<u64>) -> Option<Decision> {
    Some(Decision::Graft { node, tree: Some(TreeId::Shared), named: numbers.collect() })
}

#[test]
fn a_probe_wins_only_if_its_rate_after_the_round_trip_is_far_higher() {
    for (round_trip, is_faster) in [(95, true), (50, false)] {
        let (mut receiver, [first, second, third]) = probing();
        receiver.repair.on_round_trip(second, Duration::from_millis(round_trip));
        // A later sample includes queueing.
        receiver.repair.on_round_trip(second, Duration::from_millis(100));
        receiver.solo.pass(Duration::from_millis(100));
        (1..=3).for_each(|sequence| receiver.arrive(first, sequence));
        (4..=6).for_each(|sequence| receiver.arrive(second, sequence));
        let expected = if is_faster { graft(second, 7..=96) } else { graft(third, 7..=11) };
        assert_eq!(receiver.decide(), expected);
    }
}

#[test]
fn a_neighbor_whose_cache_has_lost_the_probe_is_asked_for_the_rest_at_once() {
    let (mut receiver, [_, second, _]) = probing();
    let cx = &receiver.solo.cx();
    let denied_at = cx.now;
    receiver.repair.withdraw_offer(cx, &mut receiver.seen, second, origin(), (1, 6));
    assert_eq!(receiver.decide(), graft(second, 7..=96));
    assert_eq!(receiver.solo.cx().now, denied_at);
}

#[test]
fn an_unfinished_probe_is_repeated_by_its_last_message() {
    let (mut receiver, [debtor, second, third]) = probing();
    assert_eq!(receiver.decide(), graft(third, 1..=6));
    assert_eq!(receiver.decide(), graft(debtor, 1..=4));
    assert_eq!(receiver.decide(), graft(second, 6..=6));

    // The others were dropped, so they are part of the rest.
    receiver.arrive(second, 6);
    let named = Vec::from_iter((1..=96).filter(|sequence| *sequence != 6));
    let tree = Some(TreeId::Shared);
    assert_eq!(receiver.decide(), Some(Decision::Graft { node: second, tree, named }));
}

#[test]
fn the_end_of_a_long_probe_does_not_count_as_a_prompt_answer() {
    let (mut receiver, [debtor, second, third]) = probing();
    receiver.solo.pass(BroadcastConfig::default().max_graft_timeout);
    receiver.arrive(debtor, 1);
    receiver.arrive(second, 2);
    assert!(matches!(receiver.decide(), Some(Decision::Graft { node, .. }) if node == third));
    assert!(matches!(receiver.decide(), Some(Decision::Graft { node, .. }) if node == debtor));
    assert_eq!(receiver.decide(), graft(second, 6..=6));
}

/// A receiver that has asked its only holder for 96 messages, and then probed it.
fn probing_the_debtor() -> (Receiver, NodeId) {
    let (mut receiver, [debtor, ..]) = Receiver::new();
    (1..=96).for_each(|sequence| receiver.announce(debtor, sequence));
    assert_eq!(receiver.decide(), graft(debtor, 1..=96));
    assert_eq!(receiver.decide(), graft(debtor, 1..=4));
    (receiver, debtor)
}

#[test]
fn a_live_message_does_not_hide_that_a_request_was_dropped() {
    let (mut receiver, debtor) = probing_the_debtor();
    [97, 1, 2, 3, 4].into_iter().for_each(|sequence| receiver.arrive(debtor, sequence));
    assert_eq!(receiver.decide(), graft(debtor, 5..=96));
}

#[test]
fn a_debtor_that_goes_on_beyond_its_probe_is_not_asked_for_everything_again() {
    let (mut receiver, debtor) = probing_the_debtor();
    (1..=5).for_each(|sequence| receiver.arrive(debtor, sequence));
    assert_eq!(receiver.decide(), graft(debtor, 6..=9));
}

#[test]
fn the_warning_of_a_debtor_does_not_end_the_probe_of_another_neighbor() {
    let (mut receiver, [debtor, _, third]) = probing();
    let Receiver { solo, repair, seen, trees } = &mut receiver;
    assert_eq!(repair.on_warning(&mut solo.cx(), seen, path(trees), debtor), None);
    assert!(repair.on_warning(&mut solo.cx(), seen, path(trees), third).is_some());
}

#[test]
fn the_notice_of_a_forgotten_probe_does_not_delay_the_backlog() {
    let (mut receiver, [_, second, third]) = probing();
    receiver.repair.on_replies_lost(&receiver.solo.cx(), second);
    let noticed_at = receiver.solo.cx().now;
    assert!(receiver.repair.on_in_transit(&receiver.solo.cx(), second, message(7, 1).id));
    assert_eq!(receiver.decide(), graft(third, 1..=6));
    assert!(receiver.solo.cx().now.since(noticed_at) < Duration::from_secs(1));
}

#[test]
fn the_notice_of_a_probed_debtor_holds_only_if_it_has_no_rival() {
    let wait_after_notice = |mut receiver: Receiver, debtor| {
        let noticed_at = receiver.solo.cx().now;
        assert!(receiver.repair.on_in_transit(&receiver.solo.cx(), debtor, message(7, 1).id));
        assert!(receiver.decide().is_some());
        receiver.solo.cx().now.since(noticed_at)
    };
    let (receiver, debtor) = probing_the_debtor();
    assert_eq!(wait_after_notice(receiver, debtor), BroadcastConfig::default().cache.age / 4);

    let (mut receiver, [debtor, _, third]) = probing();
    assert_eq!(receiver.decide(), graft(third, 1..=6));
    assert_eq!(receiver.decide(), graft(debtor, 1..=4));
    assert!(wait_after_notice(receiver, debtor) < Duration::from_secs(1));
}

#[test]
fn a_debtor_gets_twice_the_time_of_a_slow_probe_to_go_on() {
    let (mut receiver, debtor) = probing_the_debtor();
    receiver.arrive(debtor, 1);
    receiver.solo.pass(Duration::from_secs(1));
    (2..=4).for_each(|sequence| receiver.arrive(debtor, sequence));
    let answered_at = receiver.solo.cx().now;
    assert_eq!(receiver.decide(), graft(debtor, 5..=96));
    assert_eq!(receiver.solo.cx().now.since(answered_at), Duration::from_secs(2));
}

#[test]
fn the_timeout_of_a_debtor_runs_while_another_neighbor_is_probed() {
    let (mut receiver, [debtor, _, third]) = probing();
    receiver.repair.on_round_trip(debtor, Duration::from_secs(2));
    receiver.repair.on_round_trip(third, Duration::from_secs(1));
    assert_eq!(receiver.decide(), graft(third, 1..=6));
    receiver.arrive(debtor, 1);
    let replied_at = receiver.solo.cx().now;
    assert_eq!(receiver.decide(), graft(debtor, 2..=5));
    assert_eq!(receiver.solo.cx().now.since(replied_at), Duration::from_secs(4));
}
