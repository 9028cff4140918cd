//! The payload cache, from which a node serves requests and sends what had to wait.
//!
//! Small consecutive messages that arrive at the same time share one entry and one buffer, which
//! avoids an allocation per message. They are also evicted together, so a full cache may be below
//! its limits by up to one entry (see [`MAX_ENTRY_DIVISOR`]).
//!
//! An entry is *pinned* until the neighbors have acknowledged it. If its turn for eviction comes
//! earlier, it is *retained*: it no longer counts toward the limits, and goes when it is released.
//!
//! Flow control measures messages by their *weight*, the memory that they take here. The *offset* of
//! a message is the weight of all messages of its origin that were cached before it.

use alloc::collections::VecDeque;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::hash::{Hash, Hasher};

use bytes::Bytes;

use crate::config::CacheConfig;
use crate::messaging::broadcast::run::{Run, follows, id_after, last_id};
use crate::types::ordered::OrderedMap;
use crate::types::{HandlerId, Instance, Instant, MessageId, NodeId};
use crate::wire::{BatchBuilder, BatchCursor, BroadcastMessage, MAX_BATCH_MESSAGES, Range};

/// Payloads below this size, in bytes, are copied before they are cached, because a slice would
/// keep the whole read buffer alive.
const COPY_BELOW: usize = 16 << 10;
/// An entry with several messages is limited to the cache's capacity divided by this, both in
/// messages and in bytes.
const MAX_ENTRY_DIVISOR: usize = 64;
/// The memory that each further message of an entry takes besides its key and payload, in bytes.
pub(crate) const SHARED_OVERHEAD: u64 = size_of::<[u64; 2]>() as u64;
/// The maximum weight of several messages that are read at once. They fit into a batch.
const MAX_READ: u64 = 48 << 10;

/// A FIFO cache of messages, bounded by count, bytes and age.
#[derive(Debug, Default)]
pub(crate) struct Cache {
    /// Keyed by the ID of each entry's first message. Entries do not overlap.
    entries: OrderedMap<MessageId, Entry>,
    /// The entries in the order of arrival, except the retained ones.
    order: VecDeque<(Instant, MessageId)>,
    /// The number and the size of the messages in `order`.
    messages: usize,
    bytes: usize,
    /// For each origin, the first message that a neighbor is fetching. Only the size limits evict it and the
    /// later ones.
    held: OrderedMap<Instance, u64>,
    /// For each of those origins, the last message that would have expired otherwise.
    expired: OrderedMap<Instance, u64>,
}

/// The pinned messages of one origin.
#[derive(Debug, Default, Hash)]
pub(crate) struct Pins {
    /// The offset of the next message.
    end: u64,
    weight: u64,
    /// No message up to this sequence number is pinned.
    released: u64,
    /// The parts of `weight`, by handler.
    handlers: Vec<(HandlerId, u64)>,
}

/// Who sent the first copy of a message that this node has.
#[derive(Clone, Copy, Debug)]
pub(crate) enum FirstSender {
    /// This node broadcast the message.
    ThisNode,
    Neighbor(NodeId),
    /// The message is no longer in the cache.
    Forgotten,
}

impl FirstSender {
    pub(crate) const fn neighbor(self) -> Option<NodeId> {
        match self {
            Self::Neighbor(node) => Some(node),
            Self::ThisNode | Self::Forgotten => None,
        }
    }
}

/// How and when a run has arrived.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Arrival {
    /// The neighbor that sent it first; `None` for messages that this node broadcast.
    pub(crate) via: Option<NodeId>,
    pub(crate) at: Instant,
    pub(crate) is_pinned: bool,
}

/// A run of messages, as they arrived.
#[derive(Debug)]
struct Entry {
    first: BroadcastMessage,
    /// The keys and payloads of the messages after `first`, concatenated.
    contents: Vec<u8>,
    /// Where the key and the payload of each later message end in `contents`.
    ends: Vec<(usize, usize)>,
    /// The neighbor that sent them first; `None` for messages that this node broadcast.
    via: Option<NodeId>,
    arrived_at: Instant,
    /// The offset of `first`.
    offset: u64,
    state: State,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Released,
    Pinned,
    Retained,
}

/// The key and the payload of a message.
type Content<'a> = (&'a [u8], &'a [u8]);

/// The messages of a run that are not cached yet.
struct Rest<'a, I> {
    next: &'a BroadcastMessage,
    last: MessageId,
    /// The content of each message, from `next` to `last`.
    contents: I,
}

