//! The workload for process groups ([`groups`](partisan_proto::processes::groups) in
//! `partisan-proto`): simulated users, and checks of the guarantees.

use std::cell::RefCell;
use std::rc::Rc;

use partisan_proto::driver::host::Service;
use partisan_proto::internals::types::ordered::OrderedSet;
use partisan_proto::processes::behaviour::{
    CallResult, Caller, GenServer, Info, Init, Next, Pending, Protocol, ServerProcess, ServerRef,
};
use partisan_proto::processes::groups::{
    GROUP_SERVER, GroupCall, GroupChange, GroupReply, GroupServer,
};
use partisan_proto::processes::{Actor, ActorContext, Input};
use partisan_proto::types::read_whole;
use partisan_proto::{Duration, ExitReason, ProcessId, ProcessName, Signal};

use super::{Application, ask_all, broken, process, process_name, server_of};
use crate::check::{Violation, ViolationKind, broadcast};
use crate::world::World;

/// The number of groups. There are few, so that many processes share each one.
const GROUPS: u64 = 3;
/// How long a user waits for a reply.
const CALL_TIMEOUT: Duration = Duration::from_secs(5);
/// How long group membership may take to converge after all faults have healed. A node declares an
/// unreachable node dead after at most 180 s.
const CONVERGENCE_TIMEOUT: Duration = Duration::from_secs(200);

/// Process groups under test.
#[derive(Debug, Default)]
pub struct Trial(RefCell<Ledger>);

/// A record of the users' operations.
#[derive(Debug, Default)]
struct Ledger {
    /// The processes that joined, by group.
    joined: OrderedSet<(ProcessName, ProcessId)>,
    /// The entries whose last request has no reply, so that its outcome is unknown.
    unacknowledged: OrderedSet<(ProcessName, ProcessId)>,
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

    fn act(self: Rc<Self>, world: &mut World, node: usize, random: u64) {
        let what = random % 5;
        let random = random / 5;
        match what {
            0 | 1 => self.join(world, node, random),
            2 => self.leave(world, node, random),
            3 => self.register(world, node, random),
            _ => self.check_local_members(world, node, &group(random)),
        }
    }

    /// Each anti-entropy exchange takes at most two requests and three replies.
    fn frames_at_rest(&self, nodes: u64, seconds: u64) -> u64 {
        nodes * (seconds / 10 + 1) * 5
    }

    fn settle(self: Rc<Self>, world: &mut World) {
        for node in world.live().collect::<Vec<_>>() {
            self.clone().join(world, node, node as u64);
        }
        let end = world.now() + CONVERGENCE_TIMEOUT;
        while let Some((node, text)) =
            self.find_group_divergence(world).or_else(|| find_name_conflict(world))
        {
            if world.now() >= end {
                let kind = ViolationKind::Undelivered;
                return world.report(Violation::new(kind, world.now(), Some(node), text));
            }
            world.run_for(Duration::from_secs(1));
        }
    }
}

impl Trial {
    /// Starts a process that joins a group. Most of these processes exit after a while.
    fn join(self: Rc<Self>, world: &mut World, node: usize, random: u64) {
        let group = group(random);
        let lifetime = Duration::from_secs(random / GROUPS % 20);
        let lifetime = (!random.is_multiple_of(5)).then_some(lifetime);
        let Some(process) = world.spawn(node, IdleProcess(lifetime)) else { return };
        let joins = true;
        self.join_or_leave(world, node, (group, process), joins);
    }

    /// Starts a process that registers a cluster name. Only the final check verifies the holder.
    fn register(self: Rc<Self>, world: &mut World, node: usize, random: u64) {
        let lifetime =
            (!random.is_multiple_of(5)).then(|| Duration::from_secs(random / GROUPS % 20));
        let Some(process) = world.spawn(node, IdleProcess(lifetime)) else { return };
        let call = GroupCall::Register(group(random), process);
        let server = server_of::<GroupServer>(world, node, &server_name());
        world.ask(node, &server, &call, Some(CALL_TIMEOUT), move |world, reply| match reply {
            Ok(GroupReply::Done | GroupReply::Taken(_)) | Err(_) => {}
            other => broken(world, node, format!("a registration got the reply {other:?}")),
        });
    }

