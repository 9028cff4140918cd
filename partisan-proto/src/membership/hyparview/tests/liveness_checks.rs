//! Liveness checks of the passive view.

use super::*;
use alloc::collections::BTreeSet;

use crate::interface::DialError;
use crate::types::OpenError;

/// The numbers of the nodes in the passive view in these tests.
const PASSIVE_NODES: core::ops::Range<usize> = 10..40;

/// A configuration with one check at a time.
fn checking(checks: usize) -> HyParViewConfig {
    HyParViewConfig { checks, parallel_requests: 1, ..config() }
}

/// A node that lost neighbor 1 and replaced it immediately. Its passive view has thirty nodes.
fn after_loss(config: HyParViewConfig) -> Machine<HyParView> {
    let mut machine = with_neighbors(config, 5);
    let output = machine.down(instance(&spec(1), INCARNATION));
    assert_eq!(
        dialed(&output),
        [id(1)],
        "the lost neighbor is redialed, because it may have restarted"
    );
    fail(&mut machine, id(1), OpenError::Refused.into());
    add_neighbor(&mut machine, 6);
    for number in PASSIVE_NODES {
        machine.run(|manager, _| manager.add_to_passive(intro(number, INCARNATION).into()));
    }
    machine
}

/// Fires the shuffle timer, and returns the nodes that are dialed.
fn shuffle(machine: &mut Machine<HyParView>) -> Vec<NodeId> {
    dialed(&machine.fire(Timer::Shuffle))
}

fn fail(machine: &mut Machine<HyParView>, node: NodeId, error: DialError) -> Output {
    machine.change(Change::ProbeFailed { node, error })
}

fn number_of(node: NodeId) -> usize {
    (0..PASSIVE_NODES.end).find(|number| id(*number) == node).unwrap()
}

/// Completes the dial of a node, and returns the manager's output.
fn complete_dial(machine: &mut Machine<HyParView>, node: NodeId) -> Output {
    connect(machine, number_of(node))
}

/// Completes the dial of a node, and closes the session after it has drained.
fn connect_and_drain(machine: &mut Machine<HyParView>, node: NodeId) {
    complete_dial(machine, node);
    machine.pass(config().draining);
    machine.down(instance(&spec(number_of(node)), INCARNATION));
}

#[test]
fn no_liveness_checks_run_unless_a_neighbor_fails() {
    let mut machine = with_neighbors(config(), 5);
    for number in PASSIVE_NODES {
        machine.run(|manager, _| manager.add_to_passive(intro(number, INCARNATION).into()));
    }

    for _ in 0..10 {
        assert!(shuffle(&mut machine).is_empty());
    }

    let removed = HyParViewMessage::Removal { node: id(5), upto: Incarnation(INCARNATION) };
    receive(&mut machine, 5, removed);
    add_neighbor(&mut machine, 7);
    assert!(shuffle(&mut machine).is_empty(), "a node that leaves is no reason for checks");
}

#[test]
fn each_shuffle_checks_two_nodes_until_enough_in_a_row_were_alive() {
    let mut machine = after_loss(HyParViewConfig { checks: 4, ..config() });

    let mut checked = Vec::new();
    for _ in 0..2 {
        let [one, other] = shuffle(&mut machine)[..] else { panic!() };
        for node in [one, other] {
            let output = complete_dial(&mut machine, node);
            assert!(
                messages(&output).is_empty() && dialed(&output).is_empty(),
                "no request follows"
            );
            assert!(machine.manager.views().passive.contains(&node));
            assert_eq!(
                released(&machine.pass(config().draining)),
                [node],
                "the session closes after draining"
            );
            checked.push(node);
        }
    }

    assert!(shuffle(&mut machine).is_empty() && !machine.manager.checks.is_scheduled());
    checked.sort_unstable();
    checked.dedup();
    assert_eq!(checked.len(), 4, "no node is checked twice");
}

