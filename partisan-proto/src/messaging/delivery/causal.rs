//! The causal order of one label: which messages precede others, and which wait for others.

use alloc::collections::VecDeque;
use alloc::vec::Vec;

use super::incoming::Arrival;
use super::reused_numbers::MAX_NUMBER;
use super::stamp::{Before, Date, Stamp, lifetime};
use crate::config::DeliveryConfig;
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
    /// When its header arrived. The ages in the header count from then.
    pub(super) dated: Instant,
}

impl Waiting {
    /// Whether the headers show that `earlier` precedes this message, at the receiver `me`.
    fn follows(&self, earlier: &Self, me: Instance) -> bool {
        let number = earlier.header.number;
        let covers = |it: Dependency| it.origin == earlier.from && it.number >= number;
        (earlier.from == self.from && number < self.header.number)
            || predecessors(&self.header, me).any(covers)
    }
}

/// The number of a message and when it was sent or delivered.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Dated {
    number: u64,
    at: Date,
}

/// The state of one label.
#[derive(Debug, Default, Hash)]
pub(super) struct Causal {
    /// The number of the last message that this node has sent.
    sent: u64,
    /// The last message of each origin that was delivered here.
    delivered: OrderedMap<Instance, Dated>,
    /// The last message of each origin that was missing when a later one was delivered. It and the
    /// earlier ones of its origin have lost their place in the order.
    passed: OrderedMap<Instance, Dated>,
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
        let mut stamp = Stamp::new(from, to, label, self.sent);
        for ((receiver, origin), dated) in &self.barrier {
            let message = Dependency { origin: *origin, number: dated.number };
            if *receiver != to {
                stamp.add_elsewhere(*receiver, Before { message, at: dated.at });
            } else {
                stamp.add_after(Before { message, at: dated.at });
            }
        }
        if stamp.after().any(|before| before.message.origin != from) {
            self.barrier.retain(|(receiver, origin), _| *receiver != to || *origin == from);
        }
        self.barrier.insert((to, from), Dated { number: self.sent, at: Date::of(now) });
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
    /// barrier, with their own dates, so that they become old. It stays there itself as an expired
    /// one, because its receiver may still get it and must not deliver it after its successors.
    pub(super) fn failed(&mut self, now: Instant, config: &DeliveryConfig, stamp: &Stamp) {
        let key = (stamp.to, stamp.from);
        let number = stamp.number;
        let Some(own) = self.barrier.get(&key).copied().filter(|own| own.number == number) else {
            return;
        };
        self.barrier.remove(&key);
        for Before { message, at } in stamp.after() {
            self.learn(stamp.to, message.origin, Dated { number: message.number, at });
        }
        // An expired message stands for the earlier ones of this node, so they must be over, too.
        let is_over = |earlier: &Dated| earlier.at.plus(config.expire_after) <= now;
        if self.barrier.get(&key).is_none_or(is_over) {
            let at = own.at.min(Date::before(now, lifetime(config)));
            self.barrier.insert(key, Dated { number, at });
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
            let full = past.push(Elsewhere { to: *to, message, age: dated.at.age(now) }).is_err();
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
                let at = Date::before(now, Duration::from_millis(age.into()));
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

    /// Whether neither a message nor any other one has to wait.
    pub(super) fn can_pass(&self, cx: &Context<'_>, header: &CausalHeader) -> bool {
        self.waiting.is_empty() && self.is_ready(cx, header, cx.now)
    }

    /// Accepts a message that arrived, or returns `false` if too many messages wait. A message that
    /// need not wait is always accepted, because others may wait for it.
    pub(super) fn take(&mut self, cx: &Context<'_>, mut waiting: Waiting, most: usize) -> bool {
        if !self.is_ready(cx, &waiting.header, waiting.since) {
            let bytes: usize =
                self.waiting.iter().map(|it| it.arrival.delivery.payload.len()).sum();
            if self.waiting.len() >= most || bytes >= cx.config.delivery.max_outstanding_bytes {
                return false;
            }
            waiting.arrival.unshare();
        }
        self.waiting.push_back(waiting);
        true
    }

    /// Handles a waiting message that arrived again. Returns whether it names other messages now,
    /// because some have failed or expired.
    pub(super) fn update(&mut self, now: Instant, from: Instance, header: CausalHeader) -> bool {
        let is_it = |one: &&mut Waiting| one.header.number == header.number && one.from == from;
        let found = self.waiting.iter_mut().find(is_it);
        let Some(waiting) = found.filter(|one| one.header.after != header.after) else {
            return false;
        };
        (waiting.header, waiting.dated) = (header, now);
        true
    }

    /// Takes out the next message to deliver. The flag is `false` if a message has waited too long,
    /// so that this one is delivered although another one is missing.
    pub(super) fn next(&mut self, cx: &Context<'_>, patience: Duration) -> Option<(Waiting, bool)> {
        self.looked = cx.now;
        let is_ready = |one: &Waiting| self.is_ready(cx, &one.header, one.since);
        let ready = self.waiting.iter().position(is_ready);
        if ready.is_none() && self.waiting.front()?.since + patience > cx.now {
            return None;
        }
        let place = self.first_before(ready.unwrap_or(0), cx.me.instance);
        Some((self.waiting.remove(place)?, ready.is_some()))
    }

    /// The place of the first waiting message that precedes the one at `place`, or else `place`. A
    /// message that stops waiting for an earlier one must not overtake it if that is here.
    fn first_before(&self, mut place: usize, me: Instance) -> usize {
        // Each step ends at the first message of an origin. Only forged headers lead back to one.
        let mut origins = Vec::new();
        loop {
            let one = &self.waiting[place];
            let earlier = self.waiting.iter().enumerate();
            let earlier = earlier
                .filter(|(_, other)| one.follows(other, me) && !origins.contains(&other.from));
            let Some((first, other)) = earlier.min_by_key(|(_, other)| other.header.number) else {
                return place;
            };
            origins.push(other.from);
            place = first;
        }
    }

    fn is_ready(&self, cx: &Context<'_>, header: &CausalHeader, since: Instant) -> bool {
        header.after.iter().all(|before| self.is_over(cx, *before, since))
    }

    /// Whether a message for this node was delivered, or neither it nor any message that it stands
    /// for can still arrive.
    fn is_over(&self, cx: &Context<'_>, before: Dependency, since: Instant) -> bool {
        let origin = before.origin;
        // A later incarnation of the sender has connected, so nothing more comes from this one. But
        // the lost message may stand for messages of other nodes, which they retransmit until
        // `expire_after`.
        let later = || {
            if since + cx.config.delivery.expire_after > cx.now {
                return false;
            }
            let peer = cx.routes.session(origin.node);
            peer.is_some_and(|peer| peer.instance.incarnation > origin.incarnation)
        };
        !self.is_missing(before) || origin == cx.me.instance || later()
    }

    /// Whether a message for this node was neither delivered nor passed.
    fn is_missing(&self, message: Dependency) -> bool {
        !reaches(&self.delivered, message) && !self.has_passed(message)
    }

    /// Whether a successor of this message was delivered without it.
    pub(super) fn has_passed(&self, message: Dependency) -> bool {
        reaches(&self.passed, message)
    }

    /// Takes out the next waiting message that may precede `next` although no header says so.
    /// Headers leave out old messages, and those that a lost one stands for. A sender that has not
    /// given such a message up retransmits it.
    pub(super) fn next_overtaken(&mut self, cx: &Context<'_>, next: &Waiting) -> Option<Waiting> {
        self.waiting.front()?;
        let me = cx.me.instance;
        let follows_a_loss = expired(&next.header, me).any(|before| self.is_missing(before));
        let span = if follows_a_loss { Duration::ZERO } else { cx.config.delivery.expire_after };
        let mut earlier = self.waiting.iter().take_while(|one| one.since + span < next.since);
        let place = earlier.position(|one| !one.follows(next, me))?;
        self.waiting.remove(place)
    }

    /// Notes a delivered message whose header arrived at `dated`. The messages that precede it also
    /// precede the next messages of this node.
    pub(super) fn deliver(
        &mut self,
        cx: &Context<'_>,
        from: Instance,
        header: &CausalHeader,
        dated: Instant,
    ) {
        let now = cx.now;
        let me = cx.me.instance;
        let number = header.number;
        raise(&mut self.delivered, Dependency { origin: from, number }, now);
        for before in predecessors(header, me) {
            if self.is_missing(before) {
                raise(&mut self.passed, before, now);
            }
        }
        for Elsewhere { to, message, age } in header.elsewhere.iter().copied() {
            // This node knows best which of its own messages can still arrive.
            if to == me || message.origin == me || Bug::ForgetsCausalPast.is_planted() {
                continue;
            }
            let at = Date::before(dated, Duration::from_millis(age.into()));
            self.learn(to, message.origin, Dated { number: message.number, at });
        }
    }

    /// Removes entries that are older than any message that can still arrive.
    pub(super) fn forget_old(&mut self, now: Instant, patience: Duration) {
        self.tidied = now;
        self.barrier.retain(|_, dated| dated.at.plus(patience) > now);
        // Waiting messages may need these entries for longer than the barrier does.
        self.delivered.retain(|_, dated| dated.at.plus(2 * patience) > now);
        self.passed.retain(|_, dated| dated.at.plus(2 * patience) > now);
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

/// The messages for `me` that a header names: those to wait for, and the expired ones.
fn predecessors(header: &CausalHeader, me: Instance) -> impl Iterator<Item = Dependency> {
    header.after.iter().copied().chain(expired(header, me))
}

fn expired(header: &CausalHeader, me: Instance) -> impl Iterator<Item = Dependency> {
    header.elsewhere.iter().filter(move |one| one.to == me).map(|one| one.message)
}

/// Whether `last` has this message or a later one of its origin.
fn reaches(last: &OrderedMap<Instance, Dated>, message: Dependency) -> bool {
    last.get(&message.origin).is_some_and(|last| last.number >= message.number)
}

/// Makes a message the last one of its origin, unless `last` has a later one.
fn raise(last: &mut OrderedMap<Instance, Dated>, message: Dependency, now: Instant) {
    let number = message.number;
    let at = Date::of(now);
    let last = last.entry(message.origin).or_insert(Dated { number, at });
    *last = Dated { number: last.number.max(number), at };
}
