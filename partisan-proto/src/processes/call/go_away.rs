//! Proves to callers which of their requests a node that shuts down has not begun.
//!
//! As in HTTP/2, the last frame of calls on each lane is a *go-away*, and the node begins no request
//! after it. It lists the requests that the node has accepted and not answered. Every other call
//! that is still open when the lane closes was never begun, so it fails with
//! [`CallError::NotSent`] instead of [`CallError::NoConnection`].
//!
//! That conclusion needs every reply, but an interposer can drop one, and another thread can be
//! about to send one. So both nodes keep a checksum of the replies on each lane, and a go-away
//! counts only if the two agree. A lane that is reset or not flushed delivers no go-away, and
//! neither does a node that crashes. All those calls stay in doubt.

use alloc::vec::Vec;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::backlog::{CallMessage, Outgoing};
use super::selection::Closed;
use super::{CallDriver, CallRoute, CallTable, Calls};
use crate::interface::Routes;
use crate::types::ordered::{OrderedMap, OrderedSet};
use crate::types::planted::Bug;
use crate::types::{
    CallError, CommandError, ConnectionId, Failure, Incarnation, NodeId, ReplyTo, RequestId,
    read_whole, write_whole,
};
use crate::wire::{Frame, ReplyHeader};

/// The maximum number of withheld replies. A further one makes the checksums of its lane differ.
const MAX_WITHHELD: usize = 1 << 17;

/// The payload of a go-away.
#[derive(Debug, Serialize, Deserialize)]
struct GoAway {
    checksum: u64,
    unanswered: Vec<(Incarnation, RequestId)>,
}

/// The replies that have passed on each lane. Refusals do not count, because their requests have
/// not run.
#[derive(Debug, Default)]
pub(super) struct ReplyLedger {
    sent: OrderedMap<CallRoute, u64>,
    received: OrderedMap<CallRoute, u64>,
    /// The replies that are queued or were dropped, while their callers may still wait.
    withheld: OrderedMap<ReplyTo, CallRoute>,
    /// The lanes with a valid go-away from the peer, and the calls that it lists.
    gone: OrderedMap<CallRoute, OrderedSet<ReplyTo>>,
    /// Whether this node has sent its own go-aways.
    pub(super) is_closed: bool,
}

impl ReplyLedger {
    /// Counts a reply as sent. This shares a lock with the end of its call, so that no go-away can
    /// fall in between.
    #[inline]
    pub(super) fn on_reply(&mut self, route: CallRoute, reply: &Outgoing) {
        if is_counted(reply) {
            add(&mut self.sent, route, checksum(reply.address));
        }
    }

    /// Takes back the count of a reply that does not leave now.
    pub(super) fn on_withheld(&mut self, route: CallRoute, reply: &Outgoing) {
        if is_counted(reply) && self.withheld.len() < MAX_WITHHELD {
            self.withheld.entry(reply.address).or_insert(route);
            add(&mut self.sent, route, checksum(reply.address).wrapping_neg());
        }
    }

    /// Counts a withheld reply that leaves after all.
    pub(super) fn on_released(&mut self, route: CallRoute, reply: &Outgoing) {
        if is_counted(reply) && self.withheld.get(&reply.address) == Some(&route) {
            self.withheld.remove(&reply.address);
        }
        self.on_reply(route, reply);
    }

    /// Forgets a withheld reply that has been dropped, because its caller no longer waits.
    pub(super) fn on_abandoned(&mut self, address: &ReplyTo) {
        self.withheld.remove(address);
    }

    #[inline]
    pub(super) fn on_received(
        &mut self,
        route: CallRoute,
        address: ReplyTo,
        failure: Option<&Failure>,
    ) {
        if !failure.is_some_and(Failure::is_refusal) {
            add(&mut self.received, route, checksum(address));
        }
    }

    /// Forgets the replies that were sent on a connection which has closed meanwhile.
    pub(super) fn on_send_failed(&mut self, route: CallRoute) {
        self.sent.remove(&route);
    }

    pub(super) fn on_closed(&mut self, closed: Closed<'_>) {
        closed.remove_from(&mut self.sent);
        closed.remove_from(&mut self.received);
        closed.remove_from(&mut self.gone);

        let withheld = self.withheld.range(closed.peers.calls());
        let lost = withheld.filter(|(_, route)| (closed.is_closed)(**route));
        for address in Vec::from_iter(lost.map(|(address, _)| *address)) {
            self.withheld.remove(&address);
        }
    }

    /// Handles a peer's go-away. `me` is this node.
    pub(super) fn on_go_away(&mut self, me: NodeId, route: CallRoute, payload: &[u8]) {
        let Ok(GoAway { checksum, unanswered }) = read_whole(payload) else { return };
        if checksum == self.received.get(&route).copied().unwrap_or(0) {
            let address = |(birth, request)| ReplyTo { node: me, birth, request };
            self.gone.insert(route, unanswered.into_iter().map(address).collect());
        }
    }

