//! Causal delivery for one label, with causal barriers (Prakash, Raynal and Singhal, 1997).
//!
//! - The sender keeps a *barrier*: the messages that causally precede its next one and may still be
//!   undelivered. It copies the barrier into each message's header.
//! - A message *subsumes* the earlier messages to the same receiver, because its header lists them
//!   as dependencies. It replaces them in the barrier, which keeps headers small.
//! - The receiver buffers a message until its dependencies are delivered, or until a timeout. It
//!   then merges the header's dependencies for other receivers into its own barrier.

use alloc::collections::VecDeque;
use alloc::vec::Vec;

use super::incoming::Arrival;
use super::reused_numbers::MAX_NUMBER;
use super::stamp::{Predecessor, Stamp, Timestamp, lifetime};
use crate::config::DeliveryConfig;
use crate::interface::Context;
use crate::types::ordered::OrderedMap;
use crate::types::planted::Bug;
use crate::types::{Bounded, CommandError, Duration, Instance, Instant, LabelId};
use crate::wire::{CausalHeader, Dependency, Elsewhere, MAX_DEPENDENCIES};

/// A received message that may have to wait for its causal dependencies.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Pending {
    pub(super) from: Instance,
    pub(super) sequence: u64,
    pub(super) header: CausalHeader,
    pub(super) arrival: Arrival,
    pub(super) since: Instant,
    /// When the latest header arrived. The ages in the header are relative to this time.
    pub(super) header_received_at: Instant,
}

impl Pending {
    /// Whether the headers show that `earlier` precedes this message, at the receiver `me`.
    fn follows(&self, earlier: &Self, me: Instance) -> bool {
        let number = earlier.header.number;
        let covers = |it: Dependency| it.origin == earlier.from && it.number >= number;
        (earlier.from == self.from && number < self.header.number)
            || predecessors(&self.header, me).any(covers)
    }
}

/// A message's sequence number, and when it was sent or delivered.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Timestamped {
    number: u64,
    at: Timestamp,
}

/// The state of one label.
#[derive(Debug, Default, Hash)]
pub(super) struct Causal {
    /// The sequence number of the last message that this node sent.
    sent: u64,
    /// The last message of each origin that was delivered here.
    delivered: OrderedMap<Instance, Timestamped>,
    /// For each origin, the last message that was still missing when a causal successor was
    /// delivered. That message and all earlier ones can no longer be delivered in causal order.
    skipped: OrderedMap<Instance, Timestamped>,
    /// The causal barrier: for each receiver and origin, the last message that precedes the next
    /// message of this node and is not known to be delivered.
    barrier: OrderedMap<(Instance, Instance), Timestamped>,
    /// Messages that wait for their dependencies, in order of arrival.
    waiting: VecDeque<Pending>,
    /// When old entries were last removed.
    last_cleanup: Instant,
    /// When waiting messages were last examined.
    last_poll: Instant,
}

impl Causal {
    /// Whether the next message would have at most `limit` dependencies, after removing expired
    /// ones if necessary. Config validation ensures that `limit` dependencies fit in a header.
    pub(super) fn fits(&mut self, now: Instant, timeout: Duration, limit: usize) -> bool {
        if self.barrier.len() >= limit {
            self.remove_expired(now, timeout);
        }
        self.barrier.len() <= limit
    }

    /// Creates the stamp of the next message to `to`. That message replaces all earlier messages to
    /// `to` in the barrier, because its header lists them as dependencies.
    pub(super) fn stamp(
        &mut self,
        now: Instant,
        label: LabelId,
        from: Instance,
        to: Instance,
    ) -> Stamp {
        self.sent += 1;
        let mut stamp = Stamp::new(from, to, label, self.sent);
        for ((receiver, origin), entry) in &self.barrier {
            let message = Dependency { origin: *origin, number: entry.number };
            let predecessor = Predecessor { message, at: entry.at };
            if *receiver != to {
                stamp.add_for_other_receiver(*receiver, predecessor);
            } else {
                stamp.add_dependency(predecessor);
            }
        }

        // The new message subsumes every barrier entry for `to`. The insert below overwrites this
        // node's entry, so the barrier needs a scan only if other origins have entries too.
        let has_other_origins = stamp.after().any(|dependency| dependency.message.origin != from);
        if has_other_origins {
            self.barrier.retain(|(receiver, origin), _| *receiver != to || *origin == from);
        }
        self.barrier.insert((to, from), Timestamped { number: self.sent, at: Timestamp::of(now) });
        stamp
    }

