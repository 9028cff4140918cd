//! Whether a node does its work.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use partisan_proto::config::{ManagerConfig, StrategyConfig};
use partisan_proto::{CloseReason, Config, Incarnation, NodeOptions, Notification};
use thiserror::Error;

use super::sample::Sample;
use crate::node::Node;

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
    /// could end the majority and kill all holders.
    #[error("the node votes on leases only in {left:.1?}; stop no other voter before that")]
    NotVoting {
        /// The time until it votes.
        left: Duration,
    },
}

impl Node {
    /// Whether the node does its work: it answers, stores its membership, and is not alone. A node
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

    /// Whether the node is ready for the traffic of its application: it answers, and it was connected
    /// to its cluster at least once since its start, if it has one. A node that was ready stays so
    /// when it loses its cluster. A voter of [leases](Node::leases) is not ready until it votes, and no
    /// node is ready once it has begun to stop.
    ///
    /// # Errors
    /// [`HealthError`].
    pub async fn ready(&self) -> Result<(), HealthError> {
        Sample::take(self).await.ready()
    }
}

impl Sample {
    pub(crate) fn health(&self) -> Result<(), HealthError> {
        self.answers()?;
        if self.is_alone() {
            return Err(HealthError::Alone);
        }
        match &self.not_stored {
            Some(error) => Err(HealthError::NotStored { error: error.clone() }),
            None => Ok(()),
        }
    }

    pub(crate) fn ready(&self) -> Result<(), HealthError> {
        self.answers()?;
        if self.is_stopping {
            return Err(HealthError::Stopped);
        }
        let was_connected = self.counters.protocol.sessions > 0;
        if self.is_alone() && !was_connected {
            return Err(HealthError::Alone);
        }
        match self.status.as_ref().and_then(|status| status.votes_from) {
            Some(from) if from > self.uptime => {
                Err(HealthError::NotVoting { left: from - self.uptime })
            }
            _ => Ok(()),
        }
    }

    fn answers(&self) -> Result<(), HealthError> {
        match self.status {
            Some(_) => Ok(()),
            None if self.stopped => Err(HealthError::Stopped),
            None => Err(HealthError::Unresponsive),
        }
    }

    fn is_alone(&self) -> bool {
        let joins = self.status.as_ref().is_some_and(|status| status.joins > 0);
        let seeks = joins || self.is_seeking;
        let expects_others = self.view.members.len() > 1 || seeks || self.lost_company;
        expects_others && self.view.routes().peers().next().is_none()
    }
}

/// Remembers whether a node has lost its last peer without a leave. Managers with partial views
/// forget unreachable members, so the list of members alone does not tell.
#[derive(Debug, Default)]
pub(crate) struct Company {
    /// The incarnation that lost a peer, or 0.
    lost_in: AtomicU64,
}

impl Company {
    /// A node that remembers others from before its start expects to find them.
    pub(crate) fn new(options: &NodeOptions) -> Self {
        let me = options.spec.id();
        let entries = options.snapshot.iter().flat_map(|snapshot| &snapshot.entries);
        let mut others = entries.filter(|entry| entry.node != me && entry.presence.is_some());
        let lost_in = others.next().map_or(0, |_| options.incarnation.0);
        Self { lost_in: AtomicU64::new(lost_in) }
    }

    pub(crate) fn observe(&self, notification: &Notification, incarnation: Incarnation) {
        let lost_in = match notification {
            Notification::NodeUp { .. } => 0,
            Notification::NodeDown { reason, .. }
                if *reason == CloseReason::Stopped || !reason.is_on_purpose() =>
            {
                incarnation.0
            }
            _ => return,
        };
        self.lost_in.store(lost_in, Ordering::Relaxed);
    }

    /// Whether the present incarnation has lost its company. Always false for managers that list
    /// every member, reachable or not.
    pub(crate) fn is_lost(&self, incarnation: Incarnation, config: &Config) -> bool {
        let lists_all = match &config.manager {
            ManagerConfig::Pluggable(pluggable) => pluggable.strategy == StrategyConfig::Full,
            ManagerConfig::HyParView(_) => false,
            _ => true,
        };
        !lists_all && self.lost_in.load(Ordering::Relaxed) == incarnation.0
    }
}
