//! Regions: sets of nodes with a latency between them, and a link whose bandwidth they share.
//!
//! A write passes its machine's uplink first, and then the link between the regions. The connections with
//! queued data take turns on that link, as under fair queuing. The link is looked up for each turn, so a
//! new limit applies to open connections too.
//!
//! Regions are kept by node ID, because giving a node its machine early would change the IP addresses.

use std::net::IpAddr;
use std::sync::{Arc, Weak};
use std::time::Duration;

use partisan_proto::NodeId;
use partisan_proto::internals::types::ordered::OrderedMap;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until};

use super::stream::Pipe;
use super::uplink::{QUANTUM, TIMER_RESOLUTION};
use super::{SimulatedNetwork, State};
use crate::types::sync::Mutex;

/// Turns are short, because a ping waits for one turn of every busy connection between two regions.
const MIN_TURNS_PER_SECOND: u64 = 100;

/// One direction of the link between two regions: the line of the pipes that wait for a turn.
type Link = mpsc::UnboundedSender<Arc<Mutex<Pipe>>>;

/// What lies between nodes of different regions, by (from, to).
#[derive(Debug, Default)]
pub(super) struct Regions {
    latencies: OrderedMap<(NodeId, NodeId), (Duration, Duration)>,
    links: OrderedMap<(NodeId, NodeId), Link>,
}

impl SimulatedNetwork {
    /// Sets the minimum and maximum one-way latency between two regions, in both directions. A region
    /// is any set of nodes. Pass one set twice to set the latency within it. Nodes that no call has
    /// paired have the network's [latency](SimulatedNetwork::latency).
    ///
    /// The nodes need not have started: [`NodeName::id`](partisan_proto::NodeName::id) gives their
    /// IDs, and a restart keeps them. A later call overrides this one for the pairs that it names.
    /// On an open connection, data in flight keeps its arrival time, and later data never overtakes it.
    ///
    /// The latency is no fault, so [`SimulatedNetwork::heal`] does not change it.
    #[doc(alias("zone", "wan"))]
    pub fn set_region_latency(
        &self,
        one: &[NodeId],
        other: &[NodeId],
        min: Duration,
        max: Duration,
    ) {
        let latencies = &mut self.0.lock().regions.latencies;
        for pair in pairs(one, other).chain(pairs(other, one)) {
            latencies.insert(pair, (min, max.max(min)));
        }
    }

    /// Limits the bandwidth that all connections between two regions share, in bytes per second, or
    /// removes the limit if given `None`. Each direction has this bandwidth, and its busy connections
    /// get equal shares. Call this within the runtime of the nodes.
    ///
    /// As with [`SimulatedNetwork::set_region_latency`], the nodes need not have started, and a later
    /// call overrides this one for the pairs that it names. The limits of [`SimulatedNetwork::slow`]
    /// and [`SimulatedNetwork::limit_uplink`] apply too. A partitioned connection uses no bandwidth,
    /// so its backlog crosses the link after the partition heals.
    ///
    /// The limit is no fault, so [`SimulatedNetwork::heal`] does not change it.
    #[doc(alias("zone", "wan", "bottleneck"))]
    pub fn limit_region_bandwidth(
        &self,
        one: &[NodeId],
        other: &[NodeId],
        bytes_per_second: Option<u64>,
    ) {
        for (from, to) in [(one, other), (other, one)] {
            let link = bytes_per_second.map(|speed| {
                let (link, line) = mpsc::unbounded_channel();
                tokio::spawn(transmit(Arc::downgrade(&self.0), speed.max(1), line));
                link
            });
            let links = &mut self.0.lock().regions.links;
            for pair in pairs(from, to) {
                match &link {
                    Some(link) => links.insert(pair, link.clone()),
                    None => links.remove(&pair),
                };
            }
        }
    }

    /// Moves a pipe's queued writes on: into the line of its regions' link, or in flight if it has
    /// none. `pipe` is the content of `shared`.
    pub(super) fn forward(&self, shared: &Arc<Mutex<Pipe>>, pipe: &mut Pipe) {
        if pipe.is_in_line || pipe.queued.is_empty() {
            return;
        }

        let link = self.0.lock().region_link((pipe.from, pipe.to));
        match link {
            // Healing a partition forwards all pipes again.
            Some(_) if self.is_cut(pipe.from, pipe.to) => {}
            Some(link) => pipe.is_in_line = link.send(Arc::clone(shared)).is_ok(),
            None => {
                while let Some((departure, data)) = pipe.queued.pop_front() {
                    pipe.depart(self, data, departure.max(Instant::now()));
                }
            }
        }
    }

