//! The clusters in which the cases run. Except in a mesh, no two nodes of a case are neighbors.

use std::error::Error;
use std::sync::Arc;

use partisan_proto::config::{
    ClientServerConfig, HyParViewConfig, ManagerConfig, OnDemandConfig, PluggableConfig,
    ScampConfig, StaticConfig, StrategyConfig,
};
use partisan_proto::endpoint::{EndpointOptions, Network};
use partisan_proto::types::Tag;
use partisan_proto::{Config, Contact, Duration, NodeName};
use partisan_sim::{World, WorldOptions};
use partisan_tests::tcp_config;
use partisan_tokio::membership::View;
use partisan_tokio::settings::DriverConfig;
use partisan_tokio::{Node, Settings};

use super::{DEADLINE, cases};
use crate::membership::custom_overlay::star::Star;

/// The idle timeout of sessions on demand, short enough that they close during a case.
pub(super) const IDLE: Duration = Duration::from_millis(30);
const JOIN_INTERVAL: Duration = Duration::from_millis(200);
const SETTLE_TIME: Duration = Duration::from_secs(10);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Overlay {
    Mesh,
    HyParView,
    Scamp,
    ClientServer,
    Static,
    Custom,
}

impl Overlay {
    pub(super) const ALL: [Self; 6] =
        [Self::Mesh, Self::HyParView, Self::Scamp, Self::ClientServer, Self::Static, Self::Custom];

    /// Forms this overlay in a `World`. Also returns the three nodes on which a case runs.
    pub(super) fn world(self, seed: u64, prepare: impl FnOnce(&mut World)) -> (World, [usize; 3]) {
        let config = Arc::new(self.config());
        let options = WorldOptions { seed, config: config.clone(), ..WorldOptions::default() };
        let mut world = World::new(options);
        prepare(&mut world);
        for node in 0..self.size() {
            match self {
                Self::Custom => world.add_custom(config.clone(), Star::create),
                _ => world.add_tagged(config.clone(), self.tags(node)),
            };
        }

        for (node, contact) in self.joins() {
            world.join(node, contact);
            world.run_for(JOIN_INTERVAL);
        }
        world.run_for(SETTLE_TIME);

        let three = self.choose(|one, other| world.members(one).contains(&other));
        (world, three)
    }

    /// Forms this overlay from in-memory endpoints. Also returns the three on which a case runs.
    pub(super) fn endpoints(self) -> (Network, [usize; 3]) {
        let mut network = match self {
            Self::Custom => Network::with_manager(Star::create),
            _ => Network::default(),
        };
        for node in 0..self.size() {
            let change = |options: &mut EndpointOptions| {
                options.config = self.config();
                options.tags = self.tags(node);
            };
            network.start(change).unwrap();
        }

        for (node, contact) in self.joins() {
            let now = network.now();
            network[node].join(now, Contact::at(Network::address(contact))).unwrap();
            network.run_for(JOIN_INTERVAL);
        }
        network.run_for(SETTLE_TIME);

        let three = self
            .choose(|one, other| network[one].node().routes().peer(network[other].id()).is_some());
        (network, three)
    }

    /// Forms this overlay from tokio nodes. Also returns the three on which a case runs.
    pub(super) async fn nodes(
        self,
        driver: &DriverConfig,
    ) -> Result<(Vec<Node>, [Node; 3]), Box<dyn Error>> {
        let mut config = self.config();
        if driver.network.is_none() {
            config = tcp_config(config);
        }

        let mut nodes = Vec::new();
        for node in 0..self.size() {
            let name = NodeName::new(&format!("n{node}@127.0.0.1"))?;
            let mut settings = Settings::new(name).config(config.clone()).driver(driver.clone());
            settings.tags = self.tags(node);
            nodes.push(match self {
                Self::Custom => Node::start_with(settings, Star::create).await?,
                _ => Node::start(settings).await?,
            });
        }

        for (node, contact) in self.joins() {
            let node = &nodes[node];
            let contact = Contact::from(&*nodes[contact].spec());
            match self {
                // A static peer is connected only once it has listed this node too.
                Self::Static | Self::Custom => node.join(contact).await?,
                _ => _ = node.sync_join(contact, DEADLINE).await?,
            }
        }

        for node in &nodes {
            let others = || nodes.iter().map(Node::id).filter(|id| *id != node.id());
            let is_ready = |view: &View| match self {
                Self::Mesh => others().all(|other| view.is_fully_connected(other)),
                _ => !view.neighbors.is_empty(),
            };
            node.wait_until(DEADLINE, is_ready).await?;
        }
        if self == Self::HyParView {
            await_settled(&nodes).await?;
        }

        let three = self.choose(|one, other| is_neighbor(&nodes[one], &nodes[other]));
        let three = three.map(|number| nodes[number].clone());
        Ok((nodes, three))
    }

