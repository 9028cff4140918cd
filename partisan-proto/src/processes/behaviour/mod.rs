//! OTP's behaviours as pure state machines: write a server once, and run it on tokio and in the
//! simulator.
//!
//! | OTP | here |
//! |---|---|
//! | `gen_server` | [`GenServer`], run by [`ServerProcess`]; `AsyncServer` if its handlers wait (feature `std`) |
//! | `gen_statem` | [`GenStatem`], run by [`StatemProcess`] |
//! | `gen_event` | [`EventManager`](gen_event::EventManager), run by [`EventManagerProcess`] |
//! | `supervisor` | [`Supervisor`], run by [`SupervisorProcess`] |
//! | `sys` | [`SystemRequest`], answered by all of them |
//!
//! A [`Protocol`] defines the calls and casts that a server accepts and the replies that it sends.
//! A [`ServerRef`] names a server with that protocol anywhere in the cluster; sending it anything
//! else does not compile. A [`StoreProtocol`] is the protocol of a server that stores the messages
//! of a broadcast handler. All behaviours are built on [`Actor`](crate::processes::Actor) and
//! [`call`](crate::processes::call) only.
//!
//! Modeled on Erlang/OTP 25 and on Partisan's forks of its behaviours. Two things differ from the
//! forks. A remote call that times out leaves nothing behind. And the channel belongs to the
//! reference to a server, not to the calling process.

#[cfg(any(test, feature = "std"))]
pub mod async_server;
mod engine;
pub mod gen_event;
pub mod gen_server;
pub mod gen_statem;
mod incompatible;
mod keeping;
mod many;
pub mod membership;
#[cfg(all(feature = "cbor", feature = "std"))]
pub mod methods;
mod pending;
mod process;
mod protocol;
pub mod supervisor;
mod system;
#[cfg(test)]
mod testing;

#[cfg(any(test, feature = "std"))]
pub use async_server::{AsyncContext, AsyncEngine, AsyncServer, AsyncServerProcess};
pub use engine::{Beginning, Engine, Flow, Info};
pub use gen_event::EventManagerProcess;
pub use gen_server::{CallResult, GenServer, Init, Next, ServerProcess};
pub use gen_statem::{Entered, Event, GenStatem, Initial, StatemProcess, Timeout, Transition};
pub use keeping::{StoreAnswer, StoreProtocol, StoreQuestion};
pub use many::{Answers, PendingAll, Servers};
pub use pending::PendingCalls;
pub use process::{Behaviour, DEFAULT_HELD};
pub use protocol::{AnswerError, Caller, Messages, Never, Pending, Protocol, ServerRef, Term};
pub use report::{MAX_REPORT_TEXT, Report, Severity};
pub use supervisor::{ChildSpec, Supervisor, SupervisorProcess};
pub use system::{MAX_STATE, Started, StateBytes, Statistics, Status, SystemRequest, TraceEvent};

#[doc(hidden)]
pub use super::process::time_of_day::TimeOfDay;
use super::{envelope, report};
