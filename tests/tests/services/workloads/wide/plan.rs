//! The cluster configuration of a run, chosen at random from its seed.

use std::time::Duration;

use partisan_proto::config::{
    ClientServerConfig, HyParViewConfig, ManagerConfig, OnDemandConfig, PluggableConfig,
    ScampConfig, StrategyConfig,
};
use partisan_sim::draw::{Label, Stream};
use partisan_sim::tier;
use partisan_tokio::Settings;

use crate::support::range;

/// The first nodes are the voters, the contacts of all nodes, and the servers of client-server.
pub(super) const VOTERS: usize = 3;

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
        use Overlay::{ClientServer, HyParView, Mesh, Scamp};
        let random = &mut Stream::new(seed, Label::Size, 0);
        let sizes = range("PARTISAN_SIM_NODES", tier::pick(5..6, 20..61));
        let size = sizes.start as usize + random.below((sizes.end - sizes.start) as usize);
        let unbounded = OnDemandConfig::default().max_sessions;
        Self {
            overlay: pick(random, &[HyParView, HyParView, HyParView, Scamp, ClientServer, Mesh]),
            nodes: if seed % 5 == 4 { sizes.end as usize - 1 } else { size },
            host_ratio: pick(random, &[1, 2, 4]),
            latency: Duration::from_millis(pick(random, &[1, 10, 30, 50, 100, 150])),
            idle: Duration::from_secs(pick(random, &[10, 10, 20, 60])),
            max_sessions: pick(random, &[8, unbounded, unbounded, unbounded]),
            is_outage_silent: random.one_in(2),
        }
    }

    pub(super) const fn is_host(&self, number: usize) -> bool {
        number < VOTERS || number.is_multiple_of(self.host_ratio)
    }

    pub(super) fn apply(&self, number: usize, mut settings: Settings) -> Settings {
        settings.config.manager = match self.overlay {
            Overlay::Mesh => return settings,
            Overlay::HyParView => HyParViewConfig::default().into(),
            Overlay::Scamp => {
                let strategy = StrategyConfig::ScampV2(ScampConfig::default());
                ManagerConfig::Pluggable(PluggableConfig { strategy, ..PluggableConfig::default() })
            }
            Overlay::ClientServer => {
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
