//! A whole run: form a cluster, inject faults, heal them, and check that the cluster recovers.
//!
//! A [`Scenario`] runs in two phases. In the fault phase, the nodes form a cluster and execute a
//! [`workload`] under a random [`fault`] schedule, while checkers verify safety at each step. In
//! the recovery phase, all faults are healed and liveness is checked. [`sweep`] runs many seeds,
//! and [`shrink`] minimizes a run that fails.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time;

use partisan_proto::config::{ManagerConfig, Secret};
use partisan_proto::{ChannelName, ChannelOptions, Channels, Config, Duration, Instant};

use crate::check::broadcast::Ledger;
use crate::check::processes::Truth;
use crate::check::{self, Violation, ViolationKind};
use crate::network::NetworkOptions;
use crate::network::latency::Latency;
use crate::run::fault::{Fault, FaultClass, draw_faults};
use crate::run::story::Story;
use crate::run::workload::{Bootstrap, Load, Sends, Work, draw_relays, draw_work};
use crate::world::naming::NodeNames;
use crate::world::node_name;
use crate::world::trace::{INTERVENTION_PREFIX, Trace};
use crate::world::{Filter, Wire, World, WorldOptions};

mod broadcasts;
mod custom;
pub mod fault;
mod managers;
mod processes;
mod settings;
mod settle;
pub mod shrink;
pub(crate) mod sparse;
mod specs;
pub mod story;
pub(crate) mod sweep;
pub mod workload;

pub use custom::{CheckOverlay, CreateManager, CustomOverlay};
pub use settings::{SettingsError, SettingsFile};
pub use sweep::{Swept, sweep};
#[cfg(feature = "services")]
pub(crate) use sweep::{number_in, selected};

/// Larger clusters are only spot-checked, because checking a full mesh takes quadratic time.
const LARGE: usize = 300;

/// The faults that delay messages but must not lose any.
const LOSSLESS_FAULTS: [FaultClass; 2] = [FaultClass::LongMessage, FaultClass::Receiver];

/// A run with at most this many faults, such as a shrunk one, gets a trace excerpt around each.
const MAX_EXCERPTED_FAULTS: usize = 6;

/// The channel that has several lanes.
const BULK: &str = "bulk";

/// All parameters of a run.
#[derive(Clone, Debug)]
pub struct Scenario {
    /// The seed of every random choice.
    pub seed: u64,
    /// The number of nodes.
    pub nodes: usize,
    /// The manager of each node.
    pub manager: ManagerConfig,
    /// A custom manager that runs in its place. See [`CustomOverlay::scenario`].
    pub overlay: Option<CustomOverlay>,
    /// The length of the fault phase, in which the cluster forms and runs its workload.
    pub span: Duration,
    /// Which faults may happen.
    pub faults: Vec<FaultClass>,
    /// What the applications do.
    pub load: Load,
    /// How the cluster is formed. If `None`, it is chosen at random.
    pub bootstrap: Option<Bootstrap>,
    /// A scripted scenario that runs in addition to the random faults.
    pub story: Option<Story>,
    /// How long packets take from node to node.
    pub latency: Latency,
    /// Whether frames are encoded.
    pub wire: Wire,
    /// Whether the safety checkers watch the run, and the final state is checked.
    pub checks: bool,
    /// The planned faults to leave out, by their index in the plan.
    pub without_faults: Vec<usize>,
    /// The planned work to leave out, by its index in the plan.
    pub without_work: Vec<usize>,
    /// Enables the trace: how many of its last lines to keep, and optionally the only node to
    /// trace. A run with up to six faults also keeps the lines around each fault.
    pub trace: Option<(usize, Option<usize>)>,
    /// Which events the trace has. By default all but pings and timers.
    pub filter: Filter,
    /// The settings file of a service, whose settings override those of the scenario.
    pub settings: Option<SettingsFile>,
    /// Functions that measure the memory in use.
    pub memory: Option<MemoryProbe>,
    /// Changes the world before the run, for example adds rules or further checkers.
    pub prepare: Option<fn(&mut World)>,
}

