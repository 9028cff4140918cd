//! Sweeps of async tests.

use std::collections::HashSet;
use std::sync::atomic::{AtomicU8, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use partisan_sim::services::{FailureKind, ServiceFault, Simulation, Sweep};
use partisan_tokio::calls::RequestError;
use partisan_tokio::process::SpawnOptions;
use partisan_tokio::{CallOptions, Node, SendOptions, WhenFull};

use crate::support::{MINUTE, Outcome, cluster, pass};

/// Increments the counter non-atomically, so two concurrent callers can lose an update.
async fn add_one(node: &Node, keeper: &Node) -> Result<(), RequestError> {
    let count: u32 = node.rpc(keeper.id(), "read", &(), CallOptions::default()).await?;
    node.rpc(keeper.id(), "write", &(count + 1), CallOptions::default()).await
}

/// Two nodes increment one counter 9 ms apart, which loses an update with some seeds.
async fn no_update_is_lost(simulation: Simulation) -> Outcome {
    let cluster = cluster(&simulation, 3).await?;
    let keeper = cluster.node(0);
    let count = Arc::new(Mutex::new(0_u32));
    let read = count.clone();
    let written = count.clone();
    keeper.register_function("read", move |()| {
        let count = *read.lock().unwrap();
        async move { Ok::<_, ()>(count) }
    })?;
    keeper.register_function("write", move |count: u32| {
        *written.lock().unwrap() = count;
        async { Ok::<_, ()>(()) }
    })?;

    let later = async {
        pass(Duration::from_millis(9)).await;
        add_one(cluster.node(2), keeper).await
    };
    tokio::try_join!(add_one(cluster.node(1), keeper), later)?;
    let count = *count.lock().unwrap();
    if count == 2 { Ok(()) } else { Err(format!("two additions, but the count is {count}").into()) }
}

#[test]
#[ignore = "long tier"]
fn a_race_is_found_and_its_seed_reproduces_it() {
    let found = Sweep::new(0..100).first_failure(no_update_is_lost).unwrap();
    assert_eq!(found.kind, FailureKind::Error);
    assert_eq!(found.explanation, "two additions, but the count is 1");
    let write = "n2@127.0.0.1 -> n1@127.0.0.1  call write: [01]";
    assert!(found.conversation.contains(write), "{found}");
    assert!(found.picture.inline().contains("call write: [01]"), "{found}");

    let again = Sweep::new(found.seed..found.seed + 1).first_failure(no_update_is_lost).unwrap();
    assert_eq!((again.at, again.to_string()), (found.at, found.to_string()));
    assert!(Sweep::new(0..found.seed).first_failure(no_update_is_lost).is_none());
}

#[test]
fn a_panic_and_a_missed_deadline_are_failures() {
    let panics = async |simulation: Simulation| {
        pass(MINUTE).await;
        tokio::spawn(async { panic!("a task") }).await.unwrap_err();
        assert!(simulation.seed() < 3, "a large seed");
        Ok::<_, String>(())
    };

    let found = Sweep::new(0..8).allow_panics().first_failure(panics).unwrap();
    assert_eq!((found.seed, found.kind, found.at), (3, FailureKind::Panic, MINUTE));
    assert!(found.explanation.contains("a large seed"), "{found}");
    assert!(found.explanation.contains("a task"), "{found}");

    let late = async |_| {
        pass(2 * MINUTE).await;
        Ok::<_, String>(())
    };
    let found = Sweep::new(0..8).deadline(MINUTE).first_failure(late).unwrap();
    assert_eq!((found.seed, found.kind, found.at), (0, FailureKind::Deadline, MINUTE));
}

#[test]
fn nondeterminism_is_reported_with_the_time_at_which_the_runs_diverge() {
    let differs = async |simulation: Simulation| {
        let cluster = cluster(&simulation, 2).await?;
        pass(MINUTE).await;
        // The iteration order of a hash set differs in each run.
        let numbers: HashSet<u64> = (0..100).collect();
        let here = cluster.node(0);
        let there = cluster.node(1).name();
        for number in numbers {
            here.send(&there, &number, &SendOptions::default()).await?;
        }
        pass(MINUTE).await;
        Outcome::Ok(())
    };

    let found = Sweep::new(0..1).first_failure(differs).unwrap();
    assert_eq!(found.kind, FailureKind::Difference);
    assert!(found.at > MINUTE && found.at < MINUTE + Duration::from_secs(2), "{found}");
    let shown =
        found.explanation.lines().filter(|line| line.contains("n2@127.0.0.1  send to inbox: ["));
    assert_eq!(shown.count(), 2, "{found}");
}

#[test]
fn nondeterminism_does_not_hide_a_failure_of_the_same_or_a_later_seed() {
    let differs = async |simulation: Simulation| {
        let cluster = cluster(&simulation, 2).await?;
        let numbers: Vec<u64> = (0..100).collect::<HashSet<_>>().into_iter().collect();
        cluster.node(0).send(cluster.node(1).id(), &numbers, &SendOptions::default()).await?;
        pass(Duration::from_secs(1)).await;
        if simulation.seed() == 2 { Err("wrong".into()) } else { Outcome::Ok(()) }
    };

    let found = Sweep::new(0..4).first_failure(differs).unwrap();
    assert_eq!((found.seed, found.kind), (2, FailureKind::Error));
    assert!(found.explanation.starts_with("wrong\nThe failure may not repeat"), "{found}");
    assert!(found.explanation.contains("one run sends"), "{found}");
    assert!(Sweep::new(0..2).once().first_failure(differs).is_none());
}

/// Kills a node while many tasks wait on it for messages or replies. Each task then sends a
/// message, which exposes the order in which they wake.
async fn kill_node_with_waiters(simulation: Simulation, calls: bool) -> Outcome {
    let cluster = cluster(&simulation, 3).await?;
    let never = |()| std::future::pending::<Result<(), ()>>();
    cluster.node(1).register_function("never", never)?;
    for number in 0..20_u8 {
        let ending = cluster.node(0).clone();
        let other = cluster.node(1).clone();
        let mut mailbox = ending.register(&format!("m{number}"))?;
        let to = cluster.node(2).name();
        tokio::spawn(async move {
            if calls {
                let options = CallOptions::default();
                let _: Result<(), _> = ending.rpc(other.id(), "never", &(), options).await;
            } else {
                while mailbox.recv().await.is_some() {}
            }
            other.send(&to, &number, &SendOptions::default()).await
        });
    }

    pass(Duration::from_secs(1)).await;
    cluster.kill(0).await;
    pass(Duration::from_secs(1)).await;
    Ok(())
}

#[test]
fn killing_a_node_wakes_its_tasks_in_a_deterministic_order() {
    Sweep::new(0..3).run(|simulation| kill_node_with_waiters(simulation, false));
    Sweep::new(0..3).run(|simulation| kill_node_with_waiters(simulation, true));
}

#[test]
#[should_panic(expected = " PARTISAN_SIM_SEED=2 cargo test simulator::sweeps::a_failed_sweep")]
fn a_failed_sweep_says_how_to_repeat_the_run() {
    let fails = async |simulation: Simulation| match simulation.seed() {
        2.. => Err("wrong"),
        _ => Ok(()),
    };
    Sweep::new(0..8).run(fails);
}

/// A backlog fills whole read buffers, whose sizes must not depend on their addresses.
#[test]
fn a_run_with_a_large_backlog_is_deterministic() {
    const MESSAGES: usize = 1_000;
    Sweep::new(0..1).run(async |simulation: Simulation| -> Outcome {
        let cluster = cluster(&simulation, 2).await?;
        let mailbox = SpawnOptions::default().mailbox(2, 1 << 20);
        let topic = cluster.node(1).topic::<String>("bulk").await?;
        let mut subscriber = topic.subscribe_with(WhenFull::Wait, mailbox).await?;
        let topic = cluster.node(0).topic::<String>("bulk").await?;

        tokio::spawn(async move {
            for _ in 0..MESSAGES {
                topic.publish(&"x".repeat(10_000)).await.unwrap();
            }
        });
        pass(Duration::from_millis(1_500)).await;

        for _ in 0..MESSAGES {
            assert!(subscriber.recv().await.is_some());
        }
        Ok(())
    });
}

#[test]
fn the_report_of_a_difference_ends_at_that_difference() {
    let runs = AtomicU8::new(0);
    let differs = async |simulation: Simulation| {
        let cluster = cluster(&simulation, 2).await?;
        simulation.note("before");
        let run = runs.fetch_add(1, Ordering::Relaxed);
        cluster.node(0).send(cluster.node(1).id(), &run, &SendOptions::default()).await?;
        pass(MINUTE).await;
        simulation.note("after");
        simulation.trouble_with(MINUTE, &[], &[ServiceFault::Absence]).await;
        Outcome::Ok(())
    };

    let found = Sweep::new(0..1).first_failure(differs).unwrap();
    assert_eq!(found.kind, FailureKind::Difference);
    let report = found.to_string();
    assert!(report.contains("note: before") && !report.contains("note: after"), "{report}");
    assert!(found.faults.is_empty() && found.at < MINUTE, "{report}");
}
