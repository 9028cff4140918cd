//! Starts the built-in cluster services on an endpoint, and checks leases.

use alloc::boxed::Box;

use super::Endpoint;
use crate::interface::{Server, SpawnOptions};
use crate::processes::behaviour::{Engine, Protocol, ServerProcess};
use crate::processes::host::Service;
use crate::services::client::{Keyed, Lease, Leases, ServiceError};
use crate::services::keyed::{CreateServer, KeyRouter, KeyedOptions};
use crate::services::leases::{FENCE_STORE, LeaseOptions, LeaseServer};
use crate::types::{CommandError, Duration, Instant, ProcessId, ProcessName};

/// Leases and keyed servers.
impl Endpoint {
    /// Starts a built-in service. A [request](Endpoint::request) starts the group and topic
    /// services automatically. A lease voter persists its highest fencing token through
    /// [`Io::Store`](super::Io::Store).
    ///
    /// # Errors
    /// As [`Endpoint::spawn`].
    pub fn start_service(
        &mut self,
        now: Instant,
        service: Service,
    ) -> Result<ProcessId, CommandError> {
        // Keyed servers or the roster may have started this one already.
        if matches!(service, Service::Groups)
            && (KeyRouter::needs_groups(self.node.config()) || self.node.config().roster)
            && let Some(server) = self.node.whereis(&service.name())
        {
            return Ok(server);
        }

        let (mut actor, spawn) = service.clone().program();
        let Service::Leases(options) = service else { return self.spawn_boxed(now, actor, spawn) };

        // A voter gets a server that persists its highest fencing token.
        if options.is_voter(self.id()) {
            let store = ProcessName::new(FENCE_STORE).expect("the constant name is valid");
            let server = LeaseServer::new(options.clone())
                .with_store(Server::Function(self.id(), store), self.store.fence);
            actor = Box::new(ServerProcess::new(server));
        }
        let process = self.spawn_boxed(now, actor, spawn)?;
        self.lease_server = Some((process.serial, options));
        Ok(process)
    }

    /// Returns a client for the cluster's leases, and starts the lease server if necessary.
    ///
    /// Call this right after starting each voter, and on each node that holds leases or hosts keyed
    /// servers. A voter is not [ready](Endpoint::check_ready) until it starts voting, which takes
    /// one lease duration.
    ///
    /// # Errors
    /// [`ServiceError::OtherOptions`] if the lease server already runs with different options, or
    /// [`ServiceError::Node`].
    pub fn leases(&mut self, now: Instant, options: LeaseOptions) -> Result<Leases, ServiceError> {
        let leases = Leases::new(&options, self.ticket().0);
        match self.lease_server.as_ref().filter(|(server, _)| self.is_alive(*server)) {
            Some((_, running_options)) if *running_options == options => {}
            Some(_) => return Err(ServiceError::OtherOptions(self.id())),
            None => _ = self.start_service(now, Service::Leases(options))?,
        }
        Ok(leases)
    }

    /// Checks that a lease is still valid. Returns for how long no other process can acquire it,
    /// unless the holder exits or releases it.
    ///
    /// Only the process and the lease name are checked. If the same process has acquired the lease
    /// again, request a new fencing token.
    ///
    /// # Errors
    /// - [`ServiceError::Ended`] if the lease was lost or released.
    /// - [`ServiceError::Suspended`] after a system suspend, until the next renewal. Only an
    ///   endpoint with [clocks](super::EndpointOptions::set_clocks) detects a suspend. A
    ///   [single node](LeaseOptions::single_node) needs no renewal.
    pub fn check_lease(&mut self, now: Instant, lease: &Lease) -> Result<Duration, ServiceError> {
        self.set_time(now);
        let trusted_from = self.trusted_from();
        let holder = lease.holder();
        self.fire_timers();
        let kill_at = self
            .local_serial(holder)
            .ok()
            .and_then(|it| self.node.kill_time(it, lease.wire_name()));
        let kill_at = kill_at.ok_or(ServiceError::Ended(holder))?;
        let remaining = lease.remaining_by(kill_at, self.now, trusted_from);
        if remaining.is_zero() { Err(ServiceError::Suspended) } else { Ok(remaining) }
    }

    /// Makes this node a host and a client for one kind of [keyed server](crate::processes::keyed).
    /// `create` builds the server for a key. The node hosts no shard until you call
    /// [`Endpoint::leases`].
    ///
    /// # Errors
    /// As [`Endpoint::spawn`]. The name is taken if the node has this kind already.
    pub fn start_keyed<E: Engine + 'static>(
        &mut self,
        now: Instant,
        mut options: KeyedOptions,
        create: impl CreateServer<E>,
    ) -> Result<Keyed<E::Protocol>, CommandError> {
        if let Some(clocks) = self.clocks.clone() {
            options = options.clocks(move || clocks.read());
        }
        self.start_router(now, options.router_name().clone(), KeyRouter::new(options, create))
    }

    /// Lets this node call the keyed servers of one kind, without running any.
    ///
    /// # Errors
    /// As [`Endpoint::start_keyed`].
    pub fn keyed_client<P: Protocol>(
        &mut self,
        now: Instant,
        options: KeyedOptions,
    ) -> Result<Keyed<P>, CommandError> {
        self.start_router(now, options.router_name().clone(), KeyRouter::client(options))
    }

    /// Reads the clocks. Returns the time since which no system suspend has been detected.
    pub(super) fn trusted_from(&mut self) -> Instant {
        self.read_clock();
        match self.suspends.as_mut().zip(self.clocks.as_ref()) {
            Some((suspends, clocks)) => suspends.compare(clocks.read(), self.now),
            None => Instant::ZERO,
        }
    }

    fn start_router<P: Protocol>(
        &mut self,
        now: Instant,
        name: ProcessName,
        mut router: KeyRouter,
    ) -> Result<Keyed<P>, CommandError> {
        if KeyRouter::needs_groups(self.node.config()) {
            self.start_service(now, Service::Groups)?;
        }

        let options = SpawnOptions { name: Some(name), trap_exit: true, ..SpawnOptions::default() };
        let calls = router.direct_calls();
        let router = self.spawn(now, router.sharing_limits(&self.keyed_limits), options)?;
        self.add_router(router, calls);
        Ok(Keyed::new(router))
    }
}
