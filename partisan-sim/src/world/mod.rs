//! The protocol simulator: a deterministic discrete-event simulation of a whole cluster.
//!
//! A [`World`] owns the nodes, the simulated [network](crate::network), a virtual clock and one
//! event [`queue`]. [`World::advance`] pops the next event and moves the clock to its time. If the
//! event is for a node, that node takes a [`Step`]: the core handles the event, each [`Checker`]
//! inspects the resulting actions, and the world performs them, which schedules further events.
//! Every random choice derives from the seed, so a run can be replayed exactly.
//!
//! Nodes are identified by their *number*, an index from 0. A node's *start count*
//! ([`NodeHost::starts`]) is 1 at first and grows with each restart. A cluster is *at rest*
//! (quiescent) when all faults are healed and no message is in flight.

mod application;
mod application_under_test;
mod checker;
mod driver_events;
mod driver_faults;
pub(crate) mod filter;
pub(crate) mod growth;
mod interposition;
pub(crate) mod naming;
mod node_calls;
pub mod node_host;
mod plans;
pub mod process_host;
mod processes;
pub mod queue;
mod receivers;
mod restarts;
mod script;
mod step;
pub mod store;
mod tls;
pub(crate) mod trace;

pub use application_under_test::Application;
pub use checker::{Checker, Violation, ViolationKind};
pub use driver_faults::DriverError;
use driver_faults::DriverFaults;
pub use filter::{Filter, FilterError};
use interposition::Delayed;
pub(crate) use node_calls::ReplyCallback;
pub(crate) use plans::Operation;
use plans::Plans;
pub use receivers::MAILBOX;
use receivers::WaitingSends;
pub use script::Restart;
pub use step::{Happened, Step};

use std::collections::VecDeque;
use std::fmt;
use std::rc::Rc;
use std::sync::Arc;

use bytes::Bytes;
use foldhash::fast::FixedState;
use hashbrown::HashMap;
use partisan_proto::driver::mailbox::Load;
use partisan_proto::driver::process_host::Spawnable;
use partisan_proto::internals::types::ordered::{OrderedMap, OrderedSet};
use partisan_proto::membership::Manager;
use partisan_proto::types::{CallError, ConfigError, HandlerId, Serial, Tag, Ticket};
use partisan_proto::{
    Address, Config, Event, Instant, NodeId, NodeName, NodeOptions, Outbox, ProcessId, ProcessName,
};

use crate::network::{Network, NetworkOptions, Signal};
use crate::world::node_host::{ManagerMaker, ManagerStarter, NodeHost};
use crate::world::process_host::{Function, Program};
use crate::world::queue::Queue;
use crate::world::trace::Trace;

/// The wall clock at the start of every run, in milliseconds since 1970.
pub(crate) const FIRST_MILLISECOND: u64 = 1_700_000_000_000;
/// The maximum number of events at one instant of virtual time. More are reported as a livelock.
const MAX_EVENTS_PER_INSTANT: u32 = 1_000_000;

/// How many events [`World::prefetch`] covers: about as many loads as a CPU keeps in flight.
const PREFETCH_EVENTS: usize = 16;
/// Clusters of up to this many nodes fit in the CPU cache, so prefetching would only cost time.
const MAX_CACHED_NODES: usize = 500;

/// Whether frames pass through the wire codec in transit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Wire {
    /// Each frame is encoded and decoded, so that every run tests the codec.
    Encoded,
    /// Frames are passed as values, without encoding. This is faster, for large clusters.
    Typed,
}

/// The options of a [`World`].
#[derive(Clone, Debug)]
pub struct WorldOptions {
    /// The seed of every random choice.
    pub seed: u64,
    /// The network without faults.
    pub network: NetworkOptions,
    /// Whether frames are encoded.
    pub wire: Wire,
    /// The configuration of nodes that are added without one.
    pub config: Arc<Config>,
    /// Whether deliveries, notifications and replies are recorded for tests to read. This costs
    /// memory.
    pub record: bool,
}

impl Default for WorldOptions {
    fn default() -> Self {
        Self {
            seed: 0,
            network: NetworkOptions::default(),
            wire: Wire::Encoded,
            config: Arc::default(),
            record: true,
        }
    }
}

/// A scheduled event in the queue of a [`World`].
#[doc(alias = "scheduled event")]
#[derive(Debug)]
pub(crate) enum Happening {
    /// The wake-up that a node requested is due.
    Wake {
        /// The node.
        node: u32,
        /// The event is outdated unless this is the node's current generation.
        generation: u32,
    },
    /// A network event is due.
    Net(Signal),
    /// A scheduled fault is injected.
    Fault(u32),
    /// The next operation of a planned workload is due.
    Work(u32),
    /// The application on a node acts.
    Application {
        /// The node.
        node: u32,
        /// The ID of the pending event in the node's host.
        intention: u64,
    },
    /// A message that an interposer delayed is released.
    Interposed(u64),
    /// A process handles its next input.
    Process {
        /// The node.
        node: u32,
        /// The node's start count when this was scheduled. The event is ignored after a restart.
        life: u32,
        /// The serial number of the process, or 0 for a timer of the process host.
        serial: u64,
    },
}

