//! A node's application: uses each feature with every peer, and records what happens.
//!
//! It leaves the judgment to the operator. It returns an error, which ends the node, only for what
//! no restart excuses, such as a message that does not decode.

use std::time::Duration;

use futures_util::future::try_join_all;
use partisan_proto::types::{CallError, Failure};
use partisan_tokio::behaviour::{
    AsyncContext, AsyncServer, AsyncServerProcess, Never, Protocol, ServerRef, StartOptions,
};
use partisan_tokio::calls::RequestError;
use partisan_tokio::leases::{LeaseError, Leases};
use partisan_tokio::messaging::{Broadcast, Broadcasts, Destination, Overflow, SendReliable};
use partisan_tokio::process::{Input, Process, SpawnOptions};
use partisan_tokio::{
    Activation, Group, Keyed, KeyedOptions, Node, NodeId, NodeName, ProcessName, SendOptions,
    Service, Subscriber, Topic, TopicEvent,
};
use tokio::time::sleep;

use crate::journal::{Feature, Item, Record, Status, Writer};
use crate::{Outcome, node, ways};

/// The interval between two items of one feature for one peer.
pub(crate) const INTERVAL: Duration = Duration::from_millis(80);
const FORWARD_TIMEOUT: Duration = Duration::from_secs(1);
/// Enough keys that each host gets one.
const KEYS: u32 = 32;
/// The process that takes plain, acknowledged and group messages.
const RECEIVER: &str = "receiver";
const SERVER: &str = "echo";
/// The function that passes its argument on to the next node's [`FUNCTION`], without decoding it.
const FORWARDER: &str = "forward";
const FUNCTION: &str = "identity";

#[derive(Clone, Debug)]
struct Application {
    node: Node,
    journal: Writer,
}

/// Replies with the item that it gets. It runs under a name, and as the server of each key.
#[derive(Debug)]
struct Echo {
    application: Application,
    activation: Option<Activation>,
}

/// Starts the receivers and servers. The returned future runs the traffic until it is dropped.
pub(crate) async fn start(
    service: &Service,
    journal: Writer,
    nodes: usize,
) -> Outcome<impl Future<Output = Outcome> + use<>> {
    let node = service.node();
    let leases = service.leases()?.clone();
    let application = Application { node: node.clone(), journal };

    let broadcasts = node.broadcasts("default", Overflow::Wait)?;
    let receiver = node.attach(SpawnOptions::default().name(RECEIVER.parse()?)).await?;
    let echo = Echo { application: application.clone(), activation: None };
    let named = StartOptions::default().name(SERVER.parse()?);
    node.start_server_with(named, AsyncServerProcess::of_async(echo)).await?;
    application.register_functions(nodes)?;
    let group = node.group("everyone").await?;
    group.join_with(receiver.id(), &application.journal.author).await?;
    let topic = node.topic("news").await?;
    let subscriber = topic.subscribe().await?;
    let host = application.clone();
    let keyed = Keyed::start(&leases, KeyedOptions::new("keys")?, move |it| host.activate(it));
    let keyed = keyed.await?;
    let other_ways = ways::start(node, &leases, application.journal.clone(), nodes).await?;
    application.journal.record(&Record::Subscribed);

    Ok(async move {
        let me = application.journal.author.node;
        let peers = (0..nodes).filter(|peer| *peer != me);
        let send = async {
            application.await_ready().await?;
            tokio::try_join!(
                try_join_all(peers.map(|peer| application.talk_to(peer, &leases))),
                application.broadcast(),
                application.send_to_group(&group),
                application.publish(&topic),
                application.call_keys(&keyed),
            )
        };
        tokio::try_join!(
            send,
            application.receive_messages(receiver),
            application.receive_broadcasts(broadcasts),
            application.receive_publications(subscriber),
            application.follow_members(&group),
            other_ways,
        )?;
        Ok(())
    })
}

impl Application {
    fn register_functions(&self, nodes: usize) -> Outcome {
        self.node.register_function(FUNCTION, async |item: Item| Ok::<_, ()>(item))?;
        let node = self.node.clone();
        let next = id((self.journal.author.node + 1) % nodes);
        self.node.register_function_bytes(FORWARDER, move |payload| {
            let node = node.clone();
            async move {
                let reply = node.rpc_bytes(next, FUNCTION, payload, FORWARD_TIMEOUT).await;
                reply.map_err(|error| match error {
                    RequestError::Call(CallError::Failed(failure)) => failure,
                    _ => Failure::Overloaded,
                })
            }
        })?;
        Ok(())
    }

