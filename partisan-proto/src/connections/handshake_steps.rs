//! The state machine that drives each connection through its [handshake](super::handshake).

pub(super) mod claims;
mod evidence;

use alloc::boxed::Box;
use alloc::sync::Arc;

use super::handshake::{HelloOptions, Step, check_hello, check_incarnation, hello, slot_of};
use super::{Connection, Connections, Handshaking, Origin, Slot, Stage};
use crate::interface::{self, Action, Change, Context, Notification, Timer};
use crate::types::{
    ChannelId, CloseReason, ConnectionId, Epoch, Misbehaviour, NodeId, NodeSpec, Refusal,
};
use crate::wire::{
    Accept, Confirm, ControlMessage, DIALS_ON_DEMAND, DIALS_PREFERRED, DIALS_VOTER,
    FEATURE_ON_DEMAND, FEATURE_TLS, Frame, Hello, Proof, Refuse, Role,
};

impl Connections {
    /// Sends the hello on a dialed connection that the driver has just opened.
    pub(crate) fn on_opened(&mut self, cx: &mut Context<'_>, id: ConnectionId) {
        let Some(Stage::Opening(origin)) = self.table.get(&id).map(|found| &found.stage) else {
            return;
        };
        let opening = match *origin {
            Origin::For(slot) => {
                let peer = self.peers.get(slot.node).filter(|_| slot.is_membership());
                HelloOptions {
                    dial_kind: peer.map_or(0, |peer| peer.dial_kind),
                    ..self.hello_options(slot)
                }
            }
            Origin::ForContact(contact) => {
                let dial = self.contacts.get(&contact);
                let name = dial.and_then(|dial| dial.target.name.as_ref());
                let last_epoch = dial.map_or(Epoch(0), |dial| dial.last_epoch);
                let to_address = || self.anonymous_hello_options(last_epoch);
                name.map_or_else(to_address, |name| self.hello_options(Slot::membership(name.id())))
            }
            Origin::Identify(_) => self.anonymous_hello_options(Epoch(0)),
            Origin::Accepted => return,
        };
        let ours = hello(cx, Role::Connector, &opening, self.nonces.draw());
        self.set_step(id, Step::ExpectHello(ours.clone()));
        self.send_hello(cx, id, ours);
        cx.set_timer(Timer::EndHandshake(id), cx.config.connections.handshake_timeout);
    }

    fn send_hello(&mut self, cx: &mut Context<'_>, id: ConnectionId, hello: Hello) {
        cx.send_on(id, Frame::Hello(Box::new(hello)));
        if let Some(Stage::Handshaking(handshaking)) =
            self.table.get_mut(&id).map(|it| &mut it.stage)
        {
            handshaking.hello_sent_at = Some(cx.now);
        }
    }

    /// The fields of this node's hello for this lane.
    fn hello_options(&self, slot: Slot) -> HelloOptions {
        let epoch = self.peers.get(slot.node).map_or(Epoch(0), |peer| peer.last_epoch);
        let expected = Some(slot.node);
        let tls = self.encryption.is_some();
        HelloOptions { channel: slot.channel, lane: slot.lane, epoch, expected, tls, dial_kind: 0 }
    }

    /// The fields of this node's hello for a contact whose name is unknown.
    const fn anonymous_hello_options(&self, epoch: Epoch) -> HelloOptions {
        let channel = ChannelId::MEMBERSHIP;
        let tls = self.encryption.is_some();
        HelloOptions { channel, lane: 0, epoch, expected: None, tls, dial_kind: 0 }
    }

    fn set_step(&mut self, id: ConnectionId, step: Step) {
        let Some(connection) = self.table.get_mut(&id) else {
            return;
        };
        match &mut connection.stage {
            Stage::Opening(origin) => {
                let handshaking = Handshaking::new(*origin, step);
                connection.stage = Stage::Handshaking(Box::new(handshaking));
            }
            Stage::Handshaking(handshaking) => handshaking.step = step,
            Stage::Open(_) => {}
        }
    }