    /// Skips `count` sequence numbers.
    pub(super) fn skip(&mut self, count: u64) {
        if self.sent < MAX_NUMBER {
            self.sent += count;
        }
    }

    /// Removes an acknowledged message from the barrier, because later ones need not wait for it.
    pub(super) fn delivered_to(&mut self, to: Instance, me: Instance, number: u64) {
        let current = self.barrier.get(&(to, me));
        if current.is_some_and(|entry| entry.number <= number) {
            self.barrier.remove(&(to, me));
        }
    }

    /// Reassigns a barrier entry from an earlier incarnation of this node to the current one, `me`.
    pub(super) fn rename(&mut self, to: Instance, message: Dependency, me: Instance) {
        let current = self.barrier.get(&(to, message.origin)).copied();
        if let Some(entry) = current.filter(|entry| entry.number == message.number) {
            self.barrier.remove(&(to, message.origin));
            self.learn(to, me, entry);
        }
    }

    /// Updates the barrier after a message of this node has failed.
    ///
    /// The messages that it subsumed return to the barrier with their original timestamps, so they
    /// still expire. The failed message stays, marked as expired, because it may yet arrive and
    /// must not be delivered after its successors.
    pub(super) fn failed(&mut self, now: Instant, config: &DeliveryConfig, stamp: &Stamp) {
        let key = (stamp.to, stamp.from);
        let number = stamp.number;
        // Nothing to undo unless the failed message is still this node's latest entry for `to`.
        let Some(entry) = self.barrier.get(&key).copied().filter(|entry| entry.number == number)
        else {
            return;
        };

        self.barrier.remove(&key);
        for Predecessor { message, at } in stamp.after() {
            self.learn(stamp.to, message.origin, Timestamped { number: message.number, at });
        }

        // An expired entry subsumes this node's earlier messages, so add it only once they have
        // expired too.
        let has_expired = |earlier: &Timestamped| earlier.at.plus(config.expire_after) <= now;
        if self.barrier.get(&key).is_none_or(has_expired) {
            let at = entry.at.min(Timestamp::before(now, lifetime(config)));
            self.barrier.insert(key, Timestamped { number, at });
        }
    }

    /// All messages that precede the next messages of this node.
    pub(super) fn past(
        &mut self,
        now: Instant,
        timeout: Duration,
    ) -> Result<Bounded<Elsewhere, MAX_DEPENDENCIES>, CommandError> {
        self.remove_expired(now, timeout);
        let mut past = Bounded::new();
        for ((to, origin), entry) in &self.barrier {
            let message = Dependency { origin: *origin, number: entry.number };
            let limit = MAX_DEPENDENCIES;
            let is_full =
                past.push(Elsewhere { to: *to, message, age: entry.at.age(now) }).is_err();
            if is_full {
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
                let at = Timestamp::before(now, Duration::from_millis(age.into()));
                self.learn(to, message.origin, Timestamped { number: message.number, at });
            }
        }
    }

    /// Adds a message to the barrier: it precedes the next messages of this node.
    fn learn(&mut self, to: Instance, origin: Instance, entry: Timestamped) {
        let current = self.barrier.entry((to, origin)).or_insert(entry);
        if current.number < entry.number {
            *current = entry;
        }
    }

    /// Whether a message can bypass the buffer: its dependencies are met and the buffer is empty.
    pub(super) fn can_deliver_now(&self, cx: &Context<'_>, header: &CausalHeader) -> bool {
        self.waiting.is_empty() && self.is_ready(cx, header, cx.now)
    }

