//! How broadcasts of a node travel, as it and its peers see it, for the live page.

use std::time::Duration;

use partisan_proto::built_in::{BROADCAST_TREE, TreePart};
use partisan_proto::{NodeId, NodeName};
use serde::Serialize;
use tokio::sync::Mutex;
use tokio::time::Instant;

use super::state::MAX_PEERS;
use crate::api::Node;

/// How long peers may take to answer.
const PATIENCE: Duration = Duration::from_secs(2);
/// How long the answers are used, so that many readers of the page cost the peers no more than one.
const LIFETIME: Duration = Duration::from_secs(5);

/// The last answers in JSON, and their time.
#[derive(Debug, Default)]
pub(super) struct Overlay(Mutex<Option<(Instant, String)>>);

/// What one node said.
#[derive(Serialize)]
struct Row {
    name: NodeName,
    /// The neighbors to which it passes the broadcasts on.
    eager: Vec<NodeName>,
    /// The neighbors to which it only announces them.
    lazy: Vec<NodeName>,
    /// How many neighbors it has, with those whose names this node does not know.
    neighbors: usize,
}

impl Overlay {
    pub(super) async fn read(&self, node: &Node) -> serde_json::Result<String> {
        let mut last = self.0.lock().await;
        if let Some((at, text)) = &*last
            && at.elapsed() < LIFETIME
        {
            return Ok(text.clone());
        }
        let text = serde_json::to_string(&ask(node).await)?;
        *last = Some((Instant::now(), text.clone()));
        Ok(text)
    }
}

/// Asks the node itself and all connected peers. Peers that do not answer, or run a version without this
/// question, are left out.
async fn ask(node: &Node) -> Vec<Row> {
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