    /// A restart may fail a forwarded request, but never makes it unreadable.
    async fn call_through(&self, peer: usize) -> Outcome {
        let item = self.journal.new_item(Feature::Calls);
        loop {
            match self.node.rpc::<_, Item>(id(peer), FORWARDER, &item, FORWARD_TIMEOUT).await {
                Ok(reply) if reply != item => return Err(format!("{item} became {reply}").into()),
                Err(
                    error @ (RequestError::Decode(_)
                    | RequestError::Call(CallError::Failed(Failure::NotUnderstood))),
                ) => return Err(format!("a forwarded request: {error}").into()),
                _ => sleep(INTERVAL).await,
            }
        }
    }

    async fn await_ready(&self) -> Outcome {
        while self.node.ready().await.is_err() {
            for error in self.node.joins().await?.into_iter().filter_map(|it| it.last_failure) {
                // Only `Debug` names the refusal alike, whichever side has raised it.
                if format!("{error:?}").contains("Version") {
                    self.journal.record(&Record::Refused(error.to_string()));
                }
            }
            sleep(INTERVAL).await;
        }
        self.journal.record(&Record::Ready);
        Ok(())
    }

    async fn talk_to(&self, peer: usize, leases: &Leases) -> Outcome {
        tokio::try_join!(
            self.send_messages(peer),
            self.send_acknowledged(peer),
            self.call(peer),
            self.call_through(peer),
            self.compete_for_lease(peer, leases),
        )?;
        Ok(())
    }

    /// Only a monitor tells the sender that plain messages may be lost.
    async fn send_messages(&self, peer: usize) -> Outcome {
        let options = SendOptions::default().destination(RECEIVER)?;
        loop {
            let mut monitor = self.node.monitor((id(peer), ProcessName::new(RECEIVER)?)).await?;
            let send = self.repeat(Feature::Messages, Some(peer), async |item| {
                Ok(status(&self.node.send(id(peer), &item, &options).await))
            });
            tokio::select! {
                biased;
                _ = monitor.down() => self.journal.record(&Record::MonitorFired(peer)),
                outcome = send => return outcome,
            }
            sleep(INTERVAL).await;
        }
    }

    async fn send_acknowledged(&self, peer: usize) -> Outcome {
        self.repeat(Feature::Acknowledged, Some(peer), async |item| {
            let destination = Destination::name(RECEIVER).expect("a legal name");
            let message = SendReliable { destination, ..SendReliable::of(id(peer), &item)? };
            Ok(status(&self.node.send_reliable(message).await))
        })
        .await
    }

    async fn call(&self, peer: usize) -> Outcome {
        let server = self.node.server(ServerRef::<Echo>::named(id(peer), SERVER.parse()?));
        self.repeat(Feature::Calls, Some(peer), async |item| {
            call_status(item, server.call(&item).await.map_err(|error| error.may_have_run()))
        })
        .await
    }

    async fn call_keys(&self, keyed: &Keyed<Echo>) -> Outcome {
        let callers = 4;
        let call = |first| {
            let mut keys = (first..KEYS).step_by(callers as usize).cycle();
            self.repeat(Feature::Keyed, None, async move |item| {
                let key = format!("key-{}", keys.next().expect("the cycle has no end"));
                call_status(item, keyed.call(&key, &item).await.map_err(|it| it.may_have_run()))
            })
        };
        try_join_all((0..callers).map(call)).await.map(drop)
    }

    async fn broadcast(&self) -> Outcome {
        let send = async |item| Ok(status(&self.node.broadcast("default", &item).await));
        self.repeat(Feature::Broadcasts, None, send).await
    }

    async fn send_to_group(&self, group: &Group) -> Outcome {
        self.repeat(Feature::Groups, None, async |item| Ok(status(&group.send(&item).await))).await
    }

    async fn publish(&self, topic: &Topic<Item>) -> Outcome {
        let send = async |item| Ok(status(&topic.publish(&item).await));
        self.repeat(Feature::Topics, None, send).await
    }

