//! Unit tests for the HyParView manager, and their shared helpers.

mod anonymous_dials;
mod counting;
mod joining;
mod link_exchanges;
mod liveness_checks;
mod neighbors;
mod random;
mod removing;
mod repairing;
mod reserved_slots;
mod shuffling;
mod storing;
mod views;

use alloc::boxed::Box;
use alloc::format;
use alloc::sync::Arc;
use alloc::vec::Vec;
use std::sync::OnceLock;

use super::*;
use crate::interface::{Action, Contact};
use crate::membership::testing::{Machine, Mesh, Output, instance, me, spec_at};
use crate::types::{Bounded, Duration};
use crate::wire::{
    Declined, DisconnectReason, Introduction, Introductions, NeighborAccept, NeighborDecline,
    NeighborEnd, NeighborRequest, Priority,
};
use peers::Purpose;

/// The first incarnation of every node.
const INCARNATION: u64 = 10;

fn config() -> HyParViewConfig {
    HyParViewConfig::default()
}

fn sized(active_size: usize) -> HyParViewConfig {
    HyParViewConfig { active_size, ..config() }
}

/// The spec of node `number`, which listens on port `number + 1`.
fn spec(number: usize) -> Arc<NodeSpec> {
    spec_at(&format!("n{number:03}"), number as u16 + 1)
}

fn id(number: usize) -> NodeId {
    // The invariants need many identifiers after each step, and each one is a hash.
    static IDS: [OnceLock<NodeId>; 128] = [const { OnceLock::new() }; 128];
    let compute = || spec(number).id();
    IDS.get(number).map_or_else(compute, |id| *id.get_or_init(compute))
}

fn intro(number: usize, incarnation: u64) -> Introduction {
    Introduction { incarnation: Incarnation(incarnation), spec: spec(number) }
}

fn intros(numbers: impl IntoIterator<Item = usize>) -> Introductions {
    Bounded::from_first(numbers.into_iter().map(|number| intro(number, INCARNATION)))
}

fn new_node(number: usize, config: HyParViewConfig) -> Machine<HyParView> {
    let me = me(&spec(number), INCARNATION);
    let mut seed = [7; 32];
    seed[..2].copy_from_slice(&(number as u16).to_be_bytes());
    Machine::new(me.clone(), HyParView::new(&me, config, &seed, None).unwrap())
}

/// Node 0, started, with the nodes 1 to `count` as neighbors.
fn with_neighbors(config: HyParViewConfig, count: usize) -> Machine<HyParView> {
    let mut machine = new_node(0, config);
    machine.start();
    (1..=count).for_each(|number| add_neighbor(&mut machine, number));
    assert_eq!(machine.manager.views().active.len(), count);
    // Skip the fast search phase that follows a join.
    machine.manager.search.skip_fast();
    machine
}

fn connect(machine: &mut Machine<HyParView>, number: usize) -> Output {
    machine.up(&spec(number), INCARNATION, ConnectionId::accepted(number as u64), None)
}

/// Connects node `number` and makes it a neighbor through a low-priority request.
fn add_neighbor(machine: &mut Machine<HyParView>, number: usize) {
    connect(machine, number);
    let output = receive(machine, number, request(Priority::Low, 0));
    assert!(matches!(sent_to(&output, number)[..], [HyParViewMessage::Accept(_), ..]));
}

/// Delivers a message from node `from`.
fn receive(machine: &mut Machine<HyParView>, from: usize, message: HyParViewMessage) -> Output {
    machine.receive(instance(&spec(from), INCARNATION), ControlMessage::HyParView(message))
}

/// `seen` is the number of disconnects that the sender has received from this node.
fn request(wish: Priority, seen: u32) -> HyParViewMessage {
    let exchange = Bounded::default();
    HyParViewMessage::Neighbor(Box::new(NeighborRequest { wish, seen, offer: None, exchange }))
}

fn accept(seen: u32) -> HyParViewMessage {
    HyParViewMessage::Accept(Box::new(NeighborAccept { seen, exchange: Bounded::default() }))
}

fn decline(why: Declined) -> HyParViewMessage {
    HyParViewMessage::Decline(Box::new(NeighborDecline { why, exchange: Bounded::default() }))
}

fn disconnect(why: DisconnectReason, hints: Introductions) -> HyParViewMessage {
    HyParViewMessage::Disconnect(Box::new(NeighborEnd { why, hints }))
}

/// The messages that a step sent to one node.
fn sent_to(output: &Output, number: usize) -> Vec<&HyParViewMessage> {
    let to_it = |(to, message): (usize, _)| (to == number).then_some(message);
    messages(output).into_iter().filter_map(to_it).collect()
}

