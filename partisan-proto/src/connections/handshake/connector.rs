//! The steps of the side that dials.

use alloc::boxed::Box;

use super::hello::{HelloOptions, check_incarnation, check_local_incarnation, check_spec};
use super::{Abort, Handshake, Identity, Progress, Step, check_tls};
use crate::connections::Slot;
use crate::connections::contacts::ContactDial;
use crate::connections::peers::{Peer, Peers};
use crate::connections::table::Origin;
use crate::interface::{Context, Timer};
use crate::types::{ConnectionId, Epoch, Misbehaviour, Refusal};
use crate::wire::{
    Accept, Confirm, ControlMessage, DIALS_ON_DEMAND, FEATURE_ON_DEMAND, Frame, Hello, Role,
};

impl Handshake {
    /// Sends the hello on a dialed connection that the driver has just opened.
    pub(crate) fn connector(
        cx: &mut Context<'_>,
        identity: &mut Identity,
        peers: &Peers,
        contact: Option<&ContactDial>,
        id: ConnectionId,
        origin: Origin,
    ) -> Self {
        let tls = identity.has_tls();
        let options = match (origin, contact) {
            (Origin::For(slot), _) if slot.is_membership() => {
                let dial_kind = peers.get(slot.node).map_or(0, Peer::dial_kind);
                HelloOptions { dial_kind, ..HelloOptions::for_slot(peers, slot, tls) }
            }
            (Origin::For(slot), _) => HelloOptions::for_slot(peers, slot, tls),
            (_, Some(dial)) => match &dial.target().name {
                Some(name) => HelloOptions::for_slot(peers, Slot::membership(name.id()), tls),
                None => HelloOptions::anonymous(dial.last_epoch(), tls),
            },
            (_, None) => HelloOptions::anonymous(Epoch(0), tls),
        };

        let ours = identity.hello(cx, Role::Connector, &options);
        let mut handshake = Self::new(id, origin, Step::ExpectHello(ours.clone()));
        handshake.send_hello(cx, ours);
        cx.set_timer(Timer::EndHandshake(id), cx.config.connections.handshake_timeout);
        handshake
    }

    /// Whether a dial has received the peer's hello.
    pub(crate) const fn is_answered(&self) -> bool {
        !matches!(self.step, Step::ExpectHello(_))
    }

    /// Whether a dialed connection only waits for `Accept`. The acceptor considers the lane open
    /// once it has sent `Accept`, so its messages may follow directly behind.
    pub(crate) const fn may_be_open_at_peer(&self) -> bool {
        matches!(self.step, Step::ExpectAccept(..))
    }

    /// Checks that the hello comes from the dialed node, and sends `Confirm`.
    pub(super) fn on_acceptor_hello(
        &self,
        cx: &mut Context<'_>,
        identity: &Identity,
        peers: &Peers,
        mut contact: Option<&mut ContactDial>,
        ours: &Hello,
        theirs: &Hello,
    ) -> Result<Progress, Abort> {
        let prover = identity.prover(cx.config, self.auth);
        check_tls(&prover, theirs)?;
        check_local_incarnation(cx, ours)?;
        identity.check_peer_hello(cx, theirs)?;

        // The acceptor must be the node that was dialed, and offer what it was dialed for.
        let slot = self.dialed_slot(contact.as_deref_mut(), theirs)?;
        if let Some(dial) = &contact {
            identity.departure.check(cx, peers, dial, theirs)?;
        }
        if theirs.channel != ours.channel || theirs.lane != ours.lane {
            return Err(Abort::Misbehaved(Misbehaviour::OutOfTurn));
        }
        if ours.dials(DIALS_ON_DEMAND) && theirs.features & FEATURE_ON_DEMAND == 0 {
            return Err(Abort::NotEnabled(slot.node));
        }
        let peer = peers.get(slot.node);
        check_acceptor(peer, slot, theirs)?;

        // A contact's secret is unknown, so alternate between the two on each retry.
        let secret = match &contact {
            Some(dial) => (dial.failures() % 2) as u8,
            None => peer.map_or(0, Peer::secret),
        };
        let confirm = Box::new(Confirm {
            proof: prover.proof(0, Role::Connector, ours, theirs),
            spec: slot.is_membership().then(|| cx.me.spec.clone()),
            known: if contact.is_some() { None } else { peer.map(Peer::incarnation) },
        });

        // Over TLS both secrets can be proved at once. Otherwise prove the one at index `secret`.
        let message = match prover.proof(1, Role::Connector, ours, theirs) {
            Some(previous) if self.auth.binding.is_some() => {
                ControlMessage::ConfirmEither { confirm, previous: Box::new(previous) }
            }
            Some(previous) if secret == 1 => {
                ControlMessage::Confirm(Box::new(Confirm { proof: Some(previous), ..*confirm }))
            }
            _ => ControlMessage::Confirm(confirm),
        };
        cx.send_on(self.id, Frame::Control(message));
        Ok(Progress::Pending)
    }

