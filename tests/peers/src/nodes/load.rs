//! The senders and the callers. They are the same for all systems.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use futures_util::future::BoxFuture;
use tokio::sync::Notify;
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::{CALLERS, Flow, PAYLOAD};

/// A sender stays at most about this many messages ahead of its slowest receiver. NATS has no flow
/// control, and its client drops what exceeds 65,536 messages in a subscription.
const WINDOW: u64 = 1 << 15;

/// With many subscribers on a receiver, the sender stays fewer messages ahead, but at least this many.
const MIN_WINDOW: u64 = 1 << 10;

/// The number of messages between two checks of the clock and of the receivers.
const CHECK_EVERY: u64 = 256;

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
