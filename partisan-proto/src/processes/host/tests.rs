//! Unit tests of output queues, urgent signals, shutdown, panics and the directory.

use alloc::boxed::Box;
use alloc::vec::Vec;

use bytes::Bytes;

use super::stop::Role;
use super::*;
use crate::interface::{Lane, ProcessAct, Send, Signal};
use crate::processes::behaviour::Report;
use crate::processes::leases::LEASE_SERVER;
use crate::processes::testing::{name, process};
use crate::processes::{Actor, ActorContext, Effect, Input, MAX_PANICS};
use crate::types::{
    CallError, ChannelId, Duration, ExitReason, Incarnation, Instant, NodeId, ProcessId, Serial,
    Target,
};
use crate::wire::Destination;

const NOW: Instant = Instant::ZERO;
const SECOND: Duration = Duration::from_secs(1);

fn output() -> Output {
    Output::new(process(1, 1), None)
}

fn send(target: impl Into<Target>, text: &'static str) -> Effect {
    let target = target.into();
    let to = target.node();
    let destination = Destination::of(&target);
    let channel = ChannelId::DEFAULT;
    Effect::Send(Send { to, channel, key: None, destination, relay: false, payload: text.into() })
}

fn call(number: u64, server: ProcessId, timeout: Duration) -> Effect {
    let server = server.into();
    let payload = Bytes::new();
    let lane = Lane::default();
    Effect::Act(ProcessAct::Call { number, server, payload, timeout: Some(timeout), lane })
}

/// Whether the effect may be tried immediately.
fn is_admitted(output: &mut Output, effect: Effect) -> bool {
    output.admit(|| NOW, effect, |_| None).is_some()
}

/// Performs an effect whose destination is at capacity.
fn block(output: &mut Output, effect: Effect) -> Option<Send> {
    let effect = output.admit(|| NOW, effect, |_| None)?;
    output.on_blocked(NOW, effect, |name| (name == "me").then_some(Serial(1)))
}

/// Unblocks all destinations. Returns the payloads that are sent, and the other [`Due`] items.
fn drain(output: &mut Output) -> (Vec<Bytes>, Vec<Due>) {
    let mut sent = Vec::new();
    let mut rest = Vec::new();
    while let Some(due) = output.poll(NOW) {
        match due {
            Due::Head(place) => {
                if let Some(Effect::Send(send)) = output.take(NOW, place) {
                    sent.push(send.payload);
                }
            }
            due => rest.push(due),
        }
    }
    (sent, rest)
}

#[test]
fn effects_wait_only_behind_those_for_the_same_destination() {
    let mut output = output();
    block(&mut output, send(process(2, 7), "a"));
    assert!(!is_admitted(&mut output, send(process(2, 7), "b")));
    assert!(!is_admitted(&mut output, Effect::Act(ProcessAct::Link(process(2, 7)))));
    assert!(is_admitted(&mut output, send(process(2, 8), "other process")));
    assert!(is_admitted(&mut output, send(process(3, 7), "other node")));
    assert_eq!(drain(&mut output).0, ["a", "b"]);
    assert!(output.is_idle());
}

#[test]
fn a_name_and_an_identifier_on_a_peer_keep_their_order() {
    let mut output = output();
    let named = || (NodeId::from_u64(2), name("server"));
    block(&mut output, send(named(), "a"));
    block(&mut output, send(named(), "b"));
    assert!(!is_admitted(&mut output, send(process(2, 7), "c")));
    assert!(!is_admitted(&mut output, send(named(), "d")));
    assert_eq!(drain(&mut output).0, ["a", "b", "c", "d"]);
}

