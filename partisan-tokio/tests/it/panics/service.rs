//! A `Service` passes the panic that has ended its node on to the application.

use std::future::pending;
use std::time::Duration;

use partisan_proto::internals::host::panic_text;
use partisan_tokio::testing::SimulatedNetwork;
use partisan_tokio::{Node, Service};
use tokio::task::JoinHandle;
use tokio::time::Instant;

use crate::support::log::{LOG_PANIC, Log};
use crate::support::own_process::in_own_process;
use crate::support::{DEADLINE, contact, fully_connected, in_network, pass, settings, soon};

const STOP_GRACE: Duration = Duration::from_secs(3);
/// What the service's event loop logs when its peer has ended.
const PEER_IS_DOWN: &str = "b@127.0.0.1 is down";

async fn service_and_peer(network: &SimulatedNetwork) -> (Service, Node) {
    let service = Service::start(in_network(network, settings("a@127.0.0.1"))).await.unwrap();
    let peer = Node::start(in_network(network, settings("b@127.0.0.1"))).await.unwrap();
    peer.sync_join(contact(service.node()), DEADLINE).await.unwrap();
    fully_connected(service.node(), &peer).await;
    (service, peer)
}

async fn assert_resumes<T: std::fmt::Debug>(running: JoinHandle<T>) {
    let panic = soon(running).await.unwrap_err().into_panic();
    assert_eq!(panic_text(&*panic), LOG_PANIC);
}

#[tokio::test(start_paused = true)]
async fn run_resumes_the_panic_even_if_no_line_can_be_logged() {
    in_own_process(async || {
        let log = Log::install();
        let (service, peer) = service_and_peer(&SimulatedNetwork::new(1)).await;
        let running = tokio::spawn(service.run());
        log.fill();
        peer.abort().await;
        assert_resumes(running).await;
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn run_resumes_the_panic_even_if_no_span_can_be_entered() {
    in_own_process(async || {
        let log = Log::install();
        let (service, _peer) = service_and_peer(&SimulatedNetwork::new(1)).await;
        let running = tokio::spawn(service.run());
        log.fill_with_spans();
        assert_resumes(running).await;
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn run_with_resumes_the_panic_after_the_grace_of_the_work() {
    in_own_process(async || {
        let log = Log::panicking_at(PEER_IS_DOWN);
        let (service, peer) = service_and_peer(&SimulatedNetwork::new(1)).await;
        let node = service.node().clone();
        let running = tokio::spawn(service.run_with(pending::<Result<(), ()>>()));

        peer.abort().await;
        soon(node.stopped()).await;
        let died_at = Instant::now();
        assert_resumes(running).await;
        assert_eq!(died_at.elapsed(), STOP_GRACE);
        log.complaint(LOG_PANIC);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn only_an_error_of_the_work_takes_the_place_of_the_panic() {
    in_own_process(async || {
        let log = Log::install();
        for outcome in [Ok(()), Err("no more requests")] {
            let (service, peer) = service_and_peer(&SimulatedNetwork::new(1)).await;
            let node = service.node().clone();
            let running = tokio::spawn(service.run_with(async move {
                node.stopped().await;
                outcome
            }));

            log.panic_at(PEER_IS_DOWN);
            peer.abort().await;
            match outcome {
                Ok(()) => assert_resumes(running).await,
                Err(_) => assert_eq!(soon(running).await.unwrap(), outcome),
            }
        }
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_panic_of_the_task_of_the_service_ends_the_node_and_is_resumed() {
    in_own_process(async || {
        let _log = Log::panicking_at("is active: nothing is sent");
        let (service, _peer) = service_and_peer(&SimulatedNetwork::new(1)).await;
        let node = service.node().clone();
        let running = tokio::spawn(service.run());

        // The service reminds its operator of a partition after 30 s.
        pass(Duration::from_secs(25)).await;
        node.inject_partition(1).await.unwrap();
        assert_resumes(running).await;
        node.live().await.unwrap_err();
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn nothing_is_resumed_after_an_abort_or_a_crash() {
    in_own_process(async || {
        for is_crash in [false, true] {
            let network = SimulatedNetwork::new(1);
            let (service, _peer) = service_and_peer(&network).await;
            let node = service.node().clone();
            let watched = node.clone();
            let running = tokio::spawn(service.run_with(async move {
                watched.stopped().await;
                Ok::<_, ()>(())
            }));

            match is_crash {
                true => network.crash(node.id()),
                false => node.abort().await,
            }
            assert_eq!(soon(running).await.unwrap(), Ok(()));
        }
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_panic_after_a_stop_was_requested_is_only_logged() {
    in_own_process(async || {
        let log = Log::panicking_at(PEER_IS_DOWN);
        let network = SimulatedNetwork::new(1);
        let (service, peer) = service_and_peer(&network).await;
        let node = service.node().clone();
        let stopping = service.stopping();
        let running = tokio::spawn(service.run_with(async move {
            stopping.await;
            peer.abort().await;
            pending::<Result<(), ()>>().await
        }));

        soon(network.terminate(node.id())).await;
        assert_eq!(soon(running).await.unwrap(), Ok(()));
        log.complaint(LOG_PANIC);
    })
    .await;
}
