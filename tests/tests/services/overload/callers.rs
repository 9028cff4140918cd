//! Load shedding when the server cannot see a caller's real deadline, because the caller cancels
//! early, calls through other keys, or has a long round trip.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::join_all;
use partisan_sim::services::Simulation;
use partisan_sim::tier;
use partisan_tokio::behaviour::{AsyncContext, AsyncServer, Protocol};
use partisan_tokio::leases::LeaseOptions;
use partisan_tokio::{Keyed, KeyedError, KeyedOptions};
use tokio::time::Instant;

use super::{Load, Outcome, dropped_after, sweep};
use crate::support::{MILLISECOND, SECOND, cluster, pass};

const DEFAULT_TIMEOUT: Duration = Duration::from_secs(5);
/// How many calls per second the hot key can handle.
const CAPACITY: u32 = 50;

/// The handle for calls between keys.
type Handle = Arc<Mutex<Option<Keyed<Worker>>>>;

struct Worker(Handle);

impl std::fmt::Debug for Worker {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Worker")
    }
}

impl Protocol for Worker {
    /// How often to call the hot key. With zero the worker does the work itself.
    type Call = u32;
    type Reply = Result<(), KeyedError>;
    type Cast = ();
}

impl AsyncServer for Worker {
    async fn handle_call(&mut self, nested: u32, _: &AsyncContext) -> Self::Reply {
        if nested == 0 {
            pass(SECOND / CAPACITY).await;
        }
        let keys = self.0.lock().unwrap().clone().unwrap();
        for _ in 0..nested {
            keys.call("hot", &0).await??;
        }
        Ok(())
    }
}

/// Calls keys on another node.
#[derive(Clone)]
struct Client {
    keys: Keyed<Worker>,
    calls: Arc<Mutex<u32>>,
}

impl Client {
    async fn start(simulation: &Simulation) -> Self {
        let cluster = cluster(simulation, 2).await.unwrap();
        let host = cluster.node(1);
        let leases = host.leases(LeaseOptions::single_node(&host.name())).await.unwrap();
        let options = KeyedOptions::new("workers").unwrap();
        let handle = Handle::default();
        let shared = Arc::clone(&handle);
        let keys =
            Keyed::start(&leases, options.clone(), move |_| Worker(Arc::clone(&shared))).await;
        *handle.lock().unwrap() = Some(keys.unwrap());
        let keys = Keyed::client(cluster.node(0), options).await.unwrap();
        let client = Self { keys, calls: Arc::default() };
        assert_eq!(client.call(0, DEFAULT_TIMEOUT).await, Outcome::Answered);
        client
    }

    /// Calls the hot key: directly, or `nested` times through one of many other keys.
    fn call(&self, nested: u32, timeout: Duration) -> impl Future<Output = Outcome> + use<> {
        let mut calls = self.calls.lock().unwrap();
        *calls += 1;
        let key = if nested == 0 { "hot".into() } else { (*calls % 1_000).to_string() };
        let keys = self.keys.clone();
        async move { keys.call_with(&key, &nested, timeout).await.unwrap_or_else(Err).into() }
    }
}

/// A load spike of three times the capacity.
struct Spike {
    capacity: u32,
    /// The longest time for which the hot key's callers wait.
    timeout: Duration,
    tries: u32,
    /// The minimum goodput once shedding has begun, in percent of the capacity.
    percent: u32,
}

