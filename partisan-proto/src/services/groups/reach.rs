//! Which nodes get a message for a group after their session has ended.
//!
//! The members of a dead node stay in their groups for some seconds, and a relay sends each copy for
//! it over every link of the cluster. So the first sender makes the server ask that node for a sign of
//! life. Senders wait for the answer, and leave the node out while there is none.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use super::exchange::Task;
use super::{GroupServer, MAX_WAITING, MemberReply, MemberRequest, RecordState};
use crate::processes::ActorContext;
use crate::processes::behaviour::Caller;
use crate::types::{Duration, NodeId, ProcessName};

/// How long senders wait for the answer.
const PATIENCE: Duration = Duration::from_millis(300);

/// The nodes whose session has ended, and the senders that wait for them.
#[derive(Debug, Default)]
pub(super) struct Reach {
    /// Each node with the state of its record at the end of the session.
    doubted: BTreeMap<NodeId, (RecordState, Doubt)>,
    waiting: Vec<(MemberRequest, Caller<MemberReply>)>,
    /// Whether a request that waits may have an answer now.
    has_changed: bool,
}

/// How far the doubt about a node has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Doubt {
    Unasked,
    Asked,
    Silent,
}

impl Reach {
    pub(super) fn on_node_down(&mut self, state: RecordState) {
        self.doubted.insert(state.node, (state, Doubt::Unasked));
        self.has_changed = true;
    }

    /// The node has shown that it lives.
    pub(super) fn on_heard(&mut self, node: NodeId) {
        self.has_changed |= self.doubted.remove(&node).is_some();
    }

    /// The time for an answer is over.
    pub(super) fn on_timeout(&mut self, node: NodeId) {
        if let Some((_, doubt @ Doubt::Asked)) = self.doubted.get_mut(&node) {
            *doubt = Doubt::Silent;
        }
        self.has_changed = true;
    }

    /// The server has decided whether the node of this state is lost.
    pub(super) fn on_decided(&mut self, state: &RecordState) {
        if self.doubted.get(&state.node).is_some_and(|(doubted, _)| doubted == state) {
            self.on_heard(state.node);
        }
    }
}

impl GroupServer {
    /// `None` if nothing speaks against sending to a node.
    pub(super) fn doubt_about(&self, node: NodeId) -> Option<Doubt> {
        let ((before, doubt), now) = (self.reach.doubted.get(&node)?, self.records.state(node)?);
        ((now.server, now.beat) == (before.server, before.beat)).then_some(*doubt)
    }

    /// Keeps a request for the recipients of a group until its doubted nodes have answered or are silent.
    pub(super) fn await_reach(
        &mut self,
        cx: &mut ActorContext<'_>,
        (group, is_offer): (ProcessName, bool),
        caller: Caller<MemberReply>,
    ) {
        if self.reach.waiting.len() >= MAX_WAITING {
            return caller.reply(cx, &self.reachable(&group, is_offer));
        }
        let is_unasked = |node: &NodeId| self.doubt_about(*node) == Some(Doubt::Unasked);
        for node in self.sizes.nodes(&group).filter(is_unasked).collect::<Vec<_>>() {
            self.reach.doubted.entry(node).and_modify(|(_, doubt)| *doubt = Doubt::Asked);
            self.ask_about(cx, node, &[node]);
            self.set(cx, PATIENCE, Task::Reach(node));
        }
        self.reach.waiting.push((MemberRequest::Reachable { group, is_offer }, caller));
    }

    /// Answers the requests whose wait is over, in their order.
    pub(super) fn answer_reached(&mut self, cx: &mut ActorContext<'_>) {
        if core::mem::take(&mut self.reach.has_changed) {
            for (request, caller) in core::mem::take(&mut self.reach.waiting) {
                self.on_member_request(cx, request, caller);
            }
        }
    }
}