const _: () = assert!(size_of::<Happening>() <= 32);

/// The name of the node with this number.
///
/// # Panics
/// Never: the generated names are valid.
#[must_use]
pub fn node_name(number: usize) -> NodeName {
    NodeName::new(&format!("n{number}@sim")).expect("the name is valid")
}

/// A simulated cluster. See the [crate's documentation](crate) for an example.
#[doc(alias("protocol simulator", "discrete event"))]
pub struct World {
    options: WorldOptions,
    now: Instant,
    queue: Queue<Happening>,
    network: Network,
    hosts: Vec<NodeHost>,
    numbers: HashMap<NodeId, u32, FixedState>,
    /// The outbox that all steps reuse, to avoid allocation. `None` during a step.
    out: Option<Box<Outbox>>,
    plans: Plans,
    pub(crate) checkers: Vec<Box<dyn Checker>>,
    violations: Vec<Violation>,
    pub(crate) trace: Option<Trace>,
    /// The simulated operator's interventions in a custom overlay, as trace lines.
    pub(crate) interventions: Trace,
    tickets: u64,
    messages: u64,
    /// Returns the processes that a node starts with.
    program: Option<Program>,
    mailbox: Load,
    functions: OrderedMap<ProcessName, Function>,
    spawnables: OrderedMap<ProcessName, Spawnable>,
    /// The servers that store the messages of broadcast handlers.
    store_servers: OrderedMap<HandlerId, node_calls::StoreServer>,
    /// The application that runs on the nodes, if there is one.
    application: Option<Rc<dyn Application>>,
    /// Completed calls of the nodes themselves, whose callbacks have not run yet.
    completed_calls: VecDeque<(ReplyCallback, Result<Bytes, CallError>)>,
    /// The most recent processes that the workload has seen on each node, including exited ones.
    pub(crate) seen_processes: OrderedMap<usize, VecDeque<ProcessId>>,
    /// Messages that interposers delayed, by number.
    delayed: OrderedMap<u64, Delayed>,
    /// Whether any node ever had an interposer. If not, no message is checked for interposers.
    interposing: bool,
    /// The sends that are blocked by backpressure, by node.
    waiting_sends: OrderedMap<usize, WaitingSends>,
    /// Each node's wall clock offset in milliseconds. Nodes without clock skew are not listed.
    clocks: OrderedMap<usize, i64>,
    /// Addresses that a node advertises besides its own; `None` if it advertises no address. Nodes
    /// that advertise just their own address are not listed.
    advertised: OrderedMap<usize, Option<Vec<Address>>>,
    /// Nodes that were restarted without their stored state.
    restarted_without_state: OrderedSet<usize>,
    /// The injected driver faults, if any.
    driver_faults: Option<Box<DriverFaults>>,
    /// Whether applications always respond promptly and successfully.
    application_faults_disabled: bool,
    /// Whether processes handle each input within microseconds.
    has_fast_processes: bool,
    hash: u64,
    events: u64,
    frames: u64,
    events_this_instant: u32,
    /// How many events to handle before the next [`World::prefetch`].
    prefetched: u32,
    buffer: Vec<u8>,
}

impl World {
    /// A world without nodes.
    #[must_use]
    pub fn new(options: WorldOptions) -> Self {
        Self {
            network: Network::new(options.seed, options.network.clone()),
            options,
            now: Instant::ZERO,
            queue: Queue::default(),
            hosts: Vec::new(),
            numbers: HashMap::default(),
            out: None,
            plans: Plans::default(),
            checkers: Vec::new(),
            violations: Vec::new(),
            trace: None,
            interventions: Trace::new(usize::MAX, None),
            tickets: 0,
            messages: 0,
            program: None,
            mailbox: Load::MAILBOX,
            functions: OrderedMap::new(),
            spawnables: OrderedMap::new(),
            store_servers: OrderedMap::new(),
            application: None,
            completed_calls: VecDeque::new(),
            seen_processes: OrderedMap::new(),
            delayed: OrderedMap::new(),
            interposing: false,
            waiting_sends: OrderedMap::new(),
            clocks: OrderedMap::new(),
            advertised: OrderedMap::new(),
            restarted_without_state: OrderedSet::new(),
            driver_faults: None,
            application_faults_disabled: false,
            has_fast_processes: false,
            hash: 0,
            events: 0,
            frames: 0,
            events_this_instant: 0,
            prefetched: 0,
            buffer: Vec::new(),
        }
    }