/// All messages that a step sent, with their receivers.
fn messages(output: &Output) -> Vec<(usize, &HyParViewMessage)> {
    let mut all = Vec::new();
    for (connection, message) in output.sent() {
        if let ControlMessage::HyParView(message) = message {
            all.push(((connection.as_u64() >> 1) as usize, message));
        }
    }
    all
}

/// The nodes that a step dials.
fn dialed(output: &Output) -> Vec<NodeId> {
    let probe = |change: &Change| match change {
        Change::Probe { instance, .. } => Some(instance.node),
        _ => None,
    };
    output.changes.iter().filter_map(probe).collect()
}

/// The nodes whose sessions a step ends.
fn released(output: &Output) -> Vec<NodeId> {
    let release = |change: &Change| match change {
        Change::Release { node, .. } => Some(*node),
        _ => None,
    };
    output.changes.iter().filter_map(release).collect()
}

fn is_in_passive_view(machine: &Machine<HyParView>, number: usize) -> bool {
    machine.manager.views().passive.contains(&id(number))
}

fn is_neighbor(machine: &Machine<HyParView>, number: usize) -> bool {
    machine.manager.views().active.contains(&id(number))
}

/// Starts `count` nodes that do not know each other.
fn isolated_nodes(count: usize, config: &HyParViewConfig) -> Mesh<HyParView> {
    Mesh::new((0..count).map(|number| new_node(number, config.clone())).collect())
}

/// Several nodes, one minute after they joined node 0 one after the other.
fn joined(count: usize, config: &HyParViewConfig) -> Mesh<HyParView> {
    let mut mesh = isolated_nodes(count, config);
    for node in 1..count {
        mesh.join(node, 0);
        mesh.pass(Duration::from_millis(50));
    }
    mesh.pass(Duration::from_secs(60));
    mesh
}

/// The neighbors of a node, by number.
fn neighbors_of(mesh: &Mesh<HyParView>, node: usize) -> Vec<usize> {
    let active = mesh.machines[node].manager.views().active;
    (0..mesh.machines.len()).filter(|other| active.contains(&id(*other))).collect()
}

/// Checks the invariants that must hold on every node at all times.
fn assert_invariants(mesh: &Mesh<HyParView>) {
    for machine in &mesh.machines {
        let views = machine.manager.views();
        let manager = &machine.manager;
        assert!(!views.active.contains(&manager.me) && !views.passive.contains(&manager.me));
        assert!(views.active.iter().all(|node| !views.passive.contains(node)));
        assert!(
            views.active.len() + manager.xbot.slots_for_candidate() <= manager.config.active_size
        );
        assert!(views.passive.len() <= manager.config.passive_size);
        assert!(manager.address_book.len() <= manager.config.remembered);
        let followed: Vec<NodeId> = machine.neighbors.iter().map(|other| other.node).collect();
        assert_eq!(followed, views.active, "the overlay's neighbors are the active view");
        for peer in manager.peers.iter() {
            let node = peer.node;
            let state = peer.state;
            let ends = [Timer::Peer(node), Timer::EndRound];
            let ends = ends.iter().any(|timer| machine.timers.due(*timer).is_some());
            assert!(state == State::Active || ends, "{state:?} has no deadline");
            let connected = machine.routes.peer(node).is_some();
            assert!(connected || matches!(state, State::Dialing(_)), "{state:?} has no session");
        }
    }
}

/// Checks the additional invariants that must hold on every live node once the overlay is stable.
fn assert_stable(mesh: &Mesh<HyParView>) {
    let live = |node: &usize| !mesh.cut.contains(node);
    for node in (0..mesh.machines.len()).filter(live) {
        let machine = &mesh.machines[node];
        let neighbors = neighbors_of(mesh, node);
        assert_eq!(neighbors.len(), machine.manager.views().active.len());
        for neighbor in &neighbors {
            assert!(live(neighbor), "{node} has {neighbor}, which is lost");
            let back = neighbors_of(mesh, *neighbor).contains(&node);
            assert!(back, "{node} has {neighbor}, and not the other way round");
        }
        let connected = machine.routes.peers().count();
        assert_eq!(
            connected,
            neighbors.len(),
            "{node} is connected to nodes that are not neighbors"
        );
        assert_eq!(
            machine.manager.xbot.slots_for_candidate(),
            0,
            "{node} holds a slot for no exchange"
        );
    }
}

/// The connected component of the overlay that contains `from`, as sorted node numbers.
fn component(mesh: &Mesh<HyParView>, from: usize) -> Vec<usize> {
    let mut reached = alloc::vec![from];
    let mut index = 0;
    while let Some(node) = reached.get(index).copied() {
        let next = neighbors_of(mesh, node);
        reached.extend(
            next.iter().filter(|other| !reached.contains(other)).copied().collect::<Vec<_>>(),
        );
        index += 1;
    }
    reached.sort_unstable();
    reached
}
