//! A cache on each of three nodes, in front of one database. After a write, every cache returns the
//! new value. The node that runs the database's limiter is killed, and another node takes over.
//!
//!     cargo run --release -p partisan-sim --features examples --example cache
//!
//! The caches come from `partisan_sim::showcase::applications::cache`, which the simulator also
//! tests. The example checks its results and exits with code 1 if one is wrong.

mod common;

use std::process::ExitCode;

use common::{Failure, Say, conclude, demand, eventually};
use partisan_proto::processes::behaviour::AsyncServerProcess;
use partisan_sim::showcase::applications::cache::{
    self, Cache, CacheCall, CacheReply, Database, server_name,
};
use partisan_tokio::behaviour::{ServerHandle, StartOptions};

#[tokio::main]
async fn main() -> ExitCode {
    conclude(run(&|text| println!("{text}")).await)
}

async fn get(cache: &ServerHandle<Cache>) -> Result<CacheReply, Failure> {
    Ok(cache.call(&CacheCall::Get("price".into())).await?)
}

async fn put(cache: &ServerHandle<Cache>, price: &str) -> Result<(), Failure> {
    let stored = cache.call(&CacheCall::Put("price".into(), price.into())).await?;
    demand(stored == CacheReply::Stored, "the value is stored")
}

/// Waits until every cache returns `price`.
async fn all_know(caches: &[ServerHandle<Cache>], price: &str) -> Result<(), Failure> {
    let price = CacheReply::Value(Some(price.into()));
    for cache in caches {
        eventually("every cache knows the price", || async { Ok(get(cache).await? == price) })
            .await?;
    }
    Ok(())
}

/// Runs the example.
pub(crate) async fn run(say: Say<'_>) -> Result<(), Failure> {
    let mut config = common::quick();
    cache::configure(&mut config);
    let cluster = common::three(config).await?;

    let database = Database::default();
    let mut caches = Vec::new();
    for node in cluster.nodes() {
        // The caches find each other through a group, and the limiter through a cluster-wide name.
        node.group("cache").await?;
        let options = StartOptions::default().name(server_name());
        let server = AsyncServerProcess::of_async(Cache::new(database.clone()));
        caches.push(node.start_server_with(options, server).await?);
    }
    eventually("all caches know each other", || async {
        let known = caches[0].call(&CacheCall::Caches).await?;
        Ok(matches!(known, CacheReply::Caches(caches) if caches.len() == 3))
    })
    .await?;
    say("n1, n2 and n3 are one cluster, each with a cache");

    put(&caches[0], "10").await?;
    all_know(&caches, "10").await?;
    put(&caches[1], "12").await?;
    all_know(&caches, "12").await?;
    say("a price was written on n1, and a new one on n2; all three return the new one");

    let name = "cache-limiter";
    let limiter = cluster.node(0).whereis_in_cluster(name).await?.ok_or("there is no limiter")?;
    let place = cluster.nodes().iter().position(|node| node.id() == limiter.node);
    let place = place.ok_or("the limiter runs on one of the nodes")?;
    cluster.kill(place).await;
    caches.remove(place);
    eventually("another limiter has taken over", || async {
        // Once the old limiter is declared dead, the next database access starts a new one.
        put(&caches[0], "15").await?;
        all_know(&caches, "15").await?;
        let next = caches[0].node().whereis_in_cluster(name).await?;
        Ok(next.is_some_and(|next| next.node != limiter.node))
    })
    .await?;
    say(&format!("n{} was killed with the limiter; another node has a new one", place + 1));
    cluster.shutdown().await;
    Ok(())
}
