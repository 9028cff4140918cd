//! The engine of servers.

use core::fmt;
use core::ops::ControlFlow;

use bytes::Bytes;

use super::{CallResult, GenServer, Init, Next};
use crate::interface::Signal;
use crate::processes::ActorContext;
use crate::processes::behaviour::{Beginning, Caller, Engine, Flow, Info, Started, envelope};
use crate::processes::overview::Overview;
use crate::types::{Duration, ExitReason, Instant, ReplyTo};

/// The engine of servers.
pub struct ServerEngine<S: GenServer> {
    server: S,
    /// What to do once the server has started. If it is set before the start, `init` is not called.
    first: Option<Next<S>>,
    /// The duration of the current [`Next::Timeout`].
    timeout: Option<Duration>,
    /// The timer of that timeout.
    timer: Option<u64>,
    /// The reply that is sent after `terminate`.
    last: Option<(Caller<S::Reply>, S::Reply)>,
}

impl<S: GenServer> ServerEngine<S> {
    pub(super) const fn new(server: S, first: Option<Next<S>>) -> Self {
        Self { server, first, timeout: None, timer: None, last: None }
    }

    /// The server's state.
    pub const fn server(&self) -> &S {
        &self.server
    }

    /// Follows `next` until the server waits or ends.
    fn run(&mut self, cx: &mut ActorContext<'_>, mut next: Next<S>) -> Flow {
        loop {
            match next {
                Next::Wait => return ControlFlow::Continue(()),
                Next::Timeout(after) => {
                    self.timeout = Some(after);
                    self.arm(cx);
                    return ControlFlow::Continue(());
                }
                Next::Continue(then) => next = self.server.handle_continue(then, cx),
                Next::Stop(reason) => return ControlFlow::Break(reason),
            }
        }
    }

    /// A timer of zero fires behind all inputs that are already in the mailbox, and the first of
    /// them cancels it.
    fn arm(&mut self, cx: &mut ActorContext<'_>) {
        self.timer = self.timeout.map(|after| cx.send_after(after, cx.me(), envelope::timer()));
    }

    fn disarm(&mut self, cx: &mut ActorContext<'_>) {
        if let Some(timer) = self.timer.take() {
            cx.cancel_timer(timer);
        }
    }

    /// Ends the current timeout because an input came.
    fn wake(&mut self, cx: &mut ActorContext<'_>) {
        self.timeout = None;
        self.disarm(cx);
    }
}

impl<S: GenServer> Engine for ServerEngine<S> {
    type Protocol = S;

    const KIND: &'static str = "gen_server";

    fn init(&mut self, cx: &mut ActorContext<'_>) -> Beginning {
        if self.first.is_some() {
            return ControlFlow::Continue(Some(Started::Running));
        }
        let init = self.server.init(cx);
        let started = init.started();
        match init {
            Init::Run(Next::Stop(reason)) => return ControlFlow::Break(reason),
            Init::Run(next) => self.first = Some(next),
            Init::Ignore => {}
        }
        ControlFlow::Continue(Some(started))
    }

    fn begin(&mut self, cx: &mut ActorContext<'_>) -> Flow {
        let first = self.first.take().unwrap_or(Next::Wait);
        self.run(cx, first)
    }

    fn call(
        &mut self,
        cx: &mut ActorContext<'_>,
        reply_to: ReplyTo,
        call: &[u8],
    ) -> Result<Flow, postcard::Error> {
        let (call, from) = match envelope::read(call) {
            Ok(call) => (call, Caller::new(reply_to)),
            Err(_) if self.server.handle_other_call(call, reply_to, cx) => {
                return Ok(ControlFlow::Continue(()));
            }
            Err(error) => return Err(error),
        };
        self.wake(cx);
        let next = match self.server.handle_call(call, from, cx) {
            CallResult::Reply(reply, next @ Next::Stop(_)) => {
                self.last = Some((from, reply));
                next
            }
            CallResult::Reply(reply, next) => {
                from.reply(cx, &reply);
                next
            }
            CallResult::NoReply(next) => next,
        };
        Ok(self.run(cx, next))
    }

    fn cast(&mut self, cx: &mut ActorContext<'_>, cast: &[u8]) -> Result<Flow, postcard::Error> {
        let cast = envelope::read(cast)?;
        self.wake(cx);
        let next = self.server.handle_cast(cast, cx);
        Ok(self.run(cx, next))
    }

    fn info(&mut self, cx: &mut ActorContext<'_>, info: Info) -> Flow {
        if let Info::Signal(Signal::Timer { number, payload }) = &info
            && envelope::is_timer(payload)
        {
            if self.timer != Some(*number) {
                return ControlFlow::Continue(());
            }
            (self.timer, self.timeout) = (None, None);
            let next = self.server.handle_timeout(cx);
            return self.run(cx, next);
        }
        self.wake(cx);
        let next = self.server.handle_info(info, cx);
        self.run(cx, next)
    }

    /// Restarts the timeout after a system request. There is none while the server is suspended.
    fn system(&mut self, cx: &mut ActorContext<'_>, suspended: bool) {
        self.disarm(cx);
        if !suspended {
            self.arm(cx);
        }
    }

    fn terminate(&mut self, cx: &mut ActorContext<'_>, reason: &ExitReason) {
        self.disarm(cx);
        self.server.terminate(reason, cx);
    }

    fn last_words(&mut self, cx: &mut ActorContext<'_>) {
        if let Some((caller, reply)) = self.last.take() {
            caller.reply(cx, &reply);
        }
    }

    fn inspect(&self, now: Instant, overview: &mut Overview) {
        self.server.inspect(now, overview);
    }

    fn state(&self) -> Option<Bytes> {
        self.server.state()
    }

    fn replace_state(&mut self, state: &[u8]) -> bool {
        self.server.replace_state(state)
    }
}

impl<S: GenServer> fmt::Debug for ServerEngine<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(&self.server, f)
    }
}
