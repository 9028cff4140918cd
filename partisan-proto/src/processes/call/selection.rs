//! Selects the call state of some peers or connections, without visiting that of the others.

use alloc::vec::Vec;
use core::ops::RangeInclusive;

use super::CallRoute;
use crate::types::ordered::OrderedMap;
use crate::types::{ConnectionId, Incarnation, NodeId, ReplyTo, RequestId, Serial};

/// A range of peers. Routes and the addresses of calls both sort by their node first.
#[derive(Clone, Copy, Debug)]
pub(super) struct Peers {
    pub(super) first: NodeId,
    pub(super) last: NodeId,
}

impl Peers {
    pub(super) const ALL: Self =
        Self { first: NodeId::from_u64(0), last: NodeId::from_u64(u64::MAX) };

    pub(super) const fn only(peer: NodeId) -> Self {
        Self { first: peer, last: peer }
    }

    /// The routes to these peers.
    pub(super) const fn routes(self) -> RangeInclusive<CallRoute> {
        let first = CallRoute { peer: self.first, connection: ConnectionId::from_u64(0) };
        let last = CallRoute { peer: self.last, connection: ConnectionId::from_u64(u64::MAX) };
        first..=last
    }

    /// The addresses of the calls that these peers make.
    pub(super) const fn calls(self) -> RangeInclusive<ReplyTo> {
        address(self.first, 0)..=address(self.last, u64::MAX)
    }
}

/// The connections that have closed: those to `peers` for which `is_closed` is true.
#[derive(Clone, Copy)]
pub(super) struct Closed<'a> {
    pub(super) peers: Peers,
    pub(super) is_closed: &'a dyn Fn(CallRoute) -> bool,
}

impl Closed<'_> {
    /// The closed connections among the keys of a map.
    pub(super) fn keys_of<V>(self, map: &OrderedMap<CallRoute, V>) -> Vec<CallRoute> {
        let routes = map.range(self.peers.routes()).map(|(route, _)| *route);
        routes.filter(|route| (self.is_closed)(*route)).collect()
    }

    pub(super) fn remove_from<V>(self, map: &mut OrderedMap<CallRoute, V>) {
        self.keys_of(map).iter().for_each(|route| _ = map.remove(route));
    }
}

const fn address(node: NodeId, rest: u64) -> ReplyTo {
    let request = RequestId { owner: Serial(rest), number: rest };
    ReplyTo { node, birth: Incarnation(rest), request }
}
