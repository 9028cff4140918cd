//! A window in front of a model of a database.

use alloc::collections::BTreeSet;
use alloc::vec;

use super::*;
use crate::types::Serial;

const GRACE: Duration = Duration::from_secs(3);
const WAITER: Waiter = Waiter { process: Serial(1), reservation: None };
/// So many connections that no job waits for another.
const UNLIMITED: usize = 1 << 14;

const fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

const fn place(priority: Priority, id: u64) -> Place {
    Place { priority, since: Instant::ZERO, id }
}

#[derive(Debug, Default)]
struct Run {
    took: Duration,
    /// The longest time from the admission of a job to its end.
    max_latency: Duration,
    /// How many jobs had to wait for their admission.
    delayed: u64,
}

/// Offers `jobs` at `rate` a second. Job `n` holds one of the connections for `query(n)` milliseconds.
fn run(limit: Limit, jobs: u64, rate: u64, connections: usize, query: impl Fn(u64) -> u64) -> Run {
    let mut window = Window::new(limit);
    let mut free_at = vec![Instant::ZERO; connections];
    let mut ends = BTreeSet::new();
    let mut run = Run::default();
    let mut offered = 0;
    while offered < jobs || !ends.is_empty() {
        run.took += ms(5);
        let now = Instant::ZERO + run.took;
        while let Some(&(_, place)) = ends.first().filter(|(end, _)| *end <= now) {
            ends.pop_first();
            window.finish(now, place, Outcome::default());
        }
        let mut admitted = Vec::new();
        window.poll(now);
        window.admit(now, &mut admitted);
        run.delayed += admitted.len() as u64;
        while offered < jobs.min(run.took.as_millis() as u64 * rate / 1_000) {
            let place = place(Priority::Normal, offered);
            offered += 1;
            window.request(now, place, WAITER);
            admitted.extend((!window.queue.has(place)).then_some((place, WAITER)));
        }
        for (place, _) in admitted {
            let end = &mut free_at[place.id as usize % connections];
            *end = now.max(*end) + ms(query(place.id));
            run.max_latency = run.max_latency.max(end.since(now));
            ends.insert((*end, place));
        }
    }
    run
}

#[test]
fn stops_keep_a_database_busy_and_stay_far_below_the_grace() {
    for (connections, query) in [(1, 20), (10, 20), (15, 290), (100, 20)] {
        let run = run(Limit::of_stops(GRACE), 2_000, 1 << 20, connections, |_| query);
        let ideal = ms(2_000 * query / connections as u64);
        assert!(run.max_latency < GRACE / 3 && run.took < ideal + ms(8 * query), "{run:?}");
    }
}

#[test]
fn stops_that_take_most_of_the_grace_and_share_nothing_still_run_together() {
    let moving = run(Limit::of_stops(GRACE), 1_000, 1 << 20, UNLIMITED, |_| 2_500);
    assert!(moving.took < 20 * GRACE, "{moving:?}");
    let mut limit = Limit::of_stops(GRACE);
    limit.set_deadline(true);
    let shutdown = run(limit, 10_000, 1 << 20, UNLIMITED, |_| 2_500);
    assert!(shutdown.took < GRACE, "{shutdown:?}");
}

#[test]
fn stops_speed_up_again_if_the_database_stays_slower() {
    let query = |job| if job < 100 { 20 } else { 280 };
    let run = run(Limit::of_stops(GRACE), 2_000, 1 << 20, UNLIMITED, query);
    assert!(run.took < 5 * GRACE, "{run:?}");
}

#[test]
fn a_shutdown_meets_its_deadline_if_the_database_gets_slower_but_has_room() {
    let mut limit = Limit::of_stops(GRACE);
    limit.set_deadline(true);
    let run = run(limit, 2_000, 1 << 20, UNLIMITED, |job| if job < 40 { 20 } else { 280 });
    assert!(run.took < GRACE, "{run:?}");
}

#[test]
fn servers_with_nothing_to_save_do_not_open_the_window_of_stops() {
    let mut window = Window::new(Limit::of_stops(GRACE));
    for id in 0..1_000 {
        window.request(Instant::ZERO, place(Priority::Low, id), WAITER);
    }
    for id in 0..900 {
        window.finish(Instant::ZERO, place(Priority::Low, id), Outcome::default());
        window.admit(Instant::ZERO, &mut Vec::new());
    }
    assert_eq!(window.queue.len(), 96);
}

#[test]
fn starts_that_share_nothing_run_together_and_those_that_queue_do_not() {
    let independent = run(Limit::of_starts(), 3_000, 1 << 20, UNLIMITED, |_| 3_000);
    assert!(independent.took < ms(4_000), "{independent:?}");
    let queueing = run(Limit::of_starts(), 1_000, 1 << 20, 1, |_| 20);
    assert!(queueing.max_latency < ms(1_000), "{queueing:?}");
}