#[test]
fn a_queued_call_times_out_or_is_sent_with_its_remaining_timeout() {
    let mut output = output();
    block(&mut output, send(process(2, 7), "a"));
    for (number, seconds) in [(1, 1), (2, 5), (3, 5)] {
        assert!(!is_admitted(&mut output, call(number, process(2, 7), SECOND * seconds)));
    }
    assert!(is_admitted(&mut output, Effect::Act(ProcessAct::Abandon { number: 2 })));
    assert_eq!(output.wake_at(), Some(NOW + SECOND));

    let now = NOW + SECOND;
    let timeout = Signal::Answer { number: 1, result: Err(CallError::Timeout) };
    assert!(matches!(output.poll(now), Some(Due::Signal(signal)) if signal == timeout));
    let mut left = Vec::new();
    while let Some(Due::Head(place)) = output.poll(now) {
        if let Some(Effect::Act(ProcessAct::Call { number, timeout, .. })) = output.take(now, place)
        {
            left.push((number, timeout));
        }
    }
    assert_eq!(left, [(3, Some(SECOND * 4))]);
}

#[test]
fn an_actor_exits_after_its_output_has_drained() {
    let mut output = output();
    block(&mut output, send(process(2, 7), "a"));

    assert!(!is_admitted(&mut output, Effect::End(ExitReason::Normal)));
    assert!(!is_admitted(&mut output, send(process(3, 7), "after the end")));
    assert_eq!(output.lost(), Some(Report::OutputLost { effects: 1 }));

    let (sent, rest) = drain(&mut output);
    assert_eq!(sent, ["a"]);
    assert!(matches!(rest[..], [Due::End(ExitReason::Normal)]));
}

#[test]
fn the_output_of_a_crashed_actor_is_dropped_after_its_grace() {
    let mut output = output();
    block(&mut output, send(process(2, 7), "a"));
    assert!(!is_admitted(&mut output, Effect::End(ExitReason::panicked("a bug"))));
    assert!(matches!((output.poll(NOW), output.poll(NOW)), (Some(Due::Head(_)), None)));

    let late = NOW + CRASH_GRACE;
    assert_eq!(output.wake_at(), Some(late));
    assert!(matches!(output.poll(late), Some(Due::Report(Report::OutputLost { effects: 1 }))));
    assert!(matches!(output.poll(late), Some(Due::End(ExitReason::Panicked(_)))));
    assert!(output.is_idle());
}

#[test]
fn the_output_of_a_library_server_is_bounded_across_all_destinations() {
    let mut output = Output::new(process(1, 1), Some(&name(LEASE_SERVER)));
    let payload = Bytes::from(alloc::vec![0; 1 << 20]);
    for peer in 2..1_000 {
        let Effect::Send(send) = send(process(peer, 7), "") else { unreachable!() };
        block(&mut output, Effect::Send(Send { payload: payload.clone(), ..send }));
    }
    assert_eq!(drain(&mut output).0.len(), OUTPUT_BYTES_MAX >> 20);
}

#[test]
fn a_step_runs_on_the_node_thread_only_if_atomicity_requires_it() {
    let message = || send(process(1, 2), "");
    let call = || call(1, process(1, 2), SECOND);
    let timer = |after| {
        let target = process(1, 1).into();
        let payload = Bytes::new();
        Effect::Act(ProcessAct::SendAfter { number: 2, after, target, payload })
    };

    assert_eq!(Scope::of(&[call(), timer(SECOND), call()]), Scope::Acts);
    assert_eq!(Scope::of(&[timer(SECOND), message(), call()]), Scope::Messages);
    assert_eq!(Scope::of(&[message(), timer(Duration::ZERO)]), Scope::Messages);
    for first in [call(), timer(Duration::ZERO), Effect::Register(name("a"))] {
        assert_eq!(Scope::of(&[first, message()]), Scope::Node);
    }
    assert_eq!(Scope::of(&[message(), Effect::End(ExitReason::Normal)]), Scope::Node);
}

#[test]
fn an_actor_is_paused_and_then_terminated_at_its_output_limits() {
    // The target is a remote process, and then the actor itself, which causes no pause.
    for target in [Target::from(process(2, 7)), Target::from((NodeId::from_u64(1), name("me")))] {
        let mut output = output();
        let is_itself = target.node() == NodeId::from_u64(1);
        for count in 0..OUTPUT_MAX {
            assert_eq!(output.is_congested(), count >= OUTPUT_PAUSE && !is_itself);
            output.on_step(None);
            assert_eq!(block(&mut output, send(target.clone(), "a")).is_some(), is_itself);
        }
        assert!(!output.is_ending());

        output.on_step(None);
        assert!(block(&mut output, send(target, "too much")).is_none());
        let rest = drain(&mut output).1;
        let [Due::Report(report), Due::End(ExitReason::SystemLimit)] = &rest[..] else {
            panic!("{rest:?}");
        };
        assert_eq!(*report, Report::OutputLimit { effects: OUTPUT_MAX });
    }
}

