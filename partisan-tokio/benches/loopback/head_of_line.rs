//! Head-of-line blocking: the round trip of a small ping beside bulk traffic.
//!
//! The baseline has a bare socket for each channel. Saturating senders give the nodes and the
//! baseline different bulk rates, so the last rows pace both to one rate. That is a share of what
//! the slower of the two has carried in the row before.
//!
//! The percentiles are those of the pings of all rounds. A spread is the lower and the upper
//! quartile of the ratios of single rounds.
//!
//! On a channel of its own, the nodes' median is about that of an idle connection, or half of it under the heaviest
//! load. The baseline's median already halves at a share of 75 %, which is why the ratio of that row is high.

use crate::MEBIBYTE;
use crate::harness::{Latency, Plan, Table, figure, text};
use crate::measure::{Bench, Beside};

/// The paced bulk rates, in percent of the saturated rate.
const SHARES: [f64; 3] = [25.0, 50.0, 75.0];

pub(crate) fn table(plan: &Plan, bench: &mut Bench) {
    let mut table = Table::start(
        "Head of line: a 64-byte ping beside a stream of 64 KiB messages, us; bare has a socket for each channel",
    );
    let mut measure = |name: &str, beside| row(plan, bench, &mut table, name, beside);
    measure("idle", Beside::Idle);
    measure("same channel", Beside::SameChannel);
    let saturated_rate = measure("other channel", Beside::OtherChannel);
    for share in SHARES {
        let paced = Beside::PacedChannel(saturated_rate * share / 100.0);
        measure(&format!("paced to {share} %"), paced);
    }
}

/// Returns the lower of the two bulk rates, in bytes per second.
fn row(plan: &Plan, bench: &mut Bench, table: &mut Table, name: &str, beside: Beside) -> f64 {
    let rounds = plan.measure(|| {
        [bench.pings_beside(beside, plan.time), bench.bare_pings_beside(beside, plan.time)]
    });

    let [nodes, bare] = [0, 1].map(|carrier| {
        Latency::of(rounds.0.iter().flat_map(|round| &round[carrier].times).copied().collect())
    });
    let [rate, bare_rate] = [0, 1].map(|carrier| rounds.median(|round| round[carrier].bulk_rate));
    let spread = |percentile: fn(Latency) -> f64| {
        let [lower, _, upper] = rounds.quartiles(|[nodes, bare]| {
            percentile(Latency::of(nodes.times.clone()))
                / percentile(Latency::of(bare.times.clone()))
        });
        format!("{lower:.2}-{upper:.2}")
    };

    table.row(&[
        text("", 13, name),
        figure("p50", 0, nodes.p50),
        figure("p99", 0, nodes.p99),
        figure("bare p50", 0, bare.p50),
        figure("bare p99", 0, bare.p99),
        figure("p50 ratio", 2, nodes.p50 / bare.p50),
        text("spread", 11, spread(|latency| latency.p50)),
        figure("p99 ratio", 2, nodes.p99 / bare.p99),
        text("spread", 11, spread(|latency| latency.p99)),
        figure("bulk MiB/s", 0, rate / MEBIBYTE),
        figure("bare MiB/s", 0, bare_rate / MEBIBYTE),
    ]);
    rate.min(bare_rate)
}
