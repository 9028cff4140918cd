//! The rolling upgrade: takes clusters of real processes from an old build to a new one, and back.
//!
//! `.ci/upgrade` builds this program against both, so it uses only the documented API. The new
//! build is the operator, and starts each node as a process of either build. The nodes record what
//! they send and receive in a journal, which the operator checks against the manual's guarantees.

mod checker;
mod cluster;
mod journal;
mod log;
mod node;
mod tally;
mod traffic;
mod ways;

use std::error::Error;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Instant;

use clap::{Parser, Subcommand};

use crate::cluster::{Cluster, Overlay, Security};
use crate::journal::Side;

type Outcome<T = ()> = Result<T, Box<dyn Error + Send + Sync>>;

/// Upgrades clusters of real processes from a release to the present code, and back.
#[derive(Parser)]
#[command(bin_name = ".ci/upgrade [RELEASE [LATER]]")]
struct Options {
    /// Runs only this overlay.
    #[arg(long)]
    overlay: Option<Overlay>,
    /// Expects that the two builds refuse each other for their versions, and prints their logs.
    #[arg(long, conflicts_with = "overlay")]
    refused: bool,
    /// This program, built against the release.
    #[arg(long, hide = true)]
    old: Option<PathBuf>,
    #[command(subcommand)]
    role: Option<Role>,
}

#[derive(Subcommand)]
enum Role {
    /// Runs one node until its standard input ends. The argument is a `Launch` as JSON.
    #[command(hide = true)]
    Node { launch: String },
}

fn main() -> ExitCode {
    match run(Options::parse()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("error: {error}");
            ExitCode::FAILURE
        }
    }
}

fn run(options: Options) -> Outcome {
    if let Some(Role::Node { launch }) = options.role {
        return node::run(&serde_json::from_str(&launch)?);
    }
    let old = options.old.ok_or("run this program with `.ci/upgrade`")?;
    if options.refused {
        show_refusal(&old, Side::Old, Side::New)?;
        return show_refusal(&old, Side::New, Side::Old);
    }
    let all = [
        (Overlay::Mesh, Security::Secret),
        (Overlay::Hyparview, Security::Secret),
        (Overlay::Mesh, Security::Open),
    ];
    let mut chosen =
        all.into_iter().filter(|(it, _)| options.overlay.is_none_or(|only| only == *it));
    chosen.try_for_each(|(overlay, security)| upgrade_and_roll_back(&old, overlay, security))
}

fn upgrade_and_roll_back(old: &Path, overlay: Overlay, security: Security) -> Outcome {
    let nodes = 0..overlay.nodes();
    println!("=== {overlay:?}, {security:?}, {} nodes", nodes.len());
    Cluster::run(old, overlay, security, nodes.len(), |cluster| {
        let began = Instant::now();
        let report = |step: &str| println!("{:5.1} s  {step}", began.elapsed().as_secs_f64());
        for node in nodes.clone() {
            cluster.start(node, Side::Old)?;
        }
        cluster.settle()?;
        report("all nodes run the old build");

        // The same order both ways gives each pair of nodes both combinations of builds.
        for side in [Side::New, Side::Old] {
            for node in nodes.clone() {
                cluster.stop(node)?;
                cluster.start(node, side)?;
                cluster.settle()?;
                report(&format!("n{node} runs the {side} build"));
            }
        }

        let tally = cluster.checker().tally();
        print!("{tally}");
        tally.check_coverage(overlay == Overlay::Hyparview)
    })
}

fn show_refusal(old: &Path, dialer: Side, listener: Side) -> Outcome {
    println!("=== The {dialer} build dials the {listener} build");
    Cluster::run(old, Overlay::Mesh, Security::Secret, 2, |cluster| {
        cluster.start(0, listener)?;
        cluster.start(1, dialer)?;
        let refusal = cluster.await_refusal();
        for (node, side) in [(1, dialer), (0, listener)] {
            cluster.stop(node)?;
            print!("--- The log of n{node}, of the {side} build\n{}", cluster.read_log(node)?);
        }
        println!("--- The join of n1 fails with: {}", refusal?);
        Ok(())
    })
}
