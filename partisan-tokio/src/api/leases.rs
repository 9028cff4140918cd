//! Leases: distributed locks that expire.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::TryFutureExt;
use partisan_proto::driver::services::Clocks;
use partisan_proto::interface::Server;
use partisan_proto::processes::behaviour::ServerProcess;
use partisan_proto::processes::client::{self, Request, ServiceError};
use partisan_proto::processes::leases::{
    FENCE_STORE, LEASE_SERVER, LeaseOptions, LeaseServer, MAX_LEASES,
};
use partisan_proto::types::NameError;
use partisan_proto::{Address, NodeId, ProcessId, ProcessName};
use thiserror::Error;

use super::behaviour::ServerStartError;
use super::calls::RequestError;
use super::client::{WithdrawOnDrop, of_call};
use crate::api::Node;
use crate::driver::rpc::functions::typed;
use crate::io::files::fence::FenceFile;
use crate::types::boxed::Boxed;
use crate::types::error::NoThread;
use crate::types::sync::Mutex;

/// A handle through which local processes acquire the cluster's leases: see [`Node::leases`].
#[derive(Clone, Debug)]
#[doc(alias("lock", "distributed lock", "leader election", "singleton"))]
pub struct Leases {
    node: Node,
    client: client::Leases,
    clocks: Arc<Mutex<Clocks>>,
}

/// A lease that a process holds: see [`Leases::hold`]. Dropping this value does not release it.
///
/// The node kills the holder before the lease expires. But it cannot stop a task that never yields,
/// and after a system suspend the holder may run before the node does. So call [`Lease::check`]
/// before each step that needs mutual exclusion. The check stays correct after a suspend, and in a
/// simulation's virtual time.
#[derive(Debug)]
pub struct Lease {
    leases: Leases,
    lease: client::Lease,
}

/// Why a request about a lease failed.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum LeaseError {
    /// The name is not valid.
    #[error(transparent)]
    Name(#[from] NameError),
    /// The node could not start its lease server.
    #[error("the lease server does not start: {0}")]
    Start(#[from] ServerStartError),
    /// The lease server did not reply.
    #[error("the lease server does not answer: {0}")]
    Request(#[from] RequestError),
    /// Another process holds the lease.
    #[error("{0:?} holds this lease; try again when it has ended")]
    Taken(ProcessId),
    /// There is no quorum: too few voters reply, or they have only just started.
    #[error(
        "too few voters can vote: more than half of them must be connected, and have run for the \
         length of a lease"
    )]
    Unavailable,
    /// This node must not proceed, because its options differ from those of the given node. The
    /// given node is this one if [`Node::leases`] was called earlier with different options.
    #[error(
        "the `LeaseOptions` differ between this request and {0:?}; `Node::health` names the \
         difference. Give all nodes the same, and change them only with `LeaseOptions::previous`"
    )]
    OtherOptions(NodeId),
    /// The process runs on another node.
    #[error("{0:?} runs on another node; make this request there")]
    NotHere(ProcessId),
    /// The local processes hold too many leases.
    #[error("the processes of this node hold {MAX_LEASES} leases; release some first")]
    Full,
    /// The holder has exited.
    #[error("{0:?} has exited and holds no lease; do no more work on its behalf")]
    Ended(ProcessId),
    /// The operating system refused a thread, in which a voter reads its stored fencing token.
    #[error(transparent)]
    NoThread(NoThread),
    /// The file with a voter's fencing token exists, but cannot be read.
    #[error("the fencing token in {} cannot be read: {error}; check the file's owner and permissions", path.display())]
    #[non_exhaustive]
    FenceUnreadable {
        /// The file.
        path: PathBuf,
        /// The error of the operating system.
        error: String,
    },
    /// A voter that other machines can reach has no state directory.
    #[error(
        "this voter has no `state_dir`, so a fencing token could fall if all voters restart with their clocks \
         set back; set `state_dir`, or `driver.trust_clocks` if no clock is ever set back"
    )]
    NoStateDir,
}

