//! One machine's part in one load: how it sends each kind of traffic, and how it receives it.

use std::fmt;
use std::future::pending;
use std::pin::pin;
use std::sync::Arc;

use futures_util::future::join_all;
use futures_util::{Stream, StreamExt, stream};
use partisan_proto::processes::groups::MemberChange;
use partisan_proto::wire::Destination;
use partisan_tokio::behaviour::{AsyncServerProcess, ServerRef, StartOptions};
use partisan_tokio::leases::Leases;
use partisan_tokio::membership::RosterEvent;
use partisan_tokio::messaging::{Broadcast, Overflow, SendReliable, StreamReader};
use partisan_tokio::prelude::*;
use partisan_tokio::process::{Input, Process, SpawnOptions};
use partisan_tokio::{AnyMember, CallOptions, Group, SendOptions};
use tokio::io::AsyncWriteExt;
use tokio::time::{Instant, sleep_until, timeout};

use crate::cluster::{Cluster, HOSTS, Starting, await_ready};
use crate::common::{Outcome, SECOND, id, monitor_exit, pass, process_name};
use crate::scene::{Load, Traffic};
use crate::tally::{Tally, Ticket};

const KEYS: u32 = 31;

/// A ticket, and padding.
type Item = (Ticket, String);

/// It is also the machine's server for the load.
#[derive(Clone)]
pub(crate) struct User {
    pub(crate) cluster: Arc<Cluster>,
    pub(crate) machine: usize,
    /// The number of the load.
    pub(crate) number: usize,
    pub(crate) started: Instant,
    pub(crate) node: Node,
    pub(crate) leases: Option<Leases>,
}

/// What a sender opens once, and uses for each item.
enum Handle {
    Node,
    Topic(Topic<Item>),
    Group(Group),
    Pool(AnyMember<User>),
    Keyed(Keyed<User>),
}

impl User {
    /// Returns only if a service does not start.
    pub(crate) async fn run(self) -> Outcome {
        let starting = Starting { cluster: &self.cluster, since: self.started };
        let handle = self.open().await?;
        let starting = self.load().receivers.contains(&self.machine).then_some(starting);
        let receive = async {
            if let Some(starting) = starting {
                tokio::select! {
                    biased;
                    () = self.cluster.unsubscribes[self.machine].notified() => {}
                    ended = self.receive(&handle, starting) => ended?,
                }
                self.tally(|it| it.on_receiver_down(self.machine));
            }
            pending::<Outcome>().await
        };
        let send = async {
            let _presences = self.send_all(&handle).await;
            pending::<Outcome>().await
        };
        tokio::try_join!(biased; receive, send).map(drop)
    }

    async fn open(&self) -> Outcome<Handle> {
        let Self { node, leases, .. } = self;
        let name = self.name();
        Ok(match self.load().traffic {
            Traffic::Publications | Traffic::Subscriptions => {
                Handle::Topic(node.topic(&name).await?)
            }
            Traffic::GroupMessages | Traffic::Presences | Traffic::ClusterNames => {
                Handle::Group(node.group(&name).await?)
            }
            Traffic::PoolCalls => Handle::Pool(node.group(&name).await?.any()),
            Traffic::KeyedCalls => {
                let options = KeyedOptions::new(&name)?;
                let user = self.clone();
                Handle::Keyed(match leases.as_ref().filter(|_| self.machine < HOSTS) {
                    Some(leases) => {
                        Keyed::start(leases, options, move |_: Activation| user.clone()).await?
                    }
                    None => Keyed::client(node, options).await?,
                })
            }
            _ => Handle::Node,
        })
    }

    /// Returns the processes that must stay.
    async fn send_all(&self, handle: &Handle) -> Vec<Vec<Process>> {
        let load = self.load();
        if !load.senders.contains(&self.machine) {
            return Vec::new();
        }
        if load.begins.is_none() && !load.traffic.is_state() {
            await_ready(&self.node).await;
        }

        let begins = load.begins.map_or_else(Instant::now, |at| self.cluster.began + at);
        let tasks = 0..load.concurrency.min(load.burst + load.steady);
        join_all(tasks.map(|first| self.send_in_turn(handle, begins, first))).await
    }

