//! The publisher's routing table: the forwarders of each topic, and the sequence numbers sent to
//! them.
//!
//! The publications that take one path to one forwarder form a *feed*. They are numbered
//! consecutively, so the forwarder detects a loss when a later one arrives. That cannot reveal a
//! loss at the tail. So a feed that has been idle for a tick sends a *watermark* with its next
//! number, and repeats it until the forwarder confirms. This costs two short messages each time a
//! feed goes idle.
//!
//! Each tick starts a *sweep* that looks for idle feeds. It proceeds in steps, so that many topics
//! that go idle together do not fill the send queues with watermarks. A sweep of 100,000 topics
//! takes some seconds.
//!
//! A *forwarder* is the process that delivers a topic to the subscribers on its node. A *stamp*
//! names a feed and a sequence number in it.

use alloc::vec::Vec;
use core::hash::Hasher;

use bytes::Bytes;

use super::messages::{Batch, FeedPath, ForwarderMessage, Policies, Run, Stamp};
use super::patterns::Patterns;
use super::table::Table;
use super::{CopyWay, Dispatch, Draft, MAX_TOPICS, Publication, TopicName, WhenFull, record};
use crate::interface::{Lane, Send};
use crate::processes::ActorContext;
use crate::types::ordered::{OrderedMap, OrderedSet};
use crate::types::{ChannelId, NodeId, ProcessId, Serial};
use crate::wire::{Destination, StableHasher};

/// The flow control window of a feed that the server sends, in bytes. The server requests a
/// confirmation after one window, and may send a second while it waits. It needs this because the
/// runtime applies no backpressure to a service.
const WINDOW: usize = 1 << 20;
/// The fixed cost of a publication in the window, in bytes.
const OVERHEAD: usize = 256;
/// A soft limit on the forwarders that one step of a sweep visits. A topic is never split.
pub(super) const SWEEP_STEP: usize = 1 << 10;

/// The forwarders of all topics of the cluster.
#[derive(Debug, Default)]
pub(super) struct Audiences {
    /// Identifies this server in the stamps that it writes.
    pub(super) run: Run,
    /// The topics and the patterns that have a forwarder.
    by_topic: Table<Audience>,
    patterns: Patterns,
    /// The number of insertions into `by_topic`, so that a publisher can remember that its topic is not there.
    additions: u64,
    by_server: OrderedMap<ProcessId, ServerTopics>,
    history: History,
    /// The topics that may have unconfirmed publications, and wait for the next sweep.
    active: OrderedSet<TopicName>,
    /// The topics that the current sweep has not reached yet.
    unswept: OrderedSet<TopicName>,
    /// The identifier of the newest feed.
    feeds: u64,
    /// The number of publications of this node.
    pub(super) published: u64,
}

/// The topics of one server.
#[derive(Debug, Default)]
struct ServerTopics {
    topics: OrderedSet<TopicName>,
    /// A hash of their forwarders.
    digest: u64,
    /// Whether one of them was already in the [`History`] when this node learned of it.
    may_have_missed: bool,
}

/// The topics that this node has published to, or would have if they had had a subscriber. It is a Bloom filter
/// over their ordering keys. A false positive costs at most a needless gap.
#[derive(Debug, Default)]
struct History {
    bits: [u128; 32],
    /// Whether there is any such topic. The filter cannot tell which patterns they match.
    is_used: bool,
}

impl History {
    const fn insert(&mut self, key: u64) {
        self.bits[(key / 128 % 32) as usize] |= 1 << (key % 128);
        self.is_used = true;
    }

    fn may_contain(&self, topic: &TopicName, key: u64) -> bool {
        let is_set = self.bits[(key / 128 % 32) as usize] & (1 << (key % 128)) != 0;
        if topic.is_pattern() { self.is_used } else { is_set }
    }
}

/// The forwarders of one topic.
#[derive(Debug, Default)]
struct Audience {
    forwarders: Vec<Receiver>,
    /// The ordering key, which keeps the topic's publications on one lane.
    key: u64,
    /// Whether the topic is queued for a sweep, which saves a set insertion on each publication.
    is_active: bool,
}

/// A forwarder, as its publishers see it.
#[derive(Debug)]
pub(super) struct Receiver {
    pub(super) server: ProcessId,
    forwarder: Serial,
    /// [`WhenFull::Wait`] if one of its subscribers chose that.
    pub(super) when_full: WhenFull,
    feeds: Vec<Feed>,
}

