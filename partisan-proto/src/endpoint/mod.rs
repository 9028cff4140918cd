//! A complete single-threaded, sans-IO node: bytes and time go in; bytes and events come out.
//!
//! An [`Endpoint`] combines a [`Node`] with everything that a driver would otherwise implement:
//! framing, priority for control frames, compression, congestion and flow control, mailboxes,
//! actors, built-in functions, interposers, discovery, readiness and graceful shutdown. With the
//! `tls` feature, it encrypts connections and authenticates them with the shared secret. The driver
//! only opens sockets, moves bytes, stores a file and sleeps.
//!
//! # The loop
//!
//! 1. Sleep until a socket is ready, or until [`Endpoint::wake_at`].
//! 2. Report new sockets ([`Endpoint::accept`], [`Endpoint::on_connected`]). Read and write those
//!    that are ready ([`Endpoint::read_buffer`], [`Endpoint::write_buffer`]).
//! 3. Perform each [`Io`] of [`Endpoint::poll_io`].
//! 4. Handle each [`EndpointEvent`] of [`Endpoint::poll_event`], and run the application's logic.
//!
//! One iteration of this loop is called a *turn*. Every `now` must come from the same monotonic
//! clock. `examples/mio.rs` shows such a loop, and the `tick` example of `partisan-tokio` shows one
//! with a fixed tick.
//!
//! | Task | Methods |
//! |---|---|
//! | join, leave, and list members | [`join`](Endpoint::join), [`discover`](Endpoint::discover), [`command`](Endpoint::command), [`node`](Endpoint::node) |
//! | send | [`send`](Endpoint::send), [`send_reliable`](Endpoint::send_reliable), [`broadcast`](Endpoint::broadcast) |
//! | receive | [`open_mailbox`](Endpoint::open_mailbox) and [`recv`](Endpoint::recv), [`subscribe`](Endpoint::subscribe) and [`recv_broadcast`](Endpoint::recv_broadcast) |
//! | run actors, servers and supervisors | [`spawn`](Endpoint::spawn), [`register_function`](Endpoint::register_function) |
//! | use groups, topics, leases and keys | the handles of [`client`](crate::processes::client), with [`request`](Endpoint::request) and [`take_outcome`](Endpoint::take_outcome), [`listen`](Endpoint::listen) and [`take_event`](Endpoint::take_event) |
//! | vote, hold a lease, host keyed servers | [`leases`](Endpoint::leases), [`check_lease`](Endpoint::check_lease), [`start_keyed`](Endpoint::start_keyed) |
//! | call, monitor, use streams | [`attach`](Endpoint::attach), [`act`](Endpoint::act), [`receive`](Endpoint::receive) |
//! | shut down | [`stop`](Endpoint::stop), [`retire`](Endpoint::retire), [`is_stopped`](Endpoint::is_stopped) |
//!
//! # Cluster services
//!
//! Poll your requests and listeners on every tick, or only when [`Endpoint::poll_event`] reports them.
//!
//! | Service | Handle | Operations |
//! |---|---|---|
//! | Topics | `Topic::new` | Request `publish` or `has_subscribers`. Listen to `events`. |
//! | Patterns | `Pattern::new` | Listen to `events`. |
//! | Groups and presence | `Group::new` | Request `join`, `join_with`, `leave`, `processes`, `values` or `pick`. Listen to `changes` or `messages`. Send with `send_to_group` or `offer_to_group`. |
//! | Any member of a group | `Group::any` | Request `call`. If the call fails without having run, it is retried on another member. `spread` and `balanced` choose the member as on tokio. |
//! | Cluster names | `GlobalName::new` | Request `register`, `unregister` or `whereis`. |
//! | Leases | `Endpoint::leases`, which a voter must call right after it starts | Request `hold` or `holder`, and `fence` or `release` on a `Lease`. Validate with `check_lease`. |
//! | Keyed servers | `Endpoint::leases` and `start_keyed` on a host, `keyed_client` elsewhere | Request `call`. |
//!
//! # Size
//!
//! With all cluster services, an endpoint needs a few megabytes of code, several hundred kilobytes of heap and tens of
//! kilobytes of stack.
//!
//! # Memory is bounded in both directions
//!
//! A send fails if its queue is full, and [`EndpointEvent::Writable`] says when to retry. Actors
//! are paused and resumed automatically. A full mailbox applies backpressure to its senders. Until
//! they pause, the endpoint provides no read buffer for the socket that fills the mailbox, so a
//! driver cannot read too much by mistake.
//!
//! # There is no fast path
//!
//! In the tokio driver, plain messages and calls bypass the node, so that threads do not contend
//! for it. On one thread a bypass would gain little, and would need ordering rules between the two
//! paths. So every frame goes through the node, at the cost of one payload copy in each direction.
//!
//! # A turn is bounded
//!
//! Actors run inside [`Endpoint::poll_io`], within [`Limits::turn_steps`] and
//! [`Limits::turn_time`], and each socket is read once per turn. So neither a busy actor nor a fast
//! peer can starve the loop's other sockets, timers or tick. While work remains,
//! [`Endpoint::wake_at`] returns the current time.
//!
//! A keyed server or a lease holder needs a fresh clock reading before each step, because its lease
//! may have expired. Without [`EndpointOptions::set_clocks`], each call of [`Endpoint::poll_io`]
//! therefore runs at most one such step.
//!
//! Such a step runs at the start of a turn, and whenever the driver passes a later time. Registered
//! functions run while a socket is read, so the limits of a turn do not cover them.
//!
//! # Keyed calls
//!
//! Once its key is located, a call goes straight to the keyed server, unless it could overtake an
//! earlier call, or too many are open. Other calls go through the node's router.
//!
//! # Bounds of queues
//!
//! | Condition | Behavior | Bound |
//! |---|---|---|
//! | A lane's send queue is full, or the receiver has paused it. | `send` fails with `QueueFull`, and a `Writable` event says when to retry. The output of actors waits automatically. | `limits.queue` |
//! | A mailbox is full. | The endpoint stops reading that socket for up to 100 ms, and then pauses only that mailbox's senders. | `host.mailbox` |
//! | The total overflow of all mailboxes is too large. | `read_buffer` returns `None` until the next `Io::Read`. | `host.overflow_bytes` |
//! | Keyed servers do not answer. | Calls fail with `TooManyWaiting`. | 16,384 calls or 16 MiB per kind, and up to twice as much in the node's router |
//! | A group member does not read. | Each message waits for up to 5 s. At the bound, sends fail with `Full`. | 4,096 messages or 16 MiB per group |
//! | The application does not drain `poll_event`. | Notifications, questions, reports and exit events are dropped, and `Missed` counts them. | `limits.events` |
//!
//! `broadcast` accepts up to one cache of messages that the neighbors or a lossless subscription
//! have not taken. It then fails with `QueueFull` until `Writable`.
//!
//! # Without clocks
//!
//! Without `EndpointOptions::set_clocks`, keyed servers and lease holders handle only one input per
//! clock reading, so repeat the loop until `wake_at` is in the future. Also, `limits.turn_time` has
//! no effect within a call, and a suspended machine goes undetected.
//!
//! # Batches of broadcasts
//!
//! The driver of a `Node` can set `DriverOptions::has_broadcast_batches` so that a burst of broadcasts
//! travels as one batch, which `Endpoint` and `Overlay` do not do.
//!
//! # In a game engine
//!
//! An `Endpoint` is `Send` but not `Sync`, because its actors need not be `Sync`. If your engine
//! requires `Sync`, wrap the endpoint in a `Mutex` and use `get_mut`, which takes no lock.
//!
//! ```
//! use std::sync::Mutex;
//!
//! use partisan_proto::Instant;
//! use partisan_proto::endpoint::Endpoint;
//!
//! struct Cluster(Mutex<Endpoint>); // `Send + Sync`, so it can be a resource
//!
//! fn network_system(cluster: &mut Cluster, now: Instant) {
//!     let endpoint = cluster.0.get_mut().expect("no system has panicked");
//!     while let Some(_io) = endpoint.poll_io(now) { /* perform it, without blocking */ }
//!     while let Some(_event) = endpoint.poll_event() { /* pass it to the game */ }
//! }
//!
//! fn add_resource<T: Send + Sync + 'static>() {}
//! add_resource::<Cluster>();
//! ```
//!
//! If your engine stops calling its systems, as while it loads a level or its window is hidden, run
//! the endpoint on a thread of its own.
//!
//! # Differences from a tokio node
//!
//! - Unlike a tokio node, an endpoint that is still looking for its cluster registers a cluster
//!   name at once. To learn the existing names first, wait for `check_ready`.
//! - An endpoint has no `drain` method. `stop` and `retire` hand its keyed servers over.
//!
//! # Dropping a handle
//!
//! Dropping a `RequestHandle` cancels only a `hold` request, and releases its lease if that was
//! already granted. Dropping a `Listener` ends its subscription, group memberships and leases.

