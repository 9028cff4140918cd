//! The shard placement that each node reports, for the live page.

use futures_util::future::join_all;
use partisan_proto::internals::types::ordered::OrderedSet;
use partisan_proto::processes::overview::{KeyedCalls, KeyedDetails, Mailbox};
use serde::Serialize;

use super::cache::PEER_TIMEOUT;
use crate::api::Node;

/// The maximum number of nodes to query.
const MAX_NODES: usize = 100;

/// One node's shards and servers for one kind of keyed server.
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
    /// The node's most backlogged mailbox, whichever kind of receiver it belongs to.
    behind: Option<Mailbox>,
}

/// Queries the nodes whose routers this node knows, starting with those that have proposed shards.
/// Nodes that do not reply are omitted.
pub(super) async fn fetch(node: &Node) -> Vec<Row> {
    let mut routers: Vec<_> =
        node.overview().await.keyed.into_iter().flat_map(|keyed| keyed.routers).collect();
    // `false` sorts first, so nodes with proposed shards are not cut off by the limit.
    routers.sort_by_key(|router| router.proposed == 0);
    let mut unique = OrderedSet::new();
    let nodes = routers.iter().map(|router| router.node).filter(|node| unique.insert(*node));

    let fetch = |id| async move { (id, node.overview_on(id, PEER_TIMEOUT).await) };
    let queries: Vec<_> = nodes.take(MAX_NODES).map(fetch).collect();
    let mut rows = Vec::new();
    for (id, answer) in join_all(queries).await {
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
