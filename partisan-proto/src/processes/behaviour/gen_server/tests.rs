//! Tests of a single `GenServer`.

use alloc::string::{String, ToString};
use alloc::vec;
use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use super::*;
use crate::interface::{ProcessAct, Signal};
use crate::processes::behaviour::testing::{ask_system, step_caught};
use crate::processes::behaviour::{
    DEFAULT_HELD, Pending, Report, ServerRef, Severity, StateBytes, Status, SystemRequest, Term,
    TraceEvent, envelope,
};
use crate::processes::testing::{reports, why};
use crate::processes::{Effect, Solo};
use crate::types::{Failure, Instant, ProcessId, ReplyTo, Serial, Target};

/// Does what each call and cast says, and logs what happens.
#[derive(Debug, Default)]
struct Script {
    log: Vec<String>,
    init: Vec<Do>,
    owed: Option<Caller<String>>,
    panics_in_terminate: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum Do {
    Nothing,
    Reply(String),
    /// Defers the reply. A later [`Do::Owed`] supplies it.
    Owe,
    Owed(String),
    Timeout(u64),
    Continue(Vec<Self>),
    Stop(ExitReason),
    ReplyAndStop(String, ExitReason),
    Panic,
    Ignore,
    /// Cancels a monitor.
    Demonitor(u64),
}

impl Protocol for Script {
    type Call = (String, Do);
    type Reply = String;
    type Cast = (String, Do);
}

fn next(what: Do) -> Next<Script> {
    match what {
        Do::Timeout(after) => Next::Timeout(Duration::from_millis(after)),
        Do::Continue(then) => Next::Continue(then),
        Do::Stop(reason) => Next::Stop(reason),
        Do::Panic => panic!("boom"),
        _ => Next::Wait,
    }
}

impl GenServer for Script {
    type Continue = Vec<Do>;

    fn init(&mut self, _: &mut ActorContext<'_>) -> Init<Self> {
        match self.init.pop() {
            Some(Do::Ignore) => Init::Ignore,
            Some(what) => Init::Run(next(what)),
            None => Init::Run(Next::Wait),
        }
    }

    fn handle_call(
        &mut self,
        (label, what): (String, Do),
        from: Caller<String>,
        _: &mut ActorContext<'_>,
    ) -> CallResult<Self> {
        self.log.push(alloc::format!("call {label}"));
        match what {
            Do::Reply(reply) => CallResult::reply(reply),
            Do::ReplyAndStop(reply, reason) => CallResult::Reply(reply, Next::Stop(reason)),
            Do::Owe => {
                self.owed = Some(from);
                CallResult::later()
            }
            other => CallResult::NoReply(next(other)),
        }
    }

    fn handle_cast(
        &mut self,
        (label, what): (String, Do),
        cx: &mut ActorContext<'_>,
    ) -> Next<Self> {
        self.log.push(alloc::format!("cast {label}"));
        if let (Do::Owed(reply), Some(caller)) = (&what, self.owed.take()) {
            caller.reply(cx, reply);
        }
        if let Do::Demonitor(number) = what {
            cx.demonitor(number);
        }
        next(what)
    }

    fn handle_info(&mut self, info: Info, _: &mut ActorContext<'_>) -> Next<Self> {
        self.log.push(match info {
            Info::Message { payload, .. } => {
                alloc::format!("info {}", String::from_utf8_lossy(&payload))
            }
            Info::Signal(signal) => alloc::format!("info {signal:?}"),
        });
        Next::Wait
    }

    fn handle_continue(&mut self, mut then: Vec<Do>, _: &mut ActorContext<'_>) -> Next<Self> {
        self.log.push("continue".to_string());
        match (then.len(), then.pop()) {
            (1, Some(what)) => next(what),
            (_, Some(_)) => Next::Continue(then),
            (_, None) => Next::Wait,
        }
    }

    fn handle_timeout(&mut self, _: &mut ActorContext<'_>) -> Next<Self> {
        self.log.push("timeout".to_string());
        Next::Wait
    }

    fn terminate(&mut self, reason: &ExitReason, _: &mut ActorContext<'_>) {
        self.log.push(alloc::format!("terminate {reason}"));
        assert!(!self.panics_in_terminate, "in terminate");
    }

    fn state(&self) -> Option<Bytes> {
        postcard::to_allocvec(&self.log).ok().map(Bytes::from)
    }

