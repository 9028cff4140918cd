//! Hosts that are drained, leave and retire, over TCP.

use futures_util::future::try_join_all;
use partisan_tokio::behaviour::{AsyncContext, AsyncServer, AsyncServerProcess, Protocol};
use partisan_tokio::leases::LeaseOptions;
use partisan_tokio::{Keyed, KeyedOptions, NodeId};

use crate::support::{DEADLINE, LONG_TIMEOUT, driver, joined, skip, soon};

#[derive(Debug)]
struct Room;

impl Protocol for Room {
    type Call = ();
    type Reply = NodeId;
    type Cast = ();
}

impl AsyncServer for Room {
    async fn handle_call(&mut self, (): (), cx: &AsyncContext) -> NodeId {
        cx.me().node
    }
}

/// Node 0 votes and calls, nodes 1 and 2 run the servers.
#[tokio::test]
#[ignore = "long tier"]
async fn no_call_fails_while_a_host_is_drained_leaves_comes_back_and_retires() {
    let cluster = joined(3, driver()).await;
    let [voter, _, host] = cluster.nodes() else { unreachable!() };
    let voters = LeaseOptions::new(&[voter.name()]).length(LONG_TIMEOUT);
    let kind = KeyedOptions::new("rooms").unwrap();
    voter.leases(voters.clone()).await.unwrap();
    // A new voter does not vote for one lease length.
    skip(LONG_TIMEOUT);

    for node in &cluster.nodes()[1..] {
        let leases = node.leases(voters.clone()).await.unwrap();
        Keyed::start(&leases, kind.clone(), |_| AsyncServerProcess::of_async(Room)).await.unwrap();
    }
    let rooms = &Keyed::<Room>::client(voter, kind.clone()).await.unwrap();
    let is_hosting = async || {
        let call = async |key| rooms.call_with(&format!("{key}"), &(), DEADLINE).await;
        try_join_all((0..20).map(call)).await.unwrap().contains(&host.id())
    };
    let until_hosting = async || soon(async { while !is_hosting().await {} }).await;

    let changes = async {
        until_hosting().await;
        assert!(voter.drain(host.id(), &kind, DEADLINE).await.unwrap());
        assert!(!is_hosting().await);
        voter.undrain(host.id(), &kind, DEADLINE).await.unwrap();
        until_hosting().await;
        soon(host.leave()).await.unwrap();
        host.sync_join(cluster.contact(0), DEADLINE).await.unwrap();
        until_hosting().await;
        soon(host.retire()).await.unwrap();
        cluster.await_members(&[0, 1], DEADLINE).await.unwrap();
    };
    let load = async {
        loop {
            is_hosting().await;
        }
    };
    tokio::select! {
        () = changes => {}
        () = load => {}
    }
}