impl Cache {
    /// Caches a run. Returns how many messages had to be evicted before their age limit.
    pub(crate) fn insert(
        &mut self,
        mut run: &Run,
        arrival: Arrival,
        pins: &mut Pins,
        config: &CacheConfig,
    ) -> u64 {
        self.expire(arrival.at, config);
        let last = last_id(run);

        if let [batch] = run
            && batch.is_batch()
        {
            let mut cursor = BatchCursor::default();
            // `{ cursor }` is a copy, so this peeks at the next message without advancing.
            while let Some(next) = batch.read_next(&mut { cursor }) {
                let rest = Rest { next: &next, last, contents: batch.records(cursor) };
                cursor = batch.skip(cursor, self.insert_some(rest, arrival, pins, config));
            }
        } else {
            while let Some(next) = run.first() {
                let contents = run.iter().map(|message| (&message.key[..], &message.payload[..]));
                run =
                    &run[self.insert_some(Rest { next, last, contents }, arrival, pins, config)..];
            }
        }

        let before = self.messages;
        while self.messages > config.messages || self.bytes > config.bytes {
            self.evict_oldest();
        }
        (before - self.messages) as u64
    }

    /// Caches the leading messages of `rest`, at least one. Returns how many.
    fn insert_some<'a>(
        &mut self,
        rest: Rest<'a, impl Iterator<Item = Content<'a>> + Clone>,
        arrival: Arrival,
        pins: &mut Pins,
        config: &CacheConfig,
    ) -> usize {
        let next = rest.next;
        let state = if arrival.is_pinned { State::Pinned } else { State::Released };
        let (appended, mut weight) = self.append(rest, arrival, state, config);
        // A message that was not appended starts a new entry, unless it is already cached.
        if appended == 0 && !self.contains(next.id) {
            let entry = Entry::new(next, arrival.via, arrival.at, pins.end, state);
            weight = entry.weight();
            self.messages += 1;
            self.bytes += size(next);
            self.entries.insert(next.id, entry);
            self.order.push_back((arrival.at, next.id));
        }

        pins.end += weight;
        if arrival.is_pinned {
            pins.weight += weight;
            *pins.of_handler(next.handler) += weight;
        }
        appended.max(1)
    }

    /// Appends as much of `rest` as fits to the newest entry, if it continues that entry. Returns
    /// the number and the weight of the appended messages.
    fn append<'a>(
        &mut self,
        Rest { next, last, contents }: Rest<'a, impl Iterator<Item = Content<'a>> + Clone>,
        Arrival { via, at: now, .. }: Arrival,
        state: State,
        config: &CacheConfig,
    ) -> (usize, u64) {
        // Only an entry created at this instant may grow, because its messages expire together.
        let Some(&(_, newest)) = self.order.back().filter(|(at, _)| *at == now) else {
            return (0, 0);
        };
        let is_cached = self.entries.range(next.id..=last).next().is_some();
        let is_continued = |entry: &&mut Entry| {
            !is_cached
                && (entry.via, entry.state) == (via, state)
                && follows(&entry.first, entry.len(), next)
        };
        let Some(entry) = self.entries.get_mut(&newest).filter(is_continued) else { return (0, 0) };

        let capacity = (config.messages / MAX_ENTRY_DIVISOR).saturating_sub(entry.len());
        let mut count = 0;
        let mut bytes = 0;
        for (key, payload) in contents.clone().take(capacity) {
            let size = key.len() + payload.len();
            if payload.len() >= COPY_BELOW
                || entry.bytes() + bytes + size > config.bytes / MAX_ENTRY_DIVISOR
            {
                break;
            }
            count += 1;
            bytes += size;
        }

        entry.contents.reserve(bytes);
        entry.ends.reserve(count);
        contents.take(count).for_each(|content| entry.push(content));
        self.messages += count;
        self.bytes += bytes;
        (count, bytes as u64 + count as u64 * SHARED_OVERHEAD)
    }

    /// Removes messages that have reached the age limit, up to the first that is held.
    pub(crate) fn expire(&mut self, now: Instant, config: &CacheConfig) {
        while self
            .order
            .front()
            .is_some_and(|(at, id)| now.since(*at) >= config.age && !self.is_held(*id))
        {
            self.evict_oldest();
        }
    }

    /// Keeps an origin's messages from `first` on, until the next call of [`Cache::expire_except`].
    pub(crate) fn hold(&mut self, first: MessageId) {
        let held = self.held.entry(first.origin).or_insert(first.sequence);
        *held = first.sequence.min(*held);
    }

    /// Removes all messages that have reached the age limit, except the `held` ones. Those do not expire
    /// until the next call.
    pub(crate) fn expire_except(
        &mut self,
        held: OrderedMap<Instance, u64>,
        now: Instant,
        config: &CacheConfig,
    ) {
        self.held = held;
        self.expire(now, config);
        if !self.held.is_empty() || !self.expired.is_empty() {
            self.evict_if(|arrived_at, _| now.since(arrived_at) >= config.age);
            self.expired.retain(|origin, _| self.held.contains_key(origin));
        }
    }

    /// Whether any message of the entry with this key is held.
    fn is_held(&self, id: MessageId) -> bool {
        let Some(first_held) = self.held.get(&id.origin) else { return false };
        self.entries.get(&id).is_some_and(|entry| entry.last_id().sequence >= *first_held)
    }

    /// The number from which an origin's messages may be offered to a neighbor that holds none.
    pub(crate) fn first_unexpired(&self, origin: Instance) -> u64 {
        self.expired.get(&origin).map_or(0, |last| last.saturating_add(1))
    }

    /// Evicts the entries that are too old, or hides them if they are held. `is_too_old` gets the arrival and
    /// the last message of each.
    pub(crate) fn evict_if(&mut self, is_too_old: impl Fn(Instant, MessageId) -> bool) {
        for (at, id) in core::mem::take(&mut self.order) {
            let Some(entry) = self.entries.get(&id) else { continue };
            let last = entry.last_id();
            let is_hidden = last.sequence < self.first_unexpired(id.origin);
            let is_old = is_hidden || is_too_old(at, last);
            if is_old && !self.is_held(id) {
                self.evict(id);
                continue;
            }
            if is_old && !is_hidden && entry.state == State::Released {
                self.expired.insert(id.origin, last.sequence);
            }
            self.order.push_back((at, id));
        }
    }

    fn evict_oldest(&mut self) {
        if let Some((_, id)) = self.order.pop_front() {
            self.evict(id);
        }
    }

    /// Removes or retains an entry that has been taken out of `order`.
    fn evict(&mut self, id: MessageId) {
        let Some(entry) = self.entries.get_mut(&id) else { return };
        self.messages -= entry.len();
        self.bytes -= entry.bytes();
        match entry.state {
            State::Pinned => entry.state = State::Retained,
            State::Released | State::Retained => _ = self.entries.remove(&id),
        }
    }

    /// Releases an origin's messages up to `last`. An entry stays until all of its messages are released.
    pub(crate) fn release(&mut self, last: MessageId, pins: &mut Pins) {
        let previous = core::mem::replace(&mut pins.released, last.sequence);
        // The entry with the previous bound may have ended above it.
        let from = MessageId { sequence: previous, ..last };
        let from = self.find(from).map_or(from, |(entry, _)| entry.first.id);

        let mut retained = Vec::new();
        for (id, entry) in self.entries.range_mut(from..=last) {
            if entry.state == State::Released {
                continue;
            }
            let weight = entry.weight_up_to(last.sequence) - entry.weight_up_to(previous);
            pins.weight -= weight;
            *pins.of_handler(entry.first.handler) -= weight;
            if entry.range().last <= last.sequence
                && core::mem::replace(&mut entry.state, State::Released) == State::Retained
            {
                retained.push(*id);
            }
        }
        retained.iter().for_each(|id| _ = self.entries.remove(id));
        pins.handlers.retain(|(_, weight)| *weight > 0);
    }

    /// Pins the released messages of an origin after `last` again.
    pub(crate) fn pin_after(&mut self, last: MessageId, pins: &mut Pins) {
        let previous = core::mem::replace(&mut pins.released, last.sequence);
        let next = MessageId { sequence: last.sequence + 1, ..last };
        let from = self.find(next).map_or(next, |(entry, _)| entry.first.id);

        for (_, entry) in self.entries.range_mut(from..=MessageId { sequence: previous, ..last }) {
            let unpinned = if entry.state == State::Released {
                entry.state = State::Pinned;
                entry.weight()
            } else {
                entry.weight_up_to(previous)
            };
            let weight = unpinned - entry.weight_up_to(last.sequence);
            pins.weight += weight;
            *pins.of_handler(entry.first.handler) += weight;
        }
    }

    /// Whether an entry is beyond the limits, and only waits for its acknowledgment.
    pub(crate) fn has_retained(&self) -> bool {
        self.entries.len() > self.order.len()
    }

    pub(crate) fn is_retained(&self, id: MessageId) -> bool {
        self.find(id).is_some_and(|(entry, _)| entry.state == State::Retained)
    }

    pub(crate) fn is_released(&self, id: MessageId) -> bool {
        self.find(id).is_some_and(|(entry, _)| entry.state == State::Released)
    }

    /// The weight of the pinned messages of an origin after `id`.
    pub(crate) fn pinned_after(&self, id: MessageId) -> u64 {
        let later = self.entries.range(id..=MessageId { sequence: u64::MAX, ..id });
        let pinned = later.filter(|(first, entry)| **first > id && entry.state != State::Released);
        pinned.map(|(_, entry)| entry.weight()).sum()
    }

    /// The weight of the cached messages of an origin from `first` on.
    pub(crate) fn weight_from(&self, first: MessageId) -> u64 {
        let from = self.find(first).map_or(first, |(entry, _)| entry.first.id);
        let entries = self.entries.range(from..=MessageId { sequence: u64::MAX, ..first });
        let before = first.sequence.saturating_sub(1);
        entries.map(|(_, entry)| entry.weight() - entry.weight_up_to(before)).sum()
    }

    /// The pins for an origin that has no pinned message. Its offsets continue those in the cache.
    pub(crate) fn pins_for(&self, origin: Instance) -> Pins {
        let all = MessageId { origin, sequence: 0 }..=MessageId { origin, sequence: u64::MAX };
        let last = self.entries.range(all).next_back();
        Pins { end: last.map_or(0, |(_, entry)| entry.offset + entry.weight()), ..Pins::default() }
    }

    /// Removes and returns this node's own messages up to `last`, the oldest first. Releases the
    /// later ones.
    pub(crate) fn take_own(&mut self, last: MessageId, pins: &mut Pins) -> Vec<BroadcastMessage> {
        let entries = self.entries.range(MessageId { sequence: 0, ..last }..=last);
        let ids: Vec<MessageId> = entries.map(|(id, _)| *id).collect();
        let messages = ids.iter().filter_map(|id| self.entries.get(id)).flat_map(Entry::messages);
        let mut removed: Vec<_> = messages.collect();
        let rest = removed.split_off(removed.partition_point(|message| message.id <= last));
        self.release(MessageId { sequence: u64::MAX, ..last }, pins);
        for entry in ids.iter().filter_map(|id| self.entries.remove(id)) {
            self.messages -= entry.len();
            self.bytes -= entry.bytes();
        }

        // The rest of the last entry stays cached, at the same position in the eviction order.
        let position = self.order.iter_mut().find(|(_, id)| Some(id) == ids.last());
        if let (Some((at, id)), [first, later @ ..]) = (position, &rest[..]) {
            let mut entry = Entry::new(first, None, *at, pins.end, State::Released);
            later.iter().for_each(|message| entry.push((&message.key, &message.payload)));
            self.messages += entry.len();
            self.bytes += entry.bytes();
            self.entries.insert(first.id, entry);
            *id = first.id;
        }
        self.order.retain(|(_, id)| ids.binary_search(id).is_err());
        removed
    }

    /// The entry that contains a message, and the message's index in it.
    fn find(&self, id: MessageId) -> Option<(&Entry, usize)> {
        let (first, entry) =
            self.entries.range(MessageId { sequence: 0, ..id }..=id).next_back()?;
        let index = usize::try_from(id.sequence - first.sequence).ok()?;
        (index < entry.len()).then_some((entry, index))
    }

    pub(crate) fn contains(&self, id: MessageId) -> bool {
        self.find(id).is_some()
    }

    /// The handler, the onward hop count and the payload length of a cached message.
    pub(crate) fn describe(&self, id: MessageId) -> Option<(HandlerId, u8, usize)> {
        let (entry, index) = self.find(id)?;
        let (_, payload) = entry.content(index);
        Some((entry.first.handler, entry.first.hops.saturating_add(1), payload.len()))
    }

    /// Returns a cached message ready for forwarding, with its hop count incremented.
    pub(crate) fn get(&self, id: MessageId) -> Option<BroadcastMessage> {
        let message = self.find(id).map(|(entry, index)| entry.get(index))?;
        Some(BroadcastMessage { hops: message.hops.saturating_add(1), ..message })
    }

    /// The sequence number and the offset of the first cached message of an origin from `id` on.
    pub(crate) fn first_from(&self, id: MessageId) -> Option<(u64, u64)> {
        if let Some((entry, index)) = self.find(id) {
            return Some((id.sequence, entry.offset + entry.weight_before(index)));
        }
        let (first, entry) =
            self.entries.range(id..=MessageId { sequence: u64::MAX, ..id }).next()?;
        Some((first.sequence, entry.offset))
    }

    /// Reads a run that is ready for forwarding: the message `first`, and further ones of its entry
    /// up to `last` and `max_weight`.
    pub(crate) fn read(
        &self,
        first: MessageId,
        last: u64,
        max_weight: u64,
        may_batch: bool,
    ) -> Vec<Arc<BroadcastMessage>> {
        let Some((entry, start)) = self.find(first) else { return Vec::new() };
        let limit = entry.weight_before(start) + max_weight.min(MAX_READ);
        let fits = |index: &usize| {
            id_after(entry.first.id, *index).sequence <= last
                && entry.weight_before(index + 1) <= limit
        };
        let count =
            1 + (start + 1..entry.len()).take(MAX_BATCH_MESSAGES - 1).take_while(fits).count();
        let indexes = start..start + count;

        let hops = entry.first.hops.saturating_add(1);
        let onward = |message| Arc::new(BroadcastMessage { hops, ..message });
        if count == 1 || !may_batch {
            return indexes.map(|index| onward(entry.get(index))).collect();
        }
        let mut batch = BatchBuilder::default();
        indexes
            .map(|index| entry.content(index))
            .for_each(|(key, payload)| batch.push(key, payload));
        alloc::vec![onward(batch.finish(first, entry.first.handler, entry.first.own))]
    }

    pub(crate) fn first_sender(&self, id: MessageId) -> FirstSender {
        let Some((entry, _)) = self.find(id) else { return FirstSender::Forgotten };
        entry.via.map_or(FirstSender::ThisNode, FirstSender::Neighbor)
    }

    pub(crate) fn arrived_at(&self, id: MessageId) -> Option<Instant> {
        self.find(id).map(|(entry, _)| entry.arrived_at)
    }

    /// For each cached run of an origin, its last message and when that arrived.
    pub(crate) fn arrivals(&self, origin: Instance) -> impl Iterator<Item = (MessageId, Instant)> {
        let all = MessageId { origin, sequence: 0 }..=MessageId { origin, sequence: u64::MAX };
        self.entries.range(all).map(|(_, entry)| (entry.last_id(), entry.arrived_at))
    }

    /// The highest cached number of an origin, or 0.
    pub(crate) fn last_of(&self, origin: Instance) -> u64 {
        self.runs_newest_first(origin).next().map_or(0, |(last, _)| last)
    }

    /// For each cached run of an origin, its last number and the neighbor that sent it first.
    pub(crate) fn runs_newest_first(
        &self,
        origin: Instance,
    ) -> impl Iterator<Item = (u64, Option<NodeId>)> {
        let all = MessageId { origin, sequence: 0 }..=MessageId { origin, sequence: u64::MAX };
        let runs = self.entries.range(all).rev();
        runs.map(|(_, entry)| (entry.range().last, entry.via))
    }

    /// The cached runs of an origin, clipped to a range, with their handlers.
    pub(crate) fn runs_within(
        &self,
        origin: Instance,
        (first, last): (u64, u64),
    ) -> impl Iterator<Item = (HandlerId, (u64, u64))> {
        let start = MessageId { origin, sequence: first };
        let start = self.find(start).map_or(start, |(entry, _)| entry.first.id);
        self.entries.range(start..=MessageId { origin, sequence: last }).map(move |(id, entry)| {
            (entry.first.handler, (id.sequence.max(first), entry.range().last.min(last)))
        })
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// The cached messages that have not expired, as ranges of sequence numbers by origin.
    pub(crate) fn ranges(&self) -> impl Iterator<Item = Range> {
        let ranges = self.entries.values().map(Entry::range);
        let mut ranges = ranges.filter(|it| it.last >= self.first_unexpired(it.origin)).peekable();
        core::iter::from_fn(move || {
            let mut range = ranges.next()?;
            while let Some(next) = ranges.next_if(|next| {
                next.origin == range.origin && range.last.checked_add(1) == Some(next.first)
            }) {
                range.last = next.last;
            }
            Some(range)
        })
    }
}