impl Spike {
    /// Checks the goodput, and that a normal load succeeds again one timeout after the spike.
    async fn check<F>(self, call: impl Fn() -> F + Clone + Send + 'static)
    where
        F: Future<Output = Outcome> + Send,
    {
        let Self { capacity, timeout, tries, percent } = self;
        let load = |per_second, lasts| Load { per_second, lasts, tries }.offer(call.clone());
        let seconds = tier::pick(4, 8);
        let onset = load(3 * capacity, timeout * 5 / 2 + SECOND).await;
        let before = onset.so_far().answered;
        let spike = load(3 * capacity, seconds * SECOND).await;
        let answered = onset.so_far().answered + spike.so_far().answered - before;
        let share = 100 * answered / (capacity * seconds);
        println!("{share} % of the capacity is answered in time");
        assert!(share >= percent, "{:?}", spike.so_far());

        let _recovery = load(capacity / 2, timeout).await;
        let after = load(capacity / 2, 2 * SECOND).await.ended().await;
        assert_eq!(after.failed(), 0, "{after:?}");
    }
}

#[test]
fn goodput_holds_when_callers_cancel_before_their_timeout() {
    for timeout in tier::pick(vec![SECOND], vec![SECOND / 10, SECOND]) {
        sweep().run(move |simulation: Simulation| async move {
            let client = Client::start(&simulation).await;
            let call = move || dropped_after(timeout, client.call(0, DEFAULT_TIMEOUT));
            Spike { capacity: CAPACITY, timeout, tries: 1, percent: 80 }.check(call).await;
            Ok::<_, String>(())
        });
    }
}

#[test]
fn goodput_holds_when_callers_have_a_long_round_trip() {
    sweep().run(async |simulation: Simulation| {
        let client = Client::start(&simulation).await;
        _ = simulation.network().clone().latency(38 * MILLISECOND, 42 * MILLISECOND);
        let timeout = 200 * MILLISECOND;
        let call = move || client.call(0, timeout);
        Spike { capacity: CAPACITY, timeout, tries: 1, percent: 80 }.check(call).await;
        Ok::<_, String>(())
    });
}

/// Runs a spike in which each call passes through another key, which calls the hot key `nested`
/// times.
fn check_chain(nested: u32, outer_timeout: Duration, tries: u32) {
    sweep().run(move |simulation: Simulation| async move {
        let client = Client::start(&simulation).await;
        let spike =
            Spike { capacity: CAPACITY / nested, timeout: DEFAULT_TIMEOUT, tries, percent: 50 };
        spike.check(move || client.call(nested, outer_timeout)).await;
        Ok::<_, String>(())
    });
}

#[test]
#[ignore = "long tier"]
fn goodput_holds_when_handlers_call_a_hot_key_twice() {
    check_chain(2, DEFAULT_TIMEOUT, 1);
}

#[test]
#[ignore = "long tier"]
fn a_call_chain_with_a_shorter_outer_timeout_keeps_goodput_and_recovers_despite_retries() {
    check_chain(1, 2 * SECOND, tier::pick(2, 3));
}

#[test]
fn callers_with_short_timeouts_do_not_cause_a_burst_with_long_timeouts_to_be_shed() {
    sweep().run(async |simulation: Simulation| {
        let client = Client::start(&simulation).await;
        for declared in [SECOND / 5, DEFAULT_TIMEOUT] {
            let other = client.clone();
            let impatient = Load { per_second: CAPACITY / 2, lasts: 4 * SECOND, tries: 1 }
                .offer(move || dropped_after(SECOND / 5, other.call(0, declared)));
            let patient = client.clone();
            let burst = Load { per_second: 3 * CAPACITY, lasts: SECOND, tries: 1 }
                .offer(move || patient.call(0, DEFAULT_TIMEOUT));

            let (impatient, burst) = tokio::join!(impatient, burst);
            assert!(impatient.ended().await.failed() > CAPACITY);
            assert_eq!(burst.ended().await.failed(), 0);
        }
        Ok::<_, String>(())
    });
}

/// The pool sustains a queue of 0.4 s. That is within its timeout, but above the delay that load
/// shedding aims for.
#[test]
fn a_pool_of_callers_that_keeps_the_server_busy_recovers_from_a_spike() {
    sweep().run(async |simulation: Simulation| {
        let client = Client::start(&simulation).await;
        let other = client.clone();
        let spike = Load { per_second: 3 * CAPACITY, lasts: 3 * SECOND, tries: 1 };
        let spike = spike.offer(move || other.call(0, SECOND)).await;

        let ended = Instant::now();
        let worker = async |_| {
            while ended.elapsed() < 3 * SECOND {
                let outcome = client.call(0, SECOND).await;
                assert!(outcome == Outcome::Answered || ended.elapsed() < SECOND, "{outcome:?}");
            }
        };
        join_all((0..20).map(worker)).await;
        assert!(spike.ended().await.refused > 0);
        Ok::<_, String>(())
    });
}
