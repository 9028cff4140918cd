//! The cluster and the load of a run, chosen at random from its seed.

use std::time::Duration;

use partisan_proto::config::{
    ClientServerConfig, HyParViewConfig, ManagerConfig, OnDemandConfig, PluggableConfig,
    ScampConfig, StaticConfig, StrategyConfig,
};
use partisan_sim::draw::{Label, Stream};
use partisan_sim::tier;
use partisan_tokio::Settings;
use partisan_tokio::settings::Config;

use super::tally::LABEL;
use crate::support::{SECOND, ms, range};

/// The lowest bandwidth of an ordinary link, in bytes per second. With its headers, a broadcast
/// still has the 256 kB/s at which senders wait for a link.
pub(super) const MIN_BANDWIDTH: u64 = 320_000;
/// The bandwidth of a clearly slow link.
const SLOW_BANDWIDTH: u64 = 64_000;
/// A simulated connection has at most this many bytes in flight.
const SOCKET_BUFFER: f64 = 262_144.0;
/// An upper estimate of the headers of a message, in bytes.
const HEADERS: usize = 100;
/// A sender with a limited rate finishes within this many seconds.
const MAX_PACED_SECONDS: usize = 60;

/// A row of the manual's table of ways to send.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Way {
    Plain,
    Acknowledged,
    Relayed,
    Latest,
    Stream,
    Call,
    Keyed,
    Topic,
    Group,
    Broadcast,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Overlay {
    Mesh,
    HyParView,
    Scamp,
    /// Client-server, where the first nodes are the servers.
    Star {
        servers: usize,
    },
    /// The static manager, where each node joins its predecessor.
    Line,
}

#[derive(Clone, Debug)]
pub(super) struct Plan {
    pub(super) way: Way,
    /// Chooses among the options of a row, such as the kind of subscriber.
    pub(super) variant: usize,
    pub(super) overlay: Overlay,
    /// With more neighbors than this, a node of a mesh broadcasts to only some of them.
    pub(super) max_links: usize,
    pub(super) nodes: usize,
    pub(super) has_sessions_on_demand: bool,
    /// Whether a handler with a store is configured, even if nothing is sent to it.
    pub(super) has_store_handler: bool,
    /// The caches, mailboxes and send queues have their default size, divided by this.
    pub(super) shrink: usize,
    pub(super) senders: Vec<usize>,
    /// Whether a sender with a choice sends to one node, or to all others in turn.
    pub(super) has_one_target: bool,
    /// The size of a payload in bytes.
    pub(super) size: usize,
    /// The number of messages of each sender.
    pub(super) count: usize,
    /// The messages per second of each sender, or `None` for a plain loop.
    pub(super) rate: Option<usize>,
    /// How many calls or acknowledged messages a sender has in flight.
    pub(super) window: usize,
    /// The one-way latency. A packet may take up to a tenth less.
    pub(super) latency: Duration,
    /// The bytes per second of each link.
    pub(super) bandwidth: Option<u64>,
    /// The bytes per second that all connections of a machine share.
    pub(super) uplink: Option<u64>,
    /// The node whose links have [`SLOW_BANDWIDTH`] in both directions.
    pub(super) slow_node: Option<usize>,
    /// The node whose links have [`MIN_BANDWIDTH`] in both directions.
    pub(super) narrow_node: Option<usize>,
    pub(super) slow_receivers: Vec<usize>,
    /// How long a slow receiver takes for each message.
    pub(super) work: Duration,
    /// The senders that shut down gracefully after their last send.
    pub(super) stopping: Vec<usize>,
    /// Whether a sender shuts down even if that disconnects the overlay. Only broadcasts allow that.
    /// The other rows would then
    /// fail to look up an address or a route, so such a sender keeps running.
    pub(super) can_split_overlay: bool,
}

impl Way {
    const ALL: [Self; 10] = [
        Self::Plain,
        Self::Acknowledged,
        Self::Relayed,
        Self::Latest,
        Self::Stream,
        Self::Call,
        Self::Keyed,
        Self::Topic,
        Self::Group,
        Self::Broadcast,
    ];

