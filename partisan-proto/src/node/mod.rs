//! [`Node`], the state machine that owns all components and dispatches events to them.
//!
//! Each event or expired timer is one *step*. The node passes it to one component, which may emit
//! actions and record changes, such as "peer up". The node then passes each change to all
//! components in a fixed order, until no changes are left. So when [`Node::handle`] returns, the
//! event is fully processed.

mod broadcasts;
pub mod built_in;
mod calls;
mod departure;
mod first_join;
mod formation;
mod log;
mod on_demand;
mod optional;
mod options;
mod parts;
pub mod process_host;
pub mod readiness;
mod startup;
pub mod stop;
mod transport;

use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::hash::{Hash, Hasher};
use core::panic::AssertUnwindSafe;

use self::first_join::FirstJoin;
use self::optional::{Optional, OptionalComponents};
pub use self::options::DriverOptions;
use self::parts::Parts;
use self::transport::NodeTransport;
use crate::config::{Config, Encryption, Secret};
use crate::connections::{ConnectionInfo, Connections, Counters, PeerInfo};
use crate::interface::{
    Context, Delivery, Event, ExchangeInfo, Me, Neighbors, Outbox, ProcessInfo, QuestionId,
    Receivers, Routes, Signal, Timer, Timers,
};
pub use crate::membership::start::NodeOptions;
use crate::membership::{JoinInfo, Manager, Views};
use crate::messaging::broadcast::{BroadcastTree, Broadcasts};
use crate::processes::ProcessCounts;
use crate::types::log::{NodeNames, is_enabled};
use crate::types::rtt::RttEstimator;
use crate::types::{
    ConfigError, ExitReason, Incarnation, Instance, Instant, LossCause, LossCounts, LossLedger,
    Member, NodeId, NodeSpec, ProcessId, ProcessName, Random, Serial,
};
use crate::wire::{BroadcastMessage, Destination, PartitionId, StableHasher};

/// A node of a cluster. All events go through one method, [`Node::handle`].
///
/// See [`driver`](crate::driver) for how to drive it.
// Field order matters: the fields that every event needs come first and share cache lines, which
// helps when one OS process runs very many nodes.
#[derive(Debug)]
#[repr(C)]
#[doc(alias("sans-io", "state machine"))]
pub struct Node {
    now: Instant,
    config: Arc<Config>,
    timers: Timers,
    manager: Box<dyn Manager>,
    routes: Routes,
    pub(crate) connections: Connections,
    neighbors: Neighbors,
    me: Me,
    questions: QuestionId,
    broadcast: Broadcasts,
    optional: Optional,
    first_join: FirstJoin,
    /// The incarnation in the snapshot that the node started with; `NONE` without one.
    previous_run: Incarnation,
    names: NodeNames,
    losses: LossLedger,
    supervisor_seed: u64,
}

impl Node {
    /// Starts a node. The first actions of the node are in `out`.
    ///
    /// # Errors
    /// [`ConfigError`] for an invalid configuration, a spec with other channels, an incarnation of
    /// zero, a snapshot of another node, or a custom manager that is not given.
    pub fn start(
        now: Instant,
        mut options: NodeOptions,
        config: Arc<Config>,
        out: &mut Outbox,
    ) -> Result<Self, ConfigError> {
        options.validate(&config)?;
        if *options.spec.channels() != *sorted(config.channels.specs()) {
            return Err(ConfigError::ForeignChannels);
        }

        let me = options.me();
        let incarnation = me.instance.incarnation;
        let previous_run =
            options.snapshot.as_ref().map_or(Incarnation::NONE, |snapshot| snapshot.incarnation);
        let manager = options.take_manager(&me, &config.manager)?;
        let seed = options.seed;

        let mut node = Self {
            now,
            connections: Connections::new(&seed),
            routes: Routes::new(config.connections.channel_fallback),
            me,
            timers: Timers::default(),
            neighbors: Neighbors::default(),
            questions: QuestionId::default(),
            manager,
            broadcast: Broadcasts::new(&seed),
            optional: Optional::new(incarnation),
            first_join: FirstJoin::default(),
            previous_run,
            names: NodeNames::default(),
            losses: LossLedger::default(),
            supervisor_seed: Random::fork(&seed, "supervisors").next_u64(),
            config,
        };
        if node.config.on_demand.enabled {
            node.connections.enable_on_demand();
            node.routes.enable_on_demand(node.config.manager.is_full_mesh());
        }

        node.run(out, None, |parts, cx| {
            parts.broadcast.start(cx);
            parts.transport.manager.start(cx);
        });
        out.wake_at = node.timers.next();
        Ok(node)
    }

