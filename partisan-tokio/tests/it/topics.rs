//! Topics, over loopback, and in virtual time where a test must wait.

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use partisan_proto::ExitReason;
use partisan_proto::messaging::interposition::{Passing, Verdict};
use partisan_proto::processes::topics::{TOPIC_SERVER, TopicRefusal};
use partisan_tokio::TopicEvent::{Message, Missed};
use partisan_tokio::messaging::ChannelId;
use partisan_tokio::process::{Process, SpawnOptions};
use partisan_tokio::settings::{Config, DriverConfig};
use partisan_tokio::testing::{LocalCluster, SimulatedNetwork};
use partisan_tokio::{Node, SendOptions, Topic, TopicError, TopicEvent, WhenFull};
use tokio::time::timeout;

use crate::support::proxy::Cut;
use crate::support::{
    DEADLINE, behind_proxy, contact, driver, eventually, joined, pair, pair_of, pair_with, pass,
    settings, simulated, soon,
};

const SECOND: Duration = Duration::from_secs(1);

#[tokio::test]
async fn publications_to_many_topics_in_turn_keep_their_order() {
    let (a, b) = pair().await;
    let mut topics = Vec::new();
    let mut readers = Vec::new();
    for name in (0..20).map(|number| format!("topic {number}")) {
        topics.push(a.topic::<(u32, String)>(&name).await.unwrap());
        let here = b.topic::<(u32, String)>(&name).await.unwrap();
        let mut subscriber =
            here.subscribe_with(WhenFull::Wait, SpawnOptions::default()).await.unwrap();
        readers.push(tokio::spawn(async move {
            for number in 0..200 {
                assert_eq!(
                    soon(subscriber.recv()).await,
                    Some(Message((number, "x".repeat(2_000))))
                );
            }
        }));
    }

    for number in 0..200 {
        for topic in &topics {
            topic.publish(&(number, "x".repeat(2_000))).await.unwrap();
        }
    }

    for reader in readers {
        reader.await.unwrap();
    }
    tokio::join!(a.shutdown(), b.shutdown());
}

/// Two nodes whose reads are so short that a few hundred publications are a backlog.
async fn pair_with_short_reads() -> (Node, Node) {
    pair_with(DriverConfig { read_chunk: 4 << 10, ..driver() }).await
}

/// Subscribes a new process of `to` to each topic, and returns it with the handles of `from`.
async fn process_fed_by(names: &[&str], from: &Node, to: &Node) -> (Process, Vec<Topic<u32>>) {
    let mut process = to.attach(SpawnOptions::default()).await.unwrap();
    let mut topics = Vec::new();
    for name in names {
        to.topic::<u32>(name).await.unwrap().feed(process.id(), WhenFull::Miss).await.unwrap();
        // Only the first publication of a feed has to pass through the forwarder's process.
        let topic = from.topic(name).await.unwrap();
        topic.publish(&0).await.unwrap();
        soon(process.receive()).await.unwrap();
        topics.push(topic);
    }
    (process, topics)
}

#[tokio::test]
async fn without_a_backlog_publications_to_two_topics_arrive_in_their_order() {
    let (a, b) = pair().await;
    let (mut process, topics) = process_fed_by(&["x", "y"], &a, &b).await;

    for (topic, number) in topics.iter().rev().cycle().zip(1..=4) {
        topic.publish(&number).await.unwrap();
    }
    for number in 1..=4 {
        let input = soon(process.receive()).await.unwrap();
        assert_eq!(
            TopicEvent::<u32>::read_unnamed(input.payload().unwrap()),
            Some(Message(number))
        );
    }
    tokio::join!(a.shutdown(), b.shutdown());
}

