//! A compact global state: all nodes, the messages in flight and the timers.

use std::hash::{BuildHasher, Hash};

use foldhash::fast::FixedState;
use hashbrown::HashTable;

use super::Order;

/// The maximum number of nodes. [`State::faults`] has four bits for each, and four shared bits.
pub(super) const MAX_NODES: usize = 7;
/// The maximum number of faults, which is the largest value that fits in four bits.
pub(super) const MAX_FAULTS: usize = 15;
/// The maximum number of connections between two nodes.
const MAX_CONNECTIONS: u32 = 1 << 24;

/// One direction of a connection: receiver, sender and connection in one number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct Lane(u32);

impl Lane {
    /// # Panics
    /// If the connection number is too large.
    pub(super) fn new(from: usize, to: usize, connection: u32) -> Self {
        assert!(connection < MAX_CONNECTIONS, "a run uses at most {MAX_CONNECTIONS} connections");
        Self((to as u32) << 28 | (from as u32) << 24 | connection)
    }

    pub(super) const fn to(self) -> usize {
        (self.0 >> 28) as usize
    }

    pub(super) const fn from(self) -> usize {
        (self.0 >> 24 & 15) as usize
    }

    /// Receiver and sender in one number.
    pub(super) const fn pair(self) -> u32 {
        self.0 >> 24
    }
}

/// A pending timer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct Timer {
    /// The deadline, in nanoseconds.
    pub(super) at: u64,
    pub(super) node: u32,
    pub(super) message: u32,
}

/// A global state. Node states and messages are indexes into an [`Interner`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct State {
    /// The virtual time, in nanoseconds.
    pub(super) now: u64,
    /// The remaining fault budget: four bits for each node, and a shared budget in the top four.
    pub(super) faults: u32,
    /// The bit set of running nodes.
    pub(super) up: u32,
    pub(super) nodes: Vec<u32>,
    /// The messages in flight, in send order. Except with [`Order::Sending`], they are sorted by
    /// receiver and sender first, so that equivalent states compare equal.
    pub(super) in_flight: Vec<(Lane, u32)>,
    /// The pending timers, earliest first.
    pub(super) timers: Vec<Timer>,
}

impl State {
    pub(super) const fn is_up(&self, node: usize) -> bool {
        self.up >> node & 1 == 1
    }

    pub(super) fn is_timer_due(&self) -> bool {
        self.timers.first().is_some_and(|due| due.at <= self.now)
    }

    pub(super) const fn has_fault_budget(&self) -> bool {
        self.faults != 0
    }

    /// Whether the budget allows another fault at this node.
    pub(super) const fn allows_fault(&self, node: usize) -> bool {
        self.faults >> (4 * node) & 15 > 0 || self.faults >> (4 * MAX_NODES) > 0
    }

    pub(super) const fn spend_fault(&mut self, node: usize) {
        let has_node_budget = self.faults >> (4 * node) & 15 > 0;
        self.faults -= 1 << (4 * if has_node_budget { node } else { MAX_NODES });
    }

    /// Sets this node's own fault budget to zero.
    pub(super) const fn clear_fault_budget(&mut self, node: usize) {
        self.faults &= !(15 << (4 * node));
    }

    pub(super) fn send(&mut self, lane: Lane, message: u32, order: Order) {
        if order == Order::Sending {
            return self.in_flight.push((lane, message));
        }
        let behind = self.in_flight.partition_point(|(other, _)| other.pair() <= lane.pair());
        self.in_flight.insert(behind, (lane, message));
    }

    pub(super) fn set_timer(&mut self, due: Timer) {
        let index = self.timers.partition_point(|other| *other <= due);
        self.timers.insert(index, due);
    }

    /// Packs the state into a single compact allocation.
    pub(super) fn pack(&self) -> Box<[u32]> {
        // The layout is a header of six words, then the nodes, the messages and the timers.
        let length = 6 + self.nodes.len() + 2 * self.in_flight.len() + 4 * self.timers.len();
        let mut packed = Vec::with_capacity(length);
        let (low, high) = split_words(self.now);
        packed.extend([low, high, self.faults, self.up]);
        packed.extend([self.nodes.len() as u32, self.in_flight.len() as u32]);
        packed.extend(&self.nodes);
        packed.extend(self.in_flight.iter().flat_map(|(lane, message)| [lane.0, *message]));
        packed.extend(self.timers.iter().flat_map(|due| {
            let (low, high) = split_words(due.at);
            [low, high, due.node, due.message]
        }));
        packed.into_boxed_slice()
    }

