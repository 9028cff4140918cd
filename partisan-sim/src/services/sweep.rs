//! Runs an async test with many seeds.

use std::fmt;
use std::io::{self, Write};
use std::ops::Range;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::Pin;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::thread;
use std::time::Duration;

use tokio::runtime::{Builder, Runtime};
use tokio::sync::mpsc;
use tokio::time::timeout;
use tracing::error_span;

use super::progress::Progress;
use super::recording::{Recording, Scope};
use super::report::{ReportBuilder, Verdict};
use super::tally::Tally;
use super::trouble::Faults;
use super::watchdog::Watchdog;
use super::{Failure, FailureKind, SPANS, Simulation, panics};
use crate::run::shrink::minimize;
use crate::run::{number_in, selected};
use crate::tier;
use crate::world::Filter;

/// A test without its type, so that the sweep and its runtime are not compiled again for each one.
type Test<'a> =
    dyn Fn(Simulation) -> Pin<Box<dyn Future<Output = Result<(), String>> + 'a>> + Sync + 'a;

/// The environment variable that names the file for a picture of the failed run.
const PICTURE_VAR: &str = "PARTISAN_SIM_PICTURE";
/// The environment variable that sets the number of events in a report.
const LINES_VAR: &str = "PARTISAN_SIM_LINES";
/// The environment variable that adds the library's own messages to a report.
const LIBRARY_VAR: &str = "PARTISAN_SIM_LIBRARY";
/// The environment variable that sets the [`Filter`] of a report.
const FILTER_VAR: &str = "PARTISAN_SIM_FILTER";
/// The environment variable that limits the runs that shrink a failure.
const SHRINK_VAR: &str = "PARTISAN_SIM_SHRINK";
/// The maximum number of events in a report.
const MAX_EVENTS: usize = 10_000;
/// The maximum number of replays to reproduce a failure of a nondeterministic seed.
const MAX_REPLAYS: usize = 8;
/// The explanation in the report when two runs with the same seed diverge.
const DIFFERENCE: &str = "two runs with this seed differ: some code takes time, randomness or an order \
                          from outside the simulation (see \"What makes runs differ\" in \
                          docs/testing-services.md)";

/// Runs an async test with many seeds, on all cores, in virtual time.
///
/// Each seed runs twice, to check for determinism. If the two runs diverge, the test or the
/// service gets time, randomness or an ordering from outside the simulation, and the sweep shows
/// the first message that differs. Any other failure, in any run and for any seed, takes priority.
///
/// Even tokio has such randomness: a `tokio::sync::watch` wakes its waiting tasks in a random order. If a library has
/// settings for its own randomness, draw them from a [`Stream`](crate::draw::Stream) with the run's
/// [seed](Simulation::seed).
///
/// A panic in a handler or a task fails the run, unless you [allow it](Sweep::allow_panics), or
/// the task may have [outlived its machine](Sweep::fail_on_panics). For those, the sweep prints a
/// warning with the number of panics, and the seed and text of the first.
///
/// If the test [injects faults](Simulation::trouble) and passes, the sweep prints how many faults
/// of each requested class were injected. If virtual time stands still for 10 s of real time, it
/// prints the seed, and keeps waiting.
///
/// Each run has a `tracing` span with its seed, its number and its purpose, and each program one
/// with the name of its machine.
///
/// # Logs
///
/// A seed runs several times. The first run is the `test`, and a second one is there to `compare`.
/// After a failure, further runs `shrink` the faults and record the `report`. A filter must admit
/// the target `partisan::simulation` of these spans, as `warn,shop=info` does. For the lines of a
/// task from `tokio::spawn` or a `JoinSet` to name their machine, wrap it with
/// `Instrument::in_current_span`. With `Node::trace_calls`, handlers have root spans instead, which
/// name only their node.
#[derive(Clone, Debug)]
#[doc(alias = "seeds")]
pub struct Sweep {
    seeds: Range<u64>,
    deadline: Duration,
    compares: bool,
    lines: usize,
    filter: Filter,
    has_library: bool,
    fatal_panics: FatalPanics,
    scales_faults: bool,
    max_shrink_runs: u64,
}

