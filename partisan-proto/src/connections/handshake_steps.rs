//! Takes each connection through the steps of its [handshake](super::handshake).

pub(super) mod claims;
mod evidence;

use alloc::boxed::Box;
use alloc::sync::Arc;

use super::handshake::{Opening, Step, check_hello, check_incarnation, hello, slot_of};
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
    /// A dialed connection is open: sends the hello.
    pub(crate) fn opened(&mut self, cx: &mut Context<'_>, id: ConnectionId) {
        let Some(Stage::Opening(origin)) = self.table.get(&id).map(|found| &found.stage) else {
            return;
        };
        let opening = match *origin {
            Origin::For(slot) => {
                let peer = self.peers.get(slot.node).filter(|_| slot.is_membership());
                Opening { dial_kind: peer.map_or(0, |peer| peer.dial_kind), ..self.opening(slot) }
            }
            Origin::ForContact(contact) => {
                let dial = self.contacts.get(&contact);
                let name = dial.and_then(|dial| dial.target.name.as_ref());
                let last_epoch = dial.map_or(Epoch(0), |dial| dial.last_epoch);
                let to_address = || self.opening_to_address(last_epoch);
                name.map_or_else(to_address, |name| self.opening(Slot::membership(name.id())))
            }
            Origin::Identify(_) => self.opening_to_address(Epoch(0)),
            Origin::Accepted => return,
        };
        let ours = hello(cx.me, cx.config, Role::Connector, &opening, self.nonces.draw());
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
    fn opening(&self, slot: Slot) -> Opening {
        let epoch = self.peers.get(slot.node).map_or(Epoch(0), |peer| peer.last_epoch);
        let expected = Some(slot.node);
        let tls = self.encryption.is_some();
        Opening { channel: slot.channel, lane: slot.lane, epoch, expected, tls, dial_kind: 0 }
    }

    /// The hello to a contact of which only the address is known.
    const fn opening_to_address(&self, epoch: Epoch) -> Opening {
        let channel = ChannelId::MEMBERSHIP;
        let tls = self.encryption.is_some();
        Opening { channel, lane: 0, epoch, expected: None, tls, dial_kind: 0 }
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

    /// Takes the step out of the connection, so that its hellos need not be copied. The caller must
    /// set the next step, or put the same one back: a refusal takes the name of the refused node
    /// from it.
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
        let frame = match (frame, self.shown(id)) {
            (Frame::Control(ControlMessage::ConfirmEither { confirm, previous }), Some(shown))
                if shown.binding.is_some() =>
            {
                shown.previous = Some(*previous);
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
            Some(node) => self.pause(cx, id, node, (step, frame)),
            None => self.proceed(cx, id, step, frame),
        }
    }

    /// Takes the next step of the handshake, or ends it.
    fn proceed(&mut self, cx: &mut Context<'_>, id: ConnectionId, step: Step, frame: Frame) {
        let result = match (step, frame) {
            (Step::ExpectFirstHello, Frame::Hello(theirs)) if theirs.role == Role::Connector => {
                let (step, result) = match self.first_hello(cx, id, &theirs) {
                    Ok(ours) => (Step::ExpectConfirm(*theirs, ours), Ok(())),
                    Err(stop) => (Step::RefusingHello(*theirs), Err(stop)),
                };
                self.set_step(id, step);
                result
            }
            (Step::ExpectHello(ours), Frame::Hello(theirs)) if theirs.role == Role::Acceptor => {
                let result = self.second_hello(cx, id, &ours, &theirs);
                self.set_step(id, Step::ExpectAccept(ours, *theirs));
                result
            }
            (Step::ExpectConfirm(first, second), Frame::Control(ControlMessage::Confirm(it))) => {
                match self.confirmed(cx, id, &first, &second, *it) {
                    Ok(Some((proof, spec))) => {
                        self.set_step(id, Step::AwaitingManager(first, proof, spec));
                        Ok(())
                    }
                    Ok(None) => Ok(()),
                    Err(stop) => {
                        self.set_step(id, Step::ExpectConfirm(first, second));
                        Err(stop)
                    }
                }
            }
            (Step::ExpectAccept(first, second), Frame::Control(ControlMessage::Accept(it))) => {
                let result = self.accepted_by_peer(cx, id, &first, &second, *it);
                if result.is_err() {
                    self.set_step(id, Step::ExpectAccept(first, second));
                }
                result
            }
            (step, Frame::Refuse(refuse)) => return self.refused_by_peer(cx, id, &step, refuse),
            (step, _) => {
                self.set_step(id, step);
                Err(Stop::Misbehaved(Misbehaviour::OutOfTurn))
            }
        };
        match result {
            Ok(()) => {}
            Err(Stop::Refuse(refusal)) => self.refuse(cx, id, refusal),
            Err(Stop::Misbehaved(misbehaviour)) => self.misbehaved(cx, id, misbehaviour),
            Err(Stop::Surplus) => self.close_surplus(cx, id),
        }
    }

    /// Acceptor, first step: checks the connector's hello. Sends this node's hello, and returns it.
    fn first_hello(
        &mut self,
        cx: &mut Context<'_>,
        id: ConnectionId,
        theirs: &Hello,
    ) -> Result<Hello, Stop> {
        self.check_theirs(cx, theirs)?;
        if theirs.expected.is_some_and(|node| node != cx.me.instance.node) {
            return Err(Stop::Refuse(Refusal::UnexpectedPeer));
        }
        if cx.me.stopping {
            return Err(Stop::Refuse(Refusal::Stopping));
        }
        let slot = slot_of(cx.config, theirs)?;
        let tls = self.encryption.is_some() && theirs.features & FEATURE_TLS != 0;
        if !tls && self.prover(cx, id).is_required() {
            return Err(Stop::Refuse(Refusal::Unencrypted));
        }
        match self.check_slot(slot, theirs) {
            // Go on: a connector that still has this session learns from the epoch in our hello
            // that the dial is surplus. Any other connector may first prove that it is the node
            // that it claims to be.
            Err(Stop::Refuse(Refusal::AlreadyConnected)) => {}
            Err(_) if slot.is_membership() && self.is_claimed(theirs) => {}
            // The connector must believe this, and the proof may need to know which of two secrets
            // it has. So it is refused over TLS, after its own proof.
            Err(Stop::Refuse(Refusal::StaleIncarnation(_))) if tls => {}
            verdict => verdict?,
        }
        let opening = Opening { tls, ..self.opening(slot) };
        let ours = hello(cx.me, cx.config, Role::Acceptor, &opening, self.nonces.draw());
        self.send_hello(cx, id, ours.clone());
        Ok(ours)
    }

    /// Connector, second step: checks that the dialed node has answered, and confirms.
    fn second_hello(
        &mut self,
        cx: &mut Context<'_>,
        id: ConnectionId,
        ours: &Hello,
        theirs: &Hello,
    ) -> Result<(), Stop> {
        self.check_tls(cx, id, theirs)?;
        check_ours(cx, ours)?;
        self.check_theirs(cx, theirs)?;
        let slot = self.dialled_slot(id, theirs)?;
        if theirs.channel != ours.channel || theirs.lane != ours.lane {
            return Err(Stop::Misbehaved(Misbehaviour::OutOfTurn));
        }
        if ours.dials(DIALS_ON_DEMAND) && theirs.features & FEATURE_ON_DEMAND == 0 {
            self.on_not_enabled(slot.node);
            return Err(Stop::Refuse(Refusal::NotWanted));
        }
        let known = self.peers.get(slot.node);
        if let Some(peer) = known {
            check_incarnation(theirs.incarnation, peer.incarnation)?;
            if *peer.spec.name() != theirs.name {
                return Err(Stop::Refuse(Refusal::IdentifierCollision));
            }
        }
        let session = known.and_then(|peer| peer.session.as_ref());
        let present = session.is_some_and(|session| {
            session.instance == theirs.instance() || is_within(session, theirs)
        });
        match (slot.is_membership(), present) {
            (true, true) => return Err(Stop::Surplus),
            (false, false) => return Err(Stop::Refuse(Refusal::NoSession)),
            (true, false) | (false, true) => {}
        }
        let spec = slot.is_membership().then(|| cx.me.spec.clone());
        let origin = self.table.get(&id).and_then(Connection::origin);
        let (known, secret) = match origin {
            Some(Origin::For(_)) => {
                (known.map(|it| it.incarnation), known.map_or(0, |it| it.secret))
            }
            Some(Origin::ForContact(contact)) => {
                let failures = self.contacts.get(&contact).map_or(0, |dial| dial.failures);
                (None, (failures % 2) as u8)
            }
            Some(Origin::Identify(_) | Origin::Accepted) | None => (None, 0),
        };
        let prover = self.prover(cx, id);
        let proof = |number| prover.proof(number, Role::Connector, ours, theirs);
        let (present, previous) = (proof(0), proof(1));
        let confirm = |proof| Box::new(Confirm { proof, spec, known });
        let message = match previous {
            Some(previous) if prover.shown.binding.is_some() => {
                let confirm = confirm(present);
                let previous = Box::new(previous);
                ControlMessage::ConfirmEither { confirm, previous }
            }
            Some(previous) if secret == 1 => ControlMessage::Confirm(confirm(Some(previous))),
            _ => ControlMessage::Confirm(confirm(present)),
        };
        cx.send_on(id, Frame::Control(message));
        Ok(())
    }

    /// Acceptor, third step: checks the connector's proof. A lane is open then. For a membership
    /// connection, asks the manager, and returns this node's proof and the peer's spec.
    fn confirmed(
        &mut self,
        cx: &mut Context<'_>,
        id: ConnectionId,
        first: &Hello,
        second: &Hello,
        confirm: Confirm,
    ) -> Result<Option<Confirmed>, Stop> {
        self.check_tls(cx, id, second)?;
        self.check_peer(cx, id, confirm.proof, Role::Connector, (first, second))?;
        check_ours(cx, second)?;
        let slot = slot_of(cx.config, first)?;
        // Checked again, since much may have changed since the hello.
        self.check_slot(slot, first)?;
        let prover = self.prover(cx, id);
        let proof = prover.proof(prover.shown.secret, Role::Acceptor, first, second);
        if !slot.is_membership() {
            self.send_accept(cx, id, proof, None, first.epoch);
            self.begin_lane(cx, id, slot);
            return Ok(None);
        }
        let spec = check_spec(confirm.spec, first)?;
        if self.wins_simultaneous_dial(cx, slot.node) {
            return Err(Stop::Refuse(Refusal::SimultaneousDial));
        }
        let connection = id;
        let instance = first.instance();
        let known = confirm.known;
        if first.dials(DIALS_ON_DEMAND) && self.on_demand.is_some() {
            let is_for_leases = first.dials(DIALS_VOTER);
            let can_relay = first.dials(DIALS_PREFERRED);
            cx.on_demand(interface::Step::Knock { connection, is_for_leases, can_relay });
        } else {
            cx.change(Change::Knock { connection, instance, spec: spec.clone(), known });
        }
        Ok(Some((proof, spec)))
    }

    /// Returns the peer of a handshake that awaits admission, unless a session with that peer or a dial
    /// of this node has made it obsolete.
    pub(super) fn admissible_peer(&self, cx: &Context<'_>, id: ConnectionId) -> Option<NodeId> {
        let Stage::Handshaking(handshaking) = &self.table.get(&id)?.stage else { return None };
        let Step::AwaitingManager(theirs, ..) = &handshaking.step else { return None };
        let node = theirs.name.id();
        let is_obsolete = self.peers.get(node).is_some_and(|peer| peer.session.is_some())
            || self.check_slot(Slot::membership(node), theirs).is_err()
            || self.wins_simultaneous_dial(cx, node);
        (!is_obsolete && !cx.me.stopping).then_some(node)
    }

    /// The manager admits the peer.
    pub(super) fn admit(&mut self, cx: &mut Context<'_>, id: ConnectionId) {
        let (theirs, proof, spec) = match self.take_step(id) {
            Some(Step::AwaitingManager(theirs, proof, spec)) => (theirs, proof, spec),
            Some(other) => return self.set_step(id, other),
            None => return,
        };
        let last = self.peers.get(spec.id()).map_or(Epoch(0), |peer| peer.last_epoch);
        let Some(epoch) = last.max(theirs.epoch).max(self.remembered_epoch(spec.id())).next()
        else {
            self.set_step(id, Step::AwaitingManager(theirs, proof, spec));
            return self.refuse(cx, id, Refusal::NoSession);
        };
        self.send_accept(cx, id, proof, Some(cx.me.spec.clone()), epoch);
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

    /// Connector, last step: the acceptor has proven its identity and accepts.
    fn accepted_by_peer(
        &mut self,
        cx: &mut Context<'_>,
        id: ConnectionId,
        first: &Hello,
        second: &Hello,
        accept: Accept,
    ) -> Result<(), Stop> {
        self.check_peer(cx, id, accept.proof, Role::Acceptor, (first, second))?;
        check_ours(cx, first)?;
        let slot = self.dialled_slot(id, second)?;
        let known = self.peers.get(slot.node);
        let session = known.and_then(|peer| peer.session.as_ref());
        if slot.is_membership() {
            let spec = check_spec(accept.spec, second)?;
            if session.is_some_and(|session| session.instance == second.instance()) {
                return Err(Stop::Surplus);
            }
            if let Some(peer) = known {
                check_incarnation(second.incarnation, peer.incarnation)?;
            }
            let last = known.filter(|peer| peer.incarnation == second.incarnation);
            let again = last.is_some_and(|peer| peer.last_epoch == accept.epoch);
            if again {
                self.ask_for_later_epoch(id, accept.epoch);
            }
            if again || accept.epoch <= first.epoch {
                return Err(Stop::Refuse(Refusal::NoSession));
            }
            self.begin_session(cx, id, (first, second), spec, accept.epoch);
        } else if session.is_some_and(|session| session.epoch == accept.epoch) {
            self.begin_lane(cx, id, slot);
        } else {
            return Err(Stop::Refuse(Refusal::NoSession));
        }
        Ok(())
    }

    /// The peer has forgotten the last session, and offered a new one with the same epoch. If the
    /// peer was dialed as a contact, the next hello must contain that epoch.
    fn ask_for_later_epoch(&mut self, id: ConnectionId, last_epoch: Epoch) {
        if let Some(Origin::ForContact(contact)) = self.table.get(&id).and_then(Connection::origin)
            && let Some(dial) = self.contacts.get_mut(&contact)
        {
            dial.last_epoch = last_epoch;
        }
    }

    fn check_theirs(&mut self, cx: &mut Context<'_>, theirs: &Hello) -> Result<(), Stop> {
        let result = check_hello(cx.me, cx.config, theirs);
        let newer = theirs.incarnation > cx.me.instance.incarnation;
        // Without a secret and certificates there is no proof to wait for. With them, the manager
        // learns of this from a proven refusal.
        let is_open = cx.config.secret.is_none() && self.encryption.is_none();
        if result == Err(Refusal::DuplicateName) && newer && is_open {
            cx.notify(Notification::DuplicateName { at: None });
        }
        result.map_err(Stop::Refuse)
    }

    /// The lane that a dialed connection is for, now that the other side has told its name.
    fn dialled_slot(&mut self, id: ConnectionId, theirs: &Hello) -> Result<Slot, Stop> {
        let node = theirs.name.id();
        match self.table.get(&id).and_then(Connection::origin) {
            Some(Origin::For(slot)) if slot.node == node => Ok(slot),
            Some(Origin::ForContact(contact)) => {
                let Some(dial) = self.contacts.get_mut(&contact) else {
                    return Err(Stop::Surplus);
                };
                if dial.target.name.as_ref().is_some_and(|name| *name != theirs.name) {
                    return Err(Stop::Refuse(Refusal::UnexpectedPeer));
                }
                dial.reached = Some(node);
                Ok(Slot::membership(node))
            }
            Some(Origin::For(_) | Origin::Identify(_) | Origin::Accepted) | None => {
                Err(Stop::Refuse(Refusal::UnexpectedPeer))
            }
        }
    }

    /// Whether the lane that a connector asks for is free, or may be taken from its present
    /// connection.
    fn check_slot(&self, slot: Slot, theirs: &Hello) -> Result<(), Stop> {
        let Some(peer) = self.peers.get(slot.node) else {
            return if slot.is_membership() {
                Ok(())
            } else {
                Err(Stop::Refuse(Refusal::NoSession))
            };
        };
        if *peer.spec.name() != theirs.name {
            return Err(Stop::Refuse(Refusal::IdentifierCollision));
        }
        let session = peer.session.as_ref();
        if let Err(stale) = check_incarnation(theirs.incarnation, peer.incarnation) {
            let newer_is_alive =
                session.is_some_and(|session| session.instance.incarnation > theirs.incarnation);
            let refusal = if newer_is_alive { Refusal::DuplicateName } else { stale };
            return Err(Stop::Refuse(refusal));
        }
        if slot.is_membership() {
            let same = session.filter(|session| session.instance == theirs.instance());
            return match same.filter(|it| theirs.epoch < it.epoch || self.is_drained(slot.node)) {
                Some(_) => Err(Stop::Refuse(Refusal::AlreadyConnected)),
                None => Ok(()),
            };
        }
        let open_to_lanes = |session: &&super::Session| {
            is_within(session, theirs) && !session.dialled && session.goodbye.is_none()
        };
        match session.filter(open_to_lanes) {
            None => Err(Stop::Refuse(Refusal::NoSession)),
            Some(session) if session.lane(slot).is_none() => {
                Err(Stop::Refuse(Refusal::UnknownChannel))
            }
            Some(_) => Ok(()),
        }
    }

    /// Whether a dial of this node to the given node is in its handshake, and takes precedence over
    /// that node's dial.
    fn wins_simultaneous_dial(&self, cx: &Context<'_>, node: NodeId) -> bool {
        let of_peer = self.peers.get(node).and_then(|peer| peer.dialling);
        let of_contacts = self.contacts.values().filter(|dial| dial.reached == Some(node));
        let mut dials = of_peer.into_iter().chain(of_contacts.filter_map(|dial| dial.dialling));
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
        cx.notify(Notification::PeerRefused { node, refusal });
        cx.send_on(id, Frame::Refuse(Refuse { refusal, proof }));
        self.close(cx, id, CloseReason::Refused(refusal), true);
    }

    fn refused_by_peer(
        &mut self,
        cx: &mut Context<'_>,
        id: ConnectionId,
        step: &Step,
        refuse: Refuse,
    ) {
        let refusal = refuse.refusal;
        self.counters.refused_by_peer += 1;
        let is_proven = |ours| self.prover(cx, id).is_proven(refuse, ours);
        match step {
            // Only nodes that this node dialed may tell it that its incarnation or its membership
            // is over.
            Step::ExpectHello(ours) | Step::ExpectAccept(ours, _) if is_proven(ours) => {
                self.on_proven_refusal(cx, id, step, refusal);
            }
            // A node that dials no other learns only here that its clock went back.
            Step::ExpectConfirm(_, ours)
                if matches!(refusal, Refusal::StaleIncarnation(_)) && is_proven(ours) =>
            {
                cx.change(Change::Outdated { refusal });
            }
            _ => {}
        }
        self.close(cx, id, CloseReason::Refused(refusal), false);
    }

    /// A node that this one dialed has refused, with proof, because of an incarnation or a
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
            // A node may report only that earlier incarnations of its own left the cluster.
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

    /// Closes a dial that is not needed: the node is connected by another one.
    fn close_surplus(&mut self, cx: &mut Context<'_>, id: ConnectionId) {
        let Some(connection) = self.remove(cx, id) else {
            return;
        };
        let reason = CloseReason::Surplus;
        cx.act(Action::Close { connection: id, reason, flush: false });
        match connection.origin() {
            Some(Origin::ForContact(contact)) => self.contact_reached(cx, contact),
            Some(Origin::For(slot)) => {
                if let Some(peer) = self.peers.get_mut(slot.node) {
                    peer.dialling = peer.dialling.filter(|dial| *dial != id);
                }
            }
            Some(Origin::Identify(_) | Origin::Accepted) | None => {}
        }
    }
}

/// What the node keeps while the manager decides on a peer: its own proof, and the peer's spec.
type Confirmed = (Option<Proof>, Arc<NodeSpec>);

/// Why a handshake ends.
enum Stop {
    Refuse(Refusal),
    Misbehaved(Misbehaviour),
    Surplus,
}

impl From<Refusal> for Stop {
    fn from(refusal: Refusal) -> Self {
        Self::Refuse(refusal)
    }
}

/// Whether the sender of a hello is part of this session. It may have taken a later incarnation
/// since the session began, because other nodes knew one.
fn is_within(session: &super::Session, theirs: &Hello) -> bool {
    session.epoch == theirs.epoch && theirs.incarnation >= session.instance.incarnation
}

/// Ends the handshake if this node took a later incarnation after its hello. The peer would know it
/// by the old one, so a new hello is needed.
fn check_ours(cx: &Context<'_>, ours: &Hello) -> Result<(), Stop> {
    match ours.incarnation == cx.me.instance.incarnation {
        true => Ok(()),
        false => Err(Stop::Refuse(Refusal::NoSession)),
    }
}

/// The spec must be that of the node that sent the hello.
fn check_spec(spec: Option<Arc<NodeSpec>>, theirs: &Hello) -> Result<Arc<NodeSpec>, Stop> {
    spec.filter(|spec| *spec.name() == theirs.name).ok_or(Stop::Misbehaved(Misbehaviour::WrongSpec))
}
