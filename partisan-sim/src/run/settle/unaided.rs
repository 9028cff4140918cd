//! A cluster whose nodes have all restarted must become one cluster again without an operator.

use partisan_proto::config::ManagerConfig;

use super::{LARGE, REUNION, ROUND, agreed, reach, severed, strangers};
use crate::check::{Violation, ViolationKind, hyparview};
use crate::run::Scenario;
use crate::run::fault::FaultClass;
use crate::run::workload::Work;
use crate::world::{Restart, World};

/// The faults after which nodes restart with a change.
const CHANGING: [FaultClass; 5] = [
    FaultClass::SharedName,
    FaultClass::LostState,
    FaultClass::Addresses,
    FaultClass::Clock,
    FaultClass::Absence,
];

/// Restarts every dead node and checks that all live nodes find each other.
///
/// Does nothing if an application changed the membership, if a join was lost because its node was
/// dead, or if more than half of the nodes lost their state. In these cases several clusters are a
/// correct result.
pub(super) fn reunite(scenario: &Scenario, world: &mut World) {
    if !scenario.faults.iter().any(|class| CHANGING.contains(class))
        || scenario.overlay.is_some()
        || scenario.nodes > LARGE
        || world.restarted_without_state() * 2 > scenario.nodes
        || world.hosts().iter().any(|host| host.rest.lost_join)
        || changes_members(scenario)
    {
        return;
    }
    let united: fn(&World) -> bool = match &scenario.manager {
        ManagerConfig::HyParView(_) => |world| hyparview::parts(world).len() <= 1,
        manager if manager.is_full_mesh() => |world| strangers(world).is_empty() && agreed(world),
        _ => return,
    };
    for node in 0..world.hosts().len() {
        world.restart(node, Restart { keep_state: true, new_address: false });
    }
    for node in 0..world.hosts().len() {
        // The peers cannot find a node that moved, that advertises no address or that they have
        // forgotten, and the node may not know their addresses. A node that died before its first
        // join knows no other node.
        let findable =
            world.tells_address(node) && (!world.has_moved(node) || world.knows_unmoved_node(node));
        let host = &world.hosts()[node].rest;
        if !findable || !host.knew_members || !world.is_remembered(node) {
            world.join_all(node);
        }
    }
    // Some nodes still believe that they are connected to dead ones.
    world.run_for(ROUND);
    let good = |world: &World| !severed(world) && united(world);
    reach(world, REUNION, good);
    if world.violations().is_empty() && !good(world) {
        let sets: Vec<_> = world.live().map(|node| (node, world.members(node))).collect();
        let text = format!("not one cluster {REUNION:?} after healing, without help: {sets:?}");
        world.report(Violation::new(ViolationKind::Membership, world.now(), None, text));
    }
}

/// Whether an application makes nodes join, leave, be removed or disconnect.
fn changes_members(scenario: &Scenario) -> bool {
    let work = scenario.plan().work.into_iter().enumerate();
    let mut left = work.filter(|(number, _)| !scenario.without_work.contains(number));
    left.any(|(_, (_, work))| {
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
        let left = |shut_out: bool| {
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
            reunite(&scenario, &mut world);
            world.violations().iter().map(|violation| violation.kind).collect::<Vec<_>>()
        };
        assert_eq!(left(false), []);
        assert_eq!(left(true), [ViolationKind::Membership]);
    }
}
