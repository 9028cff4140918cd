//! Links and exit signals follow Erlang's rules.

use super::*;

fn link(net: &mut Net, index: usize, other: ProcessId) {
    act(net, index, 1, ProcessAct::Link(other));
    net.settle();
}

fn ended(net: &mut Net) -> Vec<(usize, u64, ExitReason)> {
    net.ended.drain(..).map(|(index, Serial(serial), reason)| (index, serial, reason)).collect()
}

#[test]
fn an_exit_signal_ends_a_linked_process() {
    for (here, there) in [(0, 0), (0, 1)] {
        let mut net = cluster(2);
        let other = pid(there, 2);
        link(&mut net, here, other);

        end(&mut net, there, 2, why("x"));
        net.settle();
        assert_eq!(ended(&mut net), [(here, 1, why("x"))]);
        assert_clean(&net);
    }
}

#[test]
fn an_exit_signal_propagates_along_links() {
    let mut net = cluster(3);
    let (second, third) = (pid(1, 1), pid(2, 1));
    link(&mut net, 0, second);
    link(&mut net, 1, third);

    end(&mut net, 0, 1, why("x"));
    net.settle();
    assert_eq!(ended(&mut net), [(1, 1, why("x")), (2, 1, why("x"))]);
}

#[test]
fn a_normal_exit_only_reaches_linked_processes_that_trap_exits() {
    let mut net = cluster(2);
    let other = pid(1, 2);
    link(&mut net, 0, other);
    end(&mut net, 1, 2, ExitReason::Normal);
    net.settle();
    assert_eq!((ended(&mut net), signals(&mut net, 0, 1)), (vec![], vec![]));

    act(&mut net, 0, 1, ProcessAct::TrapExit(true));
    let from = pid(1, 1);
    link(&mut net, 0, from);
    end(&mut net, 1, 1, ExitReason::Normal);
    net.settle();
    let reason = ExitReason::Normal;
    assert_eq!(signals(&mut net, 0, 1), [Signal::Exit { from, reason }]);
    assert_eq!(ended(&mut net), []);
    assert_clean(&net);
}

#[test]
fn linking_to_a_missing_process_returns_an_exit_signal() {
    let mut net = cluster(2);
    act(&mut net, 0, 1, ProcessAct::TrapExit(true));

    // No node has a process 99, and there is no node 7.
    let targets = [(pid(0, 99), ExitReason::NoProcess)];
    let there = [(pid(1, 99), ExitReason::NoProcess)];
    let unknown = [(pid(7, 1), ExitReason::NoConnection)];

    for (from, reason) in targets.into_iter().chain(there).chain(unknown) {
        link(&mut net, 0, from);
        assert_eq!(signals(&mut net, 0, 1), [Signal::Exit { from, reason }]);
    }
    assert_clean(&net);
}

#[test]
fn the_loss_of_a_node_sends_exit_signals() {
    let mut net = cluster(2);
    let other = pid(1, 2);
    link(&mut net, 0, other);
    net.crash(1);
    net.settle();
    assert_eq!(ended(&mut net), [(0, 1, ExitReason::NoConnection)]);
    assert_clean(&net);
}

#[test]
fn an_unlinked_process_gets_no_exit_signal() {
    let mut net = cluster(2);
    for other in [pid(0, 2), pid(1, 2)] {
        link(&mut net, 0, other);
        act(&mut net, 0, 1, ProcessAct::Unlink(other));
        net.settle();
        assert_clean(&net);
    }

    end(&mut net, 1, 2, why("x"));
    end(&mut net, 0, 2, why("x"));
    net.settle();
    assert_eq!(ended(&mut net), []);
}

#[test]
fn concurrent_link_and_unlink_leave_both_ends_in_the_same_state() {
    let mut net = cluster(2);
    let (one, other) = (pid(0, 1), pid(1, 1));
    link(&mut net, 0, other);

    // Each process acts before it learns what the other did.
    act(&mut net, 0, 1, ProcessAct::Link(other));
    act(&mut net, 1, 1, ProcessAct::Unlink(one));
    act(&mut net, 0, 1, ProcessAct::Unlink(other));
    act(&mut net, 0, 1, ProcessAct::Link(other));
    net.settle();

    let links = |index: usize| net.node(index).process(Serial(1)).unwrap().links.len();
    let linked = links(0);
    assert_eq!(linked, links(1));

    end(&mut net, 1, 1, why("x"));
    net.settle();
    assert_eq!(
        (ended(&mut net).len(), running_count(&net)),
        (linked, 1 - linked),
        "the process has ended if and only if it was linked"
    );
}

/// Returns 1 if process 1 of node 0 still runs, else 0.
fn running_count(net: &Net) -> usize {
    net.node(0).process(Serial(1)).map_or(0, |_| 1)
}

#[test]
fn an_exit_signal_that_races_with_unlink_is_dropped() {
    let mut net = cluster(2);
    act(&mut net, 0, 1, ProcessAct::TrapExit(true));
    let other = pid(1, 2);
    link(&mut net, 0, other);

    // The exit signal is still in flight when the process unlinks.
    end(&mut net, 1, 2, why("x"));
    act(&mut net, 0, 1, ProcessAct::Unlink(other));
    net.settle();
    assert_eq!(signals(&mut net, 0, 1), []);
    assert_clean(&net);
}

