//! Runs an async test with many seeds.

use std::fmt;
use std::io::{self, Write};
use std::ops::Range;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::thread;
use std::time::Duration;

use tokio::runtime::Builder;
use tokio::sync::mpsc;
use tokio::time::timeout;

use super::recording::{Recording, Scope};
use super::report::{Narrator, Verdict};
use super::tally::Tally;
use super::trouble::Faults;
use super::{Failure, FailureKind, Simulation, panics};
use crate::run::shrink::minimize;
use crate::run::{number_in, selected};
use crate::tier;
use crate::world::Filter;

/// The variable with the name of the file for a picture of the failed run.
const PICTURE: &str = "PARTISAN_SIM_PICTURE";
/// The variable with the number of events in a report.
const LINES: &str = "PARTISAN_SIM_LINES";
/// The variable that adds the messages of the library to a report.
const LIBRARY: &str = "PARTISAN_SIM_LIBRARY";
/// The variable with the [`Filter`] of a report.
const FILTER: &str = "PARTISAN_SIM_FILTER";
/// How many events a report shows at most.
const EVENTS_MAX: usize = 10_000;
/// How often a run is repeated for its report, if its seed does not always give the same run.
const ATTEMPTS: usize = 8;
/// What a report says about two runs that differ.
const DIFFERENCE: &str = "two runs with this seed differ: some code takes time, randomness or an order \
                          from outside the simulation (see \"What makes runs differ\" in \
                          docs/testing-services.md)";

/// Runs an async test with many seeds, on all cores, in virtual time.
///
/// Each seed runs twice. If the two runs differ, the test or the service takes time, randomness or
/// an order from elsewhere than the simulation. The sweep then shows the first message that
/// differs. It reports any other failure first, of whichever run and seed.
///
/// A panic of a handler or a task ends only that process, as in production, so the test may still pass. The sweep
/// then prints a warning, or [fails](Sweep::fail_on_panics).
///
/// If the test [injects faults](Simulation::trouble) and passes, the sweep prints how many of each class struck.
#[derive(Clone, Debug)]
#[doc(alias = "seeds")]
pub struct Sweep {
    seeds: Range<u64>,
    deadline: Duration,
    compares: bool,
    lines: usize,
    filter: Filter,
    has_library: bool,
    fails_on_panics: bool,
    scales_faults: bool,
}

/// What is wrong with a seed.
struct Finding {
    seed: u64,
    verdict: Verdict,
    /// Whether its two runs differed.
    differs: bool,
}

impl Finding {
    /// A sweep reports the finding with the lowest rank.
    fn rank(&self) -> (bool, u64) {
        (self.verdict.kind == FailureKind::Difference, self.seed)
    }
}

/// A run that is over.
struct Run {
    simulation: Simulation,
    /// `None` if it was a success.
    verdict: Option<Verdict>,
    /// Empty if the run was not recorded.
    recording: Recording,
    /// The panics of a run that was a success.
    panics: Vec<String>,
}

/// Which faults of a run strike, and whether its messages are recorded.
#[derive(Clone, Default)]
struct Mode {
    /// The numbers of the planned faults that strike. `None`: all.
    only: Option<Vec<usize>>,
    records: bool,
    /// Whether every frame is recorded, to compare two runs.
    compares: bool,
}

/// A test, and all that it is run with except the seed.
struct Runner<'a, F> {
    test: &'a F,
    sweep: &'a Sweep,
    survived: panics::Survived,
    tally: Mutex<Tally>,
}

impl Sweep {
    /// A sweep through these seeds. A run may take ten minutes of virtual time.
    #[must_use]
    pub const fn new(seeds: Range<u64>) -> Self {
        Self {
            seeds,
            deadline: Duration::from_secs(600),
            compares: true,
            lines: 20,
            filter: Filter::new(),
            has_library: false,
            fails_on_panics: false,
            scales_faults: false,
        }
    }

