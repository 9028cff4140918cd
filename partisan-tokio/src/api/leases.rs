//! Leases: distributed locks that expire.

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::TryFutureExt;
use partisan_proto::interface::Server;
use partisan_proto::processes::behaviour::ServerProcess;
use partisan_proto::processes::client::{self, Request, ServiceError};
use partisan_proto::processes::leases::{
    Clocks, FENCE_STORE, LEASE_SERVER, LeaseOptions, LeaseServer, MAX_LEASES,
};
use partisan_proto::types::NameError;
use partisan_proto::{NodeId, ProcessId, ProcessName};
use thiserror::Error;

use super::behaviour::{ServerStartError, StartOptions};
use super::calls::RequestError;
use super::client::{WithdrawOnDrop, of_call};
use crate::api::Node;
use crate::driver::rpc::functions::typed;
use crate::io::files::fence::FenceFile;
use crate::types::boxed::Boxed;
use crate::types::sync::Mutex;

/// The leases of the cluster, for the processes of one node: see [`Node::leases`].
#[derive(Clone, Debug)]
#[doc(alias("lock", "distributed lock", "leader election", "singleton"))]
pub struct Leases {
    node: Node,
    client: client::Leases,
    clocks: Arc<Mutex<Clocks>>,
}

/// A lease as its holder sees it: see [`Leases::hold`]. Dropping it does not give back the lease.
///
/// The node kills a holder in time, but no kill can stop a task that never waits, nor precede the first
/// step after a suspend of the machine. So call [`Lease::check`] before each step that must not happen
/// twice. It is right after a suspend, and in the virtual time of a simulation.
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
    /// The lease server did not answer.
    #[error("the lease server does not answer: {0}")]
    Request(#[from] RequestError),
    /// Another process holds the lease.
    #[error("{0:?} holds this lease; try again when it has ended")]
    Taken(ProcessId),
    /// Too few voters answer, or they have just started.
    #[error(
        "too few voters can vote: more than half of them must be connected, and have run for the \
         length of a lease"
    )]
    Unavailable,
    /// This node and that one have different options, and this one must not go on. It is this node itself
    /// if [`Node::leases`] was called with other options before.
    #[error(
        "the `LeaseOptions` differ between this request and {0:?}; `Node::health` names the \
         difference. Give all nodes the same, and change them only with `LeaseOptions::previous`"
    )]
    OtherOptions(NodeId),
    /// The process runs on another node.
    #[error("{0:?} runs on another node; make this request there")]
    NotHere(ProcessId),
    /// The processes of this node hold too many leases.
    #[error("the processes of this node hold {MAX_LEASES} leases; give some back first")]
    Full,
    /// The holder has ended.
    #[error("{0:?} has ended and holds no lease; do no more work in its name")]
    Ended(ProcessId),
}

/// # Leases
impl Node {
    /// Returns the leases of the cluster. A lease is a distributed lock that expires.
    /// What leases promise is documented in [`partisan_proto::processes::leases`].
    ///
    /// Call this right after the start of each voter, and on each node whose processes need a lease,
    /// always with the same options. A voter is not [ready](Node::ready) from then until it votes,
    /// which takes the length of a lease unless it is a [single node](LeaseOptions::single_node). The lease
    /// server may start also if the future is dropped.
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
    /// # Errors
    /// [`LeaseError::Start`]; [`LeaseError::OtherOptions`] if the node uses others already.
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
        // So that it ends the holders before the node stops.
        let start = StartOptions::default().name(name.clone()).trap_exit();
        match self.start_server_with(start, server).await {
            Ok(_) => self.driver.set_max_stall(options.max_stall()),
            Err(ServerStartError::AlreadyStarted(_)) => {}
            Err(error) => return Err(error.into()),
        }
        let reading = self.driver.machine.read_clocks();
        let clocks = Arc::new(Mutex::new(Clocks::new(reading, self.driver.clock())));
        let client = client::Leases::new(&options, self.driver.own.number());
        let leases = Leases { node: self.clone(), client, clocks };
        leases.ask(client::Leases::compare(options)).await?;
        Ok(leases)
    }

    /// Creates a lease server. That of a voter uses the state directory, if the node has one.
    async fn lease_server(&self, options: &LeaseOptions) -> Result<LeaseServer, LeaseError> {
        let server = LeaseServer::new(options.clone());
        let is_voter = options.is_voter(self.id());
        let Some(directory) = self.driver.state_dir.as_ref().filter(|_| is_voter) else {
            return Ok(server);
        };
        let file = FenceFile::new(self.driver.machine.disk(), directory, self.id());
        let stored = file.load().await;
        let store = move |number: u64| file.clone().raise(number).map_err(|it| it.to_string());
        let name = ProcessName::new(FENCE_STORE)?;
        self.driver.functions.add_reserved(name.clone(), typed(store));
        Ok(server.with_store(Server::Function(self.id(), name), stored))
    }
}

