//! Feeds each new connection's [`Handshake`], and acts on its result.

use alloc::boxed::Box;
use alloc::vec::Vec;
use core::net::IpAddr;

use crate::connections::Connections;
use crate::connections::engine::Engine;
use crate::connections::handshake::claims::{self, Verdict};
use crate::connections::handshake::{Abort, Handshake, Progress, check_hello};
use crate::connections::peers::Peer;
use crate::connections::session::NewSession;
use crate::connections::table::{Origin, Stage};
use crate::interface::{Action, Change, Context, DialError, TlsBinding};
use crate::types::{
    Address, CloseReason, ConnectionId, Epoch, NodeId, OpenError, ReachError, Refusal,
};
use crate::wire::Frame;

impl Connections {
    pub(crate) fn on_accepted(
        &mut self,
        cx: &mut Context<'_>,
        id: ConnectionId,
        from: Option<IpAddr>,
    ) {
        self.engine.table.accept(cx, id, from);
    }

    pub(crate) fn on_opened(&mut self, cx: &mut Context<'_>, id: ConnectionId) {
        let Engine { table, peers, contacts, .. } = &mut self.engine;
        let Some(stage) = table.stage_mut(id) else { return };
        let Stage::Opening(origin) = *stage else { return };

        let contact = contacts.dialed_by(origin);
        let handshake =
            Handshake::connector(cx, &mut self.identity, peers, contact.as_deref(), id, origin);
        *stage = Stage::Handshaking(Box::new(handshake));
    }

    pub(crate) fn open_failed(&mut self, cx: &mut Context<'_>, id: ConnectionId, error: OpenError) {
        if let Some(Stage::Opening(_)) = self.engine.table.stage(id) {
            self.engine.table.counters.open_failed += 1;
            self.engine.on_connection_gone(cx, id, DialError::Open(error));
        }
    }

    /// Records which address has answered a dial.
    pub(crate) fn set_dialed_address(&mut self, id: ConnectionId, address: Address) {
        if let Some(handshake) = self.engine.table.handshake_mut(id) {
            handshake.set_dialed_address(address);
        }
    }

    /// Records the channel binding after the driver has upgraded a connection to TLS.
    pub(crate) fn secured(&mut self, id: ConnectionId, binding: TlsBinding) {
        if let Some(handshake) = self.engine.table.handshake_mut(id)
            && handshake.on_secured(binding)
        {
            self.engine.table.counters.encrypted += 1;
        }
    }

    pub(super) fn on_handshake_frame(
        &mut self,
        cx: &mut Context<'_>,
        id: ConnectionId,
        frame: Frame,
    ) {
        let Engine { table, peers, contacts, .. } = &mut self.engine;
        table.on_handshake_frame(id);
        let Some(handshake) = table.handshake_mut(id) else { return };
        let frame = handshake.on_received(cx.now, frame);

        // An identify dial only reads the hello.
        if let Origin::Identify(former) = handshake.origin() {
            if let Frame::Hello(theirs) = frame
                && check_hello(cx.me, cx.config, &theirs).is_ok()
            {
                cx.change(Change::Identified { former, name: Box::new(theirs.name) });
            }
            return self.engine.abort(cx, id, CloseReason::NotWanted);
        }

        let contact = contacts.dialed_by(handshake.origin());
        let claimed = handshake.claimed_name(cx, &self.identity, peers, contact, &frame);
        let Some(holder) = claimed.and_then(|node| peers.session_mut(node)) else {
            return self.advance_handshake(cx, id, frame);
        };

        // A connected node has the peer's name, so first find out whether that node is alive.
        let timeout = claims::ping_holder(cx, table, holder);
        if let Some(handshake) = table.handshake_mut(id) {
            handshake.pause(cx, holder.node(), frame, timeout);
        }
    }