/// The functions by which a program reports the memory that it uses.
#[derive(Clone, Copy, Debug)]
pub struct MemoryProbe {
    /// Bytes in use now.
    pub in_use: fn() -> usize,
    /// The most bytes in use at one time since the last call of `reset`.
    pub peak: fn() -> usize,
    /// Resets the peak.
    pub reset: fn(),
}

impl Default for Scenario {
    fn default() -> Self {
        Self {
            seed: 0,
            nodes: 5,
            manager: ManagerConfig::default(),
            overlay: None,
            span: Duration::from_secs(60),
            faults: Vec::new(),
            load: Load::Traffic,
            bootstrap: Some(Bootstrap::Contact),
            story: None,
            latency: Latency::LAN,
            wire: Wire::Encoded,
            checks: true,
            without_faults: Vec::new(),
            without_work: Vec::new(),
            trace: None,
            filter: Filter::new(),
            settings: None,
            memory: None,
            prepare: None,
        }
    }
}

/// The result of a run.
#[derive(Clone, Debug, Default)]
pub struct Report {
    /// A hash of everything that happened.
    pub hash: u64,
    /// Events handled.
    pub events: u64,
    /// Frames sent.
    pub frames: u64,
    /// Simulated time.
    pub simulated: Duration,
    /// Real time, in seconds.
    pub wall_seconds: f64,
    /// Real seconds until every node had a neighbor, checked once per simulated second. `None` if
    /// that never happened.
    pub formed_seconds: Option<f64>,
    /// The peak of memory use in bytes, if it is measured.
    pub peak_bytes: usize,
    /// Bytes in use per node at the end of the fault phase, if this is measured.
    pub bytes_per_node: usize,
    /// How many faults were planned.
    pub planned_faults: usize,
    /// How many workload operations were planned.
    pub planned_work: usize,
    /// The violations that were found.
    pub violations: Vec<Violation>,
    /// The lines of the trace, if the scenario asks for one. The lines of [`Report::help`] are
    /// always there.
    pub trace: Vec<String>,
}

impl Report {
    /// Events handled per real second.
    #[must_use]
    pub fn events_per_second(&self) -> f64 {
        self.events as f64 / self.wall_seconds.max(1e-9)
    }

    /// The simulated operator's interventions in a [`CustomOverlay`], one line for each.
    #[doc(alias = "operator interventions")]
    pub fn help(&self) -> impl Iterator<Item = &str> {
        let is_help = |line: &&str| {
            line.split_once(" ** ").is_some_and(|(_, note)| note.starts_with(INTERVENTION_PREFIX))
        };
        self.trace.iter().map(String::as_str).filter(is_help)
    }

    /// The exit code of a program that runs one scenario.
    #[must_use]
    pub fn exit_code(&self) -> u8 {
        self.violations.first().map_or(0, |violation| violation.kind.exit_code())
    }
}

/// The schedule of a run: its faults and workload operations, as generated from the seed.
#[doc(alias = "schedule")]
#[derive(Clone, Debug)]
pub struct Plan {
    /// The faults, by time.
    pub faults: Vec<(Instant, Fault)>,
    /// The workload operations after the bootstrap, by time.
    pub work: Vec<(Instant, Work)>,
    /// The joins that form the cluster.
    pub bootstrap: Vec<(Instant, Work)>,
}

impl Plan {
    /// Adds the sends to the work. They come before other work that is due at the same time.
    fn add(&mut self, sends: Sends) {
        self.work.splice(..0, sends);
        self.work.sort_by_key(|(at, _)| *at);
    }
}

impl Scenario {
    /// Generates the schedule of faults and workload operations from the seed.
    #[must_use]
    pub fn plan(&self) -> Plan {
        let (mut plan, sends) = self.plan_and_sends();
        plan.add(sends);
        plan
    }

    /// The faults that are injected: all planned ones except [`Scenario::without_faults`].
    #[must_use]
    pub fn faults_left(&self) -> Vec<(Instant, Fault)> {
        let faults = self.plan_and_sends().0.faults.into_iter().enumerate();
        let left = faults.filter(|(number, _)| !self.without_faults.contains(number));
        left.map(|(_, fault)| fault).collect()
    }

