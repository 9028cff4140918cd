//! Vectors of signals between processes, and of calls.

use partisan_proto::types::{Failure, MonitorId, RequestId, Serial};
use partisan_proto::wire::{
    ControlMessage, Destination, Frame, ProcessAt, ProcessMessage, ReplyHeader, RequestHeader,
    ServerAt, TargetAt,
};
use partisan_proto::{ChannelName, ExitReason, Incarnation, ProcessName};

use super::{Vector, control};

pub(super) const AT: ProcessAt = ProcessAt { birth: Incarnation(3), serial: Serial(300) };

pub(super) fn process() -> Vec<Vector> {
    let process = |message: ProcessMessage| control(ControlMessage::Process(message.into()));
    let monitor = MonitorId { owner: Serial(5), number: 300 };
    let named = TargetAt::Name(ProcessName::new("größe").unwrap());
    let from = AT;
    let to = ProcessAt { birth: Incarnation(4), serial: Serial(6) };
    let reason = || ExitReason::shutdown_with(b"later").unwrap();
    let bulk = ChannelName::new("bulk").ok();

    let target = TargetAt::Process(to);
    let by_name = ProcessMessage::Monitor { monitor, target: named, channel: None, key: None };
    let by_id = ProcessMessage::Monitor { monitor, target, channel: bulk, key: Some(7) };
    let exit = |reason, linked| {
        let to = TargetAt::Process(to);
        ProcessMessage::Exit { from, to, reason, linked }
    };
    let down = || ProcessMessage::Down { monitor, reason: reason() };

    let request = RequestId { owner: Serial(5), number: 300 };
    let abandon = ProcessMessage::Abandon { birth: Incarnation(3), request };
    let (series, place) = (2, 300);
    let repeat = ProcessMessage::Repeat { series, place };
    let handled = ProcessMessage::Handled { series, place };
    let settle = ProcessMessage::Settle { number: 300 };
    let series = ProcessMessage::Series { number: 300, oldest: 2 };
    let at = Frame::App { destination: Destination::Process(AT), payload: b"hello"[..].into() };

    let mut vectors = vec![
        ("app_process", "a message for a process", at),
        ("process_monitor_name", "watch whoever has the name", process(by_name)),
        ("process_monitor", "watch a process, by lane 7 of bulk", process(by_id)),
        ("process_demonitor", "watch no more", process(ProcessMessage::Demonitor { monitor })),
        ("process_down", "it was shut down", process(down())),
        ("process_down_on_lane", "the same behind messages", Frame::Signal(down().into())),
        ("process_down_seen", "the news arrived", process(ProcessMessage::DownSeen { monitor })),
        ("process_link", "a link", process(ProcessMessage::Link { from, to })),
        ("process_unlink", "a link no more", process(ProcessMessage::Unlink { from, to })),
        ("process_unlinked", "the answer to that", process(ProcessMessage::Unlinked { from, to })),
        ("process_abandon", "the caller does not wait any more", Frame::Signal(abandon.into())),
        ("process_series", "signals follow on this lane", Frame::Signal(series.into())),
        ("process_repeat", "the next signal was sent before", process(repeat)),
        ("process_handled", "signals up to this one took effect", process(handled)),
        ("process_settle", "has everything taken effect?", process(settle)),
        ("process_settled", "it has", process(ProcessMessage::Settled { number: 300 })),
    ];

    let reasons = [
        ("process_exit_normal", ExitReason::Normal),
        ("process_exit_shutdown", ExitReason::Shutdown),
        ("process_exit_shutdown_with", reason()),
        ("process_exit_kill", ExitReason::Kill),
        ("process_exit_killed", ExitReason::Killed),
        ("process_exit_no_process", ExitReason::NoProcess),
        ("process_exit_no_connection", ExitReason::NoConnection),
        ("process_exit_system_limit", ExitReason::SystemLimit),
        ("process_exit_panicked", ExitReason::panicked("oh")),
        ("process_exit_other", ExitReason::other(b"why").unwrap()),
    ];
    let exits = reasons.map(|(name, reason)| {
        let linked = reason != ExitReason::Kill;
        (name, "an exit signal of that reason", process(exit(reason, linked)))
    });
    vectors.extend(exits);
    vectors
}

pub(super) fn call() -> Vec<Vector> {
    let birth = Incarnation(3);
    let request = RequestId { owner: Serial(5), number: 300 };
    let ask = |to| {
        let header = RequestHeader { birth, request, to }.into();
        Frame::Request { header, payload: b"ask"[..].into() }
    };
    let named = || ProcessName::new("größe").unwrap();
    let answer = |failure: Option<Failure>| {
        let payload = if failure.is_none() { &b"answer"[..] } else { b"" };
        let header = ReplyHeader { birth, request, failure }.into();
        Frame::Reply { header, payload: payload.into() }
    };
    let thrown = ExitReason::other(b"no").unwrap();
    let ExitReason::Other(bytes) = thrown.clone() else { unreachable!() };

    vec![
        ("request_process", "a request to a process", ask(ServerAt::Process(AT))),
        ("request_name", "a request to whoever has the name", ask(ServerAt::Name(named()))),
        ("request_function", "a request to a function", ask(ServerAt::Function(named()))),
        ("reply", "an answer", answer(None)),
        ("reply_no_process", "nobody answers", answer(Some(Failure::NoProcess))),
        ("reply_no_function", "there is no such function", answer(Some(Failure::NoFunction))),
        ("reply_exited", "the server ended", answer(Some(Failure::Exited(thrown)))),
        ("reply_thrown", "the function refused", answer(Some(Failure::Thrown(bytes)))),
        ("reply_overloaded", "too much to do", answer(Some(Failure::Overloaded))),
        ("reply_too_large", "the answer is too large", answer(Some(Failure::AnswerTooLarge))),
        ("reply_not_understood", "of another type", answer(Some(Failure::NotUnderstood))),
    ]
}
