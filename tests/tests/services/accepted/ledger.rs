//! What the ledger of losses counts beyond the random programs of `it/conservation`: faults of the network, and the
//! bounds of a starting node.

use std::sync::{Arc, Mutex};

use bytes::Bytes;
use partisan_sim::services::Sweep;
use partisan_tokio::calls::{Failure, RequestError};
use partisan_tokio::messaging::{Broadcast, Overflow};
use partisan_tokio::operations::LossCause;
use partisan_tokio::process::SpawnOptions;
use partisan_tokio::settings::Config;
use partisan_tokio::{CallError, CallOptions, Node, SendOptions};

use crate::support::{MINUTE, Outcome, SECOND, cluster, cluster_with, pass};

fn losses(node: &Node) -> Vec<(LossCause, u64)> {
    node.counters().losses.iter().filter(|(_, count)| *count > 0).collect()
}

#[test]
fn a_crash_of_a_peer_is_one_doubt_and_its_shutdown_is_no_fault() {
    Sweep::new(0..4).run(async |simulation| -> Outcome {
        let cluster = cluster(&simulation, 2).await?;
        let (sender, receiver) = (cluster.node(0), cluster.node(1));
        for _ in 0..10 {
            sender.send(receiver.id(), "text", &SendOptions::default()).await?;
        }

        let crashes = simulation.seed() % 2 == 0;
        if crashes {
            cluster.kill(1).await
        } else {
            _ = receiver.shutdown().await
        }
        pass(MINUTE).await;
        let cause = if crashes { LossCause::BrokenLane } else { LossCause::ClosedLane };
        assert_eq!(losses(sender), [(cause, 1)]);

        let line = |it: &&str| {
            it.starts_with("partisan_messages_lost_total{") && it.contains("cause=\"broken_lane\"")
        };
        let metrics = sender.metrics_text().await;
        assert!(metrics.lines().find(line).unwrap().ends_with(if crashes { " 1" } else { " 0" }));
        assert_eq!(sender.counters().named()["messages_lost"], u64::from(crashes));
        Ok(())
    });
}

#[test]
fn a_mailbox_that_is_dropped_counts_what_it_has_not_received() {
    Sweep::new(0..1).run(async |simulation| -> Outcome {
        let cluster = cluster(&simulation, 1).await?;
        let node = cluster.node(0);
        let mut mailbox = node.register("jobs")?;
        let options = SendOptions::default().destination("jobs")?;
        let send = async |count| {
            for _ in 0..count {
                node.send(node.id(), "job", &options).await.unwrap();
            }
        };

        // Two stay in the receiver's batch, and two in the shared queue.
        send(3).await;
        mailbox.recv().await;
        send(2).await;
        drop(mailbox);
        send(1).await;
        assert_eq!(losses(node), [(LossCause::NoReceiver, 1), (LossCause::Unhandled, 4)]);
        assert_eq!(node.counters().undeliverable, 5);
        Ok(())
    });
}

#[test]
fn a_subscriber_learns_of_the_broadcasts_that_its_starting_node_could_not_hold() {
    const COUNT: u64 = 140;
    Sweep::new(0..1).once().run(async |simulation| -> Outcome {
        let mut config = Config::default();
        config.processes.hold_until_started = true;
        let cluster = cluster_with(&simulation, 2, config).await?;
        let payload = Bytes::from(vec![0; 512 << 10]);
        for _ in 0..COUNT {
            cluster.node(0).broadcast_bytes("default", Bytes::new(), payload.clone()).await?;
        }
        pass(MINUTE).await;

        let mut broadcasts = cluster.node(1).broadcasts("default", Overflow::Wait)?;
        pass(SECOND).await;
        let (mut received, mut missed) = (0, 0);
        while let Some(broadcast) = broadcasts.try_recv() {
            match broadcast {
                Broadcast::Message(_) => received += 1,
                Broadcast::Missed(count) => missed += count,
            }
        }
        assert_eq!((received, missed), (128, COUNT - 128));
        assert_eq!(losses(cluster.node(1)), [(LossCause::BroadcastMissed, missed)]);
        Ok(())
    });
}