    /// Like [`Scenario::plan`], with the sends returned separately.
    fn plan_and_sends(&self) -> (Plan, Sends) {
        let config = self.config();
        let channels = config.channels.iter().count() as u8;
        let sends = Sends::new(self.seed, self.nodes, channels, self.span, self.load);

        let random_bootstrap = Bootstrap::ALL[(crate::draw::mix(self.seed) % 4) as usize];
        let bootstrap = self.bootstrap.unwrap_or(random_bootstrap);
        // Space the joins at most 100 ms apart, and fit them into the first quarter of the run.
        let pause = (self.span / 4 / self.nodes.max(1) as u32).min(Duration::from_millis(100));

        let mut faults = draw_faults(self.seed, self.nodes, self.span, &self.faults);
        let mut work = draw_work(self.seed, self.nodes, channels, self.span, self.load);
        if self.nodes <= LARGE || self.load == Load::Relay {
            let partial = !self.manager.is_full_mesh();
            let relayed = (self.seed, self.nodes, channels);
            work.extend(draw_relays(relayed, self.span, self.load, partial));
            work.sort_by_key(|(at, _)| *at);
        }

        if let Some(story) = self.story {
            let story = story.plan(self.seed, self.nodes, self.span);
            faults.extend(story.faults);
            faults.sort_by_key(|(at, _)| *at);
            work.extend(story.work);
            work.sort_by_key(|(at, _)| *at);
        }
        (Plan { faults, work, bootstrap: bootstrap.plan(self.seed, self.nodes, pause) }, sends)
    }

    /// The configuration of every node. Small clusters have a channel with three lanes in addition
    /// to the built-in ones.
    #[must_use]
    pub fn config(&self) -> Arc<Config> {
        let bulk = ChannelName::new(BULK).expect("the name is valid");
        let bulk_channel = has_bulk(self).then_some((bulk, ChannelOptions::lanes(3)));
        let extra_channels = bulk_channel.into_iter().chain(processes::channels(self));

        let mut manager = self.manager.clone();
        if let ManagerConfig::HyParView(hyparview) = &mut manager
            && self.nodes > LARGE
            && self.faults.is_empty()
        {
            // No node restarts without faults, and the persisted state would dominate memory use.
            Arc::make_mut(hyparview).store_interval = Duration::ZERO;
        }
        // Shorten tombstones only if the run has an absence fault, because their early expiry would
        // also hide a removal that fails to propagate.
        if self.faults.contains(&FaultClass::Absence)
            && !draw_faults(self.seed, self.nodes, self.span, &[FaultClass::Absence]).is_empty()
        {
            specs::shorten_tombstones(&mut manager);
        }

        // One cluster in four has a secret, so that its connections upgrade to TLS.
        let has_secret = self.checks && crate::draw::mix(self.seed ^ 0x715).is_multiple_of(4);
        let secret = has_secret.then(|| Secret("a secret of simulated nodes".into()));

        let mut config = Config {
            secret,
            channels: Channels::new(extra_channels).expect("two more channels are not too many"),
            manager,
            broadcast: broadcasts::config(self),
            delivery: processes::delivery(self),
            calls: processes::calls(self),
            ..Config::default()
        };
        if let Some(application) = self.load.application() {
            application.configure(&mut config);
        }
        Arc::new(self.settings.iter().fold(config, |config, file| file.apply(config)))
    }

    /// Runs the scenario. A panic is reported as a violation.
    #[must_use]
    pub fn run(&self) -> Report {
        self.run_watched(&mut |_| {})
    }

    /// Like [`Scenario::run`], but checks determinism: a run without violations is repeated, and it
    /// is a violation if the two runs differ.
    #[must_use]
    pub fn run_twice(&self) -> Report {
        let mut report = self.run();
        let again = report.violations.is_empty().then(|| self.run().hash);
        if let Some(other) = again.filter(|hash| *hash != report.hash) {
            let text = format!("hashes {:016x} and {other:016x}", report.hash);
            let kind = ViolationKind::Nondeterminism;
            report.violations.push(Violation::new(kind, Instant::ZERO, None, text));
        }
        report
    }

