//! The notices that a node sends to library servers during a handover, and their confirmations.
//!
//! A notice is a message from the node to a local process. A confirmation is encoded as a timer for
//! a reserved name, because every driver passes timers to the node in FIFO order. The topic server
//! reports in the same way whether it has publications that a leave or a shutdown must wait for.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::interface::Delivery;
use crate::interface::marked::Mark;
use crate::processes::ActorContext;
use crate::types::{ChannelId, Duration, NodeId, ProcessId, ProcessName, Target};
use crate::wire::{Destination, ProcessAt};

const MARK: Mark = Mark::new(*b"hn");
/// The reserved name to which confirmations are addressed.
const CONFIRMATIONS: &str = "partisan.handed-over";
/// The reserved name to which the topic server reports. An empty payload withdraws the report.
const UNSENT: &str = "partisan.unsent";

/// One step of a hand-over.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) enum Notice {
    /// A keyed router must release its shards, and confirm when it has none left.
    HandOver,
    /// The lease server must grant no new leases. A router confirms when it no longer needs its
    /// peers.
    Leaving,
    /// The node has left its cluster, and may join one again.
    Left,
}

/// What a router or a shard tells its node about a handover.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Handover {
    /// The router has done what the last notice asked for.
    Confirmed,
    /// The node must await that however long it takes, because the application has set the grace period.
    ExplicitGrace,
    /// Whether the shard needs the node's other processes, because it serves or has served a moment ago.
    Serving(bool),
    /// This many processes exit because the shard kills the servers that block it.
    Killed(usize),
}

impl Handover {
    pub(crate) fn tell(self, cx: &mut ActorContext<'_>) {
        let name = ProcessName::new(CONFIRMATIONS).expect("the constant name is valid");
        cx.send_after(Duration::ZERO, (cx.me().node, name), MARK.write(&self));
    }

    pub(crate) fn read(payload: &[u8]) -> Self {
        MARK.read(payload).unwrap_or(Self::Confirmed)
    }
}

impl Notice {
    pub(crate) fn to(self, ProcessId { node, birth, serial }: ProcessId) -> Delivery {
        let destination = Destination::Process(ProcessAt { birth, serial });
        let channel = ChannelId::DEFAULT;
        let payload = MARK.write(&self);
        Delivery { from: node, channel, relayed: false, destination, payload }
    }

    /// Decodes a message from the node `from`. `None` unless it is a notice from the local node.
    pub(crate) fn read(cx: &ActorContext<'_>, from: NodeId, payload: &[u8]) -> Option<Self> {
        MARK.read(payload).filter(|_| from == cx.me().node)
    }

    /// Whether a timer for this target is a confirmation to the node `me`.
    pub(crate) fn is_confirmation(target: &Target, me: NodeId) -> bool {
        is_named(target, me, CONFIRMATIONS)
    }

    /// Tells the node whether this server has publications that must be sent before a goodbye.
    pub(crate) fn report_unsent(cx: &mut ActorContext<'_>, has_unsent: bool) {
        let name = ProcessName::new(UNSENT).expect("the constant name is valid");
        let payload = Bytes::from_static(if has_unsent { &[1] } else { &[] });
        cx.send_after(Duration::ZERO, (cx.me().node, name), payload);
    }

    /// The payload with which the timer of that report fires: how long the node would wait.
    pub(crate) fn write_grace(grace: Duration) -> Bytes {
        MARK.write(&grace)
    }

    pub(crate) fn read_grace(payload: &[u8]) -> Option<Duration> {
        MARK.read(payload)
    }

    /// Whether a timer for this target is such a report to the node `me`.
    pub(crate) fn is_unsent_report(target: &Target, me: NodeId) -> bool {
        is_named(target, me, UNSENT)
    }
}

fn is_named(target: &Target, me: NodeId, expected: &str) -> bool {
    matches!(target, Target::Name(node, name) if *node == me && name.as_str() == expected)
}