    /// Moves the step out of the connection, to avoid cloning its hellos. The caller must set the
    /// next step or restore this one, because `refuse` reads the peer's name from it.
    fn take_step(&mut self, id: ConnectionId) -> Option<Step> {
        match &mut self.table.get_mut(&id)?.stage {
            Stage::Handshaking(handshaking) => {
                Some(core::mem::replace(&mut handshaking.step, Step::ExpectFirstHello))
            }
            Stage::Opening(_) | Stage::Open(_) => None,
        }
    }

    /// A frame has arrived during the handshake.
    pub(super) fn on_handshake_frame(
        &mut self,
        cx: &mut Context<'_>,
        id: ConnectionId,
        frame: Frame,
    ) {
        // Over TLS, a connector with two secrets proves both. Store its second proof for the check,
        // and handle the frame as an ordinary `Confirm`.
        let frame = match (frame, self.auth(id)) {
            (Frame::Control(ControlMessage::ConfirmEither { confirm, previous }), Some(auth))
                if auth.binding.is_some() =>
            {
                auth.previous = Some(*previous);
                Frame::Control(ControlMessage::Confirm(confirm))
            }
            (frame, _) => frame,
        };
        if let Some(Origin::Identify(former)) = self.table.get(&id).and_then(Connection::origin) {
            return self.on_identified(cx, id, former, frame);
        }
        let Some(step) = self.take_step(id) else {
            return;
        };
        match self.claimed_by(cx, id, &step, &frame) {
            Some(node) => self.pause_for_claim(cx, id, node, (step, frame)),
            None => self.advance_handshake(cx, id, step, frame),
        }
    }

    /// Advances the handshake by one frame, or aborts it.
    fn advance_handshake(
        &mut self,
        cx: &mut Context<'_>,
        id: ConnectionId,
        step: Step,
        frame: Frame,
    ) {
        let result = match (step, frame) {
            (Step::ExpectFirstHello, Frame::Hello(theirs)) if theirs.role == Role::Connector => {
                let (step, result) = match self.on_connector_hello(cx, id, &theirs) {
                    Ok(ours) => (Step::ExpectConfirm(*theirs, ours), Ok(())),
                    Err(abort) => (Step::RefusingHello(*theirs), Err(abort)),
                };
                self.set_step(id, step);
                result
            }
            (Step::ExpectHello(ours), Frame::Hello(theirs)) if theirs.role == Role::Acceptor => {
                let result = self.on_acceptor_hello(cx, id, &ours, &theirs);
                self.set_step(id, Step::ExpectAccept(ours, *theirs));
                result
            }
            (Step::ExpectConfirm(first, second), Frame::Control(ControlMessage::Confirm(it))) => {
                match self.on_confirm(cx, id, &first, &second, *it) {
                    Ok(Some((proof, spec))) => {
                        self.set_step(id, Step::AwaitingManager(first, proof, spec));
                        Ok(())
                    }
                    // The connection is a lane, which has opened without asking the manager.
                    Ok(None) => Ok(()),
                    Err(abort) => {
                        // Restore the step, because `refuse` reads the peer's hello from it.
                        self.set_step(id, Step::ExpectConfirm(first, second));
                        Err(abort)
                    }
                }
            }
            (Step::ExpectAccept(first, second), Frame::Control(ControlMessage::Accept(it))) => {
                let result = self.on_accept(cx, id, &first, &second, *it);
                if result.is_err() {
                    self.set_step(id, Step::ExpectAccept(first, second));
                }
                result
            }
            (step, Frame::Refuse(refuse)) => return self.on_refuse(cx, id, &step, refuse),
            (step, _) => {
                self.set_step(id, step);
                Err(Abort::Misbehaved(Misbehaviour::OutOfTurn))
            }
        };
        match result {
            Ok(()) => {}
            Err(Abort::Refuse(refusal)) => self.refuse(cx, id, refusal),
            Err(Abort::Misbehaved(misbehaviour)) => self.misbehaved(cx, id, misbehaviour),
            Err(Abort::Surplus) => self.close_redundant_dial(cx, id),
        }
    }