    fn advance_handshake(&mut self, cx: &mut Context<'_>, id: ConnectionId, frame: Frame) {
        let engine = &mut self.engine;
        let Some(handshake) = engine.table.handshake_mut(id) else { return };
        let origin = handshake.origin();
        let contact = engine.contacts.dialed_by(origin);

        let progress = handshake.advance(cx, &mut self.identity, &engine.peers, contact, frame);
        if let Some(voucher) = handshake.voucher.take() {
            engine.table.vouchers.insert(id, voucher);
        }

        match progress {
            Ok(Progress::Pending) => {}
            Ok(Progress::Confirmed { node, known }) => {
                if engine.wins_simultaneous_dial(cx, node) {
                    self.refuse(cx, id, Refusal::SimultaneousDial);
                } else if let Some(handshake) = engine.table.handshake(id) {
                    handshake.request_admission(cx, known, engine.demands.is_some());
                }
            }
            Ok(Progress::Session(new)) => self.begin_session(cx, new),
            Ok(Progress::Lane(slot)) => engine.begin_lane(cx, id, slot),

            Err(Abort::Refuse(refusal)) => self.refuse(cx, id, refusal),
            Err(Abort::RefusedByPeer(refusal)) => {
                engine.table.counters.refused_by_peer += 1;
                engine.abort(cx, id, CloseReason::Refused(refusal));
            }
            Err(Abort::NotEnabled(node)) => {
                if let Some(demands) = &mut engine.demands {
                    demands.set_reason(node, ReachError::NotEnabled);
                }
                self.refuse(cx, id, Refusal::NotWanted);
            }
            Err(Abort::Misbehaved(misbehaviour)) => self.misbehaved(cx, id, misbehaviour),
            Err(Abort::Surplus) => engine.close_redundant_dial(cx, id, origin),
        }
    }

    /// Resolves the claims on a name once the holder has replied, disconnected or timed out.
    pub(super) fn decide_claims(&mut self, cx: &mut Context<'_>, node: NodeId) {
        let Engine { table, peers, contacts, .. } = &self.engine;
        let of_peer = peers.get(node).and_then(Peer::dialing);
        let all = table.pending().chain(contacts.connections()).chain(of_peer);
        let claimants: Vec<_> = all.filter_map(|id| table.handshake(id)?.claimant(node)).collect();
        let Some(mut verdict) = Verdict::poll(cx, peers, node, &claimants) else { return };

        for claimant in claimants {
            let id = claimant.connection;
            let Some(handshake) = self.engine.table.handshake_mut(id) else { continue };
            let Some(frame) = handshake.resume() else { continue };
            if let Err(refusal) = verdict.grant(&claimant) {
                self.refuse(cx, id, refusal);
                continue;
            }

            // A claimant that dialed this node has already proved the secret. One that this node
            // dialed has not, so it replaces the session only when its handshake completes.
            if handshake.origin() == Origin::Accepted {
                self.engine.close_session(cx, node, CloseReason::PingTimeout);
            }
            self.advance_handshake(cx, id, frame);
        }
    }

    /// Accepts an admitted peer, and starts its session with an epoch above all earlier ones.
    pub(super) fn admit(&mut self, cx: &mut Context<'_>, id: ConnectionId) {
        let Engine { table, peers, demands, .. } = &self.engine;
        let Some(handshake) = table.handshake(id) else { return };
        let Some(node) = handshake.applicant() else { return };

        let cached_epoch = demands.as_ref().map_or(Epoch(0), |demands| demands.last_epoch(node));
        match handshake.admit(cx, peers.last_epoch(node).max(cached_epoch)) {
            Some(new) => self.begin_session(cx, new),
            None => self.refuse(cx, id, Refusal::NoSession),
        }
    }

    fn begin_session(&mut self, cx: &mut Context<'_>, mut new: NewSession) {
        // If sessions on demand are disabled here, the manager has admitted the peer.
        new.is_on_demand &= self.engine.demands.is_some();
        if !new.is_on_demand {
            self.identity.departure.on_connected(cx);
        }
        self.engine.begin_session(cx, new);
    }

    /// Refuses a handshake: sends the reason and closes the connection.
    pub(super) fn refuse(&mut self, cx: &mut Context<'_>, id: ConnectionId, refusal: Refusal) {
        let Some(handshake) = self.engine.table.handshake(id) else { return };
        handshake.refuse(cx, &self.identity, refusal);
        self.engine.table.counters.refused += 1;

        let reason = CloseReason::Refused(refusal);
        cx.act(Action::Close { connection: id, reason, flush: true });
        self.engine.on_connection_gone(cx, id, DialError::Closed(reason));
    }
}
