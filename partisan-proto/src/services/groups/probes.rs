//! Probes a suspected node before group messages are sent to it.
//!
//! The members of a dead node stay in their groups for some seconds, and a relay floods the cluster
//! with each message for an unreachable node. So the first sender makes the server probe the node.
//! Senders wait briefly for the answer, and skip the node for as long as there is none.

use alloc::vec::Vec;

use super::exchange::Task;
use super::{GroupServer, MAX_WAITING, MemberReply, MemberRequest, RecordState, replication};
use crate::processes::ActorContext;
use crate::processes::behaviour::Caller;
use crate::types::ordered::OrderedMap;
use crate::types::{Duration, NodeId, ProcessName};

/// How long senders wait for the answer.
const PROBE_TIMEOUT: Duration = Duration::from_millis(300);

/// The nodes whose session has ended, and the senders that wait for them.
#[derive(Debug, Default)]
pub(super) struct Probes {
    /// Each node with the state of its record at the end of the session.
    suspected: OrderedMap<NodeId, (RecordState, Probe)>,
    waiting: Vec<(MemberRequest, Caller<MemberReply>)>,
    /// Whether a request that waits may have an answer now.
    has_changed: bool,
}

/// The progress of the probe of one suspected node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Probe {
    /// No sender has needed the node yet.
    NotSent,
    InFlight,
    /// The probe has timed out, so senders skip the node.
    Silent,
}

impl Probes {
    pub(super) fn on_node_down(&mut self, state: RecordState) {
        self.suspected.insert(state.node, (state, Probe::NotSent));
        self.has_changed = true;
    }

    /// Ends the probing of a node that has proved alive.
    pub(super) fn on_heard(&mut self, node: NodeId) {
        self.has_changed |= self.suspected.remove(&node).is_some();
    }

    /// Marks a node as silent if its probe is still unanswered.
    pub(super) fn on_timeout(&mut self, node: NodeId) {
        if let Some((_, probe @ Probe::InFlight)) = self.suspected.get_mut(&node) {
            *probe = Probe::Silent;
        }
        self.has_changed = true;
    }

    /// Ends the probing along with its suspicion, unless a newer suspicion has replaced that one.
    pub(super) fn on_suspicion_ended(&mut self, state: &RecordState) {
        if self.suspected.get(&state.node).is_some_and(|(suspected, _)| suspected == state) {
            self.on_heard(state.node);
        }
    }
}

impl GroupServer {
    /// The state of a node's probe. `None` if the node is not suspected, or has sent a heartbeat
    /// since.
    pub(super) fn probe_of(&self, node: NodeId) -> Option<Probe> {
        let (before, probe) = self.probes.suspected.get(&node)?;
        self.records.is_still_at(before).then_some(*probe)
    }

    /// Whether the session with a node has ended, and the node has not proved alive since.
    pub(super) fn is_suspected(&self, node: NodeId) -> bool {
        self.probe_of(node).is_some()
    }

    /// Defers a request for a group's recipients until each suspected node has answered its probe
    /// or timed out.
    pub(super) fn await_probes(
        &mut self,
        cx: &mut ActorContext<'_>,
        group: ProcessName,
        is_offer: bool,
        caller: Caller<MemberReply>,
    ) {
        if self.probes.waiting.len() >= MAX_WAITING {
            return caller.reply(cx, &self.reachable(&group, is_offer));
        }

        let needs_probe = |node: &NodeId| self.probe_of(*node) == Some(Probe::NotSent);
        for node in self.sizes.nodes(&group).filter(needs_probe).collect::<Vec<_>>() {
            self.probes.suspected.entry(node).and_modify(|(_, probe)| *probe = Probe::InFlight);
            self.replicate(cx, replication::Input::Probe(node));
            self.schedule(cx, cx.rtt().overlay(PROBE_TIMEOUT), Task::ProbeTimeout(node));
        }

        self.probes.waiting.push((MemberRequest::Reachable { group, is_offer }, caller));
    }

    /// Retries the deferred requests in FIFO order, if a probe has ended.
    pub(super) fn resume_senders(&mut self, cx: &mut ActorContext<'_>) {
        if core::mem::take(&mut self.probes.has_changed) {
            for (request, caller) in core::mem::take(&mut self.probes.waiting) {
                self.on_member_request(cx, request, caller);
            }
        }
    }
}
