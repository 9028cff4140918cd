//! The memory of a burst serves the next bursts, and returns once they have ended.

use std::time::Duration;

use bytes::Bytes;
use partisan_proto::endpoint::Network;
use partisan_proto::processes::{Actor, Input};
use partisan_proto::types::Target;
use partisan_tokio::behaviour::{
    ActorContext, AsyncContext, AsyncServer, AsyncServerProcess, Protocol, ServerRef,
};
use partisan_tokio::process::Process;
use partisan_tokio::testing::SimulatedNetwork;
use partisan_tokio::{Node, SendOptions};
use tokio::time::Instant;

use crate::support::hung_client::HungClient;
use crate::support::{
    in_network, me, named, pair_of, pass, settings, simulated_pair, start_simulated,
};
use crate::{BYTES, LARGE_ALLOCATIONS};

const BURST: usize = 5_000;
/// The longest time until a buffer shrinks, and a little more.
const QUIET: Duration = Duration::from_secs(95);
const SECOND: Duration = Duration::from_secs(1);

/// Asserts that most of what `burst` leaves behind stays for a while, and is then freed without any
/// further traffic.
async fn assert_memory_returns(burst: impl Future<Output = ()>) {
    let before = BYTES.get();
    burst.await;
    pass(55 * SECOND).await;
    let kept = BYTES.get() - before;
    pass(QUIET - 55 * SECOND).await;
    let left = BYTES.get() - before;
    assert!(kept > 50_000 && left < kept / 4, "{kept} bytes, and later {left}");
}

/// As [`assert_memory_returns`], for an endpoint.
fn assert_endpoint_memory_returns(network: &mut Network, burst: impl FnOnce(&mut Network)) {
    let before = BYTES.get();
    burst(network);
    network.run_for(55 * SECOND);
    network.events(0);
    let kept = BYTES.get() - before;
    network.run_for(QUIET - 55 * SECOND);
    let left = BYTES.get() - before;
    assert!(kept > 50_000 && left < kept / 4, "{kept} bytes, and later {left}");
}

fn endpoint() -> Network {
    let mut network = Network::default();
    network.start(|_| {}).unwrap();
    network
}

async fn fill(node: &Node, process: &Process) {
    for _ in 0..BURST {
        node.send_to(process.id(), &(), &SendOptions::default()).await.unwrap();
    }
}

