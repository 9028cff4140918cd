//! How the simulator generates and measures a load spike (`Rush`).

use std::sync::Arc;
use std::time::Duration;

use partisan_sim::services::{Rush, ServiceFault, Simulation, Sweep};
use tokio::sync::Mutex;
use tokio::time::timeout;

use crate::support::{Outcome, SECOND, cluster, pass};

/// A service that handles ten requests per second in FIFO order.
fn queue(does_abandoned_work: bool) -> Rush {
    let turn = Arc::new(Mutex::new(()));
    Rush::new("the queue", 10, move || {
        let turn = turn.clone();
        let work = async move {
            let _turn = turn.lock().await;
            pass(SECOND / 10).await;
        };
        async move {
            match does_abandoned_work {
                true => timeout(SECOND, tokio::spawn(work)).await.map(drop),
                false => timeout(SECOND, work).await,
            }
        }
    })
}

#[test]
fn a_report_distinguishes_a_service_that_stays_overloaded_from_one_that_recovers() {
    Sweep::new(0..1).run(async |simulation: Simulation| {
        let calm = simulation.rush(&queue(true), 1, 5 * SECOND).await;
        assert_eq!((calm.requests, calm.answered, calm.frames), (50, 50, 0), "{calm}");
        assert_eq!((calm.longest_wait, calm.recovery), (SECOND / 10, Some(Duration::ZERO)));

        let wasteful = simulation.rush(&queue(true), 3, 5 * SECOND).await;
        assert!(wasteful.requests > 300, "callers retry: {wasteful}");
        assert!(wasteful.useful < 0.3 && wasteful.recovery > Some(30 * SECOND), "{wasteful}");

        let hopeless = simulation.rush(&queue(true), 10, 10 * SECOND).await;
        assert_eq!(hopeless.recovery, None, "{hopeless}");

        let careful = simulation.rush(&queue(false), 3, 5 * SECOND).await;
        assert!(careful.recovery.is_some_and(|span| span <= SECOND), "{careful}");
        Ok::<_, &str>(())
    });
}

#[test]
fn the_frames_of_a_load_spike_are_counted() {
    Sweep::new(0..1).run(async |simulation: Simulation| {
        let cluster = cluster(&simulation, 2).await?;
        let node = cluster.node(0).clone();
        let to = cluster.node(1).id();
        cluster.node(1).register_function("echo", async |()| Ok::<_, ()>(()))?;
        let rush = Rush::new("echo", 100, move || {
            let node = node.clone();
            async move { node.rpc::<_, ()>(to, "echo", &(), SECOND).await }
        });

        let report = simulation.rush(&rush, 2, SECOND).await;
        assert!((395..450).contains(&report.frames), "a request and an answer each: {report}");
        Outcome::Ok(())
    });
}

#[test]
fn a_failure_is_shrunk_to_the_load_spike_that_causes_it() {
    let stays_fast = async |simulation: Simulation| {
        let _cluster = cluster(&simulation, 1).await.map_err(|_| "no cluster")?;
        let rush = queue(true);
        simulation.add_rush(rush.clone());
        let classes = [ServiceFault::ClockJump, ServiceFault::Rush];
        simulation.trouble_with(5 * SECOND, &[], &classes).await;
        let after = simulation.rush(&rush, 1, SECOND).await;
        if after.answered > 0 { Ok(()) } else { Err("the queue is still full") }
    };

    let found = Sweep::new(0..100).first_failure(stays_fast).unwrap();
    assert_eq!((&found.explanation[..], found.faults.len()), ("the queue is still full", 1));
    assert!(found.faults[0].contains("callers of the queue ask"), "{found}");
}