    /// Like [`Scenario::run`], but calls `progress` from time to time with the world.
    pub fn run_watched(&self, progress: &mut dyn FnMut(&World)) -> Report {
        let began = time::Instant::now();
        let mut report = Report::default();
        let outcome = catch_unwind(AssertUnwindSafe(|| {
            let memory_before = self.memory.map_or(0, |memory| {
                (memory.reset)();
                (memory.in_use)()
            });

            let ledger = Ledger::default();
            let truth = Truth::default();
            let (plan, sends) = self.plan_and_sends();
            report.planned_faults = plan.faults.len();
            report.planned_work = plan.work.len() + sends.len();
            let mut world = self.world_with((plan, sends), &ledger, &truth);

            let formed = || report.formed_seconds = Some(began.elapsed().as_secs_f64());
            self.run_fault_phase(&mut world, progress, formed);
            if let Some(memory) = self.memory {
                let used = (memory.in_use)().saturating_sub(memory_before);
                report.bytes_per_node = used / self.nodes.max(1);
            }
            report.events = world.events();
            report.wall_seconds = began.elapsed().as_secs_f64();

            if self.checks && world.violations().is_empty() {
                settle::settle(self, &mut world, (&ledger, &truth));
                world.check_end();
            }
            self.fill(&mut report, &world);
            name_nodes(self, &mut report, &world);
        }));

        if let Err(panic) = outcome {
            // A panic's payload is a `String` if its message was formatted, and otherwise a `&str`.
            let text = panic
                .downcast_ref::<String>()
                .cloned()
                .or_else(|| panic.downcast_ref::<&str>().map(|text| (*text).to_owned()));
            let text = text.unwrap_or_else(|| "a panic without a message".into());
            let panic = Violation::new(ViolationKind::Panic, Instant::ZERO, None, text);
            report.violations.push(panic);
        }

        report.wall_seconds = began.elapsed().as_secs_f64();
        report
    }

    fn fill(&self, report: &mut Report, world: &World) {
        report.hash = world.hash();
        report.events = world.events();
        report.frames = world.frames();
        report.simulated = world.now().since(Instant::ZERO);
        report.peak_bytes = self.memory.map_or(0, |memory| (memory.peak)());
        report.violations = world.violations().to_vec();
    }

    /// The world before the first event, with everything planned.
    pub(crate) fn world(&self) -> World {
        self.world_with(self.plan_and_sends(), &Ledger::default(), &Truth::default())
    }

    fn world_with(
        &self,
        (mut plan, sends): (Plan, Sends),
        ledger: &Ledger,
        truth: &Truth,
    ) -> World {
        let network = NetworkOptions { latency: self.latency.clone(), ..NetworkOptions::default() };
        let mut world = World::new(WorldOptions {
            seed: self.seed,
            network,
            wire: self.wire,
            config: self.config(),
            record: false,
        });
        world.set_mailbox(crate::world::process_host::SWEEP_MAILBOX);

        world.trace =
            self.trace.map(|(lines, node)| Trace::for_report(lines, node, self.filter.clone()));
        if let Some(trace) = &mut world.trace
            && let Some(overlay) = self.overlay
        {
            trace.show_message = overlay.show_message;
        }

        if self.checks {
            managers::watch(&self.manager, &mut world, ledger);
            if self.faults.iter().any(|class| LOSSLESS_FAULTS.contains(class)) {
                world.check(check::Arrivals::default());
            }
            if self.load == Load::Processes {
                check::processes::watch(&mut world, truth);
            }
        }

        if self.load == Load::Processes {
            workload::processes::prepare(&mut world);
        }
        if let Some(application) = self.load.application() {
            world.run_application(application, self.nodes);
        }

        let config = self.config();
        for number in 0..self.nodes {
            managers::add_node(self, &mut world, &config, number);
        }

        world.plan_work(std::mem::take(&mut plan.bootstrap));
        // Sends are generated lazily to save memory, unless they must be merged with other work or
        // filtered by their index in the plan.
        if plan.work.is_empty() && self.without_work.is_empty() {
            world.plan_in_order(sends);
        } else {
            plan.add(sends);
            let mut numbers = 0..;
            plan.work.retain(|_| numbers.next().is_none_or(|n| !self.without_work.contains(&n)));
            world.plan_work(plan.work);
        }

        for (number, (at, fault)) in plan.faults.into_iter().enumerate() {
            if !self.without_faults.contains(&number) {
                world.plan_fault(at, fault);
            }
        }

        if let Some(prepare) = self.prepare {
            prepare(&mut world);
        }
        world
    }