/// Which panics of handlers and tasks fail a run.
#[derive(Clone, Copy, Debug)]
enum FatalPanics {
    None,
    ExceptLeftovers,
    All,
}

/// The failure of one seed, before it is shrunk and explained.
struct Finding {
    seed: u64,
    verdict: Verdict,
    /// Whether the seed's two runs diverged.
    differs: bool,
}

impl Finding {
    fn rank(&self) -> (bool, u64) {
        self.verdict.rank(self.seed)
    }
}

/// A completed run.
struct Run {
    simulation: Simulation,
    /// `None` if the run passed.
    verdict: Option<Verdict>,
    /// Empty if the run was not recorded.
    recording: Recording,
    /// The panic messages of a run that passed anyway.
    panics: Vec<String>,
}

/// Selects which faults a run injects, and whether it records its messages.
#[derive(Clone, Default)]
struct Mode {
    /// The indexes of the planned faults to inject, or `None` for all.
    only: Option<Vec<usize>>,
    records: bool,
    /// Whether every frame is recorded, to compare two runs.
    compares: bool,
    /// When the recording ends, if before the run does.
    end: Option<Duration>,
}

/// A test, and the state that all its runs share.
struct Runner<'a, 'test> {
    test: &'a Test<'test>,
    sweep: &'a Sweep,
    tolerated_panics: panics::ToleratedPanics,
    tally: Mutex<Tally>,
    watchdog: &'a Watchdog,
    progress: &'a Progress,
    /// How many runs have explained the failure. Only one seed gets any.
    replays: AtomicU64,
}

impl Sweep {
    /// Creates a sweep over these seeds. Each run has a deadline of ten minutes of virtual time.
    #[must_use]
    pub const fn new(seeds: Range<u64>) -> Self {
        Self {
            seeds,
            deadline: Duration::from_secs(600),
            compares: true,
            lines: 20,
            filter: Filter::new(),
            has_library: false,
            fatal_panics: FatalPanics::ExceptLeftovers,
            scales_faults: false,
            max_shrink_runs: u64::MAX,
        }
    }

    /// Runs each seed only once. This halves the time of a long sweep, but disables the check for
    /// [`FailureKind::Difference`].
    #[must_use]
    pub const fn once(mut self) -> Self {
        self.compares = false;
        self
    }

    /// Lets a run go on after a handler or a task panics, as in production. Use it if your servers
    /// crash on purpose. A panic of the test or of a machine's program still fails the run.
    #[must_use]
    pub const fn allow_panics(mut self) -> Self {
        self.fatal_panics = FatalPanics::None;
        self
    }

    /// Fails a run at every panic, even in a task that may have outlived its machine.
    ///
    /// A task from `tokio::spawn` [survives a crash](Simulation::crash), and may then panic on errors
    /// that it would never see in production. Tokio does not tell which machine has spawned a task. So
    /// by default, once any machine has gone down, a panic in a task from `tokio::spawn` or a `JoinSet`
    /// only causes a warning. Wrap a task in `SimulatedNetwork::pausable` to name its machine: its
    /// panics then count until that machine goes down.
    #[must_use]
    pub const fn fail_on_panics(mut self) -> Self {
        self.fatal_panics = FatalPanics::All;
        self
    }

    /// Scales the number of faults with the cluster size: [`Simulation::trouble`] generates one set
    /// of faults for every three nodes. Otherwise 30 nodes get as few faults as 3. Rolling restarts
    /// and load spikes affect the whole cluster, so their number does not scale.
    #[must_use]
    pub const fn scale_faults(mut self) -> Self {
        self.scales_faults = true;
        self
    }

    /// Sets how much virtual time a run may take.
    #[must_use]
    pub const fn deadline(mut self, deadline: Duration) -> Self {
        self.deadline = deadline;
        self
    }

    /// Stops shrinking a failure after this many runs, and reports the fewest faults that have
    /// caused it so far. Zero skips shrinking. By default there is no limit.
    #[must_use]
    pub const fn max_shrink_runs(mut self, runs: u64) -> Self {
        self.max_shrink_runs = runs;
        self
    }

