//! Rules for messages that bypass the node's event loop, and for keeping them in order.
//!
//! A multi-threaded driver has one *event loop*, which owns the [`Node`](crate::Node). If all
//! messages went through that loop, it would be a bottleneck. So plain messages and calls take a
//! *fast path*: from the sender's thread to a connection's send queue, and from the connection's
//! task to the mailbox. A driver that passes every frame to the node does not need this module.
//!
//! With two paths, a message could overtake an earlier frame or signal that is still queued for the
//! loop. These types choose paths and preserve the order:
//!
//! | Type | Decides |
//! |---|---|
//! | [`SendPath`] | Which path an outgoing plain message takes |
//! | [`LanePicker`] | Which lane one thread's messages use |
//! | [`Fence`] | Which senders must wait until the loop has handled a process's operation |
//! | [`ReceiveOrder`] | Which path a received frame takes |

mod lanes;
mod receiving;
mod sending;

pub(crate) use lanes::LOAD_STEP;
pub use lanes::LanePicker;
pub use receiving::{FOLLOWERS_MAX, Progress, ReceiveOrder, ReceivePath, is_of_call, may_be_held};
pub use sending::{Fence, SendPath};
