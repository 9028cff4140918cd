//! Tests of the checkers for processes, calls and reliable messages. The right checker must report
//! each deliberately injected bug, and nothing may be reported in the same run without it.

use std::sync::Arc;

use bytes::Bytes;
use partisan_proto::config::DeliveryConfig;
use partisan_proto::interface::{Lane, ProcessAct, Server};
use partisan_proto::internals::types::planted::Bug;
use partisan_proto::processes::{Actor, ActorContext, Input};
use partisan_proto::types::{
    CallError, CloseReason, Failure, Instance, ReplyTo, Serial, Target, Ticket,
};
use partisan_proto::wire::{ControlMessage, Destination, Frame, ProcessAt, ProcessMessage};
use partisan_proto::{
    Action, ChannelId, ChannelName, ChannelOptions, Channels, Command, CommandError, Config,
    Duration, Event, ExitReason, ProcessId, ProcessName, SendReliable, Signal,
};
use partisan_sim::check::{Checker, ViolationKind, mesh};
use partisan_sim::internals::check::processes;
use partisan_sim::internals::check::processes::{
    Acknowledged, Monitors, NodeNews, Outcomes, Truth, links,
};
use partisan_sim::internals::workload::processes::{labels, prepare};
use partisan_sim::internals::workload::{Parcel, Said};
use partisan_sim::run::workload::deed::{Aim, Deed, Ending, Manner, Road};
use partisan_sim::run::workload::{Load, Work};
use partisan_sim::world::{Happened, Restart, Step};
use partisan_sim::{InFlight, Scenario, Verdict, World, WorldOptions};

use super::{run_one_second, signals};
use crate::actors::Probe;

const ROAD: Road = Road { channel: 1, key: Some(0) };

/// Three connected nodes with processes and all checkers.
fn cluster() -> (World, Truth) {
    cluster_with(Config::default())
}

fn cluster_with(config: Config) -> (World, Truth) {
    let wide = (ChannelName::new("wide").unwrap(), ChannelOptions::lanes(3));
    let delivery = DeliveryConfig { labels: labels(), ..DeliveryConfig::default() };
    let channels = Channels::new([wide]).unwrap();
    let config = Arc::new(Config { channels, delivery, ..config });
    let mut world = World::new(WorldOptions { seed: 1, config, ..WorldOptions::default() });
    let truth = Truth::default();
    processes::watch(&mut world, &truth);
    prepare(&mut world);
    world.add_nodes(3);
    world.join(1, 0);
    world.join(2, 0);
    let groups = [vec![0, 1, 2]];
    let formed = |world: &World| mesh::problem(world, &groups).is_none();
    assert!(world.run_until(formed, Duration::from_secs(30)));
    (world, truth)
}

/// Lets a process of a node perform an operation, and advances the time by one second.
fn deed(world: &mut World, node: usize, process: usize, deed: Deed<Aim>) {
    Work::Deed { node, process, deed: Box::new(deed) }.perform(world);
    world.run_for(Duration::from_secs(1));
}

/// Addresses the process with this index on node 1.
const fn remote(pick: usize) -> Aim {
    Aim::Process { node: 1, pick, former: false }
}