    fn replace_state(&mut self, state: &[u8]) -> bool {
        postcard::from_bytes(state).map(|log| self.log = log).is_ok()
    }
}

type SoloScript = Solo<ServerProcess<Script>>;

fn running() -> SoloScript {
    Solo::start(ServerProcess::new(Script::default()))
}

fn log(solo: &SoloScript) -> Vec<&str> {
    solo.actor().engine().server().log.iter().map(String::as_str).collect()
}

fn cast(solo: &mut SoloScript, label: &str, what: Do) {
    solo.message(ServerRef::<Script>::write_cast(&(label.to_string(), what)).unwrap());
}

fn call(solo: &mut SoloScript, label: &str, what: Do) -> ReplyTo {
    solo.request(ServerRef::<Script>::write_call(&(label.to_string(), what)).unwrap())
}

fn system(solo: &mut SoloScript, request: SystemRequest) -> ReplyTo {
    solo.request(request.write().unwrap())
}

fn ask<R: Term>(solo: &mut SoloScript, request: SystemRequest) -> R {
    ask_system(solo, &request)
}

fn replied(solo: &mut SoloScript, request: ReplyTo) -> Option<String> {
    let reply = solo.take_reply(request)?;
    Some(ServerRef::<Script>::read_reply(&reply.unwrap()).unwrap())
}

const fn ms(span: u64) -> Duration {
    Duration::from_millis(span)
}

#[test]
fn casts_calls_and_infos_are_handled_in_order() {
    let mut solo = running();
    cast(&mut solo, "a", Do::Nothing);
    solo.message("hello");
    let request = call(&mut solo, "b", Do::Reply("x".into()));
    solo.run();
    assert_eq!(log(&solo), ["cast a", "info hello", "call b"]);
    assert_eq!(replied(&mut solo, request).as_deref(), Some("x"));
}

#[test]
fn a_timeout_fires_once_and_any_input_cancels_it() {
    let mut solo = running();
    cast(&mut solo, "a", Do::Timeout(20));
    solo.advance(ms(19));
    assert_eq!(log(&solo), ["cast a"]);
    solo.advance(ms(100));
    assert_eq!(log(&solo), ["cast a", "timeout"]);

    cast(&mut solo, "b", Do::Timeout(20));
    solo.advance(ms(10));
    solo.message("i");
    solo.advance(ms(100));
    assert_eq!(log(&solo)[2..], ["cast b", "info i"]);
    assert_eq!(solo.next_timer(), None);
}

#[test]
fn a_timeout_of_zero_fires_only_if_the_mailbox_is_empty() {
    let mut solo = running();
    cast(&mut solo, "a", Do::Timeout(0));
    cast(&mut solo, "b", Do::Nothing);
    solo.run();
    assert_eq!(log(&solo), ["cast a", "cast b"]);

    cast(&mut solo, "c", Do::Timeout(0));
    solo.run();
    assert_eq!(log(&solo)[2..], ["cast c", "timeout"]);
}

#[test]
fn continue_is_handled_before_the_mailbox_and_can_be_repeated() {
    let mut solo = running();
    cast(&mut solo, "a", Do::Continue(vec![Do::Timeout(5), Do::Nothing]));
    cast(&mut solo, "b", Do::Nothing);
    solo.run();
    assert_eq!(log(&solo), ["cast a", "continue", "continue", "cast b"]);
    assert_eq!(solo.next_timer(), None);
}

#[test]
fn a_server_can_reply_later() {
    let mut solo = running();
    let request = call(&mut solo, "a", Do::Owe);
    solo.run();
    assert_eq!(solo.take_reply(request), None);

    cast(&mut solo, "b", Do::Owed("late".into()));
    solo.run();
    assert_eq!(replied(&mut solo, request).as_deref(), Some("late"));
}

#[test]
fn a_reply_with_stop_is_sent_even_if_terminate_panics() {
    for panics in [false, true] {
        let server = Script { panics_in_terminate: panics, ..Script::default() };
        let mut solo = Solo::start(ServerProcess::new(server));

        let request = call(&mut solo, "a", Do::ReplyAndStop("bye".into(), ExitReason::Shutdown));
        step_caught(&mut solo);

        assert_eq!(log(&solo), ["call a", "terminate shutdown"]);
        assert_eq!(replied(&mut solo, request).as_deref(), Some("bye"));
        let reason =
            if panics { ExitReason::panicked("in terminate") } else { ExitReason::Shutdown };
        assert_eq!(solo.ended(), Some(&reason));
    }
}

#[test]
fn a_server_that_stops_without_replying_leaves_the_node_to_fail_the_call() {
    let mut solo = running();
    let request = call(&mut solo, "a", Do::Stop(why("why")));
    cast(&mut solo, "never", Do::Nothing);
    solo.run();
    assert_eq!(log(&solo), ["call a", "terminate why"]);
    assert_eq!(solo.take_reply(request), None, "its node answers with the reason");
    assert_eq!(solo.ended(), Some(&why("why")));
}

#[test]
fn a_panic_runs_terminate_and_then_exits() {
    let mut solo = running();
    let request = call(&mut solo, "a", Do::Panic);
    step_caught(&mut solo);
    assert_eq!(log(&solo), ["call a", "terminate panicked: boom"]);
    assert_eq!(solo.take_reply(request), None);
    assert_eq!(solo.ended(), Some(&ExitReason::panicked("boom")));
}

#[test]
fn the_start_request_is_answered_with_the_result_of_init() {
    let server = Script { init: vec![Do::Continue(vec![Do::Nothing])], ..Script::default() };
    let mut solo = Solo::start(ServerProcess::new(server).awaiting_start());
    cast(&mut solo, "early", Do::Nothing);
    solo.run();
    assert_eq!(log(&solo), Vec::<&str>::new(), "the server has not started");

    assert_eq!(ask::<Started>(&mut solo, SystemRequest::Start), Started::Running);
    assert_eq!(log(&solo), ["continue", "cast early"]);
    assert_eq!(ask::<Status>(&mut solo, SystemRequest::Status).parent, Some(solo.other()));
}

#[test]
fn init_can_ignore_the_start_fail_or_panic() {
    let with = |what| {
        let server = Script { init: vec![what], ..Script::default() };
        Solo::start(ServerProcess::new(server).awaiting_start())
    };

    let mut solo = with(Do::Ignore);
    assert_eq!(ask::<Started>(&mut solo, SystemRequest::Start), Started::Ignored);
    assert_eq!(solo.ended(), Some(&ExitReason::Normal));

    for (what, reason) in
        [(Do::Stop(why("no")), why("no")), (Do::Panic, ExitReason::panicked("boom"))]
    {
        let mut solo = with(what);
        let request = system(&mut solo, SystemRequest::Start);
        step_caught(&mut solo);
        assert_eq!(solo.take_reply(request), None, "its node answers with the reason");
        assert_eq!(solo.ended(), Some(&reason));
        assert_eq!(
            log(&solo),
            Vec::<&str>::new(),
            "a server that has not started is not terminated"
        );
    }
}

#[test]
fn enter_loop_does_not_call_init() {
    let server = Script { init: vec![Do::Panic], ..Script::default() };
    let mut solo = Solo::start(ServerProcess::enter_loop(server, Next::Timeout(ms(5))));
    solo.advance(ms(5));
    assert_eq!(log(&solo), ["timeout"]);
}

#[test]
fn a_server_that_traps_exits_stops_only_when_its_parent_or_node_exits() {
    let exit = |from| Signal::Exit { from, reason: why("x") };

    // `Serial(u64::MAX)` is `solo.other()`, which sends the start request and so is the parent.
    for above in [Serial(u64::MAX), Serial::NODE] {
        let mut solo = Solo::start(ServerProcess::new(Script::default()).awaiting_start());
        ask::<Started>(&mut solo, SystemRequest::Start);

        let stranger = ProcessId { serial: Serial(7), ..solo.me() };
        solo.signal(exit(stranger));
        solo.signal(exit(ProcessId { serial: above, ..solo.me() }));
        solo.run();

        assert!(log(&solo)[0].starts_with("info Exit"), "{:?}", log(&solo));
        assert_eq!(log(&solo)[1], "terminate x");
        assert_eq!(solo.ended(), Some(&why("x")));
    }
}

#[test]
fn a_stop_request_ends_the_server_with_its_reason() {
    let mut solo = running();
    let request = system(&mut solo, SystemRequest::Stop(ExitReason::Shutdown));
    solo.run();
    assert_eq!(log(&solo), ["terminate shutdown"]);
    assert_eq!(solo.take_reply(request), None);
    assert_eq!(solo.ended(), Some(&ExitReason::Shutdown));
}

#[test]
fn a_suspended_server_handles_only_system_requests() {
    let mut solo = running();
    ask::<()>(&mut solo, SystemRequest::Suspend);

    cast(&mut solo, "a", Do::Nothing);
    let request = call(&mut solo, "b", Do::Reply("x".into()));
    solo.run();
    assert_eq!(log(&solo), Vec::<&str>::new());
    let status: Status = ask(&mut solo, SystemRequest::Status);
    assert!(status.suspended && status.statistics.held == 2, "{status:?}");

    ask::<()>(&mut solo, SystemRequest::Resume);
    assert_eq!(log(&solo), ["cast a", "call b"]);
    assert_eq!(replied(&mut solo, request).as_deref(), Some("x"));
    let statistics = ask::<Status>(&mut solo, SystemRequest::Status).statistics;
    assert_eq!((statistics.calls, statistics.casts, statistics.held), (1, 1, 0));
}

#[test]
fn a_suspended_server_keeps_the_inputs_beyond_its_buffer() {
    let mut solo = running();
    ask::<()>(&mut solo, SystemRequest::Suspend);

    for _ in 0..=DEFAULT_HELD {
        cast(&mut solo, "a", Do::Nothing);
    }
    let request = call(&mut solo, "b", Do::Nothing);
    solo.signal(Signal::Exit {
        from: ProcessId { serial: Serial(7), ..solo.me() },
        reason: why("x"),
    });
    solo.run();

    assert_eq!(solo.take_reply(request), None);
    let statistics = ask::<Status>(&mut solo, SystemRequest::Status).statistics;
    assert_eq!((statistics.held, statistics.dropped), (DEFAULT_HELD as u64 + 2, 0));

    ask::<()>(&mut solo, SystemRequest::Resume);
    assert_eq!(log(&solo).len(), DEFAULT_HELD + 3);
    assert!(log(&solo)[DEFAULT_HELD + 2].starts_with("info Exit"));
}

#[test]
fn a_system_request_restarts_the_timeout_and_suspension_stops_it() {
    let mut solo = running();
    cast(&mut solo, "a", Do::Timeout(20));
    solo.advance(ms(10));

    ask::<Status>(&mut solo, SystemRequest::Status);
    solo.advance(ms(15));
    assert_eq!(log(&solo), ["cast a"]);

    ask::<()>(&mut solo, SystemRequest::Suspend);
    solo.advance(ms(100));
    assert_eq!(log(&solo), ["cast a"]);

    ask::<()>(&mut solo, SystemRequest::Resume);
    solo.advance(ms(19));
    assert_eq!(log(&solo), ["cast a"]);
    solo.advance(ms(1));
    assert_eq!(log(&solo), ["cast a", "timeout"]);
}

#[test]
fn the_state_can_be_read_and_replaced() {
    let mut solo = running();
    let state = StateBytes::new(&postcard::to_allocvec(&vec!["other".to_string()]).unwrap());
    assert!(ask::<bool>(&mut solo, SystemRequest::ReplaceState(state.clone().unwrap())));
    assert_eq!(log(&solo), ["other"]);
    assert_eq!(ask::<Option<StateBytes>>(&mut solo, SystemRequest::GetState), state);

    let bad = StateBytes::new(b"\xFF\xFF").unwrap();
    assert!(!ask::<bool>(&mut solo, SystemRequest::ReplaceState(bad)));
    assert_eq!(log(&solo), ["other"]);
}

#[test]
fn a_tracer_receives_the_inputs() {
    let mut solo = running();
    let tracer = ProcessId { serial: Serial(9), ..solo.me() };
    ask::<()>(&mut solo, SystemRequest::Trace(Some(tracer)));

    cast(&mut solo, "a", Do::Nothing);
    solo.run();
    ask::<()>(&mut solo, SystemRequest::Trace(None));
    cast(&mut solo, "b", Do::Nothing);
    solo.run();

    match &solo.take_effects()[..] {
        [Effect::Send(send)] => {
            let event = TraceEvent::Cast("(\"a\", Nothing)".into());
            assert_eq!(postcard::from_bytes::<TraceEvent>(&send.payload), Ok(event));
        }
        other => panic!("{other:?}"),
    }
}

#[test]
fn an_undecodable_call_is_rejected_and_an_undecodable_cast_becomes_an_info() {
    let mut solo = running();

    // An empty request, a call and a system request that do not decode, and an unknown kind.
    let refused = [
        solo.request(""),
        solo.request(&b"\x00\xFF"[..]),
        solo.request(&b"\x01\xFF"[..]),
        solo.request("raw"),
    ];
    solo.message(&b"\xFFgc\x01\xFF"[..]);
    solo.run();

    for request in refused {
        assert_eq!(solo.take_reply(request), Some(Err(Failure::NotUnderstood)));
    }
    assert_eq!(log(&solo), ["info \u{FFFD}gc\u{1}\u{FFFD}"]);
    let statistics = ask::<Status>(&mut solo, SystemRequest::Status).statistics;
    assert_eq!((statistics.not_understood, statistics.calls, statistics.casts), (4, 0, 0));
}

#[test]
fn a_call_that_does_not_decode_does_not_cancel_the_timeout() {
    let mut solo = running();
    cast(&mut solo, "a", Do::Timeout(20));
    solo.request(&b"\x00\xFF"[..]);
    solo.advance(ms(100));
    assert_eq!(log(&solo), ["cast a", "timeout"]);
}

#[test]
fn a_cast_sent_with_a_delay_arrives_as_a_cast() {
    let mut solo = running();
    let payload = ServerRef::<Script>::write_cast(&("later".to_string(), Do::Nothing)).unwrap();
    solo.signal(Signal::Timer { number: 77, payload });
    solo.run();
    assert_eq!(log(&solo), ["cast later"]);
}

#[test]
fn actors_call_and_cast_through_typed_references() {
    let mut effects = Vec::new();
    let mut numbers = 0;
    let mut serials = || Serial(2);
    let me = running().me();
    let mut cx = ActorContext::new(Instant::ZERO, me, &mut numbers, &mut serials, &mut effects);
    let server = ServerRef::<Script>::new(me);

    let pending: Pending<String> =
        server.call(&mut cx, &("a".to_string(), Do::Nothing), Some(ms(5))).unwrap();
    server.cast(&mut cx, &("b".to_string(), Do::Nothing)).unwrap();
    assert!(matches!(&effects[..], [Effect::Act(ProcessAct::Call { .. }), Effect::Send(_)]));

    let answer = |number| Signal::Answer { number, result: Ok(envelope::write("x").unwrap()) };
    assert_eq!(pending.answer(&answer(pending.number())), Some(Ok("x".to_string())));
    assert_eq!(pending.answer(&answer(99)), None);
}

#[test]
fn references_and_callers_can_be_serialized() {
    let solo = running();
    let by_name = crate::types::ProcessName::new("x").unwrap();
    for target in [Target::from(solo.me()), Target::Name(solo.me().node, by_name)] {
        let server = ServerRef::<Script>::new(target);
        let bytes = postcard::to_allocvec(&server).unwrap();
        assert_eq!(postcard::from_bytes::<ServerRef<Script>>(&bytes), Ok(server));
    }

    let mut solo = solo;
    let caller = Caller::<String>::new(call(&mut solo, "a", Do::Nothing));
    let bytes = postcard::to_allocvec(&caller).unwrap();
    assert_eq!(postcard::from_bytes::<Caller<String>>(&bytes), Ok(caller));
}

#[test]
fn demonitor_also_removes_a_down_signal_buffered_during_suspension() {
    let mut solo = running();
    ask::<()>(&mut solo, SystemRequest::Suspend);
    cast(&mut solo, "a", Do::Demonitor(5));
    let target = Target::Process(solo.other());
    for number in [5, 6] {
        let reason = ExitReason::Normal;
        solo.signal(Signal::Down { number, target: target.clone(), reason, tag: 0 });
    }
    solo.run();

    ask::<()>(&mut solo, SystemRequest::Resume);
    assert_eq!(log(&solo).len(), 2, "{:?}", log(&solo));
    assert!(log(&solo)[1].starts_with("info Down { number: 6"));
}

#[test]
fn an_exit_signal_before_the_start_ends_the_process() {
    let mut solo = Solo::start(ServerProcess::new(Script::default()).awaiting_start());
    solo.signal(Signal::Exit { from: solo.other(), reason: why("x") });
    solo.run();
    assert_eq!(solo.ended(), Some(&why("x")));
    assert_eq!(log(&solo), Vec::<&str>::new());
}

#[test]
fn an_abnormal_exit_is_reported_with_the_input_being_handled() {
    let mut solo = running();
    call(&mut solo, "a", Do::Stop(why("x")));
    solo.run();

    let reports = reports(&mut solo);
    let [report @ Report::Terminating { behaviour, reason, handling, state, .. }] = &reports[..]
    else {
        panic!("{reports:?}")
    };
    assert_eq!((report.severity(), *behaviour), (Severity::Error, "gen_server"));
    assert_eq!(reason, &why("x"));
    assert_eq!(handling.as_deref(), Some("(\"a\", Stop(x))"));
    assert!(state.contains("call a"), "{state}");

    let text = alloc::format!("{report}");
    assert!(
        text.contains("Script`") && text.contains("Do)`") && !text.contains("call a"),
        "{text}"
    );
}

#[test]
fn a_normal_or_shutdown_exit_is_not_reported() {
    let with = ExitReason::shutdown_with(b"x").unwrap();
    for reason in [ExitReason::Normal, ExitReason::Shutdown, with] {
        let mut solo = running();
        cast(&mut solo, "a", Do::Stop(reason.clone()));
        solo.run();
        assert_eq!(solo.ended(), Some(&reason));
        assert_eq!(reports(&mut solo), []);
    }
}

#[test]
fn every_abnormal_exit_is_reported_once() {
    let reasons = |mut solo: SoloScript| {
        while step_caught(&mut solo) {}
        let reports = reports(&mut solo).into_iter();
        let reasons: Vec<_> = reports.filter_map(|report| report.reason().cloned()).collect();
        assert_eq!(reasons.last(), solo.ended());
        reasons.len()
    };

    let mut solo = running();
    cast(&mut solo, "a", Do::Panic);
    assert_eq!(reasons(solo), 1);

    let script = Script { panics_in_terminate: true, ..Script::default() };
    let mut solo = Solo::start(ServerProcess::new(script));
    cast(&mut solo, "a", Do::Stop(ExitReason::Normal));
    assert_eq!(reasons(solo), 1, "a panic in terminate");

    let script = Script { init: vec![Do::Stop(why("x"))], ..Script::default() };
    assert_eq!(reasons(Solo::start(ServerProcess::new(script))), 1, "a failed start");
}

/// A server that implements only the required methods.
#[derive(Debug)]
struct Plain;

impl Protocol for Plain {
    type Call = ();
    type Reply = ();
    type Cast = ();
}

impl GenServer for Plain {
    type Continue = ();

