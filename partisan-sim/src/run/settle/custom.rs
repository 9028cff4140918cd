//! Recovery of a custom overlay: it must reconnect, pass its own check, and heal itself.

use partisan_proto::Duration;
use partisan_proto::types::Ticket;

use super::{
    IDLE_PERIOD, OPERATOR_INTERVAL, PARTITION_DURATION, RECOVERY_TIMEOUT, has_half_open_connection,
    remove_dead_nodes, wait_for_joins, wait_until,
};
use crate::check::{Violation, ViolationKind, broadcast};
use crate::draw::Stream;
use crate::network::Death;
use crate::run::CustomOverlay;
use crate::world::World;

/// How long the nodes have to recover unaided from the random faults. After that the simulated
/// operator intervenes, because the components may be clusters that were never in contact.
const UNAIDED_TIMEOUT: Duration = Duration::from_secs(120);

/// Waits for the overlay to converge, may let a node leave, and checks that the overlay stays
/// valid. Then injects further faults to check that it heals itself.
pub(super) fn settle(
    world: &mut World,
    stream: &mut Stream,
    overlay: CustomOverlay,
    broadcasts: impl Fn(&mut World),
) {
    let mut cluster = Cluster { overlay, departed: None, leave: None };
    cluster.recover(world);
    let live: Vec<usize> = world.live().collect();
    // A join that is still in progress could bring the departed node back.
    let may_leave = wait_for_joins(world) && live.len() > 3;
    cluster.departed = (may_leave && stream.one_in(2)).then(|| live[stream.below(live.len())]);
    // Keep the reply, in case it is a refusal.
    world.record(true);
    cluster.leave = cluster.departed.map(|node| world.leave(node));
    cluster.recover(world);
    world.record(false);
    broadcasts(world);
    world.run_for(IDLE_PERIOD);
    // A single check may fail because a node is just dialing another.
    wait_until(world, OPERATOR_INTERVAL, |world| cluster.problem(world).is_none());
    cluster.report_violations(world, "");
    cluster.inject_faults(world, stream);
}

/// The live nodes that must form one overlay.
#[derive(Clone, Copy)]
struct Cluster {
    overlay: CustomOverlay,
    /// The node that has left.
    departed: Option<usize>,
    /// The command with which it was asked to.
    leave: Option<Ticket>,
}

impl Cluster {
    fn nodes(self, world: &World) -> Vec<usize> {
        world.live().filter(|node| Some(*node) != self.departed).collect()
    }

    fn is_converged(self, world: &World) -> bool {
        !has_half_open_connection(world) && self.problem(world).is_none()
    }

    /// Lets the nodes recover, with the operator's help if they need it.
    fn recover(self, world: &mut World) {
        wait_until(world, UNAIDED_TIMEOUT, |world| self.is_converged(world));
        let end = world.now() + RECOVERY_TIMEOUT;
        while world.now() < end && world.violations().is_empty() && !self.is_converged(world) {
            self.intervene(world);
            wait_until(world, OPERATOR_INTERVAL, |world| self.is_converged(world));
        }
        self.report_violations(world, "");
    }

    /// Acts as an operator: joins each component to the first one, and removes the dead nodes if
    /// the overlay cannot.
    fn intervene(self, world: &mut World) {
        if let [first, others @ ..] = &self.components(world)[..] {
            for component in others {
                world.record_intervention(&format!(
                    "joins node {} to node {}",
                    component[0], first[0]
                ));
                world.join(component[0], first[0]);
            }
        }
        if self.overlay.needs_operator && world.live().count() < world.hosts().len() {
            world.record_intervention("removes the dead nodes");
            remove_dead_nodes(world);
        }
    }

    /// May partition one node away for a while, then crashes one permanently. All nodes have been
    /// in contact by now, so an overlay that stays disconnected is at fault.
    fn inject_faults(self, world: &mut World, stream: &mut Stream) {
        let nodes = self.nodes(world);
        // Nodes without an address may be unable to reach each other, whatever the overlay does.
        if nodes.len() < 3 || !nodes.iter().all(|node| world.advertises_address(*node)) {
            return;
        }
        if stream.one_in(2) && world.violations().is_empty() {
            let node = choose(world, &nodes, stream);
            let others: Vec<_> = (0..world.hosts().len()).filter(|it| *it != node).collect();
            world.partition(&[&[node], &others]);
            world.run_for(PARTITION_DURATION);
            world.heal();
            self.heal(world, &format!("node {node} was cut off for {PARTITION_DURATION:?}"));
        }
        if world.violations().is_empty() {
            let node = choose(world, &nodes, stream);
            world.crash_as(node, if stream.one_in(2) { Death::Process } else { Death::Machine });
            self.heal(world, &format!("node {node} died"));
        }
    }

    fn heal(self, world: &mut World, fault: &str) {
        // Give the nodes time to detect the fault. Until then the overlay still looks connected.
        world.run_for(OPERATOR_INTERVAL);
        if self.overlay.needs_operator {
            return self.recover(world);
        }
        wait_until(world, RECOVERY_TIMEOUT, |world| self.is_converged(world));
        self.report_violations(
            world,
            &format!("not healed by itself {RECOVERY_TIMEOUT:?} after {fault}: "),
        );
    }

    /// Reports the current problem, if any, unless the world already has a violation.
    fn report_violations(self, world: &mut World, circumstances: &str) {
        if let Some(mut problem) = self.problem(world).filter(|_| world.violations().is_empty()) {
            problem.explanation.insert_str(0, circumstances);
            if let Some((node, ticket)) = self.departed.zip(self.leave)
                && let Some(Err(error)) = world.reply(node, ticket)
            {
                let cause =
                    format!("the manager of node {node} refused `Command::Leave` ({error}), so ");
                problem.explanation.insert_str(0, &cause);
            }
            world.report(problem);
        }
    }

    /// The connected components of the overlay, except that of the node that has left.
    fn components(self, world: &World) -> Vec<Vec<usize>> {
        let mut components = broadcast::components(world);
        components.retain(|component| component != self.departed.as_slice());
        components
    }

    fn problem(self, world: &World) -> Option<Violation> {
        let violation = |kind, text| Violation::new(kind, world.now(), None, text);
        let cluster_nodes = self.nodes(world);
        let components = self.components(world);
        if components != std::slice::from_ref(&cluster_nodes) {
            let text =
                format!("the connected components are {components:?} instead of {cluster_nodes:?}");
            return Some(violation(ViolationKind::Membership, text));
        }
        let check = |cluster: &[usize]| {
            let nodes = cluster.iter().filter_map(|node| world.hosts()[*node].node());
            (self.overlay.check)(&nodes.collect::<Vec<_>>()).err()
        };
        // The node that has left must also pass the check, as a cluster of its own.
        let text = check(&cluster_nodes).or_else(|| check(&[self.departed?]))?;
        Some(violation(ViolationKind::Views, text))
    }
}

/// Picks a random node or, half of the time, the node with the most neighbors (a likely hub).
fn choose(world: &World, nodes: &[usize], stream: &mut Stream) -> usize {
    let any = nodes[stream.below(nodes.len())];
    let neighbors = |node: &usize| world.hosts()[*node].node().map(|it| it.neighbors().len());
    nodes.iter().copied().max_by_key(neighbors).filter(|_| stream.one_in(2)).unwrap_or(any)
}
