//! Queries about lease holders, which a node needs when it leaves its cluster, and an endpoint when
//! it runs its processes.

use alloc::vec::Vec;

use crate::interface::{Context, Transport};
use crate::processes::Processes;
use crate::types::{ExitReason, Instant, ProcessName, Serial};

impl Processes {
    /// Returns the processes that hold a lease, ascending.
    pub(crate) fn holders(&self) -> Vec<Serial> {
        let mut holders: Vec<_> = self.leasing.deadlines.keys().map(|(it, _)| *it).collect();
        holders.dedup();
        holders
    }

    /// Whether an application process holds a lease.
    pub(crate) fn is_holder(&self, process: Serial) -> bool {
        self.leasing.len() > 0
            && self.registry.running.get(&process).is_some_and(|it| !it.is_helper)
            && self.leasing.names_of(process).next().is_some()
    }

    /// When a holder is killed unless its lease is renewed. `None` if it does not hold the lease.
    pub(crate) fn kill_time(&self, holder: Serial, name: ProcessName) -> Option<Instant> {
        self.leasing.deadlines.get(&(holder, name)).copied()
    }

    /// Whether a shard of keyed servers holds a lease. No other helper of the library holds one.
    pub(crate) fn has_shards(&self) -> bool {
        let is_helper =
            |holder| self.registry.running.get(holder).is_some_and(|process| process.is_helper);
        self.leasing.deadlines.keys().any(|(holder, _)| is_helper(holder))
    }

    /// Sends a process the `Shutdown` exit signal from its node.
    pub(crate) fn ask_to_end(
        &mut self,
        cx: &mut Context<'_>,
        transport: &mut impl Transport,
        process: Serial,
    ) {
        let node = self.id(cx, Serial::NODE);
        self.on_exit_signal(cx, transport, node, process, &ExitReason::Shutdown);
    }
}
