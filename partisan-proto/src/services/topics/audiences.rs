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

use super::news::{Batch, Choices, CourierNews, Run, Stamp, Way};
use super::table::Table;
use super::{CopyWay, Draft, MAX_TOPICS, Publication, TopicName, WhenFull, record};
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
    by_topic: Table<Audience>,
    /// The topics of each server, and a hash of their couriers.
    by_server: BTreeMap<ProcessId, (BTreeSet<TopicName>, u64)>,
    /// The topics that may have unconfirmed publications: those for the next sweep, and those that the
    /// present one has not reached.
    active: BTreeSet<TopicName>,
    unswept: BTreeSet<TopicName>,
    /// The topics for which the driver has stamps whose publications it has not sent yet. A tally would
    /// overtake them. They are few, so the end of a publication need not search all topics.
    sending: BTreeSet<TopicName>,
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
}

/// One courier.
#[derive(Debug)]
pub(super) struct Receiver {
    pub(super) server: ProcessId,
    courier: Serial,
    /// [`WhenFull::Wait`] if one of its subscribers chose that.
    pub(super) when_full: WhenFull,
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
    /// The longest publication that the server has sent since all were confirmed, in bytes.
    longest: usize,
}

impl Audiences {
    pub(super) fn len(&self) -> usize {
        self.by_topic.len()
    }

    pub(super) const fn has_published(&self) -> bool {
        self.published > 0
    }

    pub(super) fn contains(&self, topic: &TopicName) -> bool {
        self.by_topic.get(topic).is_some()
    }

    /// Notes the courier that a server has for a topic, or that it has none any more.
    pub(super) fn set(&mut self, server: ProcessId, topic: TopicName, courier: Option<Serial>) {
        let removed = self.remove(server, &topic);
        let (topics, digest) = self.by_server.entry(server).or_default();
        topics.remove(&topic);
        *digest ^= removed;
        if let Some(courier) = courier.filter(|_| topics.len() < MAX_TOPICS) {
            topics.insert(topic.clone());
            let audience = self.by_topic.get_or_default(topic.clone());
            let mut hasher = StableHasher::default();
            hasher.write(topic.as_str().as_bytes());
            audience.key = hasher.finish();
            let receiver =
                Receiver { server, courier, when_full: WhenFull::Miss, feeds: Vec::new() };
            *digest ^= receiver.digest(audience.key);
            audience.couriers.reserve_exact(1);
            audience.couriers.push(receiver);
        }
    }

    /// Notes what the subscribers of a server's courier chose.
    pub(super) fn choose(&mut self, server: ProcessId, topic: &TopicName, when_full: WhenFull) {
        if let Some(Audience { couriers, key, .. }) = self.by_topic.get_mut(topic)
            && let Some(receiver) = couriers.iter_mut().find(|it| it.server == server)
            && let Some((_, digest)) = self.by_server.get_mut(&server)
        {
            *digest ^= receiver.digest(*key);
            receiver.when_full = when_full;
            *digest ^= receiver.digest(*key);
        }
    }

    /// Notes the next interests of a server.
    pub(super) fn take(&mut self, server: ProcessId, batch: Batch, choices: Choices) {
        batch.changes.into_iter().for_each(|(topic, courier)| self.set(server, topic, courier));
        choices.into_iter().for_each(|(topic, when_full)| self.choose(server, &topic, when_full));
    }

    /// A hash of the couriers of a server. Zero if it has none.
    pub(super) fn digest(&self, server: ProcessId) -> u64 {
        self.by_server.get(&server).map_or(0, |(_, digest)| *digest)
    }

    /// Removes all couriers of a server.
    pub(super) fn forget(&mut self, server: ProcessId) {
        for topic in self.by_server.remove(&server).unwrap_or_default().0 {
            self.remove(server, &topic);
        }
    }

    /// Returns the part of the removed courier in the hash of its server.
    fn remove(&mut self, server: ProcessId, topic: &TopicName) -> u64 {
        let Some(Audience { couriers, key, .. }) = self.by_topic.get_mut(topic) else { return 0 };
        let place = couriers.iter().position(|receiver| receiver.server == server);
        let digest = place.map_or(0, |place| couriers.remove(place).digest(*key));
        if couriers.is_empty() {
            self.by_topic.remove(topic);
            self.active.remove(topic);
            self.unswept.remove(topic);
        }
        digest
    }