    /// Runs each seed once. This halves the time of a long sweep, which then finds no
    /// [`FailureKind::Difference`].
    #[must_use]
    pub const fn once(mut self) -> Self {
        self.compares = false;
        self
    }

    /// Fails a run with [`FailureKind::Panic`] as soon as any handler or task panics. Use it unless your servers
    /// panic on purpose.
    #[must_use]
    pub const fn fail_on_panics(mut self) -> Self {
        self.fails_on_panics = true;
        self
    }

    /// Lets the number of faults follow the size of the cluster: [`Simulation::trouble`] draws its faults once for
    /// each three nodes. Otherwise 30 nodes get as few faults as 3. Rolling restarts and load spikes concern the
    /// whole cluster, so their number stays.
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

    /// Sets how many of the last events the report and the picture of a failure show: 20 by default,
    /// and at most 10,000. They also show the events around each fault that the failure needs.
    #[must_use]
    pub const fn lines(mut self, lines: usize) -> Self {
        self.lines = if lines < EVENTS_MAX { lines } else { EVENTS_MAX };
        self
    }

    /// Lets the report and the picture show only some events, by their node, time, kind and text.
    #[must_use]
    pub fn filter(self, filter: Filter) -> Self {
        Self { filter, ..self }
    }

    /// Lets the report and the picture show the messages of the library too: membership, votes for
    /// leases, and so on.
    #[must_use]
    pub const fn with_library_messages(mut self) -> Self {
        self.has_library = true;
        self
    }

    /// Runs the test with each seed.
    ///
    /// # Panics
    /// If a run fails. The message says why, and how to repeat that run: with its seed in the
    /// environment variable `PARTISAN_SIM_SEED`, which replaces the seeds of all sweeps. If
    /// `PARTISAN_SIM_PICTURE` is the name of a file, the run is drawn there as SVG.
    /// `PARTISAN_SIM_LINES` is [`Sweep::lines`], `PARTISAN_SIM_FILTER` is [`Sweep::filter`], and `PARTISAN_SIM_LIBRARY=1` is
    /// [`Sweep::with_library_messages`].
    #[track_caller]
    pub fn run<F, T, E>(&self, test: F)
    where
        F: Fn(Simulation) -> T + Sync,
        T: Future<Output = Result<(), E>>,
        E: fmt::Display,
    {
        let mut sweep = Self { seeds: selected(self.seeds.clone()), ..self.clone() };
        if let Some(lines) = number_in(LINES) {
            sweep = sweep.lines(lines);
        }
        if let Some(filter) = std::env::var(FILTER).ok().filter(|it| !it.is_empty()) {
            sweep.filter = filter.parse().unwrap_or_else(|error| panic!("{FILTER}: {error}"));
        }
        sweep.has_library |= number_in::<u8>(LIBRARY).is_some_and(|flag| flag > 0);
        if let Some(failure) = sweep.first_failure(test) {
            if let Some(file) = std::env::var_os(PICTURE) {
                let written = std::fs::write(&file, failure.picture.standalone());
                written.unwrap_or_else(|error| panic!("{}: {error}", file.display()));
            }
            let more = format!(
                "for more, add: {PICTURE}=run.svg {LINES}=200 {LIBRARY}=1 {FILTER}='from=2s kind=call'"
            );
            panic!("{failure}again: {}\n{more}", tier::command_to_repeat(failure.seed));
        }
    }