/// The sequence numbers and the flow control window of one feed.
#[derive(Debug)]
struct Feed {
    /// The stamp of the next publication.
    next: Stamp,
    /// The forwarder has accounted for all sequence numbers below this one.
    confirmed: u64,
    /// The next number at the last sweep.
    at_sweep: u64,
    /// The bytes that the server has sent since it last asked for a confirmation.
    bytes: usize,
    /// The sequence number whose confirmation reopens the window.
    awaited: u64,
    /// The longest publication that the server has sent since all were confirmed, in bytes.
    longest: usize,
    /// Whether the driver has numbered a publication that it has not sent yet. A watermark would
    /// overtake it and report it as lost.
    is_sending: bool,
}

impl Audiences {
    pub(super) fn len(&self) -> usize {
        self.by_topic.len()
    }

    pub(super) const fn has_published(&self) -> bool {
        self.history.is_used
    }

    /// Whether this node may have published to a topic of a server before it knew of the forwarder.
    pub(super) fn may_have_missed(&self, server: ProcessId) -> bool {
        self.by_server.get(&server).is_some_and(|it| it.may_have_missed)
    }

    pub(super) fn contains(&self, topic: &TopicName) -> bool {
        self.by_topic.get(topic).is_some()
    }

    /// Whether a topic has a forwarder, or matches a pattern that has one.
    pub(super) fn has_receivers(&self, topic: &TopicName) -> bool {
        self.contains(topic) || self.patterns.has_match(topic)
    }

    /// Records that a publication to this topic has been matched or left out. A subscription that this node
    /// learns of too late for it then gets a gap.
    pub(super) fn add_to_history(&mut self, topic: &TopicName) {
        self.history.insert(ordering_key(topic));
    }

    /// The patterns that must get a publication which the server sends.
    pub(super) fn match_patterns(&mut self, topic: &TopicName) -> Vec<TopicName> {
        // The publication may still wait for its topic when a later pattern arrives.
        self.history.is_used = true;
        self.patterns.matching(topic)
    }

    /// Records the forwarder that a server has for a topic, or that it has none any more.
    pub(super) fn set(&mut self, server: ProcessId, topic: TopicName, forwarder: Option<Serial>) {
        let removed = self.remove(server, &topic);
        let ServerTopics { topics, digest, may_have_missed } =
            self.by_server.entry(server).or_default();
        topics.remove(&topic);
        *digest ^= removed;

        if let Some(forwarder) = forwarder.filter(|_| topics.len() < MAX_TOPICS) {
            topics.insert(topic.clone());
            let audience = self.by_topic.get_or_default(topic.clone());
            audience.key = ordering_key(&topic);
            *may_have_missed |= self.history.may_contain(&topic, audience.key);
            if audience.forwarders.is_empty() {
                self.additions += 1;
                self.patterns.insert(&topic);
            }
            let receiver =
                Receiver { server, forwarder, when_full: WhenFull::Miss, feeds: Vec::new() };
            *digest ^= receiver.digest(audience.key);
            audience.forwarders.reserve_exact(1);
            audience.forwarders.push(receiver);
        }
    }

    /// Sets the overflow policy of a server's forwarder.
    pub(super) fn set_policy(&mut self, server: ProcessId, topic: &TopicName, when_full: WhenFull) {
        if let Some(Audience { forwarders, key, .. }) = self.by_topic.get_mut(topic)
            && let Some(receiver) = forwarders.iter_mut().find(|it| it.server == server)
            && let Some(ServerTopics { digest, .. }) = self.by_server.get_mut(&server)
        {
            *digest ^= receiver.digest(*key);
            receiver.when_full = when_full;
            *digest ^= receiver.digest(*key);
        }
    }

    /// Applies the next batch of a server's interests.
    pub(super) fn apply(&mut self, server: ProcessId, batch: Batch, policies: Policies) {
        batch.changes.into_iter().for_each(|(topic, forwarder)| self.set(server, topic, forwarder));
        policies
            .into_iter()
            .for_each(|(topic, when_full)| self.set_policy(server, &topic, when_full));
    }

    /// A hash of the forwarders of a server. Zero if it has none.
    pub(super) fn digest(&self, server: ProcessId) -> u64 {
        self.by_server.get(&server).map_or(0, |it| it.digest)
    }

