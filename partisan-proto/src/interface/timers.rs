//! The timers of a node, in one queue that is ordered by deadline.

use alloc::boxed::Box;
use alloc::collections::VecDeque;
use core::mem;

use foldhash::fast::FixedState;
use hashbrown::HashMap;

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
            Self::Broadcast(timer) => 1 << (10 + timer as u32),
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

/// Up to this many timers, the queue is searched linearly. That is as fast as an index, which would
/// double the timer memory of an idle node.
const MAX_UNINDEXED: usize = 32;

/// How many entries a small queue grows by. Doubling its capacity would waste up to half of the
/// timer memory of an idle node.
const GROWTH: usize = 2;

/// The active timers, ordered by deadline and then by the order in which they were set.
#[derive(Clone, Debug, Default)]
pub struct Timers {
    /// In ascending order. The next timer is at the front.
    queue: VecDeque<(Instant, Timer)>,
    /// The deadlines of all timers in the queue, or `None` if there are few timers. Used for
    /// look-up only, because the iteration order of a hash table is not deterministic.
    index: Option<Box<HashMap<Timer, Instant, FixedState>>>,
    /// The timer that fired last, if it has not been set again. Setting it needs no search.
    fired: Option<Timer>,
    /// A mask of the active timers' [bits](Timer::bit). On every event, components query timers
    /// that are rarely active, and the mask answers that without a search.
    bits: u32,
}

impl Timers {
    /// Sets `timer` to `at`. If the timer is already active, it moves. A timer at
    /// [`Instant::FAR_FUTURE`] never fires.
    pub fn set(&mut self, timer: Timer, at: Instant) {
        // A timer that has just fired is not in the queue, so it needs no search.
        if self.fired == Some(timer) {
            self.fired = None;
        } else if let Some(position) = self.position(timer) {
            // Fast path: some timers are reset for every message, almost always to the same
            // deadline.
            let is_last_at_deadline =
                self.queue.get(position + 1).is_none_or(|(next, _)| *next > at);
            if self.queue[position].0 == at && is_last_at_deadline {
                return;
            }
            self.queue.remove(position);
        }
        // Insert the timer after those with the same deadline. Most timers go to the end.
        let goes_last = self.queue.back().is_none_or(|(due, _)| *due <= at);
        let position = match goes_last {
            true => self.queue.len(),
            false => self.queue.partition_point(|(due, _)| *due <= at),
        };
        if self.queue.len() == self.queue.capacity() && self.index.is_none() {
            self.queue.reserve_exact(GROWTH);
        }
        self.queue.insert(position, (at, timer));
        self.bits |= timer.bit().unwrap_or(0);
        if let Some(index) = &mut self.index {
            index.insert(timer, at);
        } else if self.queue.len() > MAX_UNINDEXED {
            let all = self.queue.iter().map(|(at, timer)| (*timer, *at));
            self.index = Some(Box::new(all.collect()));
        }
    }

    /// The index of a timer in the queue, if it is active.
    fn position(&self, timer: Timer) -> Option<usize> {
        if timer.bit().is_some_and(|bit| self.bits & bit == 0) {
            return None;
        }
        let Some(index) = &self.index else {
            // Compare the variants first. Most differ, and comparing the fields takes much longer.
            // Search the two slices of the ring, because its iterator is slower.
            let kind = mem::discriminant(&timer);
            let is_match = |(_, other): &_| mem::discriminant(other) == kind && *other == timer;
            let (front, back) = self.queue.as_slices();
            let search_back =
                || back.iter().position(is_match).map(|position| front.len() + position);
            return front.iter().position(is_match).or_else(search_back);
        };
        let at = *index.get(&timer)?;
        let first = self.queue.partition_point(|(due, _)| *due < at);
        let offset = self.queue.range(first..).position(|(_, other)| *other == timer);
        offset.map(|position| first + position)
    }

    /// Updates the index after a timer has left the queue, and returns unused memory.
    fn unset(&mut self, timer: Timer) {
        self.bits &= !timer.bit().unwrap_or(0);
        if let Some(index) = &mut self.index {
            index.remove(&timer);
            if self.queue.len() <= MAX_UNINDEXED / 2 {
                self.index = None;
            }
        }
        let is_small = self.index.is_none();
        let spare_capacity = self.queue.capacity() - self.queue.len();
        if is_small && spare_capacity > 2 * GROWTH {
            self.queue.shrink_to(self.queue.len() + GROWTH);
        }
    }

    /// Stops `timer`. Returns whether it was active.
    pub fn cancel(&mut self, timer: Timer) -> bool {
        let Some(position) = self.position(timer) else {
            return false;
        };
        self.queue.remove(position);
        self.unset(timer);
        true
    }

    /// The deadline of `timer`, if it is active.
    #[must_use]
    pub fn due(&self, timer: Timer) -> Option<Instant> {
        self.position(timer).map(|position| self.queue[position].0)
    }

    /// The next timer and its deadline.
    #[must_use]
    pub fn next(&self) -> Option<(Instant, Timer)> {
        self.queue.front().copied()
    }

    /// Removes and returns the next timer whose deadline is not after `now`.
    pub fn pop_due(&mut self, now: Instant) -> Option<Timer> {
        let (at, timer) = *self.queue.front()?;
        // Time saturates at `FAR_FUTURE`, so a timer that fired there would be rescheduled to the
        // same instant and loop forever.
        if at > now || at == Instant::FAR_FUTURE {
            return None;
        }
        self.queue.pop_front();
        self.unset(timer);
        self.fired = Some(timer);
        Some(timer)
    }

    /// The number of active timers.
    #[must_use]
    pub fn len(&self) -> usize {
        self.queue.len()
    }

    /// Whether no timer is active.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.queue.is_empty()
    }

    /// All active timers, ordered by deadline.
    pub fn iter(&self) -> impl Iterator<Item = (Instant, Timer)> {
        self.queue.iter().copied()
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

    /// Enough timers for the index.
    const KEYS: u64 = 2 * MAX_UNINDEXED as u64;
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
            // Rarely pop many timers at once, so that the index is created and removed.
            1 => Just(Step::PopAll),
        ]
    }

    proptest! {
        /// Compares the queue with a list that is searched each time.
        #[test]
        fn behaves_like_a_naive_list(steps in proptest::collection::vec(step(), 0..400)) {
            let mut timers = Timers::default();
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
                let indexed = timers.index.as_ref().map(|index| index.len());
                prop_assert!(indexed.is_none_or(|indexed| indexed == timers.len()));
                prop_assert!(timers.len() <= MAX_UNINDEXED || indexed.is_some());
            }
        }
    }
}
