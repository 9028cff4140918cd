//! Detecting and reporting the messages that will never arrive.
//!
//! A missing message that no neighbor offers may only be late, because a smaller message has overtaken
//! it, and backpressure can delay it for any time. So the node polls its neighbors, and relies on the
//! one that revealed the gap. That neighbor relies on its own in turn, and the chain ends at the origin,
//! or where a node has disconnected. A message that nobody offers is lost once all neighbors have gone past
//! it. After [`LOSS_DELAY`], it is enough that this one neighbor has.
//!
//! The poll reveals the gap to the nodes further on, so that they wait at the same time instead of in turn.
//!
//! A lost message is no longer waited for, but it is still delivered if it does arrive.

use super::{Decision, Repair};
use crate::messaging::broadcast::env::Env;
use crate::messaging::broadcast::log::Seen;
use crate::types::{Duration, Instance, MessageId, NodeId};
use crate::wire::Progress;

/// How long other paths get to offer a message that the neighbor who revealed it cannot supply.
const LOSS_DELAY: Duration = Duration::from_secs(3);
/// The interval between two polls about a message that nobody offers.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

impl Repair {
    /// Learns from a neighbor's poll that the messages up to `last` exist, even of an unknown origin.
    pub(crate) fn on_missing(
        &mut self,
        cx: &Env<'_>,
        seen: &mut Seen,
        from: NodeId,
        progress: &Progress,
        last: u64,
    ) {
        let origin = progress.origin;
        let next = MessageId { origin, sequence: last.saturating_add(1) };
        if origin.node != cx.me.instance.node
            && let Some(traffic) = &progress.traffic
            && let Some(known) = seen.hear_of(next, cx.now, &cx.config.broadcast)
        {
            known.merge_traffic(traffic, cx.now);
            self.expect_up_to(cx, seen, from, MessageId { origin, sequence: last });
            // The neighbor has already waited for messages that may only be late.
            self.missing.set_due_by(origin, cx.now);
        }
    }

    /// Records that a neighbor has revealed an application message, and with it any gap before it.
    pub(crate) fn expect_up_to(
        &mut self,
        cx: &Env<'_>,
        seen: &mut Seen,
        from: NodeId,
        last: MessageId,
    ) {
        let Some(seen) = seen.get_mut(last.origin) else { return };
        seen.on_revealed(last.sequence, cx.routes.peer(from).map(|peer| peer.instance));
        if seen.first_missing().is_some() {
            self.missing.get_or_insert(last.origin);
            self.missing.set_due_by(last.origin, cx.now + cx.config.broadcast.graft_timeout);
        }
    }

    /// Polls the neighbors for the first missing message of an origin if nobody offers it, and gives it up
    /// once its loss is certain.
    pub(crate) fn check_for_loss(
        &mut self,
        cx: &Env<'_>,
        seen: &mut Seen,
        origin: Instance,
    ) -> Option<Decision> {
        let known = seen.get(origin)?;
        let gap = self.missing.get_mut(origin)?;
        // A node without links can tell nothing. It checks again when it has one.
        let Some((first, (expected, source))) =
            known.first_missing().zip(known.expected()).filter(|_| !self.sources.is_empty())
        else {
            gap.unoffered = None;
            return None;
        };

        let offered = gap.offers.iter().filter_map(|offer| offer.numbers.first_from(first)).min();
        // `unoffered` is kept, because the offer may cover a hole in the neighbor's cache.
        if offered == Some(first) {
            return None;
        }
        let since = gap.unoffered.filter(|(number, _)| *number == first).map_or(cx.now, |it| it.1);
        gap.unoffered = Some((first, since));

        let passed_by =
            |node| gap.offers.iter().find(|it| it.node == node).map_or(0, |it| it.received);
        // After a restart, the source might rely on this node in turn.
        let is_running =
            |it: &Instance| cx.routes.peer(it.node).is_some_and(|peer| peer.instance == *it);
        let source = source.filter(is_running).map(|it| it.node);
        let source = source.filter(|it| self.sources.contains_key(it));
        let last_lost = match cx.now >= since + LOSS_DELAY {
            true => source.map_or(expected, passed_by),
            false => self.sources.keys().copied().map(passed_by).min().unwrap_or_default(),
        };
        let last_lost =
            last_lost.min(expected).min(offered.map_or(u64::MAX, |offered| offered - 1));

        if last_lost >= first {
            let loss = seen.give_up(origin, (first, last_lost));
            // The next gap may have been waiting for as long.
            gap.unoffered = seen.get(origin)?.first_missing().map(|next| (next, since));
            self.missing.remove_subjects(origin, (0, last_lost));
            self.missing.set_due_by(origin, cx.now + Duration::from_millis(1));
            return Some(Decision::Lost(loss));
        }

        // The first poll waits too, because the message may be on its way in another lane.
        let poll_at = gap.next_poll_at.max(since + cx.config.broadcast.graft_timeout);
        let is_poll_due = cx.now >= poll_at;
        gap.next_poll_at = if is_poll_due { cx.now + POLL_INTERVAL } else { poll_at };
        let deadline = Some(since + LOSS_DELAY).filter(|deadline| *deadline > cx.now);
        let due = deadline.map_or(gap.next_poll_at, |at| at.min(gap.next_poll_at));
        self.missing.set_due_by(origin, due);
        is_poll_due.then_some(Decision::Poll(expected))
    }
}