    /// Sends the share of one task. A machine that starts late skips the items that are overdue.
    async fn send_in_turn(&self, handle: &Handle, begins: Instant, first: u32) -> Vec<Process> {
        let load = self.load();
        let mut presences = Vec::new();
        for turn in (first..load.burst + load.steady).step_by(load.concurrency as usize) {
            let due = begins + load.offset(turn);
            if due >= self.started {
                sleep_until(due).await;
                presences.extend(self.send(handle, turn, due).await);
            }
        }
        presences
    }

    async fn send(&self, handle: &Handle, turn: u32, due: Instant) -> Option<Process> {
        let Load { traffic, receivers, size, .. } = self.load();
        let to = receivers[turn as usize % receivers.len()];
        let ticket = self.tally(|it| it.on_send(self.machine, due, traffic.is_state()));
        match traffic {
            Traffic::Messages { .. }
            | Traffic::Acknowledged { .. }
            | Traffic::CausalMessages
            | Traffic::LatestValues
            | Traffic::Casts => self.tally(|it| it.expect(ticket, Some(to))),
            _ if traffic.is_for_all() => self.tally(|it| it.expect(ticket, None)),
            // The other operations return only when their item has arrived.
            _ => {}
        }

        let item = (ticket, "x".repeat(*size));
        let outcome = match (traffic, handle) {
            (Traffic::Presences, Handle::Group(group)) => self.join(group, &item).await.map(Some),
            (_, Handle::Node) => self.send_by_node(to, &item).await.map(|()| None),
            _ => self.send_by_service(handle, to, turn, &item).await.map(|()| None),
        };
        self.tally(|it| it.on_return(ticket, outcome.is_ok()));
        outcome.ok().flatten()
    }

    async fn send_by_node(&self, to: usize, item: &Item) -> Outcome {
        let node = &self.node;
        let name = self.name();
        let options = SendOptions::default().destination(&name)?;
        let reliable = || {
            let destination = Destination::name(&name).expect("a legal name");
            Outcome::Ok(SendReliable { destination, ..SendReliable::of(id(to), item)? })
        };
        let server = node.server(ServerRef::<Self>::named(id(to), process_name(&name)));

        match self.load().traffic {
            Traffic::Messages { relay: false } => node.send(id(to), item, &options).await?,
            Traffic::Messages { relay: true } => node.send(id(to), item, &options.relay()).await?,
            Traffic::Acknowledged { relay, ordered } => {
                node.send_reliable(SendReliable { relay, ordered, ..reliable()? }).await?;
            }
            Traffic::CausalMessages => {
                let label = Some(node.label("causal")?);
                node.send_reliable(SendReliable { label, ..reliable()? }).await?;
            }
            Traffic::LatestValues => {
                let channel = node.channel("latest").ok_or("the channel is configured")?;
                node.send(id(to), item, &options.channel(channel)).await?;
            }
            Traffic::Casts => server.cast(item).await,
            Traffic::Calls => server.call(item).await?,
            Traffic::FunctionCalls => node.rpc(id(to), &name, item, CallOptions::default()).await?,
            Traffic::Streams => {
                let listener = (id(to), process_name(&name));
                let mut stream = node.open_stream(listener, &(), CallOptions::default()).await?;
                stream.write_all(item.1.as_bytes()).await?;
                stream.finish().await?;
            }
            Traffic::Monitors => monitor_exit(node, &self.peer(to)?).await?,
            Traffic::Leases => {
                let leases = self.leases.as_ref().ok_or("the voters are configured")?;
                let holder = node.attach(SpawnOptions::default()).await?;
                leases.hold(&self.name_of(item), holder.id()).await?.release().await?;
            }
            Traffic::Broadcasts => _ = node.broadcast(&name, item).await?,
            other => unreachable!("{other:?} has a handle"),
        }
        Ok(())
    }