    fn was_never_begun(&self, route: CallRoute, address: &ReplyTo) -> bool {
        Bug::TrustsClosedLane.is_planted()
            || self.gone.get(&route).is_some_and(|unanswered| !unanswered.contains(address))
    }
}

impl<C> CallTable<C> {
    /// Refuses all further requests of peers, and returns the go-away for each lane. The driver sends
    /// them just before its node closes its sessions for good, even on a congested lane.
    #[doc(hidden)]
    pub fn go_away(&mut self, routes: &Routes) -> Vec<(ConnectionId, Frame)> {
        if core::mem::replace(&mut self.ledger.is_closed, true) {
            return Vec::new();
        }

        let served = self.open.filter(|call| call.caller.is_none());
        let served = served.into_iter().filter_map(|it| Some((it, self.open.get(&it)?.route?)));
        let withheld = self.ledger.withheld.iter().map(|(address, route)| (*address, *route));
        let mut unanswered = OrderedMap::<CallRoute, Vec<_>>::new();
        for (address, route) in served.chain(withheld) {
            unanswered.entry(route).or_default().push((address.birth, address.request));
        }

        let mut frames = Vec::new();
        for session in routes.sessions() {
            let peer = session.instance.node;
            for connection in session.connections().filter(|it| *it != session.anchor) {
                let route = CallRoute { peer, connection };
                let go_away = GoAway {
                    checksum: self.ledger.sent.get(&route).copied().unwrap_or(0),
                    unanswered: unanswered.remove(&route).unwrap_or_default(),
                };
                let frame = go_away.to_frame();
                if routes.fits(peer, frame.payload_frame_len()).is_ok() {
                    frames.push((connection, frame));
                }
            }
        }
        frames
    }

    /// The error of a call whose connection has closed.
    pub(super) fn error_of_lost(&self, address: &ReplyTo) -> CallError {
        let call = self.open.get(address).filter(|call| !call.wait.keeps_error);
        match call.and_then(|call| call.route) {
            Some(route) if self.ledger.was_never_begun(route, address) => {
                CallError::NotSent(CommandError::Disconnected(route.peer))
            }
            _ => CallError::NoConnection,
        }
    }
}

impl<D: CallDriver> Calls<D> {
    /// Fails a call whose connection closed before it accepted the request.
    #[cold]
    pub(super) fn fail_unsent(&mut self, route: CallRoute, request: &Outgoing) {
        let error = self.0.table().error_of_lost(&request.address);
        let error = match error {
            CallError::NoConnection if !request.wait.keeps_error => {
                CallError::NotSent(self.why_unsent(route.peer))
            }
            error => error,
        };
        self.fail(request.address, error);
    }
}

impl GoAway {
    fn to_frame(&self) -> Frame {
        // An empty payload is not a valid go-away, so it would prove nothing.
        let payload: Bytes = write_whole(self).unwrap_or_default();
        Frame::Reply { header: ReplyHeader::GO_AWAY.into(), payload }
    }
}

#[inline]
fn is_counted(outgoing: &Outgoing) -> bool {
    matches!(&outgoing.message, CallMessage::Reply(result)
        if !result.as_ref().is_err_and(Failure::is_refusal))
}

#[inline]
fn add(checksums: &mut OrderedMap<CallRoute, u64>, route: CallRoute, amount: u64) {
    match checksums.get_mut(&route) {
        Some(sum) => *sum = sum.wrapping_add(amount),
        None => _ = checksums.insert(route, amount),
    }
}

/// What one reply adds to the checksum of its lane. This is part of the wire format.
#[inline]
const fn checksum(ReplyTo { request, .. }: ReplyTo) -> u64 {
    const ODD: u64 = 0x9E37_79B9_7F4A_7C15;
    let mixed = ((request.owner.0 ^ ODD).wrapping_mul(ODD) ^ request.number).wrapping_mul(ODD);
    mixed ^ (mixed >> 32)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::Serial;

    #[test]
    fn the_encoding_and_the_checksum_are_stable() {
        let request = RequestId { owner: Serial(2), number: 3 };
        let address = ReplyTo { node: NodeId::from_u64(1), birth: Incarnation(4), request };
        let go_away =
            GoAway { checksum: checksum(address), unanswered: [(address.birth, request)].into() };

        let mut bytes = Vec::new();
        crate::wire::encode(&go_away.to_frame(), &mut bytes);
        let hex: alloc::string::String =
            bytes.iter().map(|byte| alloc::format!("{byte:02x}")).collect();
        assert_eq!(hex, "0000001d08000d00ffffffffffffffffff0100009cfdf1c5c8bf92964401040203");
    }
}
