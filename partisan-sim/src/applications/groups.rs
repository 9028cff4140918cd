//! Process groups under test. Their server is a part of `partisan-proto`
//! ([`groups`](partisan_proto::processes::groups)); here are simulated users and the checker of its
//! promises.

use std::cell::RefCell;
use std::rc::Rc;

use partisan_proto::processes::behaviour::{
    CallResult, Caller, GenServer, Info, Init, Next, Pending, Protocol, ServerProcess, ServerRef,
};
use partisan_proto::processes::groups::{
    GROUP_SERVER, GroupCall, GroupChange, GroupReply, GroupServer,
};
use partisan_proto::processes::host::Service;
use partisan_proto::processes::{Actor, ActorContext, Input};
use partisan_proto::types::ordered::OrderedSet;
use partisan_proto::types::read_whole;
use partisan_proto::{Duration, ExitReason, ProcessId, ProcessName, Signal};

use super::{Application, ask_all, broken, process, process_name, server_of};
use crate::check::{Violation, ViolationKind, broadcast};
use crate::world::World;

/// The number of groups. There are few, so that many processes are in the same.
const GROUPS: u64 = 3;
/// How long a user waits for an answer.
const PATIENCE: Duration = Duration::from_secs(5);
/// How long nodes may take to know the same processes after all faults are healed. They give up
/// nodes that they cannot reach after 180 s at the latest.
const EQUAL: Duration = Duration::from_secs(200);

/// Process groups under test.
#[derive(Debug, Default)]
pub struct Trial(RefCell<Ledger>);

/// What the users did.
#[derive(Debug, Default)]
struct Ledger {
    /// The processes that joined, by group.
    joined: OrderedSet<(ProcessName, ProcessId)>,
    /// Those whose last request was not answered.
    unsure: OrderedSet<(ProcessName, ProcessId)>,
}

/// The name of the group server on each node.
#[must_use]
pub fn server_name() -> ProcessName {
    process_name(GROUP_SERVER)
}

fn group(number: u64) -> ProcessName {
    process_name(&format!("group-{}", number % GROUPS))
}

impl Application for Trial {
    fn install(self: Rc<Self>, world: &mut World, _: usize) {
        world.set_program(Rc::new(|_, _| {
            vec![
                Service::Groups.program(),
                process(process_name(WATCHER), ServerProcess::new(Watcher::default())),
            ]
        }));
    }

    fn act(self: Rc<Self>, world: &mut World, node: usize, dice: u64) {
        let what = dice % 5;
        let dice = dice / 5;
        match what {
            0 | 1 => self.join(world, node, dice),
            2 => self.leave(world, node, dice),
            3 => self.register(world, node, dice),
            _ => self.look(world, node, &group(dice)),
        }
    }

    /// Each comparison takes at most two questions and three answers.
    fn frames_at_rest(&self, nodes: u64, seconds: u64) -> u64 {
        nodes * (seconds / 10 + 1) * 5
    }

    fn settle(self: Rc<Self>, world: &mut World) {
        for node in world.live().collect::<Vec<_>>() {
            self.clone().join(world, node, node as u64);
        }
        let end = world.now() + EQUAL;
        while let Some((node, text)) = self.difference(world).or_else(|| disagreement(world)) {
            if world.now() >= end {
                let kind = ViolationKind::Undelivered;
                return world.report(Violation::new(kind, world.now(), Some(node), text));
            }
            world.run_for(Duration::from_secs(1));
        }
    }
}

impl Trial {
    /// Starts a process that joins a group. Some end by themselves.
    fn join(self: Rc<Self>, world: &mut World, node: usize, dice: u64) {
        let group = group(dice);
        let life = Duration::from_secs(dice / GROUPS % 20);
        let life = (!dice.is_multiple_of(5)).then_some(life);
        let Some(process) = world.spawn(node, Mayfly(life)) else { return };
        self.ask(world, node, (group, process), true);
    }

