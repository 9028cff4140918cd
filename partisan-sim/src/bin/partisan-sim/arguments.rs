//! The command line arguments.

use std::fmt;
use std::ops::Range;
use std::path::PathBuf;

use clap::{Args, Parser, Subcommand, ValueEnum};
use partisan_proto::Duration;
use partisan_proto::config::{
    ClientServerConfig, HyParViewConfig, ManagerConfig, PluggableConfig, ScampConfig, StaticConfig,
    StrategyConfig, XBotConfig,
};
use partisan_proto::internals::config::duration_text;
use partisan_sim::draw::Label;
use partisan_sim::internals::draw::draw;
use partisan_sim::internals::paper::Paper;
use partisan_sim::internals::run::quoted;
use partisan_sim::run::SettingsFile;
use partisan_sim::run::fault::FaultClass;
use partisan_sim::run::workload::{Bootstrap, Load};
use partisan_sim::world::Filter;
use partisan_sim::{Latency, Scenario, Story, Wire};

use crate::compare::CompareArguments;
use crate::costs::CostArguments;
use crate::explore::Explore;

/// The maximum number of nodes.
const MAX_NODES: usize = 1_000_000;

/// Clusters of up to this size encode their frames by default.
const MAX_ENCODED_NODES: usize = 200;

/// Clusters above this size use huge pages.
pub(crate) const LARGE: usize = 1_000;

/// Simulates Partisan clusters deterministically, with seeded fault injection.
///
/// Exit codes: 0 success, 10 a safety violation, 11 a liveness violation, 12 a panic, 13 two runs
/// of one seed differ, 20 an experiment missed its threshold or target, 2 invalid arguments,
/// 1 the output cannot be written, 141 its reader has closed the pipe.
#[derive(Debug, Parser)]
#[command(version)]
pub(crate) struct Arguments {
    #[command(subcommand)]
    pub(crate) command: Command,
    /// Print a JSON object as the last line.
    #[arg(long, global = true)]
    pub(crate) json: bool,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Run one seed.
    Run {
        /// The seed.
        #[arg(long, default_value_t = 0)]
        seed: u64,
        #[command(flatten)]
        cluster: Cluster,
    },
    /// Run many seeds, and print how to reproduce those that fail.
    Sweep {
        /// The seeds, as in `0..200`: 0 to 199.
        #[arg(long, default_value = "0..100", value_parser = seeds)]
        seeds: Range<u64>,
        #[command(flatten)]
        cluster: Cluster,
        /// How many seeds to run at the same time; by default one for each processor.
        #[arg(long)]
        jobs: Option<usize>,
        /// Run each seed that is a multiple of this number twice, and compare the hashes; 0 for
        /// none.
        #[arg(long, default_value_t = 10)]
        twice: u64,
    },
    /// Run one seed again, and show what happened before it failed.
    Replay {
        /// The seed.
        #[arg(long, default_value_t = 0)]
        seed: u64,
        #[command(flatten)]
        cluster: Cluster,
        #[command(flatten)]
        selection: Selection,
        /// Print the last events. With up to six faults, as after `--shrink`, also print the events
        /// around each fault.
        #[arg(long)]
        trace: bool,
        /// How many of the last events to print.
        #[arg(long, default_value_t = 200)]
        lines: usize,
        /// Print only the events of this node.
        #[arg(long)]
        node: Option<usize>,
        /// Print only these events, as in "node=1,2 from=10s to=12s kind=change,fault text=NodeDown".
        ///
        /// The kinds are call, reply, message, library, ping, timer, note, change and fault, or
        /// all. Without `kind`, pings and timers are omitted. With `from`, the first events are
        /// printed instead of the last. This implies `--trace`.
        #[arg(long)]
        filter: Option<Filter>,
        /// Remove all faults and workload operations that are not needed to reproduce the failure.
        #[arg(long)]
        shrink: bool,
        /// Stop shrinking after this many runs, and keep the smallest run that has failed so far.
        #[arg(long, requires = "shrink", value_name = "RUNS")]
        max_shrink_runs: Option<u64>,
    },
    /// Run one seed, and write an HTML page with pictures and metrics of the overlay.
    Report {
        /// The seed.
        #[arg(long, default_value_t = 1)]
        seed: u64,
        #[command(flatten)]
        cluster: Cluster,
        /// Where to write the page, a single file without external resources.
        #[arg(short, long, default_value = "partisan-report.html")]
        output: PathBuf,
        /// A folder in which to write each picture as a separate file too.
        #[arg(long)]
        pictures: Option<PathBuf>,
    },
    /// Compare a full mesh, HyParView, SCAMP and a star: connections, idle traffic and latencies.
    ///
    /// Each overlay runs with the defaults of a service, not with the presets of `--manager`.
    Compare(CompareArguments),
    /// Model-check a small cluster: try every message order and every choice of a few faults.
    Explore(Explore),
    /// Reproduce the experiments of a paper and compare the results. The exit code is 20 if a
    /// result misses its threshold.
    Paper {
        /// The paper.
        paper: Paper,
        /// Use smaller clusters and fewer repetitions: seconds instead of minutes.
        #[arg(long)]
        quick: bool,
        /// The number of seeds, starting with seed 1.
        #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..=1_000))]
        seeds: u64,
        /// How many experiments to run at the same time; by default one for each processor.
        #[arg(long)]
        jobs: Option<usize>,
        /// Where to write a page with the table and curves.
        #[arg(short, long)]
        output: Option<PathBuf>,
    },
    /// Count the frames that groups, presence and topics cost. The exit code is 20 if a cost grows
    /// faster than linearly with the cluster size, or misses its target.
    ///
    /// From one size to the next, the frames per node may rise by a quarter, plus 12 for a repair
    /// of the broadcast tree.
    Costs(CostArguments),
    /// Measure events per second and bytes per node at several sizes.
    Bench {
        /// What the nodes do; the default depends on the manager.
        #[arg(long)]
        shape: Option<Shape>,
        /// The cluster sizes; by default 10,30,100,300 for `mesh` and 1000,10000,100000 for the
        /// others.
        #[arg(long, value_delimiter = ',', value_parser = size)]
        sizes: Vec<usize>,
        /// The seed.
        #[arg(long, default_value_t = 1)]
        seed: u64,
        /// The manager, for `mesh` and `view`. As in `run`, its presets are made for finding bugs.
        #[arg(long, default_value = "pluggable")]
        manager: Manager,
        /// How long each run lasts, in simulated time.
        #[arg(long = "for", default_value = "60s", value_parser = span)]
        span: Duration,
    },
}