/// Runs some operations while `rule` tampers with frames. Returns the reported violation kinds.
fn found(
    rule: impl FnMut(&InFlight<'_>) -> Verdict + 'static,
    deeds: impl FnOnce(&mut World),
) -> Vec<ViolationKind> {
    let (mut world, _) = cluster();
    world.rule(rule);
    deeds(&mut world);
    world.run_for(Duration::from_secs(5));
    world.check_rest();
    if let Some(problem) = links::one_sided(&world) {
        world.report(problem);
    }
    let mut kinds: Vec<_> = world.violations().iter().map(|violation| violation.kind).collect();
    kinds.dedup();
    kinds
}

/// Feeds a checker a fabricated history in which node 0 handles `events` and then emits `actions`.
/// Returns the violation kinds. This covers actions that a correct node never emits.
fn check_history(
    checker: &mut dyn Checker,
    world: &World,
    events: &[Event],
    actions: &[Action],
) -> Vec<ViolationKind> {
    let mut found = Vec::new();
    let now = world.now();
    let node = 0;
    let happened = Happened::Wake;
    let step = Step { now, node, happened, told: None, actions: &[], wake_at: None };
    for event in events {
        checker.on_step(&Step { told: Some(event), ..step }, world, &mut found);
    }
    checker.on_step(&Step { actions, ..step }, world, &mut found);
    found.iter().map(|violation| violation.kind).collect()
}

/// A process that never existed.
fn nobody(world: &World) -> Target {
    let other = world.processes(1)[0];
    ProcessId { serial: Serial(1_000), ..other }.into()
}

#[test]
fn repeated_and_unrequested_signals_of_monitors_are_reported() {
    let (world, truth) = cluster();
    let owner = world.processes(0)[0];
    let number = 1;
    let target = nobody(&world);
    let reason = ExitReason::NoProcess;
    let watch = ProcessAct::Monitor {
        number,
        target: target.clone(),
        lane: Lane::default(),
        tag: 0,
        alias: None,
    };
    let does = |act: ProcessAct| Event::Process { process: owner.serial, act: act.into() };
    let signal = Signal::Down { number, target, reason, tag: 0 };
    let down = Action::Signal { process: owner.serial, signal: signal.clone() };
    let found = |events: &[Event], actions: &[Action]| {
        check_history(&mut Monitors::new(truth.clone()), &world, events, actions)
    };

    // A monitor may fire once.
    let watched = [does(watch.clone())];
    assert_eq!(found(&watched, std::slice::from_ref(&down)), []);
    assert_eq!(found(&watched, &[down.clone(), down.clone()]), [ViolationKind::Monitor]);

    // It may not fire after a demonitor.
    let ended = [does(watch), does(ProcessAct::Demonitor { number })];
    assert_eq!(found(&ended, &[]), []);
    assert_eq!(found(&ended, &[down]), [ViolationKind::Monitor]);

    // A signal that was already in the mailbox must not be handled either.
    let mut checker = Monitors::new(truth.clone());
    let mut late = Vec::new();
    assert_eq!(check_history(&mut checker, &world, &ended, &[]), []);
    checker.on_input(&world, 0, (owner, &Input::Signal(signal)), &mut late);
    assert_eq!(late.len(), 1);
}

/// The name `free` is unregistered, but `p1` belongs to a live process, so its monitor must not
/// fire.
#[test]
fn monitors_of_names_that_fire_falsely_are_reported() {
    let (world, truth) = cluster();
    let owner = world.processes(0)[0].serial;
    let node = world.hosts()[1].name().id();
    let found = |name: &str, reason: ExitReason| {
        let target = Target::Name(node, ProcessName::new(name).unwrap());
        let lane = Lane::default();
        let watch =
            ProcessAct::Monitor { number: 1, target: target.clone(), lane, tag: 0, alias: None };
        let signal = Signal::Down { number: 1, target, reason, tag: 0 };
        let down = Action::Signal { process: owner, signal };
        let watch = Event::Process { process: owner, act: watch.into() };
        check_history(&mut Monitors::new(truth.clone()), &world, &[watch], &[down])
    };

    assert_eq!(found("free", ExitReason::NoProcess), []);
    assert_eq!(found("p1", ExitReason::NoProcess), [ViolationKind::Monitor]);
    assert_eq!(found("p1", ExitReason::Normal), [ViolationKind::Monitor]);
}

#[test]
fn repeated_and_false_call_outcomes_are_reported() {
    let (world, truth) = cluster();
    let owner = world.processes(0)[0].serial;
    let found = |target: Target, errors: &[CallError]| {
        let server = Server::Process(target);
        let payload = Bytes::from_static(b"?");
        let lane = Lane::default();
        let timeout = Some(Duration::from_secs(5));
        let ask = ProcessAct::Call { number: 1, server, payload, timeout, lane };
        let answer = |error: &CallError| {
            let signal = Signal::Answer { number: 1, result: Err(error.clone()) };
            Action::Signal { process: owner, signal }
        };
        let answers: Vec<Action> = errors.iter().map(answer).collect();
        let ask = Event::Process { process: owner, act: ask.into() };
        check_history(&mut Outcomes::new(truth.clone()), &world, &[ask], &answers)
    };

    // A call may fail once.
    let gone = CallError::Failed(Failure::NoProcess);
    assert_eq!(found(nobody(&world), std::slice::from_ref(&gone)), []);
    assert_eq!(found(nobody(&world), &[gone.clone(), gone.clone()]), [ViolationKind::Call]);

    // `NoProcess` is false here, because `p1` belongs to a live process.
    let named = Target::Name(world.hosts()[1].name().id(), ProcessName::new("p1").unwrap());
    assert_eq!(found(named, &[gone]), [ViolationKind::Call]);

    // No connection was lost, and no node is overloaded.
    let remote: Target = world.processes(1)[0].into();
    assert_eq!(found(remote.clone(), &[CallError::NoConnection]), [ViolationKind::Call]);
    let overloaded = CallError::Failed(Failure::Overloaded);
    assert_eq!(found(remote, &[overloaded]), [ViolationKind::Call]);
}

/// Calls a process from node 0, lets `meanwhile` act, and returns the call's error.
fn error_of_call(
    world: &mut World,
    server: ProcessId,
    meanwhile: impl FnOnce(&mut World),
) -> CallError {
    let server = Server::Process(server.into());
    let (_, inputs) = Probe::spawn(world, 0, move |cx| _ = cx.call(server, "?".into(), None));
    meanwhile(world);
    world.run_for(Duration::from_secs(60));
    match &signals(&inputs)[..] {
        [Signal::Answer { result: Err(error), .. }] => error.clone(),
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_call_that_a_shutdown_has_not_begun_may_fail_as_unsent() {
    let (mut world, _) = cluster();
    let server = world.processes(1)[0];
    // The request is still on its way when the node closes its sessions.
    world.rule(|it: &InFlight<'_>| match it.frame {
        Frame::Request { .. } => Verdict::Drop,
        _ => Verdict::Pass,
    });

    let error = error_of_call(&mut world, server, |world| {
        run_one_second(world);
        world.shut_down(1, Duration::from_secs(1));
    });
    assert_eq!(error, CallError::NotSent(CommandError::Disconnected(server.node)));
    assert_eq!(world.violations(), []);
}

#[test]
fn a_call_that_a_shutdown_leaves_in_a_mailbox_may_be_refused() {
    let mut config = Config::default();
    config.calls.refuse_queued_at_shutdown = true;
    let (mut world, _) = cluster_with(config);
    let (server, _) = Probe::spawn(&mut world, 1, |_| {});
    run_one_second(&mut world);
    world.pause_receiver(1, &Destination::of(&server.into()));

    let error = error_of_call(&mut world, server, |world| {
        run_one_second(world);
        world.shut_down(1, Duration::from_secs(1));
    });
    assert_eq!(error, CallError::Failed(Failure::Overloaded));
    assert_eq!(world.violations(), []);
}

#[test]
fn a_call_that_has_begun_and_fails_as_unsent_is_reported() {
    let (mut world, _) = cluster();
    let _planted = Bug::TrustsClosedLane.plant_until_dropped();
    let (server, _) = Probe::spawn(&mut world, 1, |_| {});
    world.rule(|it: &InFlight<'_>| match it.frame {
        Frame::Reply { .. } => Verdict::Drop,
        _ => Verdict::Pass,
    });

    let error = error_of_call(&mut world, server, |world| {
        run_one_second(world);
        world.shut_down(1, Duration::from_secs(1));
    });
    assert!(matches!(error, CallError::NotSent(_)), "{error:?}");
    assert_eq!(violation_kinds(&world), [ViolationKind::Call]);
}

/// The node crashes without a go-away, so the caller cannot know that the request has not begun.
#[test]
fn the_shutdown_of_an_earlier_incarnation_excuses_no_unsent_call() {
    let run = |is_planted: bool| {
        let (mut world, _) = cluster();
        world.shut_down(1, Duration::from_secs(1));
        world.run_for(Duration::from_secs(3));
        world.crash(1);
        world.restart(1, Restart { keep_state: true, new_address: false });
        world.run_for(Duration::from_secs(30));

        let _planted = is_planted.then(|| Bug::TrustsClosedLane.plant_until_dropped());
        world.rule(|it: &InFlight<'_>| match it.frame {
            Frame::Request { .. } => Verdict::Drop,
            _ => Verdict::Pass,
        });
        let server = world.processes(1)[0];
        let error = error_of_call(&mut world, server, |world| {
            run_one_second(world);
            world.crash(1);
        });
        (error, violation_kinds(&world))
    };

    assert_eq!(run(false), (CallError::NoConnection, vec![]));
    let (error, kinds) = run(true);
    assert!(matches!(error, CallError::NotSent(_)), "{error:?}");
    assert_eq!(kinds, [ViolationKind::Call]);
}

