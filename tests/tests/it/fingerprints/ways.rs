//! Sends each row of the table of pairs in each way.
//!
//! One type, [`Value`], stands for both types of the current row, so that each way is compiled once.

use std::cell::Cell;
use std::fmt::Debug;
use std::panic::Location;

use partisan_proto::processes::ActorContext;
use partisan_proto::processes::behaviour::{
    CallResult, Caller, GenServer, Info, Next, Protocol, ServerProcess, ServerRef,
};
use partisan_proto::types::Failure;
use partisan_proto::{Duration, ProcessName};
use partisan_sim::tier;
use partisan_tokio::leases::LeaseOptions;
use partisan_tokio::messaging::{Broadcast, Destination, Overflow, SendReliable};
use partisan_tokio::process::{Input, Process, SpawnOptions};
use partisan_tokio::{Keyed, KeyedOptions, Node, SendOptions, TopicEvent};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};

use super::calls::{Outcome, sweep};
use super::pairs::{Table, rows};

const TIMEOUT: Duration = Duration::from_secs(60);

thread_local! {
    /// The number of the current row. A simulation runs on one thread.
    static ROW: Cell<usize> = const { Cell::new(0) };
}

/// Serializes as the writer of the current row, and deserializes as its reader.
#[derive(Debug)]
struct Value;

/// Lists where each row is, and whether its reader accepts its value.
#[derive(Default)]
struct List(Vec<(&'static Location<'static>, bool)>);

/// Passes `T` to the row that has this many rows before it, and keeps the result.
struct AtRow<T, R>(Option<(usize, T)>, Option<R>);
struct Writer<S: Serializer>(AtRow<S, Result<S::Ok, S::Error>>);
struct Reader<'de, D: Deserializer<'de>>(AtRow<D, Result<(), D::Error>>);

impl Table for List {
    #[track_caller]
    fn reads<R>(&mut self, _: impl Serialize, _: R) {
        self.0.push((Location::caller(), true));
    }

    #[track_caller]
    fn refuses<R>(&mut self, _: impl Serialize) {
        self.0.push((Location::caller(), false));
    }
}

impl<T, R> AtRow<T, R> {
    fn new(value: T) -> Self {
        Self(Some((ROW.get(), value)), None)
    }

    fn on_row(&mut self, run: impl FnOnce(T) -> R) {
        match self.0.take() {
            Some((0, value)) => self.1 = Some(run(value)),
            other => self.0 = other.map(|(rows_left, value)| (rows_left - 1, value)),
        }
    }
}

impl<S: Serializer> Table for Writer<S> {
    fn reads<R>(&mut self, written: impl Serialize, _: R) {
        self.0.on_row(|to| written.serialize(to));
    }

    fn refuses<R>(&mut self, written: impl Serialize) {
        self.0.on_row(|to| written.serialize(to));
    }
}

impl<'de, D: Deserializer<'de>> Table for Reader<'de, D> {
    fn reads<R: DeserializeOwned + PartialEq + Debug>(&mut self, _: impl Serialize, expected: R) {
        self.0.on_row(|from| R::deserialize(from).map(|read| assert_eq!(read, expected)));
    }

    fn refuses<R: DeserializeOwned>(&mut self, _: impl Serialize) {
        self.0.on_row(|from| R::deserialize(from).map(drop));
    }
}

impl Serialize for Value {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        let mut writer = Writer(AtRow::new(to));
        rows(&mut writer);
        writer.0.1.expect("the row exists")
    }
}

impl<'de> Deserialize<'de> for Value {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        let mut reader = Reader(AtRow::new(from));
        rows(&mut reader);
        reader.0.1.expect("the row exists").map(|()| Self)
    }
}

/// Takes a `Value` as a call, or returns one. It reports whether each cast has decoded.
#[derive(Clone, Debug)]
struct Server(UnboundedSender<bool>);

impl Protocol for Server {
    type Call = Option<Value>;
    type Reply = Option<Value>;
    type Cast = Value;
}

