//! The senders and the callers. They are the same for all systems.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use futures_util::future::BoxFuture;
use tokio::sync::{Notify, mpsc};
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::{CALLERS, Flow, PAYLOAD, RECEIVERS};

/// A sender stays at most about this many messages ahead of its slowest receiver. NATS has no flow
/// control, and its client drops what exceeds 65,536 messages in a subscription.
const WINDOW: u64 = 1 << 15;

/// With many subscribers on a receiver, the sender stays fewer messages ahead, but at least this many.
const MIN_WINDOW: u64 = 1 << 10;

/// The number of messages between two checks of the clock and of the receivers.
const CHECK_EVERY: u64 = 256;

/// When all nodes send, each is told to send this many messages at a time.
const BURST: u64 = 1 << 10;

/// A message that has not arrived after this time is lost.
const TIMEOUT: Duration = Duration::from_secs(10);

/// The first message is repeated after this time, until all subscriptions work.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// The number of messages that one receiver has got. Each has its own cache line.
#[derive(Default)]
#[repr(align(128))]
pub(super) struct Counter {
    count: AtomicU64,
    /// The count at which the sender is woken.
    awaited: AtomicU64,
    reached: Notify,
}

impl Counter {
    /// Counters for this many receivers.
    pub(super) fn many(receivers: usize) -> &'static [Self] {
        (0..receivers).map(|_| Self::default()).collect::<Vec<_>>().leak()
    }

    /// Counts a message with a payload of this many bytes.
    pub(super) fn on_message(&self, bytes: usize) {
        assert_eq!(bytes, PAYLOAD.len());
        self.add(1);
    }

    pub(super) fn add(&self, messages: u64) {
        let before = self.count.fetch_add(messages, Ordering::SeqCst);
        if (before + 1..=before + messages).contains(&self.awaited.load(Ordering::SeqCst)) {
            self.reached.notify_one();
        }
    }

    /// Returns the count, and begins a new one.
    pub(super) fn take(&self) -> u64 {
        self.count.swap(0, Ordering::SeqCst)
    }

    async fn reach(&self, count: u64) {
        self.awaited.store(count, Ordering::SeqCst);
        while self.count.load(Ordering::SeqCst) < count {
            self.reached.notified().await;
        }
    }
}

/// The task that sends for one node when all nodes send.
pub(super) struct Bursts(mpsc::UnboundedSender<u64>);

impl Bursts {
    /// `send` sends one message to all other nodes.
    pub(super) fn spawn<F: Future<Output = ()> + Send>(
        send: impl Fn() -> F + Send + 'static,
    ) -> Self {
        let (bursts, mut counts) = mpsc::unbounded_channel();
        tokio::spawn(async move {
            while let Some(count) = counts.recv().await {
                for _ in 0..count {
                    send().await;
                }
            }
        });
        Self(bursts)
    }

    pub(super) fn send(&self, count: u64) {
        self.0.send(count).expect("no send fails");
    }
}

/// Work that can run again and again.
pub(super) struct Load(Box<dyn Fn(Instant) -> BoxFuture<'static, u64>>);

impl Load {
    /// One sender. `send` sends one message to all the receivers that have these counters. Returns
    /// once messages reach each of them, because subscriptions take time.
    pub(super) async fn messages<F: Future<Output = ()> + Send + 'static>(
        counters: &'static [Counter],
        flow: Flow,
        send: impl Fn() -> F + Copy + Send + 'static,
    ) -> Self {
        let copies = flow.subscribers();
        let began = Instant::now();
        while slowest(counters) < copies {
            assert!(began.elapsed() < TIMEOUT, "a receiver gets no messages");
            send().await;
            _ = timeout(RETRY_INTERVAL, arrived(counters, copies)).await;
        }
        Self(Box::new(move |until| Box::pin(send_until(counters, copies, send, until))))
    }

    /// Five senders, with one counter each. `send_each` makes each of them send this many messages
    /// to the others. Returns once all of them reach each other.
    pub(super) async fn all_send(
        counters: &'static [Counter],
        send_each: impl Fn(u64) + Copy + Send + 'static,
    ) -> Self {
        let began = Instant::now();
        while slowest(counters) < RECEIVERS as u64 {
            assert!(began.elapsed() < TIMEOUT, "a node does not hear all others");
            counters.iter().for_each(|counter| _ = counter.take());
            send_each(1);
            _ = timeout(RETRY_INTERVAL, arrived(counters, RECEIVERS as u64)).await;
        }
        Self(Box::new(move |until| Box::pin(all_send_until(counters, send_each, until))))
    }

    /// [`CALLERS`] callers. `call` makes one call, and returns the length of the answer.
    pub(super) fn calls<F: Future<Output = usize> + Send + 'static>(
        call: impl Fn() -> F + Copy + Send + 'static,
    ) -> Self {
        Self(Box::new(move |until| {
            Box::pin(async move {
                let callers: JoinSet<u64> =
                    (0..CALLERS).map(move |_| call_until(call, until)).collect();
                callers.join_all().await.iter().sum()
            })
        }))
    }

    /// Works until this time, and waits until all has arrived. Returns the number of deliveries or
    /// calls.
    pub(super) async fn run(&self, until: Instant) -> u64 {
        tokio::spawn(self.0(until)).await.expect("nothing is lost")
    }
}

async fn send_until<F: Future<Output = ()>>(
    counters: &[Counter],
    copies: u64,
    send: impl Fn() -> F,
    until: Instant,
) -> u64 {
    counters.iter().for_each(|counter| counter.count.store(0, Ordering::SeqCst));
    let mut sent = 0;
    let ahead = WINDOW.max(MIN_WINDOW * copies);
    while Instant::now() < until {
        for _ in 0..CHECK_EVERY {
            send().await;
        }
        sent += CHECK_EVERY * copies;
        if sent > slowest(counters) + ahead {
            arrived(counters, sent - ahead / 2).await;
        }
    }
    arrived(counters, sent).await;
    sent * counters.len() as u64
}

async fn all_send_until(counters: &[Counter], send_each: impl Fn(u64), until: Instant) -> u64 {
    counters.iter().for_each(|counter| _ = counter.take());
    // The messages that each node is due.
    let mut due = 0;
    while Instant::now() < until {
        send_each(BURST);
        due += BURST * RECEIVERS as u64;
        if due > slowest(counters) + WINDOW {
            arrived(counters, due - WINDOW / 2).await;
        }
    }
    arrived(counters, due).await;
    due * counters.len() as u64
}

/// Waits until each receiver has this many messages.
async fn arrived(counters: &[Counter], messages: u64) {
    for counter in counters {
        let is_reached = timeout(TIMEOUT, counter.reach(messages)).await.is_ok();
        assert!(is_reached, "{} of {messages} messages arrived", slowest(counters));
    }
}

fn slowest(counters: &[Counter]) -> u64 {
    counters.iter().map(|counter| counter.count.load(Ordering::SeqCst)).min().unwrap_or(0)
}

async fn call_until<F: Future<Output = usize>>(call: impl Fn() -> F, until: Instant) -> u64 {
    let mut calls = 0;
    while Instant::now() < until {
        assert_eq!(call().await, PAYLOAD.len());
        calls += 1;
    }
    calls
}
