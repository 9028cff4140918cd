//! A publication that a driver sends itself.

use alloc::vec::Vec;
use core::mem;

use bytes::Bytes;
use serde::Serialize;

use super::news::{CourierNews, Stamp};
use super::{TopicName, TopicRefusal};
use crate::types::ProcessId;

/// The greatest length of what precedes the event in a message to a courier, in bytes.
const HEAD_MAX: usize = 32;
/// The capacity, in bytes, that a draft keeps for its next publication.
const KEEP: usize = 4 << 10;

/// A publication that passes no mailbox on its own node; for drivers. See
/// [`TopicServer::begin_publication`](super::TopicServer::begin_publication).
///
/// The message is serialized once, and the stamp of each copy is written in front of it. A draft
/// keeps its memory for the next publication.
#[derive(Debug, Default)]
pub struct Draft {
    /// Room for a stamp, and then the event.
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
        self.bytes.resize(HEAD_MAX, 0);
        self.bytes = topic.append(mem::take(&mut self.bytes), message)?;
        Ok(())
    }

    /// Whether the publication goes to no node.
    #[must_use]
    pub const fn is_for_nobody(&self) -> bool {
        self.copies.is_empty()
    }

    /// Calls `try_send` with each courier and its copy. Returns the copies for which it returned
    /// `false`.
    ///
    /// # Panics
    /// If the publication was begun without [`Draft::write`].
    #[inline]
    pub fn send(
        &mut self,
        mut try_send: impl FnMut(ProcessId, &[u8]) -> bool,
    ) -> Vec<(ProcessId, Bytes)> {
        let (mut unsent, mut head) = (Vec::new(), [0; HEAD_MAX]);
        for (courier, stamp) in self.copies.drain(..) {
            let head = CourierNews::Publication(stamp).write_to(&mut head);
            let copy = &mut self.bytes[HEAD_MAX - head.len()..];
            copy[..head.len()].copy_from_slice(head);
            if !try_send(courier, copy) {
                unsent.push((courier, Bytes::copy_from_slice(copy)));
            }
        }
        if self.bytes.capacity() > KEEP {
            self.bytes = Vec::new();
        }
        unsent
    }
}