mod connection;
mod dial;
mod discovery;
mod frames;
mod group_sends;
mod handles;
#[cfg(feature = "arbitrary")]
mod harness;
mod messages;
mod network;
mod options;
mod output;
mod processes;
mod queue;
mod requests;
mod roster;
mod services;
mod sockets;
mod store;
#[cfg(test)]
mod tests;
#[cfg_attr(not(feature = "tls"), path = "no_tls.rs")]
mod tls;
mod turn;

pub use handles::{Listener, RequestHandle};
#[cfg(feature = "arbitrary")]
pub use harness::{Harness, HarnessError};
pub use network::Network;
pub use options::{EncryptionMode, EndpointOptions, Limits, StartError};
pub use output::{EndpointEvent, Io};

// Types that appear in this module's signatures but are documented with the driver API.
#[doc(no_inline)]
pub use crate::{
    node::{
        built_in::Tags,
        readiness::{DiscoveryId, NotReady},
    },
    processes::{host::NameRefused, mailbox::Load},
};

use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::sync::Arc;
use alloc::vec;
use alloc::vec::Vec;
use core::mem;

use self::connection::Connection;
use self::dial::SlowAddresses;
use self::discovery::Discoveries;
use self::frames::Interposition;
use self::group_sends::GroupSends;
use self::messages::Senders;
use self::options::{DriverClocks, Entropy};
use self::output::Events;
use self::requests::Requests;
use self::store::Store;
use self::tls::Encryptor;
use self::turn::Turns;
use crate::config::{Encryption, Secret};
use crate::interface::{
    Action, Answer, Command, Contact, Event, Notification, Outbox, QuestionId, Response,
};
use crate::membership::Manager;
use crate::messaging::interposition::Side;
use crate::node::process_host::ProcessHost;
use crate::node::readiness::Readiness;
use crate::node::{DriverOptions, Node, NodeOptions};
use crate::processes::host::Catch;
use crate::processes::mailbox::Subscription;
use crate::services::client::Downs;
use crate::services::keyed::SharedLimits;
use crate::services::leases::{Clocks, LeaseOptions};
use crate::types::ordered::{OrderedMap, OrderedSet};
use crate::types::usage::TimedUsage;
use crate::types::{
    CommandError, ConfigError, ConnectionId, HandlerId, Incarnation, Instant, NodeId, NodeSpec,
    Serial, Ticket,
};

