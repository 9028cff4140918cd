//! Messaging between nodes: broadcast, reliable delivery, relaying and fault injection.
//!
//! # Sharing a lane
//!
//! When senders outpace a lane, its send queue (`driver.lane_queue_bytes`) is shared fairly between
//! traffic classes, such as plain messages, calls and broadcasts. A message of a quiet class waits
//! only for what is already queued. Blocked senders resume in FIFO order, and `try_send` fails
//! while any of them waits.
//!
//! Fair sharing does not reorder the messages, signals, requests and replies that you send to a
//! process on one lane. Messages to the inbox and calls to functions have no such guarantee.
//!
//! # Monotonic channels
//!
//! A graceful shutdown sends the last values, and waits up to a second for a session that they
//! need. [`delivery`] has the other rules.

pub mod broadcast;
pub mod delivery;
pub mod interposition;
pub mod partitions;
pub mod relay;
mod share;

// This indirection makes rustdoc list the driver API only under `crate::driver`.
#[path = ""]
mod for_drivers {
    pub mod fast_path;
}
#[deprecated(note = "moved to `driver`")]
#[doc(hidden)]
pub use for_drivers::fast_path;

pub(crate) use partitions::Partitions;
