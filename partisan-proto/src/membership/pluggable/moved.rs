//! Finds members that have restarted at each other's addresses.
//!
//! After such a swap, a dial for one member reaches another node, which refuses it. This node then
//! asks that node for its name. If the name is a member's, this node dials that member at the new
//! address, as an ordinary member dial and not as a join. A node of another cluster that inherits a
//! member's address is therefore not joined, and a node that has left still refuses.

use alloc::sync::Arc;
use alloc::vec::Vec;

use super::Pluggable;
use crate::interface::{Change, Context};
use crate::types::ordered::OrderedMap;
use crate::types::{Address, Duration, Instance, Instant, Member, NodeId, NodeName, NodeSpec};

/// The minimum interval between two identity queries to the addresses of one node.
const MIN_QUERY_INTERVAL: Duration = Duration::from_secs(5);
/// For this long after its own address has changed, a node also queries the former addresses of its
/// peers. With a partial view, it also probes unknown nodes that it finds there.
const SEARCH_WINDOW: Duration = Duration::from_secs(300);

/// The recently queried addresses and the time of each query, keyed by their former owner. There is
/// at most one entry for each node that the strategy dials.
pub(super) type IdentityQueries = OrderedMap<NodeId, (Instant, Arc<[Address]>)>;

impl Pluggable {
    /// Asks which node listens at the addresses that `former` had.
    pub(super) fn identify(
        &mut self,
        cx: &mut Context<'_>,
        former: NodeId,
        addresses: Arc<[Address]>,
    ) {
        let last_query = self.identity_queries.get(&former);
        let is_due = last_query.is_none_or(|(at, _)| cx.now.since(*at) >= MIN_QUERY_INTERVAL);
        if is_due {
            self.identity_queries.insert(former, (cx.now, addresses.clone()));
            cx.change(Change::Identify { former, addresses });
        }
    }

    /// Expires identity queries that can no longer get a response, and queries this node's own
    /// former addresses. Runs at startup and in each gossip round.
    pub(super) fn poll_moved_members(&mut self, cx: &mut Context<'_>) {
        let config = &cx.config.connections;
        let timeout =
            config.dial_timeout.saturating_add(config.handshake_timeout).max(MIN_QUERY_INTERVAL);
        self.identity_queries.retain(|_, (at, _)| cx.now.since(*at) <= timeout);
        if let Some(addresses) = self.former.addresses().map(Arc::from) {
            self.moved = Some(cx.now);
            self.identify(cx, cx.me.instance.node, addresses);
        }
    }

    /// Handles the response to an identity query: `name` now listens at the addresses of `former`.
    pub(super) fn on_identified(&mut self, cx: &mut Context<'_>, former: NodeId, name: &NodeName) {
        let node = name.id();
        let Some((_, addresses)) = self.identity_queries.get(&former).cloned() else {
            return;
        };
        if cx.is_connected(node) {
            return;
        }

        // If the node is not a member, the strategy may still want to probe it, but it is asked
        // only if this node has recently moved too.
        let member = self.strategy.member(node).or_else(|| {
            if !self.has_moved(cx.now) {
                return None;
            }
            let channels = &cx.config.channels;
            let spec = NodeSpec::new(name.clone(), addresses.to_vec(), channels, Vec::new());
            self.strategy.stranger(spec.ok()?.into())
        });

        if let Some(Member { incarnation, spec }) = member {
            let instance = Instance { node, incarnation };
            cx.change(Change::ProbeAt { instance, spec, addresses });
        }
    }

    /// Handles a new session. If the peer's addresses have changed, nothing dials its former ones
    /// anymore. A third member may listen there now, and it cannot find this node if this node has
    /// moved too, so this node queries those addresses.
    pub(super) fn check_peer_moved(&mut self, cx: &mut Context<'_>, spec: &NodeSpec) {
        // This node has reached a peer, so its own previous addresses are no longer needed.
        self.is_dirty |= self.former.forget();
        if self.has_moved(cx.now)
            && let Some(known) = self.strategy.member(spec.id())
            && !known.spec.addresses().is_empty()
            && known.spec.addresses() != spec.addresses()
        {
            self.identify(cx, spec.id(), known.spec.addresses().into());
        }
    }

    fn has_moved(&self, now: Instant) -> bool {
        self.moved.is_some_and(|at| now.since(at) < SEARCH_WINDOW)
    }
}
