//! The test of the directory: its simulated users, and the checker of its promises.

use std::cell::RefCell;
use std::rc::Rc;

use partisan_proto::processes::Input;
use partisan_proto::processes::behaviour::{AnswerError, ServerProcess};
use partisan_proto::types::ordered::{OrderedMap, OrderedSet};
use partisan_proto::{Duration, NodeId, ProcessId};

use super::activation::{Grain, Task};
use super::server_name;
use super::silo::{Silo, SiloCall, SiloOptions, SiloReply};
use crate::applications::{Application, ask_all, broken, process, server_of};
use crate::check::{Checker, Violation, ViolationKind, broadcast};
use crate::world::{Step, World, node_name};

/// The number of identifiers. There are few, so that users often use the same one.
const IDS: u64 = 8;
/// How long a user waits for an answer.
const PATIENCE: Duration = Duration::from_secs(5);
/// How long votes are valid.
const LEASE: Duration = Duration::from_secs(4);
/// How long an activation without requests stays active.
const IDLE: Duration = Duration::from_secs(6);
/// How often the users retry after all faults are healed. They may have to wait for a lease to
/// expire.
const TRIES: usize = 10;

/// A virtual actor that counts its requests.
#[derive(Debug, Default)]
pub struct Counter(u64);

impl Grain for Counter {
    fn activate(_: &str) -> Self {
        Self::default()
    }

    fn handle(&mut self, _: &[u8]) -> Vec<u8> {
        self.0 += 1;
        self.0.to_be_bytes().to_vec()
    }
}

/// The directory under test.
#[derive(Debug, Default)]
pub struct Trial(RefCell<Answers>);

/// The answers that users got.
#[derive(Debug, Default)]
struct Answers {
    /// Every answer, with the identifier and the activation.
    said: OrderedSet<(String, ProcessId, Vec<u8>)>,
    /// The activation that last answered each identifier, by the node that asked. It is used at
    /// rest only.
    latest: OrderedMap<(String, usize), ProcessId>,
}

fn id(number: u64) -> String {
    format!("actor {}", number % IDS)
}

impl Application for Trial {
    fn install(self: Rc<Self>, world: &mut World, nodes: usize) {
        world.check(OneAtATime::default());
        let voters = (0..nodes).map(|number| node_name(number).id()).collect();
        let options = SiloOptions { voters, lease: LEASE, idle: IDLE };
        world.set_program(Rc::new(move |_, _| {
            let silo = Silo::<Counter>::new(options.clone());
            vec![process(server_name(), ServerProcess::new(silo))]
        }));
    }

    fn act(self: Rc<Self>, world: &mut World, node: usize, dice: u64) {
        let server = server_of::<Silo<Counter>>(world, node, &server_name());
        let id = id(dice);
        let call = SiloCall::Ask(id.clone(), Vec::new());
        world.ask(node, &server, &call, Some(PATIENCE), move |world, reply| match reply {
            Ok(SiloReply::Answer { activation, answer }) => {
                let mut answers = self.0.borrow_mut();
                answers.latest.insert((id.clone(), node), activation);
                let new = answers.said.insert((id.clone(), activation, answer.clone()));
                drop(answers);
                if !new {
                    broken(
                        world,
                        node,
                        format!("{activation:?} of {id} gave the answer {answer:?} twice"),
                    );
                }
            }
            Ok(SiloReply::Unavailable) | Err(AnswerError::Call(_)) => {}
            other => broken(world, node, format!("a request to {id} got the reply {other:?}")),
        });
    }

    /// Each node asks all others for the slots that it serves, once per second, as long as these
    /// are in use.
    fn frames_at_rest(&self, nodes: u64, _: u64) -> u64 {
        nodes * IDS * 2 * (IDLE + LEASE).as_secs()
    }

