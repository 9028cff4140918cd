//! Servers that handle one input at a time (OTP's `gen_server`).
//!
//! ```
//! use partisan_proto::processes::behaviour::{CallResult, Caller, GenServer, Next, Protocol};
//! use partisan_proto::processes::ActorContext;
//! use serde::{Deserialize, Serialize};
//!
//! /// Counts.
//! #[derive(Debug, Default)]
//! struct Counter {
//!     count: u64,
//! }
//!
//! #[derive(Debug, Serialize, Deserialize)]
//! enum Ask {
//!     HowMany,
//!     StopCounting,
//! }
//!
//! #[derive(Debug, Serialize, Deserialize)]
//! struct Add(u64);
//!
//! impl Protocol for Counter {
//!     type Call = Ask;
//!     type Reply = u64;
//!     type Cast = Add;
//! }
//!
//! impl GenServer for Counter {
//!     type Continue = ();
//!
//!     fn handle_call(
//!         &mut self,
//!         call: Ask,
//!         _from: Caller<u64>,
//!         _cx: &mut ActorContext<'_>,
//!     ) -> CallResult<Self> {
//!         match call {
//!             Ask::HowMany => CallResult::reply(self.count),
//!             Ask::StopCounting => CallResult::Reply(self.count, Next::stop()),
//!         }
//!     }
//!
//!     fn handle_cast(&mut self, Add(more): Add, _cx: &mut ActorContext<'_>) -> Next<Self> {
//!         self.count += more;
//!         Next::Wait
//!     }
//! }
//! ```
//!
//! **Rules.** A server handles one input at a time, in the order of its mailbox.
//!
//! - [`Next::Continue`] is handled before any other input.
//! - Any input cancels a [`Next::Timeout`]. A timeout of zero only fires if the mailbox is empty.
//! - A reply that is returned together with [`Next::Stop`] is sent after `terminate`.
//! - When a server exits, all pending calls fail with its exit reason
//!   ([`Failure::Exited`](crate::types::Failure::Exited)).
//! - A panic in a callback ends the server with [`ExitReason::Panicked`], after `terminate`.

mod engine;
#[cfg(test)]
mod tests;

pub use engine::ServerEngine;

use core::fmt;

use bytes::Bytes;

use super::{Behaviour, Caller, Info, Protocol, Started};
use crate::processes::ActorContext;
use crate::processes::overview::Overview;
use crate::types::{Duration, ExitReason, Instant, ReplyTo};

/// A server: its state, and how it handles calls, casts and other inputs. See the [module](self)
/// for an example and the rules.
#[doc(alias = "gen_server")]
pub trait GenServer: Protocol + fmt::Debug + Send + Sized {
    /// The content of [`Next::Continue`]; `()` if it is not used.
    type Continue: fmt::Debug + Send;

    /// Called first, before the start is acknowledged (`init/1`).
    fn init(&mut self, cx: &mut ActorContext<'_>) -> Init<Self> {
        _ = cx;
        Init::Run(Next::Wait)
    }

    /// Handles a call (`handle_call/3`).
    fn handle_call(
        &mut self,
        call: Self::Call,
        from: Caller<Self::Reply>,
        cx: &mut ActorContext<'_>,
    ) -> CallResult<Self>;

    /// Handles a call that does not decode as [`Protocol::Call`], for a server that has a second
    /// protocol. Returns whether it has answered; by default the caller gets
    /// [`Failure::NotUnderstood`](crate::types::Failure::NotUnderstood). It also gets a call that was written as
    /// another type, so begin the calls of a second protocol with a mark that no other call has.
    fn handle_other_call(&mut self, call: &[u8], from: ReplyTo, cx: &mut ActorContext<'_>) -> bool {
        _ = (call, from, cx);
        false
    }