    /// Buffers a received message, or returns `false` if the buffer is full. A message whose
    /// dependencies are met is always accepted, because buffered messages may depend on it.
    pub(super) fn take(&mut self, cx: &Context<'_>, mut pending: Pending, limit: usize) -> bool {
        if !self.is_ready(cx, &pending.header, pending.since) {
            let bytes: usize =
                self.waiting.iter().map(|it| it.arrival.delivery.payload.len()).sum();
            if self.waiting.len() >= limit || bytes >= cx.config.delivery.max_outstanding_bytes {
                return false;
            }
            pending.arrival.unshare();
        }
        self.waiting.push_back(pending);
        true
    }

    /// Handles a retransmission of a buffered message. Returns whether its dependencies changed,
    /// which happens when some of them have failed or expired.
    pub(super) fn update(&mut self, now: Instant, from: Instance, header: CausalHeader) -> bool {
        let is_match =
            |pending: &&mut Pending| pending.header.number == header.number && pending.from == from;
        let found = self.waiting.iter_mut().find(is_match);
        let Some(waiting) = found.filter(|pending| pending.header.after != header.after) else {
            return false;
        };
        waiting.header = header;
        waiting.header_received_at = now;
        true
    }

    /// Removes the next message to deliver from the buffer. The flag is `false` if the wait timed
    /// out, so that the message is delivered with a dependency missing.
    pub(super) fn next(&mut self, cx: &Context<'_>, timeout: Duration) -> Option<(Pending, bool)> {
        self.last_poll = cx.now;
        let is_ready = |pending: &Pending| self.is_ready(cx, &pending.header, pending.since);
        let ready = self.waiting.iter().position(is_ready);
        // With no message ready, deliver only if the oldest one has timed out.
        if ready.is_none() && self.waiting.front()?.since + timeout > cx.now {
            return None;
        }

        let index = self.first_before(ready.unwrap_or(0), cx.me.instance);
        Some((self.waiting.remove(index)?, ready.is_some()))
    }

    /// The index of the earliest buffered causal predecessor of the message at `index`, or `index`
    /// if there is none. A message whose wait ends must not overtake a predecessor that has
    /// arrived.
    fn first_before(&self, mut index: usize, me: Instance) -> usize {
        // Visit each origin once. Only forged headers can form a cycle, which would loop forever.
        let mut origins = Vec::new();
        loop {
            let current = &self.waiting[index];
            let earlier = self.waiting.iter().enumerate();
            let earlier = earlier
                .filter(|(_, other)| current.follows(other, me) && !origins.contains(&other.from));
            let Some((first, other)) = earlier.min_by_key(|(_, other)| other.header.number) else {
                return index;
            };
            origins.push(other.from);
            index = first;
        }
    }

    fn is_ready(&self, cx: &Context<'_>, header: &CausalHeader, since: Instant) -> bool {
        header.after.iter().all(|before| self.is_resolved(cx, *before, since))
    }

    /// Whether a dependency no longer blocks delivery: it was delivered or skipped, or neither it
    /// nor any message that it subsumes can still arrive.
    fn is_resolved(&self, cx: &Context<'_>, before: Dependency, since: Instant) -> bool {
        let origin = before.origin;
        // Once a later incarnation of the origin has connected, the missing message cannot arrive.
        // But it may subsume messages of other nodes, which retransmit them until `expire_after`.
        let has_origin_restarted = || {
            if since + cx.config.delivery.expire_after > cx.now {
                return false;
            }
            let peer = cx.routes.session(origin.node);
            peer.is_some_and(|peer| peer.instance.incarnation > origin.incarnation)
        };
        !self.is_missing(before) || origin == cx.me.instance || has_origin_restarted()
    }

    /// Whether a message for this node was neither delivered nor skipped.
    fn is_missing(&self, message: Dependency) -> bool {
        !reaches(&self.delivered, message) && !self.is_skipped(message)
    }

    /// Whether a successor of this message was delivered without it.
    pub(super) fn is_skipped(&self, message: Dependency) -> bool {
        reaches(&self.skipped, message)
    }

