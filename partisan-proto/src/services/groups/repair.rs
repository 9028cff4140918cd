//! Repair: fetches the changes and values that broadcasts have missed.
//!
//! A server asks the record's owner if the two are connected. Otherwise it asks its neighbors
//! round-robin, about all owners in one message. It avoids asking an owner through a relay, because
//! the relay may flood the request and every node may have the same gap. That is only the fallback
//! for when a peer cannot serve the data, because it runs no group server or one before 0.1.3.
//!
//! If the owner's answers bring no progress, the neighbors get every second request. After a minute without
//! progress, the server warns.

use alloc::string::ToString;
use alloc::vec::Vec;

use super::exchange::{Task, next_in_turn};
use super::messages::{MemberMessage, NodeValues, ValuesRequest};
use super::{GroupServer, RecordState};
use crate::processes::ActorContext;
use crate::processes::behaviour::Report;
use crate::types::ordered::OrderedMap;
use crate::types::{Duration, Instant, NodeId};

/// The initial backoff between requests, which grows by half of this with each attempt. It is also
/// how long values may trail their members before they count as missing.
const MIN_BACKOFF: Duration = Duration::from_millis(100);
const MAX_BACKOFF: Duration = Duration::from_secs(2);
/// One request in this many may go to an owner that is not directly connected.
const RELAY_EVERY: u32 = 4;
/// After this many requests without progress, other servers are asked too.
const MAX_ATTEMPTS_ALONE: u32 = 4;
/// How long a replica may make no progress before comparisons skip it.
const SKIP_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a replica may make no progress before the server warns.
const WARNING_TIMEOUT: Duration = Duration::from_secs(60);
/// The maximum number of owners in one request about values.
const MAX_OWNERS: usize = 256;

/// The nodes of which this server lacks changes or values.
#[derive(Debug, Default)]
pub(super) struct Gaps {
    by_node: OrderedMap<NodeId, Gap>,
    /// The neighbor that was asked last.
    asked: Option<NodeId>,
}

/// The repair of one incomplete replica.
#[derive(Debug)]
struct Gap {
    /// The newest state of the record that this server has heard of.
    wanted: RecordState,
    /// When the next request is due.
    due: Instant,
    /// The requests since the last progress.
    attempts: u32,
    /// When the gap opened, or last shrank.
    progress_at: Instant,
    /// A server that has answered without the changes. It [begins a snapshot](super::transfers) if it is asked
    /// again.
    withheld_by: Option<NodeId>,
    /// Whether it has been stuck for [`WARNING_TIMEOUT`]. The warning lasts until the gap closes.
    is_overdue: bool,
}

/// The owners about which one server is asked.
#[derive(Debug, Default)]
struct Requests {
    records: Vec<NodeId>,
    values: Vec<(NodeId, ValuesRequest)>,
}

impl Gaps {
    /// Notes that some missing data has arrived. If `expects_more`, more is in flight, so the next
    /// request waits.
    pub(super) fn on_progress(&mut self, now: Instant, node: NodeId, expects_more: bool) {
        self.reset_backoff(now, node, expects_more);
        if let Some(gap) = self.by_node.get_mut(&node) {
            gap.progress_at = now;
        }
    }

    /// Like [`Gaps::on_progress`], for the first page of a snapshot. That may come again and again, so it does not
    /// put off the warning.
    pub(super) fn reset_backoff(&mut self, now: Instant, node: NodeId, expects_more: bool) {
        if let Some(gap) = self.by_node.get_mut(&node) {
            gap.due = if expects_more { now + MIN_BACKOFF } else { now };
            gap.attempts = 0;
            gap.withheld_by = None;
        }
    }

    pub(super) fn on_withheld(&mut self, node: NodeId, by: NodeId) {
        if let Some(gap) = self.by_node.get_mut(&node) {
            gap.withheld_by.get_or_insert(by);
        }
    }

    /// The state to list for a replica in a comparison of all records. A stuck one claims the version that it
    /// wants, because a server before 0.1.10 would fill each answer with the same page, and omit the later records.
    pub(super) fn state_to_compare(&self, now: Instant, own: RecordState) -> RecordState {
        let gap = self.by_node.get(&own.node).filter(|gap| gap.wanted.server == own.server);
        let stuck = gap.filter(|gap| gap.is_stuck(now, SKIP_TIMEOUT));
        stuck.map_or(own, |gap| RecordState { version: gap.wanted.version.max(own.version), ..own })
    }
}

