//! Probes: whether another neighbor would send a requested backlog sooner.
//!
//! A GRAFT cannot be canceled. If its reply is late because of a slow link that all neighbors share, asking
//! the next one for the same backlog only makes it later. So while a neighbor *owes* the first missing
//! message, the others are asked in turn for the start of the backlog only. One that sends this probe
//! clearly faster than the debtors send their replies is asked for the rest, one round trip later than
//! without a probe. A dead debtor sends nothing, so any answer beats it. Once nobody owes the backlog, a
//! probed neighbor is asked for the rest at once.
//!
//! Replies count for all origins together, because one origin's backlog waits behind the others'. A
//! supplier owes nothing, because it drops its queue when it is replaced. But a backlog that arrives makes
//! its origin look busy, so a debtor is not replaced by a supplier without a probe either, and the
//! winner becomes a supplier only if it says that the origin is busy.

use alloc::vec::Vec;

use super::missing::{Gap, Offer};
use super::{Repair, Source};
use crate::interface::Change;
use crate::messaging::broadcast::env::Env;
use crate::messaging::broadcast::run::{Run, last_id};
use crate::types::ordered::OrderedMap;
use crate::types::{Duration, Instance, Instant, MessageId, NodeId};

/// A neighbor's first probe is for one in this many messages, so that even a dozen neighbors send less than
/// one more copy. Later ones are as short as possible, because their number grows with the transfer's time.
const PROBE_DIVISOR: usize = 16;
/// The fewest messages of a probe. A backlog this short is not worth a second round trip.
pub(crate) const MIN_PROBE: usize = 4;
/// The shortest backlog for which round trips are measured in advance. The history of an ordinary join is shorter.
const MIN_MEASURED: usize = 32;
/// How many times faster than the debtors a neighbor must be. Short probes on a shared link are noisy.
const MIN_SPEEDUP: u32 = 4;

/// The state of the probe of a neighbor, if that was the last request to it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Probe {
    #[default]
    Untried,
    /// It was asked for the messages up to `last`. The replies are those that had arrived by then.
    Running {
        last: u64,
        since: Instant,
        replies: Replies,
        /// When it first sent one of them, or said that they are in transit.
        answering_since: Option<Instant>,
    },
    Slower,
    /// It has beaten the debtors with the messages up to `last`, and is asked for the rest at `due`.
    Faster {
        last: u64,
        due: Instant,
    },
}

impl Probe {
    /// Notes a reply, or a notice that the messages are in transit.
    pub(super) fn on_answer(&mut self, now: Instant) {
        if let Self::Running { answering_since, .. } = self {
            answering_since.get_or_insert(now);
        }
    }

    /// The last message that it has named, or 0 if that no longer matters.
    const fn last(self) -> u64 {
        match self {
            Self::Running { last, .. } | Self::Faster { last, .. } => last,
            Self::Untried | Self::Slower => 0,
        }
    }
}

/// What has arrived from a neighbor, and from the debtors that it competes with.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Replies {
    own_beyond_probes: u64,
    own_bytes: u64,
    debtors_bytes: u64,
}

impl Repair {
    /// Measures the rate of a neighbor from its messages, new or not. Only requested ones are replies, or
    /// a neighbor that has dropped a request would seem to be answering it.
    pub(super) fn on_messages(&mut self, cx: &Env<'_>, from: NodeId, run: &Run) {
        if self.missing.len() == 0 {
            return;
        }
        let Some(source) = self.sources.get_mut(&from) else { return };
        let bytes = run.iter().map(|message| message.frame_len() as u64).sum();
        source.bytes += bytes;

        let MessageId { origin, sequence } = run[0].id;
        let offer = self.missing.get_mut(origin).and_then(|gap| gap.offer(from));
        let Some(offer) = offer.filter(|it| sequence <= it.requested.max(it.probe.last())) else {
            return;
        };
        offer.probe.on_answer(cx.now);
        if last_id(run).sequence > offer.probe.last() {
            source.beyond_probes += 1;
            // A debtor that goes on beyond its probe has not dropped the earlier request.
            if offer.requested > 0 && offer.is_probed() {
                offer.probe = Probe::Slower;
            }
        }

        let pause = source.last_reply.replace((cx.now, bytes)).map(|(at, _)| cx.now.since(at));
        source.reply_pause = match pause {
            Some(pause) if pause < cx.config.broadcast.max_graft_timeout => {
                pause.max(source.reply_pause.saturating_sub(pause / 8))
            }
            _ => Duration::ZERO,
        };
        self.on_answered(cx, from, origin, (sequence, last_id(run).sequence));
    }

