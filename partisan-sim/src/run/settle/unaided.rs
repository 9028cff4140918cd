//! Checks that a cluster reassembles after restarts without an operator's help.

use partisan_proto::config::ManagerConfig;

use super::{
    LARGE, OPERATOR_INTERVAL, RECOVERY_TIMEOUT, has_agreed_members, has_half_open_connection,
    unjoined_nodes, wait_until,
};
use crate::check::{Violation, ViolationKind, hyparview};
use crate::run::Scenario;
use crate::run::fault::FaultClass;
use crate::run::workload::Work;
use crate::world::{Restart, World};

/// The fault classes that restart nodes with a changed state, address or clock, or very late.
const RESTART_FAULTS: [FaultClass; 5] = [
    FaultClass::SharedName,
    FaultClass::LostState,
    FaultClass::Addresses,
    FaultClass::Clock,
    FaultClass::Absence,
];

/// Restarts every dead node from its persisted state, and checks that the nodes merge into one
/// cluster by themselves.
///
/// The check applies only to scenarios with restart faults, on the full mesh or HyParView, with at
/// most [`LARGE`] nodes.
pub(super) fn rejoin(scenario: &Scenario, world: &mut World) {
    let has_restart_faults = scenario.faults.iter().any(|class| RESTART_FAULTS.contains(class));
    if !has_restart_faults
        || scenario.overlay.is_some()
        || scenario.nodes > LARGE
        || may_stay_split(scenario, world)
    {
        return;
    }

    let is_one_cluster: fn(&World) -> bool = match &scenario.manager {
        ManagerConfig::HyParView(_) => |world| hyparview::parts(world).len() <= 1,
        manager if manager.is_full_mesh() => {
            |world| unjoined_nodes(world).is_empty() && has_agreed_members(world)
        }
        _ => return,
    };

    for node in 0..world.hosts().len() {
        world.restart(node, Restart { keep_state: true, new_address: false });
    }
    for node in 0..world.hosts().len() {
        // Some nodes need an explicit join. Peers cannot find a node that changed its address,
        // advertises none, or was evicted, and that node may not know their addresses either. A
        // node that crashed before its first join knows no peers at all.
        let is_findable = world.advertises_address(node)
            && (!world.has_moved(node) || world.knows_unmoved_node(node));
        let host = &world.hosts()[node].env;
        if !is_findable || !host.knew_members || !world.is_remembered(node) {
            world.join_all(node);
        }
    }

    // Give the nodes time to detect their dead connections.
    world.run_for(OPERATOR_INTERVAL);
    let is_converged = |world: &World| !has_half_open_connection(world) && is_one_cluster(world);
    wait_until(world, RECOVERY_TIMEOUT, is_converged);
    if world.violations().is_empty() && !is_converged(world) {
        let sets: Vec<_> = world.live().map(|node| (node, world.members(node))).collect();
        let text =
            format!("not one cluster {RECOVERY_TIMEOUT:?} after healing, without help: {sets:?}");
        world.report(Violation::new(ViolationKind::Membership, world.now(), None, text));
    }
}

/// Whether several separate clusters would be a correct result: more than half of the nodes lost
/// their state, a join was lost because its node was dead, or the workload changed the membership.
fn may_stay_split(scenario: &Scenario, world: &World) -> bool {
    world.restarted_without_state() * 2 > scenario.nodes
        || world.hosts().iter().any(|host| host.env.lost_join)
        || changes_members(scenario)
}

/// Whether the workload makes nodes join, leave, be removed or disconnect.
fn changes_members(scenario: &Scenario) -> bool {
    let work = scenario.plan().work.into_iter().enumerate();
    let mut enabled = work.filter(|(number, _)| !scenario.without_work.contains(number));
    enabled.any(|(_, (_, work))| {
        matches!(
            work,
            Work::Join { .. } | Work::Leave { .. } | Work::Remove { .. } | Work::Disconnect { .. }
        )
    })
}

#[cfg(test)]
mod tests {
    use partisan_proto::Duration;
    use partisan_proto::wire::Frame;

    use super::*;
    use crate::network::rules::Verdict;
    use crate::world::WorldOptions;

    #[test]
    fn a_restarted_node_that_cannot_rejoin_is_reported() {
        let violations = |shut_out: bool| {
            let faults = vec![FaultClass::SharedName];
            let scenario = Scenario { nodes: 4, faults, ..Scenario::default() };
            let mut world = World::new(WorldOptions::default());
            world.add_nodes(4);
            (1..4).for_each(|node| _ = world.join(node, 0));
            world.run_for(Duration::from_secs(10));

            world.crash(2);
            if shut_out {
                world.rule(|frame| match frame.frame {
                    Frame::Hello(_) if frame.from == 2 || frame.to == 2 => Verdict::Drop,
                    _ => Verdict::Pass,
                });
            }

            rejoin(&scenario, &mut world);
            world.violations().iter().map(|violation| violation.kind).collect::<Vec<_>>()
        };

        assert_eq!(violations(false), []);
        assert_eq!(violations(true), [ViolationKind::Membership]);
    }
}