    const fn size(self) -> usize {
        match self {
            Self::Mesh => 3,
            Self::HyParView | Self::Scamp => 10,
            Self::ClientServer | Self::Static | Self::Custom => 4,
        }
    }

    pub(super) fn config(self) -> Config {
        let manager = match self {
            Self::Mesh => ManagerConfig::default(),
            Self::HyParView => {
                HyParViewConfig { active_size: 3, ..HyParViewConfig::default() }.into()
            }
            Self::Scamp => {
                let scamp = ScampConfig { copies: 0, ..ScampConfig::default() };
                let strategy = StrategyConfig::ScampV2(scamp);
                ManagerConfig::Pluggable(PluggableConfig { strategy, ..PluggableConfig::default() })
            }
            Self::ClientServer => ManagerConfig::ClientServer(ClientServerConfig::default()),
            Self::Static => ManagerConfig::Static(StaticConfig::default()),
            Self::Custom => ManagerConfig::Custom,
        };

        let enabled = self != Self::Mesh;
        let on_demand = OnDemandConfig { enabled, idle: IDLE, ..OnDemandConfig::default() };
        let mut config = Config { manager, on_demand, ..Config::default() };
        config.calls.max_served = cases::MAX_SERVED;
        config.calls.max_asked = cases::MAX_ASKED;
        config
    }

    fn tags(self, node: usize) -> Vec<Tag> {
        let ClientServerConfig { server_tag, client_tag, .. } = ClientServerConfig::default();
        match (self, node) {
            (Self::ClientServer, 0) => vec![server_tag],
            (Self::ClientServer, _) => vec![client_tag],
            _ => Vec::new(),
        }
    }

    /// Each joining node and its contact, in order.
    fn joins(self) -> Vec<(usize, usize)> {
        let join = |node| match self {
            Self::HyParView | Self::Scamp => vec![(node, node - 1)],
            Self::Static => vec![(node, 0), (0, node)],
            Self::Mesh | Self::ClientServer | Self::Custom => vec![(node, 0)],
        };
        (1..self.size()).flat_map(join).collect()
    }

    /// Three nodes of which no two are connected; in a mesh, all its nodes.
    ///
    /// Some cases stop the second one, so the others must have a path without it. An overlay with such
    /// small views can take longer to heal a split than a sender waits for an address.
    fn choose(self, is_connected: impl Fn(usize, usize) -> bool) -> [usize; 3] {
        let is_linked = |a, b| is_connected(a, b) || is_connected(b, a);
        let apart = |a, b| self == Self::Mesh || !is_linked(a, b);
        let has_bypass = |[a, b, c]: [usize; 3]| {
            reachable(a, self.size(), |from, to| to != b && is_linked(from, to)).contains(&c)
        };

        let pairs = (0..self.size()).flat_map(|c| (0..c).map(move |b| (b, c)));
        let ascending = pairs.flat_map(|(b, c)| (0..b).map(move |a| [a, b, c]));
        let three = ascending
            .filter(|&[a, b, c]| apart(a, b) && apart(a, c) && apart(b, c))
            .flat_map(|[a, b, c]| [[a, b, c], [a, c, b], [b, a, c]])
            .find(|three| has_bypass(*three));
        three.unwrap_or_else(|| panic!("{self:?} has no three nodes that are apart"))
    }
}

/// Waits until a HyParView overlay is connected, and no node needs to split a link.
///
/// With three neighbors, joins in quick succession sometimes cut off a clique of four. One of the two
/// parts then joins the other, because healing takes longer than a sender waits for an address.
async fn await_settled(nodes: &[Node]) -> Result<(), Box<dyn Error>> {
    let is_linked = |a, b| is_neighbor(&nodes[a], &nodes[b]) && is_neighbor(&nodes[b], &nodes[a]);
    let has_enough = |view: &View| view.neighbors.len() >= 2;
    for _ in 0..100 {
        if let Some(node) = nodes.iter().find(|node| !has_enough(&node.view())) {
            node.wait_until(DEADLINE, has_enough).await?;
            continue;
        }

        let reached = reachable(0, nodes.len(), is_linked);
        let Some(cut_off) = (0..nodes.len()).find(|it| !reached.contains(it)) else {
            return Ok(());
        };
        nodes[cut_off].sync_join(Contact::from(&*nodes[0].spec()), DEADLINE).await?;
    }
    Err("the overlay does not settle".into())
}

fn is_neighbor(node: &Node, other: &Node) -> bool {
    node.view().neighbors.iter().any(|neighbor| neighbor.node == other.id())
}

/// Those of `size` nodes to which a path leads from `start`.
fn reachable(start: usize, size: usize, is_linked: impl Fn(usize, usize) -> bool) -> Vec<usize> {
    let mut reached = vec![start];
    while let Some(next) = (0..size)
        .find(|to| !reached.contains(to) && reached.iter().any(|from| is_linked(*from, *to)))
    {
        reached.push(next);
    }
    reached
}
