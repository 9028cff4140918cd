//! Requests and answers that wait for a [session on demand](crate::config::OnDemandConfig).
//!
//! Such a call is open, and its timeout runs. It belongs to no connection yet, so the end of an earlier session
//! does not fail it.

use alloc::collections::VecDeque;

use super::backlog::{CallMessage, HEADER, Outgoing};
use super::{CallDriver, CallRoute, CallTable, Calls};
use crate::interface::Lane;
use crate::types::ordered::OrderedMap;
use crate::types::{CallError, CommandError, ConnectionId, Failure, NodeId};

/// Stands for the connection of a call that waits.
const NO_CONNECTION: ConnectionId = ConnectionId::from_u64(u64::MAX);

/// The queue of each node, and its bytes. `calls.max_waiting_bytes` bounds them.
pub(super) type Parked = OrderedMap<NodeId, (VecDeque<(Lane, Outgoing)>, usize)>;

impl CallRoute {
    const fn parked(peer: NodeId) -> Self {
        Self { peer, connection: NO_CONNECTION }
    }

    pub(super) fn is_parked(self) -> bool {
        self.connection == NO_CONNECTION
    }
}

impl<D: CallDriver> Calls<D> {
    /// Sends or fails the oldest request or answer that waits for a node. Returns whether there was one.
    /// The driver calls this when [`CallDriver::awaits_session`] has ceased to hold, before it lets other
    /// senders go on.
    pub fn resume_next(&mut self, peer: NodeId) -> bool {
        let Some((lane, mut outgoing)) = self.0.table().take_parked(peer) else { return false };
        self.fit_trace(peer, lane, &mut outgoing);
        let address = outgoing.address;
        let is_request = matches!(outgoing.message, CallMessage::Request(..));
        let bytes = match is_request {
            true => self.frame(peer, &outgoing, || self.0.now()).payload_frame_len(),
            false => 0,
        };
        match self.route(peer, lane, bytes) {
            Ok(route) if is_request => {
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

    /// As `route`, or the mark of a frame that must wait.
    #[inline]
    pub(super) fn route_or_wait(
        &self,
        peer: NodeId,
        lane: Lane,
        bytes: usize,
    ) -> Result<CallRoute, CommandError> {
        self.route(peer, lane, bytes).or_else(|_| match self.0.awaits_session(peer) {
            true => Ok(CallRoute::parked(peer)),
            // The session may have opened between the two looks.
            false => self.route(peer, lane, bytes),
        })
    }

    /// Whether a frame must wait. A request asks after its call has entered the table: a node that begins to end
    /// the session then either finds the call, or has paused the senders before.
    #[inline]
    pub(super) fn must_wait(&self, route: CallRoute) -> bool {
        route.is_parked() || self.0.awaits_session(route.peer)
    }

    #[cold]
    pub(super) fn park(&mut self, peer: NodeId, lane: Lane, outgoing: Outgoing) {
        let address = outgoing.address;
        let mut table = self.0.table();
        let is_request = matches!(outgoing.message, CallMessage::Request(..));
        if let Some(call) = table.open.get_mut(&address).filter(|_| is_request) {
            call.route = Some(CallRoute::parked(peer));
        }
        let max = table.limits.max_waiting_bytes;
        let (queue, bytes) = table.parked.entry(peer).or_default();
        if *bytes < max {
            *bytes += HEADER + outgoing.message.bytes();
            queue.push_back((lane, outgoing));
            drop(table);
            return self.0.on_parked(peer);
        }
        table.counters.overloaded += u64::from(is_request);
        table.counters.unsent += u64::from(!is_request);
        drop(table);
        if is_request {
            self.fail(address, CallError::Failed(Failure::Overloaded));
        }
    }
}

impl<C> CallTable<C> {
    /// The nodes for whose sessions requests or answers wait.
    pub fn awaited_nodes(&self) -> impl Iterator<Item = NodeId> {
        self.parked.keys().copied()
    }

    /// Whether requests or answers wait for room or for a session.
    #[must_use]
    pub fn has_unsent(&self) -> bool {
        !self.parked.is_empty() || self.blocked_routes().next().is_some()
    }

    /// Whether a call with a node is open, or a frame of one waits.
    #[must_use]
    pub fn has_calls_with(&self, peer: NodeId) -> bool {
        self.parked.contains_key(&peer)
            || self.backlog.routes().any(|route| route.peer == peer)
            || self.open.any(|call| call.route.is_some_and(|route| route.peer == peer))
    }

    fn take_parked(&mut self, peer: NodeId) -> Option<(Lane, Outgoing)> {
        let (queue, bytes) = self.parked.get_mut(&peer)?;
        let (lane, outgoing) = queue.pop_front()?;
        *bytes -= HEADER + outgoing.message.bytes();
        if queue.is_empty() {
            self.parked.remove(&peer);
        }
        Some((lane, outgoing))
    }
}
