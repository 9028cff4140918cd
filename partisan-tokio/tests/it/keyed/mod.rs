//! Keyed servers and fencing tokens.

mod channels;
mod crash_loops;
mod draining;
mod limits;

use std::error::Error;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use partisan_proto::processes::keyed::MAX_KEY;
use partisan_tokio::behaviour::{
    ActorContext, AsyncContext, AsyncServer, AsyncServerProcess, CallResult, Caller, GenServer,
    Init, Messages, Never, Next, Protocol, ServerProcess, spawn_blocking,
};
use partisan_tokio::leases::{LeaseError, LeaseOptions};
use partisan_tokio::process::Process;
use partisan_tokio::settings::Config;
use partisan_tokio::testing::LocalCluster;
use partisan_tokio::{Activation, ExitReason, Keyed, KeyedError, KeyedOptions, NodeId, StopCause};
use tokio::sync::{Barrier, Mutex, mpsc};

use crate::support::{
    DEADLINE, LONG_TIMEOUT, driver, eventually, joined, me, pass, simulated, skip, tcp_config,
};

#[derive(Debug)]
struct Counter(Activation, u64);

impl Protocol for Counter {
    type Call = u64;
    /// The sum, the fencing token and the hosting node.
    type Reply = (u64, u64, NodeId);
    type Cast = Never;
}

impl GenServer for Counter {
    type Continue = ();

    fn init(&mut self, _: &mut ActorContext<'_>) -> Init<Self> {
        if self.0.key == "broken" { Init::Ignore } else { Init::Run(Next::Wait) }
    }

    fn handle_call(
        &mut self,
        more: u64,
        _: Caller<Self::Reply>,
        cx: &mut ActorContext<'_>,
    ) -> CallResult<Self> {
        self.1 += more;
        CallResult::reply((self.1, self.0.fence, cx.me().node))
    }

    fn handle_cast(&mut self, cast: Never, _: &mut ActorContext<'_>) -> Next<Self> {
        match cast {}
    }
}

/// Node 0 votes and only calls, nodes 1 and 2 run the servers.
#[tokio::test]
async fn a_key_has_one_server_which_moves_when_its_node_stops() {
    let directory = tempfile::tempdir().unwrap();
    // Keyed servers do not count against these limits.
    let mut config = tcp_config();
    (config.processes.max_monitors, config.processes.max_timers) = (8, 8);
    let cluster =
        LocalCluster::builder(3).config(config).driver(driver()).state_dir(directory.path());
    let cluster = cluster.start().await.unwrap();
    let voters = LeaseOptions::new(&[cluster.node(0).name()]).length(LONG_TIMEOUT);
    let leases = cluster.node(0).leases(voters.clone()).await.unwrap();
    // A new voter does not vote for one lease length.
    skip(LONG_TIMEOUT);

    cluster.join_all(DEADLINE).await.unwrap();
    let options = KeyedOptions::new("counters").unwrap();
    let client = Keyed::<Counter>::client(cluster.node(0), options.clone()).await.unwrap();
    assert!(Keyed::<Counter>::client(cluster.node(0), options.clone()).await.is_err());
    assert_eq!(client.call_with("a", &1, Duration::from_millis(20)).await, Err(KeyedError::NoHost));
    let mut hosts = Vec::new();
    for node in &cluster.nodes()[1..] {
        let leases = node.leases(voters.clone()).await.unwrap();
        let create = |activation| ServerProcess::new(Counter(activation, 0));
        hosts.push(Keyed::start(&leases, options.clone(), create).await.unwrap());
    }

    let (sum, fence, node) = client.call_with("a", &1, DEADLINE).await.unwrap();
    assert_eq!(sum, 1);
    for (sum, handle) in (2..).zip([&client, &hosts[0], &hosts[1], &hosts[0], &hosts[1]]) {
        assert_eq!(handle.call("a", &1).await, Ok((sum, fence, node)));
    }
    assert_eq!(hosts.iter().map(|host| host.counts().servers()).sum::<usize>(), 1);
    assert_eq!(client.call(&"k".repeat(MAX_KEY + 1), &1).await, Err(KeyedError::KeyTooLong));
    assert_eq!(client.call("broken", &1).await, Err(KeyedError::Start(ExitReason::Normal)));

    for number in 0..40 {
        assert_eq!(client.call(&format!("{number}"), &1).await.map(|(sum, ..)| sum), Ok(1));
    }

    cluster.nodes().iter().find(|host| host.id() == node).unwrap().shutdown().await;
    let (sum, next_fence, next_node) = client.call_with("a", &1, DEADLINE).await.unwrap();
    assert!(sum == 1 && next_fence > fence && next_node != node);

    let wait = |mut process: Process| async move { _ = process.receive().await };
    let holder = cluster.node(0).spawn(wait).await.unwrap();
    let lease = leases.hold("writer", holder).await.unwrap();
    assert!(lease.fence().await.unwrap() < lease.fence().await.unwrap());
    leases.release("writer", holder).await.unwrap();
    assert_eq!(lease.fence().await, Err(LeaseError::Unavailable));
    assert!(directory.path().join(format!("fence-{}", cluster.node(0).id())).exists());
}