/// Receives a burst, and does not ask for another input.
async fn drain(process: &mut Process) {
    for _ in 0..BURST {
        process.receive().await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn a_mailbox_shrinks_although_its_receiver_never_runs_again() {
    let node = start_simulated("a@host").await;
    let mut process = me(&node).await;
    assert_memory_returns(async {
        fill(&node, &process).await;
        drain(&mut process).await;
    })
    .await;
}

#[test]
fn the_mailbox_of_an_endpoint_shrinks() {
    let mut network = endpoint();
    let now = network.now();
    let process = network[0].attach(now, Default::default()).unwrap();
    assert_endpoint_memory_returns(&mut network, |network| {
        for _ in 0..BURST {
            network[0].act(now, process, |cx| cx.send(&process.into(), Bytes::new())).unwrap();
        }
        assert_eq!(std::iter::from_fn(|| network[0].receive(process)).count(), BURST);
    });
}

#[tokio::test(start_paused = true)]
async fn the_buffers_of_a_lane_shrink_with_and_without_further_traffic() {
    let (a, b) = simulated_pair().await;
    let mut inbox = b.inbox().unwrap();
    let options = SendOptions::default();
    let page = "x".repeat(10_000);
    // The writer copies many short messages, and the reader collects a long one.
    assert_memory_returns(async {
        for _ in 0..80 {
            a.send(b.id(), &page, &options).await.unwrap();
        }
        for _ in 0..80 {
            inbox.recv().await.unwrap();
        }
    })
    .await;

    let before = BYTES.get();
    a.send_bytes(b.id(), vec![7; 5 << 20].into(), &options).await.unwrap();
    inbox.recv().await.unwrap();
    assert!(BYTES.get() - before > 5 << 20);
    for _ in 0..QUIET.as_secs() {
        a.send(b.id(), &page, &options).await.unwrap();
        assert_eq!(inbox.recv().await.unwrap().decode::<String>().unwrap(), page);
        pass(SECOND).await;
    }
    assert!(BYTES.get() - before < 500_000, "{} bytes", BYTES.get() - before);
}

#[tokio::test(start_paused = true)]
async fn the_send_buffers_of_a_lane_that_never_runs_empty_shrink() {
    let network = SimulatedNetwork::new(1);
    let [a, b] = ["a@host", "b@host"].map(|it| in_network(&network, settings(it)));
    let (a, b) = pair_of(a, b).await;
    let mut inbox = b.inbox().unwrap();
    tokio::spawn(async move { while inbox.recv().await.is_some() {} });
    network.slow(a.id(), b.id(), Some(500_000));

    // The writer copies the pages into its buffers, and shares the long payload.
    let options = SendOptions::default();
    let page = "x".repeat(10_000);
    let long = Bytes::from(vec![7; 32 << 10]);
    let saturate = async |span| {
        let began = Instant::now();
        while began.elapsed() < span {
            a.send_bytes(b.id(), long.clone(), &options).await.unwrap();
        }
    };
    for _ in 0..400 {
        a.send(b.id(), &page, &options).await.unwrap();
    }
    saturate(10 * SECOND).await;

    let before = BYTES.get();
    saturate(QUIET).await;
    let freed = before - BYTES.get();
    assert!(freed > 1 << 20, "{freed} bytes");
}

#[tokio::test(start_paused = true)]
async fn replies_that_expire_on_a_stalled_lane_are_freed() {
    let _hung = HungClient::start().await;
    let before = BYTES.get();
    pass(4 * SECOND).await;
    let freed = before - BYTES.get();
    assert!(freed > HungClient::REPLY_BYTES as isize * 3 / 4, "{freed} bytes");
}

#[tokio::test(start_paused = true)]
async fn bursts_that_recur_reuse_their_mailbox() {
    let node = start_simulated("a@host").await;
    let mut process = me(&node).await;
    let mut allocations = Vec::new();
    for _ in 0..12 {
        fill(&node, &process).await;
        drain(&mut process).await;
        allocations.push(LARGE_ALLOCATIONS.get());
        pass(20 * SECOND).await;
    }
    // Each of the two buffers grows once.
    assert_eq!(allocations[1], allocations[11]);
}

#[tokio::test(start_paused = true)]
async fn the_queues_of_the_event_loop_shrink() {
    let node = start_simulated("a@host").await;
    assert_memory_returns(async {
        let mut processes = Vec::new();
        for _ in 0..BURST {
            processes.push(me(&node).await);
        }
    })
    .await;
}

#[test]
fn the_queues_of_an_endpoint_shrink() {
    let mut network = endpoint();
    let now = network.now();
    let process = network[0].attach(now, Default::default()).unwrap();
    assert_endpoint_memory_returns(&mut network, |network| {
        let set_timers = |cx: &mut ActorContext<'_>| {
            (0..BURST).for_each(|_| _ = cx.send_after(SECOND, process, Bytes::new()));
        };
        network[0].act(now, process, set_timers).unwrap();
        network.run_for(SECOND);
        assert_eq!(std::iter::from_fn(|| network[0].receive(process)).count(), BURST);
    });
}

#[tokio::test(start_paused = true)]
async fn the_inputs_that_a_selective_receive_has_skipped_shrink_with_the_mailbox() {
    let node = start_simulated("a@host").await;
    let mut process = me(&node).await;
    assert_memory_returns(async {
        fill(&node, &process).await;
        tokio::time::timeout(SECOND, process.receive_match(|_| false)).await.unwrap_err();
        drain(&mut process).await;
        tokio::spawn(async move { process.receive().await });
    })
    .await;
}

/// Sleeps in each handler, so that it defers the casts that arrive meanwhile.
#[derive(Debug)]
struct Sleeper;

impl Protocol for Sleeper {
    type Call = ();
    type Reply = ();
    type Cast = Duration;
}

impl AsyncServer for Sleeper {
    async fn handle_call(&mut self, (): (), _: &AsyncContext) {}

    async fn handle_cast(&mut self, span: Duration, cx: &AsyncContext) {
        cx.sleep(span).await;
    }
}

/// One long handler, and then casts that arrive one by one, so that they never fill the mailbox.
fn spans() -> impl Iterator<Item = Duration> {
    [SECOND].into_iter().chain([Duration::ZERO; 1_000])
}

#[tokio::test(start_paused = true)]
async fn the_inputs_that_a_server_has_deferred_shrink_with_the_mailbox() {
    let node = start_simulated("a@host").await;
    let server = node.start_async_server(Sleeper).await.unwrap();
    assert_memory_returns(async {
        for span in spans() {
            server.cast(&span).await;
            tokio::task::yield_now().await;
        }
    })
    .await;
}

#[test]
fn the_inputs_that_a_server_of_an_endpoint_has_deferred_shrink_with_the_mailbox() {
    let mut network = endpoint();
    let now = network.now();
    let sender = network[0].attach(now, Default::default()).unwrap();
    let server = network[0].spawn(now, AsyncServerProcess::of_async(Sleeper), Default::default());
    let server = ServerRef::<Sleeper>::new(server.unwrap());
    assert_endpoint_memory_returns(&mut network, |network| {
        for span in spans() {
            network[0].act(now, sender, |cx| server.cast(cx, &span)).unwrap().unwrap();
            network.run_for(Duration::ZERO);
        }
    });
}

/// Sends many messages to a missing name in one step.
#[derive(Debug)]
struct Spray;

impl Actor for Spray {
    fn handle(&mut self, cx: &mut ActorContext<'_>, _: Input) {
        let nobody = Target::Name(cx.me().node, named("nobody"));
        (0..2 * BURST).for_each(|_| cx.send(&nobody, Bytes::new()));
    }
}

#[tokio::test(start_paused = true)]
async fn actors_share_one_buffer_for_the_effects_of_long_steps() {
    let node = start_simulated("a@host").await;
    let mut actors = Vec::new();
    for _ in 0..5 {
        actors.push(node.spawn_actor(Spray).await.unwrap());
    }

    let before = BYTES.get();
    let mut kept = Vec::new();
    for actor in actors {
        node.send_to(actor, &(), &SendOptions::default()).await.unwrap();
        pass(SECOND).await;
        kept.push(BYTES.get() - before);
    }
    assert!(kept[0] > 50_000 && kept[4] < 2 * kept[0], "{kept:?} bytes");
}

#[tokio::test(start_paused = true)]
async fn the_buffer_for_the_effects_of_long_steps_is_reused_and_then_freed() {
    let node = start_simulated("a@host").await;
    let actor = node.spawn_actor(Spray).await.unwrap();
    assert_memory_returns(async {
        let mut allocations = Vec::new();
        for _ in 0..10 {
            pass(20 * SECOND).await;
            node.send_to(actor, &(), &SendOptions::default()).await.unwrap();
            pass(SECOND).await;
            allocations.push(LARGE_ALLOCATIONS.get());
        }
        assert_eq!(allocations[0], allocations[9]);
    })
    .await;
}
