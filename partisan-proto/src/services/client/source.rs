//! Typed events that a process can listen to.

use core::fmt;

use super::request::{Call, done};
use super::{Group, Request, ServiceError, roster};
use crate::services::topics::{REQUEST_PATIENCE, TopicCall, TopicName, WhenFull};
use crate::types::{ChannelId, ProcessId};

/// A source of events of the type `E`: a topic, or the changes or the messages of a group.
///
/// Give it to [`Endpoint::listen`](crate::Endpoint::listen).
#[must_use = "a source does nothing until a process listens to it"]
#[doc(alias = "subscription")]
pub struct Source<E> {
    pub(super) origin: Origin,
    /// Decodes a message. Returns `None` if it is not an event of this source.
    pub(super) read: fn(&[u8]) -> Option<Result<E, ServiceError>>,
}

/// What a listener must subscribe to, follow or join to get the events.
#[derive(Debug)]
pub(super) enum Origin {
    Topic(TopicName, WhenFull),
    Changes(Group),
    Messages(Group),
    Roster { with_entries: bool },
}

impl<E> Source<E> {
    /// Sends the events to a process of this node, until it ends; for drivers.
    pub fn feed(&self, process: ProcessId) -> Request<()> {
        match &self.origin {
            Origin::Topic(topic, when_full) => {
                let call = TopicCall::Subscribe(topic.clone(), process, *when_full);
                Request::new(Ok(Call::Topic(call, ChannelId::DEFAULT)), REQUEST_PATIENCE, done)
            }
            Origin::Changes(group) => group.follow(process),
            Origin::Messages(group) => group.join(process),
            Origin::Roster { with_entries } => roster::follow(process, *with_entries),
        }
    }

    /// Decodes a message to the listening process. Returns `None` if it is not an event of this
    /// source.
    pub(crate) fn read(&self, payload: &[u8]) -> Option<Result<E, ServiceError>> {
        (self.read)(payload)
    }
}

impl<E> fmt::Debug for Source<E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.origin.fmt(f)
    }
}
