//! Subscriptions and relayed acknowledged messages are repeated if they were dropped, and not while
//! they are queued on a limited link.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use futures_util::future::try_join_all;
use partisan_proto::messaging::interposition::{Kind, Passing, Side, Verdict};
use partisan_proto::wire::Destination;
use partisan_sim::services::{Simulation, Sweep};
use partisan_sim::tier;
use partisan_tokio::messaging::SendReliable;
use partisan_tokio::{Node, Settings};
use tokio::time::Instant;

use crate::support::managers::Manager;
use crate::support::{Outcome, SECOND, contact, count_bytes, id, ms, name, pass};

const TOPICS: usize = 400;
const TOPIC_LEN: usize = 240;

fn sweep(test: impl AsyncFn(Simulation) -> Outcome + Sync) {
    Sweep::new(0..tier::pick(1, 10))
        .once()
        .run(async |simulation: Simulation| test(simulation).await);
}

/// Starts a star. Node 0 is the hub, and the others are connected only to it.
async fn star<const N: usize>(simulation: &Simulation) -> Outcome<[Node; N]> {
    let mut nodes = Vec::new();
    for number in 0..N {
        let roster = false;
        let mut settings = Settings::from_toml(&format!(
            "name = '{}'\nlisten = ['0.0.0.0:9000']\n{}",
            name(number).as_str(),
            Manager::Static.node_settings(number, roster),
        ))?;
        settings.driver = simulation.driver();
        nodes.push(Node::start(settings).await?);
    }
    for node in &nodes[1..] {
        node.join(contact(0)).await?;
    }
    pass(5 * SECOND).await;
    Ok(std::array::from_fn(|number| nodes[number].clone()))
}

/// Makes a node drop the large messages that it sends, if `is_dropped` accepts their number.
fn drop_large(node: &Node, is_dropped: impl Fn(usize) -> bool + Send + 'static) {
    let mut count = 0;
    node.interpose("drop", move |passing: &Passing<'_>| {
        let is_large = passing.side == Side::Sending && passing.payload.len() > 3_000;
        count += usize::from(is_large);
        if is_large && is_dropped(count) { Verdict::Drop } else { Verdict::Pass }
    });
}

/// A message for node 2.
fn relayed(size: usize, ordered: bool) -> SendReliable {
    let destination = Destination::Inbox;
    SendReliable { relay: true, ordered, destination, ..SendReliable::new(id(2), vec![0; size]) }
}

/// Relays a burst from node 1 to node 2. Returns how long that takes, and the retransmissions.
async fn relay(
    nodes: &[Node],
    count: usize,
    size: usize,
    ordered: bool,
) -> Outcome<(Duration, u64)> {
    let mut inbox = nodes[2].inbox()?;
    let message = relayed(size, ordered);
    let began = Instant::now();
    let send = try_join_all((0..count).map(|_| nodes[1].send_reliable(message.clone())));
    let receive = async {
        for _ in 0..count {
            inbox.recv().await;
        }
        Ok(())
    };
    tokio::try_join!(send, receive)?;

    assert!(inbox.try_recv().is_none());
    Ok((began.elapsed(), nodes[1].counters().protocol.delivery.retransmitted))
}

#[test]
fn a_dropped_relayed_message_is_repeated_alone_while_others_flow_on_a_slow_link() {
    sweep(async |simulation| {
        let nodes: [Node; 3] = star(&simulation).await?;
        simulation.network().slow(id(0), id(2), Some(100_000));
        drop_large(&nodes[0], |number| [3, 70, 150].contains(&number));

        // The link needs six seconds.
        let (time, retransmitted) = relay(&nodes, 150, 4_000, false).await?;
        assert!(time < 8 * SECOND && retransmitted == 3, "{time:?}, {retransmitted}");
        Ok(())
    });
}

#[test]
#[ignore = "long tier"]
fn large_relayed_messages_slow_down_for_a_slow_second_hop() {
    for ordered in [false, true] {
        sweep(async |simulation| {
            let nodes: [Node; 3] = star(&simulation).await?;
            simulation.network().slow(id(0), id(2), Some(500_000));

            // The link needs 38 s. The relay drops most of the first 64 messages, and few later ones.
            let (time, retransmitted) = relay(&nodes, 300, 64_000, ordered).await?;
            assert!(time < 42 * SECOND && retransmitted < 100, "{time:?}, {retransmitted}");
            Ok(())
        });
    }
}