    /// Removes the next buffered message that may precede `next` although no header shows it. This
    /// can happen because headers omit old messages, and those that a lost message subsumes.
    /// Dropping it is safe, because its sender retransmits it unless it has already failed.
    pub(super) fn next_overtaken(&mut self, cx: &Context<'_>, next: &Pending) -> Option<Pending> {
        self.waiting.front()?;
        let me = cx.me.instance;
        let follows_a_loss = expired(&next.header, me).any(|before| self.is_missing(before));
        // Only a message that arrived more than this long before `next` can be such a predecessor.
        let min_lead =
            if follows_a_loss { Duration::ZERO } else { cx.config.delivery.expire_after };

        let mut earlier =
            self.waiting.iter().take_while(|pending| pending.since + min_lead < next.since);
        let index = earlier.position(|pending| !pending.follows(next, me))?;
        self.waiting.remove(index)
    }

    /// Records the delivery of a message whose header arrived at `header_received_at`. Its
    /// dependencies join the barrier, because they also precede this node's next messages.
    pub(super) fn deliver(
        &mut self,
        cx: &Context<'_>,
        from: Instance,
        header: &CausalHeader,
        header_received_at: Instant,
    ) {
        let now = cx.now;
        let me = cx.me.instance;
        let number = header.number;
        raise(&mut self.delivered, Dependency { origin: from, number }, now);

        // The message is delivered without the predecessors that are still missing.
        for before in predecessors(header, me) {
            if self.is_missing(before) {
                raise(&mut self.skipped, before, now);
            }
        }

        for Elsewhere { to, message, age } in header.elsewhere.iter().copied() {
            // Skip this node's own messages, because its barrier is authoritative for them.
            if to == me || message.origin == me || Bug::ForgetsCausalPast.is_planted() {
                continue;
            }
            let at = Timestamp::before(header_received_at, Duration::from_millis(age.into()));
            self.learn(to, message.origin, Timestamped { number: message.number, at });
        }
    }

    /// Removes entries that are older than any message that can still arrive.
    pub(super) fn remove_expired(&mut self, now: Instant, timeout: Duration) {
        self.last_cleanup = now;
        self.barrier.retain(|_, entry| entry.at.plus(timeout) > now);
        // Keep these twice as long as barrier entries, because buffered messages may refer to them.
        self.delivered.retain(|_, entry| entry.at.plus(2 * timeout) > now);
        self.skipped.retain(|_, entry| entry.at.plus(2 * timeout) > now);
    }

    /// The next deadline of this label: a buffered message times out, or entries may have expired.
    pub(super) fn due(&self, timeout: Duration, expiry: Duration) -> Option<Instant> {
        let waits = self.waiting.front().map(|first| first.since + timeout);
        let expired = self.waiting.iter().map(|one| one.since + expiry);
        let expires = expired.into_iter().find(|at| *at > self.last_poll);
        let cleanup = (!self.is_empty()).then_some(self.last_cleanup + timeout);
        waits.into_iter().chain(expires).chain(cleanup).min()
    }

    /// Whether there are no entries that could expire. Adding the first one must set the timer.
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

/// A header's dependencies that are addressed to `me`, both pending and expired.
fn predecessors(header: &CausalHeader, me: Instance) -> impl Iterator<Item = Dependency> {
    header.after.iter().copied().chain(expired(header, me))
}

fn expired(header: &CausalHeader, me: Instance) -> impl Iterator<Item = Dependency> {
    header.elsewhere.iter().filter(move |one| one.to == me).map(|one| one.message)
}

/// Whether `last` has this message or a later one of its origin.
fn reaches(last: &OrderedMap<Instance, Timestamped>, message: Dependency) -> bool {
    last.get(&message.origin).is_some_and(|last| last.number >= message.number)
}

/// Advances the entry in `last` for the message's origin, and refreshes its timestamp.
fn raise(last: &mut OrderedMap<Instance, Timestamped>, message: Dependency, now: Instant) {
    let number = message.number;
    let at = Timestamp::of(now);
    let last = last.entry(message.origin).or_insert(Timestamped { number, at });
    *last = Timestamped { number: last.number.max(number), at };
}
