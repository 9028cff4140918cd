//! Requests and replies that are *parked* until their lane opens: one that is being dialed, one to a
//! member that is about to connect, or one of a [session on demand](crate::config::OnDemandConfig).
//!
//! A parked call is open, and its timeout is running. It is not bound to a connection yet, so it
//! does not fail when an earlier session closes.
//!
//! The library's own calls wait only for sessions on demand, because its services have their own
//! retries and other paths.

use alloc::vec::Vec;

use super::backlog::{CallMessage, FRAME_OVERHEAD, Outgoing};
use super::wait::Limit;
use super::{CallDriver, CallRoute, CallTable, Calls};
use crate::interface::Lane;
use crate::types::ordered::OrderedMap;
use crate::types::{CallError, CommandError, ConnectionId, Failure, NodeId, ReplyTo, Serial};

/// The placeholder connection of a call that is parked for a session on demand.
const NO_SESSION: ConnectionId = ConnectionId::from_u64(u64::MAX);
/// The placeholder connection of any other parked call.
const NO_LANE: ConnectionId = ConnectionId::from_u64(u64::MAX - 1);

/// The parked frames.
#[derive(Debug, Default)]
pub(super) struct Parked {
    /// By a number that grows with each frame. Frames for different lanes leave at different times.
    frames: OrderedMap<u64, (NodeId, Path, Outgoing)>,
    last_number: u64,
    /// The number of frames for each peer, and their bytes, which `calls.max_waiting_bytes` bounds.
    loads: OrderedMap<NodeId, (usize, usize)>,
}

/// How a parked frame will travel.
#[derive(Clone, Copy, Debug)]
pub(super) enum Path {
    Lane(Lane),
    /// A reply returns on the connection of its request.
    Back(CallRoute),
}

impl Parked {
    pub(super) fn clear(&mut self) {
        self.frames.clear();
        self.loads.clear();
    }

    fn bytes(&self, peer: NodeId) -> usize {
        self.loads.get(&peer).map_or(0, |(_, bytes)| *bytes)
    }

    fn push(&mut self, peer: NodeId, path: Path, outgoing: Outgoing) {
        let (count, bytes) = self.loads.entry(peer).or_default();
        *count += 1;
        *bytes += FRAME_OVERHEAD + outgoing.message.bytes();
        self.last_number += 1;
        self.frames.insert(self.last_number, (peer, path, outgoing));
    }

    fn take(&mut self, number: u64) -> Option<(NodeId, Path, Outgoing)> {
        let (peer, path, outgoing) = self.frames.remove(&number)?;
        let (count, bytes) = self.loads.get_mut(&peer)?;
        *count -= 1;
        *bytes -= FRAME_OVERHEAD + outgoing.message.bytes();
        if *count == 0 {
            self.loads.remove(&peer);
        }
        Some((peer, path, outgoing))
    }
}

impl Path {
    const fn lane(self) -> Option<Lane> {
        match self {
            Self::Lane(lane) => Some(lane),
            Self::Back(_) => None,
        }
    }
}

impl CallRoute {
    pub(super) fn is_parked(self) -> bool {
        self.connection == NO_SESSION || self.connection == NO_LANE
    }
}

impl<D: CallDriver> Calls<D> {
    /// Sends or fails the oldest request or reply that is parked for a peer. Returns whether there
    /// was one. The driver calls this once [`CallDriver::awaits_session`] turns `false`, before it
    /// resumes other senders.
    pub fn resume_next(&mut self, peer: NodeId) -> bool {
        let oldest = self.0.table().parked_after(0).find(|(_, other, _)| *other == peer);
        oldest.map(|(number, ..)| self.resume(number)).is_some()
    }

    /// Sends or fails the frames that were parked after this number and need not wait any longer.
    /// Returns the last number that it has checked.
    #[doc(hidden)]
    pub fn resume_after(&mut self, mut last_checked: u64) -> u64 {
        let frames: Vec<_> = self.0.table().parked_after(last_checked).collect();
        for (number, peer, lane) in frames {
            let awaits_lane = lane.is_some_and(|lane| self.0.awaits_lane(peer, lane));
            if !awaits_lane && !self.0.awaits_session(peer) {
                self.resume(number);
            }
            last_checked = number;
        }
        last_checked
    }

    /// Sends or fails the frame with this number, if it is still parked.
    #[doc(hidden)]
    pub fn resume(&mut self, number: u64) {
        let Some((peer, path, mut outgoing)) = self.0.table().parked.take(number) else { return };
        let lane = match path {
            Path::Lane(lane) => lane,
            Path::Back(route) => {
                self.0.table().ledger.on_released(route, &outgoing);
                return self.send(route, outgoing);
            }
        };

        self.fit_trace(peer, lane, &mut outgoing);
        self.fit_trailer(peer, lane, &mut outgoing);
        let address = outgoing.address;
        let is_request = matches!(outgoing.message, CallMessage::Request(..));
        // A reply's size is checked when it is sent, so that its caller can get `AnswerTooLarge`.
        let bytes = match is_request {
            true => outgoing.to_frame(|| self.0.now()).payload_frame_len(),
            false => 0,
        };
        match self.route(peer, lane, bytes) {
            Ok(route) if is_request => {
                // The call may have ended while its request was parked.
                let is_open =
                    self.0.table().open.get_mut(&address).map(|call| call.route = Some(route));
                if is_open.is_some() {
                    let is_counted = outgoing.wait.can_spread || lane.key.is_some();
                    let spread = is_counted.then(|| self.spread(address, route, lane));
                    let route = spread.flatten().unwrap_or(route);
                    self.add_key(peer, lane, &mut outgoing);
                    self.send(route, outgoing);
                    self.on_request_sent(route, address);
                }
            }
            Ok(route) => self.send_foreign_reply(route, outgoing),
            Err(error) if is_request => self.fail(address, CallError::NotSent(error)),
            Err(_) => self.0.table().counters.unsent += 1,
        }
    }

