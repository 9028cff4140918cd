//! The subcommand that reproduces the experiments of a paper.

use std::collections::BTreeMap;
use std::fs;
use std::io::IsTerminal;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use indicatif::{MultiProgress, ProgressBar, ProgressStyle};
use partisan_sim::internals::paper::{Options, Paper, Row, Watcher};
use serde_json::{Value, json};

use crate::output::{errln, outln, print};

/// The exit code if a result misses its threshold.
pub(crate) const EXIT_MISSED: u8 = 20;

/// The number of steps in the progress bar of an experiment.
const PROGRESS_STEPS: f64 = 1_000.0;

/// Shows a progress bar for each running experiment and one for all of them. Without a terminal it
/// prints a line for each experiment instead.
#[derive(Default)]
pub(crate) struct Bars {
    group: MultiProgress,
    all: OnceLock<ProgressBar>,
    each: Mutex<BTreeMap<usize, ProgressBar>>,
}

impl Bars {
    /// Removes the last bar, once all experiments have ended.
    pub(crate) fn clear(&self) {
        if let Some(all) = self.all.get() {
            all.finish_and_clear();
        }
    }

    fn each(&self) -> MutexGuard<'_, BTreeMap<usize, ProgressBar>> {
        self.each.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn styled(&self, length: u64, template: &str) -> ProgressBar {
        let bar = self.group.add(ProgressBar::new(length));
        match ProgressStyle::with_template(template) {
            Ok(style) => bar.with_style(style),
            Err(_) => bar,
        }
    }
}

impl Watcher for Bars {
    fn begins(&self, number: usize, of: usize, name: &str) {
        if !std::io::stderr().is_terminal() {
            errln!("{} of {of}: {name}", number + 1);
            return;
        }

        let template = "{bar:40} {pos} of {len} experiments, {elapsed}";
        self.all.get_or_init(|| {
            let bar = self.styled(of as u64, template);
            bar.enable_steady_tick(Duration::from_secs(1));
            bar
        });

        let bar = self.styled(PROGRESS_STEPS as u64, "{bar:40} {percent:>3} % {msg}, {eta} left");
        bar.set_message(name.to_owned());
        self.each().insert(number, bar);
    }

    fn reaches(&self, number: usize, share: f64) {
        if let Some(bar) = self.each().get(&number) {
            bar.set_position((share * PROGRESS_STEPS) as u64);
        }
    }

    fn ends(&self, number: usize) {
        if let Some(bar) = self.each().remove(&number) {
            bar.finish_and_clear();
            self.group.remove(&bar);
        }
        if let Some(all) = self.all.get() {
            all.inc(1);
        }
    }
}

/// Runs the experiments, prints the table, and writes the page if `output` is given.
pub(crate) fn paper(paper: Paper, options: &Options, output: Option<&Path>) -> (u8, Value) {
    let bars = Arc::new(Bars::default());
    let watcher: Arc<dyn Watcher> = bars.clone();
    let findings = paper.run(options, &watcher);
    bars.clear();

    print(format_args!("{}", findings.table()));
    let rows: Vec<Value> = findings.rows.iter().map(to_json).collect();
    let object = json!({ "paper": paper.name(), "rows": rows, "missed": findings.missed() });

    if let Some(path) = output {
        let quick = if options.quick { " --quick" } else { "" };
        let name = paper.name().to_lowercase();
        let command = format!("partisan-sim paper {name}{quick} --seeds {}", options.seeds);
        let title = format!("{}: the experiments", paper.name());
        if let Err(error) = fs::write(path, findings.html(&title, &command)) {
            errln!("cannot write the page: {error}");
            return (1, object);
        }
        outln!("the page is in {}", path.display());
    }

    (if findings.missed() { EXIT_MISSED } else { 0 }, object)
}

fn to_json(row: &Row) -> Value {
    let mut object = serde_json::to_value(row).unwrap_or_default();
    object["mean"] = json!(row.mean());
    object["met"] = json!(row.met());
    object
}
