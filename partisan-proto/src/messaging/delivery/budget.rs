//! Shares the limits on unacknowledged messages among their receivers.
//!
//! One receiver may use a whole limit. It may then die, and its messages stay until they expire. So all receivers
//! draw on a pool of twice the limit, and each may hold only as much as is still free. So each one that fills its share
//! leaves at least half of the room to the others. This is the dynamic threshold of Choudhury and Hahne, 1998.
//!
//! One full mailbox can fill the share of its node. So the share has a *reserve* for the node's other mailboxes, each
//! of which may hold only a small part of what is still free there.

use super::reused_numbers::hash_payload;
use crate::config::DeliveryConfig;
use crate::interface::Routes;
use crate::types::ordered::OrderedMap;
use crate::types::{CommandError, NodeId};
use crate::wire::Destination;

/// A mailbox may hold one message in the reserve, or else the free room of the reserve divided by this.
const RESERVE_PARTS: usize = 8;

/// The account to which a message is charged: a mailbox of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Account {
    node: NodeId,
    /// Mailboxes whose names have the same hash only share their part of the reserve.
    mailbox: u64,
}

impl Account {
    /// The account of a destination on a node.
    #[inline]
    #[must_use]
    pub fn new(node: NodeId, destination: &Destination) -> Self {
        let mailbox = match destination {
            Destination::Inbox => u64::MAX,
            Destination::Name(name) => hash_payload(0, name.as_bytes()),
            Destination::Process(process) => process.serial.0,
        };
        Self { node, mailbox }
    }

    /// The node of the mailbox.
    #[must_use]
    pub const fn node(self) -> NodeId {
        self.node
    }
}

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
    mailboxes: OrderedMap<Account, Load>,
}

impl Budget {
    /// Whether a message of this size fits the share of its node, or that share's reserve.
    ///
    /// # Errors
    /// The limit that the message would exceed.
    #[inline]
    pub fn check(
        &self,
        config: &DeliveryConfig,
        to: Account,
        bytes: usize,
    ) -> Result<(), CommandError> {
        match self.check_share(config, to.node, bytes) {
            Err(_) if self.fits_reserve(config, to, bytes) => Ok(()),
            verdict => verdict,
        }
    }

    /// Whether a mailbox holds so little that its message need not wait for the node's share.
    #[must_use]
    pub fn fits_reserve(&self, config: &DeliveryConfig, to: Account, bytes: usize) -> bool {
        let node = self.receivers.get(&to.node).copied().unwrap_or_default();
        let own = self.mailboxes.get(&to).copied().unwrap_or_default();
        let fits = |size: usize, limit: usize, of: fn(Load) -> usize| {
            let free = limit.saturating_mul(2).saturating_sub(of(self.total)).saturating_sub(size);
            // With its reserve, a node may hold one and a half times what stays free.
            let room = free.saturating_add(free / 2).saturating_sub(of(node));
            let allowed = if own.messages == 0 { room } else { room / RESERVE_PARTS };
            of(own).saturating_add(size) <= allowed.min(limit)
        };
        fits(1, config.max_outstanding, |load| load.messages)
            && fits(bytes, config.max_outstanding_bytes, |load| load.bytes)
    }

    #[inline]
    fn check_share(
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
    pub fn add(&mut self, to: Account, bytes: usize) {
        let node = self.receivers.entry(to.node).or_default();
        for load in [&mut self.total, node, self.mailboxes.entry(to).or_default()] {
            load.messages += 1;
            load.bytes += bytes;
        }
    }

    /// Frees the room of messages that were acknowledged or have failed.
    pub fn remove(&mut self, to: Account, messages: usize, bytes: usize) {
        let Some(node) = self.receivers.get_mut(&to.node) else { return };
        let Some(own) = self.mailboxes.get_mut(&to) else { return };
        for load in [&mut self.total, &mut *node, &mut *own] {
            load.messages -= messages;
            load.bytes -= bytes;
        }
        if own.messages == 0 {
            self.mailboxes.remove(&to);
        }
        if node.messages == 0 {
            self.receivers.remove(&to.node);
        }
    }

    pub(super) const fn messages(&self) -> usize {
        self.total.messages
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn account(node: u64, mailbox: u64) -> Account {
        Account { node: NodeId::from_u64(node), mailbox }
    }

    /// The same limit of this many messages of 100 bytes, by their number and by their size.
    fn limits(messages: usize) -> [DeliveryConfig; 2] {
        [
            DeliveryConfig { max_outstanding: messages, ..DeliveryConfig::default() },
            DeliveryConfig { max_outstanding_bytes: 100 * messages, ..DeliveryConfig::default() },
        ]
    }

    /// Returns how many messages the account takes.
    fn fill(budget: &mut Budget, config: &DeliveryConfig, to: Account) -> usize {
        let before = budget.messages();
        while budget.check(config, to, 100).is_ok() {
            budget.add(to, 100);
        }
        budget.messages() - before
    }

    #[test]
    fn full_mailboxes_leave_room_for_the_others_of_their_node() {
        for config in limits(1_000) {
            let mut budget = Budget::default();
            let taken = [0, 1, 2].map(|mailbox| fill(&mut budget, &config, account(1, mailbox)));
            assert_eq!(taken, [1_000, 47, 36]);
            assert!((3..20).all(|mailbox| fill(&mut budget, &config, account(1, mailbox)) > 0));
        }
    }

    #[test]
    fn no_number_of_mailboxes_takes_the_room_of_other_nodes() {
        for config in limits(1_000) {
            let mut budget = Budget::default();
            let mut fill_node = |node| -> usize {
                (0..2_000).map(|mailbox| fill(&mut budget, &config, account(node, mailbox))).sum()
            };
            assert_eq!([1, 2, 3].map(&mut fill_node), [1_200, 480, 192]);
            assert!((4..100).map(fill_node).sum::<usize>() <= 128);
        }
    }

    #[test]
    fn a_message_above_the_limit_does_not_fit_the_reserve() {
        let [_, config] = limits(1_000);
        assert!(Budget::default().check(&config, account(1, 0), 100_001).is_err());
    }

    #[test]
    fn each_receiver_may_take_half_of_what_is_free() {
        for config in limits(64) {
            let mut budget = Budget::default();
            let fill = |budget: &mut Budget, node| fill(budget, &config, account(node, 0));
            assert_eq!([1, 2, 3, 4].map(|node| fill(&mut budget, node)), [64, 32, 16, 8]);

            budget.remove(account(1, 0), 64, 6_400);
            assert_eq!(budget.mailboxes.len(), 3);
            assert_eq!((budget.receivers.len(), fill(&mut budget, 5)), (3, 36));
        }
    }
}
