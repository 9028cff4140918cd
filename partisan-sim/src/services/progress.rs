//! Tells the user of a failure while the sweep is still searching and shrinking.
//!
//! It writes to standard error directly, because the test harness would hide `eprintln!` until the
//! test ends.

use std::io::{self, Write};
use std::sync::{Mutex, PoisonError};
use std::thread;

use indicatif::{ProgressBar, ProgressStyle};

use super::FailureKind;
use super::report::{Verdict, printable};
use crate::tier;

/// What a sweep says about a failure before its report is ready.
pub(super) struct Progress {
    /// The name of the test. `None` if the sweep is quiet.
    test: Option<String>,
    /// The [rank](Verdict::rank) of the last failure that was announced.
    announced: Mutex<Option<(bool, u64)>>,
}

impl Progress {
    /// Speaks for the test that runs on this thread.
    pub(super) fn of_current_test() -> Self {
        let test = thread::current().name().unwrap_or_default().to_owned();
        Self { test: Some(test), ..Self::quiet() }
    }

    pub(super) const fn quiet() -> Self {
        Self { test: None, announced: Mutex::new(None) }
    }

    /// Announces a failure, unless the report will prefer one that was announced before.
    pub(super) fn on_failure(&self, seed: u64, verdict: &Verdict) {
        let Some(test) = &self.test else { return };
        let rank = verdict.rank(seed);
        let mut announced = self.announced.lock().unwrap_or_else(PoisonError::into_inner);
        if announced.is_some_and(|announced| announced <= rank) {
            return;
        }
        *announced = Some(rank);

        let error = match verdict.kind {
            FailureKind::Difference => "two runs with this seed differ".into(),
            _ => Vec::from_iter(verdict.explanation.lines().map(printable)).join("\n"),
        };
        let at = verdict.at;
        let again = tier::command_to_repeat_test(test, seed);
        _ = writeln!(io::stderr(), "seed {seed} fails after {at:?}: {error}\nagain: {again}");
    }

    /// Returns the counter of the runs that shrink a seed. It draws nothing unless standard error
    /// is a terminal.
    pub(super) fn begin_shrinking(&self, seed: u64) -> ProgressBar {
        if self.test.is_none() {
            return ProgressBar::hidden();
        }
        let style = ProgressStyle::with_template("{spinner} {prefix}: run {pos}, {wide_msg}");
        ProgressBar::new_spinner()
            .with_style(style.expect("the template is valid"))
            .with_prefix(format!("shrinking seed {seed}"))
    }
}
