//! Tests of event managers.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::sync::Arc;
use alloc::vec;
use alloc::vec::Vec;
use std::sync::Mutex;

use super::*;
use crate::interface::{ProcessAct, Signal};
use crate::processes::behaviour::testing::{ask_system, step_caught};
use crate::processes::behaviour::{ServerRef, Severity, Started, SystemRequest, TraceEvent};
use crate::processes::testing::reports;
use crate::processes::{Effect, Solo};
use crate::types::{Failure, ReplyTo, Target};

type Log = Arc<Mutex<Vec<String>>>;

#[derive(Debug)]
struct News;

impl Bus for News {
    type Event = String;
    type Query = String;
    type Answer = String;
}

/// Logs its inputs. An event that starts with its name is a command for it.
#[derive(Debug)]
struct Reader {
    name: String,
    log: Log,
}

impl Reader {
    fn write(&self, line: &str) {
        self.log
            .lock()
            .unwrap_or_else(|log| log.into_inner())
            .push(format!("{}: {line}", self.name));
    }

    fn run_command(&self, command: &str) -> Handled {
        match command.strip_prefix(&format!("{} ", self.name)) {
            Some("panics") => panic!("oh"),
            Some("goes") => Handled::Remove,
            Some("swaps") => {
                Handled::Swap { args: b"bye".to_vec(), by: id("b"), by_args: b"hi".to_vec() }
            }
            Some("swaps badly") => {
                Handled::Swap { args: vec![], by: "nothing".into(), by_args: vec![] }
            }
            _ => Handled::Keep,
        }
    }
}

impl Handler<News> for Reader {
    fn handle_event(&mut self, event: &String, _: &mut ActorContext<'_>) -> Handled {
        self.write(event);
        self.run_command(event)
    }

    fn handle_call(&mut self, query: String, _: &mut ActorContext<'_>) -> (String, Handled) {
        let handled = self.run_command(&query);
        (format!("{} was asked {query}", self.name), handled)
    }

    fn handle_info(&mut self, info: &Info, _: &mut ActorContext<'_>) -> Handled {
        if let Info::Message { payload, .. } = info {
            self.write(&format!("info {}", String::from_utf8_lossy(payload)));
        }
        Handled::Keep
    }

    fn terminate(&mut self, why: Leaving, _: &mut ActorContext<'_>) -> Vec<u8> {
        self.write(&format!("{why:?}"));
        assert!(why != Leaving::Deleted(b"panic".to_vec()), "in terminate");
        format!("left by {}", self.name).into_bytes()
    }
}

/// Returns the ID of the reader with this name.
fn id(name: &str) -> HandlerId {
    HandlerId { kind: "reader".into(), instance: Some(name.into()) }
}

/// An event manager in a test, with the log that its readers share.
struct TestManager {
    solo: Solo<EventManagerProcess<News>>,
    log: Log,
}

impl TestManager {
    /// Starts a manager with these readers, added in this order.
    fn with<const N: usize>(names: [&str; N]) -> Self {
        let log = Log::default();
        let shared = Arc::clone(&log);
        let mut manager = EventManager::new().kind("reader", move |args, before| {
            let name = String::from_utf8_lossy(args).into_owned();
            match &*name {
                "refused" => Err("refused by the test".to_string()),
                "panic" => panic!("in init"),
                _ => {
                    let reader = Reader { name, log: Arc::clone(&shared) };
                    if let Some(before) = before {
                        reader.write(&format!("after {}", String::from_utf8_lossy(&before)));
                    }
                    Ok(reader)
                }
            }
        });
        for name in names {
            manager = manager.with(id(name), name);
        }
        Self { solo: Solo::start(EventManagerProcess::new(manager)), log }
    }

    fn run(&mut self) {
        while step_caught(&mut self.solo) {}
    }

    fn notify(&mut self, event: &str) {
        let cast = ServerRef::<EventManager<News>>::write_cast(&event.to_string()).unwrap();
        self.solo.message(cast);
        self.run();
    }

    fn send_request(&mut self, ask: Ask<String, String>) -> ReplyTo {
        self.solo.request(ServerRef::<EventManager<News>>::write_call(&ask).unwrap())
    }

    fn ask(&mut self, ask: Ask<String, String>) -> Answer<String> {
        let request = self.send_request(ask);
        self.run();
        let reply = self.solo.take_reply(request).unwrap().unwrap();
        ServerRef::<EventManager<News>>::read_reply(&reply).unwrap()
    }

    fn add(&mut self, name: &str, supervised: bool) -> Answer<String> {
        self.ask(Ask::Add { handler: id(name), args: name.into(), supervised })
    }

    fn log(&self) -> Vec<String> {
        core::mem::take(&mut self.log.lock().unwrap())
    }