    pub(super) fn unpack(packed: &[u32]) -> Self {
        // The header: the time (two words), `faults`, `up`, and the counts of nodes and messages.
        let (head, rest) = packed.split_at(6);
        let (nodes, rest) = rest.split_at(head[4] as usize);
        let (in_flight, timers) = rest.split_at(2 * head[5] as usize);
        let timer = |due: &[u32]| Timer { at: join_words(due), node: due[2], message: due[3] };
        Self {
            now: join_words(head),
            faults: head[2],
            up: head[3],
            nodes: nodes.to_vec(),
            in_flight: in_flight.chunks_exact(2).map(|pair| (Lane(pair[0]), pair[1])).collect(),
            timers: timers.chunks_exact(4).map(timer).collect(),
        }
    }

    pub(super) fn hash(&self) -> u64 {
        FixedState::default().hash_one(self)
    }
}

const fn split_words(number: u64) -> (u32, u32) {
    (number as u32, (number >> 32) as u32)
}

fn join_words(words: &[u32]) -> u64 {
    u64::from(words[0]) | u64::from(words[1]) << 32
}

/// Interns values: assigns each distinct value a small index.
#[derive(Debug)]
pub(super) struct Interner<T> {
    values: Vec<T>,
    index: HashTable<u32>,
}

impl<T> Default for Interner<T> {
    fn default() -> Self {
        Self { values: Vec::new(), index: HashTable::new() }
    }
}

impl<T: Eq + Hash> Interner<T> {
    pub(super) fn intern(&mut self, value: T) -> u32 {
        let hasher = FixedState::default();
        let values = &mut self.values;
        let hash = hasher.hash_one(&value);
        if let Some(number) = self.index.find(hash, |number| values[*number as usize] == value) {
            return *number;
        }

        let number = values.len() as u32;
        values.push(value);
        self.index.insert_unique(hash, number, |number| hasher.hash_one(&values[*number as usize]));
        number
    }

    pub(super) fn get(&self, number: u32) -> &T {
        &self.values[number as usize]
    }
}

/// Every way to distribute faults over nodes, as values of [`State::faults`].
pub(super) fn distributions(faults: usize, nodes: usize) -> Vec<u32> {
    match nodes {
        0 => Vec::new(),
        1 => vec![faults as u32],
        _ => {
            let first = (0..=faults).rev();
            let with_rest = first.flat_map(|first| {
                let rest = distributions(faults - first, nodes - 1).into_iter();
                rest.map(move |rest| rest << 4 | first as u32)
            });
            with_rest.collect()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn distributions_cover_every_split_of_the_fault_budget() {
        // Two faults over three nodes. Each hex digit is a node's budget, with node 0 last.
        assert_eq!(distributions(2, 3), [0x002, 0x011, 0x101, 0x020, 0x110, 0x200]);

        let mut state = State { faults: 0x101, ..State::default() };
        assert!(state.allows_fault(0) && !state.allows_fault(1) && state.allows_fault(2));
        state.spend_fault(0);
        state.clear_fault_budget(2);
        assert!(!state.has_fault_budget());
    }

    #[test]
    fn pack_and_unpack_round_trip() {
        let mut state = State { now: 7 << 40, faults: 2, up: 5, ..State::default() };
        state.nodes = vec![3, 9];
        for (from, message) in [(1, 10), (0, 11), (1, 12)] {
            state.send(Lane::new(from, 2, 3), message, Order::Connection);
        }
        state.set_timer(Timer { at: 9, node: 1, message: 4 });
        state.set_timer(Timer { at: 1 << 33, node: 0, message: 5 });
        state.set_timer(Timer { at: 8, node: 0, message: 6 });

        let order: Vec<_> = state.in_flight.iter().map(|(_, message)| *message).collect();
        assert_eq!(order, [11, 10, 12], "by lane, and within it in the order of sending");
        assert_eq!(state.timers[0].at, 8);
        assert_eq!(State::unpack(&state.pack()), state);
    }

    #[test]
    fn equal_values_intern_to_the_same_index() {
        let mut interner = Interner::default();
        let numbers: Vec<_> = ["a", "b", "a"].map(|text| interner.intern(text)).into();
        assert_eq!(numbers, [0, 1, 0]);
        assert_eq!(*interner.get(1), "b");
    }
}
