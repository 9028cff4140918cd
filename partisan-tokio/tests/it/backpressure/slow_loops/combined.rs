//! Loops that combine operations keep each order and each bias, as they do over tokio's `mpsc`.
//!
//! Each loop runs over a channel of tokio and over each of our handles, and the results must be equal.

use std::pin::{Pin, pin};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{self, Either, join_all};
use futures_util::stream::{self, LocalBoxStream};
use futures_util::{FutureExt, StreamExt, select_biased};
use partisan_tokio::behaviour::{AsyncContext, AsyncServer, Protocol};
use partisan_tokio::calls::RequestCollection;
use partisan_tokio::messaging::{Broadcast, Overflow};
use partisan_tokio::process::Input;
use partisan_tokio::{Node, SendOptions, TopicEvent};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt};
use tokio::sync::mpsc;
use tokio::task::coop::consume_budget;

use super::{Runs, compute_for};
use crate::support::{me, named, pass, simulated_pair, start_simulated};

const ITEMS: u32 = 400;
const SENDS: u32 = 1_200;
const SLOW_STEP: Duration = Duration::from_micros(200);
/// A loop with this step pays a unit of the budget only for every third item.
const MEDIUM_STEP: Duration = Duration::from_micros(50);
const SETTLE: Duration = Duration::from_millis(100);

type Source = LocalBoxStream<'static, u32>;
type Idle<'a> = Pin<Box<dyn Future<Output = ()> + 'a>>;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Receiver {
    Mpsc,
    Mailbox,
    Process,
    SelectiveProcess,
    Subscriber,
    Broadcasts,
    StreamRecords,
    StreamLines,
}

const RECEIVERS: [Receiver; 8] = [
    Receiver::Mpsc,
    Receiver::Mailbox,
    Receiver::Process,
    Receiver::SelectiveProcess,
    Receiver::Subscriber,
    Receiver::Broadcasts,
    Receiver::StreamRecords,
    Receiver::StreamLines,
];

#[derive(Clone, Copy, Debug, PartialEq)]
enum Select {
    Future,
    Biased,
    Tokio,
}

const SELECTS: [Select; 3] = [Select::Future, Select::Biased, Select::Tokio];

impl Receiver {
    /// A source in which the numbers up to `count` have arrived. It never ends.
    async fn filled(self, count: u32) -> Source {
        let node = start_simulated("a@one").await;
        let source = self.fill(&node, count).await;
        pass(SETTLE).await;
        // The closure keeps the node running.
        source.inspect(move |_| _ = &node).boxed_local()
    }

    async fn fill(self, node: &Node, count: u32) -> Source {
        let options = SendOptions::default();
        match self {
            Self::Mpsc => {
                let (sender, mut receiver) = mpsc::unbounded_channel();
                (0..count).for_each(|number| sender.send(number).unwrap());
                stream::poll_fn(move |cx| receiver.poll_recv(cx))
                    .inspect(move |_| _ = &sender)
                    .boxed_local()
            }
            Self::Mailbox => {
                let inbox = node.inbox().unwrap();
                for number in 0..count {
                    node.send(node.id(), &number, &options).await.unwrap();
                }
                inbox.map(|message| message.decode().unwrap()).boxed_local()
            }
            Self::Process | Self::SelectiveProcess => {
                let process = me(node).await;
                for number in 0..count {
                    node.send_to(process.id(), &number, &options).await.unwrap();
                }
                let numbers = stream::unfold(process, move |mut process| async move {
                    let input = match self {
                        Self::Process => process.receive().await,
                        _ => process.receive_match(|_| true).await,
                    };
                    let Some(Input::Message(message)) = input else { panic!("{input:?}") };
                    Some((message.decode().unwrap(), process))
                });
                numbers.boxed_local()
            }
            Self::Subscriber => {
                let topic = node.topic::<u32>("numbers").await.unwrap();
                let subscriber = topic.subscribe().await.unwrap();
                for number in 0..count {
                    topic.publish(&number).await.unwrap();
                }
                subscriber.map(number_of_event).boxed_local()
            }
            Self::Broadcasts => {
                let broadcasts = node.broadcasts("default", Overflow::Wait).unwrap();
                for number in 0..count {
                    node.broadcast("default", &number).await.unwrap();
                }
                broadcasts.map(number_of_broadcast).boxed_local()
            }
            Self::StreamRecords | Self::StreamLines => self.fill_stream(node, count).await,
        }
    }

