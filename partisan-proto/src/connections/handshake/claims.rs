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

use alloc::boxed::Box;

use super::hello::slot_of;
use super::{Handshake, Identity, Step, check_hello};
use crate::connections::contacts::ContactDial;
use crate::connections::peers::{Peer, Peers};
use crate::connections::session::Session;
use crate::connections::table::Table;
use crate::connections::{Slot, liveness};
use crate::interface::{Context, Timer};
use crate::types::{ChannelId, ConnectionId, Duration, Instance, Instant, NodeId, Refusal};
use crate::wire::{ControlMessage, Frame, Hello, Role};

/// How long the holder has to reply to the ping, on a network with low latency. A restarted node
/// waits this long twice: at its contact, and then at all members that it learns of there.
const HOLDER_PING_TIMEOUT: Duration = Duration::from_millis(500);
/// The timeout in round trips, which applies if it exceeds [`HOLDER_PING_TIMEOUT`].
const TIMEOUT_ROUND_TRIPS: u32 = 4;
/// The interval at which claims are checked.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The lane of the membership channel whose dial timer polls the claims on a name. That timer is
/// free because the channel has only lane 0.
pub(crate) const CLAIMS_LANE: u8 = 1;
/// Likewise for the ping timeout of a connected node of which others report a newer incarnation.
pub(crate) const OUTDATED_LANE: u8 = 2;

const fn claims_timer(node: NodeId) -> Timer {
    Timer::Dial(node, ChannelId::MEMBERSHIP, CLAIMS_LANE)
}

const fn outdated_timer(node: NodeId) -> Timer {
    Timer::Dial(node, ChannelId::MEMBERSHIP, OUTDATED_LANE)
}

/// A handshake that is paused until the holder of the name replies or times out.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Claim {
    /// When the ping to the holder times out.
    until: Instant,
    /// The step of the handshake at which the frame arrived.
    step: Step,
    frame: Frame,
}

/// The sender of a paused handshake.
pub(crate) struct Claimant {
    pub(crate) connection: ConnectionId,
    instance: Instance,
    until: Instant,
}

impl Handshake {
    /// The node whose name the sender of `frame` claims. `None` if there is no claim, or if the
    /// sender has not yet shown that it belongs to the cluster.
    pub(crate) fn claimed_name(
        &self,
        cx: &Context<'_>,
        identity: &Identity,
        peers: &Peers,
        contact: Option<&mut ContactDial>,
        frame: &Frame,
    ) -> Option<NodeId> {
        let theirs =
            claiming_hello(&self.step, frame).filter(|theirs| is_claimed(peers, theirs))?;

        let is_valid = match (&self.step, frame) {
            (Step::ExpectConfirm(_, ours), Frame::Control(ControlMessage::Confirm(confirm))) => {
                let prover = identity.prover(cx.config, self.auth);
                prover.check(confirm.proof, Role::Connector, theirs, ours).is_ok()
                    && slot_of(cx.config, theirs).is_ok_and(Slot::is_membership)
            }
            (Step::ExpectHello(_), _) => {
                self.dialed_slot(contact, theirs).is_ok_and(Slot::is_membership)
                    && check_hello(cx.me, cx.config, theirs).is_ok()
            }
            _ => false,
        };
        is_valid.then(|| theirs.name.id())
    }

    /// Pauses the handshake before `frame` is handled, while the holder has `timeout` to reply.
    pub(crate) fn pause(
        &mut self,
        cx: &mut Context<'_>,
        node: NodeId,
        frame: Frame,
        timeout: Duration,
    ) {
        let claim = Claim { until: cx.now + timeout, step: self.take_step(), frame };
        self.step = Step::Claiming(Box::new(claim));
        if cx.timers.due(claims_timer(node)).is_none() {
            cx.set_timer(claims_timer(node), POLL_INTERVAL);
        }
    }

    /// The peer, if the handshake is paused because it claims the name of `node`.
    pub(crate) fn claimant(&self, node: NodeId) -> Option<Claimant> {
        let Step::Claiming(claim) = &self.step else { return None };
        let instance = claiming_hello(&claim.step, &claim.frame)?.instance();
        let claimant = Claimant { connection: self.id, instance, until: claim.until };
        (instance.node == node).then_some(claimant)
    }

    /// Ends a pause, and returns the frame that is still to be handled.
    pub(crate) fn resume(&mut self) -> Option<Frame> {
        match self.take_step() {
            Step::Claiming(claim) => {
                self.step = claim.step;
                Some(claim.frame)
            }
            step => {
                self.step = step;
                None
            }
        }
    }
}

