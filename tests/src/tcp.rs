//! Clusters of real nodes on this machine.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use partisan_proto::config::{BroadcastConfig, HandlerOptions, ManagerConfig, StoreConfig};
use partisan_proto::connections::{ConnectionInfo, Counters};
use partisan_proto::interface::{Delivery, Routes};
use partisan_proto::messaging::broadcast::BroadcastTree;
use partisan_proto::messaging::interposition::Interposer;
use partisan_proto::processes::Actor;
use partisan_proto::types::Tag;
use partisan_proto::wire::{Destination, PartitionId, ProcessAt};
use partisan_proto::{
    Address, Answer, Command, CommandError, Config, Member, NodeId, NodeName, NodeSpec,
    Notification, ProcessId,
};
use partisan_sim::Restart;
use partisan_tokio::messaging::Overflow;
use partisan_tokio::process::SpawnOptions;
use partisan_tokio::settings::ClusterName;
use partisan_tokio::{Node, NodeError, NodeEvent, SendError, SendOptions, Settings};
use tempfile::TempDir;
use tokio::io::AsyncWriteExt;
use tokio::net::{TcpListener, TcpSocket};
use tokio::runtime::{Builder, Runtime};
use tokio::sync::watch;

use crate::{Answered, Asked, Cluster, LONG_TIMEOUT, Notice, Told};

/// The time limit of a wait. It is long enough for slow machines, and only failing scenarios reach
/// it.
const DEADLINE: Duration = Duration::from_secs(60);

/// The registered name that receives the barrier messages of [`Cluster::rest`].
const BARRIER: &str = "rest";

/// A cluster of real nodes, all on one thread.
///
/// Configured intervals are shortened to speed up the tests, and the cluster gets its name and
/// connection timeouts as in [`tcp_config`]. The rest of a configuration is used unchanged.
#[derive(Debug)]
pub struct Tcp {
    runtime: Runtime,
    name: ClusterName,
    nodes: Vec<Running>,
    asked: u64,
    shared: Arc<Shared>,
}

#[derive(Debug)]
struct Running {
    node: Node,
    dead: bool,
    settings: Settings,
    state: TempDir,
    seen: Arc<Mutex<Observed>>,
}

/// The observations of a node's application in the node's current incarnation.
#[derive(Debug, Default)]
struct Observed {
    deliveries: Vec<Delivery>,
    notifications: Vec<Notification>,
    broadcasts: Vec<Told>,
    /// How many barrier messages of [`Cluster::rest`] have arrived.
    barriers: usize,
}

#[derive(Debug, Default)]
struct Shared {
    answers: Mutex<BTreeMap<u64, Answered>>,
    /// Changes after each event that a condition could depend on.
    changes: watch::Sender<u64>,
}

impl Shared {
    fn changed(&self) {
        self.changes.send_modify(|count| *count += 1);
    }
}

/// Runs a scenario with real nodes.
///
/// # Panics
/// If the scenario fails.
pub fn over_tcp(scenario: impl FnOnce(&mut Tcp)) {
    let mut cluster = Tcp::new();
    scenario(&mut cluster);
    cluster.check_alternation();
}

/// Prepares a configuration for a cluster over real TCP: gives it a name of its own, and connection
/// timeouts that load on the machine does not make fire.
#[must_use]
pub fn tcp_config(mut config: Config) -> Config {
    config.cluster = unique_cluster_name();
    config.on_demand.timeout = LONG_TIMEOUT;
    with_long_timeouts(config)
}

/// A name that no other cluster on this machine has.
///
/// Nodes keep dialing the port of a stopped member, which a node of another test may get next. With
/// equal names, that node would be taken for the member, and the two clusters would merge.
#[must_use]
pub fn unique_cluster_name() -> ClusterName {
    static NEXT: AtomicU64 = AtomicU64::new(0);
    // Every test over TCP comes here before it opens a socket.
    partisan_test_features::raise_open_file_limit();
    let name = format!("test-{}-{}", std::process::id(), NEXT.fetch_add(1, Ordering::Relaxed));
    ClusterName::new(&name).expect("a valid name")
}

