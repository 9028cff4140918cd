//! A node's default limits suffice for the default maximum of keyed servers, and a node that
//! reaches a limit names its setting.

use futures_util::FutureExt;
use futures_util::future::join_all;
use partisan_proto::{Config, Notification};
use partisan_sim::services::{Simulation, Sweep};
use partisan_sim::tier;
use partisan_tokio::behaviour::{AsyncContext, AsyncServer, Protocol};
use partisan_tokio::leases::LeaseOptions;
use partisan_tokio::process::SpawnOptions;
use partisan_tokio::{Keyed, KeyedError, KeyedOptions, Node, NodeEvent, NodeId, ProcessId, Topic};

use crate::support::{MINUTE, Outcome, join_as_tree, ms, partial_view, pass, start_unjoined};

/// The default of `KeyedOptions::max_servers`.
const MAX_SERVERS: usize = 1 << 17;

/// Uses four timers, a monitor and a topic handle.
#[derive(Debug)]
struct Device {
    node: Node,
    topic: Option<Topic<()>>,
}

impl Protocol for Device {
    /// The process to monitor.
    type Call = ProcessId;
    type Reply = ();
    type Cast = ();
}

impl AsyncServer for Device {
    async fn handle_call(&mut self, gateway: ProcessId, cx: &AsyncContext) {
        let topic = self.topic.insert(self.node.topic(&cx.me().to_string()).await.unwrap());
        topic.publish(&()).await.unwrap();
        cx.act(move |cx| _ = cx.monitor(gateway));
        for name in ["offline", "flush", "report", "expire"] {
            cx.set_timer(name, 10 * MINUTE);
        }
    }
}

/// Starts this many servers. Returns how many survive, and the settings whose limits were reached.
async fn run(
    simulation: &Simulation,
    config: Config,
    servers: usize,
) -> (usize, Vec<&'static str>) {
    let cluster = start_unjoined(simulation, 1, config).await.unwrap();
    let node = cluster.node(0).clone();
    let mut events = node.events();
    let gateway = node.attach(SpawnOptions::default()).await.unwrap();
    let leases = node.leases(LeaseOptions::single_node(&node.name())).await.unwrap();
    let create = move |_| Device { node: node.clone(), topic: None };
    let devices =
        Keyed::start(&leases, KeyedOptions::new("devices").unwrap(), create).await.unwrap();

    let keys: Vec<_> = (0..servers).map(|key| key.to_string()).collect();
    for keys in keys.chunks(10) {
        // Ignore errors here, because each failure shows in the count of survivors.
        join_all(keys.iter().map(async |key| devices.call(key, &gateway.id()).await)).await;
    }
    pass(MINUTE / 60).await;

    let mut settings = Vec::new();
    while let Some(Some(event)) = events.next().now_or_never() {
        if let NodeEvent::Notification(Notification::LimitReached { setting, .. }) = event {
            settings.push(setting);
        }
    }
    (devices.counts().servers(), settings)
}

/// The servers and the limits shrink by the same factor, to save time.
#[test]
fn the_default_limits_suffice_for_the_maximum_number_of_keyed_servers() {
    Sweep::new(0..1).once().run(async |simulation: Simulation| {
        let factor = tier::pick(512, 16);
        let mut config = Config::default();
        config.processes.max_processes /= factor;
        config.processes.max_names /= factor;
        config.processes.max_monitors /= factor;
        config.processes.max_links /= factor;
        config.processes.max_timers /= factor;

        let servers = MAX_SERVERS / factor;
        assert_eq!(run(&simulation, config, servers).await, (servers, vec![]));
        Ok::<_, String>(())
    });
}

#[test]
fn a_limit_that_is_reached_often_names_its_setting_once() {
    Sweep::new(0..1).once().run(async |simulation: Simulation| {
        let mut config = Config::default();
        // Monitors for 30 devices and timers for 40, so 50 devices exceed both limits.
        config.processes.max_monitors = 30;
        config.processes.max_timers = 4 * 40;
        let (_, settings) = run(&simulation, config, 50).await;
        assert_eq!(settings, ["processes.max_monitors", "processes.max_timers"]);
        Ok::<_, String>(())
    });
}

/// Replies with its node.
#[derive(Debug)]
struct Document;

impl Protocol for Document {
    type Call = String;
    type Reply = NodeId;
    type Cast = ();
}

impl AsyncServer for Document {
    async fn handle_call(&mut self, _: String, cx: &AsyncContext) -> NodeId {
        cx.me().node
    }
}

#[test]
#[ignore = "long tier"]
fn the_calls_that_wait_for_a_dead_host_fail_none_to_healthy_hosts() {
    let cases =
        [(true, false, 1), (true, true, 1), (true, false, 25), (false, false, 1), (false, true, 1)];
    for (is_mesh, is_silent, latency) in cases {
        Sweep::new(0..1).once().run(async |simulation: Simulation| -> Outcome {
            _ = simulation.network().clone().latency(ms(latency), ms(latency));
            let (count, config) =
                if is_mesh { (3, Config::default()) } else { (10, partial_view(MINUTE)) };
            let cluster = start_unjoined(&simulation, count, config).await?;
            join_as_tree(&cluster, count, ms(100)).await?;
            let voters = Vec::from_iter(cluster.nodes()[..3].iter().map(Node::name));
            let mut kinds = Vec::new();
            for node in &cluster.nodes()[..3] {
                let leases = node.leases(LeaseOptions::new(&voters)).await?;
                kinds.push(
                    Keyed::start(&leases, KeyedOptions::new("documents")?, |_| Document).await?,
                );
            }
            pass(MINUTE).await;
            let locate =
                async |key: u64| kinds[1].call(&key.to_string(), &String::new()).await.unwrap();
            let hosts = join_all((0..1_000).map(locate)).await;

            let dead = cluster.node(2).id();
            match is_silent {
                true => simulation.network().crash(dead),
                false => simulation.network().kill(dead),
            }
            let texts =
                ["x".repeat(if latency == 1 { 100_000 } else { 5_000 }), "x".repeat(100_000)];
            let outcomes = join_all(hosts.iter().zip(0..).map(async |(host, key)| {
                pass(ms(5 * key)).await;
                let outcome =
                    kinds[0].call(&key.to_string(), &texts[usize::from(*host == dead)]).await;
                assert!(
                    outcome.is_ok() || *host == dead,
                    "{is_mesh}, {is_silent}, {latency} ms, {key}: {outcome:?}"
                );
                outcome
            }))
            .await;
            assert!(outcomes.contains(&Err(KeyedError::TooManyWaiting)), "the limit was reached");
            Ok(())
        });
    }
}
