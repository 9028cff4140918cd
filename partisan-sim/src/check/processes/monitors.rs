//! Every monitor fires exactly once, with a true reason.

use partisan_proto::interface::Lane;
use partisan_proto::processes::Input;
use partisan_proto::types::ordered::{OrderedMap, OrderedSet};
use partisan_proto::types::{MonitorId, Reference};
use partisan_proto::{
    Action, ChannelId, Command, Event, ExitReason, NodeId, ProcessAct, ProcessId, Serial, Signal,
    Target, Ticket,
};

use super::said::{Note, Road, Said};
use super::{Known, Truth, id, local};
use crate::check::{Checker, Violation, ViolationKind};
use crate::world::{Step, World};

/// Each monitor fires at most once at any time and exactly once in the end, with a true reason. A
/// monitor that its owner has ended does not fire.
#[derive(Debug)]
pub struct Monitors {
    truth: Truth,
    open: OrderedMap<(usize, MonitorId), Watch>,
    spawning: OrderedMap<(usize, Ticket), (MonitorId, ProcessId)>,
    /// The numbers that must not appear in signals any more, by owner.
    ended: OrderedSet<(ProcessId, u64)>,
    /// The number of the last note that each process sent.
    noted: OrderedMap<ProcessId, u64>,
}

#[derive(Debug)]
struct Watch {
    monitored: Monitored,
    since: u64,
    /// Whether the owner's node was connected to the monitored node at the start.
    connected: bool,
    /// Whether the process was dead at the start.
    dead: bool,
    road: Road,
    /// The number of the last note that the owner had sent before.
    after: u64,
    /// Whether the process, while it lived, got a later note of the owner on the same lane.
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
    /// Creates a checker that uses this record of what really happened.
    #[must_use]
    pub fn new(truth: Truth) -> Self {
        let open = OrderedMap::new();
        let spawning = OrderedMap::new();
        let ended = OrderedSet::new();
        Self { truth, open, spawning, ended, noted: OrderedMap::new() }
    }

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
            if !known.lives(*process));
        let connected = known.is_up(world, node, monitored.node());
        let since = known.step();
        let road = Road { channel: lane.channel.0, key: lane.key };
        let after = self.noted.get(&local(world, node, monitor.owner)).copied().unwrap_or(0);
        let watch = Watch { monitored, since, connected, dead, road, after, followed: false };
        self.open.entry((node, monitor)).or_insert(watch);
    }

    /// Handles an act of a process.
    fn acted(&mut self, world: &World, node: usize, owner: Serial, act: &ProcessAct) {
        let process = local(world, node, owner);
        if let ProcessAct::Ended(_) = act {
            return self.forget(node, owner);
        }
        if !self.truth.known().lives(process) {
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

    /// Handles a message that arrived at the node of its receiver.
    fn followed(&mut self, world: &World, node: usize, note: &Note) {
        let Reference::Process(process) = &note.to else { return };
        let channels = &world.hosts()[node].rest.config.channels;
        let channel = ChannelId(note.road.channel);
        let one = channels.options(channel).is_some_and(|options| options.parallelism == 1);
        let ordered = (one || note.road.key.is_some()) && !channels.is_monotonic(channel);
        if !ordered || !self.truth.known().lives(*process) {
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
    fn hears(&self, world: &World, node: usize, process: Serial) -> bool {
        self.truth.known().lives(local(world, node, process))
    }

    fn forget(&mut self, node: usize, owner: Serial) {
        self.open.retain(|(of, monitor), _| *of != node || monitor.owner != owner);
    }

    /// Handles a signal of a monitor. Returns what is wrong with it, if anything is.
    fn told(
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
        let fits = match signal {
            Signal::Down { target, reason, .. } => {
                watch.allows(world, node, &known, target, reason)
            }
            _ => watch.lost(world, node, &known),
        };
        (!fits).then(|| format!("{owner:?} gets {signal:?}, which is false for {watch:?}"))
    }
}

impl Watch {
    /// Whether the monitored session was really lost.
    fn lost(&self, world: &World, node: usize, known: &Known) -> bool {
        let peer = self.monitored.node();
        let cut = !self.connected || known.lost_since(node, peer, self.since);
        peer != id(world, node) && cut
    }

    fn allows(
        &self,
        world: &World,
        node: usize,
        known: &Known,
        target: &Target,
        reason: &ExitReason,
    ) -> bool {
        let own = target.node() == id(world, node);
        let dead = match target {
            Target::Process(process) => self.dead || !own && !known.lives(*process),
            Target::Name(..) => known.was_nobody_since(target, self.since),
        };
        // A process that got a later message was there when the monitor came.
        let followed = self.followed && !known.lost_since(node, target.node(), self.since);
        let nobody = *reason == ExitReason::NoProcess && dead && !followed;
        let lost = *reason == ExitReason::NoConnection && self.lost(world, node, known);
        nobody || lost || !self.dead && known.ended_for(target, reason)
    }
}

impl Checker for Monitors {
    fn on_step(&mut self, step: &Step<'_>, world: &World, found: &mut Vec<Violation>) {
        match step.told {
            Some(Event::Process { process, act }) => self.acted(world, step.node, *process, act),
            Some(Event::Command { ticket, command: Command::Spawn { process, options } }) => {
                if let Some(monitor) = options.monitor {
                    let child = local(world, step.node, *process);
                    self.spawning.insert((step.node, *ticket), (monitor, child));
                }
            }
            Some(Event::Command { command: Command::Send(send), .. }) => {
                if let Some(Said::Note(note)) = Said::read(&send.payload) {
                    self.noted.insert(note.from, note.number);
                }
            }
            _ => {}
        }
        for action in step.actions {
            match action {
                Action::Deliver(delivery) => {
                    if let Some(Said::Note(note)) = Said::read(&delivery.payload) {
                        self.followed(world, step.node, &note);
                    }
                }
                Action::Reply { ticket, result } => {
                    if let Some((monitor, child)) = self.spawning.remove(&(step.node, *ticket))
                        && result.is_ok()
                        && self.truth.known().lives(local(world, step.node, monitor.owner))
                    {
                        let child = Monitored::Process(child.into());
                        self.begin(world, step.node, monitor, child, Lane::default());
                    }
                }
                Action::Signal { process, signal } if self.hears(world, step.node, *process) => {
                    if let Some(text) = self.told(world, step.node, *process, signal) {
                        let kind = ViolationKind::Monitor;
                        found.push(Violation::new(kind, step.now, Some(step.node), text));
                    }
                }
                Action::End { process, .. } => self.forget(step.node, *process),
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
            let text = format!("{process:?} gets {signal:?} after it ended the subscription");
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
                matches!(&watch.monitored, Monitored::Process(target) if known.is_nobody(target));
            if dead || !known.is_up(world, *node, watch.monitored.node()) {
                let text = format!("{monitor:?} never fired for {:?}", watch.monitored);
                let kind = ViolationKind::Untold;
                found.push(Violation::new(kind, world.now(), Some(*node), text));
            }
        }
    }
}