/// A leave raises the incarnation of a node that keeps running.
#[test]
fn the_shutdown_of_a_node_that_has_rejoined_excuses_an_unsent_call() {
    let (mut world, _) = cluster();
    world.leave(1);
    world.run_for(Duration::from_secs(30));
    world.join(1, 0);
    world.run_for(Duration::from_secs(30));

    let (server, _) = Probe::spawn(&mut world, 1, |_| {});
    world.rule(|it: &InFlight<'_>| match it.frame {
        Frame::Request { .. } => Verdict::Drop,
        _ => Verdict::Pass,
    });
    let error = error_of_call(&mut world, server, |world| {
        run_one_second(world);
        world.shut_down(1, Duration::from_secs(1));
    });
    assert!(matches!(error, CallError::NotSent(_)), "{error:?}");
    assert_eq!(world.violations(), []);
}

#[test]
fn a_server_may_refuse_a_request_that_it_has_only_queued() {
    /// Keeps the latest request, and refuses the one before it.
    #[derive(Debug)]
    struct Evicter(Option<ReplyTo>);

    impl Actor for Evicter {
        fn handle(&mut self, cx: &mut ActorContext<'_>, input: Input) {
            if let Input::Request { reply_to, .. } = input
                && let Some(oldest) = self.0.replace(reply_to)
            {
                cx.reply(oldest, Err(Failure::Overloaded));
            }
        }
    }

    let mut config = Config::default();
    config.calls.max_served = 2;
    let (mut world, _) = cluster_with(config);
    let server = world.spawn(1, Evicter(None)).unwrap();
    let error = error_of_call(&mut world, server, |world| {
        for _ in 0..2 {
            run_one_second(world);
            let server = Server::Process(server.into());
            Probe::spawn(world, 0, move |cx| _ = cx.call(server, "?".into(), None));
        }
    });
    assert_eq!(error, CallError::Failed(Failure::Overloaded));
    assert_eq!(world.violations(), []);
}

