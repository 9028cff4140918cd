//! Servers with async handlers, on tokio.

use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use partisan_tokio::behaviour::{AsyncContext, AsyncServer, Protocol, ServerRef};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::oneshot;

use crate::support::{pair, soon, start_simulated};

/// How long the handlers of these tests sleep.
const PAUSE: Duration = Duration::from_millis(1);

/// Calls a [`Doubler`], and adds one to its reply.
#[derive(Debug)]
struct Next(ServerRef<Doubler>);

impl Protocol for Next {
    type Call = u32;
    type Reply = u32;
    type Cast = ();
}

impl AsyncServer for Next {
    async fn handle_call(&mut self, number: u32, cx: &AsyncContext) -> u32 {
        cx.sleep(PAUSE).await;
        cx.call(&self.0, &number, None).await.unwrap() + 1
    }
}

#[tokio::test]
async fn a_handler_can_await_a_call_to_a_server_on_another_node() {
    let (a, b) = pair().await;
    let doubler = a.start_async_server(Doubler).await.unwrap();
    let next = b.start_async_server(Next(doubler.reference().clone())).await.unwrap();

    let one = next.send_request(&1, next.options());
    let two = next.send_request(&2, next.options());
    let one = one.await.unwrap();
    let two = two.await.unwrap();
    // Each reply is twice the number, plus one.
    assert_eq!(soon(one.answer()).await.unwrap(), 3);
    assert_eq!(soon(two.answer()).await.unwrap(), 5);

    a.shutdown().await;
    b.shutdown().await;
}

/// The cast for which [`Awaiter`] awaits a timer of tokio.
const TIMER: u32 = 100;

/// Awaits a different kind of future for each cast value, and counts the casts.
#[derive(Debug)]
struct Awaiter {
    doubler: ServerRef<Doubler>,
    handled: u32,
}

#[derive(Debug)]
struct Doubler;

impl Protocol for Doubler {
    type Call = u32;
    type Reply = u32;
    type Cast = ();
}

impl AsyncServer for Doubler {
    async fn handle_call(&mut self, number: u32, _: &AsyncContext) -> u32 {
        number * 2
    }
}

impl Protocol for Awaiter {
    type Call = ();
    type Reply = u32;
    type Cast = u32;
}

impl AsyncServer for Awaiter {
    async fn handle_call(&mut self, (): (), _: &AsyncContext) -> u32 {
        self.handled
    }

    async fn handle_cast(&mut self, kind: u32, cx: &AsyncContext) {
        let doubler = &self.doubler;
        let calls = (0..40).map(|number| async move { cx.call(doubler, &number, None).await });
        match kind {
            0 => {
                let (sender, receiver) = oneshot::channel();
                tokio::spawn(async move { sender.send(()) });
                receiver.await.unwrap();
            }
            1 => tokio::task::spawn_blocking(|| ()).await.unwrap(),
            2 => assert_eq!(join_all(calls).await[39], Ok(78)),
            3 => assert_eq!(calls.collect::<FuturesUnordered<_>>().count().await, 40),
            4 => tokio::select! {
                biased;
                () = cx.sleep(PAUSE * 1_000_000) => unreachable!(),
                () = cx.sleep(PAUSE) => {}
            },
            5 => {
                let cx = cx.clone();
                let doubler = doubler.clone();
                let task = tokio::spawn(async move { cx.call(&doubler, &1, None).await });
                assert_eq!(task.await.unwrap(), Ok(2));
            }
            6 => {
                let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
                let dial = TcpStream::connect(listener.local_addr().unwrap());
                tokio::try_join!(biased; listener.accept(), dial).unwrap();
            }
            7 => {
                let lock = tokio::sync::Mutex::new(());
                let hold = || async {
                    let _guard = lock.lock().await;
                    cx.sleep(PAUSE).await;
                };
                join_all([hold(), hold()]).await;
            }
            TIMER => _ = tokio::time::timeout(PAUSE, std::future::pending::<()>()).await,
            _ => tokio::task::yield_now().await,
        }
        self.handled += 1;
    }
}

#[tokio::test]
async fn handlers_await_any_future_and_a_busy_server_applies_backpressure() {
    let (a, b) = pair().await;
    let doubler = a.start_async_server(Doubler).await.unwrap().reference().clone();
    for node in [&a, &b] {
        let awaiter = Awaiter { doubler: doubler.clone(), handled: 0 };
        let server = a.start_async_server(awaiter).await.unwrap();
        let server = node.server::<Awaiter>(server.reference().clone());

        // Queue more casts behind the slow ones than the server and its mailbox can buffer.
        for kind in (0..24).map(|number| number % 8).chain([8; 4_000]) {
            soon(server.cast(&kind)).await;
        }

        let handled = async {
            loop {
                // A full mailbox refuses the call.
                if let Ok(handled) = server.call(&()).await {
                    break handled;
                }
                tokio::task::yield_now().await;
            }
        };
        assert_eq!(soon(handled).await, 4_024);
    }
}

#[tokio::test(start_paused = true)]
async fn handlers_await_the_timers_of_tokio_one_after_the_other() {
    let node = start_simulated("a@127.0.0.1").await;
    let doubler = node.start_async_server(Doubler).await.unwrap().reference().clone();
    let server = node.start_async_server(Awaiter { doubler, handled: 0 }).await.unwrap();

    let started = tokio::time::Instant::now();
    for _ in 0..3 {
        server.cast(&TIMER).await;
    }
    assert_eq!(server.call(&()).await, Ok(3));
    assert!(started.elapsed() >= 3 * PAUSE, "{:?}", started.elapsed());
}
