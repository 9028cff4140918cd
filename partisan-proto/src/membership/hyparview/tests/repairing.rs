//! Active view repair.

use super::*;
use alloc::vec;

fn add_to_passive(machine: &mut Machine<HyParView>, numbers: impl IntoIterator<Item = usize>) {
    for number in numbers {
        machine.run(|manager, _| manager.add_to_passive(intro(number, INCARNATION).into()));
    }
}

fn unreachable(machine: &mut Machine<HyParView>, node: NodeId) -> Output {
    let error = DialError::Open(crate::types::OpenError::Unreachable);
    machine.change(Change::ProbeFailed { node, error })
}

/// Returns a node that has lost its only neighbor, and the replacements that it dials.
fn after_loss(passive: usize) -> (Machine<HyParView>, Vec<NodeId>) {
    let mut machine = with_neighbors(config(), 1);
    add_to_passive(&mut machine, 10..10 + passive);
    let output = machine.down(instance(&spec(1), INCARNATION));
    let asked = dialed(&output);
    (machine, asked)
}

#[test]
fn after_a_loss_several_replacements_are_dialed_in_parallel() {
    let (machine, asked) = after_loss(10);
    assert_eq!(asked.len(), config().parallel_requests);
    assert!(!is_neighbor(&machine, 1) && is_in_passive_view(&machine, 1));
}

#[test]
fn a_neighbor_that_is_lost_twice_is_redialed_only_in_the_next_search() {
    let mut machine = with_neighbors(config(), 1);
    let lost = instance(&spec(1), INCARNATION);

    let output = machine.down(lost);
    assert_eq!(dialed(&output), [id(1)], "no other node is known");

    connect(&mut machine, 1);
    receive(&mut machine, 1, accept(0));
    assert!(is_neighbor(&machine, 1));

    let output = machine.down(lost);
    assert_eq!(dialed(&output), []);

    let output = machine.pass(2 * config().promotion_interval);
    assert_eq!(dialed(&output), [id(1)]);
}

#[test]
fn a_node_whose_links_keep_failing_early_pauses_its_search_until_one_has_lasted() {
    let interval = config().promotion_interval;
    let mut machine = with_neighbors(config(), 0);
    let abandon_dials = |machine: &mut Machine<HyParView>, output: &Output| {
        for node in dialed(output) {
            machine.manager.peers.remove(node);
        }
    };

    let mut is_searching_after_failure = |number, lifetime| {
        connect(&mut machine, number);
        machine.run(|manager, cx| manager.activate(cx, id(number)));
        let output = machine.pass(lifetime);
        abandon_dials(&mut machine, &output);
        let output = machine.down(instance(&spec(number), INCARNATION));
        abandon_dials(&mut machine, &output);
        !dialed(&output).is_empty()
    };

    // One active view of brief links is tolerated, and the next one pauses the search.
    for number in 1..=config().active_size {
        assert!(is_searching_after_failure(number, Duration::ZERO));
    }
    assert!(!is_searching_after_failure(20, Duration::ZERO));
    assert!(is_searching_after_failure(21, 2 * interval));
}

#[test]
fn a_peer_that_disconnects_deliberately_is_not_redialed_immediately() {
    for reason in [CloseReason::Requested, CloseReason::Stopped, CloseReason::NotWanted] {
        let mut machine = with_neighbors(config(), 1);
        let output = machine.down_for(instance(&spec(1), INCARNATION), reason);
        assert_eq!(dialed(&output), []);

        let output = machine.pass(2 * config().promotion_interval);
        assert_eq!(dialed(&output), [id(1)]);
    }
}

#[test]
fn a_peer_with_another_manager_is_removed_from_both_views() {
    let mut machine = with_neighbors(config(), 1);
    let output = machine.down_for(instance(&spec(1), INCARNATION), CloseReason::OTHER_MANAGER);
    assert_eq!(dialed(&output), []);
    assert!(!is_in_passive_view(&machine, 1));

    let output = machine.pass(2 * config().promotion_interval);
    assert_eq!(dialed(&output), []);
}

#[test]
fn one_missing_neighbor_causes_one_request() {
    let mut machine = with_neighbors(config(), 5);
    add_to_passive(&mut machine, 10..20);
    let output = machine.down(instance(&spec(3), INCARNATION));
    assert_eq!(dialed(&output).len(), 1);
}

#[test]
fn an_unreachable_node_leaves_the_passive_view_and_another_is_tried() {
    let (mut machine, asked) = after_loss(10);
    let output = unreachable(&mut machine, asked[0]);
    assert!(!machine.manager.views().passive.contains(&asked[0]));
    assert_eq!(
        machine.manager.address_book.unreachable_count(),
        1,
        "it is remembered: a partition may be the cause"
    );
    let [next] = dialed(&output)[..] else { panic!() };
    assert!(!asked.contains(&next));
}

