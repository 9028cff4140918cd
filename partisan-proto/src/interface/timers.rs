//! The timers of a node, in one queue that is ordered by deadline.

use alloc::boxed::Box;
use alloc::collections::VecDeque;
use core::mem;

use foldhash::fast::FixedState;
use hashbrown::HashMap;

use crate::types::ordered::OrderedMap;
use crate::types::{ChannelId, ConnectionId, Instant, NodeId, RequestId, Ticket, TimerId};

/// Identifies a timer by its task. Each timer has at most one deadline, so setting it reschedules
/// it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub enum Timer {
    /// Close a connection whose handshake takes too long.
    EndHandshake(ConnectionId),
    /// Ping a silent connection, or close it if it did not answer.
    KeepAlive(ConnectionId),
    /// Dial one lane of a peer.
    Dial(NodeId, ChannelId, u8),
    /// Dial a contact of which only the address is known.
    DialContact(u32),
    /// Close the connections to a peer that announced its shutdown, after its last messages could
    /// arrive.
    EndGoodbye(NodeId),
    /// Start a gossip round.
    Gossip,
    /// Send the batched membership updates.
    News,
    /// End a `sync_join` with an error.
    EndJoin(Ticket),
    /// A timer of an application's own membership manager.
    Custom(u64),
    /// A timer of the membership strategy.
    Strategy,
    /// A timer for broadcasts.
    Broadcast(BroadcastTimer),
    /// HyParView: exchange a sample of the views with another node.
    Shuffle,
    /// HyParView: look for more neighbors.
    Promote,
    /// HyParView: dial a node that was unreachable before. A partition may have healed.
    Reconcile,
    /// The manager may persist its state again.
    Store,
    /// HyParView: a peer did not answer in time, or the session with it is not needed any longer.
    Peer(NodeId),
    /// X-BOT: try to exchange a neighbor for a better one.
    Optimize,
    /// X-BOT: end the current exchange of neighbors, because it takes too long.
    EndRound,
    /// Send a message that a process scheduled.
    Process(TimerId),
    /// Time out a call.
    Request(RequestId),
    /// Retransmit unacknowledged messages to a node, or fail those that have expired.
    Retransmit(NodeId),
    /// Acknowledge the messages that a node sent.
    Acknowledge(NodeId),
    /// Deliver causal messages that have waited too long for earlier ones.
    Causal,
    /// Deliver ordered messages of a node that have waited too long for earlier ones.
    Ordered(NodeId),
    /// Kill the processes whose leases were not renewed in time.
    Lease,
    /// Check the progress of this node's handoff.
    HandOver,
    /// Resume sending the frames that were blocked by congestion on a connection.
    Flush(ConnectionId),
    /// Poll the open or pending session on demand with a node.
    OnDemand(NodeId),
    /// Query the cluster for addresses, or announce this node's address.
    Addresses,
    /// Open the sessions on demand that leases and acknowledged messages need, or warn if they are
    /// disabled.
    WantSessions,
    /// Stop waiting for the sessions and lanes that have not opened in time.
    EndWait,
    /// Prove new secrets on the open connections, or close those for which no secret vouches.
    Secrets,
    /// End the node's [first join](crate::Node::is_joining).
    EndFirstJoin,
}

/// The timers for broadcasts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub enum BroadcastTimer {
    /// Send the batched announcements (Plumtree's `IHAVE`).
    Announce,
    /// Request messages that were announced and did not arrive, end the wait for a better parent,
    /// and do the periodic work of flow control.
    Graft,
    /// Send a heartbeat of the shared broadcast tree, or become its root if the heartbeats stopped.
    Heartbeat,
    /// Renew the tree for this node's own broadcasts.
    OwnTree,
    /// Start exchanges, and end those that take too long.
    Exchange,
    /// Time out the queries to which a handler has not responded.
    Questions,
    /// Remove old messages and unused trees.
    Tidy,
}

impl Timer {
    /// A bit for each timer that exists once per node. `None` for timers that exist once per peer,
    /// connection or process.
    const fn bit(self) -> Option<u32> {
        Some(match self {
            Self::Gossip => 1,
            Self::News => 1 << 1,
            Self::Strategy => 1 << 2,
            Self::Shuffle => 1 << 3,
            Self::Promote => 1 << 4,
            Self::Reconcile => 1 << 5,
            Self::Store => 1 << 6,
            Self::Optimize => 1 << 7,
            Self::EndRound => 1 << 8,
            Self::Causal => 1 << 9,
            Self::EndWait => 1 << 10,
            Self::EndFirstJoin => 1 << 11,
            Self::Broadcast(timer) => 1 << (12 + timer as u32),
            _ => return None,
        })
    }
}