/// # Leases
impl Node {
    /// Returns a handle to the cluster's leases. A lease is a distributed lock that expires. See
    /// [`partisan_proto::processes::leases`] for the guarantees.
    ///
    /// Call this on each voter right after it starts, and on each node whose processes need a
    /// lease, always with the same options. A voter is then not [ready](Node::ready) until it can
    /// vote, which takes one lease duration unless it is a [single
    /// node](LeaseOptions::single_node).
    ///
    /// ```
    /// use partisan_tokio::leases::LeaseOptions;
    /// use partisan_tokio::testing::LocalCluster;
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// let cluster = LocalCluster::builder(1).start().await?;
    /// let node = cluster.node(0);
    /// let leases = node.leases(LeaseOptions::single_node(&node.name())).await?;
    ///
    /// let writer = node.spawn(|mut process| async move { while process.receive().await.is_some() {} }).await?;
    /// let mut lease = leases.hold("writer", writer).await?;
    /// lease.check().await?; // before each step that must not happen twice
    /// assert_eq!(leases.holder("writer").await?, Some(writer));
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # A busy runtime
    ///
    /// When the application's tasks saturate the runtime, a helper thread takes over the node's
    /// heartbeats, renewals and votes within about 50 ms. It stops when the runtime has shown no
    /// progress for one lease length, so that a blocked node still fails over. The leases are free
    /// one length after that. With the default length, progress every 15 s keeps them.
    ///
    /// Tokio shows progress only when a worker polls for I/O (every `event_interval` tasks) or
    /// takes a task from the global queue (every `global_queue_interval` tasks):
    ///
    /// | Runtime | Most tasks between two signs of progress | Longest safe task |
    /// |---|---|---|
    /// | `current_thread` | 31 | 450 ms |
    /// | `multi_thread` | 61 | 240 ms |
    /// | `multi_thread`, if long tasks wake or spawn each other | 244 | 60 ms |
    /// | `multi_thread` with `global_queue_interval(15)` | 60 | 240 ms |
    ///
    /// The third count is higher because a worker runs up to four such tasks as one. The default
    /// `multi_thread` runtime reaches these counts only at the start of an overload, and only if
    /// all workers do so at once. It then shortens its interval by itself.
    ///
    /// The helper thread does not open or accept connections, so a connection that breaks during an
    /// overload may return too late. The service simulator has no helper thread.
    ///
    /// # Cancel safety
    /// This method is cancel safe. If the future is dropped, the lease server may still start, and
    /// then works as usual.
    ///
    /// # Errors
    /// [`LeaseError`] `Start`, `NoThread`, `NoStateDir` or `FenceUnreadable`; `OtherOptions` if the node
    /// already uses other options.
    pub async fn leases(&self, options: LeaseOptions) -> Result<Leases, LeaseError> {
        self.start_leases_boxed(options).await
    }

    fn start_leases_boxed(&self, options: LeaseOptions) -> Boxed<'_, Result<Leases, LeaseError>> {
        Boxed::new(self.start_leases(options))
    }

    async fn start_leases(&self, options: LeaseOptions) -> Result<Leases, LeaseError> {
        options.voter_names().iter().for_each(|voter| self.driver.names.learn(voter));
        let name = ProcessName::new(LEASE_SERVER)?;
        let server = ServerProcess::new(self.lease_server(&options).await?);
        let driver = Arc::clone(&self.driver);
        let max_stall = options.max_stall();
        self.start_service(name, Box::new(server), move || driver.set_max_stall(max_stall)).await?;

        let reading = self.driver.machine.read_clocks();
        let clocks = Arc::new(Mutex::new(Clocks::new(reading, self.driver.clock())));
        let client = client::Leases::new(&options, self.driver.own.number());
        let leases = Leases { node: self.clone(), client, clocks };
        // Fails if the running server was started with different options.
        leases.ask(client::Leases::compare(options)).await?;
        Ok(leases)
    }

    /// Creates a lease server. A voter persists its fencing token in the state directory, if any.
    async fn lease_server(&self, options: &LeaseOptions) -> Result<LeaseServer, LeaseError> {
        let server = LeaseServer::new(options.clone());
        if !options.is_voter(self.id()) {
            return Ok(server);
        }
        let Some(directory) = &self.driver.state_dir else {
            let is_local =
                self.driver.bound.iter().chain(self.spec().addresses()).all(Address::is_loopback);
            let is_exempt =
                is_local || self.driver.limits.trust_clocks || self.driver.machine.is_isolated();
            return is_exempt.then_some(server).ok_or(LeaseError::NoStateDir);
        };
        let worker = self.driver.fence_worker.clone();
        let claim = std::sync::Weak::clone(&self.driver.claim);
        let file = FenceFile::new(self.disk(), worker, claim, directory, self.id());
        let stored = file.load().await.map_err(|error| match error.downcast() {
            Ok(no_thread) => LeaseError::NoThread(no_thread),
            Err(error) => {
                LeaseError::FenceUnreadable { path: file.path().into(), error: error.to_string() }
            }
        })?;
        let store = move |number: u64| file.clone().raise(number).map_err(|it| it.to_string());
        let name = ProcessName::new(FENCE_STORE)?;
        self.driver.functions.add_reserved(name.clone(), typed(store));
        Ok(server.with_store(Server::Function(self.id(), name), stored))
    }
}

