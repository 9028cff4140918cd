//! A sweep of one service under bursts, slow and stuck servers, callbacks and restarts of a sender.
//!
//! What was acknowledged must have been delivered, and each call must end before its timeout unless
//! its server is stuck. `PARTISAN_SIM_SEEDS=0..1000` selects the seeds.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;

use futures_util::future::join_all;
use partisan_proto::internals::types::Random;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt};
use tokio::time::{Instant, sleep_until, timeout};

use super::*;
use crate::io::Machine;
use crate::io::network::stream::Listener;
use crate::testing::SimulatedNetwork;
use crate::types::sync::Mutex;

const SECOND: Duration = Duration::from_secs(1);
const CALL_TIMEOUT: Duration = Duration::from_secs(60);
const SENDER: &str = "erlang@three";

/// What the seed chooses.
#[derive(Clone, Copy, Debug)]
struct Plan {
    /// The bound of the service's mailboxes, unless it is the default.
    mailbox: Option<usize>,
    burst: usize,
    /// How long the server of the acknowledged messages takes for each. `None` if it is stuck.
    delay: Option<Duration>,
    lives: usize,
}

/// A model of a node of Partisan 5, whose message clock starts again in each life.
struct ErlangSender {
    machine: Machine,
    listener: Listener,
    acknowledged: BTreeSet<i64>,
}

#[test]
#[ignore = "long tier"]
fn what_is_acknowledged_is_delivered_and_calls_end_in_time() {
    let seeds = std::env::var("PARTISAN_SIM_SEEDS").unwrap_or_else(|_| "0..4".into());
    let (first, end) = seeds.split_once("..").expect("a range such as 0..100");
    for seed in first.parse::<u64>().unwrap()..end.parse().unwrap() {
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        runtime.enable_time().start_paused(true).build().unwrap().block_on(run(seed));
    }
}

async fn run(seed: u64) {
    let plan = Plan::draw(seed);
    println!("seed {seed}: {plan:?}");
    let network = SimulatedNetwork::new(seed);
    let mut settings = Settings::new("service@one").network(network.clone());
    settings.mailbox = plan.mailbox.unwrap_or(settings.mailbox);
    let service = Node::start(settings).await.unwrap();
    let client = Node::start(Settings::new("client@two").network(network.clone())).await.unwrap();
    client.sync_join(service.address(), DEADLINE).await.unwrap();
    wait_for_full_mesh(&[&service, &client]).await;
    for node in [&service, &client] {
        tokio::spawn(serve(node.register("calc").await.unwrap()));
    }
    burst_of_casts_that_call_back(&service, &client, plan).await;
    burst_of_calls_beside_a_stuck_server(&service, &client, plan).await;
    call_behind_a_burst_for_a_slow_server(&service, &client, plan).await;
    // The model does not serve a third node.
    client.leave().await.unwrap();
    wait_for_full_mesh(&[&service]).await;
    acknowledged_messages(&service, &network, plan).await;
}

impl Plan {
    fn draw(seed: u64) -> Self {
        let mut bytes = [0; 32];
        bytes[..8].copy_from_slice(&seed.to_le_bytes());
        let mut random = Random::fork(&bytes, "plan");
        let delays = [Some(Duration::ZERO), Some(SECOND / 100), Some(6 * SECOND), None];
        let mailbox = (seed % 2 == 1).then(|| 1 + random.below(64));
        // Every fourth plan has a burst of over a thousand messages.
        let burst = if seed.is_multiple_of(4) { 1_100 } else { 1 + random.below(200) };
        Self {
            mailbox,
            burst,
            delay: delays[random.below(delays.len())],
            lives: 1 + random.below(3),
        }
    }
}

async fn add(from: &Node, to: &Node, name: &str) -> Result<i64, NodeError> {
    from.call(&RemoteRef::name(to.name().clone(), name), &Request::Add(2, 3), CALL_TIMEOUT).await
}

