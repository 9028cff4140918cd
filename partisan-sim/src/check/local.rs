//! Checks invariants that involve only a single node.

use partisan_proto::interface::Timer;
use partisan_proto::{Action, Node};

use super::{Checker, Violation, ViolationKind};
use crate::world::node_host::NodeHost;
use crate::world::{Happened, Step, World};

/// Checks that a node is in its own member list, requests wake-ups only in the future, and cancels
/// the timers of each connection that it closes.
///
/// The world itself checks that a node sends only on open connections.
#[derive(Debug, Default)]
pub(crate) struct Local {}

impl Checker for Local {
    fn on_step(&mut self, step: &Step<'_>, world: &World, found: &mut Vec<Violation>) {
        let mut report = |kind, text| {
            found.push(Violation::new(kind, step.now, Some(step.node), text));
        };

        let node = world.hosts().get(step.node).and_then(NodeHost::node);
        if let Some(node) = node
            && node.member(node.instance().node).is_none()
        {
            report(ViolationKind::NotSelf, "is missing from its own member list".into());
        }

        if let Some(timer) = node.and_then(|node| timer_of_closed(node, step.actions)) {
            report(ViolationKind::Leak, format!("closes a connection and keeps {timer:?}"));
        }

        if step.happened == Happened::Wake
            && step.told.is_none()
            && let Some((at, timer)) = step.wake_at
            && at <= step.now
        {
            let text = format!("wants to be woken at {at} for {timer:?}, just after a wake-up");
            report(ViolationKind::WakeInThePast, text);
        }
    }
}

/// Returns a timer that is still set for a connection that `actions` close. The leak check at the
/// end of a run would miss it, because it would have fired by then.
fn timer_of_closed(node: &Node, actions: &[Action]) -> Option<Timer> {
    actions.iter().find_map(|action| {
        let Action::Close { connection, .. } = *action else { return None };
        let connection_timers = [Timer::KeepAlive(connection), Timer::EndHandshake(connection)];
        node.timers().map(|(_, timer)| timer).find(|timer| connection_timers.contains(timer))
    })
}