#[test]
fn after_an_unreachable_node_the_next_is_checked_at_once() {
    let mut machine = after_loss(checking(2));
    let [first] = shuffle(&mut machine)[..] else { panic!() };
    connect_and_drain(&mut machine, first);

    let [mut node] = shuffle(&mut machine)[..] else { panic!() };
    for _ in 0..5 {
        let output = fail(&mut machine, node, OpenError::TimedOut.into());
        assert!(!machine.manager.views().passive.contains(&node));
        assert!(machine.manager.address_book.get(node).is_some(), "a partition may be the cause");
        let [next] = dialed(&output)[..] else { panic!() };
        node = next;
    }

    connect_and_drain(&mut machine, node);
    assert!(machine.manager.checks.is_scheduled(), "the count starts again");
    let [last] = shuffle(&mut machine)[..] else { panic!() };
    connect_and_drain(&mut machine, last);
    assert!(!machine.manager.checks.is_scheduled());
}

#[test]
fn suspects_are_checked_first_and_cleared_if_alive() {
    let mut machine = after_loss(checking(16));
    machine.manager.passive.suspect(id(33));
    assert_eq!(shuffle(&mut machine), [id(33)]);
    connect_and_drain(&mut machine, id(33));
    assert_eq!(machine.manager.passive.suspects().count(), 0);
}

#[test]
fn a_check_that_finds_a_later_incarnation_updates_the_view() {
    let mut machine = after_loss(checking(16));
    let [node] = shuffle(&mut machine)[..] else { panic!() };
    let number = number_of(node);

    machine.up(&spec(number), INCARNATION + 1, ConnectionId::accepted(number as u64), None);

    let incarnation = machine.manager.passive.get(node).map(|known| known.incarnation);
    assert_eq!(incarnation, Some(Incarnation(INCARNATION + 1)));
}

#[test]
fn a_refusal_by_the_checked_node_shows_that_it_is_alive() {
    let refused = |refusal| DialError::Closed(CloseReason::Refused(refusal));
    for (error, kept) in [
        (refused(Refusal::TooMany), true),
        (refused(Refusal::Secret), true),
        (OpenError::System.into(), true),
        (refused(Refusal::UnexpectedPeer), false),
        (refused(Refusal::Stopping), false),
        (DialError::Closed(CloseReason::HandshakeTimeout), false),
        (OpenError::Unresolved.into(), false),
    ] {
        let mut machine = after_loss(checking(1));
        let [node] = shuffle(&mut machine)[..] else { panic!() };

        let output = fail(&mut machine, node, error);

        assert_eq!(machine.manager.views().passive.contains(&node), kept, "{error}");
        assert_eq!(dialed(&output).is_empty(), kept, "{error}: the next check waits for a shuffle");
        assert!(machine.manager.checks.is_scheduled(), "{error}: checks are still due");
    }
}

#[test]
fn parallel_requests_also_limits_checks() {
    let mut machine = after_loss(config());
    let most = config().parallel_requests;
    // A shuffle begins up to two checks, and none of them is answered.
    assert_eq!([(); 4].map(|()| shuffle(&mut machine).len()), [2, most - 2, 0, 0]);

    let output = machine.pass(4 * config().answer_timeout);
    let next = dialed(&output).len();
    assert!(next >= most, "after the timeout other nodes are checked: {next}");
    assert_eq!(machine.manager.peers.count_pending(Purpose::Check), most);
}

#[test]
fn checks_end_when_every_node_was_checked() {
    let few = HyParViewConfig { passive_size: 3, ..checking(16) };
    let mut machine = after_loss(few);
    for _ in 0..3 {
        let [node] = shuffle(&mut machine)[..] else { panic!() };
        connect_and_drain(&mut machine, node);
    }

    assert!(machine.manager.checks.is_scheduled());
    assert!(shuffle(&mut machine).is_empty() && !machine.manager.checks.is_scheduled());
}

