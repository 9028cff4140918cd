//! A small replicated last-writer-wins store, as an application could build on broadcasts. It backs
//! a broadcast handler whose messages the application stores, and responds to the node's queries.
//!
//! The store maps a few keys to their newest entries. An anti-entropy exchange makes two stores
//! converge: one sends all its versions, and the other returns its newer ones ([`StoreMessage`]).

use bytes::{Buf, BufMut, Bytes};
use partisan_proto::config::{HandlerOptions, StoreConfig};
use partisan_proto::interface::{ExchangeId, Fetched, Merged};
use partisan_proto::internals::types::ordered::OrderedMap;
use partisan_proto::types::{HandlerId, HandlerName};

/// The name of the handler whose messages the simulated applications store.
pub const HANDLER: &str = "store";

/// The number of keys. It is small, so that newer entries often supersede older ones.
pub const KEYS: u8 = 8;

/// The validated name of the handler.
///
/// # Panics
/// Never: the name is valid.
#[must_use]
pub fn handler_name() -> HandlerName {
    HandlerName::new(HANDLER).expect("the name is valid")
}

/// The ID of the handler.
#[must_use]
pub fn handler() -> HandlerId {
    HandlerId::of(&handler_name())
}

/// How the handler is configured.
#[must_use]
pub fn options() -> HandlerOptions {
    HandlerOptions { store: StoreConfig::Application, ..HandlerOptions::default() }
}

/// An entry. Versions are unique, so of two entries for one key one is always newer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Entry {
    /// The version, greater than the version of every entry that any node wrote before.
    pub version: u64,
    /// The key to which it was written.
    pub key: u8,
}

const ENTRY: usize = 9;

impl Entry {
    /// The key of the entry's broadcast message: the store key and the version.
    #[doc(alias = "broadcast key")]
    #[must_use]
    pub fn subject(self) -> Bytes {
        let mut out = Vec::with_capacity(ENTRY);
        out.put_u8(self.key);
        out.put_u64(self.version);
        out.into()
    }

    /// The entry whose broadcast message has this key.
    #[must_use]
    pub fn of_subject(mut subject: &[u8]) -> Option<Self> {
        if subject.len() != ENTRY {
            return None;
        }
        let key = subject.get_u8();
        Some(Self { key, version: subject.get_u64() })
    }

    /// The payload of the entry's broadcast message. It is derived from the version, so that
    /// receivers can verify it.
    #[must_use]
    pub fn payload(self) -> Bytes {
        let value = crate::draw::mix(self.version);
        let length = 8 + (value % 64) as usize;
        value.to_be_bytes().into_iter().cycle().take(length).collect()
    }
}

/// The store of one node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Store(OrderedMap<u8, u64>);

impl Store {
    /// The entries of the store, by key.
    pub fn entries(&self) -> impl Iterator<Item = Entry> {
        self.0.iter().map(|(key, version)| Entry { version: *version, key: *key })
    }

    /// Stores an entry if it is newer, and returns whether it was (Erlang's `merge/2` callback).
    pub fn put(&mut self, entry: Entry) -> bool {
        let version = self.0.entry(entry.key).or_default();
        let newer = entry.version > *version;
        *version = entry.version.max(*version);
        newer
    }

    /// Like [`Store::put`], with the key and the payload of a broadcast message.
    pub fn merge(&mut self, subject: &[u8], payload: &[u8]) -> Merged {
        match Entry::of_subject(subject).filter(|entry| entry.payload() == payload) {
            Some(entry) if self.put(entry) => Merged::New,
            Some(_) => Merged::Stale,
            None => Merged::Invalid,
        }
    }

    /// Whether the store has this entry or a newer one (Erlang's `is_stale/1` callback).
    #[must_use]
    pub fn is_stale(&self, subject: &[u8]) -> bool {
        let known = |entry: Entry| self.0.get(&entry.key).is_some_and(|v| *v >= entry.version);
        Entry::of_subject(subject).is_none_or(known)
    }

    /// The payload for this broadcast key, if the entry is current (Erlang's `graft/1` callback).
    #[must_use]
    pub fn fetch(&self, subject: &[u8]) -> Fetched {
        let Some(entry) = Entry::of_subject(subject) else {
            return Fetched::Missing;
        };
        match self.0.get(&entry.key) {
            Some(version) if *version == entry.version => Fetched::Found(entry.payload()),
            Some(version) if *version > entry.version => Fetched::Stale,
            _ => Fetched::Missing,
        }
    }

    /// The entries that are newer here than in `others`.
    fn newer_than(&self, others: &[Entry]) -> Vec<Entry> {
        let theirs = |key| others.iter().find(|other| other.key == key);
        let newer = |entry: &Entry| theirs(entry.key).is_none_or(|t| t.version < entry.version);
        self.entries().filter(newer).collect()
    }
}

