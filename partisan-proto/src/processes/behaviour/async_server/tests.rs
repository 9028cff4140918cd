//! Tests of a single async server.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::pin::pin;
use core::task::{Context, Poll, Waker};
use std::sync::{Mutex, mpsc};

use bytes::Bytes;

use super::*;
use crate::interface::{ProcessAct, Signal};
use crate::processes::behaviour::testing::step_caught;
use crate::processes::behaviour::{Never, ServerRef, SystemRequest};
use crate::processes::testing::reports;
use crate::processes::{Actor, Effect, Solo};
use crate::types::{CallError, Duration, ExitReason, ProcessId, ReplyTo};

const SECOND: Duration = Duration::from_secs(1);

/// Doubles numbers.
#[derive(Debug)]
struct Doubler;

impl Protocol for Doubler {
    type Call = u32;
    type Reply = u32;
    type Cast = Never;
}

/// What the server under test does for a call.
#[derive(Clone, Debug, serde::Serialize, serde::Deserialize)]
enum Task {
    /// Call another server.
    Double(u32),
    Sleep,
    /// Call another server, but wait for at most one second.
    Hurry(u32),
    /// Poll a call to another server once, and then drop it.
    GiveUp(u32),
    End,
    Panic,
}

#[derive(Debug)]
struct Asker {
    doubler: ServerRef<Doubler>,
    done: u32,
}

impl Protocol for Asker {
    type Call = Task;
    type Reply = String;
    type Cast = ();
}

impl AsyncServer for Asker {
    async fn handle_call(&mut self, task: Task, cx: &AsyncContext) -> String {
        self.done += 1;
        match task {
            Task::Double(number) => format!("{:?}", cx.call(&self.doubler, &number, None).await),
            Task::Sleep => {
                let begin = cx.now();
                cx.sleep(SECOND).await;
                format!("{:?} after {}", cx.now().since(begin), self.done)
            }
            Task::Hurry(number) => {
                let call = cx.call(&self.doubler, &number, None);
                let late = cx.sleep(SECOND);
                let mut call = pin!(call);
                let mut late = pin!(late);
                let first = core::future::poll_fn(|task| match call.as_mut().poll(task) {
                    Poll::Ready(answer) => Poll::Ready(format!("{answer:?}")),
                    Poll::Pending => late.as_mut().poll(task).map(|()| "too late".to_string()),
                });
                first.await
            }
            Task::GiveUp(number) => {
                let mut call = pin!(cx.call(&self.doubler, &number, None));
                let polled = core::future::poll_fn(|task| Poll::Ready(call.as_mut().poll(task)));
                format!("{:?}", polled.await.is_pending())
            }
            Task::End => {
                cx.end(ExitReason::Shutdown);
                "bye".into()
            }
            Task::Panic => panic!("as asked"),
        }
    }
}

type Server = Solo<AsyncServerProcess<Asker>>;

fn start() -> Server {
    let doubler = ServerRef::new(ProcessId { serial: crate::types::Serial(9), ..process() });
    Solo::start(AsyncServerProcess::of_async(Asker { doubler, done: 0 }))
}

fn process() -> ProcessId {
    let node = crate::types::NodeId::from_u64(1);
    let birth = crate::types::Incarnation(1);
    ProcessId { node, birth, serial: crate::types::Serial(1) }
}

fn ask(server: &mut Server, task: Task) -> ReplyTo {
    let request = server.request(ServerRef::<Asker>::write_call(&task).unwrap());
    server.run();
    request
}

fn reply(server: &mut Server, request: ReplyTo) -> Option<String> {
    let reply = server.take_reply(request)?.unwrap();
    Some(ServerRef::<Asker>::read_reply(&reply).unwrap())
}

/// The numbers of the calls that the server has started, and of those that it has abandoned.
fn calls(server: &mut Server) -> (Vec<u64>, Vec<u64>) {
    let mut begun = Vec::new();
    let mut abandoned = Vec::new();
    for effect in server.take_effects() {
        match effect {
            Effect::Act(ProcessAct::Call { number, .. }) => begun.push(number),
            Effect::Act(ProcessAct::Abandon { number }) => abandoned.push(number),
            _ => {}
        }
    }
    (begun, abandoned)
}

fn answer(server: &mut Server, number: u64, value: u32) {
    let result = Ok(postcard::to_allocvec(&value).unwrap().into());
    server.signal(Signal::Answer { number, result });
    server.run();
}

#[test]
fn later_calls_queue_while_a_handler_awaits_a_reply() {
    let mut server = start();
    let first = ask(&mut server, Task::Double(21));
    let second = ask(&mut server, Task::Sleep);
    assert_eq!((reply(&mut server, first), reply(&mut server, second)), (None, None));
    let (begun, _) = calls(&mut server);
    assert_eq!(begun.len(), 1);

    answer(&mut server, begun[0], 42);
    assert_eq!(reply(&mut server, first).unwrap(), "Ok(42)");

    server.advance(SECOND);
    assert_eq!(reply(&mut server, second).unwrap(), "1s after 2", "the server keeps its state");
}

/// Calls the doubler from `terminate`, with 1 if the exit reason is `Normal` and 0 otherwise.
#[derive(Debug)]
struct Saver;

impl Protocol for Saver {
    type Call = ();
    type Reply = ();
    type Cast = ();
}

impl AsyncServer for Saver {
    async fn handle_call(&mut self, (): (), cx: &AsyncContext) {
        cx.end(ExitReason::Normal);
    }

    async fn terminate(&mut self, reason: &ExitReason, cx: &AsyncContext) {
        let doubler =
            ServerRef::<Doubler>::new(ProcessId { serial: crate::types::Serial(9), ..process() });
        _ = cx.call(&doubler, &u32::from(reason.is_normal()), None).await;
    }
}

