//! The cluster configuration of a run: the named plans, and how a seed draws one.

use std::time::Duration;

use partisan_proto::config::{
    ClientServerConfig, HyParViewConfig, ManagerConfig, OnDemandConfig, PluggableConfig,
    ScampConfig, StrategyConfig,
};
use partisan_sim::draw::{Label, Stream};
use partisan_tokio::Settings;

use self::Overlay::{ClientServer, HyParView, Mesh, Scamp};
use crate::plans::Named;
use crate::plans::Tier::{Long, Nightly, Quick};
use crate::support::{ms, range};

pub(super) const PLANS: &[Named<Plan>] = &[
    Named::new("HyParView, 5 nodes, subscriptions only", Quick, &[0], |seed| Plan {
        has_changes: false,
        ..Plan::new(seed, HyParView, 5, ms(10))
    }),
    Named::new("HyParView, 25 nodes, 10 ms", Long, &[20], |seed| {
        Plan::new(seed, HyParView, 25, ms(10))
    }),
    Named::new("HyParView, 20 nodes, 1 ms, 8 sessions", Long, &[21], |seed| {
        Plan::new(seed, HyParView, 20, ms(1)).with_few_sessions()
    }),
    Named::new("star, 60 nodes, 50 ms", Long, &[1, 9], |seed| {
        Plan::new(seed, ClientServer, 60, ms(50))
    }),
    Named::new("mesh, 45 nodes, 100 ms", Nightly, &[2], |seed| Plan::new(seed, Mesh, 45, ms(100))),
    Named::new("SCAMP, 47 nodes, 10 ms", Nightly, &[3], |seed| Plan::new(seed, Scamp, 47, ms(10))),
    Named::new("HyParView, 60 nodes, 150 ms, 8 sessions", Nightly, &[4], |seed| {
        Plan::new(seed, HyParView, 60, ms(150)).with_few_sessions()
    }),
    Named::new("star, 44 nodes, 150 ms, 8 sessions", Nightly, &[12], |seed| {
        Plan::new(seed, ClientServer, 44, ms(150)).with_few_sessions()
    }),
];

/// The first nodes are the voters, the contacts of all nodes, and the servers of client-server.
pub(super) const VOTERS: usize = 3;
/// A `max_sessions` far below the number of nodes with which a node talks.
const FEW_SESSIONS: usize = 8;
/// From this latency on, opening a session takes much of a call's default timeout.
const HIGH_LATENCY: Duration = ms(100);

#[derive(Clone, Copy, Debug)]
pub(super) struct Plan {
    pub(super) overlay: Overlay,
    pub(super) nodes: usize,
    /// The voters and one in this many other nodes host keys. The rest only call them.
    host_ratio: usize,
    /// The one-way latency. A packet may take up to a tenth less.
    pub(super) latency: Duration,
    /// The idle timeout of a session on demand.
    pub(super) idle: Duration,
    pub(super) max_sessions: usize,
    /// Whether nodes die without closing their connections.
    pub(super) is_outage_silent: bool,
    /// Whether nodes join, restart, depart and die. Otherwise they only subscribe.
    pub(super) has_changes: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Overlay {
    Mesh,
    HyParView,
    Scamp,
    ClientServer,
}

impl Plan {
    pub(super) fn draw(seed: u64) -> Self {
        let random = &mut Stream::new(seed, Label::Size, 0);
        let sizes = range("PARTISAN_SIM_NODES", 20..61);
        let size = sizes.start as usize + random.below((sizes.end - sizes.start) as usize);
        let unbounded = OnDemandConfig::default().max_sessions;
        Self {
            overlay: pick(random, &[HyParView, HyParView, HyParView, Scamp, ClientServer, Mesh]),
            nodes: if seed % 5 == 4 { sizes.end as usize - 1 } else { size },
            host_ratio: pick(random, &[1, 2, 4]),
            latency: Duration::from_millis(pick(random, &[1, 10, 30, 50, 100, 150])),
            idle: Duration::from_secs(pick(random, &[10, 10, 20, 60])),
            max_sessions: pick(random, &[FEW_SESSIONS, unbounded, unbounded, unbounded]),
            is_outage_silent: random.one_in(2),
            has_changes: true,
        }
    }

    /// A plan with the default `max_sessions`. The seed decides the rest.
    fn new(seed: u64, overlay: Overlay, nodes: usize, latency: Duration) -> Self {
        let max_sessions = OnDemandConfig::default().max_sessions;
        Self { overlay, nodes, latency, max_sessions, ..Self::draw(seed) }
    }

    const fn with_few_sessions(self) -> Self {
        Self { max_sessions: FEW_SESSIONS, ..self }
    }

    /// Whether the plan meets the limits that the manual states for a small `max_sessions` on slow
    /// links. There, a graceful shutdown can cost a relayed publication, and make a call time out. See
    /// "Limits of partial views" in docs/membership.md, and "More subscribers than sessions" in
    /// docs/topics.md.
    pub(super) fn lacks_sessions(&self) -> bool {
        self.overlay != Mesh && self.max_sessions < self.nodes && self.latency >= HIGH_LATENCY
    }

    pub(super) const fn is_host(&self, number: usize) -> bool {
        number < VOTERS || number.is_multiple_of(self.host_ratio)
    }

    pub(super) fn apply(&self, number: usize, mut settings: Settings) -> Settings {
        settings.config.manager = match self.overlay {
            Mesh => return settings,
            HyParView => HyParViewConfig::default().into(),
            Scamp => {
                let strategy = StrategyConfig::ScampV2(ScampConfig::default());
                ManagerConfig::Pluggable(PluggableConfig { strategy, ..PluggableConfig::default() })
            }
            ClientServer => {
                let roles = ClientServerConfig::default();
                let role = if number < VOTERS { &roles.server_tag } else { &roles.client_tag };
                settings.tags = vec![role.clone()];
                ManagerConfig::ClientServer(roles)
            }
        };
        settings.config.on_demand = OnDemandConfig {
            idle: self.idle,
            max_sessions: self.max_sessions,
            ..OnDemandConfig::enabled()
        };
        settings
    }
}

pub(super) fn pick<T: Copy>(random: &mut Stream, choices: &[T]) -> T {
    choices[random.below(choices.len())]
}
