//! The rules of the deadline and of the passes. The tests of whole nodes cover the steps.

use core::cell::Cell;

use super::*;
use crate::processes::host::{Activity, Workload};

const SECOND: Duration = Duration::from_secs(1);

/// The first cut, the second, the kills and the end, in milliseconds.
fn times(limits: StopLimits, handover: Duration, is_explicit: bool) -> [u128; 4] {
    let mut schedule = Schedule::new(Instant::ZERO, limits);
    schedule.close(Instant::ZERO + handover, is_explicit);
    let times = [schedule.first_cut(), schedule.second_cut(), schedule.kill_at, schedule.end_at];
    times.map(|at| at.since(Instant::ZERO).as_millis())
}

#[test]
fn the_default_deadline_does_not_depend_on_the_handover() {
    for handover in [Duration::ZERO, 10 * SECOND] {
        assert_eq!(times(PROCESS_GRACE.into(), handover, false), [16_000, 17_000, 22_000, 25_000]);
    }
    assert_eq!(
        Schedule::new(Instant::ZERO, PROCESS_GRACE.into()).close_by(),
        Instant::from_secs(12)
    );
}

#[test]
fn the_limits_of_the_application_hold() {
    assert_eq!(times(SECOND.into(), Duration::ZERO, false), [1_000, 1_000, 2_000, 14_000]);
    assert_eq!(times(PROCESS_GRACE.into(), 60 * SECOND, true), [73_000, 74_000, 79_000, 82_000]);
    let hurried = StopLimits { exit_within: Some(8 * SECOND), ..PROCESS_GRACE.into() };
    assert_eq!(times(hurried, Duration::ZERO, false), [3_500, 3_500, 7_000, 7_750]);
}

/// For how many polls of 10 ms the passes wait. `servers` has the handled and the queued casts of two servers.
fn polls(servers: impl Fn(u32) -> [(u32, u32); 2]) -> u32 {
    let mut draining = Draining::new(SECOND);
    let poll = Cell::new(0);
    let activity = |Serial(serial)| {
        let (handled, casts) = servers(poll.get())[serial as usize];
        let workload = Workload { handled, casts, ..Workload::default() };
        Some(Activity {
            has_waiting_senders: false,
            kind: ProcessKind::Server,
            handler: (casts > 0).then_some(handled.into()),
            workload,
        })
    };
    let processes = [Serial(0), Serial(1)].into_iter();
    while draining.poll(
        Instant::ZERO + POLL_INTERVAL * poll.get(),
        false,
        processes.clone(),
        activity,
    ) {
        poll.set(poll.get() + 1);
    }
    poll.get()
}

#[test]
fn the_passes_follow_a_chain_but_neither_a_hang_nor_an_endless_sender_nor_a_cycle() {
    assert_eq!(polls(|_| [(0, 0); 2]), 0);
    // The second server takes twice as long for each of 200 casts.
    let chain =
        |n: u32| [(n.min(200), 200 - n.min(200)), (n.min(400) / 2, n.min(200) - n.min(400) / 2)];
    assert_eq!(polls(chain), 400);
    assert_eq!(polls(|_| [(0, 1), (0, 0)]), 100);
    assert_eq!(polls(|n| [(n, 50_000), (0, 0)]), 1);
    assert_eq!(polls(|n| [(n.div_ceil(2), 1 - n % 2), (n / 2, n % 2)]), 6);
}

#[test]
fn a_long_pass_does_not_visit_many_idle_processes_at_each_poll() {
    const PROCESSES: u64 = 50_000;
    let mut draining = Draining::new(SECOND);
    let visits = Cell::new(0);
    for poll in 0..200 {
        let activity = |Serial(serial)| {
            visits.set(visits.get() + 1);
            let casts = if serial == 0 { 200 - poll } else { 0 };
            let workload = Workload { handled: poll, casts, ..Workload::default() };
            Some(Activity { kind: ProcessKind::Server, workload, ..Activity::default() })
        };
        let now = Instant::ZERO + POLL_INTERVAL * poll;
        assert!(draining.poll(now, false, (0..PROCESSES).map(Serial), activity));
    }
    assert!(visits.get() < 12 * PROCESSES, "{}", visits.get());
}
