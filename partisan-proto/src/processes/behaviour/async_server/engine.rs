//! Runs the handlers of an async server, one at a time.
//!
//! The engine moves the server's state into the handler's future, which returns it on completion.
//! Calls and timers are awaited as numbered signals, which lets the protocol simulator drive them
//! without an async runtime.

use alloc::boxed::Box;
use alloc::string::{String, ToString};
use core::fmt;
use core::future::{Future, poll_fn};
use core::ops::ControlFlow;
use core::panic::AssertUnwindSafe;
use core::pin::{Pin, pin};
use core::task::{Context, Poll};
use std::panic::{catch_unwind, resume_unwind};

use bytes::Bytes;

use super::timers::Timers;
use super::{AsyncContext, AsyncServer};
use crate::interface::Signal;
use crate::processes::ActorContext;
use crate::processes::behaviour::{
    Beginning, Caller, Engine, Flow, Info, Protocol, Started, envelope,
};
use crate::processes::call::CallClass;
use crate::processes::host::caught;
use crate::types::{ExitReason, ReplyTo};

/// How often a handler that wakes itself is polled again within one step, before the engine yields
/// the thread to the driver.
const MAX_YIELDS: usize = 64;

/// The engine that runs an [`AsyncServer`].
pub struct AsyncEngine<S: AsyncServer> {
    /// `None` while a running handler owns the server.
    server: Option<S>,
    handler: Option<Handler<S>>,
    cx: Option<AsyncContext>,
    /// The exit reason, once [`AsyncServer::terminate`] has started.
    ending: Option<Box<ExitReason>>,
    /// Whether [`AsyncServer::before_start`] has succeeded.
    is_initialized: bool,
    /// Whether a pending timer keeps a keyed server from being stopped as idle.
    is_kept: bool,
}

/// A running handler. It owns the server, and returns it together with its outcome.
type Handler<S> = Pin<Box<dyn Future<Output = (S, Outcome<S>)> + Send>>;
/// The reply of a handler, if it has one, or its panic.
type Outcome<S> = std::thread::Result<Option<Reply<S>>>;
type Reply<S> = (Caller<<S as Protocol>::Reply>, <S as Protocol>::Reply);

impl<S: AsyncServer> AsyncEngine<S> {
    pub(super) const fn new(server: S) -> Self {
        Self {
            server: Some(server),
            handler: None,
            cx: None,
            ending: None,
            is_initialized: false,
            is_kept: false,
        }
    }

    /// Returns the server. `None` while a handler runs, and after its panic.
    pub const fn server(&self) -> Option<&S> {
        self.server.as_ref()
    }

    /// Starts a handler, and runs it until it waits.
    fn handle<F>(
        &mut self,
        cx: &mut ActorContext<'_>,
        begin: impl FnOnce(S, AsyncContext) -> F,
    ) -> Flow
    where
        F: Future<Output = (S, Outcome<S>)> + Send + 'static,
    {
        let shared = self.cx.get_or_insert_with(|| AsyncContext::new(cx)).clone();
        shared.begin(cx.now(), cx.deadline.take());
        if let Some(server) = self.server.take() {
            self.handler = Some(Box::pin(begin(server, shared)));
        }
        self.poll(cx)
    }

    /// Resumes the current handler.
    fn run(&mut self, cx: &mut ActorContext<'_>) -> Flow {
        if let Some(shared) = &self.cx {
            shared.set_now(cx.now());
        }
        self.poll(cx)
    }

