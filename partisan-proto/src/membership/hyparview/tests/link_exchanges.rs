//! X-BOT: exchanges among four nodes whose links have costs from a table.

use core::sync::atomic::{AtomicU32, Ordering};

use super::*;
use crate::config::{Criterion, Oracle, XBotConfig};
use crate::interface::{Question, Response};
use crate::wire::{Costs, Optimize, Round};

const INITIATOR: usize = 0;
const OLD: usize = 1;
const CANDIDATE: usize = 2;
const FOURTH: usize = 3;
/// Two further nodes, so that each of the four has a second neighbor.
const EXTRA_NODES: [usize; 2] = [4, 5];

/// The cost of a link, in milliseconds, between the six nodes.
fn cost(one: usize, other: usize) -> u64 {
    match (one.min(other), one.max(other)) {
        (INITIATOR, OLD) | (CANDIDATE, FOURTH) => 40,
        (INITIATOR, CANDIDATE) | (OLD, FOURTH) => 10,
        // The most expensive links, which are never exchanged.
        (INITIATOR, 4) | (CANDIDATE, 5) => 100,
        _ => 50,
    }
}

fn round_trip(one: usize, other: usize) -> Duration {
    Duration::from_millis(cost(one, other))
}

/// A configuration in which a node initiates an exchange only when the test triggers it.
fn xbot() -> XBotConfig {
    XBotConfig { interval: Duration::from_secs(1 << 30), ..XBotConfig::default() }
}

fn exchanging(active_size: usize, xbot: XBotConfig) -> HyParViewConfig {
    HyParViewConfig { xbot: Some(xbot), ..sized(active_size) }
}

/// Makes two nodes neighbors, and reports the cost of their link to both.
fn link(mesh: &mut Mesh<HyParView>, one: usize, other: usize) {
    let known = intro(other, INCARNATION).into();
    mesh.run(one, |manager, cx| manager.connect_for(cx, known, Purpose::Fill));
    mesh.settle();
    for (node, peer) in [(one, other), (other, one)] {
        let (peer, span) = (id(peer), (mesh.round_trip)(node, peer));
        mesh.run(node, |manager, cx| manager.change(cx, &Change::RoundTrip { node: peer, span }));
    }
    assert!(neighbors_of(mesh, one).contains(&other) && neighbors_of(mesh, other).contains(&one));
}

/// A ring of the four roles and the two extra nodes, all with full active views. The candidate is
/// in the initiator's passive view.
fn exchange_ring(xbot: XBotConfig) -> Mesh<HyParView> {
    let mut mesh = isolated_nodes(6, &exchanging(2, xbot));
    mesh.round_trip = round_trip;
    let ring = [INITIATOR, OLD, EXTRA_NODES[1], CANDIDATE, FOURTH, EXTRA_NODES[0], INITIATOR];
    ring.windows(2).for_each(|pair| link(&mut mesh, pair[0], pair[1]));
    for node in 0..6 {
        clear_known_nodes(&mut mesh, node);
    }
    mesh.run(INITIATOR, |manager, _| manager.add_to_passive(intro(CANDIDATE, INCARNATION).into()));
    mesh
}

/// Clears a node's passive view and address book.
fn clear_known_nodes(mesh: &mut Mesh<HyParView>, node: usize) {
    mesh.run(node, |manager, _| {
        manager.passive.clear();
        manager.address_book.clear();
    });
}

fn optimize(mesh: &mut Mesh<HyParView>, node: usize) {
    mesh.run(node, |manager, cx| manager.optimize(cx));
}

/// All links as pairs of numbers, the smaller number first.
fn links(mesh: &Mesh<HyParView>) -> Vec<(usize, usize)> {
    let all = 0..mesh.machines.len();
    let of = |node: usize| neighbors_of(mesh, node).into_iter().map(move |other| (node, other));
    all.flat_map(of).filter(|(one, other)| one < other).collect()
}

/// The sum of the costs of all links, in microseconds.
fn total(mesh: &Mesh<HyParView>) -> u128 {
    let cost = |(one, other)| (mesh.round_trip)(one, other).as_micros();
    links(mesh).into_iter().map(cost).sum()
}

fn has_swapped(mesh: &Mesh<HyParView>) -> bool {
    let links = links(mesh);
    links.contains(&(INITIATOR, CANDIDATE)) && links.contains(&(OLD, FOURTH))
}