/// The replies to the worker arrive on the connection that also carries its casts.
async fn burst_of_casts_that_call_back(service: &Node, client: &Node, plan: Plan) {
    let mut mailbox = service.register("worker").await.unwrap();
    let worker = RemoteRef::name(service.name().clone(), "worker");
    let overflowed = service.view().counters.overflowed;
    join_all((0..plan.burst).map(async |job| client.cast(&worker, &job).await.unwrap())).await;
    let mut done = 0;
    while timeout(20 * SECOND, mailbox.recv()).await.is_ok() {
        assert_eq!(add(service, client, "calc").await, Ok(5));
        done += 1;
    }
    let dropped = (service.view().counters.overflowed - overflowed) as usize;
    assert_eq!(done + dropped, plan.burst, "each cast is handled or counted");
    assert!(dropped == 0 || plan.mailbox.is_some_and(|bound| bound < plan.burst));
}

/// A server that keeps taking messages, but too few for a batch, pauses the connection only once.
async fn call_behind_a_burst_for_a_slow_server(service: &Node, client: &Node, plan: Plan) {
    if plan.mailbox.is_some_and(|bound| bound < 6) {
        return;
    }
    let mut mailbox = service.register("slow").await.unwrap();
    let slow = RemoteRef::name(service.name().clone(), "slow");
    let server = tokio::spawn(async move {
        while mailbox.recv().await.is_some() {
            sleep_until(Instant::now() + 3 * SECOND).await;
        }
    });
    join_all((0..plan.burst).map(async |job| client.cast(&slow, &job).await.unwrap())).await;
    let began = Instant::now();
    assert_eq!(add(client, service, "calc").await, Ok(5));
    assert!(began.elapsed() < 7 * SECOND, "{:?}", began.elapsed());
    server.abort();
}

async fn burst_of_calls_beside_a_stuck_server(service: &Node, client: &Node, plan: Plan) {
    let _stuck = service.register("stuck").await.unwrap();
    let began = Instant::now();
    let stuck = join_all((0..plan.burst).map(|_| add(client, service, "stuck")));
    let healthy =
        join_all((0..20).map(async |_| (add(client, service, "calc").await, began.elapsed())));
    let (stuck, healthy) = tokio::join!(biased; stuck, healthy);
    let max_delay = if plan.mailbox.is_some() { 6 * SECOND } else { SECOND };
    assert!(healthy.iter().all(|(sum, took)| *sum == Ok(5) && *took < max_delay), "{healthy:?}");
    let timeouts = stuck.iter().filter(|it| **it == Err(CommandError::Timeout.into())).count();
    assert_eq!(
        timeouts,
        plan.burst.min(plan.mailbox.unwrap_or(usize::MAX)),
        "dropped calls fail early"
    );
}

async fn acknowledged_messages(service: &Node, network: &SimulatedNetwork, plan: Plan) {
    let mut mailbox = service.register("orders").await.unwrap();
    let delivered = Arc::new(Mutex::new(BTreeSet::new()));
    let mut sender = ErlangSender::start(network);
    service.join(sender.address()).await.unwrap();
    let record = |received: Received| {
        let Content::Info(Term::Integer(order)) = received.content else { panic!("{received:?}") };
        delivered.lock().insert(order);
    };
    let consume = async {
        let Some(delay) = plan.delay else { return std::future::pending().await };
        while let Some(received) = mailbox.recv().await {
            record(received);
            sleep_until(Instant::now() + delay).await;
        }
    };
    let send = async {
        for life in 0..plan.lives {
            sender.live(service, life as u8, plan.burst).await;
            service.wait_until(DEADLINE, |view| view.connected.is_empty()).await.unwrap();
        }
    };
    tokio::select! { biased; () = send => {} () = consume => panic!("the service has stopped") }
    while let Ok(Some(received)) = timeout(SECOND, mailbox.recv()).await {
        record(received);
    }
    let lost: Vec<_> = sender.acknowledged.difference(&delivered.lock()).copied().collect();
    assert!(lost.is_empty(), "acknowledged, but not delivered: {lost:?}");
    let has_room = plan.mailbox.is_none() || plan.delay.is_some_and(|delay| delay < SECOND);
    assert!(!has_room || sender.acknowledged.len() == plan.lives * plan.burst);
}

