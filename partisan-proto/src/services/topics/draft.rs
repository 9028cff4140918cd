//! A publication that a driver sends itself.

use alloc::vec::Vec;
use core::mem;

use bytes::{Buf, Bytes};
use serde::Serialize;

use super::messages::{Run, Stamp};
use super::progress::POLL_INTERVAL;
use super::{TopicName, TopicRefusal, record};
use crate::interface::Lane;
use crate::types::{CommandError, Duration, Instant, ProcessId, into_payload};

/// The capacity, in bytes, with which a draft starts. Growing from nothing would take several allocations.
const FIRST_CAPACITY: usize = 256;
/// The capacity, in bytes, that a draft keeps for its next publication.
const MAX_RETAINED_BYTES: usize = 4 << 10;

/// How many bytes of its event a shared copy has in its first part. That part then suffices to
/// recognize a publication.
const UNSHARED_BYTES: usize = 16;

/// A publication that the driver sends itself, bypassing the server's mailbox. See
/// [`TopicServer::begin_publication`](super::TopicServer::begin_publication).
///
/// The message is serialized once, and the stamp of each copy precedes it. A draft keeps
/// the memory of a short publication for the next one, which must be to the same topic.
#[derive(Debug, Default)]
#[doc(hidden)]
pub struct Draft {
    /// Room for the head of a record, and then the event.
    bytes: Vec<u8>,
    /// The event in two parts, once its copies share it.
    shared: Option<(Bytes, Bytes)>,
    /// The length of each copy.
    copy_len: usize,
    /// The forwarders that get a copy, each with the sequence stamp of that copy.
    pub(super) copies: Vec<(ProcessId, Stamp)>,
    /// The forwarders whose copies must not be sent at once, because they could overtake others.
    /// They are sorted.
    pub(super) delayed: Vec<ProcessId>,
    /// The table index of the last publication's topic, which saves the next lookup.
    pub(super) index: usize,
    /// If the topic itself had no forwarder at the last lookup: the server, and how many topics it had added.
    pub(super) cached_miss: Option<(Run, u64)>,
    /// The patterns that match the topic, each with its table index, and whether the publication has been numbered for it.
    pub(super) patterns: Vec<(TopicName, usize, bool)>,
    /// The server whose patterns these are, and the version of its trie.
    pub(super) matched_in: (Run, u64),
}

/// The numbered copies of a [`Draft`] for its topic or for one pattern; for drivers.
#[derive(Clone, Copy, Debug)]
#[doc(hidden)]
pub struct Dispatch {
    /// The lane on which to send them.
    pub lane: Lane,
    /// The table index of that topic or pattern.
    pub(super) index: usize,
}

impl Draft {
    /// Serializes the message of the next publication.
    ///
    /// # Errors
    /// [`TopicRefusal::Encode`]; [`TopicRefusal::MessageTooLong`].
    pub fn write(
        &mut self,
        topic: &TopicName,
        message: &(impl Serialize + ?Sized),
    ) -> Result<(), TopicRefusal> {
        if self.bytes.capacity() == 0 {
            self.bytes = Vec::with_capacity(FIRST_CAPACITY);
        }
        self.bytes.resize(record::HEAD, 0);
        self.bytes = topic.append(mem::take(&mut self.bytes), message)?;
        self.shared = None;
        self.copy_len = self.bytes.len();
        Ok(())
    }

    /// The patterns that must get the publication.
    #[inline]
    pub fn patterns(&self) -> impl ExactSizeIterator<Item = &TopicName> {
        self.patterns.iter().map(|(pattern, ..)| pattern)
    }

    /// Whether the publication has yet to be numbered for one of them.
    #[inline]
    #[must_use]
    pub fn has_patterns_left(&self) -> bool {
        self.patterns.iter().any(|(.., is_numbered)| !is_numbered)
    }

    /// Frees the memory of a long publication.
    #[inline]
    pub fn release(&mut self) {
        self.shared = None;
        if self.bytes.capacity() > MAX_RETAINED_BYTES {
            self.bytes = Vec::new();
        }
    }

    /// Whether no copy is left to send.
    #[must_use]
    pub const fn is_for_nobody(&self) -> bool {
        self.copies.is_empty()
    }

