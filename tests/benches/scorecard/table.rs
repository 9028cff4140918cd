//! The recorded figures, and the rule for when two of them clearly differ.

use std::collections::BTreeMap;
use std::path::Path;
use std::{array, fs};

use crate::Outcome;

/// The name of each column, and the difference that is too small to matter.
const COLUMNS: [(&str, u64); 11] = [
    ("lost", 5),
    ("failed", 5),
    ("delay-ms", 500),
    ("ready-ms", 1000),
    ("stop-ms", 200),
    ("NodeDown", 10),
    ("dials", 20),
    ("neighbors", 1),
    ("hops", 1),
    ("sent-kB", 20),
    ("heap-kB", 200),
];
/// By how much a median must exceed the other side's worst seed, in percent.
const TOLERANCE: u64 = 15;

/// The result of one run, in the order of [`COLUMNS`]. Less is better.
pub(crate) type Figures = [u64; COLUMNS.len()];

/// The row of each scene, by name.
pub(crate) struct Table(BTreeMap<String, Row>);

/// The runs of one scene.
pub(crate) struct Row([Cell; COLUMNS.len()]);

#[derive(Clone, Copy)]
struct Cell {
    median: u64,
    worst: u64,
}

/// The columns in which two rows clearly differ, as text.
#[derive(Default)]
pub(crate) struct Changes {
    worse: Vec<String>,
    better: Vec<String>,
}

impl Table {
    pub(crate) fn read(file: &Path) -> Outcome<Self> {
        let path = file.display();
        let text = fs::read_to_string(file).map_err(|error| format!("{path}: {error}"))?;
        let lines = text.lines().skip(1).filter(|line| !line.trim().is_empty());
        let rows = lines.map(|line| {
            Row::parse(line).ok_or_else(|| format!("{path}: delete the malformed row `{line}`"))
        });
        Ok(Self(rows.collect::<Result<_, _>>()?))
    }

    pub(crate) fn row(&self, name: &str) -> Outcome<&Row> {
        let advice = || format!("{name} has no row; run `.ci/scorecard --record --only {name}`");
        Ok(self.0.get(name).ok_or_else(advice)?)
    }

    pub(crate) fn insert(&mut self, name: String, row: Row) {
        self.0.insert(name, row);
    }

    /// Formats the rows of these scenes, in their order.
    pub(crate) fn to_text(&self, names: &[String]) -> String {
        let line = |name: &str, cells: [String; COLUMNS.len()]| {
            format!("{name:<38}{}\n", cells.map(|cell| format!(" {cell:>13}")).concat())
        };
        let rows = names.iter().filter_map(|name| {
            let Row(cells) = self.0.get(name)?;
            Some(line(name, cells.map(|cell| format!("{}/{}", cell.median, cell.worst))))
        });
        line("median/worst", COLUMNS.map(|(name, _)| name.into())) + &rows.collect::<String>()
    }
}

impl Row {
    pub(crate) fn of(runs: &[Figures]) -> Self {
        Self(array::from_fn(|column| {
            let mut figures: Vec<u64> = runs.iter().map(|run| run[column]).collect();
            figures.sort_unstable();
            Cell { median: figures[figures.len() / 2], worst: figures[figures.len() - 1] }
        }))
    }

    pub(crate) fn changes_to(&self, later: &Self) -> Changes {
        let mut changes = Changes::default();
        for (((column, slack), before), after) in COLUMNS.into_iter().zip(self.0).zip(later.0) {
            let text = format!("{column} {} -> {}", before.median, after.median);
            if after.exceeds(before, slack) {
                changes.worse.push(text);
            } else if before.exceeds(after, slack) {
                changes.better.push(text);
            }
        }
        changes
    }

    fn parse(line: &str) -> Option<(String, Self)> {
        let mut words = line.split_whitespace();
        let name = words.next()?;
        let cells: Vec<Cell> = words.map(Cell::parse).collect::<Option<_>>()?;
        Some((name.into(), Self(cells.try_into().ok()?)))
    }
}

impl Cell {
    /// Any change of the code reorders the random draws, as another seed would. So a figure is
    /// only higher if most of its seeds lie above all seeds of the other. What was always zero must
    /// stay so.
    const fn exceeds(self, other: Self, slack: u64) -> bool {
        let slack = if other.worst == 0 { 0 } else { slack };
        self.median > other.worst + other.worst * TOLERANCE / 100 + slack
    }

    fn parse(text: &str) -> Option<Self> {
        let (median, worst) = text.split_once('/')?;
        Some(Self { median: median.parse().ok()?, worst: worst.parse().ok()? })
    }
}

impl Changes {
    pub(crate) fn is_worse(&self) -> bool {
        !self.worse.is_empty()
    }

    pub(crate) fn print(&self, scene: &str) {
        for (verdict, columns) in [("WORSE ", &self.worse), ("better", &self.better)] {
            if !columns.is_empty() {
                println!("{scene:<38} {verdict} {}", columns.join(", "));
            }
        }
    }
}