    async fn fill_stream(self, node: &Node, count: u32) -> Source {
        let mut listener = node.listen_for_streams(named("numbers")).await.unwrap();
        let opening = node.open_stream((node.id(), named("numbers")), &(), Duration::from_secs(5));
        let (writer, reader) = tokio::join!(opening, listener.accept());
        let mut writer = writer.unwrap();
        let text: String = (0..count).map(|number| format!("{number:04}\n")).collect();
        writer.write_all(text.as_bytes()).await.unwrap();
        writer.flush().await.unwrap();

        let numbers = stream::unfold(reader.unwrap(), move |mut reader| async move {
            let mut record = vec![0; 5];
            if self == Self::StreamLines {
                record.clear();
                reader.read_until(b'\n', &mut record).await.unwrap();
            } else {
                reader.read_exact(&mut record).await.unwrap();
            }
            Some((str::from_utf8(&record[..4]).unwrap().parse().unwrap(), reader))
        });
        numbers.inspect(move |_| _ = &writer).boxed_local()
    }
}

impl Select {
    /// Takes from `first` if that is ready, and otherwise from `second`. `idle` is polled before both.
    async fn next(
        self,
        idle: Idle<'_>,
        first: &mut Source,
        second: &mut Source,
    ) -> Either<u32, u32> {
        let first = first.next().map(|number| Either::Left(number.unwrap()));
        let second = second.next().map(|number| Either::Right(number.unwrap()));
        match self {
            Self::Future => match future::select(idle, future::select(first, second)).await {
                Either::Left(_) => panic!("the idle branch is ready"),
                Either::Right((taken, _)) => taken.factor_first().0,
            },
            Self::Biased => {
                let mut first = first;
                let mut second = second;
                select_biased! {
                    () = idle.fuse() => panic!("the idle branch is ready"),
                    taken = first => taken,
                    taken = second => taken,
                }
            }
            Self::Tokio => tokio::select! {
                biased;
                () = idle => panic!("the idle branch is ready"),
                taken = first => taken,
                taken = second => taken,
            },
        }
    }
}

fn number_of_event(event: TopicEvent<u32>) -> u32 {
    let TopicEvent::Message(number) = event else { panic!("{event:?}") };
    number
}

fn number_of_broadcast(broadcast: Broadcast) -> u32 {
    let Broadcast::Message(message) = broadcast else { panic!("{broadcast:?}") };
    message.decode().unwrap()
}

/// What a slow loop over two full sources takes, in its order.
async fn take_biased(
    select: Select,
    [urgent, bulk]: [Receiver; 2],
    idle: Option<Receiver>,
) -> Vec<Either<u32, u32>> {
    let mut urgent = urgent.filled(ITEMS).await;
    let mut bulk = bulk.filled(ITEMS).await;
    let mut idle = match idle {
        Some(idle) => idle.filled(0).await,
        None => stream::pending().boxed_local(),
    };

    // The loop has begun with the bulk, so that source has items at hand.
    let mut taken = vec![Either::Right(bulk.next().await.unwrap())];
    let runs = Arc::<Runs>::default();
    for _ in 1..2 * ITEMS {
        taken.push(select.next(idle.next().map(drop).boxed_local(), &mut urgent, &mut bulk).await);
        runs.on_slow_item();
    }
    runs.assert_short(&format!("{select:?}"));
    taken
}

async fn assert_bias(select: Select, sources: [Receiver; 2], idle: Option<Receiver>) {
    let ranks = |taken: Vec<_>| -> Vec<_> {
        let rank = |item| match item {
            Either::Left(number) => number,
            Either::Right(number) => ITEMS + number,
        };
        taken.into_iter().map(rank).collect()
    };
    let expected = ranks(take_biased(select, [Receiver::Mpsc; 2], None).await);
    assert!(expected[1..].is_sorted());
    let taken = ranks(take_biased(select, sources, idle).await);
    assert!(taken == expected, "{select:?} over {sources:?} beside {idle:?}: {taken:?}");
}

