//! Deterministic randomness: each random value is a hash of the seed and of what the value is for.
//!
//! The values do not come from one shared generator. Removing one fault or one node therefore
//! changes no other value, which makes it possible to shrink failing runs.

use partisan_proto::Duration;
use partisan_proto::types::Seed;

/// What a random value is for. It is hashed in, to separate the random streams.
#[derive(Clone, Copy, Debug)]
#[repr(u64)]
pub enum Label {
    /// The latency of a frame, or of a packet that opens a connection.
    Latency = 1,
    /// How many of the frames in flight survive a reset.
    PrefixLoss,
    /// When one end of a connection detects that the connection is dead.
    Notice,
    /// The seed of a node.
    Node,
    /// Which faults are injected.
    Faults,
    /// Which traffic and membership operations run.
    Work,
    /// How a cluster is formed.
    Bootstrap,
    /// How many nodes a cluster has, if the scenario gives a range.
    Size,
    /// A random graph for comparison, or a sample of a graph.
    Graph,
    /// The positions of nodes and the lengths of their links.
    Place,
    /// The events of a named scenario.
    Story,
    /// How an application responds to a query.
    Application,
    /// When a process handles its next input.
    Process,
    /// The node that a name resolves to.
    Lookup,
    /// What nodes advertise about themselves, for example addresses.
    Specs,
}

/// Returns the random number for `label` and the keys `a` and `b`, in the run with this `seed`.
#[must_use]
pub const fn draw(seed: u64, label: Label, a: u64, b: u64) -> u64 {
    mix(mix(mix(seed ^ label as u64) ^ a) ^ b)
}

/// The finalizer of SplitMix64.
#[must_use]
pub const fn mix(number: u64) -> u64 {
    let number = number.wrapping_add(0x9e37_79b9_7f4a_7c15);
    let number = (number ^ (number >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let number = (number ^ (number >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    number ^ (number >> 31)
}

/// Returns the seed of `node` for its `start`-th start.
#[must_use]
pub fn node_seed(seed: u64, node: usize, start: u32) -> Seed {
    let mut out = [0; 32];
    let mut state = draw(seed, Label::Node, node as u64, u64::from(start));
    for chunk in out.chunks_exact_mut(8) {
        state = mix(state);
        chunk.copy_from_slice(&state.to_le_bytes());
    }
    out
}

/// A sequential stream of random numbers, for plans that are generated before a run.
#[derive(Clone, Debug)]
pub struct Stream {
    base: u64,
    used: u64,
}

impl Stream {
    /// Creates the stream for `label` and `subject`.
    #[must_use]
    pub const fn new(seed: u64, label: Label, subject: u64) -> Self {
        Self { base: draw(seed, label, subject, 0), used: 0 }
    }

    /// Skips the next `count` numbers.
    #[must_use]
    pub const fn after(mut self, count: u64) -> Self {
        self.used += count;
        self
    }

    /// The next number.
    pub const fn next_u64(&mut self) -> u64 {
        self.used += 1;
        mix(self.base ^ mix(self.used))
    }

    /// A number below `bound`, which must not be 0.
    pub const fn below(&mut self, bound: usize) -> usize {
        scale(self.next_u64(), bound as u64) as usize
    }

    /// A uniformly random duration from `min` to `max`, inclusive.
    pub fn span(&mut self, min: Duration, max: Duration) -> Duration {
        between(self.next_u64(), min, max)
    }

    /// `true` with probability 1/`times`.
    pub const fn one_in(&mut self, times: usize) -> bool {
        self.below(times) == 0
    }
}

/// Maps a uniform `number` to a number below `bound`.
#[must_use]
pub const fn scale(number: u64, bound: u64) -> u64 {
    ((number as u128 * bound as u128) >> 64) as u64
}

/// Maps a uniform `number` to a duration from `min` to `max`, inclusive.
#[must_use]
pub fn between(number: u64, min: Duration, max: Duration) -> Duration {
    let min = min.as_nanos() as u64;
    let max = max.as_nanos() as u64;
    Duration::from_nanos(min + scale(number, max.saturating_sub(min) + 1))
}