impl Leases {
    /// Gets a lease for a process of this node. It is renewed until the process ends or gives it back. If it
    /// cannot be renewed, the process is killed.
    ///
    /// A request that fails, or whose future is dropped, leaves no lease behind. One that the process has got
    /// by another request stays.
    ///
    /// # Errors
    /// [`LeaseError`].
    pub async fn hold(&self, name: &str, process: ProcessId) -> Result<Lease, LeaseError> {
        // So that a suspend is noticed before the request, and does not count against its votes.
        self.trusted_from();
        let request = self.client.hold(name, process);
        let guard = WithdrawOnDrop::new(&self.node, &request);
        let mut lease = Lease { leases: self.clone(), lease: self.ask(request).await? };
        lease.check().await?;
        guard.release();
        Ok(lease)
    }

    /// As [`Leases::hold`], for a holder that needs no check of its own.
    ///
    /// Returns the time until which the process may work if the lease is not renewed. Do not guard a step with
    /// it: [`Instant`] stands still while the machine is suspended, and does not follow virtual time.
    ///
    /// # Errors
    /// [`LeaseError`].
    pub async fn acquire(&self, name: &str, process: ProcessId) -> Result<Instant, LeaseError> {
        let request = self.client.hold(name, process);
        let guard = WithdrawOnDrop::new(&self.node, &request);
        let lease = self.ask(request).await?;
        guard.release();
        Ok(Instant::now()
            + lease.remaining(self.node.driver.clock(), partisan_proto::Instant::ZERO))
    }

    /// Gives back the lease of a process of this node. If the future is dropped, that may or may not happen.
    ///
    /// # Errors
    /// [`LeaseError::Name`]; [`LeaseError::Request`].
    pub async fn release(&self, name: &str, process: ProcessId) -> Result<(), LeaseError> {
        self.ask(self.client.release(name, process)).await
    }

    /// The process that holds a lease, on whatever node.
    ///
    /// # Errors
    /// [`LeaseError::Unavailable`] if too few voters can tell; others of [`LeaseError`].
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

    /// The time since which the clock of the node has not stood still.
    fn trusted_from(&self) -> partisan_proto::Instant {
        let driver = &self.node.driver;
        let reading = driver.machine.read_clocks();
        self.clocks.lock().compare(reading, driver.clock())
    }
}

impl Lease {
    /// Returns when the holder may take a step. That is at once while the lease [is valid](Lease::is_valid).
    /// Otherwise this asks the lease server, and after a short suspend it waits for a renewal. A lease that has
    /// expired during a suspend is lost. That of a [single node](LeaseOptions::single_node) never expires.
    ///
    /// # Errors
    /// [`LeaseError::Ended`] or [`LeaseError::Unavailable`] if the lease is lost; [`LeaseError::Request`].
    pub async fn check(&mut self) -> Result<(), LeaseError> {
        self.leases.node.budget.spend().await;
        let mut has_asked = false;
        while !self.is_valid() {
            if std::mem::replace(&mut has_asked, true) {
                tokio::time::sleep(self.lease.refresh_pause()).await;
            }
            self.check_holder()?;
            self.lease = self.leases.ask(self.lease.refresh()).await?;
        }
        Ok(())
    }

    /// Gets a fencing token: one that is greater than those of all earlier holders of this lease, and than
    /// those that this holder got before. Pass it with each write, and let the database refuse a lower token
    /// than it has seen. Each call asks the voters twice.
    ///
    /// # Errors
    /// [`LeaseError::Ended`]; [`LeaseError::Unavailable`] if the lease is lost, or too few voters have their
    /// highest token.
    #[doc(alias("fencing token", "epoch"))]
    pub async fn fence(&self) -> Result<u64, LeaseError> {
        self.check_holder()?;
        self.leases.ask(self.lease.fence()).await
    }

    /// Whether the holder may take a step now, for code that cannot wait. This value learns of renewals only
    /// in [`Lease::check`], so `false` does not mean that the lease is lost.
    #[must_use]
    pub fn is_valid(&self) -> bool {
        !self.remaining().is_zero()
    }

    /// For how long no other process can get the lease, unless the holder ends or gives it back.
    #[must_use]
    pub fn remaining(&self) -> Duration {
        let trusted_from = self.leases.trusted_from();
        let now = self.leases.node.driver.clock();
        self.check_holder().map_or(Duration::ZERO, |()| self.lease.remaining(now, trusted_from))
    }

    /// Gives back the lease. Unlike [`Leases::release`], this leaves no value that still counts as valid.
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
    use crate::LocalCluster;

    #[tokio::test]
    async fn after_a_suspend_a_lease_is_valid_only_when_it_was_renewed() {
        let cluster = LocalCluster::builder(1).start().await.unwrap();
        let node = cluster.node(0);
        let options = LeaseOptions::single_node(&node.name()).length(Duration::from_secs(2));
        let leases = node.leases(options).await.unwrap();
        let holder = node.spawn(|mut process| async move { _ = process.receive().await });
        let mut lease = leases.hold("writer", holder.await.unwrap()).await.unwrap();
        assert!(lease.is_valid());
        // The time of day has gone on for a minute more than the clock of the node.
        let (steady, of_day) = node.driver.machine.read_clocks();
        let earlier = (steady, of_day - Duration::from_secs(60));
        *leases.clocks.lock() = Clocks::new(earlier, partisan_proto::Instant::ZERO);
        let resumed = node.driver.clock();
        assert!(!lease.is_valid());
        lease.check().await.unwrap();
        assert!(!lease.lease.remaining(resumed, resumed).is_zero() && lease.is_valid());
    }
}
