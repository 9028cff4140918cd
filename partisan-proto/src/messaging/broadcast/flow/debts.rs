//! Which messages must not expire, because a neighbor has requested them and is still catching up.
//!
//! A requester asks only one neighbor for a whole backlog. On a slow link, that neighbor's queue can outlast the
//! cache's age limit, and nothing is pinned for a skipped link. So from its GRAFT on, the requester is *owed* all
//! that it lacks of the origin, while it is receiving. The debt ends once it has caught up, or lacks more weight
//! than at first. A stream that is too fast for the link therefore still expires, and its losses are reported.

use super::FlowControl;
use super::link::Cursor;
use crate::messaging::broadcast::env::Env;
use crate::messaging::broadcast::log::Log;
use crate::types::ordered::OrderedMap;
use crate::types::{Instance, MessageId, NodeId};

/// The backlog of one origin that a neighbor has requested.
#[derive(Clone, Copy, Debug, Hash)]
pub(super) struct Debt {
    /// Its first message.
    first: u64,
    /// Its weight at the time of the request.
    weight: u64,
    /// The first message that the neighbor lacked at the last review.
    reached: u64,
}

impl FlowControl {
    /// Notes that a GRAFT has named a message of the application.
    pub(super) fn on_requested(&mut self, log: &Log, node: NodeId, id: MessageId) {
        let Some(cursor) = self.cursor(node, id.origin) else { return };
        let debt =
            cursor.debt.get_or_insert(Debt { first: u64::MAX, weight: 0, reached: id.sequence });
        if id.sequence < debt.first {
            debt.weight += log.cache().weight_of(id, debt.first - 1);
            debt.first = id.sequence;
            debt.reached = debt.reached.min(id.sequence);
        }
    }

    /// Ends the debts that are over, and gives starved history a quota. Returns the message of each origin from
    /// which on all are still owed.
    pub(crate) fn review_debts(&mut self, cx: &Env<'_>, log: &Log) -> OrderedMap<Instance, u64> {
        let mut owed = OrderedMap::<Instance, u64>::new();
        for link in self.links.values_mut() {
            let is_receiving = link.meter.is_receiving(cx.now, &cx.config.broadcast);
            let mut is_starved = false;
            for (&origin, cursor) in link.cursors.iter_mut() {
                let Some(debt) = cursor.debt.take() else { continue };
                let first = cursor.first_lacking();
                // An old acknowledgment alone shows no backlog, because an idle neighbor is not polled. Sent
                // messages count, because a probe shows no progress until its first message arrives. While the
                // neighbor tries another supplier, only its progress shows that it is still fetching.
                let is_sending = !cursor.unsent.is_empty() || !cursor.sent.is_empty();
                let is_fetching = is_sending || link.meter.is_skipped || first > debt.reached;
                let weight = log.cache().weight_of(MessageId { origin, sequence: first }, u64::MAX);
                if !is_fetching || !(1..=debt.weight).contains(&weight) {
                    continue;
                }

                // History waits for a short queue, which live messages can prevent until it is evicted.
                is_starved |= first == debt.reached && first <= cursor.received;
                cursor.debt = Some(Debt { reached: first, ..debt });
                if is_receiving {
                    let first_owed = owed.entry(origin).or_insert(first);
                    *first_owed = first.min(*first_owed);
                }
            }
            link.meter.set_history_quota(is_starved, cx.now);
        }
        owed
    }
}

impl Cursor {
    /// The first message that the neighbor lacks. History lies below its acknowledgment.
    fn first_lacking(&self) -> u64 {
        let first_live = self.received.saturating_add(1);
        self.unsent.first_from(0).map_or(first_live, |unsent| unsent.min(first_live))
    }
}
