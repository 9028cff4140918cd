//! Admission to mailboxes: which message a receiver takes, and which sender waits.
//!
//! A driver keeps the entries of a mailbox in a queue of its own, and an [`Admission`] beside it.
//!
//! | when | the driver calls |
//! |---|---|
//! | a frame arrives | [`Arrival::of`], then [`Admission::admits`]. If that is `false`, it stops reading the connection, as [`Patience`] says |
//! | its own application sends | [`Admission::admits_local`]. If that is `false`, the sender waits |
//! | a call arrives | [`Admission::has_room`]. If that is `false`, the call fails as overloaded |
//! | it queues a message or a call | [`Admission::add`] |
//! | the receiver takes one | [`Admission::remove`] |
//! | the receiver ends | [`Admission::close`] |
//! | after any of these | [`FlowControl::next_event`], for the node |
//!
//! On the sender's node, [`Routes::is_held`](crate::Routes::is_held) says which destinations wait.
//! A [`Subscription`] is the mailbox of a subscriber to broadcasts.
//!
//! # A full mailbox asks its senders to wait, and grants no credit
//!
//! A full mailbox first holds up the connection that fills it. A receiver at work makes room soon,
//! and TCP alone slows the sender. A receiver that makes no room within [`PATIENCE`] has paused.
//! Its mailbox then sends [`Hold`] to each peer that sends to it, and [`Resume`] when it has room.
//! It accepts the messages that are on their way, so the lane goes on with its other traffic.
//!
//! The protocol simulator has no TCP window that could slow a sender. A full mailbox there sends
//! [`Hold`] at once, and holds up no connection.
//!
//! With windows as in HTTP/2, each sender would count each message, and a window would have to be
//! divided among all nodes that may send. Here a message costs nothing while no mailbox is full.
//!
//! The price is memory for the messages on their way when many senders meet one full mailbox.
//! [`FlowControl`] bounds it for all mailboxes together. Beyond that bound, and for a peer without
//! [`FEATURE_FLOW`](crate::wire::FEATURE_FLOW), the node stops reading the lane.
//!
//! [`Hold`]: crate::wire::FlowMessage::Hold
//! [`Resume`]: crate::wire::FlowMessage::Resume

mod admission;
mod arrival;
mod flow;
mod subscription;
#[cfg(test)]
mod tests;

pub use admission::{Admission, INBOX_GRACE, Load, PATIENCE, Patience};
pub use arrival::{Arrival, Sender};
pub use flow::{ENTRY_BYTES, FlowControl, OVERFLOW_BYTES, SharedFlow};
pub use subscription::{Next, Subscription};
