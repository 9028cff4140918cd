//! Runs independent experiments in parallel and reports their progress.

use std::fmt;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread;

use super::findings::Findings;

/// Observes the progress of experiments. It is called from several threads.
pub trait Watcher: Send + Sync {
    /// An experiment starts: its number, the number of experiments, and its name.
    fn begins(&self, number: usize, of: usize, name: &str);
    /// The progress of an experiment, from 0 to 1.
    fn reaches(&self, number: usize, share: f64);
    /// An experiment has ended.
    fn ends(&self, number: usize);
}

/// The observer of one experiment, if there is one.
#[derive(Clone, Default)]
pub(super) struct ProgressReporter(Option<(Arc<dyn Watcher>, usize)>);

impl ProgressReporter {
    /// Reports the progress of the experiment, from 0 to 1.
    pub(super) fn report_progress(&self, share: f64) {
        if let Some((watcher, number)) = &self.0 {
            watcher.reaches(*number, share.clamp(0.0, 1.0));
        }
    }
}

impl fmt::Debug for ProgressReporter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Watch").field(&self.0.as_ref().map(|(_, number)| number)).finish()
    }
}

type Work = Box<dyn FnOnce(&mut Findings) + Send>;

/// An experiment that does not depend on others.
pub(super) struct Experiment {
    name: String,
    work: Work,
}

impl Experiment {
    /// Creates an experiment with a name. `work` adds its results to the findings.
    pub(super) fn new(name: String, work: impl FnOnce(&mut Findings) + Send + 'static) -> Self {
        Self { name, work: Box::new(work) }
    }
}

/// Runs all experiments, `jobs` at a time, and combines their findings in the given order.
pub(super) fn run(all: Vec<Experiment>, jobs: usize, watcher: &Arc<dyn Watcher>) -> Findings {
    let count = all.len();
    let mut results: Vec<Mutex<Option<Findings>>> = Vec::new();
    results.resize_with(count, Mutex::default);
    let waiting: Vec<_> = all.into_iter().map(|one| Mutex::new(Some(one))).collect();

    // Each thread takes the next experiment until none is left.
    let next = AtomicUsize::new(0);
    thread::scope(|scope| {
        for _ in 0..jobs.min(count) {
            scope.spawn(|| {
                loop {
                    let number = next.fetch_add(1, Relaxed);
                    let Some(slot) = waiting.get(number) else {
                        return;
                    };
                    let Some(Experiment { name, work }) = lock(slot).take() else {
                        return;
                    };

                    watcher.begins(number, count, &name);
                    let watch = ProgressReporter(Some((watcher.clone(), number)));
                    let mut findings = Findings { watch, ..Findings::default() };
                    work(&mut findings);
                    watcher.ends(number);
                    *lock(&results[number]) = Some(findings);
                }
            });
        }
    });

    let mut together = Findings::default();
    for result in &results {
        if let Some(findings) = lock(result).take() {
            together.merge(findings);
        }
    }
    together
}

fn lock<T>(mutex: &Mutex<T>) -> std::sync::MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Default)]
    struct Seen(Mutex<Vec<String>>);

    impl Watcher for Seen {
        fn begins(&self, number: usize, of: usize, name: &str) {
            lock(&self.0).push(format!("{number} of {of}: {name}"));
        }

        fn reaches(&self, number: usize, share: f64) {
            lock(&self.0).push(format!("{number} at {share}"));
        }

        fn ends(&self, number: usize) {
            lock(&self.0).push(format!("{number} ends"));
        }
    }

    fn numbers(count: usize) -> Vec<Experiment> {
        let one = |number: usize| {
            let work = move |findings: &mut Findings| {
                findings.add("all", "number", "–", None, number as f64);
                findings.watch.report_progress(0.5);
            };
            Experiment::new(format!("the {number}th"), work)
        };
        (0..count).map(one).collect()
    }

    #[test]
    fn findings_keep_the_order_of_the_experiments() {
        for jobs in [1, 2, 9] {
            let watcher: Arc<dyn Watcher> = Arc::new(Seen::default());
            let findings = run(numbers(7), jobs, &watcher);
            assert_eq!(findings.rows[0].ours, [0.0, 1.0, 2.0, 3.0, 4.0, 5.0, 6.0]);
        }
    }

    #[test]
    fn a_watcher_sees_the_start_progress_and_end_of_each_experiment() {
        let seen = Arc::new(Seen::default());
        let watcher: Arc<dyn Watcher> = seen.clone();
        let _ = run(numbers(2), 1, &watcher);
        let expected = ["0 of 2: the 0th", "0 at 0.5", "0 ends", "1 of 2: the 1th", "1 at 0.5"];
        assert_eq!(lock(&seen.0)[..5], expected);
    }
}