    /// Like [`Node::start`], for a driver that does not use the default [`DriverOptions`].
    ///
    /// # Errors
    /// As for [`Node::start`].
    pub fn start_with(
        now: Instant,
        options: NodeOptions,
        driver: DriverOptions,
        config: Arc<Config>,
        out: &mut Outbox,
    ) -> Result<Self, ConfigError> {
        // The first step does not depend on these options, because the node has no connection yet.
        let mut node = Self::start(now, options, config, out)?;
        node.optional.grace = driver.process_grace;
        node.routes.has_broadcast_batches = driver.has_broadcast_batches;
        if driver.can_broadcasts_wait {
            node.broadcast.let_senders_wait();
        }
        Ok(node)
    }

    /// Handles one event. The driver calls this for everything that happens.
    ///
    /// Appends to `out.actions` what the driver must do, in order. Sets `out.wake_at` to the latest
    /// time at which the driver must call the node again. Never fails, whatever a peer sent. A
    /// `now` that goes backward is clamped to the previous value.
    pub fn handle(&mut self, now: Instant, event: Event, out: &mut Outbox) {
        self.handle_event(now, event, None, out);
    }

    /// Like [`Node::handle`], for a driver that drops messages for destinations without a mailbox.
    /// The node acknowledges only the messages that `receivers` accepts.
    pub fn handle_with(
        &mut self,
        now: Instant,
        event: Event,
        receivers: &dyn Receivers,
        out: &mut Outbox,
    ) {
        self.handle_event(now, event, Some(receivers), out);
    }

    fn handle_event(
        &mut self,
        now: Instant,
        event: Event,
        receivers: Option<&dyn Receivers>,
        out: &mut Outbox,
    ) {
        match event {
            Event::Wake => {
                self.now = self.now.max(now);
                while let Some(timer) = self.timers.pop_due(self.now) {
                    self.run(out, receivers, |parts, cx| parts.on_timer(cx, timer));
                }
            }

            // These events take no step, because they only record a fact for later ones, or say
            // nothing new. Drivers repeat some of them in every turn.
            Event::DialedAddress { connection, address } => {
                self.connections.set_dialed_address(connection, address);
            }
            Event::ProcessesStopping => self.on_processes_stopping(),
            Event::ContactsExpected { is_expecting }
                if is_expecting == self.first_join.expects_contacts => {}
            Event::MailboxOpened { .. }
            | Event::FunctionRegistered { .. }
            | Event::Subscribed { .. }
                if !self.is_starting() => {}

            event => {
                self.now = self.now.max(now);
                if let Event::JoinSeed { command, .. } = &event {
                    self.infer_discovery(command, out);
                }
                self.run(out, receivers, |parts, cx| parts.dispatch(cx, event));
            }
        }
        out.wake_at = self.timers.next();
    }

    /// Enables TLS, which the driver must implement. New connections then upgrade to TLS if the
    /// peer supports it too ([`Event::Secured`]). Call this again to rotate the keys.
    pub fn encrypt(&mut self, encryption: Encryption) {
        self.connections.encrypt(encryption);
    }