impl Command {
    /// Whether the command may run so many nodes that huge pages make a difference.
    pub(crate) fn is_large(&self) -> bool {
        match self {
            Self::Run { cluster, .. }
            | Self::Sweep { cluster, .. }
            | Self::Replay { cluster, .. }
            | Self::Report { cluster, .. } => {
                cluster.nodes.as_ref().is_some_and(|sizes| sizes.end > LARGE)
            }
            Self::Compare(_) | Self::Explore(_) | Self::Costs(_) => false,
            Self::Paper { quick, .. } => !quick,
            Self::Bench { .. } => true,
        }
    }

    /// Whether several managers are given to a command that takes one.
    pub(crate) fn has_too_many_managers(&self) -> bool {
        match self {
            Self::Run { cluster, .. }
            | Self::Replay { cluster, .. }
            | Self::Report { cluster, .. } => cluster.managers().len() > 1,
            Self::Sweep { .. }
            | Self::Compare(_)
            | Self::Explore(_)
            | Self::Costs(_)
            | Self::Paper { .. }
            | Self::Bench { .. } => false,
        }
    }
}

/// The planned faults and workload operations that a replay skips.
#[derive(Clone, Debug, Args)]
pub(crate) struct Selection {
    /// Planned faults to leave out, by number, as in `1,4-9`.
    #[arg(long, value_delimiter = ',', value_parser = numbers)]
    drop_faults: Vec<Range<usize>>,
    /// Planned work to leave out, by number.
    #[arg(long, value_delimiter = ',', value_parser = numbers)]
    drop_work: Vec<Range<usize>>,
    /// Leave out all planned faults but these; `none` leaves out all.
    #[arg(long, value_delimiter = ',', value_parser = numbers)]
    only_faults: Vec<Range<usize>>,
    /// Leave out all planned work but this; `none` leaves out all.
    #[arg(long, value_delimiter = ',', value_parser = numbers)]
    only_work: Vec<Range<usize>>,
}

