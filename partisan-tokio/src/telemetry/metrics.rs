//! A node's metrics, independent of the export format.

pub(super) mod application;
mod methods;

use std::borrow::Cow;
use std::slice;
use std::time::{Duration, UNIX_EPOCH};

use partisan_proto::connections::RoundTrips;
use partisan_proto::driver::call::{CallCounters, ServerKind};
use partisan_proto::processes::overview::Overview;

use super::counters;
use super::sample::{Peer, Sample};
use crate::driver::calls::handled::{self, KindCounts};
use crate::driver::traffic::ChannelTraffic;

/// The `peer` label of the series that aggregates all peers beyond the limit. It contains a space,
/// so it cannot collide with a node name.
const OTHERS: &str = "all others";

/// How a metric behaves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    /// Only grows while the node runs.
    Counter,
    /// Goes up and down.
    Gauge,
}

/// One metric, with a value for each combination of labels.
#[derive(Debug)]
pub(crate) struct Metric {
    pub(crate) name: String,
    pub(crate) help: &'static str,
    pub(crate) kind: Kind,
    pub(crate) values: Vec<(Labels, f64)>,
}

/// A latency histogram, with a series for each combination of labels.
#[derive(Debug)]
pub(crate) struct Histogram {
    pub(crate) name: &'static str,
    pub(crate) help: &'static str,
    pub(crate) bounds: &'static [Duration],
    /// Each series: its labels, its bucket counts (the last is unbounded) and its total duration.
    pub(crate) values: Vec<(Labels, Vec<u64>, Duration)>,
}

/// The labels of a value, besides the label `node`, which all have.
pub(crate) type Labels = Vec<Label>;
pub(crate) type Label = (&'static str, Cow<'static, str>);

impl Histogram {
    /// Its series as Prometheus has them: cumulative buckets, a sum and a count. Each has the suffix of its name.
    pub(crate) fn series(&self) -> Vec<(&'static str, Labels, f64)> {
        let mut series = Vec::new();
        for (labels, counts, total) in &self.values {
            let bounds = self.bounds.iter().map(|bound| bound.as_secs_f64().to_string());
            let mut sum = 0;
            for (bound, count) in bounds.chain(["+Inf".to_owned()]).zip(counts) {
                sum += count;
                series.push((
                    "_bucket",
                    [&labels[..], &[("le", bound.into())]].concat(),
                    sum as f64,
                ));
            }
            series.push(("_sum", labels.clone(), total.as_secs_f64()));
            series.push(("_count", labels.clone(), sum as f64));
        }
        series
    }
}

impl Metric {
    fn new(kind: Kind, name: &str, help: &'static str, values: Vec<(Labels, f64)>) -> Self {
        let end = if kind == Kind::Counter { "_total" } else { "" };
        Self { name: format!("partisan_{name}{end}"), help, kind, values }
    }

    fn gauge(name: &str, help: &'static str, value: f64) -> Self {
        Self::new(Kind::Gauge, name, help, vec![(Labels::new(), value)])
    }
}

/// All metrics except the [lists](application::lists). At most `named` peers get their own series.
pub(crate) fn metrics(sample: &Sample, overview: &Overview, named: usize) -> Vec<Metric> {
    let mut all = node(sample);
    all.extend(security(sample));
    all.extend(channels(sample));
    all.extend(peers(sample, named));
    all.extend(broadcasts(sample, named));
    all.extend(application::sums(overview));
    all.extend(requests(&sample.counters.protocol.calls));

    if !sample.handled.is_empty() {
        let calls = sample.handled.iter().map(|kind| (kind_labels(kind), kind.calls as f64));
        let help = "Calls whose handlers have started.";
        all.push(Metric::new(Kind::Counter, "handler_calls", help, calls.collect()));
    }
    all.extend(methods::calls(&sample.handled));

    let failures = counters::failures(&sample.counters);
    let reason = |(reason, _, count): (&'static str, _, u64)| {
        (vec![("reason", Cow::Borrowed(reason))], count as f64)
    };
    all.push(Metric::new(
        Kind::Counter,
        "connection_failures",
        "Connections that could not be made, or that were closed because of a fault.",
        failures.into_iter().map(reason).collect(),
    ));

    let faults = sample.counters.losses.iter().filter(|(cause, _)| cause.is_fault());
    let by_cause =
        faults.map(|(cause, count)| (vec![("cause", cause.name().into())], count as f64));
    let help = "Messages that this node has dropped because of a fault.";
    all.push(Metric::new(Kind::Counter, "messages_lost", help, by_cause.collect()));

    all.extend(counters::all(&sample.counters).into_iter().map(counter));
    all
}

