//! The same server as a `GenServer` and as an `AsyncServer`, each on a node of its own.

use partisan_tokio::behaviour::{
    ActorContext, AsyncContext, AsyncServer, CallResult, Caller, GenServer, Next, Protocol,
    ServerHandle,
};
use partisan_tokio::{Node, NodeName, Settings};

#[derive(Debug, Default)]
pub(crate) struct Sum(u64);

impl Protocol for Sum {
    type Call = ();
    type Reply = u64;
    type Cast = ();
}

impl GenServer for Sum {
    type Continue = ();

    fn handle_call(
        &mut self,
        (): (),
        _: Caller<u64>,
        _: &mut ActorContext<'_>,
    ) -> CallResult<Self> {
        self.0 += 1;
        CallResult::reply(self.0)
    }

    fn handle_cast(&mut self, (): (), _: &mut ActorContext<'_>) -> Next<Self> {
        self.0 += 1;
        Next::Wait
    }
}

impl AsyncServer for Sum {
    async fn handle_call(&mut self, (): (), _: &AsyncContext) -> u64 {
        self.0 += 1;
        self.0
    }

    async fn handle_cast(&mut self, (): (), _: &AsyncContext) {
        self.0 += 1;
    }
}

pub(crate) type Server = ServerHandle<Sum>;

pub(crate) async fn node(name: &str) -> Node {
    let mut settings = Settings::new(NodeName::new(name).expect("a good name"));
    settings.config.processes.max_processes = 1 << 24;
    Node::start(settings).await.expect("a free port")
}

pub(crate) async fn start() -> Server {
    node("alice@127.0.0.1").await.start_server(Sum::default()).await.expect("it starts")
}

pub(crate) async fn start_async() -> Server {
    let node = node("carol@127.0.0.1").await;
    node.start_async_server(Sum::default()).await.expect("it starts")
}

pub(crate) async fn call(server: &Server) -> u64 {
    server.call(&()).await.expect("an answer")
}

pub(crate) async fn cast(server: &Server) {
    server.cast(&()).await;
}
