//! Monitors of processes and of nodes.

use super::*;

#[tokio::test]
async fn a_process_exit_is_reported_once_with_its_reason() {
    let (a, b) = pair().await;
    let mut watcher = me(&b).await;
    let ended = a.spawn(exit_on_message).await.unwrap();
    let panicking = a
        .spawn(|mut process: Process| async move {
            process.receive().await;
            assert_eq!(process.id().serial, Serial(0), "no");
        })
        .await
        .unwrap();
    let failing = a
        .spawn(|mut process: Process| async move {
            process.receive().await;
            Err::<(), _>("an error")
        })
        .await
        .unwrap();
    let killed = a.spawn(exit_on_message).await.unwrap();

    // The process returns a reason or an error.
    for (process, expected) in [(ended, exit_reason("done")), (failing, exit_reason("an error"))] {
        let number = watcher.monitor(process).await;
        eventually_watched(&a, process).await;
        watcher.send(process, "done").await.unwrap();
        assert_eq!(down(&mut watcher).await, (number, expected));
    }

    // It panics.
    let number = watcher.monitor(panicking).await;
    eventually_watched(&a, panicking).await;
    watcher.send(panicking, "go").await.unwrap();
    let (found, reason) = down(&mut watcher).await;
    assert!(found == number && reason.to_string().contains("no"), "{reason}");
    assert!(matches!(reason, ExitReason::Panicked(_)));

    // It is killed.
    let number = watcher.monitor(killed).await;
    watcher.exit(killed, ExitReason::Kill).await;
    assert_eq!(down(&mut watcher).await, (number, ExitReason::Killed));

    // Its node is unknown.
    let stranger = ProcessId { node: crate::support::name("c@h").id(), ..killed };
    let number = watcher.monitor(stranger).await;
    assert_eq!(down(&mut watcher).await, (number, ExitReason::NoConnection));

    settled(&watcher).await;
    assert!(watcher.try_receive().is_none());
    // A panic terminates only the process, not the node.
    assert!(a.processes().is_empty());
}

#[tokio::test]
async fn a_down_signal_does_not_overtake_earlier_messages() {
    let (a, b) = pair().await;
    let bulk = b.channel("bulk").unwrap();
    for lane in [Lane::default(), Lane { channel: bulk, key: Some(3) }] {
        let mut watcher = me(&b).await;
        let options = match lane.key {
            None => SendOptions::default(),
            Some(key) => SendOptions::default().channel(bulk).key(key),
        };
        let to = watcher.id();
        let talker = a.spawn(move |mut process: Process| async move {
            process.receive().await;
            for number in 0..500_u64 {
                process.send_on(to, &number, &options).await.unwrap();
            }
        });
        let talker = talker.await.unwrap();
        watcher.monitor_on(talker, lane).await;
        eventually_watched(&a, talker).await;

        watcher.send(talker, "go").await.unwrap();
        for number in 0..500_u64 {
            let Some(Input::Message(message)) = soon(watcher.receive()).await else { panic!() };
            assert_eq!(message.decode::<u64>().unwrap(), number);
        }
        assert_eq!(down(&mut watcher).await.1, ExitReason::Normal);
    }
}

#[tokio::test]
async fn a_removed_monitor_sends_no_signal() {
    let (a, b) = pair().await;
    let mut watcher = me(&b).await;

    // The monitor is removed before, while and after the process exits.
    for round in 0..60 {
        let process = a.spawn(exit_on_message).await.unwrap();
        let number = watcher.monitor(process).await;
        watcher.send(process, "end").await.unwrap();
        if round % 3 == 1 {
            soon(async { while a.is_alive(process).await.unwrap() {} }).await;
        } else if round % 3 == 2 {
            let other = watcher.monitor(process).await;
            let is = |input: &Input| {
                matches!(input,
                Input::Signal(Signal::Down { number, .. }) if *number == other)
            };
            soon(watcher.receive_match(is)).await.unwrap();
        }

        let had_not_fired = watcher.demonitor(number);
        assert!(had_not_fired || round % 3 > 0);
        assert!(!watcher.demonitor(number), "the monitor has ended already");
    }

    // Any signal that was still in flight would arrive before this one.
    let last = watcher.monitor((a.id(), named("nobody"))).await;
    assert_eq!(down(&mut watcher).await.0, last);
    assert!(watcher.try_receive().is_none());
}

#[tokio::test]
async fn many_monitors_of_one_process_each_fire_once_and_keep_the_session() {
    const MANY: usize = 5_000;
    let (a, b) = pair().await;
    let mut watcher = me(&b).await;
    let process = a.spawn(exit_on_message).await.unwrap();
    let mut open: Vec<u64> = Vec::new();
    for _ in 0..MANY {
        open.push(watcher.monitor(process).await);
    }

    watcher.send(process, "end").await.unwrap();
    let mut told = Vec::new();
    for _ in 0..MANY {
        let (number, reason) = down(&mut watcher).await;
        assert_ne!(reason, ExitReason::NoConnection);
        told.push(number);
    }
    told.sort_unstable();
    assert_eq!(told, open);
    settled(&watcher).await;
    assert!(watcher.try_receive().is_none());

    // When the monitoring process exits, all its monitors are removed at once.
    let process = a.spawn(exit_on_message).await.unwrap();
    for _ in 0..MANY {
        watcher.monitor(process).await;
    }
    drop(watcher);
    let unwatched = async {
        while a.process_info(process).await.unwrap().unwrap().watched_by > 0
            || b.process_info(process).await.unwrap().unwrap().watched_by > 0
        {
            tokio::task::yield_now().await;
        }
    };
    soon(unwatched).await;
    assert_eq!((a.counters().stalled, b.counters().stalled), (0, 0));
}

