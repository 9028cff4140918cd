//! The choices that a driver makes when it starts a node.

use crate::processes::host::PROCESS_GRACE;
use crate::types::Duration;

/// What a driver supports beyond the basics, for [`Node::start_with`](crate::Node::start_with).
///
/// ```
/// use partisan_proto::driver::DriverOptions;
///
/// let mut options = DriverOptions::default();
/// options.can_broadcasts_wait = true;
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct DriverOptions {
    /// The grace period in which lease holders must exit when the node
    /// [leaves](crate::Command::Leave). The default is [`PROCESS_GRACE`].
    pub process_grace: Duration,
    /// Whether the node sends, receives and delivers a burst of broadcasts as one
    /// [batch](crate::wire::BroadcastMessage::is_batch). The default is `false`. To send batches, the
    /// driver must fill the bursts that [`Node::broadcast_pace`] offers after 16 broadcasts in quick
    /// succession, and pass them to [`Node::send_burst`].
    ///
    /// The driver then meets batches in [`Frame::Broadcast`](crate::wire::Frame::Broadcast) and in
    /// [`Action::DeliverBroadcast`](crate::Action::DeliverBroadcast). It can pass them unchanged to the
    /// codec, to a [`Subscription`](crate::processes::mailbox::Subscription) and to
    /// [`Node::broadcast_deliveries`]. For anything else, such as interposers, it must
    /// [unbatch](crate::wire::BroadcastMessage::unbatch) them. Peers that have not enabled batches get
    /// single messages.
    ///
    /// [`Node::broadcast_deliveries`]: crate::Node::broadcast_deliveries
    /// [`Node::broadcast_pace`]: crate::Node::broadcast_pace
    /// [`Node::send_burst`]: crate::Node::send_burst
    pub has_broadcast_batches: bool,
    /// Whether the node refuses broadcasts as soon as all its eager links have unsent ones, instead of
    /// accepting a whole cache of them. That suits a driver whose senders can wait, because little is
    /// left to send at a shutdown. The default is `false`.
    pub can_broadcasts_wait: bool,
}

impl Default for DriverOptions {
    fn default() -> Self {
        Self {
            process_grace: PROCESS_GRACE,
            has_broadcast_batches: false,
            can_broadcasts_wait: false,
        }
    }
}