    /// Polls the current handler until it completes or can make no more progress.
    fn poll(&mut self, cx: &mut ActorContext<'_>) -> Flow {
        let Some(shared) = &self.cx else { return ControlFlow::Continue(()) };

        let mut yields = 0;
        while let Some(handler) = &mut self.handler {
            // Clear the flag, so that it shows only wakeups from this poll on.
            shared.wake_flag().take();
            let polled = match handler.as_mut().poll(&mut Context::from_waker(shared.waker())) {
                Poll::Pending => Poll::Pending,
                Poll::Ready((server, Ok(reply))) => Poll::Ready((server, reply)),
                Poll::Ready((server, Err(panic))) => {
                    // The handler's panic stays the exit reason, because it has caused any other.
                    caught(|| shared.perform(cx));
                    caught(|| drop(server));
                    resume_unwind(panic)
                }
            };
            let has_yielded = shared.wake_flag().take().is_for_handler();
            let has_acted = shared.perform(cx);

            match polled {
                Poll::Ready((server, reply)) => {
                    self.server = Some(server);
                    self.handler = None;
                    if let Some((caller, reply)) = reply {
                        if let Some(error) = S::__error(&reply) {
                            cx.fail_handler("error", &format_args!("{error:?}"));
                        }
                        caller.reply(cx, &reply);
                        cx.end_handler();
                    }
                }
                // An action has unblocked the handler.
                Poll::Pending if has_acted && shared.wake_flag().is_woken() => {}
                // This driver may never resume a handler that yields.
                Poll::Pending if has_acted && !cx.schedule.is_cooperative => {}
                Poll::Pending if has_yielded && yields < MAX_YIELDS => yields += 1,
                Poll::Pending => {
                    if has_yielded {
                        shared.waker().wake_by_ref();
                    }
                    return ControlFlow::Continue(());
                }
            }
        }

        // Other tasks may have queued actions through a clone of the context.
        shared.perform(cx);
        let (requested_stop, is_kept) = shared.take_outcome().unwrap_or((None, self.is_kept));
        self.is_kept = is_kept;

        match (self.ending.take(), requested_stop) {
            (Some(reason), _) => ControlFlow::Break(*reason),
            (None, Some(reason)) if self.is_initialized => self.stop(cx, reason),
            (None, Some(reason)) => ControlFlow::Break(reason),
            (None, None) => ControlFlow::Continue(()),
        }
    }

    fn on_timer(&mut self, cx: &mut ActorContext<'_>, name: &str, number: u64) -> Flow {
        if !self.cx.as_ref().is_some_and(|shared| shared.on_timer(cx, name, number)) {
            return self.run(cx);
        }
        let name = String::from(name);
        self.handle(cx, move |mut server: S, cx| async move {
            let outcome = catch(pin!(async { server.handle_named_timer(&name, &cx).await })).await;
            (server, outcome.map(|()| None))
        })
    }
}

impl<S: AsyncServer> Engine for AsyncEngine<S> {
    type Protocol = S;

    const KIND: &'static str = "gen_server";

    fn init(&mut self, cx: &mut ActorContext<'_>) -> Beginning {
        if S::__HAS_METHODS {
            cx.set_has_methods();
        }
        self.handle(cx, |mut server: S, cx| async move {
            let outcome = catch(pin!(async {
                if let Err(error) = server.before_start(&cx).await {
                    cx.end(ExitReason::from_text(&error.to_string()));
                }
            }))
            .await;
            (server, outcome.map(|()| None))
        })?;
        ControlFlow::Continue(self.has_started().then_some(Started::Running))
    }

    fn has_started(&self) -> bool {
        !self.is_busy()
    }

    fn begin(&mut self, cx: &mut ActorContext<'_>) -> Flow {
        self.is_initialized = true;
        self.handle(cx, |mut server: S, cx| async move {
            let outcome = catch(pin!(async { server.started(&cx).await })).await;
            (server, outcome.map(|()| None))
        })
    }

    fn call(
        &mut self,
        cx: &mut ActorContext<'_>,
        reply_to: ReplyTo,
        call: &[u8],
    ) -> Result<Flow, postcard::Error> {
        let call = envelope::read(call)?;
        let from = Caller::new(reply_to);
        cx.call_class = Some(CallClass::of::<S::Call>(&call));
        if let Some(method) = S::__method(&call) {
            cx.set_method(method);
        }
        Ok(self.handle(cx, move |mut server: S, cx| async move {
            let outcome = catch(pin!(async { server.handle_call(call, &cx).await })).await;
            (server, outcome.map(|reply| Some((from, reply))))
        }))
    }

    fn cast(&mut self, cx: &mut ActorContext<'_>, cast: &[u8]) -> Result<Flow, postcard::Error> {
        let cast = envelope::read(cast)?;
        Ok(self.handle(cx, move |mut server: S, cx| async move {
            let outcome = catch(pin!(async { server.handle_cast(cast, &cx).await })).await;
            (server, outcome.map(|()| None))
        }))
    }