#[test]
fn a_library_server_drops_output_for_a_stalled_peer_and_keeps_running() {
    let mut output = Output::new(process(1, 1), Some(&name(LEASE_SERVER)));
    let Effect::Send(long) = send(process(2, 7), "") else { unreachable!() };
    let long = Send { payload: alloc::vec![0; 1 << 20].into(), ..long };
    for _ in 0..1_000 {
        output.on_step(None);
        block(&mut output, Effect::Send(long.clone()));
    }

    assert!(!is_admitted(&mut output, call(1, process(2, 7), SECOND)));
    assert!(!output.is_congested() && is_admitted(&mut output, send(process(3, 7), "other peer")));

    let (sent, rest) = drain(&mut output);

    // The queue for one destination takes 16 MiB.
    assert_eq!(sent.len(), 16);
    let is_reported = matches!(
        rest[..],
        [Due::Report(Report::OutputFailed { .. }), Due::Signal(Signal::Answer { number: 1, .. })]
    );
    assert!(is_reported, "{rest:?}");
}

#[derive(Debug)]
struct Awaits(u64);

impl Actor for Awaits {
    fn handle(&mut self, _: &mut ActorContext<'_>, _: Input) {}

    fn awaits(&self, number: u64) -> bool {
        number == self.0
    }
}

#[test]
fn a_down_signal_overtakes_only_messages_from_other_nodes_unless_awaited() {
    let target = process(2, 7).into();
    let reason = ExitReason::Normal;
    let down = Signal::Down { number: 1, target, reason, tag: 0 };
    let timer = Signal::Timer { number: 2, payload: Bytes::new() };
    let mailbox = |from| {
        [Queued::Work(NodeId::from_u64(from)), Queued::Signal(&down), Queued::Signal(&timer)]
    };

    // The `Down` (position 1) is for a process of node 2, and has the number 1. It is behind a
    // message from the given node, and before the timer (position 2).
    assert_eq!(urgent_signal(&Awaits(0), mailbox(3)), Some(1));
    assert_eq!(urgent_signal(&Awaits(0), mailbox(2)), Some(2));
    assert_eq!(urgent_signal(&Awaits(1), mailbox(2)), Some(1));
}

#[test]
fn shutdown_stops_unsupervised_processes_then_orphans_then_services() {
    let mut stop = Stop::new(NOW, SECOND * 5);
    let [service, supervisor, child, orphan] = [1, 2, 3, 4].map(Serial);
    stop.add(service, Role::Service);
    stop.add(supervisor, Role::Unsupervised);
    stop.add(child, Role::ChildOf(supervisor));
    stop.add(orphan, Role::ChildOf(supervisor));

    assert_eq!(stop.poll(NOW, false), Some(StopStep::Ask(supervisor)));
    stop.on_ended(child);
    assert_eq!(stop.poll(NOW, false), None);
    stop.on_ended(supervisor);
    assert_eq!(stop.poll(NOW, false), Some(StopStep::Ask(orphan)));
    assert_eq!(stop.poll(NOW + SECOND * 4, false), None);

    let late = stop.wake_at();
    assert_eq!(stop.poll(late, false), Some(StopStep::Kill(orphan)));
    stop.on_ended(orphan);
    assert_eq!(stop.poll(late, false), Some(StopStep::Ask(service)));
    stop.on_ended(service);
    assert_eq!(stop.poll(late, true), None, "replies are still queued");
    assert_eq!(stop.poll(late + SECOND, true), Some(StopStep::Goodbye));
}

#[test]
fn a_hung_handler_neither_shortens_other_grace_periods_nor_extends_the_shutdown() {
    let mut stop = Stop::new(NOW, SECOND * 5);
    let [hung, slow, service] = [1, 2, 3].map(Serial);
    stop.add(hung, Role::Unsupervised);
    stop.add(slow, Role::Unsupervised);
    stop.add(service, Role::Service);

    let mut now = NOW;
    let mut kills = Vec::new();
    loop {
        stop.observe(now, false, |process| (process == hung).then_some(1));
        match stop.poll(now, false) {
            None => now = stop.wake_at(),
            Some(StopStep::Ask(_)) => {}
            Some(StopStep::Kill(process)) => {
                stop.on_ended(process);
                kills.push((process, now.since(NOW).as_millis()));
            }
            Some(StopStep::Goodbye) => break,
        }
    }

    assert_eq!(kills, [(hung, 5_000), (slow, 7_500), (service, 10_000)]);
}

const SUPERVISOR: Serial = Serial(1);

/// A shutdown that has asked its supervisor of the children 2 and 3 to exit. Process 9 is a service.
fn stop_of_a_tree(grace: Duration) -> Stop {
    let mut stop = Stop::new(NOW, grace);
    stop.add(SUPERVISOR, Role::Unsupervised);
    stop.add(Serial(2), Role::ChildOf(SUPERVISOR));
    stop.add(Serial(3), Role::ChildOf(SUPERVISOR));
    stop.add(Serial(9), Role::Service);
    assert_eq!(stop.poll(NOW, false), Some(StopStep::Ask(SUPERVISOR)));
    stop.with_supervisors(|it| it == SUPERVISOR)
}

fn exit(child: u64, reason: ExitReason) -> ProcessAct {
    ProcessAct::Exit { target: process(1, child).into(), reason }
}

#[test]
fn only_a_supervisors_shutdown_signal_to_a_child_that_can_finish_is_intercepted() {
    let mut stop = stop_of_a_tree(SECOND * 5);
    let shutdown = exit(3, ExitReason::Shutdown);
    assert!(!stop.intercept(NOW, process(1, 1), &exit(3, ExitReason::Kill), |_| true));
    assert!(!stop.intercept(NOW, process(1, 2), &shutdown, |_| true));
    assert!(!stop.intercept(NOW, process(1, 1), &shutdown, |_| false));
    assert!(!stop.intercept(NOW + SECOND * 5, process(1, 1), &shutdown, |_| true));

    assert!(stop.intercept(NOW, process(1, 1), &shutdown, |_| true));
    assert_eq!(stop.poll(NOW, false), Some(StopStep::Ask(Serial(3))));
}

#[test]
fn a_stuck_child_leaves_its_siblings_a_whole_grace_period() {
    let kills = kills_behind_a_stuck_child;
    assert_eq!(kills(SECOND * 5), [(3, 4_750), (1, 9_750), (2, 9_750), (9, 10_000)]);
    assert_eq!(kills(SECOND * 30), [(3, 29_750), (1, 59_750), (2, 59_750), (9, 60_000)]);
    assert_eq!(kills(SECOND), [(3, 950), (1, 1_950), (2, 1_950), (9, 2_000)]);
}

/// Each process that a shutdown kills, with the time in milliseconds.
fn kills_behind_a_stuck_child(grace: Duration) -> Vec<(u64, u128)> {
    let mut stop = stop_of_a_tree(grace);
    assert!(stop.intercept(NOW, process(1, 1), &exit(3, ExitReason::Shutdown), |_| true));

    let mut now = NOW;
    let mut kills = Vec::new();
    loop {
        match stop.poll(now, false) {
            None => now = stop.wake_at(),
            Some(StopStep::Ask(_)) => {}
            Some(StopStep::Kill(process)) => {
                stop.on_ended(process);
                kills.push((process.0, now.since(NOW).as_millis()));
            }
            Some(StopStep::Goodbye) => return kills,
        }
    }
}

#[test]
fn the_wait_for_a_handler_does_not_count_toward_the_timeout_of_a_nested_supervisor() {
    let mut stop = stop_of_a_tree(SECOND * 5);
    stop.add(Serial(4), Role::ChildOf(Serial(3)));
    assert!(!stop.intercept(NOW, process(1, 1), &exit(3, ExitReason::Shutdown), |_| false));
    assert!(stop.intercept(NOW, process(1, 3), &exit(4, ExitReason::Shutdown), |_| true));
    assert_eq!(stop.poll(NOW, false), Some(StopStep::Ask(Serial(4))));

    // The timeout of one second expires during a wait of three.
    assert!(stop.intercept(NOW + SECOND, process(1, 1), &exit(3, ExitReason::Kill), |_| false));
    assert_eq!(stop.poll(NOW + SECOND, false), None);
    stop.on_ended(Serial(4));
    assert_eq!(stop.poll(NOW + SECOND * 3, false), None);

    assert_eq!(stop.wake_at(), NOW + SECOND * 4);
    assert_eq!(stop.poll(stop.wake_at(), false), Some(StopStep::Kill(Serial(3))));
}

/// Runs a shutdown in which process 2 is a spared parent, up to its next kill. Returns the process, the reason
/// and the time in milliseconds.
fn next_kill_with_spared_parent(stop: &mut Stop, mut now: Instant) -> (u64, ExitReason, u128) {
    loop {
        observe_spared_parent(stop, now);
        match stop.poll(now, false) {
            None => now = stop.wake_at(),
            Some(StopStep::Kill(process)) => {
                let reason = stop.kill_reason(process);
                stop.on_ended(process);
                observe_spared_parent(stop, now);
                return (process.0, reason, now.since(NOW).as_millis());
            }
            Some(step) => assert_ne!(step, StopStep::Goodbye),
        }
    }
}

fn observe_spared_parent(stop: &mut Stop, now: Instant) {
    stop.observe_with(now, false, |_| None, |_| false, [Serial(2)].into_iter());
}

#[test]
fn parents_are_spared_unless_two_trees_have_children_that_trap_exits() {
    let mut stop = stop_of_a_tree(SECOND * 5);
    stop.add(Serial(5), Role::Unsupervised);
    for (supervisor, child) in [(3, 4), (5, 6), (6, 7)] {
        stop.add(Serial(child), Role::ChildOf(Serial(supervisor)));
    }
    let stop = stop.with_supervisors(|Serial(it)| [3, 5, 6].contains(&it));
    for (saving, can_spare) in [(&[][..], true), (&[2, 4], true), (&[7], true), (&[4, 7], false)] {
        let traps_exits = |Serial(it)| [1, 3, 5, 6, 9].contains(&it) || saving.contains(&it);
        assert_eq!(stop.can_spare_parents(traps_exits), can_spare, "{saving:?}");
    }
}

#[test]
fn a_spared_parent_ends_at_a_timeout_which_it_extends() {
    let mut stop = stop_of_a_tree(SECOND * 5);
    observe_spared_parent(&mut stop, NOW);
    assert!(!stop.intercept(NOW, process(1, 1), &exit(3, ExitReason::Shutdown), |_| false));
    assert!(stop.intercept(NOW + SECOND, process(1, 1), &exit(3, ExitReason::Kill), |_| false));

    let kills = [1, 1, 2].map(|at| next_kill_with_spared_parent(&mut stop, NOW + SECOND * at));
    let (shutdown, killed) = (ExitReason::Shutdown, ExitReason::Killed);
    assert_eq!(kills, [(2, shutdown, 1_000), (3, killed.clone(), 2_000), (1, killed, 6_000)]);
}

#[test]
fn a_spared_parent_postpones_a_handler_only_by_the_time_before_its_turn() {
    for (turn, deadline) in [(NOW, 4_750), (NOW + SECOND * 2, 6_750)] {
        let mut stop = stop_of_a_tree(SECOND * 5);
        observe_spared_parent(&mut stop, NOW);
        assert!(stop.intercept(turn, process(1, 1), &exit(3, ExitReason::Shutdown), |_| true));

        let kills = [turn, NOW + SECOND * 3, NOW + SECOND * 7]
            .map(|now| next_kill_with_spared_parent(&mut stop, now))
            .map(|(process, _, at)| (process, at));
        assert_eq!(kills, [(2, 2_500), (3, deadline), (1, 9_750)]);
    }
}

#[test]
fn only_a_slow_handler_that_serves_no_save_ends_a_spared_parent() {
    // Who is busy in which handlers, whose turn it is, and whether the parent ends.
    for (busy, handlers, turn, ends) in [
        (3, [1, 1], 3, true),
        (3, [1, 2], 3, false),
        (1, [1, 1], 3, false),
        (2, [1, 1], 3, false),
        (2, [1, 1], 2, true),
        (4, [1, 1], 3, true),
        (4, [1, 1], 4, false),
    ] {
        let traps_exits = |it| it == SUPERVISOR || it == Serial(4);
        let mut stop = stop_of_a_tree(SECOND * 5);
        stop.add(Serial(4), Role::ChildOf(SUPERVISOR));
        let act = exit(turn, ExitReason::Shutdown);
        assert_eq!(stop.intercept(NOW, process(1, 1), &act, |it| !traps_exits(it)), turn != 4);
        assert_eq!(stop.poll(NOW, false), (turn != 4).then_some(StopStep::Ask(Serial(turn))));

        let mut now = NOW;
        let steps = handlers.map(|handler| {
            let handler_of = |process| (process == Serial(busy)).then_some(handler);
            stop.observe(now, false, |_| None);
            stop.observe_with(now, false, handler_of, traps_exits, [Serial(2)].into_iter());
            let step = stop.poll(now, false);
            now = stop.wake_at();
            step
        });
        assert_eq!(steps, [None, ends.then_some(StopStep::Kill(Serial(2)))]);
    }
}

#[test]
fn a_timeout_that_begins_after_the_end_of_a_spared_parent_is_not_extended() {
    let mut stop = stop_of_a_tree(SECOND * 5);
    assert_eq!(next_kill_with_spared_parent(&mut stop, NOW).0, 2);

    for (at, reason) in [(3, ExitReason::Shutdown), (4, ExitReason::Kill)] {
        assert!(!stop.intercept(NOW + SECOND * at, process(1, 1), &exit(3, reason), |_| false));
    }
}

#[test]
fn a_used_up_grace_period_is_blamed_on_the_slowest_child() {
    let mut stop = stop_of_a_tree(SECOND * 5);
    let stopping = |child: &str, serial| Report::ChildStopping {
        child: child.into(),
        process: process(1, serial),
    };
    stop.on_report(NOW, process(1, 1), &stopping("slow", 3));
    stop.on_ended(Serial(3));
    assert_eq!(stop.poll(NOW + SECOND * 4, false), None);
    stop.on_report(NOW + SECOND * 4, process(1, 1), &stopping("store", 2));
    assert_eq!(stop.take_reports(), []);

    assert_eq!(stop.poll(stop.wake_at(), false), Some(StopStep::Kill(SUPERVISOR)));
    let report = Report::GraceUsedUp { child: "slow".into(), took: SECOND * 4 };
    assert!(alloc::format!("{report}").contains("`driver.process_grace`"));
    assert_eq!(stop.take_reports(), [(SUPERVISOR, report)]);
}

/// Panics in each call, until it has panicked `self.0` times.
#[derive(Debug)]
struct Panics(usize);

impl Panics {
    fn panic(&mut self, cx: &mut ActorContext<'_>) {
        cx.trap_exit(true);
        if self.0 > 0 {
            self.0 -= 1;
            panic!("{} left", self.0);
        }
    }
}

impl Actor for Panics {
    fn start(&mut self, cx: &mut ActorContext<'_>) {
        self.panic(cx);
    }

