//! Temporary names of processes.

use alloc::format;

use serde::{Deserialize, Serialize};

use super::Lane;
use crate::types::{Incarnation, ProcessId, ProcessName, Serial, Target};

/// A temporary name of a process (`alias/0`).
///
/// The process can revoke the alias. Messages that are sent to the name after that are dropped
/// and counted, like messages to any unregistered name.
///
/// The name is `partisan.alias.` with three numbers. Messages, calls and monitors can use it like
/// any other name. No two aliases of a node ever have the same name, even after a restart. Each
/// alias counts toward `processes.max_names`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Alias {
    /// The process to which the name belongs.
    pub process: ProcessId,
    /// The number that the process gave to the alias. An alias that belongs to a monitor has the
    /// monitor's number.
    pub number: u64,
}

impl Alias {
    /// The name.
    #[must_use]
    pub fn name(&self) -> ProcessName {
        Self::name_of(self.process.birth, self.process.serial, self.number)
    }

    pub(crate) fn name_of(birth: Incarnation, process: Serial, number: u64) -> ProcessName {
        let text = format!("{}alias.{birth}.{}.{number}", ProcessName::RESERVED, process.0);
        // The text has only letters, digits and dots, and is short.
        ProcessName::new(&text).expect("the short plain name is valid")
    }
}

impl From<Alias> for Target {
    fn from(alias: Alias) -> Self {
        Self::Name(alias.process.node, alias.name())
    }
}

/// Options for monitoring a process (the options of `monitor/3`).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MonitorOptions {
    /// The lane that carries the `Down` signal.
    pub lane: Lane,
    /// A tag that the monitoring process chooses, which the `Down` signal contains
    /// (`{tag, Term}`).
    pub tag: u64,
    /// Whether to create an alias with the number of the monitor, and how long it lasts.
    pub alias: Option<AliasUntil>,
}

/// The lifetime of an [`Alias`] that belongs to a monitor. An alias also expires when its process
/// revokes it or exits.
///
/// There is no variant for Erlang's `reply_demonitor`, an alias that expires with the first reply,
/// because a call already behaves that way: it completes with the first reply, or when the server
/// exits. See [`call`](crate::processes::call).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[cfg_attr(feature = "arbitrary", derive(arbitrary::Arbitrary))]
pub enum AliasUntil {
    /// Until the process revokes it (`explicit_unalias`).
    TakenBack,
    /// Until the monitor fires or is removed (`demonitor`).
    MonitorEnds,
}
