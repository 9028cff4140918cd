//! A full mesh is stable.

use partisan_proto::{ChannelId, Config};
use partisan_tests::Cluster;

on_both! {
    connectivity_twice: 12;
    a_healthy_cluster_is_quiet: 8;
}

/// All pairs can exchange messages, both before and after an idle period.
fn connectivity_twice(cluster: &mut impl Cluster) {
    cluster.form(4, &Config::default());
    cluster.exchange(&[0, 1, 2, 3], (ChannelId::DEFAULT, None));
    cluster.rest();
    cluster.exchange(&[0, 1, 2, 3], (ChannelId::DEFAULT, None));
}

/// No node dials, joins or disconnects in a healthy cluster.
fn a_healthy_cluster_is_quiet(cluster: &mut impl Cluster) {
    cluster.form(4, &Config::default());
    let before = activity(cluster);
    cluster.rest();
    assert_eq!(activity(cluster), before);
}

/// The number of notifications of each node, and of the connections that it has ever dialed and
/// accepted.
fn activity(cluster: &impl Cluster) -> Vec<(usize, u64, u64)> {
    let of = |node| {
        let counters = cluster.counters(node);
        let notes = cluster.notifications(node).len();
        (notes, counters.dialled, counters.accepted)
    };
    (0..cluster.size()).map(of).collect()
}
