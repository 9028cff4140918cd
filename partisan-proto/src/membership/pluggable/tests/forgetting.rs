//! Tests of forgotten and unconfirmed members: when they are dropped, gossiped and persisted.

use super::*;
use crate::types::Duration;
use crate::wire::{Request, Summary, SummaryEntry};

const A: ConnectionId = ConnectionId::accepted(2);
const HOUR: Duration = Duration::from_secs(3_600);

/// A node that is connected to `a` and has forgotten `x`, which it knew only through `a`.
fn with_forgotten() -> (Machine<Pluggable>, Arc<NodeSpec>, Entry) {
    let config = PluggableConfig { forget_after: HOUR, ..config() };
    let mut machine = machine("m", 1, 10, config, None);
    machine.start();
    let a = member(&mut machine, "a", 2);
    let x = entry_of(&spec_at("x", 3), 5, 4);
    machine.receive(instance(&a, 1), delta(core::slice::from_ref(&x)));
    assert_eq!(machine.names(), ["a", "m", "x"]);
    let output = machine.pass(HOUR + Duration::from_secs(11));
    let notification = Notification::MemberForgotten { node: x.node };
    assert_eq!(output.notifications().iter().filter(|note| ***note == notification).count(), 1);
    assert_eq!(machine.names(), ["a", "m"]);
    (machine, a, x)
}

fn probes(output: &Output) -> Vec<NodeId> {
    let probed = output.changes.iter().filter_map(|change| match change {
        Change::Probe { instance, .. } => Some(instance.node),
        _ => None,
    });
    probed.collect()
}

fn unknown_entry(node: NodeId) -> Entry {
    removal(node, 0)
}

#[test]
fn a_member_to_which_a_contact_has_led_is_dialed_once_a_minute_and_others_once_an_hour() {
    let config = PluggableConfig { forget_after: HOUR, removal_memory: HOUR, ..config() };
    let mut machine = machine("m", 1, 10, config, None);
    machine.start();
    let a = member(&mut machine, "a", 2);
    let first = entry_of(&spec_at("first", 3), 5, 4);
    machine.receive(instance(&a, 1), delta(core::slice::from_ref(&first)));
    machine.change(Change::ContactReached { contact: ContactId(7), node: first.node });
    machine.pass(HOUR / 2);

    // So many die later that the first would not be kept otherwise.
    let later = (10..30).map(|port| entry_of(&spec_at(&alloc::format!("x{port}"), port), 5, 4));
    machine.receive(instance(&a, 1), delta(&Vec::from_iter(later)));
    machine.pass(70 * HOUR);

    let probed = probes(&machine.pass(HOUR));
    let of_first = probed.iter().filter(|node| **node == first.node).count();
    assert_eq!((of_first, probed.len() - of_first), (60, 16));

    machine.receive(instance(&a, 1), delta(&[removal(first.node, 5)]));
    assert!(!probes(&machine.pass(HOUR)).contains(&first.node));
}

#[test]
fn a_forgotten_contact_is_dialed_once_an_hour_after_its_removal() {
    let config = PluggableConfig { forget_after: HOUR, removal_memory: HOUR, ..config() };
    let mut machine = machine("m", 1, 10, config, None);
    machine.start();
    let a = member(&mut machine, "a", 2);
    let contact = entry_of(&spec_at("contact", 3), 5, 4);
    machine.receive(instance(&a, 1), delta(core::slice::from_ref(&contact)));
    machine.change(Change::ContactReached { contact: ContactId(7), node: contact.node });
    machine.pass(70 * HOUR);
    assert_eq!(probes(&machine.pass(HOUR)).len(), 60);

    machine.command(1, Command::Remove(contact.node));
    assert_eq!(probes(&machine.pass(2 * HOUR)), [contact.node; 2]);
}

