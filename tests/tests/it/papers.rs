//! Checks the claims of the papers in small clusters, with one test for each. Without
//! `PARTISAN_TESTS=long` the clusters are smaller still. `partisan-sim paper` runs the full sizes.

use partisan_proto::Config;
use partisan_proto::config::{HyParViewConfig, ManagerConfig};
use partisan_sim::internals::paper::churn::churn;
use partisan_sim::internals::paper::hyparview::Subject;
use partisan_sim::internals::paper::plumtree::Single;
use partisan_sim::internals::paper::storm::{Storm, storm};
use partisan_sim::internals::paper::xbot::Subjects;
use partisan_sim::internals::paper::{
    Findings, Row, baseline, config, hyparview, mesh, plumtree, scamp, xbot,
};
use partisan_sim::tier;

const SEED: u64 = 1;

fn assert_claims_met(findings: &Findings) {
    assert!(!findings.rows.is_empty());
    assert!(!findings.missed(), "\n{}", findings.table());
}

#[test]
#[ignore = "long tier"]
fn scamp_views_grow_with_the_logarithm_of_the_cluster() {
    let mut findings = Findings::default();
    for (version, copies) in [(1, 0), (2, 4)] {
        scamp::views(SEED, tier::pick(60, 150), version, copies, &mut findings);
    }
    assert_claims_met(&findings);
}

#[test]
fn fixed_random_neighbors_form_a_random_graph_and_break_up_as_predicted() {
    let mut findings = Findings::default();
    let nodes = 500;
    baseline::at_rest(SEED, nodes, &mut findings);
    for failed_percent in [30, 90] {
        baseline::failure(SEED, nodes, failed_percent, &mut findings);
    }
    assert_claims_met(&findings);
}

#[test]
#[ignore = "long tier"]
fn overlays_survive_the_failure_of_half_the_nodes_and_heal() {
    let config = config::scamp(2, 4);
    let subject = Subject { config, cycle: config::CYCLE, cyclic: |_| false };
    let mut findings = Findings::default();
    let nodes = 60;
    let cycles = 1;
    let failed_percent = 50;
    hyparview::failure(&subject, SEED, nodes, cycles, failed_percent, &mut findings);

    let failed_percent = 60;
    hyparview::healing(&subject, SEED, nodes, cycles, failed_percent, &mut findings);
    assert_claims_met(&findings);
}

/// A negative control: the experiments must fail for overlays that lack the claimed property.
#[test]
#[ignore = "long tier"]
fn overlays_without_the_claimed_properties_fail_the_checks() {
    let mesh = Config::default();
    let cycle = config::CYCLE;
    let subject = Subject { config: mesh.clone(), cycle, cyclic: |_| false };
    let mut findings = Findings::default();
    hyparview::stable(&subject, SEED, 20, 1, &mut findings);
    hyparview::flash_crowd(&subject, SEED, 20, &mut findings);
    let missed = |measure: &str| {
        let rows = findings.rows.iter().filter(|row| row.met() == Some(false));
        rows.filter(|row| row.measure == measure).count()
    };
    assert_eq!(missed("clustering coefficient"), 1, "\n{}", findings.table());
    assert_eq!(missed("most active peers"), 1);
    assert_eq!(missed("violations") + missed("components after 10 cycles"), 0);

    let unchecked = HyParViewConfig { checks: 0, ..HyParViewConfig::default() };
    let manager = ManagerConfig::from(unchecked);
    let subject = Subject { config: Config { manager, ..Config::default() }, ..paper_hyparview() };
    let mut findings = Findings::default();
    hyparview::hygiene(&subject, SEED, 80, 5, &mut findings);
    assert!(
        findings.missed(),
        "without checks, dead nodes stay in the views:\n{}",
        findings.table()
    );

    let subjects = Subjects { plain: mesh.clone(), optimized: mesh };
    let mut findings = Findings::default();
    xbot::plane(&subjects, SEED, 12, 2, &mut findings);
    xbot::zones(&subjects, SEED, 12, 2, &mut findings);
    let missed: Vec<_> = findings.rows.iter().filter(|row| row.met() == Some(false)).collect();
    let names: Vec<_> = missed.iter().map(|row| row.measure.as_str()).collect();
    assert_eq!(names, ["link cost saved, share", "links inside a zone, share"]);
    assert!(missed[0].mean().abs() < 1e-9, "the same links cost the same");
}

/// HyParView as configured for the papers' experiments.
fn paper_hyparview() -> Subject {
    Subject { config: config::hyparview(), cycle: config::CYCLE, cyclic: config::is_shuffle }
}

#[test]
#[ignore = "long tier"]
fn hyparview_forms_a_random_regular_graph_from_single_joins() {
    let mut findings = Findings::default();
    // Nodes with too few neighbors search at growing intervals, so this takes some cycles.
    hyparview::stable(&paper_hyparview(), SEED, tier::pick(300, 1000), 20, &mut findings);
    assert_claims_met(&findings);
}

#[test]
#[ignore = "long tier"]
fn hyparview_forms_a_random_graph_from_a_flash_crowd_within_ten_cycles() {
    let mut findings = Findings::default();
    hyparview::flash_crowd(&paper_hyparview(), SEED, 300, &mut findings);
    assert_claims_met(&findings);
}

