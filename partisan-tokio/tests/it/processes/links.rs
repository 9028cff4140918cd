//! Links and exit signals.

use super::*;

#[tokio::test]
async fn linked_processes_exit_together_unless_they_trap_exits() {
    let (a, b) = pair().await;
    let mut parent = trapping(&b).await;
    let child = parent.spawn_link(exit_on_message).await.unwrap();
    parent.send(child, "by itself").await.unwrap();
    assert_eq!(exit_of(&mut parent).await, (child, exit_reason("by itself")));

    // Links also work over the network, in both directions.
    let far = a.spawn(exit_on_message).await.unwrap();
    parent.link(far).await;
    parent.exit(far, exit_reason("told to")).await;
    assert_eq!(exit_of(&mut parent).await, (far, exit_reason("told to")));

    let far = a.spawn(exit_on_message).await.unwrap();
    let mut seen = b.monitor(far).await.unwrap();
    eventually_watched(&a, far).await;
    let near = b
        .spawn(move |mut process: Process| async move {
            process.link(far).await;
            process.receive().await;
            exit_reason("near")
        })
        .await
        .unwrap();
    parent.send(near, "end").await.unwrap();
    assert_eq!(soon(seen.down()).await.reason, exit_reason("near"));

    // A normal exit does not terminate linked processes.
    let quiet = b.spawn_with(SpawnOptions::default().linked_to(&parent), |_| async {}).await;
    assert_eq!(exit_of(&mut parent).await, (quiet.unwrap(), ExitReason::Normal));

    // That also holds for one that does not trap exits: it ends later, for its own reason.
    let survivor = parent.spawn_link(exit_on_message).await.unwrap();
    let quiet = parent.spawn_link(move |process: Process| async move {
        process.link(survivor).await;
    });
    let quiet = quiet.await.unwrap();
    assert_eq!(exit_of(&mut parent).await, (quiet, ExitReason::Normal));
    parent.send(survivor, "survived").await.unwrap();
    assert_eq!(exit_of(&mut parent).await, (survivor, exit_reason("survived")));
}

#[tokio::test]
async fn a_process_that_unlinks_or_traps_exits_keeps_running() {
    let node = start("a@127.0.0.1").await;
    let (sender, mut received) = mpsc::unbounded_channel();
    let process = node
        .spawn(move |mut process: Process| async move {
            process.receive().await;
            let child = process.spawn_link(exit_on_message).await.unwrap();
            process.unlink(child).await;
            process.send(child, "end").await.unwrap();
            let mut seen = process.node().monitor(child).await.unwrap();
            seen.down().await;

            process.trap_exit(true).await;
            let child = process.spawn_link(exit_on_message).await.unwrap();
            process.send(child, "end").await.unwrap();
            sender.send(signal(&mut process).await).unwrap();

            process.trap_exit(false).await;
            process.spawn_link(|_| async { exit_reason("the last") }).await.unwrap();
            process.receive().await;
        })
        .await
        .unwrap();

    let mut seen = node.monitor(process).await.unwrap();
    eventually_watched(&node, process).await;
    node.cast(process, "go").await;
    let Some(Signal::Exit { reason, .. }) = soon(received.recv()).await else { panic!() };
    assert_eq!(reason, exit_reason("end"));
    assert_eq!(soon(seen.down()).await.reason, exit_reason("the last"));
}

#[tokio::test]
async fn exit_signals_follow_the_rules_of_erlang() {
    let node = start("a@127.0.0.1").await;
    let mut other = trapping(&node).await;
    let from = me(&node).await;

    from.exit(other.id(), ExitReason::Normal).await;
    assert_eq!(exit_of(&mut other).await, (from.id(), ExitReason::Normal));
    from.exit(other.id(), exit_reason("x")).await;
    assert_eq!(exit_of(&mut other).await, (from.id(), exit_reason("x")));

    // A normal exit signal does not terminate another process. `Kill` cannot be trapped.
    let plain = node.spawn(exit_on_message).await.unwrap();
    let mut seen = node.monitor(plain).await.unwrap();
    from.exit(plain, ExitReason::Normal).await;
    settled(&from).await;
    assert!(node.is_alive(plain).await.unwrap());
    node.exit(plain, exit_reason("x")).await.unwrap();
    assert_eq!(soon(seen.down()).await.reason, exit_reason("x"));

    let mut seen = node.monitor(other.id()).await.unwrap();
    from.exit(other.id(), ExitReason::Kill).await;
    assert_eq!(soon(seen.down()).await.reason, ExitReason::Killed);
    assert!(soon(other.receive()).await.is_none(), "it has been ended");

    // The node's own process cannot be killed, because `Node` handles make their calls through it.
    let itself = ProcessId { serial: Serial::NODE, ..plain };
    from.exit(itself, ExitReason::Kill).await;
    assert!(!node.processes().contains(&itself));

    // Operations of a process that has exited have no effect.
    other.exit(from.id(), exit_reason("never")).await;
    assert_eq!(other.monitor(from.id()).await, 1);
    settled(&from).await;
    assert!(node.is_alive(from.id()).await.unwrap());
}

#[tokio::test]
async fn an_attached_process_exits_as_panicked_and_a_subscriber_of_its_task_does_not() {
    let (a, b) = pair().await;
    let attached = a.attach(SpawnOptions::default()).await.unwrap();
    let subscriber = a.topic::<u8>("news").await.unwrap().subscribe().await.unwrap();
    let worker = b.spawn(exit_on_message).await.unwrap();
    attached.link(worker).await;
    let mut monitors = Vec::new();
    for (node, process) in [(&a, attached.id()), (&b, worker), (&a, subscriber.id())] {
        monitors.push(node.monitor(process).await.unwrap());
    }

    let task = tokio::spawn(async move {
        let _owned = (attached, subscriber);
        panic!("a bug");
    });
    assert!(task.await.unwrap_err().is_panic());

    let mut reasons = Vec::new();
    for mut monitor in monitors {
        reasons.push(soon(monitor.down()).await.reason);
    }
    use ExitReason::{Normal, Panicked};
    assert!(matches!(reasons[..], [Panicked(_), Panicked(_), Normal]), "{reasons:?}");
}
