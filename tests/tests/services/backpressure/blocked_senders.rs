//! A blocked sender is woken only once, and leaks nothing when it is canceled.

use std::future::poll_fn;
use std::pin::pin;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use partisan_proto::types::HandlerName;
use partisan_tokio::messaging::{Broadcast, Overflow};
use partisan_tokio::process::SpawnOptions;
use partisan_tokio::settings::Config;
use partisan_tokio::{Node, ProcessId, SendOptions};
use tokio::task::JoinHandle;
use tokio::time::timeout;

use super::{QUEUE, pair, run};
use crate::support::{MINUTE, Outcome, SECOND, cluster_with, pass};

const SENDERS: usize = 100;

/// Sends one message in a task of its own, which returns how often it was polled.
fn counted_send(node: &Node, to: ProcessId, number: usize) -> JoinHandle<usize> {
    let node = node.clone();
    tokio::spawn(async move {
        let options = SendOptions::default();
        let mut polls = 0;
        let mut sending = pin!(node.send_to(to, &number, &options));
        let counting = poll_fn(|cx| {
            polls += 1;
            sending.as_mut().poll(cx)
        });
        counting.await.unwrap();
        polls
    })
}

async fn assert_few_polls(senders: Vec<JoinHandle<usize>>) -> Outcome {
    for sender in senders {
        let polls = timeout(MINUTE, sender).await??;
        assert!(polls <= 4, "{polls} polls");
    }
    Ok(())
}

#[test]
fn a_resume_wakes_only_the_senders_of_its_receiver() {
    run(async |simulation| {
        let (a, b) = pair(&simulation).await?;
        let mut receivers = Vec::new();
        for _ in 0..SENDERS {
            let receiver = b.attach(SpawnOptions::default().mailbox(1, 1 << 20)).await?;
            for _ in 0..2 {
                a.send_to(receiver.id(), "fills", &SendOptions::default()).await?;
            }
            receivers.push(receiver);
        }
        pass(5 * SECOND).await;

        let senders: Vec<_> = receivers.iter().map(|to| counted_send(&a, to.id(), 0)).collect();
        pass(SECOND).await;
        assert!(!senders.iter().any(JoinHandle::is_finished));

        // Resume the receivers one at a time. A sender that woke for each would be polled too
        // often.
        for receiver in &mut receivers {
            while receiver.try_receive().is_some() {}
            pass(SECOND / 10).await;
        }
        assert_few_polls(senders).await
    });
}

#[test]
fn the_senders_of_a_full_local_mailbox_wake_one_by_one_and_in_order() {
    run(async |simulation| {
        let (node, _) = pair(&simulation).await?;
        let mut receiver = node.attach(SpawnOptions::default().mailbox(1, 1 << 20)).await?;

        let mut senders = Vec::new();
        for number in 0..SENDERS {
            senders.push(counted_send(&node, receiver.id(), number));
            pass(SECOND / 100).await;
        }

        for number in 0..SENDERS {
            let input = receiver.receive().await.ok_or("stopped")?;
            assert_eq!(input.payload().map(|payload| payload[0]), Some(number as u8));
            pass(SECOND / 100).await;
        }
        assert_few_polls(senders).await
    });
}

#[test]
fn canceled_senders_release_their_queue_slot_and_capacity_and_send_nothing() {
    run(async |simulation| {
        let (a, b) = pair(&simulation).await?;
        let mut inbox = b.inbox()?;
        let options = SendOptions::default();
        simulation.network().slow(a.id(), b.id(), Some(1_000_000));
        let [filling, canceled] = [1, 2].map(|byte| Bytes::from(vec![byte; QUEUE]));

        for round in 0..20 {
            while a.try_send_bytes(b.id(), &filling, &options).is_ok() {}
            let mut waiting = Box::pin(a.send_bytes(b.id(), canceled.clone(), &options));
            assert!(waiting.as_mut().now_or_never().is_none());
            // In odd rounds the sender is granted capacity before it is dropped.
            pass(round % 2 * SECOND).await;
        }

        // Payload 3 marks the end. Only `filling` may arrive before it, never `canceled`.
        timeout(2 * SECOND, a.send(b.id(), &3_u8, &options)).await??;
        while let Some(message) = inbox.recv().await.filter(|it| it.payload[0] != 3) {
            assert_eq!(message.payload[0], 1);
        }
        Ok(())
    });
}

/// Without pacing, the slow neighbor would fall further behind than the caches can repair.
#[test]
#[ignore = "long tier"]
fn broadcasts_are_paced_when_two_handlers_alternate() {
    run(async |simulation| {
        const COUNT: usize = 4_000;
        let mut config = Config::default();
        config.broadcast.cache.messages = 4096;
        config.broadcast.handlers.insert(HandlerName::new("other")?, Default::default());
        let cluster = cluster_with(&simulation, 2, config).await?;
        let (a, b) = (cluster.node(0), cluster.node(1));
        let mut heard = b.broadcasts("other", Overflow::Wait)?;
        a.broadcast("default", &()).await?;
        pass(30 * SECOND).await;
        simulation.network().slow(a.id(), b.id(), Some(500_000));

        // Together they exceed the first window of a sender.
        let payload = "x".repeat(1_000);
        let began = simulation.elapsed();
        for number in 0..COUNT {
            a.broadcast(["default", "other"][number % 2], &payload).await?;
        }
        let took = simulation.elapsed() - began;
        assert!(took >= Duration::from_millis(15), "{COUNT} broadcasts in {took:?}");

        for _ in 0..COUNT / 2 {
            assert!(matches!(timeout(MINUTE, heard.recv()).await?, Some(Broadcast::Message(_))));
        }
        Ok(())
    });
}
