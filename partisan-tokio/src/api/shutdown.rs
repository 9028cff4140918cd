//! The ways to stop a node.

use partisan_proto::Command;

use crate::api::Node;
use crate::driver::event_loop::LoopRequest;
use crate::types::error::NodeError;

/// # Stop
impl Node {
    /// Stops the node without leaving the cluster, so that it can come back later. The node stops
    /// being ready, hands over its shards, and ends its processes in
    /// [order](partisan_proto::processes::host::Stop). Then it writes what is queued, tells its peers, and
    /// waits for all its tasks, each within the configured deadlines. A second call waits for the first one to finish.
    pub async fn shutdown(&self) {
        // An error means that the node is stopping already; the next line waits for the end in any
        // case.
        let _ = self.command(Command::Stop).await;
        self.stopped().await;
    }

    /// Stops the node for good. As [`Node::shutdown`], but the node leaves its cluster when its processes have
    /// ended. So its peers do not keep it as a member that is down. A node that is cut off from all peers can
    /// tell none of them: [remove](Node::remove) it on another node then.
    ///
    /// A voter of [leases](Node::leases) stays a voter: change the voters first.
    ///
    /// # Errors
    /// [`NodeError`] if the node has stopped without leaving. [Remove](Node::remove) it on another node then.
    #[doc(alias = "decommission")]
    pub async fn retire(&self) -> Result<(), NodeError> {
        let left = self.ask_loop(LoopRequest::Retire).await;
        self.stopped().await;
        Ok(left?.map(drop)?)
    }

    /// Stops the node at once, as a crash would: peers are not told, and queues are not flushed.
    pub async fn abort(&self) {
        let _ = self.send_to_loop(LoopRequest::Abort).await;
        self.stopped().await;
    }

    /// Waits until the node has stopped for any reason.
    pub async fn stopped(&self) {
        self.budget.spend().await;
        let mut stopped = self.driver.stopped.subscribe();
        // This cannot fail: `self` holds the sender.
        let _ = stopped.wait_for(|stopped| *stopped).await;
    }
}
