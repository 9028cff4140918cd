//! Slow nodes: everything still works, only later.

use std::sync::Arc;

use partisan_proto::config::HyParViewConfig;
use partisan_proto::wire::BroadcastMessage;
use partisan_proto::{ChannelId, Config, Duration, Instant};
use partisan_sim::Latency;
use partisan_sim::run::fault::Fault;
use partisan_sim::tier;
use partisan_tests::{Cluster, Simulated};

const NODES: usize = 4;
const SLOW: usize = 2;
const DELAY: u32 = 100;

/// One node receives everything 100 ms later.
#[test]
fn ingress_delay() {
    with_delay(|_, to| to == SLOW);
}

/// Everything that one node sends arrives 100 ms later.
#[test]
fn egress_delay() {
    with_delay(|from, _| from == SLOW);
}

/// Checks each message's latency if `delayed` directions take `DELAY` ms, and the others 1 ms.
fn with_delay(delayed: impl Fn(usize, usize) -> bool) {
    let span = |from, to| if delayed(from, to) { DELAY } else { 1 };
    let row = |from| Vec::from_iter((0..NODES).map(|to| span(from, to)));
    let latency = Latency::Regions(Vec::from_iter((0..NODES).map(row)));

    for seed in tier::seeds(0..8) {
        let mut cluster = Simulated::with_latency(seed, latency.clone());
        let all = Vec::from_iter(0..NODES);
        cluster.form(NODES, &Config::default());
        cluster.exchange(&all, (ChannelId::DEFAULT, None));

        let sent = cluster.world.now();
        for (from, to) in [(0, SLOW), (SLOW, 0), (0, 1)] {
            cluster.send(from, to, (ChannelId::DEFAULT, None), "timed");
        }
        let count =
            |cluster: &Simulated, to| cluster.texts(to, if to == SLOW { 0 } else { 2 }).len();
        // One message from the exchange above, and the timed one.
        cluster.wait("all messages", |cluster| count(cluster, SLOW) == 2 && count(cluster, 0) == 2);

        for (from, to) in [(0, SLOW), (SLOW, 0), (0, 1)] {
            let (arrived, _) = cluster.world.deliveries(to).last().unwrap();
            let took = arrived.since(sent);
            let min_latency = Duration::from_millis(span(from, to).into());
            assert!(took >= min_latency && took < min_latency * 2, "{from} to {to}: {took:?}");
        }
        assert_eq!(cluster.world.violations(), []);
    }
}

/// The number of nodes that receive the storm.
const LISTENERS: usize = 20;
/// The number of messages in the storm.
const STORM_COUNT: usize = 300;
/// The size of each message in bytes.
const STORM_SIZE: usize = 8 << 10;
const STORM_INTERVAL: Duration = Duration::from_millis(20);

/// The time between the start of the slowdown and the storm.
const BEFORE: Duration = Duration::from_millis(100);

/// Sends a storm of broadcasts from node 0, optionally with the links to `SLOW` limited to `slow`
/// bytes per second. Returns the delivery latencies at each node. Messages that arrive more than
/// five seconds after the last one was sent have no entry.
fn storm(seed: u64, slow: Option<u64>) -> (Simulated, Vec<Vec<Duration>>) {
    let mut cluster = Simulated::new(seed);
    let config = Config { manager: HyParViewConfig::default().into(), ..Config::default() };
    cluster.start(LISTENERS, &config);
    (1..LISTENERS).for_each(|node| _ = cluster.join(node, 0));
    cluster.world.run_for(Duration::from_secs(60));

    let now = cluster.world.now();
    for from in (0..LISTENERS).filter(|from| *from != SLOW) {
        if let Some(bytes_per_second) = slow {
            let to = SLOW;
            let span = STORM_INTERVAL * STORM_COUNT as u32 * 3;
            cluster.world.plan_fault(now, Fault::Slow { from, to, bytes_per_second, span });
        }
    }

    let first = now + BEFORE;
    cluster.world.run_for(BEFORE);
    for _ in 0..STORM_COUNT {
        cluster.world.broadcast(0, vec![7; STORM_SIZE]);
        cluster.world.run_for(STORM_INTERVAL);
    }
    cluster.world.run_for(Duration::from_secs(5));

    let delays = |node: usize| {
        let heard = cluster.world.hosts()[node].observed().broadcasts.iter();
        let delay = |(at, message): &(Instant, Arc<BroadcastMessage>)| {
            at.since(first + STORM_INTERVAL * (message.id.sequence as u32 - 1))
        };
        heard.map(delay).collect()
    };
    let delays = (0..LISTENERS).map(delays).collect();
    (cluster, delays)
}

/// A slow node gets announcements instead of payloads, and requests the payloads when it can. It
/// misses no message. The nodes below it in the tree soon find another parent, so their messages
/// take at most one hop more.
#[test]
#[ignore = "long tier"]
fn a_slow_consumer_does_not_delay_others() {
    for seed in 0..tier::pick(1, 4) {
        let (_, undisturbed) = storm(seed, None);
        let (mut cluster, delays) = storm(seed, Some(20_000));

        let others = || (0..LISTENERS).filter(|node| *node != SLOW);
        assert!(
            others().all(|node| delays[node].len() == STORM_COUNT),
            "all other nodes have all messages"
        );

        // The worst latency of the other nodes in the second half of the storm.
        let worst = |delays: &[Vec<Duration>]| {
            others().filter_map(|n| delays[n][STORM_COUNT / 2..].iter().max()).max().copied()
        };
        assert!(worst(&delays) <= worst(&undisturbed).map(|span| span * 2), "seed {seed}");

        assert!(
            delays[SLOW].len() < STORM_COUNT,
            "the slow node cannot have received all messages yet"
        );
        let held_back =
            others().map(|node| cluster.counters(node).broadcast.held_back).sum::<u64>();
        assert!(held_back > 0, "some messages were announced instead of sent");

        cluster.world.run_for(Duration::from_secs(60));
        assert_eq!(cluster.broadcasts(SLOW).len(), STORM_COUNT);
        assert_eq!(cluster.world.violations(), []);
    }
}
