//! [Sessions on demand](crate::config::OnDemandConfig): sessions that no manager knows of.
//!
//! | module | subject |
//! |---|---|
//! | `addresses` | where other nodes listen, and when to ask the cluster |
//! | `opening` | the wait for a session: its dials and its deadline |
//! | `bound` | which sessions count toward `max_sessions`, and who gets the next one |
//! | `overlay` | how a session moves into and out of the overlay |
//! | `ending` | the end of an idle session, by agreement |
//!
//! The node calls [`Connections::poll`] for a peer after each change and at [`Timer::OnDemand`]. Only the
//! node knows what uses a session, and tells it by [`Users`].

mod addresses;
mod bound;
mod ending;
mod opening;
mod overlay;

pub(super) use self::overlay::Standing;

use alloc::boxed::Box;
use alloc::vec::Vec;

use self::addresses::Addresses;
use self::bound::Applicant;
use self::ending::Use;
use self::opening::Demand;
use super::Connections;
use super::session::Session;
use crate::interface::{Change, Context, Step, Timer};
use crate::types::ordered::OrderedMap;
use crate::types::{Instance, Instant, Misbehaviour, NodeId, ReachError, Refusal};
use crate::wire::{ControlMessage, OnDemandMessage};

/// What has happened to sessions on demand since the start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub struct OnDemandCounters {
    /// Sessions that began on demand, dialed or accepted.
    pub opened: u64,
    /// Sessions that went on after the overlay had dropped them.
    pub released: u64,
    /// Sessions that ended by agreement, because they were idle.
    pub idle: u64,
    /// Sessions that ended in another way.
    pub lost: u64,
    /// Waits for a session that failed.
    pub failed: u64,
    /// Requests of peers that were refused at `max_sessions`.
    pub refused: u64,
    /// Broadcasts that asked for an address or told one.
    pub broadcasts: u64,
    /// Messages that the node dropped or refused because their session did not open.
    pub dropped: u64,
}

/// The parts of a node that use sessions.
pub(crate) trait Users {
    /// Whether a monitor, a link, a call, a lease or a waiting message needs the session with a node.
    fn need(&self, node: NodeId) -> bool;

    /// Whether a node is a voter of this node's leases.
    fn is_voter(&self, node: NodeId) -> bool;
}

/// How much a sender needs a session.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Need {
    /// The sender can relay instead, so it evicts no other session.
    Preferred,
    Required,
}

/// The state of a node that has sessions on demand turned on.
#[derive(Debug, Default)]
pub(super) struct OnDemand {
    addresses: Addresses,
    /// The nodes for which senders wait.
    demands: OrderedMap<NodeId, Demand>,
    /// The nodes for which senders fail or relay at once, and until when.
    failed: OrderedMap<NodeId, Instant>,
    /// The peers that wait for room, oldest first.
    backlog: Vec<Applicant>,
    /// The sessions that are or have been outside the overlay.
    uses: OrderedMap<NodeId, Use>,
    /// The earliest time for the next search for idle sessions.
    next_eviction: Instant,
    /// This node has left its cluster, and has had no peer since.
    has_left: bool,
    pub(super) counters: OnDemandCounters,
}

impl Connections {
    pub(crate) fn enable_on_demand(&mut self) {
        self.on_demand = Some(Box::default());
    }

    pub(crate) fn count_dropped(&mut self, messages: u64) {
        self.on_demand.iter_mut().for_each(|state| state.counters.dropped += messages);
    }

    /// Does what is due for the session with a node, or for the wait for it.
    pub(crate) fn poll(&mut self, cx: &mut Context<'_>, users: &impl Users, node: NodeId) {
        let backlog = self.poll_backlog(cx, users, node);
        let failure = self.poll_failure(cx, node);
        let session = self.poll_use(cx, users, node);
        let demand = self.poll_demand(cx, users, node);
        let next = [backlog, failure, session, demand].into_iter().flatten().min();
        match next.filter(|_| !cx.me.stopping) {
            Some(at) => cx.timers.set(Timer::OnDemand(node), at),
            None => _ = cx.timers.cancel(Timer::OnDemand(node)),
        }
    }

