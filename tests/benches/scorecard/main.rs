//! The scorecard: what ordinary operations cost under each overlay, in virtual time.
//!
//! `.ci/scorecard` builds and runs it, also against a release, so it uses only the public API.
//! CONTRIBUTING.md explains the columns and the options.

mod cluster;
#[path = "../common/mod.rs"]
mod common;
mod deployment;
mod heap;
mod probe;
mod scenes;
mod service;
mod table;
mod tally;

use std::fs;
use std::ops::Range;
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Mutex;

use clap::Parser;
use partisan_sim::services::{Simulation, Sweep};

use crate::common::{Outcome, SECOND, pass};
use crate::deployment::Deployment;
use crate::table::{Figures, Row, Table};

/// How many seeds a recorded row summarizes.
const SEEDS: u64 = 9;
/// A comparison begins with this many seeds, and runs the others only if the scene seems worse.
const FIRST_SEEDS: u64 = 3;

/// Compares the cost of ordinary operations with the recorded figures.
#[derive(Parser)]
#[command(bin_name = ".ci/scorecard [RELEASE]")]
struct Options {
    /// Runs only the scenes whose names contain this text.
    #[arg(long, value_name = "TEXT", default_value = "", hide_default_value = true)]
    only: String,
    /// Replaces the recorded figures.
    #[arg(long, conflicts_with = "release")]
    record: bool,
    /// Runs other seeds, which shows whether a difference is chance.
    #[arg(long, value_name = "SEED", default_value_t = 0)]
    first_seed: u32,
    /// The release that this program was built against.
    #[arg(long, hide = true)]
    release: Option<String>,
    #[arg(long, hide = true, default_value = "benches/scorecard/recorded.txt")]
    file: PathBuf,
}

/// A row of the table. Most scenes share one program, but a deployment has its own.
enum Scene {
    Mixed(scenes::Scene),
    Deployment(Deployment),
}

impl Scene {
    fn name(&self) -> String {
        match self {
            Self::Mixed(scene) => scene.name(),
            Self::Deployment(scene) => scene.name(),
        }
    }

    async fn play(&self, simulation: Simulation, checks_losses: bool) -> Outcome<Figures> {
        match self {
            Self::Mixed(scene) => scene.play(simulation, checks_losses).await,
            Self::Deployment(scene) => scene.play(simulation).await,
        }
    }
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
    let mixed = scenes::all().into_iter().map(Scene::Mixed);
    let mut scenes = Vec::from_iter(mixed.chain(deployment::all().map(Scene::Deployment)));
    let names: Vec<String> = scenes.iter().map(Scene::name).collect();
    scenes.retain(|scene| scene.name().contains(&options.only));
    if scenes.is_empty() {
        let only = &options.only;
        return Err(format!("`--only {only}` matches none of: {}", names.join(", ")).into());
    }

    let mut recorded = Table::read(&options.file)?;
    let first_seed = u64::from(options.first_seed);
    if !options.record {
        return compare(&scenes, first_seed, &recorded, options.release.as_deref());
    }

    for scene in &scenes {
        let runs = measure(scene, first_seed..first_seed + SEEDS, None)?;
        recorded.insert(scene.name(), Row::of(&runs));
        println!("recorded {}", scene.name());
    }
    Ok(fs::write(&options.file, recorded.to_text(&names))?)
}

/// Prints what differs from the recorded figures. Fails if the present code has become worse.
fn compare(scenes: &[Scene], first_seed: u64, table: &Table, release: Option<&str>) -> Outcome {
    match release {
        Some(release) => println!("What differs, as medians: {release} -> recorded"),
        None => println!("What differs, as medians: recorded -> present"),
    }

    let mut worse = 0;
    for scene in scenes {
        let name = scene.name();
        let recorded = table.row(&name)?;
        let compare_runs = |runs: &[Figures]| match release {
            Some(_) => Row::of(runs).changes_to(recorded),
            None => recorded.changes_to(&Row::of(runs)),
        };

        let mut runs = measure(scene, first_seed..first_seed + FIRST_SEEDS, release)?;
        if compare_runs(&runs).is_worse() {
            runs.extend(measure(scene, first_seed + FIRST_SEEDS..first_seed + SEEDS, release)?);
        }

        let changes = compare_runs(&runs);
        changes.print(&name);
        worse += usize::from(changes.is_worse());
    }

    println!("{worse} of {} scenes are worse", scenes.len());
    if worse > 0 && release.is_none() {
        return Err("remove the cause, or accept the cost with `.ci/scorecard --record`".into());
    }
    Ok(())
}

fn measure(scene: &Scene, seeds: Range<u64>, release: Option<&str>) -> Outcome<Vec<Figures>> {
    let runs = Mutex::new(Vec::new());
    let sweep = Sweep::new(seeds).once().deadline(3600 * SECOND);
    let failure = sweep.first_failure(async |simulation| -> Outcome {
        let figures = scene.play(simulation, release.is_none()).await?;
        runs.lock().unwrap().push(figures);
        Ok(())
    });
    match failure {
        Some(failure) => Err(format!("{}: {failure}", scene.name()).into()),
        None => Ok(runs.into_inner().unwrap()),
    }
}
