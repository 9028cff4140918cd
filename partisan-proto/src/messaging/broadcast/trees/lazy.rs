//! Lazy push: the IHAVE announcements that are pending for each neighbor.
//!
//! Each IHAVE is sent only once, because sessions are reliable. A new link instead gets the ranges
//! of all cached messages and the heartbeats of the live trees.
//!
//! A long run (consecutive messages of one origin) is sent as an IHAVE for its last message,
//! followed by a [`Holdings`] with the whole range, so its cost does not depend on its length.
//! The neighbor then requests what it is missing.

use alloc::vec::Vec;

use crate::interface::BroadcastTimer;
use crate::messaging::broadcast::env::Env;
use crate::messaging::broadcast::run::id_after;
use crate::types::ordered::OrderedMap;
use crate::types::{Bounded, MessageId, NodeId};
use crate::wire::{
    Announcement, BroadcastMessage, Holdings, MAX_ANNOUNCED, MAX_HOLDINGS, PlumtreeMessage, Range,
    Subject,
};

/// Shorter runs are announced message by message.
const MIN_RANGE: usize = 8;

/// Builds the IHAVE entry for a message, with the hop count that it would have at the next node.
pub(crate) fn announcement(message: &BroadcastMessage) -> Announcement {
    let BroadcastMessage { id, hops, own, stored, handler, ref key, .. } = *message;
    let subject = || Subject { handler, key: Bounded::from_first(key.iter().copied()) };
    Announcement {
        id,
        hops: hops.saturating_add(1),
        own,
        subject: stored.then(|| subject().into()),
    }
}

/// The paper's `lazyQueue`. The timer is set while it has an entry.
#[derive(Debug, Default)]
pub(crate) struct LazyQueue(OrderedMap<NodeId, Announcements>);

impl LazyQueue {
    /// Queues IHAVEs to a neighbor for a run of `count` messages.
    pub(crate) fn push(
        &mut self,
        cx: &mut Env<'_>,
        node: NodeId,
        first: Announcement,
        count: usize,
    ) {
        let config = &cx.config.broadcast;
        if self.0.is_empty() {
            cx.schedule(BroadcastTimer::Announce, config.announce_interval);
        }
        // A status offers the messages whose IHAVEs this bound drops.
        self.0.entry(node).or_default().add(first, count, config.cache.messages);
    }

    pub(crate) fn remove_link(&mut self, node: NodeId) {
        if let Some(queue) = self.0.get_mut(&node) {
            queue.runs.clear();
        }
    }

    /// Sends the queued IHAVEs.
    pub(crate) fn on_timer(&mut self, cx: &mut Env<'_>) {
        for (node, queue) in self.0.iter_mut() {
            let count = queue.take(|message| cx.send_plumtree(*node, message));
            cx.counters.announced += count;
        }
        self.0.clear();
    }
}

/// Runs of announcements for one neighbor, the oldest first.
#[derive(Debug, Default)]
struct Announcements {
    /// The first announcement of each run, and the length of the run.
    runs: Vec<(Announcement, usize)>,
}

impl Announcements {
    /// Queues a run of `count` messages. If `max` runs are queued, drops the older half first.
    fn add(&mut self, next: Announcement, count: usize, max: usize) {
        // Extend the last run if `next` continues it and neither of them has a subject.
        if let Some((first, run_len)) = self.runs.last_mut()
            && first.id.origin == next.id.origin
            && first.id.sequence.checked_add(*run_len as u64) == Some(next.id.sequence)
            && (first.hops, first.own) == (next.hops, next.own)
            && first.subject.is_none()
            && next.subject.is_none()
        {
            *run_len += count;
            return;
        }
        if self.runs.len() >= max {
            self.runs.drain(..self.runs.len().div_ceil(2));
        }
        self.runs.push((next, count));
    }

    /// Removes all announcements, and passes them to `send` in as few frames as possible. Returns how
    /// many messages they announce.
    fn take(&mut self, mut send: impl FnMut(PlumtreeMessage)) -> u64 {
        let mut list = Vec::new();
        let mut ranges = Vec::new();
        let mut messages = 0;
        for (first, count) in core::mem::take(&mut self.runs) {
            let MessageId { origin, sequence } = first.id;
            let last = id_after(first.id, count - 1);
            messages += count as u64;
            // A long run is sent as a range, a short one as single IHAVEs. In both cases the last
            // message gets an IHAVE, which the receiver applies to the whole range.
            if count >= MIN_RANGE {
                ranges.push(Range { origin, first: sequence, last: last.sequence });
            } else {
                let nth = |index| Announcement { id: id_after(first.id, index), ..first.clone() };
                list.extend((0..count - 1).map(nth));
            }
            list.push(Announcement { id: last, ..first });
        }
        let mut list = list.into_iter().peekable();
        while list.peek().is_some() {
            send(PlumtreeMessage::IHave(Bounded::from_first(list.by_ref().take(MAX_ANNOUNCED))));
        }
        for chunk in ranges.chunks(MAX_HOLDINGS) {
            let ranges = Bounded::from_first(chunk.iter().copied());
            send(PlumtreeMessage::Holdings(Holdings { answer: false, ranges }));
        }
        messages
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::messaging::broadcast::tests::net::message;
    use alloc::vec;

    fn of(sequence: u64) -> Announcement {
        Announcement { id: message(1, sequence).id, hops: 1, own: false, subject: None }
    }

    /// Flushes the queue. Returns the sequence numbers in the IHAVEs, and the ranges.
    fn take(all: &mut Announcements) -> (Vec<u64>, Vec<(u64, u64)>) {
        let mut numbers = Vec::new();
        let mut ranges = Vec::new();
        all.take(|message| match message {
            PlumtreeMessage::IHave(list) => numbers.extend(list.iter().map(|it| it.id.sequence)),
            PlumtreeMessage::Holdings(holdings) => {
                ranges.extend(holdings.ranges.iter().map(|range| (range.first, range.last)));
            }
            other => panic!("{other:?}"),
        });
        (numbers, ranges)
    }

    #[test]
    fn a_long_run_is_sent_as_its_last_message_and_its_range() {
        let mut all = Announcements::default();
        [(1, 2), (3, 1), (10, 1), (11, 99)]
            .into_iter()
            .for_each(|(n, count)| all.add(of(n), count, 9));
        all.add(Announcement { hops: 2, ..of(110) }, 1, 9);
        assert_eq!(take(&mut all), (vec![1, 2, 3, 109, 110], vec![(10, 109)]));
        assert!(all.runs.is_empty());
    }

    #[test]
    fn at_the_limit_the_older_half_is_dropped() {
        let mut all = Announcements::default();
        (1..=5).for_each(|number| all.add(of(2 * number), 1, 4));
        assert_eq!(take(&mut all).0, [6, 8, 10]);
    }
}
