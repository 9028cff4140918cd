//! Requests about what the application does: overviews, shards and drains.

use std::time::Duration;

use futures_util::future::join_all;
use partisan_proto::processes::keyed::shard_of;

use super::overlay::name;
use super::requests::{OverviewRow, ShardRow, ShardsRow};
use crate::overview::{MAX_KINDS, Overview};
use crate::{CallError, Failure, KeyedOptions, Node, NodeId, RequestError};

/// How long another node may take to answer.
const PATIENCE: Duration = Duration::from_secs(5);
/// How long `drain` waits for the shards to move.
const DRAIN_PATIENCE: Duration = Duration::from_secs(4);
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
            details: keyed.details,
        }));
    }
    missing.extend((more > 0).then(|| format!("{more} more nodes were not asked")));
    rows.sort_by(|a, b| (&a.kind, &a.node).cmp(&(&b.kind, &b.node)));
    ShardsRow { shard, nodes: rows, missing }
}

/// Drains a node of all its kinds of keyed servers, or undoes that.
pub(super) async fn drain(node: &Node, of: NodeId, undo: bool) -> Result<String, String> {
    let (kinds, name) = (ask(node, of).await?.keyed, name(node, of));
    if kinds.is_empty() {
        return Err(format!("{name} has no keyed servers"));
    }
    if kinds.iter().any(|keyed| keyed.details.is_none()) {
        return Err(format!("{name} runs 0.1.2, which cannot be drained; stop it instead"));
    }
    let ask = async |kind: &str| {
        let options = KeyedOptions::new(kind).map_err(|error| error.to_string())?;
        let is_done = match undo {
            true => node.undrain(of, &options, DRAIN_PATIENCE).await.map(|()| true),
            false => node.drain(of, &options, DRAIN_PATIENCE).await,
        };
        match is_done {
            Ok(true) => Ok(()),
            Ok(false) => Err(format!("the drain of {name} was undone")),
            Err(RequestError::Call(CallError::Timeout)) if !undo => {
                Err(format!("{name} still hands over shards of {kind}; repeat this to wait"))
            }
            Err(error) => Err(format!("{name} does not answer: {error}")),
        }
    };
    let asked: Vec<_> = kinds.iter().map(|keyed| ask(&keyed.kind)).collect();
    join_all(asked).await.into_iter().collect::<Result<(), String>>()?;
    if kinds.len() == MAX_KINDS {
        return Err(format!("only {MAX_KINDS} kinds of {name} were asked; use `Node::drain`"));
    }
    Ok(format!("{name} {}", if undo { "takes shards again" } else { "is drained" }))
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
