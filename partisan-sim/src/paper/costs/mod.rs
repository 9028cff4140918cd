//! The message cost of groups, presence and topics: how many frames one event causes cluster-wide.
//!
//! This is not from a paper. Each node runs the real servers and one process, which joins a group
//! with a value, and subscribes to a shared topic and to a topic of its own. An event is measured
//! until the broadcast trees are idle again. Pings and the mean background traffic are excluded.

mod meter;
mod users;

use partisan_proto::{Config, Duration};
use serde::Serialize;

use self::meter::{Kind, Meter, Traffic};
use self::users::Users;
use super::lab::Lab;
use crate::network::latency::Latency;
use crate::run::workload::Bootstrap;

/// Each frame takes 1 to 5 ms.
const LATENCY: Latency = Latency::Uniform(1_000_000, 5_000_000);
/// The time between the joins of two nodes, and between the starts of their services.
const START_INTERVAL: Duration = Duration::from_millis(50);
/// The period of the background traffic. Each measurement lasts a multiple of it.
const PERIOD: Duration = Duration::from_secs(10);
/// An event lasts at most this many periods.
const MAX_PERIODS: u32 = 30;
/// The number of nodes that subscribe to the topic `few`.
const FEW_SUBSCRIBERS: usize = 5;
/// The tolerance for floating-point error when a cost is compared with its target.
const ROUNDING_ERROR: f64 = 1e-9;

/// One measurement of all events.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Costs {
    /// The seed.
    pub seed: u64,
    /// The size of the cluster, at least [`Costs::NODES_MIN`].
    pub nodes: usize,
    /// The configuration of each node.
    pub config: Config,
    /// Whether the nodes use topics, besides groups and presence.
    pub has_topics: bool,
}

/// The cost of one event.
#[derive(Clone, Debug, PartialEq, Serialize)]
#[non_exhaustive]
pub struct Cost {
    /// A description of the event.
    pub event: &'static str,
    /// The unit of the figures: `n` means per node of the cluster, and `k` per node with a
    /// subscriber.
    pub unit: &'static str,
    /// The frames of all nodes.
    pub frames: f64,
    /// Their bytes.
    pub bytes: f64,
    /// The target: the maximum number of frames that the event should cost, if there is one.
    #[doc(alias = "target")]
    pub aim: Option<f64>,
    /// The frames by kind, the most frequent first.
    pub kinds: Vec<(&'static str, f64)>,
    /// Whether afterward each node has the right members and values, and all publications arrived.
    pub is_complete: bool,
}

impl Cost {
    /// Whether the event took effect, and its cost met the target.
    #[must_use]
    pub fn is_met(&self) -> bool {
        self.is_complete && self.aim.is_none_or(|aim| self.frames <= aim + ROUNDING_ERROR)
    }
}

impl Costs {
    /// The smallest cluster that has a node for each role.
    pub const NODES_MIN: usize = 2 * FEW_SUBSCRIBERS + 2;

    /// A measurement with topics and seed 1.
    #[must_use]
    pub const fn new(nodes: usize, config: Config) -> Self {
        Self { seed: 1, nodes, config, has_topics: true }
    }

    /// Forms a cluster, and measures each event in it in turn.
    ///
    /// # Panics
    /// If there are fewer than [`Costs::NODES_MIN`] nodes.
    #[must_use]
    pub fn measure(&self) -> Vec<Cost> {
        assert!(self.nodes >= Self::NODES_MIN, "choose at least {} nodes", Self::NODES_MIN);
        let mut run = Run::new(self);
        let nodes = self.nodes;
        let each = ("n", nodes);
        let actor = nodes / 2;

        run.event("all nodes start the services, for each node", ("n", nodes * nodes), 30, |run| {
            for node in 0..nodes {
                run.users.start(&mut run.lab.world, node, node < FEW_SUBSCRIBERS);
                run.lab.run_for(START_INTERVAL);
            }
        });

        // Wait for the caches to expire, or a joining node would fetch the startup broadcasts.
        run.lab.run_for(self.config.broadcast.cache.age);
        run.measure_background();
        run.add("10 s at rest", each, None, &run.background.times(1.0));

        if self.has_topics {
            run.topics(actor);
        }
        run.event("a member changes its value", each, None, |run| {
            run.users.set_value(&mut run.lab.world, actor, "typing");
        });
        run.event("a node joins", each, None, |run| {
            let node = run.lab.world.add_node();
            run.lab.world.join(node, actor);
            run.lab.world.run_until(|world| world.is_connected(node, actor), PERIOD);
            let subscribes_to_few = false;
            run.users.start(&mut run.lab.world, node, subscribes_to_few);
        });
        run.event("a node crashes", each, None, |run| run.lab.world.crash(actor + 1));
        run.costs
    }
}

/// A cluster during a measurement.
struct Run {
    lab: Lab,
    meter: Meter,
    users: Users,
    /// The background traffic of one idle period.
    background: Traffic,
    /// Selects the kinds of frames to count.
    counts: fn(Kind) -> bool,
    costs: Vec<Cost>,
}

impl Run {
    fn new(Costs { seed, nodes, config, has_topics }: &Costs) -> Self {
        let mut lab = Lab::new(*seed, *nodes, config.clone(), LATENCY, PERIOD);
        lab.world.hasten_processes();
        lab.join(Bootstrap::Random, START_INTERVAL);
        lab.cycles(2);

        let meter = Meter::attach(&mut lab.world);
        let users = Users::new(*has_topics);
        let mut run = Self {
            lab,
            meter,
            users,
            background: Traffic::default(),
            counts: |_| true,
            costs: Vec::new(),
        };
        run.measure_background();
        run
    }

