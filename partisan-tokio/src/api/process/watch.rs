//! Monitoring processes and nodes from code that does not run in a process.

use std::sync::Arc;

use partisan_proto::interface::{Lane, NodeFilter, ProcessAct};
use partisan_proto::types::{CloseReason, Instance, Serial, Target};
use partisan_proto::{ExitReason, NodeSpec, Signal};
use tokio::sync::oneshot;

use super::{Input, Process, SpawnOptions};
use crate::api::Node;
use crate::types::error::NodeError;

/// The exit of a monitored process.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Down {
    /// The process.
    pub target: Target,
    /// Why it exited. [`ExitReason::NoProcess`] if it did not exist; [`ExitReason::NoConnection`]
    /// if the connection to its node was lost, if a cast or a message to that node may have been
    /// lost, or if this node has stopped.
    pub reason: ExitReason,
}

/// Monitors a process until this is dropped.
#[derive(Debug)]
#[must_use = "dropping it ends the monitor"]
#[doc(alias = "death watch")]
pub struct Monitor {
    node: Node,
    target: Target,
    number: u64,
    receiver: oneshot::Receiver<Signal>,
    down: Option<Down>,
}

impl Monitor {
    /// Waits for the process to exit. Later calls return the same result immediately.
    ///
    /// # Cancel safety
    /// This method is cancel safe. If the future is dropped, the exit is not missed.
    pub async fn down(&mut self) -> Down {
        if self.down.is_some() {
            // Otherwise the receiver spends the budget. A second unit could let a later branch of a
            // biased `select!` beat a `Down` that has arrived.
            self.node.budget.spend().await;
        } else {
            let reason = match (&mut self.receiver).await {
                Ok(Signal::Down { reason, .. }) => reason,
                // No `Down` can arrive any more, as when the node has stopped.
                _ => ExitReason::NoConnection,
            };
            self.down = Some(Down { target: self.target.clone(), reason });
        }
        let lost = || Down { target: self.target.clone(), reason: ExitReason::NoConnection };
        self.down.clone().unwrap_or_else(lost)
    }

    /// Returns what [`Monitor::down`] would, if the monitor has fired. Use it to
    /// [confirm casts](crate::manual::messaging#confirm-that-casts-arrived) after a call has returned.
    pub fn try_down(&mut self) -> Option<Down> {
        if self.down.is_none() {
            let reason = match self.receiver.try_recv() {
                Ok(Signal::Down { reason, .. }) => reason,
                Err(oneshot::error::TryRecvError::Empty) => return None,
                _ => ExitReason::NoConnection,
            };
            self.down = Some(Down { target: self.target.clone(), reason });
        }
        self.down.clone()
    }
}

impl Drop for Monitor {
    fn drop(&mut self) {
        let driver = &self.node.driver;
        if driver.own.forget(self.number) {
            driver.operations.end(Serial::NODE, ProcessAct::Demonitor { number: self.number });
        }
    }
}

/// A node that connected or disconnected.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NodeChange {
    /// A session with the node began.
    Up {
        /// The node and its incarnation.
        instance: Instance,
        /// The node's description of itself.
        spec: Arc<NodeSpec>,
    },
    /// The session with the node ended.
    Down {
        /// The node and its incarnation.
        instance: Instance,
        /// Why the session ended.
        reason: CloseReason,
    },
}

/// A subscription to nodes that connect and disconnect. It never misses a change.
#[derive(Debug)]
pub struct NodeMonitor(Process);

impl NodeMonitor {
    /// The next change. Returns `None` once the node has stopped, or its shutdown
    /// [has begun to stop processes](crate::manual::shutdown#when-a-node-stops).
    ///
    /// # Cancel safety
    /// This method is cancel safe. If the future is dropped, no change is lost.
    pub async fn recv(&mut self) -> Option<NodeChange> {
        loop {
            match self.0.receive().await? {
                Input::Signal(Signal::NodeUp { instance, spec }) => {
                    return Some(NodeChange::Up { instance, spec });
                }
                Input::Signal(Signal::NodeDown { instance, reason }) => {
                    return Some(NodeChange::Down { instance, reason });
                }
                _ => {}
            }
        }
    }

    /// As [`NodeMonitor::recv`].
    pub async fn next(&mut self) -> Option<NodeChange> {
        self.recv().await
    }
}

/// # Monitors
impl Node {
    /// Monitors a process on this node or another one (`monitor/2`).
    ///
    /// # Cancel safety
    /// This method is cancel safe. If the future is dropped, no monitor is left behind.
    ///
    /// # Errors
    /// [`NodeError::Stopped`].
    pub async fn monitor(&self, target: impl Into<Target>) -> Result<Monitor, NodeError> {
        let tag = 0;
        self.monitor_tagged(target.into(), tag).await
    }

    pub(crate) async fn monitor_tagged(
        &self,
        target: Target,
        tag: u64,
    ) -> Result<Monitor, NodeError> {
        self.wait_for_signal_capacity(target.node(), Lane::default()).await;
        let room = self.driver.operations.room(0).await;
        let number = self.driver.own.number();
        let receiver = self.driver.own.expect_here(number)?;
        let watched = target.clone();
        let lane = Lane::default();
        let act = ProcessAct::Monitor { number, target: watched, lane, tag, alias: None };
        // Create the guard first, so that every later return path removes the monitor.
        let monitor = Monitor { node: self.clone(), target, number, receiver, down: None };
        room.act(self.order.sender(), Serial::NODE, act)?;
        Ok(monitor)
    }

    /// Monitors all nodes that connect and disconnect (`monitor_nodes/2`). This creates a dedicated
    /// process.
    ///
    /// # Errors
    /// As [`Node::spawn`].
    pub async fn monitor_nodes(&self, filter: NodeFilter) -> Result<NodeMonitor, NodeError> {
        let watcher = self.attach_handle(SpawnOptions::default()).await?;
        watcher.monitor_nodes(filter).await;
        Ok(NodeMonitor(watcher))
    }
}