#[test]
fn terminate_gets_the_exit_reason_and_can_await_a_call() {
    let stop = SystemRequest::Stop(ExitReason::Shutdown).write().unwrap();
    let call = ServerRef::<Saver>::write_call(&()).unwrap();
    for (request, reason) in [(stop, ExitReason::Shutdown), (call, ExitReason::Normal)] {
        let mut server = Solo::start(AsyncServerProcess::of_async(Saver));
        server.request(request);
        server.run();

        let Some(Effect::Act(ProcessAct::Call { number, payload, .. })) =
            server.take_effects().pop()
        else {
            panic!("no last write");
        };

        // `Saver` sends 1 for a normal exit, and the server runs until that call ends.
        assert_eq!((payload[1] == 1, server.ended()), (reason.is_normal(), None));

        server.signal(Signal::Answer { number, result: Err(CallError::Timeout) });
        server.run();
        assert_eq!(server.ended(), Some(&reason));
    }
}

#[test]
fn a_failed_call_returns_an_error_to_the_handler() {
    let mut server = start();
    let request = ask(&mut server, Task::Double(1));
    let (begun, _) = calls(&mut server);

    server.signal(Signal::Answer { number: begun[0], result: Err(CallError::NoConnection) });
    server.run();
    assert_eq!(reply(&mut server, request).unwrap(), "Err(Call(NoConnection))");
}

#[test]
fn a_call_that_is_dropped_is_abandoned() {
    let mut server = start();
    let request = ask(&mut server, Task::Hurry(1));
    let (begun, abandoned) = calls(&mut server);
    assert_eq!((begun.len(), abandoned.len()), (1, 0));

    server.advance(SECOND);
    assert_eq!(reply(&mut server, request).unwrap(), "too late");
    assert_eq!(calls(&mut server), (Vec::new(), begun));
}

#[test]
fn a_call_that_is_dropped_before_it_begins_is_never_made() {
    let mut server = start();
    let request = ask(&mut server, Task::GiveUp(1));

    // The reply says that the call was still pending when the handler dropped it.
    assert_eq!(reply(&mut server, request).unwrap(), "true");
    assert_eq!(calls(&mut server), (Vec::new(), Vec::new()));
}

#[test]
fn the_server_exits_after_replying_when_a_handler_calls_end_and_exits_on_a_panic() {
    let mut server = start();
    let request = ask(&mut server, Task::End);
    assert_eq!(reply(&mut server, request).unwrap(), "bye");
    assert_eq!(server.ended(), Some(&ExitReason::Shutdown));

    let mut server = start();
    server.request(ServerRef::<Asker>::write_call(&Task::Panic).unwrap());
    while step_caught(&mut server) {}
    assert_eq!(server.ended(), Some(&ExitReason::panicked("as asked")));
    assert_eq!(reports(&mut server).len(), 1);
}

#[test]
fn a_server_whose_drop_panics_after_its_handler_exits_with_the_first_panic() {
    #[derive(Debug)]
    struct Cart(Arc<Mutex<()>>);

    impl Protocol for Cart {
        type Call = ();
        type Reply = ();
        type Cast = ();
    }

    impl AsyncServer for Cart {
        async fn handle_call(&mut self, (): (), _: &AsyncContext) {
            let _guard = self.0.lock();
            panic!("as asked");
        }
    }

    impl Drop for Cart {
        fn drop(&mut self) {
            drop(self.0.lock().unwrap());
        }
    }

    let items = Arc::default();
    let mut server = Solo::start(AsyncServerProcess::of_async(Cart(Arc::clone(&items))));
    server.request(ServerRef::<Cart>::write_call(&()).unwrap());
    while step_caught(&mut server) {}
    assert_eq!(server.ended(), Some(&ExitReason::panicked("as asked")));
    assert_eq!(Arc::strong_count(&items), 1, "the server is dropped before its exit");
}

#[test]
fn a_pending_handler_is_resumed_only_after_a_wake_that_is_forwarded_to_the_driver() {
    #[derive(Debug)]
    struct Stuck(mpsc::Sender<AsyncContext>);

    impl Protocol for Stuck {
        type Call = ();
        type Reply = ();
        type Cast = ();
    }

    impl AsyncServer for Stuck {
        async fn handle_call(&mut self, (): (), cx: &AsyncContext) {
            self.0.send(cx.clone()).unwrap();
            core::future::pending::<()>().await;
        }
    }

    let (sender, contexts) = mpsc::channel();
    let mut server = Solo::start(AsyncServerProcess::of_async(Stuck(sender)));
    server.request(ServerRef::<Stuck>::write_call(&()).unwrap());
    server.run();
    let cx = contexts.try_recv().unwrap();
    let driver = Arc::<context::WakeFlag>::default();
    let waker = Waker::from(Arc::clone(&driver));
    let mut task = Context::from_waker(&waker);

    for _ in 0..2 {
        server.take_effects();
        assert!(!server.actor().needs_resume(&task) && !driver.take().is_any());
        cx.send(server.other(), Bytes::new());
        assert!(driver.take().is_any() && server.actor().needs_resume(&task));
        server.resume(&mut task);
        assert!(matches!(server.take_effects()[..], [Effect::Send(_)]));
    }
}

#[test]
fn a_resume_passes_when_it_was_held_together_with_its_suspend() {
    let mut server = start();

    // The three requests that follow arrive while this handler sleeps.
    ask(&mut server, Task::Sleep);
    server.request(SystemRequest::Suspend.write().unwrap());
    let call = ask(&mut server, Task::GiveUp(1));
    server.request(SystemRequest::Resume.write().unwrap());
    server.run();

    server.advance(SECOND);
    assert!(matches!(server.take_reply(call), Some(Ok(_))));
}