impl Leases {
    /// Acquires a lease for a local process. The node renews it until the process exits or releases
    /// it, and kills the process if renewal fails.
    ///
    /// If the request fails, it leaves no lease behind. A lease that the process acquired through
    /// another request is unaffected.
    ///
    /// # Cancel safety
    /// This method is cancel safe. If the future is dropped, it leaves no lease behind.
    ///
    /// # Errors
    /// This does not wait for a lease to become free. It fails with:
    /// - [`LeaseError::Taken`] if another process holds the lease.
    /// - [`LeaseError::Unavailable`] if there is no quorum, because too few voters reply or they have only just
    ///   started. Retry after a delay.
    /// - [`LeaseError::OtherOptions`] if this node's options conflict with those of another node.
    /// - [`LeaseError::NotHere`] if `process` runs on another node, and [`LeaseError::Ended`] if it has exited.
    /// - [`LeaseError::Full`] if the local processes hold 65,536 leases, or as many requests wait.
    /// - [`LeaseError::Name`] if `name` is not a valid process name.
    /// - [`LeaseError::Request`] if the lease server does not reply, or this node has stopped.
    pub async fn hold(&self, name: &str, process: ProcessId) -> Result<Lease, LeaseError> {
        // Detect any earlier system suspend now. Detected after the request, it would invalidate
        // the request's votes.
        self.trusted_from();
        let request = self.client.hold(name, process);
        let guard = WithdrawOnDrop::new(&self.node, &request);
        let mut lease = Lease { leases: self.clone(), lease: self.ask(request).await? };
        lease.check().await?;
        guard.release();
        Ok(lease)
    }

    /// Like [`Leases::hold`], for a holder that does not check the lease itself.
    ///
    /// Returns the time until which the process may work if the lease is not renewed. Do not rely
    /// on it for mutual exclusion, because [`Instant`] stops during a system suspend, and does not
    /// follow virtual time.
    ///
    /// # Errors
    /// As [`Leases::hold`].
    pub async fn acquire(&self, name: &str, process: ProcessId) -> Result<Instant, LeaseError> {
        let request = self.client.hold(name, process);
        let guard = WithdrawOnDrop::new(&self.node, &request);
        let lease = self.ask(request).await?;
        guard.release();
        Ok(Instant::now()
            + lease.remaining(self.node.driver.clock(), partisan_proto::Instant::ZERO))
    }

    /// Releases a local process's lease. If the future is dropped, it may or may not be released.
    ///
    /// # Errors
    /// [`LeaseError::Name`]; [`LeaseError::Request`].
    pub async fn release(&self, name: &str, process: ProcessId) -> Result<(), LeaseError> {
        self.ask(self.client.release(name, process)).await
    }

    /// The process that holds a lease, on any node.
    ///
    /// # Errors
    /// [`LeaseError::Unavailable`] without a quorum of voters; any other [`LeaseError`].
    #[doc(alias = "leader")]
    pub async fn holder(&self, name: &str) -> Result<Option<ProcessId>, LeaseError> {
        self.ask(self.client.holder(name)).await
    }

    pub(super) const fn node(&self) -> &Node {
        &self.node
    }

    async fn ask<T>(&self, request: Request<T>) -> Result<T, LeaseError> {
        self.node.ask(request).await?.map_err(|error| match error {
            ServiceError::Name(error) => error.into(),
            ServiceError::Taken(holder) => LeaseError::Taken(holder),
            ServiceError::Unavailable => LeaseError::Unavailable,
            ServiceError::OtherOptions(node) => LeaseError::OtherOptions(node),
            ServiceError::NotHere(process) => LeaseError::NotHere(process),
            ServiceError::Full => LeaseError::Full,
            ServiceError::Ended(holder) => LeaseError::Ended(holder),
            error => of_call(error).into(),
        })
    }

