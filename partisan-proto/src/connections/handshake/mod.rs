//! The handshake of one connection. The *connector* is the side that dialed (`connector.rs`), and the
//! *acceptor* is the side that listens (`acceptor.rs`).
//!
//! - **State:** the current [`Step`] with the hellos so far, and the TLS channel binding.
//! - **Inputs:** the peer's frames, and the decision to admit or refuse the peer.
//! - **Outputs:** this node's frames, and for each frame of the peer the [`Progress`] or an [`Abort`].
//! - **Invariant:** a handshake only reads the peers and their sessions. It yields a session or a lane
//!   only after it has verified the peer's proof.
//!
//! ```text
//! connector                                   acceptor
//!   Hello(nonce, name, channel, lane) ------>   checks version, cluster, name, incarnation, lane
//!                                    <-------   Hello(nonce, name)
//!   checks the same
//!   Confirm(proof, spec)             ------->   checks the proof; asks the manager
//!                                    <-------   Accept(proof, spec, epoch)
//!   checks the proof                            open
//!   open
//! ```
//!
//! Either side may send `Refuse(reason)` instead of its next message.
//!
//! The [proofs](super::proof) show that each side knows the shared secret.
//!
//! If both hellos offer [`FEATURE_TLS`](crate::wire::FEATURE_TLS), the connection upgrades to TLS
//! after the hellos. The acceptor offers TLS only if the connector did. All later frames are
//! encrypted, including refusals. The TLS handshake authenticates both hellos
//! ([`tls_protocol`](crate::wire::tls_protocol)).

mod acceptor;
pub(super) mod claims;
mod connector;
mod departure;
mod discovery_flag;
mod hello;

pub(crate) use self::discovery_flag::DiscoveryFlag;
pub(super) use self::hello::{Identity, check_hello};

use alloc::boxed::Box;
use alloc::sync::Arc;

use self::claims::Claim;
use self::hello::slot_of;
use super::Slot;
use super::contacts::ContactDial;
use super::peers::Peers;
use super::proof::{AuthState, Prover, Voucher};
use super::session::NewSession;
use super::table::Origin;
use crate::interface::{Change, Context, Notification, TlsBinding};
use crate::types::{
    Address, ConnectionId, Duration, Epoch, Incarnation, Instant, Misbehaviour, NodeId, NodeSpec,
    Refusal,
};
use crate::wire::{
    ControlMessage, DIALS_ON_DEMAND, DIALS_VOTER, Frame, Hello, Proof, Refuse, Role,
};

/// A connection that is in its handshake.
#[derive(Debug)]
pub(crate) struct Handshake {
    id: ConnectionId,
    origin: Origin,
    step: Step,
    auth: AuthState,
    /// Set when the peer's proof has passed the check, until the table takes it.
    pub(super) voucher: Option<Voucher>,
    /// When this node sent its hello, until the peer responds.
    hello_sent_at: Option<Instant>,
    /// The hello's round-trip time. It is used as a sample only once the peer is authenticated.
    round_trip: Duration,
    /// The address that answered this node's dial, if the driver has reported it.
    dialed: Option<Address>,
}

/// The current state of a handshake.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Step {
    /// Connector: has sent its hello.
    ExpectHello(Hello),
    /// Acceptor: has not sent anything yet.
    ExpectFirstHello,
    /// Acceptor: is refusing this hello, which is stored because the refusal's proof covers it.
    RefusingHello(Hello),
    /// Acceptor: waits for `Confirm`. Holds the connector's hello, then the acceptor's.
    ExpectConfirm(Hello, Hello),
    /// Acceptor: waits for the manager to admit or refuse the peer. Holds the connector's hello,
    /// this node's proof and the connector's spec.
    AwaitingManager(Hello, Option<Proof>, Arc<NodeSpec>),
    /// Connector: has sent `Confirm`. Holds the connector's hello, then the acceptor's.
    ExpectAccept(Hello, Hello),
    /// Paused, because a node with the peer's name is already connected. That node is pinged to
    /// check whether it is alive.
    Claiming(Box<Claim>),
}

