//! A slow loop over a node's operations lets other tasks run, and a fast one keeps its batches.
//!
//! The loops run in virtual time. They are slow because they move the clock without yielding.

mod combined;
mod servers;

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures_util::{FutureExt, StreamExt};
use partisan_tokio::behaviour::{ActorContext, CallResult, Caller, GenServer, Next, Protocol};
use partisan_tokio::messaging::Overflow;
use partisan_tokio::{Node, SendOptions};
use tokio::io::AsyncWriteExt;
use tokio::task::yield_now;

use crate::support::{me, named, pass, simulated_pair, start_simulated};

const ITEMS: usize = 1_000;
/// A loop over a channel of tokio does 128 items at a time. Ours takes a few more to notice that it
/// is slow.
const MAX_RUN: usize = 200;

/// Stands for a computation.
fn compute_for(time: Duration) {
    // This moves the clock at its first poll, and yields only afterward.
    tokio::time::advance(time).now_or_never();
}

/// Counts the items that a loop does between two runs of another task.
#[derive(Debug, Default)]
struct Runs {
    current: AtomicUsize,
    longest: AtomicUsize,
}

impl Runs {
    fn on_slow_item(self: &Arc<Self>) {
        compute_for(Duration::from_millis(1));
        self.on_item();
    }

    fn on_item(self: &Arc<Self>) {
        let run = self.current.fetch_add(1, Ordering::Relaxed) + 1;
        self.longest.fetch_max(run, Ordering::Relaxed);
        if run == 1 {
            let this = Arc::clone(self);
            tokio::spawn(async move { this.current.store(0, Ordering::Relaxed) });
        }
    }

    fn longest(&self) -> usize {
        self.longest.load(Ordering::Relaxed)
    }

    fn assert_short(&self, name: &str) {
        let longest = self.longest();
        assert!((64..=MAX_RUN).contains(&longest), "{name}: {longest} items without a yield");
    }
}

async fn assert_yields<T>(name: &str, mut operation: impl AsyncFnMut() -> T) {
    pass(Duration::from_millis(100)).await;
    let runs = Arc::<Runs>::default();
    for _ in 0..ITEMS {
        operation().await;
        runs.on_slow_item();
    }
    runs.assert_short(name);
}

