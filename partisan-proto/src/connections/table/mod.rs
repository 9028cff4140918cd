//! The table of a node's connections, from the dial or accept to the close.
//!
//! - **State:** the [`Stage`] of each connection, its backpressure (`room.rs`), and the counters.
//! - **Inputs:** accepted connections, requests to dial and to close, and the driver's capacity reports.
//! - **Outputs:** [`Action::Open`] and [`Action::Close`]. The caller updates the session or dial that a
//!   closed connection belonged to.
//! - **Invariant:** the table stays within `max_connections` and `max_pending`, and no handshake or
//!   keep-alive timer outlives its connection.

mod map;
mod room;

use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::net::IpAddr;

use self::map::ConnectionMap;
use super::Slot;
use super::handshake::Handshake;
use super::info::Counts;
use super::liveness::OpenConnection;
use super::pending::Pending;
use super::proof::Voucher;
use crate::interface::{Action, ContactId, Context, Notification, Timer};
use crate::types::log::debug;
use crate::types::ordered::OrderedMap;
use crate::types::planted::Bug;
use crate::types::{Address, CloseReason, ConnectionId, NodeId, OpenError};

/// All connections of a node, by identifier.
// The order of the fields in memory matters: most frames need only the first.
#[derive(Debug, Default)]
#[repr(C)]
pub(crate) struct Table {
    connections: ConnectionMap,
    /// How many bytes the current flush has sent, or `None` outside a flush.
    flushed: Option<u32>,
    /// The accepted connections that are in their handshake.
    pending: Pending<ConnectionId>,
    /// The dials with [`Origin::Identify`]. May include some that have already closed.
    identifying: Vec<ConnectionId>,
    /// How many connections this node has dialed. The next one gets this number.
    dialed: u64,
    pub(super) counters: Counts,
    /// For each connection that a secret has authenticated.
    pub(super) vouchers: OrderedMap<ConnectionId, Voucher>,
}

#[derive(Debug)]
struct Connection {
    stage: Stage,
    /// A bit for each traffic class ([`Share`](crate::interface::Share)) that the driver has
    /// reported as full.
    full: u8,
    /// A bit for each traffic class whose flush is paused.
    paused: u8,
    /// The quota of one traffic class in KiB, or 0 if the driver does not report it.
    share_kib: u16,
    /// Application messages sent on this lane since a lane of its channel last opened.
    sent: u32,
}

// A connection and its identifier fit into one cache line.
const _: () = assert!(size_of::<Connection>() <= 56);

impl Connection {
    const fn new(stage: Stage) -> Self {
        Self { stage, full: 0, paused: 0, share_kib: 0, sent: 0 }
    }
}

/// Why a connection was opened.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Origin {
    Accepted,
    For(Slot),
    ForContact(ContactId),
    /// To learn which node now listens at the former addresses of the given node.
    Identify(NodeId),
}

impl Origin {
    pub(crate) const fn contact(self) -> Option<ContactId> {
        if let Self::ForContact(contact) = self { Some(contact) } else { None }
    }
}

#[derive(Debug)]
pub(crate) enum Stage {
    /// The driver is opening the connection.
    Opening(Origin),
    /// The connection is in its handshake.
    Handshaking(Box<Handshake>),
    /// The connection is part of a session.
    Open(OpenConnection),
}

