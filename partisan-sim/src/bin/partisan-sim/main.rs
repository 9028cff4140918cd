//! Simulates Partisan clusters from the command line; see `--help`.

// The printing macros panic if the output is closed or full.
#![deny(clippy::print_stdout, clippy::print_stderr)]

mod arguments;
mod bench;
mod compare;
mod costs;
mod explore;
mod huge_pages;
mod memory;
mod output;
mod paper;
mod report;

use std::io::IsTerminal;
use std::ops::Range;
use std::panic;
use std::process::ExitCode;
use std::sync::Once;
use std::thread;

use clap::error::ErrorKind;
use clap::{CommandFactory, Parser};
use indicatif::{ProgressBar, ProgressStyle};
use partisan_proto::{Duration, Instant};
use partisan_sim::check::Violation;
use partisan_sim::internals::paper::Options;
use partisan_sim::internals::run;
use partisan_sim::run::{Swept, shrink};
use partisan_sim::{Report, Scenario, World};
use serde_json::{Value, json};

use arguments::{Arguments, Cluster, Command, LARGE};
use output::{errln, outln, print};

/// How many nodes the runs of a sweep have by default.
const SWEPT_NODES: Range<usize> = 3..9;
/// What a run with `--no-checks` prints instead of a verdict.
const UNCHECKED: &str = "not checked: --no-checks turns the checkers off";

fn main() -> ExitCode {
    let Arguments { command, json } = match Arguments::try_parse() {
        Ok(arguments) => arguments,
        Err(error) if error.use_stderr() => error.exit(),
        // `exit` would report success even if the help or the version cannot be written.
        Err(help) => {
            if let Err(error) = help.print()
                && error.kind() != std::io::ErrorKind::BrokenPipe
            {
                output::exit_with(&error);
            }
            return ExitCode::SUCCESS;
        }
    };

    if command.is_large() {
        huge_pages::enable_huge_pages();
    }
    if command.has_too_many_managers() {
        let text = "only a sweep takes `--manager all`; choose one";
        Arguments::command().error(ErrorKind::ValueValidation, text).exit();
    }
    let (code, object) = match command {
        Command::Run { seed, cluster } => run(seed, &cluster),
        Command::Sweep { seeds, cluster, jobs, twice } => sweeps(seeds, &cluster, jobs, twice),
        Command::Replay {
            seed,
            cluster,
            selection,
            trace,
            lines,
            node,
            filter,
            shrink,
            max_shrink_runs,
        } => {
            let trace = (trace || filter.is_some()).then_some((lines, node));
            let filter = filter.unwrap_or_default();
            let scenario =
                selection.apply(Scenario { trace, filter, ..cluster.scenario(seed, &(5..6)) });
            let given = cluster.as_given();
            let max_runs = max_shrink_runs.unwrap_or(u64::MAX);
            if shrink { shrunk(&scenario, max_runs, &given) } else { replay(&scenario, &given) }
        }
        Command::Report { seed, cluster, output, pictures } => {
            report::report(seed, &cluster, &output, pictures.as_deref())
        }
        Command::Compare(compare) => compare.run(),
        Command::Explore(explore) => explore.run(),
        Command::Costs(costs) => costs.run(),
        Command::Paper { paper, quick, seeds, jobs, output } => {
            let jobs = jobs.unwrap_or_else(processors);
            paper::paper(paper, &Options { quick, seeds, jobs }, output.as_deref())
        }
        Command::Bench { shape, sizes, seed, manager, span } => {
            let shape = shape.unwrap_or_else(|| manager.shape());
            bench::bench(shape, &sizes, seed, manager, span)
        }
    };
    if json {
        outln!("{object}");
    }
    ExitCode::from(code)
}

/// The number of available processors.
fn processors() -> usize {
    thread::available_parallelism().map_or(1, usize::from)
}

fn bar(length: u64, what: &str) -> ProgressBar {
    if !std::io::stderr().is_terminal() {
        return ProgressBar::hidden();
    }
    let style = ProgressStyle::with_template("{bar:40} {pos}/{len} {msg} {eta}");
    let bar = ProgressBar::new(length).with_message(what.to_owned());
    match style {
        Ok(style) => bar.with_style(style),
        Err(_) => bar,
    }
}

