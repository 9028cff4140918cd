//! Repair: fetches the changes and values that broadcasts have missed.
//!
//! A server asks the record's owner if the two are connected. Otherwise it asks its neighbors
//! round-robin. Each gap has its own turn, because the data of different owners can come from different
//! sides. The requests that are due for one server share a message.
//!
//! A server avoids asking an owner through a relay, because the relay may flood the request and every
//! node may have the same gap. That is only the fallback for when a peer cannot serve the data, because
//! it runs no group server or one before 0.1.3.
//!
//! A server whose answer has brought progress is asked for the rest, but not for more changes once it has sent
//! all that it has. If a record keeps changing, each answer of that server may trail the owner's broadcasts.
//!
//! If the owner's answers bring no progress, the neighbors get every second request. After a minute without
//! progress, the server warns. A request that is due is [not sent](super::fetches) while an earlier answer may
//! be queued. If another server owes that answer, the request keeps its turn.

use alloc::string::ToString;
use alloc::vec::Vec;

use super::comparison::skipped_record;
use super::exchange::{Task, next_in_turn};
use super::fetches::{Answer, Subject};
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
/// A replica that is this many versions behind may get a large answer, so only one server at a time is asked.
const LONG_GAP: u64 = 64;

/// The nodes of which this server lacks changes or values.
#[derive(Debug, Default)]
pub(super) struct Gaps {
    by_node: OrderedMap<NodeId, Gap>,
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
    /// The neighbor whose turn it was last.
    asked: Option<NodeId>,
    /// When the gap opened, or last shrank.
    progress_at: Instant,
    /// When an answer or new values last advanced the replica, even if only by a first page.
    advanced_at: Option<Instant>,
    /// The server that is sending pages, or one that has answered without the changes. That one
    /// [begins a snapshot](super::transfers) if it is asked again.
    preferred: Option<NodeId>,
    /// Whether it has been stuck for [`WARNING_TIMEOUT`]. The warning lasts until the gap closes.
    is_overdue: bool,
}

/// A server that has just shown that it knows more than this one did.
#[derive(Clone, Copy, Debug)]
pub(super) struct Hint {
    pub(super) server: NodeId,
    /// Whether it has just sent all the changes that it was asked for and has.
    pub(super) is_exhausted: bool,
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
            gap.advanced_at = Some(now);
            gap.preferred = None;
        }
    }

    /// Sends the next requests about a node to this server, unless another one is preferred already.
    pub(super) fn prefer(&mut self, node: NodeId, server: NodeId) {
        if let Some(gap) = self.by_node.get_mut(&node) {
            gap.preferred.get_or_insert(server);
        }
    }

    /// Notes a new page of a node's record. Answers are sorted by node, so the later records only wait for
    /// their turn, and are not stuck.
    pub(super) fn on_page(&mut self, node: NodeId, server: NodeId) {
        self.prefer(node, server);
        self.by_node.range_mut(node..).for_each(|(_, gap)| gap.attempts = 0);
    }

    pub(super) fn has_advanced_since(&self, node: NodeId, at: Instant) -> bool {
        self.by_node.get(&node).is_some_and(|gap| gap.advanced_at > Some(at))
    }

    /// The state to list for a replica in a comparison of all records. A stuck one claims the version that it
    /// wants, because a server before 0.1.10 would fill each answer with the same page, and omit the later records.
    pub(super) fn state_to_compare(&self, now: Instant, own: RecordState) -> RecordState {
        let gap = self.by_node.get(&own.node).filter(|gap| gap.wanted.server == own.server);
        let stuck = gap.filter(|gap| gap.is_stuck(now, SKIP_TIMEOUT));
        stuck.map_or(own, |gap| skipped_record(own, gap.wanted.version))
    }
}

impl Gap {
    const fn new(now: Instant, wanted: RecordState, due: Instant) -> Self {
        Self {
            wanted,
            due,
            attempts: 0,
            asked: None,
            progress_at: now,
            advanced_at: None,
            preferred: None,
            is_overdue: false,
        }
    }

