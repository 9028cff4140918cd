//! Measures the built-in overlays side by side, for `partisan-sim compare`. Not part of the API.
//!
//! Each overlay gets a cluster of its own, with the defaults of a service and without faults. The
//! cluster forms and settles. Then it stays idle, broadcasts, and sends between pairs of nodes, in
//! that order, because broadcasts start heartbeats and messages open sessions on demand.

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::{Arc, mpsc};

use partisan_proto::config::{
    ClientServerConfig, HyParViewConfig, ManagerConfig, PluggableConfig, ScampConfig,
    StrategyConfig,
};
use partisan_proto::wire::{self, ControlMessage, Frame};
use partisan_proto::{ChannelId, Config, Duration, Node};
use serde::Serialize;

use super::experiment::{self, Experiment, Watcher};
use super::findings::Findings;
use super::lab::Lab;
use crate::measure::broadcast::Tally;
use crate::network::latency::Latency;
use crate::network::rules::Verdict;
use crate::world::World;

/// The first nodes are the contacts of all others, and the servers of the star.
pub const SERVERS: usize = 3;
/// A larger full mesh is not simulated, because its time and memory grow quadratically.
pub const MAX_MESH_NODES: usize = 500;
/// The bytes of each broadcast and message.
pub const PAYLOAD_LEN: usize = 100;
/// The number of broadcasts that are measured, each from a random node.
pub const BROADCASTS: u32 = 20;
/// The time between the last join and the first measurement.
pub const SETTLE_TIME: Duration = Duration::from_secs(120);
/// For how long the idle traffic is measured. It is a multiple of each manager's period.
pub const IDLE_TIME: Duration = Duration::from_secs(60);

const JOIN_INTERVAL: Duration = Duration::from_millis(50);
const BROADCAST_INTERVAL: Duration = Duration::from_secs(1);
/// The number of broadcasts that build the tree, and are not measured.
const WARM_UP_BROADCASTS: u32 = 10;
/// The maximum number of pairs of nodes that exchange messages.
const MAX_PAIRS: usize = 25;
/// A broadcast or a message that takes longer counts as lost.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(30);

/// The cluster in which the overlays are compared.
#[derive(Clone, Debug)]
pub struct Comparison {
    /// The seed of every random choice.
    pub seed: u64,
    /// The number of nodes, which must exceed [`SERVERS`].
    pub nodes: usize,
    /// The one-way latency.
    pub latency: Latency,
}

/// The results for one overlay. A figure is `None` if something that it needs did not arrive, or
/// if the overlay was not simulated.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct Column {
    /// The name of the overlay.
    pub overlay: &'static str,
    /// Whether the overlay was simulated: see [`MAX_MESH_NODES`].
    pub simulated: bool,
    /// The TCP connections of an idle node.
    pub connections: Option<PerNode>,
    /// The bytes that an idle node sends in a second, pings included.
    pub idle_bytes_per_second: Option<PerNode>,
    /// The median time until the last node has a broadcast.
    pub broadcast_ms: Option<f64>,
    /// The bytes that all nodes together send for one broadcast, tree maintenance included.
    pub broadcast_bytes: Option<f64>,
    /// The median latency of the first message between two nodes.
    pub first_message_ms: Option<f64>,
    /// The median latency of the next message between them.
    pub later_message_ms: Option<f64>,
}

/// A figure that differs between nodes.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
pub struct PerNode {
    /// The mean of all nodes.
    pub mean: f64,
    /// The highest value of any node.
    pub max: f64,
}

impl Comparison {
    /// Measures each overlay, `jobs` at a time. The results do not depend on `jobs`.
    ///
    /// # Panics
    /// If there are no more nodes than [`SERVERS`].
    #[must_use]
    pub fn run(&self, jobs: usize, watcher: &Arc<dyn Watcher>) -> Vec<Column> {
        assert!(self.nodes > SERVERS, "choose more than {SERVERS} nodes");
        let mut experiments = Vec::new();
        let mut results = Vec::new();
        for (overlay, manager) in overlays() {
            let comparison = self.clone();
            let (sender, result) = mpsc::channel();
            results.push(result);
            experiments.push(Experiment::new(overlay.into(), move |findings| {
                _ = sender.send(Column { overlay, ..comparison.measure(manager, findings) });
            }));
        }
        experiment::run(experiments, jobs.max(1), watcher);
        results.into_iter().flatten().collect()
    }