impl GenServer for Server {
    type Continue = ();

    fn handle_call(
        &mut self,
        call: Option<Value>,
        _: Caller<Self::Reply>,
        _: &mut ActorContext<'_>,
    ) -> CallResult<Self> {
        CallResult::reply(call.is_none().then_some(Value))
    }

    fn handle_cast(&mut self, _: Value, _: &mut ActorContext<'_>) -> Next<Self> {
        self.0.send(true).unwrap();
        Next::Wait
    }

    fn handle_info(&mut self, _: Info, _: &mut ActorContext<'_>) -> Next<Self> {
        _ = self.0.send(false);
        Next::Wait
    }
}

/// Checks that `send`, which returns for each of its ways whether the value has decoded, agrees with each row.
async fn check_rows<const N: usize>(mut send: impl AsyncFnMut() -> Outcome<[bool; N]>) -> Outcome {
    let mut list = List::default();
    rows(&mut list);
    for (row, (place, is_accepted)) in list.0.into_iter().enumerate().step_by(tier::pick(9, 1)) {
        ROW.set(row);
        assert_eq!(send().await?, [is_accepted; N], "{place}");
    }
    Ok(())
}

async fn decodes(process: &mut Process) -> bool {
    let Some(Input::Message(message)) = process.receive().await else { panic!("no message") };
    message.decode::<Value>().is_ok()
}

#[test]
fn messages_timers_casts_and_forwarded_payloads_agree_with_the_table() {
    sweep(async |client, home| {
        let mut receiver = home.attach(SpawnOptions::default().name("a".parse()?)).await?;
        let mut proxy = client.attach(SpawnOptions::default()).await?;
        let (casts, mut outcomes) = unbounded_channel();
        let server = home.spawn_actor(ServerProcess::new(Server(casts))).await?;
        let server = client.server(ServerRef::<Server>::new(server));
        let options = SendOptions::default().destination("a")?;

        check_rows(async || {
            client.send(home.id(), &Value, &options).await?;
            let plain = decodes(&mut receiver).await;
            let destination = Destination::name("a").ok_or("a legal name")?;
            client
                .send_reliable(SendReliable { destination, ..SendReliable::of(home.id(), &Value)? })
                .await?;
            let acknowledged = decodes(&mut receiver).await;
            proxy.send_after(Duration::from_millis(1), receiver.id(), &Value).await?;
            let timer = decodes(&mut receiver).await;

            client.cast(proxy.id(), &Value).await;
            let Some(Input::Message(message)) = proxy.receive().await else { panic!("no message") };
            client.send_bytes(home.id(), message.payload, &options).await?;
            let forwarded = decodes(&mut receiver).await;

            server.cast(&Value).await;
            Ok([plain, acknowledged, timer, forwarded, outcomes.recv().await == Some(true)])
        })
        .await
    });
}

#[test]
fn calls_functions_spawns_and_streams_agree_with_the_table() {
    sweep(async |client, home| {
        let to = home.id();
        let server = Server(unbounded_channel().0);
        let process = home.spawn_actor(ServerProcess::new(server.clone())).await?;
        let handle = client.server(ServerRef::<Server>::new(process));
        let leases = home.leases(LeaseOptions::new(&[home.name()])).await?;
        let start = move |_| ServerProcess::new(server.clone());
        let keyed = Keyed::start(&leases, KeyedOptions::new("keys")?, start).await?;
        home.register_function("take", async |_: Value| Ok::<_, ()>(()))?;
        home.register_function("give", async |()| Ok::<_, ()>(Value))?;
        home.register_function("fail", async |()| Err::<(), _>(Value))?;
        home.register_spawnable("run", async |_, _: Value| {})?;
        let name = ProcessName::new("uploads")?;
        let mut listener = home.listen_for_streams(name.clone()).await?;

        check_rows(async || {
            let failure = client.rpc::<_, ()>(to, "fail", &(), TIMEOUT).await.unwrap_err();
            let is_thrown = matches!(failure.failure(), Some(Failure::Thrown(_)));
            assert!(is_thrown, "{failure}");
            let open = client.open_stream((to, name.clone()), &Value, TIMEOUT);
            let (_writer, reader) = tokio::join!(open, listener.accept());
            // The first call of a key goes through the router, and the later ones do not.
            let key = ROW.get().to_string();
            Ok([
                handle.call(&Some(Value)).await.is_ok(),
                handle.call(&None).await.is_ok(),
                keyed.call_with(&key, &None, TIMEOUT).await.is_ok(),
                keyed.call(&key, &None).await.is_ok(),
                keyed.call(&key, &Some(Value)).await.is_ok(),
                keyed.call_with(&format!("{key}/call"), &Some(Value), TIMEOUT).await.is_ok(),
                client.rpc::<_, ()>(to, "take", &Value, TIMEOUT).await.is_ok(),
                client.rpc::<_, Value>(to, "give", &(), TIMEOUT).await.is_ok(),
                failure.thrown::<Value>().is_some(),
                client.spawn_on(to, "run", &Value, SpawnOptions::default()).await.is_ok(),
                reader.ok_or("no stream")?.header::<Value>().is_ok(),
            ])
        })
        .await
    });
}

