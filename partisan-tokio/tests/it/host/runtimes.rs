//! What a handle starts lives as long as the node, whichever runtime the caller has.

use std::sync::Arc;
use std::thread::{self, ThreadId};
use std::time::Duration;

use bytes::Bytes;
use partisan_proto::config::{HandlerOptions, StoreConfig};
use partisan_proto::interface::Fetched;
use partisan_proto::types::{HandlerName, MessageId};
use partisan_proto::wire::BroadcastMessage;
use partisan_tokio::discovery::{ContactFile, Discover, Discovering, Found};
use partisan_tokio::messaging::{BroadcastHandler, HandlerError};
use partisan_tokio::{Contact, Node, StartError};
use tokio::runtime::{Builder, Runtime};
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};

use crate::support::{
    DEADLINE, contact, pair_of, pass, poll_delay, settings, simulated_pair, soon, start,
};

/// A runtime for nodes, which runs on another thread than the test.
fn node_runtime() -> Runtime {
    Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap()
}

/// The runtime of a synchronous wrapper, which runs on the test's thread during `block_on`.
fn caller_runtime() -> Runtime {
    Builder::new_current_thread().enable_all().build().unwrap()
}

fn start_two(runtime: &Runtime) -> (Node, Node) {
    runtime.block_on(async { (start("a@127.0.0.1").await, start("b@127.0.0.1").await) })
}

#[test]
fn a_runtime_without_timers_fails_the_start() {
    let runtime = Builder::new_current_thread().enable_io().build().unwrap();
    let error = runtime.block_on(Node::start(settings("a@127.0.0.1"))).unwrap_err();
    assert!(matches!(error, StartError::NoTimers), "{error}");
    assert!(error.to_string().contains("enable_all()"), "{error}");
}

#[test]
#[cfg(feature = "erlang")]
fn a_runtime_without_timers_fails_the_start_of_an_erlang_node() {
    use partisan_tokio::erlang;

    let runtime = Builder::new_current_thread().enable_io().build().unwrap();
    let started = runtime.block_on(erlang::Node::start(erlang::Settings::new("a@127.0.0.1")));
    assert!(matches!(started, Err(erlang::StartError::NoTimers)));
}

#[test]
fn discovery_does_not_need_the_runtime_of_its_caller() {
    let home = node_runtime();
    let (a, b) = start_two(&home);
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("contacts");
    std::fs::write(&file, b.spec().addresses()[0].to_string()).unwrap();

    let _discovery = caller_runtime().block_on(async { a.discover(ContactFile::new(file)) });
    home.block_on(a.wait_until(DEADLINE, |view| view.is_connected(b.id()))).unwrap();
}

/// Reports the thread of each lookup. The first one never completes.
struct Provider {
    contact: Contact,
    threads: UnboundedSender<ThreadId>,
    is_first: bool,
}

impl Discover for Provider {
    fn discover(&mut self) -> Discovering<'_> {
        Box::pin(async {
            _ = self.threads.send(thread::current().id());
            if std::mem::take(&mut self.is_first) {
                std::future::pending::<()>().await;
            }
            Ok(Found { contacts: vec![self.contact.clone()], again: Duration::MAX })
        })
    }
}

#[test]
fn a_provider_stays_on_the_runtime_of_its_caller_until_that_ends() {
    let home = node_runtime();
    let (a, b) = start_two(&home);
    let (threads, mut lookups) = unbounded_channel();
    let provider = Provider { contact: contact(&b), threads, is_first: true };

    let caller = caller_runtime();
    let _discovery = caller.block_on(async { a.discover(provider) });
    assert_eq!(caller.block_on(soon(lookups.recv())), Some(thread::current().id()));
    drop(caller);
    home.block_on(a.wait_until(DEADLINE, |view| view.is_connected(b.id()))).unwrap();
}

#[test]
fn a_provider_waits_for_a_caller_whose_runtime_is_not_running() {
    let home = Builder::new_current_thread().enable_all().start_paused(true).build().unwrap();
    let (a, b) = home.block_on(simulated_pair());
    let (threads, mut lookups) = unbounded_channel();
    let provider = Provider { contact: contact(&b), threads, is_first: false };

    let caller = caller_runtime();
    let _discovery = caller.block_on(async { a.discover(provider) });
    home.block_on(pass(Duration::from_secs(200)));
    assert!(lookups.try_recv().is_err());
    assert_eq!(caller.metrics().num_alive_tasks(), 1);

    drop(caller);
    assert!(home.block_on(soon(lookups.recv())).is_some());
}

/// Reports each merge. The first one waits for a timer of its runtime.
struct Store {
    merges: UnboundedSender<()>,
    is_first: bool,
}

/// Stands for `panic = "abort"`, because the node would catch the panic of a store.
struct AbortOnPanic;

impl Drop for AbortOnPanic {
    fn drop(&mut self) {
        if thread::panicking() {
            std::process::abort();
        }
    }
}

