//! Joins, join walks, search walks and join bursts.

use super::*;
use crate::wire::Walk;

/// The node on whose behalf the walks in these tests travel.
const WALKER: usize = 20;

fn walk(hops: u8, joins: bool) -> HyParViewMessage {
    HyParViewMessage::Walk(Box::new(Walk { node: intro(WALKER, INCARNATION), hops, joins }))
}

/// The node to which a walk was forwarded, and its remaining TTL.
fn forwarded(output: &Output) -> Option<(usize, u8)> {
    messages(output).into_iter().find_map(|(to, message)| match message {
        HyParViewMessage::Walk(walk) => Some((to, walk.hops)),
        _ => None,
    })
}

#[test]
fn a_walk_is_forwarded_or_ends_depending_on_ttl_free_slots_and_kind() {
    let most = 2 * config().active_walk;
    for size in 1..=4_usize {
        for neighbors in 0..=size.min(3) {
            for hops in 0..=most {
                for joins in [true, false] {
                    check_walk((size, neighbors), hops, joins);
                }
            }
        }
    }
}

/// A walk comes from neighbor 1, or from an unrelated peer if there is no neighbor.
fn check_walk((size, neighbors): (usize, usize), hops: u8, joins: bool) {
    let text = format!("{neighbors} neighbors of {size}, {hops} hops, {joins}");
    let mut machine = with_neighbors(sized(size), neighbors);
    if neighbors == 0 {
        connect(&mut machine, 1);
    }

    let output = receive(&mut machine, 1, walk(hops, joins));

    let room = neighbors < size;
    // A search walk may end early at a node with a free slot, but not within its first hops.
    let early = !joins && room && hops + 2 <= 2 * config().active_walk;
    let is_forwarded = neighbors > 1 && hops > 0 && !early;
    let ends = !is_forwarded && (room || joins);

    match forwarded(&output) {
        Some((to, left)) => {
            assert!(is_forwarded, "{text}");
            assert_eq!(left, hops - 1, "{text}");
            assert!((2..=neighbors).contains(&to), "not back to the sender: {text}");
        }
        None => assert!(!is_forwarded, "{text}"),
    }
    assert_eq!(dialed(&output).contains(&id(WALKER)), ends, "{text}");
    let kept = is_forwarded && joins && hops == config().passive_walk;
    assert_eq!(is_in_passive_view(&machine, WALKER), kept, "{text}");
}

#[test]
fn the_ttl_of_a_received_walk_is_clamped() {
    let mut machine = with_neighbors(sized(3), 3);
    let output = receive(&mut machine, 1, walk(u8::MAX, true));
    // The limit of twice `active_walk`, less this hop.
    assert_eq!(forwarded(&output).map(|(_, hops)| hops), Some(11));
}

#[test]
fn a_walk_about_the_node_itself_or_a_neighbor_adds_no_neighbor() {
    let mut machine = with_neighbors(sized(3), 2);
    let own = Walk { node: intro(0, INCARNATION), hops: 5, joins: true };
    let output = receive(&mut machine, 1, HyParViewMessage::Walk(Box::new(own)));
    assert_eq!((messages(&output).len(), dialed(&output).len()), (0, 0));

    let neighbor = Walk { node: intro(2, INCARNATION), hops: 0, joins: true };
    let output = receive(&mut machine, 1, HyParViewMessage::Walk(Box::new(neighbor)));
    assert_eq!((forwarded(&output), dialed(&output).len()), (None, 0));

    // The walk is not forwarded to the node on whose behalf it travels.
    let output = receive(
        &mut machine,
        1,
        HyParViewMessage::Walk(Box::new(Walk {
            node: intro(2, INCARNATION),
            hops: 5,
            joins: true,
        })),
    );
    assert_eq!(forwarded(&output), None);
}

