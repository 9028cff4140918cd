//! How a supervised server with a running handler is stopped.

use std::time::Duration;

use partisan_tokio::behaviour::supervisor::{Shutdown, Strategy};
use partisan_tokio::behaviour::{
    AsyncContext, AsyncServer, AsyncServerProcess, ChildSpec, Protocol, ServerHandle, Supervisor,
};
use partisan_tokio::testing::SimulatedNetwork;
use partisan_tokio::{ExitReason, Node, Settings};
use tokio::time::Instant;

use crate::support::{name, named, pass, simulated_driver};

const SECOND: Duration = Duration::from_secs(1);
const HOUR: Duration = Duration::from_secs(3_600);

/// A cast keeps it busy for that long. Its `terminate` takes as long as its last cast.
#[derive(Debug)]
struct Sleeper(Duration);

impl Protocol for Sleeper {
    type Call = ();
    type Reply = ();
    type Cast = Duration;
}

impl AsyncServer for Sleeper {
    async fn handle_call(&mut self, (): (), _: &AsyncContext) {}

    async fn handle_cast(&mut self, span: Duration, cx: &AsyncContext) {
        self.0 = span;
        cx.sleep(span).await;
    }

    async fn terminate(&mut self, _: &ExitReason, cx: &AsyncContext) {
        cx.sleep(self.0).await;
    }
}

fn sleeper(id: &str) -> ChildSpec {
    ChildSpec::new(id, || AsyncServerProcess::of_async(Sleeper(Duration::ZERO))).name(named(id))
}

/// A node with the default grace periods.
async fn start() -> Node {
    let driver = simulated_driver(&SimulatedNetwork::new(1));
    Node::start(Settings::new(name("a@127.0.0.1")).driver(driver)).await.unwrap()
}

/// A node with a supervisor whose child is in a handler that never ends.
async fn stuck(shutdown: Shutdown) -> (Node, ServerHandle<Supervisor>) {
    let node = start().await;
    let top = Supervisor::new(Strategy::OneForOne).child(sleeper("stuck").shutdown(shutdown));
    let top = node.start_supervisor(top).await.unwrap();
    node.server::<Sleeper>((node.id(), named("stuck"))).cast(&HOUR).await;
    pass(SECOND).await;
    (node, top)
}

#[tokio::test(start_paused = true)]
async fn while_the_node_runs_a_child_that_does_not_trap_exits_ends_at_once() {
    let (_node, top) = stuck(Shutdown::Infinity).await;
    let began = Instant::now();
    top.stop(ExitReason::Shutdown, None).await.unwrap();
    assert!(began.elapsed() < SECOND / 10);
}

#[tokio::test(start_paused = true)]
async fn at_a_shutdown_the_childs_own_limit_applies_before_the_shared_deadline() {
    // The supervisor is asked to stop after 2.5 s.
    for (shutdown, tenths) in
        [(Shutdown::Kill, 25), (Shutdown::After(SECOND), 35), (Shutdown::Infinity, 160)]
    {
        let (node, _top) = stuck(shutdown).await;
        let began = Instant::now();
        node.shutdown().await;
        assert_eq!(began.elapsed().as_millis() / 100, tenths, "{shutdown:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn one_error_covers_the_handlers_that_were_cut_and_none_those_that_finished() {
    for (span, killed) in [(4 * SECOND, 0), (HOUR, 2)] {
        let node = start().await;
        let top = Supervisor::new(Strategy::OneForOne).child(sleeper("a")).child(sleeper("b"));
        node.start_supervisor(top).await.unwrap();
        for id in ["a", "b"] {
            node.server::<Sleeper>((node.id(), named(id))).cast(&span).await;
        }
        pass(SECOND).await;
        node.shutdown().await;
        assert_eq!(node.shutdown_report().unwrap().killed_processes, killed);
        assert_eq!(node.counters().reported_errors, u64::from(killed > 0));
    }
}
