//! What the event loop reports for metrics and health checks.

use partisan_proto::connections::PeerInfo;
use partisan_proto::driver::readiness::{NotReady, Readiness};
use partisan_proto::interface::LeaseStatus;
use partisan_proto::internals::types::ordered::OrderedMap;
use partisan_proto::messaging::broadcast::BroadcastFlow;
use partisan_proto::{Instant, NodeId};

/// A snapshot of the core's health.
#[derive(Debug)]
pub(crate) struct Status {
    /// The requested peers that the core knows.
    pub(crate) peers: OrderedMap<NodeId, PeerInfo>,
    /// The number of joins in progress.
    pub(crate) joins: usize,
    /// The number of outgoing calls that await a reply, and of requests not yet replied to.
    pub(crate) calls: (usize, usize),
    pub(crate) ready: Result<(), NotReady>,
    pub(crate) company: Result<(), NotReady>,
    pub(crate) leases: Option<LeaseStatus>,
    pub(crate) broadcasts: BroadcastFlow,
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
            broadcasts: core.broadcast_flow(),
        }
    }
}
