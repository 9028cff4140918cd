//! Checkers for processes, calls and reliable messages. They check each step of the [process
//! workload](crate::run::workload::processes), and the state of the quiescent cluster.
//!
//! The checkers see all nodes at once. They share a [`Truth`], which records the real exit reasons
//! of processes and the lost sessions. It must be added to the world before the checkers that use
//! it.

mod acknowledged;
mod broken_lanes;
mod calls;
mod causal;
mod exit_order;
mod exits;
mod fifo;
mod lanes;
pub mod links;
mod monitors;
mod names;
mod nodes;
mod ordered;
mod references;
pub(crate) mod said;
mod series;

pub use acknowledged::Acknowledged;
pub use calls::Outcomes;
pub use causal::Causality;
pub use exit_order::ExitOrder;
pub use exits::Exits;
pub use fifo::Fifo;
pub use monitors::Monitors;
pub use nodes::NodeNews;
pub use ordered::Ordered;
pub use references::References;

use std::cell::{Ref, RefCell};
use std::rc::Rc;

use partisan_proto::interface::ProcessAct;
use partisan_proto::internals::types::ordered::{OrderedMap, OrderedSet};
use partisan_proto::types::{ConnectionId, Serial, Target, Ticket};
use partisan_proto::{
    Action, Command, Event, ExitReason, Incarnation, Node, NodeId, Notification, ProcessId, Signal,
};

use self::broken_lanes::BrokenLanes;
use self::lanes::Lanes;
use self::names::Names;
use super::{Checker, Violation};
use crate::world::{Step, World};

/// Adds all process checkers, and `truth`, which records the ground truth for them.
pub fn watch(world: &mut World, truth: &Truth) {
    world.check(truth.clone());
    world.check(Monitors::new(truth.clone()));
    world.check(Exits::new(truth.clone()));
    world.check(Outcomes::new(truth.clone()));
    world.check(NodeNews::new(truth.clone()));
    world.check(References::default());
    world.check(Fifo::default());
    world.check(ExitOrder::new(truth.clone()));
    world.check(Acknowledged::default());
    world.check(Causality::default());
    world.check(Ordered::default());
}

/// The ground truth: every process that ever ran, how it exited, and which sessions were lost.
/// Clones share their state.
#[doc(alias("ground truth", "oracle"))]
#[derive(Clone, Debug, Default)]
pub struct Truth(Rc<RefCell<TruthState>>);

/// The state of a [`Truth`].
#[derive(Debug, Default)]
pub(super) struct TruthState {
    /// The number of steps so far.
    step: u64,
    states: OrderedMap<ProcessId, State>,
    spawning: OrderedMap<(usize, Ticket), ProcessId>,
    /// The last step in which a node lost its session, by node and peer.
    lost: OrderedMap<(usize, NodeId), u64>,
    /// The last step in which a node dropped messages that had waited, by node and peer.
    dropped: OrderedMap<(usize, NodeId), u64>,
    /// Each node's sessions on demand, and how many of them it has closed for being idle.
    on_demand: OrderedMap<usize, (Vec<(NodeId, ConnectionId)>, u64)>,
    names: Names,
    lanes: Lanes,
    broken_lanes: BrokenLanes,
    /// The last step in which a node was at its limit of concurrently served requests.
    at_capacity: OrderedMap<NodeId, u64>,
    /// The (receiver, sender) pairs of all delivered exit signals.
    exit_signals: OrderedSet<(ProcessId, ProcessId)>,
}

/// The state of a process.
#[derive(Clone, Debug, PartialEq, Eq)]
enum State {
    Running,
    Ended(ExitReason),
    /// The node of the process died.
    Lost,
}

impl Truth {
    /// Whether `process` received an exit signal from `of`.
    #[must_use]
    pub fn heard_of_exit(&self, process: ProcessId, of: ProcessId) -> bool {
        self.0.borrow().exit_signals.contains(&(process, of))
    }

    pub(super) fn known(&self) -> Ref<'_, TruthState> {
        self.0.borrow()
    }
}

impl TruthState {
    pub(super) const fn step(&self) -> u64 {
        self.step
    }

    pub(super) fn is_running(&self, process: ProcessId) -> bool {
        self.states.get(&process) == Some(&State::Running)
    }

    /// Whether the target process, or any past holder of the target name, exited with this reason.
    pub(super) fn has_exited_with(&self, target: &Target, reason: &ExitReason) -> bool {
        let ended = |state: &State| matches!(state, State::Ended(why) if why == reason);
        match target {
            Target::Process(process) => self.states.get(process).is_some_and(ended),
            Target::Name(node, name) => {
                let mut holders = self.names.holders(*node, name);
                holders.any(|process| self.states.get(&process).is_some_and(ended))
            }
        }
    }

    /// Whether the target was not a running process at some time since this step.
    pub(super) fn was_absent_since(&self, target: &Target, step: u64) -> bool {
        match target {
            Target::Process(process) => !self.is_running(*process),
            Target::Name(node, name) => self.names.was_free_since(*node, name, step),
        }
    }

    /// Whether the target is not a running process now.
    pub(super) fn is_absent(&self, target: &Target) -> bool {
        match target {
            Target::Process(process) => !self.is_running(*process),
            Target::Name(node, name) => self.names.is_free(*node, name),
        }
    }

    fn of(&self, node: NodeId) -> impl Iterator<Item = (&ProcessId, &State)> {
        let first = ProcessId { node, birth: Incarnation::NONE, serial: Serial(0) };
        self.states.range(first..).take_while(move |(process, _)| process.node == node)
    }