#[test]
#[ignore = "long tier"]
fn senders_that_overflow_a_relay_together_slow_down() {
    sweep(async |simulation| {
        let nodes: [Node; 6] = star(&simulation).await?;
        simulation.network().slow(id(0), id(2), Some(500_000));
        let mut inbox = nodes[2].inbox()?;
        tokio::spawn(async move { while inbox.recv().await.is_some() {} });

        let senders = [1, 3, 4, 5].map(|number| &nodes[number]);
        let message = relayed(64_000, false);
        let burst = senders.iter().cycle().take(240).map(|it| it.send_reliable(message.clone()));
        let began = Instant::now();
        try_join_all(burst).await?;

        // The link needs 31 s. The relay drops most of the first windows, but less than doubles
        // the bytes of the two hops.
        let time = began.elapsed();
        let retransmitted = senders.map(|it| it.counters().protocol.delivery.retransmitted);
        let total: u64 = retransmitted.iter().sum();
        assert!(time < 35 * SECOND && total < 2 * 240, "{time:?}, {retransmitted:?}");
        Ok(())
    });
}

#[test]
#[ignore = "long tier"]
fn relayed_messages_wait_for_their_own_queue_even_if_they_exceed_it() {
    for (count, size) in [(120, 50_000), (2, 3_000_000)] {
        sweep(async |simulation| {
            let nodes: [Node; 3] = star(&simulation).await?;
            simulation.network().limit_uplink(id(1), Some(500_000));

            // The uplink needs twelve seconds.
            let (time, retransmitted) = relay(&nodes, count, size, true).await?;
            assert!(time < 13 * SECOND && retransmitted == 0, "{time:?}, {retransmitted}");
            Ok(())
        });
    }
}

#[test]
fn large_messages_for_an_absent_name_delay_no_other_relayed_message() {
    sweep(async |simulation| {
        let nodes: [Node; 3] = star(&simulation).await?;
        let destination = Destination::name("absent").unwrap();
        let refused = SendReliable { destination, ..relayed(400_000, false) };
        let mut handles = Vec::new();
        for _ in 0..6 {
            handles.push(nodes[1].begin_reliable(refused.clone()).await?);
            pass(ms(20)).await;
        }

        let (time, _) = relay(&nodes, 1, 8_000, true).await?;
        assert!(time < ms(100), "{time:?}");
        Ok(())
    });
}

#[test]
fn repeats_for_an_absent_name_slow_down_no_stream_on_a_long_path() {
    sweep(async |simulation| {
        _ = simulation.network().clone().latency(ms(150), ms(150));
        let nodes: [Node; 3] = star(&simulation).await?;
        let mut inbox = nodes[2].inbox()?;
        tokio::spawn(async move { while inbox.recv().await.is_some() {} });
        let destination = Destination::name("absent").unwrap();
        let refused = SendReliable { destination, ..relayed(5_000, false) };
        let _refused = nodes[1].begin_reliable(refused).await?;

        // A round trip takes 0.6 s.
        let send = async |number| {
            pass(ms(10) * number).await;
            let began = Instant::now();
            nodes[1].send_reliable(relayed(16_000, false)).await.map(|_| began.elapsed())
        };
        let slowest = try_join_all((0..400).map(send)).await?.into_iter().max();
        assert!(slowest < Some(SECOND), "{slowest:?}");
        Ok(())
    });
}

