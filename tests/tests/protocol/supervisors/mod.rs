//! Supervision trees in the simulator are complete again after any of their processes was killed.

mod name_conflicts;
mod remote_children;

use std::sync::{Arc, Mutex};

use partisan_proto::interface::SpawnOptions;
use partisan_proto::processes::behaviour::supervisor::{Shutdown, Strategy};
use partisan_proto::processes::behaviour::{
    ChildSpec, Pending, ServerProcess, ServerRef, Supervisor, SupervisorProcess,
};
use partisan_proto::processes::{Actor, ActorContext, Input};
use partisan_proto::{Config, Duration, ExitReason, NodeId};
use partisan_sim::draw::Label;
use partisan_sim::internals::draw::draw;
use partisan_sim::{Restart, World, tier};

use crate::actors::{Killer, Worker};
use crate::setup::{form_mesh, name, watched};

/// The workers. The last three have a supervisor of their own.
const WORKERS: [&str; 5] = ["a", "b", "x", "y", "z"];
/// The number of workers and supervisors.
const TREE: usize = WORKERS.len() + 2;
const NODES: usize = 3;

fn worker(id: &'static str, failing: &Arc<Mutex<u32>>) -> ChildSpec {
    let failing = Arc::clone(failing);
    let make = move || ServerProcess::new(Worker { failing: Arc::clone(&failing) });
    let child = ChildSpec::new(id, make).name(name(id));
    match id {
        "a" => child.shutdown(Shutdown::Kill),
        "y" => child.trap_exit(),
        _ => child,
    }
}

fn tree(inner: Strategy, failing: &Arc<Mutex<u32>>) -> Supervisor {
    let often = |strategy| Supervisor::new(strategy).intensity(1_000, Duration::from_secs(1));
    let below = WORKERS[2..].iter().fold(often(inner), |it, id| it.child(worker(id, failing)));
    let below = ChildSpec::new("below", move || SupervisorProcess::new(below.clone()));
    let below = below.supervisor().name(name("below"));
    let top = WORKERS[..2]
        .iter()
        .fold(often(Strategy::OneForOne), |it, id| it.child(worker(id, failing)));
    top.child(below)
}

/// Calls all workers of a node once and counts the replies.
#[derive(Debug)]
struct Survey {
    node: NodeId,
    asked: Vec<Pending<()>>,
    answers: Arc<Mutex<usize>>,
}

impl Actor for Survey {
    fn start(&mut self, cx: &mut ActorContext<'_>) {
        for id in WORKERS {
            let worker = ServerRef::<Worker>::named(self.node, name(id));
            self.asked.push(worker.call(cx, &(), Some(Duration::from_secs(10))).unwrap());
        }
    }

    fn handle(&mut self, cx: &mut ActorContext<'_>, input: Input) {
        let Input::Signal(signal) = input else { return };
        let answers = &self.answers;
        self.asked.retain(|pending| match pending.answer(&signal) {
            Some(answer) => {
                *answers.lock().unwrap() += usize::from(answer.is_ok());
                false
            }
            None => true,
        });
        if self.asked.is_empty() {
            cx.end(ExitReason::Normal);
        }
    }
}

fn cluster(seed: u64, failing: &Arc<Mutex<u32>>) -> World {
    let mut world = watched(seed, Config::default());
    let strategies = [Strategy::OneForOne, Strategy::OneForAll, Strategy::RestForOne];
    let inner = strategies[(seed % 3) as usize];
    let failing = Arc::clone(failing);
    world.set_program(std::rc::Rc::new(move |_, _| {
        let top = SupervisorProcess::new(tree(inner, &failing));
        let options = SpawnOptions { trap_exit: true, ..SpawnOptions::default() };
        vec![(Box::new(top), options)]
    }));
    world.add_nodes(NODES);
    assert!(form_mesh(&mut world), "seed {seed}");
    // After this time all trees have started.
    world.run_for(Duration::from_secs(5));
    world
}

#[test]
fn a_supervision_tree_recovers_from_any_killed_process() {
    for seed in tier::seeds(0..300) {
        let failing = Arc::default();
        let mut world = cluster(seed, &failing);

        for round in 0..40 {
            let dice = draw(seed, Label::Application, 7, round);
            let node = dice as usize % NODES;
            let victim = ["a", "b", "x", "y", "z", "below"][(dice >> 16) as usize % 6];
            let target = world.hosts()[node].name().id();
            let from = (dice >> 32) as usize % NODES;
            let panics = dice >> 40 & 1 == 0 && victim != "below";
            world.spawn(from, Killer { victim: (target, name(victim)).into(), by_panic: panics });
            if dice >> 44 & 7 == 0 {
                *failing.lock().unwrap() = (dice >> 48) as u32 % 4;
            }

            if round == 20 {
                // The top supervisor has no supervisor that could restart it, so its start must not
                // fail.
                *failing.lock().unwrap() = 0;
                world.crash(node);
                world.run_for(Duration::from_millis(300));
                world.restart(node, Restart { keep_state: true, new_address: false });
                world.run_for(Duration::from_secs(5));
            }
            world.run_for(Duration::from_millis(dice >> 50 & 511));
        }

        *failing.lock().unwrap() = 0;
        world.run_for(Duration::from_secs(60));
        assert_eq!(world.violations(), [], "seed {seed}");

        for node in 0..NODES {
            let processes = world.processes(node);
            assert_eq!(processes.len(), TREE, "seed {seed}, node {node}: {processes:?}");
            let answers = Arc::default();
            let id = world.hosts()[node].name().id();
            let survey = Survey { node: id, asked: Vec::new(), answers: Arc::clone(&answers) };
            world.spawn((node + 1) % NODES, survey);
            world.run_for(Duration::from_secs(20));
            assert_eq!(*answers.lock().unwrap(), WORKERS.len(), "seed {seed}, node {node}");
        }
    }
}
