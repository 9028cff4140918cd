//! What the event loop reports for metrics and health checks.

use partisan_proto::driver::readiness::{NotReady, Readiness};
use partisan_proto::interface::LeaseStatus;
use partisan_proto::types::ordered::OrderedMap;
use partisan_proto::{Instant, NodeId, PeerInfo};

/// What only the core knows.
#[derive(Debug)]
pub(crate) struct Status {
    /// The peers that were asked for, if anything is known of them.
    pub(crate) peers: OrderedMap<NodeId, PeerInfo>,
    /// Joins under way.
    pub(crate) joins: usize,
    /// Calls of this node that wait for an answer, and requests that it has to answer.
    pub(crate) calls: (usize, usize),
    pub(crate) ready: Result<(), NotReady>,
    pub(crate) company: Result<(), NotReady>,
    pub(crate) leases: Option<LeaseStatus>,
    /// Whether the node looks for its first peer.
    pub(crate) is_seeking: bool,
}

impl Status {
    pub(crate) fn of(
        core: &partisan_proto::Node,
        readiness: &Readiness,
        now: Instant,
        calls: (usize, usize),
        peers: Vec<NodeId>,
    ) -> Self {
        let peers = peers.into_iter().filter_map(|id| Some((id, core.peer(id)?)));
        Self {
            peers: peers.collect(),
            joins: core.joins().len(),
            calls,
            ready: readiness.check_ready(core, now),
            company: readiness.check_company(core),
            leases: core.lease_status().cloned(),
            is_seeking: readiness.is_seeking(core),
        }
    }
}
