//! The protocol simulator: nodes, a network, a clock, and the loop that moves them.

mod application;
mod asking;
mod checker;
pub(crate) mod filter;
pub(crate) mod growth;
mod interposition;
mod mishaps;
pub(crate) mod naming;
pub mod node_host;
mod plans;
pub mod process_host;
mod processes;
pub mod queue;
mod receivers;
mod returns;
mod script;
mod step;
pub mod store;
mod tls;
pub mod trace;
mod trial;

pub(crate) use asking::Then;
pub use checker::{Checker, Violation, ViolationKind};
pub use filter::{Filter, FilterError};
use interposition::Delayed;
pub use mishaps::DriverError;
use mishaps::Mishaps;
pub(crate) use plans::Operation;
use plans::Plans;
pub use receivers::MAILBOX;
use receivers::WaitingSends;
pub use script::Restart;
pub use step::{Happened, Step};
pub use trial::Application;

use std::collections::VecDeque;
use std::fmt;
use std::rc::Rc;
use std::sync::Arc;

use bytes::Bytes;
use foldhash::fast::FixedState;
use hashbrown::HashMap;
use partisan_proto::process_host::Spawnable;
use partisan_proto::processes::mailbox::Load;
use partisan_proto::types::CallError;
use partisan_proto::types::ordered::{OrderedMap, OrderedSet};
use partisan_proto::{
    Address, Config, ConfigError, Event, HandlerId, Instant, Manager, NodeId, NodeName,
    NodeOptions, Outbox, ProcessId, ProcessName, Serial, Tag, Ticket,
};

use crate::network::{Network, NetworkOptions, Signal};
use crate::world::node_host::{ManagerMaker, ManagerStarter, NodeHost};
use crate::world::process_host::{Function, Program};
use crate::world::queue::Queue;
use crate::world::trace::Trace;

/// The wall clock at the start of every run, in milliseconds since 1970.
pub const FIRST_MILLISECOND: u64 = 1_700_000_000_000;
/// The maximum number of events at one instant of virtual time. More are reported as a livelock.
const MAX_AT_ONCE: u32 = 1_000_000;

/// For how many events [`World::look_ahead`] reads memory: about as many reads as a processor
/// performs at the same time.
const AHEAD: usize = 16;
/// Up to this many nodes stay in the cache, so reading ahead would only take time.
const MAX_CACHED: usize = 500;

/// Whether frames pass through the codec on their way.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Wire {
    /// Each frame is encoded and decoded, so that every run tests the codec.
    Encoded,
    /// Frames are passed on as values. This is faster, for large clusters.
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