/// Who has a name that was claimed.
pub(crate) enum Verdict {
    /// The holder has replied, and keeps the name.
    Held(Instance),
    /// The holder has disconnected or timed out.
    Free,
    /// The first claimant replaces the holder.
    Taken(Instance),
}

impl Verdict {
    /// Returns the verdict on the name of `node`, or schedules the next poll if there is none yet.
    pub(crate) fn poll(
        cx: &mut Context<'_>,
        peers: &Peers,
        node: NodeId,
        claimants: &[Claimant],
    ) -> Option<Self> {
        let Some(holder) = peers.live_session(node) else { return Some(Self::Free) };
        if has_replied(holder) {
            return Some(Self::Held(holder.instance()));
        }
        if claimants.iter().any(|claimant| claimant.until <= cx.now) {
            return Some(Self::Free);
        }

        if !claimants.is_empty() {
            cx.set_timer(claims_timer(node), POLL_INTERVAL);
        }
        None
    }

    /// Gives the name to a claimant, if it is free.
    pub(crate) fn grant(&mut self, claimant: &Claimant) -> Result<(), Refusal> {
        match *self {
            Self::Free => {
                *self = Self::Taken(claimant.instance);
                Ok(())
            }
            Self::Held(holder) if holder == claimant.instance => Err(Refusal::AlreadyConnected),
            Self::Taken(first) if first == claimant.instance => Err(Refusal::SimultaneousDial),
            Self::Held(_) | Self::Taken(_) => Err(Refusal::DuplicateName),
        }
    }
}

/// Whether a possibly different node with the sender's name is connected. A sender that knows
/// the current session's epoch, or a later one, is the connected node itself.
pub(super) fn is_claimed(peers: &Peers, theirs: &Hello) -> bool {
    let Some(peer) = peers.get(theirs.name.id()) else { return false };
    *peer.spec().name() == theirs.name
        && peer.session().is_some_and(|session| session.is_live() && theirs.epoch < session.epoch())
}

/// Pings the holder of a name. Returns the timeout for its reply.
pub(crate) fn ping_holder(
    cx: &mut Context<'_>,
    table: &mut Table,
    holder: &mut Session,
) -> Duration {
    // All claims share one ping. Otherwise new claims could postpone the decision forever.
    let node = holder.node();
    if cx.timers.due(claims_timer(node)).is_some() || cx.timers.due(outdated_timer(node)).is_some()
    {
        return HOLDER_PING_TIMEOUT;
    }

    let timeout = holder_ping_timeout(cx, holder.take_round_trip());
    liveness::measure(cx, table, node);
    timeout
}

/// [`ping_holder`] clears the round trip, so a value means that the holder has replied since.
const fn has_replied(holder: &Session) -> bool {
    holder.round_trip().is_some()
}

/// Pings a connected node of which others report a newer incarnation. If that node has
/// restarted, the session is dead, and the new incarnation may be waiting for this node to
/// dial.
pub(crate) fn ping_outdated(cx: &mut Context<'_>, table: &mut Table, holder: &mut Session) {
    let timer = outdated_timer(holder.node());
    if cx.timers.due(timer).is_none() {
        let timeout = ping_holder(cx, table, holder);
        cx.set_timer(timer, timeout);
    }
}

/// Whether a peer's session is with an older incarnation, which has not replied to its ping.
pub(crate) fn is_outdated_and_silent(peer: &Peer) -> bool {
    let Some(session) = peer.session() else { return false };
    let is_outdated = session.instance().incarnation < peer.incarnation();
    is_outdated && session.is_live() && !has_replied(session)
}

/// Returns the ping timeout for the holder of a name, given its `usual` round-trip time.
fn holder_ping_timeout(cx: &Context<'_>, usual: Option<Duration>) -> Duration {
    let max_timeout = cx.config.connections.handshake_timeout / 2;
    let round_trips =
        usual.map_or(3 * HOLDER_PING_TIMEOUT, |usual| usual.saturating_mul(TIMEOUT_ROUND_TRIPS));
    HOLDER_PING_TIMEOUT.max(round_trips).min(max_timeout)
}

/// The hello of the peer that sent `frame`, if the frame is one that can begin a session.
fn claiming_hello<'a>(step: &'a Step, frame: &'a Frame) -> Option<&'a Hello> {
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
