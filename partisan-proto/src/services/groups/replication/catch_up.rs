//! The initial synchronization of a server that has just started, or whose node was isolated.
//!
//! Requests about unknown cluster names wait until it ends. Otherwise a new node would find every
//! name free, and one of its processes could take the name of a process that has run for days.
//!
//! The first one therefore only becomes *overdue* at its timeout. Everything else then goes on, but names wait
//! until each peer has answered, is known to run no server, or is down.
//!
//! Each node owns a *record*: the log of its joins and leaves. To *compare* with a peer is to send
//! it the known versions of records, and get the missing changes back.
//!
//! Each page with new changes restarts the timeout, so the wait lasts as long as a slow link needs. A
//! repeated page does not, because a faulty peer could repeat one forever. While the page after
//! a new one is outstanding, broadcasts restart the timeout too, because it may be queued behind them.

use alloc::vec;
use alloc::vec::Vec;

use super::fetches::{MIN_PAGE_TIMEOUT, Subject};
use super::requests::Admission;
use super::{Context, Output, Replication, Request, Route, Timer};
use crate::services::groups::comparison::{Comparison, Kind, unknown_record};
use crate::services::groups::discovery::MAX_RESPONDERS;
use crate::types::ordered::OrderedMap;
use crate::types::rtt::Rtt;
use crate::types::{Duration, Instant, NodeId};

/// How long a server that was isolated waits for unresponsive peers before it serves cluster names anyway,
/// as it would during a network partition. It waits up to half as long again if the round trip exceeds 150 ms.
/// The time restarts with each page of new names and members, so a slow link can take as long as it needs.
#[doc(alias = "name timeout")]
pub const NAME_PATIENCE: Duration = Duration::from_secs(3);
/// How long a server waits if a peer runs no group server. By then the servers behind that peer
/// have answered its search.
const NO_SERVER_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a node takes to get its neighbors in a partial view. The first one may be just as new,
/// and know no records.
const JOIN_TIME: Duration = Duration::from_millis(200);
/// How often the server checks whether a request to a peer is due.
const TICK: Duration = Duration::from_millis(20);
/// How long the server waits for an answer before it sends a [barrier](super::fetches) or asks again.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);
/// After this long without a new page, an overdue catch-up fails the requests that wait for it. A peer that had
/// failed would have been declared dead by then.
const MAX_SILENCE: Duration = Duration::from_secs(60);
/// For how long after a page the broadcasts that arrive can explain why the next one has not.
const MAX_QUEUE_TIME: Duration = Duration::from_secs(60);

/// The peers that a server has not compared with, and the timeout of the wait for them.
#[derive(Debug)]
pub(super) struct CatchUp {
    /// When the timeout began. The first session restarts it, and so does each new page.
    since: Instant,
    /// How much longer the timeout is, because the last page was slow.
    extension: Duration,
    /// The peer whose last answer was a new page, and when that arrived.
    last_page: Option<(NodeId, Instant)>,
    awaited: OrderedMap<NodeId, Peer>,
    /// How many peers were asked for all records, and have answered or still may.
    full_requests: usize,
    /// Whether the cluster has or had other members. If so, the server must hear from at least one.
    expects_peer: bool,
    has_had_peer: bool,
    /// Whether the server has caught up with at least one peer.
    has_compared: bool,
    /// False until the first timer fires. That timer queues behind the signals about the initial
    /// peers and members, so before it an empty `awaited` means nothing.
    has_begun: bool,
    is_overdue: bool,
    /// The time since `since`, counted in ticks so that a pause of this node adds nothing.
    silence: Duration,
}

/// A peer that has not answered.
#[derive(Debug)]
struct Peer {
    stage: Stage,
    /// If true, the peer is asked for all records. If false, only for its own.
    is_full_request: bool,
    /// The monitor that detects a peer without a server. It is set with the first relayed request.
    monitor: Option<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// It has been a peer since this time, and has not been asked.
    New(Instant),
    /// The next request is due at this time.
    Asked(Instant),
    /// It runs no group server.
    NoServer,
}

/// A request that is due.
#[derive(Clone, Copy)]
struct Poll {
    node: NodeId,
    is_full: bool,
    route: Route,
    is_repeat: bool,
}

impl CatchUp {
    const fn new(now: Instant) -> Self {
        Self {
            since: now,
            extension: Duration::ZERO,
            last_page: None,
            awaited: OrderedMap::new(),
            full_requests: 0,
            expects_peer: false,
            has_had_peer: false,
            has_compared: false,
            has_begun: false,
            is_overdue: false,
            silence: Duration::ZERO,
        }
    }

    /// Takes note of the size of the membership, which includes this node. If there are other
    /// members, the catch-up waits to hear from one, even while none is connected.
    pub(super) fn on_members(&mut self, count: usize) {
        self.expects_peer |= count > 1;
    }

