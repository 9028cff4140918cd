//! Shuffles, which exchange samples of the views.

use super::*;
use crate::wire::{Shuffle, ShuffleReply};
use alloc::vec;

/// Shuffle number 7, with `hops` left. `path` begins with its origin.
fn shuffle(hops: u8, path: &[usize], nodes: Introductions) -> HyParViewMessage {
    let path = Bounded::from_first(path.iter().map(|number| id(*number)));
    HyParViewMessage::Shuffle(Box::new(Shuffle { number: 7, hops, path, nodes }))
}

fn shuffles(output: &Output) -> Vec<(usize, Shuffle)> {
    let of = |(to, message): (usize, &HyParViewMessage)| match message {
        HyParViewMessage::Shuffle(shuffle) => Some((to, (**shuffle).clone())),
        _ => None,
    };
    messages(output).into_iter().filter_map(of).collect()
}

fn replies(output: &Output) -> Vec<(usize, ShuffleReply)> {
    let of = |(to, message): (usize, &HyParViewMessage)| match message {
        HyParViewMessage::ShuffleReply(reply) => Some((to, (**reply).clone())),
        _ => None,
    };
    messages(output).into_iter().filter_map(of).collect()
}

fn add_to_passive(machine: &mut Machine<HyParView>, numbers: impl IntoIterator<Item = usize>) {
    for number in numbers {
        machine.run(|manager, _| manager.add_to_passive(intro(number, INCARNATION).into()));
    }
}

fn ids(nodes: &[Introduction]) -> Vec<NodeId> {
    nodes.iter().map(|node| node.spec.id()).collect()
}

#[test]
fn a_shuffle_carries_its_origin_three_neighbors_and_four_passive_nodes() {
    let mut machine = with_neighbors(config(), 5);
    add_to_passive(&mut machine, 10..30);

    let output = machine.fire(Timer::Shuffle);

    let [(to, shuffle)] = &shuffles(&output)[..] else { panic!() };
    let named = ids(&shuffle.nodes);
    let manager = &machine.manager;
    let among = |node: &&NodeId| machine.manager.peers.is_active(**node);
    assert_eq!((named.len(), named[0]), (8, manager.me));
    assert_eq!(named.iter().filter(among).count(), 3);
    assert!(!named.contains(&id(*to)), "the receiver is not named");
    assert_eq!((shuffle.hops, &shuffle.path[..]), (6, &[manager.me][..]));
    assert!(machine.timers.due(Timer::Shuffle).is_some(), "the next shuffle is scheduled");
}

#[test]
fn an_isolated_node_sends_no_shuffle() {
    let mut machine = new_node(0, config());
    machine.start();
    let output = machine.fire(Timer::Shuffle);
    assert!(messages(&output).is_empty() && machine.timers.due(Timer::Shuffle).is_some());
}

#[test]
fn only_the_first_neighbor_triggers_an_immediate_shuffle() {
    let mut machine = new_node(0, config());
    machine.start();
    let regular = machine.timers.due(Timer::Shuffle);

    for _ in 0..2 {
        connect(&mut machine, 1);
        let output = receive(&mut machine, 1, request(Priority::Low, 0));
        let [HyParViewMessage::Accept(_), HyParViewMessage::Shuffle(sent)] =
            &sent_to(&output, 1)[..]
        else {
            panic!("the peer must know of the link before the shuffle arrives")
        };
        assert_eq!(ids(&sent.nodes), [id(0)]);

        connect(&mut machine, 2);
        let output = receive(&mut machine, 2, request(Priority::Low, 0));
        assert!(shuffles(&output).is_empty());

        // The second round begins without neighbors again.
        machine.down(instance(&spec(1), INCARNATION));
        machine.down(instance(&spec(2), INCARNATION));
    }

    assert_eq!(machine.timers.due(Timer::Shuffle), regular, "the regular shuffles are not moved");
}

