//! Runtimes, and nodes on loopback TCP.

use std::time::Duration;

use partisan_tokio::settings::Config;
use partisan_tokio::{Contact, Node, NodeName, Settings};
use tokio::runtime::{Builder, Runtime};

/// How long a join or a call may take. Only a failing run waits this long.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(30);

pub(crate) fn runtime(worker_threads: usize) -> Runtime {
    let mut builder = Builder::new_multi_thread();
    builder.worker_threads(worker_threads).enable_all().build().expect("threads can be started")
}

/// Runs a future on a worker thread of a runtime, beside the tasks of its nodes.
pub(crate) fn run_on<T: Send + 'static>(
    runtime: &Runtime,
    work: impl Future<Output = T> + Send + 'static,
) -> T {
    runtime.block_on(runtime.spawn(work)).expect("the task does not panic")
}

pub(crate) fn node_name(name: &str) -> NodeName {
    NodeName::new(&format!("{name}@127.0.0.1")).expect("a legal name")
}

pub(crate) async fn start_node(name: &str, config: Config) -> Node {
    Node::start(Settings::new(node_name(name)).config(config)).await.expect("a free port")
}

pub(crate) async fn join(node: &Node, contact: &Node) {
    node.sync_join(Contact::from(&*contact.spec()), TIMEOUT).await.expect("the contact runs");
}

/// Waits until `node` is connected to `count` peers.
pub(crate) async fn await_peers(node: &Node, count: usize) {
    let connected = node.wait_until(TIMEOUT, |view| view.routes().peers().count() == count);
    connected.await.expect("a full mesh forms");
}
