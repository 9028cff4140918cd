//! Counts how much a run has checked between the two builds, and what it has excused.

use std::collections::BTreeMap;
use std::fmt;

use crate::Outcome;
use crate::journal::{Feature, Side};

#[derive(Default)]
pub(crate) struct Tally {
    /// Deliveries between two nodes. For leases, they are handovers.
    features: BTreeMap<Feature, Row>,
    /// Starts of a key's server after an earlier one.
    pub(crate) key_moves: Row,
}

#[derive(Default)]
pub(crate) struct Row {
    old_to_new: u64,
    new_to_old: u64,
    same_build: u64,
    /// Deliveries from one build to the other whose nodes were not neighbors.
    non_neighbors: u64,
    /// Operations that have returned an error.
    pub(crate) errors: u64,
    /// Each `Missed`, `Gap` and monitor that has fired.
    pub(crate) reports: u64,
    /// Items that had not arrived at the end of their step, and that a report covers.
    pub(crate) lost: u64,
    /// Items that a node got again after its restart.
    pub(crate) replays: u64,
}

impl Tally {
    pub(crate) fn row(&mut self, feature: Feature) -> &mut Row {
        self.features.entry(feature).or_default()
    }

    /// Fails if the run has missed a case that the progress of each step does not imply.
    pub(crate) fn check_coverage(&self, is_partial_view: bool) -> Outcome {
        if self.key_moves.old_to_new == 0 || self.key_moves.new_to_old == 0 {
            return Err("keys have not moved between the builds in both directions".into());
        }
        if is_partial_view && self.features.values().all(|row| row.non_neighbors == 0) {
            return Err("all traffic between the builds was between neighbors".into());
        }
        Ok(())
    }
}

impl Row {
    pub(crate) fn count(&mut self, from: Side, to: Side, is_neighbor: bool) {
        match (from, to) {
            (Side::Old, Side::New) => self.old_to_new += 1,
            (Side::New, Side::Old) => self.new_to_old += 1,
            _ => self.same_build += 1,
        }
        self.non_neighbors += u64::from(from != to && !is_neighbor);
    }
}

impl fmt::Display for Tally {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(
            f,
            "{:12}  old to new  new to old  not neighbors  same build  errors  reports  lost  replays",
            ""
        )?;
        for (feature, row) in &self.features {
            writeln!(f, "{:12}{row}", format!("{feature:?}"))?;
        }
        writeln!(f, "{:12}{}", "Key moves", self.key_moves)
    }
}

impl fmt::Display for Row {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:12}{:12}", self.old_to_new, self.new_to_old)?;
        write!(f, "{:15}{:12}", self.non_neighbors, self.same_build)?;
        write!(f, "{:8}{:9}{:6}{:9}", self.errors, self.reports, self.lost, self.replays)
    }
}
