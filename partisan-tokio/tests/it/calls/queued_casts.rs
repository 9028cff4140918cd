//! Casts to functions beyond `running_functions`: they wait, or their sender learns of the refusal.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use partisan_tokio::calls::{Failure, RequestError};
use partisan_tokio::settings::DriverConfig;
use partisan_tokio::testing::SimulatedNetwork;
use partisan_tokio::{CallError, CallOptions, Node};

use crate::support::{DEADLINE, driver, failed, in_network, pair_of, pass, settings, trapping};

const JOB: Duration = Duration::from_millis(100);
const MINUTE: Duration = Duration::from_secs(60);
/// 64 casts with this much padding fill the queue.
const MIB: usize = 1 << 20;

/// The numbers of the jobs that have started.
type Started = Arc<Mutex<Vec<usize>>>;

/// Starts a node that runs this many functions at a time, and a peer of it.
async fn nodes(running_functions: usize) -> (Node, Node, SimulatedNetwork) {
    let network = SimulatedNetwork::new(1);
    let server = settings("a@127.0.0.1").driver(DriverConfig { running_functions, ..driver() });
    let client = settings("b@127.0.0.1");
    let (server, client) =
        pair_of(in_network(&network, server), in_network(&network, client)).await;
    (server, client, network)
}

/// Registers the function `job`, which takes this long.
fn register_job(node: &Node, span: Duration) -> Started {
    let started = Started::default();
    let log = Arc::clone(&started);
    let job = move |(number, _padding): (usize, String)| {
        log.lock().unwrap().push(number);
        async move {
            pass(span).await;
            Ok::<_, ()>(())
        }
    };
    node.register_function("job", job).unwrap();
    started
}

async fn cast_jobs(from: &Node, to: &Node, count: usize, padding: usize) {
    let padding = "x".repeat(padding);
    for number in 0..count {
        from.rpc_cast(to.id(), "job", &(number, &padding), CallOptions::default()).await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn remote_and_local_casts_beyond_the_limit_start_in_fifo_order() {
    let (server, client, _network) = nodes(DriverConfig::default().running_functions).await;
    let started = register_job(&server, JOB);
    for sender in [&client, &server] {
        cast_jobs(sender, &server, 10_000, 0).await;
        pass(10 * JOB).await;
        assert!(started.lock().unwrap().drain(..).eq(0..10_000));
        assert_eq!(sender.counters().casts_lost, 0);
    }
}

#[tokio::test(start_paused = true)]
async fn a_backlog_of_casts_leaves_room_for_calls_which_are_never_queued() {
    let (server, client, _network) = nodes(8).await;
    register_job(&server, MINUTE);
    server.register_function("ping", async |()| Ok::<_, ()>(())).unwrap();
    cast_jobs(&client, &server, 100, 0).await;
    client.rpc::<_, ()>(server.id(), "ping", &(), DEADLINE).await.unwrap();
    assert_eq!(client.calls_under_way().await.unwrap(), (7, 0), "only the casts that run");

    let _running = client.rpc_async::<_, ()>(server.id(), "job", &(0, ""), DEADLINE).await.unwrap();
    let endless = CallOptions::default().no_timeout();
    let refused = client.rpc::<_, ()>(server.id(), "ping", &(), endless).await;
    assert_eq!(refused, Err(failed(Failure::Overloaded)));
}

#[tokio::test(start_paused = true)]
async fn a_full_queue_fails_a_local_cast_and_is_counted_by_a_remote_sender() {
    let (server, client, network) = nodes(1).await;
    let started = register_job(&server, MINUTE);
    cast_jobs(&server, &server, 1 + 64, MIB).await;
    let refused = server.rpc_cast(server.id(), "job", &(0, ""), DEADLINE).await;
    assert_eq!(refused, Err(failed(Failure::Overloaded)));

    cast_jobs(&client, &server, 3, 0).await;
    pass(JOB).await;
    assert_eq!(client.counters().casts_lost, 3);

    // This refusal arrives after the timeout of its cast.
    let _network = network.latency(JOB, JOB);
    client.rpc_cast(server.id(), "job", &(0, ""), JOB / 2).await.unwrap();
    pass(10 * JOB).await;
    assert_eq!((client.counters().casts_lost, server.counters().casts_lost), (4, 0));

    pass(70 * MINUTE).await;
    assert_eq!(*started.lock().unwrap(), Vec::from_iter(0..65));
}

#[tokio::test(start_paused = true)]
async fn a_cast_beyond_max_asked_fails() {
    let network = SimulatedNetwork::new(1);
    let mut limited = in_network(&network, settings("b@127.0.0.1"));
    limited.config.calls.max_asked = 10;
    let (server, client) = pair_of(in_network(&network, settings("a@127.0.0.1")), limited).await;
    register_job(&server, JOB);

    cast_jobs(&client, &server, 10, 0).await;
    let refused = client.rpc_cast(server.id(), "job", &(0, ""), DEADLINE).await;
    assert_eq!(refused, Err(RequestError::Call(CallError::TooManyCalls { limit: 10 })));
}

#[tokio::test(start_paused = true)]
async fn queued_casts_outlast_panics_and_the_replacement_of_their_function() {
    let (server, _client, _network) = nodes(1).await;
    let old = register_job(&server, JOB);
    let panics = async |panics: bool| {
        assert!(!panics, "as it was asked to");
        Ok::<_, ()>(())
    };
    server.register_function("panics", panics).unwrap();
    cast_jobs(&server, &server, 2, 0).await;
    server.rpc_cast(server.id(), "panics", &true, DEADLINE).await.unwrap();
    cast_jobs(&server, &server, 2, 0).await;

    assert!(server.unregister_function("job"));
    let new = register_job(&server, JOB);
    cast_jobs(&server, &server, 1, 0).await;
    pass(10 * JOB).await;
    assert_eq!(*old.lock().unwrap(), [0, 1, 0, 1]);
    assert_eq!(*new.lock().unwrap(), [0]);
    assert_eq!(Arc::strong_count(&old), 1, "the old function is dropped");
}

#[tokio::test(start_paused = true)]
async fn a_shutdown_runs_the_queued_casts_or_reports_them() {
    for (count, fits) in [(100, true), (1_000, false)] {
        let (server, client, _network) = nodes(1).await;
        let started = register_job(&server, JOB);
        cast_jobs(&client, &server, count, 0).await;
        pass(JOB / 2).await;

        server.shutdown().await;
        let report = server.shutdown_report().unwrap();
        assert_eq!(report.is_clean(), fits, "{report}");
        assert_eq!(started.lock().unwrap().len() + report.skipped_messages, count);
    }
}

#[tokio::test(start_paused = true)]
async fn processes_keep_running_while_a_shutdown_runs_the_queued_casts() {
    let (server, _client, _network) = nodes(1).await;
    let started = register_job(&server, JOB);
    let mut process = trapping(&server).await;
    cast_jobs(&server, &server, 100, 0).await;

    let at_exit_signal = async move {
        process.recv().await;
        started.lock().unwrap().len()
    };
    assert_eq!(tokio::join!(at_exit_signal, server.shutdown()).0, 100);
}
