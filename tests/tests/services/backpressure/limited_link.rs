//! Channels on a link that limits the rate of each connection. The core has these tests for `Endpoint`.

use std::iter::from_fn;

use futures_util::future::try_join_all;
use partisan_proto::CommandError;
use partisan_sim::services::Simulation;
use partisan_tokio::messaging::SendReliable;
use partisan_tokio::process::{Input, Process};
use partisan_tokio::testing::LocalCluster;
use partisan_tokio::{CallOptions, Node, SendError, SendOptions, Settings};
use tokio::time::{Duration, Instant, sleep_until};

use super::run;
use crate::support::{MINUTE, Outcome};

const SECOND: Duration = Duration::from_secs(1);
const BYTES_PER_SECOND: usize = 500_000;

/// The link between the first two nodes is limited.
async fn start<const N: usize>(simulation: &Simulation) -> Outcome<[Node; N]> {
    let settings = "name = 'a@b'\n[config]\nchannels.bulk.parallelism = 4\n\
                    channels.latest.monotonic = true\ndelivery.max_places = 40";
    let config = Settings::from_toml(settings)?.config;
    let cluster =
        LocalCluster::builder(N).config(config).driver(simulation.driver()).start().await?;
    cluster.join_all(MINUTE).await?;
    for (from, to) in [(0, 1), (1, 0)] {
        simulation.network().slow(
            cluster.node(from).id(),
            cluster.node(to).id(),
            Some(BYTES_PER_SECOND as _),
        );
    }
    Ok(std::array::from_fn(|node| cluster.node(node).clone()))
}

/// A payload that occupies a lane for this many milliseconds.
fn payload(millis: usize) -> String {
    "x".repeat(BYTES_PER_SECOND / 1_000 * millis)
}

fn latest(node: &Node, key: u64) -> SendOptions {
    SendOptions::default().channel(node.channel("latest").unwrap()).key(key)
}

#[test]
fn only_calls_that_need_no_order_spread_over_the_lanes() {
    run(async |simulation| {
        let [client, server] = start(&simulation).await?;
        server.register_function("get", |(): ()| async { Ok::<_, ()>(payload(550)) })?;
        let process = server.spawn(async |mut me: Process| {
            while let Some(Input::Request(request)) = me.receive().await {
                request.reply(&payload(550)).await.unwrap();
            }
        });
        let process = process.await?;
        let bulk = CallOptions::from(MINUTE).channel(client.channel("bulk").unwrap());

        for (options, seconds) in
            [(bulk, [1, 4]), (bulk.unordered(), [1, 1]), (bulk.key(7), [4, 4])]
        {
            let began = Instant::now();
            try_join_all((0..8).map(|_| client.rpc::<_, String>(server.id(), "get", &(), options)))
                .await?;
            let of_function = began.elapsed();
            try_join_all((0..8).map(|_| client.call::<_, String>(process, &(), options))).await?;
            assert_eq!(
                [of_function, began.elapsed() - of_function].map(|it| it.as_secs()),
                seconds
            );
        }
        Ok(())
    });
}

#[test]
fn an_acknowledged_message_is_not_retransmitted_behind_any_backlog() {
    run(async |simulation| {
        let [sender, receiver] = start(&simulation).await?;
        let _inbox = receiver.inbox()?;
        for (plain, count, millis) in [(0, 40, 100), (0, 1, 4_000), (3_000, 1, 1)] {
            sender.send(receiver.id(), &payload(plain), &SendOptions::default()).await?;
            let message = SendReliable::of(receiver.id(), &payload(millis))?;
            try_join_all((0..count).map(|_| sender.send_reliable(message.clone()))).await?;
            assert_eq!(
                sender.counters().protocol.delivery.retransmitted,
                0,
                "{count} of {millis} ms"
            );
        }
        Ok(())
    });
}

#[test]
fn a_refused_message_is_retransmitted_on_time_although_its_lane_is_busy() {
    run(async |simulation| {
        let [sender, receiver] = start(&simulation).await?;
        let destination = partisan_proto::wire::Destination::name("late").unwrap();
        let message = SendReliable { destination, ..SendReliable::of(receiver.id(), &())? };
        let _pending = sender.begin_reliable(message).await?;

        let began = Instant::now();
        for tick in 1..=70 {
            sender.send(receiver.id(), &payload(10), &SendOptions::default()).await?;
            sleep_until(began + tick * Duration::from_millis(45)).await;
            let expected =
                [SECOND, 3 * SECOND].iter().filter(|due| began.elapsed() > **due).count();
            assert_eq!(sender.counters().protocol.delivery.retransmitted, expected as u64);
        }
        Ok(())
    });
}

#[test]
fn monotonic_keys_take_turns_and_no_value_travels_twice() {
    run(async |simulation| {
        let [sender, receiver] = start(&simulation).await?;
        let mut inbox = receiver.inbox()?;
        let mut counts = [0; 40];
        for round in 0..32 {
            for key in (0..40).filter(|_| round < 20) {
                sender.send(receiver.id(), &(key, payload(100)), &latest(&sender, key)).await?;
            }
            sleep_until(Instant::now() + SECOND).await;
            for message in from_fn(|| inbox.try_recv()) {
                counts[message.decode::<(usize, String)>()?.0] += 1;
            }
        }
        assert!(counts.iter().all(|count| (5..=8).contains(count)), "{counts:?}");
        assert_eq!(receiver.counters().protocol.delivery.duplicates, 0);
        Ok(())
    });
}

#[test]
fn a_monotonic_value_is_refused_for_its_size_but_not_for_a_dead_member() {
    run(async |simulation| {
        let [sender, healthy, dead] = start(&simulation).await?;
        let result =
            sender.send_bytes(healthy.id(), vec![0; 16 << 20].into(), &latest(&sender, 0)).await;
        assert!(matches!(result, Err(SendError::Command(CommandError::PayloadTooLarge { .. }))));

        simulation.network().kill(dead.id());
        sender.wait_until(MINUTE, |view| !view.is_connected(dead.id())).await?;
        for to in [dead.id(), healthy.id()] {
            for key in 0..=40 {
                assert_eq!(sender.send(to, &(), &latest(&sender, key)).await.is_ok(), key < 40);
            }
        }
        Ok(())
    });
}

#[test]
fn acknowledged_messages_still_overtake_a_backlog_of_calls_after_a_probe() {
    run(async |simulation| {
        let [sender, receiver] = start(&simulation).await?;
        let _inbox = receiver.inbox()?;
        let server = receiver.attach(Default::default()).await?;
        let mut calls = Vec::new();
        for _ in 0..50 {
            calls.push(sender.send_request::<_, ()>(server.id(), &payload(400), MINUTE).await?);
        }

        for _ in 0..3 {
            let began = Instant::now();
            sender.send_reliable(SendReliable::of(receiver.id(), &())?).await?;
            assert!(began.elapsed() < 5 * SECOND, "{:?}", began.elapsed());
        }
        Ok(())
    });
}