    async fn send_by_service(&self, handle: &Handle, to: usize, turn: u32, item: &Item) -> Outcome {
        match (self.load().traffic, handle) {
            (Traffic::Subscriptions, _) => self.subscribe(to, item).await?,
            (Traffic::ClusterNames, _) => self.register(to, item).await?,
            (_, Handle::Topic(topic)) => topic.publish(item).await?,
            (_, Handle::Group(group)) => _ = group.send(item).await?,
            (_, Handle::Pool(pool)) => pool.call(item).await?,
            (_, Handle::Keyed(keyed)) => keyed.call(&format!("key {}", turn % KEYS), item).await?,
            (other, Handle::Node) => unreachable!("{other:?} has no handle"),
        }
        Ok(())
    }

    async fn join(&self, group: &Group, item: &Item) -> Outcome<Process> {
        let member = self.node.attach(SpawnOptions::default()).await?;
        group.join_with(member.id(), item).await?;
        Ok(member)
    }

    /// Fails unless a publication that follows the subscription arrives.
    async fn subscribe(&self, publisher: usize, item: &Item) -> Outcome {
        let name = self.name_of(item);
        let mut subscriber = self.node.topic::<()>(&name).await?.subscribe().await?;
        self.peer(publisher)?.topic(&name).await?.publish(&()).await?;
        while timeout(5 * SECOND, subscriber.recv()).await? != Some(TopicEvent::Message(())) {}
        Ok(())
    }

    /// Returns when the other machine finds the name.
    async fn register(&self, reader: usize, item: &Item) -> Outcome {
        let name = self.name_of(item);
        let owner = self.node.attach(SpawnOptions::default()).await?;
        self.node.register_in_cluster(&name, owner.id()).await?;
        let mut interval = SECOND / 100;
        while self.peer(reader)?.whereis_in_cluster(&name).await?.is_none() {
            pass(interval).await;
            interval += interval / 4;
        }
        Ok(())
    }

    /// Receives until it is dropped, or the node stops.
    async fn receive(&self, handle: &Handle, starting: Starting<'_>) -> Outcome {
        let node = &self.node;
        let name = self.name();
        match (self.load().traffic, handle) {
            (Traffic::Publications, Handle::Topic(topic)) => {
                let events = topic.subscribe().await?.map(|event| match event {
                    TopicEvent::Message(item) => Some(item),
                    _ => None,
                });
                self.count(starting, events).await;
            }
            (Traffic::Presences, Handle::Group(group)) => {
                let changes = group.changes().await?.map(|change| match change {
                    MemberChange::Joined(_, value) => value?.decode().ok(),
                    MemberChange::Changed(_, value) => value.decode().ok(),
                    MemberChange::Left(_) => None,
                });
                self.count(starting, changes).await;
            }
            (Traffic::GroupMessages, Handle::Group(group)) => {
                let member = node.attach(SpawnOptions::default()).await?;
                group.join(member.id()).await?;
                let next = async |mut it: Process| match it.receive().await? {
                    Input::Message(message) => Some((message.decode().ok(), it)),
                    _ => Some((None, it)),
                };
                self.count(starting, stream::unfold(member, next)).await;
            }
            (Traffic::Broadcasts, _) => {
                let events = node.broadcasts(&name, Overflow::Wait)?.map(|event| match event {
                    Broadcast::Message(message) => message.decode().ok(),
                    _ => None,
                });
                self.count(starting, events).await;
            }
            (Traffic::Roster, _) => self.follow_roster(starting).await?,
            (Traffic::Streams, _) => {
                let listener = node.listen_for_streams(process_name(&name)).await?;
                drop(starting);
                listener.for_each_concurrent(None, async |it| _ = read_to_end(it).await).await;
            }
            (Traffic::FunctionCalls, _) => {
                node.register_function(&name, async |_: Item| Ok::<(), ()>(()))?;
            }
            (Traffic::Casts | Traffic::Calls | Traffic::PoolCalls, _) => {
                let options = StartOptions::default().name(process_name(&name));
                let server = AsyncServerProcess::of_async(self.clone());
                let server = node.start_server_with(options, server).await?;
                if let Handle::Pool(_) = handle {
                    node.group(&name)
                        .await?
                        .join(server.process().ok_or("a local server")?)
                        .await?;
                }
                self.count(starting, stream::pending()).await;
            }
            _ => self.count(starting, node.register(&name)?.map(|it| it.decode().ok())).await,
        }
        Ok(())
    }

