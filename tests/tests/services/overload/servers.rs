//! Load spikes on a server that needs 10 ms for each request.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};
use std::time::Duration;

use futures_util::future::join_all;
use partisan_proto::driver::call::ServerKind;
use partisan_sim::services::Simulation;
use partisan_sim::tier;
use partisan_tokio::behaviour::{AsyncContext, AsyncServer, AsyncServerProcess, Protocol};
use partisan_tokio::leases::LeaseOptions;
use partisan_tokio::process::Input;
use partisan_tokio::{Keyed, KeyedOptions, Node, ProcessId};
use tokio::time::Instant;

use super::{Load, Outcome, TIMEOUT, sweep};
use crate::support::{MILLISECOND, cluster, pass};

const CAPACITY: u32 = 100;

/// Counts the requests that it starts to handle.
#[derive(Clone, Debug, Default)]
struct Slow(Arc<AtomicU32>);

impl Protocol for Slow {
    type Call = ();
    type Reply = ();
    type Cast = ();
}

impl AsyncServer for Slow {
    async fn handle_call(&mut self, (): (), _: &AsyncContext) {
        self.work().await;
    }
}

impl Slow {
    async fn work(&self) {
        self.0.fetch_add(1, Relaxed);
        pass(10 * MILLISECOND).await;
    }

    async fn spawn_process(&self, node: &Node) -> ProcessId {
        let slow = self.clone();
        let spawned = node.spawn(|mut process| async move {
            while let Some(Input::Request(request)) = process.receive().await {
                slow.work().await;
                request.reply(&()).await.unwrap();
            }
        });
        spawned.await.unwrap()
    }

