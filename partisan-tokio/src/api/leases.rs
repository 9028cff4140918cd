//! Names that never belong to two processes of the cluster.

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::TryFutureExt;
use partisan_proto::interface::Server;
use partisan_proto::processes::behaviour::ServerProcess;
use partisan_proto::processes::leases::{
    Clocks, FenceRequest, LEASE_SERVER, LeaseCall, LeaseOptions, LeaseReply, LeaseServer,
    MAX_LEASES,
};
use partisan_proto::types::{CallError, Failure, NameError};
use partisan_proto::{NodeId, ProcessId, ProcessName};
use thiserror::Error;
use tokio::sync::oneshot;
use tokio::time::timeout;

use super::behaviour::{ServerHandle, ServerStartError, StartOptions};
use super::calls::RequestError;
use crate::api::Node;
use crate::driver::rpc::functions::typed;
use crate::io::files::fence::FenceFile;
use crate::types::sync::Mutex;
use crate::{Input, Process, SendOptions};

/// The function with which the lease server of a voter stores its highest fencing number.
const STORE: &str = "partisan.leases.store";
/// How long a request may take besides the time for its votes.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// The leases of the cluster, for the processes of one node: see [`Node::leases`].
#[derive(Clone, Debug)]
pub struct Leases {
    server: ServerHandle<LeaseServer>,
    /// [`LeaseOptions::working_time`].
    working_time: Duration,
    /// `None` on a machine that is never suspended.
    clocks: Option<Arc<Mutex<Clocks>>>,
}

/// A lease as its holder sees it: see [`Leases::hold`]. Dropping it does not give back the lease.
///
/// The node kills a holder in time, but no kill can stop a task that never waits, nor precede the first
/// step after a suspend of the machine. So call [`Lease::check`] before each step that must not happen
/// twice. It is right after a suspend, and in the virtual time of a simulation.
#[derive(Debug)]
pub struct Lease {
    leases: Leases,
    name: ProcessName,
    holder: ProcessId,
    /// When the node asked for the votes that the lease rests on, by the clock of the node.
    renewed: partisan_proto::Instant,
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

impl Node {
    /// Returns the leases of the cluster. A lease is a name that never belongs to two processes.
    /// What leases promise is documented in [`partisan_proto::processes::leases`].
    ///
    /// Call this right after the start of each voter, and on each node whose processes need a lease,
    /// always with the same options. A voter is not [ready](Node::ready) from then until it votes,
    /// which takes the length of a lease unless it is a [single node](LeaseOptions::single_node).
    ///
    /// ```
    /// use partisan_tokio::{LeaseOptions, LocalCluster};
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
        let name = ProcessName::new(LEASE_SERVER)?;
        let server = ServerProcess::new(self.lease_server(&options).await?);
        // So that it ends the holders before the node stops.
        let start = StartOptions::default().name(name.clone()).trap_exit();
        match self.start_behaviour(start, server).await {
            Ok(_) | Err(ServerStartError::AlreadyStarted(_)) => {}
            Err(error) => return Err(error.into()),
        }
        let reading = self.driver.machine.read_clocks();
        let clocks = reading.map(|it| Arc::new(Mutex::new(Clocks::new(it, self.driver.clock()))));
        let (server, working_time) = (self.server((self.id(), name)), options.working_time());
        let leases = Leases { server, working_time, clocks };
        match leases.call(&LeaseCall::Compare(options)).await? {
            LeaseReply::Done => Ok(leases),
            other => Err(refused(other, None)),
        }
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
        let name = ProcessName::new(STORE)?;
        self.driver.functions.add_reserved(name.clone(), typed(store));
        Ok(server.with_store(Server::Function(self.id(), name), stored))
    }
}

impl Leases {
    /// Gets a lease for a process of this node. It is renewed until the process ends or gives it back. If it
    /// cannot be renewed, the process is killed.
    ///
    /// # Errors
    /// [`LeaseError`].
    pub async fn hold(&self, name: &str, process: ProcessId) -> Result<Lease, LeaseError> {
        let name = ProcessName::new(name)?;
        // So that a suspend is noticed before the request, and does not count against its votes.
        self.trusted_from();
        let renewed = self.ask(&name, process).await?;
        let mut lease = Lease { leases: self.clone(), name, holder: process, renewed };
        lease.check().await?;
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
        let until = self.ask(&ProcessName::new(name)?, process).await? + self.working_time;
        Ok(Instant::now() + until.since(self.server.node().driver.clock()))
    }

    /// Gives back the lease of a process of this node.
    ///
    /// # Errors
    /// [`LeaseError::Name`]; [`LeaseError::Request`].
    pub async fn release(&self, name: &str, process: ProcessId) -> Result<(), LeaseError> {
        let call = LeaseCall::Release(ProcessName::new(name)?, process);
        match self.call(&call).await? {
            LeaseReply::Done => Ok(()),
            other => Err(refused(other, Some(process))),
        }
    }

    /// The process that holds a lease, on whatever node.
    ///
    /// # Errors
    /// [`LeaseError::Unavailable`] if too few voters can tell; others of [`LeaseError`].
    pub async fn holder(&self, name: &str) -> Result<Option<ProcessId>, LeaseError> {
        match self.call(&LeaseCall::Holder(ProcessName::new(name)?)).await? {
            LeaseReply::Taken(holder) => Ok(Some(holder)),
            LeaseReply::Free => Ok(None),
            other => Err(refused(other, None)),
        }
    }

