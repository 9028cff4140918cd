//! Health, readiness and liveness checks.

use std::sync::{Arc, Weak};
use std::time::Duration;

use partisan_proto::driver::readiness::NotReady;
use partisan_proto::interface::LeaseStatus;
use partisan_proto::internals::interface::advice_for_write;
use partisan_proto::processes::behaviour::supervisor::FailedSupervisor;
use thiserror::Error;

use super::sample::Sample;
use crate::api::Node;
use crate::driver::Driver;
use crate::driver::event_loop::LoopRequest;
use crate::driver::status::Status;
use crate::io::tls::UNCOVERED;

/// Why a node is not healthy, or not ready.
///
/// # Panics inside a node
///
/// A node that cannot go on after a panic ends, and is then [`Stopped`](Self::Stopped). The methods of a node that has
/// ended return their usual errors, such as `NodeError::Stopped`, and none of them panics.
///
/// | Where the panic happens | What follows |
/// |---|---|
/// | The event loop, including a custom manager; a listener; the task that runs discovery or reloads certificates; the task of a `Service` | The node ends as by `Node::abort`. If it can, it logs the task and the panic: "the event loop panicked, so the node has to stop". |
/// | The task of a connection or of a dial | That connection or dial fails, and the node dials again. |
/// | A write to the `state_dir` | That write has failed, and the node retries it. |
/// | A process, a server or a function | That process exits, or that call fails, with the reason `Panicked`. |
/// | An interposer, a broadcast store, the cost oracle or a discovery provider | The node logs the panic, and keeps using the value. |
/// | The `Drop` of any of these values | Only the value's owner is affected. The node keeps running, or finishes its shutdown. |
/// | The event loop of an [Erlang node](crate::manual::erlang_clusters) | That node logs the panic and stops, and its methods return `Stopped`. A native node beside it keeps running. |
/// | Your `tracing` subscriber, while it logs a report of a server or one of the panics above | That log line is lost. |
///
/// `Service::run` resumes the panic that has ended the node, so the program exits with 101. The `partisan` command
/// exits with 1. Nothing is resumed after `abort`, a dropped runtime or a simulated crash.
///
/// With `panic = "abort"`, every panic ends the program at once. That includes the panic with which tokio reports that
/// its blocking pool cannot start a thread. Otherwise the node catches that one: a start then returns the error
/// `NoThread`, and a write is retried.
///
/// # A failing disk
///
/// The node retries a failed write of its membership or of its fencing token until it succeeds. Meanwhile
/// [`Node::health`] fails with the cause, and the log names each cause once a minute.
///
/// - A write that has not ended after 10 s causes one warning, and the node is unhealthy until it ends. A stalled write
///   does not change [`Node::ready`] or [`Node::live`].
/// - [`Node::abort`] waits for a write of the membership for `driver.shutdown_grace`, but at least 5 s, and
///   [`Node::shutdown`] as long within its deadline. Then they log that it is not stored, and begin no further write.
///   They do not wait for the write of a fencing token.
/// - The directory stays locked until the write ends, so a restart can fail with `StartError::StateInUse`.
/// - Dropping the runtime waits for a write that has begun, and so does the end of `main`. Set
///   `ServiceOptions::exit_within` to bound that wait.
/// - The node does not create a deleted state directory again, because its lock has gone with it. A new directory that
///   you create by hand has no lock. Move the directory back, or restart the node.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum HealthError {
    /// The node has stopped or is stopping.
    #[error("the node has stopped or is stopping")]
    Stopped,
    /// The node's event loop has not responded within a second.
    #[error("the node has not answered within a second; its machine or its runtime is overloaded")]
    Unresponsive,
    /// The node belongs to a cluster or tries to join one, and is connected to no other node.
    #[error(
        "the node is alone: it is connected to no other node of its cluster; `partisan ctl peers` \
         and `partisan ctl joins` tell why"
    )]
    Alone,
    /// The membership cannot be stored, so a restarted node would not find its cluster.
    #[error("the membership cannot be stored: {error}{}", advice_for_write(error))]
    NotStored {
        /// The error of the operating system, or another cause with its advice, such as a write
        /// that has stalled for 10 s.
        error: String,
    },
    /// The node is a lease voter that has just started and cannot vote yet. Stopping another voter
    /// now could break the quorum and kill all lease holders. A non-voter with leases also waits,
    /// until a voter confirms that no change of the voter set depends on it.
    #[error(
        "the node cannot vote on leases for another {left:.1?}; do not stop another voter until then"
    )]
    NotVoting {
        /// The time until it can vote.
        left: Duration,
    },
    /// The node has no connections, and one of its discovery providers has never succeeded.
    #[error("the node is alone, and its discovery fails: {reason}")]
    NotDiscovered {
        /// The provider, and its last error.
        reason: String,
    },
    /// The application holds a [`ReadyGuard`].
    #[error("the node is still starting")]
    Starting,
    /// The node cannot get leases or fencing tokens, so it cannot start keyed servers.
    #[error(transparent)]
    Leases(LeaseStatus),
    /// The CA of the node's certificate has been removed from `tls.authority`.
    #[error("{UNCOVERED}")]
    CertificateUncovered,
    /// A supervisor has given up, and no process or monitor of the application was watching it.
    /// This lasts until the node restarts.
    #[error(transparent)]
    SupervisorFailed(FailedSupervisor),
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
    count: Option<Arc<()>>,
    driver: Weak<Driver>,
}

