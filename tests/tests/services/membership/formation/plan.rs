//! What a seed decides about a deployment.

use std::time::Duration;

use partisan_sim::draw::{Label, Stream};
use partisan_sim::tier;

use crate::support::{SECOND, range};

#[derive(Clone, Debug)]
pub(super) struct Plan {
    pub(super) manager: Manager,
    pub(super) nodes: usize,
    /// How many of the first nodes are contacts: the servers, or else all.
    pub(super) listed: usize,
    /// The nodes start at random times within this span.
    pub(super) spread: Duration,
    pub(super) source: Source,
    /// Which nodes have that source. The others wait to be joined.
    pub(super) seekers: Seekers,
    pub(super) order: Order,
    /// Whether DNS lists a node only while it runs.
    pub(super) lists_running: bool,
    pub(super) addressing: Addressing,
    pub(super) incident: Incident,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Manager {
    Mesh,
    HyParView,
    Scamp,
    ClientServer,
}

/// How the nodes learn of each other.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Source {
    /// `join` has one name for all contacts.
    JoinName,
    /// `join` has the address of each contact.
    JoinList,
    Discovery,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Seekers {
    All,
    /// The workers, which look up seeds that join nobody.
    Unlisted,
    /// The first node, as a coordinator, and every so many after it.
    Every(usize),
}

/// The order of the records in a DNS answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Order {
    Fixed,
    Shuffled,
    /// The longest common prefix with the asker's address comes first (RFC 6724, rule 9).
    Nearest,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Addressing {
    /// Each node advertises the address that DNS lists.
    Plain,
    /// Like `Plain`, but DNS also lists an IPv6 address of each node, at which it does not listen.
    DualStack,
    /// Each node advertises its own host name.
    HostNames,
    /// All nodes advertise the address of their NAT adapter, which leads each dialer to itself.
    Nat,
    /// DNS lists only a load balancer. At first it keeps groups of this size apart.
    Balancer { group: usize, apart_for: Duration },
}

/// What happens once the cluster has formed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Incident {
    None,
    /// All connections break.
    Reset,
    /// All machines get new addresses while their nodes run.
    Renumbering,
    /// Two separate clusters stop. One node of each returns, at a member's address of the other.
    Takeover,
    /// The last node stops, is removed, and returns with its stored state.
    RemovalWhileDown,
    RemovalWhileRunning,
    /// The last node is removed while it runs behind a network partition.
    RemovalWhileCutOff,
    /// Four of five nodes stop for good.
    ScaleIn,
    /// The nodes start on the two sides of a network partition, which lasts two minutes.
    StartApart,
}

impl Plan {
    pub(super) fn draw(seed: u64) -> Self {
        use Manager::{ClientServer, HyParView, Mesh, Scamp};
        let random = &mut Stream::new(seed, Label::Bootstrap, 0);
        let manager = pick(random, &[Mesh, Mesh, Mesh, HyParView, Scamp, ClientServer]);
        let sizes = range("PARTISAN_SIM_NODES", 2..tier::pick(5, 31));
        // Most clusters are small, because those split most easily and cost the least.
        let choices = (sizes.end - sizes.start) as usize;
        let is_large = random.one_in(if manager.has_partial_view() { 2 } else { 6 });
        let choices = if is_large { choices } else { choices.min(7) };
        let nodes = sizes.start as usize + random.below(choices);
        let listed = if manager == ClientServer { 1 + random.below(nodes.min(6)) } else { nodes };
        let spread = SECOND * pick(random, &[0, 0, 0, 1, 10, 60]);
        let source = pick(
            random,
            &[Source::JoinName, Source::JoinList, Source::Discovery, Source::Discovery],
        );
        let order = pick(random, &[Order::Fixed, Order::Shuffled, Order::Nearest]);

        let is_mesh = manager == Mesh;
        let is_discovered_mesh = is_mesh && source == Source::Discovery;
        let mut addressings = vec![Addressing::Plain, Addressing::Plain, Addressing::HostNames];
        addressings.extend((source == Source::JoinName).then_some(Addressing::DualStack));
        addressings.extend(is_mesh.then_some(Addressing::Nat));
        if is_discovered_mesh {
            let group = 1 + random.below(3);
            let apart_for = SECOND * pick(random, &[0, 15, 200]);
            addressings.extend([Addressing::Balancer { group, apart_for }; 2]);
        }
        let addressing = pick(random, &addressings);

        let mut incidents = vec![Incident::None, Incident::Reset];
        if addressing != Addressing::Nat {
            incidents.extend([Incident::RemovalWhileDown, Incident::RemovalWhileRunning]);
            incidents.extend(is_mesh.then_some(Incident::RemovalWhileCutOff));
        }
        if is_discovered_mesh && addressing == Addressing::Plain {
            incidents.push(Incident::Renumbering);
            incidents.extend((nodes >= 4).then_some(Incident::Takeover));
        }
        if manager.has_partial_view() {
            incidents.push(Incident::StartApart);
            incidents.extend((source != Source::JoinName).then_some(Incident::ScaleIn));
        }
        let incident = pick(random, &incidents);
        let lists_running = manager.has_partial_view() && random.one_in(2);
        let seekers = Seekers::All;
        Self {
            manager,
            nodes,
            listed,
            spread,
            source,
            seekers,
            order,
            lists_running,
            addressing,
            incident,
        }
    }

    /// A plain deployment, whose nodes start half a second apart on average.
    pub(super) fn new(manager: Manager, nodes: usize, source: Source) -> Self {
        Self {
            manager,
            nodes,
            listed: nodes,
            spread: SECOND * nodes as u32 / 2,
            source,
            seekers: Seekers::All,
            order: Order::Shuffled,
            lists_running: true,
            addressing: Addressing::Plain,
            incident: Incident::None,
        }
    }

    pub(super) const fn has_source(&self, number: usize) -> bool {
        match self.seekers {
            Seekers::All => true,
            Seekers::Unlisted => number >= self.listed,
            Seekers::Every(step) => number.is_multiple_of(step),
        }
    }
}

impl Manager {
    pub(super) const fn has_partial_view(self) -> bool {
        matches!(self, Self::HyParView | Self::Scamp)
    }

    pub(super) const fn table(self) -> &'static str {
        match self {
            Self::Mesh => "",
            Self::HyParView => "[config.manager.hyparview]",
            Self::Scamp => "[config.manager.pluggable.strategy.scamp-v2]",
            Self::ClientServer => "[config.manager.client-server]",
        }
    }
}

fn pick<T: Copy>(random: &mut Stream, choices: &[T]) -> T {
    choices[random.below(choices.len())]
}