#[test]
fn a_joiners_walk_ends_by_splitting_a_link() {
    let mut machine = with_neighbors(sized(2), 2);
    let output = receive(&mut machine, 1, walk(0, true));
    assert_eq!(dialed(&output), [id(WALKER)]);

    let output = connect(&mut machine, WALKER);
    assert!(matches!(sent_to(&output, WALKER)[..], [HyParViewMessage::Neighbor(_)]));
    assert_eq!(machine.manager.views().active.len(), 2, "no neighbor is dropped before it accepts");

    let output = receive(&mut machine, WALKER, accept(0));
    assert!(is_neighbor(&machine, WALKER));
    let ends: Vec<_> = messages(&output)
        .into_iter()
        .filter_map(|(_, message)| match message {
            HyParViewMessage::Disconnect(end) => Some((end.why, end.hints[0].spec.id())),
            _ => None,
        })
        .collect();
    assert_eq!(
        ends,
        [(DisconnectReason::Evicted, id(WALKER))],
        "one neighbor is evicted, with the joining node as its first hint"
    );
}

fn join_request(machine: &mut Machine<HyParView>, number: usize) -> Output {
    connect(machine, number);
    receive(machine, number, request(Priority::Join, 0))
}

fn evictions(output: &Output) -> usize {
    let is = |message: &HyParViewMessage| matches!(message, HyParViewMessage::Disconnect(_));
    messages(output).into_iter().filter(|(_, message)| is(message)).count()
}

#[test]
fn a_contact_with_a_free_slot_accepts_the_joiner_and_starts_walks() {
    let mut machine = with_neighbors(config(), 3);

    let output = join_request(&mut machine, 9);

    assert!(is_neighbor(&machine, 9));
    let walks: Vec<usize> = messages(&output)
        .into_iter()
        .filter(|(_, message)| matches!(message, HyParViewMessage::Walk(_)))
        .map(|(to, _)| to)
        .collect();
    assert_eq!(walks.len(), 2, "each walk brings two neighbors, and the contact is one");
    assert!(walks.iter().all(|to| (1..=3).contains(to)), "no walk is sent to the joiner");
}

#[test]
fn a_full_contact_evicts_at_most_one_neighbor_per_eviction_pause() {
    let mut machine = with_neighbors(config(), 5);
    // Ten nodes join at the same instant.
    let parted: usize = (10..20).map(|joiner| evictions(&join_request(&mut machine, joiner))).sum();
    assert_eq!((parted, machine.manager.views().active.len()), (1, 5));

    machine.now += config().eviction_pause;
    assert_eq!(evictions(&join_request(&mut machine, 20)), 1);
}

#[test]
fn a_contact_refers_the_joiners_of_a_burst_to_each_other() {
    let mut machine = with_neighbors(config(), 5);
    let mut referred = 0;

    for joiner in 10..200 {
        let output = join_request(&mut machine, joiner);
        for message in sent_to(&output, joiner) {
            let HyParViewMessage::Decline(decline) = message else { continue };
            if decline.why == Declined::Crowded {
                referred += 1;
                let others: Vec<NodeId> =
                    decline.exchange.iter().map(|node| node.spec.id()).collect();
                assert!(others.len() >= 15 && !others.contains(&id(joiner)));
                let came = |other: &NodeId| (10..joiner).any(|number| id(number) == *other);
                assert!(others.iter().all(came), "only earlier joiners are named");
            }
        }
    }

    assert!(referred > 150, "all but the first 16: {referred}");

    machine.pass(Duration::from_secs(25));
    assert!(machine.manager.join_burst.is_over(), "the join burst expires");
}

/// A node that joined in a burst, and whose contact referred it to the nodes 1 to `others`.
fn joined_in_burst(others: usize) -> (Machine<HyParView>, Output) {
    let mut machine = new_node(0, config());
    machine.start();
    machine.command(1, Command::Join(Contact::from(&*spec(50))));
    machine.up(&spec(50), INCARNATION, ConnectionId::accepted(50), Some(ContactId(0)));
    let exchange = intros(1..=others);
    let decline = NeighborDecline { why: Declined::Crowded, exchange };
    let output = receive(&mut machine, 50, HyParViewMessage::Decline(decline.into()));
    (machine, output)
}

