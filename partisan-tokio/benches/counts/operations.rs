//! The operations that are counted. Messages have 64 bytes, and receivers decode them.

use std::cell::Cell;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::LocalBoxFuture;
use partisan_tokio::behaviour::ServerHandle;
use partisan_tokio::leases::LeaseOptions;
use partisan_tokio::messaging::{Broadcast, Overflow};
use partisan_tokio::prelude::*;
use partisan_tokio::testing::LocalCluster;
use partisan_tokio::{CallOptions, ProcessName, SendOptions};
use tokio::io::AsyncWriteExt;
use tokio::sync::{Mutex, Notify};

use crate::callgrind::start_counting;
use crate::devices::{ByHand, Request, Typed};
use crate::harness::{TIMEOUT, await_peers};
use crate::servers::{AsyncEcho, Echo, Repeater};
use crate::shop::{Checkout, Order};
use crate::{endpoints, fan_out};

/// How often a round repeats its operation. A multiple of [`CALLERS`].
pub(crate) const REPETITIONS: usize = 2_048;
pub(crate) const CALLERS: usize = 64;
const BROADCAST_RECEIVERS: usize = 4;
const STREAM_WRITE: usize = 4 << 10;
pub(crate) const MESSAGE: &str = "0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef";
pub(crate) const NUMBER: u64 = 1_000_000;

pub(crate) const OPERATIONS: [(&str, Prepare); 24] = [
    ("message", || message().boxed_local()),
    ("call-gen-server", || gen_server_call().boxed_local()),
    ("call-async-server", || async_call(1, CALLERS).boxed_local()),
    ("call-enum", || enum_call().boxed_local()),
    ("call-typed", || typed_call().boxed_local()),
    ("call-from-handler", || call_from_handler().boxed_local()),
    ("call-remote", || async_call(2, CALLERS).boxed_local()),
    ("call-remote-alone", || async_call(2, 1).boxed_local()),
    ("call-remote-order", || order_call().boxed_local()),
    ("keyed-local", || keyed_call(1, || AsyncEcho { is_awaiting: false }).boxed_local()),
    ("keyed-awaiting", || keyed_call(1, || AsyncEcho { is_awaiting: true }).boxed_local()),
    ("keyed-remote", || keyed_call(2, || AsyncEcho { is_awaiting: false }).boxed_local()),
    ("publication", || fan_out::publication().boxed_local()),
    ("publication-fresh", || fan_out::fresh_handle(true).boxed_local()),
    ("publication-unheard", || fan_out::fresh_handle(false).boxed_local()),
    ("pattern", || fan_out::pattern().boxed_local()),
    ("match-among-3", || fan_out::matching(3).boxed_local()),
    ("match-among-100000", || fan_out::matching(100_000).boxed_local()),
    ("group-message", || fan_out::group_message().boxed_local()),
    ("broadcast", || broadcast().boxed_local()),
    ("stream", || stream().boxed_local()),
    ("process", || process().boxed_local()),
    ("endpoint-message", || async { endpoints::message() }.boxed_local()),
    ("endpoint-call", || async { endpoints::call() }.boxed_local()),
];

thread_local! {
    /// How many arrivals the current round still expects.
    static OUTSTANDING: Cell<usize> = const { Cell::new(0) };
}
static ROUND_ENDED: Notify = Notify::const_new();

type Prepare = fn() -> LocalBoxFuture<'static, Round>;

pub(crate) struct Round {
    /// Spawns the senders.
    start: Box<dyn Fn()>,
    /// The replies, deliveries or bytes that one operation causes.
    arrivals: usize,
}

