//! Which receivers a node has. A message is acknowledged only if one of them takes it.

use alloc::sync::Arc;
use core::fmt::Debug;

use super::Deliveries;
use crate::wire::Destination;

/// The place in [`Acknowledgement::newest`](crate::wire::Acknowledgement::newest) that lists the
/// messages whose process has ended. Earlier releases ignore it, so their messages expire.
pub(super) const NO_RECEIVER: u64 = u64::MAX;

/// The mailboxes of a driver, as the node sees them. See
/// [`Node::set_receivers`](crate::Node::set_receivers).
pub trait Receivers: Debug + Send + Sync {
    /// Whether the driver would keep a message for this destination. If it says so, the node
    /// usually leaves an [`Action::Deliver`](crate::Action::Deliver) in the same step.
    fn accepts(&self, destination: &Destination) -> bool;
}

impl Deliveries {
    pub(crate) fn set_receivers(&mut self, receivers: Option<Arc<dyn Receivers>>) {
        self.receivers = receivers;
    }

    pub(super) fn has_receiver(&self, destination: &Destination) -> bool {
        self.receivers.as_ref().is_none_or(|receivers| receivers.accepts(destination))
    }
}

/// Whether a missing receiver never returns. A name may be registered later, and an inbox opened.
pub(super) const fn is_missing_for_good(destination: &Destination) -> bool {
    matches!(destination, Destination::Process(_))
}
