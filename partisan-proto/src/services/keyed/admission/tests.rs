//! The limits in front of a model of a database.

mod interleavings;

use alloc::collections::BTreeSet;
use alloc::vec;

use super::*;
use crate::services::keyed::mix;
use crate::types::Serial;

const GRACE: Duration = Duration::from_secs(3);
const TIMEOUT: Duration = Duration::from_secs(5);
const TICK: Duration = Duration::from_millis(5);
const WAITER: Waiter = Waiter { process: Serial(1), reservation: None };
const STARTS: MethodId = MethodId { kind: 0, stage: Stage::Start };
const TIMERS: MethodId =
    MethodId { kind: 0, stage: Stage::Handler { class: CallClass::NO_CALL, is_nested: false } };

const fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

const fn place(priority: Priority, id: u64) -> Place {
    Place { priority, since: Instant::ZERO, id }
}

/// What a job awaits, in milliseconds.
#[derive(Clone, Copy)]
enum Query {
    Pooled(u64),
    Unlimited(u64),
}
use Query::{Pooled, Unlimited};

/// A connection pool that serves in the order of arrival, and the jobs in flight by their ends.
struct Database {
    free_at: Vec<Instant>,
    ends: BTreeSet<(Instant, Place)>,
}

impl Database {
    fn new(connections: usize) -> Self {
        Self { free_at: vec![Instant::ZERO; connections], ends: BTreeSet::new() }
    }

    /// Returns the latency of the job.
    fn begin(&mut self, now: Instant, place: Place, query: Query) -> Duration {
        let end = match query {
            Unlimited(millis) => now + ms(millis),
            Pooled(millis) => {
                let free_at = self.free_at.iter_mut().min().unwrap();
                *free_at = now.max(*free_at) + ms(millis);
                *free_at
            }
        };
        self.ends.insert((end, place));
        end.since(now)
    }

    fn pop_ended(&mut self, now: Instant) -> Option<Place> {
        self.ends.first().filter(|(end, _)| *end <= now)?;
        self.ends.pop_first().map(|(_, place)| place)
    }
}

#[derive(Debug, Default)]
struct StopRun {
    took: Duration,
    max_latency: Duration,
    killed: u64,
}

/// Stops servers, and kills each at the end of its grace period.
fn stop(
    mut stops: Stops,
    servers: u64,
    connections: usize,
    query: impl Fn(u64) -> Query,
) -> StopRun {
    let mut database = Database::new(connections);
    let mut run = StopRun::default();
    (0..servers).for_each(|id| stops.queue.push(place(Priority::Normal, id), WAITER));
    while !stops.queue.is_empty() || !database.ends.is_empty() {
        let now = Instant::ZERO + run.took;
        while let Some(place) = database.pop_ended(now) {
            stops.end(place, Some((now, Outcome::InTime)));
        }
        if run.took.subsec_millis().is_multiple_of(100) {
            database.ends.retain(|(_, place)| {
                let is_killed = stops.grace_end(*place).is_some_and(|end| end <= now);
                if is_killed {
                    stops.end(*place, Some((now, Outcome::Late { timeout: GRACE })));
                    run.killed += 1;
                }
                !is_killed
            });
        }
        let mut admitted = Vec::new();
        stops.poll(now);
        stops.admit(now, &mut admitted);
        for (place, _) in admitted {
            run.max_latency = run.max_latency.max(database.begin(now, place, query(place.id)));
        }
        run.took += TICK;
    }
    run
}

fn paced() -> Stops {
    Stops::new(GRACE, Arc::default())
}

fn shutdown(grace: Duration, servers: usize) -> Stops {
    let mut stops = Stops::new(grace, Arc::default());
    stops.set_shutdown(Instant::ZERO, Some(servers));
    stops
}

#[test]
fn stops_keep_a_database_busy_and_stay_far_below_the_grace() {
    for (connections, query) in [(1, 20), (10, 20), (15, 290), (40, 20), (200, 100)] {
        let run = stop(paced(), 2_000, connections, |_| Pooled(query));
        let ideal = ms(2_000 * query / connections as u64);
        assert!(run.max_latency < GRACE / 3 && run.took < ideal + ms(8 * query), "{run:?}");
    }
}

