//! Deterministic randomness: each random value is a hash of the seed and of what the value is for.
//!
//! The values do not come from one shared generator. Removing one fault or one node therefore
//! changes no other value, which makes it possible to shrink failing runs.

pub(crate) mod values;

pub(crate) use values::{between, draw, mix, node_seed, scale};

use partisan_proto::Duration;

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
