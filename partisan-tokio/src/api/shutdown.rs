//! The ways to stop a node.

use partisan_proto::Command;
use partisan_proto::driver::host::ShutdownReport;

use crate::api::Node;
use crate::driver::event_loop::LoopRequest;
use crate::types::error::NodeError;

/// # Stop
impl Node {
    /// Shuts the node down gracefully without leaving the cluster, so that it can rejoin later.
    ///
    /// The node stops being ready, hands off its shards, stops its processes, sends its output and notifies its
    /// peers, all [within one deadline](partisan_proto::driver::stop::Stop). [`Node::shutdown_report`] says what it
    /// had to cut. A second call waits for the first one to finish.
    ///
    /// # Cancel safety
    /// If the future is dropped, a shutdown that has begun continues. Call this again to wait for
    /// it.
    pub async fn shutdown(&self) {
        self.driver.death.on_stop_requested();
        // An error means that the node is already stopping, so just wait for it to finish.
        let _ = self.command(Command::Stop).await;
        self.stopped().await;
    }

    /// What the graceful shutdown has killed, skipped or left unsent. `None` until the node has stopped, and
    /// after an abort.
    #[must_use]
    pub fn shutdown_report(&self) -> Option<ShutdownReport> {
        self.driver.shutdown.report.lock().clone().filter(|_| self.driver.has_stopped())
    }

    /// Decommissions the node. This is like [`Node::shutdown`], but the node also leaves its
    /// cluster once its processes have exited, so its peers do not keep it as a member that is
    /// down. A node that is partitioned from all its peers cannot notify them. In that case,
    /// [remove](Node::remove) it from another node.
    ///
    /// A voter for [leases](Node::leases) remains a voter, so change the set of voters first.
    ///
    /// # Errors
    /// [`NodeError`] if the node stopped without leaving. In that case, [remove](Node::remove) it
    /// from another node.
    #[doc(alias = "decommission")]
    pub async fn retire(&self) -> Result<(), NodeError> {
        self.driver.death.on_stop_requested();
        let left = self.query_loop(LoopRequest::Retire).await;
        self.stopped().await;
        Ok(left?.map(drop)?)
    }

    /// Stops the node immediately, like a crash: peers are not notified, and queues not flushed.
    ///
    /// It waits for a write of the membership that has begun, as long as a shutdown would.
    pub async fn abort(&self) {
        self.driver.death.on_stop_requested();
        let _ = self.send_to_loop(LoopRequest::Abort).await;
        self.stopped().await;
    }

    /// Waits until the node has stopped for any reason, which can also be
    /// [a panic](crate::manual::operations#panics).
    pub async fn stopped(&self) {
        let mut stopped = self.driver.stopped.subscribe();
        // This cannot fail: `self` holds the sender.
        let _ = stopped.wait_for(|stopped| *stopped).await;
        // Pay afterward, so that this costs nothing as an idle branch of a `select!`.
        self.budget.spend().await;
    }
}