    /// Replaces the shared secrets. A driver that uses TLS must also call [`Node::encrypt`] with their keys. It
    /// should then pass [`Event::Wake`].
    ///
    /// New connections use the new secrets. An open one is closed after `connections.handshake_timeout`, unless
    /// the peer has proved one of them by then, which it does as soon as it has that secret too.
    ///
    /// # Errors
    /// [`ConfigError`] if a secret is too short, or a placeholder. The node is then unchanged.
    pub fn change_secrets(
        &mut self,
        secret: Option<Secret>,
        previous_secret: Option<Secret>,
    ) -> Result<(), ConfigError> {
        let config = Config { secret, previous_secret, ..Config::clone(&self.config) };
        config.validate()?;
        // A program that polls its secrets must not postpone the check of the connections.
        if config == *self.config {
            return Ok(());
        }
        self.config = Arc::new(config);
        self.connections.on_secrets_changed();
        self.timers.set(Timer::Secrets, self.now);
        Ok(())
    }

    /// Runs a step that is not caused by an event.
    fn run_at(
        &mut self,
        now: Instant,
        out: &mut Outbox,
        step: impl FnOnce(&mut Parts<'_>, &mut Context<'_>),
    ) {
        self.now = self.now.max(now);
        self.run(out, None, step);
        out.wake_at = self.timers.next();
    }

    /// Runs one step, and then handles all changes that follow from it.
    fn run(
        &mut self,
        out: &mut Outbox,
        receivers: Option<&dyn Receivers>,
        step: impl FnOnce(&mut Parts<'_>, &mut Context<'_>),
    ) {
        let Self { now, config, me, timers, routes, neighbors, questions, .. } = self;
        let Self { connections, manager, broadcast, optional, first_join, names, losses, .. } =
            self;
        let transport = NodeTransport { connections, manager: manager.as_mut() };
        let mut parts = Parts { transport, broadcast, optional, first_join };

        let now = *now;
        let actions = &mut out.actions;
        let changes = &mut out.changes;
        let receivers = receivers.map(AssertUnwindSafe);
        let mut cx = Context {
            now,
            config,
            me,
            timers,
            routes,
            neighbors,
            questions,
            names,
            losses,
            actions,
            changes,
            receivers,
        };

        // Actions of earlier steps have already been checked for ordering.
        if let Some(optional) = parts.optional.get_mut() {
            optional.calls.ordered = cx.actions.len();
        }

        let first_action = cx.actions.len();
        step(&mut parts, &mut cx);
        parts.finish(&mut cx);
        // Handling an address broadcast may record further changes, so finish the step again.
        if cx.config.on_demand.enabled && parts.take_address_broadcasts(&mut cx, first_action) {
            parts.finish(&mut cx);
        }
        if cx.config.processes.holds_early_mail() {
            parts.hold_broadcasts(&mut cx, first_action);
        }
        if !parts.first_join.is_over() {
            parts.update_first_join(&mut cx, first_action);
        }

        if is_enabled() {
            parts.log_actions(&cx, first_action);
        }
    }

    /// This node's identifier and its current incarnation.
    #[must_use]
    pub const fn instance(&self) -> Instance {
        self.me.instance
    }

    /// The spec that this node advertises to its peers.
    #[must_use]
    pub const fn spec(&self) -> &Arc<NodeSpec> {
        &self.me.spec
    }

    /// The configuration.
    #[must_use]
    pub const fn config(&self) -> &Arc<Config> {
        &self.config
    }

    /// All members, this node included, sorted by name.
    #[must_use]
    pub fn members(&self) -> Vec<Member> {
        self.manager.members()
    }

    /// The member with this identifier; `None` if the node is not a member.
    #[must_use]
    pub fn member(&self, node: NodeId) -> Option<Member> {
        self.manager.member(node)
    }

    /// The joins in progress, oldest first. Each is retried until it succeeds or the application
    /// cancels it.
    #[must_use]
    pub fn joins(&self) -> Vec<JoinInfo> {
        self.manager.joins()
    }

