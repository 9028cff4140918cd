//! OTP behaviors on the tokio driver: servers, state machines, event managers and supervisors. See
//! [`partisan_proto::processes::behaviour`] for their guarantees.
//!
//! ```
//! use partisan_tokio::behaviour::{
//!     ActorContext, CallResult, Caller, GenServer, Next, Protocol,
//! };
//! use partisan_tokio::{Node, NodeName, Settings};
//!
//! #[derive(Debug, Default)]
//! struct Counter(u64);
//!
//! impl Protocol for Counter {
//!     type Call = ();
//!     type Reply = u64;
//!     type Cast = u64;
//! }
//!
//! impl GenServer for Counter {
//!     type Continue = ();
//!
//!     fn handle_call(&mut self, _: (), _: Caller<u64>, _: &mut ActorContext<'_>) -> CallResult<Self> {
//!         CallResult::reply(self.0)
//!     }
//!
//!     fn handle_cast(&mut self, more: u64, _: &mut ActorContext<'_>) -> Next<Self> {
//!         self.0 += more;
//!         Next::Wait
//!     }
//! }
//!
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let node = Node::start(Settings::new(NodeName::new("alice@127.0.0.1")?)).await?;
//! let counter = node.start_server(Counter::default()).await?;
//! counter.cast(&20).await;
//! counter.cast(&22).await;
//! assert_eq!(counter.call(&()).await?, 42);
//! # node.shutdown().await;
//! # Ok(())
//! # }
//! ```
//!
//! # Reports
//!
//! A behavior's [`Report`]s become `tracing` events with the target `partisan::reports`: progress
//! at the level `INFO`, warnings at `WARN`, errors at `ERROR`. A normal exit or a shutdown is never
//! an error. Errors and warnings are also counted
//! ([`NodeCounters::reported_errors`](crate::operations::NodeCounters::reported_errors)).
//!
//! | field | content |
//! |---|---|
//! | `process` | the process that reports |
//! | `report` | the kind of report in one word ([`Report::name`]), such as `child_ended` |
//! | `about` | the child, handler kind or keyed server kind that the report concerns, if any |
//! | `reason` | the exit reason, if the report concerns an exit |
//! | `message` | the whole report as a sentence |

// Declared first, because rustdoc lists the methods of `Node` in module order.
mod start;

mod children;
mod error;
mod group;
mod handle;
mod typed;

pub use partisan_proto::processes::ActorContext;
pub use partisan_proto::processes::behaviour::*;

pub use children::task_child;
pub use error::{ServerStartError, StopError};
pub use group::ServerGroup;
pub use handle::ServerHandle;
pub use start::StartOptions;
pub use typed::{KeyClient, KeyRef, OwnedKeyRef};

// Other types that appear in this module's signatures.
#[doc(no_inline)]
pub use crate::api::calls::{MultiReply, RequestError, RequestHandle};
#[doc(no_inline)]
pub use partisan_proto::ChannelId;

/// Declares a typed interface (on a trait), or makes a type its [`AsyncServer`] (on an `impl`).
///
/// ```
/// use partisan_tokio::behaviour::interface;
/// use partisan_tokio::prelude::*;
///
/// #[interface]
/// trait Counter {
///     async fn add(&mut self, amount: u64) -> u64;
/// }
///
/// #[derive(Debug)]
/// struct Total(u64);
///
/// #[interface]
/// impl Counter for Total {
///     async fn add(&mut self, amount: u64) -> u64 {
///         self.0 += amount;
///         self.0
///     }
/// }
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let node = Node::start(Settings::new(NodeName::new("alice@127.0.0.1")?)).await?;
/// let counter = node.start_async_server(Total(40)).await?;
/// assert_eq!(counter.client().add(2).await?, 42);
/// # Ok(())
/// # }
/// ```
///
/// - [`Keyed::client_for`](crate::Keyed::client_for) and [`ServerHandle::client`] return the typed
///   client.
/// - A method may take an `&AsyncContext`, which the caller does not pass.
/// - The `impl` may also contain these hooks of [`AsyncServer`]: `before_start`, `started`,
///   `handle_named_timer`, `handle_info` and `terminate`.
/// - On the wire, the trait, its methods and their arguments are identified by name. So a rolling
///   upgrade may add and reorder methods, and add `Option` arguments. After a rename,
///   `#[interface(name = "old")]` keeps the old name on the wire.
///
/// [`methods`] lists the generated items, and [the manual](crate::manual::interfaces) has the
/// details.
///
#[doc(inline)]
pub use partisan_macros::tokio_interface as interface;

pub use crate::api::rpc::spawn_place;
pub use crate::io::blocking::spawn_blocking;
