//! Tests of a single node: startup, shutdown, admission, duplicate names and persistence.

use super::*;
use crate::config::PluggableConfig;
use crate::types::Duration;

fn stored(output: &Output) -> Snapshot {
    Snapshot::decode(output.persisted().last().unwrap()).unwrap()
}

fn snapshot_with(entries: Vec<Entry>) -> Snapshot {
    Snapshot {
        name: spec_at("m", 1).name().clone(),
        incarnation: Incarnation(8),
        joined: Incarnation(5),
        entries,
    }
}

fn request_session(
    machine: &mut Machine<Pluggable>,
    spec: &Arc<NodeSpec>,
    incarnation: u64,
) -> Change {
    request_session_knowing(machine, spec, incarnation, Some(Incarnation(10)))
}

fn request_session_knowing(
    machine: &mut Machine<Pluggable>,
    spec: &Arc<NodeSpec>,
    incarnation: u64,
    known: Option<Incarnation>,
) -> Change {
    let connection = ConnectionId::accepted(99);
    let output = machine.change(Change::Knock {
        connection,
        instance: instance(spec, incarnation),
        spec: spec.clone(),
        known,
    });
    assert_eq!(output.changes.len(), 1);
    output.changes[0].clone()
}

fn refused(refusal: Refusal) -> Change {
    let connection = ConnectionId::accepted(99);
    Change::TurnAway { connection, refusal }
}

fn admitted() -> Change {
    let connection = ConnectionId::accepted(99);
    Change::Admit { connection }
}

#[test]
fn a_new_node_starts_as_the_only_member_and_stores_that() {
    let mut machine = machine("m", 1, 10, config(), None);
    let output = machine.start();

    assert_eq!(machine.names(), ["m"]);
    let snapshot = stored(&output);
    assert_eq!(snapshot.incarnation, Incarnation(10));
    assert_eq!(snapshot.joined, Incarnation(10));
    assert_eq!(snapshot.entries, []);
    assert!(output.notifications().is_empty());
}

#[test]
fn the_first_gossip_round_is_within_one_interval_and_later_ones_are_periodic() {
    let mut machine = machine("m", 1, 10, config(), None);
    machine.start();
    // Counts the rounds: each makes one `Verify`. The interval is 10 s.
    let verified = |output: Output| {
        let verify = |change: &&Change| **change == Change::Verify;
        output.changes.iter().filter(verify).count()
    };

    assert_eq!(verified(machine.pass(Duration::from_secs(10))), 1);
    assert_eq!(verified(machine.pass(Duration::from_secs(100))), 10);
}

#[test]
fn a_restarted_node_resumes_its_membership_and_dials_stored_members() {
    let other = spec_at("other", 2);
    let snapshot = snapshot_with(vec![entry_of(&other, 3, 3)]);
    let mut machine = machine("m", 1, 10, config(), Some(snapshot));

    let output = machine.start();

    assert_eq!(machine.names(), ["m", "other"]);
    let kept = Change::Keep { instance: instance(&other, 3), spec: other.clone(), patient: false };
    assert_eq!(output.changes, [kept]);
    assert!(output.notifications().is_empty());
    let snapshot = stored(&output);
    assert_eq!(snapshot.incarnation, Incarnation(10));
    assert_eq!(snapshot.joined, Incarnation(5));
}

#[test]
fn an_incarnation_that_is_not_later_than_the_stored_one_is_raised_above_it() {
    // The stored incarnation is 8.
    for given in [3, 8] {
        let mut machine = machine("m", 1, given, config(), Some(snapshot_with(vec![])));
        machine.start();
        assert_eq!(machine.me.instance.incarnation, Incarnation(9));
        let own = machine.manager.member(machine.me.instance.node).unwrap();
        assert_eq!(own.incarnation, Incarnation(9));
    }
}

#[test]
fn a_removed_node_does_not_resume_its_membership_after_a_restart() {
    let own = spec_at("m", 1).id();
    // The stored membership began with incarnation 5, which this removal covers.
    let snapshot = snapshot_with(vec![removal(own, 6)]);
    let mut machine = machine("m", 1, 10, config(), Some(snapshot));
    let output = machine.start();
    assert_eq!(stored(&output).joined, Incarnation(10));
}

#[test]
fn the_snapshot_of_another_node_is_refused() {
    let me = me(&spec_at("n", 1), 10);
    let snapshot = Some(snapshot_with(vec![]));
    let error = Pluggable::new(&me, config(), &SEED, snapshot).unwrap_err();
    let found = "m".into();
    assert_eq!(error, SnapshotError::OtherNode { found }.into());
}

#[test]
fn stored_members_are_restored_after_a_restart() {
    let mut first = started();
    let a = member(&mut first, "a", 2);
    let b = spec_at("b", 3);
    let output = first.receive(instance(&a, 1), delta(&[entry_of(&b, 1, 1)]));
    let snapshot = stored(&output);

    let mut second = machine("m", 1, 11, config(), Some(snapshot));
    second.start();
    assert_eq!(second.names(), ["a", "b", "m"]);
}