/// The ticket of the endpoint's internal [`Command::Stop`]. Application tickets start at 1.
const STOP_TICKET: Ticket = Ticket(0);

/// A complete single-threaded node. The [module documentation](self) explains how to drive it.
#[derive(Debug)]
#[doc(alias("sans-io", "event loop"))]
pub struct Endpoint {
    now: Instant,
    clocks: Option<DriverClocks>,
    /// Detects system suspends by comparing the two `clocks`.
    suspends: Option<Clocks>,
    node: Node,
    out: Outbox,
    /// Events for the node that follow from performing its actions.
    feedback: VecDeque<Event>,
    limits: Limits,
    entropy: Entropy,
    readiness: Readiness,
    /// The requests of [`Endpoint::when_ready`].
    ready_waiters: Vec<Ticket>,
    discoveries: Discoveries,
    last_ticket: u64,

    io: VecDeque<Io>,
    events: Events,
    store: Store,
    turns: Turns,
    /// The usage of `out` and `events`.
    usage: TimedUsage,
    /// The application has freed capacity at a receiver since the last turn.
    has_freed_capacity: bool,
    /// Whether a subscription was full when the node was last told, or has become so since.
    has_full_subscriber: bool,

    connections: OrderedMap<ConnectionId, Connection>,
    accepted: u64,
    slow_addresses: SlowAddresses,
    /// The deadlines of connections that are dialing or closing.
    deadlines: OrderedSet<(Instant, ConnectionId)>,
    /// The connections whose next frame is blocked by a full receiver.
    blocked: OrderedSet<ConnectionId>,
    /// The connections that are read again in the next turn.
    next_reads: OrderedSet<ConnectionId>,
    read_buffer: Vec<u8>,
    encryptor: Option<Encryptor>,
    requires_encryption: bool,
    interposition: Interposition,