    /// Removes all forwarders of a server.
    pub(super) fn forget(&mut self, server: ProcessId) {
        for topic in self.by_server.remove(&server).unwrap_or_default().topics {
            self.remove(server, &topic);
        }
    }

    /// Removes a server's forwarder for a topic. Returns its contribution to the server's digest.
    fn remove(&mut self, server: ProcessId, topic: &TopicName) -> u64 {
        let Some(Audience { forwarders, key, .. }) = self.by_topic.get_mut(topic) else { return 0 };
        let index = forwarders.iter().position(|receiver| receiver.server == server);
        let digest = index.map_or(0, |index| forwarders.remove(index).digest(*key));
        if forwarders.is_empty() {
            self.by_topic.remove(topic);
            self.patterns.remove(topic);
            self.active.remove(topic);
            self.unswept.remove(topic);
        }
        digest
    }

    pub(super) fn receivers(&self, topic: &TopicName) -> &[Receiver] {
        self.by_topic.get(topic).map_or(&[], |audience| &audience.forwarders)
    }

    /// Calls `each` with every forwarder of a topic or a pattern, and the index of its feed on this path,
    /// creating missing feeds. `each` takes the feed's next stamp. Returns the ordering key, if there is a forwarder.
    #[inline]
    fn stamp(
        &mut self,
        topic: &TopicName,
        index: &mut usize,
        path: FeedPath,
        mut each: impl FnMut(&mut Receiver, usize, Lane),
    ) -> Option<u64> {
        let Some(audience) = self.by_topic.find(topic, index) else {
            self.history.insert(ordering_key(topic));
            return None;
        };
        if !core::mem::replace(&mut audience.is_active, true) {
            self.active.insert(topic.clone());
            self.history.insert(audience.key);
        }

        let lane = Lane { channel: path.channel, key: Some(audience.key) };
        for receiver in &mut audience.forwarders {
            let feed_index = receiver.feeds.iter().position(|feed| feed.next.path == path);
            let feed_index = feed_index.unwrap_or_else(|| {
                self.feeds += 1;
                let next = Stamp { run: self.run, path, feed: self.feeds, number: 0 };
                receiver.feeds.reserve_exact(1);
                receiver.feeds.push(Feed::new(next));
                receiver.feeds.len() - 1
            });
            each(receiver, feed_index, lane);
        }
        lane.key
    }

    /// Numbers a publication that the driver sends for its topic, and finds the patterns that match.
    #[inline]
    pub(super) fn begin(
        &mut self,
        topic: &TopicName,
        channel: ChannelId,
        draft: &mut Draft,
    ) -> Dispatch {
        let version = (self.run, self.patterns.version());
        if core::mem::replace(&mut draft.matched_in, version) != version {
            draft.patterns.clear();
            self.patterns.for_each_match(topic, |it| draft.patterns.push((it.clone(), 0, false)));
        }
        self.published += 1;
        draft.patterns.iter_mut().for_each(|(.., is_numbered)| *is_numbered = false);
        draft.copies.clear();

        // Most names of a router have only patterns, and each would otherwise cost a search and a hash.
        let additions = (self.run, self.additions);
        if draft.cached_miss == Some(additions) {
            return Dispatch { lane: Lane { channel, key: None }, index: 0 };
        }
        let dispatch = self.dispatch(topic, &mut draft.index, channel, &mut draft.copies);
        draft.cached_miss = draft.copies.is_empty().then_some(additions);
        dispatch
    }

    /// Numbers a publication that the driver sends for the pattern at this position.
    #[inline]
    pub(super) fn begin_pattern(
        &mut self,
        channel: ChannelId,
        draft: &mut Draft,
        position: usize,
    ) -> Option<Dispatch> {
        let (pattern, index, is_numbered) = draft.patterns.get_mut(position)?;
        *is_numbered = true;
        Some(self.dispatch(pattern, index, channel, &mut draft.copies))
    }

    #[inline]
    fn dispatch(
        &mut self,
        topic: &TopicName,
        index: &mut usize,
        channel: ChannelId,
        copies: &mut Vec<(ProcessId, Stamp)>,
    ) -> Dispatch {
        copies.clear();
        let path = FeedPath { channel, is_direct: true };
        let key = self.stamp(topic, index, path, |to, feed, _| {
            to.feeds[feed].is_sending = true;
            copies.push((to.process(), to.feeds[feed].next_stamp()));
        });
        Dispatch { lane: Lane { channel, key }, index: *index }
    }