    fn measure(&self, manager: ManagerConfig, findings: &Findings) -> Column {
        if manager.is_full_mesh() && self.nodes > MAX_MESH_NODES {
            return Column::default();
        }
        let mut lab = self.form(manager, findings);
        let traffic = Traffic::attach(&mut lab.world);

        lab.run_for(IDLE_TIME);
        let idle = traffic.borrow().by_node.clone();
        let idle = idle.into_iter().map(|bytes| bytes as f64 / IDLE_TIME.as_secs_f64());
        let nodes = lab.world.hosts().iter().filter_map(|host| host.node());
        let connections = PerNode::of(nodes.map(Node::connections).map(|all| all.len() as f64));

        broadcast(&mut lab, WARM_UP_BROADCASTS);
        traffic.borrow_mut().of_broadcasts = 0;
        let broadcast_ms = broadcast(&mut lab, BROADCASTS);
        let broadcast_bytes = traffic.borrow().of_broadcasts as f64 / f64::from(BROADCASTS);

        let (first, later) = exchange_messages(&mut lab);
        Column {
            simulated: true,
            connections: Some(connections),
            idle_bytes_per_second: Some(PerNode::of(idle)),
            broadcast_ms,
            broadcast_bytes: broadcast_ms.map(|_| broadcast_bytes),
            first_message_ms: median_ms(first),
            later_message_ms: median_ms(later),
            ..Column::default()
        }
    }

    /// Starts the nodes, joins them one by one, and lets the overlay settle.
    fn form(&self, manager: ManagerConfig, findings: &Findings) -> Lab {
        let mut config = Config { manager, ..Config::default() };
        config.on_demand.enabled = config.manager.needs_sessions_on_demand();
        let planned = JOIN_INTERVAL * self.nodes as u32
            + SETTLE_TIME
            + IDLE_TIME
            + BROADCAST_INTERVAL * (WARM_UP_BROADCASTS + BROADCASTS);
        let mut lab = Lab::new(self.seed, 0, config.clone(), self.latency.clone(), IDLE_TIME)
            .with_progress(findings, planned);

        let config = Arc::new(config);
        for number in 0..self.nodes {
            let tag = match &config.manager {
                ManagerConfig::ClientServer(star) if number < SERVERS => Some(&star.server_tag),
                ManagerConfig::ClientServer(star) => Some(&star.client_tag),
                _ => None,
            };
            lab.world.add_tagged(config.clone(), Vec::from_iter(tag.cloned()));
            match number {
                0 => {}
                1..SERVERS => _ = lab.world.join(number, 0),
                _ => _ = lab.world.join(number, number % SERVERS),
            }
            lab.run_for(JOIN_INTERVAL);
        }
        lab.run_for(SETTLE_TIME);
        lab
    }
}

impl PerNode {
    fn of(values: impl Iterator<Item = f64>) -> Self {
        let values = Vec::from_iter(values);
        let mean = values.iter().sum::<f64>() / values.len() as f64;
        Self { mean, max: values.into_iter().fold(0.0, f64::max) }
    }
}

/// The encoded bytes of the frames that were sent.
struct Traffic {
    by_node: Vec<usize>,
    /// Payloads, announcements, acknowledgments and tree maintenance.
    of_broadcasts: usize,
}

impl Traffic {
    fn attach(world: &mut World) -> Rc<RefCell<Self>> {
        let by_node = vec![0; world.hosts().len()];
        let traffic = Rc::new(RefCell::new(Self { by_node, of_broadcasts: 0 }));
        let counted = traffic.clone();
        let mut buffer = Vec::new();
        world.rule(move |sent| {
            buffer.clear();
            wire::encode(sent.frame, &mut buffer);
            let mut counted = counted.borrow_mut();
            counted.by_node[sent.from] += buffer.len();
            if is_of_broadcasts(sent.frame) {
                counted.of_broadcasts += buffer.len();
            }
            Verdict::Pass
        });
        traffic
    }
}

