//! Checks the `NodeUp` and `NodeDown` signals that subscribed processes receive.

use partisan_proto::interface::ProcessAct;
use partisan_proto::internals::types::ordered::{OrderedMap, OrderedSet};
use partisan_proto::types::{Instance, Serial};
use partisan_proto::{Action, Event, ExitReason, NodeId, Signal};

use super::{Truth, local};
use crate::check::{Checker, Violation, ViolationKind};
use crate::world::{Step, World};

/// Checks that `NodeUp` and `NodeDown` alternate for each subscriber, and that `NodeDown` follows
/// the `Down` signals for that node's processes.
#[doc(alias = "node monitor checker")]
#[derive(Debug)]
pub struct NodeNews {
    truth: Truth,
    /// The nodes that are up according to the signals that each subscriber got.
    believed: OrderedMap<(usize, Serial), OrderedSet<Instance>>,
}

impl NodeNews {
    /// Creates a checker that compares against this ground truth.
    #[must_use]
    pub const fn new(truth: Truth) -> Self {
        Self { truth, believed: OrderedMap::new() }
    }

    fn on_process_action(&mut self, world: &World, node: usize, process: Serial, act: &ProcessAct) {
        match act {
            ProcessAct::MonitorNodes(filter)
                if self.truth.known().is_running(local(world, node, process)) =>
            {
                // With `present`, the subscriber gets a `NodeUp` for each existing session.
                let up = if filter.present { OrderedSet::new() } else { sessions(world, node) };
                self.believed.entry((node, process)).or_insert(up);
            }
            ProcessAct::DemonitorNodes(_) | ProcessAct::Ended(_) => {
                self.believed.remove(&(node, process));
            }
            _ => {}
        }
    }

    /// Checks a node signal against the subscriber's state, and describes any mismatch.
    fn on_signal(&mut self, node: usize, process: Serial, signal: &Signal) -> Option<&'static str> {
        let (Signal::NodeUp { instance, .. } | Signal::NodeDown { instance, .. }) = signal else {
            return None;
        };
        let Some(believed) = self.believed.get_mut(&(node, process)) else {
            return Some("without a subscription");
        };
        match signal {
            Signal::NodeUp { .. } => {
                (!believed.insert(*instance)).then_some("but the node was up already")
            }
            _ => (!believed.remove(instance)).then_some("but the node was not up"),
        }
    }
}

/// The incarnations of other nodes that a node is connected to.
fn sessions(world: &World, node: usize) -> OrderedSet<Instance> {
    let peers = world.hosts()[node].node().map(|node| node.routes().peers());
    peers.into_iter().flatten().map(|peer| peer.instance).collect()
}

impl Checker for NodeNews {
    fn on_step(&mut self, step: &Step<'_>, world: &World, found: &mut Vec<Violation>) {
        if let Some(Event::Process { process, act }) = step.told {
            self.on_process_action(world, step.node, *process, act);
        }

        let mut down: OrderedSet<(Serial, NodeId)> = OrderedSet::new();
        for action in step.actions {
            match action {
                Action::End { process, .. } => _ = self.believed.remove(&(step.node, *process)),
                Action::Signal { process, signal } => {
                    let mut problem = self.on_signal(step.node, *process, signal);
                    match signal {
                        Signal::NodeDown { instance, .. } => {
                            down.insert((*process, instance.node));
                        }
                        // The `Down` signals for a node's processes must precede its `NodeDown`.
                        Signal::Down { target, reason: ExitReason::NoConnection, .. }
                            if down.contains(&(*process, target.node())) =>
                        {
                            problem = Some("after the node itself");
                        }
                        _ => {}
                    }

                    if let Some(problem) = problem {
                        let text = format!("{process:?} gets {signal:?}, {problem}");
                        let kind = ViolationKind::Alternation;
                        found.push(Violation::new(kind, step.now, Some(step.node), text));
                    }
                }
                _ => {}
            }
        }
    }

    fn on_crash(&mut self, _: &World, node: usize) {
        self.believed.retain(|(of, _), _| *of != node);
    }

    fn at_rest(&mut self, world: &World, found: &mut Vec<Violation>) {
        for ((node, process), believed) in &self.believed {
            let up = sessions(world, *node);
            if *believed != up {
                let text = format!(
                    "{process:?} missed a node signal: it has {believed:?}, but {up:?} are up"
                );
                let kind = ViolationKind::Untold;
                found.push(Violation::new(kind, world.now(), Some(*node), text));
            }
        }
    }
}