#[test]
fn consecutive_changes_are_batched_into_one_write() {
    let mut machine = started();
    let a = member(&mut machine, "a", 2);

    let mut writes = 0;
    for port in 10..60 {
        let spec = spec_at(&alloc::format!("x{port}"), port);
        let output = machine.receive(instance(&a, 1), delta(&[entry_of(&spec, 1, 1)]));
        writes += output.persisted().len();
    }
    assert_eq!(writes, 1);

    let later = machine.pass(Duration::from_millis(100));
    assert_eq!(stored(&later).entries.len(), 52, "51 members, and this node's addresses");
    assert_eq!(later.persisted().len(), 1);

    let rest = machine.pass(Duration::from_secs(60));
    assert_eq!(rest.persisted().len(), 0);
}

#[test]
fn an_unknown_node_is_admitted() {
    let mut machine = started();
    assert_eq!(request_session(&mut machine, &spec_at("a", 2), 1), admitted());
}

#[test]
fn a_removed_or_outdated_incarnation_is_refused_and_a_later_one_admitted() {
    let mut machine = started();
    let a = member(&mut machine, "a", 2);
    let b = member(&mut machine, "b", 3);
    let update = [removal(a.id(), 4), entry_of(&b, 7, 7)];
    machine.receive(instance(&b, 1), delta(&update));

    let removed = refused(Refusal::Removed(Incarnation(4)));
    assert_eq!(request_session(&mut machine, &a, 4), removed);
    assert_eq!(request_session(&mut machine, &a, 5), admitted());

    let stale = refused(Refusal::StaleIncarnation(Incarnation(7)));
    assert_eq!(request_session(&mut machine, &b, 6), stale);
    assert_eq!(request_session(&mut machine, &b, 7), admitted());

    let elsewhere = spec_at("b", 30);
    assert_eq!(
        request_session(&mut machine, &elsewhere, 7),
        stale,
        "another spec with the same incarnation"
    );
    assert_eq!(request_session(&mut machine, &elsewhere, 8), admitted());
}

#[test]
fn a_node_with_the_same_name_is_refused() {
    let mut machine = started();
    let duplicate_spec = spec_at("m", 99);
    let duplicate = refused(Refusal::DuplicateName);
    assert_eq!(request_session(&mut machine, &duplicate_spec, 50), duplicate);
}

#[test]
fn a_node_at_max_members_refuses_unknown_nodes_and_admits_members() {
    let config = PluggableConfig { max_members: 2, ..config() };
    let mut machine = machine("m", 1, 10, config, None);
    machine.start();
    let a = member(&mut machine, "a", 2);
    let b = spec_at("b", 3);

    assert_eq!(request_session(&mut machine, &b, 1), refused(Refusal::ClusterFull));
    assert_eq!(request_session(&mut machine, &a, 1), admitted());

    // A node that was admitted before the limit was reached is released when its entry arrives.
    machine.up(&b, 1, ConnectionId::accepted(3), None);
    let output = machine.receive(instance(&b, 1), delta(&[entry_of(&b, 1, 1)]));
    let node = b.id();
    let reason = CloseReason::NotWanted;
    assert_eq!(output.changes, [Change::Release { node, reason }]);
    assert_eq!(machine.names(), ["a", "m"]);
}

#[test]
fn a_stopping_node_refuses_every_node_and_cancels_its_timers() {
    let mut machine = started();
    member(&mut machine, "a", 2);

    machine.me.stopping = true;
    machine.change(Change::Stopping);

    assert_eq!(machine.timers.iter().count(), 0);
    let stopping = refused(Refusal::Stopping);
    assert_eq!(request_session(&mut machine, &spec_at("b", 3), 1), stopping);
}

#[test]
fn a_live_duplicate_name_is_reported_once_and_does_not_raise_the_incarnation() {
    let mut machine = started();
    let a = member(&mut machine, "a", 2);
    let duplicate_spec = spec_at("m", 99);
    let update = delta(&[entry_of(&duplicate_spec, 50, 50)]);

    let output = machine.receive(instance(&a, 1), update.clone());
    let at = Some(Box::new((*duplicate_spec).clone()));
    assert_eq!(output.notifications(), [&Notification::DuplicateName { at }]);
    assert!(machine.receive(instance(&a, 1), update).actions.is_empty());

    // A peer refuses this node, because it is connected to the duplicate.
    machine.change(Change::Outdated { refusal: Refusal::DuplicateName });
    let refusal = Refusal::StaleIncarnation(Incarnation(50));
    assert!(machine.change(Change::Outdated { refusal }).actions.is_empty());
    assert_eq!(machine.me.instance.incarnation, Incarnation(10));
    let own = machine.manager.member(machine.me.instance.node).unwrap();
    assert_eq!(own.spec, machine.me.spec);

    // After ten seconds without such a refusal, this node reclaims the name.
    machine.pass(Duration::from_secs(10));
    machine.change(Change::Outdated { refusal });
    assert!(machine.me.instance.incarnation > Incarnation(50));
}