#[test]
fn a_shuffle_is_forwarded_to_a_neighbor_it_has_not_visited() {
    let mut machine = with_neighbors(config(), 4);

    for _ in 0..20 {
        let output = receive(&mut machine, 1, shuffle(5, &[9, 2, 1], intros([9, 8])));
        let [(to, forwarded)] = &shuffles(&output)[..] else { panic!() };
        assert!([3, 4].contains(to), "{to}");
        assert_eq!((forwarded.hops, forwarded.number), (4, 7));
        assert_eq!(forwarded.path[..], [9, 2, 1, 0].map(id));
        assert_eq!(ids(&forwarded.nodes), [9, 8].map(id), "the sample is unchanged");
    }
    assert!(!is_in_passive_view(&machine, 8), "forwarding nodes do not merge the sample");

    // A shuffle that has been at every neighbor goes to any of them but the sender and the origin.
    let output = receive(&mut machine, 1, shuffle(5, &[2, 3, 4, 1], intros([9])));
    assert!(matches!(shuffles(&output)[..], [(3 | 4, _)]));
}

#[test]
fn a_shuffle_ends_when_its_ttl_expires_or_there_is_no_next_hop() {
    for (neighbors, hops) in [(3, 1), (3, 0), (1, 6)] {
        let mut machine = with_neighbors(config(), neighbors);
        let output = receive(&mut machine, 1, shuffle(hops, &[9, 1], intros([9, 8])));
        assert!(shuffles(&output).is_empty());
        assert!(is_in_passive_view(&machine, 8) && is_in_passive_view(&machine, 9));
    }

    let mut machine = with_neighbors(config(), 3);
    let output = receive(&mut machine, 1, shuffle(u8::MAX, &[9, 1], intros([9])));
    assert_eq!(shuffles(&output)[0].1.hops, 5, "the number of hops is limited");
}

#[test]
fn a_shuffle_that_returns_to_its_origin_is_dropped() {
    let mut machine = with_neighbors(config(), 3);
    let output = receive(&mut machine, 1, shuffle(3, &[0, 2, 1], intros([0, 8])));
    assert!(messages(&output).is_empty() && !is_in_passive_view(&machine, 8));
}

#[test]
fn a_reply_brings_a_full_sample_and_returns_along_the_path() {
    let mut machine = with_neighbors(config(), 4);
    add_to_passive(&mut machine, [20, 21]);

    // The origin knows few nodes.
    let output = receive(&mut machine, 1, shuffle(1, &[9, 8, 1], intros([9, 30, 31, 32, 33])));

    let [(to, reply)] = &replies(&output)[..] else { panic!() };
    assert_eq!((*to, reply.number, &reply.path[..]), (1, 7, &[9, 8].map(id)[..]));
    let named = ids(&reply.nodes);
    assert_eq!(named.len(), 2 + 4, "nodes of the passive view first, then neighbors");
    assert!(named.contains(&id(20)) && named.contains(&id(21)) && !named.contains(&id(9)));
    assert!([9, 30, 31, 32, 33].into_iter().all(|number| is_in_passive_view(&machine, number)));
}

#[test]
fn a_reply_takes_the_shortest_remaining_path() {
    let mut machine = with_neighbors(config(), 4);
    let reply = |path: &[usize]| {
        let path = Bounded::from_first(path.iter().map(|number| id(*number)));
        let reply = ShuffleReply { number: 1, path, nodes: intros([30]) };
        HyParViewMessage::ShuffleReply(Box::new(reply))
    };

    let output = receive(&mut machine, 1, reply(&[9, 3, 2]));
    let [(to, forwarded)] = &replies(&output)[..] else { panic!() };
    assert_eq!((*to, &forwarded.path[..]), (3, &[id(9)][..]), "node 2 is skipped");

    let output = receive(&mut machine, 1, reply(&[9, 8]));
    assert!(messages(&output).is_empty(), "no node on the path is a neighbor");
    assert!(!is_in_passive_view(&machine, 30), "forwarding nodes do not merge the sample");

    // An empty path means that this node is the origin.
    receive(&mut machine, 1, reply(&[]));
    assert!(is_in_passive_view(&machine, 30));
}

