//! The gaps that broadcasts have left in the replicas, and whom their repair asks.
//!
//! A server asks the record's owner if the two are connected. Otherwise it asks its neighbors
//! round-robin. Each gap has its own turn, because the data of different owners can come from different
//! sides. The requests that are due for one server share a message.
//!
//! A server avoids asking an owner through a relay, because the relay may flood the request and every
//! node may have the same gap. That is only the fallback for when a peer cannot serve the data, because
//! it runs no group server.
//!
//! A server whose answer has brought progress is asked for the rest, but not for more changes once it has sent
//! all that it has. If a record keeps changing, each answer of that server may trail the owner's broadcasts.
//!
//! If the owner's answers bring no progress, the neighbors get every second request. After a minute without
//! progress, the server warns. A request that is due is [not sent](super::fetches) while an earlier answer may
//! be queued. If another server owes that answer, the request keeps its turn.

use alloc::string::ToString;
use alloc::vec::Vec;

use super::fetches::Subject;
use super::{Context, Output, Replication, Timer};
use crate::processes::behaviour::Report;
use crate::services::groups::RecordState;
use crate::services::groups::exchange::next_in_turn;
use crate::services::groups::topology::Topology;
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
/// How long a replica may make no progress before the server warns.
const WARNING_TIMEOUT: Duration = Duration::from_secs(60);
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

    pub(super) fn owners(&self) -> impl Iterator<Item = NodeId> {
        self.by_node.keys().copied()
    }

    pub(super) fn is_due(&self, now: Instant, owner: NodeId) -> bool {
        self.by_node.get(&owner).is_some_and(|gap| gap.due <= now)
    }

    /// Whether a gap lacks these changes or values.
    pub(super) fn is_missing(&self, cx: &Context<'_>, subject: Subject) -> bool {
        self.missing_versions(cx, subject).is_some()
    }

    /// Whether the answer about these changes or values may be large.
    pub(super) fn may_fill_page(&self, cx: &Context<'_>, subject: Subject) -> bool {
        // A few large values can fill several pages too, and so can the values of many nodes.
        self.missing_versions(cx, subject) >= Some(LONG_GAP)
            || matches!(subject, Subject::Values(owner) if self.has_advanced_since(owner, Instant::default()))
    }

    pub(super) fn lag_report(&self, topology: &Topology) -> Option<Report> {
        let mut stuck = self.by_node.iter().filter(|(_, gap)| gap.is_overdue);
        let (&first, _) = stuck.next()?;
        let name = topology.member(first).map(|member| member.spec.name().to_string());
        let node = name.unwrap_or_else(|| first.to_string());
        Some(Report::DirectoryBehind { node, others: stuck.count() })
    }

    /// Marks the gaps that have been stuck for too long. Returns a warning if they are the first.
    fn warn_if_stuck(&mut self, cx: &Context<'_>) -> Option<Report> {
        let has_warned = self.by_node.values().any(|gap| gap.is_overdue);
        for gap in self.by_node.values_mut() {
            gap.is_overdue |= gap.is_stuck(cx.now);
        }
        if has_warned { None } else { self.lag_report(cx.topology) }
    }

    /// What to request next of a node's replica, if anything is missing. Values need their changes first.
    fn missing_subject(&self, cx: &Context<'_>, owner: NodeId) -> Option<Subject> {
        let subjects = [Subject::Changes(owner), Subject::Values(owner)];
        subjects.into_iter().find(|it| self.is_missing(cx, *it))
    }

    /// How many versions of these changes or values a gap lacks at most. `None` if it lacks none.
    fn missing_versions(&self, cx: &Context<'_>, subject: Subject) -> Option<u64> {
        match subject {
            Subject::Changes(owner) => {
                let wanted = self.by_node.get(&owner)?.wanted;
                let own = cx.records.state(owner).filter(|_| cx.records.lags_behind(&wanted))?;
                Some(wanted.version - own.version)
            }
            Subject::Values(owner) => {
                let asked = cx.values.request(cx.records, owner)?;
                Some(asked.known.saturating_sub(asked.after))
            }
            Subject::Exchange | Subject::All => None,
        }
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

    /// Whether requests have brought nothing for [`WARNING_TIMEOUT`]. The time alone could be a pause of this node.
    fn is_stuck(&self, now: Instant) -> bool {
        self.attempts > MAX_ATTEMPTS_ALONE && now.since(self.progress_at) >= WARNING_TIMEOUT
    }

    /// Chooses the server for the next request: the first of these rules that names one.
    fn choose_server(
        &self,
        cx: &Context<'_>,
        subject: Subject,
        candidates: Candidates,
    ) -> Option<NodeId> {
        let Candidates { hint, neighbor, has_peer_without_gossip } = candidates;
        let owner = self.wanted.node;
        let is_connected = |node: &NodeId| cx.topology.is_settled(cx.now, *node);
        let lacks_changes = subject == Subject::Changes(owner);

        // The server that has just shown progress, unless it has no more changes and a neighbor may.
        let is_spent = |hint: &Hint| hint.is_exhausted && lacks_changes && neighbor.is_some();
        if let Some(hint) = hint.filter(|hint| !is_spent(hint)) {
            return Some(hint.server);
        }

        // The server that is sending the record, or else the owner. Without progress, they get every second turn.
        let is_neighbors_turn =
            neighbor.is_some() && self.attempts > MAX_ATTEMPTS_ALONE && self.attempts % 2 == 1;
        let best_peer = self.preferred.into_iter().chain([owner]).find(is_connected);
        if best_peer.is_some() && !is_neighbors_turn {
            return best_peer;
        }

        // The next neighbor. The data may be stuck behind a peer that cannot gossip, so try the owner now and then.
        match (neighbor, has_peer_without_gossip) {
            (Some(_), true) if self.attempts % RELAY_EVERY == 1 => Some(owner),
            // The owner is asked rarely if that takes a relay.
            (None, true) => {
                (is_connected(&owner) || self.attempts.is_multiple_of(RELAY_EVERY)).then_some(owner)
            }
            _ => neighbor,
        }
    }
}

