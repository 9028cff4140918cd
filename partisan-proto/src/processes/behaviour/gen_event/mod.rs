//! Event managers: each event goes to all handlers, which can be added and removed (`gen_event`).
//!
//! ```
//! use partisan_proto::processes::behaviour::gen_event::{Bus, EventManager, Handled, Handler};
//! use partisan_proto::processes::behaviour::{EventManagerProcess, Never};
//! use partisan_proto::processes::ActorContext;
//!
//! /// The events of this manager.
//! #[derive(Debug)]
//! struct Alarms;
//!
//! impl Bus for Alarms {
//!     type Event = String;
//!     type Query = ();
//!     type Answer = usize;
//! }
//!
//! /// Counts the alarms.
//! #[derive(Debug, Default)]
//! struct Count(usize);
//!
//! impl Handler<Alarms> for Count {
//!     fn handle_event(&mut self, _: &String, _: &mut ActorContext<'_>) -> Handled {
//!         self.0 += 1;
//!         Handled::Keep
//!     }
//!
//!     fn handle_call(&mut self, _: (), _: &mut ActorContext<'_>) -> (usize, Handled) {
//!         (self.0, Handled::Keep)
//!     }
//! }
//!
//! let manager = EventManager::<Alarms>::new().kind("count", |_, _| Ok(Count::default()));
//! let process = EventManagerProcess::new(manager);
//! # drop(process);
//! ```
//!
//! **Rules.**
//!
//! - Code cannot be sent between nodes. So you register every *kind* of handler when you create the
//!   manager, and a request to add a handler names its kind.
//! - The newest handler receives an event first.
//! - A handler that panics is removed. The other handlers are not affected.
//! - A *supervised* handler has an owner process, which may be on any node. The handler is removed
//!   when its owner exits, and the owner gets a [`HandlerExit`] when the handler is removed. A
//!   manager that is killed sends none, so an owner must also monitor the manager.

mod engine;
mod handlers;
#[cfg(test)]
mod tests;

pub use engine::EventEngine;

use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;

use serde::{Deserialize, Serialize};

use super::{Behaviour, Info, Protocol, Report, Term};
use crate::processes::ActorContext;
use crate::types::ExitReason;
use crate::types::ordered::OrderedMap;

/// The types of an event manager.
pub trait Bus: fmt::Debug + Send + 'static {
    /// The events that all handlers receive.
    type Event: Term;
    /// The queries that can be sent to a single handler.
    type Query: Term;
    /// The responses to those queries.
    type Answer: Term;

    /// Called when a manager starts, for example to subscribe to signals.
    fn begin(cx: &mut ActorContext<'_>) {
        _ = cx;
    }

    /// Converts a signal or a plain message to an event. If this returns `None`, the handlers
    /// receive the input in [`Handler::handle_info`].
    fn event_of(info: &Info, cx: &mut ActorContext<'_>) -> Option<Self::Event> {
        _ = (info, cx);
        None
    }
}

/// A handler of a manager.
pub trait Handler<B: Bus>: fmt::Debug + Send {
    /// Handles an event (`handle_event/2`).
    fn handle_event(&mut self, event: &B::Event, cx: &mut ActorContext<'_>) -> Handled;

    /// Responds to a query (`handle_call/2`).
    fn handle_call(&mut self, query: B::Query, cx: &mut ActorContext<'_>) -> (B::Answer, Handled);

    /// Handles any other input of the manager (`handle_info/2`). By default it is only reported
    /// ([`Report::Unexpected`](super::Report)).
    fn handle_info(&mut self, info: &Info, cx: &mut ActorContext<'_>) -> Handled {
        cx.report(Report::unexpected(info));
        Handled::Keep
    }

    /// Called before the handler is removed (`terminate/2`). The result is the reply to the delete
    /// request, or is passed to the handler that replaces this one.
    fn terminate(&mut self, why: Leaving, cx: &mut ActorContext<'_>) -> Vec<u8> {
        _ = (why, cx);
        Vec::new()
    }
}

/// What happens to a handler after it has handled an input.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Handled {
    /// It stays installed.
    Keep,
    /// It is removed (`remove_handler`).
    Remove,
    /// Another handler replaces it (`swap_handler`).
    Swap {
        /// The arguments of its `terminate`.
        args: Vec<u8>,
        /// The new handler.
        by: HandlerId,
        /// The arguments of the new handler.
        by_args: Vec<u8>,
    },
}

/// Why a handler is removed.
#[doc(alias = "RemovalReason")]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Leaving {
    /// A request to remove it, with these arguments.
    Deleted(Vec<u8>),
    /// Another handler replaces it. The request for that had these arguments.
    Swapped(Vec<u8>),
    /// The handler itself asked to be removed.
    Removed,
    /// It panicked.
    Crashed(ExitReason),
    /// Its owner exited.
    OwnerEnded(ExitReason),
    /// The manager is exiting.
    Stopped(ExitReason),
}

/// Names a handler by its kind, and by an instance if there can be several of that kind (`Module`,
/// `{Module, Id}`).
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct HandlerId {
    /// The kind.
    pub kind: String,
    /// The instance.
    pub instance: Option<String>,
}

impl From<&str> for HandlerId {
    fn from(kind: &str) -> Self {
        Self { kind: kind.into(), instance: None }
    }
}

