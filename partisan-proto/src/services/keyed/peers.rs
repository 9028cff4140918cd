//! The other routers of one kind, and their roles.
//!
//! A *router* is the process that routes a node's calls to keyed servers. Its *presence* is the
//! versioned role that it announces. A *host* is a router that takes shards.

use alloc::sync::Arc;
use alloc::vec::Vec;
use core::mem;

use bytes::Bytes;
use serde::de::DeserializeOwned;

use super::agenda::Agenda;
use super::detours::{Detour, Detours, PROBE_TIMEOUT};
use super::host_list::HostList;
use super::messages::{PROBATION_REQUEST, Presence, QUESTION_TIMEOUT, Question, answer};
use super::standby::RecentStarts;
use crate::interface::{NodeFilter, ReachNews, Server, Signal};
use crate::processes::ActorContext;
use crate::processes::overview::{self, Role};
use crate::types::ordered::OrderedMap;
use crate::types::{
    CallError, CloseReason, CommandError, Duration, Failure, Instant, Member, NodeId, ProcessId,
    ProcessName, ReachError, ReplyTo, read_whole,
};

/// The delay before a node is probed again, after a failed call or the exit of its router.
const PROBE_INTERVAL: Duration = Duration::from_millis(100);
/// How long a member has to connect, before a detour to it is sought.
const CONNECT_TIME: Duration = Duration::from_secs(2);

/// Keeps the [`Presence`] of the other routers.
///
/// A router probes each node that connects. It sends its presence to each router that answers, and
/// again after each change, so that a router which starts later is found without polling. In a full
/// mesh that covers all routers. With sessions on demand, a [`HostList`] adds the hosts that are not
/// neighbors. [`Detours`] add those behind a dead link.
#[derive(Debug)]
pub(super) struct Peers {
    name: ProcessName,
    pub(super) me: Presence,
    /// The neighbors, each with its router if it has one.
    neighbors: OrderedMap<NodeId, Option<Peer>>,
    host_list: Option<HostList>,
    detours: Detours,
    /// The members of the cluster. Empty if there is a host list.
    members: Arc<[Member]>,
    /// The probes that this router is making for others, by the numbers of their calls.
    probes_for_others: OrderedMap<u64, ReplyTo>,
    recent_starts: RecentStarts,
    /// The nodes that had a session on demand when this one began to leave. Their calls may be in flight.
    callers: Vec<NodeId>,
    /// The calls to other routers that are in flight, by their numbers.
    calls: OrderedMap<u64, (NodeId, Purpose)>,
    probes: Agenda<NodeId>,
    /// When the last of these calls ended.
    settled_at: Instant,
    /// Whether a role has changed, or a router has come or gone.
    pub(super) has_changed: bool,
    /// The nodes to which cached routes must not be used any more.
    pub(super) stale: Vec<NodeId>,
}

#[derive(Debug)]
struct Peer {
    presence: Presence,
    monitor: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Purpose {
    /// Asks whether the node runs a router.
    Probe,
    /// Sends this router's presence.
    Tell,
    /// Asks whether a neighbor's router answers directly. Unlike a probe, it is not retried.
    Check,
}

impl Peers {
    pub(super) fn start(cx: &mut ActorContext<'_>, name: ProcessName, role: Role) -> Self {
        cx.monitor_nodes(NodeFilter { tag: None, present: true });
        cx.await_members(None);
        Self {
            name,
            me: Presence { router: cx.me(), version: Presence::FIRST_VERSION, role },
            neighbors: OrderedMap::new(),
            host_list: None,
            detours: Detours::new(),
            members: Arc::default(),
            probes_for_others: OrderedMap::new(),
            recent_starts: RecentStarts::default(),
            callers: Vec::new(),
            calls: OrderedMap::new(),
            probes: Agenda::new(),
            settled_at: Instant::ZERO,
            has_changed: false,
            stale: Vec::new(),
        }
    }

