//! How the directory tells its own node that another node is dead.
//!
//! [`ProcessAct`](crate::interface::ProcessAct) is released and cannot grow, so the report travels as
//! a timer for a reserved name.

use crate::processes::ActorContext;
use crate::types::{Duration, Instance, NodeId, ProcessName, Target, write_whole};

const DEATHS: &str = "partisan.deaths";

/// Tells the node not to keep senders waiting for a session with this incarnation.
pub(crate) fn report_death(cx: &mut ActorContext<'_>, dead: Instance) {
    let name = ProcessName::new(DEATHS).expect("the constant name is valid");
    cx.send_after(Duration::ZERO, (cx.me().node, name), write_whole(&dead).unwrap_or_default());
}

/// Whether a timer for this target is a report to the node `me`.
pub(crate) fn is_death_report(target: &Target, me: NodeId) -> bool {
    matches!(target, Target::Name(node, name) if *node == me && name.as_str() == DEATHS)
}