    fn settle(self: Rc<Self>, world: &mut World) {
        // Every activation that must end has time to lose its lease.
        world.run_for(LEASE * 2);
        for part in broadcast::components(world) {
            if part.len() * 2 <= world.hosts().len() || !is_mesh(world, &part) {
                continue;
            }
            let mut problem = None;
            for _ in 0..TRIES {
                problem = self.clone().unreached(world, &part);
                if problem.is_none() || !world.violations().is_empty() {
                    break;
                }
                world.run_for(LEASE);
            }
            if let Some(text) = problem.filter(|_| world.violations().is_empty()) {
                let kind = ViolationKind::Undelivered;
                world.report(Violation::new(kind, world.now(), part.first().copied(), text));
            }
        }
        self.demand_idleness(world);
    }
}

impl Trial {
    /// Lets all nodes of a component send requests to all identifiers. Describes an identifier that
    /// some nodes cannot reach, or that they reach at different activations.
    fn unreached(self: Rc<Self>, world: &mut World, part: &[usize]) -> Option<String> {
        self.0.borrow_mut().latest.clear();
        for number in 0..IDS {
            for node in part {
                self.clone().act(world, *node, number);
            }
        }
        world.run_for(PATIENCE + Duration::from_secs(1));
        let answers = self.0.borrow();
        for id in (0..IDS).map(id) {
            let reached = part.iter().map(|node| answers.latest.get(&(id.clone(), *node)));
            let reached: OrderedSet<Option<&ProcessId>> = reached.collect();
            if reached.len() != 1 || reached.contains(&None) {
                return Some(format!(
                    "from {part:?} {id} is reached at different places: {reached:?}"
                ));
            }
        }
        None
    }

    /// Checks that all activations end when there are no requests.
    fn demand_idleness(&self, world: &mut World) {
        world.run_for(IDLE + LEASE * 2);
        let active = ask_all::<Silo<Counter>>(world, &server_name(), &SiloCall::Active, PATIENCE);
        for (node, reply) in active {
            if reply != SiloReply::Active(0) {
                let text = format!("without requests it still has {reply:?}");
                let kind = ViolationKind::Leak;
                world.report(Violation::new(kind, world.now(), Some(node), text));
            }
        }
    }
}

/// Whether all these nodes are neighbors of each other, as silos need it. A connection is not
/// enough: it can be a short one, by which X-BOT measures a candidate.
fn is_mesh(world: &World, part: &[usize]) -> bool {
    let ids: Vec<NodeId> = part.iter().map(|node| node_name(*node).id()).collect();
    let mut nodes = part.iter().filter_map(|node| world.hosts()[*node].node());
    nodes.all(|node| {
        let me = node.instance().node;
        ids.iter().all(|id| *id == me || node.neighbors().contains(*id))
    })
}

/// Once an activation has handled a request, no earlier activation of the same actor handles one.
#[derive(Debug, Default)]
struct OneAtATime {
    /// The activation that handles the requests of each identifier, and the earlier ones.
    now: OrderedMap<String, ProcessId>,
    before: OrderedSet<(String, ProcessId)>,
}

impl Checker for OneAtATime {
    fn on_step(&mut self, _: &Step<'_>, _: &World, _: &mut Vec<Violation>) {}

    fn on_input(
        &mut self,
        world: &World,
        node: usize,
        (process, input): (ProcessId, &Input),
        found: &mut Vec<Violation>,
    ) {
        let Input::Message { payload, .. } = input else {
            return;
        };
        let Some(task) = Task::read(payload).filter(|task| task.is_due(world.now())) else {
            return;
        };
        let last = self.now.insert(task.id.clone(), process);
        if let Some(last) = last.filter(|last| *last != process) {
            self.before.insert((task.id.clone(), last));
        }
        if self.before.contains(&(task.id.clone(), process)) {
            let text = format!("{process:?} handles requests for {} again after {last:?}", task.id);
            let kind = ViolationKind::Promise;
            found.push(Violation::new(kind, world.now(), Some(node), text));
        }
    }
}