#[test]
fn fast_stops_do_not_flood_a_slow_store() {
    for (fast, percent) in [(0, 10), (0, 90), (20, 10), (20, 90), (20, 99)] {
        let query = |id| if mix(id) % 100 < percent { Unlimited(fast) } else { Pooled(50) };
        let run = stop(paced(), 2_000, 2, query);
        assert!(run.max_latency < GRACE / 3, "{percent} % of {fast} ms: {run:?}");
    }
}

#[test]
fn slow_stops_after_fast_ones_take_longer_but_lose_no_write() {
    let run = stop(paced(), 1_500, 1, |id| if id < 1_000 { Unlimited(0) } else { Pooled(290) });
    assert!(run.max_latency > 3 * GRACE && run.killed == 0, "{run:?}");
}

#[test]
fn hung_stops_are_killed_and_block_no_drain() {
    let hung = Unlimited(u64::from(u32::MAX));
    for percent in [1, 33, 100] {
        let is_hung = |id| mix(id) % 100 < percent;
        let run = stop(paced(), 2_000, 10, |id| if is_hung(id) { hung } else { Pooled(20) });
        assert_eq!(run.killed, (0..2_000).filter(|id| is_hung(*id)).count() as u64);
        assert!(run.took < 25 * GRACE, "{percent} %: {run:?}");
    }
    let alone = stop(paced(), 1, 1, |_| hung);
    assert_eq!(alone.took, GRACE + TICK);
}

#[test]
fn stops_that_take_most_of_the_grace_and_share_nothing_still_run_together() {
    let moving = stop(paced(), 1_000, 1, |_| Unlimited(2_500));
    assert!(moving.took < 20 * GRACE, "{moving:?}");
    let shutdown = stop(shutdown(GRACE, 10_000), 10_000, 1, |_| Unlimited(2_500));
    assert!(shutdown.took < GRACE, "{shutdown:?}");
}

#[test]
fn stops_speed_up_again_if_the_database_stays_slower() {
    let run = stop(paced(), 2_000, 1, |id| Unlimited(if id < 100 { 20 } else { 280 }));
    assert!(run.took < 5 * GRACE, "{run:?}");
}

#[test]
fn a_shutdown_meets_its_deadline_if_the_database_slows_down_but_has_capacity() {
    let run =
        stop(shutdown(GRACE, 2_000), 2_000, 1, |id| Unlimited(if id < 40 { 20 } else { 280 }));
    assert!(run.took < GRACE, "{run:?}");
}

#[test]
fn a_shutdown_meets_its_deadline_at_any_latency_of_an_unlimited_store() {
    for (first, later) in [(20, 150), (20, 200), (100, 250), (280, 280), (0, 290), (900, 1_900)] {
        for fast in [4, 40, 400] {
            let query = |id| Unlimited(if id < fast { first } else { later });
            let run = stop(shutdown(GRACE, 3_000), 3_000, 1, query);
            assert!(run.took < GRACE, "{fast} of {first} ms, then {later} ms: {run:?}");
        }
    }
}

#[test]
fn a_shutdown_keeps_a_pool_busy_beside_a_slow_store() {
    let query = |id| if mix(id).is_multiple_of(2) { Unlimited(1_400) } else { Pooled(50) };
    let run = stop(shutdown(5 * GRACE, 3_000), 3_000, 10, query);
    assert!(run.took < 5 * GRACE, "{run:?}");
}

#[test]
fn stops_keep_to_the_spare_part_of_a_stated_limit_unless_they_hang() {
    let stated = || {
        let mut stops = paced();
        stops.stated = Some(stops::StatedLimit { max: 10, jobs: 5, stops_of_others: 3 });
        stops
    };
    assert_eq!(stop(stated(), 200, 1, |_| Pooled(20)).max_latency, ms(40));
    assert!(stop(stated(), 2_000, 1, |_| Unlimited(1 << 30)).took < 25 * GRACE);
}

