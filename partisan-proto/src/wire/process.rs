//! The messages between nodes about processes: monitors, links, exit signals.

use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use super::varint::{put_varint, take_varint, varint_len};
use super::{DecodeError, Destination};
use crate::types::read_flat;
use crate::types::{
    ChannelName, ExitReason, Incarnation, MonitorId, NodeId, ProcessId, ProcessName, RequestId,
    Serial, Target,
};

/// Signals between the processes of two nodes. They are scoped to the session: when it ends, the
/// disconnect replaces every undelivered signal. See [`processes`](crate::processes).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "arbitrary", derive(arbitrary::Arbitrary))]
pub enum ProcessMessage {
    /// Asks the receiver to report the exit of a process.
    Monitor {
        /// The watcher's identifier of the monitor.
        monitor: MonitorId,
        /// The watched process.
        target: TargetAt,
        /// The channel on which `Down` is sent, in FIFO order with the other messages there.
        /// `None` for the default channel.
        channel: Option<ChannelName>,
        /// The ordering key, which selects the lane of the channel.
        key: Option<u64>,
    },
    /// Cancels a monitor.
    Demonitor {
        /// The watcher's identifier of the monitor.
        monitor: MonitorId,
    },
    /// The monitored process has exited. Sent on the membership channel, or on a lane behind the
    /// process's messages. On a lane, the receiver acknowledges it with
    /// [`ProcessMessage::DownSeen`].
    Down {
        /// The watcher's identifier of the monitor.
        monitor: MonitorId,
        /// The exit reason.
        reason: ExitReason,
    },
    /// Acknowledges a [`ProcessMessage::Down`] that arrived on a lane.
    DownSeen {
        /// The watcher's identifier of the monitor.
        monitor: MonitorId,
    },
    /// Links two processes: when one exits, the other gets an exit signal.
    Link {
        /// A process of the sender.
        from: ProcessAt,
        /// A process of the receiver.
        to: ProcessAt,
    },
    /// Removes a link. The receiver acknowledges with [`ProcessMessage::Unlinked`]. Until then, the
    /// sender ignores signals about the link, because they may have crossed the `Unlink`.
    Unlink {
        /// A process of the sender.
        from: ProcessAt,
        /// A process of the receiver.
        to: ProcessAt,
    },
    /// Acknowledges [`ProcessMessage::Unlink`].
    Unlinked {
        /// A process of the sender.
        from: ProcessAt,
        /// A process of the receiver.
        to: ProcessAt,
    },
    /// An exit signal.
    Exit {
        /// A process of the sender.
        from: ProcessAt,
        /// The process of the receiver that gets the signal.
        to: TargetAt,
        /// The exit reason.
        reason: ExitReason,
        /// Whether a link caused the signal, because `from` exited.
        linked: bool,
    },
    /// Cancels a call: the caller no longer waits for the reply. Sent after the request, on the
    /// same lane.
    #[doc(alias = "cancel")]
    Abandon {
        /// The incarnation of the caller's node.
        birth: Incarnation,
        /// The identifier of the request.
        request: RequestId,
    },
    /// Starts a *series*: the signals that follow on this connection, numbered so that they can be
    /// acknowledged and retransmitted. Sent on a lane before its first signal.
    Series {
        /// The number of the series. Later series have greater numbers.
        number: u64,
        /// The oldest series from which the sender may still retransmit signals.
        oldest: u64,
    },
    /// Marks the next signal on this connection as a retransmission after a lane has closed. The
    /// signal may arrive on several connections, and the receiver handles it only once.
    #[doc(alias = "retransmit")]
    Repeat {
        /// The series of the signal.
        series: u64,
        /// Its sequence number in the series, starting at 1.
        place: u64,
    },
    /// A cumulative acknowledgment of the signals of a series.
    Handled {
        /// The number of the series.
        series: u64,
        /// The sequence number of the last signal that was handled.
        place: u64,
    },
    /// A barrier: the receiver replies with [`ProcessMessage::Settled`] once it has handled all
    /// earlier signals on the membership channel.
    #[doc(alias = "barrier")]
    Settle {
        /// A number that the reply echoes.
        number: u64,
    },
    /// The reply to [`ProcessMessage::Settle`].
    Settled {
        /// The number from the request.
        number: u64,
    },
}

impl ProcessMessage {
    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        let extended = postcard::to_extend(self, core::mem::take(out));
        // Serialization into a growing vector cannot fail.
        *out = extended.expect("signals always serialize");
    }

    pub(super) fn decode(body: &[u8]) -> Result<Self, DecodeError> {
        read_flat(body).map_err(|_| DecodeError::BadControl)
    }
}

/// A process identifier without its node, which is implied by the context.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "arbitrary", derive(arbitrary::Arbitrary))]
pub struct ProcessAt {
    /// The incarnation of the node in which the process was started.
    #[doc(alias = "incarnation")]
    pub birth: Incarnation,
    /// The number of the process within that incarnation.
    pub serial: Serial,
}

impl ProcessAt {
    /// Appends the same bytes as postcard would.
    #[inline]
    pub(super) fn put(self, out: &mut Vec<u8>) {
        put_varint(self.birth.0, out);
        put_varint(self.serial.0, out);
    }

    #[inline]
    pub(super) const fn encoded_len(self) -> usize {
        varint_len(self.birth.0) + varint_len(self.serial.0)
    }

    /// Takes what [`ProcessAt::put`] has written from the front of `rest`.
    #[inline]
    pub(super) fn take(rest: &mut &[u8]) -> Option<Self> {
        let birth = Incarnation::try_from(take_varint(rest)?).ok()?;
        Some(Self { birth, serial: Serial(take_varint(rest)?) })
    }

    pub(crate) const fn of(ProcessId { birth, serial, .. }: ProcessId) -> Self {
        Self { birth, serial }
    }

    pub(crate) const fn on(self, node: NodeId) -> ProcessId {
        ProcessId { node, birth: self.birth, serial: self.serial }
    }
}

/// A process of the receiver, by its identifier or its name.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "arbitrary", derive(arbitrary::Arbitrary))]
pub enum TargetAt {
    /// The process with this identifier.
    Process(ProcessAt),
    /// The process that is registered under this name when the message arrives.
    Name(ProcessName),
}

impl TargetAt {
    /// The address of a target on its own node.
    pub(crate) fn of(target: &Target) -> Self {
        match target {
            Target::Process(process) => Self::Process(ProcessAt::of(*process)),
            Target::Name(_, name) => Self::Name(name.clone()),
        }
    }

    /// The address of the process that a message is for. `None` if no process can have it.
    pub(crate) fn of_destination(destination: &Destination) -> Option<Self> {
        match destination {
            Destination::Process(process) => Some(Self::Process(*process)),
            _ => ProcessName::new(destination.as_name()?).ok().map(Self::Name),
        }
    }
}