    /// Sends a pipe's share of a link that is free from `start` on. Returns when it is free again.
    fn take_turn(&self, pipe: &mut Pipe, speed: u64, start: Instant) -> Instant {
        if pipe.is_broken() {
            pipe.queued.clear();
        }
        if self.is_cut(pipe.from, pipe.to) {
            return start;
        }

        let mut busy_until = start;
        let mut allowance = (speed / MIN_TURNS_PER_SECOND).clamp(1, QUANTUM as u64) as usize;
        while allowance > 0
            && let Some((departure, mut data)) = pipe.queued.pop_front()
        {
            if data.len() > allowance {
                pipe.queued.push_front((departure, data.split_off(allowance)));
            }
            allowance -= data.len();
            busy_until += Duration::from_secs_f64(data.len() as f64 / speed as f64);
            // The link does not idle while a slower uplink still sends this write.
            pipe.depart(self, data, busy_until.max(departure));
        }
        busy_until
    }
}

impl State {
    /// The minimum and maximum latency between the regions of two machines, if a test has set it.
    pub(super) fn region_latency(&self, link: (IpAddr, IpAddr)) -> Option<(Duration, Duration)> {
        self.regions.latencies.get(&self.nodes_at(link)?).copied()
    }

    pub(super) fn region_link(&self, link: (IpAddr, IpAddr)) -> Option<Link> {
        self.regions.links.get(&self.nodes_at(link)?).cloned()
    }
}

/// Runs one direction of a link between regions, until later calls have replaced it.
async fn transmit(
    network: Weak<Mutex<State>>,
    speed: u64,
    mut line: mpsc::UnboundedReceiver<Arc<Mutex<Pipe>>>,
) {
    let upgrade = || network.upgrade().map(SimulatedNetwork);
    let mut busy_until = Instant::now();
    while let Some(shared) = line.recv().await {
        // A link that was replaced only hands its pipes over.
        if let Some(network) = upgrade().filter(|_| !line.is_closed()) {
            let start = busy_until.max(Instant::now());
            busy_until = network.take_turn(&mut shared.lock(), speed, start);
        }
        if busy_until > Instant::now() + TIMER_RESOLUTION {
            sleep_until(busy_until - TIMER_RESOLUTION).await;
        }

        let Some(network) = upgrade() else { return };
        let mut pipe = shared.lock();
        pipe.is_in_line = false;
        network.forward(&shared, &mut pipe);
    }
}