impl Pins {
    pub(crate) const fn end(&self) -> u64 {
        self.end
    }

    pub(crate) const fn weight(&self) -> u64 {
        self.weight
    }

    pub(crate) const fn released(&self) -> u64 {
        self.released
    }

    /// Whether a handler's messages may overtake those of the origin's heaviest handler. They may
    /// while all other handlers together have less than a sixteenth of the pinned weight, so that
    /// bulk data does not delay urgent messages.
    pub(crate) fn is_light(&self, handler: HandlerId) -> bool {
        let heaviest = self.handlers.iter().copied().max_by_key(|(_, weight)| *weight);
        heaviest
            .is_some_and(|(id, weight)| id != handler && self.weight - weight < self.weight / 16)
    }

    fn of_handler(&mut self, handler: HandlerId) -> &mut u64 {
        let index = self.handlers.iter().position(|(id, _)| *id == handler).unwrap_or_else(|| {
            // Most origins use one handler.
            self.handlers.reserve_exact(1);
            self.handlers.push((handler, 0));
            self.handlers.len() - 1
        });
        &mut self.handlers[index].1
    }
}

impl Entry {
    fn new(
        message: &BroadcastMessage,
        via: Option<NodeId>,
        arrived_at: Instant,
        offset: u64,
        state: State,
    ) -> Self {
        let key = detach_from_buffer(&message.key);
        let payload = detach_from_buffer(&message.payload);
        let first = BroadcastMessage { key, payload, ..*message };
        Self { first, contents: Vec::new(), ends: Vec::new(), via, arrived_at, offset, state }
    }

