//! State machines that can postpone events, use timeouts, and run code when a state is entered
//! (`gen_statem`).
//!
//! ```
//! use core::time::Duration;
//! use partisan_proto::processes::behaviour::{Event, GenStatem, Initial, Protocol, Timeout, Transition};
//! use partisan_proto::processes::ActorContext;
//!
//! /// A door with a code lock. It closes by itself.
//! #[derive(Debug)]
//! struct Door {
//!     code: u32,
//! }
//!
//! #[derive(Debug, PartialEq)]
//! enum State {
//!     Locked,
//!     Open,
//! }
//!
//! impl Protocol for Door {
//!     type Call = ();
//!     type Reply = bool;
//!     type Cast = u32;
//! }
//!
//! impl GenStatem for Door {
//!     type State = State;
//!     type Content = ();
//!     type Timer = ();
//!
//!     fn init(&mut self, _: &mut ActorContext<'_>) -> Initial<Self> {
//!         Initial::state(State::Locked)
//!     }
//!
//!     // Here each state has its own function. One function for all states works, too.
//!     fn handle_event(
//!         &mut self,
//!         state: &State,
//!         event: &Event<Self>,
//!         _: &mut ActorContext<'_>,
//!     ) -> Transition<Self> {
//!         match state {
//!             State::Locked => self.locked(event),
//!             State::Open => self.open(event),
//!         }
//!     }
//! }
//!
//! impl Door {
//!     fn locked(&mut self, event: &Event<Self>) -> Transition<Self> {
//!         match event {
//!             Event::Cast(code) if *code == self.code => {
//!                 Transition::next(State::Open).timeout(Timeout::State, Duration::from_secs(10), ())
//!             }
//!             // The caller waits until the door is open.
//!             Event::Call(..) => Transition::keep().postpone(),
//!             _ => Transition::keep(),
//!         }
//!     }
//!
//!     fn open(&mut self, event: &Event<Self>) -> Transition<Self> {
//!         match event {
//!             Event::Timeout(Timeout::State, ()) => Transition::next(State::Locked),
//!             Event::Call(caller, ()) => Transition::keep().reply(*caller, true),
//!             _ => Transition::keep(),
//!         }
//!     }
//! }
//! ```
//!
//! # Rules
//!
//! **Order of events.** Inserted and postponed events come first, then zero timeouts, then the
//! mailbox. Any other timeout is appended to the mailbox when it fires.
//!
//! **After each event** the replies are sent in order. If the state changed, the new state is
//! entered, provided that [`GenStatem::STATE_ENTER`] is set. A postponed event is kept until the
//! state changes. Then all postponed events are queued before the other events, the oldest first.
//! Inserted events come before them. A postponed call counts as not yet started: it is dropped if
//! its caller stops waiting, and an overloaded machine may reject it.
//!
//! **Timeouts.** Any event cancels the event timeout. A change of state cancels the state timeout.
//! Named timeouts continue. Starting a timeout replaces a running one of the same kind. If the
//! actions after one event name the same timeout several times, the last of them counts; actions of
//! the entered state come after those of the event. A canceled timeout never arrives, even if it is
//! already in the mailbox.
//!
//! **Changing the callback module** (`change_callback_module`, `push_callback_module` and
//! `pop_callback_module` in OTP) needs no special action. Any callback can change the machine's
//! behavior by assigning to `*self`, and can restore it later. The state, the queue and the
//! timeouts are preserved.
//!
//! **When the machine exits**, pending calls fail with its exit reason.
//!
//! The following actions are not allowed when a state is entered, and do not compile:
//!
//! ```compile_fail
//! # use partisan_proto::processes::behaviour::{Entered, Event, GenStatem};
//! fn inserts<M: GenStatem<Content = ()>>() -> Entered<M> {
//!     Entered::keep().next_event(Event::Internal(()))
//! }
//! ```
//! ```compile_fail
//! # use partisan_proto::processes::behaviour::{Entered, GenStatem};
//! fn postpones<M: GenStatem>() -> Entered<M> {
//!     Entered::keep().postpone()
//! }
//! ```
//! ```compile_fail
//! # use partisan_proto::processes::behaviour::{Entered, GenStatem, gen_statem::Action};
//! fn postpones<M: GenStatem>() -> Entered<M> {
//!     Entered::keep().action(Action::Postpone(true))
//! }
//! ```
//! ```compile_fail
//! # use partisan_proto::processes::behaviour::{Entered, GenStatem};
//! fn changes<M: GenStatem>(state: M::State) -> Entered<M> {
//!     Entered::next(state)
//! }
//! ```
//! ```
//! # use partisan_proto::processes::behaviour::{Entered, GenStatem, Timeout};
//! fn waits<M: GenStatem<Content = ()>>() -> Entered<M> {
//!     Entered::keep().timeout(Timeout::State, core::time::Duration::from_secs(1), ())
//! }
//! ```

mod engine;
mod outcome;
mod postponed;
#[cfg(test)]
mod tests;
mod timeouts;

