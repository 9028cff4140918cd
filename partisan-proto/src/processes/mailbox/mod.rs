//! Admission control and backpressure for mailboxes.
//!
//! A driver keeps the entries of a mailbox in a queue of its own, and an [`Admission`] beside it.
//!
//! | when | the driver calls |
//! |---|---|
//! | a frame arrives | [`Arrival::of`], then [`Admission::admits`]. If that is `false`, it stops reading the connection for as long as [`Patience`] determines |
//! | its own application sends | [`Admission::admits_local`]. If that is `false`, the sender waits |
//! | a call arrives | [`Admission::has_room`]. If that is `false`, the call fails as overloaded |
//! | it queues a message or a call | [`Admission::add`] |
//! | the receiver takes one | [`Admission::remove`] |
//! | the receiver exits | [`Admission::close`] |
//! | after any of these | [`FlowControl::next_event`], for the node |
//!
//! On the sender's node, [`Routes::is_held`](crate::interface::Routes::is_held) reports paused destinations.
//! A [`Subscription`] is the mailbox of a subscriber to broadcasts.
//!
//! # Pause and resume instead of credits
//!
//! A full mailbox first blocks the connection that fills it. A working receiver soon drains it, and
//! TCP alone slows the sender. If the mailbox stays full for [`PATIENCE`], the receiver counts as
//! *paused*. The mailbox then sends [`Hold`] to each peer that sends to it, and [`Resume`] when it
//! has capacity again. It accepts the messages that are already in flight, so other traffic on the
//! lane continues.
//!
//! The protocol simulator has no TCP window that could slow a sender. There a full mailbox sends
//! [`Hold`] immediately, and never blocks a connection.
//!
//! With credit windows as in HTTP/2, each sender would have to count each message, and a window
//! would have to be divided among all nodes that might send. This scheme costs nothing while no
//! mailbox is full.
//!
//! In return, it needs memory for the messages in flight when many senders hit one full mailbox.
//! [`FlowControl`] bounds that memory across all mailboxes. Beyond that bound, and for a peer
//! whose session has ended, the node stops reading the lane.
//!
//! [`Hold`]: crate::wire::FlowMessage::Hold
//! [`Resume`]: crate::wire::FlowMessage::Resume

mod admission;
mod arrival;
mod flow;
pub(crate) mod offerers;
pub(crate) mod revoked;
mod subscription;
#[cfg(test)]
mod tests;

pub(crate) use admission::MAX_DETACHED_BYTES;
pub use admission::{Admission, INBOX_GRACE, Load, PATIENCE, Patience};
pub use arrival::{Arrival, Sender};
pub use flow::{ENTRY_BYTES, FlowControl, OVERFLOW_BYTES, SharedFlow};
pub(crate) use offerers::Offerers;
pub(crate) use revoked::Revoked;
pub use subscription::{Next, Subscription};
