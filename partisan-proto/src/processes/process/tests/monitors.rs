//! Monitors of processes: each target's exit is reported exactly once.

use super::*;
use crate::types::{CloseReason, ConnectionId, MAX_REASON};

#[test]
fn a_process_exit_is_reported_once_with_its_reason() {
    let mut net = cluster(2);
    monitor(&mut net, 0, 7, pid(1, 2));
    net.settle();
    assert_eq!(downs(&mut net, 0), []);

    end(&mut net, 1, 2, why("enough"));
    end(&mut net, 1, 2, why("again"));
    net.settle();
    assert_eq!(downs(&mut net, 0), [(7, why("enough"))]);
    assert_clean(&net);
}

#[test]
fn a_down_signal_names_the_target_as_the_watcher_did() {
    let mut net = cluster(2);
    net.command(1, Command::Register { name: name("shop"), process: Serial(2) });
    let target = Target::Name(net.id(1), name("shop"));
    monitor(&mut net, 0, 1, target.clone());
    net.settle();

    end(&mut net, 1, 2, ExitReason::Normal);
    net.settle();
    let reason = ExitReason::Normal;
    assert_eq!(signals(&mut net, 0, 1), [Signal::Down { number: 1, target, reason, tag: 0 }]);
}

#[test]
fn the_longest_reason_arrives_complete() {
    let mut net = cluster(2);
    monitor(&mut net, 0, 1, pid(1, 2));
    let reason = ExitReason::other(&vec![9; MAX_REASON]).unwrap();
    net.settle();
    end(&mut net, 1, 2, reason.clone());
    net.settle();
    assert_eq!(downs(&mut net, 0), [(1, reason)]);
}

#[test]
fn a_monitor_on_a_missing_process_fires_immediately() {
    let mut net = cluster(2);
    let absent = pid(1, 99);
    let nobody = Target::Name(net.id(1), name("nobody"));
    monitor(&mut net, 0, 1, absent);
    monitor(&mut net, 0, 2, nobody);
    // A process of an earlier incarnation of its node.
    monitor(&mut net, 0, 3, ProcessId { birth: Incarnation(9), ..pid(1, 2) });
    let (local, unknown_node) = (pid(0, 99), pid(5, 1));
    monitor(&mut net, 0, 4, local);
    monitor(&mut net, 0, 5, unknown_node);
    net.settle();

    let mut received = downs(&mut net, 0);
    received.sort();
    let gone = |number| (number, ExitReason::NoProcess);
    assert_eq!(received, [gone(1), gone(2), gone(3), gone(4), (5, ExitReason::NoConnection)]);
    assert_clean(&net);
}

#[test]
fn the_loss_of_a_node_ends_the_monitors_of_its_processes() {
    let mut net = cluster(3);
    let (one, two, other) = (pid(1, 1), pid(1, 2), pid(2, 1));
    monitor(&mut net, 0, 1, one);
    monitor(&mut net, 0, 2, two);
    monitor(&mut net, 0, 3, other);
    net.settle();

    net.crash(1);
    net.settle();
    let lost = |number| (number, ExitReason::NoConnection);
    assert_eq!(downs(&mut net, 0), [lost(1), lost(2)]);

    end(&mut net, 2, 1, ExitReason::Normal);
    net.settle();
    assert_eq!(downs(&mut net, 0), [(3, ExitReason::Normal)]);
    assert_clean(&net);
}

#[test]
fn a_monitor_request_that_is_lost_ends_with_the_session() {
    let mut net = cluster(2);
    monitor(&mut net, 0, 1, pid(1, 2));
    net.lose(|_, _| true);
    net.settle();
    assert_eq!(downs(&mut net, 0), [(1, ExitReason::NoConnection)]);

    // The next session does not bring the monitor back.
    net.run_for(Duration::from_secs(30));
    end(&mut net, 1, 2, ExitReason::Normal);
    net.settle();
    assert_eq!(downs(&mut net, 0), []);
    assert_clean(&net);
}

#[test]
fn a_down_signal_lost_with_its_lane_is_retransmitted_on_the_membership_channel() {
    let mut net = cluster(2);
    let target = pid(1, 2).into();
    let lane = Lane { channel: WIDE, key: Some(5) };
    act(&mut net, 0, 1, ProcessAct::Monitor { number: 1, target, lane, tag: 0, alias: None });
    net.settle();

    // The `Down` is in flight when every connection but the membership connection is lost.
    end(&mut net, 1, 2, why("x"));
    let membership: Vec<_> = (0..2)
        .map(|index| {
            (index, net.node(index).routes().membership_connection(net.id(1 - index)).unwrap())
        })
        .collect();
    net.lose(|a, b| !membership.contains(&a) && !membership.contains(&b));

    net.settle();
    assert_eq!(downs(&mut net, 0), [(1, why("x"))]);
    assert_clean(&net);
}

#[test]
fn a_down_signal_is_queued_while_its_lane_is_congested() {
    let mut net = cluster(2);
    monitor(&mut net, 0, 1, pid(1, 2));
    net.settle();
    let lanes = net.node(1).routes().peer(net.id(0)).unwrap().channels[1].to_vec();
    let connection = lanes[0].unwrap();
    net.handle(1, Event::Congested { connection });

    end(&mut net, 1, 2, why("x"));
    net.settle();
    assert_eq!(downs(&mut net, 0), []);
    assert_eq!(net.node(1).process_counts().watchers, 1);

    net.handle(1, Event::Drained { connection });
    net.settle();
    assert_eq!(downs(&mut net, 0), [(1, why("x"))]);
    assert_clean(&net);
}