impl Default for Tcp {
    fn default() -> Self {
        Self::new()
    }
}

impl Tcp {
    /// A cluster without nodes.
    ///
    /// # Panics
    /// If the operating system refuses to create a runtime.
    #[must_use]
    pub fn new() -> Self {
        let runtime = Builder::new_current_thread().enable_all().build();
        Self {
            runtime: runtime.expect("a runtime"),
            name: unique_cluster_name(),
            nodes: Vec::new(),
            asked: 0,
            shared: Arc::default(),
        }
    }

    /// Starts another node with a name that another node may also have.
    pub fn add_named(&mut self, name: &str, config: Config) -> usize {
        self.add_with(name, config, Vec::new())
    }

    fn add_with(&mut self, name: &str, config: Config, tags: Vec<Tag>) -> usize {
        let state = TempDir::new().expect("a temporary directory");
        let name = NodeName::new(name).expect("a valid name");
        let config = self.with_cluster_name(with_long_timeouts(config));
        let settings = Settings::new(name).state_dir(state.path()).tags(tags).config(config);
        let settings = settings.listen([self.new_address()]);
        let (node, seen) = self.start_node(&settings);
        self.nodes.push(Running { node, dead: false, settings, state, seen });
        self.nodes.len() - 1
    }

    fn new_address(&self) -> Address {
        self.block_on(reserved_address()).expect("a free port").into()
    }

    /// Replaces the default name, but keeps one that the scenario has chosen.
    fn with_cluster_name(&self, mut config: Config) -> Config {
        if config.cluster == Config::default().cluster {
            config.cluster = self.name.clone();
        }
        config
    }

    /// The node itself, for operations that only real nodes have.
    #[must_use]
    pub fn node(&self, node: usize) -> &Node {
        &self.nodes[node].node
    }

    /// Runs a future while the nodes run.
    ///
    /// # Panics
    /// If it takes too long.
    pub fn block_on<T>(&self, future: impl Future<Output = T>) -> T {
        let bounded = async { tokio::time::timeout(DEADLINE, future).await };
        self.runtime.block_on(bounded).expect("timed out")
    }

    fn start_node(&self, settings: &Settings) -> (Node, Arc<Mutex<Observed>>) {
        let seen: Arc<Mutex<Observed>> = Arc::default();
        let node = self.block_on(async {
            let node = Node::start(settings.clone()).await.expect("it starts");
            self.observe(&node, &seen);
            node
        });
        (node, seen)
    }

    /// Sends a barrier message on every application channel of every session, and waits for all of
    /// them. `direction` 0 sends from lower to higher node numbers, and 1 the other way. Retries if
    /// a session closes meanwhile, because its messages may be lost.
    fn barrier_one_way(&mut self, direction: usize) {
        loop {
            let before = self.closed_sessions();
            let expected = self.send_barriers(direction);
            self.wait("messages everywhere, or the end of a session", |cluster| {
                let mut expected = expected.iter();
                cluster.closed_sessions() > before
                    || expected.all(|(node, count)| cluster.barriers(*node) >= *count)
            });
            if self.closed_sessions() == before {
                return;
            }
        }
    }

    /// Sends the barrier messages. Returns the total that each node must eventually have received.
    fn send_barriers(&mut self, direction: usize) -> BTreeMap<usize, usize> {
        let pairs = (0..self.size()).flat_map(|a| (0..a).map(move |b| [(b, a), (a, b)]));
        let mut expected: BTreeMap<usize, usize> = BTreeMap::new();
        for (from, to) in Vec::from_iter(pairs.map(|pair| pair[direction])) {
            if !self.is_connected(from, to) {
                continue;
            }
            let id = self.id(to);
            let channels = self.nodes[from].settings.config.channels.iter();
            for (channel, ..) in channels.skip(1) {
                let barriers = self.barriers(to);
                let options = SendOptions::default().channel(channel);
                let options = options.destination(BARRIER).expect("a valid name");
                let sent = self.node(from).send_bytes(id, Bytes::new(), &options);
                // The send fails if the session has closed since the check above.
                if self.block_on(sent).is_ok() {
                    *expected.entry(to).or_insert(barriers) += 1;
                }
            }
        }
        expected
    }

