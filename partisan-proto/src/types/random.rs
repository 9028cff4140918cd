//! Deterministic randomness: one seed per node, and an independent stream for each component.

use core::convert::Infallible;
use core::time::Duration;

use rand_core::{Rng, SeedableRng, TryRng};
use rand_pcg::Pcg32;
use sha2::{Digest, Sha256};

/// The seed of a node. It determines all of the node's random decisions.
///
/// Drivers fill it from the operating system. Simulators derive it from the seed of the run. If the
/// cluster has a shared secret, peers must not be able to predict the seed, because the nonces of
/// the handshake are derived from it too.
pub type Seed = [u8; 32];

/// A stream of random numbers (PCG32), derived from a [`Seed`] and a name.
///
/// Each component has its own stream, so drawing one more number in one component does not change
/// the behavior of another. Do not use it for secrets: see [`Nonces`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Random(Pcg32);

impl Random {
    /// The stream with this name for the node with this seed.
    #[must_use]
    pub fn fork(seed: &Seed, name: &str) -> Self {
        let digest = Sha256::new().chain_update(seed).chain_update(name).finalize();
        let mut state = [0; 16];
        state.copy_from_slice(&digest[..16]);
        Self(Pcg32::from_seed(state))
    }

    /// A number from 0 to `bound - 1`, or 0 if `bound` is 0.
    pub fn below(&mut self, bound: usize) -> usize {
        // Multiply-shift needs no loop. Its bias is below 2^-32 for the bounds used here.
        let bound = u32::try_from(bound).unwrap_or(u32::MAX);
        let product = u64::from(self.0.next_u32()) * u64::from(bound);
        (product >> 32) as usize
    }

    /// A uniformly distributed number.
    pub(crate) fn next_u64(&mut self) -> u64 {
        self.0.next_u64()
    }

    /// A uniformly distributed duration from zero to `max`, inclusive.
    pub fn up_to(&mut self, max: Duration) -> Duration {
        let nanos = u64::try_from(max.as_nanos()).unwrap_or(u64::MAX);
        let product = u128::from(self.0.next_u64()) * (u128::from(nanos) + 1);
        Duration::from_nanos((product >> 64) as u64)
    }

    /// Returns `true` with this probability, from 0.0 to 1.0.
    pub fn chance(&mut self, probability: f64) -> bool {
        f64::from(self.0.next_u32()) < probability * 4_294_967_296.0
    }

    /// Puts `items` in a random order.
    pub fn shuffle<T>(&mut self, items: &mut [T]) {
        self.shuffle_front(items, items.len());
    }

    /// Moves a uniform sample of `count` items, in random order, to the front of `items`.
    pub fn shuffle_front<T>(&mut self, items: &mut [T], count: usize) {
        for i in 0..count.min(items.len()) {
            let j = i + self.below(items.len() - i);
            items.swap(i, j);
        }
    }
}

impl TryRng for Random {
    type Error = Infallible;

    fn try_next_u32(&mut self) -> Result<u32, Infallible> {
        Ok(self.0.next_u32())
    }

    fn try_next_u64(&mut self) -> Result<u64, Infallible> {
        Ok(self.0.next_u64())
    }

    fn try_fill_bytes(&mut self, bytes: &mut [u8]) -> Result<(), Infallible> {
        self.0.fill_bytes(bytes);
        Ok(())
    }
}

/// The nonces of the handshake: SHA-256 of a secret key and a counter. A peer that has seen some
/// nonces cannot predict the next one.
#[derive(Clone, PartialEq, Eq)]
pub struct Nonces {
    key: [u8; 32],
    used: u64,
}

impl Nonces {
    /// The nonces of the node with this seed.
    #[must_use]
    pub fn new(seed: &Seed) -> Self {
        let key = Sha256::new().chain_update(seed).chain_update("nonces").finalize().into();
        Self { key, used: 0 }
    }

    /// Adds fresh randomness to the key of all later nonces.
    pub fn mix(&mut self, seed: &Seed) {
        self.key = Sha256::new().chain_update(self.key).chain_update(seed).finalize().into();
    }

    /// The next nonce. No nonce occurs twice.
    pub fn draw(&mut self) -> [u8; 32] {
        self.used += 1;
        let number = self.used.to_be_bytes();
        Sha256::new().chain_update(self.key).chain_update(number).finalize().into()
    }
}

impl core::fmt::Debug for Nonces {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        f.debug_struct("Nonces").field("used", &self.used).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::vec::Vec;

    #[test]
    fn streams_are_reproducible_and_independent() {
        let draw = |name| {
            let mut random = Random::fork(&[7; 32], name);
            (0..4).map(|_| random.below(1_000_000)).collect::<Vec<_>>()
        };
        assert_eq!(draw("dial"), draw("dial"));
        assert_ne!(draw("dial"), draw("gossip"));
    }

    #[test]
    fn draws_respect_their_bounds() {
        let mut random = Random::fork(&[1; 32], "bounds");
        assert_eq!(random.below(0), 0);

        let max = Duration::from_millis(10);
        let mut seen = [false; 5];
        for _ in 0..1_000 {
            seen[random.below(5)] = true;
            assert!(random.up_to(max) <= max);
        }
        assert_eq!(seen, [true; 5]);

        assert!(!random.chance(0.0));
        assert!(random.chance(1.0));
    }

    #[test]
    fn a_shuffle_keeps_every_item() {
        let mut random = Random::fork(&[1; 32], "shuffle");
        let mut items: Vec<u32> = (0..100).collect();
        random.shuffle(&mut items);
        assert_ne!(items, (0..100).collect::<Vec<_>>());
        items.sort_unstable();
        assert_eq!(items, (0..100).collect::<Vec<_>>());
    }

    #[test]
    fn nonces_never_repeat() {
        let mut nonces = Nonces::new(&[3; 32]);
        assert_ne!(nonces.draw(), nonces.draw());
        assert_ne!(Nonces::new(&[4; 32]).draw(), Nonces::new(&[3; 32]).draw());

        // A clone stands for a machine that was restored from a snapshot.
        let mut set_back = nonces.clone();
        set_back.mix(&[5; 32]);
        assert_ne!(set_back.draw(), nonces.draw());
    }
}
