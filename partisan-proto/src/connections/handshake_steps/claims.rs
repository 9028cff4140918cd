//! Name claims: a node (the *claimant*) requests a session while a node with the same name (the
//! *holder*) is connected. This module also handles reports that a connected node has a newer
//! incarnation.
//!
//! Either the holder has restarted and its old session is not yet detected as dead, or two nodes
//! share a name by mistake. Incarnations cannot distinguish these cases, because a restarted node
//! may even reuse its old one. So this node pauses the claimant's handshake and pings the holder:
//!
//! - If the holder replies, the claimant is refused. A healthy node is not displaced.
//! - If the holder is silent for [`HOLDER_PING_TIMEOUT`], the claimant replaces it. A restarted
//!   node does not have to wait for the keep-alive timeout.
//!
//! On a slow link, the holder gets four round trips if that is longer. It gets 1.5 s if no round
//! trip has been measured.

use alloc::vec::Vec;

use crate::connections::handshake::{Step, check_hello, slot_of};
use crate::connections::{Connections, Slot, Stage};
use crate::interface::{Context, Timer};
use crate::types::{
    ChannelId, CloseReason, ConnectionId, Duration, Instance, Instant, NodeId, Refusal,
};
use crate::wire::{ControlMessage, Frame, Hello, Role};

/// How long the holder has to reply to the ping, on a network with low latency. A restarted node
/// waits this long twice: at its contact, and then at all members that it learns of there.
const HOLDER_PING_TIMEOUT: Duration = Duration::from_millis(500);
/// The timeout in round trips, which applies if it exceeds [`HOLDER_PING_TIMEOUT`].
const TIMEOUT_ROUND_TRIPS: u32 = 4;
/// The interval at which claims are checked.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// A handshake that is paused until the holder of the name replies or times out.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::connections) struct Claim {
    /// When the ping to the holder times out.
    until: Instant,
    /// The step of the handshake at which the frame arrived.
    step: Step,
    frame: Frame,
}

/// The timer that polls the claims on a name. It reuses the dial timer of membership lane 1, which
/// is free because that channel has only lane 0.
const fn claims_timer(node: NodeId) -> Timer {
    Timer::Dial(node, ChannelId::MEMBERSHIP, 1)
}

/// The ping timeout for a connected node of which others report a newer incarnation.
const fn outdated_timer(node: NodeId) -> Timer {
    Timer::Dial(node, ChannelId::MEMBERSHIP, 2)
}