/// A cluster in which one request brings a node to its limit, which justifies `Overloaded`.
fn cluster_with_one_slot() -> World {
    let mut config = Config::default();
    config.calls.max_served = 1;
    cluster_with(config).0
}

fn violation_kinds(world: &World) -> Vec<ViolationKind> {
    world.violations().iter().map(|violation| violation.kind).collect()
}

#[test]
fn a_call_that_has_begun_and_fails_as_overloaded_is_reported() {
    let mut world = cluster_with_one_slot();
    let (server, _) = Probe::spawn(&mut world, 1, |_| {});
    world.rule(|it: &InFlight<'_>| match it.frame {
        Frame::Reply { header, .. } => {
            let mut header = header.clone();
            header.failure = Some(Failure::Overloaded);
            rewrite(Frame::Reply { header, payload: Bytes::new() })
        }
        _ => Verdict::Pass,
    });

    let error = error_of_call(&mut world, server, |_| {});
    assert_eq!(error, CallError::Failed(Failure::Overloaded));
    assert_eq!(violation_kinds(&world), [ViolationKind::Call]);
}

#[test]
fn a_server_that_acts_on_a_request_and_then_refuses_it_is_reported() {
    #[derive(Debug)]
    struct Refuser {
        acts_first: bool,
    }

    impl Actor for Refuser {
        fn handle(&mut self, cx: &mut ActorContext<'_>, input: Input) {
            let Input::Request { reply_to, .. } = input else { return };
            if self.acts_first {
                cx.send_after(Duration::from_secs(3_600), cx.me(), Bytes::new());
            }
            cx.reply(reply_to, Err(Failure::Overloaded));
        }
    }

    let run = |acts_first| {
        let mut world = cluster_with_one_slot();
        let server = world.spawn(1, Refuser { acts_first }).unwrap();
        let error = error_of_call(&mut world, server, |_| {});
        assert_eq!(error, CallError::Failed(Failure::Overloaded));
        violation_kinds(&world)
    };
    assert_eq!(run(false), []);
    assert_eq!(run(true), [ViolationKind::Call]);
}

