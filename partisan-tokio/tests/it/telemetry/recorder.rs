//! Metrics for the recorder of an application.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};

use metrics::atomics::AtomicU64;
use metrics::{
    Counter, Gauge, Histogram, Key, KeyName, Metadata, Recorder, SharedString, Unit,
    set_default_local_recorder,
};

use partisan_tokio::Node;

use super::measured;
use crate::support::{DEADLINE, pair_of, settings, start};

/// A recorder that stores each value under its metric name and its labels.
#[derive(Debug, Default)]
struct Kept(Mutex<BTreeMap<String, Arc<AtomicU64>>>);

impl Kept {
    fn slot(&self, key: &Key) -> Arc<AtomicU64> {
        let labels: Vec<&str> = key.labels().map(|label| label.value()).collect();
        let name = format!("{} {}", key.name(), labels.join(" "));
        Arc::clone(self.0.lock().unwrap().entry(name.trim_end().to_owned()).or_default())
    }

    fn bits(&self, name: &str) -> u64 {
        self.0.lock().unwrap()[name].load(Ordering::Relaxed)
    }

    fn gauge(&self, name: &str) -> f64 {
        f64::from_bits(self.bits(name))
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
        panic!("{key} would take one sample for each call")
    }
}

#[tokio::test]
async fn an_installed_recorder_gets_all_metrics_and_no_names_of_peers() {
    let (a, b) = measured().await;
    let kept = Kept::default();

    let installed = set_default_local_recorder(&kept);
    a.record_metrics().await;
    drop(installed);

    assert_eq!(kept.gauge("partisan_members a@127.0.0.1"), 2.0);
    assert_eq!(kept.gauge("partisan_peer_connected a@127.0.0.1 all others"), 1.0);
    assert!(kept.bits("partisan_sent_bytes_total a@127.0.0.1 default") > 0);
    assert!(kept.bits("partisan_round_trip_seconds_bucket a@127.0.0.1 +Inf") > 0);
    assert!(kept.gauge("partisan_round_trip_seconds_sum a@127.0.0.1") > 0.0);
    let names: Vec<_> = kept.0.lock().unwrap().keys().cloned().collect();
    assert!(names.iter().all(|name| !name.contains("b@127.0.0.1")), "{names:?}");

    a.shutdown().await;
    b.shutdown().await;
}

/// Starts a node whose function has handled this many calls.
async fn after_calls(name: &str, calls: u64) -> Node {
    let node = start(name).await;
    node.register_function("echo", |number: u64| async move { Ok::<_, ()>(number) }).unwrap();
    for number in 0..calls {
        assert_eq!(node.rpc::<_, u64>(node.id(), "echo", &number, DEADLINE).await.unwrap(), number);
    }
    node
}

#[tokio::test]
async fn counters_and_histograms_add_up_over_the_restarts_of_each_node() {
    let kept = Kept::default();
    let _installed = set_default_local_recorder(&kept);
    let counts = |node: &str| {
        let names = ["partisan_handler_calls_total", "partisan_handler_seconds_count"];
        names.map(|name| kept.bits(&format!("{name} {node} function echo")))
    };
    let bystander = after_calls("bystander@h", 4).await;

    for (calls, total) in [(10, 10), (3, 13), (20, 33)] {
        let node = after_calls("counted@h", calls).await;
        tokio::join!(node.record_metrics(), node.record_metrics(), bystander.record_metrics());
        assert_eq!(counts("counted@h"), [total; 2]);

        node.shutdown().await;
        node.record_metrics().await;
        assert_eq!(counts("counted@h"), [total; 2]);
        assert_eq!(counts("bystander@h"), [4; 2]);
    }
    bystander.shutdown().await;
}

#[tokio::test]
async fn gauges_show_the_node_that_runs_after_a_restart() {
    let kept = Kept::default();
    let _installed = set_default_local_recorder(&kept);
    let (old, peer) = pair_of(settings("gauged@h"), settings("peer@h")).await;
    old.record_metrics().await;
    peer.record_metrics().await;
    assert_eq!(kept.gauge("partisan_peer_connected gauged@h all others"), 1.0);
    old.shutdown().await;

    let new = start("gauged@h").await;
    new.record_metrics().await;
    assert_eq!(kept.gauge("partisan_peer_connected gauged@h all others"), 0.0);
    assert_eq!(kept.gauge("partisan_peer_connected peer@h all others"), 1.0);

    old.record_metrics().await;
    assert_eq!(kept.gauge("partisan_healthy gauged@h"), 1.0);

    new.shutdown().await;
    new.record_metrics().await;
    assert_eq!(kept.gauge("partisan_healthy gauged@h"), 0.0);
    peer.shutdown().await;
}

#[tokio::test]
async fn a_recorder_that_is_installed_late_gets_the_earlier_counts() {
    let node = after_calls("late@h", 5).await;
    node.record_metrics().await;

    let kept = Kept::default();
    let _installed = set_default_local_recorder(&kept);
    node.record_metrics().await;
    assert_eq!(kept.bits("partisan_handler_calls_total late@h function echo"), 5);
    node.shutdown().await;
}
