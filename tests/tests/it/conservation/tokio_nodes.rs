//! The programs on the tokio driver, in the simulator or over TCP.

use bytes::Bytes;
use futures_util::StreamExt;
use partisan_proto::processes::Actor;
use partisan_proto::processes::behaviour::{Messages, Term};
use partisan_proto::processes::keyed::Activation;
use partisan_proto::{Config, ExitReason, NodeId, ProcessName};
use partisan_tests::tcp_config;
use partisan_tokio::messaging::{Broadcast, Overflow};
use partisan_tokio::process::SpawnOptions;
use partisan_tokio::settings::DriverConfig;
use partisan_tokio::{CallOptions, Keyed, Node, Settings, Topic, TopicEvent, WhenFull};
use tokio::runtime::Handle;
use tokio::task::JoinSet;

use super::Outcome;
use super::journal::{Journal, Note, Party};
use super::program::{
    Cluster, LATE, MAILBOX, NODES, ORDERING_KEY, PATTERN, TICK, TOPIC, keyed_options, keyed_server,
    lease_options,
};
use super::servers::Sink;

const DEADLINE: std::time::Duration = std::time::Duration::from_secs(30);

pub(super) struct TokioNodes {
    nodes: Vec<Node>,
    topics: Vec<Topic<Note>>,
    keyed: Vec<Keyed<Sink>>,
    journal: Journal,
    subscribers: JoinSet<()>,
}

impl TokioNodes {
    pub(super) async fn start(driver: DriverConfig, journal: &Journal) -> Outcome<Self> {
        let is_simulated = driver.network.is_some();
        let config = if is_simulated { Config::default() } else { tcp_config(Config::default()) };
        let driver = DriverConfig { mailbox_messages: MAILBOX, ..driver };
        let mut nodes: Vec<Node> = Vec::new();
        for number in 0..NODES {
            let mut config = config.clone();
            config.processes.hold_messages_until_started = number == LATE;
            let settings = Settings::new(format!("n{number}@127.0.0.1").parse()?);
            let node = Node::start(settings.config(config).driver(driver.clone())).await?;
            for contact in &nodes {
                node.sync_join(contact.spec().as_ref(), DEADLINE).await?;
            }
            nodes.push(node);
        }

        let leases = nodes[0].leases(lease_options(nodes[0].spec().name())).await?;
        let shared = journal.clone();
        let create = move |it: Activation| keyed_server(&shared, &it.key);
        let mut keyed = vec![Keyed::start(&leases, keyed_options(), create).await?];
        keyed.push(Keyed::client(&nodes[1], keyed_options()).await?);

        let mut topics = Vec::new();
        for node in &nodes {
            topics.push(node.topic(TOPIC).await?);
        }
        let mut cluster =
            Self { nodes, topics, keyed, journal: journal.clone(), subscribers: JoinSet::new() };
        for node in 0..NODES {
            cluster.subscribe(node).await?;
        }
        Ok(cluster)
    }

    /// Stops the nodes, which their own processes would keep running.
    pub(super) async fn stop(self) {
        for node in &self.nodes {
            node.abort().await;
        }
    }

    async fn subscribe(&mut self, node: usize) -> Outcome {
        let topic =
            self.topics[node].subscribe_with(WhenFull::Wait, SpawnOptions::default()).await?;
        let journal = self.journal.clone();
        self.subscribers.spawn(topic.for_each(move |event| {
            if let TopicEvent::Message(note) = event {
                journal.on_handled(note, Party::Topic(node), 0);
            }
            async {}
        }));

        let mut pattern = self.nodes[node].pattern(PATTERN).await?.subscribe().await?;
        let journal = self.journal.clone();
        self.subscribers.spawn(async move {
            while let Some(event) = pattern.recv().await {
                if let TopicEvent::Message(message) = event {
                    journal.on_handled(message.decode().unwrap(), Party::Pattern(node), 0);
                }
            }
        });
        Ok(())
    }
}

