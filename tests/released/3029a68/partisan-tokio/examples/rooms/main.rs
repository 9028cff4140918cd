//! The chat backend of the guide for newcomers, on three nodes of which one stops:
//! `cargo run -p partisan-tokio --example rooms`.
#![expect(unreachable_pub, reason = "the backend is written as a library")]

mod chat;
mod memory;

use std::time::Duration;

use chat::{Chat, Result};
use memory::Memory;
use partisan_tokio::{LocalCluster, Node};

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    let cluster = LocalCluster::start(3).await?;
    cluster.join_all(Duration::from_secs(10)).await?;
    let voters: Vec<_> = cluster.nodes().iter().map(Node::name).collect();
    let (database, mut chats, mut guests) = (Memory::default(), Vec::new(), Vec::new());
    for (node, user) in cluster.nodes().iter().zip(["ada", "bob", "cy"]) {
        let chat = Chat::start(node, &voters, database.clone()).await?;
        guests.push(chat.enter("lobby", user).await?);
        chats.push(chat);
    }

    // The first call waits for the length of a lease, until the voters vote.
    chats[1].say("lobby", "bob", "hello").await?;
    println!("ada reads {:?}", guests[0].read().await?);
    println!("present: {:?}", chats[0].who("lobby").await?);

    println!("the node of bob stops");
    cluster.node(1).shutdown().await;
    chats[2].say("lobby", "cy", "where is bob?").await?;
    println!("ada reads {:?}", guests[0].read().await?);
    println!("present: {:?}", chats[0].who("lobby").await?);
    cluster.shutdown().await;
    Ok(())
}