    /// Adds a peer, which gets its first request at the next tick.
    pub(super) fn await_peer(&mut self, now: Instant, node: NodeId) {
        // Otherwise a steady stream of new peers could keep the names waiting.
        if self.is_overdue && self.has_compared {
            return;
        }
        if !self.has_had_peer {
            self.since = now;
        }
        self.expects_peer = true;
        self.has_had_peer = true;
        let peer = Peer { stage: Stage::New(now), is_full_request: false, monitor: None };
        self.awaited.insert(node, peer);
    }

    /// Stops waiting for a peer whose session has ended.
    pub(super) fn forget(&mut self, cx: &mut Context<'_>, node: NodeId) {
        self.full_requests -=
            usize::from(self.remove(cx, node).is_some_and(|peer| peer.is_full_request));
    }

    fn remove(&mut self, cx: &mut Context<'_>, node: NodeId) -> Option<Peer> {
        self.on_no_page(node);
        let peer = self.awaited.remove(&node)?;
        cx.outputs.extend(peer.monitor.map(Output::Demonitor));
        Some(peer)
    }

    pub(super) fn on_monitored(&mut self, node: NodeId, monitor: u64) {
        if let Some(peer) = self.awaited.get_mut(&node) {
            peer.monitor = Some(monitor);
        }
    }

    /// Handles a monitor that has fired, which means that the peer runs no group server.
    pub(super) fn on_down(&mut self, node: NodeId, monitor: u64) {
        if let Some(peer) = self.awaited.get_mut(&node).filter(|it| it.monitor == Some(monitor)) {
            self.full_requests -= usize::from(peer.is_full_request);
            *peer = Peer { stage: Stage::NoServer, is_full_request: false, monitor: None };
        }
    }

    /// Restarts the timeout, so that it leaves time to ask other peers if the next page is overdue.
    pub(super) fn on_page(&mut self, now: Instant, node: NodeId, page_timeout: Duration) {
        self.since = now;
        self.extension = page_timeout.saturating_sub(MIN_PAGE_TIMEOUT);
        self.last_page = Some((node, now));
    }

    /// Notes that no further page of this peer is in flight.
    pub(super) fn on_no_page(&mut self, node: NodeId) {
        self.last_page.take_if(|(source, _)| *source == node);
    }

    /// Restarts the timeout if a page may be queued behind this broadcast of changes or values. A neighbor's cache
    /// replays those of the last minutes to a joining node.
    pub(super) fn on_broadcast(&mut self, now: Instant) {
        if self.last_page.is_some_and(|(_, at)| now.since(at) < MAX_QUEUE_TIME) {
            self.since = now;
        }
    }

    /// Asks a peer again at the next tick, because a barrier has shown that no answer is in flight.
    pub(super) fn on_lost(&mut self, now: Instant, node: NodeId) {
        if let Some(Peer { stage: Stage::Asked(due), .. }) = self.awaited.get_mut(&node) {
            *due = now;
        }
    }

    /// Records that this server has caught up with a peer.
    pub(super) fn on_compared(&mut self, cx: &mut Context<'_>, node: NodeId) {
        self.has_compared = true;
        self.remove(cx, node);
    }

    pub(super) const fn has_compared(&self) -> bool {
        self.has_compared
    }

    pub(super) const fn is_overdue(&self) -> bool {
        self.is_overdue
    }

    /// Whether more records may be about to arrive. Outside a full mesh (`is_partial`), there may
    /// be servers behind a peer that runs none.
    pub(super) fn may_learn(&self, is_partial: bool) -> bool {
        !self.has_begun || self.awaits_server() || (is_partial && self.has_had_peer)
    }

    fn awaits_server(&self) -> bool {
        self.awaited.values().any(|peer| peer.stage != Stage::NoServer)
    }

    /// Takes the requests that are due. A few peers are asked for all records, the others only for
    /// their own.
    fn due_polls(&mut self, cx: &mut Context<'_>) -> Vec<Poll> {
        self.has_begun = true;
        let mut polls = Vec::new();
        for (&node, peer) in self.awaited.iter_mut() {
            // The lanes of a new session may not be open yet, and a relayed request would then
            // flood the cluster. So the first request to a member is sent directly and waits for
            // the lane. A peer that is not a member may never get a lane: it gets a relayed request
            // after a delay.
            let (route, is_repeat) = match peer.stage {
                Stage::New(_) if cx.topology.is_member(node) => (Route::Direct, false),
                Stage::New(since) if cx.now.since(since) >= RETRY_INTERVAL => (Route::Any, false),
                Stage::Asked(due) if due <= cx.now => (Route::Any, true),
                _ => continue,
            };

            if !peer.is_full_request && self.full_requests < MAX_RESPONDERS {
                peer.is_full_request = true;
                self.full_requests += 1;
            }
            if route == Route::Any && peer.monitor.is_none() {
                cx.emit(Output::Monitor(node));
            }
            peer.stage = Stage::Asked(cx.now + cx.rtt.exchange(RETRY_INTERVAL));
            polls.push(Poll { node, is_full: peer.is_full_request, route, is_repeat });
        }
        polls
    }

