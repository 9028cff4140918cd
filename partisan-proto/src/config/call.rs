//! The configuration of calls.

use serde::{Deserialize, Serialize};

use super::within;
use crate::types::ConfigError;

/// Limits for calls. See [`call`](crate::processes::call).
///
/// On tokio, calls from tasks to local processes count against neither `max_asked` nor
/// `max_served`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct CallConfig {
    /// The maximum number of outgoing calls that are awaiting a reply, 1 to 16,777,216. Further
    /// calls fail immediately. At most half of them wait for a member to connect or a lane to open.
    /// Default 65,536.
    #[doc(alias = "max_outgoing")]
    pub max_asked: usize,
    /// The maximum number of concurrent incoming calls from each peer, 1 to 16,777,216. The limit
    /// also applies to local calls. Further calls fail with
    /// [`Failure::Overloaded`](crate::types::Failure::Overloaded). Default 65,536.
    pub max_served: usize,
    /// The maximum bytes of requests, and separately of replies, that may be queued for one
    /// congested connection, 1 to 1 GiB. Beyond either limit, new calls in that direction fail with
    /// [`Failure::Overloaded`](crate::types::Failure::Overloaded). Replies to requests that were
    /// already accepted may use twice the limit; further ones are replaced by
    /// [`Failure::AnswerTooLarge`](crate::types::Failure::AnswerTooLarge). Default 256 MiB.
    ///
    /// The chunks of streams are retried at the limit, and do not count against other requests.
    pub max_waiting_bytes: usize,
    /// Whether the calls that a shutdown leaves in a mailbox fail with
    /// [`Failure::Overloaded`](crate::types::Failure::Overloaded), which tells their callers that
    /// they are safe to retry. Otherwise they fail with the exit reason of their server, as in OTP.
    /// Default `true`.
    ///
    /// It applies to each server that exits after the node has begun to stop its processes, and also to
    /// system requests such as `stop`. The following still fail with the exit reason:
    ///
    /// - a request that the server has stored or postponed, or that an actor which wraps the server has
    ///   seen, because it may have had effects,
    /// - the calls between the library's services on different nodes, and
    /// - those of streams. A process's call without a timeout can look like a chunk of a stream.
    pub refuse_queued_at_shutdown: bool,
}

impl Default for CallConfig {
    fn default() -> Self {
        Self {
            max_asked: 1 << 16,
            max_served: 1 << 16,
            max_waiting_bytes: 256 << 20,
            refuse_queued_at_shutdown: true,
        }
    }
}

impl CallConfig {
    pub(super) fn validate(&self) -> Result<(), ConfigError> {
        within("calls.max_asked", self.max_asked as u64, 1, 1 << 24)?;
        within("calls.max_waiting_bytes", self.max_waiting_bytes as u64, 1, 1 << 30)?;
        within("calls.max_served", self.max_served as u64, 1, 1 << 24)
    }
}
