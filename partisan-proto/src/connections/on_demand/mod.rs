//! [Sessions on demand](crate::config::OnDemandConfig): direct sessions between nodes that are not
//! neighbors. Managers do not see them.
//!
//! When a sender needs a node that has no session, this node records a *demand*, looks up the
//! address and dials. Senders wait until the session opens or the demand times out. An idle session
//! closes only when both nodes agree.
//!
//! A node knows an address from an earlier session, or asks for it by broadcast, and all nodes
//! cache the answer. A node that has no address dials the sender instead. A graceful shutdown waits
//! up to a second for a session that is opening. A relayed send uses a session that is already
//! open, but never waits for one. If the overlay drops a session that is in use, it continues as a
//! session on demand.
//!
//! | Module | Responsibility |
//! |---|---|
//! | `addresses` | The address book and address lookups |
//! | `opening` | Dials, retries and the deadline of a demand |
//! | `bound` | The `max_sessions` limit and the backlog of incoming handshakes |
//! | `overlay` | Moving a session into and out of the overlay |
//! | `ending` | Closing an idle session by agreement |
//!
//! The node calls [`Connections::poll`] for a peer after each change, and when [`Timer::OnDemand`]
//! fires. Only the node knows which components use a session, and reports that through [`Users`].
//!
//! # Latency
//!
//! A keyed call that must open a session takes 8 to 12 round trips. It takes two to four more if
//! the caller must look up the host's address, and two more with TLS. If the shard moves meanwhile,
//! the call can take twice as long. From a round trip of about 100 ms, a caller looks up the shard
//! through the overlay while it dials, which gives the lower figure. Even so, a few such calls
//! exceed the default timeout of 5 s at 150 ms one way, and one that waits for a quorum may fail
//! with `NotRunning` instead of `NoMajority`.
//!
//! At `max_sessions`, replacing an idle session takes a round trip at each full node. Calls wait
//! while all sessions are in use, or all but one are being dialed.

mod addresses;
mod bound;
mod ending;
mod opening;
mod overlay;

pub(super) use self::overlay::OverlayState;

use alloc::boxed::Box;
use alloc::vec::Vec;

use self::addresses::Addresses;
use self::bound::BacklogEntry;
use self::ending::Usage;
use self::opening::Demand;
use super::Connections;
use super::session::Session;
use crate::interface::{Change, Context, Step, Timer};
use crate::types::ordered::OrderedMap;
use crate::types::{Instance, Instant, Misbehaviour, NodeId, ReachError, Refusal};
use crate::wire::{ControlMessage, OnDemandMessage};

/// Cumulative counters of sessions on demand since the node started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub struct OnDemandCounters {
    /// Sessions opened on demand, whether dialed or accepted.
    pub opened: u64,
    /// Sessions that stayed open after the overlay released them.
    pub released: u64,
    /// Sessions closed by agreement because they were idle.
    pub idle: u64,
    /// Sessions closed for any other reason.
    pub lost: u64,
    /// Failed attempts to open a session.
    pub failed: u64,
    /// Requests of peers that were refused at `max_sessions`.
    pub refused: u64,
    /// Broadcasts that looked up or announced an address.
    pub broadcasts: u64,
    /// Messages that the node dropped or refused because their session did not open.
    pub dropped: u64,
}

/// The components of a node that use sessions.
pub(crate) trait Users {
    /// Whether a monitor, a link, a call, a lease or a waiting message needs the session with a
    /// node.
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
    /// The nodes for which senders are waiting for a session.
    demands: OrderedMap<NodeId, Demand>,
    /// The nodes in backoff, with its expiry. Until then, senders fail or relay immediately.
    failed: OrderedMap<NodeId, Instant>,
    /// The incoming handshakes that wait for a free session slot, oldest first.
    backlog: Vec<BacklogEntry>,
    /// The sessions that are or have been outside the overlay.
    usages: OrderedMap<NodeId, Usage>,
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

    /// How many channels have the same number on `node`, by its session or else its cached
    /// address. A node that is unknown is presumed to have this node's channels.
    pub(crate) fn presumed_common_channels(&self, cx: &Context<'_>, node: NodeId) -> u8 {
        let channels = &cx.config.channels;
        let cached = || {
            let (_, spec) = self.on_demand.as_ref()?.addresses.get(node)?.known.as_ref()?;
            Some(channels.common_with(spec.channels()))
        };
        cx.routes.common_channels(node).or_else(cached).unwrap_or_else(|| channels.count())
    }

