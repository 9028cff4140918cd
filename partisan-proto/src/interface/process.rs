//! What processes do, and the signals that they get.

use alloc::sync::Arc;

use bytes::Bytes;

use super::{AliasUntil, Server};
use crate::types::{
    CallError, ChannelId, CloseReason, CommandError, ConnectionId, Duration, ExitReason, Failure,
    HandlerId, Instance, Instant, Member, MonitorId, NodeId, NodeSpec, ProcessId, ProcessName,
    ReplyTo, Serial, Tag, Target, TimerId,
};

/// Selects the lane on which news about a process travels.
///
/// The news of the end of a process arrives after everything that the process sent before on the
/// same lane. Two messages take the same lane if they have the same channel and the same key, or if
/// the channel has only one lane. The news may arrive before messages on other lanes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[cfg_attr(feature = "arbitrary", derive(arbitrary::Arbitrary))]
pub struct Lane {
    /// The channel.
    pub channel: ChannelId,
    /// The key that selects the lane.
    pub key: Option<u64>,
}

impl Default for Lane {
    fn default() -> Self {
        Self { channel: ChannelId::DEFAULT, key: None }
    }
}

/// Something that a process did. The driver reports it with
/// [`Event::Process`](crate::Event::Process). The only answers are the [`Signal`]s that follow.
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "arbitrary", derive(arbitrary::Arbitrary))]
pub enum ProcessAct {
    /// The process ended. The driver must report this for every process that was spawned, unless
    /// the node itself ended the process ([`Action::End`](crate::Action::End)).
    Ended(ExitReason),
    /// The process began to watch another one. [`Signal::Down`] follows exactly once, unless
    /// [`ProcessAct::Demonitor`] comes first.
    Monitor {
        /// A number that this process has not used before.
        number: u64,
        /// The process to watch.
        target: Target,
        /// The lane on which the news of the end travels.
        lane: Lane,
        /// A number that the watcher chooses for monitors of this kind. The news contains it.
        tag: u64,
        /// Whether to create an [`Alias`](super::Alias) with the same number for the watcher, and
        /// how long it lasts.
        alias: Option<AliasUntil>,
    },
    /// The process created an [`Alias`](super::Alias) for itself. If the node would then have more
    /// than `processes.max_names` names, the process ends with [`ExitReason::SystemLimit`].
    Alias {
        /// A number that this process has not used before.
        number: u64,
    },
    /// The process took an alias back.
    Unalias {
        /// The number of the alias.
        number: u64,
    },
    /// The process began to watch a node. [`Signal::NodeLost`] follows exactly once. If the node is
    /// not connected, it follows at once.
    MonitorNode {
        /// A number that this process has not used before.
        number: u64,
        /// The node.
        node: NodeId,
    },
    /// The process stopped watching. No signal about the monitor follows.
    Demonitor {
        /// The number of the monitor.
        number: u64,
    },
    /// The process subscribed to news about all nodes that connect and disconnect. Subscribing
    /// twice with the same filter has no further effect.
    MonitorNodes(NodeFilter),
    /// The process ended a subscription.
    DemonitorNodes(NodeFilter),
    /// The process subscribed to the broadcasts of a handler. It gets them as messages
    /// ([`Action::DeliverBroadcast`](crate::Action::DeliverBroadcast)). If the node does not deliver
    /// the broadcasts of this handler, the process ends with [`ExitReason::Other`] and a text that
    /// says so.
    Subscribe(HandlerId),
    /// The process ended a subscription to broadcasts.
    Unsubscribe(HandlerId),
    /// The process linked itself to another one.
    Link(ProcessId),
    /// The process removed a link.
    Unlink(ProcessId),
    /// The process sent an exit signal to another one (`exit/2`).
    Exit {
        /// The process that gets the signal.
        target: Target,
        /// The reason. A process cannot trap [`ExitReason::Kill`].
        reason: ExitReason,
    },
    /// Whether the process traps exit signals from now on. It then gets them as [`Signal::Exit`].
    TrapExit(bool),
    /// The process called another process, or a function of a node. [`Signal::Answer`] follows
    /// exactly once, unless [`ProcessAct::Abandon`] comes first. See
    /// [`call`](crate::processes::call).
    Call {
        /// A number that this process has not used before.
        number: u64,
        /// The process or function that must answer.
        server: Server,
        /// The content of the request.
        #[cfg_attr(feature = "arbitrary", arbitrary(with = arbitrary_payload))]
        payload: Bytes,
        /// How long the process waits. `None` means forever.
        #[cfg_attr(feature = "arbitrary", arbitrary(with = arbitrary_timeout))]
        timeout: Option<Duration>,
        /// The lane for the request and its answer.
        lane: Lane,
    },
    /// The process stopped waiting for the answer to a call.
    Abandon {
        /// The number of the call.
        number: u64,
    },
    /// The process answered a request. It may be a request that another process received and passed
    /// on. Only the first answer counts.
    Reply {
        /// The request.
        reply_to: ReplyTo,
        /// The answer.
        #[cfg_attr(feature = "arbitrary", arbitrary(with = arbitrary_result))]
        result: Result<Bytes, Failure>,
    },
    /// As [`ProcessAct::Reply`], for a request that the driver passed to its process without the node.
    /// Such a driver sends answers itself, and this one when the connection has no room.
    ReplyBack {
        /// The connection on which the request arrived.
        connection: ConnectionId,
        /// The request.
        reply_to: ReplyTo,
        /// The answer.
        #[cfg_attr(feature = "arbitrary", arbitrary(with = arbitrary_result))]
        result: Result<Bytes, Failure>,
    },
    /// The process set a timer that sends a message (`send_after/3`).
    SendAfter {
        /// A number that this process has not used before.
        number: u64,
        /// The time from now until the message is sent.
        #[cfg_attr(feature = "arbitrary", arbitrary(with = arbitrary_span))]
        after: Duration,
        /// The receiver. If it is the process itself, it gets a [`Signal::Timer`].
        target: Target,
        /// The content of the message.
        #[cfg_attr(feature = "arbitrary", arbitrary(with = arbitrary_payload))]
        payload: Bytes,
    },
    /// Like [`ProcessAct::SendAfter`], but with an absolute time of the node's clock
    /// (`send_after/4` with `abs`). If the time has passed, the message is sent at once.
    SendAt {
        /// A number that this process has not used before.
        number: u64,
        /// The time at which the message is sent.
        #[cfg_attr(feature = "arbitrary", arbitrary(with = arbitrary_instant))]
        at: Instant,
        /// The receiver. If it is the process itself, it gets a [`Signal::Timer`].
        target: Target,
        /// The content of the message.
        #[cfg_attr(feature = "arbitrary", arbitrary(with = arbitrary_payload))]
        payload: Bytes,
    },
    /// The process canceled a timer. To get the remaining time, use
    /// [`Command::CancelTimer`](crate::Command::CancelTimer).
    CancelTimer {
        /// The number of the timer.
        number: u64,
    },
    /// The process waits until the set of members differs from the one that it knows. One
    /// [`Signal::Members`] follows, unless [`ProcessAct::Demonitor`] comes first. If the set
    /// already differs, the signal follows at once.
    AwaitMembers {
        /// A number that this process has not used before.
        number: u64,
        /// The version from the last [`Signal::Members`], or `None` if the process has not had one.
        known: Option<u64>,
    },
}

