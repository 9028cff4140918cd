//! Which receivers a node has. A message is acknowledged only if one of them takes it.
//!
//! The core asks the driver in the step in which it would deliver. It reports an ended process
//! inside the ordinary acknowledgement, under a reserved place that nodes before 0.1.2 ignore.

use crate::wire::Destination;

/// The place in [`Acknowledgement::newest`](crate::wire::Acknowledgement::newest) that lists the
/// messages whose process has ended. Nodes before 0.1.2 ignore it, so their messages expire.
pub(super) const NO_RECEIVER: u64 = u64::MAX;

/// Whether a missing receiver never returns. A name may be registered later, and an inbox opened.
pub(super) const fn is_missing_for_good(destination: &Destination) -> bool {
    matches!(destination, Destination::Process(_))
}
