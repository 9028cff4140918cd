//! Leases on a runtime that the application's tasks saturate or block.
//!
//! These tests run in real time, because a simulated node has no helper thread. A parked thread
//! stands in for computation, so they need little CPU.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::thread;
use std::time::Duration;

use futures_util::future::join_all;
use partisan_proto::config::Secret;
use partisan_tokio::behaviour::{AsyncContext, AsyncServer, Never, Protocol};
use partisan_tokio::leases::LeaseOptions;
use partisan_tokio::settings::Config;
use partisan_tokio::{Activation, Keyed, KeyedOptions, Node, NodeId, Settings};
use tokio::runtime::{Builder, Handle};
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep_until};

use crate::support::{DEADLINE, config, contact, name, settings};

/// The default length of a lease.
const LENGTH: Duration = Duration::from_secs(10);
/// How long an application task blocks its thread.
const TASK_TIME: Duration = Duration::from_millis(200);
/// More than the 61 tasks after which tokio polls its timers and sockets.
const TASKS: usize = 100;

/// Replies with its node and its fencing token, which a restart of the server would change.
#[derive(Debug)]
struct Witness(NodeId, u64);

impl Protocol for Witness {
    type Call = ();
    type Reply = (NodeId, u64);
    type Cast = Never;
}

impl AsyncServer for Witness {
    async fn handle_call(&mut self, (): (), _: &AsyncContext) -> (NodeId, u64) {
        (self.0, self.1)
    }
}

#[derive(Clone, Copy, Debug)]
enum Load {
    /// Long-lived tasks yield after each piece of work.
    Yielding,
    /// Each piece of work runs in a task of its own, which another task awaits.
    Spawning,
}

/// Nodes that all vote and host servers. The first one has a runtime of its own.
struct Cluster {
    nodes: Vec<Node>,
    hosts: Vec<Keyed<Witness>>,
    runtime: Handle,
    /// Dropping this stops that runtime.
    _stop: oneshot::Sender<()>,
}

impl Cluster {
    /// `workers` is `None` for a current-thread runtime.
    async fn start(names: &[&str], workers: Option<usize>, config: Config) -> Self {
        let mut builder = workers.map_or_else(Builder::new_current_thread, |workers| {
            let mut builder = Builder::new_multi_thread();
            builder.worker_threads(workers);
            builder
        });
        let own = builder.enable_all().build().unwrap();
        let runtime = own.handle().clone();
        let (_stop, stopped) = oneshot::channel();
        thread::spawn(move || own.block_on(stopped));

        let voters: Vec<_> = names.iter().map(|it| name(it)).collect();
        let mut nodes: Vec<Node> = Vec::new();
        let mut hosts = Vec::new();
        for text in names {
            let on = if nodes.is_empty() { runtime.clone() } else { Handle::current() };
            let host =
                start_host(settings(text).config(config.clone()), LeaseOptions::new(&voters));
            let (node, host) = on.spawn(host).await.unwrap();
            if let Some(first) = nodes.first() {
                node.sync_join(contact(first), DEADLINE).await.unwrap();
            }
            nodes.push(node);
            hosts.push(host);
        }
        Self { nodes, hosts, runtime, _stop }
    }

    /// Calls 30 keys from the last node, and returns the replies.
    async fn call_all(&self) -> Vec<(NodeId, u64)> {
        let host = self.hosts.last().unwrap();
        let call = async |key: usize| host.call_with(&key.to_string(), &(), 2 * DEADLINE).await;
        join_all((0..30).map(call)).await.into_iter().map(Result::unwrap).collect()
    }

    fn hosts_on_first_node(&self, servers: &[(NodeId, u64)]) -> bool {
        servers.iter().any(|(node, _)| *node == self.nodes[0].id())
    }
}

async fn start_host(mut settings: Settings, options: LeaseOptions) -> (Node, Keyed<Witness>) {
    // The default heartbeats must survive the load too.
    settings.config.connections.keep_alive = Config::default().connections.keep_alive;
    let node = Node::start(settings).await.unwrap();
    let leases = node.leases(options).await.unwrap();
    let id = node.id();
    let create = move |it: Activation| Witness(id, it.fence);
    let kind = KeyedOptions::new("witness").unwrap().idle(Duration::from_secs(3600));
    (node, Keyed::start(&leases, kind, create).await.unwrap())
}

/// Puts `load` on the first of two voters, and returns whether all servers survive. With two
/// voters, every lease renewal needs both nodes.
async fn survives(workers: Option<usize>, load: Load, config: Config) -> bool {
    let cluster = Cluster::start(&["a@h", "b@h"], workers, config).await;
    let before = cluster.call_all().await;
    assert!(cluster.hosts_on_first_node(&before));

    let end = Instant::now() + LENGTH * 3;
    let work = || thread::park_timeout(TASK_TIME);
    let client = async move {
        let client = async move || {
            while Instant::now() < end {
                match load {
                    Load::Yielding => {
                        work();
                        tokio::task::yield_now().await;
                    }
                    Load::Spawning => {
                        let request = async move { (Instant::now() < end).then(work) };
                        tokio::spawn(request).await.unwrap();
                    }
                }
            }
        };
        join_all(
            (0..TASKS * workers.unwrap_or(1)).map(|_| tokio::spawn(async move { client().await })),
        )
        .await
    };
    cluster.runtime.spawn(client).await.unwrap();

    let has_lost = |node: &Node| node.counters().named()["leases_lost"] > 0;
    cluster.call_all().await == before && !cluster.nodes.iter().any(has_lost)
}

#[tokio::test]
#[ignore = "long tier"]
async fn no_server_is_lost_while_long_tasks_saturate_the_runtime() {
    let encrypted = Config { secret: Some(Secret("a long and secret text".into())), ..config() };
    let cases = [
        (None, Load::Yielding, config()),
        (None, Load::Spawning, encrypted.clone()),
        (Some(1), Load::Yielding, encrypted),
        (Some(1), Load::Spawning, config()),
        (Some(3), Load::Yielding, config()),
        (Some(3), Load::Spawning, config()),
    ];

    let run = async |(workers, load, config)| {
        (!survives(workers, load, config).await).then_some((workers, load))
    };
    let failed: Vec<_> = join_all(cases.map(run)).await.into_iter().flatten().collect();
    assert!(failed.is_empty(), "servers were lost with {failed:?}");
}

#[tokio::test]
#[ignore = "long tier"]
async fn the_keys_of_a_blocked_runtime_fail_over() {
    let fail_over = async |workers: Option<usize>| {
        let cluster = Cluster::start(&["a@h", "b@h", "c@h"], workers, config()).await;
        let before = cluster.call_all().await;
        assert!(cluster.hosts_on_first_node(&before));

        let is_blocked = Arc::new(AtomicBool::new(true));
        for _ in 0..workers.unwrap_or(1) {
            let is_blocked = Arc::clone(&is_blocked);
            cluster.runtime.spawn(async move {
                while is_blocked.load(Relaxed) {
                    thread::park_timeout(TASK_TIME);
                }
            });
        }

        // The helper thread keeps renewing for one lease length, and the last votes expire one
        // lease length later.
        sleep_until(Instant::now() + LENGTH * 2).await;
        let began = Instant::now();
        let after = cluster.call_all().await;
        is_blocked.store(false, Relaxed);
        assert!(!cluster.hosts_on_first_node(&after));
        assert!(began.elapsed() < LENGTH, "{:?}", began.elapsed());
    };
    join_all([None, Some(2)].map(fail_over)).await;
}