    /// Runs the test with each seed until one fails. Returns the failure with the smallest seed.
    /// Returns a [`FailureKind::Difference`] only if no seed fails in another way.
    pub fn first_failure<F, T, E>(&self, test: F) -> Option<Failure>
    where
        F: Fn(Simulation) -> T + Sync,
        T: Future<Output = Result<(), E>>,
        E: fmt::Display,
    {
        let runner = Runner {
            test: &test,
            sweep: self,
            survived: panics::Survived::default(),
            tally: Mutex::default(),
        };
        let next = AtomicU64::new(self.seeds.start);
        let first: Mutex<Option<Finding>> = Mutex::new(None);
        let first = || first.lock().unwrap_or_else(|lock| lock.into_inner());
        let is_wanted = |seed| {
            self.seeds.contains(&seed)
                && first().as_ref().is_none_or(|first| (false, seed) < first.rank())
        };
        let work = || {
            loop {
                let seed = next.fetch_add(1, Relaxed);
                if !is_wanted(seed) {
                    return;
                }
                if let Some(finding) = runner.examine(seed, self.compares) {
                    let mut first = first();
                    if first.as_ref().is_none_or(|first| finding.rank() < first.rank()) {
                        *first = Some(finding);
                    }
                }
            }
        };
        thread::scope(|scope| {
            for _ in 0..thread::available_parallelism().map_or(1, usize::from) {
                scope.spawn(work);
            }
        });
        if let Some(summary) = runner.survived.summary() {
            // The test harness would hide the output of `eprintln!` if the test passes.
            _ = writeln!(
                io::stderr(),
                "warning: {}: {summary}",
                thread::current().name().unwrap_or("sweep")
            );
        }
        let finding = first().take();
        let struck = runner.tally.lock().unwrap_or_else(|lock| lock.into_inner()).summary();
        if let Some(summary) = struck.filter(|_| finding.is_none()) {
            _ = writeln!(
                io::stderr(),
                "{}: {summary}",
                thread::current().name().unwrap_or("sweep")
            );
        }
        finding.map(|finding| runner.explain(finding))
    }
}

