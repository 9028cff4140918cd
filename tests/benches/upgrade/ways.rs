//! The other ways to send a typed value. Each node only records what it has decoded, so a value that the other
//! build cannot read shows as a way without progress.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::try_join_all;
use partisan_proto::processes::keyed::KeyedCall;
use partisan_tokio::behaviour::{
    AsyncContext, AsyncServer, AsyncServerProcess, Protocol, ServerRef, StartOptions,
};
use partisan_tokio::leases::Leases;
use partisan_tokio::messaging::{BroadcastStore, HandlerError};
use partisan_tokio::process::{Input, SpawnOptions};
use partisan_tokio::{
    Keyed, KeyedOptions, Node, NodeId, ProcessName, SelfDescribing, SendOptions, TopicEvent,
};
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

use crate::Outcome;
use crate::journal::{Position, Record, Way, Writer};
use crate::traffic::{INTERVAL, id};

const TIMEOUT: Duration = Duration::from_secs(2);
/// The name of the server, its keyed kind, the function, the spawnable, the group and the broadcast handler.
const MIRROR: &str = "mirror";
const MAILBOX: &str = "probes";
const LISTENER: &str = "uploads";

/// A value with fields and a variant.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
struct Probe {
    way: Way,
    /// The number of the node at the other end.
    peer: usize,
    began: Position,
}

/// Records the casts that it gets, and returns the calls.
#[derive(Clone, Debug)]
struct Mirror(Writer);

/// Has the latest probe of each node.
struct Store(Mirror, Mutex<BTreeMap<usize, Probe>>);

/// Starts the receivers. The returned future sends to every peer until it is dropped.
pub(crate) async fn start(
    node: &Node,
    leases: &Leases,
    journal: Writer,
    nodes: usize,
) -> Outcome<impl Future<Output = Outcome> + use<>> {
    let mirror = Mirror(journal);
    let named = StartOptions::default().name(MIRROR.parse()?);
    node.start_server_with(named, AsyncServerProcess::of_async(mirror.clone())).await?;
    let keyed_mirror = mirror.clone();
    let keyed = Keyed::start(leases, KeyedOptions::new(MIRROR)?, move |_| keyed_mirror.clone());
    let keyed = keyed.await?;
    node.register_function(MIRROR, async |probe: Probe| Err::<(), _>(probe))?;
    let spawned_mirror = mirror.clone();
    node.register_spawnable(MIRROR, move |_, probe| {
        spawned_mirror.record(probe);
        async {}
    })?;

    let store =
        node.keep_broadcasts_in(MIRROR, Arc::new(Store(mirror.clone(), Mutex::default())))?;

    let node = node.clone();
    Ok(async move {
        let _registered = (keyed, store);
        let peers = (0..nodes).filter(|peer| *peer != mirror.0.author.node);
        tokio::try_join!(
            try_join_all(peers.map(|peer| mirror.send_to(&node, peer))),
            mirror.send_to_all(&node),
            mirror.receive_messages(&node),
            mirror.receive_streams(&node),
            mirror.receive_publications(&node),
        )?;
        Ok(())
    })
}

impl Mirror {
    /// Errors are ignored, because the peer may be restarting.
    async fn send_to(&self, node: &Node, peer: usize) -> Outcome {
        let to = id(peer);
        let mailbox = (to, ProcessName::new(MAILBOX)?);
        let listener = (to, ProcessName::new(LISTENER)?);
        let plain = SendOptions::default().destination(MAILBOX)?;
        let server = node.server(ServerRef::<Self>::named(to, MIRROR.parse()?));
        let router = node.server(KeyedOptions::new(MIRROR)?.router::<Self>(to));
        let timers = node.attach(SpawnOptions::default()).await?;
        loop {
            let began = self.0.now();
            let probe = |way| Probe { way, peer: self.0.author.node, began };
            let returned = |probe| self.record(Probe { peer, ..probe });

            server.cast(&probe(Way::Cast)).await;
            _ = timers.send_after(INTERVAL, mailbox.clone(), &probe(Way::Timer)).await;
            _ = node.send(to, &probe(Way::Relay), &plain.clone().relay()).await;
            _ = node.send(to, &SelfDescribing(probe(Way::SelfDescribing)), &plain).await;
            _ = node.spawn_on(to, MIRROR, &probe(Way::Spawn), SpawnOptions::default()).await;
            _ = node.open_stream(listener.clone(), &probe(Way::Stream), TIMEOUT).await;

            let failed = node.rpc::<_, ()>(to, MIRROR, &probe(Way::Error), TIMEOUT).await;
            failed.err().and_then(|error| error.thrown()).into_iter().for_each(returned);
            let key = format!("key-{}", began % 8);
            let call = KeyedCall { key, timeout: TIMEOUT, call: probe(Way::Router) };
            if let Ok(Ok(probe)) = router.call(&call).await {
                returned(probe);
            }
            sleep(3 * INTERVAL).await;
        }
    }