    /// From when a neighbor counts as no longer replying, and the bytes of its last reply.
    fn last_reply(&self, cx: &Env<'_>, node: NodeId) -> Option<(Instant, u64)> {
        let source = self.sources.get(&node)?;
        let (at, bytes) = source.last_reply?;
        Some((at + self.reply_timeout(cx, node, 1).max(source.reply_pause * 3), bytes))
    }

    /// Until when to ask nobody for the messages from `first` on, if `next` has had its turn already, and the
    /// debtors that have replied are all still replying. They may have dropped the request, so the probes only
    /// become rare.
    pub(super) fn next_probe_at(
        &self,
        cx: &Env<'_>,
        origin: Instance,
        first: u64,
        next: NodeId,
    ) -> Option<Instant> {
        let offers = &self.missing.get(origin)?.offers;
        let offer =
            offers.iter().find(|it| it.node == next && (it.owes(first) || it.is_probed()))?;
        if let Probe::Faster { due, .. } = offer.probe
            && cx.now < due
        {
            return Some(due);
        }

        let debtors = offers.iter().filter(|it| it.owes(first));
        let (silent_at, _) = debtors.filter_map(|it| self.last_reply(cx, it.node)).min()?;
        let asked_at = offers.iter().filter_map(|offer| offer.asked_at).max()?;
        Some(silent_at.min(asked_at + cx.config.broadcast.max_graft_timeout))
            .filter(|at| cx.now < *at)
    }

    /// Judges a neighbor's probe, if it has now sent or denied the last message of it. A long probe can
    /// win sooner, before the rest expires. That of a debtor cannot: it may be behind earlier replies.
    pub(super) fn on_answered(
        &mut self,
        cx: &Env<'_>,
        from: NodeId,
        origin: Instance,
        (first, last): (u64, u64),
    ) {
        let Some(gap) = self.missing.get(origin) else { return };
        let Some(offer) = gap.offers.iter().find(|offer| offer.node == from) else { return };
        let Probe::Running { last: end, since, replies: before, answering_since } = offer.probe
        else {
            return;
        };
        let elapsed = cx.now.since(since);
        let is_long = offer.requested == 0 && elapsed >= cx.config.broadcast.max_graft_timeout;
        let is_complete = (first..=last).contains(&end);
        if !is_complete && !is_long {
            return;
        }

        let now = count_replies(&self.sources, gap, from);
        let own = now.own_bytes.saturating_sub(before.own_bytes);
        // A short probe fits between two replies, so the next one counts too.
        let last_replies = gap.rivals_of(from).filter_map(|node| self.last_reply(cx, node));
        let in_flight: u64 = last_replies.filter(|(until, _)| cx.now < *until).map(|it| it.1).sum();
        let debtors = now.debtors_bytes.saturating_sub(before.debtors_bytes) + in_flight;

        // The debtors have been sending all the time, but the probe spent a round trip on its way.
        let round_trip = self.sources.get(&from).and_then(|source| source.min_round_trip);
        let transfer = elapsed.saturating_sub(round_trip.unwrap_or_default());
        let has_higher_rate = u128::from(own) * elapsed.as_micros()
            >= u128::from(debtors) * (transfer * MIN_SPEEDUP).as_micros();
        // A debtor that has sent more than its probes is still working on earlier requests.
        let is_debtor = offer.requested >= end;
        let has_queue = is_debtor && now.own_beyond_probes > before.own_beyond_probes;
        let is_faster = has_higher_rate && !has_queue;
        // The rest of this probe would seem to be a prompt answer to the next one.
        if !is_faster && !is_complete {
            return;
        }

        // On a slow link, a debtor's next message may take as long as its probe. It gets twice that time.
        let answering_since = answering_since.filter(|_| is_debtor).unwrap_or(cx.now);
        let delay = cx.now.since(answering_since) * 2;
        let due = cx.now + delay.min(cx.config.broadcast.max_graft_timeout);
        let Some(gap) = self.missing.get_mut(origin) else { return };
        let Some(offer) = gap.offer(from) else { return };
        offer.probe = if is_faster { Probe::Faster { last: end, due } } else { Probe::Slower };
        if is_faster {
            self.missing.set_due_by(origin, due);
        }
    }
}

impl Gap {
    /// The debtors with which a neighbor's probe is compared.
    fn rivals_of(&self, node: NodeId) -> impl Iterator<Item = NodeId> {
        let debtors = self.offers.iter().filter(|offer| offer.requested > 0);
        debtors.map(|offer| offer.node).filter(move |debtor| *debtor != node)
    }

    /// Whether a neighbor was asked for the whole backlog that begins with this message.
    pub(super) fn is_owed(&self, first: u64) -> bool {
        self.offers.iter().any(|offer| offer.owes(first))
    }

