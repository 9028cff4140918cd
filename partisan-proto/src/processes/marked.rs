//! Messages of the library that share a mailbox with those of the application.

use alloc::vec::Vec;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::host::Service;
use super::topics::{EVENT_MARK, RECORD_HEAD};
use crate::types::read_flat;
use crate::wire::Destination;

/// The first bytes of one kind of message. No UTF-8 text begins with them, and another payload does
/// by chance only once in 2^64.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Mark([u8; 8]);

impl Mark {
    pub(crate) const fn new([first, second]: [u8; 2]) -> Self {
        Self([0xFF, first, second, 1, 0x9D, 0xC4, 0xE7, 0xB1])
    }

    /// Whether a payload begins with any mark.
    pub(crate) fn is_on(payload: &[u8]) -> bool {
        matches!(*payload, [_, first, second, ..] if payload.starts_with(&Self::new([first, second]).0))
    }

    /// Encodes a message of the library. Its types always serialize.
    pub(crate) fn write(self, message: &impl Serialize) -> Bytes {
        self.append(Vec::new(), message).into()
    }

    /// As [`Mark::write`], at the end of a buffer.
    pub(crate) fn append(self, mut buffer: Vec<u8>, message: &impl Serialize) -> Vec<u8> {
        buffer.extend_from_slice(&self.0);
        postcard::to_extend(message, buffer).unwrap_or_default()
    }

    /// Decodes a message. `None` if the payload is of another kind.
    pub(crate) fn read<'a, T: Deserialize<'a>>(self, payload: &'a [u8]) -> Option<T> {
        read_flat(payload.strip_prefix(&self.0)?).ok()
    }

    /// Decodes the beginning of a message, and returns the rest too.
    pub(crate) fn split<'a, T: Deserialize<'a>>(self, payload: &'a [u8]) -> Option<(T, &'a [u8])> {
        postcard::take_from_bytes(payload.strip_prefix(&self.0)?).ok()
    }
}

/// Whether a message is news from one [`Service`] to another, and carries nothing of the application.
#[inline]
pub(crate) fn is_between_servers(destination: &Destination, payload: &[u8]) -> bool {
    /// The servers of topics address each other by their identifiers.
    const TOPIC_NEWS: Mark = Mark::new(*b"tn");
    /// Behind this mark, the variant `OFFER` carries a message of the application.
    const MEMBER_NEWS: Mark = Mark::new(*b"gn");
    const OFFER: u8 = 2;
    match destination {
        Destination::Inbox => false,
        Destination::Process(_) => payload.starts_with(&TOPIC_NEWS.0),
        Destination::Name(_) => {
            destination.as_name().is_some_and(|name| Service::NAMES.contains(&name))
                && MEMBER_NEWS.split(payload).is_none_or(|(variant, _): (u8, _)| variant != OFFER)
        }
    }
}

/// Whether any message begins with a publication: a record with a marked event.
#[inline]
pub(crate) fn is_publication(payload: &[u8]) -> bool {
    is_record(payload) && payload.get(RECORD_HEAD..).is_some_and(|it| it.starts_with(&EVENT_MARK.0))
}

/// Whether a message for a courier of topics is a publication.
#[inline]
pub(crate) const fn is_record(payload: &[u8]) -> bool {
    matches!(payload, [0x70, ..])
}