/// What a frame has achieved.
pub(crate) enum Progress {
    /// The handshake waits for the next frame.
    Pending,
    /// The connector of a membership connection has proved its identity, and needs admission.
    /// `known` is the incarnation of this node that it knows.
    Confirmed {
        node: NodeId,
        known: Option<Incarnation>,
    },
    Session(NewSession),
    Lane(Slot),
}

/// Why a handshake is aborted.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Abort {
    Refuse(Refusal),
    RefusedByPeer(Refusal),
    /// The node that was dialed on demand has disabled such sessions.
    NotEnabled(NodeId),
    Misbehaved(Misbehaviour),
    /// Another connection has already reached the node.
    Surplus,
}

impl From<Refusal> for Abort {
    fn from(refusal: Refusal) -> Self {
        Self::Refuse(refusal)
    }
}

impl Handshake {
    fn new(id: ConnectionId, origin: Origin, step: Step) -> Self {
        Self {
            id,
            origin,
            step,
            auth: AuthState::default(),
            voucher: None,
            hello_sent_at: None,
            round_trip: Duration::ZERO,
            dialed: None,
        }
    }

    pub(crate) const fn origin(&self) -> Origin {
        self.origin
    }

    pub(crate) const fn round_trip(&self) -> Duration {
        self.round_trip
    }

    pub(crate) fn set_dialed_address(&mut self, address: Address) {
        self.dialed = Some(address);
    }

    /// Records the channel binding of an upgrade to TLS. Returns `false` if there already is one.
    pub(crate) fn on_secured(&mut self, binding: TlsBinding) -> bool {
        let is_first = self.auth.binding.is_none();
        self.auth.binding.get_or_insert(binding);
        is_first
    }

    /// Records the arrival of a frame, and returns it in the form that [`Handshake::advance`] takes.
    pub(crate) fn on_received(&mut self, now: Instant, frame: Frame) -> Frame {
        let has_tls = self.auth.binding.is_some();
        if let Some(sent_at) = self.hello_sent_at.take() {
            // With TLS, the interval also includes the round trip of the TLS handshake.
            let round_trips = if has_tls { 2 } else { 1 };
            self.round_trip = now.since(sent_at) / round_trips;
        }

        // Over TLS, a connector with two secrets proves both. Store its second proof for the check,
        // and handle the frame as an ordinary `Confirm`.
        match frame {
            Frame::Control(ControlMessage::ConfirmEither { confirm, previous }) if has_tls => {
                self.auth.previous = Some(*previous);
                Frame::Control(ControlMessage::Confirm(confirm))
            }
            frame => frame,
        }
    }

    /// Advances the handshake by one frame. `contact` is the contact for which it was dialed.
    pub(crate) fn advance(
        &mut self,
        cx: &mut Context<'_>,
        identity: &mut Identity,
        peers: &Peers,
        contact: Option<&mut ContactDial>,
        frame: Frame,
    ) -> Result<Progress, Abort> {
        // The step keeps the peer's hello even after an error, because a refusal's proof covers it.
        match (self.take_step(), frame) {
            (Step::ExpectFirstHello, Frame::Hello(theirs)) if theirs.role == Role::Connector => {
                match self.on_connector_hello(cx, identity, peers, &theirs) {
                    Ok(ours) => {
                        self.step = Step::ExpectConfirm(*theirs, ours);
                        Ok(Progress::Pending)
                    }
                    Err(refusal) => {
                        self.step = Step::RefusingHello(*theirs);
                        Err(Abort::Refuse(refusal))
                    }
                }
            }

            (Step::ExpectHello(ours), Frame::Hello(theirs)) if theirs.role == Role::Acceptor => {
                let result = self.on_acceptor_hello(cx, identity, peers, contact, &ours, &theirs);
                self.step = Step::ExpectAccept(ours, *theirs);
                result
            }

            (
                Step::ExpectConfirm(theirs, ours),
                Frame::Control(ControlMessage::Confirm(confirm)),
            ) => match self.check_confirm(cx, identity, peers, &theirs, &ours, confirm.proof) {
                Ok(slot) => self.on_confirm(cx, identity, slot, theirs, &ours, *confirm),
                Err(abort) => {
                    self.step = Step::ExpectConfirm(theirs, ours);
                    Err(abort)
                }
            },

            (Step::ExpectAccept(ours, theirs), Frame::Control(ControlMessage::Accept(accept))) => {
                let result = self.on_accept(cx, identity, peers, contact, &ours, &theirs, *accept);
                self.step = Step::ExpectAccept(ours, theirs);
                result
            }

            (step, Frame::Refuse(refuse)) => {
                self.on_refuse(cx, identity, &step, refuse);
                Err(Abort::RefusedByPeer(refuse.refusal))
            }
            _ => Err(Abort::Misbehaved(Misbehaviour::OutOfTurn)),
        }
    }