    /// Adds a node with the world's configuration and starts it. Returns its number, counted from
    /// 0.
    pub fn add_node(&mut self) -> usize {
        self.add_node_with(self.options.config.clone(), None)
    }

    /// Adds `count` nodes.
    pub fn add_nodes(&mut self, count: usize) {
        for _ in 0..count {
            self.add_node();
        }
    }

    /// Adds a node with its own configuration, and optionally its own manager.
    ///
    /// # Panics
    /// If the configuration is invalid.
    pub fn add_node_with(&mut self, config: Arc<Config>, manager: Option<ManagerMaker>) -> usize {
        let starter = |make: ManagerMaker| -> ManagerStarter { Rc::new(move |_| Ok(make())) };
        self.add(config, manager.map(starter), Vec::new())
    }

    /// Adds a node with a custom manager. `start` creates the manager at each start of the node,
    /// from options that contain the stored state.
    ///
    /// # Panics
    /// If the configuration is invalid, or `start` fails.
    pub fn add_custom(
        &mut self,
        config: Arc<Config>,
        start: impl Fn(&NodeOptions) -> Result<Box<dyn Manager>, ConfigError> + 'static,
    ) -> usize {
        self.add(config, Some(Rc::new(start)), Vec::new())
    }

    /// Adds a node with its own configuration that advertises these tags.
    ///
    /// # Panics
    /// If the configuration is invalid, or there are too many tags.
    pub fn add_tagged(&mut self, config: Arc<Config>, tags: Vec<Tag>) -> usize {
        self.add(config, None, tags)
    }

    fn add(
        &mut self,
        config: Arc<Config>,
        manager: Option<ManagerStarter>,
        tags: Vec<Tag>,
    ) -> usize {
        let number = self.network.add_station();
        let name = node_name(number);
        self.numbers.insert(name.id(), number as u32);
        let mut host = NodeHost::new(name, config, manager);
        host.env.tags = tags;
        growth::push(&mut self.hosts, host);
        let new_address = false;
        self.start(number, new_address);
        number
    }

    /// The configuration of nodes that are added without one.
    #[must_use]
    pub fn config(&self) -> &Config {
        &self.options.config
    }

    /// The current virtual time.
    #[must_use]
    pub const fn now(&self) -> Instant {
        self.now
    }

    /// All nodes, dead ones included, by number.
    #[must_use]
    pub fn hosts(&self) -> &[NodeHost] {
        &self.hosts
    }

    /// The numbers of the live nodes.
    pub fn live(&self) -> impl Iterator<Item = usize> {
        let hosts = self.hosts.iter().enumerate();
        hosts.filter_map(|(number, host)| host.node.is_some().then_some(number))
    }

    /// The number of the node with this identifier, if it belongs to this world.
    #[must_use]
    pub fn number(&self, node: NodeId) -> Option<usize> {
        self.numbers.get(&node).map(|number| *number as usize)
    }

    /// The network.
    #[must_use]
    pub const fn network(&self) -> &Network {
        &self.network
    }

    /// The violations that were found so far.
    #[must_use]
    pub fn violations(&self) -> &[Violation] {
        &self.violations
    }

    /// How many events were handled.
    #[must_use]
    pub const fn events(&self) -> u64 {
        self.events
    }

    /// How many frames were sent.
    #[must_use]
    pub const fn frames(&self) -> u64 {
        self.frames
    }

    /// The number of scheduled events.
    #[must_use]
    #[doc(hidden)]
    pub const fn waiting(&self) -> usize {
        self.queue.len()
    }

    /// A hash of everything that happened. Two runs with the same seed have the same hash.
    #[must_use]
    pub fn hash(&self) -> u64 {
        let nodes = self.hosts.iter().filter_map(NodeHost::node);
        nodes.fold(self.hash, |hash, node| crate::draw::mix(hash ^ node.fingerprint()))
    }

    /// Adds a checker, which observes every step from now on.
    pub fn check(&mut self, checker: impl Checker + 'static) {
        self.checkers.push(Box::new(checker));
    }

    /// Runs the final check of every checker.
    pub fn check_end(&mut self) {
        let mut checkers = std::mem::take(&mut self.checkers);
        let mut found = Vec::new();
        for checker in &mut checkers {
            checker.at_end(self, &mut found);
        }
        self.checkers = checkers;
        self.violations.append(&mut found);
    }

    /// Runs [`Checker::at_rest`] of every checker. Call it when the cluster is quiescent: all
    /// faults are healed and no message is in flight.
    pub fn check_rest(&mut self) {
        let mut found = self.violations_at_rest();
        self.violations.append(&mut found);
    }

