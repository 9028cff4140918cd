//! Experiment results, alongside the published values and the acceptance thresholds.

use std::fmt;
use std::fmt::Write as _;

use serde::Serialize;

use super::experiment::ProgressReporter;
use crate::picture::page::{card, escape, page};
use crate::picture::{Chart, Curve, Picture, number};

/// An acceptance threshold: the range in which a result must lie.
#[doc(alias = "threshold")]
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Gate {
    /// No more than this.
    AtMost(f64),
    /// No less than this.
    AtLeast(f64),
    /// No less than the first and no more than the second.
    Between(f64, f64),
}

impl Gate {
    /// Whether the value is in the required range. NaN is not.
    #[must_use]
    pub fn admits(self, value: f64) -> bool {
        match self {
            Self::AtMost(max) => value <= max + 1e-12,
            Self::AtLeast(min) => value >= min - 1e-12,
            Self::Between(min, max) => value >= min - 1e-12 && value <= max + 1e-12,
        }
    }
}

impl fmt::Display for Gate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::AtMost(max) => write!(f, "≤ {}", number(*max)),
            Self::AtLeast(min) => write!(f, "≥ {}", number(*min)),
            Self::Between(min, max) => write!(f, "{} to {}", number(*min), number(*max)),
        }
    }
}

/// One metric of one experiment, for all seeds.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Row {
    /// The experiment.
    pub experiment: String,
    /// The metric and its unit.
    pub measure: String,
    /// The value in the paper; `–` if there is none.
    pub paper: String,
    /// The measured values, one for each seed.
    pub ours: Vec<f64>,
    /// The required range of the mean, if there is one.
    pub gate: Option<Gate>,
}

impl Row {
    /// The mean over the seeds.
    #[must_use]
    pub fn mean(&self) -> f64 {
        self.ours.iter().sum::<f64>() / self.ours.len().max(1) as f64
    }

    /// The minimum and the maximum value.
    #[must_use]
    pub fn range(&self) -> (f64, f64) {
        let start = (f64::INFINITY, f64::NEG_INFINITY);
        self.ours.iter().fold(start, |(min, max), value| (min.min(*value), max.max(*value)))
    }

    /// Whether the mean is in the required range; `None` if there is none.
    #[must_use]
    pub fn met(&self) -> Option<bool> {
        self.gate.map(|gate| gate.admits(self.mean()))
    }

    const fn verdict(met: Option<bool>) -> &'static str {
        match met {
            Some(true) => "ok",
            Some(false) => "MISSED",
            None => "",
        }
    }

    fn ours(&self) -> String {
        let (min, max) = self.range();
        if self.ours.len() < 2 || (max - min).abs() < 1e-12 {
            number(self.mean())
        } else {
            format!("{} ({} to {})", number(self.mean()), number(min), number(max))
        }
    }

    fn cells(&self) -> [String; 6] {
        let gate = self.gate.map(|gate| gate.to_string()).unwrap_or_default();
        [
            self.experiment.clone(),
            self.measure.clone(),
            self.paper.clone(),
            self.ours(),
            gate,
            Self::verdict(self.met()).to_owned(),
        ]
    }
}

const HEADINGS: [&str; 6] = ["experiment", "measure", "paper", "ours", "gate", ""];

/// A picture of an experiment.
#[derive(Clone, Debug)]
pub struct Figure {
    /// A short description.
    pub note: String,
    /// The picture.
    pub picture: Picture,
}