    /// Reports a refusal, and sends it to the peer.
    pub(crate) fn refuse(&self, cx: &mut Context<'_>, identity: &Identity, refusal: Refusal) {
        let theirs = match &self.step {
            Step::RefusingHello(theirs)
            | Step::ExpectConfirm(theirs, _)
            | Step::AwaitingManager(theirs, ..)
            | Step::ExpectAccept(_, theirs) => Some(theirs),
            Step::ExpectHello(_) | Step::ExpectFirstHello | Step::Claiming(_) => None,
        };

        // A load balancer has led a lane to the wrong node. Its dialer tries another address next.
        let is_stray_lane = refusal == Refusal::UnexpectedPeer
            && matches!(&self.step, Step::RefusingHello(theirs)
                if slot_of(cx.config, theirs).is_ok_and(|slot| !slot.is_membership()));
        if !is_stray_lane {
            let node = theirs.map(|theirs| theirs.name.id());
            cx.notify(Notification::PeerRefused { node, refusal });
        }

        let prover = identity.prover(cx.config, self.auth);
        let proof = theirs.and_then(|theirs| prover.refusal_proof(refusal, theirs));
        cx.send_on(self.id, Frame::Refuse(Refuse { refusal, proof }));
    }

    /// Passes an authentic refusal to the manager, if it concerns an incarnation or membership.
    fn on_refuse(&self, cx: &mut Context<'_>, identity: &Identity, step: &Step, refuse: Refuse) {
        let refusal = refuse.refusal;
        let ours = match (step, refusal) {
            // Trust a report that this node is stale or removed only from a node that it dialed.
            (Step::ExpectHello(ours) | Step::ExpectAccept(ours, _), _) => ours,
            // The exception: a node that never dials can learn only here that its incarnation is
            // stale because its clock went backward.
            (Step::ExpectConfirm(_, ours), Refusal::StaleIncarnation(_)) => ours,
            _ => return,
        };
        if !identity.prover(cx.config, self.auth).is_refusal_authentic(refuse, ours) {
            return;
        }

        match (refusal, step, self.origin) {
            (Refusal::StaleIncarnation(_) | Refusal::Removed(_) | Refusal::DuplicateName, ..) => {
                cx.change(Change::Outdated { refusal });
            }
            // A peer may report only that its own earlier incarnations have left the cluster.
            (Refusal::NotMember(upto), Step::ExpectAccept(_, theirs), Origin::For(slot))
                if upto < theirs.incarnation =>
            {
                cx.change(Change::NotMember { node: slot.node, upto });
            }
            _ => {}
        }
    }

    /// Moves the step out, to avoid cloning its hellos.
    const fn take_step(&mut self) -> Step {
        core::mem::replace(&mut self.step, Step::ExpectFirstHello)
    }

    fn send_hello(&mut self, cx: &mut Context<'_>, hello: Hello) {
        cx.send_on(self.id, Frame::Hello(Box::new(hello)));
        self.hello_sent_at = Some(cx.now);
    }

