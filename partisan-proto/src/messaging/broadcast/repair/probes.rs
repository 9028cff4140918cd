//! Probes: whether another neighbor would send a requested backlog sooner.
//!
//! A GRAFT cannot be canceled. If its reply is late because of a slow link that all neighbors share, asking
//! the next one for the same backlog only makes it later. So while a neighbor *owes* the first missing
//! message, the others are asked in turn for the start of the backlog only. One that sends this probe
//! clearly faster than the debtors send their replies is asked for the rest, one round trip later than
//! without a probe. A dead debtor sends nothing, so any answer beats it. A live one is kept only if it
//! sends half a probe in the time of the probe: on a fast link, its backlog then ends within 32 round trips.
//!
//! Replies count for all origins together, because one origin's backlog waits behind the others'. Busy
//! origins need no probes: a supplier drops its queue when it is replaced.

use super::missing::{Gap, Offer};
use super::{Repair, Source};
use crate::messaging::broadcast::env::Env;
use crate::types::ordered::OrderedMap;
use crate::types::{Duration, Instance, Instant, NodeId};

/// A probe is for one in this many messages, so that even a dozen neighbors send less than one more copy.
const PROBE_DIVISOR: usize = 16;
/// The fewest messages of a probe. A backlog this short is not worth a second round trip.
const MIN_PROBE: usize = 4;
/// How many times faster than the debtors a neighbor must be.
const MIN_SPEEDUP: u64 = 2;

/// The state of the last probe of a neighbor.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Probe {
    #[default]
    Untried,
    /// It was asked for the messages up to `last`. The replies are those that had arrived by then.
    Running {
        last: u64,
        replies: Replies,
    },
    Slower,
    Faster,
}

/// How many requested messages have arrived from a neighbor, and from the debtors that it competes with.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Replies {
    own: u64,
    debtors: u64,
}

impl Repair {
    /// Counts messages that a neighbor has sent on request.
    pub(super) fn on_replies(&mut self, cx: &Env<'_>, from: NodeId, count: u64) {
        let Some(source) = self.sources.get_mut(&from) else { return };
        source.replies += count;
        let pause = source.replied_at.replace(cx.now).map(|before| cx.now.since(before));
        source.reply_pause = match pause {
            Some(pause) if pause < cx.config.broadcast.max_graft_timeout => {
                pause.max(source.reply_pause.saturating_sub(pause / 8))
            }
            _ => Duration::ZERO,
        };
    }

    /// Until when to ask nobody for the messages from `first` on, if `next` has had its turn already and a
    /// debtor is still replying. That one may have dropped the request, so the probes only become rare.
    pub(super) fn next_probe_at(
        &self,
        cx: &Env<'_>,
        origin: Instance,
        first: u64,
        next: NodeId,
    ) -> Option<Instant> {
        let offers = &self.missing.get(origin)?.offers;
        offers
            .iter()
            .find(|it| it.node == next && (it.owes(first) || it.probe != Probe::Untried))?;

        let silent_at = |offer: &Offer| {
            let source = self.sources.get(&offer.node)?;
            let timeout = self.reply_timeout(cx, offer.node, 1).max(source.reply_pause * 3);
            Some(source.replied_at? + timeout)
        };
        let silent_at = offers.iter().filter(|it| it.owes(first)).filter_map(silent_at).max()?;
        let asked_at = offers.iter().filter_map(|offer| offer.asked_at).max()?;
        Some(silent_at.min(asked_at + cx.config.broadcast.max_graft_timeout))
            .filter(|at| cx.now < *at)
    }

    /// Ends a neighbor's probe, if it has now sent or denied the last message of it.
    pub(super) fn on_answered(
        &mut self,
        cx: &Env<'_>,
        from: NodeId,
        origin: Instance,
        (first, last): (u64, u64),
    ) {
        let Some(gap) = self.missing.get_mut(origin) else { return };
        let Some(Probe::Running { last: end, replies: before }) =
            gap.offer(from).map(|it| it.probe)
        else {
            return;
        };
        if !(first..=last).contains(&end) {
            return;
        }

        let now = count_replies(&self.sources, gap, from);
        let debtors = now.debtors.saturating_sub(before.debtors);
        let is_faster = now.own.saturating_sub(before.own) >= MIN_SPEEDUP * debtors;
        let Some(offer) = gap.offer(from) else { return };
        offer.probe = if is_faster { Probe::Faster } else { Probe::Slower };
        if is_faster {
            // If it was a debtor itself, it had dropped the earlier request.
            offer.requested = 0;
            gap.expedite(gap.request.as_ref().map(|request| request.node), cx.now);
            self.missing.set_due_by(origin, cx.now);
        }
    }
}

impl Gap {
    /// Whether a neighbor was asked for the whole backlog that begins with this message.
    pub(super) fn is_owed(&self, first: u64) -> bool {
        self.offers.iter().any(|offer| offer.owes(first))
    }

    /// A neighbor that has beaten the debtors, and has yet to be asked for its messages from `first` on.
    /// Its cache may have lost the oldest, and would lose more while those are awaited.
    pub(super) fn faster_source(&self, first: u64) -> Option<NodeId> {
        let can_take_over = |it: &&Offer| {
            let next = it.numbers.first_from(first);
            it.probe == Probe::Faster
                && next.is_some_and(|next| !it.owes(next) && self.is_owed(next))
        };
        self.offers.iter().find(can_take_over).map(|it| it.node)
    }

    /// Records a request for the `wanted` messages. Returns how many of them to name, which are fewer
    /// for a probe.
    pub(super) fn on_request(
        &mut self,
        sources: &OrderedMap<NodeId, Source>,
        node: NodeId,
        wanted: &[u64],
        is_probe: bool,
    ) -> usize {
        if wanted.first().is_some_and(|first| !self.is_owed(*first)) {
            self.offers.iter_mut().for_each(|offer| offer.probe = Probe::Untried);
        }

        let replies = count_replies(sources, self, node);
        let Some(offer) = self.offer(node) else { return 0 };
        let length = (wanted.len() / PROBE_DIVISOR).max(MIN_PROBE);
        if is_probe && length < wanted.len() {
            offer.probe = Probe::Running { last: wanted[length - 1], replies };
            return length;
        }
        offer.requested = wanted.last().copied().unwrap_or_default();
        wanted.len()
    }
}

impl Offer {
    fn owes(&self, sequence: u64) -> bool {
        sequence <= self.requested && self.numbers.contains(sequence)
    }
}

fn count_replies(sources: &OrderedMap<NodeId, Source>, gap: &Gap, node: NodeId) -> Replies {
    let replies = |node| sources.get(&node).map_or(0, |source| source.replies);
    let debtors = gap.offers.iter().filter(|offer| offer.node != node && offer.requested > 0);
    Replies { own: replies(node), debtors: debtors.map(|offer| replies(offer.node)).sum() }
}
