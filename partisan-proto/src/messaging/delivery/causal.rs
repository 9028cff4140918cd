//! The causal order of one label: which messages precede others, and which wait for others.

use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::vec::Vec;

use super::incoming::Arrival;
use super::reused_numbers::MAX_NUMBER;
use crate::interface::Context;
use crate::types::ordered::OrderedMap;
use crate::types::planted::Bug;
use crate::types::{Bounded, CommandError, Duration, Instance, Instant, LabelId};
use crate::wire::{CausalHeader, Dependency, Elsewhere, MAX_DEPENDENCIES};

/// A message that may have to wait for others.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Waiting {
    pub(super) from: Instance,
    pub(super) sequence: u64,
    pub(super) header: CausalHeader,
    pub(super) arrival: Arrival,
    pub(super) since: Instant,
}

/// The place of a sent message in its order. The sender keeps it until the acknowledgement.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Stamp {
    /// The incarnations of this node and of the receiver.
    pub(super) from: Instance,
    pub(super) to: Instance,
    pub(super) label: LabelId,
    pub(super) number: u64,
    /// A message that the receiver must deliver first. In a stream to one node there is no other,
    /// so this one needs no allocation.
    after: Option<Dependency>,
    more: Option<Box<Dependencies>>,
}

/// Earlier messages to the same receiver, and to others.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Dependencies {
    after: Vec<Dependency>,
    elsewhere: Vec<Elsewhere>,
}

impl Stamp {
    /// The message, as later ones name it.
    pub(super) const fn message(&self) -> Dependency {
        Dependency { origin: self.from, number: self.number }
    }

    /// The messages that the receiver must deliver first.
    pub(super) fn after_mut(&mut self) -> impl Iterator<Item = &mut Dependency> {
        self.after.iter_mut().chain(self.more.iter_mut().flat_map(|more| &mut more.after))
    }

    /// The stamp as it is transmitted.
    #[inline]
    pub(super) fn header(&self) -> CausalHeader {
        let (after, elsewhere) = match self.more.as_deref() {
            None => (self.after.map_or_else(Bounded::new, Bounded::of_one), Bounded::new()),
            Some(more) => (
                Bounded::from_first(self.after.iter().chain(&more.after).copied()),
                Bounded::from_first(more.elsewhere.iter().copied()),
            ),
        };
        CausalHeader { label: self.label, number: self.number, after, elsewhere }
    }
}

/// The number of a message and when it was sent or delivered.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Dated {
    number: u64,
    at: Instant,
}

/// The state of one label.
#[derive(Debug, Default, Hash)]
pub(super) struct Causal {
    /// The number of the last message that this node has sent.
    sent: u64,
    /// The last message of each origin that was delivered here.
    delivered: OrderedMap<Instance, Dated>,
    /// The causal barrier: for each receiver and origin, the last message that precedes the next
    /// message of this node and is not known to be delivered.
    barrier: OrderedMap<(Instance, Instance), Dated>,
    /// Messages that wait for others, in the order of arrival.
    waiting: VecDeque<Waiting>,
    /// When old entries were last removed.
    tidied: Instant,
    /// When waiting messages were last examined.
    looked: Instant,
}

impl Causal {
    /// Whether the next message has at most `most` dependencies, if necessary without the old ones.
    /// The settings keep `most` within what a header holds.
    pub(super) fn fits(&mut self, now: Instant, patience: Duration, most: usize) -> bool {
        if self.barrier.len() >= most {
            self.forget_old(now, patience);
        }
        self.barrier.len() <= most
    }

    /// Stamps the next message to `to`. It replaces all earlier messages to `to` in the barrier,
    /// because it names them itself.
    pub(super) fn stamp(
        &mut self,
        now: Instant,
        label: LabelId,
        from: Instance,
        to: Instance,
    ) -> Stamp {
        self.sent += 1;
        let mut stamp = Stamp { from, to, label, number: self.sent, after: None, more: None };
        for ((receiver, origin), dated) in &self.barrier {
            let message = Dependency { origin: *origin, number: dated.number };
            if *receiver != to {
                let elsewhere = Elsewhere { to: *receiver, message, age: age(now, dated.at) };
                stamp.more.get_or_insert_default().elsewhere.push(elsewhere);
            } else if stamp.after.is_some() {
                stamp.more.get_or_insert_default().after.push(message);
            } else {
                stamp.after = Some(message);
            }
        }
        if stamp.more.is_some() || stamp.after.is_some_and(|before| before.origin != from) {
            self.barrier.retain(|(receiver, origin), _| *receiver != to || *origin == from);
        }
        self.barrier.insert((to, from), Dated { number: self.sent, at: now });
        stamp
    }