#[test]
fn broadcasts_without_a_subscriber_displace_no_held_message_and_are_no_fault() {
    Sweep::new(0..1).once().run(async |simulation| -> Outcome {
        let mut config = Config::default();
        config.processes.hold_until_started = true;
        let cluster = cluster_with(&simulation, 2, config).await?;
        let (sender, receiver) = (cluster.node(0), cluster.node(1));
        let payload = Bytes::from(vec![0; 512 << 10]);
        for _ in 0..60 {
            sender.broadcast_bytes("default", Bytes::new(), payload.clone()).await?;
        }
        pass(MINUTE).await;
        let options = SendOptions::default().destination("jobs")?;
        for _ in 0..100 {
            sender.send(receiver.id(), &payload, &options).await?;
        }
        pass(MINUTE).await;

        let mut jobs = receiver.register("jobs")?;
        for _ in 0..100 {
            jobs.recv().await.unwrap();
        }
        receiver.finish_startup();
        pass(SECOND).await;
        assert_eq!(losses(receiver), [(LossCause::NoSubscriber, 60)]);
        Ok(())
    });
}

#[test]
fn held_casts_to_several_functions_keep_the_order_of_their_key() {
    Sweep::new(0..2).run(async |simulation| -> Outcome {
        let mut config = Config::default();
        config.processes.hold_until_started = simulation.seed() == 0;
        config.processes.hold_messages_until_started = true;
        let cluster = cluster_with(&simulation, 2, config).await?;
        let (sender, receiver) = (cluster.node(0), cluster.node(1));
        let log = Arc::new(Mutex::new(Vec::new()));
        let register = |name| {
            let log = Arc::clone(&log);
            receiver.register_function(name, move |number: u32| {
                log.lock().unwrap().push(number);
                async { Ok::<_, ()>(()) }
            })
        };
        let cast = async |name, key, number: u32| {
            sender
                .rpc_cast(receiver.id(), name, &number, CallOptions::default().key(key))
                .await
                .unwrap();
            pass(SECOND).await;
        };

        cast("set", 7, 1).await;
        cast("delete", 7, 2).await;
        cast("set", 7, 3).await;
        sender.rpc_cast(receiver.id(), "set", &50_u32, CallOptions::default()).await?;
        pass(SECOND).await;
        register("set")?;
        cast("set", 7, 4).await;
        cast("set", 8, 100).await;
        if simulation.seed() == 1 {
            // This node holds no call to an unknown function, which would block the key.
            let unknown =
                sender.rpc::<_, ()>(receiver.id(), "gone", &(), CallOptions::default().key(7));
            assert!(matches!(
                unknown.await,
                Err(RequestError::Call(CallError::Failed(Failure::NoFunction)))
            ));
        }
        let options = CallOptions::default().key(7).timeout(MINUTE);
        let call = sender.rpc::<u32, ()>(receiver.id(), "set", &5, options);
        let (reply, registered) = tokio::join!(biased; call, async {
            pass(SECOND).await;
            register("delete")
        });
        reply.and(Ok(registered))??;
        assert_eq!(*log.lock().unwrap(), [1, 50, 100, 2, 3, 4, 5]);
        Ok(())
    });
}

#[test]
fn beyond_the_bound_the_cast_that_blocks_a_key_goes_and_the_others_keep_their_order() {
    Sweep::new(0..1).once().run(async |simulation| -> Outcome {
        let mut config = Config::default();
        config.processes.hold_until_started = true;
        let cluster = cluster_with(&simulation, 2, config).await?;
        let (sender, receiver) = (cluster.node(0), cluster.node(1));
        let log = Arc::new(Mutex::new(Vec::new()));
        let written = Arc::clone(&log);
        receiver.register_function("set", move |(number, _): (u32, Bytes)| {
            written.lock().unwrap().push(number);
            async { Ok::<_, ()>(()) }
        })?;

        let keyed = || CallOptions::default().key(7).timeout(MINUTE);
        sender.rpc_cast(receiver.id(), "unknown", &(), keyed()).await?;
        let padding = Bytes::from(vec![0; 1 << 20]);
        for number in 0..70_u32 {
            sender.rpc_cast(receiver.id(), "set", &(number, &padding), keyed()).await?;
        }
        pass(MINUTE).await;
        assert_eq!(*log.lock().unwrap(), Vec::from_iter(0..70));
        assert_eq!(losses(sender), [(LossCause::NoReceiver, 1)]);
        Ok(())
    });
}

#[test]
fn a_follower_of_a_group_loses_nothing_when_it_is_dropped_or_its_node_stops() {
    Sweep::new(0..4).run(async |simulation| -> Outcome {
        let cluster = cluster(&simulation, 1).await?;
        let node = cluster.node(0);
        let group = node.group("lobby").await?;
        let member = node.attach(SpawnOptions::default()).await?;
        for _ in 0..10 {
            let follower = group.follow().await?;
            group.join(member.id()).await?;
            drop(follower);
            group.leave(member.id()).await?;
        }

        let _follower = group.follow().await?;
        group.join(member.id()).await?;
        drop(member);
        node.shutdown().await;
        assert_eq!(losses(node), []);
        Ok(())
    });
}
