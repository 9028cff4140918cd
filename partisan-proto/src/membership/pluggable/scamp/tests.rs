//! Tests of SCAMP on one node, whose peers are scripted by the test.

use alloc::sync::Arc;
use alloc::vec::Vec;

use super::*;
use crate::config::StrategyConfig;
use crate::interface::{Change, Command, Contact, ContactId, Snapshot, Timer};
use crate::membership::Manager;
use crate::membership::pluggable::Pluggable;
use crate::membership::testing::{Machine, Output, instance, me, spec_at};
use crate::types::{ConnectionId, Ticket};

fn machine(strategy: StrategyConfig, snapshot: Option<Snapshot>) -> Machine<Pluggable> {
    let me = me(&spec_at("m", 1), 10);
    let config = PluggableConfig { strategy, ..PluggableConfig::default() };
    let manager = Pluggable::new(&me, config, &[7; 32], snapshot).unwrap();
    let mut machine = Machine::new(me, manager);
    machine.start();
    machine
}

fn v1() -> Machine<Pluggable> {
    machine(StrategyConfig::ScampV1(no_indirection()), None)
}

fn v2() -> Machine<Pluggable> {
    machine(StrategyConfig::ScampV2(no_indirection()), None)
}

fn no_indirection() -> ScampConfig {
    ScampConfig { indirection: 0, ..ScampConfig::default() }
}

fn scamp(message: ScampMessage) -> ControlMessage {
    ControlMessage::Scamp(message)
}

fn introduce(spec: &Arc<NodeSpec>, incarnation: u64) -> Introduction {
    Introduction { incarnation: Incarnation(incarnation), spec: spec.clone() }
}

fn membership(port: u16) -> ConnectionId {
    ConnectionId::accepted(u64::from(port))
}

/// Connects a peer, and forces it into the view with a copy that is beyond the hop limit.
fn add_view_peer(machine: &mut Machine<Pluggable>, name: &str, port: u16) -> Arc<NodeSpec> {
    let spec = spec_at(name, port);
    machine.up(&spec, 1, membership(port), None);
    let node = introduce(&spec, 1);
    let forced = ScampMessage::Forward { node, hops: u16::MAX };
    machine.receive(instance(&spec, 1), scamp(forced));
    spec
}

/// Connects a peer that has the node under test in its view.
fn add_in_view_peer(machine: &mut Machine<Pluggable>, name: &str, port: u16) -> Arc<NodeSpec> {
    let spec = spec_at(name, port);
    machine.up(&spec, 1, membership(port), None);
    machine.receive(instance(&spec, 1), scamp(ScampMessage::Holds(true)));
    spec
}

fn sent(output: &Output) -> Vec<(ConnectionId, ScampMessage)> {
    let sent = output.sent().into_iter();
    let scamp = sent.filter_map(|(to, message)| match message {
        ControlMessage::Scamp(message) => Some((to, message.clone())),
        _ => None,
    });
    scamp.collect()
}

fn names(machine: &Machine<Pluggable>) -> Vec<alloc::string::String> {
    machine.names()
}

#[test]
fn a_joining_node_subscribes_through_its_contact_and_adds_it_to_its_view() {
    let mut machine = v2();
    let contact = spec_at("k", 2);

    machine.command(1, Command::Join(Contact::at(contact.addresses()[0].clone())));
    let output = machine.up(&contact, 1, membership(2), Some(ContactId(0)));

    let node = introduce(&machine.me.spec.clone(), 10);
    let subscribe = ScampMessage::Subscribe { node, hops: 0, renewed: false };
    let expected = [(membership(2), ScampMessage::Holds(true)), (membership(2), subscribe)];
    assert_eq!(sent(&output), expected);
    assert_eq!(names(&machine), ["k", "m"]);

    let output = machine.receive(instance(&contact, 1), scamp(ScampMessage::Subscribed));
    let ended = crate::Notification::JoinEnded { result: Ok(contact.id()) };
    assert!(output.notifications().contains(&&ended));
}

/// Joins the seed at this port, and returns whether the node subscribes through it.
fn subscribes_through_seed(machine: &mut Machine<Pluggable>, port: u16, id: ContactId) -> bool {
    let seed = spec_at(&alloc::format!("s{port}"), port);
    let command = Command::Join(Contact::at(seed.addresses()[0].clone()));
    machine.run(|manager, cx| manager.join_seed(cx, Ticket(1), command));
    let output = machine.up(&seed, 1, membership(port), Some(id));
    sent(&output).iter().any(|(_, message)| matches!(message, ScampMessage::Subscribe { .. }))
}