    /// Skips this many numbers.
    pub(super) fn skip(&mut self, count: u64) {
        if self.sent < MAX_NUMBER {
            self.sent += count;
        }
    }

    /// Notes that a message of this node was delivered, so later messages need not wait for it.
    pub(super) fn delivered_to(&mut self, to: Instance, me: Instance, number: u64) {
        let known = self.barrier.get(&(to, me));
        if known.is_some_and(|dated| dated.number <= number) {
            self.barrier.remove(&(to, me));
        }
    }

    /// Notes that a message of an earlier incarnation of this node now counts as one of `me`.
    pub(super) fn rename(&mut self, to: Instance, message: Dependency, me: Instance) {
        let known = self.barrier.get(&(to, message.origin)).copied();
        if let Some(dated) = known.filter(|dated| dated.number == message.number) {
            self.barrier.remove(&(to, message.origin));
            self.learn(to, me, dated);
        }
    }

    /// Notes that a message of this node failed. The messages that it replaced return to the
    /// barrier.
    pub(super) fn failed(&mut self, now: Instant, to: Instance, me: Instance, of: &CausalHeader) {
        let known = self.barrier.get(&(to, me));
        if known.is_some_and(|dated| dated.number == of.number) {
            self.barrier.remove(&(to, me));
            for before in of.after.iter() {
                self.learn(to, before.origin, Dated { number: before.number, at: now });
            }
        }
    }

    /// All messages that precede the next messages of this node.
    pub(super) fn past(
        &mut self,
        now: Instant,
        patience: Duration,
    ) -> Result<Bounded<Elsewhere, MAX_DEPENDENCIES>, CommandError> {
        self.forget_old(now, patience);
        let mut past = Bounded::new();
        for ((to, origin), dated) in &self.barrier {
            let message = Dependency { origin: *origin, number: dated.number };
            let limit = MAX_DEPENDENCIES;
            let full = past.push(Elsewhere { to: *to, message, age: age(now, dated.at) }).is_err();
            if full {
                return Err(CommandError::TooManyDependencies { limit });
            }
        }
        Ok(past)
    }

    /// Adds the causal past of an earlier incarnation of this node to the barrier. Entries for this
    /// node itself are skipped: they concerned the earlier incarnation only.
    pub(super) fn recall(&mut self, now: Instant, me: Instance, past: &[Elsewhere]) {
        for Elsewhere { to, message, age } in past.iter().copied() {
            if to.node != me.node {
                let at = back(now, Duration::from_millis(age.into()));
                self.learn(to, message.origin, Dated { number: message.number, at });
            }
        }
    }

    /// Adds a message to the barrier: it precedes the next messages of this node.
    fn learn(&mut self, to: Instance, origin: Instance, dated: Dated) {
        let known = self.barrier.entry((to, origin)).or_insert(dated);
        if known.number < dated.number {
            *known = dated;
        }
    }

    /// Notes a message as delivered if neither it nor any other one has to wait. Returns whether it
    /// did.
    pub(super) fn pass(&mut self, cx: &Context<'_>, from: Instance, header: &CausalHeader) -> bool {
        let passes = self.waiting.is_empty() && self.is_ready(cx, header, cx.now);
        if passes {
            self.deliver(cx, from, header);
        }
        passes
    }

    /// Accepts a message that arrived, or returns `false` if too many messages wait. A message that
    /// need not wait is always accepted, because others may wait for it.
    pub(super) fn take(&mut self, cx: &Context<'_>, waiting: Waiting, most: usize) -> bool {
        let taken = self.waiting.len() < most || self.is_ready(cx, &waiting.header, waiting.since);
        if taken {
            self.waiting.push_back(waiting);
        }
        taken
    }