    /// Sets how many of the last events a failure's report and picture show: 20 by default, and at
    /// most 10,000. They also show the events around each fault that remains after shrinking.
    #[must_use]
    pub const fn lines(mut self, lines: usize) -> Self {
        self.lines = if lines < MAX_EVENTS { lines } else { MAX_EVENTS };
        self
    }

    /// Filters the events in the report and the picture by node, time, kind and text.
    #[must_use]
    pub fn filter(self, filter: Filter) -> Self {
        Self { filter, ..self }
    }

    /// Includes the library's own messages, such as membership traffic and lease votes, in the
    /// report and the picture. To see pings too, [filter](Sweep::filter) with `kind=all`.
    #[must_use]
    pub const fn with_library_messages(mut self) -> Self {
        self.has_library = true;
        self
    }

    /// Runs the test with each seed.
    ///
    /// As soon as a run fails, its seed and its error go to standard error, even if the test's output
    /// is captured. A smaller seed that fails later is announced too, because the report is about
    /// the smallest. If standard error is a terminal, it then shows the progress of shrinking.
    ///
    /// # Panics
    /// If a run fails. The message explains why, and how to reproduce the run. These environment
    /// variables help to debug it:
    ///
    /// - `PARTISAN_SIM_SEED` replaces the seeds of all sweeps with one seed.
    /// - `PARTISAN_SIM_PICTURE` names a file to which the run is drawn as SVG.
    /// - `PARTISAN_SIM_SHRINK` sets [`Sweep::max_shrink_runs`].
    /// - `PARTISAN_SIM_LINES` sets [`Sweep::lines`].
    /// - `PARTISAN_SIM_FILTER` sets [`Sweep::filter`].
    /// - `PARTISAN_SIM_LIBRARY=1` enables [`Sweep::with_library_messages`].
    #[track_caller]
    pub fn run<F, T, E>(&self, test: F)
    where
        F: Fn(Simulation) -> T + Sync,
        T: Future<Output = Result<(), E>>,
        E: fmt::Display,
    {
        if let Some(failure) = self.first_failure_with(test, &Progress::of_current_test()) {
            let more = format!(
                "for more, add: {PICTURE_VAR}=run.svg {LINES_VAR}=200 {LIBRARY_VAR}=1 {FILTER_VAR}='from=2s kind=call'"
            );
            panic!("{failure}again: {}\n{more}", tier::command_to_repeat(failure.seed));
        }
    }

    /// Runs the test with each seed until one fails. Returns the failure with the smallest seed.
    /// Returns a [`FailureKind::Difference`] only if no seed fails in another way.
    ///
    /// It reads the same environment variables as [`Sweep::run`], but prints nothing about the
    /// failure.
    #[track_caller]
    pub fn first_failure<F, T, E>(&self, test: F) -> Option<Failure>
    where
        F: Fn(Simulation) -> T + Sync,
        T: Future<Output = Result<(), E>>,
        E: fmt::Display,
    {
        self.first_failure_with(test, &Progress::quiet())
    }

    #[track_caller]
    fn first_failure_with<F, T, E>(&self, test: F, progress: &Progress) -> Option<Failure>
    where
        F: Fn(Simulation) -> T + Sync,
        T: Future<Output = Result<(), E>>,
        E: fmt::Display,
    {
        self.first_failure_of(progress, &|simulation| {
            let run = Box::pin(test(simulation));
            Box::pin(async { run.await.map_err(|error| error.to_string()) })
        })
    }

    #[track_caller]
    fn first_failure_of(&self, progress: &Progress, test: &Test<'_>) -> Option<Failure> {
        let mut sweep = Self { seeds: selected(self.seeds.clone()), ..self.clone() };
        if let Some(lines) = number_in(LINES_VAR) {
            sweep = sweep.lines(lines);
        }
        if let Some(filter) = std::env::var(FILTER_VAR).ok().filter(|it| !it.is_empty()) {
            sweep.filter = filter.parse().unwrap_or_else(|error| panic!("{FILTER_VAR}: {error}"));
        }
        sweep.max_shrink_runs = number_in(SHRINK_VAR).unwrap_or(self.max_shrink_runs);
        sweep.has_library |= number_in::<u8>(LIBRARY_VAR).is_some_and(|flag| flag > 0);

        let watchdog = Watchdog::default();
        let failure = watchdog.guard(|| sweep.search(test, &watchdog, progress))?;
        if let Some(file) = std::env::var_os(PICTURE_VAR) {
            let written = std::fs::write(&file, failure.picture.standalone());
            written.unwrap_or_else(|error| panic!("{}: {error}", file.display()));
        }
        Some(failure)
    }