#[test]
fn a_message_for_a_process_of_an_earlier_incarnation_is_reported_if_delivered() {
    let found = |diverted: bool| {
        let (mut world, _) = cluster();
        // The workload can address a former process only if it has addressed it before.
        deed(&mut world, 0, 1, Deed::Send(remote(1), ROAD, 1));
        world.crash(1);
        world.restart(1, Restart { keep_state: true, new_address: false });
        world.run_for(Duration::from_secs(30));

        // With `diverted`, readdress the message to the new incarnation.
        let birth = world.processes(1)[0].birth;
        world.rule(move |frame| match frame.frame {
            Frame::App { destination: Destination::Process(at), payload } if diverted => {
                let at = ProcessAt { birth, ..*at };
                let destination = Destination::Process(at);
                let payload = payload.clone();
                rewrite(Frame::App { destination, payload })
            }
            _ => Verdict::Pass,
        });

        let former = Aim::Process { node: 1, pick: 1, former: true };
        deed(&mut world, 0, 1, Deed::Send(former, ROAD, 1));
        let undeliverable = world.process_traffic(1).undeliverable;
        assert_eq!(undeliverable, u64::from(!diverted));
        world.violations().iter().map(|violation| violation.kind).collect::<Vec<_>>()
    };

    assert_eq!(found(false), []);
    assert_eq!(found(true), [ViolationKind::Misdelivered]);
}

fn pass_all(_: &InFlight<'_>) -> Verdict {
    Verdict::Pass
}

fn rewrite(frame: Frame) -> Verdict {
    Verdict::Rewrite(Box::new(frame))
}

/// A monitored process exits. One rule falsifies the exit reason, and another drops all signals.
#[test]
fn false_and_missing_signals_of_monitors_are_reported() {
    let watch = |world: &mut World| {
        deed(world, 0, 1, Deed::Watch(remote(1), ROAD));
        deed(world, 1, 1, Deed::End(Ending::Own(1)));
    };
    assert_eq!(found(pass_all, watch), []);

    let falsify = |frame: &InFlight<'_>| match frame.frame {
        Frame::Signal(message) => match &**message {
            ProcessMessage::Down { monitor, .. } => {
                let monitor = *monitor;
                let reason = ExitReason::Normal;
                rewrite(Frame::Signal(ProcessMessage::Down { monitor, reason }.into()))
            }
            _ => Verdict::Pass,
        },
        _ => Verdict::Pass,
    };
    assert_eq!(found(falsify, watch), [ViolationKind::Monitor]);

    let drop_rule = |frame: &InFlight<'_>| match frame.frame {
        Frame::Signal(_) => Verdict::Drop,
        _ => Verdict::Pass,
    };
    assert_eq!(found(drop_rule, watch), [ViolationKind::Untold]);
}

fn signal_to(frame: &InFlight<'_>) -> Option<ProcessMessage> {
    match frame.frame {
        Frame::Signal(message) => Some((**message).clone()),
        _ => None,
    }
}

#[test]
fn monitors_that_a_later_message_overtakes_are_reported() {
    let watch = |world: &mut World| {
        Work::Deed { node: 0, process: 1, deed: Box::new(Deed::Watch(remote(1), ROAD)) }
            .perform(world);
        deed(world, 0, 1, Deed::Send(remote(1), ROAD, 1));
        deed(world, 1, 1, Deed::End(Ending::Own(1)));
    };
    assert_eq!(found(pass_all, watch), []);

    let late = |frame: &InFlight<'_>| match signal_to(frame) {
        Some(ProcessMessage::Monitor { .. }) => Verdict::Delay(Duration::from_secs(3)),
        _ => Verdict::Pass,
    };
    assert_eq!(found(late, watch), [ViolationKind::Monitor]);
}

