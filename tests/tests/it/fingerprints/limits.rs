//! A trailer lowers no limit of size: a value that fits only without it travels without it.

use std::ops::Range;

use bytes::Bytes;
use partisan_proto::processes::behaviour::{AsyncContext, AsyncServer, Protocol, ServerRef};
use partisan_proto::processes::groups::{MAX_VALUE, Value};
use partisan_proto::processes::topics::MAX_PUBLICATION;
use partisan_proto::types::{ChannelOptions, Channels, MAX_REASON, write_whole};
use partisan_proto::{Config, Duration, ProcessName};
use partisan_sim::services::{Simulation, Sweep};
use partisan_tokio::leases::LeaseOptions;
use partisan_tokio::messaging::{Broadcast, Overflow, SendReliable};
use partisan_tokio::process::{Input, SpawnOptions};
use partisan_tokio::testing::LocalCluster;
use partisan_tokio::{Keyed, KeyedOptions, Node, SendOptions, Settings, TopicEvent};
use serde::{Serialize, Serializer};
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};
use tokio::time::timeout;

use super::calls::Outcome;

const TIMEOUT: Duration = Duration::from_secs(20);
const MAX_FRAME: usize = 4 << 10;
/// The lengths among which a value ceases to fit a frame.
const LENGTHS: Range<usize> = MAX_FRAME - 150..MAX_FRAME;

/// Bytes of this length. If they begin like a self-describing value, they get no trailer.
#[derive(Clone, Copy, Debug)]
struct Blob {
    len: usize,
    has_trailer: bool,
}

impl Blob {
    fn bytes(self) -> Bytes {
        let start: &[u8] = if self.has_trailer { &[7; 3] } else { &[0xD9, 0xD9, 0xF7] };
        [start, &vec![7; self.len - 3]].concat().into()
    }
}

impl Serialize for Blob {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        self.bytes().serialize(to)
    }
}

#[derive(Debug)]
struct Sink(UnboundedSender<Bytes>);

impl Protocol for Sink {
    type Call = Bytes;
    type Reply = ();
    type Cast = Bytes;
}

impl AsyncServer for Sink {
    async fn handle_call(&mut self, _: Bytes, _: &AsyncContext) {}

    async fn handle_cast(&mut self, cast: Bytes, _: &AsyncContext) {
        self.0.send(cast).unwrap();
    }
}

fn sweep(max_frame: usize, test: impl AsyncFn(&Node, &Node) -> Outcome + Sync) {
    Sweep::new(0..1).once().run(async |simulation: Simulation| -> Outcome {
        let mut config = Config::default();
        config.connections.max_frame = max_frame as u32;
        let newest = ChannelOptions { monotonic: true, ..ChannelOptions::default() };
        config.channels = Channels::new([("newest".parse()?, newest)])?;
        let builder = LocalCluster::builder(2).config(config).driver(simulation.driver());
        let cluster = builder.start().await?;
        cluster.join_all(TIMEOUT).await?;
        test(cluster.node(0), cluster.node(1)).await
    });
}

/// Asserts that the longest value that arrives is as long with a trailer as without.
async fn assert_same_limit(
    way: &str,
    lengths: Range<usize>,
    mut arrives: impl AsyncFnMut(Blob) -> Outcome<bool>,
) -> Outcome {
    let mut limits = Vec::new();
    for has_trailer in [false, true] {
        let mut candidates = lengths.clone();
        while candidates.len() > 1 {
            let len = candidates.start.midpoint(candidates.end);
            let outcome = timeout(TIMEOUT, arrives(Blob { len, has_trailer })).await;
            match outcome {
                Ok(Ok(true)) => candidates.start = len,
                _ => candidates.end = len,
            }
        }
        limits.push(candidates.start);
    }
    assert_eq!(limits[0], limits[1], "{way}");
    assert!((lengths.start + 1..lengths.end - 1).contains(&limits[0]), "{way}: {limits:?}");
    Ok(())
}

