//! Reproduces the experiments of the papers, and compares the results with the published ones and
//! with this implementation's acceptance thresholds ([`Gate`]s).
//!
//! `partisan-sim paper hyparview` (or `plumtree`, `xbot`, `scamp`, `baseline`, `churn`) runs the
//! experiments of one paper and prints a table. It fails if a result misses its threshold. With
//! `--quick` the clusters are smaller. The experiments of HyParView and X-BOT ([`hyparview`],
//! [`xbot`]) work with any manager that has neighbors.
//!
//! The manual's page `partisan_tokio::manual::verification` has the figures.

pub mod baseline;
pub mod churn;
pub mod compare;
pub mod config;
pub mod costs;
mod experiment;
mod findings;
pub mod hyparview;
mod lab;
pub mod mesh;
pub mod plumtree;
pub mod scamp;
pub mod storm;
pub mod xbot;

pub use experiment::Watcher;
pub use findings::{Figure, Findings, Gate, Row};

use std::ops::Range;
use std::sync::Arc;

use experiment::Experiment;

/// A paper whose experiments can be repeated.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Paper {
    /// No paper: fixed random neighbors that are not replaced. Any overlay must do better.
    Baseline,
    /// No paper: HyParView and Plumtree while nodes are replaced continuously.
    Churn,
    /// HyParView: overlays, flash crowds, failures, healing.
    Hyparview,
    /// Plumtree: the cost and the paths of broadcasts, also after failures.
    Plumtree,
    /// SCAMP: the sizes of views.
    Scamp,
    /// X-BOT: the cost of links with and without optimization.
    Xbot,
}

/// Options for running experiments.
#[derive(Clone, Debug)]
pub struct Options {
    /// Use smaller clusters and fewer repetitions. This takes seconds instead of minutes.
    pub quick: bool,
    /// The number of seeds, starting with seed 1.
    pub seeds: u64,
    /// The number of experiments that run at the same time.
    pub jobs: usize,
}

impl Options {
    const fn seeds(&self) -> Range<u64> {
        1..self.seeds + 1
    }

    const fn scale<T: Copy>(&self, full: T, quick: T) -> T {
        if self.quick { quick } else { full }
    }
}

impl Paper {
    /// Runs the experiments of the paper, several at the same time, each in its own world.
    /// `watcher` observes their progress. The findings do not depend on the number of parallel
    /// experiments.
    #[must_use]
    pub fn run(self, options: &Options, watcher: &Arc<dyn Watcher>) -> Findings {
        let mut findings = experiment::run(self.experiments(options), options.jobs.max(1), watcher);
        match self {
            Self::Baseline => baseline::draw(&mut findings),
            Self::Churn => churn::draw(&mut findings),
            Self::Hyparview => hyparview::draw(&mut findings),
            Self::Plumtree => plumtree::draw(&mut findings),
            Self::Scamp | Self::Xbot => {}
        }
        findings
    }

    fn experiments(self, options: &Options) -> Vec<Experiment> {
        match self {
            Self::Baseline => baseline::experiments(options),
            Self::Churn => churn::experiments(options),
            Self::Hyparview => hyparview::experiments(options),
            Self::Plumtree => plumtree::experiments(options),
            Self::Scamp => scamp::experiments(options),
            Self::Xbot => xbot::experiments(options),
        }
    }

    /// The name of the paper or experiment.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Baseline => "Baseline",
            Self::Churn => "Churn",
            Self::Hyparview => "HyParView",
            Self::Plumtree => "Plumtree",
            Self::Scamp => "SCAMP",
            Self::Xbot => "X-BOT",
        }
    }
}
