//! Remembers a value for a peer's channel, for threads that read it without a lock.

use std::sync::OnceLock;

use partisan_proto::{ChannelId, NodeId};

const SLOTS: usize = 32;
/// How many consecutive slots a channel may use.
const PROBES: usize = 4;

/// A small hash table that never evicts. It belongs to one snapshot of the routes, and ends with it.
#[derive(Debug)]
pub(super) struct ChannelCache<T>([OnceLock<(NodeId, ChannelId, T)>; SLOTS]);

impl<T> ChannelCache<T> {
    pub(super) const fn new() -> Self {
        Self([const { OnceLock::new() }; SLOTS])
    }

    /// The value of a channel, which `find` computes once. Returns `None` if other channels have
    /// taken its slots.
    #[inline]
    pub(super) fn get(&self, node: NodeId, channel: ChannelId, find: impl Fn() -> T) -> Option<&T> {
        // The identifier of a node is a hash already.
        let first = usize::from(node.as_u64() as u8) + PROBES * usize::from(channel.0);
        (first..first + PROBES).find_map(|slot| {
            let known = self.0[slot % SLOTS].get_or_init(|| (node, channel, find()));
            (known.0 == node && known.1 == channel).then_some(&known.2)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_channel_keeps_its_first_value_and_never_gets_that_of_another() {
        let cache = ChannelCache::new();
        // All of these nodes begin at the same slot.
        let node = |number: usize| NodeId::from_u64((number * SLOTS) as u64);
        let get = |number, value| cache.get(node(number), ChannelId(0), || value).copied();

        assert!((0..PROBES).all(|number| get(number, number) == Some(number)));
        assert_eq!((get(1, 99), get(PROBES, 99)), (Some(1), None));
        assert_eq!(cache.get(node(0), ChannelId(1), || 7), Some(&7));
    }
}
