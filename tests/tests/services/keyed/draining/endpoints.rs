//! Shards move away from a node that leaves or retires, on endpoints and in the protocol simulator.

use std::sync::{Arc, Mutex};

use partisan_proto::driver::host::Service;
use partisan_proto::endpoint::{EndpointEvent, Network};
use partisan_proto::interface::SpawnOptions;
use partisan_proto::processes::keyed::KeyRouter;
use partisan_proto::processes::leases::LeaseOptions;
use partisan_proto::{Answer, Command, Contact, NodeName};
use partisan_sim::world::{World, WorldOptions, node_name};
use partisan_tokio::behaviour::AsyncServerProcess;

use super::service::{LEASE, Room, kind};
use crate::support::SECOND;

/// The index of the node on which the singleton server started most recently.
#[derive(Clone, Default)]
struct Place(Arc<Mutex<Option<usize>>>);

impl Place {
    fn get(&self) -> usize {
        self.0.lock().unwrap().expect("the server has started")
    }

    /// The lease server and the router of a node. Node 0 votes, and runs no servers.
    fn services(&self, node: usize, voter: NodeName) -> (Service, KeyRouter) {
        let place = self.clone();
        let kind = kind().keep("janitor").unwrap();
        let create = move |_| {
            *place.0.lock().unwrap() = Some(node);
            AsyncServerProcess::of_async(Room)
        };
        let router = if node == 0 { KeyRouter::client(kind) } else { KeyRouter::new(kind, create) };
        (Service::Leases(LeaseOptions::new(&[voter]).length(LEASE)), router)
    }
}

fn as_router() -> SpawnOptions {
    SpawnOptions { name: Some(kind().router_name().clone()), ..SpawnOptions::default() }
}

#[test]
fn a_simulated_node_hands_off_its_shards_when_it_leaves_or_retires() {
    let mut world = World::new(WorldOptions::default());
    let place = Place::default();
    world.add_nodes(3);
    for node in 0..3 {
        let (leases, router) = place.services(node, node_name(0));
        let (leases, options) = leases.program();
        world.spawn_with(node, leases, options);
        world.spawn_with(node, Box::new(router), as_router());
    }
    _ = [1, 2].map(|node| world.join(node, 0));
    world.run_for(LEASE + 2 * SECOND);
    let first = place.get();
    // The hosts are nodes 1 and 2, so this is the other one.
    let second = 3 - place.get();

    let ticket = world.leave(first);
    world.run_for(SECOND);
    assert_eq!((world.reply(first, ticket), place.get()), (Some(&Ok(Answer::Done)), second));
    world.join(first, 0);
    world.run_for(2 * SECOND);
    assert_eq!(place.get(), first);

    world.retire(first, SECOND);
    world.run_for(SECOND);
    assert_eq!((world.members(0), place.get()), ([0, second].into(), second));
}

#[test]
fn an_endpoint_hands_off_its_shards_when_it_leaves_or_retires() {
    let mut net = Network::default();
    let place = Place::default();
    let now = net.now();
    let contact = Contact::at(Network::address(0));
    for node in 0..3 {
        net.start(|_| {}).unwrap();
        let voter = net[0].node().spec().name().clone();
        let (leases, router) = place.services(node, voter);
        net[node].start_service(now, leases).unwrap();
        net[node].spawn(now, router, as_router()).unwrap();
    }
    [1, 2].into_iter().for_each(|node| net[node].join(now, contact.clone()).unwrap());
    net.run_for(LEASE + 2 * SECOND);
    let first = place.get();
    // The hosts are nodes 1 and 2, so this is the other one.
    let second = 3 - place.get();

    // The join is issued before the leave completes, and must still take effect after it.
    let now = net.now();
    let before = net[first].node().instance();
    let leave = net[first].command(now, Command::Leave);
    net[first].join(now, contact).unwrap();
    net.run_for(SECOND / 10);
    assert_eq!((place.get(), net[first].node().instance()), (second, before));
    net.run_for(3 * SECOND);
    let is_done = |event: &_| matches!(event, EndpointEvent::Reply { ticket, result: Ok(_) } if *ticket == leave);
    assert!(net.events(first).iter().any(is_done));
    assert!(place.get() == first && net[first].node().instance() != before);

    let now = net.now();
    net[first].retire(now);
    net.run_for(SECOND);
    assert!(net[first].is_stopped());
    assert_eq!((net[0].node().members().len(), place.get()), (2, second));
}