    /// Acceptor, step 1: validates the connector's hello. Sends this node's hello, and returns it.
    fn on_connector_hello(
        &mut self,
        cx: &mut Context<'_>,
        id: ConnectionId,
        theirs: &Hello,
    ) -> Result<Hello, Abort> {
        self.check_peer_hello(cx, theirs)?;
        if theirs.expected.is_some_and(|node| node != cx.me.instance.node) {
            return Err(Abort::Refuse(Refusal::UnexpectedPeer));
        }
        if cx.me.stopping {
            return Err(Abort::Refuse(Refusal::Stopping));
        }
        let slot = slot_of(cx.config, theirs)?;
        let tls = self.encryption.is_some() && theirs.features & FEATURE_TLS != 0;
        if !tls && self.prover(cx, id).is_encryption_required() {
            return Err(Abort::Refuse(Refusal::Unencrypted));
        }
        match self.check_slot(slot, theirs) {
            // Continue, because this dial may have raced with the current session. A connector that
            // still has that session sees from the epoch in our hello that its dial is redundant.
            // Any other connector gets the chance to prove its identity first.
            Err(Abort::Refuse(Refusal::AlreadyConnected)) => {}
            // The name is already connected. `claims` resolves that after the connector's proof.
            Err(_) if slot.is_membership() && self.is_claimed(theirs) => {}
            // Defer this refusal until the connector has sent its proof over TLS. The connector
            // acts only on an authenticated refusal, and its proof shows which of two secrets to
            // use for that.
            Err(Abort::Refuse(Refusal::StaleIncarnation(_))) if tls => {}
            verdict => verdict?,
        }
        let opening =
            HelloOptions { tls, dial_kind: self.acceptor_flags(cx), ..self.hello_options(slot) };
        let ours = hello(cx, Role::Acceptor, &opening, self.nonces.draw());
        self.send_hello(cx, id, ours.clone());
        Ok(ours)
    }

    /// Connector, step 2: checks that the hello comes from the dialed node, and sends `Confirm`.
    fn on_acceptor_hello(
        &mut self,
        cx: &mut Context<'_>,
        id: ConnectionId,
        ours: &Hello,
        theirs: &Hello,
    ) -> Result<(), Abort> {
        self.check_tls(cx, id, theirs)?;
        check_local_incarnation(cx, ours)?;
        self.check_peer_hello(cx, theirs)?;
        let slot = self.dialed_slot(id, theirs)?;
        self.check_departure(cx, id, theirs).map_err(Abort::Refuse)?;
        if theirs.channel != ours.channel || theirs.lane != ours.lane {
            return Err(Abort::Misbehaved(Misbehaviour::OutOfTurn));
        }
        if ours.dials(DIALS_ON_DEMAND) && theirs.features & FEATURE_ON_DEMAND == 0 {
            self.on_not_enabled(slot.node);
            return Err(Abort::Refuse(Refusal::NotWanted));
        }
        let known = self.peers.get(slot.node);
        if let Some(peer) = known {
            check_incarnation(theirs.incarnation, peer.incarnation)?;
            if *peer.spec.name() != theirs.name {
                return Err(Abort::Refuse(Refusal::IdentifierCollision));
            }
        }
        let session = known.and_then(|peer| peer.session.as_ref());
        let has_session = session.is_some_and(|session| {
            session.instance == theirs.instance() || belongs_to_session(session, theirs)
        });
        // A membership dial is redundant if the session exists, whereas a lane requires it.
        match (slot.is_membership(), has_session) {
            (true, true) => return Err(Abort::Surplus),
            (false, false) => return Err(Abort::Refuse(Refusal::NoSession)),
            (true, false) | (false, true) => {}
        }
        let spec = slot.is_membership().then(|| cx.me.spec.clone());
        let origin = self.table.get(&id).and_then(Connection::origin);
        let (known_incarnation, secret) = match origin {
            Some(Origin::For(_)) => {
                (known.map(|it| it.incarnation), known.map_or(0, |it| it.secret))
            }
            Some(Origin::ForContact(contact)) => {
                // The contact's secret is unknown, so alternate between the two on each retry.
                let failures = self.contacts.get(&contact).map_or(0, |dial| dial.failures);
                (None, (failures % 2) as u8)
            }
            Some(Origin::Identify(_) | Origin::Accepted) | None => (None, 0),
        };
        let prover = self.prover(cx, id);
        let proof = |number| prover.proof(number, Role::Connector, ours, theirs);
        let current = proof(0);
        let previous = proof(1);
        let confirm = |proof| Box::new(Confirm { proof, spec, known: known_incarnation });
        // Over TLS both secrets can be proved at once. Otherwise prove the one at index `secret`.
        let message = match previous {
            Some(previous) if prover.auth.binding.is_some() => {
                let confirm = confirm(current);
                let previous = Box::new(previous);
                ControlMessage::ConfirmEither { confirm, previous }
            }
            Some(previous) if secret == 1 => ControlMessage::Confirm(confirm(Some(previous))),
            _ => ControlMessage::Confirm(confirm(current)),
        };
        cx.send_on(id, Frame::Control(message));
        Ok(())
    }

