//! The properties that an explored cluster must satisfy once it has settled after the last fault.

use partisan_proto::config::ManagerConfig;

use super::host::Host;
use super::record::Record;
use super::task::Load;
use crate::explore::Nodes;

/// The nodes at the end of a run.
pub(super) struct FinalState<'a> {
    records: Vec<&'a Record>,
    /// The bit set of running nodes.
    up: u32,
}

impl<'a> FinalState<'a> {
    pub(super) fn new(nodes: &Nodes<'a, Host>) -> Self {
        let up = nodes.up().fold(0, |up, (node, _)| up | 1 << node);
        Self { records: nodes.all().map(|(_, host)| &host.record).collect(), up }
    }

    /// The nodes that never crashed.
    fn never_crashed(&self) -> impl Iterator<Item = (usize, &'a Record)> + '_ {
        let all = self.records.iter().copied().enumerate();
        all.filter(|(_, record)| record.crashes == 0)
    }

    fn has_never_crashed(&self, node: usize) -> bool {
        self.records[node].crashes == 0
    }

    /// The bit set of nodes that must form one cluster: those that are running and have not left.
    /// `None` if this run is not required to form a cluster.
    pub(super) fn expected_members(&self, load: Load, manager: &ManagerConfig) -> Option<u32> {
        // A cluster cannot form if its contact node has crashed. With static peer lists, no node
        // learns that another has left.
        let is_static = matches!(manager, ManagerConfig::Static(_));
        if load == Load::Join && self.up & 1 == 0 || load == Load::Leave && is_static {
            return None;
        }
        let last = self.records.len() - 1;
        let left = if load == Load::Leave && self.has_never_crashed(last) { 1 << last } else { 0 };
        Some(self.up & !left)
    }

    /// Checks that the `expected` nodes have reconnected, and that a node that left is gone.
    pub(super) fn check_overlay(
        &self,
        expected: u32,
        manager: &ManagerConfig,
    ) -> Result<(), String> {
        // Sets of nodes are bit masks.
        let last = self.records.len() - 1;
        let left = self.up & !expected;
        let is_hyparview = matches!(manager, ManagerConfig::HyParView(_));
        let is_mesh = !manager.has_partial_view();

        for (node, record) in self.records.iter().enumerate() {
            let me = 1 << node;
            let connected = record.connected & self.up;
            let is_complete =
                || has_required_connections(manager, 1 << last, me, (connected, expected & !me));
            if expected & me != 0 && is_mesh && !is_complete() {
                return Err(format!("n{node} is connected to {}", names(connected)));
            }
            if left & me != 0 && connected != 0 {
                return Err(format!("n{node} left, but is connected to {}", names(connected)));
            }
            if expected & me != 0 && record.members & left != 0 {
                return Err(format!("{} left, but is a member for n{node}", names(left)));
            }
            let asymmetric_neighbors = self.asymmetric_neighbors(node) & self.up;
            if is_hyparview && self.up & me != 0 && asymmetric_neighbors != 0 {
                return Err(format!(
                    "only n{node} has {} as a neighbor",
                    names(asymmetric_neighbors)
                ));
            }
        }

        let reached = self.reached(expected);
        if reached == expected {
            Ok(())
        } else {
            Err(format!("{} are apart from {}", names(reached), names(expected & !reached)))
        }
    }

    /// The neighbors of `node` that do not list it as their own neighbor.
    fn asymmetric_neighbors(&self, node: usize) -> u32 {
        let others = self.records.iter().enumerate();
        let without = others.filter(|(_, other)| other.neighbors >> node & 1 == 0);
        without.fold(0, |all, (other, _)| all | 1 << other) & self.records[node].neighbors
    }

    /// The nodes in `expected` that its lowest node can reach in the overlay, including itself.
    fn reached(&self, expected: u32) -> u32 {
        // Start with the lowest set bit. One pass per node covers the longest possible path.
        let mut reached = expected & expected.wrapping_neg();
        for _ in &self.records {
            for (node, record) in self.records.iter().enumerate() {
                if reached >> node & 1 == 1 {
                    reached |= record.neighbors & expected;
                }
            }
        }
        reached
    }

    /// Checks the guarantees of the workload.
    pub(super) fn check_load(&self, load: Load) -> Result<(), String> {
        match load {
            Load::Join | Load::Leave => Ok(()),
            Load::Broadcast => {
                let has_broadcast = |record: &Record| record.broadcasts > 0;
                let is_delivered_anywhere =
                    self.never_crashed().any(|(_, record)| has_broadcast(record));
                let missing = self.never_crashed().find(|(_, record)| !has_broadcast(record));
                match missing {
                    Some((node, _)) if is_delivered_anywhere => {
                        Err(format!("n{node} misses the broadcast"))
                    }
                    _ => Ok(()),
                }
            }
            Load::Deliver if self.has_never_crashed(0) && self.has_never_crashed(1) => {
                let delivered = &self.records[1].delivered;
                let answered = &self.records[0].answered;
                let acknowledged = answered.iter().filter(|(_, acknowledged)| *acknowledged);
                if *delivered == [1, 2] && acknowledged.count() == 2 {
                    return Ok(());
                }
                Err(format!("n1 got {delivered:?}, and n0 got the answers {answered:?}"))
            }
            Load::Monitor if self.has_never_crashed(0) && self.records[0].downs != 1 => {
                Err("the monitor did not fire".into())
            }
            Load::Call if self.has_never_crashed(0) && self.records[0].answers != 1 => {
                Err("the call has no answer".into())
            }
            Load::Deliver | Load::Monitor | Load::Call => Ok(()),
        }
    }
}

/// Whether a node has all its required connections. It needs one to each of `others`, except that
/// the client (the last node) needs only its configured number of servers.
fn has_required_connections(
    manager: &ManagerConfig,
    last: u32,
    me: u32,
    (connected, others): (u32, u32),
) -> bool {
    match manager {
        ManagerConfig::ClientServer(star) if last == me => {
            let wanted = star.servers.min(others.count_ones() as usize);
            connected & !others == 0 && connected.count_ones() as usize >= wanted
        }
        ManagerConfig::ClientServer(_) => {
            // A server needs all other servers, but its connection to the client is optional.
            connected & !others == 0 && connected | last == others | last
        }
        _ => connected == others,
    }
}

fn names(nodes: u32) -> String {
    let names = (0..u32::BITS).filter(|node| nodes >> node & 1 == 1).map(|node| format!("n{node}"));
    let names: Vec<_> = names.collect();
    if names.is_empty() { "no node".into() } else { names.join(", ") }
}
