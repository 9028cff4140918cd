//! The cluster configuration of a run, chosen at random from its seed.

use std::ops::Range;
use std::time::Duration;

use partisan_proto::config::{
    ClientServerConfig, HyParViewConfig, ManagerConfig, OnDemandConfig, PluggableConfig,
    ScampConfig, StrategyConfig,
};
use partisan_sim::draw::{Label, Stream};
use partisan_tokio::leases::LeaseOptions;
use partisan_tokio::settings::Config;
use partisan_tokio::{NodeId, NodeName, Settings};

use super::load_spikes::Scene;
use crate::support::name;

/// How long an acknowledged message is retransmitted. It is short, so that ordinary faults outlast
/// it.
pub(super) const EXPIRY: Duration = Duration::from_secs(10);
/// How many concurrent calls a node serves per peer, in runs without a spike of calls.
pub(super) const MAX_SERVED: usize = 256;

/// The first this many nodes are the contacts of all nodes, and the servers under client-server.
pub(super) const CONTACTS: usize = 3;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Overlay {
    Mesh,
    /// HyParView without sessions on demand.
    Relays,
    HyParView,
    Scamp,
    ClientServer,
}

impl Overlay {
    /// Views are small, so that few nodes of a small cluster are neighbors.
    fn manager(self) -> ManagerConfig {
        match self {
            Self::Mesh => ManagerConfig::default(),
            Self::Relays => HyParViewConfig::default().into(),
            Self::HyParView => {
                HyParViewConfig { active_size: 3, ..HyParViewConfig::default() }.into()
            }
            Self::Scamp => {
                let scamp = ScampConfig { copies: 1, ..ScampConfig::default() };
                let strategy = StrategyConfig::ScampV2(scamp);
                ManagerConfig::Pluggable(PluggableConfig { strategy, ..PluggableConfig::default() })
            }
            Self::ClientServer => ManagerConfig::ClientServer(ClientServerConfig::default()),
        }
    }
}

#[derive(Clone, Debug)]
pub(super) struct Plan {
    pub(super) names: Vec<NodeName>,
    pub(super) overlay: Overlay,
    /// The first this many nodes are voters.
    pub(super) voters: usize,
    pub(super) lease_length: Duration,
    /// Whether the singleton is a supervisor.
    pub(super) has_supervised_singleton: bool,
    pub(super) keeps_state: bool,
    pub(super) scene: Scene,
    pub(super) lane_queue_bytes: usize,
    config: Config,
}

impl Plan {
    pub(super) fn draw(seed: u64, sizes: &Range<u64>, overlay: Overlay) -> Self {
        let mut random = Stream::new(seed, Label::Size, 0);
        let size = sizes.start as usize + random.below((sizes.end - sizes.start) as usize);

        let mut text = format!(
            "name = 'any'
             config.delivery = {{ labels = ['room'], expire_after = '{EXPIRY:?}', causal_patience = '{:?}' }}
             config.broadcast.handlers.turn = {{}}
             config.channels.default.parallelism = 1
             config.channels.second.parallelism = {}\n",
            2 * EXPIRY,
            1 + random.below(2),
        );
        if random.one_in(3) {
            text += "config.channels.level.monotonic = true";
        }
        let mut config = Settings::from_toml(&text).unwrap().config;
        if Stream::new(seed, Label::Size, 1).one_in(2) {
            // This fills up as the default limit would under a hundred times the traffic.
            config.delivery.max_waiting = 2;
        }

        let scene = Scene::draw(&mut Stream::new(seed, Label::Size, 2), overlay != Overlay::Relays);
        // All servers of a node share this limit, so a spike that reached it would fail other
        // calls.
        if !scene.is_call_spike() {
            config.calls.max_served = MAX_SERVED;
        }

        config.manager = overlay.manager();
        if !matches!(overlay, Overlay::Mesh | Overlay::Relays) {
            // A short idle timeout makes sessions close and reopen all the time.
            let idle = [20, 100, 500][Stream::new(seed, Label::Size, 3).below(3)];
            let idle = Duration::from_millis(idle);
            config.on_demand = OnDemandConfig { idle, ..OnDemandConfig::enabled() };
        }

        Self {
            names: (0..size).map(name).collect(),
            overlay,
            voters: if size >= 5 && random.one_in(2) { 5 } else { 3 },
            lease_length: Duration::from_secs([3, 10][random.below(2)]),
            has_supervised_singleton: random.one_in(2),
            keeps_state: !random.one_in(4),
            // A short queue is full more often.
            lane_queue_bytes: if random.one_in(4) { 1 << 20 } else { 64 << 10 },
            scene,
            config,
        }
    }

    /// Whether every node can have a session with every other.
    pub(super) fn reaches_all(&self) -> bool {
        self.overlay != Overlay::Relays
    }

    pub(super) fn ids(&self) -> impl Iterator<Item = NodeId> {
        self.names.iter().map(NodeName::id)
    }

    pub(super) fn lease_options(&self) -> LeaseOptions {
        LeaseOptions::new(&self.names[..self.voters]).length(self.lease_length)
    }

    pub(super) fn apply(&self, number: usize, mut settings: Settings) -> Settings {
        if let ManagerConfig::ClientServer(roles) = &self.config.manager {
            let role = if number < CONTACTS { &roles.server_tag } else { &roles.client_tag };
            settings.tags = vec![role.clone()];
        }
        settings.driver.lane_queue_bytes = self.lane_queue_bytes;
        settings.state_dir = settings.state_dir.filter(|_| self.keeps_state);
        settings.config(self.config.clone())
    }
}
