//! The messages and operations of the workload's processes, as the checkers read them.

use bytes::Bytes;
use partisan_proto::interface::Lane;
use partisan_proto::types::{Reference, ReplyTo};
use partisan_proto::{ChannelId, ProcessId, ProcessName};
use serde::{Deserialize, Serialize};

/// The payload of the reliable messages that are deliberately identical.
pub(crate) const EQUAL: &[u8] = b"the same as before";
/// How many names the processes use. Each name can be registered on every node.
pub(crate) const NAMES: u8 = 4;
/// The name of the function that every node runs.
pub(crate) const FUNCTION: &str = "echo";

/// An operation of a workload process. `A` is how it refers to other processes: [`Aim`] in a
/// schedule, and [`Reference`] in a message to a process.
#[doc(alias = "operation")]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Deed<A> {
    /// Spawn another process.
    Spawn {
        /// Whether to link to it.
        link: bool,
        /// Whether to monitor it.
        watch: bool,
        /// The name to register it under, if the name is free.
        name: Option<u8>,
        /// Whether it traps exits.
        trap: bool,
    },
    /// Exit.
    End(Ending),
    /// Monitor another process.
    Watch(A, Road),
    /// Remove one of its monitors, selected by index.
    Unwatch(usize),
    /// Monitor the node of a process.
    WatchNode(A),
    /// Subscribe to `NodeUp` and `NodeDown` signals.
    Subscribe {
        /// Whether to get a signal for each node that is already connected.
        present: bool,
    },
    /// Cancel the subscription.
    Unsubscribe,
    /// Link to another process.
    Link(A),
    /// Remove one of its links, selected by number.
    Unlink(usize),
    /// Send an exit signal.
    Exit {
        /// The receiver.
        whom: A,
        /// Whether to send a kill signal, which cannot be trapped.
        kill: bool,
    },
    /// Start or stop trapping exits.
    Trap(bool),
    /// Register a name. If the name is taken, the process exits.
    Register(u8),
    /// Start a timer, in milliseconds, that sends a reminder to itself or to another process.
    Remind(u32, Option<A>),
    /// Cancel one of its timers, selected by number.
    Cancel(usize),
    /// Call another process.
    Ask {
        /// The process to call.
        whom: A,
        /// Whether to call the function of that process's node instead.
        function: bool,
        /// How the called process replies.
        manner: Manner<A>,
        /// The timeout of the call in milliseconds.
        timeout: Option<u32>,
        /// The lane of the request and of the reply.
        road: Road,
    },
    /// Abandon one of its calls, selected by number.
    Abandon(usize),
    /// Send this number of messages to another process.
    Send(A, Road, u8),
}

/// The exit reason of a workload process.
#[doc(alias = "exit reason")]
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Ending {
    /// For the reason `normal`.
    Normal,
    /// For the reason `shutdown`.
    Shutdown,
    /// For a reason that only this process uses.
    Own(u8),
}

/// The channel and ordering key that select a lane.
#[doc(alias = "lane")]
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Road {
    /// The channel.
    pub channel: u8,
    /// The ordering key.
    pub key: Option<u64>,
}

impl From<Road> for Lane {
    fn from(road: Road) -> Self {
        Self { channel: ChannelId(road.channel), key: road.key }
    }
}

/// How a process replies to a request.
#[doc(alias = "reply mode")]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Manner<A> {
    /// Immediately.
    AtOnce,
    /// After this number of milliseconds.
    Later(u32),
    /// Not at all.
    Never,
    /// The process exits instead of replying.
    Ends,
    /// It delegates the reply to another process, which may be on another node.
    Elsewhere(A),
}

/// The target of a scheduled operation. It is resolved to a process when the operation runs.
#[doc(alias = "target")]
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Aim {
    /// A process of a node.
    Process {
        /// The node.
        node: usize,
        /// Selects one of the processes.
        pick: usize,
        /// Whether to select among all processes that ever ran there, not just the running ones.
        former: bool,
    },
    /// The process with a registered name on a node.
    Name {
        /// The node.
        node: usize,
        /// The name.
        name: u8,
    },
}

/// The name with this number.
///
/// # Panics
/// Never: the name is valid.
#[must_use]
pub(crate) fn name(number: u8) -> ProcessName {
    ProcessName::new(&format!("p{number}")).expect("the name is valid")
}