impl BroadcastTimer {
    /// All timers for broadcasts.
    pub const ALL: [Self; 7] = [
        Self::Announce,
        Self::Graft,
        Self::Heartbeat,
        Self::OwnTree,
        Self::Exchange,
        Self::Questions,
        Self::Tidy,
    ];
}

const _: () = assert!(size_of::<(Instant, Timer)>() <= 32);

/// Up to this many timers are kept in a short queue that is searched linearly. That is as fast as
/// [`Many`], which would double the timer memory of an idle node.
const MAX_FEW: usize = 32;

/// How many entries a small queue grows by. Doubling its capacity would waste up to half of the
/// timer memory of an idle node.
const GROWTH: usize = 2;

/// The active timers, ordered by deadline and then by the order in which they were set.
#[derive(Clone, Debug, Default)]
pub struct Timers {
    /// In ascending order. The next timer is at the front. Empty while `many` holds the timers.
    few: VecDeque<(Instant, Timer)>,
    many: Option<Box<Many>>,
    /// The timer that fired last, if it has not been set again. Setting it needs no search.
    fired: Option<Timer>,
    /// A mask of the active timers' [bits](Timer::bit). On every event, components query timers
    /// that are rarely active, and the mask answers that without a search.
    bits: u32,
}

/// The timers of a node that has many. Each operation takes logarithmic time.
#[derive(Clone, Debug, Default)]
struct Many {
    queue: OrderedMap<Rank, Timer>,
    /// Used for look-up only, because the iteration order of a hash table is not deterministic.
    ranks: HashMap<Timer, Rank, FixedState>,
    last_number: u64,
}

/// A deadline, and a number that grows each time a timer is set.
type Rank = (Instant, u64);

impl Timers {
    /// Sets `timer` to `at`. If the timer is already active, it moves. A timer at
    /// [`Instant::FAR_FUTURE`] never fires.
    pub fn set(&mut self, timer: Timer, at: Instant) {
        let has_just_fired = self.fired.take_if(|fired| *fired == timer).is_some();
        if let Some(many) = &mut self.many {
            self.bits |= timer.bit().unwrap_or(0);
            return many.set(timer, at);
        }

        // A timer that has just fired is not in the queue, so it needs no search.
        if !has_just_fired && let Some(position) = self.position(timer) {
            // Fast path: some timers are reset for every message, almost always to the same
            // deadline.
            let is_last_at_deadline = self.few.get(position + 1).is_none_or(|(next, _)| *next > at);
            let (due, _) = self.few[position];
            if due == at && is_last_at_deadline {
                return;
            }
            self.few.remove(position);
        }

        // Insert the timer after those with the same deadline. Most timers go to the end.
        let goes_last = self.few.back().is_none_or(|(due, _)| *due <= at);
        let position = match goes_last {
            true => self.few.len(),
            false => self.few.partition_point(|(due, _)| *due <= at),
        };
        if self.few.len() == self.few.capacity() {
            self.few.reserve_exact(GROWTH);
        }
        self.few.insert(position, (at, timer));
        self.bits |= timer.bit().unwrap_or(0);

        if self.few.len() > MAX_FEW {
            let many = self.many.insert(Box::default());
            mem::take(&mut self.few).into_iter().for_each(|(at, timer)| many.set(timer, at));
        }
    }

    fn may_be_active(&self, timer: Timer) -> bool {
        timer.bit().is_none_or(|bit| self.bits & bit != 0)
    }

    /// The index of a timer in the short queue, if it is there.
    fn position(&self, timer: Timer) -> Option<usize> {
        if !self.may_be_active(timer) {
            return None;
        }
        // Compare the variants first. Most differ, and comparing the fields takes much longer.
        // Search the two slices of the ring, because its iterator is slower.
        let kind = mem::discriminant(&timer);
        let is_match = |(_, other): &_| mem::discriminant(other) == kind && *other == timer;
        let (front, back) = self.few.as_slices();
        let search_back = || back.iter().position(is_match).map(|position| front.len() + position);
        front.iter().position(is_match).or_else(search_back)
    }