    /// Checks goodput, wasted work and recovery for spikes of 3 and 50 times the capacity.
    async fn check_spikes<F>(&self, call: impl Fn() -> F + Clone + Send + 'static)
    where
        F: Future<Output = Outcome> + Send,
    {
        let long = tier::pick(4, 20) * TIMEOUT;
        for (times, lasts, tries) in [(3, long, 1), (3, long, 3), (50, long / 2, tier::pick(1, 2))]
        {
            self.0.store(0, Relaxed);
            let spike =
                Load { per_second: times * CAPACITY, lasts, tries }.offer(call.clone()).await;
            let during = spike.so_far();
            let possible = CAPACITY * lasts.as_secs() as u32;
            assert!(during.answered >= possible * 9 / 10, "{times} times: {during:?}");

            pass(TIMEOUT).await;
            let begun = self.0.load(Relaxed);
            let calm = Load { per_second: CAPACITY * 9 / 10, lasts: TIMEOUT, tries: 1 };
            let after = calm.offer(call.clone()).await.ended().await;
            let all = spike.ended().await;
            assert_eq!(after.failed(), 0, "after {times} times: {after:?}");
            assert!(all.refused > 0 && begun <= all.answered + 10, "{begun} begun for {all:?}");
        }
    }
}

#[test]
#[ignore = "long tier"]
fn a_process_keeps_its_goodput_in_a_load_spike_and_recovers_within_a_timeout() {
    sweep().run(async |simulation: Simulation| {
        let cluster = cluster(&simulation, 2).await.unwrap();
        let slow = Slow::default();
        let caller = cluster.node(0).clone();
        let server = slow.spawn_process(cluster.node(1)).await;
        let call = move || {
            let caller = caller.clone();
            async move { caller.call::<_, ()>(server, &(), TIMEOUT).await.into() }
        };

        slow.check_spikes(call).await;
        let counters = cluster.node(1).counters().protocol.calls;
        assert!(
            counters.refused(ServerKind::Process) > 0 && counters.expired(ServerKind::Process) > 0
        );
        Ok::<_, String>(())
    });
}

#[test]
#[ignore = "long tier"]
fn a_server_keeps_its_goodput_in_a_load_spike_from_its_own_node() {
    sweep().run(async |simulation: Simulation| {
        let cluster = cluster(&simulation, 1).await.unwrap();
        let slow = Slow::default();
        let node = cluster.node(0);
        let server = node.spawn_actor(AsyncServerProcess::of_async(slow.clone())).await.unwrap();
        let server = node.server::<Slow>(server);
        let call = move || {
            let server = server.clone();
            async move { server.call_with(&(), TIMEOUT).await.into() }
        };

        slow.check_spikes(call).await;
        assert!(node.counters().protocol.calls.refused(ServerKind::GenServer) > 0);
        Ok::<_, String>(())
    });
}

#[test]
fn callers_that_retry_without_backoff_do_not_starve_the_server() {
    sweep().run(async |simulation: Simulation| {
        let cluster = cluster(&simulation, 1).await.unwrap();
        let slow = Slow::default();
        let node = cluster.node(0);
        let end = Instant::now() + 4 * TIMEOUT;
        let server = slow.spawn_process(node).await;

        let caller = async |_| {
            let mut answered = 0;
            while Instant::now() < end {
                answered += u32::from(node.call::<_, ()>(server, &(), TIMEOUT).await.is_ok());
            }
            answered
        };

        let answered: u32 = join_all((0..3 * CAPACITY).map(caller)).await.into_iter().sum();
        assert!(answered >= 4 * CAPACITY * 9 / 10, "{answered}");
        Ok::<_, String>(())
    });
}

/// Hosts the keys on `host`, which is the only voter. Returns a client on `front`.
async fn keyed(host: &Node, front: &Node, slow: &Slow) -> Keyed<Slow> {
    let leases = host.leases(LeaseOptions::new(&[host.name()]).length(TIMEOUT)).await.unwrap();
    let options = KeyedOptions::new("slow").unwrap();
    let slow = slow.clone();
    let create = move |_| AsyncServerProcess::of_async(slow.clone());
    Keyed::start(&leases, options.clone(), create).await.unwrap();
    Keyed::client(front, options).await.unwrap()
}

#[test]
#[ignore = "long tier"]
fn a_key_keeps_its_goodput_in_a_load_spike_and_recovers_within_a_timeout() {
    sweep().run(async |simulation: Simulation| {
        let cluster = cluster(&simulation, 2).await.unwrap();
        let slow = Slow::default();
        let front = keyed(cluster.node(1), cluster.node(0), &slow).await;
        front.call("hot", &()).await.unwrap();
        let call = move || {
            let front = front.clone();
            async move { front.call_with("hot", &(), TIMEOUT).await.into() }
        };

        slow.check_spikes(call).await;
        assert!(cluster.node(1).counters().protocol.calls.refused(ServerKind::Keyed) > 0);
        Ok::<_, String>(())
    });
}

/// The voter needs one lease length to start, so the call waits in the router.
#[test]
fn a_canceled_keyed_call_is_removed_from_its_router_and_never_runs() {
    sweep().run(async |simulation: Simulation| {
        let cluster = cluster(&simulation, 2).await.unwrap();
        let slow = Slow::default();
        let front = keyed(cluster.node(1), cluster.node(0), &slow).await;

        tokio::select! {
            outcome = front.call_with("key", &(), 60 * TIMEOUT) => panic!("{outcome:?}"),
            () = pass(50 * MILLISECOND) => assert_eq!(front.counts().waiting(), 1),
        }
        pass(150 * MILLISECOND).await;
        assert_eq!(front.counts().waiting(), 0);

        front.call("key", &()).await.unwrap();
        assert_eq!(slow.0.load(Relaxed), 1);
        Ok::<_, String>(())
    });
}

/// The last request of each burst waits for 0.9 of its timeout.
#[test]
fn a_burst_that_drains_in_time_is_not_shed_even_with_canceled_calls_or_after_a_spike() {
    sweep().run(async |simulation: Simulation| {
        let cluster = cluster(&simulation, 2).await.unwrap();
        let slow = Slow::default();
        let caller = cluster.node(0).clone();
        let server = slow.spawn_process(cluster.node(1)).await;
        let call = move || {
            let caller = caller.clone();
            async move { caller.call::<_, ()>(server, &(), TIMEOUT).await.into() }
        };

        // A burst of 90 calls.
        let burst = Load { per_second: 90_000, lasts: MILLISECOND, tries: 1 };
        let calls = burst.offer(call.clone()).await;
        pass(MILLISECOND).await;
        tokio::time::timeout(Duration::from_millis(500), call()).await.unwrap_err();
        assert_eq!(calls.ended().await.answered, 90);

        let spike = Load { per_second: 3 * CAPACITY, lasts: 3 * TIMEOUT, tries: 1 };
        let _rush = spike.offer(call.clone()).await;
        pass(TIMEOUT).await;
        assert_eq!(burst.offer(call).await.ended().await.answered, 90);
        Ok::<_, String>(())
    });
}
