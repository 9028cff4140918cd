//! Honest nodes do not accuse each other.

use partisan_proto::types::ordered::OrderedSet;
use partisan_proto::{Action, Notification};

use super::{Checker, Violation, ViolationKind};
use crate::world::{Happened, Step, World};

/// No node counts a peer as misbehaving or a broadcast as forged, whatever restarts. This holds
/// where all nodes run the same manager and no frame is changed on its way.
#[derive(Debug, Default)]
pub struct Honesty {
    /// The nodes whose count of forged broadcasts was reported.
    reported: OrderedSet<usize>,
}

impl Checker for Honesty {
    fn on_step(&mut self, step: &Step<'_>, world: &World, found: &mut Vec<Violation>) {
        let mut report = |kind, text| {
            found.push(Violation::new(kind, step.now, Some(step.node), text));
        };
        for action in step.actions {
            if let Action::Notify(Notification::PeerMisbehaved { misbehaviour, .. }) = action {
                report(ViolationKind::Connections, format!("says an honest peer {misbehaviour}"));
            }
        }
        if matches!(step.happened, Happened::Received(_))
            && let Some(node) = world.hosts()[step.node].node()
            && node.counters().broadcast.forged > 0
            && self.reported.insert(step.node)
        {
            report(ViolationKind::Altered, "takes an honest broadcast for forged".into());
        }
    }
}
