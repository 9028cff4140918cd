//! Tracks the processes of all nodes: their names, and how to interpret their messages.

use std::collections::VecDeque;

use partisan_proto::config::BroadcastConfig;
use partisan_proto::driver::host::Service;
use partisan_proto::internals::host::is_service;
use partisan_proto::internals::types::ordered::OrderedMap;
use partisan_proto::processes::Actor;
use partisan_proto::processes::description::Description;
use partisan_proto::types::{HandlerId, HandlerName, Serial};
use partisan_proto::wire::{Destination, ProcessAt, ServerAt};
use partisan_proto::{Config, ExitReason, Incarnation, NodeId, ProcessId, ProcessName};

use crate::picture::sequence::Category;
use crate::services::service_faults::BULK_SINK;

/// How many exited processes stay known, so that late messages to them can still be labeled.
const MAX_EXITED: usize = 4_096;

#[derive(Debug, Default)]
pub(super) struct Processes {
    /// The incarnation of each running node.
    incarnations: OrderedMap<NodeId, Incarnation>,
    known: OrderedMap<ProcessId, Receiver>,
    names: OrderedMap<(NodeId, String), ProcessId>,
    ended: VecDeque<ProcessId>,
    handlers: OrderedMap<HandlerId, String>,
}

/// A process, a mailbox, a function or a broadcast handler.
#[derive(Clone, Debug)]
pub(super) struct Receiver {
    pub(super) name: String,
    pub(super) description: Description,
}

impl Receiver {
    /// A receiver of which only the name is known.
    pub(super) fn named(name: &str) -> Self {
        Self::new(name, Description::default())
    }

    fn new(name: &str, description: Description) -> Self {
        // The names of a library server's functions start with the name of that server.
        let is_helper = Service::NAMES.iter().any(|server| name.starts_with(server));
        let is_library = is_service(name) || is_helper || name == BULK_SINK;
        let description = if is_library { description.of_library() } else { description };
        Self { name: name.to_owned(), description }
    }
}

impl Processes {
    pub(super) fn on_node_started(&mut self, node: NodeId, birth: Incarnation, config: &Config) {
        self.incarnations.insert(node, birth);
        let always = Service::NAMES.iter().chain(&[BroadcastConfig::DEFAULT_HANDLER]);
        let always = always.filter_map(|name| HandlerName::new(name).ok());
        for name in always.chain(config.broadcast.handlers.keys().cloned()) {
            self.handlers.insert(HandlerId::of(&name), name.as_str().to_owned());
        }
    }

    pub(super) fn on_node_down(&mut self, node: NodeId) {
        let birth = self.incarnations.remove(&node);
        let is_gone = |process: &&ProcessId| (process.node, Some(process.birth)) == (node, birth);
        let gone: Vec<_> = self.known.keys().filter(is_gone).copied().collect();
        gone.into_iter().for_each(|process| self.schedule_eviction(process));
    }

    /// Whether a node is running with this incarnation.
    pub(super) fn is_running(&self, node: NodeId, birth: Incarnation) -> bool {
        self.incarnations.get(&node) == Some(&birth)
    }

    /// Registers a process. Returns the text of its start event, if reports show one.
    pub(super) fn on_spawned(&mut self, process: ProcessId, actor: &dyn Actor) -> Option<String> {
        if !self.is_running(process.node, process.birth) {
            return None;
        }
        let receiver = Receiver::new(&short_label(&actor.label(), process), actor.describe());
        let start = receiver.description.start().map(|start| format!("{} {start}", receiver.name));
        self.known.insert(process, receiver);
        start
    }

    pub(super) fn on_named(&mut self, node: NodeId, name: &ProcessName, holder: Option<Serial>) {
        let key = (node, name.as_str().to_owned());
        // Reserved names are aliases, of which a process may have many.
        match holder.filter(|_| !name.is_reserved()).and_then(|it| self.id(node, it)) {
            Some(process) => {
                let description = self.of_id(process).description;
                self.known.insert(process, Receiver::new(name.as_str(), description));
                self.names.insert(key, process);
            }
            None => _ = self.names.remove(&key),
        }
    }

