//! Virtual actors (keyed servers) on three nodes over TCP. Each actor has at most one activation in
//! the cluster, whichever node sends the request. One node is killed halfway, another at the end.
//!
//!     cargo run --release -p partisan-sim --features examples --example actors
//!
//! The example checks its results and exits with code 1 if one is wrong.

mod common;

use std::collections::BTreeMap;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use common::{DEADLINE, Failure, Say, conclude, demand, eventually};
use partisan_tokio::behaviour::{AsyncContext, AsyncServer, AsyncServerProcess, Protocol};
use partisan_tokio::leases::LeaseOptions;
use partisan_tokio::{Activation, Keyed, KeyedError, KeyedOptions, Node, NodeId};

/// How many virtual actors there are.
const ACTORS: usize = 30;
const LEASE: Duration = Duration::from_secs(1);

#[tokio::main]
async fn main() -> ExitCode {
    conclude(run(&|text| println!("{text}")).await)
}

/// A virtual actor that counts its requests.
#[derive(Debug)]
struct Counter {
    fence: u64,
    count: u64,
}

/// The fencing token of an activation, its count and its node.
type Answer = (u64, u64, NodeId);

impl Protocol for Counter {
    type Call = ();
    type Reply = Answer;
    type Cast = ();
}

impl AsyncServer for Counter {
    async fn handle_call(&mut self, (): (), cx: &AsyncContext) -> Answer {
        self.count += 1;
        (self.fence, self.count, cx.me().node)
    }
}

/// The last reply of each virtual actor.
#[derive(Default)]
struct Log(BTreeMap<usize, Answer>);

impl Log {
    /// Sends a request to every actor from each of these nodes. Fails if an actor is active twice.
    async fn ask_all(&mut self, nodes: &[Keyed<Counter>]) -> Result<(), Failure> {
        for actor in 0..ACTORS {
            let key = format!("actor {actor}");
            for counters in nodes {
                let answer = match counters.call_with(&key, &(), DEADLINE).await {
                    // The request was in flight to a killed node. Counting twice is harmless here.
                    Err(error) if error.may_have_run() => {
                        counters.call_with(&key, &(), DEADLINE).await?
                    }
                    answer => answer?,
                };
                let last = self.0.insert(actor, answer);
                demand(last < Some(answer), "an old activation answers again")?;
            }
        }
        Ok(())
    }

    /// How many actors are active on each of these nodes.
    fn spread(&self, nodes: &[Node]) -> Vec<usize> {
        let on = |node: &Node| self.0.values().filter(|(.., at)| *at == node.id()).count();
        nodes.iter().map(on).collect()
    }
}

/// Runs the example.
pub(crate) async fn run(say: Say<'_>) -> Result<(), Failure> {
    let cluster = common::three(common::quick()).await?;
    let voters: Vec<_> = cluster.nodes().iter().map(Node::name).collect();
    let mut counters = Vec::new();
    for node in cluster.nodes() {
        let leases = node.leases(LeaseOptions::new(&voters).length(LEASE)).await?;
        let create =
            |Activation { fence, .. }| AsyncServerProcess::of_async(Counter { fence, count: 0 });
        counters.push(Keyed::start(&leases, KeyedOptions::new("counters")?, create).await?);
    }
    say("n1, n2 and n3 are one cluster of voters, which wait for a lease before they vote");
    let mut log = Log::default();
    log.ask_all(&counters).await?;
    let spread = log.spread(cluster.nodes());
    say(&format!("\n{ACTORS} virtual actors were asked from every node, and each is one process:"));
    say(&format!("  active on n1, n2 and n3: {spread:?}"));

    say(&format!("\nn3 is killed, and {} of them with it:", spread[2]));
    let began = Instant::now();
    cluster.kill(2).await;
    log.ask_all(&counters[..2]).await?;
    let took = began.elapsed().as_millis();
    let spread = log.spread(cluster.nodes());
    demand(spread[2] == 0, "those of n3 are new processes")?;
    say(&format!("  {took} ms later all {ACTORS} answer, those of n3 with greater fencing tokens"));
    say(&format!("  active on n1 and n2: {:?}", &spread[..2]));

    say("\nn2 is killed as well, so that n1 is less than half of the voters:");
    cluster.kill(1).await;
    eventually("n1 alone refuses requests and runs no actor", || async {
        let outcome = counters[0].call_with("actor 0", &(), LEASE / 10).await;
        Ok(outcome == Err(KeyedError::NoMajority) && counters[0].counts().servers() == 0)
    })
    .await?;
    say("  it ends its actors and refuses requests, since the others may run behind a partition");
    cluster.shutdown().await;
    Ok(())
}
