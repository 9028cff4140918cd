//! Claims: a node asks for a session, but another node with its name is connected. Also handles
//! reports that a connected node has a later incarnation.
//!
//! Either the connected node was restarted and its end has not been noticed, or two nodes have the
//! same name by mistake. Incarnations cannot tell these cases apart, since a restarted node may
//! even have its old one. So the node pings the connected node and pauses the claimant's handshake.
//! If the connected node answers, the claimant is refused. If it is silent for [`ANSWER_TIMEOUT`],
//! the claimant takes its place. So a working node is not displaced, and a restarted one need not
//! wait for the keep-alive.

use alloc::vec::Vec;

use crate::connections::handshake::{Step, check_hello, slot_of};
use crate::connections::{Connections, Slot, Stage};
use crate::interface::{Context, Timer};
use crate::types::{
    ChannelId, CloseReason, ConnectionId, Duration, Instance, Instant, NodeId, Refusal,
};
use crate::wire::{ControlMessage, Frame, Hello, Role};

/// How long a connected node may take to answer before a claimant takes its place, unless its round
/// trips are long. A restarted node waits for this time twice: at its contact, and then at all
/// members that it learns of there.
const ANSWER_TIMEOUT: Duration = Duration::from_millis(500);
/// The wait in round trips, if that is longer than [`ANSWER_TIMEOUT`].
const ROUND_TRIPS: u32 = 4;
/// The interval at which claims are checked.
const INTERVAL: Duration = Duration::from_millis(50);

/// A handshake that is paused until the connected node has answered, or has been silent for too
/// long.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::connections) struct Claim {
    /// When the connected node has been silent for too long.
    until: Instant,
    /// The step of the handshake at which the frame arrived.
    step: Step,
    frame: Frame,
}

/// The timer for the claims of a name. It uses the dial timer of lane 1 of the membership channel,
/// which has only lane 0.
const fn claims_timer(node: NodeId) -> Timer {
    Timer::Dial(node, ChannelId::MEMBERSHIP, 1)
}

/// The timer by which a connected node must have answered if other nodes know a later incarnation
/// of it.
const fn outdated_timer(node: NodeId) -> Timer {
    Timer::Dial(node, ChannelId::MEMBERSHIP, 2)
}

/// Whether the timer of a dial is one of these two.
pub(in crate::connections) const fn is_claim(slot: Slot) -> bool {
    matches!(slot, Slot { channel: ChannelId::MEMBERSHIP, lane: 1.., .. })
}

impl Connections {
    /// The node whose name the sender of `frame` claims. `None` if there is no claim, or if the
    /// sender has not yet shown that it belongs to the cluster.
    pub(super) fn claimed_by(
        &mut self,
        cx: &Context<'_>,
        id: ConnectionId,
        step: &Step,
        frame: &Frame,
    ) -> Option<NodeId> {
        let theirs = claimant(step, frame).filter(|theirs| self.is_claimed(theirs))?;
        let sound = match (step, frame) {
            (Step::ExpectConfirm(first, second), Frame::Control(ControlMessage::Confirm(it))) => {
                let prover = self.prover(cx, id);
                let slot = slot_of(cx.config, first);
                prover.check(it.proof, Role::Connector, first, second).is_ok()
                    && slot.is_ok_and(|slot| slot.is_membership())
            }
            (Step::ExpectHello(_), _) => {
                let slot = self.dialled_slot(id, theirs);
                check_hello(cx.me, cx.config, theirs).is_ok()
                    && slot.is_ok_and(|slot| slot.is_membership())
            }
            _ => false,
        };
        sound.then(|| theirs.name.id())
    }

    /// Whether a node of this name is connected that may not be the sender of the hello. A sender
    /// that knows the epoch of the present session, or a later one, is the connected node itself.
    pub(super) fn is_claimed(&self, theirs: &Hello) -> bool {
        let peer = self.peers.get(theirs.name.id());
        let peer = peer.filter(|peer| *peer.spec.name() == theirs.name);
        peer.and_then(|peer| peer.session.as_ref())
            .is_some_and(|session| session.goodbye.is_none() && theirs.epoch < session.epoch)
    }

    /// Pauses the handshake of a claimant before `frame` is handled, and pings the connected node.
    pub(super) fn pause(
        &mut self,
        cx: &mut Context<'_>,
        id: ConnectionId,
        node: NodeId,
        (step, frame): (Step, Frame),
    ) {
        let until = cx.now + self.ping_holder(cx, node);
        self.set_step(id, Step::Claiming(Claim { until, step, frame }.into()));
        if cx.timers.due(claims_timer(node)).is_none() {
            cx.set_timer(claims_timer(node), INTERVAL);
        }
    }

    /// Other nodes know a later incarnation of a connected node. If that node was restarted, the
    /// present session is dead, and the new incarnation may be waiting for this node to dial.
    pub(in crate::connections) fn check_outdated(&mut self, cx: &mut Context<'_>, node: NodeId) {
        if cx.timers.due(outdated_timer(node)).is_none() {
            let patience = self.ping_holder(cx, node);
            cx.set_timer(outdated_timer(node), patience);
        }
    }

