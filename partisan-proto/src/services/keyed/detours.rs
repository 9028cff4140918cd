//! Detours to hosts that this node cannot reach, although other nodes can.
//!
//! A router seeks a detour if it loses a host, if a member does not connect, or if a host leaves a
//! question unanswered. It asks its neighbors, one at a time, to probe that node. The first one that
//! gets an answer becomes the *relay*: it routes the calls and restarts for that host, and never takes
//! a detour with them. The probe is repeated until the host answers directly again. It also carries the
//! host's presence, so both ends of a dead link keep agreeing with all other nodes on the owner of
//! each shard. A node that only calls needs no detour, so its probe is not repeated.
//!
//! No call takes a detour to a dead host, because that host answers no probe.

use alloc::vec::Vec;
use core::mem;

use super::agenda::Agenda;
use super::messages::{Presence, QUESTION_TIMEOUT, write_probe_of};
use crate::interface::Server;
use crate::processes::ActorContext;
use crate::types::ordered::OrderedMap;
use crate::types::{Duration, Instant, NodeId, ProcessId};

/// The interval between two probes through a relay.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// The minimum interval between two probes of a node that only calls. It may restart as a host.
const CLIENT_PROBE_INTERVAL: Duration = Duration::from_secs(10);
/// How long a relay waits for the answer to its probe, on a fast network.
pub(super) const PROBE_TIMEOUT: Duration = Duration::from_secs(1);
/// The delay before the next neighbor is asked.
const RETRY_DELAY: Duration = Duration::from_millis(250);
/// How many neighbors are asked after a host was last missed. One may be old, or cut off too.
const MAX_TRIES: u8 = 3;

/// The detours of one router, and its searches for them.
#[derive(Debug)]
pub(super) struct Detours {
    hosts: OrderedMap<NodeId, Search>,
    agenda: Agenda<NodeId>,
}

/// A path to a host.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Detour {
    pub(super) relay: ProcessId,
    /// The host's presence, as the relay last heard it.
    pub(super) host: Presence,
}

#[derive(Debug)]
struct Search {
    found: Option<Detour>,
    /// The router that was asked last. The search goes on with the next higher node.
    asked: Option<ProcessId>,
    /// The number of the call to it, until that is answered.
    call: Option<u64>,
    /// When the next probe is due.
    due: Instant,
    /// How many more neighbors may be asked.
    tries_left: u8,
}

impl Detours {
    pub(super) const fn new() -> Self {
        Self { hosts: OrderedMap::new(), agenda: Agenda::new() }
    }

    pub(super) fn all(&self) -> impl Iterator<Item = Detour> {
        self.hosts.values().filter_map(|search| search.found)
    }

    pub(super) fn get(&self, host: NodeId) -> Option<Detour> {
        self.hosts.get(&host)?.found
    }

    /// Asks some more neighbors for a detour to a host, unless one is known. A new search begins `at`
    /// that time.
    pub(super) fn seek(&mut self, at: Instant, host: NodeId) {
        let search = self.hosts.entry(host).or_insert_with(|| {
            self.agenda.add(at, host);
            Search { found: None, asked: None, call: None, due: at, tries_left: 0 }
        });
        search.tries_left = MAX_TRIES;
        if search.asked.is_none() && at < search.due {
            self.agenda.reschedule(&mut search.due, at, || host);
        }
    }

    /// Like [`Detours::seek`], for a node that is known to host, even if it was last seen as a client.
    pub(super) fn seek_host(&mut self, now: Instant, host: NodeId) {
        self.seek(now, host);
        if let Some(search) = self.hosts.get_mut(&host).filter(|it| it.due > now + PROBE_INTERVAL) {
            self.agenda.reschedule(&mut search.due, now, || host);
        }
    }

    /// Cancels the search for a node that has connected, if no neighbor has been asked yet.
    pub(super) fn on_connected(&mut self, node: NodeId) {
        if self.hosts.get(&node).is_some_and(|search| search.asked.is_none()) {
            self.on_reached(node);
        }
    }

    /// Ends the detour or the search for a host that has answered directly. Returns whether there
    /// was a detour.
    pub(super) fn on_reached(&mut self, host: NodeId) -> bool {
        let Some(search) = self.hosts.remove(&host) else { return false };
        self.agenda.remove(search.due, host);
        search.found.is_some()
    }

    /// Looks for other relays in place of one that is leaving or gone.
    pub(super) fn on_relay_lost(&mut self, now: Instant, relay: NodeId) {
        for (&host, search) in &mut self.hosts {
            if search.asked.is_some_and(|asked| asked.node == relay) {
                search.found = None;
                search.call = None;
                self.agenda.reschedule(&mut search.due, now, || host);
            }
        }
    }

    /// Handles the outcome of a call, if that was a probe. `presence` is `None` if the host did not
    /// answer. Returns the host, if its detour has changed.
    pub(super) fn on_answer(
        &mut self,
        now: Instant,
        number: u64,
        presence: impl FnOnce() -> Option<Presence>,
    ) -> Option<NodeId> {
        let (&node, search) = self.hosts.iter_mut().find(|(_, it)| it.call == Some(number))?;
        let mut host = presence().filter(|host| host.router.node == node);
        let is_client = host.take_if(|host| host.is_pure_client()).is_some();
        let found = search.asked.zip(host).map(|(relay, host)| Detour { relay, host });
        let before = mem::replace(&mut search.found, found);

        let delay = if is_client {
            // The search ends after the delay, unless the node is sought again meanwhile.
            search.tries_left = 0;
            CLIENT_PROBE_INTERVAL
        } else if found.is_some() {
            search.tries_left = MAX_TRIES;
            PROBE_INTERVAL
        } else if before.is_some() {
            Duration::ZERO
        } else {
            RETRY_DELAY
        };
        search.call = None;
        self.agenda.reschedule(&mut search.due, now + delay, || node);
        (before != found).then_some(node)
    }

    /// Sends the probes that are due. `relays` lists the routers that can be asked, by ascending
    /// node. Returns the hosts whose detours are being checked.
    pub(super) fn run(
        &mut self,
        cx: &mut ActorContext<'_>,
        relays: impl Iterator<Item = ProcessId> + Clone,
    ) -> Vec<NodeId> {
        let mut checked = Vec::new();
        while let Some(host) = self.agenda.take(cx) {
            let next = self.next_relay(cx.me(), host, relays.clone());
            let Some(search) = self.hosts.get_mut(&host) else { continue };
            search.asked = match search.found {
                Some(Detour { relay, .. }) => Some(relay),
                None if search.tries_left == 0 => None,
                None => {
                    search.tries_left -= 1;
                    next
                }
            };
            let Some(relay) = search.asked else {
                self.hosts.remove(&host);
                continue;
            };

            if search.found.is_some() {
                checked.push(host);
            }
            let relay = Server::Process(relay.into());
            search.call = Some(cx.call(relay, write_probe_of(host), Some(QUESTION_TIMEOUT)));
        }
        checked
    }

    /// Returns the router to ask next about a host. One that needs a detour itself is skipped.
    fn next_relay(
        &self,
        me: ProcessId,
        host: NodeId,
        relays: impl Iterator<Item = ProcessId> + Clone,
    ) -> Option<ProcessId> {
        // Starting after this node spreads the searches of all nodes over all relays.
        let last = self.hosts.get(&host)?.asked.unwrap_or(me).node;
        let mut others = relays.filter(|it| it.node != host && self.get(it.node).is_none());
        others.clone().find(|relay| relay.node > last).or_else(|| others.next())
    }
}