    /// Calls `try_send` with each forwarder and its copy. Returns the copies for which it returned
    /// `false`, and those that must wait, each in two parts. The driver may join copies for one forwarder into one
    /// message, by appending each to the one before it.
    #[inline]
    pub fn send(
        &mut self,
        mut try_send: impl FnMut(ProcessId, &[u8]) -> bool,
    ) -> Vec<(ProcessId, [Bytes; 2])> {
        let mut unsent = Vec::new();
        for (forwarder, stamp) in self.copies.drain(..) {
            if let Some((head, event)) = self.bytes.split_first_chunk_mut() {
                *head = record::head(stamp, event.len());
            }
            if self.delayed.binary_search(&forwarder).is_ok() || !try_send(forwarder, &self.bytes) {
                unsent.push((forwarder, [Bytes::copy_from_slice(&self.bytes), Bytes::new()]));
            }
        }
        unsent
    }

    /// The length of each copy, in bytes.
    #[doc(hidden)]
    #[must_use]
    pub const fn copy_len(&self) -> usize {
        self.copy_len
    }

    /// Like [`Draft::send`], but with the copies of [`Draft::take_shared`].
    #[doc(hidden)]
    pub fn send_shared(
        &mut self,
        mut try_send: impl FnMut(ProcessId, &[Bytes; 2]) -> bool,
    ) -> Vec<(ProcessId, [Bytes; 2])> {
        let delayed = mem::take(&mut self.delayed);
        let copies = self.take_shared();
        copies
            .filter(|(to, copy)| delayed.binary_search(to).is_ok() || !try_send(*to, copy))
            .collect()
    }

    /// Takes the copies. Each has two parts, and all of them share the memory of the second one.
    #[doc(hidden)]
    pub fn take_shared(&mut self) -> impl Iterator<Item = (ProcessId, [Bytes; 2])> {
        let (start, rest) = &*self.shared.get_or_insert_with(|| {
            let mut event = into_payload(mem::take(&mut self.bytes));
            event.advance(record::HEAD.min(event.len()));
            (event.split_to(UNSHARED_BYTES.min(event.len())), event)
        });
        let length = start.len() + rest.len();

        self.copies.drain(..).map(move |(forwarder, stamp)| {
            let first = [&record::head(stamp, length)[..], start].concat();
            (forwarder, [first.into(), rest.clone()])
        })
    }
}

/// A copy of a [`Draft`] that could not be sent at once; for drivers. See
/// [`TopicServer::way_of`](super::TopicServer::way_of).
#[derive(Clone, Copy, Debug)]
#[doc(hidden)]
pub struct WaitingCopy<'a> {
    pub(super) topic: &'a TopicName,
    pub(super) forwarder: ProcessId,
    pub(super) lane: Lane,
    pub(super) since: Instant,
}

impl<'a> WaitingCopy<'a> {
    /// Describes the copy of a publication for `forwarder`, which could not be sent on `lane` at `now`.
    #[must_use]
    pub const fn new(now: Instant, topic: &'a TopicName, forwarder: ProcessId, lane: Lane) -> Self {
        Self { topic, forwarder, lane, since: now }
    }
}

/// What a driver must do with one node's copy of a publication.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[doc(hidden)]
pub enum CopyWay {
    /// Send it without a relay, as soon as there is room.
    Direct,
    /// Send it through other nodes, as soon as there is room.
    Relayed,
    /// Do not send it yet.
    Later,
    /// Drop it. The subscribers will learn of the loss.
    PassedOver,
}

impl CopyWay {
    /// The time after which the driver asks again, if the copy is not sent yet.
    #[must_use]
    pub const fn pause(self) -> Duration {
        match self {
            Self::Later => Duration::from_millis(5),
            Self::Direct | Self::Relayed | Self::PassedOver => POLL_INTERVAL,
        }
    }

    /// Decides what to do with a copy whose send has failed.
    ///
    /// # Errors
    /// Returns `error` if no retry can succeed. Pass it to the publisher.
    pub fn after(self, error: CommandError) -> Result<Self, CommandError> {
        use CommandError::{Disconnected, NotYetConnected, UnknownNode, Unreachable};
        match (self, &error) {
            _ if error.is_permanent() => Err(error),
            (
                Self::Direct,
                Disconnected(_) | NotYetConnected(_) | UnknownNode(_) | Unreachable { .. },
            ) => Ok(Self::Later),
            _ => Ok(Self::PassedOver),
        }
    }
}
