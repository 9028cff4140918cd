//! Metrics for the recorder that the application has installed by the crate `metrics`.

use std::mem;

use metrics::{
    Label, counter, describe_counter, describe_gauge, describe_histogram, gauge, histogram,
};
use partisan_proto::RoundTrips;

use super::metrics::{Kind, Metric, ROUND_TRIPS, metrics as metrics_of};
use super::sample::Sample;
use crate::api::Node;

impl Node {
    /// Records all metrics of the node in the installed recorder of the crate `metrics`. Call this as
    /// often as the values should be renewed.
    ///
    /// The metrics are those of [`Node::metrics_text`], but a recorder forgets no label. So all peers
    /// share one value, and no mailbox, group or topic is named. Round trips are rounded up to the next of
    /// [`RoundTrips::BOUNDS`], and longer ones down to the last.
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
        let (sample, overview) = (Sample::take(self).await, self.overview().await);
        let node = sample.view.spec.name().to_string();
        for Metric { name, help, kind, values } in metrics_of(&sample, &overview, 0) {
            match kind {
                Kind::Counter => describe_counter!(name.clone(), help),
                Kind::Gauge => describe_gauge!(name.clone(), help),
            }
            for (labels, value) in values {
                let mut all = vec![Label::new("node", node.clone())];
                all.extend(labels.into_iter().map(|(key, value)| Label::new(key, value)));
                match kind {
                    Kind::Counter => counter!(name.clone(), all).absolute(value as u64),
                    Kind::Gauge => gauge!(name.clone(), all).set(value),
                }
            }
        }
        let (name, help) = ROUND_TRIPS;
        describe_histogram!(name, help);
        let all = histogram!(name, "node" => node);
        let now = sample.counters.protocol.round_trips;
        let before = mem::replace(&mut *self.driver.counters.recorded.lock(), now);
        let [.., last] = RoundTrips::BOUNDS;
        let counts = now.counts().iter().zip(before.counts());
        for (bound, (now, before)) in RoundTrips::BOUNDS.into_iter().chain([last]).zip(counts) {
            all.record_many(bound.as_secs_f64(), now.saturating_sub(*before) as usize);
        }
    }
}
