//! Checks that every monitor fires exactly once, with the correct reason.

use partisan_proto::interface::{Lane, ProcessAct};
use partisan_proto::internals::types::ordered::{OrderedMap, OrderedSet};
use partisan_proto::processes::Input;
use partisan_proto::types::{MonitorId, Reference, Serial, Target, Ticket};
use partisan_proto::{Action, ChannelId, Command, Event, ExitReason, NodeId, ProcessId, Signal};

use super::said::{Note, Road, Said};
use super::{Truth, TruthState, id, local};
use crate::check::{Checker, Violation, ViolationKind};
use crate::world::{Step, World};

/// A monitor fires at most once (safety), with the correct reason, and eventually does if its
/// target is gone (liveness). A monitor that its owner has removed never fires.
#[derive(Debug)]
pub struct Monitors {
    truth: Truth,
    open: OrderedMap<(usize, MonitorId), Watch>,
    spawning: OrderedMap<(usize, Ticket), (MonitorId, ProcessId)>,
    /// The canceled monitors, calls and timers, by owner. They must not signal anymore.
    ended: OrderedSet<(ProcessId, u64)>,
    /// The sequence number of the last message that each process sent.
    last_sent: OrderedMap<ProcessId, u64>,
}

#[derive(Debug)]
struct Watch {
    monitored: Monitored,
    since: u64,
    /// Whether the two nodes were connected when the monitor was created.
    connected: bool,
    /// Whether the target had already exited when the monitor was created.
    dead: bool,
    road: Road,
    /// The sequence number of the owner's last message before it created the monitor.
    after: u64,
    /// Whether a later message from the owner on the same lane reached the target while it ran.
    followed: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Monitored {
    Process(Target),
    Node(NodeId),
}

impl Monitored {
    const fn node(&self) -> NodeId {
        match self {
            Self::Process(target) => target.node(),
            Self::Node(node) => *node,
        }
    }
}

impl Monitors {
    /// Creates a checker that compares against this ground truth.
    #[must_use]
    pub fn new(truth: Truth) -> Self {
        let open = OrderedMap::new();
        let spawning = OrderedMap::new();
        let ended = OrderedSet::new();
        Self { truth, open, spawning, ended, last_sent: OrderedMap::new() }
    }

    /// Records a new monitor, with what is known about its target at this step.
    fn begin(
        &mut self,
        world: &World,
        node: usize,
        monitor: MonitorId,
        monitored: Monitored,
        lane: Lane,
    ) {
        let known = self.truth.known();
        let dead = matches!(&monitored, Monitored::Process(Target::Process(process))
            if !known.is_running(*process));
        let connected = known.is_up(world, node, monitored.node());
        let since = known.step();
        let road = Road { channel: lane.channel.0, key: lane.key };
        let after = self.last_sent.get(&local(world, node, monitor.owner)).copied().unwrap_or(0);

        let watch = Watch { monitored, since, connected, dead, road, after, followed: false };
        self.open.entry((node, monitor)).or_insert(watch);
    }

    /// Tracks the monitors that a process creates and removes.
    fn on_process_action(&mut self, world: &World, node: usize, owner: Serial, act: &ProcessAct) {
        let process = local(world, node, owner);
        if let ProcessAct::Ended(_) = act {
            return self.remove_owner(node, owner);
        }
        if !self.truth.known().is_running(process) {
            return;
        }

        match act {
            ProcessAct::Monitor { number, target, lane, .. } => {
                let monitor = MonitorId { owner, number: *number };
                self.begin(world, node, monitor, Monitored::Process(target.clone()), *lane);
            }
            ProcessAct::MonitorNode { number, node: monitored } => {
                let monitor = MonitorId { owner, number: *number };
                self.begin(world, node, monitor, Monitored::Node(*monitored), Lane::default());
            }
            ProcessAct::Demonitor { number }
            | ProcessAct::Abandon { number }
            | ProcessAct::CancelTimer { number } => {
                self.open.remove(&(node, MonitorId { owner, number: *number }));
                self.ended.insert((process, *number));
            }
            _ => {}
        }
    }

    /// Marks the monitors that a delivered message followed on the same lane.
    fn on_delivery(&mut self, world: &World, node: usize, note: &Note) {
        let Reference::Process(process) = &note.to else { return };
        let channels = &world.hosts()[node].env.config.channels;
        let channel = ChannelId(note.road.channel);
        let is_single_lane =
            channels.options(channel).is_some_and(|options| options.parallelism == 1);
        let ordered =
            (is_single_lane || note.road.key.is_some()) && !channels.is_monotonic(channel);
        if !ordered || !self.truth.known().is_running(*process) {
            return;
        }

        let monitored = Monitored::Process((*process).into());
        for ((owner, monitor), watch) in &mut self.open {
            watch.followed |= id(world, *owner) == note.from.node
                && monitor.owner == note.from.serial
                && watch.monitored == monitored
                && watch.road == note.road
                && watch.after < note.number;
        }
    }

    /// Whether the process is running and so gets its signals.
    fn is_running(&self, world: &World, node: usize, process: Serial) -> bool {
        self.truth.known().is_running(local(world, node, process))
    }

    fn remove_owner(&mut self, node: usize, owner: Serial) {
        self.open.retain(|(of, monitor), _| *of != node || monitor.owner != owner);
    }