    /// The result of this handshake. `first` is the connector's hello, and `theirs` is the peer's.
    fn new_session(
        &self,
        first: &Hello,
        theirs: &Hello,
        spec: Arc<NodeSpec>,
        epoch: Epoch,
    ) -> NewSession {
        NewSession {
            connection: self.id,
            origin: self.origin,
            dialed: self.dialed.clone(),
            instance: theirs.instance(),
            spec,
            epoch,
            secret: self.auth.secret,
            features: theirs.features,
            max_frame: theirs.max_frame,
            is_on_demand: first.dials(DIALS_ON_DEMAND),
            is_for_leases: first.dials(DIALS_VOTER),
        }
    }
}

/// Checks that a connection uses TLS if and only if the acceptor's hello has negotiated it.
fn check_tls(prover: &Prover<'_>, hello: &Hello) -> Result<(), Abort> {
    match (hello.begins_tls(), prover.auth.binding) {
        (false, None) if prover.is_encryption_required() => Err(Refusal::Unencrypted.into()),
        (true, Some(_)) | (false, None) => Ok(()),
        (true, None) | (false, Some(_)) => Err(Abort::Misbehaved(Misbehaviour::OutOfTurn)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::{Config, Secret};
    use crate::connections::tests::fixture::take_frames;
    use crate::interface::Environment;
    use crate::interface::testing::{id, instance};

    struct Side {
        env: Environment,
        identity: Identity,
        handshake: Handshake,
    }

    impl Side {
        /// Node `number`, which has accepted a connection.
        fn new(number: usize, secret: &str) -> Self {
            let config = Config { secret: Some(Secret(secret.into())), ..Config::default() };
            Self {
                env: Environment::numbered(number, &config),
                identity: Identity::new(&[number as u8; 32]),
                handshake: Handshake::acceptor(ConnectionId::accepted(1)),
            }
        }

        fn dialing(mut self, number: usize) -> Self {
            let cx = &mut self.env.context();
            let origin = Origin::For(Slot::membership(id(number)));
            let connection = ConnectionId::dialled(0);
            self.handshake = Handshake::connector(
                cx,
                &mut self.identity,
                &Peers::default(),
                None,
                connection,
                origin,
            );
            self
        }

        fn receive(&mut self, from: &mut Self) -> Result<Progress, Abort> {
            let frame = take_frames(&mut from.env).pop().unwrap();
            let cx = &mut self.env.context();
            self.handshake.advance(cx, &mut self.identity, &Peers::default(), None, frame)
        }
    }

    /// Exchanges both hellos and `Confirm`.
    fn confirm(connector: &mut Side, acceptor: &mut Side) -> Result<Progress, Abort> {
        acceptor.receive(connector)?;
        connector.receive(acceptor)?;
        acceptor.receive(connector)
    }

    #[test]
    fn both_sides_agree_on_the_next_epoch() {
        let mut connector = Side::new(0, "same").dialing(1);
        let mut acceptor = Side::new(1, "same");
        assert!(matches!(confirm(&mut connector, &mut acceptor), Ok(Progress::Confirmed { .. })));

        // The acceptor's last epoch with this peer was 6.
        let accepted = acceptor.handshake.admit(&mut acceptor.env.context(), Epoch(6)).unwrap();
        let Ok(Progress::Session(dialed)) = connector.receive(&mut acceptor) else {
            panic!("the connector has no session")
        };

        assert_eq!((accepted.instance, accepted.epoch), (instance(0), Epoch(7)));
        assert_eq!((dialed.instance, dialed.epoch), (instance(1), Epoch(7)));
    }

    #[test]
    fn a_connector_with_another_secret_cannot_be_admitted() {
        let mut acceptor = Side::new(1, "ours");
        let result = confirm(&mut Side::new(0, "theirs").dialing(1), &mut acceptor);

        assert_eq!(result.err(), Some(Abort::Refuse(Refusal::Secret)));
        assert!(acceptor.handshake.admit(&mut acceptor.env.context(), Epoch(0)).is_none());
    }

    #[test]
    fn a_dial_for_another_node_is_refused_at_its_hello() {
        let result = Side::new(1, "same").receive(&mut Side::new(0, "same").dialing(2));
        assert_eq!(result.err(), Some(Abort::Refuse(Refusal::UnexpectedPeer)));
    }
}