    /// Pings the connected node. Returns how long it may take to answer.
    fn ping_holder(&mut self, cx: &mut Context<'_>, node: NodeId) -> Duration {
        // One ping serves all claims. Otherwise more claims could delay the decision forever.
        let asked = [claims_timer(node), outdated_timer(node)]
            .iter()
            .any(|it| cx.timers.due(*it).is_some());
        let peer = self.peers.get_mut(node).filter(|_| !asked);
        let Some(session) = peer.and_then(|peer| peer.session.as_mut()) else {
            return ANSWER_TIMEOUT;
        };
        let patience = answer_timeout(cx, session.round_trip.take());
        self.measure(cx, node);
        patience
    }

    /// A timer of this module has fired.
    pub(in crate::connections) fn on_claim_timer(&mut self, cx: &mut Context<'_>, slot: Slot) {
        match slot.lane {
            1 => self.decide_claims(cx, slot.node),
            _ => self.end_if_outdated(cx, slot.node),
        }
    }

    fn end_if_outdated(&mut self, cx: &mut Context<'_>, node: NodeId) {
        let Some(peer) = self.peers.get(node) else {
            return;
        };
        let is_silent = peer.session.as_ref().is_some_and(|session| {
            let outdated = session.instance.incarnation < peer.incarnation;
            outdated && session.goodbye.is_none() && session.round_trip.is_none()
        });
        if is_silent {
            let kept = peer.kept;
            self.end_session(cx, node, CloseReason::PingTimeout);
            if kept {
                cx.set_timer(Slot::membership(node).timer(), Duration::ZERO);
            }
        }
    }

    /// Decides on the claims of a name once the connected node has answered, is gone, or has been
    /// silent for too long.
    fn decide_claims(&mut self, cx: &mut Context<'_>, node: NodeId) {
        let claimants = self.claimants(node);
        let session = self.peers.get(node).and_then(|peer| peer.session.as_ref());
        let held = session.filter(|session| session.goodbye.is_none());
        let holder = held.map(|session| session.instance);
        let answered = held.is_some_and(|session| session.round_trip.is_some());
        let silent = claimants.iter().any(|(_, until)| *until <= cx.now);
        if held.is_some() && !answered && !silent {
            if !claimants.is_empty() {
                cx.set_timer(claims_timer(node), INTERVAL);
            }
            return;
        }
        let mut successor = None;
        for (id, _) in claimants {
            let Some(Step::Claiming(claim)) = self.take_step(id) else {
                continue;
            };
            let instance = claim.instance();
            let Claim { step, frame, .. } = *claim;
            if answered || successor.is_some() {
                let refusal = match instance {
                    instance if answered && instance == holder => Refusal::AlreadyConnected,
                    instance if !answered && successor == Some(instance) => {
                        Refusal::SimultaneousDial
                    }
                    _ => Refusal::DuplicateName,
                };
                self.set_step(id, step);
                self.refuse(cx, id, refusal);
                continue;
            }
            successor = Some(instance);
            // An accepted claimant has proven that it knows the secret. A dialed one has not yet,
            // and replaces the session only when it has.
            if let Step::ExpectConfirm(..) = step {
                self.end_session(cx, node, CloseReason::PingTimeout);
            }
            self.proceed(cx, id, step, frame);
        }
    }

    /// The paused handshakes that claim this name, each with its deadline.
    fn claimants(&self, node: NodeId) -> Vec<(ConnectionId, Instant)> {
        let accepted = self.pending.keys();
        let of_contacts = self.contacts.values().filter_map(|dial| dial.dialling);
        let of_peer = self.peers.get(node).and_then(|peer| peer.dialling);
        let all = accepted.chain(of_contacts).chain(of_peer);
        let claims = all.filter_map(|id| match &self.table.get(&id)?.stage {
            Stage::Handshaking(handshaking) => match &handshaking.step {
                Step::Claiming(claim) => {
                    let of_node = claim.instance().is_some_and(|claimant| claimant.node == node);
                    of_node.then_some((id, claim.until))
                }
                _ => None,
            },
            Stage::Opening(_) | Stage::Open(_) => None,
        });
        claims.collect()
    }
}

/// How long a node may take to answer when another one seems to have its place.
pub(in crate::connections) fn answer_timeout(
    cx: &Context<'_>,
    usual: Option<Duration>,
) -> Duration {
    let most = cx.config.connections.handshake_timeout / 2;
    let round_trips = usual.map_or(3 * ANSWER_TIMEOUT, |usual| usual.saturating_mul(ROUND_TRIPS));
    ANSWER_TIMEOUT.max(round_trips).min(most)
}

impl Claim {
    /// The node that claims the name.
    fn instance(&self) -> Option<Instance> {
        claimant(&self.step, &self.frame).map(Hello::instance)
    }
}

/// The hello of the peer that sent `frame`, if the frame is one that can begin a session.
fn claimant<'a>(step: &'a Step, frame: &'a Frame) -> Option<&'a Hello> {
    match (step, frame) {
        (Step::ExpectConfirm(theirs, _), Frame::Control(ControlMessage::Confirm(_))) => {
            Some(theirs)
        }
        (Step::ExpectHello(_), Frame::Hello(theirs)) if theirs.role == Role::Acceptor => {
            Some(theirs)
        }
        _ => None,
    }
}
