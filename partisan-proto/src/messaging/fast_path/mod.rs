//! Which frames may go past the node, and in which order.
//!
//! A driver with several threads has one *event loop*, which owns the [`Node`](crate::Node). If all
//! messages passed that loop, it would bound the whole node. So plain messages and calls take a
//! *fast path*: from the sender's thread to the queue of a connection, and from the task of a
//! connection to the mailbox. A driver that gives every frame to the node needs nothing from here.
//!
//! The price is a second way, on which a message could overtake an earlier frame or signal that
//! still waits for the loop. These rules keep the order:
//!
//! | item | decides |
//! |---|---|
//! | [`SendPath`] | which way a plain message leaves |
//! | [`LanePicker`] | which lane the messages of one thread take |
//! | [`Fence`] | which senders wait until the loop has performed what a process did |
//! | [`ReceiveOrder`] | which way a frame takes that has arrived |

mod lanes;
mod receiving;
mod sending;

pub use lanes::LanePicker;
pub use receiving::{FOLLOWERS_MAX, Progress, ReceiveOrder, ReceivePath, is_of_call};
pub use sending::{Fence, SendPath};
