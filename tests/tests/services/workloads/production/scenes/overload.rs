//! Under a configured ("stated") or automatic limit, a service keeps its goodput during an overload
//! and recovers when the cause ends.

use super::*;
use crate::workloads::production::DRAIN_TIME;

/// Runs `scene` under each kind of limit. The scene receives the range of seconds within a spike
/// for which that limit is guaranteed to work, and the minimum goodput as a share of the capacity.
fn under_each_limit(
    shape: &Shape,
    slots_per_call: usize,
    scene: impl AsyncFn(&Service, Range<u32>, f64) -> Outcome + Sync,
) {
    run(&shape.clone().with_stated_limit(slots_per_call), async |service| {
        scene(service, 0..20, 0.9).await?;
        ensure(service.total(|it| it.shed_by_limit().stated) > 0, "nothing was shed".into())
    });
    run(shape, async |service| {
        scene(service, DRAIN_TIME..DRAIN_TIME + 15, 0.7).await?;
        ensure(service.total(|it| it.shed_by_limit().stated) == 0, "no limit was stated".into())
    });
}

#[test]
#[ignore = "long tier"]
fn a_cold_start_activates_only_servers_that_a_caller_still_waits_for() {
    under_each_limit(
        &Shape::new(0, Store::pooled(5, ms(100))),
        1,
        async |service, seconds, share| {
            let new_key = |random| (random, Request::Deposit);
            let length = seconds.end;
            let goodput =
                CALLERS.offer(service, 150, new_key, pass(length * SECOND)).await.goodput(seconds);
            ensure(goodput >= share * 50.0, format!("{goodput} of 50 a second"))?;

            pass(10 * SECOND).await;
            let starts = service.state().starts;
            ensure(starts <= u64::from(length + 7) * 50, format!("{starts} starts"))
        },
    );
}

#[test]
#[ignore = "nightly tier"]
fn nightly_an_overload_that_kills_all_starts_is_not_mistaken_for_an_outage() {
    run(&Shape::new(0, Store::pooled(1, ms(100))), async |service| {
        let new_key = |random| (random, Request::Read);
        let calls = PATIENT.offer(service, 30, new_key, pass(3 * MINUTE)).await;
        let goodput = calls.goodput(120..180);
        ensure(goodput >= 7.0, format!("{goodput} of 10 a second"))
    });
}

#[test]
#[ignore = "nightly tier"]
fn nightly_an_overload_that_hits_the_pool_timeout_is_not_mistaken_for_an_outage() {
    for max_wait in [5_000, 5_600] {
        let store = Store { max_wait: Some(ms(max_wait)), ..Store::pooled(2, ms(20)) };
        run(&Shape::new(6_000, store), async |service| {
            deposit(service).await?;

            let next = Cell::new(0);
            let query = |random| (next.replace(next.get() + 1) % 6_000, Request::Query(random));
            let goodput = CALLERS.offer(service, 300, query, pass(MINUTE)).await.goodput(30..60);
            ensure(goodput >= 70.0, format!("{goodput} of 100 a second"))
        });
    }
}

/// A query takes a tenth of the time that callers wait, and many finish out of order.
#[test]
#[ignore = "nightly tier"]
fn nightly_the_automatic_limit_protects_a_large_pool_with_uneven_query_latency() {
    let store =
        Store { distribution: LatencyDistribution::Uniform(ms(100)), ..Store::pooled(50, ms(200)) };
    for keys in [750, 2_500] {
        run(&Shape::new(keys, store), async |service| {
            deposit(service).await?;

            let callers = Callers { cancel_after: 2 * SECOND, retries: 1, ..CALLERS };
            let query = |random| (random % keys, Request::Query(random));
            let goodput = callers.offer(service, 750, query, pass(MINUTE)).await.goodput(30..60);
            ensure(goodput >= 0.7 * 250.0, format!("{goodput} of 250 a second"))
        });
    }
}

/// The queueing delay stays below the callers' timeout, because each key has at most one query in
/// the queue.
#[test]
#[ignore = "nightly tier"]
fn nightly_the_automatic_limit_engages_although_calls_to_idle_keys_succeed() {
    for keys in [375, 500] {
        run(&Shape::new(keys, Store::pooled(5, ms(20))), async |service| {
            deposit(service).await?;

            let callers = Callers { cancel_after: 2 * SECOND, ..CALLERS };
            let query = |random| (random % keys, Request::Query(random));
            let goodput =
                callers.offer(service, 750, query, pass(45 * SECOND)).await.goodput(30..45);
            ensure(goodput >= 0.7 * 250.0, format!("{keys} keys: {goodput} of 250 a second"))
        });
    }
}