/// Counts in memory, and saves the count when it terminates.
#[derive(Debug)]
struct Saver {
    activation: Activation,
    count: u64,
    /// A handler waits here twice: to signal that it has started, and for permission to continue.
    steps: Arc<Barrier>,
    saved: Arc<Mutex<(u64, Option<StopCause>)>>,
}

impl Protocol for Saver {
    /// Whether the handler waits for the test.
    type Call = bool;
    type Reply = (u64, NodeId);
    type Cast = ();
}

impl AsyncServer for Saver {
    async fn started(&mut self, _: &AsyncContext) {
        self.count = self.saved.lock().await.0;
    }

    async fn handle_call(&mut self, waits: bool, cx: &AsyncContext) -> Self::Reply {
        if waits {
            self.steps.wait().await;
            self.steps.wait().await;
        }
        self.count += 1;
        (self.count, cx.me().node)
    }

    async fn terminate(&mut self, _: &ExitReason, _: &AsyncContext) {
        let saved = self.saved.clone();
        let last = (self.count, self.activation.stop_cause());
        // The write runs in another task, as a database write would.
        let write = async move { *saved.lock().await = last };
        _ = tokio::spawn(write).await;
    }
}

/// Node 0 votes and only calls, nodes 1 and 2 run the servers.
#[tokio::test(start_paused = true)]
async fn shutdown_awaits_the_running_call_and_final_write_and_a_hung_handler_is_killed() {
    let cluster = simulated(1, 3, Config::default()).await;
    let voters = LeaseOptions::new(&[cluster.node(0).name()]).length(Duration::from_secs(3));
    cluster.node(0).leases(voters.clone()).await.unwrap();
    cluster.join_all(DEADLINE).await.unwrap();
    let options =
        KeyedOptions::new("savers").unwrap().grace(DEADLINE).hang_limit(Duration::from_millis(200));
    let client = Keyed::<Saver>::client(cluster.node(0), options.clone()).await.unwrap();
    let steps = Arc::new(Barrier::new(2));
    let saved = Arc::new(Mutex::new((0, None)));
    let mut hosts = Vec::new();
    for node in &cluster.nodes()[1..] {
        let leases = node.leases(voters.clone()).await.unwrap();
        let steps = steps.clone();
        let saved = saved.clone();
        let create = move |activation| {
            let steps = steps.clone();
            let saved = saved.clone();
            AsyncServerProcess::of_async(Saver { activation, count: 0, steps, saved })
        };
        hosts.push((node, Keyed::start(&leases, options.clone(), create).await.unwrap()));
    }

    client.call_with("a", &false, DEADLINE).await.unwrap();
    let stop = async {
        steps.wait().await;
        let (node, _) = hosts.iter().find(|(_, host)| host.counts().servers() == 1).unwrap();
        // Once the next call is queued in the router, the shutdown has begun.
        let next = async {
            eventually(|| client.counts().waiting() > 0).await;
            steps.wait().await;
        };
        tokio::join!(node.shutdown(), client.call_with("a", &false, DEADLINE), next).1.unwrap()
    };
    let (begun, (count, next_node)) = tokio::join!(client.call_with("a", &true, DEADLINE), stop);
    assert!(begun.is_ok_and(|(count, node)| count == 2 && node != next_node));
    assert_eq!((count, saved.lock().await.0), (3, 2));
    assert!(saved.lock().await.1.is_some());

    // A caller on the server's own node times out, and leaves the handler hanging.
    let (_, host) = hosts.iter().find(|(node, _)| node.id() == next_node).unwrap();
    host.call_with("a", &false, DEADLINE).await.unwrap();
    assert_eq!(
        host.call_with("a", &true, Duration::from_millis(500)).await,
        Err(KeyedError::Timeout)
    );
    assert_eq!(client.call_with("a", &false, DEADLINE).await, Ok((3, next_node)));
    assert_eq!(host.counts().crashes(), 1);
}