#[test]
fn nodes_sent_in_a_shuffle_are_evicted_for_those_in_the_reply() {
    let config = HyParViewConfig { passive_size: 6, ..config() };
    let mut machine = with_neighbors(config, 2);
    add_to_passive(&mut machine, 10..16);
    let output = machine.fire(Timer::Shuffle);
    let [(_, sent)] = &shuffles(&output)[..] else { panic!() };
    let named = ids(&sent.nodes);

    let reply =
        ShuffleReply { number: sent.number, path: Bounded::default(), nodes: intros(40..44) };
    let kept: Vec<usize> = (10..16).filter(|number| !named.contains(&id(*number))).collect();
    receive(&mut machine, 1, HyParViewMessage::ShuffleReply(Box::new(reply)));

    let expected: Vec<usize> = kept.into_iter().chain(40..44).collect();
    assert_eq!(expected.len(), 6);
    assert!(expected.into_iter().all(|number| is_in_passive_view(&machine, number)));
}

#[test]
fn the_sample_includes_neighbors_in_a_decline_but_not_in_an_accept() {
    let mut machine = with_neighbors(sized(4), 4);
    add_to_passive(&mut machine, [10]);
    let named = |machine: &mut Machine<HyParView>, number, wish| {
        connect(machine, number);
        let output = receive(machine, number, request(wish, 0));
        match sent_to(&output, number)[0] {
            HyParViewMessage::Accept(accept) => ids(&accept.exchange),
            HyParViewMessage::Decline(decline) => ids(&decline.exchange),
            other => panic!("{other:?}"),
        }
    };

    let declined = named(&mut machine, 8, Priority::Low);
    let neighbors = declined.iter().filter(|node| machine.manager.peers.is_active(**node));
    // Node 10 and three neighbors.
    assert_eq!((declined.len(), neighbors.count()), (4, 3));

    let accepted = named(&mut machine, 9, Priority::High);
    let neighbors = accepted.iter().filter(|node| machine.manager.peers.is_active(**node));
    assert_eq!(neighbors.count(), 0, "links to them would close triangles");
    assert!(accepted.contains(&id(10)));
}

#[test]
#[ignore = "long tier"]
fn twenty_nodes_all_know_each_other_after_a_while() {
    let mesh = {
        let mut mesh = joined(20, &config());
        mesh.pass(Duration::from_secs(600));
        mesh
    };
    for (number, machine) in mesh.machines.iter().enumerate() {
        let views = machine.manager.views();
        assert_eq!(views.active.len() + views.passive.len(), 19, "node {number}");
    }
    assert_stable(&mesh);
}

#[test]
fn introductions_fit_into_a_frame_for_specs_of_any_length() {
    use crate::types::{Address, Host};
    let long = |number: u16| {
        let host = |byte: u16| Host::Name(format!("{}{number}.{byte}", "h".repeat(200)).into());
        let addresses = (0..8).map(|byte| Address { host: host(byte), port: 1 }).collect();
        let name = crate::types::NodeName::new(&format!("{}{number}", "n".repeat(100))).unwrap();
        NodeSpec::new(name, addresses, &crate::types::Channels::default(), vec![])
    };
    let Ok(spec) = long(0) else { return assert!(long(0).is_ok()) };
    let of = |_: u16| Introduction { incarnation: Incarnation(1), spec: spec.clone().into() };

    let few = shuffle::introductions((0..1_000).map(of));
    let message = HyParViewMessage::Decline(Box::new(NeighborDecline {
        why: Declined::Full,
        exchange: few.clone(),
    }));
    let mut frame = Vec::new();
    let control = ControlMessage::HyParView(message);
    crate::wire::encode(&crate::wire::Frame::Control(control), &mut frame);

    assert!(few.len() > 4 && frame.len() <= crate::wire::MAX_CONTROL_FRAME as usize);
}