    /// Runs the bootstrap, the work and the faults, and stops at the first violation. Calls
    /// `formed` when the cluster has formed.
    fn run_fault_phase(
        &self,
        world: &mut World,
        progress: &mut dyn FnMut(&World),
        formed: impl FnOnce(),
    ) {
        let end = Instant::ZERO + self.span;
        let mut count = 0_u32;
        let mut formed = Some(formed);
        let mut next_check = Instant::ZERO;
        while world.violations().is_empty() && world.advance(end) {
            count = count.wrapping_add(1);
            if count.is_multiple_of(100_000) {
                progress(world);
            }

            if world.now() >= next_check {
                next_check = world.now() + Duration::from_secs(1);
                if let Some(formed) = formed.take_if(|_| has_formed(world)) {
                    formed();
                }
            }
        }
    }

    /// The command line that repeats this run.
    ///
    /// The `partisan-sim` binary cannot run a custom overlay. For one of those, this is the current
    /// program's command line, with the variable that restricts each [`sweep`] to this seed.
    #[must_use]
    pub fn command(&self, binary_arguments: &str) -> String {
        if self.overlay.is_some() {
            return sweep::command(self.seed);
        }
        let mut command = format!(
            "partisan-sim replay --seed {} --nodes {}{binary_arguments}",
            self.seed, self.nodes
        );
        if !self.without_faults.is_empty() || !self.without_work.is_empty() {
            let plan = self.plan();
            command += &shrink::selection("faults", plan.faults.len(), &self.without_faults);
            command += &shrink::selection("work", plan.work.len(), &self.without_work);
        }
        command
    }
}

/// Adds the trace to a report, and replaces node IDs with node numbers in trace and violations.
fn name_nodes(scenario: &Scenario, report: &mut Report, world: &World) {
    report.trace = world.interventions.lines().map(str::to_owned).collect();
    if world.trace.is_none() && report.violations.is_empty() {
        return;
    }
    let name = |number| (node_name(number).id(), format!("node {number}"));
    let names = NodeNames::new((0..world.hosts().len()).map(name));
    if let Some((trace, (count, _))) = world.trace.as_ref().zip(scenario.trace) {
        let lines =
            trace.report(count, scenario.faults_left().len() <= MAX_EXCERPTED_FAULTS, &names);
        // Interventions that the trace already shows are not listed twice.
        report.trace.retain(|help| !lines.contains(help));
        let nodes: Vec<_> = (0..world.hosts().len()).map(|number| number.to_string()).collect();
        report.trace.extend(scenario.filter.unknown_node(&nodes));
        report.trace.extend(lines);
    }
    for violation in &mut report.violations {
        violation.explanation = names.apply(&violation.explanation);
    }
}

/// Whether the nodes have the channel with several lanes. Only small clusters do.
const fn has_bulk(scenario: &Scenario) -> bool {
    scenario.nodes <= 32
}

/// Whether every live node has a neighbor.
fn has_formed(world: &World) -> bool {
    let hosts = || world.live().filter_map(|number| world.hosts()[number].node());
    hosts().nth(1).is_some() && hosts().all(|node| !node.neighbors().is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cluster_has_formed_when_every_node_has_a_neighbor() {
        let run = |nodes| Scenario { nodes, load: Load::None, ..Scenario::default() }.run();
        let five = run(5);
        assert!(five.formed_seconds.is_some_and(|seconds| seconds < five.wall_seconds));
        assert_eq!(run(1).formed_seconds, None);
    }
}
