//! Filling the active view.

use super::*;
use alloc::vec;

fn reserve(machine: &mut Machine<HyParView>, numbers: impl IntoIterator<Item = usize>) {
    for number in numbers {
        machine.run(|manager, _| manager.reserve(intro(number, INCARNATION).into()));
    }
}

fn unreachable(machine: &mut Machine<HyParView>, node: NodeId) -> Output {
    let error = crate::interface::DialError::Open(crate::types::OpenError::Unreachable);
    machine.change(Change::ProbeFailed { node, error })
}

/// A node that lost its only neighbor, and the nodes that it asks instead.
fn after_loss(passive: usize) -> (Machine<HyParView>, Vec<NodeId>) {
    let mut machine = with_neighbors(config(), 1);
    reserve(&mut machine, 10..10 + passive);
    let output = machine.down(instance(&spec(1), INCARNATION));
    let asked = dialled(&output);
    (machine, asked)
}

#[test]
fn after_a_loss_a_few_nodes_are_asked_at_once() {
    let (machine, asked) = after_loss(10);
    assert_eq!(asked.len(), config().parallel_requests);
    assert!(!is_neighbor(&machine, 1) && knows(&machine, 1));
}

#[test]
fn a_node_found_and_lost_again_is_asked_only_in_the_next_search() {
    let mut machine = with_neighbors(config(), 1);
    let lost = instance(&spec(1), INCARNATION);
    let output = machine.down(lost);
    assert_eq!(dialled(&output), [id(1)], "no other node is known");
    connect(&mut machine, 1);
    receive(&mut machine, 1, accept(0));
    assert!(is_neighbor(&machine, 1));
    let output = machine.down(lost);
    assert_eq!(dialled(&output), []);
    let output = machine.pass(2 * config().promotion_interval);
    assert_eq!(dialled(&output), [id(1)]);
}

#[test]
fn a_peer_that_disconnects_on_purpose_is_not_asked_at_once() {
    for reason in [CloseReason::Requested, CloseReason::Stopped, CloseReason::NotWanted] {
        let mut machine = with_neighbors(config(), 1);
        let output = machine.down_for(instance(&spec(1), INCARNATION), reason);
        assert_eq!(dialled(&output), []);
        let output = machine.pass(2 * config().promotion_interval);
        assert_eq!(dialled(&output), [id(1)]);
    }
}

#[test]
fn a_peer_with_another_manager_is_forgotten() {
    let mut machine = with_neighbors(config(), 1);
    let output = machine.down_for(instance(&spec(1), INCARNATION), CloseReason::OTHER_MANAGER);
    assert_eq!(dialled(&output), []);
    assert!(!knows(&machine, 1));
    let output = machine.pass(2 * config().promotion_interval);
    assert_eq!(dialled(&output), []);
}

#[test]
fn one_missing_neighbor_causes_one_request() {
    let mut machine = with_neighbors(config(), 5);
    reserve(&mut machine, 10..20);
    let output = machine.down(instance(&spec(3), INCARNATION));
    assert_eq!(dialled(&output).len(), 1);
}

#[test]
fn an_unreachable_node_leaves_the_passive_view_and_another_is_asked() {
    let (mut machine, asked) = after_loss(10);
    let output = unreachable(&mut machine, asked[0]);
    assert!(!machine.manager.views().passive.contains(&asked[0]));
    assert_eq!(machine.manager.book.lost(), 1, "it is remembered: a partition may be the cause");
    let [next] = dialled(&output)[..] else { panic!() };
    assert!(!asked.contains(&next));
}

#[test]
fn a_node_that_declines_stays_in_the_passive_view_and_another_is_asked() {
    let (mut machine, asked) = after_loss(10);
    let first = (10..20).find(|number| id(*number) == asked[0]).unwrap();
    connect(&mut machine, first);
    let output = receive(&mut machine, first, decline(Declined::Full));
    assert!(knows(&machine, first));
    assert_eq!(released(&output), [asked[0]]);
    let [next] = dialled(&output)[..] else { panic!() };
    assert!(!asked.contains(&next), "no node is asked twice in one search");
}

