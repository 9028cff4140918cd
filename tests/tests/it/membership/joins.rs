//! Joins of one node through another, and failed joins.

use partisan_proto::interface::DialError;
use partisan_proto::types::{CloseReason, JoinError, Refusal};
use partisan_proto::{
    Answer, ChannelId, Command, CommandError, Config, Contact, Duration, NodeName, Notification,
};
use partisan_tests::{Cluster, LONG_TIMEOUT, Restart, with_channels};

const LONG: Duration = Duration::from_secs(60);
const SHORT: Duration = Duration::from_millis(700);

on_both! {
    sync_join_returns_after_connected: 24;
    sync_join_timeout: 8;
    sync_joins_of_one_contact_are_all_answered: 12;
    send_right_after_sync_join_delivers: 24;
    join_is_retried_until_the_contact_answers: 8;
    join_is_canceled_by_removing_the_contact: 8;
    join_is_canceled_by_leaving: 8;
    joining_a_member_again_has_no_effect: 8;
    a_contact_with_another_name_is_refused: 8;
    an_address_of_another_node_is_recognized: 8;
    a_node_cannot_join_itself: 4;
    the_first_address_may_be_dead: 8;
    an_outdated_address_is_replaced: 12;
    simultaneous_joins_make_one_session: 64;
    a_changed_spec_does_not_delay_sync_join: 8;
}

fn sync_join_returns_after_connected(cluster: &mut impl Cluster) {
    cluster.form(3, &with_channels(&[("bulk", 3)]));
    let joiner = cluster.add(with_channels(&[("bulk", 3)]));

    let asked = cluster.sync_join(joiner, 0, LONG);
    let answer = cluster.wait_for_answer(asked);

    // These must hold at once, without waiting:
    assert_eq!(answer, Ok(Answer::Joined(cluster.id(0))));
    assert!(cluster.is_connected(joiner, 0));
    assert_eq!(cluster.members(joiner).len(), 4, "the contact's members are known");

    cluster.wait_for_mesh(&[0, 1, 2, 3]);
    let again = cluster.sync_join(joiner, 0, LONG);
    assert_eq!(cluster.wait_for_answer(again), answer, "the answer if it is already connected");
}

fn sync_join_timeout(cluster: &mut impl Cluster) {
    cluster.start(2, &Config::default());
    cluster.crash(0);

    let asked = cluster.sync_join(1, 0, LONG_TIMEOUT);
    cluster.wait_for_failed_dial(1);
    cluster.skip(LONG_TIMEOUT);
    match cluster.wait_for_answer(asked) {
        Err(CommandError::JoinTimeout { last: Some(JoinError::Open(_)) }) => {}
        other => panic!("{other:?}"),
    }

    // The timeout ends the wait, not the join.
    cluster.restart(0, Restart::default());
    cluster.wait_for_mesh(&[0, 1]);
}

fn sync_joins_of_one_contact_are_all_answered(cluster: &mut impl Cluster) {
    cluster.start(2, &Config::default());
    let named = Contact::from(&*cluster.spec(0));
    let deadline = LONG;
    let mut asked = vec![cluster.sync_join(1, 0, deadline)];
    for contact in [named, cluster.contact(0)] {
        asked.push(cluster.ask(1, Command::SyncJoin { contact, deadline }));
    }

    for asked in asked {
        let joined = Ok(Answer::Joined(cluster.id(0)));
        assert_eq!(cluster.wait_for_answer(asked), joined);
    }
    cluster.wait_for_mesh(&[0, 1]);
}

/// Messages work in both directions as soon as `sync_join` returns.
fn send_right_after_sync_join_delivers(cluster: &mut impl Cluster) {
    cluster.start(2, &Config::default());
    let asked = cluster.sync_join(1, 0, LONG);
    assert!(cluster.wait_for_answer(asked).is_ok());

    let asked = cluster.send(1, 0, (ChannelId::DEFAULT, None), "hello");
    assert_eq!(cluster.wait_for_answer(asked), Ok(Answer::Done));
    cluster.wait("the message", |cluster| cluster.texts(0, 1) == ["hello"]);

    // A node that has received a message can send a reply.
    let asked = cluster.send(0, 1, (ChannelId::DEFAULT, None), "welcome");
    assert_eq!(cluster.wait_for_answer(asked), Ok(Answer::Done));
    cluster.wait("the answer", |cluster| cluster.texts(1, 0) == ["welcome"]);
}