#[tokio::test(start_paused = true)]
async fn a_biased_select_keeps_its_bias() {
    for select in SELECTS {
        for receiver in RECEIVERS {
            assert_bias(select, [receiver; 2], None).await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_biased_select_keeps_its_bias_between_our_handles_and_channels_of_tokio() {
    for receiver in RECEIVERS {
        assert_bias(Select::Biased, [Receiver::Mpsc, receiver], None).await;
        assert_bias(Select::Biased, [receiver, Receiver::Mpsc], None).await;
    }
}

#[tokio::test(start_paused = true)]
async fn an_idle_branch_hides_no_slow_step() {
    for select in SELECTS {
        for idle in RECEIVERS {
            assert_bias(select, [Receiver::Mailbox; 2], Some(idle)).await;
        }
    }
}

/// Whether a branch that stays pending leaves the last unit of the budget to the next branch.
async fn leaves_the_last_unit(mut idle: impl AsyncFnMut()) -> bool {
    let mut is_left = true;
    // The repeats let the loop become slow.
    for _ in 0..100 {
        tokio::task::yield_now().await;
        for _ in 0..127 {
            consume_budget().await;
        }
        compute_for(SLOW_STEP);
        assert!(idle().now_or_never().is_none());
        is_left &= tokio::task::coop::has_budget_remaining();
    }
    is_left
}

#[tokio::test(start_paused = true)]
async fn an_idle_branch_spends_nothing() {
    for receiver in RECEIVERS {
        // A receiver may be at any point of its batch.
        for count in [0, 1, 8] {
            let mut source = receiver.filled(count).await;
            assert_eq!(source.by_ref().take(count as usize).count().await, count as usize);
            assert!(leaves_the_last_unit(async || _ = source.next().await).await, "{receiver:?}");
        }
    }

    let node = start_simulated("a@one").await;
    let hour = Duration::from_secs(3_600);
    assert!(leaves_the_last_unit(async || node.stopped().await).await);
    assert!(leaves_the_last_unit(async || _ = node.wait_until(hour, |_| false).await).await);

    let silent = me(&node).await;
    let mut monitor = node.monitor(silent.id()).await.unwrap();
    assert!(leaves_the_last_unit(async || _ = monitor.down().await).await);
    let mut requests = RequestCollection::<(), ()>::new();
    requests.add((), node.send_request(silent.id(), &(), hour).await.unwrap());
    assert!(leaves_the_last_unit(async || _ = requests.recv().await).await);
}

#[tokio::test(start_paused = true)]
async fn merged_sources_yield_and_keep_their_orders() {
    for receiver in RECEIVERS {
        for idle in [Receiver::Mpsc, Receiver::Broadcasts] {
            let left = receiver.filled(ITEMS).await;
            let right = receiver.filled(ITEMS).await.map(|number| ITEMS + number);
            let merged = stream::select(idle.filled(0).await, stream::select(left, right));

            let runs = Arc::<Runs>::default();
            let merged = merged.take(2 * ITEMS as usize).inspect(|_| runs.on_slow_item());
            let taken: Vec<_> = merged.collect().await;
            runs.assert_short(&format!("{receiver:?} beside {idle:?}"));
            let (left, right): (Vec<u32>, Vec<u32>) = taken.iter().partition(|it| **it < ITEMS);
            assert!(left.into_iter().chain(right).eq(0..2 * ITEMS), "{receiver:?}");
        }
    }
}

#[derive(Debug)]
struct Collector(mpsc::UnboundedSender<u32>);

impl Protocol for Collector {
    type Call = u32;
    type Reply = ();
    type Cast = u32;
}

impl AsyncServer for Collector {
    async fn handle_call(&mut self, number: u32, _: &AsyncContext) {
        self.0.send(number).unwrap();
    }

    async fn handle_cast(&mut self, number: u32, _: &AsyncContext) {
        self.0.send(number).unwrap();
    }
}

/// Computes and sends ten numbers at a time by `join_all`, with and without an idle branch.
async fn assert_joined_in_order(
    name: &str,
    send: impl AsyncFn(u32),
    received: impl futures_util::Stream<Item = u32>,
) {
    const JOINED: u32 = 10;
    let mut received = pin!(received);
    for idle in [Receiver::Mpsc, Receiver::Broadcasts] {
        let mut idle = idle.filled(0).await;
        let runs = Arc::<Runs>::default();
        for first in (0..SENDS).step_by(JOINED as usize) {
            let sends = join_all((first..first + JOINED).map(async |number| {
                compute_for(MEDIUM_STEP);
                send(number).await;
                runs.on_item();
            }));
            assert!(matches!(future::select(idle.next(), sends).await, Either::Right(_)));
        }
        assert!(
            runs.longest() <= SENDS as usize / 2,
            "{name}: {} items without a yield",
            runs.longest()
        );

        let numbers: Vec<_> = received.by_ref().take(SENDS as usize).collect().await;
        assert!(numbers.iter().copied().eq(0..SENDS), "{name}: {numbers:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn joined_sends_keep_their_order() {
    let (sender, mut receiver) = mpsc::channel(SENDS as usize);
    let received = stream::poll_fn(|cx| receiver.poll_recv(cx));
    assert_joined_in_order("mpsc", async |it| sender.send(it).await.unwrap(), received).await;

    let (a, b) = simulated_pair().await;
    let options = SendOptions::default().key(1);
    for (name, to) in [("local send", &a), ("remote send", &b)] {
        let received = to.inbox().unwrap().map(|message| message.decode().unwrap());
        let send = async |number| a.send(to.id(), &number, &options).await.unwrap();
        assert_joined_in_order(name, send, received).await;
    }

    let received = b.broadcasts("default", Overflow::Wait).unwrap().map(number_of_broadcast);
    let broadcast = async |number| _ = a.broadcast("default", &number).await.unwrap();
    assert_joined_in_order("broadcast", broadcast, received).await;
}

#[tokio::test(start_paused = true)]
async fn joined_casts_and_calls_keep_their_order() {
    let (a, b) = simulated_pair().await;
    for (place, host) in [("local", &a), ("remote", &b)] {
        let (sender, mut receiver) = mpsc::unbounded_channel();
        let mut received = stream::poll_fn(|cx| receiver.poll_recv(cx));
        let server = host.start_async_server(Collector(sender)).await.unwrap();
        let server = a.server(server.reference().clone());

        let cast = async |number| server.cast(&number).await;
        assert_joined_in_order(&format!("{place} cast"), cast, &mut received).await;
        let call = async |number| server.call(&number).await.unwrap();
        assert_joined_in_order(&format!("{place} call"), call, &mut received).await;
    }
}

#[tokio::test(start_paused = true)]
async fn joined_publications_keep_their_order() {
    let (a, b) = simulated_pair().await;
    for (name, host) in [("local", &a), ("remote", &b)] {
        let subscriber = host.topic::<u32>(name).await.unwrap().subscribe().await.unwrap();
        let topic = a.topic::<u32>(name).await.unwrap();
        let publish = async |number| topic.publish(&number).await.unwrap();
        assert_joined_in_order(name, publish, subscriber.map(number_of_event)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_call_does_not_overtake_a_cast_that_was_refused() {
    let (a, b) = simulated_pair().await;
    for host in [&a, &b] {
        let (sender, mut received) = mpsc::unbounded_channel();
        let server = host.start_async_server(Collector(sender)).await.unwrap();
        let server = a.server(server.reference().clone());

        while tokio::task::coop::has_budget_remaining() {
            consume_budget().await;
        }
        compute_for(SETTLE);
        future::join(server.cast(&0), server.call(&1)).await.1.unwrap();
        assert_eq!([received.try_recv(), received.try_recv()], [Ok(0), Ok(1)]);
    }
}
