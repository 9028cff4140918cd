//! Supervised children on other nodes in the simulator. After all network faults are healed, each
//! child runs exactly once. No child outlives its supervisor.

use std::cell::RefCell;
use std::rc::Rc;

use partisan_proto::interface::SpawnOptions;
use partisan_proto::processes::behaviour::supervisor::{
    Answer, Ask, Lost, Place, Restart, Strategy,
};
use partisan_proto::processes::behaviour::{
    ChildSpec, ServerProcess, ServerRef, Supervisor, SupervisorProcess,
};
use partisan_proto::processes::{Actor, ActorContext, Input};
use partisan_proto::{ChannelId, Config, Duration, ExitReason, Instant, NodeId, ProcessId};
use partisan_sim::draw::Label;
use partisan_sim::internals::draw::draw;
use partisan_sim::internals::run::draw_faults;
use partisan_sim::run::fault::FaultClass;
use partisan_sim::world::node_name;
use partisan_sim::{Cut, Restart as NodeRestart, World, tier};

use crate::actors::{Killer, Worker};
use crate::setup::{form_mesh, is_mesh, name, watched};

/// The first node has the supervisor of the children. The others host the children.
const NODES: usize = 4;
const CHILDREN: [&str; 3] = ["a", "b", "c"];
/// How long the faults last.
const SPAN: Duration = Duration::from_secs(60);
/// How long the recovery may take. A dead connection is noticed after at most 75 s and dialed again
/// after 30 s.
const RECOVERY_TIME: Duration = Duration::from_secs(200);

fn id(node: usize) -> NodeId {
    node_name(node).id()
}

/// The worker `a` traps exits, so it stops through its `terminate` callback. The others are killed
/// at once.
fn worker(kind: &str) -> Option<ChildSpec> {
    let child = ChildSpec::new(kind, || ServerProcess::new(Worker::default())).name(name(kind));
    CHILDREN.contains(&kind).then(|| if kind == "a" { child.trap_exit() } else { child })
}

/// The supervisor of the remote children. Each child prefers another host, and moves to the next
/// one if that is lost.
fn owner() -> Supervisor {
    let child = |(first, kind): (usize, &'static str)| {
        let places = move |_: &[u8]| -> Vec<Place> {
            let hosts = (0..NODES - 1).map(|next| 1 + (first + next) % (NODES - 1));
            let place = |node| {
                Place::host(ServerRef::<Supervisor>::named(id(node), name("host")), kind, "")
            };
            hosts.map(place).collect()
        };
        let child = ChildSpec::remote(kind, places).restart(Restart::Permanent);
        child.lost(Lost::Retry(Duration::from_secs(2)))
    };
    let supervisor = Supervisor::new(Strategy::OneForOne).intensity(10_000, SPAN);
    CHILDREN.into_iter().enumerate().map(child).fold(supervisor, Supervisor::child)
}

fn cluster(seed: u64) -> World {
    let mut world = watched(seed, Config::default());
    world.set_program(Rc::new(|node, _| {
        let (supervisor, called) = match node {
            0 => (owner(), name("owner")),
            _ => (Supervisor::new(Strategy::OneForOne).dynamic(worker), name("host")),
        };
        let options =
            SpawnOptions { trap_exit: true, name: Some(called), ..SpawnOptions::default() };
        vec![(Box::new(SupervisorProcess::new(supervisor)), options)]
    }));
    world.add_nodes(NODES);
    assert!(form_mesh(&mut world), "seed {seed}");
    world
}

/// The running workers on all nodes.
fn workers(world: &World) -> Vec<ProcessId> {
    let hosts = (1..NODES).filter_map(|node| world.hosts()[node].node());
    let named = hosts.flat_map(|node| CHILDREN.iter().map(|kind| node.whereis(&name(kind))));
    named.flatten().collect()
}

/// The running children that the supervisor knows.
fn known(world: &mut World) -> Vec<ProcessId> {
    let known: Rc<RefCell<Vec<ProcessId>>> = Rc::default();
    let collected = Rc::clone(&known);
    let owner = ServerRef::<Supervisor>::named(id(0), name("owner"));
    world.ask(0, &owner, &Ask::WhichChildren, None, move |_, answer| {
        if let Ok(Answer::Children(children)) = answer {
            collected.borrow_mut().extend(children.iter().filter_map(|child| child.process));
        }
    });
    world.run_for(Duration::from_secs(10));
    known.take()
}