    /// Checks a monitor's signal against the ground truth, and describes any mismatch.
    fn on_signal(
        &mut self,
        world: &World,
        node: usize,
        owner: Serial,
        signal: &Signal,
    ) -> Option<String> {
        let (number, monitored) = match signal {
            Signal::Down { number, target, .. } => (*number, Monitored::Process(target.clone())),
            Signal::NodeLost { number, node, .. } => (*number, Monitored::Node(*node)),
            _ => return None,
        };

        let Some(watch) = self.open.remove(&(node, MonitorId { owner, number })) else {
            return Some(format!("{owner:?} gets {signal:?}, but has no such monitor"));
        };
        if watch.monitored != monitored {
            return Some(format!("{owner:?} gets {signal:?}, but monitors {:?}", watch.monitored));
        }

        let known = self.truth.known();
        let is_justified = match signal {
            Signal::Down { target, reason, .. } => {
                watch.allows(world, node, &known, target, reason)
            }
            _ => watch.lost(world, node, &known),
        };
        (!is_justified)
            .then(|| format!("{owner:?} gets {signal:?}, which is not justified for {watch:?}"))
    }
}

impl Watch {
    /// Whether the monitored session, or a message that waited for it, was really lost.
    fn lost(&self, world: &World, node: usize, known: &TruthState) -> bool {
        let peer = self.monitored.node();
        let is_disconnected = !self.connected || known.lost_since(node, peer, self.since);
        peer != id(world, node) && (is_disconnected || known.is_dropping(node, peer))
    }

    /// Whether the ground truth justifies a `Down` signal with this reason.
    fn allows(
        &self,
        world: &World,
        node: usize,
        known: &TruthState,
        target: &Target,
        reason: &ExitReason,
    ) -> bool {
        let is_local = target.node() == id(world, node);
        let dead = match target {
            // A remote process may also have exited while the monitor request was in flight.
            Target::Process(process) => self.dead || !is_local && !known.is_running(*process),
            Target::Name(..) => known.was_absent_since(target, self.since),
        };
        // Lanes are FIFO, so a process that received a later message was alive when the monitor
        // request arrived. `NoProcess` would then be wrong.
        let followed = self.followed && !known.lost_since(node, target.node(), self.since);
        let is_absent = *reason == ExitReason::NoProcess && dead && !followed;
        let channel = ChannelId(self.road.channel);
        let is_in_doubt = known.broken_lanes.is_in_doubt(world, node, target.node(), channel);
        let lost =
            *reason == ExitReason::NoConnection && (is_in_doubt || self.lost(world, node, known));
        // Only a monitor that was created before the exit can report the real exit reason.
        is_absent || lost || !self.dead && known.has_exited_with(target, reason)
    }
}

impl Checker for Monitors {
    fn on_step(&mut self, step: &Step<'_>, world: &World, found: &mut Vec<Violation>) {
        // Record what the node was asked to do.
        match step.told {
            Some(Event::Process { process, act }) => {
                self.on_process_action(world, step.node, *process, act)
            }
            Some(Event::Command { ticket, command: Command::Spawn { process, options } }) => {
                if let Some(monitor) = options.monitor {
                    let child = local(world, step.node, *process);
                    self.spawning.insert((step.node, *ticket), (monitor, child));
                }
            }
            Some(Event::Command { command: Command::Send(send), .. }) => {
                if let Some(Said::Note(note)) = Said::read(&send.payload) {
                    self.last_sent.insert(note.from, note.number);
                }
            }
            _ => {}
        }

        // Follow what it did, and check each signal that a running process gets.
        for action in step.actions {
            match action {
                Action::Deliver(delivery) => {
                    if let Some(Said::Note(note)) = Said::read(&delivery.payload) {
                        self.on_delivery(world, step.node, &note);
                    }
                }
                Action::Reply { ticket, result } => {
                    if let Some((monitor, child)) = self.spawning.remove(&(step.node, *ticket))
                        && result.is_ok()
                        && self.truth.known().is_running(local(world, step.node, monitor.owner))
                    {
                        let child = Monitored::Process(child.into());
                        self.begin(world, step.node, monitor, child, Lane::default());
                    }
                }
                Action::Signal { process, signal }
                    if self.is_running(world, step.node, *process) =>
                {
                    if let Some(text) = self.on_signal(world, step.node, *process, signal) {
                        let kind = ViolationKind::Monitor;
                        found.push(Violation::new(kind, step.now, Some(step.node), text));
                    }
                }
                Action::End { process, .. } => self.remove_owner(step.node, *process),
                _ => {}
            }
        }
    }

    fn on_input(
        &mut self,
        world: &World,
        node: usize,
        (process, input): (ProcessId, &Input),
        found: &mut Vec<Violation>,
    ) {
        let Input::Signal(
            signal @ (Signal::Down { number, .. }
            | Signal::NodeLost { number, .. }
            | Signal::Answer { number, .. }
            | Signal::Timer { number, .. }),
        ) = input
        else {
            return;
        };
        if self.ended.contains(&(process, *number)) {
            let text = format!("{process:?} gets {signal:?} after it canceled that signal");
            found.push(Violation::new(ViolationKind::Monitor, world.now(), Some(node), text));
        }
    }

    fn on_crash(&mut self, _: &World, node: usize) {
        self.open.retain(|(of, _), _| *of != node);
        self.spawning.retain(|(of, _), _| *of != node);
    }

    fn at_rest(&mut self, world: &World, found: &mut Vec<Violation>) {
        let known = self.truth.known();
        for ((node, monitor), watch) in &self.open {
            let dead =
                matches!(&watch.monitored, Monitored::Process(target) if known.is_absent(target));
            if dead || !known.is_up(world, *node, watch.monitored.node()) {
                let text = format!("{monitor:?} never fired for {:?}", watch.monitored);
                let kind = ViolationKind::Untold;
                found.push(Violation::new(kind, world.now(), Some(*node), text));
            }
        }
    }
}
