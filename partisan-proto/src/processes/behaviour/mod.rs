//! OTP's behaviors as pure state machines: write a server once, and run it on tokio and in the
//! simulators.
//!
//! | OTP | Partisan |
//! |---|---|
//! | `gen_server` | [`GenServer`], run by [`ServerProcess`]; `AsyncServer` for async handlers (feature `std`) |
//! | `gen_statem` | [`GenStatem`], run by [`StatemProcess`] |
//! | `gen_event` | [`EventManager`](gen_event::EventManager), run by [`EventManagerProcess`] |
//! | `supervisor` | [`Supervisor`], run by [`SupervisorProcess`] |
//! | `sys` | [`SystemRequest`], answered by all of them |
//!
//! A [`Protocol`] defines the calls and casts that a server accepts and the replies that it sends.
//! A [`ServerRef`] is a typed reference to such a server anywhere in the cluster, so sending it the
//! wrong type does not compile. A [`StoreProtocol`] is the protocol of a server that stores the
//! messages of a broadcast handler. All behaviors are built only on
//! [`Actor`](crate::processes::Actor) and [`call`](crate::processes::call).
//!
//! The behaviors follow Erlang/OTP 25 and the forks of them in Erlang's Partisan. They differ from
//! those forks in two ways:
//!
//! - A remote call that times out leaves no state behind.
//! - The channel is a property of the [`ServerRef`], not of the calling process.
//!
//! # How they are compared with OTP
//!
//! Tests play random scripts on Erlang/OTP and on Partisan, and require equal traces.
//!
//! - **State machines and servers:** a script says what each callback returns, including postponed
//!   and inserted events, all kinds of timeouts, replies, stops and panics. Calls, casts, messages,
//!   exit signals and system requests arrive meanwhile. The trace has each callback with its time,
//!   and the outcome of each call.
//! - **Supervisors:** a script sets the strategy, the intensity, automatic shutdown, and how each
//!   child starts and stops. Children then exit, alone or together, and requests add and remove
//!   them. The trace has each start and `terminate` with the children that are alive then, and the
//!   supervisor's lists.
//!
//! Scripts have no ties between timers and no races between senders, because those have several
//! right traces.
//!
//! # Broadcasts as casts
//!
//! To have a server handle a broadcast in `handle_cast`, encode it with `ServerRef::write_cast` and
//! send it with `broadcast_bytes`.

#[cfg(any(test, feature = "std"))]
pub mod async_server;
mod broadcast_store;
mod engine;
pub mod gen_event;
pub mod gen_server;
pub mod gen_statem;
mod incompatible;
pub mod membership;
#[cfg(all(feature = "cbor", feature = "std"))]
pub mod methods;
mod multi_call;
mod pending;
mod process;
mod protocol;
pub mod supervisor;
mod system;
#[cfg(test)]
mod testing;
mod unexpected;

#[cfg(any(test, feature = "std"))]
pub use async_server::{AsyncContext, AsyncEngine, AsyncServer, AsyncServerProcess};
pub use broadcast_store::{StoreAnswer, StoreProtocol, StoreQuestion};
pub use engine::{Beginning, Engine, Flow, Info};
pub use gen_event::EventManagerProcess;
pub use gen_server::{CallResult, GenServer, Init, Next, ServerProcess};
pub use gen_statem::{Entered, Event, GenStatem, Initial, StatemProcess, Timeout, Transition};
pub use multi_call::{Answers, PendingAll, Servers};
pub use pending::PendingCalls;
pub use process::{Behaviour, DEFAULT_HELD};
pub use protocol::{AnswerError, Caller, Messages, Never, Pending, Protocol, ServerRef, Term};
pub use report::{MAX_REPORT_TEXT, Report, Severity};
pub use supervisor::{ChildSpec, Supervisor, SupervisorProcess};
pub use system::{MAX_STATE, Started, StateBytes, Statistics, Status, SystemRequest, TraceEvent};

#[doc(hidden)]
pub use super::process::time_of_day::TimeOfDay;
use super::{envelope, report};
