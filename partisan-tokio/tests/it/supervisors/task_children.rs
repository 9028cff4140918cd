//! Async tasks as the children of supervisors.

use std::sync::Arc;
use std::time::Duration;

use partisan_tokio::behaviour::supervisor::{ChildError, Strategy};
use partisan_tokio::behaviour::{ServerStartError, Supervisor, task_child};
use partisan_tokio::process::{Process, Signal};
use partisan_tokio::{ExitReason, Node};
use tokio::sync::mpsc;

use crate::support::{DEADLINE, named, pair, signal, simulated_pair, soon, start_simulated};

/// Checks a task that is supervised on `a` and controlled from `b`. Any message makes it fail.
async fn check_restart((a, b): (Node, Node)) {
    let (started, mut starts) = mpsc::unbounded_channel();
    let worker = task_child("worker", move |mut process: Process, job: String| {
        started.send((process.id(), job)).unwrap();
        async move { process.recv().await.map_or(Ok(()), |_| Err("the job has failed")) }
    });
    let local = a.start_supervisor(Supervisor::new(Strategy::SimpleOneForOne).child(worker)).await;
    let supervisor =
        b.server::<Supervisor>(local.unwrap().reference().clone()).with_timeout(DEADLINE);

    let first = supervisor.start_child("", "build").await.unwrap();
    assert_eq!(soon(starts.recv()).await, Some((first, "build".to_owned())));
    b.cast(first, &()).await;
    let (second, job) = soon(starts.recv()).await.unwrap();
    assert!(second != first && job == "build");

    let error = supervisor.start_child("", &()).await.unwrap_err();
    assert!(matches!(error, ServerStartError::Child(ChildError::Failed(_))), "{error:?}");
    assert!(error.to_string().contains("String"), "{error}");

    let mut monitor = b.monitor(second).await.unwrap();
    supervisor.stop(ExitReason::Normal, DEADLINE).await.unwrap();
    assert_eq!(soon(monitor.down()).await.reason, ExitReason::Shutdown);
}

#[tokio::test(start_paused = true)]
async fn a_task_restarts_with_its_arguments_and_stops_with_its_supervisor() {
    check_restart(simulated_pair().await).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_task_is_started_over_tcp() {
    check_restart(pair().await).await;
}

#[tokio::test(start_paused = true)]
async fn tasks_that_trap_exits_stop_in_reverse_order() {
    let node = start_simulated("a@127.0.0.1").await;
    let (stopped, mut stops) = mpsc::unbounded_channel();
    let mut supervisor = Supervisor::new(Strategy::OneForOne);
    for id in ["first", "second"] {
        let stopped = stopped.clone();
        let child = task_child(id, move |mut process: Process, (): ()| {
            let stopped = stopped.clone();
            async move {
                let Signal::Exit { reason, .. } = signal(&mut process).await else { panic!() };
                stopped.send(id).unwrap();
                reason
            }
        });
        supervisor = supervisor.child(child.name(named(id)).trap_exit());
    }

    node.start_supervisor(supervisor).await.unwrap();
    assert!(node.whereis("second").is_some());
    node.shutdown().await;
    assert_eq!([stops.try_recv(), stops.try_recv()], [Ok("second"), Ok("first")]);
}

/// The race needs a second thread, so this test cannot run in virtual time.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_supervisor_waits_until_a_canceled_task_is_dropped() {
    let (node, _peer) = pair().await;
    let (started, mut starts) = mpsc::unbounded_channel();
    let child = task_child("busy", move |process: Process, (): ()| {
        let started = started.clone();
        async move {
            let resource = Arc::new(());
            let (unblock, blocked) = std::sync::mpsc::channel::<()>();
            started.send((process.id(), Arc::downgrade(&resource), unblock)).unwrap();
            _ = tokio::task::block_in_place(move || {
                blocked.recv_timeout(Duration::from_millis(200))
            });
            std::future::pending::<()>().await;
        }
    });
    let supervisor = Supervisor::new(Strategy::OneForOne).child(child);
    let supervisor = node.start_supervisor(supervisor).await.unwrap();

    let (process, first, _unblock) = soon(starts.recv()).await.unwrap();
    node.exit(process, ExitReason::Kill).await.unwrap();
    let (_, second, _unblock) = soon(starts.recv()).await.unwrap();
    assert_eq!(first.strong_count(), 0);

    supervisor.stop(ExitReason::Normal, DEADLINE).await.unwrap();
    assert_eq!(second.strong_count(), 0);
}

#[tokio::test(start_paused = true)]
async fn arguments_keep_their_value_or_fail_the_start() {
    let node = start_simulated("a@127.0.0.1").await;
    let (started, mut starts) = mpsc::unbounded_channel();
    let child = task_child("job", move |_: Process, number: u32| {
        started.send(number).unwrap();
        std::future::pending::<()>()
    });
    let supervisor = Supervisor::new(Strategy::SimpleOneForOne).child(child);
    let supervisor = node.start_supervisor(supervisor).await.unwrap();

    supervisor.start_child("", &-1).await.unwrap_err();
    supervisor.start_child("", &true).await.unwrap_err();
    supervisor.start_child("", &21_i32).await.unwrap();
    assert_eq!(soon(starts.recv()).await, Some(21));
}
