//! Faults as plain values. The schedule is generated from the seed before the run starts.

pub(crate) mod draw;

pub use draw::FaultClass;
pub(crate) use draw::draw_faults;

use partisan_proto::wire::Destination;
use partisan_proto::{Duration, Instant};

use crate::network::{Bandwidth, Cut, Death};
use crate::run::workload::Work;
use crate::world::{Restart, World};

/// A fault and its duration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Fault {
    /// A node crashes, and may restart.
    Crash {
        /// The node.
        node: usize,
        /// How its peers detect the crash.
        death: Death,
        /// The downtime and the kind of restart. If `None`, the node stays down until all faults
        /// are healed.
        restart: Option<(Duration, Restart)>,
    },
    /// A node is paused.
    Pause {
        /// The node.
        node: usize,
        /// For how long.
        span: Duration,
    },
    /// Groups of nodes cannot reach each other.
    Partition {
        /// The groups.
        groups: Vec<Vec<usize>>,
        /// Whether both directions are blocked. If not, only packets from the first group to the
        /// others are lost.
        symmetric: bool,
        /// For how long.
        span: Duration,
    },
    /// All connections between two nodes fail.
    CutConnection {
        /// One node.
        a: usize,
        /// The other node.
        b: usize,
        /// How the connections fail.
        how: Cut,
    },
    /// One of the connections between two nodes fails.
    CutOne {
        /// One node.
        a: usize,
        /// The other node.
        b: usize,
        /// Selects the connection.
        pick: usize,
        /// How the connection fails.
        how: Cut,
    },
    /// Dials to a node are refused.
    RefuseDials {
        /// The node.
        node: usize,
        /// For how long.
        span: Duration,
    },
    /// Dials to a node are silently dropped.
    BlackHole {
        /// The node.
        node: usize,
        /// For how long.
        span: Duration,
    },
    /// Open connections in one direction stall.
    #[doc(alias = "stall")]
    Clog {
        /// The sender.
        from: usize,
        /// The receiver.
        to: usize,
        /// For how long.
        span: Duration,
    },
    /// Connections in one direction are slow.
    Slow {
        /// The sender.
        from: usize,
        /// The receiver.
        to: usize,
        /// The remaining speed.
        bytes_per_second: u64,
        /// For how long.
        span: Duration,
    },
    /// A link has a low bandwidth, and a long message is sent over it.
    LongMessage {
        /// The sender.
        from: usize,
        /// The receiver.
        to: usize,
        /// The length of the message in bytes.
        length: u32,
        /// The bandwidth of the link.
        bandwidth: Bandwidth,
        /// For how long the bandwidth is limited.
        span: Duration,
    },
    /// The application on a node does not read its inbox.
    PauseReceiver {
        /// The node.
        node: usize,
        /// For how long.
        span: Duration,
    },
    /// A node crashes and later restarts, optionally with a clock jump or a new join.
    #[doc(alias = "crash and restart")]
    Return {
        /// The node.
        node: usize,
        /// How its peers detect the crash.
        death: Death,
        /// How long the node is down.
        away: Duration,
        /// How the node restarts.
        how: Restart,
        /// A jump of the node's wall clock during the downtime: forward if `true`, else backward.
        clock: Option<(bool, Duration)>,
        /// Whether the node then joins through the DNS name that resolves to any live node.
        joins: bool,
    },
    /// Nodes crash at the same time, keep their state, and restart with each other's addresses.
    SwapAddresses {
        /// The nodes.
        nodes: Vec<usize>,
        /// How long they are down.
        away: Duration,
    },
    /// All nodes crash at the same time, keep their state, and restart at new addresses.
    Renumber {
        /// How long they are down.
        away: Duration,
    },
    /// A node crashes in the middle of a step, so only a prefix of its actions is performed.
    #[doc(alias = "crash mid-step")]
    DieHalfway {
        /// The node.
        node: usize,
        /// Selects the last action.
        last: usize,
        /// How long the node is down.
        away: Duration,
    },
    /// The wall clock of a running node jumps.
    #[doc(alias = "clock jump")]
    TurnClock {
        /// The node.
        node: usize,
        /// Whether the clock jumps forward rather than backward.
        ahead: bool,
        /// How far.
        by: Duration,
    },
    /// The recovery from another fault.
    Cure(Cure),
}

/// The recovery action that heals a fault.
#[doc(alias = "recovery")]
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "each variant ends the fault with the same fields")]
pub enum Cure {
    Start { node: usize, how: Restart },
    Resume { node: usize },
    Heal,
    AcceptDials { node: usize },
    AnswerDials { node: usize },
    Unclog { from: usize, to: usize },
    Hasten { from: usize, to: usize },
    Widen { from: usize, to: usize },
    Read { node: usize },
    Return { node: usize, how: Restart, joins: bool },
}