    fn handle(&mut self, _: &mut ActorContext<'_>, _: Input) {}

    fn panicked(&mut self, cx: &mut ActorContext<'_>, _: ExitReason) {
        self.panic(cx);
    }
}

#[test]
fn an_actor_keeps_its_effects_across_panics_and_exits_after_too_many() {
    for (panics, end) in [(MAX_PANICS, None), (MAX_PANICS + 1, Some("0 left"))] {
        let mut runner = Runner::new(Box::new(Panics(panics)), process(1, 1), None);
        let mut effects = Vec::new();
        let serials = &mut || Serial(2);
        runner.start(Step {
            now: NOW,
            serials,
            effects: &mut effects,
            mailboxes: None,
            catch: &catch_panic,
        });

        let reason = match effects.pop_if(|effect| matches!(effect, Effect::End(_))) {
            Some(Effect::End(reason)) => Some(reason),
            _ => None,
        };

        // One effect for each time that the actor was called.
        assert_eq!((effects.len(), reason), (MAX_PANICS + 1, end.map(ExitReason::panicked)));
    }
}

#[test]
fn processes_and_mailboxes_share_one_namespace() {
    let mut directory = Directory::new(Incarnation(1));
    directory.open("mail", 'm').unwrap();
    directory.add(Serial(1), 'a', Some(&name("a")), None).unwrap();
    assert_eq!(directory.open("a", 'x'), Err(NameRefused::OfProcess(Serial(1))));
    assert_eq!(directory.open("partisan.mail", 'x'), Err(NameRefused::Reserved));
    assert_eq!(directory.claim(&name("mail"), Serial(1)), Err(NameRefused::InUse));
    assert_eq!(directory.add(Serial(2), 'x', Some(&name("mail")), None), Err(NameRefused::InUse));
    assert!(!directory.contains(Serial(2)));

    directory.update(&name("mail"), Some(Serial(1)));
    directory.claim(&name("b"), Serial(1)).unwrap();
    assert_eq!((directory.close("b"), directory.named("mail")), (None, Some(&'m')));
    assert_eq!(directory.registered().collect::<Vec<_>>(), [("a", Serial(1)), ("b", Serial(1))]);
    assert_eq!(directory.remove(Serial(1)), Some('a'));
    assert_eq!((directory.named("a"), directory.named("b")), (None, None));
    assert_eq!(directory.mailboxes().collect::<Vec<_>>(), [&'m']);
}

#[test]
fn a_batch_of_inputs_stops_at_an_effect_or_when_the_actor_is_full() {
    /// Has an effect for the message "act", and is full after "fill".
    #[derive(Debug)]
    struct Taker(bool);

    impl Actor for Taker {
        fn handle(&mut self, cx: &mut ActorContext<'_>, input: Input) {
            match input {
                Input::Message { payload, .. } if payload == "act" => cx.trap_exit(true),
                Input::Message { payload, .. } => self.0 = payload == "fill",
                _ => {}
            }
        }

        fn takes_runs(&self) -> bool {
            true
        }

        fn is_full(&self) -> bool {
            self.0
        }
    }

    let mut runner = Runner::new(Box::new(Taker(false)), process(1, 1), None);
    let from = NodeId::from_u64(1);
    let channel = ChannelId::DEFAULT;
    let inputs = ["", "", "act", "", "fill", ""];
    let mut inputs =
        inputs.map(|it| Input::Message { from, channel, payload: it.into() }).into_iter();

    // The first batch ends with "act", and the second with "fill".
    for left in [3, 1] {
        assert!(runner.takes_run());
        let serials = &mut || Serial(0);
        let effects = &mut Vec::new();
        let catch = &|code: &mut dyn FnMut()| {
            code();
            Ok(())
        };
        runner.handle_run(Step { now: NOW, serials, effects, mailboxes: None, catch }, || {
            inputs.next()
        });
        assert_eq!(inputs.len(), left);
    }
    assert!(!runner.takes_run(), "a run would never take the signal that frees the actor");
}

#[test]
fn a_run_ends_once_it_has_offered_many_copies() {
    #[derive(Debug)]
    struct Forwarder;

    impl Actor for Forwarder {
        fn handle(&mut self, cx: &mut ActorContext<'_>, _: Input) {
            cx.count_copies(MAX_RUN_COPIES / 4);
        }

        fn takes_runs(&self) -> bool {
            true
        }
    }

    let mut runner = Runner::new(Box::new(Forwarder), process(1, 1), None);
    let mut inputs = (0..10).map(|number| Signal::Timer { number, payload: Bytes::new() });
    for copies in [MAX_RUN_COPIES, MAX_RUN_COPIES, MAX_RUN_COPIES / 2] {
        let serials = &mut || Serial(0);
        let effects = &mut Vec::new();
        let step = Step { now: NOW, serials, effects, mailboxes: None, catch: &catch_panic };
        runner.handle_run(step, || inputs.next().map(Input::Signal));
        assert_eq!(runner.copies(), copies);
    }
}