    fn handle_call(&mut self, (): (), _: Caller<()>, _: &mut ActorContext<'_>) -> CallResult<Self> {
        CallResult::reply(())
    }

    fn handle_cast(&mut self, (): (), _: &mut ActorContext<'_>) -> Next<Self> {
        Next::Wait
    }
}

#[test]
fn an_unhandled_message_is_reported_and_ignored() {
    let mut solo = Solo::start(ServerProcess::new(Plain));
    solo.message("hello");
    solo.run();

    let reports = reports(&mut solo);
    assert!(
        matches!(&reports[..], [Report::Unexpected { info }] if info.ends_with(", of 5 bytes")),
        "{reports:?}"
    );
    assert_eq!((reports[0].severity(), solo.ended()), (Severity::Warning, None));
}

#[test]
fn max_held_limits_the_requests_of_a_suspended_server() {
    let mut solo = Solo::start(ServerProcess::new(Script::default()).max_held(2));
    ask::<()>(&mut solo, SystemRequest::Suspend);

    for label in ["a", "b", "c"] {
        cast(&mut solo, label, Do::Nothing);
    }
    let request = call(&mut solo, "d", Do::Nothing);
    solo.run();
    assert_eq!(solo.take_reply(request), Some(Err(Failure::Overloaded)));

    cast(&mut solo, "e", Do::Nothing);
    solo.run();
    assert_eq!(reports(&mut solo), []);

    ask::<()>(&mut solo, SystemRequest::Resume);
    assert_eq!(log(&solo), ["cast a", "cast b", "cast c", "cast e"]);
}

#[test]
fn the_exit_of_a_second_parent_ends_the_server() {
    let owner = ProcessId { serial: Serial(7), ..running().me() };
    let exit = |started: SystemRequest| {
        let mut solo = Solo::start(ServerProcess::new(Script::default()).awaiting_start());
        system(&mut solo, started);
        solo.signal(Signal::Exit { from: owner, reason: ExitReason::Shutdown });
        solo.run();
        log(&solo).join(",")
    };

    assert_eq!(exit(SystemRequest::StartFor(owner)), "terminate shutdown");
    assert!(exit(SystemRequest::Start).starts_with("info Exit"));
}