/// A message between two stores during an exchange.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StoreMessage {
    /// All entries of the store that starts the exchange.
    Holdings(ExchangeId, Vec<Entry>),
    /// The entries that are newer at the other store. This ends the exchange.
    Newer(ExchangeId, Vec<Entry>),
}

const MAGIC: u32 = 0x5354_4f52;
const HEADER: usize = 13;

impl StoreMessage {
    /// Encodes the message.
    #[must_use]
    pub fn write(&self) -> Bytes {
        let (tag, exchange, entries) = match self {
            Self::Holdings(exchange, entries) => (0, exchange, entries),
            Self::Newer(exchange, entries) => (1, exchange, entries),
        };
        let mut out = Vec::with_capacity(HEADER + ENTRY * entries.len());
        out.put_u32(MAGIC);
        out.put_u8(tag);
        out.put_u64(exchange.0);
        entries.iter().for_each(|entry| out.put_slice(&entry.subject()));
        out.into()
    }

    /// Decodes a message; `None` if the bytes are not a store message.
    #[must_use]
    pub fn read(mut bytes: &[u8]) -> Option<Self> {
        if bytes.len() < HEADER || bytes.get_u32() != MAGIC {
            return None;
        }
        let tag = bytes.get_u8();
        let exchange = ExchangeId(bytes.get_u64());
        let entries: Option<Vec<_>> = bytes.chunks(ENTRY).map(Entry::of_subject).collect();
        match tag {
            0 => Some(Self::Holdings(exchange, entries?)),
            1 => Some(Self::Newer(exchange, entries?)),
            _ => None,
        }
    }
}

impl Store {
    /// The first message of an exchange.
    #[must_use]
    pub fn begin(&self, exchange: ExchangeId) -> StoreMessage {
        StoreMessage::Holdings(exchange, self.entries().collect())
    }

    /// Merges the entries of another store. Returns the entries that are newer here.
    pub fn compare(&mut self, theirs: &[Entry]) -> Vec<Entry> {
        let newer = self.newer_than(theirs);
        theirs.iter().for_each(|entry| _ = self.put(*entry));
        newer
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(key: u8, version: u64) -> Entry {
        Entry { version, key }
    }

    fn store(entries: &[(u8, u64)]) -> Store {
        let mut store = Store::default();
        entries.iter().for_each(|(key, version)| _ = store.put(entry(*key, *version)));
        store
    }

    #[test]
    fn the_newest_entry_of_a_key_wins() {
        let mut store = store(&[(1, 5)]);
        let mut merge = |e: Entry| store.merge(&e.subject(), &e.payload());

        assert_eq!(merge(entry(1, 4)), Merged::Stale);
        assert_eq!(merge(entry(1, 6)), Merged::New);
        assert_eq!(merge(entry(1, 6)), Merged::Stale);

        let forged = store.merge(&entry(1, 7).subject(), &entry(1, 8).payload());
        assert_eq!(forged, Merged::Invalid);
        assert_eq!(store.entries().collect::<Vec<_>>(), [entry(1, 6)]);
    }

    #[test]
    fn stale_and_fetch_queries_compare_versions() {
        // Each pair is a key and its version.
        let store = store(&[(1, 5)]);
        let stale = [(1, 4), (1, 5), (1, 6), (2, 1)].map(|(k, v)| entry(k, v).subject());
        assert_eq!(stale.map(|subject| store.is_stale(&subject)), [true, true, false, false]);

        assert_eq!(store.fetch(&entry(1, 4).subject()), Fetched::Stale);
        assert_eq!(store.fetch(&entry(1, 5).subject()), Fetched::Found(entry(1, 5).payload()));
        assert_eq!(store.fetch(&entry(1, 6).subject()), Fetched::Missing);
        assert_eq!(store.fetch(b"?"), Fetched::Missing);
    }

    #[test]
    fn an_anti_entropy_exchange_makes_two_stores_converge() {
        // Each pair is a key and its version.
        let mut here = store(&[(1, 5), (2, 9), (3, 1)]);
        let mut there = store(&[(1, 6), (2, 8), (4, 2)]);

        let message = StoreMessage::read(&here.begin(ExchangeId(7)).write());
        let Some(StoreMessage::Holdings(exchange, theirs)) = message else {
            panic!("{message:?}");
        };

        let reply = StoreMessage::Newer(exchange, there.compare(&theirs));
        assert_eq!(reply, StoreMessage::Newer(ExchangeId(7), vec![entry(1, 6), entry(4, 2)]));
        assert_eq!(StoreMessage::read(&reply.write()), Some(reply.clone()));

        let StoreMessage::Newer(_, newer) = reply else { unreachable!() };
        here.compare(&newer);
        assert_eq!(here, there);

        assert_eq!(StoreMessage::read(b"something else, of whatever kind"), None);
    }
}