impl Selection {
    pub(crate) fn apply(&self, scenario: Scenario) -> Scenario {
        let without = |count: usize, drop: &[Range<usize>], only: &[Range<usize>]| {
            let has = |list: &[Range<usize>], number| list.iter().any(|it| it.contains(&number));
            (0..count).filter(|it| has(drop, *it) || !(only.is_empty() || has(only, *it))).collect()
        };
        let lists = [&self.drop_faults, &self.drop_work, &self.only_faults, &self.only_work];
        // Avoid generating the plan if possible, because it takes a lot of memory for a large run.
        if lists.iter().all(|list| list.is_empty()) {
            return scenario;
        }
        let plan = scenario.plan();
        Scenario {
            without_faults: without(plan.faults.len(), &self.drop_faults, &self.only_faults),
            without_work: without(plan.work.len(), &self.drop_work, &self.only_work),
            ..scenario
        }
    }
}

/// Parses `7`, an inclusive range such as `4-9`, or `none`.
fn numbers(text: &str) -> Result<Range<usize>, String> {
    if text == "none" {
        return Ok(0..0);
    }
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    match (first.parse::<usize>(), last.parse::<usize>()) {
        (Ok(first), Ok(last)) if first <= last => Ok(first..last.saturating_add(1)),
        _ => Err("write a number, a range such as `4-9`, or `none`".into()),
    }
}

#[derive(Clone, Debug, Args)]
pub(crate) struct Cluster {
    /// The membership manager; `all` runs the sweep with each of them. It replaces the manager in
    /// the settings file, including its options. The default is `pluggable`.
    /// These presets are made for finding bugs: a third of a star's nodes are servers, X-BOT has
    /// small views, and no node opens sessions on demand. Use `--settings` to run a service's own
    /// manager and options, and the command `compare` to choose an overlay.
    #[arg(long, value_parser = managers)]
    manager: Option<Managers>,
    /// The settings file of your service. The nodes use its `[config]` tables, except for secrets,
    /// channels, broadcast handlers and cache, causal labels and static peers, which the workloads
    /// set themselves.
    #[arg(long, value_name = "FILE", value_parser = settings)]
    settings: Option<SettingsFile>,
    /// The number of nodes: a number, or an inclusive range such as `3..8` to choose from.
    #[arg(long, value_parser = sizes)]
    nodes: Option<Range<usize>>,
    /// How long the workload and the faults last, in simulated time.
    #[arg(long = "for", default_value = "60s", value_parser = span)]
    span: Duration,
    /// `none`, `all`, or a list of crash, pause, partition, cut, refuse, black-hole, clog, slow,
    /// long-message, receiver, shared-name, lost-state, addresses, clock, absence, spec, half-step,
    /// turned-clock.
    #[arg(long, default_value = "none", value_parser = faults)]
    faults: Faults,
    /// The workload; by default `churn` with faults and `traffic` without.
    #[arg(long, alias = "workload")]
    load: Option<Load>,
    /// A named scenario: `contact`, `chain`, `random`, `flash-crowd`, `mass-failure=PERCENT` (nodes
    /// that die at once halfway through), or `churn=PERCENT` (nodes that are replaced each minute).
    #[arg(long)]
    scenario: Option<Story>,
    /// How the cluster is formed. By default the scenario decides. Without a scenario it is chosen
    /// at random if there are faults, and otherwise all nodes join one contact.
    #[arg(long)]
    bootstrap: Option<Bootstrap>,
    /// `lan`, `wan`, `regions`, `zones`, `plane`, a duration such as `5ms`, or a range such as
    /// `10..50ms` from which each link gets a random latency.
    #[arg(long, default_value = "lan", value_parser = latency)]
    latency: Latency,
    /// Whether frames go through the wire codec; by default they do in clusters of up to 200 nodes.
    #[arg(long)]
    wire: Option<WireChoice>,
    /// Run without checkers, which is faster, but verifies no guarantee.
    #[arg(long)]
    pub(crate) no_checks: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Shape {
    /// A cluster forms and then stays idle.
    Mesh,
    /// Like `mesh`, but with the sizes of partial views.
    View,
    /// Each node has five fixed random peers and sends one small message per second.
    Sparse,
}

impl Shape {
    pub(crate) const fn sizes(self) -> &'static [usize] {
        match self {
            Self::Mesh => &[10, 30, 100, 300],
            Self::View | Self::Sparse => &[1_000, 10_000, 100_000],
        }
    }
}

