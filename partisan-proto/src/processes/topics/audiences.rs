//! The couriers of each topic, and the numbers of what this node has sent to them.
//!
//! The publications for one courier that take one way are a *feed*. Each has the next number of its
//! feed, so the courier notices a loss when a later one arrives. For the last ones no later one
//! comes: a feed that has paused for a tick sends a *tally* behind them, until the courier confirms
//! it. The price is two short messages for each pause.
//!
//! Each tick begins a *sweep* over the active topics, which goes on in steps. So many topics that pause
//! together do not fill the queues with their tallies. The price: 100,000 topics take some seconds.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use core::hash::Hasher;

use bytes::Bytes;

use super::news::{CourierNews, Run, Stamp, Way};
use super::{MAX_TOPICS, Publication, TopicName, record};
use crate::interface::{Lane, Send};
use crate::processes::ActorContext;
use crate::types::{ChannelId, NodeId, ProcessId, Serial};
use crate::wire::{Destination, StableHasher};

/// The server asks for a confirmation after it has sent this many bytes on a feed, and sends as many
/// again while it waits. Its output never waits for a full mailbox, so this is its flow control.
const WINDOW: usize = 1 << 20;
/// What a publication counts in the window beside its bytes.
const OVERHEAD: usize = 256;
/// A step of a sweep ends with the topic that takes it beyond this many couriers.
pub(super) const SWEEP_STEP: usize = 1 << 10;

/// The couriers of all topics of the cluster.
#[derive(Debug, Default)]
pub(super) struct Audiences {
    pub(super) run: Run,
    by_topic: BTreeMap<TopicName, Audience>,
    by_server: BTreeMap<ProcessId, BTreeSet<TopicName>>,
    /// The topics that may have unconfirmed publications: those for the next sweep, and those that the
    /// present one has not reached.
    active: BTreeSet<TopicName>,
    unswept: BTreeSet<TopicName>,
    feeds: u64,
    /// The number of publications of this node.
    pub(super) published: u64,
}

/// The couriers of one topic.
#[derive(Debug, Default)]
struct Audience {
    couriers: Vec<Receiver>,
    /// Keeps the publications of the topic on one lane.
    key: u64,
    is_active: bool,
    /// Whether the driver has stamps whose publications it has not sent yet. A tally would overtake
    /// them.
    is_sending: bool,
}

/// One courier.
#[derive(Debug)]
struct Receiver {
    server: ProcessId,
    courier: Serial,
    feeds: Vec<Feed>,
}

#[derive(Debug)]
struct Feed {
    /// The stamp of the next publication.
    next: Stamp,
    confirmed: u64,
    /// The next number at the last sweep.
    at_sweep: u64,
    /// The bytes that the server has sent since it last asked for a confirmation.
    bytes: usize,
    /// The number that it asked about.
    awaited: u64,
}

impl Audiences {
    pub(super) fn len(&self) -> usize {
        self.by_topic.len()
    }

    pub(super) const fn has_published(&self) -> bool {
        self.published > 0
    }

    pub(super) fn contains(&self, topic: &TopicName) -> bool {
        self.by_topic.contains_key(topic)
    }

    /// Notes the courier that a server has for a topic, or that it has none any more.
    pub(super) fn set(&mut self, server: ProcessId, topic: TopicName, courier: Option<Serial>) {
        let topics = self.by_server.entry(server).or_default();
        let was_known = topics.remove(&topic);
        let courier = courier.filter(|_| topics.len() < MAX_TOPICS);
        topics.extend(courier.map(|_| topic.clone()));
        if was_known {
            self.remove(server, &topic);
        }
        if let Some(courier) = courier {
            let mut hasher = StableHasher::default();
            hasher.write(topic.as_str().as_bytes());
            let audience = self.by_topic.entry(topic).or_default();
            audience.key = hasher.finish();
            audience.couriers.reserve_exact(1);
            audience.couriers.push(Receiver { server, courier, feeds: Vec::new() });
        }
    }

    /// Removes all couriers of a server.
    pub(super) fn forget(&mut self, server: ProcessId) {
        for topic in self.by_server.remove(&server).unwrap_or_default() {
            self.remove(server, &topic);
        }
    }

    fn remove(&mut self, server: ProcessId, topic: &TopicName) {
        let Some(audience) = self.by_topic.get_mut(topic) else { return };
        audience.couriers.retain(|receiver| receiver.server != server);
        if audience.couriers.is_empty() {
            self.by_topic.remove(topic);
            self.active.remove(topic);
            self.unswept.remove(topic);
        }
    }

    /// Numbers a publication. `each` gets every courier with its feed, whose stamp is that of this
    /// publication. Returns the lane.
    #[inline]
    fn stamp(
        &mut self,
        topic: &TopicName,
        way: Way,
        mut each: impl FnMut(ProcessId, Lane, &mut Feed),
    ) -> Lane {
        self.published += 1;
        let Some(audience) = self.by_topic.get_mut(topic) else { return Lane::default() };
        if !core::mem::replace(&mut audience.is_active, true) {
            self.active.insert(topic.clone());
        }
        audience.is_sending |= way.is_direct;
        let lane = Lane { channel: way.channel, key: Some(audience.key) };
        for receiver in &mut audience.couriers {
            let place = receiver.feeds.iter().position(|feed| feed.next.way == way);
            let place = place.unwrap_or_else(|| {
                self.feeds += 1;
                let next = Stamp { run: self.run, way, feed: self.feeds, number: 0 };
                receiver.feeds.reserve_exact(1);
                receiver.feeds.push(Feed { next, confirmed: 0, at_sweep: 0, bytes: 0, awaited: 0 });
                receiver.feeds.len() - 1
            });
            each(receiver.process(), lane, &mut receiver.feeds[place]);
        }
        lane
    }