    fn backoff(&self) -> Duration {
        (MIN_BACKOFF + (MIN_BACKOFF / 2).saturating_mul(self.attempts)).min(MAX_BACKOFF)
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

    /// Sends the requests that are due.
    pub(super) fn repair(&mut self, cx: &mut ActorContext<'_>, hint: Option<Hint>) {
        for (to, subjects) in self.due_requests(cx, hint) {
            self.request_missing(cx, to, subjects);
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
    /// prefers the hint, then the [best peer](Self::best_peer), then the next neighbor.
    fn due_requests(
        &mut self,
        cx: &ActorContext<'_>,
        hint: Option<Hint>,
    ) -> OrderedMap<NodeId, Vec<Subject>> {
        let me = cx.me().node;
        let now = cx.now();
        let due = self.gaps.by_node.iter().filter(|(_, gap)| gap.due <= now).map(|(node, _)| *node);
        let due: Vec<_> = due.collect();
        let mut by_responder = OrderedMap::<NodeId, Vec<Subject>>::new();
        let can_gossip = |node: &NodeId| self.records.can_gossip(*node);
        let hint = hint.filter(|hint| can_gossip(&hint.server));
        // Until its greeting a server may not know which releases its peers run, and would relay
        // needlessly.
        if due.is_empty() || (hint.is_none() && self.is_scheduled(Task::Greet)) {
            return by_responder;
        }

        let has_peer_without_gossip = !self.topology.peers.keys().all(can_gossip);
        let neighbors = Vec::from_iter(self.neighbors(now).filter(can_gossip));
        // Most gaps have the same turn, and finding the next one hashes every neighbor.
        let mut next_turns = OrderedMap::new();

        for node in due {
            let Some(subject) = self.missing_subject(node) else {
                self.gaps.by_node.remove(&node);
                continue;
            };
            let Some(&Gap { attempts, asked, .. }) = self.gaps.by_node.get(&node) else { continue };
            let find_next = || next_in_turn(me, asked, neighbors.iter().copied());
            let neighbor = *next_turns.entry(asked).or_insert_with(find_next);
            let can_others_serve =
                subject == Subject::Changes(node) || self.records.can_gossip(node);
            let connected_owner = self.topology.is_settled(now, node).then_some(node);
            let is_neighbors_turn =
                neighbor.is_some() && attempts > MAX_ATTEMPTS_ALONE && attempts % 2 == 1;
            let best_peer = self.best_peer(now, node).filter(|_| !is_neighbors_turn);
            let needs_fresh_server = subject == Subject::Changes(node) && neighbor.is_some();
            let hinted =
                hint.filter(|it| !(it.is_exhausted && needs_fresh_server)).map(|it| it.server);
            let to = match (can_others_serve, hinted.or(best_peer), neighbor) {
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

            let busy = to.and_then(|to| self.fetches.busy_server(now, to, subject));
            let Some(gap) = self.gaps.by_node.get_mut(&node) else { continue };
            gap.due = now + cx.rtt().exchange(gap.backoff());
            // A request that another server holds up only sends that server a barrier, so it keeps its turn.
            if busy.is_none() || busy == to {
                gap.attempts = attempts.wrapping_add(1);
                gap.asked = if to == neighbor { neighbor } else { asked };
            }
            if let Some(to) = to {
                by_responder.entry(to).or_default().push(subject);
            }
        }
        by_responder
    }

    /// The connected server that is sending a node's record or is about to, or else that node itself.
    fn best_peer(&self, now: Instant, node: NodeId) -> Option<NodeId> {
        let preferred = self.gaps.by_node.get(&node).and_then(|gap| gap.preferred);
        preferred.into_iter().chain([node]).find(|peer| self.topology.is_settled(now, *peer))
    }

    /// What to request next of a node's replica, if anything is missing. Values need their changes first.
    fn missing_subject(&self, node: NodeId) -> Option<Subject> {
        [Subject::Changes(node), Subject::Values(node)].into_iter().find(|it| self.is_missing(*it))
    }

    /// Whether a gap lacks these changes or values.
    pub(super) fn is_missing(&self, subject: Subject) -> bool {
        self.missing_versions(subject).is_some()
    }

    /// How many versions of these changes or values a gap lacks at most. `None` if it lacks none.
    fn missing_versions(&self, subject: Subject) -> Option<u64> {
        match subject {
            Subject::Changes(node) => {
                let wanted = self.gaps.by_node.get(&node)?.wanted;
                let own = self.records.state(node).filter(|_| self.records.lags_behind(&wanted))?;
                Some(wanted.version - own.version)
            }
            Subject::Values(node) => {
                let asked = self.values.request(&self.records, node)?;
                Some(asked.known.saturating_sub(asked.after))
            }
            Subject::Exchange | Subject::All => None,
        }
    }

    /// Asks a server for the changes and values that no answer in flight may bring. Each kind must be sorted.
    pub(super) fn request_missing(
        &mut self,
        cx: &mut ActorContext<'_>,
        to: NodeId,
        subjects: Vec<Subject>,
    ) {
        let mut records = Vec::new();
        let mut values = Vec::new();
        for subject in subjects {
            // During the catch-up, every request for changes is one for all of them.
            let is_widened = self.catch_up.is_some() && matches!(subject, Subject::Changes(_));
            let asked = if is_widened { Subject::All } else { subject };
            match (self.check_busy(cx, to, asked), subject) {
                (Some(busy), _) if busy == to => self.fetches.defer(to, subject),
                (None, Subject::Changes(node)) => records.push(node),
                (None, Subject::Values(node)) => {
                    values.extend(self.values.request(&self.records, node).map(|it| (node, it)));
                }
                _ => {}
            }
        }

        if !records.is_empty() {
            self.send_request(cx, to, &records);
        }
        for part in values.chunks(MAX_OWNERS) {
            self.request_values(cx, to, part);
        }

        let records = records.into_iter().map(|node| (node, Subject::Changes(node)));
        let values = values.into_iter().map(|(node, _)| (node, Subject::Values(node)));
        for (node, subject) in records.chain(values) {
            // A few large values can fill several pages too, and so can the values of many nodes.
            let may_fill_page = self.missing_versions(subject) >= Some(LONG_GAP)
                || (subject == Subject::Values(node)
                    && self.gaps.has_advanced_since(node, Instant::default()));
            // Repeats go to a connected owner anyway. As the source, one that is cut off would only
            // hold up the servers that answer.
            if may_fill_page && to != node {
                self.fetches.set_source(cx.now(), to, subject);
            }
        }
    }

    /// Sends a request for values. A server before 0.1.3 gets it in the form that it can read.
    fn request_values(
        &mut self,
        cx: &mut ActorContext<'_>,
        to: NodeId,
        owners: &[(NodeId, ValuesRequest)],
    ) {
        let request = match owners {
            [(_, asked)] if !self.records.can_gossip(to) => MemberMessage::AskValues(*asked),
            _ => MemberMessage::AskValuesOf(owners.to_vec()),
        };
        let subjects = owners.iter().map(|(node, _)| Subject::Values(*node)).collect();
        self.fetches.on_request(cx.now(), to, subjects);
        Self::send(cx, to, request.write());
    }

    /// Applies the values that their owner has broadcast.
    pub(super) fn on_new_values(&mut self, now: Instant, values: NodeValues) {
        if let Some(catch_up) = &mut self.catch_up {
            catch_up.on_broadcast(now);
        }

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
        if let Some(first) = all.first() {
            let answer = match first.last == first.asked.after {
                true => Answer::NoValues(first.node),
                false => Answer::Values(first.node),
            };
            self.fetches.on_answer(cx.now(), from, self.release_of(from), answer);
        }

        let mut advanced = Vec::new();
        for values in all {
            let node = values.node;
            if self.apply_values(values) {
                let expects_more = false;
                self.gaps.on_progress(cx.now(), node, expects_more);
                self.fetches.clear_source(Subject::Values(node));
                self.fetches.cancel(from, Subject::Values(node));
                advanced.push(Subject::Values(node));
            }
        }
        if !advanced.is_empty() {
            self.repair(cx, Some(Hint { server: from, is_exhausted: false }));
        }
        advanced.into_iter().for_each(|it| self.fetches.set_source_if_asked(cx.now(), from, it));
        self.resume_requests(cx, from);
    }

    /// Answers a request for the values of several nodes, unless the same page may still be queued.
    pub(super) fn on_ask_values(
        &mut self,
        cx: &mut ActorContext<'_>,
        from: NodeId,
        requests: Vec<(NodeId, ValuesRequest)>,
    ) {
        let version_of =
            |owner| requests.iter().find(|(node, _)| *node == owner).map(|(_, asked)| asked.after);
        if self.sent_values.may_be_queued(cx.now(), from, version_of) {
            return;
        }

        let Some(&(node, asked)) = requests.first() else { return };
        let mut answers = self.values.answers(&self.records, requests);
        // The requester would take silence for a queued page, and ask no other server meanwhile.
        if answers.is_empty() {
            answers.push(NodeValues { node, asked, last: asked.after, values: Vec::new() });
        }
        if let Some(longest) = answers.iter().max_by_key(|answer| answer.values.len()) {
            let page = (longest.node, longest.asked.after);
            let answer = MemberMessage::ValuesOf(answers).write();
            self.sent_values.on_sent(cx.now(), from, page, &answer);
            Self::send(cx, from, answer);
        }
    }

    /// Like [`Self::on_ask_values`], for the request of a server of 0.1.2.
    pub(super) fn on_ask_own_values(
        &mut self,
        cx: &mut ActorContext<'_>,
        from: NodeId,
        asked: ValuesRequest,
    ) {
        let me = cx.me().node;
        let version_of = |owner| (owner == me).then_some(asked.after);
        if !self.sent_values.may_be_queued(cx.now(), from, version_of)
            && let Some(values) = self.values.answer(&self.records, me, asked, &mut 0)
        {
            let answer = values.without_numbers().write();
            self.sent_values.on_sent(cx.now(), from, (me, asked.after), &answer);
            Self::send(cx, from, answer);
        }
    }
}