    /// Like `route`, but returns a placeholder route if the frame must wait.
    #[inline]
    pub(super) fn route_or_wait(
        &mut self,
        peer: NodeId,
        lane: Lane,
        bytes: usize,
        outgoing: &Outgoing,
    ) -> Result<CallRoute, CommandError> {
        self.route(peer, lane, bytes).or_else(|error| {
            let caller = match &outgoing.message {
                CallMessage::Request(..) => Some(outgoing.address.request.owner),
                _ => None,
            };
            if self.0.awaits_session(peer) {
                return Ok(CallRoute { peer, connection: NO_SESSION });
            }
            let lacks_lane = error.lacks_session() || matches!(error, CommandError::LaneDown(_));
            if lacks_lane && self.0.awaits_lane(peer, lane) && self.0.table().can_park(peer, caller)
            {
                return Ok(CallRoute { peer, connection: NO_LANE });
            }
            // Another thread may have opened the lane between these checks.
            self.route(peer, lane, bytes)
        })
    }

    /// Whether a frame must wait. For a request, check this after the call has entered the table,
    /// to avoid a race with closing an idle session: the node then either sees the call, or has
    /// already paused its senders.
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

    /// Queues a message until its lane opens.
    #[cold]
    pub(super) fn park(&mut self, peer: NodeId, path: Path, outgoing: Outgoing) {
        let address = outgoing.address;
        let mut table = self.0.table();
        let is_request = matches!(outgoing.message, CallMessage::Request(..));
        if let Some(call) = table.open.get_mut(&address).filter(|_| is_request)
            && !call.route.is_some_and(CallRoute::is_parked)
        {
            call.route = Some(CallRoute { peer, connection: NO_SESSION });
        }

        if let Path::Back(route) = path {
            table.ledger.on_withheld(route, &outgoing);
        }

        if table.parked.bytes(peer) < table.limits.max_waiting_bytes {
            table.parked.push(peer, path, outgoing);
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

    /// Why a request that is still parked at its deadline has not been sent.
    pub(super) fn why_unsent(&self, peer: NodeId) -> CommandError {
        let error = self.0.lane(peer, Lane::default(), 0).err();
        error.filter(CommandError::lacks_session).unwrap_or(CommandError::LaneDown(peer))
    }
}

impl<C> CallTable<C> {
    /// The peers for which requests or replies are parked.
    pub fn awaited_nodes(&self) -> impl Iterator<Item = NodeId> {
        self.parked.loads.keys().copied()
    }

    /// How many requests and replies are parked for this peer.
    #[doc(hidden)]
    #[must_use]
    pub fn parked_len(&self, peer: NodeId) -> usize {
        self.parked.loads.get(&peer).map_or(0, |(count, _)| *count)
    }

    /// The frames that were parked after this number, oldest first: the number, the peer, and the
    /// lane unless the frame has a connection already.
    #[doc(hidden)]
    pub fn parked_after(&self, number: u64) -> impl Iterator<Item = (u64, NodeId, Option<Lane>)> {
        let frames = self.parked.frames.range(number + 1..);
        frames.map(|(number, (peer, path, _))| (*number, *peer, path.lane()))
    }

    /// Whether requests or replies are parked, or are waiting for a congested connection.
    #[must_use]
    pub fn has_unsent(&self) -> bool {
        !self.parked.frames.is_empty() || self.blocked_routes().next().is_some()
    }

    /// How many requests and replies a shutdown waits for.
    #[doc(hidden)]
    #[must_use]
    pub fn unsent_frames(&self) -> usize {
        let awaited = self.awaited_nodes();
        let parked: usize = awaited.map(|node| self.parked_len(node).max(1)).sum();
        parked + self.blocked_routes().count() + self.backlog.len()
    }

    /// Whether a call to or from a peer is open, or has a frame that is still unsent.
    #[must_use]
    pub fn has_calls_with(&self, peer: NodeId) -> bool {
        self.parked.loads.contains_key(&peer)
            || self.blocked_routes_to(peer).next().is_some()
            || self.open.has_peer(peer)
    }

    /// The number and the lane of the frame that was parked last.
    pub(crate) fn last_parked(&self) -> Option<(u64, Option<Lane>)> {
        self.parked.frames.last_key_value().map(|(number, (_, path, _))| (*number, path.lane()))
    }

    /// The peer of a parked call that fails as unsent at its deadline. A call that waits for a
    /// session on demand times out instead, unless it is a cast.
    pub(super) fn unsent_to(&self, address: &ReplyTo) -> Option<NodeId> {
        let call = self.open.get(address)?;
        let route = call.route.filter(|route| route.is_parked())?;
        (route.connection == NO_LANE || call.wait.limit == Limit::Exempt).then_some(route.peer)
    }

    /// Whether a frame may wait for a lane. Half of `calls.max_asked` stays free, so that the calls
    /// to a dead member cannot keep out those to other nodes.
    fn can_park(&self, peer: NodeId, caller: Option<Serial>) -> bool {
        !caller.is_some_and(|caller| self.of_library.contains(&caller))
            && self.parked.frames.len() < self.limits.max_asked.div_ceil(2)
            && self.parked.bytes(peer) < self.limits.max_waiting_bytes
    }
}