    /// Acceptor, step 3: verifies the connector's proof. A lane opens immediately. For a membership
    /// connection, requests admission, and returns this node's proof and the peer's spec.
    fn on_confirm(
        &mut self,
        cx: &mut Context<'_>,
        id: ConnectionId,
        first: &Hello,
        second: &Hello,
        confirm: Confirm,
    ) -> Result<Option<Confirmed>, Abort> {
        self.check_tls(cx, id, second)?;
        self.check_peer(cx, id, confirm.proof, Role::Connector, (first, second))?;
        check_local_incarnation(cx, second)?;
        let slot = slot_of(cx.config, first)?;
        // Check again, because the session may have changed since the hello arrived.
        self.check_slot(slot, first)?;
        let prover = self.prover(cx, id);
        let proof = prover.proof(prover.auth.secret, Role::Acceptor, first, second);
        if !slot.is_membership() {
            let spec = None;
            self.send_accept(cx, id, proof, spec, first.epoch);
            self.begin_lane(cx, id, slot);
            return Ok(None);
        }
        let spec = check_spec(confirm.spec, first)?;
        if self.wins_simultaneous_dial(cx, slot.node) {
            return Err(Abort::Refuse(Refusal::SimultaneousDial));
        }
        let connection = id;
        let instance = first.instance();
        let known = confirm.known;
        // The manager does not see sessions on demand, so it decides only on the others.
        if first.dials(DIALS_ON_DEMAND) && self.on_demand.is_some() {
            let is_for_leases = first.dials(DIALS_VOTER);
            let can_relay = first.dials(DIALS_PREFERRED);
            cx.on_demand(interface::Step::SessionRequested {
                connection,
                is_for_leases,
                can_relay,
            });
        } else {
            cx.change(Change::Knock { connection, instance, spec: spec.clone(), known });
        }
        Ok(Some((proof, spec)))
    }

    /// Returns the peer of a handshake that awaits admission, unless a session with that peer or a
    /// dial of this node has made it obsolete.
    pub(super) fn admissible_peer(&self, cx: &Context<'_>, id: ConnectionId) -> Option<NodeId> {
        let Stage::Handshaking(handshaking) = &self.table.get(&id)?.stage else { return None };
        let Step::AwaitingManager(theirs, ..) = &handshaking.step else { return None };
        let node = theirs.name.id();
        let is_obsolete = self.peers.get(node).is_some_and(|peer| peer.session.is_some())
            || self.check_slot(Slot::membership(node), theirs).is_err()
            || self.wins_simultaneous_dial(cx, node);
        (!is_obsolete && !cx.me.stopping).then_some(node)
    }

    /// Accepts an admitted peer, and starts its session with an epoch above all earlier ones.
    pub(super) fn admit(&mut self, cx: &mut Context<'_>, id: ConnectionId) {
        let (theirs, proof, spec) = match self.take_step(id) {
            Some(Step::AwaitingManager(theirs, proof, spec)) => (theirs, proof, spec),
            Some(other) => return self.set_step(id, other),
            None => return,
        };
        let last = self.peers.get(spec.id()).map_or(Epoch(0), |peer| peer.last_epoch);
        let Some(epoch) = last.max(theirs.epoch).max(self.remembered_epoch(spec.id())).next()
        else {
            // The epoch counter is exhausted. Restore the step, because `refuse` reads it.
            self.set_step(id, Step::AwaitingManager(theirs, proof, spec));
            return self.refuse(cx, id, Refusal::NoSession);
        };
        self.send_accept(cx, id, proof, Some(cx.me.spec.clone()), epoch);
        // This node is the acceptor, so the connector's hello is also the peer's hello.
        self.begin_session(cx, id, (&theirs, &theirs), spec, epoch);
    }