    /// Returns all routers, including this one.
    pub(super) fn all(&self) -> impl Iterator<Item = Presence> {
        let is_indirect = |presence: &Presence| {
            presence.router.node != self.me.router.node && !self.is_neighbor(presence.router.node)
        };
        let neighbors = self.neighbors.values().flatten().map(|peer| peer.presence);
        let listed = self.host_list.iter().flat_map(HostList::all);
        let remote = self.detours.all().map(|detour| detour.host);
        let remote = remote.filter(|host| self.presence_of(host.router.node).is_none());
        neighbors.chain(listed.filter(is_indirect)).chain(remote).chain([self.me])
    }

    /// Returns the routers of the other nodes that take shards.
    pub(super) fn other_hosts(&self) -> impl Iterator<Item = Presence> {
        self.all().filter(|other| other.role == Role::Host && other.router != self.me.router)
    }

    /// Returns the nodes that would take shards, but for their probation.
    pub(super) fn on_probation(&self) -> Vec<NodeId> {
        self.all().filter(Presence::is_on_probation).map(|it| it.router.node).collect()
    }

    /// Describes the detours that this router uses.
    pub(super) fn detours(&self) -> Vec<overview::Detour> {
        let describe =
            |Detour { relay, host }| overview::Detour { host: host.router.node, relay: relay.node };
        self.detours.all().map(describe).collect()
    }

    /// Returns the router through which calls for a host must go, if they cannot go directly.
    pub(super) fn relay_to(&self, host: NodeId) -> Option<ProcessId> {
        self.detours.get(host).map(|detour| detour.relay)
    }

    /// Looks for a detour to the node of a process that has not answered, unless it is known to be dead.
    pub(super) fn seek_detour(&mut self, cx: &mut ActorContext<'_>, process: ProcessId) {
        let node = process.node;
        if self.neighbors.contains_key(&node) {
            // The lane may have stalled. But if it is only slow, or the host is, a brief detour just costs
            // the cached routes. So the search waits for a direct check, whose answer ends it.
            self.call_once(cx, node, Purpose::Check);
            self.detours.seek(cx.now() + QUESTION_TIMEOUT, node);
        } else if node != self.me.router.node && !self.is_dead(process) {
            self.detours.seek_host(cx.now(), node);
        }
    }

    /// Looks for detours to the members that are not connected. Any of them may be a host that this
    /// router has never met.
    pub(super) fn seek_unconnected_members(&mut self, at: Instant) {
        for node in self.members.iter().map(|member| member.spec.id()) {
            if node != self.me.router.node && !self.neighbors.contains_key(&node) {
                self.detours.seek(at, node);
            }
        }
    }

    /// Probes the router of `node` for another router, and passes its presence on.
    pub(super) fn probe_for(&mut self, cx: &mut ActorContext<'_>, asker: ReplyTo, node: NodeId) {
        let Some(presence) = self.presence_of(node) else {
            return answer(cx, asker, &None::<Presence>);
        };
        let timeout = Some(cx.rtt().dial(PROBE_TIMEOUT));
        let call = cx.call(Server::Process(presence.router.into()), Bytes::new(), timeout);
        self.probes_for_others.insert(call, asker);
    }

    /// Whether a node is a neighbor and runs a router.
    pub(super) fn is_neighbor(&self, node: NodeId) -> bool {
        matches!(self.neighbors.get(&node), Some(Some(_)))
    }

    /// Whether callers may open a session on demand to reach this node.
    pub(super) const fn can_be_dialed(&self) -> bool {
        self.host_list.is_some()
    }

    /// Whether a request to a node may have to wait for a session on demand.
    pub(super) fn may_need_dial(&self, node: NodeId) -> bool {
        self.can_be_dialed() && node != self.me.router.node && !self.is_neighbor(node)
    }

    /// Whether a process is the router of another node.
    pub(super) fn is_router(&self, process: ProcessId) -> bool {
        self.presence_of(process.node).is_some_and(|presence| presence.router == process)
    }

    pub(super) fn is_leaving(&self, node: NodeId) -> bool {
        self.presence_of(node).is_some_and(|presence| presence.role == Role::Leaving)
    }

    /// Whether a process belongs to a router that was declared dead, so that a question to it would
    /// probably wait for a dial that never succeeds.
    pub(super) fn is_dead(&self, process: ProcessId) -> bool {
        !self.is_neighbor(process.node)
            && self.host_list.as_ref().is_some_and(|list| list.is_dead(process))
    }