    host: ProcessHost,
    /// The process of the lease server, and its options.
    lease_server: Option<(Serial, LeaseOptions)>,
    /// The concurrency pools that different kinds of keyed servers share.
    keyed_limits: SharedLimits,
    requests: Requests,
    group_sends: GroupSends,
    /// Why the node refused the process that the application is spawning.
    spawn_error: Option<CommandError>,
    catch: Catch,
    subscriptions: OrderedMap<HandlerId, Subscription>,
    senders: Senders,
}

impl Endpoint {
    /// Starts a node. With a secret and the `tls` feature, this blocks for a fraction of a second
    /// to derive the key.
    ///
    /// # Errors
    /// [`StartError`].
    pub fn start(now: Instant, options: EndpointOptions) -> Result<Self, StartError> {
        Self::start_inner(now, options, &mut |_| Ok(None))
    }

    /// Like [`Endpoint::start`], with a custom membership manager in place of the configured one.
    /// `manager` is called to create it once the incarnation and the seed are known.
    ///
    /// # Errors
    /// [`StartError`].
    pub fn start_with(
        now: Instant,
        options: EndpointOptions,
        mut manager: impl FnMut(&NodeOptions) -> Result<Box<dyn Manager>, ConfigError>,
    ) -> Result<Self, StartError> {
        Self::start_inner(now, options, &mut |options| manager(options).map(Some))
    }

    fn start_inner(
        now: Instant,
        options: EndpointOptions,
        manager: &mut MakeManager<'_>,
    ) -> Result<Self, StartError> {
        let (encryptor, requires_encryption) = options.security()?;
        let EndpointOptions { config, mut stored, limits, mut entropy, .. } = options;
        limits.validate()?;

        let last_incarnation =
            stored.as_ref().map_or(Incarnation::NONE, |stored| stored.incarnation);
        let store = Store::open(&mut stored, &config.manager);
        let mut start = NodeOptions {
            spec: NodeSpec::new(options.name, options.addresses, &config.channels, options.tags)?,
            incarnation: last_incarnation.at_restart(options.since_1970),
            seed: (entropy.0)(),
            snapshot: stored,
            manager: None,
        };
        start.manager = manager(&start)?;

        let readiness = Readiness::new(&start);
        let mut out = Outbox::default();
        let driver = DriverOptions { process_grace: limits.process_grace, ..Default::default() };
        let node = Node::start_with(now, start, driver, Arc::new(config), &mut out)?;

        let time_of_day = options::time_of_day(options.clocks.as_ref(), now, options.since_1970);
        let mut endpoint = Self {
            now,
            catch: options.host.catch,
            suspends: options.clocks.as_ref().map(|clocks| Clocks::new(clocks.read(), now)),
            clocks: options.clocks,
            host: ProcessHost::new(now, &node, options.host).with_time_of_day(time_of_day),
            node,
            out,
            feedback: VecDeque::new(),
            limits,
            entropy,
            readiness,
            ready_waiters: Vec::new(),
            discoveries: Discoveries::default(),
            last_ticket: 0,
            io: VecDeque::new(),
            events: Events::new(limits.events),
            store,
            turns: Turns::new(options.waker),
            usage: TimedUsage::default(),
            has_freed_capacity: false,
            has_full_subscriber: false,
            connections: OrderedMap::new(),
            accepted: 0,
            slow_addresses: SlowAddresses::default(),
            deadlines: OrderedSet::new(),
            blocked: OrderedSet::new(),
            next_reads: OrderedSet::new(),
            read_buffer: vec![0; limits.read_chunk],
            encryptor,
            requires_encryption,
            interposition: Interposition::default(),
            lease_server: None,
            keyed_limits: SharedLimits::default(),
            requests: Requests::default(),
            group_sends: GroupSends::default(),
            spawn_error: None,
            subscriptions: OrderedMap::new(),
            senders: Senders::default(),
        };

        endpoint.use_secrets();
        endpoint.start_roster();
        endpoint.run_to_completion();
        Ok(endpoint)
    }

