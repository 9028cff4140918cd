//! A server that is killed during a handler begins no further one, whatever it has queued.
//!
//! The kill must come from another thread, so these tests cannot run in virtual time.

use std::sync::mpsc;

use partisan_proto::processes::ActorContext;
use partisan_proto::processes::behaviour::{CallResult, Caller, GenServer, Next};
use partisan_tokio::behaviour::{AsyncContext, AsyncServer, Protocol};
use partisan_tokio::{ExitReason, Node, ProcessId};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::sync::oneshot;

use crate::support::{settings, soon};

/// Reports each piece of work, and blocks its thread in it until the test drops `gate`'s sender.
#[derive(Debug)]
struct Work {
    begun: UnboundedSender<()>,
    gate: mpsc::Receiver<()>,
}

struct Observer {
    begun: UnboundedReceiver<()>,
    gate: mpsc::Sender<()>,
}

fn work() -> (Work, Observer) {
    let (report, begun) = unbounded_channel();
    let (open, gate) = mpsc::channel();
    (Work { begun: report, gate }, Observer { begun, gate: open })
}

impl Work {
    fn run(&self) {
        _ = self.begun.send(());
        _ = tokio::task::block_in_place(|| self.gate.recv());
    }
}

impl Observer {
    /// Kills the server in its first piece of work. Returns how many it begins after that.
    async fn kill_and_count(mut self, node: &Node, server: ProcessId) -> usize {
        soon(self.begun.recv()).await.unwrap();
        let mut monitor = node.monitor(server).await.unwrap();
        node.exit(server, ExitReason::Kill).await.unwrap();
        soon(monitor.down()).await;
        drop(self.gate);

        let mut late = 0;
        while soon(self.begun.recv()).await.is_some() {
            late += 1;
        }
        late
    }
}

/// Buffers casts until it is told to start.
#[derive(Debug)]
struct Buffering(Work, Option<oneshot::Receiver<()>>);

impl Protocol for Buffering {
    type Call = ();
    type Reply = ();
    type Cast = ();
}

impl AsyncServer for Buffering {
    async fn handle_call(&mut self, (): (), _: &AsyncContext) {}

    async fn handle_cast(&mut self, (): (), _: &AsyncContext) {
        match self.1.take() {
            Some(start) => _ = start.await,
            None => self.0.run(),
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_killed_server_begins_none_of_its_buffered_casts() {
    let node = Node::start(settings("a@127.0.0.1")).await.unwrap();
    let (work, observer) = work();
    let (start, started) = oneshot::channel();
    let server = node.start_async_server(Buffering(work, Some(started))).await.unwrap();
    for _ in 0..20 {
        server.cast(&()).await;
    }
    let process = server.process().unwrap();
    soon(async { while node.process_info(process).await.unwrap().unwrap().waiting > 0 {} }).await;
    start.send(()).unwrap();
    assert_eq!(observer.kill_and_count(&node, process).await, 0);
}

/// Works through a chain of continuations.
#[derive(Debug)]
struct Continuing(Work);

impl Protocol for Continuing {
    type Call = ();
    type Reply = ();
    type Cast = u8;
}

impl GenServer for Continuing {
    type Continue = u8;

    fn handle_call(&mut self, (): (), _: Caller<()>, _: &mut ActorContext<'_>) -> CallResult<Self> {
        CallResult::reply(())
    }

    fn handle_cast(&mut self, count: u8, _: &mut ActorContext<'_>) -> Next<Self> {
        Next::Continue(count)
    }

    fn handle_continue(&mut self, left: u8, _: &mut ActorContext<'_>) -> Next<Self> {
        self.0.run();
        left.checked_sub(1).map_or(Next::Wait, Next::Continue)
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_killed_server_begins_none_of_its_continuations() {
    let node = Node::start(settings("a@127.0.0.1")).await.unwrap();
    let (work, observer) = work();
    let server = node.start_server(Continuing(work)).await.unwrap();
    server.cast(&20).await;
    assert_eq!(observer.kill_and_count(&node, server.process().unwrap()).await, 0);
}
