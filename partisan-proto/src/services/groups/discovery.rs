//! How group servers discover each other, at startup and when a session begins.
//!
//! A server that has just started, or whose node was isolated, broadcasts its whole record as a
//! *greeting*. It fetches the other records from its peers. If a peer runs no group server, there
//! may be more servers behind it, so the new server also broadcasts a *search*. Its successor on
//! the ring of node identifiers answers with an *invitation* to compare. The invitation is small
//! because a relay may have to flood it. The records then travel on the route that the flood has
//! found.
//!
//! Any other new session costs one message each way, and no broadcast.

use super::comparison::Comparison;
use super::detector::{Heartbeat, Input, RECONNECT_DELAY};
use super::exchange::Task;
use super::messages::MemberMessage;
use super::topology::SETTLE_TIME;
use super::{GroupNews, GroupServer, RecordPart, RecordState, replication};
use crate::interface::{Dissemination, ReachNews};
use crate::processes::ActorContext;
use crate::types::{Duration, Instant, NodeId};

/// How long a server delays its greeting, so that one broadcast covers its first sessions and
/// members.
const GREET_DELAY: Duration = Duration::from_millis(200);
/// How long a server waits for an invitation before it repeats its search.
const SEARCH_TIMEOUT: Duration = Duration::from_millis(300);
/// How many servers answer a repeated search. A server
/// that catches up asks as many peers for all records.
pub(super) const MAX_RESPONDERS: usize = 3;
/// How long a server delays an invitation. Servers that start together learn of each other
/// meanwhile, so fewer of them take themselves for the successor.
const INVITATION_DELAY: Duration = Duration::from_millis(50);
/// How long an unknown peer has to greet.
const GREETING_TIMEOUT: Duration = Duration::from_millis(600);
/// The minimum interval between comparisons that unsolicited invitations trigger. When a partition
/// of a full mesh heals, many peers invite at once, and one comparison is enough.
const MIN_INVITATION_INTERVAL: Duration = Duration::from_secs(1);

/// The state of one server's discovery.
#[derive(Debug, Default)]
pub(super) struct Discovery {
    /// Whether the greeting is scheduled.
    pub(super) is_greeting_pending: bool,
    /// Whether this server has sent a search and has not been invited yet.
    is_searching: bool,
    /// When this server last accepted an invitation.
    accepted_at: Option<Instant>,
}

impl GroupServer {
    /// Handles what the node says about its overlay and its settings.
    pub(super) fn on_reach(&mut self, cx: &mut ActorContext<'_>, news: ReachNews) {
        match news {
            ReachNews::NeighborsChange => self.topology.has_neighbor_churn = true,
            ReachNews::NoMesh => self.topology.is_partial = true,
            ReachNews::Joining(true) => {
                self.topology.is_joining = true;
                self.replicate(cx, replication::Input::CatchUp);
            }
            ReachNews::Joining(false) => {
                self.topology.is_joining = false;
                self.start_fetch_timeout(cx);
            }
            ReachNews::Roster => self.begin_roster(cx),
            ReachNews::StarServer(node) => self.on_star_server(cx, node),
            ReachNews::ClientBackoff(backoff) => self.roll_call.await_clients(cx.now() + backoff),
            ReachNews::Unreachable(node) => {
                if !self.topology.is_connected(node) {
                    self.unreachable.on_failure(&self.records, node);
                }
                self.detect(cx, Input::Unreachable(node));
            }
            ReachNews::Silent(node) => self.detect(cx, Input::Silent(node)),
            _ => {}
        }
    }

    /// Handles a new session. The first one starts the catch-up and the greeting. A later peer gets
    /// a heartbeat if its record is known, and otherwise an invitation, unless it greets in time.
    pub(super) fn on_node_up(&mut self, cx: &mut ActorContext<'_>, node: NodeId) {
        if self.topology.is_isolated() {
            self.detect(cx, Input::Joined);
            self.begin_fetching(cx);
            self.begin_greeting(cx);
        }

        self.replicate(cx, replication::Input::SessionBegan(node));
        self.refresh_heartbeats(cx);
        self.topology.peers.insert(node, cx.now() + cx.rtt().scale(SETTLE_TIME));
        self.probes.on_heard(node);
        self.unreachable.on_heard(node);
        self.roll_call.on_node_up(cx.now(), node);
        self.on_peer_for_roster();

        match self.records.state(node) {
            // The scheduled greeting will reach this peer too.
            _ if self.discovery.is_greeting_pending => {}
            Some(_) => self.schedule(cx, SETTLE_TIME, Task::Heartbeat(Heartbeat::ToPeer(node))),
            None => {
                self.schedule(cx, cx.rtt().overlay(GREETING_TIMEOUT), Task::InviteUnknown(node))
            }
        }
    }

    /// Schedules the greeting, and begins to catch up.
    pub(super) fn begin_greeting(&mut self, cx: &mut ActorContext<'_>) {
        self.schedule_greeting(cx);
        self.replicate(cx, replication::Input::CatchUp);
    }

    fn schedule_greeting(&mut self, cx: &mut ActorContext<'_>) {
        self.discovery.is_greeting_pending = true;
        self.schedule(cx, GREET_DELAY, Task::Greet);
    }

