//! The metrics of the methods of typed interfaces.

use super::{Histogram, Kind, Labels, Metric, kind_labels};
use crate::driver::calls::handled::{BOUNDS, KindCounts};

pub(super) fn calls(kinds: &[KindCounts]) -> Option<Metric> {
    let values = labeled(kinds).map(|(labels, method)| (labels, method.calls as f64));
    let help = "Calls to methods of typed interfaces that have started.";
    let metric = Metric::new(Kind::Counter, "method_calls", help, values.collect());
    (!metric.values.is_empty()).then_some(metric)
}

pub(super) fn durations(kinds: &[KindCounts]) -> Histogram {
    let values = labeled(kinds).map(|(labels, it)| (labels, it.buckets.to_vec(), it.total));
    Histogram {
        name: "partisan_method_seconds",
        help: "Duration of the methods of typed interfaces. Sampled like partisan_handler_seconds.",
        bounds: &BOUNDS,
        values: values.collect(),
    }
}

fn labeled(kinds: &[KindCounts]) -> impl Iterator<Item = (Labels, &KindCounts)> {
    kinds.iter().flat_map(|kind| {
        kind.methods.iter().map(|method| {
            let mut labels = kind_labels(kind);
            labels.push(("method", method.name.clone().into()));
            (labels, method)
        })
    })
}
