//! Single random values, and their conversion to ranges.

use partisan_proto::Duration;
use partisan_proto::types::Seed;

use super::Label;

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
pub(crate) fn node_seed(seed: u64, node: usize, start: u32) -> Seed {
    let mut out = [0; 32];
    let mut state = draw(seed, Label::Node, node as u64, u64::from(start));
    for chunk in out.chunks_exact_mut(8) {
        state = mix(state);
        chunk.copy_from_slice(&state.to_le_bytes());
    }
    out
}

/// Maps a uniform `number` to a number below `bound`.
#[must_use]
pub(crate) const fn scale(number: u64, bound: u64) -> u64 {
    ((number as u128 * bound as u128) >> 64) as u64
}

/// Maps a uniform `number` to a duration from `min` to `max`, inclusive.
#[must_use]
pub(crate) fn between(number: u64, min: Duration, max: Duration) -> Duration {
    let min = min.as_nanos() as u64;
    let max = max.as_nanos() as u64;
    Duration::from_nanos(min + scale(number, max.saturating_sub(min) + 1))
}