#[test]
fn a_node_subscribes_through_its_first_seed_and_only_links_to_the_second() {
    let mut machine = v2();
    assert!(subscribes_through_seed(&mut machine, 2, ContactId(0)));
    assert!(!subscribes_through_seed(&mut machine, 3, ContactId(1)));
    assert_eq!(names(&machine), ["m", "s2", "s3"]);

    let second = spec_at("s3", 3);
    let output = machine.receive(instance(&second, 1), scamp(ScampMessage::Holds(false)));
    let ended = crate::Notification::JoinEnded { result: Ok(second.id()) };
    assert!(output.notifications().contains(&&ended));
}

#[test]
fn a_node_subscribes_through_a_seed_only_if_it_is_in_few_views() {
    for (views, expected) in [(2, true), (3, false)] {
        let mut machine = v2();
        for port in 2..2 + views {
            add_in_view_peer(&mut machine, &alloc::format!("p{port}"), port);
        }
        assert_eq!(subscribes_through_seed(&mut machine, 9, ContactId(0)), expected);
    }
}

#[test]
fn a_contact_forwards_one_copy_per_view_entry_plus_c_extra() {
    let mut machine = v1();
    for port in 2..6 {
        add_view_peer(&mut machine, &alloc::format!("p{port}"), port);
    }
    let joiner = spec_at("n", 9);
    machine.up(&joiner, 1, membership(9), None);

    let node = introduce(&joiner, 1);
    let subscribe = ScampMessage::Subscribe { node: node.clone(), hops: 0, renewed: false };
    let output = machine.receive(instance(&joiner, 1), scamp(subscribe));

    let copy = ScampMessage::Forward { node, hops: 0 };
    let copies = sent(&output).into_iter().filter(|(_, message)| *message == copy);
    let copies: Vec<_> = copies.map(|(to, _)| to).collect();
    // The view has four nodes, and c is 5 by default.
    assert_eq!(copies.len(), 4 + 5);
    assert!((2..6).all(|port| copies.contains(&membership(port))));
    assert!(sent(&output).contains(&(membership(9), ScampMessage::Subscribed)));
}

#[test]
fn a_copy_is_kept_with_the_probability_of_the_paper() {
    let mut kept = 0;
    let rounds: u16 = 600;
    let mut machine = v1();
    for port in 2..5 {
        add_view_peer(&mut machine, &alloc::format!("p{port}"), port);
    }
    let from = instance(&spec_at("p2", 2), 1);

    for round in 0..rounds {
        let subscriber = spec_at(&alloc::format!("s{round}"), 100 + round);
        let node = introduce(&subscriber, 1);
        let output = machine.receive(from, scamp(ScampMessage::Forward { node, hops: 0 }));
        if machine.manager.member(subscriber.id()).is_some() {
            kept += 1;
            // Shrink the view back to three nodes.
            machine.command(1, Command::Remove(subscriber.id()));
        } else {
            assert_eq!(sent(&output).len(), 1, "the copy is forwarded to one peer");
        }
    }

    // A quarter of 600 is expected, with a tolerance of four standard deviations.
    assert!((107..=193).contains(&kept), "{kept} of {rounds}");
}

#[test]
fn the_view_contains_neither_the_local_node_nor_duplicates() {
    let mut machine = v2();
    let peer = add_view_peer(&mut machine, "p", 2);

    let own = introduce(&machine.me.spec.clone(), 10);
    for node in [own, introduce(&peer, 1)] {
        machine.receive(instance(&peer, 1), scamp(ScampMessage::Forward { node, hops: 9_999 }));
    }
    assert_eq!(names(&machine), ["m", "p"]);
}

#[test]
fn a_node_of_the_in_view_is_a_neighbor_and_not_a_member() {
    let mut machine = v2();
    let holder = add_in_view_peer(&mut machine, "h", 2);
    assert_eq!(names(&machine), ["m"]);
    assert_eq!(machine.manager.views().passive, [holder.id()]);
    assert!(machine.neighbors.contains(holder.id()));

    machine.receive(instance(&holder, 1), scamp(ScampMessage::Holds(false)));
    assert!(!machine.neighbors.contains(holder.id()));
}