impl<F, T, E> Runner<'_, F>
where
    F: Fn(Simulation) -> T,
    T: Future<Output = Result<(), E>>,
    E: fmt::Display,
{
    /// Runs a seed, and with `compares` a second time.
    fn examine(&self, seed: u64, compares: bool) -> Option<Finding> {
        let one = self.run_once(seed, Mode::default());
        self.survived.add(seed, &one.panics);
        if let Some(classes) = one.simulation.0.faults.classes() {
            self.tally.lock().unwrap_or_else(|lock| lock.into_inner()).add(classes);
        }
        if !compares {
            return one.verdict.map(|verdict| Finding { seed, verdict, differs: false });
        }
        let other = self.run_once(seed, Mode::default());
        let since = one.simulation.network().first_difference(other.simulation.network());
        let differs = since.is_some() || one.verdict != other.verdict;
        let kind = FailureKind::Difference;
        let explanation = String::new();
        let difference = since.map(|at| Verdict { kind, at, explanation });
        let verdict = one.verdict.or(other.verdict).or(difference)?;
        Some(Finding { seed, verdict, differs })
    }

    fn explain(&self, Finding { seed, mut verdict, differs }: Finding) -> Failure {
        let run = match differs {
            true => self.compare(seed, &mut verdict),
            false => self.shrink(seed, &mut verdict),
        };
        let narrator = Narrator::new(&run.recording);
        let faults = run.simulation.0.faults.struck();
        // Decoding runs code of the application, whose panics are not printed.
        panics::listen(
            None,
            || (),
            || narrator.failure(seed, verdict, faults, (self.sweep.lines, &self.sweep.filter)),
        )
        .0
    }

    /// Finds the few faults that matter, and repeats the run with them alone.
    fn shrink(&self, seed: u64, verdict: &mut Verdict) -> Run {
        let recorded = |only| self.run_once(seed, Mode { only, records: true, compares: false });
        let whole = recorded(None);
        let fails = |kept: &[usize]| {
            let mode = Mode { only: Some(kept.to_vec()), ..Mode::default() };
            self.run_once(seed, mode).verdict.is_some_and(|other| other.kind == verdict.kind)
        };
        let all = (0..whole.simulation.0.faults.planned()).collect();
        let last = recorded(Some(minimize(all, fails)));
        let Some(of_last) = &last.verdict else { return whole };
        *verdict = of_last.clone();
        last
    }

    /// Repeats a seed whose runs differ, and adds the first frame that differs to the verdict.
    /// Returns a run that failed as the verdict says, if one of the repetitions does.
    fn compare(&self, seed: u64, verdict: &mut Verdict) -> Run {
        let recorded = || self.run_once(seed, Mode { only: None, records: true, compares: true });
        let is_failure = verdict.kind != FailureKind::Difference;
        let repeats = |run: &Run| run.verdict.as_ref().is_some_and(|own| own.kind == verdict.kind);
        let mut kept = recorded();
        let mut difference = None;
        for _ in 0..ATTEMPTS {
            let other = recorded();
            difference =
                difference.or_else(|| Narrator::new(&kept.recording).difference(&other.recording));
            if !repeats(&kept) && repeats(&other) {
                kept = other;
            }
            if difference.is_some() && (!is_failure || repeats(&kept)) {
                break;
            }
        }
        if let Some(own) = kept.verdict.as_ref().filter(|_| repeats(&kept)) {
            *verdict = own.clone();
        }
        if is_failure {
            verdict.explanation += "\nThe failure may not repeat, because ";
        }
        verdict.explanation += DIFFERENCE;
        if let Some((at, frames)) = difference {
            verdict.explanation += &format!("\n{frames}");
            verdict.at = if is_failure { verdict.at } else { at };
        }
        kept
    }

    fn run_once(&self, seed: u64, mode: Mode) -> Run {
        // Without I/O, since real sockets would make runs differ.
        let runtime = Builder::new_current_thread().enable_time().start_paused(true).build();
        let runtime = runtime.expect("a runtime without I/O needs nothing that can fail");
        let (tell, failed) = mpsc::unbounded_channel();
        let task_panicked = || (FailureKind::Panic, String::from("a handler or task"));
        // The run ends at the panic, so that the last events of its report lead there.
        let strict = self.sweep.fails_on_panics.then(|| tell.clone());
        let on_panic = move || strict.iter().for_each(|tell| _ = tell.send(task_panicked()));
        let faults = Faults::new(mode.only, self.sweep.scales_faults);
        let simulation = runtime.block_on(async { Simulation::new(seed, faults, tell) });
        let has_library = self.sweep.has_library || self.sweep.filter.asks_for_library();
        let scope = Scope { has_library, compares: mode.compares };
        if mode.records {
            simulation.0.recorder.begin(simulation.network(), scope);
        }
        let id = Some(runtime.handle().id());
        let ((outcome, at, recording), mut panics) = panics::listen(id, on_panic, || {
            let run = Box::pin(self.outcome(simulation.clone(), failed));
            let outcome = catch_unwind(AssertUnwindSafe(|| runtime.block_on(run)));
            let recording = simulation.0.recorder.end();
            let at = runtime.block_on(async { simulation.elapsed() });
            // A request may hold the simulation, which would then never be dropped.
            runtime.block_on(async { simulation.0.rushes.all().clear() });
            drop(runtime);
            let panicked = |_| Some((FailureKind::Panic, "the test".into()));
            (outcome.unwrap_or_else(panicked), at, recording)
        });
        // The test may have ended before it heard of a panic.
        let has_fatal_panic = self.sweep.fails_on_panics && !panics.is_empty();
        let outcome = outcome.or_else(|| has_fatal_panic.then(task_panicked));
        let verdict = outcome.map(|(kind, mut explanation)| {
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

    /// How the test fails, or a program that it started. `None` if the test succeeds.
    async fn outcome(
        &self,
        simulation: Simulation,
        mut failed: mpsc::UnboundedReceiver<(FailureKind, String)>,
    ) -> Option<(FailureKind, String)> {
        tokio::select! {
            biased;
            Some(failure) = failed.recv() => Some(failure),
            outcome = timeout(self.sweep.deadline, (self.test)(simulation)) => match outcome {
                Ok(Ok(())) => None,
                Ok(Err(error)) => Some((FailureKind::Error, error.to_string())),
                Err(_) => Some((FailureKind::Deadline, "the test has not ended".into())),
            },
        }
    }
}