    /// The number of `NodeDown` notifications on all nodes together.
    fn closed_sessions(&self) -> usize {
        let ended = |seen: &Mutex<Observed>| {
            let seen = seen.lock().expect("not poisoned");
            let down = |note: &&Notification| matches!(note, Notification::NodeDown { .. });
            seen.notifications.iter().filter(down).count()
        };
        self.nodes.iter().map(|node| ended(&node.seen)).sum()
    }

    fn barriers(&self, node: usize) -> usize {
        self.nodes[node].seen.lock().expect("not poisoned").barriers
    }

    /// Collects the broadcasts of a node, except for handlers that store their messages.
    fn listen(&self, node: &Node, seen: &Arc<Mutex<Observed>>) {
        let handlers = &node.config().broadcast.handlers;
        let is_stored = |options: &HandlerOptions| options.store == StoreConfig::Application;
        let named = handlers.iter().filter(|(_, options)| !is_stored(options));
        let mut names: Vec<&str> = named.map(|(name, _)| name.as_str()).collect();
        if !handlers.keys().any(|name| name.as_str() == BroadcastConfig::DEFAULT_HANDLER) {
            names.push(BroadcastConfig::DEFAULT_HANDLER);
        }
        for name in names {
            let mut broadcasts = node.broadcasts(name, Overflow::Wait).expect("it is configured");
            let seen = Arc::clone(seen);
            let shared = Arc::clone(&self.shared);
            tokio::spawn(async move {
                while let Some(next) = broadcasts.recv().await {
                    let partisan_tokio::messaging::Broadcast::Message(message) = next else {
                        continue;
                    };
                    let delivered = Told { id: message.id(), payload: message.payload().clone() };
                    seen.lock().expect("not poisoned").broadcasts.push(delivered);
                    shared.changed();
                }
            });
        }
    }

    /// Collects the events of a node in tasks of the runtime.
    fn observe(&self, node: &Node, seen: &Arc<Mutex<Observed>>) {
        self.listen(node, seen);

        let mut events = node.events();
        let notes = Arc::clone(seen);
        let shared = Arc::clone(&self.shared);
        tokio::spawn(async move {
            while let Some(event) = events.next().await {
                match event {
                    NodeEvent::Notification(note) => {
                        notes.lock().expect("not poisoned").notifications.push(note);
                    }
                    NodeEvent::Missed(count) => panic!("missed {count} events"),
                    _ => {}
                }
                shared.changed();
            }
        });

        let mut inbox = node.inbox().expect("nobody else took it");
        let inbox_seen = Arc::clone(seen);
        let shared = Arc::clone(&self.shared);
        tokio::spawn(async move {
            while let Some(message) = inbox.recv().await {
                let delivery = Delivery {
                    from: message.from,
                    channel: message.channel,
                    relayed: message.relayed,
                    destination: Destination::Inbox,
                    payload: message.payload,
                };
                inbox_seen.lock().expect("not poisoned").deliveries.push(delivery);
                shared.changed();
            }
        });

        let mut barriers = node.register(BARRIER).expect("nobody else took it");
        let barrier_seen = Arc::clone(seen);
        let shared = Arc::clone(&self.shared);
        tokio::spawn(async move {
            while barriers.recv().await.is_some() {
                barrier_seen.lock().expect("not poisoned").barriers += 1;
                shared.changed();
            }
        });

        let node = node.clone();
        let shared = Arc::clone(&self.shared);
        tokio::spawn(async move {
            let nothing = |_: &partisan_tokio::membership::View| {
                shared.changed();
                false
            };
            // The predicate never holds, so this signals every view change until the node stops.
            let _ = node.wait_until(Duration::MAX, nothing).await;
        });
    }
}

impl Cluster for Tcp {
    const ENCRYPTS: bool = true;

