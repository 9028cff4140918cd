//! Tests of when a shard pauses its requests in order to move to another host.

use super::*;
use crate::services::keyed::activity::Gate;
use crate::services::keyed::moving::{MIN_PAUSE, Move};

#[test]
fn an_unsuccessful_pause_admits_nested_requests_and_then_all() {
    let mut pending_move = Move::new(Instant::ZERO, None);
    let busy_since = Some(Instant::ZERO);
    let gates = [0, 1, 2, 3]
        .map(|halves| pending_move.poll(Instant::ZERO + MIN_PAUSE / 2 * halves, busy_since));
    assert_eq!(gates, [Gate::Closed, Gate::Nested, Gate::Open, Gate::Open].map(Some));

    // Once no request is running, the shard closes its gate, and can then move.
    let later = Instant::from_secs(1);
    assert_eq!([(); 2].map(|()| pending_move.poll(later, None)), [Some(Gate::Closed), None]);
}

#[test]
fn one_long_request_causes_no_pause_and_pauses_grow_beyond_any_handler() {
    let mut pending_move = Move::new(Instant::ZERO, None);
    // The same request runs for an hour.
    let mut seconds = (1..3_600).map(Instant::from_secs);
    assert!(seconds.all(|now| pending_move.poll(now, Some(Instant::ZERO)) == Some(Gate::Open)));

    // The oldest running request is always 20 s old, so a pause is only worthwhile much later.
    let mut pending_move = Move::new(Instant::ZERO, None);
    let mut poll = |second| {
        pending_move.poll(Instant::from_secs(second), Some(Instant::from_secs(second - 20)))
    };
    assert_eq!((20..3_600).find(|second| poll(*second) != Some(Gate::Open)), Some(640));
}
