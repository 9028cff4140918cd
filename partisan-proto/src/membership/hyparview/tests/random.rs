//! Property tests: random sequences of events among a few nodes.

use proptest::prelude::*;

use super::*;
use crate::config::XBotConfig;

const NODES: usize = 7;

#[derive(Clone, Debug)]
enum Event {
    Join(usize, usize),
    Leave(usize),
    Remove(usize, usize),
    Lose(usize),
    Return(usize),
    Break(usize, usize),
    Hop,
    Pass(u16),
}

fn event() -> impl Strategy<Value = Event> {
    let node = || 0..NODES;
    prop_oneof![
        4 => (node(), node()).prop_map(|(one, other)| Event::Join(one, other)),
        1 => node().prop_map(Event::Leave),
        1 => (node(), node()).prop_map(|(one, other)| Event::Remove(one, other)),
        1 => node().prop_map(Event::Lose),
        2 => node().prop_map(Event::Return),
        2 => (node(), node()).prop_map(|(one, other)| Event::Break(one, other)),
        4 => Just(Event::Hop),
        3 => (1..5_000_u16).prop_map(Event::Pass),
    ]
}

fn perform(mesh: &mut Mesh<HyParView>, event: &Event) {
    match *event {
        Event::Join(one, other) if one != other => mesh.join(one, other),
        Event::Leave(node) => mesh.command(node, Command::Leave),
        Event::Remove(node, other) => mesh.command(node, Command::Remove(id(other))),
        Event::Lose(node) => mesh.lose(node),
        Event::Return(node) => mesh.cut.retain(|cut| *cut != node),
        Event::Break(one, other) => mesh.disconnect(one, other),
        Event::Hop => mesh.hop(),
        Event::Pass(span) => mesh.pass(Duration::from_millis(span.into())),
        Event::Join(..) => {}
    }
}

/// The members according to a node's notifications. `None` if a node joined or left twice.
fn notified_members(mesh: &Mesh<HyParView>, node: usize) -> Option<Vec<NodeId>> {
    let mut members = Vec::new();
    for (_, notification) in mesh.notifications.iter().filter(|(source, _)| *source == node) {
        match notification {
            Notification::MemberJoined { spec, .. } => {
                if members.contains(&spec.id()) {
                    return None;
                }
                members.push(spec.id());
            }
            Notification::MemberLeft { node } => {
                let index = members.iter().position(|member| member == node)?;
                members.remove(index);
            }
            _ => {}
        }
    }
    members.sort_unstable();
    Some(members)
}

fn check(mesh: &Mesh<HyParView>) {
    assert_invariants(mesh);
    for (node, machine) in mesh.machines.iter().enumerate() {
        let active = machine.manager.views().active;
        assert_eq!(
            notified_members(mesh, node),
            Some(active),
            "the notifications of node {node} match its view"
        );
    }
}

/// Checks that after any events, nodes that rejoin form a single stable overlay. Active views need
/// at least three slots, because with two neighbors each the nodes would form separate rings.
fn recovers(config: &HyParViewConfig, events: &[Event]) {
    let mut mesh = isolated_nodes(NODES, config);
    for event in events {
        perform(&mut mesh, event);
        check(&mesh);
    }
    mesh.cut.clear();
    mesh.pass(Duration::from_secs(30));
    for _ in 0..3 {
        for node in 1..NODES {
            if component(&mesh, node).len() < NODES {
                mesh.join(node, 0);
            }
        }
        mesh.pass(Duration::from_secs(60));
        check(&mesh);
    }
    assert_eq!(component(&mesh, 0).len(), NODES);
    if config.xbot.is_none() {
        assert_stable(&mesh);
    }
}

/// A configuration in which X-BOT swaps links as often as possible.
fn exchanging(size: usize) -> HyParViewConfig {
    let xbot = XBotConfig {
        interval: Duration::from_secs(1),
        least_gain: 0,
        least_saving: 0,
        ..XBotConfig::default()
    };
    HyParViewConfig { xbot: Some(xbot), ..sized(size) }
}

#[test]
fn a_removal_flood_terminates_even_if_the_node_rejoins_immediately() {
    use Event::{Join, Lose, Pass, Remove};
    let joins = [Join(0, 2), Join(2, 4), Lose(2), Join(0, 5), Join(4, 0), Join(5, 2)];
    // Node 5 does not know which incarnation of node 2 it removes.
    let events = [&joins[..], &[Pass(309), Remove(5, 2)]].concat();
    recovers(&exchanging(3), &events);
}

#[test]
fn a_node_that_is_contacted_after_leaving_closes_its_sessions() {
    use Event::{Hop, Join, Leave, Pass, Remove};
    // Node 4 still considers node 0 a member, although node 0 has left and is contacting node 6.
    let events =
        [Join(4, 3), Pass(1_947), Join(3, 0), Leave(0), Hop, Join(6, 3), Hop, Remove(3, 3)];
    recovers(&exchanging(3), &events);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    #[ignore = "long tier"]
    fn view_invariants_hold_at_every_step_and_the_overlay_recovers(
        events in prop::collection::vec(event(), 1..60),
        size in 3..6_usize,
    ) {
        recovers(&sized(size), &events);
    }

    #[test]
    #[ignore = "long tier"]
    fn view_invariants_hold_and_the_overlay_recovers_with_xbot(
        events in prop::collection::vec(event(), 1..60),
        size in 3..5_usize,
    ) {
        recovers(&exchanging(size), &events);
    }
}