impl ErlangSender {
    fn start(network: &SimulatedNetwork) -> Self {
        let machine = Machine::new(Some(network), &NodeName::new(SENDER).unwrap());
        let listener = machine.bind_one(([127, 0, 0, 1], 9000).into(), 1).unwrap();
        Self { machine, listener, acknowledged: BTreeSet::new() }
    }

    fn address(&self) -> SocketAddr {
        self.listener.local_addr().unwrap()
    }

    /// Connects, sends a burst of orders, collects their acknowledgments, and crashes.
    async fn live(&mut self, service: &Node, life: u8, burst: usize) {
        let me = || Term::atom(SENDER);
        let hello = Term::atom("hello");
        let mut inbound = self.listener.accept(CALL_TIMEOUT, &0.into()).await;
        let (mut from_service, mut to_dialer) = inbound.split();
        let greeting = [frame(&Term::tuple([hello.clone(), me()])), frame(&self.state(life))];
        to_dialer.write_all(&greeting.concat()).await.unwrap();
        let (mut outbound, _) =
            self.machine.dial(&[service.address().into()], DEADLINE, DEADLINE).await.unwrap();
        let (_, mut to_service) = outbound.split();
        to_service
            .write_all(&frame(&Term::tuple([hello, me(), Term::atom("undefined")])))
            .await
            .unwrap();
        service.wait_until(DEADLINE, |view| !view.connected.is_empty()).await.unwrap();

        let first_order = i64::from(life) * burst as i64;
        for count in 1..=burst as i64 {
            let clock = Term::tuple([
                Term::atom("undefined"),
                Term::list([Term::tuple([me(), count.into()])]),
            ]);
            let order = (first_order + count).into();
            let message = Term::tuple([
                Term::atom("forward_message"),
                me(),
                clock,
                Term::atom("orders"),
                order,
            ]);
            to_service.write_all(&frame(&message)).await.unwrap();
        }
        let end = Instant::now() + 15 * SECOND;
        while let Ok(term) = tokio::time::timeout_at(end, read_frame(&mut from_service)).await {
            type Ack = (Atom, Term, (Atom, (Atom, Vec<(Atom, i64)>)));
            if let Ok((.., (_, (_, clock)))) = from_term::<Ack>(term) {
                self.acknowledged.insert(first_order + clock[0].1);
            }
        }
    }

    /// The membership state of a cluster of one.
    fn state(&self, life: u8) -> Term {
        let spec = NodeSpec::new(SENDER, vec![self.address()]).unwrap();
        let actor = Term::Binary(vec![life; 20]);
        let tokens = Term::list([Term::tuple([actor.clone(), true.into()])]);
        let members = Term::list([Term::tuple([spec.term().clone(), tokens])]);
        let members = Term::tuple([Term::atom("state_orset"), members]);
        let state = Term::tuple([Term::atom("full_v1"), actor, members]);
        Term::tuple([Term::atom("state"), Term::atom("undefined"), state])
    }
}

fn frame(term: &Term) -> Vec<u8> {
    let mut body = Vec::new();
    term.encode(&mut body).unwrap();
    [&(body.len() as u32).to_be_bytes()[..], &body].concat()
}

async fn read_frame(from: &mut (impl AsyncRead + Unpin)) -> Term {
    let mut body = vec![0; from.read_u32().await.unwrap() as usize];
    from.read_exact(&mut body).await.unwrap();
    Term::decode(&body, usize::MAX).unwrap()
}
