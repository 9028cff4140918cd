//! The service and the callers of a run: the named plans, and how a seed draws one.

use std::time::Duration;

use partisan_proto::processes::keyed::STOP_TIMEOUT;

use super::load::Callers;
use super::service::Shape;
use super::store::{Draws, LatencyDistribution, Store};
use crate::plans::Named;
use crate::plans::Tier::{Long, Nightly, Quick};
use crate::support::{SECOND, ms};

pub(super) const PLANS: &[Named<Plan>] = &[
    Named::new("100 keys, stated limit", Quick, &[1], |seed| {
        Plan::new(seed, Some(100), Some(Limit::Stated))
    }),
    Named::new("500 keys, automatic limit", Long, &[5], |seed| {
        Plan::new(seed, Some(500), Some(Limit::Automatic))
    }),
    Named::new("10,000 keys, stated limit", Long, &[4], |seed| {
        Plan::new(seed, Some(10_000), Some(Limit::Stated))
    }),
    Named::new("10,000 keys, automatic limit", Nightly, &[19], |seed| {
        Plan::new(seed, Some(10_000), Some(Limit::Automatic))
    }),
];

pub(super) struct Plan {
    pub(super) shape: Shape,
    /// Whether the grace covers all final writes of a host, as the manual advises.
    pub(super) is_grace_sized: bool,
    pub(super) limit: Limit,
    pub(super) spike_callers: Callers,
}

/// What bounds the concurrency of a host.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Limit {
    Automatic,
    Stated,
}

impl Plan {
    pub(super) fn draw(seed: u64) -> Self {
        Self::new(seed, None, None)
    }

    /// Draws each parameter that is not given. A given one takes its draw too, so that it leaves
    /// the others unchanged.
    fn new(seed: u64, keys: Option<u64>, limit: Option<Limit>) -> Self {
        let mut draws = Draws::new(seed);
        let mut pick = |choices: &[u64]| draws.pick(choices);
        let drawn_keys = if seed % 5 == 4 { 10_000 } else { pick(&[500, 1_000, 3_000]) };
        let keys = keys.unwrap_or(drawn_keys);
        // Cap the capacity, because a spike needs enough idle keys to overload the database.
        let capacity = pick(&[50, 100, 200, 500, 1_000, 5_000]).min(keys / 2);
        let query = pick(&[20, 20, 40, 100, 200]);
        let distribution = LatencyDistribution::Uniform(ms(query * pick(&[0, 1, 2]) / 4));
        let store = Store { distribution, ..Store::pooled(capacity * query / 1_000, ms(query)) };
        let mut shape = Shape {
            hosts: pick(&[3, 3, 4, 6]) as usize,
            latency: ms(pick(&[1, 1, 5, 25])),
            ..Shape::new(keys, store)
        };

        let drawn_limit = if pick(&[0, 1]) == 1 { Limit::Stated } else { Limit::Automatic };
        let limit = limit.unwrap_or(drawn_limit);
        if limit == Limit::Stated {
            shape = shape.with_stated_limit(1);
        }
        let time_for_all = ms(1_000 * keys / capacity);
        let is_grace_sized = pick(&[0, 1]) == 1;
        let grace = STOP_TIMEOUT + if is_grace_sized { time_for_all } else { Duration::ZERO };
        shape.options = shape.options.grace(grace).idle(60 * SECOND + 3 * time_for_all);
        let spike_callers = Callers {
            cancel_after: ms(pick(&[2_000, 60_000])),
            retries: pick(&[0, 0, 1]) as usize,
            ..Callers::DEFAULT
        };
        Self { shape, is_grace_sized, limit, spike_callers }
    }
}
