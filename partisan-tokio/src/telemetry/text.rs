//! Metrics in the text format of Prometheus, version 0.0.4.

use std::fmt::{Result, Write};

use super::metrics::{Histogram, Kind, Label, Metric, application, histograms, metrics};
use super::sample::Sample;
use crate::api::Node;

/// How many peers get their own series. All others share one, which bounds the cardinality in a
/// large cluster.
const MAX_NAMED_PEERS: usize = 100;

/// # Metrics as text
impl Node {
    /// Returns all of the node's metrics in the Prometheus text format.
    /// [The manual](crate::manual::operations#metrics-and-health) says how to serve them.
    ///
    /// Every metric has the prefix `partisan_` and the label `node`.
    ///
    /// | Metric | Labels | Meaning |
    /// |---|---|---|
    /// | `healthy`, `ready` | | 1 if `/health` or `/ready` succeeds, otherwise 0 |
    /// | `members`, `connected_peers`, `neighbors`, `on_demand_sessions`, `joins` | | the current number of each |
    /// | `roster_nodes` | | the live nodes in the roster, if that is on |
    /// | `connections`, `queue_bytes` | `channel` | open connections; bytes that wait to be written |
    /// | `sent_bytes_total`, `sent_frames_total`, `received_bytes_total`, `received_frames_total` | `channel` | traffic, measured after compression and before encryption |
    /// | `peer_connected`, `peer_round_trip_seconds`, `peer_queue_bytes`, `peer_failed_dials` | `peer` | the state of each peer |
    /// | `broadcasts_held_back_by`, `broadcast_receiver_skipped` | `peer` | The first is 1 for the node that this node's broadcasts [wait for](crate::manual::messaging#slow-receivers). The second is 1 for each node that they skip. Either can name this node itself. |
    /// | `broadcast_unacknowledged_bytes` | | the memory of the broadcasts that neighbors have not acknowledged |
    /// | `round_trip_seconds` | `le` | a histogram of the round trips to all peers, measured by pings |
    /// | `mailboxes`, `full_mailboxes`, `mailbox_messages`, `mailbox_bytes` | `mailbox` | the number of mailboxes and their backlog, separately for the inbox, named mailboxes and processes. The bytes exclude messages that a receiver has already dequeued. |
    /// | `fullest_mailbox_messages` | | the number of messages in the fullest mailbox |
    /// | `behind_messages` | `receiver` | the backlog of the 10 receivers that are furthest [behind](partisan_proto::processes::overview#reading-an-overview), by name or label |
    /// | `groups`, `group_members`, `group_local_members` | | groups and their members in the cluster; members on this node |
    /// | `largest_group_members` | `group` | the members of the 10 largest groups |
    /// | `topics`, `local_topics`, `topic_subscribers` | | topics in the cluster; topics and subscriptions on this node |
    /// | `topic_published_total`, `topic_missed_total`, `topic_gaps_total`, `topic_requests_waiting` | | publications of this node; losses of its subscribers; requests that wait in its topic server |
    /// | `largest_topic_subscribers`, `losing_topic_missed` | `topic` | the 10 topics with the most subscribers here; 10 with a loss or a gap in the last minute |
    /// | `lease_voters`, `lease_voters_connected`, `lease_majority` | | the number of voters; the number that are connected; 1 if that is more than half |
    /// | `leases_held`, `lease_requests_waiting` | | leases of this node, including those of shards; requests that wait for votes |
    /// | `lease_voter_starting`, `lease_problems` | | 1 while this voter cannot yet vote or confirm fencing tokens; the number of problems with leases, which `ctl overview` lists |
    /// | `keyed_hosts`, `keyed_shards`, `keyed_servers` | `kind` | nodes that take shards; shards and servers on this node |
    /// | `keyed_calls_waiting` | `kind` | unanswered calls in this node's router, including those already forwarded to their server |
    /// | `keyed_calls_succeeded_total`, `keyed_calls_failed_total`, `keyed_calls_canceled_total` | `kind` | the outcomes of all keyed calls that this node has made |
    /// | `keyed_shards_moving`, `keyed_shard_moves_total`, `keyed_drained` | `kind` | shards of this node that wait to move; those that it has handed over; 1 if it is drained |
    /// | `keyed_shed_total` | `kind`, `limit` | requests and starts that [admission control](crate::manual::keyed_servers#overload) has shed. `limit` is `stated`, `automatic` or `threads` |
    /// | `keyed_vote_waits_total`, `keyed_crashes_total` | `kind` | attempts to get a shard that found no majority or no fencing token; servers that crashed, failed to start or were killed |
    /// | `connection_failures_total` | `reason` | connections that failed: `accept`, `dial`, `handshake_timeout`, `refused`, `refused_by_peer`, `too_many`, `malformed`, `misbehaved`, `tls`, `ping_timeout`, `stalled` |
    /// | `unencrypted_peers` | | connected peers whose connections are not encrypted |
    /// | `certificate_expiry_timestamp_seconds`, `certificate_renewal_failed` | | when the node's certificate expires; 1 if reloading its files has failed. Present only with a certificate. |
    /// | `calls_waiting`, `requests_waiting` | | outgoing and incoming calls that have no reply yet |
    /// | `handler_calls_total`, `handler_seconds` | `server`, `kind`, `le` | calls that servers and functions have begun, and a histogram of handler latency. `kind` is a keyed server's kind, another server's type, or a function's name. |
    /// | `method_calls_total`, `method_seconds` | `server`, `kind`, `method`, `le` | calls and handler latency for each method of a [typed interface](crate::manual::interfaces). |
    /// | `requests_expired_total`, `requests_refused_total` | `server` | requests not begun because their callers had gone; requests rejected by [load shedding](crate::manual::processes#overload). `server` is `process`, `gen_server`, `gen_statem`, `gen_event`, `keyed` or `function`, as in `ctl calls` |
    /// | `uptime_seconds`, `info` | `info`: `version`, `cluster` | the time since the node started; its version and cluster name |
    /// | `NAME_total` | | every other counter of `ctl counters`, and the call counters. `neighbor_refill_ms` is exported as `neighbor_refill_seconds_total`. |
    ///
    /// # Limits on series
    ///
    /// Only 100 peers get their own series: connected peers first, and then by name. For the rest,
    /// `peer="all others"` reports how many are connected, their longest round trip, and the sums
    /// of the other values.
    ///
    /// The metrics of groups, topics, leases and keyed servers appear once the node uses them. Each
    /// new name in the labels `receiver`, `group` and `topic` creates a series, so alert on the
    /// sums, and use the names to find the cause.
    ///
    /// For `handler_calls_total` and `handler_seconds`, kinds beyond the first 100 share the value
    /// `all others`. Above 1,000 calls a second, latency is sampled. Methods beyond the first 64 of
    /// a kind share the value `all others`.
    pub async fn metrics_text(&self) -> String {
        let sample = Sample::take(self).await;
        let overview = self.overview().await;
        let mut text = Text { node: escaped(self.name().as_str()), text: String::new() };
        let lists = application::lists(&overview);
        // Writing to a string cannot fail.
        for metric in metrics(&sample, &overview, MAX_NAMED_PEERS).iter().chain(&lists) {
            let _ = text.metric(metric);
        }
        let _ = histograms(&sample).try_for_each(|histogram| text.histogram(&histogram));
        text.text
    }
}

