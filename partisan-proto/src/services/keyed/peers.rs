//! The routers of one kind on the connected nodes, and what each knows of the others.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use bytes::Bytes;

use super::agenda::Agenda;
use super::directory::Directory;
use super::messages::{Presence, QUESTION_TIMEOUT, Question};
use crate::interface::{NodeFilter, ReachNews, Server, Signal};
use crate::processes::ActorContext;
use crate::processes::overview::Role;
use crate::types::{
    CallError, CloseReason, CommandError, Duration, Failure, Instant, NodeId, ProcessName,
    ReachError, read_whole,
};

/// The delay before a node is asked again whose answer was lost.
const PROBE_INTERVAL: Duration = Duration::from_millis(100);

/// Keeps the [`Presence`] of the routers of all connected nodes.
///
/// A router probes each node that connects. It tells its presence to each router that answers, and again after
/// each change. So a router that starts later is learned of without polling. With sessions on demand, a
/// [`Directory`] adds the hosts that are not connected. Those are probed only when they are suspected.
#[derive(Debug)]
pub(super) struct Peers {
    name: ProcessName,
    pub(super) me: Presence,
    nodes: BTreeMap<NodeId, Option<Peer>>,
    directory: Option<Directory>,
    /// The nodes with a session on demand when this one began to leave. They may have calls on their way.
    callers: Vec<NodeId>,
    /// The open calls, each with its node and whether it is a probe.
    calls: BTreeMap<u64, (NodeId, bool)>,
    probes: Agenda<NodeId>,
    /// When the last call ended.
    settled: Instant,
    /// Whether a role has changed, or a router has come or gone.
    pub(super) has_changed: bool,
    /// The nodes whose routers have gone or are leaving.
    pub(super) gone: Vec<NodeId>,
}

#[derive(Debug)]
struct Peer {
    presence: Presence,
    monitor: u64,
}

impl Peers {
    pub(super) fn start(cx: &mut ActorContext<'_>, name: ProcessName, role: Role) -> Self {
        cx.monitor_nodes(NodeFilter { tag: None, present: true });
        Self {
            name,
            me: Presence { router: cx.me(), version: Presence::FIRST_VERSION, role },
            nodes: BTreeMap::new(),
            directory: None,
            callers: Vec::new(),
            calls: BTreeMap::new(),
            probes: Agenda::new(),
            settled: Instant::ZERO,
            has_changed: false,
            gone: Vec::new(),
        }
    }

    /// Returns all routers, including this one.
    pub(super) fn all(&self) -> impl Iterator<Item = Presence> {
        let is_other = |node| node != self.me.router.node && self.connected(node).is_none();
        let listed = self.directory.iter().flat_map(Directory::all);
        let connected = self.nodes.values().flatten().map(|peer| peer.presence);
        connected.chain(listed.filter(move |it| is_other(it.router.node))).chain([self.me])
    }

    fn connected(&self, node: NodeId) -> Option<Presence> {
        Some(self.nodes.get(&node)?.as_ref()?.presence)
    }

    fn listed(&self, node: NodeId) -> Option<Presence> {
        self.directory.as_ref().filter(|_| node != self.me.router.node)?.get(node)
    }

    /// Probes the router of a listed node, which may be dead.
    pub(super) fn suspect(&mut self, now: Instant, node: NodeId) {
        if self.listed(node).is_some() && !self.calls.values().any(|call| *call == (node, true)) {
            self.probes.add(now, node);
        }
    }

    /// Handles the broadcasts about hosts. Ignores other messages.
    pub(super) fn on_message(&mut self, now: Instant, payload: &[u8]) {
        let Some(directory) = &mut self.directory else { return };
        for node in directory.on_message(now, &mut self.me, payload) {
            self.has_changed = true;
            self.gone.extend(
                directory.get(node).is_none_or(|it| it.role == Role::Leaving).then_some(node),
            );
        }
    }

    pub(super) fn is_leaving(&self, node: NodeId) -> bool {
        self.connected(node)
            .or_else(|| self.listed(node))
            .is_some_and(|it| it.role == Role::Leaving)
    }

    /// Whether the processes of a node know the mark of [nested](super::local) requests.
    pub(super) fn takes_nested(&self, node: NodeId) -> bool {
        let presence = self.connected(node).or_else(|| self.listed(node));
        node == self.me.router.node || presence.is_some_and(|it| it.is_since_0_1_3())
    }

    /// Returns since when all routers know the present role, if they do.
    pub(super) fn settled(&self) -> Option<Instant> {
        self.calls.is_empty().then_some(self.settled)
    }

    /// Changes the role of this router.
    pub(super) fn set_role(&mut self, cx: &mut ActorContext<'_>, role: Role) {
        if self.me.role != role {
            self.me.role = role;
            self.me.version += 1;
            self.has_changed = true;
            self.directory.iter_mut().for_each(|it| it.on_own_change(cx.now(), self.me));
            for (node, peer) in &self.nodes {
                if let Some(peer) = peer {
                    let call = Question::Tell(self.me).ask(cx, peer.presence.router);
                    self.calls.insert(call, (*node, false));
                }
            }
            for node in self.callers.extract_if(.., |_| role == Role::Leaving) {
                let router = Server::Process((node, self.name.clone()).into());
                let call = cx.call(router, Question::Tell(self.me).write(), Some(QUESTION_TIMEOUT));
                self.calls.insert(call, (node, false));
            }
        }
    }