/// The plain message that the owner of a supervised handler gets when the handler is removed
/// (`gen_event_EXIT`). A manager that is killed sends none: monitor it to learn of that.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HandlerExit {
    /// The handler.
    pub handler: HandlerId,
    /// Why it was removed.
    pub why: Leaving,
}

/// A call to a manager. Events are sent as casts (`notify/2`) or with [`Ask::Notify`].
#[doc(alias = "Request")]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Ask<E, Q> {
    /// Pass this event to all handlers, and answer [`Answer::Done`] when they have handled it
    /// (`sync_notify/2`).
    Notify(E),
    /// Query one handler (`call/3`). The answer is [`Answer::Answered`].
    Query(HandlerId, Q),
    /// Add a handler (`add_handler/3`, `add_sup_handler/3`). The answer is [`Answer::Done`].
    Add {
        /// The handler. Adding the same name twice adds two handlers.
        handler: HandlerId,
        /// Its arguments.
        args: Vec<u8>,
        /// Whether the caller becomes its owner.
        supervised: bool,
    },
    /// Remove a handler (`delete_handler/3`). The answer is [`Answer::Deleted`].
    Delete {
        /// The handler.
        handler: HandlerId,
        /// The arguments of its `terminate`.
        args: Vec<u8>,
    },
    /// Replace a handler by another (`swap_handler/3`, `swap_sup_handler/3`). If the first does not
    /// exist, the other is added all the same. The answer is [`Answer::Done`].
    Swap {
        /// The handler to remove.
        handler: HandlerId,
        /// The arguments of its `terminate`.
        args: Vec<u8>,
        /// The handler to add.
        by: HandlerId,
        /// The arguments of the new handler. It also gets the result of the old one's `terminate`.
        by_args: Vec<u8>,
        /// Whether the caller becomes its owner.
        supervised: bool,
    },
    /// List the handlers, the newest first (`which_handlers/1`). The answer is
    /// [`Answer::Handlers`].
    Which,
}

/// The reply of an event manager.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Answer<A> {
    /// The request is done, or failed.
    Done(Result<(), HandlerError>),
    /// The answer of the handler. If a handler panics during any request, the answer is this with
    /// [`HandlerError::Crashed`].
    Answered(Result<A, HandlerError>),
    /// The result of the handler's `terminate`.
    Deleted(Result<Vec<u8>, HandlerError>),
    /// The handlers.
    Handlers(Vec<HandlerId>),
}

/// Why a request about a handler failed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[non_exhaustive]
pub enum HandlerError {
    /// There is no such handler (`bad_module`, `module_not_found`).
    #[error("there is no such handler")]
    NotFound,
    /// The manager does not know this kind.
    #[error("the manager has no such kind of handlers; see EventManager::kind")]
    UnknownKind,
    /// The handler refused to be added, for this reason.
    #[error("{0}")]
    Refused(String),
    /// It panicked.
    #[error("the handler crashed: {0}")]
    Crashed(ExitReason),
}

/// Creates a handler from its arguments and from the result of the handler that it replaces, if
/// any.
type Make<B> = Box<dyn FnMut(&[u8], Option<Vec<u8>>) -> Result<Box<dyn Handler<B>>, String> + Send>;

/// An event manager: the kinds of handlers that it can run, and the handlers that it starts with.
pub struct EventManager<B: Bus> {
    kinds: OrderedMap<String, Make<B>>,
    initial_handlers: Vec<(HandlerId, Vec<u8>)>,
}

impl<B: Bus> EventManager<B> {
    /// Creates a manager without handlers.
    #[must_use]
    pub const fn new() -> Self {
        Self { kinds: OrderedMap::new(), initial_handlers: Vec::new() }
    }

    /// Adds a kind of handlers. `make` creates a handler from its arguments and from the result of
    /// the handler that it replaces, if any (`init/1`). An `Err` refuses it with a reason.
    #[must_use]
    pub fn kind<H: Handler<B> + 'static>(
        mut self,
        kind: &str,
        mut make: impl FnMut(&[u8], Option<Vec<u8>>) -> Result<H, String> + Send + 'static,
    ) -> Self {
        let make: Make<B> = Box::new(move |args, before| Ok(Box::new(make(args, before)?)));
        self.kinds.insert(kind.into(), make);
        self
    }

    /// Starts the manager with this handler. A handler that is added later receives events earlier.
    #[must_use]
    pub fn with(mut self, handler: HandlerId, args: impl Into<Vec<u8>>) -> Self {
        self.initial_handlers.push((handler, args.into()));
        self
    }
}

impl<B: Bus> Default for EventManager<B> {
    fn default() -> Self {
        Self::new()
    }
}

impl<B: Bus> Protocol for EventManager<B> {
    type Call = Ask<B::Event, B::Query>;
    type Reply = Answer<B::Answer>;
    type Cast = B::Event;
}

/// The [`Actor`](crate::processes::Actor) that runs an event manager.
pub type EventManagerProcess<B> = Behaviour<EventEngine<B>>;

impl<B: Bus> EventManagerProcess<B> {
    /// Creates a manager that starts as soon as its process does. If an initial handler cannot be
    /// added, the process exits with the text of the [`HandlerError`] as its reason.
    #[must_use]
    pub fn new(manager: EventManager<B>) -> Self {
        Self::of(EventEngine::new(manager))
    }
}

impl<B: Bus> fmt::Debug for EventManager<B> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "EventManager of {:?}", self.kinds.keys().collect::<Vec<_>>())
    }
}
