//! The workload for the actor directory: simulated users, and checks of its guarantees.

use std::cell::RefCell;
use std::rc::Rc;

use partisan_proto::internals::types::ordered::{OrderedMap, OrderedSet};
use partisan_proto::processes::Input;
use partisan_proto::processes::behaviour::{AnswerError, ServerProcess};
use partisan_proto::{Duration, NodeId, ProcessId};

use super::activation::{Grain, Task};
use super::server_name;
use super::silo::{Silo, SiloCall, SiloOptions, SiloReply};
use crate::check::{Checker, Violation, ViolationKind, broadcast};
use crate::showcase::applications::{Application, ask_all, broken, process, server_of};
use crate::world::{Step, World, node_name};

/// The number of identifiers. There are few, so that users often use the same one.
const IDS: u64 = 8;
/// How long a user waits for a reply.
const CALL_TIMEOUT: Duration = Duration::from_secs(5);
/// How long votes are valid.
const LEASE: Duration = Duration::from_secs(4);
/// How long an activation without requests stays active.
const IDLE: Duration = Duration::from_secs(6);
/// How often the users retry after all faults are healed. They may have to wait for a lease to
/// expire.
const MAX_ATTEMPTS: usize = 10;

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
pub struct Trial(RefCell<Replies>);

/// The replies that users received.
#[derive(Debug, Default)]
struct Replies {
    /// Every reply, with its identifier and activation.
    seen: OrderedSet<(String, ProcessId, Vec<u8>)>,
    /// The activation that last replied, by identifier and calling node. Only the final check uses
    /// it.
    latest: OrderedMap<(String, usize), ProcessId>,
}

fn id(number: u64) -> String {
    format!("actor {}", number % IDS)
}

impl Application for Trial {
    fn install(self: Rc<Self>, world: &mut World, nodes: usize) {
        world.check(SingleActivation::default());
        let voters = (0..nodes).map(|number| node_name(number).id()).collect();
        let options = SiloOptions { voters, lease: LEASE, idle: IDLE };
        world.set_program(Rc::new(move |_, _| {
            let silo = Silo::<Counter>::new(options.clone());
            vec![process(server_name(), ServerProcess::new(silo))]
        }));
    }

    fn act(self: Rc<Self>, world: &mut World, node: usize, random: u64) {
        let server = server_of::<Silo<Counter>>(world, node, &server_name());
        let id = id(random);
        let call = SiloCall::Ask(id.clone(), Vec::new());
        world.ask(node, &server, &call, Some(CALL_TIMEOUT), move |world, reply| match reply {
            Ok(SiloReply::Answer { activation, answer }) => {
                let mut replies = self.0.borrow_mut();
                replies.latest.insert((id.clone(), node), activation);
                let is_new = replies.seen.insert((id.clone(), activation, answer.clone()));
                drop(replies);
                // The counter grows with each request, so an activation never repeats a reply.
                if !is_new {
                    broken(
                        world,
                        node,
                        format!("{activation:?} of {id} gave the answer {answer:?} twice"),
                    );
                }
            }
            // Under faults a request may be refused or time out.
            Ok(SiloReply::Unavailable) | Err(AnswerError::Call(_)) => {}
            other => broken(world, node, format!("a request to {id} got the reply {other:?}")),
        });
    }

    /// While its slots are in use, each node renews their leases with all others once per second.
    fn frames_at_rest(&self, nodes: u64, _: u64) -> u64 {
        nodes * IDS * 2 * (IDLE + LEASE).as_secs()
    }

    fn settle(self: Rc<Self>, world: &mut World) {
        // Wait until the leases of all stale activations have expired.
        world.run_for(LEASE * 2);
        for component in broadcast::components(world) {
            // Availability is guaranteed only for a fully connected majority.
            if component.len() * 2 <= world.hosts().len() || !is_mesh(world, &component) {
                continue;
            }
            let mut problem = None;
            for _ in 0..MAX_ATTEMPTS {
                problem = self.clone().find_unreachable(world, &component);
                if problem.is_none() || !world.violations().is_empty() {
                    break;
                }
                world.run_for(LEASE);
            }
            if let Some(text) = problem.filter(|_| world.violations().is_empty()) {
                let kind = ViolationKind::Undelivered;
                world.report(Violation::new(kind, world.now(), component.first().copied(), text));
            }
        }
        self.check_idle_shutdown(world);
    }
}

impl Trial {
    /// Sends a request to every identifier from every node of a component. Describes an identifier
    /// that some nodes cannot reach, or for which they reach different activations.
    fn find_unreachable(self: Rc<Self>, world: &mut World, component: &[usize]) -> Option<String> {
        self.0.borrow_mut().latest.clear();
        for number in 0..IDS {
            for node in component {
                self.clone().act(world, *node, number);
            }
        }
        world.run_for(CALL_TIMEOUT + Duration::from_secs(1));

        let replies = self.0.borrow();
        for id in (0..IDS).map(id) {
            let reached = component.iter().map(|node| replies.latest.get(&(id.clone(), *node)));
            let reached: OrderedSet<Option<&ProcessId>> = reached.collect();
            if reached.len() != 1 || reached.contains(&None) {
                return Some(format!(
                    "from {component:?} {id} is reached at different places: {reached:?}"
                ));
            }
        }
        None
    }

    /// Checks that all activations stop when there are no requests.
    fn check_idle_shutdown(&self, world: &mut World) {
        world.run_for(IDLE + LEASE * 2);
        let active =
            ask_all::<Silo<Counter>>(world, &server_name(), &SiloCall::Active, CALL_TIMEOUT);
        for (node, reply) in active {
            if reply != SiloReply::Active(0) {
                let text = format!("without requests it still has {reply:?}");
                let kind = ViolationKind::Leak;
                world.report(Violation::new(kind, world.now(), Some(node), text));
            }
        }
    }
}

/// Whether these nodes form a full mesh, which silos need. It checks for neighbors rather than
/// connections, because X-BOT opens short-lived connections to measure candidates.
fn is_mesh(world: &World, component: &[usize]) -> bool {
    let ids: Vec<NodeId> = component.iter().map(|node| node_name(*node).id()).collect();
    let mut nodes = component.iter().filter_map(|node| world.hosts()[*node].node());
    nodes.all(|node| {
        let me = node.instance().node;
        ids.iter().all(|id| *id == me || node.neighbors().contains(*id))
    })
}

/// Checks that once an activation has handled a request, no earlier one of that actor does.
#[derive(Debug, Default)]
struct SingleActivation {
    /// The current activation of each identifier, and the superseded ones.
    now: OrderedMap<String, ProcessId>,
    superseded: OrderedSet<(String, ProcessId)>,
}

impl Checker for SingleActivation {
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
            self.superseded.insert((task.id.clone(), last));
        }

        // An activation must not handle requests once another has taken over its identifier.
        if self.superseded.contains(&(task.id.clone(), process)) {
            let text = format!("{process:?} handles requests for {} again after {last:?}", task.id);
            let kind = ViolationKind::Promise;
            found.push(Violation::new(kind, world.now(), Some(node), text));
        }
    }
}