/// All results of the experiments of a paper.
#[derive(Clone, Debug, Default)]
pub struct Findings {
    /// The metrics, in the order of the experiments.
    pub rows: Vec<Row>,
    /// The pictures, for the first seed.
    pub figures: Vec<Figure>,
    /// Notes on how something was measured.
    pub notes: Vec<String>,
    /// Curves of the first seed for charts that combine several experiments, each with the name of
    /// its chart.
    pub(super) curves: Vec<(&'static str, Curve)>,
    /// The observer of the experiment's progress.
    pub(super) watch: ProgressReporter,
}

impl Findings {
    /// Adds the value of one seed to the row of this metric.
    pub fn add(
        &mut self,
        experiment: &str,
        measure: &str,
        paper: &str,
        gate: Option<Gate>,
        value: f64,
    ) {
        let same = |row: &&mut Row| row.experiment == experiment && row.measure == measure;
        match self.rows.iter_mut().find(same) {
            Some(row) => {
                row.ours.push(value);
                // Gates may depend on the random graph. All seeds use the gate of the first one.
            }
            None => self.rows.push(Row {
                experiment: experiment.into(),
                measure: measure.into(),
                paper: paper.into(),
                ours: vec![value],
                gate,
            }),
        }
    }

    /// Adds a chart, unless there is one with the same title.
    pub(crate) fn chart(&mut self, note: &str, chart: &Chart<'_>) {
        self.figure(note, chart.picture());
    }

    /// Adds a picture, unless there is one with the same title.
    pub fn figure(&mut self, note: &str, picture: Picture) {
        if !self.figures.iter().any(|figure| figure.picture.title == picture.title) {
            self.figures.push(Figure { note: note.into(), picture });
        }
    }

    /// Stores a curve for a chart that combines several experiments, unless that chart already has
    /// a curve with the same name.
    pub(super) fn store_curve(&mut self, chart: &'static str, curve: Curve) {
        if !self.curves.iter().any(|(name, stored)| *name == chart && stored.name == curve.name) {
            self.curves.push((chart, curve));
        }
    }

    /// The curves that are stored for a chart.
    pub(super) fn stored_curves(&self, chart: &str) -> Vec<Curve> {
        let curves = self.curves.iter().filter(|(name, _)| *name == chart);
        curves.map(|(_, curve)| curve.clone()).collect()
    }

    /// Adds the findings of another experiment.
    pub(super) fn merge(&mut self, other: Self) {
        for row in other.rows {
            for value in row.ours {
                self.add(&row.experiment, &row.measure, &row.paper, row.gate, value);
            }
        }
        other.figures.into_iter().for_each(|Figure { note, picture }| self.figure(&note, picture));
        other.notes.iter().for_each(|note| self.note(note));
        other.curves.into_iter().for_each(|(chart, curve)| self.store_curve(chart, curve));
    }

    /// Adds a note on how something was measured, unless it is there already.
    pub fn note(&mut self, note: &str) {
        if !self.notes.iter().any(|known| known == note) {
            self.notes.push(note.into());
        }
    }

    /// Whether any result is outside its required range.
    #[must_use]
    pub fn missed(&self) -> bool {
        self.rows.iter().any(|row| row.met() == Some(false))
    }

    /// The findings as a table for a terminal.
    #[must_use]
    pub fn table(&self) -> String {
        let rows: Vec<_> = self.rows.iter().map(Row::cells).collect();
        let mut widths = HEADINGS.map(|heading| heading.chars().count());
        for row in &rows {
            for (width, cell) in widths.iter_mut().zip(row) {
                *width = (*width).max(cell.chars().count());
            }
        }

        let mut out = String::new();
        let mut line = |cells: [&str; 6]| {
            let padded: Vec<_> =
                cells.iter().zip(widths).map(|(cell, width)| format!("{cell:width$}")).collect();
            let _ = writeln!(out, "{}", padded.join("  ").trim_end());
        };
        line(HEADINGS);
        let mut last = "";
        for row in &rows {
            // The name of an experiment is shown only in its first row.
            let name = if row[0] == last { "" } else { &row[0] };
            last = &row[0];
            line([name, &row[1], &row[2], &row[3], &row[4], &row[5]]);
        }

        for note in &self.notes {
            let _ = writeln!(out, "{note}");
        }
        out
    }