    pub(super) fn is_selected(self) -> bool {
        let Ok(list) = std::env::var("PARTISAN_SIM_WAYS") else { return true };
        let parse = |word: &str| {
            let way = Self::ALL.iter().find(|it| format!("{it:?}").eq_ignore_ascii_case(word));
            *way.unwrap_or_else(|| panic!("PARTISAN_SIM_WAYS has `{word}`: use {:?}", Self::ALL))
        };
        Vec::from_iter(list.split(',').map(parse)).contains(&self)
    }
}

impl Plan {
    pub(super) fn draw(way: Way, seed: u64) -> Self {
        let random = &mut Stream::new(seed, Label::Work, way as u64);
        let nodes = draw_nodes(random);
        let overlay = draw_overlay(random, way);
        let has_shutdown = random.one_in(3);
        // Some node must stay to receive.
        let max_senders = nodes - usize::from(has_shutdown);
        let senders = pick(random, &[1, 1, 2, nodes.div_ceil(2), nodes]).min(max_senders);
        let first_sender = random.below(nodes);
        let senders = Vec::from_iter((0..senders).map(|it| (first_sender + it) % nodes));

        let shrink = tier::pick(64, pick(random, &[1, 8, 8, 32, 32]));
        let cache = Config::default().broadcast.cache;
        let size = pick(random, &[16, 64, 1_000, 4_000, 32_000, 256_000, 1_000_000]);
        let size = size.min(1_000_000 / shrink);
        let messages_per_cache = cache.messages.min(cache.bytes / size) / shrink;
        let eighths = pick(random, &[1, 4, 8, 16, 32, if shrink > 1 { 96 } else { 24 }]);
        let count = (messages_per_cache * eighths / 8).div_ceil(senders.len());
        let rate = pick(random, &[None, None, None, Some(100), Some(2_000), Some(20_000)]);

        let min_uplink = MIN_BANDWIDTH * (nodes as u64 - 1);
        let bandwidths = [None, None, Some(125_000_000), Some(12_500_000), Some(2_000_000)];
        let slow_share = pick(random, &[0, 0, 1, nodes]);
        let first_slow = random.below(nodes);
        let total_work = pick(random, &[2, 20, 100]) * SECOND;
        Self {
            way,
            variant: random.below(60),
            overlay,
            max_links: Config::default().broadcast.max_links,
            nodes,
            has_sessions_on_demand: draw_sessions(random, way) && overlay != Overlay::Mesh,
            has_store_handler: true,
            shrink,
            senders: senders.clone(),
            has_one_target: random.one_in(2),
            size,
            count,
            rate: rate.map(|rate: usize| rate.max(count / MAX_PACED_SECONDS)),
            window: pick(random, &[16, 256, 4_096]).min(2 * cache.bytes / shrink / size),
            latency: ms(pick(random, &[1, 1, 10, 40, 80])),
            bandwidth: if random.one_in(8) {
                Some(MIN_BANDWIDTH)
            } else {
                pick(random, &bandwidths)
            },
            uplink: pick(random, &bandwidths).map(|uplink| uplink.max(min_uplink)),
            slow_node: random.one_in(6).then(|| random.below(nodes)),
            narrow_node: None,
            slow_receivers: Vec::from_iter((0..slow_share).map(|it| (first_slow + it) % nodes)),
            work: (total_work / (count * senders.len()) as u32).min(SECOND),
            stopping: if has_shutdown { senders } else { Vec::new() },
            can_split_overlay: way == Way::Broadcast,
        }
    }

    /// A short burst of broadcasts in a mesh with more neighbors than links. All but a few nodes send,
    /// and then shut down. In odd seeds those few send too.
    pub(super) fn draw_scale_in(seed: u64) -> Self {
        let random = &mut Stream::new(seed, Label::Work, Way::ALL.len() as u64);
        let nodes = pick(random, &[8, 12, 16]);
        let first_sender = random.below(nodes);
        let senders = nodes - pick(random, &[1, 1, 2, 5]);
        let senders = Vec::from_iter((0..senders).map(|it| (first_sender + it) % nodes));
        let plan = Self::draw(Way::Broadcast, seed);
        Self {
            overlay: Overlay::Mesh,
            max_links: 4,
            nodes,
            has_sessions_on_demand: false,
            senders: if seed % 2 == 1 { Vec::from_iter(0..nodes) } else { senders.clone() },
            stopping: senders,
            size: plan.size.min(100_000),
            count: pick(random, &[1, 10, 50]),
            uplink: plan.uplink.map(|uplink| uplink.max(MIN_BANDWIDTH * (nodes as u64 - 1))),
            work: plan.work.min(ms(1)),
            ..plan
        }
    }