pub use engine::{DEFAULT_POSTPONED, StatemEngine};
pub use outcome::{Action, Entered, Entry, First, Initial, Outcome, To, Transition, When};
pub use timeouts::Timeout;

use core::fmt;

use bytes::Bytes;

use super::{Behaviour, Caller, Info, Protocol};
use crate::processes::ActorContext;
use crate::types::ExitReason;

/// A state machine: its data, and how it handles each event in each state. See the [module](self)
/// for an example and the rules.
#[doc(alias("gen_statem", "fsm"))]
pub trait GenStatem: Protocol + fmt::Debug + Send + Sized {
    /// The states. Going to a state that is not equal to the current one is a change of state.
    type State: PartialEq + fmt::Debug + Send;
    /// The content of inserted events and timeouts; `()` if there is none.
    type Content: fmt::Debug + Send;
    /// The names of the named timeouts; `()` if there is at most one.
    type Timer: Ord + Clone + fmt::Debug + Send;

    /// Whether [`GenStatem::enter`] is called (`state_enter`).
    const STATE_ENTER: bool = false;

    /// Called first, before the start is acknowledged (`init/1`).
    fn init(&mut self, cx: &mut ActorContext<'_>) -> Initial<Self>;

    /// Handles an event (`handle_event/4`, or a state function).
    fn handle_event(
        &mut self,
        state: &Self::State,
        event: &Event<Self>,
        cx: &mut ActorContext<'_>,
    ) -> Transition<Self>;

    /// Called when a state is entered, for the first time or again (`handle_event(enter, Old,
    /// State, Data)`), if [`GenStatem::STATE_ENTER`] is set. At the start, `old` is the first state
    /// itself.
    fn enter(
        &mut self,
        old: &Self::State,
        state: &Self::State,
        cx: &mut ActorContext<'_>,
    ) -> Entered<Self> {
        _ = (old, state, cx);
        Entered::keep()
    }

    /// Called before the machine exits (`terminate/3`), in the same cases as
    /// [`GenServer::terminate`](super::GenServer::terminate).
    fn terminate(&mut self, state: &Self::State, reason: &ExitReason, cx: &mut ActorContext<'_>) {
        _ = (state, reason, cx);
    }

    /// Returns the state and the data, for
    /// [`SystemRequest::GetState`](super::SystemRequest::GetState). By default they are not
    /// exposed.
    fn state(&self, state: &Self::State) -> Option<Bytes> {
        _ = state;
        None
    }

    /// Replaces the data and returns the new state, for
    /// [`SystemRequest::ReplaceState`](super::SystemRequest::ReplaceState). Returns `None` if it
    /// does not replace them. This does not count as a state change: `enter` is not called, and
    /// postponed events stay postponed.
    fn replace_state(&mut self, state: &[u8]) -> Option<Self::State> {
        _ = state;
        None
    }
}

/// An event of a state machine.
pub enum Event<M: GenStatem> {
    /// A call (`{call, From}`).
    Call(Caller<M::Reply>, M::Call),
    /// A cast (`cast`).
    Cast(M::Cast),
    /// Any other input (`info`).
    Info(Info),
    /// An inserted event (`internal`).
    Internal(M::Content),
    /// A timeout (`timeout`, `state_timeout`, `{timeout, Name}`).
    Timeout(Timeout<M::Timer>, M::Content),
}

/// The [`Actor`](crate::processes::Actor) that runs a [`GenStatem`].
pub type StatemProcess<M> = Behaviour<StatemEngine<M>>;

impl<M: GenStatem> StatemProcess<M> {
    /// Creates a state machine that starts as soon as its process does.
    #[must_use]
    pub fn new(machine: M) -> Self {
        Self::of(StatemEngine::new(machine, None))
    }

    /// Creates a state machine that has already been initialized. `init` is not called
    /// (`gen_statem:enter_loop`).
    #[must_use]
    pub fn enter_loop(machine: M, initial: Initial<M>) -> Self {
        Self::of(StatemEngine::new(machine, Some(initial)))
    }

    /// Sets how many events may be postponed. Their payloads are also limited to 256 MiB in total.
    /// Exceeding either limit terminates the machine with [`ExitReason::SystemLimit`].
    ///
    /// Calls with a timeout are shed instead: they fail with
    /// [`Failure::Overloaded`](crate::types::Failure::Overloaded) once this count or 64 MiB is
    /// reached.
    #[must_use]
    pub const fn max_postponed(mut self, events: usize) -> Self {
        self.engine_mut().max_postponed = events;
        self
    }
}

impl<M: GenStatem> fmt::Debug for Event<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Call(caller, call) => write!(f, "Call({caller:?}, {call:?})"),
            Self::Cast(cast) => write!(f, "Cast({cast:?})"),
            Self::Info(info) => write!(f, "{info:?}"),
            Self::Internal(content) => write!(f, "Internal({content:?})"),
            Self::Timeout(timeout, content) => write!(f, "Timeout({timeout:?}, {content:?})"),
        }
    }
}