    #[inline]
    fn push(&mut self, (key, payload): Content<'_>) {
        self.contents.extend_from_slice(key);
        let key_end = self.contents.len();
        self.contents.extend_from_slice(payload);
        self.ends.push((key_end, self.contents.len()));
    }

    const fn len(&self) -> usize {
        1 + self.ends.len()
    }

    fn bytes(&self) -> usize {
        size(&self.first) + self.contents.len()
    }

    const fn last_id(&self) -> MessageId {
        MessageId { sequence: self.range().last, ..self.first.id }
    }

    const fn range(&self) -> Range {
        let MessageId { origin, sequence: first } = self.first.id;
        Range { origin, first, last: first + self.ends.len() as u64 }
    }

    fn weight(&self) -> u64 {
        self.weight_before(self.len())
    }

    fn weight_up_to(&self, sequence: u64) -> u64 {
        let distance = sequence.min(self.range().last).checked_sub(self.first.id.sequence);
        distance.map_or(0, |distance| self.weight_before(distance as usize + 1))
    }

    /// The weight of the first `count` messages.
    fn weight_before(&self, count: usize) -> u64 {
        let Some(later) = count.checked_sub(1) else { return 0 };
        let bytes = size(&self.first) + later.checked_sub(1).map_or(0, |last| self.ends[last].1);
        CacheConfig::MESSAGE_OVERHEAD + bytes as u64 + later as u64 * SHARED_OVERHEAD
    }