#[test]
fn exit_signals_and_links_reordered_with_messages_are_reported() {
    // The process sends messages before and after these signals.
    let exit = |world: &mut World| deed(world, 0, 1, Deed::Exit { whom: remote(1), kill: false });
    let link = |world: &mut World| deed(world, 0, 1, Deed::Link(remote(1)));
    let late = |frame: &InFlight<'_>| match signal_to(frame) {
        Some(_) => Verdict::Delay(Duration::from_millis(500)),
        None => Verdict::Pass,
    };

    assert_eq!(found(pass_all, exit), []);
    assert_eq!(found(late, exit), [ViolationKind::Order]);
    assert_eq!(found(pass_all, link), []);
    assert_eq!(found(late, link), [ViolationKind::Order]);

    // The reverse case: the signal overtakes the message that was sent before it.
    let mut first = true;
    let late_message = move |frame: &InFlight<'_>| match frame.frame {
        Frame::App { .. } if std::mem::take(&mut first) => {
            Verdict::Delay(Duration::from_millis(500))
        }
        _ => Verdict::Pass,
    };
    assert_eq!(found(late_message, exit), [ViolationKind::Order]);
}

#[test]
fn exits_without_a_cause_and_one_sided_links_are_reported() {
    let link = |world: &mut World| {
        deed(world, 0, 1, Deed::Link(remote(1)));
        deed(world, 1, 1, Deed::End(Ending::Own(1)));
    };
    assert_eq!(found(pass_all, link), []);

    let falsify = |frame: &InFlight<'_>| match signal_to(frame) {
        Some(ProcessMessage::Exit { from, to, linked, .. }) => {
            let reason = ExitReason::other(b"no such thing").unwrap();
            let message = ProcessMessage::Exit { from, to, reason, linked };
            rewrite(Frame::Signal(message.into()))
        }
        _ => Verdict::Pass,
    };
    assert_eq!(found(falsify, link), [ViolationKind::Exit]);

    let drop_rule = |frame: &InFlight<'_>| match signal_to(frame) {
        Some(ProcessMessage::Link { .. }) => Verdict::Drop,
        _ => Verdict::Pass,
    };
    let only_link = |world: &mut World| deed(world, 0, 1, Deed::Link(remote(1)));
    assert_eq!(found(drop_rule, only_link), [ViolationKind::Order, ViolationKind::Link]);
}

/// The server exits instead of replying. One rule turns that failure into a reply, and another
/// drops it.
#[test]
fn wrong_and_missing_replies_are_reported() {
    let ask = |world: &mut World| {
        let manner = Manner::Ends;
        let timeout = None;
        let road = ROAD;
        deed(world, 0, 1, Deed::Ask { whom: remote(1), function: false, manner, timeout, road });
    };
    assert_eq!(found(pass_all, ask), []);

    let falsify = |frame: &InFlight<'_>| match frame.frame {
        Frame::Reply { header, .. } => {
            let mut header = header.clone();
            header.failure = None;
            rewrite(Frame::Reply { header, payload: Bytes::from_static(b"42") })
        }
        _ => Verdict::Pass,
    };
    assert_eq!(found(falsify, ask), [ViolationKind::Call]);

    let drop_rule = |frame: &InFlight<'_>| match frame.frame {
        Frame::Reply { .. } => Verdict::Drop,
        _ => Verdict::Pass,
    };
    assert_eq!(found(drop_rule, ask), [ViolationKind::Untold]);
}