    pub(super) fn receivers(&self, topic: &TopicName) -> &[Receiver] {
        self.by_topic.get(topic).map_or(&[], |audience| &audience.couriers)
    }

    /// Numbers a publication. `each` gets every courier with the place of its feed, whose stamp is that
    /// of this publication. Returns the lane.
    #[inline]
    fn stamp(
        &mut self,
        (topic, place): (&TopicName, &mut usize),
        way: Way,
        mut each: impl FnMut(&mut Receiver, usize, Lane),
    ) -> Lane {
        self.published += 1;
        let Some(audience) = self.by_topic.find(topic, place) else { return Lane::default() };
        if !core::mem::replace(&mut audience.is_active, true) {
            self.active.insert(topic.clone());
        }
        let lane = Lane { channel: way.channel, key: Some(audience.key) };
        for receiver in &mut audience.couriers {
            let place = receiver.feeds.iter().position(|feed| feed.next.way == way);
            let place = place.unwrap_or_else(|| {
                self.feeds += 1;
                let next = Stamp { run: self.run, way, feed: self.feeds, number: 0 };
                receiver.feeds.reserve_exact(1);
                receiver.feeds.push(Feed::new(next));
                receiver.feeds.len() - 1
            });
            each(receiver, place, lane);
        }
        lane
    }

    /// Numbers a publication that the driver sends.
    #[inline]
    pub(super) fn begin(
        &mut self,
        topic: &TopicName,
        channel: ChannelId,
        Draft { copies, place, .. }: &mut Draft,
    ) -> Lane {
        self.sending.insert(topic.clone());
        let way = Way { channel, is_direct: true };
        self.stamp((topic, place), way, |to, feed, _| {
            copies.push((to.process(), to.feeds[feed].take()))
        })
    }

    #[inline]
    pub(super) fn end(&mut self, topic: &TopicName) {
        self.sending.remove(topic);
    }

    /// Sends a publication from the server, to each courier on the way that `way_to` returns. That also
    /// tells whether the copy waits for a session on demand, and so must never be relayed.
    pub(super) fn publish(
        &mut self,
        cx: &mut ActorContext<'_>,
        publication: &Publication,
        mut way_to: impl FnMut(&Receiver) -> (CopyWay, bool),
    ) {
        let Publication { topic, channel, event } = publication;
        let way = Way { channel: *channel, is_direct: false };
        self.stamp((topic, &mut 0), way, |to, feed, lane| {
            let ((way, dials), courier, feed) = (way_to(to), to.process(), &mut to.feeds[feed]);
            let stamp = feed.take();
            // The second window may wait in the output until the session ends. It must not be relayed then.
            let relay = match way {
                CopyWay::Direct => !dials && feed.confirmed >= feed.awaited,
                CopyWay::Relayed => true,
                CopyWay::Later | CopyWay::PassedOver => return,
            };
            send(cx, (courier, lane, relay), record::write(stamp, event));
            feed.bytes = feed.bytes.saturating_add(event.len() + OVERHEAD);
            feed.longest = feed.longest.max(event.len());
            if feed.bytes >= WINDOW && feed.confirmed >= feed.awaited {
                (feed.bytes, feed.awaited) = (0, feed.next.number);
                send(cx, (courier, lane, !dials), CourierNews::Tally(feed.next).write());
            }
        });
    }

    /// A feed has reached this stamp at the courier on a node.
    pub(super) fn on_confirmed(
        &mut self,
        cx: &mut ActorContext<'_>,
        (node, topic): (NodeId, &TopicName),
        stamp: Stamp,
    ) {
        let couriers = self.by_topic.get_mut(topic).into_iter().flat_map(|it| &mut it.couriers);
        for receiver in couriers.filter(|receiver| receiver.server.node == node) {
            let courier = receiver.process();
            let is_meant = |it: &&mut Feed| (it.next.run, it.next.way) == (stamp.run, stamp.way);
            let Some(feed) = receiver.feeds.iter_mut().find(is_meant) else { continue };
            if (stamp.feed, stamp.number) > (feed.next.feed, feed.next.number) {
                cx.relay(&courier.into(), CourierNews::NeverSent(stamp).write());
            } else if stamp.feed == feed.next.feed {
                feed.confirmed = feed.confirmed.max(stamp.number);
                feed.longest *= usize::from(feed.is_unconfirmed());
            }
        }
    }

