//! Restarts under changed conditions: clock skew, new addresses, or lost persisted state.

use partisan_proto::types::Ticket;
use partisan_proto::{Address, Command, Contact, Duration};

use super::{FIRST_MILLISECOND, Restart, World};
use crate::network::{address, cluster_address};

impl World {
    /// The wall clock of a node, in milliseconds since 1970. A node without stored state takes its
    /// incarnation from it.
    #[must_use]
    pub fn wall_clock(&self, node: usize) -> u64 {
        let clock = FIRST_MILLISECOND + self.now.as_nanos() / 1_000_000;
        clock.saturating_add_signed(self.clocks.get(&node).copied().unwrap_or(0))
    }

    /// The offset of a node's wall clock: whether it is ahead, and by how much.
    pub(super) fn clock_offset(&self, node: usize) -> (bool, Duration) {
        let by = self.clocks.get(&node).copied().unwrap_or(0);
        (by >= 0, Duration::from_millis(by.unsigned_abs()))
    }

    /// Makes a node's wall clock jump forward or backward. Its monotonic clock is unaffected.
    #[doc(alias("clock jump", "clock skew"))]
    pub fn turn_clock(&mut self, node: usize, ahead: bool, by: Duration) {
        let by = i64::try_from(by.as_millis()).unwrap_or(i64::MAX);
        let offset = self.clocks.entry(node).or_default();
        *offset = offset.saturating_add(if ahead { by } else { -by });
    }

    /// Exchanges the addresses of two dead nodes for their next start. Does nothing if one is live.
    pub fn swap_addresses(&mut self, a: usize, b: usize) {
        if a != b && [a, b].iter().all(|node| self.hosts[*node].node.is_none()) {
            self.network.swap_addresses(a, b);
        }
    }

    /// Sets what a node advertises from its next start: these addresses besides its own, or no
    /// address at all with `None`. The node may be added later.
    #[doc(alias = "advertise")]
    pub fn tell_addresses(&mut self, node: usize, more: Option<Vec<Address>>) {
        if more.is_none() {
            self.network.unlist(node);
        }
        self.advertised.insert(node, more);
    }

    pub(super) fn advertised_addresses(&self, node: usize) -> Vec<Address> {
        let own = self.network.address(node);
        match self.advertised.get(&node) {
            None => vec![own],
            Some(None) => Vec::new(),
            Some(Some(more)) => more.iter().cloned().chain([own]).collect(),
        }
    }

    /// Whether a node advertises an address at which it can be dialed.
    pub(crate) fn advertises_address(&self, node: usize) -> bool {
        !self.advertised_addresses(node).is_empty()
    }

    /// Whether the persisted state of any other node mentions this one.
    pub(crate) fn is_remembered(&self, node: usize) -> bool {
        (0..self.hosts.len()).any(|other| other != node && self.remembers(other, node))
    }

    /// Whether a node's persisted state mentions a node whose address never changed.
    pub(crate) fn knows_unmoved_node(&self, node: usize) -> bool {
        let others = (0..self.hosts.len()).filter(|other| *other != node);
        others.filter(|other| !self.has_moved(*other)).any(|other| self.remembers(node, other))
    }

    fn remembers(&self, node: usize, other: usize) -> bool {
        let name = self.hosts[other].env.name.as_str().as_bytes();
        let disk = self.hosts[node].env.disk.as_ref();
        disk.is_some_and(|disk| disk.windows(name.len()).any(|part| part == name))
    }

    /// How many nodes were restarted without their state at least once.
    pub(crate) fn restarted_without_state(&self) -> usize {
        self.restarted_without_state.len()
    }

    /// Whether a node ever had another address than at its first start.
    pub(crate) fn has_moved(&self, node: usize) -> bool {
        self.network.address(node) != address(node) || self.network.hosts(node).nth(1).is_some()
    }

    /// Joins a node by the [name that resolves to all nodes](crate::network::CLUSTER_NAME), itself
    /// included.
    pub fn join_by_name(&mut self, node: usize) -> Ticket {
        let contact = Contact::at(cluster_address());
        self.hosts[node].record_join(&contact);
        self.command(node, Command::Join(contact))
    }

    /// Joins a node through every other live node, like a program that searches for its cluster.
    /// One contact is not enough, because that contact may be isolated too.
    pub(crate) fn join_all(&mut self, node: usize) {
        let others: Vec<usize> = self.live().filter(|other| *other != node).collect();
        for other in others {
            self.join(node, other);
        }
    }

    /// Restarts a crashed node and [joins by name](World::join_by_name), as a program would.
    pub fn restart_program(&mut self, node: usize, how: Restart) {
        if self.hosts[node].node.is_none() {
            self.restart(node, how);
            self.join_by_name(node);
        }
    }
}