    fn add(&mut self, config: Config) -> usize {
        let name = format!("n{}@127.0.0.1", self.nodes.len());
        self.add_named(&name, with_short_intervals(config))
    }

    fn add_tagged(&mut self, config: Config, tags: Vec<Tag>) -> usize {
        let name = format!("n{}@127.0.0.1", self.nodes.len());
        self.add_with(&name, with_short_intervals(config), tags)
    }

    fn size(&self) -> usize {
        self.nodes.len()
    }

    fn ask(&mut self, node: usize, command: Command) -> Asked {
        self.asked += 1;
        let asked = Asked { node, number: self.asked };
        let node = self.nodes[node].node.clone();
        let shared = Arc::clone(&self.shared);
        let completes_later =
            matches!(command, Command::SyncJoin { .. } | Command::SendReliable(_));
        let task = async move {
            let answer = perform(&node, command).await;
            let mut answers = shared.answers.lock().expect("not poisoned");
            answers.insert(asked.number, answer);
            drop(answers);
            shared.changed();
        };
        if completes_later {
            // These commands complete later. Yield once, so that the task submits the command now.
            self.runtime.spawn(task);
            self.block_on(tokio::task::yield_now());
        } else {
            self.block_on(task);
        }
        asked
    }

    fn answer(&self, asked: Asked) -> Option<Answered> {
        let answers = self.shared.answers.lock().expect("not poisoned");
        answers.get(&asked.number).cloned()
    }

    fn spec(&self, node: usize) -> Arc<NodeSpec> {
        self.nodes[node].node.spec()
    }

    fn members(&self, node: usize) -> Vec<Member> {
        self.nodes[node].node.members().to_vec()
    }

    fn connections(&self, node: usize) -> Vec<ConnectionInfo> {
        self.nodes[node].node.connections().to_vec()
    }

    fn routes(&self, node: usize) -> Routes {
        if self.nodes[node].dead {
            return Routes::default();
        }
        self.nodes[node].node.view().routes().clone()
    }

    fn partitions(&self, node: usize) -> Vec<(PartitionId, NodeId)> {
        self.nodes[node].node.partitions().to_vec()
    }

    fn counters(&self, node: usize) -> Counters {
        self.nodes[node].node.counters().protocol
    }

    fn deliveries(&self, node: usize) -> Vec<Delivery> {
        let seen = self.nodes[node].seen.lock().expect("not poisoned");
        seen.deliveries.clone()
    }

    fn broadcasts(&self, node: usize) -> Vec<Told> {
        let seen = self.nodes[node].seen.lock().expect("not poisoned");
        seen.broadcasts.clone()
    }

    fn tree(&self, node: usize, root: usize) -> BroadcastTree {
        let root = self.id(root);
        self.block_on(self.nodes[node].node.broadcast_tree(root)).expect("the node is alive")
    }

    fn notifications(&self, node: usize) -> Vec<Notification> {
        let seen = self.nodes[node].seen.lock().expect("not poisoned");
        seen.notifications.clone()
    }

    fn crash(&mut self, node: usize) {
        self.block_on(self.nodes[node].node.abort());
        self.nodes[node].dead = true;
    }

    fn restart(&mut self, node: usize, how: Restart) {
        let Running { node: dead, .. } = &self.nodes[node];
        let last = dead.spec().addresses().to_vec();
        let mut settings = self.nodes[node].settings.clone();
        settings.listen = if how.new_address { vec![self.new_address()] } else { last };
        if !how.keep_state {
            self.nodes[node].state = TempDir::new().expect("a temporary directory");
            settings.state_dir = Some(self.nodes[node].state.path().to_owned());
        }
        self.nodes[node].settings.state_dir.clone_from(&settings.state_dir);
        let (started, seen) = self.start_node(&settings);
        self.nodes[node].node = started;
        self.nodes[node].dead = false;
        self.nodes[node].seen = seen;
    }

    fn reconfigure(&mut self, node: usize, config: Config) {
        let config = with_long_timeouts(with_short_intervals(config));
        self.nodes[node].settings.config = self.with_cluster_name(config);
    }