#[test]
fn a_node_that_declines_stays_in_the_passive_view_and_another_is_tried() {
    let (mut machine, asked) = after_loss(10);
    let first = (10..20).find(|number| id(*number) == asked[0]).unwrap();

    connect(&mut machine, first);
    let output = receive(&mut machine, first, decline(Declined::Full));

    assert!(is_in_passive_view(&machine, first));
    assert_eq!(released(&output), [asked[0]]);
    let [next] = dialed(&output)[..] else { panic!() };
    assert!(!asked.contains(&next), "no node is asked twice in one search");
}

#[test]
fn an_isolated_node_tries_its_address_book_and_then_its_contacts() {
    let mut machine = new_node(0, config());
    machine.start();
    let contact = Contact::from(&*spec(50));
    machine.command(1, Command::Join(contact.clone()));
    machine.up(&spec(50), INCARNATION, ConnectionId::accepted(50), Some(ContactId(0)));
    receive(&mut machine, 50, accept(0));
    assert!(is_neighbor(&machine, 50));

    // Node 50 is the contact and the only neighbor. Node 30 is in the address book.
    machine.manager.address_book.insert(intro(30, INCARNATION).into());
    let output = machine.down(instance(&spec(50), INCARNATION));
    assert!(dialed(&output).contains(&id(30)), "{:?}", dialed(&output));

    let mut recalled = false;
    for node in [30, 50] {
        unreachable(&mut machine, id(node));
    }
    for _ in 0..8 {
        let output = machine.pass(Duration::from_secs(10));
        recalled |= output.changes.iter().any(
            |change| matches!(change, Change::DialContact { target, .. } if *target == contact),
        );
        dialed(&output).into_iter().for_each(|node| drop(unreachable(&mut machine, node)));
    }

    assert!(recalled, "the contact was not dialed");
}