    fn send_accept(
        &mut self,
        cx: &mut Context<'_>,
        id: ConnectionId,
        proof: Option<Proof>,
        spec: Option<Arc<NodeSpec>>,
        epoch: Epoch,
    ) {
        let accept = Accept { proof, spec, epoch };
        cx.send_on(id, Frame::Control(ControlMessage::Accept(Box::new(accept))));
    }

    /// Connector, last step: verifies the acceptor's proof, and opens the session or lane.
    fn on_accept(
        &mut self,
        cx: &mut Context<'_>,
        id: ConnectionId,
        first: &Hello,
        second: &Hello,
        accept: Accept,
    ) -> Result<(), Abort> {
        self.check_peer(cx, id, accept.proof, Role::Acceptor, (first, second))?;
        check_local_incarnation(cx, first)?;
        let slot = self.dialed_slot(id, second)?;
        let known = self.peers.get(slot.node);
        let session = known.and_then(|peer| peer.session.as_ref());
        if slot.is_membership() {
            let spec = check_spec(accept.spec, second)?;
            if session.is_some_and(|session| session.instance == second.instance()) {
                return Err(Abort::Surplus);
            }
            if let Some(peer) = known {
                check_incarnation(second.incarnation, peer.incarnation)?;
            }
            let last = known.filter(|peer| peer.incarnation == second.incarnation);
            let is_epoch_reused = last.is_some_and(|peer| peer.last_epoch == accept.epoch);
            if is_epoch_reused {
                self.request_later_epoch(id, accept.epoch);
            }
            // A new session needs a higher epoch than the last one, which our hello reported.
            if is_epoch_reused || accept.epoch <= first.epoch {
                return Err(Abort::Refuse(Refusal::NoSession));
            }
            self.begin_session(cx, id, (first, second), spec, accept.epoch);
        } else if session.is_some_and(|session| session.epoch == accept.epoch) {
            self.begin_lane(cx, id, slot);
        } else {
            return Err(Abort::Refuse(Refusal::NoSession));
        }
        Ok(())
    }

    /// Handles a peer that has lost its record of the last session and offered the same epoch
    /// again. If it was dialed as a contact, the next hello reports that epoch, so that the peer
    /// picks a later one.
    fn request_later_epoch(&mut self, id: ConnectionId, last_epoch: Epoch) {
        if let Some(Origin::ForContact(contact)) = self.table.get(&id).and_then(Connection::origin)
            && let Some(dial) = self.contacts.get_mut(&contact)
        {
            dial.last_epoch = last_epoch;
        }
    }

    fn check_peer_hello(&mut self, cx: &mut Context<'_>, theirs: &Hello) -> Result<(), Abort> {
        let result = check_hello(cx.me, cx.config, theirs);
        let newer = theirs.incarnation > cx.me.instance.incarnation;
        // Without a secret or TLS no proof will follow, so report the duplicate name now. Otherwise
        // the manager learns of it from an authenticated refusal.
        let is_unauthenticated = cx.config.secret.is_none() && self.encryption.is_none();
        if result == Err(Refusal::DuplicateName) && newer && is_unauthenticated {
            cx.notify(Notification::DuplicateName { at: None });
        }
        result.map_err(Abort::Refuse)
    }

    /// Returns the slot of a dialed connection, now that the peer's hello has revealed its name.
    fn dialed_slot(&mut self, id: ConnectionId, theirs: &Hello) -> Result<Slot, Abort> {
        let node = theirs.name.id();
        match self.table.get(&id).and_then(Connection::origin) {
            Some(Origin::For(slot)) if slot.node == node => Ok(slot),
            Some(Origin::ForContact(contact)) => {
                let Some(dial) = self.contacts.get_mut(&contact) else {
                    return Err(Abort::Surplus);
                };
                if dial.target.name.as_ref().is_some_and(|name| *name != theirs.name) {
                    return Err(Abort::Refuse(Refusal::UnexpectedPeer));
                }
                dial.reached = Some(node);
                Ok(Slot::membership(node))
            }
            Some(Origin::For(_) | Origin::Identify(_) | Origin::Accepted) | None => {
                Err(Abort::Refuse(Refusal::UnexpectedPeer))
            }
        }
    }