    /// Numbers a publication that the driver sends.
    #[inline]
    pub(super) fn begin(
        &mut self,
        topic: &TopicName,
        channel: ChannelId,
        copies: &mut Vec<(ProcessId, Stamp)>,
    ) -> Lane {
        let way = Way { channel, is_direct: true };
        self.stamp(topic, way, |courier, _, feed| copies.push((courier, feed.take())))
    }

    #[inline]
    pub(super) fn end(&mut self, topic: &TopicName) {
        if let Some(audience) = self.by_topic.get_mut(topic) {
            audience.is_sending = false;
        }
    }

    /// Whether the server may send a publication. Only couriers on nodes that are near hold it up:
    /// one that is not connected may be gone.
    pub(super) fn has_room(&self, topic: &TopicName, is_near: impl Fn(NodeId) -> bool) -> bool {
        let couriers = self.by_topic.get(topic).into_iter().flat_map(|it| &it.couriers);
        let mut feeds = couriers.filter(|it| is_near(it.server.node)).flat_map(|it| &it.feeds);
        feeds.all(|feed| feed.bytes < WINDOW || feed.confirmed >= feed.awaited)
    }

    /// Sends a publication from the server.
    pub(super) fn publish(&mut self, cx: &mut ActorContext<'_>, publication: &Publication) {
        let Publication { topic, channel, event } = publication;
        self.stamp(topic, Way { channel: *channel, is_direct: false }, |courier, lane, feed| {
            send(cx, courier, lane, record::write(feed.take(), event));
            feed.bytes = feed.bytes.saturating_add(event.len() + OVERHEAD);
            if feed.bytes >= WINDOW && feed.confirmed >= feed.awaited {
                (feed.bytes, feed.awaited) = (0, feed.next.number);
                send(cx, courier, lane, CourierNews::Tally(feed.next).write());
            }
        });
    }

    pub(super) fn on_confirmed(&mut self, topic: &TopicName, stamp: Stamp) {
        let couriers = self.by_topic.get_mut(topic).into_iter().flat_map(|it| &mut it.couriers);
        for feed in couriers.flat_map(|receiver| &mut receiver.feeds) {
            if (feed.next.run, feed.next.feed) == (stamp.run, stamp.feed) {
                feed.confirmed = feed.confirmed.max(stamp.number.min(feed.next.number));
            }
        }
    }

    pub(super) fn is_sweeping(&self) -> bool {
        !self.unswept.is_empty()
    }

    /// Begins a sweep, unless the last one goes on.
    pub(super) fn on_tick(&mut self, cx: &mut ActorContext<'_>) {
        if !self.is_sweeping() {
            self.unswept = core::mem::take(&mut self.active);
            self.sweep(cx);
        }
    }

    /// Takes a step of the sweep: sends the tallies of feeds that have paused since the last one.
    pub(super) fn sweep(&mut self, cx: &mut ActorContext<'_>) {
        let mut couriers = 0;
        while couriers < SWEEP_STEP
            && let Some(topic) = self.unswept.pop_first()
        {
            let Some(audience) = self.by_topic.get_mut(&topic) else { continue };
            couriers += audience.couriers.len();
            audience.is_active = false;
            for receiver in &mut audience.couriers {
                let courier = receiver.process();
                for feed in receiver.feeds.iter_mut().filter(|feed| feed.is_unconfirmed()) {
                    let Stamp { way, number, .. } = feed.next;
                    audience.is_active = true;
                    let has_paused = core::mem::replace(&mut feed.at_sweep, number) == number;
                    if has_paused && !(way.is_direct && audience.is_sending) {
                        let lane = Lane { channel: way.channel, key: Some(audience.key) };
                        send(cx, courier, lane, CourierNews::Tally(feed.next).write());
                    }
                }
            }
            self.active.extend(audience.is_active.then_some(topic));
        }
    }

    /// The tallies that couriers have not confirmed, by their server.
    pub(super) fn unconfirmed(&self) -> BTreeMap<ProcessId, Vec<(Serial, Stamp)>> {
        let mut tallies = BTreeMap::<_, Vec<_>>::new();
        let audiences =
            self.active.union(&self.unswept).filter_map(|topic| self.by_topic.get(topic));
        for Receiver { server, courier, feeds } in audiences.flat_map(|it| &it.couriers) {
            let feeds = feeds.iter().filter(|feed| feed.is_unconfirmed());
            tallies.entry(*server).or_default().extend(feeds.map(|feed| (*courier, feed.next)));
        }
        tallies
    }
}

impl Receiver {
    const fn process(&self) -> ProcessId {
        ProcessId { serial: self.courier, ..self.server }
    }
}

impl Feed {
    const fn take(&mut self) -> Stamp {
        let stamp = self.next;
        self.next.number += 1;
        stamp
    }

    const fn is_unconfirmed(&self) -> bool {
        self.confirmed < self.next.number
    }
}

fn send(cx: &mut ActorContext<'_>, courier: ProcessId, lane: Lane, payload: Bytes) {
    let (Lane { channel, key }, destination) = (lane, Destination::of(&courier.into()));
    cx.send_with(Send { to: courier.node, channel, key, destination, relay: true, payload });
}