    /// Verifies the acceptor's proof, and yields the session or lane.
    pub(super) fn on_accept(
        &mut self,
        cx: &Context<'_>,
        identity: &Identity,
        peers: &Peers,
        mut contact: Option<&mut ContactDial>,
        ours: &Hello,
        theirs: &Hello,
        accept: Accept,
    ) -> Result<Progress, Abort> {
        let prover = identity.prover(cx.config, self.auth);
        self.auth.secret = prover.check(accept.proof, Role::Acceptor, ours, theirs)?;
        self.voucher = identity.prover(cx.config, self.auth).voucher(theirs, ours);
        check_local_incarnation(cx, ours)?;

        let slot = self.dialed_slot(contact.as_deref_mut(), theirs)?;
        let peer = peers.get(slot.node);
        let session = peer.and_then(Peer::session);
        if !slot.is_membership() {
            return match session {
                Some(session) if session.epoch() == accept.epoch => Ok(Progress::Lane(slot)),
                _ => Err(Abort::Refuse(Refusal::NoSession)),
            };
        }

        let spec = check_spec(accept.spec, theirs)?;
        if session.is_some_and(|session| session.instance() == theirs.instance()) {
            return Err(Abort::Surplus);
        }
        if let Some(peer) = peer {
            check_incarnation(theirs.incarnation, peer.incarnation())?;
        }

        // A new session needs a higher epoch than the last one, which our hello reported.
        let is_epoch_reused = peer.is_some_and(|peer| {
            peer.incarnation() == theirs.incarnation && peer.last_epoch() == accept.epoch
        });
        if is_epoch_reused && let Some(dial) = contact {
            dial.on_epoch_reused(accept.epoch);
        }
        if is_epoch_reused || accept.epoch <= ours.epoch {
            return Err(Abort::Refuse(Refusal::NoSession));
        }
        Ok(Progress::Session(self.new_session(ours, theirs, spec, accept.epoch)))
    }

    /// Returns the slot of a dialed connection, now that the peer's hello has revealed its name.
    pub(super) fn dialed_slot(
        &self,
        contact: Option<&mut ContactDial>,
        theirs: &Hello,
    ) -> Result<Slot, Abort> {
        let node = theirs.name.id();
        match self.origin {
            Origin::For(slot) if slot.node == node => Ok(slot),
            Origin::ForContact(_) => {
                contact.ok_or(Abort::Surplus)?.on_hello(&theirs.name)?;
                Ok(Slot::membership(node))
            }
            Origin::For(_) | Origin::Identify(_) | Origin::Accepted => {
                Err(Abort::Refuse(Refusal::UnexpectedPeer))
            }
        }
    }
}

/// Checks an acceptor's hello against what this node knows of that peer.
fn check_acceptor(peer: Option<&Peer>, slot: Slot, theirs: &Hello) -> Result<(), Abort> {
    if let Some(peer) = peer {
        check_incarnation(theirs.incarnation, peer.incarnation())?;
        if *peer.spec().name() != theirs.name {
            return Err(Abort::Refuse(Refusal::IdentifierCollision));
        }
    }

    // A membership dial is redundant if the session exists, whereas a lane requires it.
    let session = peer.and_then(Peer::session);
    let has_session = session
        .is_some_and(|session| session.instance() == theirs.instance() || session.includes(theirs));
    match (slot.is_membership(), has_session) {
        (true, true) => Err(Abort::Surplus),
        (false, false) => Err(Abort::Refuse(Refusal::NoSession)),
        (true, false) | (false, true) => Ok(()),
    }
}