    /// Records that the driver has finished sending a publication, so watermarks may follow it.
    #[inline]
    pub(super) fn end(&mut self, topic: &TopicName, Dispatch { lane, mut index }: Dispatch) {
        let Some(audience) = self.by_topic.find(topic, &mut index) else { return };
        for receiver in &mut audience.forwarders {
            for feed in &mut receiver.feeds {
                feed.is_sending &= feed.next.path.channel != lane.channel;
            }
        }
    }

    /// Uses up a sequence number of each pattern that a publication has not reached, so that its subscribers
    /// learn of the loss.
    pub(super) fn skip_patterns(&mut self, channel: ChannelId, draft: &mut Draft) {
        let path = FeedPath { channel, is_direct: true };
        for (pattern, index, is_numbered) in draft.patterns.iter_mut().filter(|it| !it.2) {
            *is_numbered = true;
            self.stamp(pattern, index, path, |to, feed, _| _ = to.feeds[feed].next_stamp());
        }
    }

    /// Sends a publication from the server, to the forwarders of its topic or of a pattern for which `is_due` holds. For each, `way_to`
    /// returns how to send the copy, and whether its node can be dialed on demand. A direct copy for such
    /// a node waits for its session.
    pub(super) fn publish(
        &mut self,
        cx: &mut ActorContext<'_>,
        topic: &TopicName,
        Publication { channel, event, .. }: &Publication,
        is_due: impl Fn(ProcessId) -> bool,
        mut way_to: impl FnMut(&Receiver, Stamp, Lane) -> (CopyWay, bool),
    ) {
        let path = FeedPath { channel: *channel, is_direct: false };
        self.stamp(topic, &mut 0, path, |to, feed_index, lane| {
            if !is_due(to.process()) {
                return;
            }
            // A skipped copy uses up its number too, so that the subscribers learn of the loss.
            let stamp = to.feeds[feed_index].next_stamp();
            let (way, can_dial) = way_to(to, stamp, lane);
            let forwarder = to.process();
            let feed = &mut to.feeds[feed_index];

            // The second window may still be queued when the session ends. Relaying it then would
            // flood the cluster with copies for a node that is probably dead.
            let relay = match way {
                CopyWay::Direct => !can_dial && feed.confirmed >= feed.awaited,
                CopyWay::Relayed => true,
                CopyWay::Later | CopyWay::PassedOver => return,
            };
            send(cx, forwarder, lane, relay, record::write(stamp, event));

            feed.bytes = feed.bytes.saturating_add(event.len() + OVERHEAD);
            feed.longest = feed.longest.max(event.len());
            if feed.bytes >= WINDOW && feed.confirmed >= feed.awaited {
                feed.bytes = 0;
                feed.awaited = feed.next.number;
                send_watermark(cx, forwarder, lane, feed.next);
            }
        });
    }

