//! Requests about what the application does: overviews and shards.

use std::time::Duration;

use futures_util::future::join_all;
use partisan_proto::processes::keyed::shard_of;
use partisan_tokio::overview::Overview;
use partisan_tokio::{CallError, Failure, Node, NodeId, RequestError};

use crate::requests::{OverviewRow, ShardRow, ShardsRow};

/// How long another node may take to answer.
const PATIENCE: Duration = Duration::from_secs(5);
/// How many nodes `shards` asks.
const MAX_NODES: usize = 500;

pub(super) async fn overview(node: &Node, of: NodeId) -> Result<OverviewRow, String> {
    let overview = ask(node, of).await?.with_names(|id| name(node, id));
    Ok(OverviewRow { node: name(node, of), concerns: overview.concerns(), overview })
}

/// The shards of this node and of the connected ones. With a key, only the nodes that have its shard.
pub(super) async fn shards(node: &Node, key: Option<&str>) -> ShardsRow {
    let view = node.view();
    let peers = view.routes().peers().map(|peer| peer.instance.node);
    let mut nodes: Vec<NodeId> = std::iter::once(node.id()).chain(peers).collect();
    let more = nodes.len().saturating_sub(MAX_NODES);
    nodes.truncate(MAX_NODES);
    let answers = join_all(nodes.iter().map(|id| ask(node, *id))).await;
    let (shard, mut rows, mut missing) = (key.map(shard_of), Vec::new(), Vec::new());
    for (id, answer) in nodes.into_iter().zip(answers) {
        let kinds = answer.map_err(|error| missing.push(error)).unwrap_or_default().keyed;
        let kinds = kinds.into_iter().filter(|it| shard.is_none_or(|one| it.shards.contains(&one)));
        rows.extend(kinds.map(|keyed| ShardRow {
            kind: keyed.kind,
            node: name(node, id),
            role: keyed.role,
            proposed: keyed.routers.iter().find(|it| it.node == id).map_or(0, |it| it.proposed),
            shards: keyed.shards,
            servers: keyed.servers,
            waiting: keyed.waiting,
            failed: keyed.failed,
        }));
    }
    missing.extend((more > 0).then(|| format!("{more} more nodes were not asked")));
    rows.sort_by(|a, b| (&a.kind, &a.node).cmp(&(&b.kind, &b.node)));
    ShardsRow { shard, nodes: rows, missing }
}

async fn ask(node: &Node, of: NodeId) -> Result<Overview, String> {
    if of == node.id() {
        return Ok(node.overview().await);
    }
    node.overview_on(of, PATIENCE).await.map_err(|error| refusal(&name(node, of), &error))
}

fn refusal(name: &str, error: &RequestError) -> String {
    match error {
        RequestError::Call(CallError::Failed(Failure::NoFunction)) => format!(
            "{name} runs an earlier release, which has no overview; upgrade it, or use `processes`"
        ),
        error => format!("{name} does not answer: {error}"),
    }
}

/// The name of a node, or its identifier if this node has never met it.
fn name(node: &Node, id: NodeId) -> String {
    node.name_of(id).map_or_else(|| format!("node {id}"), |name| name.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_without_the_function_is_said_to_be_of_an_earlier_release() {
        let text = refusal("b@h", &CallError::Failed(Failure::NoFunction).into());
        assert!(text.starts_with("b@h runs an earlier release"), "{text}");
        assert!(refusal("b@h", &CallError::Timeout.into()).starts_with("b@h does not answer"));
    }
}
