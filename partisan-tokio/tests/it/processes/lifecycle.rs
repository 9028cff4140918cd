//! Processes when their node stops, crashes, leaves or joins.

use super::*;

#[tokio::test]
async fn shutdown_terminates_processes_with_a_grace_period_for_those_that_trap_exits() {
    let (a, b) = pair().await;
    let (sender, mut received) = mpsc::unbounded_channel();
    let plain = a.spawn(exit_on_message).await.unwrap();
    let patient = a
        .spawn_with(SpawnOptions::default().trap_exit(), move |mut process: Process| async move {
            let (_, reason) = exit_of(&mut process).await;
            // The node still works at this time.
            let other = process.node().clone();
            sender.send((reason, other.members().len())).unwrap();
            exit_reason("cleaned up")
        })
        .await
        .unwrap();
    let mut watched = [b.monitor(plain).await.unwrap(), b.monitor(patient).await.unwrap()];
    eventually_watched(&a, patient).await;

    soon(a.shutdown()).await;

    assert_eq!(soon(received.recv()).await, Some((ExitReason::Shutdown, 2)));
    assert_eq!(soon(watched[0].down()).await.reason, ExitReason::Shutdown);
    assert_eq!(soon(watched[1].down()).await.reason, exit_reason("cleaned up"));
    assert_eq!(a.spawn(exit_on_message).await.unwrap_err(), NodeError::Stopped);
}

#[tokio::test(start_paused = true)]
async fn a_process_that_outlasts_the_grace_period_is_killed() {
    let hasty = DriverConfig { process_grace: Duration::from_millis(50), ..driver() };
    let (a, b) =
        simulated_pair_of(settings("a@127.0.0.1").driver(hasty), settings("b@127.0.0.1")).await;
    let stubborn = a
        .spawn_with(SpawnOptions::default().trap_exit(), |mut process: Process| async move {
            while process.receive().await.is_some() {}
        })
        .await
        .unwrap();
    let mut attached = a.attach(SpawnOptions::default().trap_exit()).await.unwrap();
    let mut seen = b.monitor(stubborn).await.unwrap();
    eventually_watched(&a, stubborn).await;
    let mut mine = a.monitor(ProcessId { node: b.id(), ..stubborn }).await.unwrap();

    soon(a.shutdown()).await;

    assert_eq!(soon(seen.down()).await.reason, ExitReason::Killed);
    assert!(matches!(exit_of(&mut attached).await, (_, ExitReason::Shutdown)));
    assert!(soon(attached.receive()).await.is_none());

    // Every operation on a stopped node returns.
    soon(mine.down()).await;
    soon(attached.monitor(stubborn)).await;
    soon(attached.unlink(stubborn)).await;
    assert_eq!(soon(attached.cancel_timer(1)).await, None);
    a.exit(stubborn, ExitReason::Kill).await.unwrap_err();
}

#[tokio::test]
async fn a_crash_of_the_node_drops_its_processes() {
    let node = start("a@127.0.0.1").await;
    let (alive, gone) = oneshot::channel::<()>();
    node.spawn(move |mut process: Process| async move {
        let _alive = alive;
        while process.receive().await.is_some() {}
    })
    .await
    .unwrap();

    soon(node.abort()).await;
    // The process has been dropped with its sender.
    soon(gone).await.unwrap_err();
}

#[tokio::test]
async fn a_node_without_handles_runs_until_its_processes_have_exited() {
    let (a, b) = pair().await;
    let process = a.spawn_with(SpawnOptions::default(), exit_on_message).await.unwrap();
    let id = a.id();

    drop(a);
    assert!(b.is_alive(process).await.unwrap());

    b.cast(process, "end").await;
    b.wait_until(DEADLINE, |view| !view.is_connected(id)).await.unwrap();
}

#[tokio::test]
async fn blocking_work_does_not_delay_other_processes() {
    let node = start("a@127.0.0.1").await;
    let (begin, begun) = std::sync::mpsc::channel::<()>();
    let worker = node
        .spawn(|mut process: Process| async move {
            process.receive().await;
            let done = tokio::task::spawn_blocking(move || begun.recv().is_ok()).await.unwrap();
            assert!(done && process.id().serial.0 > 0);
        })
        .await
        .unwrap();
    let mut seen = node.monitor(worker).await.unwrap();
    eventually_watched(&node, worker).await;

    node.cast(worker, "go").await;
    let other = node.spawn(exit_on_message).await.unwrap();
    node.cast(other, "end").await;
    // The process may have ended by now.
    soon(node.monitor(other).await.unwrap().down()).await;

    begin.send(()).unwrap();
    assert_eq!(soon(seen.down()).await.reason, ExitReason::Normal);
}

#[tokio::test]
async fn a_process_keeps_running_when_its_node_leaves_and_joins_again() {
    let (a, b) = pair().await;
    let mut process = me(&a).await;

    a.leave().await.unwrap();
    a.sync_join(contact(&b), DEADLINE).await.unwrap();
    fully_connected(&b, &a).await;

    b.send_to(process.id(), "still here", &SendOptions::default()).await.unwrap();
    assert_eq!(text(&mut process).await, "still here");
}

#[tokio::test]
async fn the_number_of_processes_is_limited() {
    let mut config = crate::support::config();
    config.processes.max_processes = 3;
    let node = Node::start(settings("a@127.0.0.1").config(config)).await.unwrap();
    let _one = me(&node).await;
    let two = me(&node).await;

    // The node's own process takes the third slot.
    let full = CommandError::TooManyProcesses { limit: 3 };
    assert_eq!(node.spawn(exit_on_message).await.unwrap_err(), NodeError::Command(full));

    drop(two);
    eventually(|| node.processes().len() == 1).await;
    node.spawn(exit_on_message).await.unwrap();
}