impl Drop for ReadyGuard {
    fn drop(&mut self) {
        self.count = None;
        self.driver.upgrade().inspect(|driver| driver.operations.wake());
    }
}

/// # Health
impl Node {
    /// Checks that the node is healthy: it responds, can store its membership, is not alone,
    /// has no [failed supervisor](HealthError::SupervisorFailed), and its [leases](Node::leases) work.
    /// A node is alone if it has no connections although it has
    /// joined a cluster, is joining or discovering one, or has one in its stored membership.
    ///
    /// Use this for alerting. Do not restart a node because this fails, since a restart does not
    /// restore connectivity.
    ///
    /// This check counts the connected voters, and does not try to get a lease. If voters hang or are partitioned, it
    /// therefore passes until failure detection has disconnected them, which takes 7.5 to 10 s by default. The node can
    /// be refused a lease, or lose one, before that.
    ///
    /// # Errors
    /// [`HealthError`], the most serious one.
    pub async fn health(&self) -> Result<(), HealthError> {
        Sample::take(self).await.health()
    }

    /// Checks that the node is ready for application traffic: it responds, and it has connected to
    /// its cluster, if it has one. It stays ready if it later loses those connections.
    ///
    /// - A node with discovery is ready once it has connected to a peer, or once its lookups have
    ///   returned only itself. A failed lookup never counts.
    /// - A [lease](Node::leases) voter is not ready until it can vote.
    /// - A node is not ready while its lease options conflict with another node's, or while it
    ///   [waits for voters](LeaseStatus::MissingVoters).
    /// - A node is not ready once it has begun to shut down.
    ///
    /// # Errors
    /// [`HealthError`].
    pub async fn ready(&self) -> Result<(), HealthError> {
        Sample::take(self).await.ready()
    }

    /// Waits until the node is [ready](Node::ready). The node of a `Service` is not ready before `Service::run`,
    /// so call this in the work that you pass to `run_with`, or in another task.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    ///
    /// # Errors
    /// [`HealthError::Stopped`] as soon as the node begins to stop. After `timeout`, the reason why it is not ready.
    pub async fn wait_until_ready(&self, timeout: Duration) -> Result<(), HealthError> {
        match tokio::time::timeout(timeout, self.driver.ask_loop(LoopRequest::AwaitReady)).await {
            Ok(reply) => reply.ok_or(HealthError::Stopped),
            Err(_) => self.ready().await,
        }
    }

    /// The liveness check: whether the node's event loop responds within a second. A restart may
    /// help if this keeps failing.
    ///
    /// # Errors
    /// [`HealthError`] `Unresponsive` or `Stopped`.
    pub async fn live(&self) -> Result<(), HealthError> {
        Sample::take(self).await.status().map(drop)
    }

    /// Keeps the node from being [ready](Node::ready) until the guard is dropped. A node without
    /// contacts or discovery is a cluster of one, and therefore ready. So take a guard before
    /// probes can reach the node, and drop it after [`Node::join`] or [`Node::discover`].
    pub fn delay_ready(&self) -> ReadyGuard {
        let count = Some(Arc::clone(&self.driver.ready_guards));
        ReadyGuard { count, driver: Arc::downgrade(&self.driver) }
    }
}

impl Sample {
    pub(crate) fn health(&self) -> Result<(), HealthError> {
        let status = self.status()?;
        if let Some(failed) = &self.failed_supervisor {
            return Err(HealthError::SupervisorFailed(failed.clone()));
        }
        if self.certificate.as_ref().is_some_and(|it| !it.is_covered) {
            return Err(HealthError::CertificateUncovered);
        }
        status.company.as_ref().map_err(HealthError::of)?;
        if let Some(error) = &self.not_stored {
            return Err(HealthError::NotStored { error: error.clone() });
        }
        // The lease server knows only of writes that have ended.
        let stalled = self.fence_stall.clone().map(LeaseStatus::NotStored);
        let failure = stalled.or_else(|| status.leases.clone().filter(LeaseStatus::is_failure));
        failure.map_or(Ok(()), |leases| Err(HealthError::Leases(leases)))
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
