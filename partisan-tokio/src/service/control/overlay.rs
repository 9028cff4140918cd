//! Requests about the overlay: neighbors, views, trees, broadcasts.

use std::time::Duration;

use super::requests::{TreeRow, ViewRow};
use crate::{Node, NodeId, NodeName};

/// The broadcast handler on which text messages are sent.
pub const HANDLER: &str = "default";

/// How long a broadcast may wait under backpressure.
const BROADCAST_TIMEOUT: Duration = Duration::from_secs(5);

/// Whether the node knows every member of its cluster, so that an unknown name must be a mistake.
pub(super) fn knows_all_members(node: &Node) -> bool {
    node.config().manager.is_full_mesh()
}

/// A node's name, or its ID if this node does not know the name.
pub fn name(node: &Node, id: NodeId) -> String {
    node.name_of(id).map_or_else(|| format!("node {id}"), |name| name.to_string())
}

pub(super) fn names(node: &Node, ids: impl IntoIterator<Item = NodeId>) -> Vec<String> {
    let mut names: Vec<String> = ids.into_iter().map(|id| name(node, id)).collect();
    names.sort_unstable();
    names
}

pub(super) fn neighbors(node: &Node) -> Vec<String> {
    names(node, node.neighbors().iter().map(|neighbor| neighbor.node))
}

pub(super) async fn views(node: &Node) -> Result<ViewRow, String> {
    let views = node.views().await.map_err(|error| error.to_string())?;
    Ok(ViewRow { active: names(node, views.active), passive: names(node, views.passive) })
}

pub(super) async fn tree(node: &Node, root: &NodeName) -> Result<TreeRow, String> {
    let tree = node.broadcast_tree(root).await.map_err(|error| error.to_string())?;
    Ok(TreeRow {
        own: tree.own,
        root: tree.root.map(|root| name(node, root)),
        parent: tree.parent.map(|parent| name(node, parent)),
        hops: tree.hops,
        eager: names(node, tree.eager),
        lazy: names(node, tree.lazy),
    })
}

pub(super) async fn broadcast(node: &Node, text: &str) -> Result<String, String> {
    let sent = tokio::time::timeout(BROADCAST_TIMEOUT, node.broadcast(HANDLER, text)).await;
    let sent = sent.map_err(|_| "no neighbor has room for the broadcast; try again later")?;
    sent.map_err(|error| error.to_string())?;
    let neighbors = match node.neighbors().len() {
        0 => return Ok("not sent to anyone: the node has no neighbors".into()),
        1 => "1 neighbor forwards it".to_owned(),
        count => format!("{count} neighbors forward it"),
    };
    Ok(format!("broadcast sent; {neighbors}"))
}