    /// Ends one of the group memberships on `node`, chosen by `random`.
    fn leave(self: Rc<Self>, world: &mut World, node: usize, random: u64) {
        let id = world.hosts()[node].name().id();
        let ledger = self.0.borrow();
        let here: Vec<_> = ledger.joined.iter().filter(|(_, it)| it.node == id).cloned().collect();
        drop(ledger);

        if let Some(entry) = here.get((random % here.len().max(1) as u64) as usize) {
            let joins = false;
            self.join_or_leave(world, node, entry.clone(), joins);
        }
    }

    fn join_or_leave(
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
        self.0.borrow_mut().unacknowledged.insert(entry.clone());

        let server = server_of::<GroupServer>(world, node, &server_name());
        world.ask(node, &server, &call, Some(CALL_TIMEOUT), move |world, reply| match reply {
            Ok(GroupReply::Done) => {
                let mut ledger = self.0.borrow_mut();
                ledger.unacknowledged.remove(&entry);
                match joins {
                    true => _ = ledger.joined.insert(entry),
                    false => _ = ledger.joined.remove(&entry),
                }
            }
            // The process belongs to an earlier incarnation of the node.
            Ok(GroupReply::NotHere) if !joins => {}
            // The entry stays in `unacknowledged`, because the outcome is unknown.
            Err(_) => {}
            other => broken(world, node, format!("a join or leave got the reply {other:?}")),
        });
    }

    /// Checks that a node's view of a group includes all its local members, even during faults.
    fn check_local_members(self: Rc<Self>, world: &mut World, node: usize, group: &ProcessName) {
        let server = server_of::<GroupServer>(world, node, &server_name());
        let name = group.clone();
        let call = GroupCall::Processes(group.clone());
        world.ask(node, &server, &call, Some(CALL_TIMEOUT), move |world, reply| {
            let Ok(GroupReply::Processes(found)) = reply else { return };
            let ledger = self.0.borrow();
            let local_members = self.expected(world, &[node], &name);
            let missing = local_members.into_iter().find(|process| {
                !found.contains(process)
                    && !ledger.unacknowledged.contains(&(name.clone(), *process))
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

    /// Finds a node whose view of a group differs from the members in its connected component.
    fn find_group_divergence(&self, world: &mut World) -> Option<(usize, String)> {
        for group in (0..GROUPS).map(group) {
            let call = GroupCall::Processes(group.clone());
            let known = ask_all::<GroupServer>(world, &server_name(), &call, CALL_TIMEOUT);
            let watched =
                ask_all::<Watcher>(world, &process_name(WATCHER), &group.clone(), CALL_TIMEOUT);

            for component in broadcast::components(world) {
                let expected = self.expected(world, &component, &group);
                // A process whose last request has an unknown outcome may or may not be a member.
                let is_unacknowledged = |process: &ProcessId| {
                    self.0.borrow().unacknowledged.contains(&(group.clone(), *process))
                };
                let acknowledged = |found: &[ProcessId]| -> OrderedSet<ProcessId> {
                    found.iter().copied().filter(|process| !is_unacknowledged(process)).collect()
                };
                let expected: OrderedSet<_> =
                    expected.into_iter().filter(|process| !is_unacknowledged(process)).collect();

                for node in component {
                    let found = match known.get(&node) {
                        Some(GroupReply::Processes(found)) => acknowledged(found),
                        other => return Some((node, format!("{group}: {other:?}"))),
                    };
                    let watched = watched.get(&node).map(|found| acknowledged(found));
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

/// Finds a node that disagrees with the first node of its connected component on the holder of a
/// cluster name, or that reports a holder that is not alive there.
fn find_name_conflict(world: &mut World) -> Option<(usize, String)> {
    for name in (0..GROUPS).map(group) {
        let call = GroupCall::Whereis(name.clone());
        let known = ask_all::<GroupServer>(world, &server_name(), &call, CALL_TIMEOUT);
        for component in broadcast::components(world) {
            let alive = component.iter().flat_map(|node| world.processes(*node));
            let alive: OrderedSet<ProcessId> = alive.collect();
            let first = component.first().and_then(|first| known.get(first));
            for node in &component {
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

/// A process that does nothing, and exits after the given time, if there is one.
#[derive(Debug)]
struct IdleProcess(Option<Duration>);

impl Actor for IdleProcess {
    fn start(&mut self, cx: &mut ActorContext<'_>) {
        if let Some(lifetime) = self.0 {
            cx.send_after(lifetime, cx.me(), Vec::new().into());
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

/// Watches all groups for changes, and replies to calls with the members that it has tracked.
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
