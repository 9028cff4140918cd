//! Records which process had which registered name, and when a name was free.

use partisan_proto::internals::types::ordered::{OrderedMap, OrderedSet};
use partisan_proto::types::Ticket;
use partisan_proto::{Command, Event, NodeId, ProcessId, ProcessName};

use super::{id, local};
use crate::world::{Step, World};

/// The registered names on all nodes, derived from the commands and the replies to them.
#[derive(Debug, Default)]
pub(super) struct Names {
    /// The commands that have no reply yet.
    pending: OrderedMap<(usize, Ticket), NameCommand>,
    /// The process that has the name, and since which step.
    held: OrderedMap<(NodeId, ProcessName), (ProcessId, u64)>,
    /// All processes that ever had the name.
    holders: OrderedSet<(NodeId, ProcessName, ProcessId)>,
}

#[derive(Debug)]
enum NameCommand {
    Register(ProcessName, ProcessId),
    Unregister(NodeId, ProcessName),
}

impl Names {
    /// Records a command that a node got.
    pub(super) fn on_command(&mut self, step: &Step<'_>, world: &World) {
        let Some(Event::Command { ticket, command }) = step.told else {
            return;
        };
        let pending = match command {
            Command::Spawn { process, options } => {
                let process = local(world, step.node, *process);
                options.name.clone().map(|name| NameCommand::Register(name, process))
            }
            Command::Register { name, process } => {
                Some(NameCommand::Register(name.clone(), local(world, step.node, *process)))
            }
            Command::Unregister(name) => {
                Some(NameCommand::Unregister(id(world, step.node), name.clone()))
            }
            _ => None,
        };
        self.pending.extend(pending.map(|pending| ((step.node, *ticket), pending)));
    }

    /// Handles the reply to a command.
    pub(super) fn on_reply(&mut self, ticket: (usize, Ticket), done: bool, step: u64) {
        match self.pending.remove(&ticket).filter(|_| done) {
            Some(NameCommand::Register(name, process)) => {
                self.holders.insert((process.node, name.clone(), process));
                self.held.insert((process.node, name), (process, step));
            }
            Some(NameCommand::Unregister(node, name)) => _ = self.held.remove(&(node, name)),
            None => {}
        }
    }

    /// Frees the names of a process that has exited.
    pub(super) fn end(&mut self, process: ProcessId) {
        self.held.retain(|_, (holder, _)| *holder != process);
    }

    /// Drops the pending commands of a node that has crashed.
    pub(super) fn on_crash(&mut self, node: usize) {
        self.pending.retain(|(owner, _), _| *owner != node);
    }

    /// Whether the name is free.
    pub(super) fn is_free(&self, node: NodeId, name: &ProcessName) -> bool {
        !self.held.contains_key(&(node, name.clone()))
    }

    /// Whether the name was free at some time since this step.
    pub(super) fn was_free_since(&self, node: NodeId, name: &ProcessName, step: u64) -> bool {
        let held = self.held.get(&(node, name.clone()));
        held.is_none_or(|(_, since)| *since >= step)
    }

    /// All processes that ever had the name.
    pub(super) fn holders(
        &self,
        node: NodeId,
        name: &ProcessName,
    ) -> impl Iterator<Item = ProcessId> {
        let all = self.holders.iter();
        let named = all.filter(move |(of, held, _)| *of == node && held == name);
        named.map(|(_, _, process)| *process)
    }
}