#[test]
#[ignore = "nightly tier"]
fn nightly_chains_of_keys_survive_a_load_spike_and_recover() {
    // A call made from a spawned task takes its own concurrency slot, in addition to its caller's.
    let forwards: [fn(u64) -> Request; 2] = [Request::Forward, Request::ForwardByTask];
    for (forward, slots_per_call) in forwards.into_iter().zip([1, 2]) {
        under_each_limit(&slow_database(), slots_per_call, async |service, seconds, _| {
            deposit(service).await?;

            let chain = |random| (random % 1_000, forward(1_000 + hash(random) % 1_000));
            let callers = Callers { retries: 2, ..CALLERS };
            let length = seconds.end * SECOND;
            let (spike, afterwards) =
                join!(callers.offer(service, 300, chain, pass(length)), async {
                    pass(length).await;
                    callers.offer(service, 50, chain, pass(15 * SECOND)).await
                });

            let goodput = spike.goodput(seconds);
            ensure(goodput >= 50.0, format!("{:?}: {goodput} of 100 a second", forward(0)))?;
            afterwards
                .after(CALLERS.timeout)
                .check()
                .map_err(|it| format!("{:?}: {it}", forward(0)))
        });
    }
}

#[test]
#[ignore = "long tier"]
fn cheap_requests_pass_while_expensive_ones_are_shed() {
    under_each_limit(&slow_database(), 1, async |service, seconds, share| {
        deposit(service).await?;

        // A stated limit counts every method that awaits something.
        let cheap = if seconds.start == 0 { Request::Read } else { Request::Wait(ms(2)) };
        let query = |random| (random % 1_800, Request::Query(random));
        let cheap = |random| (1_800 + random % 200, cheap.clone());
        let callers = Callers { cancel_after: SECOND, ..CALLERS };
        let (queries, cheap) = join!(
            callers.offer(service, 300, query, pass(seconds.end * SECOND)),
            callers.offer(service, 400, cheap, pass(seconds.end * SECOND)),
        );

        let goodput = queries.goodput(seconds);
        ensure(goodput >= share * 100.0, format!("{goodput} of 100 a second"))?;
        cheap.check()
    });
}

#[test]
#[ignore = "long tier"]
fn a_service_recovers_from_a_stall_of_its_database() {
    run(&slow_database(), async |service| {
        deposit(service).await?;

        // Take both connections of the pool for ten seconds.
        let stall = async {
            pass(2 * SECOND).await;
            let connections = service.pools[0].connections.acquire_many(2).await;
            pass(10 * SECOND).await;
            drop(connections);
            pass(30 * SECOND).await;
        };

        let callers = Callers { retries: 1, ..CALLERS };
        let calls = callers.offer(service, 70, |it| (it % 2_000, Request::Query(it)), stall).await;
        // The handlers that began during the stall keep the database busy for another 10 s.
        calls.after(27 * SECOND).check()
    });
}

#[test]
#[ignore = "long tier"]
fn by_default_an_overload_sheds_nothing_and_causes_a_warning() {
    let shape = Shape { options: default_options(), ..slow_database() };
    run(&shape, async |service| {
        deposit(service).await?;

        let query = |random| (random % 2_000, Request::Query(random));
        let goodput = CALLERS.offer(service, 300, query, pass(40 * SECOND)).await.goodput(30..40);

        let shed = service.total(KeyedCounts::shed);
        ensure(service.warnings() > 0, "no warning".into())?;
        ensure(shed == 0 && goodput < 10.0, format!("{shed} were shed, {goodput} of 100 a second"))
    });
}

#[test]
fn a_stated_limit_bounds_the_starts_and_handlers_of_each_host() {
    let keys = tier::pick(60, 1_000);
    let mut shape = Shape::new(keys, Store::unlimited(ms(100)));
    shape.options = shape.options.max_concurrency(3).automatic_limits(false);

    run(&shape, async |service| {
        PATIENT.call_each(service, 0..keys, Request::Query(0), keys).await.check()?;
        let max = service.state().max_queries;
        ensure(max == 3, format!("a host had {max} queries in flight"))
    });
}

#[test]
#[ignore = "long tier"]
fn nested_calls_and_starts_do_not_deadlock_on_a_limit_of_one() {
    let mut shape = Shape { depth: 3, ..Shape::new(40, DATABASE) };
    shape.options = shape.options.max_concurrency(1);
    run(&shape, async |service| {
        CALLERS.call_each(service, 0..20, Request::Forward(20), 20).await.check()?;
        PATIENT.call_each(service, 0..9, Request::ForwardByTask(30), 9).await.check()
    });
}

#[test]
#[ignore = "long tier"]
fn nested_calls_beyond_a_stated_limit_warn_no_more_often_than_there_are_hosts() {
    let options = default_options().max_concurrency(2);
    run(&Shape { options, ..Shape::new(200, Store::unlimited(ms(100))) }, async |service| {
        PATIENT.call_each(service, 0..200, Request::Read, 4).await.check()?;
        ensure(service.warnings() == 0, "a warning without nested calls".into())?;

        // Each of the three hosts admits two callers, so up to six nested calls meet at one.
        let forward = |random| (random % 100, Request::Forward(100 + hash(random) % 100));
        PATIENT.offer(service, 100, forward, pass(2 * SECOND)).await.check()?;
        let warnings = service.warnings();
        ensure((1..=3).contains(&warnings), format!("{warnings} warnings on three hosts"))
    });
}