#[test]
fn four_nodes_exchange_two_links_for_cheaper_ones_and_keep_their_degrees() {
    for criterion in [Criterion::Each, Criterion::Sum] {
        let mut mesh = exchange_ring(XBotConfig { criterion, ..xbot() });
        let before = total(&mesh);

        optimize(&mut mesh, INITIATOR);
        mesh.settle();

        assert!(has_swapped(&mesh), "{criterion:?}: {:?}", links(&mesh));
        // Two links have gone from 40 ms to 10 ms.
        assert_eq!(total(&mesh), before - 60_000);
        assert!((0..6).all(|node| neighbors_of(&mesh, node).len() == 2));
        assert_invariants(&mesh);

        mesh.pass(Duration::from_secs(20));
        assert!(has_swapped(&mesh), "the new links are stable");
        assert_stable(&mesh);
    }
}

#[test]
fn an_exchange_notifies_the_overlay_of_both_neighbors() {
    let mut mesh = exchange_ring(xbot());
    optimize(&mut mesh, INITIATOR);
    mesh.settle();

    for (node, gone, come) in [
        (INITIATOR, OLD, CANDIDATE),
        (OLD, INITIATOR, FOURTH),
        (CANDIDATE, FOURTH, INITIATOR),
        (FOURTH, CANDIDATE, OLD),
    ] {
        let notified = mesh.notifications.iter().filter(|(source, _)| *source == node);
        let overlay: Vec<_> =
            notified.map(|(_, notification)| notification).rev().take(4).collect();
        let down = overlay
            .iter()
            .any(|notification| matches!(notification, Notification::NeighborDown { node } if *node == id(gone)));
        let up = overlay.iter().any(
            |notification| matches!(notification, Notification::NeighborUp { instance } if instance.node == id(come)),
        );
        assert!(down && up, "node {node}: {overlay:?}");
    }
}

/// The number of messages in a complete exchange, including those that measure costs.
fn steps() -> usize {
    let mut mesh = exchange_ring(xbot());
    optimize(&mut mesh, INITIATOR);
    core::iter::from_fn(|| mesh.step().then_some(())).count()
}

/// Delivers up to this many messages.
fn advance(mesh: &mut Mesh<HyParView>, messages: usize) {
    for _ in 0..messages {
        mesh.step();
    }
}

/// Injects a fault after `after` messages, and checks that the exchange leaves no state behind.
fn run_with_fault(after: usize, disturb: impl FnOnce(&mut Mesh<HyParView>)) {
    let mut mesh = exchange_ring(xbot());
    optimize(&mut mesh, INITIATOR);
    advance(&mut mesh, after);
    disturb(&mut mesh);

    while mesh.step() {
        assert_invariants(&mesh);
    }
    mesh.pass(Duration::from_secs(200));

    assert_invariants(&mesh);
    assert_stable(&mesh);
    let live = |node: &usize| !mesh.cut.contains(node);
    for node in (0..6).filter(live) {
        let committed =
            (0..6).any(|other| mesh.machines[node].manager.xbot.is_committed(id(other)));
        assert!(!committed, "{after}: an exchange never ended at {node}");
    }
    let alone = (0..6).filter(live).find(|node| neighbors_of(&mesh, *node).is_empty());
    assert_eq!(alone, None, "{after}: {:?}", links(&mesh));
}

#[test]
#[ignore = "long tier"]
fn the_overlay_recovers_if_any_participant_fails_at_any_step() {
    assert!(steps() >= 6, "at least three requests and three answers");
    for after in 0..=steps() {
        for dead in [INITIATOR, OLD, CANDIDATE, FOURTH] {
            run_with_fault(after, |mesh| mesh.lose(dead));
        }
    }
}

#[test]
#[ignore = "long tier"]
fn the_overlay_recovers_if_any_session_breaks_at_any_step() {
    for after in 0..=steps() {
        for one in 0..4 {
            for other in one + 1..4 {
                run_with_fault(after, |mesh| mesh.disconnect(one, other));
            }
        }
    }
}

#[test]
#[ignore = "long tier"]
fn the_overlay_recovers_if_any_participant_leaves_at_any_step() {
    for after in 0..=steps() {
        for gone in [INITIATOR, OLD, CANDIDATE, FOURTH] {
            let mut mesh = exchange_ring(xbot());
            optimize(&mut mesh, INITIATOR);
            advance(&mut mesh, after);

            mesh.command(gone, Command::Leave);
            mesh.settle();
            mesh.pass(Duration::from_secs(200));

            assert_invariants(&mesh);
            assert_stable(&mesh);
            assert!(neighbors_of(&mesh, gone).is_empty());
        }
    }
}

#[test]
fn the_most_expensive_neighbors_are_protected() {
    let mut mesh = exchange_ring(XBotConfig { protected: 2, ..xbot() });
    let before = links(&mesh);

    optimize(&mut mesh, INITIATOR);
    mesh.settle();
    mesh.pass(Duration::from_secs(20));
    assert_eq!(links(&mesh), before);

    for protected in [1, 2] {
        let mut mesh = exchange_ring(XBotConfig { protected, ..xbot() });
        optimize(&mut mesh, INITIATOR);
        mesh.settle();
        assert!(
            links(&mesh).contains(&(INITIATOR, EXTRA_NODES[0])),
            "the most expensive link stays"
        );
    }
}

