//! Keys whose servers crash in a timer that each start sets.

use std::collections::BTreeSet;
use std::error::Error;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use partisan_proto::processes::keyed::START_PAUSE;
use partisan_tokio::calls::Failure;
use partisan_tokio::leases::LeaseOptions;
use partisan_tokio::prelude::*;
use partisan_tokio::{Activation, ExitReason, KeyedError};
use tokio::time::Instant;

use crate::support::{DEADLINE, LONG_TIMEOUT, simulated_pair, start};

/// Panics in a timer right after its start if it `is_doomed`, and at the call `true`.
#[derive(Debug)]
struct Alarm {
    is_doomed: bool,
}

impl Protocol for Alarm {
    type Call = bool;
    type Reply = ();
    type Cast = Never;
}

impl AsyncServer for Alarm {
    async fn before_start(
        &mut self,
        cx: &AsyncContext,
    ) -> Result<(), Box<dyn Error + Send + Sync>> {
        if self.is_doomed {
            cx.set_timer("overdue", Duration::ZERO);
        }
        Ok(())
    }

    async fn handle_named_timer(&mut self, _: &str, _: &AsyncContext) {
        panic!("in the timer");
    }

    async fn handle_call(&mut self, panics: bool, _: &AsyncContext) {
        assert!(!panics, "in the call");
    }
}

/// Returns the handles of a host and of a client, and the number of starts. The first `doomed`
/// servers crash.
async fn alarms(doomed: u32) -> ([Keyed<Alarm>; 2], Arc<AtomicU32>) {
    let (host, caller) = simulated_pair().await;
    let leases = host.leases(LeaseOptions::single_node(&host.name())).await.unwrap();
    let starts = Arc::new(AtomicU32::new(0));
    let counted = Arc::clone(&starts);
    let create = move |_| Alarm { is_doomed: counted.fetch_add(1, Ordering::Relaxed) < doomed };
    let options = KeyedOptions::new("alarms").unwrap();
    let hosted = Keyed::start(&leases, options.clone(), create).await.unwrap();
    ([hosted, Keyed::client(&caller, options).await.unwrap()], starts)
}

#[tokio::test(start_paused = true)]
async fn a_call_that_times_out_in_a_crash_loop_names_the_panic_and_has_not_run() {
    let ([_host, client], starts) = alarms(u32::MAX).await;
    // The later calls begin and end at all moments of the loop.
    for millis in [4_500].into_iter().chain((250..1_500).step_by(70)) {
        let timeout = Duration::from_millis(millis);
        let began = Instant::now();
        let before = starts.load(Ordering::Relaxed);
        let error = client.call_with("key", &false, timeout).await.unwrap_err();

        assert_eq!(error, KeyedError::Start(ExitReason::panicked("in the timer")), "{millis}");
        assert!(began.elapsed() >= timeout);
        assert!(u64::from(starts.load(Ordering::Relaxed) - before) <= 2 + millis / 1_000);
    }
}

#[tokio::test(start_paused = true)]
async fn a_call_waits_through_a_crash_loop_for_a_server_that_works() {
    let ([_host, client], starts) = alarms(4).await;
    let began = Instant::now();
    client.call_with("key", &false, DEADLINE).await.unwrap();
    assert_eq!(starts.load(Ordering::Relaxed), 5);
    assert!((3 * START_PAUSE..4 * START_PAUSE).contains(&began.elapsed()));
}

#[tokio::test(start_paused = true)]
async fn crashes_that_requests_cause_delay_no_start() {
    let ([host, _client], _) = alarms(0).await;
    host.call("other key", &false).await.unwrap();
    let began = Instant::now();
    for _ in 0..5 {
        let crash = Failure::Exited(ExitReason::panicked("in the call"));
        assert_eq!(host.call("key", &true).await, Err(KeyedError::Failed(crash)));
    }
    assert!(began.elapsed() < START_PAUSE);
}

/// On several threads, a call reaches its server at about the moment of the exit.
#[tokio::test(flavor = "multi_thread", worker_threads = 3)]
async fn a_call_that_races_with_a_crash_goes_to_the_next_server() {
    let node = start("a@127.0.0.1").await;
    let voter = LeaseOptions::single_node(&node.name()).length(LONG_TIMEOUT);
    let leases = node.leases(voter).await.unwrap();
    let started = Mutex::new(BTreeSet::new());
    let create = move |it: Activation| Alarm { is_doomed: started.lock().unwrap().insert(it.key) };
    let alarms = Keyed::start(&leases, KeyedOptions::new("alarms").unwrap(), create).await.unwrap();
    for key in 0..30 {
        alarms.call_with(&key.to_string(), &false, DEADLINE).await.unwrap();
    }
}