    /// Checks for a system suspend, and returns the time since which the node's clock has not
    /// paused.
    fn trusted_from(&self) -> partisan_proto::Instant {
        let driver = &self.node.driver;
        let reading = driver.machine.read_clocks();
        self.clocks.lock().compare(reading, driver.clock())
    }
}

impl Lease {
    /// Waits until the holder can safely proceed, which is immediately while the lease
    /// [is valid](Lease::is_valid). Otherwise this queries the lease server, and after a short
    /// system suspend it waits for a renewal. A lease that expired during a suspend is lost. The
    /// lease of a [single node](LeaseOptions::single_node) never expires.
    ///
    /// # Cancel safety
    /// This method is cancel safe. If the future is dropped, the lease is unaffected.
    ///
    /// # Errors
    /// [`LeaseError::Ended`] or [`LeaseError::Unavailable`] if the lease is lost;
    /// [`LeaseError::Request`].
    pub async fn check(&mut self) -> Result<(), LeaseError> {
        self.leases.node.budget.spend().await;
        let mut has_asked = false;
        while !self.is_valid() {
            // Back off before every query but the first.
            if std::mem::replace(&mut has_asked, true) {
                tokio::time::sleep(self.lease.refresh_pause()).await;
            }
            self.check_holder()?;
            self.lease = self.leases.ask(self.lease.refresh()).await?;
        }
        Ok(())
    }

    /// Gets a fencing token, which is greater than all tokens of earlier holders of this lease and
    /// all earlier tokens of this holder. Pass it with each write, and have the database reject a
    /// token lower than one it has seen. Each call takes two round trips to the voters.
    /// The token is below 2⁴³.
    ///
    /// # Errors
    /// [`LeaseError::Ended`]; [`LeaseError::Unavailable`] if the lease is lost, or too few voters
    /// know their highest token.
    #[doc(alias("fencing token", "epoch"))]
    pub async fn fence(&self) -> Result<u64, LeaseError> {
        self.check_holder()?;
        self.leases.ask(self.lease.fence()).await
    }

    /// Whether the holder can safely proceed now, for code that cannot await. Only [`Lease::check`]
    /// updates this value with renewals, so `false` does not mean that the lease is lost.
    #[must_use]
    pub fn is_valid(&self) -> bool {
        !self.remaining().is_zero()
    }

    /// How long no other process can acquire the lease, unless the holder exits or releases it.
    #[must_use]
    pub fn remaining(&self) -> Duration {
        let trusted_from = self.leases.trusted_from();
        let now = self.leases.node.driver.clock();
        self.check_holder().map_or(Duration::ZERO, |()| self.lease.remaining(now, trusted_from))
    }

    /// Releases the lease. Unlike [`Leases::release`], this consumes the `Lease`, so it cannot
    /// claim to be valid afterwards.
    ///
    /// # Errors
    /// [`LeaseError::Request`].
    pub async fn release(self) -> Result<(), LeaseError> {
        self.leases.ask(self.lease.release()).await
    }

    fn check_holder(&self) -> Result<(), LeaseError> {
        let holder = self.lease.holder();
        if self.leases.node.is_down(holder) { Err(LeaseError::Ended(holder)) } else { Ok(()) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::LocalCluster;

    #[tokio::test]
    async fn after_a_system_suspend_a_lease_is_invalid_until_renewed() {
        let cluster = LocalCluster::builder(1).start().await.unwrap();
        let node = cluster.node(0);
        let options = LeaseOptions::single_node(&node.name()).length(Duration::from_secs(2));
        let leases = node.leases(options).await.unwrap();
        let holder = node.spawn(|mut process| async move { _ = process.receive().await });
        let mut lease = leases.hold("writer", holder.await.unwrap()).await.unwrap();
        assert!(lease.is_valid());

        // Simulate a suspend: the wall clock has advanced a minute more than the monotonic clock.
        let (steady, of_day) = node.driver.machine.read_clocks();
        let earlier = (steady, of_day - Duration::from_secs(60));
        *leases.clocks.lock() = Clocks::new(earlier, partisan_proto::Instant::ZERO);
        let resumed = node.driver.clock();
        assert!(!lease.is_valid());

        lease.check().await.unwrap();
        assert!(!lease.lease.remaining(resumed, resumed).is_zero() && lease.is_valid());
    }
}
