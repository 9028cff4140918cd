//! The guarantees of broadcasts during operations.
//!
//! No incarnation gets a message twice. The other guarantees apply to those that run at the end.

use std::collections::BTreeSet;
use std::time::Duration;

use super::cluster::{HANDLERS, Incarnation, Kind, Record, State, TICK};
use super::scenario::Scenario;
use crate::ledger::Ledger;
use crate::support::SECOND;

const MAX_PAUSE: Duration = Duration::from_secs(10);
const MAX_URGENT_DELAY: Duration = Duration::from_secs(2);

/// Checks one receiver.
struct Checker<'a> {
    scenario: &'a Scenario,
    record: &'a Record,
    ledger: &'a Ledger,
    index: usize,
    receiver: &'a Incarnation,
    arrived: BTreeSet<usize>,
}

pub(super) fn check(scenario: &Scenario, record: &Record, ledger: &Ledger) {
    ledger.check("no sender hangs", record.pending_calls == 0, String::new);
    for (index, receiver) in record.incarnations.iter().enumerate() {
        let arrived = BTreeSet::from_iter(receiver.arrivals.iter().map(|(_, message)| *message));
        let doubled = receiver.arrivals.len() - arrived.len();
        ledger.check("nothing arrives twice", doubled == 0, || {
            format!("{doubled} at n{}", receiver.number)
        });

        if receiver.state == State::Running {
            let checker = Checker { scenario, record, ledger, index, receiver, arrived };
            checker.check_live_messages();
            checker.check_cached_messages();
            checker.check_reports();
            checker.check_pauses();
            checker.check_urgent_delays();
        }
    }
}

