//! What a seed decides.

use std::time::Duration;

use partisan_sim::draw::{Label, Stream};

use super::link::{Bulk, Limit, Place};
use crate::support::managers::{MANAGERS, Manager};
use crate::support::{MINUTE, SECOND, ms};

/// The bandwidths in Mbit/s. Most are low, because a fast link hides a repeat.
const MEGABITS: [u64; 8] = [1, 1, 1, 2, 4, 10, 40, 100];
/// The sizes of relayed messages, in bytes. The last is larger than a send queue.
const MESSAGE_SIZES: [usize; 5] = [4_000, 4_000, 64_000, 64_000, 1_200_000];

#[derive(Clone, Copy, Debug)]
pub(super) struct Plan {
    pub(super) seed: u64,
    pub(super) manager: Manager,
    pub(super) nodes: usize,
    pub(super) latency: Duration,
    pub(super) exchange: Exchange,
    pub(super) fault: Fault,
    /// The node that has the data. It or the sink is the last node, which has the fault.
    pub(super) source: usize,
    /// The receiver of the relayed messages, which has no link to the source then.
    pub(super) sink: usize,
    pub(super) limit: Limit,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Exchange {
    Directory,
    Subscriptions,
    Relayed { size: usize, ordered: bool },
}

/// Why the last node is behind.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fault {
    /// It has not joined yet.
    Join,
    /// It is cut off from all others.
    Cut(Duration),
    /// Its machine is suspended.
    Sleep(Duration),
}

impl Plan {
    /// Any 45 consecutive seeds have each combination of manager, exchange and fault.
    pub(super) fn draw(seed: u64) -> Self {
        let mut random = Stream::new(seed, Label::Bootstrap, 0);
        let manager = MANAGERS[seed as usize % MANAGERS.len()];
        let nodes = 5 + random.below(8);
        let latency = ms(pick(&mut random, &[1, 1, 20]));

        let size = pick(&mut random, &MESSAGE_SIZES);
        let exchange = match seed % 3 {
            0 => Exchange::Directory,
            1 => Exchange::Subscriptions,
            _ => Exchange::Relayed { size, ordered: random.one_in(2) },
        };
        // The directory's tombstones outlast only the shorter sleep.
        let fault = match seed / 3 % 3 {
            0 => Fault::Join,
            1 => Fault::Cut(pick(&mut random, &[25 * SECOND, 200 * SECOND])),
            _ => Fault::Sleep(pick(&mut random, &[MINUTE, 13 * MINUTE])),
        };

        let [source, sink] = pick(&mut random, &[[nodes - 1, nodes - 2], [nodes - 2, nodes - 1]]);
        let places = [Place::Uplink(source), Place::LinksFrom(source), Place::LinksTo(sink)];
        let place = pick(&mut random, &places);
        let bulk = match (random.below(3), place) {
            (0, _) => Some(Bulk::SameLane),
            (1, Place::Uplink(_)) => Some(Bulk::OwnChannel),
            _ => None,
        };
        let limit = Limit { place, megabits: pick(&mut random, &MEGABITS), bulk };
        Self { seed, manager, nodes, latency, exchange, fault, source, sink, limit }
    }
}

pub(super) fn pick<T: Copy>(random: &mut Stream, choices: &[T]) -> T {
    choices[random.below(choices.len())]
}
