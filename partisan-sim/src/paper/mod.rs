//! The experiments of the papers, with the published results and the results that this
//! implementation must reach.
//!
//! `partisan-sim paper hyparview` (or `plumtree`, `xbot`, `scamp`, `baseline`, `churn`) runs the
//! experiments of one paper and prints a table. It fails if a result misses its gate. With
//! `--quick` the clusters are smaller. The experiments of HyParView and X-BOT ([`hyparview`],
//! [`xbot`]) work with any manager that has neighbors.
//!
//! Measured, 2 seeds, full size:
//!
//! | experiment | measure | expected | ours | gate |
//! |---|---|---|---|---|
//! | 10,000 nodes with fixed random peers | average shortest path | 6.359 | 6.36 | within 1 % |
//! | | hops of a flood, mean | 8.2 | 8.17 | within 5 % |
//! | | clustering coefficient | 0.0003 | 0.00026 | ≤ 0.001 |
//! | 30 % of them killed at once | largest component | 0.997 | 0.998 | ± 0.05 |
//! | 50 % | largest component | 0.952 | 0.953 | ± 0.05 |
//! | 60 % | largest component | 0.842 | 0.832 | ± 0.05 |
//! | 80 % | largest component | 0 | 0.017 | ± 0.05 |
//!
//! SCAMP, 1 seed, with one cluster for each value. Without extra copies the mean view of 1,000 and
//! 3,000 nodes is 6.88 and 7.98, and (c + 1) ln n is 6.9 and 8.0. With four extra copies it is 28.5
//! and 34.0. That is 0.83 and 0.85 of the formula, and 1.02 of the formula corrected for the first
//! nodes ([`scamp::expected`]). The authors of HyParView measured 0.74 of the formula at 10,000
//! nodes.
//!
//! HyParView and X-BOT, 1 seed, full size:
//!
//! | experiment | measure | paper | ours | gate |
//! |---|---|---|---|---|
//! | 10,000 nodes join one by one, 50 cycles | clustering coefficient | 0.00092 | 0.00051 | ≤ 0.001 |
//! | | average shortest path | 6.385 | 6.37 | ≤ 6.40 |
//! | | hops of a flood, mean | 9.0 | 8.21 | ≤ 9 |
//! | | share with 5 neighbors | ≈ 1 | 0.997 | ≥ 0.99 |
//! | | fewest neighbors | – | 4 | ≥ 4 |
//! | 10,000 nodes join one contact at once, 10 cycles | clustering coefficient | – | 0.00168 | ≤ 0.003 |
//! | | average shortest path | – | 6.56 | ≤ 6.6 |
//! | 10 to 80 % of 10,000 killed at once | reliability of 1,000 messages | ≈ 1 | ≥ 0.999 | ≥ 0.999 |
//! | 90 % | | ≈ 1 | 0.999 | ≥ 0.99 |
//! | 95 % | | ≈ 0.91 | 0.999 | ≥ 0.93 |
//! | 60, 80, 90 % | cycles until healed | 1, 2, 4 | 1, 1, 1 | ≤ 1, 2, 4 |
//! | half of 10,000 killed at once, 20 cycles | dead entries of passive views | – | 0.0026 | ≤ 0.05 |
//! | X-BOT, 1,000 nodes on a plane | link cost saved | ≈ 0.7 | 0.725 | ≥ 0.7 |
//! | | shortest paths, of those without | ≈ 1.14 | 1.14 | ≤ 1.15 |
//!
//! Plumtree, 2 seeds, full size. Links take 10 to 50 ms. Where the paper has no number, the column
//! shows the result of iroh-gossip 0.101 in the same scenario:
//!
//! | experiment | measure | paper or iroh | ours | gate |
//! |---|---|---|---|---|
//! | 1,000 nodes, one sender | redundancy from the third message on, worst | → 0 | 0 | ≤ 0.001 |
//! | | last hop, worst | 13.5 | 9.5 | ≤ 11 |
//! | | last hop beyond that of a flood, worst | ≈ 1 | 0 | ≤ 1 |
//! | | last arrival, worst | 364 ms | 176 ms | ≤ 220 ms |
//! | 10,000 nodes, one sender | redundancy from the third message on, worst | → 0 | 0 | ≤ 0.001 |
//! | | last hop, worst | 34 | 13 | ≤ 15 |
//! | | last arrival, worst | 908 ms | 215 ms | ≤ 300 ms |
//! | 1,000 nodes, many senders | redundancy from the third message on, mean | 0.469 | 0.0011 | ≤ 0.02 |
//! | | last hop, of that of a flood, mean | – | 1.52 | ≤ 2 |
//! | 100 nodes, all send at once | redundancy after 5 rounds, worst | 0.78 to 1.07 | 0 | ≤ 0.2 |
//! | | last arrival, worst | 774 ms | 450 ms | ≤ 1 s |
//! | 1,000 nodes, without heartbeats | redundancy, one sender | → 0 | 0.0005 | ≤ 0.02 |
//! | | redundancy, many senders | 0.469 | 0.007 | – |
//! | 1,000 nodes, neighbors exchanged | redundancy from the third message on, mean | – | 0.0023 | ≤ 0.05 |
//! | 20, 50, 80 % of 10,000 killed at once | reliability of ten messages | ≈ 1 | 1 | ≥ 0.999 |
//! | 90 % | | – | 0.999 | ≥ 0.99 |
//! | 20 nodes, 100,000 messages | missed | 59 % | 0 | 0 |
//! | one of them receives only half | missed by others | – | 0 | 0 |
//! | | missed by that node without notice | – | 0 | 0 |
//! | | stores that differ at the end | – | 0 | 0 |
//!
//! Churn, 1 seed, 1,000 nodes for an hour; 1 or 5 % of them are replaced each minute:
//!
//! | measure | 1 % | 5 % | gate |
//! |---|---|---|---|
//! | deliveries to members that stayed alive | 1 | 1 | ≥ 0.9999 |
//! | deliveries within a second | 0.999999 | 0.99983 | – |
//! | dead entries of passive views, most in the second half hour | 0.004 | 0.008 | ≤ 0.05 |
//! | links in both directions, 20 s after the last death | 1 | 1 | 1 |

pub mod baseline;
pub mod churn;
pub mod config;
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
