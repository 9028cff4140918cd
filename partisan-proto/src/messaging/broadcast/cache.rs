//! The payload cache, from which a node serves its neighbors' GRAFT requests.
//!
//! Small consecutive messages that arrive at the same time share one entry and one buffer, which
//! avoids an allocation per message. They are also evicted together, so a full cache may be below
//! its limits by up to one entry (see [`MAX_ENTRY_DIVISOR`]).

use alloc::collections::VecDeque;
use alloc::vec::Vec;
use core::hash::{Hash, Hasher};

use bytes::Bytes;

use super::run::{Run, follows, id_after, last_id};
use crate::config::CacheConfig;
use crate::types::ordered::OrderedMap;
use crate::types::{Duration, Instant, MessageId, NodeId};
use crate::wire::{BatchCursor, BroadcastMessage, Range};

/// Payloads below this size, in bytes, are copied before they are cached, because a slice would
/// keep the whole read buffer alive.
const COPY_BELOW: usize = 16 << 10;
/// An entry with several messages is limited to the cache's capacity divided by this, both in
/// messages and in bytes.
const MAX_ENTRY_DIVISOR: usize = 64;

/// A FIFO cache of messages, bounded by count, bytes and age.
#[derive(Debug, Default)]
pub(super) struct Cache {
    /// Keyed by the ID of each entry's first message. Entries do not overlap.
    entries: OrderedMap<MessageId, Entry>,
    /// The entries in the order of arrival.
    order: VecDeque<(Instant, MessageId)>,
    messages: usize,
    bytes: usize,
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
    pub(super) fn insert(
        &mut self,
        mut run: &Run,
        via: Option<NodeId>,
        now: Instant,
        config: &CacheConfig,
    ) -> u64 {
        self.expire(now, config);
        let last = last_id(run);
        if let [batch] = run
            && batch.is_batch()
        {
            let mut cursor = BatchCursor::default();
            // `{ cursor }` is a copy, so this peeks at the next message without advancing.
            while let Some(next) = batch.read_next(&mut { cursor }) {
                let rest = Rest { next: &next, last, contents: batch.records(cursor) };
                cursor = batch.skip(cursor, self.insert_some(rest, via, now, config));
            }
        } else {
            while let Some(next) = run.first() {
                let contents = run.iter().map(|message| (&message.key[..], &message.payload[..]));
                run = &run[self.insert_some(Rest { next, last, contents }, via, now, config)..];
            }
        }
        let before = self.messages;
        while self.messages > config.messages || self.bytes > config.bytes {
            self.remove_oldest();
        }
        (before - self.messages) as u64
    }

