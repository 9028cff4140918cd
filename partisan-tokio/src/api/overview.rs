//! Overviews: snapshots of the application's activity on a node, for operators.

use bytes::Bytes;
use partisan_proto::driver::built_in::FULL_OVERVIEW;
use partisan_proto::processes::overview::Overview;

use crate::api::Node;
use crate::api::calls::{CallOptions, RequestError};
use crate::api::rpc::function;
use crate::api::sending::Recipient;

/// # Overview
impl Node {
    /// Returns this node's fullest mailboxes, and its groups, topics, leases and keyed servers.
    /// Metrics, `partisan ctl overview` and the live page show the same data.
    ///
    /// This starts no server, and waits neither for a process nor for the event loop. A large node
    /// caches its overview for 2 ms per 1,024 mailboxes, groups and topics, which is two seconds
    /// for a million.
    ///
    /// ```
    /// use partisan_tokio::SendOptions;
    /// use partisan_tokio::testing::LocalCluster;
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// let cluster = LocalCluster::builder(1).start().await?;
    /// let node = cluster.node(0);
    /// let _orders = node.register("orders")?;
    /// node.send(&node.name(), "tea", &SendOptions::default().destination("orders")?).await?;
    /// for mailbox in node.overview().await.mailboxes.fullest {
    ///     println!("{} messages wait for {}", mailbox.messages, mailbox.title());
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub async fn overview(&self) -> Overview {
        self.driver.overview().await
    }

    /// The [overview](Node::overview) of a connected node.
    ///
    /// # Errors
    /// [`RequestError`].
    pub async fn overview_on(
        &self,
        node: impl Into<Recipient>,
        options: impl Into<CallOptions>,
    ) -> Result<Overview, RequestError> {
        let function = function(node.into().id(), FULL_OVERVIEW)?;
        let answer = self.call_untraced(function, Bytes::new(), options.into()).await?;
        Overview::read(&answer).map_err(RequestError::Decode)
    }
}