struct Text {
    /// The escaped value of the `node` label, which every series has.
    node: String,
    text: String,
}

impl Text {
    fn metric(&mut self, metric: &Metric) -> Result {
        let Metric { name, help, kind, values } = metric;
        let kind = match kind {
            Kind::Counter => "counter",
            Kind::Gauge => "gauge",
        };
        self.describe(name, help, kind)?;
        values.iter().try_for_each(|(labels, value)| self.value(name, labels, *value))
    }

    fn histogram(&mut self, histogram: &Histogram) -> Result {
        let Histogram { name, help, .. } = histogram;
        self.describe(name, help, "histogram")?;
        let mut series = histogram.series().into_iter();
        series.try_for_each(|(suffix, labels, value)| {
            self.value(&format!("{name}{suffix}"), &labels, value)
        })
    }

    fn describe(&mut self, name: &str, help: &str, kind: &str) -> Result {
        writeln!(self.text, "# HELP {name} {help}\n# TYPE {name} {kind}")
    }

    fn value(&mut self, name: &str, labels: &[Label], value: f64) -> Result {
        write!(self.text, "{name}{{node=\"{}\"", self.node)?;
        for (label, content) in labels {
            write!(self.text, ",{label}=\"{}\"", escaped(content))?;
        }
        writeln!(self.text, "}} {value}")
    }
}

fn escaped(text: &str) -> String {
    text.replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn labels_are_escaped() {
        let labels = vec![("peer", "a\"} 1\nb\\".into())];
        let values = vec![(labels, 0.25)];
        let name = "x".to_owned();
        let kind = Kind::Gauge;
        let mut text = Text { node: "n".into(), text: String::new() };

        text.metric(&Metric { name, help: "H.", kind, values }).unwrap();
        let expected =
            "# HELP x H.\n# TYPE x gauge\nx{node=\"n\",peer=\"a\\\"} 1\\nb\\\\\"} 0.25\n";
        assert_eq!(text.text, expected);
    }
}
