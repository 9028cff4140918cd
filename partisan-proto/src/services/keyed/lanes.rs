//! The lanes on which the calls of one kind travel.

use super::shard_of;
use crate::interface::Lane;
use crate::types::ChannelId;

/// Selects the lane of each call by its server key; for drivers. See
/// [`KeyedOptions::channel`](super::KeyedOptions::channel).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CallLanes(pub(super) Option<ChannelId>);

impl CallLanes {
    /// Returns the lane for a key. Direct and routed calls must agree on it, or one could overtake the
    /// other.
    #[inline]
    #[must_use]
    pub fn of(self, key: &str) -> Lane {
        let lane = |channel| Lane { channel, key: Some(shard_of(key).into()) };
        self.0.map_or_else(Lane::default, lane)
    }

    /// Whether calls may take other lanes than lookups do.
    pub(super) const fn has_channel(self) -> bool {
        self.0.is_some()
    }
}