/// The numbers of the nodes that a step dials.
fn dialed_numbers(output: &Output) -> Vec<usize> {
    let number = |node: &NodeId| (0..=50).find(|number| id(*number) == *node).unwrap();
    dialed(output).iter().map(number).collect()
}

/// The priority of the neighbor request that a step sent to node `number`.
fn wish(output: &Output, number: usize) -> Option<Priority> {
    sent_to(output, number).into_iter().find_map(|message| match message {
        HyParViewMessage::Neighbor(request) => Some(request.wish),
        _ => None,
    })
}

#[test]
fn a_joiner_in_a_burst_splits_links_and_sends_a_walk_for_the_last_neighbor() {
    let (mut machine, output) = joined_in_burst(16);
    let asked = dialed_numbers(&output);
    assert_eq!(asked.len(), 2, "each request yields two neighbors, which leaves one slot");

    for number in asked {
        assert_eq!(wish(&connect(&mut machine, number), number), Some(Priority::High));
        assert_eq!(dialed_numbers(&receive(&mut machine, number, accept(0))), []);
    }

    // The neighbors that were evicted by the link splits send requests to this node.
    for number in [17, 18] {
        add_neighbor(&mut machine, number);
    }
    assert_eq!(machine.manager.views().active.len(), 4);

    let output = machine.pass(config().promotion_interval / 5);
    assert!(
        forwarded(&output).is_some() && dialed_numbers(&output).is_empty(),
        "a walk looks for the last neighbor"
    );
}

#[test]
fn a_joiner_in_a_burst_sends_low_priority_requests_after_failed_walks() {
    let (mut machine, output) = joined_in_burst(16);
    for number in dialed_numbers(&output) {
        connect(&mut machine, number);
        receive(&mut machine, number, accept(0));
    }
    add_neighbor(&mut machine, 17);
    add_neighbor(&mut machine, 18);

    // The last slot stays free, because nobody answers the walks.
    let mut output = machine.pass(config().promotion_interval / 5);
    let longest = config().promotion_interval * 12;
    let deadline = machine.now + longest;
    while dialed_numbers(&output).is_empty() {
        assert!(machine.now < deadline, "no node is asked");
        output = machine.pass(Duration::from_secs(1));
    }

    let number = dialed_numbers(&output)[0];
    assert_eq!(wish(&connect(&mut machine, number), number), Some(Priority::Low));
}

#[test]
fn a_joiner_in_a_burst_that_loses_a_neighbor_dials_others_immediately() {
    let (mut machine, output) = joined_in_burst(16);
    let asked = dialed_numbers(&output);
    for number in &asked {
        connect(&mut machine, *number);
        receive(&mut machine, *number, accept(0));
    }
    add_neighbor(&mut machine, 17);
    add_neighbor(&mut machine, 18);

    let output = machine.down(instance(&spec(asked[0]), INCARNATION));
    assert!(!dialed_numbers(&output).is_empty());
}

#[test]
fn a_joiner_in_a_burst_with_an_active_size_of_one_sends_high_priority_requests() {
    let mut machine = new_node(0, sized(1));
    machine.start();
    machine.command(1, Command::Join(Contact::from(&*spec(50))));
    machine.up(&spec(50), INCARNATION, ConnectionId::accepted(50), Some(ContactId(0)));

    let decline = NeighborDecline { why: Declined::Crowded, exchange: intros(1..=3) };
    let output = receive(&mut machine, 50, HyParViewMessage::Decline(decline.into()));

    let number = dialed_numbers(&output)[0];
    assert_eq!(wish(&connect(&mut machine, number), number), Some(Priority::High));
}

#[test]
fn two_nodes_that_join_each_other_concurrently_form_one_link() {
    let mut mesh = isolated_nodes(2, &config());

    mesh.join(0, 1);
    mesh.join(1, 0);
    mesh.settle();
    assert_eq!(neighbors_of(&mesh, 0), [1]);
    mesh.pass(Duration::from_secs(30));
    assert_stable(&mesh);

    mesh.join(0, 1);
    mesh.pass(Duration::from_secs(30));
    assert_stable(&mesh);
}