#[test]
fn a_leaving_node_names_replacements_to_all_but_c_plus_one_of_its_in_view() {
    for holders in 0..=20_u16 {
        for replacements in [0_u16, 1, 7, 20] {
            let mut machine = v2();
            for replacement in 0..replacements {
                add_view_peer(&mut machine, &alloc::format!("v{replacement}"), 100 + replacement);
            }
            for holder in 0..holders {
                add_in_view_peer(&mut machine, &alloc::format!("h{holder}"), 200 + holder);
            }

            let output = machine.command(1, Command::Leave);

            let messages = sent(&output);
            let replaced = |m: &&(_, ScampMessage)| matches!(m.1, ScampMessage::Replace { .. });
            let replaced = messages.iter().filter(replaced).count();
            let gone = messages.iter().filter(|(_, m)| *m == ScampMessage::Gone).count();
            // c + 1 is 6 by default.
            let expected =
                if replacements == 0 { 0 } else { usize::from(holders).saturating_sub(6) };
            assert_eq!((replaced, gone), (expected, usize::from(holders) - expected));
        }
    }
}

#[test]
fn the_replacement_of_a_leaving_node_enters_the_view() {
    let mut machine = v2();
    let leaver = add_view_peer(&mut machine, "l", 2);
    let by = introduce(&spec_at("heir", 3), 4);
    machine.receive(instance(&leaver, 1), scamp(ScampMessage::Replace { by }));
    assert_eq!(names(&machine), ["heir", "m"]);
}

#[test]
fn a_removal_is_forwarded_once_and_blocks_the_removed_incarnation() {
    let mut machine = v1();
    let a = add_view_peer(&mut machine, "a", 2);
    let b = add_view_peer(&mut machine, "b", 3);
    let gone = spec_at("g", 9);
    let remove = ScampMessage::Remove { node: gone.id(), upto: Incarnation(5) };

    let first = machine.receive(instance(&a, 1), scamp(remove.clone()));
    assert_eq!(sent(&first), [(membership(3), remove.clone())]);

    let second = machine.receive(instance(&b, 1), scamp(remove));
    assert!(sent(&second).is_empty());

    for (incarnation, is_member) in [(5, false), (6, true)] {
        let node = introduce(&gone, incarnation);
        machine.receive(instance(&a, 1), scamp(ScampMessage::Forward { node, hops: 9_999 }));
        assert_eq!(machine.manager.member(gone.id()).is_some(), is_member, "{incarnation}");
    }
}

#[test]
fn a_removed_node_continues_alone_with_a_new_incarnation() {
    let mut machine = v2();
    let peer = add_view_peer(&mut machine, "p", 2);

    let node = machine.me.instance.node;
    let remove = ScampMessage::Remove { node, upto: Incarnation(10) };
    machine.receive(instance(&peer, 1), scamp(remove));

    assert_eq!(names(&machine), ["m"]);
    assert_eq!(machine.me.instance.incarnation, Incarnation(11));
}

/// The time, in seconds, at which the node resubscribes, if it does within 300 s.
fn subscribes_at(machine: &mut Machine<Pluggable>, heartbeats: bool) -> Option<u64> {
    let peer = instance(&spec_at("p", 2), 1);
    for second in 1..=300 {
        if heartbeats && second % 10 == 0 {
            machine.receive(peer, scamp(ScampMessage::Heartbeat));
        }
        let output = machine.pass(Duration::from_secs(1));
        let subscribes = |m: &(_, ScampMessage)| matches!(m.1, ScampMessage::Subscribe { .. });
        if sent(&output).iter().any(subscribes) {
            return Some(second);
        }
    }
    None
}

#[test]
fn a_node_without_heartbeats_subscribes_again_after_the_window() {
    let mut machine = v1();
    add_view_peer(&mut machine, "p", 2);
    let at = subscribes_at(&mut machine, false).unwrap();
    assert!(
        (100..=110).contains(&at),
        "expected after ten periods of 10 s, at the next round: {at}"
    );
}

#[test]
fn a_node_with_heartbeats_does_not_subscribe_again() {
    let mut machine = v1();
    add_view_peer(&mut machine, "p", 2);
    assert_eq!(subscribes_at(&mut machine, true), None);
}

