//! The cluster and the lasting faults of a run: the named plans, and how a seed draws one.

use std::time::Duration;

use partisan_sim::draw::{Label, Stream};

use super::faults::Kind::{Partition, Sleep, Stall};
use super::faults::LongFault;
use crate::plans::Named;
use crate::plans::Tier::{Long, Nightly, Quick};
use crate::support::managers::Manager::{HyParView, Mesh, Scamp, Star, Static};
use crate::support::managers::{MANAGERS, Manager};
use crate::support::{HOUR, MINUTE, SECOND, ms};

/// Machine 1 and the last machine have many users, so each partition separates these two.
pub(super) const PLANS: &[Named<Plan>] = &[
    Named::new("mesh, two stalls of 30 s", Quick, &[0], |seed| {
        let faults = [Stall.lasting(30 * SECOND), Stall.lasting(30 * SECOND)];
        Plan::new(seed, Mesh, 7, ms(1), faults)
    }),
    Named::new("mesh, stall of 20 min, partition of 15 min", Long, &[200], |seed| {
        let faults = [Stall.lasting(20 * MINUTE), Partition(vec![0, 1]).lasting(15 * MINUTE)];
        Plan::new(seed, Mesh, 5, ms(50), faults)
    }),
    Named::new("HyParView, partition of 70 min, sleep of 12 min", Long, &[201], |seed| {
        let faults = [Partition(vec![1, 2, 3]).lasting(70 * MINUTE), Sleep(1).lasting(12 * MINUTE)];
        Plan::new(seed, HyParView, 7, ms(1), faults)
    }),
    Named::new("SCAMP, sleep of 20 min, partition of 5 min", Nightly, &[202], |seed| {
        let faults = [Sleep(5).lasting(20 * MINUTE), Partition(vec![1, 2]).lasting(5 * MINUTE)];
        Plan::new(seed, Scamp, 6, ms(50), faults)
    }),
    Named::new("star, partition of 20 min, stall of 5 min", Nightly, &[203], |seed| {
        let faults = [Partition(vec![1, 2]).lasting(20 * MINUTE), Stall.lasting(5 * MINUTE)];
        Plan::new(seed, Star, 6, ms(50), faults)
    }),
    Named::new("static, sleep of 5 min, partition of 20 min", Nightly, &[204], |seed| {
        let faults = [Sleep(1).lasting(5 * MINUTE), Partition(vec![3]).lasting(20 * MINUTE)];
        Plan::new(seed, Static, 4, ms(1), faults)
    }),
    Named::new("mesh, partition of 25 h, stall of 25 h", Nightly, &[205], |seed| {
        let faults = [Partition(vec![0, 1]).lasting(25 * HOUR), Stall.lasting(25 * HOUR)];
        Plan::new(seed, Mesh, 4, ms(1), faults)
    }),
];

pub(super) struct Plan {
    pub(super) manager: Manager,
    pub(super) size: usize,
    pub(super) latency: Duration,
    /// Whether two machines have more than two pages of everything.
    pub(super) is_large: bool,
    /// The lasting faults. The run draws those that are `None`.
    pub(super) faults: [Option<LongFault>; 2],
    /// The source of the run's further choices.
    pub(super) random: Stream,
}

impl Plan {
    pub(super) fn draw(seed: u64) -> Self {
        let mut random = Stream::new(seed, Label::Bootstrap, 0);
        Self {
            manager: MANAGERS[seed as usize % MANAGERS.len()],
            size: 4 + random.below(4),
            latency: ms([1, 1, 50][random.below(3)]),
            is_large: !random.one_in(4),
            faults: [None, None],
            random,
        }
    }

    fn new(
        seed: u64,
        manager: Manager,
        size: usize,
        latency: Duration,
        faults: [LongFault; 2],
    ) -> Self {
        let faults = faults.map(Some);
        Self { manager, size, latency, is_large: true, faults, ..Self::draw(seed) }
    }
}
