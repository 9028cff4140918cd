//! Shares the limits on unacknowledged messages among their receivers.
//!
//! One receiver may use a whole limit. It may then die, and its messages stay until they expire. So all receivers
//! draw on a pool of twice the limit, and each may hold only as much as is still free. So each one that fills its share
//! leaves at least half of the room to the others. This is the dynamic threshold of Choudhury and Hahne, 1998.

use crate::config::DeliveryConfig;
use crate::interface::Routes;
use crate::types::ordered::OrderedMap;
use crate::types::{CommandError, NodeId};

#[derive(Clone, Copy, Debug, Default)]
struct Load {
    messages: usize,
    bytes: usize,
}

/// The unacknowledged messages of a node. A driver that makes its senders wait keeps a budget of its own.
#[derive(Debug, Default)]
pub struct Budget {
    total: Load,
    receivers: OrderedMap<NodeId, Load>,
}

impl Budget {
    /// Whether the share of `node` has room for a message of this size.
    ///
    /// # Errors
    /// The limit that the message would exceed.
    #[inline]
    pub fn check(
        &self,
        config: &DeliveryConfig,
        node: NodeId,
        bytes: usize,
    ) -> Result<(), CommandError> {
        let own = self.receivers.get(&node).copied().unwrap_or_default();
        let fits = |own: usize, total: usize, limit: usize| {
            own <= limit && own <= limit.saturating_mul(2).saturating_sub(total)
        };

        let limit = config.max_outstanding;
        if !fits(own.messages + 1, self.total.messages, limit) {
            return Err(CommandError::TooManyOutstanding { node, limit });
        }
        let limit = config.max_outstanding_bytes;
        if !fits(own.bytes.saturating_add(bytes), self.total.bytes, limit) {
            return Err(CommandError::TooManyOutstandingBytes { node, limit });
        }
        Ok(())
    }

    /// Whether a message that does not fit should wait. For a node that is down, that would block the sender until
    /// earlier messages expire.
    #[must_use]
    pub fn should_wait(config: &DeliveryConfig, routes: &Routes, to: NodeId, bytes: usize) -> bool {
        let is_down = matches!(
            routes.check(to).map_err(|error| routes.explain(error)),
            Err(CommandError::Disconnected(_) | CommandError::Unreachable { .. })
        );
        (!is_down || routes.awaits_session(to)) && bytes <= config.max_outstanding_bytes
    }

    /// Counts a message.
    #[inline]
    pub fn add(&mut self, to: NodeId, bytes: usize) {
        for load in [&mut self.total, self.receivers.entry(to).or_default()] {
            load.messages += 1;
            load.bytes += bytes;
        }
    }

    /// Frees the room of messages that were acknowledged or have failed.
    pub fn remove(&mut self, to: NodeId, messages: usize, bytes: usize) {
        let Some(own) = self.receivers.get_mut(&to) else { return };
        for load in [&mut self.total, &mut *own] {
            load.messages -= messages;
            load.bytes -= bytes;
        }
        if own.messages == 0 {
            self.receivers.remove(&to);
        }
    }

    pub(super) const fn messages(&self) -> usize {
        self.total.messages
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_receiver_may_take_half_of_what_is_free() {
        let by_count = DeliveryConfig { max_outstanding: 64, ..DeliveryConfig::default() };
        let by_size = DeliveryConfig { max_outstanding_bytes: 6_400, ..DeliveryConfig::default() };
        for config in [by_count, by_size] {
            let mut budget = Budget::default();
            let fill = |budget: &mut Budget, node| {
                let (node, before) = (NodeId::from_u64(node), budget.messages());
                while budget.check(&config, node, 100).is_ok() {
                    budget.add(node, 100);
                }
                budget.messages() - before
            };
            assert_eq!([1, 2, 3, 4].map(|node| fill(&mut budget, node)), [64, 32, 16, 8]);

            budget.remove(NodeId::from_u64(1), 64, 6_400);
            assert_eq!((budget.receivers.len(), fill(&mut budget, 5)), (3, 36));
        }
    }
}
