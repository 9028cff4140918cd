//! One scene for each rule of admission control, and for each kind of work that it must leave alone.

use std::time::Duration;

use partisan_proto::processes::keyed::KeyedCounts;
use partisan_sim::services::Sweep;
use partisan_sim::tier;
use tokio::join;
use tokio::time::Instant;

use super::load::Callers;
use super::service::{Request, Service, Shape, scatter};
use crate::ledger;
use crate::support::{MINUTE, SECOND, ms, name, pass};

const CALLERS: Callers = Callers::DEFAULT;
const PATIENT: Callers = Callers { timeout: MINUTE, ..CALLERS };
/// So many connections that no query waits for another.
const UNLIMITED: u64 = 1_000_000;

type Outcome = Result<(), String>;

fn run(shape: &Shape, scene: impl AsyncFn(&Service) -> Outcome + Sync) {
    ledger::sweep(Sweep::new(0..1), async |simulation, ledger| {
        let service = Service::start(&simulation, shape.clone()).await;
        let outcome = scene(&service).await;
        ledger.check_ok("the scene", outcome.map_err(|error| format!("{error}; {shape:?}")));
        service.close();
        Ok(())
    });
}

fn demand(holds: bool, violation: String) -> Outcome {
    holds.then_some(()).ok_or(violation)
}

/// Starts all accounts, and gives each something to save.
async fn deposit(service: &Service) -> Outcome {
    let concurrency = (service.shape.capacity() / 5).min(500);
    PATIENT.call_each(service, 0..service.shape.keys, Request::Deposit, concurrency).await.check()
}

fn no_write_is_lost(service: &Service) -> Outcome {
    let lost = service.state().lost_writes;
    demand(lost == 0, format!("{lost} final writes were lost"))
}

/// A database for 100 queries a second.
fn slow_database() -> Shape {
    Shape { connections: 2, ..Shape::with_keys(2_000) }
}

#[test]
#[ignore = "long tier"]
fn a_fast_database_is_not_slowed() {
    for (query, within) in [(ms(1), ms(1_500)), (ms(20), SECOND), (ms(250), 4 * SECOND)] {
        run(&Shape { connections: UNLIMITED, query, ..Shape::with_keys(3_000) }, async |service| {
            deposit(service).await?;
            let began = Instant::now();
            service.drain(2).await;
            demand(began.elapsed() < within, format!("the drain took {:?}", began.elapsed()))?;
            no_write_is_lost(service)
        });
    }
}

#[test]
#[ignore = "long tier"]
fn slow_loads_and_final_writes_that_share_nothing_run_together() {
    for (query, jitter) in [(2 * SECOND, Duration::ZERO), (SECOND, ms(950))] {
        let shape = Shape { connections: UNLIMITED, query, jitter, ..Shape::with_keys(2_000) };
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
        demand(killed == state.lost_writes, format!("{killed} of {}", state.lost_writes))?;
        // The grace has room for 150.
        demand(state.balances.len() >= 120, format!("{} were saved", state.balances.len()))
    });
}

#[test]
#[ignore = "long tier"]
fn a_shutdown_that_is_too_short_fails_no_nested_call_of_another_host() {
    run(&slow_database(), async |service| {
        deposit(service).await?;
        let chain = |random| (random % 1_000, Request::Forward(1_000 + scatter(random) % 1_000));
        let ((), calls) = join!(service.simulation.stop(name(1).id()), async {
            pass(ms(2_500)).await;
            CALLERS.offer(service, 60, chain, pass(SECOND / 2)).await
        });
        demand(service.counts(1).killed() > 0, "the grace was long enough".into())?;
        calls.check()
    });
}

#[test]
#[ignore = "long tier"]
fn a_cold_start_begins_only_the_starts_that_a_caller_waits_for() {
    run(&Shape { connections: 5, query: ms(100), ..Shape::with_keys(0) }, async |service| {
        let new_key = |random| (random, Request::Deposit);
        let calls = CALLERS.offer(service, 150, new_key, pass(30 * SECOND)).await;
        let goodput = calls.goodput(0..30);
        demand(goodput >= 40.0, format!("{goodput} of 50 a second"))?;
        pass(10 * SECOND).await;
        let starts = service.state().starts;
        demand(starts <= 37 * 50, format!("{starts} starts"))
    });
}

