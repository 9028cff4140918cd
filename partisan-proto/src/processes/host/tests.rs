//! Unit tests of output queues, urgent signals, shutdown, panics and the directory.

use alloc::boxed::Box;
use alloc::vec::Vec;

use bytes::Bytes;

use super::*;
use crate::interface::{Lane, ProcessAct, Send, Signal};
use crate::processes::behaviour::Report;
use crate::processes::behaviour::SystemRequest;
use crate::processes::leases::LEASE_SERVER;
use crate::processes::testing::{name, process};
use crate::processes::{Actor, ActorContext, Effect, Input, MAX_PANICS};
use crate::types::{
    CallError, ChannelId, Duration, ExitReason, Incarnation, Instant, LossCause, NodeId, ProcessId,
    Serial, Target,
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
    assert_eq!(output.on_exit(&Default::default()), Some(Report::OutputLost { effects: 1 }));

    let (sent, rest) = drain(&mut output);
    assert_eq!(sent, ["a"]);
    assert!(matches!(rest[..], [Due::End(ExitReason::Normal)]));
}

#[test]
fn the_output_of_a_crashed_actor_is_retried_after_its_grace_and_then_the_actor_exits() {
    let mut output = output();
    block(&mut output, send(process(2, 7), "a"));
    block(&mut output, send(process(2, 7), "b"));
    assert!(!is_admitted(&mut output, Effect::End(ExitReason::panicked("a bug"))));
    assert!(matches!((output.poll(NOW), output.poll(NOW)), (Some(Due::Head(_)), None)));
    output.begin_flush(NOW);
    assert!(!output.is_flushing());

    let late = NOW + CRASH_GRACE;
    assert_eq!((output.wake_at(), output.flush_at()), (Some(late), Some(late)));
    output.begin_flush(late);
    assert!(output.is_flushing());
    let (sent, rest) = drain(&mut output);
    assert_eq!(sent, ["a", "b"]);
    assert!(matches!(rest[..], [Due::End(ExitReason::Panicked(_))]));
}

#[test]
fn a_message_that_cannot_be_flushed_takes_only_its_own_queue_with_it() {
    let mut output = output();
    block(&mut output, send(process(2, 7), "a"));
    block(&mut output, call(1, process(2, 7), SECOND));
    block(&mut output, send(process(2, 8), "other"));

    let Some(Due::Head(place)) = output.poll(NOW) else { panic!() };
    output.discard(NOW, place);
    let (sent, rest) = drain(&mut output);
    assert_eq!(sent, ["other"]);
    assert!(matches!(
        rest[..],
        [Due::Lost(LossCause::SenderOverflow, 1), Due::Report(Report::OutputLost { effects: 2 })]
    ));
}

#[test]
fn a_resume_overtakes_queued_messages_but_no_other_system_request() {
    let system = |number, request: SystemRequest| {
        let Effect::Act(ProcessAct::Call { server, timeout, lane, .. }) =
            call(number, process(2, 7), SECOND)
        else {
            unreachable!()
        };
        let payload = request.write().unwrap();
        Effect::Act(ProcessAct::Call { number, server, payload, timeout, lane })
    };
    let mut output = output();
    block(&mut output, send(process(2, 7), "a"));

    assert!(is_admitted(&mut output, system(1, SystemRequest::Resume)));
    assert!(!is_admitted(&mut output, system(2, SystemRequest::Suspend)));
    assert!(!is_admitted(&mut output, system(3, SystemRequest::Resume)));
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
        let [Due::Lost(_, lost), Due::Report(report), Due::End(ExitReason::SystemLimit)] =
            &rest[..]
        else {
            panic!("{rest:?}");
        };
        assert_eq!(*report, Report::OutputLimit { effects: OUTPUT_MAX });
        // What the actor has sent to itself is in its mailbox, and counts there.
        assert_eq!(*lost, if is_itself { 1 } else { OUTPUT_MAX as u64 + 1 });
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
        [
            Due::Lost(LossCause::ServiceOverflow, 984),
            Due::Report(Report::OutputFailed { .. }),
            Due::Signal(Signal::Answer { number: 1, .. })
        ]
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
fn only_the_library_can_take_the_names_of_its_servers() {
    let mut directory = Directory::new(Incarnation(1));
    let leases = name(LEASE_SERVER);
    directory.add(Serial(1), 'a', None, None, false).unwrap();
    assert_eq!(directory.claim(&leases, Serial(1)), Err(NameRefused::Reserved));
    assert_eq!(directory.open(LEASE_SERVER, 'x'), Err(NameRefused::Reserved));
    assert_eq!(
        directory.add(Serial(2), 'x', Some(&leases), None, false),
        Err(NameRefused::Reserved)
    );

    assert_eq!(directory.add(Serial(2), 'b', Some(&leases), None, true), Ok(()));
}

#[test]
fn processes_and_mailboxes_share_one_namespace() {
    let mut directory = Directory::new(Incarnation(1));
    directory.open("mail", 'm').unwrap();
    directory.add(Serial(1), 'a', Some(&name("a")), None, false).unwrap();
    assert_eq!(directory.open("a", 'x'), Err(NameRefused::OfProcess(Serial(1))));
    assert_eq!(directory.open("partisan.mail", 'x'), Err(NameRefused::Reserved));
    assert_eq!(directory.claim(&name("mail"), Serial(1)), Err(NameRefused::InUse));
    assert_eq!(
        directory.add(Serial(2), 'x', Some(&name("mail")), None, false),
        Err(NameRefused::InUse)
    );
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