#[test]
fn nodes_that_join_one_by_one_form_one_overlay_of_full_views() {
    let mesh = joined(40, &config());
    assert_invariants(&mesh);
    assert_stable(&mesh);
    assert_eq!(component(&mesh, 0).len(), 40);
    let full = (0..40).filter(|node| neighbors_of(&mesh, *node).len() == 5).count();
    assert!(full >= 38, "{full} of 40 have all their neighbors");
    assert!((0..40).all(|node| neighbors_of(&mesh, node).len() >= 4));
}

#[test]
#[ignore = "long tier"]
fn nodes_that_join_one_contact_at_once_form_one_overlay() {
    let mut mesh = isolated_nodes(60, &config());
    (1..60).for_each(|node| mesh.join(node, 0));
    mesh.pass(Duration::from_secs(100));
    assert_invariants(&mesh);
    assert_eq!(component(&mesh, 0).len(), 60);
    assert!((0..60).all(|node| neighbors_of(&mesh, node).len() >= 4));
}

#[test]
fn six_nodes_are_all_neighbors_of_each_other() {
    let mesh = joined(6, &config());
    for node in 0..6 {
        assert_eq!(neighbors_of(&mesh, node).len(), 5, "node {node}");
    }
    assert_stable(&mesh);
}

/// The joining node's active view may already be full, so that it sends no further neighbor
/// requests. The join must be retried anyway.
#[test]
fn a_declined_join_is_retried_even_if_the_active_view_is_full() {
    let size = config().active_size;
    let mut machine = with_neighbors(config(), size);
    machine.command(1, Command::Join(Contact::from(&*spec(50))));
    machine.up(&spec(50), INCARNATION, ConnectionId::accepted(50), Some(ContactId(0)));

    receive(&mut machine, 50, decline(Declined::Placed));
    assert_eq!(machine.manager.joining.len(), 1);

    let output = machine.pass(config().promotion_interval / 5);
    let again = output.changes.iter().find_map(|change| match change {
        Change::DialContact { contact, .. } => Some(*contact),
        _ => None,
    });
    assert!(again.is_some(), "{:?}", output.changes);

    machine.up(&spec(50), INCARNATION, ConnectionId::accepted(50), again);
    receive(&mut machine, 50, accept(0));
    assert_eq!((machine.manager.joining.len(), is_neighbor(&machine, 50)), (0, true));
}

#[test]
fn a_node_with_fewer_than_four_slots_warns_at_its_start() {
    for (active_size, expected) in [(2, true), (3, true), (4, false)] {
        let output = new_node(0, sized(active_size)).start();
        let has_warned = output.notifications().contains(&&Notification::SmallActiveView);
        assert_eq!(has_warned, expected);
    }
}

/// A node with `neighbors` neighbors, whose discovery joins node 9.
fn discovering(neighbors: usize) -> Machine<HyParView> {
    let mut machine = with_neighbors(config(), neighbors);
    machine.config = crate::Config { manager: config().into(), ..Default::default() };
    let contact = Contact::at(spec(9).addresses()[0].clone());
    let command = Command::TryJoin { contact, deadline: Duration::from_secs(10) };
    machine.run(|manager, cx| manager.join_seed(cx, Ticket(1), command));
    machine
}

#[test]
fn a_failed_dial_ends_a_discovered_join_unless_the_node_is_isolated() {
    for (neighbors, pending) in [(0, 1), (2, 0)] {
        let mut machine = discovering(neighbors);
        let error = crate::types::OpenError::Refused.into();
        machine.change(Change::ContactFailed { contact: ContactId(0), error });
        assert_eq!(machine.manager.joins().len(), pending);
    }
}

#[test]
fn a_decline_ends_a_discovered_join_unless_the_node_is_isolated() {
    for (neighbors, pending) in [(0, 1), (2, 0)] {
        let mut machine = discovering(neighbors);
        machine.up(&spec(9), INCARNATION, ConnectionId::accepted(9), Some(ContactId(0)));
        receive(&mut machine, 9, decline(Declined::Placed));
        assert_eq!(machine.manager.joins().len(), pending);
    }
}