    fn spawn(&mut self, node: usize, actor: impl Actor + 'static, trap_exit: bool) -> ProcessId {
        let options = SpawnOptions::default();
        let options = if trap_exit { options.trap_exit() } else { options };
        let spawned = self.nodes[node].node.spawn_actor_with(options, actor);
        self.block_on(spawned).expect("the node is alive")
    }

    fn notice(&self) -> Notice {
        let shared = Arc::clone(&self.shared);
        Arc::new(move || shared.changed())
    }

    fn interpose(&mut self, node: usize, name: &str, interposer: impl Interposer + 'static) {
        self.nodes[node].node.interpose(name, interposer);
    }

    fn remove_interposer(&mut self, node: usize, name: &str) -> bool {
        self.nodes[node].node.remove_interposer(name)
    }

    fn wait(&mut self, what: &str, done: impl Fn(&Self) -> bool) {
        let condition = async {
            let mut changes = self.shared.changes.subscribe();
            while !done(self) {
                changes.changed().await.expect("its sender is here");
            }
        };
        let bounded = async { tokio::time::timeout(DEADLINE, condition).await };
        let ended = self.runtime.block_on(bounded);
        assert!(ended.is_ok(), "timed out waiting for {what}:{}", self.summary());
    }

    fn rest(&mut self) {
        for direction in 0..2 {
            self.barrier_one_way(direction);
        }
    }

    fn skip(&mut self, span: Duration) {
        // The clock does not stay paused, because tokio would then jump to the next timeout
        // whenever all tasks wait for sockets.
        self.runtime.block_on(async {
            tokio::time::pause();
            tokio::time::advance(span).await;
            tokio::time::resume();
        });
    }
}

/// Executes a command by calling the matching method of the tokio node.
async fn perform(node: &Node, command: Command) -> Answered {
    let done = match command {
        Command::Join(contact) => node.join(contact).await,
        Command::SyncJoin { contact, deadline } => {
            return match node.sync_join(contact, deadline).await {
                Ok(through) => Ok(Answer::Joined(through)),
                Err(error) => Err(command_error(error)),
            };
        }
        Command::TryJoin { contact, deadline } => {
            return match node.try_join(contact, deadline).await {
                Ok(through) => Ok(Answer::Joined(through)),
                Err(error) => Err(command_error(error)),
            };
        }
        Command::Leave => node.leave().await,
        Command::Remove(other) => node.remove(other).await,
        Command::UpdateMembers(specs) => node.update_members(specs).await,
        Command::Disconnect(other) => node.disconnect(other).await,
        Command::Send(send) => {
            let options = options(&send);
            let sent = match send.destination {
                Destination::Process(ProcessAt { birth, serial }) => {
                    let process = ProcessId { node: send.to, birth, serial };
                    node.send_bytes_to(process, send.payload, &options).await
                }
                _ => node.send_bytes(send.to, send.payload, &options).await,
            };
            return match sent {
                Ok(()) => Ok(Answer::Done),
                Err(SendError::Command(error)) => Err(error),
                Err(error) => panic!("{error}"),
            };
        }
        Command::InjectPartition { ttl } => {
            let injected = node.inject_partition(ttl).await;
            return injected.map(Answer::Partition).map_err(command_error);
        }
        Command::ResolvePartition(id) => node.resolve_partition(id).await,
        Command::Broadcast(broadcast) => {
            let partisan_proto::Broadcast { handler, key, payload } = broadcast;
            return match node.broadcast_bytes(name_of(node, handler), key, payload).await {
                Ok(id) => Ok(Answer::Broadcast(id)),
                Err(SendError::Command(error)) => Err(error),
                Err(error) => panic!("{error}"),
            };
        }
        Command::CancelExchanges(which) => {
            let canceled = node.cancel_exchanges(which).await;
            return canceled.map(Answer::Cancelled).map_err(command_error);
        }
        Command::Stop => {
            node.shutdown().await;
            Ok(())
        }
        Command::CausalPast(label) => {
            return node.causal_past(label).await.map(Answer::CausalPast).map_err(command_error);
        }
        Command::RecallCausalPast { label, past } => node.recall_causal_past(label, past).await,
        Command::SendReliable(send) => {
            return match node.send_reliable(*send).await {
                Ok(()) => Ok(Answer::Acknowledged),
                Err(SendError::Command(error)) => Err(error),
                Err(error) => panic!("{error}"),
            };
        }
        unsupported => panic!("scenarios over TCP cannot give the command {unsupported:?}"),
    };
    done.map(|()| Answer::Done).map_err(command_error)
}

