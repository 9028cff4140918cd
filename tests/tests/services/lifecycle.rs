//! A graceful shutdown finishes the functions and handlers that have begun.

use std::time::Duration;

use partisan_proto::endpoint::Network;
use partisan_proto::interface::SpawnOptions;
use partisan_sim::services::{Simulation, Sweep};
use partisan_sim::tier;
use partisan_tokio::Node;
use partisan_tokio::behaviour::{
    AsyncContext, AsyncServer, AsyncServerProcess, Protocol, ServerRef,
};
use partisan_tokio::calls::Failure;
use tokio::sync::mpsc;
use tokio::time::Instant;

use crate::support::{MINUTE, SECOND, cluster, pass};

const GRACE: Duration = Duration::from_secs(5);

/// Works for the duration in the call, and then calls its store if it has one.
#[derive(Debug)]
struct Worker(Option<ServerRef<Self>>);

impl Protocol for Worker {
    type Call = Duration;
    type Reply = ();
    type Cast = ();
}

impl AsyncServer for Worker {
    async fn handle_call(&mut self, span: Duration, cx: &AsyncContext) {
        cx.sleep(span).await;
        if let Some(store) = &self.0 {
            cx.call(store, &Duration::ZERO, None).await.unwrap();
        }
    }
}

fn sweep() -> Sweep {
    Sweep::new(0..tier::pick(1, 5)).once()
}

async fn start(node: &Node, worker: Worker) -> ServerRef<Worker> {
    node.start_async_server(worker).await.unwrap().reference().clone()
}

/// Shuts a node down once the calls have begun. Returns how long that took.
async fn shut_down(node: &Node) -> Duration {
    pass(SECOND / 10).await;
    let began = Instant::now();
    node.shutdown().await;
    began.elapsed()
}

#[test]
fn work_in_flight_finishes_and_can_still_call_other_servers() {
    sweep().run(async |simulation: Simulation| {
        let cluster = cluster(&simulation, 2).await.unwrap();
        let caller = cluster.node(0);
        let node = cluster.node(1);
        let store = start(node, Worker(None)).await;
        let worker = caller.server::<Worker>(start(node, Worker(Some(store.clone()))).await);

        let store = node.server::<Worker>(store);
        let function = move |span: Duration| {
            let store = store.clone();
            async move {
                pass(span).await;
                store.call(&Duration::ZERO).await.map_err(drop)
            }
        };
        node.register_function("work", function).unwrap();
        let rpc = async |delay| {
            pass(delay).await;
            caller.rpc::<_, ()>(node.id(), "work", &(SECOND / 2), MINUTE).await
        };

        // The shutdown begins after 0.1 s, between the two function calls.
        let (function, late, handler, took) = tokio::join!(
            rpc(Duration::ZERO),
            rpc(SECOND / 5),
            worker.call(&SECOND),
            shut_down(node)
        );

        assert_eq!(late.unwrap_err().failure(), Some(&Failure::Overloaded));
        assert!(took < SECOND, "{took:?}");
        function.and(handler)
    });
}

#[test]
fn work_in_flight_is_cut_only_near_the_deadline() {
    sweep().run(async |simulation: Simulation| {
        for span in [GRACE + 2 * SECOND, MINUTE] {
            let cluster = cluster(&simulation, 2).await.unwrap();
            let caller = cluster.node(0);
            let node = cluster.node(1);
            let worker = caller.server::<Worker>(start(node, Worker(None)).await);
            let function = async |span: Duration| {
                pass(span + SECOND / 2).await;
                Ok::<_, ()>(())
            };
            node.register_function("work", function).unwrap();

            let (function, handler, queued, took) = tokio::join!(
                caller.rpc::<_, ()>(node.id(), "work", &span, MINUTE),
                worker.call_with(&span, MINUTE),
                worker.call_with(&span, MINUTE),
                shut_down(node)
            );

            let fits = span < MINUTE;
            assert_eq!([function.is_ok(), handler.is_ok()], [fits; 2]);
            assert_eq!(
                queued.err().and_then(|it| it.failure().cloned()),
                (!fits).then_some(Failure::Overloaded)
            );
            assert!(took < 17 * SECOND + SECOND / 10, "{took:?}");
            let report = node.shutdown_report().unwrap();
            assert_eq!((report.is_clean(), report.has_canceled_functions), (fits, !fits));
            caller.shutdown().await;
        }
        Ok::<_, String>(())
    });
}

/// Calls a worker when it starts, and reports whether the call succeeded.
#[derive(Debug)]
struct Client(ServerRef<Worker>, mpsc::UnboundedSender<bool>);

impl Protocol for Client {
    type Call = ();
    type Reply = ();
    type Cast = ();
}

impl AsyncServer for Client {
    async fn started(&mut self, cx: &AsyncContext) {
        self.1.send(cx.call(&self.0, &(4 * SECOND), None).await.is_ok()).unwrap();
    }

    async fn handle_call(&mut self, (): (), _: &AsyncContext) {}
}

#[test]
fn an_endpoint_finishes_its_handlers() {
    let mut network = Network::default();
    network.start(|_| {}).unwrap();
    let now = network.now();
    let (sender, mut outcomes) = mpsc::unbounded_channel();
    let worker = AsyncServerProcess::of_async(Worker(None));
    let worker = network[0].spawn(now, worker, SpawnOptions::default()).unwrap();
    let client = AsyncServerProcess::of_async(Client(ServerRef::new(worker), sender));
    network[0].spawn(now, client, SpawnOptions::default()).unwrap();
    network.run_for(SECOND / 10);

    let now = network.now();
    network[0].stop(now);
    network.run_for(4 * SECOND);

    assert_eq!(outcomes.try_recv(), Ok(true));
    assert!(outcomes.is_closed(), "the client ends with its handler");
}
