//! Generates the random fault schedule of a run from its seed, one fault class at a time.

use partisan_proto::{Duration, Instant};

use super::Fault;
use crate::draw::{Label, Stream};
use crate::network::{Bandwidth, Cut, Death};
use crate::world::Restart;

/// The maximum message size in bytes. It fits in one frame under the default configuration.
const MAX_MESSAGE_LEN: u64 = 8 << 20;

/// With [`FaultClass::Absence`], every node has evicted a dead member after this time.
pub(crate) const FORGOTTEN: Duration = Duration::from_secs(30);

/// A class of faults, switched on or off as a whole.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, clap::ValueEnum)]
#[allow(missing_docs, reason = "each variant is the class of the fault with the same name")]
pub enum FaultClass {
    Crash,
    Pause,
    Partition,
    Cut,
    Refuse,
    BlackHole,
    Clog,
    Slow,
    /// Links with a low bandwidth, and long messages over them.
    LongMessage,
    /// Inboxes that the application does not read for a while.
    Receiver,
    /// Nodes that restart without state and join by a DNS name that resolves to any node.
    SharedName,
    /// Nodes that restart without state and do not join.
    LostState,
    /// Nodes that restart with each other's addresses, or all at new addresses.
    Addresses,
    /// Nodes that restart after a wall clock jump.
    Clock,
    /// Nodes that restart after all others have evicted them. Eviction times are shortened.
    Absence,
    /// Nodes with different channels, with several addresses, or without an address.
    Spec,
    /// Nodes that crash in the middle of a step.
    HalfStep,
    /// Nodes whose wall clock jumps while they run.
    TurnedClock,
}

impl FaultClass {
    /// The faults of machines and links. [`FaultClass::every`] has the others too.
    pub const ALL: [Self; 8] = [
        Self::Crash,
        Self::Pause,
        Self::Partition,
        Self::Cut,
        Self::Refuse,
        Self::BlackHole,
        Self::Clog,
        Self::Slow,
    ];

    /// Every class, like `all` on the command line.
    #[must_use]
    pub fn every() -> Vec<Self> {
        <Self as clap::ValueEnum>::value_variants().to_vec()
    }

    /// The number of nodes that a fault of this class needs. Only a crash or a pause means anything
    /// without a peer.
    const fn min_nodes(self) -> usize {
        if matches!(self, Self::Crash | Self::Pause) { 1 } else { 2 }
    }
}

/// Generates the fault schedule for a run with `nodes` nodes that lasts for `span`.
///
/// Each class is enabled with probability 1/2 (swarm testing). An enabled class gets a random
/// number of faults, each with a random time, nodes and duration. A single node only crashes and
/// pauses.
#[must_use]
pub fn draw_faults(
    seed: u64,
    nodes: usize,
    span: Duration,
    classes: &[FaultClass],
) -> Vec<(Instant, Fault)> {
    let mut plan = Vec::new();
    // `Spec` varies the configuration of nodes, so it has no faults to schedule.
    for class in classes.iter().filter(|class| **class != FaultClass::Spec) {
        // Each class has its own stream, so that leaving one out does not change the others.
        let mut stream = Stream::new(seed, Label::Faults, *class as u64);
        if nodes < class.min_nodes() || stream.one_in(2) {
            continue;
        }
        let count = 1 + stream.below(2 + (span.as_secs() / 10) as usize);
        for _ in 0..count {
            let at = Instant::ZERO + stream.span(Duration::ZERO, span);
            plan.push((at, draw_fault(&mut stream, *class, nodes)));
        }
    }
    plan.sort_by_key(|(at, _)| *at);
    plan
}

fn draw_fault(stream: &mut Stream, class: FaultClass, nodes: usize) -> Fault {
    let node = stream.below(nodes);
    // A random node other than `node`, if there is one.
    let other = (node + 1 + stream.below(nodes - 1)) % nodes;
    let span = stream.span(Duration::from_millis(10), Duration::from_secs(20));

    match class {
        FaultClass::Crash => {
            let death = [Death::Process, Death::Machine, Death::Drawn][stream.below(3)];
            let keep_state = !stream.one_in(3);
            let new_address = stream.one_in(4);
            let restart = Restart { keep_state, new_address };
            let returns = !stream.one_in(4);
            Fault::Crash { node, death, restart: returns.then_some((span, restart)) }
        }
        FaultClass::Pause => Fault::Pause { node, span },
        FaultClass::Partition => {
            let mut groups = vec![Vec::new(), Vec::new()];
            for node in 0..nodes {
                groups[stream.below(2)].push(node);
            }
            Fault::Partition { groups, symmetric: !stream.one_in(3), span }
        }
        FaultClass::Cut => {
            let how = [Cut::Reset, Cut::Silent, Cut::OneSide][stream.below(3)];
            match stream.one_in(2) {
                true => Fault::CutOne { a: node, b: other, pick: stream.below(16), how },
                false => Fault::CutConnection { a: node, b: other, how },
            }
        }
        FaultClass::Refuse => Fault::RefuseDials { node, span },
        FaultClass::BlackHole => Fault::BlackHole { node, span },
        FaultClass::Clog => Fault::Clog { from: node, to: other, span },
        FaultClass::Slow => {
            let bytes_per_second = 1_000 << stream.below(8);
            Fault::Slow { from: node, to: other, bytes_per_second, span }
        }
        FaultClass::LongMessage => {
            let bytes_per_second = 20_000 << stream.below(8);
            let seconds = 1 + stream.below(30) as u64;
            let length = (bytes_per_second * seconds).min(MAX_MESSAGE_LEN) as u32;
            let bandwidth = Bandwidth { bytes_per_second, shared: stream.one_in(2) };
            Fault::LongMessage { from: node, to: other, length, bandwidth, span }
        }
        FaultClass::Receiver => Fault::PauseReceiver { node, span: span * 2 },
        FaultClass::Addresses if stream.one_in(3) => Fault::Renumber { away: span / 4 },
        FaultClass::Addresses => Fault::SwapAddresses { nodes: vec![node, other], away: span / 4 },
        FaultClass::HalfStep => Fault::DieHalfway { node, last: stream.below(8), away: span },
        FaultClass::TurnedClock => {
            let by = stream.span(Duration::from_millis(1), Duration::from_secs(86_400));
            Fault::TurnClock { node, ahead: stream.one_in(3), by }
        }
        _ => draw_return(stream, class, node, span),
    }
}

/// Generates a crash after which the node restarts with less state, or later, than peers expect.
fn draw_return(stream: &mut Stream, class: FaultClass, node: usize, span: Duration) -> Fault {
    let death = [Death::Process, Death::Machine, Death::Drawn][stream.below(3)];
    let may_keep_state = stream.one_in(2);
    let by = stream.span(Duration::from_millis(1), Duration::from_secs(86_400));
    // The clock jump goes forward in one of three cases, and otherwise backward.
    let clock = (class == FaultClass::Clock).then_some((stream.one_in(3), by));
    let keep_state = match class {
        FaultClass::Clock => may_keep_state,
        FaultClass::Absence => true,
        _ => false,
    };
    let away = if class == FaultClass::Absence { span + FORGOTTEN } else { span };
    let how = Restart { keep_state, new_address: false };
    let joins = class == FaultClass::SharedName;
    Fault::Return { node, death, away, how, clock, joins }
}
