//! The [`Engine`] trait: the part of an OTP behavior that differs between behaviors.

use alloc::format;
use alloc::string::String;
use core::fmt;
use core::ops::ControlFlow;
use core::task::Context;

use bytes::Bytes;

use super::envelope;
use super::protocol::Protocol;
use super::supervisor::Lifeline;
use super::system::Started;
use crate::interface::Signal;
use crate::processes::ActorContext;
use crate::processes::overview::Overview;
use crate::types::{ChannelId, ExitReason, Instant, NodeId, ReplyTo};

/// Whether a behavior continues, or exits with this reason.
pub type Flow = ControlFlow<ExitReason>;

/// The result of initialization: `Break` with the exit reason if it failed, or `Continue(None)`
/// while it is still pending.
pub type Beginning = ControlFlow<ExitReason, Option<Started>>;

pub(super) type CallOf<E> = <<E as Engine>::Protocol as Protocol>::Call;
pub(super) type CastOf<E> = <<E as Engine>::Protocol as Protocol>::Cast;

/// An input that is neither a call nor a cast.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Info {
    /// A plain message, as [`ActorContext::send`] and broadcasts deliver it, or a cast of a type
    /// that the server does not accept.
    Message {
        /// The node that sent it.
        from: NodeId,
        /// The channel that it came on.
        channel: ChannelId,
        /// The content.
        payload: Bytes,
    },
    /// A signal that the process asked for: about its monitors, links, timers, nodes or calls.
    Signal(Signal),
}

/// The logic of an OTP behavior, which [`Behaviour`](super::Behaviour) runs as a process.
///
/// Each of OTP's four behaviors has an engine here. Users rarely write an engine. They implement
/// the trait that an engine runs, such as [`GenServer`](super::GenServer).
pub trait Engine: fmt::Debug + Send {
    /// The calls and casts that it accepts and the replies that it sends.
    type Protocol: Protocol;

    /// The name of this behavior in OTP, for reports.
    const KIND: &'static str = "behaviour";

    /// See [`Actor::stops_its_children`](crate::processes::Actor::stops_its_children).
    const STOPS_ITS_CHILDREN: bool = false;

    /// Called by a supervisor before a restart, with the time at which the predecessor exited.
    #[doc(hidden)]
    fn replaces(&mut self, ended_at: Instant) {
        _ = ended_at;
    }

    /// Called by a supervisor before the start, with the lifeline of this child.
    #[doc(hidden)]
    fn share_lifeline(&mut self, lifeline: &Lifeline) {
        _ = lifeline;
    }

    /// Called first. Its result is the reply to the `Start` request. While the result is pending
    /// (`None`), signals go to [`Engine::beginning`].
    fn init(&mut self, cx: &mut ActorContext<'_>) -> Beginning;

    /// Handles a signal that arrives while initialization is pending.
    fn beginning(&mut self, cx: &mut ActorContext<'_>, signal: Signal) -> Beginning {
        _ = (cx, signal);
        ControlFlow::Continue(None)
    }

    /// Whether a pending initialization has now succeeded. Checked after each [`Engine::signal`]
    /// and [`Engine::resume`] until it has.
    fn has_started(&self) -> bool {
        false
    }

    /// Called after a successful start, once the `Start` request is answered and before any other
    /// input.
    fn begin(&mut self, cx: &mut ActorContext<'_>) -> Flow {
        _ = cx;
        ControlFlow::Continue(())
    }

    /// Handles a call. Returns `Err` if the call does not decode.
    fn call(
        &mut self,
        cx: &mut ActorContext<'_>,
        reply_to: ReplyTo,
        call: &[u8],
    ) -> Result<Flow, postcard::Error>;

    /// Handles a cast. Returns `Err` if the cast does not decode; [`Engine::info`] then gets it as
    /// a message.
    fn cast(&mut self, cx: &mut ActorContext<'_>, cast: &[u8]) -> Result<Flow, postcard::Error>;

    /// Handles any other input.
    fn info(&mut self, cx: &mut ActorContext<'_>, info: Info) -> Flow;

    /// Whether an async handler is pending. Meanwhile other inputs are queued, and signals go to
    /// [`Engine::signal`] first.
    fn is_busy(&self) -> bool {
        false
    }

    /// Whether the pending handler is the one that terminates the process.
    fn is_ending(&self) -> bool {
        false
    }

    /// Whether a pending timer keeps a keyed server from being stopped as idle.
    fn is_kept(&self) -> bool {
        false
    }

    /// Whether [`Engine::resume`] may have something to do.
    fn is_waiting(&self) -> bool {
        self.is_busy()
    }

    /// Whether the pending handler awaits the signal with this number.
    fn awaits(&self, number: u64) -> bool {
        _ = number;
        false
    }

    /// The lowest number, from `from` on, for which [`Engine::awaits`] may be true.
    #[doc(hidden)]
    fn next_awaited(&self, from: u64) -> Option<u64> {
        Some(from)
    }

    /// Offers a signal to the pending handler.
    ///
    /// # Errors
    /// Returns the signal if the handler does not await it.
    fn signal(&mut self, cx: &mut ActorContext<'_>, signal: Signal) -> Result<Flow, Signal> {
        _ = cx;
        Err(signal)
    }

    /// Resumes the pending handler: see [`Actor::resume`](crate::processes::Actor::resume).
    fn resume(&mut self, cx: &mut ActorContext<'_>, task: &mut Context<'_>) -> Flow {
        _ = (cx, task);
        ControlFlow::Continue(())
    }

    /// See `Actor::needs_resume`.
    #[doc(hidden)]
    fn needs_resume(&self, task: &Context<'_>) -> bool {
        _ = task;
        true
    }

    /// Called after a system request was answered. `suspended` says whether the process is
    /// suspended now.
    fn system(&mut self, cx: &mut ActorContext<'_>, suspended: bool) {
        _ = (cx, suspended);
    }

    /// Called after one of these methods panicked. Its effects from before the panic are performed.
    fn panicked(&mut self, cx: &mut ActorContext<'_>, reason: ExitReason) -> Flow {
        _ = cx;
        ControlFlow::Break(reason)
    }

    /// Called when the parent exits, the node shuts down, or a `Stop` request arrives. By default
    /// the process exits immediately. The engine may instead continue, and return `Break` with this
    /// reason later.
    fn stop(&mut self, cx: &mut ActorContext<'_>, reason: ExitReason) -> Flow {
        _ = cx;
        ControlFlow::Break(reason)
    }

    /// Called before the process exits.
    fn terminate(&mut self, cx: &mut ActorContext<'_>, reason: &ExitReason);

    /// A final cleanup hook. It runs after [`Engine::terminate`], even if that panicked.
    #[doc(alias = "after_terminate")]
    fn last_words(&mut self, cx: &mut ActorContext<'_>) {
        _ = cx;
    }

    /// Returns a call or a cast as text, for tracing; `None` if it does not decode.
    fn describe(&self, call: bool, payload: &[u8]) -> Option<String> {
        Some(match call {
            true => format!("{:?}", envelope::read::<CallOf<Self>>(payload).ok()?),
            false => format!("{:?}", envelope::read::<CastOf<Self>>(payload).ok()?),
        })
    }

    /// See [`Actor::inspect`](crate::processes::Actor::inspect).
    fn inspect(&self, now: Instant, overview: &mut Overview) {
        _ = (now, overview);
    }

    /// Returns the serialized state, if the engine exposes it.
    fn state(&self) -> Option<Bytes>;

    /// Replaces the state. Returns whether it did.
    fn replace_state(&mut self, state: &[u8]) -> bool;
}
