//! A publication that a driver sends itself.

use alloc::vec::Vec;
use core::mem;

use bytes::Bytes;
use serde::Serialize;

use super::news::Stamp;
use super::{TopicName, TopicRefusal, record};
use crate::types::ProcessId;

/// The capacity, in bytes, that a draft keeps for its next publication.
const KEEP: usize = 4 << 10;

/// A publication that passes no mailbox on its own node; for drivers. See
/// [`TopicServer::begin_publication`](super::TopicServer::begin_publication).
///
/// The message is serialized once, and the stamp of each copy is written in front of it. A draft
/// keeps its memory for the next publication.
#[derive(Debug, Default)]
pub struct Draft {
    /// Room for the head of a record, and then the event.
    bytes: Vec<u8>,
    pub(super) copies: Vec<(ProcessId, Stamp)>,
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
        self.copies.clear();
        self.bytes.resize(record::HEAD, 0);
        self.bytes = topic.append(mem::take(&mut self.bytes), message)?;
        Ok(())
    }

    /// Whether the publication goes to no node.
    #[must_use]
    pub const fn is_for_nobody(&self) -> bool {
        self.copies.is_empty()
    }

    /// Calls `try_send` with each courier and its copy. Returns the copies for which it returned
    /// `false`. The driver may join copies for one courier into one message, by appending each to the
    /// one before it.
    #[inline]
    pub fn send(
        &mut self,
        mut try_send: impl FnMut(ProcessId, &[u8]) -> bool,
    ) -> Vec<(ProcessId, Bytes)> {
        let mut unsent = Vec::new();
        for (courier, stamp) in self.copies.drain(..) {
            if let Some((head, event)) = self.bytes.split_first_chunk_mut() {
                *head = record::head(stamp, event.len());
            }
            if !try_send(courier, &self.bytes) {
                unsent.push((courier, Bytes::copy_from_slice(&self.bytes)));
            }
        }
        if self.bytes.capacity() > KEEP {
            self.bytes = Vec::new();
        }
        unsent
    }
}
