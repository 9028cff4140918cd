//! No message vanishes. Random programs run on a healthy network, under each driver. Each message that a send has
//! accepted is handled once, or is in the ledger of a node, or its sender has got an error. Where the manual promises
//! delivery or order, the check demands them.

mod endpoints;
mod journal;
mod program;
mod servers;
mod tokio_nodes;

use futures_util::FutureExt;
use futures_util::future::join_all;
use partisan_sim::services::Sweep;
use partisan_sim::tier;
use partisan_tokio::settings::DriverConfig;

use self::endpoints::Endpoints;
use self::journal::Journal;
use self::program::Program;
use self::tokio_nodes::TokioNodes;

type Outcome<T = ()> = Result<T, Box<dyn std::error::Error>>;

#[test]
fn in_endpoints() {
    for seed in tier::seeds(0..200) {
        let journal = Journal::default();
        let mut cluster = Endpoints::start(&journal).unwrap();
        let program = Program::draw(seed);
        let outcome = program.run(&mut cluster, &journal).now_or_never().expect("nothing waits");
        outcome.unwrap_or_else(|error| panic!("seed {seed}: {error}\n{program:?}"));
    }
}

#[test]
fn in_the_simulator() {
    Sweep::new(tier::seeds(0..100)).run(async |simulation| -> Outcome {
        let journal = Journal::default();
        let mut cluster = TokioNodes::start(simulation.driver(), &journal).await?;
        Program::draw(simulation.seed()).run(&mut cluster, &journal).await
    });
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn over_tcp_with_two_threads() {
    let run = async |seed: u64| {
        let journal = Journal::default();
        let mut cluster = TokioNodes::start(DriverConfig::default(), &journal).await.unwrap();
        let program = Program::draw(seed);
        let outcome = program.run(&mut cluster, &journal).await;
        cluster.stop().await;
        outcome.unwrap_or_else(|error| panic!("seed {seed}: {error}\n{program:?}"));
    };
    for seeds in Vec::from_iter(tier::seeds(0..60)).chunks(4) {
        join_all(seeds.iter().copied().map(run)).await;
    }
}
