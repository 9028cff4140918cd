//! The kinds of senders that a driver can name for a message.

use crate::types::Serial;

/// Who sends a message with [`Event::SendFrom`](crate::Event::SendFrom). That decides whether the
/// message waits for a member that is about to connect, and who learns of its loss.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "arbitrary", derive(arbitrary::Arbitrary))]
#[non_exhaustive]
pub enum Sender {
    /// An actor of the application. It gets no result, so its messages are queued.
    Actor(Serial),
    /// A process that gets the result. Its messages are queued only behind its own monitor or link
    /// to that node, because it may rely on that signal instead.
    Process(Serial),
    /// Code outside any process, which gets no result. Its messages are queued.
    Task,
    /// A server of the library, which has its own retries. Only the casts that it forwards are queued.
    Library,
    /// Like `Process`, for a sender that can wait. After [`QueueFull`](crate::CommandError::QueueFull),
    /// it sends again after each step of the node, until it gets another result than `QueueFull` or
    /// `LaneDown`. If that is an error, or if it gives up, it reports
    /// [`Event::SendAbandoned`](crate::Event::SendAbandoned).
    WaitingProcess(Serial),
    /// Nobody who could wait: a timer, or an actor that has crashed. The message passes backpressure, up
    /// to 32 MiB for one receiver and 256 MiB for all remote ones. Beyond that it gets `QueueFull`.
    Detached,
}
