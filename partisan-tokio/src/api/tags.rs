//! The tags of nodes, which can change while they run.

use std::collections::BTreeMap;
use std::time::Duration;

use partisan_proto::built_in::{self, TAGS, Tags};
use partisan_proto::types::SpecError;
use partisan_proto::{NodeId, Tag};

use crate::api::Node;

/// # Tags
impl Node {
    /// The tags of this node, sorted: those of its settings, or those of [`Node::set_tags`].
    #[must_use]
    pub fn tags(&self) -> Vec<Tag> {
        self.driver.tags.lock().to_vec()
    }

    /// Changes this node's tags until it restarts. Other nodes see them with [`Node::member_tags`].
    ///
    /// [`NodeSpec::tags`](partisan_proto::NodeSpec::tags) keeps the tags that the node started
    /// with. Those still decide which nodes are servers or clients under the client-server manager,
    /// and for which nodes HyParView reserves slots in the active view.
    ///
    /// Other nodes also list the original tags while this node is disconnected.
    ///
    /// # Errors
    /// [`SpecError::TooManyTags`].
    pub fn set_tags(&self, tags: impl IntoIterator<Item = Tag>) -> Result<(), SpecError> {
        let tags = built_in::tags(tags)?;
        *self.driver.tags.lock() = tags;
        Ok(())
    }

    /// The current tags of all members, including this node. It queries the connected members
    /// concurrently. For a member that is not connected, does not reply within `deadline` or runs
    /// an older version, it returns the tags that the member started with.
    pub async fn member_tags(&self, deadline: Duration) -> BTreeMap<NodeId, Vec<Tag>> {
        let view = self.view();
        let members = view.members.iter();
        let mut tags: BTreeMap<_, _> =
            members.map(|member| (member.spec.id(), member.spec.tags().to_vec())).collect();

        let connected = tags.keys().copied().filter(|id| *id != self.id && view.is_connected(*id));
        let connected: Vec<NodeId> = connected.collect();
        for (node, answer) in self.rpc_multicall::<_, Tags>(connected, TAGS, &(), deadline).await {
            if let Ok(answer) = answer {
                tags.insert(node, answer.to_vec());
            }
        }

        tags.insert(self.id, self.tags());
        tags
    }
}
