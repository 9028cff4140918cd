//! The unit in which mailboxes and subscriptions measure their contents.

/// An amount of messages. Calls count as messages; signals do not count.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "arbitrary", derive(arbitrary::Arbitrary))]
pub struct Load {
    /// The number of messages.
    pub messages: usize,
    /// The bytes of their payloads.
    pub bytes: usize,
}

impl Load {
    /// The default limit of a mailbox.
    pub const MAILBOX: Self = Self { messages: 1 << 16, bytes: 16 << 20 };

    /// Counts one more message with a payload of `bytes`.
    #[inline]
    pub const fn add(&mut self, bytes: usize) {
        self.messages += 1;
        self.bytes += bytes;
    }
}