impl Fault {
    /// The kind of the fault in a word or two.
    #[must_use]
    pub const fn name(&self) -> &'static str {
        match self {
            Self::Crash { .. } => "crash",
            Self::Pause { .. } => "pause",
            Self::Partition { .. } => "partition",
            Self::CutConnection { .. } => "cut",
            Self::CutOne { .. } => "cut lane",
            Self::RefuseDials { .. } => "refusal",
            Self::BlackHole { .. } => "black hole",
            Self::Clog { .. } => "clog",
            Self::Slow { .. } => "slow link",
            Self::LongMessage { .. } => "long message",
            Self::PauseReceiver { .. } => "paused receiver",
            Self::Return { clock: Some(_), .. } => "clock jump",
            Self::Return { .. } => "return",
            Self::SwapAddresses { .. } => "swapped addresses",
            Self::Renumber { .. } => "new addresses",
            Self::DieHalfway { .. } => "half a step",
            Self::TurnClock { .. } => "turned clock",
            Self::Cure(_) => "cure",
        }
    }

    /// Injects the fault, and schedules its recovery.
    #[doc(alias = "inject")]
    pub fn strike(self, world: &mut World) {
        let now = world.now();
        if let Some(trace) = &mut world.trace {
            trace.fault(now, &format!("{self:?}"));
        }

        // A fault that lasts also schedules its own cure.
        match self {
            Self::Crash { node, death, restart } => {
                world.crash_as(node, death);
                if let Some((after, how)) = restart {
                    world.plan_fault(now + after, Self::Cure(Cure::Start { node, how }));
                }
            }
            Self::Pause { node, span } => {
                world.pause(node);
                world.plan_fault(now + span, Self::Cure(Cure::Resume { node }));
            }
            Self::Partition { groups, symmetric, span } => {
                world.network_mut().partition(&groups, symmetric);
                world.plan_fault(now + span, Self::Cure(Cure::Heal));
            }
            Self::CutConnection { a, b, how } => world.cut(a, b, how),
            Self::CutOne { a, b, pick, how } => world.cut_one((a, b), pick, how),
            Self::RefuseDials { node, span } => {
                world.network_mut().refuse_dials(node, true);
                world.plan_fault(now + span, Self::Cure(Cure::AcceptDials { node }));
            }
            Self::BlackHole { node, span } => {
                world.network_mut().black_hole(node, true);
                world.plan_fault(now + span, Self::Cure(Cure::AnswerDials { node }));
            }
            Self::Clog { from, to, span } => {
                world.clog(from, to, true);
                world.plan_fault(now + span, Self::Cure(Cure::Unclog { from, to }));
            }
            Self::Slow { from, to, bytes_per_second, span } => {
                world.network_mut().slow(from, to, Some(bytes_per_second));
                world.plan_fault(now + span, Self::Cure(Cure::Hasten { from, to }));
            }
            Self::LongMessage { from, to, length, bandwidth, span } => {
                world.network_mut().narrow(from, to, Some(bandwidth));
                Work::SendLong { from, to, length }.perform(world);
                world.plan_fault(now + span, Self::Cure(Cure::Widen { from, to }));
            }
            Self::PauseReceiver { node, span } => {
                world.pause_receiver(node, &Destination::Inbox);
                world.plan_fault(now + span, Self::Cure(Cure::Read { node }));
            }
            Self::Return { node, death, away, how, clock, joins } => {
                world.crash_as(node, death);
                if let Some((ahead, by)) = clock {
                    world.turn_clock(node, ahead, by);
                }
                world.plan_fault(now + away, Self::Cure(Cure::Return { node, how, joins }));
            }
            Self::SwapAddresses { nodes, away } => swap(world, &nodes, away),
            Self::Renumber { away } => {
                let all: Vec<_> = (0..world.hosts().len()).collect();
                let new_address = true;
                crash_and_restart(world, &all, away, new_address);
            }
            Self::DieHalfway { node, last, away } => world.die_halfway(node, last, away),
            Self::TurnClock { node, ahead, by } => world.turn_clock(node, ahead, by),
            Self::Cure(cure) => cure.apply(world),
        }
    }
}

impl World {
    /// Schedules a fault.
    pub fn plan_fault(&mut self, at: Instant, fault: Fault) {
        self.schedule_fault(at, Box::new(|world| fault.strike(world)));
    }
}

impl Cure {
    fn apply(self, world: &mut World) {
        match self {
            Self::Start { node, how } => world.restart(node, how),
            Self::Resume { node } => world.resume(node),
            Self::Heal => world.heal(),
            Self::AcceptDials { node } => world.network_mut().refuse_dials(node, false),
            Self::AnswerDials { node } => world.network_mut().black_hole(node, false),
            Self::Unclog { from, to } => world.clog(from, to, false),
            Self::Hasten { from, to } => world.network_mut().slow(from, to, None),
            Self::Widen { from, to } => world.network_mut().narrow(from, to, None),
            Self::Read { node } => world.resume_receiver(node, &Destination::Inbox),
            Self::Return { node, how, joins: true } => world.restart_program(node, how),
            Self::Return { node, how, joins: false } => world.restart(node, how),
        }
    }
}

/// Crashes nodes, and schedules their restart with their persisted state.
fn crash_and_restart(world: &mut World, nodes: &[usize], away: Duration, new_address: bool) {
    let at = world.now() + away;
    for node in nodes {
        world.crash_as(*node, Death::Process);
        let how = Restart { keep_state: true, new_address };
        let joins = new_address;
        world.plan_fault(at, Fault::Cure(Cure::Return { node: *node, how, joins }));
    }
}

fn swap(world: &mut World, nodes: &[usize], away: Duration) {
    let new_address = false;
    crash_and_restart(world, nodes, away, new_address);
    for pair in nodes.windows(2) {
        world.swap_addresses(pair[0], pair[1]);
    }
}
