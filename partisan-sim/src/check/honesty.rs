//! Checks that correct nodes never report each other for protocol violations.

use partisan_proto::internals::types::ordered::OrderedSet;
use partisan_proto::{Action, Notification};

use super::{Checker, Violation, ViolationKind};
use crate::world::{Happened, Step, World};

/// Checks that no node reports a peer as misbehaving or a broadcast as forged, even after restarts.
///
/// This holds only if all nodes run the same manager and no frame is modified in transit.
#[doc(alias = "no false positives")]
#[derive(Debug, Default)]
pub(crate) struct Honesty {
    /// The nodes already reported for counting a forged broadcast, to report each only once.
    reported: OrderedSet<usize>,
}

impl Checker for Honesty {
    fn on_step(&mut self, step: &Step<'_>, world: &World, found: &mut Vec<Violation>) {
        let mut report = |kind, text| {
            found.push(Violation::new(kind, step.now, Some(step.node), text));
        };
        for action in step.actions {
            if let Action::Notify(Notification::PeerMisbehaved { misbehaviour, .. }) = action {
                report(
                    ViolationKind::Connections,
                    format!("falsely reports that a correct peer {misbehaviour}"),
                );
            }
        }
        if matches!(step.happened, Happened::Received(_))
            && let Some(node) = world.hosts()[step.node].node()
            && node.counters().broadcast.forged > 0
            && self.reported.insert(step.node)
        {
            report(ViolationKind::Altered, "rejects a genuine broadcast as forged".into());
        }
    }
}
