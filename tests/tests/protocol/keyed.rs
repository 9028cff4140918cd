//! Keyed servers without tokio: the router and the lease server are ordinary actors.

use std::cell::RefCell;
use std::rc::Rc;

use partisan_proto::driver::host::Service;
use partisan_proto::interface::SpawnOptions;
use partisan_proto::processes::ActorContext;
use partisan_proto::processes::behaviour::{
    CallResult, Caller, GenServer, Never, Next, Protocol, ServerProcess,
};
use partisan_proto::processes::keyed::{
    Activation, KeyRouter, KeyedCall, KeyedError, KeyedOptions,
};
use partisan_proto::processes::leases::{LEASE_SERVER, LeaseOptions, LeaseServer};
use partisan_proto::{Config, Duration, NodeId, ProcessName};
use partisan_sim::{World, tier};

use crate::setup::watched;

const LEASE: Duration = Duration::from_secs(2);

/// A server that replies with its fencing token and its node.
#[derive(Debug)]
struct Witness(Activation);

impl Protocol for Witness {
    type Call = ();
    type Reply = (u64, NodeId);
    type Cast = Never;
}

impl GenServer for Witness {
    type Continue = ();

    fn handle_call(
        &mut self,
        (): (),
        _: Caller<Self::Reply>,
        cx: &mut ActorContext<'_>,
    ) -> CallResult<Self> {
        CallResult::reply((self.0.fence, cx.me().node))
    }

    fn handle_cast(&mut self, cast: Never, _: &mut ActorContext<'_>) -> Next<Self> {
        match cast {}
    }
}

fn options() -> KeyedOptions {
    KeyedOptions::new("witnesses").unwrap()
}

/// Calls the key `a` through the router on `node`.
fn call(world: &mut World, node: usize) -> Result<(u64, NodeId), KeyedError> {
    let router = options().router::<Witness>(world.hosts()[node].name().id());
    let call = KeyedCall { key: "a".into(), timeout: Duration::from_secs(20), call: () };
    let outcome = Rc::new(RefCell::new(None));
    let note = Rc::clone(&outcome);
    world.ask(node, &router, &call, None, move |_, reply| *note.borrow_mut() = reply.ok());
    assert!(world.run_until(|_| outcome.borrow().is_some(), Duration::from_secs(21)));
    outcome.take().unwrap()
}

/// A server that never replies.
#[derive(Debug)]
struct Mute;

impl Protocol for Mute {
    type Call = ();
    type Reply = ();
    type Cast = Never;
}

impl GenServer for Mute {
    type Continue = ();

    fn handle_call(&mut self, (): (), _: Caller<()>, _: &mut ActorContext<'_>) -> CallResult<Self> {
        CallResult::later()
    }

    fn handle_cast(&mut self, cast: Never, _: &mut ActorContext<'_>) -> Next<Self> {
        match cast {}
    }
}

#[test]
fn a_server_with_a_pending_call_is_not_idle_until_the_call_times_out() {
    let mut world = watched(0, Config::default());
    world.add_nodes(1);
    let name = world.hosts()[0].name().clone();
    let (leases, spawn) =
        Service::Leases(LeaseOptions::new(std::slice::from_ref(&name)).length(LEASE)).program();
    world.spawn_with(0, leases, spawn);
    let router =
        KeyRouter::new(options().idle(Duration::from_millis(10)), |_| ServerProcess::new(Mute));
    let counts = router.counts();
    let named = Some(options().router_name().clone());
    world.spawn_with(0, Box::new(router), SpawnOptions { name: named, ..SpawnOptions::default() });
    world.run_for(2 * LEASE);

    // The call is still pending after four lease lengths, and has timed out after six.
    let call = KeyedCall { key: "a".into(), timeout: 5 * LEASE, call: () };
    world.ask(0, &options().router::<Mute>(name.id()), &call, None, |_, _| {});
    world.run_for(4 * LEASE);
    assert_eq!(counts.servers(), 1);

    world.run_for(2 * LEASE);
    assert_eq!((counts.servers(), counts.crashes()), (0, 0));
    assert_eq!(world.violations(), []);
}

/// The node that hosts the key is partitioned from the other two voters.
#[test]
fn a_key_fails_over_to_the_majority_side_with_a_higher_fencing_token() {
    for seed in tier::seeds(0..10) {
        let mut world = watched(seed, Config::default());
        world.add_nodes(3);
        (1..3).for_each(|node| _ = world.join(node, 0));
        let names: Vec<_> = world.hosts().iter().map(|host| host.name().clone()).collect();
        let named = |name| SpawnOptions { name: Some(name), ..SpawnOptions::default() };
        for node in 0..3 {
            let leases =
                ServerProcess::new(LeaseServer::new(LeaseOptions::new(&names).length(LEASE)));
            world.spawn_with(
                node,
                Box::new(leases),
                named(ProcessName::new(LEASE_SERVER).unwrap()),
            );
            let router = KeyRouter::new(options(), |it| ServerProcess::new(Witness(it)));
            world.spawn_with(node, Box::new(router), named(options().router_name().clone()));
        }

        let (fence, owner) = call(&mut world, 0).unwrap();
        assert_eq!([1, 2].map(|node| call(&mut world, node).unwrap()), [(fence, owner); 2]);

        let cut = names.iter().position(|name| name.id() == owner).unwrap();
        let others = [(cut + 1) % 3, (cut + 2) % 3];
        world.partition(&[&[cut], &others]);
        world.run_for(Duration::from_secs(15));
        assert_eq!(call(&mut world, cut), Err(KeyedError::NoMajority), "seed {seed}");
        let (next_fence, next_owner) = call(&mut world, others[0]).unwrap();
        assert!(next_fence > fence && next_owner != owner, "seed {seed}");
        assert_eq!(world.violations(), [], "seed {seed}");
    }
}

#[test]
fn of_two_lease_servers_the_node_keeps_the_named_one_or_else_the_first() {
    for (named, kept) in [(None, 0), (Some(0), 0), (Some(1), 1)] {
        let mut world = watched(0, Config::default());
        world.add_node();
        let voters = LeaseOptions::single_node(world.hosts()[0].name());
        let servers = [0, 1].map(|number| {
            let name = (named == Some(number)).then(|| ProcessName::new(LEASE_SERVER).unwrap());
            let server = Box::new(ServerProcess::new(LeaseServer::new(voters.clone())));
            let process =
                world.spawn_with(0, server, SpawnOptions { name, ..SpawnOptions::default() });
            world.run_for(LEASE);
            process.unwrap()
        });
        assert_eq!(world.processes(0), [servers[kept]]);
    }
}

#[test]
fn a_lease_server_that_ends_with_the_one_it_replaces_leaves_its_place_free() {
    let mut world = watched(0, Config::default());
    world.add_node();
    let voters = LeaseOptions::single_node(world.hosts()[0].name());
    let mut spawn = |options| {
        let server = Box::new(ServerProcess::new(LeaseServer::new(voters.clone())));
        let process = world.spawn_with(0, server, options).unwrap();
        world.run_for(LEASE);
        process
    };

    let link = Some(spawn(SpawnOptions::default()).serial);
    let name = Some(ProcessName::new(LEASE_SERVER).unwrap());
    spawn(SpawnOptions { name, link, ..SpawnOptions::default() });
    let third = spawn(SpawnOptions::default());
    assert_eq!(world.processes(0), [third]);
}