pub(crate) fn histograms(sample: &Sample) -> impl Iterator<Item = Histogram> {
    let trips = &sample.counters.protocol.round_trips;
    let round_trips = Histogram {
        name: "partisan_round_trip_seconds",
        help: "Round trips to connected peers.",
        bounds: &RoundTrips::BOUNDS,
        values: vec![(Labels::new(), trips.counts().to_vec(), trips.total())],
    };

    let value = |kind: &KindCounts| (kind_labels(kind), kind.buckets.to_vec(), kind.total);
    let handlers = Histogram {
        name: "partisan_handler_seconds",
        help: "Duration of call handlers. Sampled above 1,000 calls per second.",
        bounds: &handled::BOUNDS,
        values: sample.handled.iter().map(value).collect(),
    };

    let methods = methods::durations(&sample.handled);
    [round_trips, handlers, methods].into_iter().filter(|histogram| !histogram.values.is_empty())
}

fn kind_labels(kind: &KindCounts) -> Labels {
    vec![("server", kind.server.name().into()), ("kind", kind.name.clone().into())]
}

/// Builds a counter. Milliseconds are converted to seconds, the Prometheus convention.
fn counter((name, help, count): (&'static str, &'static str, u64)) -> Metric {
    let value = |value| vec![(Labels::new(), value)];
    match name.strip_suffix("_ms") {
        Some(stem) => {
            let name = format!("{stem}_seconds");
            Metric::new(Kind::Counter, &name, help, value(count as f64 / 1000.0))
        }
        None => Metric::new(Kind::Counter, name, help, value(count as f64)),
    }
}

fn node(sample: &Sample) -> Vec<Metric> {
    let labels = vec![
        ("version", Cow::Borrowed(env!("CARGO_PKG_VERSION"))),
        ("cluster", Cow::Owned(sample.config.cluster.to_string())),
    ];
    let healthy = sample.health().is_ok();
    let ready = sample.ready().is_ok();

    let mut all = vec![
        Metric::new(
            Kind::Gauge,
            "info",
            "Always 1. The labels give the version and the cluster.",
            vec![(labels, 1.0)],
        ),
        Metric::gauge("uptime_seconds", "Time since the start.", sample.uptime.as_secs_f64()),
        Metric::gauge("healthy", "1 if the node is healthy, else 0.", healthy.into()),
        Metric::gauge("ready", "1 once the node has found its cluster, else 0.", ready.into()),
        Metric::gauge(
            "members",
            "Members that this node knows, itself included.",
            sample.view.members.len() as f64,
        ),
        Metric::gauge("connected_peers", "Connected nodes.", sample.connected() as f64),
        Metric::gauge(
            "on_demand_sessions",
            "Sessions with nodes outside the overlay.",
            sample.view.routes().on_demand().count() as f64,
        ),
        Metric::gauge(
            "neighbors",
            "Nodes through which broadcasts and relayed messages travel.",
            sample.view.neighbors.len() as f64,
        ),
    ];

    if let Some(nodes) = sample.roster_nodes {
        all.push(Metric::gauge("roster_nodes", "Live nodes in the roster.", nodes as f64));
    }

    // These values are missing if the event loop did not respond.
    if let Some(status) = &sample.status {
        let (outgoing, incoming) = status.calls;
        all.push(Metric::gauge("joins", "Joins in progress.", status.joins as f64));
        all.push(Metric::gauge(
            "calls_waiting",
            "Outgoing calls that await a reply.",
            outgoing as f64,
        ));
        all.push(Metric::gauge(
            "requests_waiting",
            "Incoming requests that this node has not replied to yet.",
            incoming as f64,
        ));
    }
    all
}

fn security(sample: &Sample) -> Vec<Metric> {
    let unencrypted = sample.peers.iter().filter(|peer| peer.connected && !peer.encrypted).count();
    let help = "Connected nodes whose connections are not encrypted.";
    let mut all = vec![Metric::gauge("unencrypted_peers", help, unencrypted as f64)];
    if let Some(certificate) = &sample.certificate {
        all.push(Metric::gauge(
            "certificate_expiry_timestamp_seconds",
            "When the certificate of this node expires, in seconds since 1970.",
            certificate.expires.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs_f64(),
        ));
        all.push(Metric::gauge(
            "certificate_renewal_failed",
            "1 while changed files of `[tls]` cannot be used, else 0.",
            certificate.renewal_failed.into(),
        ));
    }
    all
}

