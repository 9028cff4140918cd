//! Counts the faults that a sweep injected, so that a passing sweep shows what it has tested.

use partisan_proto::internals::types::ordered::OrderedMap;

/// The number of injected faults of each requested class, by its name.
pub(super) type ClassCounts = OrderedMap<String, u64>;

/// Fault counts, summed over runs.
#[derive(Debug, Default)]
pub(super) struct Tally {
    runs: u64,
    /// The number of runs that requested faults but got none.
    fault_free_runs: u64,
    classes: ClassCounts,
}

impl Tally {
    /// Adds a run that requested faults.
    pub(super) fn add(&mut self, counts: ClassCounts) {
        self.runs += 1;
        self.fault_free_runs += u64::from(counts.values().all(|count| *count == 0));
        for (class, count) in counts {
            *self.classes.entry(class).or_default() += count;
        }
    }

    /// Returns a one-line summary, or `None` if no run requested faults.
    pub(super) fn summary(&self) -> Option<String> {
        let Self { runs, fault_free_runs, classes } = self;
        let total: u64 = classes.values().sum();
        let each: String =
            classes.iter().map(|(class, count)| format!(", {count} {class}")).collect();
        let each = each.replacen(',', ":", 1);
        (*runs > 0).then(|| {
            format!(
                "{runs} seed(s) passed, {fault_free_runs} without a fault; {total} fault(s){each}"
            )
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_summary_counts_each_class_and_the_runs_without_a_fault() {
        let mut tally = Tally::default();
        assert_eq!(tally.summary(), None);

        for (cuts, crashes) in [(2, 1), (0, 0)] {
            let counts = [("Cut", cuts), ("Crash", crashes), ("Slow", 0)];
            tally.add(counts.into_iter().map(|(class, count)| (class.into(), count)).collect());
        }
        let expected = "2 seed(s) passed, 1 without a fault; 3 fault(s): 1 Crash, 2 Cut, 0 Slow";
        assert_eq!(tally.summary().as_deref(), Some(expected));
    }
}
