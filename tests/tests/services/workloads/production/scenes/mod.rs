//! One scenario for each rule of admission control, and for each kind of work that it must not
//! shed.

mod harm;
mod overload;
mod stops;

use std::cell::Cell;
use std::ops::Range;
use std::time::Duration;

use partisan_proto::processes::keyed::{KeyedCounts, KeyedOptions};
use partisan_sim::services::Sweep;
use partisan_sim::tier;
use tokio::join;
use tokio::time::Instant;

use super::load::Callers;
use super::service::{Outage, Request, Service, Shape};
use super::store::{LatencyDistribution, Store, hash};
use crate::ledger;
use crate::support::{MINUTE, SECOND, ms, name, pass};

const CALLERS: Callers = Callers::DEFAULT;
const PATIENT: Callers = Callers { timeout: MINUTE, ..CALLERS };
/// A database that serves 500 queries per second.
const DATABASE: Store = Store::pooled(10, ms(20));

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

/// The options of a program that sets nothing. Those of [`Shape::new`] turn the automatic limit on.
fn default_options() -> KeyedOptions {
    KeyedOptions::new("accounts").unwrap()
}

fn ensure(holds: bool, violation: String) -> Outcome {
    holds.then_some(()).ok_or(violation)
}

/// Starts all accounts, and gives each something to save.
async fn deposit(service: &Service) -> Outcome {
    let concurrency = (service.shape.capacity() / 5).min(500);
    PATIENT.call_each(service, 0..service.shape.keys, Request::Deposit, concurrency).await.check()
}

fn no_write_is_lost(service: &Service) -> Outcome {
    let lost = service.state().lost_writes;
    ensure(lost == 0, format!("{lost} final writes were lost"))
}

/// A service whose database serves 100 queries per second.
fn slow_database() -> Shape {
    Shape::new(2_000, Store::pooled(2, ms(20)))
}

#[test]
#[ignore = "long tier"]
fn timers_survive_a_rolling_restart_unless_they_are_dropped() {
    for is_requested in [true, false] {
        let mut shape = Shape::new(tier::pick(12, 900), Store::pooled(1, ms(20)));
        if !is_requested {
            shape.options = shape.options.drop_timers();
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
            ensure(
                dropped == if is_requested { 0 } else { shape.keys },
                format!("{dropped} dropped"),
            )
        });
    }
}

#[test]
fn a_slow_background_timer_keeps_no_server_alive() {
    let mut shape = Shape::new(1, DATABASE);
    shape.options = shape.options.idle(7 * SECOND);

    run(&shape, async |service| {
        deposit(service).await?;
        CALLERS.call(service, 0, &Request::Refresh).await?;
        pass(14 * SECOND).await;

        ensure(service.total(KeyedCounts::servers) == 0, "the server still runs".into())?;
        no_write_is_lost(service)
    });
}
