//! Group messages while a member is stalled, has left or is dead.

use partisan_proto::config::{ManagerConfig, OnDemandConfig, StaticConfig};
use partisan_tokio::process::{Process, SpawnOptions};
use partisan_tokio::settings::Config;
use partisan_tokio::{Group, Node, SendOptions};
use tokio::task::JoinHandle;
use tokio::time::{Instant, timeout};

use crate::support::small_queues::{growth_of_traffic, run, run_with};
use crate::support::{MILLISECOND, SECOND, pass};

async fn member(node: &Node, mailbox: usize) -> Process {
    let process = node.attach(SpawnOptions::default().mailbox(mailbox, 1 << 30)).await.unwrap();
    node.group("g").await.unwrap().join(process.id()).await.unwrap();
    process
}

/// Sends the numbers below `count`.
fn send(group: Group, count: u32) -> JoinHandle<()> {
    tokio::spawn(async move {
        for number in 0..count {
            group.send(&number).await.unwrap();
            pass(MILLISECOND).await;
        }
    })
}

#[test]
fn a_stalled_member_stops_blocking_its_group_when_it_leaves() {
    // The reader is either on the blocker's node, where they share a forwarder, or on the other
    // node.
    for (blocker, reader) in [(0, 0), (1, 1), (0, 1), (1, 0)] {
        run(2, async |_, cluster| {
            let there = cluster.node(blocker).group("g").await?;
            let blocker = member(cluster.node(blocker), 1).await;
            let mut reader = member(cluster.node(reader), 1 << 10).await;
            let group = cluster.node(0).group("g").await?;
            pass(2 * SECOND).await;

            let sender = send(group, 600);
            pass(5 * SECOND).await;
            assert!(!sender.is_finished());

            there.leave(blocker.id()).await?;
            timeout(2 * SECOND, sender).await??;
            for number in 0..600_u32 {
                let input = timeout(SECOND, reader.receive()).await?.ok_or("ended")?;
                assert_eq!(partisan_proto::types::read_whole(input.payload().unwrap()), Ok(number));
            }
            Ok(())
        });
    }
}

#[test]
fn a_forwarder_resumes_as_soon_as_a_member_has_capacity() {
    run(1, async |_, cluster| {
        let node = cluster.node(0);
        let count = 200;
        let mut slow = member(node, 1).await;
        let _fast = member(node, count).await;
        let group = node.group("g").await?;
        pass(SECOND).await;

        for number in 0..count {
            group.send(&number).await?;
        }
        pass(SECOND).await;

        // Virtual time advances only while all tasks wait, so this fails if the forwarder needs a
        // timer.
        let read = async {
            for _ in 0..count {
                slow.receive().await;
            }
        };
        Ok(timeout(MILLISECOND, read).await?)
    });
}

#[test]
fn a_dead_member_causes_no_flood_of_relays_and_is_reported_as_unconfirmed() {
    run(7, async |network, cluster| {
        let _members =
            (member(cluster.node(1), 1 << 10).await, member(cluster.node(2), 1 << 10).await);
        let group = cluster.node(0).group("g").await?;
        let dead = cluster.node(1).id();
        pass(2 * SECOND).await;

        let sender = tokio::spawn(async move {
            let mut is_reported = false;
            for _ in 0..500 {
                let outcome = group.send_with(&"x".repeat(1_000), &SendOptions::default()).await;
                is_reported |= outcome.unwrap().unconfirmed.contains(&dead);
                pass(10 * MILLISECOND).await;
            }
            is_reported
        });

        assert!(growth_of_traffic(&network, || network.kill(dead)).await < 2);
        assert!(timeout(SECOND, sender).await??);
        Ok(())
    });
}

#[test]
fn group_messages_are_relayed_when_only_the_direct_link_is_lost() {
    run(3, async |network, cluster| {
        let (from, to) = (cluster.node(0), cluster.node(1));
        let group = from.group("g").await?;
        let mut member = member(to, 1).await;
        pass(2 * SECOND).await;

        network.cut(from.id(), to.id());
        network.reset(from.id(), to.id());
        pass(SECOND / 10).await;
        assert!(!from.is_connected(to.id()));

        assert_eq!(timeout(SECOND / 10, group.send(&())).await??, 1);
        timeout(SECOND, member.receive()).await?.ok_or("ended")?;
        Ok(())
    });
}

/// The static manager with sessions on demand. Of three nodes, the second is the only neighbor of the
/// others.
fn line_with_sessions() -> Config {
    let manager = ManagerConfig::Static(StaticConfig::default());
    Config { manager, on_demand: OnDemandConfig::enabled(), ..Config::default() }
}

#[test]
fn a_burst_waits_for_a_session_on_demand_instead_of_overflowing_a_relay() {
    run_with(line_with_sessions(), 3, async |network, cluster| {
        let group = cluster.node(0).group("g").await?;
        let mut member = member(cluster.node(2), 1 << 10).await;
        pass(5 * SECOND).await;
        network.slow(cluster.node(1).id(), cluster.node(2).id(), Some(1_000_000));

        let message = "x".repeat(10_000);
        for _ in 0..200 {
            assert_eq!(group.send(&message).await?, 1);
        }

        for _ in 0..200 {
            timeout(SECOND, member.receive()).await?;
        }
        Ok(())
    });
}

#[test]
fn only_the_first_group_message_waits_for_a_node_that_cannot_be_dialed() {
    run_with(line_with_sessions(), 3, async |network, cluster| {
        let group = cluster.node(0).group("g").await?;
        let mut member = member(cluster.node(2), 1 << 10).await;
        pass(5 * SECOND).await;
        network.cut(cluster.node(0).id(), cluster.node(2).id());

        // With a deadline, half of it remains for the relay.
        let options = SendOptions::default().deadline(2 * SECOND);
        assert_eq!(timeout(2 * SECOND, group.send_with(&(), &options)).await??.sent, 1);
        assert_eq!(group.send(&()).await?, 1);

        for _ in 0..60 {
            pass(SECOND / 2).await;
            let began = Instant::now();
            assert_eq!(group.send(&()).await?, 1);
            assert!(began.elapsed() < SECOND / 2);
        }

        // The two first messages, and the 60 of the loop.
        for _ in 0..62 {
            timeout(SECOND, member.receive()).await?;
        }
        Ok(())
    });
}
