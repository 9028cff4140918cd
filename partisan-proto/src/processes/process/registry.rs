//! The running processes of a node, and their names.

use crate::interface::declaration::is_service;
use crate::types::ordered::{OrderedMap, OrderedSet};
use crate::types::{Incarnation, ProcessName, Serial};
use crate::wire::{ProcessAt, TargetAt};

/// Which processes run, and under which names.
#[derive(Debug, Hash)]
pub(super) struct Registry {
    /// The incarnation of this node when it started. Process identifiers keep it.
    pub(super) birth: Incarnation,
    pub(super) running: OrderedMap<Serial, Process>,
    pub(super) names: OrderedMap<ProcessName, Serial>,
}

#[derive(Debug, Default, Hash)]
pub(super) struct Process {
    /// Registered names and aliases.
    pub(super) names: OrderedSet<ProcessName>,
    /// The numbers of the aliases that end with the monitor of the same number.
    pub(super) aliases: OrderedSet<u64>,
    pub(super) trap_exit: bool,
    /// The process that has spawned this one with a link.
    pub(super) parent: Option<Serial>,
    /// Whether this is a *helper*: a process that a library server has spawned with a monitor, such
    /// as a forwarder or a shard.
    pub(super) is_helper: bool,
}

impl Process {
    fn is_library_server(&self) -> bool {
        self.names.iter().any(|name| is_service(name.as_str()))
    }
}

impl Registry {
    pub(super) fn new(birth: Incarnation) -> Self {
        Self { birth, running: OrderedMap::new(), names: OrderedMap::new() }
    }

    /// Resolves a local target to a running process.
    pub(super) fn resolve(&self, target: &TargetAt) -> Option<Serial> {
        let serial = match target {
            TargetAt::Process(ProcessAt { birth, serial }) => {
                Some(*serial).filter(|_| *birth == self.birth)
            }
            TargetAt::Name(name) => self.names.get(name).copied(),
        };
        serial.filter(|serial| self.running.contains_key(serial))
    }

    /// Whether a process is a library server or one of its helpers. These have their own limits, so
    /// their monitors and timers do not compete with those of the application.
    pub(super) fn is_of_library(&self, serial: Serial) -> bool {
        self.running.get(&serial).is_some_and(|it| it.is_helper || it.is_library_server())
    }

    pub(super) fn is_library_server(&self, serial: Serial) -> bool {
        self.running.get(&serial).is_some_and(Process::is_library_server)
    }

    pub(super) fn is_helper(&self, serial: Serial) -> bool {
        self.running.get(&serial).is_some_and(|process| process.is_helper)
    }
}
