//! The map of a node's connections, by identifier.

use alloc::vec::Vec;

use foldhash::fast::FixedState;
use hashbrown::HashMap;

use super::Connection;
use crate::types::ConnectionId;
use crate::types::compact::{give_back, make_room};

/// Up to this many connections are found by a linear search.
const MAX_LINEAR: usize = 32;

/// A node's connections, looked up by identifier and never iterated.
///
/// A small table uses vectors. Its identifiers fill only one or two cache lines, so a linear search
/// is fast. This suits partial views, where a node has about a dozen connections and a simulator
/// runs a hundred thousand nodes. A larger table uses a hash map.
#[derive(Debug)]
pub(super) enum ConnectionMap {
    /// The identifiers, and their connections in the same order.
    Linear(Vec<ConnectionId>, Vec<Connection>),
    Hashed(HashMap<ConnectionId, Connection, FixedState>),
}

impl Default for ConnectionMap {
    fn default() -> Self {
        Self::Linear(Vec::new(), Vec::new())
    }
}

impl ConnectionMap {
    pub(super) fn len(&self) -> usize {
        match self {
            Self::Linear(ids, _) => ids.len(),
            Self::Hashed(map) => map.len(),
        }
    }

    pub(super) fn get(&self, id: &ConnectionId) -> Option<&Connection> {
        match self {
            Self::Linear(ids, connections) => Some(&connections[position(ids, *id)?]),
            Self::Hashed(map) => map.get(id),
        }
    }

    pub(super) fn get_mut(&mut self, id: &ConnectionId) -> Option<&mut Connection> {
        match self {
            Self::Linear(ids, connections) => Some(&mut connections[position(ids, *id)?]),
            Self::Hashed(map) => map.get_mut(id),
        }
    }

    pub(super) fn contains_key(&self, id: &ConnectionId) -> bool {
        self.get(id).is_some()
    }

    /// Adds a connection. Its identifier must be unused.
    pub(super) fn insert(&mut self, id: ConnectionId, connection: Connection) {
        debug_assert!(!self.contains_key(&id), "{id:?} is taken");
        match self {
            Self::Linear(ids, connections) if ids.len() < MAX_LINEAR => {
                make_room(ids);
                make_room(connections);
                ids.push(id);
                connections.push(connection);
            }
            Self::Linear(ids, connections) => {
                let mut map: HashMap<_, _, _> = ids.drain(..).zip(connections.drain(..)).collect();
                map.insert(id, connection);
                *self = Self::Hashed(map);
            }
            Self::Hashed(map) => {
                map.insert(id, connection);
            }
        }
    }

    pub(super) fn remove(&mut self, id: &ConnectionId) -> Option<Connection> {
        match self {
            Self::Linear(ids, connections) => {
                let position = position(ids, *id)?;
                ids.swap_remove(position);
                let removed = connections.swap_remove(position);
                give_back(ids);
                give_back(connections);
                Some(removed)
            }
            Self::Hashed(map) => {
                let removed = map.remove(id)?;
                // Only an empty hash table becomes vectors again. Moving entries would require
                // iterating over it, and its order differs between runs.
                if map.is_empty() {
                    *self = Self::default();
                }
                Some(removed)
            }
        }
    }
}

/// Searches from the end: new connections are there, and a handshake looks its connection up often.
fn position(ids: &[ConnectionId], id: ConnectionId) -> Option<usize> {
    ids.iter().rposition(|other| *other == id)
}

#[cfg(test)]
mod tests {
    use super::super::{Origin, Stage};
    use super::*;
    use crate::interface::ContactId;
    use alloc::collections::BTreeMap;
    use proptest::prelude::*;

    fn number(connection: &Connection) -> u32 {
        match connection.stage {
            Stage::Opening(Origin::ForContact(ContactId(number))) => number,
            _ => panic!("never stored: {connection:?}"),
        }
    }

    proptest! {
        /// Compares the table with an ordered map, over enough steps to switch from vectors to a
        /// hash map and back.
        #[test]
        fn behaves_like_a_map(steps in proptest::collection::vec((0..80u64, 0..100u32), 0..400)) {
            let mut table = ConnectionMap::default();
            let mut map = BTreeMap::new();
            for (step, (key, roll)) in (0..).zip(steps) {
                let id = ConnectionId::dialled(key);
                // The table mostly grows for 100 steps, then mostly shrinks for 100 steps.
                let grow = if step / 100 % 2 == 0 { 80 } else { 20 };
                if roll < grow && !map.contains_key(&id) {
                    table.insert(id, Connection::new(Stage::Opening(Origin::ForContact(ContactId(step)))));
                    map.insert(id, step);
                } else if roll >= grow {
                    let removed = table.remove(&id).map(|connection| number(&connection));
                    prop_assert_eq!(removed, map.remove(&id));
                }
                prop_assert_eq!(table.len(), map.len());
                prop_assert_eq!(table.get(&id).map(number), map.get(&id).copied());
                prop_assert_eq!(table.get_mut(&id).is_some(), map.contains_key(&id));
                prop_assert!(matches!(table, ConnectionMap::Linear(..)) || !map.is_empty());
                prop_assert!(matches!(table, ConnectionMap::Hashed(_)) || map.len() <= MAX_LINEAR);
            }
            for (id, number_of) in map {
                prop_assert_eq!(table.remove(&id).as_ref().map(number), Some(number_of));
            }
            prop_assert!(matches!(table, ConnectionMap::Linear(..)));
        }
    }
}