/// Runs one seed and prints its report. Returns the exit code and the report as JSON.
fn run(seed: u64, cluster: &Cluster) -> (u8, Value) {
    let scenario = Scenario { memory: Some(memory::PROBE), ..cluster.scenario(seed, &(5..6)) };
    let bar = bar(scenario.span.as_secs(), "simulated seconds");
    let mut progress_log = (scenario.nodes > LARGE).then(|| ProgressLog::new(scenario.span));

    let report = scenario.run_watched(&mut |world| {
        bar.set_position(world.now().as_nanos() / 1_000_000_000);
        if let Some(progress_log) = &mut progress_log {
            bar.suspend(|| progress_log.print(world));
        }
    });
    bar.finish_and_clear();

    print_report(&scenario, &report, &cluster.as_given());
    (report.exit_code(), to_json(&scenario, &report))
}

/// Prints the progress of a large run, which may take minutes.
struct ProgressLog {
    began: std::time::Instant,
    /// The simulated time between two lines.
    interval: Duration,
    next: Instant,
}

impl ProgressLog {
    fn new(span: Duration) -> Self {
        outln!(
            "{:>12} {:>10} {:>12} {:>12} {:>10} {:>10}",
            "simulated s",
            "real s",
            "events",
            "events/s",
            "waiting",
            "MB"
        );
        Self { began: std::time::Instant::now(), interval: span / 12, next: Instant::ZERO }
    }

    fn print(&mut self, world: &World) {
        if world.now() < self.next {
            return;
        }
        self.next = world.now() + self.interval;
        let real = self.began.elapsed().as_secs_f64();
        outln!(
            "{:>12.1} {real:>10.1} {:>12} {:>12.0} {:>10} {:>10.1}",
            world.now().as_secs_f64(),
            world.events(),
            world.events() as f64 / real.max(1e-9),
            world.waiting(),
            (memory::PROBE.in_use)() as f64 / 1e6,
        );
    }
}

fn print_report(scenario: &Scenario, report: &Report, given: &str) {
    outln!("seed {} with {} nodes: hash {:016x}", scenario.seed, scenario.nodes, report.hash);
    outln!(
        "{} events, {} frames in {:.1} simulated s and {:.3} real s: {:.0} events/s",
        report.events,
        report.frames,
        report.simulated.as_secs_f64(),
        report.wall_seconds,
        report.events_per_second()
    );
    if let Some(seconds) = report.formed_seconds {
        outln!("every node had a neighbour after {seconds:.3} real s");
    }
    if report.peak_bytes > 0 {
        outln!("{} bytes a node, {} at the peak", report.bytes_per_node, report.peak_bytes);
    }
    for violation in &report.violations {
        outln!("{violation}");
    }
    if !report.violations.is_empty() {
        outln!("again: {}", scenario.command(given));
    } else if scenario.checks {
        outln!("no violation");
    } else {
        outln!("{UNCHECKED}");
    }
}

fn violation_json(violation: &Violation) -> Value {
    json!({
        "kind": format!("{:?}", violation.kind),
        "at": violation.at.as_secs_f64(),
        "node": violation.node,
        "explanation": violation.explanation,
    })
}

fn to_json(scenario: &Scenario, report: &Report) -> Value {
    let violations: Vec<_> = report.violations.iter().map(violation_json).collect();
    json!({
        "seed": scenario.seed,
        "nodes": scenario.nodes,
        "hash": format!("{:016x}", report.hash),
        "events": report.events,
        "frames": report.frames,
        "events_per_second": report.events_per_second().round(),
        "simulated_seconds": report.simulated.as_secs_f64(),
        "wall_seconds": report.wall_seconds,
        "formed_seconds": report.formed_seconds,
        "peak_bytes": report.peak_bytes,
        "bytes_per_node": report.bytes_per_node,
        "violations": violations,
    })
}