#[test]
fn messages_and_casts_fill_a_frame() {
    sweep(MAX_FRAME, async |client, home| {
        let mut inbox = home.inbox()?;
        let mut receive = async |blob: Blob| -> Outcome<bool> {
            Ok(inbox.recv().await.ok_or("no inbox")?.decode::<Bytes>()? == blob.bytes())
        };
        for channel in ["default", "newest"] {
            let options =
                SendOptions::default().channel(client.channel(channel).ok_or("no channel")?);
            assert_same_limit(channel, LENGTHS, async |blob| {
                client.send(home.id(), &blob, &options).await?;
                receive(blob).await
            })
            .await?;
        }
        assert_same_limit("acknowledged", LENGTHS, async |blob| {
            client.send_reliable(SendReliable::of(home.id(), &blob)?).await?;
            receive(blob).await
        })
        .await?;

        let (casts, mut received) = unbounded_channel();
        let server = home.start_async_server(Sink(casts)).await?;
        let server = client.server(ServerRef::<Sink>::new(server.reference().target().clone()));
        assert_same_limit("cast", LENGTHS, async |blob| {
            server.cast(&blob.bytes()).await;
            Ok(received.recv().await == Some(blob.bytes()))
        })
        .await?;
        assert_same_limit("call", LENGTHS, async |blob| {
            Ok(server.call(&blob.bytes()).await.is_ok())
        })
        .await
    });
}

#[test]
fn requests_replies_spawns_and_streams_fill_a_frame() {
    sweep(MAX_FRAME, async |client, home| {
        let to = home.id();
        home.register_function("take", async |_: Bytes| Ok::<_, ()>(()))?;
        home.register_function("give", async |(len, has_trailer)| {
            Ok::<_, ()>(Blob { len, has_trailer })
        })?;
        home.register_spawnable("run", async |_, _: Bytes| {})?;
        let name = ProcessName::new("uploads")?;
        let mut listener = home.listen_for_streams(name.clone()).await?;

        let take = async |blob| Ok(client.rpc::<_, ()>(to, "take", &blob, TIMEOUT).await.is_ok());
        assert_same_limit("argument", LENGTHS, take).await?;
        assert_same_limit("result", LENGTHS, async |blob| {
            Ok(client.rpc(to, "give", &(blob.len, blob.has_trailer), TIMEOUT).await
                == Ok(blob.bytes()))
        })
        .await?;
        let spawn = async |blob| {
            Ok(client.spawn_on(to, "run", &blob, SpawnOptions::default()).await.is_ok())
        };
        assert_same_limit("spawn", LENGTHS, spawn).await?;
        assert_same_limit("stream", LENGTHS, async |blob| {
            let open = client.open_stream((to, name.clone()), &blob, TIMEOUT);
            let (_writer, reader) = tokio::join!(open, listener.accept());
            Ok(reader.ok_or("no stream")?.header::<Bytes>()? == blob.bytes())
        })
        .await
    });
}

#[test]
fn the_error_of_a_function_reaches_its_own_limit_and_that_of_a_frame() {
    let own_limit = MAX_REASON - 50..MAX_REASON + 50;
    for (max_frame, lengths) in [(MAX_FRAME, LENGTHS), (2 * MAX_REASON, own_limit)] {
        sweep(max_frame, async |client, home| {
            home.register_function("fail", async |(len, has_trailer)| {
                Err::<(), _>(Blob { len, has_trailer })
            })?;
            assert_same_limit("error", lengths.clone(), async |blob| {
                let argument = (blob.len, blob.has_trailer);
                let outcome = client.rpc::<_, ()>(home.id(), "fail", &argument, TIMEOUT).await;
                Ok(outcome.unwrap_err().thrown() == Some(blob.bytes()))
            })
            .await
        });
    }
}