    /// Checks that the slot that a connector requests is free, or that its current connection may
    /// be replaced.
    fn check_slot(&self, slot: Slot, theirs: &Hello) -> Result<(), Abort> {
        // An unknown peer may start a session, but has none to add a lane to.
        let Some(peer) = self.peers.get(slot.node) else {
            return if slot.is_membership() {
                Ok(())
            } else {
                Err(Abort::Refuse(Refusal::NoSession))
            };
        };
        if *peer.spec.name() != theirs.name {
            return Err(Abort::Refuse(Refusal::IdentifierCollision));
        }
        let session = peer.session.as_ref();
        if let Err(stale) = check_incarnation(theirs.incarnation, peer.incarnation) {
            let newer_is_alive =
                session.is_some_and(|session| session.instance.incarnation > theirs.incarnation);
            let refusal = if newer_is_alive { Refusal::DuplicateName } else { stale };
            return Err(Abort::Refuse(refusal));
        }
        if slot.is_membership() {
            let same = session.filter(|session| session.instance == theirs.instance());
            // An older epoch means that this dial raced with the current session. Otherwise the
            // peer has lost that session and may replace it, unless this node has sent `Drained`.
            return match same.filter(|it| theirs.epoch < it.epoch || self.is_drained(slot.node)) {
                Some(_) => Err(Abort::Refuse(Refusal::AlreadyConnected)),
                None => Ok(()),
            };
        }
        // Only the connector of a session dials lanes, and only until the session starts to close.
        let open_to_lanes = |session: &&super::Session| {
            belongs_to_session(session, theirs)
                && !session.is_connector
                && session.goodbye.is_none()
        };
        match session.filter(open_to_lanes) {
            None => Err(Abort::Refuse(Refusal::NoSession)),
            Some(session) if session.lane(slot).is_none() => {
                Err(Abort::Refuse(Refusal::UnknownChannel))
            }
            Some(_) => Ok(()),
        }
    }

    /// Breaks the tie when both nodes dial at once. Returns `true` if this node has the smaller
    /// identifier and its own dial is already in the handshake.
    fn wins_simultaneous_dial(&self, cx: &Context<'_>, node: NodeId) -> bool {
        let of_peer = self.peers.get(node).and_then(|peer| peer.dialing);
        let of_contacts = self.contacts.values().filter(|dial| dial.reached == Some(node));
        let mut dials = of_peer.into_iter().chain(of_contacts.filter_map(|dial| dial.dialing));
        cx.me.instance.node < node
            && dials.any(|id| {
                let stage = self.table.get(&id).map(|connection| &connection.stage);
                matches!(stage, Some(Stage::Handshaking(_)))
            })
    }

    /// Refuses a handshake: sends the reason and closes the connection.
    pub(super) fn refuse(&mut self, cx: &mut Context<'_>, id: ConnectionId, refusal: Refusal) {
        let Some(connection) = self.table.get(&id) else {
            return;
        };
        let Stage::Handshaking(handshaking) = &connection.stage else {
            return;
        };
        let (node, proof) = match &handshaking.step {
            Step::RefusingHello(theirs)
            | Step::ExpectConfirm(theirs, _)
            | Step::AwaitingManager(theirs, ..)
            | Step::ExpectAccept(_, theirs) => {
                let proof = self.prover(cx, id).refusal_proof(refusal, theirs);
                (Some(theirs.name.id()), proof)
            }
            Step::ExpectHello(_) | Step::ExpectFirstHello | Step::Claiming(_) => (None, None),
        };
        self.counters.refused += 1;
        // A load balancer has led a lane to the wrong node. Its dialer tries another address next.
        let is_stray_lane = refusal == Refusal::UnexpectedPeer
            && matches!(&handshaking.step, Step::RefusingHello(theirs)
                if slot_of(cx.config, theirs).is_ok_and(|slot| !slot.is_membership()));
        if !is_stray_lane {
            cx.notify(Notification::PeerRefused { node, refusal });
        }
        cx.send_on(id, Frame::Refuse(Refuse { refusal, proof }));
        self.flush_and_close(cx, id, CloseReason::Refused(refusal));
    }

