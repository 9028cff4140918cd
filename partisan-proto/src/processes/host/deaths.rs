//! How the group directory reports to its local node that another node is dead.
//!
//! The report is encoded as a timer for a reserved name, because
//! [`ProcessAct`](crate::interface::ProcessAct) is a public enum that cannot get new variants.

use crate::processes::ActorContext;
use crate::types::{Duration, Instance, NodeId, ProcessName, Target, write_whole};

const DEATH_REPORTS: &str = "partisan.deaths";

/// Tells the node not to keep senders waiting for a session with this incarnation.
pub(crate) fn report_death(cx: &mut ActorContext<'_>, dead: Instance) {
    let name = ProcessName::new(DEATH_REPORTS).expect("the constant name is valid");
    cx.send_after(Duration::ZERO, (cx.me().node, name), write_whole(&dead).unwrap_or_default());
}

/// Whether a timer for this target is a report to the node `me`.
pub(crate) fn is_death_report(target: &Target, me: NodeId) -> bool {
    matches!(target, Target::Name(node, name) if *node == me && name.as_str() == DEATH_REPORTS)
}
