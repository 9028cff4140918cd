//! One server without a node, for unit tests.

use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::task::{Context, Poll};
use std::time::Duration;

use partisan_proto::interface::{ProcessAct, Signal};
use partisan_proto::processes::behaviour::methods::{Interface, Method, Transport};
use partisan_proto::processes::behaviour::{
    AsyncServer, AsyncServerProcess, ServerRef, SystemRequest,
};
use partisan_proto::processes::{Effect, Solo};
use partisan_proto::types::{CallError, ExitReason, Failure};
use partisan_tokio::ServerStartError;
use tokio::time::{Instant, sleep_until};

/// The time of day at which a simulated network begins too.
const BEGIN: Duration = Duration::from_secs(1_700_000_000);
/// How much virtual time the handlers may take before a method gives up.
const PATIENCE: Duration = Duration::from_secs(3_600);

/// Runs one [`AsyncServer`] in a unit test: without a node, with typed messages, and in virtual time.
///
/// ```
/// use std::time::Duration;
/// use partisan_sim::services::TestServer;
/// use partisan_tokio::behaviour::{AsyncContext, AsyncServer, Never, Protocol};
///
/// #[derive(Debug, Default)]
/// struct Lamp {
///     is_on: bool,
/// }
///
/// impl Protocol for Lamp {
///     type Call = Duration;
///     type Reply = ();
///     type Cast = Never;
/// }
///
/// impl AsyncServer for Lamp {
///     async fn handle_call(&mut self, span: Duration, cx: &AsyncContext) {
///         self.is_on = true;
///         cx.set_timer("off", span);
///     }
///
///     async fn handle_named_timer(&mut self, _: &str, _: &AsyncContext) {
///         self.is_on = false;
///     }
/// }
///
/// // In your crate: `#[tokio::test(start_paused = true)]`.
/// #[tokio::main(flavor = "current_thread", start_paused = true)]
/// async fn main() -> Result<(), Box<dyn std::error::Error>> {
///     let mut lamp = TestServer::start(Lamp::default()).await?;
///     lamp.call(&Duration::from_secs(60)).await;
///     assert!(lamp.state().is_on);
///     lamp.advance(Duration::from_secs(60)).await;
///     assert!(!lamp.state().is_on);
///     Ok(())
/// }
/// ```
///
/// Give a keyed server [`Activation::new`](partisan_tokio::Activation::new), and
/// [`Keyed::fake`](partisan_tokio::Keyed::fake) for each kind that it calls. One that publishes or joins a group
/// gets [`PubSub::fake`](partisan_tokio::PubSub::fake). There is no other process: a call
/// by [`AsyncContext::call`](partisan_tokio::behaviour::AsyncContext::call) fails with `NoProcess`, and a
/// message is dropped.
///
/// The server runs only within these methods. Each returns when no handler runs any more, and tokio's clock
/// moves as far as the handlers need. Messages are serialized as in a cluster.
///
/// # Panics
/// Each method panics if a handler does, or if the handlers have not finished after an hour of virtual time.
/// That hour passes at once while a handler awaits a socket or another thread: use a fake, or `spawn_blocking` of
/// the prelude. Timers that leave the server no pause never let it finish either.
#[derive(Debug)]
pub struct TestServer<S: AsyncServer> {
    solo: Solo<AsyncServerProcess<S>>,
    /// The time of tokio and the time of day at the start.
    began: (Instant, Duration),
}

impl<S: AsyncServer> TestServer<S> {
    /// Starts a server, and runs its `before_start` and `started`. The time of day is the same in each test.
    ///
    /// # Errors
    /// [`ServerStartError::Init`] if the server ends in its start.
    ///
    /// # Panics
    /// Unless tokio's clock is paused, as by `#[tokio::test(start_paused = true)]`.
    pub async fn start(server: S) -> Result<Self, ServerStartError> {
        Self::start_at(BEGIN, server).await
    }

    /// As [`TestServer::start`], at this time since 1970: for example for the next server of a key.
    ///
    /// # Errors
    /// As [`TestServer::start`].
    pub async fn start_at(time_of_day: Duration, server: S) -> Result<Self, ServerStartError> {
        // This panics on a real clock, on which the test would wait for as long as it advances.
        tokio::time::advance(Duration::ZERO).await;
        let solo = Solo::start_at(time_of_day, server.into());
        let mut server = Self { solo, began: (Instant::now(), time_of_day) };
        server.advance(Duration::ZERO).await;
        match server.exit_reason() {
            Some(reason) => Err(ServerStartError::Init(reason.clone())),
            None => Ok(server),
        }
    }

