//! Publishing over [sessions on demand](crate::config::OnDemandConfig).
//!
//! If a node opens such sessions, its server sends its address along with its first interests.
//! Between two such nodes, publications wait for a session instead of being relayed, which
//! preserves their order and backpressure. After a session fails they are relayed, until a probing
//! call has opened a new one. They are also relayed while either node has no room for the session.

use alloc::sync::Arc;
use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use super::{TopicCall, TopicReply, TopicServer};
use crate::interface::Signal;
use crate::processes::ActorContext;
use crate::processes::behaviour::{Pending, ServerRef};
use crate::types::{Duration, Incarnation, Instance, Instant, Member, NodeSpec, ProcessId};

/// The interval between calls to a server whose node could not be dialed, and their timeout.
const REDIAL_INTERVAL: Duration = Duration::from_secs(10);

/// Where the node of a server listens.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct NodeAddress {
    pub(super) incarnation: Incarnation,
    pub(super) spec: Arc<NodeSpec>,
}

/// Whether publications for one node wait for a session on demand.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Dial {
    /// At least one of the two nodes opens no sessions on demand.
    #[default]
    Never,
    Possible,
    /// The last session has failed. A probing call may retry from this time on.
    Failed(Instant),
}

/// One server's state for sessions on demand.
#[derive(Debug, Default)]
pub(super) struct Dialing {
    pub(super) is_enabled: bool,
    /// The address of this node, if it opens sessions on demand.
    pub(super) address: Option<NodeAddress>,
    /// The addresses that have not been passed to the local node yet.
    learned: Vec<(Instance, Arc<NodeSpec>)>,
    /// The probing calls in flight, each with the server that it tries to reach.
    calls: Vec<(ProcessId, Pending<TopicReply>)>,
}

impl Dialing {
    /// Takes this node's own address from the membership, if sessions on demand are enabled.
    pub(super) fn on_members(&mut self, me: ProcessId, members: &[Member]) {
        let own = members.iter().find(|member| self.is_enabled && member.spec.id() == me.node);
        self.address =
            own.map(|it| NodeAddress { incarnation: it.incarnation, spec: Arc::clone(&it.spec) });
    }

    /// Records the first address that another server sends for its node, which makes that node
    /// dialable.
    pub(super) fn on_address(
        &mut self,
        server: ProcessId,
        dial: &mut Dial,
        address: Option<NodeAddress>,
    ) {
        let address = address.filter(|address| self.is_enabled && address.spec.id() == server.node);
        if let (Some(NodeAddress { incarnation, spec }), Dial::Never) = (address, *dial) {
            *dial = Dial::Possible;
            self.learned.push((Instance { node: server.node, incarnation }, spec));
        }
    }

    /// Gives the node the new addresses, so that it need not ask the cluster for each.
    pub(super) fn note_addresses(&mut self, cx: &mut ActorContext<'_>) {
        if !self.learned.is_empty() {
            cx.note_addresses(core::mem::take(&mut self.learned));
        }
    }

    /// Calls a server whose node could not be dialed, if that is due.
    pub(super) fn redial(&mut self, cx: &mut ActorContext<'_>, server: ProcessId, dial: &mut Dial) {
        if matches!(*dial, Dial::Failed(due) if due <= cx.now()) {
            *dial = Dial::Failed(cx.now() + REDIAL_INTERVAL);
            let call = ServerRef::<TopicServer>::new(server).call(
                cx,
                &TopicCall::Identify,
                Some(REDIAL_INTERVAL),
            );
            self.calls.extend(call.ok().map(|call| (server, call)));
        }
    }

    /// Handles the answer to any call. Returns the server that can be dialed again.
    pub(super) fn on_answer(&mut self, signal: &Signal) -> Option<ProcessId> {
        let index = self.calls.iter().position(|(_, call)| call.answer(signal).is_some())?;
        let (server, call) = self.calls.swap_remove(index);
        call.answer(signal)?.is_ok().then_some(server)
    }
}