    /// Updates the mask after a timer has left its queue, and returns unused memory.
    fn unset(&mut self, timer: Timer) {
        self.bits &= !timer.bit().unwrap_or(0);
        if let Some(many) = self.many.take_if(|many| many.queue.len() <= MAX_FEW / 2) {
            self.few = many.iter().collect();
        }
        if self.few.capacity() - self.few.len() > 2 * GROWTH {
            self.few.shrink_to(self.few.len() + GROWTH);
        }
    }

    /// Stops `timer`. Returns whether it was active.
    pub fn cancel(&mut self, timer: Timer) -> bool {
        let was_active = self.may_be_active(timer)
            && match &mut self.many {
                Some(many) => many.cancel(timer),
                None => {
                    self.position(timer).and_then(|position| self.few.remove(position)).is_some()
                }
            };
        if was_active {
            self.unset(timer);
        }
        was_active
    }

    /// The deadline of `timer`, if it is active.
    #[must_use]
    pub fn due(&self, timer: Timer) -> Option<Instant> {
        match &self.many {
            Some(many) if self.may_be_active(timer) => many.ranks.get(&timer).map(|(at, _)| *at),
            _ => self.position(timer).map(|position| self.few[position].0),
        }
    }

    /// The next timer and its deadline.
    #[must_use]
    pub fn next(&self) -> Option<(Instant, Timer)> {
        let of_many =
            || self.many.as_ref()?.queue.first_key_value().map(|((at, _), timer)| (*at, *timer));
        self.few.front().copied().or_else(of_many)
    }

    /// Removes and returns the next timer whose deadline is not after `now`.
    pub fn pop_due(&mut self, now: Instant) -> Option<Timer> {
        let (at, timer) = self.next()?;
        // Time saturates at `FAR_FUTURE`, so a timer that fired there would be rescheduled to the
        // same instant and loop forever.
        if at > now || at == Instant::FAR_FUTURE {
            return None;
        }
        match &mut self.many {
            Some(many) => {
                many.queue.pop_first();
                many.ranks.remove(&timer);
            }
            None => _ = self.few.pop_front(),
        }
        self.unset(timer);
        self.fired = Some(timer);
        Some(timer)
    }

    /// The number of active timers.
    #[must_use]
    pub fn len(&self) -> usize {
        self.many.as_ref().map_or(self.few.len(), |many| many.queue.len())
    }

    /// Whether no timer is active.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// All active timers, ordered by deadline.
    pub fn iter(&self) -> impl Iterator<Item = (Instant, Timer)> {
        self.few.iter().copied().chain(self.many.iter().flat_map(|many| many.iter()))
    }
}

impl Many {
    fn set(&mut self, timer: Timer, at: Instant) {
        let next = (at, self.last_number + 1);
        let rank = self.ranks.entry(timer).or_insert(next);
        if *rank != next {
            // The same fast path as in the short queue.
            let (due, number) = *rank;
            if due == at && self.queue.range((at, number + 1)..next).next().is_none() {
                return;
            }
            self.queue.remove(&mem::replace(rank, next));
        }
        self.last_number += 1;
        self.queue.insert(next, timer);
    }

    fn cancel(&mut self, timer: Timer) -> bool {
        self.ranks.remove(&timer).and_then(|rank| self.queue.remove(&rank)).is_some()
    }