#[tokio::test]
async fn a_backlog_is_merged_between_plain_messages_and_a_tiny_mailbox_counts_its_losses() {
    const COUNT: u32 = 200;
    let (a, b) = pair_with_short_reads().await;
    let (mut process, mut topics) = process_fed_by(&["fed"], &a, &b).await;
    let tiny = SpawnOptions::default().mailbox(2, 1 << 20);
    let stalled = b.topic::<u32>("stalled").await.unwrap();
    let mut stalled = stalled.subscribe_with(WhenFull::Miss, tiny).await.unwrap();
    topics.push(a.topic("stalled").await.unwrap());

    for number in 1..=COUNT {
        for topic in &topics {
            topic.publish(&number).await.unwrap();
        }
        if number % 5 == 0 {
            a.send_to(process.id(), "plain", &SendOptions::default()).await.unwrap();
        }
    }

    let mut inputs = Vec::new();
    for number in 1..=COUNT {
        let plain = (number % 5 == 0).then_some(None);
        for expected in [Some(Message(number))].into_iter().chain(plain) {
            let input = soon(process.receive()).await.unwrap();
            assert_eq!(TopicEvent::read_unnamed(input.payload().unwrap()), expected);
            inputs.push(input);
        }
    }
    // In a merged buffer, only the 31 bytes of a record's head separate two publications.
    let ranges = Vec::from_iter(inputs.iter().map(|it| it.payload().unwrap().as_ptr_range()));
    assert!(ranges.windows(2).any(|pair| pair[0].end.addr() + 31 == pair[1].start.addr()));

    let mut seen = 0;
    while seen < COUNT {
        seen += match soon(stalled.recv()).await {
            Some(Message(number)) if number == seen + 1 => 1,
            Some(Missed(count)) => count as u32,
            other => panic!("{other:?} after {seen}"),
        };
    }
    assert_eq!(seen, COUNT);
    tokio::join!(a.shutdown(), b.shutdown());
}

#[tokio::test]
async fn messages_that_look_like_interleaved_publications_are_not_merged() {
    let (a, b) = pair_with_short_reads().await;
    let mut processes = Vec::new();
    for _ in 0..2 {
        processes.push(b.attach(SpawnOptions::default()).await.unwrap());
    }
    let payload = |number| [&[0x70; 31], &b"\xffte\x01\x9d\xc4\xe7\xb1"[..], &[number]].concat();

    for number in 0..200 {
        for process in &processes {
            let options = SendOptions::default();
            a.send_bytes_to(process.id(), payload(number).into(), &options).await.unwrap();
        }
    }
    for process in &mut processes {
        for number in 0..200 {
            assert_eq!(
                soon(process.receive()).await.unwrap().payload().unwrap()[..],
                payload(number)
            );
        }
    }
    tokio::join!(a.shutdown(), b.shutdown());
}

/// The copies fill the send queue, so some of them wait.
#[tokio::test]
async fn long_publications_arrive_whole_on_both_nodes_and_interposers_see_them_whole() {
    const LENGTH: usize = 600_000;
    let (a, b) = pair().await;
    let topic = a.topic::<String>("t").await.unwrap();
    let remote = b.topic::<String>("t").await.unwrap().subscribe().await.unwrap();
    let mut subscribers = [remote, topic.subscribe().await.unwrap()];
    let texts = ["a", "b", "c", "d"].map(|letter| letter.repeat(LENGTH));
    let seen = Arc::new(AtomicUsize::new(0));

    for _ in 0..2 {
        for text in &texts {
            topic.publish(text).await.unwrap();
        }
        for subscriber in &mut subscribers {
            for text in &texts {
                assert!(soon(subscriber.recv()).await == Some(Message(text.clone())));
            }
        }

        let seen = Arc::clone(&seen);
        a.interpose("counts", move |passing: &Passing<'_>| {
            seen.fetch_add(usize::from(passing.payload.len() > LENGTH), Relaxed);
            Verdict::Pass
        });
    }
    assert_eq!(seen.load(Relaxed), texts.len());
    tokio::join!(a.shutdown(), b.shutdown());
}

/// The small mailbox is often full, so delivery keeps switching between the connection tasks and
/// the forwarder.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn connections_and_a_forwarder_on_different_threads_lose_and_reorder_nothing() {
    const BURSTS: u32 = 100;
    let (a, b) = pair().await;
    let local = b.topic::<(usize, u32)>("t").await.unwrap();
    let small = SpawnOptions::default().mailbox(6, 1 << 20);
    let mut subscriber = local.subscribe_with(WhenFull::Wait, small).await.unwrap();
    let remote = a.topic("t").await.unwrap();
    let topics = [remote.clone().on(a.channel("bulk").unwrap()).unwrap(), remote, local];

    let mut next = [0; 3];
    for length in (0..BURSTS).map(|burst| 1 + burst % 7) {
        for (feed, topic) in topics.iter().cloned().enumerate() {
            let numbers = next[feed]..next[feed] + length;
            tokio::spawn(async move {
                for number in numbers {
                    topic.publish(&(feed, number)).await.unwrap();
                    tokio::task::yield_now().await;
                }
            });
        }
        for _ in 0..3 * length {
            let event = soon(subscriber.recv()).await;
            let Some(Message((feed, number))) = event else { panic!("{event:?}") };
            assert_eq!(number, next[feed]);
            next[feed] += 1;
        }
    }
    tokio::join!(a.shutdown(), b.shutdown());
}