#[test]
fn failed_searches_are_retried_with_backoff() {
    let mut machine = with_neighbors(config(), 1);
    add_to_passive(&mut machine, 10..12);

    let mut asked = Vec::new();
    for _ in 0..300 {
        let output = machine.pass(Duration::from_secs(1));
        let now = dialed(&output);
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

/// Fires the promotion timer and declines every resulting request. Returns the priorities of the
/// requests and, if a walk was sent, whether that walk may split a link.
fn run_search(machine: &mut Machine<HyParView>, known: usize) -> (Vec<Priority>, Option<bool>) {
    add_to_passive(machine, [known]);
    let output = machine.fire(Timer::Promote);
    let walk = messages(&output).into_iter().find_map(|(_, message)| match message {
        HyParViewMessage::Walk(walk) => Some(walk.joins),
        _ => None,
    });
    let mut priorities = Vec::new();
    for number in (1..20).filter(|number| dialed(&output).contains(&id(*number))) {
        for (_, message) in messages(&connect(machine, number)) {
            if let HyParViewMessage::Neighbor(request) = message {
                priorities.push(request.wish);
            }
        }
        receive(machine, number, decline(Declined::Full));
        machine.manager.passive.remove(id(number));
    }
    (priorities, walk)
}

#[test]
fn a_node_that_lacks_two_neighbors_escalates_its_requests() {
    // Four failed searches in a row, by a node with so many of its five neighbors.
    let searches = |neighbors: usize| {
        let mut machine = with_neighbors(config(), neighbors);
        [10, 11, 12, 13].map(|known| run_search(&mut machine, known))
    };

    let low = vec![Priority::Low];
    let high = vec![Priority::High];
    assert_eq!(searches(5), [(); 4].map(|()| (vec![], None)), "no neighbor is missing");
    assert_eq!(searches(4), [(); 4].map(|()| (low.clone(), Some(false))));
    let placed = Some(true);
    let expected =
        [(low.clone(), Some(false)), (low, placed), (high.clone(), placed), (high, placed)];
    assert_eq!(searches(3), expected);
    assert_eq!(searches(1), expected);
}

#[test]
fn a_node_that_lacks_two_neighbors_sends_one_request_with_high_priority() {
    let mut machine = with_neighbors(config(), 3);
    // The third search is the first with high priority.
    run_search(&mut machine, 9);
    run_search(&mut machine, 10);

    add_to_passive(&mut machine, [11, 12]);
    machine.fire(Timer::Promote);

    let mut wish = |number| {
        let output = connect(&mut machine, number);
        let [HyParViewMessage::Neighbor(request)] = sent_to(&output, number)[..] else { panic!() };
        request.wish
    };
    assert_eq!(
        [wish(11), wish(12)],
        [Priority::High, Priority::Low],
        "the second slot is for the neighbor that the receiver evicts"
    );
}

#[test]
fn a_disconnected_clique_merges_with_the_rest_of_the_overlay() {
    let mut mesh = isolated_nodes(8, &sized(3));
    // Two cliques of four nodes, so that every active view is full.
    for first in [0, 4] {
        (first + 1..first + 4).for_each(|node| mesh.join(node, first));
        mesh.pass(Duration::from_secs(20));
    }
    assert_eq!((component(&mesh, 0), component(&mesh, 4)), (vec![0, 1, 2, 3], vec![4, 5, 6, 7]));

    mesh.pass(Duration::from_secs(200));
    assert_eq!(component(&mesh, 0).len(), 4, "they know no other nodes");

    mesh.run(0, |manager, _| manager.add_to_passive(intro(6, INCARNATION).into()));
    mesh.pass(Duration::from_secs(100));
    assert_eq!(component(&mesh, 0).len(), 8);
    assert_stable(&mesh);
}

#[test]
fn only_a_failed_neighbor_ends_the_wait_after_a_merge() {
    let mut machine = with_neighbors(config(), 5);
    let can_merge = |machine: &mut Machine<HyParView>| {
        let mut can_merge = false;
        machine.run(|manager, cx| can_merge = manager.can_merge(cx.now));
        can_merge
    };
    let stranger = 10;
    let known = intro(stranger, INCARNATION).into();
    machine.run(|manager, cx| manager.connect_for(cx, known, Purpose::Merge));
    connect(&mut machine, stranger);
    receive(&mut machine, stranger, accept(0));
    assert!(is_neighbor(&machine, stranger) && !can_merge(&mut machine));

    let evicted = (1..=5).find(|it| !is_neighbor(&machine, *it)).unwrap();
    machine.down(instance(&spec(evicted), INCARNATION));
    assert!(!can_merge(&mut machine), "that neighbor has not failed");

    machine.down(instance(&spec(stranger), INCARNATION));
    assert!(can_merge(&mut machine));
}

#[test]
fn a_stopping_node_sends_no_requests() {
    let mut machine = with_neighbors(config(), 2);
    add_to_passive(&mut machine, 10..20);
    assert!(!dialed(&machine.fire(Timer::Promote)).is_empty());

    machine.me.stopping = true;
    machine.change(Change::Stopping);
    let output = machine.down(instance(&spec(1), INCARNATION));
    assert!(dialed(&output).is_empty());
    machine.down(instance(&spec(2), INCARNATION));
    assert_eq!(machine.timers.next(), None, "no timer outlives the node");
}

#[test]
#[ignore = "long tier"]
fn the_live_nodes_find_each_other_after_most_have_failed() {
    let mut mesh = joined(40, &config());
    mesh.pass(Duration::from_secs(100));

    for node in (0..40).filter(|node| node % 5 != 0) {
        mesh.lose(node);
    }
    mesh.pass(Duration::from_secs(120));

    assert_stable(&mesh);
    assert_eq!(component(&mesh, 0), [0, 5, 10, 15, 20, 25, 30, 35]);
}

#[test]
#[ignore = "long tier"]
fn the_overlay_reconnects_after_a_partition_heals() {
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
    assert_stable(&mesh);
}

/// A new node that loses all of its first neighbors at once must find the cluster by itself. It
/// knew no node before the join, and it cannot rely on a live node dialing it.
#[test]
#[ignore = "long tier"]
fn a_new_node_survives_the_loss_of_all_its_neighbors() {
    for new_member in 8..24 {
        let mut mesh = isolated_nodes(new_member + 1, &config());
        for node in 1..new_member {
            mesh.join(node, node - 1);
            mesh.pass(Duration::from_millis(50));
        }

        mesh.join(new_member, new_member - 1);
        mesh.pass(Duration::from_millis(50));
        let neighbors = neighbors_of(&mesh, new_member);
        assert!(!neighbors.is_empty(), "node {new_member} has joined");

        neighbors.into_iter().for_each(|node| mesh.lose(node));
        mesh.lose(new_member - 1);
        mesh.pass(config().shuffle_interval / 2);

        let found = component(&mesh, new_member);
        assert!(found.len() > 1, "node {new_member} is isolated");
    }
}

/// Each node has just joined through the previous one. It needs passive nodes right away, in case
/// all of its neighbors fail at once.
#[test]
fn a_new_member_soon_knows_nodes_besides_its_neighbors() {
    const NODES: usize = 40;
    let mut mesh = isolated_nodes(NODES, &config());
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