    /// Returns since when all connected routers know the present role, if they do.
    pub(super) fn settled(&self) -> Option<Instant> {
        self.calls.is_empty().then_some(self.settled_at)
    }

    /// Probes a host that may be dead, unless the directory will report its death.
    pub(super) fn suspect(&mut self, now: Instant, node: NodeId) {
        if self.needs_probes(node) && !self.is_calling(node, Purpose::Probe) {
            self.probes.add(now, node);
        }
    }

    /// Handles updates of the directory, and broadcasts about hosts. Ignores other messages.
    pub(super) fn on_message(&mut self, cx: &ActorContext<'_>, from: NodeId, payload: &[u8]) {
        let Some(list) = &mut self.host_list else { return };
        let now = cx.now();
        let changed = match list.directory.on_message(cx.me(), from, payload) {
            Some(update) => {
                // A node has other neighbors after each restart, so all routers count its starts.
                for router in &update.joined {
                    self.recent_starts.on_router(now, *router);
                }
                list.on_update(now, &update)
            }
            None => list.on_message(now, &mut self.me, payload),
        };
        changed.into_iter().for_each(|node| self.on_changed(now, node));
    }

    /// Announces the role and the readiness of this router, if either has changed.
    pub(super) fn set_role(&mut self, cx: &mut ActorContext<'_>, role: Role, is_ready: bool) {
        if !self.me.update(role, is_ready) {
            return;
        }

        self.has_changed = true;
        if let Some(list) = &mut self.host_list {
            list.on_own_change(cx.now(), self.me);
        }

        for peer in self.neighbors.values().flatten() {
            let call = Question::Tell(self.me).ask(cx, peer.presence.router);
            self.calls.insert(call, (peer.presence.router.node, Purpose::Tell));
        }
        if role == Role::Leaving {
            for node in mem::take(&mut self.callers) {
                self.call(cx, node, Purpose::Tell, Question::Tell(self.me).write());
            }
        }
    }

    /// Handles what a router says directly about itself, which ends a detour to it.
    pub(super) fn on_presence(&mut self, cx: &mut ActorContext<'_>, presence: Presence) {
        let node = presence.router.node;
        let is_new = self.record(cx, presence);
        if self.detours.on_reached(node) || is_new {
            self.on_changed(cx.now(), node);
        }
    }

    /// Records the presence of a router. Returns whether it is new.
    fn record(&mut self, cx: &mut ActorContext<'_>, presence: Presence) -> bool {
        let router = presence.router;
        // Only a host that lists itself can be reached on demand.
        let list = self.host_list.as_mut().filter(|list| list.get(router.node).is_some());
        let mut is_new = list.is_some_and(|list| list.note(cx.now(), presence));

        match self.neighbors.get_mut(&router.node) {
            Some(Some(peer)) if peer.presence.router == router => {
                // An answer may arrive after a later announcement.
                let is_later = presence.version > peer.presence.version;
                if is_later {
                    peer.presence = presence;
                }
                // The list may have had it already.
                is_new |= is_later;
            }
            Some(known) => {
                let monitor = cx.monitor(router);
                if let Some(earlier) = known.replace(Peer { presence, monitor }) {
                    cx.demonitor(earlier.monitor);
                }
                if self.recent_starts.on_router(cx.now(), router) {
                    let request = Bytes::from_static(PROBATION_REQUEST);
                    cx.call(Server::Process(router.into()), request, Some(QUESTION_TIMEOUT));
                }
                is_new = true;
            }
            None => {}
        }
        is_new
    }