#[test]
fn an_exit_signal_ends_a_process_that_does_not_trap_exits() {
    let mut net = cluster(2);
    let exit = |target: ProcessId, reason| ProcessAct::Exit { target: target.into(), reason };
    let (one, two) = (pid(1, 1), pid(1, 2));

    act(&mut net, 0, 1, exit(one, ExitReason::Normal));
    net.settle();
    assert_eq!(ended(&mut net), [], "a normal exit signal does not end another process");

    act(&mut net, 0, 1, exit(one, why("x")));
    act(&mut net, 1, 2, ProcessAct::TrapExit(true));
    act(&mut net, 0, 1, exit(two, why("y")));
    net.settle();
    assert_eq!(ended(&mut net), [(1, 1, why("x"))]);
    let from = pid(0, 1);
    assert_eq!(signals(&mut net, 1, 2), [Signal::Exit { from, reason: why("y") }]);

    // Kill cannot be trapped, and a process that has exited is not killed again.
    act(&mut net, 0, 1, exit(two, ExitReason::Kill));
    act(&mut net, 0, 1, exit(two, ExitReason::Kill));
    net.settle();
    assert_eq!(ended(&mut net), [(1, 2, ExitReason::Killed)]);

    let local = pid(0, 1);
    act(&mut net, 0, 1, exit(local, ExitReason::Normal));
    assert_eq!(
        ended(&mut net),
        [(0, 1, ExitReason::Normal)],
        "a normal exit signal ends its own sender"
    );
}

#[test]
fn an_exit_signal_can_be_sent_to_a_name() {
    let mut net = cluster(2);
    net.command(1, Command::Register { name: name("shop"), process: Serial(2) });
    let target = Target::Name(net.id(1), name("shop"));
    act(&mut net, 0, 1, ProcessAct::Exit { target, reason: why("x") });
    net.settle();
    assert_eq!(ended(&mut net), [(1, 2, why("x"))]);
}

#[test]
fn a_link_and_a_monitor_set_at_spawn_report_an_immediate_exit() {
    let mut net = cluster(1);
    let parent = MonitorId { owner: Serial(1), number: 3 };
    let options =
        SpawnOptions { link: Some(Serial(2)), monitor: Some(parent), ..SpawnOptions::default() };
    spawn(&mut net, 0, 5, options);

    end(&mut net, 0, 5, why("at once"));
    assert_eq!(downs(&mut net, 0), [(3, why("at once"))]);
    assert_eq!(ended(&mut net), [(0, 2, why("at once"))]);
    assert_clean(&net);
}

#[test]
fn a_linked_spawn_beyond_the_limit_is_refused() {
    let mut config = Config::default();
    config.processes.max_links = 3;
    let mut net = cluster_with(1, &config);
    let linked = SpawnOptions { link: Some(Serial(1)), ..SpawnOptions::default() };

    spawn(&mut net, 0, 3, linked.clone());
    assert_eq!(last_reply(&mut net), Ok(Answer::Done));
    spawn(&mut net, 0, 4, linked);
    assert_eq!(last_reply(&mut net), Err(CommandError::TooManyLinks { limit: 3 }));
    spawn(&mut net, 0, 4, SpawnOptions::default());
    assert_eq!(last_reply(&mut net), Ok(Answer::Done));
}

#[test]
fn the_links_of_a_peer_are_limited() {
    let mut config = Config::default();
    config.processes.max_links = 1;
    let mut net = cluster_with(2, &config);
    act(&mut net, 1, 1, ProcessAct::TrapExit(true));
    act(&mut net, 1, 2, ProcessAct::TrapExit(true));
    let one = pid(0, 1);

    for serial in [1, 2] {
        act(&mut net, 1, serial, ProcessAct::Link(one));
        net.settle();
    }

    assert_eq!(signals(&mut net, 1, 1), []);
    let reason = ExitReason::SystemLimit;
    assert_eq!(signals(&mut net, 1, 2), [Signal::Exit { from: one, reason }]);
}

#[test]
fn exit_signals_do_not_end_the_process_of_the_node_itself() {
    let mut net = cluster(1);
    spawn(&mut net, 0, Serial::NODE.0, SpawnOptions::default());
    let target = Target::from(pid(0, Serial::NODE.0));
    act(&mut net, 0, 1, ProcessAct::Exit { target, reason: ExitReason::Kill });
    assert!(net.node(0).process(Serial::NODE).is_some());
}

#[test]
fn a_linked_spawn_fails_if_its_parent_has_exited_abnormally() {
    for reason in [ExitReason::Normal, ExitReason::Killed, ExitReason::Shutdown] {
        let mut net = cluster(1);
        end(&mut net, 0, 1, reason.clone());
        spawn(&mut net, 0, 3, SpawnOptions { link: Some(Serial(1)), ..SpawnOptions::default() });
        assert_eq!(net.node(0).process(Serial(3)).is_some(), reason.is_normal());
    }
}

#[test]
fn during_a_shutdown_a_link_passes_only_a_crash_on() {
    use ExitReason::{Killed, Shutdown};
    // Whether the node stops, which processes trap exits, the exit, and whether the parent survives.
    for (is_stopping, trapping, reason, survives) in [
        (true, &[3][..], Shutdown, true),
        (true, &[3], Killed, true),
        (true, &[3, 4], Shutdown, true),
        (true, &[3], why("crash"), false),
        (true, &[], Shutdown, true),
        (false, &[3], Shutdown, false),
    ] {
        let mut net = cluster(1);
        for serial in 3..=5 {
            let link = Some(Serial(serial - 1));
            let trap_exit = trapping.contains(&serial);
            spawn(&mut net, 0, serial, SpawnOptions { link, trap_exit, ..SpawnOptions::default() });
        }
        if is_stopping {
            net.handle(0, Event::ProcessesStopping);
        }

        end(&mut net, 0, 5, reason);
        assert_eq!(net.node(0).process(Serial(4)).is_some(), survives);
        assert_eq!(signals(&mut net, 0, 4).len(), usize::from(trapping.contains(&4)));
    }
}
