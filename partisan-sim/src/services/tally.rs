//! Counts the faults that struck in the runs of a sweep, so that a sweep that passes shows what it has tested.

use partisan_proto::types::ordered::OrderedMap;

/// The faults of some runs.
#[derive(Debug, Default)]
pub(super) struct Tally {
    runs: u64,
    /// The runs that asked for faults, and in which none struck.
    calm_runs: u64,
    /// How often each class struck, by its name.
    classes: OrderedMap<String, u64>,
}

impl Tally {
    /// Adds a run that asked for faults, with the class of each fault that struck.
    pub(super) fn add(&mut self, classes: Vec<String>) {
        self.runs += 1;
        self.calm_runs += u64::from(classes.is_empty());
        classes.into_iter().for_each(|class| *self.classes.entry(class).or_default() += 1);
    }

    /// One line about all runs. `None` if none asked for faults.
    pub(super) fn summary(&self) -> Option<String> {
        let Self { runs, calm_runs, classes } = self;
        let total: u64 = classes.values().sum();
        let each: String =
            classes.iter().map(|(class, count)| format!(", {count} {class}")).collect();
        let each = each.replacen(',', ":", 1);
        (*runs > 0).then(|| {
            format!("{runs} seed(s) passed, {calm_runs} without a fault; {total} fault(s){each}")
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
