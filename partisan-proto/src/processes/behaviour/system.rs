//! The system requests that every behavior handles (OTP's `sys`).

use alloc::string::String;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::envelope;
use crate::types::{Bounded, Duration, ExitReason, ProcessId};

/// The maximum length of the state in a [`SystemRequest::ReplaceState`], in bytes.
pub const MAX_STATE: usize = 1 << 20;

/// A serialized state of at most [`MAX_STATE`] bytes.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StateBytes(Bounded<u8, MAX_STATE>);

/// A request that every behavior handles, even while it is suspended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum SystemRequest {
    /// Start the behavior. The reply is [`Started`], once `init` has returned. The sender becomes
    /// the parent, whose exit terminates the behavior. Other inputs are buffered until the start.
    Start,
    /// Run `terminate` and exit with this reason. The request then fails with
    /// [`Failure::Exited`](crate::types::Failure::Exited), which carries the actual exit reason.
    Stop(ExitReason),
    /// Handle only system requests from now on (`sys:suspend/1`). The reply is `()`. Other inputs
    /// are buffered, and their senders wait [beyond a limit](super::Behaviour::max_held).
    Suspend,
    /// End a suspension (`sys:resume/1`). The reply is `()`. It can overtake casts that wait for the
    /// mailbox.
    Resume,
    /// Get the status (`sys:get_status/1`). The reply is a [`Status`].
    Status,
    /// Get the state (`sys:get_state/1`). The reply is an `Option<StateBytes>`, which is `None` if
    /// the behavior does not expose its state.
    GetState,
    /// Replace the state (`sys:replace_state/2`). The reply is a `bool`: whether it was replaced.
    ReplaceState(StateBytes),
    /// Send this process a [`TraceEvent`], as a plain message, for each input handled from now on.
    /// `None` stops tracing (`sys:trace/2`). The reply is `()`.
    Trace(Option<ProcessId>),
    /// Like [`SystemRequest::Start`], with this process as a second parent, whose exit also
    /// terminates the behavior.
    StartFor(ProcessId),
    // A new variant must also raise `envelope::SYSTEM_VARIANTS`.
}

/// The result of a start.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Started {
    /// The behavior is running.
    Running,
    /// `init` returned `ignore`, so the process exits with [`ExitReason::Normal`].
    Ignored,
}

/// The status of a behavior (`sys:get_status/1`, `sys:statistics/2`).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Status {
    /// The process whose exit terminates this one.
    pub parent: Option<ProcessId>,
    /// Whether it handles only system requests.
    pub suspended: bool,
    /// The `Debug` output of the behavior's engine and state.
    pub state: String,
    /// What it has handled.
    pub statistics: Statistics,
}

/// What a behavior has handled since its start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Statistics {
    /// The time since the start.
    pub age: Duration,
    /// Calls handled.
    pub calls: u64,
    /// Casts handled.
    pub casts: u64,
    /// Other inputs handled: plain messages and signals.
    pub infos: u64,
    /// Requests refused because they did not decode.
    pub not_understood: u64,
    /// Messages and requests that are currently buffered, for example during a suspension.
    pub held: u64,
    /// Always zero, because a full buffer makes senders wait. The field is part of the wire format.
    pub dropped: u64,
}

/// An input that a behavior is about to handle, as text for a tracer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TraceEvent {
    /// A call.
    Call(String),
    /// A cast.
    Cast(String),
    /// Anything else.
    Info(String),
}

impl SystemRequest {
    /// Encodes the request.
    ///
    /// # Errors
    /// If the request does not serialize, which no current variant can cause.
    pub fn write(&self) -> Result<Bytes, postcard::Error> {
        envelope::system(self)
    }
}

impl StateBytes {
    /// Wraps these bytes. Returns `None` if there are more than [`MAX_STATE`].
    #[must_use]
    pub fn new(bytes: &[u8]) -> Option<Self> {
        let fits = bytes.len() <= MAX_STATE;
        fits.then(|| Self(Bounded::from_first(bytes.iter().copied())))
    }

    /// Returns the bytes.
    #[must_use]
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }
}

impl core::fmt::Debug for StateBytes {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        write!(f, "{} bytes", self.0.len())
    }
}
