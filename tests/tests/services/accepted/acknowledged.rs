//! Acknowledged messages beyond the budget wait, and neither a dead node nor a full mailbox blocks another.

use bytes::Bytes;
use futures_util::future::join_all;
use partisan_proto::CommandError;
use partisan_sim::services::Sweep;
use partisan_tokio::messaging::{Destination, SendReliable};
use partisan_tokio::process::SpawnOptions;
use partisan_tokio::settings::Config;
use partisan_tokio::testing::LocalCluster;
use partisan_tokio::{Node, SendError};
use tokio::time::{Instant, timeout};

use crate::support::{Outcome, SECOND, cluster_with, ms, pass};

/// Runs a test on four nodes whose budget is ten messages, by their number and then by their size.
fn run(test: impl AsyncFn(LocalCluster) -> Outcome + Sync) {
    for (messages, bytes) in [(10, 1 << 20), (1_000, 10_000)] {
        Sweep::new(0..3).once().run(async |simulation| -> Outcome {
            let mut config = Config::default();
            config.delivery.max_outstanding = messages;
            config.delivery.max_outstanding_bytes = bytes;
            test(cluster_with(&simulation, 4, config).await?).await
        });
    }
}

fn message(to: &Node, number: u8) -> SendReliable {
    SendReliable { ordered: true, ..SendReliable::new(to.id(), Bytes::from(vec![number; 1_000])) }
}

fn names(error: &SendError, receiver: &Node) -> bool {
    use CommandError::{TooManyOutstanding, TooManyOutstandingBytes};
    matches!(
        error,
        SendError::Command(TooManyOutstanding { node, .. } | TooManyOutstandingBytes { node, .. })
            if *node == receiver.id()
    )
}

#[test]
fn messages_with_dropped_handles_all_arrive_in_order() {
    run(async |cluster| {
        let (sender, receiver) = (cluster.node(0), cluster.node(1));
        let mut inbox = receiver.inbox()?;
        for number in 0..100 {
            drop(sender.begin_reliable(message(receiver, number)).await?);
        }
        let waiting = (100..125).map(|number| sender.begin_reliable(message(receiver, number)));
        assert!(join_all(waiting).await.iter().all(Result::is_ok));

        for number in 0..125 {
            assert_eq!(timeout(SECOND, inbox.recv()).await?.unwrap().payload[0], number);
        }
        Ok(())
    });
}

#[test]
fn dead_nodes_block_no_healthy_one_and_their_sends_fail_at_once() {
    run(async |cluster| {
        let (sender, healthy) = (cluster.node(0), cluster.node(1));
        let _inbox = healthy.inbox()?;
        for dead in [cluster.node(2), cluster.node(3)] {
            dead.abort().await;
            pass(10 * SECOND).await;
            let began = Instant::now();
            let error = loop {
                if let Err(error) = sender.begin_reliable(message(dead, 0)).await {
                    break error;
                }
            };
            assert!(names(&error, dead) && began.elapsed() < SECOND, "{error}");
        }

        let sends = (0..50).map(|number| sender.send_reliable(message(healthy, number)));
        assert!(timeout(5 * SECOND, join_all(sends)).await?.iter().all(Result::is_ok));
        Ok(())
    });
}

#[test]
fn a_small_message_does_not_overtake_a_large_one_that_waits() {
    run(async |cluster| {
        let (sender, receiver) = (cluster.node(0), cluster.node(1));
        let destination = Destination::name("nobody").unwrap();
        let large = SendReliable { destination, ..message(receiver, 0) };
        for _ in 0..10 {
            drop(sender.begin_reliable(large.clone()).await?);
        }

        let empty = SendReliable { expires: Some(ms(100)), payload: Bytes::new(), ..large.clone() };
        let (_, empty) = tokio::join!(biased; timeout(SECOND, sender.begin_reliable(large)), sender.begin_reliable(empty));
        assert!(names(&empty.unwrap_err(), receiver));
        Ok(())
    });
}

#[test]
fn full_mailboxes_pause_only_their_own_senders() {
    Sweep::new(0..3).run(async |simulation| -> Outcome {
        let mut config = Config::default();
        config.delivery.max_outstanding_bytes = 1 << 20;
        let cluster = cluster_with(&simulation, 2, config).await?;
        let (sender, receiver) = (cluster.node(0), cluster.node(1));
        let to = |name: &str, size| SendReliable {
            destination: Destination::name(name).unwrap(),
            ..SendReliable::new(receiver.id(), Bytes::from(vec![0; size]))
        };
        let mut unread = Vec::new();
        for name in ["jobs", "logs", "mail"] {
            unread.push(
                receiver
                    .attach(SpawnOptions::default().name(name.parse()?).mailbox(1, 1 << 20))
                    .await?,
            );
            while timeout(SECOND, sender.begin_reliable(to(name, 10_000))).await.is_ok() {}
        }
        let waiting =
            join_all(["jobs", "logs"].map(|name| sender.begin_reliable(to(name, 10_000))));

        let mut results = receiver.register("results")?;
        // Together they exceed the reserve, so most of them wait for the earlier ones.
        let sends = join_all((0..200).map(|_| sender.send_reliable(to("results", 1_000))));
        tokio::select! {
            biased;
            _ = waiting => panic!("a full mailbox has taken more"),
            sent = timeout(2 * SECOND, sends) => assert!(sent?.iter().all(Result::is_ok)),
        }
        assert_eq!(std::iter::from_fn(|| results.try_recv()).count(), 200);
        Ok(())
    });
}

#[test]
fn a_wait_ends_at_the_expiry_and_a_dropped_one_blocks_nobody() {
    run(async |cluster| {
        let (sender, receiver) = (cluster.node(0), cluster.node(1));
        let destination = Destination::name("late").unwrap();
        let to_late =
            |number| SendReliable { destination: destination.clone(), ..message(receiver, number) };
        for number in 0..10 {
            drop(sender.begin_reliable(to_late(number)).await?);
        }

        let hurried = SendReliable { expires: Some(ms(100)), ..to_late(10) };
        let error = timeout(SECOND, sender.begin_reliable(hurried)).await?.unwrap_err();
        assert!(names(&error, receiver), "{error}");
        assert!(timeout(ms(100), sender.begin_reliable(to_late(11))).await.is_err());

        let mut late = receiver.register("late")?;
        timeout(10 * SECOND, sender.send_reliable(to_late(12))).await??;
        let arrived = std::iter::from_fn(|| late.try_recv()).map(|it| it.payload[0]);
        assert!(arrived.eq((0..10).chain([12])));
        Ok(())
    });
}
