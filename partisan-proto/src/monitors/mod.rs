//! The process monitors, node monitors and links of one node, as a state machine.
//!
//! [`Node`](crate::Node) runs on [`Monitors`]. Use it directly to get Erlang's monitors and links
//! with your own processes and transport, or to test and fuzz them without a node.
//!
//! ```
//! use partisan_proto::monitors::{Host, Input, Monitors, Output};
//! use partisan_proto::types::{MonitorId, Serial};
//! use partisan_proto::wire::TargetAt;
//! use partisan_proto::{Config, ExitReason, Incarnation, NodeId, ProcessId, Signal};
//!
//! /// A node on which every process runs, and which is connected to all others.
//! struct Everything(Config);
//! impl Host for Everything {
//!     fn config(&self) -> &Config { &self.0 }
//!     fn find(&self, target: &TargetAt) -> Option<Serial> {
//!         if let TargetAt::Process(process) = target { Some(process.serial) } else { None }
//!     }
//!     fn is_reachable(&self, _: Serial, _: NodeId) -> bool { true }
//! }
//!
//! let a = NodeId::from_u64(1);
//! let b = NodeId::from_u64(2);
//! let birth = Incarnation(1);
//! let mut on_a = Monitors::new(a, birth);
//! let mut on_b = Monitors::new(b, birth);
//! let host = Everything(Config::default());
//! let mut outputs = Vec::new();
//!
//! // Process 1 of `a` monitors process 7 of `b`.
//! let monitor = MonitorId { owner: Serial(1), number: 0 };
//! let target = ProcessId { node: b, birth, serial: Serial(7) }.into();
//! on_a.handle(Input::Monitor { monitor, target, lane: Default::default(), tag: 0 }, &host, &mut outputs);
//! let Some(Output::Send { message, .. }) = outputs.pop() else { panic!() };
//! on_b.handle(Input::Message { from: a, message }, &host, &mut outputs);
//!
//! // That process exits, and the watcher gets a signal.
//! on_b.handle(Input::Exited { process: Serial(7), reason: ExitReason::Normal }, &host, &mut outputs);
//! let Some(Output::Send { message, .. }) = outputs.pop() else { panic!() };
//! on_a.handle(Input::Message { from: b, message }, &host, &mut outputs);
//! assert!(matches!(outputs[..], [Output::Signal { process: Serial(1), signal: Signal::Down { .. } }]));
//! assert!(on_a.is_empty() && on_b.is_empty());
//! ```
//!
//! # The protocol
//!
//! ```text
//! watcher's node            target's node     one end                       other end
//! | Monitor ------------------> |             | Link -----------------------> |
//! | Demonitor ----------------> |             | Unlink ---------------------> |
//! | <--------------------- Down |             | <------------------- Unlinked |
//!                                             | <----------------------- Exit |
//! ```
//!
//! The watcher assigns the identifier of a monitor, so setting one costs no round trip. A `Monitor`
//! or `Link` that cannot be set is answered with `Down` or `Exit`. On both nodes, the state lasts no
//! longer than the session between them.

mod counts;
mod interface;
mod linking;
mod links;
mod monitoring;
mod queries;
#[cfg(test)]
mod tests;
mod turn;
mod watchers;
mod watches;

pub use interface::{Host, Input, Output};

use alloc::vec::Vec;

pub(crate) use self::counts::Counts;
use self::links::Links;
use self::turn::Turn;
use self::watchers::Watchers;
pub(crate) use self::watchers::{Watcher, watchers_of};
use self::watches::{Watched, Watches};
use crate::types::{Incarnation, NodeId, ProcessId, Serial};

/// The monitors and links of one node: those that its processes have set, and those on them.
///
/// It has no clock and no timers. Give each event to [`handle`](Self::handle), and perform the
/// outputs in order. The caller has three duties:
///
/// - **Carry messages.** Within a session, deliver each [`Output::Send`] to the peer's machine
///   exactly once, and in order with the others of its lane. If one may be lost, end the session.
/// - **End sessions on both nodes** with [`Input::SessionEnded`], or with [`Input::SessionIdle`] if
///   neither needs it, and deliver no message of that session afterward.
/// - **Report each exit** of a process with [`Input::Exited`], including one that an
///   [`Output::Exit`] has caused.
///
/// Then each monitor fires exactly once unless it is canceled, both ends of a link agree on it once
/// no message is in flight, and nothing remains of a process that has exited. No sequence of inputs
/// makes the machine panic.
#[derive(Debug, Hash)]
pub struct Monitors {
    node: NodeId,
    birth: Incarnation,
    watches: Watches,
    watchers: Watchers,
    links: Links,
}

impl Monitors {
    /// Creates the machine of a node, whose processes have this [`birth`](ProcessId::birth).
    #[must_use]
    pub fn new(node: NodeId, birth: Incarnation) -> Self {
        Self {
            node,
            birth,
            watches: Watches::default(),
            watchers: Watchers::default(),
            links: Links::default(),
        }
    }

    /// Handles one input, and appends its outputs.
    pub fn handle(&mut self, input: Input, host: &dyn Host, outputs: &mut Vec<Output>) {
        let Self { node, birth, watches, watchers, links } = self;
        Turn { node: *node, birth: *birth, watches, watchers, links, host, outputs }.handle(input);
    }

    /// Breaks a link to a peer's process although the session goes on. Both ends get an [`Output::Exit`].
    pub(crate) fn break_link(
        &mut self,
        process: Serial,
        other: ProcessId,
        host: &dyn Host,
        outputs: &mut Vec<Output>,
    ) {
        let Self { node, birth, watches, watchers, links } = self;
        Turn { node: *node, birth: *birth, watches, watchers, links, host, outputs }
            .break_link(process, other);
    }

    /// Marks a link, or one that is about to be set, as that of a supervisor and its remote child.
    pub(crate) fn spare_link(&mut self, process: Serial, other: ProcessId) {
        self.links.spared.insert((process, other));
    }

    /// The processes to which a local process is linked, in ascending order.
    pub fn linked_to(&self, process: Serial) -> impl Iterator<Item = ProcessId> {
        self.links.of(process)
    }

    /// Whether a monitor or a link depends on the session with a peer, which is then not idle.
    #[must_use]
    pub fn needs_session(&self, node: NodeId) -> bool {
        self.watches.has_node(node)
            || self.watchers.counts.of(node) > 0
            || self.links.has_node(node)
    }

    /// Whether the machine keeps nothing: no monitor, no link and no unacknowledged unlink.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.watches.len() + self.watchers.len() + self.links.len() == 0
    }
}
