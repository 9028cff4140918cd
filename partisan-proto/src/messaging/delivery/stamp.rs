//! The place of a sent message in its causal order. The sender keeps it until the acknowledgement.
//!
//! A stamp names only messages that can still arrive. Otherwise the receiver would wait in vain, the
//! message would expire, and the next one would wait for that, without end.

use alloc::boxed::Box;
use alloc::vec::Vec;

use crate::config::DeliveryConfig;
use crate::types::{Bounded, Duration, Instance, Instant, LabelId};
use crate::wire::{CausalHeader, Dependency, Elsewhere, MAX_DEPENDENCIES};

/// A message, and the messages that precede it.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Stamp {
    /// The incarnations of this node and of the receiver.
    pub(super) from: Instance,
    pub(super) to: Instance,
    pub(super) label: LabelId,
    pub(super) number: u64,
    /// A message that the receiver must deliver first. In a stream to one node there is no other,
    /// so this one needs no allocation.
    after: Option<Before>,
    more: Option<Box<Dependencies>>,
}

impl Stamp {
    pub(super) const fn new(from: Instance, to: Instance, label: LabelId, number: u64) -> Self {
        Self { from, to, label, number, after: None, more: None }
    }

    /// Names a message that the receiver must deliver first.
    pub(super) fn add_after(&mut self, before: Before) {
        match self.after {
            None => self.after = Some(before),
            Some(_) => self.more.get_or_insert_default().after.push(before),
        }
    }

    /// Names an earlier message to another node.
    pub(super) fn add_elsewhere(&mut self, to: Instance, before: Before) {
        self.more.get_or_insert_default().elsewhere.push((to, before));
    }

    /// The message, as later ones name it.
    pub(super) const fn message(&self) -> Dependency {
        Dependency { origin: self.from, number: self.number }
    }

    /// The messages that the receiver must deliver first.
    pub(super) fn after(&self) -> impl Iterator<Item = Before> {
        self.after.iter().chain(self.more.iter().flat_map(|more| &more.after)).copied()
    }

    /// As [`Self::after`], to rename them.
    pub(super) fn after_mut(&mut self) -> impl Iterator<Item = &mut Dependency> {
        let more = self.more.iter_mut().flat_map(|more| &mut more.after);
        self.after.iter_mut().chain(more).map(|before| &mut before.message)
    }

    /// Replaces a message that failed by those that it stood for, except very old ones. Returns
    /// whether this stamp named it.
    pub(super) fn skip(&mut self, failed: &Self, now: Instant, patience: Duration) -> bool {
        if self.after().all(|before| before.message != failed.message()) {
            return false;
        }
        let own = self.after().filter(|before| before.message != failed.message());
        let inherited = failed.after().filter(|before| before.at.plus(patience) > now);
        let mut all: Vec<Before> = own.chain(inherited).collect();
        // The last message of an origin stands for its earlier ones.
        all.sort_unstable_by_key(|before| core::cmp::Reverse(before.message));
        all.dedup_by_key(|before| before.message.origin);
        self.after = None;
        self.more.iter_mut().for_each(|more| more.after.clear());
        all.into_iter().for_each(|before| self.add_after(before));
        true
    }

    /// When the next message of another node expires that this one waits for.
    pub(super) fn next_expiry(&self, now: Instant, config: &DeliveryConfig) -> Option<Instant> {
        let of_others = self.after().filter(|before| before.message.origin != self.from);
        of_others.map(|before| before.expires(config)).filter(|at| *at > now).min()
    }

    /// The stamp as it is transmitted. Expired messages stand in `elsewhere`: the receiver does not
    /// wait for them, but delivers them first if it has them.
    #[inline]
    pub(super) fn header(&self, now: Instant, config: &DeliveryConfig) -> CausalHeader {
        let label = self.label;
        let number = self.number;
        let can_arrive = |before: &Before| before.expires(config) > now;
        if self.more.is_none() && self.after.as_ref().is_none_or(can_arrive) {
            let after = self.after.map_or_else(Bounded::new, |it| Bounded::of_one(it.message));
            return CausalHeader { label, number, after, elsewhere: Bounded::new() };
        }
        let after = Bounded::from_first(self.after().filter(can_arrive).map(|it| it.message));
        let expired = self.after().filter(|before| !can_arrive(before)).map(|it| (self.to, it));
        let others = self.more.iter().flat_map(|more| &more.elsewhere).copied();
        let elsewhere = others.chain(expired).take(MAX_DEPENDENCIES - after.len());
        let elsewhere = elsewhere.map(|(to, Before { message, at })| Elsewhere {
            to,
            message,
            age: at.age(now),
        });
        CausalHeader { label, number, after, elsewhere: Bounded::from_first(elsewhere) }
    }
}

/// An earlier message, and the latest time at which it may have been sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Before {
    pub(super) message: Dependency,
    pub(super) at: Date,
}

impl Before {
    /// When the senders of this message and of all that it stands for have given up.
    fn expires(&self, config: &DeliveryConfig) -> Instant {
        self.at.plus(lifetime(config))
    }
}

/// How long a message can arrive after it was sent. A sixteenth is added for the last transmission,
/// and for clocks that run at different rates.
pub(super) fn lifetime(config: &DeliveryConfig) -> Duration {
    config.expire_after + config.expire_after / 16
}

/// Earlier messages to the same receiver, and to others.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Dependencies {
    after: Vec<Before>,
    elsewhere: Vec<(Instance, Before)>,
}

/// When a message was sent, in nanoseconds. Unlike an [`Instant`], it can lie before the start of
/// this node's clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct Date(i64);

impl Date {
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
