//! Tests of admission control against a simulated database.
//!
//! The first half tests the pacing of stops, each of which makes one final write. The second half
//! tests the concurrency limits on starts and handlers (*jobs*): the *stated* limit, which the
//! application configures, and the *automatic* one. `mix(id)` is a hash that serves as a
//! deterministic random number.

mod interleavings;

use alloc::collections::BTreeSet;
use alloc::vec;

use super::*;
use crate::services::keyed::mix;
use crate::types::Serial;

/// The grace period after which a stopping server is killed.
const GRACE: Duration = Duration::from_secs(3);
/// How long a caller waits for its job.
const TIMEOUT: Duration = Duration::from_secs(5);
/// The time step of [`simulate_stops`].
const TICK: Duration = Duration::from_millis(5);
/// A query that outlasts every test.
const HUNG: Query = Unlimited(1 << 30);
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

/// The database query of a job, with its service time in milliseconds.
#[derive(Clone, Copy)]
enum Query {
    /// Queues for one of the database's connections.
    Pooled(u64),
    /// Never queues, as in a store with unlimited capacity.
    Unlimited(u64),
}
use Query::{Pooled, Unlimited};

/// A database behind a FIFO connection pool.
struct Database {
    /// When each connection becomes free.
    free_at: Vec<Instant>,
    /// The jobs in flight, ordered by completion time.
    ends: BTreeSet<(Instant, Place)>,
}

impl Database {
    fn new(connections: usize) -> Self {
        Self { free_at: vec![Instant::ZERO; connections], ends: BTreeSet::new() }
    }

    /// Starts the query of a job. Returns its latency, including the wait for a connection.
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
    elapsed: Duration,
    max_latency: Duration,
    killed: u64,
}