    fn iter(&self) -> impl Iterator<Item = (Instant, Timer)> {
        self.queue.iter().map(|((at, _), timer)| (*at, *timer))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::vec::Vec;
    use proptest::prelude::*;

    #[test]
    fn timers_with_one_deadline_fire_in_the_order_of_setting() {
        let mut timers = Timers::default();
        let at = Instant::from_secs(1);
        timers.set(Timer::News, at);
        timers.set(Timer::Gossip, at);
        timers.set(Timer::News, at);

        assert_eq!(timers.pop_due(Instant::ZERO), None);
        assert_eq!(timers.pop_due(at), Some(Timer::Gossip));
        assert_eq!(timers.pop_due(at), Some(Timer::News));
        assert_eq!(timers.pop_due(at), None);
    }

    #[test]
    fn a_timer_in_the_far_future_never_fires() {
        let mut timers = Timers::default();
        timers.set(Timer::Gossip, Instant::FAR_FUTURE);
        assert_eq!(timers.pop_due(Instant::FAR_FUTURE), None);
        assert_eq!(timers.due(Timer::Gossip), Some(Instant::FAR_FUTURE));
    }

    /// Enough timers to need [`Many`].
    const KEYS: u64 = 2 * MAX_FEW as u64;
    /// Some timers that exist once per node.
    const SINGLE: [Timer; 4] = [
        Timer::Promote,
        Timer::Gossip,
        Timer::Broadcast(BroadcastTimer::Announce),
        Timer::Broadcast(BroadcastTimer::Tidy),
    ];

    /// The timer with this number.
    fn key(number: u64) -> Timer {
        SINGLE.get(number as usize).copied().unwrap_or(Timer::Custom(number))
    }

    #[test]
    fn no_two_timers_share_a_bit() {
        let single = [
            Timer::Gossip,
            Timer::News,
            Timer::Strategy,
            Timer::Shuffle,
            Timer::Promote,
            Timer::Reconcile,
            Timer::Store,
            Timer::Optimize,
            Timer::EndRound,
            Timer::Causal,
        ];
        let all = single.into_iter().chain(BroadcastTimer::ALL.map(Timer::Broadcast));
        let bits: Vec<u32> = all.filter_map(Timer::bit).collect();

        assert_eq!(bits.len(), single.len() + BroadcastTimer::ALL.len());
        assert_eq!(bits.iter().fold(0, |all, bit| all | bit).count_ones() as usize, bits.len());
    }

    #[derive(Clone, Debug)]
    enum Step {
        Set(u64, u64),
        Cancel(u64),
        Pop(u64),
        PopAll,
    }

    fn step() -> impl Strategy<Value = Step> {
        prop_oneof![
            12 => (0..KEYS, 0..20u64).prop_map(|(timer, at)| Step::Set(timer, at)),
            2 => (0..KEYS).prop_map(Step::Cancel),
            1 => (0..20u64).prop_map(Step::Pop),
            // Rarely pop many timers at once, so that the timers change their queue.
            1 => Just(Step::PopAll),
        ]
    }

    proptest! {
        /// Compares the queue with a list that is searched each time.
        #[test]
        fn behaves_like_a_naive_list(steps in proptest::collection::vec(step(), 0..400)) {
            let mut timers = Timers::default();

            // The deadline, the order of setting, and the number of each timer.
            let mut naive: Vec<(u64, usize, u64)> = Vec::new();
            for (order, step) in steps.into_iter().enumerate() {
                match step {
                    Step::Set(timer, at) => {
                        timers.set(key(timer), Instant::from_nanos(at));
                        naive.retain(|(_, _, other)| *other != timer);
                        naive.push((at, order, timer));
                    }
                    Step::Cancel(timer) => {
                        let was = naive.iter().any(|(_, _, other)| *other == timer);
                        prop_assert_eq!(timers.cancel(key(timer)), was);
                        naive.retain(|(_, _, other)| *other != timer);
                    }
                    Step::Pop(now) => {
                        let first = naive.iter().min().copied().filter(|(at, _, _)| *at <= now);
                        let popped = timers.pop_due(Instant::from_nanos(now));
                        prop_assert_eq!(popped, first.map(|(_, _, timer)| key(timer)));
                        naive.retain(|entry| Some(*entry) != first);
                    }
                    Step::PopAll => {
                        naive.sort_unstable();
                        let keep = naive.len() / 4;
                        for (_, _, timer) in naive.drain(..naive.len() - keep) {
                            let popped = timers.pop_due(Instant::from_nanos(20));
                            prop_assert_eq!(popped, Some(key(timer)));
                        }
                    }
                }

                for timer in 0..KEYS {
                    let due = naive.iter().find(|(_, _, other)| *other == timer);
                    let due = due.map(|(at, _, _)| Instant::from_nanos(*at));
                    prop_assert_eq!(timers.due(key(timer)), due);
                }
                let next = naive.iter().min();
                let next = next.map(|(at, _, timer)| (Instant::from_nanos(*at), key(*timer)));
                prop_assert_eq!(timers.next(), next);
                prop_assert_eq!(timers.len(), naive.len());

                let indexed = timers.many.as_ref().map(|many| many.ranks.len());
                prop_assert!(indexed.is_none_or(|indexed| indexed == timers.len()));
                prop_assert!(timers.len() <= MAX_FEW || indexed.is_some());
            }
        }
    }
}