async fn fill_inbox(node: &Node, count: usize) {
    for number in 0..count {
        node.send(node.id(), &number, &SendOptions::default()).await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn slow_senders_and_their_receivers_yield() {
    let (a, b) = simulated_pair().await;
    let options = SendOptions::default();

    let mut inbox = b.inbox().unwrap();
    assert_yields("send", async || a.send(b.id(), &(), &options).await.unwrap()).await;
    assert_yields("mailbox", async || inbox.recv().await.unwrap()).await;

    let mut process = me(&b).await;
    for is_selective in [false, true] {
        assert_yields("send_to", async || a.send_to(process.id(), &(), &options).await.unwrap())
            .await;
        assert_yields("process", async || match is_selective {
            true => process.receive_match(|_| true).await.unwrap(),
            false => process.receive().await.unwrap(),
        })
        .await;
    }

    let mut subscriber = b.topic::<()>("ticks").await.unwrap().subscribe().await.unwrap();
    let topic = a.topic::<()>("ticks").await.unwrap();
    assert_yields("publish", async || topic.publish(&()).await.unwrap()).await;
    assert_yields("subscriber", async || subscriber.recv().await.unwrap()).await;

    let mut broadcasts = b.broadcasts("default", Overflow::Wait).unwrap();
    assert_yields("broadcast", async || a.broadcast("default", &()).await.unwrap()).await;
    assert_yields("broadcasts", async || broadcasts.recv().await.unwrap()).await;
}

#[tokio::test(start_paused = true)]
async fn a_slow_writer_of_small_records_yields() {
    let (a, b) = simulated_pair().await;
    let mut listener = b.listen_for_streams(named("records")).await.unwrap();
    let opening = a.open_stream((b.id(), named("records")), &(), Duration::from_secs(5));
    let (writer, _reader) = tokio::join!(opening, listener.accept());
    let mut writer = writer.unwrap();
    assert_yields("write", async || writer.write_all(&[0; 10]).await.unwrap()).await;
}

#[derive(Debug)]
struct Indexer(Arc<Runs>);

impl Protocol for Indexer {
    type Call = ();
    type Reply = ();
    type Cast = ();
}

impl GenServer for Indexer {
    type Continue = ();

    fn handle_call(&mut self, (): (), _: Caller<()>, _: &mut ActorContext<'_>) -> CallResult<Self> {
        CallResult::reply(())
    }

    fn handle_cast(&mut self, (): (), _: &mut ActorContext<'_>) -> Next<Self> {
        self.0.on_slow_item();
        Next::Wait
    }
}

#[tokio::test(start_paused = true)]
async fn a_server_with_slow_handlers_yields() {
    let node = start_simulated("a@one").await;
    let runs = Arc::<Runs>::default();
    let indexer = node.start_server(Indexer(Arc::clone(&runs))).await.unwrap();
    for _ in 0..ITEMS {
        indexer.cast(&()).await;
    }
    indexer.call(&()).await.unwrap();
    runs.assert_short("server");

    assert_yields("local cast", async || indexer.cast(&()).await).await;
}

#[tokio::test(start_paused = true)]
async fn a_fast_loop_over_many_handles_is_fast() {
    const HANDLES: usize = 100;
    const ROUNDS: usize = 70;
    let node = start_simulated("a@one").await;
    let mut processes = Vec::new();
    for _ in 0..HANDLES {
        let process = me(&node).await;
        for _ in 0..ROUNDS {
            node.send_to(process.id(), &(), &SendOptions::default()).await.unwrap();
        }
        processes.push(process);
    }
    pass(Duration::from_secs(1)).await;

    for number in 0..HANDLES * ROUNDS {
        compute_for(Duration::from_micros(2));
        assert!(processes[number % HANDLES].receive().now_or_never().is_some(), "{number}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_fast_loop_drains_a_mailbox_without_waiting_after_any_idle_time() {
    const COUNT: usize = 10_000;
    let node = start_simulated("a@one").await;
    let mut inbox = node.inbox().unwrap();

    fill_inbox(&node, COUNT).await;
    pass(Duration::from_secs(1)).await;
    assert_eq!(std::iter::from_fn(|| inbox.recv().now_or_never()).count(), COUNT);

    fill_inbox(&node, COUNT).await;
    pass(Duration::from_secs(1)).await;
    assert_eq!(inbox.ready_chunks(COUNT).next().await.unwrap().len(), COUNT);
}

/// A nested `block_on` hangs at the first send that is not ready.
#[tokio::test(start_paused = true)]
async fn a_fast_loop_sends_thousands_without_waiting_after_sporadic_sends() {
    let node = start_simulated("a@one").await;
    let _inbox = node.inbox().unwrap();
    for _ in 0..100 {
        fill_inbox(&node, 1).await;
        pass(Duration::from_secs(1)).await;
    }
    // The timer has taken one of the 128 units of the budget.
    assert!(fill_inbox(&node, 127 * 32).now_or_never().is_some());
}

#[tokio::test(start_paused = true)]
async fn a_down_that_has_arrived_beats_a_message_in_a_biased_select_with_any_budget() {
    let node = start_simulated("a@one").await;
    let mut inbox = node.inbox().unwrap();
    fill_inbox(&node, ITEMS).await;
    inbox.recv().await;

    for spent in 120..=128 {
        let mut monitor = node.monitor(me(&node).await.id()).await.unwrap();
        pass(Duration::from_secs(1)).await;
        yield_now().await;
        for _ in 0..spent {
            tokio::task::coop::consume_budget().await;
        }
        tokio::select! {
            biased;
            _ = monitor.down() => {}
            _ = inbox.recv() => panic!("the message wins after {spent} units"),
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_selective_receive_in_a_slow_loop_finds_a_down_with_the_last_unit_of_the_budget() {
    let node = start_simulated("a@one").await;
    let mut process = me(&node).await;
    node.send_to(process.id(), &"skipped", &SendOptions::default()).await.unwrap();

    for _ in 0..100 {
        process.monitor(me(&node).await.id()).await;
        pass(Duration::from_secs(1)).await;
        yield_now().await;
        for _ in 0..127 {
            tokio::task::coop::consume_budget().await;
        }
        assert!(process.receive_match(|input| input.payload().is_none()).now_or_never().is_some());
    }
}
