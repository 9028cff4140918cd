//! A node that stops sends what it has accepted.

use bytes::Bytes;
use partisan_sim::services::Sweep;
use partisan_tokio::SendOptions;
use partisan_tokio::messaging::SendReliable;
use tokio::time::Instant;

use crate::support::{MINUTE, Outcome, SECOND, cluster, pass};

#[test]
fn plain_and_acknowledged_messages_arrive_over_a_slow_link() {
    for (is_reliable, count) in [(false, 500), (true, 200)] {
        Sweep::new(0..2).once().run(async |simulation| -> Outcome {
            let cluster = cluster(&simulation, 2).await?;
            let (sender, receiver) = (cluster.node(0), cluster.node(1));
            let mut inbox = receiver.inbox()?;
            simulation.network().slow(sender.id(), receiver.id(), Some(125_000));
            let payload = Bytes::from(vec![7; 10_000]);
            for _ in 0..count {
                match is_reliable {
                    true => drop(
                        sender
                            .begin_reliable(SendReliable::new(receiver.id(), payload.clone()))
                            .await?,
                    ),
                    false => sender.send(receiver.id(), &payload, &SendOptions::default()).await?,
                }
            }

            sender.shutdown().await;
            pass(MINUTE).await;
            assert_eq!(std::iter::from_fn(|| inbox.try_recv()).count(), count);
            assert!(sender.shutdown_report().unwrap().is_clean());
            Ok(())
        });
    }
}

#[test]
fn the_node_gives_up_on_a_silent_peer_and_reports_what_is_left() {
    Sweep::new(0..1).once().run(async |simulation| -> Outcome {
        let cluster = cluster(&simulation, 2).await?;
        let (sender, receiver) = (cluster.node(0), cluster.node(1));
        simulation.network().cut(sender.id(), receiver.id());
        drop(sender.begin_reliable(SendReliable::new(receiver.id(), Bytes::new())).await?);

        let began = Instant::now();
        sender.shutdown().await;
        assert!(began.elapsed() < 11 * SECOND, "{:?}", began.elapsed());
        assert_eq!(sender.shutdown_report().unwrap().unacknowledged_messages, 1);
        assert_eq!(sender.counters().reported_errors, 1);
        Ok(())
    });
}

#[test]
fn messages_that_expire_do_not_prolong_the_wait_for_a_dead_peer() {
    Sweep::new(0..1).once().run(async |simulation| -> Outcome {
        let cluster = cluster(&simulation, 2).await?;
        let (sender, receiver) = (cluster.node(0), cluster.node(1).id());
        cluster.kill(1).await;
        for _ in 0..120 {
            drop(sender.begin_reliable(SendReliable::new(receiver, Bytes::new())).await?);
            pass(SECOND).await;
        }

        let began = Instant::now();
        sender.shutdown().await;
        assert!(began.elapsed() < 6 * SECOND, "{:?}", began.elapsed());
        assert!(!sender.shutdown_report().unwrap().is_clean());
        Ok(())
    });
}
