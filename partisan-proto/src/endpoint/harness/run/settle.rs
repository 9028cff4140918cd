//! Makes sure that honest nodes are joined and have their servers, before and after the faults.

use super::{Run, SECOND};
use crate::endpoint::EndpointEvent;
use crate::endpoint::harness::HarnessError;
use crate::endpoint::harness::honest::NODES;
use crate::services::groups::NAME_LOST;
use crate::types::{Duration, ExitReason};

/// How long the nodes run undisturbed. It exceeds the default timeouts of calls and of failure detection.
pub(super) const QUIET_TIME: Duration = Duration::from_secs(15);
/// How often the cluster is repaired before a run fails.
const MAX_REPAIRS: usize = 20;

impl Run<'_> {
    pub(super) fn check_start(&mut self) -> Result<(), HarnessError> {
        self.lasting = self.servers().filter(|server| !self.is_missing(*server)).collect();
        let mut programs = self
            .lasting
            .iter()
            .filter(|(_, it)| !self.is_unnamed[*it])
            .map(|(_, it)| &self.harness.programs[*it]);
        if let Some(program) = programs.find(|program| program.is_supervised_server) {
            let reason = ExitReason::from_text("no child has this name; set `ChildSpec::name`");
            return Err(HarnessError::NotStarted { name: program.name.clone(), reason });
        }

        match self.servers().find(|server| self.has_failed(*server)) {
            Some(server) => Err(self.not_started(server)),
            None if self.is_joined() => Ok(()),
            None => Err(HarnessError::NotConnected),
        }
    }

    /// Repairs the cluster until it has stayed joined for [`QUIET_TIME`], and has all its servers.
    pub(super) fn settle(&mut self) -> Result<(), HarnessError> {
        let mut has_restarted = [false; NODES];
        for _ in 0..MAX_REPAIRS {
            let was_joined = self.is_joined();
            if !was_joined {
                (1..self.nodes.len()).for_each(|node| self.join(node, 0));
            }
            for span in [QUIET_TIME, SECOND / 10] {
                self.respawn_exited();
                self.wait(span);
            }

            // A server that ends by itself after a restart too is only idle.
            let needs_repair = |server @ (node, _): (usize, usize)| {
                self.is_missing(server) && (!has_restarted[node] || self.has_failed(server))
            };
            match self.lasting.iter().copied().find(|server| needs_repair(*server)) {
                Some(server @ (node, _)) if has_restarted[node] => {
                    return Err(self.not_started(server));
                }
                // Its supervisor does not restart it, or what it has left behind keeps it from starting.
                Some((node, _)) => {
                    has_restarted[node] = true;
                    self.restart(node)?;
                }
                None if was_joined && self.is_joined() => return Ok(()),
                None => {}
            }
        }
        Err(HarnessError::NotConnected)
    }

    pub(super) fn respawn_exited(&mut self) {
        for (node, program) in self.servers() {
            if !self.network[node].is_alive(self.nodes[node].programs[program].serial)
                && let Ok(process) = self.spawn(node, program)
            {
                self.nodes[node].programs[program] = process;
            }
        }
    }

    /// Each pair of a node and a program.
    fn servers(&self) -> impl Iterator<Item = (usize, usize)> + use<> {
        let programs = self.harness.programs.len();
        (0..self.nodes.len())
            .flat_map(move |node| (0..programs).map(move |program| (node, program)))
    }

    fn is_missing(&self, (node, program): (usize, usize)) -> bool {
        self.network[node].node().whereis(&self.harness.programs[program].name).is_none()
    }

    /// Two sessions connect three nodes, and a full mesh has all three.
    fn is_joined(&self) -> bool {
        let pairs = [(0, 1), (0, 2), (1, 2)].into_iter();
        let sessions = pairs
            .filter(|&(one, other)| self.is_connected(one, other) && self.is_connected(other, one));
        let is_mesh = self.harness.manager.is_none()
            && self.network[0].node().config().manager.is_full_mesh();
        sessions.count() >= 2 + usize::from(is_mesh)
    }

    fn has_failed(&self, (node, program): (usize, usize)) -> bool {
        // A singleton runs on only one of the nodes.
        let name_lost = ExitReason::shutdown_with(NAME_LOST.as_bytes());
        self.exit_reason(node, program)
            .is_some_and(|it| !it.is_normal() && Some(it) != name_lost.as_ref())
    }

    fn exit_reason(&self, node: usize, program: usize) -> Option<&ExitReason> {
        let spawned = self.nodes[node].programs[program];
        self.network.peek_events(node).iter().find_map(|event| match event {
            EndpointEvent::Ended { process, reason } if *process == spawned => Some(reason),
            _ => None,
        })
    }

    fn not_started(&self, (node, program): (usize, usize)) -> HarnessError {
        let name = self.harness.programs[program].name.clone();
        let reason = self.exit_reason(node, program).cloned().unwrap_or(ExitReason::NoProcess);
        HarnessError::NotStarted { name, reason }
    }
}