    fn names(&mut self) -> Vec<String> {
        match self.ask(Ask::Which) {
            Answer::Handlers(ids) => ids.into_iter().filter_map(|id| id.instance).collect(),
            other => panic!("{other:?}"),
        }
    }

    /// Takes the messages that the owners of handlers got.
    fn exits(&mut self) -> Vec<HandlerExit> {
        let owner = Target::Process(self.solo.other());
        let effects = self.solo.take_effects().into_iter();
        let sent = effects.filter_map(|effect| match effect {
            Effect::Send(send) => {
                assert_eq!(send.destination, crate::wire::Destination::of(&owner));
                postcard::from_bytes(&send.payload).ok()
            }
            _ => None,
        });
        sent.collect()
    }
}

const DONE: Answer<String> = Answer::Done(Ok(()));

#[test]
fn the_newest_handler_receives_an_event_first() {
    let mut manager = TestManager::with(["a", "b"]);
    assert_eq!(manager.add("c", false), DONE);

    manager.notify("x");
    manager.solo.message("raw");
    manager.run();

    let expected = ["c: x", "b: x", "a: x", "c: info raw", "b: info raw", "a: info raw"];
    assert_eq!(manager.log(), expected);
    assert_eq!(manager.names(), ["c", "b", "a"]);
}

#[test]
fn a_notify_call_is_answered_when_all_handlers_have_received_the_event() {
    let mut manager = TestManager::with(["a", "b"]);
    assert_eq!(manager.ask(Ask::Notify("x".into())), DONE);
    assert_eq!(manager.log(), ["b: x", "a: x"]);
    assert_eq!(
        manager.ask(Ask::Notify("b panics".into())),
        DONE,
        "the remaining handlers have received it"
    );
}

#[test]
fn a_handler_that_panics_is_removed_and_the_others_receive_the_event() {
    let mut manager = TestManager::with(["a", "b", "c"]);
    manager.notify("b panics");
    let expected = ["c: b panics", "b: b panics", "b: Crashed(panicked: oh)", "a: b panics"];
    assert_eq!(manager.log(), expected);
    assert_eq!(manager.names(), ["c", "a"]);
    assert_eq!(manager.solo.ended(), None);
}

#[test]
fn a_handler_that_panics_in_a_query_is_removed_and_the_caller_gets_the_error() {
    let mut manager = TestManager::with(["a", "b"]);
    let answered = manager.ask(Ask::Query(id("a"), "what?".into()));
    assert_eq!(answered, Answer::Answered(Ok("a was asked what?".into())));

    let crashed = HandlerError::Crashed(ExitReason::panicked("oh"));
    assert_eq!(manager.ask(Ask::Query(id("a"), "a panics".into())), Answer::Answered(Err(crashed)));
    let nobody = manager.ask(Ask::Query(id("a"), "what?".into()));
    assert_eq!(nobody, Answer::Answered(Err(HandlerError::NotFound)));

    manager.ask(Ask::Query(id("b"), "b goes".into()));
    assert_eq!(manager.names(), Vec::<String>::new());
}

#[test]
fn handlers_are_added_by_name_and_may_refuse() {
    let mut manager = TestManager::with([]);
    let refused = HandlerError::Refused("refused by the test".into());
    assert_eq!(manager.add("refused", false), Answer::Done(Err(refused)));
    let unknown = Ask::Add { handler: "nothing".into(), args: vec![], supervised: false };
    assert_eq!(manager.ask(unknown), Answer::Done(Err(HandlerError::UnknownKind)));
    let crashed = HandlerError::Crashed(ExitReason::panicked("in init"));
    assert_eq!(manager.add("panic", false), Answer::Answered(Err(crashed)));

    manager.add("a", false);
    manager.add("a", false);
    assert_eq!(manager.names(), ["a", "a"], "adding a name twice adds two handlers");
}

#[test]
fn deleting_a_handler_returns_the_result_of_its_terminate() {
    let mut manager = TestManager::with(["a", "b"]);
    let delete = |name: &str, args: &[u8]| Ask::Delete { handler: id(name), args: args.into() };
    assert_eq!(manager.ask(delete("a", b"x")), Answer::Deleted(Ok(b"left by a".to_vec())));

    // 120 is the argument `x`.
    assert_eq!(manager.log(), ["a: Deleted([120])"]);
    assert_eq!(manager.ask(delete("a", b"x")), Answer::Deleted(Err(HandlerError::NotFound)));

    let crashed = HandlerError::Crashed(ExitReason::panicked("in terminate"));
    assert_eq!(manager.ask(delete("b", b"panic")), Answer::Answered(Err(crashed)));
    assert_eq!(manager.names(), Vec::<String>::new());
}