    /// Whether a node is connected to another one, or both are the same. A session that is being
    /// closed does not count.
    pub(super) fn is_up(&self, world: &World, node: usize, peer: NodeId) -> bool {
        let here = world.hosts()[node].node();
        id(world, node) == peer || here.is_some_and(|node| node.routes().session(peer).is_some())
    }

    /// Whether a node has lost its session with `peer` since this step.
    pub(super) fn lost_since(&self, node: usize, peer: NodeId, step: u64) -> bool {
        self.lost.get(&(node, peer)).is_some_and(|lost| *lost >= step)
    }

    /// Whether a node drops messages for `peer` in this step, which monitors and links must report.
    pub(super) fn is_dropping(&self, node: usize, peer: NodeId) -> bool {
        self.dropped.get(&(node, peer)) == Some(&self.step())
    }

    /// Whether a node lost a connection to another one since this step.
    pub(super) fn broke_since(&self, node: usize, peer: NodeId, step: u64) -> bool {
        self.lanes.broke_since(node, peer, step)
    }

    /// Whether a node was at its limit of served requests at some time since this step.
    pub(super) fn was_full_since(&self, node: NodeId, step: u64) -> bool {
        self.at_capacity.get(&node).is_some_and(|at_capacity| *at_capacity >= step)
    }

    /// Records the sessions on demand that a node lost in this step. It compares the routes with
    /// those of the previous step, because these sessions cause no notifications.
    fn record_sessions_on_demand(&mut self, number: usize, node: &Node) {
        let routes = node.routes();
        let sessions = routes.on_demand().map(|it| (it.instance.node, it.anchor)).collect();
        let idle = node.counters().on_demand.idle;
        let (before, idle_before) =
            self.on_demand.insert(number, (sessions, idle)).unwrap_or_default();
        for (peer, anchor) in before {
            // A session is lost if it is gone or was replaced, unless the node closed an idle one.
            if idle == idle_before && routes.session(peer).is_none_or(|it| it.anchor != anchor) {
                self.lost.insert((number, peer), self.step);
            }
        }
    }

    fn end(&mut self, process: ProcessId, state: State) {
        self.names.end(process);
        if let Some(known) = self.states.get_mut(&process)
            && *known == State::Running
        {
            *known = state;
        }
    }
}

impl Checker for Truth {
    fn on_step(&mut self, step: &Step<'_>, world: &World, _: &mut Vec<Violation>) {
        let mut known = self.0.borrow_mut();
        known.step += 1;
        let now = known.step;
        known.names.on_command(step, world);
        known.lanes.on_step(step, world, now);
        known.broken_lanes.on_step(step, world);

        // Record the step's input.
        match step.told {
            Some(Event::Command { ticket, command: Command::Spawn { process, .. } }) => {
                let process = local(world, step.node, *process);
                known.spawning.insert((step.node, *ticket), process);
            }
            Some(Event::Process { process, act }) => {
                if let ProcessAct::Ended(reason) = &**act {
                    let process = local(world, step.node, *process);
                    known.end(process, State::Ended(reason.clone()));
                }
            }
            _ => {}
        }

        // Record the node's state after the step.
        if let Some(node) = world.hosts()[step.node].node()
            && let (_, served_requests) = node.calls()
            && served_requests >= node.config().calls.max_served
        {
            known.at_capacity.insert(id(world, step.node), now);
        }
        if let Some(node) = world.hosts()[step.node].node()
            && node.config().on_demand.enabled
        {
            known.record_sessions_on_demand(step.node, node);
        }

        // Record the step's output.
        for action in step.actions {
            match action {
                Action::Reply { ticket, result } => {
                    known.names.on_reply((step.node, *ticket), result.is_ok(), now);
                    if let Some(process) = known.spawning.remove(&(step.node, *ticket))
                        && result.is_ok()
                    {
                        known.states.insert(process, State::Running);
                    }
                }
                Action::End { process, reason } => {
                    let process = local(world, step.node, *process);
                    known.end(process, State::Ended(reason.clone()));
                }
                Action::Signal { process, signal: Signal::Exit { from, .. } } => {
                    known.exit_signals.insert((local(world, step.node, *process), *from));
                }
                Action::Notify(Notification::MessagesDropped { node, .. }) => {
                    known.dropped.insert((step.node, *node), now);
                }
                Action::Notify(Notification::NodeDown { instance, .. }) => {
                    known.lost.insert((step.node, instance.node), now);
                }
                _ => {}
            }
        }
    }

    fn on_crash(&mut self, world: &World, node: usize) {
        let mut known = self.0.borrow_mut();
        let gone: Vec<ProcessId> = known.of(id(world, node)).map(|(process, _)| *process).collect();
        gone.into_iter().for_each(|process| known.end(process, State::Lost));
        known.spawning.retain(|(spawner, _), _| *spawner != node);
        known.names.on_crash(node);
        known.lanes.on_crash(node);
        known.broken_lanes.on_crash(node);
    }
}

fn id(world: &World, node: usize) -> NodeId {
    world.hosts()[node].name().id()
}

/// The ID of the process with this serial number on a node, since the node's last start.
fn local(world: &World, node: usize, serial: Serial) -> ProcessId {
    ProcessId { node: id(world, node), birth: world.hosts()[node].env.birth, serial }
}

/// Whether the target can be this process.
fn may_be(target: &Target, process: ProcessId) -> bool {
    match target {
        Target::Process(named) => *named == process,
        Target::Name(node, _) => *node == process.node,
    }
}