/// A message that is sent before the join succeeds must fail with an error, not get lost.
fn join_is_retried_until_the_contact_answers(cluster: &mut impl Cluster) {
    cluster.start(2, &Config::default());
    cluster.crash(0);
    cluster.join(1, 0);
    let failed =
        |note: &Notification| matches!(note, Notification::DialFailed { failures: 3.., .. });
    cluster.wait_for_note(1, "three failures", failed);

    let asked = cluster.send(1, 0, (ChannelId::DEFAULT, None), "too early");
    assert!(cluster.wait_for_answer(asked).is_err());

    cluster.restart(0, Restart::default());
    cluster.wait_for_mesh(&[0, 1]);
    let joined = Notification::JoinEnded { result: Ok(cluster.id(0)) };
    let id = cluster.id(0);
    assert!(cluster.notifications(1).contains(&joined), "through {id}");
    cluster.exchange(&[0, 1], (ChannelId::DEFAULT, None));
}

fn join_is_canceled_by_removing_the_contact(cluster: &mut impl Cluster) {
    cluster.start(2, &Config::default());
    cluster.crash(0);
    let named = Contact::from(&*cluster.spec(0));
    cluster.ask(1, Command::Join(named));
    cluster.remove(1, 0);
    assert_join_canceled(cluster);
}

fn join_is_canceled_by_leaving(cluster: &mut impl Cluster) {
    cluster.start(2, &Config::default());
    cluster.crash(0);
    let asked = cluster.sync_join(1, 0, LONG);
    cluster.ask(1, Command::Leave);
    let error = CommandError::Join(JoinError::Cancelled);
    assert_eq!(cluster.wait_for_answer(asked), Err(error));
    assert_join_canceled(cluster);
}

/// Checks that node 1 has canceled its join through node 0, which is dead, and does not resume it.
fn assert_join_canceled(cluster: &mut impl Cluster) {
    let result = Err(JoinError::Cancelled);
    let note = Notification::JoinEnded { result };
    cluster.wait_for_note(1, "the end", |found| *found == note);
    cluster.restart(0, Restart::default());
    cluster.rest();
    assert!(cluster.is_mesh(&[0]) && cluster.is_mesh(&[1]));
    assert_eq!(cluster.counters(0).accepted, 0);
}

fn joining_a_member_again_has_no_effect(cluster: &mut impl Cluster) {
    cluster.form(3, &Config::default());
    cluster.rest();
    let sessions = |cluster: &_| Vec::from_iter((0..3).map(|node| sessions(cluster, node)));
    let before = sessions(cluster);

    cluster.join(1, 0);
    cluster.join(0, 1);
    let named = Contact::from(&*cluster.spec(2));
    cluster.ask(1, Command::Join(named));
    for node in 0..2 {
        let ended =
            |note: &&Notification| matches!(note, Notification::JoinEnded { result: Ok(_) });
        // Node 1 also counts its first join, which formed the cluster.
        let expected = [1, 3][node];
        cluster.wait("the ends", |cluster| {
            cluster.notifications(node).iter().filter(|note| ended(note)).count() == expected
        });
    }

    cluster.rest();
    assert!(cluster.is_mesh(&[0, 1, 2]));
    assert_eq!(sessions(cluster), before, "the same sessions");
}

fn sessions(cluster: &impl Cluster, node: usize) -> u64 {
    cluster.counters(node).sessions
}

/// Another node answers at the address of the named node.
fn a_contact_with_another_name_is_refused(cluster: &mut impl Cluster) {
    cluster.start(2, &Config::default());
    let contact =
        Contact { name: Some(NodeName::new("somebody-else").unwrap()), ..cluster.contact(0) };
    cluster.ask(1, Command::Join(contact));
    let error = DialError::Closed(CloseReason::Refused(Refusal::UnexpectedPeer));
    cluster.wait_for_note(
        1,
        "a refusal",
        |note| matches!(note, Notification::DialFailed { error: found, .. } if *found == error),
    );

    let joined = |note: &Notification| {
        matches!(note, Notification::MemberJoined { .. } | Notification::NodeUp { .. })
    };
    for node in 0..2 {
        assert!(!cluster.notifications(node).iter().any(joined));
        assert_eq!(cluster.members(node).len(), 1);
    }
}