/// The nodes that a subscription covers (`net_kernel:monitor_nodes/2`).
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[cfg_attr(feature = "arbitrary", derive(arbitrary::Arbitrary))]
pub struct NodeFilter {
    /// If set, only nodes with this tag (Partisan's and Erlang's `node_type`).
    pub tag: Option<Tag>,
    /// Whether the process first gets a [`Signal::NodeUp`] for each node that is already connected.
    pub present: bool,
}

/// What a process is told, besides messages. Signals are never dropped, even if the mailbox is
/// full. Their number is bounded by what the process requested.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Signal {
    /// A monitored process ended (`'DOWN'`).
    Down {
        /// The number of the monitor.
        number: u64,
        /// The target of the monitor, as the watcher gave it.
        target: Target,
        /// The reason. [`ExitReason::NoProcess`] means that there was no such process.
        /// [`ExitReason::NoConnection`] means that the session with its node ended or could not be
        /// used.
        reason: ExitReason,
        /// The number that the watcher chose for monitors of this kind, or 0.
        tag: u64,
    },
    /// A monitored node is not connected (`nodedown`).
    NodeLost {
        /// The number of the monitor.
        number: u64,
        /// The node.
        node: NodeId,
        /// The reason for the end of the session, or `None` if there was no session when the
        /// monitor began.
        reason: Option<CloseReason>,
    },
    /// A linked process ended, or a process sent an exit signal. Only processes that trap exits get
    /// this signal (`'EXIT'`).
    Exit {
        /// The process that ended or sent the signal.
        from: ProcessId,
        /// The reason.
        reason: ExitReason,
    },
    /// A node connected (`nodeup`). This signal arrives before any message of that session.
    NodeUp {
        /// The node and its incarnation.
        instance: Instance,
        /// The description of the node.
        spec: Arc<NodeSpec>,
    },
    /// A node disconnected (`nodedown`). This signal arrives after the [`Signal::Down`]s of its
    /// processes.
    NodeDown {
        /// The node and its incarnation.
        instance: Instance,
        /// The reason.
        reason: CloseReason,
    },
    /// A call ended.
    Answer {
        /// The number of the call.
        number: u64,
        /// The answer, or the reason why there is none.
        result: Result<Bytes, CallError>,
    },
    /// The node refused to spawn a process for an [`Actor`](crate::processes::Actor)
    /// ([`SpawnOptions::refused`]).
    NotSpawned {
        /// The identifier that the process would have had.
        process: ProcessId,
        /// The reason. [`CommandError::NameTaken`] contains the process that has the name
        /// (`already_started`).
        error: CommandError,
    },
    /// A timer fired that sends a message to the process itself.
    Timer {
        /// The timer's number.
        number: u64,
        /// The content of the message.
        payload: Bytes,
    },
    /// The current members. The process gets this signal once for each
    /// [`ProcessAct::AwaitMembers`], even if the set changed several times.
    Members {
        /// The number from [`ProcessAct::AwaitMembers`].
        number: u64,
        /// The version of the set, for the next [`ProcessAct::AwaitMembers`].
        version: u64,
        /// All members that this node knows, including itself.
        members: Arc<[Member]>,
    },
    /// News of how this node reaches others. Only the servers of the library get it.
    #[doc(hidden)]
    Reach(ReachNews),
}

