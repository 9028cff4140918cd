//! How broadcasts of a node travel, as it and its peers see it, for the live page.

use partisan_proto::built_in::{BROADCAST_TREE, TreePart};
use partisan_proto::{NodeId, NodeName};
use serde::Serialize;

use super::cache::PATIENCE;
use super::state::MAX_PEERS;
use crate::api::Node;

/// What one node said.
#[derive(Serialize)]
pub(super) struct Row {
    name: NodeName,
    /// The neighbors to which it passes the broadcasts on.
    eager: Vec<NodeName>,
    /// The neighbors to which it only announces them.
    lazy: Vec<NodeName>,
    /// How many neighbors it has, with those whose names this node does not know.
    neighbors: usize,
}

/// Asks the node itself and all connected peers. Peers that do not answer, or run a version without this
/// question, are left out.
pub(super) async fn ask(node: &Node) -> Vec<Row> {
    let view = node.view();
    let peers = view.routes().peers().map(|peer| peer.instance.node).take(MAX_PEERS);
    let nodes: Vec<NodeId> = std::iter::once(node.id()).chain(peers).collect();
    let answers = node.rpc_multicall(nodes, BROADCAST_TREE, &node.id(), PATIENCE).await;
    let names = |ids: Vec<NodeId>| ids.into_iter().filter_map(|id| node.name_of(id)).collect();
    let row = |(peer, answer): (NodeId, Result<TreePart, _>)| {
        let TreePart { eager, lazy } = answer.ok()?;
        let neighbors = eager.len() + lazy.len();
        Some(Row { name: node.name_of(peer)?, eager: names(eager), lazy: names(lazy), neighbors })
    };
    answers.into_iter().filter_map(row).collect()
}