/// Each overlay with the defaults of a service. The presets of `--manager` differ from those.
fn overlays() -> [(&'static str, ManagerConfig); 4] {
    let strategy = StrategyConfig::ScampV2(ScampConfig::default());
    let scamp = PluggableConfig { strategy, ..PluggableConfig::default() };
    [
        ("full mesh", ManagerConfig::default()),
        ("HyParView", HyParViewConfig::default().into()),
        ("SCAMP v2", ManagerConfig::Pluggable(scamp)),
        ("star", ManagerConfig::ClientServer(ClientServerConfig::default())),
    ]
}

fn is_of_broadcasts(frame: &Frame) -> bool {
    match frame {
        Frame::Broadcast(_) | Frame::Control(ControlMessage::Plumtree(_)) => true,
        // Without discovery, the built-in managers leave these to the flow control of broadcasts.
        Frame::Control(ControlMessage::Custom(_)) => true,
        _ => false,
    }
}

/// Broadcasts from random nodes, one message at a time. Returns the median time to the last
/// delivery, or `None` if a node misses a message.
fn broadcast(lab: &mut Lab, count: u32) -> Option<f64> {
    let nodes = lab.world.hosts().len() as u64;
    let tally = Tally::default();
    lab.world.check(tally.clone());

    let latency = |_| {
        let sent_at = lab.world.now();
        let sender = lab.random_live_node();
        lab.world.broadcast(sender, vec![0; PAYLOAD_LEN]);
        while lab.world.now() < sent_at + DELIVERY_TIMEOUT {
            lab.run_for(BROADCAST_INTERVAL);
            let mut spreads = tally.spreads().into_values();
            if let Some(spread) = spreads.find(|it| it.first >= sent_at && it.deliveries == nodes) {
                return Some(spread.last.since(sent_at));
            }
        }
        None
    };
    median_ms((0..count).map(latency).collect())
}

/// Sends two messages between each of some random pairs of nodes. Returns the latencies of the
/// first ones and of the second ones.
fn exchange_messages(lab: &mut Lab) -> (Vec<Option<Duration>>, Vec<Option<Duration>>) {
    lab.world.record(true);
    // No node is in two pairs, so that no pair profits from an earlier session or address lookup.
    let mut unused = Vec::from_iter(lab.world.live());
    let pairs = (unused.len() / 2).min(MAX_PAIRS);
    let exchange = |_| {
        let [from, to] = [(); 2].map(|()| unused.swap_remove(lab.stream().below(unused.len())));
        (send(&mut lab.world, from, to), send(&mut lab.world, from, to))
    };
    (0..pairs).map(exchange).unzip()
}

/// Sends a message, and returns its latency if it arrives.
fn send(world: &mut World, from: usize, to: usize) -> Option<Duration> {
    let sent_at = world.now();
    let earlier = world.deliveries(to).len();
    world.send(from, to, ChannelId::DEFAULT, None, vec![0; PAYLOAD_LEN]);
    world.run_until(|world| world.deliveries(to).len() > earlier, DELIVERY_TIMEOUT);
    world.deliveries(to).get(earlier).map(|(at, _)| at.since(sent_at))
}

/// Returns `None` if any latency is missing, because the median of the rest would hide the loss.
fn median_ms(latencies: Vec<Option<Duration>>) -> Option<f64> {
    let mut latencies: Vec<_> = latencies.into_iter().collect::<Option<_>>()?;
    latencies.sort_unstable();
    latencies.get(latencies.len() / 2).map(|median| median.as_nanos() as f64 / 1e6)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn measure(nodes: usize, latency_ms: u64, overlay: usize) -> Column {
        let latency = Latency::fixed(Duration::from_millis(latency_ms));
        let (_, manager) = overlays()[overlay].clone();
        Comparison { seed: 1, nodes, latency }.measure(manager, &Findings::default())
    }

    #[test]
    fn a_mesh_has_two_connections_for_each_peer_and_delivers_in_one_hop() {
        let mesh = measure(5, 10, 0);
        assert_eq!(mesh.connections, Some(PerNode { mean: 8.0, max: 8.0 }));
        assert_eq!(mesh.first_message_ms, Some(10.0));
        assert_eq!(mesh.later_message_ms, Some(10.0));
        assert!(mesh.broadcast_bytes.unwrap() > 4.0 * PAYLOAD_LEN as f64);
    }

    #[test]
    fn the_clients_of_a_star_open_a_session_for_their_first_message() {
        let star = measure(16, 10, 3);
        assert!(star.first_message_ms.unwrap() >= 30.0, "{star:?}");
        assert_eq!(star.later_message_ms, Some(10.0));
        let connections = star.connections.unwrap();
        assert!(connections.max > 2.0 * connections.mean, "{star:?}");
    }

    #[test]
    fn a_cluster_that_cannot_form_has_no_latencies() {
        let mesh = measure(4, 60_000, 0);
        assert!(mesh.simulated);
        assert_eq!([mesh.broadcast_ms, mesh.broadcast_bytes, mesh.first_message_ms], [None; 3]);
    }

    #[test]
    fn a_huge_mesh_is_not_simulated() {
        assert_eq!(measure(MAX_MESH_NODES + 1, 10, 0), Column::default());
    }
}
