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
//! | `opening` | [`Demands`]: dials, retries and the deadline of a demand |
//! | `bound` | [`SessionLimit`]: `max_sessions`, and the backlog of incoming handshakes |
//! | `ending` | [`Usage`]: closing an idle session by agreement |
//!
//! The node calls `Connections::poll` for a peer after each change, and when `Timer::OnDemand`
//! fires. Only the node knows which components use a session, and reports that through [`Users`].
//!
//! # Latency
//!
//! `services/keyed/requests/hedge.rs` counts the round trips of a keyed call that must open a
//! session. The call takes two to four more if the caller must look up the host's address, and two
//! more with TLS. If the shard moves meanwhile, the call can take twice as long. From a round trip
//! of about 100 ms, a caller saves time by looking up the shard through the overlay while it dials.
//! Even so, a few such calls exceed the default timeout of 5 s at 150 ms one way, and one that
//! waits for a quorum may fail with `NotRunning` instead of `NoMajority`.
//!
//! At `max_sessions`, replacing an idle session takes a round trip at each full node. Calls wait
//! while all sessions are in use, or all but one are being dialed.

mod addresses;
mod bound;
mod ending;
mod opening;

pub(super) use self::bound::{SessionLimit, Slots};
pub(super) use self::ending::{CloseStep, Usage};
pub(super) use self::opening::{DemandStep, Demands, DialTarget, RETRY_DELAY};

use crate::interface::Context;
use crate::types::NodeId;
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

/// Whether a component of this node or its driver needs the session with `node`.
pub(super) fn has_users(cx: &Context<'_>, users: &impl Users, node: NodeId) -> bool {
    cx.routes.holds_any(node)
        || cx.receivers.as_ref().is_some_and(|driver| driver.has_calls_with(node))
        || users.need(node)
}

pub(super) fn send(cx: &mut Context<'_>, node: NodeId, message: OnDemandMessage) {
    cx.send_in_session(node, ControlMessage::OnDemand(message.into()));
}