#[test]
fn during_checks_samples_contain_only_nodes_found_alive() {
    let mut machine = after_loss(checking(3));
    let sampled = |machine: &mut Machine<HyParView>| -> BTreeSet<NodeId> {
        let samples = (0..40).flat_map(|_| machine.manager.sample(id(2)));
        samples.map(|node| node.spec.id()).collect()
    };

    assert!(sampled(&mut machine).is_empty());

    let mut alive = BTreeSet::new();
    for _ in 0..2 {
        let [node] = shuffle(&mut machine)[..] else { panic!() };
        connect_and_drain(&mut machine, node);
        alive.insert(node);
        assert_eq!(sampled(&mut machine), alive);
    }

    let [last] = shuffle(&mut machine)[..] else { panic!() };
    connect_and_drain(&mut machine, last);
    assert!(sampled(&mut machine).len() > 20, "samples cover the whole passive view again");
}

#[test]
fn a_node_with_free_slots_dials_a_peer_that_connected_briefly() {
    let mut machine = with_neighbors(config(), 1);
    connect(&mut machine, 9);
    assert!(!is_in_passive_view(&machine, 9), "it may still send a request");

    machine.down(instance(&spec(9), INCARNATION));
    assert!(is_in_passive_view(&machine, 9));
    assert!(dialed(&machine.pass(Duration::from_secs(10))).contains(&id(9)));
}

#[test]
fn a_peer_that_connected_briefly_does_not_enter_a_full_passive_view() {
    let mut machine = with_neighbors(HyParViewConfig { passive_size: 2, ..config() }, 1);
    for number in [10, 11] {
        machine.run(|manager, _| manager.add_to_passive(intro(number, INCARNATION).into()));
    }

    connect(&mut machine, 9);
    machine.down(instance(&spec(9), INCARNATION));

    assert!(
        !is_in_passive_view(&machine, 9)
            && is_in_passive_view(&machine, 10)
            && is_in_passive_view(&machine, 11)
    );
}

#[test]
fn zero_checks_disables_checks() {
    let mut machine = after_loss(checking(0));
    assert!(shuffle(&mut machine).is_empty() && !machine.manager.checks.is_scheduled());
}

#[test]
fn a_search_reuses_the_dial_of_a_pending_liveness_check() {
    let mut machine = after_loss(checking(16));
    let [node] = shuffle(&mut machine)[..] else { panic!() };

    // Neighbor 2 evicts this node, and suggests the node that is being checked.
    let hints = intros([number_of(node)]);
    let output = receive(&mut machine, 2, disconnect(DisconnectReason::Evicted, hints));
    assert!(!dialed(&output).contains(&node), "the pending dial is reused");

    let output = complete_dial(&mut machine, node);
    let [HyParViewMessage::Neighbor(request)] = sent_to(&output, number_of(node))[..] else {
        panic!("{output:?}")
    };
    assert_eq!(request.wish, Priority::Low);
}

#[test]
#[ignore = "long tier"]
fn nearly_all_dead_nodes_leave_the_passive_views_within_twenty_shuffles() {
    let mut mesh = joined(80, &config());
    mesh.pass(Duration::from_secs(200));

    let is_live = |node: &usize| node.is_multiple_of(2);
    (0..80).filter(|node| !is_live(node)).for_each(|node| mesh.lose(node));
    mesh.pass(20 * config().shuffle_interval);

    let views = (0..80).filter(is_live).map(|node| mesh.machines[node].manager.views());
    let entries: Vec<NodeId> = views.flat_map(|views| views.passive).collect();
    let dead = entries.iter().filter(|node| !is_live(&number_among(**node, 80))).count();
    // Fewer than 5%.
    assert!(dead * 20 < entries.len(), "{dead} of {} entries", entries.len());
    assert_invariants(&mesh);
}

fn number_among(node: NodeId, count: usize) -> usize {
    (0..count).find(|number| id(*number) == node).unwrap()
}
