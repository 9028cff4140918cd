//! Traffic classes within a lane, and their congestion state. Drivers enforce the quotas with
//! [`LaneShares`](crate::connections::LaneShares).

/// A traffic class with its own share of a lane's send queue. A congested class blocks no other.
#[doc(alias = "traffic class")]
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub enum Share {
    /// Plain messages and publications, of tasks and of actors.
    Messages,
    /// Requests, replies and cancellations, which include the chunks of streams.
    Calls,
    /// Acknowledged messages, and those of monotonic channels.
    Acknowledged,
    /// The broadcasts of this node.
    Broadcasts,
    /// The relayed messages of this node.
    Relayed,
    /// The broadcasts and relayed messages of other nodes.
    Forwarded,
    /// Monitors, links and exit signals.
    Signals,
    /// Control traffic of the built-in services: groups, topics and leases.
    Library,
}

impl Share {
    pub(crate) const COUNT: usize = 8;

    pub(crate) const fn bit(self) -> u8 {
        1 << self as u8
    }
}

/// Which traffic classes of a lane are congested, as reported by
/// [`Event::Room`](crate::Event::Room).
#[doc(alias = "congestion")]
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "arbitrary", derive(arbitrary::Arbitrary))]
pub struct Room {
    /// One [`Share::bit`] for each full share.
    pub(crate) full: u8,
    /// The size of one share in KiB, or 0 if the driver does not report it.
    pub(crate) share_kib: u16,
}

/// Whether the local receivers of a handler's broadcasts hold its senders back. For several
/// subscriptions, the greatest state counts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[cfg_attr(feature = "arbitrary", derive(arbitrary::Arbitrary))]
#[non_exhaustive]
pub enum SubscriberState {
    /// It has capacity, or drops messages instead of applying backpressure.
    #[default]
    Ready,
    /// It is full, but is skipped because it has taken nothing for
    /// [`stall_timeout`](crate::config::BroadcastConfig::stall_timeout).
    Stalled,
    /// It is full, and senders wait for it.
    Full,
}

impl SubscriberState {
    pub(crate) const fn of(is_full: bool, is_stalled: bool) -> Self {
        match (is_full, is_stalled) {
            (false, _) => Self::Ready,
            (true, true) => Self::Stalled,
            (true, false) => Self::Full,
        }
    }
}

impl Room {
    /// The meaning of [`Event::Congested`](crate::Event::Congested).
    pub(crate) const NONE: Self = Self { full: u8::MAX, share_kib: 0 };
    /// The meaning of [`Event::Drained`](crate::Event::Drained).
    pub(crate) const ALL: Self = Self { full: 0, share_kib: 0 };

    /// Whether frames of this share must wait.
    #[must_use]
    pub const fn is_full(self, share: Share) -> bool {
        self.full & share.bit() != 0
    }
}
