//! Recovery of a custom overlay: it is connected again, passes its own check, and heals by itself.

use partisan_proto::Duration;

use super::{CUT_OFF, REST, REUNION, ROUND, end_joins, reach, remove_the_dead, severed};
use crate::check::{Violation, ViolationKind, broadcast};
use crate::draw::Stream;
use crate::network::Death;
use crate::run::CustomOverlay;
use crate::world::World;

/// How long the nodes have to recover by themselves from the drawn faults. After that the simulated
/// operator helps, since parts may be clusters that never met.
const BY_THEMSELVES: Duration = Duration::from_secs(120);

/// Waits for one sound overlay, perhaps lets a node leave, and checks that the overlay stays sound.
/// Then strikes it, to see that it heals.
pub(super) fn settle(
    world: &mut World,
    stream: &mut Stream,
    overlay: CustomOverlay,
    broadcasts: impl Fn(&mut World),
) {
    let mut cluster = Cluster { overlay, alone: None };
    cluster.recover(world);
    let live: Vec<usize> = world.live().collect();
    // A join that is still under way could bring the node back.
    let may_leave = end_joins(world) && live.len() > 3;
    cluster.alone = (may_leave && stream.one_in(2)).then(|| live[stream.below(live.len())]);
    if let Some(node) = cluster.alone {
        world.leave(node);
    }
    cluster.recover(world);
    broadcasts(world);
    world.run_for(REST);
    // A single check may fail because a node is just dialing another.
    reach(world, ROUND, |world| cluster.problem(world).is_none());
    cluster.judge(world, "");
    cluster.strike(world, stream);
}

/// The live nodes that must form one overlay.
#[derive(Clone, Copy)]
struct Cluster {
    overlay: CustomOverlay,
    /// The node that has left.
    alone: Option<usize>,
}

impl Cluster {
    fn nodes(self, world: &World) -> Vec<usize> {
        world.live().filter(|node| Some(*node) != self.alone).collect()
    }

    fn is_sound(self, world: &World) -> bool {
        !severed(world) && self.problem(world).is_none()
    }

    /// Lets the nodes recover, with the operator's help if they need it.
    fn recover(self, world: &mut World) {
        reach(world, BY_THEMSELVES, |world| self.is_sound(world));
        let end = world.now() + REUNION;
        while world.now() < end && world.violations().is_empty() && !self.is_sound(world) {
            self.help(world);
            reach(world, ROUND, |world| self.is_sound(world));
        }
        self.judge(world, "");
    }

    fn help(self, world: &mut World) {
        if let [first, others @ ..] = &self.parts(world)[..] {
            for part in others {
                world.note_help(&format!("joins node {} to node {}", part[0], first[0]));
                world.join(part[0], first[0]);
            }
        }
        if self.overlay.needs_operator && world.live().count() < world.hosts().len() {
            world.note_help("removes the dead nodes");
            remove_the_dead(world);
        }
    }

    /// Cuts a node off for a while, and lets one die for good. All nodes have met by now, so nothing
    /// excuses an overlay that stays apart.
    fn strike(self, world: &mut World, stream: &mut Stream) {
        let nodes = self.nodes(world);
        // Nodes without an address may be unable to reach each other, whatever the overlay does.
        if nodes.len() < 3 || !nodes.iter().all(|node| world.tells_address(*node)) {
            return;
        }
        if stream.one_in(2) && world.violations().is_empty() {
            let node = choose(world, &nodes, stream);
            let others: Vec<_> = (0..world.hosts().len()).filter(|it| *it != node).collect();
            world.partition(&[&[node], &others]);
            world.run_for(CUT_OFF);
            world.heal();
            self.heal(world, &format!("node {node} was cut off for {CUT_OFF:?}"));
        }
        if world.violations().is_empty() {
            let node = choose(world, &nodes, stream);
            world.crash_as(node, if stream.one_in(2) { Death::Process } else { Death::Machine });
            self.heal(world, &format!("node {node} died"));
        }
    }

    fn heal(self, world: &mut World, fault: &str) {
        // Some nodes still believe that they are connected.
        world.run_for(ROUND);
        if self.overlay.needs_operator {
            return self.recover(world);
        }
        reach(world, REUNION, |world| self.is_sound(world));
        self.judge(world, &format!("not healed by itself {REUNION:?} after {fault}: "));
    }

    fn judge(self, world: &mut World, circumstances: &str) {
        if let Some(mut problem) = self.problem(world).filter(|_| world.violations().is_empty()) {
            problem.explanation.insert_str(0, circumstances);
            world.report(problem);
        }
    }

    /// The connected parts of the overlay, but for the one of the node that has left.
    fn parts(self, world: &World) -> Vec<Vec<usize>> {
        let mut parts = broadcast::components(world);
        parts.retain(|part| part != self.alone.as_slice());
        parts
    }

    fn problem(self, world: &World) -> Option<Violation> {
        let violation = |kind, text| Violation::new(kind, world.now(), None, text);
        let together = self.nodes(world);
        let parts = self.parts(world);
        if parts != std::slice::from_ref(&together) {
            let text = format!("the parts are {parts:?} instead of {together:?}");
            return Some(violation(ViolationKind::Membership, text));
        }
        let check = |cluster: &[usize]| {
            let nodes = cluster.iter().filter_map(|node| world.hosts()[*node].node());
            (self.overlay.check)(&nodes.collect::<Vec<_>>()).err()
        };
        let text = check(&together).or_else(|| check(&[self.alone?]))?;
        Some(violation(ViolationKind::Views, text))
    }
}

/// Any node, or in half of the runs the one with the most neighbors, on which the most depends.
fn choose(world: &World, nodes: &[usize], stream: &mut Stream) -> usize {
    let any = nodes[stream.below(nodes.len())];
    let neighbors = |node: &usize| world.hosts()[*node].node().map(|it| it.neighbors().len());
    nodes.iter().copied().max_by_key(neighbors).filter(|_| stream.one_in(2)).unwrap_or(any)
}