/// One manager, or several for a sweep.
#[derive(Clone, Debug)]
pub(crate) struct Managers(pub(crate) Vec<Manager>);

pub(crate) fn managers(text: &str) -> Result<Managers, String> {
    match text {
        "all" => Ok(Managers(Manager::value_variants().to_vec())),
        name => {
            Manager::from_str(name, false).map(|manager| Managers(vec![manager])).map_err(|_| {
                let all: Vec<_> = Manager::value_variants().iter().map(|m| m.to_string()).collect();
                format!("choose one of {}, or all", all.join(", "))
            })
        }
    }
}

impl fmt::Display for Manager {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let value = self.to_possible_value();
        f.write_str(value.as_ref().map_or("?", |value| value.get_name()))
    }
}

#[derive(Clone, Copy, Debug, ValueEnum)]
pub(crate) enum Manager {
    /// Full mesh.
    Pluggable,
    /// Fixed random lists of peers, determined by the seed.
    Static,
    /// Partial views by SCAMP, version 1.
    ScampV1,
    /// Partial views by SCAMP, version 2.
    ScampV2,
    /// The first third of the nodes, but at least two, are servers. The others are clients.
    ClientServer,
    /// Partial views by HyParView.
    #[value(name = "hyparview")]
    HyParView,
    /// HyParView with X-BOT, which attempts an exchange each second and accepts every improvement.
    #[value(name = "xbot")]
    XBot,
}

impl Manager {
    /// The benchmark that suits the manager.
    pub(crate) const fn shape(self) -> Shape {
        if matches!(self, Self::Pluggable) { Shape::Mesh } else { Shape::View }
    }

    pub(crate) fn config(self) -> ManagerConfig {
        match self {
            Self::Pluggable => ManagerConfig::default(),
            Self::ScampV1 => strategy(StrategyConfig::ScampV1(ScampConfig::default())),
            Self::ScampV2 => strategy(StrategyConfig::ScampV2(ScampConfig::default())),
            Self::ClientServer => ManagerConfig::ClientServer(ClientServerConfig::default()),
            Self::HyParView => ManagerConfig::from(HyParViewConfig::default()),
            Self::XBot => ManagerConfig::from(eager_xbot()),
            Self::Static => ManagerConfig::Static(StaticConfig::default()),
        }
    }
}

/// X-BOT tuned for tests. Exchanges are as frequent as possible, so that faults hit them. Views are
/// small, so that even small clusters have exchange candidates. The join rate limit is low, so that
/// a few joins already count as a flash crowd.
fn eager_xbot() -> HyParViewConfig {
    let xbot = XBotConfig {
        interval: Duration::from_secs(1),
        least_gain: 0,
        least_saving: 0,
        ..XBotConfig::default()
    };
    let xbot = Some(xbot);
    HyParViewConfig { active_size: 3, joins_per_second: 1, xbot, ..HyParViewConfig::default() }
}

