//! Metrics for the recorder of an application.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};

use metrics::atomics::AtomicU64;
use metrics::{
    Counter, Gauge, Histogram, HistogramFn, Key, KeyName, Metadata, Recorder, SharedString, Unit,
    set_default_local_recorder,
};

use super::measured;

/// A recorder that stores each value under its metric name and its labels, except `node`.
#[derive(Debug, Default)]
struct Kept(Mutex<BTreeMap<String, Arc<AtomicU64>>>);

impl Kept {
    fn slot(&self, key: &Key) -> Arc<AtomicU64> {
        let labels = key.labels().filter(|label| label.key() != "node");
        let labels: Vec<&str> = labels.map(|label| label.value()).collect();
        let name = format!("{} {}", key.name(), labels.join(" "));
        Arc::clone(self.0.lock().unwrap().entry(name.trim_end().to_owned()).or_default())
    }

    fn bits(&self, name: &str) -> u64 {
        self.0.lock().unwrap()[name].load(Ordering::Relaxed)
    }
}

impl Recorder for Kept {
    fn describe_counter(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}
    fn describe_gauge(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}
    fn describe_histogram(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}
    fn register_counter(&self, key: &Key, _: &Metadata<'_>) -> Counter {
        Counter::from_arc(self.slot(key))
    }
    fn register_gauge(&self, key: &Key, _: &Metadata<'_>) -> Gauge {
        Gauge::from_arc(self.slot(key))
    }
    fn register_histogram(&self, key: &Key, _: &Metadata<'_>) -> Histogram {
        Histogram::from_arc(Arc::new(Recorded(self.slot(key))))
    }
}

/// Counts the samples of a histogram.
#[derive(Debug)]
struct Recorded(Arc<AtomicU64>);

impl HistogramFn for Recorded {
    fn record(&self, seconds: f64) {
        assert!((0.0001..=5.0).contains(&seconds), "{seconds}");
        self.0.fetch_add(1, Ordering::Relaxed);
    }
}

#[tokio::test]
async fn an_installed_recorder_gets_all_metrics_and_no_names_of_peers() {
    let (a, b) = measured().await;
    let kept = Kept::default();

    let installed = set_default_local_recorder(&kept);
    a.record_metrics().await;
    drop(installed);

    assert_eq!(f64::from_bits(kept.bits("partisan_members")), 2.0);
    assert_eq!(f64::from_bits(kept.bits("partisan_peer_connected all others")), 1.0);
    assert!(kept.bits("partisan_sent_bytes_total default") > 0);
    assert!(kept.bits("partisan_round_trip_seconds") > 0);
    let names: Vec<_> = kept.0.lock().unwrap().keys().cloned().collect();
    assert!(names.iter().all(|name| !name.contains("b@127.0.0.1")), "{names:?}");

    a.shutdown().await;
    b.shutdown().await;
}