    /// Whether the catch-up may end: at once if no answer is expected, and otherwise after a
    /// timeout. That is shorter if the only peers left run no group server. Where neighbors
    /// change, it lasts at least [`JOIN_TIME`].
    fn is_over(&self, cx: &Context<'_>) -> bool {
        let timeout = if self.awaits_server() {
            catch_up_timeout(cx.rtt) + self.extension
        } else if !self.awaited.is_empty() {
            cx.rtt.dial(NO_SERVER_TIMEOUT).min(NAME_PATIENCE)
        } else if self.expects_peer && !self.has_compared {
            catch_up_timeout(cx.rtt) + self.extension
        } else if cx.topology.has_neighbor_churn && self.has_had_peer {
            cx.rtt.overlay(JOIN_TIME).min(NAME_PATIENCE)
        } else {
            Duration::ZERO
        };
        self.has_begun && !cx.topology.is_joining && cx.now.since(self.since) >= timeout
    }
}

impl Replication {
    pub(super) fn begin_catch_up(&mut self, cx: &mut Context<'_>) {
        if !self.awaits_names() {
            self.catch_up = Some(CatchUp::new(cx.now));
            self.schedule(cx, Duration::ZERO, Timer::PollPeers);
        }
    }

    pub(super) fn await_all_peers(&mut self, cx: &Context<'_>) {
        if let Some(catch_up) = &mut self.catch_up {
            cx.topology.peers.keys().for_each(|node| catch_up.await_peer(cx.now, *node));
        }
    }

    pub(super) fn poll_peers(&mut self, cx: &mut Context<'_>) {
        let Some(catch_up) = &mut self.catch_up else { return };
        let tick = if catch_up.is_overdue { RETRY_INTERVAL } else { TICK };
        catch_up.silence = (catch_up.silence + tick).min(cx.now.since(catch_up.since));
        if catch_up.is_overdue && catch_up.silence >= MAX_SILENCE {
            cx.emit(Output::NamesOverdue);
        }
        let is_overdue = catch_up.is_overdue;
        for poll in catch_up.due_polls(cx) {
            // The repair of a gap asks for the same, and backs off.
            if !(is_overdue && poll.is_repeat && self.gaps.owners().any(|it| it == poll.node)) {
                self.poll_peer(cx, poll);
            }
        }
        self.schedule(cx, tick, Timer::PollPeers);
    }

    /// Sends one request, unless it would repeat an answer that may be in flight.
    fn poll_peer(&mut self, cx: &mut Context<'_>, poll: Poll) {
        let Poll { node, is_full, route, is_repeat } = poll;
        let subject = if is_full { Subject::All } else { Subject::Changes(node) };
        if is_repeat && self.admit(cx, node, subject) != Admission::Granted {
            return;
        }

        // The departures must arrive first, because the roster waits only for the comparison.
        if is_full && cx.roster.is_some() {
            cx.emit(Output::Request(node, Request::Departed, route));
        }

        let (kind, known) = match is_full {
            true => (Kind::Exchange, cx.records.states().collect()),
            false => (
                Kind::Partial,
                vec![cx.records.state(node).unwrap_or_else(|| unknown_record(node))],
            ),
        };
        let mut comparison = Comparison { kind, known };
        comparison.demand_receipt(node);
        self.send(cx, node, vec![subject], Request::Compare(comparison), route);
    }

    pub(super) fn end_catch_up_if_over(&mut self, cx: &mut Context<'_>) {
        let Some(catch_up) = self.catch_up.as_mut().filter(|it| it.is_over(cx)) else { return };
        if !self.has_caught_up && catch_up.awaits_server() {
            catch_up.is_overdue = true;
        } else if let Some(catch_up) = self.catch_up.take() {
            self.has_caught_up |= catch_up.has_compared;
            let monitors = catch_up.awaited.into_values().filter_map(|peer| peer.monitor);
            cx.outputs.extend(monitors.map(Output::Demonitor));
            cx.emit(Output::CaughtUp);
        }
    }
}

/// Allows 20 round trips, because the first session of a join may only name the neighbors to dial. It
/// stays below the timeout of the reads that wait.
pub(in crate::services::groups) fn catch_up_timeout(rtt: Rtt) -> Duration {
    let join = rtt.overlay(Duration::ZERO) + rtt.dial(Duration::ZERO);
    join.clamp(NAME_PATIENCE, NAME_PATIENCE * 3 / 2)
}
