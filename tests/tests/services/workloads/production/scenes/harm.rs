//! Admission control does no harm: calls that would succeed without it also succeed with it.

use super::*;

#[test]
#[ignore = "long tier"]
fn long_polls_and_hung_keys_do_not_count_as_overload() {
    run(&Shape::new(3_000, DATABASE), async |service| {
        deposit(service).await?;

        // Keys below 200 hang, those up to 999 make queries, and the rest serve long polls.
        let poll = |random| (1_000 + random % 2_000, Request::Wait(ms(hash(random) % 4_000)));
        let query = |random| (200 + random % 800, Request::Query(random));
        let (_, polls, queries) = join!(
            CALLERS.call_each(service, 0..200, Request::Wait(10 * SECOND), 200),
            PATIENT.offer(service, 300, poll, pass(20 * SECOND)),
            CALLERS.offer(service, 300, query, pass(20 * SECOND)),
        );
        polls.check().and_then(|()| queries.check())
    });
}

#[test]
#[ignore = "long tier"]
fn nested_calls_do_not_freeze_a_shard_that_moves() {
    run(&Shape::new(1_000, Store::unlimited(ms(20))), async |service| {
        deposit(service).await?;

        let chain = |random| (random % 500, Request::Forward(500 + hash(random) % 2_000));
        let joins = async {
            for host in 3..7 {
                service.add(host);
                pass(3 * SECOND).await;
            }
        };
        Callers { timeout: 2 * SECOND, ..CALLERS }.offer(service, 300, chain, joins).await.check()
    });
}

#[test]
#[ignore = "long tier"]
fn a_burst_that_the_database_finishes_in_time_is_not_shed() {
    let shape = Shape::new(3_000, DATABASE);
    for shape in [shape.clone(), shape.with_stated_limit(1)] {
        run(&shape, async |service| {
            deposit(service).await?;

            // Both bursts exceed the database's 500 queries a second, but drain within the timeout.
            let query = |random| (random % 3_000, Request::Query(random));
            CALLERS.offer(service, 1_200, query, pass(2 * SECOND)).await.check()?;
            CALLERS.call_each(service, 0..2_000, Request::Query(0), 2_000).await.check()
        });
    }
}

#[test]
#[ignore = "nightly tier"]
fn nightly_handlers_and_starts_may_await_a_slow_service_with_uneven_latency() {
    let store =
        Store { distribution: LatencyDistribution::LogNormal(0.4), ..Store::unlimited(5 * SECOND) };
    for (depth, is_warm) in [(0, true), (0, false), (2, false)] {
        run(&Shape { depth, timeout: MINUTE, ..Shape::new(6_000, store) }, async |service| {
            if is_warm {
                PATIENT.call_each(service, 0..6_000, Request::Read, 6_000).await.check()?;
            }

            let next = Cell::new(0);
            let in_turn = |random| (next.replace(next.get() + 1), Request::Query(random));
            let callers =
                if is_warm { Callers { timeout: MINUTE / 2, ..CALLERS } } else { PATIENT };
            callers.offer(service, 150, in_turn, pass(40 * SECOND)).await.check()
        });
    }
}

#[test]
#[ignore = "nightly tier"]
fn nightly_healthy_keys_are_not_delayed_while_another_store_is_down() {
    for (sick_weight, is_warm) in [(1, true), (1, false), (40, true), (40, false)] {
        let store = |weight| Store { weight, ..Store::unlimited(ms(20)) };
        let shape =
            Shape { stores: vec![store(sick_weight), store(2)], ..Shape::new(6_000, DATABASE) };
        run(&shape, async |service| {
            if is_warm {
                deposit(service).await?;
            }

            // An outage hits only the first store.
            service.state().outage = Some(Outage { percent: 100, stall: 10 * SECOND });
            let query = |random| (random % 6_000, Request::Query(random));
            let calls = CALLERS.offer(service, 400, query, pass(30 * SECOND)).await;

            let healthy = calls.to(|account| shape.store_of(account) == 1);
            healthy.check()?;
            ensure(healthy.max_latency() < ms(200), format!("{:?}", healthy.max_latency()))
        });
    }
}

#[test]
#[ignore = "nightly tier"]
fn nightly_calls_succeed_as_soon_as_an_outage_of_the_only_store_ends() {
    for (latency, is_warm) in [(20, true), (2_000, true), (2_000, false)] {
        run(&Shape::new(6_000, Store::unlimited(ms(latency))), async |service| {
            if is_warm {
                deposit(service).await?;
            }

            service.state().outage = Some(Outage { percent: 100, stall: 10 * SECOND });
            let sick = |random| (random % 3_000, Request::Query(random));
            let next = Cell::new(3_000);
            let healthy = |random| (next.replace(next.get() + 1), Request::Query(random));

            let (_, calls) = join!(CALLERS.offer(service, 300, sick, pass(20 * SECOND)), async {
                pass(20 * SECOND).await;
                service.state().outage = None;
                CALLERS.offer(service, 290, healthy, pass(10 * SECOND)).await
            });
            calls.check()
        });
    }
}

#[test]
#[ignore = "nightly tier"]
fn nightly_starts_that_are_all_killed_in_an_outage_do_not_delay_later_ones() {
    run(&Shape::new(0, Store::unlimited(25 * SECOND)), async |service| {
        service.state().outage = Some(Outage { percent: 100, stall: 2 * MINUTE });
        let new_key = |random| (random, Request::Read);
        let (calls, ()) = join!(PATIENT.offer(service, 30, new_key, pass(80 * SECOND)), async {
            pass(MINUTE).await;
            service.state().outage = None;
        });
        calls.after(MINUTE).check()
    });
}

#[test]
#[ignore = "long tier"]
fn hang_ups_and_slow_handlers_shed_nothing_under_a_stated_limit() {
    run(&Shape::new(3_000, DATABASE).with_stated_limit(1), async |service| {
        deposit(service).await?;

        // The database needs 3.4 s for the burst.
        let burst = || CALLERS.call_each(service, 0..1_700, Request::Query(0), 1_700);
        let impatient = Callers { cancel_after: ms(2_600), ..CALLERS };
        let (calls, _) = join!(biased; burst(), impatient.call_each(service, 2_000..2_100, Request::Query(0), 100));
        calls.check()?;

        // Three handlers outlast the timeout of their callers during the second burst.
        let slow = CALLERS.call_each(service, 2_000..2_003, Request::Wait(ms(5_500)), 3);
        let (_, calls) = join!(biased; slow, async {
            pass(ms(2_600)).await;
            burst().await
        });
        calls.check()
    });
}

#[test]
#[ignore = "long tier"]
fn by_default_starts_may_outlast_the_timeout_of_callers_that_retry() {
    run(
        &Shape { options: default_options(), ..Shape::new(0, Store::unlimited(7 * SECOND)) },
        async |service| {
            let callers = Callers { retries: 2, ..CALLERS };
            callers.offer(service, 24, |random| (random, Request::Read), pass(MINUTE)).await.check()
        },
    );
}