#[test]
fn stops_that_hang_do_not_make_the_others_flood_their_database() {
    let query = |id| if mix(id).is_multiple_of(20) { Unlimited(1 << 30) } else { Pooled(250) };
    let run = stop(paced(), 1_000, 2, query);
    assert_eq!(run.killed, (0..1_000).filter(|id| mix(*id).is_multiple_of(20)).count() as u64);
}

#[test]
fn a_stop_gets_more_time_while_earlier_stops_of_another_kind_leave_a_queue() {
    let at = |seconds| Instant::ZERO + Duration::from_secs(seconds);
    let limits = SharedLimits::default();
    let mut kinds = [(); 2].map(|()| Stops::new(GRACE, Arc::clone(&limits.writes)));
    let places = [0, 1].map(|id| place(Priority::Low, id));
    kinds[0].request(at(0), places[0], WAITER);
    kinds[1].request(at(0), places[0], WAITER);
    kinds[0].request(at(0), places[1], WAITER);
    kinds[0].end(places[0], Some((at(2), Outcome::InTime)));
    // This one began later, so it was not in the same queue.
    kinds[0].end(places[1], Some((at(3), Outcome::InTime)));
    assert_eq!(kinds[1].grace_end(places[0]), Some(at(2) + GRACE));
}

#[test]
fn the_stops_of_other_kinds_delay_idle_servers_but_not_rebalancing() {
    for (priority, admitted) in [(Priority::Low, 0), (Priority::Normal, 1)] {
        let mut stops = paced();
        stops.stated = Some(stops::StatedLimit { max: 2, jobs: 0, stops_of_others: 2 });
        (0..3).for_each(|id| stops.request(Instant::ZERO, place(priority, id), WAITER));
        assert_eq!(stops.in_flight(), admitted);
    }
}

#[test]
fn a_reservation_keeps_out_all_but_the_stops_that_it_is_made_for() {
    let now = Instant::ZERO;
    let mut stops = paced();
    let turn = Waiter { reservation: Some(40), ..WAITER };
    stops.request(now, place(Priority::Normal, 1), turn);
    stops.request(now, place(Priority::Normal, 2), turn);
    stops.request(now, place(Priority::High, 3), WAITER);
    let mut admitted = Vec::new();
    stops.admit(now, &mut admitted);
    assert_eq!(admitted.len(), 1);
    stops.end(place(Priority::Normal, 1), None);
    stops.admit(now, &mut admitted);
    assert_eq!(admitted.iter().map(|(place, _)| place.id).collect::<Vec<_>>(), [3, 2]);
}

fn pool(max_jobs: Option<usize>, has_automatic_limits: bool) -> Pool {
    let mut pool = Pool::default();
    pool.join(max_jobs, has_automatic_limits);
    pool
}

/// Offers 300 jobs a second for a minute to a database with two connections. `query` gets the number of
/// a job and the second in which it begins. Returns how many have succeeded, by the second of their
/// arrival, and how many had to wait.
fn serve(mut pool: Pool, query: impl Fn(u64, u64) -> Query) -> (Vec<u64>, u64) {
    let mut database = Database::new(2);
    let mut waiting = BTreeSet::<Place>::new();
    let mut succeeded = vec![0; 60];
    let mut delayed = 0;
    let mut offered = 0;
    for millis in (0..65_000).step_by(5) {
        let now = Instant::ZERO + ms(millis);
        while let Some(place) = database.pop_ended(now) {
            let is_late = now.since(place.since) >= TIMEOUT;
            let outcome =
                if is_late { Outcome::Late { timeout: TIMEOUT } } else { Outcome::InTime };
            pool.end(STARTS, place, Some((now, outcome)));
            succeeded[place.since.since(Instant::ZERO).as_secs() as usize] += u64::from(!is_late);
        }
        while let Some(place) = waiting.first().copied().filter(|it| now.since(it.since) >= TIMEOUT)
        {
            waiting.remove(&place);
            pool.end(STARTS, place, None);
            pool.queue(STARTS).0.on_expired(TIMEOUT);
        }
        let mut admitted = Vec::new();
        pool.poll(now);
        while millis < 60_000 && offered < millis * 300 / 1_000 {
            offered += 1;
            let place = Place { priority: Priority::Normal, since: now, id: offered };
            pool.request(now, STARTS, place, WAITER);
            if pool.queue(STARTS).0.has(place) {
                delayed += u64::from(waiting.insert(place));
            } else {
                admitted.push((place, WAITER));
            }
        }
        pool.admit(now, &mut admitted);
        for (place, _) in admitted {
            waiting.remove(&place);
            database.begin(now, place, query(place.id, millis / 1_000));
        }
    }
    (succeeded, delayed)
}

