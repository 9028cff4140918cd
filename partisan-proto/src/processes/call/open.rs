//! The open calls: found by their address, by their server and by their deadline.
//!
//! Most calls end within microseconds, and nothing asks for their order. So a new call enters only
//! a hash table. It moves to the ordered containers when a question needs an order, or when it has
//! outlived many later calls.

use alloc::vec::Vec;
use core::hash::{Hash, Hasher};

use foldhash::fast::FixedState;
use hashbrown::HashMap;
use hashbrown::hash_map::Entry;

use super::{CallRoute, Deadline};
use crate::types::ordered::{OrderedMap, OrderedSet};
use crate::types::{Incarnation, Instant, NodeId, ProcessId, ReplyTo, RequestId, Serial};

/// The most calls in the hash table. This also bounds the harm of colliding addresses from a peer.
const MAX_RECENT: usize = 1024;

/// The smallest address.
const FIRST: ReplyTo = ReplyTo {
    node: NodeId::from_u64(0),
    birth: Incarnation::NONE,
    request: RequestId { owner: Serial(0), number: 0 },
};

/// A call without an outcome. A call within one node has both a caller and a server.
#[derive(Debug)]
pub(super) struct OpenCall<C> {
    /// `None` if a peer made the call.
    pub(super) caller: Option<C>,
    /// `None` for a call within this node.
    pub(super) route: Option<CallRoute>,
    /// `None` if a function or a peer serves the call.
    pub(super) server: Option<Serial>,
    pub(super) deadline: Option<Deadline>,
}

#[derive(Debug)]
pub(super) struct OpenCalls<C> {
    recent: HashMap<ReplyTo, OpenCall<C>, FixedState>,
    /// The keys of `recent`, and some of calls that have ended.
    recent_keys: Vec<ReplyTo>,
    ordered: OrderedMap<ReplyTo, OpenCall<C>>,
    by_server: OrderedSet<(Serial, ReplyTo)>,
    by_deadline: OrderedSet<(Deadline, ReplyTo)>,
}

impl<C> OpenCalls<C> {
    pub(super) fn new() -> Self {
        Self {
            recent: HashMap::default(),
            recent_keys: Vec::new(),
            ordered: OrderedMap::new(),
            by_server: OrderedSet::new(),
            by_deadline: OrderedSet::new(),
        }
    }

    pub(super) fn contains(&self, address: &ReplyTo) -> bool {
        self.recent.contains_key(address) || self.is_ordered(address)
    }

    /// Adds a call. Does nothing and returns `false` if the address is in use.
    #[inline]
    pub(super) fn insert(&mut self, address: ReplyTo, call: OpenCall<C>) -> bool {
        if self.recent.is_empty() {
            self.recent_keys.clear();
        } else if self.recent_keys.len() == MAX_RECENT {
            self.recent_keys.retain(|key| self.recent.contains_key(key));
            if self.recent_keys.len() > MAX_RECENT / 2 {
                self.order();
            }
        }
        if self.is_ordered(&address) {
            return false;
        }
        let Entry::Vacant(entry) = self.recent.entry(address) else { return false };
        entry.insert(call);
        self.recent_keys.push(address);
        true
    }

    #[inline]
    pub(super) fn remove(&mut self, address: &ReplyTo) -> Option<OpenCall<C>> {
        self.recent.remove(address).or_else(|| self.remove_ordered(address))
    }

    /// The calls for which `wanted` is true.
    pub(super) fn filter(&mut self, wanted: impl Fn(&OpenCall<C>) -> bool) -> Vec<ReplyTo> {
        self.order();
        self.ordered.iter().filter(|(_, call)| wanted(call)).map(|(address, _)| *address).collect()
    }

    /// The calls that a process has made, each with its caller.
    pub(super) fn made_by(&mut self, process: ProcessId) -> impl Iterator<Item = (ReplyTo, &C)> {
        self.order();
        let ProcessId { node, birth, serial: owner } = process;
        let address = |number| ReplyTo { node, birth, request: RequestId { owner, number } };
        let calls = self.ordered.range(address(0)..=address(u64::MAX));
        calls.filter_map(|(address, call)| Some((*address, call.caller.as_ref()?)))
    }

    /// The calls that a process must answer.
    pub(super) fn served_by(&mut self, process: Serial) -> Vec<ReplyTo> {
        self.order();
        let calls = self.by_server.range((process, FIRST)..);
        calls.take_while(|(server, _)| *server == process).map(|(_, address)| *address).collect()
    }

    /// Lets each [`Deadline::After`] count from `now`.
    pub(super) fn start_deadlines(&mut self, now: Instant) {
        self.order();
        while let Some(&(Deadline::After(timeout), address)) = self.by_deadline.first() {
            let deadline = Deadline::At(now + timeout);
            self.by_deadline.pop_first();
            self.by_deadline.insert((deadline, address));
            if let Some(call) = self.ordered.get_mut(&address) {
                call.deadline = Some(deadline);
            }
        }
    }

    /// The first [`Deadline::At`], and its call.
    pub(super) fn first_deadline(&mut self) -> Option<(Instant, ReplyTo)> {
        self.order();
        match self.by_deadline.range((Deadline::At(Instant::ZERO), FIRST)..).next()? {
            (Deadline::At(at), address) => Some((*at, *address)),
            (Deadline::After(_), _) => None,
        }
    }

    /// Hashes all calls, without their callers.
    pub(super) fn fingerprint(&self, hasher: &mut impl Hasher) {
        let recent = self.recent_keys.iter().filter_map(|key| self.recent.get_key_value(key));
        for (address, call) in self.ordered.iter().chain(recent) {
            (address, call.route, call.server, call.deadline).hash(hasher);
        }
    }

    #[inline]
    fn is_ordered(&self, address: &ReplyTo) -> bool {
        !self.ordered.is_empty() && self.ordered.contains_key(address)
    }

    fn remove_ordered(&mut self, address: &ReplyTo) -> Option<OpenCall<C>> {
        let call = self.ordered.remove(address)?;
        if let Some(server) = call.server {
            self.by_server.remove(&(server, *address));
        }
        if let Some(deadline) = call.deadline {
            self.by_deadline.remove(&(deadline, *address));
        }
        Some(call)
    }

    /// Moves the recent calls to the ordered containers.
    fn order(&mut self) {
        for address in self.recent_keys.drain(..) {
            let Some(call) = self.recent.remove(&address) else { continue };
            if let Some(server) = call.server {
                self.by_server.insert((server, address));
            }
            if let Some(deadline) = call.deadline {
                self.by_deadline.insert((deadline, address));
            }
            self.ordered.insert(address, call);
        }
    }
}