    /// Plain loops of broadcasts that last for minutes, on links or uplinks that are just fast enough
    /// to be waited for.
    pub(super) fn draw_narrow_links(seed: u64) -> Self {
        let random = &mut Stream::new(seed, Label::Work, Way::ALL.len() as u64 + 1);
        let plan = Self::draw(Way::Broadcast, seed);
        let shrink = pick(random, &[1, 1, 8]);
        let size = pick(random, &[16, 200, 1_000, 1_000, 4_000, 32_000, 100_000]);
        let min_uplink = MIN_BANDWIDTH * (plan.nodes as u64 - 1);
        let (bandwidth, uplink, narrow_node) = match random.below(4) {
            0 => (Some(MIN_BANDWIDTH), None, None),
            1 => (Some(MIN_BANDWIDTH), Some(min_uplink), None),
            2 => (None, Some(min_uplink), None),
            _ => (Some(20 * MIN_BANDWIDTH), None, Some(random.below(plan.nodes))),
        };
        Self {
            shrink,
            size,
            count: (32_000_000 / size).min(600_000).div_ceil(plan.senders.len()),
            rate: None,
            bandwidth,
            uplink,
            slow_node: None,
            narrow_node,
            slow_receivers: Vec::new(),
            stopping: Vec::new(),
            ..plan
        }
    }

    /// One node of a small mesh falls a whole window of the smallest messages behind.
    pub(super) fn draw_long_backlog(seed: u64) -> Self {
        Self {
            variant: 0,
            overlay: Overlay::Mesh,
            nodes: 3,
            has_sessions_on_demand: false,
            shrink: 1,
            senders: vec![2],
            size: LABEL,
            count: 600_000,
            latency: ms(80),
            bandwidth: Some(20 * MIN_BANDWIDTH),
            uplink: None,
            narrow_node: Some(1),
            ..Self::draw_narrow_links(seed)
        }
    }

    /// The start of a plan that a test writes out. Node 0 sends one small message. Links and
    /// receivers are fast, and a partial view has sessions on demand.
    pub(super) fn plain(way: Way, overlay: Overlay, nodes: usize) -> Self {
        Self {
            way,
            variant: 0,
            overlay,
            max_links: Config::default().broadcast.max_links,
            nodes,
            has_sessions_on_demand: overlay != Overlay::Mesh,
            has_store_handler: true,
            shrink: 1,
            senders: vec![0],
            has_one_target: true,
            size: LABEL,
            count: 1,
            rate: None,
            window: 16,
            latency: ms(1),
            bandwidth: None,
            uplink: None,
            slow_node: None,
            narrow_node: None,
            slow_receivers: Vec::new(),
            work: Duration::ZERO,
            stopping: Vec::new(),
            can_split_overlay: way == Way::Broadcast,
        }
    }

    /// A cluster for broadcasts with equal links and fast receivers. The caller brings the load.
    pub(super) fn uniform(overlay: Overlay, nodes: usize) -> Self {
        Self {
            overlay,
            nodes,
            has_sessions_on_demand: false,
            uplink: None,
            slow_node: None,
            slow_receivers: Vec::new(),
            ..Self::draw(Way::Broadcast, 0)
        }
    }

    /// The bytes per second of the link between two nodes.
    pub(super) fn bandwidth_between(&self, ends: [usize; 2]) -> Option<u64> {
        let limit = |node: Option<usize>, limit| node.filter(|it| ends.contains(it)).map(|_| limit);
        limit(self.slow_node, SLOW_BANDWIDTH)
            .or_else(|| limit(self.narrow_node, MIN_BANDWIDTH))
            .or(self.bandwidth)
    }

    /// One of the options of a row. It is the same in each call with the same options.
    pub(super) fn variant<T: Copy>(&self, options: &[T]) -> T {
        options[self.variant % options.len()]
    }