/// Injects random faults for `SPAN`, and kills random workers meanwhile.
fn inject_faults(world: &mut World, seed: u64) {
    let began = world.now();
    for (at, fault) in draw_faults(seed, NODES, SPAN, &FaultClass::ALL) {
        world.plan_fault(began + at.since(Instant::ZERO), fault);
    }
    for round in 0..30 {
        let dice = draw(seed, Label::Application, 8, round);
        let running_workers = workers(world);
        if !running_workers.is_empty() {
            let victim = running_workers[dice as usize % running_workers.len()];
            world.spawn(
                dice as usize / 7 % NODES,
                Killer { victim: victim.into(), by_panic: dice >> 40 & 1 == 0 },
            );
        }
        world.run_for(SPAN / 30);
    }
}

fn heal(world: &mut World) {
    world.heal_all();
    world.forget_plans();
    for node in 0..NODES {
        if world.hosts()[node].node().is_none() {
            world.restart(node, NodeRestart { keep_state: true, new_address: false });
        }
    }
    for _ in 0..20 {
        (1..NODES).for_each(|node| _ = world.join(node, 0));
        if world.run_until(is_mesh, Duration::from_secs(20)) {
            break;
        }
    }
    world.run_for(RECOVERY_TIME);
}

#[test]
fn a_lane_that_may_have_lost_a_message_leaves_the_remote_children_alone() {
    let mut world = cluster(1);
    world.run_for(Duration::from_secs(5));
    let before = workers(&world);
    assert_eq!(before.len(), CHILDREN.len());

    for host in 1..NODES {
        world.send(0, host, ChannelId::DEFAULT, None, "x");
        world.send(host, 0, ChannelId::DEFAULT, None, "x");
        // The first connection is that of the membership channel.
        world.cut_one((0, host), 1, Cut::Reset);
    }
    world.run_for(Duration::from_secs(10));
    assert_eq!(workers(&world), before);
}

#[test]
#[ignore = "long tier"]
fn each_remote_child_runs_exactly_once_after_faults_and_ends_with_its_supervisor() {
    let mut moved = 0;
    for seed in tier::seeds(0..100) {
        let mut world = cluster(seed);
        world.run_for(Duration::from_secs(10));
        assert_eq!(workers(&world).len(), CHILDREN.len(), "seed {seed}");

        inject_faults(&mut world, seed);
        heal(&mut world);

        let mut known = known(&mut world);
        known.sort_unstable();
        let mut running = workers(&world);
        running.sort_unstable();
        assert_eq!(running, known, "seed {seed}");
        assert_eq!(known.len(), CHILDREN.len(), "seed {seed}");
        moved += usize::from(known.iter().zip(1..).any(|(child, node)| child.node != id(node)));
        assert_eq!(world.violations(), [], "seed {seed}");

        world.crash(0);
        world.run_for(RECOVERY_TIME);
        assert_eq!(workers(&world), [], "seed {seed}: their supervisor is dead");
    }
    assert!(moved > 0, "some children have moved to another node");
}

#[test]
fn remote_children_shut_down_with_their_supervisor() {
    let mut world = cluster(7);
    world.run_for(Duration::from_secs(10));
    let owner = world.hosts()[0].node().and_then(|node| node.whereis(&name("owner"))).unwrap();

    world.ask(0, &ServerRef::<Supervisor>::new(owner), &Ask::CountChildren, None, |_, answer| {
        match answer {
            Ok(Answer::Count(count)) => assert_eq!(count.active, CHILDREN.len()),
            other => panic!("{other:?}"),
        }
    });
    world.run_for(Duration::from_secs(1));

    world.spawn(0, Stop(owner));
    world.run_for(Duration::from_secs(2));
    assert_eq!(workers(&world), [], "all workers have shut down");
    assert!(!world.processes(0).contains(&owner));
    assert_eq!(world.violations(), []);
}

/// Stops a behavior with the reason `shutdown`.
#[derive(Debug)]
struct Stop(ProcessId);

impl Actor for Stop {
    fn start(&mut self, cx: &mut ActorContext<'_>) {
        let stop = partisan_proto::processes::behaviour::SystemRequest::Stop(ExitReason::Shutdown);
        ServerRef::<Supervisor>::new(self.0).system::<()>(cx, &stop, None).unwrap();
    }

    fn handle(&mut self, cx: &mut ActorContext<'_>, _: Input) {
        cx.end(ExitReason::Normal);
    }
}