#[test]
fn no_down_signal_arrives_after_demonitor() {
    let mut net = cluster(2);
    monitor(&mut net, 0, 1, pid(1, 2));
    act(&mut net, 0, 1, ProcessAct::Demonitor { number: 1 });
    net.settle();
    end(&mut net, 1, 2, ExitReason::Normal);
    net.settle();
    assert_eq!(downs(&mut net, 0), []);

    // The `Down` is already in flight.
    monitor(&mut net, 0, 2, pid(1, 1));
    net.settle();
    end(&mut net, 1, 1, ExitReason::Normal);
    act(&mut net, 0, 1, ProcessAct::Demonitor { number: 2 });
    net.settle();
    assert_eq!(downs(&mut net, 0), []);
    assert_clean(&net);
}

#[test]
fn monitors_of_one_process_are_independent() {
    let mut net = cluster(2);
    let target = pid(1, 2);
    (1..=3).for_each(|number| monitor(&mut net, 0, number, target));
    act(&mut net, 0, 1, ProcessAct::Demonitor { number: 2 });
    net.settle();
    end(&mut net, 1, 2, ExitReason::Shutdown);
    net.settle();
    assert_eq!(downs(&mut net, 0), [(1, ExitReason::Shutdown), (3, ExitReason::Shutdown)]);
}

#[test]
fn the_monitors_of_a_process_are_removed_when_it_exits() {
    let mut net = cluster(2);
    let (there, here) = (pid(1, 2), pid(0, 2));
    monitor(&mut net, 0, 1, there);
    monitor(&mut net, 0, 2, here);
    net.settle();

    end(&mut net, 0, 1, ExitReason::Normal);
    net.settle();
    assert_clean(&net);

    end(&mut net, 1, 2, ExitReason::Normal);
    net.settle();
    assert_eq!(downs(&mut net, 0), []);
}

#[test]
fn processes_of_one_node_can_monitor_each_other() {
    let mut net = cluster(1);
    let (other, local) = (pid(0, 2), pid(0, 1));
    monitor(&mut net, 0, 1, other);
    monitor(&mut net, 0, 2, local);

    end(&mut net, 0, 2, why("x"));
    assert_eq!(downs(&mut net, 0), [(1, why("x"))]);
    end(&mut net, 0, 1, why("y"));
    // The owner of the second monitor has itself exited.
    assert_eq!(downs(&mut net, 0), []);
    assert_clean(&net);
}

#[test]
fn a_monitor_by_name_stays_with_the_process() {
    let mut net = cluster(2);
    net.command(1, Command::Register { name: name("shop"), process: Serial(2) });
    let target = Target::Name(net.id(1), name("shop"));
    monitor(&mut net, 0, 1, target);
    net.settle();

    net.command(1, Command::Unregister(name("shop")));
    net.command(1, Command::Register { name: name("shop"), process: Serial(1) });
    end(&mut net, 1, 1, why("the new one"));
    net.settle();
    assert_eq!(downs(&mut net, 0), []);

    end(&mut net, 1, 2, why("the old one"));
    net.settle();
    assert_eq!(downs(&mut net, 0), [(1, why("the old one"))]);
}

#[test]
fn monitors_on_library_helpers_do_not_count_toward_the_limit() {
    let mut config = Config::default();
    config.processes.max_monitors = 1;
    let mut net = cluster_with(1, &config);

    // Process 3 is a library server by its name. It spawns its helper 4, which spawns 5.
    let router = SpawnOptions { name: Some(name("partisan-keyed-a")), ..SpawnOptions::default() };
    spawn(&mut net, 0, 3, router);
    for (owner, child) in [(3, 4), (4, 5)] {
        let monitor = Some(MonitorId { owner: Serial(owner), number: 1 });
        spawn(&mut net, 0, child, SpawnOptions { monitor, ..SpawnOptions::default() });
    }

    // The child of a helper is a process of the application.
    for (number, target) in (1..).zip([4, 2, 4, 5]) {
        monitor(&mut net, 0, number, pid(0, target));
    }

    // The monitor on process 2 has used up the limit, so the fourth, on process 5, fails.
    assert_eq!(downs(&mut net, 0), [(4, ExitReason::SystemLimit)]);
}

#[test]
fn the_monitors_of_a_peer_are_limited() {
    let mut config = Config::default();
    config.processes.max_monitors = 2;
    let mut net = cluster_with(2, &config);
    let target = pid(1, 2);

    (1..=3).for_each(|number| monitor(&mut net, 0, number, target));
    net.settle();
    assert_eq!(downs(&mut net, 0), [(3, ExitReason::SystemLimit)]);

    // Canceling one monitor frees capacity for another.
    act(&mut net, 0, 1, ProcessAct::Demonitor { number: 1 });
    monitor(&mut net, 0, 4, target);
    net.settle();
    assert_eq!(downs(&mut net, 0), []);

    end(&mut net, 1, 2, ExitReason::Normal);
    net.settle();
    assert_eq!(downs(&mut net, 0).len(), 2);
    assert_clean(&net);
}

#[test]
fn a_monitor_ends_when_only_one_node_notices_the_loss() {
    let mut net = cluster(2);
    monitor(&mut net, 0, 1, pid(1, 2));
    net.settle();

    // Only node 1 notices that the connections are lost, and drops the monitors of node 0. Then the
    // nodes reconnect.
    let lost: Vec<ConnectionId> =
        net.node(1).routes().peer(net.id(0)).unwrap().connections().collect();
    for connection in lost {
        net.handle(1, Event::Closed { connection, reason: CloseReason::Broken });
    }
    net.run_for(Duration::from_secs(60));

    assert!(net.joined(0, 1));
    assert_eq!(downs(&mut net, 0), [(1, ExitReason::NoConnection)]);

    end(&mut net, 1, 2, ExitReason::Normal);
    net.settle();
    assert_eq!(downs(&mut net, 0), []);
    assert_clean(&net);
}