impl Gap {
    const fn new(now: Instant, wanted: RecordState, due: Instant) -> Self {
        Self { wanted, due, attempts: 0, progress_at: now, withheld_by: None, is_overdue: false }
    }

    /// Whether requests have brought nothing for this long. The time alone could be a pause of this node.
    fn is_stuck(&self, now: Instant, span: Duration) -> bool {
        self.attempts > MAX_ATTEMPTS_ALONE && now.since(self.progress_at) >= span
    }
}

impl GroupServer {
    /// Schedules a repair if a replica is incomplete after an update. `is_behind` means that the
    /// update could not be applied, because earlier changes are missing.
    pub(super) fn note_gap(
        &mut self,
        cx: &mut ActorContext<'_>,
        state: RecordState,
        is_behind: bool,
    ) {
        if !is_behind && self.values.request(&self.records, state.node).is_none() {
            return;
        }

        // Values are broadcast right after their changes, so they are probably still in flight.
        let expects_more = !is_behind && self.records.can_gossip(state.node);
        let due = if expects_more { cx.now() + MIN_BACKOFF } else { cx.now() };
        let new = Gap::new(cx.now(), state, due);
        let gap = self.gaps.by_node.entry(state.node).or_insert(new);
        if (state.server, state.version) > (gap.wanted.server, gap.wanted.version) {
            gap.wanted = state;
        }
        self.schedule(cx, MIN_BACKOFF, Task::Repair);
    }

    /// Whether this server knows of values that it has not received.
    pub(super) fn lacks_values(&self) -> bool {
        self.gaps.by_node.keys().any(|node| self.values.request(&self.records, *node).is_some())
    }

    pub(super) fn repair_if_due(&mut self, cx: &mut ActorContext<'_>, node: NodeId) {
        if self.gaps.by_node.get(&node).is_some_and(|gap| gap.due <= cx.now()) {
            self.repair(cx, None);
        }
    }

    /// Sends the requests that are due. `source` is a server that has just shown that it knows
    /// more.
    pub(super) fn repair(&mut self, cx: &mut ActorContext<'_>, source: Option<NodeId>) {
        for (to, requests) in self.due_requests(cx, source) {
            self.send_requests(cx, to, &requests);
        }
        if !self.gaps.by_node.is_empty() {
            self.schedule(cx, MIN_BACKOFF, Task::Repair);
        }

        let has_warned = self.gaps.by_node.values().any(|gap| gap.is_overdue);
        for gap in self.gaps.by_node.values_mut() {
            gap.is_overdue |= gap.is_stuck(cx.now(), WARNING_TIMEOUT);
        }
        if !has_warned && let Some(report) = self.lag_report() {
            cx.report(report);
        }
    }

    /// The warning about the replicas that have been stuck, if there are any.
    pub(super) fn lag_report(&self) -> Option<Report> {
        let mut stuck = self.gaps.by_node.iter().filter(|(_, gap)| gap.is_overdue);
        let (&first, _) = stuck.next()?;
        let name = self.topology.member(first).map(|member| member.spec.name().to_string());
        let node = name.unwrap_or_else(|| first.to_string());
        Some(Report::DirectoryBehind { node, others: stuck.count() })
    }

