//! The tags of nodes, which can change while they run.

use std::collections::BTreeMap;
use std::time::Duration;

use partisan_proto::NodeId;
use partisan_proto::driver::built_in::{self, TAGS, Tags};
use partisan_proto::internals::types::ordered::OrderedMap;
use partisan_proto::types::{SpecError, Tag};

use crate::api::Node;

/// # Tags
impl Node {
    /// The tags of this node, sorted: those of its settings, or those of [`Node::set_tags`].
    #[must_use]
    pub fn tags(&self) -> Vec<Tag> {
        self.driver.tags.lock().to_vec()
    }

    /// Changes this node's tags until it restarts. Other nodes see them in their
    /// [roster](Node::roster), or with [`Node::member_tags`].
    ///
    /// [`NodeSpec::tags`](partisan_proto::NodeSpec::tags) keeps the tags that the node started
    /// with. Those still decide which nodes are servers or clients under the client-server manager,
    /// and for which nodes HyParView reserves slots in the active view.
    ///
    /// Other nodes also get the original tags from `member_tags` while this node is disconnected.
    ///
    /// # Errors
    /// [`SpecError::TooManyTags`].
    pub fn set_tags(&self, tags: impl IntoIterator<Item = Tag>) -> Result<(), SpecError> {
        let tags = built_in::tags(tags)?;
        *self.driver.tags.lock() = tags;
        self.refresh_roster_tags();
        Ok(())
    }

    /// The current tags of all members, including this node. It queries the connected members
    /// concurrently. For a member that is not connected or does not reply within `deadline`,
    /// it returns the tags that the member started with.
    ///
    /// To route by tags, prefer the [roster](Node::roster). It never falls back to older tags, needs no
    /// queries, and lists all nodes also under a partial view.
    pub async fn member_tags(&self, deadline: Duration) -> BTreeMap<NodeId, Vec<Tag>> {
        let view = self.view();
        let members = view.members.iter();
        let mut tags: BTreeMap<_, _> =
            members.map(|member| (member.spec.id(), member.spec.tags().to_vec())).collect();
        tags.extend(self.ask_for_tags(deadline).await);
        tags
    }

    /// The current tags of this node, and of the connected members that reply within `deadline`.
    pub(crate) async fn ask_for_tags(&self, deadline: Duration) -> OrderedMap<NodeId, Vec<Tag>> {
        let view = self.view();
        let members = view.members.iter().map(|member| member.spec.id());
        let connected: Vec<NodeId> =
            members.filter(|id| *id != self.id && view.is_connected(*id)).collect();

        let answers = self.rpc_multicall::<_, Tags>(connected, TAGS, &(), deadline).await;
        let answers =
            answers.into_iter().filter_map(|(node, tags)| Some((node, tags.ok()?.into())));
        answers.chain([(self.id, self.tags())]).collect()
    }
}
