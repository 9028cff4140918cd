//! The parts that applications need besides membership, plain messages and broadcasts.
//!
//! They are allocated together when one of them is first needed. New ones ignore every change, and
//! have the fingerprint of none, so nobody can tell when they were made.

use alloc::boxed::Box;

use super::Node;
use super::calls::NodeCalls;
use super::departure::Departure;
use super::on_demand::Waiting;
use super::transport::NodeTransport;
use crate::config::Config;
use crate::interface::{Change, Context};
use crate::messaging::Partitions;
use crate::messaging::delivery::Deliveries;
use crate::messaging::relay::Relay;
use crate::messaging::relay::known::SKIPPED;
use crate::processes::Processes;
use crate::processes::host::PROCESS_GRACE;
use crate::types::{Duration, Incarnation, Instant, ProcessName, Seed, Serial};

/// Creates the optional parts together when one of them is first needed. Many nodes never need
/// them: in a large overlay such a node stores only a pointer.
#[derive(Debug)]
pub(super) struct Services {
    /// The incarnation that the node was started in.
    birth: Incarnation,
    parts: Option<Box<OptionalParts>>,
    /// The last fresh seed, kept until the parts are created.
    seed: Option<Box<Seed>>,
    /// The time in which holders of leases must end when the node leaves.
    pub(super) grace: Duration,
}

/// The optional parts. New parts do nothing on any [`Change`], nor when a connection has room
/// again, so it is safe to create them late.
#[derive(Debug)]
pub(super) struct OptionalParts {
    pub(super) relay: Relay,
    pub(super) partitions: Partitions,
    pub(super) processes: Processes,
    pub(super) calls: NodeCalls,
    pub(super) deliveries: Deliveries,
    pub(super) departure: Departure,
    pub(super) waiting: Waiting,
}

impl OptionalParts {
    fn reseed(&mut self, seed: &Seed) {
        self.deliveries.reseed(seed);
        self.relay.skip(SKIPPED);
    }
}

impl Services {
    pub(super) const fn new(birth: Incarnation) -> Self {
        Self { birth, parts: None, seed: None, grace: PROCESS_GRACE }
    }

    /// The incarnation that the node was started in.
    pub(super) const fn birth(&self) -> Incarnation {
        self.birth
    }

    /// The parts, if they were created.
    pub(super) fn get(&self) -> Option<&OptionalParts> {
        self.parts.as_deref()
    }

    /// The parts, if they were created.
    pub(super) fn get_mut(&mut self) -> Option<&mut OptionalParts> {
        self.parts.as_deref_mut()
    }

    /// The parts; creates them if necessary.
    pub(super) fn get_or_create(&mut self, cx: &Context<'_>) -> &mut OptionalParts {
        let birth = self.birth;
        let seed = &mut self.seed;
        self.parts.get_or_insert_with(|| {
            let mut parts = Box::new(OptionalParts::new(birth, cx.config));
            if let Some(seed) = seed.take() {
                parts.reseed(&seed);
            }
            parts
        })
    }

    /// Mixes fresh randomness into numbers that must never repeat. Needed when a virtual machine
    /// has returned to an earlier snapshot.
    pub(super) fn reseed(&mut self, seed: Seed) {
        match &mut self.parts {
            Some(parts) => parts.reseed(&seed),
            None => self.seed = Some(Box::new(seed)),
        }
    }

    /// Creates the parts if necessary.
    pub(super) fn relay(&mut self, cx: &Context<'_>) -> &mut Relay {
        &mut self.get_or_create(cx).relay
    }

    /// Creates the parts if necessary.
    pub(super) fn partitions(&mut self, cx: &Context<'_>) -> &mut Partitions {
        &mut self.get_or_create(cx).partitions
    }

    /// Creates the parts if necessary.
    pub(super) fn processes(&mut self, cx: &Context<'_>) -> &mut Processes {
        &mut self.get_or_create(cx).processes
    }

    /// Creates the parts if necessary.
    pub(super) fn deliveries(&mut self, cx: &Context<'_>) -> &mut Deliveries {
        &mut self.get_or_create(cx).deliveries
    }

    /// Calls `inspect` with the parts, or with new ones if they were not created. So nodes do not
    /// differ only because one has created them.
    pub(super) fn inspect(&self, config: &Config, inspect: impl FnOnce(&OptionalParts)) {
        match &self.parts {
            Some(parts) => inspect(parts),
            None => inspect(&OptionalParts::new(self.birth, config)),
        }
    }
}

impl Node {
    /// Whether a process of the application holds a lease.
    pub(crate) fn is_holder(&self, process: Serial) -> bool {
        self.services.get().is_some_and(|parts| parts.processes.is_holder(process))
    }

    /// When a holder is killed unless its lease is renewed. `None` if it does not hold the lease.
    pub(crate) fn kill_time(&self, holder: Serial, name: ProcessName) -> Option<Instant> {
        self.services.get()?.processes.kill_time(holder, name)
    }
}

impl OptionalParts {
    fn new(birth: Incarnation, config: &Config) -> Self {
        Self {
            relay: Relay::default(),
            partitions: Partitions::default(),
            processes: Processes::new(birth),
            calls: NodeCalls::new(birth, config),
            deliveries: Deliveries::new(config),
            departure: Departure::default(),
            waiting: Waiting::default(),
        }
    }

    /// Passes a change to each part.
    pub(super) fn change(
        &mut self,
        cx: &mut Context<'_>,
        transport: &mut NodeTransport<'_>,
        change: &Change,
    ) {
        self.change_waiting(cx, change);
        self.relay.change(cx, transport, change);
        self.partitions.change(cx, change);
        self.processes.change(cx, transport, change);
        self.change_calls(cx, transport.connections, change);
        self.deliveries.change(cx, transport, change);
    }
}
