//! Logs the decisions that components announce as a [`Change`] or a [`Notification`]. This covers
//! every manager, including those of applications.

use super::{Change, Context, DialError, Notification};
use crate::types::log::{Field, Scope, Text, Value, debug, is_enabled};
use crate::types::{NodeId, NodeName, NodeSpec};

const CONNECTIONS: &str = "partisan_proto::connections";
const MEMBERSHIP: &str = "partisan_proto::membership";
const LEASES: &str = "partisan_proto::services::leases";

impl Context<'_> {
    /// Lets the log name a node that is neither a member nor connected.
    pub(crate) fn learn_name(&self, spec: &NodeSpec) {
        if is_enabled() {
            self.names.insert(spec.name());
        }
    }
}

impl Scope for Context<'_> {
    fn local_node(&self) -> NodeId {
        self.me.instance.node
    }

    fn name_of(&self, node: NodeId) -> Option<NodeName> {
        match node == self.me.instance.node {
            true => Some(self.me.spec.name().clone()),
            false => self.names.get(node),
        }
    }
}

impl Field for DialError {
    fn value(&self, _: &dyn Scope) -> Value {
        Value::text(self)
    }
}

#[cold]
#[inline(never)]
pub(super) fn on_change(cx: &Context<'_>, change: &Change) {
    match change {
        Change::Knock { spec, .. }
        | Change::PeerUp { spec, .. }
        | Change::Keep { spec, .. }
        | Change::Probe { spec, .. }
        | Change::ProbeAt { spec, .. } => cx.names.insert(spec.name()),
        Change::DialContact { target, failures, .. } => {
            debug!(target: MEMBERSHIP, cx, "joining a contact",
                contact = *target.addresses, failures = *failures);
        }
        Change::Reborn { reason } => {
            debug!(target: MEMBERSHIP, cx, "starting a new incarnation", reason = *reason);
        }
        _ => {}
    }
}

#[cold]
#[inline(never)]
pub(super) fn on_notification(cx: &Context<'_>, notification: &Notification) {
    match notification {
        Notification::MemberJoined { spec, .. } => cx.names.insert(spec.name()),
        Notification::MemberForgotten { node } => {
            debug!(target: MEMBERSHIP, cx, "member forgotten",
                peer = *node, reason = "it was down for too long");
        }
        Notification::JoinEnded { result: Ok(node) } => {
            debug!(target: MEMBERSHIP, cx, "contact joined", peer = *node);
        }
        Notification::JoinEnded { result: Err(error) } => {
            debug!(target: MEMBERSHIP, cx, "join failed", reason = *error);
        }

        Notification::NodeUp { instance, spec, .. } => {
            cx.names.insert(spec.name());
            debug!(target: CONNECTIONS, cx, "session opened", peer = *instance);
        }
        Notification::NodeDown { instance, reason, .. } => {
            debug!(target: CONNECTIONS, cx, "session closed", peer = *instance, reason = *reason);
        }
        Notification::PeerSuspected { instance, silence } => {
            debug!(target: CONNECTIONS, cx, "peer suspected", peer = *instance, silence = *silence);
        }
        Notification::PeerTrusted { instance } => {
            debug!(target: CONNECTIONS, cx, "peer answers again", peer = *instance);
        }
        Notification::PeerRefused { node, refusal } => {
            debug!(target: CONNECTIONS, cx, "peer refused", peer = *node, reason = *refusal);
        }
        Notification::DialFailed { node: Some(node), error, .. } => {
            debug!(target: CONNECTIONS, cx, "dial failed", peer = *node, reason = *error);
        }
        Notification::ContactDialFailed { contact, error, .. } => {
            debug!(target: CONNECTIONS, cx, "dial failed",
                contact = *contact.addresses, reason = *error);
        }

        // The name of a lease may be a key of the application.
        Notification::LeaseLost { holder, reason, .. } => {
            debug!(target: LEASES, cx, "lease lost", process = holder.serial.0, reason = Text(reason));
        }
        _ => {}
    }
}
