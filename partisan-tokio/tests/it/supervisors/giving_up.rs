//! What follows when a supervisor exceeds its restart intensity.

use std::time::Duration;

use partisan_tokio::behaviour::supervisor::{Place, Strategy};
use partisan_tokio::behaviour::{ChildSpec, Supervisor, SupervisorProcess, task_child};
use partisan_tokio::operations::HealthError;
use partisan_tokio::process::Process;
use partisan_tokio::testing::SimulatedNetwork;
use partisan_tokio::{ExitReason, Node, ProcessId, Service, Settings};

use crate::support::pass;

const SECOND: Duration = Duration::from_secs(1);
const MINUTE: Duration = Duration::from_secs(60);

fn settings(network: &SimulatedNetwork, name: &str) -> Settings {
    let mut settings = Settings::new(name.parse().unwrap());
    settings.driver.network = Some(network.clone());
    settings
}

async fn service() -> (Service, Node) {
    let service = Service::start(settings(&SimulatedNetwork::new(1), "a@one")).await.unwrap();
    let node = service.node().clone();
    (service, node)
}

/// A supervisor that gives up after two seconds.
fn doomed() -> Supervisor {
    let importer = async |_: Process, (): ()| {
        pass(SECOND).await;
        Err::<(), _>("no input")
    };
    Supervisor::new(Strategy::OneForOne).child(task_child("importer", importer))
}

async fn start(node: &Node, supervisor: Supervisor) -> ProcessId {
    node.start_supervisor(supervisor).await.unwrap().process().unwrap()
}

async fn failed_supervisor(node: &Node) -> Option<ProcessId> {
    match node.health().await {
        Ok(()) => None,
        Err(HealthError::SupervisorFailed(failed)) => Some(failed.process),
        Err(other) => panic!("{other}"),
    }
}

#[tokio::test(start_paused = true)]
async fn a_service_stops_gracefully_and_fails_with_its_top_supervisor() {
    // The supervisor gives up while the service runs, or before that.
    for delay in [Duration::ZERO, MINUTE] {
        let (service, node) = service().await;
        start(&node, doomed()).await;
        pass(delay).await;

        let running = tokio::time::timeout(MINUTE, tokio::spawn(service.run()));
        let panic = running.await.unwrap().unwrap_err().into_panic();
        assert!(panic.downcast_ref::<String>().unwrap().contains("`importer`"));
        assert!(node.shutdown_report().unwrap().is_clean());
    }
}

#[tokio::test(start_paused = true)]
async fn a_supervisor_that_starts_after_run_fails_only_the_health_check() {
    let (service, node) = service().await;
    let running = tokio::spawn(service.run());
    pass(SECOND).await;
    let top = start(&node, doomed()).await;
    pass(MINUTE).await;

    assert_eq!(failed_supervisor(&node).await, Some(top));
    assert_eq!((node.ready().await, node.live().await), (Ok(()), Ok(())));
    node.shutdown().await;
    running.await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_supervisor_that_is_watched_or_stopped_is_no_failure() {
    let (service, node) = service().await;
    let mut monitor = node.monitor(start(&node, doomed()).await).await.unwrap();
    let nested = ChildSpec::new("nested", || SupervisorProcess::new(doomed())).supervisor();
    start(&node, Supervisor::new(Strategy::OneForOne).intensity(100, SECOND).child(nested)).await;
    let stopped = node.start_supervisor(doomed()).await.unwrap();
    stopped.stop(ExitReason::Shutdown, MINUTE).await.unwrap();

    let running = tokio::spawn(service.run());
    assert_eq!(monitor.down().await.reason, ExitReason::Shutdown);
    pass(MINUTE).await;
    assert_eq!(failed_supervisor(&node).await, None);
    assert!(!running.is_finished());
}

#[tokio::test(start_paused = true)]
async fn only_monitors_of_the_application_watch_a_supervisor() {
    let network = SimulatedNetwork::new(1);
    let one = Node::start(settings(&network, "a@one")).await.unwrap();
    let two = Node::start(settings(&network, "a@two")).await.unwrap();
    two.sync_join(one.spec().as_ref(), MINUTE).await.unwrap();

    let _monitor = two.monitor(start(&one, doomed()).await).await.unwrap();
    pass(MINUTE).await;
    assert_eq!(failed_supervisor(&one).await, None);

    // The host of its child monitors this one, and so does the group server.
    let idle = task_child("idle", async |_: Process, (): ()| std::future::pending::<()>().await);
    let host = Supervisor::new(Strategy::SimpleOneForOne).child(idle);
    let host = two.start_supervisor(host).await.unwrap().reference().clone();
    let hosted = ChildSpec::remote("hosted", move |_| vec![Place::host(host.clone(), "idle", [])]);
    let top = start(&one, doomed().child(hosted)).await;
    one.register_in_cluster("top", top).await.unwrap();
    drop(one.monitor(top).await.unwrap());
    pass(MINUTE).await;
    assert_eq!(failed_supervisor(&one).await, Some(top));
    assert_eq!(failed_supervisor(&two).await, None);
}
