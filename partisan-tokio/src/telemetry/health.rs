//! Whether a node does its work.

use std::sync::Arc;
use std::time::Duration;

use partisan_proto::driver::readiness::NotReady;
use partisan_proto::interface::LeaseStatus;
use thiserror::Error;

use super::sample::Sample;
use crate::api::Node;
use crate::driver::status::Status;

/// Why a node is not healthy, or not ready.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum HealthError {
    /// The node has stopped or is stopping.
    #[error("the node has stopped or is stopping")]
    Stopped,
    /// The event loop of the node has not answered within a second.
    #[error("the node has not answered within a second; its machine or its runtime is overloaded")]
    Unresponsive,
    /// The node belongs to a cluster or tries to join one, and is connected to no other node.
    #[error(
        "the node is alone: it is connected to no other node of its cluster; `partisan ctl peers` \
         and `partisan ctl joins` tell why"
    )]
    Alone,
    /// The membership cannot be stored, so a restarted node would not find its cluster.
    #[error("the membership cannot be stored: {error}; free space or fix the permissions")]
    NotStored {
        /// The error of the operating system.
        error: String,
    },
    /// The node is a voter of leases and has just started. While it cannot vote, the stop of another voter
    /// could end the majority and kill all holders. Any other node with leases waits in the same way until a
    /// voter has told it that no change of the voters counts on it.
    #[error("the node votes on leases only in {left:.1?}; stop no other voter before that")]
    NotVoting {
        /// The time until it votes.
        left: Duration,
    },
    /// The node is connected to no other node, and one of its discoveries has only failed so far.
    #[error("the node is alone, and its discovery fails: {reason}")]
    NotDiscovered {
        /// The provider, and its last error.
        reason: String,
    },
    /// The application holds a [`ReadyGuard`].
    #[error("the node is still starting")]
    Starting,
    /// The node can hold no lease or get no fencing number, so it can start no keyed server.
    #[error(transparent)]
    Leases(LeaseStatus),
}

impl HealthError {
    fn of(reason: &NotReady) -> Self {
        match reason {
            NotReady::NotDiscovered(reason) => Self::NotDiscovered { reason: reason.clone() },
            NotReady::NotVoting(left) => Self::NotVoting { left: *left },
            NotReady::Leases(status) => Self::Leases(status.clone()),
            _ => Self::Alone,
        }
    }
}

/// Keeps a node from being ready until it is dropped: see [`Node::delay_ready`].
#[derive(Debug)]
#[must_use = "the node may be ready as soon as this is dropped"]
pub struct ReadyGuard {
    _count: Arc<()>,
}

/// # Health
impl Node {
    /// Whether the node does its work: it answers, stores its membership, is not alone, and its
    /// [leases](Node::leases) work. A node
    /// is alone when it has joined a cluster, tries to join one, looks for one or remembers one, and
    /// is connected to no other node.
    ///
    /// Use this to tell people. Do not restart a node because of it: that connects no cluster.
    ///
    /// # Errors
    /// [`HealthError`], the most serious one.
    pub async fn health(&self) -> Result<(), HealthError> {
        Sample::take(self).await.health()
    }

    /// Whether the node is ready for the traffic of its application: it answers, and it has met its
    /// cluster, if it has one. A node with discovery is ready once it has met a peer, or once its lookups
    /// have named only itself; a failed lookup never counts. A node that has met its cluster stays ready
    /// when it loses it. A voter of [leases](Node::leases) is not ready until it votes, nor is a node whose
    /// options for leases are contradicted, or that [waits for voters](LeaseStatus::MissingVoters).
    /// No node is ready once it has begun to stop.
    ///
    /// # Errors
    /// [`HealthError`].
    pub async fn ready(&self) -> Result<(), HealthError> {
        Sample::take(self).await.ready()
    }

    /// Whether the event loop of the node answers within a second. A restart can help a node for which
    /// this fails again and again.
    ///
    /// # Errors
    /// [`HealthError`] `Unresponsive` or `Stopped`.
    pub async fn live(&self) -> Result<(), HealthError> {
        Sample::take(self).await.status().map(drop)
    }

    /// Keeps the node from being [ready](Node::ready) while the guard lives. A node that has no contact
    /// and no discovery yet is a cluster of one, and ready. So take a guard before probes can reach the
    /// node, and drop it after [`Node::join`] or [`Node::discover`].
    pub fn delay_ready(&self) -> ReadyGuard {
        ReadyGuard { _count: Arc::clone(&self.driver.ready_guards) }
    }
}

impl Sample {
    pub(crate) fn health(&self) -> Result<(), HealthError> {
        let status = self.status()?;
        status.company.as_ref().map_err(HealthError::of)?;
        match (&self.not_stored, &status.leases) {
            (Some(error), _) => Err(HealthError::NotStored { error: error.clone() }),
            (_, Some(leases)) if leases.is_failure() => Err(HealthError::Leases(leases.clone())),
            _ => Ok(()),
        }
    }

    pub(crate) fn ready(&self) -> Result<(), HealthError> {
        let status = self.status()?;
        if self.is_stopping {
            return Err(HealthError::Stopped);
        }
        if self.is_starting {
            return Err(HealthError::Starting);
        }
        status.ready.as_ref().map_err(HealthError::of).copied()
    }

    const fn status(&self) -> Result<&Status, HealthError> {
        match &self.status {
            Some(status) => Ok(status),
            None if self.stopped => Err(HealthError::Stopped),
            None => Err(HealthError::Unresponsive),
        }
    }
}
