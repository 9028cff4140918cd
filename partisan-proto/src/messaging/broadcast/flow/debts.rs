//! Which messages must not expire, because a neighbor has requested them and is still catching up.
//!
//! A requester asks only one neighbor for a whole backlog. On a slow link, that neighbor's queue can outlast the
//! cache's age limit, and nothing is pinned for a skipped link. So from its GRAFT on, the requester is *owed* all
//! that it lacks of the origin, while it is receiving. The debt ends once it has caught up, or has fallen further
//! behind. A stream that is too fast for the link therefore still expires, and the neighbor reports that in time.

use super::FlowControl;
use super::link::Cursor;
use crate::messaging::broadcast::env::Env;
use crate::messaging::broadcast::log::Log;
use crate::types::ordered::OrderedMap;
use crate::types::{Instance, MessageId, NodeId};

/// The backlog of one origin, at the time when a neighbor began to request it.
#[derive(Clone, Copy, Debug, Hash)]
pub(super) struct Debt {
    first: u64,
    last: u64,
}

impl FlowControl {
    /// Notes that a GRAFT has named a message of the application.
    pub(super) fn on_requested(&mut self, log: &Log, node: NodeId, id: MessageId) {
        if let Some(cursor) = self.cursor(node, id.origin) {
            let begin = || Debt { first: id.sequence, last: newest(log, id.origin) };
            let debt = cursor.debt.get_or_insert_with(begin);
            debt.first = debt.first.min(id.sequence);
        }
    }

    /// Ends the debts that are over. Returns the message of each origin from which on all are still owed.
    pub(crate) fn review_debts(&mut self, cx: &Env<'_>, log: &Log) -> OrderedMap<Instance, u64> {
        let mut owed = OrderedMap::<Instance, u64>::new();
        for link in self.links.values_mut() {
            let is_receiving = link.meter.is_receiving(cx.now, &cx.config.broadcast);
            for (origin, cursor) in link.cursors.iter_mut() {
                let Some(debt) = cursor.debt else { continue };
                // Other neighbors are not polled, so their acknowledgments may be out of date. A skipped one may
                // return to this node after it has tried another supplier.
                let is_waiting = !cursor.unsent.is_empty() || link.meter.is_skipped;
                let first = cursor.first_lacking();
                if !is_waiting || !debt.is_shrinking(first, newest(log, *origin)) {
                    cursor.debt = None;
                } else if is_receiving {
                    let first_owed = owed.entry(*origin).or_insert(first);
                    *first_owed = first.min(*first_owed);
                }
            }
        }
        owed
    }
}

impl Debt {
    /// Whether the backlog from `first` to `last` is neither empty nor longer than this one.
    const fn is_shrinking(self, first: u64, last: u64) -> bool {
        first <= last && last.saturating_sub(self.last) <= first.saturating_sub(self.first)
    }
}

impl Cursor {
    /// The first message that the neighbor lacks. History lies below its acknowledgment.
    fn first_lacking(&self) -> u64 {
        let first_live = self.received.saturating_add(1);
        self.unsent.first_from(0).map_or(first_live, |unsent| unsent.min(first_live))
    }
}

fn newest(log: &Log, origin: Instance) -> u64 {
    log.seen().numbers(origin).last().unwrap_or_default().max(log.received(origin))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_debt_lasts_while_its_backlog_has_neither_ended_nor_grown() {
        let debt = Debt { first: 11, last: 20 };
        let backlogs = [(11, 20), (15, 24), (20, 20), (11, 21), (15, 25), (21, 20)];
        let lasts = backlogs.map(|(first, last)| debt.is_shrinking(first, last));
        assert_eq!(lasts, [true, true, true, false, false, false]);
    }
}
