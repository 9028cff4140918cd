//! Control requests about the application: overviews, shards and drains.

use std::time::Duration;

use futures_util::future::join_all;
use futures_util::stream::{FuturesUnordered, StreamExt};
use partisan_proto::internals::types::ordered::OrderedSet;
use partisan_proto::processes::keyed::shard_of;
use tokio::time::Instant;

use super::overlay::name;
use super::requests::{OverviewRow, ShardRow, ShardsRow};
use crate::calls::RequestError;
use crate::operations::overview::{MAX_KINDS, Overview};
use crate::{CallError, KeyedOptions, Node, NodeId};

/// How long to wait for another node's reply.
const TIMEOUT: Duration = Duration::from_secs(5);
/// How long `drain` waits for the shards to move.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(4);
/// The maximum number of nodes that `shards` queries.
const MAX_NODES: usize = 500;

pub(super) async fn overview(node: &Node, of: NodeId) -> Result<OverviewRow, String> {
    let overview = ask(node, of).await?.with_names(|id| name(node, id));
    Ok(OverviewRow { node: name(node, of), concerns: overview.concerns(), overview })
}

/// Lists the shards of all hosts that this node or its peers know of. Given a server key, lists
/// only the nodes that have its shard.
pub(super) async fn shards(node: &Node, key: Option<&str>) -> ShardsRow {
    let (replies, skipped) = query_hosts(node).await;
    let shard = key.map(shard_of);

    let mut rows = Vec::new();
    let mut missing = Vec::new();
    for (id, reply) in replies {
        let overview = match reply {
            Ok(overview) => overview,
            Err(error) => {
                missing.push(error);
                continue;
            }
        };
        let kinds = overview.keyed.into_iter();
        let kinds = kinds.filter(|keyed| shard.is_none_or(|shard| keyed.shards.contains(&shard)));
        rows.extend(kinds.map(|keyed| ShardRow {
            kind: keyed.kind,
            node: name(node, id),
            role: keyed.role,
            proposed: keyed.routers.iter().find(|own| own.node == id).map_or(0, |own| own.proposed),
            shards: keyed.shards,
            servers: keyed.servers,
            waiting: keyed.waiting,
            failed: keyed.failed,
            details: keyed.details,
        }));
    }

    if skipped > 0 {
        missing.push(format!("{skipped} more nodes were not asked"));
    }
    rows.sort_by(|a, b| (&a.kind, &a.node).cmp(&(&b.kind, &b.node)));
    ShardsRow { shard, nodes: rows, missing }
}

/// Requests the overviews of this node and its peers, and then of every node that a reply lists as
/// a router. Returns the replies, and the number of nodes skipped because of [`MAX_NODES`].
async fn query_hosts(node: &Node) -> (Vec<(NodeId, Result<Overview, String>)>, usize) {
    let mut known = OrderedSet::new();
    let mut pending = FuturesUnordered::new();
    let mut replies = Vec::new();
    let mut found = vec![node.id()];
    found.extend(node.view().routes().peers().map(|peer| peer.instance.node));
    // One deadline covers all steps, because the client of the control socket has one too.
    let deadline = Instant::now() + TIMEOUT;
    loop {
        for id in found {
            if known.insert(id) && known.len() <= MAX_NODES {
                let timeout = deadline.duration_since(Instant::now());
                pending.push(async move { (id, fetch_overview_within(node, id, timeout).await) });
            }
        }
        let Some((id, reply)) = pending.next().await else { break };
        let kinds = reply.iter().flat_map(|overview| &overview.keyed);
        found = kinds.flat_map(|keyed| &keyed.routers).map(|router| router.node).collect();
        replies.push((id, reply));
    }
    replies.sort_by_key(|(id, _)| *id);
    (replies, known.len().saturating_sub(MAX_NODES))
}

/// Drains every kind of keyed server from a node, or undoes the drain.
pub(super) async fn drain(node: &Node, of: NodeId, undo: bool) -> Result<String, String> {
    let kinds = ask(node, of).await?.keyed;
    let name = name(node, of);
    if kinds.is_empty() {
        return Err(format!("{name} has no keyed servers"));
    }

    let drain_kind = async |kind: &str| {
        let options = KeyedOptions::new(kind).map_err(|error| error.to_string())?;
        let is_done = match undo {
            true => node.undrain(of, &options, DRAIN_TIMEOUT).await.map(|()| true),
            false => node.drain(of, &options, DRAIN_TIMEOUT).await,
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

    let requests: Vec<_> = kinds.iter().map(|keyed| drain_kind(&keyed.kind)).collect();
    join_all(requests).await.into_iter().collect::<Result<(), String>>()?;
    // An overview lists at most `MAX_KINDS` kinds, so the node may have more.
    if kinds.len() == MAX_KINDS {
        return Err(format!("only {MAX_KINDS} kinds of {name} were asked; use `Node::drain`"));
    }
    Ok(format!("{name} {}", if undo { "takes shards again" } else { "is drained" }))
}

async fn ask(node: &Node, of: NodeId) -> Result<Overview, String> {
    fetch_overview_within(node, of, TIMEOUT).await
}

async fn fetch_overview_within(
    node: &Node,
    of: NodeId,
    timeout: Duration,
) -> Result<Overview, String> {
    if of == node.id() {
        return Ok(node.overview().await);
    }
    node.overview_on(of, timeout)
        .await
        .map_err(|error| format!("{} does not answer: {error}", name(node, of)))
}

#[cfg(test)]
mod tests {
    use partisan_proto::config::{ManagerConfig, OnDemandConfig, StaticConfig};

    use super::*;
    use crate::Keyed;
    use crate::behaviour::{AsyncContext, AsyncServer, Never, Protocol};
    use crate::leases::LeaseOptions;
    use crate::settings::Config;
    use crate::testing::LocalCluster;

    #[derive(Debug)]
    struct Room;

    impl Protocol for Room {
        type Call = ();
        type Reply = ();
        type Cast = Never;
    }

    impl AsyncServer for Room {
        async fn handle_call(&mut self, (): (), _: &AsyncContext) {}
    }

    #[tokio::test]
    async fn the_shard_of_a_key_is_found_on_a_host_that_is_not_a_neighbor() {
        let manager = ManagerConfig::Static(StaticConfig::default());
        let config = Config { manager, on_demand: OnDemandConfig::enabled(), ..Config::default() };
        let cluster = LocalCluster::builder(3).config(config).unique_name().start().await.unwrap();
        let [host, client, observer] = cluster.nodes() else { unreachable!() };
        let deadline = Duration::from_secs(60);

        // The nodes form a line: host, client, observer.
        for end in [0, 2] {
            client.join(cluster.contact(end)).await.unwrap();
            cluster.node(end).sync_join(cluster.contact(1), deadline).await.unwrap();
        }

        let options = KeyedOptions::new("rooms").unwrap();
        let leases = host.leases(LeaseOptions::single_node(&host.name())).await.unwrap();
        Keyed::start(&leases, options.clone(), |_| Room).await.unwrap();
        let rooms = Keyed::<Room>::client(client, options).await.unwrap();
        rooms.call_with("lobby", &(), deadline).await.unwrap();

        let found = shards(observer, Some("lobby")).await;
        let hosts: Vec<_> = found.nodes.iter().map(|row| row.node.as_str()).collect();
        assert_eq!(hosts, [host.name().as_str()], "{:?}", found.missing);
        assert!(!observer.is_connected(host.id()));
    }
}
