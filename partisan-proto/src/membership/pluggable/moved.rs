//! Finds members that have returned at each other's addresses.
//!
//! A dial for a member then ends with a refusal by another node. This node asks that node for its
//! name. If it is a member, this node dials it there, as it dials any member. So a node of another
//! cluster is not joined when it gets the address of a member, and a node that has left refuses.

use alloc::sync::Arc;
use alloc::vec::Vec;

use super::Pluggable;
use crate::interface::{Change, Context};
use crate::types::ordered::OrderedMap;
use crate::types::{Address, Duration, Instance, Instant, Member, NodeId, NodeName, NodeSpec};

/// The addresses of a node are asked at most once in this time.
const PAUSE: Duration = Duration::from_secs(5);
/// For this long after its own move, a node also asks at the addresses that its peers had, and with
/// a partial view tries nodes that it does not know.
const AFTER_MOVE: Duration = Duration::from_secs(300);

/// The addresses that were asked lately, and when, by the node that had them. There is at most one
/// entry for each node that the strategy dials.
pub(super) type AskedAddresses = OrderedMap<NodeId, (Instant, Arc<[Address]>)>;

impl Pluggable {
    /// Asks which node listens at the addresses that `former` had.
    pub(super) fn identify(
        &mut self,
        cx: &mut Context<'_>,
        former: NodeId,
        addresses: Arc<[Address]>,
    ) {
        if self.asked.get(&former).is_none_or(|(at, _)| cx.now.since(*at) >= PAUSE) {
            self.asked.insert(former, (cx.now, addresses.clone()));
            cx.change(Change::Identify { former, addresses });
        }
    }

    /// At the start and in each round: forgets questions that cannot be answered any more, and asks
    /// at this node's own former addresses.
    pub(super) fn look_for_moved(&mut self, cx: &mut Context<'_>) {
        let config = &cx.config.connections;
        let open = config.dial_timeout.saturating_add(config.handshake_timeout).max(PAUSE);
        self.asked.retain(|_, (at, _)| cx.now.since(*at) <= open);
        if let Some(addresses) = self.former.addresses().map(Arc::from) {
            self.moved = Some(cx.now);
            self.identify(cx, cx.me.instance.node, addresses);
        }
    }

    /// A node has told its name at the addresses that `former` had.
    pub(super) fn on_identified(&mut self, cx: &mut Context<'_>, former: NodeId, name: &NodeName) {
        let node = name.id();
        let Some((_, addresses)) = self.asked.get(&former).cloned() else {
            return;
        };
        if cx.is_connected(node) {
            return;
        }
        let has_moved = self.has_moved(cx.now);
        let member = self.strategy.member(node).or_else(|| {
            let channels = &cx.config.channels;
            let spec = NodeSpec::new(name.clone(), addresses.to_vec(), channels, Vec::new());
            self.strategy.stranger(spec.ok().filter(|_| has_moved)?.into())
        });
        if let Some(Member { incarnation, spec }) = member {
            let instance = Instance { node, incarnation };
            cx.change(Change::ProbeAt { instance, spec, addresses });
        }
    }

    /// A session begins. If the peer has moved, no dial goes to its former addresses any more. A
    /// third member may have them, which cannot find this node if that has moved too.
    pub(super) fn on_met(&mut self, cx: &mut Context<'_>, spec: &NodeSpec) {
        self.unsaved |= self.former.forget();
        if self.has_moved(cx.now)
            && let Some(known) = self.strategy.member(spec.id())
            && !known.spec.addresses().is_empty()
            && known.spec.addresses() != spec.addresses()
        {
            self.identify(cx, spec.id(), known.spec.addresses().into());
        }
    }

    fn has_moved(&self, now: Instant) -> bool {
        self.moved.is_some_and(|at| now.since(at) < AFTER_MOVE)
    }
}