#[tokio::test]
async fn publications_right_after_a_subscription_arrive_in_order() {
    let (a, b) = pair().await;
    let bulk = a.channel("bulk").unwrap();
    for name in ["", "any text, even ünï\n", "_"] {
        let there = a.topic::<u32>(name).await.unwrap().on(bulk).unwrap();
        let here = b.topic::<u32>(name).await.unwrap();
        let mut subscribers = [here.subscribe().await.unwrap(), there.subscribe().await.unwrap()];
        for number in 0..200 {
            there.publish(&number).await.unwrap();
        }
        for subscriber in &mut subscribers {
            for number in 0..200 {
                assert_eq!(soon(subscriber.recv()).await, Some(Message(number)));
            }
        }
        assert_eq!((a.groups().await, b.topic_counts().nodes), (Ok(vec![]), 1));
    }

    eventually(|| a.topic_counts().topics == 0 && b.topic_counts().subscribers == 0).await;
    tokio::join!(a.shutdown(), b.shutdown());
}

#[tokio::test]
async fn a_process_can_subscribe_and_invalid_input_is_rejected() {
    let (a, b) = pair().await;
    let there = a.topic("t").await.unwrap();
    let here = b.topic::<String>("t").await.unwrap();
    let mut process = b.attach(SpawnOptions::default()).await.unwrap();
    here.feed(process.id(), WhenFull::Miss).await.unwrap();

    let refused = |refusal| Some(TopicError::Refused(refusal));
    let far = there.feed(process.id(), WhenFull::Miss).await;
    assert_eq!(far.err(), refused(TopicRefusal::NotHere(process.id())));
    assert_eq!(
        a.topic::<()>(&"x".repeat(256)).await.err(),
        refused(TopicRefusal::NameTooLong(256))
    );
    let long = there.publish(&"x".repeat(1 << 20)).await;
    // The encoding adds a length prefix of 3 bytes.
    assert_eq!(long.err(), refused(TopicRefusal::MessageTooLong((1 << 20) + 3)));
    assert!(there.clone().on(ChannelId(99)).is_err());

    there.publish(&"hello".to_owned()).await.unwrap();
    let input = soon(process.receive()).await.unwrap();
    let event = TopicEvent::read(input.payload().unwrap());
    assert_eq!(event, Some(("t", Message("hello".to_owned()))));

    here.unsubscribe(process.id()).await.unwrap();
    eventually(|| a.topic_counts().topics == 0).await;
    tokio::join!(a.shutdown(), b.shutdown());
}

#[tokio::test]
async fn a_stalled_subscriber_blocks_nobody_and_learns_how_many_messages_it_missed() {
    let (a, b) = pair().await;
    let there = a.topic::<u32>("t").await.unwrap();
    let here = b.topic::<u32>("t").await.unwrap();
    let small = SpawnOptions::default().mailbox(2, 1 << 20);
    let mut stuck = here.subscribe_with(WhenFull::Miss, small).await.unwrap();
    let mut reader = here.subscribe().await.unwrap();

    for number in 0..100 {
        there.publish(&number).await.unwrap();
        assert_eq!(soon(reader.recv()).await, Some(Message(number)));
    }

    // The mailbox holds 2 of the 100 messages.
    for event in [Message(0), Message(1), Missed(98)] {
        assert_eq!(soon(stuck.recv()).await, Some(event));
    }

    tokio::join!(a.shutdown(), b.shutdown());
    assert_eq!(soon(reader.recv()).await, None);
}

#[tokio::test(start_paused = true)]
async fn a_subscriber_can_apply_backpressure_to_the_publishers_of_its_topic() {
    let network = Some(SimulatedNetwork::new(1));
    let driver = DriverConfig { network, mailbox_messages: 16, ..DriverConfig::default() };
    let cluster = joined(2, driver).await;
    // Node 0 publishes, and node 1 subscribes.
    let topic = async |node, name| cluster.node(node).topic::<u32>(name).await.unwrap();
    let slow = topic(0, "slow").await;
    let other = topic(0, "other").await;
    let options = SpawnOptions::default();
    let mut waiting = topic(1, "slow").await.subscribe_with(WhenFull::Wait, options).await.unwrap();
    let mut reader = topic(1, "other").await.subscribe().await.unwrap();

    let mut sent = 0;
    while timeout(5 * SECOND, slow.publish(&sent)).await.is_ok() {
        sent += 1;
        assert!(sent < 1_000, "the publisher never waits");
        pass(Duration::from_millis(50)).await;
    }

    other.publish(&7).await.unwrap();
    assert_eq!(soon(reader.recv()).await, Some(Message(7)));

    for number in 0..sent {
        assert_eq!(soon(waiting.recv()).await, Some(Message(number)));
    }
    assert_eq!(
        soon(waiting.recv()).await,
        Some(Missed(1)),
        "the canceled publish counts as missed"
    );
}