/// Stops `servers` servers against a database with this many `connections`. `query` maps a server's
/// index to its final write. A server that exceeds its grace period is killed.
fn simulate_stops(
    mut stops: Stops,
    servers: u64,
    connections: usize,
    query: impl Fn(u64) -> Query,
) -> StopRun {
    let mut database = Database::new(connections);
    let mut run = StopRun::default();
    (0..servers).for_each(|id| stops.queue.push(place(Priority::Normal, id), WAITER));
    while !stops.queue.is_empty() || !database.ends.is_empty() {
        let now = Instant::ZERO + run.elapsed;
        while let Some(place) = database.pop_ended(now) {
            stops.end(place, Some((now, Outcome::InTime)));
        }
        // Check the grace periods every 100 ms.
        if run.elapsed.subsec_millis().is_multiple_of(100) {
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
        run.elapsed += TICK;
    }
    run
}

/// The pacing of stops outside a shutdown.
fn paced() -> Stops {
    Stops::new(GRACE, Arc::default())
}

/// The pacing of stops during a shutdown of this many servers.
fn shutdown(grace: Duration, servers: usize) -> Stops {
    let mut stops = Stops::new(grace, Arc::default());
    stops.set_shutdown(Instant::ZERO, Some(servers));
    stops
}

#[test]
fn stops_keep_a_database_busy_and_stay_far_below_the_grace() {
    for (connections, query_ms) in [(1, 20), (10, 20), (15, 290), (40, 20), (200, 100)] {
        let run = simulate_stops(paced(), 2_000, connections, |_| Pooled(query_ms));
        // The total time if no connection is ever idle.
        let ideal = ms(2_000 * query_ms / connections as u64);
        assert!(run.max_latency < GRACE / 3 && run.elapsed < ideal + ms(8 * query_ms), "{run:?}");
    }
}

#[test]
fn fast_stops_do_not_flood_a_slow_store() {
    // `percent` of the servers write to a fast store, and the rest share two slow connections.
    for (fast, percent) in [(0, 10), (0, 90), (20, 10), (20, 90), (20, 99)] {
        let query = |id| if mix(id) % 100 < percent { Unlimited(fast) } else { Pooled(50) };
        let run = simulate_stops(paced(), 2_000, 2, query);
        assert!(run.max_latency < GRACE / 3, "{percent} % of {fast} ms: {run:?}");
    }
}

#[test]
fn slow_stops_after_fast_ones_take_longer_but_lose_no_write() {
    // The first 1,000 stops are instant and open the window. The last 500 queue for one connection.
    let run =
        simulate_stops(paced(), 1_500, 1, |id| if id < 1_000 { Unlimited(0) } else { Pooled(290) });
    assert!(run.max_latency > 3 * GRACE && run.killed == 0, "{run:?}");
}

#[test]
fn hung_stops_are_killed_and_block_no_drain() {
    let hung = Unlimited(u64::from(u32::MAX));
    for percent in [1, 33, 100] {
        // This percentage of the stops hangs.
        let is_hung = |id| mix(id) % 100 < percent;
        let run =
            simulate_stops(paced(), 2_000, 10, |id| if is_hung(id) { hung } else { Pooled(20) });
        assert_eq!(run.killed, (0..2_000).filter(|id| is_hung(*id)).count() as u64);
        assert!(run.elapsed < 25 * GRACE, "{percent} %: {run:?}");
    }

    // A single hung stop gets exactly one grace period.
    let single = simulate_stops(paced(), 1, 1, |_| hung);
    assert_eq!(single.elapsed, GRACE + TICK);
}

#[test]
fn stops_that_take_most_of_the_grace_and_share_nothing_still_run_together() {
    // Each write takes 2.5 s of the 3 s grace period, but the writes do not delay each other.
    let moving = simulate_stops(paced(), 1_000, 1, |_| Unlimited(2_500));
    assert!(moving.elapsed < 20 * GRACE, "{moving:?}");
    let shutdown = simulate_stops(shutdown(GRACE, 10_000), 10_000, 1, |_| Unlimited(2_500));
    assert!(shutdown.elapsed < GRACE, "{shutdown:?}");
}

#[test]
fn stops_speed_up_again_if_the_database_stays_slower() {
    // After 100 stops, the latency rises from 20 ms to 280 ms regardless of the load.
    let run = simulate_stops(paced(), 2_000, 1, |id| Unlimited(if id < 100 { 20 } else { 280 }));
    assert!(run.elapsed < 5 * GRACE, "{run:?}");
}

#[test]
fn a_shutdown_meets_its_deadline_if_the_database_slows_down_but_has_capacity() {
    // After 40 stops, the latency rises from 20 ms to 280 ms regardless of the load.
    let run = simulate_stops(shutdown(GRACE, 2_000), 2_000, 1, |id| {
        Unlimited(if id < 40 { 20 } else { 280 })
    });
    assert!(run.elapsed < GRACE, "{run:?}");
}

#[test]
fn a_shutdown_meets_its_deadline_at_any_latency_of_an_unlimited_store() {
    // The first `fast` writes take `first` ms each, and the others take `later` ms.
    for (first, later) in [(20, 150), (20, 200), (100, 250), (280, 280), (0, 290), (900, 1_900)] {
        for fast in [4, 40, 400] {
            let query = |id| Unlimited(if id < fast { first } else { later });
            let run = simulate_stops(shutdown(GRACE, 3_000), 3_000, 1, query);
            assert!(run.elapsed < GRACE, "{fast} of {first} ms, then {later} ms: {run:?}");
        }
    }
}

#[test]
fn a_shutdown_keeps_a_pool_busy_beside_a_slow_store() {
    // Half of the servers write to a slow store, and the other half share ten connections.
    let query = |id| if mix(id).is_multiple_of(2) { Unlimited(1_400) } else { Pooled(50) };
    let run = simulate_stops(shutdown(5 * GRACE, 3_000), 3_000, 10, query);
    assert!(run.elapsed < 5 * GRACE, "{run:?}");
}

#[test]
fn stops_use_only_the_spare_capacity_of_a_stated_limit_unless_they_hang() {
    let stated = || {
        let mut stops = paced();
        stops.stated = Some(stops::StatedLimit { max: 10, jobs: 5, stops_of_others: 3 });
        stops
    };
    // The limit leaves 10 - 5 - 3 = 2 concurrent stops, so a write queues behind at most one other.
    assert_eq!(simulate_stops(stated(), 200, 1, |_| Pooled(20)).max_latency, ms(40));
    assert!(simulate_stops(stated(), 2_000, 1, |_| HUNG).elapsed < 25 * GRACE);
}

#[test]
fn stops_that_hang_do_not_make_the_others_flood_their_database() {
    // One stop in 20 hangs. Only those may be killed.
    let query = |id| if mix(id).is_multiple_of(20) { HUNG } else { Pooled(250) };
    let run = simulate_stops(paced(), 1_000, 2, query);
    assert_eq!(run.killed, (0..1_000).filter(|id| mix(*id).is_multiple_of(20)).count() as u64);
}

#[test]
fn the_grace_period_restarts_when_an_earlier_slow_stop_of_another_kind_completes() {
    let at = |seconds| Instant::ZERO + Duration::from_secs(seconds);
    let limits = SharedLimits::default();
    let mut kinds = [(); 2].map(|()| Stops::new(GRACE, Arc::clone(&limits.writes)));
    let places = [0, 1].map(|id| place(Priority::Low, id));

    // The stop of kind 1 is admitted between two stops of kind 0.
    kinds[0].request(at(0), places[0], WAITER);
    kinds[1].request(at(0), places[0], WAITER);
    kinds[0].request(at(0), places[1], WAITER);
    kinds[0].end(places[0], Some((at(2), Outcome::InTime)));
    // This stop was admitted after that of kind 1, so its completion extends nothing.
    kinds[0].end(places[1], Some((at(3), Outcome::InTime)));

    assert_eq!(kinds[1].grace_end(places[0]), Some(at(2) + GRACE));
}

#[test]
fn the_stops_of_other_kinds_delay_idle_servers_but_not_rebalancing() {
    // Other kinds fill the limit. Idle servers stop with low priority, and rebalancing with normal.
    for (priority, admitted) in [(Priority::Low, 0), (Priority::Normal, 1)] {
        let mut stops = paced();
        stops.stated = Some(stops::StatedLimit { max: 2, jobs: 0, stops_of_others: 2 });
        (0..3).for_each(|id| stops.request(Instant::ZERO, place(priority, id), WAITER));
        assert_eq!(stops.in_flight(), admitted);
    }
}

#[test]
fn a_reservation_blocks_all_stops_but_those_of_high_priority() {
    let now = Instant::ZERO;
    let mut stops = paced();

    // The first reservation exceeds the window, so the second one and the stop are queued.
    let reservation = Waiter { reservation: Some(40), ..WAITER };
    stops.request(now, place(Priority::Normal, 1), reservation);
    stops.request(now, place(Priority::Normal, 2), reservation);
    stops.request(now, place(Priority::High, 3), WAITER);
    let mut admitted = Vec::new();
    stops.admit(now, &mut admitted);
    assert_eq!(admitted.len(), 1);

    // Canceling the first reservation admits the second.
    stops.end(place(Priority::Normal, 1), None);
    stops.admit(now, &mut admitted);
    assert_eq!(admitted.iter().map(|(place, _)| place.id).collect::<Vec<_>>(), [3, 2]);
}

fn pool(max_jobs: Option<usize>, has_automatic_limits: bool) -> Pool {
    let mut pool = Pool::default();
    pool.join(max_jobs, has_automatic_limits);
    pool
}

/// A pool with a stated limit, and with automatic limits enabled.
fn stated_pool(max_jobs: usize) -> Pool {
    pool(Some(max_jobs), true)
}

/// A pool with only automatic limits.
fn automatic_pool() -> Pool {
    pool(None, true)
}

/// A pool without any limit.
fn unlimited_pool() -> Pool {
    pool(None, false)
}

/// Offers 300 jobs per second for a minute to a database with two connections. `query` gets a job's
/// index and the second in which it begins. Returns the number of successful jobs for each second
/// of arrival, and the number of jobs that a limit has queued.
fn serve(mut pool: Pool, query: impl Fn(u64, u64) -> Query) -> (Vec<u64>, u64) {
    let mut database = Database::new(2);
    let mut waiting = BTreeSet::<Place>::new();
    let mut succeeded = vec![0; 60];
    let mut delayed = 0;
    let mut offered = 0;
    // The last five seconds let the final jobs complete or time out.
    for millis in (0..65_000).step_by(5) {
        let now = Instant::ZERO + ms(millis);
        while let Some(place) = database.pop_ended(now) {
            let is_late = now.since(place.since) >= TIMEOUT;
            let outcome =
                if is_late { Outcome::Late { timeout: TIMEOUT } } else { Outcome::InTime };
            pool.end(STARTS, place, Some((now, outcome)));
            succeeded[place.since.since(Instant::ZERO).as_secs() as usize] += u64::from(!is_late);
        }
        // Expire the jobs whose callers have timed out in the queue.
        while let Some(place) = waiting.first().copied().filter(|it| now.since(it.since) >= TIMEOUT)
        {
            waiting.remove(&place);
            pool.end(STARTS, place, None);
            pool.queue(STARTS).0.on_expired(TIMEOUT);
        }
        // Offer the new jobs, and start those that are admitted.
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
fn a_stated_limit_contains_an_overload_at_once_and_an_automatic_one_after_calls_time_out() {
    // The database can serve 100 of the 300 jobs per second. Slices select seconds of the run.
    let run = |pool| serve(pool, |_, _| Pooled(20)).0;
    assert!(mean(&run(stated_pool(4))[..20]) >= 90);
    let automatic = run(automatic_pool());
    assert!(mean(&automatic[30..]) >= 90, "{automatic:?}");
    assert_eq!(mean(&run(unlimited_pool())[3..]), 0);
}

#[test]
fn the_automatic_limit_follows_a_database_that_gets_slower() {
    // After 30 s, the capacity of the database drops from 100 to 25 jobs per second.
    let (succeeded, _) =
        serve(automatic_pool(), |_, second| Pooled(if second < 30 { 20 } else { 80 }));
    assert!(mean(&succeeded[50..]) >= 20, "{succeeded:?}");
}

/// Runs 200 jobs per second for a minute, and counts how often the automatic limit is set. `job`
/// maps a job's start time to `[wait for its key, latency, caller's timeout]`, all in milliseconds.
fn count_limits(job: impl Fn(u64) -> [u64; 3]) -> usize {
    let mut pool = automatic_pool();
    let mut ends = BTreeSet::new();
    let begins_limit = |&millis: &u64| {
        let had_limit = pool.has_automatic_limit();
        let now = Instant::ZERO + TIMEOUT + ms(millis);
        let [waited, latency, cancel_after] = job(millis);
        let since = Instant::ZERO + (TIMEOUT + ms(millis) - ms(waited));
        let place = Place { priority: Priority::Normal, since, id: millis };
        let was_queued = false;
        pool.begin(now, STARTS, place, was_queued);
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
fn queueing_at_busy_keys_sets_the_limit_although_some_jobs_succeed() {
    // The latency rises to just below the timeout of 2 s, so the wait for its key makes a job late.
    let rising = |millis: u64| (20 + millis).min(1_900);
    let wait = |millis, max| mix(millis) % max;
    // These jobs ignore the limit, so it does not help. It is lifted, and must not be set again.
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
fn slow_or_failing_jobs_are_not_limited_while_any_succeed() {
    // Each workload returns a latency in milliseconds. The timeout is 5 s, and no job queues.
    let workloads: [fn(u64, u64) -> u64; 8] = [
        // All jobs are almost late.
        |_, _| 4_900,
        // One job in 6,000 succeeds.
        |id, _| if id.is_multiple_of(6_000) { 2_000 } else { 6_000 + mix(id) % 3_000 },
        // Latencies range from 4.5 s to 29.5 s, and short ones are rare.
        |id, _| 4_500 + (mix(id) % 25_000_u64.pow(2)).isqrt(),
        // Latencies vary widely below the timeout.
        |id, _| 1_000 + mix(id) % 3_900,
        // The latency rises to just below the timeout.
        |id, _| (20 + id).min(4_900),
        // Most jobs hang, and the others are fast or slow.
        |id, _| if mix(id) % 100 < 97 { 10_000 } else { 20 },
        |id, _| if mix(id) % 100 < 90 { 10_000 } else { 4_000 },
        // One job per second succeeds, and the others just miss the timeout.
        |id, _| if id.is_multiple_of(300) { 4_000 } else { 5_000 },
    ];
    for (index, latency) in workloads.into_iter().enumerate() {
        let (_, delayed) = serve(automatic_pool(), |id, second| Unlimited(latency(id, second)));
        assert_eq!(delayed, 0, "workload {index}");
    }
}

#[test]
fn jobs_that_all_hang_until_a_fixed_timeout_are_not_limited() {
    // From second 5 to second 30, each job takes `stall` ms instead of the `usual` ms.
    for (stall, usual) in [(6_000, 20), (6_000, 2_400), (20_000, 4_000)] {
        let query = |_, second| Unlimited(if (5..30).contains(&second) { stall } else { usual });
        assert_eq!(serve(automatic_pool(), query).1, 0, "{stall} and {usual} ms");
    }
}

/// Starts a job every `interval` milliseconds for 100 s, and returns whether the automatic limit is
/// ever set. `job` maps a job's index and start second to `(latency, timeout)` in milliseconds.
fn sets_limit(interval: u64, job: impl Fn(u64, u64) -> (u64, u64)) -> bool {
    let mut pool = automatic_pool();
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
        // The latency grows until the database's pool fails jobs after 5.1 s. Callers wait 5 s.
        assert!(sets_limit(interval, |id, _| ((20 + 2 * id * interval).min(5_100), 5_000)));
    }
}

#[test]
fn successes_that_are_almost_late_set_no_limit_without_a_queue() {
    type Workload = fn(u64, u64) -> (u64, u64);
    let workloads: [Workload; 6] = [
        // An outage, and one caller in ten has so short a timeout that its successes are almost
        // late.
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
    // From second 5 to second 30, each job takes about `stall` ms instead of the `usual` ms. From
    // second `recovered_at` on, the full 300 jobs per second must succeed again.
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
        let (succeeded, delayed) = serve(automatic_pool(), query);
        assert!(delayed > 0 && mean(&succeeded[recovered_at..]) >= 299, "{stall}: {succeeded:?}");
    }
}

#[test]
fn a_stated_limit_is_shared_fairly_and_lets_a_starved_method_end_a_stall() {
    let mut pool = stated_pool(2);
    let admit = |pool: &mut Pool, millis| {
        let mut admitted = Vec::new();
        pool.admit(Instant::ZERO + ms(millis), &mut admitted);
        admitted.iter().map(|(place, _)| place.id).collect::<Vec<_>>()
    };

    // Starts 0 and 1 fill the limit. Start 2 and the timer handlers 3, 4 and 5 are queued.
    for id in 0..6 {
        let method = if id < 3 { STARTS } else { TIMERS };
        pool.request(Instant::ZERO, method, place(Priority::Normal, id), WAITER);
    }

    // After 500 ms without progress, a method with no job in flight gets one beyond the limit.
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
    let mut pool = stated_pool(1);
    let methods = [STARTS, STARTS, TIMERS, STARTS, TIMERS];
    let place = |id: usize| {
        let priority = if id == 4 { Priority::High } else { Priority::Normal };
        Place { priority, since: Instant::ZERO + ms(id as u64), id: id as u64 }
    };
    (0..5).for_each(|id| pool.request(Instant::ZERO, methods[id], place(id), WAITER));

    // Job 4 goes first because of its priority. After that, the two methods take turns.
    for [ended, next] in [[0, 4], [4, 1], [1, 2], [2, 3]] {
        let mut admitted = Vec::new();
        pool.end(methods[ended], place(ended), None);
        pool.admit(Instant::ZERO, &mut admitted);
        assert_eq!(admitted.iter().map(|(place, _)| *place).collect::<Vec<_>>(), [place(next)]);
    }
}

#[test]
fn the_lowest_limit_of_the_present_kinds_applies() {
    let mut pool = stated_pool(9);
    let second = pool.join(Some(3), true);
    assert_eq!(pool.max_jobs, Some(3));
    pool.leave(second);
    assert_eq!(pool.max_jobs, Some(9));
}

#[test]
fn a_method_that_has_never_awaited_anything_bypasses_a_stated_limit() {
    let mut pool = stated_pool(1);
    // Before any job has run, and then after each of three jobs, of which only the second awaits.
    let limits = [None, Some(false), Some(true), Some(false)].map(|awaits| {
        awaits.into_iter().for_each(|awaits| pool.on_first_step(TIMERS, awaits));
        pool.limits(TIMERS)
    });
    assert_eq!(limits, [true, false, true, true]);
}

#[test]
fn a_queue_is_lifo_from_an_expiry_until_it_is_empty() {
    let mut queue = Queue::default();
    (1..4).for_each(|id| queue.push(place(Priority::Normal, id), WAITER));
    assert_eq!(queue.pop().unwrap().0.id, 1);

    // High priority still goes first, and then the newest job.
    queue.on_expired(GRACE);
    assert!(queue.is_hopeless(GRACE) && !queue.is_hopeless(3 * GRACE));
    queue.push(place(Priority::High, 0), WAITER);
    assert_eq!([(); 3].map(|()| queue.pop().unwrap().0.id), [0, 3, 2]);
    assert!(!queue.is_hopeless(GRACE));

    (4..7).for_each(|id| queue.push(place(Priority::Normal, id), WAITER));
    assert_eq!([(); 3].map(|()| queue.pop().unwrap().0.id), [4, 5, 6]);
}

#[test]
fn misses_prove_an_overload_only_if_they_outnumber_the_successes() {
    let mut queue = Queue::default();
    queue.push(place(Priority::Normal, 1), WAITER);
    for _ in 0..100 {
        queue.on_miss(TIMEOUT);
        queue.on_success(10);
    }
    assert!(!queue.is_hopeless(TIMEOUT));

    // Successes offset at most 10 misses, and it takes 4 more to prove an overload.
    (0..100).for_each(|_| queue.on_success(10));
    (0..13).for_each(|_| queue.on_miss(TIMEOUT));
    assert!(!queue.is_hopeless(TIMEOUT), "the callers of all running jobs may hang up at once");
    queue.on_miss(TIMEOUT);
    assert!(queue.is_hopeless(TIMEOUT));
}

#[test]
fn an_exhausted_time_slice_pauses_all_servers_until_it_is_renewed() {
    let mut slice = TimeSlice::default();
    let mut places = [None; 100];
    let mut run = |slice: &mut TimeSlice, id: u64| {
        let can_run =
            slice.try_run(Serial(id), place(Priority::Normal, id), &mut places[id as usize]);
        if can_run {
            slice.charge(ms(5 * id)..ms(5 * id + 5));
        }
        can_run
    };

    // Each server runs for 5 ms, so six of them exhaust the slice of 30 ms.
    assert_eq!((0..99).filter(|id| run(&mut slice, *id)).count(), 6);
    for expected in [[6, 7, 8, 9, 10, 11], [12, 13, 14, 15, 16, 17]] {
        let mut woken = Vec::new();
        // The first timer begins the gap, the second is late, and the third renews the slice.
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
    // Timers fire 16 ms late, and handlers run for 5 ms between two of them.
    for tick in (0..100).map(|number| ms(16 * number)) {
        assert!(slice.try_run(Serial(1), place(Priority::Normal, 1), &mut None));
        slice.charge(tick..tick + ms(5));
        slice.poll(Instant::ZERO + tick + ms(16), Instant::ZERO + tick, &mut Vec::new());
    }
}