#[test]
fn a_replacement_receives_the_result_of_the_old_handler() {
    let mut manager = TestManager::with(["a", "b", "c"]);

    // The old handler gets the bytes of "bye". The new one has the ID `b`, but logs as `hi`.
    manager.notify("b swaps");
    let log = manager.log();
    assert_eq!(log[2..4], ["b: Swapped([98, 121, 101])", "hi: after left by b"]);
    assert_eq!(
        manager.names(),
        ["c", "b", "a"],
        "the new handler takes the position of the old one"
    );

    let swap = |handler: &str| Ask::Swap {
        handler: id(handler),
        args: vec![],
        by: id("d"),
        by_args: b"d".to_vec(),
        supervised: false,
    };
    assert_eq!(manager.ask(swap("a")), DONE);
    assert_eq!(manager.log(), ["a: Swapped([])", "d: after left by a"]);

    assert_eq!(manager.ask(swap("nowhere")), DONE);
    assert_eq!(manager.log(), Vec::<String>::new(), "there was no handler to replace");
    assert_eq!(manager.names(), ["d", "d", "c", "b"]);

    manager.notify("c swaps badly");
    assert_eq!(manager.names(), ["d", "d", "b"]);
}

#[test]
fn an_owner_is_notified_when_its_handler_is_removed() {
    let mut manager = TestManager::with([]);
    for name in ["a", "b", "c"] {
        assert_eq!(manager.add(name, true), DONE);
    }
    manager.exits();

    manager.notify("a goes");
    manager.notify("b panics");
    manager.notify("c swaps badly");

    let why = [Leaving::Removed, Leaving::Crashed(ExitReason::panicked("oh")), Leaving::Removed];
    let told: Vec<_> = manager.exits().into_iter().map(|exit| exit.why).collect();
    assert_eq!(told, why);
}

#[test]
fn a_handler_is_removed_when_its_owner_exits() {
    let mut manager = TestManager::with(["a"]);
    manager.add("b", true);
    let effects = manager.solo.take_effects();
    let [Effect::Act(ProcessAct::Monitor { number, target, .. })] = &effects[..] else {
        panic!("{effects:?}")
    };

    let reason = ExitReason::NoConnection;
    manager.solo.signal(Signal::Down { number: *number, target: target.clone(), reason, tag: 0 });
    manager.run();

    assert_eq!(manager.log(), ["b: OwnerEnded(no connection)"]);
    assert_eq!(manager.names(), ["a"]);
}

#[test]
fn all_handlers_terminate_when_the_manager_ends() {
    let mut manager = TestManager::with(["a", "b"]);
    manager.solo.request(SystemRequest::Stop(ExitReason::Shutdown).write().unwrap());
    manager.run();
    assert_eq!(manager.log(), ["b: Stopped(shutdown)", "a: Stopped(shutdown)"]);
    assert_eq!(manager.solo.ended(), Some(&ExitReason::Shutdown));
}

#[test]
fn a_manager_does_not_start_if_an_initial_handler_is_refused() {
    let manager = TestManager::with(["a", "refused"]);
    assert_eq!(manager.solo.ended().cloned(), ExitReason::other(b"refused by the test"));
}

#[test]
fn an_event_manager_answers_system_requests() {
    let mut manager = TestManager::with(["a"]);
    assert_eq!(ask_system::<Started>(&mut manager.solo, &SystemRequest::Start), Started::Running);

    let tracer = manager.solo.other();
    ask_system::<()>(&mut manager.solo, &SystemRequest::Trace(Some(tracer)));
    manager.notify("x");
    match &manager.solo.take_effects()[..] {
        [Effect::Send(send)] => {
            let event = TraceEvent::Cast("\"x\"".into());
            assert_eq!(postcard::from_bytes::<TraceEvent>(&send.payload), Ok(event));
        }
        other => panic!("{other:?}"),
    }

    let bad = manager.solo.request(&b"\x00\xFF"[..]);
    manager.run();
    assert_eq!(manager.solo.take_reply(bad), Some(Err(Failure::NotUnderstood)));
}

#[test]
fn the_panic_of_a_handler_is_reported_with_the_event() {
    let mut manager = TestManager::with(["a", "b"]);
    manager.notify("b panics");
    manager.ask(Ask::Query(id("a"), "a panics".into()));

    let reports = reports(&mut manager.solo);
    let [first, second] = &reports[..] else { panic!("{reports:?}") };
    let handling = |report: &Report| match report {
        Report::HandlerCrashed { handler, handling, .. } => {
            assert_eq!(report.severity(), Severity::Error);
            (handler.instance.clone(), handling.clone())
        }
        other => panic!("{other:?}"),
    };
    assert_eq!(handling(first), (Some("b".into()), Some("\"b panics\"".into())));
    assert_eq!(handling(second), (Some("a".into()), None));
}