    /// Advances all on-demand state for a node, and sets the timer for the next poll.
    pub(crate) fn poll(&mut self, cx: &mut Context<'_>, users: &impl Users, node: NodeId) {
        let backlog = self.poll_backlog(cx, users, node);
        let failure = self.poll_backoff(cx, node);
        let session = self.poll_usage(cx, users, node);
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
        let Some(connection) = connection.filter(|_| self.supports_on_demand(cx, node)) else {
            return;
        };
        match message {
            // A future round is a protocol violation, because only `Busy` advances the round and
            // both nodes see it. With different rounds, they could never agree on a close.
            OnDemandMessage::Ending { round, .. }
            | OnDemandMessage::Drained { round }
            | OnDemandMessage::Busy { round }
                if round > self.round(node) =>
            {
                return self.misbehaved(cx, connection, Misbehaviour::OutOfTurn);
            }
            OnDemandMessage::Knock { known } => self.on_admission_request(cx, node, known),
            OnDemandMessage::Admitted => self.on_admitted(cx, node),
            OnDemandMessage::Refused(refusal) => self.on_admission_refused(cx, node, refusal),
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

    /// Notifies a peer that this node has seen a newer incarnation with the peer's name.
    pub(crate) fn notify_outdated(&self, cx: &mut Context<'_>, known: Instance) {
        if self.supports_on_demand(cx, known.node) {
            send(cx, known.node, OnDemandMessage::Outdated(known.incarnation));
        }
    }

    /// Records a new session, whether inside or outside the overlay.
    pub(super) fn on_session_begun(&mut self, cx: &mut Context<'_>, node: NodeId) {
        let (Some(peer), is_outside_overlay) =
            (self.session_peer(node), self.is_outside_overlay(node))
        else {
            return;
        };
        let Some(state) = &mut self.on_demand else { return };
        state.addresses.on_session(cx.config, peer);
        if state.failed.remove(&node).is_some() {
            cx.routes.set_gate(node, None);
        }
        if is_outside_overlay {
            state.counters.opened += 1;
            state.usages.insert(node, Usage::new(cx.now));
        }
        // A session in the overlay means that this node is in a cluster again.
        state.has_left &= is_outside_overlay;
        cx.on_demand(Step::Poll(node));
        self.request_admission(cx, node);
    }

    /// Records a closed session, whether inside or outside the overlay. Returns whether it closed
    /// by agreement.
    pub(super) fn on_session_ended(&mut self, cx: &mut Context<'_>, session: &Session) -> bool {
        let Some(state) = &mut self.on_demand else { return false };
        let node = session.instance.node;
        let is_agreed = state.usages.remove(&node).is_some_and(|it| it.is_close_agreed());
        match state.demands.get_mut(&node) {
            Some(demand) => demand.on_session_ended(cx.now, is_agreed),
            None if cx.routes.is_paused(node) => cx.routes.set_gate(node, None),
            None => {}
        }
        state.counters.idle += u64::from(is_agreed);
        state.counters.lost +=
            u64::from(!is_agreed && session.overlay_state != OverlayState::Inside);
        cx.on_demand(Step::Poll(node));
        is_agreed
    }

    /// Fails all demands and clears the address book, because this node has left its cluster or is
    /// stopping.
    pub(super) fn fail_demands(&mut self, cx: &mut Context<'_>) {
        let Some(state) = &mut self.on_demand else { return };
        state.addresses = Addresses::default();
        state.has_left = true;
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

/// Whether a component of this node or its driver needs the session with `node`.
fn has_users(cx: &Context<'_>, users: &impl Users, node: NodeId) -> bool {
    cx.routes.holds_any(node)
        || cx.receivers.as_ref().is_some_and(|driver| driver.has_calls_with(node))
        || users.need(node)
}

fn send(cx: &mut Context<'_>, node: NodeId, message: OnDemandMessage) {
    cx.send_in_session(node, ControlMessage::OnDemand(message.into()));
}
