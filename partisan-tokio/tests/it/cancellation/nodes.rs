//! Starting nodes, and the names and monitors of a member of an Erlang cluster.

use partisan_tokio::Node;
#[cfg(feature = "erlang")]
use partisan_tokio::erlang;
use partisan_tokio::testing::SimulatedNetwork;

use super::{SETTLE, at_each_moment};
#[cfg(feature = "erlang")]
use crate::support::{DEADLINE, soon};
use crate::support::{in_network, pass, settings};

#[tokio::test(start_paused = true)]
async fn a_dropped_start_of_a_node_frees_its_address() {
    at_each_moment(async |cancel| {
        let mut settings = in_network(&SimulatedNetwork::new(1), settings("a@one"));
        settings.listen = vec!["one:9000".parse().unwrap()];
        settings.config.roster = true;
        let node = match cancel.run(Node::start(settings.clone())).await {
            Some(node) => node.unwrap(),
            None => {
                // The first node stops in the background.
                pass(SETTLE).await;
                Node::start(settings).await.unwrap()
            }
        };

        let before = node.processes();
        assert_eq!(node.roster().await.unwrap().len(), 1);
        assert_eq!(node.processes(), before);
    })
    .await;
}

/// A member of an Erlang cluster that at most two remote monitors may watch.
#[cfg(feature = "erlang")]
async fn erlang_member(network: &SimulatedNetwork, host: &str) -> (Node, erlang::Node) {
    let native =
        Node::start(in_network(network, settings(&format!("native@{host}")))).await.unwrap();
    let mut settings = erlang::Settings::new(format!("member@{host}"));
    settings.config.max_monitors = 2;
    let member = erlang::Node::start_beside(&native, settings).await.unwrap();
    (native, member)
}

#[tokio::test(start_paused = true)]
#[cfg(feature = "erlang")]
async fn a_dropped_registration_in_an_erlang_cluster_frees_its_name() {
    at_each_moment(async |cancel| {
        let (_native, member) = erlang_member(&SimulatedNetwork::new(1), "one").await;
        let mut mailbox = match cancel.run(member.register("sink")).await {
            Some(mailbox) => mailbox.unwrap(),
            None => member.register("sink").await.unwrap(),
        };
        pass(SETTLE).await;

        let sink = erlang::RemoteRef::name(member.name().clone(), "sink");
        member.send(&sink, &1).await.unwrap();
        assert!(soon(mailbox.recv()).await.is_some());
    })
    .await;
}

#[tokio::test(start_paused = true)]
#[cfg(feature = "erlang")]
async fn a_dropped_monitor_in_an_erlang_cluster_does_not_count_toward_the_limit() {
    at_each_moment(async |cancel| {
        let network = SimulatedNetwork::new(1);
        let (_one, watcher) = erlang_member(&network, "one").await;
        let (_two, watched) = erlang_member(&network, "two").await;
        watcher.sync_join(watched.address(), DEADLINE).await.unwrap();
        let mailbox = watched.register("sink").await.unwrap();
        let sink = erlang::RemoteRef::name(watched.name().clone(), "sink");

        let first = watcher.monitor(&sink, DEADLINE).await.unwrap();
        drop(cancel.run(watcher.monitor(&sink, DEADLINE)).await);
        pass(SETTLE).await;
        let third = watcher.monitor(&sink, DEADLINE).await.unwrap();

        mailbox.end(erlang::Term::atom("done")).await.unwrap();
        for monitor in [first, third] {
            assert_eq!(monitor.ended().await.unwrap(), erlang::Term::atom("done"));
        }
    })
    .await;
}
