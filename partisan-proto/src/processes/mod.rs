//! Processes: their life cycle, names, monitors, links and exit signals.
//!
//! The core knows a process only by its number. The driver runs the process, keeps its mailbox and
//! delivers its messages. [`Command::Spawn`] starts a process, and [`Event::Process`] reports what
//! it does. [`Action::Signal`] delivers everything that is not a message, and [`Action::End`] ends
//! the process from outside.
//!
//! ```text
//! watcher                                  target's node
//! | Monitor -----------------------------> |  in order, on the lane that the watcher chose
//! | <------------------------------- Down  |  in order, on the same lane
//! | DownSeen ----------------------------> |  if missing when the lane closes, Down is sent again
//! ```
//!
//! **Order.** What one process does to another takes effect in the order in which it was done: messages
//! and calls on one lane, and all signals on it. Monitors take the lane of their options; links and exit
//! signals take the default channel. To and from nodes of 0.1.0, signals travel on the membership
//! channel, and messages may overtake them.
//!
//! The watcher numbers its **monitors**, so it knows a monitor before the first notice about it can
//! arrive, and setting one costs no round trip. Each monitor ends exactly once: with the end of its
//! target, with the end of the session ([`ExitReason::NoConnection`]), or with `Demonitor`. Both
//! nodes keep a monitor and its state for as long as the session lasts, and a session always ends
//! on both sides (see [`connections`](crate::connections)). So a watcher never waits forever, even
//! if the network fails in one direction only.
//!
//! **Links** and exit signals follow Erlang's rules, those for unlinking included.
//!
//! **Aliases** ([`Alias`]) are reserved names that stand for a process for a limited time.
//!
//! A process lives on one node only, so all of this works with every membership manager. A monitor
//! or a link to a process of a node that is not connected waits for a session on demand. Without one it
//! ends with [`ExitReason::NoConnection`].
//!
//! Modeled on Partisan's `partisan_monitor`, `partisan_remote_ref` and `partisan_erpc`. The
//! operations mean what they mean in distributed Erlang.
//!
//! | module | contents |
//! |---|---|
//! | [`call`] | requests and their answers |
//! | [`behaviour`] | OTP's behaviours: servers, state machines, supervisors, event managers |
//! | [`groups`] | groups of processes that the whole cluster knows |
//! | [`topics`] | publish and subscribe across the cluster |
//! | [`leases`] | names that never belong to two processes, given by votes |
//! | [`mailbox`] | which message a mailbox takes, and which sender waits |
//! | [`keyed`] | one server for each key, somewhere in the cluster |
//! | [`client`] | typed requests to the servers of groups, topics, leases and keys |
//! | [`host`] | the rules by which drivers run actors |
//! | [`overview`] | what the application does on a node, for its operators |
//! | [`description`] | what the messages of a process mean, for reports |
//! | [`streams`] | what is too long for one message, with flow control |
//!
//! [`Action::End`]: crate::Action::End
//! [`Action::Signal`]: crate::Action::Signal
//! [`Alias`]: crate::interface::Alias
//! [`Command::Spawn`]: crate::Command::Spawn
//! [`Event::Process`]: crate::Event::Process
//! [`ExitReason::NoConnection`]: crate::ExitReason::NoConnection
//!
//! The core knows a process as a number: whether it lives, under which names, and which processes
//! must learn of its end. Identifiers carry the incarnation in which the node was started, so a
//! leave keeps them and a restart does not.

pub mod behaviour;
pub mod description;
mod envelope;
pub(crate) mod marked;
pub(crate) mod names;
pub(crate) mod offer;
pub mod overview;
mod process;
mod report;
pub(crate) mod retry;
mod solo;
pub mod streams;
#[cfg(test)]
pub(crate) mod testing;

// The documentation shows what is for drivers in `crate::driver` alone.
#[path = ""]
mod for_drivers {
    pub mod call;
    pub mod host;
    pub mod mailbox;
}
#[deprecated(note = "it is in `driver`")]
#[doc(hidden)]
pub use for_drivers::{call, host, mailbox};

pub use offer::Offer;
pub use process::*;
pub use solo::Solo;

#[doc(inline)]
pub use crate::services::{client, groups, keyed, leases, topics};
