//! The inputs and outputs of [`Monitors`](super::Monitors), and what it asks its caller.

use crate::config::Config;
use crate::interface::{Lane, Signal};
use crate::types::{CloseReason, ExitReason, MonitorId, NodeId, ProcessId, Serial, Target};
use crate::wire::{ProcessMessage, TargetAt};

/// An event for [`Monitors`](super::Monitors). A request for a monitor or a link is ignored unless
/// [`Host::find`] knows the process that makes it.
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "arbitrary", derive(arbitrary::Arbitrary))]
#[non_exhaustive]
pub enum Input {
    /// A local process monitors a process of any node. It will get one [`Signal::Down`].
    Monitor {
        /// The watcher, and a number that it uses only once.
        monitor: MonitorId,
        /// The process to monitor.
        target: Target,
        /// The lane for the messages about this monitor. A transport without lanes uses the default.
        lane: Lane,
        /// A value that the signal repeats.
        tag: u64,
    },
    /// A local process monitors a node. It will get one [`Signal::NodeLost`], at once if that node
    /// is not [reachable](Host::is_reachable). A monitor on the local node never fires.
    MonitorNode {
        /// The watcher, and a number that it uses only once.
        monitor: MonitorId,
        /// The node to monitor.
        node: NodeId,
    },
    /// A local process cancels one of its monitors. No signal for it follows.
    Demonitor {
        /// The monitor of a process or of a node.
        monitor: MonitorId,
    },
    /// A local process links itself to another. If that fails, it gets an [`Output::Exit`].
    /// Nothing is sent for a link that exists already.
    Link {
        /// The local process.
        process: Serial,
        /// A process of any node.
        other: ProcessId,
    },
    /// A local process removes a link. No [`Output::Exit`] of that link follows for it.
    Unlink {
        /// The local process.
        process: Serial,
        /// A process of any node.
        other: ProcessId,
    },
    /// A local process has exited. Its watchers are notified first, then the processes linked to it.
    Exited {
        /// The process, which [`Host::find`] must not find from now on.
        process: Serial,
        /// The exit reason.
        reason: ExitReason,
    },
    /// A peer's [`Output::Send`] has arrived. A message about neither a monitor nor a link is ignored.
    Message {
        /// The peer.
        from: NodeId,
        /// The message.
        message: ProcessMessage,
    },
    /// The session with a peer has ended, or could not be opened. The monitors of its processes
    /// fire first, then the monitors of the peer itself, and then the links to it break.
    SessionEnded {
        /// The peer, which must not be the local node.
        node: NodeId,
        /// The reason for [`Signal::NodeLost`], or `None` if there was no session.
        reason: Option<CloseReason>,
    },
    /// Both nodes have agreed to close a session that neither [needed](super::Monitors::needs_session).
    /// Nothing fires, because a request since then waits for the next session. The peer's monitors
    /// on local processes are dropped without a `Down`, so if in doubt, use [`Input::SessionEnded`].
    SessionIdle {
        /// The peer.
        node: NodeId,
    },
    /// An application's message to the target of a monitor was dropped, although the session may go
    /// on. The monitor is canceled, and fires as if the session had ended.
    MonitorFailed {
        /// The monitor of a process or of a node.
        monitor: MonitorId,
    },
    /// An application's message to a linked process was dropped, although the session may go on. The
    /// link is removed, and only the local process gets an [`Output::Exit`].
    LinkFailed {
        /// The local process.
        process: Serial,
        /// The process to which it is linked.
        other: ProcessId,
    },
}

/// What the caller of [`Monitors`](super::Monitors) must do, in order.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Output {
    /// Deliver a message to a peer's machine as [`Input::Message`]. Queue it while a session with that
    /// peer is about to open, and drop it if there is none.
    Send {
        /// The peer.
        to: NodeId,
        /// The lane of the monitor, or the default lane for a link. The messages of one lane must
        /// stay in order.
        lane: Lane,
        /// The message, which serde can encode.
        message: ProcessMessage,
    },
    /// Give a local process the signal of its monitor.
    Signal {
        /// The watcher.
        process: Serial,
        /// [`Signal::Down`] or [`Signal::NodeLost`].
        signal: Signal,
    },
    /// A link of a local process has broken, or could not be set. The caller decides what follows.
    /// In Erlang the process exits too, unless it traps exits or the reason is normal.
    Exit {
        /// The local process. An earlier output may already have ended it.
        process: Serial,
        /// The other end of the link.
        from: ProcessId,
        /// The exit reason of that process, or why the link has failed.
        reason: ExitReason,
    },
    /// A monitor was refused because of [`Host::max_monitors`], and fires with
    /// [`ExitReason::SystemLimit`]. This output is only a report.
    TooManyMonitors,
    /// A link was refused because of `processes.max_links`, and breaks with
    /// [`ExitReason::SystemLimit`]. This output is only a report.
    TooManyLinks,
}

/// The facts about a node that [`Monitors`](super::Monitors) reads while it handles an input.
pub trait Host {
    /// The settings. The machine reads the names of the channels, `processes.max_monitors` and
    /// `processes.max_links`.
    fn config(&self) -> &Config;

    /// The running local process with this identifier or name. An identifier with another `birth`
    /// than the node's belongs to an earlier run, and must not be found.
    fn find(&self, target: &TargetAt) -> Option<Serial>;

    /// Whether a session with `node` is open, or `process` may wait for one. If that session then
    /// fails to open, report [`Input::SessionEnded`].
    fn is_reachable(&self, process: Serial, node: NodeId) -> bool;

    /// Whether a `Monitor`, `Link` or `Unlink` of `process` can be sent or queued. Otherwise a
    /// monitor or a link fails at once with [`ExitReason::NoConnection`]. By default, this is
    /// [`is_reachable`](Self::is_reachable). It is also asked if a process repeats a link, although
    /// that sends nothing.
    ///
    /// Refuse an `Unlink` only if the session has ended or will end, and not because a queue is
    /// full. Otherwise the peer keeps its end of the link.
    fn can_send(&self, process: Serial, to: NodeId, lane: Lane, message: &ProcessMessage) -> bool {
        _ = (lane, message);
        self.is_reachable(process, to)
    }

    /// How many monitors the processes of `node` may have on local processes, when its process
    /// `watcher` asks for one on `target`. `None` exempts a monitor between two local processes
    /// from the limit. By default, this is `processes.max_monitors`.
    fn max_monitors(&self, node: NodeId, watcher: Serial, target: Serial) -> Option<usize> {
        _ = (node, watcher, target);
        Some(self.config().processes.max_monitors)
    }
}
