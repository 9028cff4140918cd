//! A game loop with a tick of 60 Hz on an `Endpoint`, beside two tokio nodes:
//! `cargo run -p partisan-tokio --example tick`.
//!
//! All three vote. The loop holds the lease `referee`, and hosts the keyed servers of the scores. The tokio
//! nodes, in this file, are the players.

mod game;
mod sockets;

use std::time::Duration;

use partisan_tokio::leases::LeaseOptions;
use partisan_tokio::process::Input;
use partisan_tokio::settings::Config;
use partisan_tokio::testing::LocalCluster;
use partisan_tokio::{Keyed, KeyedOptions, Node, NodeName, TopicEvent};

use self::game::{Score, play};
use self::sockets::{Result, Sockets};

const MOVES: u64 = 20;

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    let (scores, ticks) = run().await?;
    println!("the scores are {scores:?}, after {ticks} ticks");
    Ok(())
}

/// Plays one game. Returns the scores of the two players, and the number of ticks.
pub(crate) async fn run() -> Result<([u64; 2], u32)> {
    let name = format!("tick-{}", std::process::id()).parse()?;
    let config = Config { cluster: name, ..Config::default() };
    let cluster = LocalCluster::builder(2).config(config.clone()).start().await?;
    let directory = tempfile::tempdir()?;
    cluster.join_all(Duration::from_secs(10)).await?;
    let [ada, bob] = [0, 1].map(|it| cluster.node(it));
    let referee = NodeName::new("game@127.0.0.1")?;
    let voters = LeaseOptions::new(&[ada.name(), bob.name(), referee.clone()]);
    let voters = voters.length(Duration::from_secs(3));

    let mut sockets = Sockets::start(referee, config, directory.path().join("state"))?;
    sockets.endpoint.join(sockets.now(), cluster.contact(0))?;
    let options = voters.clone();
    let game = std::thread::spawn(move || play(&mut sockets, options));
    let scores = tokio::try_join!(player(ada, "ada", &voters), player(bob, "bob", &voters))?;
    let ticks =
        tokio::task::spawn_blocking(|| game.join()).await?.or(Err("the game panicked"))??;
    cluster.shutdown().await;
    Ok((scores.into(), ticks))
}

/// Waits for the round, and makes each move when the last one has its point. Returns the score.
async fn player(node: &Node, name: &str, voters: &LeaseOptions) -> Result<u64> {
    node.leases(voters.clone()).await?;
    let scores = Keyed::<Score>::client(node, KeyedOptions::new("scores")?).await?;
    let mut me = node.attach(Default::default()).await?;
    node.group("players").await?.join(me.id()).await?;
    let mut rounds = node.topic::<u64>("rounds").await?.subscribe().await?;
    while !matches!(rounds.recv().await.ok_or("the node has stopped")?, TopicEvent::Message(_)) {}
    let moves = node.topic::<String>("moves").await?;
    for point in 1..=MOVES {
        moves.publish(&name.into()).await?;
        while let Some(Input::Message(news)) = me.receive().await
            && news.decode::<(String, Option<u64>)>()? != (name.into(), Some(point))
        {}
    }
    Ok(scores.call(name, &0).await?)
}
