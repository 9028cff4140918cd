//! The frames and bytes that groups, presence and topics send grow linearly with cluster size.

use std::collections::BTreeMap;

use partisan_proto::Config;
use partisan_sim::internals::paper::config::hyparview;
use partisan_sim::internals::paper::costs::{Cost, Costs};
use partisan_sim::tier;

/// The frames that the services send for an event. Overlay and handshake frames are excluded,
/// because a join or a crash causes a few hundred of them at any cluster size.
fn service_frames(cost: &Cost) -> f64 {
    let own = cost.kinds.iter().filter(|(kind, _)| !["overlay", "handshakes"].contains(kind));
    own.map(|(_, frames)| frames).sum()
}

fn is_membership_event(cost: &Cost) -> bool {
    cost.event.starts_with("all nodes start") || cost.event.starts_with("a node")
}

/// The costs of a start, a join and a crash, for groups and presence alone.
fn measure(seed: u64, nodes: usize, config: &Config) -> Vec<Cost> {
    let mut costs = Costs::new(nodes, config.clone());
    costs.seed = seed;
    costs.has_topics = false;
    let mut rows = costs.measure();
    assert!(rows.iter().all(|row| row.is_complete), "{nodes} nodes: {rows:?}");
    rows.retain(is_membership_event);
    rows
}

/// Checks the mean cost of each event over some runs.
fn assert_cheap(runs: &[Vec<Cost>]) {
    for event in 0..runs[0].len() {
        let rows: Vec<_> = runs.iter().map(|run| &run[event]).collect();
        let sum: f64 = rows.iter().map(|row| service_frames(row)).sum();
        assert!(sum <= 20.0 * rows.len() as f64, "{rows:?}");
    }
}

/// Checks that the cost per node barely grows with cluster size. A quadratic cost would at least
/// double it. The slack is needed because announcing a crash randomly takes one to four broadcasts
/// of about 150 bytes each.
fn assert_linear(config: &Config) {
    let [small, large] = [30, tier::pick(60, 120)].map(|nodes| measure(1, nodes, config));
    assert_cheap(std::slice::from_ref(&small));
    assert_cheap(std::slice::from_ref(&large));
    for (small, large) in small.iter().zip(&large) {
        let is_linear =
            large.frames <= 1.25 * small.frames + 3.0 && large.bytes <= 1.25 * small.bytes + 450.0;
        assert!(is_linear && large.frames <= 30.0, "{small:?} grows to {large:?}");
    }
}

#[test]
#[ignore = "long tier"]
fn groups_and_presence_grow_linearly_under_hyparview() {
    assert_linear(&hyparview());
}

#[test]
#[ignore = "long tier"]
fn groups_and_presence_grow_linearly_in_a_mesh() {
    assert_linear(&Config::default());
}

/// A crash costs 15 to 22 frames for each node, depending on where the overlay repairs itself.
#[test]
#[ignore = "long tier"]
fn groups_and_presence_are_cheap_with_sessions_on_demand() {
    let mut config = hyparview();
    config.on_demand.enabled = true;
    assert_cheap(&[1, 2, 3].map(|seed| measure(seed, 30, &config)));
}

#[test]
#[ignore = "long tier"]
fn topics_are_cheap_with_sessions_on_demand() {
    let mut config = hyparview();
    config.on_demand.enabled = true;
    let mut topics_frames: BTreeMap<&str, Vec<f64>> = BTreeMap::new();
    let mut disturbed = 0;
    let runs = (1..=7).flat_map(|seed| {
        let mut costs = Costs::new(tier::pick(30, 60), config.clone());
        costs.seed = seed;
        costs.measure()
    });
    for row in runs {
        let of = |start: &str| -> f64 {
            row.kinds.iter().filter(|(kind, _)| kind.starts_with(start)).map(|(_, it)| it).sum()
        };
        // Exclude handshakes, because the first message of any kind would open the session.
        let frames = row.frames - of("handshakes");
        let is_cheap = match row.event {
            event if event.starts_with("a node") => {
                topics_frames.entry(row.event).or_default().push(of("topics"));
                true
            }
            event if event.starts_with("a subscription") => frames <= 5.0,
            // A publication sets no monitor. A new link of the overlay does, and its servers synchronize.
            event if event.starts_with("a publication") && of("monitors") > 0.0 => {
                disturbed += 1;
                disturbed == 1 && frames <= 3.5
            }
            event if event.starts_with("a publication") => frames <= 3.0,
            _ => row.is_met(),
        };
        assert!(row.is_complete && is_cheap, "{row:?}");
    }

    // The cost of a join depends on its random walks, and a third of them cost more. So the median counts.
    for (event, mut frames) in topics_frames {
        frames.sort_by(f64::total_cmp);
        assert!(frames[frames.len() / 2] <= 15.0, "{event}: {frames:?}");
    }
}