fn strategy(strategy: StrategyConfig) -> ManagerConfig {
    ManagerConfig::Pluggable(PluggableConfig { strategy, ..PluggableConfig::default() })
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum WireChoice {
    Encoded,
    Typed,
}

#[derive(Clone, Debug)]
struct Faults(Vec<FaultClass>);

fn faults(text: &str) -> Result<Faults, String> {
    let advice = |name: &str| {
        let names = FaultClass::value_variants().iter().filter_map(FaultClass::to_possible_value);
        let names: Vec<_> = names.map(|value| value.get_name().to_owned()).collect();
        format!("choose none, all, or some of {} with commas, not `{name}`", names.join(", "))
    };
    match text {
        "none" => Ok(Faults(Vec::new())),
        "all" => Ok(Faults(FaultClass::value_variants().to_vec())),
        list => list
            .split(',')
            .map(|name| FaultClass::from_str(name, true).map_err(|_| advice(name)))
            .collect::<Result<_, _>>()
            .map(Faults),
    }
}

fn settings(path: &str) -> Result<SettingsFile, String> {
    let text = std::fs::read_to_string(path).map_err(|error| match error.kind() {
        std::io::ErrorKind::InvalidData => {
            "the file is not in UTF-8; save it in that encoding".into()
        }
        _ => format!("cannot read the file: {error}"),
    })?;
    text.parse::<SettingsFile>().map_err(|error| error.to_string())
}

fn span(text: &str) -> Result<Duration, String> {
    duration_text::parse(text).ok_or_else(|| "write a whole number and a unit, as in 60s".into())
}

pub(crate) fn latency(text: &str) -> Result<Latency, String> {
    let advice = "choose lan, wan, regions, zones, plane, a span such as 5ms, or one for each link \
                  such as 10..50ms";
    Latency::parse(text).ok_or_else(|| advice.into())
}

fn seeds(text: &str) -> Result<Range<u64>, String> {
    let (first, end) = text.split_once("..").ok_or("write a range, as in 0..200")?;
    let parse = |text: &str| text.parse().map_err(|_| format!("`{text}` is not a number"));
    let seeds: Range<u64> = parse(first)?..parse(end)?;
    // A sweep without seeds would always succeed.
    if seeds.is_empty() { Err("the range is empty: its end is excluded".into()) } else { Ok(seeds) }
}

fn size(text: &str) -> Result<usize, String> {
    match text.parse() {
        Ok(0) => Err("there must be at least one node".to_owned()),
        Ok(number) if number > MAX_NODES => Err(format!("there may be at most {MAX_NODES} nodes")),
        Ok(number) => Ok(number),
        Err(_) => Err(format!("`{text}` is not a number")),
    }
}

/// Parses a cluster size, or a range `min..max` that includes both ends.
pub(crate) fn sizes(text: &str) -> Result<Range<usize>, String> {
    match text.split_once("..") {
        Some((min, max)) => {
            let min = size(min)?;
            let max = size(max)?;
            if min > max { Err("the range is empty".into()) } else { Ok(min..max + 1) }
        }
        None => size(text).map(|number| number..number + 1),
    }
}

/// Chooses one of the cluster sizes by the seed.
pub(crate) fn draw_size(seed: u64, sizes: &Range<usize>) -> usize {
    sizes.start + (draw(seed, Label::Size, 0, 0) % sizes.len() as u64) as usize
}

impl Cluster {
    /// The managers that the command line names.
    fn managers(&self) -> &[Manager] {
        self.manager.as_ref().map_or(&[], |managers| &managers.0)
    }

    /// The manager of the settings file, unless the command line names one.
    fn manager_of_file(&self) -> Option<&ManagerConfig> {
        self.settings.as_ref()?.manager().filter(|_| self.manager.is_none())
    }

    /// The manager of the command line, or the first one if there are several.
    fn manager(&self) -> Manager {
        self.managers().first().copied().unwrap_or(Manager::Pluggable)
    }

    /// A copy for each of the managers, with the manager's name.
    pub(crate) fn each_manager(&self) -> Vec<(String, Self)> {
        let with_only = |manager: &Manager| {
            (manager.to_string(), Self { manager: Some(Managers(vec![*manager])), ..self.clone() })
        };
        self.managers().iter().map(with_only).collect()
    }

    /// The scenario of one seed.
    pub(crate) fn scenario(&self, seed: u64, sizes: &Range<usize>) -> Scenario {
        let nodes = draw_size(seed, self.nodes.as_ref().unwrap_or(sizes));

        let has_faults = !self.faults.0.is_empty();
        let formed = self.bootstrap.or_else(|| self.scenario.map(Story::bootstrap));
        let load = if has_faults { Load::Churn } else { Load::Traffic };
        let encoded =
            self.wire.map_or(nodes <= MAX_ENCODED_NODES, |wire| wire == WireChoice::Encoded);

        Scenario {
            seed,
            nodes,
            manager: self.manager_of_file().cloned().unwrap_or_else(|| self.manager().config()),
            settings: self.settings.clone(),
            span: self.span,
            faults: self.faults.0.clone(),
            load: self.load.unwrap_or(load),
            bootstrap: formed.or_else(|| (!has_faults).then_some(Bootstrap::Contact)),
            story: self.scenario,
            latency: self.latency.clone(),
            wire: if encoded { Wire::Encoded } else { Wire::Typed },
            checks: !self.no_checks,
            ..Scenario::default()
        }
    }

    /// Returns the arguments that reproduce a run, except for the seed and the number of nodes.
    /// They are copied from the command line, except that the manager is the one in use.
    pub(crate) fn as_given(&self) -> String {
        let mut out = match self.manager_of_file() {
            Some(_) => String::new(),
            None => format!(" --manager {}", self.manager()),
        };

        let mut arguments = std::env::args().skip(2);
        let forwarded = [
            "for",
            "faults",
            "load",
            "workload",
            "scenario",
            "bootstrap",
            "latency",
            "wire",
            "settings",
        ];
        while let Some(argument) = arguments.next() {
            let Some(name) = argument.strip_prefix("--") else {
                continue;
            };
            let (name, value) = match name.split_once('=') {
                Some((name, value)) => (name, Some(value.to_owned())),
                None => (name, None),
            };

            if forwarded.contains(&name) {
                let value = value.or_else(|| arguments.next()).unwrap_or_default();
                let value = if name == "settings" { quoted(&value) } else { value };
                out += &format!(" --{name} {value}");
            }
        }
        if self.no_checks {
            out += " --no-checks";
        }
        out
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_empty_range_of_seeds_is_rejected() {
        assert_eq!(seeds("3..9"), Ok(3..9));
        for empty in ["9..3", "5..5"] {
            assert!(seeds(empty).unwrap_err().contains("empty"));
        }
        assert!(seeds("7").is_err());
    }

    #[test]
    fn the_command_of_a_shrunk_run_is_short_and_selects_the_same_faults_and_work() {
        let parse = |command: &str| match Arguments::parse_from(command.split(' ')).command {
            Command::Replay { seed, cluster, selection, .. } => {
                selection.apply(cluster.scenario(seed, &(5..6)))
            }
            other => panic!("{other:?}"),
        };

        let given = " --faults all --load traffic";
        let whole = parse(&format!("partisan-sim replay --seed 3{given}"));
        let work = whole.plan().work.len();
        assert!(work > 100 && whole.without_work.is_empty());

        let without_work = (0..work).filter(|number| ![5, 6, 70].contains(number)).collect();
        let small = Scenario { without_faults: vec![1], without_work, ..whole };
        let command = small.command(given);
        assert!(command.ends_with("--drop-faults 1 --only-work 5-6,70"), "{command}");

        let again = parse(&command);
        assert_eq!((again.without_faults, again.without_work), (vec![1], small.without_work));

        let released = parse("partisan-sim replay --drop-work 2,0 --drop-work 9");
        assert_eq!(released.without_work, [0, 2, 9]);
        assert!(["9-3", "-1", "x", ""].iter().all(|bad| numbers(bad).is_err()));
    }

    #[test]
    fn invalid_cluster_sizes_are_rejected() {
        assert_eq!(sizes("3..8"), Ok(3..9));
        assert_eq!(sizes("4"), Ok(4..5));
        for bad in ["0", "0..3", "8..3", "1..18446744073709551615", "99999999999"] {
            assert!(sizes(bad).is_err(), "{bad}");
        }
    }
}