fn mean(counts: &[u64]) -> u64 {
    counts.iter().sum::<u64>() / counts.len() as u64
}

#[test]
fn an_overload_is_limited_at_once_if_the_limit_is_stated_and_else_after_its_harm() {
    let run = |pool| serve(pool, |_, _| Pooled(20)).0;
    assert!(mean(&run(pool(Some(4), true))[..20]) >= 90);
    let automatic = run(pool(None, true));
    assert!(mean(&automatic[30..]) >= 90, "{automatic:?}");
    assert_eq!(mean(&run(pool(None, false))[3..]), 0);
}

#[test]
fn the_automatic_limit_follows_a_database_that_gets_slower() {
    let (succeeded, _) =
        serve(pool(None, true), |_, second| Pooled(if second < 30 { 20 } else { 80 }));
    assert!(mean(&succeeded[50..]) >= 20, "{succeeded:?}");
}

/// How often 200 jobs a second set the automatic limit in a minute. `job` gets the millisecond at which one
/// begins, and returns for how long it has waited for its key, its latency, and when its caller cancels.
fn count_limits(job: impl Fn(u64) -> [u64; 3]) -> usize {
    let mut pool = pool(None, true);
    let mut ends = BTreeSet::new();
    let begins_limit = |&millis: &u64| {
        let had_limit = pool.has_automatic_limit();
        let now = Instant::ZERO + TIMEOUT + ms(millis);
        let [waited, latency, cancel_after] = job(millis);
        let since = Instant::ZERO + (TIMEOUT + ms(millis) - ms(waited));
        let place = Place { priority: Priority::Normal, since, id: millis };
        pool.begin(now, STARTS, place, false);
        ends.insert((now + ms(latency), place, waited + latency >= cancel_after));
        while let Some(&(end, place, is_late)) = ends.first().filter(|(end, ..)| *end <= now) {
            ends.pop_first();
            let outcome =
                if is_late { Outcome::Late { timeout: TIMEOUT } } else { Outcome::InTime };
            pool.end(STARTS, place, Some((end, outcome)));
        }
        pool.poll(now);
        pool.has_automatic_limit() && !had_limit
    };
    (0..60_000).step_by(5).filter(begins_limit).count()
}

#[test]
fn successes_hide_no_queue_in_front_of_busy_keys() {
    let rising = |millis: u64| (20 + millis).min(1_900);
    let wait = |millis, max| mix(millis) % max;
    // The jobs ignore the limit here, so it does not help, and must not return.
    assert_eq!(count_limits(|at| [wait(at, 400), rising(at), 2_000]), 1);

    // Few jobs are late.
    assert_eq!(count_limits(|at| [wait(at, 115), rising(at), 2_000]), 0);
    // The service has always been this slow.
    assert_eq!(count_limits(|at| [wait(at, 400), 1_900, 2_000]), 0);
    // Other callers have a longer timeout.
    assert_eq!(count_limits(|at| [wait(at, 400), rising(at), 2_000 + at % 2 * 3_000]), 0);
    // Some calls take less than half their timeout.
    assert_eq!(count_limits(|at| [wait(at, 2_000), rising(at).min(900), 2_000]), 0);
    // The jobs are late without having waited for their keys.
    assert_eq!(count_limits(|at| [0, rising(at) + wait(at, 200), 2_000]), 0);
}

