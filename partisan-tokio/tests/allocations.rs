//! A node's memory use: plain messages do not allocate, and memory stays bounded under node churn.

#[path = "allocations/bursts.rs"]
mod bursts;
#[path = "it/support/mod.rs"]
mod support;

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;
use std::time::Duration;

use bytes::Bytes;
use partisan_proto::config::{ManagerConfig, PluggableConfig};
use partisan_tokio::testing::SimulatedNetwork;
use partisan_tokio::{Node, SendOptions, Settings, TopicEvent};
use support::{DEADLINE, contact, name, pair, pass, soon};

/// Glibc maps an allocation of this size by itself, at first.
const LARGE: usize = 128 << 10;

struct Counting;

// Each test runs all its nodes on its own thread.
thread_local! {
    static ALLOCATIONS: Cell<u64> = const { Cell::new(0) };
    static BYTES: Cell<isize> = const { Cell::new(0) };
    static LARGE_ALLOCATIONS: Cell<u64> = const { Cell::new(0) };
    static LARGE_SHRINKS: Cell<u64> = const { Cell::new(0) };
}

// SAFETY: every call is forwarded unchanged to the system allocator.
unsafe impl GlobalAlloc for Counting {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        ALLOCATIONS.set(ALLOCATIONS.get() + 1);
        LARGE_ALLOCATIONS.set(LARGE_ALLOCATIONS.get() + u64::from(layout.size() >= LARGE));
        BYTES.set(BYTES.get().wrapping_add_unsigned(layout.size()));
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        BYTES.set(BYTES.get().wrapping_sub_unsigned(layout.size()));
        unsafe { System.dealloc(pointer, layout) }
    }

    unsafe fn realloc(&self, pointer: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        ALLOCATIONS.set(ALLOCATIONS.get() + 1);
        BYTES.set(BYTES.get().wrapping_sub_unsigned(layout.size()).wrapping_add_unsigned(size));
        LARGE_ALLOCATIONS.set(LARGE_ALLOCATIONS.get() + u64::from(size >= LARGE));
        LARGE_SHRINKS.set(LARGE_SHRINKS.get() + u64::from((LARGE..layout.size()).contains(&size)));
        unsafe { System.realloc(pointer, layout, size) }
    }
}

#[global_allocator]
static ALLOCATOR: Counting = Counting;

#[tokio::test]
async fn plain_messages_do_not_allocate_after_the_first_rounds() {
    let (a, b) = pair().await;
    let mut inbox = b.inbox().unwrap();
    let options = SendOptions::default().key(1);
    let payload = Bytes::from(vec![7; 64]);

    let mut rounds = Vec::new();
    for _ in 0..20 {
        let before = ALLOCATIONS.get();
        for number in 0..1_000_u64 {
            if number % 2 == 0 {
                a.try_send_bytes(b.id(), &payload, &options).unwrap();
            } else {
                a.try_send(b.id(), &(number, [1_u64; 8]), &options).unwrap();
            }
        }
        for _ in 0..1_000 {
            soon(inbox.recv()).await.unwrap();
        }
        rounds.push(ALLOCATIONS.get() - before);
    }

    // There are two allocations for each read buffer of 64 KiB, which holds several hundred
    // messages, and sometimes one for a timer of the protocol.
    let warm = rounds[10..].iter().max().unwrap();
    assert!(*warm < 100, "allocations for each 1,000 messages: {rounds:?}");
}

/// The allocator would map the next buffer anew, and each of its pages would fault.
#[tokio::test]
async fn long_messages_and_publications_shrink_no_buffer() {
    let (a, b) = pair().await;
    let mut inbox = b.inbox().unwrap();
    let mut subscriber =
        b.topic::<(String, u32)>("pages").await.unwrap().subscribe().await.unwrap();
    let topic = a.topic("pages").await.unwrap();
    // The field after the text makes the encoder double its buffer.
    let page = ("x".repeat(900_000), 1_u32);

    let before = LARGE_SHRINKS.get();
    a.send(b.id(), &page, &SendOptions::default()).await.unwrap();
    topic.publish(&page).await.unwrap();
    assert_eq!(LARGE_SHRINKS.get(), before);

    assert_eq!(soon(inbox.recv()).await.unwrap().decode::<(String, u32)>().unwrap(), page);
    assert_eq!(soon(subscriber.recv()).await, Some(TopicEvent::Message(page)));
}

#[tokio::test]
async fn a_publisher_keeps_nothing_for_its_names() {
    let (a, b) = pair().await;
    a.topic::<u32>("start").await.unwrap();
    let mut subscriber = b.pattern("+/seen").await.unwrap().subscribe().await.unwrap();
    let mut publish = async |numbers| {
        for number in numbers {
            for name in [format!("{number}/unseen"), format!("{number}/seen")] {
                a.topic::<u32>(&name).await.unwrap().publish(&number).await.unwrap();
            }
            assert!(matches!(soon(subscriber.recv()).await, Some(TopicEvent::Message(_))));
        }
    };

    publish(0..500).await;
    let before = BYTES.get();
    publish(500..5_500).await;
    let growth = BYTES.get() - before;
    assert!(growth < 50_000, "10,000 names take {growth} bytes");
}

/// Returns the heap size of a node with small limits after `visits` distinct nodes have joined it.
/// Each visitor broadcasts once, and then leaves, shuts down or crashes, in rotation.
async fn heap_size_after(visits: usize) -> isize {
    let network = SimulatedNetwork::new(1);
    let start = async |text: &str| {
        let mut settings = Settings::new(name(text));
        let mesh = PluggableConfig { max_members: 8, max_removals: 8, ..Default::default() };
        settings.config.manager = ManagerConfig::Pluggable(mesh);
        settings.config.broadcast.max_origins = 16;
        settings.driver.network = Some(network.clone());
        // A small queue, because its slots retain the last event that they held.
        settings.driver.event_queue = 16;
        Node::start(settings).await.unwrap()
    };

    let node = start("idle@host").await;
    for visit in 0..visits {
        let visitor = start(&format!("visitor{visit}@host{visit}")).await;
        visitor.sync_join(contact(&node), DEADLINE).await.unwrap();
        visitor.broadcast("default", "hello").await.unwrap();
        pass(Duration::from_secs(1)).await;
        match visit % 3 {
            0 => visitor.leave().await.unwrap(),
            1 => visitor.shutdown().await,
            _ => {}
        }
        visitor.abort().await;
        pass(Duration::from_secs(10)).await;
    }

    // The node's size is the memory that dropping it frees.
    let before = BYTES.get();
    node.abort().await;
    drop(node);
    pass(Duration::from_secs(1)).await;
    before - BYTES.get()
}

#[tokio::test(start_paused = true)]
#[ignore = "long tier"]
async fn node_churn_retains_only_node_names_once_the_limits_are_reached() {
    let (early, late) = (heap_size_after(48).await, heap_size_after(108).await);
    assert!(early > 10_000, "the measurement sees the node: {early}");
    // The name table has a separate limit, and takes about 80 bytes per name.
    assert!(late - early < 60 * 120, "{early} bytes, and {late} after 60 more visits");
}