impl Cluster for TokioNodes {
    fn id(&self, node: usize) -> NodeId {
        self.nodes[node].id()
    }

    async fn finish_startup(&mut self, number: usize) -> Outcome {
        let node = &self.nodes[number];
        let me = Party::Function(number);
        let journal = self.journal.clone();
        node.register_function("write", move |note: Note| {
            let journal = journal.clone();
            async move {
                journal.on_handled(note, me, 0);
                Ok::<_, ()>(())
            }
        })?;
        let journal = self.journal.clone();
        node.register_function("read", move |note: Note| {
            let journal = journal.clone();
            async move { Ok::<_, ()>(journal.has_handled(note, me)) }
        })?;

        let mut broadcasts = node.broadcasts("default", Overflow::Wait)?;
        let journal = self.journal.clone();
        self.subscribers.spawn(async move {
            while let Some(broadcast) = broadcasts.recv().await {
                if let Broadcast::Message(message) = broadcast {
                    journal.on_handled(message.decode().unwrap(), Party::Broadcasts(number), 0);
                }
            }
        });
        node.finish_startup();
        Ok(())
    }

    async fn spawn(
        &mut self,
        node: usize,
        name: ProcessName,
        actor: impl Actor + 'static,
    ) -> Outcome {
        self.nodes[node].spawn_actor_with(SpawnOptions::default().name(name), actor).await?;
        Ok(())
    }

    async fn kill(&mut self, node: usize, name: ProcessName) -> Outcome {
        let node = &self.nodes[node];
        let mut monitor = node.monitor((node.id(), name.clone())).await?;
        node.exit((node.id(), name), ExitReason::Kill).await?;
        // A dropped cast of this node fires the monitor too, but the kill precedes the next operation.
        monitor.down().await;
        Ok(())
    }

    async fn call(&mut self, node: usize, name: ProcessName, request: Bytes) -> bool {
        let node = &self.nodes[node];
        node.call_bytes((node.id(), name), request, DEADLINE).await.is_ok()
    }

    async fn cast<T: Term + Sync>(
        &mut self,
        from: usize,
        to: usize,
        name: ProcessName,
        cast: T,
    ) -> Outcome {
        self.nodes[from].server::<Messages<(), (), T>>((self.id(to), name)).cast(&cast).await;
        Ok(())
    }

    async fn write(&mut self, from: usize, to: usize, note: Note) -> bool {
        self.nodes[from].rpc_cast(self.id(to), "write", &note, in_order()).await.is_ok()
    }

    async fn read(&mut self, from: usize, to: usize, note: Note) -> Outcome<bool> {
        Ok(self.nodes[from].rpc(self.id(to), "read", &note, in_order()).await?)
    }

    async fn call_key(&mut self, from: usize, key: usize, call: (Note, bool)) -> bool {
        self.keyed[from].call(&key.to_string(), &call).await.is_ok()
    }

    async fn publish(&mut self, from: usize, note: Note) -> Outcome {
        Ok(self.topics[from].publish(&note).await?)
    }

    async fn broadcast(&mut self, from: usize, note: Note) -> Outcome {
        self.nodes[from].broadcast("default", &note).await?;
        Ok(())
    }

    async fn tick(&mut self) {
        tokio::time::interval_at(tokio::time::Instant::now() + TICK, TICK).tick().await;
    }

    fn losses(&self) -> (u64, String) {
        let ledgers = Vec::from_iter(self.nodes.iter().map(|node| node.counters().losses));
        (
            ledgers.iter().flat_map(|it| it.iter()).map(|(_, count)| count).sum(),
            format!("{ledgers:?}"),
        )
    }

    fn has_threads(&self) -> bool {
        Handle::current().metrics().num_workers() > 1
    }
}

fn in_order() -> CallOptions {
    CallOptions::from(DEADLINE).key(ORDERING_KEY)
}