/// The name of the handler with this identifier, or a name that no handler has.
fn name_of(node: &Node, handler: partisan_proto::types::HandlerId) -> &str {
    let names = node.config().broadcast.handlers.keys().map(|name| name.as_str());
    let mut names = names.chain(["default"]);
    let is = |name: &&str| node.broadcast_handler(name) == Some(handler);
    names.find(is).unwrap_or("nobody has it")
}

fn options(send: &partisan_proto::Send) -> SendOptions {
    let options = SendOptions::default().channel(send.channel);
    let options = if send.relay { options.relay() } else { options };
    let options = match send.destination.as_name() {
        Some(name) => options.destination(name).expect("it was one before"),
        None => options,
    };
    match send.key {
        Some(key) => options.key(key),
        None => options,
    }
}

fn command_error(error: NodeError) -> CommandError {
    match error {
        NodeError::Command(error) => error,
        NodeError::Stopped => CommandError::Stopping,
        error => panic!("{error}"),
    }
}

/// A free loopback address that stays free while its node is down.
///
/// The port is left in `TIME_WAIT`. For about a minute, the system then gives it to no other test
/// that asks for a free port, but a listener with `SO_REUSEADDR` can bind it.
async fn reserved_address() -> io::Result<SocketAddr> {
    let any_port = SocketAddr::from(([127, 0, 0, 1], 0));
    let listener = TcpListener::bind(any_port).await?;
    let client = TcpSocket::new_v4()?;
    client.set_reuseaddr(true)?;
    client.bind(any_port)?;
    let mut client = client.connect(listener.local_addr()?).await?;
    let _server = listener.accept().await?;

    // The side that closes first enters `TIME_WAIT`.
    client.shutdown().await?;
    client.local_addr()
}

/// The same configuration with connection timeouts that outlast a skip of [`LONG_TIMEOUT`].
fn with_long_timeouts(mut config: Config) -> Config {
    let connections = &mut config.connections;
    connections.dial_timeout = 2 * LONG_TIMEOUT;
    connections.handshake_timeout = 2 * LONG_TIMEOUT;
    connections.keep_alive.ping_timeout = 2 * LONG_TIMEOUT;
    config
}

/// The same configuration with short intervals.
fn with_short_intervals(mut config: Config) -> Config {
    let connections = &mut config.connections;
    connections.retry_least = Duration::from_millis(20);
    connections.retry_most = Duration::from_millis(200);
    connections.dial_grace = Duration::from_millis(200);
    connections.keep_alive.idle_timeout = Duration::from_millis(250);
    match &mut config.manager {
        ManagerConfig::Pluggable(pluggable) => {
            pluggable.gossip_interval = Duration::from_millis(200);
            pluggable.news_interval = Duration::from_millis(5);
        }
        ManagerConfig::ClientServer(star) => {
            star.gossip_interval = Duration::from_millis(200);
            star.news_interval = Duration::from_millis(5);
            star.retry_least = Duration::from_millis(20);
            star.retry_most = Duration::from_millis(200);
        }
        ManagerConfig::Static(fixed) => fixed.verify_interval = Duration::from_millis(200),
        // Views this small can by chance split a cluster into groups whose views are all full. The
        // groups merge after six shuffles, so shuffle often.
        ManagerConfig::HyParView(views) if views.active_size <= 3 => {
            Arc::make_mut(views).shuffle_interval = Duration::from_secs(2);
        }
        _ => {}
    }
    config
}
