//! A compact map from a node's connection IDs to slots in the network's connection table.

use partisan_proto::types::ConnectionId;

use super::link::Side;

/// The list grows by this many entries, because doubling would waste memory on idle nodes.
const GROWTH_STEP: usize = 2;

/// The open and dialing connections of one node, as (ID, slot) pairs sorted by ID.
///
/// Every send searches this list, so it stores only the low 32 bits of each ID to stay small. IDs
/// could collide only after a node has opened two billion connections without a restart.
#[derive(Debug, Default)]
pub(super) struct ConnectionIndex(Vec<(u32, u32)>);

impl ConnectionIndex {
    fn at(&self, id: ConnectionId) -> Result<usize, usize> {
        let number = id.as_u64() as u32;
        self.0.binary_search_by_key(&number, |(other, _)| *other)
    }

    /// The slot of a connection in the table.
    pub(super) fn slot(&self, id: ConnectionId) -> Option<u32> {
        let (_, slot) = self.0[self.at(id).ok()?];
        Some(slot)
    }

    /// The slots of all connections in ID order, each with the side that this node is on.
    pub(super) fn iter(&self) -> impl Iterator<Item = (u32, Side)> {
        let side = |number| Side::of(ConnectionId::from_u64(u64::from(number)));
        self.0.iter().map(move |(number, slot)| (*slot, side(*number)))
    }

    /// Adds a connection, unless its ID is already listed.
    pub(super) fn insert(&mut self, id: ConnectionId, slot: u32) {
        if let Err(at) = self.at(id) {
            if self.0.len() == self.0.capacity() {
                self.0.reserve_exact(GROWTH_STEP);
            }
            self.0.insert(at, (id.as_u64() as u32, slot));
        }
    }

    pub(super) fn remove(&mut self, id: ConnectionId) {
        if let Ok(at) = self.at(id) {
            self.0.remove(at);
            if self.0.capacity() > self.0.len() + 2 * GROWTH_STEP {
                self.0.shrink_to(self.0.len() + GROWTH_STEP);
            }
        }
    }
}