fn requests(counters: &CallCounters) -> [Metric; 2] {
    let metric = |name, help, count: fn(&CallCounters, ServerKind) -> u64| {
        let value = |kind: &ServerKind| {
            (vec![("server", Cow::Borrowed(kind.name()))], count(counters, *kind) as f64)
        };
        Metric::new(Kind::Counter, name, help, ServerKind::ALL.iter().map(value).collect())
    };
    [
        metric(
            "requests_expired",
            "Requests skipped because the caller had gone.",
            CallCounters::expired,
        ),
        metric(
            "requests_refused",
            "Requests shed because a server could not reply in time.",
            CallCounters::refused,
        ),
    ]
}

fn channels(sample: &Sample) -> Vec<Metric> {
    let metric = |kind, name, help, value: fn(&ChannelTraffic) -> f64| {
        let label = |name: &String| vec![("channel", Cow::Owned(name.clone()))];
        let values = sample.channels.iter().map(|(name, traffic)| (label(name), value(traffic)));
        Metric::new(kind, name, help, values.collect())
    };
    vec![
        metric(Kind::Gauge, "connections", "Open connections.", |t| t.connections as f64),
        metric(Kind::Gauge, "queue_bytes", "Bytes in send queues.", |t| t.queued as f64),
        metric(Kind::Counter, "sent_bytes", "Bytes sent, before encryption.", |t| {
            t.sent_bytes as f64
        }),
        metric(Kind::Counter, "sent_frames", "Frames sent.", |t| t.sent_frames as f64),
        metric(Kind::Counter, "received_bytes", "Bytes received, after decryption.", |t| {
            t.received_bytes as f64
        }),
        metric(Kind::Counter, "received_frames", "Frames received.", |t| t.received_frames as f64),
    ]
}

/// The gauges of flow control for broadcasts. Those that name a node have a series only while it applies.
fn broadcasts(sample: &Sample, named: usize) -> [Metric; 3] {
    let metric = |name, help, nodes: &[String]| {
        let series = |node: &String| (vec![("peer", Cow::Owned(node.clone()))], 1.0);
        Metric::new(Kind::Gauge, name, help, nodes.iter().take(named).map(series).collect())
    };
    let bytes = sample.status.as_ref().map_or(0, |status| status.broadcasts.unacknowledged_bytes);
    [
        metric(
            "broadcasts_held_back_by",
            "1 for the node that this node's broadcasts wait for.",
            sample.broadcasts_held_back_by.as_slice(),
        ),
        metric(
            "broadcast_receiver_skipped",
            "1 for each node that is too slow for broadcasts to wait for it.",
            &sample.broadcasts_skip,
        ),
        Metric::gauge(
            "broadcast_unacknowledged_bytes",
            "Memory of the broadcasts that neighbors have not acknowledged.",
            bytes as f64,
        ),
    ]
}

/// The per-peer gauges. Peers after the first `named` share one series, which has the maximum of
/// their round-trip times and the sum of each other gauge.
fn peers(sample: &Sample, named: usize) -> Vec<Metric> {
    // Connected peers come first, because dead members can outnumber the series.
    let mut peers: Vec<&Peer> = sample.peers.iter().collect();
    peers.sort_by_key(|peer| !peer.connected);
    let (named, others) = peers.split_at(named.min(peers.len()));

    let metric = |name, help, value: fn(&[&Peer]) -> Option<f64>| {
        let per_peer =
            named.iter().map(|peer| (Cow::Owned(peer.name.clone()), value(slice::from_ref(peer))));
        let aggregate = (!others.is_empty()).then(|| (Cow::Borrowed(OTHERS), value(others)));
        let all = per_peer.chain(aggregate);
        let values = all.filter_map(|(peer, value)| Some((vec![("peer", peer)], value?)));
        Metric::new(Kind::Gauge, name, help, values.collect())
    };
    vec![
        metric("peer_connected", "1 if the peer is connected, else 0.", |peers| {
            Some(peers.iter().filter(|peer| peer.connected).count() as f64)
        }),
        metric("peer_round_trip_seconds", "The last round trip to the peer.", |peers| {
            peers.iter().filter_map(|peer| peer.round_trip).max().map(|span| span.as_secs_f64())
        }),
        metric("peer_queue_bytes", "Bytes queued for the peer.", |peers| {
            Some(peers.iter().map(|peer| peer.queued).sum::<usize>() as f64)
        }),
        metric("peer_failed_dials", "Dials that failed since the peer's last session.", |peers| {
            Some(peers.iter().map(|peer| f64::from(peer.failures)).sum())
        }),
    ]
}