/// What a server of the library that monitors nodes learns of the overlay, and of sessions on demand.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ReachNews {
    /// The manager replaces live neighbors by itself. Told once, before the first [`Signal::NodeUp`].
    NeighborsChange,
    /// This node opens sessions on demand, and is in no full mesh. Told at the same time.
    OnDemand,
    /// The manager is no full mesh. Told at the same time.
    NoMesh,
    /// This node has a session on demand with that one. Told to the routers of keyed servers at a hand-over.
    Session(NodeId),
    /// Messages to or from this node may be lost: a session on demand broke, or could not be opened.
    Lost(NodeId),
    /// That loss suggests that the node has crashed, and is not due to a limit on sessions.
    Unreachable(NodeId),
    /// That node is a server under the client-server manager. A server is told of itself with
    /// [`ReachNews::NoMesh`], and of each other one that connects.
    StarServer(NodeId),
}

impl ProcessAct {
    /// The number of an [`Alias`](super::Alias) that may begin or end with this act. A driver that
    /// keeps its own table of names must then update the entry of that alias.
    #[must_use]
    pub const fn aliased(&self) -> Option<u64> {
        match self {
            Self::Monitor { number, alias: Some(_), .. }
            | Self::Alias { number }
            | Self::Unalias { number }
            | Self::Demonitor { number } => Some(*number),
            _ => None,
        }
    }

    /// Whether this act creates an [`Alias`](super::Alias).
    #[must_use]
    pub const fn begins_alias(&self) -> bool {
        matches!(self, Self::Alias { .. } | Self::Monitor { alias: Some(_), .. })
    }

    /// The node to which this act sends a monitor, a link or an exit signal, if the act must wait for
    /// room there. A monitor with an alias never waits, since later messages may name the alias.
    #[must_use]
    pub const fn needs_room_at(&self) -> Option<NodeId> {
        match self {
            Self::Monitor { target, alias: None, .. } | Self::Exit { target, .. } => {
                Some(target.node())
            }
            Self::Link(other) | Self::Unlink(other) => Some(other.node),
            _ => None,
        }
    }