impl Checker<'_> {
    /// A message is due if a path has led from its sender to the receiver ever since it was sent. If
    /// its sender has gone, it is also due if such a path has led from a node that got it.
    fn check_live_messages(&self) {
        let Record { incarnations, sent, .. } = self.record;
        let accepted = (0..sent.len()).filter(|it| sent[*it].is_accepted);
        let due = accepted.filter(|it| self.is_live(&incarnations[sent[*it].sender], *it));
        let (live, handed_over): (Vec<_>, _) = due.partition(|it| self.has_running_sender(*it));
        self.check_arrived("a connected node gets all live messages", live);
        self.check_arrived("a graceful shutdown hands all messages over", handed_over);

        let held = self.held_by_running_nodes();
        let spreading =
            held.filter(|(holder, it)| !self.has_running_sender(*it) && self.is_live(holder, *it));
        self.check_arrived("messages spread after their sender has gone", spreading.map(|it| it.1));
    }

    /// A message in the cache of a new neighbor is due, unless it is evicted before the receiver can
    /// fetch it. The receiver has a second and four round trips to ask, and then half of the link. If
    /// the load or a slow subscriber leaves it less, only what is never evicted is due.
    fn check_cached_messages(&self) {
        let Self { scenario, record, .. } = self;
        let is_fast = scenario.has_spare_bandwidth() && scenario.slow_subscriber.is_none();
        let time_per_message = 2 * scenario.time_per_message();
        let mut due = Vec::new();
        for (neighbor, linked_at) in &self.receiver.links {
            let neighbor = &record.incarnations[*neighbor];
            // A slow subscriber does not show when its node has cached a message.
            if scenario.slow_subscriber == Some(neighbor.number) {
                continue;
            }

            let mut deadline = *linked_at + SECOND + 8 * scenario.latency;
            let earlier = neighbor.arrivals.iter().take_while(|(at, _)| at < linked_at);
            let evictions = self.eviction_times(neighbor);
            for (position, (_, message)) in earlier.enumerate() {
                let evicted_at = evictions.get(position);
                if evicted_at.is_none_or(|at| at > linked_at) {
                    deadline += time_per_message;
                }
                if evicted_at.is_none_or(|at| is_fast && *at > deadline) {
                    due.push(*message);
                }
            }
        }
        self.check_arrived("a returning node gets what its neighbors cache", due);
    }

    /// A loss is reported if the message was sent after the receiver got its first neighbor, and a
    /// node to which it is connected at the end got it. The count is an upper bound.
    fn check_reports(&self) {
        let Some(linked_at) = self.receiver.first_linked_at else { return };
        let known =
            self.held_by_running_nodes().filter(|(it, _)| it.paths.contains_key(&self.index));
        let lost =
            BTreeSet::from_iter(known.map(|it| it.1).filter(|it| !self.arrived.contains(it)));
        for handler in HANDLERS {
            let lost = lost.iter().map(|it| &self.record.sent[*it]);
            let lost =
                lost.filter(|it| it.kind.handler() == handler && it.called_at >= linked_at).count();
            let missed = self.receiver.missed[handler];
            self.ledger.check("a loss is reported", missed >= lost, || {
                format!(
                    "n{} has lost {lost} of {handler}, and is told {missed}",
                    self.receiver.number
                )
            });
        }
    }

    /// A healthy subscriber keeps getting bulk messages. A pause in which a sender restarts counts
    /// only from the first send of its new incarnation.
    fn check_pauses(&self) {
        if self.scenario.slow_subscriber.is_none_or(|slow| slow == self.receiver.number) {
            return;
        }
        let sent = &self.record.sent;
        let arrivals = self.arrivals_of(Kind::Bulk);
        let pauses =
            arrivals.windows(2).filter(|pair| pair[1].0 > pair[0].0 + SECOND).map(|pair| {
                let (at, message) = pair[1];
                let first_send = sent.iter().find(|it| it.sender == sent[message].sender).unwrap();
                (pair[0].0.max(first_send.called_at), at)
            });
        self.check_waits("a healthy subscriber has no pause above 10 s", pauses, MAX_PAUSE);
    }

    /// On saturated links, urgent messages queue behind bulk messages for another reason.
    fn check_urgent_delays(&self) {
        if self.scenario.urgent_sender.is_none() || !self.scenario.has_spare_bandwidth() {
            return;
        }
        let Record { incarnations, sent, .. } = self.record;
        let arrivals = self.arrivals_of(Kind::Urgent).into_iter();
        let live = arrivals.filter(|(_, it)| self.is_live(&incarnations[sent[*it].sender], *it));
        let delays = live.map(|(at, message)| (sent[message].called_at, at));
        self.check_waits(
            "a rare sender's other handler has no delay above 2 s",
            delays,
            MAX_URGENT_DELAY,
        );
    }

    fn check_arrived(&self, guarantee: &'static str, due: impl IntoIterator<Item = usize>) {
        let due = BTreeSet::from_iter(due);
        let lost = Vec::from_iter(due.difference(&self.arrived).map(|it| &self.record.sent[*it]));
        if !due.is_empty() {
            self.ledger.check(guarantee, lost.is_empty(), || {
                let Incarnation { number, missed, .. } = self.receiver;
                let share = format!("{} of {}", lost.len(), due.len());
                let span = lost[0].called_at..lost[lost.len() - 1].called_at;
                format!("n{number} lacks {share}, sent at {span:.2?}, and is told {missed:?}")
            });
        }
    }

    /// Checks the longest wait, less the time for which the cluster was disturbed.
    fn check_waits(
        &self,
        guarantee: &'static str,
        waits: impl Iterator<Item = (Duration, Duration)>,
        max_wait: Duration,
    ) {
        let disturbed_before =
            |at| TICK * self.record.disturbed.partition_point(|it| *it < at) as u32;
        let unexplained = |(from, to): (Duration, Duration)| {
            ((to - from).saturating_sub(disturbed_before(to) - disturbed_before(from)), from, to)
        };
        let (wait, from, to) = waits.map(unexplained).max().unwrap_or_default();
        self.ledger.check(guarantee, wait <= max_wait, || {
            format!("n{} waits {wait:.2?} within {:.2?}", self.receiver.number, from..to)
        });
    }

    /// When a node has evicted its first arrivals, at the earliest. A sixteenth of the cache is left
    /// for the library's own broadcasts, and for messages that are evicted together.
    fn eviction_times(&self, holder: &Incarnation) -> Vec<Duration> {
        let cache = &holder.node.config().broadcast.cache;
        let size_at = |position: usize| self.record.sent[holder.arrivals[position].1].size;
        let mut evictions = Vec::new();
        let mut bytes = 0;
        for (position, (at, _)) in holder.arrivals.iter().enumerate() {
            bytes += size_at(position);
            while bytes > cache.bytes / 16 * 15
                || position - evictions.len() >= cache.messages / 16 * 15
            {
                bytes -= size_at(evictions.len());
                evictions.push(*at);
            }
        }
        evictions
    }

    /// Whether a path has led from `source` to the receiver ever since a message was sent.
    fn is_live(&self, source: &Incarnation, message: usize) -> bool {
        source
            .paths
            .get(&self.index)
            .is_some_and(|since| *since <= self.record.sent[message].called_at)
    }

    fn has_running_sender(&self, message: usize) -> bool {
        self.record.incarnations[self.record.sent[message].sender].state == State::Running
    }

    fn held_by_running_nodes(&self) -> impl Iterator<Item = (&Incarnation, usize)> {
        self.record
            .running()
            .flat_map(|(_, holder)| holder.arrivals.iter().map(move |it| (holder, it.1)))
    }

    fn arrivals_of(&self, kind: Kind) -> Vec<(Duration, usize)> {
        let arrivals = self.receiver.arrivals.iter().copied();
        arrivals.filter(|(_, message)| self.record.sent[*message].kind == kind).collect()
    }
}