    fn on_refuse(&mut self, cx: &mut Context<'_>, id: ConnectionId, step: &Step, refuse: Refuse) {
        let refusal = refuse.refusal;
        self.counters.refused_by_peer += 1;
        let is_refusal_authentic = |ours| self.prover(cx, id).is_refusal_authentic(refuse, ours);
        match step {
            // Trust a report that this node is stale or removed only from a node that it dialed.
            Step::ExpectHello(ours) | Step::ExpectAccept(ours, _) if is_refusal_authentic(ours) => {
                self.on_proven_refusal(cx, id, step, refusal);
            }
            // The exception: a node that never dials can learn only here that its incarnation is
            // stale because its clock went backward.
            Step::ExpectConfirm(_, ours)
                if matches!(refusal, Refusal::StaleIncarnation(_))
                    && is_refusal_authentic(ours) =>
            {
                cx.change(Change::Outdated { refusal });
            }
            _ => {}
        }
        self.close(cx, id, CloseReason::Refused(refusal));
    }

    /// Handles an authenticated refusal from a dialed node, if it concerns an incarnation or
    /// membership.
    fn on_proven_refusal(
        &self,
        cx: &mut Context<'_>,
        id: ConnectionId,
        step: &Step,
        refusal: Refusal,
    ) {
        match (refusal, step) {
            (Refusal::StaleIncarnation(_) | Refusal::Removed(_) | Refusal::DuplicateName, _) => {
                cx.change(Change::Outdated { refusal });
            }
            // A peer may report only that its own earlier incarnations have left the cluster.
            (Refusal::NotMember(upto), Step::ExpectAccept(_, theirs))
                if upto < theirs.incarnation =>
            {
                if let Some(Origin::For(slot)) = self.table.get(&id).and_then(Connection::origin) {
                    let node = slot.node;
                    cx.change(Change::NotMember { node, upto });
                }
            }
            _ => {}
        }
    }

    /// Closes a redundant dial: another connection has already reached the node.
    fn close_redundant_dial(&mut self, cx: &mut Context<'_>, id: ConnectionId) {
        let Some(connection) = self.remove(cx, id) else {
            return;
        };
        let reason = CloseReason::Surplus;
        cx.act(Action::Close { connection: id, reason, flush: false });
        match connection.origin() {
            Some(Origin::ForContact(contact)) => self.on_contact_already_connected(cx, contact),
            Some(Origin::For(slot)) => {
                if let Some(peer) = self.peers.get_mut(slot.node) {
                    peer.dialing = peer.dialing.filter(|dial| *dial != id);
                }
            }
            Some(Origin::Identify(_) | Origin::Accepted) | None => {}
        }
    }
}

/// What the acceptor stores while the manager decides: its own proof, and the peer's spec.
type Confirmed = (Option<Proof>, Arc<NodeSpec>);

/// Why a handshake is aborted.
enum Abort {
    Refuse(Refusal),
    Misbehaved(Misbehaviour),
    Surplus,
}

impl From<Refusal> for Abort {
    fn from(refusal: Refusal) -> Self {
        Self::Refuse(refusal)
    }
}

/// Whether the sender of a hello belongs to the session. Its incarnation may be newer than at the
/// start of the session, because a node raises it when others report a higher one.
fn belongs_to_session(session: &super::Session, theirs: &Hello) -> bool {
    session.epoch == theirs.epoch && theirs.incarnation >= session.instance.incarnation
}

/// Aborts the handshake if the local incarnation has changed since the hello was sent, because the
/// peer would record the old one.
fn check_local_incarnation(cx: &Context<'_>, ours: &Hello) -> Result<(), Abort> {
    match ours.incarnation == cx.me.instance.incarnation {
        true => Ok(()),
        false => Err(Abort::Refuse(Refusal::NoSession)),
    }
}

/// The spec must be that of the node that sent the hello.
fn check_spec(spec: Option<Arc<NodeSpec>>, theirs: &Hello) -> Result<Arc<NodeSpec>, Abort> {
    spec.filter(|spec| *spec.name() == theirs.name)
        .ok_or(Abort::Misbehaved(Misbehaviour::WrongSpec))
}