    /// The identifier of this node.
    #[must_use]
    pub const fn id(&self) -> NodeId {
        self.node.instance().node
    }

    /// The underlying node, for inspecting members, peers, processes and counters.
    #[must_use]
    pub const fn node(&self) -> &Node {
        &self.node
    }

    /// Returns the next event for the application. In each turn, call this until it returns `None`.
    ///
    /// While an event is queued, [`Endpoint::wake_at`] returns the current time, so a loop that
    /// does not drain the events never sleeps.
    pub fn poll_event(&mut self) -> Option<EndpointEvent> {
        self.usage.record(self.events.len());
        self.events.pop()
    }

    /// The deadline for the next turn. Call this right before sleeping, because any other call may
    /// change it. A time in the past means that the next turn is due now.
    #[must_use]
    pub fn wake_at(&self) -> Option<Instant> {
        let is_idle = self.io.is_empty() && self.events.is_empty() && !self.turns.has_steps();
        let has_activity = self.requests.has_activity
            || self.requests.handles.has_drops()
            || self.store.has_confirmations();
        if !is_idle || has_activity || self.has_freed_capacity || !self.next_reads.is_empty() {
            return Some(self.now);
        }

        let timers = [
            self.out.wake_at.map(|(at, _)| at),
            self.host.wake_at(),
            self.deadlines.first().map(|(at, _)| *at),
            self.interposition.wake_at(),
            self.discoveries.wake_at(),
            self.senders.wake_at,
            self.group_sends.wake_at(),
            self.requests.wake_at(),
            self.usage.wake_at(),
            self.ready_waiters
                .first()
                .and_then(|_| self.node.votes_from())
                .filter(|at| *at > self.now),
        ];

        let admission_deadlines =
            self.blocked.iter().map(|id| self.connections.get(id)?.admission_deadline);
        timers.into_iter().chain(admission_deadlines).flatten().min()
    }

    /// Joins the cluster of a contact, in the background: see [`Command::Join`].
    ///
    /// # Errors
    /// The contact is this node or has no address, or too many joins are in progress.
    pub fn join(&mut self, now: Instant, contact: Contact) -> Result<(), CommandError> {
        self.set_time(now);
        self.execute(Command::Join(contact)).map(drop)
    }

    /// Submits any command. Exactly one [`EndpointEvent::Reply`] with the returned ticket follows.
    /// Send commands and [`Command::Stop`] behave like the methods of the same names.
    pub fn command(&mut self, now: Instant, command: Command) -> Ticket {
        self.set_time(now);

        let result = match command {
            Command::Send(send) => self.send(now, send),
            Command::Broadcast(broadcast) => self.broadcast(now, broadcast).map(Answer::Broadcast),
            Command::SendReliable(send) => match self.send_reliable(now, *send) {
                Ok(ticket) => return ticket,
                Err(error) => Err(error),
            },
            Command::Spawn { .. } => {
                Err(CommandError::NotSupported("numbering processes; use `spawn` or `attach`"))
            }
            Command::Stop => {
                self.stop(now);
                Ok(Answer::Done)
            }
            // The node does not know the names of the application's mailboxes, so check them here.
            Command::Register { name, .. } if self.host.has_mailbox(&name) => {
                Err(NameRefused::InUse.error(name))
            }
            command => {
                let ticket = self.ticket();
                self.handle(Event::Command { ticket, command });
                return ticket;
            }
        };

        // The result is already known, but the caller expects it as an event.
        let ticket = self.ticket();
        self.events.push(EndpointEvent::Reply { ticket, result });
        ticket
    }

    /// Responds to a query from an [`EndpointEvent::Question`].
    pub fn answer(&mut self, now: Instant, id: QuestionId, response: Response) {
        self.set_time(now);
        self.handle(Event::Answered { id, response });
    }

    /// Checks that the node has reached its cluster and is ready for traffic: see [`Readiness`].
    ///
    /// # Errors
    /// [`NotReady`].
    pub fn check_ready(&self, now: Instant) -> Result<(), NotReady> {
        self.readiness.check_ready(&self.node, now)
    }