#[test]
fn an_isolated_node_tries_its_address_book_and_then_its_contacts() {
    let mut machine = newborn(0, config());
    machine.start();
    let contact = Contact::from(&*spec(50));
    machine.command(1, Command::Join(contact.clone()));
    machine.up(&spec(50), INCARNATION, ConnectionId::accepted(50), Some(ContactId(0)));
    receive(&mut machine, 50, accept(0));
    assert!(is_neighbor(&machine, 50));
    machine.manager.book.remember(intro(30, INCARNATION).into());
    let output = machine.down(instance(&spec(50), INCARNATION));
    assert!(dialled(&output).contains(&id(30)), "{:?}", dialled(&output));
    let mut recalled = false;
    for node in [30, 50] {
        unreachable(&mut machine, id(node));
    }
    for _ in 0..8 {
        let output = machine.pass(Duration::from_secs(10));
        recalled |= output.changes.iter().any(
            |change| matches!(change, Change::DialContact { target, .. } if *target == contact),
        );
        dialled(&output).into_iter().for_each(|node| drop(unreachable(&mut machine, node)));
    }
    assert!(recalled, "the contact was not dialed");
}

#[test]
fn a_failed_search_is_repeated_less_and_less_often() {
    let mut machine = with_neighbors(config(), 1);
    reserve(&mut machine, 10..12);
    let mut asked = Vec::new();
    for _ in 0..300 {
        let output = machine.pass(Duration::from_secs(1));
        let now = dialled(&output);
        asked.extend(now.iter().map(|_| machine.now));
        for node in now {
            let number = (10..12).find(|number| id(*number) == node).unwrap();
            connect(&mut machine, number);
            receive(&mut machine, number, decline(Declined::Full));
        }
    }
    let early = Instant::from_secs(30);
    let late = Instant::from_secs(200);
    let before = asked.iter().filter(|at| **at < early).count();
    let after = asked.iter().filter(|at| **at >= late).count();
    assert!(before >= 4 && after >= 2, "{before} and {after}: the search goes on");
    // Two requests each time, and the longest interval is 40 s.
    assert!(after <= 2 * 100 / 20, "{after} in the last 100 s");
}

/// Fires the timer for promotion, and declines every request. Returns the priorities of the
/// requests. Also returns, if a walk was sent, whether it may split a link for the node.
fn look(machine: &mut Machine<HyParView>, known: usize) -> (Vec<Priority>, Option<bool>) {
    reserve(machine, [known]);
    let output = machine.fire(Timer::Promote);
    let walk = messages(&output).into_iter().find_map(|(_, message)| match message {
        HyParViewMessage::Walk(walk) => Some(walk.joins),
        _ => None,
    });
    let mut wishes = Vec::new();
    for number in (1..20).filter(|number| dialled(&output).contains(&id(*number))) {
        for (_, message) in messages(&connect(machine, number)) {
            if let HyParViewMessage::Neighbor(request) = message {
                wishes.push(request.wish);
            }
        }
        receive(machine, number, decline(Declined::Full));
        machine.manager.passive.remove(id(number));
    }
    (wishes, walk)
}

#[test]
fn a_node_that_lacks_two_neighbors_escalates_its_requests() {
    let looks = |neighbors: usize| {
        let mut machine = with_neighbors(config(), neighbors);
        [10, 11, 12, 13].map(|known| look(&mut machine, known))
    };
    let low = vec![Priority::Low];
    let high = vec![Priority::High];
    assert_eq!(looks(5), [(); 4].map(|()| (vec![], None)), "no neighbor is missing");
    assert_eq!(looks(4), [(); 4].map(|()| (low.clone(), Some(false))));
    let placed = Some(true);
    let expected =
        [(low.clone(), Some(false)), (low, placed), (high.clone(), placed), (high, placed)];
    assert_eq!(looks(3), expected);
    assert_eq!(looks(1), expected);
}

#[test]
fn a_node_that_lacks_two_neighbors_sends_one_request_with_high_priority() {
    let mut machine = with_neighbors(config(), 3);
    look(&mut machine, 9);
    look(&mut machine, 10);
    reserve(&mut machine, [11, 12]);
    machine.fire(Timer::Promote);
    let mut wish = |number| {
        let output = connect(&mut machine, number);
        let [HyParViewMessage::Neighbor(request)] = told(&output, number)[..] else { panic!() };
        request.wish
    };
    assert_eq!(
        [wish(11), wish(12)],
        [Priority::High, Priority::Low],
        "the second place is for the neighbor that the asked node drops"
    );
}

