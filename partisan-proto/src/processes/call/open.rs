//! The set of open calls, indexed by address, by server, by peer and by deadline.
//!
//! Most calls complete within microseconds, before anything needs to iterate over them. So a new
//! call only enters a direct-mapped slot, chosen by a hash of its address. It moves to the ordered
//! indexes when a query needs them, or when a later call needs its slot. If a peer chooses
//! colliding addresses, the only cost is that move.

use alloc::vec::Vec;
use core::hash::{Hash, Hasher};

use super::selection::Peers;
use super::spread::Spread;
use super::wait::Wait;
use super::{CallRoute, Deadline};
use crate::types::ordered::{OrderedMap, OrderedSet};
use crate::types::{Incarnation, Instant, NodeId, ProcessId, ReplyTo, RequestId, Serial};

/// The maximum number of slots in `OpenCalls::recent`.
const MAX_SLOTS: usize = 1024;

/// The smallest address.
const MIN_ADDRESS: ReplyTo = ReplyTo {
    node: NodeId::from_u64(0),
    birth: Incarnation::NONE,
    request: RequestId { owner: Serial(0), number: 0 },
};

/// A call without an outcome. A call within one node has both a caller and a server.
#[derive(Debug)]
pub(super) struct OpenCall<C> {
    /// `None` if a peer made the call.
    pub(super) caller: Option<C>,
    /// `None` for a call within this node. Its connection may change, but never its peer.
    pub(super) route: Option<CallRoute>,
    /// `None` if a function or a peer serves the call.
    pub(super) server: Option<Serial>,
    pub(super) deadline: Option<Deadline>,
    pub(super) wait: Wait,
}

impl<C> OpenCall<C> {
    /// The server in whose queue the request waits, if this node serves the call. All functions
    /// share the queue of [`Serial::NODE`].
    #[inline]
    pub(super) fn queue(&self) -> Option<Serial> {
        (self.caller.is_none() || self.route.is_none()).then(|| self.server.unwrap_or(Serial::NODE))
    }

    /// The peer that serves the call.
    fn callee(&self) -> Option<NodeId> {
        self.route.filter(|_| self.caller.is_some()).map(|route| route.peer)
    }
}

#[derive(Debug)]
pub(super) struct OpenCalls<C> {
    /// The direct-mapped slots. The length is zero or a power of two.
    recent: Vec<Option<(ReplyTo, OpenCall<C>)>>,
    ordered: OrderedMap<ReplyTo, OpenCall<C>>,
    by_server: OrderedSet<(Serial, ReplyTo)>,
    /// The calls to peers. Those from a peer need no index, because their addresses begin with it.
    by_callee: OrderedSet<(NodeId, ReplyTo)>,
    by_deadline: OrderedSet<(Deadline, ReplyTo)>,
    pub(super) spread: Spread,
}

impl<C> OpenCalls<C> {
    pub(super) fn new() -> Self {
        Self {
            recent: Vec::new(),
            ordered: OrderedMap::new(),
            by_server: OrderedSet::new(),
            by_callee: OrderedSet::new(),
            by_deadline: OrderedSet::new(),
            spread: Spread::default(),
        }
    }

    #[inline]
    pub(super) fn contains(&self, address: &ReplyTo) -> bool {
        matches!(self.recent.get(self.slot(address)), Some(Some((other, _))) if other == address)
            || (!self.ordered.is_empty() && self.ordered.contains_key(address))
    }

    #[inline]
    pub(super) fn get_mut(&mut self, address: &ReplyTo) -> Option<&mut OpenCall<C>> {
        let slot = self.slot(address);
        match self.recent.get_mut(slot) {
            Some(Some((other, call))) if other == address => Some(call),
            _ => self.ordered.get_mut(address),
        }
    }

    pub(super) fn get(&self, address: &ReplyTo) -> Option<&OpenCall<C>> {
        match self.recent.get(self.slot(address)) {
            Some(Some((other, call))) if other == address => Some(call),
            _ => self.ordered.get(address),
        }
    }

    /// Adds a call whose address is not in use.
    #[inline]
    pub(super) fn insert(&mut self, address: ReplyTo, call: OpenCall<C>) {
        if !matches!(self.recent.get(self.slot(&address)), Some(None)) {
            self.free_slot(&address);
        }
        let slot = self.slot(&address);
        self.recent[slot] = Some((address, call));
    }

    #[inline]
    pub(super) fn remove(&mut self, address: &ReplyTo) -> Option<OpenCall<C>> {
        self.spread.remove(address);
        let slot = self.slot(address);
        let slot = self.recent.get_mut(slot);
        match slot.and_then(|slot| slot.take_if(|(other, _)| other == address)) {
            Some((_, call)) => Some(call),
            None => self.remove_ordered(address),
        }
    }