/// Each node of `from` with each other node of `to`.
fn pairs(from: &[NodeId], to: &[NodeId]) -> impl Iterator<Item = (NodeId, NodeId)> {
    let all = from.iter().flat_map(move |from| to.iter().map(move |to| (*from, *to)));
    all.filter(|(from, to)| from != to)
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::super::ip;
    use super::*;

    /// In bytes per second, so that a transfer of this size takes one second alone.
    const SPEED: usize = 100_000;
    const WEST: [NodeId; 2] = [NodeId::from_u64(10), NodeId::from_u64(11)];
    const EAST: [NodeId; 2] = [NodeId::from_u64(12), NodeId::from_u64(13)];

    const fn ms(millis: u64) -> Duration {
        Duration::from_millis(millis)
    }

    /// Machines 0 and 1 are in the west, 2 and 3 in the east, and 4 is in no region.
    fn network(speed: Option<usize>) -> SimulatedNetwork {
        let network = SimulatedNetwork::new(7).latency(Duration::ZERO, Duration::ZERO);
        network.limit_region_bandwidth(&EAST, &WEST, speed.map(|it| it as u64));
        for number in 0..5 {
            assert_eq!(network.0.lock().address(NodeId::from_u64(10 + number)), ip(number as u32));
        }
        network
    }

    /// Sends bytes on a new connection, and checks their order. Returns the milliseconds that they take.
    async fn transfer(network: &SimulatedNetwork, from: u32, to: u32, length: usize) -> u128 {
        let (mut writer, mut reader) = network.connection(ip(from), ip(to));
        let began = Instant::now();
        let sent = Vec::from_iter((0..length).map(|index| (index % 251) as u8));
        let data = sent.clone();
        tokio::spawn(async move { writer.write_all(&data).await });
        let mut received = Vec::new();
        reader.read_to_end(&mut received).await.unwrap();
        assert!(received == sent);
        began.elapsed().as_millis()
    }

    async fn after<T>(millis: u64, action: impl AsyncFnOnce() -> T) -> T {
        sleep_until(Instant::now() + ms(millis)).await;
        action().await
    }

    #[track_caller]
    fn assert_near(millis: u128, expected: u128) {
        assert!(millis.abs_diff(expected) <= 30, "{millis} ms instead of {expected}");
    }

    #[tokio::test(start_paused = true)]
    async fn the_latency_holds_in_both_directions_and_only_between_the_regions() {
        let network = network(None);
        network.set_region_latency(&WEST, &EAST, ms(80), ms(80));
        network.set_region_latency(&EAST, &EAST, ms(2), ms(2));
        network.heal();
        for (from, to, millis) in
            [(0, 3, 80), (2, 1, 80), (0, 1, 0), (2, 3, 2), (2, 2, 0), (4, 2, 0)]
        {
            assert_eq!(transfer(&network, from, to, 1).await, millis, "{from} to {to}");
        }

        let began = Instant::now();
        assert!(network.connect(WEST[0], (ip(2), 1).into()).await.is_err());
        assert_eq!(began.elapsed(), ms(160), "a dial takes a round trip");
    }

    #[tokio::test(start_paused = true)]
    async fn a_shorter_latency_does_not_reorder_an_open_connection() {
        let network = network(None);
        let (mut writer, mut reader) = network.connection(ip(0), ip(2));
        let began = Instant::now();
        for (byte, latency) in [(1, 80), (2, 5), (3, 200)] {
            network.set_region_latency(&WEST, &EAST, ms(latency), ms(latency));
            writer.write_u8(byte).await.unwrap();
        }
        for (byte, arrival) in [(1, 80), (2, 80), (3, 200)] {
            assert_eq!(reader.read_u8().await.unwrap(), byte);
            assert_eq!(began.elapsed(), ms(arrival));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn busy_connections_share_each_direction_and_a_quiet_one_waits_only_for_its_turn() {
        let network = network(Some(SPEED));
        let (one, other, back, near, ping) = tokio::join!(
            transfer(&network, 0, 2, SPEED),
            transfer(&network, 1, 3, SPEED),
            transfer(&network, 2, 0, SPEED),
            transfer(&network, 0, 1, SPEED),
            after(500, async || transfer(&network, 0, 3, 10).await),
        );
        for (millis, expected) in
            [(one, 2_000), (other, 2_000), (back, 1_000), (near, 0), (ping, 0)]
        {
            assert_near(millis, expected);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn the_tightest_limit_decides_and_leaves_the_rest_of_the_link_to_others() {
        let network = network(Some(SPEED));
        network.limit_uplink(WEST[0], Some(SPEED as u64 / 10));
        let (slow, other) =
            tokio::join!(transfer(&network, 0, 2, SPEED), transfer(&network, 1, 3, SPEED));
        assert_near(slow, 10_000);
        assert!(other < 1_200, "{other} ms");

        network.limit_uplink(WEST[0], Some(SPEED as u64 * 10));
        assert_near(transfer(&network, 0, 2, SPEED).await, 1_000);
        network.slow(WEST[0], EAST[0], Some(SPEED as u64 / 2));
        assert_near(transfer(&network, 0, 2, SPEED).await, 2_000);
    }

    #[tokio::test(start_paused = true)]
    async fn a_new_limit_applies_to_what_is_queued() {
        for (speed, expected) in [(Some(SPEED as u64 * 9), 2_000), (None, 1_000)] {
            let network = network(Some(SPEED));
            let change = after(1_000, async || network.limit_region_bandwidth(&WEST, &EAST, speed));
            let (millis, ()) = tokio::join!(transfer(&network, 0, 2, 10 * SPEED), change);
            assert_near(millis, expected);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_partitioned_connection_uses_the_link_only_after_it_heals() {
        let network = network(Some(SPEED));
        network.cut(WEST[0], EAST[0]);
        let (held, other, ()) = tokio::join!(
            transfer(&network, 0, 2, SPEED),
            transfer(&network, 1, 3, SPEED),
            after(5_000, async || network.heal()),
        );
        assert_near(held, 6_000);
        assert_near(other, 1_000);
    }

    #[tokio::test(start_paused = true)]
    async fn a_broken_connection_leaves_the_link_to_others() {
        let network = network(Some(SPEED));
        let (mut writer, _reader) = network.connection(ip(0), ip(2));
        writer.write_all(&vec![7; SPEED]).await.unwrap();
        network.reset(WEST[0], EAST[0]);
        assert_near(transfer(&network, 1, 3, SPEED).await, 1_000);
    }

    #[tokio::test(start_paused = true)]
    async fn hastening_skips_neither_the_latency_nor_the_link() {
        let network = network(Some(SPEED));
        network.set_region_latency(&WEST, &EAST, ms(80), ms(80));
        for (length, expected) in [(1, 80), (SPEED, 1_080)] {
            let hasten = after(10, async || network.hasten());
            let (millis, ()) = tokio::join!(transfer(&network, 0, 2, length), hasten);
            assert_near(millis, expected);
        }
    }
}
