//! The programs that run on a simulated machine, and the machine's wall clock.

use std::any::Any;
use std::fmt::Debug;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use partisan_proto::NodeId;
use tokio::task::AbortHandle;

use super::{SimulatedNetwork, State};

/// The wall-clock time at which every simulated network begins, in milliseconds.
const START_MILLIS: u64 = 1_700_000_000_000;

/// A handle with which the simulator aborts a node. The handle must not keep the node running.
pub(crate) trait Program: Any + Debug + Send + Sync {
    /// Aborts the node without waiting for it to stop.
    fn abort(&self);

    fn has_ended(&self) -> bool;
}

/// For a node that stops when a single task is aborted.
impl Program for AbortHandle {
    fn abort(&self) {
        Self::abort(self);
    }

    fn has_ended(&self) -> bool {
        self.is_finished()
    }
}

impl SimulatedNetwork {
    /// The wall clock of a node's machine. Use it in place of `SystemTime::now`. A server reads it
    /// with `time_of_day` of its context.
    #[must_use]
    pub fn wall_clock(&self, node: NodeId) -> SystemTime {
        UNIX_EPOCH + Duration::from_millis(self.0.lock().wall_millis(node))
    }

    /// Sets the wall clock of a node's machine. It keeps running from that time, across restarts
    /// too. A node reads it at startup to choose its incarnation. Timers are not affected. Leases
    /// treat a forward jump as a [suspend](SimulatedNetwork::suspend).
    pub fn set_wall_clock(&self, node: NodeId, time: SystemTime) {
        let wanted = time.duration_since(UNIX_EPOCH).unwrap_or_default().as_millis();
        let mut state = self.0.lock();
        let jump = i64::try_from(wanted).unwrap_or(i64::MAX) - state.wall_millis(node) as i64;
        let host = state.host(node);
        host.clock_offset = host.clock_offset.saturating_add(jump);
    }

    /// The wall-clock time in milliseconds for a node that starts. Each start adds a millisecond,
    /// so that two starts at one instant differ.
    pub(in crate::io) fn millis(&self, node: NodeId) -> u64 {
        let mut state = self.0.lock();
        state.starts += 1;
        state.wall_millis(node) + state.starts
    }

    /// Registers a program that has started on a node's machine.
    pub(in crate::io) fn on_start(&self, node: NodeId, program: Arc<dyn Program>) {
        // Call `has_ended` without holding the lock, because a program may use the network.
        let mut programs = self.programs(node);
        programs.retain(|program| !program.has_ended());
        programs.push(program);
        self.0.lock().host(node).programs = programs;
    }

    /// The programs of a node's machine, in the order of their starts.
    pub(crate) fn programs(&self, node: NodeId) -> Vec<Arc<dyn Program>> {
        self.0.lock().host(node).programs.clone()
    }
}

impl State {
    pub(super) fn wall_millis(&mut self, node: NodeId) -> u64 {
        let now = START_MILLIS + self.began.elapsed().as_millis() as u64;
        now.saturating_add_signed(self.host(node).clock_offset).min(i64::MAX as u64)
    }
}