    /// The findings as an HTML page. `command` is the command that repeats the experiments.
    #[must_use]
    pub fn html(&self, title: &str, command: &str) -> String {
        let missed = self.rows.iter().filter(|row| row.met() == Some(false)).count();
        let gates = self.rows.iter().filter(|row| row.gate.is_some()).count();
        let class = if missed == 0 { "good" } else { "bad" };
        let numbers = format!(
            "<div class=\"number {class}\"><b>{} of {gates}</b><span>gates met</span><i>{} \
             measures</i></div>",
            gates - missed,
            self.rows.len()
        );

        let headings: String =
            HEADINGS.iter().map(|heading| format!("<th>{heading}</th>")).collect();
        let mut body = String::new();
        for row in &self.rows {
            let class = match row.met() {
                Some(true) => "ok",
                Some(false) => "missed",
                None => "",
            };
            let [experiment, measure, paper, ours, gate, verdict] =
                row.cells().map(|cell| escape(&cell));
            let _ = write!(
                body,
                "<tr><td>{experiment}</td><td>{measure}</td><td>{paper}</td><td>{ours}</td>\
                 <td>{gate}</td><td class=\"{class}\">{verdict}</td></tr>"
            );
        }
        let table = format!("<table><tr>{headings}</tr>{body}</table>");

        let mut cards = card("wide", "Measures", &self.notes.join(" "), &table);
        for Figure { note, picture } in &self.figures {
            cards += &card("", &picture.title, note, &picture.inline());
        }
        let footer = format!("Run again: <code>{}</code>", escape(command));
        page(title, "", &numbers, &cards, &footer, "")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn findings() -> Findings {
        let mut findings = Findings::default();
        for value in [6.36, 6.40] {
            let gate = Some(Gate::AtMost(6.4));
            findings.add("stable", "shortest path", "6.385", gate, value);
        }
        findings.add("stable", "degree", "5", None, 4.99);
        findings
    }

    #[test]
    fn a_gate_checks_the_mean_of_all_seeds() {
        // The first row has 6.36 and 6.40 against a maximum of 6.4. The second has no gate.
        let mut findings = findings();
        assert_eq!((findings.rows.len(), findings.missed()), (2, false));
        assert_eq!((findings.rows[0].met(), findings.rows[1].met()), (Some(true), None));

        // The first value misses the gate alone, and the last one meets it alone.
        for (value, is_met) in [(6.42, true), (6.6, false), (6.39, false)] {
            findings.add("stable", "shortest path", "6.385", Some(Gate::AtMost(6.4)), value);
            assert_eq!(findings.rows[0].met(), Some(is_met), "{value}");
        }

        let mut findings = self::findings();
        findings.add("killed", "reliability", "1", Some(Gate::AtLeast(0.999)), 0.99);
        assert!(findings.missed());

        assert!(!Gate::AtMost(1.0).admits(f64::NAN) && !Gate::AtLeast(1.0).admits(f64::NAN));
        assert!(Gate::AtMost(1.0).admits(1.0) && Gate::AtLeast(1.0).admits(1.0));
        let between = Gate::Between(0.9, 1.1);
        assert_eq!(
            [0.8, 0.9, 1.1, 1.2].map(|value| between.admits(value)),
            [false, true, true, false]
        );
    }

    #[test]
    fn tables_and_pages_show_values_gates_and_notes() {
        let mut findings = findings();
        findings.add("a < b", "x", "–", Some(Gate::AtLeast(2.0)), 1.0);
        findings.note("Measured so.");
        findings.note("Measured so.");

        let text = findings.table();
        for part in ["6.38 (6.36 to 6.40)", "≤ 6.40", "ok", "MISSED", "Measured so."] {
            assert!(text.contains(part), "{part} in\n{text}");
        }
        assert_eq!(text.matches("stable").count(), 1);

        let html = findings.html("Title", "partisan-sim paper <x>");
        for part in ["a &lt; b", "class=\"missed\"", "paper &lt;x&gt;"] {
            assert!(html.contains(part), "{part}");
        }
        assert!(html.contains("1 of 2"));
    }
}
