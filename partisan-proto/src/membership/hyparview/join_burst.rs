//! How a contact copes with a *join burst*, in which very many nodes join through it at once.
//!
//! - **State:** a token bucket, and a sample of the nodes that recently joined here.
//! - **Inputs:** join requests, and a periodic expiry.
//! - **Outputs:** whether a joining node gets walks, and otherwise which nodes it should try.
//! - **Invariant:** the sample is bounded, and each join of the burst is equally likely to be in it.

use alloc::boxed::Box;
use alloc::vec::Vec;

use super::passive::KnownNode;
use crate::types::{Duration, Instant, NodeId, Random};
use crate::wire::Introduction;

/// The maximum size of a contact's sample of joining nodes.
const MAX_BURST_SAMPLE: usize = 512;
/// How many other joining nodes a `Crowded` reply lists.
const BURST_INTRODUCTIONS: usize = 16;
/// The state of a join burst expires when no node has joined for this long.
const JOIN_BURST_TIMEOUT: Duration = Duration::from_secs(10);

/// The recent joins through this node. Most nodes have none, and allocate nothing.
#[derive(Debug, Default, Hash)]
pub(super) struct JoinBurst {
    current: Option<Box<Burst>>,
}

impl JoinBurst {
    /// Returns whether the rate limit allows walks for one more joining node.
    pub(super) fn try_admit(&mut self, now: Instant, per_second: u32) -> bool {
        let begin = || Box::new(Burst::new(now, bucket_capacity(per_second)));
        self.current.get_or_insert_with(begin).try_acquire(now, per_second)
    }

    /// Adds a joining node to the sample of the current burst, by reservoir sampling.
    pub(super) fn record(&mut self, now: Instant, known: KnownNode, random: &mut Random) {
        let Some(burst) = &mut self.current else { return };
        burst.last_at = now;
        burst.arrivals += 1;

        if burst.sample.len() < MAX_BURST_SAMPLE {
            burst.sample.push(known);
        } else if let Some(replaced) = burst.sample.get_mut(random.below(burst.arrivals)) {
            *replaced = known;
        }
    }

    /// Picks random nodes of the current join burst for the joining node `except` to connect to.
    pub(super) fn sample(&mut self, except: NodeId, random: &mut Random) -> Vec<Introduction> {
        let Some(burst) = &mut self.current else { return Vec::new() };
        random.shuffle_front(&mut burst.sample, BURST_INTRODUCTIONS + 1);
        let others = burst.sample.iter().filter(|known| known.node != except);
        others.take(BURST_INTRODUCTIONS).map(KnownNode::introduction).collect()
    }

    /// Discards the state of the join burst if no node has joined for [`JOIN_BURST_TIMEOUT`].
    pub(super) fn expire(&mut self, now: Instant) {
        self.current.take_if(|burst| now.since(burst.last_at) >= JOIN_BURST_TIMEOUT);
    }

    #[cfg(test)]
    pub(super) const fn is_over(&self) -> bool {
        self.current.is_none()
    }
}

#[derive(Debug, Hash)]
struct Burst {
    /// How many more joining nodes may get walks right now.
    tokens: u32,
    /// When tokens were last added.
    refilled_at: Instant,
    /// When the last join request arrived.
    last_at: Instant,
    arrivals: usize,
    /// A uniform sample of the nodes that have joined in this burst.
    sample: Vec<KnownNode>,
}

impl Burst {
    fn new(now: Instant, tokens: u32) -> Self {
        Self { tokens, refilled_at: now, last_at: now, arrivals: 0, sample: Vec::new() }
    }

    /// Refills the bucket and takes one token. Returns whether one was available.
    fn try_acquire(&mut self, now: Instant, per_second: u32) -> bool {
        let earned =
            now.since(self.refilled_at).as_nanos() * u128::from(per_second) / 1_000_000_000;
        if earned > 0 {
            let earned = u32::try_from(earned).unwrap_or(u32::MAX);
            self.tokens = self.tokens.saturating_add(earned).min(bucket_capacity(per_second));
            self.refilled_at = now;
        }

        let admitted = self.tokens > 0;
        self.tokens = self.tokens.saturating_sub(1);
        admitted
    }
}

/// The capacity of the token bucket: an eighth of a second's worth, and at least one.
const fn bucket_capacity(per_second: u32) -> u32 {
    // `Ord::max` is not available in a `const fn`.
    if per_second < 8 { 1 } else { per_second / 8 }
}

#[cfg(test)]
mod tests {
    use super::super::testing::{id, known, random};
    use super::*;

    #[test]
    fn the_token_bucket_limits_bursts_and_refills_at_the_configured_rate() {
        let mut now = Instant::ZERO;
        // At 80 joins a second, the bucket holds 10 tokens and gains one every 12.5 ms.
        let mut join_burst = Burst::new(now, bucket_capacity(80));
        let at_once = (0..100).filter(|_| join_burst.try_acquire(now, 80)).count();
        assert_eq!(at_once, 10);

        for _ in 0..100 {
            now += Duration::from_nanos(12_500_000);
            assert!(join_burst.try_acquire(now, 80));
            assert!(!join_burst.try_acquire(now, 80));
        }

        now += Duration::from_secs(60);
        assert_eq!((0..100).filter(|_| join_burst.try_acquire(now, 80)).count(), 10);

        assert_eq!([1, 7, 8, 128].map(bucket_capacity), [1, 1, 1, 16]);
    }

    #[test]
    fn a_joining_node_is_referred_to_the_others_until_the_burst_expires() {
        let mut burst = JoinBurst::default();
        let random = &mut random();
        for number in [1, 2] {
            burst.try_admit(Instant::ZERO, 1);
            burst.record(Instant::ZERO, known(number), random);
        }
        assert_eq!(burst.sample(id(2), random), [known(1).introduction()]);

        burst.expire(Instant::ZERO + JOIN_BURST_TIMEOUT);
        assert!(burst.sample(id(2), random).is_empty());
    }
}