#[test]
fn gossip_of_a_higher_incarnation_raises_the_local_one_unless_the_duplicate_is_alive() {
    for is_duplicate_alive in [false, true] {
        let mut machine = started();
        let a = instance(&member(&mut machine, "a", 2), 1);
        for second in 0..100 {
            machine.receive(a, delta(&[entry_of(&spec_at("m", 99), 50, 50)]));
            if is_duplicate_alive && second % 30 == 5 {
                machine.change(Change::Outdated { refusal: Refusal::DuplicateName });
            }

            // Never while the duplicate is alive, and otherwise after 10 to 21 s.
            let has_raised_incarnation = machine.me.instance.incarnation > Incarnation(50);
            assert!(
                has_raised_incarnation != (is_duplicate_alive || second < 10)
                    || (!is_duplicate_alive && (10..=20).contains(&second))
            );
            machine.pass(Duration::from_secs(1));
        }
    }
}

#[test]
fn a_duplicate_name_found_in_a_handshake_is_notified_once() {
    let mut machine = started();
    let refusal = Refusal::DuplicateName;
    let output = machine.change(Change::Outdated { refusal });
    let notification = Notification::DuplicateName { at: None };
    assert_eq!(output.notifications(), [&notification]);

    let again = machine.change(Change::Outdated { refusal });
    assert!(again.notifications().is_empty());
}

#[test]
fn a_node_refused_as_stale_raises_its_incarnation_and_notifies_its_peers() {
    let mut machine = started();
    member(&mut machine, "a", 2);

    let refusal = Refusal::StaleIncarnation(Incarnation(40));
    let output = machine.change(Change::Outdated { refusal });

    let later = machine.me.instance.incarnation;
    assert!(later > Incarnation(40), "later than what the peer knows");
    let entries = sent_entries(&output, ConnectionId::accepted(2));
    assert_eq!(entries, [entry_of(&machine.me.spec, later.0, later.0)]);
    assert_eq!(stored(&output).incarnation, later);
    assert_eq!(machine.names(), ["a", "m"]);

    // A repeated refusal is about the earlier incarnation, so it changes nothing.
    machine.change(Change::Outdated { refusal });
    assert_eq!(machine.me.instance.incarnation, later);
}

#[test]
fn a_message_of_another_manager_is_returned() {
    let mut machine = started();
    let a = member(&mut machine, "a", 2);
    let ping = ControlMessage::Ping { id: 1 };
    let mut result = Ok(());
    machine.run(|manager, cx| result = manager.receive(cx, instance(&a, 1), ping.clone()));
    assert_eq!(result, Err(Box::new(ping)));
}

#[test]
fn equal_states_have_equal_fingerprints_and_different_states_do_not() {
    let mut one = started();
    let mut other = started();
    assert_eq!(one.manager.fingerprint(), other.manager.fingerprint());

    member(&mut one, "a", 2);
    assert_ne!(one.manager.fingerprint(), other.manager.fingerprint());

    member(&mut other, "a", 2);
    assert_eq!(one.manager.fingerprint(), other.manager.fingerprint());
}

#[test]
fn a_node_that_left_refuses_peers_that_missed_the_leave() {
    let mut machine = machine("m", 1, 10, config(), None);
    machine.start();
    let other = spec_at("other", 2);
    assert_eq!(request_session(&mut machine, &other, 1), admitted());

    member(&mut machine, "third", 3);
    machine.command(1, Command::Leave);
    let refusal = Refusal::NotMember(Incarnation(10));
    assert_eq!(request_session(&mut machine, &other, 1), refused(refusal));
    assert_eq!(request_session_knowing(&mut machine, &other, 1, None), admitted());

    // A peer that knows the incarnation after the leave is admitted.
    let present = Some(Incarnation(11));
    assert_eq!(request_session_knowing(&mut machine, &other, 1, present), admitted());
}

#[test]
fn a_node_that_reports_its_own_leave_is_removed() {
    let mut machine = machine("m", 1, 10, config(), None);
    machine.start();
    let other = member(&mut machine, "other", 2);
    let node = other.id();
    let upto = Incarnation(1);

    let output = machine.change(Change::NotMember { node, upto });

    assert_eq!(machine.names(), ["m"]);
    let left = Notification::MemberLeft { node };
    assert!(output.notifications().contains(&&left));
    let released =
        |change: &Change| matches!(change, Change::Release { node: who, .. } if *who == node);
    assert!(output.changes.iter().any(released));
}