#[tokio::test(start_paused = true)]
async fn nodes_without_topics_and_nodes_that_stop_leave_no_gap() {
    // Node 0 subscribes, node 1 publishes and stops, and node 2 never uses topics.
    let cluster = simulated(1, 3, Config::default()).await;
    cluster.join_all(DEADLINE).await.unwrap();
    let mut subscriber =
        cluster.node(0).topic::<u32>("t").await.unwrap().subscribe().await.unwrap();

    cluster.node(1).topic("t").await.unwrap().publish(&1_u32).await.unwrap();
    cluster.node(1).shutdown().await;

    assert_eq!(soon(subscriber.recv()).await, Some(Message(1)));
    assert_eq!(timeout(30 * SECOND, subscriber.recv()).await.ok(), None);
    assert_eq!(cluster.node(0).topic_counts().nodes, 0);
}

#[tokio::test(start_paused = true)]
async fn a_graceful_restart_with_stored_state_causes_no_gap() {
    let driver = DriverConfig { network: Some(SimulatedNetwork::new(1)), ..Default::default() };
    let cluster = LocalCluster::builder(2).driver(driver).state_dir("state");
    let mut cluster = cluster.start().await.unwrap();
    let mut subscriber =
        cluster.node(0).topic::<u32>("t").await.unwrap().subscribe().await.unwrap();

    for number in 0..3 {
        cluster.join_all(DEADLINE).await.unwrap();
        cluster.node(1).topic("t").await.unwrap().publish(&number).await.unwrap();
        assert_eq!(soon(subscriber.recv()).await, Some(Message(number)));
        assert_eq!(timeout(30 * SECOND, subscriber.recv()).await.ok(), None);
        cluster.node(1).shutdown().await;
        cluster.restart(1).await.unwrap();
    }
}

#[tokio::test]
async fn a_graceful_shutdown_causes_a_gap_if_an_unseen_incarnation_ran_afterwards() {
    let directory = tempfile::tempdir().unwrap();
    let stored = settings("b@127.0.0.1").state_dir(directory.path());
    let (a, b) = pair_of(settings("a@127.0.0.1"), stored.clone()).await;
    let mut subscriber = a.topic::<u32>("t").await.unwrap().subscribe().await.unwrap();
    b.topic("t").await.unwrap().publish(&0_u32).await.unwrap();
    assert_eq!(soon(subscriber.recv()).await, Some(Message(0)));
    b.shutdown().await;

    // `a` never sees this incarnation, because it belongs to another cluster.
    let mut apart = stored.clone();
    apart.config.cluster = "apart".parse().unwrap();
    Node::start(apart).await.unwrap().shutdown().await;

    let b = Node::start(stored).await.unwrap();
    b.sync_join(contact(&a), DEADLINE).await.unwrap();
    assert_eq!(soon(subscriber.recv()).await, Some(TopicEvent::Gap));
    tokio::join!(a.shutdown(), b.shutdown());
}

#[tokio::test]
async fn killing_the_topic_server_stops_its_forwarders_and_topics_work_again() {
    let (a, b) = pair().await;
    let there = a.topic::<u32>("t").await.unwrap();
    let mut subscriber = b.topic::<u32>("t").await.unwrap().subscribe().await.unwrap();
    b.group("room").await.unwrap().join(subscriber.id()).await.unwrap();
    let before = b.processes().len();

    b.exit(b.whereis(TOPIC_SERVER).unwrap(), ExitReason::Kill).await.unwrap();
    assert_eq!(soon(subscriber.recv()).await, None);
    // The server, the forwarder and the subscriber.
    eventually(|| b.processes().len() == before - 3 && b.group_counts().members == 0).await;

    let mut subscriber = b.topic::<u32>("t").await.unwrap().subscribe().await.unwrap();
    there.publish(&7).await.unwrap();
    assert_eq!(soon(subscriber.recv()).await, Some(Message(7)));
    tokio::join!(a.shutdown(), b.shutdown());
}