    /// Handles the signals that concern nodes and routers. Ignores all others.
    pub(super) fn on_signal(&mut self, cx: &mut ActorContext<'_>, signal: &Signal) {
        let now = cx.now();
        match signal {
            Signal::NodeUp { instance, .. } => {
                self.neighbors.entry(instance.node).or_default();
                self.probes.add(now, instance.node);
                self.detours.on_connected(instance.node);
                if let Some(list) = &mut self.host_list {
                    list.on_node_up(now);
                }
            }
            Signal::NodeDown { instance, reason } => {
                let can_host =
                    |peer: &Presence| !peer.is_pure_client() && peer.role != Role::Leaving;
                let lost_host = self.presence_of(instance.node).filter(can_host);
                self.forget_neighbor(cx, instance.node);
                self.neighbors.remove(&instance.node);
                if let Some(host) = lost_host
                    && !reason.is_on_purpose()
                {
                    self.seek_detour(cx, host.router);
                }
                if *reason != CloseReason::NotWanted {
                    self.suspect(now, instance.node);
                }
            }
            Signal::Members { version, members, .. } if !self.can_be_dialed() => {
                self.members = members.clone();
                self.seek_unconnected_members(now + CONNECT_TIME);
                cx.await_members(Some(*version));
            }

            Signal::Reach(ReachNews::OnDemand) => {
                self.members = Arc::default();
                let list = self.host_list.insert(HostList::start(cx, self.name.clone()));
                list.on_own_change(now, self.me);
            }
            Signal::Reach(ReachNews::Session(node)) if self.me.role != Role::Leaving => {
                self.callers.push(*node);
            }
            Signal::Reach(ReachNews::Lost(node)) => self.suspect(now, *node),

            Signal::Down { number, target, .. } => {
                let node = target.node();
                if let Some(list) = &mut self.host_list {
                    list.on_down(now, cx.me(), *number);
                }
                if matches!(self.neighbors.get(&node), Some(Some(peer)) if peer.monitor == *number)
                {
                    self.forget_neighbor(cx, node);
                    self.stale.push(node);
                    self.probes.add(now + PROBE_INTERVAL, node);
                }
            }
            Signal::Answer { number, result } => {
                if let Some((node, purpose)) = self.calls.remove(number) {
                    self.on_answer(cx, node, purpose, result);
                } else if let Some(asker) = self.probes_for_others.remove(number) {
                    answer(cx, asker, &read_reply::<Presence>(result));
                } else {
                    let presence = || read_reply::<Option<Presence>>(result).flatten();
                    if let Some(host) = self.detours.on_answer(now, *number, presence) {
                        self.on_detour_changed(cx, host);
                    }
                }
            }
            _ => {}
        }
    }

    /// Sends the probes that are due.
    pub(super) fn run(&mut self, cx: &mut ActorContext<'_>) {
        while let Some(node) = self.probes.take(cx) {
            if self.neighbors.contains_key(&node) || self.needs_probes(node) {
                self.call(cx, node, Purpose::Probe, Bytes::new());
            }
        }

        let neighbors = self.neighbors.values().flatten().map(|peer| peer.presence);
        let relays = neighbors.filter(|it| it.role != Role::Leaving).map(|it| it.router);
        for host in self.detours.run(cx, relays) {
            if self.neighbors.contains_key(&host) {
                self.call_once(cx, host, Purpose::Check);
            } else if self.can_be_dialed() {
                // In a full mesh the node redials by itself. A session on demand needs a call.
                self.call_once(cx, host, Purpose::Probe);
            }
        }
    }

    /// Sends the broadcasts that are due.
    pub(super) fn broadcast(&mut self, cx: &mut ActorContext<'_>) {
        if let Some(list) = &mut self.host_list {
            list.run(cx, &mut self.me);
        }
    }

    /// Returns what another node's router has announced: directly if it is a neighbor, or else
    /// through the host list.
    fn presence_of(&self, node: NodeId) -> Option<Presence> {
        match self.neighbors.get(&node) {
            Some(Some(peer)) => Some(peer.presence),
            _ if node == self.me.router.node => None,
            _ => self.host_list.as_ref()?.get(node),
        }
    }

    /// Whether only a probe can detect the death of a node's router, because the directory of live
    /// routers does not include it.
    fn needs_probes(&self, node: NodeId) -> bool {
        node != self.me.router.node
            && self.host_list.as_ref().is_some_and(|list| list.is_outside_directory(node))
    }

    fn is_calling(&self, node: NodeId, purpose: Purpose) -> bool {
        self.calls.values().any(|call| *call == (node, purpose))
    }