#[test]
fn a_forgotten_member_listed_by_a_peer_is_dialed_but_not_restored() {
    let (mut machine, a, x) = with_forgotten();
    machine.now += Duration::from_secs(61);

    let output = machine.receive(instance(&a, 1), delta(core::slice::from_ref(&x)));
    assert_eq!(probes(&output), [x.node]);
    assert_eq!(sent_entries(&output, A), [unknown_entry(x.node)]);
    assert!(output.notifications().is_empty());

    let again = machine.receive(instance(&a, 1), delta(&[x]));
    assert_eq!(probes(&again), [], "it was dialed a moment ago");
    assert_eq!(machine.names(), ["a", "m"]);

    // A later incarnation shows that the member is alive.
    machine.receive(instance(&a, 1), delta(&[entry_of(&spec_at("x", 3), 6, 4)]));
    assert_eq!(machine.names(), ["a", "m", "x"]);
}

/// The member's clock may have gone backward, so the lower incarnation may be the current one.
#[test]
fn dials_of_a_forgotten_member_alternate_between_known_and_reported_address() {
    let (mut machine, a, x) = with_forgotten();
    let earlier = entry_of(&spec_at("x", 9), 3, 3);

    let mut dialed = Vec::new();
    for _ in 0..4 {
        let now = machine.pass(Duration::from_secs(60));
        let reply = machine.receive(instance(&a, 1), delta(core::slice::from_ref(&earlier)));
        for change in now.changes.into_iter().chain(reply.changes) {
            if let Change::Probe { instance, spec } = change {
                dialed.push((instance.incarnation.0, spec.addresses()[0].port));
            }
        }
    }

    // Each is an incarnation and a port.
    let known = (5, 3);
    let reported = (3, 9);
    let reported_at =
        dialed.iter().position(|dial| *dial == reported).expect("it was dialed there");
    assert!(dialed[reported_at..].starts_with(&[reported, known, reported]), "{dialed:?}");
    assert_eq!(machine.names(), ["a", "m"], "{x:?} is still forgotten");
}

#[test]
fn a_forgotten_member_is_restored_when_it_sends_its_own_entry() {
    let (mut machine, _, x) = with_forgotten();
    let spec = spec_at("x", 3);
    machine.up(&spec, 5, ConnectionId::dialled(3), None);

    let output = machine.receive(instance(&spec, 5), delta(&[x]));
    let joined = |note: &&Notification| matches!(note, Notification::MemberJoined { .. });
    assert_eq!(output.notifications().into_iter().filter(joined).count(), 1);
    assert_eq!(machine.names(), ["a", "m", "x"]);
}

#[test]
fn a_removal_applies_to_forgotten_members_too() {
    let (mut machine, a, x) = with_forgotten();
    machine.receive(instance(&a, 1), delta(&[removal(x.node, 5)]));

    let request_session = Change::Knock {
        connection: ConnectionId::accepted(9),
        instance: instance(&spec_at("x", 3), 5),
        spec: spec_at("x", 3),
        known: None,
    };
    let refused = machine.change(request_session).changes;
    let removed = Refusal::Removed(Incarnation(5));
    assert!(matches!(refused[..], [Change::TurnAway { refusal, .. }] if refusal == removed));
}

#[test]
fn a_forgotten_member_stays_forgotten_after_a_restart() {
    let (mut machine, ..) = with_forgotten();
    let output = machine.change(Change::Stopping);
    let stored = output.persisted().last().map(|bytes| Snapshot::decode(bytes).unwrap());
    let stored = stored.unwrap_or_else(|| {
        let Saved { joined, entries } = machine.manager.strategy.saved();
        Snapshot { name: machine.me.spec.name().clone(), incarnation: joined, joined, entries }
    });

    let mut again = self::machine("m", 1, 11, config(), Some(stored));
    let output = again.start();
    assert_eq!(again.names(), ["a", "m"]);
    assert!(output.notifications().is_empty());
}

#[test]
fn a_member_that_a_peer_does_not_know_is_forgotten_if_it_has_been_down_for_a_while() {
    let mut machine = started();
    let a = member(&mut machine, "a", 2);
    let b = member(&mut machine, "b", 4);
    let x = entry_of(&spec_at("x", 3), 5, 4);
    machine.receive(instance(&a, 1), delta(core::slice::from_ref(&x)));

    let unknown = delta(&[unknown_entry(x.node), unknown_entry(b.id())]);
    machine.receive(instance(&a, 1), unknown.clone());
    assert_eq!(machine.names(), ["a", "b", "m", "x"], "it may be about to connect");

    machine.pass(Duration::from_secs(61));
    let output = machine.receive(instance(&a, 1), unknown);
    assert_eq!(machine.names(), ["a", "b", "m"]);
    assert!(output.sent().is_empty());
}

