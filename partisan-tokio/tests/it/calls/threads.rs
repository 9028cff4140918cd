//! Local calls on several threads, while other threads move them from their slots into the call table.

use futures_util::FutureExt;
use partisan_tokio::behaviour::ServerHandle;
use partisan_tokio::{CallOptions, ExitReason};
use tokio::sync::mpsc;
use tokio::task::{JoinSet, yield_now};

use crate::support::counter::Counter;
use crate::support::{soon, start};

/// More than a shard has slots, so that some calls find theirs in use.
const CALLERS: u64 = 150;
const CALLS_EACH: u64 = 40;

/// Makes [`CALLS_EACH`] calls without a timeout, so that a lost call hangs. Cancels every fifth.
/// Returns how many failed.
async fn call_repeatedly(server: ServerHandle<Counter>) -> u64 {
    let mut failed = 0;
    for number in 0..CALLS_EACH {
        let request = server.send_request(&(), CallOptions::default().no_timeout()).await.unwrap();
        match number % 5 {
            0 => drop(request.answer().now_or_never()),
            _ => failed += u64::from(request.answer().await.is_err()),
        }
    }
    failed
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn every_local_call_ends_and_is_counted_once_despite_scans_and_the_exit_of_its_server() {
    let node = start("a@127.0.0.1").await;
    for is_killed in [false, true] {
        let ended = mpsc::unbounded_channel().0;
        let server = node.start_server(Counter { id: "c", count: 0, ended }).await.unwrap();
        // Reading the counters moves all calls into the table.
        let asked = || node.counters().protocol.calls.asked;
        let before = asked();

        let callers: JoinSet<_> = (0..CALLERS).map(|_| call_repeatedly(server.clone())).collect();
        soon(async {
            while asked() < before + CALLERS * CALLS_EACH / 2 {
                yield_now().await;
            }
        })
        .await;
        if is_killed {
            node.exit(server.process().unwrap(), ExitReason::Kill).await.unwrap();
        }

        let failed: u64 = soon(callers.join_all()).await.into_iter().sum();
        assert!(is_killed || failed == 0, "{failed} calls failed");
        assert_eq!(asked() - before, CALLERS * CALLS_EACH);
        assert_eq!(node.calls_under_way().await.unwrap(), (0, 0));
    }
}
