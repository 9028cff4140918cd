//! The tasks that a node cannot live without.

use std::time::{Duration, SystemTime};

use partisan_tokio::Node;
use partisan_tokio::discovery::{Discover, Discovering, DiscoveryError};
use tokio::net::TcpStream;

use super::assert_dies;
use crate::support::authority::{Authority, host};
use crate::support::log::{LOG_PANIC, Log};
use crate::support::own_process::in_own_process;
use crate::support::{
    eventually, settings, signal, simulated_pair, soon, start, start_simulated, trapping,
};

#[tokio::test(start_paused = true)]
async fn a_panic_of_the_event_loop_ends_the_node_as_an_abort_does() {
    in_own_process(async || {
        let log = Log::install();
        let (a, b) = simulated_pair().await;
        let mut inbox = a.inbox().unwrap();
        let (held_by_process, process_ended) = tokio::sync::oneshot::channel::<()>();
        let process = async move |_| {
            std::future::pending::<()>().await;
            drop(held_by_process);
        };
        a.spawn(process).await.unwrap();

        log.panic_at("b@127.0.0.1 is down");
        b.abort().await;
        assert_dies(&a, &log, "event loop", LOG_PANIC).await;
        assert!(soon(inbox.recv()).await.is_none());
        soon(process_ended).await.unwrap_err();
    })
    .await;
}

#[tokio::test]
async fn a_panic_of_a_listener_ends_the_node() {
    in_own_process(async || {
        let log = Log::panicking_at("stream accepted");
        let node = start("a@127.0.0.1").await;
        let _client = TcpStream::connect(node.spec().addresses()[0].to_string()).await.unwrap();
        assert_dies(&node, &log, "listener", LOG_PANIC).await;
    })
    .await;
}

#[tokio::test]
async fn a_panic_while_certificates_are_reloaded_ends_the_node() {
    in_own_process(async || {
        let log = Log::panicking_at("certificate expires");
        let authority = Authority::new();
        let tls = authority.issue_until("a", host(), SystemTime::now() + Duration::from_secs(600));
        let node = Node::start(settings("a@127.0.0.1").tls(tls)).await.unwrap();
        assert_dies(&node, &log, "certificates", LOG_PANIC).await;
    })
    .await;
}

struct FindsNothing;

impl Discover for FindsNothing {
    fn discover(&mut self) -> Discovering<'_> {
        Box::pin(async { Err(DiscoveryError::Empty) })
    }
}

#[tokio::test(start_paused = true)]
async fn a_panic_of_the_discovery_ends_the_node() {
    in_own_process(async || {
        let log = Log::panicking_at("discovery failed");
        let node = start_simulated("a@127.0.0.1").await;
        node.discover(FindsNothing).detach();
        assert_dies(&node, &log, "discovery", LOG_PANIC).await;
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_panic_of_such_a_task_does_not_cut_a_shutdown_short() {
    in_own_process(async || {
        let log = Log::panicking_at("discovery failed");
        let node = start_simulated("a@127.0.0.1").await;
        let mut slow = trapping(&node).await;
        let stop = async {
            signal(&mut slow).await;
            node.discover(FindsNothing).detach();
            eventually(|| !log.complaints(LOG_PANIC).is_empty()).await;
            node.live().await.unwrap();
            drop(slow);
        };
        soon(async { tokio::join!(node.shutdown(), stop) }).await;
    })
    .await;
}
