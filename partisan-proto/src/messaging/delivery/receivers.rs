//! Messages without a receiver. A message is acknowledged only if a mailbox accepts it.
//!
//! The core queries the driver just before it delivers. If the destination process has exited, the
//! core reports that in a regular acknowledgement, under a reserved key.

use crate::wire::Destination;

/// The reserved key in [`Acknowledgement::newest`](crate::wire::Acknowledgement::newest) for
/// messages whose destination process has exited.
pub(super) const NO_RECEIVER: u64 = u64::MAX;

/// Whether a missing receiver is gone permanently. This holds only for a process identifier,
/// because a name can be registered later and an inbox can be opened later.
pub(super) const fn is_permanently_missing(destination: &Destination) -> bool {
    matches!(destination, Destination::Process(_))
}
