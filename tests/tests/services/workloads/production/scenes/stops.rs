//! The writes of stopping servers are paced, and the pacing loses none of them.

use super::*;

#[test]
#[ignore = "long tier"]
fn a_fast_database_is_not_slowed() {
    for (query, within) in [(ms(1), ms(1_500)), (ms(20), SECOND), (ms(250), 4 * SECOND)] {
        run(&Shape::new(3_000, Store::unlimited(query)), async |service| {
            deposit(service).await?;

            let began = Instant::now();
            service.drain(2).await;
            ensure(began.elapsed() < within, format!("the drain took {:?}", began.elapsed()))?;
            no_write_is_lost(service)
        });
    }
}

#[test]
#[ignore = "long tier"]
fn slow_loads_and_final_writes_that_share_nothing_run_together() {
    for (query, jitter) in [(2 * SECOND, Duration::ZERO), (SECOND, ms(950))] {
        let shape = Shape::new(
            2_000,
            Store { distribution: LatencyDistribution::Uniform(jitter), ..Store::unlimited(query) },
        );
        run(&shape, async |service| {
            CALLERS.call_each(service, 0..2_000, Request::Deposit, 2_000).await.check()?;
            service.simulation.stop(name(1).id()).await;
            no_write_is_lost(service)
        });
    }
}

#[test]
#[ignore = "long tier"]
fn a_shutdown_that_is_too_short_saves_what_it_can_and_counts_the_rest() {
    run(&Shape { final_queries: 2, ..slow_database() }, async |service| {
        deposit(service).await?;
        service.simulation.stop(name(1).id()).await;

        let killed = service.counts(1).killed();
        let state = service.state();
        ensure(killed == state.lost_writes, format!("{killed} of {}", state.lost_writes))?;
        // The grace period is long enough for 150 final writes.
        ensure(state.balances.len() >= 120, format!("{} were saved", state.balances.len()))
    });
}

#[test]
#[ignore = "long tier"]
fn a_shutdown_that_is_too_short_fails_no_nested_call_of_another_host() {
    let mut shape = slow_database();
    shape.options = shape.options.grace(3 * SECOND);
    run(&shape, async |service| {
        deposit(service).await?;

        let chain = |random| (random % 1_000, Request::Forward(1_000 + hash(random) % 1_000));
        let ((), calls) = join!(service.simulation.stop(name(1).id()), async {
            pass(ms(2_500)).await;
            CALLERS.offer(service, 60, chain, pass(SECOND / 2)).await
        });

        ensure(service.counts(1).killed() > 0, "the grace was long enough".into())?;
        calls.check()
    });
}

#[test]
#[ignore = "long tier"]
fn no_final_write_is_lost_if_some_keys_have_a_faster_store() {
    // With key ranges, the fast keys go idle first, and all hosts then hit many slow keys in a row.
    for (pool, fast_weight, has_key_ranges) in [(10, 1, false), (2, 80, false), (1, 30, true)] {
        let fast = Store { weight: fast_weight, ..Store::unlimited(ms(20)) };
        let stores = vec![fast, Store { weight: 9, ..Store::pooled(pool, ms(50)) }];
        let mut shape = Shape { stores, has_key_ranges, ..Shape::new(4_000, fast) };
        shape.options = shape.options.idle(2 * MINUTE);

        run(&shape, async |service| {
            deposit(service).await?;

            service.add(3);
            pass(3 * SECOND).await;
            service.await_none(KeyedCounts::moving).await;
            service.drain(2).await;

            PATIENT.call_each(service, 0..4_000, Request::Deposit, 500).await.check()?;
            PATIENT.call_each(service, 0..4_000, Request::Deposit, 4_000).await.check()?;
            service.await_none(KeyedCounts::servers).await;
            no_write_is_lost(service)
        });
    }
}

#[test]
#[ignore = "long tier"]
fn hung_final_writes_are_aborted_and_block_neither_a_drain_nor_a_shutdown() {
    // The grace period, and the limits of the drain and the shutdown.
    let limits = [(Some(3 * SECOND), MINUTE, 4 * SECOND), (None, 2 * MINUTE, 18 * SECOND)];
    for (percent, (grace, drain, shutdown)) in
        [2, 33, 100].into_iter().flat_map(|it| limits.map(|all| (it, all)))
    {
        let mut shape = Shape::new(3_000, DATABASE);
        shape.options = grace.into_iter().fold(shape.options, |it, grace| it.grace(grace));
        run(&shape, async |service| {
            deposit(service).await?;

            service.state().outage = Some(Outage { percent, stall: 1_000 * MINUTE });
            let began = Instant::now();
            service.drain(2).await;
            ensure(began.elapsed() < drain, format!("the drain took {:?}", began.elapsed()))?;
            let lost = service.state().lost_writes as u64;
            // The drained host has about 1,000 keys, so each percent is about ten writes.
            ensure(lost <= 11 * percent + 10, format!("{lost} writes were lost"))?;

            let began = Instant::now();
            service.simulation.stop(name(1).id()).await;
            ensure(began.elapsed() < shutdown, format!("the shutdown took {:?}", began.elapsed()))
        });
    }
}