impl BroadcastHandler for Store {
    async fn merge(&mut self, _: Arc<BroadcastMessage>) -> Result<bool, HandlerError> {
        _ = self.merges.send(());
        if std::mem::take(&mut self.is_first) {
            let _guard = AbortOnPanic;
            // This waits on a timer of the runtime that is about to end.
            _ = tokio::time::timeout(DEADLINE * 2, std::future::pending::<()>()).await;
        }
        Ok(true)
    }

    async fn is_stale(&mut self, _: MessageId, _: Bytes) -> bool {
        false
    }

    async fn fetch(&mut self, _: MessageId, _: Bytes) -> Fetched {
        Fetched::Missing
    }
}

/// Starts two nodes whose handler `rows` needs a store.
fn start_two_with_rows(home: &Runtime) -> (Node, Node) {
    let [a, b] = ["a@127.0.0.1", "b@127.0.0.1"].map(|name| {
        let mut settings = settings(name);
        let handler =
            HandlerOptions { store: StoreConfig::Application, ..HandlerOptions::default() };
        settings.config.broadcast.handlers.insert(HandlerName::new("rows").unwrap(), handler);
        settings
    });
    home.block_on(pair_of(a, b))
}

#[test]
fn a_merge_goes_on_after_the_runtime_of_its_node_has_ended() {
    struct Slow {
        steps: UnboundedSender<()>,
        resume: tokio::sync::mpsc::UnboundedReceiver<()>,
    }

    impl BroadcastHandler for Slow {
        async fn merge(&mut self, _: Arc<BroadcastMessage>) -> Result<bool, HandlerError> {
            _ = self.steps.send(());
            self.resume.recv().await;
            poll_delay().await;
            _ = self.steps.send(());
            Ok(true)
        }

        async fn is_stale(&mut self, _: MessageId, _: Bytes) -> bool {
            false
        }

        async fn fetch(&mut self, _: MessageId, _: Bytes) -> Fetched {
            Fetched::Missing
        }
    }

    let home = node_runtime();
    let (a, b) = start_two_with_rows(&home);
    let (steps, mut progress) = unbounded_channel();
    let (go_on, resume) = unbounded_channel();
    let store = Slow { steps, resume };

    let caller = caller_runtime();
    let _registration = caller.block_on(async { a.keep_broadcasts("rows", store) }).unwrap();
    home.block_on(b.broadcast_bytes("rows", "key".into(), "value".into())).unwrap();
    caller.block_on(soon(progress.recv())).unwrap();
    drop(home);
    go_on.send(()).unwrap();
    caller.block_on(soon(progress.recv())).unwrap();
}

#[test]
fn a_removed_store_does_not_move_to_the_runtime_of_its_node() {
    let home = node_runtime();
    let (a, _b) = start_two_with_rows(&home);
    let (merges, mut merged) = unbounded_channel();

    let caller = caller_runtime();
    let store = Store { merges, is_first: false };
    let registration = caller.block_on(async { a.keep_broadcasts("rows", store) }).unwrap();
    drop((registration, caller));
    assert_eq!(home.block_on(soon(merged.recv())), None, "the store was dropped");
}

#[test]
fn a_store_survives_the_end_of_its_runtime_during_a_merge() {
    let home = node_runtime();
    let (a, b) = start_two_with_rows(&home);
    let (merges, mut merged) = unbounded_channel();

    let caller = caller_runtime();
    let store = Store { merges, is_first: true };
    let _registration = caller.block_on(async { a.keep_broadcasts("rows", store) }).unwrap();
    home.block_on(b.broadcast_bytes("rows", "key".into(), "value".into())).unwrap();
    caller.block_on(soon(merged.recv())).unwrap();
    drop(caller);
    home.block_on(soon(merged.recv())).unwrap();
}

#[test]
#[cfg(feature = "http")]
fn the_http_server_does_not_need_the_runtime_of_its_caller() {
    use std::io::{Read, Write};

    let home = node_runtime();
    let node = home.block_on(start("a@127.0.0.1"));
    for has_ended in [true, false] {
        let options = partisan_tokio::operations::HttpOptions::new("127.0.0.1:0".parse().unwrap());
        let caller = caller_runtime();
        let server = caller.block_on(node.serve_http(options)).unwrap();
        let _not_running = (!has_ended).then_some(caller);

        let mut client = std::net::TcpStream::connect(server.addresses()[0]).unwrap();
        client.set_read_timeout(Some(DEADLINE)).unwrap();
        client.write_all(b"GET /live HTTP/1.1\r\nHost: localhost\r\n\r\n").unwrap();
        let mut response = String::new();
        client.read_to_string(&mut response).unwrap();
        assert!(response.starts_with("HTTP/1.1 200"), "{response}");
        home.block_on(soon(server.close()));
    }
}
