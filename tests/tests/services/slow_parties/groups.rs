//! Group messages while a member is stalled, has left or is dead.

use partisan_tokio::{Group, Node, Process, SendOptions, SpawnOptions};
use tokio::task::JoinHandle;
use tokio::time::timeout;

use super::{growth_of_traffic, run};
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
