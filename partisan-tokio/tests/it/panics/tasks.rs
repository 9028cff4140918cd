//! The tasks and threads whose panic the node survives.

use std::time::{Duration, Instant};

use partisan_tokio::calls::Failure;
use partisan_tokio::leases::LeaseOptions;
use partisan_tokio::prelude::*;
use partisan_tokio::process::{Signal, SpawnOptions};
use partisan_tokio::testing::interposition::{Passing, Verdict};
use partisan_tokio::{ExitReason, SendOptions};

use super::assert_works;
use super::values::{TouchyStore, pair_with_store};
use crate::support::log::{LOG_PANIC, Log};
use crate::support::own_process::in_own_process;
use crate::support::{
    DEADLINE, failed, me, pass, settings, signal, simulated_pair, simulated_pair_of, soon, start,
    start_simulated,
};

/// Panics at the call `true`.
#[derive(Debug)]
struct Touchy;

impl Protocol for Touchy {
    type Call = bool;
    type Reply = ();
    type Cast = Never;
}

impl AsyncServer for Touchy {
    async fn handle_call(&mut self, panics: bool, _: &AsyncContext) {
        assert!(!panics, "a bug");
    }
}

#[tokio::test(start_paused = true)]
async fn a_dial_that_panics_fails_at_once_and_is_repeated() {
    in_own_process(async || {
        let log = Log::panicking_at("dialer dialing");
        let began = tokio::time::Instant::now();
        let (a, b) = simulated_pair().await;
        assert!(began.elapsed() < Duration::from_secs(5));
        log.complaint(LOG_PANIC);
        assert_works(&a, &b).await;
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_connection_that_panics_is_closed_and_replaced() {
    in_own_process(async || {
        let log = Log::panicking_at("was never opened");
        let mut small = settings("a@127.0.0.1");
        small.driver.mailbox_messages = 1;
        let (a, b) = simulated_pair_of(small, settings("b@127.0.0.1")).await;

        // After a minute, the task of the connection drops what the inbox has no capacity for.
        pass(Duration::from_secs(61)).await;
        while !log.has_panicked() {
            soon(b.send(a.id(), "unread", &SendOptions::default())).await.unwrap();
            pass(Duration::from_millis(100)).await;
        }
        pass(Duration::from_secs(2)).await;
        log.complaint(LOG_PANIC);
        assert_works(&a, &b).await;
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn the_caller_of_a_function_learns_of_its_panic_although_the_report_panics() {
    in_own_process(async || {
        let log = Log::panicking_at("a function panicked");
        let (a, b) = simulated_pair().await;
        let buggy = async |(): ()| -> Result<(), ()> { panic!("a bug") };
        a.register_function("buggy", buggy).unwrap();

        let error = b.rpc::<_, ()>(a.id(), "buggy", &(), DEADLINE).await.unwrap_err();
        assert_eq!(error, failed(Failure::Exited(ExitReason::panicked("a bug"))));
        assert!(log.has_panicked());
        assert_works(&a, &b).await;
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_process_keeps_its_exit_reason_although_the_report_panics() {
    in_own_process(async || {
        let log = Log::panicking_at("a process panicked");
        let node = start_simulated("a@127.0.0.1").await;
        let mut watcher = me(&node).await;
        let buggy = async |_| {
            pass(Duration::from_secs(1)).await;
            panic!("a bug") as ()
        };
        let process = node.spawn_with(SpawnOptions::default(), buggy).await.unwrap();
        watcher.monitor(process).await;

        let Signal::Down { reason, .. } = signal(&mut watcher).await else { panic!("no `Down`") };
        assert_eq!(reason, ExitReason::panicked("a bug"));
        assert!(log.has_panicked());
        assert_works(&node, &node).await;
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_server_keeps_its_exit_reason_although_a_report_panics() {
    in_own_process(async || {
        let log = Log::install();
        let node = start_simulated("a@127.0.0.1").await;
        for report in ["an actor panicked", "its state was"] {
            log.panic_at(report);
            let server = node.start_async_server(Touchy).await.unwrap();
            let error = server.call(&true).await.unwrap_err();
            assert_eq!(error, failed(Failure::Exited(ExitReason::panicked("a bug"))));
            assert!(log.has_panicked());
        }
        assert_works(&node, &node).await;
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_message_passes_an_interposer_that_panics_although_the_report_panics() {
    in_own_process(async || {
        let log = Log::panicking_at("an interposer panicked");
        let (a, b) = simulated_pair().await;
        a.interpose("buggy", |_: &Passing<'_>| -> Verdict { panic!("a bug") });
        assert_works(&a, &b).await;
        assert!(log.has_panicked());
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_store_stays_in_use_although_the_report_of_its_failure_panics() {
    in_own_process(async || {
        let log = Log::install();
        for (first_merge, report) in [("panics", "no answer"), ("fails", "merge failed")] {
            log.panic_at(report);
            let (a, b) = pair_with_store().await;
            let (store, mut merged) = TouchyStore::new(first_merge);
            let _registration = a.keep_broadcasts("kv", store).unwrap();
            b.broadcast("kv", "value").await.unwrap();
            soon(merged.recv()).await.unwrap();
            assert!(log.has_panicked());
        }
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn the_built_in_servers_survive_their_debug_events() {
    in_own_process(async || {
        let log = Log::install();
        let node = start_simulated("a@127.0.0.1").await;
        let leases = node.leases(LeaseOptions::single_node(&node.name())).await.unwrap();
        for (kind, event) in [("router", "acquiring a shard"), ("shard", "shard acquired")] {
            log.panic_at(event);
            let options = KeyedOptions::new(kind).unwrap();
            let keyed = Keyed::start(&leases, options, |_| Touchy).await.unwrap();
            keyed.call("key", &false).await.unwrap();
            assert!(log.has_panicked());
        }
    })
    .await;
}

#[tokio::test]
#[cfg(feature = "http")]
async fn the_http_server_survives_its_warning() {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    in_own_process(async || {
        let log = Log::panicking_at("refused an HTTP request");
        let node = start("a@127.0.0.1").await;
        let options = partisan_tokio::operations::HttpOptions::new("127.0.0.1:0".parse().unwrap());
        let server = node.serve_http(options).await.unwrap();
        for _ in 0..2 {
            let mut client = tokio::net::TcpStream::connect(server.addresses()[0]).await.unwrap();
            client.write_all(b"GET /metrics HTTP/1.1\r\nHost: unknown.test\r\n\r\n").await.unwrap();
            let mut response = String::new();
            soon(client.read_to_string(&mut response)).await.unwrap();
            assert!(response.starts_with("HTTP/1.1 403"), "{response}");
        }
        assert!(log.has_panicked());
    })
    .await;
}

#[tokio::test]
#[ignore = "long tier"]
async fn the_helper_thread_of_leases_survives_its_warning() {
    in_own_process(async || {
        let log = Log::panicking_at("the runtime lags");
        let node = start("a@127.0.0.1").await;
        node.leases(LeaseOptions::single_node(&node.name())).await.unwrap();

        // The runtime's only thread is blocked until the helper thread has warned of that.
        let deadline = Instant::now() + DEADLINE;
        while !log.has_panicked() {
            assert!(Instant::now() < deadline);
            std::thread::yield_now();
        }
        node.live().await.unwrap();
        let threads = std::fs::read_dir("/proc/self/task").unwrap();
        let name = |thread: std::fs::DirEntry| std::fs::read_to_string(thread.path().join("comm"));
        assert!(threads.flatten().flat_map(name).any(|name| name.trim() == "partisan-leases"));
    })
    .await;
}
