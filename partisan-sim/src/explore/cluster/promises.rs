//! What must hold in an explored cluster at the end: some time after the last fault.

use partisan_proto::config::ManagerConfig;

use super::host::Host;
use super::record::Record;
use super::task::Load;
use crate::explore::Nodes;

/// The nodes at the end of a run.
pub(super) struct After<'a> {
    records: Vec<&'a Record>,
    /// One bit for each node that runs.
    up: u32,
}

impl<'a> After<'a> {
    pub(super) fn new(nodes: &Nodes<'a, Host>) -> Self {
        let up = nodes.up().fold(0, |up, (node, _)| up | 1 << node);
        Self { records: nodes.all().map(|(_, host)| &host.record).collect(), up }
    }

    /// The nodes that never crashed.
    fn steady(&self) -> impl Iterator<Item = (usize, &'a Record)> + '_ {
        let all = self.records.iter().copied().enumerate();
        all.filter(|(_, record)| record.crashes == 0)
    }

    fn is_steady(&self, node: usize) -> bool {
        self.records[node].crashes == 0
    }

    /// The nodes that must be one cluster: those that run and have not left. `None` if the run
    /// promises no cluster.
    pub(super) fn together(&self, load: Load, manager: &ManagerConfig) -> Option<u32> {
        // A cluster cannot form around a contact that died. With static lists, nobody learns of a
        // node that left.
        let is_static = matches!(manager, ManagerConfig::Static(_));
        if load == Load::Join && self.up & 1 == 0 || load == Load::Leave && is_static {
            return None;
        }
        let last = self.records.len() - 1;
        let left = if load == Load::Leave && self.is_steady(last) { 1 << last } else { 0 };
        Some(self.up & !left)
    }

    /// These nodes found each other again.
    pub(super) fn check_overlay(
        &self,
        together: u32,
        manager: &ManagerConfig,
    ) -> Result<(), String> {
        let last = self.records.len() - 1;
        let left = self.up & !together;
        let is_hyparview = matches!(manager, ManagerConfig::HyParView(_));
        let is_mesh = !manager.has_partial_view();
        for (node, record) in self.records.iter().enumerate() {
            let me = 1 << node;
            let connected = record.connected & self.up;
            let complete = || is_complete(manager, 1 << last, me, (connected, together & !me));
            if together & me != 0 && is_mesh && !complete() {
                return Err(format!("n{node} is connected to {}", names(connected)));
            }
            if left & me != 0 && connected != 0 {
                return Err(format!("n{node} left, but is connected to {}", names(connected)));
            }
            if together & me != 0 && record.members & left != 0 {
                return Err(format!("{} left, but is a member for n{node}", names(left)));
            }
            let one_sided = self.one_sided(node) & self.up;
            if is_hyparview && self.up & me != 0 && one_sided != 0 {
                return Err(format!("only n{node} has {} as a neighbor", names(one_sided)));
            }
        }
        let reached = self.reached(together);
        if reached == together {
            Ok(())
        } else {
            Err(format!("{} are apart from {}", names(reached), names(together & !reached)))
        }
    }

    /// The neighbors of a node that do not have it as theirs.
    fn one_sided(&self, node: usize) -> u32 {
        let others = self.records.iter().enumerate();
        let without = others.filter(|(_, other)| other.neighbors >> node & 1 == 0);
        without.fold(0, |all, (other, _)| all | 1 << other) & self.records[node].neighbors
    }

    /// The nodes that the first one reaches over neighbors, itself included.
    fn reached(&self, together: u32) -> u32 {
        let mut reached = together & together.wrapping_neg();
        for _ in &self.records {
            for (node, record) in self.records.iter().enumerate() {
                if reached >> node & 1 == 1 {
                    reached |= record.neighbors & together;
                }
            }
        }
        reached
    }

    /// The application got what it may expect.
    pub(super) fn check_load(&self, load: Load) -> Result<(), String> {
        match load {
            Load::Join | Load::Leave => Ok(()),
            Load::Broadcast => {
                let has_it = |record: &Record| record.broadcasts > 0;
                let somebody = self.steady().any(|(_, record)| has_it(record));
                let missing = self.steady().find(|(_, record)| !has_it(record));
                match missing {
                    Some((node, _)) if somebody => Err(format!("n{node} misses the broadcast")),
                    _ => Ok(()),
                }
            }
            Load::Deliver if self.is_steady(0) && self.is_steady(1) => {
                let delivered = &self.records[1].delivered;
                let answered = &self.records[0].answered;
                let acknowledged = answered.iter().filter(|(_, acknowledged)| *acknowledged);
                if *delivered == [1, 2] && acknowledged.count() == 2 {
                    return Ok(());
                }
                Err(format!("n1 got {delivered:?}, and n0 got the answers {answered:?}"))
            }
            Load::Monitor if self.is_steady(0) && self.records[0].downs != 1 => {
                Err("the monitor did not fire".into())
            }
            Load::Call if self.is_steady(0) && self.records[0].answers != 1 => {
                Err("the call has no answer".into())
            }
            Load::Deliver | Load::Monitor | Load::Call => Ok(()),
        }
    }
}

/// Whether a node is connected to the nodes that it needs of all `others`. Those are all, but for a
/// client and the servers that it does not need.
fn is_complete(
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
