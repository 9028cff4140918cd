//! Why a session on demand did not open.

use super::{CloseReason, OpenError};

/// Why a [session on demand](crate::config::OnDemandConfig) did not open.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, thiserror::Error)]
#[non_exhaustive]
pub enum ReachError {
    /// No node replied to the lookup of the target's address.
    #[error(
        "its address is unknown in the cluster; check that it is running, has joined and has \
         `on_demand.enabled`"
    )]
    NotFound,
    /// No connection to its address could be opened.
    #[error("{0}")]
    Open(OpenError),
    /// The connection closed during its handshake.
    #[error("{0}")]
    Closed(CloseReason),
    /// The node does not accept sessions on demand.
    #[error("it does not accept sessions on demand; set `on_demand.enabled` there")]
    NotEnabled,
    /// All sessions on demand of this node are in use.
    #[error("all sessions on demand of this node are in use; raise `on_demand.max_sessions`")]
    TooManySessions,
    /// All sessions on demand of the other node are in use.
    #[error("all its sessions on demand are in use; raise `on_demand.max_sessions` there")]
    PeerIsFull,
}