    fn measure_background(&mut self) {
        // Discard the traffic that was counted so far.
        self.meter.take();
        self.lab.cycles(3);
        self.background = self.meter.take().times(1.0 / 3.0);
    }

    /// Measures the topic events. They cost less than the variation in the background traffic, so
    /// overlay and group frames are ignored.
    fn topics(&mut self, actor: usize) {
        let nodes = self.lab.world.hosts().len();
        self.counts = |kind| !matches!(kind, Kind::Overlay | Kind::Groups);
        self.event("a subscription to a new topic", ("n", nodes), None, |run| {
            run.users.subscribe(&mut run.lab.world, actor, "new");
        });
        self.event("a publication to all, with its tallies", ("n", nodes), None, |run| {
            run.users.publish(&mut run.lab.world, actor, "all", nodes);
        });

        // Count only the publisher's frames, because so few would be lost in the noise of the rest.
        self.counts = |kind| matches!(kind, Kind::Topics | Kind::TopicsRelayed);
        self.meter.node.set(Some(actor));
        let background = std::mem::take(&mut self.background);
        let aim = (!self.lab.world.config().manager.is_full_mesh()).then_some(3);
        let publish = |run: &mut Self| {
            // The first publication opens the sessions, and its traffic is discarded.
            run.users.publish(&mut run.lab.world, actor, "few", FEW_SUBSCRIBERS);
            run.lab.run_for(PERIOD / 2);
            run.meter.take();
            run.users.publish(&mut run.lab.world, actor, "few", FEW_SUBSCRIBERS);
        };
        let mut traffic = self.traffic_of(publish);
        // If the overlay has linked another node to the publisher meanwhile, their servers have
        // synchronized. Those frames look like a publication's, so measure again.
        if traffic.has_handshakes() {
            traffic = self.traffic_of(publish);
        }
        self.add(
            "a publication to k nodes, on open sessions",
            ("k", FEW_SUBSCRIBERS),
            aim,
            &traffic,
        );

        self.meter.node.set(None);
        self.background = background;
        self.counts = |_| true;
    }

    /// Measures an event, and records its cost.
    fn event(
        &mut self,
        event: &'static str,
        unit: (&'static str, usize),
        aim: impl Into<Option<u8>>,
        cause: impl FnOnce(&mut Self),
    ) {
        let traffic = self.traffic_of(cause);
        self.add(event, unit, aim.into(), &traffic);
    }

    /// Measures the traffic that `cause` triggers, until a period passes without broadcast traffic.
    fn traffic_of(&mut self, cause: impl FnOnce(&mut Self)) -> Traffic {
        // Discard the traffic that was counted before the event.
        self.meter.take();
        let began = self.lab.world.now();
        cause(self);

        // Run to the end of a whole period, so that the background traffic can be subtracted.
        let mut periods = (self.lab.world.now().since(began).div_duration_f64(PERIOD) as u32) + 1;
        self.lab.run_for((began + PERIOD * periods).since(self.lab.world.now()));
        let mut traffic = self.meter.take();
        loop {
            self.lab.cycles(1);
            periods += 1;
            let last = self.meter.take();
            traffic.add(&last);
            if !last.has_broadcasts() || periods >= MAX_PERIODS {
                break;
            }
        }

        traffic.add(&self.background.times(-f64::from(periods)));
        traffic
    }

    /// Records the cost of `event`: its traffic divided by `count` units.
    fn add(
        &mut self,
        event: &'static str,
        (unit, count): (&'static str, usize),
        aim: Option<u8>,
        traffic: &Traffic,
    ) {
        let traffic = traffic.times(1.0 / count as f64);
        let counted = || traffic.kinds().filter(|(kind, ..)| (self.counts)(*kind));
        let mut kinds: Vec<_> = counted().map(|(kind, frames, _)| (kind.name(), frames)).collect();
        kinds.sort_by(|one, other| other.1.total_cmp(&one.1));

        self.costs.push(Cost {
            event,
            unit,
            frames: counted().map(|(_, frames, _)| frames).sum(),
            bytes: counted().map(|(.., bytes)| bytes).sum(),
            aim: aim.map(f64::from),
            kinds,
            is_complete: self.users.is_complete(&mut self.lab.world),
        });
    }
}
