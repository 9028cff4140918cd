//! A stream of relayed acknowledged messages regains its rate on a long path after a relay has
//! overflowed, and does not keep overflowing a slow one.

use std::time::Duration;

use futures_util::future::try_join_all;
use partisan_proto::wire::Destination;
use partisan_sim::services::{Simulation, Sweep};
use partisan_sim::tier;
use partisan_tokio::messaging::SendReliable;
use partisan_tokio::{Node, Settings};
use tokio::time::Instant;

use crate::support::managers::Manager;
use crate::support::{Outcome, SECOND, contact, id, ms, name, pass};

/// For how long a stream is sent.
const DURATION: Duration = Duration::from_secs(30);

/// A stream from the first node of a chain to the last.
#[derive(Clone, Copy, Debug)]
struct Stream {
    hops: usize,
    latency: Duration,
    size: usize,
    /// In bytes per second. A round trip of it exceeds one send queue.
    rate: u32,
    ordered: bool,
    /// Whether small messages travel beside it.
    has_heartbeats: bool,
}

const STREAM: Stream = Stream {
    hops: 5,
    latency: Duration::from_millis(60),
    size: 80_000,
    rate: 2_700_000,
    ordered: false,
    has_heartbeats: false,
};

#[derive(Clone, Copy, Debug)]
enum Fault {
    None,
    /// This node stalls.
    Pause(usize, Duration),
    /// The connections from this node to the next one break.
    Reset(usize),
    /// The receiver stalls, and each hop has this latency afterward.
    Detour(Duration),
    /// The last hop carries this many bytes per second, for this long.
    Throttle(u64, Duration),
}

#[test]
#[ignore = "long tier"]
fn a_relayed_stream_catches_up_after_any_brief_fault() {
    let faults = [
        Fault::Pause(5, ms(1_200)),
        Fault::Pause(2, 2 * SECOND),
        Fault::Reset(3),
        Fault::Throttle(400_000, 3 * SECOND),
    ];
    faults.into_iter().for_each(|fault| assert_catches_up(STREAM, fault));
}

#[test]
#[ignore = "long tier"]
fn a_relayed_stream_catches_up_whatever_its_messages_and_its_path() {
    let streams = [
        Stream { ordered: true, rate: 2_400_000, ..STREAM },
        Stream { size: 400_000, has_heartbeats: true, ..STREAM },
        Stream { hops: 3, latency: ms(130), rate: 1_400_000, ..STREAM },
    ];
    streams.into_iter().for_each(|it| assert_catches_up(it, Fault::Pause(it.hops, 2 * SECOND)));
}

#[test]
#[ignore = "long tier"]
fn a_relayed_stream_catches_up_on_a_path_that_has_become_longer() {
    assert_catches_up(Stream { latency: ms(5), ..STREAM }, Fault::Detour(STREAM.latency));
}

#[test]
#[ignore = "long tier"]
fn small_relayed_messages_that_are_dropped_behind_huge_ones_do_not_slow_those_down() {
    let stream = Stream { size: 1_500_000, rate: 2_000_000, has_heartbeats: true, ..STREAM };
    sweep(async |simulation| {
        // One such message needs over two seconds on an idle path.
        let (delays, _) = run(&simulation, stream, Fault::None).await?;
        let slowest = delays.into_iter().max();
        assert!(slowest < Some(10 * SECOND), "{slowest:?}");
        Ok(())
    });
}

#[test]
#[ignore = "long tier"]
fn a_relayed_stream_does_not_keep_overflowing_a_long_path_that_is_too_slow_for_it() {
    sweep(async |simulation| {
        let fault = Fault::Throttle(2_300_000, 2 * DURATION);
        let (delays, retransmitted) = run(&simulation, STREAM, fault).await?;

        // The link needs five seconds more than the stream, and its first overflow costs up to ten
        // round trips.
        let last = delays[delays.len() - 1];
        assert!(last < 12 * SECOND && retransmitted < 30, "{last:?}, {retransmitted}");
        Ok(())
    });
}