#[tokio::test]
async fn killing_a_node_fires_monitors_and_links_before_node_down() {
    let (a, b) = pair().await;
    let mut watcher = trapping(&b).await;
    let process = a.spawn(exit_on_message).await.unwrap();
    let mut handle = b.monitor(process).await.unwrap();
    watcher.monitor_nodes(NodeFilter { tag: None, present: true }).await;
    let Signal::NodeUp { instance, .. } = signal(&mut watcher).await else { panic!() };
    assert_eq!(instance.node, a.id());
    let number = watcher.monitor(process).await;
    let node_number = watcher.monitor_node(a.id()).await;
    watcher.link(process).await;
    eventually_watched(&a, process).await;

    a.abort().await;

    let mut reasons = Vec::new();
    for _ in 0..4 {
        match signal(&mut watcher).await {
            Signal::Down { number: found, reason, .. } => {
                assert_eq!((found, reason), (number, ExitReason::NoConnection));
                reasons.push("down");
            }
            Signal::NodeLost { number: found, node, reason } => {
                assert_eq!((found, node), (node_number, a.id()));
                assert!(reason.is_some());
                reasons.push("lost");
            }
            Signal::Exit { from, reason } => {
                assert_eq!((from, reason), (process, ExitReason::NoConnection));
                reasons.push("exit");
            }
            Signal::NodeDown { .. } => reasons.push("node down"),
            other => panic!("{other:?}"),
        }
    }

    assert_eq!(reasons.last(), Some(&"node down"));
    reasons.sort_unstable();
    assert_eq!(reasons, ["down", "exit", "lost", "node down"]);
    let ended = soon(handle.down()).await;
    assert_eq!((ended.target, ended.reason), (Target::from(process), ExitReason::NoConnection));
}

#[tokio::test]
async fn node_up_arrives_before_the_first_message_of_the_node() {
    for _ in 0..10 {
        let (a, b) = (start("a@127.0.0.1").await, start("b@127.0.0.1").await);
        let mut receiver = b.attach(SpawnOptions::default().name(named("r"))).await.unwrap();
        receiver.monitor_nodes(NodeFilter::default()).await;
        settled(&receiver).await;
        let to = Target::from((b.id(), named("r")));
        let sending = tokio::spawn({
            let a = a.clone();
            let node = b.id();
            async move {
                let mut events = a.events();
                while !a.is_connected(node) {
                    events.next().await;
                }
                a.send_to(to, "first", &SendOptions::default()).await.unwrap();
            }
        });

        b.join(contact(&a)).await.unwrap();
        assert!(matches!(signal(&mut receiver).await, Signal::NodeUp { .. }));
        assert_eq!(text(&mut receiver).await, "first");
        soon(sending).await.unwrap();
    }
}

#[tokio::test]
async fn a_node_monitor_reports_every_node_that_connects_and_disconnects() {
    let a = start("a@127.0.0.1").await;
    let mut changes = a.monitor_nodes(NodeFilter::default()).await.unwrap();

    let b = start("b@127.0.0.1").await;
    b.sync_join(contact(&a), DEADLINE).await.unwrap();
    match soon(changes.next()).await.unwrap() {
        NodeChange::Up { instance, spec } => {
            assert_eq!((instance.node, spec.name()), (b.id(), &b.name()));
        }
        other => panic!("{other:?}"),
    }

    b.shutdown().await;
    match soon(changes.next()).await.unwrap() {
        NodeChange::Down { instance, reason } => {
            assert_eq!((instance.node, reason), (b.id(), CloseReason::Stopped));
        }
        other => panic!("{other:?}"),
    }

    a.shutdown().await;
    assert_eq!(soon(changes.next()).await, None);
}

#[tokio::test]
async fn spawn_monitor_reports_the_reason_of_a_process_that_exits_immediately() {
    let node = start("a@127.0.0.1").await;
    let mut parent = me(&node).await;

    for _ in 0..100 {
        let spawned = parent
            .spawn_monitor(SpawnOptions::default(), |_| async { exit_reason("at once") })
            .await;
        assert_eq!(down(&mut parent).await, (spawned.unwrap().1, exit_reason("at once")));
    }

    // A spawn that fails causes no `Down` signal.
    let taken = SpawnOptions::default().name(named("n"));
    let holder = node.attach(taken.clone()).await.unwrap();
    parent.spawn_monitor(taken, |_| async {}).await.unwrap_err();
    settled(&parent).await;
    assert!(parent.try_receive().is_none());
    drop(holder);
}

#[tokio::test]
async fn a_removed_monitor_is_never_seen_while_many_downs_wait() {
    let (a, b) = pair().await;
    let mut watcher = me(&a).await;
    let mut numbers = Vec::new();
    for _ in 0..1_000 {
        numbers.push(watcher.monitor((b.id(), named("nobody"))).await);
    }
    let number_of = |input: &Input| match input {
        Input::Signal(signal) => signal.number(),
        _ => None,
    };
    let last = numbers.pop();
    soon(watcher.receive_match(|input| number_of(input) == last)).await.unwrap();

    // All `Down` signals wait in the mailbox. Remove every other monitor, and receive the rest.
    for four in numbers.chunks_exact(4) {
        assert!(!watcher.demonitor(four[0]) && !watcher.demonitor(four[2]));
        assert_eq!(signal(&mut watcher).await.number(), Some(four[1]));
        let mut offered = Vec::new();
        watcher
            .receive_match(|input| {
                offered.extend(number_of(input));
                true
            })
            .await;
        assert_eq!(offered, [four[3]]);
    }
}