/// The servers that the repair of one gap may ask, besides the owner and the preferred one.
#[derive(Clone, Copy, Debug)]
struct Candidates {
    hint: Option<Hint>,
    /// The neighbor whose turn it is.
    neighbor: Option<NodeId>,
    /// Whether a peer runs no group server, or its record has not arrived.
    has_peer_without_gossip: bool,
}

impl Replication {
    /// Schedules a repair if a replica is incomplete after an update. `is_behind` means that the
    /// update could not be applied, because earlier changes are missing.
    pub(super) fn note_gap(&mut self, cx: &mut Context<'_>, state: RecordState, is_behind: bool) {
        if !is_behind && cx.values.request(cx.records, state.node).is_none() {
            return;
        }

        // Values are broadcast right after their changes, so they are probably still in flight.
        let due = if is_behind { cx.now } else { cx.now + MIN_BACKOFF };
        let gap = self.gaps.by_node.entry(state.node).or_insert(Gap::new(cx.now, state, due));
        if (state.server, state.version) > (gap.wanted.server, gap.wanted.version) {
            gap.wanted = state;
        }
        self.schedule(cx, MIN_BACKOFF, Timer::Repair);
    }

    /// Sends the requests that are due.
    pub(super) fn repair(&mut self, cx: &mut Context<'_>, hint: Option<Hint>) {
        for (server, subjects) in self.due_requests(cx, hint) {
            self.request_missing(cx, server, subjects);
        }
        if !self.gaps.by_node.is_empty() {
            self.schedule(cx, MIN_BACKOFF, Timer::Repair);
        }
        if let Some(report) = self.gaps.warn_if_stuck(cx) {
            cx.emit(Output::Warn(report));
        }
    }

    /// Closes or backs off each gap that is due, and returns the requests for each server.
    fn due_requests(
        &mut self,
        cx: &Context<'_>,
        hint: Option<Hint>,
    ) -> OrderedMap<NodeId, Vec<Subject>> {
        let due = self.gaps.by_node.iter().filter(|(_, gap)| gap.due <= cx.now);
        let due = Vec::from_iter(due.map(|(owner, _)| *owner));
        let mut by_server = OrderedMap::<NodeId, Vec<Subject>>::new();
        let can_gossip = |node: &NodeId| cx.records.can_gossip(*node);
        let hint = hint.filter(|hint| can_gossip(&hint.server));
        // Until its greeting a server may not know which of its peers run one, and would relay
        // needlessly.
        if due.is_empty() || (hint.is_none() && cx.is_greeting_pending) {
            return by_server;
        }

        let has_peer_without_gossip = !cx.topology.peers.keys().all(can_gossip);
        let is_neighbor = |node: &NodeId| can_gossip(node) && cx.topology.is_settled(cx.now, *node);
        let neighbors = Vec::from_iter(cx.topology.peers.keys().copied().filter(is_neighbor));
        // Most gaps have the same turn, and finding the next one hashes every neighbor.
        let mut next_turns = OrderedMap::new();

        for owner in due {
            let Some(subject) = self.gaps.missing_subject(cx, owner) else {
                self.gaps.by_node.remove(&owner);
                continue;
            };
            let Some(gap) = self.gaps.by_node.get_mut(&owner) else { continue };
            let find_next = || next_in_turn(cx.me, gap.asked, neighbors.iter().copied());
            let neighbor = *next_turns.entry(gap.asked).or_insert_with(find_next);
            let server = gap.choose_server(
                cx,
                subject,
                Candidates { hint, neighbor, has_peer_without_gossip },
            );

            gap.due = cx.now + cx.rtt.exchange(gap.backoff());
            // A request that another server holds up only sends that server a barrier, so it keeps its turn.
            let busy = server.and_then(|it| self.fetches.busy_server(cx.now, it, subject));
            if busy.is_none() || busy == server {
                gap.attempts = gap.attempts.wrapping_add(1);
                gap.asked = if server == neighbor { neighbor } else { gap.asked };
            }
            if let Some(server) = server {
                by_server.entry(server).or_default().push(subject);
            }
        }
        by_server
    }
}
