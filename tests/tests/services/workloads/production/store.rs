//! The databases and remote services on which servers depend.

use std::f64::consts::TAU;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use tokio::sync::Semaphore;
use tokio::time::timeout;

use crate::support::{ms, pass};

/// So many connections that no query waits for another.
const UNLIMITED: u64 = 1_000_000;

/// The size and the speed of a store.
#[derive(Clone, Copy, Debug)]
pub(super) struct Store {
    pub(super) connections: u64,
    /// The median time for which a query holds its connection.
    pub(super) query: Duration,
    pub(super) distribution: LatencyDistribution,
    /// How long a query waits for a connection before it fails.
    pub(super) max_wait: Option<Duration>,
    /// Its share of the keys, relative to the weights of the other stores.
    pub(super) weight: u64,
}

/// The latency distribution of a store's queries.
#[derive(Clone, Copy, Debug)]
pub(super) enum LatencyDistribution {
    /// A query may be this much faster or slower.
    Uniform(Duration),
    /// The sigma of a log-normal distribution, which is cut off at five times the median.
    LogNormal(f64),
}

/// The connections of a running store.
pub(super) struct Pool {
    pub(super) connections: Semaphore,
    max_wait: Option<Duration>,
    busy_millis: AtomicU64,
}

impl Store {
    pub(super) const fn pooled(connections: u64, query: Duration) -> Self {
        Self {
            connections,
            query,
            distribution: LatencyDistribution::Uniform(Duration::ZERO),
            max_wait: None,
            weight: 1,
        }
    }

    pub(super) const fn unlimited(query: Duration) -> Self {
        Self::pooled(UNLIMITED, query)
    }

    /// Queries per second.
    pub(super) fn capacity(&self) -> u64 {
        let mean = match self.distribution {
            LatencyDistribution::Uniform(_) => self.query,
            LatencyDistribution::LogNormal(sigma) => {
                self.query.mul_f64((sigma * sigma / 2.0).exp())
            }
        };
        (self.connections * 1_000_000 / mean.as_micros() as u64).max(1)
    }

    /// The latency of the query with this number, without its wait for a connection.
    pub(super) fn latency(&self, number: u64) -> Duration {
        match self.distribution {
            LatencyDistribution::Uniform(jitter) => {
                self.query - jitter + ms(hash(number) % (2 * jitter.as_millis() as u64 + 1))
            }
            LatencyDistribution::LogNormal(sigma) => {
                // The Box-Muller transform.
                let fraction = |number| (hash(number) % 1_000 + 1) as f64 / 1_001.0;
                let radius = (-2.0 * fraction(2 * number).ln()).sqrt();
                let normal = radius * (TAU * fraction(2 * number + 1)).cos();
                let millis = self.query.as_millis() as f64 * (sigma * normal).exp().min(5.0);
                ms(millis.round().max(1.0) as u64)
            }
        }
    }
}

impl Pool {
    pub(super) fn new(store: &Store) -> Self {
        let connections = Semaphore::new(store.connections as usize);
        Self { connections, max_wait: store.max_wait, busy_millis: AtomicU64::new(0) }
    }

    /// Waits for a connection, and holds it for `latency`. Returns whether it has got one.
    pub(super) async fn query(&self, latency: Duration) -> bool {
        let acquire = self.connections.acquire();
        let connection = match self.max_wait {
            Some(max_wait) => timeout(max_wait, acquire).await.ok(),
            None => Some(acquire.await),
        };
        if connection.is_some() {
            self.busy_millis.fetch_add(latency.as_millis() as u64, Relaxed);
            pass(latency).await;
        }
        connection.is_some()
    }

    /// The time for which all connections together have been in use.
    pub(super) fn busy_time(&self) -> Duration {
        ms(self.busy_millis.load(Relaxed))
    }
}

/// Hashes a number, so that consecutive numbers give pseudorandom results.
pub(super) const fn hash(number: u64) -> u64 {
    let bits = number.wrapping_add(1).wrapping_mul(0xBF58_476D_1CE4_E5B9);
    (bits ^ (bits >> 31)).wrapping_mul(0x94D0_49BB_1331_11EB) >> 32
}

/// A deterministic source of random choices for one seed.
pub(super) struct Draws(u64);

impl Draws {
    pub(super) const fn new(seed: u64) -> Self {
        Self(seed * 100)
    }

    pub(super) const fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        self.0 += 1;
        choices[hash(self.0) as usize % choices.len()]
    }
}
