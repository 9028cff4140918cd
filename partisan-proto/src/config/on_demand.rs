//! The configuration of sessions on demand.

use core::time::Duration;

use serde::{Deserialize, Serialize};

use super::{duration_text, positive, within};
use crate::types::ConfigError;

/// Sessions on demand: to reach a node that is not a neighbor, a node looks up its address and
/// opens a session, which lasts for as long as it is in use.
///
/// Messages, calls, streams, monitors, links, leases and keyed servers then work between any two
/// nodes, under every manager. Such a session is not part of the overlay: it does not make the peer
/// a member or a neighbor, carries no broadcasts, and causes no up or down event.
///
/// # Opening a session
///
/// The sender looks up the address if necessary, by a broadcast on the membership connections, so
/// that busy channels do not delay it.
///
/// **If the destination cannot be reached**, requests fail with `CommandError::Unreachable` within
/// `on_demand.timeout`, and then immediately for 1 to 4 s. Monitors fire with `NoConnection`, and
/// `Notification::MessagesDropped` counts the lost messages. Acknowledged messages are retried
/// until they expire, except causal ones, because later causal messages would wait behind them.
///
/// # At the limit of sessions
///
/// **At `on_demand.max_sessions`, calls are slower and can time out**, because each new session
/// must first replace an idle one. Set the limit above the number of nodes that one node calls or
/// is called by, and to at least 2. Publications are relayed instead.
///
/// # `try_send`
///
/// **`try_send` fails with `LaneDown` while a session opens.** So it never succeeds if your sends
/// are further apart than `on_demand.idle`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct OnDemandConfig {
    /// Whether the node opens and accepts such sessions. Both nodes must enable it. The membership
    /// manager is not consulted, so only the secret or the certificates keep other nodes out.
    /// Default false.
    pub enabled: bool,
    /// The maximum number of such sessions, 1 to 65,536. At the limit, the node closes the session
    /// that has been idle the longest. If all stay in use for `timeout`, the new one fails. Once
    /// three quarters of the limit are open, topic publications are relayed instead of opening
    /// more. Sessions between lease holders and voters do not count. A session that the overlay
    /// drops can exceed the limit until another one is idle. Default 1,024.
    pub max_sessions: usize,
    /// The idle timeout: a session closes after this time without traffic, unless a monitor, link,
    /// call or lease needs it. Default 60 s. It must not be zero.
    #[serde(with = "duration_text")]
    pub idle: Duration,
    /// The timeout for finding a node and opening the session. Default 5 s. It must not be zero.
    #[serde(with = "duration_text")]
    pub timeout: Duration,
    /// The maximum number of nodes whose addresses are cached, 1 to 1,048,576. On a cache miss, the
    /// node looks the address up with a broadcast. Default 16,384.
    pub max_addresses: usize,
}

impl Default for OnDemandConfig {
    fn default() -> Self {
        Self {
            enabled: false,
            max_sessions: 1_024,
            idle: Duration::from_secs(60),
            timeout: Duration::from_secs(5),
            max_addresses: 16_384,
        }
    }
}

impl OnDemandConfig {
    /// How many required sessions may be dialed at once.
    pub(crate) fn max_dials(&self) -> usize {
        self.max_sessions.max(2) - 1
    }

    /// The default settings, turned on.
    #[must_use]
    pub fn enabled() -> Self {
        Self { enabled: true, ..Self::default() }
    }

    pub(super) fn validate(&self) -> Result<(), ConfigError> {
        within("on_demand.max_sessions", self.max_sessions as u64, 1, 1 << 16)?;
        positive("on_demand.idle", self.idle)?;
        positive("on_demand.timeout", self.timeout)?;
        within("on_demand.max_addresses", self.max_addresses as u64, 1, 1 << 20)
    }
}