    /// Notes what a router says about itself.
    pub(super) fn on_presence(&mut self, cx: &mut ActorContext<'_>, presence: Presence) {
        let node = presence.router.node;
        // Only a host that lists itself can be reached on demand.
        if let Some(directory) = self.directory.as_mut().filter(|it| it.get(node).is_some()) {
            let is_new = directory.note(cx.now(), presence);
            self.has_changed |= is_new;
            self.gone.extend((is_new && presence.role == Role::Leaving).then_some(node));
        }
        let Some(known) = self.nodes.get_mut(&node) else { return };
        match known {
            Some(peer) if peer.presence.router == presence.router => {
                if presence.version <= peer.presence.version {
                    return;
                }
                peer.presence = presence;
            }
            _ => {
                let monitor = cx.monitor(presence.router);
                if let Some(earlier) = known.replace(Peer { presence, monitor }) {
                    cx.demonitor(earlier.monitor);
                }
            }
        }
        self.has_changed = true;
        self.gone.extend((presence.role == Role::Leaving).then_some(node));
    }

    /// Handles the signals that concern nodes and routers. Ignores all others.
    pub(super) fn on_signal(&mut self, cx: &mut ActorContext<'_>, signal: &Signal) {
        match signal {
            Signal::NodeUp { instance, .. } => {
                self.nodes.entry(instance.node).or_default();
                self.probes.add(cx.now(), instance.node);
                self.directory.iter_mut().for_each(|it| it.on_node_up(cx.now()));
            }
            Signal::NodeDown { instance, reason } => {
                self.forget(cx, instance.node);
                self.nodes.remove(&instance.node);
                if *reason != CloseReason::NotWanted {
                    self.suspect(cx.now(), instance.node);
                }
            }
            Signal::Reach(ReachNews::OnDemand) => {
                let directory = self.directory.insert(Directory::start(cx, self.name.clone()));
                directory.on_own_change(cx.now(), self.me);
            }
            Signal::Reach(ReachNews::Session(node)) if self.me.role != Role::Leaving => {
                self.callers.push(*node);
            }
            Signal::Reach(ReachNews::Lost(node)) => self.suspect(cx.now(), *node),
            Signal::Down { number, target, .. } => {
                let node = target.node();
                if matches!(self.nodes.get(&node), Some(Some(peer)) if peer.monitor == *number) {
                    self.forget(cx, node);
                    self.probes.add(cx.now() + PROBE_INTERVAL, node);
                }
            }
            Signal::Answer { number, result } => {
                if let Some(call) = self.calls.remove(number) {
                    self.on_answer(cx, call, result);
                }
            }
            _ => {}
        }
    }

    /// Sends the probes that are due.
    pub(super) fn run(&mut self, cx: &mut ActorContext<'_>) {
        while let Some(node) = self.probes.take(cx) {
            if self.nodes.contains_key(&node) || self.listed(node).is_some() {
                let router = Server::Process((node, self.name.clone()).into());
                let call = cx.call(router, Bytes::new(), Some(QUESTION_TIMEOUT));
                self.calls.insert(call, (node, true));
            }
        }
    }

    /// Sends the broadcasts that are due.
    pub(super) fn tell(&mut self, cx: &mut ActorContext<'_>) {
        self.directory.iter_mut().for_each(|directory| directory.run(cx));
    }

    fn on_answer(
        &mut self,
        cx: &mut ActorContext<'_>,
        (node, was_probe): (NodeId, bool),
        result: &Result<Bytes, CallError>,
    ) {
        self.settled = cx.now();
        match result.as_ref().map(|payload| read_whole::<Presence>(payload)) {
            Ok(Ok(presence)) if presence.router.node == node => {
                self.on_presence(cx, presence);
                if was_probe && self.nodes.contains_key(&node) {
                    let call = Question::Tell(self.me).ask(cx, presence.router);
                    self.calls.insert(call, (node, false));
                }
            }
            // A router that starts there later probes this one.
            Ok(_) | Err(CallError::Failed(Failure::NoProcess | Failure::NotUnderstood)) => {
                self.on_dead(cx.now(), node);
            }
            Err(CallError::NotSent(CommandError::Unreachable { reason, .. }))
                if !matches!(reason, ReachError::TooManySessions | ReachError::PeerIsFull) =>
            {
                self.on_dead(cx.now(), node);
            }
            Err(_) => self.probes.add(cx.now() + PROBE_INTERVAL, node),
        }
    }

    /// A node that is cut off tells no others: the fault is probably its own.
    fn on_dead(&mut self, now: Instant, node: NodeId) {
        let is_told = self.me.role != Role::CutOff;
        if self.directory.as_mut().is_some_and(|it| it.on_dead(now, node, is_told)) {
            self.has_changed = true;
            self.gone.push(node);
        }
    }

    fn forget(&mut self, cx: &mut ActorContext<'_>, node: NodeId) {
        if let Some(peer) = self.nodes.get_mut(&node).and_then(Option::take) {
            cx.demonitor(peer.monitor);
            self.has_changed = true;
            self.gone.push(node);
        }
    }
}
