//! Tests with a faulty peer that knows the secret and sends forged entries. The node must stay
//! within its limits.

use super::*;
use crate::interface::Command;
use crate::membership::testing::spec_at;
use crate::types::Duration;
use crate::wire::{MAX_DELTA, Summary, SummaryEntry};

const MEMBERS: usize = 20;
const REMOVALS: usize = 10;
const MAX_INCARNATION: u64 = Incarnation::MAX.0;

/// A node called `m` with small limits, and a connected member that will send forged entries.
fn with_faulty_peer() -> (Machine<Pluggable>, Instance) {
    let limits = PluggableConfig { max_members: MEMBERS, max_removals: REMOVALS, ..config() };
    let mut machine = machine("m", 1, 10, limits, None);
    machine.start();
    let faulty_peer = member(&mut machine, "liar", 2);
    (machine, instance(&faulty_peer, 1))
}

/// Checks the invariants that must hold after any message.
fn check(machine: &Machine<Pluggable>) {
    let names = machine.names();
    assert!(names.contains(&"m".into()), "{names:?}");
    assert!(names.len() <= MEMBERS, "{} members", names.len());
    let saved = machine.manager.strategy.saved();
    assert!(saved.entries.len() <= MEMBERS + REMOVALS, "{} entries", saved.entries.len());
    assert!(machine.me.instance.incarnation <= Incarnation::MAX);
}

/// Checks that every snapshot in `output` decodes.
fn check_stored(output: &Output) {
    for bytes in output.persisted() {
        Snapshot::decode(bytes).unwrap();
    }
}

#[test]
fn forged_entries_do_not_exceed_the_limits() {
    let (mut machine, faulty_peer) = with_faulty_peer();

    for round in 0..40u64 {
        let present = (0..40).map(|i| {
            let spec = spec_at(&alloc::format!("ghost-{round}-{i}"), 100 + i);
            entry_of(&spec, MAX_INCARNATION - u64::from(i % 3), MAX_INCARNATION - 5)
        });
        let gone =
            (0..200).map(|i| removal(NodeId::from_u64(round << 32 | i), MAX_INCARNATION - i % 3));
        let forged: Vec<_> = present.chain(gone).collect();
        for chunk in forged.chunks(MAX_DELTA) {
            check_stored(&machine.receive(faulty_peer, delta(chunk)));
        }
        check(&machine);
    }

    let output = machine.pass(Duration::from_secs(1));
    check_stored(&output);
    assert_eq!(machine.names().len(), MEMBERS);
}

#[test]
fn a_forged_member_with_the_max_incarnation_can_be_removed() {
    let (mut machine, faulty_peer) = with_faulty_peer();
    let ghost = spec_at("ghost", 9);
    machine.receive(faulty_peer, delta(&[entry_of(&ghost, MAX_INCARNATION, MAX_INCARNATION)]));
    assert_eq!(machine.names(), ["ghost", "liar", "m"]);

    machine.command(1, Command::Remove(ghost.id()));
    machine.receive(faulty_peer, delta(&[entry_of(&ghost, MAX_INCARNATION, MAX_INCARNATION)]));
    assert_eq!(machine.names(), ["liar", "m"]);
}

#[test]
fn a_node_removed_up_to_the_max_incarnation_continues_alone() {
    let (mut machine, faulty_peer) = with_faulty_peer();
    let own = machine.me.instance.node;

    for upto in [MAX_INCARNATION - 1, MAX_INCARNATION, MAX_INCARNATION] {
        let output = machine.receive(faulty_peer, delta(&[removal(own, upto)]));
        assert_eq!(output.persisted().len(), 1);
        check_stored(&output);
        assert_eq!(machine.me.instance.incarnation, Incarnation::MAX);
        assert_eq!(machine.names(), ["m"]);
        machine.up(&spec_at("liar", 2), 1, ConnectionId::accepted(2), None);
    }

    check_stored(&machine.command(2, Command::Leave));
    check(&machine);
}

#[test]
fn a_refusal_does_not_restart_a_node_at_the_max_incarnation() {
    let (mut machine, _) = with_faulty_peer();
    let refusal = Refusal::Removed(Incarnation::MAX);
    let first = machine.change(Change::Outdated { refusal });
    assert!(first.changes.iter().any(|change| matches!(change, Change::Reborn { .. })));

    for refusal in [refusal, Refusal::StaleIncarnation(Incarnation::MAX)] {
        let again = machine.change(Change::Outdated { refusal });
        assert!(again.changes.is_empty(), "{:?}", again.changes);
    }
}

#[test]
fn forged_removals_drop_every_member_except_the_local_node() {
    let (mut machine, faulty_peer) = with_faulty_peer();
    for port in 3..9 {
        member(&mut machine, &alloc::format!("x{port}"), port);
    }

    let members = machine.manager.members().into_iter().map(|member| member.spec.id());
    let all: Vec<_> = members.map(|node| removal(node, MAX_INCARNATION)).collect();
    check_stored(&machine.receive(faulty_peer, delta(&all)));

    assert_eq!(machine.names(), ["m"]);
    check(&machine);
}

#[test]
fn a_spec_is_accepted_only_for_its_own_name() {
    let (mut machine, faulty_peer) = with_faulty_peer();
    let own = machine.me.spec.clone();
    let x = spec_at("x", 3);
    let y = spec_at("y", 4);

    let mismatched =
        |node, spec: &Arc<NodeSpec>| Entry { node, ..entry_of(spec, MAX_INCARNATION, 1) };
    let forged = [mismatched(x.id(), &y), mismatched(own.id(), &y), mismatched(y.id(), &own)];
    machine.receive(faulty_peer, delta(&forged));
    assert_eq!(machine.names(), ["liar", "m"]);

    let impostor = entry_of(&spec_at("m", 9), MAX_INCARNATION, MAX_INCARNATION);
    let output = machine.receive(faulty_peer, delta(&[impostor]));
    let is_duplicate_name =
        |note: &&&Notification| matches!(note, Notification::DuplicateName { .. });
    assert_eq!(output.notifications().iter().filter(is_duplicate_name).count(), 1);
    assert_eq!(machine.me.instance.incarnation, Incarnation(10));
}

#[test]
fn pending_entry_requests_are_bounded_under_an_endless_summary() {
    let (mut machine, faulty_peer) = with_faulty_peer();
    let entry = |node| SummaryEntry {
        node: NodeId::from_u64(node),
        hash: 1,
        removed: Incarnation(1),
        present: Incarnation::NONE,
    };
    let chunk = |first: u64, last: u64, count: u64| {
        let entries = Bounded::from_first((first..first + count).map(entry));
        let first = NodeId::from_u64(first);
        let last = NodeId::from_u64(last);
        ControlMessage::Gossip(Gossip::Summary(Summary { first, last, entries }))
    };

    for round in 1..50 {
        machine.receive(faulty_peer, chunk(round * 1_000, round * 1_000 + 999, 900));
    }
    machine.receive(faulty_peer, chunk(u64::MAX - 9, u64::MAX, 0));
    assert!(!machine.manager.strategy.is_synced(faulty_peer.node));

    // Only as many entries were requested as the set can hold, so these complete the sync.
    let asked = (1_000..).take(MEMBERS + REMOVALS);
    let answer: Vec<_> = asked.map(|node| removal(NodeId::from_u64(node), 1)).collect();
    machine.receive(faulty_peer, delta(&answer));
    assert!(machine.manager.strategy.is_synced(faulty_peer.node));
}