    /// Caches the leading messages of `rest`, at least one. Returns how many.
    fn insert_some<'a>(
        &mut self,
        rest: Rest<'a, impl Iterator<Item = Content<'a>> + Clone>,
        via: Option<NodeId>,
        now: Instant,
        config: &CacheConfig,
    ) -> usize {
        let next = rest.next;
        let appended = self.append(rest, via, now, config);
        // A message that was not appended starts a new entry, unless it is already cached.
        if appended == 0 && !self.contains(next.id) {
            self.messages += 1;
            self.bytes += size(next);
            self.entries.insert(next.id, Entry::new(next, via));
            self.order.push_back((now, next.id));
        }
        appended.max(1)
    }

    /// Appends as much of `rest` as fits to the newest entry, if it continues that entry. Returns
    /// how many messages were appended.
    fn append<'a>(
        &mut self,
        Rest { next, last, contents }: Rest<'a, impl Iterator<Item = Content<'a>> + Clone>,
        via: Option<NodeId>,
        now: Instant,
        config: &CacheConfig,
    ) -> usize {
        // Only an entry created at this instant may grow, because its messages expire together.
        let Some(&(_, newest)) = self.order.back().filter(|(at, _)| *at == now) else { return 0 };
        let is_cached = self.entries.range(next.id..=last).next().is_some();
        let is_continued = |entry: &&mut Entry| {
            !is_cached && entry.via == via && follows(&entry.first, entry.len(), next)
        };
        let Some(entry) = self.entries.get_mut(&newest).filter(is_continued) else { return 0 };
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
        count
    }

    /// Removes messages that have reached the age limit.
    pub(super) fn expire(&mut self, now: Instant, config: &CacheConfig) {
        while self.order.front().is_some_and(|(at, _)| now.since(*at) >= config.age) {
            self.remove_oldest();
        }
    }

    fn remove_oldest(&mut self) {
        if let Some((_, id)) = self.order.pop_front() {
            self.remove(id);
        }
    }

    fn remove(&mut self, first: MessageId) -> Option<Entry> {
        let entry = self.entries.remove(&first)?;
        self.messages -= entry.len();
        self.bytes -= entry.bytes();
        Some(entry)
    }

    /// Removes and returns this node's own messages up to `last`, the oldest first.
    pub(super) fn take_own(&mut self, last: MessageId) -> Vec<BroadcastMessage> {
        let entries = self.entries.range(MessageId { sequence: 0, ..last }..=last);
        let ids: Vec<MessageId> = entries.map(|(id, _)| *id).collect();
        let mut removed = Vec::new();
        for id in &ids {
            let Some(entry) = self.remove(*id) else { continue };
            let mut messages = (0..entry.len()).map(|index| entry.get(index)).peekable();
            removed.extend(core::iter::from_fn(|| messages.next_if(|message| message.id <= last)));
            // The rest of the entry stays cached, at the same position in the eviction order.
            let Some(first) = messages.next() else { continue };
            let mut rest = Entry::new(&first, entry.via);
            messages.for_each(|message| rest.push((&message.key, &message.payload)));
            self.messages += rest.len();
            self.bytes += rest.bytes();
            self.entries.insert(first.id, rest);
            self.order.iter_mut().filter(|(_, it)| it == id).for_each(|(_, it)| *it = first.id);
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

    pub(super) fn contains(&self, id: MessageId) -> bool {
        self.find(id).is_some()
    }

    /// Returns a cached message ready for forwarding, with its hop count incremented.
    pub(super) fn get(&self, id: MessageId) -> Option<BroadcastMessage> {
        let message = self.find(id).map(|(entry, index)| entry.get(index))?;
        Some(BroadcastMessage { hops: message.hops.saturating_add(1), ..message })
    }

    /// How long messages currently stay in the cache. This can be less than the age limit when the
    /// cache is full.
    pub(super) fn retention(&self, now: Instant, config: &CacheConfig) -> Duration {
        let oldest = self.order.front().filter(|_| self.is_full(config));
        oldest.map_or(config.age, |(at, _)| now.since(*at).min(config.age))
    }

    /// Whether the cache lacks space for an average message, or for a shared entry of maximum size.
    fn is_full(&self, config: &CacheConfig) -> bool {
        let average_size = self.bytes / self.messages.max(1);
        self.messages + config.messages / MAX_ENTRY_DIVISOR >= config.messages
            || self.bytes + average_size.max(config.bytes / MAX_ENTRY_DIVISOR) > config.bytes
    }

    /// The neighbor that first sent a cached message, or `Some(None)` if this node broadcast it.
    pub(super) fn via(&self, id: MessageId) -> Option<Option<NodeId>> {
        self.find(id).map(|(entry, _)| entry.via)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// All cached messages, as ranges of sequence numbers by origin.
    pub(super) fn ranges(&self) -> impl Iterator<Item = Range> {
        let mut ranges = self.entries.values().map(Entry::range).peekable();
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

impl Entry {
    fn new(message: &BroadcastMessage, via: Option<NodeId>) -> Self {
        let key = detach_from_buffer(&message.key);
        let payload = detach_from_buffer(&message.payload);
        let first = BroadcastMessage { key, payload, ..*message };
        Self { first, contents: Vec::new(), ends: Vec::new(), via }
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

    const fn range(&self) -> Range {
        let MessageId { origin, sequence: first } = self.first.id;
        Range { origin, first, last: first + self.ends.len() as u64 }
    }

    fn get(&self, index: usize) -> BroadcastMessage {
        let Some(later) = index.checked_sub(1) else { return self.first.clone() };
        let start = later.checked_sub(1).map_or(0, |before| self.ends[before].1);
        let (key_end, end) = self.ends[later];
        BroadcastMessage {
            id: id_after(self.first.id, index),
            key: Bytes::copy_from_slice(&self.contents[start..key_end]),
            payload: Bytes::copy_from_slice(&self.contents[key_end..end]),
            ..self.first
        }
    }
}

fn size(message: &BroadcastMessage) -> usize {
    message.key.len() + message.payload.len()
}

/// Copies a small slice, so that it does not keep the read buffer alive. See [`COPY_BELOW`].
pub(super) fn detach_from_buffer(bytes: &Bytes) -> Bytes {
    if bytes.len() < COPY_BELOW { Bytes::copy_from_slice(bytes) } else { bytes.clone() }
}

impl Hash for Cache {
    fn hash<H: Hasher>(&self, state: &mut H) {
        (&self.order, self.messages, self.bytes).hash(state);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::messaging::broadcast::tests::net;
    use alloc::sync::Arc;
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

    fn ranges(cache: &Cache) -> Vec<(u64, u64)> {
        cache.ranges().map(|range| (range.first, range.last)).collect()
    }

    #[test]
    fn consecutive_messages_share_entries_and_are_returned_unchanged() {
        let config = CacheConfig { messages: 640, ..CacheConfig::default() };
        let mut cache = Cache::default();
        let all = run(1..=645);
        assert_eq!(cache.insert(&all[14..15], None, Instant::ZERO, &config), 0);
        assert_eq!(cache.insert(&all[..640], None, Instant::ZERO, &config), 0);
        assert_eq!((cache.messages, ranges(&cache)), (640, vec![(1, 640)]), "each once");
        assert!(cache.entries.len() < 80, "{}", cache.entries.len());
        for message in &all[..640] {
            let onward = BroadcastMessage { hops: 2, ..BroadcastMessage::clone(message) };
            assert_eq!(cache.get(message.id), Some(onward));
        }
        assert!(!cache.contains(all[640].id));
        let evicted = cache.insert(&all[640..], None, Instant::ZERO, &config);
        assert!((5..15).contains(&evicted) && cache.messages as u64 == 645 - evicted, "{evicted}");
    }

    #[test]
    fn taking_local_messages_splits_a_shared_entry() {
        let mut cache = Cache::default();
        let config = CacheConfig::default();
        let all = run(1..=10);
        cache.insert(&all, None, Instant::ZERO, &config);
        assert!(cache.take_own(all[3].id).iter().eq(all[..4].iter().map(|message| &**message)));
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
            (1..=4).map(|n| cache.insert(&message(1, n, 10), None, at(n), &config)).sum::<u64>(),
            1
        );
        assert_eq!(cached(&cache), [2, 3, 4]);
        assert_eq!(cache.insert(&message(1, 5, 85), None, at(5), &config), 2, "by bytes");
        assert_eq!((cached(&cache), cache.bytes), (vec![4, 5], 95));
        cache.expire(at(14), &config);
        assert_eq!(cached(&cache), [5]);
        assert_eq!(
            cache.insert(&message(1, 6, 1_000), None, at(15), &config),
            1,
            "larger than the whole cache"
        );
        assert!(cache.is_empty() && cache.bytes == 0);
    }

    #[test]
    fn a_full_cache_reports_its_actual_retention_time() {
        let config = CacheConfig { messages: 3, ..CacheConfig::default() };
        let mut cache = Cache::default();
        for second in 0..6 {
            let cached = cache.retention(Instant::from_secs(second), &config);
            let full = Duration::from_secs(3);
            assert_eq!(cached, if second < 3 { config.age } else { full });
            cache.insert(&message(1, second, 10), None, Instant::from_secs(second), &config);
        }
        assert_eq!(cache.retention(Instant::from_secs(1_000), &config), config.age);
    }

    #[test]
    fn cached_messages_are_listed_as_ranges() {
        let mut cache = Cache::default();
        let config = CacheConfig::default();
        for (node, n) in [(1, 1), (1, 2), (2, 3), (1, 4), (1, 3), (1, 9)] {
            cache.insert(&message(node, n, 1), None, Instant::ZERO, &config);
            cache.insert(&message(node, n, 1), None, Instant::ZERO, &config);
        }
        let ranges: Vec<_> =
            cache.ranges().map(|r| (r.origin.node.as_u64(), r.first, r.last)).collect();
        assert_eq!(ranges, [(1, 1, 4), (1, 9, 9), (2, 3, 3)]);
    }
}