    /// Handles a forwarder's confirmation that a feed has reached `stamp`.
    pub(super) fn on_confirmed(
        &mut self,
        cx: &mut ActorContext<'_>,
        node: NodeId,
        topic: &TopicName,
        stamp: Stamp,
    ) {
        let forwarders = self.by_topic.get_mut(topic).into_iter().flat_map(|it| &mut it.forwarders);
        for receiver in forwarders.filter(|receiver| receiver.server.node == node) {
            let forwarder = receiver.process();
            let is_same_path =
                |it: &&mut Feed| (it.next.run, it.next.path) == (stamp.run, stamp.path);
            let Some(feed) = receiver.feeds.iter_mut().find(is_same_path) else { continue };
            // A corrupt stamp has put the forwarder ahead of the feed. It would drop all that
            // follows as late.
            if (stamp.feed, stamp.number) > (feed.next.feed, feed.next.number) {
                cx.relay(&forwarder.into(), ForwarderMessage::NeverSent(stamp).write());
            } else if stamp.feed == feed.next.feed {
                feed.confirmed = feed.confirmed.max(stamp.number);
                // Resets `longest` once the whole feed is confirmed.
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

    /// Runs one step of the sweep. Sends a watermark on each feed that has been idle since the last
    /// sweep, or whose window is full. Feeds to an unreachable server wait for a later sweep.
    pub(super) fn sweep(
        &mut self,
        cx: &mut ActorContext<'_>,
        mut is_reachable: impl FnMut(ProcessId) -> bool,
    ) {
        let mut forwarders = 0;
        while forwarders < SWEEP_STEP
            && let Some(topic) = self.unswept.pop_first()
        {
            let Some(audience) = self.by_topic.get_mut(&topic) else { continue };
            forwarders += audience.forwarders.len();
            audience.is_active = false;

            for receiver in &mut audience.forwarders {
                let server = receiver.server;
                let forwarder = receiver.process();
                for feed in receiver.feeds.iter_mut().filter(|feed| feed.is_unconfirmed()) {
                    let Stamp { path, number, .. } = feed.next;
                    audience.is_active = true;
                    let is_idle = core::mem::replace(&mut feed.at_sweep, number) == number;
                    let is_due = is_idle || feed.is_full();
                    if is_due && !feed.is_sending && is_reachable(server) {
                        let lane = Lane { channel: path.channel, key: Some(audience.key) };
                        send_watermark(cx, forwarder, lane, feed.next);
                    }
                }
            }

            if audience.is_active {
                self.active.insert(topic);
            }
        }
    }

    /// The watermarks that forwarders have not confirmed, by their server.
    pub(super) fn unconfirmed(&self) -> OrderedMap<ProcessId, Vec<(Serial, Stamp)>> {
        let mut watermarks = OrderedMap::<_, Vec<_>>::new();
        let audiences =
            self.active.union(&self.unswept).filter_map(|topic| self.by_topic.get(topic));
        for Receiver { server, forwarder, feeds, .. } in audiences.flat_map(|it| &it.forwarders) {
            let feeds = feeds.iter().filter(|feed| feed.is_unconfirmed());
            watermarks
                .entry(*server)
                .or_default()
                .extend(feeds.map(|feed| (*forwarder, feed.next)));
        }
        watermarks
    }
}

impl Receiver {
    pub(super) const fn process(&self) -> ProcessId {
        ProcessId { serial: self.forwarder, ..self.server }
    }

    /// The size of the largest unconfirmed publication, if the window for this forwarder is full.
    pub(super) fn full_window(&self) -> Option<usize> {
        self.feeds.iter().filter(|feed| feed.is_full()).map(|feed| feed.longest).max()
    }

    /// This forwarder's contribution to its server's digest. `key` is the topic's ordering key.
    fn digest(&self, key: u64) -> u64 {
        let mut hasher = StableHasher::default();
        let waits = self.when_full == WhenFull::Wait;
        [key, self.forwarder.0, waits.into()].into_iter().for_each(|part| hasher.write_u64(part));
        hasher.finish()
    }
}

impl Feed {
    const fn new(next: Stamp) -> Self {
        Self {
            next,
            confirmed: 0,
            at_sweep: 0,
            bytes: 0,
            awaited: 0,
            longest: 0,
            is_sending: false,
        }
    }

    /// Whether a second window has been sent while the first is still unconfirmed.
    const fn is_full(&self) -> bool {
        self.bytes >= WINDOW && self.confirmed < self.awaited
    }

    const fn next_stamp(&mut self) -> Stamp {
        let stamp = self.next;
        self.next.number += 1;
        stamp
    }

    const fn is_unconfirmed(&self) -> bool {
        self.confirmed < self.next.number
    }
}

/// Hashes a topic's name into the key that keeps its publications on one lane, and so in order.
fn ordering_key(topic: &TopicName) -> u64 {
    let mut hasher = StableHasher::default();
    hasher.write(topic.as_wire().as_bytes());
    hasher.finish()
}

/// Sends a watermark with relaying allowed, because it is not worth opening a session for.
pub(super) fn send_watermark(
    cx: &mut ActorContext<'_>,
    forwarder: ProcessId,
    lane: Lane,
    next: Stamp,
) {
    let relay = true;
    send(cx, forwarder, lane, relay, ForwarderMessage::Watermark(next).write());
}

pub(super) fn send(
    cx: &mut ActorContext<'_>,
    forwarder: ProcessId,
    lane: Lane,
    relay: bool,
    payload: Bytes,
) {
    let Lane { channel, key } = lane;
    let destination = Destination::of(&forwarder.into());
    cx.send_with(Send { to: forwarder.node, channel, key, destination, relay, payload });
}