#[test]
fn handlers_are_limited_long_before_a_timeout_but_only_if_they_queue() {
    let overload = run(Limit::of_handlers(), 3_000, 300, 2, |_| 20);
    assert!(overload.max_latency < ms(1_500) && overload.took < ms(30_500), "{overload:?}");
    assert_eq!(run(Limit::of_handlers(), 1_000, 95, 2, |_| 20).delayed, 0);
    let slow: [fn(u64) -> u64; 2] = [|_| 2_000, |job| crate::services::keyed::mix(job) % 4_000];
    for query in slow {
        assert_eq!(run(Limit::of_handlers(), 3_000, 300, UNLIMITED, query).delayed, 0);
    }
}

#[test]
fn a_limit_that_is_itself_the_bottleneck_lifts() {
    // Latency that climbs to a second by itself looks like a queue at first.
    let run = run(Limit::of_handlers(), 9_000, 300, UNLIMITED, |job| (20 + 4 * job).min(1_000));
    assert!(run.delayed > 0 && run.took < ms(31_500), "{run:?}");
}

#[test]
fn a_limit_that_is_the_bottleneck_also_lifts_if_latencies_vary() {
    for seed in 0..8 {
        let percent = |job| 50 + crate::services::keyed::mix(job + (seed << 32)) % 100;
        let query = |job: u64| (20 + 3 * job).min(1_500) * percent(job) / 100;
        let run = run(Limit::of_handlers(), 12_000, 200, UNLIMITED, query);
        assert!(run.took < ms(63_000), "seed {seed}: {run:?}");
    }
}

#[test]
fn a_reservation_keeps_out_all_but_the_jobs_that_it_is_made_for() {
    let mut window = Window::new(Limit::of_stops(GRACE));
    let turn = Waiter { reservation: Some(40), ..WAITER };
    window.request(Instant::ZERO, place(Priority::Normal, 1), turn);
    window.request(Instant::ZERO, place(Priority::Normal, 2), turn);
    window.request(Instant::ZERO, place(Priority::High, 3), WAITER);
    let mut admitted = Vec::new();
    window.admit(Instant::ZERO, &mut admitted);
    assert_eq!(admitted.len(), 1);
    window.remove(place(Priority::Normal, 1));
    window.admit(Instant::ZERO, &mut admitted);
    assert_eq!(admitted.iter().map(|(place, _)| place.id).collect::<Vec<_>>(), [3, 2]);
}

#[test]
fn the_newest_job_goes_first_from_an_expiry_until_the_queue_is_empty() {
    let mut queue = queue::Queue::default();
    (1..4).for_each(|id| queue.push(place(Priority::Normal, id), WAITER));
    assert_eq!(queue.pop().unwrap().0.id, 1);
    queue.on_expired(GRACE);
    assert!(queue.is_hopeless(GRACE) && !queue.is_hopeless(3 * GRACE));
    queue.push(place(Priority::High, 0), WAITER);
    assert_eq!([(); 3].map(|()| queue.pop().unwrap().0.id), [0, 3, 2]);
    assert!(!queue.is_hopeless(GRACE));
}

#[test]
fn a_slice_that_is_used_up_stops_all_servers_until_it_is_renewed() {
    let mut slice = TimeSlice::default();
    let mut places = [None; 100];
    let mut run = |slice: &mut TimeSlice, id: u64| {
        let can_run =
            slice.can_run(Serial(id), place(Priority::Normal, id), &mut places[id as usize]);
        if can_run {
            slice.charge(ms(5 * id)..ms(5 * id + 5));
        }
        can_run
    };
    assert_eq!((0..99).filter(|id| run(&mut slice, *id)).count(), 6);
    for expected in [[6, 7, 8, 9, 10, 11], [12, 13, 14, 15, 16, 17]] {
        let mut woken = Vec::new();
        // The first timer begins the gap, and the second is late.
        for (now, due) in [(0, 0), (9, 1), (10, 10)] {
            assert!(woken.is_empty());
            slice.poll(Instant::ZERO + ms(now), Instant::ZERO + ms(due), &mut woken);
        }
        assert!(!run(&mut slice, 99), "a newcomer does not overtake");
        let woken = woken.iter().map(|(place, _)| place.id);
        assert_eq!(woken.filter(|id| run(&mut slice, *id)).collect::<Vec<_>>(), expected);
    }
}

#[test]
fn coarse_timers_do_not_pause_a_light_load() {
    let mut slice = TimeSlice::default();
    for tick in (0..100).map(|number| ms(16 * number)) {
        assert!(slice.can_run(Serial(1), place(Priority::Normal, 1), &mut None));
        slice.charge(tick..tick + ms(5));
        slice.poll(Instant::ZERO + tick + ms(16), Instant::ZERO + tick, &mut Vec::new());
    }
}