#[test]
#[ignore = "long tier"]
fn a_full_congestion_window_delays_no_burst_of_small_messages() {
    sweep(async |simulation| {
        let nodes: [Node; 3] = star(&simulation).await?;
        simulation.network().slow(id(0), id(2), Some(500_000));
        let mut inbox = nodes[2].inbox()?;
        tokio::spawn(async move { while inbox.recv().await.is_some() {} });
        let mut handles = Vec::new();
        for _ in 0..50 {
            handles.push(nodes[1].begin_reliable(relayed(200_000, false)).await?);
        }
        pass(6 * SECOND).await;

        // They exceed `relay_window`, and share only the relay's queue with 14 s of large messages.
        let began = Instant::now();
        try_join_all((0..100).map(|_| nodes[1].send_reliable(relayed(100, false)))).await?;
        assert!(began.elapsed() < 6 * SECOND, "{:?}", began.elapsed());
        Ok(())
    });
}

#[test]
fn interposers_do_not_see_relayed_probes() {
    sweep(async |simulation| {
        let nodes: [Node; 3] = star(&simulation).await?;
        drop_large(&nodes[0], |number| number == 1);
        nodes[0].interpose("probes", |passing: &Passing<'_>| match passing.kind {
            Kind::Relayed(Destination::Process(_)) => Verdict::Drop,
            _ => Verdict::Pass,
        });

        let (time, retransmitted) = relay(&nodes, 1, 4_000, false).await?;
        assert!(time < ms(1_100) && retransmitted == 1, "{time:?}, {retransmitted}");
        Ok(())
    });
}

/// Subscribes on node 1. Returns how long it takes until all nodes know the topics, and the bytes.
async fn subscribe(simulation: &Simulation, nodes: &[Node]) -> Outcome<(Duration, usize)> {
    let bytes = count_bytes(simulation.network());
    let began = Instant::now();
    let subscribe = async |number| {
        nodes[1].topic::<()>(&format!("{number:.<TOPIC_LEN$}")).await?.subscribe().await
    };
    let _subscribers = try_join_all((0..TOPICS).map(subscribe)).await?;
    while nodes.iter().any(|node| node.topic_counts().topics < TOPICS) {
        pass(ms(50)).await;
    }

    let time = began.elapsed();
    pass(5 * SECOND).await;
    Ok((time, bytes.load(Relaxed)))
}

async fn star_with_topics<const N: usize>(simulation: &Simulation) -> Outcome<[Node; N]> {
    let nodes: [Node; N] = star(simulation).await?;
    for node in &nodes {
        node.topic::<()>("unused").await?;
    }
    pass(5 * SECOND).await;
    Ok(nodes)
}

#[test]
#[ignore = "long tier"]
fn subscriptions_cross_a_slow_link_once_unless_they_are_dropped() {
    for dropped in [0, 2] {
        sweep(async |simulation| {
            let nodes: [Node; 2] = star_with_topics(&simulation).await?;
            simulation.network().slow(id(1), id(0), Some(30_000));
            drop_large(&nodes[1], move |number| number <= dropped);

            // The link needs 3.3 s.
            let (time, bytes) = subscribe(&simulation, &nodes).await?;
            assert!(time < ms(4_500) && bytes < TOPICS * TOPIC_LEN * 5 / 4, "{time:?}, {bytes}");
            Ok(())
        });
    }
}

#[test]
#[ignore = "long tier"]
fn a_large_round_is_not_repeated_behind_a_slow_uplink() {
    sweep(async |simulation| {
        let nodes: [Node; 8] = star_with_topics(&simulation).await?;
        simulation.network().limit_uplink(id(1), Some(60_000));

        // The hub gets syncs and rounds, which take 3.3 s. It forwards the rounds to six nodes.
        let (time, bytes) = subscribe(&simulation, &nodes).await?;
        assert!(time < 5 * SECOND && bytes < 10 * TOPICS * TOPIC_LEN, "{time:?}, {bytes}");
        Ok(())
    });
}

#[test]
#[ignore = "long tier"]
fn a_dropped_large_round_is_replaced_promptly_on_a_fast_link() {
    sweep(async |simulation| {
        let nodes: [Node; 8] = star_with_topics(&simulation).await?;
        nodes[1].interpose("drop", |passing: &Passing<'_>| match passing.kind {
            Kind::Broadcast if passing.payload.len() > 3_000 => Verdict::Drop,
            _ => Verdict::Pass,
        });

        let (time, _) = subscribe(&simulation, &nodes).await?;
        assert!(time < ms(700), "{time:?}");
        Ok(())
    });
}