impl Table {
    /// Starts the handshake of an accepted connection, unless a limit is reached.
    pub(crate) fn accept(&mut self, cx: &mut Context<'_>, id: ConnectionId, from: Option<IpAddr>) {
        let limits = &cx.config.connections;
        self.counters.accepted += 1;
        if cx.me.stopping || self.connections.len() >= limits.max_connections {
            self.counters.too_many += u64::from(!cx.me.stopping);
            let reason = CloseReason::TooMany;
            return cx.act(Action::Close { connection: id, reason, flush: false });
        }
        // An invalid or duplicate identifier is a bug in the driver.
        if id.is_dialled() || self.connections.contains_key(&id) {
            debug!(
                cx,
                "connection ignored",
                connection = id,
                reason = "its number is in use, or not from `ConnectionId::accepted`"
            );
            return;
        }

        let timeout = limits.handshake_timeout;
        let handshake = Box::new(Handshake::acceptor(id));
        self.connections.insert(id, Connection::new(Stage::Handshaking(handshake)));
        cx.set_timer(Timer::EndHandshake(id), timeout);

        // If too many handshakes are pending, evict one, which may be this connection.
        if let Some(overflow) =
            self.pending.admit(cx.now, id, from, limits.max_pending, timeout / 2)
        {
            self.counters.too_many += 1;
            if overflow.is_news {
                cx.notify(Notification::TooManyPending { source: overflow.source });
            }
            self.abort(cx, overflow.close, CloseReason::TooMany);
        }
    }

    /// Asks the driver to open a connection.
    pub(crate) fn dial(
        &mut self,
        cx: &mut Context<'_>,
        origin: Origin,
        addresses: Arc<[Address]>,
    ) -> Result<ConnectionId, OpenError> {
        if addresses.is_empty() {
            return Err(OpenError::NoAddress);
        }
        if self.connections.len() >= cx.config.connections.max_connections {
            return Err(OpenError::System);
        }

        let id = ConnectionId::dialled(self.dialed);
        self.dialed += 1;
        self.counters.dialled += 1;
        self.connections.insert(id, Connection::new(Stage::Opening(origin)));

        let timeout = cx.config.connections.dial_timeout;
        cx.act(Action::Open { connection: id, addresses, timeout });
        Ok(id)
    }

    /// Dials the old addresses of `former`, to learn from the hello which node listens there now.
    pub(crate) fn identify(
        &mut self,
        cx: &mut Context<'_>,
        former: NodeId,
        addresses: &Arc<[Address]>,
    ) {
        if !cx.me.stopping {
            // A failure needs no report, because the manager retries while it needs the result.
            let dial = self.dial(cx, Origin::Identify(former), addresses.clone());
            self.identifying.retain(|id| self.connections.contains_key(id));
            self.identifying.extend(dial);
        }
    }

    /// Records that a connection in its handshake has sent a frame, so that silent ones are evicted first.
    pub(crate) fn on_handshake_frame(&mut self, id: ConnectionId) {
        self.pending.on_heard(id);
    }

    /// Ends a connection's handshake, and starts its keep-alive.
    pub(crate) fn establish(
        &mut self,
        cx: &mut Context<'_>,
        id: ConnectionId,
        open: OpenConnection,
    ) {
        let Some(stage) = self.stage_mut(id) else { return };
        cx.timers.cancel(Timer::EndHandshake(id));
        open.set_idle_timer(cx, id);
        *stage = Stage::Open(open);

        self.pending.remove(id);
        self.counters.established += 1;
    }

    /// Removes a connection that has closed, and its timer. Returns its last stage.
    pub(crate) fn remove(&mut self, cx: &mut Context<'_>, id: ConnectionId) -> Option<Stage> {
        let Connection { stage, .. } = self.connections.remove(&id)?;
        self.pending.remove(id);
        self.vouchers.remove(&id);

        let timer = match stage {
            Stage::Open(_) => Timer::KeepAlive(id),
            Stage::Opening(_) | Stage::Handshaking(_) => Timer::EndHandshake(id),
        };
        if !Bug::KeepsTimers.is_planted() {
            cx.timers.cancel(timer);
        }
        Some(stage)
    }

    /// Closes a connection. With `flush`, the driver first writes its queued frames.
    pub(crate) fn close(
        &mut self,
        cx: &mut Context<'_>,
        id: ConnectionId,
        reason: CloseReason,
        flush: bool,
    ) {
        if self.remove(cx, id).is_some() {
            cx.act(Action::Close { connection: id, reason, flush });
        }
    }

