//! Flow control: a slow receiver applies backpressure to its own senders and to no others.

use std::time::Duration;

use crate::support::{
    DEADLINE, driver, eventually, next_broadcast, pair_of, settings, simulated_pair_of, soon,
};
use futures_util::FutureExt;
use partisan_proto::wire::Destination;
use partisan_tokio::messaging::SendReliable;
use partisan_tokio::settings::DriverConfig;
use partisan_tokio::{Mailbox, Node, SendOptions, Settings};

/// How many messages a mailbox holds.
const MAILBOX_CAPACITY: u64 = 16;

fn to(name: &str) -> SendOptions {
    SendOptions::default().destination(name).unwrap()
}

/// Settings with which a few messages fill a mailbox.
fn small(name: &str) -> Settings {
    let driver = DriverConfig { mailbox_messages: 16, ..driver() };
    settings(name).driver(driver)
}

async fn pair() -> (Node, Node) {
    pair_of(settings("a@127.0.0.1"), small("b@127.0.0.1")).await
}

async fn simulated_pair() -> (Node, Node) {
    simulated_pair_of(settings("a@127.0.0.1"), small("b@127.0.0.1")).await
}

/// Sends numbered messages until the receiver's mailbox and the queues before it are full.
async fn fill(from: &Node, node: &Node, options: &SendOptions) -> u64 {
    let options = options.clone().deadline(Duration::from_millis(200));
    let mut sent = 0;
    while from.send(node.id(), &(sent, vec![7_u8; 1024]), &options).await.is_ok() {
        sent += 1;
    }
    sent
}

async fn expect(mailbox: &mut Mailbox, numbers: std::ops::Range<u64>) {
    for number in numbers {
        let message = soon(mailbox.recv()).await.unwrap();
        assert_eq!(message.decode::<(u64, Vec<u8>)>().unwrap().0, number);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long tier"]
async fn a_thousand_full_mailboxes_do_not_delay_other_traffic() {
    let (a, b) = pair().await;
    let mut paused: Vec<Mailbox> = Vec::new();
    for number in 0..1000 {
        let name = format!("paused {number}");
        paused.push(b.register(&name).unwrap());
        // Fill the mailbox. After that, `a` is asked to pause.
        for number in 0..MAILBOX_CAPACITY {
            let message = (number, vec![7_u8; 1024]);
            soon(a.send(b.id(), &message, &to(&name))).await.unwrap();
        }
    }
    soon(async {
        while a.try_send(b.id(), "one more", &to("paused 999")).is_ok() {
            tokio::task::yield_now().await;
        }
    })
    .await;

    let mut busy = b.register("busy").unwrap();
    b.register_function("double", |n: u32| async move { Ok::<_, ()>(2 * n) }).unwrap();
    let mut heard = b.broadcasts("default", partisan_tokio::messaging::Overflow::Wait).unwrap();
    for number in 0..100 {
        a.send(b.id(), &(number, vec![1_u8]), &to("busy")).await.unwrap();
        expect(&mut busy, number..number + 1).await;
        let doubled: u32 = a.rpc(b.id(), "double", &21_u32, DEADLINE).await.unwrap();
        assert_eq!(doubled, 42);
    }
    a.broadcast("default", "to all").await.unwrap();
    assert_eq!(next_broadcast(&mut heard).await.decode::<String>().unwrap(), "to all");

    for mailbox in &mut paused {
        expect(mailbox, 0..MAILBOX_CAPACITY).await;
    }
}

#[tokio::test(start_paused = true)]
async fn sends_time_out_when_two_nodes_fill_each_others_mailboxes() {
    let (a, b) = simulated_pair_of(small("a@127.0.0.1"), small("b@127.0.0.1")).await;
    let options = SendOptions::default();
    let (there, back) = tokio::join!(fill(&a, &b, &options), fill(&b, &a, &options));
    assert!(there >= MAILBOX_CAPACITY && back >= MAILBOX_CAPACITY);
    let error = a.try_send(b.id(), "more", &options).unwrap_err();
    assert!(error.is_full(), "{error}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn senders_continue_when_a_full_mailbox_is_dropped() {
    let (a, b) = pair().await;
    let mailbox = b.register("gone").unwrap();
    for number in 0..MAILBOX_CAPACITY {
        a.send(b.id(), &number, &to("gone")).await.unwrap();
    }
    eventually(|| a.try_send(b.id(), "more", &to("gone")).is_err_and(|error| error.is_full()))
        .await;

    let mut sending = Box::pin(async move { a.send(b.id(), "late", &to("gone")).await });
    assert!(sending.as_mut().now_or_never().is_none(), "the sender waits");
    drop(mailbox);
    soon(sending).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_paused_subscriber_slows_only_the_sender_of_broadcasts() {
    let (a, b) = simulated_pair().await;
    let mut heard = b.broadcasts("default", partisan_tokio::messaging::Overflow::Wait).unwrap();
    b.register_function("double", |n: u32| async move { Ok::<_, ()>(2 * n) }).unwrap();

    // Broadcast until backpressure blocks one. Calls must keep working meanwhile.
    let mut sent = 0_u64;
    let waiting = loop {
        let sender = a.clone();
        assert!(sent < 100, "the sender has used up its window");
        let message = (sent, "x".repeat(64 << 10));
        let mut sending = tokio::spawn(async move { sender.broadcast("default", &message).await });
        let timeout = if sent < MAILBOX_CAPACITY { DEADLINE } else { Duration::from_millis(200) };
        let outcome = tokio::time::timeout(timeout, &mut sending).await;
        let doubled: u32 = a.rpc(b.id(), "double", &21_u32, DEADLINE).await.unwrap();
        assert_eq!(doubled, 42);
        let Ok(outcome) = outcome else { break sending };
        outcome.unwrap().unwrap();
        sent += 1;
    };

    assert!(sent >= MAILBOX_CAPACITY, "waits after {sent}");
    for number in 0..sent {
        assert_eq!(next_broadcast(&mut heard).await.decode::<(u64, String)>().unwrap().0, number);
    }
    soon(waiting).await.unwrap().unwrap();
    assert_eq!(next_broadcast(&mut heard).await.decode::<(u64, String)>().unwrap().0, sent);
}

#[tokio::test(start_paused = true)]
async fn reliable_messages_are_blocked_only_by_their_own_receiver() {
    let (a, b) = simulated_pair().await;
    let mut paused = b.register("paused").unwrap();
    let mut busy = b.register("busy").unwrap();
    let sent = fill(&a, &b, &to("paused")).await;
    let reliable = |name: &str| SendReliable {
        destination: Destination::name(name).unwrap(),
        ..SendReliable::new(b.id(), postcard::to_allocvec(&(sent, vec![7_u8])).unwrap())
    };

    let sender = a.clone();
    let held = reliable("paused");
    let waiting = tokio::spawn(async move { sender.send_reliable(held).await });
    soon(a.send_reliable(reliable("busy"))).await.unwrap();
    expect(&mut busy, sent..sent + 1).await;
    assert!(!waiting.is_finished());

    expect(&mut paused, 0..sent + 1).await;
    soon(waiting).await.unwrap().unwrap();
}
