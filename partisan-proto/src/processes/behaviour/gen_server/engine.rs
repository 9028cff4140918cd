//! The engine that runs a [`GenServer`].

use core::fmt;
use core::ops::ControlFlow;

use bytes::Bytes;

use super::{CallResult, GenServer, Init, Next};
use crate::interface::Signal;
use crate::processes::ActorContext;
use crate::processes::behaviour::{Beginning, Caller, Engine, Flow, Info, Started, envelope};
use crate::processes::overview::Overview;
use crate::types::{Duration, ExitReason, Instant, ReplyTo};

/// The engine that runs a [`GenServer`].
pub struct ServerEngine<S: GenServer> {
    server: S,
    /// The first action after the start. If it is set beforehand (`enter_loop`), `init` is skipped.
    initial_next: Option<Next<S>>,
    /// The duration of the current [`Next::Timeout`].
    timeout: Option<Duration>,
    /// The timer of that timeout.
    timer: Option<u64>,
    /// The reply that is sent after `terminate`.
    final_reply: Option<(Caller<S::Reply>, S::Reply)>,
}

impl<S: GenServer> ServerEngine<S> {
    pub(super) const fn new(server: S, initial_next: Option<Next<S>>) -> Self {
        Self { server, initial_next, timeout: None, timer: None, final_reply: None }
    }

    /// The server's state.
    pub const fn server(&self) -> &S {
        &self.server
    }

    /// Performs `next` and any continuations, until the server waits or exits.
    fn run(&mut self, cx: &mut ActorContext<'_>, mut next: Next<S>) -> Flow {
        loop {
            match next {
                Next::Wait => return ControlFlow::Continue(()),
                Next::Timeout(after) => {
                    self.timeout = Some(after);
                    self.arm(cx);
                    return ControlFlow::Continue(());
                }
                Next::Continue(_) if cx.has_exited() => return ControlFlow::Continue(()),
                Next::Continue(then) => next = self.server.handle_continue(then, cx),
                Next::Stop(reason) => return ControlFlow::Break(reason),
            }
        }
    }

    /// Starts the timer of the current timeout. A zero timeout is queued behind the inputs that are
    /// already in the mailbox, so the first of them cancels it.
    fn arm(&mut self, cx: &mut ActorContext<'_>) {
        self.timer = self.timeout.map(|after| cx.send_after(after, cx.me(), envelope::timer()));
    }

    fn disarm(&mut self, cx: &mut ActorContext<'_>) {
        if let Some(timer) = self.timer.take() {
            cx.cancel_timer(timer);
        }
    }

    /// Cancels the current timeout because an input has arrived.
    fn cancel_timeout(&mut self, cx: &mut ActorContext<'_>) {
        self.timeout = None;
        self.disarm(cx);
    }
}

impl<S: GenServer> Engine for ServerEngine<S> {
    type Protocol = S;

    const KIND: &'static str = "gen_server";

    fn init(&mut self, cx: &mut ActorContext<'_>) -> Beginning {
        // A preset first action (`enter_loop`) replaces `init`.
        if self.initial_next.is_some() {
            return ControlFlow::Continue(Some(Started::Running));
        }
        let init = self.server.init(cx);
        let started = init.started();
        match init {
            Init::Run(Next::Stop(reason)) => return ControlFlow::Break(reason),
            Init::Run(next) => self.initial_next = Some(next),
            Init::Ignore => {}
        }
        ControlFlow::Continue(Some(started))
    }

    fn begin(&mut self, cx: &mut ActorContext<'_>) -> Flow {
        let initial_next = self.initial_next.take().unwrap_or(Next::Wait);
        self.run(cx, initial_next)
    }

    fn call(
        &mut self,
        cx: &mut ActorContext<'_>,
        reply_to: ReplyTo,
        call: &[u8],
    ) -> Result<Flow, postcard::Error> {
        let call = match envelope::read(call) {
            Ok(call) => call,
            // The server may handle a call that does not decode as its call type.
            Err(_) if self.server.handle_other_call(call, reply_to, cx) => {
                return Ok(ControlFlow::Continue(()));
            }
            Err(error) => return Err(error),
        };

        self.cancel_timeout(cx);
        let from = Caller::new(reply_to);
        let next = match self.server.handle_call(call, from, cx) {
            // This reply is deferred until the server terminates.
            CallResult::Reply(reply, next @ Next::Stop(_)) => {
                self.final_reply = Some((from, reply));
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
        self.cancel_timeout(cx);
        let next = self.server.handle_cast(cast, cx);
        Ok(self.run(cx, next))
    }

    fn info(&mut self, cx: &mut ActorContext<'_>, info: Info) -> Flow {
        if let Info::Signal(Signal::Timer { number, payload }) = &info
            && envelope::is_timer(payload)
        {
            // Ignore a timeout that was canceled or replaced.
            if self.timer != Some(*number) {
                return ControlFlow::Continue(());
            }
            self.timer = None;
            self.timeout = None;
            let next = self.server.handle_timeout(cx);
            return self.run(cx, next);
        }
        self.cancel_timeout(cx);
        let next = self.server.handle_info(info, cx);
        self.run(cx, next)
    }

    /// Restarts the timeout after a system request, unless the server is now suspended.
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
        if let Some((caller, reply)) = self.final_reply.take() {
            caller.reply(cx, &reply);
        }
    }

    fn inspect(&self, now: Instant, overview: &mut Overview) {
        self.server.inspect(now, overview);
    }

    fn next_awaited(&self, _: u64) -> Option<u64> {
        None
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