#[test]
#[ignore = "long tier"]
fn hyparview_loses_almost_no_messages_when_nine_of_ten_nodes_fail_at_once() {
    let mut findings = Findings::default();
    let cycles = 5;
    for (nodes, failed_percent) in [(tier::pick(100, 300), 50), (300, 90)] {
        hyparview::failure(&paper_hyparview(), SEED, nodes, cycles, failed_percent, &mut findings);
    }
    assert_claims_met(&findings);
}

#[test]
#[ignore = "long tier"]
fn hyparview_heals_within_the_cycles_of_the_paper() {
    let mut findings = Findings::default();
    for (percent, ..) in hyparview::HEALINGS {
        hyparview::healing(
            &paper_hyparview(),
            SEED,
            tier::pick(150, 300),
            5,
            percent,
            &mut findings,
        );
    }
    assert_claims_met(&findings);
}

/// In a cluster that is hardly larger than a view, nodes would exchange entries of dead nodes
/// forever.
#[test]
#[ignore = "long tier"]
fn hyparview_removes_nearly_all_dead_nodes_within_twenty_cycles() {
    let mut findings = Findings::default();
    let cycles = 5;
    for nodes in [80, 300] {
        hyparview::hygiene(&paper_hyparview(), SEED, nodes, cycles, &mut findings);
    }
    assert_claims_met(&findings);
}

#[test]
#[ignore = "long tier"]
fn almost_no_broadcast_is_missed_while_nodes_are_replaced() {
    let mut findings = Findings::default();
    let nodes = 100;
    let runs =
        [(1, 5, tier::pick_with_nightly(2, 5, 10)), (2, 20, tier::pick_with_nightly(1, 2, 5))];
    for (seed, percent, minutes) in runs {
        churn(seed, nodes, percent, minutes, &mut findings);
    }
    assert_claims_met(&findings);
}

/// At the full cluster sizes, the limits on the last delivery hop are 11 and 15 instead.
#[test]
#[ignore = "long tier"]
fn plumtree_sends_one_payload_to_each_node_on_the_fastest_paths() {
    let mut findings = Findings::default();
    let scenario = Single { nodes: 200, last_hop: ("–", 10.0), last_arrival: ("–", 200.0) };
    plumtree::single(SEED, &scenario, &mut findings);
    assert_claims_met(&findings);
}

#[test]
#[ignore = "long tier"]
fn plumtree_serves_many_senders_with_little_redundancy() {
    let mut findings = Findings::default();
    plumtree::many(SEED, 150, &mut findings);
    assert_claims_met(&findings);
}

#[test]
#[ignore = "long tier"]
fn plumtree_serves_all_senders_at_once() {
    let mut findings = Findings::default();
    plumtree::all_send(SEED, 60, &mut findings);
    assert_claims_met(&findings);
}

#[test]
#[ignore = "long tier"]
fn trees_in_a_busy_full_mesh_are_as_shallow_as_their_links_allow() {
    let mut findings = Findings::default();
    mesh::depth(SEED, 30, &mut findings);
    assert_claims_met(&findings);
}

/// The full-size experiment sends more messages.
#[test]
#[ignore = "long tier"]
fn a_storm_reaches_all_fast_nodes_and_slow_ones_are_notified_of_losses() {
    let mut findings = Findings::default();
    for kind in Storm::ALL {
        // A slow node misses messages only in a long storm.
        let few = if kind == Storm::OneSlow { 30_000 } else { 2_000 };
        storm(SEED, kind, tier::pick_with_nightly(few, few.max(10_000), 30_000), &mut findings);
    }

    assert_claims_met(&findings);
    let mut rows = findings.rows.iter();
    let share = rows.find(|row| row.measure == "delivered to the slow node, share").map(Row::mean);
    assert!(share.is_some_and(|share| share < 0.99), "it missed something: {share:?}");
}

#[test]
#[ignore = "long tier"]
fn plumtree_without_heartbeats_behaves_as_in_the_paper() {
    let mut findings = Findings::default();
    plumtree::plain(SEED, 100, &mut findings);
    assert_claims_met(&findings);
}

#[test]
#[ignore = "long tier"]
fn plumtree_keeps_its_tree_while_neighbors_are_replaced() {
    let mut findings = Findings::default();
    plumtree::exchanging(SEED, tier::pick(75, 150), &mut findings);
    assert_claims_met(&findings);
}

#[test]
#[ignore = "long tier"]
fn plumtree_reaches_all_survivors_of_a_failure() {
    let mut findings = Findings::default();
    for percent in [50, 80] {
        plumtree::failure(SEED, 200, percent, &mut findings);
    }
    assert_claims_met(&findings);
}

/// HyParView without and with X-BOT.
fn with_and_without_xbot() -> Subjects {
    Subjects { plain: config::hyparview(), optimized: config::xbot() }
}

#[test]
#[ignore = "long tier"]
fn xbot_makes_links_much_cheaper_and_paths_a_little_longer() {
    let mut findings = Findings::default();
    let (nodes, rounds) = tier::pick((200, 60), (300, 100));
    xbot::plane(&with_and_without_xbot(), SEED, nodes, rounds, &mut findings);
    assert_claims_met(&findings);
}

#[test]
#[ignore = "long tier"]
fn xbot_keeps_most_links_inside_a_zone() {
    let mut findings = Findings::default();
    xbot::zones(
        &with_and_without_xbot(),
        SEED,
        tier::pick(80, 150),
        tier::pick(40, 60),
        &mut findings,
    );
    assert_claims_met(&findings);
}
