//! Servers with async handlers.
//!
//! A [`GenServer`](super::GenServer) handler must return immediately. An [`AsyncServer`] handler
//! may `await` replies from other processes and timers. As in OTP, the server handles no other
//! input in the meantime, while all other processes keep running.
//!
//! ```
//! use partisan_proto::processes::behaviour::{AnswerError, AsyncContext, AsyncServer, Protocol, ServerRef};
//! # use partisan_proto::Duration;
//!
//! /// Knows prices in one currency.
//! #[derive(Debug)]
//! struct Prices;
//!
//! impl Protocol for Prices {
//!     type Call = String;
//!     type Reply = u32;
//!     type Cast = ();
//! }
//!
//! /// Adds up the prices of several goods.
//! #[derive(Debug)]
//! struct Cashier {
//!     prices: ServerRef<Prices>,
//! }
//!
//! impl Protocol for Cashier {
//!     type Call = Vec<String>;
//!     type Reply = Option<u32>;
//!     type Cast = ();
//! }
//!
//! impl AsyncServer for Cashier {
//!     async fn handle_call(&mut self, goods: Vec<String>, cx: &AsyncContext) -> Option<u32> {
//!         let mut sum = 0;
//!         for name in goods {
//!             sum += cx.call(&self.prices, &name, Some(Duration::from_secs(1))).await.ok()?;
//!         }
//!         Some(sum)
//!     }
//! }
//! ```
//!
//! The same server runs on tokio and in both simulators. On tokio, which includes the service
//! simulator, handlers can await any future, such as timers, channels, locks and sockets. The same
//! holds on an [`Endpoint`](crate::endpoint::Endpoint) that has a waker. The protocol simulator
//! supports only the futures of [`AsyncContext`] and combinations of them. A handler that awaits
//! anything else there hangs forever.

mod context;
mod engine;
#[cfg(test)]
mod tests;
mod timers;

pub use context::AsyncContext;
pub use engine::AsyncEngine;

use alloc::boxed::Box;
use core::error::Error;
use core::fmt;
use core::future::Future;

use super::{Behaviour, Info, Protocol};
use crate::types::ExitReason;

/// A server with async handlers. See the [module](self) for an example.
///
/// If a handler panics, the server exits and its state is lost.
pub trait AsyncServer: Protocol + fmt::Debug + Send + Sized {
    /// Called first, for example to load the state and set timers (`init/1`). The process that
    /// starts the server waits until this returns, and all inputs are queued until then.
    ///
    /// # Errors
    /// An error fails the start, and [`AsyncServer::terminate`] is not called. The error's text
    /// becomes the exit reason, which the callers of a keyed server get in
    /// [`KeyedError::Start`](crate::processes::keyed::KeyedError::Start).
    fn before_start(
        &mut self,
        cx: &AsyncContext,
    ) -> impl Future<Output = Result<(), Box<dyn Error + Send + Sync>>> + Send {
        _ = cx;
        async { Ok(()) }
    }

    /// Called after [`AsyncServer::before_start`], once the start has been acknowledged.
    fn started(&mut self, cx: &AsyncContext) -> impl Future<Output = ()> + Send {
        _ = cx;
        core::future::ready(())
    }

    /// Handles a call, and returns the reply (`handle_call/3`).
    fn handle_call(
        &mut self,
        call: Self::Call,
        cx: &AsyncContext,
    ) -> impl Future<Output = Self::Reply> + Send;

    /// Handles a cast (`handle_cast/2`). By default it is ignored.
    fn handle_cast(
        &mut self,
        cast: Self::Cast,
        cx: &AsyncContext,
    ) -> impl Future<Output = ()> + Send {
        _ = (cast, cx);
        core::future::ready(())
    }

    /// Handles a timer that was set with [`AsyncContext::set_timer`]. By default it is ignored.
    fn handle_named_timer(
        &mut self,
        name: &str,
        cx: &AsyncContext,
    ) -> impl Future<Output = ()> + Send {
        _ = (name, cx);
        core::future::ready(())
    }

    /// Handles any other input: a plain message, or a signal that the server asked for and did not
    /// await (`handle_info/2`). A cast that does not decode comes here too. By default, it calls
    /// [`AsyncContext::unexpected`].
    fn handle_info(&mut self, info: Info, cx: &AsyncContext) -> impl Future<Output = ()> + Send {
        cx.unexpected(&info);
        core::future::ready(())
    }

    /// Called before the server exits (`terminate/2`), for example to await a final write.
    ///
    /// It runs after [`AsyncContext::end`], on a stop request, when its node shuts down, and when the parent exits while the
    /// server traps exits. It does not run after a panic, a kill, or an untrapped exit signal.
    ///
    /// A keyed server can get a more detailed cause from
    /// [`Activation::stop_cause`](crate::processes::keyed::Activation::stop_cause). The next server
    /// for its key starts only after this method returns.
    fn terminate(
        &mut self,
        reason: &ExitReason,
        cx: &AsyncContext,
    ) -> impl Future<Output = ()> + Send {
        _ = (reason, cx);
        core::future::ready(())
    }

    /// Whether every call names a method; only for `#[interface]`.
    #[doc(hidden)]
    const __HAS_METHODS: bool = false;

    /// The error that a method has returned, for spans; only for `#[interface]`.
    #[doc(hidden)]
    fn __error(reply: &Self::Reply) -> Option<&dyn fmt::Debug> {
        _ = reply;
        None
    }

    /// The method that a call names, for spans and metrics; only for `#[interface]`.
    #[doc(hidden)]
    fn __method(call: &Self::Call) -> Option<&'static str> {
        _ = call;
        None
    }
}

/// The actor that runs an [`AsyncServer`].
pub type AsyncServerProcess<S> = Behaviour<AsyncEngine<S>>;

impl<S: AsyncServer> AsyncServerProcess<S> {
    /// Creates a server that starts as soon as its process does.
    #[must_use]
    pub fn of_async(server: S) -> Self {
        Self::of(AsyncEngine::new(server))
    }
}

impl<S: AsyncServer> From<S> for AsyncServerProcess<S> {
    fn from(server: S) -> Self {
        Self::of_async(server)
    }
}