    /// Asks the router of a node for its presence, unless such a call is in flight.
    fn call_once(&mut self, cx: &mut ActorContext<'_>, node: NodeId, purpose: Purpose) {
        if !self.is_calling(node, purpose) {
            self.call(cx, node, purpose, Bytes::new());
        }
    }

    /// Calls the router of a node by its name.
    fn call(&mut self, cx: &mut ActorContext<'_>, node: NodeId, purpose: Purpose, request: Bytes) {
        let router = Server::Process((node, self.name.clone()).into());
        let call = cx.call(router, request, Some(QUESTION_TIMEOUT));
        self.calls.insert(call, (node, purpose));
    }

    /// Handles the outcome of a call to another router: records its presence, concludes that it is
    /// gone, or probes again after a transient error.
    fn on_answer(
        &mut self,
        cx: &mut ActorContext<'_>,
        node: NodeId,
        purpose: Purpose,
        result: &Result<Bytes, CallError>,
    ) {
        self.settled_at = cx.now();
        match result.as_ref().map(|payload| read_whole::<Presence>(payload)) {
            Ok(Ok(presence)) if presence.router.node == node => {
                self.on_presence(cx, presence);
                if purpose == Purpose::Probe && self.neighbors.contains_key(&node) {
                    let call = Question::Tell(self.me).ask(cx, presence.router);
                    self.calls.insert(call, (node, Purpose::Tell));
                }
            }
            _ if purpose == Purpose::Check => {}
            // No retry is needed: a router that starts there later probes this one.
            Ok(_) | Err(CallError::Failed(Failure::NoProcess | Failure::NotUnderstood)) => {
                self.on_probe_failed(cx.now(), node);
            }
            Err(CallError::NotSent(CommandError::Unreachable { reason, .. }))
                if !matches!(reason, ReachError::TooManySessions | ReachError::PeerIsFull) =>
            {
                self.on_probe_failed(cx.now(), node);
            }
            Err(_) => self.probes.add(cx.now() + PROBE_INTERVAL, node),
        }
    }

    /// Handles a detour that has begun or ended, or has brought another presence of its host.
    fn on_detour_changed(&mut self, cx: &mut ActorContext<'_>, node: NodeId) {
        self.has_changed = true;
        let Some(Detour { host, .. }) = self.detours.get(node) else { return };

        // A neighbor's session lives on, so nothing else tells that its routes and its role are out of date.
        if self.is_neighbor(node) && self.is_router(host.router) {
            self.stale.push(node);
            if self.record(cx, host) {
                self.on_changed(cx.now(), node);
            }
        }
    }

    /// Declares a listed router dead, unless it is in the directory, which then decides that.
    fn on_probe_failed(&mut self, now: Instant, node: NodeId) {
        if let Some(list) = self.host_list.as_mut().filter(|list| list.is_outside_directory(node)) {
            // A node that is cut off from the voters tells no others: the fault is probably its own.
            list.declare_dead(now, node, self.me.role != Role::CutOff);
            self.on_changed(now, node);
        }
    }

    fn forget_neighbor(&mut self, cx: &mut ActorContext<'_>, node: NodeId) {
        if let Some(peer) = self.neighbors.get_mut(&node).and_then(Option::take) {
            cx.demonitor(peer.monitor);
            self.on_changed(cx.now(), node);
        }
    }

    /// Records that the router of a node has come, gone or changed its role. Cached routes to it
    /// become stale if it is leaving or gone.
    fn on_changed(&mut self, now: Instant, node: NodeId) {
        self.has_changed = true;
        if self.is_leaving(node) || !self.is_neighbor(node) {
            self.detours.on_relay_lost(now, node);
        }
        if self.is_leaving(node) {
            self.recent_starts.on_graceful_shutdown(node);
        }
        if self.is_leaving(node) || self.presence_of(node).is_none() {
            self.stale.push(node);
        }
    }
}

/// Decodes the reply to a call. `None` if the call has failed.
fn read_reply<T: DeserializeOwned>(result: &Result<Bytes, CallError>) -> Option<T> {
    read_whole(result.as_ref().ok()?).ok()
}
