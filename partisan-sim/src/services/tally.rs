//! Counts the faults that a sweep injected, so that a passing sweep shows what it has tested.

use partisan_proto::types::ordered::OrderedMap;

/// Fault counts, summed over runs.
#[derive(Debug, Default)]
pub(super) struct Tally {
    runs: u64,
    /// The number of runs that requested faults but got none.
    fault_free_runs: u64,
    /// The number of injected faults, by class name.
    classes: OrderedMap<String, u64>,
}

impl Tally {
    /// Adds a run that requested faults, given the class of each injected fault.
    pub(super) fn add(&mut self, classes: Vec<String>) {
        self.runs += 1;
        self.fault_free_runs += u64::from(classes.is_empty());
        classes.into_iter().for_each(|class| *self.classes.entry(class).or_default() += 1);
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

        tally.add(["Cut", "Crash", "Cut"].map(String::from).into());
        tally.add(Vec::new());
        let expected = "2 seed(s) passed, 1 without a fault; 3 fault(s): 1 Crash, 2 Cut";
        assert_eq!(tally.summary().as_deref(), Some(expected));
    }
}
