//! Which node has which shards, as each node tells it, for the live page.

use futures_util::future::join_all;
use partisan_proto::processes::overview::{KeyedCalls, KeyedDetails, Mailbox};
use partisan_proto::types::ordered::OrderedSet;
use serde::Serialize;

use super::cache::PATIENCE;
use crate::api::Node;

/// How many nodes are asked.
const MAX_NODES: usize = 100;

/// What one node has of one kind of keyed servers.
#[derive(Serialize)]
pub(super) struct Row {
    kind: String,
    node: String,
    shards: Vec<u8>,
    servers: usize,
    waiting: usize,
    failed: u64,
    details: Option<KeyedDetails>,
    calls: Option<KeyedCalls>,
    /// The receiver of any kind that is furthest behind on the node.
    behind: Option<Mailbox>,
}

/// Asks the nodes whose routers this node knows, those with proposed shards first. Nodes that do not
/// answer are left out.
pub(super) async fn ask(node: &Node) -> Vec<Row> {
    let mut routers: Vec<_> =
        node.overview().await.keyed.into_iter().flat_map(|keyed| keyed.routers).collect();
    routers.sort_by_key(|router| router.proposed == 0);
    let mut seen = OrderedSet::new();
    let nodes = routers.iter().map(|router| router.node).filter(|node| seen.insert(*node));
    let ask = |id| async move { (id, node.overview_on(id, PATIENCE).await) };
    let answers: Vec<_> = nodes.take(MAX_NODES).map(ask).collect();
    let mut rows = Vec::new();
    for (id, answer) in join_all(answers).await {
        let Ok(overview) = answer else { continue };
        let behind = overview.mailboxes.fullest.into_iter().find(Mailbox::is_behind);
        rows.extend(overview.keyed.into_iter().map(|keyed| Row {
            kind: keyed.kind,
            node: super::state::name_of(node, id),
            shards: keyed.shards,
            servers: keyed.servers,
            waiting: keyed.waiting,
            failed: keyed.failed,
            details: keyed.details,
            calls: keyed.calls,
            behind: behind.clone(),
        }));
    }
    rows
}
