//! Ends the suspended process of a remote spawn whose future was dropped.
//!
//! Only the reply says which process that is. So the request is not canceled: a task waits for the
//! reply in the caller's place, and kills the process. The
//! process has neither run nor been linked or monitored, so the caller gets no signal.

use partisan_proto::{ExitReason, NodeId, ProcessId, ProcessName};

use crate::api::Node;
use crate::api::calls::{RequestError, RequestHandle};

/// A guard for a remote spawn that has been requested, but not released.
pub(super) struct HeldSpawn<'a> {
    node: &'a Node,
    /// The node of the process, and the name that it has there.
    place: (NodeId, Option<ProcessName>),
    /// `None` if there is no process to end.
    progress: Option<Progress>,
}

enum Progress {
    Requested(RequestHandle<ProcessId>),
    Spawned(ProcessId),
}

impl<'a> HeldSpawn<'a> {
    pub(super) const fn new(
        node: &'a Node,
        place: (NodeId, Option<ProcessName>),
        reply: RequestHandle<ProcessId>,
    ) -> Self {
        Self { node, place, progress: Some(Progress::Requested(reply)) }
    }

    /// Waits for the reply.
    pub(super) async fn process(&mut self) -> Result<ProcessId, RequestError> {
        let spawned = self.progress.as_mut().ok_or(RequestError::Taken)?.process().await;
        self.progress = spawned.as_ref().ok().copied().map(Progress::Spawned);
        spawned
    }

    /// Disarms the guard, because the caller releases the process.
    pub(super) fn keep(mut self) {
        self.progress = None;
    }
}

impl Drop for HeldSpawn<'_> {
    fn drop(&mut self) {
        let Some(mut progress) = self.progress.take() else { return };
        let node = self.node.for_service();
        let (host, name) = &mut self.place;
        let name_in_use = name.take().map(|name| node.driver.canceled_spawns.add(*host, name));

        self.node.driver.runtime.spawn(async move {
            if let Ok(process) = progress.process().await {
                // This fails only if the node has stopped, which also ends the process.
                _ = node.exit(process, ExitReason::Kill).await;
            }
            // A later request cannot overtake the exit signal.
            drop(name_in_use);
        });
    }
}

impl Progress {
    async fn process(&mut self) -> Result<ProcessId, RequestError> {
        match self {
            Self::Requested(reply) => reply.outcome().await,
            Self::Spawned(process) => Ok(*process),
        }
    }
}