    /// Starts a process that registers a cluster name. Only the end of a run checks who has it.
    fn register(self: Rc<Self>, world: &mut World, node: usize, dice: u64) {
        let life = (!dice.is_multiple_of(5)).then(|| Duration::from_secs(dice / GROUPS % 20));
        let Some(process) = world.spawn(node, Mayfly(life)) else { return };
        let call = GroupCall::Register(group(dice), process);
        let server = server_of::<GroupServer>(world, node, &server_name());
        world.ask(node, &server, &call, Some(PATIENCE), move |world, reply| match reply {
            Ok(GroupReply::Done | GroupReply::Taken(_)) | Err(_) => {}
            other => broken(world, node, format!("a registration got the reply {other:?}")),
        });
    }

    fn leave(self: Rc<Self>, world: &mut World, node: usize, dice: u64) {
        let id = world.hosts()[node].name().id();
        let ledger = self.0.borrow();
        let here: Vec<_> = ledger.joined.iter().filter(|(_, it)| it.node == id).cloned().collect();
        drop(ledger);
        if let Some(entry) = here.get(dice as usize % here.len().max(1)) {
            self.ask(world, node, entry.clone(), false);
        }
    }

    fn ask(
        self: Rc<Self>,
        world: &mut World,
        node: usize,
        entry: (ProcessName, ProcessId),
        joins: bool,
    ) {
        let (group, process) = entry.clone();
        let call = match joins {
            true => GroupCall::Join(group, process),
            false => GroupCall::Leave(group, process),
        };
        self.0.borrow_mut().unsure.insert(entry.clone());
        let server = server_of::<GroupServer>(world, node, &server_name());
        world.ask(node, &server, &call, Some(PATIENCE), move |world, reply| match reply {
            Ok(GroupReply::Done) => {
                let mut ledger = self.0.borrow_mut();
                ledger.unsure.remove(&entry);
                match joins {
                    true => _ = ledger.joined.insert(entry),
                    false => _ = ledger.joined.remove(&entry),
                }
            }
            // A process of an earlier start of the node.
            Ok(GroupReply::NotHere) if !joins => {}
            Err(_) => {}
            other => broken(world, node, format!("a join or leave got the reply {other:?}")),
        });
    }

    /// Checks that a node knows its own processes at any time.
    fn look(self: Rc<Self>, world: &mut World, node: usize, group: &ProcessName) {
        let server = server_of::<GroupServer>(world, node, &server_name());
        let name = group.clone();
        let call = GroupCall::Processes(group.clone());
        world.ask(node, &server, &call, Some(PATIENCE), move |world, reply| {
            let Ok(GroupReply::Processes(found)) = reply else { return };
            let ledger = self.0.borrow();
            let own = self.expected(world, &[node], &name);
            let missing = own.into_iter().find(|process| {
                !found.contains(process) && !ledger.unsure.contains(&(name.clone(), *process))
            });
            drop(ledger);
            if let Some(process) = missing {
                broken(world, node, format!("{process:?} has joined {name} and is not in it"));
            }
        });
    }

    /// The live processes of these nodes that joined a group.
    fn expected(
        &self,
        world: &World,
        nodes: &[usize],
        group: &ProcessName,
    ) -> OrderedSet<ProcessId> {
        let alive = nodes.iter().flat_map(|node| world.processes(*node));
        let ledger = self.0.borrow();
        alive.filter(|process| ledger.joined.contains(&(group.clone(), *process))).collect()
    }

    /// Finds a node that does not know the processes of all nodes that it can reach.
    fn difference(&self, world: &mut World) -> Option<(usize, String)> {
        for group in (0..GROUPS).map(group) {
            let call = GroupCall::Processes(group.clone());
            let known = ask_all::<GroupServer>(world, &server_name(), &call, PATIENCE);
            let watched =
                ask_all::<Watcher>(world, &process_name(WATCHER), &group.clone(), PATIENCE);
            for part in broadcast::components(world) {
                let expected = self.expected(world, &part, &group);
                let unsure = |process: &ProcessId| {
                    self.0.borrow().unsure.contains(&(group.clone(), *process))
                };
                let sure = |found: &[ProcessId]| -> OrderedSet<ProcessId> {
                    found.iter().copied().filter(|process| !unsure(process)).collect()
                };
                let expected: OrderedSet<_> =
                    expected.into_iter().filter(|process| !unsure(process)).collect();
                for node in part {
                    let found = match known.get(&node) {
                        Some(GroupReply::Processes(found)) => sure(found),
                        other => return Some((node, format!("{group}: {other:?}"))),
                    };
                    let watched = watched.get(&node).map(|found| sure(found));
                    if found != expected || watched.as_ref() != Some(&expected) {
                        let text = format!(
                            "{group} has {expected:?}; the node knows {found:?}, and its watcher \
                             {watched:?}"
                        );
                        return Some((node, text));
                    }
                }
            }
        }
        None
    }
}