    /// Whether there is no call. Moves the recent calls to the ordered indexes.
    pub(super) fn is_empty(&mut self) -> bool {
        self.index_recent();
        self.ordered.is_empty()
    }

    /// The calls for which `wanted` is true.
    pub(super) fn filter(&mut self, wanted: impl Fn(&OpenCall<C>) -> bool) -> Vec<ReplyTo> {
        self.index_recent();
        self.ordered.iter().filter(|(_, call)| wanted(call)).map(|(address, _)| *address).collect()
    }

    /// Whether a call to or from this peer is open.
    pub(super) fn has_peer(&self, peer: NodeId) -> bool {
        let mut recent = self.recent.iter().flatten().filter_map(|(_, call)| call.route);
        recent.any(|route| route.peer == peer) || self.indexed(Peers::only(peer)).next().is_some()
    }

    /// The calls to and from these peers whose routes are `wanted`, in the order of their addresses.
    pub(super) fn on_routes(
        &mut self,
        peers: Peers,
        wanted: impl Fn(CallRoute) -> bool,
    ) -> Vec<ReplyTo> {
        self.index_recent();
        let calls = self.indexed(peers).filter(|(_, route)| wanted(*route));
        let mut addresses = Vec::from_iter(calls.map(|(address, _)| address));
        addresses.sort_unstable();
        addresses
    }

    /// The calls that a process has made, each with its caller.
    pub(super) fn made_by(&mut self, process: ProcessId) -> impl Iterator<Item = (ReplyTo, &C)> {
        self.index_recent();
        let ProcessId { node, birth, serial: owner } = process;
        let address = |number| ReplyTo { node, birth, request: RequestId { owner, number } };
        let calls = self.ordered.range(address(0)..=address(u64::MAX));
        calls.filter_map(|(address, call)| Some((*address, call.caller.as_ref()?)))
    }

    /// The calls that a process must reply to.
    pub(super) fn served_by(&mut self, process: Serial) -> Vec<ReplyTo> {
        self.index_recent();
        let calls = self.by_server.range((process, MIN_ADDRESS)..);
        calls.take_while(|(server, _)| *server == process).map(|(_, address)| *address).collect()
    }

    /// Converts each [`Deadline::After`] to an absolute deadline, counted from `now`.
    pub(super) fn start_deadlines(&mut self, now: Instant) {
        self.index_recent();
        while let Some(&(Deadline::After(timeout), address)) = self.by_deadline.first() {
            let deadline = Deadline::At(now + timeout);
            self.by_deadline.pop_first();
            self.by_deadline.insert((deadline, address));
            if let Some(call) = self.ordered.get_mut(&address) {
                call.deadline = Some(deadline);
                call.wait.since.get_or_insert(now);
            }
        }
    }

    /// The first [`Deadline::At`], and its call.
    pub(super) fn first_deadline(&mut self) -> Option<(Instant, ReplyTo)> {
        self.index_recent();
        // The search is needed only while some deadlines have not been started.
        let first = match self.by_deadline.first()? {
            (Deadline::After(_), _) => {
                self.by_deadline.range((Deadline::At(Instant::ZERO), MIN_ADDRESS)..).next()?
            }
            first => first,
        };
        let (Deadline::At(at), address) = first else { return None };
        Some((*at, *address))
    }

    /// Hashes all calls, without their callers.
    pub(super) fn fingerprint(&self, hasher: &mut impl Hasher) {
        let recent = self.recent.iter().flatten().map(|(address, call)| (address, call));
        for (address, call) in self.ordered.iter().chain(recent) {
            (address, call.route, call.server, call.deadline).hash(hasher);
        }
    }

    /// The calls to and from these peers, except the recent ones.
    fn indexed(&self, peers: Peers) -> impl Iterator<Item = (ReplyTo, CallRoute)> {
        let made = self.by_callee.range((peers.first, MIN_ADDRESS)..);
        let made = made.take_while(move |(callee, _)| *callee <= peers.last);
        let made = made.filter_map(|(_, address)| self.ordered.get_key_value(address));
        let served = self.ordered.range(peers.calls()).filter(|(_, call)| call.caller.is_none());
        made.chain(served).filter_map(|(address, call)| Some((*address, call.route?)))
    }

    /// Calls of one caller with consecutive numbers get consecutive slots.
    #[inline]
    fn slot(&self, ReplyTo { node, request, .. }: &ReplyTo) -> usize {
        let caller = (node.as_u64() ^ request.owner.0).wrapping_mul(0x9E37_79B9_7F4A_7C15) >> 32;
        request.number.wrapping_add(caller) as usize & self.recent.len().wrapping_sub(1)
    }