fn sweep(test: impl AsyncFn(Simulation) -> Outcome + Sync) {
    Sweep::new(0..tier::pick(1, 5))
        .once()
        .run(async |simulation: Simulation| test(simulation).await);
}

/// Asserts that no message fails, and that the last one finds no backlog.
fn assert_catches_up(stream: Stream, fault: Fault) {
    sweep(async |simulation| {
        let (delays, _) = run(&simulation, stream, fault).await?;
        let last = delays[delays.len() - 1];
        let slowest = delays.into_iter().max().unwrap_or_default();
        assert!(
            last < 3 * SECOND && slowest < 10 * SECOND,
            "{stream:?}, {fault:?}: the last takes {last:?}, and the slowest {slowest:?}"
        );
        Ok(())
    });
}

/// Returns the time to each acknowledgement, and the number of retransmissions.
async fn run(
    simulation: &Simulation,
    stream: Stream,
    fault: Fault,
) -> Outcome<(Vec<Duration>, u64)> {
    set_latency(simulation, stream.latency);
    let nodes = chain(simulation, stream.hops).await?;
    let mut inbox = nodes[stream.hops].inbox()?;
    tokio::spawn(async move { while inbox.recv().await.is_some() {} });
    tokio::spawn(inject(simulation.clone(), fault, stream.hops));

    let message = |size| SendReliable {
        relay: true,
        destination: Destination::Inbox,
        ..SendReliable::new(id(stream.hops), vec![0; size])
    };
    if stream.has_heartbeats {
        tokio::spawn(send_every(nodes[0].clone(), message(50), ms(250)));
    }
    let data = SendReliable { ordered: stream.ordered, ..message(stream.size) };
    let interval = SECOND * stream.size as u32 / stream.rate;
    let delays = send_every(nodes[0].clone(), data, interval).await?;
    Ok((delays, nodes[0].counters().protocol.delivery.retransmitted))
}

async fn chain(simulation: &Simulation, hops: usize) -> Outcome<Vec<Node>> {
    let mut nodes = Vec::new();
    for number in 0..=hops {
        let roster = false;
        let mut settings = Settings::from_toml(&format!(
            "name = '{}'\nlisten = ['0.0.0.0:9000']\n{}",
            name(number).as_str(),
            Manager::Static.node_settings(number, roster),
        ))?;
        settings.driver = simulation.driver();
        let node = Node::start(settings).await?;
        if number > 0 {
            node.join(contact(number - 1)).await?;
        }
        nodes.push(node);
    }
    pass(10 * SECOND).await;
    Ok(nodes)
}

/// Sends a message again and again. Returns the time to each acknowledgement.
async fn send_every(
    node: Node,
    message: SendReliable,
    interval: Duration,
) -> Outcome<Vec<Duration>> {
    let mut sends = Vec::new();
    let mut ticks = tokio::time::interval(interval);
    let end = Instant::now() + DURATION;
    while ticks.tick().await < end {
        let node = node.clone();
        let message = message.clone();
        let began = Instant::now();
        let send = async move { node.send_reliable(message).await.map(|()| began.elapsed()) };
        sends.push(tokio::spawn(send));
    }
    Ok(try_join_all(sends).await?.into_iter().collect::<Result<_, _>>()?)
}

async fn inject(simulation: Simulation, fault: Fault, hops: usize) {
    let network = simulation.network();
    let pause = async |node, span| {
        network.pause(id(node));
        pass(span).await;
        network.resume(id(node));
    };

    pass(3 * SECOND + ms(simulation.seed() % 10 * 70)).await;
    match fault {
        Fault::None => {}
        Fault::Pause(node, span) => pause(node, span).await,
        Fault::Reset(node) => network.reset(id(node), id(node + 1)),
        Fault::Detour(latency) => {
            pause(hops, SECOND).await;
            set_latency(&simulation, latency);
        }
        Fault::Throttle(rate, span) => {
            network.slow(id(hops - 1), id(hops), Some(rate));
            pass(span).await;
            network.slow(id(hops - 1), id(hops), None);
        }
    }
}

fn set_latency(simulation: &Simulation, latency: Duration) {
    // Clones share one network.
    _ = simulation.network().clone().latency(latency, latency + latency / 10);
}
