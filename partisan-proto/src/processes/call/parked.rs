//! Requests and replies that are *parked* until a [session on
//! demand](crate::config::OnDemandConfig) opens.
//!
//! A parked call is open, and its timeout is running. It is not bound to a connection yet, so it
//! does not fail when an earlier session closes.

use alloc::collections::VecDeque;

use super::backlog::{CallMessage, FRAME_OVERHEAD, Outgoing};
use super::{CallDriver, CallRoute, CallTable, Calls};
use crate::interface::Lane;
use crate::types::ordered::OrderedMap;
use crate::types::{CallError, CommandError, ConnectionId, Failure, NodeId};

/// The placeholder connection of a parked call.
const NO_CONNECTION: ConnectionId = ConnectionId::from_u64(u64::MAX);

/// The parked frames for each peer, and their size in bytes, which `calls.max_waiting_bytes`
/// bounds.
pub(super) type Parked = OrderedMap<NodeId, (VecDeque<(Path, Outgoing)>, usize)>;

/// How a parked frame will travel.
#[derive(Clone, Copy, Debug)]
pub(super) enum Path {
    Lane(Lane),
    /// A reply returns on the connection of its request.
    Back(CallRoute),
}

impl CallRoute {
    const fn parked(peer: NodeId) -> Self {
        Self { peer, connection: NO_CONNECTION }
    }

    pub(super) fn is_parked(self) -> bool {
        self.connection == NO_CONNECTION
    }
}

impl<D: CallDriver> Calls<D> {
    /// Sends or fails the oldest request or reply that is parked for a peer. Returns whether there
    /// was one. The driver calls this once [`CallDriver::awaits_session`] turns `false`, before it
    /// resumes other senders.
    pub fn resume_next(&mut self, peer: NodeId) -> bool {
        let Some((path, mut outgoing)) = self.0.table().take_parked(peer) else { return false };
        let lane = match path {
            Path::Lane(lane) => lane,
            Path::Back(route) => {
                self.send(route, outgoing);
                return true;
            }
        };

        self.fit_trace(peer, lane, &mut outgoing);
        let address = outgoing.address;
        let is_request = matches!(outgoing.message, CallMessage::Request(..));
        // A reply's size is checked when it is sent, so that its caller can get `AnswerTooLarge`.
        let bytes = match is_request {
            true => self.frame(peer, &outgoing, || self.0.now()).payload_frame_len(),
            false => 0,
        };
        match self.route(peer, lane, bytes) {
            Ok(route) if is_request => {
                // The call may have ended while its request was parked.
                let is_open =
                    self.0.table().open.get_mut(&address).map(|call| call.route = Some(route));
                if is_open.is_some() {
                    self.send(route, outgoing);
                    self.on_request_sent(route, address);
                }
            }
            Ok(route) => self.send(route, outgoing),
            Err(error) if is_request => self.fail(address, CallError::NotSent(error)),
            Err(_) => self.0.table().counters.unsent += 1,
        }
        true
    }

    /// Like `route`, but returns the placeholder route if the frame must wait for a session.
    #[inline]
    pub(super) fn route_or_wait(
        &self,
        peer: NodeId,
        lane: Lane,
        bytes: usize,
    ) -> Result<CallRoute, CommandError> {
        self.route(peer, lane, bytes).or_else(|_| match self.0.awaits_session(peer) {
            true => Ok(CallRoute::parked(peer)),
            // Another thread may have opened the session between the two checks.
            false => self.route(peer, lane, bytes),
        })
    }

    /// Whether a frame must wait for a session. For a request, check this after the call has
    /// entered the table, to avoid a race with closing an idle session: the node then either sees
    /// the call, or has already paused its senders.
    #[inline]
    pub(super) fn must_wait(&self, route: CallRoute) -> bool {
        route.is_parked() || self.0.awaits_session(route.peer)
    }

    /// Whether a reply must wait although its connection is open. A peer can call before this node
    /// has opened the session to its own senders, whose queued messages the reply must not overtake.
    #[inline]
    pub(super) fn must_park_reply(&self, peer: NodeId, reply: &Outgoing) -> bool {
        let is_paused =
            || matches!(self.0.lane(peer, Lane::default(), 0), Err(CommandError::LaneDown(_)));
        self.0.awaits_session(peer) && !reply.wait.is_of_library && is_paused()
    }

    /// Queues a message until the session with its peer opens.
    #[cold]
    pub(super) fn park(&mut self, peer: NodeId, path: Path, outgoing: Outgoing) {
        let address = outgoing.address;
        let mut table = self.0.table();
        let is_request = matches!(outgoing.message, CallMessage::Request(..));
        if let Some(call) = table.open.get_mut(&address).filter(|_| is_request) {
            call.route = Some(CallRoute::parked(peer));
        }

        let max = table.limits.max_waiting_bytes;
        let (queue, bytes) = table.parked.entry(peer).or_default();
        if *bytes < max {
            *bytes += FRAME_OVERHEAD + outgoing.message.bytes();
            queue.push_back((path, outgoing));
            drop(table);
            return self.0.on_parked(peer);
        }

        // The peer's queue is at its limit: a request fails, and any other message is dropped.
        table.counters.overloaded += u64::from(is_request);
        table.counters.unsent += u64::from(!is_request);
        drop(table);
        if is_request {
            self.fail(address, CallError::Failed(Failure::Overloaded));
        }
    }
}

impl<C> CallTable<C> {
    /// The peers for which requests or replies are waiting for a session.
    pub fn awaited_nodes(&self) -> impl Iterator<Item = NodeId> {
        self.parked.keys().copied()
    }

    /// How many requests and replies are waiting for a session with this peer.
    #[doc(hidden)]
    #[must_use]
    pub fn parked_len(&self, peer: NodeId) -> usize {
        self.parked.get(&peer).map_or(0, |(queue, _)| queue.len())
    }

    /// Whether requests or replies are waiting for a congested connection or for a session.
    #[must_use]
    pub fn has_unsent(&self) -> bool {
        !self.parked.is_empty() || self.blocked_routes().next().is_some()
    }

    /// Whether a call to or from a peer is open, or has a frame that is still unsent.
    #[must_use]
    pub fn has_calls_with(&self, peer: NodeId) -> bool {
        self.parked.contains_key(&peer)
            || self.backlog.routes().any(|route| route.peer == peer)
            || self.open.any(|call| call.route.is_some_and(|route| route.peer == peer))
    }

    fn take_parked(&mut self, peer: NodeId) -> Option<(Path, Outgoing)> {
        let (queue, bytes) = self.parked.get_mut(&peer)?;
        let (path, outgoing) = queue.pop_front()?;
        *bytes -= FRAME_OVERHEAD + outgoing.message.bytes();
        if queue.is_empty() {
            self.parked.remove(&peer);
        }
        Some((path, outgoing))
    }
}
