//! The steps of the side that listens.

use alloc::boxed::Box;

use super::claims::is_claimed;
use super::hello::{HelloOptions, check_incarnation, check_local_incarnation, check_spec, slot_of};
use super::{Abort, Handshake, Identity, Progress, Step, check_tls};
use crate::connections::Slot;
use crate::connections::on_demand::Usage;
use crate::connections::peers::{Peer, Peers};
use crate::connections::session::NewSession;
use crate::connections::table::Origin;
use crate::interface::{self, Change, Context};
use crate::types::{ConnectionId, Epoch, Incarnation, NodeId, Refusal};
use crate::wire::{
    Accept, Confirm, ControlMessage, DIALS_ON_DEMAND, DIALS_PREFERRED, DIALS_VOTER, FEATURE_TLS,
    Frame, Hello, Proof, Role,
};

impl Handshake {
    pub(crate) fn acceptor(id: ConnectionId) -> Self {
        Self::new(id, Origin::Accepted, Step::ExpectFirstHello)
    }

    /// Validates the connector's hello. Sends this node's hello, and returns it.
    pub(super) fn on_connector_hello(
        &mut self,
        cx: &mut Context<'_>,
        identity: &mut Identity,
        peers: &Peers,
        theirs: &Hello,
    ) -> Result<Hello, Refusal> {
        identity.check_peer_hello(cx, theirs)?;
        if theirs.expected.is_some_and(|node| node != cx.me.instance.node) {
            return Err(Refusal::UnexpectedPeer);
        }
        if cx.me.stopping {
            return Err(Refusal::Stopping);
        }
        let slot = slot_of(cx.config, theirs)?;

        let tls = identity.has_tls() && theirs.features & FEATURE_TLS != 0;
        if !tls && identity.prover(cx.config, self.auth).is_encryption_required() {
            return Err(Refusal::Unencrypted);
        }

        match check_slot(peers, slot, theirs) {
            // Continue, because this dial may have raced with the current session. A connector that
            // still has that session sees from the epoch in our hello that its dial is redundant.
            // Any other connector gets the chance to prove its identity first.
            Err(Refusal::AlreadyConnected) => {}
            // The name is already connected. `claims` resolves that after the connector's proof.
            Err(_) if slot.is_membership() && is_claimed(peers, theirs) => {}
            // Defer this refusal until the connector has sent its proof over TLS. The connector
            // acts only on an authenticated refusal, and its proof shows which of two secrets to
            // use for that.
            Err(Refusal::StaleIncarnation(_)) if tls => {}
            verdict => verdict?,
        }

        let dial_kind = identity.departure.acceptor_flags(cx);
        let options = HelloOptions { dial_kind, ..HelloOptions::for_slot(peers, slot, tls) };
        let ours = identity.hello(cx, Role::Acceptor, &options);
        self.send_hello(cx, ours.clone());
        Ok(ours)
    }

    /// Verifies the connector's proof, and returns the slot that it may take.
    pub(super) fn check_confirm(
        &mut self,
        cx: &Context<'_>,
        identity: &Identity,
        peers: &Peers,
        theirs: &Hello,
        ours: &Hello,
        proof: Option<Proof>,
    ) -> Result<Slot, Abort> {
        let prover = identity.prover(cx.config, self.auth);
        check_tls(&prover, ours)?;
        self.auth.secret = prover.check(proof, Role::Connector, theirs, ours)?;
        self.voucher = identity.prover(cx.config, self.auth).voucher(theirs, ours);

        // This node and the session may have changed since the hello arrived.
        check_local_incarnation(cx, ours)?;
        let slot = slot_of(cx.config, theirs)?;
        check_slot(peers, slot, theirs)?;
        Ok(slot)
    }