#[test]
fn publications_and_broadcasts_reach_their_own_limit_and_that_of_a_frame() {
    let own_limit = MAX_PUBLICATION - 8..MAX_PUBLICATION + 8;
    for (max_frame, lengths) in [(MAX_FRAME, LENGTHS), (2 * MAX_PUBLICATION, own_limit)] {
        sweep(max_frame, async |client, home| {
            let mut broadcasts = home.broadcasts("default", Overflow::Wait)?;
            assert_same_limit("broadcast", lengths.clone(), async |blob| {
                client.broadcast("default", &blob).await?;
                let Some(Broadcast::Message(message)) = broadcasts.recv().await else {
                    return Ok(false);
                };
                Ok(message.decode::<Bytes>()? == blob.bytes())
            })
            .await?;

            let topic = client.topic::<Bytes>("news").await?;
            let mut subscriber = home.topic::<Bytes>("news").await?.subscribe().await?;
            assert_same_limit("publication", lengths.clone(), async |blob| {
                topic.publish(&blob.bytes()).await?;
                while subscriber.recv().await != Some(TopicEvent::Message(blob.bytes())) {}
                Ok(true)
            })
            .await
        });
    }
}

#[test]
fn a_broadcast_fills_the_smaller_frame_of_a_peer() {
    Sweep::new(0..1).once().run(async |simulation: Simulation| -> Outcome {
        let start = async |name: &str, max_frame: usize| -> Outcome<Node> {
            let mut config = Config::default();
            config.connections.max_frame = max_frame as u32;
            Ok(Node::start(Settings::new(name.parse()?).config(config).driver(simulation.driver()))
                .await?)
        };
        let (client, home) =
            (start("a@127.0.0.1", 2 * MAX_FRAME).await?, start("b@127.0.0.1", MAX_FRAME).await?);
        client.sync_join(&*home.spec(), TIMEOUT).await?;
        let mut broadcasts = home.broadcasts("default", Overflow::Wait)?;
        assert_same_limit("broadcast", LENGTHS, async |blob| {
            client.broadcast("default", &blob).await?;
            loop {
                if let Some(Broadcast::Message(message)) = broadcasts.recv().await {
                    return Ok(message.decode::<Bytes>()? == blob.bytes());
                }
            }
        })
        .await
    });
}

#[test]
fn an_offer_to_a_group_fills_a_frame() {
    sweep(MAX_FRAME, async |client, home| {
        let mut member = home.attach(SpawnOptions::default()).await?;
        home.group("all").await?.join(member.id()).await?;
        let group = client.group("all").await?;
        group.follow().await?.wait_for(|members| !members.is_empty()).await?;
        assert_same_limit("offer", LENGTHS, async |blob| {
            group.offer(&blob, &SendOptions::default()).await?;
            let Some(Input::Message(message)) = member.recv().await else { return Ok(false) };
            Ok(message.decode::<Bytes>()? == blob.bytes())
        })
        .await
    });
}

#[test]
fn a_keyed_call_that_has_to_find_its_server_fills_a_frame() {
    sweep(MAX_FRAME, async |client, home| {
        let voters = LeaseOptions::new(&[home.name()]);
        let options = KeyedOptions::new("sinks")?;
        let (casts, _received) = unbounded_channel();
        let leases = home.leases(voters.clone()).await?;
        let _host = Keyed::start(&leases, options.clone(), move |_| Sink(casts.clone())).await?;
        client.leases(voters).await?;
        let sinks = Keyed::<Sink>::client(client, options).await?;
        sinks.call_with("first", &Bytes::new(), 3 * TIMEOUT).await?;

        let mut keys = 100..;
        assert_same_limit("keyed", LENGTHS, async |blob| {
            let key = keys.next().ok_or("no key")?.to_string();
            Ok(sinks.call(&key, &blob.bytes()).await.is_ok())
        })
        .await
    });
}

#[test]
fn a_value_of_presence_reaches_its_limit() {
    for len in MAX_VALUE - 20..MAX_VALUE + 20 {
        let bytes = Blob { len, has_trailer: true }.bytes();
        let value = Value::new(&bytes).map(|value| value.decode::<Bytes>().unwrap());
        assert_eq!(
            value.ok(),
            Some(bytes).filter(|it| write_whole(it).unwrap().len() <= MAX_VALUE)
        );
    }
}
