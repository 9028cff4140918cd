//! The operations that processes perform, and the signals that they receive.

use alloc::sync::Arc;

use bytes::Bytes;

use super::{AliasUntil, Server};
use crate::types::{
    CallError, ChannelId, CloseReason, CommandError, ConnectionId, Duration, ExitReason, Failure,
    HandlerId, Instance, Instant, Member, MonitorId, NodeId, NodeSpec, ProcessId, ProcessName,
    ReplyTo, Serial, Tag, Target, TimerId,
};

/// Selects a lane by channel and ordering key, for example for a monitor's `Down` signal.
///
/// A `Down` signal arrives after everything that the exited process sent on the same lane, but may
/// overtake messages on other lanes. Two messages take the same lane if they have the same channel
/// and ordering key, or if their channel has only one lane.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[cfg_attr(feature = "arbitrary", derive(arbitrary::Arbitrary))]
pub struct Lane {
    /// The channel.
    pub channel: ChannelId,
    /// The ordering key, which selects the lane.
    pub key: Option<u64>,
}

impl Lane {
    /// The ordering key that stands for [`Lane::unordered`]: an arbitrary number.
    const UNORDERED_KEY: u64 = 0xA1F3_6C0D_97B2_4E85;

    /// Lets concurrent calls spread over all lanes of a channel. Such a call may overtake earlier
    /// casts and calls. Messages, signals and streams take one lane, as with any ordering key.
    #[must_use]
    pub const fn unordered(channel: ChannelId) -> Self {
        Self { channel, key: Some(Self::UNORDERED_KEY) }
    }

    /// The ordering key, unless this lane is [unordered](Self::unordered).
    pub(crate) fn ordering_key(self) -> Option<u64> {
        self.key.filter(|key| *key != Self::UNORDERED_KEY)
    }

    /// The lane of signals. Messages without an ordering key are unordered across lanes. Signals
    /// must stay ordered, so they default to key 0.
    pub(crate) fn of_signals(self) -> Self {
        Self { key: self.key.or(Some(0)), ..self }
    }
}

impl Default for Lane {
    fn default() -> Self {
        Self { channel: ChannelId::DEFAULT, key: None }
    }
}

