//! The node's broadcast tree, as reported by the node and its peers, for the live page.

use partisan_proto::driver::built_in::{BROADCAST_TREE, TreePart};
use partisan_proto::{NodeId, NodeName};
use serde::Serialize;

use super::cache::PEER_TIMEOUT;
use super::state::MAX_PEERS;
use crate::api::Node;

/// One node's links in the tree.
#[derive(Serialize)]
pub(super) struct Row {
    name: NodeName,
    /// The neighbors to which it forwards the broadcasts.
    eager: Vec<NodeName>,
    /// The neighbors to which it only announces them.
    lazy: Vec<NodeName>,
    /// How many neighbors it has, including those whose names this node does not know.
    neighbors: usize,
}

/// Queries this node and its connected peers. A peer is omitted if it does not reply, or if its
/// version lacks this RPC.
pub(super) async fn fetch(node: &Node) -> Vec<Row> {
    let view = node.view();
    let peers = view.routes().peers().map(|peer| peer.instance.node).take(MAX_PEERS);
    let nodes: Vec<NodeId> = std::iter::once(node.id()).chain(peers).collect();
    let replies = node.rpc_multicall(nodes, BROADCAST_TREE, &node.id(), PEER_TIMEOUT).await;
    let names = |ids: Vec<NodeId>| ids.into_iter().filter_map(|id| node.name_of(id)).collect();
    let row = |(peer, answer): (NodeId, Result<TreePart, _>)| {
        let TreePart { eager, lazy } = answer.ok()?;
        let neighbors = eager.len() + lazy.len();
        Some(Row { name: node.name_of(peer)?, eager: names(eager), lazy: names(lazy), neighbors })
    };
    replies.into_iter().filter_map(row).collect()
}