    /// Broadcasts the greeting, and also a search if the record of any peer is still unknown.
    pub(super) fn greet(&mut self, cx: &mut ActorContext<'_>) {
        self.discovery.is_greeting_pending = false;
        self.rewind_broadcasts(cx.me().node);
        self.broadcast_heartbeat(cx, Dissemination::Usual);
        self.discovery.is_searching = self.connected_servers().count() < self.topology.peers.len();
        if self.discovery.is_searching {
            self.search(cx, 1);
            self.schedule(cx, cx.rtt().overlay(SEARCH_TIMEOUT), Task::RepeatSearch);
        }
    }

    /// Repeats an unanswered search with more responders, because the first successor may be down.
    pub(super) fn repeat_search(&self, cx: &mut ActorContext<'_>) {
        if self.discovery.is_searching {
            self.search(cx, MAX_RESPONDERS as u8);
        }
    }

    fn search(&self, cx: &mut ActorContext<'_>, responders: u8) {
        if let Some(state) = self.records.state(cx.me().node) {
            self.broadcast_extension(
                cx,
                &MemberMessage::Search { state, responders },
                Dissemination::Usual,
            );
        }
    }

    /// Answers a search, unless its heartbeat is outdated. Broadcast caches replay old searches to
    /// a new node.
    pub(super) fn on_search(
        &mut self,
        cx: &mut ActorContext<'_>,
        state: &RecordState,
        responders: u8,
    ) {
        let node = state.node;
        let responders = usize::from(responders).min(MAX_RESPONDERS);
        if !self.records.has_fresher(state) && self.is_responder(cx.me().node, node, responders) {
            self.schedule(cx, INVITATION_DELAY, Task::AnswerSearch(node, responders));
        }
    }

    /// Invites the searching `node`, unless this server is no longer a responder, or is so new that
    /// it has yet to greet.
    pub(super) fn answer_search(
        &mut self,
        cx: &mut ActorContext<'_>,
        node: NodeId,
        responders: usize,
    ) {
        // Check again, because a closer successor may have appeared during the delay.
        if self.is_responder(cx.me().node, node, responders) && !self.discovery.is_greeting_pending
        {
            self.invite(cx, node);
            if !self.topology.is_connected(node) {
                self.schedule(cx, RECONNECT_DELAY, Task::Heartbeat(Heartbeat::ToAnyNeighbor));
            }
        }
    }

    /// Whether `me` is among the first `responders` ring successors of `node`, which must be known
    /// and alive.
    fn is_responder(&self, me: NodeId, node: NodeId, responders: usize) -> bool {
        self.records.state(node).is_some()
            && self.records.successors(node).take(responders).any(|other| other == me)
    }

    /// Sends a peer a new heartbeat and the version of this node's record.
    pub(super) fn send_heartbeat(&mut self, cx: &mut ActorContext<'_>, node: NodeId) {
        if self.await_settled(cx, node, Task::Heartbeat(Heartbeat::ToPeer(node)))
            && let Some(state) = self.raise_heartbeat(cx)
        {
            Self::send(cx, node, GroupNews::Record(RecordPart::empty(state)).write());
        }
    }

    /// Invites a peer whose record is still unknown. It may come from the other side of a healed
    /// partition.
    pub(super) fn invite_unknown(&mut self, cx: &mut ActorContext<'_>, node: NodeId) {
        if self.records.state(node).is_none()
            && self.await_settled(cx, node, Task::InviteUnknown(node))
        {
            self.invite(cx, node);
        }
    }

    /// Returns whether a session is settled. If it is still too young, reschedules the task.
    fn await_settled(&mut self, cx: &mut ActorContext<'_>, node: NodeId, task: Task) -> bool {
        let is_settled = self.topology.is_settled(cx.now(), node);
        if !is_settled && self.topology.is_connected(node) {
            self.schedule(cx, SETTLE_TIME, task);
        }
        is_settled
    }

    /// Invites a server to request all records from this one. The invitation carries a new
    /// heartbeat, in case that server has declared this one dead.
    pub(super) fn invite(&mut self, cx: &mut ActorContext<'_>, node: NodeId) {
        if let Some(own) = self.raise_heartbeat(cx) {
            Self::send(cx, node, Comparison::invitation(own).into_news(own.node).write());
        }
    }

    /// Requests all records from the inviting server. Invitations that answer no search are
    /// rate-limited. `known` holds the state of the sender's own record.
    pub(super) fn on_invitation(
        &mut self,
        cx: &mut ActorContext<'_>,
        from: NodeId,
        known: &[RecordState],
    ) {
        let now = cx.now();
        let is_solicited = core::mem::take(&mut self.discovery.is_searching);
        let has_interval_passed = self
            .discovery
            .accepted_at
            .is_none_or(|accepted_at| now.since(accepted_at) >= MIN_INVITATION_INTERVAL);
        if is_solicited || has_interval_passed {
            self.discovery.accepted_at = Some(now);
            self.replicate(cx, replication::Input::RequestAll(from));
            // An unsolicited invitation means that the peer lacks this node's record. The nodes
            // behind it may lack it too, so greet them all.
            if !is_solicited && self.topology.is_connected(from) {
                self.schedule_greeting(cx);
            }
        }
        // A peer invites only once, and cannot know whether it was heard. A heartbeat makes it fetch
        // this node's record, which it would otherwise lack until the next anti-entropy round.
        if self.topology.is_connected(from) && !self.discovery.is_greeting_pending {
            self.send_heartbeat(cx, from);
        }

        if let [state] = known {
            self.apply(cx, RecordPart::empty(*state));
        }
    }
}