    async fn count(&self, starting: Starting<'_>, items: impl Stream<Item = Option<Item>>) {
        drop(starting);
        self.tally(|it| it.on_receiver_up(self.machine));
        let mut items = pin!(items);
        while let Some(item) = items.next().await {
            item.into_iter().for_each(|(ticket, _)| self.on_arrival(ticket));
        }
    }

    /// Each incarnation is an item of the roster.
    async fn follow_roster(&self, starting: Starting<'_>) -> Outcome {
        let key = |node, incarnation| (self.number, format!("{node:?} {incarnation:?}"));
        let me = self.node.instance();
        let own = self.tally(|it| {
            let is_state = true;
            let ticket = it.on_send(self.machine, Instant::now(), is_state);
            it.on_return(ticket, true);
            it.expect(ticket, None);
            it.on_receiver_up(self.machine);
            ticket
        });
        self.cluster.state().tickets.insert(key(me.node, me.incarnation), own);

        let mut events = self.node.roster_events().await?;
        drop(starting);
        while let Some(event) = events.recv().await {
            let (RosterEvent::Joined(entry) | RosterEvent::Failed(entry)) = &event else {
                continue;
            };
            let ticket =
                self.cluster.state().tickets.get(&key(entry.id(), entry.incarnation())).copied();
            match (ticket, event) {
                (Some(ticket), RosterEvent::Joined(_)) => self.on_arrival(ticket),
                (Some(ticket), _) => self.tally(|it| it.on_departure(ticket)),
                (None, _) => {}
            }
        }
        Ok(())
    }

    fn on_arrival(&self, ticket: Ticket) {
        match self.load().traffic {
            Traffic::LatestValues => self.tally(|it| it.on_latest(ticket, self.machine)),
            _ => self.tally(|it| it.on_arrival(ticket, self.machine)),
        }
    }

    fn tally<T>(&self, change: impl FnOnce(&mut Tally) -> T) -> T {
        change(&mut self.cluster.state().tallies[self.number])
    }

    fn peer(&self, machine: usize) -> Outcome<Node> {
        Ok(self.cluster.state().nodes.get(&machine).cloned().ok_or("the peer is down")?)
    }

    fn load(&self) -> &Load {
        &self.cluster.scene.loads[self.number]
    }

    /// The name of the load's mailbox, server, topic, group or handler.
    fn name(&self) -> String {
        format!("load-{}", self.number)
    }

    /// A topic, cluster name or lease for one item.
    fn name_of(&self, (ticket, padding): &Item) -> String {
        format!("{}-{ticket}{padding}", self.name())
    }
}

impl fmt::Debug for User {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "load {} on n{}", self.number, self.machine)
    }
}

impl Protocol for User {
    type Call = Item;
    type Reply = ();
    type Cast = Item;
}

impl AsyncServer for User {
    async fn handle_call(&mut self, _: Item, _: &AsyncContext) {}

    async fn handle_cast(&mut self, (ticket, _): Item, _: &AsyncContext) {
        self.on_arrival(ticket);
    }
}

async fn read_to_end(mut stream: StreamReader) -> Outcome {
    while stream.recv().await?.is_some() {}
    Ok(stream.confirm()?)
}