/// Fails to start unless its key is a number. A call sets a timer for a wall-clock time.
#[derive(Debug)]
struct Bell(Activation, mpsc::UnboundedSender<Duration>);

impl Protocol for Bell {
    type Call = Duration;
    type Reply = ();
    type Cast = Never;
}

impl AsyncServer for Bell {
    async fn before_start(&mut self, _: &AsyncContext) -> Result<(), Box<dyn Error + Send + Sync>> {
        let key = self.0.key.clone();
        spawn_blocking(move || key.parse::<u8>()).await??;
        Ok(())
    }

    async fn handle_call(&mut self, time: Duration, cx: &AsyncContext) {
        cx.set_timer_at("ring", time);
    }

    async fn handle_named_timer(&mut self, _: &str, cx: &AsyncContext) {
        self.1.send(cx.time_of_day()).unwrap();
    }
}

#[tokio::test]
async fn a_timer_outlasts_the_idle_timeout_and_fires_at_its_wall_clock_time() {
    let cluster = joined(2, driver()).await;
    let voters = LeaseOptions::single_node(&cluster.node(0).name());
    let leases = cluster.node(0).leases(voters).await.unwrap();
    let options = KeyedOptions::new("bells").unwrap().idle(Duration::from_millis(10));
    let (ring, mut rings) = mpsc::unbounded_channel();
    Keyed::start(&leases, options.clone(), move |it| Bell(it, ring.clone())).await.unwrap();
    let bells = Keyed::<Messages<Duration, ()>>::client(cluster.node(1), options).await.unwrap();

    let failed = bells.call_with("one", &Duration::ZERO, DEADLINE).await;
    assert_eq!(
        failed,
        Err(KeyedError::Start(ExitReason::from_text("invalid digit found in string")))
    );

    let now = || UNIX_EPOCH.elapsed().unwrap();
    let time = now() + Duration::from_millis(300);
    bells.call_with("1", &time, DEADLINE).await.unwrap();
    let rung = tokio::time::timeout(DEADLINE, rings.recv()).await.unwrap().unwrap();
    assert!(time <= rung && rung <= now());
}

#[tokio::test(start_paused = true)]
async fn the_overview_lists_a_kind_as_soon_as_it_has_started() {
    let cluster = simulated(1, 1, Config::default()).await;
    let node = cluster.node(0);
    let leases = node.leases(LeaseOptions::single_node(&node.name())).await.unwrap();
    // The overview of this many processes is cached.
    let mut processes = Vec::new();
    for _ in 0..2_000 {
        processes.push(me(node).await);
    }
    assert!(node.overview().await.keyed.is_empty());

    let options = KeyedOptions::new("counters").unwrap();
    let _host = Keyed::start(&leases, options, |it| Counter(it, 0)).await.unwrap();
    assert_eq!(node.overview().await.keyed.len(), 1);

    drop(processes);
    pass(Duration::from_secs(1)).await;
    let _client = Keyed::<Counter>::client(node, KeyedOptions::new("others").unwrap()).await;
    assert_eq!(node.overview().await.keyed.len(), 2);
}

#[tokio::test(start_paused = true)]
async fn the_shrinking_of_a_mailbox_does_not_restart_the_idle_timeout() {
    const IDLE: Duration = Duration::from_secs(100);
    let cluster = simulated(1, 1, Config::default()).await;
    let node = cluster.node(0);
    let leases = node.leases(LeaseOptions::single_node(&node.name())).await.unwrap();
    let options = KeyedOptions::new("counters").unwrap().idle(IDLE);
    let host = Keyed::start(&leases, options, |it| Counter(it, 0)).await.unwrap();
    host.call("a", &0).await.unwrap();

    let calls = (0..500).map(|_| tokio::task::coop::unconstrained(host.call("a", &1)));
    futures_util::future::try_join_all(calls).await.unwrap();

    pass(IDLE - Duration::from_secs(1)).await;
    assert_eq!(host.counts().servers(), 1);
    pass(Duration::from_secs(5)).await;
    assert_eq!(host.counts().servers(), 0);
}
