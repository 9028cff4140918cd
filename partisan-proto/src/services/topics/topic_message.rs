//! A publication that is not decoded yet, with the name of its topic.

use core::fmt;

use bytes::Bytes;
use serde::Deserialize;

use super::{EVENT_MARK, MESSAGE, TopicEvent};
use crate::types::{ReadError, read_whole};

/// A publication as the subscriber of a [pattern](super#patterns) gets it. The topics that match may have
/// different types, so it is not decoded.
#[derive(Clone, PartialEq, Eq)]
pub struct TopicMessage {
    /// The name, the byte [`MESSAGE`] and the payload. One buffer saves an allocation.
    bytes: Bytes,
    name_len: usize,
}

impl TopicMessage {
    /// Reads a message to a subscriber. `None` for any other message. It is copied, so keeping it does not keep
    /// the batch in which it has arrived.
    ///
    /// A process with several subscriptions learns from `TopicEvent::<()>::read` which one a loss belongs to.
    #[inline]
    #[must_use]
    pub fn read(payload: &[u8]) -> Option<TopicEvent<Self>> {
        let (name, event) = EVENT_MARK.split::<&[u8]>(payload)?;
        let [MESSAGE, ..] = event else { return Some(TopicEvent::read_notice(event)) };
        let bytes = Bytes::copy_from_slice(&payload[payload.len() - event.len() - name.len()..]);
        Some(TopicEvent::Message(Self { bytes, name_len: name.len() }))
    }

    /// The name of the topic to which it was published.
    #[must_use]
    pub fn topic(&self) -> &str {
        // Only a corrupt node sends a name that is not UTF-8.
        core::str::from_utf8(&self.bytes[..self.name_len]).unwrap_or("\u{FFFD}")
    }

    /// The message as postcard has encoded it, with its [trailer](crate::types::write_checked). If a `Vec<u8>` or
    /// `Bytes` was published, that begins with its length, and `decode::<&[u8]>()` borrows the bytes alone.
    #[inline]
    #[must_use]
    pub fn payload(&self) -> &[u8] {
        &self.bytes[self.name_len + 1..]
    }

    /// Decodes the message.
    ///
    /// # Errors
    /// It does not decode as `T`, or was written as another type.
    #[inline]
    pub fn decode<'a, T: Deserialize<'a>>(&'a self) -> Result<T, ReadError> {
        Ok(read_whole(self.payload())?)
    }
}

/// A payload may hold secrets, so this shows only its length.
impl fmt::Debug for TopicMessage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "TopicMessage({:?}, {} bytes)", self.topic(), self.payload().len())
    }
}