    pub(super) fn is_sweeping(&self) -> bool {
        !self.unswept.is_empty()
    }

    pub(super) fn begin_sweep(&mut self) {
        self.unswept.append(&mut self.active);
    }

    /// Takes a step of the sweep: sends the tallies of feeds that have paused since the last one, or whose
    /// window is full. Those for a server that is out of reach wait for a later sweep.
    pub(super) fn sweep(
        &mut self,
        cx: &mut ActorContext<'_>,
        mut way_to: impl FnMut(ProcessId) -> CopyWay,
    ) {
        let mut couriers = 0;
        while couriers < SWEEP_STEP
            && let Some(topic) = self.unswept.pop_first()
        {
            let Some(audience) = self.by_topic.get_mut(&topic) else { continue };
            couriers += audience.couriers.len();
            audience.is_active = false;
            let is_sending = self.sending.contains(&topic);
            for receiver in &mut audience.couriers {
                let (server, courier) = (receiver.server, receiver.process());
                for feed in receiver.feeds.iter_mut().filter(|feed| feed.is_unconfirmed()) {
                    let Stamp { way, number, .. } = feed.next;
                    audience.is_active = true;
                    let has_paused = core::mem::replace(&mut feed.at_sweep, number) == number;
                    let is_due = has_paused || feed.is_full();
                    if is_due
                        && !(way.is_direct && is_sending)
                        && let way_there @ (CopyWay::Direct | CopyWay::Relayed) = way_to(server)
                    {
                        let relay = way_there == CopyWay::Relayed;
                        let lane = Lane { channel: way.channel, key: Some(audience.key) };
                        send(cx, (courier, lane, relay), CourierNews::Tally(feed.next).write());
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
        for Receiver { server, courier, feeds, .. } in audiences.flat_map(|it| &it.couriers) {
            let feeds = feeds.iter().filter(|feed| feed.is_unconfirmed());
            tallies.entry(*server).or_default().extend(feeds.map(|feed| (*courier, feed.next)));
        }
        tallies
    }
}

impl Receiver {
    pub(super) const fn process(&self) -> ProcessId {
        ProcessId { serial: self.courier, ..self.server }
    }

    /// If the server's window for this courier is full: the length of the longest publication in it.
    pub(super) fn full_window(&self) -> Option<usize> {
        self.feeds.iter().filter(|feed| feed.is_full()).map(|feed| feed.longest).max()
    }

    /// `key` is that of the topic.
    fn digest(&self, key: u64) -> u64 {
        let (mut hasher, waits) = (StableHasher::default(), self.when_full == WhenFull::Wait);
        [key, self.courier.0, waits.into()].into_iter().for_each(|part| hasher.write_u64(part));
        hasher.finish()
    }
}

impl Feed {
    const fn new(next: Stamp) -> Self {
        Self { next, confirmed: 0, at_sweep: 0, bytes: 0, awaited: 0, longest: 0 }
    }

    const fn is_full(&self) -> bool {
        self.bytes >= WINDOW && self.confirmed < self.awaited
    }

    const fn take(&mut self) -> Stamp {
        let stamp = self.next;
        self.next.number += 1;
        stamp
    }

    const fn is_unconfirmed(&self) -> bool {
        self.confirmed < self.next.number
    }
}

fn send(
    cx: &mut ActorContext<'_>,
    (courier, lane, relay): (ProcessId, Lane, bool),
    payload: Bytes,
) {
    let (Lane { channel, key }, destination) = (lane, Destination::of(&courier.into()));
    cx.send_with(Send { to: courier.node, channel, key, destination, relay, payload });
}
