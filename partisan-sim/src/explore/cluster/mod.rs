//! A cluster of Partisan nodes as a model for the explorer.
//!
//! The nodes are the production [`Node`](partisan_proto::Node)s. A connection is a pair of FIFO
//! queues, one in each direction. Losing a message breaks its connection: the receiver gets nothing
//! more, and the sender detects the break after it has received what was already in flight to it.

mod host;
mod packet;
mod promises;
mod record;
mod task;

pub use host::Host;
pub use packet::{Link, Packet};
pub use task::{Load, Task};

use std::sync::Arc;

use partisan_proto::config::{ManagerConfig, StaticConfig, StaticPeer};
use partisan_proto::types::Tag;
use partisan_proto::{Config, Duration};

use self::host::Setup;
use self::promises::FinalState;
use super::{Fault, Machine, Nodes, Order, Output, Scope};
use crate::network::address;
use crate::run::CustomOverlay;
use crate::world::node_name;

/// The time by which the cluster has formed, and at which the workload starts.
const FORMED: Duration = Duration::from_secs(5);

/// A cluster of Partisan nodes, and its workload.
#[derive(Clone, Debug)]
pub struct Cluster {
    load: Load,
    manager: ManagerConfig,
    setups: Vec<Setup>,
}

impl Cluster {
    /// A cluster of 2 to 4 nodes.
    #[must_use]
    pub fn new(nodes: usize, manager: &ManagerConfig, load: Load) -> Self {
        let setups = (0..nodes).map(|node| setup(node, nodes, manager)).collect();
        Self { load, manager: manager.clone(), setups }
    }

    /// A cluster of 2 to 4 nodes with a custom manager. At the end of each run, the running nodes
    /// that have not left must form one connected overlay that passes the overlay's check.
    #[must_use]
    pub fn custom(nodes: usize, overlay: CustomOverlay, load: Load) -> Self {
        let mut cluster = Self::new(nodes, &ManagerConfig::Custom, load);
        cluster.setups.iter_mut().for_each(|setup| setup.overlay = Some(overlay));
        cluster
    }

    /// Returns the default scope for this cluster, with up to `faults` faults per run.
    #[must_use]
    pub fn scope(&self, faults: usize) -> Scope {
        let begin = if self.load == Load::Join { Duration::ZERO } else { FORMED };
        Scope {
            faults,
            kinds: vec![Fault::Loss, Fault::Crash, Fault::Restart],
            order: if self.nodes() < 3 { Order::Connection } else { Order::Sending },
            every_moment: false,
            begin,
            calm: begin + Duration::from_secs(1),
            end: begin + Duration::from_secs(20),
            ..Scope::default()
        }
    }
}

/// The setup of one node. Static nodes list all others. Under client-server, the last of several
/// nodes is the only client.
fn setup(node: usize, nodes: usize, manager: &ManagerConfig) -> Setup {
    let (manager, tags) = match manager {
        ManagerConfig::Static(fixed) => {
            let peer =
                |other| StaticPeer { name: node_name(other), addresses: vec![address(other)] };
            let peers = (0..nodes).filter(|other| *other != node).map(peer).collect();
            (ManagerConfig::Static(StaticConfig { peers, ..fixed.clone() }), Vec::new())
        }
        ManagerConfig::ClientServer(star) => {
            let is_client = node > 0 && node + 1 == nodes;
            let tag: &Tag = if is_client { &star.client_tag } else { &star.server_tag };
            (manager.clone(), vec![tag.clone()])
        }
        other => (other.clone(), Vec::new()),
    };
    Setup { config: Arc::new(Config { manager, ..Config::default() }), tags, nodes, overlay: None }
}

impl Machine for Cluster {
    type Node = Host;
    type Message = Packet;

    fn nodes(&self) -> usize {
        self.setups.len()
    }

    fn start(&self, out: &mut Output<Packet>) -> Host {
        let host = Host::start(&self.setups[out.me()], out);
        self.plan(out);
        host
    }

    fn on_message(&self, host: &mut Host, from: usize, packet: Packet, out: &mut Output<Packet>) {
        host.receive(&self.setups[out.me()], from, packet, out);
    }

    fn on_crash(&self, host: &mut Host, out: &mut Output<Packet>) {
        host.crash(out);
    }

    fn on_restart(&self, host: &mut Host, out: &mut Output<Packet>) {
        host.restart(&self.setups[out.me()], out);
        self.plan(out);
    }

    fn on_message_while_down(
        &self,
        _: &mut Host,
        from: usize,
        packet: Packet,
        out: &mut Output<Packet>,
    ) {
        if let Packet::Dial(link) = packet {
            let link = link.other_end();
            out.send_on(link.number(), from, Packet::Refused(link));
        }
    }

    fn instead_of(&self, lost: &Packet) -> Option<Packet> {
        Some(match lost {
            Packet::Dial(link) => Packet::LostDial(*link),
            Packet::Accepted(link) | Packet::Frame(link, _) => Packet::Lost(*link),
            // These cannot be lost: TCP retransmits them, or the receiver detects the condition.
            other => other.clone(),
        })
    }

    fn check_end(&self, nodes: &Nodes<'_, Host>) -> Result<(), String> {
        let final_state = FinalState::new(nodes);
        if let Some(expected) = final_state.expected_members(self.load, &self.manager) {
            final_state.check_overlay(expected, &self.manager)?;
            self.check_custom(nodes, expected)?;
        }
        final_state.check_load(self.load)
    }
}

impl Cluster {
    /// Runs the custom overlay's check on the nodes whose bits are set in `expected`.
    fn check_custom(&self, nodes: &Nodes<'_, Host>, expected: u32) -> Result<(), String> {
        let Some(overlay) = self.setups[0].overlay.filter(|_| expected != 0) else {
            return Ok(());
        };
        let hosts = nodes.up().filter(|(node, _)| expected >> node & 1 == 1);
        let nodes: Vec<_> =
            hosts.map(|(node, host)| host.rebuild_node(&self.setups[node], node)).collect();
        (overlay.check)(&nodes.iter().collect::<Vec<_>>())
    }

    /// Schedules the workload of a node after it starts or restarts.
    fn plan(&self, out: &mut Output<Packet>) {
        if out.me() > 0 && !matches!(self.manager, ManagerConfig::Static(_)) {
            out.after(Duration::ZERO, Packet::Do(Task::Join));
        }
        // Only the first start schedules the workload. A later restart does not repeat it.
        if out.now().as_nanos() == 0 {
            for task in self.load.tasks(out.me(), self.nodes()) {
                out.after(FORMED, Packet::Do(task));
            }
        }
    }
}