/// Whether this slot's dial timer is really `claims_timer` or `outdated_timer`.
pub(in crate::connections) const fn is_claim_timer(slot: Slot) -> bool {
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
        let is_valid = match (step, frame) {
            (Step::ExpectConfirm(first, second), Frame::Control(ControlMessage::Confirm(it))) => {
                let prover = self.prover(cx, id);
                let slot = slot_of(cx.config, first);
                prover.check(it.proof, Role::Connector, first, second).is_ok()
                    && slot.is_ok_and(|slot| slot.is_membership())
            }
            (Step::ExpectHello(_), _) => {
                let slot = self.dialed_slot(id, theirs);
                check_hello(cx.me, cx.config, theirs).is_ok()
                    && slot.is_ok_and(|slot| slot.is_membership())
            }
            _ => false,
        };
        is_valid.then(|| theirs.name.id())
    }

    /// Whether a possibly different node with the sender's name is connected. A sender that knows
    /// the current session's epoch, or a later one, is the connected node itself.
    pub(super) fn is_claimed(&self, theirs: &Hello) -> bool {
        let peer = self.peers.get(theirs.name.id());
        let peer = peer.filter(|peer| *peer.spec.name() == theirs.name);
        peer.and_then(|peer| peer.session.as_ref())
            .is_some_and(|session| session.goodbye.is_none() && theirs.epoch < session.epoch)
    }

    /// Pauses the handshake of a claimant before `frame` is handled, and pings the connected node.
    pub(super) fn pause_for_claim(
        &mut self,
        cx: &mut Context<'_>,
        id: ConnectionId,
        node: NodeId,
        (step, frame): (Step, Frame),
    ) {
        let until = cx.now + self.ping_holder(cx, node);
        self.set_step(id, Step::Claiming(Claim { until, step, frame }.into()));
        if cx.timers.due(claims_timer(node)).is_none() {
            cx.set_timer(claims_timer(node), POLL_INTERVAL);
        }
    }

    /// Pings a connected node of which others report a newer incarnation. If that node has
    /// restarted, the session is dead, and the new incarnation may be waiting for this node to
    /// dial.
    pub(in crate::connections) fn check_outdated(&mut self, cx: &mut Context<'_>, node: NodeId) {
        if cx.timers.due(outdated_timer(node)).is_none() {
            let timeout = self.ping_holder(cx, node);
            cx.set_timer(outdated_timer(node), timeout);
        }
    }

    /// Pings the holder of a name. Returns the timeout for its reply.
    fn ping_holder(&mut self, cx: &mut Context<'_>, node: NodeId) -> Duration {
        // All claims share one ping. Otherwise new claims could postpone the decision forever.
        let is_ping_pending = [claims_timer(node), outdated_timer(node)]
            .iter()
            .any(|it| cx.timers.due(*it).is_some());
        let peer = self.peers.get_mut(node).filter(|_| !is_ping_pending);
        let Some(session) = peer.and_then(|peer| peer.session.as_mut()) else {
            return HOLDER_PING_TIMEOUT;
        };
        // Clear the stored round trip, so that a new value shows that the holder has replied.
        let timeout = holder_ping_timeout(cx, session.round_trip.take());
        self.measure(cx, node);
        timeout
    }

    /// Handles `claims_timer` (lane 1) and `outdated_timer` (lane 2).
    pub(in crate::connections) fn on_claim_timer(&mut self, cx: &mut Context<'_>, slot: Slot) {
        match slot.lane {
            1 => self.decide_claims(cx, slot.node),
            _ => self.close_if_outdated(cx, slot.node),
        }
    }

    fn close_if_outdated(&mut self, cx: &mut Context<'_>, node: NodeId) {
        let Some(peer) = self.peers.get(node) else {
            return;
        };
        // `ping_holder` cleared `round_trip`, so `None` means that the ping got no reply.
        let is_silent = peer.session.as_ref().is_some_and(|session| {
            let outdated = session.instance.incarnation < peer.incarnation;
            outdated && session.goodbye.is_none() && session.round_trip.is_none()
        });
        if is_silent {
            let is_persistent = peer.is_persistent;
            self.close_session(cx, node, CloseReason::PingTimeout);
            if is_persistent {
                // Redial immediately, to reach the newer incarnation.
                cx.set_timer(Slot::membership(node).timer(), Duration::ZERO);
            }
        }
    }

    /// Resolves the claims on a name once the holder has replied, disconnected or timed out.
    fn decide_claims(&mut self, cx: &mut Context<'_>, node: NodeId) {
        let claimants = self.claimants(node);
        let session = self.peers.get(node).and_then(|peer| peer.session.as_ref());
        let holder_session = session.filter(|session| session.goodbye.is_none());
        let holder = holder_session.map(|session| session.instance);
        // `ping_holder` cleared `round_trip`, so a value means that the holder has replied since.
        let answered = holder_session.is_some_and(|session| session.round_trip.is_some());
        let has_timed_out = claimants.iter().any(|(_, until)| *until <= cx.now);
        if holder_session.is_some() && !answered && !has_timed_out {
            if !claimants.is_empty() {
                cx.set_timer(claims_timer(node), POLL_INTERVAL);
            }
            return;
        }
        // If the holder has replied, refuse all claimants. Otherwise the first one replaces it.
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
            // A claimant that dialed this node has already proved the secret. One that this node
            // dialed has not, so it replaces the session only when its handshake completes.
            if let Step::ExpectConfirm(..) = step {
                self.close_session(cx, node, CloseReason::PingTimeout);
            }
            self.advance_handshake(cx, id, step, frame);
        }
    }

    /// The paused handshakes that claim this name, each with its deadline.
    fn claimants(&self, node: NodeId) -> Vec<(ConnectionId, Instant)> {
        let accepted = self.pending.keys();
        let of_contacts = self.contacts.values().filter_map(|dial| dial.dialing);
        let of_peer = self.peers.get(node).and_then(|peer| peer.dialing);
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

/// Returns the ping timeout for the holder of a name, given its `usual` round-trip time.
pub(in crate::connections) fn holder_ping_timeout(
    cx: &Context<'_>,
    usual: Option<Duration>,
) -> Duration {
    let max_timeout = cx.config.connections.handshake_timeout / 2;
    let round_trips =
        usual.map_or(3 * HOLDER_PING_TIMEOUT, |usual| usual.saturating_mul(TIMEOUT_ROUND_TRIPS));
    HOLDER_PING_TIMEOUT.max(round_trips).min(max_timeout)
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
