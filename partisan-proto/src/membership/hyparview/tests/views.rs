//! The two views, the address book, and the notifications about them.

use super::*;
use crate::wire::Shuffle;
use address_book::AddressBook;
use passive::{KnownNode, Sent};

fn known(number: usize) -> KnownNode {
    intro(number, INCARNATION).into()
}

/// Delivers a shuffle that ends at this node and carries the given nodes.
fn receive_shuffle(
    machine: &mut Machine<HyParView>,
    from: usize,
    numbers: impl IntoIterator<Item = usize>,
) {
    let path = Bounded::from_first([id(from)]);
    let shuffle = Shuffle { number: 1, hops: 1, path, nodes: intros(numbers) };
    receive(machine, from, HyParViewMessage::Shuffle(Box::new(shuffle)));
}

#[test]
fn the_passive_view_holds_neither_the_node_itself_nor_a_neighbor() {
    let mut machine = with_neighbors(config(), 2);
    receive_shuffle(&mut machine, 1, [0, 1, 2, 3]);
    assert_eq!(machine.manager.views().passive, [id(3)]);
}

#[test]
fn the_passive_view_is_limited_and_overflows_into_the_address_book() {
    let config = HyParViewConfig { passive_size: 5, remembered: 7, ..config() };
    let mut machine = with_neighbors(config, 1);

    for first in (10..250).step_by(10) {
        receive_shuffle(&mut machine, 1, first..first + 10);
        assert!(
            machine.manager.views().passive.len() <= 5 && machine.manager.address_book.len() <= 7
        );
    }
    assert_eq!((machine.manager.views().passive.len(), machine.manager.address_book.len()), (5, 7));
}

#[test]
fn members_are_the_node_and_its_neighbors() {
    let mut machine = with_neighbors(config(), 2);
    receive_shuffle(&mut machine, 1, [3]);
    assert_eq!(machine.names(), ["n000", "n001", "n002"]);
    let member = |number| machine.manager.member(id(number)).map(|member| member.spec.id());
    assert_eq!([0, 1, 3].map(member), [Some(id(0)), Some(id(1)), None]);
}

#[test]
fn joins_and_leaves_of_a_neighbor_are_notified_alternately() {
    let mut machine = new_node(0, config());
    machine.start();
    connect(&mut machine, 1);

    let joins = |output: &Output| {
        let joined = |notification: &&Notification| {
            matches!(notification, Notification::MemberJoined { .. })
        };
        output.notifications().into_iter().filter(joined).count()
    };
    let leaves = |output: &Output| {
        let left =
            |notification: &&Notification| matches!(notification, Notification::MemberLeft { .. });
        output.notifications().into_iter().filter(left).count()
    };

    let output = receive(&mut machine, 1, request(Priority::Low, 0));
    assert_eq!((joins(&output), leaves(&output)), (1, 0));

    let output = receive(&mut machine, 1, request(Priority::High, 0));
    assert_eq!((joins(&output), leaves(&output)), (0, 0), "it is a neighbor already");

    let output =
        receive(&mut machine, 1, disconnect(DisconnectReason::Evicted, Bounded::default()));
    assert_eq!((joins(&output), leaves(&output)), (0, 1));

    let output = machine.down(instance(&spec(1), INCARNATION));
    assert_eq!((joins(&output), leaves(&output)), (0, 0), "it is not a neighbor");
}

#[test]
fn suspects_are_evicted_first_and_are_not_sampled() {
    let mut random = Random::fork(&[1; 32], "test");
    let mut passive = PassiveView::new(4);
    (1..=4).for_each(|number| drop(passive.insert(known(number), &Sent::default(), &mut random)));
    passive.suspect(id(2));
    assert!(passive.sample(&mut random, 9, |_| true).iter().all(|known| known.node != id(2)));

    let evicted =
        passive.insert(known(5), &Vec::from([id(1)]).into(), &mut random).expect("it was full");
    assert_eq!((evicted.known.node, evicted.suspect), (id(2), true));

    let evicted =
        passive.insert(known(6), &Vec::from([id(1)]).into(), &mut random).expect("it was full");
    assert_eq!(evicted.known.node, id(1), "next comes a node that was sent in the shuffle");
}

#[test]
fn a_later_incarnation_replaces_an_earlier_one_in_the_passive_view() {
    let mut random = Random::fork(&[1; 32], "test");
    let mut passive = PassiveView::new(4);
    for incarnation in [5, 7, 6] {
        drop(passive.insert(intro(1, incarnation).into(), &Sent::default(), &mut random));
    }
    assert_eq!(passive.get(id(1)).map(|known| known.incarnation), Some(Incarnation(7)));
}

#[test]
fn the_passive_view_is_sampled_uniformly() {
    let mut random = Random::fork(&[1; 32], "test");
    let mut passive = PassiveView::new(20);
    (1..=20).for_each(|number| drop(passive.insert(known(number), &Sent::default(), &mut random)));

    let mut counts = [0_u32; 20];
    for _ in 0..2_000 {
        for known in passive.sample(&mut random, 4, |_| true) {
            let number = (1..=20).find(|number| id(*number) == known.node).unwrap();
            counts[number - 1] += 1;
        }
    }

    // The expected count is 400 for each node. With 19 degrees of freedom, chi-square exceeds 44
    // once in a thousand runs.
    let square = |count: &u32| (f64::from(*count) - 400.0) * (f64::from(*count) - 400.0) / 400.0;
    let distance: f64 = counts.iter().map(square).sum();
    assert!(distance < 44.0, "{counts:?}");
}

#[test]
fn unreachable_nodes_keep_a_quarter_of_the_address_book_and_are_tried_last() {
    let mut address_book = AddressBook::new(8);
    (1..=8).for_each(|number| address_book.mark_unreachable(known(number)));
    (11..=18).for_each(|number| address_book.insert(known(number)));
    assert_eq!((address_book.len(), address_book.unreachable_count()), (8, 2));
    assert_eq!(address_book.take_best().map(|known| known.node), Some(id(18)), "the newest entry");

    address_book.insert(known(8));
    assert_eq!(
        address_book.unreachable_count(),
        2,
        "a report of the same incarnation changes nothing"
    );

    address_book.on_advertised(id(8), Incarnation(INCARNATION + 1));
    assert_eq!(address_book.unreachable_count(), 1, "a later incarnation means that it restarted");
}

#[test]
fn equal_views_have_equal_fingerprints() {
    let machines = [0, 0, 1].map(|more| {
        let machine = with_neighbors(config(), 2 + more);
        machine.manager.fingerprint()
    });
    assert_eq!(machines[0], machines[1]);
    assert_ne!(machines[0], machines[2]);
}