    /// Frees the slot for an address: doubles the number of slots, up to the limit, and moves any
    /// call that still occupies this slot to the ordered indexes.
    #[cold]
    fn free_slot(&mut self, address: &ReplyTo) {
        let slots = self.recent.len();
        if slots < MAX_SLOTS {
            self.recent.resize_with((2 * slots).max(1), || None);
            for old in 0..slots {
                let new = self.recent[old].as_ref().map_or(old, |(other, _)| self.slot(other));
                self.recent.swap(old, new);
            }
        }
        self.index_slot(self.slot(address));
    }

    fn remove_ordered(&mut self, address: &ReplyTo) -> Option<OpenCall<C>> {
        let call = self.ordered.remove(address)?;
        if let Some(server) = call.server {
            self.by_server.remove(&(server, *address));
        }
        if let Some(callee) = call.callee() {
            self.by_callee.remove(&(callee, *address));
        }
        if let Some(deadline) = call.deadline {
            self.by_deadline.remove(&(deadline, *address));
        }
        Some(call)
    }

    /// Moves the recent calls to the ordered containers.
    fn index_recent(&mut self) {
        (0..self.recent.len()).for_each(|slot| self.index_slot(slot));
        self.recent.clear();
    }

    /// Moves the call in this slot, if any, to the ordered indexes.
    fn index_slot(&mut self, slot: usize) {
        let Some((address, call)) = self.recent[slot].take() else { return };
        if let Some(server) = call.server {
            self.by_server.insert((server, address));
        }
        if let Some(callee) = call.callee() {
            self.by_callee.insert((callee, address));
        }
        if let Some(deadline) = call.deadline {
            self.by_deadline.insert((deadline, address));
        }
        self.ordered.insert(address, call);
    }
}

#[cfg(test)]
mod tests {
    use alloc::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;
    use crate::types::ConnectionId;

    proptest! {
        /// This node is node 2, so peers sort before and after it.
        #[test]
        fn the_calls_with_a_peer_are_those_that_a_search_of_all_calls_finds(
            steps in prop::collection::vec((0..3usize, 0..2u64, 0..6u64, any::<bool>()), 0..100),
        ) {
            let mut calls = OpenCalls::new();
            for (peer, lane, number, is_made) in steps {
                let peer = NodeId::from_u64([1, 3, u64::MAX][peer]);
                let node = if is_made { NodeId::from_u64(2) } else { peer };
                let request = RequestId { owner: Serial(u64::MAX), number };
                let address = ReplyTo { node, birth: Incarnation(number % 2), request };
                let route = Some(CallRoute { peer, connection: ConnectionId::from_u64(lane) });
                if calls.remove(&address).is_none() {
                    let caller = is_made.then_some(());
                    calls.insert(address, OpenCall { caller, route, server: None, deadline: None, wait: Wait::EXEMPT });
                }

                let has_peer = calls.has_peer(peer);
                let found = calls.on_routes(Peers::only(peer), |other| Some(other) == route);
                prop_assert_eq!(found, calls.filter(|call| call.route == route));
                prop_assert_eq!(calls.on_routes(Peers::ALL, |_| true), calls.filter(|_| true));
                let with_peer = calls.filter(|call| call.route.is_some_and(|it| it.peer == peer));
                prop_assert_eq!(has_peer, !with_peer.is_empty());
                prop_assert_eq!(calls.by_callee.len(), calls.filter(|call| call.caller.is_some()).len());
            }
        }

        /// Call numbers that are a multiple of `MAX_SLOTS` apart always collide.
        #[test]
        fn calls_are_found_despite_slot_collisions(
            steps in prop::collection::vec((0..3u64, 0..8u64, 0..3u64, 0..20), 0..200),
        ) {
            let mut calls = OpenCalls::new();
            let mut model = BTreeSet::new();
            for (owner, low, high, check_roll) in steps {
                let number = low + high * MAX_SLOTS as u64;
                let address = ReplyTo { request: RequestId { owner: Serial(owner), number }, ..MIN_ADDRESS };
                prop_assert_eq!(calls.contains(&address), model.contains(&address));
                if model.remove(&address) {
                    prop_assert_eq!(calls.remove(&address).unwrap().caller, Some(address));
                } else {
                    prop_assert!(calls.remove(&address).is_none());
                    let caller = Some(address);
                    calls.insert(address, OpenCall { caller, route: None, server: None, deadline: None, wait: Wait::EXEMPT });
                    model.insert(address);
                }
                if check_roll == 0 {
                    prop_assert_eq!(calls.filter(|_| true), Vec::from_iter(model.iter().copied()));
                }
            }
        }
    }
}