    /// Returns a request that completes as soon as [`Endpoint::check_ready`] succeeds. It fails with
    /// [`CommandError::Stopping`] if the node begins to shut down first.
    pub fn when_ready(&mut self, now: Instant) -> RequestHandle<()> {
        self.set_time(now);
        let handle = self.new_handle(None);
        self.ready_waiters.push(handle.ticket());
        self.complete_if_ready();
        handle
    }

    fn complete_if_ready(&mut self) {
        let result = match self.ready_waiters.first().map(|_| self.check_ready(self.now)) {
            Some(Ok(())) => Ok(()),
            Some(Err(NotReady::Stopping)) => Err(CommandError::Stopping),
            _ => return,
        };
        for ticket in mem::take(&mut self.ready_waiters) {
            let outcome = result.clone().map(|()| Box::new(()) as _);
            self.complete(ticket, outcome.map_err(Into::into));
        }
    }

    /// What needs attention although the node is ready: see [`Readiness::concerns`] and
    /// [`Node::failed_supervisor`].
    #[must_use]
    pub fn concerns(&self) -> Vec<alloc::string::String> {
        let mut concerns = self.readiness.concerns(&self.node);
        concerns.extend(self.node.failed_supervisor().map(alloc::string::ToString::to_string));
        concerns
    }

    /// Rotates the shared secret, as [`Node::change_secrets`] describes. The `previous` secret is also accepted. With
    /// the `tls` feature, this blocks for a fraction of a second to derive the keys.
    ///
    /// # Errors
    /// A secret is too short or a placeholder, or the node was started without one. The old secrets stay in use.
    pub fn change_secret(
        &mut self,
        secret: Secret,
        previous: Option<Secret>,
    ) -> Result<(), SecretError> {
        self.node.config().secret.as_ref().ok_or(SecretError::NoSecret)?;
        self.node.change_secrets(Some(secret), previous)?;
        self.use_secrets();
        self.feedback.push_back(Event::Wake);
        self.run_to_completion();
        Ok(())
    }

    /// Starts a graceful shutdown: shards move to other hosts, processes exit, the node notifies
    /// its peers, and connections flush their queues. The node remains a member of its cluster.
    /// Keep running the loop until [`Endpoint::is_stopped`]. From this call on, [`Endpoint::check_ready`] reports that
    /// the node is not ready.
    pub fn stop(&mut self, now: Instant) {
        self.set_time(now);
        self.readiness.on_stop();
        self.host.stop(self.now, self.limits.for_stop());
        self.run_to_completion();
    }

    /// Like [`Endpoint::stop`], but permanent: the node also leaves its cluster.
    pub fn retire(&mut self, now: Instant) {
        self.set_time(now);
        self.readiness.on_stop();
        self.host.retire(self.now, self.limits.for_stop());
        self.run_to_completion();
    }

    /// Whether the shutdown is complete and no I/O task is left. Mailboxes can still be read.
    #[must_use]
    pub fn is_stopped(&self) -> bool {
        self.node.is_stopping() && self.connections.is_empty() && self.io.is_empty()
    }

    /// What the shutdown has killed, skipped or left unsent. `None` until the node has said goodbye.
    #[must_use]
    pub fn shutdown_report(&self) -> Option<&crate::processes::host::ShutdownReport> {
        self.host.shutdown_report()
    }

    /// Derives the node's encryption keys from its current and previous secret. Warns with
    /// `NotEncrypting` if the node has a secret but does not encrypt.
    fn use_secrets(&mut self) {
        match &self.encryptor {
            Some(encryptor) => {
                let keys = encryptor.keys(self.node.config());
                self.node.encrypt(Encryption::new(self.requires_encryption, keys));
            }
            None if self.node.config().secret.is_some() => {
                self.events.push(EndpointEvent::NotEncrypting);
            }
            None => {}
        }
    }

    fn set_time(&mut self, now: Instant) {
        self.now = self.now.max(now);
    }

    const fn ticket(&mut self) -> Ticket {
        self.last_ticket += 1;
        Ticket(self.last_ticket)
    }

    /// Passes an event to the node, and performs all resulting actions.
    fn handle(&mut self, event: Event) {
        self.feedback.push_back(event);
        self.run_to_completion();
    }