    fn content(&self, index: usize) -> Content<'_> {
        let Some(later) = index.checked_sub(1) else {
            return (&self.first.key, &self.first.payload);
        };
        let start = later.checked_sub(1).map_or(0, |before| self.ends[before].1);
        let (key_end, end) = self.ends[later];
        (&self.contents[start..key_end], &self.contents[key_end..end])
    }

    fn get(&self, index: usize) -> BroadcastMessage {
        if index == 0 {
            return self.first.clone();
        }
        let (key, payload) = self.content(index);
        BroadcastMessage {
            id: id_after(self.first.id, index),
            key: Bytes::copy_from_slice(key),
            payload: Bytes::copy_from_slice(payload),
            ..self.first
        }
    }

    fn messages(&self) -> impl Iterator<Item = BroadcastMessage> {
        (0..self.len()).map(|index| self.get(index))
    }
}

fn size(message: &BroadcastMessage) -> usize {
    message.key.len() + message.payload.len()
}

/// Copies a small slice, so that it does not keep the read buffer alive. See [`COPY_BELOW`].
pub(crate) fn detach_from_buffer(bytes: &Bytes) -> Bytes {
    if bytes.len() < COPY_BELOW { Bytes::copy_from_slice(bytes) } else { bytes.clone() }
}

impl Hash for Cache {
    fn hash<H: Hasher>(&self, state: &mut H) {
        (&self.order, self.entries.len(), self.messages, self.bytes).hash(state);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::messaging::broadcast::tests::net;
    use crate::types::Duration;
    use alloc::vec;

    /// A run of one message.
    fn message(node: u64, sequence: u64, bytes: usize) -> [Arc<BroadcastMessage>; 1] {
        let payload = vec![sequence as u8; bytes].into();
        let key = vec![7; sequence as usize % 2 * usize::from(node == 3)].into();
        [Arc::new(BroadcastMessage { key, payload, ..net::message(node, sequence) })]
    }

    /// A run of node 3, with keys and payloads of different lengths.
    fn run(numbers: core::ops::RangeInclusive<u64>) -> Vec<Arc<BroadcastMessage>> {
        numbers.flat_map(|number| message(3, number, number as usize % 5)).collect()
    }

    /// Caches a run of this node that needs no acknowledgment.
    fn insert(cache: &mut Cache, run: &Run, at: Instant, config: &CacheConfig) -> u64 {
        cache.insert(run, Arrival { via: None, at, is_pinned: false }, &mut Pins::default(), config)
    }

    fn ranges(cache: &Cache) -> Vec<(u64, u64)> {
        cache.ranges().map(|range| (range.first, range.last)).collect()
    }

    #[test]
    fn consecutive_messages_share_entries_and_are_returned_unchanged() {
        let config = CacheConfig { messages: 640, ..CacheConfig::default() };
        let mut cache = Cache::default();
        let all = run(1..=645);
        assert_eq!(insert(&mut cache, &all[14..15], Instant::ZERO, &config), 0);
        assert_eq!(insert(&mut cache, &all[..640], Instant::ZERO, &config), 0);
        assert_eq!((cache.messages, ranges(&cache)), (640, vec![(1, 640)]), "each once");
        assert!(cache.entries.len() < 80, "{}", cache.entries.len());
        for message in &all[..640] {
            let onward = BroadcastMessage { hops: 2, ..BroadcastMessage::clone(message) };
            assert_eq!(cache.get(message.id), Some(onward));
        }
        assert!(!cache.contains(all[640].id));
        let evicted = insert(&mut cache, &all[640..], Instant::ZERO, &config);
        assert!((5..15).contains(&evicted) && cache.messages as u64 == 645 - evicted, "{evicted}");
    }

    #[test]
    fn taking_local_messages_splits_a_shared_entry() {
        let mut cache = Cache::default();
        let config = CacheConfig::default();
        let all = run(1..=10);
        insert(&mut cache, &all, Instant::ZERO, &config);
        assert!(
            cache
                .take_own(all[3].id, &mut Pins::default())
                .iter()
                .eq(all[..4].iter().map(|message| &**message))
        );
        assert_eq!(ranges(&cache), [(5, 10)]);
        assert_eq!(cache.get(all[8].id).unwrap().payload, all[8].payload);
        cache.expire(Instant::ZERO + config.age, &config);
        assert_eq!((cache.is_empty(), cache.messages, cache.bytes), (true, 0, 0));
    }

    #[test]
    fn oldest_messages_are_evicted_by_count_bytes_and_age() {
        let config = CacheConfig { messages: 3, bytes: 100, age: Duration::from_secs(10) };
        let mut cache = Cache::default();
        let at = Instant::from_secs;
        let cached = |cache: &Cache| cache.entries.keys().map(|id| id.sequence).collect::<Vec<_>>();
        assert_eq!(
            (1..=4).map(|n| insert(&mut cache, &message(1, n, 10), at(n), &config)).sum::<u64>(),
            1
        );
        assert_eq!(cached(&cache), [2, 3, 4]);
        assert_eq!(insert(&mut cache, &message(1, 5, 85), at(5), &config), 2, "by bytes");
        assert_eq!((cached(&cache), cache.bytes), (vec![4, 5], 95));
        cache.expire(at(14), &config);
        assert_eq!(cached(&cache), [5]);
        assert_eq!(
            insert(&mut cache, &message(1, 6, 1_000), at(15), &config),
            1,
            "larger than the whole cache"
        );
        assert!(cache.is_empty() && cache.bytes == 0);
    }

    #[test]
    fn pinning_again_undoes_a_release_within_and_across_entries() {
        let config = CacheConfig { messages: 640, ..CacheConfig::default() };
        let arrival = Arrival { via: None, at: Instant::ZERO, is_pinned: true };
        let all = run(1..=30);
        for (earlier, later) in
            (0..30).flat_map(|later| (0..later).map(move |earlier| (earlier, later)))
        {
            let mut cache = Cache::default();
            let mut pins = Pins::default();
            cache.insert(&all, arrival, &mut pins, &config);
            cache.release(all[earlier].id, &mut pins);
            let weight = pins.weight();

            cache.release(all[later].id, &mut pins);
            cache.pin_after(all[earlier].id, &mut pins);
            cache.expire(Instant::ZERO + config.age, &config);
            assert_eq!(pins.weight(), weight);
            assert!(all[earlier + 1..].iter().all(|message| cache.contains(message.id)));

            cache.release(all[29].id, &mut pins);
            assert!(cache.is_empty() && pins.weight() == 0);
        }
    }

    #[test]
    fn a_held_message_outlasts_the_age_limit_but_not_the_size_limit_and_is_not_listed() {
        let config = CacheConfig { messages: 5, ..CacheConfig::default() };
        let mut cache = Cache::default();
        for (node, sequence) in [(1, 1), (1, 2), (1, 3), (1, 4), (2, 9)] {
            insert(&mut cache, &message(node, sequence, 10), Instant::from_secs(sequence), &config);
        }
        let cached = |cache: &Cache| {
            Vec::from_iter((1..9).filter(|it| cache.contains(net::message(1, *it).id)))
        };

        let late = Instant::from_secs(9) + config.age;
        let mut held = OrderedMap::new();
        held.insert(net::message(1, 1).id.origin, 2);
        cache.expire_except(held, late, &config);
        assert_eq!((cached(&cache), ranges(&cache)), ([2, 3, 4].into(), Vec::new()));
        (6..=8).for_each(|it| _ = insert(&mut cache, &message(1, it, 10), late, &config));
        assert_eq!((cached(&cache), ranges(&cache)), ([3, 4, 6, 7, 8].into(), [(6, 8)].into()));

        cache.expire_except(OrderedMap::new(), late, &config);
        assert_eq!(cached(&cache), [6, 7, 8]);
    }

    #[test]
    fn the_weight_from_a_message_on_may_begin_within_an_entry() {
        let mut cache = Cache::default();
        insert(&mut cache, &run(1..=20), Instant::ZERO, &CacheConfig::default());
        insert(&mut cache, &message(1, 5, 10), Instant::ZERO, &CacheConfig::default());
        let weight = |first| cache.weight_from(net::message(3, first).id);
        assert!(weight(1) > weight(8) && weight(8) > weight(9));
        assert_eq!(weight(1), cache.pins_for(net::message(3, 1).id.origin).end());
        assert_eq!(weight(21), 0);
    }

    #[test]
    fn a_pinned_message_outlasts_the_limits_until_it_is_released() {
        let config = CacheConfig { messages: 2, ..CacheConfig::default() };
        let mut cache = Cache::default();
        let mut pins = Pins::default();
        let id = |sequence| net::message(1, sequence).id;
        for sequence in 1..=5 {
            let arrival = Arrival { via: None, at: Instant::from_secs(sequence), is_pinned: true };
            cache.insert(&message(1, sequence, 10), arrival, &mut pins, &config);
        }
        let weight = 10 + CacheConfig::MESSAGE_OVERHEAD;
        assert_eq!((ranges(&cache), pins.weight), (vec![(1, 5)], 5 * weight));
        assert_eq!(cache.first_from(id(3)), Some((3, 2 * weight)));
        cache.release(id(2), &mut pins);
        assert_eq!((ranges(&cache), cache.pinned_after(id(4))), (vec![(3, 5)], weight));
        cache.release(id(5), &mut pins);
        assert_eq!((ranges(&cache), pins.weight, cache.has_retained()), (vec![(4, 5)], 0, false));
    }

    #[test]
    fn a_shared_entry_is_read_in_batches_up_to_a_weight() {
        let mut cache = Cache::default();
        let all = run(1..=20);
        insert(&mut cache, &all, Instant::ZERO, &CacheConfig::default());
        let onward =
            |it: &Arc<BroadcastMessage>| BroadcastMessage { hops: 2, ..Clone::clone(&**it) };
        let [batch] = &cache.read(all[2].id, 10, u64::MAX, true)[..] else { panic!() };
        assert!(batch.is_valid_batch() && batch.unbatch().eq(all[2..10].iter().map(onward)));
        assert_eq!(cache.read(all[2].id, 10, 3 * SHARED_OVERHEAD, false).len(), 2);
        assert_eq!(cache.read(all[2].id, 10, 0, true).len(), 1);
    }

    #[test]
    fn cached_messages_are_listed_as_ranges() {
        let mut cache = Cache::default();
        let config = CacheConfig::default();
        for (node, n) in [(1, 1), (1, 2), (2, 3), (1, 4), (1, 3), (1, 9)] {
            insert(&mut cache, &message(node, n, 1), Instant::ZERO, &config);
            insert(&mut cache, &message(node, n, 1), Instant::ZERO, &config);
        }
        let ranges: Vec<_> =
            cache.ranges().map(|r| (r.origin.node.as_u64(), r.first, r.last)).collect();
        assert_eq!(ranges, [(1, 1, 4), (1, 9, 9), (2, 3, 3)]);
    }
}
