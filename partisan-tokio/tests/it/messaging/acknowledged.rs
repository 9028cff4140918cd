//! Reliable messages between real nodes.

use std::time::Duration;

use crate::support::{DEADLINE, config, driver, pair_of, pass, settings, soon};
use bytes::Bytes;
use partisan_proto::{ChannelOptions, SendReliable};
use partisan_tokio::membership::CommandError;
use partisan_tokio::messaging::{Destination, LabelId, LabelName};
use partisan_tokio::settings::{ChannelName, Channels, DriverConfig};
use partisan_tokio::testing::{LocalCluster, SimulatedNetwork};
use partisan_tokio::{Node, NodeError, SendError, SendOptions, Settings};

fn label() -> LabelName {
    LabelName::new("talk").unwrap()
}

fn labelled(name: &str) -> Settings {
    let mut config = config();
    config.delivery.labels = vec![label()];
    settings(name).config(config)
}

fn message(to: &Node, number: u32) -> SendReliable {
    SendReliable::new(to.id(), Bytes::copy_from_slice(&number.to_be_bytes()))
}

/// Receives `count` messages, and returns the number that each one carries.
async fn numbers(inbox: &mut partisan_tokio::Mailbox, count: u32) -> Vec<u32> {
    let mut got = Vec::new();
    for _ in 0..count {
        let message = soon(inbox.recv()).await.unwrap();
        got.push(u32::from_be_bytes(message.payload[..].try_into().unwrap()));
    }
    got
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reliable_messages_arrive_once_even_if_connections_are_lost() {
    let (a, b) = pair_of(labelled("a@127.0.0.1"), labelled("b@127.0.0.1")).await;
    let mut inbox = b.inbox().unwrap();
    let sending: Vec<_> = (0..200).map(|number| (a.clone(), message(&b, number))).collect();
    let sent: Vec<_> = sending
        .into_iter()
        .map(|(a, message)| tokio::spawn(async move { a.send_reliable(message).await }))
        .collect();

    for _ in 0..3 {
        // An error means that the nodes are not connected at the moment, so there is nothing to
        // close.
        let _ = a.disconnect(b.id()).await;
        a.wait_until(DEADLINE, |view| view.is_fully_connected(b.id())).await.unwrap();
    }

    for sent in sent {
        soon(sent).await.unwrap().unwrap();
    }
    let mut got = numbers(&mut inbox, 200).await;
    got.sort_unstable();
    assert_eq!(got, (0..200).collect::<Vec<_>>());
    assert_eq!(inbox.try_recv(), None, "none comes twice");
}

#[tokio::test]
async fn one_task_can_have_many_reliable_messages_in_flight_and_await_each() {
    let mut here = labelled("a@127.0.0.1");
    here.config.delivery.max_outstanding = 1_000;
    let (a, b) = pair_of(here, labelled("b@127.0.0.1")).await;
    let mut inbox = b.inbox().unwrap();
    let ordered = |number| SendReliable { ordered: true, ..message(&b, number) };
    let mut begun = Vec::new();
    for number in 0..1_000 {
        begun.push(soon(a.begin_reliable(ordered(number))).await.unwrap());
    }
    // Nobody awaits the first half, but those messages still arrive.
    for delivery in begun.split_off(500) {
        soon(delivery).await.unwrap();
    }
    drop(begun);
    assert_eq!(numbers(&mut inbox, 1_000).await, (0..1_000).collect::<Vec<_>>());

    let unknown = SendReliable { label: Some(LabelId::from_u64(1)), ..message(&b, 0) };
    let refused = soon(soon(a.begin_reliable(unknown)).await.unwrap()).await.unwrap_err();
    assert!(matches!(refused, SendError::Command(CommandError::UnknownLabel(_))), "{refused}");
    b.shutdown().await;
    let waiting = soon(a.begin_reliable(message(&b, 0))).await.unwrap();
    a.shutdown().await;
    assert!(soon(waiting).await.is_err(), "it ends with the node");
    assert_eq!(a.begin_reliable(message(&b, 0)).await.unwrap_err(), SendError::Stopped);
}

#[tokio::test]
async fn a_command_takes_effect_after_earlier_reliable_sends_of_its_task() {
    let (a, b) = pair_of(labelled("a@127.0.0.1"), labelled("b@127.0.0.1")).await;
    let mut inbox = b.inbox().unwrap();
    let label = LabelId::of(&label());
    let nothing = a.causal_past(label).await.unwrap();
    let causal = |number| SendReliable { label: Some(label), ..message(&b, number) };

    drop(a.begin_reliable(causal(0)).await.unwrap());
    assert_ne!(a.causal_past(label).await.unwrap(), nothing);

    for number in 1..10 {
        drop(a.begin_reliable(causal(number)).await.unwrap());
    }
    a.shutdown().await;
    assert_eq!(numbers(&mut inbox, 10).await, (0..10).collect::<Vec<_>>());
}

#[tokio::test]
async fn thousands_of_messages_for_a_full_mailbox_do_not_delay_those_for_another() {
    let small = DriverConfig { mailbox_messages: 100, ..driver() };
    let (a, b) = pair_of(labelled("a@127.0.0.1"), labelled("b@127.0.0.1").driver(small)).await;
    let mut inbox = b.inbox().unwrap();
    let mut unread = b.register("unread").unwrap();
    let destination = Destination::name("unread").unwrap();

    for round in 0..60 {
        let mut begun = Vec::new();
        let sent = round * 50..(round + 1) * 50;
        for number in sent.clone() {
            let waits = SendReliable { destination: destination.clone(), ..message(&b, number) };
            drop(soon(a.begin_reliable(waits)).await.unwrap());
            begun.push(soon(a.begin_reliable(message(&b, number))).await.unwrap());
        }
        for delivery in begun {
            soon(delivery).await.unwrap();
        }
        let mut got = numbers(&mut inbox, 50).await;
        got.sort_unstable();
        assert!(got.into_iter().eq(sent));
    }

    // None of the 60 rounds of 50 messages for the full mailbox is lost.
    let mut got = numbers(&mut unread, 3_000).await;
    got.sort_unstable();
    assert!(got.into_iter().eq(0..3_000));
}

#[tokio::test]
#[ignore = "long tier"]
async fn a_monotonic_channel_delivers_the_last_message_and_never_an_older_one() {
    let monotonic = |name: &str| {
        let mut config = config();
        let options = ChannelOptions { monotonic: true, ..ChannelOptions::lanes(2) };
        config.channels = Channels::new([(ChannelName::new("state").unwrap(), options)]).unwrap();
        settings(name).config(config)
    };
    let (a, b) = pair_of(monotonic("a@127.0.0.1"), monotonic("b@127.0.0.1")).await;
    let mut inbox = b.inbox().unwrap();
    let options = SendOptions::default().channel(a.channel("state").unwrap());

    for number in 0..20_000_u32 {
        let payload = Bytes::copy_from_slice(&number.to_be_bytes());
        a.send_bytes(b.id(), payload, &options).await.unwrap();
    }

    let mut last = None;
    while last != Some(19_999) {
        let next = numbers(&mut inbox, 1).await.pop();
        assert!(next > last, "{next:?} after {last:?}");
        last = next;
    }

    let refused = a.try_send_bytes(b.id(), &Bytes::new(), &options).unwrap_err();
    assert!(matches!(refused, SendError::Command(CommandError::NotSupported(_))), "{refused}");
}

#[tokio::test]
async fn a_label_is_found_by_its_name() {
    let node = Node::start(labelled("a@127.0.0.1")).await.unwrap();
    assert_eq!(node.label("talk"), Ok(LabelId::of(&label())));
    let unknown = node.label("tolk").unwrap_err();
    assert_eq!(unknown, NodeError::UnknownLabel("tolk".into()));
    assert!(unknown.to_string().contains("`tolk`"), "{unknown}");
}

#[tokio::test]
async fn ordered_messages_arrive_once_and_in_order_even_if_connections_are_lost() {
    let (a, b) = pair_of(labelled("a@127.0.0.1"), labelled("b@127.0.0.1")).await;
    let mut inbox = b.inbox().unwrap();

    let mut sent = Vec::new();
    for number in 0..200_u32 {
        // Each message is sent twice, as by an application that does not know whether the first one
        // arrived.
        for _ in 0..2 {
            let key = Some(1);
            let id = Some(u128::from(number));
            let message = SendReliable { ordered: true, key, id, ..message(&b, number) };
            let a = a.clone();
            let mut sending = Box::pin(async move { a.send_reliable(message).await });
            // Polled once, so that the messages are sent in this order.
            let asked =
                std::future::poll_fn(|cx| std::task::Poll::Ready(sending.as_mut().poll(cx)));
            assert!(asked.await.is_pending());
            sent.push(tokio::spawn(sending));
        }
        if number % 50 == 25 {
            let _ = a.disconnect(b.id()).await;
        }
    }

    for sent in sent {
        soon(sent).await.unwrap().unwrap();
    }
    assert_eq!(numbers(&mut inbox, 200).await, (0..200).collect::<Vec<_>>());
    assert!(inbox.try_recv().is_none());
}

async fn simulated_pair(network: &SimulatedNetwork) -> LocalCluster {
    let mut config = partisan_tokio::settings::Config::default();
    config.delivery.labels = vec![label()];
    let network = Some(network.clone());
    let driver = DriverConfig { network, mailbox_messages: 64, ..DriverConfig::default() };
    let cluster = LocalCluster::builder(2).config(config).driver(driver).start().await.unwrap();
    cluster.join_all(DEADLINE).await.unwrap();
    cluster
}

#[tokio::test(start_paused = true)]
async fn messages_wait_for_a_name_that_is_registered_after_a_restart() {
    let mut cluster = simulated_pair(&SimulatedNetwork::new(1)).await;

    cluster.kill(1).await;
    let mut handles = Vec::new();
    for number in 0..20 {
        let destination = Destination::name("orders").unwrap();
        let send = SendReliable { destination, ordered: true, ..message(cluster.node(1), number) };
        handles.push(cluster.node(0).begin_reliable(send).await.unwrap());
    }

    cluster.restart(1).await.unwrap();
    cluster.join_all(DEADLINE).await.unwrap();
    pass(Duration::from_millis(200)).await;

    let mut orders = cluster.node(1).register("orders").unwrap();
    assert!(numbers(&mut orders, 20).await.into_iter().eq(0..20));
    for handle in handles {
        handle.await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn a_reliable_send_to_an_exited_process_fails_with_no_receiver() {
    let cluster = simulated_pair(&SimulatedNetwork::new(1)).await;
    let receiver = cluster.node(1);
    let process = receiver.spawn(|mut process| async move { _ = process.receive().await });
    let destination = Destination::of(&process.await.unwrap().into());
    let send = SendReliable { destination, ..message(receiver, 1) };
    // The process exits on this first message.
    cluster.node(0).send_reliable(send.clone()).await.unwrap();
    pass(Duration::from_secs(1)).await;

    for sender in cluster.nodes() {
        let failed = sender.send_reliable(send.clone()).await;
        assert_eq!(failed, Err(CommandError::NoReceiver(receiver.id()).into()));
    }
}

#[tokio::test(start_paused = true)]
async fn an_unopened_inbox_retains_every_message_that_it_acknowledges() {
    let cluster = simulated_pair(&SimulatedNetwork::new(1)).await;
    pass(Duration::from_secs(61)).await;

    let mut handles = Vec::new();
    for number in 0..1_500 {
        let expires = Some(Duration::from_secs(2));
        let send = SendReliable { expires, ..message(cluster.node(1), number) };
        handles.push(cluster.node(0).begin_reliable(send).await.unwrap());
    }

    let mut acknowledged = 0;
    for handle in handles {
        acknowledged += usize::from(handle.await.is_ok());
    }

    let mut inbox = cluster.node(1).inbox().unwrap();
    assert_eq!(std::iter::from_fn(|| inbox.try_recv()).count(), acknowledged);
    // The inbox has a capacity of 64.
    assert!((64..1_500).contains(&acknowledged), "{acknowledged}");
}

#[tokio::test(start_paused = true)]
async fn causal_delivery_resumes_after_a_partition_that_outlasts_message_expiry() {
    let network = SimulatedNetwork::new(1);
    let cluster = simulated_pair(&network).await;
    let (sender, receiver) = (cluster.node(0), cluster.node(1));
    let mut inbox = receiver.inbox().unwrap();
    let label = Some(LabelId::of(&label()));
    let causal = |number| SendReliable { label, ..message(receiver, number) };

    network.cut(sender.id(), receiver.id());
    for number in 100..172 {
        drop(sender.begin_reliable(causal(number)).await.unwrap());
        pass(Duration::from_secs(1)).await;
    }

    network.heal();
    sender.wait_until(DEADLINE, |view| view.is_fully_connected(receiver.id())).await.unwrap();
    for number in 0..10 {
        soon(sender.send_reliable(causal(number))).await.unwrap();
    }
    assert!(numbers(&mut inbox, 10).await.into_iter().eq(0..10));
}
