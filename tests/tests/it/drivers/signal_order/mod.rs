//! A sweep of the documented order of messages, calls and signals.
//!
//! In each round, a client and a worker on two nodes run short random [programs](program) against
//! each other, and the worker then exits. A [history] judges each input that they receive.
//!
//! ```sh
//! PARTISAN_SIM_SEEDS=0..5000 cargo test --profile sim -p partisan-tests --test it signal_order::on_ -- --include-ignored
//! ```

mod history;
mod program;

use std::collections::BTreeMap;
use std::error::Error;
use std::ops::Range;
use std::sync::Arc;

use partisan_proto::driver::mailbox::Load;
use partisan_proto::interface::Lane;
use partisan_proto::wire::Frame;
use partisan_proto::{ChannelId, ChannelOptions, Channels, Config, Duration, NodeId};
use partisan_sim::services::{Simulation, Sweep};
use partisan_sim::{Latency, NetworkOptions, Verdict, World, WorldOptions, tier};
use partisan_tokio::process::SpawnOptions;
use partisan_tokio::settings::DriverConfig;
use partisan_tokio::testing::LocalCluster;

use self::program::{PASSED, rounds};
use super::overlays::Overlay;
use super::random_steps::Rng;
use super::scripted::{Log, name};
use super::{Case, DEADLINE, named};

const ROUNDS: usize = 24;
/// Under the static manager, the first two nodes have only a session on demand.
const OVERLAYS: [Overlay; 2] = [Overlay::Mesh, Overlay::Static];
const JOINS: [(usize, usize); 4] = [(0, 2), (2, 0), (1, 2), (2, 1)];
const JOIN_TIME: Duration = Duration::from_secs(3);
/// The ordering keys 1 and 2 may select one connection or two.
const LANES: [Lane; 3] = [
    Lane { channel: ChannelId::DEFAULT, key: None },
    Lane { channel: ChannelId(2), key: Some(1) },
    Lane { channel: ChannelId(2), key: Some(2) },
];

/// The rounds on the default channel, as a case for every driver.
pub(super) fn signals([_, b, _]: [NodeId; 3], log: &Log) -> Case {
    rounds(0, &LANES[..1], b, log)
}

#[test]
#[ignore = "long tier"]
fn on_lanes_of_unequal_speed() {
    let mut findings = BTreeMap::<String, Vec<u64>>::new();
    for seed in seeds(0..400) {
        let mut lines = run_world(seed);
        lines.resize(ROUNDS, "a signal or a reply never arrived".to_owned());
        for line in lines.into_iter().filter(|line| line != PASSED) {
            findings.entry(line).or_default().push(seed);
        }
    }

    let summary = findings.iter().map(|(finding, seeds)| {
        format!("{finding}: {} rounds, first with seed {}", seeds.len(), seeds[0])
    });
    assert_eq!(Vec::from_iter(summary), [""; 0]);
}

#[test]
fn on_congested_lanes_of_the_tokio_driver() {
    let run = async |simulation: Simulation| -> Result<(), Box<dyn Error>> {
        let mut rng = Rng::new(simulation.seed());
        let driver = DriverConfig { lane_queue_bytes: 64 << 10, ..simulation.driver() };
        let config = config(rng.pick(&OVERLAYS));
        let cluster = LocalCluster::builder(3).config(config).driver(driver).start().await?;
        for (node, contact) in JOINS {
            cluster.node(node).join(cluster.contact(contact)).await?;
        }
        tokio::time::sleep_until(tokio::time::Instant::now() + JOIN_TIME).await;

        let [here, there] = [0, 1].map(|node| cluster.node(node).id());
        for (from, to) in [(here, there), (there, here)] {
            simulation.network().slow(from, to, rng.pick(&[None, Some(2_000_000)]));
        }

        let log = Log::default();
        let case = rounds(simulation.seed(), &LANES, there, &log);
        for (node, text, actor) in case.processes {
            let options = SpawnOptions::default().name(name(text));
            cluster.node(node).spawn_actor_with(options, actor).await?;
        }
        log.await_lines(ROUNDS, DEADLINE).await;
        assert_eq!(log.lines(), case.expected);
        Ok(())
    };
    Sweep::new(seeds(0..100)).once().run(run);
}

/// Returns the verdict of each round that has ended.
fn run_world(seed: u64) -> Vec<String> {
    let mut rng = Rng::new(seed);
    let config = Arc::new(config(rng.pick(&OVERLAYS)));
    let network = NetworkOptions {
        latency: Latency::fixed(Duration::from_micros(200)),
        capacity: rng.pick(&[32 << 10, 1 << 20]),
        ..NetworkOptions::default()
    };
    let mut world = World::new(WorldOptions { seed, config, network, ..WorldOptions::default() });
    world.set_mailbox(Load { messages: rng.pick(&[2, 1_000]), ..Load::MAILBOX });

    world.add_nodes(3);
    for (node, contact) in JOINS {
        world.join(node, contact);
    }
    world.run_for(JOIN_TIME);

    // Each direction of a connection has a constant delay, so it stays FIFO.
    let mut delays = BTreeMap::new();
    world.rule(move |sent| {
        let draw = || match sent.frame {
            // The simulator lets a close overtake delayed frames, which TCP does not. That would
            // lose the last frame of a session on demand.
            Frame::Hello(hello) if hello.channel.as_str() == Channels::MEMBERSHIP => Verdict::Pass,
            _ => Verdict::Delay(Duration::from_millis(rng.pick(&[0, 1, 5, 25]))),
        };
        delays.entry((sent.from, sent.connection)).or_insert_with(draw).clone()
    });

    let log = Log::default();
    for (node, name, actor) in rounds(seed, &LANES, world.hosts()[1].name().id(), &log).processes {
        world.spawn_with(node, Box::new(actor), named(name)).unwrap();
    }
    world.run_until(|_| log.len() >= ROUNDS, DEADLINE);
    log.lines()
}

fn config(overlay: Overlay) -> Config {
    let channels = Channels::new([("bulk".parse().unwrap(), ChannelOptions::lanes(2))]).unwrap();
    Config { channels, ..overlay.config() }
}

fn seeds(default: Range<u64>) -> Range<u64> {
    let Ok(text) = std::env::var("PARTISAN_SIM_SEEDS") else { return tier::seeds(default) };
    let parse = |(start, end): (&str, &str)| Some(start.parse().ok()?..end.parse().ok()?);
    text.split_once("..").and_then(parse).expect("set PARTISAN_SIM_SEEDS to a range such as `0..9`")
}