#[test]
fn small_gains_cause_no_exchange() {
    use Criterion::{Each, Sum};
    // From 40 ms to 10 each, or from 80 to 20 together.
    for (criterion, least_gain, least_saving, worth) in [
        (Each, 75, 0, true),
        (Each, 76, 0, false),
        (Each, 0, 30_000, true),
        (Each, 0, 30_001, false),
        (Sum, 75, 60_000, true),
        (Sum, 76, 0, false),
        (Sum, 0, 60_001, false),
    ] {
        let mut mesh = exchange_ring(XBotConfig { criterion, least_gain, least_saving, ..xbot() });
        optimize(&mut mesh, INITIATOR);
        mesh.settle();
        let text = format!("{criterion:?}, {least_gain} % and {least_saving}");
        assert_eq!(has_swapped(&mesh), worth, "{text}");
    }
}

#[test]
fn an_unknown_or_expired_cost_causes_no_exchange() {
    let mut mesh = exchange_ring(XBotConfig { cost_memory: Duration::from_secs(5), ..xbot() });
    mesh.pass(Duration::from_secs(6));
    mesh.run(INITIATOR, |manager, _| manager.add_to_passive(intro(CANDIDATE, INCARNATION).into()));
    let before = links(&mesh);

    // The initiator refreshes the costs of its own links, but the other nodes' costs stay expired.
    optimize(&mut mesh, INITIATOR);
    mesh.settle();
    optimize(&mut mesh, INITIATOR);
    mesh.settle();

    assert_eq!(links(&mesh), before);
}

#[test]
fn a_candidate_with_a_free_slot_accepts_the_initiator_directly() {
    let mut mesh = exchange_ring(xbot());
    let old = mesh.machines[INITIATOR].manager.peers.is_active(id(OLD));
    assert!(old);

    // The loss frees a slot, and the candidate knows no node to fill it with.
    mesh.lose(FOURTH);
    clear_known_nodes(&mut mesh, CANDIDATE);
    optimize(&mut mesh, INITIATOR);
    mesh.settle();

    assert!(links(&mesh).contains(&(INITIATOR, CANDIDATE)));
    mesh.pass(Duration::from_secs(100));
    assert_stable(&mesh);
}

fn proposal(round: u32) -> HyParViewMessage {
    let round = Round { initiator: instance(&spec(9), INCARNATION), number: round };
    let costs = Some(Costs { old: 40_000, new: 10_000 });
    HyParViewMessage::Optimize(Box::new(Optimize {
        round,
        seen: 0,
        old: intro(8, INCARNATION),
        costs,
    }))
}

#[test]
fn a_node_in_an_exchange_refuses_others_at_once() {
    let mut machine = with_neighbors(exchanging(2, xbot()), 2);
    for (number, millis) in [(1, 100), (2, 40)] {
        let node = id(number);
        let span = Duration::from_millis(millis);
        machine.change(Change::RoundTrip { node, span });
    }

    // This node is the candidate for the initiator 9, and then also for node 10.
    connect(&mut machine, 9);
    let output = receive(&mut machine, 9, proposal(1));
    assert!(
        matches!(sent_to(&output, 2)[..], [HyParViewMessage::Replace(_)]),
        "the most expensive neighbor that is not protected"
    );

    connect(&mut machine, 10);
    let round = Round { initiator: instance(&spec(10), INCARNATION), number: 1 };
    let costs = Some(Costs { old: 40_000, new: 10_000 });
    let other = Optimize { round, seen: 0, old: intro(8, INCARNATION), costs };
    let output = receive(&mut machine, 10, HyParViewMessage::Optimize(Box::new(other)));
    let [HyParViewMessage::Optimized(verdict)] = sent_to(&output, 10)[..] else { panic!() };
    assert!(!verdict.accepted);

    // Neighbor 2 never answers.
    let output = machine.pass(xbot().round_timeout);
    let denied = sent_to(&output, 9).into_iter().any(
        |message| matches!(message, HyParViewMessage::Optimized(verdict) if !verdict.accepted),
    );
    assert!(denied, "the initiator gets a reply: {output:?}");
    assert!(machine.timers.due(Timer::EndRound).is_none());
}