#[test]
fn jobs_that_are_slow_or_sick_are_not_limited_while_any_succeed() {
    let workloads: [fn(u64, u64) -> u64; 8] = [
        |_, _| 4_900,
        |id, _| if id.is_multiple_of(6_000) { 2_000 } else { 6_000 + mix(id) % 3_000 },
        |id, _| 4_500 + (mix(id) % 25_000_u64.pow(2)).isqrt(),
        |id, _| 1_000 + mix(id) % 3_900,
        |id, _| (20 + id).min(4_900),
        |id, _| if mix(id) % 100 < 97 { 10_000 } else { 20 },
        |id, _| if mix(id) % 100 < 90 { 10_000 } else { 4_000 },
        |id, _| if id.is_multiple_of(300) { 4_000 } else { 5_000 },
    ];
    for (index, latency) in workloads.into_iter().enumerate() {
        let (_, delayed) = serve(pool(None, true), |id, second| Unlimited(latency(id, second)));
        assert_eq!(delayed, 0, "workload {index}");
    }
}

#[test]
fn jobs_that_all_hang_until_a_fixed_timeout_are_not_limited() {
    for (stall, usual) in [(6_000, 20), (6_000, 2_400), (20_000, 4_000)] {
        let query = |_, second| Unlimited(if (5..30).contains(&second) { stall } else { usual });
        assert_eq!(serve(pool(None, true), query).1, 0, "{stall} and {usual} ms");
    }
}

/// Begins a job every `interval` milliseconds for 100 s. `job` gets its number and its second, and returns
/// its latency and its timeout in milliseconds. Returns whether that ever sets the automatic limit.
fn sets_limit(interval: u64, job: impl Fn(u64, u64) -> (u64, u64)) -> bool {
    let mut pool = pool(None, true);
    let mut events = BTreeSet::new();
    for id in 0..100_000 / interval {
        let (latency, timeout) = job(id, id * interval / 1_000);
        events.insert((id * interval, id, None));
        events.insert((id * interval + latency, id, Some((latency, timeout))));
    }
    events.into_iter().take_while(|(millis, ..)| *millis < 100_000).any(|(millis, id, ended)| {
        let now = Instant::ZERO + ms(millis);
        let since = Instant::ZERO + ms(id * interval);
        let place = Place { priority: Priority::Normal, since, id };
        match ended {
            None => pool.request(now, STARTS, place, WAITER),
            Some((latency, timeout)) => {
                let late = Outcome::Late { timeout: ms(timeout) };
                let outcome = if latency < timeout { Outcome::InTime } else { late };
                pool.end(STARTS, place, Some((now, outcome)));
            }
        }
        pool.is_confirmed(STARTS).is_some()
    })
}

#[test]
fn a_queue_that_rises_to_the_timeout_of_its_pool_sets_the_limit() {
    for interval in [1, 5, 20] {
        assert!(sets_limit(interval, |id, _| ((20 + 2 * id * interval).min(5_100), 5_000)));
    }
}

#[test]
fn successes_that_are_almost_late_set_no_limit_without_a_queue() {
    type Workload = fn(u64, u64) -> (u64, u64);
    let workloads: [Workload; 6] = [
        // An outage, and one caller in ten is so impatient that every success is almost late for it.
        |id, second| {
            let latency = if id == 0 { 20 } else { 950 };
            (if second < 20 { latency } else { 6_000 }, if id % 10 == 3 { 1_000 } else { 5_000 })
        },
        // An outage of a service that has always been almost late.
        |_, second| (if second < 20 { 4_600 } else { 6_000 }, 5_000),
        // The same, although its first calls were quick.
        |_, second| {
            ([20, 4_600, 6_000][usize::from(second > 0) + usize::from(second >= 20)], 5_000)
        },
        // An outage of a service whose slowest calls are almost late.
        |id, second| (if second < 20 { 1_000 + mix(id) % 3_990 } else { 6_000 }, 5_000),
        // Few successes, all almost late: from the start, or after a time of quick ones.
        |id, _| (4_500 + mix(id) % 25_500, 5_000),
        |id, second| (if second < 5 { 20 } else { 4_500 + mix(id) % 25_500 }, 5_000),
    ];
    for (index, workload) in workloads.into_iter().enumerate() {
        for interval in [5, 20, 100] {
            assert!(!sets_limit(interval, workload), "workload {index}, every {interval} ms");
        }
    }
}

