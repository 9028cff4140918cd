//! Persisting and restoring the views.

use super::*;
use crate::types::SnapshotError;

fn snapshot(output: &Output) -> Option<Snapshot> {
    output.persisted().last().map(|bytes| Snapshot::decode(bytes).unwrap())
}

fn restart(snapshot: Snapshot) -> (Machine<HyParView>, Output) {
    let me = me(&spec(0), INCARNATION + 1);
    let manager = HyParView::new(&me, config(), &[7; 32], Some(snapshot)).unwrap();
    let mut machine = Machine::new(me, manager);
    let output = machine.start();
    (machine, output)
}

#[test]
fn a_restarted_node_dials_the_nodes_it_persisted() {
    let mut machine = with_neighbors(config(), 2);
    machine.run(|manager, _| {
        (10..14).for_each(|number| manager.add_to_passive(intro(number, INCARNATION).into()));
        manager.address_book.insert(intro(20, INCARNATION).into());
        manager.unsaved = true;
    });
    let stored = snapshot(&machine.fire(Timer::Store)).unwrap();

    let (machine, output) = restart(stored);

    for number in [1, 2, 10, 11, 12, 13, 20] {
        let known = is_in_passive_view(&machine, number)
            || machine.manager.address_book.get(id(number)).is_some();
        assert!(known, "node {number}");
    }
    assert_eq!(dialed(&output).len(), config().parallel_requests, "without a contact");
    assert!(machine.manager.views().active.is_empty(), "a stored neighbor must accept again");
}

/// Possibly no other node knows a new node's address, so the new node must persist a neighbor's.
#[test]
fn a_new_node_that_crashes_soon_finds_its_first_neighbor_again() {
    let mut machine = new_node(0, config());
    assert_eq!(snapshot(&machine.start()).unwrap().entries, []);

    connect(&mut machine, 1);
    let stored =
        snapshot(&receive(&mut machine, 1, request(Priority::High, 0))).expect("stored at once");

    let (_, output) = restart(stored);
    assert_eq!(dialed(&output), [id(1)]);
}

#[test]
fn removals_are_restored_after_a_restart() {
    let mut machine = with_neighbors(config(), 1);
    let upto = Incarnation(INCARNATION);
    receive(&mut machine, 1, HyParViewMessage::Removal { node: id(7), upto });
    let stored = snapshot(&machine.fire(Timer::Store)).unwrap();

    let (machine, _) = restart(stored);
    assert!(machine.manager.tombstones.covers(instance(&spec(7), INCARNATION)));
}

#[test]
fn membership_continues_after_a_restart_even_if_the_clock_went_back() {
    let machine = &mut with_neighbors(config(), 1);
    machine.manager.unsaved = true;
    let mut stored = snapshot(&machine.fire(Timer::Store)).unwrap();
    assert_eq!((stored.joined.0, stored.incarnation.0), (INCARNATION, INCARNATION));

    // The stored incarnation is ahead of the one with which the node restarts.
    stored.incarnation = Incarnation(INCARNATION + 50);
    let (machine, _) = restart(stored);
    assert_eq!(machine.me.instance.incarnation, Incarnation(INCARNATION + 51));
    assert_eq!(machine.manager.period.joined(), Incarnation(INCARNATION));
}

#[test]
fn a_node_that_left_is_not_brought_back_after_a_restart() {
    let mut machine = with_neighbors(config(), 1);
    let stored = snapshot(&machine.command(1, Command::Leave)).expect("stored at once");

    let me = me(&spec(0), INCARNATION + 9);
    let manager = HyParView::new(&me, config(), &[7; 32], Some(stored)).unwrap();
    assert_eq!(
        (manager.period.ended(), manager.contacts.iter().count()),
        (Incarnation(INCARNATION), 0)
    );
    assert_eq!(dialed(&Machine::new(me, manager).start()), []);
}

#[test]
fn contacts_of_joins_are_dialed_again_after_a_restart_when_all_others_have_moved() {
    let mut machine = new_node(0, config());
    machine.start();
    let contact = Contact::at("seed.example:9000".parse().unwrap());
    machine.command(1, Command::Join(contact.clone()));
    machine.up(&spec(50), INCARNATION, ConnectionId::accepted(50), Some(ContactId(0)));
    let stored = snapshot(&receive(&mut machine, 50, accept(0))).expect("stored at once");

    let (mut machine, output) = restart(stored);
    assert_eq!(dialed(&output), [id(50)]);

    let error = DialError::Open(crate::types::OpenError::Unreachable);
    machine.change(Change::ProbeFailed { node: id(50), error });
    let mut targets = Vec::new();
    for _ in 0..6 {
        let output = machine.pass(config().promotion_interval);
        targets.extend(output.changes.iter().filter_map(|change| match change {
            Change::DialContact { target, .. } => Some(target.clone()),
            _ => None,
        }));
        for node in dialed(&output) {
            machine.change(Change::ProbeFailed { node, error });
        }
    }

    assert_eq!(targets, [contact]);
}

#[test]
fn a_snapshot_of_another_node_is_refused() {
    let mut machine = with_neighbors(config(), 1);
    machine.manager.unsaved = true;
    let stored = snapshot(&machine.fire(Timer::Store)).unwrap();

    let error =
        HyParView::new(&me(&spec(1), INCARNATION), config(), &[7; 32], Some(stored)).unwrap_err();
    assert!(matches!(error, ConfigError::Snapshot(SnapshotError::OtherNode { .. })), "{error}");
}

#[test]
fn views_are_stored_at_most_once_per_interval_and_never_if_it_is_zero() {
    let count = |config: HyParViewConfig| {
        let mut machine = new_node(0, config);
        let mut stored = machine.start().persisted().len();
        for number in 1..=5 {
            connect(&mut machine, number);
            stored += receive(&mut machine, number, request(Priority::Low, 0)).persisted().len();
            stored += machine.pass(Duration::from_millis(100)).persisted().len();
        }
        stored += machine.pass(store_interval()).persisted().len();
        stored
    };

    assert_eq!(count(config()), 3, "at the start, for the first neighbor, and once for all others");
    assert_eq!(count(HyParViewConfig { store_interval: Duration::ZERO, ..config() }), 0);
}

fn store_interval() -> Duration {
    config().store_interval
}