/// An event in the queue of a world.
#[derive(Debug)]
pub enum Happening {
    /// A node asked to be called at this time.
    Wake {
        /// The node.
        node: u32,
        /// The event is outdated unless this is the node's current generation.
        generation: u32,
    },
    /// Something happens in the network.
    Net(Signal),
    /// A planned fault strikes.
    Fault(u32),
    /// The next operation of a planned workload is due.
    Work(u32),
    /// The application on a node acts.
    Application {
        /// The node.
        node: u32,
        /// The number of the action in the list of its host.
        intention: u64,
    },
    /// A message that an interposer delayed continues.
    Interposed(u64),
    /// A process takes its next input.
    Process {
        /// The node.
        node: u32,
        /// The start of the node to which the process belongs, counted from 1.
        life: u32,
        /// The number of the process, or 0 for a timer of the process host.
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
    NodeName::new(&format!("n{number}@sim")).expect("a short plain name is good")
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
    /// Used again for every step, which takes it out.
    out: Option<Box<Outbox>>,
    plans: Plans,
    pub(crate) checkers: Vec<Box<dyn Checker>>,
    violations: Vec<Violation>,
    pub(crate) trace: Option<Trace>,
    /// What the simulated operator has done for a custom overlay, as lines of a trace.
    pub(crate) help: Trace,
    tickets: u64,
    messages: u64,
    /// Returns the processes that a node starts with.
    program: Option<Program>,
    mailbox: Load,
    functions: OrderedMap<ProcessName, Function>,
    spawnables: OrderedMap<ProcessName, Spawnable>,
    /// The servers that store the messages of broadcast handlers.
    keepers: OrderedMap<HandlerId, asking::Keeper>,
    /// The application that runs on the nodes, if there is one.
    application: Option<Rc<dyn Application>>,
    /// Answers to requests of the nodes themselves, which still have to be handled.
    answers: VecDeque<(Then, Result<Bytes, CallError>)>,
    /// Processes that the workload knows, by node.
    pub(crate) met: OrderedMap<usize, VecDeque<ProcessId>>,
    /// Messages that interposers delayed, by number.
    delayed: OrderedMap<u64, Delayed>,
    /// Whether any node ever had an interposer. If not, no message is checked for interposers.
    interposing: bool,
    /// The sends that wait for a receiver, by node.
    waiting_sends: OrderedMap<usize, WaitingSends>,
    /// How far the wall clock of a node is ahead, in milliseconds. Only changed clocks are listed.
    clocks: OrderedMap<usize, i64>,
    /// Addresses that a node advertises besides its own; `None` if it advertises no address. Nodes
    /// that advertise just their own address are not listed.
    told: OrderedMap<usize, Option<Vec<Address>>>,
    /// Nodes that were restarted without their stored state.
    restarted_without_state: OrderedSet<usize>,
    /// What goes wrong between nodes and their drivers, if anything does.
    mishaps: Option<Box<Mishaps>>,
    /// Whether applications always answer without delay or failure.
    calm: bool,
    /// Whether processes take each input at once.
    has_hasty_processes: bool,
    hash: u64,
    events: u64,
    frames: u64,
    at_once: u32,
    /// How many events to handle before the next [`World::look_ahead`].
    warm: u32,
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
            help: Trace::new(usize::MAX, None),
            tickets: 0,
            messages: 0,
            program: None,
            mailbox: Load::MAILBOX,
            functions: OrderedMap::new(),
            spawnables: OrderedMap::new(),
            keepers: OrderedMap::new(),
            application: None,
            answers: VecDeque::new(),
            met: OrderedMap::new(),
            delayed: OrderedMap::new(),
            interposing: false,
            waiting_sends: OrderedMap::new(),
            clocks: OrderedMap::new(),
            told: OrderedMap::new(),
            restarted_without_state: OrderedSet::new(),
            mishaps: None,
            calm: false,
            has_hasty_processes: false,
            hash: 0,
            events: 0,
            frames: 0,
            at_once: 0,
            warm: 0,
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
        host.rest.tags = tags;
        growth::push(&mut self.hosts, host);
        self.start(number, false);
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

    /// How many events wait in the queue.
    #[must_use]
    pub const fn waiting(&self) -> usize {
        self.queue.len()
    }

    /// A hash of everything that happened. Two runs with the same seed have the same hash.
    #[must_use]
    pub fn hash(&self) -> u64 {
        let nodes = self.hosts.iter().filter_map(NodeHost::node);
        nodes.fold(self.hash, |hash, node| crate::draw::mix(hash ^ node.fingerprint()))
    }

    /// Adds a checker that watches the run.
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

    /// Runs every checker's check for a cluster at rest: all faults are healed and no message is in
    /// flight.
    pub fn check_rest(&mut self) {
        let mut found = self.unrest();
        self.violations.append(&mut found);
    }

    /// What [`World::check_rest`] would report.
    pub(crate) fn unrest(&mut self) -> Vec<Violation> {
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
        let Some((at, happening)) = self.queue.pop_until(until) else {
            self.now = self.now.max(until);
            return false;
        };
        if self.hosts.len() > MAX_CACHED {
            self.warm = self.warm.checked_sub(1).unwrap_or_else(|| self.look_ahead());
        }
        self.at_once = if at > self.now { 0 } else { self.at_once + 1 };
        self.now = self.now.max(at);
        if self.at_once > MAX_AT_ONCE {
            self.queue = Queue::default();
            let text = format!("{MAX_AT_ONCE} events at one instant");
            self.report(Violation::new(ViolationKind::Livelock, self.now, None, text));
            return false;
        }
        self.happen(happening);
        self.handle_answers();
        if !self.waiting_sends.is_empty() {
            self.send_ready();
        }
        true
    }

    /// Reads a little of the memory that the next events need, so that it is in the cache when they
    /// are handled. In a large cluster most time goes to cache misses, and a processor waits for
    /// many independent reads as long as for one. Changes nothing. Returns for how many events it
    /// read.
    fn look_ahead(&self) -> u32 {
        let mut nodes = [u32::MAX; AHEAD];
        let mut count = 0;
        for (node, happening) in nodes.iter_mut().zip(self.queue.upcoming(AHEAD)) {
            count += 1;
            match happening {
                Happening::Wake { node: wakes, .. } => *node = *wakes,
                Happening::Net(signal) => *node = self.network.concerned(signal),
                Happening::Application { node: acts, .. }
                | Happening::Process { node: acts, .. } => *node = *acts,
                Happening::Fault(_) | Happening::Work(_) | Happening::Interposed(_) => {}
            }
        }
        let nodes = nodes[..count as usize].iter().map(|node| *node as usize);
        let nodes = nodes.filter_map(|node| Some((node, self.hosts.get(node)?.node()?)));
        let mut read = 0_u64;
        for (number, node) in nodes {
            read ^= node.timers().next().map_or(0, |(at, _)| at.as_nanos());
            read ^= u64::from(self.network.first_place(number).unwrap_or(0));
        }
        std::hint::black_box(read);
        count
    }

    fn happen(&mut self, happening: Happening) {
        match happening {
            Happening::Wake { node, generation } => {
                let host = &mut self.hosts[node as usize];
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
                self.application(node as usize, intention);
            }
            Happening::Interposed(number) => self.release_delayed(number),
            Happening::Process { node, life, serial } => {
                self.take_turn(node as usize, life, Serial(serial));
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
