//! Node addresses: hosts that nodes have swapped, and a DNS name that resolves to any live node.

use std::net::Ipv4Addr;

use partisan_proto::internals::types::ordered::{OrderedMap, OrderedSet};
use partisan_proto::types::Host;
use partisan_proto::{Address, Duration};

use super::{FIRST_PORT, Network};
use crate::draw::{Label, draw, scale};

/// A host name that resolves to any live node that advertises an address, like the service name of
/// an orchestrator. Each dial reaches one of these nodes, which may be the dialing node itself.
pub const CLUSTER_NAME: &str = "cluster.sim";

/// The address of [`CLUSTER_NAME`].
#[must_use]
pub(crate) fn cluster_address() -> Address {
    Address { host: Host::Name(CLUSTER_NAME.into()), port: FIRST_PORT }
}

/// The address of a node that never moved.
#[must_use]
pub fn address(node: usize) -> Address {
    let number = (node as u32).to_be_bytes();
    let ip = Ipv4Addr::new(10, number[1], number[2], number[3]);
    Address { host: Host::Ip(ip.into()), port: FIRST_PORT }
}

/// Which node has which host. Node `n` has host `n` unless these maps say otherwise.
#[derive(Debug, Default)]
pub(super) struct HostMap {
    host_of: OrderedMap<u32, u32>,
    node_at: OrderedMap<u32, u32>,
    /// Pairs of a node and a host that it had before.
    former: OrderedSet<(u32, u32)>,
    /// The nodes that [`CLUSTER_NAME`] does not resolve to.
    unlisted: OrderedSet<u32>,
}

impl HostMap {
    pub(super) fn host(&self, node: u32) -> u32 {
        self.host_of.get(&node).copied().unwrap_or(node)
    }

    pub(super) fn node(&self, host: u32) -> u32 {
        self.node_at.get(&host).copied().unwrap_or(host)
    }

    fn swap(&mut self, a: u32, b: u32) {
        let host_a = self.host(a);
        let host_b = self.host(b);
        self.former.extend([(a, host_a), (b, host_b)]);
        for (node, host) in [(a, host_b), (b, host_a)] {
            self.host_of.insert(node, host);
            self.node_at.insert(host, node);
        }
    }
}

impl Network {
    /// Exchanges the addresses of two nodes. Both must be dead, because a machine keeps its address
    /// while it runs.
    pub(crate) fn swap_addresses(&mut self, a: usize, b: usize) {
        self.hosts.swap(a as u32, b as u32);
        (self.nodes[a].port, self.nodes[b].port) = (self.nodes[b].port, self.nodes[a].port);
    }

    /// The address at which the node listens.
    #[must_use]
    pub fn address(&self, node: usize) -> Address {
        let host = self.hosts.host(node as u32);
        Address { port: self.nodes[node].port, ..address(host as usize) }
    }

    /// The current host of a node, and all hosts that it had before.
    pub(crate) fn hosts(&self, node: usize) -> impl Iterator<Item = Host> + '_ {
        let node = node as u32;
        let former = self.hosts.former.range((node, 0)..=(node, u32::MAX)).map(|(_, host)| *host);
        former.chain([self.hosts.host(node)]).map(|host| address(host as usize).host)
    }

    /// Excludes this node from [`CLUSTER_NAME`].
    pub(crate) fn unlist(&mut self, node: usize) {
        self.hosts.unlisted.insert(node as u32);
    }

    /// The live nodes that [`CLUSTER_NAME`] resolves to.
    pub(crate) fn named(&self) -> impl Iterator<Item = u32> {
        let live = (0..).zip(&self.nodes).filter(|(_, node_state)| node_state.alive);
        live.map(|(node, _)| node).filter(|node| !self.hosts.unlisted.contains(node))
    }

    /// The live node that [`CLUSTER_NAME`] resolves to for a dial with this key.
    pub(super) fn any_live(&self, key: u64) -> Option<u32> {
        let count = self.named().count() as u64;
        let slot = scale(draw(self.seed, Label::Lookup, key, 0), count.max(1));
        self.named().nth(slot as usize)
    }
}

/// The bandwidth of a [narrow](Network::narrow) link.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Bandwidth {
    /// The bandwidth in bytes per second.
    pub bytes_per_second: u64,
    /// Whether all connections in this direction share the bandwidth. Otherwise each has all of it.
    pub shared: bool,
}

impl Bandwidth {
    /// The time to transmit `size` bytes while `sending` connections are transmitting.
    pub(super) fn span(self, size: u32, sending: u64) -> Duration {
        let share = if self.shared { sending.max(1) } else { 1 };
        let nanoseconds = u128::from(size) * 1_000_000_000 * u128::from(share);
        Duration::from_nanos((nanoseconds / u128::from(self.bytes_per_second.max(1))) as u64)
    }
}
