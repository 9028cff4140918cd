//! Keyed servers through restarts, crashes and all faults.

mod channels;
mod directory;
mod draining;
mod lab;
mod limits;
mod rebalancing;
mod rooms;

use std::time::Duration;

use futures_util::future::join_all;
use partisan_sim::services::{ServiceFault, Simulation, Sweep};
use partisan_sim::tier;
use partisan_tokio::KeyedError;
use tokio::time::Instant;

use self::rooms::{LEASE, MACHINES, Plan, SINGLETON, Service};
use crate::support::{SECOND, name, pass, set_clock_back};

const CALM: Plan = Plan {
    has_disks: true,
    keys: 8,
    interval: Duration::from_millis(200),
    timeout: Duration::from_secs(5),
};

/// One seed in the quick tier.
fn sweep(long: u64) -> Sweep {
    Sweep::new(0..tier::pick(1, long)).once()
}

/// Checks safety, and that every call since `forget_outcomes` succeeded within a second.
fn check_answered(service: &Service) -> Result<(), String> {
    service.check()?;
    let record = service.lock();
    match (record.errors.first(), record.longest) {
        (Some(error), _) => Err(format!("a call failed: {error}")),
        (None, longest) if longest > SECOND => Err(format!("a call took {longest:?}")),
        _ if record.answers == 0 => Err("no call was answered".into()),
        _ => Ok(()),
    }
}

#[test]
#[ignore = "long tier"]
fn no_key_is_active_twice_and_fencing_tokens_increase_under_all_faults() {
    sweep(5).run(async |simulation: Simulation| {
        let service = Service::start(&simulation, CALM).await;
        simulation.trouble_with(30 * SECOND, &Simulation::FAULTS, ServiceFault::ALL).await;
        pass(20 * SECOND).await;
        service.forget_outcomes();
        pass(3 * SECOND).await;
        check_answered(&service)
    });
}

#[test]
#[ignore = "long tier"]
fn no_key_is_active_twice_and_fencing_tokens_increase_when_machines_are_suspended() {
    sweep(8).run(async |simulation: Simulation| {
        let service = Service::start(&simulation, CALM).await;
        for _ in 0..tier::pick(1, 3) {
            simulation.trouble_with(20 * SECOND, &[], &[ServiceFault::Suspend]).await;
        }
        pass(20 * SECOND).await;
        service.forget_outcomes();
        pass(3 * SECOND).await;
        check_answered(&service)
    });
}

/// Without disks, each restarted voter must recover its highest fencing token from the others.
#[test]
#[ignore = "long tier"]
fn a_rolling_restart_fails_no_request_and_delays_none_by_over_a_second() {
    sweep(2).run(async |simulation: Simulation| {
        let has_disks = !simulation.seed().is_multiple_of(2);
        let plan = Plan { has_disks, interval: Duration::from_millis(10), ..CALM };
        let service = Service::start(&simulation, plan).await;
        for number in 0..MACHINES {
            // Fencing tokens must increase even if the clocks go back.
            set_clock_back(&simulation, name(number).id(), 60 * SECOND);
        }

        simulation.restart_in_turn().await;
        pass(SECOND).await;
        check_answered(&service)
    });
}

/// The queued requests need 4 s in total, which is longer than a server may take to stop.
#[test]
#[ignore = "long tier"]
fn moving_a_shard_does_not_wait_for_queued_requests() {
    sweep(2).run(async |simulation: Simulation| {
        let service = Service::start(&simulation, Plan { keys: 1, ..CALM }).await;
        pass(SECOND).await;
        let (_, owner, _) = service.lock().newest["room 0"];
        let caller = (0..MACHINES).find(|number| name(*number).id() != owner).unwrap();
        let rooms = service.lock().handles[&caller].clone();

        let calls = join_all((0..1_600).map(|_| service.call(&rooms, "room 0", 20 * SECOND)));
        let stop = async {
            pass(SECOND / 10).await;
            let began = Instant::now();
            simulation.stop(owner).await;
            began
        };
        let (outcomes, began) = tokio::join!(calls, stop);
        outcomes.into_iter().collect::<Result<(), _>>().map_err(|error| error.to_string())?;

        let pause = service.lock().newest["room 0"].2.duration_since(began);
        assert!(pause < SECOND, "{pause:?}");
        service.check()
    });
}

#[test]
#[ignore = "long tier"]
fn keys_fail_over_within_a_lease_length_and_a_second_after_a_kill() {
    sweep(2).run(async |simulation: Simulation| {
        let service = Service::start(&simulation, CALM).await;
        pass(2 * SECOND + SECOND / 10 * (simulation.seed() % 8) as u32).await;
        let (_, victim, _) = service.lock().newest[SINGLETON];
        let survivor = (0..MACHINES).find(|number| name(*number).id() != victim).unwrap();
        let rooms = service.lock().handles[&survivor].clone();

        let killed = Instant::now();
        simulation.kill(victim);
        // Wait until the node detects the broken connection, because earlier requests may be lost.
        pass(SECOND / 10).await;

        let keys: Vec<_> = (0..CALM.keys).map(|number| format!("room {number}")).collect();
        let calls = keys.iter().map(|key| service.call(&rooms, key, LEASE + SECOND * 9 / 10));
        join_all(calls)
            .await
            .into_iter()
            .collect::<Result<(), _>>()
            .map_err(|it| it.to_string())?;

        pass((killed + LEASE + SECOND).duration_since(Instant::now())).await;
        assert_ne!(service.lock().newest[SINGLETON].1, victim, "the singleton runs again");
        service.check()
    });
}

#[test]
#[ignore = "long tier"]
fn power_loss_on_all_voters_fails_calls_with_no_majority_and_preserves_fencing_tokens() {
    sweep(1).run(async |simulation: Simulation| {
        let service = Service::start(&simulation, CALM).await;
        pass(2 * SECOND).await;

        for number in 0..3 {
            set_clock_back(&simulation, name(number).id(), 3600 * SECOND);
            simulation.crash(name(number).id());
        }
        pass(20 * SECOND).await;

        // Machine 4 is no voter, so it still runs.
        let rooms = service.lock().handles[&4].clone();
        assert_eq!(service.call(&rooms, "room 0", SECOND).await, Err(KeyedError::NoMajority));
        assert_eq!((rooms.counts().shards(), rooms.counts().servers()), (0, 0));

        (0..3).for_each(|number| simulation.restart(name(number).id()));
        pass(10 * SECOND).await;
        service.forget_outcomes();
        pass(2 * SECOND).await;
        check_answered(&service)
    });
}
