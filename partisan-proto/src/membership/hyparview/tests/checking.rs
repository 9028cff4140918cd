//! Checks of the nodes in reserve.

use super::*;
use alloc::collections::BTreeSet;

use crate::interface::DialError;
use crate::types::OpenError;

/// The numbers of the nodes in reserve in these tests.
const RESERVE: core::ops::Range<usize> = 10..40;

/// A configuration with one check at a time.
fn checking(checks: usize) -> HyParViewConfig {
    HyParViewConfig { checks, parallel_requests: 1, ..config() }
}

/// A node that lost neighbor 1 and found another one at once. Thirty nodes are in its reserve.
fn after_loss(config: HyParViewConfig) -> Machine<HyParView> {
    let mut machine = with_neighbors(config, 5);
    let output = machine.down(instance(&spec(1), INCARNATION));
    assert_eq!(dialled(&output), [id(1)], "it may be back");
    fail(&mut machine, id(1), OpenError::Refused.into());
    befriend(&mut machine, 6);
    for number in RESERVE {
        machine.run(|manager, _| manager.reserve(intro(number, INCARNATION).into()));
    }
    machine
}

/// Fires the shuffle timer, and returns the nodes that are dialed.
fn shuffle(machine: &mut Machine<HyParView>) -> Vec<NodeId> {
    dialled(&machine.fire(Timer::Shuffle))
}

fn fail(machine: &mut Machine<HyParView>, node: NodeId, error: DialError) -> Output {
    machine.change(Change::ProbeFailed { node, error })
}

fn number_of(node: NodeId) -> usize {
    (0..RESERVE.end).find(|number| id(*number) == node).unwrap()
}

/// A dialed node answers. Returns what the manager does then.
fn answer(machine: &mut Machine<HyParView>, node: NodeId) -> Output {
    connect(machine, number_of(node))
}

/// A dialed node answers, and its session ends again.
fn visit(machine: &mut Machine<HyParView>, node: NodeId) {
    answer(machine, node);
    machine.pass(config().draining);
    machine.down(instance(&spec(number_of(node)), INCARNATION));
}

#[test]
fn a_node_without_losses_makes_no_checks() {
    let mut machine = with_neighbors(config(), 5);
    for number in RESERVE {
        machine.run(|manager, _| manager.reserve(intro(number, INCARNATION).into()));
    }
    for _ in 0..10 {
        assert!(shuffle(&mut machine).is_empty());
    }
    let removed = HyParViewMessage::Removal { node: id(5), upto: Incarnation(INCARNATION) };
    receive(&mut machine, 5, removed);
    befriend(&mut machine, 7);
    assert!(shuffle(&mut machine).is_empty(), "a node that leaves is no reason for checks");
}

#[test]
fn each_shuffle_checks_two_nodes_until_enough_in_a_row_were_alive() {
    let mut machine = after_loss(HyParViewConfig { checks: 4, ..config() });
    let mut checked = Vec::new();
    for _ in 0..2 {
        let [one, other] = shuffle(&mut machine)[..] else { panic!() };
        for node in [one, other] {
            let output = answer(&mut machine, node);
            assert!(
                messages(&output).is_empty() && dialled(&output).is_empty(),
                "no request follows"
            );
            assert!(machine.manager.views().passive.contains(&node));
            assert_eq!(released(&machine.pass(config().draining)), [node], "it soon ends");
            checked.push(node);
        }
    }
    assert!(shuffle(&mut machine).is_empty() && machine.manager.checks.is_none());
    checked.sort_unstable();
    checked.dedup();
    assert_eq!(checked.len(), 4, "no node is checked twice");
}

#[test]
fn after_an_unreachable_node_the_next_is_checked_at_once() {
    let mut machine = after_loss(checking(2));
    let [first] = shuffle(&mut machine)[..] else { panic!() };
    visit(&mut machine, first);
    let [mut node] = shuffle(&mut machine)[..] else { panic!() };
    for _ in 0..5 {
        let output = fail(&mut machine, node, OpenError::TimedOut.into());
        assert!(!machine.manager.views().passive.contains(&node));
        assert!(machine.manager.book.get(node).is_some(), "a partition may be the cause");
        let [next] = dialled(&output)[..] else { panic!() };
        node = next;
    }
    visit(&mut machine, node);
    assert!(machine.manager.checks.is_some(), "the count starts again");
    let [last] = shuffle(&mut machine)[..] else { panic!() };
    visit(&mut machine, last);
    assert!(machine.manager.checks.is_none());
}

#[test]
fn suspects_are_checked_first_and_cleared_if_alive() {
    let mut machine = after_loss(checking(16));
    machine.manager.passive.suspect(id(33));
    assert_eq!(shuffle(&mut machine), [id(33)]);
    visit(&mut machine, id(33));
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
        assert_eq!(
            dialled(&output).is_empty(),
            kept,
            "{error}: the next check waits for a shuffle"
        );
        assert!(machine.manager.checks.is_some(), "{error}: checks are still due");
    }
}