/// Finds a node that knows another holder of a cluster name than the first node that it can reach, or
/// one that does not exist.
fn disagreement(world: &mut World) -> Option<(usize, String)> {
    for name in (0..GROUPS).map(group) {
        let call = GroupCall::Whereis(name.clone());
        let known = ask_all::<GroupServer>(world, &server_name(), &call, PATIENCE);
        for part in broadcast::components(world) {
            let alive = part.iter().flat_map(|node| world.processes(*node));
            let alive: OrderedSet<ProcessId> = alive.collect();
            let first = part.first().and_then(|first| known.get(first));
            for node in &part {
                let wrong = match known.get(node) {
                    Some(GroupReply::Taken(holder)) => !alive.contains(holder),
                    other => other != Some(&GroupReply::Free),
                };
                if wrong || known.get(node) != first {
                    let text = format!("{name} belongs to {:?}, or {first:?}", known.get(node));
                    return Some((*node, text));
                }
            }
        }
    }
    None
}

/// A process that does nothing, and may end after a while.
#[derive(Debug)]
struct Mayfly(Option<Duration>);

impl Actor for Mayfly {
    fn start(&mut self, cx: &mut ActorContext<'_>) {
        if let Some(life) = self.0 {
            cx.send_after(life, cx.me(), Vec::new().into());
        }
    }

    fn handle(&mut self, cx: &mut ActorContext<'_>, input: Input) {
        if let Input::Signal(Signal::Timer { .. }) = input {
            cx.end(ExitReason::Normal);
        }
    }
}

/// The name of the watcher on each node.
const WATCHER: &str = "watcher";

/// Follows the changes of all groups, and tells the processes that it knows.
#[derive(Debug, Default)]
struct Watcher {
    asked: Vec<(ProcessName, Pending<GroupReply>)>,
    joined: OrderedSet<(ProcessName, ProcessId)>,
}

impl Protocol for Watcher {
    type Call = ProcessName;
    type Reply = Vec<ProcessId>;
    type Cast = ();
}

impl GenServer for Watcher {
    type Continue = ();

    fn init(&mut self, cx: &mut ActorContext<'_>) -> Init<Self> {
        let server = ServerRef::<GroupServer>::named(cx.me().node, server_name());
        for group in (0..GROUPS).map(group) {
            let call = GroupCall::Watch(group.clone(), cx.me());
            let pending = server.call(cx, &call, None);
            self.asked.extend(pending.map(|pending| (group, pending)));
        }
        Init::Run(Next::Wait)
    }

    fn handle_call(
        &mut self,
        group: ProcessName,
        _: Caller<Vec<ProcessId>>,
        _: &mut ActorContext<'_>,
    ) -> CallResult<Self> {
        let joined = self.joined.iter().filter(|(other, _)| *other == group);
        CallResult::reply(joined.map(|(_, process)| *process).collect())
    }

    fn handle_cast(&mut self, (): (), _: &mut ActorContext<'_>) -> Next<Self> {
        Next::Wait
    }

    fn handle_info(&mut self, info: Info, _: &mut ActorContext<'_>) -> Next<Self> {
        match info {
            Info::Message { payload, .. } => {
                if let Ok(GroupChange { group, process, joined }) = read_whole(&payload) {
                    match joined {
                        true => self.joined.insert((group, process)),
                        false => self.joined.remove(&(group, process)),
                    };
                }
            }
            Info::Signal(signal) => {
                let answered = |(group, pending): &(ProcessName, Pending<GroupReply>)| {
                    Some((group.clone(), pending.answer(&signal)?))
                };
                if let Some((group, Ok(GroupReply::Processes(found)))) =
                    self.asked.iter().find_map(answered)
                {
                    self.joined.extend(found.into_iter().map(|process| (group.clone(), process)));
                }
            }
        }
        Next::Wait
    }
}