    fn search(&self, test: &Test<'_>, watchdog: &Watchdog, progress: &Progress) -> Option<Failure> {
        let runner = Runner {
            test,
            sweep: self,
            tolerated_panics: panics::ToleratedPanics::default(),
            tally: Mutex::default(),
            watchdog,
            progress,
            replays: AtomicU64::new(0),
        };

        let next_seed = AtomicU64::new(self.seeds.start);
        let best: Mutex<Option<Finding>> = Mutex::new(None);
        let best = || best.lock().unwrap_or_else(|lock| lock.into_inner());
        // Skip a seed if no failure of it could rank before the best finding so far.
        let is_wanted = |seed| {
            self.seeds.contains(&seed)
                && best().as_ref().is_none_or(|best| (false, seed) < best.rank())
        };

        // Each thread takes the next seed until no more are wanted.
        let work = || {
            loop {
                let seed = next_seed.fetch_add(1, Relaxed);
                if !is_wanted(seed) {
                    return;
                }
                if let Some(finding) = runner.check_seed(seed, self.compares) {
                    let mut best = best();
                    if best.as_ref().is_none_or(|best| finding.rank() < best.rank()) {
                        *best = Some(finding);
                    }
                }
            }
        };
        thread::scope(|scope| {
            for _ in 0..thread::available_parallelism().map_or(1, usize::from) {
                scope.spawn(work);
            }
        });

        if let Some(summary) = runner.tolerated_panics.summary() {
            // Write to stderr directly, because the harness hides `eprintln!` if the test passes.
            _ = writeln!(
                io::stderr(),
                "warning: {}: {summary}",
                thread::current().name().unwrap_or("sweep")
            );
        }

        let finding = best().take();
        let injected = runner.tally.lock().unwrap_or_else(|lock| lock.into_inner()).summary();
        if let Some(summary) = injected.filter(|_| finding.is_none()) {
            _ = writeln!(
                io::stderr(),
                "{}: {summary}",
                thread::current().name().unwrap_or("sweep")
            );
        }

        finding.map(|finding| runner.explain(finding))
    }
}

impl Runner<'_, '_> {
    /// Runs a seed. If `compares` is set, runs it a second time and checks for divergence.
    fn check_seed(&self, seed: u64, compares: bool) -> Option<Finding> {
        let one = self.run_once(seed, (1, "test"), Mode::default());
        self.tolerated_panics.add(seed, &one.panics);
        if let Some(counts) = one.simulation.0.faults.counts() {
            self.tally.lock().unwrap_or_else(|lock| lock.into_inner()).add(counts);
        }
        if let Some(verdict) = &one.verdict {
            self.progress.on_failure(seed, verdict);
        }
        if !compares {
            return one.verdict.map(|verdict| Finding { seed, verdict, differs: false });
        }

        let other = self.run_once(seed, (2, "compare"), Mode::default());
        let since = one.simulation.network().first_difference(other.simulation.network());
        let differs = since.is_some() || one.verdict != other.verdict;
        let kind = FailureKind::Difference;
        let explanation = String::new();
        let difference = since.map(|at| Verdict { kind, at, explanation });
        let verdict = one.verdict.or(other.verdict).or(difference)?;
        self.progress.on_failure(seed, &verdict);
        Some(Finding { seed, verdict, differs })
    }