#[test]
fn topics_groups_presence_and_broadcasts_agree_with_the_table() {
    sweep(async |client, home| {
        let topic = client.topic::<Value>("news").await?;
        let mut subscriber = home.topic::<Value>("news").await?.subscribe().await?;
        let mut pattern = home.pattern("#").await?.subscribe().await?;
        let mut broadcasts = home.broadcasts("default", Overflow::Wait)?;
        let mut member = home.attach(SpawnOptions::default()).await?;
        home.group("all").await?.join(member.id()).await?;
        let group = client.group("all").await?;
        group.follow().await?.wait_for(|members| !members.is_empty()).await?;

        check_rows(async || {
            topic.publish(&Value).await?;
            group.send(&Value).await?;
            client.broadcast("default", &Value).await?;
            let Some(TopicEvent::Message(matched)) = pattern.recv().await else {
                panic!("no match")
            };
            let Some(Broadcast::Message(broadcast)) = broadcasts.recv().await else {
                panic!("no broadcast")
            };
            Ok([
                matches!(subscriber.recv().await, Some(TopicEvent::Message(Value))),
                matched.decode::<Value>().is_ok(),
                decodes(&mut member).await,
                broadcast.decode::<Value>().is_ok(),
                presence_decodes(client, home).await?,
            ])
        })
        .await
    });
}

#[test]
fn a_value_of_presence_can_be_corrected_to_another_type_with_the_same_bytes() {
    sweep(async |client, home| {
        let user = client.attach(SpawnOptions::default()).await?;
        let groups = [client.group("users").await?, home.group("users").await?];
        let mut followers = [groups[0].changes().await?, groups[1].changes().await?];
        let mut drain = async || {
            let mut counts = [0; 2];
            for (changes, count) in followers.iter_mut().zip(&mut counts) {
                while tokio::time::timeout(TIMEOUT, changes.recv()).await.is_ok() {
                    *count += 1;
                }
            }
            counts
        };
        groups[0].join_with(user.id(), &21_i32).await?;
        drain().await;
        assert!(groups[1].values::<u32>().await.is_err());

        groups[0].join_with(user.id(), &42_u32).await?;

        assert_eq!(drain().await, [1, 1]);
        assert_eq!(groups[1].values::<u32>().await?.len(), 1);
        Ok(())
    });
}

async fn presence_decodes(client: &Node, home: &Node) -> Outcome<bool> {
    let name = format!("users-{}", ROW.get());
    let user = client.attach(SpawnOptions::default()).await?;
    let group = home.group(&name).await?;
    let mut changes = group.changes().await?;
    client.group(&name).await?.join_with(user.id(), &Value).await?;
    loop {
        match group.values::<Value>().await {
            Ok(values) if values.is_empty() => _ = changes.recv().await,
            values => return Ok(values.is_ok()),
        }
    }
}