#[test]
fn the_automatic_limit_lifts_when_an_outage_ends() {
    for (stall, usual, recovered_at) in [
        (6_000, 20, 30),
        (20_000, 20, 30),
        (10_000, 2_000, 33),
        (6_000, 2_000, 33),
        (10_000, 4_000, 37),
    ] {
        let query = |id, second| {
            Unlimited(if (5..30).contains(&second) { stall + mix(id) % 200 } else { usual })
        };
        let (succeeded, delayed) = serve(pool(None, true), query);
        assert!(delayed > 0 && mean(&succeeded[recovered_at..]) >= 299, "{stall}: {succeeded:?}");
    }
}

#[test]
fn a_stated_limit_is_shared_fairly_and_lets_a_starved_method_end_a_stall() {
    let mut pool = pool(Some(2), true);
    let admit = |pool: &mut Pool, millis| {
        let mut admitted = Vec::new();
        pool.admit(Instant::ZERO + ms(millis), &mut admitted);
        admitted.iter().map(|(place, _)| place.id).collect::<Vec<_>>()
    };
    for id in 0..6 {
        let method = if id < 3 { STARTS } else { TIMERS };
        pool.request(Instant::ZERO, method, place(Priority::Normal, id), WAITER);
    }
    assert_eq!(admit(&mut pool, 499), []);
    assert_eq!(admit(&mut pool, 500), [3]);
    assert_eq!(admit(&mut pool, 60_000), []);
    let finished = Some((Instant::ZERO + ms(60_000), Outcome::InTime));
    pool.end(TIMERS, place(Priority::Normal, 3), finished);
    assert_eq!(admit(&mut pool, 60_000), [4], "the stall goes on");
    pool.end(STARTS, place(Priority::Normal, 0), finished);
    assert_eq!(admit(&mut pool, 60_000), [], "the stall is over");
    pool.end(TIMERS, place(Priority::Normal, 4), finished);
    assert_eq!(admit(&mut pool, 60_000), [5]);
}

#[test]
fn no_method_starves_under_a_stated_limit() {
    let mut pool = pool(Some(1), true);
    let methods = [STARTS, STARTS, TIMERS, STARTS, TIMERS];
    let place = |id: usize| {
        let priority = if id == 4 { Priority::High } else { Priority::Normal };
        Place { priority, since: Instant::ZERO + ms(id as u64), id: id as u64 }
    };
    (0..5).for_each(|id| pool.request(Instant::ZERO, methods[id], place(id), WAITER));
    for [ended, next] in [[0, 4], [4, 1], [1, 2], [2, 3]] {
        let mut admitted = Vec::new();
        pool.end(methods[ended], place(ended), None);
        pool.admit(Instant::ZERO, &mut admitted);
        assert_eq!(admitted.iter().map(|(place, _)| *place).collect::<Vec<_>>(), [place(next)]);
    }
}

#[test]
fn the_lowest_limit_of_the_present_kinds_applies() {
    let mut pool = pool(Some(9), true);
    let second = pool.join(Some(3), true);
    assert_eq!(pool.max_jobs, Some(3));
    pool.leave(second);
    assert_eq!(pool.max_jobs, Some(9));
}

#[test]
fn a_method_that_has_never_awaited_anything_bypasses_a_stated_limit() {
    let mut pool = pool(Some(1), true);
    let limits = [None, Some(false), Some(true), Some(false)].map(|awaits| {
        awaits.into_iter().for_each(|awaits| pool.on_first_step(TIMERS, awaits));
        pool.limits(TIMERS)
    });
    assert_eq!(limits, [true, false, true, true]);
}

#[test]
fn the_newest_job_goes_first_from_an_expiry_until_the_queue_is_empty() {
    let mut queue = Queue::default();
    (1..4).for_each(|id| queue.push(place(Priority::Normal, id), WAITER));
    assert_eq!(queue.pop(false).unwrap().0.id, 1);
    queue.on_expired(GRACE);
    assert!(queue.is_hopeless(GRACE) && !queue.is_hopeless(3 * GRACE));
    queue.push(place(Priority::High, 0), WAITER);
    assert_eq!([(); 3].map(|()| queue.pop(false).unwrap().0.id), [0, 3, 2]);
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
        assert!(!run(&mut slice, 99), "a new job does not overtake");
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