    pub(super) fn apply(&self, number: usize, settings: &mut Settings) {
        settings.config.manager = match self.overlay {
            Overlay::Mesh => ManagerConfig::default(),
            Overlay::HyParView => {
                HyParViewConfig { active_size: 3, ..HyParViewConfig::default() }.into()
            }
            Overlay::Scamp => {
                let strategy = StrategyConfig::ScampV2(ScampConfig::default());
                ManagerConfig::Pluggable(PluggableConfig { strategy, ..PluggableConfig::default() })
            }
            Overlay::Star { servers } => {
                let roles = ClientServerConfig::default();
                let role = if number < servers { &roles.server_tag } else { &roles.client_tag };
                settings.tags = vec![role.clone()];
                ManagerConfig::ClientServer(roles)
            }
            Overlay::Line => ManagerConfig::Static(StaticConfig::default()),
        };

        if self.has_sessions_on_demand {
            settings.config.on_demand = OnDemandConfig::enabled();
        }
        settings.config.broadcast.max_links = self.max_links;
        settings.config.broadcast.cache.messages /= self.shrink;
        settings.config.broadcast.cache.bytes /= self.shrink;
        settings.driver.mailbox_messages /= self.shrink;
        settings.driver.mailbox_bytes /= self.shrink;
        settings.driver.lane_queue_bytes /= self.shrink;
    }

    /// Whether a node runs until the end.
    pub(super) fn stays(&self, number: usize) -> bool {
        !self.stopping.contains(&number)
    }

    pub(super) const fn has_shutdown(&self) -> bool {
        !self.stopping.is_empty()
    }

    /// The nodes to which a sender sends in turn.
    pub(super) fn targets(&self, sender: usize) -> Vec<usize> {
        // All senders that can, choose the same single target.
        let last_first = (0..self.nodes).rev().map(|it| (self.senders[0] + it) % self.nodes);
        let targets = last_first.filter(|it| *it != sender && self.stays(*it));
        targets.take(if self.has_one_target { 1 } else { self.nodes }).collect()
    }

    pub(super) fn work_at(&self, receiver: usize) -> Duration {
        if self.slow_receivers.contains(&receiver) { self.work } else { Duration::ZERO }
    }

    /// The number of messages of all senders.
    pub(super) fn total(&self) -> usize {
        self.count * self.senders.len()
    }

    /// The size of this many messages, with their headers.
    pub(super) const fn bytes(&self, messages: usize) -> usize {
        messages * (self.size + HEADERS)
    }

    /// An upper estimate of the time in which this many messages cross the slowest link, and the
    /// slowest receiver takes them.
    pub(super) fn time_to_drain(&self, messages: usize) -> Duration {
        let share_of_uplink = self.uplink.map(|uplink| uplink / (self.nodes as u64 - 1));
        let limits = [
            self.bandwidth,
            share_of_uplink,
            self.slow_node.map(|_| SLOW_BANDWIDTH),
            self.narrow_node.map(|_| MIN_BANDWIDTH),
        ];
        let by_latency = SOCKET_BUFFER / self.latency.as_secs_f64();
        let speed = limits.into_iter().flatten().map(|it| it as f64).fold(by_latency, f64::min);
        let transfer = Duration::from_secs_f64(self.bytes(messages) as f64 / speed);
        let work = if self.slow_receivers.is_empty() { Duration::ZERO } else { self.work };
        transfer + work * messages as u32
    }
}

fn draw_nodes(random: &mut Stream) -> usize {
    // Beyond 17 nodes, a mesh no longer broadcasts over all of its links.
    let sizes = if random.one_in(12) { 10..21 } else { 2..9 };
    let sizes = range("PARTISAN_SIM_NODES", tier::pick(3..5, sizes));
    sizes.start as usize + random.below((sizes.end - sizes.start) as usize)
}

pub(super) fn draw_overlay(random: &mut Stream, way: Way) -> Overlay {
    use Overlay::{HyParView, Line, Mesh, Scamp, Star};
    let star = Star { servers: pick(random, &[1, 1, 2]) };
    // A mesh relays nothing.
    let usual = if way == Way::Relayed { HyParView } else { Mesh };
    pick(random, &[usual, usual, HyParView, Scamp, star, Line])
}

/// Whether a partial view has sessions on demand. Some ways need them, and the others then relay.
fn draw_sessions(random: &mut Stream, way: Way) -> bool {
    match way {
        Way::Plain | Way::Latest | Way::Stream | Way::Call | Way::Keyed => true,
        Way::Acknowledged | Way::Topic | Way::Group | Way::Broadcast => !random.one_in(3),
        Way::Relayed => false,
    }
}

pub(super) fn pick<T: Copy>(random: &mut Stream, choices: &[T]) -> T {
    choices[random.below(choices.len())]
}