    /// The node's neighbors in the overlay.
    #[must_use]
    pub const fn neighbors(&self) -> &Neighbors {
        &self.neighbors
    }

    /// The active and the passive view, if the manager distinguishes them.
    #[must_use]
    pub fn views(&self) -> Views {
        self.manager.views()
    }

    /// The connected peers and their connections. A driver gives this to its senders.
    #[must_use]
    pub const fn routes(&self) -> &Routes {
        &self.routes
    }

    /// Every open connection, by peer, channel and lane.
    #[must_use]
    pub fn connections(&self) -> Vec<ConnectionInfo> {
        self.connections.list()
    }

    /// The injected partitions that this node is part of, each with the nodes to which it sends
    /// nothing (`partitions/0` of Partisan's HyParView manager).
    #[must_use]
    pub fn partitions(&self) -> Vec<(PartitionId, NodeId)> {
        self.optional.get().map(|parts| parts.partitions.list()).unwrap_or_default()
    }

    /// The state of the connection to a peer: its session, its last failure, its round-trip time.
    #[must_use]
    pub fn peer(&self, node: NodeId) -> Option<PeerInfo> {
        self.connections.peer(node)
    }

    /// The estimator from which the node's services derive their timeouts.
    #[must_use]
    #[doc(hidden)]
    pub fn rtt_estimator(&self) -> RttEstimator {
        self.connections.rtt.clone()
    }

    /// The names by which the node's services refer to nodes in the log.
    #[must_use]
    #[doc(hidden)]
    pub fn names(&self) -> NodeNames {
        self.names.clone()
    }

    /// The seed from which supervisors draw the jitter of their backoff.
    #[must_use]
    #[doc(hidden)]
    pub const fn supervisor_seed(&self) -> u64 {
        self.supervisor_seed
    }

    /// The node's cumulative counters since it started.
    #[must_use]
    pub fn counters(&self) -> Counters {
        let optional = self.optional.get();
        let mut counters = Counters {
            membership: self.manager.counters(),
            broadcast: self.broadcast.counters(),
            relay: optional.map(|parts| parts.relay.counters()).unwrap_or_default(),
            calls: optional.map(|parts| parts.calls.table.all_counters()).unwrap_or_default(),
            delivery: optional.map(|parts| parts.deliveries.counters()).unwrap_or_default(),
            partitions_refused: optional.map_or(0, |parts| parts.partitions.refused()),
            leases_lost: optional.map_or(0, |parts| parts.processes.leases_lost()),
            ..self.connections.counters()
        };
        counters.broadcast.missed = self.losses.count(LossCause::BroadcastMissed);
        counters.relay.ended = self.losses.count(LossCause::NotRelayed);
        counters.delivery.expired = self.losses.count(LossCause::Expired);
        counters.delivery.superseded = self.losses.count(LossCause::Superseded);
        counters.on_demand.dropped = self.losses.count(LossCause::NoSession);
        counters
    }

    /// How many messages the node and its driver have dropped since the start, by cause.
    #[must_use]
    pub fn losses(&self) -> LossCounts {
        self.losses.counts()
    }

    /// The ledger behind [`Node::losses`], in which a driver records the messages that it drops itself.
    #[must_use]
    pub const fn loss_ledger(&self) -> &LossLedger {
        &self.losses
    }

    /// The time from which this node votes on [leases](crate::processes::leases). A driver reports
    /// the node as not ready before it. `None` if no node counts its votes, or if it runs no lease
    /// server.
    #[must_use]
    pub fn votes_from(&self) -> Option<Instant> {
        self.optional.get()?.processes.lease_condition()?.votes_from
    }

    /// Whether this node can hold [leases](crate::processes::leases). `None` if it runs no lease
    /// server.
    #[must_use]
    pub fn lease_status(&self) -> Option<&crate::interface::LeaseStatus> {
        Some(&self.optional.get()?.processes.lease_condition()?.status)
    }

