//! The messages between nodes about processes: monitors, links, exit signals.

use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use super::DecodeError;
use crate::types::read_flat;
use crate::types::{
    ChannelName, ExitReason, Incarnation, MonitorId, ProcessName, RequestId, Serial,
};

/// The bit of [`Hello::features`](super::Hello::features) of nodes that keep the signals of their processes
/// in order with their messages. They accept signals on the lanes of all channels.
pub const FEATURE_ORDER: u64 = 1 << 3;

/// Signals between processes of two nodes. They belong to the session: when it ends, its end stands
/// for every signal that was not delivered. See [`processes`](crate::processes).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "arbitrary", derive(arbitrary::Arbitrary))]
pub enum ProcessMessage {
    /// Asks the receiver to report the end of this process.
    Monitor {
        /// The watcher's identifier of the monitor.
        monitor: MonitorId,
        /// The watched process.
        target: TargetAt,
        /// The channel on which the report is sent, in order with the other messages there; `None`
        /// for the default channel.
        channel: Option<ChannelName>,
        /// The key that selects the lane of the channel.
        key: Option<u64>,
    },
    /// Cancels a monitor.
    Demonitor {
        /// The watcher's identifier of the monitor.
        monitor: MonitorId,
    },
    /// The watched process ended. Sent on the membership channel, or on a lane in order with its
    /// messages. In the second case the receiver answers with [`ProcessMessage::DownSeen`].
    Down {
        /// The watcher's identifier of the monitor.
        monitor: MonitorId,
        /// The exit reason.
        reason: ExitReason,
    },
    /// A [`ProcessMessage::Down`] arrived on a lane.
    DownSeen {
        /// The watcher's identifier of the monitor.
        monitor: MonitorId,
    },
    /// Links two processes: when one ends, the other gets an exit signal.
    Link {
        /// A process of the sender.
        from: ProcessAt,
        /// A process of the receiver.
        to: ProcessAt,
    },
    /// Removes a link. The receiver answers with [`ProcessMessage::Unlinked`]. The sender ignores
    /// what the receiver says about the link before that answer.
    Unlink {
        /// A process of the sender.
        from: ProcessAt,
        /// A process of the receiver.
        to: ProcessAt,
    },
    /// The answer to [`ProcessMessage::Unlink`].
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
        /// Whether the signal comes from a link, because `from` ended.
        linked: bool,
    },
    /// The caller does not wait for the answer to a request anymore. Sent after the request, on the
    /// same lane.
    Abandon {
        /// The incarnation of the caller's node.
        birth: Incarnation,
        /// The identifier of the request.
        request: RequestId,
    },
    /// The signals that follow on this connection belong to a new series. Sent on a lane, before the
    /// first signal there.
    Series {
        /// The number of the series. Later series have greater numbers.
        number: u64,
        /// The sender will repeat no signal of a series before this one.
        oldest: u64,
    },
    /// Names the place of the next signal on this connection. It may arrive on several connections, since
    /// a lane has closed. The receiver handles it once.
    Repeat {
        /// The series of the signal.
        series: u64,
        /// Its place in the series, counted from 1.
        place: u64,
    },
    /// The receiver has handled a series up to this place.
    Handled {
        /// The number of the series.
        series: u64,
        /// The place of the last signal that was handled.
        place: u64,
    },
    /// Asks for [`ProcessMessage::Settled`], which tells that all earlier signals on the membership
    /// channel are handled.
    Settle {
        /// A number that the answer repeats.
        number: u64,
    },
    /// The answer to [`ProcessMessage::Settle`].
    Settled {
        /// The number of the question.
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

/// A process of a node that the context determines.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "arbitrary", derive(arbitrary::Arbitrary))]
pub struct ProcessAt {
    /// The incarnation of the node in which the process was started.
    pub birth: Incarnation,
    /// The number of the process within that incarnation.
    pub serial: Serial,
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