#[tokio::test]
async fn a_task_that_publishes_to_nobody_lets_other_tasks_run() {
    let (a, b) = pair().await;
    let topic = a.topic::<u32>("t").await.unwrap();
    topic.publish(&0).await.unwrap();

    // The runtime has one thread, so this task runs only if `publish` yields.
    let other = tokio::spawn(async {});
    for number in 0..1_000 {
        topic.publish(&number).await.unwrap();
    }
    assert!(other.is_finished());
    tokio::join!(a.shutdown(), b.shutdown());
}

#[tokio::test]
async fn a_node_that_uses_topics_shuts_down_gracefully_when_its_last_handle_is_dropped() {
    let (a, b) = pair().await;
    let mut subscriber = a.topic::<u32>("t").await.unwrap().subscribe().await.unwrap();
    let topic = b.topic::<u32>("t").await.unwrap();
    let own = topic.subscribe().await.unwrap();

    // `topic` and `own` outlive the node's handle.
    drop(b);
    topic.publish(&1).await.unwrap();
    assert_eq!(soon(subscriber.recv()).await, Some(Message(1)));

    drop((topic, own));
    eventually(|| a.peers().is_empty() && a.topic_counts().nodes == 0).await;
    a.shutdown().await;
}

#[tokio::test]
async fn a_peer_with_stalled_connections_blocks_neither_publishing_nor_subscribing() {
    let mut config = crate::support::config();
    config.connections.keep_alive.idle_timeout = 10 * DEADLINE;
    let (a, proxy) = behind_proxy(settings("a@127.0.0.1").config(config.clone())).await;
    let b = Node::start(settings("b@127.0.0.1").listen([]).config(config)).await.unwrap();
    b.sync_join(contact(&a), DEADLINE).await.unwrap();
    let topic = a.topic::<String>("t").await.unwrap();
    let mut here = topic.subscribe().await.unwrap();
    let mut there = b.topic::<String>("t").await.unwrap().subscribe().await.unwrap();

    // Publish until the remote subscription is known to work.
    while timeout(SECOND / 10, there.recv()).await.is_err() {
        topic.publish(&String::new()).await.unwrap();
        soon(here.recv()).await;
    }

    proxy.cut(Cut { there: true, back: true });
    // Publish more than the socket buffers can hold.
    let text = "x".repeat(1 << 19);
    for _ in 0..64 {
        soon(topic.publish(&text)).await.unwrap();
        assert!(matches!(soon(here.recv()).await, Some(Message(_))));
    }

    soon(a.topic::<()>("new").await.unwrap().subscribe()).await.unwrap();
    assert!(a.is_connected(b.id()));
}

#[tokio::test]
async fn try_recv_takes_the_queued_events_without_waiting() {
    let (a, b) = pair().await;
    let mut subscriber = b.topic::<u32>("numbers").await.unwrap().subscribe().await.unwrap();
    let topic = a.topic::<u32>("numbers").await.unwrap();
    assert_eq!(subscriber.try_recv(), None);

    for number in 0..1_000 {
        topic.publish(&number).await.unwrap();
    }
    for number in 0..1_000 {
        let event = match subscriber.try_recv() {
            Some(event) => Some(event),
            None => soon(subscriber.recv()).await,
        };
        assert_eq!(event, Some(Message(number)));
    }
    assert_eq!(subscriber.try_recv(), None);
}

#[tokio::test(start_paused = true)]
async fn try_recv_reports_a_loss_and_survives_the_end_of_its_subscription() {
    let cluster = simulated(1, 1, Config::default()).await;
    let topic = cluster.node(0).topic::<u32>("numbers").await.unwrap();
    let small = SpawnOptions::default().mailbox(2, 1 << 20);
    let mut subscriber = topic.subscribe_with(WhenFull::Miss, small).await.unwrap();
    for number in 0..5 {
        topic.publish(&number).await.unwrap();
    }

    let mut events = Vec::new();
    for _ in 0..2 {
        pass(SECOND).await;
        events.extend(std::iter::from_fn(|| subscriber.try_recv()));
    }
    assert_eq!(events, [Message(0), Message(1), Missed(3)]);

    cluster.node(0).shutdown().await;
    assert_eq!(subscriber.try_recv(), None);
    assert_eq!(subscriber.recv().await, None);
}