    /// Returns the violations that [`World::check_rest`] would record.
    pub(crate) fn violations_at_rest(&mut self) -> Vec<Violation> {
        let mut checkers = std::mem::take(&mut self.checkers);
        let mut found = Vec::new();
        for checker in &mut checkers {
            checker.at_rest(self, &mut found);
        }
        self.checkers = checkers;
        found
    }

    /// Records a violation that was not found by a checker.
    pub fn report(&mut self, violation: Violation) {
        self.violations.push(violation);
    }

    /// Handles the next event that is due by `until`. Returns `false` if there is none; the clock
    /// is then at `until`.
    pub fn advance(&mut self, until: Instant) -> bool {
        if let Some(trace) = &mut self.trace
            && !self.violations.is_empty()
        {
            trace.on_violation();
        }

        let Some((at, happening)) = self.queue.pop_until(until) else {
            self.now = self.now.max(until);
            return false;
        };
        if self.hosts.len() > MAX_CACHED_NODES {
            // Prefetch again once the events that the last prefetch covered have been handled.
            self.prefetched = self.prefetched.checked_sub(1).unwrap_or_else(|| self.prefetch());
        }

        self.events_this_instant = if at > self.now { 0 } else { self.events_this_instant + 1 };
        self.now = self.now.max(at);
        if self.events_this_instant > MAX_EVENTS_PER_INSTANT {
            // Discard all pending events, so that the livelock ends.
            self.queue = Queue::default();
            let text = format!("{MAX_EVENTS_PER_INSTANT} events at one instant");
            self.report(Violation::new(ViolationKind::Livelock, self.now, None, text));
            return false;
        }

        self.dispatch(happening);
        self.run_reply_callbacks();
        if !self.waiting_sends.is_empty() {
            self.release_blocked_sends();
        }
        true
    }

    /// Touches the memory that the next events need, to bring it into the CPU cache. Returns the
    /// number of events covered, and changes no state.
    ///
    /// Cache misses dominate the run time of a large cluster, and a CPU serves many independent
    /// loads in the time of one.
    fn prefetch(&self) -> u32 {
        // Events without a node keep `u32::MAX`, which the lookup in `hosts` skips.
        let mut nodes = [u32::MAX; PREFETCH_EVENTS];
        let mut count = 0;
        for (node, happening) in nodes.iter_mut().zip(self.queue.upcoming(PREFETCH_EVENTS)) {
            count += 1;
            match happening {
                Happening::Wake { node: target, .. } => *node = *target,
                Happening::Net(signal) => *node = self.network.concerned(signal),
                Happening::Application { node: target, .. }
                | Happening::Process { node: target, .. } => *node = *target,
                Happening::Fault(_) | Happening::Work(_) | Happening::Interposed(_) => {}
            }
        }

        let nodes = nodes[..count as usize].iter().map(|node| *node as usize);
        let nodes = nodes.filter_map(|node| Some((node, self.hosts.get(node)?.node()?)));
        let mut read = 0_u64;
        for (number, node) in nodes {
            read ^= node.timers().next().map_or(0, |(at, _)| at.as_nanos());
            read ^= u64::from(self.network.first_slot(number).unwrap_or(0));
        }
        // Keep the compiler from optimizing the loads away.
        std::hint::black_box(read);
        count
    }

    fn dispatch(&mut self, happening: Happening) {
        match happening {
            Happening::Wake { node, generation } => {
                let host = &mut self.hosts[node as usize];
                // An older generation means that the wake-up was rescheduled or the node crashed.
                if host.wake_generation == generation {
                    host.wake = Instant::FAR_FUTURE;
                    self.deliver(node as usize, Event::Wake);
                }
            }
            Happening::Net(signal) => {
                if let Some((node, event)) = self.network.signal(self.now, signal, &mut self.queue)
                {
                    self.deliver(node, event);
                }
            }
            Happening::Application { node, intention } => {
                self.on_application_event(node as usize, intention);
            }
            Happening::Interposed(number) => self.release_delayed(number),
            Happening::Process { node, life, serial } => {
                self.on_process_due(node as usize, life, Serial(serial));
            }
            Happening::Fault(number) => self.on_fault_due(number as usize),
            Happening::Work(number) => self.on_work_due(number as usize),
        }
    }

    pub(crate) fn next_ticket(&mut self) -> Ticket {
        self.tickets += 1;
        Ticket(self.tickets)
    }

    pub(crate) const fn next_message(&mut self) -> u64 {
        self.messages += 1;
        self.messages
    }
}

impl fmt::Debug for World {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { options, now, queue, network, hosts, checkers, violations, .. } = self;
        let mut debug = f.debug_struct("World");
        debug.field("options", options).field("now", now).field("queue", queue);
        debug.field("network", network).field("hosts", hosts).field("checkers", checkers);
        debug.field("violations", violations).finish_non_exhaustive()
    }
}
