//! Processes: their life cycle, names, monitors, links and exit signals.
//!
//! The core identifies a process by its number. The driver runs the process, owns its mailbox and
//! delivers its messages. [`Command::Spawn`] starts a process, and [`Event::Process`] reports what
//! it does. [`Action::Signal`] delivers everything that is not a message, and [`Action::End`] kills
//! the process.
//!
//! ```text
//! watcher                                  target's node
//! | Monitor -----------------------------> |  in order, on the lane that the watcher chose
//! | <------------------------------- Down  |  in order, on the same lane
//! | DownSeen ----------------------------> |  if missing when the lane closes, Down is sent again
//! ```
//!
//! **Ordering.** Messages, calls and signals that one process sends to another on the same lane
//! take effect in FIFO order. A monitor uses the lane in its options; links and exit signals use
//! the default channel.
//!
//! A watcher gets a process's messages before its `Down`, provided that they travel on the same lane as the monitor.
//! This order is not guaranteed once the watcher's node has reached `processes.max_monitors`.
//!
//! **Effects of a handler** apply in order under every driver, and before the handler's children
//! run. That holds for names, spawns, links, flags and aliases. Only output for a slow receiver is
//! delayed. Two different receivers may handle their messages in either order.
//!
//! **Cleanup.** An actor is dropped when its last handler returns, before other processes learn of
//! its exit. A panic in its `Drop` becomes the exit reason. A panic in its `is_full`, `is_waiting`
//! or `backlog` method counts as one in a handler.
//!
//! **Monitors.** The watcher assigns the monitor's ID, so it knows the monitor before a `Down` can
//! arrive, and setting one costs no round trip. Each monitor ends exactly once: when its target
//! exits, when the session closes ([`ExitReason::NoConnection`]), or on `Demonitor`. Neither node
//! keeps a monitor beyond the session, and a session always closes on both sides (see
//! [`connections`](crate::connections)). So a watcher never waits forever, even if the network
//! fails in only one direction. A monitor also fires with `NoConnection`, and a link breaks at both
//! ends, if a lane of its channel closes before the peer has confirmed this node's casts and plain
//! messages on it.
//!
//! **Links** and exit signals follow Erlang's rules, those for unlinking included.
//!
//! **Aliases** ([`Alias`]) are temporary, reserved names for a process.
//!
//! **Limits.** A node [limits](crate::config::ProcessConfig) its processes, names, monitors, links and timers, with
//! defaults that suit 131,072 keyed servers. A spawn beyond a limit fails with `TooManyProcesses` or `TooManyLinks`. A
//! process, monitor or link that exceeds one ends with `SystemLimit`, and the log and `Notification::LimitReached` then
//! name the setting to raise.
//!
//! A process lives on only one node, so all of this works with every membership manager. A monitor
//! or link to a process on a node that is not connected waits if that node is a member that is about
//! to connect, or if a session on demand can reach it. Otherwise, or if no session opens, it ends with
//! [`ExitReason::NoConnection`].
//!
//! Modeled on Partisan's `partisan_monitor`, `partisan_remote_ref` and `partisan_erpc`. The
//! operations mean what they mean in distributed Erlang.
//!
//! | module | contents |
//! |---|---|
//! | [`call`] | request/reply, deadlines and load shedding |
//! | [`behaviour`] | OTP's behaviours: servers, state machines, supervisors, event managers |
//! | [`groups`] | cluster-wide process groups and presence |
//! | [`topics`] | publish and subscribe across the cluster |
//! | [`leases`] | distributed locks that a quorum grants |
//! | [`mailbox`] | mailbox limits and backpressure |
//! | [`keyed`] | one server for each key, somewhere in the cluster |
//! | [`client`] | typed requests to the servers of groups, topics, leases and keys |
//! | [`host`] | how drivers run actors |
//! | [`overview`] | a snapshot of a node's processes and services, for operators |
//! | [`description`] | decodes the messages of a process for simulation reports |
//! | [`streams`] | byte streams with flow control, for data that is too large for one message |
//!
//! [`Action::End`]: crate::Action::End
//! [`Action::Signal`]: crate::Action::Signal
//! [`Alias`]: crate::interface::Alias
//! [`Command::Spawn`]: crate::Command::Spawn
//! [`Event::Process`]: crate::Event::Process
//! [`ExitReason::NoConnection`]: crate::ExitReason::NoConnection
//!
//! For each process, the core tracks whether it is alive, its names, and which processes to notify
//! of its exit. Process IDs carry the incarnation in which the node was started, so they stay valid
//! when the node leaves its cluster, but not when it restarts.

pub mod behaviour;
pub mod description;
pub(crate) mod envelope;
pub(crate) mod names;
pub(crate) mod offer;
pub mod overview;
pub(crate) mod process;
mod report;
pub(crate) mod retry;
mod shutdown_report;
mod solo;
pub mod streams;
#[cfg(test)]
pub(crate) mod testing;

// The documentation lists the modules for drivers only under `crate::driver`.
#[path = ""]
pub(crate) mod for_drivers {
    pub mod call;
    pub mod host;
    pub mod mailbox;
}
pub(crate) use for_drivers::{call, host, mailbox};

pub use offer::Offer;
pub use process::*;
pub use solo::Solo;

#[doc(inline)]
pub use crate::services::{client, groups, keyed, leases, topics};
