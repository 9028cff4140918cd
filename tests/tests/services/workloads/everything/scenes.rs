//! Bursts that push servers to their limits, and a node that shuts down in the middle of its work.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};
use std::time::Duration;

use futures_util::future::join_all;
use partisan_tokio::behaviour::{
    ActorContext, AsyncContext, AsyncServer, CallResult, Caller, GenServer, Next, Protocol,
    ServerProcess, ServerRef, StartOptions,
};
use partisan_tokio::calls::RequestError;
use partisan_tokio::messaging::Lane;
use partisan_tokio::process::SpawnOptions;
use partisan_tokio::{CallOptions, Node, ProcessName, SendOptions};
use tokio::time::timeout;

use super::plan::MAX_SERVED;
use super::run::Run;
use super::streams;
use crate::support::{Outcome, SECOND, idle, pass};

/// Counts casts. For a cast of `n`, it sends itself `n` more casts at once.
#[derive(Debug)]
struct Counter(Arc<AtomicU32>);

impl Protocol for Counter {
    type Call = ();
    type Reply = ();
    /// How many more casts to send.
    type Cast = u32;
}

impl GenServer for Counter {
    type Continue = ();

    fn handle_call(&mut self, (): (), _: Caller<()>, _: &mut ActorContext<'_>) -> CallResult<Self> {
        CallResult::reply(())
    }

    fn handle_cast(&mut self, more: u32, cx: &mut ActorContext<'_>) -> Next<Self> {
        self.0.fetch_add(1, Relaxed);
        let me = ServerRef::<Self>::from(cx.me());
        (0..more).for_each(|_| me.cast(cx, &0).unwrap());
        Next::Wait
    }
}

/// A server sends itself more casts than its mailbox can hold.
pub(super) async fn casts_to_itself(run: &Run, node: &Node) -> Outcome {
    let count = Arc::new(AtomicU32::new(0));
    let options = StartOptions::default().mailbox(4, 1 << 20);
    node.start_server_with(options, ServerProcess::new(Counter(count.clone())))
        .await?
        .cast(&50)
        .await;
    pass(SECOND).await;
    let count = count.load(Relaxed);
    run.check("actors: sends to themselves never wait", count == 51, || format!("{count} of 51"));
    Ok(())
}

/// Counts casts, and stalls on the first. For a call of `n`, it calls another server `n` times
/// concurrently.
#[derive(Debug)]
struct Slow {
    count: Arc<AtomicU32>,
    other: ServerRef<Counter>,
}

impl Protocol for Slow {
    type Call = usize;
    type Reply = usize;
    type Cast = ();
}

impl AsyncServer for Slow {
    async fn handle_call(&mut self, calls: usize, cx: &AsyncContext) -> usize {
        let mut asking = Vec::new();
        for _ in 0..calls {
            asking.push(cx.call(&self.other, &(), Some(SECOND)));
        }
        join_all(asking).await.iter().flatten().count()
    }

    async fn handle_cast(&mut self, (): (), cx: &AsyncContext) {
        if self.count.fetch_add(1, Relaxed) == 0 {
            cx.sleep(SECOND).await;
        }
    }
}

/// An async server gets many casts while it waits, and then makes many calls at once.
pub(super) async fn busy_async_server(run: &Run, node: &Node, peer: &Node) -> Outcome {
    let other = peer.start_server(Counter(Arc::default())).await?.reference().clone();
    let count = Arc::new(AtomicU32::new(0));
    let server = node.start_async_server(Slow { count: count.clone(), other }).await?;

    for _ in 0..1100 {
        server.cast(&()).await;
    }
    pass(2 * SECOND).await;
    let count = count.load(Relaxed);
    run.check("async servers: no cast is dropped", count == 1100, || format!("{count} of 1100"));

    // HyParView may have replaced the neighbor meanwhile, and calls need a session.
    if run.plan.reaches_all() || node.neighbors().iter().any(|other| other.node == peer.id()) {
        let answered = server.call(&40).await;
        let guarantee = "async servers: many calls at once";
        run.check(guarantee, answered == Ok(40), || format!("{answered:?}"));
    }
    Ok(())
}

/// One peer exceeds its limit of concurrent calls. A call from another peer must still succeed.
pub(super) async fn greedy_peer(run: &Run, server: &Node, greedy: &Node, modest: &Node) {
    let call = async |from: &Node, millis: u64| -> Result<u64, RequestError> {
        from.rpc(server.id(), "echo", &(0_u64, millis), CallOptions::default()).await
    };
    let later = async {
        pass(SECOND / 2).await;
        call(modest, 0).await
    };
    let (_, answer) =
        tokio::join!(join_all((0..MAX_SERVED + 8).map(|_| call(greedy, 1000))), later);
    run.check("calls: each peer has its own limit", answer.is_ok(), || format!("{answer:?}"));
}

/// A node sets a monitor, queues messages behind it, confirms a stream, and shuts down immediately.
/// The messages and the confirmation must still arrive.
pub(super) async fn shut_down_with_queued_work(run: &Run, leaver: &Node, peer: &Node) -> Outcome {
    let name = ProcessName::new("last-file")?;
    let mut mailbox = peer.register("farewell")?;
    let mut listener = leaver.listen_for_streams(name.clone()).await?;
    let process = leaver.attach(SpawnOptions::default()).await?;
    let watched = peer.spawn(idle).await?;
    let channel = leaver.channel("second").ok_or("no channel")?;
    let options = SendOptions::default().channel(channel).key(1).destination("farewell")?;

    let leave = async {
        let stream = timeout(10 * SECOND, listener.accept()).await?.ok_or("no stream")?;
        let stream = streams::read(run, stream).await?;
        process.monitor_on(watched, Lane { channel, key: Some(1) }).await;
        for number in 0..20_u8 {
            leaver.send(peer.id(), &number, &options).await?;
        }
        stream.confirm()?;
        run.simulation.stop(leaver.id()).await;
        Outcome::Ok(())
    };
    let stream = streams::send(run, peer, (leaver.id(), name), 1000, CallOptions::default());
    let (left, sent) = tokio::join!(leave, stream);
    left?;

    run.check("shutdown: stream confirmations are flushed", sent.is_ok(), || format!("{sent:?}"));
    let mut count = 0;
    while let Ok(Some(_)) = timeout(Duration::from_millis(500), mailbox.recv()).await {
        count += 1;
    }
    run.check("shutdown: queued messages are flushed", count == 20, || format!("{count} of 20"));
    Ok(())
}
