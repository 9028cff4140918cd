//! The causal dependencies of a sent message, which the sender keeps until it is acknowledged.
//!
//! A message may only wait for dependencies that can still arrive. Otherwise failures would
//! cascade: the message would expire while it waits, and so would the next one, which waits for it.

use alloc::boxed::Box;
use alloc::vec::Vec;

use crate::config::DeliveryConfig;
use crate::types::{Bounded, Duration, Instance, Instant, LabelId};
use crate::wire::{CausalHeader, Dependency, Elsewhere, MAX_DEPENDENCIES};

/// The identity of a causal message, and its dependencies.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Stamp {
    /// The incarnations of this node and of the receiver.
    pub(super) from: Instance,
    pub(super) to: Instance,
    pub(super) label: LabelId,
    pub(super) number: u64,
    /// The first dependency that the receiver must deliver. It is stored inline to avoid an
    /// allocation, because a stream to a single node has no others.
    after: Option<Predecessor>,
    more: Option<Box<Dependencies>>,
}

impl Stamp {
    pub(super) const fn new(from: Instance, to: Instance, label: LabelId, number: u64) -> Self {
        Self { from, to, label, number, after: None, more: None }
    }

    /// Adds a dependency that the receiver must deliver first.
    pub(super) fn add_dependency(&mut self, before: Predecessor) {
        match self.after {
            None => self.after = Some(before),
            Some(_) => self.more.get_or_insert_default().after.push(before),
        }
    }

    /// Adds a causally earlier message that is addressed to another node.
    pub(super) fn add_for_other_receiver(&mut self, to: Instance, before: Predecessor) {
        self.more.get_or_insert_default().elsewhere.push((to, before));
    }

    /// This message as a dependency of later ones.
    pub(super) const fn message(&self) -> Dependency {
        Dependency { origin: self.from, number: self.number }
    }

    /// The messages that the receiver must deliver first.
    pub(super) fn after(&self) -> impl Iterator<Item = Predecessor> {
        self.after.iter().chain(self.more.iter().flat_map(|more| &more.after)).copied()
    }

    /// Like [`Self::after`], but mutable.
    pub(super) fn after_mut(&mut self) -> impl Iterator<Item = &mut Dependency> {
        let more = self.more.iter_mut().flat_map(|more| &mut more.after);
        self.after.iter_mut().chain(more).map(|before| &mut before.message)
    }

    /// Replaces a failed dependency with its own dependencies, except those older than `timeout`.
    /// Returns whether this message depended on the failed one.
    pub(super) fn skip(&mut self, failed: &Self, now: Instant, timeout: Duration) -> bool {
        if self.after().all(|before| before.message != failed.message()) {
            return false;
        }

        let remaining = self.after().filter(|before| before.message != failed.message());
        let inherited = failed.after().filter(|before| before.at.plus(timeout) > now);
        let mut all: Vec<Predecessor> = remaining.chain(inherited).collect();
        // Keep only the last message of each origin, because it subsumes the earlier ones.
        all.sort_unstable_by_key(|before| core::cmp::Reverse(before.message));
        all.dedup_by_key(|before| before.message.origin);

        self.after = None;
        self.more.iter_mut().for_each(|more| more.after.clear());
        all.into_iter().for_each(|before| self.add_dependency(before));
        true
    }

    /// The next time at which a dependency that another node sent expires.
    pub(super) fn next_expiry(&self, now: Instant, config: &DeliveryConfig) -> Option<Instant> {
        let of_others = self.after().filter(|before| before.message.origin != self.from);
        of_others.map(|before| before.expires(config)).filter(|at| *at > now).min()
    }

    /// Builds the wire header. Expired dependencies go in `elsewhere`: the receiver does not wait
    /// for them, but delivers them first if they have arrived.
    #[inline]
    pub(super) fn header(&self, now: Instant, config: &DeliveryConfig) -> CausalHeader {
        let label = self.label;
        let number = self.number;
        let can_arrive = |before: &Predecessor| before.expires(config) > now;
        // Fast path: there is at most one dependency, and it has not expired.
        if self.more.is_none() && self.after.as_ref().is_none_or(can_arrive) {
            let after = self.after.map_or_else(Bounded::new, |it| Bounded::of_one(it.message));
            return CausalHeader { label, number, after, elsewhere: Bounded::new() };
        }

        let after = Bounded::from_first(self.after().filter(can_arrive).map(|it| it.message));
        let expired = self.after().filter(|before| !can_arrive(before)).map(|it| (self.to, it));
        let others = self.more.iter().flat_map(|more| &more.elsewhere).copied();
        let elsewhere = others.chain(expired).take(MAX_DEPENDENCIES - after.len());
        let elsewhere = elsewhere.map(|(to, Predecessor { message, at })| Elsewhere {
            to,
            message,
            age: at.age(now),
        });
        CausalHeader { label, number, after, elsewhere: Bounded::from_first(elsewhere) }
    }
}

/// An earlier message, and the latest time at which it may have been sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Predecessor {
    pub(super) message: Dependency,
    pub(super) at: Timestamp,
}

impl Predecessor {
    /// When this message, and all that it subsumes, can no longer arrive.
    fn expires(&self, config: &DeliveryConfig) -> Instant {
        self.at.plus(lifetime(config))
    }
}

/// How long after it was sent a message can still arrive. The margin of 1/16 covers the last
/// transmission and clock drift.
pub(super) fn lifetime(config: &DeliveryConfig) -> Duration {
    config.expire_after + config.expire_after / 16
}

/// Earlier messages to the same receiver, and to others.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Dependencies {
    after: Vec<Predecessor>,
    elsewhere: Vec<(Instance, Predecessor)>,
}

/// When a message was sent, in nanoseconds. Unlike an [`Instant`], it can lie before the start of
/// this node's clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct Timestamp(i64);

impl Timestamp {
    pub(super) fn of(at: Instant) -> Self {
        Self(i64::try_from(at.as_nanos()).unwrap_or(i64::MAX))
    }

    /// The date `span` before `now`.
    pub(super) fn before(now: Instant, span: Duration) -> Self {
        Self(Self::of(now).0 - i64::try_from(span.as_nanos()).unwrap_or(i64::MAX))
    }

    /// The instant `span` after this date, or the start of the clock if that is later.
    pub(super) fn plus(self, span: Duration) -> Instant {
        match u64::try_from(self.0) {
            Ok(nanos) => Instant::from_nanos(nanos) + span,
            Err(_) => {
                let lead = Duration::from_nanos(self.0.unsigned_abs());
                Instant::from_nanos(0) + span.saturating_sub(lead)
            }
        }
    }

    /// The time since this date, in milliseconds.
    pub(super) fn age(self, now: Instant) -> u32 {
        let millis = Self::of(now).0.saturating_sub(self.0).max(0) / 1_000_000;
        u32::try_from(millis).unwrap_or(u32::MAX)
    }
}
