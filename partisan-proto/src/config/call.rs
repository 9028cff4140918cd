//! The configuration of calls.

use serde::{Deserialize, Serialize};

use super::within;
use crate::types::ConfigError;

/// Limits for calls. See [`call`](crate::processes::call).
///
/// On tokio, the calls of tasks to processes of their own node count against neither limit.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct CallConfig {
    /// The greatest number of calls of this node that wait for an answer, 1 to 16,777,216. Further
    /// calls fail at once. Default 65,536.
    pub max_asked: usize,
    /// The greatest number of calls that this node answers at a time for each peer, 1 to
    /// 16,777,216. The limit also applies to the calls of this node to itself. Further calls get
    /// the answer [`Failure::Overloaded`](crate::types::Failure::Overloaded). Default 65,536.
    pub max_served: usize,
    /// The bytes of requests that may wait for room on one connection, and the bytes of answers, 1
    /// to 1 GiB. Beyond either, new calls in that direction fail with
    /// [`Failure::Overloaded`](crate::types::Failure::Overloaded). The answers to requests that were
    /// accepted before may take twice as much; further ones become
    /// [`Failure::AnswerTooLarge`](crate::types::Failure::AnswerTooLarge). Default 256 MiB.
    pub max_waiting_bytes: usize,
}

impl Default for CallConfig {
    fn default() -> Self {
        Self { max_asked: 1 << 16, max_served: 1 << 16, max_waiting_bytes: 256 << 20 }
    }
}

impl CallConfig {
    pub(super) fn validate(&self) -> Result<(), ConfigError> {
        within("calls.max_asked", self.max_asked as u64, 1, 1 << 24)?;
        within("calls.max_waiting_bytes", self.max_waiting_bytes as u64, 1, 1 << 30)?;
        within("calls.max_served", self.max_served as u64, 1, 1 << 24)
    }
}