    fn explain(&self, Finding { seed, mut verdict, differs }: Finding) -> Failure {
        let run = match differs {
            true => self.compare(seed, &mut verdict),
            false => self.shrink(seed, &mut verdict),
        };
        let end = if verdict.kind == FailureKind::Difference { verdict.at } else { Duration::MAX };
        let builder = ReportBuilder::new(&run.recording);
        let faults = run.simulation.0.faults.injected_until(end);
        let selection = (self.sweep.lines, &self.sweep.filter);
        let build_report = || builder.failure(seed, verdict, faults, selection);
        // Decoding runs application code, so capture its panics instead of printing them.
        let (failure, _panics) = panics::listen(None, || (), build_report);
        failure
    }

    /// Shrinks the faults to a minimal set that still fails, and records a run with only those.
    fn shrink(&self, seed: u64, verdict: &mut Verdict) -> Run {
        let recorded = |only| self.replay(seed, Mode { only, records: true, ..Mode::default() });
        let with_all_faults = recorded(None);
        let mut runs_left = self.sweep.max_shrink_runs;
        if runs_left == 0 {
            return with_all_faults;
        }

        let planned = with_all_faults.simulation.0.faults.planned();
        let counter = self.progress.begin_shrinking(seed);
        let fails = |kept: &[usize]| {
            let tried = kept.len();
            counter.set_message(format!("{tried} of {planned} faults ({SHRINK_VAR}=0 skips this)"));
            counter.inc(1);
            let mode = Mode { only: Some(kept.to_vec()), ..Mode::default() };
            self.replay(seed, mode).verdict.is_some_and(|other| other.kind == verdict.kind)
        };
        let shrunk = recorded(Some(minimize((0..planned).collect(), &mut runs_left, fails)));
        counter.finish_and_clear();

        // Fall back to the original run if the shrunk one does not fail when it is replayed.
        let Some(shrunk_verdict) = &shrunk.verdict else { return with_all_faults };
        *verdict = shrunk_verdict.clone();
        shrunk
    }

    /// Replays a nondeterministic seed, and adds the first diverging frame to the verdict. Returns
    /// a replay that reproduces the verdict's failure, if any does.
    fn compare(&self, seed: u64, verdict: &mut Verdict) -> Run {
        let recorded =
            || self.replay(seed, Mode { records: true, compares: true, ..Mode::default() });
        let is_failure = verdict.kind != FailureKind::Difference;
        let repeats =
            |run: &Run| run.verdict.as_ref().is_some_and(|other| other.kind == verdict.kind);

        let mut best = recorded();
        let mut difference = None;
        for _ in 0..MAX_REPLAYS {
            let other = recorded();
            difference = difference
                .or_else(|| ReportBuilder::new(&best.recording).difference(&other.recording));
            if !repeats(&best) && repeats(&other) {
                best = other;
            }
            // Stop once the divergence is located, and the failure, if any, is reproduced.
            if difference.is_some() && (!is_failure || repeats(&best)) {
                break;
            }
        }

        if repeats(&best)
            && let Some(replayed) = &best.verdict
        {
            *verdict = replayed.clone();
        }
        if is_failure {
            verdict.explanation += "\nThe failure may not repeat, because ";
        }
        verdict.explanation += DIFFERENCE;
        if let Some((at, frames)) = difference {
            verdict.explanation += &format!("\n{frames}");
            if !is_failure {
                verdict.at = at;
            }
        }
        // Nothing after the difference can be its cause.
        if is_failure || best.recording.truncate(verdict.at) {
            return best;
        }
        // The run was too long for its recording. Another one is alike up to the difference.
        self.replay(seed, Mode { records: true, end: Some(verdict.at), ..Mode::default() })
    }

    /// Runs the failed seed again.
    fn replay(&self, seed: u64, mode: Mode) -> Run {
        let number = self.replays.fetch_add(1, Relaxed) + 2 + u64::from(self.sweep.compares);
        let purpose = if mode.records { "report" } else { "shrink" };
        self.run_once(seed, (number, purpose), mode)
    }

    /// `run` and `purpose` tell the runs of one seed apart in the log.
    fn run_once(&self, seed: u64, (run, purpose): (u64, &str), mode: Mode) -> Run {
        // The runtime has no I/O driver, because real sockets would make runs nondeterministic.
        let runtime = Builder::new_current_thread().enable_time().start_paused(true).build();
        let runtime = runtime.expect("a runtime without I/O needs nothing that can fail");

        // All tasks of the run are polled on this thread, so they are inside this span.
        let _span = error_span!(target: SPANS, "simulation", seed, run, %purpose).entered();
        self.watchdog.watch(seed, runtime.handle().clone(), || self.run_on(runtime, seed, mode))
    }