    async fn send_to_all(&self, node: &Node) -> Outcome {
        let topic = node.topic::<Probe>("mirror/probes").await?;
        let group = node.group(MIRROR).await?;
        let me = self.0.author.node;
        loop {
            let began = self.0.now();
            let probe = |way| Probe { way, peer: me, began };
            _ = topic.publish(&probe(Way::Pattern)).await;
            _ = group.offer(&probe(Way::Offer), &SendOptions::default()).await;
            _ = node.broadcast_with_key(MIRROR, &(me, began), &probe(Way::Store)).await;
            sleep(3 * INTERVAL).await;
        }
    }

    async fn receive_messages(&self, node: &Node) -> Outcome {
        let mut process = node.attach(SpawnOptions::default().name(MAILBOX.parse()?)).await?;
        node.group(MIRROR).await?.join(process.id()).await?;
        while let Some(Input::Message(message)) = process.receive().await {
            match message.decode() {
                Ok(SelfDescribing(probe)) => self.record(probe),
                Err(_) => self.record(message.decode()?),
            }
        }
        Err("the mailbox of the probes has ended".into())
    }

    async fn receive_streams(&self, node: &Node) -> Outcome {
        let mut listener = node.listen_for_streams(LISTENER.parse()?).await?;
        while let Some(stream) = listener.accept().await {
            self.record(stream.header()?);
        }
        Err("the listener has ended".into())
    }

    async fn receive_publications(&self, node: &Node) -> Outcome {
        let mut subscriber = node.pattern("mirror/#").await?.subscribe().await?;
        loop {
            match subscriber.recv().await {
                Some(TopicEvent::Message(message)) => self.record(message.decode()?),
                Some(TopicEvent::Missed(_) | TopicEvent::Gap) => {}
                other => return Err(format!("the pattern got {other:?}").into()),
            }
        }
    }

    fn record(&self, Probe { way, peer, began }: Probe) {
        self.0.record(&Record::Decoded { way, peer, began });
    }
}

impl Protocol for Mirror {
    type Call = Probe;
    type Reply = Probe;
    type Cast = Probe;
}

impl AsyncServer for Mirror {
    async fn handle_call(&mut self, probe: Probe, _: &AsyncContext) -> Probe {
        probe
    }

    async fn handle_cast(&mut self, probe: Probe, _: &AsyncContext) {
        self.record(probe);
    }
}

impl BroadcastStore for Store {
    type Key = (usize, Position);
    type Value = Probe;

    async fn merge(&self, key: Self::Key, probe: Probe) -> Result<bool, HandlerError> {
        let is_new = !self.is_stale(key).await;
        if is_new {
            self.1.lock().unwrap().insert(probe.peer, probe);
            self.0.record(probe);
        }
        Ok(is_new)
    }

    async fn is_stale(&self, (node, began): Self::Key) -> bool {
        self.1.lock().unwrap().get(&node).is_some_and(|latest| latest.began >= began)
    }

    async fn fetch(&self, (node, began): Self::Key) -> Option<Probe> {
        self.1.lock().unwrap().get(&node).copied().filter(|latest| latest.began == began)
    }

    async fn exchange(&self, _: NodeId) -> Result<(), HandlerError> {
        Ok(())
    }
}
