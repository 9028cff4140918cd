//! The process that passes the publications of one topic on to its subscribers on one node.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use bytes::Bytes;

use super::news::{CourierNews, Run, ServerNews, Stamp, Way};
use super::{TopicEvent, TopicName, TopicServer, WhenFull};
use crate::interface::Signal;
use crate::processes::retry::Retry;
use crate::processes::{Actor, ActorContext, Input, Offer};
use crate::types::{ChannelId, NodeId, Serial, read_flat};

/// The most feeds that a courier counts. Beyond that it forgets them, and tells of a gap.
const MAX_FEEDS: usize = 1 << 16;

/// The courier of one topic.
#[derive(Debug)]
pub(super) struct Courier {
    topic: TopicName,
    subscribers: BTreeMap<Serial, Subscriber>,
    /// For each way of each publishing node: its feed, and the number that comes next.
    feeds: BTreeMap<(Run, Way), (u64, u64)>,
    /// The copies of the last publication that wait for room.
    blocked: Vec<Offer>,
    retry: Retry,
}

/// A subscriber, and what it must be told before its next publication.
#[derive(Debug, Default)]
struct Subscriber {
    when_full: WhenFull,
    missed: u64,
    has_gap: bool,
}

impl Courier {
    pub(super) fn new(topic: TopicName) -> Self {
        let (subscribers, feeds) = (BTreeMap::new(), BTreeMap::new());
        Self { topic, subscribers, feeds, blocked: Vec::new(), retry: Retry::default() }
    }

    fn on_message(
        &mut self,
        cx: &mut ActorContext<'_>,
        from: (NodeId, ChannelId),
        payload: &Bytes,
    ) {
        let Ok(news) = read_flat(payload) else { return };
        match news {
            CourierNews::Publication(stamp, event) => {
                if self.count(cx, stamp, 1) {
                    self.deliver(cx, from, &payload.slice_ref(event));
                }
            }
            CourierNews::Tally(stamp) => {
                self.count(cx, stamp, 0);
                let confirmed = ServerNews::Confirmed(self.topic.clone(), stamp);
                cx.relay(TopicServer::on(from.0).target(), confirmed.write());
            }
            _ if from.0 != cx.me().node => {}
            CourierNews::Add(process, when_full) => {
                self.subscribers.entry(process).or_default().when_full = when_full;
                let added = ServerNews::Added(self.topic.clone(), cx.me().serial);
                cx.send(TopicServer::on(from.0).target(), added.write());
            }
            CourierNews::Remove(process) => _ = self.subscribers.remove(&process),
            CourierNews::Gap => self.on_loss(cx, None),
            CourierNews::Forget(run) => self.feeds.retain(|(other, _), _| *other != run),
        }
    }

    /// Notes that a feed has reached a stamp, and `step` publications beyond it. Returns `false` for
    /// a stamp that comes late: the subscribers were told that they missed its publication.
    fn count(&mut self, cx: &mut ActorContext<'_>, stamp: Stamp, step: u64) -> bool {
        let Stamp { run, way, feed, number } = stamp;
        let next = (feed, number.saturating_add(step));
        let missed = match self.feeds.get_mut(&(run, way)) {
            Some(known) if (feed, number) < *known => return false,
            Some(known) => {
                let (old_feed, expected) = core::mem::replace(known, next);
                Some(if old_feed == feed { number - expected } else { number })
            }
            // The courier may have forgotten this feed, so the number says nothing.
            None => {
                if self.feeds.len() >= MAX_FEEDS {
                    self.feeds.clear();
                }
                self.feeds.insert((run, way), next);
                (number == 0).then_some(0)
            }
        };
        if missed != Some(0) {
            self.on_loss(cx, missed);
        }
        true
    }

    /// All subscribers have missed this many publications, or an unknown number.
    fn on_loss(&mut self, cx: &mut ActorContext<'_>, missed: Option<u64>) {
        for subscriber in self.subscribers.values_mut() {
            subscriber.missed = subscriber.missed.saturating_add(missed.unwrap_or(0));
            subscriber.has_gap |= missed.is_none();
        }
        self.catch_up(cx);
    }

    fn deliver(&mut self, cx: &mut ActorContext<'_>, from: (NodeId, ChannelId), event: &Bytes) {
        for (to, subscriber) in &mut self.subscribers {
            let copy = || Offer::new(*to, from.0, from.1, event.clone());
            if subscriber.tell(cx, &self.topic, *to) && cx.offer(copy()) {
                continue;
            }
            match subscriber.when_full {
                WhenFull::Miss => subscriber.missed = subscriber.missed.saturating_add(1),
                WhenFull::Wait => {
                    self.blocked.push(copy());
                    self.retry.on_progress();
                }
            }
            self.retry.set(cx);
        }
    }

    /// Tells the subscribers what they have missed, and gives them the copies that wait.
    fn catch_up(&mut self, cx: &mut ActorContext<'_>) {
        let mut is_done = true;
        for (to, subscriber) in &mut self.subscribers {
            is_done &= subscriber.tell(cx, &self.topic, *to);
        }
        let is_told = |to| self.subscribers.get(&to).is_none_or(Subscriber::is_told);
        self.blocked.retain(|copy| !(is_told(copy.to) && cx.offer(copy.clone())));
        match is_done && self.blocked.is_empty() {
            true => self.retry.on_progress(),
            false => self.retry.set(cx),
        }
    }
}

impl Actor for Courier {
    fn handle(&mut self, cx: &mut ActorContext<'_>, input: Input) {
        match input {
            Input::Message { from, channel, payload } => {
                self.on_message(cx, (from, channel), &payload);
            }
            Input::Signal(Signal::Timer { number, .. }) if self.retry.on_timer(number) => {
                self.catch_up(cx);
            }
            Input::Signal(_) | Input::Request { .. } => {}
        }
    }

    fn is_full(&self) -> bool {
        !self.blocked.is_empty()
    }
}

impl Subscriber {
    const fn is_told(&self) -> bool {
        self.missed == 0 && !self.has_gap
    }

    /// Tells the subscriber what it has missed. Returns `false` if its mailbox is full.
    #[inline]
    fn tell(&mut self, cx: &mut ActorContext<'_>, topic: &TopicName, to: Serial) -> bool {
        let mut offer = |event: TopicEvent<()>| {
            cx.offer(Offer::new(to, cx.me().node, ChannelId::DEFAULT, topic.notice(&event)))
        };
        if self.missed > 0 && offer(TopicEvent::Missed(self.missed)) {
            self.missed = 0;
        }
        if self.has_gap && offer(TopicEvent::Gap) {
            self.has_gap = false;
        }
        self.is_told()
    }
}