    /// Chooses whom to ask about each gap that is due, and groups the requests by that node. It
    /// prefers `source`, then the [best peer](Self::best_peer), then the next neighbor.
    fn due_requests(
        &mut self,
        cx: &ActorContext<'_>,
        source: Option<NodeId>,
    ) -> OrderedMap<NodeId, Requests> {
        let me = cx.me().node;
        let now = cx.now();
        let due = self.gaps.by_node.iter().filter(|(_, gap)| gap.due <= now).map(|(node, _)| *node);
        let due: Vec<_> = due.collect();
        let mut by_responder = OrderedMap::<NodeId, Requests>::new();
        let can_gossip = |node: &NodeId| self.records.can_gossip(*node);
        let source = source.filter(can_gossip);
        // Until its greeting a server may not know which releases its peers run, and would relay
        // needlessly.
        if due.is_empty() || (source.is_none() && self.is_scheduled(Task::Greet)) {
            return by_responder;
        }

        let has_peer_without_gossip = !self.topology.peers.keys().all(can_gossip);
        let neighbor = next_in_turn(me, self.gaps.asked, self.neighbors(now).filter(can_gossip));

        for node in due {
            let Some((lacks_changes, values, attempts)) = self.next_attempt(cx, node) else {
                continue;
            };
            let can_others_serve = lacks_changes || self.records.can_gossip(node);
            let connected_owner = self.topology.is_settled(now, node).then_some(node);
            let is_neighbors_turn =
                neighbor.is_some() && attempts > MAX_ATTEMPTS_ALONE && attempts % 2 == 1;
            let best_peer = self.best_peer(now, node).filter(|_| !is_neighbors_turn);
            let to = match (can_others_serve, source.or(best_peer), neighbor) {
                // A server that is known to have the data.
                (true, Some(server), _) => Some(server),
                // The data may be stuck behind a peer that cannot gossip, so try the owner now and
                // then.
                (true, None, Some(_)) if has_peer_without_gossip && attempts % RELAY_EVERY == 1 => {
                    Some(node)
                }
                (true, None, _) if neighbor.is_some() || !has_peer_without_gossip => neighbor,
                // Only the owner can answer. Ask it rarely if that takes a relay.
                _ => (connected_owner.is_some() || attempts.is_multiple_of(RELAY_EVERY))
                    .then_some(node),
            };

            if let Some(to) = to {
                let requests = by_responder.entry(to).or_default();
                requests.records.extend(lacks_changes.then_some(node));
                requests.values.extend(values.map(|asked| (node, asked)));
            }
        }

        if neighbor.is_some_and(|neighbor| by_responder.contains_key(&neighbor)) {
            self.gaps.asked = neighbor;
        }
        by_responder
    }

    /// The connected server that is about to begin a snapshot of a node's record, or else that node itself.
    fn best_peer(&self, now: Instant, node: NodeId) -> Option<NodeId> {
        let withheld_by = self.gaps.by_node.get(&node).and_then(|gap| gap.withheld_by);
        withheld_by.into_iter().chain([node]).find(|peer| self.topology.is_settled(now, *peer))
    }

    /// Counts an attempt to repair a node's replica. Returns whether changes are missing, the
    /// request for missing values, and the number of earlier attempts. Returns `None` and removes
    /// the gap if nothing is missing.
    fn next_attempt(
        &mut self,
        cx: &ActorContext<'_>,
        node: NodeId,
    ) -> Option<(bool, Option<ValuesRequest>, u32)> {
        let gap = self.gaps.by_node.get_mut(&node)?;
        let lacks_changes = self.records.lags_behind(&gap.wanted);
        let values = self.values.request(&self.records, node).filter(|_| !lacks_changes);
        if !lacks_changes && values.is_none() {
            self.gaps.by_node.remove(&node);
            return None;
        }

        let attempts = gap.attempts;
        let backoff = MIN_BACKOFF + (MIN_BACKOFF / 2).saturating_mul(attempts);
        gap.due = cx.now() + cx.rtt().exchange(backoff.min(MAX_BACKOFF));
        gap.attempts = attempts.wrapping_add(1);
        Some((lacks_changes, values, attempts))
    }

    /// Sends the requests for one server. One before 0.1.3 is asked for values in the form that it
    /// can read.
    fn send_requests(&self, cx: &mut ActorContext<'_>, to: NodeId, requests: &Requests) {
        if !requests.records.is_empty() {
            self.request_records(cx, to, &requests.records);
        }
        for part in requests.values.chunks(MAX_OWNERS) {
            let request = match part {
                [(_, asked)] if !self.records.can_gossip(to) => MemberMessage::AskValues(*asked),
                _ => MemberMessage::AskValuesOf(part.to_vec()),
            };
            Self::send(cx, to, request.write());
        }
    }

    /// Applies the values that their owner has broadcast.
    pub(super) fn on_new_values(&mut self, now: Instant, values: NodeValues) {
        let node = values.node;
        if self.apply_values(values) {
            let expects_more = true;
            self.gaps.on_progress(now, node, expects_more);
        }
    }

    /// Handles the answer to a request about values, and asks for the rest.
    pub(super) fn on_values(
        &mut self,
        cx: &mut ActorContext<'_>,
        from: NodeId,
        all: Vec<NodeValues>,
    ) {
        let mut has_progress = false;
        for values in all {
            let node = values.node;
            if self.apply_values(values) {
                let expects_more = false;
                self.gaps.on_progress(cx.now(), node, expects_more);
                has_progress = true;
            }
        }
        if has_progress {
            self.repair(cx, Some(from));
        }
    }
}
