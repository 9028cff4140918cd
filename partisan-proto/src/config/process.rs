//! The configuration of processes.

use serde::{Deserialize, Serialize};

use super::within;
use crate::types::ConfigError;

/// Limits for processes. See [`processes`](crate::processes).
///
/// The defaults give each of 131,072 keyed servers, the default limit of one kind, room for eight timers, four
/// monitors, two links, two names and a few helper processes. A limit reserves no memory.
/// [`Notification::LimitReached`](crate::Notification::LimitReached) names the setting behind a `SystemLimit`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct ProcessConfig {
    /// The greatest number of processes on the node, 1 to 16,777,216. The node refuses to spawn
    /// more. Default 1,048,576.
    pub max_processes: usize,
    /// The greatest number of registered names, 1 to 16,777,216. Default 262,144.
    pub max_names: usize,
    /// The greatest number of monitors that each peer may have on processes of this node, 1 to
    /// 16,777,216. The limit also applies to monitors between processes of this node. A further
    /// monitor reports at once that its target is down, with the reason
    /// [`ExitReason::SystemLimit`](crate::types::ExitReason::SystemLimit). Default 524,288.
    pub max_monitors: usize,
    /// The greatest number of links that each peer may have to processes of this node, 1 to
    /// 16,777,216. The limit also applies to links between processes of this node. A process that
    /// asks for a further link gets an exit signal. Default 524,288.
    pub max_links: usize,
    /// The greatest number of active timers of processes, 1 to 16,777,216. A process that sets a
    /// further timer ends with [`ExitReason::SystemLimit`](crate::types::ExitReason::SystemLimit),
    /// as in Erlang. A process also ends that way if it subscribes to nodes when there are already
    /// `max_monitors` subscriptions. Default 1,048,576.
    pub max_timers: usize,
}

impl Default for ProcessConfig {
    fn default() -> Self {
        Self {
            max_processes: 1 << 20,
            max_names: 1 << 18,
            max_monitors: 1 << 19,
            max_links: 1 << 19,
            max_timers: 1 << 20,
        }
    }
}

impl ProcessConfig {
    pub(super) fn validate(&self) -> Result<(), ConfigError> {
        let each = [
            ("processes.max_processes", self.max_processes),
            ("processes.max_names", self.max_names),
            ("processes.max_monitors", self.max_monitors),
            ("processes.max_links", self.max_links),
            ("processes.max_timers", self.max_timers),
        ];
        each.into_iter().try_for_each(|(key, given)| within(key, given as u64, 1, 1 << 24))
    }
}
