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
use partisan_tokio::behaviour::ServerStartError;
use tokio::time::{Instant, sleep_until};

/// The initial wall-clock time since the Unix epoch, the same as in a simulated network.
const START_TIME: Duration = Duration::from_secs(1_700_000_000);
/// How much virtual time the handlers may take before a method panics.
const HANDLER_TIMEOUT: Duration = Duration::from_secs(3_600);

/// Runs one [`AsyncServer`] in a unit test: without a node, with typed messages, in virtual time.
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
/// To test a keyed server, pass it [`Activation::new`](partisan_tokio::Activation::new), and a
/// [`Keyed::fake`](partisan_tokio::Keyed::fake) for each kind of keyed server that it calls. If the
/// server publishes or joins a group, pass it [`PubSub::fake`](partisan_tokio::PubSub::fake). No
/// other process exists, so [`AsyncContext::call`](partisan_tokio::behaviour::AsyncContext::call)
/// fails with `NoProcess`, and outgoing messages are dropped.
///
/// The closure of a fake `Keyed` sees each key and call. A fake `PubSub` shows publications with `take_published`,
/// messages to groups with `take_sent`, and joins with `Group::processes` and `Group::values`.
///
/// The server runs only inside the methods of this type. Each returns once no handler is running,
/// and advances tokio's clock as far as the handlers need. Messages are serialized as in a cluster.
///
/// # Panics
/// Each method panics if a handler panics, or if the handlers have not finished after an hour of
/// virtual time. That hour elapses instantly while a handler awaits a socket or another thread, so
/// use a fake, or the prelude's `spawn_blocking`. The timeout also expires if timers fire so often
/// that the server is never idle.
#[derive(Debug)]
pub struct TestServer<S: AsyncServer> {
    solo: Solo<AsyncServerProcess<S>>,
    /// The tokio time at the start.
    started_at: Instant,
    /// The wall-clock time at the start.
    start_time_of_day: Duration,
}

impl<S: AsyncServer> TestServer<S> {
    /// Starts a server, and runs its `before_start` and `started`. The wall clock starts at the
    /// same time in every test.
    ///
    /// # Errors
    /// [`ServerStartError::Init`] if the server exits during startup.
    ///
    /// # Panics
    /// If tokio's clock is not paused. Use `#[tokio::test(start_paused = true)]`.
    pub async fn start(server: S) -> Result<Self, ServerStartError> {
        Self::start_at(START_TIME, server).await
    }

    /// Like [`TestServer::start`], with the wall clock at `time_of_day` after the Unix epoch. Use
    /// it, for example, to test the next activation of a keyed server.
    ///
    /// # Errors
    /// As [`TestServer::start`].
    pub async fn start_at(time_of_day: Duration, server: S) -> Result<Self, ServerStartError> {
        // This panics if the clock is not paused. Otherwise the test would sleep in real time.
        tokio::time::advance(Duration::ZERO).await;
        let solo = Solo::start_at(time_of_day, server.into());
        let mut server = Self { solo, started_at: Instant::now(), start_time_of_day: time_of_day };
        server.advance(Duration::ZERO).await;
        match server.exit_reason() {
            Some(reason) => Err(ServerStartError::Init(reason.clone())),
            None => Ok(server),
        }
    }

    /// Calls the server, and returns its reply.
    ///
    /// # Panics
    /// If the server has exited, or if the call or the reply fails to serialize or deserialize.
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

    /// Returns a client with the methods of the server's
    /// [`interface`](partisan_tokio::behaviour::interface), as in
    /// `device.client().heartbeat(80).await`. Each method returns the server's reply. It panics
    /// like [`TestServer::call`], and also if the call exceeds a timeout that the test has set.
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

    /// Advances virtual time: the server's timers, its wall clock and tokio's clock.
    pub async fn advance(&mut self, span: Duration) {
        let end = Instant::now() + span;
        let mut alarm = pin!(sleep_until(end));
        poll_fn(|task| {
            loop {
                self.run(task);
                let now = Instant::now();
                // The server's state is available only while no handler is running.
                let is_idle = self.solo.actor().engine().server().is_some();
                if now >= end && is_idle {
                    return Poll::Ready(());
                }
                assert!(
                    now < end + HANDLER_TIMEOUT,
                    "the handlers of the server have not finished in an hour of virtual time; fake their real I/O, and leave pauses between timers"
                );

                // Sleep until the next timer, but no longer than the current deadline.
                let limit = if now < end { end } else { end + HANDLER_TIMEOUT };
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

    /// Shuts the server down gracefully, as a node shutdown does, and runs its `terminate`.
    pub async fn stop(&mut self) {
        self.advance(Duration::ZERO).await;
        self.solo.request(SystemRequest::Stop(ExitReason::Shutdown).write().unwrap_or_default());
        self.advance(Duration::ZERO).await;
    }

    /// Returns the server's state, even after it has exited.
    ///
    /// # Panics
    /// If the future of another method was dropped while a handler ran.
    #[must_use]
    pub fn state(&self) -> &S {
        self.solo.actor().engine().server().expect("no handler runs")
    }

    /// Returns the server's wall-clock time, as a duration since the Unix epoch.
    #[must_use]
    pub fn time_of_day(&self) -> Duration {
        self.start_time_of_day + self.started_at.elapsed()
    }

    /// Returns why the server exited, or `None` if it is still running.
    #[must_use]
    pub const fn exit_reason(&self) -> Option<&ExitReason> {
        self.solo.ended()
    }

    /// Runs all the server's work that is due according to tokio's clock.
    fn run(&mut self, task: &mut Context<'_>) {
        loop {
            let passed = self.solo.now().since(partisan_proto::Instant::ZERO);
            self.solo.advance(self.started_at.elapsed().saturating_sub(passed));
            self.solo.resume(task);
            // No other process exists, so calls fail and all other effects are dropped.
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