#[test]
#[ignore = "long tier"]
fn chains_of_keys_survive_a_load_spike_and_recover() {
    for forward in [Request::Forward, Request::ForwardByTask] {
        run(&slow_database(), async |service| {
            deposit(service).await?;
            let chain = |random| (random % 1_000, forward(1_000 + scatter(random) % 1_000));
            let callers = Callers { retries: 2, ..CALLERS };
            let spike = callers.offer(service, 300, chain, pass(20 * SECOND));
            let (spike, afterwards) = join!(spike, async {
                pass(20 * SECOND).await;
                callers.offer(service, 50, chain, pass(15 * SECOND)).await
            });
            let goodput = spike.goodput(0..20);
            demand(goodput >= 50.0, format!("{:?}: {goodput} of 100 a second", forward(0)))?;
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
    run(&slow_database(), async |service| {
        deposit(service).await?;
        let query = |random| (random % 1_800, Request::Query);
        let cheap = |random| (1_800 + random % 200, Request::Wait(ms(2)));
        let callers = Callers { cancel_after: SECOND, ..CALLERS };
        let (queries, cheap) = join!(
            callers.offer(service, 300, query, pass(20 * SECOND)),
            callers.offer(service, 400, cheap, pass(20 * SECOND)),
        );
        let goodput = queries.goodput(0..20);
        demand(goodput >= 80.0, format!("{goodput} of 100 a second"))?;
        cheap.check()
    });
}

#[test]
#[ignore = "long tier"]
fn long_polls_and_hung_keys_are_no_overload() {
    run(&Shape::with_keys(3_000), async |service| {
        deposit(service).await?;
        let poll = |random| (1_000 + random % 2_000, Request::Wait(ms(scatter(random) % 4_000)));
        let query = |random| (200 + random % 800, Request::Query);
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
fn a_burst_that_the_database_finishes_in_time_is_not_shed() {
    run(&Shape::with_keys(3_000), async |service| {
        deposit(service).await?;
        let query = |random| (random % 3_000, Request::Query);
        CALLERS.offer(service, 1_200, query, pass(2 * SECOND)).await.check()?;
        CALLERS.call_each(service, 0..2_000, Request::Query, 2_000).await.check()
    });
}

#[test]
#[ignore = "long tier"]
fn a_service_recovers_from_a_stall_of_its_database() {
    run(&slow_database(), async |service| {
        deposit(service).await?;
        let stall = async {
            pass(2 * SECOND).await;
            let connections = service.pool.acquire_many(2).await;
            pass(10 * SECOND).await;
            drop(connections);
            pass(30 * SECOND).await;
        };
        let callers = Callers { retries: 1, ..CALLERS };
        let calls = callers.offer(service, 70, |it| (it % 2_000, Request::Query), stall).await;
        // The handlers that began during the stall keep the database busy for another 10 s.
        calls.after(27 * SECOND).check()
    });
}

#[test]
#[ignore = "long tier"]
fn nested_calls_do_not_freeze_a_shard_that_moves() {
    run(&Shape { connections: UNLIMITED, ..Shape::with_keys(1_000) }, async |service| {
        deposit(service).await?;
        let chain = |random| (random % 500, Request::Forward(500 + scatter(random) % 2_000));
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
fn timers_survive_a_rolling_restart_only_on_request() {
    for is_requested in [true, false] {
        let mut shape = Shape { connections: 1, ..Shape::with_keys(tier::pick(12, 900)) };
        if is_requested {
            shape.options = shape.options.restart_for_timers();
        }
        run(&shape, async |service| {
            let reminder = Request::Remind(80 * SECOND);
            CALLERS.call_each(service, 0..shape.keys, reminder, 10).await.check()?;
            for host in 0..3 {
                service.simulation.restart_in_order(name(host).id()).await;
                pass(12 * SECOND).await;
            }
            pass(50 * SECOND).await;
            let dropped = service.state().reminders.len() as u64;
            demand(
                dropped == if is_requested { 0 } else { shape.keys },
                format!("{dropped} dropped"),
            )
        });
    }
}

#[test]
fn a_slow_background_timer_keeps_no_server_alive() {
    let mut shape = Shape::with_keys(1);
    shape.options = shape.options.idle(7 * SECOND);
    run(&shape, async |service| {
        deposit(service).await?;
        CALLERS.call(service, 0, &Request::Refresh).await?;
        pass(14 * SECOND).await;
        demand(service.total(KeyedCounts::servers) == 0, "the server still runs".into())?;
        no_write_is_lost(service)
    });
}
