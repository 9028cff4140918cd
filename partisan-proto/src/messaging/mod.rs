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
//!
//! # Waiting for a peer that is connecting
//!
//! Calls, casts, monitors and links wait for a member that is about to connect, and for a lane that
//! is being dialed.
//!
//! - **The wait ends at a failed dial, or after `connections.handshake_timeout` (5 s).** What has
//!   waited then fails as for a peer that is down, and so do later calls, until the session or the
//!   lane opens. A `send` keeps waiting for the lane of a peer that is up.
//! - **A call that is still waiting at its timeout fails with `NotSent`**, so it is safe to retry.
//!   It fails with `Timeout` if it waited for a session on demand, or behind a message of its actor
//!   that waits for the lane.
//! - **Up to 256 KiB of casts and actors' messages are queued for a member,** and the rest is
//!   dropped. `Node::cast` has another 256 KiB. A dropped `cx.send` ends the wait for all
//!   destinations, and so do dropped casts to more than 65,536. A shutdown does not wait for the
//!   member. Lost casts and messages are logged, and counted in `casts_lost`. An `rpc_cast` counts
//!   toward `calls.max_waiting_bytes` instead, like a call.
//! - **After casts to 1,024 destinations were dropped,** further drops fire monitors and links only when
//!   the wait ends.
//! - **`Process::send` has 256 KiB of its own,** beyond which it waits for the member, like a call.
//!   If it then fails or is canceled, only its own process's monitors and link fire. A shutdown waits
//!   up to a second for these messages.
//! - **A peer can go down right after its up event.** While a node joins, HyParView and the
//!   client-server manager close some sessions within a round trip. What waits for their lanes then
//!   fails.
//! - **A server does not wait for a client** that has not dialed it, because the client may have
//!   chosen other servers.
//! - With sessions on demand, all of these wait for a session with an unknown peer too, and outside
//!   a full mesh with any peer that has none.

pub mod broadcast;
pub mod delivery;
pub mod interposition;
pub mod partitions;
pub mod relay;
mod share;

// This indirection makes rustdoc list the driver API only under `crate::driver`.
#[path = ""]
pub(crate) mod for_drivers {
    pub mod fast_path;
}
pub(crate) use for_drivers::fast_path;

pub(crate) use partitions::Partitions;