#[test]
fn misdelivered_reordered_and_duplicated_messages_are_reported() {
    let send_messages = |world: &mut World| deed(world, 0, 1, Deed::Send(remote(1), ROAD, 4));
    assert_eq!(found(pass_all, send_messages), []);

    let diverts = |frame: &InFlight<'_>| match frame.frame {
        Frame::App { destination: Destination::Process(at), payload } => {
            let at = ProcessAt { serial: Serial(1), ..*at };
            let destination = Destination::Process(at);
            let payload = payload.clone();
            rewrite(Frame::App { destination, payload })
        }
        _ => Verdict::Pass,
    };
    assert_eq!(found(diverts, send_messages), [ViolationKind::Misdelivered]);

    let is_app = |frame: &InFlight<'_>| matches!(frame.frame, Frame::App { .. });
    let duplicate =
        move |frame: &InFlight<'_>| if is_app(frame) { Verdict::Duplicate } else { Verdict::Pass };
    assert_eq!(found(duplicate, send_messages), [ViolationKind::Duplicate]);

    // Without an ordering key any order is allowed, but duplicates are still violations.
    let by_any_lane = Road { channel: 2, key: None };
    let send_unordered =
        |world: &mut World| deed(world, 0, 1, Deed::Send(remote(1), by_any_lane, 4));
    assert_eq!(found(pass_all, send_unordered), []);
    assert_eq!(found(duplicate, send_unordered), [ViolationKind::Duplicate]);

    let mut count = 0;
    let late = move |frame: &InFlight<'_>| {
        count += u32::from(is_app(frame));
        match is_app(frame) && count == 2 {
            true => Verdict::Delay(Duration::from_millis(50)),
            false => Verdict::Pass,
        }
    };
    assert_eq!(found(late, send_messages), [ViolationKind::Order]);
}

/// Sends one acknowledged message from node 0 to node 1 on each of two channels.
fn send_reliable_messages(world: &mut World, label: Option<u8>) {
    for (channel, count) in [(ChannelId(1), 1), (ChannelId(2), 1)] {
        let key = Some(0);
        let expires = None;
        Work::Parcels { from: 0, to: 1, channel, key, label, expires, count }.perform(world);
    }
}

#[test]
fn false_acknowledgements_and_repeated_deliveries_are_reported() {
    let send = |world: &mut World| send_reliable_messages(world, None);
    assert_eq!(found(pass_all, send), []);

    // The receiver acknowledges a payload that was never sent.
    let swaps = |frame: &InFlight<'_>| match frame.frame {
        Frame::Reliable { header, .. } => {
            let header = header.clone();
            rewrite(Frame::Reliable { header, payload: Bytes::from_static(b"other") })
        }
        _ => Verdict::Pass,
    };
    assert_eq!(found(swaps, send), [ViolationKind::Acknowledgement]);

    // Dropping the acknowledgements forces retransmissions. Each gets a new sequence number.
    let mut sequence = 0;
    let renumbers = move |frame: &InFlight<'_>| match frame.frame {
        Frame::Control(ControlMessage::Acknowledge(_)) => Verdict::Drop,
        Frame::Reliable { header, payload } => {
            sequence += 1;
            let mut header = header.clone();
            header.sequence = sequence;
            let payload = payload.clone();
            rewrite(Frame::Reliable { header, payload })
        }
        _ => Verdict::Pass,
    };
    assert_eq!(found(renumbers, send), [ViolationKind::Duplicate]);
}

#[test]
fn a_message_that_expires_too_early_is_reported() {
    let (world, _) = cluster();
    let found = |expires: Option<Duration>| {
        let to = world.hosts()[1].name().id();
        let channel = ChannelId::DEFAULT;
        let destination = Destination::Inbox;
        let parcel = Parcel { from: 0, life: 1, to: 1, label: None, order: None, number: 1 };
        let payload = Said::Parcel(parcel).write();
        let send = SendReliable { channel, destination, expires, ..SendReliable::new(to, payload) };
        let ticket = Ticket(1);
        let command = Command::SendReliable(send.into());
        let result = Err(CommandError::NotAcknowledged(to));
        let expired = Action::Reply { ticket, result };
        let sent = Event::Command { ticket, command };
        check_history(&mut Acknowledged::default(), &world, &[sent], &[expired])
    };

    // No time passes in this history, so only a lifetime of zero has expired.
    assert_eq!(found(Some(Duration::ZERO)), []);
    assert_eq!(found(None), [ViolationKind::Acknowledgement]);
}

/// The first message is delayed. With `strips_order`, the second loses its causal dependency on it,
/// and is delivered first.
#[test]
fn a_violated_causal_order_is_reported() {
    let delay_first = |strips_order: bool| {
        move |frame: &InFlight<'_>| match frame.frame {
            Frame::Reliable { header, payload } => {
                let causal = header.causal.as_ref().unwrap();
                if causal.number == 1 {
                    return Verdict::Delay(Duration::from_millis(500));
                }
                let mut header = header.clone();
                if let Some(causal) = header.causal.as_mut().filter(|_| strips_order) {
                    causal.after = Default::default();
                }
                let payload = payload.clone();
                rewrite(Frame::Reliable { header, payload })
            }
            _ => Verdict::Pass,
        }
    };

    let send = |world: &mut World| send_reliable_messages(world, Some(0));
    assert_eq!(found(delay_first(false), send), []);
    assert_eq!(found(delay_first(true), send), [ViolationKind::Causality]);
}

