//! Measures calls to a local and to a remote `GenServer`. The baseline is a bare tokio task that
//! receives over an mpsc channel and replies over a oneshot channel. Also measures the
//! `gen_statem` engine.

use std::time::{Duration, Instant};

use partisan_proto::processes::Solo;
use partisan_tokio::behaviour::{
    ActorContext, CallResult, Caller, Event, GenServer, GenStatem, Initial, Next, Protocol,
    ServerHandle, ServerRef, StatemProcess, Timeout, Transition,
};
use tokio::sync::{mpsc, oneshot};

use crate::Bench;
use crate::callers::{self, Sample, time_calls};
use crate::harness::{Plan, Table, figure};

/// Adds up the numbers that it receives.
#[derive(Debug, Default)]
struct Sum(u64);

impl Protocol for Sum {
    type Call = u64;
    type Reply = u64;
    type Cast = u64;
}

impl GenServer for Sum {
    type Continue = ();

    fn handle_call(
        &mut self,
        more: u64,
        _: Caller<u64>,
        _: &mut ActorContext<'_>,
    ) -> CallResult<Self> {
        self.0 += more;
        CallResult::reply(self.0)
    }

    fn handle_cast(&mut self, more: u64, _: &mut ActorContext<'_>) -> Next<Self> {
        self.0 += more;
        Next::Wait
    }
}

type Bare = mpsc::Sender<(u64, oneshot::Sender<u64>)>;

/// The target of the calls.
#[derive(Clone)]
enum Callee {
    Server(ServerHandle<Sum>),
    Bare(Bare),
}

impl Callee {
    async fn call(&self) {
        match self {
            Self::Server(server) => _ = server.call(&1).await.expect("an answer"),
            Self::Bare(bare) => {
                let (reply, answer) = oneshot::channel();
                bare.send((1, reply)).await.expect("the task runs");
                answer.await.expect("an answer");
            }
        }
    }
}

fn run(bench: &Bench, callee: &Callee, callers: usize, time: Duration) -> Sample {
    callers::run(&bench.here, callers, time, |deadline| {
        let callee = callee.clone();
        async move { time_calls(deadline, || callee.call()).await }
    })
}

fn bare(bench: &Bench) -> Bare {
    let (bare, mut requests) = mpsc::channel::<(u64, oneshot::Sender<u64>)>(1_024);
    bench.here.spawn(async move {
        let mut sum = 0;
        while let Some((more, reply)) = requests.recv().await {
            sum += more;
            let _ = reply.send(sum);
        }
    });
    bare
}

pub(super) fn servers(plan: &Plan, bench: &Bench) {
    let start = |node: &partisan_tokio::Node| {
        let node = node.clone();
        bench.here.block_on(async move { node.start_server(Sum::default()).await })
    };
    let here = start(&bench.client).expect("room for one");
    let there = start(&bench.server).expect("room for one");
    let there = bench.client.server(there.reference().clone());
    let all = [Callee::Server(here), Callee::Server(there), Callee::Bare(bare(bench))];
    let mut table =
        Table::start("Servers: calls a second, and what one takes in us; bare is mpsc and oneshot");
    for callers in [1, 16, 64] {
        let rounds = plan.measure(|| all.each_ref().map(|it| run(bench, it, callers, plan.time)));
        table.row(&[
            figure("callers", 0, callers),
            figure("here/s", 0, rounds.median(|[here, _, _]| here.rate)),
            figure("p50", 1, rounds.median(|[here, _, _]| here.latency.p50)),
            figure("p99", 1, rounds.median(|[here, _, _]| here.latency.p99)),
            figure("there/s", 0, rounds.median(|[_, there, _]| there.rate)),
            figure("p50", 1, rounds.median(|[_, there, _]| there.latency.p50)),
            figure("p99", 1, rounds.median(|[_, there, _]| there.latency.p99)),
            figure("bare/s", 0, rounds.median(|[_, _, bare]| bare.rate)),
            figure("p50", 1, rounds.median(|[_, _, bare]| bare.latency.p50)),
            figure("p99", 1, rounds.median(|[_, _, bare]| bare.latency.p99)),
        ]);
    }
}

/// A state machine that toggles its state, sets a state timeout, and postpones some events.
#[derive(Debug)]
struct Pendulum;

impl Protocol for Pendulum {
    type Call = u8;
    type Reply = u8;
    type Cast = u8;
}

impl GenStatem for Pendulum {
    type State = bool;
    type Content = ();
    type Timer = ();

    fn init(&mut self, _: &mut ActorContext<'_>) -> Initial<Self> {
        Initial::state(false)
    }

    fn handle_event(
        &mut self,
        state: &bool,
        event: &Event<Self>,
        _: &mut ActorContext<'_>,
    ) -> Transition<Self> {
        match event {
            Event::Cast(1) if !*state => Transition::keep().postpone(),
            Event::Cast(2) => {
                Transition::next(!*state).timeout(Timeout::State, Duration::from_secs(1), ())
            }
            _ => Transition::keep(),
        }
    }
}

pub(super) fn statem(plan: &Plan) {
    println!("\nState machines: events a second of the engine, on one core");
    let cast =
        |what: u8| ServerRef::<Pendulum>::write_cast(&what).expect("a byte can be serialized");
    for (what, casts) in [
        ("kept states", [cast(0), cast(0)]),
        ("changed states, a timeout each", [cast(2), cast(2)]),
        ("every second event postponed and handled later", [cast(1), cast(2)]),
    ] {
        let rates = plan.measure(|| {
            let mut machine = Solo::start(StatemProcess::new(Pendulum));
            let began = Instant::now();
            let mut events = 0_u64;
            while began.elapsed() < plan.time {
                for _ in 0..500 {
                    casts.iter().for_each(|cast| machine.message(cast.clone()));
                    while machine.step() {}
                }
                events += 1_000;
            }
            events as f64 / began.elapsed().as_secs_f64()
        });
        println!("  {what}: {:.2} million", rates.median(|rate| rate / 1e6));
    }
}