/// Runs a sweep with each of the managers.
fn sweeps(seeds: Range<u64>, cluster: &Cluster, jobs: Option<usize>, twice: u64) -> (u8, Value) {
    let mut each = cluster.each_manager();
    if each.len() < 2 {
        return sweep(seeds, cluster, jobs, twice);
    }

    let mut exit_code = 0;
    let mut objects = Vec::new();
    for (name, cluster) in each.drain(..) {
        print(format_args!("{name}: "));
        let (code, mut object) = sweep(seeds.clone(), &cluster, jobs, twice);
        object["manager"] = json!(name);
        objects.push(object);
        exit_code = if exit_code == 0 { code } else { exit_code };
    }
    (exit_code, json!({ "sweeps": objects }))
}

fn sweep(seeds: Range<u64>, cluster: &Cluster, jobs: Option<usize>, twice: u64) -> (u8, Value) {
    // Panics are reported as violations, so their own messages are suppressed.
    panic::set_hook(Box::new(|_| {}));
    let jobs = jobs.unwrap_or_else(processors);
    let bar = bar(seeds.end.saturating_sub(seeds.start), "seeds");
    let command = |seed| cluster.scenario(seed, &SWEPT_NODES).command(&cluster.as_given());
    let first_failure = Once::new();
    let swept = run::sweep_quietly(seeds, jobs, |seed| {
        let scenario = cluster.scenario(seed, &SWEPT_NODES);
        let repeats = twice > 0 && seed.is_multiple_of(twice);
        let report = if repeats { scenario.run_twice() } else { scenario.run() };
        bar.inc(1);
        if let Some(violation) = report.violations.first() {
            // A terminal shows the line below, but a file or a pipe would hide it.
            if !std::io::stdout().is_terminal() {
                first_failure.call_once(|| bar.suspend(|| announce(seed, violation)));
            }
            bar.suspend(|| outln!("{violation}\n  again: {}", command(seed)));
        }
        report
    });
    let Swept { seeds, events, wall_seconds, failed, .. } = swept;
    bar.finish_and_clear();
    outln!("{seeds} seeds, {} failed; {events} events in {wall_seconds:.1} s", failed.len());
    if cluster.no_checks {
        outln!("{UNCHECKED}");
    }
    let code = failed.first().map_or(0, |(_, report)| report.exit_code());
    let failure = |(seed, report): &(u64, Report)| {
        let mut object = violation_json(&report.violations[0]);
        object["seed"] = json!(seed);
        object["command"] = json!(command(*seed));
        object
    };
    let violations: Vec<_> = failed.iter().map(failure).collect();
    let object = json!({
        "seeds": seeds, "events": events, "wall_seconds": wall_seconds, "violations": violations,
    });
    (code, object)
}

fn replay(scenario: &Scenario, given: &str) -> (u8, Value) {
    let report = scenario.run();
    for line in &report.trace {
        outln!("{line}");
    }
    print_report(scenario, &report, given);
    (report.exit_code(), to_json(scenario, &report))
}

fn shrunk(scenario: &Scenario, max_runs: u64, given: &str) -> (u8, Value) {
    panic::set_hook(Box::new(|_| {}));
    // Only the last run is traced.
    let untraced = Scenario { trace: None, ..scenario.clone() };
    let Some(violation) = untraced.run_twice().violations.into_iter().next() else {
        outln!("seed {} does not fail", scenario.seed);
        if !scenario.checks {
            outln!("{UNCHECKED}");
        }
        return (0, json!({ "violations": [] }));
    };
    announce(scenario.seed, &violation);

    // It draws nothing unless standard error is a terminal.
    let style = ProgressStyle::with_template("{spinner} shrinking: run {pos}, {elapsed}");
    let bar = ProgressBar::new_spinner().with_style(style.expect("the template is valid"));
    let kind = violation.kind;
    let small = shrink::shrink_at_most(&untraced, kind, max_runs, || bar.inc(1));
    bar.finish_and_clear();

    let plan = small.plan();
    outln!("{kind:?} still occurs with only:");
    for (at, fault) in small.faults_left() {
        outln!("  {at} {fault:?}");
    }
    for (number, (at, work)) in plan.work.iter().enumerate() {
        if !small.without_work.contains(&number) {
            outln!("  {at} {work:?}");
        }
    }
    replay(&Scenario { trace: scenario.trace, ..small }, given)
}

fn announce(seed: u64, violation: &Violation) {
    errln!("seed {seed} fails: {violation}");
}