    /// The number about which no signal may follow after this act.
    #[must_use]
    pub const fn revokes(&self) -> Option<u64> {
        match self {
            Self::Demonitor { number }
            | Self::Abandon { number }
            | Self::CancelTimer { number } => Some(*number),
            _ => None,
        }
    }
}

impl Signal {
    /// The number of the monitor, call, timer or subscription that the signal belongs to.
    #[must_use]
    pub const fn number(&self) -> Option<u64> {
        match self {
            Self::Down { number, .. }
            | Self::NodeLost { number, .. }
            | Self::Answer { number, .. }
            | Self::Timer { number, .. }
            | Self::Members { number, .. } => Some(*number),
            Self::Exit { .. }
            | Self::NodeUp { .. }
            | Self::NodeDown { .. }
            | Self::Reach(_)
            | Self::NotSpawned { .. } => None,
        }
    }
}

/// The initial state of a process.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[cfg_attr(feature = "arbitrary", derive(arbitrary::Arbitrary))]
pub struct SpawnOptions {
    /// A process that is linked to the new one from the start (`spawn_link`).
    pub link: Option<Serial>,
    /// A monitor that watches the new process from the start (`spawn_monitor`).
    pub monitor: Option<MonitorId>,
    /// The name under which the process is registered.
    pub name: Option<ProcessName>,
    /// Whether the process traps exit signals and gets them as [`Signal::Exit`].
    pub trap_exit: bool,
}

impl SpawnOptions {
    /// The signals for an [`Actor`](crate::processes::Actor) whose process the node refused to
    /// spawn. The driver gives them to the actor. The first one reports the refusal. If the actor
    /// asked for a monitor, a second one reports that there is no such process.
    pub fn refused(self, process: ProcessId, error: CommandError) -> impl Iterator<Item = Signal> {
        let target = process.into();
        let reason = ExitReason::NoProcess;
        let down = self.monitor.map(|monitor| Signal::Down {
            number: monitor.number,
            target,
            reason,
            tag: 0,
        });
        [Signal::NotSpawned { process, error }].into_iter().chain(down)
    }
}

/// Information about a process of this node (`process_info/1`).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProcessInfo {
    /// The identifier of the process.
    pub process: ProcessId,
    /// The names of the process, in ascending order.
    pub names: alloc::vec::Vec<ProcessName>,
    /// Whether the process traps exit signals.
    pub trap_exit: bool,
    /// The processes to which it is linked.
    pub links: alloc::vec::Vec<ProcessId>,
    /// The processes that it watches, sorted by the number of the monitor.
    pub monitors: alloc::vec::Vec<(u64, Target)>,
    /// The number of monitors that watch it.
    pub watched_by: usize,
    /// Its active timers.
    pub timers: alloc::vec::Vec<TimerId>,
}

#[cfg(feature = "arbitrary")]
fn arbitrary_payload(u: &mut arbitrary::Unstructured<'_>) -> arbitrary::Result<Bytes> {
    let payload: alloc::vec::Vec<u8> = u.arbitrary()?;
    Ok(payload.into())
}

#[cfg(feature = "arbitrary")]
fn arbitrary_timeout(u: &mut arbitrary::Unstructured<'_>) -> arbitrary::Result<Option<Duration>> {
    Ok(if u.arbitrary()? { Some(arbitrary_span(u)?) } else { None })
}

#[cfg(feature = "arbitrary")]
fn arbitrary_result(
    u: &mut arbitrary::Unstructured<'_>,
) -> arbitrary::Result<Result<Bytes, Failure>> {
    Ok(if u.arbitrary()? { Ok(arbitrary_payload(u)?) } else { Err(u.arbitrary()?) })
}

#[cfg(feature = "arbitrary")]
fn arbitrary_instant(u: &mut arbitrary::Unstructured<'_>) -> arbitrary::Result<Instant> {
    arbitrary_span(u).map(|span| Instant::ZERO + span)
}

#[cfg(feature = "arbitrary")]
fn arbitrary_span(u: &mut arbitrary::Unstructured<'_>) -> arbitrary::Result<Duration> {
    Ok(Duration::from_millis(u.int_in_range(0..=60_000)?))
}