#[test]
fn the_application_is_asked_for_costs_if_it_is_the_oracle() {
    let config = exchanging(2, XBotConfig { oracle: Oracle::Application, ..xbot() });
    let mut machine = with_neighbors(config, 2);
    machine.run(|manager, _| manager.add_to_passive(intro(9, INCARNATION).into()));

    // Answers the cost queries: 90,000 for node 1, 40,000 for node 2, and 0 for node 9.
    let respond = |machine: &mut Machine<HyParView>, output: &Output| {
        let mut after = Vec::new();
        for action in &output.actions {
            if let Action::Ask { id: question, question: Question::Cost { node, .. } } = action {
                let number = [1, 2, 9].into_iter().find(|number| id(*number) == *node).unwrap();
                let response = Response::Cost(Some([0, 90_000, 40_000][number % 9]));
                let output = machine.run(|manager, cx| manager.answered(cx, *question, &response));
                after.push((number, output));
            }
        }
        after
    };

    let output = machine.run(|manager, cx| manager.optimize(cx));
    assert_eq!(respond(&mut machine, &output).len(), 2, "the costs of its own links");

    let output = machine.run(|manager, cx| manager.optimize(cx));
    let [(9, asked)] = &respond(&mut machine, &output)[..] else { panic!() };
    assert_eq!(dialed(asked), [id(9)]);

    let output = connect(&mut machine, 9);
    assert!(matches!(sent_to(&output, 9)[..], [HyParViewMessage::Optimize(_)]));

    // A response that matches no query is ignored.
    let unsolicited = Response::Cost(Some(1));
    let output = machine.run(|manager, cx| manager.answered(cx, QuestionId(999), &unsolicited));
    assert!(output.actions.is_empty());
}

/// The round-trip time between two nodes on a line, which grows with their distance.
fn apart(one: usize, other: usize) -> Duration {
    Duration::from_millis(5 * one.abs_diff(other) as u64)
}

/// Like [`apart`], with a new random error of up to a fifth for each ping.
fn about_apart(one: usize, other: usize) -> Duration {
    static PINGS: AtomicU32 = AtomicU32::new(0);
    let percent = 80 + PINGS.fetch_add(1, Ordering::Relaxed).wrapping_mul(2_654_435_761) % 41;
    apart(one, other) * percent / 100
}

/// Nodes on a line, some time after they have joined.
fn line(xbot: XBotConfig, round_trip: fn(usize, usize) -> Duration) -> Mesh<HyParView> {
    let mut mesh = isolated_nodes(24, &exchanging(4, xbot));
    mesh.round_trip = round_trip;
    for node in 1..24 {
        mesh.join(node, 0);
        mesh.pass(Duration::from_millis(50));
    }
    mesh.pass(Duration::from_secs(30));
    mesh
}

#[test]
#[ignore = "long tier"]
fn exchanges_never_raise_the_cost_or_lose_a_neighbor() {
    for criterion in [Criterion::Each, Criterion::Sum] {
        let least = XBotConfig { least_gain: 1, least_saving: 1, ..XBotConfig::default() };
        let mut mesh = line(XBotConfig { criterion, ..least }, apart);
        let full = |mesh: &Mesh<HyParView>| (0..24).all(|node| neighbors_of(mesh, node).len() == 4);
        let complete = (0..600).any(|_| {
            mesh.pass(Duration::from_secs(1));
            full(&mesh)
        });
        assert!(complete, "{criterion:?}: a node never filled its view");

        let mut last = total(&mesh);
        for _ in 0..400 {
            mesh.pass(Duration::from_secs(1));
            let now = total(&mesh);
            assert!(now <= last, "{criterion:?}: {now} after {last}");
            assert!(full(&mesh), "{criterion:?}: a node lost a neighbor");
            last = now;
        }

        // Two random nodes are eight hops apart on average.
        // There are 48 links, and a hop costs 5,000 µs.
        let mean = last / 48 / 5_000;
        assert!(mean <= 5, "{criterion:?}: a link is {mean} long");
        assert_eq!(component(&mesh, 0).len(), 24, "{criterion:?}");
    }
}

/// Once all worthwhile exchanges are done, the rate is below one exchange per minute per hundred
/// nodes.
#[test]
#[ignore = "long tier"]
fn noise_in_round_trips_causes_hardly_any_exchange() {
    let mut mesh = line(XBotConfig::default(), about_apart);
    mesh.pass(Duration::from_secs(1_200));

    let minutes = 10;
    let mut exchanged = 0;
    let mut last = links(&mesh);
    for _ in 0..minutes * 60 {
        mesh.pass(Duration::from_secs(1));
        let now = links(&mesh);
        exchanged += now.iter().filter(|link| !last.contains(link)).count();
        last = now;
    }

    // An exchange creates two links.
    let most = 2 * 24 * minutes / 100;
    assert!(
        exchanged <= most,
        "{exchanged} new links in {minutes} minutes; at most {most} are allowed"
    );
}
