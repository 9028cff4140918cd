//! What waits in a mailbox.

use std::sync::Arc;

use bytes::Bytes;

use super::Message;
use crate::api::process::Input;
use crate::driver::calls::OpenCall;

/// An entry in a mailbox. It is as small as a message, the most frequent entry, because all others
/// are boxed.
#[derive(Debug)]
pub(crate) enum Entry {
    Message(Message),
    /// A call and its request. Once the receiver has taken the entry, the
    /// mailbox has the call.
    Call(Option<Arc<OpenCall>>, Bytes),
    /// A request that came through the event loop, or a signal.
    Other(Box<Input>),
}

impl Entry {
    /// The call, if this is one.
    pub(super) fn call(&self) -> Option<&Arc<OpenCall>> {
        match self {
            Self::Call(call, _) => call.as_ref(),
            Self::Message(_) | Self::Other(_) => None,
        }
    }

    /// Takes the call out of the entry, if this is one.
    pub(super) fn take_call(&mut self) -> Option<Arc<OpenCall>> {
        match self {
            Self::Call(call, _) => call.take(),
            Self::Message(_) | Self::Other(_) => None,
        }
    }

    /// The bytes that count against the limit. `None` for signals, which a process receives only on
    /// request.
    pub(super) fn bytes(&self) -> Option<usize> {
        match self {
            Self::Message(message) => Some(message.payload.len()),
            Self::Call(_, request) => Some(request.len()),
            Self::Other(input) => input.payload().map(Bytes::len),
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

/// The amount of messages that wait in a mailbox.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Load {
    pub(super) messages: usize,
    pub(super) bytes: usize,
}

impl Load {
    pub(crate) const fn add(&mut self, bytes: usize) {
        self.messages += 1;
        self.bytes += bytes;
    }
}
