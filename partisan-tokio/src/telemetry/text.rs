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
    /// [The manual](crate::manual::operations) lists them.
    ///
    /// Each series has the label `node`.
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