impl Round {
    pub(crate) fn new<F>(arrivals: usize, send_all: impl Fn() -> F + 'static) -> Self
    where
        F: Future<Output = ()> + Send + 'static,
    {
        Self { start: Box::new(move || drop(tokio::spawn(send_all()))), arrivals }
    }

    /// Spawns a task per caller, which passes its index to `call`.
    fn of_calls<F>(callers: usize, call: impl Fn(usize) -> F + Copy + Send + 'static) -> Self
    where
        F: Future<Output = ()> + Send,
    {
        Self::new(1, move || async move {
            for caller in 0..callers {
                tokio::spawn(async move {
                    for _ in 0..REPETITIONS / callers {
                        call(caller).await;
                        on_arrivals(1);
                    }
                });
            }
        })
    }

    async fn run(&self) {
        OUTSTANDING.set(REPETITIONS * self.arrivals);
        (self.start)();
        tokio::time::timeout(TIMEOUT, ROUND_ENDED.notified()).await.expect("everything arrives");
    }
}

pub(crate) fn run(name: &str) {
    let (_, prepare) = OPERATIONS.iter().find(|(it, _)| *it == name).expect("a known operation");
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = leak(runtime.expect("a runtime starts"));
    let round = runtime.block_on(prepare());
    // These rounds start servers, and grow tables and buffers. A lane has two buffers, and one round may
    // grow only the first.
    for _ in 0..2 {
        runtime.block_on(round.run());
    }
    start_counting();
    runtime.block_on(round.run());
}

async fn message() -> Round {
    let nodes = cluster(2).await;
    let mut inbox = nodes[1].inbox().expect("no other task took it");
    tokio::spawn(async move {
        while let Some(message) = inbox.recv().await {
            on_message(&message.decode::<String>().expect("a text"));
        }
    });
    Round::new(1, move || async move {
        let options = SendOptions::default();
        for _ in 0..REPETITIONS {
            nodes[0].send(nodes[1].id(), MESSAGE, &options).await.expect("connected");
        }
    })
}

async fn gen_server_call() -> Round {
    let server = leak(cluster(1).await[0].start_server(Echo).await.expect("the node runs"));
    Round::of_calls(CALLERS, move |_| async move {
        server.call(&NUMBER).await.expect("a reply");
    })
}

async fn async_call(nodes: usize, callers: usize) -> Round {
    let server = async_server(nodes, AsyncEcho { is_awaiting: false }).await;
    Round::of_calls(callers, move |_| async move {
        server.call(&NUMBER).await.expect("a reply");
    })
}

async fn enum_call() -> Round {
    let server = async_server(1, ByHand::default()).await;
    Round::of_calls(CALLERS, move |_| async move {
        server.call(&Request::Heartbeat { battery: 80 }).await.expect("a reply");
    })
}

async fn typed_call() -> Round {
    let server = async_server(1, Typed::default()).await;
    Round::of_calls(CALLERS, move |_| async move {
        server.client().heartbeat(80).await.expect("a reply");
    })
}

/// Each caller is an `AsyncServer`, whose handler calls the same server through its context.
async fn call_from_handler() -> Round {
    let node = &cluster(1).await[0];
    let echo = node.start_server(Echo).await.expect("the node runs");
    let mut callers = Vec::new();
    for _ in 0..CALLERS {
        let caller = Repeater(echo.reference().clone());
        callers.push(node.start_async_server(caller).await.expect("the node runs"));
    }
    let callers = leak(callers);
    Round::new(1, move || async move {
        for caller in callers {
            caller.cast(&(REPETITIONS / CALLERS)).await;
        }
    })
}

async fn order_call() -> Round {
    let server = async_server(2, Checkout).await;
    Round::of_calls(CALLERS, move |_| async move {
        let reply = server.client().place(Order::of_three_lines()).await;
        reply.expect("a reply").expect("a receipt");
    })
}

/// The first node hosts a key for each caller, and the last node calls.
async fn keyed_call(nodes: usize, create: fn() -> AsyncEcho) -> Round {
    let nodes = cluster(nodes).await;
    let voters = LeaseOptions::new(&[nodes[0].name()]).length(Duration::from_secs(2));
    let leases = leak(nodes[0].leases(voters).await.expect("the node runs"));
    let options = KeyedOptions::new("rooms").expect("a legal name");
    let host = Keyed::start(leases, options.clone(), move |_| create()).await;
    let mut rooms = leak(host.expect("a new kind"));
    if let [_, client] = nodes {
        rooms = leak(Keyed::client(client, options).await.expect("a new kind"));
    }
    let keys = leak(Vec::from_iter((0..CALLERS).map(|number| format!("room {number}"))));
    rooms.call_with(&keys[0], &NUMBER, TIMEOUT).await.expect("the voter begins to vote");
    Round::of_calls(CALLERS, move |caller| async move {
        rooms.call(&keys[caller], &NUMBER).await.expect("a reply");
    })
}

async fn broadcast() -> Round {
    let nodes = cluster(1 + BROADCAST_RECEIVERS).await;
    for node in &nodes[1..] {
        let mut broadcasts = node.broadcasts("default", Overflow::Wait).expect("configured");
        tokio::spawn(async move {
            while let Some(Broadcast::Message(message)) = broadcasts.recv().await {
                on_message(&message.decode::<String>().expect("a text"));
            }
        });
    }
    Round::new(BROADCAST_RECEIVERS, move || async move {
        for _ in 0..REPETITIONS {
            nodes[0].broadcast("default", MESSAGE).await.expect("sent");
        }
    })
}

/// One operation is one write.
async fn stream() -> Round {
    let nodes = cluster(2).await;
    let name = ProcessName::new("streams").expect("a legal name");
    let mut listener = nodes[1].listen_for_streams(name.clone()).await.expect("a free name");
    tokio::spawn(async move {
        let mut reader = listener.accept().await.expect("a stream");
        while let Some(chunk) = reader.next().await.expect("an intact stream") {
            on_arrivals(chunk.len());
        }
    });
    let writer = nodes[0].open_stream((nodes[1].id(), name), &(), CallOptions::default()).await;
    let writer = leak(Mutex::new(writer.expect("accepted")));
    Round::new(STREAM_WRITE, move || async move {
        let mut writer = writer.lock().await;
        for _ in 0..REPETITIONS {
            writer.write_all(&[7; STREAM_WRITE]).await.expect("an intact stream");
        }
        writer.flush().await.expect("an intact stream");
    })
}

/// One operation is a process that starts and ends at once.
async fn process() -> Round {
    let node = &cluster(1).await[0];
    Round::new(1, move || async move {
        for _ in 0..CALLERS {
            tokio::spawn(async move {
                for _ in 0..REPETITIONS / CALLERS {
                    node.spawn(|_| async { on_arrivals(1) }).await.expect("the node runs");
                }
            });
        }
    })
}

/// Starts a server on the first node, and returns a handle to it on the last node.
async fn async_server<S: AsyncServer>(nodes: usize, server: S) -> &'static ServerHandle<S> {
    let cluster = cluster(nodes).await;
    let started = cluster[0].start_async_server(server).await.expect("the node runs");
    leak(cluster[nodes - 1].server(started.reference().clone()))
}

pub(crate) async fn cluster(size: usize) -> &'static [Node] {
    let cluster = leak(LocalCluster::start(size).await.expect("free ports"));
    cluster.join_all(TIMEOUT).await.expect("the nodes meet");
    for node in cluster.nodes() {
        await_peers(node, size - 1).await;
    }
    cluster.nodes()
}

pub(crate) fn on_message(message: &str) {
    assert_eq!(message.len(), MESSAGE.len());
    on_arrivals(1);
}

pub(crate) fn on_arrivals(count: usize) {
    OUTSTANDING.set(OUTSTANDING.get() - count);
    if OUTSTANDING.get() == 0 {
        ROUND_ENDED.notify_one();
    }
}

/// Leaks a value so that tasks can borrow it, because reference counting would add to the counts.
pub(crate) fn leak<T>(value: T) -> &'static T {
    Box::leak(Box::new(value))
}
