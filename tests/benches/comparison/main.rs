//! The comparison: plays random scenes on a release and on later code, and reports the worse ones.
//!
//! `.ci/compare` builds this program against both, so it uses only the public API. One build
//! judges, and calls both with `--play` for each run. CONTRIBUTING.md explains the report.

mod accepted;
mod cluster;
#[path = "../common/mod.rs"]
mod common;
mod draw;
mod figures;
mod report;
mod scene;
mod tally;
mod user;
mod verdict;

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::PathBuf;
use std::process::{self, ExitCode};
use std::sync::Mutex;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;
use std::{env, thread};

use clap::Parser;
use partisan_sim::services::Sweep;

use crate::common::Outcome;
use crate::figures::Run;
use crate::report::Report;
use crate::verdict::{RERUNS, Sides, Verdict};

/// The real time after which a run counts as a busy loop. Most runs take a tenth of a second.
const MAX_RUN_TIME: Duration = Duration::from_secs(300);

/// Compares the present code with a release, on random scenes.
#[derive(Parser)]
#[command(bin_name = ".ci/compare [RELEASE [LATER]]")]
struct Options {
    /// The numbers of the scenes, without the upper end.
    #[arg(long, value_name = "FIRST..END", default_value = "0..1000", value_parser = parse_range)]
    scenes: Range<u64>,
    /// Replays one scene, and prints all figures of all its runs.
    #[arg(long, value_name = "NUMBER", conflicts_with = "scenes")]
    scene: Option<u64>,
    /// Gives the later side other seeds of the simulator. Against itself, a release then shows
    /// how often chance alone makes a scene worse.
    #[arg(long)]
    other_seeds: bool,
    /// The arguments of `.ci/compare` that name the two sides.
    #[arg(long, hide = true, default_value = "")]
    sides: String,
    /// This program, built against the release.
    #[arg(long, hide = true, required_unless_present = "play")]
    before: Option<PathBuf>,
    /// Plays one run, and prints its figures as JSON.
    #[arg(long, hide = true, num_args = 3, value_names = ["SCENE", "RUN", "SEED"])]
    play: Vec<u64>,
}

fn main() -> ExitCode {
    match run(&Options::parse()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("error: {error}");
            ExitCode::FAILURE
        }
    }
}

fn run(options: &Options) -> Outcome {
    if let [number, run, seed] = options.play[..] {
        return play(number, run, seed);
    }
    let sides = Sides {
        before: options.before.clone().ok_or("run this program with `.ci/compare`")?,
        after: env::current_exe()?,
        has_other_seeds: options.other_seeds,
    };
    match options.scene {
        Some(number) => replay(&sides, number),
        None => compare(&sides, options),
    }
}

fn compare(sides: &Sides, options: &Options) -> Outcome {
    let (release, later) = options.sides.split_once(' ').unwrap_or((&options.sides, "present"));
    // The list describes the present code.
    let mut accepted = if later == "present" { accepted::against(release)? } else { Vec::new() };
    accepted.retain(|cost| options.scenes.contains(&cost.scene));

    let seeds = if options.other_seeds { " --other-seeds" } else { "" };
    let mut report = Report::new(format!(".ci/compare {}{seeds}", options.sides), accepted);
    judge_all(sides, options.scenes.clone(), |number, verdict| report.add(number, verdict))?;
    report.finish()
}

/// Judges the scenes on all cores, and reports them in their order.
fn judge_all(sides: &Sides, scenes: Range<u64>, mut report: impl FnMut(u64, Verdict)) -> Outcome {
    let waiting = Mutex::new(scenes.clone());
    let next = || waiting.lock().unwrap().next();
    let (judged, verdicts) = mpsc::channel();
    thread::scope(|scope| {
        for _ in 0..thread::available_parallelism().map_or(1, usize::from) {
            let judged = judged.clone();
            scope.spawn(move || {
                while next().is_some_and(|it| judged.send((it, sides.judge(it))).is_ok()) {}
            });
        }
        drop(judged);

        let mut early = BTreeMap::new();
        let mut scenes = scenes.peekable();
        for (number, verdict) in verdicts {
            early.insert(number, verdict?);
            while let Some((number, verdict)) = scenes.peek().and_then(|it| early.remove_entry(it))
            {
                report(number, verdict);
                scenes.next();
            }
        }
        Ok(())
    })
}

fn replay(sides: &Sides, number: u64) -> Outcome {
    print!("Scene {number}\n{}", draw::scene(number, 0));
    let describe = |run: Run| run.map_or_else(|abort| abort, |figures| figures.to_string());
    for run in 0..=RERUNS {
        let (before, after) = sides.play(number, run)?;
        println!("run {run}  before  {}\n       after   {}", describe(before), describe(after));
    }
    Ok(())
}

fn play(number: u64, run: u64, seed: u64) -> Outcome {
    let (_running, ended) = mpsc::channel::<()>();
    thread::spawn(move || {
        if ended.recv_timeout(MAX_RUN_TIME) == Err(RecvTimeoutError::Timeout) {
            eprintln!("it has not ended after {MAX_RUN_TIME:?} of real time");
            process::exit(1);
        }
    });

    let sweep = Sweep::new(seed..seed + 1).once().fail_on_panics();
    let failure = sweep.first_failure(async |simulation| -> Outcome {
        let figures = cluster::play(draw::scene(number, run), simulation).await?;
        println!("{}", serde_json::to_string(&figures)?);
        Ok(())
    });
    failure.map_or(Ok(()), |failure| Err(failure.to_string().into()))
}

fn parse_range(text: &str) -> Result<Range<u64>, &'static str> {
    let parse = || {
        let (first, end) = text.split_once("..")?;
        Some(first.parse().ok()?..end.parse().ok()?).filter(|range| !range.is_empty())
    };
    parse().ok_or("write a range that is not empty, such as 1000..4000")
}