#[test]
fn parallel_requests_also_limits_checks() {
    let mut machine = after_loss(config());
    let most = config().parallel_requests;
    assert_eq!([(); 4].map(|()| shuffle(&mut machine).len()), [2, most - 2, 0, 0]);
    let output = machine.pass(4 * config().answer_timeout);
    let next = dialled(&output).len();
    assert!(next >= most, "after the timeout other nodes are checked: {next}");
    assert_eq!(machine.manager.peers.in_pursuit(Purpose::Check), most);
}

#[test]
fn checks_end_when_every_node_was_checked() {
    let few = HyParViewConfig { passive_size: 3, ..checking(16) };
    let mut machine = after_loss(few);
    for _ in 0..3 {
        let [node] = shuffle(&mut machine)[..] else { panic!() };
        visit(&mut machine, node);
    }
    assert!(machine.manager.checks.is_some());
    assert!(shuffle(&mut machine).is_empty() && machine.manager.checks.is_none());
}

#[test]
fn during_checks_samples_name_only_nodes_found_alive() {
    let mut machine = after_loss(checking(3));
    let told = |machine: &mut Machine<HyParView>| -> BTreeSet<NodeId> {
        let samples = (0..40).flat_map(|_| machine.manager.sample(id(2)));
        samples.map(|node| node.spec.id()).collect()
    };
    assert!(told(&mut machine).is_empty());
    let mut alive = BTreeSet::new();
    for _ in 0..2 {
        let [node] = shuffle(&mut machine)[..] else { panic!() };
        visit(&mut machine, node);
        alive.insert(node);
        assert_eq!(told(&mut machine), alive);
    }
    let [last] = shuffle(&mut machine)[..] else { panic!() };
    visit(&mut machine, last);
    assert!(told(&mut machine).len() > 20, "all nodes in reserve are named again");
}

#[test]
fn an_isolated_node_asks_a_peer_that_visited_it() {
    let mut machine = with_neighbors(config(), 1);
    connect(&mut machine, 9);
    assert!(!knows(&machine, 9), "it may still send a request");
    machine.down(instance(&spec(9), INCARNATION));
    assert!(knows(&machine, 9));
    assert!(dialled(&machine.pass(Duration::from_secs(10))).contains(&id(9)));
}

#[test]
fn a_visitor_does_not_enter_a_full_passive_view() {
    let mut machine = with_neighbors(HyParViewConfig { passive_size: 2, ..config() }, 1);
    for number in [10, 11] {
        machine.run(|manager, _| manager.reserve(intro(number, INCARNATION).into()));
    }
    connect(&mut machine, 9);
    machine.down(instance(&spec(9), INCARNATION));
    assert!(!knows(&machine, 9) && knows(&machine, 10) && knows(&machine, 11));
}

#[test]
fn zero_checks_disables_checks() {
    let mut machine = after_loss(checking(0));
    assert!(shuffle(&mut machine).is_empty() && machine.manager.checks.is_none());
}

#[test]
fn a_node_wanted_during_its_check_is_asked() {
    let mut machine = after_loss(checking(16));
    let [node] = shuffle(&mut machine)[..] else { panic!() };
    let hints = intros([number_of(node)]);
    let output = receive(&mut machine, 2, disconnect(DisconnectReason::Evicted, hints));
    assert!(!dialled(&output).contains(&node), "the dial under way goes on");
    let output = answer(&mut machine, node);
    let [HyParViewMessage::Neighbor(request)] = told(&output, number_of(node))[..] else {
        panic!("{output:?}")
    };
    assert_eq!(request.wish, Priority::Low);
}

#[test]
#[ignore = "long tier"]
fn nearly_all_dead_nodes_are_forgotten_within_twenty_shuffles() {
    let mut mesh = joined(80, &config());
    mesh.pass(Duration::from_secs(200));
    let is_live = |node: &usize| node.is_multiple_of(2);
    (0..80).filter(|node| !is_live(node)).for_each(|node| mesh.lose(node));
    mesh.pass(20 * config().shuffle_interval);
    let views = (0..80).filter(is_live).map(|node| mesh.machines[node].manager.views());
    let entries: Vec<NodeId> = views.flat_map(|views| views.passive).collect();
    let dead = entries.iter().filter(|node| !is_live(&number_among(**node, 80))).count();
    assert!(dead * 20 < entries.len(), "{dead} of {} entries", entries.len());
    assert_sound(&mesh);
}

fn number_among(node: NodeId, count: usize) -> usize {
    (0..count).find(|number| id(*number) == node).unwrap()
}
