//! Messages with a delay.

use bytes::Bytes;

use super::*;
use crate::Answer;
use crate::interface::Timer;
use crate::processes::host::Service;
use crate::wire::Destination;

fn send_after(net: &mut Net, number: u64, millis: u64, target: impl Into<Target>) {
    let after = Duration::from_millis(millis);
    let payload = Bytes::from_static(b"late");
    act(net, 0, 1, ProcessAct::SendAfter { number, after, target: target.into(), payload });
}

fn time_left(net: &mut Net, command: Command) -> Option<Duration> {
    net.command(0, command);
    match net.replies.pop() {
        Some((_, Ok(Answer::TimeLeft(time_left)))) => time_left,
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_delayed_message_arrives_once_and_on_time() {
    let mut net = cluster(2);
    let (local, other) = (pid(0, 1), pid(1, 2));
    send_after(&mut net, 1, 1_000, local);
    send_after(&mut net, 2, 1_000, other);
    send_after(&mut net, 3, 1_000, Target::Name(NodeId::from_u64(9), name("nobody")));

    net.run_for(Duration::from_millis(999));
    assert_eq!((signals(&mut net, 0, 1), net.deliveries.len()), (vec![], 0));

    net.run_for(Duration::from_millis(1));
    let payload = Bytes::from_static(b"late");
    assert_eq!(signals(&mut net, 0, 1), [Signal::Timer { number: 1, payload: payload.clone() }]);
    let (index, delivery) = &net.deliveries[0];
    let ProcessId { birth, serial, .. } = other;
    let at = ProcessAt { birth, serial };
    assert_eq!((*index, &delivery.destination), (1, &Destination::Process(at)));
    assert_eq!((net.deliveries.len(), &delivery.payload), (1, &payload));
}

#[test]
fn a_message_for_a_past_time_is_sent_at_once() {
    let mut net = cluster(1);
    let local = pid(0, 1);
    let now = net.now;
    let at = |net: &mut Net, number, at| {
        let target = local.into();
        let payload = Bytes::new();
        act(net, 0, 1, ProcessAct::SendAt { number, at, target, payload });
    };

    at(&mut net, 1, now + Duration::from_millis(700));
    at(&mut net, 2, Instant::ZERO);
    net.run_for(Duration::ZERO);
    let numbers = |net: &mut Net| -> Vec<Option<u64>> {
        signals(net, 0, 1).iter().map(Signal::number).collect()
    };
    assert_eq!(numbers(&mut net), [Some(2)]);

    net.run_for(Duration::from_millis(600));
    let timer = TimerId { owner: Serial(1), number: 1 };
    let rest = time_left(&mut net, Command::ReadTimer(timer));
    assert_eq!(rest, Some(Duration::from_millis(100)));

    net.run_for(Duration::from_millis(99));
    assert_eq!(numbers(&mut net), []);
    net.run_for(Duration::from_millis(1));
    assert_eq!(numbers(&mut net), [Some(1)]);
}

#[test]
fn a_canceled_message_does_not_arrive() {
    let mut net = cluster(1);
    let local = pid(0, 1);
    let timer = TimerId { owner: Serial(1), number: 1 };
    send_after(&mut net, 1, 1_000, local);
    net.run_for(Duration::from_millis(400));

    let rest = Some(Duration::from_millis(600));
    assert_eq!(time_left(&mut net, Command::ReadTimer(timer)), rest);
    assert_eq!(time_left(&mut net, Command::CancelTimer(timer)), rest);
    assert_eq!(time_left(&mut net, Command::CancelTimer(timer)), None);
    net.run_for(Duration::from_secs(2));
    assert_eq!(signals(&mut net, 0, 1), []);

    send_after(&mut net, 2, 0, local);
    net.run_for(Duration::ZERO);
    assert_eq!(signals(&mut net, 0, 1).len(), 1);
    let fired = TimerId { owner: Serial(1), number: 2 };
    assert_eq!(time_left(&mut net, Command::CancelTimer(fired)), None);
}

#[test]
fn the_timers_of_a_process_are_canceled_when_it_exits() {
    let mut net = cluster(1);
    let other = pid(0, 2);
    send_after(&mut net, 1, 1_000, other);
    end(&mut net, 0, 1, ExitReason::Normal);
    assert!(!net.node(0).timers().any(|(_, timer)| matches!(timer, Timer::Process(_))));
    net.run_for(Duration::from_secs(2));
    assert_eq!(net.deliveries.len(), 0);
    assert_eq!(net.node(0).process_counts().timers, 0);
}

#[test]
fn a_process_that_exceeds_the_timer_limit_is_killed() {
    let mut config = Config::default();
    config.processes.max_timers = 1;
    let mut net = cluster_with(1, &config);
    let local = pid(0, 1);
    send_after(&mut net, 1, 1_000, local);
    send_after(&mut net, 2, 1_000, local);
    assert_eq!(net.ended, [(0, Serial(1), ExitReason::SystemLimit)]);
    assert_eq!(net.node(0).process_counts().timers, 0);
}

#[test]
fn timers_and_monitors_of_library_helpers_do_not_count_toward_the_limits() {
    let mut config = Config::default();
    (config.processes.max_timers, config.processes.max_monitors) = (1, 1);
    let mut net = cluster_with(1, &config);
    let (local, server) = (pid(0, 1), pid(0, 3));
    let name = Some(Service::Topics.name());
    spawn(&mut net, 0, 3, SpawnOptions { name, ..SpawnOptions::default() });

    for helper in [4, 5] {
        let monitor = Some(MonitorId { owner: server.serial, number: helper });
        spawn(&mut net, 0, helper, SpawnOptions { monitor, ..SpawnOptions::default() });
        let after = Duration::from_secs(1);
        let payload = Default::default();
        let lane = Lane::default();
        let timer = ProcessAct::SendAfter { number: 1, after, target: local.into(), payload };
        act(&mut net, 0, helper, timer);
        let target = server.into();
        act(
            &mut net,
            0,
            helper,
            ProcessAct::Monitor { number: 2, target, lane, tag: 0, alias: None },
        );
    }

    send_after(&mut net, 1, 1_000, local);
    monitor(&mut net, 0, 2, server);
    assert!(net.ended.is_empty() && net.signals.is_empty());

    // One timer for each helper, and one of process 1.
    assert_eq!(net.node(0).process_counts().timers, 3);
}