impl<A> Deed<A> {
    /// Maps every process reference in the operation with `find`. Returns `None` if `find` does.
    #[doc(alias = "map")]
    pub fn about<B>(self, mut find: impl FnMut(A) -> Option<B>) -> Option<Deed<B>> {
        Some(match self {
            Self::Spawn { link, watch, name, trap } => Deed::Spawn { link, watch, name, trap },
            Self::End(ending) => Deed::End(ending),
            Self::Watch(whom, road) => Deed::Watch(find(whom)?, road),
            Self::Unwatch(pick) => Deed::Unwatch(pick),
            Self::WatchNode(whom) => Deed::WatchNode(find(whom)?),
            Self::Subscribe { present } => Deed::Subscribe { present },
            Self::Unsubscribe => Deed::Unsubscribe,
            Self::Link(whom) => Deed::Link(find(whom)?),
            Self::Unlink(pick) => Deed::Unlink(pick),
            Self::Exit { whom, kill } => Deed::Exit { whom: find(whom)?, kill },
            Self::Trap(on) => Deed::Trap(on),
            Self::Register(name) => Deed::Register(name),
            Self::Remind(after, None) => Deed::Remind(after, None),
            Self::Remind(after, Some(whom)) => Deed::Remind(after, Some(find(whom)?)),
            Self::Cancel(pick) => Deed::Cancel(pick),
            Self::Ask { whom, function, manner, timeout, road } => {
                let whom = find(whom)?;
                let manner = manner.about(&mut find)?;
                Deed::Ask { whom, function, manner, timeout, road }
            }
            Self::Abandon(pick) => Deed::Abandon(pick),
            Self::Send(whom, road, count) => Deed::Send(find(whom)?, road, count),
        })
    }
}

impl<A> Manner<A> {
    fn about<B>(self, find: &mut impl FnMut(A) -> Option<B>) -> Option<Manner<B>> {
        Some(match self {
            Self::AtOnce => Manner::AtOnce,
            Self::Later(after) => Manner::Later(after),
            Self::Never => Manner::Never,
            Self::Ends => Manner::Ends,
            Self::Elsewhere(whom) => Manner::Elsewhere(find(whom)?),
        })
    }
}

/// The payload of a message or request in the process workload.
#[doc(alias = "workload message")]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Said {
    /// From a node to one of its own processes: perform this operation.
    Do(Deed<Reference>),
    /// An ordinary message.
    Note(Note),
    /// A request. No two requests are equal.
    Question {
        /// The caller.
        by: ProcessId,
        /// The number of the call at this caller.
        number: u64,
        /// The process that is called.
        whom: Reference,
        /// How that process must reply.
        manner: Manner<Reference>,
    },
    /// Delegates the reply to a request to the receiving process.
    AnswerFor {
        /// The request.
        reply_to: ReplyTo,
        /// The content of the request.
        question: String,
    },
    /// The exit reason of an exit signal. It names the receiver of the signal.
    Exit(Reference),
    /// A reliable message.
    Parcel(Parcel),
    /// The reminder of a timer.
    Remind,
}

/// An ordinary message from one process to another.
#[doc(alias = "process message")]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Note {
    /// The sender.
    pub from: ProcessId,
    /// The receiver.
    pub to: Reference,
    /// The lane on which it was sent.
    pub road: Road,
    /// The sequence number, higher than that of every earlier message from the sender.
    pub number: u64,
}

/// A reliable message from one node to another.
#[doc(alias = "reliable message")]
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Parcel {
    /// The number of the sender.
    pub from: u32,
    /// The sender's start count when it sent the message.
    pub life: u32,
    /// The number of the receiver.
    pub to: u32,
    /// The number of the label, if the message is causally ordered.
    pub label: Option<u8>,
    /// The channel and ordering key, if the message must be delivered in FIFO order.
    pub order: Option<(u8, u64)>,
    /// A globally unique sequence number.
    pub number: u64,
}

impl Said {
    /// Encodes the message as JSON.
    ///
    /// # Panics
    /// Never: the message can be written as JSON.
    #[must_use]
    pub fn write(&self) -> Bytes {
        serde_json::to_vec(self).expect("the message has only string keys").into()
    }

    /// Decodes a message; `None` if the bytes are not one.
    #[must_use]
    pub fn read(bytes: &[u8]) -> Option<Self> {
        serde_json::from_slice(bytes).ok()
    }
}

/// The expected reply to a request.
#[must_use]
pub(crate) fn answer_to(question: &[u8]) -> Bytes {
    [b"re: ", question].concat().into()
}
