//! Groups, presence and topics cost a linear number of frames and bytes.

use partisan_proto::Config;
use partisan_sim::paper::config::hyparview;
use partisan_sim::paper::costs::{Cost, Costs};
use partisan_sim::tier;

/// The frames of an event without those of the overlay, which has a few hundred for a join or a crash at any
/// size.
fn of_services(cost: &Cost) -> f64 {
    let own = cost.kinds.iter().filter(|(kind, _)| !["overlay", "handshakes"].contains(kind));
    own.map(|(_, frames)| frames).sum()
}

/// The events with an aim, for groups and presence alone. They must leave a third of it.
fn measure(nodes: usize, config: &Config) -> Vec<Cost> {
    let mut costs = Costs::new(nodes, config.clone());
    costs.has_topics = false;
    let mut rows = costs.measure();
    for row in &rows {
        let is_cheap = row.aim.is_none_or(|aim| of_services(row) <= aim * 2.0 / 3.0);
        assert!(row.is_complete && is_cheap, "{nodes} nodes: {row:?}");
    }
    rows.retain(|row| row.aim.is_some());
    rows
}

/// A cost that grows with the square of the size would be at least twice as much for each node. Chance
/// decides whether the news of a crash take one broadcast or four, each of about 150 bytes.
fn assert_linear(config: &Config) {
    let [small, large] = [30, tier::pick(60, 120)].map(|nodes| measure(nodes, config));
    for (small, large) in small.iter().zip(&large) {
        let is_linear =
            large.frames <= 1.25 * small.frames + 3.0 && large.bytes <= 1.25 * small.bytes + 450.0;
        assert!(is_linear && large.is_met(), "{small:?} grows to {large:?}");
    }
}

#[test]
fn groups_and_presence_grow_linearly_under_hyparview() {
    assert_linear(&hyparview());
}

#[test]
fn groups_and_presence_grow_linearly_in_a_mesh() {
    assert_linear(&Config::default());
}

#[test]
fn groups_and_presence_meet_their_aims_with_sessions_on_demand() {
    let mut config = hyparview();
    config.on_demand.enabled = true;
    measure(30, &config);
}

#[test]
fn topics_meet_their_aims_with_sessions_on_demand() {
    let mut config = hyparview();
    config.on_demand.enabled = true;
    for row in Costs::new(tier::pick(30, 60), config).measure() {
        let of = |start: &str| -> f64 {
            row.kinds.iter().filter(|(kind, _)| kind.starts_with(start)).map(|(_, it)| it).sum()
        };
        // A join and a crash share their aim with groups and the overlay. Any message opens a session once.
        let is_met = match row.event.starts_with("a node") {
            true => of("topics") <= 15.0,
            false => row.aim.is_none_or(|aim| row.frames - of("handshakes") <= aim),
        };
        assert!(row.is_complete && is_met, "{row:?}");
    }
}