#[test]
fn a_subscription_is_renewed_before_its_lease_ends_and_dropped_after_it() {
    let lease = Duration::from_secs(60);
    let config = ScampConfig { lease, ..no_indirection() };
    let mut machine = machine(StrategyConfig::ScampV2(config), None);
    add_view_peer(&mut machine, "p", 2);
    add_view_peer(&mut machine, "q", 3);

    let at = subscribes_at(&mut machine, true).unwrap();
    assert!((50..=60).contains(&at), "{at}");

    machine.pass(Duration::from_secs(20));
    // The members include the local node.
    assert_eq!(machine.manager.members().len(), 2, "the last node of the view is never dropped");
}

#[test]
fn an_unreachable_node_leaves_the_view_and_is_dialed_later() {
    let mut machine = v2();
    let peer = add_view_peer(&mut machine, "p", 2);

    machine.down(instance(&peer, 1));
    machine.pass(Duration::from_secs(60));
    assert_eq!(names(&machine), ["m", "p"]);

    let output = machine.pass(Duration::from_secs(40));
    assert_eq!(names(&machine), ["m"]);
    assert!(output.changes.iter().any(|change| matches!(change, Change::Probe { .. })));
}

#[test]
fn the_size_of_the_view_is_limited_and_refusals_are_counted() {
    let config = ScampConfig { max_view: 2, ..no_indirection() };
    let mut machine = machine(StrategyConfig::ScampV2(config), None);
    for port in 2..4 {
        add_view_peer(&mut machine, &alloc::format!("p{port}"), port);
    }

    let third = spec_at("t", 9);
    machine.command(1, Command::Join(Contact::at(third.addresses()[0].clone())));
    machine.up(&third, 1, membership(9), Some(ContactId(0)));

    // The local node and the two in its view.
    assert_eq!(machine.manager.members().len(), 3);
    assert_eq!(machine.manager.counters().refused, 1);
}

#[test]
fn a_restart_restores_the_view_and_the_removals() {
    let mut first = v2();
    add_view_peer(&mut first, "p", 2);
    first.fire(Timer::News);
    let gone = add_view_peer(&mut first, "g", 3);
    first.command(1, Command::Remove(gone.id()));
    let output = first.fire(Timer::News);
    let stored = Snapshot::decode(output.persisted()[0]).unwrap();

    let mut second = machine(StrategyConfig::ScampV2(no_indirection()), Some(stored));
    assert_eq!(names(&second), ["m", "p"]);

    let knock = Change::Knock {
        connection: membership(3),
        instance: instance(&gone, 1),
        spec: gone,
        known: None,
    };
    let answer = second.change(knock).changes;
    let removed = Refusal::Removed(Incarnation(1));
    assert!(matches!(answer[..], [Change::TurnAway { refusal, .. }] if refusal == removed));
}

#[test]
fn update_members_joins_only_if_no_member_is_known() {
    let mut machine = v2();
    let specs = |name| alloc::vec![(*spec_at(name, 5)).clone()];
    let output = machine.command(1, Command::UpdateMembers(specs("c")));
    assert!(output.changes.iter().any(|change| matches!(change, Change::DialContact { .. })));

    add_view_peer(&mut machine, "p", 2);
    let output = machine.command(2, Command::UpdateMembers(specs("d")));
    assert!(output.changes.is_empty());
    assert_eq!(output.replies(), [(Ticket(2), Ok(crate::Answer::Done))]);
    assert_eq!(names(&machine), ["m", "p"]);
}

#[test]
fn only_a_node_without_a_snapshot_survives_the_removal_of_a_later_incarnation() {
    let keeps_members = |snapshot, upto| {
        let mut machine = machine(StrategyConfig::ScampV1(no_indirection()), snapshot);
        add_view_peer(&mut machine, "a", 2);
        machine.change(Change::Outdated { refusal: Refusal::Removed(Incarnation(upto)) });
        assert!(machine.me.instance.incarnation > Incarnation(upto));
        names(&machine).len() > 1
    };

    let name = spec_at("m", 1).name().clone();
    let incarnation = Incarnation(9);
    let old_copy = Snapshot { name, incarnation, joined: incarnation, entries: Vec::new() };

    // The node runs as incarnation 10.
    assert!(keeps_members(None, 30));
    assert!(!keeps_members(None, 10), "this incarnation was removed");
    assert!(!keeps_members(Some(old_copy), 30));
}