    async fn repeat(
        &self,
        feature: Feature,
        to: Option<usize>,
        mut send: impl AsyncFnMut(Item) -> Outcome<Status>,
    ) -> Outcome {
        loop {
            let item = self.journal.new_item(feature);
            let status = send(item).await?;
            self.journal.record(&Record::Sent { item, to, status });
            sleep(INTERVAL).await;
        }
    }

    /// Each pair of nodes has a lease of its own, so that a lease passes between every two nodes.
    async fn compete_for_lease(&self, rival: usize, leases: &Leases) -> Outcome {
        let me = self.journal.author.node;
        let name = format!("lease-{}-{}", me.min(rival), me.max(rival));
        loop {
            let holder = self.node.attach(SpawnOptions::default()).await?;
            let turn = async {
                let mut lease = leases.hold(&name, holder.id()).await?;
                let from = self.journal.now();
                let token = lease.fence().await?;
                // The rival asks at least once in this time.
                sleep(2 * INTERVAL).await;
                let until = self.journal.now();
                // A starved node can lose its lease, and must then not claim to have held it.
                lease.check().await?;
                self.journal.record(&Record::Held { rival, from, until, token });
                lease.release().await
            };
            let outcome: Result<(), LeaseError> = turn.await;
            drop(holder);
            // The longer delay gives the rival its turn.
            sleep(if outcome.is_ok() { 3 * INTERVAL } else { INTERVAL }).await;
        }
    }

    async fn receive_messages(&self, mut receiver: Process) -> Outcome {
        while let Some(input) = receiver.receive().await {
            if let Input::Message(message) = input {
                self.on_item(message.decode()?);
            }
        }
        Err("the receiving process has ended".into())
    }

    async fn receive_broadcasts(&self, mut broadcasts: Broadcasts) -> Outcome {
        loop {
            match broadcasts.recv().await.ok_or("the broadcasts have ended")? {
                Broadcast::Message(message) => self.on_item(message.decode()?),
                Broadcast::Missed(count) => {
                    self.journal.record(&Record::Missed(Feature::Broadcasts, count));
                }
            }
        }
    }

    async fn receive_publications(&self, mut subscriber: Subscriber<Item>) -> Outcome {
        loop {
            match subscriber.recv().await {
                Some(TopicEvent::Message(item)) => self.on_item(item),
                Some(TopicEvent::Missed(count)) => {
                    self.journal.record(&Record::Missed(Feature::Topics, count));
                }
                Some(TopicEvent::Gap) => self.journal.record(&Record::Gap),
                other => return Err(format!("the subscriber got {other:?}").into()),
            }
        }
    }

    async fn follow_members(&self, group: &Group) -> Outcome {
        let mut changes = group.changes().await?;
        while changes.recv().await.is_some() {
            let members = group.values().await?.into_iter().map(|(_, value)| value);
            self.journal.record(&Record::Members(members.collect()));
        }
        Err("the changes of the group have ended".into())
    }

    fn activate(&self, activation: Activation) -> Echo {
        let key = activation.key.clone();
        self.journal.record(&Record::Activated { key, token: activation.fence });
        Echo { application: self.clone(), activation: Some(activation) }
    }

    fn on_item(&self, item: Item) {
        let sender = id(item.sender.node);
        let is_neighbor = self.node.neighbors().iter().any(|neighbor| neighbor.node == sender);
        self.journal.record(&Record::Received { item, is_neighbor });
    }
}

impl Protocol for Echo {
    type Call = Item;
    type Reply = Item;
    type Cast = Never;
}

impl AsyncServer for Echo {
    async fn handle_call(&mut self, item: Item, _: &AsyncContext) -> Item {
        if let Some(activation) = &self.activation {
            let key = activation.key.clone();
            self.application.journal.record(&Record::Served { key, token: activation.fence });
        }
        self.application.on_item(item);
        item
    }
}

pub(crate) fn id(node: usize) -> NodeId {
    NodeName::new(&node::name(node)).expect("a legal name").id()
}

const fn status<T, E>(outcome: &Result<T, E>) -> Status {
    if outcome.is_ok() { Status::Succeeded } else { Status::Failed }
}

/// The error says whether the call may have run.
fn call_status(item: Item, reply: Result<Item, bool>) -> Outcome<Status> {
    match reply {
        Ok(reply) if reply == item => Ok(Status::Succeeded),
        Ok(reply) => Err(format!("{item} got the reply to {reply}").into()),
        Err(true) => Ok(Status::Failed),
        Err(false) => Ok(Status::NotRun),
    }
}
