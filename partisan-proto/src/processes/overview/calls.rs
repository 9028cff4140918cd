//! The outcomes of keyed calls, and the keys that fail or are slow.

use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::fmt::Display;

use serde::{Deserialize, Serialize};

use super::{Keyed, rank};
use crate::types::{Duration, Instant};

/// How long a failure or a slow handler stays listed.
const WINDOW: Duration = Duration::from_secs(60);
/// How many failing keys are tracked. A key that causes more than 1/`MAX_TRACKED` of all failures
/// is always among them.
const MAX_TRACKED: usize = 32;
/// The maximum length of a key or an error, in characters. A key that was refused as too long can
/// have any size.
const MAX_TEXT: usize = 300;

/// The calls of one node to one kind of keyed servers. [`Keyed::failed`] counts those that failed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct KeyedCalls {
    /// The calls that got a reply.
    pub succeeded: u64,
    /// The calls whose callers stopped waiting, for example by dropping the future.
    pub canceled: u64,
    /// The keys with the most failed calls, among those with a failure in the last minute.
    pub failing: Vec<FailingKey>,
    /// The keys on this node whose handlers took longest in the last minute. Only the tokio driver
    /// times them.
    pub slowest: Vec<SlowKey>,
}

/// A key to which calls have failed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct FailingKey {
    /// The server key.
    pub key: String,
    /// The failed calls since the key entered the list.
    pub failed: u64,
    /// The message of the last error.
    pub error: String,
}

/// A key with a slow handler.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct SlowKey {
    /// The server key.
    pub key: String,
    /// How long its slowest handler took.
    pub duration: Duration,
}

/// Collects [`KeyedCalls`] with errors of the type `E`, in bounded memory; for drivers.
#[derive(Debug)]
#[doc(hidden)]
pub struct CallStats<E> {
    succeeded: u64,
    canceled: u64,
    failed: u64,
    failing: Vec<Tracked<E>>,
    slowest: Vec<(SlowKey, Instant)>,
}

#[derive(Debug)]
struct Tracked<E> {
    key: String,
    failed: u64,
    /// The weight of the entry that this one has evicted, as in the Space-Saving algorithm. Without
    /// it, many keys that fail once would evict a new hot key before its second failure.
    inherited: u64,
    error: E,
    last_failure: Instant,
}

impl<E: Display> CallStats<E> {
    /// Counts calls that got a reply.
    pub const fn on_successes(&mut self, count: u64) {
        self.succeeded += count;
    }

    /// Counts a call whose caller stopped waiting.
    pub const fn on_cancel(&mut self) {
        self.canceled += 1;
    }

    /// Counts a call that failed.
    pub fn on_failure(&mut self, now: Instant, key: &str, error: E) {
        let key = truncated(key);
        self.failed += 1;
        self.failing.retain(|entry| now.since(entry.last_failure) < WINDOW);

        if let Some(entry) = self.failing.iter_mut().find(|entry| entry.key == key) {
            entry.failed += 1;
            entry.error = error;
            entry.last_failure = now;
            return;
        }

        // At the limit, the new key evicts the entry with the lowest weight and inherits that
        // weight (the Space-Saving algorithm).
        let mut inherited = 0;
        let weights = self.failing.iter().map(|entry| entry.inherited + entry.failed);
        if self.failing.len() == MAX_TRACKED
            && let Some((weight, index)) = weights.zip(0..).min()
        {
            inherited = weight;
            self.failing.remove(index);
        }

        self.failing.push(Tracked {
            key: key.into(),
            failed: 1,
            inherited,
            error,
            last_failure: now,
        });
    }

    /// Records how long a handler of this key took.
    pub fn on_handled(&mut self, now: Instant, key: &str, duration: Duration) {
        let key = truncated(key);
        let is_replaced = |row: &SlowKey| row.key == key && row.duration <= duration;
        self.slowest.retain(|(row, at)| now.since(*at) < WINDOW && !is_replaced(row));
        if self.slowest.iter().all(|(row, _)| row.key != key) {
            let create = || (SlowKey { key: key.into(), duration }, now);
            rank(&mut self.slowest, |(row, _)| row.duration, &duration, create);
        }
    }

    /// Adds these calls to those that an overview already has.
    pub fn add_to(&self, now: Instant, keyed: &mut Keyed) {
        keyed.failed += self.failed;
        let calls = keyed.calls.get_or_insert_default();
        calls.succeeded += self.succeeded;
        calls.canceled += self.canceled;
        for entry in self.failing.iter().filter(|entry| now.since(entry.last_failure) < WINDOW) {
            let earlier = calls.failing.extract_if(.., |row| row.key == entry.key).next();
            let failed = entry.failed + earlier.map_or(0, |row| row.failed);
            let error = truncated(&entry.error.to_string()).into();
            let create = || FailingKey { key: entry.key.clone(), failed, error };
            rank(&mut calls.failing, |row| row.failed, &failed, create);
        }
        for (row, _) in self.slowest.iter().filter(|(_, at)| now.since(*at) < WINDOW) {
            rank(&mut calls.slowest, |row| row.duration, &row.duration, || row.clone());
        }
    }
}

impl<E> Default for CallStats<E> {
    fn default() -> Self {
        Self { succeeded: 0, canceled: 0, failed: 0, failing: Vec::new(), slowest: Vec::new() }
    }
}

fn truncated(text: &str) -> &str {
    text.char_indices().nth(MAX_TEXT).map_or(text, |(end, _)| &text[..end])
}