    /// Passes a command to the node. Returns its ticket, and its result if that is immediate.
    fn submit(&mut self, command: Command) -> (Ticket, Option<Result<Answer, CommandError>>) {
        let ticket = self.ticket();
        let event = Event::Command { ticket, command };
        self.host.handle(&mut self.node, self.now, event, &mut self.out);
        // Take the reply out of the actions, so that it is returned and not emitted as an event.
        let is_reply =
            |one: &mut _| matches!(one, Action::Reply { ticket: of, .. } if *of == ticket);
        let result = match self.out.actions.extract_if(.., is_reply).next() {
            Some(Action::Reply { result, .. }) => Some(result),
            _ => None,
        };
        self.run_to_completion();
        (ticket, result)
    }

    /// Like [`Endpoint::submit`], for a command whose result is always immediate.
    fn execute(&mut self, command: Command) -> Result<Answer, CommandError> {
        self.submit(command).1.unwrap_or(Ok(Answer::Done))
    }

    /// Performs the actions of the node and the events of the host, until none is left.
    fn run_to_completion(&mut self) {
        loop {
            if !self.out.actions.is_empty() {
                let mut actions = mem::take(&mut self.out.actions);
                self.usage.record(actions.len());
                actions.drain(..).for_each(|action| self.perform(action));
                self.out.actions = actions;
            }
            if let Some(event) = self.feedback.pop_front() {
                self.host.handle(&mut self.node, self.now, event, &mut self.out);
                continue;
            }
            self.host.set_send_queues(self.connections.values().map(|it| it.queue.len()));
            match self.host.poll(self.now, &self.node) {
                Some(event) => self.on_host_event(event),
                None => {
                    self.report_subscribers();
                    if self.out.actions.is_empty() {
                        return self.wake_senders();
                    }
                }
            }
        }
    }

    /// Performs one action. Any resulting events are queued in `feedback`.
    fn perform(&mut self, action: Action) {
        if Downs::concerns(self.id(), &action) {
            self.requests.downs.on_action(self.now, &action);
        }

        // Intercept the lease server's store call, because the host has no such function.
        let action = match action {
            Action::Serve(request) if self.is_for_store(&request) => {
                return self.store_fence(request);
            }
            action => action,
        };
        let Some(action) = self.host.on_action(&self.node, action) else { return };

        match action {
            Action::Open { connection, addresses, timeout } => {
                self.dial(connection, &addresses, timeout);
            }
            Action::Send { connection, frame } => self.interpose(connection, Side::Sending, frame),
            Action::Close { connection, flush, .. } => self.close(connection, flush),
            Action::DeliverBroadcast(message) => self.deliver_broadcast(message),
            // The application did not issue this command, so it gets no reply.
            Action::Reply { ticket: STOP_TICKET, .. } => {}
            Action::Reply { ticket, result } => {
                // A reply may complete an acknowledged message, which frees capacity for senders.
                self.senders.on_room();
                if !self.discoveries.on_reply(self.now, ticket, &result) {
                    self.events.push(EndpointEvent::Reply { ticket, result });
                }
            }
            Action::Persist(state) => self.store_membership(state),
            Action::Ask { id, question } => {
                self.events.offer(EndpointEvent::Question { id, question });
            }
            Action::Notify(Notification::BroadcastsWritable) => self.senders.on_room(),
            Action::Notify(Notification::SubscribersMissed { handler, count }) => {
                self.report_missed(handler, count);
            }
            Action::Notify(notification) => {
                self.readiness.on_notification(&self.node, &notification);
                self.discoveries.on_notification(&notification);
                self.events.offer(EndpointEvent::Notification(notification));
            }
            // The host has performed these, or their receiver does not exist.
            Action::Deliver(_) | Action::Signal { .. } | Action::Serve(_) | Action::End { .. } => {}
        }
    }
}

/// Creates the application's custom manager, if there is one.
type MakeManager<'a> =
    dyn FnMut(&NodeOptions) -> Result<Option<Box<dyn Manager>>, ConfigError> + 'a;

/// Why the secret of an endpoint was not changed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum SecretError {
    /// The new secret is not valid.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// The node runs without a secret.
    #[error("the node runs without a secret; restart it with one")]
    NoSecret,
}
