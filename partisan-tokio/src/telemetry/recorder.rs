//! Exports metrics to the recorder that the application has installed for the `metrics` crate.
//!
//! A recorder outlives the nodes of its program, so a restarted node finds the series of its
//! predecessor there.

use metrics::{Key, Label, Level, Metadata, describe_counter, describe_gauge, with_recorder};
use partisan_proto::internals::types::ordered::{OrderedMap, OrderedSet};
use tokio::time::Instant;

use super::metrics::{Kind, Labels, Metric, histograms, metrics as metrics_of};
use super::sample::Sample;
use crate::api::Node;
use crate::types::sync::Mutex;

const METADATA: Metadata<'_> = Metadata::new(module_path!(), Level::INFO, Some(module_path!()));

/// The gauges that were last set under each node name, because a recorder cannot be asked for them.
static GAUGES: Mutex<OrderedMap<String, Gauges>> = Mutex::new(OrderedMap::new());

/// # Metrics in a recorder
impl Node {
    /// Records all of the node's metrics in the installed recorder of the `metrics` crate. Call
    /// this periodically to refresh the values.
    ///
    /// The metrics are those of [`Node::metrics_text`], but with fewer labels, because a recorder
    /// never drops a series: all peers share one series, and no mailbox, group or topic is named.
    /// A histogram appears as in Prometheus' text: as the counters `NAME_bucket` and `NAME_count`, and the gauge
    /// `NAME_sum`. A recorder's own histograms would take one sample for each call that the node has handled.
    ///
    /// The label `node` separates the nodes of one program. If a node restarts under the same name,
    /// its counters continue, because its calls add the increase since the previous
    /// one. A gauge that the node no longer has, such as that of its peers once it is alone, becomes 0,
    /// or NaN if it is a timestamp. A stopped node does not overwrite the gauges of its successor.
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
        let key = |name: &str, labels: Labels| {
            let labels = labels.into_iter().map(|(key, value)| Label::new(key, value));
            let labels = [Label::new("node", node.clone())].into_iter().chain(labels);
            Key::from_parts(name.to_owned(), Vec::from_iter(labels))
        };

        let has_predecessor = &self.driver.counters.has_recorded_predecessor;
        let has_predecessor = *has_predecessor.get_or_init(|| GAUGES.lock().contains_key(&node));

        let named_peers = 0;
        let mut gauges = OrderedMap::new();
        for Metric { name, help, kind, values } in metrics_of(&sample, &overview, named_peers) {
            match kind {
                Kind::Counter => describe_counter!(name.clone(), help),
                Kind::Gauge => describe_gauge!(name.clone(), help),
            }
            for (labels, value) in values {
                match kind {
                    Kind::Counter => {
                        self.record_counter(key(&name, labels), value as u64, has_predecessor)
                    }
                    Kind::Gauge => _ = gauges.insert(key(&name, labels), value),
                }
            }
        }

        for histogram in histograms(&sample) {
            for (suffix, labels, value) in histogram.series() {
                let name = format!("{}{suffix}", histogram.name);
                if suffix == "_sum" {
                    gauges.insert(key(&name, labels), value);
                } else {
                    self.record_counter(key(&name, labels), value as u64, has_predecessor);
                }
            }
            describe_counter!(format!("{}_bucket", histogram.name), histogram.help);
        }
        self.record_gauges(&sample, gauges);
    }

    /// An absolute value is also right for a recorder that has missed earlier calls. But a recorder
    /// ignores one that is below the predecessor's.
    fn record_counter(&self, key: Key, count: u64, has_predecessor: bool) {
        let counter = with_recorder(|it| it.register_counter(&key, &METADATA));
        if has_predecessor {
            counter.increment(self.take_increase(key, count));
        } else {
            counter.absolute(count);
        }
    }

    /// How much a counter has grown since it was last recorded.
    fn take_increase(&self, key: Key, count: u64) -> u64 {
        let mut all = self.driver.counters.recorded.lock();
        let recorded = all.entry(key).or_default();
        // A concurrent call may have recorded a later sample.
        let increase = count.saturating_sub(*recorded);
        *recorded += increase;
        increase
    }

    fn record_gauges(&self, sample: &Sample, values: OrderedMap<Key, f64>) {
        let started_at = self.driver.steady.origin();
        let mut all = GAUGES.lock();
        let gauges = all
            .entry(sample.view.spec.name().to_string())
            .or_insert_with(|| Gauges { started_at, keys: OrderedSet::new() });
        if sample.stopped && gauges.started_at > started_at {
            return;
        }
        gauges.started_at = started_at;

        let set = |key: &Key, value: f64| {
            with_recorder(|it| it.register_gauge(key, &METADATA)).set(value);
        };
        // A sample is incomplete if the event loop has not responded.
        if sample.status.is_some() {
            let missing = std::mem::take(&mut gauges.keys).into_iter();
            for key in missing.filter(|key| !values.contains_key(key)) {
                // A certificate's expiry of 0 would raise an alert.
                set(&key, if key.name().ends_with("_timestamp_seconds") { f64::NAN } else { 0.0 });
            }
        }
        for (key, value) in values {
            set(&key, value);
            gauges.keys.insert(key);
        }
    }
}

/// The gauges of one node name.
struct Gauges {
    /// The start of the node that set them last.
    started_at: Instant,
    keys: OrderedSet<Key>,
}