    pub(super) const fn node(&self) -> &Node {
        self.server.node()
    }

    /// Gets a lease. Returns when the node asked for the votes that it rests on.
    async fn ask(
        &self,
        name: &ProcessName,
        process: ProcessId,
    ) -> Result<partisan_proto::Instant, LeaseError> {
        match self.call(&LeaseCall::Acquire(name.clone(), process)).await? {
            LeaseReply::Held(until) => {
                let working_time = u64::try_from(self.working_time.as_nanos()).unwrap_or(u64::MAX);
                Ok(partisan_proto::Instant::from_nanos(
                    until.as_nanos().saturating_sub(working_time),
                ))
            }
            LeaseReply::Unavailable if !self.lives(process) => Err(LeaseError::Ended(process)),
            other => Err(refused(other, Some(process))),
        }
    }

    async fn call(&self, call: &LeaseCall) -> Result<LeaseReply, RequestError> {
        self.server.call_with(call, self.working_time.saturating_add(REQUEST_TIMEOUT)).await
    }

    fn lives(&self, process: ProcessId) -> bool {
        let driver = &self.server.node().driver;
        !driver.has_stopped() && driver.mailboxes.of_process(&process.into()).is_some()
    }

    /// The time since which the clock of the node has not stood still.
    fn trusted_from(&self) -> partisan_proto::Instant {
        let driver = &self.server.node().driver;
        match self.clocks.as_ref().zip(driver.machine.read_clocks()) {
            Some((clocks, reading)) => clocks.lock().compare(reading, driver.clock()),
            None => partisan_proto::Instant::ZERO,
        }
    }
}

impl Lease {
    /// Returns when the holder may take a step. That is at once while the lease [is valid](Lease::is_valid).
    /// Otherwise this asks the lease server, and after a suspend it waits for a renewal.
    ///
    /// # Errors
    /// [`LeaseError::Ended`] or [`LeaseError::Unavailable`] if the lease is lost; [`LeaseError::Request`].
    pub async fn check(&mut self) -> Result<(), LeaseError> {
        let mut has_asked = false;
        while !self.is_valid() {
            if std::mem::replace(&mut has_asked, true) {
                tokio::time::sleep(self.leases.working_time / 32).await;
            }
            if !self.leases.lives(self.holder) {
                return Err(LeaseError::Ended(self.holder));
            }
            self.renewed = self.leases.ask(&self.name, self.holder).await?;
        }
        Ok(())
    }

    /// Gets a fencing number: one that is greater than those of all earlier holders of this lease, and than
    /// those that this holder got before. Pass it with each write, and let the database refuse a lower number
    /// than it has seen. Each call asks the voters twice.
    ///
    /// # Errors
    /// [`LeaseError::Ended`]; [`LeaseError::Unavailable`] if the lease is lost, or too few voters have their
    /// highest number; [`LeaseError::Start`] while the node stops.
    pub async fn fence(&self) -> Result<u64, LeaseError> {
        let Self { leases, holder, .. } = self;
        let (name, holder) = (self.name.clone(), *holder);
        let (server, patience) = (leases.server.reference().target().clone(), leases.working_time);
        let (tell, told) = oneshot::channel();
        // The request and its reply are plain messages, so they need a process.
        let ask = move |mut process: Process| async move {
            let request = FenceRequest { name, holder, reply_to: process.id() }.write();
            _ = process.node().send_bytes_to(server, request, &SendOptions::default()).await;
            if let Ok(Some(Input::Message(reply))) = timeout(patience, process.receive()).await {
                _ = tell.send(FenceRequest::read_reply(&reply.payload).flatten());
            }
        };
        leases.node().spawn(ask).await.map_err(ServerStartError::from)?;
        match told.await {
            Ok(Some(fence)) => Ok(fence),
            _ if leases.lives(holder) => Err(LeaseError::Unavailable),
            _ => Err(LeaseError::Ended(holder)),
        }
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
        let Self { leases, holder, renewed, .. } = self;
        let left = (*renewed + leases.working_time).since(leases.server.node().driver.clock());
        if leases.lives(*holder) && *renewed >= leases.trusted_from() {
            left
        } else {
            Duration::ZERO
        }
    }

    /// Gives back the lease. Unlike [`Leases::release`], this leaves no value that still counts as valid.
    ///
    /// # Errors
    /// [`LeaseError::Request`].
    pub async fn release(self) -> Result<(), LeaseError> {
        self.leases.release(self.name.as_str(), self.holder).await
    }
}

fn refused(reply: LeaseReply, process: Option<ProcessId>) -> LeaseError {
    match (reply, process) {
        (LeaseReply::Taken(holder), _) => LeaseError::Taken(holder),
        (LeaseReply::Unavailable, _) => LeaseError::Unavailable,
        (LeaseReply::OtherOptions(node), _) => LeaseError::OtherOptions(node),
        (LeaseReply::Full, _) => LeaseError::Full,
        (LeaseReply::NotHere, Some(process)) => LeaseError::NotHere(process),
        _ => RequestError::from(CallError::Failed(Failure::NotUnderstood)).into(),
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
        let (steady, of_day) = node.driver.machine.read_clocks().unwrap();
        let earlier = (steady, of_day - Duration::from_secs(60));
        *leases.clocks.as_ref().unwrap().lock() = Clocks::new(earlier, lease.renewed);
        let resumed = node.driver.clock();
        assert!(!lease.is_valid());
        lease.check().await.unwrap();
        assert!(lease.renewed >= resumed && lease.is_valid());
    }
}