/// An operation of a process. The driver reports it with [`Event::Process`](crate::Event::Process).
/// It gets no reply, other than any [`Signal`]s that follow.
#[doc(alias = "operation")]
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "arbitrary", derive(arbitrary::Arbitrary))]
pub enum ProcessAct {
    /// The process exited. The driver must report this for every spawned process, unless the node
    /// itself terminated it ([`Action::End`](crate::Action::End)).
    Ended(ExitReason),
    /// The process began to monitor another one. [`Signal::Down`] follows exactly once, unless
    /// [`ProcessAct::Demonitor`] comes first.
    Monitor {
        /// A number that this process has not used before.
        number: u64,
        /// The process to monitor.
        target: Target,
        /// The lane that carries the `Down` signal.
        lane: Lane,
        /// A tag that the monitoring process chooses, which the `Down` signal contains.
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
    /// The process revoked an alias.
    Unalias {
        /// The number of the alias.
        number: u64,
    },
    /// The process began to monitor a node. [`Signal::NodeLost`] follows exactly once. If the node
    /// is neither connected nor about to connect, it follows at once.
    MonitorNode {
        /// A number that this process has not used before.
        number: u64,
        /// The node.
        node: NodeId,
    },
    /// The process removed a monitor. No signal about that monitor follows.
    Demonitor {
        /// The number of the monitor.
        number: u64,
    },
    /// The process subscribed to node up and down signals. Subscribing
    /// twice with the same filter has no further effect.
    MonitorNodes(NodeFilter),
    /// The process ended a subscription.
    DemonitorNodes(NodeFilter),
    /// The process subscribed to the broadcasts of a handler. It gets them as messages
    /// ([`Action::DeliverBroadcast`](crate::Action::DeliverBroadcast)). If the node does not
    /// deliver the broadcasts of this handler, the process ends with [`ExitReason::Other`] and a
    /// text that says so.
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
        /// The process or function that must reply.
        server: Server,
        /// The content of the request.
        #[cfg_attr(feature = "arbitrary", arbitrary(with = arbitrary_payload))]
        payload: Bytes,
        /// How long the process waits. `None` means forever.
        #[cfg_attr(feature = "arbitrary", arbitrary(with = arbitrary_timeout))]
        timeout: Option<Duration>,
        /// The lane for the request and its reply.
        lane: Lane,
    },
    /// The process canceled a call, and no longer waits for the reply.
    Abandon {
        /// The number of the call.
        number: u64,
    },
    /// The process replied to a request, which another process may have forwarded to it. Only the
    /// first reply counts.
    Reply {
        /// The request.
        reply_to: ReplyTo,
        /// The reply.
        #[cfg_attr(feature = "arbitrary", arbitrary(with = arbitrary_result))]
        result: Result<Bytes, Failure>,
    },
    /// Like [`ProcessAct::Reply`], for a request that the driver delivered on the fast path. Such a
    /// driver normally sends the reply itself, and uses this only if the connection is congested.
    ReplyBack {
        /// The connection on which the request arrived.
        connection: ConnectionId,
        /// The request.
        reply_to: ReplyTo,
        /// The reply.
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

/// A system notification for a process. Unlike messages, signals are never dropped, even if the
/// mailbox is full. Their number is bounded by what the process requested.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Signal {
    /// A monitored process exited (`'DOWN'`).
    Down {
        /// The number of the monitor.
        number: u64,
        /// The target of the monitor, as the watcher gave it.
        target: Target,
        /// The reason. [`ExitReason::NoProcess`] means that there was no such process.
        /// [`ExitReason::NoConnection`] means that the session with its node ended or could not be
        /// used, or that a cast or a message on the monitor's channel may have been lost.
        reason: ExitReason,
        /// The tag that the monitoring process chose, or 0.
        tag: u64,
    },
    /// A monitored node is not connected (`nodedown`).
    NodeLost {
        /// The number of the monitor.
        number: u64,
        /// The node.
        node: NodeId,
        /// The reason for the end of the session, or `None` if there has been no session since the
        /// monitor began.
        reason: Option<CloseReason>,
    },
    /// A linked process exited, or a process sent an exit signal. Only processes that trap exits
    /// get this signal (`'EXIT'`).
    Exit {
        /// The process that exited or sent the signal.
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
    /// A call completed.
    Answer {
        /// The number of the call.
        number: u64,
        /// The reply, or the reason why there is none.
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
    /// The process has missed broadcasts that it subscribes to, because its mailbox was full or
    /// because they never reached its node.
    #[non_exhaustive]
    BroadcastsMissed {
        /// The handler.
        handler: HandlerId,
        /// At most this many messages were missed.
        count: u64,
    },
    /// A reachability update. Only built-in services receive it.
    #[doc(hidden)]
    Reach(ReachNews),
    /// Tells the driver to send the buffered output of an actor past backpressure, and then to report its exit with
    /// this reason. The actor does not receive it.
    #[doc(hidden)]
    FlushAndExit(ExitReason),
}

/// A reachability update about the overlay or sessions on demand, for a built-in service that
/// monitors nodes.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ReachNews {
    /// The manager may replace healthy neighbors. Sent once, before the first [`Signal::NodeUp`].
    NeighborsChange,
    /// This node opens sessions on demand and is not in a full mesh. Sent once, like
    /// `NeighborsChange`.
    OnDemand,
    /// The overlay is not a full mesh. Sent once, like `NeighborsChange`.
    NoMesh,
    /// The roster is on. Sent once, like `NeighborsChange`.
    Roster,
    /// This node has a session on demand with that node. Sent to keyed-server routers during a
    /// handoff.
    Session(NodeId),
    /// Messages to or from this node may be lost: a session on demand broke, or could not be
    /// opened.
    Lost(NodeId),
    /// The lost session suggests that the node has crashed, because no session limit caused it.
    Unreachable(NodeId),
    /// That node is a server under the client-server manager. A server receives this for itself,
    /// along with [`ReachNews::NoMesh`], and for each other server that connects.
    StarServer(NodeId),
    /// The setting `processes.max_topics`, if it is raised. Sent once, like `NeighborsChange`.
    MaxTopics(usize),
    /// Under a partial view, this neighbor has missed a ping. It may just have been dropped.
    Silent(NodeId),
    /// This node is a server of a star, and its clients may wait this long before they dial it again. Sent
    /// once, like `NeighborsChange`.
    ClientBackoff(Duration),
    /// The round trip to that node, if it exceeds 25 ms. Sent just before its [`Signal::NodeUp`], to a
    /// service that declares the need.
    Distant(NodeId, Duration),
    /// The node's [first join](crate::Node::is_joining) is in progress, or has just ended.
    Joining(bool),
}

impl ProcessAct {
    /// The number of an [`Alias`](super::Alias) that this operation may create or remove. A driver
    /// that keeps its own table of names must then update the entry of that alias.
    #[must_use]
    #[doc(hidden)]
    pub const fn aliased(&self) -> Option<u64> {
        match self {
            Self::Monitor { number, alias: Some(_), .. }
            | Self::Alias { number }
            | Self::Unalias { number }
            | Self::Demonitor { number } => Some(*number),
            _ => None,
        }
    }

    /// Whether this operation creates an [`Alias`](super::Alias).
    #[must_use]
    #[doc(hidden)]
    pub const fn begins_alias(&self) -> bool {
        matches!(self, Self::Alias { .. } | Self::Monitor { alias: Some(_), .. })
    }

    /// The node to which this operation sends a monitor, link or exit signal, if it is subject to
    /// backpressure. A monitor with an alias never waits, because later messages may use the alias.
    #[must_use]
    #[doc(hidden)]
    pub const fn needs_room_at(&self) -> Option<NodeId> {
        match self {
            Self::Monitor { target, alias: None, .. } | Self::Exit { target, .. } => {
                Some(target.node())
            }
            Self::Link(other) | Self::Unlink(other) => Some(other.node),
            _ => None,
        }
    }

    /// The number of the monitor, call or timer that this operation cancels. No signal for it may
    /// follow.
    #[must_use]
    #[doc(hidden)]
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
            | Self::BroadcastsMissed { .. }
            | Self::FlushAndExit(_)
            | Self::Reach(_)
            | Self::NotSpawned { .. } => None,
        }
    }

    /// Reports `count` missed broadcasts to a mailbox. `trailing` are the signals after its last
    /// message, the newest first. Adds the count to one of them if possible, so that a process that
    /// never reads has a bounded mailbox. Otherwise returns the signal that the driver must append.
    #[doc(hidden)]
    pub fn report_missed<'a>(
        trailing: impl IntoIterator<Item = &'a mut Self>,
        handler: HandlerId,
        count: u64,
    ) -> Option<Self> {
        for signal in trailing {
            if let Self::BroadcastsMissed { handler: of, count: earlier } = signal
                && *of == handler
            {
                *earlier = earlier.saturating_add(count);
                return None;
            }
        }
        Some(Self::BroadcastsMissed { handler, count })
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
