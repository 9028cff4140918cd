//! The counters of active view changes.

use super::*;
use crate::membership::ViewCounters;
use crate::wire::Walk;

/// Produces every event in turn and checks the counters after it.
#[test]
fn every_active_view_event_is_counted_once() {
    let mut machine = with_neighbors(config(), 5);
    let counters = |machine: &Machine<HyParView>| machine.manager.counters().views;
    // The first neighbor triggered an immediate shuffle.
    let formed = ViewCounters { gained: 5, shuffles: 1, ..ViewCounters::default() };
    assert_eq!(counters(&machine), formed);

    // The view is full: node 6 is declined, and the join of node 7 evicts a neighbor.
    connect(&mut machine, 6);
    receive(&mut machine, 6, request(Priority::Low, 0));
    connect(&mut machine, 7);
    receive(&mut machine, 7, request(Priority::Join, 0));
    assert!(is_neighbor(&machine, 7) && !is_neighbor(&machine, 6));
    let gained = 6;
    let parted = 1;
    let joins = 1;
    let declined = 1;
    let full = ViewCounters { gained, parted, joins, declined, ..formed };
    assert_eq!(counters(&machine), full);

    let walker = Walk { node: intro(20, INCARNATION), hops: 0, joins: true };
    receive(&mut machine, 7, HyParViewMessage::Walk(Box::new(walker)));
    let walked = ViewCounters { walks: 1, walk_hops: 13, ..full };
    assert_eq!(counters(&machine), walked);

    receive(&mut machine, 7, disconnect(DisconnectReason::Evicted, intros([])));
    machine.pass(Duration::from_secs(1));
    let first = (1..6).find(|number| is_neighbor(&machine, *number)).expect("a neighbor");
    let output = machine.down(instance(&spec(first), INCARNATION));
    assert!(!output.changes.is_empty());
    let lost = ViewCounters { parted_by_peer: 1, lost: 1, ..walked };
    let now = counters(&machine);
    assert_eq!((now.parted_by_peer, now.lost, now.gained, now.refills), (1, 1, 6, 0));

    machine.pass(Duration::from_secs(2));
    add_neighbor(&mut machine, 8);
    let now = counters(&machine);
    let shuffles = now.shuffles;
    let declined_by_peer = now.declined_by_peer;
    let refill_time = Duration::from_secs(2);
    let refilled = ViewCounters { gained: 7, refills: 1, refill_time, ..lost };
    assert_eq!(now, ViewCounters { shuffles, declined_by_peer, ..refilled });
}

#[test]
fn declined_requests_are_counted() {
    let mut machine = with_neighbors(config(), 1);
    machine.run(|manager, _| manager.add_to_passive(intro(10, INCARNATION).into()));

    machine.down(instance(&spec(1), INCARNATION));
    connect(&mut machine, 10);
    receive(&mut machine, 10, decline(Declined::Full));

    assert_eq!(machine.manager.counters().views.declined_by_peer, 1);
}