#[test]
fn a_closed_group_of_neighbors_finds_the_other_nodes() {
    let mut mesh = strangers(8, &sized(3));
    for first in [0, 4] {
        (first + 1..first + 4).for_each(|node| mesh.join(node, first));
        mesh.pass(Duration::from_secs(20));
    }
    assert_eq!((component(&mesh, 0), component(&mesh, 4)), (vec![0, 1, 2, 3], vec![4, 5, 6, 7]));
    mesh.pass(Duration::from_secs(200));
    assert_eq!(component(&mesh, 0).len(), 4, "they know no other nodes");
    mesh.run(0, |manager, _| manager.reserve(intro(6, INCARNATION).into()));
    mesh.pass(Duration::from_secs(100));
    assert_eq!(component(&mesh, 0).len(), 8);
    assert_at_rest(&mesh);
}

#[test]
fn a_stopping_node_sends_no_requests() {
    let mut machine = with_neighbors(config(), 2);
    reserve(&mut machine, 10..20);
    assert!(!dialled(&machine.fire(Timer::Promote)).is_empty());
    machine.me.stopping = true;
    machine.change(Change::Stopping);
    let output = machine.down(instance(&spec(1), INCARNATION));
    assert!(dialled(&output).is_empty());
    machine.down(instance(&spec(2), INCARNATION));
    assert_eq!(machine.timers.next(), None, "no timer outlives the node");
}

#[test]
fn the_live_nodes_find_each_other_after_most_have_failed() {
    let mut mesh = joined(40, &config());
    mesh.pass(Duration::from_secs(100));
    for node in (0..40).filter(|node| node % 5 != 0) {
        mesh.lose(node);
    }
    mesh.pass(Duration::from_secs(120));
    assert_at_rest(&mesh);
    assert_eq!(component(&mesh, 0), [0, 5, 10, 15, 20, 25, 30, 35]);
}

#[test]
fn separated_parts_reconnect_after_a_partition() {
    let config = HyParViewConfig { remembered: 50, ..config() };
    let mut mesh = joined(16, &config);
    mesh.pass(Duration::from_secs(100));
    // Half of the nodes can reach neither the others nor each other.
    (8..16).for_each(|node| mesh.lose(node));
    mesh.pass(Duration::from_secs(300));
    assert_eq!(component(&mesh, 0).len(), 8);
    mesh.cut.clear();
    mesh.pass(Duration::from_secs(400));
    assert_eq!(component(&mesh, 0).len(), 16);
    assert_at_rest(&mesh);
}

/// A newcomer that loses all of its first neighbors together must find the others. It knew no node
/// before, and no live node may look for it.
#[test]
fn a_newcomer_survives_the_loss_of_all_its_neighbors() {
    for newcomer in 8..24 {
        let mut mesh = strangers(newcomer + 1, &config());
        for node in 1..newcomer {
            mesh.join(node, node - 1);
            mesh.pass(Duration::from_millis(50));
        }
        mesh.join(newcomer, newcomer - 1);
        mesh.pass(Duration::from_millis(50));
        let neighbors = neighbors_of(&mesh, newcomer);
        assert!(!neighbors.is_empty(), "node {newcomer} has joined");
        neighbors.into_iter().for_each(|node| mesh.lose(node));
        mesh.lose(newcomer - 1);
        mesh.pass(config().shuffle_interval / 2);
        let found = component(&mesh, newcomer);
        assert!(found.len() > 1, "node {newcomer} is isolated");
    }
}

/// Each node has just joined through the one before. A node that loses all of its neighbors
/// together must know others.
#[test]
fn a_new_member_soon_knows_nodes_besides_its_neighbors() {
    const NODES: usize = 40;
    let mut mesh = strangers(NODES, &config());
    for node in 1..NODES {
        mesh.join(node, node - 1);
        // The node has joined, and its walks are still in flight.
        (0..2).for_each(|_| mesh.hop());
    }
    mesh.settle();
    for (node, machine) in mesh.machines.iter().enumerate().skip(10) {
        let views = machine.manager.views();
        assert!(views.passive.len() >= 3, "node {node}: {views:?}");
    }
}
