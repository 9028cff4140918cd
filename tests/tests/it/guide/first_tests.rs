//! The first tests of the guide for newcomers: one room alone, and one node without faults.

use partisan_sim::services::{Sweep, TestServer};
use partisan_tokio::PubSub;
use partisan_tokio::prelude::*;

use super::chat::{Chat, Line, Result, RoomServer};
use super::memory::Memory;

#[tokio::test(start_paused = true)]
async fn a_room_publishes_its_lines_and_saves_its_visits() -> Result<()> {
    let pubsub = PubSub::fake();
    let database = Memory::default();
    let start = |fence| {
        let activation = Activation::new("lobby", fence);
        TestServer::start(RoomServer::new(activation, pubsub.clone(), database.clone()))
    };
    let mut room = start(1).await?;
    room.client().say("ada".into(), "hello".into()).await;
    assert_eq!(pubsub.take_published::<Line>("lobby")[0].text, "ada: hello");

    room.client().visit().await;
    room.stop().await;
    assert_eq!(start(2).await?.client().visit().await, 2);
    Ok(())
}

#[test]
fn nothing_panics_without_faults() {
    Sweep::new(0..1).run(async |simulation| -> Result<()> {
        let settings = Settings::new(NodeName::new("ada@one")?).driver(simulation.driver());
        let options = ServiceOptions::from(settings).toml("leases.single_node = true");
        let service = Service::start(options).await?;
        let chat = Chat::start(&service, Memory::default()).await?;
        assert_eq!(chat.say("lobby", "ada", "hello").await?, 0);
        assert_eq!(chat.visit("lobby").await?, 1);
        service.node().shutdown().await;
        Ok(())
    });
}