/// A restarted node that is connected to `a` and knows `x` only from its snapshot.
fn restarted_with(x: &Entry) -> (Machine<Pluggable>, Arc<NodeSpec>) {
    let entries = vec![x.clone(), entry_of(&spec_at("a", 2), 1, 1)];
    let name = spec_at("m", 1).name().clone();
    let incarnation = Incarnation(10);
    let stored = Snapshot { name, incarnation, joined: incarnation, entries };
    let mut machine = machine("m", 1, 11, config(), Some(stored));
    machine.start();
    let a = member(&mut machine, "a", 2);
    (machine, a)
}

/// The summary of a peer that knows only these nodes.
fn summary(entries: &[SummaryEntry]) -> ControlMessage {
    let first = NodeId::from_u64(0);
    let last = NodeId::from_u64(u64::MAX);
    let entries = Bounded::from_first(entries.iter().copied());
    ControlMessage::Gossip(Gossip::Summary(Summary { first, last, entries }))
}

fn has_request_for(output: &Output, node: NodeId) -> bool {
    let request =
        ControlMessage::Gossip(Gossip::Request(Request { nodes: Bounded::from_first([node]) }));
    output.sent().iter().any(|(_, message)| **message == request)
}

#[test]
fn stored_members_are_not_gossiped_until_confirmed() {
    let x = entry_of(&spec_at("x", 3), 5, 4);
    let (mut machine, a) = restarted_with(&x);

    let output = machine.receive(instance(&a, 1), summary(&[]));
    assert!(!sent_entries(&output, A).iter().any(|entry| entry.node == x.node));
    assert!(has_request_for(&output, x.node));

    // The peer confirms the member.
    machine.receive(instance(&a, 1), delta(core::slice::from_ref(&x)));
    let output = machine.receive(instance(&a, 1), summary(&[]));
    assert!(sent_entries(&output, A).contains(&x));
}

#[test]
fn only_the_current_incarnation_of_a_returning_stored_member_is_gossiped() {
    let x = entry_of(&spec_at("x", 3), 5, 4);
    let (mut machine, a) = restarted_with(&x);

    // `x` connects with a later incarnation, so it may have left and rejoined.
    machine.up(&spec_at("x", 3), 7, ConnectionId::dialled(3), None);
    let output = machine.receive(instance(&a, 1), summary(&[]));
    assert!(!sent_entries(&output, A).iter().any(|entry| entry.node == x.node));

    let present = entry_of(&spec_at("x", 3), 7, 7);
    machine.receive(instance(&spec_at("x", 3), 7), delta(core::slice::from_ref(&present)));
    let output = machine.receive(instance(&a, 1), summary(&[]));
    assert!(sent_entries(&output, A).contains(&present));
}

#[test]
fn an_earlier_incarnation_from_a_peer_replaces_an_unconfirmed_one() {
    let (mut machine, a) = restarted_with(&entry_of(&spec_at("x", 3), 5, 4));
    // `x` left, its clock went backward, and it rejoined with a lower incarnation.
    let x = entry_of(&spec_at("x", 3), 3, 3);
    let node = x.node;
    let removed = Incarnation::NONE;
    let present = Incarnation(3);
    let known = SummaryEntry { node, hash: 7, removed, present };

    let output = machine.receive(instance(&a, 1), summary(&[known]));
    assert!(has_request_for(&output, x.node));
    assert!(!sent_entries(&output, A).iter().any(|entry| entry.node == x.node));

    let output = machine.receive(instance(&a, 1), delta(core::slice::from_ref(&x)));
    assert!(sent_entries(&output, A).is_empty(), "this node knows nothing newer");
    let output = machine.receive(instance(&a, 1), summary(&[]));
    assert!(sent_entries(&output, A).contains(&x));

    // A confirmed member is not replaced by an earlier incarnation.
    machine.receive(instance(&a, 1), delta(&[entry_of(&spec_at("x", 3), 2, 2)]));
    let output = machine.receive(instance(&a, 1), summary(&[]));
    assert!(sent_entries(&output, A).contains(&x));
}