    /// Handles a cast (`handle_cast/2`).
    fn handle_cast(&mut self, cast: Self::Cast, cx: &mut ActorContext<'_>) -> Next<Self>;

    /// Handles any other input: a plain message, or a signal that the server asked for
    /// (`handle_info/2`). A cast that does not decode comes here too. By default, it calls [`ActorContext::unexpected`].
    fn handle_info(&mut self, info: Info, cx: &mut ActorContext<'_>) -> Next<Self> {
        cx.unexpected(&info);
        Next::Wait
    }

    /// Called after a callback returned [`Next::Continue`] (`handle_continue/2`).
    fn handle_continue(&mut self, then: Self::Continue, cx: &mut ActorContext<'_>) -> Next<Self> {
        _ = (then, cx);
        Next::Wait
    }

    /// Called when no input came within a [`Next::Timeout`] (`handle_info(timeout, _)`).
    fn handle_timeout(&mut self, cx: &mut ActorContext<'_>) -> Next<Self> {
        _ = cx;
        Next::Wait
    }

    /// Called before the server exits (`terminate/2`): after [`Next::Stop`] or a panic, on a stop
    /// request, when its node shuts down, or when its parent exits while it traps exits. It is not called after a kill or an
    /// untrapped exit signal.
    fn terminate(&mut self, reason: &ExitReason, cx: &mut ActorContext<'_>) {
        _ = (reason, cx);
    }

    /// Used by the built-in services: see [`Actor::inspect`](crate::processes::Actor::inspect).
    fn inspect(&self, now: Instant, overview: &mut Overview) {
        _ = (now, overview);
    }

    /// Returns the state, for [`SystemRequest::GetState`](super::SystemRequest::GetState). By
    /// default it is not exposed.
    fn state(&self) -> Option<Bytes> {
        None
    }

    /// Replaces the state, for [`SystemRequest::ReplaceState`](super::SystemRequest::ReplaceState).
    /// Returns whether it did.
    fn replace_state(&mut self, state: &[u8]) -> bool {
        _ = state;
        false
    }
}

/// What a server does next.
pub enum Next<S: GenServer> {
    /// Wait for the next input (`noreply`).
    Wait,
    /// Wait, and call [`GenServer::handle_timeout`] if no input comes within this time.
    Timeout(Duration),
    /// Call [`GenServer::handle_continue`] before any other input is handled.
    Continue(S::Continue),
    /// Exit with this reason.
    Stop(ExitReason),
}

/// The result of handling a call.
pub enum CallResult<S: GenServer> {
    /// Send this reply, and do this next. With [`Next::Stop`] the reply is sent after
    /// [`GenServer::terminate`].
    Reply(S::Reply, Next<S>),
    /// Do not reply now. Any process that holds the [`Caller`] may reply later.
    NoReply(Next<S>),
}

/// The result of `init`.
pub enum Init<S: GenServer> {
    /// The server has started. With [`Next::Stop`] the start fails instead, and the starting
    /// process gets the reason.
    Run(Next<S>),
    /// The server has nothing to do (`ignore`). It ends with [`ExitReason::Normal`].
    Ignore,
}

/// The [`Actor`](crate::processes::Actor) that runs a [`GenServer`].
pub type ServerProcess<S> = Behaviour<ServerEngine<S>>;

impl<S: GenServer> ServerProcess<S> {
    /// Creates a server that starts as soon as its process does.
    #[must_use]
    pub fn new(server: S) -> Self {
        Self::of(ServerEngine::new(server, None))
    }

    /// Creates a server that has already been initialized. `init` is not called, and the server
    /// begins with `next` (`gen_server:enter_loop`).
    #[must_use]
    pub fn enter_loop(server: S, next: Next<S>) -> Self {
        Self::of(ServerEngine::new(server, Some(next)))
    }
}

impl<S: GenServer> From<S> for ServerProcess<S> {
    fn from(server: S) -> Self {
        Self::new(server)
    }
}

impl<S: GenServer> Next<S> {
    /// Exits with [`ExitReason::Normal`].
    #[must_use]
    pub const fn stop() -> Self {
        Self::Stop(ExitReason::Normal)
    }
}

impl<S: GenServer> CallResult<S> {
    /// Replies, and waits for the next input.
    #[must_use]
    pub const fn reply(reply: S::Reply) -> Self {
        Self::Reply(reply, Next::Wait)
    }

    /// Waits for the next input. The reply is sent later.
    #[must_use]
    pub const fn later() -> Self {
        Self::NoReply(Next::Wait)
    }
}

impl<S: GenServer> Init<S> {
    /// Fails to start (`{stop, Reason}`).
    #[must_use]
    pub const fn stop(reason: ExitReason) -> Self {
        Self::Run(Next::Stop(reason))
    }

    pub(super) const fn started(&self) -> Started {
        match self {
            Self::Run(_) => Started::Running,
            Self::Ignore => Started::Ignored,
        }
    }
}

// Written by hand, because derives would require the same traits of `S`.

impl<S: GenServer> fmt::Debug for Next<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Wait => f.write_str("Wait"),
            Self::Timeout(after) => write!(f, "Timeout({after:?})"),
            Self::Continue(then) => write!(f, "Continue({then:?})"),
            Self::Stop(reason) => write!(f, "Stop({reason})"),
        }
    }
}

impl<S: GenServer> fmt::Debug for CallResult<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Reply(reply, next) => write!(f, "Reply({reply:?}, {next:?})"),
            Self::NoReply(next) => write!(f, "NoReply({next:?})"),
        }
    }
}

impl<S: GenServer> fmt::Debug for Init<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Run(next) => write!(f, "Run({next:?})"),
            Self::Ignore => f.write_str("Ignore"),
        }
    }
}
