//! The return values of a state machine's callbacks.

use alloc::vec::Vec;
use core::fmt;

use super::{Event, GenStatem, Timeout};
use crate::processes::behaviour::Caller;
use crate::types::{Duration, ExitReason, Instant};

/// The result of a callback: the next state, and the actions to perform in order.
#[must_use]
pub struct Outcome<M: GenStatem, T> {
    pub(super) to: T,
    pub(super) actions: Vec<Action<M>>,
}

/// The result of handling an event.
pub type Transition<M> = Outcome<M, To<<M as GenStatem>::State>>;

/// The result of entering a state.
pub type Entered<M> = Outcome<M, Entry>;

/// The result of `init`.
pub type Initial<M> = Outcome<M, First<<M as GenStatem>::State>>;

/// The next state after an event.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum To<S> {
    /// Go to this state, which may be the current one (`next_state`).
    Next(S),
    /// Stay in the current state (`keep_state`).
    Keep,
    /// Stay, and enter the current state again (`repeat_state`).
    Repeat,
    /// Exit (`stop`, `stop_and_reply`).
    Stop(ExitReason),
}

/// What happens after a state was entered.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Entry {
    /// Continue.
    Keep,
    /// Enter the state once more.
    Repeat,
    /// Exit with this reason.
    Stop(ExitReason),
}

/// How a state machine starts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum First<S> {
    /// Start in this state.
    State(S),
    /// Do not start, and exit with [`ExitReason::Normal`] (`ignore`).
    Ignore,
    /// Fail to start, with this reason.
    Stop(ExitReason),
}

/// An action that accompanies a state transition.
pub enum Action<M: GenStatem> {
    /// Reply to a call.
    Reply(Caller<M::Reply>, M::Reply),
    /// Whether to postpone the event until the state changes.
    Postpone(bool),
    /// Insert an event before all queued ones.
    NextEvent(Event<M>),
    /// Start a timeout. It replaces a running one of the same kind.
    Start(Timeout<M::Timer>, When, M::Content),
    /// Change the content of a running timeout. If it is not running, it fires immediately.
    Update(Timeout<M::Timer>, M::Content),
    /// Cancel a timeout.
    Cancel(Timeout<M::Timer>),
}

/// When a timeout fires.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum When {
    /// After this time. A timeout of zero comes before the events in the mailbox.
    After(Duration),
    /// At this time (`{abs, true}`). A time in the past fires now, after the events in the
    /// mailbox.
    At(Instant),
}

impl From<Duration> for When {
    fn from(after: Duration) -> Self {
        Self::After(after)
    }
}

impl From<Instant> for When {
    fn from(at: Instant) -> Self {
        Self::At(at)
    }
}

impl<M: GenStatem, T> Outcome<M, T> {
    const fn to(to: T) -> Self {
        Self { to, actions: Vec::new() }
    }

    fn with_action(mut self, action: Action<M>) -> Self {
        self.actions.push(action);
        self
    }

    /// Replies to a call (`{reply, From, Reply}`).
    pub fn reply(self, caller: Caller<M::Reply>, reply: M::Reply) -> Self {
        self.with_action(Action::Reply(caller, reply))
    }

    /// Starts a timeout that fires after a [`Duration`] or at an [`Instant`]. It replaces a running
    /// one of the same kind.
    pub fn timeout(
        self,
        timeout: Timeout<M::Timer>,
        when: impl Into<When>,
        content: M::Content,
    ) -> Self {
        self.with_action(Action::Start(timeout, when.into(), content))
    }

    /// Changes the content of a running timeout (`update`). If it is not running, it fires now.
    pub fn update(self, timeout: Timeout<M::Timer>, content: M::Content) -> Self {
        self.with_action(Action::Update(timeout, content))
    }

    /// Cancels a timeout (`cancel`, `infinity`).
    pub fn cancel(self, timeout: Timeout<M::Timer>) -> Self {
        self.with_action(Action::Cancel(timeout))
    }
}

impl<M: GenStatem> Transition<M> {
    /// Goes to a state, which may be the current one (`next_state`).
    pub const fn next(state: M::State) -> Self {
        Self::to(To::Next(state))
    }

    /// Stays in the current state (`keep_state`).
    pub const fn keep() -> Self {
        Self::to(To::Keep)
    }

    /// Stays, and enters the current state again (`repeat_state`).
    pub const fn repeat() -> Self {
        Self::to(To::Repeat)
    }

    /// Stops the machine (`stop`, `stop_and_reply`). Any replies that you add are sent first, and
    /// other actions are ignored.
    pub const fn stop(reason: ExitReason) -> Self {
        Self::to(To::Stop(reason))
    }

    /// Adds any action. [`Entered`] has no such method, because a state that is entered must not
    /// postpone or insert events.
    pub fn action(self, action: Action<M>) -> Self {
        self.with_action(action)
    }

    /// Postpones the event until the state changes.
    pub fn postpone(self) -> Self {
        self.with_action(Action::Postpone(true))
    }

    /// Inserts an event before all queued ones. Several inserted events keep the order in which
    /// they are added here.
    pub fn next_event(self, event: Event<M>) -> Self {
        self.with_action(Action::NextEvent(event))
    }
}

impl<M: GenStatem> Entered<M> {
    /// Continues in the state.
    pub const fn keep() -> Self {
        Self::to(Entry::Keep)
    }

    /// Enters the state once more.
    pub const fn repeat() -> Self {
        Self::to(Entry::Repeat)
    }

    /// Stops the machine in the state that was being entered.
    pub const fn stop(reason: ExitReason) -> Self {
        Self::to(Entry::Stop(reason))
    }
}

impl<M: GenStatem> Initial<M> {
    /// Starts in a state.
    pub const fn state(state: M::State) -> Self {
        Self::to(First::State(state))
    }

    /// Does not start, because there is nothing to do.
    pub const fn ignore() -> Self {
        Self::to(First::Ignore)
    }

    /// Fails to start. The process that starts the machine gets the reason.
    pub const fn stop(reason: ExitReason) -> Self {
        Self::to(First::Stop(reason))
    }

    /// Inserts an event. It is handled after the first state is entered and before the mailbox.
    pub fn next_event(self, event: Event<M>) -> Self {
        self.with_action(Action::NextEvent(event))
    }
}

impl<M: GenStatem, T: fmt::Debug> fmt::Debug for Outcome<M, T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?} {:?}", self.to, self.actions)
    }
}

impl<M: GenStatem> fmt::Debug for Action<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Reply(caller, reply) => write!(f, "Reply({caller:?}, {reply:?})"),
            Self::Postpone(on) => write!(f, "Postpone({on})"),
            Self::NextEvent(event) => write!(f, "NextEvent({event:?})"),
            Self::Start(timeout, when, content) => {
                write!(f, "Start({timeout:?}, {when:?}, {content:?})")
            }
            Self::Update(timeout, content) => write!(f, "Update({timeout:?}, {content:?})"),
            Self::Cancel(timeout) => write!(f, "Cancel({timeout:?})"),
        }
    }
}