    fn info(&mut self, cx: &mut ActorContext<'_>, info: Info) -> Flow {
        if let Info::Signal(signal) = &info
            && let Some((name, number)) = Timers::read(signal)
        {
            return self.on_timer(cx, name, number);
        }
        // The engine consumes a signal that it waits for, and returns any other.
        let info = match info {
            Info::Signal(signal) => match self.signal(cx, signal) {
                Ok(flow) => return flow,
                Err(signal) => Info::Signal(signal),
            },
            message => message,
        };
        self.handle(cx, move |mut server: S, cx| async move {
            let outcome = catch(pin!(async { server.handle_info(info, &cx).await })).await;
            (server, outcome.map(|()| None))
        })
    }

    fn is_busy(&self) -> bool {
        self.handler.is_some()
    }

    fn is_ending(&self) -> bool {
        self.ending.is_some()
    }

    fn is_kept(&self) -> bool {
        self.is_kept
    }

    fn is_waiting(&self) -> bool {
        self.is_busy() || self.cx.as_ref().is_some_and(AsyncContext::is_in_use)
    }

    fn awaits(&self, number: u64) -> bool {
        self.cx.as_ref().is_some_and(|shared| shared.awaits(number))
    }

    fn next_awaited(&self, from: u64) -> Option<u64> {
        self.cx.as_ref()?.next_awaited(from)
    }

    fn signal(&mut self, cx: &mut ActorContext<'_>, signal: Signal) -> Result<Flow, Signal> {
        let unclaimed = match &self.cx {
            Some(shared) => shared.deliver_signal(signal),
            None => Some(signal),
        };
        match unclaimed {
            Some(signal) => Err(signal),
            None => Ok(self.run(cx)),
        }
    }

    fn needs_resume(&self, task: &Context<'_>) -> bool {
        let wake_flag = self.cx.as_ref().map(AsyncContext::wake_flag);
        let Some(wake_flag) = wake_flag.filter(|it| self.is_busy() && !it.is_woken()) else {
            return true;
        };
        wake_flag.forward_to(task.waker());
        // A wake may have come before the waker was registered.
        wake_flag.is_woken()
    }

    fn resume(&mut self, cx: &mut ActorContext<'_>, task: &mut Context<'_>) -> Flow {
        let Some(wake_flag) = self.cx.as_ref().map(AsyncContext::wake_flag) else {
            return ControlFlow::Continue(());
        };
        // Register the waker before reading the flag, so that a wake between the two is not lost.
        wake_flag.forward_to(task.waker());
        if wake_flag.take().is_any() { self.run(cx) } else { ControlFlow::Continue(()) }
    }

    fn stop(&mut self, cx: &mut ActorContext<'_>, reason: ExitReason) -> Flow {
        self.ending = Some(Box::new(reason.clone()));
        self.handle(cx, move |mut server: S, cx| async move {
            let outcome = catch(pin!(async { server.terminate(&reason, &cx).await })).await;
            (server, outcome.map(|()| None))
        })
    }

    /// Drops any unfinished handler, and the server that it owns.
    fn terminate(&mut self, _: &mut ActorContext<'_>, _: &ExitReason) {
        self.handler = None;
    }

    fn state(&self) -> Option<Bytes> {
        None
    }

    fn replace_state(&mut self, _: &[u8]) -> bool {
        false
    }
}

impl<S: AsyncServer> fmt::Debug for AsyncEngine<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.server {
            Some(server) => fmt::Debug::fmt(server, f),
            None => f.write_str("a server whose handler waits"),
        }
    }
}

/// Stops a panic before it reaches the server. Unwinding would drop the server, and a panic in that
/// `Drop`, as at a mutex that the handler has poisoned, would abort the program.
fn catch<F: Future>(mut code: Pin<&mut F>) -> impl Future<Output = std::thread::Result<F::Output>> {
    poll_fn(move |task| match catch_unwind(AssertUnwindSafe(|| code.as_mut().poll(task))) {
        Ok(polled) => polled.map(Ok),
        Err(panic) => Poll::Ready(Err(panic)),
    })
}