#[test]
fn a_violated_lane_order_is_reported() {
    let delay_first = |strips_order: bool| {
        move |frame: &InFlight<'_>| match frame.frame {
            Frame::Reliable { header, .. } if header.sequence == 1 => {
                Verdict::Delay(Duration::from_millis(500))
            }
            Frame::Reliable { header, payload } => {
                let mut header = header.clone();
                if let Some(order) = header.terms.order.as_mut().filter(|_| strips_order) {
                    (order.order, order.after) = (header.sequence, None);
                }
                let payload = payload.clone();
                rewrite(Frame::Reliable { header, payload })
            }
            _ => Verdict::Pass,
        }
    };

    // The channel has several lanes, and the first message is delayed, so the second one overtakes
    // it.
    let send = |world: &mut World| {
        let from = 0;
        let to = 1;
        let label = None;
        let expires = None;
        let count = 2;
        let channel = ChannelId(2);
        let key = Some(1);
        Work::Parcels { from, to, channel, key, label, expires, count }.perform(world);
    };

    assert_eq!(found(delay_first(false), send), []);
    assert_eq!(found(delay_first(true), send), [ViolationKind::Order]);
}

#[test]
fn repeated_and_late_node_signals_are_reported() {
    let (world, truth) = cluster();
    let process = world.processes(0)[0].serial;
    let peer = world.hosts()[1].node().unwrap();
    let instance = peer.instance();
    let spec = peer.spec().clone();
    let unknown =
        Instance { node: world.hosts()[2].name().id(), incarnation: instance.incarnation };
    let told = |signal: Signal| Action::Signal { process, signal };
    let up = told(Signal::NodeUp { instance, spec });
    let down = told(Signal::NodeDown { instance, reason: CloseReason::Broken });
    let other = told(Signal::NodeDown { instance: unknown, reason: CloseReason::Broken });
    let target = world.processes(1)[0].into();
    let reason = ExitReason::NoConnection;
    let late = told(Signal::Down { number: 1, target, reason, tag: 0 });

    let found = |actions: &[Action]| {
        let filter = partisan_proto::interface::NodeFilter { tag: None, present: true };
        let act = ProcessAct::MonitorNodes(filter).into();
        let event = Event::Process { process, act };
        check_history(&mut NodeNews::new(truth.clone()), &world, &[event], actions)
    };

    // Up and down may alternate. The violations are a second up, a down without an up, and a
    // monitor that fires after its node's down.
    assert_eq!(found(&[up.clone(), down.clone(), up.clone()]), []);
    assert_eq!(found(&[up.clone(), up.clone()]), [ViolationKind::Alternation]);
    assert_eq!(found(&[other]), [ViolationKind::Alternation]);
    assert_eq!(found(&[up, down, late]), [ViolationKind::Alternation]);
}

/// Injects a bug: exit signals are delayed, so that later messages of their sender overtake them.
fn delay_exits(world: &mut World) {
    world.rule(|flying| match flying.frame {
        Frame::Signal(message) if matches!(**message, ProcessMessage::Exit { .. }) => {
            Verdict::Delay(Duration::from_millis(200))
        }
        _ => Verdict::Pass,
    });
}

#[test]
fn a_message_that_overtakes_an_exit_signal_is_reported() {
    let load = Load::Processes;
    let span = Duration::from_secs(20);
    let found = |seed, prepare| {
        let run = Scenario { seed, nodes: 3, load, span, prepare, ..Scenario::default() };
        run.run().violations.first().map(|violation| (seed, violation.kind))
    };

    let (seed, kind) =
        (0..10).find_map(|seed| found(seed, Some(delay_exits as fn(&mut World)))).unwrap();
    assert_eq!(kind, ViolationKind::Order);
    assert_eq!(found(seed, None), None);
}
