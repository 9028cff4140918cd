//! Exports metrics to the recorder that the application has installed for the `metrics` crate.

use metrics::{
    Label, counter, describe_counter, describe_gauge, describe_histogram, gauge, histogram,
};

use super::metrics::{Histogram, Kind, Labels, Metric, histograms, metrics as metrics_of};
use super::sample::Sample;
use crate::api::Node;

/// # Metrics in a recorder
impl Node {
    /// Records all of the node's metrics in the installed recorder of the `metrics` crate. Call
    /// this periodically to refresh the values.
    ///
    /// The metrics are those of [`Node::metrics_text`], but with fewer labels, because a recorder
    /// never drops a series: all peers share one series, and no mailbox, group or topic is named.
    /// Histogram samples are rounded up to their bucket's bound, and capped at the highest bound.
    ///
    /// ```
    /// # async fn doc(node: partisan_tokio::Node) {
    /// let mut every = tokio::time::interval(std::time::Duration::from_secs(10));
    /// loop {
    ///     every.tick().await;
    ///     node.record_metrics().await;
    /// }
    /// # }
    /// ```
    pub async fn record_metrics(&self) {
        let sample = Sample::take(self).await;
        let overview = self.overview().await;
        let node = sample.view.spec.name().to_string();
        let with_node = |labels: Labels| -> Vec<Label> {
            let labels = labels.into_iter().map(|(key, value)| Label::new(key, value));
            [Label::new("node", node.clone())].into_iter().chain(labels).collect()
        };

        let named_peers = 0;
        for Metric { name, help, kind, values } in metrics_of(&sample, &overview, named_peers) {
            match kind {
                Kind::Counter => describe_counter!(name.clone(), help),
                Kind::Gauge => describe_gauge!(name.clone(), help),
            }
            for (labels, value) in values {
                let labels = with_node(labels);
                match kind {
                    Kind::Counter => counter!(name.clone(), labels).absolute(value as u64),
                    Kind::Gauge => gauge!(name.clone(), labels).set(value),
                }
            }
        }

        // A recorder accepts only samples, so record each bucket's increase since the last call.
        let mut recorded = self.driver.counters.recorded.lock();
        for Histogram { name, help, bounds, values } in histograms(&sample) {
            describe_histogram!(name, help);
            for (labels, counts, _) in values {
                let histogram = histogram!(name, with_node(labels.clone()));
                let recorded_counts =
                    recorded.entry((name, labels)).or_insert_with(|| vec![0; counts.len()]);
                // The last bucket is unbounded, so it reuses the highest bound.
                let bounds = bounds.iter().chain(bounds.last());
                for ((bound, count), recorded_count) in bounds.zip(counts).zip(recorded_counts) {
                    let new_samples = count.saturating_sub(*recorded_count);
                    *recorded_count += new_samples;
                    histogram.record_many(bound.as_secs_f64(), new_samples as usize);
                }
            }
        }
    }
}
