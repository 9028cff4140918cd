//! Unit-testing a server with fakes for the keyed calls, topics and groups that it uses.

use partisan_sim::services::TestServer;
use partisan_tokio::behaviour::interface;
use partisan_tokio::prelude::*;
use partisan_tokio::{ExitReason, Group, GroupError, KeyedError, PubSub, SendOptions};

use super::old::{DeviceProtocol, DeviceReply, Sensor};
use super::{Result, SECOND};

#[interface]
trait Fleet {
    async fn enroll(&mut self, device: String, cx: &AsyncContext);
}

#[derive(Debug)]
struct Registry {
    devices: Keyed<DeviceProtocol>,
    news: Topic<u32>,
    online: Group,
}

#[interface]
impl Fleet for Registry {
    async fn enroll(&mut self, device: String, cx: &AsyncContext) {
        let serial = self.devices.key(&device).serial().await.unwrap();
        self.news.publish(&serial).await.unwrap();
        self.online.join_with(cx.me(), &device).await.unwrap();
        assert_eq!(self.online.send("sent").await, Ok(1));
        self.online.offer("offered", &SendOptions::default()).await.unwrap();
    }

    async fn terminate(&mut self, _: &ExitReason, cx: &AsyncContext) {
        self.online.leave(cx.me()).await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn a_test_sees_what_a_server_publishes_and_joins() -> Result<()> {
    let pubsub = PubSub::fake();
    let registry = Registry {
        devices: Keyed::fake(|_, _| Ok(DeviceReply::Serial(7))),
        news: pubsub.topic("news").await?,
        online: pubsub.group("online now").await?,
    };
    let mut registry = TestServer::start(registry).await?;

    registry.client().enroll("a".into()).await;
    assert_eq!(pubsub.take_published::<u32>("news"), [7]);
    assert!(pubsub.take_published::<u32>("news").is_empty());
    assert_eq!(pubsub.take_sent::<String>("online now"), ["sent", "offered"]);

    let online = pubsub.group("online now").await?;
    let member = online.pick().await?.unwrap();
    assert_eq!(online.values::<String>().await?, [(member, "a".into())]);
    let too_long = online.join_with(member, &"x".repeat(5_000)).await;
    assert!(matches!(too_long, Err(GroupError::Value(_))));

    registry.stop().await;
    assert_eq!(online.processes().await?, []);
    Ok(())
}

#[tokio::test]
async fn misusing_a_fake_gives_a_descriptive_error() -> Result<()> {
    let error = PubSub::fake().topic::<u32>("news").await?.subscribe().await.unwrap_err();
    assert!(error.to_string().contains("use the service simulator"), "{error}");

    let devices = Keyed::<DeviceProtocol>::fake(|_, _| Ok(DeviceReply::Wait(())));
    let error = KeyedError::Decode("the reply is not that of `serial`".into());
    assert_eq!(devices.key("a").serial().await, Err(error));
    Ok(())
}

#[tokio::test(start_paused = true)]
#[should_panic = "Wait { seconds: 2 } has timed out"]
async fn a_test_server_honors_the_timeout_of_a_call() {
    let mut device = TestServer::start(Sensor::default()).await.unwrap();
    device.client().with_timeout(SECOND).wait(2).await;
}
