//! Name servers, load balancers and NAT in a simulated network, which a test describes with
//! callbacks.

use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use partisan_proto::NodeId;
use partisan_proto::internals::types::ordered::OrderedMap;

use super::SimulatedNetwork;
use crate::io::network::dialer::DialHistory;
use crate::types::sync::Mutex;

type Resolver = Box<dyn FnMut(NodeId, &str) -> Option<Vec<IpAddr>> + Send>;
type Router = Box<dyn FnMut(NodeId, IpAddr) -> Option<NodeId> + Send>;

/// Where names and addresses lead.
#[derive(Default)]
pub(super) struct Addresses {
    resolver: Option<Resolver>,
    router: Option<Router>,
    /// Each machine has its own, because one shared by the process would couple different runs.
    dial_histories: OrderedMap<NodeId, Arc<Mutex<DialHistory>>>,
}

impl Addresses {
    pub(super) fn resolve(&mut self, asker: NodeId, name: &str) -> Option<Vec<IpAddr>> {
        self.resolver.as_mut()?(asker, name)
    }
}

impl fmt::Debug for Addresses {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Addresses").finish_non_exhaustive()
    }
}

impl SimulatedNetwork {
    /// Sets the name server, which answers dials, the `join` setting and `[discovery] dns`. The
    /// callback gets the node that asks and a host name, and returns the records in order. With
    /// `None`, the name resolves to the node that has it as its host part. The callback must not
    /// use the network.
    #[doc(alias = "dns")]
    pub fn set_resolver(
        &self,
        resolver: impl FnMut(NodeId, &str) -> Option<Vec<IpAddr>> + Send + 'static,
    ) {
        self.0.lock().addresses.resolver = Some(Box::new(resolver));
    }

    /// Decides where IP addresses lead, to simulate a load balancer, NAT or an address that changes
    /// hands. For each new connection, the callback gets the node that dials and the address, and
    /// returns the node whose machine answers. With `None`, an address leads to the machine that
    /// has it (10.0.0.1 is the first), and any other is refused. The callback must not use the
    /// network.
    #[doc(alias("load balancer", "nat"))]
    pub fn set_router(
        &self,
        router: impl FnMut(NodeId, IpAddr) -> Option<NodeId> + Send + 'static,
    ) {
        self.0.lock().addresses.router = Some(Box::new(router));
    }

    /// The socket at which a node's dial of `to` arrives.
    pub(super) fn route(&self, from: NodeId, to: SocketAddr) -> SocketAddr {
        let mut state = self.0.lock();
        let node = state.addresses.router.as_mut().and_then(|router| router(from, to.ip()));
        node.map_or(to, |node| SocketAddr::new(state.address(node), to.port()))
    }

    pub(in crate::io) fn dial_history(&self, node: NodeId) -> Arc<Mutex<DialHistory>> {
        let histories = &mut self.0.lock().addresses.dial_histories;
        Arc::clone(histories.entry(node).or_default())
    }
}