    /// Handles the exit of a process. Returns the exit event if reports show one: for a normal exit
    /// if they showed the start, and for every abnormal exit of an application process.
    pub(super) fn on_exited(
        &mut self,
        process: ProcessId,
        reason: &ExitReason,
    ) -> Option<(Category, String)> {
        if !self.is_running(process.node, process.birth) {
            return None;
        }
        let Receiver { name, description } = self.of_id(process);
        if self.known.contains_key(&process) {
            self.schedule_eviction(process);
        }
        match reason.is_orderly() {
            true => description.start().map(|_| (Category::Change, format!("{name} ends"))),
            false if description.is_library() => None,
            false => Some((Category::Error, format!("{name} ends: {reason}"))),
        }
    }

    /// Looks up a process by its serial number in the current incarnation of `node`.
    pub(super) fn of_serial(&self, node: NodeId, serial: Serial) -> Receiver {
        self.id(node, serial).map_or_else(|| unknown(serial), |process| self.of_id(process))
    }

    pub(super) fn of_id(&self, process: ProcessId) -> Receiver {
        self.known.get(&process).cloned().unwrap_or_else(|| unknown(process.serial))
    }

    pub(super) fn at(&self, node: NodeId, ProcessAt { birth, serial }: ProcessAt) -> Receiver {
        self.of_id(ProcessId { node, birth, serial })
    }

    pub(super) fn of_name(&self, node: NodeId, name: &str) -> Receiver {
        let process = self.names.get(&(node, name.to_owned()));
        let known = process.and_then(|process| self.known.get(process));
        Receiver::new(name, known.map(|it| it.description.clone()).unwrap_or_default())
    }

    pub(super) fn of_destination(&self, node: NodeId, destination: &Destination) -> Receiver {
        match destination {
            Destination::Process(process) => self.at(node, *process),
            other => self.of_name(node, other.as_name().unwrap_or("inbox")),
        }
    }

    pub(super) fn of_server(&self, node: NodeId, server: &ServerAt) -> Receiver {
        match server {
            ServerAt::Process(process) => self.at(node, *process),
            ServerAt::Name(name) => self.of_name(node, name.as_str()),
            ServerAt::Function(name) if name.is_reserved() => {
                Receiver::new(name.as_str(), Description::library())
            }
            ServerAt::Function(name) => Receiver::named(name.as_str()),
        }
    }

    pub(super) fn of_handler(&self, handler: HandlerId) -> Receiver {
        Receiver::named(self.handlers.get(&handler).map_or("an unknown handler", String::as_str))
    }

    fn id(&self, node: NodeId, serial: Serial) -> Option<ProcessId> {
        Some(ProcessId { node, birth: *self.incarnations.get(&node)?, serial })
    }

    /// Queues an exited process, and forgets the oldest one beyond `MAX_EXITED`.
    fn schedule_eviction(&mut self, process: ProcessId) {
        self.ended.push_back(process);
        if self.ended.len() > MAX_EXITED
            && let Some(oldest) = self.ended.pop_front()
            && let Some(Receiver { name, .. }) = self.known.remove(&oldest)
        {
            let key = (oldest.node, name);
            // Another process may have taken the name since.
            if self.names.get(&key) == Some(&oldest) {
                self.names.remove(&key);
            }
        }
    }
}

fn unknown(serial: Serial) -> Receiver {
    Receiver::named(&format!("process#{}", serial.0))
}

/// Shortens the default label, a full type path, to the type name and the serial number.
fn short_label(label: &str, process: ProcessId) -> String {
    let path = label.split('<').next().unwrap_or_default();
    match path.rsplit_once("::") {
        Some((_, name)) if !path.contains([' ', '/']) => format!("{name}#{}", process.serial.0),
        _ => label.to_owned(),
    }
}
