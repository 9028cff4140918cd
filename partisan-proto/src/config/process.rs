//! The configuration of processes.

use serde::{Deserialize, Serialize};

use super::within;
use crate::types::ConfigError;

/// Limits for processes. See [`processes`](crate::processes).
///
/// The defaults are sized for 131,072 keyed servers, the default limit of one kind. They allow each
/// server eight timers, four monitors, two links, two names and a few helper processes. A limit
/// reserves no memory. [`Notification::LimitReached`](crate::Notification::LimitReached) names the
/// setting that caused a `SystemLimit`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct ProcessConfig {
    /// The maximum number of processes on the node, 1 to 16,777,216. The node refuses to spawn
    /// more. Default 1,048,576.
    pub max_processes: usize,
    /// The maximum number of registered names, 1 to 16,777,216. Default 262,144.
    pub max_names: usize,
    /// The maximum number of monitors that each peer may have on processes of this node, 1 to
    /// 16,777,216. The limit also applies to monitors between processes of this node. A further
    /// monitor reports immediately that its target is down, with the reason
    /// [`ExitReason::SystemLimit`](crate::types::ExitReason::SystemLimit). Default 524,288.
    ///
    /// The group and lease servers are exempt.
    pub max_monitors: usize,
    /// The maximum number of links that each peer may have to processes of this node, 1 to
    /// 16,777,216. The limit also applies to links between processes of this node. A process that
    /// asks for a further link gets an exit signal, and a linked spawn is refused. Default 524,288. A local link counts
    /// twice, once for each end.
    pub max_links: usize,
    /// The maximum number of active timers of processes, 1 to 16,777,216. A process that sets a
    /// further timer exits with [`ExitReason::SystemLimit`](crate::types::ExitReason::SystemLimit),
    /// as in Erlang. So does a process that subscribes to node events when there are already
    /// `max_monitors` subscriptions. Default 1,048,576.
    ///
    /// The group and lease servers are exempt.
    pub max_timers: usize,
    /// The maximum number of topics with subscribers in the cluster, 100,000 to 1,000,000. Each costs every
    /// node that uses topics about 250 bytes, and one node can subscribe to 100,000. Raise it on all
    /// nodes, because a node refuses new topics above its own limit. Default 100,000.
    pub max_topics: usize,
    /// Whether a starting node holds what peers send to a name that is not registered yet. Default
    /// `false`.
    ///
    /// The messages, calls, monitors and exit signals for a process, a mailbox or a function then wait
    /// in FIFO order until its name is registered. The hold ends for all names when the application
    /// calls [`finish_startup`](crate::Event::StartupFinished) on its driver, as `Service::run` does, or
    /// when the node begins to shut down. What is left then gets the answer for an unknown name.
    ///
    /// - A call keeps its deadline, and is dropped if its caller stops waiting. An `rpc_cast` stays, like
    ///   any function call without a timeout.
    /// - All items of a name are released at once, so the limits of its mailbox and of running functions
    ///   can still refuse calls.
    /// - The broadcasts of a handler wait for its first subscriber. At the bound, the node drops them first, and
    ///   that subscriber gets `Missed`.
    /// - A request to a function also waits for the held ones with its ordering key. At the bound, the node drops those.
    /// - The library's names, aliases, acknowledged and monotonic messages, and whatever the node
    ///   sends to itself are never held.
    /// - The node holds up to 64 MiB for up to 4,096 names, and counts at least 1 KiB for each item.
    ///   Beyond that, the name with the longest queue loses its newest items. Its monitors then fire and its
    ///   calls fail, with `NoProcess`, until it is registered. It still gets its older messages.
    pub hold_until_started: bool,
    /// Like `hold_until_started`, but only for casts, `rpc_cast`s, messages and broadcasts, and for calls that must
    /// begin after a held `rpc_cast`. A `Service` sets it,
    /// because it always announces its start. It is no key of a settings file.
    #[serde(skip)]
    pub hold_messages_until_started: bool,
}

impl Default for ProcessConfig {
    fn default() -> Self {
        Self {
            max_processes: 1 << 20,
            max_names: 1 << 18,
            max_monitors: 1 << 19,
            max_links: 1 << 19,
            max_timers: 1 << 20,
            max_topics: Self::DEFAULT_MAX_TOPICS,
            hold_until_started: false,
            hold_messages_until_started: false,
        }
    }
}

impl ProcessConfig {
    pub(crate) const DEFAULT_MAX_TOPICS: usize = 100_000;

    /// Whether a starting node holds anything.
    pub(crate) const fn holds_early_mail(&self) -> bool {
        self.hold_until_started || self.hold_messages_until_started
    }

    pub(super) fn validate(&self) -> Result<(), ConfigError> {
        within(
            "processes.max_topics",
            self.max_topics as u64,
            Self::DEFAULT_MAX_TOPICS as u64,
            1_000_000,
        )?;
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
