//! When a shard pauses for its move.

use super::*;
use crate::services::keyed::activity::Gate;
use crate::services::keyed::moving::{MIN_PAUSE, Move};

#[test]
fn an_unsuccessful_pause_admits_nested_requests_and_then_all() {
    let mut wait = Move::new(Instant::ZERO, None);
    let work = Some(Instant::ZERO);
    let gates = [0, 1, 2, 3].map(|halves| wait.poll(Instant::ZERO + MIN_PAUSE / 2 * halves, work));
    assert_eq!(gates, [Gate::Closed, Gate::Nested, Gate::Open, Gate::Open].map(Some));
    let later = Instant::from_secs(1);
    assert_eq!([(); 2].map(|()| wait.poll(later, None)), [Some(Gate::Closed), None]);
}

#[test]
fn one_long_request_causes_no_pause_and_pauses_grow_beyond_any_handler() {
    let mut wait = Move::new(Instant::ZERO, None);
    let mut seconds = (1..3_600).map(Instant::from_secs);
    assert!(seconds.all(|now| wait.poll(now, Some(Instant::ZERO)) == Some(Gate::Open)));

    let mut wait = Move::new(Instant::ZERO, None);
    let mut poll =
        |second| wait.poll(Instant::from_secs(second), Some(Instant::from_secs(second - 20)));
    assert_eq!((20..3_600).find(|second| poll(*second) != Some(Gate::Open)), Some(640));
}