    /// This node's current links in the broadcast tree of `root`
    /// (`partisan_plumtree_broadcast:debug_get_tree/2`).
    #[must_use]
    pub fn broadcast_tree(&self, root: NodeId) -> BroadcastTree {
        self.broadcast.tree(root)
    }

    /// Returns the deliveries for an [`Action::DeliverBroadcast`](crate::Action::DeliverBroadcast):
    /// one for each process that subscribes to the message's handler, and for each message of a
    /// batch. A process whose mailbox is full misses the message, and gets
    /// [`Signal::BroadcastsMissed`].
    pub fn broadcast_deliveries(
        &self,
        message: &BroadcastMessage,
    ) -> impl Iterator<Item = Delivery> {
        let from = message.id.origin.node;
        let handler = message.target_handler();
        let channel = self.broadcast.channel(handler);
        let listeners = move || self.broadcast_subscribers(handler);
        // Detached, because a nearly full mailbox may accept only one message of each batch.
        let messages = listeners().next().map(|_| message.unbatch_detached()).into_iter().flatten();
        messages.flat_map(move |BroadcastMessage { payload, .. }| {
            listeners().map(move |process| {
                let destination = Destination::Process(process);
                Delivery { from, channel, relayed: true, destination, payload: payload.clone() }
            })
        })
    }

    /// The anti-entropy exchanges in progress (`partisan_plumtree_broadcast:exchanges/0`).
    #[must_use]
    pub fn exchanges(&self) -> Vec<ExchangeInfo> {
        self.broadcast.exchanges()
    }

    /// All processes of this node, by number (`processes/0`).
    pub fn processes(&self) -> impl Iterator<Item = ProcessId> {
        let node = self.me.instance.node;
        let birth = self.optional.birth();
        let serials = self.optional.get().into_iter().flat_map(|parts| parts.processes.list());
        serials.map(move |serial| ProcessId { node, birth, serial })
    }

    /// The process identifier that the node itself uses for calls and monitors. The identifiers of
    /// its processes differ from it only in their serial number.
    #[must_use]
    pub const fn own_process(&self) -> ProcessId {
        let node = self.me.instance.node;
        let birth = self.optional.birth();
        ProcessId { node, birth, serial: Serial::NODE }
    }

    fn on_processes_stopping(&mut self) {
        if let Some(optional) = self.optional.get_mut() {
            optional.processes.is_stopping = true;
            optional.calls.table.on_stopping();
        }
    }

    pub(crate) fn linked_parent(&self, serial: Serial) -> Option<Serial> {
        self.optional.get()?.processes.linked_parent(ProcessId { serial, ..self.own_process() })
    }

    /// What a shutdown waits for: the frames that wait for a connection, the messages without an acknowledgment
    /// whose nodes may be reachable, and the broadcasts that neighbors still need.
    pub(crate) fn output_backlog(&self) -> (usize, usize, usize) {
        let unacknowledged = self.optional.get().map_or(0, |parts| parts.deliveries.awaited());
        let broadcasts = self.broadcast.unsent(self.me.instance, &self.routes);
        (self.optional.unsent(&self.routes), unacknowledged, broadcasts)
    }

    /// The signal that asks a process to exit during a graceful shutdown. `None` if the process
    /// does not trap exits.
    #[must_use]
    #[doc(hidden)]
    pub fn shutdown_signal(&self, process: Serial) -> Option<Signal> {
        let signal = Signal::Exit { from: self.own_process(), reason: ExitReason::Shutdown };
        self.process(process)?.trap_exit.then_some(signal)
    }

    /// Information about a process of this node (`process_info/1`).
    #[must_use]
    pub fn process(&self, process: Serial) -> Option<ProcessInfo> {
        self.optional.get()?.processes.info(self.me.instance.node, process)
    }