    /// Calls the server, and returns its reply.
    ///
    /// # Panics
    /// If the server has ended, or the call or the reply does not survive serialization.
    pub async fn call(&mut self, call: &S::Call) -> S::Reply {
        self.advance(Duration::ZERO).await;
        let request =
            self.solo.request(ServerRef::<S>::write_call(call).expect("the call serializes"));
        self.advance(Duration::ZERO).await;
        match self.solo.take_reply(request) {
            Some(Ok(reply)) => ServerRef::<S>::read_reply(&reply).expect("the reply decodes"),
            Some(Err(failure)) => {
                panic!("{call:?} does not decode, or its reply does not serialize: {failure}")
            }
            None => {
                panic!("{call:?} has no answer: the server has ended: {:?}", self.exit_reason())
            }
        }
    }

    /// Returns a client with the methods of the server's [`interface`](partisan_tokio::behaviour::interface), as
    /// in `device.client().heartbeat(80).await`. Each returns what the server does. It panics as
    /// [`TestServer::call`] does, and if the call outlasts a timeout that the test has set.
    pub fn client(&mut self) -> <S::Call as Interface>::Client<&mut Self>
    where
        S::Call: Interface,
    {
        S::Call::client(self)
    }

    /// Sends a cast, and lets the server handle it.
    ///
    /// # Panics
    /// If the cast does not serialize.
    pub async fn cast(&mut self, cast: &S::Cast) {
        self.advance(Duration::ZERO).await;
        self.solo.message(ServerRef::<S>::write_cast(cast).expect("the cast serializes"));
        self.advance(Duration::ZERO).await;
    }

    /// Lets time pass: for the timers of the server, for its time of day, and for tokio.
    pub async fn advance(&mut self, span: Duration) {
        let end = Instant::now() + span;
        let mut alarm = pin!(sleep_until(end));
        poll_fn(|task| {
            loop {
                self.run(task);
                let now = Instant::now();
                let is_idle = self.solo.actor().engine().server().is_some();
                if now >= end && is_idle {
                    return Poll::Ready(());
                }
                assert!(
                    now < end + PATIENCE,
                    "the handlers of the server have not finished in an hour of virtual time; fake their real I/O, and leave pauses between timers"
                );
                let limit = if now < end { end } else { end + PATIENCE };
                let timer = self.solo.next_timer().filter(|_| self.exit_reason().is_none());
                let timer = timer.map(|due| now + due.since(self.solo.now()));
                alarm.as_mut().reset(timer.map_or(limit, |timer| timer.min(limit)));
                if alarm.as_mut().poll(task).is_pending() {
                    return Poll::Pending;
                }
            }
        })
        .await;
    }

    /// Asks the server to end, as the stop of its node does, and runs its `terminate`.
    pub async fn stop(&mut self) {
        self.advance(Duration::ZERO).await;
        self.solo.request(SystemRequest::Stop(ExitReason::Shutdown).write().unwrap_or_default());
        self.advance(Duration::ZERO).await;
    }

    /// Returns the server, also after its end.
    ///
    /// # Panics
    /// If the future of another method was dropped while a handler ran.
    #[must_use]
    pub fn state(&self) -> &S {
        self.solo.actor().engine().server().expect("no handler runs")
    }

    /// Returns the time of day of the server, as the time since 1970.
    #[must_use]
    pub fn time_of_day(&self) -> Duration {
        self.began.1 + self.began.0.elapsed()
    }

    /// Returns why the server has ended, if it has.
    #[must_use]
    pub const fn exit_reason(&self) -> Option<&ExitReason> {
        self.solo.ended()
    }

    /// Lets the server do all that is due by tokio's clock.
    fn run(&mut self, task: &mut Context<'_>) {
        loop {
            let passed = self.solo.now().since(partisan_proto::Instant::ZERO);
            self.solo.advance(self.began.0.elapsed().saturating_sub(passed));
            self.solo.resume(task);
            for effect in self.solo.take_effects() {
                if let Effect::Act(ProcessAct::Call { number, .. }) = effect {
                    let result = Err(CallError::Failed(Failure::NoProcess));
                    self.solo.signal(Signal::Answer { number, result });
                }
            }
            let is_due = self.solo.next_timer().is_some_and(|due| due <= self.solo.now());
            if self.exit_reason().is_some() || !(self.solo.step() || is_due) {
                return;
            }
        }
    }
}

impl<'a, I: Interface, S: AsyncServer<Call = I, Reply = I::Reply>> Transport
    for &'a mut TestServer<S>
{
    type Call = I;
    type Output<R> = Pin<Box<dyn Future<Output = R> + Send + 'a>>;

    fn invoke<M: Method<I>>(self, call: I, timeout: Option<Duration>) -> Self::Output<M::Output> {
        Box::pin(async move {
            let began = Instant::now();
            let reply = self.call(&call).await;
            assert!(timeout.is_none_or(|it| began.elapsed() <= it), "{call:?} has timed out");
            M::output(reply).expect("the reply decodes")
        })
    }
}