/// A member's address now belongs to another node. The two must not be confused.
fn an_address_of_another_node_is_recognized(cluster: &mut impl Cluster) {
    cluster.form(2, &Config::default());
    cluster.start(1, &Config::default());
    // The name of node 1, with the address of node 0.
    let wrong_address = Contact {
        name: Some(cluster.spec(1).name().clone()),
        addresses: cluster.spec(0).addresses().to_vec(),
    };

    cluster.ask(2, Command::Join(wrong_address));
    let refused =
        |note: &Notification| matches!(note, Notification::DialFailed { node: None | Some(_), .. });
    cluster.wait_for_note(2, "a failure", refused);
    assert!(cluster.is_mesh(&[0, 1]) && cluster.is_mesh(&[2]));

    cluster.join(2, 0);
    cluster.wait_for_mesh(&[0, 1, 2]);
}

/// A node recognizes its own address and its own name.
fn a_node_cannot_join_itself(cluster: &mut impl Cluster) {
    cluster.form(2, &Config::default());
    let asked = cluster.join(0, 0);
    assert_eq!(cluster.wait_for_answer(asked), Err(CommandError::SelfJoin));

    let contact = Contact { addresses: vec![], ..Contact::from(&*cluster.spec(0)) };
    let asked = cluster.ask(0, Command::SyncJoin { contact, deadline: SHORT });
    assert_eq!(cluster.wait_for_answer(asked), Err(CommandError::SelfJoin));
    assert!(cluster.is_mesh(&[0, 1]));
}

fn the_first_address_may_be_dead(cluster: &mut impl Cluster) {
    cluster.start(3, &Config::default());
    cluster.crash(2);
    let mut contact = cluster.contact(2);
    contact.addresses.extend(cluster.contact(0).addresses);

    let asked = cluster.ask(1, Command::SyncJoin { contact, deadline: LONG });
    assert_eq!(cluster.wait_for_answer(asked), Ok(Answer::Joined(cluster.id(0))));
    cluster.wait_for_mesh(&[0, 1]);
}

/// A member restarts at another address. Each node must know it as one member with the new address.
fn an_outdated_address_is_replaced(cluster: &mut impl Cluster) {
    cluster.form(4, &Config::default());
    cluster.rest();
    let before = cluster.spec(3);

    cluster.crash(3);
    cluster.restart(3, Restart { keep_state: false, new_address: true });
    assert_ne!(cluster.spec(3).addresses(), before.addresses());
    cluster.join(3, 1);
    cluster.wait_for_mesh(&[0, 1, 2, 3]);

    for node in 0..4 {
        let members = cluster.members(node);
        let found = Vec::from_iter(members.iter().filter(|m| m.spec.id() == before.id()));
        assert_eq!(found.len(), 1);
        assert_eq!(found[0].spec, cluster.spec(3), "as node {node} knows it");
    }
    cluster.exchange(&[0, 1, 2, 3], (ChannelId::DEFAULT, None));
}

/// In the original Partisan, each side may close the connection that the other keeps.
fn simultaneous_joins_make_one_session(cluster: &mut impl Cluster) {
    let config = with_channels(&[("bulk", 2)]);
    cluster.start(2, &config);

    cluster.join(0, 1);
    cluster.join(1, 0);
    cluster.wait_for_mesh(&[0, 1]);

    for node in 0..2 {
        // One lane each for `membership` and `default`, and two for `bulk`.
        assert_eq!(cluster.connections(node).len(), 4);
    }

    cluster.rest();
    assert!(cluster.is_mesh(&[0, 1]));
    let epoch = |cluster: &_, node, other| epoch(cluster, node, other);
    assert_eq!(epoch(cluster, 0, 1), epoch(cluster, 1, 0));
    cluster.exchange(&[0, 1], (ChannelId::DEFAULT, None));
    cluster.check_alternation();
}

fn epoch(cluster: &impl Cluster, node: usize, other: usize) -> u64 {
    let other = cluster.id(other);
    cluster.routes(node).peer(other).unwrap().epoch.0
}

/// The contact is known under a specification with other addresses and channels than it has now.
fn a_changed_spec_does_not_delay_sync_join(cluster: &mut impl Cluster) {
    cluster.form(2, &Config::default());
    cluster.crash(0);
    cluster.reconfigure(0, with_channels(&[("new", 2)]));
    cluster.restart(0, Restart { keep_state: true, new_address: true });

    let named = Contact::from(&*cluster.spec(0));
    let asked = cluster.ask(1, Command::SyncJoin { contact: named, deadline: LONG });
    let by_address = cluster.sync_join(1, 0, LONG);

    let joined = Ok(Answer::Joined(cluster.id(0)));
    assert_eq!(cluster.wait_for_answer(asked), joined);
    assert_eq!(cluster.wait_for_answer(by_address), joined);
    cluster.wait_for_mesh(&[0, 1]);
    assert_eq!(cluster.members(1).len(), 2);
}