    /// Handles a verified `Confirm`. A lane opens immediately, whereas a session needs admission.
    pub(super) fn on_confirm(
        &mut self,
        cx: &mut Context<'_>,
        identity: &Identity,
        slot: Slot,
        theirs: Hello,
        ours: &Hello,
        confirm: Confirm,
    ) -> Result<Progress, Abort> {
        let prover = identity.prover(cx.config, self.auth);
        let proof = prover.proof(self.auth.secret, Role::Acceptor, &theirs, ours);
        if !slot.is_membership() {
            self.send_accept(cx, Accept { proof, spec: None, epoch: theirs.epoch });
            return Ok(Progress::Lane(slot));
        }

        let spec = check_spec(confirm.spec, &theirs)?;
        self.step = Step::AwaitingManager(theirs, proof, spec);
        Ok(Progress::Confirmed { node: slot.node, known: confirm.known })
    }

    /// Asks whether to admit a confirmed connector.
    pub(crate) fn request_admission(
        &self,
        cx: &mut Context<'_>,
        known: Option<Incarnation>,
        is_on_demand_enabled: bool,
    ) {
        let Step::AwaitingManager(theirs, _, spec) = &self.step else { return };
        let connection = self.id;

        // The manager does not see sessions on demand, so it decides only on the others.
        if theirs.dials(DIALS_ON_DEMAND) && is_on_demand_enabled {
            let is_for_leases = theirs.dials(DIALS_VOTER);
            let can_relay = theirs.dials(DIALS_PREFERRED);
            cx.on_demand(interface::Step::SessionRequested {
                connection,
                is_for_leases,
                can_relay,
            });
        } else {
            let instance = theirs.instance();
            cx.change(Change::Knock { connection, instance, spec: spec.clone(), known });
        }
    }

    /// The peer, if it awaits admission.
    pub(crate) fn applicant(&self) -> Option<NodeId> {
        let Step::AwaitingManager(_, _, spec) = &self.step else { return None };
        Some(spec.id())
    }

    /// Whether the peer awaits admission, has no session, and still passes the checks of its hello.
    pub(crate) fn is_admissible(&self, peers: &Peers) -> bool {
        let Step::AwaitingManager(theirs, _, spec) = &self.step else { return false };
        let slot = Slot::membership(spec.id());
        peers.session(slot.node).is_none() && check_slot(peers, slot, theirs).is_ok()
    }

    /// Accepts the applicant with an epoch above its own and `last_epoch`. Returns `None` if there
    /// is no applicant, or the epoch counter is exhausted.
    pub(crate) fn admit(&self, cx: &mut Context<'_>, last_epoch: Epoch) -> Option<NewSession> {
        let Step::AwaitingManager(theirs, proof, spec) = &self.step else { return None };
        let epoch = last_epoch.max(theirs.epoch).next()?;
        let accept = Accept { proof: *proof, spec: Some(cx.me.spec.clone()), epoch };
        self.send_accept(cx, accept);

        // This node is the acceptor, so the connector's hello is also the peer's hello.
        Some(self.new_session(theirs, theirs, spec.clone(), epoch))
    }

    fn send_accept(&self, cx: &mut Context<'_>, accept: Accept) {
        cx.send_on(self.id, Frame::Control(ControlMessage::Accept(Box::new(accept))));
    }
}

/// Checks that the slot that a connector requests is free, or that its current connection may
/// be replaced.
fn check_slot(peers: &Peers, slot: Slot, theirs: &Hello) -> Result<(), Refusal> {
    let peer = peers.get(slot.node);
    let session = peer.and_then(Peer::session);
    if let Some(peer) = peer {
        if *peer.spec().name() != theirs.name {
            return Err(Refusal::IdentifierCollision);
        }
        if let Err(stale) = check_incarnation(theirs.incarnation, peer.incarnation()) {
            let is_newer_alive =
                session.is_some_and(|session| session.instance().incarnation > theirs.incarnation);
            return Err(if is_newer_alive { Refusal::DuplicateName } else { stale });
        }
    }

    if !slot.is_membership() {
        return session.ok_or(Refusal::NoSession)?.check_lane(slot, theirs);
    }

    // An older epoch means that this dial raced with the current session. Otherwise the peer has
    // lost that session and may replace it, unless this node has sent `Drained`.
    if let Some(session) = session
        && session.instance() == theirs.instance()
        && (theirs.epoch < session.epoch() || session.usage().is_some_and(Usage::is_drained))
    {
        return Err(Refusal::AlreadyConnected);
    }
    Ok(())
}
