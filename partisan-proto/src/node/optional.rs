//! The optional components: everything besides membership, plain messages and broadcasts.
//!
//! They are allocated lazily, all together. Fresh components ignore every change and have the same
//! fingerprint as absent ones, so the time of their creation is unobservable.

use alloc::boxed::Box;

use super::Node;
use super::calls::NodeCalls;
use super::departure::Departure;
use super::on_demand::Waiting;
use super::transport::{NodeRelayTransport, NodeTransport};
use crate::config::Config;
use crate::interface::{Change, Context};
use crate::messaging::Partitions;
use crate::messaging::delivery::Deliveries;
use crate::messaging::relay::Relay;
use crate::messaging::relay::known::SKIPPED;
use crate::processes::Processes;
use crate::processes::behaviour::supervisor::FailedSupervisor;
use crate::processes::host::PROCESS_GRACE;
use crate::types::{Duration, Incarnation, Instant, NodeId, ProcessName, Seed, Serial};

/// Creates the optional components on first use. Many nodes in a large overlay never need them, and
/// store only a pointer.
#[derive(Debug)]
pub(super) struct Optional {
    /// The incarnation that the node was started in.
    birth: Incarnation,
    parts: Option<Box<OptionalComponents>>,
    /// The latest seed from `reseed`, stored until the components are created.
    seed: Option<Box<Seed>>,
    /// The grace period in which lease holders must exit when the node leaves.
    pub(super) grace: Duration,
}

/// The optional components. It is safe to create them late, because fresh ones do nothing on a
/// [`Change`] or when a connection drains.
#[derive(Debug)]
pub(super) struct OptionalComponents {
    pub(super) relay: Relay,
    pub(super) partitions: Partitions,
    pub(super) processes: Processes,
    pub(super) calls: NodeCalls,
    pub(super) deliveries: Deliveries,
    pub(super) departure: Departure,
    pub(super) waiting: Waiting,
}

impl OptionalComponents {
    fn reseed(&mut self, seed: &Seed) {
        self.deliveries.reseed(seed);
        self.relay.skip(SKIPPED);
    }
}

impl Optional {
    pub(super) const fn new(birth: Incarnation) -> Self {
        Self { birth, parts: None, seed: None, grace: PROCESS_GRACE }
    }

    /// The incarnation that the node was started in.
    pub(super) const fn birth(&self) -> Incarnation {
        self.birth
    }

    /// The components, if they have been created.
    pub(super) fn get(&self) -> Option<&OptionalComponents> {
        self.parts.as_deref()
    }

    /// The components, if they have been created.
    pub(super) fn get_mut(&mut self) -> Option<&mut OptionalComponents> {
        self.parts.as_deref_mut()
    }

    /// Returns the components, creating them if necessary.
    pub(super) fn get_or_create(&mut self, cx: &Context<'_>) -> &mut OptionalComponents {
        let birth = self.birth;
        let seed = &mut self.seed;
        self.parts.get_or_insert_with(|| {
            let mut parts =
                Box::new(OptionalComponents::new(cx.me.instance.node, birth, cx.config));
            if let Some(seed) = seed.take() {
                parts.reseed(&seed);
            }
            parts
        })
    }

    /// Mixes fresh randomness into numbers that must never repeat. Needed when a virtual machine
    /// is restored from a snapshot.
    pub(super) fn reseed(&mut self, seed: Seed) {
        match &mut self.parts {
            Some(parts) => parts.reseed(&seed),
            None => self.seed = Some(Box::new(seed)),
        }
    }

    /// Returns the relay, creating the components if necessary.
    pub(super) fn relay(&mut self, cx: &Context<'_>) -> &mut Relay {
        &mut self.get_or_create(cx).relay
    }

    /// Returns the injected partitions, creating the components if necessary.
    pub(super) fn partitions(&mut self, cx: &Context<'_>) -> &mut Partitions {
        &mut self.get_or_create(cx).partitions
    }

    /// Returns the process table, creating the components if necessary.
    pub(super) fn processes(&mut self, cx: &Context<'_>) -> &mut Processes {
        &mut self.get_or_create(cx).processes
    }

    /// Returns the delivery state, creating the components if necessary.
    pub(super) fn deliveries(&mut self, cx: &Context<'_>) -> &mut Deliveries {
        &mut self.get_or_create(cx).deliveries
    }

    /// Calls `inspect` with the components, or with temporary fresh ones if there are none, so that
    /// lazy creation does not affect a node's fingerprint.
    pub(super) fn inspect(
        &self,
        node: NodeId,
        config: &Config,
        inspect: impl FnOnce(&OptionalComponents),
    ) {
        match &self.parts {
            Some(parts) => inspect(parts),
            None => inspect(&OptionalComponents::new(node, self.birth, config)),
        }
    }
}

impl Node {
    /// A supervisor that has given up while the application was not watching it: the oldest, if
    /// there are several. A driver reports the node as unhealthy from then on.
    #[must_use]
    pub fn failed_supervisor(&self) -> Option<&FailedSupervisor> {
        self.optional.get()?.processes.failed_supervisor.as_ref()
    }

    /// Whether a process of the application holds a lease.
    pub(crate) fn is_holder(&self, process: Serial) -> bool {
        self.optional.get().is_some_and(|parts| parts.processes.is_holder(process))
    }

    /// When a holder is killed unless its lease is renewed. `None` if it does not hold the lease.
    pub(crate) fn kill_time(&self, holder: Serial, name: ProcessName) -> Option<Instant> {
        self.optional.get()?.processes.kill_time(holder, name)
    }
}

impl OptionalComponents {
    fn new(node: NodeId, birth: Incarnation, config: &Config) -> Self {
        Self {
            relay: Relay::default(),
            partitions: Partitions::default(),
            processes: Processes::new(node, birth),
            calls: NodeCalls::new(birth, config),
            deliveries: Deliveries::new(config),
            departure: Departure::default(),
            waiting: Waiting::default(),
        }
    }

    /// Passes a change to each component.
    pub(super) fn on_change(
        &mut self,
        cx: &mut Context<'_>,
        transport: &mut NodeTransport<'_>,
        change: &Change,
    ) {
        self.change_waiting(cx, change);
        self.relay.on_change(cx, transport, change);
        self.partitions.on_change(cx, change);
        self.processes.on_change(cx, transport, change);
        self.change_calls(cx, transport.connections, change);
        self.with_deliveries(transport, |it, via| it.on_change(cx, via, change));
    }

    /// Lends the delivery state together with the transport for its messages, which may be relayed.
    pub(super) fn with_deliveries(
        &mut self,
        direct: &mut NodeTransport<'_>,
        act: impl FnOnce(&mut Deliveries, &mut NodeRelayTransport<'_, '_>),
    ) {
        act(&mut self.deliveries, &mut NodeRelayTransport { direct, relay: &mut self.relay });
    }
}
