//! Faults that a test injects into a running node.

use std::sync::Arc;

use partisan_proto::messaging::interposition::Interposer;
use partisan_proto::wire::PartitionId;
use partisan_proto::{Answer, Command, CommandError, NodeId};

use crate::api::Node;
use crate::types::error::NodeError;

/// # Faults for tests
impl Node {
    /// Passes every message that this node sends or receives through `interposer`, which may drop,
    /// delay, duplicate or replace it. Interposers run in the order in which they were added, and
    /// adding one under an existing name replaces it. See
    /// [`interposition`](partisan_proto::messaging::interposition).
    ///
    /// The interposer is called for one message at a time, by the task that sends or receives it.
    /// It must not send messages itself, and must not block. When it panics, the message passes
    /// unchanged and is counted ([`NodeCounters::uninterposed`](crate::operations::NodeCounters)).
    ///
    /// The interposer is dropped when the node stops. If it holds a [`Node`], it keeps that node
    /// running until then. After the node has stopped, this method does nothing. Its `Drop`
    /// may send messages, and a panic there is only logged.
    ///
    /// ```
    /// # fn doc(node: &partisan_tokio::Node) {
    /// use partisan_proto::messaging::interposition::{Kind, Passing, Side, Verdict};
    ///
    /// let mut seen = 0;
    /// node.interpose("lose every third", move |passing: &Passing<'_>| {
    ///     if passing.side == Side::Receiving || passing.kind == Kind::Acknowledgement {
    ///         return Verdict::Pass;
    ///     }
    ///     seen += 1;
    ///     if seen % 3 == 0 { Verdict::Drop } else { Verdict::Pass }
    /// });
    /// assert!(node.remove_interposer("lose every third"));
    /// # }
    /// ```
    #[doc(alias("middleware", "interceptor"))]
    pub fn interpose(&self, name: &str, interposer: impl Interposer + 'static) {
        self.driver.interception.add(name, interposer);
    }

    /// Removes the interposer with this name. Returns whether there was one.
    pub fn remove_interposer(&self, name: &str) -> bool {
        self.driver.interception.remove(name)
    }

    /// The names of the interposers, in the order in which they run.
    #[must_use]
    pub fn interposers(&self) -> Vec<String> {
        self.driver.interception.names()
    }

    /// Makes this node and all nodes up to `ttl` hops away stop sending messages to their
    /// neighbors, to test how the application behaves in a network partition: see
    /// [`Command::InjectPartition`]. Returns the identifier of the partition.
    ///
    /// # Errors
    /// [`NodeError`]; [`CommandError::TooManyPartitions`].
    #[doc(alias("netsplit", "fault injection"))]
    pub async fn inject_partition(&self, ttl: u8) -> Result<PartitionId, NodeError> {
        match self.command(Command::InjectPartition { ttl }).await? {
            Answer::Partition(id) => Ok(id),
            _ => Err(CommandError::NotSupported("inject_partition").into()),
        }
    }

    /// Heals an injected partition on all nodes: see [`Command::ResolvePartition`].
    ///
    /// # Errors
    /// [`NodeError`].
    pub async fn resolve_partition(&self, id: PartitionId) -> Result<(), NodeError> {
        self.run_command(Command::ResolvePartition(id)).await
    }

    /// The injected partitions that affect this node, each paired with a neighbor that it cuts
    /// this node off from.
    #[must_use]
    pub fn partitions(&self) -> Arc<[(PartitionId, NodeId)]> {
        Arc::clone(&self.driver.published.load().partitions)
    }
}
