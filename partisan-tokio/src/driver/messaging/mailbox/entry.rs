//! The entries of a mailbox.

use bytes::Bytes;
use partisan_proto::internals::services::EventRun;
use partisan_proto::types::ReplyTo;
use partisan_proto::{ChannelId, NodeId, Signal};

use super::Message;

/// An entry in a mailbox. Signals are rare and large, so they are boxed.
#[derive(Debug)]
pub(crate) enum Entry {
    Message(Message),
    Request(ReplyTo, Bytes),
    Signal(Box<Signal>),
    /// A batch of publications. The receiver gets them as messages: see [`runs`](super::runs).
    Run((NodeId, ChannelId), EventRun),
}

impl Entry {
    pub(crate) const fn as_message(&self) -> Option<&Bytes> {
        match self {
            Self::Message(message) => Some(&message.payload),
            _ => None,
        }
    }

    /// Whether this is the signal with this number.
    pub(crate) fn is_signal(&self, number: u64) -> bool {
        matches!(self, Self::Signal(signal) if signal.number() == Some(number))
    }

    /// The bytes that count against the limit. `None` for signals, which a process receives only on
    /// request.
    pub(super) fn bytes(&self) -> Option<usize> {
        match self {
            Self::Message(message) => Some(message.payload.len()),
            Self::Request(_, payload) => Some(payload.len()),
            Self::Run(_, run) => Some(run.load().bytes),
            Self::Signal(_) => None,
        }
    }
}

/// The result of taking entries from a mailbox.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Taken {
    Some,
    Nothing,
    Closed,
}