    /// The process that is registered at this node under this name (`whereis/1`).
    #[must_use]
    pub fn whereis(&self, name: &ProcessName) -> Option<ProcessId> {
        let node = self.me.instance.node;
        let birth = self.optional.birth();
        let serial = self.optional.get()?.processes.named(name)?;
        Some(ProcessId { node, birth, serial })
    }

    /// All registered names, ascending, with their processes (`registered/0`).
    pub fn registered(&self) -> impl Iterator<Item = (&ProcessName, Serial)> {
        self.optional.get().into_iter().flat_map(|parts| parts.processes.names())
    }

    /// Counts the processes, and their monitors, links and other resources.
    #[must_use]
    pub fn process_counts(&self) -> ProcessCounts {
        self.optional.get().map(|parts| parts.processes.counts()).unwrap_or_default()
    }

    /// How many sent messages wait for their acknowledgement, and how many received messages wait
    /// here for messages that must be delivered first.
    #[must_use]
    pub fn deliveries(&self) -> (usize, usize) {
        self.optional.get().map(|parts| parts.deliveries.counts()).unwrap_or_default()
    }

    /// Returns the number of outgoing calls that await a reply, and the number of incoming requests
    /// that await one.
    #[must_use]
    pub fn calls(&self) -> (usize, usize) {
        self.optional.get().map(|parts| parts.calls.table.counts()).unwrap_or_default()
    }

    /// The lanes on which requests or replies are queued under backpressure. A driver that bypasses
    /// the node must pause its messages on these lanes, or they would overtake the queued ones.
    #[doc(hidden)]
    pub fn lanes_with_waiting_calls(&self) -> impl Iterator<Item = crate::types::ConnectionId> {
        let routes = self.optional.get().map(|parts| parts.calls.table.blocked_routes());
        routes.into_iter().flatten().map(|route| route.connection)
    }

    /// Whether requests or replies are queued under backpressure, or anything is waiting for a
    /// session on demand or for a lane of a session, or the message of a process for a member that is
    /// about to connect.
    #[must_use]
    pub fn has_unsent_calls(&self) -> bool {
        self.optional.unsent(&self.routes) > 0
    }

    /// All timers that are set, in the order in which they will fire.
    pub fn timers(&self) -> impl Iterator<Item = (Instant, Timer)> {
        self.timers.iter()
    }

    /// Whether the node has received [`Command::Stop`](crate::Command::Stop).
    #[must_use]
    pub const fn is_stopping(&self) -> bool {
        self.me.stopping
    }

    /// A hash of the node's state. Two runs with the same seed must have the same fingerprints.
    #[must_use]
    pub fn fingerprint(&self) -> u64 {
        let mut hasher = StableHasher::default();
        self.me.instance.hash(&mut hasher);
        for routes in self.routes.sessions() {
            routes.hash(&mut hasher);
        }
        for lane in self.routes.awaited() {
            lane.hash(&mut hasher);
        }
        for timer in self.timers.iter() {
            timer.hash(&mut hasher);
        }
        self.neighbors.hash(&mut hasher);
        self.is_joining().hash(&mut hasher);
        hasher.write_u64(self.manager.fingerprint());

        self.optional.inspect(self.me.instance.node, &self.config, |parts| {
            let OptionalComponents {
                relay,
                partitions,
                processes,
                calls,
                deliveries,
                departure,
                waiting,
            } = parts;
            relay.fingerprint(&mut hasher);
            partitions.fingerprint(&mut hasher);
            self.broadcast.hash(&mut hasher);
            processes.fingerprint(&mut hasher);
            calls.table.fingerprint(&mut hasher);
            deliveries.fingerprint(&mut hasher);
            departure.fingerprint(&mut hasher);
            waiting.fingerprint(&mut hasher);
        });
        hasher.finish()
    }
}

fn sorted<T: Ord>(mut items: Vec<T>) -> Vec<T> {
    items.sort_unstable();
    items
}
