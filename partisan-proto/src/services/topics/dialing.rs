//! Publications by [sessions on demand](crate::config::OnDemandConfig).
//!
//! A server whose node opens such sessions tells its address with its first interests. Publications and
//! tallies between two such nodes wait for a session and are never relayed, so they keep their order and
//! their flow control. After a session has failed they are relayed, until a call has opened a new one.

use alloc::sync::Arc;
use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use super::{TopicCall, TopicReply, TopicServer};
use crate::interface::Signal;
use crate::processes::ActorContext;
use crate::processes::behaviour::{Pending, ServerRef};
use crate::types::{Duration, Incarnation, Instance, Instant, Member, NodeSpec, ProcessId};

/// The time between two calls to a server whose node could not be dialed, and their timeout.
const PAUSE: Duration = Duration::from_secs(10);

/// Where the node of a server listens.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Place {
    pub(super) incarnation: Incarnation,
    pub(super) spec: Arc<NodeSpec>,
}

/// Whether publications for one node wait for a session on demand.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Dial {
    /// One of the two nodes opens none.
    #[default]
    Never,
    Possible,
    /// The last one has failed. A call may try again from this time on.
    Failed(Instant),
}

/// What one server knows of sessions on demand.
#[derive(Debug, Default)]
pub(super) struct Dialing {
    pub(super) is_enabled: bool,
    /// The place of this node, if it opens such sessions.
    pub(super) place: Option<Place>,
    /// The addresses that the node does not have yet.
    learned: Vec<(Instance, Arc<NodeSpec>)>,
    calls: Vec<(ProcessId, Pending<TopicReply>)>,
}

impl Dialing {
    pub(super) fn on_members(&mut self, me: ProcessId, members: &[Member]) {
        let own = members.iter().find(|member| self.is_enabled && member.spec.id() == me.node);
        self.place =
            own.map(|it| Place { incarnation: it.incarnation, spec: Arc::clone(&it.spec) });
    }

    /// Another server has told its place.
    pub(super) fn on_place(&mut self, server: ProcessId, dial: &mut Dial, place: Option<Place>) {
        let place = place.filter(|place| self.is_enabled && place.spec.id() == server.node);
        if let (Some(Place { incarnation, spec }), Dial::Never) = (place, *dial) {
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
    pub(super) fn try_again(
        &mut self,
        cx: &mut ActorContext<'_>,
        server: ProcessId,
        dial: &mut Dial,
    ) {
        if matches!(*dial, Dial::Failed(due) if due <= cx.now()) {
            *dial = Dial::Failed(cx.now() + PAUSE);
            let call =
                ServerRef::<TopicServer>::new(server).call(cx, &TopicCall::Identify, Some(PAUSE));
            self.calls.extend(call.ok().map(|call| (server, call)));
        }
    }

    /// Takes the answer to any call. Returns the server that can be dialed again.
    pub(super) fn on_answer(&mut self, signal: &Signal) -> Option<ProcessId> {
        let place = self.calls.iter().position(|(_, call)| call.answer(signal).is_some())?;
        let (server, call) = self.calls.swap_remove(place);
        call.answer(signal)?.is_ok().then_some(server)
    }
}