    /// The next message to deliver. The flag is `false` if the message has waited too long, so that
    /// it is delivered although another one is missing.
    pub(super) fn next(&mut self, cx: &Context<'_>, patience: Duration) -> Option<(Waiting, bool)> {
        self.looked = cx.now;
        let is_ready = |one: &Waiting| self.is_ready(cx, &one.header, one.since);
        let (place, patient) = match self.waiting.iter().position(is_ready) {
            Some(place) => (place, true),
            None => {
                let first = self.waiting.front()?;
                if first.since + patience > cx.now {
                    return None;
                }
                (0, false)
            }
        };
        let waiting = self.waiting.remove(place)?;
        self.deliver(cx, waiting.from, &waiting.header);
        Some((waiting, patient))
    }

    fn is_ready(&self, cx: &Context<'_>, header: &CausalHeader, since: Instant) -> bool {
        header.after.iter().all(|before| self.is_over(cx, *before, since))
    }

    /// Whether a message for this node was delivered, or neither it nor any message that it stands
    /// for can still arrive.
    fn is_over(&self, cx: &Context<'_>, before: Dependency, since: Instant) -> bool {
        let Dependency { origin, number } = before;
        let delivered = self.delivered.get(&origin).is_some_and(|last| last.number >= number);
        // A later incarnation of the sender has connected, so nothing more comes from this one. But
        // the lost message may stand for messages of other nodes, which they retransmit until
        // `expire_after`.
        let later = || {
            if since + cx.config.delivery.expire_after > cx.now {
                return false;
            }
            let peer = cx.routes.peer(origin.node);
            peer.is_some_and(|peer| peer.instance.incarnation > origin.incarnation)
        };
        delivered || origin == cx.me.instance || later()
    }

    /// Notes a delivered message. The messages that precede it also precede the next messages of
    /// this node.
    fn deliver(&mut self, cx: &Context<'_>, from: Instance, header: &CausalHeader) {
        let (now, me, number) = (cx.now, cx.me.instance, header.number);
        let last = self.delivered.entry(from).or_insert(Dated { number, at: now });
        (last.number, last.at) = (last.number.max(number), now);
        for Elsewhere { to, message, age } in header.elsewhere.iter().copied() {
            if to == me || Bug::ForgetsCausalPast.is_planted() {
                continue;
            }
            let at = back(now, Duration::from_millis(age.into()));
            self.learn(to, message.origin, Dated { number: message.number, at });
        }
    }

    /// Removes entries that are older than any message that can still arrive.
    pub(super) fn forget_old(&mut self, now: Instant, patience: Duration) {
        self.tidied = now;
        self.barrier.retain(|_, dated| dated.at + patience > now);
        // Waiting messages may need these entries for longer than the barrier does.
        self.delivered.retain(|_, dated| dated.at + 2 * patience > now);
    }

    /// When this label needs attention next: a message has waited long enough, or entries may be
    /// old.
    pub(super) fn due(&self, patience: Duration, expiry: Duration) -> Option<Instant> {
        let waits = self.waiting.front().map(|first| first.since + patience);
        let expired = self.waiting.iter().map(|one| one.since + expiry);
        let expires = expired.into_iter().find(|at| *at > self.looked);
        let tidy = (!self.is_empty()).then_some(self.tidied + patience);
        waits.into_iter().chain(expires).chain(tidy).min()
    }

    /// Whether there are no entries that could become old. The first one needs the timer.
    pub(super) const fn is_empty(&self) -> bool {
        self.barrier.is_empty() && self.delivered.is_empty()
    }

    pub(super) fn is_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    pub(super) fn waiting(&self) -> usize {
        self.waiting.len()
    }
}

/// The time since `at`, in milliseconds.
fn age(now: Instant, at: Instant) -> u32 {
    u32::try_from(now.since(at).as_millis()).unwrap_or(u32::MAX)
}

/// The time `span` ago.
fn back(now: Instant, span: Duration) -> Instant {
    let nanos = u64::try_from(span.as_nanos()).unwrap_or(u64::MAX);
    Instant::from_nanos(now.as_nanos().saturating_sub(nanos))
}
