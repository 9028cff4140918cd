//! Draws the members of one group at random, in constant time.

use alloc::vec::Vec;

use crate::types::ordered::OrderedMap;
use crate::types::{Instance, ProcessId, Random};

/// How many members a draw looks at before it gives up.
const MAX_ATTEMPTS: usize = 8;

/// An index of a group's members. It exists only once a balanced call has used the group.
#[derive(Debug)]
pub(super) struct Draws {
    members: Vec<ProcessId>,
    positions: OrderedMap<ProcessId, usize>,
    random: Random,
}

impl Draws {
    /// Each incarnation of each node draws another sequence.
    pub(super) fn new(me: Instance, members: impl Iterator<Item = ProcessId>) -> Self {
        let mut seed = [0; 32];
        seed[..8].copy_from_slice(&me.node.as_u64().to_le_bytes());
        seed[8..16].copy_from_slice(&me.incarnation.0.to_le_bytes());

        let members = Vec::from_iter(members);
        let positions = members.iter().copied().zip(0..).collect();
        Self { members, positions, random: Random::fork(&seed, "balanced calls") }
    }

    pub(super) fn on_change(&mut self, member: ProcessId, joined: bool) {
        if joined {
            self.positions.insert(member, self.members.len());
            self.members.push(member);
        } else if let Some(position) = self.positions.remove(&member) {
            self.members.swap_remove(position);
            self.positions.extend(self.members.get(position).map(|moved| (*moved, position)));
        }
    }

    /// Draws one of the members that `accepts`. It may miss them all if they are few.
    pub(super) fn draw(&mut self, accepts: impl Fn(ProcessId) -> bool) -> Option<ProcessId> {
        let drawn = (0..MAX_ATTEMPTS).map(|_| self.random.below(self.members.len()));
        drawn.filter_map(|position| self.members.get(position).copied()).find(|it| accepts(*it))
    }
}