    /// Whether a neighbor owes this message, and another one has been asked for it too.
    pub(super) fn has_rival(&self, node: NodeId, first: u64) -> bool {
        self.offers.iter().any(|it| it.node == node && it.owes(first))
            && self.offers.iter().any(|it| it.node != node && (it.owes(first) || it.is_probed()))
    }

    /// A probed neighbor that is to be asked for its messages from `first` on, because it has beaten the
    /// debtors or none is left. Its cache may have lost the oldest, and would lose more while those are awaited.
    pub(super) fn successor(&self, first: u64, now: Instant) -> Option<NodeId> {
        self.request.as_ref()?;
        let can_take_over = |it: &&Offer| match (it.probe, it.numbers.first_from(first)) {
            (Probe::Untried, _) | (_, None) => false,
            (Probe::Faster { due, .. }, Some(_)) if due <= now => true,
            (_, Some(next)) => !self.is_owed(next),
        };
        let candidates = self.offers.iter().filter(can_take_over);
        let rank = |it: &&Offer| (!matches!(it.probe, Probe::Faster { .. }), it.attempts);
        candidates.min_by_key(rank).map(|it| it.node)
    }

    /// Forgets all debts and probes, because a supplier takes over.
    pub(super) fn on_supplier(&mut self) {
        self.offers.iter_mut().for_each(Offer::forget_requests);
    }

    /// Records a GRAFT for the `wanted` messages, and keeps those that it is to name: the start for a
    /// probe, and otherwise all, except those of a probe that it has begun to answer.
    pub(super) fn on_request(
        &mut self,
        cx: &mut Env<'_>,
        sources: &OrderedMap<NodeId, Source>,
        node: NodeId,
        wanted: &mut Vec<u64>,
        is_probe: bool,
    ) {
        // An unanswered probe may have been dropped. This request counts as an attempt already.
        let answered = self.offer(node).filter(|offer| !is_probe && offer.attempts <= 1);
        let probed = answered.map_or(0, |offer| offer.probe.last());
        if wanted.first().is_some_and(|first| !self.is_owed(*first)) {
            self.offers.iter_mut().for_each(|offer| offer.probe = Probe::Untried);
        }

        let replies = count_replies(sources, self, node);
        let Some(offer) = self.offer(node) else { return };
        if is_probe && wanted.len() > MIN_PROBE {
            offer.was_probed = true;
            return offer.start_probe(cx.now, wanted, replies);
        }
        offer.requested = wanted.last().copied().unwrap_or_default();
        offer.probe = Probe::Untried;
        // Once the probe's last message has arrived, the missing ones before it are not on their way.
        if wanted.contains(&probed) {
            wanted.retain(|sequence| *sequence > probed);
        }

        // A probe is judged by its round trip, which must be measured before the backlog fills the link.
        for &Offer { node, .. } in self.offers.iter().filter(|_| wanted.len() >= MIN_MEASURED) {
            if sources.get(&node).is_some_and(|source| source.round_trip.is_none()) {
                cx.change(Change::Measure { node });
            }
        }
    }
}

impl Offer {
    /// Starts a probe or repeats an unfinished one, and keeps the `wanted` messages that the GRAFT is to name.
    fn start_probe(&mut self, since: Instant, wanted: &mut Vec<u64>, replies: Replies) {
        let length = match self.probe {
            // It is probably on its way. If it was dropped, its last message is enough to end it.
            Probe::Running { last, .. } if wanted.contains(&last) => {
                return wanted.retain(|sequence| *sequence == last);
            }
            Probe::Untried if self.requested == 0 => (wanted.len() / PROBE_DIVISOR).max(MIN_PROBE),
            _ => MIN_PROBE,
        };
        wanted.truncate(length);
        let last = wanted[length - 1];
        self.probe = Probe::Running { last, since, replies, answering_since: None };
    }

    pub(super) const fn forget_requests(&mut self) {
        self.requested = 0;
        self.probe = Probe::Untried;
    }

    fn is_probed(&self) -> bool {
        self.probe != Probe::Untried
    }

    fn owes(&self, sequence: u64) -> bool {
        sequence <= self.requested && self.numbers.contains(sequence)
    }
}

fn count_replies(sources: &OrderedMap<NodeId, Source>, gap: &Gap, node: NodeId) -> Replies {
    let bytes = |node| sources.get(&node).map_or(0, |source| source.bytes);
    Replies {
        own_beyond_probes: sources.get(&node).map_or(0, |source| source.beyond_probes),
        own_bytes: bytes(node),
        debtors_bytes: gap.rivals_of(node).map(bytes).sum(),
    }
}