    /// Runs the test once, drops the runtime, and turns the outcome and any panics into a verdict.
    fn run_on(&self, runtime: Runtime, seed: u64, mode: Mode) -> Run {
        let (failure_tx, mut failed) = mpsc::unbounded_channel();
        let panic_tx = failure_tx.clone();
        let faults = Faults::new(mode.only, self.sweep.scales_faults);
        let simulation = runtime.block_on(async { Simulation::new(seed, faults, failure_tx) });
        let has_library = self.sweep.has_library || self.sweep.filter.asks_for_library();
        let scope = Scope { has_library, compares: mode.compares, end: mode.end };
        if mode.records {
            simulation.0.recorder.begin(simulation.network(), scope);
        }

        let fatal_panics = self.sweep.fatal_panics;
        let may_be_leftover = simulation.network().leftover_check();
        let on_panic = move || {
            let is_fatal = match fatal_panics {
                FatalPanics::None => false,
                FatalPanics::ExceptLeftovers => !may_be_leftover(),
                FatalPanics::All => true,
            };
            // Stop the run at the panic, so that the report's last events are those that led to it.
            if is_fatal {
                _ = panic_tx.send((FailureKind::Panic, "a handler or task".into()));
            }
        };

        let runtime_id = Some(runtime.handle().id());
        let ((outcome, at, recording), mut panics) = panics::listen(runtime_id, on_panic, || {
            let run = Box::pin(self.outcome(simulation.clone(), &mut failed));
            let outcome = catch_unwind(AssertUnwindSafe(|| runtime.block_on(run)));
            let recording = simulation.0.recorder.end();
            let at = runtime.block_on(async { simulation.elapsed() });
            // Break a reference cycle: a load spike's request closure may own the simulation.
            runtime.block_on(async { simulation.0.rushes.all().clear() });
            drop(runtime);
            let panicked = |_| Some((FailureKind::Panic, "the test".into()));
            (outcome.unwrap_or_else(panicked), at, recording)
        });

        // The test may have finished before the panic notification was received.
        let outcome = outcome.or_else(|| last_panic(&mut failed));
        let verdict = outcome.map(|(kind, mut explanation)| {
            // The last panic is the one that has failed the run.
            if kind == FailureKind::Panic {
                explanation = format!("{explanation} {}", panics.pop().unwrap_or_default());
            }
            for panic in panics.drain(..) {
                explanation += &format!("\nbefore that, a task {panic}");
            }
            Verdict { kind, at, explanation }
        });

        let recording = recording.unwrap_or_else(|| Recording::new(scope));
        Run { simulation, verdict, recording, panics }
    }

    /// Runs the test. Returns how it, or a program that it started, failed, or `None` if it passed.
    async fn outcome(
        &self,
        simulation: Simulation,
        failed: &mut mpsc::UnboundedReceiver<(FailureKind, String)>,
    ) -> Option<(FailureKind, String)> {
        tokio::select! {
            biased;
            Some(failure) = failed.recv() => match failure {
                // A program's panic is reported twice: by the hook, and then with its machine's name.
                (FailureKind::Panic, _) => last_panic(failed).or(Some(failure)),
                _ => Some(failure),
            },
            outcome = timeout(self.sweep.deadline, (self.test)(simulation)) => match outcome {
                Ok(Ok(())) => None,
                Ok(Err(error)) => Some((FailureKind::Error, error)),
                Err(_) => Some((FailureKind::Deadline, "the test has not ended".into())),
            },
        }
    }
}

/// The last panic among the queued failures.
fn last_panic(
    failed: &mut mpsc::UnboundedReceiver<(FailureKind, String)>,
) -> Option<(FailureKind, String)> {
    let queued = std::iter::from_fn(|| failed.try_recv().ok());
    queued.filter(|(kind, _)| *kind == FailureKind::Panic).last()
}