    /// Closes a connection, and discards its queued frames.
    pub(crate) fn abort(&mut self, cx: &mut Context<'_>, id: ConnectionId, reason: CloseReason) {
        let flush = false;
        self.close(cx, id, reason, flush);
    }

    /// Closes all accepted connections that are in their handshake.
    pub(crate) fn abort_pending(&mut self, cx: &mut Context<'_>, reason: CloseReason) {
        while let Some(id) = self.pending.first() {
            self.abort(cx, id, reason);
        }
    }

    /// Cancels all identify dials. They belong to no peer or contact, so no other cleanup covers
    /// them.
    pub(crate) fn abort_identifying(&mut self, cx: &mut Context<'_>, reason: CloseReason) {
        for id in core::mem::take(&mut self.identifying) {
            self.abort(cx, id, reason);
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.connections.len() == 0
    }

    /// The accepted connections that are in their handshake.
    pub(crate) fn pending(&self) -> impl Iterator<Item = ConnectionId> {
        self.pending.keys()
    }

    pub(crate) fn stage(&self, id: ConnectionId) -> Option<&Stage> {
        self.connections.get(&id).map(|connection| &connection.stage)
    }

    pub(crate) fn stage_mut(&mut self, id: ConnectionId) -> Option<&mut Stage> {
        self.connections.get_mut(&id).map(|connection| &mut connection.stage)
    }

    pub(crate) fn handshake(&self, id: ConnectionId) -> Option<&Handshake> {
        let Stage::Handshaking(handshake) = self.stage(id)? else { return None };
        Some(handshake)
    }

    pub(crate) fn handshake_mut(&mut self, id: ConnectionId) -> Option<&mut Handshake> {
        let Stage::Handshaking(handshake) = self.stage_mut(id)? else { return None };
        Some(handshake)
    }

    pub(crate) fn open(&self, id: ConnectionId) -> Option<&OpenConnection> {
        let Stage::Open(open) = self.stage(id)? else { return None };
        Some(open)
    }

    pub(crate) fn open_mut(&mut self, id: ConnectionId) -> Option<&mut OpenConnection> {
        let Stage::Open(open) = self.stage_mut(id)? else { return None };
        Some(open)
    }

    /// Whether a connected peer has not answered a ping, nor sent anything since.
    pub(crate) fn is_suspected(&self, cx: &Context<'_>, node: NodeId) -> bool {
        let membership = cx.routes.control_connection(node).and_then(|id| self.open(id));
        membership.is_some_and(OpenConnection::is_suspected)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::connections::tests::fixture::environment;
    use crate::connections::tests::net::address;
    use crate::interface::testing::id;

    #[test]
    fn accepted_and_dialed_connections_share_one_limit() {
        let mut env = environment();
        env.config.connections.max_connections = 1;
        let cx = &mut env.context();
        let mut table = Table::default();

        table.accept(cx, ConnectionId::accepted(1), None);
        table.accept(cx, ConnectionId::accepted(2), None);
        let dial = table.dial(cx, Origin::Identify(id(1)), [address(1)].into());

        assert!(table.pending().eq([ConnectionId::accepted(1)]));
        assert_eq!(dial, Err(OpenError::System));
    }

    #[test]
    fn a_connection_is_closed_once_and_leaves_no_timer() {
        let mut env = environment();
        let cx = &mut env.context();
        let mut table = Table::default();
        table.accept(cx, ConnectionId::accepted(1), None);
        assert_eq!(cx.timers.len(), 1);

        table.abort_pending(cx, CloseReason::Stopped);
        table.abort(cx, ConnectionId::accepted(1), CloseReason::Broken);

        assert!(matches!(env.actions[..], [Action::Close { reason: CloseReason::Stopped, .. }]));
        assert!(env.timers.is_empty());
    }
}