    /// Handles a message of a peer.
    pub(crate) fn on_demand_message(
        &mut self,
        cx: &mut Context<'_>,
        users: &impl Users,
        node: NodeId,
        message: OnDemandMessage,
    ) {
        let connection = self.live_session(node).and_then(Session::membership_connection);
        let Some(connection) = connection.filter(|_| self.shares_sessions(cx, node)) else {
            return;
        };
        match message {
            // Rounds advance only by `Busy`, which both sides see. They would never agree on an end again.
            OnDemandMessage::Ending { round, .. }
            | OnDemandMessage::Drained { round }
            | OnDemandMessage::Busy { round }
                if round > self.round(node) =>
            {
                return self.misbehaved(cx, connection, Misbehaviour::OutOfTurn);
            }
            OnDemandMessage::Knock { known } => self.on_knock(cx, node, known),
            OnDemandMessage::Admitted => self.on_admitted(cx, node),
            OnDemandMessage::Refused(refusal) => self.on_knock_refused(cx, node, refusal),
            OnDemandMessage::Released => self.leave_overlay(cx, node),
            OnDemandMessage::Lanes => self.open_lanes(cx, node),
            OnDemandMessage::Ending { round, lanes, is_urgent } => {
                self.on_ending(cx, users, node, (round, lanes, is_urgent));
            }
            OnDemandMessage::Drained { round } => self.on_drained(node, round),
            OnDemandMessage::Busy { round } => self.on_busy(cx, node, round),
            OnDemandMessage::Outdated(known) => {
                cx.change(Change::Outdated { refusal: Refusal::StaleIncarnation(known) });
            }
        }
        self.poll(cx, users, node);
    }

    /// Tells a peer of a later incarnation with its name.
    pub(crate) fn tell_outdated(&self, cx: &mut Context<'_>, known: Instance) {
        if self.shares_sessions(cx, known.node) {
            send(cx, known.node, OnDemandMessage::Outdated(known.incarnation));
        }
    }

    /// Notes a session of either kind that has begun.
    pub(super) fn on_session_begun(&mut self, cx: &mut Context<'_>, node: NodeId) {
        let (Some(peer), is_outside) = (self.session_peer(node), self.is_outside(node)) else {
            return;
        };
        let Some(state) = &mut self.on_demand else { return };
        state.addresses.on_session(cx.config, peer);
        if state.failed.remove(&node).is_some() {
            cx.routes.set_gate(node, None);
        }
        if is_outside {
            state.counters.opened += 1;
            state.uses.insert(node, Use::new(cx.now));
        }
        state.has_left &= is_outside;
        cx.on_demand(Step::Poll(node));
        self.knock(cx, node);
    }

    /// Notes a session of either kind that has ended. Returns whether both sides had agreed on that.
    pub(super) fn on_session_ended(&mut self, cx: &mut Context<'_>, session: &Session) -> bool {
        let Some(state) = &mut self.on_demand else { return false };
        let node = session.instance.node;
        let is_agreed = state.uses.remove(&node).is_some_and(|it| it.is_over());
        match state.demands.get_mut(&node) {
            Some(demand) => demand.on_session_ended(cx.now, is_agreed),
            None if cx.routes.is_paused(node) => cx.routes.set_gate(node, None),
            None => {}
        }
        state.counters.idle += u64::from(is_agreed);
        state.counters.lost += u64::from(!is_agreed && session.standing != Standing::Inside);
        cx.on_demand(Step::Poll(node));
        is_agreed
    }

    /// This node has left its cluster or stops: fails all waits, and forgets the addresses.
    pub(super) fn end_demands(&mut self, cx: &mut Context<'_>) {
        let Some(state) = &mut self.on_demand else { return };
        (state.addresses, state.has_left) = (Addresses::default(), true);
        cx.timers.cancel(Timer::Addresses);
        cx.timers.cancel(Timer::WantSessions);
        state.failed.keys().for_each(|node| cx.on_demand(Step::Poll(*node)));
        while let Some((node, _)) = state.demands.pop_first() {
            cx.on_demand(Step::Failed(node, ReachError::NotFound));
        }
    }

    /// The session with a node, unless either side has said goodbye.
    fn live_session(&self, node: NodeId) -> Option<&Session> {
        self.peers.get(node)?.session.as_ref().filter(|session| session.goodbye.is_none())
    }
}

/// Whether a part of the node or of its driver needs the session with a node.
fn has_users(cx: &Context<'_>, users: &impl Users, node: NodeId) -> bool {
    cx.routes.holds_any(node)
        || cx.receivers.as_ref().is_some_and(|driver| driver.has_calls_with(node))
        || users.need(node)
}

fn send(cx: &mut Context<'_>, node: NodeId, message: OnDemandMessage) {
    cx.send_in_session(node, ControlMessage::OnDemand(message.into()));
}
